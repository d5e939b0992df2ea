//! Snapshots of large collections that a shard keeps for others: for a replica that pulls, and for the draft of a
//! transaction. A snapshot shares its pages with the live tree, and ends with a short lease.

use super::readers::Readers;
use crate::id::{ActorId, KeyHash, NodeId};
use crate::limits::VALUE_BYTES_MAX;
use crate::shard::Shard;
use crate::time::{Mono, Now};
use crate::value::large::Large;
use crate::value::{OwnedEntry, Version};
use crate::wire::peer::{Found, Header, KeyRef, PeerMessage, Refusal};
use std::collections::BTreeMap;
use std::time::Duration;

/// The lease of a pull's snapshot. Each question renews it.
const PULL_LEASE: Duration = Duration::from_secs(3);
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
    pub(crate) until: Mono,
}

/// The snapshots of one shard.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    kept: BTreeMap<(KeyHash, Holder), Snapshot>,
    /// They have their own limit, because their long leases would displace all others.
    pub(crate) readers: Readers,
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

    /// Drops the expired snapshots.
    pub(crate) fn expire(&mut self, now: Mono) {
        self.kept.retain(|_, snapshot| snapshot.until > now);
        self.readers.expire(now);
    }

    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        (self.kept.len() + self.readers.len()) as u64 * SNAPSHOT_BYTES
    }
}

impl Shard {
    /// Passes the answer to a question of another replica's pull to `reply`.
    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(crate) fn on_pull(
        &mut self,
        now: Now,
        from: NodeId,
        id: u64,
        header: &Header,
        key: &KeyRef<'_>,
        (round, question): (u32, &[u8]),
        reply: impl FnOnce(&PeerMessage<'_>),
    ) {
        let (hash, holder) = (key.hash, Holder::Pull(from, id));
        let kept = self.snapshots.take(hash, holder);
        if question.is_empty() {
            return;
        }
        let (admitted, until) = (self.admit_peer(now, header, key), now.mono + PULL_LEASE);
        let (mut entry, mut answer) = (None, Vec::new());
        let snapshot = match admitted {
            Ok((slot, _)) if round == 0 => {
                entry = self.replica.held(slot, key).map(|held| OwnedEntry::from(&held));
                let large = self.replica.large(slot, key).cloned().zip(entry.as_ref());
                large.map(|(large, entry)| Snapshot { large, version: entry.version, state: 0, until })
            }
            Ok(_) => kept,
            Err(_) => None,
        };
        let mut found = entry.as_ref().map_or(Found::Refused(Refusal::NoBase), |entry| Found::Entry(entry.as_entry()));
        if let Some(snapshot) = snapshot {
            answer = snapshot.large.answer(question, &self.replica.large_limits());
            if answer.len() > VALUE_BYTES_MAX as usize + (32 << 10) {
                (found, answer) = (Found::Refused(Refusal::TooLarge), Vec::new());
            } else if round > 0 {
                found = Found::Digest { version: snapshot.version };
            }
            self.snapshots.keep(hash, holder, Snapshot { until, ..snapshot });
        }
        let hlc = self.replica.reading(now);
        reply(&PeerMessage::Pulled { id, hlc, hash, round, found, answer: &answer });
    }
}
