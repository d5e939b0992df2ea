//! The length of a decoded list with holes.
//!
//! `#` and `unpack` may take any *border* for the length. A border is the index before a nil. Clients pack
//! positional arguments with MessagePack, some of them nil, and their scripts rely on the border that Redis finds.
//! That border depends on the size of the table's array part. So this file follows the growth of a table in Lua 5.1,
//! to which Redis assigns the items in order, nil included.

use crate::native::{Call, Outcome};
use mlua::{Table, Value};

/// A longer list keeps the border of Luau. Its items are data, not arguments.
const ITEMS_MAX: usize = 1024;

/// A copy of `list`, which has `count` items, with the length that Redis gives it.
pub(crate) fn as_in_redis(call: &Call<'_>, list: &Table, count: usize) -> Outcome<Table> {
    if count > ITEMS_MAX {
        return Ok(list.clone());
    }
    let items: Vec<Value> = (1..=count).map(|index| list.raw_get(index)).collect::<Result<_, _>>()?;
    let mut shape = Shape::default();
    for item in &items {
        call.context.budget.step_over(shape.nodes.len())?;
        shape.push(!item.is_nil());
    }
    // Luau takes a full array part for the length. The other items fit into the hash part without a resize.
    let length = shape.border();
    let copy = call.lua.create_table_with_capacity(length, count - length)?;
    for (index, item) in (1..).zip(items).filter(|(_, item)| !item.is_nil()) {
        copy.raw_seti(index, item)?;
    }
    Ok(copy)
}

/// Where a table of Lua 5.1 keeps its keys.
#[derive(Default)]
struct Shape {
    /// Whether each item is not nil.
    items: Vec<bool>,
    /// The size of the array part.
    array: usize,
    /// The key in each node of the hash part; 0 if the node was never used.
    nodes: Vec<usize>,
}

impl Shape {
    fn has(&self, key: usize) -> bool {
        key.checked_sub(1).and_then(|at| self.items.get(at)) == Some(&true)
    }

    /// The node in which a key belongs.
    fn home(&self, key: usize) -> usize {
        let bits = (key as f64).to_bits();
        ((bits >> 32) as u32).wrapping_add(bits as u32) as usize % ((self.nodes.len() - 1) | 1)
    }

    /// Assigns the next item. Its key takes a place also if the item is nil.
    fn push(&mut self, is_present: bool) {
        let key = self.items.len() + 1;
        self.items.push(true);
        if !self.place(key) {
            self.resize();
            self.place(key);
        }
        self.items[key - 1] = is_present;
    }

    /// Returns `false` if the table is full.
    fn place(&mut self, key: usize) -> bool {
        if key <= self.array || self.nodes.is_empty() {
            return key <= self.array;
        }
        let mut at = self.home(key);
        let other = self.nodes[at];
        if self.has(other) {
            let Some(free) = self.nodes.iter().rposition(|key| *key == 0) else { return false };
            // A key that is not in its own node gives way.
            if self.home(other) == at { at = free } else { self.nodes[free] = other }
        }
        self.nodes[at] = key;
        true
    }

    /// The array part becomes the largest power of two that is more than half full.
    fn resize(&mut self) {
        let used_up_to = |size: usize| self.items.iter().take(size).filter(|is_present| **is_present).count();
        let sizes = (0..=self.items.len().next_power_of_two().ilog2()).map(|exponent| 1 << exponent);
        let array = sizes.rev().find(|size| used_up_to(*size) > size / 2).unwrap_or(0);
        let others = used_up_to(usize::MAX) - used_up_to(array);
        let nodes = vec![0; if others == 0 { 0 } else { others.next_power_of_two() }];
        let cut_off = array + 1..=std::mem::replace(&mut self.array, array);
        for key in cut_off.chain(std::mem::replace(&mut self.nodes, nodes).into_iter().rev()) {
            if self.has(key) {
                self.place(key);
            }
        }
    }

    /// The result of Lua 5.1's binary search: in the array part if that ends with nil, and else after it.
    fn border(&self) -> usize {
        let (mut present, mut absent) = (0, self.array);
        if self.array == 0 || self.has(self.array) {
            (present, absent) = (self.array, self.array + 1);
            while self.has(absent) {
                (present, absent) = (absent, absent * 2);
            }
        }
        while absent - present > 1 {
            let middle = present.midpoint(absent);
            if self.has(middle) { present = middle } else { absent = middle }
        }
        present
    }
}
