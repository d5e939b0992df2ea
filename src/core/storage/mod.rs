//! The memtable of one shard: all of its entries in memory, under a hard byte limit (storage/README.md, "Eviction").
//!
//! Start at [`Memtable`]. Its parts:
//! - `memtable`: reads, puts and updates in place; `memtable::parts`: the entry points of its private parts
//! - `entries`: the records and their tables, which all parts borrow
//! - `record`: the format of an entry; `segments`: the log of records; `index`: finds a record by its hash
//! - `entries::prefetch`: overlaps the cache misses of a batch; `entries::scan`: entries for range transfer
//! - `memtable::overwrite`: the fast path of a put that keeps the form of its record
//! - `eviction`: frees memory, and pins writes against that; `quota`: namespaces and their memory limits
//! - `memtable::dead_bytes`: frees expired, overwritten and deleted bytes before an eviction
//! - `memtable::ceiling`: evicts below the limit while the process has too much resident memory
//! - `memtable::volatile`: evicts only the entries with an expiry
//! - `expiry`: drops expired entries; `flush`: voids flushed ones
//! - `unevictable`: the memory of namespaces without eviction; `garbage`: drops their dead entries early
//! - `large`: the trees of large collections, beside their records; `reclaim`: finds their dead elements
//! - `demotion`: moves cold values to the SSD tier; `stubs`: the records that they leave
//! - `ghosts` and `watermarks`: remember the versions of dropped entries; `actors`: process ids in 16 bits
//! - `changes`: records to store on disk; `tree`: Merkle trees for anti-entropy
//! - `exports`: changes to send to other regions; `sampling`: feeds the models that predict hit ratios
//!
//! Invariant: after every call the accounted bytes are within the limit. The exception is a new limit or reservation
//! that eviction cannot meet. The memtable reads no clock, so the caller checks [`Entry::is_live`]. It sends nothing,
//! and checks no watermarks.

mod actors;
mod changes;
mod demotion;
mod entries;
mod eviction;
mod expiry;
mod exports;
mod flush;
mod garbage;
mod ghosts;
mod index;
mod large;
mod memtable;
mod quota;
mod reclaim;
mod record;
mod sampling;
mod segments;
mod stubs;
#[cfg(test)]
mod tests;
mod tree;
mod unevictable;
mod watermarks;

pub use crate::{id::NamespaceSlot, merkle::Evicted, version::Watermarks};
pub(crate) use changes::Changed;
pub use entries::Entries;
pub(crate) use entries::marks::Mark;
pub(crate) use entries::prefetch::{PREFETCH_BATCH, Prefetched};
pub use entries::scan::Scanned;
pub(crate) use exports::{Export, ExportKind, ExportList};
pub(crate) use flush::{RetiredFlushes, is_flushed};
pub(crate) use garbage::CollectionWatermark;
pub(crate) use large::{LargeChange, Unstored};
pub use memtable::Memtable;
pub(crate) use reclaim::ReclaimRequest;
pub use record::NAMESPACE_SLOTS_MAX;
pub use segments::SHARD_BYTES_MAX;
pub(crate) use tree::{ALL_COPIES, Holding, LowTrees, TreeItem};

use crate::id::ShardId;
use crate::time::Wall;
use crate::value::{Entry, Version};

/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 1 << 10;
/// Longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 8 << 20;

/// A record may take at most 1/`RECORD_SHARE` of the limit.
pub(crate) const RECORD_SHARE: u64 = 4;

/// The settings of a memtable.
#[derive(Clone, Copy, Debug)]
pub struct MemtableConfig {
    /// The hard limit of this shard, in bytes. Below about 1 MiB the tables of 1,024 partitions take most of it.
    pub limit: u64,
    /// Partitions of the cluster, a power of two.
    pub partitions: u16,
    /// Shards of the node.
    pub shards: u16,
    /// This shard. It holds the partitions `p` with `p % shards == shard`.
    pub shard: ShardId,
    /// Seeds internal maps.
    pub seed: u64,
}

/// The result of looking up a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup<'a> {
    /// The held entry, which may be a tombstone or expired.
    Found(Entry<'a>),
    /// The entry of this version exists, but its value is only on the disk: see [`Memtable::stub`].
    Cold(Version),
    /// The entry of this version was evicted.
    Ghost(Version),
    /// The key is unknown, or was forgotten: see [`Watermarks`].
    Absent,
}

/// The result of reading a key. It has no conversion to an `Option`, because a cold value is no miss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalCopy<'a> {
    /// The held entry, which may be a tombstone or expired.
    Entry(Entry<'a>),
    /// The entry of this version exists, but its value cannot be read now.
    Cold(Version),
    /// There is no entry.
    Absent {
        /// Entries up to this version may have been evicted or collected.
        forgotten: Version,
    },
}

impl LocalCopy<'_> {
    /// The newest version that the copy holds or may have forgotten.
    #[inline]
    pub fn known_version(&self) -> Version {
        match *self {
            Self::Entry(Entry { version, .. }) | Self::Cold(version) | Self::Absent { forgotten: version } => version,
        }
    }
}

