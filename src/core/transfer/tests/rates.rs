//! Joins and resyncs on the rig: their rate in virtual time, and how often a source reads its partitions.

use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::schedules::{A, B, C, MILLI, assert_written};
use crate::tests::transitions::{D, found};
use crate::wire::anti_entropy::Exchange;
use crate::wire::peer::{PeerMessage, ReplicaState};
use std::{cell::Cell, rc::Rc, time::Duration};

const MIB: u64 = 1 << 20;
const KEYS: u64 = 400;
const VALUE_BYTES: usize = 60_000;

/// A, B and C hold 23 MiB each. A round trip takes 2 ms.
fn filled(partitions: u16) -> Rig {
    let config = RigConfig { nodes: 4, memory: 64 << 20, partitions, latency: (MILLI, MILLI), ..RigConfig::default() };
    let mut rig = Rig::new(config);
    found(&mut rig, &[A, B, C]);
    (0..KEYS).for_each(|key| assert_written(&rig.call(A, &Call::put(format!("k{key}"), vec![7; VALUE_BYTES]))));
    rig.run_for(Duration::from_secs(2));
    rig
}

pub(super) fn set_rate(rig: &mut Rig, node: usize, rate: u64) {
    rig.nodes[node].shard.as_mut().unwrap().set_transfer_rate(rate);
}

/// The time from the first entry of `node` until `count` have arrived.
pub(super) fn time_to_fill(rig: &mut Rig, node: usize, count: u64) -> Duration {
    let limit = rig.now() + Duration::from_secs(120);
    let mut wait_for = |count| {
        while rig.stats(node).entries + rig.stats(node).ghosts < count {
            assert!(rig.step(limit), "{:?}", rig.stats(node));
        }
        rig.now()
    };
    let began = wait_for(1);
    wait_for(count).since(began)
}

fn due(rate: u64) -> Duration {
    Duration::from_micros(KEYS * VALUE_BYTES as u64 * 1_000_000 / rate)
}

#[test]
fn a_join_runs_at_a_low_and_at_a_high_rate() {
    for rate in [2 * MIB, 512 * MIB] {
        let mut rig = filled(64);
        set_rate(&mut rig, D, rate);
        rig.begin_transition(&[A, B, D]);
        rig.begin_moving();
        let took = time_to_fill(&mut rig, D, KEYS);
        assert!(took > due(rate) * 4 / 5 && took < due(rate) * 3 / 2, "{took:?}, due in {:?}", due(rate));
    }
}

#[test]
fn a_resync_runs_at_a_low_and_at_a_high_rate() {
    for rate in [2 * MIB, 256 * MIB] {
        let mut rig = filled(1);
        rig.kill(B);
        rig.all_believe_down(B, true);
        // Only C starts comparisons, so that it requests every entry.
        rig.set_fate(|from, _, message| match message {
            PeerMessage::Exchange { exchange: Exchange::Roots { .. }, .. } if from == A => Fate::Drop,
            _ => Fate::Deliver,
        });
        rig.wipe(C, ReplicaState::Syncing);
        set_rate(&mut rig, C, rate);
        let took = time_to_fill(&mut rig, C, KEYS);
        // The token bucket allows a burst of one second.
        let least = (due(rate) * 9 / 10).saturating_sub(Duration::from_secs(1));
        assert!(took > least && took < due(rate) * 5 / 4, "{took:?}, due in {:?}", due(rate));
    }
}

#[test]
fn a_join_reads_each_partition_once_although_requests_and_parts_are_lost_or_repeated() {
    let mut rig = filled(4);
    let seen = Rc::new(Cell::new(0));
    rig.set_fate(move |_, _, message| match message {
        PeerMessage::StreamRequest { after: Some(_), .. } | PeerMessage::StreamChunk { last: Some(_), .. } => {
            seen.set(seen.get() + 1);
            match seen.get() {
                20..=30 => Fate::Twice,
                100 | 101 => Fate::Drop,
                _ => Fate::Deliver,
            }
        }
        _ => Fate::Deliver,
    });
    rig.transition(&[A, B, D]);
    assert_eq!(rig.stats(D).entries, KEYS);
    let lists = |rig: &Rig, node: usize| {
        let lists = &rig.nodes[node].shard.as_ref().unwrap().part_sender().hash_lists();
        (lists.reads, lists.bytes())
    };
    let parts: u64 = [A, B, C].iter().map(|node| rig.stats(*node).parts_sent).sum();
    let reads: u64 = [A, B, C].iter().map(|node| lists(&rig, *node).0).sum();
    // After each of the two losses, another source takes over.
    assert!(parts > 190 && (4..=6).contains(&reads), "{reads} reads for {parts} parts");
    rig.run_for(Duration::from_secs(31));
    assert_eq!([A, B, C].map(|node| lists(&rig, node).1), [0; 3]);
}
