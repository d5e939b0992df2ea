//! S1 `quorum-visible`: a read after an acknowledged write (R + W > N) returns it or something newer.
//!
//! For each read, the floor is the newest version that a write was acknowledged with before the read began. The version
//! read must be at least the floor. This also covers part of S14, because an acknowledged delete raises the floor.
//!
//! A miss is legal only after a delete, after a TTL has passed, or if an owner was seen to have evicted that key
//! (guarantees: "read your quorum"). A sloppy request counts unless a fault has weakened its quorum (guarantees:
//! "sloppy quorum").
//!
//! Only Ready owners cast strict votes, and a node that lost its memory resyncs first. So a write is exempt only if as
//! many holders as acknowledged it lost their memory at the same time (guarantees: "lost copies"). Flushed writes, and
//! writes before a second bootstrap, are exempt too (guarantees: "flush"; guarantees: "new mesh").

use super::exemptions::{Evidence, FlushExemptions, LossExemptions, may_miss_quorums};
use super::{Finding, Invariant, Verdict};
use crate::record::facts::Condition;
use crate::record::history::{Complete, Header, History, Op, SpaceRules};
use meshwork_core::{namespace::Ack, value::Version};
use std::collections::BTreeMap;

/// An entry may end this long before its TTL has passed: the clocks of its writer and its reader differ.
const EARLY_EXPIRY_MS: u64 = 1_000;
/// A copy may lack acknowledged writes in these conditions.
const INCOMPLETE: [Condition; 4] =
    [Condition::MemoryLost, Condition::ValuesDamaged, Condition::DiskLost, Condition::Transition];

/// An acknowledged write with a whole quorum.
struct AckedWrite<'a> {
    acked_at: u64,
    version: Version,
    op: &'a Op<'a>,
}

/// The operations of one key.
struct KeyHistory<'a> {
    header: &'a Header,
    space: &'a SpaceRules,
    ops: &'a [&'a Op<'a>],
    evidence: &'a Evidence<'a>,
}

/// Judges every read.
pub fn check(history: &History) -> Verdict {
    judge(history, Invariant::S1, |_| Some(Ack::Mem))
}

/// Judges every read of the namespaces for which `survives` names the level of crashes that writes must survive.
pub(super) fn judge(history: &History, invariant: Invariant, survives: fn(&SpaceRules) -> Option<Ack>) -> Verdict {
    let (ops, evidence) = (history.ops(), &Evidence::of(&history.events));
    let mut keys: BTreeMap<(&str, &str), Vec<&Op<'_>>> = BTreeMap::new();
    for op in &ops {
        keys.entry((&op.invoke.ns, &op.invoke.key)).or_default().push(op);
    }
    let (foundings, flushes) = (history.foundings(), FlushExemptions::of(history));
    let spanned = |from: u64, to: u64| foundings.iter().any(|at| (from..=to).contains(at));
    let mut judged = 0;
    for ((ns, _), ops) in keys {
        let Some(space) = history.space(ns) else { continue };
        let Some(losses) = survives(space).map(|ack| LossExemptions::of(evidence, ack)) else { continue };
        let key = KeyHistory { header: &history.header, space, ops: &ops, evidence };
        let writes = key.acked_writes();
        for read in ops.iter().filter(|op| !op.writes() && !may_miss_quorums(evidence, op, &INCOMPLETE)) {
            let Some(end) = read.ok() else { continue };
            // Writes that this read's quorum must meet.
            let before = writes.iter().take_while(|written| written.acked_at < read.invoke.t);
            let before = before.filter(|written| !spanned(written.op.invoke.t, end.t));
            let before = before.filter(|written| !flushes.may_have_lost(written.op, end.t));
            let met = before.filter(|it| u16::from(it.op.invoke.w) + u16::from(read.invoke.r) > u16::from(space.n));
            let newest = |strict| met.clone().filter(|it| it.op.invoke.strict == strict).max_by_key(|it| it.version);
            let floors = [true, false].into_iter().filter_map(newest);
            let kept = floors.filter(|floor| !losses.may_have_lost(floor.op, read.invoke.r, space.n, end.t));
            let Some(floor) = kept.max_by_key(|floor| floor.version) else { continue };
            judged += 1;
            if let Some(what) = key.find_violation(floor, read, end) {
                let ops = vec![floor.op.invoke.op, read.invoke.op];
                return Verdict::Invalid(Finding { invariant, t: end.t, what, ops });
            }
        }
    }
    if judged == 0 { Verdict::Unknown("no read after an acknowledged write that it must see") } else { Verdict::Valid }
}