/// Whether an entry of a namespace without eviction may use the cache reserve (`unevictable`), and the reserve
/// above its quota (`quota`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reserve {
    /// It must leave the reserve free.
    #[default]
    Keep,
    /// It may use half of the reserve, because another owner has stored it already. So the owner that decides a write
    /// is the first to refuse it, and the client learns that nothing was written.
    Half,
    /// It may use the reserve, because a refusal would lose data that the mesh has accepted.
    Use,
}

/// How a put stores its entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// The entry cannot be evicted until [`Memtable::unpin`], or until it is replaced.
    pub pin: bool,
    /// Whether it may use the cache reserve.
    pub reserve: Reserve,
    /// The caller repeats a refused put, so the statistics do not count this refusal.
    pub is_first_try: bool,
}

impl PutOptions {
    /// The default options, with or without a pin.
    #[inline]
    pub fn pinned(pin: bool) -> Self {
        Self { pin, ..Self::default() }
    }
}

impl From<Reserve> for PutOptions {
    #[inline]
    fn from(reserve: Reserve) -> Self {
        Self { reserve, ..Self::default() }
    }
}

/// The result of a put. Only `Applied` leaves the entry in the memtable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Put {
    /// The memtable now holds this version, or did already.
    Applied {
        /// The handle for `unpin`, if a pin was requested.
        pin: Option<Pin>,
    },
    /// It holds or remembers a newer version, which now also covers the loser's expiry.
    Superseded {
        /// The newer version.
        version: Version,
        /// The `hold_until` of the newer entry after the join; `None` for a ghost.
        hold_until: Option<Wall>,
    },
    /// Eviction cannot free enough memory. Nothing changed, except that other entries may have been evicted.
    OutOfMemory(Full),
    /// The key or value exceeds its maximum, or the record exceeds a quarter of the limit. Nothing changed.
    TooLarge,
}

/// The limit that a put reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The shard's limit.
    Memory,
    /// The namespace's quota.
    Namespace,
    /// Either limit, with tombstones taking much of it.
    Tombstones,
    /// The share of the shard that one large collection may take.
    Collection,
    /// No limit: the put needs a value that is on the disk.
    Cold,
}

impl Full {
    /// The error message: which limit was reached, and what to do.
    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::Memory => "memory is full and nothing may be evicted",
            Self::Namespace => "the namespace has reached its memory_max, and nothing may be evicted",
            Self::Collection => {
                "the collection has reached three quarters of the memory of its shard, or its namespace's memory_max: \
                 remove elements, spread them over several keys, or raise the limit"
            }
            Self::Cold => "the old value is being read from the node's disk: retry",
            Self::Tombstones => {
                "the tombstones of deleted keys fill the memory, and stay until all nodes are up and in sync: \
                 run `meshwork check`, or raise memory.limit and the namespace's memory_max"
            }
        }
    }
}

/// Identifies a pinned write. Unpinning needs no lookup unless the record has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pin {
    handle: u32,
    generation: u32,
    hlc: u64,
}

/// Counters since the start, and current gauges. The same calls always give the same numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemtableStats {
    /// Values held now, expired ones too.
    pub entries: u64,
    /// Tombstones held now.
    pub tombstones: u64,
    /// Values among `entries` that are only on the disk.
    pub stubs: u64,
    /// Bytes of these values.
    pub stub_value_bytes: u64,
    /// The part of these bytes that is in the store.
    pub stub_store_bytes: u64,
    /// Ghosts held now.
    pub ghosts: u64,
    /// Bytes of segments, including their unused space.
    pub segment_bytes: u64,
    /// Bytes of the tables: index and segment descriptors.
    pub index_bytes: u64,
    /// Bytes of ghosts and their index.
    pub ghost_bytes: u64,
    /// Bytes of trees.
    pub tree_bytes: u64,
    /// Bytes of watermarks, interned actors and namespaces.
    pub table_bytes: u64,
    /// Bytes of tombstone records in evictable namespaces.
    pub tombstone_bytes: u64,
    /// Bytes of the tombstones of deletes in namespaces without eviction.
    pub held_tombstone_bytes: u64,
    /// Entries evicted.
    pub evictions: u64,
    /// Counters among them.
    pub counters_evicted: u64,
    /// Entries that expired, and were dropped or became tombstones.
    pub expired: u64,
    /// Tombstones dropped over quota.
    pub tombstones_dropped: u64,
    /// Times an eviction watermark rose.
    pub evicted_watermark_raised: u64,
    /// Times a tombstone watermark rose.
    pub tombstone_watermark_raised: u64,
    /// Puts and memory requests that were rejected as out of memory.
    pub out_of_memory: u64,
    /// Puts that overwrote in place.
    pub in_place: u64,
    /// Puts of keys that had a ghost.
    pub ghost_hits: u64,
    /// Segments cleaned.
    pub segments_cleaned: u64,
    /// Bytes of records that segment cleaning moved.
    pub moved_bytes: u64,
}
