//! Disks of the rig and of the simulator: an ordered map behind a log of writes.
//!
//! A write in the log survives a crash of the process. A loss of power keeps the synced writes and the first part of
//! the others. So the disk always has a prefix of the writes, in their order. Writes that have not reached the log are
//! still the driver's. In a rig they reach it after a millisecond, or when the test says so.

use super::rig::Rig;
use crate::{
    durable::{SpaceEffect, space_effect},
    input::ShardInput,
    namespace::Ack,
    outbox::StoreWrite,
    time::Mono,
    wire::peer::ReplicaState,
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// How long a write of a rig takes to reach the log.
const LATENCY: Duration = Duration::from_millis(1);

/// Keys and values.
pub type Content = BTreeMap<Vec<u8>, Vec<u8>>;

/// A change: the key and its new value.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// A log of writes to a map.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    synced: Content,
    unsynced: VecDeque<Change>,
}

fn apply(content: &mut Content, (key, value): Change) {
    match value {
        Some(value) => content.insert(key, value),
        None => content.remove(&key),
    };
}

impl Disk {
    /// A disk that holds this, synced.
    pub fn of(content: Content) -> Self {
        Self { synced: content, unsynced: VecDeque::new() }
    }

    /// A write reaches the log; with `sync` it and all before it are safe.
    pub fn write(&mut self, change: Change, sync: bool) {
        self.unsynced.push_back(change);
        if sync {
            self.lose_power(usize::MAX);
        }
    }

    /// How many writes a loss of power may take.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Power is lost: the first `kept` of the writes that are not synced stay.
    pub fn lose_power(&mut self, kept: usize) {
        self.unsynced.truncate(kept);
        for change in std::mem::take(&mut self.unsynced) {
            apply(&mut self.synced, change);
        }
    }

    /// The value of one record.
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        match self.unsynced.iter().rfind(|(changed, _)| changed == key) {
            Some((_, value)) => value.as_deref(),
            None => self.synced.get(key).map(Vec::as_slice),
        }
    }

    /// The records that a process finds here.
    pub fn content(&self) -> Content {
        let mut content = self.synced.clone();
        for change in &self.unsynced {
            apply(&mut content, change.clone());
        }
        content
    }
}

/// The fate of writes that a node of a rig gives to its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskMode {
    /// They reach the log after a millisecond.
    #[default]
    Good,
    /// They wait.
    Stalled,
    /// They are not kept.
    Full,
    /// Writes that take room are not kept, and all given with them are reported as failed.
    Low,
}

/// A write that was given.
struct Given {
    ticket: u64,
    sync: bool,
    change: Change,
}

/// A node's disk, and the writes on their way there.
#[derive(Default)]
pub(crate) struct NodeDisk {
    pub(super) disk: Disk,
    mode: DiskMode,
    /// The next start finds that the store was lost.
    pub(super) is_lost: bool,
    given: VecDeque<Given>,
    /// When the driver looks at new writes.
    due: Option<Mono>,
}

impl NodeDisk {
    pub(super) fn give(&mut self, now: Mono, write: &StoreWrite<'_>) {
        let change = (write.key.to_vec(), write.value.map(<[u8]>::to_vec));
        self.given.push_back(Given { ticket: write.ticket, sync: write.sync, change });
        if self.mode != DiskMode::Stalled {
            self.due.get_or_insert(now + LATENCY);
        }
    }

    /// The process is gone: what did not reach the log is lost.
    pub(super) fn crash(&mut self) {
        self.given.clear();
        self.due = None;
    }

    pub(super) fn due(&self) -> Option<Mono> {
        self.due
    }

    /// The driver's report to the shard.
    fn run(&mut self) -> Option<ShardInput<'static>> {
        self.due = None;
        let (first, last) = (self.given.front()?.ticket, self.given.back()?.ticket);
        match self.mode {
            DiskMode::Stalled => None,
            DiskMode::Full => {
                self.given.clear();
                Some(ShardInput::StoreFailed { from: first })
            }
            DiskMode::Low => {
                let takes_room = |(key, value): &Change| space_effect(key, value.as_deref()) == SpaceEffect::Takes;
                let (refused, kept): (Vec<_>, Vec<_>) =
                    std::mem::take(&mut self.given).into_iter().partition(|given| takes_room(&given.change));
                kept.into_iter().for_each(|given| self.disk.write(given.change, given.sync));
                let failed = ShardInput::StoreFailed { from: first };
                Some(if refused.is_empty() { ShardInput::Stored { through: last } } else { failed })
            }
            DiskMode::Good => {
                for given in std::mem::take(&mut self.given) {
                    self.disk.write(given.change, given.sync);
                }
                Some(ShardInput::Stored { through: last })
            }
        }
    }
}

impl Rig {
    /// Sets the fate of `node`'s waiting and later writes to its disk.
    pub fn set_disk(&mut self, node: usize, mode: DiskMode) {
        let now = self.now();
        let disk = &mut self.disks[node];
        disk.mode = mode;
        disk.due = (mode != DiskMode::Stalled && !disk.given.is_empty()).then_some(now);
    }

    /// The disk of `node`, to lose power or to be damaged.
    pub fn disk(&mut self, node: usize) -> &mut Disk {
        &mut self.disks[node].disk
    }

    /// As `restart_from_disk`, for a complete copy. Its disk has every write of namespaces with this `ack` or a
    /// stronger one.
    pub fn restart_complete(&mut self, node: usize, ack: Ack) {
        self.kept[node] = Some(ack);
        assert_eq!(self.restart_from_disk(node), 0);
    }

    /// A killed node starts again with an empty disk, and knows that it has lost its store.
    pub fn restart_with_lost_store(&mut self, node: usize) {
        (self.disks[node].disk, self.disks[node].is_lost) = (Disk::default(), true);
        self.restart_from_disk(node);
    }

    pub(super) fn run_disk(&mut self, node: usize) {
        let Some(told) = self.disks[node].run() else { return };
        let words = format!("{told:?}");
        self.input(node, words.as_bytes(), |shard, now, out| shard.handle(now, told, out));
    }

    /// Nodes that start from now on have this much memory, bytes.
    pub fn set_memory(&mut self, memory: u64) {
        self.config.memory = memory;
    }

    /// A killed node starts again with what its disk holds; how many records could not be used.
    pub fn restart_from_disk(&mut self, node: usize) -> usize {
        let disk = &mut self.disks[node];
        (disk.given, disk.due, disk.mode) = (VecDeque::new(), None, DiskMode::Good);
        self.restored[node] = Some(disk.disk.content());
        self.restart(node, ReplicaState::Syncing);
        usize::try_from(self.stats(node).restore_errors).expect("few")
    }
}
