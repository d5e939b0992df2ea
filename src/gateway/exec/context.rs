//! The [`Context`] of a command handler: its namespace, reads, writes of strings, read-modify-write, and key locks.
//!
//! Read-modify-write reads a value, computes the new one, and writes it on the condition that the version is unchanged.
//! While there is no fault, exactly one of several conditional writes wins, through any nodes. `APPEND` therefore loses
//! no data. During a network partition each side has its own winners, and the newer value wins afterwards.
//!
//! The connections of one gateway lock a key first, so that they do not waste attempts on conflicts with each other.

use crate::exec::blocked_clients::BlockedClients;
use crate::exec::drafts::Drafts;
use crate::exec::no_ops::NoOps;
use crate::exec::port::ShardPort;
use crate::exec::read_batches::{self, BATCH_KEYS_MAX, Batches, Footprint};
use crate::exec::reply_budget::{Account, Reservation};
use crate::resp::errors;
use crate::resp::reply::{Protocol, Reply};
use bytes::Bytes;
use meshwork_client::{Entry, Error, ErrorKind, Namespace, QuorumInfo};
use meshwork_core::time::Wall;
use meshwork_core::transaction::{Access, Draft, DraftError, Stored};
use meshwork_core::value::merge_rules::WriteClass;
use meshwork_core::value::{Kind, Mutation, MutationResult, NoOpAnswers};
use meshwork_core::wire::ReadPurpose;
use meshwork_core::wire::Ttl;
use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicU8, Ordering},
    time::Duration,
};
use tokio::{
    sync::Mutex,
    task::{coop::consume_budget, yield_now},
    time::Instant,
};

/// The number of lock stripes. Two keys that share a stripe wait for each other needlessly, which is rare.
const STRIPES: usize = 1024;
/// A read-modify-write fails after it has lost to other writers for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Healthy nodes usually agree on the mesh time within this much, rounding included.
const CLOCK_SPREAD: Duration = Duration::from_millis(3);
/// The longest backoff after a lost attempt.
const PAUSE_MAX_MS: u64 = 16;

/// Striped locks that order the connections of this gateway at a key. They do not affect other nodes.
#[derive(Debug)]
pub(crate) struct KeyLocks {
    hasher: RandomState,
    keys: Box<[Mutex<()>]>,
}

impl Default for KeyLocks {
    fn default() -> Self {
        Self { hasher: RandomState::new(), keys: (0..STRIPES).map(|_| Mutex::default()).collect() }
    }
}

impl KeyLocks {
    fn stripe(&self, namespace: &Namespace, key: &Bytes) -> usize {
        self.hasher.hash_one((namespace.name(), key)) as usize % STRIPES
    }
}

/// When a written value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// The default TTL of the namespace, if it has one.
    Default,
    /// Never.
    Never,
    /// The expiry of the previous value.
    Keep,
    /// After this long.
    After(Duration),
    /// At this time.
    At(Wall),
    /// The time has passed, so the key is deleted instead.
    Past,
}

impl Expiry {
    /// The TTL of a write. `Past` is none, because it deletes.
    pub(crate) fn ttl(self) -> Ttl {
        match self {
            Self::Default | Self::Past => Ttl::Default,
            Self::Never => Ttl::Never,
            Self::Keep => Ttl::Keep,
            Self::At(at) => Ttl::At(at),
            Self::After(ttl) => Ttl::Millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
        }
    }
}

/// The decision of a read-modify-write.
pub(crate) enum Change {
    /// Keep the current value.
    Nothing,
    /// Write this value.
    Write(Bytes, Expiry),
    /// Delete the key.
    Delete,
}

/// The state of the connection and the gateway that a command handler may use.
pub(crate) struct Context<'a> {
    /// Handlers read and write keys through the methods of the context, not through this.
    pub(crate) namespace: &'a Namespace,
    /// Inside a transaction, the drafts that take the place of the mesh.
    pub(crate) drafts: Option<&'a Drafts<'a>>,
    /// `None` inside a transaction, or if no shard runs on this thread. Use it through `port`.
    pub(crate) shard_port: Option<&'a ShardPort>,
    pub(crate) locks: &'a KeyLocks,
    /// The clients to wake after a push.
    pub(crate) blocked: &'a BlockedClients,
    /// The number of replicas that acknowledged the connection's last write.
    pub(crate) acks: &'a AtomicU8,
    /// `None` if no client receives invalidations or keyspace events.
    pub(crate) no_ops: Option<&'a NoOps>,
    /// The connection's share of the memory for replies.
    pub(crate) account: &'a Account,
    pub(crate) protocol: Protocol,
    /// The longest value that a command may build, in bytes.
    pub(crate) value_max: usize,
}

