//! A counted B-tree from byte strings to byte strings, with packed pages that are copied on write.
//!
//! Each child pointer has the number of its items, which gives ranks, and the sum of their hashes, which lets two
//! copies compare a range. A clone shares all pages, so it is a snapshot that costs nothing until one side changes.

use super::page::{Body, Child, FANOUT, Heap, Leaf, Node, PAGE_BYTES, Separator, Sum, item_bytes, separator};
use crate::value::crdt::first;
use std::{ops::Range, sync::Arc};

/// A key and its value.
pub(in crate::value) type Item<'t> = (&'t [u8], &'t [u8]);

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct BTree {
    root: Option<Arc<Node>>,
    sum: Sum,
    pages: Pages,
}

/// How a B-tree makes its pages.
#[derive(Clone, Debug)]
struct Pages {
    heap: Heap,
    /// Without it, all hashes are zero.
    hash_key: Option<[u8; 32]>,
}

/// The stamp of an item: the first 8 bytes of its value.
fn stamp(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn child_of(children: &[Child], key: &[u8]) -> usize {
    children[1..].partition_point(|child| child.least.key() <= key)
}

fn total(children: &[Child]) -> Sum {
    children.iter().fold(Sum::default(), |sum, child| sum.plus(child.sum))
}

impl Pages {
    fn sum_of(&self, (key, value): Item<'_>) -> Sum {
        let hash = self.hash_key.as_ref().map_or(0, |hash_key| {
            let length = (key.len() as u64).to_be_bytes();
            // One call is much faster than a hasher, and most items are short.
            let mut short = [0; 128];
            let Some(used) = short.get_mut(..length.len() + key.len() + value.len()) else {
                return first(
                    &blake3::Hasher::new_keyed(hash_key).update(&length).update(key).update(value).finalize(),
                );
            };
            used[..length.len()].copy_from_slice(&length);
            used[length.len()..][..key.len()].copy_from_slice(key);
            used[length.len() + key.len()..].copy_from_slice(value);
            first(&blake3::keyed_hash(hash_key, used))
        });
        Sum { count: 1, hash }
    }

    fn sum_of_all<'t>(&self, items: impl Iterator<Item = Item<'t>>) -> Sum {
        items.fold(Sum::default(), |sum, item| sum.plus(self.sum_of(item)))
    }

    fn inner(&self, children: Vec<Child>) -> Child {
        let newest = children.iter().map(|child| child.newest).max().unwrap_or_default();
        let (least, sum) = (children[0].least.clone(), total(&children));
        Child { least, sum, newest, node: Node::new(Body::Inner(children), &self.heap) }
    }

    /// Writes or removes an item. Returns the change of the sum, and the node's new right neighbours.
    fn set(&self, node: &mut Arc<Node>, key: &[u8], value: Option<&[u8]>) -> (Sum, Vec<Child>) {
        let node = Arc::make_mut(node);
        let children = match &mut node.body {
            Body::Leaf(leaf) => {
                let done = self.set_in_leaf(leaf, key, value);
                node.recharge();
                return done;
            }
            Body::Inner(children) => children,
        };
        let (at, before) = (child_of(children, key), children.len());
        let child = &mut children[at];
        let (change, neighbours) = self.set(&mut child.node, key, value);
        child.sum = child.sum.plus(change).minus(total(&neighbours));
        child.newest = child.newest.max(value.map_or(0, stamp));
        if !neighbours.is_empty() {
            children.reserve_exact(neighbours.len());
            children.splice(at + 1..at + 1, neighbours);
        } else if child.sum.count == 0 {
            children.remove(at);
        } else if value.is_none() && before > 1 && child.node.fill() < PAGE_BYTES / 4 {
            merge(children, at.min(before - 2));
        }
        if children.len() == before {
            return (change, Vec::new());
        }
        let right = (children.len() > FANOUT).then(|| self.inner(children.split_off(FANOUT / 2)));
        children.shrink_to_fit();
        node.recharge();
        (change, right.into_iter().collect())
    }

    fn set_in_leaf(&self, leaf: &mut Leaf, key: &[u8], value: Option<&[u8]>) -> (Sum, Vec<Child>) {
        let found = leaf.find(key);
        let (Ok(at) | Err(at)) = found;
        let mut change = value.map_or_else(Sum::default, |value| self.sum_of((key, value)));
        if found.is_ok() {
            change = change.minus(self.sum_of(leaf.item(at)));
            if let Some(value) = value.filter(|value| value.len() == leaf.item(at).1.len()) {
                leaf.overwrite(at, value);
                return (change, Vec::new());
            }
            leaf.remove(at);
        }
        match value {
            Some(value) if leaf.has_room(key, value) => leaf.insert(at, key, value),
            Some(value) => return (change, self.split(leaf, at, (key, value))),
            None => {}
        }
        (change, Vec::new())
    }

    /// Inserts an item into a full leaf, and returns the new right neighbours.
    fn split(&self, leaf: &mut Leaf, at: usize, item: Item<'_>) -> Vec<Child> {
        let old = std::mem::take(leaf);
        let mut items: Vec<Item<'_>> = old.items().collect();
        items.insert(at, item);
        let size = |(key, value): &Item<'_>| item_bytes(key, value);
        // A push at either end leaves a full page behind.
        let enough = match at {
            0 => 1,
            _ if at == old.len() => PAGE_BYTES,
            _ => items.iter().map(size).sum::<usize>().div_ceil(2),
        };
        let (mut cuts, mut bytes) = (Vec::new(), 0);
        for (index, item) in items.iter().enumerate() {
            if index > 0 && (cuts.is_empty() && bytes >= enough || bytes + size(item) > PAGE_BYTES) {
                cuts.push(index);
                bytes = 0;
            }
            bytes += size(item);
        }
        cuts.push(items.len());
        *leaf = Leaf::of(&items[..cuts[0]]);
        let neighbour = |cut: &[usize]| {
            let part = &items[cut[0]..cut[1]];
            Child {
                least: Separator::new(separator(items[cut[0] - 1].0, part[0].0)),
                sum: self.sum_of_all(part.iter().copied()),
                newest: part.iter().map(|(_, value)| stamp(value)).max().unwrap_or_default(),
                node: Node::new(Body::Leaf(Leaf::of(part)), &self.heap),
            }
        };
        cuts.windows(2).map(neighbour).collect()
    }
}

