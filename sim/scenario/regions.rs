//! Draws the plan of mix F25: two or three linked meshes, their links, faults and operations.
//!
//! The plan's own `config` is the template of each mesh, and its `ops` run in each mesh's unlinked namespace.
//! `Regions::mesh_plan` derives the plan of one mesh, and `world::regions` runs them all.

pub mod merges;

use crate::rng::{self, Purpose, Stream};
use crate::scenario::config::{ClockOptions, Config, NamespaceConfig};
use crate::scenario::nemesis::{Fault, FaultKind};
use crate::scenario::{PLAN_VERSION, Plan, workload};
use meshwork_core::namespace::{Ack, SendMode};
use serde::{Deserialize, Serialize};

/// The names of the regions, by index.
pub const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// With this memory, no shard evicts.
pub const AMPLE_MEMORY: u64 = 16 << 20;
/// A fault of this length outlasts the 15 minutes of a tombstone, and its collection.
const LONG_MS: u64 = 17 * 60_000;
/// A string of this length needs four fragments.
const LONG_VALUE_BYTES: u32 = 100_000;
/// The length of a `Prelude`. The link then has a second to reach the disks before the faults begin.
pub const PRELUDE_MS: u64 = 3_800;
/// A write this long before a flush has ended, and one this long after it finds the flush on every node.
const FLUSH_ALONE_MS: u64 = 300;
/// The ids of a prelude's writes begin here, above those of other operations.
const PRELUDE_IDS: u32 = 10_000;
/// The keys of each kind that all regions write.
const SHARED_KEYS: u64 = 12;

/// The linked meshes of a plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Regions {
    /// One mesh for each region.
    pub meshes: Vec<Mesh>,
    /// The one-way delays in ms: of the links 0-1, 0-2 and 1-2.
    pub delays_ms: [u64; 3],
    /// The bandwidth between two regions in each direction; `None`: it has no limit.
    pub bytes_per_second: Option<u64>,
    /// The limit of each shard's backlog in bytes; `None`: the default.
    pub backlog_max: Option<u64>,
    /// What `Space::Pages` sends.
    pub pages_send: SendMode,
    /// `Space::Cache` evicts only the entries with an expiry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_volatile_cache: bool,
    /// What happens before the regions are linked; `None`: they are linked at their boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prelude: Option<Prelude>,
    /// The faults, by time since the chaos began.
    pub faults: Vec<RegionFault>,
    /// The clients' requests, by time since the chaos began.
    pub ops: Vec<RegionOp>,
}

/// The writes and flushes of regions that are not linked yet. Their times count from the boot, up to `PRELUDE_MS`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prelude {
    /// Writes without a TTL. They remove nothing, because an unlinked region may collect its tombstones.
    pub ops: Vec<RegionOp>,
    /// The flushes. No write comes within `FLUSH_ALONE_MS` of one.
    pub flushes: Vec<LocalFlush>,
}

/// A flush before the link.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalFlush {
    /// Milliseconds after the boot.
    pub at_ms: u64,
    /// The region.
    pub region: u8,
    /// The namespace.
    pub space: Space,
    /// The namespace is deleted and created again.
    pub is_deletion: bool,
}

/// The settings in which the meshes differ.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mesh {
    /// The shards of each node.
    pub shards: Vec<u16>,
    /// Partitions.
    pub partitions: u16,
    /// Copies. W is a majority of them, and R overlaps it.
    pub n: u8,
    /// Whether only Ready owners vote.
    pub strict: bool,
    /// Whether the nodes store their state.
    pub durable: bool,
    /// When a replica acknowledges a write.
    pub ack: Ack,
    /// How far all its clocks are ahead, ms.
    pub clock_ahead_ms: u64,
}

/// The namespaces of each mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Space {
    /// Not linked.
    Local,
    /// Sends values, and evicts.
    Cache,
    /// Sends values, and evicts nothing.
    Store,
    /// Sends no values.
    Pages,
}

impl Space {
    /// All, in the order of a mesh's `Config::spaces`.
    pub const ALL: [Self; 4] = [Self::Local, Self::Cache, Self::Store, Self::Pages];

    /// The namespace's name.
    pub fn name(self) -> &'static str {
        ["local", "cache", "store", "pages"][self as usize]
    }
}

