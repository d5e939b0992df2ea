//! An index of the writes in flight by key hash, including the reads of conditional writes.
//!
//! The coordinator fills it. A write normally finds its entry in the memtable, so `accept` leaves a copy here before a
//! newer entry replaces it.
//!
//! A plain write is *unsettled* while its caller waits, because it may still get a second version. Reads wait for it
//! here (`coordinator::read::own_writes`).

use crate::id::KeyHash;
use crate::origin::OperationId;
use crate::value::{OwnedEntry, Version};
use std::collections::BTreeMap;

/// The number of lists. The low bits of a key's hash select its list, and most entries of peers find an empty one.
const LISTS: usize = 1024;

/// One write, at the index of its request in the coordinator's table.
#[derive(Debug)]
struct OpenWrite {
    hash: KeyHash,
    /// The previous and the next write in its list.
    neighbours: [Option<u16>; 2],
    /// Its version, while a caller waits for its votes; otherwise `Version::ZERO`, which no entry has.
    awaited: Version,
    /// The version that it has replaced, if it is a plain write.
    replaced: Version,
    is_plain: bool,
    /// It is the read of an edit that this node decides without the commit.
    is_deciding: bool,
    kept: Option<Box<OwnedEntry>>,
    has_readers: bool,
    shown: Shown,
}

/// Which reads have got a write while it was unsettled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shown {
    No,
    /// A read of another node, after the copy on that link.
    ToPeer,
    /// A read that may have returned it without a second copy.
    ToClient,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct OpenWrites {
    heads: Box<[Option<u16>; LISTS]>,
    writes: Vec<OpenWrite>,
    /// The waiting reads, by the index of their write.
    readers: BTreeMap<u16, Vec<OperationId>>,
    /// The reads that no longer wait.
    resumed: Vec<OperationId>,
}

#[inline]
fn list_of(hash: KeyHash) -> usize {
    usize::try_from(hash.0 % LISTS as u64).expect("below LISTS")
}

/// The heap bytes of a kept copy.
pub(crate) fn bytes_of(entry: Option<&OwnedEntry>) -> u64 {
    entry.and_then(|entry| entry.value.as_ref()).map_or(0, |value| value.len() as u64)
}

impl OpenWrites {
    /// The memory of the lists, and of each index.
    pub(crate) const BYTES: usize = size_of::<[Option<u16>; LISTS]>();
    pub(crate) const BYTES_EACH: usize = size_of::<OpenWrite>();

    pub(super) fn new() -> Self {
        Self { heads: Box::new([None; LISTS]), writes: Vec::new(), readers: BTreeMap::new(), resumed: Vec::new() }
    }

    /// Makes the indexes below `len` usable.
    pub(crate) fn grow(&mut self, len: usize) {
        self.writes.reserve_exact(len - self.writes.len());
        self.writes.resize_with(len, || OpenWrite {
            hash: KeyHash(0),
            neighbours: [None; 2],
            awaited: Version::ZERO,
            replaced: Version::ZERO,
            is_plain: false,
            is_deciding: false,
            kept: None,
            has_readers: false,
            shown: Shown::No,
        });
    }

    /// Adds a write. `kept` is its entry, if the memtable does not have it in that form.
    #[inline]
    pub(crate) fn open(&mut self, index: u16, hash: KeyHash, awaited: Option<Version>, kept: Option<Box<OwnedEntry>>) {
        let next = self.heads[list_of(hash)].replace(index);
        self.writes[usize::from(index)] = OpenWrite {
            hash,
            neighbours: [None, next],
            awaited: awaited.unwrap_or(Version::ZERO),
            replaced: Version::ZERO,
            is_plain: false,
            is_deciding: false,
            kept,
            has_readers: false,
            shown: Shown::No,
        };
        if let Some(next) = next {
            self.writes[usize::from(next)].neighbours[0] = Some(index);
        }
    }

    /// Notes the version that a plain write has replaced.
    #[inline]
    pub(crate) fn note_replaced(&mut self, index: u16, replaced: Option<Version>) {
        let write = &mut self.writes[usize::from(index)];
        (write.is_plain, write.replaced) = (replaced.is_some(), replaced.unwrap_or_default());
    }