/// Moves the child after `at` into that one, if both fit one page.
fn merge(children: &mut Vec<Child>, at: usize) {
    if children[at].node.fill() + children[at + 1].node.fill() > PAGE_BYTES {
        return;
    }
    let (right, left) = (children.remove(at + 1), &mut children[at]);
    (left.sum, left.newest) = (left.sum.plus(right.sum), left.newest.max(right.newest));
    let node = Arc::make_mut(&mut left.node);
    match (&mut node.body, &right.node.body) {
        (Body::Leaf(leaf), Body::Leaf(more)) => {
            more.items().for_each(|(key, value)| leaf.insert(leaf.len(), key, value))
        }
        (Body::Inner(inner), Body::Inner(more)) => {
            let first = inner.len();
            inner.reserve_exact(more.len());
            inner.extend_from_slice(more);
            inner[first].least = right.least.clone();
        }
        _ => unreachable!("all leaves have the same depth"),
    }
    node.recharge();
}

impl BTree {
    pub(super) fn new(heap: &Heap, hash_key: Option<[u8; 32]>) -> Self {
        Self { root: None, sum: Sum::default(), pages: Pages { heap: heap.clone(), hash_key } }
    }

    pub(super) fn len(&self) -> usize {
        self.sum.count
    }

    pub(super) fn total(&self) -> Sum {
        self.sum
    }

