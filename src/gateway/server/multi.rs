//! The state of a connection before `EXEC`: the commands since `MULTI`, and the keys that it watches.

use crate::commands::row::Request;
use crate::exec::buffer_budget::SMALL;
use crate::exec::context::Context;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::limits::CLOCK_OFFSET_MAX;
use meshwork_core::time::Wall;
use meshwork_core::transaction::step::Revision;
use meshwork_core::value::Version;
use meshwork_core::wire::ReadPurpose;
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes of the commands between `MULTI` and `EXEC`.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// The memory of an argument in addition to its bytes.
const ARGUMENT_BYTES: usize = size_of::<Bytes>();
/// The memory of a watched key in addition to its bytes.
const WATCHED_BYTES: usize = 160;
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
    /// The version of a missing key's tombstone, or `ZERO`. `None` in a forwarded job.
    pub(crate) tombstone: Option<Version>,
    /// The mesh's time.
    pub(crate) since: Wall,
}

impl Watched {
    /// Whether a missing key has been written since `WATCH`, if it has `version` now.
    ///
    /// Some misses name no tombstone, as those of nodes of 0.1.4. An old one would then abort every `EXEC`.
    pub(crate) fn is_older_than(&self, version: Version) -> bool {
        self.tombstone
            .is_some_and(|tombstone| version > tombstone && version.hlc.wall() + CLOCK_OFFSET_MAX >= self.since)
    }
}

impl Watches {
    /// `WATCH`. A key that is watched already keeps the version that the client saw first.
    pub(crate) async fn add(&mut self, ctx: &Context<'_>, database: usize, keys: &[Bytes]) -> Reply {
        let mut new = BTreeSet::new();
        for key in keys {
            let is_new = !self.0.contains_key(&(database, key.clone())) && new.insert(key);
            if is_new && self.0.len() + new.len() > WATCHED_MAX {
                return Reply::err(format_args!("a client may watch {WATCHED_MAX} keys: watch fewer"));
            }
            ctx.account.tick().await;
        }
        let new: Vec<&Bytes> = new.into_iter().collect();
        let (since, mut watched) = (Wall(0) + ctx.namespace.now(), Vec::with_capacity(new.len()));
        let see = |_: &&Bytes, Revision { version, is_live }| {
            watched.push(Watched {
                version: is_live.then_some(version),
                tombstone: (!is_live).then_some(version),
                since,
            });
        };
        if let Err(refused) = ctx.for_each_revision(&new, ReadPurpose::Exact, see).await {
            return refused;
        }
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
