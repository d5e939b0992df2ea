//! Draws how many mutations of sets and counters a plan has (S26).
//!
//! `world::mutations` sends the mutations and checks the results.

use crate::rng::{Purpose, Stream};
use crate::scenario::Mix;
use crate::scenario::assumptions::Assumptions;
use crate::scenario::config::{Config, NamespaceConfig};
use crate::scenario::nemesis::Fault;

/// Whether a key holds a counter.
pub(crate) fn is_counter_key(key: &[u8]) -> bool {
    key.starts_with(b"count")
}

/// The number of mutations of `seed`. A plan that loses no data always has some; a quarter of the other plans do too.
/// The draw has its own stream, so it changes no other draw.
pub(crate) fn draw(seed: u64, config: &Config, faults: &[Fault]) -> u32 {
    let stream = &mut Stream::new(seed, Purpose::Edits, 0);
    let count = stream.between(20, 300) as u32;
    if config.mix == Some(Mix::F23) {
        return 1_000 + 3 * count;
    }
    let drawn = stream.chance(250) || loses_no_data(config, faults);
    if drawn && config.spaces.iter().any(is_lossless) { count } else { 0 }
}

/// Whether all machines are healed at the end, and no fault loses memory, clones a node or breaks the clocks.
pub(crate) fn loses_no_data(config: &Config, faults: &[Fault]) -> bool {
    let assumptions = Assumptions::of(config, faults);
    config.core.len() == usize::from(config.nodes)
        && assumptions.memories
        && assumptions.identities
        && assumptions.clocks
}

/// Whether a namespace neither evicts nor expires entries.
fn is_lossless(space: &NamespaceConfig) -> bool {
    !space.eviction && space.ttl_default_ms.is_none()
}

/// The indexes of the namespaces that neither evict nor expire entries.
pub(crate) fn lossless_spaces(config: &Config) -> Vec<u8> {
    (0..).zip(&config.spaces).filter(|(_, space)| is_lossless(space)).map(|(at, _)| at).collect()
}