    /// Writes an item, or with `None` removes it.
    pub(super) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let pages = &self.pages;
        let mut root = self.root.take().unwrap_or_else(|| Node::new(Body::Leaf(Leaf::default()), &pages.heap));
        let (change, mut children) = pages.set(&mut root, key, value);
        self.sum = self.sum.plus(change);
        if !children.is_empty() {
            let newest = match &root.body {
                Body::Leaf(leaf) => leaf.items().map(|(_, value)| stamp(value)).max(),
                Body::Inner(inner) => inner.iter().map(|child| child.newest).max(),
            };
            let (sum, newest) = (self.sum.minus(total(&children)), newest.unwrap_or_default());
            children.insert(0, Child { least: Separator::new(&[]), sum, newest, node: root });
            root = pages.inner(children).node;
        }
        while let Body::Inner(children) = &root.body
            && let [only] = &children[..]
        {
            root = Arc::clone(&only.node);
        }
        self.root = (self.sum.count > 0).then_some(root);
    }

    /// The leaf in which a key belongs. `passed` gets the subtrees before it.
    #[inline]
    fn leaf_of(&self, key: &[u8], mut passed: impl FnMut(&[Child])) -> Option<&Leaf> {
        let mut node = self.root.as_deref()?;
        loop {
            match &node.body {
                Body::Leaf(leaf) => return Some(leaf),
                Body::Inner(children) => {
                    let at = child_of(children, key);
                    passed(&children[..at]);
                    node = &children[at].node;
                }
            }
        }
    }

    pub(super) fn item(&self, key: &[u8]) -> Option<Item<'_>> {
        let leaf = self.leaf_of(key, |_| {})?;
        leaf.find(key).ok().map(|at| leaf.item(at))
    }

    /// The number of keys below this one.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        let mut before = 0;
        let leaf = self.leaf_of(key, |passed| before += total(passed).count);
        before + leaf.map_or(0, |leaf| leaf.find(key).unwrap_or_else(|at| at))
    }

    /// The ranks of the keys from `from` to before `until`. An empty `until` is above all keys.
    pub(super) fn ranks(&self, from: &[u8], until: &[u8]) -> Range<usize> {
        let first = self.rank(from);
        first..if until.is_empty() { self.len() } else { self.rank(until).max(first) }
    }

    /// The sum of a range of keys, which is given as for `ranks`.
    pub(super) fn sum(&self, from: &[u8], until: &[u8]) -> Sum {
        let below = |key: &[u8]| {
            let mut before = Sum::default();
            let Some(leaf) = self.leaf_of(key, |passed| before = before.plus(total(passed))) else { return before };
            before.plus(self.pages.sum_of_all(leaf.items().take(leaf.find(key).unwrap_or_else(|at| at))))
        };
        if until.is_empty() { self.sum } else { below(until) }.minus(below(from))
    }

    /// The items with these ranks.
    pub(super) fn range(&self, ranks: Range<usize>) -> Items<'_> {
        Items { tree: self, ranks: ranks.start..ranks.end.min(self.len()), leaf: None }
    }

    /// The item with this rank.
    pub(super) fn at(&self, rank: usize) -> Option<Item<'_>> {
        self.range(rank..rank.saturating_add(1)).next()
    }

    /// The items with a key below `until` and a stamp above `after`, in order. It skips older subtrees.
    pub(super) fn newer_than(&self, after: u64, until: &[u8]) -> Vec<Item<'_>> {
        let (mut found, mut open): (_, Vec<&Node>) = (Vec::new(), self.root.as_deref().into_iter().collect());
        while let Some(node) = open.pop() {
            match &node.body {
                Body::Leaf(leaf) => {
                    found.extend(leaf.items().filter(|(key, value)| *key < until && stamp(value) > after))
                }
                Body::Inner(children) => {
                    let below = children[..=child_of(children, until)].iter().rev();
                    open.extend(below.filter(|child| child.newest > after).map(|child| &*child.node));
                }
            }
        }
        found
    }
}

impl Drop for BTree {
    fn drop(&mut self) {
        self.root.take().into_iter().for_each(|root| self.pages.heap.discard(root));
    }
}

/// The result of `BTree::range`.
pub(super) struct Items<'t> {
    tree: &'t BTree,
    ranks: Range<usize>,
    /// The leaf of the last item, and the rank of its first one.
    leaf: Option<(&'t Leaf, usize)>,
}

impl<'t> Items<'t> {
    fn item(&mut self, rank: usize) -> Option<Item<'t>> {
        if let Some((leaf, first)) = self.leaf
            && (first..first + leaf.len()).contains(&rank)
        {
            return Some(leaf.item(rank - first));
        }
        let (mut node, mut first) = (self.tree.root.as_deref()?, 0);
        loop {
            match &node.body {
                Body::Leaf(leaf) => {
                    self.leaf = Some((leaf, first));
                    return Some(leaf.item(rank - first));
                }
                Body::Inner(children) => {
                    let mut children = children.iter();
                    let mut child = children.next()?;
                    while first + child.sum.count <= rank {
                        first += child.sum.count;
                        child = children.next()?;
                    }
                    node = &child.node;
                }
            }
        }
    }

    /// The same items, the last one first if `down`.
    pub(super) fn ordered(mut self, down: bool) -> impl Iterator<Item = Item<'t>> {
        std::iter::from_fn(move || if down { self.next_back() } else { self.next() })
    }
}

impl<'t> Iterator for Items<'t> {
    type Item = Item<'t>;

    fn next(&mut self) -> Option<Item<'t>> {
        let rank = self.ranks.next()?;
        self.item(rank)
    }
}

impl<'t> DoubleEndedIterator for Items<'t> {
    fn next_back(&mut self) -> Option<Item<'t>> {
        let rank = self.ranks.next_back()?;
        self.item(rank)
    }
}
