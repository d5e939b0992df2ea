//! S14 `no-resurrection`: after an acknowledged strict delete and a strict read that found nothing, no strict read
//! returns the deleted version or an older one.
//!
//! S1 compares each read with the newest write. This checker also applies where S1 is silent, such as after evictions.
//! It catches late hints, repairs and old disks that arrive after the key was read as absent. A sloppy delete counts
//! unless a fault has weakened its quorum (guarantees: "sloppy quorum"). A lost delete is exempt, and so is a flushed
//! one, because S16 covers flushed data (guarantees: "lost copies"; guarantees: "flush").

use super::exemptions::{Evidence, FlushExemptions, LossExemptions, may_miss_quorums};
use super::{Finding, Invariant, Verdict};
use crate::record::facts::Condition;
use crate::record::history::{History, Op};
use meshwork_core::{namespace::Ack, value::Version};
use std::collections::BTreeMap;

/// Judges every strict read that found a value.
pub fn check(history: &History) -> Verdict {
    let ops = history.ops();
    let evidence = &Evidence::of(&history.events);
    let (losses, flushes) = (LossExemptions::of(evidence, Ack::Mem), FlushExemptions::of(history));
    let mut keys: BTreeMap<(&str, &str), Vec<&Op<'_>>> = BTreeMap::new();
    for op in &ops {
        keys.entry((&op.invoke.ns, &op.invoke.key)).or_default().push(op);
    }
    let mut judged = 0;
    for ((ns, key), ops) in keys {
        let Some(space) = history.space(ns) else { continue };
        let n = u16::from(space.n);
        let deletes: Vec<(u64, u16, Version, &Op<'_>)> = ops
            .iter()
            .filter(|op| op.invoke.f == "delete")
            .filter_map(|op| {
                let end = op.ok()?;
                let whole = !may_miss_quorums(evidence, op, &Condition::WITHOUT_DATA) && !end.has("superseded");
                whole.then_some((end.t, u16::from(op.invoke.w), end.version?, *op))
            })
            .collect();
        if deletes.is_empty() {
            continue;
        }
        let reads = ops.iter().filter(|op| op.invoke.f == "get" && op.invoke.strict);
        let mut reads: Vec<(&Op<'_>, u64)> = reads.filter_map(|op| Some((*op, op.ok()?.t))).collect();
        reads.sort_by_key(|(_, acked_at)| *acked_at);
        for (read, _) in &reads {
            let Some(end) = read.ok() else { continue };
            let (Some(value), Some(version)) = (end.value, end.version) else { continue };
            // Deletes that an earlier read confirmed, and whose quorum overlaps that of this read.
            let seen = deletes.iter().filter(|(acked_at, w, _, op)| {
                w + u16::from(read.invoke.r) > n
                    && !flushes.may_have_lost(op, end.t)
                    && reads.iter().any(|(absent, gone)| {
                        absent.invoke.t > *acked_at
                            && *gone < read.invoke.t
                            && absent.ok().is_some_and(|end| end.value.is_none() && !end.torn)
                    })
                    && !losses.may_have_lost(op, read.invoke.r, space.n, end.t)
            });
            let Some((acked_at, _, deleted, op)) = seen.max_by_key(|(_, _, version, _)| *version) else { continue };
            judged += 1;
            if version <= *deleted {
                let what = format!(
                    "delete op {} of {ns}/{key} was acknowledged at {} ms with version {deleted} and seen; read op {} asked at {} ms returned w{value} with {version}",
                    op.invoke.op,
                    acked_at / 1_000,
                    read.invoke.op,
                    read.invoke.t / 1_000
                );
                let ops = vec![op.invoke.op, read.invoke.op];
                return Verdict::Invalid(Finding { invariant: Invariant::S14, t: end.t, what, ops });
            }
        }
    }
    if judged == 0 {
        Verdict::Unknown("no value read of a key that was deleted and seen to be gone")
    } else {
        Verdict::Valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{absent, began, flush, found, history, invoke, ok, read, sloppy, write};

    #[test]
    fn what_was_deleted_and_seen_to_be_gone_does_not_come_back() {
        let deleted = vec![write(1, 0, "k"), ok(1, 5, 1), invoke(2, 6, "delete", "k"), ok(2, 9, 7), read(3, 10, "k")];
        let back = [deleted.clone(), vec![absent(3, 12), read(4, 20, "k"), found(4, 22, 1, 1)]].concat();
        assert!(matches!(check(&history(back)), Verdict::Invalid(Finding { invariant: Invariant::S14, .. })));
        let newer = vec![absent(3, 12), write(5, 13, "k"), ok(5, 15, 13), read(4, 20, "k"), found(4, 22, 5, 13)];
        assert_eq!(check(&history([deleted.clone(), newer].concat())), Verdict::Valid);
        // All that acknowledged it lost their memories before they had compared: nothing is promised.
        let (lost, other) = (began(15, Condition::MemoryLost, 0), began(16, Condition::MemoryLost, 1));
        let forgotten = vec![absent(3, 12), lost, other, read(4, 20, "k"), found(4, 22, 1, 1)];
        assert!(matches!(check(&history([deleted.clone(), forgotten].concat())), Verdict::Unknown(_)));
        // A delete above the flush timestamp stays; one that the flush covers is gone.
        let flushed = |mark: u64| {
            let back = vec![absent(3, 12), flush(13, mark), read(4, 20, "k"), found(4, 22, 1, 1)];
            check(&history([deleted.clone(), back].concat()))
        };
        assert!(matches!(flushed(6), Verdict::Invalid(_)));
        assert!(matches!(flushed(7), Verdict::Unknown(_)));
        // A read that overlaps the one that saw nothing may still see it.
        let overlaps = vec![read(4, 11, "k"), absent(3, 12), found(4, 22, 1, 1)];
        assert!(matches!(check(&history([deleted, overlaps].concat())), Verdict::Unknown(_)));
    }

    #[test]
    fn a_sloppy_delete_outlives_one_crash() {
        let deleted = [write(1, 0, "k"), ok(1, 5, 1), sloppy(invoke(2, 6, "delete", "k")), ok(2, 9, 7)];
        let crash = began(15, Condition::MemoryLost, 0);
        let back = [read(3, 10, "k"), absent(3, 12), crash, read(4, 20, "k"), found(4, 22, 1, 1)];
        let mut history = history([&deleted[..], &back].concat());
        history.header.memories = false;
        assert!(matches!(check(&history), Verdict::Invalid(Finding { invariant: Invariant::S14, .. })));
    }
}
