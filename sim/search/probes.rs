//! Probes are "sometimes" assertions: rare events that a large run must reach.
//!
//! The simulator counts its probes with `Observer::probe`, and the core's probes are shard counters. If ten thousand
//! seeds miss a probe, the generator lost coverage or code became unreachable. The run then names the probe and exits
//! with code 13. Add a probe here for each new rare path.

use std::collections::BTreeMap;

/// A run of at least this many seeds must hit every probe.
pub const SEEDS_FOR_PROBES: u64 = 10_000;

/// Events that must happen at least once.
pub const MUST_HIT: [&str; 113] = [
    // Machines and faults.
    "a burst at the end",
    "a disk image runs twice",
    "a peer announced its stop",
    "a process met a newer one of its identity",
    "client gave up",
    "clock bound lost to a stalled disk",
    "connection lost to a cut",
    "copy of a message minutes late",
    "datagram lost",
    "dial failed",
    "frame for a dead process",
    "last link of a shard to a node lost",
    "machines that were given up return",
    "malformed frame closed its link",
    "mesh founded anew",
    "message delivered twice",
    "reply after its client gave up",
    "the last link to a drained peer ended",
    "unknown message answered with Unsupported",
    // Membership and layouts.
    "layout adopted",
    "member down",
    "member up",
    "node fenced",
    "node must stop",
    "node unfenced",
    "stale_epochs",
    // Votes and replies.
    "condition not met",
    "degraded reply",
    "divergent_reads",
    "failed write that may be applied",
    "forwarded",
    "forwarded request arrived",
    "hedges",
    "hint sent to a fallback",
    "late_votes",
    "not owner",
    "one replica answered a write twice",
    "read decided by its client",
    "reply flagged stale",
    "reply with a syncing replica",
    "request refused by a fenced node",
    "restamps",
    "sloppy reply",
    "fallback counted",
    "strict read met a syncing replica",
    "strict request done",
    "superseded",
    "touch done",
    "unavailable",
    "unknown",
    "votes that do not agree",
    "warming_votes_ignored",
    "write acknowledged as superseded",
    "write with unknown outcome",
    // Transactions.
    "a sender died during a commit",
    "a transaction met a conflict",
    "an edit waited for a lock in vain",
    "a forwarded edit was answered early",
    "a pipeline ended",
    "edits were owed after a crash",
    "effects_replayed",
    "transactions of the chaos were judged",
    "transactions with one crash were judged",
    "transactions with one isolated machine were judged",
    "transactions with one pause were judged",
    "transactions without a fault were judged",
    // Leases.
    "a leased query",
    "a leased read",
    "an edit without its read",
    "leases_changed",
    "leases_missed_vote",
    "leases_repaired",
    "leases_slow",
    // The SSD tier.
    "a demotion was skipped",
    "a directory of the tier was restored",
    "a hit in the tier",
    "a load from the ring",
    "a load from the store",
    "a load met an I/O error",
    "a load timed out",
    "a restored stub was confirmed",
    "a value was demoted",
    "reads of a healthy tier were judged",
    "the ring had lost a value",
    "the store had lost a value",
    "the tier failed to write",
    // Data and refusals of shards.
    "clock_refusals",
    "collected_early",
    "deletes",
    "entries",
    "errors",
    "evictions",
    "expired",
    "ghosts",
    "gets",
    "hint_bytes",
    "hints",
    "hints_dropped",
    "hints_stored",
    "hits",
    "in_flight",
    "misses",
    "out of memory",
    "overloaded",
    "pulled_bytes",
    "pulls",
    "puts",
    "replica_reads",
    "replica_writes",
    "tombstones",
    "tombstones were gone after a silence",
    "tombstones_collected",
    "touches",
];

/// Probes that were never reached.
pub fn never<T>(hit: &BTreeMap<&'static str, T>) -> Vec<&'static str> {
    MUST_HIT.into_iter().filter(|name| !hit.contains_key(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::stats::ShardStats;

    #[test]
    fn each_is_listed_once_and_the_counters_among_them_exist() {
        let mut sorted = MUST_HIT;
        sorted.sort_unstable();
        assert!(sorted.windows(2).all(|pair| pair[0] != pair[1]));
        let counters: Vec<&str> = ShardStats::default().each().map(|(name, _)| name).collect();
        let probes = MUST_HIT.into_iter().filter(|name| name.contains('_'));
        assert!(probes.into_iter().all(|name| counters.contains(&name)));
    }

    #[test]
    fn what_no_seed_reached_is_named() {
        let all: BTreeMap<&'static str, u64> = MUST_HIT.into_iter().map(|name| (name, 1)).collect();
        assert!(never(&all).is_empty());
        let mut few = all;
        few.remove("evictions");
        assert_eq!(never(&few), ["evictions"]);
    }
}