impl<'a> KeyHistory<'a> {
    /// The writes that later reads must see, in the order of their acknowledgements.
    fn acked_writes(&self) -> Vec<AckedWrite<'a>> {
        let acked = |op: &&'a Op<'a>| {
            let end = op.ok().filter(|_| op.writes() && !may_miss_quorums(self.evidence, op, &INCOMPLETE))?;
            // Only a strict write waits for at least a majority, which a later range transfer must meet.
            let holders = || self.evidence.holders(&op.invoke.ns, &op.invoke.key);
            let moves = || self.evidence.has(&holders(), &[Condition::Transition], (op.invoke.t, u64::MAX));
            let is_whole = op.invoke.strict || 2 * op.invoke.w > self.space.n || !moves();
            is_whole.then_some(AckedWrite { acked_at: end.t, version: end.version?, op })
        };
        let mut writes: Vec<_> = self.ops.iter().filter_map(acked).collect();
        writes.sort_by_key(|written| written.acked_at);
        writes
    }

    /// Describes how a read falls below its floor.
    fn find_violation(&self, floor: &AckedWrite<'_>, read: &Op<'_>, end: &Complete) -> Option<String> {
        let (write, asked) = (floor.op.invoke, read.invoke);
        // The writes that the key may have had during the read.
        let current = self.ops.iter().filter(|op| {
            let may_be_newer = op.ok().and_then(|end| end.version).is_none_or(|version| version >= floor.version);
            op.writes() && !op.refused() && op.invoke.t < end.t && may_be_newer
        });
        let ttl_of = |op: &Op<'_>| op.invoke.ttl_ms.or(self.space.ttl_default_ms).filter(|ttl| *ttl > 0);
        // Volatile eviction takes only entries with an expiry.
        let is_evicted = || {
            self.evidence.was_evicted(&asked.ns, &asked.key, (asked.t, end.t))
                && (self.space.eviction || current.clone().any(|op| ttl_of(op).is_some()))
        };
        let has_ended = |op: &&Op<'_>| {
            let age_ms = (end.t - op.invoke.t) / 1_000 + EARLY_EXPIRY_MS + 2 * self.header.skew_max_ms;
            op.invoke.f == "delete" || ttl_of(op).is_some_and(|ttl| ttl <= age_ms || !self.header.clocks)
        };
        let found = match (end.value, end.version) {
            // In a sloppy read, an owner that has evicted the newer version votes all the same.
            (Some(value), Some(version)) if version < floor.version && (asked.strict || !is_evicted()) => {
                format!("returned w{value} with the older {version}")
            }
            (None, _) if !current.clone().any(has_ended) && !is_evicted() => {
                "found nothing, and the key was not deleted, expired or evicted".to_owned()
            }
            _ => return None,
        };
        let (acked_ms, asked_ms) = (floor.acked_at / 1_000, asked.t / 1_000);
        Some(format!(
            "{} w{} of {}/{} acknowledged at {acked_ms} ms with version {}; \
             read op {} asked of n{} at {asked_ms} ms {found}",
            write.f, write.op, write.ns, write.key, floor.version, asked.op, asked.node
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{absent, fail, flush, found, history, invoke, maybe, ok, read, write};
    use crate::checkers::sample::{began, fact, flagged, placed, sloppy};
    use crate::record::facts::Fact;
    use crate::record::history::{Event, Invoke};
    use meshwork_core::value::Hlc;

    #[test]
    fn an_older_value_or_nothing_after_an_acknowledged_write_is_refused() {
        let stale = history(vec![
            write(1, 0, "k"),
            ok(1, 5, 1),
            write(2, 6, "k"),
            ok(2, 9, 7),
            read(3, 10, "k"),
            found(3, 12, 1, 1),
        ]);
        assert!(matches!(check(&stale), Verdict::Invalid(Finding { invariant: Invariant::S1, .. })));
        let gone = history(vec![write(1, 0, "k"), ok(1, 5, 1), read(3, 10, "k"), absent(3, 12)]);
        assert!(matches!(check(&gone), Verdict::Invalid(_)));
    }

    #[test]
    fn the_value_a_newer_one_and_an_absence_after_a_delete_are_accepted() {
        let good = history(vec![write(1, 0, "k"), ok(1, 5, 1), read(3, 10, "k"), found(3, 12, 1, 1)]);
        assert_eq!(check(&good), Verdict::Valid);
        let newer = history(vec![
            write(1, 0, "k"),
            ok(1, 5, 1),
            write(2, 6, "k"),
            maybe(2, 9),
            read(3, 10, "k"),
            found(3, 12, 2, 8),
        ]);
        assert_eq!(check(&newer), Verdict::Valid);
        let deleted = history(vec![
            write(1, 0, "k"),
            ok(1, 5, 1),
            invoke(2, 6, "delete", "k"),
            maybe(2, 9),
            read(3, 10, "k"),
            absent(3, 12),
        ]);
        assert_eq!(check(&deleted), Verdict::Valid);
    }

    #[test]
    fn what_as_many_machines_as_acknowledged_it_lost_at_once_is_not_owed() {
        let with = |faults: &[Event]| {
            let (before, after) = ([placed("k"), write(1, 0, "k"), ok(1, 5, 1)], [read(3, 99, "k"), absent(3, 100)]);
            check(&history([&before[..], faults, &after].concat()))
        };
        let start = |t, machine| began(t, Condition::MemoryLost, machine);
        let ready = |t| fact(t, Fact::Ready { machine: 0 });
        assert!(matches!(with(&[start(6, 0), start(7, 1), ready(8)]), Verdict::Unknown(_)));
        assert!(is_invalid(&with(&[start(6, 0), ready(7), start(8, 1)])), "one after the other has resynced");
        assert!(is_invalid(&with(&[start(6, 3), start(7, 4)])), "they hold other keys");
        assert!(is_invalid(&with(&[start(6, 0), start(7, 0)])), "one machine has one copy");
        assert!(is_invalid(&with(&[began(6, Condition::Cloned, 3)])), "the clone holds other keys");
        assert!(matches!(with(&[began(6, Condition::Cloned, 0)]), Verdict::Unknown(_)));
        let sentence = |machine| Event::Fault { t: 6_000, what: format!("start of p{machine} on machine {machine}") };
        assert!(is_invalid(&with(&[sentence(0), sentence(1)])), "a sentence is no fact");
    }

    fn is_invalid(verdict: &Verdict) -> bool {
        matches!(verdict, Verdict::Invalid(Finding { invariant: Invariant::S1, .. }))
    }

    #[test]
    fn a_sloppy_read_may_miss_a_write_only_after_a_fault_at_a_holder() {
        let with = |faults: &[Event], reply: Event| {
            let before = [placed("k"), sloppy(write(1, 0, "k")), ok(1, 5, 1)];
            check(&history([&before[..], faults, &[sloppy(read(3, 10, "k")), reply]].concat()))
        };
        let (down, miss) = (|machine| began(6, Condition::Down, machine), absent(3, 12));
        assert_eq!(with(&[], found(3, 12, 1, 1)), Verdict::Valid);
        assert!(is_invalid(&with(&[], miss.clone())));
        assert!(is_invalid(&with(&[], flagged(miss.clone()))), "the reply's own flag is no reason");
        assert!(is_invalid(&with(&[down(4)], flagged(miss.clone()))), "that machine holds other keys");
        let restart = [down(1), began(7, Condition::MemoryLost, 1)];
        assert!(is_invalid(&with(&restart, miss.clone())), "two owners have voted after one crash");
        assert!(matches!(with(&[down(1)], flagged(miss.clone())), Verdict::Unknown(_)));
        assert!(matches!(with(&[&restart[..], &[down(2)]].concat(), miss), Verdict::Unknown(_)));
    }

    #[test]
    fn a_cache_may_miss_only_the_key_that_was_seen_evicted() {
        let with = |seen: Option<(u64, &str)>| {
            let evicted = seen.map(|(t, key)| fact(t, Fact::Evicted { ns: "a".to_owned(), key: key.to_owned() }));
            let mut history = history(vec![write(1, 0, "k"), ok(1, 5, 1), read(3, 10, "k"), absent(3, 12)]);
            history.events.extend(evicted);
            history.header.spaces[0].eviction = true;
            check(&history)
        };
        assert_eq!(with(Some((11, "k"))), Verdict::Valid);
        assert!([None, Some((11, "j")), Some((1, "k"))].into_iter().all(|seen| is_invalid(&with(seen))));
    }

    #[test]
    fn a_ttl_explains_a_miss_only_when_it_has_passed() {
        let with = |ttl_ms| {
            let Event::Invoke(put) = write(1, 0, "k") else { unreachable!("write makes Invoke") };
            let put = Event::Invoke(Invoke { ttl_ms: Some(ttl_ms), ..put });
            check(&history(vec![put, ok(1, 5, 1), read(3, 5_000, "k"), absent(3, 5_002)]))
        };
        assert_eq!(with(5_000), Verdict::Valid);
        assert!(is_invalid(&with(60_000)));
    }

    #[test]
    fn a_resurrection_after_a_delete_is_refused() {
        let back = history(vec![
            write(1, 0, "k"),
            ok(1, 5, 1),
            invoke(2, 6, "delete", "k"),
            ok(2, 9, 7),
            read(3, 10, "k"),
            found(3, 12, 1, 1),
        ]);
        assert!(matches!(check(&back), Verdict::Invalid(_)));
    }

    #[test]
    fn a_write_from_before_the_mesh_was_founded_anew_is_not_missed() {
        let mut gone = vec![write(1, 0, "k"), ok(1, 5, 1), read(3, 10, "k"), absent(3, 12)];
        gone.insert(2, Event::Founded { t: 7_000 });
        assert!(matches!(check(&history(gone)), Verdict::Unknown(_)));
    }

    #[test]
    fn a_flush_takes_what_its_mark_covers_from_when_it_is_asked_for_and_nothing_later() {
        let with = |asked: u64, mark: u64| {
            let asks = [write(1, 0, "k"), ok(1, 5, 4), read(3, 10, "k"), absent(3, 12)];
            check(&history([asks.to_vec(), vec![flush(asked, mark)]].concat()))
        };
        assert!(matches!(with(6, 4), Verdict::Unknown(_)), "all that was owed is covered");
        assert!(matches!(with(11, 4), Verdict::Unknown(_)), "and may be gone while it is read");
        assert!(matches!(with(6, 3), Verdict::Invalid(_)), "its version is above the mark");
        assert!(matches!(with(13, 4), Verdict::Invalid(_)), "the flush was asked for after it was missed");
    }

    #[test]
    fn a_later_write_is_owed_whatever_was_flushed_before_it() {
        let before = vec![write(1, 0, "k"), ok(1, 5, 4), flush(6, 7), write(2, 7, "k"), ok(2, 9, 8), read(3, 10, "k")];
        let taken = [before.clone(), vec![absent(3, 12)]].concat();
        let Verdict::Invalid(finding) = check(&history(taken)) else { panic!("accepted") };
        assert_eq!((finding.invariant, finding.ops), (Invariant::S1, vec![2, 3]));
        let kept = [before.clone(), vec![found(3, 12, 2, 8)]].concat();
        assert_eq!(check(&history(kept)), Verdict::Valid);
        let elsewhere = before.into_iter().map(|event| match event {
            Event::Flush { t, mark, .. } => Event::Flush { t, ns: "b".to_owned(), mark: Hlc(mark.0 * 2) },
            other => other,
        });
        let elsewhere = elsewhere.chain([absent(3, 12)]).collect();
        assert!(matches!(check(&history(elsewhere)), Verdict::Invalid(_)), "another namespace's mark");
    }

    #[test]
    fn what_was_asked_of_a_namespace_before_it_was_made_again_is_not_owed() {
        let with = |created: u64| {
            let made = Event::Created { t: created * 1_000, ns: "a".to_owned() };
            check(&history(vec![flush(0, 2), write(1, 3, "k"), ok(1, 5, 4), made, read(3, 10, "k"), absent(3, 12)]))
        };
        assert!(matches!(with(6), Verdict::Unknown(_)), "somebody took it who had not heard that it was deleted");
        assert!(matches!(with(2), Verdict::Invalid(_)));
    }

    #[test]
    fn concurrent_and_empty_histories_are_unknown() {
        assert!(matches!(check(&history(vec![])), Verdict::Unknown(_)));
        let concurrent =
            history(vec![write(1, 0, "k"), read(2, 1, "k"), absent(2, 3), ok(1, 5, 1), write(4, 6, "k"), fail(4, 7)]);
        assert!(matches!(check(&concurrent), Verdict::Unknown(_)));
    }
}
