//! The limits and timeouts of the protocol, with compile-time checks that they fit together.
//!
//! These are safety margins, or must be equal on all nodes. Settings that an operator may change are in `config`.

use std::time::Duration;

/// Longest key, bytes.
pub const KEY_BYTES_MAX: usize = 1024;
/// Longest value unless the namespace says otherwise, bytes.
pub const VALUE_BYTES_DEFAULT: u32 = 1 << 20;
/// Longest value that a namespace may allow, bytes.
pub const VALUE_BYTES_MAX: u32 = 8 << 20;
/// Longest namespace name, bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// The first bits of a hash that the cursor of a Redis scan keeps. A page ends only where they change.
pub const CURSOR_BITS: u32 = 31;
/// Longest frame, bytes: the longest value and key with room for the envelope.
pub const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + 64 * 1024;
/// The timers of locks, intents and relays fire up to this much early, so that one pass serves many of them.
pub(crate) const TIMER_SLACK: Duration = Duration::from_millis(4);
/// Longest gossip packet, bytes: the first QUIC datagram of a connection holds 1,162.
pub const GOSSIP_BYTES_MAX: usize = 1100;
/// Most copies of a key (N): vote sets are fixed arrays of this size.
pub const COPIES_MAX: usize = 8;
/// The most regions that a mesh links to.
pub const REGIONS_MAX: usize = 7;
/// The longest name of a region or cluster.
pub(crate) const REGION_NAME_BYTES_MAX: usize = 64;
/// Most namespaces: their dense slot is a `u16`, their watermarks cost 32 bytes a partition.
pub const NAMESPACES_MAX: usize = 1024;
/// Most namespaces after a merge: nodes that cannot reach each other may each create up to `NAMESPACES_MAX`.
pub const NAMESPACES_JOINED_MAX: usize = 2 * NAMESPACES_MAX;
/// Most shards of a node: its UDP port range.
pub const SHARDS_MAX: u16 = 64;
/// The stack of a shard's thread. The Lua scripts of the Redis port need this much.
pub const SHARD_STACK_BYTES: usize = 8 << 20;
/// Most partitions of a cluster.
pub const PARTITIONS_MAX: u16 = 1 << 14;

/// A message with a clock further ahead is refused, and changes no clock.
pub const CLOCK_OFFSET_MAX: Duration = Duration::from_millis(500);
/// A node with a clock further ahead of its peers' stops coordinating.
pub const CLOCK_FENCE: Duration = Duration::from_millis(200);
/// A wall clock that moves further than this against the monotonic clock has jumped.
pub const CLOCK_JUMP: Duration = Duration::from_millis(100);
/// A peer message with a clock further behind is refused: it could bring back data after its tombstone is gone.
pub const MESSAGE_AGE_MAX: Duration = Duration::from_secs(30);

/// Total time for a read at the coordinator, unless a bulk value is arriving for it.
pub const READ_TIMEOUT: Duration = Duration::from_millis(250);
/// Total time for a write at the coordinator, unless its value still moves. No plain write is acknowledged with an
/// older version.
pub const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// Longest deadline that a request may ask for.
pub const DEADLINE_MAX: Duration = Duration::from_secs(30);
/// Soft timeout of a read: the coordinator then asks the next owner, even without hedge budget.
pub const READ_SOFT_TIMEOUT: Duration = Duration::from_millis(60);
/// Soft timeout of a sloppy write: the coordinator then asks fallbacks.
pub const WRITE_SOFT_TIMEOUT: Duration = Duration::from_millis(120);
/// A grantor's promise to the holder of a read lease lasts this long. A write waits that long for a dead holder.
pub const LEASE: Duration = Duration::from_millis(100);
/// The most by which the monotonic time of a read may lag. The margin of a read lease covers it.
pub const READ_CLOCK_LAG_MAX: Duration = Duration::from_millis(9);
/// A holder renews its leases this often.
pub const LEASE_RENEWAL: Duration = Duration::from_millis(40);
/// Earliest hedge of a read.
pub const HEDGE_AFTER_MIN: Duration = Duration::from_millis(1);
/// Hedges per hundred reads.
pub const HEDGE_PERCENT_MAX: u64 = 5;
/// Re-stamps of one write after `Superseded`.
pub const RESTAMPS_MAX: u8 = 2;

/// Flow control counts a value of at least this many bytes. The limits on requests in flight bound smaller ones.
pub const METERED_BYTES_MIN: usize = 1 << 10;
/// A value of at least this many bytes takes the bulk stream of a link, which small messages pass.
pub const BULK_BYTES_MIN: usize = 64 << 10;
/// The longest wait of a write for its send windows. It is refused after that.
pub const SEND_WAIT_MAX: Duration = Duration::from_secs(5);
/// A bulk value or a backlog counts as arriving for this long after its last bytes.
pub const BULK_SILENCE_MAX: Duration = Duration::from_millis(200);

/// The time that is planned for `bytes` to cross a link of unknown speed: 1 ms for each KiB.
#[inline]
pub fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 >> 10)
}

/// Default rate limit of range transfer into one node, bytes per second (`node.transfer_rate`).
pub const TRANSFER_BYTES_PER_SECOND: u64 = 16 << 20;
/// Approximate size of one part of a range transfer, bytes. A larger entry travels alone.
pub const TRANSFER_PART_BYTES: usize = 64 << 10;

