//! The operations of a large list. An index is a rank in the B-tree.

use super::edit::{Decision, Edits, Turn};
use super::{Item, Large, packed};
use crate::time::Wall;
use crate::value::list::{End, ListChange};
use crate::value::mutation::{MutationOp, MutationResult};
use crate::value::query::index_range;
use crate::version::Version;
use std::ops::Range;

fn length(of: usize) -> MutationResult {
    MutationResult::Number(i64::try_from(of).unwrap_or(i64::MAX))
}

/// The decision that removes these items.
fn removal(items: &[Item<'_>]) -> Decision {
    let edits: Edits = items.iter().map(|(name, _)| (name.to_vec(), None)).collect();
    (MutationResult::Names { added: 0, changed: edits.len() as u64 }, edits)
}

impl Large {
    pub(super) fn change_list(&self, change: &ListChange<'_>, at: Version, turn: Turn) -> Decision {
        let on = |items: Vec<Item<'_>>, change: &ListChange<'_>| {
            Self::decide_on(&self.window(items.into_iter()), &MutationOp::List(change.clone()), Wall(0), at)
        };
        let from = |end: End| self.names.range(0..self.len()).ordered(end == End::Last);
        match *change {
            _ if self.len() == 0 => on(Vec::new(), change),
            ListChange::Push { ref values, .. } => (length(self.len() + values.len()), on(Vec::new(), change).1),
            ListChange::Pop { end, count } => {
                let items = turn.of_pop().take(from(end).take(count as usize));
                let left = (count as usize).min(self.len()) - items.len();
                let rest =
                    u32::try_from(left).ok().filter(|left| *left > 0).map(|count| ListChange::Pop { end, count });
                let (result, edits) = on(items, change);
                (self.partial(result, rest.map(MutationOp::List)), edits)
            }
            ListChange::Turn { from: end, .. } => on(from(end).take(1).collect(), change),
            ListChange::Set { index, value } => {
                on(self.items(index_range(self.len(), index, index)).collect(), &ListChange::Set { index: 0, value })
            }
            ListChange::Remove { count, value } => {
                let most =
                    if count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX) };
                let equal =
                    from(if count < 0 { End::Last } else { End::First }).filter(|it| packed::bytes(it.1) == value);
                let items: Vec<Item<'_>> = equal.take(most.min(turn.names)).collect();
                let left = count - count.signum() * i64::try_from(items.len()).unwrap_or_default();
                let rest = (items.len() == turn.names && items.len() < most)
                    .then_some(ListChange::Remove { count: left, value });
                let (result, edits) = removal(&items);
                (self.partial(result, rest.map(MutationOp::List)), edits)
            }
            ListChange::Keep { first, last } => {
                let kept = index_range(self.len(), first, last);
                self.cut(&[0..kept.start, kept.end..self.len()], turn)
            }
            ListChange::Cut(ref spans) => {
                let through = |last: &[u8]| [last, &[0]].concat();
                self.cut(&spans.iter().map(|(first, last)| self.ranks(first, &through(last))).collect::<Vec<_>>(), turn)
            }
            ListChange::Insert { pivot, .. } => {
                let Some(place) = from(End::First).position(|(_, values)| packed::bytes(values) == pivot) else {
                    return (MutationResult::Number(-1), Edits::new());
                };
                (length(self.len() + 1), on(self.items(place.saturating_sub(1)..place + 2).collect(), change).1)
            }
        }
    }

    /// Removes these ranks. The rest is given by names, because other clients may shift the indexes before its turn.
    fn cut(&self, spans: &[Range<usize>], turn: Turn) -> Decision {
        let (mut items, mut rest) = (Vec::new(), Vec::new());
        for span in spans {
            let mut span = self.items(span.clone());
            items.extend(span.by_ref().take(turn.names - items.len()));
            rest.extend(span.next().map(|(first, _)| (first, span.next_back().map_or(first, |(last, _)| last))));
        }
        let (result, edits) = removal(&items);
        (self.partial(result, (!rest.is_empty()).then_some(MutationOp::List(ListChange::Cut(rest)))), edits)
    }

    /// `Query::Items`.
    pub(super) fn list_range(&self, first: i64, last: i64, turn: Turn) -> MutationResult {
        self.read_span(index_range(self.len(), first, last), false, turn)
    }
}
