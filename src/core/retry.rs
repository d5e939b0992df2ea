//! The rules for retries and late requests (coordinator/README.md, "Retries and late requests").
//!
//! Two rules keep an abandoned attempt from undoing a later acknowledged write:
//! - Each attempt of a write carries a deadline in mesh time. No node gives the attempt a version after that deadline.
//!   No sender repeats the attempt or reports its failure before the deadline.
//! - A sender repeats an attempt with an unknown outcome only if the operation is idempotent.
//!
//! The client, coordinators and the simulator's clients all call these functions. Budgets, backoff and the choice of
//! the next node are the client's own.

use crate::intent::Intent;
use crate::limits::WRITE_TIMEOUT;
use crate::time::Wall;
use crate::transaction::step;
use crate::value::{Hlc, Mutation, MutationOp};
use crate::wire::{Condition, Op, Status};
use std::time::Duration;

/// A write's deadline lies this long before its sender gives up. The margin covers the usual difference between the
/// clocks of two nodes.
const CLOCK_MARGIN: Duration = Duration::from_millis(50);
/// The margin is at most the attempt's timeout divided by this.
const MARGIN_SHARE: u32 = 8;
/// A link counts as congested from this round trip on.
const CONGESTED_FROM: Duration = Duration::from_millis(10);
/// There an edit gets so many further round trips, which cover three lost packets in a row.
const GRACE_ROUND_TRIPS: u32 = 16;

/// The deadline of an attempt that is sent at `now`, in mesh time, by a sender that gives up after `timeout`.
#[inline]
pub fn deadline(now: Wall, timeout: Duration) -> Wall {
    now + (timeout - CLOCK_MARGIN.min(timeout / MARGIN_SHARE))
}

/// The deadline with which a node forwards a write. That node gives up after `WRITE_TIMEOUT` or a longer `patience`,
/// perhaps before the client.
pub(crate) fn forwarded_deadline(now: Wall, patience: Duration, of_client: Option<Wall>) -> Wall {
    let own = deadline(now, WRITE_TIMEOUT.max(patience));
    of_client.map_or(own, |of_client| of_client.min(own))
}

/// The time beyond its timeout that an edit waits for a vote, on a link with this round trip.
pub(crate) fn vote_grace(round_trip: Duration) -> Duration {
    if round_trip >= CONGESTED_FROM { round_trip * GRACE_ROUND_TRIPS } else { Duration::ZERO }
}

/// The time beyond its timeout that the sender of an edit waits for the reply. It is twice `vote_grace`, because the
/// request and the reply may be lost too.
pub fn reply_grace(round_trip: Duration) -> Duration {
    2 * vote_grace(round_trip)
}

/// Whether it is too late to give an attempt a version.
#[inline]
pub(crate) fn is_late(deadline: Option<Wall>, now: Wall) -> bool {
    deadline.is_some_and(|deadline| now > deadline)
}

/// Whether an attempt may get a new version above `superseding`. A version from after the deadline may be that of the
/// repeat, or of a later write, whatever this node's clock shows.
pub(crate) fn may_restamp(deadline: Option<Wall>, now: Wall, superseding: Hlc) -> bool {
    !is_late(deadline, now.max(superseding.wall()))
}

/// Whether a sender may repeat `op` although an earlier attempt may have been applied.
pub fn is_repeatable(op: &Op<'_>) -> bool {
    match Intent::of(op) {
        Intent::Mutate { mutation, .. } => {
            Mutation::decode(mutation).is_some_and(|edit| leaves_one_trace(&edit.change))
        }
        Intent::Step(step, _) => step::is_repeatable(step),
        Intent::Replace(_, condition) => condition == Condition::Always,
        Intent::Read
        | Intent::Write { .. }
        | Intent::Query(_)
        | Intent::Vote { .. }
        | Intent::Inspect
        | Intent::List { .. } => true,
    }
}

/// Whether the result is the same if two owners each apply this mutation.
///
/// That is not true of a mutation that writes an element. The two owners give the element different versions. A later
/// removal may see only one of them, and the other element would return.
fn leaves_one_trace(change: &MutationOp<'_>) -> bool {
    match change {
        // No mutation removes a register of a HyperLogLog.
        MutationOp::Remove(_) | MutationOp::RemoveScores { .. } | MutationOp::Count(_) | MutationOp::Query(_) => true,
        MutationOp::Reclaim => true,
        MutationOp::Stream(change) => change.only_removes(),
        MutationOp::Add(_)
        | MutationOp::Put { .. }
        | MutationOp::Replace { .. }
        | MutationOp::Take { .. }
        | MutationOp::AddTo { .. }
        | MutationOp::Raise { .. }
        | MutationOp::Swap { .. }
        | MutationOp::Fields(_)
        | MutationOp::List(_)
        | MutationOp::Delta(_)
        | MutationOp::IfVersion { .. } => false,
    }
}

