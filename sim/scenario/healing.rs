//! Draws mix F27: a mesh with self-healing, and the losses that it meets one after the other.

use crate::rng::{Purpose, Stream};
use crate::scenario::config::{ClockOptions, Config, NamespaceConfig, Network};
use meshwork_core::namespace::Ack;
use serde::{Deserialize, Serialize};

/// An absence after which the others may have collected tombstones, ms.
const LONG_ABSENCE_MS: u64 = 19 * 60_000;

/// The settings of self-healing, and the steps of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Healing {
    /// The machines that run at first. The others are idle.
    pub members: u16,
    /// `cluster.replace_after`, ms.
    pub replace_after_ms: Option<u64>,
    /// `cluster.remove_after`, ms.
    pub remove_after_ms: Option<u64>,
    /// Nodes without a majority refuse requests.
    pub fences: bool,
    /// Each step begins when the mesh has healed from the one before.
    pub steps: Vec<Loss>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// It is killed.
    Kill,
    /// It stops gracefully.
    Stop,
    /// It leaves the layout, and then stops.
    Leave,
}

/// One step. `nth` counts the running machines, from the one that has run longest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Loss {
    /// The oldest machine ends. After `gap_ms` another one starts, with a new name and an empty disk.
    Replace { ending: Ending, gap_ms: u64 },
    /// `count` nodes restart at once under their names, on other machines if they `move`. Another one may be dead.
    Restart { nth: u16, count: u16, moves: bool, is_one_dead: bool },
    /// `count` machines are cut off for `for_ms`, and `spares` new ones start beside the others. The first of them
    /// crashes `crash_ms` after the cut has ended.
    Cut { nth: u16, count: u16, is_one_zone: bool, for_ms: u64, spares: u16, crash_ms: Option<u64> },
    /// Machines start or leave, all at once, until `to` of them run. One that stays is cut off for `absent_ms`.
    Resize { to: u16, absent_ms: Option<u64> },
    /// The oldest machine is killed, and `mishap` meets its replacement at `moment`. `is_full`: the namespace without
    /// eviction has filled a node's memory before.
    Disturb { mishap: Mishap, moment: Moment, is_full: bool },
}

/// A second fault during a replacement. The *heir* is the new node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mishap {
    /// The heir is killed, and another machine starts.
    HeirDies,
    /// The heir crashes, and starts again.
    HeirRestarts,
    /// The heir's disk is full, and another machine starts.
    HeirDiskFull,
    /// The heir has half the memory, writes fill the mesh, and another machine starts.
    HeirMemoryFull,
    /// Another member is killed, and another machine starts. Only five copies are sure to survive that.
    MemberDies,
    /// Another member restarts. All its data is on its disk.
    MemberRestarts,
    /// Another member is cut off for 20 s.
    MemberCutOff,
    /// The disk of another member is full.
    MemberDiskFull,
    /// Writes fill the memory of a node.
    MemoryFills,
}

/// A moment of a replacement, as the heir sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Moment {
    /// It waits as a spare.
    Waiting,
    /// It knows the layout that has it.
    Proposed,
    /// It copies its partitions.
    Moving,
    /// It reads by that layout.
    Reading,
}

/// Gives `config` 3 to 9 members, idle machines, two namespaces with majority quorums, and its steps.
pub(crate) fn configure(seed: u64, config: Config) -> Config {
    let stream = &mut Stream::new(seed, Purpose::Healing, 0);
    let n = stream.pick(&[3u8, 3, 3, 3, 3, 5]);
    let scenario = stream.below(20);
    let members = match scenario {
        0 => 6,
        1 => u16::from(n),
        _ => stream.between(n.into(), 7) as u16,
    };
    let replace_after_ms = stream.chance(750).then(|| stream.between(4_000, 12_000));
    let remove_after_ms = (replace_after_ms.is_none() || stream.chance(800)).then(|| stream.between(12_000, 25_000));
    let steps = match scenario {
        0 => (0..12).map(|_| replacement(stream)).collect(),
        1 => [9, u16::from(n) + 1].map(|to| Loss::Resize { to, absent_ms: None }).to_vec(),
        _ => (0..stream.between(1, 3)).map(|_| loss(stream, members, n)).collect(),
    };
    let (nodes, disks) = (if scenario == 1 { 9 } else { members + 3 }, stream.chance(600));
    let space = |at: u8, stream: &mut Stream| NamespaceConfig {
        name: format!("s{at}"),
        n,
        r: n / 2 + 1,
        w: n / 2 + 1,
        strict: stream.chance(400),
        eviction: at == 0,
        volatile: false,
        ttl_default_ms: None,
        ack: if disks { stream.pick(&[Ack::Mem, Ack::Log, Ack::Fsync]) } else { Ack::Mem },
    };
    let config = Config {
        nodes,
        zones: stream.pick(&[1, 3, 3]),
        shards: (0..nodes).map(|_| stream.pick(&[1, 1, 1, 2])).collect(),
        partitions: 16,
        n,
        bootstrap_expect: members,
        disks,
        durable: disks,
        replace_by_name: !disks,
        memory: 16 << 20,
        spaces: vec![space(0, stream), space(1, stream)],
        network: Network { loss_ppm: stream.pick(&[0, 0, 10_000]), ..config.network.calm() },
        clocks: vec![ClockOptions { skew_ms: 0, drift_ppm: 0, mono_ppm: 0 }; nodes.into()],
        keys: stream.pick(&[20, 100]),
        view_delay_us: config.view_delay_us.min(5_000),
        core: (0..nodes).collect(),
        healing: Some(Healing { members, replace_after_ms, remove_after_ms, fences: stream.chance(500), steps }),
        ..config
    };
    if seed % 4 == 3 { with_mishap(stream, config) } else { config }
}

