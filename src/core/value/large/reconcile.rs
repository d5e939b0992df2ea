//! Joins another copy into a snapshot of the local one, range by range (Meyer, "Range-Based Set Reconciliation", 2023).
//!
//! The receiver asks for ranges of keys. The source answers from its own snapshot with the names of a short range, and
//! with the sums of the parts of a long one. A part with an equal sum is done, and any other is asked for again. So
//! the cost follows the difference, not the size. No client sees the result before all ranges are done.
//!
//! ```text
//! question  wants names 1 | from | until, for each range
//! answer    tag 1 | from | until | count 8 and hash 8, or names, or nothing, for each part
//! ```
//!
//! Bounds and names are length-prefixed. An empty `until` is above all keys.

use super::page::{Sum, separator};
use super::plan::Side;
use super::{Large, Limits, Update, format, packed};
use crate::value::crdt::{Head, Reader};
use crate::value::mutation::put;
use std::collections::{BTreeMap, BTreeSet};

/// A long range is answered in this many parts.
const PARTS: usize = 16;
/// The most ranges of one question.
const RANGES_MAX: usize = 32;
/// A sum counts as this many bytes of an answer, because both sides hash a part of a page for it.
const SUM_COST: usize = 256;
/// Up to this many bytes of changes are applied to the local B-tree. With more, the result replaces it.
const UPDATE_BYTES_MAX: usize = 128 << 10;

const SUM: u8 = 0;
const NAMES: u8 = 1;
const SKIPPED: u8 = 2;

/// The keys from the first bound to before the second.
type Bounds = (Vec<u8>, Vec<u8>);

/// See the module.
#[derive(Debug)]
pub(crate) struct Reconciliation {
    /// It keeps our head until the end.
    result: Large,
    theirs: Head,
    /// The ranges that are not joined yet. The next one is last.
    open: Vec<Bounds>,
    /// The keys in which the result differs from our copy; `None` if they are too many.
    changed: Option<BTreeSet<Vec<u8>>>,
    changed_bytes: usize,
}

fn put_part(out: &mut Vec<u8>, tag: u8, from: &[u8], until: &[u8]) {
    out.push(tag);
    put(out, from);
    put(out, until);
}

impl Large {
    /// Answers a question of a `Reconciliation`.
    pub(crate) fn answer(&self, question: &[u8], limits: &Limits) -> Vec<u8> {
        let (mut out, mut sums, mut rest) = (Vec::new(), 0, Reader(question));
        while let Some((wants_names, (from, until))) = rest.u8().zip(rest.bytes().zip(rest.bytes())) {
            let left = limits.step_bytes.saturating_sub(out.len() + sums * SUM_COST);
            let ranks = self.names.ranks(from, until);
            let bound = |rank: usize| match self.names.at(rank - 1).zip(self.names.at(rank)) {
                Some(((before, _), (key, _))) if rank < ranks.end => separator(before, key),
                _ => until,
            };
            if left == 0 {
                put_part(&mut out, SKIPPED, from, until);
            } else if wants_names == 1 || ranks.len() <= limits.few_names {
                let (mut names, mut next) = (Vec::new(), ranks.start);
                for (key, packed) in self.names.range(ranks.clone()) {
                    if next > ranks.start && names.len() + key.len() + packed.len() > left {
                        break;
                    }
                    format::put_name(&mut names, key, packed);
                    next += 1;
                }
                let end = if next < ranks.end { bound(next) } else { until };
                put_part(&mut out, NAMES, from, end);
                put(&mut out, &names);
                if next < ranks.end {
                    put_part(&mut out, SKIPPED, end, until);
                }
            } else {
                let (stride, mut begin) = (ranks.len().div_ceil(PARTS), from);
                for rank in ranks.clone().step_by(stride) {
                    let end = bound(rank + stride);
                    let sum = self.names.sum(begin, end);
                    put_part(&mut out, SUM, begin, end);
                    out.extend([sum.count as u64, sum.hash].into_iter().flat_map(u64::to_be_bytes));
                    (begin, sums) = (end, sums + 1);
                }
            }
        }
        out
    }
}

impl Reconciliation {
    /// Begins to join the side `theirs` into `ours`.
    pub(crate) fn new(ours: Large, theirs: &Side) -> Self {
        let open = vec![Bounds::default()];
        Self { result: ours, theirs: theirs.head.clone(), open, changed: Some(BTreeSet::new()), changed_bytes: 0 }
    }

    /// The first question, which may be asked before the source's header is known.
    pub(crate) fn first_question() -> Vec<u8> {
        let mut out = Vec::new();
        put_part(&mut out, 0, &[], &[]);
        out
    }

