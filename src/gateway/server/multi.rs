//! The state of a connection before `EXEC`: the commands since `MULTI`, and the keys that it watches.

use crate::commands::row::Request;
use crate::exec::buffer_budget::SMALL;
use crate::exec::read_batches::{Batches, Footprint};
use crate::exec::reply_budget::Account;
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::Namespace;
use meshwork_core::time::Wall;
use meshwork_core::value::Version;
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes of the commands between `MULTI` and `EXEC`.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// The memory of an argument in addition to its bytes.
const ARGUMENT_BYTES: usize = size_of::<Bytes>();
/// The memory of a watched key in addition to its bytes.
const WATCHED_BYTES: usize = 128;
/// The most keys that one client may watch.
const WATCHED_MAX: usize = 10_000;

/// Commands between `MULTI` and `EXEC`.
#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) requests: Vec<Request>,
    bytes: usize,
    /// The first requests that have their own copies of their short arguments.
    unpinned: usize,
    /// The node has dropped the commands, and drops later ones.
    is_discarded: bool,
    /// A command was rejected while queueing, so `EXEC` runs none.
    pub(crate) failed: bool,
}

impl Queue {
    /// Adds a command.
    pub(crate) fn push(&mut self, request: Request) -> Reply {
        if self.is_discarded {
            return Reply::Simple("QUEUED");
        }
        self.bytes += size_of::<Request>() + request.1.iter().map(|it| ARGUMENT_BYTES + it.len()).sum::<usize>();
        if self.bytes > QUEUED_BYTES_MAX {
            *self = Self { failed: true, ..Self::default() };
            let most = QUEUED_BYTES_MAX >> 20;
            return Reply::err(format_args!("a transaction may have {most} MiB: split it"));
        }
        self.requests.push(request);
        Reply::Simple("QUEUED")
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Copies the new short arguments, because each would keep a whole receive buffer.
    pub(crate) fn unpin(&mut self) {
        let new = &mut self.requests[self.unpinned..];
        self.unpinned += new.len();
        for argument in new.iter_mut().flat_map(|(_, arguments)| arguments).filter(|it| it.len() < SMALL) {
            *argument = Bytes::copy_from_slice(argument);
        }
    }

    /// Frees the commands. `EXEC` then runs none.
    pub(crate) fn discard(&mut self) {
        *self = Self { failed: true, is_discarded: true, ..Self::default() };
    }
}

/// The keys that a client watches, by database, and the sum of their lengths.
#[derive(Default)]
pub(crate) struct Watches(BTreeMap<(usize, Bytes), Watched>, usize);

/// The state of a key at `WATCH`.
#[derive(Clone, Copy)]
pub(crate) struct Watched {
    /// A missing key has no version.
    pub(crate) version: Option<Version>,
    /// The mesh's time.
    pub(crate) since: Wall,
}

impl Watches {
    /// `WATCH`. A key that is watched already keeps the version that the client saw first.
    pub(crate) async fn add(
        &mut self,
        account: &Account,
        database: usize,
        namespace: &Namespace,
        keys: &[Bytes],
    ) -> Reply {
        let mut new = BTreeSet::new();
        for key in keys {
            let is_new = !self.0.contains_key(&(database, key.clone())) && new.insert(key);
            if is_new && self.0.len() + new.len() > WATCHED_MAX {
                return Reply::err(format_args!("a client may watch {WATCHED_MAX} keys: watch fewer"));
            }
            account.tick().await;
        }
        let new: Vec<&Bytes> = new.into_iter().collect();
        let since = Wall(0) + namespace.now();
        let versions = match versions(account, namespace, &new).await {
            Ok(versions) => versions,
            Err(refused) => return refused,
        };
        let watched = versions.into_iter().map(|version| Watched { version, since });
        self.1 += new.iter().map(|key| key.len()).sum::<usize>();
        // Copy the keys, so that they do not pin the receive buffer.
        self.0.extend(new.into_iter().map(|key| (database, Bytes::copy_from_slice(key))).zip(watched));
        Reply::OK
    }

    /// About their memory.
    pub(crate) fn bytes(&self) -> usize {
        self.1 + self.0.len() * WATCHED_BYTES
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each watched key with its database and its state.
    pub(crate) fn all(&self) -> impl ExactSizeIterator<Item = (usize, &Bytes, Watched)> {
        self.0.iter().map(|((database, key), watched)| (*database, key, *watched))
    }

    /// The watched keys of one database.
    pub(crate) fn keys_in(&self, database: usize) -> impl Iterator<Item = &Bytes> {
        self.0.keys().filter(move |(of, _)| *of == database).map(|(_, key)| key)
    }
}

impl FromIterator<(usize, Bytes, Watched)> for Watches {
    fn from_iter<I: IntoIterator<Item = (usize, Bytes, Watched)>>(all: I) -> Self {
        let keys: BTreeMap<_, _> = all.into_iter().map(|(database, key, watched)| ((database, key), watched)).collect();
        let bytes = keys.keys().map(|(_, key)| key.len()).sum();
        Self(keys, bytes)
    }
}

/// The versions that keys have now.
async fn versions(account: &Account, namespace: &Namespace, keys: &[&Bytes]) -> Result<Vec<Option<Version>>, Reply> {
    // Reading a version also reads the value, so the reads are batched.
    let (mut batches, mut versions) = (Batches::new(account, namespace, keys, Footprint::Value), Vec::new());
    while let Some(batch) = batches.next().await {
        for entry in join_all(batch.iter().map(|key| namespace.get_entry(key).into_future())).await {
            versions.push(entry.map_err(|error| errors::from_mesh(&error))?.map(|entry| entry.version));
        }
    }
    Ok(versions)
}