/// Changes `config` to one replacement with a second fault, among nodes of equal size.
fn with_mishap(stream: &mut Stream, mut config: Config) -> Config {
    let mishaps = [
        Mishap::HeirDies,
        Mishap::HeirRestarts,
        Mishap::HeirDiskFull,
        Mishap::HeirMemoryFull,
        if config.n >= 5 { Mishap::MemberDies } else { Mishap::HeirDies },
        Mishap::MemberRestarts,
        Mishap::MemberCutOff,
        Mishap::MemberDiskFull,
        Mishap::MemoryFills,
    ];
    let mishap = stream.pick(&mishaps);
    let moment = stream.pick(&[Moment::Waiting, Moment::Proposed, Moment::Moving, Moment::Reading]);
    let is_full = stream.chance(400);
    if matches!(mishap, Mishap::HeirDiskFull | Mishap::MemberDiskFull | Mishap::MemberRestarts) {
        (config.disks, config.durable, config.replace_by_name) = (true, true, false);
        config.spaces.iter_mut().for_each(|space| space.ack = stream.pick(&[Ack::Log, Ack::Fsync]));
    }
    if is_full || matches!(mishap, Mishap::HeirMemoryFull | Mishap::MemoryFills) {
        // An heir in another zone would move partitions to members that are full.
        (config.memory, config.zones) = (2 << 20, 1);
        config.shards.fill(1);
    }
    if mishap == Mishap::MemberRestarts {
        // A member that gains partitions counts as complete again only once it has them all.
        config.zones = 1;
    }
    let healing = config.healing.take().map(|healing| Healing {
        replace_after_ms: Some(stream.between(4_000, 20_000)),
        remove_after_ms: None,
        steps: vec![Loss::Disturb { mishap, moment, is_full }],
        ..healing
    });
    Config { healing, ..config }
}

fn replacement(stream: &mut Stream) -> Loss {
    let ending = stream.pick(&[Ending::Kill, Ending::Kill, Ending::Stop, Ending::Leave]);
    Loss::Replace { ending, gap_ms: stream.pick(&[0, 1_000, 6_000, 30_000]) }
}

fn loss(stream: &mut Stream, members: u16, n: u8) -> Loss {
    let nth = stream.below(members.into()) as u16;
    let absence_ms =
        |stream: &mut Stream| if stream.chance(30) { LONG_ABSENCE_MS } else { stream.between(8_000, 50_000) };
    match stream.below(10) {
        0..2 => replacement(stream),
        2..4 => {
            let is_one_dead = stream.chance(500);
            let count = if is_one_dead { 1 } else { stream.between(1, 2) as u16 };
            Loss::Restart { nth, count, moves: stream.chance(500), is_one_dead }
        }
        4..8 => Loss::Cut {
            nth,
            count: stream.pick(&[1, 1, 2, 2, members / 2]),
            is_one_zone: stream.chance(700),
            for_ms: absence_ms(stream),
            spares: stream.below(3) as u16,
            crash_ms: stream.chance(300).then(|| stream.below(6_000)),
        },
        _ => Loss::Resize {
            to: stream.between(n.into(), u64::from(members) + 2) as u16,
            absent_ms: stream.chance(700).then(|| absence_ms(stream).max(35_000)),
        },
    }
}
