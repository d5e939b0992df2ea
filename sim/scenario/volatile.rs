//! Turns the caches of some plans into namespaces with volatile eviction, as a new mesh has them.
//!
//! The checkers judge such a namespace as one without eviction, and excuse only the entries with an expiry
//! (known issues: "A counter starts at 0 again").

use super::regions::{Act, Space};
use super::workload::Action;
use super::{Mix, Plan};
use crate::rng::{Purpose, Stream};

/// A TTL that no run outlasts, so only eviction ends the entry.
const DAY_MS: u64 = 86_400_000;
/// A write of this size is there to fill the memory.
const FILLING_BYTES: u32 = 2_000;

/// Converts the plans of one seed in three. Mixes F26, F27 and F29 write without expiries, so they stay as they are.
pub(super) fn convert(mut plan: Plan) -> Plan {
    let stream = &mut Stream::new(plan.seed, Purpose::Volatile, 0);
    if !stream.chance(333) || matches!(plan.config.mix, Some(Mix::F26 | Mix::F27 | Mix::F29)) {
        return plan;
    }
    let collects_early = stream.chance(500);
    // Without an expiry the large writes would fill the memory, and most checkers excuse a full node
    // (guarantees: "full owner").
    let mut expire = |size: u32, ttl_ms: &mut u64| {
        if *ttl_ms == 0 && stream.chance(if size >= FILLING_BYTES { 970 } else { 400 }) {
            *ttl_ms = DAY_MS;
        }
    };
    if let Some(regions) = &mut plan.regions {
        regions.has_volatile_cache = true;
        plan.config.collects_early |= collects_early;
        for op in regions.ops.iter_mut().filter(|op| op.space == Space::Cache) {
            if let Act::Put { size, ttl_ms } = &mut op.act {
                expire(*size, ttl_ms);
            }
        }
        return plan;
    }
    for space in &mut plan.config.spaces {
        space.volatile = std::mem::take(&mut space.eviction);
    }
    for op in plan.ops.iter_mut().filter(|op| plan.config.spaces[usize::from(op.space)].volatile) {
        if let Action::Put { size, ttl_ms } = &mut op.act {
            expire(*size, ttl_ms);
        }
    }
    plan
}