    /// Marks the read of an edit that this node decides without the commit.
    pub(crate) fn note_deciding(&mut self, index: u16) {
        self.writes[usize::from(index)].is_deciding = true;
    }

    /// Whether such an edit of a key is open. No vote would keep it and a part from building on one version.
    #[inline]
    pub(crate) fn is_deciding(&self, hash: KeyHash) -> bool {
        self.of(hash).any(|index| self.writes[usize::from(index)].is_deciding)
    }

    /// Whether all versions of a key above `older`, up to `held`, are unacknowledged plain writes.
    #[cold]
    pub(crate) fn are_unanswered(&self, hash: KeyHash, older: Version, held: Version) -> bool {
        let writes = self.of(hash).map(|index| &self.writes[usize::from(index)]);
        // The newest write comes first, so one pass follows the chain.
        let lowest = writes.fold(held, |version, write| {
            if write.is_plain && write.awaited == version && version > older { write.replaced } else { version }
        });
        lowest < older && older < held
    }

    /// Removes a write, and returns the bytes of its kept copy.
    #[inline]
    pub(crate) fn close(&mut self, index: u16) -> u64 {
        self.resume_readers(index);
        let write = &mut self.writes[usize::from(index)];
        let ([before, next], hash, bytes) = (write.neighbours, write.hash, bytes_of(write.kept.take().as_deref()));
        match before {
            Some(before) => self.writes[usize::from(before)].neighbours[1] = next,
            None => self.heads[list_of(hash)] = next,
        }
        if let Some(next) = next {
            self.writes[usize::from(next)].neighbours[0] = before;
        }
        bytes
    }

    /// No caller waits for the write any more, so it needs no further copy.
    #[inline]
    pub(crate) fn on_answered(&mut self, index: u16) {
        self.writes[usize::from(index)].awaited = Version::ZERO;
        self.resume_readers(index);
    }

    /// The index and the version of the newest write of a key with a waiting caller, if that is a plain write.
    #[inline]
    pub(crate) fn unsettled(&self, hash: KeyHash) -> Option<(u16, Version)> {
        let mut writes = self.of(hash).map(|index| (index, &self.writes[usize::from(index)]));
        let (index, write) = writes.find(|(_, write)| write.awaited != Version::ZERO)?;
        write.is_plain.then_some((index, write.awaited))
    }

    /// Whether `unsettled` has this version.
    #[inline]
    pub(crate) fn is_unsettled(&self, hash: KeyHash, version: Version) -> bool {
        self.may_have(hash) && self.unsettled(hash).is_some_and(|(_, awaited)| awaited == version)
    }

    /// A read gets an unsettled write.
    pub(crate) fn note_shown(&mut self, index: u16, shown: Shown) {
        let write = &mut self.writes[usize::from(index)];
        write.shown = write.shown.max(shown);
    }

    /// See `Shown`.
    pub(crate) fn shown(&self, index: u16) -> Shown {
        self.writes[usize::from(index)].shown
    }

    /// Makes reads wait until a write has settled.
    pub(crate) fn add_readers(&mut self, index: u16, reads: impl IntoIterator<Item = OperationId>) {
        for read in reads {
            self.writes[usize::from(index)].has_readers = true;
            self.readers.entry(index).or_default().push(read);
        }
    }

    /// Takes the reads that wait for a write.
    #[cold]
    pub(crate) fn take_readers(&mut self, index: u16) -> Vec<OperationId> {
        self.writes[usize::from(index)].has_readers = false;
        self.readers.remove(&index).unwrap_or_default()
    }

    #[inline]
    fn resume_readers(&mut self, index: u16) {
        if self.writes[usize::from(index)].has_readers {
            let readers = self.take_readers(index);
            self.resumed.extend(readers);
        }
    }

    /// Whether `take_resumed` has any reads.
    #[inline]
    pub(crate) fn has_resumed(&self) -> bool {
        !self.resumed.is_empty()
    }

