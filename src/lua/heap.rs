//! The memory of a Lua state: sets the allocator's limit, and collects garbage before a script reaches it.
//!
//! Luau does a fixed amount of collection for each allocation, however large that is, and none when an allocation
//! fails. A script that builds long strings would therefore fill the state with garbage.

use crate::MemoryLimits;
use crate::budget::Budget;
use mlua::Lua;
use std::cell::Cell;

/// The limit on growth follows the used memory in steps of this size.
const REVIEW_BYTES: usize = 256 << 10;
/// Garbage may take this fraction of the memory that was free after the last collection.
const GARBAGE_SHARE: usize = 4;
/// Two collections are at least this fraction of the whole memory apart, so that a full state does not thrash.
const COLLECTION_GAP_SHARE: usize = 64;
/// Most memory that one byte of input becomes. One byte of MessagePack can be a table, and its place in another.
const EXPANSION_MAX: usize = 128;
/// Luau allocates small objects in pages, so even a few of them can take this much.
const PAGES_BYTES: usize = 256 << 10;

/// See the module.
pub(crate) struct Heap {
    limits: MemoryLimits,
    /// The used memory from which the allocator's limit was derived.
    reviewed: Cell<usize>,
    /// The used memory above which the garbage is collected.
    collect_above: Cell<usize>,
    is_loading: Cell<bool>,
}

fn set_limit(lua: &Lua, limit: usize) {
    lua.set_memory_limit(limit).expect("the state uses the allocator of mlua");
}

impl Heap {
    pub(crate) fn new(limits: MemoryLimits) -> Self {
        Self { limits, reviewed: Cell::new(0), collect_above: Cell::new(usize::MAX), is_loading: Cell::new(false) }
    }

    /// Takes all that the state holds now for live.
    pub(crate) fn start(&self, lua: &Lua) {
        let (used, total) = (lua.used_memory(), self.limits.total);
        self.collect_above.set(used + (total.saturating_sub(used) / GARBAGE_SHARE).max(total / COLLECTION_GAP_SHARE));
        self.limit_growth(lua);
    }

    fn limit_growth(&self, lua: &Lua) {
        self.reviewed.set(lua.used_memory());
        // To `mlua`, zero means no limit.
        set_limit(lua, self.limits.total.min(self.reviewed.get() + self.limits.growth).max(1));
    }

    /// Runs at each interrupt of the VM.
    #[inline]
    pub(crate) fn review(&self, lua: &Lua, budget: &Budget) {
        let used = lua.used_memory();
        if used > self.collect_above.get() {
            self.collect(lua, budget);
        } else if used.abs_diff(self.reviewed.get()) > REVIEW_BYTES {
            self.limit_growth(lua);
        }
    }

    /// Loads bytecode. Luau runs metamethods while it binds globals, and has not rooted the new function by then. A
    /// collection would free it, so none happens.
    pub(crate) fn loading<T>(&self, load: impl FnOnce() -> T) -> T {
        let was_loading = self.is_loading.replace(true);
        let loaded = load();
        self.is_loading.set(was_loading);
        loaded
    }

    /// Collects all garbage, with checkpoints. A stop does not end that.
    pub(crate) fn collect(&self, lua: &Lua, budget: &Budget) {
        if self.is_loading.get() {
            return;
        }
        // The collector may shrink a table or a stack, which allocates.
        set_limit(lua, 0);
        // The first cycle may have begun before some objects became garbage.
        for _ in 0..2 {
            while lua.gc_step().is_ok_and(|has_ended| !has_ended) {
                let _ = budget.step();
            }
        }
        self.start(lua);
    }

    /// Builds Lua values from so many bytes of input. `build` must run no Lua code, and must make checkpoints.
    ///
    /// Under a memory limit, `mlua` makes a protected call for each string, table and entry, which triples their cost.
    /// The limit is therefore lifted while the state has room for the most that the input can become.
    pub(crate) fn build<T>(&self, lua: &Lua, input_bytes: usize, build: impl FnOnce() -> T) -> T {
        let has_room = lua.used_memory() + PAGES_BYTES + input_bytes * EXPANSION_MAX <= self.limits.total;
        set_limit(lua, if has_room { 0 } else { self.limits.total.max(1) });
        let built = build();
        self.limit_growth(lua);
        built
    }
}
