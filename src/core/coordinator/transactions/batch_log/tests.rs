//! The batch logs of a shard on their own: parts, windows, pauses and memory.

use super::{BatchLog, FAILED_BYTES, LOG_BYTES, Replay};
use crate::id::NamespaceId;
use crate::transaction::step::LoggedWrite;
use crate::transaction::tests::{at_ms, born};
use std::ops::Range;

/// A part with one write of `bytes` for each of these keys.
fn part(keys: Range<u16>, bytes: usize) -> Vec<u8> {
    let (mut part, step) = (Vec::new(), vec![7; bytes]);
    keys.for_each(|key| {
        LoggedWrite { namespace: NamespaceId(1), key: &key.to_be_bytes(), step: &step }.encode(&mut part)
    });
    part
}

/// A log of one part, which is due after 500 ms.
fn holding(part: &[u8]) -> BatchLog {
    let mut logs = BatchLog::new(u64::MAX);
    assert!(logs.store(at_ms(0), born(1), [0, 1], at_ms(500), part));
    logs
}

fn keys(replays: &[Replay]) -> Vec<u16> {
    replays.iter().map(|replay| u16::from_be_bytes(replay.write().key.try_into().unwrap())).collect()
}

#[track_caller]
fn assert_at_rest(logs: &BatchLog) {
    assert_eq!((logs.len(), logs.bytes(), logs.next_due()), (0, 0, None));
}

#[test]
fn a_forgotten_log_is_never_replayed() {
    let part = part(0..2, 10);
    let mut logs = holding(&part);
    assert!(logs.store(at_ms(0), born(1), [0, 1], at_ms(500), &part));
    logs.forget(born(2));
    assert_eq!(logs.bytes(), LOG_BYTES + part.len() as u64, "a repeated part counts once");
    assert!(logs.take_due(at_ms(499)).0.is_empty());
    logs.forget(born(1));
    assert!(logs.take_due(at_ms(500)).0.is_empty());
    assert_at_rest(&logs);
}

#[test]
fn a_long_write_gets_time_for_its_bytes_and_more_after_failures() {
    let mut logs = holding(&part(0..1, 4_000 << 10));
    let attempts = [(); 6].map(|()| {
        let now = logs.next_due().unwrap();
        let timeout = logs.take_due(now).0[0].timeout;
        (timeout.as_secs(), logs.next_due().unwrap().since(now).as_secs())
    });
    assert_eq!(attempts, [(4, 4), (4, 4), (8, 8), (8, 8), (16, 16), (16, 16)]);
}

#[test]
fn a_write_is_repeated_until_it_is_acknowledged() {
    let mut logs = holding(&part(0..3, 10));
    let (first, _) = logs.take_due(at_ms(500));
    assert_eq!(keys(&first), [0, 1, 2]);
    assert!(first.iter().all(|replay| BatchLog::is_replay(replay.id) && replay.attempt == 0));
    logs.on_done(at_ms(501), first[0].id);
    logs.on_done(at_ms(501), first[2].id);
    assert_eq!(logs.next_due(), Some(at_ms(750)));
    let (second, _) = logs.take_due(at_ms(750));
    assert_eq!((keys(&second), second[0].id, second[0].attempt), (vec![1], first[1].id, 1));
    logs.on_done(at_ms(751), second[0].id);
    let (rest, abandoned) = logs.take_due(at_ms(751));
    assert_eq!((rest.len(), abandoned), (0, 0));
    assert_at_rest(&logs);
}

#[test]
fn a_log_is_replayed_only_with_all_its_parts() {
    let mut logs = BatchLog::new(0);
    assert!(logs.store(at_ms(0), born(1), [1, 2], at_ms(500), &part(2..4, 10)));
    assert!(!logs.store(at_ms(0), born(1), [2, 2], at_ms(500), &part(4..6, 10)), "there is no third part");
    assert!(logs.take_due(at_ms(500)).0.is_empty());
    assert!(logs.store(at_ms(600), born(1), [0, 2], at_ms(1_100), &part(0..2, 10)));
    assert!(logs.take_due(at_ms(1_099)).0.is_empty());
    assert_eq!(keys(&logs.take_due(at_ms(1_100)).0), [0, 1, 2, 3]);
}

#[test]
fn a_window_is_limited_by_writes_and_by_bytes() {
    for (writes, bytes, expected) in [(600, 1, &[256, 256, 88][..]), (5, 400 << 10, &[3, 2]), (2, 2 << 20, &[1, 1])] {
        let (mut logs, mut sent) = (holding(&part(0..writes, bytes)), Vec::new());
        for window in expected {
            let (replays, _) = logs.take_due(at_ms(500));
            assert_eq!(replays.len(), *window);
            replays.iter().for_each(|replay| logs.on_done(at_ms(500), replay.id));
            sent.extend(keys(&replays));
        }
        assert_eq!(sent, (0..writes).collect::<Vec<_>>());
        assert!(logs.take_due(at_ms(500)).0.is_empty());
        assert_at_rest(&logs);
    }
}

#[test]
fn a_log_is_given_up_after_ten_minutes_and_an_incomplete_one_after_thirty_seconds() {
    for (parts, seconds) in [(1, 600), (2, 30)] {
        let mut logs = BatchLog::new(0);
        assert!(logs.store(at_ms(0), born(1), [0, parts], at_ms(500), &part(0..1, 10)));
        let (mut last, mut abandoned) = (at_ms(0), 0);
        while let Some(due) = logs.next_due() {
            assert!((250..=2_000).contains(&due.since(last).as_millis()) && due < at_ms(700_000), "{due:?}");
            let (replays, given_up) = logs.take_due(due);
            assert_eq!(replays.len(), usize::from(parts == 1 && logs.len() == 1));
            (last, abandoned) = (due, abandoned + given_up);
        }
        assert!((seconds..seconds + 2).contains(&(last.millis() / 1_000)), "{last:?}");
        assert_eq!(abandoned, u64::from(parts == 1), "an incomplete log was never committed");
        assert_at_rest(&logs);
    }
}

#[test]
fn failing_writes_give_way_to_the_later_ones() {
    let mut logs = holding(&part(0..300, 10));
    assert_eq!(keys(&logs.take_due(at_ms(500)).0), Vec::from_iter(0..256));
    assert_eq!(keys(&logs.take_due(at_ms(750)).0), Vec::from_iter((256..300).chain(0..212)));
}

#[test]
fn failed_writes_count_as_memory_and_a_late_acknowledgement_ends_them() {
    let mut logs = holding(&part(0..512, 10));
    let (stored, (first, _)) = (logs.bytes(), logs.take_due(at_ms(500)));
    let (second, _) = logs.take_due(at_ms(750));
    assert!(logs.bytes() >= stored + 256 * FAILED_BYTES);
    first.iter().chain(&second).for_each(|replay| logs.on_done(at_ms(800), replay.id));
    assert!(logs.take_due(at_ms(800)).0.is_empty());
    assert_at_rest(&logs);
}
