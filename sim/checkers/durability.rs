//! S3 `no-phantom`, S2 `last-write-kept` and S4 `ack-survives`.
//!
//! - `check` (S3): every value read is intact. It was written to that key by an operation that had begun and was not
//!   rejected. No fault suspends this.
//! - `check_last_writer` (S2): a write that begins after another was acknowledged has the larger version, whatever the
//!   clocks show. This needs W > N/2, so that their owners overlap. A sloppy write counts unless a fault has
//!   weakened its quorum (guarantees: "sloppy quorum"). Superseded and flushed writes are left out (guarantees:
//!   "flush").
//! - `check_survival` (S4): S1 with fewer exemptions. With `ack = log` a process crash loses nothing, and with `fsync`
//!   a power loss does not either. A cloned identity is exempt, and so is the simultaneous loss of as many disks as
//!   acknowledged the write (guarantees: "copied node"; guarantees: "lost copies"). A disk is lost if it is wiped,
//!   rolled back or damaged, or for `log` loses power.

use super::exemptions::{Evidence, FlushExemptions, LossExemptions, may_miss_quorums};
use super::{Finding, Invariant, Verdict, quorum};
use crate::record::facts::Condition;
use crate::record::history::{History, Op};
use meshwork_core::{namespace::Ack, value::Version};
use std::collections::BTreeMap;

/// Judges every value read.
pub fn check(history: &History) -> Verdict {
    let ops = history.ops();
    let writers: BTreeMap<u64, &Op<'_>> = ops.iter().filter_map(|op| Some((op.invoke.arg?, op))).collect();
    let mut judged = 0;
    for read in &ops {
        let Some(end) = read.ok().filter(|end| end.value.is_some() || end.torn) else { continue };
        judged += 1;
        let blame = |what: String, writer: Option<u64>| {
            let ops = writer.into_iter().chain([read.invoke.op]).collect();
            Verdict::Invalid(Finding { invariant: Invariant::S3, t: end.t, what, ops })
        };
        let place =
            format!("op {} read {}/{} on n{}", read.invoke.op, read.invoke.ns, read.invoke.key, read.invoke.node);
        let Some(value) = end.value else {
            return blame(format!("{place}: the value names no operation whole"), None);
        };
        let Some(writer) = writers.get(&value) else {
            return blame(format!("{place}: w{value}, which nobody wrote"), None);
        };
        if (&writer.invoke.ns, &writer.invoke.key) != (&read.invoke.ns, &read.invoke.key) {
            let to = format!("{}/{}", writer.invoke.ns, writer.invoke.key);
            return blame(format!("{place}: w{value}, which was written to {to}"), Some(value));
        }
        if writer.refused() {
            return blame(format!("{place}: w{value}, which was certainly refused"), Some(value));
        }
        if writer.invoke.t > end.t {
            return blame(format!("{place}: w{value}, which was written later"), Some(value));
        }
    }
    if judged == 0 { Verdict::Unknown("no read found a value") } else { Verdict::Valid }
}

/// A write, the time of its acknowledgement, and its version.
type AckedWrite<'a> = (&'a Op<'a>, u64, Version);

