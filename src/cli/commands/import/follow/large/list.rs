//! Follows a large list by changes at its ends.
//!
//! Its elements have no names, so its commands are replayed. That is exact, because one transaction reads the list with
//! its replication offset, and only later commands count. After any doubt the list is read whole again.

use super::super::super::source::{Source, Type};
use super::edit::ListEdit;
use super::writer::Writer;
use super::{Edit, Stop, whole};
use crate::bulk_parts;
use bytes::Bytes;
use meshwork_core::value::{End, Field, ListChange, MutationOp};
use std::collections::VecDeque;

/// The sum of changes at both ends. Index 0 is the first end.
#[derive(Debug, Default, PartialEq)]
struct EndChanges {
    /// The numbers of removed and of remaining old elements.
    cut: [u64; 2],
    kept: u64,
    /// The new elements, the innermost first.
    pushed: [VecDeque<Bytes>; 2],
}

impl EndChanges {
    fn len(&self) -> u64 {
        self.kept + (self.pushed[0].len() + self.pushed[1].len()) as u64
    }

    fn pop(&mut self, end: usize, mut count: u64) {
        while count > 0 && self.pushed[end].pop_back().is_some() {
            count -= 1;
        }
        let old = count.min(self.kept);
        (self.kept, self.cut[end], count) = (self.kept - old, self.cut[end] + old, count - old);
        while count > 0 && self.pushed[1 - end].pop_front().is_some() {
            count -= 1;
        }
    }

    fn add(&mut self, edit: ListEdit) {
        let length = self.len().cast_signed();
        let from_start = |index: i64| if index < 0 { length.saturating_add(index) } else { index };
        match edit {
            ListEdit::Push(end, values) => self.pushed[usize::from(end == End::Last)].extend(values),
            ListEdit::Pop(end, count) => self.pop(usize::from(end == End::Last), count),
            ListEdit::Keep(first, last) => {
                self.pop(0, from_start(first).max(0).cast_unsigned());
                self.pop(1, (length - 1).saturating_sub(from_start(last)).max(0).cast_unsigned());
            }
        }
    }

    /// The changes that turn `old` into `new`. They keep the longest run that reaches an end of both lists.
    fn between(old: &[&[u8]], new: &[Bytes]) -> Self {
        let values: Vec<&[u8]> = new.iter().map(|value| &**value).collect();
        let prefix = old.iter().zip(&values).take_while(|(old, new)| old == new).count();
        let suffix = old.iter().rev().zip(values.iter().rev()).take_while(|(old, new)| old == new).count();
        let (left, right) = (overlap(old, &values), overlap(&values, old));
        // The length of a run, and its start in both lists.
        let runs = [
            (prefix, 0, 0),
            (suffix, old.len() - suffix, new.len() - suffix),
            (left, old.len() - left, 0),
            (right, 0, new.len() - right),
        ];
        let (kept, old_start, new_start) = runs.into_iter().max().unwrap_or_default();
        Self {
            cut: [old_start, old.len() - old_start - kept].map(|count| count as u64),
            kept: kept as u64,
            pushed: [
                new[..new_start].iter().rev().cloned().collect(),
                new[new_start + kept..].iter().cloned().collect(),
            ],
        }
    }

    async fn write(&self, writer: &Writer<'_>) -> Result<(), Stop> {
        if self.cut != [0, 0] {
            let (first, last) = (self.cut[0].cast_signed(), -1 - self.cut[1].cast_signed());
            writer.edit(MutationOp::List(ListChange::Keep { first, last })).await?;
        }
        for (values, end) in self.pushed.iter().zip([End::First, End::Last]) {
            let fields: Vec<_> = values.iter().map(|value| Field { name: &[], value, expires_at: None }).collect();
            for part in bulk_parts::parts(writer.target, &fields) {
                let values = part.iter().map(|it| it.value).collect();
                writer.edit(MutationOp::List(ListChange::Push { end, present: false, values })).await?;
            }
        }
        if writer.length().await? == self.len() { Ok(()) } else { Err(Stop::Repeat) }
    }
}

/// The length of the longest end of `one` with which `other` begins (Knuth, Morris and Pratt).
fn overlap(one: &[&[u8]], other: &[&[u8]]) -> usize {
    let advance = |borders: &[usize], mut matched: usize, value: &[u8]| {
        while matched > 0 && other.get(matched) != Some(&value) {
            matched = borders[matched - 1];
        }
        matched + usize::from(other.get(matched) == Some(&value))
    };
    let mut borders = vec![0];
    for value in other.iter().skip(1) {
        borders.push(advance(&borders, borders[borders.len() - 1], value));
    }
    one.iter().fold(0, |matched, value| advance(&borders, matched, value))
}

