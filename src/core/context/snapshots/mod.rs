//! Snapshots of large collections that a shard keeps for others: for a replica that pulls, and for the draft or the
//! long effect of a transaction. A snapshot shares its pages with the live B-tree, and ends with a short lease. One
//! that backs a hint has no lease.

mod hinted;
mod readers;

pub(crate) use readers::Turn;

use crate::id::{ActorId, KeyHash, NodeId, TransactionId};
use crate::time::Mono;
use crate::value::Version;
use crate::value::large::{Large, Staged};
use hinted::Hinted;
use readers::Readers;
use std::collections::BTreeMap;

/// The most snapshots of one shard. A further one replaces the snapshot that is next to expire.
const SNAPSHOTS_MAX: usize = 512;
/// The memory of a snapshot beside its pages.
const SNAPSHOT_BYTES: u64 = 1 << 10;

/// The user of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    /// A node, and the id of its pull.
    Pull(NodeId, u64),
    /// The actor of a draft.
    Draft(ActorId),
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) large: Large,
    /// The version of the entry that it was taken from.
    pub(crate) version: Version,
    /// Identifies the changes of a draft.
    pub(crate) state: u64,
    /// The number of those changes.
    pub(crate) changes: u32,
    pub(crate) until: Mono,
}

/// A collection with the first chunks of a long delta.
#[derive(Debug)]
pub(crate) struct StagedEffect {
    pub(crate) staged: Staged,
    /// The base of its attempt.
    pub(crate) base: Version,
    pub(crate) chunks: u32,
    /// The weight that it will add to its namespace.
    pub(crate) growth: u64,
    pub(crate) until: Mono,
}

/// The snapshots of one shard.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    kept: BTreeMap<(KeyHash, Holder), Snapshot>,
    /// Each ends with the lease of its transaction, and the ledger bounds their memory.
    pub(crate) effects: BTreeMap<(KeyHash, TransactionId), StagedEffect>,
    /// They have their own limit, because their long leases would displace all others.
    pub(crate) readers: Readers,
    pub(crate) hinted: Hinted,
}

impl Snapshots {
    pub(crate) fn keep(&mut self, hash: KeyHash, holder: Holder, snapshot: Snapshot) {
        if self.kept.len() >= SNAPSHOTS_MAX {
            let oldest = self.kept.iter().min_by_key(|(_, snapshot)| snapshot.until).map(|(place, _)| *place);
            oldest.into_iter().for_each(|place| drop(self.kept.remove(&place)));
        }
        self.kept.insert((hash, holder), snapshot);
    }

    pub(crate) fn get(&self, hash: KeyHash, holder: Holder) -> Option<&Snapshot> {
        self.kept.get(&(hash, holder))
    }

    pub(crate) fn take(&mut self, hash: KeyHash, holder: Holder) -> Option<Snapshot> {
        self.kept.remove(&(hash, holder))
    }

    /// Drops all snapshots except `hinted`.
    pub(crate) fn drop_leased(&mut self) {
        *self = Self { hinted: std::mem::take(&mut self.hinted), ..Self::default() };
    }

    /// Drops the expired snapshots.
    pub(crate) fn expire(&mut self, now: Mono) {
        self.kept.retain(|_, snapshot| snapshot.until > now);
        self.effects.retain(|_, effect| effect.until > now);
        self.readers.expire(now);
    }

    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        (self.kept.len() + self.effects.len() + self.readers.len() + self.hinted.len()) as u64 * SNAPSHOT_BYTES
    }
}
