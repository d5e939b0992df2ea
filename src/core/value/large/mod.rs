//! Large collections: the elements live in a B-tree beside the memtable, and the entry keeps only a header
//! (value/large/README.md).
//!
//! A `Large` is the same CRDT as a *flat* typed value (`crdt`), in another form. Every copy is a whole state, so a
//! version still identifies its content, whichever form a node holds.
//!
//! - `btree`, `page`: the B-tree and its memory
//! - `packed`: the values of a name; `format`: headers and deltas
//! - `edit`: runs a mutation; `lists`, `sorted_sets`: their ranges; `parts`: pages, samples and long ranges
//! - `snapshot_query`: reads of one state in several turns
//! - `staged`: a long delta, in parts
//! - `plan`: decides from two headers what a join needs
//! - `reconcile`: joins two copies range by range

mod btree;
mod edit;
mod format;
mod lists;
pub(in crate::value) mod packed;
mod page;
mod parts;
mod plan;
mod reconcile;
mod snapshot_query;
mod sorted_sets;
mod staged;
#[cfg(test)]
mod tests;

pub(in crate::value) use edit::{Decision, Turn};
pub(crate) use edit::{Edits, Rejection, Setting};
pub(in crate::value) use format::{DELTA_FIXED_BYTES, change_head};
pub(crate) use format::{Delta, Header, deltas, has_deltas, put_name, without_deltas};
pub use format::{is_large, size_of_value};
pub(crate) use page::{Charge, Heap};
pub use parts::{Page, PartQuery, assemble};
pub(crate) use plan::{Plan, Side, Stays};
pub(crate) use reconcile::Reconciliation;
pub use snapshot_query::{SnapshotId, SnapshotQuery};
pub(crate) use staged::Staged;

use super::crdt::{Element, HEADER, Head, Kind, NEVER, Typed, first};
use super::mutation::score;
use crate::time::Wall;
use btree::BTree;
pub(in crate::value) use btree::Item;
use std::ops::Range;

/// The bytes of the hash that precedes a name in the key of a hash, set or sorted set.
const HASH_BYTES: usize = 8;

/// Sizes that the simulator lowers, so that a few elements take every path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// An edit of a collection above this size moves it into a B-tree. Below a quarter of it, it becomes flat again.
    pub large_from: usize,
    /// One step of a join sends about this many bytes.
    pub step_bytes: usize,
    /// One step of a join visits at most this many local names.
    pub step_names: usize,
    /// A range with at most this many names is sent, not compared.
    pub few_names: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { large_from: 16 << 10, step_bytes: 6 << 10, step_names: 192, few_names: 32 }
    }
}

/// A collection in B-trees. A clone is a snapshot, and shares all pages.
#[derive(Clone, Debug)]
pub(crate) struct Large {
    head: Head,
    /// The packed values by key. Lists and streams use the name as the key. The other kinds put 63 bits of its hash
    /// first, which serve as a scan's cursor.
    names: BTree,
    /// The members of a sorted set by score, or the expiring fields of a hash by expiry. Its values are empty.
    index: BTree,
    /// It derives from the collection's key alone, so all copies agree on it, in any mesh.
    hash_key: [u8; 32],
    /// The size of the elements in a flat value.
    flat_bytes: u64,
    /// An upper bound of the size of one name with its values.
    largest: usize,
}

/// New values for some names, and the header that they result in.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) header: Header,
    /// Keys with their packed values, in the order of keys.
    pub(crate) names: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Eight bytes that sort as `f64::total_cmp` does.
fn score_key(score: f64) -> [u8; 8] {
    let bits = score.to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}