/// A key of a namespace, by the kind of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Key {
    /// A string.
    Text(u32),
    /// A counter.
    Counter(u32),
    /// A set.
    Set(u32),
    /// A string with one plain write.
    Session(u32),
    /// A hash of counter fields. Its content is their total.
    Hash(u32),
}

/// One request of a client. It is not retried.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionOp {
    /// Names the value or member that it writes, and selects the node.
    pub id: u32,
    /// Milliseconds after the chaos began.
    pub at_ms: u64,
    /// The client's region.
    pub region: u8,
    /// The namespace.
    pub space: Space,
    /// The key.
    pub key: Key,
    /// The action.
    pub act: Act,
}

/// The action of a request. A TTL of 0 means none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Act {
    /// Reads.
    Get,
    /// Writes a string.
    Put {
        /// Bytes.
        size: u32,
        /// Expiry, ms.
        ttl_ms: u64,
    },
    /// Deletes.
    Delete,
    /// Gives a string this expiry, ms.
    Touch(u64),
    /// Writes a string, if it has the version that the region last read. It keeps its expiry.
    Replace,
    /// Deletes under that condition.
    Consume,
    /// Sets a counter to 0, if it is absent.
    Start,
    /// Adds 1 to a counter, or to a field.
    Increment,
    /// Adds the request's id to a set.
    Include,
    /// Removes this id from a set.
    Exclude(u32),
}

/// One fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionFault {
    /// Milliseconds after the chaos began.
    pub at_ms: u64,
    /// The duration.
    pub for_ms: u64,
    /// The region that it hits.
    pub region: u8,
    /// The kind of fault.
    pub kind: RegionFaultKind,
}

/// The kinds of faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionFaultKind {
    /// Nothing passes between the region and this one.
    Cut(u8),
    /// Nothing passes between the region and any other.
    CutOff,
    /// The region loses all its machines. At the end an operator links a new mesh under its name.
    Destroy,
    /// An administrator flushes a namespace.
    Flush(Space),
    /// A fault within the mesh. An isolated machine reaches no other region either.
    Local(FaultKind),
}

impl Regions {
    /// The one-way delay between two regions, ms.
    pub fn delay_ms(&self, one: u8, other: u8) -> u64 {
        self.delays_ms[usize::from(one + other - 1)]
    }

    /// The requests before and after the link.
    pub fn all_ops(&self) -> impl Iterator<Item = &RegionOp> {
        self.prelude.iter().flat_map(|prelude| &prelude.ops).chain(&self.ops)
    }

    /// The largest difference between the clocks of two regions, ms.
    pub fn clock_spread_ms(&self) -> u64 {
        let ahead = || self.meshes.iter().map(|mesh| mesh.clock_ahead_ms);
        ahead().max().unwrap_or(0) - ahead().min().unwrap_or(0)
    }

    /// A length of the chaos that includes all faults and operations.
    pub fn chaos_ms(&self) -> u64 {
        let ends = self.faults.iter().map(|fault| fault.at_ms + fault.for_ms);
        ends.chain(self.ops.iter().map(|op| op.at_ms)).max().unwrap_or(0) + 1_000
    }