    pub(crate) fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// The memory beside the pages.
    pub(crate) fn bytes(&self) -> usize {
        let changed = self.changed.as_ref().map_or(0, |changed| self.changed_bytes + 32 * changed.len());
        self.open.len() * (size_of::<Bounds>() + 32) + changed
    }

    /// The next question. It stays the same until `take` has its answer.
    pub(crate) fn question(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (from, until) in self.open.iter().rev().take(RANGES_MAX) {
            put_part(&mut out, u8::from(self.result.names.ranks(from, until).is_empty()), from, until);
        }
        out
    }

    /// Joins the answer to the last question. `None`: it is malformed, and this reconciliation is useless.
    pub(crate) fn take(&mut self, answer: &[u8], limits: &Limits) -> Option<()> {
        let (mut rest, mut again, mut budget) = (Reader(answer), Vec::new(), limits.step_names);
        self.open.truncate(self.open.len().saturating_sub(RANGES_MAX));
        loop {
            let (tag, from, until) = (rest.u8()?, rest.bytes()?, rest.bytes()?);
            let open_from = match tag {
                SUM => {
                    let sum = Sum { count: usize::try_from(rest.u64()?).ok()?, hash: rest.u64()? };
                    (sum != self.result.names.sum(from, until)).then(|| from.to_vec())
                }
                NAMES => self.join_names(from, until, rest.bytes()?, &mut budget),
                SKIPPED => Some(from.to_vec()),
                _ => return None,
            };
            again.extend(open_from.map(|from| (from, until.to_vec())));
            if rest.0.is_empty() {
                self.open.extend(again.into_iter().rev());
                return Some(());
            }
        }
    }

    /// Joins their names of a range. Returns the key at which it stopped, if we have more names than `budget`.
    fn join_names(&mut self, from: &[u8], until: &[u8], theirs: &[u8], budget: &mut usize) -> Option<Vec<u8>> {
        let (tree, ranks) = (&self.result.names, self.result.names.ranks(from, until));
        let visited = ranks.len().min(*budget);
        *budget -= visited;
        let stop = tree.range(ranks.start + visited..ranks.end).next().map(|(key, _)| key.to_vec());
        let ours = tree.range(ranks.start..ranks.start + visited);
        let mut pairs: BTreeMap<&[u8], [&[u8]; 2]> = ours.map(|(key, packed)| (key, [packed, &[]])).collect();
        for (key, packed) in format::names(theirs).take_while(|(key, _)| stop.as_deref().is_none_or(|stop| *key < stop))
        {
            pairs.entry(key).or_default()[1] = packed;
        }
        let join = |(key, [ours, theirs]): (&[u8], [&[u8]; 2])| {
            let joined = packed::join((ours, &self.result.head), (theirs, &self.theirs));
            (joined != ours).then(|| (key.to_vec(), joined))
        };
        let joined: Vec<_> = pairs.into_iter().filter(|(_, [ours, theirs])| ours != theirs).filter_map(join).collect();
        joined.into_iter().for_each(|(key, packed)| self.set(key, &packed));
        stop
    }

    fn set(&mut self, key: Vec<u8>, packed: &[u8]) {
        self.result.set(&key, packed);
        self.changed_bytes += key.len() + packed.len();
        match &mut self.changed {
            Some(changed) if self.changed_bytes <= UPDATE_BYTES_MAX => drop(changed.insert(key)),
            _ => self.changed = None,
        }
    }

    /// Ends a reconciliation that is done, and returns the join.
    ///
    /// `edited` is our copy as it is now, with all keys that deltas have changed since the snapshot. The result then
    /// includes those deltas, and comes with the update that makes it of our copy, if that is short.
    pub(crate) fn finish(mut self, edited: Option<(&Large, &BTreeSet<Vec<u8>>)>) -> (Large, Option<Update>) {
        self.result.head = self.result.head.joined(&self.theirs);
        let Some((ours, keys)) = edited else { return (self.result, None) };
        for key in keys {
            let joined = packed::join((self.result.packed(key), &self.result.head), (ours.packed(key), &ours.head));
            self.set(key.clone(), &joined);
        }
        let Self { mut result, changed, .. } = self;
        result.head = result.head.joined(&ours.head);
        let with_values = |key: Vec<u8>| {
            let packed = result.packed(&key).to_vec();
            (key, packed)
        };
        let update =
            changed.map(|keys| Update { header: result.header(), names: keys.into_iter().map(with_values).collect() });
        (result, update)
    }
}