fn word(key: &[u8]) -> u64 {
    key.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

impl Large {
    /// A collection without elements, for the key `key`.
    fn empty(head: Head, key: &[u8], heap: &Heap) -> Self {
        let hash_key = *blake3::hash(key).as_bytes();
        let (names, index) = (BTree::new(heap, Some(hash_key)), BTree::new(heap, None));
        Self { head: Head { elements: 0, ..head }, names, index, hash_key, flat_bytes: 0, largest: 0 }
    }

    /// The same collection as a flat value.
    pub(crate) fn of_flat(flat: &Typed<'_>, key: &[u8], heap: &Heap) -> Self {
        let (mut large, mut packed) = (Self::empty(flat.head.clone(), key, heap), Vec::new());
        for values in flat.elements.chunk_by(|one, next| one.name == next.name) {
            packed.clear();
            packed::pack_siblings(values, &mut packed);
            large.set(&large.key_of(&values[0].name), &packed);
        }
        large
    }

    /// A collection with this header that `load` fills.
    pub(crate) fn to_load(header: &Header, key: &[u8], heap: &Heap) -> Self {
        Self::empty(header.head.clone(), key, heap)
    }

    /// Writes names that `export` or an `Update` gave, and takes the head of `header`.
    pub(crate) fn load(&mut self, header: Option<&Header>, names: &[u8]) {
        format::names(names).for_each(|(key, packed)| self.set(key, packed));
        header.into_iter().for_each(|header| self.head = header.head.clone());
    }

    /// Appends the names from a rank on, until `out` has `bytes`. Returns the next rank; `None` at the end.
    pub(crate) fn export(&self, from: usize, bytes: usize, out: &mut Vec<u8>) -> Option<usize> {
        for (rank, (key, packed)) in (from..).zip(self.names.range(from..usize::MAX)) {
            if rank > from && out.len() >= bytes {
                return Some(rank);
            }
            put_name(out, key, packed);
        }
        None
    }

    pub(in crate::value) fn head(&self) -> &Head {
        &self.head
    }

    pub(crate) fn kind(&self) -> Kind {
        self.head.kind
    }

    /// See `flush_marks::remove`.
    pub(crate) fn remove_flush_mark(&mut self, is_removed: impl Fn(super::flush_marks::Mark) -> bool) {
        self.head.remove_flush_mark(is_removed);
    }

    /// The number of names, including expired fields.
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }

    /// The size as a flat value, without the runs.
    pub(crate) fn bytes(&self) -> u64 {
        HEADER as u64 + self.flat_bytes
    }

    /// An upper bound of the size of one name with its values.
    pub(crate) fn largest_element(&self) -> usize {
        self.largest
    }

    /// Whether `value` is the header of exactly this state.
    pub(crate) fn has_header(&self, value: &[u8]) -> bool {
        Header::decode(value).is_some_and(|header| header.head.covers(&self.head) && self.head.covers(&header.head))
    }

    /// A digest of the mutations that it has seen, and one of its elements. The first determines the second.
    pub(crate) fn digests(&self) -> [u64; 2] {
        let runs = self.head.runs.iter().flat_map(|run| [run.id.hlc.0, run.id.actor.0, run.last.0]);
        let words = [self.head.cleared.hlc.0, self.head.cleared.actor.0].into_iter().chain(runs);
        let context =
            words.fold(0, |digest: u64, word| (digest.rotate_left(23) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        [context, self.names.total().hash]
    }

    fn is_hashed(&self) -> bool {
        !matches!(self.head.kind, Kind::List | Kind::Stream)
    }

    fn key_of(&self, name: &[u8]) -> Vec<u8> {
        if !self.is_hashed() {
            return name.to_vec();
        }
        [&(first(&blake3::keyed_hash(&self.hash_key, name)) >> 1).to_be_bytes(), name].concat()
    }

    fn name_of<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if self.is_hashed() { key.get(HASH_BYTES..).unwrap_or_default() } else { key }
    }

    /// The key of a name in the index, if it belongs there.
    fn index_key(&self, key: &[u8], packed: &[u8]) -> Option<Vec<u8>> {
        let value = packed::newest(packed)?;
        let order = match self.head.kind {
            Kind::SortedSet => score_key(score(value.bytes)),
            Kind::Hash if value.expires_at != NEVER => value.expires_at.0.to_be_bytes(),
            _ => return None,
        };
        Some([&order, self.name_of(key)].concat())
    }

    fn packed(&self, key: &[u8]) -> &[u8] {
        self.names.item(key).map_or(&[], |(_, packed)| packed)
    }

    /// Replaces the values of a name.
    fn set(&mut self, key: &[u8], packed: &[u8]) {
        let (name, old) = (self.name_of(key), self.packed(key));
        if old == packed {
            return;
        }
        let (gone, new) = (self.index_key(key, old), self.index_key(key, packed));
        self.flat_bytes = self.flat_bytes - packed::flat_bytes(name, old) + packed::flat_bytes(name, packed);
        self.largest = self.largest.max(key.len() + packed.len());
        if gone != new {
            gone.into_iter().for_each(|key| self.index.set(&key, None));
            new.into_iter().for_each(|key| self.index.set(&key, Some(&[])));
        }
        self.names.set(key, Some(packed).filter(|packed| !packed.is_empty()));
    }

    pub(crate) fn header(&self) -> Header {
        self.prepare(self.head.clone(), Vec::new()).header
    }

    /// The update that gives the collection this head and these values. The keys are distinct and sorted.
    fn prepare(&self, head: Head, names: Vec<(Vec<u8>, Vec<u8>)>) -> Update {
        let (mut count, mut bytes, mut expiring) = (self.len(), self.bytes(), 0);
        let expiry = |packed: &[u8]| packed::newest(packed).map(|value| value.expires_at).filter(|at| *at != NEVER);
        let index = self.index.range(0..if self.head.kind == Kind::Hash { self.index.len() } else { 0 });
        for (key, packed) in &names {
            let (name, old) = (self.name_of(key), self.packed(key));
            count = count + usize::from(!packed.is_empty()) - usize::from(!old.is_empty());
            bytes = bytes + packed::flat_bytes(name, packed) - packed::flat_bytes(name, old);
            expiring += i64::from(expiry(packed).is_some()) - i64::from(expiry(old).is_some());
        }
        let is_unchanged = |(entry, _): &Item<'_>| {
            let key = self.key_of(&entry[size_of::<Wall>()..]);
            names.binary_search_by(|(changed, _)| changed.cmp(&key)).is_err()
        };
        let mut unchanged = index.filter(is_unchanged).map(|(entry, _)| Wall(word(entry)));
        let ends = [unchanged.next(), unchanged.next_back()].into_iter().flatten();
        let expiries = ends.chain(names.iter().filter_map(|(_, packed)| expiry(packed)));
        let all_expire =
            self.head.kind == Kind::Hash && (self.index.len() as u64).wrapping_add_signed(expiring) == count as u64;
        let header = Header {
            head: Head { elements: u32::try_from(count).unwrap_or(u32::MAX), ..head },
            bytes,
            first_field_expiry: expiries.clone().min().unwrap_or(NEVER),
            last_field_expiry: expiries.max().filter(|_| all_expire).unwrap_or(NEVER),
        };
        Update { header, names }
    }

    /// Applies an update that was made for this state.
    pub(crate) fn apply(&mut self, update: &Update) {
        update.names.iter().for_each(|(key, packed)| self.set(key, packed));
        self.head.clone_from(&update.header.head);
    }

    /// The update that joins a delta; `None` if this copy lacks a mutation that the delta builds on.
    pub(crate) fn join_delta(&self, delta: &Delta<'_>) -> Option<Update> {
        if !delta.follows(&self.head) {
            return None;
        }
        let (theirs, changed) = (&delta.header.head, format::names(delta.names));
        if theirs.covers(&self.head) {
            let names = changed.map(|(key, packed)| (key.to_vec(), packed.to_vec())).collect();
            return Some(Update { header: delta.header.clone(), names });
        }
        let join =
            |(key, packed): Item<'_>| (key.to_vec(), packed::join((self.packed(key), &self.head), (packed, theirs)));
        Some(self.prepare(self.head.joined(theirs), changed.map(join).collect()))
    }

    /// Whether it has seen every mutation of a copy with this header.
    pub(crate) fn includes(&self, header: &Header) -> bool {
        self.head.covers(&header.head)
    }

    /// The elements of these items, in the order of a flat value.
    fn elements<'t>(&self, items: impl Iterator<Item = Item<'t>>) -> Vec<Element<'t>> {
        let mut elements = Vec::new();
        for (key, packed) in items {
            elements.extend(packed::values(packed).map(|value| value.element(self.name_of(key))));
        }
        elements.sort_unstable_by(|one, other| one.order().cmp(&other.order()));
        elements.dedup_by(|one, other| one.order() == other.order());
        elements
    }

    /// A flat value with only these items. It is for reading, and knows whether it lacks others.
    pub(in crate::value) fn window<'t>(&self, items: impl Iterator<Item = Item<'t>>) -> Typed<'t> {
        let elements = self.elements(items);
        let hidden = usize::from(elements.is_empty() && self.len() > 0);
        Typed::of_parts(self.head.clone(), elements, hidden)
    }

    /// The whole collection as a flat value.
    pub(crate) fn flat(&self) -> Typed<'_> {
        self.window(self.names.range(0..self.len()))
    }

    /// The item of a name.
    pub(in crate::value) fn item(&self, name: &[u8]) -> Option<Item<'_>> {
        self.names.item(&self.key_of(name))
    }

    /// The ranks of the names of a list or stream from `from` to before `until`. An empty `until` is above all names.
    pub(in crate::value) fn ranks(&self, from: &[u8], until: &[u8]) -> Range<usize> {
        self.names.ranks(from, until)
    }

    /// The items with these ranks.
    pub(in crate::value) fn items(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Item<'_>> {
        self.names.range(ranks)
    }

    /// The items below the name `until` that were written after the clock reading `after`.
    pub(in crate::value) fn written_after(&self, after: u64, until: &[u8]) -> Vec<Item<'_>> {
        self.names.newer_than(after, until)
    }
}

/// No mutation adds more than this multiple of its size to a flat value.
const GROWTH_MAX: usize = 10;

/// Whether a mutation of `bytes` may take a flat value of `held` bytes close to `value_max`.
pub(crate) fn may_outgrow(held: usize, bytes: usize, value_max: u32) -> bool {
    held + GROWTH_MAX * bytes > value_max as usize / 4 * 3
}