    /// The faults within one region's mesh.
    pub fn local_faults(&self, region: u8) -> impl Iterator<Item = Fault> + '_ {
        self.faults.iter().filter(move |fault| fault.region == region).filter_map(|fault| match &fault.kind {
            RegionFaultKind::Local(kind) => {
                Some(Fault { at_ms: fault.at_ms, for_ms: fault.for_ms, kind: kind.clone() })
            }
            _ => None,
        })
    }

    /// The plan of one region's mesh. A mesh that `is_rebuilt` has other identities, and no faults of its own.
    pub fn mesh_plan(&self, plan: &Plan, region: u8, is_rebuilt: bool) -> Plan {
        let mesh = &self.meshes[usize::from(region)];
        let seed = rng::draw(plan.seed, Purpose::Regions, &[u64::MAX, region.into(), is_rebuilt.into()]);
        let (nodes, n, w) = (mesh.shards.len() as u16, mesh.n, mesh.n / 2 + 1);
        let is_volatile = |space| space == Space::Cache && self.has_volatile_cache;
        let space = |space: Space| NamespaceConfig {
            name: space.name().to_owned(),
            n,
            r: n + 1 - w,
            w,
            strict: mesh.strict,
            eviction: space != Space::Store && !is_volatile(space),
            volatile: is_volatile(space),
            ttl_default_ms: None,
            ack: mesh.ack,
        };
        let skews = &mut Stream::new(seed, Purpose::Regions, 0);
        let clock = |_| ClockOptions { skew_ms: skews.below(41) as i64 - 20, drift_ppm: 0, mono_ppm: 0 };
        let config = Config {
            nodes,
            shards: mesh.shards.clone(),
            partitions: mesh.partitions,
            n,
            bootstrap_expect: nodes,
            durable: mesh.durable,
            spaces: Space::ALL.map(space).into(),
            clocks: (0..nodes).map(clock).collect(),
            core: (0..nodes).collect(),
            ..plan.config.clone()
        };
        let (faults, ops) =
            if is_rebuilt { (Vec::new(), Vec::new()) } else { (self.local_faults(region).collect(), plan.ops.clone()) };
        Plan { version: PLAN_VERSION, note: String::new(), seed, config, faults, ops, regions: None }
    }

    /// Validates the regions of `plan`.
    ///
    /// # Errors
    /// A description of the first invalid part.
    pub fn check(&self, plan: &Plan) -> Result<(), String> {
        if !(2..=NAMES.len()).contains(&self.meshes.len()) || self.bytes_per_second == Some(0) {
            return Err("regions: give 2 or 3 meshes, and a bandwidth above 0".to_owned());
        }
        let count = self.meshes.len() as u8;
        let cut = self.faults.iter().filter_map(|fault| match fault.kind {
            RegionFaultKind::Cut(other) => Some(other),
            _ => None,
        });
        let hit = self.faults.iter().map(|fault| fault.region);
        let flushed = self.prelude.iter().flat_map(|prelude| &prelude.flushes).map(|flush| flush.region);
        if hit.chain(cut).chain(flushed).chain(self.all_ops().map(|op| op.region)).any(|region| region >= count) {
            return Err(format!("a fault or an operation names a region beyond the {count} there are"));
        }
        if self.faults.iter().filter(|fault| fault.kind == RegionFaultKind::Destroy).count() > 1 {
            return Err("regions: at most one fault may destroy a region".to_owned());
        }
        (0..count).try_for_each(|region| self.mesh_plan(plan, region, false).check())
    }
}

