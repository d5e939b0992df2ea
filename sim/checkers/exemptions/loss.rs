//! Exempts an acknowledged write if too many holders of its key lost their data (guarantees: "lost copies").
//!
//! A node that lost its memory is Ready again after it resyncs with enough owners. So a write is lost only if as many
//! holders as acknowledged it were without their data at the same time. Other machines do not count, and neither does
//! a replica that syncs because of a new layout.
//!
//! A cloned holder counts as one lost memory, because the process that stops may have acknowledged the write. The
//! other process also answers without a resync. So the write is exempt if the two quorums share only one owner (R = 1,
//! W = N) (guarantees: "copied node").
//!
//! A smaller layout has fewer replicas of older writes: three nodes may have acknowledged a write that two hold
//! afterwards (guarantees: "small layout").

use super::evidence::{Evidence, Holders, Period, Span, count_machines};
use crate::record::facts::Condition::{self, Cloned, DiskLost, MemoryLost, PowerLost, ValuesDamaged};
use crate::record::history::Op;
use meshwork_core::namespace::Ack;

/// The data losses of a history.
#[derive(Clone, Copy, Debug)]
pub struct LossExemptions<'e> {
    /// All facts.
    pub evidence: &'e Evidence<'e>,
    /// The conditions that lose a copy.
    losses: &'static [Condition],
}

impl<'e> LossExemptions<'e> {
    /// The losses of writes that were acknowledged at the level `ack`.
    pub fn of(evidence: &'e Evidence<'e>, ack: Ack) -> Self {
        let losses: &[Condition] = match ack {
            Ack::Mem => &[MemoryLost, ValuesDamaged],
            Ack::Log => &[DiskLost, ValuesDamaged, PowerLost],
            _ => &[DiskLost, ValuesDamaged],
        };
        Self { evidence, losses }
    }

    /// Whether all nodes that acknowledged `write` may have lost it by `to`, or all of them that a quorum of `votes`
    /// out of `copies` owners would ask.
    pub fn may_have_lost(&self, write: &Op<'_>, votes: u8, copies: u8, to: u64) -> bool {
        let acks = write.ok().map_or(1, |end| end.acks.max(1));
        let shared = (write.invoke.w + votes).saturating_sub(copies);
        let holders = self.evidence.holders(&write.invoke.ns, &write.invoke.key);
        self.may_have_lost_copies(&holders, (write.invoke.t, to), write.invoke.w.min(acks), shared)
    }

    /// As `may_have_lost`, for a write that began at `from`. It has `held` copies, and a read asks `shared` of them.
    pub fn may_have_lost_copies(&self, holders: &Holders, (from, to): Period, held: u8, shared: u8) -> bool {
        let clones = usize::from(self.evidence.has(holders, &[Cloned], (0, to)));
        let is_loss = |span: &&Span| self.losses.contains(&span.condition) && span.from > from && span.from <= to;
        let lost = at_once(self.evidence.spans(holders).filter(is_loss)).saturating_add(clones);
        clones > 0 && shared <= 1 || lost >= usize::from(held).min(self.evidence.fewest_members(to))
    }
}

/// An acknowledged write that a sloppy read at the end of a run must find.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    /// When it was sent, in microseconds.
    pub sent: u64,
    /// The owners that have acknowledged it, at most W.
    pub owners: u8,
}

impl Acknowledged {
    /// Whether `holders` may have lost the write by `to`. A sloppy read goes on without dead owners, so those count as
    /// lost too. In a layout change one loss suffices, because a new owner's vote may be provisional (guarantees:
    /// "large collection in a layout change"; guarantees: "sloppy quorum"). A full holder may have rejected its copy
    /// (guarantees: "full owner").
    pub fn may_be_lost(self, evidence: &Evidence<'_>, holders: &Holders, to: u64) -> bool {
        let period = (self.sent, to);
        let has_moved = evidence.has(holders, &[Condition::Transition], period);
        let held = if has_moved { 1 } else { usize::from(self.owners.max(1)).min(evidence.fewest_members(to)) };
        let is_loss = |span: &&Span| Condition::WITHOUT_DATA.contains(&span.condition) && span.overlaps(period);
        at_once(evidence.spans(holders).filter(is_loss)) >= held || evidence.has(holders, &[Condition::Full], period)
    }
}

/// The most machines that had one of these losses at the same time.
fn at_once<'s>(losses: impl Iterator<Item = &'s Span>) -> usize {
    let losses: Vec<&Span> = losses.collect();
    let at = |time: u64| count_machines(losses.iter().copied().filter(|it| it.from <= time && time < it.until));
    losses.iter().map(|loss| at(loss.from)).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{began, fact};
    use crate::record::facts::Fact;
    use crate::record::history::Event;

    #[test]
    fn an_edit_is_owed_until_as_many_of_its_holders_as_acknowledged_it_lack_their_data() {
        let is_lost = |owners, events: &[Event]| {
            let holders = Holders::These(vec![0, 1, 2]);
            Acknowledged { sent: 1_000, owners }.may_be_lost(&Evidence::of(events), &holders, 99_000)
        };
        let down = |t, machine| began(t, Condition::Down, machine);
        assert!(!is_lost(2, &[down(5, 0)]) && is_lost(1, &[down(5, 0)]));
        assert!(!is_lost(1, &[down(5, 3), down(6, 4), began(7, Condition::Full, 3)]), "they hold other keys");
        assert!(!is_lost(2, &[down(5, 0), fact(6, Fact::Ready { machine: 0 }), down(7, 1)]), "one after the other");
        assert!(is_lost(2, &[down(5, 0), down(7, 1)]) && is_lost(2, &[began(7, Condition::Full, 1)]));
        assert!(is_lost(2, &[down(5, 0), began(6, Condition::Transition, 1)]));
    }
}
