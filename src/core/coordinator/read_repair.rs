//! Read repair: after the reply, owners that answered with an older version get the newest one (coordinator/README.md,
//! "Read repair").
//!
//! Only the owners that the read asked are repaired; anti-entropy finds the others. An owner is stale if it holds an
//! older version, or is absent without having forgotten a version as new. An owner that evicted the entry, or has a
//! watermark above it, stays absent. An owner without a copy admits the repair like any insert. Repair skips recent
//! entries, which may still be in flight, and entries that all replicas drop within half a minute.
//!
//! Repairs have a byte budget, and are skipped while the table of requests is half full. A lost repair is not retried,
//! because the next read of the key finds the difference.

use super::Coordinator;
use super::read_quorum::{ReadQuorum, ReadResponse};
use super::request::RequestKey;
use crate::context::{Context, Source};
use crate::limits::{
    EXPIRY_GRACE, READ_REPAIR_BYTES_PER_SECOND, READ_REPAIR_BYTES_SAVED, REPAIR_ENDS_WITHIN, WRITE_TIMEOUT,
};
use crate::outbox::ShardOutbox;
use crate::time::{Mono, Wall};
use crate::value::join::wins;
use crate::value::{Entry, Version};
use crate::wire::peer::{PeerMessage, ReplicaState, ReplicationKind};

/// The fixed cost of a repair in bytes, in addition to its key and value.
const OVERHEAD: u64 = 256;

/// A token bucket of bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct RepairBudget {
    saved: u64,
    filled: Mono,
}

impl Default for RepairBudget {
    fn default() -> Self {
        Self { saved: READ_REPAIR_BYTES_SAVED, filled: Mono(0) }
    }
}

impl RepairBudget {
    /// Takes `bytes` if the bucket has them. A repair larger than the bucket needs a full bucket.
    pub(super) fn take(&mut self, bytes: u64, now: Mono) -> bool {
        let millis = u64::try_from(now.since(self.filled).as_millis()).unwrap_or(u64::MAX);
        let earned = millis.saturating_mul(READ_REPAIR_BYTES_PER_SECOND) / 1_000;
        if earned > 0 {
            self.saved = self.saved.saturating_add(earned).min(READ_REPAIR_BYTES_SAVED);
            self.filled = now;
        }
        let taken = bytes.min(READ_REPAIR_BYTES_SAVED);
        let there = self.saved >= taken;
        if there {
            self.saved -= taken;
        }
        there
    }
}

/// The positions of the owners that responded with a version older than `version`.
pub(super) fn stale(votes: &ReadQuorum, version: Version) -> impl Iterator<Item = usize> + '_ {
    (0..votes.targets.owners()).filter(move |at| match votes.targets.answer(*at) {
        ReadResponse::Holds(state, less) | ReadResponse::Cold(state, less) | ReadResponse::Absent(state, less) => {
            match state {
                ReplicaState::Ready | ReplicaState::Syncing | ReplicaState::SloppyOnly => wins(version, less),
                ReplicaState::Fallback => false,
            }
        }
        ReadResponse::Unasked | ReadResponse::Pending | ReadResponse::Lost | ReadResponse::Unreached => false,
    })
}

/// Whether an entry should be repaired at `wall`: it is no longer in flight, and not about to be dropped. A write may
/// start up to `WRITE_TIMEOUT` after the time of its version, and a long value needs time to cross.
fn is_due(entry: &Entry<'_>, wall: Wall) -> bool {
    let ends = entry.expires_at.map(|at| at.max(entry.hold_until.unwrap_or_default()) + EXPIRY_GRACE);
    let arrived = entry.version.hlc.wall() + 2 * WRITE_TIMEOUT + crate::limits::transfer_time(entry.body.len());
    arrived <= wall && ends.is_none_or(|ends| wall + REPAIR_ENDS_WITHIN < ends)
}

