//! The expiry of a collection as a register: the later base wins, and then the later change.
//!
//! A head orders expiries by a version. Under the merge rules its clock reading stays at the value's base, and the time
//! of the change takes the place of its actor. So a renewal does not make the value newer than a delete.
//!
//! A *refill* creates a collection that may have been evicted, so the base of the old value is unknown. Its first
//! expiry takes the creation as its base, which is later. Until then it keeps the low base, and undoes no expiry.

use super::time::MergeTime;
use crate::id::ActorId;
use crate::limits::EXPIRES_MS_MAX;
use crate::time::Wall;
use crate::value::crdt::{Head, Kind, NEVER};
use crate::value::register::{Body, Entry};
use crate::version::{Hlc, Version};
use std::time::Duration;

/// A stamp that is further ahead has an actor, or the time of a wrong clock.
const AHEAD_MAX: Duration = Duration::from_secs(60);
/// The time of change that marks a refill without an expiry. It is before every real time.
const REFILLED_AT: Wall = Wall(1_000);

impl Head {
    /// Marks a new value as a refill.
    pub(in crate::value) fn mark_refill(&mut self) {
        if !self.kind.is_text() {
            self.expiry.0 = Version { hlc: self.cleared.hlc.next(), actor: ActorId(Hlc::at(REFILLED_AT).0) };
        }
    }

    /// Sets the expiry in the mutation `at`. Under the merge rules, `time` orders the change. A string
    /// has its expiry in its merge state (`string::set_expiry`).
    #[inline]
    pub(in crate::value) fn set_expiry(&mut self, at: Version, time: Option<MergeTime>, expires_at: Option<Wall>) {
        if self.kind != Kind::String {
            self.expiry = (time.map_or(at, |time| self.expiry_stamp(at, time, expires_at)), expires_at);
        }
    }

    fn expiry_stamp(&self, at: Version, time: MergeTime, expires_at: Option<Wall>) -> Version {
        let last = self.expiry.0.max(Version { hlc: self.cleared.hlc.next(), actor: ActorId(0) });
        let [old, new] = [self.expiry.1, expires_at].map(|at| at.unwrap_or(NEVER));
        let (changed_at, after) = (Hlc(last.actor.0), |stamp| ActorId(time.expiry_stamp((stamp, old), new).0));
        let latest = if time.is_session { Wall(EXPIRES_MS_MAX) } else { time.wall };
        if changed_at.wall() > latest + AHEAD_MAX {
            return Version { hlc: last.hlc.next(), actor: after(Hlc::default()) };
        }
        let base = if changed_at.wall() == REFILLED_AT && time.wall > REFILLED_AT {
            let created = self.runs.first().map_or(at, |run| run.id);
            last.hlc.max(Hlc(created.hlc.0.saturating_sub(1)))
        } else {
            last.hlc
        };
        Version { hlc: base, actor: after(changed_at) }
    }
}

/// Whether `entry` is the same value as `expired`, with a later change of its expiry. The end of `expired` must then
/// not clear it. The tombstone of an expired value clears no successor at all, because a renewal may still follow.
#[cold]
pub(in crate::value) fn renews(entry: &Entry<'_>, expired: &Entry<'_>) -> bool {
    let outlives = is_expired_tombstone(expired)
        || expired.expires_at.is_some_and(|end| entry.expires_at.is_none_or(|at| at > end));
    let Some((head, _)) = Head::decode(entry.value()).filter(|_| outlives) else { return false };
    match Head::decode(expired.value()) {
        Some((old, _)) => {
            (head.kind == Kind::String || head.expiry > old.expiry)
                && old.runs.iter().any(|run| head.run(run.id).is_some())
        }
        // Only its version is left. A delete or an overwrite is in no run.
        None => {
            let Version { hlc, actor } = expired.version;
            head.runs.iter().any(|run| run.id.actor == actor && (run.id.hlc..=run.last).contains(&hlc))
        }
    }
}

/// Whether an entry is the tombstone that an expired value has left.
#[inline]
pub(in crate::value) fn is_expired_tombstone(entry: &Entry<'_>) -> bool {
    entry.body == Body::Tombstone && entry.expires_at.is_some()
}
