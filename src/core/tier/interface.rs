//! The interface between a shard and the driver of its SSD tier (tier/README.md).
//!
//! Each shard has a *ring file*: an endless log of which the driver keeps the last `TierConfig::capacity` bytes. A
//! *position* is a byte offset in that log. The core assigns positions, and records follow each other without gaps.
//!
//! The driver's duties:
//! - It never blocks the shard, and answers each load exactly once, however late.
//! - It returns a record only with the bytes that were appended at that position. Its trailer proves that.
//! - It also serves records that it has not written yet.

/// Bytes behind each record that belong to the driver, for a checksum or an authentication tag.
pub const TRAILER_BYTES: u64 = 16;
/// Positions are multiples of this.
pub const ALIGNMENT: u64 = 16;
/// Smaller values stay in memory by default, because their stubs would free too little.
pub const VALUE_BYTES_MIN: u32 = 512;

/// The bytes of the ring file that a record of `length` bytes takes, with its trailer and padding.
pub fn extent(length: usize) -> u64 {
    (length as u64 + TRAILER_BYTES).next_multiple_of(ALIGNMENT)
}

/// The most bytes that a shard with this memory limit appends beyond `TierEvent::Written`. The shard reserves them for
/// the driver's write buffers. Beyond them it evicts. From half of them on it slows down, so the driver's blocks should
/// be at most a quarter.
pub fn buffer_bytes(memory: u64) -> u64 {
    (memory / 32).clamp(4 << 10, 8 << 20)
}

/// The settings of one shard's tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierConfig {
    /// Bytes of the ring file.
    pub capacity: u64,
    /// The position of the first new record, a multiple of [`ALIGNMENT`]: 0, or the end of an earlier process's log.
    pub head: u64,
    /// Bytes that may be appended in a day. The shard starts with one day's budget.
    pub write_per_day: u64,
    /// Smaller values stay in memory. At least 8.
    pub value_min: u32,
}

/// A record in the ring file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Where it starts.
    pub position: u64,
    /// Its bytes, without the trailer.
    pub length: u32,
}

/// Where a cold value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source<'a> {
    /// In the ring file.
    Ring(Place),
    /// In the store, as the value of a `StoreWrite` with this key. That write was confirmed, or restored.
    Store(&'a [u8]),
}

/// An output of the shard: see `ShardOutbox::tier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierCommand<'a> {
    /// Appends a record. The next one starts [`extent`] bytes later.
    Append {
        /// Where it starts.
        position: u64,
        /// Its bytes.
        record: &'a [u8],
    },
    /// The record that was just appended is the newest directory. Once the ring file is on the disk up to its end, the
    /// driver remembers it for the next process (`Shard::restore_directory`).
    Directory(Place),
    /// Reads a record.
    Load {
        /// Names the answer.
        id: u64,
        /// The record.
        source: Source<'a>,
        /// No client waits: repair or range transfer needs the value.
        is_background: bool,
    },
}

/// An input of the shard: see `ShardInput::Tier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierEvent<'a> {
    /// The driver's buffers hold nothing below this position any more. That also follows a failed write, whose
    /// records are then lost.
    Written {
        /// The position.
        through: u64,
    },
    /// A load has succeeded.
    Loaded {
        /// Of the load.
        id: u64,
        /// The bytes of the `Append` or `StoreWrite`.
        record: &'a [u8],
    },
    /// A load has failed.
    LoadFailed {
        /// Of the load.
        id: u64,
        /// The record is overwritten, damaged or missing. Otherwise a later load may succeed.
        is_lost: bool,
    },
    /// The ring file stopped or resumed taking records, because of I/O errors. Positions continue where they were.
    Writable(bool),
}

/// Counts the values that were evicted although the tier is open, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SkippedValues {
    /// The write budget was used up.
    pub over_budget: u64,
    /// The bytes of the ring file that those would have taken.
    pub over_budget_bytes: u64,
    /// They were smaller than `TierConfig::value_min`.
    pub too_small: u64,
    /// The bytes of memory that those took.
    pub too_small_bytes: u64,
    /// They did not fit the write buffer or the ring file.
    pub too_large: u64,
    /// The write buffer was full, or the store had not confirmed them.
    pub disk_behind: u64,
}

/// Counters since the start, and gauges, of one shard's tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierStats {
    /// Entries whose value is only on the disk now.
    pub cold_entries: u64,
    /// Bytes of their values.
    pub cold_bytes: u64,
    /// The part of these bytes that is in the store, and not in the ring file.
    pub cold_store_bytes: u64,
    /// Values that left memory for the disk.
    pub demotions: u64,
    /// Bytes of the keys and values that were appended to the ring file.
    pub demoted_bytes: u64,
    /// Bytes of the ring file that were used, with trailers and directories.
    pub appended_bytes: u64,
    /// Bytes that the write budget has left.
    pub budget_left: u64,
    /// Values that were evicted, because the write budget was used up or the disk was behind.
    pub demotions_skipped: u64,
    /// The reasons for them, and the evicted values that were too small.
    pub skipped: SkippedValues,
    /// Reads of clients that this shard answered with a value from the disk.
    pub hits: u64,
    /// Loads that were started.
    pub loads: u64,
    /// Loads that brought their value back into memory.
    pub promotions: u64,
    /// Loads that failed.
    pub load_failures: u64,
    /// Requests that stopped waiting for a load, or found too many loads under way.
    pub load_timeouts: u64,
    /// Stubs of an earlier process that a peer has confirmed.
    pub restored: u64,
}