impl Coordinator {
    /// Sends `entry` to the stale owners. Call it after the reply.
    pub(super) fn repair(
        &mut self,
        cx: &mut Context,
        subject: &RequestKey,
        votes: &ReadQuorum,
        entry: &Entry<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if !is_due(entry, cx.wall()) {
            return;
        }

        let key = subject.key_ref();
        for at in stale(votes, entry.version) {
            let member = votes.targets.member(at);
            let Some(known) = cx.view.members.get(usize::from(member)) else { continue };
            if known.node == cx.view.me {
                // The local replica is repaired directly, and the result is no vote.
                let _ = cx.accept(subject.slot, &key, entry, Source::Delayed);
                continue;
            }
            let bytes = OVERHEAD + (subject.key.len() + entry.body.len()) as u64;
            if self.is_crowded() || !self.repairs.take(bytes, cx.now.mono) {
                cx.stats.read_repairs_skipped += 1;
                continue;
            }
            cx.stats.read_repairs += 1;
            let id = cx.background_ids.next();
            let header = cx.header(cx.now.mono + WRITE_TIMEOUT);
            let to = cx.shard_of(member, subject.partition);
            let (entry, kind) = (*entry, ReplicationKind::REPAIR);
            out.send(to, &PeerMessage::Replicate { id, header, key, entry, fallback_for: None, kind });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::ActorId,
        value::{Body, Hlc},
    };
    use std::time::Duration;

    fn version(millis: u64) -> Version {
        Version { hlc: Hlc::at(Wall(millis)), actor: ActorId(1) }
    }

    #[test]
    fn a_bucket_gives_what_it_saved_and_fills_with_time() {
        let mut budget = RepairBudget::default();
        let now = Mono(0);
        assert!(budget.take(READ_REPAIR_BYTES_SAVED * 8, now), "the largest value takes all");
        assert!(!budget.take(1, now));
        assert!(!budget.take(READ_REPAIR_BYTES_PER_SECOND / 8 + 1, now + Duration::from_millis(125)));
        assert!(budget.take(READ_REPAIR_BYTES_PER_SECOND / 8, now + Duration::from_millis(125)));
        assert!(!budget.take(READ_REPAIR_BYTES_SAVED, now + Duration::from_millis(126)));
        assert!(budget.take(READ_REPAIR_BYTES_SAVED, now + Duration::from_secs(3_600)), "and no more than it holds");
        assert!(!budget.take(1, now + Duration::from_secs(3_600)));
    }

    #[test]
    fn owners_with_less_are_stale_and_those_that_forgot_as_much_are_not() {
        let mut votes = ReadQuorum::new(&[4, 5, 6, 7, 8], 2, false);
        let answers = [
            ReadResponse::Holds(ReplicaState::Ready, version(9)),
            ReadResponse::Holds(ReplicaState::Syncing, version(8)),
            ReadResponse::Absent(ReplicaState::Ready, version(8)),
            ReadResponse::Absent(ReplicaState::Ready, version(9)),
            ReadResponse::Lost,
        ];
        for (at, answer) in answers.into_iter().enumerate() {
            votes.targets.set(at, answer);
        }
        votes.targets.add_fallback(9, None, ReadResponse::Holds(ReplicaState::Fallback, version(1))).unwrap();
        assert_eq!(stale(&votes, version(9)).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(stale(&votes, version(8)).count(), 0);
    }

    #[test]
    fn young_versions_and_entries_that_end_soon_are_left_alone() {
        let entry = |expires_at: Option<u64>, hold_until: Option<u64>| Entry {
            version: version(1_000),
            expires_at: expires_at.map(Wall),
            hold_until: hold_until.map(Wall),
            body: Body::Value(b"v"),
        };
        assert!(!is_due(&entry(None, None), Wall(1_999)) && is_due(&entry(None, None), Wall(2_000)));
        let ends = entry(Some(20_000), None);
        assert!(is_due(&ends, Wall(49_999)), "over, and it still buries what is older");
        assert!(!is_due(&ends, Wall(50_000)));
        assert!(is_due(&entry(Some(20_000), Some(40_000)), Wall(69_999)));
    }
}