/// The plan of `seed`. It starts from the `config` that the seed has drawn for one mesh.
pub(crate) fn draw(seed: u64, mut config: Config) -> Plan {
    let stream = &mut Stream::new(seed, Purpose::Regions, 0);
    let busy_ms = stream.between(8_000, 30_000);
    let is_long = stream.chance(120);
    let clock_ahead_ms = match stream.below(100) {
        0..50 => 0,
        50..80 => stream.between(1, 400),
        80..99 => stream.pick(&[700, 3_000, 40_000]),
        _ => 3_600_000,
    };
    // Idle time costs the most, so long runs have few nodes.
    let is_small = is_long || clock_ahead_ms > LONG_MS;
    let count = if stream.chance(if is_small { 250 } else { 400 }) { 3 } else { 2 };
    let mut meshes: Vec<Mesh> = (0..count).map(|_| draw_mesh(stream, is_small)).collect();
    meshes[stream.below(count) as usize].clock_ahead_ms = clock_ahead_ms;

    config.spaces.truncate(1);
    (config.spaces[0].n, config.spaces[0].r, config.spaces[0].w) = (1, 1, 1);
    config.network = config.network.calm();
    (config.network.delay_us, config.network.tail_us) = (stream.between(50, 500), stream.between(10, 300));
    (config.zones, config.keys, config.chaos_ms) = (1, 3, busy_ms);
    (config.disks, config.replace_by_name, config.shuffle) = (true, false, false);
    config.memory = if stream.chance(250) { 512 << 10 } else { AMPLE_MEMORY };
    let local_ops = workload::draw(seed, &config);
    let local_ops = local_ops.iter().step_by(local_ops.len() / 15).cloned().collect();

    let mut faults = if stream.chance(150) && !is_long { Vec::new() } else { draw_faults(seed, &meshes, busy_ms) };
    let mut ops = draw_ops(seed, count, busy_ms, config.memory < AMPLE_MEMORY);
    if is_long {
        let fault = draw_long_fault(stream, &meshes, busy_ms);
        // All nodes but the isolated one may restart during it.
        meshes[usize::from(fault.region)].durable |= matches!(fault.kind, RegionFaultKind::Local(_));
        // Some requests come around the end of the fault.
        for op in ops.iter_mut().filter(|op| op.id % 8 == 0) {
            op.at_ms += fault.at_ms + fault.for_ms - busy_ms / 2;
        }
        faults.push(fault);
    }
    let prelude = draw_prelude(seed, count, &mut faults);
    ops.extend(merges::draw(seed, count, busy_ms, &faults));
    faults.sort_by_key(|fault| fault.at_ms);
    ops.sort_by_key(|op| op.at_ms);
    let mut regions = Regions {
        meshes,
        delays_ms: [(); 3].map(|()| stream.between(15, 150)),
        bytes_per_second: stream.chance(200).then(|| stream.pick(&[30_000, 100_000, 1_000_000])),
        backlog_max: stream.chance(300).then(|| stream.pick(&[700, 2_000, 6_000])),
        pages_send: if stream.chance(250) { SendMode::Deletes } else { SendMode::Invalidations },
        has_volatile_cache: false,
        prelude,
        faults,
        ops,
    };
    if config.memory == AMPLE_MEMORY && regions.bytes_per_second.is_none_or(|rate| rate >= u64::from(LONG_VALUE_BYTES))
    {
        lengthen_values(&mut regions.ops);
    }
    config.chaos_ms = regions.chaos_ms().max(busy_ms);
    let (note, faults) = (String::new(), Vec::new());
    Plan { version: PLAN_VERSION, note, seed, config, faults, ops: local_ops, regions: Some(regions) }
}

/// Makes some strings so long that they cross in fragments, and later writes pass them.
fn lengthen_values(ops: &mut [RegionOp]) {
    for op in ops.iter_mut().filter(|op| op.id % 16 == 5) {
        if let Act::Put { size, .. } = &mut op.act {
            *size = LONG_VALUE_BYTES;
        }
    }
}

/// Draws a prelude for three seeds of ten. In half of them the first fault of a flushed region moves to the start, so
/// that it meets the retirement of the flush timestamp.
fn draw_prelude(seed: u64, regions: u64, faults: &mut [RegionFault]) -> Option<Prelude> {
    let stream = &mut Stream::new(seed, Purpose::Regions, 3);
    if !stream.chance(300) {
        return None;
    }
    let linked = [Space::Cache, Space::Store, Space::Store];
    let flush = |nth: u64| LocalFlush {
        at_ms: 1_200 + nth * 3 * FLUSH_ALONE_MS,
        region: stream.below(regions) as u8,
        space: stream.pick(&linked),
        is_deletion: stream.chance(300),
    };
    let mut flushes: Vec<LocalFlush> = (0..3).map(flush).collect();
    flushes.truncate(stream.between(1, 3) as usize);
    let times = (0..PRELUDE_MS - FLUSH_ALONE_MS).step_by(25);
    let times = times.filter(|at_ms| flushes.iter().all(|flush| flush.at_ms.abs_diff(*at_ms) >= FLUSH_ALONE_MS));
    let write = |(id, at_ms)| {
        let (key, act) = match stream.below(4) {
            0 => (Key::Counter(stream.below(2) as u32), Act::Increment),
            1 | 2 => (Key::Set(stream.below(2) as u32), Act::Include),
            _ => (Key::Text(stream.below(SHARED_KEYS) as u32), Act::Put { size: 40, ttl_ms: 0 }),
        };
        RegionOp { id, at_ms, region: stream.below(regions) as u8, space: stream.pick(&linked), key, act }
    };
    let ops = (PRELUDE_IDS..).zip(times).map(write).collect();
    let first = faults.iter_mut().filter(|fault| fault.region == flushes[0].region).min_by_key(|fault| fault.at_ms);
    if let Some(fault) = first.filter(|_| stream.chance(500)) {
        fault.at_ms = fault.at_ms.min(stream.below(2_000));
    }
    Some(Prelude { ops, flushes })
}

