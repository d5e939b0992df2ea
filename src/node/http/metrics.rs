//! `GET /metrics`: renders the node's statistics in the Prometheus text format. `metric_table` defines the metrics.
//!
//! The core counts in plain integers, and each scrape copies them into a recorder. The recorder is not global, because
//! one process may run several nodes. Label values are bounded: names of members and fixed words, never keys.

use super::{HttpServer, metric_table as table, request_metrics};
use crate::shared::Shared;
use crate::storage::{Disk, get};
use crate::telemetry::predictions::Predictions;
use crate::telemetry::rejections::Rejections;
use crate::telemetry::turns::Turns;
use axum::{
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use meshwork_core::{
    prediction::SIZES,
    region::{LinkState, RefusalCause, RegionStatus},
    stats::ShardStats,
    wire::control::{MemberStatus, NodeStatus, RoundTrip},
};
use metrics_exporter_prometheus::PrometheusBuilder;
use std::{collections::BTreeMap, sync::atomic::Ordering};

/// Renders all metrics. Each scrape has a new recorder, so a series disappears as soon as it has no value.
fn render(shared: &Shared, refused: u64) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        table::describe_all();
        feed_stats(&shared.stats());
        feed_tier(&shared.stats());
        feed_status(&shared.status(), &shared.round_trips());
        feed_regions(&shared.regions());
        feed_host(shared);
        feed_turns(&shared.turns);
        feed_predictions(&shared.predictions.load());
        table::HTTP_REFUSALS.counter(&[]).absolute(refused);
        feed_refusals(&shared.rejections);
        if let Some(store) = &shared.store {
            feed_store(&store.disk, store.waiting());
        }
    });
    let mut text = recorder.handle().render();
    request_metrics::write(&shared.namespace_stats(), &mut text);
    text
}

