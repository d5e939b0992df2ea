//! Decides which commands of a pipeline may run at the same time.
//!
//! A command waits for the earlier ones, because a program may treat it as the signal that they are done. The exception
//! is a *run*: adjacent reads, adjacent uses of one unconditional command, or adjacent plain `GET` and `SET`. Within a
//! run, commands on the same key keep their order if one of them writes.

use foldhash::fast::FixedState;
use hashbrown::{HashTable, hash_table::Entry};
use std::hash::BuildHasher;

/// A larger table is freed before the next group.
const KEPT_KEYS_MAX: usize = 512;

/// What a command does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// `GET`.
    Get,
    /// Any other command that only reads.
    Read,
    /// `SET` without a condition.
    Set,
    /// Any other write without a condition, with the name of its command.
    Write(&'static str),
    /// A write that picks a winner, such as `SET NX` or `LPOP`. It runs alone.
    Conditional,
}

impl Access {
    /// The access of a run after `next` has joined it; `None` if `next` must wait.
    #[inline]
    fn joined(self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Get, Self::Get | Self::Read | Self::Set) => Some(next),
            (Self::Read, Self::Get | Self::Read) | (Self::Set, Self::Get | Self::Set) => Some(self),
            (Self::Write(name), Self::Write(other)) if name == other => Some(self),
            _ => None,
        }
    }
}

/// The commands of one group. Reuse it, so that a group allocates nothing.
#[derive(Debug)]
pub struct Order {
    hasher: FixedState,
    /// The hash of each key, whether it is written, and its first command. A collision only ends the group early.
    keys: HashTable<(u64, bool, u32)>,
    commands: u32,
    /// `None` before the first command.
    run: Option<Access>,
}

impl Order {
    /// Clients choose the keys, so `seed` must be secret.
    pub fn new(seed: u64) -> Self {
        Self { hasher: FixedState::with_seed(seed), keys: HashTable::new(), commands: 0, run: None }
    }

    /// Begins a group. All commands of the last one have ended.
    pub fn begin(&mut self) {
        if self.keys.capacity() > KEPT_KEYS_MAX {
            self.keys = HashTable::new();
        }
        self.keys.clear();
        (self.commands, self.run) = (0, None);
    }

    /// Adds the next command. Returns `false` if it must wait for an earlier one, which ends the group.
    #[inline]
    pub fn admits<'k>(&mut self, access: Access, mut keys: impl Iterator<Item = &'k [u8]>) -> bool {
        let Some(run) = self.run.map_or(Some(access), |run| run.joined(access)) else { return false };
        let writes = !matches!(access, Access::Get | Access::Read);
        self.run = Some(run);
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
