//! Every metric that `/metrics` can show: name, type, labels and help text.
//!
//! A scrape publishes its values through the rows of this table, and `docs/reference/metrics.md` is generated from it.
//! To add a metric, add a row here and set its value in `metrics`. A row's doc comment appears only on that page.

use metrics::{Counter, Gauge, Label, counter, describe_counter, describe_gauge, gauge};

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricType {
    Counter,
    Gauge,
    Histogram,
}

impl MetricType {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    pub(super) labels: &'static [&'static str],
    pub(super) help: &'static str,
    /// The heading under which the reference page lists it.
    #[cfg(test)]
    pub(super) section: &'static str,
    /// Further explanation for the reference page.
    #[cfg(test)]
    pub(super) notes: &'static str,
}

impl Metric {
    /// The series with these label values, in the current recorder.
    pub(super) fn counter(self, values: &[&str]) -> Counter {
        debug_assert_eq!(self.kind, MetricType::Counter, "{}", self.name);
        counter!(self.name, self.labelled(values))
    }

    /// As `counter`, for a gauge.
    pub(super) fn gauge(self, values: &[&str]) -> Gauge {
        debug_assert_eq!(self.kind, MetricType::Gauge, "{}", self.name);
        gauge!(self.name, self.labelled(values))
    }

    /// The `HELP` and `TYPE` lines, for a metric that is written without the recorder.
    pub(super) fn header(self) -> String {
        format!("# HELP {0} {1}\n# TYPE {0} {2}", self.name, self.help, self.kind.name())
    }

    fn labelled(self, values: &[&str]) -> Vec<Label> {
        debug_assert_eq!(self.labels.len(), values.len(), "{}", self.name);
        self.labels.iter().zip(values).map(|(label, value)| Label::new(*label, (*value).to_owned())).collect()
    }
}

/// Gives all help texts to the current recorder. It prints only those of metrics that get a value.
pub(super) fn describe_all() {
    for metric in ALL {
        match metric.kind {
            MetricType::Counter => describe_counter!(metric.name, metric.help),
            MetricType::Gauge => describe_gauge!(metric.name, metric.help),
            MetricType::Histogram => {}
        }
    }
}

