//! The SSD tier of the rig's nodes: a ring file in memory that answers after a fixed time, and survives a crash.

use super::rig::Rig;
use crate::{
    input::ShardInput,
    shard::Shard,
    tier::{Place, Source, TierCommand, TierConfig, TierEvent, TierStats, extent},
    time::Mono,
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// How long a command takes.
const LATENCY: Duration = Duration::from_micros(100);

/// The fate of the commands that a node gives to its tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TierMode {
    /// They succeed.
    #[default]
    Good,
    /// They wait.
    Stalled,
    /// Loads fail, and may succeed later.
    Failing,
    /// Loads find damaged records.
    Damaged,
}

/// A `TierCommand` that owns its bytes.
pub(crate) enum Command {
    Append(u64, Vec<u8>),
    Directory(Place),
    LoadRing(u64, Place),
    LoadStore(u64, Vec<u8>),
}

impl From<&TierCommand<'_>> for Command {
    fn from(command: &TierCommand<'_>) -> Self {
        match *command {
            TierCommand::Append { position, record } => Self::Append(position, record.to_vec()),
            TierCommand::Directory(place) => Self::Directory(place),
            TierCommand::Load { id, source: Source::Ring(place), .. } => Self::LoadRing(id, place),
            TierCommand::Load { id, source: Source::Store(key), .. } => Self::LoadStore(id, key.to_vec()),
        }
    }
}

/// A node's ring file, and the commands on their way there.
#[derive(Default)]
pub(crate) struct NodeTier {
    capacity: u64,
    records: BTreeMap<u64, Vec<u8>>,
    directory: Option<Place>,
    mode: TierMode,
    given: VecDeque<(Mono, Command)>,
}

impl NodeTier {
    /// Opens the tier of a starting shard, with the ring file of the last process.
    pub(super) fn open(&mut self, shard: &mut Shard, config: TierConfig) {
        let head = self.directory.map_or(0, |place| place.position + extent(place.length as usize));
        self.records.retain(|position, _| *position < head);
        (self.capacity, self.given, self.mode) = (config.capacity, VecDeque::new(), TierMode::Good);
        shard.open_tier(TierConfig { head, ..config });
        let mut next = self.directory;
        while let Some(record) = next.and_then(|place| self.records.get(&place.position)) {
            next = shard.restore_directory(record);
        }
    }

    pub(super) fn give(&mut self, now: Mono, command: Command) {
        self.given.push_back((now + LATENCY, command));
    }

    pub(super) fn due(&self) -> Option<Mono> {
        self.given.front().filter(|_| self.mode != TierMode::Stalled).map(|(due, _)| *due)
    }
}

impl Rig {
    /// Sets the fate of `node`'s waiting and later commands to its tier.
    pub fn set_tier(&mut self, node: usize, mode: TierMode) {
        self.tiers[node].mode = mode;
    }

    /// The records in the ring file of `node` by position, to be damaged or dropped.
    pub fn ring_records(&mut self, node: usize) -> &mut BTreeMap<u64, Vec<u8>> {
        &mut self.tiers[node].records
    }

    /// The statistics of the tier of `node`.
    ///
    /// # Panics
    /// If it was killed, or has no tier.
    pub fn tier_stats(&self, node: usize) -> TierStats {
        self.nodes[node].shard.as_ref().and_then(Shard::tier_stats).expect("the node runs with a tier")
    }

    /// Runs the next command of `node`.
    pub(super) fn run_tier(&mut self, node: usize) {
        let tier = &mut self.tiers[node];
        let (id, record) = match tier.given.pop_front().expect("a command is due").1 {
            Command::Append(position, record) => {
                let through = position + extent(record.len());
                tier.records.insert(position, record);
                while let Some(oldest) = tier.records.first_entry().filter(|it| it.key() + tier.capacity < through) {
                    oldest.remove();
                }
                return self.tell_tier(node, TierEvent::Written { through });
            }
            Command::Directory(place) => return tier.directory = Some(place),
            Command::LoadRing(id, place) => (id, tier.records.get(&place.position).cloned()),
            Command::LoadStore(id, key) => (id, self.disks[node].disk.get(&key).map(<[u8]>::to_vec)),
        };
        let event = match (tier.mode, &record) {
            (TierMode::Good, Some(record)) => TierEvent::Loaded { id, record },
            (mode, _) => TierEvent::LoadFailed { id, is_lost: mode != TierMode::Failing },
        };
        self.tell_tier(node, event);
    }

    fn tell_tier(&mut self, node: usize, event: TierEvent<'_>) {
        self.input(node, b"tier", |shard, now, out| shard.handle(now, ShardInput::Tier(event), out));
    }
}