fn draw_mesh(stream: &mut Stream, is_small: bool) -> Mesh {
    let nodes = stream.pick(if is_small { &[1u8, 1, 1, 2, 3, 3] } else { &[1, 2, 3, 3, 3, 4] });
    // A mesh without stored state forgets its regions when all its nodes are down at once.
    let durable = nodes < 3 || stream.chance(500);
    Mesh {
        shards: (0..nodes).map(|_| if !is_small && stream.chance(250) { 2 } else { 1 }).collect(),
        partitions: stream.pick(&[4, 8, 16]),
        n: stream.pick(&[1, 2, 3, 3, 3, 3]).min(nodes),
        strict: stream.chance(600),
        durable,
        ack: if durable && stream.chance(500) { Ack::Log } else { Ack::Mem },
        clock_ahead_ms: 0,
    }
}

/// Another region than `region`.
fn other_than(stream: &mut Stream, region: u8, count: u64) -> u8 {
    ((u64::from(region) + 1 + stream.below(count - 1)) % count) as u8
}

fn draw_faults(seed: u64, meshes: &[Mesh], busy_ms: u64) -> Vec<RegionFault> {
    let stream = &mut Stream::new(seed, Purpose::Regions, 1);
    let count = meshes.len() as u64;
    let mut faults = Vec::new();
    for _ in 0..stream.below(4) {
        let region = stream.below(count) as u8;
        let other = other_than(stream, region, count);
        let kind = if stream.chance(500) { RegionFaultKind::Cut(other) } else { RegionFaultKind::CutOff };
        let for_ms = stream.pick(&[1_000, 4_000, 12_000, 25_000, 45_000, 100_000]);
        faults.push(RegionFault { at_ms: stream.below(busy_ms), for_ms, region, kind });
    }
    for (region, mesh) in (0..).zip(meshes) {
        // The faults of one mesh follow each other, so that some node always knows its regions.
        let mut at_ms = stream.below(busy_ms);
        let count = stream.pick(&[0, 0, 0, 1, 1, 2, 3]);
        for _ in 0..count {
            let (kind, for_ms) = draw_local_fault(stream, mesh, count == 1);
            faults.push(RegionFault { at_ms, for_ms, region, kind: RegionFaultKind::Local(kind) });
            at_ms += for_ms + stream.between(1_000, 10_000).max(least_gap_ms(mesh));
        }
    }
    if stream.chance(200) {
        let kind = RegionFaultKind::Flush(stream.pick(&Space::ALL[1..]));
        faults.push(RegionFault { at_ms: stream.below(busy_ms), for_ms: 0, region: stream.below(count) as u8, kind });
    }
    if stream.chance(120) {
        let (at_ms, for_ms, region) = (stream.below(busy_ms), stream.between(2_000, 20_000), stream.below(count) as u8);
        faults.push(RegionFault { at_ms, for_ms, region, kind: RegionFaultKind::Destroy });
    }
    faults
}

/// A node without stored state learns it from a peer. That may take until the peer's old connection has timed out.
fn least_gap_ms(mesh: &Mesh) -> u64 {
    if mesh.durable { 0 } else { 11_000 }
}

fn draw_local_fault(stream: &mut Stream, mesh: &Mesh, is_alone: bool) -> (FaultKind, u64) {
    let nodes = mesh.shards.len() as u64;
    let machine = stream.below(nodes) as u16;
    let for_ms = stream.pick(&[300, 1_500, 5_000, 12_000]);
    match stream.below(12) {
        0..2 if nodes > 1 => {
            let each_ms = stream.pick(&[3_000, 8_000]).max(least_gap_ms(mesh));
            (FaultKind::Rolling { each_ms }, each_ms * nodes)
        }
        2 if mesh.durable => (FaultKind::CrashAll, for_ms),
        3 => (FaultKind::Pause { machine }, stream.pick(&[300, 5_000, 40_000])),
        4..6 if nodes > 1 => (FaultKind::Isolate { machine }, for_ms),
        6 if nodes > 1 => (FaultKind::Weight { machine, weight: stream.pick(&[10, 400]) }, 0),
        // Another node joins at the end. With a second fault, the transition could need `skip-dead`.
        7 | 9 if nodes > 2 && mesh.n > 1 && is_alone => (FaultKind::Remove { machine }, for_ms),
        8 if nodes > 2 => (FaultKind::Leave { machine }, 0),
        _ => (FaultKind::Crash { machine }, for_ms),
    }
}

