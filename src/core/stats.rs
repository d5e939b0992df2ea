//! The counters and gauges of a shard, as plain integers. Status and metrics are made from them.
//!
//! Counters only rise. The comment of a gauge begins with "Gauge". `ShardStats::add` sums shards field by field.

use serde::{Deserialize, Serialize};

macro_rules! stats {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// Counters and gauges of one shard, or the sum over a node's shards.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct ShardStats { $($(#[doc = $doc])+ pub $name: u64,)+ }

        impl ShardStats {
            /// Adds another shard's figures to these.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)+
            }

            /// Names and values, in declaration order.
            pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)+].into_iter()
            }
        }
    };
}

stats! {
    /// Gets begun.
    gets,
    /// Gets that found a live value.
    hits,
    /// Gets that found none.
    misses,
    /// Puts begun.
    puts,
    /// Deletes begun.
    deletes,
    /// Touches begun.
    touches,
    /// Requests answered with an error status.
    errors,
    /// Requests refused because too much was in flight.
    overloaded,
    /// Writes that waited for a send window.
    send_waits,
    /// Gauge: writes that wait for a send window now.
    send_waiting,
    /// Gauge of the node: 1 while other owners decide on its keys, because it is slow or half-reachable.
    passed_over,
    /// Gauge of the node: live peers that it cannot reach, and that cannot reach it.
    peers_cut_off,
    /// Gauge of the node: peers that find it slow.
    peers_complaining,
    /// Members that this node has removed, replaced or skipped without an operator.
    healing_steps,
    /// Gauge of the node: 1 while a step of self-healing is due, and not safe.
    healing_waits,
    /// Gauge of the node: `cluster.remove_after` in seconds; 0 if it is off.
    remove_after_seconds,
    /// Gauge of the node: 1 if no source has set `cluster.remove_after`.
    remove_after_unset,
    /// Gauge of the node: 1 while it waits for its turn to stop, and 2 once it has claimed that turn.
    stop_stage,
    /// Gauge of the node: a digest of the name of its pod's machine; 0 if it is unknown.
    machine_digest,
    /// Gauge of the node: 1 while `cluster.when_cut_off` takes it out of service.
    cut_off,
    /// Gauge of the node: nodes that ran in two processes at once, within the last 25 hours.
    nodes_copied,
    /// Entries that their owners have taken from this node after its absence.
    handed_back,
    /// Gauge of the node: values that it could not hand back, and keeps until an operator acts.
    handback_refused,
    /// Reads and writes that could not reach their quorum.
    unavailable,
    /// Writes that ended without knowing whether they were applied.
    unknown,
    /// Requests sent on to an owner.
    forwarded,
    /// Gets and queries that the local copy answered under a lease.
    leased_reads,
    /// Edits that needed no read, because of a lease.
    leased_edits,
    /// Gauge: partitions that may be read under leases now.
    partitions_leased,
    /// Lease terms that this node ended, because the holder did not vote in time.
    leases_missed_vote,
    /// Lease terms that this node ended, because a hint or a repair changed its copy.
    leases_repaired,
    /// Lease terms that this node ended for a change of the layout, a flush or new settings.
    leases_changed,
    /// Leases that this node gave back, because their renewals were slow.
    leases_slow,
    /// Reads that asked one more replica before the first answered.
    hedges,
    /// Reads that met two versions.
    divergent_reads,
    /// Writes stamped again after `Superseded`.
    restamps,
    /// Effects of secondary parts that a recovery has stored, because their senders had not finished in time.
    effects_replayed,
    /// Parts of transactions that were dropped, because no owner could tell their outcome.
    parts_abandoned,
    /// Writes answered `Ok` although something newer was there.
    superseded,
    /// Votes that came after their request was answered.
    late_votes,
    /// Answers of Syncing replicas that were merged and not counted.
    warming_votes_ignored,
    /// Peer messages refused for their clock.
    clock_refusals,
    /// Peer messages refused for their layout.
    stale_epochs,
    /// Replica writes applied.
    replica_writes,
    /// Pulls of large collections begun.
    pulls,
    /// Pulls that found no source or no memory.
    pulls_failed,
    /// Bytes that pulls have received.
    pulled_bytes,
    /// Gauge: pulls that are running.
    pulls_running,
    /// Replica reads answered.
    replica_reads,
    /// Rounds of comparisons begun.
    exchange_rounds,
    /// Messages of comparisons sent, repairs not counted.
    exchange_messages,
    /// Comparisons that found nothing to do.
    exchanges_equal,
    /// Trees that differed and were walked.
    trees_compared,
    /// Entries sent to repair a replica.
    repairs_sent,
    /// Their bytes.
    repair_bytes,
    /// Differences that were not repaired, because one side had evicted or forgotten the entry.
    repairs_left,
    /// Tombstones dropped because all owners held them.
    tombstones_collected,
    /// Tombstones, emptied collections and expired values that were collected early to free memory.
    collected_early,
    /// Trees that became Ready by comparing.
    partitions_warmed,
    /// Gauge: syncing trees.
    partitions_warming,
    /// Gauge: syncing trees that wait only for owners that are down.
    partitions_blocked,
    /// Gauge: trees that vote.
    partitions_ready,
    /// Trees that did not match their data: a bug.
    tree_errors,
    /// Hints stored.
    hints_stored,
    /// Hints dropped by age or bound.
    hints_dropped,
    /// Hints that their targets applied, or had a newer version of.
    hints_replayed,
    /// Hints that were postponed, because their targets rejected them or did not answer in time.
    hints_put_off,
    /// Hints moved to the current owners after a new layout.
    hints_resolved,
    /// Entries sent to replicas that answered a read with an older version.
    read_repairs,
    /// Read repairs skipped because of the rate limit.
    read_repairs_skipped,
    /// Gauge: partitions that anti-entropy compares first, because a write has no hint.
    partitions_urgent,
    /// Gauge: the part of `partitions_warming` with a number of copies that a namespace has.
    partitions_warming_in_use,
    /// Gauge: comparisons with peers that must end before no owner may lack a write of this node.
    comparisons_pending,
    /// Gauge: hints held now.
    hints,
    /// Gauge: bytes of hints held now.
    hint_bytes,
    /// Parts of partitions sent to new owners.
    parts_sent,
    /// Entries taken over from former owners.
    entries_moved,
    /// Bytes received by range transfer.
    moved_bytes,
    /// Entries of a range transfer that did not fit into memory. Their part is requested again.
    entries_without_room,
    /// Entries among them that are larger than a quarter of a shard's memory, in a namespace that evicts nothing.
    entries_too_large,
    /// Partitions dropped because a new layout assigns them elsewhere.
    partitions_dropped,
    /// Gauge: partitions of the newest layout that are not Ready here.
    partitions_missing,
    /// Records restored from the disk.
    restored,
    /// Stored records that could not be used: damaged, of a newer version, or too many for memory.
    restore_errors,
    /// Gauge: partitions with stored records that did not fit into memory. They sync until Ready owners have filled
    /// them.
    partitions_short,
    /// Gauge: partitions that have lost unknown records with a damaged store, and have not been filled since.
    partitions_lost,
    /// Gauge: damaged values of namespaces without eviction. A value counts until another owner supplies it.
    keys_lost,
    /// Changes given to the disk.
    stored_writes,
    /// Changes that the disk did not keep; written again since, or waiting for it.
    stored_failures,
    /// Votes refused because the namespace asks for a log, and there is no disk or it did not keep the write.
    votes_not_stored,
    /// Gauge: stored changes that are not confirmed.
    stores_waiting,
    /// Gauge: shards in which all copies vote, and are synced on disk.
    shards_whole,
    /// Gauge of the node: 1 while the file of `http.tokens` has an error.
    http_tokens_broken,
    /// Gauge of the node: the line of that error; 0 if the file cannot be read.
    http_tokens_bad_line,
    /// Gauge of the node: 1 while the file of `resp.tokens` has an error.
    resp_tokens_broken,
    /// Gauge of the node: the line of that error; 0 if the file cannot be read.
    resp_tokens_bad_line,
    /// Gauge of the node: a digest of the valid tokens of `http.tokens`; 0 without that setting.
    http_tokens_digest,
    /// Gauge of the node: the same for `resp.tokens`.
    resp_tokens_digest,
    /// Gauge of the node: a digest of `resp.databases`; 0 without a Redis port.
    resp_databases_digest,
    /// Gauge of the node: the databases that the mesh maps to another namespace than its `resp.databases`.
    resp_databases_overridden,
    /// Gauge of the node: the clients' host names that its certificate lacks.
    certificate_lacks_hosts,
    /// Gauge of the node: 1 if its Redis port serves other machines without TLS.
    resp_allows_plaintext,
    /// Gauge of the node: the id of the namespace that Redis clients find as database 0; 0 if that is `default`.
    resp_first_database,
    /// Gauge of the node: open connections of its Redis port.
    resp_connections,
    /// Gauge of the node: 1 if it has `issuer.dir`.
    is_issuer,
    /// Gauge of the node: 1 if it renews its own certificate.
    renewal_enabled,
    /// Gauge of the node: 1 while its certificate is due for renewal, and the last attempt failed.
    renewal_failing,
    /// Gauge of the node: 1 if the issuer refused that attempt.
    renewal_refused,
    /// Gauge of the node: the reads of the last 15 minutes; 0 while it predicts no hit ratios.
    recent_reads,
    /// Gauge of the node: the hits among them.
    recent_hits,
    /// Gauge of the node: the predicted hits among them with half the memory.
    hits_with_half,
    /// Gauge of the node: the same with twice the memory.
    hits_with_twice,
    /// Gauge of the node: the same with four times the memory.
    hits_with_four_times,
    /// Gauge of the node: the nodes that the mesh needs if all are loaded like this one; 0 without a layout.
    nodes_wanted,
    /// Gauge of the node: the nodes that its CPU load calls for.
    nodes_for_cpu,
    /// Gauge of the node: the nodes that its namespaces without eviction call for.
    nodes_for_unevictable,
    /// Gauge of the node: the nodes that keep all current entries in memory.
    nodes_for_cache,
    /// Gauge of the node: the nodes that the `hit_target` of a namespace calls for.
    nodes_for_hit_target,
    /// Gauge of the node: keys in the file of `encryption.keys`; 0 without encryption at rest.
    encryption_keys,
    /// Gauge of the node: the id of the first key.
    encryption_active_key,
    /// Gauge of the node: other keys that its files still need.
    encryption_old_keys_used,
    /// Gauge of the node: those among them that open a store or ring file that the node does not use.
    encryption_old_keys_of_copies,
    /// Gauge of the node: 1 if the last reload rejected the key file.
    encryption_keys_broken,
    /// Gauge of the node: 1 while it rewrites its plain store.
    encryption_rewriting,
    /// Gauge of the node: the progress of that rewrite.
    encryption_rewritten_percent,
    /// Gauge of the node: 1 while it fails to rewrite its store, or to rewrap the store's data key.
    encryption_failing,
    /// Gauge of the node: 1 while only that rewrap fails, so that the store holds no plain text.
    encryption_rewrap_failing,
    /// Gauge of the node: stores and ring files that it does not use, and that may hold plain text.
    encryption_plain_copies,
    /// Gauge: requests in flight now.
    in_flight,
    /// Gauge: live and expired entries held, tombstones included.
    entries,
    /// Gauge: tombstones held.
    tombstones,
    /// Gauge: ghosts of evicted entries held.
    ghosts,
    /// Entries evicted to free memory.
    evictions,
    /// Counters among them: each starts at 0 again.
    counters_evicted,
    /// Entries dropped after their expiry.
    expired,
    /// Writes rejected because memory was full.
    out_of_memory,
    /// Gauge: bytes accounted, everything the shard holds.
    memory_bytes,
    /// Gauge: the hard limit, bytes.
    memory_limit_bytes,
    /// Gauge: bytes that the entries of namespaces without eviction take.
    unevictable_bytes,
    /// Gauge: bytes that they may take before their writes are refused.
    unevictable_limit_bytes,
    /// Gauge: the part of `unevictable_bytes` in tombstones, emptied collections and expired values.
    garbage_bytes,
    /// Gauge: the part of `garbage_bytes` in namespaces with volatile eviction.
    volatile_garbage_bytes,
    /// Gauge: shards with enough garbage to collect it early.
    shards_with_garbage,
    /// Gauge: shards whose early collection waits for a new life stamp.
    shards_awaiting_stamp,
    /// Gauge: shards in which `unevictable_bytes` is above 80 % of its limit.
    shards_nearly_full,
    /// Gauge: namespaces without eviction above 80 % of their `memory_max`, counted once for each shard.
    quotas_nearly_full,
    /// Gauge: partitions with at least 100,000 entries, and ten times the average of their shard's others.
    partitions_skewed,
    /// Gauge of the node: 1 with `cluster.placement = "slots"`.
    slot_placement,
    /// Gauge: bytes of the SSD tier; 0 without one.
    tier_size_bytes,
    /// Gauge: entries whose value is only on the disk.
    tier_entries,
    /// Gauge: bytes of those values.
    tier_value_bytes,
    /// Gauge: the part of those bytes that is in the store, and takes no space in the ring file.
    tier_store_value_bytes,
    /// Reads of clients that got a value from the disk.
    tier_hits,
    /// Values that left memory for the disk.
    tier_demotions,
    /// Values that were evicted, because the write budget was used up or the disk was behind.
    tier_demotions_skipped,
    /// Bytes of the keys and values that were appended to the tier.
    tier_demoted_bytes,
    /// Bytes written to the files of the tier.
    tier_written_bytes,
    /// Gauge: bytes that wait to be written there.
    tier_waiting_bytes,
    /// Gauge: the write budget of one day, bytes.
    tier_budget_bytes,
    /// Gauge: bytes that are left of it.
    tier_budget_left_bytes,
    /// Loads of cold values.
    tier_loads,
    /// Loads that failed.
    tier_load_failures,
    /// Requests that stopped waiting for a load.
    tier_load_timeouts,
    /// Cold values of an earlier process that a peer has confirmed.
    tier_restored,
    /// Failed reads and writes of the tier.
    tier_io_errors,
    /// Gauge: shards whose tier is closed, because the disk has too little space.
    tier_rings_without_space,
    /// Gauge: shards with a tier that is closed for any other reason.
    tier_rings_failed,
    /// Gauge: those among them that may not write to the tier's folder.
    tier_rings_denied,
    /// Gauge: shards with a write to the tier that has not ended for seconds.
    tier_rings_stalled,
    /// Gauge of the node: while its write budget is used up, a budget that covers the present rate, bytes.
    tier_wanted_budget_bytes,
    /// Gauge of the node: while it evicts many values that are too small for the tier, a memory limit that keeps them.
    tier_wanted_memory_bytes,
    /// Gauge of the node: 1 while it evicts many values that are too large for the tier.
    tier_skips_large_values,
    /// Gauge of the node: 1 while most of its demotions or loads come too late.
    tier_is_slow,
    /// Gauge of the node: 1 while it finds damaged records in its ring files.
    tier_is_damaged,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_field_by_field() {
        let mut sum = ShardStats { gets: 1, ..ShardStats::default() };
        sum.add(&ShardStats { gets: 2, hits: 3, ..ShardStats::default() });
        assert_eq!((sum.gets, sum.hits, sum.puts), (3, 3, 0));
        assert_eq!(sum.each().next(), Some(("gets", 3)));
    }
}
