//! The nodes of a `BTree`, and the heap that counts their memory and frees them gradually.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// A leaf has at most this many bytes, unless it holds one longer item.
pub(super) const PAGE_BYTES: usize = 4 << 10;
/// The most children of an inner node.
pub(super) const FANOUT: usize = 48;
/// A leaf grows and shrinks in steps of this many bytes, which are size classes of the allocator.
const STEP_BYTES: usize = 512;
/// Its offsets grow in steps of this many items.
const STEP_ITEMS: usize = 16;
/// The longest separator that needs no allocation.
const INLINE_BYTES: usize = 30;

/// The memory of all B-trees of a shard. B-trees share pages, so only the heap knows the exact total.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heap {
    bytes: Arc<AtomicU64>,
    /// The roots of dropped B-trees.
    garbage: Arc<Mutex<Vec<Arc<Node>>>>,
}

impl Heap {
    /// The allocated bytes, including those of dropped B-trees.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// A charge of zero bytes.
    pub(crate) fn charge(&self) -> Charge {
        Charge { total: Arc::clone(&self.bytes), bytes: 0 }
    }

    /// Frees at most `pages` pages of dropped B-trees. Returns whether there were any.
    pub(crate) fn free(&self, pages: usize) -> bool {
        let mut garbage = self.garbage.lock().unwrap_or_else(PoisonError::into_inner);
        let had_any = !garbage.is_empty();
        for _ in 0..pages {
            let Some(node) = garbage.pop() else { break };
            if let Some(Node { body: Body::Inner(children), .. }) = Arc::into_inner(node) {
                garbage.extend(children.into_iter().map(|child| child.node));
            }
        }
        had_any
    }

    /// Whether dropped B-trees wait for `free`.
    pub(crate) fn has_garbage(&self) -> bool {
        self.bytes() > 0 && self.free(0)
    }

    /// Takes the root of a dropped B-tree. A shared root is released at once, so that its other holder need not copy
    /// it.
    pub(super) fn discard(&self, root: Arc<Node>) {
        if Arc::strong_count(&root) == 1 && matches!(root.body, Body::Inner(_)) {
            self.garbage.lock().unwrap_or_else(PoisonError::into_inner).push(root);
        }
    }
}

/// Bytes that count for a heap until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl Charge {
    pub(crate) fn set(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        if bytes != self.bytes {
            self.total.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The number of some items, and the sum of their hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) count: usize,
    pub(super) hash: u64,
}

impl Sum {
    pub(super) fn plus(self, other: Self) -> Self {
        Self { count: self.count.wrapping_add(other.count), hash: self.hash.wrapping_add(other.hash) }
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self { count: self.count.wrapping_sub(other.count), hash: self.hash.wrapping_sub(other.hash) }
    }
}

/// A lower bound of the keys of a subtree.
#[derive(Clone, Debug)]
pub(super) enum Separator {
    Inline(u8, [u8; INLINE_BYTES]),
    Long(Arc<[u8]>),
}

impl Separator {
    pub(super) fn new(key: &[u8]) -> Self {
        let mut inline = [0; INLINE_BYTES];
        match (inline.get_mut(..key.len()), u8::try_from(key.len())) {
            (Some(used), Ok(length)) => {
                used.copy_from_slice(key);
                Self::Inline(length, inline)
            }
            _ => Self::Long(key.into()),
        }
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

/// The shortest prefix of `after` that sorts above `before`.
pub(super) fn separator<'k>(before: &[u8], after: &'k [u8]) -> &'k [u8] {
    let common = before.iter().zip(after).take_while(|(one, other)| one == other).count();
    &after[..after.len().min(common + 1)]
}

/// A subtree.
#[derive(Clone, Debug)]
pub(super) struct Child {
    /// Searches ignore it in the first child of a node.
    pub(super) least: Separator,
    pub(super) sum: Sum,
    /// An upper bound of the stamps of its items. Removals do not lower it.
    pub(super) newest: u64,
    pub(super) node: Arc<Node>,
}

#[derive(Clone, Debug)]
pub(super) enum Body {
    Leaf(Leaf),
    Inner(Vec<Child>),
}

/// A page of a B-tree.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) body: Body,
    charge: Charge,
}

impl Node {
    pub(super) fn new(body: Body, heap: &Heap) -> Arc<Self> {
        let mut node = Self { body, charge: heap.charge() };
        node.recharge();
        Arc::new(node)
    }

    /// Call it after a change that may have allocated or freed memory.
    pub(super) fn recharge(&mut self) {
        let long = |child: &Child| if let Separator::Long(key) = &child.least { key.len() } else { 0 };
        let owned = match &self.body {
            Body::Leaf(leaf) => leaf.bytes.capacity() + leaf.starts.capacity() * size_of::<u16>(),
            Body::Inner(children) => {
                children.capacity() * size_of::<Child>() + children.iter().map(long).sum::<usize>()
            }
        };
        self.charge.set(2 * size_of::<usize>() + size_of::<Self>() + owned);
    }