/// At this age a hint is dropped, and its target rejects it.
pub const HINT_AGE_MAX: Duration = Duration::from_secs(600);
/// A target must have been up this long before its hints are replayed. The wait doubles after each flap.
pub const HINT_WAIT_MIN: Duration = Duration::from_secs(10);
/// The longest such wait. It is reset once the target has been up this long.
pub const HINT_WAIT_MAX: Duration = Duration::from_secs(300);
/// Hints in flight to one target: a returning node has clients to serve.
pub const HINTS_IN_FLIGHT: usize = 32;
/// Bytes of hints in flight to one target; one larger hint travels alone.
pub const HINT_BYTES_IN_FLIGHT: u64 = 256 << 10;
/// Rate limit of read repair in one shard, bytes per second, so that it does not slow down other requests.
pub const READ_REPAIR_BYTES_PER_SECOND: u64 = 4 << 20;
/// Burst size of read repair, bytes.
pub const READ_REPAIR_BYTES_SAVED: u64 = 1 << 20;
/// Entries that expire within this time get no read repair: every replica drops them at the same time.
pub const REPAIR_ENDS_WITHIN: Duration = Duration::from_secs(30);
/// Most bytes of hints for one target.
pub const HINT_BYTES_MAX: u64 = 64 << 20;
/// A tombstone is kept at least this long.
pub const TOMBSTONE_AGE_MIN: Duration = Duration::from_secs(900);
/// In a linked namespace, a tombstone is kept at least this long before an early collection.
pub const LINKED_GARBAGE_AGE_MIN: Duration = Duration::from_secs(50);
/// How often a node with a disk stores and gossips a new life stamp. Peers detect an old copy of a disk by its stamp.
pub const LIFE_STAMP_EVERY: Duration = Duration::from_secs(240);
/// Minimum age of a stored tombstone before its owner agrees to drop it.
pub const STORED_CONSENT_AGE: Duration = Duration::from_secs(600);
/// After this time a copy that could not resync votes in sloppy requests (default of `warming_max`).
pub const WARMING_MAX: Duration = Duration::from_secs(600);
/// Every replica drops an entry this long after its expiry.
pub const EXPIRY_GRACE: Duration = Duration::from_secs(60);

/// A node is forgotten this long after its removal. If it returns later, it joins as a new node.
pub const REMOVED_FOR: Duration = Duration::from_secs(7 * 24 * 3600);
/// `REMOVED_FOR` while the role map is more than half full, as after thousands of restarts without a disk.
pub const REMOVED_FOR_IF_MANY: Duration = Duration::from_secs(3600);

/// Anti-entropy does not repair entries that all replicas drop within this time.
pub const REPAIR_END_MARGIN: Duration = Duration::from_secs(30);
/// Time between two comparisons with a peer, ± 20 %.
pub const EXCHANGE_EVERY: Duration = Duration::from_secs(10);
/// Most leaves that one answer lists.
pub const EXCHANGE_LEAVES_MAX: usize = 64;
/// Most bytes of keys, or of entries, in one step of a comparison.
pub const EXCHANGE_BYTES_MAX: usize = 1 << 20;
/// Default for the bytes of repair that a node may send or request a second (`node.transfer_rate`).
pub const REPAIR_BYTES_PER_SECOND: u64 = TRANSFER_BYTES_PER_SECOND;

/// Requests in flight that a shard admits from one caller's link.
pub const IN_FLIGHT_PER_LINK: usize = 4096;
/// Requests in flight that a shard admits in all.
pub const IN_FLIGHT_PER_SHARD: usize = 65_536;
/// Latest expiry, milliseconds since 1970: 2500-01-01. A later one is a unit error of the caller.
pub const EXPIRES_MS_MAX: u64 = 16_725_225_600_000;

// Two unfenced nodes never refuse each other.
const _: () = assert!(2 * CLOCK_FENCE.as_millis() < CLOCK_OFFSET_MAX.as_millis());
// No hint and no message that an old tombstone covers is left when the tombstone is dropped.
const _: () = assert!(TOMBSTONE_AGE_MIN.as_secs() > HINT_AGE_MAX.as_secs() + MESSAGE_AGE_MAX.as_secs());
// A disk that lacks a collected tombstone is detected as old, because a newer life stamp had time to spread.
const _: () = assert!(STORED_CONSENT_AGE.as_secs() >= 2 * LIFE_STAMP_EVERY.as_secs() + 60);
const _: () = assert!(STORED_CONSENT_AGE.as_secs() <= TOMBSTONE_AGE_MIN.as_secs());
// Even the longest wait for a target leaves time to replay a hint before it dies.
const _: () = assert!(HINT_WAIT_MAX.as_secs() < HINT_AGE_MAX.as_secs());
// Entries that expire too soon for a repair are still on all replicas.
const _: () = assert!(REPAIR_END_MARGIN.as_secs() < EXPIRY_GRACE.as_secs());
// After a late answer there must be time to ask another node.
const _: () = assert!(READ_SOFT_TIMEOUT.as_millis() * 2 < READ_TIMEOUT.as_millis());
const _: () = assert!(WRITE_SOFT_TIMEOUT.as_millis() + LEASE.as_millis() < WRITE_TIMEOUT.as_millis());
const _: () = assert!(WRITE_SOFT_TIMEOUT.as_millis() * 2 < WRITE_TIMEOUT.as_millis());
