//! `Namespace::watch`: a stream of changed entries. Nodes report only the keys (`engine::subscription`), and the watch
//! reads their values.

use crate::api::batch::Calls;
use crate::api::lease::is_lease;
use crate::api::operations::{NoValue, OpFuture, Options};
use crate::api::stream_adapter::{Source, StreamAdapter};
use crate::engine::decode;
use crate::engine::op::Payload;
use crate::engine::shared::Shared;
use crate::engine::subscription::{Listener, WatchEvent};
use crate::{Consistency, Entry, Error, Namespace, Quorum};
use bytes::Bytes;
use futures_core::Stream;
use meshwork_core::wire::{ReadPurpose, local::ValueSize, watch::Changed};
use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

/// Entries that are read at once: their values are in memory together.
const READ_AT_ONCE: usize = 64;
/// No further entry is read with others that have this size together.
const READ_BYTES: usize = 128 << 10;
/// The most reads of an entry until it shows the reported write.
const READS_MAX: u32 = 5;
/// The delay between these reads.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A change of the entries that a [`Watch`] covers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change<V = Bytes> {
    /// Reload your data. The watch has just begun, or may have missed changes, for example because a node was lost.
    Reload,
    /// An entry was written.
    Set {
        /// Its key.
        key: Bytes,
        /// The current entry: this write, or a newer one.
        entry: Entry<V>,
    },
    /// An entry was deleted. Expiry and eviction are not reported.
    Deleted {
        /// Its key.
        key: Bytes,
    },
}

/// The changes of entries whose keys begin with a prefix. See [`Namespace::watch`].
///
/// As a `Stream` it ends after an error that is not retryable.
pub struct Watch {
    adapter: StreamAdapter<Following>,
    name: Box<str>,
}

/// The state of a watch.
struct Following {
    namespace: Namespace,
    listener: Listener,
    /// Whether the first `Reload` was returned. That reload covers all earlier changes.
    begun: bool,
    /// Changed, and not read yet.
    unread: Vec<Changed>,
    found: VecDeque<Change>,
    /// The size of the longest value of the previous read.
    recent_bytes: usize,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("namespace", &self.name).finish_non_exhaustive()
    }
}

impl Watch {
    /// The next change, or `None` after the mesh was closed.
    ///
    /// The first change is [`Change::Reload`]. After an error, the next call resumes where this one failed. The call is
    /// cancel safe, for example in `select!`.
    ///
    /// # Errors
    /// The namespace does not exist, this client may not read it, or too few nodes
    /// answer.
    pub async fn next(&mut self) -> Result<Option<Change>, Error> {
        self.adapter.next().await
    }
}

/// The changes, each as `next` gives it.
impl Stream for Watch {
    type Item = Result<Change, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.adapter.poll_next(context)
    }
}

impl Source for Following {
    type Item = Change;

    fn mesh(&self) -> Arc<Shared> {
        self.namespace.shared.clone()
    }

    async fn next(&mut self) -> Result<Option<Change>, Error> {
        loop {
            if let Some(change) = self.found.pop_front() {
                return Ok(Some(change));
            }
            if !self.unread.is_empty() {
                self.read().await?;
                continue;
            }
            let event = self.listener.next().await.map_err(|error| error.about(&self.namespace.name, None))?;
            match event {
                None => return Ok(None),
                Some(WatchEvent::Anything) => {
                    self.begun = true;
                    return Ok(Some(Change::Reload));
                }
                Some(WatchEvent::These(changed)) if self.begun => self.unread = last_of_each(changed),
                Some(WatchEvent::These(_)) => {}
            }
        }
    }
}