/// Defines a constant for each row, and `ALL` with every one of them.
macro_rules! table {
    ($($section:literal {
        $($(#[doc = $notes:literal])* $row:ident: $kind:ident $name:literal [$($label:literal),*] $help:literal;)+
    })+) => {
        $($(pub(super) const $row: Metric = Metric {
            name: $name,
            kind: MetricType::$kind,
            labels: &[$($label),*],
            help: $help,
            #[cfg(test)]
            section: $section,
            #[cfg(test)]
            notes: concat!($($notes),*),
        };)+)+

        pub(super) const ALL: &[Metric] = &[$($($row,)+)+];
    };
}

table! {
    "Requests" {
        /// `op` is `get`, `put`, `delete` or `touch`. `api` is always `mesh`.
        REQUESTS: Counter "meshwork_requests_total" ["op", "api"] "Requests coordinated here, by operation.";
        REQUEST_ERRORS: Counter "meshwork_request_errors_total" [] "Requests answered with an error status.";
        /// `result` is `hit` or `miss`.
        LOOKUPS: Counter "meshwork_lookups_total" ["result"] "Gets, by whether they found a live value.";
        OVERLOADED: Counter "meshwork_overloaded_total" [] "Requests refused because too much was in flight.";
        /// `late` means that the deadline had passed when the request arrived.
        REQUEST_REFUSALS: Counter "meshwork_request_refusals_total" ["reason"]
            "Requests refused before they were coordinated, by reason: overloaded, late, denied, stopping.";
        /// It rises during bursts. If it rises all the time, the links between nodes are the bottleneck.
        SEND_WAITS: Counter "meshwork_send_waits_total" [] "Writes that waited for a link to another node.";
        SEND_WAITING: Gauge "meshwork_send_waiting" [] "Writes that wait for a link to another node now.";
        PASSED_OVER: Gauge "meshwork_passed_over" []
            "1 while other owners decide on this node's keys, because it is slow or half-reachable.";
        CUT_OFF: Gauge "meshwork_cut_off" []
            "1 while cluster.when_cut_off takes this node out of service, because it reaches too few members.";
        /// One node of the mesh takes each step.
        HEALING_STEPS: Counter "meshwork_healing_steps_total" []
            "Members that this node has removed, replaced or skipped without an operator.";
        /// `meshwork check` has the reason.
        HEALING_WAITS: Gauge "meshwork_healing_waits" []
            "1 while a step of self-healing is due and not safe, or this node keeps refused values for an operator.";
        HANDED_BACK: Counter "meshwork_handed_back_total" []
            "Entries that their owners have taken from this node after its absence.";
        UNAVAILABLE: Counter "meshwork_unavailable_total" [] "Requests that could not reach their quorum.";
        /// Too few replicas acknowledged the write before its deadline.
        UNKNOWN: Counter "meshwork_unknown_total" [] "Writes that may or may not have been applied.";
        FORWARDED: Counter "meshwork_forwarded_total" [] "Requests sent on to an owner.";
        /// They are a part of the `get` requests.
        LEASED_READS: Counter "meshwork_leased_reads_total" [] "Reads that this node's copy answered alone, under leases.";
        LEASED_EDITS: Counter "meshwork_leased_edits_total" [] "Edits that needed no read first, because of leases.";
        LEASED_PARTITIONS: Gauge "meshwork_leased_partitions" [] "Partitions that this node may read under leases now.";
        /// `missed_vote`: a holder did not vote in time. `repair`: a hint or a repair changed a copy. `change`: the
        /// layout or the settings changed, or a namespace was flushed. `slow`: this node's own renewals took too long.
        LEASE_TERMS_ENDED: Counter "meshwork_lease_terms_ended_total" ["reason"] "Terms of read leases that this node ended.";
        /// These are hedged reads.
        HEDGES: Counter "meshwork_hedges_total" [] "Reads that asked one more replica early.";
        /// A replica already held a newer version.
        SUPERSEDED: Counter "meshwork_superseded_total" [] "Writes answered Ok although something newer was there.";
        HTTP_REFUSALS: Counter "meshwork_http_refusals_total" []
            "Requests over HTTP refused for their host, token, rights, origin or size.";
        IN_FLIGHT: Gauge "meshwork_in_flight" [] "Requests in flight.";
        /// A turn is work that the shard's thread does without a break, for the node or for Redis clients. New requests
        /// wait for it. Time in which the system preempts the thread counts too, so long turns on all shards mean too
        /// few cores or a CPU limit.
        LONGEST_TURN: Gauge "meshwork_shard_longest_turn_seconds" ["shard"]
            "The longest turn of a shard in the last 30 to 60 seconds.";
        SLOW_TURNS: Counter "meshwork_shard_slow_turns_total" ["shard"] "Turns of a shard that took over 0.5 ms.";
    }
    "Namespaces" {
        /// `op` is `get`, `put`, `delete` or `touch`. Reads that a client in the node's process serves from the local
        /// replica are not timed.
        REQUEST_DURATION_SECONDS: Histogram "meshwork_request_duration_seconds" ["namespace", "op"]
            "From the arrival of a client's request to its answer.";
        /// `result` is `hit` or `miss`.
        NAMESPACE_LOOKUPS: Counter "meshwork_namespace_lookups_total" ["namespace", "result"]
            "Reads by whether they found a value.";
        NAMESPACE_MEMORY_BYTES: Gauge "meshwork_namespace_memory_bytes" ["namespace"]
            "Memory of the entries that this node holds.";
        NAMESPACE_EVICTIONS: Counter "meshwork_namespace_evictions_total" ["namespace"] "Entries evicted to free memory.";
        NAMESPACE_ERRORS: Counter "meshwork_namespace_errors_total" ["namespace", "kind"]
            "Requests answered with an error, by its kind.";
    }
    "Memory" {
        EVICTIONS: Counter "meshwork_evictions_total" [] "Entries evicted to free memory.";
        /// This is the data type behind `INCR`, not a Prometheus counter.
        COUNTERS_EVICTED: Counter "meshwork_counters_evicted_total" []
            "Counters evicted to free memory: each starts at 0 again.";
        EXPIRED: Counter "meshwork_expired_total" [] "Entries dropped after their expiry.";
        OUT_OF_MEMORY: Counter "meshwork_out_of_memory_total" [] "Writes rejected because memory is full.";
        ENTRIES: Gauge "meshwork_entries" [] "Entries in memory, tombstones included.";
        TOMBSTONES: Gauge "meshwork_tombstones" [] "Tombstones held.";
        /// A ghost is the remembered version of an evicted entry.
        GHOSTS: Gauge "meshwork_ghosts" [] "Ghosts of evicted entries held.";
        /// `accounted` is the total that counts against `memory.limit`. `hints` and `unevictable` are parts of it.
        /// `garbage` is the part of `unevictable` in tombstones, emptied collections and expired values.
        MEMORY_BYTES: Gauge "meshwork_memory_bytes" ["kind"] "Bytes accounted, by kind.";
        /// This is `memory.limit` in bytes.
        MEMORY_LIMIT_BYTES: Gauge "meshwork_memory_limit_bytes" [] "The hard limit.";
        UNEVICTABLE_LIMIT_BYTES: Gauge "meshwork_unevictable_limit_bytes" []
            "Bytes that namespaces without eviction may take.";
    }
    "Predictions" {
        /// `memory` is `0.5`, `1`, `2` or `4`. Hits from an SSD tier do not count. It appears after enough reads.
        PREDICTED_HIT_RATIO: Gauge "meshwork_predicted_hit_ratio" ["memory"]
            "The hit ratio of the last 15 minutes, with this multiple of the memory on every node.";
        NAMESPACE_PREDICTED_HIT_RATIO: Gauge "meshwork_namespace_predicted_hit_ratio" ["namespace", "memory"]
            "The same for the gets of one namespace.";
        /// `limit` is `memory.limit`, `memory_max` or `disk`. It appears only while the time is under 30 days.
        NAMESPACE_FULL_IN_SECONDS: Gauge "meshwork_namespace_full_in_seconds" ["namespace", "limit"]
            "The time until a namespace rejects writes, if it keeps growing.";
        /// An autoscaler takes the maximum over all nodes. See [sizing](../operate/sizing.md#nodes-wanted).
        NODES_WANTED: Gauge "meshwork_nodes_wanted" [] "Nodes that the mesh needs if all are loaded like this one.";
    }
    "Replication" {
        REPLICA_WRITES: Counter "meshwork_replica_writes_total" [] "Replica writes applied for other coordinators.";
        PULLS: Counter "meshwork_collection_pulls_total" [] "Times this node began to fetch the differences of a large collection.";
        PULLS_FAILED: Counter "meshwork_collection_pulls_failed_total" [] "Pulls of large collections that found no source or no memory.";
        PULLED_BYTES: Counter "meshwork_collection_pulled_bytes_total" [] "Bytes that pulls of large collections received.";
        REPLICA_READS: Counter "meshwork_replica_reads_total" [] "Replica reads answered for other coordinators.";
        HINTS_DROPPED: Counter "meshwork_hints_dropped_total" [] "Hints dropped by age or bound.";
        EFFECTS_REPLAYED: Counter "meshwork_transaction_replays_total" []
            "Writes of committed transactions that their owners stored, because the sender had not finished in time.";
        PARTS_ABANDONED: Counter "meshwork_transactions_abandoned_total" []
            "Parts of transactions dropped after 5 minutes, because no owner could tell their outcome.";
        REPAIR_BYTES: Counter "meshwork_repair_bytes_total" [] "Bytes of entries sent to owners that lacked them.";
        TRANSFER_BYTES: Counter "meshwork_transfer_bytes_total" [] "Bytes of entries taken over from former owners.";
        /// A hint is a write that waits for hinted handoff.
        HINTS_PENDING: Gauge "meshwork_hints_pending" [] "Hints held for unreachable owners.";
        /// A vote is a replica's acknowledgement of a write.
        VOTES_NOT_STORED: Counter "meshwork_votes_not_stored_total" []
            "Votes refused because the disk did not keep the write.";
        /// `ready` replicas vote. `warming` replicas are syncing. `missing` partitions are assigned here by the
        /// newest layout, and not ready yet. `short` partitions have stored records that did not fit into memory.
        /// `lost` partitions have lost stored records, which no other owner has supplied yet.
        PARTITIONS: Gauge "meshwork_partitions" ["state"] "Copies of partitions here, by state.";
    }
    "Membership" {
        MESSAGES_DROPPED: Counter "meshwork_messages_dropped_total" []
            "Messages to nodes and notices to clients dropped because the queue of their link was full.";
        /// Check time synchronization if this rises.
        CLOCK_REFUSALS: Counter "meshwork_clock_refusals_total" [] "Peer messages refused for their clock.";
        /// `state` is `alive`, `suspect` or `down`.
        MEMBERS: Gauge "meshwork_members" ["state"] "Members and joining nodes, by health.";
        /// `peer` is the name of the other node.
        PEER_UP: Gauge "meshwork_peer_up" ["peer"] "Whether a member answers.";
        PEER_ROUND_TRIP_SECONDS: Gauge "meshwork_peer_round_trip_seconds" ["peer"]
            "From a message to a peer to its answer.";
        /// It appears once the offset is known.
        CLOCK_OFFSET_SECONDS: Gauge "meshwork_clock_offset_seconds" ["peer"] "A peer's clock against this node's.";
        LAYOUT_EPOCH: Gauge "meshwork_layout_epoch" [] "Epoch of the newest layout; 0: none.";
        LAYOUT_CHANGING: Gauge "meshwork_layout_changing" [] "Whether a change of layouts is under way or waits.";
        READY: Gauge "meshwork_ready" [] "Whether clients are served here.";
    }
    "Disk" {
        STORE_WRITES: Counter "meshwork_store_writes_total" [] "Records written to the log or removed from it.";
        STORE_BYTES: Counter "meshwork_store_bytes_total" [] "Bytes of records written to the log.";
        STORE_COMMITS: Counter "meshwork_store_commits_total" [] "Batches of records written to the log.";
        STORE_SYNCS: Counter "meshwork_store_syncs_total" [] "Syncs of the log, whether asked for or by time.";
        STORE_BUSY_SECONDS: Gauge "meshwork_store_busy_seconds" []
            "Time spent writing and syncing the log, since the start.";
        STORE_FAILURES: Counter "meshwork_store_failures_total" []
            "Records not kept: the disk failed, or too much waited for it.";
        STORE_REFUSED: Counter "meshwork_store_refused_total" []
            "Writes refused because too much waited for the disk.";
        STORE_REOPENED: Counter "meshwork_store_reopened_total" []
            "Times that the store was opened again after a failure.";
        STORE_RESTORED_RECORDS: Gauge "meshwork_store_restored_records" []
            "Records restored from the store at the start.";
        STORE_RESTORED_BYTES: Gauge "meshwork_store_restored_bytes" [] "Bytes of records restored at the start.";
        STORE_SKIPPED_RECORDS: Gauge "meshwork_store_skipped_records" []
            "Records found at the start that could not be used.";
        /// The node renames such a store, and resyncs from its peers.
        STORE_SET_ASIDE: Gauge "meshwork_store_set_aside" []
            "Stores set aside since the start: damaged, or another node's.";
        STORE_WAITING_BYTES: Gauge "meshwork_store_waiting_bytes" [] "Bytes that wait for the disk.";
        STORE_DISK_BYTES: Gauge "meshwork_store_disk_bytes" [] "Bytes of the store on disk.";
        STORE_UP: Gauge "meshwork_store_up" []
            "Whether the store takes writes; without it durable votes are refused here.";
        STORE_UNREADABLE: Gauge "meshwork_store_unreadable" []
            "Whether the running node has met damage or read errors in its store.";
    }
    "SSD tier" {
        TIER_SIZE_BYTES: Gauge "meshwork_tier_size_bytes" [] "Size of the tier; 0 without one.";
        TIER_ENTRIES: Gauge "meshwork_tier_entries" [] "Entries whose value is only on the disk.";
        TIER_VALUE_BYTES: Gauge "meshwork_tier_value_bytes" []
            "Bytes of the values that are only on the disk.";
        /// The owner that loads the value counts the read. Over a whole mesh, the other hits came from memory.
        TIER_HITS: Counter "meshwork_tier_hits_total" [] "Reads answered with a value from the disk.";
        TIER_DEMOTIONS: Counter "meshwork_tier_demotions_total" [] "Values that left memory for the disk.";
        TIER_DEMOTIONS_SKIPPED: Counter "meshwork_tier_demotions_skipped_total" []
            "Values evicted because the write budget was used up or the disk was behind.";
        TIER_DEMOTED_BYTES: Counter "meshwork_tier_demoted_bytes_total" []
            "Bytes of keys and values appended to the tier.";
        TIER_WRITTEN_BYTES: Counter "meshwork_tier_written_bytes_total" []
            "Bytes written to the files of the tier.";
        TIER_WAITING_BYTES: Gauge "meshwork_tier_waiting_bytes" []
            "Bytes that wait to be written to the tier.";
        TIER_BUDGET_BYTES: Gauge "meshwork_tier_budget_bytes" []
            "Bytes that may be written to the tier in a day.";
        TIER_BUDGET_LEFT_BYTES: Gauge "meshwork_tier_budget_left_bytes" []
            "Bytes that are left of that budget.";
        TIER_LOADS: Counter "meshwork_tier_loads_total" []
            "Loads of cold values, also for repair and range transfer.";
        TIER_LOAD_FAILURES: Counter "meshwork_tier_load_failures_total" []
            "Loads that found their value overwritten, damaged or unreadable.";
        TIER_LOAD_TIMEOUTS: Counter "meshwork_tier_load_timeouts_total" []
            "Requests that stopped waiting for a load.";
        TIER_RESTORED: Counter "meshwork_tier_restored_total" []
            "Cold values that were kept over the last restart.";
        TIER_IO_ERRORS: Counter "meshwork_tier_io_errors_total" [] "Failed reads and writes of the tier.";
        /// `reason` is `no_space`, `failed` or `stalled`.
        TIER_RINGS_DOWN: Gauge "meshwork_tier_rings_down" ["reason"] "Shards whose tier takes no values, by reason.";
        /// It is 0 unless the node has evicted values for lack of budget in the last 15 minutes.
        TIER_WANTED_BUDGET_BYTES: Gauge "meshwork_tier_wanted_budget_bytes" []
            "A tier.write_per_day that covers the present write rate.";
        /// It is 0 unless small values were a quarter of all demotions and evictions in the last 15 minutes.
        TIER_WANTED_MEMORY_BYTES: Gauge "meshwork_tier_wanted_memory_bytes" []
            "A memory.limit that would have kept the evicted values under 512 bytes.";
        /// `reason` is `large_values`, `slow_disk` or `damaged_records`.
        TIER_DEGRADED: Gauge "meshwork_tier_degraded" ["reason"]
            "Whether the open tier has lost or delayed many values in the last 15 minutes, by reason.";
    }
    "Regions" {
        /// It is 0 if the region has confirmed all writes.
        REGION_LAG_SECONDS: Gauge "meshwork_region_lag_seconds" ["region"]
            "Age of the oldest write that the region has not confirmed.";
        /// The region answers a heartbeat each second.
        REGION_SILENT_SECONDS: Gauge "meshwork_region_silent_seconds" ["region"]
            "Time since the region's last answer.";
        /// It is that of the worst shard, over its last 2,000 packets or so.
        REGION_PACKET_LOSS_RATIO: Gauge "meshwork_region_packet_loss_ratio" ["region"]
            "Share of the packets to the region that were lost.";
        REGION_CLOCK_OFFSET_SECONDS: Gauge "meshwork_region_clock_offset_seconds" ["region"]
            "The region's clock minus this mesh's.";
        /// Each owner of a key counts it.
        REGION_BACKLOG_KEYS: Gauge "meshwork_region_backlog_keys" ["region"]
            "Keys with a write that the region has not confirmed.";
        REGION_BACKLOG_BYTES: Gauge "meshwork_region_backlog_bytes" ["region"] "Memory of the backlog for the region.";
        REGION_BACKLOG_LIMIT_BYTES: Gauge "meshwork_region_backlog_limit_bytes" ["region"]
            "Limit for the backlogs of all regions together.";
        REGION_SENT_ENTRIES: Counter "meshwork_region_sent_entries_total" ["region"]
            "Entries and invalidations sent to the region.";
        /// An offer has a key and a version, but no value.
        REGION_SENT_OFFERS: Counter "meshwork_region_sent_offers_total" ["region"] "Offers sent to the region.";
        REGION_SENT_BYTES: Counter "meshwork_region_sent_bytes_total" ["region"]
            "Bytes of the frames sent to the region, without answers and QUIC's overhead.";
        REGION_IMPORTED_ENTRIES: Counter "meshwork_region_imported_entries_total" ["region"]
            "Entries and invalidations imported from the region.";
        /// `reason` is `flush`, `watermark`, `too_large`, `memory`, `disk`, `clock`, `no_eviction` or `unsupported`.
        /// Each owner that sends an entry counts it.
        REGION_REFUSED_ENTRIES: Counter "meshwork_region_refused_entries_total" ["region", "reason"]
            "Entries that the region has refused or dropped.";
        /// It returns to 0 by the rule for the state `refused`.
        REGION_REFUSED_NAMESPACES: Gauge "meshwork_region_refused_namespaces" ["region"]
            "Linked namespaces of which one side refuses some or all entries.";
        /// A resync follows each overflow.
        REGION_OVERFLOWS: Counter "meshwork_region_overflows_total" ["region"]
            "Times that a backlog was dropped because it was full.";
    }
    "Process" {
        PROCESS_CPU_SECONDS: Counter "process_cpu_seconds_total" [] "Processor time of the process, whole seconds.";
        PROCESS_START_TIME_SECONDS: Gauge "process_start_time_seconds" []
            "When the process started, seconds since 1970.";
        PROCESS_OPEN_FDS: Gauge "process_open_fds" [] "Open files and sockets.";
        PROCESS_MAX_FDS: Gauge "process_max_fds" [] "Files and sockets that the process may open.";
        UDP_RECEIVE_BUFFER_BYTES: Gauge "meshwork_udp_receive_buffer_bytes" []
            "Receive buffer that the kernel granted a socket.";
        /// This is when the node's certificate chain expires, in seconds since 1970.
        TLS_CERT_EXPIRY_TIMESTAMP_SECONDS: Gauge "meshwork_tls_cert_expiry_timestamp_seconds" []
            "The earliest end in the chain of the own certificate.";
        BUILD_INFO: Gauge "meshwork_build_info" ["version"] "Always 1; the version is its label.";
        PROCESS_RESIDENT_MEMORY_BYTES: Gauge "process_resident_memory_bytes" [] "Resident memory of the process.";
    }
}