impl Context<'_> {
    /// The port of this thread's shard, if requests may take it now.
    #[inline]
    pub(crate) fn port(&self) -> Option<&ShardPort> {
        self.shard_port.filter(|_| self.namespace.may_skip_calls())
    }

    /// Divides the keys of a command into batches whose values fit the memory budget.
    pub(crate) fn batches<'k, K: AsRef<[u8]>>(&'k self, keys: &'k [K], footprint: Footprint) -> Batches<'k, K> {
        Batches::new(self.account, self.namespace, keys, footprint)
    }

    /// Reserves memory for one read of a command that reads its keys one after another.
    pub(crate) async fn reserve_read(&self, key: &[u8], footprint: Footprint) -> Reservation<'_> {
        read_batches::reserve_read(self.account, self.namespace, key, footprint).await
    }

    /// Calls `with` on the draft of a key.
    pub(crate) async fn with_draft<T>(
        &self,
        drafts: &Drafts<'_>,
        key: &Bytes,
        access: Access,
        with: impl FnOnce(&mut Draft) -> Result<T, DraftError>,
    ) -> Result<T, Error> {
        drafts.with(self.namespace, key, access, with).await
    }

    /// Reads a value of any type, with its version and expiry.
    pub(crate) async fn entry(&self, key: &Bytes) -> Result<Option<Entry>, Reply> {
        self.read(key, Access::Read).await
    }

    /// As `entry`, for a caller that needs only the kind of the value. The value may be a placeholder.
    pub(crate) async fn metadata(&self, key: &Bytes) -> Result<Option<Entry>, Reply> {
        self.read(key, Access::Metadata).await
    }

    async fn read(&self, key: &Bytes, access: Access) -> Result<Option<Entry>, Reply> {
        let entry_of = |Stored { value, version, expires_at }| {
            let mut entry = Entry::new(value);
            (entry.version, entry.expires_at) = (version, expires_at);
            entry
        };
        let entry = match self.drafts {
            Some(drafts) => self.with_draft(drafts, key, access, |draft| Ok(draft.get().map(entry_of))).await,
            None => self.namespace.get_entry(key).await,
        };
        entry.map_err(|error| errors::from_mesh(&error))
    }

    /// Reads a string. A typed value is an error of the kind `WrongKind`.
    pub(crate) async fn get(&self, key: &Bytes, purpose: ReadPurpose) -> Result<Option<Bytes>, Error> {
        let Some(drafts) = self.drafts else { return self.namespace.get(key).purpose(purpose).await };
        let string = |draft: &mut Draft| match draft.get() {
            Some(stored) if Kind::of_value(&stored.value).is_some() => Err(DraftError::WrongKind),
            stored => Ok(stored.map(|stored| stored.value)),
        };
        self.with_draft(drafts, key, Access::Read, string).await
    }

    /// Sets the TTL of a value. Returns whether there is one.
    pub(crate) async fn touch(&self, key: &Bytes, expiry: Expiry) -> Result<bool, Reply> {
        let found = match self.drafts {
            Some(drafts) => Box::pin(drafts.touch(self.namespace, key, expiry.ttl())).await,
            None => self.namespace.touch_with_ttl(key, expiry.ttl()).await,
        };
        found.map_err(|error| errors::from_mesh(&error))
    }

    /// Sets the expiry of a value that `allows` accepts. Replies whether it has.
    pub(crate) async fn touch_if(
        &self,
        key: &Bytes,
        expiry: Expiry,
        allows: impl Fn(&Entry) -> bool,
    ) -> Result<Reply, Reply> {
        if self.drafts.is_none() {
            let decide = |entry: Option<&Entry>| match entry.filter(|entry| allows(entry)) {
                Some(entry) => Ok((Change::Write(entry.value.clone(), expiry), Reply::Integer(1))),
                None => Ok((Change::Nothing, Reply::Integer(0))),
            };
            return self.modify_as(WriteClass::Expiry, key, decide).await;
        }
        let is_allowed = self.metadata(key).await?.is_some_and(|entry| allows(&entry));
        match expiry {
            _ if !is_allowed => {}
            Expiry::Past => self.delete(key).await?,
            _ => drop(self.touch(key, expiry).await?),
        }
        self.record(key, is_allowed);
        Ok(Reply::Integer(is_allowed.into()))
    }

    /// The shards' time since 1970. It stands still inside a transaction.
    pub(crate) fn now(&self) -> Duration {
        Duration::from_millis(self.drafts.map_or_else(|| self.namespace.node_clock(), Drafts::now).0)
    }

    /// The time until the value of `key` expires; `None` if it never does. An owner has received the writer's clock, so
    /// its result is at most the TTL that was set.
    pub(crate) fn ttl_left(&self, key: &[u8], entry: &Entry) -> Option<Duration> {
        let expires_at = Duration::from_millis(entry.expires_at?.0);
        if self.drafts.is_some() || self.namespace.is_owned_here(key) {
            return Some(expires_at.saturating_sub(self.now()));
        }
        // The replies of other nodes carry no clock, but the version has one.
        let written_at = Duration::from_millis(entry.version.hlc.wall().0);
        Some(expires_at.saturating_sub(written_at.max(self.now() + CLOCK_SPREAD)))
    }

    /// Wakes the clients that are blocked on a key. A transaction does so after its commit.
    pub(crate) fn wake(&self, key: &[u8]) {
        if self.drafts.is_none() {
            self.blocked.wake(self.namespace.name(), key);
        }
    }

    /// The keys that the running transaction has written, in order, each with whether it has a value now.
    pub(crate) fn written_keys(&self) -> Vec<(Bytes, bool)> {
        self.drafts.map_or_else(Vec::new, |drafts| drafts.written(self.namespace.id()))
    }

    /// Records whether a write changed its key.
    #[inline]
    pub(crate) fn record(&self, key: &Bytes, changed: bool) {
        if let Some(no_ops) = self.no_ops {
            no_ops.record(key, changed);
        }
    }

    /// Records whether a mutation changed its key.
    #[inline]
    pub(crate) fn record_mutation(
        &self,
        key: &Bytes,
        mutation: &Mutation<'_>,
        done: &Result<(MutationResult, QuorumInfo), Error>,
    ) {
        if let Some(no_ops) = self.no_ops {
            let changed = match done {
                Ok((answer, _)) => !NoOpAnswers::of(mutation).contains(answer),
                Err(error) => error.maybe_applied(),
            };
            no_ops.record(key, changed);
        }
    }

    /// Writes a string, overwriting any value.
    pub(crate) async fn write(&self, key: &Bytes, value: &Bytes, expiry: Expiry) -> Result<(), Reply> {
        if expiry == Expiry::Past {
            return self.delete(key).await;
        }
        self.record(key, true);
        if let Some(drafts) = self.drafts {
            let access = if expiry == Expiry::Keep { Access::Read } else { Access::Overwrite };
            let written = self.with_draft(drafts, key, access, |draft| draft.put(value.clone(), expiry.ttl())).await;
            return written.map_err(|error| errors::from_mesh(&error));
        }
        let written = Box::pin(self.namespace.set_once(key, value, expiry.ttl())).await;
        self.acks.store(written.map_err(|error| errors::from_mesh(&error))?.acks, Ordering::Relaxed);
        Ok(())
    }

    /// Writes a string if the key does not exist. `reply` gets whether it has written.
    ///
    /// It reads first, unless it continues a write that the port has sent.
    pub(crate) async fn write_if_absent(
        &self,
        key: &Bytes,
        value: &Bytes,
        expiry: Expiry,
        reply: fn(bool) -> Reply,
    ) -> Result<Reply, Reply> {
        if !self.namespace.has_first_attempt() || expiry == Expiry::Past {
            let decide = |entry: Option<&Entry>| {
                let change = if entry.is_none() { Change::Write(value.clone(), expiry) } else { Change::Nothing };
                Ok((change, reply(entry.is_none())))
            };
            return self.read_modify_write(key, decide).await;
        }
        let written = self.namespace.set(key, value).if_absent().with_ttl(expiry.ttl()).await;
        self.record(key, written.as_ref().map_or_else(Error::maybe_applied, |done| done.applied));
        let done = match written {
            // A write that would not have happened has no error, such as one for the size of its value.
            Err(error) if !error.maybe_applied() && matches!(self.entry(key).await, Ok(Some(_))) => {
                return Ok(reply(false));
            }
            written => written.map_err(|error| errors::from_mesh(&error))?,
        };
        if done.applied {
            self.acks.store(done.worth.acks, Ordering::Relaxed);
        }
        Ok(reply(done.applied))
    }

    /// Deletes a value.
    pub(crate) async fn delete(&self, key: &Bytes) -> Result<(), Reply> {
        self.record(key, true);
        if let Some(drafts) = self.drafts {
            let delete = |draft: &mut Draft| {
                draft.delete();
                Ok(())
            };
            return self
                .with_draft(drafts, key, Access::Overwrite, delete)
                .await
                .map_err(|error| errors::from_mesh(&error));
        }
        let done = self.namespace.delete(key).await.map_err(|error| errors::from_mesh(&error))?;
        self.acks.store(done.worth.acks, Ordering::Relaxed);
        Ok(())
    }

    /// Reads the value, and lets `decide` choose the change and the reply. Retries if another client wrote first.
    pub(crate) fn read_modify_write(
        &self,
        key: &Bytes,
        decide: impl Fn(Option<&Entry>) -> Result<(Change, Reply), Reply>,
    ) -> impl Future<Output = Result<Reply, Reply>> {
        self.modify_as(WriteClass::Conditional, key, decide)
    }

    /// As `read_modify_write`, for a write that merges by the rule of `class`.
    pub(crate) async fn modify_as(
        &self,
        class: WriteClass,
        key: &Bytes,
        decide: impl Fn(Option<&Entry>) -> Result<(Change, Reply), Reply>,
    ) -> Result<Reply, Reply> {
        if let Some(drafts) = self.drafts {
            let entry = self.entry(key).await?;
            let (change, answer) = decide(entry.as_ref())?;
            match change {
                Change::Nothing => self.record(key, false),
                Change::Delete | Change::Write(_, Expiry::Past) if entry.is_none() => self.record(key, false),
                Change::Delete | Change::Write(_, Expiry::Past) => self.delete(key).await?,
                Change::Write(value, expiry) => {
                    self.record(key, true);
                    let put = |draft: &mut Draft| draft.put_as(class, value, expiry.ttl());
                    self.with_draft(drafts, key, Access::Read, put).await.map_err(|error| errors::from_mesh(&error))?;
                }
            }
            return Ok(answer);
        }
        // Other connections of this gateway would only make the conditional write fail.
        let _lock = self.locks.keys[self.locks.stripe(self.namespace, key)].lock().await;
        let begun = Instant::now();
        let mut lost = 0u32;
        self.record(key, false);
        // The local replica is usually current. Starting from it saves the round trip of a quorum read.
        let mut guess = self.namespace.entry_here(key);
        loop {
            let is_guess = guess.is_some();
            let entry = match guess.take() {
                Some(entry) => entry,
                None => self.namespace.get_entry(key).await.map_err(|error| errors::from_mesh(&error))?,
            };
            let (change, answer) = match decide(entry.as_ref()) {
                // Only a conditional write verifies the guess, so any other outcome needs a quorum read.
                Err(_) if is_guess => continue,
                decided => decided?,
            };
            let written = match (change, &entry) {
                (Change::Nothing, _) | (Change::Delete | Change::Write(_, Expiry::Past), None) if is_guess => continue,
                (Change::Nothing, _) | (Change::Delete | Change::Write(_, Expiry::Past), None) => return Ok(answer),
                (Change::Delete | Change::Write(_, Expiry::Past), Some(entry)) => {
                    self.namespace.delete(key).if_version(entry.version).await
                }
                (Change::Write(value, expiry), entry) => {
                    let set = self.namespace.set(key, value).with_class(class);
                    let set = match entry {
                        Some(entry) => set.if_version(entry.version),
                        None => set.if_absent(),
                    };
                    if expiry == Expiry::Keep && entry.is_none() { set.await } else { set.with_ttl(expiry.ttl()).await }
                }
            };
            self.record(key, written.as_ref().map_or_else(Error::maybe_applied, |done| done.applied));
            let done = match written {
                // The new value was made from this node's copy. The quorum's value may be shorter.
                Err(error) if is_guess && *error.kind() == ErrorKind::TooLarge => continue,
                written => written.map_err(|error| errors::from_mesh(&error))?,
            };
            if done.applied {
                self.acks.store(done.worth.acks, Ordering::Relaxed);
                return Ok(answer);
            }
            if is_guess {
                continue;
            }
            if begun.elapsed() > RETRY_TIMEOUT {
                return Err(Reply::Error(format!(
                    "OVERLOADED other clients changed this key first for {} s: retry, or spread the writes over more keys",
                    RETRY_TIMEOUT.as_secs()
                )));
            }
            // The backoff has jitter, because writers at other nodes retry, too.
            lost += 1;
            let most = (1u64 << lost.min(4)).min(PAUSE_MAX_MS);
            let pause = self.locks.hasher.hash_one((begun, lost)) % most;
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }
}

/// Yields to other connections after `commands` commands that did not wait.
pub(crate) async fn yield_budget(commands: usize) {
    if commands < BATCH_KEYS_MAX { consume_budget().await } else { yield_now().await }
}