impl Following {
    /// Reads the next entries that changed.
    async fn read(&mut self) -> Result<(), Error> {
        // The entries of a watch in a node's process take that node's memory until the caller has read them.
        let mut bytes = 0;
        let fit = |changed: &&Changed| {
            let fits = bytes < READ_BYTES;
            bytes += match self.namespace.size_here(&changed.key) {
                Some(ValueSize::Bytes(bytes)) => bytes,
                Some(ValueSize::Busy) => self.namespace.largest_value_here(),
                None => self.recent_bytes.min(self.namespace.largest_value_here()),
            };
            fits
        };
        let count = self.unread.iter().take(READ_AT_ONCE).take_while(fit).count();
        let mut found = Vec::with_capacity(count);
        let mut left: Vec<&Changed> = self.unread[..count].iter().collect();
        for read in 1..=READS_MAX {
            let mut options = Options::default();
            if read > 1 {
                options.consistency = Consistency { read: Quorum::Majority, ..Consistency::default() };
                self.namespace.shared.pause(RETRY_DELAY).await;
            }
            let keys = left.iter().map(|changed| Bytes::copy_from_slice(&changed.key)).collect();
            let entries = Calls::new(self.namespace.clone(), keys, options, of_key).await;
            let mut again = Vec::new();
            for (changed, entry) in left.into_iter().zip(entries) {
                let entry = entry?;
                if read < READS_MAX && !shows(entry.as_ref(), changed) {
                    again.push(changed);
                    continue;
                }
                let key = Bytes::copy_from_slice(&changed.key);
                found.push(match entry {
                    Some(entry) => Change::Set { key, entry },
                    None => Change::Deleted { key },
                });
            }
            left = again;
            if left.is_empty() {
                break;
            }
        }
        let bytes = |change: &Change| if let Change::Set { entry, .. } = change { entry.value.len() } else { 0 };
        self.recent_bytes = found.iter().map(bytes).max().unwrap_or(0);
        self.unread.drain(..count);
        self.found.extend(found);
        Ok(())
    }
}

fn of_key(namespace: &Namespace, key: Bytes) -> OpFuture<'static, Bytes, NoValue, Option<Entry>> {
    OpFuture { call: namespace.call(key, Payload::Get(ReadPurpose::Exact)), finish: decode::entry }
}

/// Whether a read returned the reported write, or a newer one.
fn shows(entry: Option<&Entry>, changed: &Changed) -> bool {
    match (entry, changed.version) {
        (Some(entry), Some(version)) => entry.version >= version,
        (None, Some(_)) => changed.deleted,
        (_, None) => true,
    }
}

/// Keeps the last change of each key, and drops changes of leases.
fn last_of_each(changed: Vec<Changed>) -> Vec<Changed> {
    let mut seen = std::collections::HashSet::new();
    let changes = changed.into_iter().rev().filter(|changed| !is_lease(&changed.key));
    let mut last: Vec<Changed> = changes.filter(|changed| seen.insert(changed.key.clone())).collect();
    last.reverse();
    last
}

impl Namespace {
    /// Subscribes to the changed keys, without their values. The gateway uses this for client tracking.
    #[doc(hidden)]
    pub fn changed_keys(&self) -> Listener {
        Listener::new(&self.shared, self.name(), b"")
    }

    /// Watches the entries whose keys begin with `prefix`, all entries with an empty one.
    ///
    /// The watch reports writes and deletes within milliseconds, from any client and through any node. Quick writes of
    /// one key are coalesced into the last. The watch survives lost links and nodes, and returns [`Change::Reload`] if
    /// it may have missed a change.
    ///
    /// ```no_run
    /// # async fn example(flags: meshwork_client::Namespace) -> Result<(), meshwork_client::Error> {
    /// use meshwork_client::Change;
    ///
    /// let mut changes = flags.watch("");
    /// while let Some(change) = changes.next().await? {
    ///     match change {
    ///         Change::Reload => println!("read all flags"),
    ///         Change::Set { key, entry } => println!("{key:?} is {:?} now", entry.value),
    ///         Change::Deleted { key } => println!("{key:?} is gone"),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Watch {
        let listener = Listener::new(&self.shared, self.name(), prefix.as_ref());
        let (unread, found) = (Vec::new(), VecDeque::new());
        let following =
            Following { namespace: self.bypass_near(), listener, begun: false, unread, found, recent_bytes: 0 };
        Watch { adapter: StreamAdapter::new(following), name: self.name().into() }
    }
}
