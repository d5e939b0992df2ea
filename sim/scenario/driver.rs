//! The optional calls of the core that a seed's nodes make, as a real node does.

use crate::rng::{Purpose, Stream};
use crate::scenario::config::Config;
use serde::{Deserialize, Serialize};

/// How the simulated driver uses its shards. A plan without this field makes none of these calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DriverOptions {
    /// A rolling restart stops each node gracefully, instead of killing it.
    pub stops_gracefully: bool,
    /// Requests first try the paths that run on the caller's thread: `Shard::hit` and `Shard::answer_now`.
    pub answers_inline: bool,
    /// The shards predict hit ratios.
    pub predicts: bool,
    /// The links of a shard take a changing amount of memory, up to this many bytes.
    pub link_bytes_max: u64,
    /// Most requests and messages leave their batch open, until a later input or timer ends it.
    pub batches: bool,
    /// Each client runs in the process of the node that it asks, as those of the Redis port do.
    pub embeds_clients: bool,
}

/// Draws the options. A shard with a tier has no memory to spare: its stubs would be evicted (S31).
pub fn draw(seed: u64, config: &Config) -> DriverOptions {
    let mut stream = Stream::new(seed, Purpose::Driver, 0);
    let has_memory = config.tier.is_none() && config.memory >= 1 << 20;
    DriverOptions {
        stops_gracefully: stream.chance(600),
        answers_inline: stream.chance(400),
        predicts: stream.chance(300) && has_memory,
        link_bytes_max: if stream.chance(300) && has_memory { config.memory / 16 } else { 0 },
        batches: stream.chance(500),
        embeds_clients: stream.chance(500),
    }
}
