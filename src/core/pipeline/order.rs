//! Decides which commands of a pipeline may run at the same time.
//!
//! Two rules keep the order that programs rely on:
//! - Commands on the same key keep their order if one of them writes.
//! - Writes of different classes keep their order. A job in a list, or a member of an index, signals to other clients
//!   that the earlier writes are done.

use foldhash::fast::FixedState;
use hashbrown::{HashTable, hash_table::Entry};
use std::hash::BuildHasher;

/// A larger table is freed before the next group.
const KEPT_KEYS_MAX: usize = 512;

/// What a command does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It only reads.
    Read,
    /// It may write. Without a class it waits only for commands on the same keys.
    Write(Option<&'static str>),
}

/// The commands of one group. Reuse it, so that a group allocates nothing.
#[derive(Debug)]
pub struct Order {
    hasher: FixedState,
    /// The hash of each key, whether it is written, and its first command. A collision only ends the group early.
    keys: HashTable<(u64, bool, u32)>,
    commands: u32,
    last_write: Option<Access>,
    /// The group has writes of several classes.
    is_mixed: bool,
}

impl Order {
    /// Clients choose the keys, so `seed` must be secret.
    pub fn new(seed: u64) -> Self {
        Self {
            hasher: FixedState::with_seed(seed),
            keys: HashTable::new(),
            commands: 0,
            last_write: None,
            is_mixed: false,
        }
    }

    /// Begins a group. All commands of the last one have ended.
    pub fn begin(&mut self) {
        if self.keys.capacity() > KEPT_KEYS_MAX {
            self.keys = HashTable::new();
        }
        self.keys.clear();
        (self.commands, self.last_write, self.is_mixed) = (0, None, false);
    }

    /// Adds the next command. Returns `false` if it depends on an earlier one, which ends the group.
    #[inline]
    pub fn admits<'k>(&mut self, access: Access, mut keys: impl Iterator<Item = &'k [u8]>) -> bool {
        let writes = access != Access::Read;
        if let Access::Write(class) = access {
            self.is_mixed |= self.last_write.replace(access).is_some_and(|last| last != access);
            if class.is_some() && self.is_mixed {
                return false;
            }
        }
        self.commands += 1;
        keys.all(|key| {
            let hash = self.hasher.hash_one(key);
            match self.keys.entry(hash, |it| it.0 == hash, |it| it.0) {
                Entry::Occupied(known) => {
                    let (_, is_written, command) = *known.get();
                    command == self.commands || !(is_written || writes)
                }
                Entry::Vacant(place) => {
                    place.insert((hash, writes, self.commands));
                    true
                }
            }
        })
    }
}