/// How a plain put that may have been applied is repeated, so that it takes effect once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// The key is unchanged, so no reader has seen the put.
    Plain,
    /// The key has the put's value, perhaps at too few owners. It is written again if its version is still the same.
    IfUnchanged,
    /// Another write has come since. It may have followed the put, and a repeat would undo it.
    Never,
}

impl Repeat {
    /// The rule for a put that `began` at this mesh time, after a read of its key has `found` this version.
    pub fn after_read(began: Wall, found: Hlc, is_own_value: bool) -> Self {
        if found.wall() + CLOCK_MARGIN < began {
            Self::Plain
        } else if is_own_value {
            Self::IfUnchanged
        } else {
            Self::Never
        }
    }
}

/// Whether another attempt of `op` may succeed after a reply with this status, and is safe.
pub fn may_retry(op: &Op<'_>, status: Status, maybe_applied: bool) -> bool {
    is_transient(status) && (!(maybe_applied || status == Status::Unknown) || is_repeatable(op))
}

/// Whether a request that failed with this status may succeed later, or at another node.
pub fn is_transient(status: Status) -> bool {
    match status {
        Status::Unknown
        | Status::Overloaded { .. }
        | Status::Unavailable { .. }
        | Status::StaleEpoch
        | Status::ClockSkew
        | Status::NotOwner
        | Status::Timeout
        | Status::NotReady => true,
        Status::Ok
        | Status::NotFound
        | Status::Conflict
        | Status::TooLarge
        | Status::OutOfMemory
        | Status::Denied
        | Status::WrongKind
        | Status::Unsupported
        | Status::NoSuchNamespace
        | Status::Invalid => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        value::{Kind, Pairs, PutCondition},
        wire::Ttl,
    };

    #[test]
    fn a_deadline_lies_before_each_sender_gives_up() {
        let millis = Duration::from_millis;
        assert_eq!(deadline(Wall(1_000), millis(550)), Wall(1_500));
        assert_eq!(deadline(Wall(1_000), millis(16)), Wall(1_014));
        assert_eq!(forwarded_deadline(Wall(1_000), millis(300), Some(Wall(6_000))), Wall(1_450));
        assert_eq!(forwarded_deadline(Wall(1_000), millis(300), Some(Wall(1_014))), Wall(1_014));
        assert_eq!(forwarded_deadline(Wall(1_000), millis(300), None), Wall(1_450));
        assert_eq!(forwarded_deadline(Wall(1_000), millis(2_000), None), Wall(2_950));
    }

    #[test]
    fn a_slow_clock_does_not_restamp_above_a_write_from_after_the_deadline() {
        let (deadline, now) = (Some(Wall(1_500)), Wall(1_400));
        assert!(may_restamp(deadline, now, Hlc::at(Wall(1_500))));
        assert!(!may_restamp(deadline, now, Hlc::at(Wall(1_501))));
        assert!(!may_restamp(deadline, Wall(1_501), Hlc::at(now)));
        assert!(may_restamp(None, Wall(9_000), Hlc::at(Wall(9_000))));
    }

    #[test]
    fn a_put_is_not_repeated_over_a_write_that_may_have_followed_it() {
        let repeat = |found, is_own_value| Repeat::after_read(Wall(1_000), Hlc::at(Wall(found)), is_own_value);
        assert_eq!([repeat(0, false), repeat(949, false), repeat(949, true)], [Repeat::Plain; 3]);
        // The first attempt may have got its version from a slower clock, and a delete stays just above that.
        assert_eq!([repeat(950, false), repeat(2_000, false)], [Repeat::Never; 2]);
        assert_eq!(repeat(1_001, true), Repeat::IfUnchanged);
    }

    #[test]
    fn an_edit_that_writes_an_element_is_retried_only_if_it_certainly_did_not_run() {
        let retries = |change, maybe_applied| {
            let value = &Mutation { kind: Kind::Set, change }.encode();
            let status = Status::Unavailable { need: 2, have: 1 };
            may_retry(&Op::of_mutation(value, Ttl::Default), status, maybe_applied)
        };
        let add = || MutationOp::Put { pairs: Pairs::one(b"member", b""), only: PutCondition::default() };
        assert!(retries(add(), false) && !retries(add(), true));
        assert!(retries(MutationOp::Remove(vec![b"member"]), true));
    }
}
