//! Watches the resident memory of the process, and lowers the ceiling of a shard while it nears its bound.
//!
//! The bound is the formula of docs/operate/sizing.md, or less in a container that cannot hold that much. From a
//! threshold up to the bound, the ceiling falls linearly from the shard's limit to zero. It follows from the last
//! measurement alone, so a small excess that lasts evicts only a small share.
//!
//! The bound and the limits of the shards follow the limit of the cgroup, which may change while the node runs.
//!
//! Only anonymous memory counts, because the kernel can drop the pages of files. The watch is off unless the program
//! calls `bound_resident_memory`: the memory of a program that embeds a node is not the node's.

use crate::allocator;
use crate::config::{Config, HostMemory, MemoryLimit, SHARD_BYTES_MIN, STORE_BYTES};
use meshwork_core::{shard::Shard, time::Mono};
use std::{fs::File, os::unix::fs::FileExt, sync::OnceLock, time::Duration};

/// A busy shard measures this often. A measurement takes a few microseconds.
const MEASURE_EVERY: Duration = Duration::from_millis(10);
/// Each shard reads the limit of the cgroup this often.
const READ_HOST_EVERY: Duration = Duration::from_secs(1);
const WARN_EVERY: Duration = Duration::from_secs(600);
/// The process may take this percentage of `memory.limit` beside it, and `PROCESS_BYTES`.
const OVERHEAD_PERCENT: u64 = 15;
const PROCESS_BYTES: u64 = 32 << 20;
/// The threshold is below the bound by the percentage above, and by this many bytes.
const SLOPE_BYTES: u64 = 8 << 20;
/// The bound leaves 1/`HOST_SHARE` of the container to sockets and the pages of files.
const HOST_SHARE: u64 = 16;

static SIZING: OnceLock<Sizing> = OnceLock::new();

/// Declares that this process runs only the node of `config`. The node then also evicts by the resident memory of the
/// process, and a small node returns freed memory sooner. Call it before the node starts.
pub fn bound_resident_memory(config: &Config) {
    #[cfg(feature = "mimalloc")]
    crate::purge_delay::fit_to(config.memory.bytes());
    SIZING.get_or_init(|| {
        let (host, has_store) = (HostMemory::usable(), config.node.data_dir.is_some());
        let (first_host, shards) = (host.read(), u64::from(config.node.shards.max(1)));
        Sizing { setting: config.memory, first_limit: config.memory.bytes(), first_host, has_store, shards, host }
    });
}

/// The inputs of the node's limit and bound.
#[derive(Debug)]
struct Sizing {
    setting: MemoryLimit,
    /// The limit at the start, and the memory that the process could use then.
    first_limit: u64,
    first_host: Option<u64>,
    has_store: bool,
    shards: u64,
    host: HostMemory,
}

impl Sizing {
    /// The limit of the node while its process may use `host` bytes. It follows the setting as far as the formula fits.
    fn limit(&self, host: u64) -> u64 {
        let beside = PROCESS_BYTES + if self.has_store { STORE_BYTES } else { 0 };
        let fitting = host.saturating_sub(beside) / (100 + OVERHEAD_PERCENT) * 100;
        // The operator has accepted the first limit with the first amount of memory.
        let least = if Some(host) >= self.first_host { self.first_limit } else { self.shards * SHARD_BYTES_MIN };
        self.setting.bytes_of(|| host).min(fitting).max(least)
    }
}

/// Two levels of the anonymous memory of the process, in bytes.
#[derive(Clone, Copy, Debug)]
struct ResidentBound {
    threshold: u64,
    bound: u64,
}

impl ResidentBound {
    fn new(limit: u64, has_store: bool, host: Option<u64>) -> Self {
        let overhead = limit / 100 * OVERHEAD_PERCENT;
        let formula = limit.saturating_add(overhead + PROCESS_BYTES + if has_store { STORE_BYTES } else { 0 });
        let bound = host.map_or(formula, |host| formula.min(host - host / HOST_SHARE));
        Self { threshold: bound.saturating_sub(overhead + SLOPE_BYTES), bound }
    }

    /// The ceiling of a shard with a limit of `memory`; `None` up to the threshold.
    fn ceiling(self, resident: u64, memory: u64) -> Option<u64> {
        let (left, range) = (self.bound.saturating_sub(resident), (self.bound - self.threshold).max(1));
        let ceiling = u128::from(memory) * u128::from(left) / u128::from(range);
        (resident > self.threshold).then(|| u64::try_from(ceiling).unwrap_or(memory))
    }
}