    /// How full it is, in bytes of a page.
    pub(super) fn fill(&self) -> usize {
        match &self.body {
            Body::Leaf(leaf) => leaf.bytes.len(),
            Body::Inner(children) => (children.len() * PAGE_BYTES).div_ceil(FANOUT),
        }
    }
}

impl Clone for Node {
    fn clone(&self) -> Self {
        let charge = Charge { total: Arc::clone(&self.charge.total), bytes: 0 };
        let mut node = Self { body: self.body.clone(), charge };
        node.recharge();
        node
    }
}

/// Packed items in the order of their keys: key length as a varint, key, value.
#[derive(Debug, Default)]
pub(super) struct Leaf {
    bytes: Vec<u8>,
    starts: Vec<u16>,
}

impl Clone for Leaf {
    fn clone(&self) -> Self {
        let mut leaf = Self::default();
        leaf.reserve(self.bytes.len(), self.len());
        leaf.bytes.extend_from_slice(&self.bytes);
        leaf.starts.extend_from_slice(&self.starts);
        leaf
    }
}

/// Appends a number in groups of 7 bits, the lowest first.
pub(super) fn put_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Splits the result of `put_varint` off the front.
#[inline]
pub(super) fn take_varint(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut number = 0;
    for (at, byte) in bytes.iter().enumerate().take(4) {
        number |= usize::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            return Some((number, &bytes[at + 1..]));
        }
    }
    None
}

/// The bytes that an item takes in a leaf.
pub(super) fn item_bytes(key: &[u8], value: &[u8]) -> usize {
    (key.len() | 1).ilog2() as usize / 7 + 1 + key.len() + value.len()
}

fn offset(bytes: usize) -> u16 {
    u16::try_from(bytes).expect("only the first item of a leaf may end beyond a page")
}

impl Leaf {
    /// A leaf of sorted items that fit a page, or of one item.
    pub(super) fn of(items: &[(&[u8], &[u8])]) -> Self {
        let mut leaf = Self::default();
        leaf.reserve(items.iter().map(|(key, value)| item_bytes(key, value)).sum(), items.len());
        items.iter().for_each(|(key, value)| leaf.insert(leaf.len(), key, value));
        leaf
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    #[inline]
    fn start(&self, at: usize) -> usize {
        self.starts.get(at).map_or(self.bytes.len(), |start| usize::from(*start))
    }

    #[inline]
    pub(super) fn item(&self, at: usize) -> (&[u8], &[u8]) {
        let (length, rest) = take_varint(&self.bytes[self.start(at)..self.start(at + 1)]).expect("`insert` wrote it");
        rest.split_at(length)
    }

    pub(super) fn items(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..self.len()).map(|at| self.item(at))
    }

    /// As `slice::binary_search`.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.starts.binary_search_by(|start| {
            let (length, rest) = take_varint(&self.bytes[usize::from(*start)..]).expect("`insert` wrote it");
            rest[..length].cmp(key)
        })
    }

    /// Whether `insert` may add this item.
    pub(super) fn has_room(&self, key: &[u8], value: &[u8]) -> bool {
        self.starts.is_empty() || self.bytes.len() + item_bytes(key, value) <= PAGE_BYTES
    }

    fn reserve(&mut self, bytes: usize, items: usize) {
        if self.bytes.len() + bytes > self.bytes.capacity() {
            self.bytes.reserve_exact((self.bytes.len() + bytes).next_multiple_of(STEP_BYTES) - self.bytes.len());
        }
        if self.len() + items > self.starts.capacity() {
            self.starts.reserve_exact((self.len() + items).next_multiple_of(STEP_ITEMS) - self.len());
        }
    }

    pub(super) fn insert(&mut self, at: usize, key: &[u8], value: &[u8]) {
        let (start, size) = (self.start(at), item_bytes(key, value));
        self.reserve(size, 1);
        put_varint(&mut self.bytes, key.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.bytes[start..].rotate_right(size);
        self.starts[at..].iter_mut().for_each(|later| *later += offset(size));
        self.starts.insert(at, offset(start));
    }

    /// Replaces a value with one of the same length.
    pub(super) fn overwrite(&mut self, at: usize, value: &[u8]) {
        let end = self.start(at + 1);
        self.bytes[end - value.len()..end].copy_from_slice(value);
    }

    pub(super) fn remove(&mut self, at: usize) {
        let (start, end) = (self.start(at), self.start(at + 1));
        self.bytes.drain(start..end);
        self.starts.remove(at);
        self.starts[at..].iter_mut().for_each(|later| *later -= offset(end - start));
        if self.bytes.capacity() >= self.bytes.len() + 2 * STEP_BYTES {
            self.bytes.shrink_to(self.bytes.len().next_multiple_of(STEP_BYTES));
        }
    }
}