/// A cut, or an isolated machine, for longer than tombstones are kept.
fn draw_long_fault(stream: &mut Stream, meshes: &[Mesh], busy_ms: u64) -> RegionFault {
    let count = meshes.len() as u64;
    let region = stream.below(count) as u8;
    let nodes = meshes[usize::from(region)].shards.len() as u64;
    let kind = match stream.below(4) {
        0..2 if nodes > 2 => RegionFaultKind::Local(FaultKind::Isolate { machine: stream.below(nodes) as u16 }),
        2 => RegionFaultKind::Cut(other_than(stream, region, count)),
        _ => RegionFaultKind::CutOff,
    };
    RegionFault { at_ms: stream.below(busy_ms * 3 / 4), for_ms: LONG_MS + busy_ms, region, kind }
}

fn draw_ops(seed: u64, regions: u64, busy_ms: u64, fills_memory: bool) -> Vec<RegionOp> {
    let stream = &mut Stream::new(seed, Purpose::Regions, 2);
    let count = stream.between(40, 240) as u32;
    let keys = stream.pick(&[3, SHARED_KEYS, SHARED_KEYS, 4 * SHARED_KEYS]);
    let typed_per_mille = stream.pick(&[0, 250, 250, 700]);
    let ttl_per_mille = stream.pick(&[0, 300]);
    let mut ops: Vec<RegionOp> = Vec::new();
    for id in 0..count {
        let region = stream.below(regions) as u8;
        let space =
            if stream.chance(50) { Space::Local } else { stream.pick(&[1, 1, 2, 2, 3].map(|at| Space::ALL[at])) };
        let ttl_ms = if stream.chance(ttl_per_mille) { stream.pick(&[200, 2_000, 15_000, 86_400_000]) } else { 0 };
        let (key, act) = if matches!(space, Space::Cache | Space::Store) && stream.chance(typed_per_mille) {
            draw_edit(stream, space, &ops)
        } else {
            let act = match stream.below(10) {
                0..2 => Act::Get,
                2..4 => Act::Delete,
                4 => Act::Touch(ttl_ms),
                _ => Act::Put { size: stream.between(16, 200) as u32, ttl_ms },
            };
            (Key::Text(stream.below(keys) as u32), act)
        };
        ops.push(RegionOp { id, at_ms: busy_ms * u64::from(id) / u64::from(count), region, space, key, act });
        // Some requests race with the one before.
        if let [.., before, last] = &mut ops[..]
            && stream.chance(150)
        {
            last.at_ms = before.at_ms;
        }
    }
    // One region writes more than its memory holds, and evicts entries that it has not sent.
    let (region, from_ms) = (stream.below(regions) as u8, stream.below(busy_ms));
    let fill = (0..if fills_memory { 90 } else { 0 }).map(|nth| RegionOp {
        id: count + nth,
        at_ms: from_ms + u64::from(nth) * 20,
        region,
        space: Space::Cache,
        key: Key::Text(1_000 + nth),
        act: Act::Put { size: 6_000, ttl_ms: 0 },
    });
    ops.extend(fill);
    ops
}

/// An edit of a counter or a set. Only those with the number 1 are deleted, so that the others have a known content.
fn draw_edit(stream: &mut Stream, space: Space, earlier: &[RegionOp]) -> (Key, Act) {
    let number = u32::from(stream.chance(300));
    let (counter, set) = (Key::Counter(number), Key::Set(number));
    let is_member = |op: &&RegionOp| (op.space, op.key, op.act) == (space, set, Act::Include);
    let members: Vec<u32> = earlier.iter().filter(is_member).map(|op| op.id).collect();
    match stream.below(10) {
        0..2 if number == 1 => (stream.pick(&[counter, set]), Act::Delete),
        0..4 => (counter, Act::Increment),
        4 if !members.is_empty() => (set, Act::Exclude(stream.pick(&members))),
        _ => (set, Act::Include),
    }
}
