//! The SSD tier: keys and versions stay in memory, and cold values go to the disk (protocol.md, "SSD tier").

mod interface;

pub use interface::{
    ALIGNMENT, Place, Source, TRAILER_BYTES, TierCommand, TierConfig, TierEvent, TierStats, VALUE_BYTES_MIN,
    buffer_bytes, extent,
};