/// The watch of one shard.
pub(super) struct ResidentWatch {
    sizing: &'static Sizing,
    /// The memory that the process may use, by the last reading.
    host: Option<u64>,
    read_host_at: Mono,
    bound: ResidentBound,
    statm: File,
    /// The limit of the shard, and the limit that it should have.
    memory: u64,
    wanted: u64,
    measure_at: Mono,
    /// `None`: another shard warns for the node.
    warn_at: Option<Mono>,
}

impl ResidentWatch {
    /// `None`: the process has no bound, or the system has no `/proc`.
    pub(super) fn new(shard: u16, memory: u64) -> Option<Self> {
        let (sizing, statm) = (SIZING.get()?, File::open("/proc/self/statm").ok()?);
        Some(Self {
            sizing,
            host: sizing.first_host,
            read_host_at: Mono::default(),
            bound: ResidentBound::new(sizing.first_limit, sizing.has_store, sizing.first_host),
            statm,
            memory,
            wanted: memory,
            measure_at: Mono::default(),
            warn_at: (shard == 0).then(Mono::default),
        })
    }

    /// Whether `measure` is due.
    #[inline]
    pub(super) fn is_due(&self, now: Mono) -> bool {
        self.measure_at <= now
    }

    /// Derives the bound and the wanted limit again, if the limit of the cgroup has changed.
    fn follow_host(&mut self) {
        let Some(host) = self.sizing.host.read().filter(|host| Some(*host) != self.host) else { return };
        let limit = self.sizing.limit(host);
        (self.host, self.wanted) = (Some(host), limit / self.sizing.shards);
        self.bound = ResidentBound::new(limit, self.sizing.has_store, self.host);
        if self.warn_at.is_some() {
            tracing::info!(cgroup_mib = host >> 20, limit_mib = limit >> 20, "the limit of the cgroup has changed");
        }
    }

    /// Measures the process, and sets the shard's limit and ceiling.
    pub(super) fn measure(&mut self, now: Mono, shard: &mut Shard) {
        self.measure_at = now + MEASURE_EVERY;
        if self.read_host_at <= now {
            self.read_host_at = now + READ_HOST_EVERY;
            self.follow_host();
        }
        if self.memory != self.wanted {
            self.memory = shard.approach_memory_limit(self.wanted);
        }
        let resident = anonymous_bytes(&self.statm).unwrap_or(0);
        let ceiling = self.bound.ceiling(resident, self.memory);
        shard.set_memory_ceiling(ceiling);
        let Some(ceiling) = ceiling else { return };
        allocator::begin_releasing();
        if ceiling < self.memory / 2 && self.warn_at.is_some_and(|at| at <= now) {
            self.warn_at = Some(now + WARN_EVERY);
            tracing::warn!(
                resident_mib = resident >> 20,
                bound_mib = self.bound.bound >> 20,
                "the cache keeps less than half of memory.limit, because the process is near its memory bound: \
                 if this repeats, give the node more memory"
            );
        }
    }
}

/// The resident pages that belong to no file, in bytes.
fn anonymous_bytes(statm: &File) -> Option<u64> {
    let mut text = [0; 160];
    let length = statm.read_at(&mut text, 0).ok()?;
    let mut pages = std::str::from_utf8(&text[..length]).ok()?.split(' ').skip(1).map(str::parse::<u64>);
    let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(resident.saturating_sub(of_files) * allocator::page_bytes() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_ceiling_falls_from_the_limit_to_zero_at_the_bound_of_the_formula() {
        let bound = ResidentBound::new(400 * MIB, false, Some(64 << 30));
        let ceilings = [400, 424, 458, 492, 900].map(|mib| bound.ceiling(mib * MIB, 100 * MIB));
        assert_eq!(ceilings, [None, None, Some(50 * MIB), Some(0), Some(0)]);
        assert_eq!(ResidentBound::new(400 * MIB, true, None).bound, 620 * MIB);
    }

    #[test]
    fn a_small_container_lowers_the_bound_but_not_below_a_full_cache() {
        let bound = ResidentBound::new(384 * MIB, true, Some(512 * MIB));
        assert_eq!((bound.bound, bound.ceiling(400 * MIB, 384 * MIB)), (480 * MIB, None));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn each_measurement_reads_the_open_file_again() {
        let statm = File::open("/proc/self/statm").unwrap();
        assert!(anonymous_bytes(&statm).is_some());
        let block = std::hint::black_box(vec![1u8; 32 << 20]);
        assert!(anonymous_bytes(&statm).unwrap() > block.len() as u64 / 2);
    }
}
