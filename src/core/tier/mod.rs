//! The SSD tier: keys and versions stay in memory, and cold values go to the disk (tier/README.md).
//!
//! - `interface`: the commands and events between a shard and its driver
//! - `stub`: the place of a cold value
//! - `ring`: positions, write buffers and the write budget
//! - `directory`, `hidden`: the list of the ring file's values, and their stubs after a restart
//! - `loads`: loads under way, the requests that wait for them, and values for repair
//! - `in_use`: the keys that must stay in memory
//! - `shortfall`: why the tier does not keep values, for the operator
//!
//! `storage::demotion` chooses the values that leave memory, and `context::gate` makes requests wait for theirs.

pub(crate) mod directory;
pub(crate) mod hidden;
pub(crate) mod in_use;
mod interface;
pub(crate) mod loads;
pub(crate) mod ring;
mod shortfall;
mod stub;

pub use interface::{
    ALIGNMENT, Place, SkippedValues, Source, TRAILER_BYTES, TierCommand, TierConfig, TierEvent, TierStats,
    VALUE_BYTES_MIN, buffer_bytes, extent,
};
pub use shortfall::Shortfall;
pub use stub::Stub;
pub(crate) use stub::fingerprint;