pub(super) async fn scrape(State(server): State<HttpServer>) -> Response {
    let text = render(&server.shared, server.authenticator.refused());
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// Gauges are floats. Values above 2^53 lose their last digits, which does not matter.
#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
fn float(value: u64) -> f64 {
    value as f64
}

fn feed_stats(stats: &ShardStats) {
    for (op, count) in [("get", stats.gets), ("put", stats.puts), ("delete", stats.deletes), ("touch", stats.touches)] {
        table::REQUESTS.counter(&[op, "mesh"]).absolute(count);
    }
    table::LOOKUPS.counter(&["hit"]).absolute(stats.hits);
    table::LOOKUPS.counter(&["miss"]).absolute(stats.misses);
    table::REQUEST_ERRORS.counter(&[]).absolute(stats.errors);
    table::OVERLOADED.counter(&[]).absolute(stats.overloaded);
    table::SEND_WAITS.counter(&[]).absolute(stats.send_waits);
    table::SEND_WAITING.gauge(&[]).set(float(stats.send_waiting));
    table::PASSED_OVER.gauge(&[]).set(float(stats.passed_over));
    table::CUT_OFF.gauge(&[]).set(float(stats.cut_off));
    table::HEALING_STEPS.counter(&[]).absolute(stats.healing_steps);
    table::HEALING_WAITS.gauge(&[]).set(float((stats.healing_waits + stats.handback_refused).min(1)));
    table::HANDED_BACK.counter(&[]).absolute(stats.handed_back);
    table::UNAVAILABLE.counter(&[]).absolute(stats.unavailable);
    table::UNKNOWN.counter(&[]).absolute(stats.unknown);
    table::FORWARDED.counter(&[]).absolute(stats.forwarded);
    table::LEASED_READS.counter(&[]).absolute(stats.leased_reads);
    table::LEASED_EDITS.counter(&[]).absolute(stats.leased_edits);
    table::LEASED_PARTITIONS.gauge(&[]).set(stats.partitions_leased as f64);
    table::LEASE_TERMS_ENDED.counter(&["missed_vote"]).absolute(stats.leases_missed_vote);
    table::LEASE_TERMS_ENDED.counter(&["repair"]).absolute(stats.leases_repaired);
    table::LEASE_TERMS_ENDED.counter(&["change"]).absolute(stats.leases_changed);
    table::LEASE_TERMS_ENDED.counter(&["slow"]).absolute(stats.leases_slow);
    table::HEDGES.counter(&[]).absolute(stats.hedges);
    table::SUPERSEDED.counter(&[]).absolute(stats.superseded);
    table::REPLICA_WRITES.counter(&[]).absolute(stats.replica_writes);
    table::PULLS.counter(&[]).absolute(stats.pulls);
    table::PULLS_FAILED.counter(&[]).absolute(stats.pulls_failed);
    table::PULLED_BYTES.counter(&[]).absolute(stats.pulled_bytes);
    table::REPLICA_READS.counter(&[]).absolute(stats.replica_reads);
    table::EVICTIONS.counter(&[]).absolute(stats.evictions);
    table::COUNTERS_EVICTED.counter(&[]).absolute(stats.counters_evicted);
    table::EXPIRED.counter(&[]).absolute(stats.expired);
    table::OUT_OF_MEMORY.counter(&[]).absolute(stats.out_of_memory);
    table::HINTS_DROPPED.counter(&[]).absolute(stats.hints_dropped);
    table::EFFECTS_REPLAYED.counter(&[]).absolute(stats.effects_replayed);
    table::PARTS_ABANDONED.counter(&[]).absolute(stats.parts_abandoned);
    table::CLOCK_REFUSALS.counter(&[]).absolute(stats.clock_refusals);
    table::REPAIR_BYTES.counter(&[]).absolute(stats.repair_bytes);
    table::TRANSFER_BYTES.counter(&[]).absolute(stats.moved_bytes);
    table::IN_FLIGHT.gauge(&[]).set(float(stats.in_flight));
    table::ENTRIES.gauge(&[]).set(float(stats.entries));
    table::TOMBSTONES.gauge(&[]).set(float(stats.tombstones));
    table::GHOSTS.gauge(&[]).set(float(stats.ghosts));
    table::MEMORY_BYTES.gauge(&["accounted"]).set(float(stats.memory_bytes));
    table::MEMORY_BYTES.gauge(&["hints"]).set(float(stats.hint_bytes));
    table::MEMORY_BYTES.gauge(&["unevictable"]).set(float(stats.unevictable_bytes));
    table::MEMORY_BYTES.gauge(&["garbage"]).set(float(stats.garbage_bytes));
    table::UNEVICTABLE_LIMIT_BYTES.gauge(&[]).set(float(stats.unevictable_limit_bytes));
    table::MEMORY_LIMIT_BYTES.gauge(&[]).set(float(stats.memory_limit_bytes));
    if stats.nodes_wanted > 0 {
        table::NODES_WANTED.gauge(&[]).set(float(stats.nodes_wanted));
    }
    table::HINTS_PENDING.gauge(&[]).set(float(stats.hints));
    table::VOTES_NOT_STORED.counter(&[]).absolute(stats.votes_not_stored);
    for (state, count) in [
        ("ready", stats.partitions_ready),
        ("warming", stats.partitions_warming),
        ("missing", stats.partitions_missing),
        ("short", stats.partitions_short),
        ("lost", stats.partitions_lost),
    ] {
        table::PARTITIONS.gauge(&[state]).set(float(count));
    }
}

fn feed_predictions(predictions: &Predictions) {
    let sizes = SIZES.map(|size| size.to_string());
    for (size, ratio) in sizes.iter().zip(predictions.hits.iter().flat_map(|hits| hits.ratios())) {
        table::PREDICTED_HIT_RATIO.gauge(&[size]).set(ratio);
    }
    for (name, predicted) in &predictions.namespaces {
        for (size, ratio) in sizes.iter().zip(predicted.hits.iter().flat_map(|hits| hits.ratios())) {
            table::NAMESPACE_PREDICTED_HIT_RATIO.gauge(&[name, size]).set(ratio);
        }
        if let Some(full) = &predicted.full_in {
            table::NAMESPACE_FULL_IN_SECONDS.gauge(&[name, &full.limit]).set(float(full.seconds));
        }
    }
}

fn feed_tier(stats: &ShardStats) {
    table::TIER_SIZE_BYTES.gauge(&[]).set(float(stats.tier_size_bytes));
    table::TIER_ENTRIES.gauge(&[]).set(float(stats.tier_entries));
    table::TIER_VALUE_BYTES.gauge(&[]).set(float(stats.tier_value_bytes));
    table::TIER_HITS.counter(&[]).absolute(stats.tier_hits);
    table::TIER_DEMOTIONS.counter(&[]).absolute(stats.tier_demotions);
    table::TIER_DEMOTIONS_SKIPPED.counter(&[]).absolute(stats.tier_demotions_skipped);
    table::TIER_DEMOTED_BYTES.counter(&[]).absolute(stats.tier_demoted_bytes);
    table::TIER_WRITTEN_BYTES.counter(&[]).absolute(stats.tier_written_bytes);
    table::TIER_WAITING_BYTES.gauge(&[]).set(float(stats.tier_waiting_bytes));
    table::TIER_BUDGET_BYTES.gauge(&[]).set(float(stats.tier_budget_bytes));
    table::TIER_BUDGET_LEFT_BYTES.gauge(&[]).set(float(stats.tier_budget_left_bytes));
    table::TIER_LOADS.counter(&[]).absolute(stats.tier_loads);
    table::TIER_LOAD_FAILURES.counter(&[]).absolute(stats.tier_load_failures);
    table::TIER_LOAD_TIMEOUTS.counter(&[]).absolute(stats.tier_load_timeouts);
    table::TIER_RESTORED.counter(&[]).absolute(stats.tier_restored);
    table::TIER_IO_ERRORS.counter(&[]).absolute(stats.tier_io_errors);
    table::TIER_RINGS_DOWN.gauge(&["no_space"]).set(float(stats.tier_rings_without_space));
    table::TIER_RINGS_DOWN.gauge(&["failed"]).set(float(stats.tier_rings_failed));
    table::TIER_RINGS_DOWN.gauge(&["stalled"]).set(float(stats.tier_rings_stalled));
    table::TIER_WANTED_BUDGET_BYTES.gauge(&[]).set(float(stats.tier_wanted_budget_bytes));
    table::TIER_WANTED_MEMORY_BYTES.gauge(&[]).set(float(stats.tier_wanted_memory_bytes));
    table::TIER_DEGRADED.gauge(&["large_values"]).set(float(stats.tier_skips_large_values));
    table::TIER_DEGRADED.gauge(&["slow_disk"]).set(float(stats.tier_is_slow));
    table::TIER_DEGRADED.gauge(&["damaged_records"]).set(float(stats.tier_is_damaged));
}

fn feed_regions(regions: &[RegionStatus]) {
    for region in regions {
        let name = [region.name.as_str()];
        table::REGION_LAG_SECONDS.gauge(&name).set(float(region.lag_ms) / 1000.0);
        table::REGION_SILENT_SECONDS.gauge(&name).set(float(region.silent_ms) / 1000.0);
        #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
        table::REGION_CLOCK_OFFSET_SECONDS.gauge(&name).set(region.clock_offset_ms as f64 / 1000.0);
        table::REGION_PACKET_LOSS_RATIO.gauge(&name).set(float(region.packet_loss_ppm) / 1e6);
        table::REGION_BACKLOG_KEYS.gauge(&name).set(float(region.backlog_keys));
        table::REGION_BACKLOG_BYTES.gauge(&name).set(float(region.backlog_bytes));
        table::REGION_BACKLOG_LIMIT_BYTES.gauge(&name).set(float(region.backlog_limit_bytes));
        table::REGION_SENT_ENTRIES.counter(&name).absolute(region.sent_entries);
        table::REGION_SENT_OFFERS.counter(&name).absolute(region.sent_offers);
        table::REGION_SENT_BYTES.counter(&name).absolute(region.sent_bytes);
        table::REGION_IMPORTED_ENTRIES.counter(&name).absolute(region.imported_entries);
        for cause in RefusalCause::ALL {
            let entries = region.refused_entries.get(&cause).copied().unwrap_or(0);
            table::REGION_REFUSED_ENTRIES.counter(&[name[0], cause.name()]).absolute(entries);
        }
        let is_refused = |state| matches!(state, LinkState::Refused | LinkState::OneSided | LinkState::Removed);
        let refused = region.namespaces.iter().filter(|it| region.is_outdated || is_refused(it.state));
        table::REGION_REFUSED_NAMESPACES.gauge(&name).set(float(refused.count() as u64));
        table::REGION_OVERFLOWS.counter(&name).absolute(region.overflows);
    }
}

fn feed_turns(shards: &[Turns]) {
    for (shard, turns) in shards.iter().enumerate() {
        let shard = shard.to_string();
        table::LONGEST_TURN.gauge(&[&shard]).set(turns.longest().as_secs_f64());
        table::SLOW_TURNS.counter(&[&shard]).absolute(turns.slow());
    }
}

fn feed_refusals(refusals: &Rejections) {
    for (reason, count) in refusals.requests() {
        table::REQUEST_REFUSALS.counter(&[reason]).absolute(count);
    }
    table::MESSAGES_DROPPED.counter(&[]).absolute(refusals.messages());
}

/// Whether a node counts: a member, or one that is about to become or to stop being one. A restarted node without a
/// disk has an older identity, which is neither.
fn counts(member: &MemberStatus) -> bool {
    match member.role.as_str() {
        "member" => true,
        "joining" => member.health != "down",
        _ => member.partitions > 0,
    }
}

fn feed_status(status: &NodeStatus, trips: &[RoundTrip]) {
    let members: Vec<&MemberStatus> = status.members.iter().filter(|member| counts(member)).collect();
    for health in ["alive", "suspect", "down"] {
        let count = members.iter().filter(|member| member.health == health).count();
        table::MEMBERS.gauge(&[health]).set(float(count as u64));
    }
    // One series a name: a live node counts, and not the identity that it had before its restart.
    let mut peers: BTreeMap<&str, &MemberStatus> = BTreeMap::new();
    for member in members.into_iter().filter(|member| member.node != status.node) {
        let peer = peers.entry(&member.name).or_insert(member);
        if peer.health == "down" {
            *peer = member;
        }
    }
    for (name, member) in peers {
        let up = if member.health == "down" { 0.0 } else { 1.0 };
        table::PEER_UP.gauge(&[name]).set(up);
        if let Some(trip) = trips.iter().find(|trip| trip.node == member.node) {
            table::PEER_ROUND_TRIP_SECONDS.gauge(&[name]).set(float(trip.took_us) / 1e6);
        }
        if let Some(millis) = member.clock_offset_ms {
            #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
            table::CLOCK_OFFSET_SECONDS.gauge(&[name]).set(millis as f64 / 1000.0);
        }
    }
    table::LAYOUT_EPOCH.gauge(&[]).set(float(status.layout.map_or(0, |layout| layout.epoch)));
    table::LAYOUT_CHANGING.gauge(&[]).set(if status.transition.is_empty() { 0.0 } else { 1.0 });
    table::READY.gauge(&[]).set(if status.ready { 1.0 } else { 0.0 });
}

fn feed_store(disk: &Disk, waiting: usize) {
    let figures = &disk.figures;
    for (metric, figure) in [
        (table::STORE_WRITES, figures.writes()),
        (table::STORE_BYTES, figures.bytes()),
        (table::STORE_COMMITS, figures.commits()),
        (table::STORE_SYNCS, figures.syncs()),
        (table::STORE_FAILURES, figures.failures()),
        (table::STORE_REFUSED, figures.refused()),
        (table::STORE_REOPENED, figures.reopened()),
    ] {
        metric.counter(&[]).absolute(get(figure));
    }
    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    table::STORE_BUSY_SECONDS.gauge(&[]).set(get(figures.busy_nanos()) as f64 / 1e9);
    for (metric, figure) in [
        (table::STORE_RESTORED_RECORDS, figures.restored()),
        (table::STORE_RESTORED_BYTES, figures.restored_bytes()),
        (table::STORE_SKIPPED_RECORDS, figures.skipped()),
        (table::STORE_SET_ASIDE, figures.set_aside()),
        (table::STORE_DISK_BYTES, figures.disk_bytes()),
    ] {
        metric.gauge(&[]).set(float(get(figure)));
    }
    table::STORE_WAITING_BYTES.gauge(&[]).set(float(waiting as u64));
    table::STORE_UP.gauge(&[]).set(if disk.trouble().is_none() { 1.0 } else { 0.0 });
    table::STORE_UNREADABLE.gauge(&[]).set(if disk.read_trouble().is_some() { 1.0 } else { 0.0 });
}

fn feed_host(shared: &Shared) {
    table::BUILD_INFO.gauge(&[env!("CARGO_PKG_VERSION")]).set(1.0);
    let load = |value: &std::sync::atomic::AtomicU64| float(value.load(Ordering::Relaxed));
    table::UDP_RECEIVE_BUFFER_BYTES.gauge(&[]).set(load(&shared.udp_receive_buffer));
    table::TLS_CERT_EXPIRY_TIMESTAMP_SECONDS.gauge(&[]).set(load(&shared.certificate_expires));
    if let Some(resident) = resident_bytes() {
        table::PROCESS_RESIDENT_MEMORY_BYTES.gauge(&[]).set(float(resident));
    }
    if let Some((cpu_seconds, started)) = process_times() {
        table::PROCESS_CPU_SECONDS.counter(&[]).absolute(cpu_seconds);
        table::PROCESS_START_TIME_SECONDS.gauge(&[]).set(float(started));
    }
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        table::PROCESS_OPEN_FDS.gauge(&[]).set(float(open.count() as u64));
    }
    if let Some(most) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        table::PROCESS_MAX_FDS.gauge(&[]).set(float(most));
    }
}

/// Processor time in seconds, and when the process started in seconds since 1970. Linux only.
fn process_times() -> Option<(u64, u64)> {
    // Linux counts both in hundredths of a second for programs, on every machine.
    const TICKS: u64 = 100;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name is in parentheses, and may contain spaces.
    let fields: Vec<u64> = stat.rsplit_once(')')?.1.split(' ').map(|field| field.parse().unwrap_or(0)).collect();
    let system = std::fs::read_to_string("/proc/stat").ok()?;
    let booted = system.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse::<u64>().ok()?;
    Some(((fields.get(12)? + fields.get(13)?) / TICKS, booted + fields.get(20)? / TICKS))
}

/// Linux only.
fn resident_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.split_ascii_whitespace().next()?.parse::<u64>().ok().map(|kib| kib * 1024)
}
