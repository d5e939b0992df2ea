//! The item of a batch for an entry of another region. It has the same bytes on the link and on the way to its owners.

use super::fields::{Fields, Unread};
use super::{ENTRY, LONE, append_entry, flags_of, read_entry};
use crate::wire::region::{BatchItem, ImportForm};
use bytes::BytesMut;

/// The length of the item's fixed part.
const ENTRY_BYTES: usize = 25;

/// Appends an item. Its value may have any length.
#[inline]
pub fn push_entry(BatchItem { form, key, entry, is_lone }: &BatchItem<'_>, out: &mut BytesMut) {
    let length = u32::try_from(entry.body.len()).expect("an entry has at most VALUE_BYTES_MAX");
    let fields = Fields::<ENTRY_BYTES>::new(ENTRY).version(entry.version).length(key).put(length.to_le_bytes());
    fields.put([flags_of(entry) + u8::from(*is_lone) * LONE, *form as u8]).append_to(out);
    append_entry(key, entry, out);
}

#[inline]
pub(super) fn entry<'a>(rest: &mut Unread<'a>) -> Option<BatchItem<'a>> {
    let mut fields = rest.item(ENTRY, ENTRY_BYTES)?;
    let (version, lengths) = (fields.version()?, (fields.short()?.into(), fields.half()? as usize));
    let (flags, form) = (fields.byte()?, ImportForm::of(fields.byte()?.into())?);
    let (key, entry) = read_entry(rest, version, lengths, flags)?;
    Some(BatchItem { form, key, entry, is_lone: flags & LONE != 0 })
}

/// The items that `push_entry` has appended, up to the first one that cannot be read.
pub fn entries(items: &[u8]) -> impl Iterator<Item = BatchItem<'_>> {
    let mut rest = Unread(items);
    std::iter::from_fn(move || entry(&mut rest))
}