/// Judges every pair of acknowledged writes by their order.
pub fn check_last_writer(history: &History) -> Verdict {
    let ops = history.ops();
    let evidence = &Evidence::of(&history.events);
    let mut keys: BTreeMap<(&str, &str), Vec<AckedWrite<'_>>> = BTreeMap::new();
    for op in ops.iter().filter(|op| op.writes()) {
        let (Some(end), Some(space)) = (op.ok(), history.space(&op.invoke.ns)) else { continue };
        let Some(version) = end.version else { continue };
        let strong = !may_miss_quorums(evidence, op, &Condition::WITHOUT_DATA);
        if strong && !end.has("superseded") && u16::from(op.invoke.w) * 2 > u16::from(space.n) {
            keys.entry((&op.invoke.ns, &op.invoke.key)).or_default().push((op, end.t, version));
        }
    }
    let (foundings, flushes) = (history.foundings(), FlushExemptions::of(history));
    let losses = LossExemptions::of(evidence, Ack::Mem);
    let spanned = |from: u64, to: u64| foundings.iter().any(|at| (from..=to).contains(at));
    let mut judged = 0;
    for ((ns, key), writes) in keys {
        let copies = history.space(ns).map_or(0, |space| space.n);
        // In order of acknowledgement: a later write must exceed the highest version acknowledged so far.
        let mut acked: Vec<&AckedWrite<'_>> = writes.iter().collect();
        acked.sort_by_key(|(_, acked, _)| *acked);
        let mut highest: Option<&AckedWrite<'_>> = None;
        let mut next = 0;
        for (op, end, version) in &writes {
            while let Some(other) = acked.get(next).filter(|other| other.1 < op.invoke.t) {
                if highest.is_none_or(|highest| highest.2 < other.2) {
                    highest = Some(other);
                }
                next += 1;
            }
            let spans = |first: &&AckedWrite<'_>| {
                spanned(first.0.invoke.t, *end)
                    || losses.may_have_lost(first.0, op.invoke.w, copies, *end)
                    || flushes.may_have_lost(first.0, *end)
            };
            let Some((first, at, older)) = highest.filter(|first| !spans(first)) else { continue };
            judged += 1;
            if version <= older {
                let what = format!(
                    "{} op {} of {ns}/{key} was told {older} at {} ms; {} op {} asked afterwards was told {version}, which loses",
                    first.invoke.f,
                    first.invoke.op,
                    at / 1_000,
                    op.invoke.f,
                    op.invoke.op
                );
                return Verdict::Invalid(Finding {
                    invariant: Invariant::S2,
                    t: *end,
                    what,
                    ops: vec![first.invoke.op, op.invoke.op],
                });
            }
        }
    }
    if judged == 0 {
        Verdict::Unknown("no two acknowledged writes of one key, one after the other")
    } else {
        Verdict::Valid
    }
}

