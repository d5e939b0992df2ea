//! The shape of a mesh: its nodes, their zones and shards, the placement of keys, and read leases.

use super::conditions::Setup;
use meshwork_sim::rng::{Purpose, Stream};
use std::fmt;

/// Lower seeds have three equal nodes. They are cheap, so the fixed seeds are chosen among them.
pub(super) const FIRST_DRAWN_SEED: u64 = 10_000;
/// A namespace has so many copies, if the mesh has as many nodes.
pub(super) const COPIES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// The nodes at the start.
    pub(super) nodes: usize,
    /// Its nodes reach each other through a relay, and it gets a `load` before each event.
    pub(super) is_drawn: bool,
    zones: usize,
    /// Each second node has one shard, whatever the setup says.
    has_unequal_shards: bool,
    /// A key's Redis slot selects its partition.
    pub(super) has_slot_placement: bool,
    /// The namespace has `reads = leased`, which has no effect if it is strict, durable or linked.
    pub(super) has_leased_reads: bool,
}

impl Shape {
    /// Equal nodes in one zone.
    pub(super) const fn plain(nodes: usize) -> Self {
        Self {
            nodes,
            is_drawn: false,
            zones: 1,
            has_unequal_shards: false,
            has_slot_placement: false,
            has_leased_reads: false,
        }
    }

    pub(super) fn draw(seed: u64, setup: &Setup) -> Self {
        if seed < FIRST_DRAWN_SEED {
            return Self::plain(COPIES);
        }
        let mut random = Stream::new(seed, Purpose::Config, 2);
        // With a tier the data must exceed the memory of each node. More nodes would need too much data.
        let nodes = if setup.has_tier { COPIES } else { random.between(3, 9) as usize };
        let zones = random.pick(&[1, 3, 3]);
        let has_unequal_shards = setup.shards > 1 && random.chance(700);
        let (has_slot_placement, has_leased_reads) = (random.chance(500), random.chance(800));
        Self { nodes, is_drawn: true, zones, has_unequal_shards, has_slot_placement, has_leased_reads }
    }

    pub(super) fn zone_of(self, node: usize) -> String {
        format!("zone-{}", node % self.zones)
    }

    pub(super) fn shards_of(self, node: usize, setup: &Setup) -> u16 {
        if self.has_unequal_shards && node % 2 == 1 { 1 } else { setup.shards }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let zones = if self.zones == 1 { String::new() } else { format!(" in {} zones", self.zones) };
        let shards = if self.has_unequal_shards { ", unequal shards" } else { "" };
        let placement = if self.has_slot_placement { ", slot placement" } else { "" };
        let leases = if self.has_leased_reads { ", leased reads" } else { "" };
        write!(f, "{} nodes{zones}{shards}{placement}{leases}", self.nodes)
    }
}