    /// Takes the reads that no longer wait.
    pub(crate) fn take_resumed(&mut self) -> Vec<OperationId> {
        std::mem::take(&mut self.resumed)
    }

    /// Whether a write of a key with this hash may be in flight. There are no false negatives.
    #[inline]
    pub(crate) fn may_have(&self, hash: KeyHash) -> bool {
        self.heads[list_of(hash)].is_some()
    }

    /// The indexes of the writes of a key with this hash, the newest first.
    pub(crate) fn of(&self, hash: KeyHash) -> impl Iterator<Item = u16> + '_ {
        let list =
            std::iter::successors(self.heads[list_of(hash)], |last| self.writes[usize::from(*last)].neighbours[1]);
        list.filter(move |index| self.writes[usize::from(*index)].hash == hash)
    }

    /// The copy that a write has kept.
    pub(crate) fn kept(&self, index: u16) -> Option<&OwnedEntry> {
        self.writes[usize::from(index)].kept.as_deref()
    }

    /// The write of this version, if its caller waits and it has no copy yet.
    fn without_copy(&self, hash: KeyHash, version: Version) -> Option<u16> {
        let needs = |write: &OpenWrite| write.kept.is_none() && write.awaited == version;
        self.of(hash).find(|index| needs(&self.writes[usize::from(*index)]))
    }

    /// Whether `keep` would keep an entry of this version.
    pub(super) fn needs_copy(&self, hash: KeyHash, version: Version) -> bool {
        self.without_copy(hash, version).is_some()
    }

    /// Keeps `held`, if it is a write in flight with a waiting caller. Returns whether it is.
    pub(super) fn keep(&mut self, hash: KeyHash, held: OwnedEntry) -> bool {
        let Some(index) = self.without_copy(hash, held.version) else { return false };
        self.writes[usize::from(index)].kept = Some(Box::new(held));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Hlc;

    #[test]
    fn a_key_finds_its_own_writes_whichever_of_its_list_have_ended() {
        let mut writes = OpenWrites::new();
        writes.grow(4);
        (0..).zip([1, 1 + LISTS as u64, 2, 1]).for_each(|(index, hash)| writes.open(index, KeyHash(hash), None, None));
        for (ended, left) in [(2, &[3, 0][..]), (1, &[3, 0]), (3, &[0]), (0, &[])] {
            writes.close(ended);
            assert_eq!(writes.of(KeyHash(1)).collect::<Vec<_>>(), left);
        }
        assert!(!writes.may_have(KeyHash(1)));
    }

    #[test]
    fn a_chain_of_unanswered_writes_ends_at_the_first_that_is_answered() {
        let version = |hlc| Version { hlc: Hlc(hlc), ..Version::ZERO };
        let mut writes = OpenWrites::new();
        writes.grow(2);
        for (index, replaced, own) in [(0, 10, 20), (1, 20, 30)] {
            writes.open(index, KeyHash(1), Some(version(own)), None);
            writes.note_replaced(index, Some(version(replaced)));
        }
        let check =
            |writes: &OpenWrites| [5, 15, 25].map(|it| writes.are_unanswered(KeyHash(1), version(it), version(30)));
        assert_eq!(check(&writes), [false, true, true]);
        assert!(!writes.are_unanswered(KeyHash(1), version(25), version(40)));
        writes.on_answered(0);
        assert_eq!(check(&writes), [false, false, true]);
    }

    #[test]
    fn only_a_write_with_a_waiting_caller_keeps_its_displaced_entry() {
        let version = |hlc: u64| Version { hlc: Hlc(hlc + 1), ..Version::ZERO };
        let entry =
            |hlc| OwnedEntry { version: version(hlc), expires_at: None, hold_until: None, value: Some([7; 3].into()) };
        let mut writes = OpenWrites::new();
        writes.grow(2);
        (0..2).for_each(|index| writes.open(index, KeyHash(1), Some(version(index.into())), None));
        writes.on_answered(0);
        assert_eq!([0, 1, 2].map(|hlc| writes.keep(KeyHash(1), entry(hlc))), [false, true, false]);
        assert_eq!((writes.close(0), writes.close(1)), (0, 3));
    }
}