/// Judges the reads of namespaces that ask for a log.
pub fn check_survival(history: &History) -> Verdict {
    quorum::judge(history, Invariant::S4, |space| Some(space.ack).filter(|ack| ack.is_durable()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{absent, fail, flush, found, history, maybe, ok, read, write};
    use crate::checkers::sample::{began, flagged, placed, sloppy};
    use crate::record::facts::Fact;
    use crate::record::history::Event;

    #[test]
    fn values_of_nobody_of_another_key_or_of_a_refused_write_are_refused() {
        let bad = [
            vec![read(3, 10, "k"), found(3, 12, 1, 1)],
            vec![write(1, 0, "j"), ok(1, 5, 1), read(3, 10, "k"), found(3, 12, 1, 1)],
            vec![write(1, 0, "k"), fail(1, 5), read(3, 10, "k"), found(3, 12, 1, 1)],
        ];
        for events in bad {
            assert!(matches!(check(&history(events)), Verdict::Invalid(Finding { invariant: Invariant::S3, .. })));
        }
    }

    #[test]
    fn a_write_that_nobody_knows_of_may_be_read() {
        let good = history(vec![write(1, 0, "k"), maybe(1, 5), read(3, 10, "k"), found(3, 12, 1, 1)]);
        assert_eq!(check(&good), Verdict::Valid);
        assert!(matches!(check(&history(vec![])), Verdict::Unknown(_)));
    }

    #[test]
    fn a_later_write_with_a_smaller_version_is_refused() {
        let bad = history(vec![write(1, 0, "k"), ok(1, 5, 9), write(2, 6, "k"), ok(2, 9, 7)]);
        assert!(matches!(check_last_writer(&bad), Verdict::Invalid(Finding { invariant: Invariant::S2, .. })));
    }

    fn durable(ack: Ack, mut events: Vec<Event>, faults: &[Fact]) -> Verdict {
        events.extend(faults.iter().zip(6_000..).map(|(fact, t)| Event::Fact { t, fact: fact.clone() }));
        events.extend([read(3, 10, "k"), absent(3, 12)]);
        let mut history = history(events);
        history.header.spaces.iter_mut().for_each(|space| space.ack = ack);
        check_survival(&history)
    }

    #[test]
    fn an_acknowledgement_outlives_every_process_but_not_as_many_disks_as_gave_it() {
        let written = || vec![write(1, 0, "k"), ok(1, 5, 1)];
        let lost = |condition, machines: &[u16]| machines.iter().map(|it| Fact::began(condition, *it)).collect();
        let restarts: Vec<Fact> = lost(Condition::MemoryLost, &[0, 1, 2]);
        assert!(matches!(
            durable(Ack::Log, written(), &restarts),
            Verdict::Invalid(Finding { invariant: Invariant::S4, .. })
        ));
        assert!(matches!(durable(Ack::Mem, written(), &restarts), Verdict::Unknown(_)));
        let one = [lost(Condition::DiskLost, &[0]), restarts.clone()].concat();
        assert!(matches!(durable(Ack::Log, written(), &one), Verdict::Invalid(_)));
        let two = lost(Condition::DiskLost, &[0, 1]);
        assert!(matches!(durable(Ack::Log, written(), &two), Verdict::Unknown(_)));
        let power = lost(Condition::PowerLost, &[0, 1]);
        assert!(matches!(durable(Ack::Log, written(), &power), Verdict::Unknown(_)));
        assert!(matches!(durable(Ack::Fsync, written(), &power), Verdict::Invalid(_)), "it was synced");
        let compared = [two[0].clone(), Fact::Ready { machine: 0 }, two[1].clone()];
        assert!(matches!(durable(Ack::Log, written(), &compared), Verdict::Invalid(_)), "one after the other");
        assert!(matches!(check_survival(&history(vec![])), Verdict::Unknown(_)));
    }

    #[test]
    fn what_a_flush_may_have_taken_is_owed_by_no_disk_and_no_later_version_and_what_it_may_not_is() {
        let ends = |mark: u64, version: u64| {
            let end = vec![write(1, 0, "k"), ok(1, 5, 5), flush(6, mark), write(2, 7, "k"), ok(2, 9, version)];
            check_last_writer(&history(end))
        };
        assert!(matches!(ends(4, 3), Verdict::Invalid(Finding { invariant: Invariant::S2, .. })));
        assert!(matches!(ends(5, 3), Verdict::Unknown(_)), "it may be gone when the second is written");
        let written = |mark: u64| vec![write(1, 0, "k"), ok(1, 5, 5), flush(6, mark)];
        assert!(matches!(durable(Ack::Log, written(4), &[]), Verdict::Invalid(_)));
        assert!(matches!(durable(Ack::Log, written(5), &[]), Verdict::Unknown(_)));
    }

    #[test]
    fn later_writes_win_and_concurrent_ones_are_not_judged() {
        let good = history(vec![write(1, 0, "k"), ok(1, 5, 5), write(2, 6, "k"), ok(2, 9, 7)]);
        assert_eq!(check_last_writer(&good), Verdict::Valid);
        let concurrent = history(vec![write(1, 0, "k"), write(2, 1, "k"), ok(1, 5, 9), ok(2, 9, 7)]);
        assert!(matches!(check_last_writer(&concurrent), Verdict::Unknown(_)));
        assert!(matches!(check_last_writer(&history(vec![])), Verdict::Unknown(_)));
    }

    #[test]
    fn one_crash_leaves_sloppy_writes_in_their_order() {
        let with = |machine, reply: Event| {
            let first = [placed("k"), began(0, Condition::Down, machine), sloppy(write(1, 0, "k")), ok(1, 5, 9)];
            let mut history = history([&first[..], &[sloppy(write(2, 6, "k")), reply]].concat());
            history.header.memories = false;
            check_last_writer(&history)
        };
        assert!(matches!(with(1, ok(2, 9, 7)), Verdict::Invalid(Finding { invariant: Invariant::S2, .. })));
        assert!(matches!(with(4, flagged(ok(2, 9, 7))), Verdict::Invalid(_)), "that machine holds other keys");
        assert!(matches!(with(1, flagged(ok(2, 9, 7))), Verdict::Unknown(_)));
    }
}
