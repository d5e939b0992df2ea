//! The load before each event of a drawn shape: a burst on a network of drawn quality.
//!
//! It judges the failed calls, the bytes between the nodes, and their resident memory.

use super::{run::Run, shape::COPIES};
use crate::support::{
    relay::LinkQuality,
    wait::{LIMIT, wait_for, wait_until},
};
use std::time::{Duration, Instant};

/// A burst of three times 2.6 MB takes about two seconds on this link.
const BYTES_PER_SECOND: u32 = 4_000_000;
/// The datagrams of a thousand that a lossy network drops.
const LOST: u64 = 10;
const SLOW_BY: Duration = Duration::from_millis(100);
/// The edits that the healthy nodes get while one node is slow.
const EDITS_BESIDE_SLOW_NODE: usize = 40;
/// The bytes on the wire for 100 bytes of copies. `tests/bench/under_load.py` has the bar for a quiet machine.
const BYTES_PERCENT_MAX: u64 = 130;
/// The gossip, pings and anti-entropy of one node.
const IDLE_BYTES_PER_MILLISECOND: u64 = 50;
/// The statistics that count values which cross beside the copies of a write.
const EXTRA_COPIES: [&str; 7] =
    ["hints_stored", "hints_replayed", "restamps", "read_repairs", "repair_bytes", "pulled_bytes", "moved_bytes"];

/// Runs a burst, and restores the network.
pub(super) fn apply(run: &mut Run) {
    let limited = LinkQuality { bytes_per_second: Some(BYTES_PER_SECOND), ..LinkQuality::default() };
    let lossy = LinkQuality { lost: LOST, ..LinkQuality::default() };
    // A redirection would lead to the slow node, and two nodes cannot tell which of them is slow.
    let may_be_slow = !run.plan.setup.divides_slots && run.home.running().len() >= 3;
    match run.random.below(8) {
        0 if may_be_slow => beside_slow_node(run),
        0 | 1 => burst(run, LinkQuality::default()),
        2 | 3 => burst(run, lossy),
        4 | 5 => burst(run, limited),
        _ => burst(run, LinkQuality { lost: LOST, ..limited }),
    }
    run.home.relay().quality(LinkQuality::default());
    run.home.assert_resident_memory_is_bounded();
}

fn burst(run: &mut Run, quality: LinkQuality) {
    let (relay, nodes) = (run.home.relay(), run.home.running().len());
    let counts = run.home.totals(EXTRA_COPIES);
    relay.quality(quality);
    let (before, begun) = (relay.stats().passed_bytes, Instant::now());
    let bytes = run.workload.burst();
    let sent = relay.stats().passed_bytes - before;
    // A node that is no owner forwards the value first.
    let crossings = (nodes.min(COPIES + 1) - 1) as u64;
    let idle = IDLE_BYTES_PER_MILLISECOND * nodes as u64 * u64::try_from(begun.elapsed().as_millis()).expect("seconds");
    let bound = bytes * crossings * BYTES_PERCENT_MAX / 100 + idle;
    println!("seed {}: a burst of {bytes} bytes sent {sent} of at most {bound} with {quality:?}", run.plan.seed);
    assert!(
        (bytes / 2..=bound).contains(&sent),
        "a burst of {bytes} bytes sent {sent}, not up to {bound}; {EXTRA_COPIES:?} went from {counts:?} to {:?}",
        run.home.totals(EXTRA_COPIES)
    );
}

/// No call at another node may fail once the slow node is passed over.
fn beside_slow_node(run: &mut Run) {
    let node = run.random.pick(&run.home.running());
    run.home.relay().quality(LinkQuality { slow_node: Some((node, SLOW_BY)), ..LinkQuality::default() });
    wait_for(LIMIT, "the slow node to be passed over", || {
        let passed_over = run.home.mesh.nodes[node].status()?["stats"]["passed_over"].take();
        if passed_over == 1 { Ok(()) } else { Err(passed_over.to_string()) }
    });
    let port = run.home.redis_port(node);
    run.home.ports.set(port, false);
    run.workload.burst();
    // With less memory than data, a node rejects writes until its disk has the burst. No slow node causes that.
    if run.plan.setup.has_tier {
        run.workload.settle();
        wait_until("the disks to catch up", || run.home.totals(["stores_waiting", "tier_waiting_bytes"]) == [0, 0]);
    }
    for _ in 0..EDITS_BESIDE_SLOW_NODE {
        assert!(run.workload.edit(), "an edit has failed beside the slow node-{node}");
    }
    run.home.ports.set(port, true);
}