/// Reads the whole list. Returns `Copied::list`, if later commands can be replayed.
pub(super) async fn copy_whole(
    source: &mut Source,
    writer: &Writer<'_>,
    has_offsets: bool,
) -> Result<Option<(u64, u64)>, Stop> {
    if !whole::fits_memory(writer) {
        return whole::replace(source, writer).await.map(|()| None);
    }
    let most = usize::try_from(whole::BYTES_MAX).unwrap_or(usize::MAX);
    let exact = if has_offsets { source.list_at_offset(writer.key, most).await? } else { None };
    let (mut values, offset) = exact.map_or_else(Default::default, |(values, offset)| (values, Some(offset)));
    if offset.is_none() {
        let mut pages = source.pages(writer.key, Type::List).await?.0;
        while let Some(page) = pages.next().await? {
            values.extend(whole::parts_of(page)?.0);
        }
    }
    let copy = whole::read_copy(writer).await?;
    if copy.is_none() {
        writer.target.retried(async |_| writer.target.delete(writer.key).await).await?;
    }
    let old: Vec<&[u8]> = copy.iter().flat_map(|copy| &copy.elements).map(|it| &it.value[..]).collect();
    EndChanges::between(&old, &values).write(writer).await?;
    Ok(offset.map(|offset| (offset, values.len() as u64)))
}

/// Replays the commands from the offset of the copy on. Takes and returns `Copied::list`.
pub(super) async fn replay(
    writer: &Writer<'_>,
    (from, kept): (u64, u64),
    edits: Vec<Edit>,
) -> Result<(u64, u64), Stop> {
    let mut changes = EndChanges { kept, ..EndChanges::default() };
    for edit in edits {
        match edit {
            Edit::List { offset, edit } if offset >= from => changes.add(edit),
            _ => {}
        }
    }
    changes.write(writer).await?;
    Ok((from, changes.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(changes: &EndChanges, old: &[Bytes]) -> Vec<Bytes> {
        let [first, last] = changes.cut.map(|count| usize::try_from(count).unwrap());
        let all = changes.pushed[0].iter().rev().chain(&old[first..old.len() - last]).chain(&changes.pushed[1]);
        all.cloned().collect()
    }

    fn list(text: &str) -> Vec<Bytes> {
        text.bytes().map(|byte| Bytes::from(vec![byte])).collect()
    }

    #[test]
    fn a_queue_and_a_stack_keep_their_common_run() {
        for (old, new, kept) in [
            ("abcd", "cdef", 2),
            ("abcd", "xyab", 2),
            ("abcd", "abcx", 3),
            ("abcd", "xbcd", 3),
            ("aabaab", "aabaaa", 5),
            ("abaab", "aabc", 3),
            ("abc", "xyz", 0),
            ("", "ab", 0),
            ("ab", "", 0),
        ] {
            let (old, new) = (list(old), list(new));
            let changes = EndChanges::between(&old.iter().map(|it| &**it).collect::<Vec<_>>(), &new);
            assert_eq!((applied(&changes, &old), changes.kept), (new, kept));
        }
    }

    #[test]
    fn the_sum_of_edits_has_their_effect() {
        let push = |end, text| ListEdit::Push(end, list(text));
        for (edits, new) in [
            (vec![push(End::First, "xy"), ListEdit::Pop(End::Last, 4), push(End::Last, "z")], "yz"),
            (vec![push(End::Last, "xy"), ListEdit::Keep(1, -2)], "bcx"),
            (vec![ListEdit::Keep(-100, 100), ListEdit::Keep(-2, -1)], "bc"),
            (vec![ListEdit::Keep(2, 1), push(End::First, "x")], "x"),
            (vec![ListEdit::Keep(0, -100)], ""),
            (vec![ListEdit::Pop(End::First, 9)], ""),
        ] {
            let mut changes = EndChanges { kept: 3, ..EndChanges::default() };
            edits.into_iter().for_each(|edit| changes.add(edit));
            assert_eq!((applied(&changes, &list("abc")), changes.len()), (list(new), new.len() as u64));
        }
    }
}
