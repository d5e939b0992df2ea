//! The queue of writes for the disk. It keeps their order, and is bounded in bytes.
//!
//! A shard queues the writes of one batch at a time, and never blocks: a full queue fails them. Above half of the
//! limit, the node rejects clients' durable writes early (`is_behind`), so that replica writes from peers still fit.

use super::engine;
use fjall::Slice;
use meshwork_core::{
    durable::{self, SpaceEffect},
    outbox::StoreWrite,
};
use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

/// Overhead of one queued write.
const WRITE_BYTES: usize = 96;

/// One shard's writes, in order.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    list: Vec<(Slice, Option<Slice>)>,
    first: u64,
    last: u64,
    bytes: usize,
    sync: bool,
    taking: usize,
}

impl Writes {
    pub(crate) fn push(&mut self, write: &StoreWrite<'_>) {
        if self.list.is_empty() {
            self.first = write.ticket;
        }
        self.last = write.ticket;
        self.sync |= write.sync;
        self.taking += usize::from(durable::space_effect(write.key, write.value) == SpaceEffect::Takes);
        self.bytes += write.key.len() + write.value.map_or(0, <[u8]>::len) + WRITE_BYTES;
        self.list.push((engine::key(write.key), write.value.map(engine::value)));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// The ticket of the first write.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// The ticket of the last write.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Bytes they take while they wait.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether any write must be synced.
    pub(crate) fn sync(&self) -> bool {
        self.sync
    }

    /// How many of the writes need more disk space.
    pub(crate) fn taking(&self) -> usize {
        self.taking
    }

    /// Whether any write needs more disk space.
    pub(crate) fn takes_room(&self) -> bool {
        self.taking > 0
    }

    pub(crate) fn into_list(self) -> Vec<(Slice, Option<Slice>)> {
        self.list
    }
}

/// Writes and their shard.
#[derive(Debug)]
pub(crate) struct ShardBatch {
    pub(crate) shard: u16,
    pub(crate) writes: Writes,
}

/// The error of a full queue.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Full;

#[derive(Debug, Default)]
struct Waiting {
    handovers: VecDeque<ShardBatch>,
    /// No shard will queue more writes.
    closed: bool,
}

/// The queue between the shards and the store's thread.
#[derive(Debug)]
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    /// Bytes that wait or are being written.
    bytes: AtomicUsize,
    limit: usize,
    arrived: Condvar,
}

impl Queue {
    pub(crate) fn new(limit: usize) -> Self {
        Self { waiting: Mutex::default(), bytes: AtomicUsize::new(0), limit, arrived: Condvar::new() }
    }

    /// Queues writes without blocking. One batch may exceed the limit, so that a large one is not rejected forever.
    ///
    /// # Errors
    /// The queue is full, and the writes are dropped.
    pub(crate) fn hand_over(&self, handover: ShardBatch) -> Result<(), Full> {
        let bytes = handover.writes.bytes();
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) >= self.limit {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(Full);
        }
        let mut waiting = self.lock();
        let first = waiting.handovers.is_empty();
        waiting.handovers.push_back(handover);
        drop(waiting);
        if first {
            self.arrived.notify_one();
        }
        Ok(())
    }

    /// Whether clients' writes should be refused before they are begun.
    pub(crate) fn is_behind(&self) -> bool {
        self.bytes() > self.limit / 2
    }

    /// Bytes that wait or are being written.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Marks the end of the writes. `take` still returns the queued ones.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.arrived.notify_one();
    }

    /// Takes the oldest batches, of about `bytes` in total, and waits at most `timeout` for the first. Also returns
    /// whether the queue is closed and empty. The batches count against the limit until `written` is called.
    pub(crate) fn take(&self, bytes: usize, timeout: Duration) -> (Vec<ShardBatch>, bool) {
        let until = Instant::now() + timeout;
        let mut waiting = self.lock();
        while waiting.handovers.is_empty() && !waiting.closed {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let woken = self.arrived.wait_timeout(waiting, left);
            waiting = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        let (mut taken, mut length) = (Vec::new(), 0);
        while length < bytes
            && let Some(handover) = waiting.handovers.pop_front()
        {
            length += handover.writes.bytes();
            taken.push(handover);
        }
        (taken, waiting.closed && waiting.handovers.is_empty())
    }

    /// Releases `bytes` of taken batches from the limit.
    pub(crate) fn written(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // A panic during a push leaves the queue valid.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps the last write of each key, because an engine batch must not contain a key twice.
///
/// With `little_room`, writes that need disk space are dropped first, so that a delete survives a rejected value after
/// it. Hint removals from the same shard batch as such a write are dropped too. So a hint that moved to a new owner
/// stays on disk until its new record is stored.
pub(super) fn merged(handovers: Vec<ShardBatch>, little_room: bool) -> HashMap<Slice, Option<Slice>> {
    let mut last = HashMap::new();
    for handover in handovers {
        let refused = handover.writes.takes_room();
        for (key, value) in handover.writes.into_list() {
            let is_stored = !little_room
                || match space_effect(&key, value.as_ref()) {
                    SpaceEffect::Takes => false,
                    SpaceEffect::EndsHint => !refused,
                    SpaceEffect::Spares | SpaceEffect::Frees => true,
                };
            if is_stored {
                last.insert(key, value);
            }
        }
    }
    last
}

/// The removals of a batch, and the watermarks that they rely on. Removals of hints are left out: they may rely on a
/// value of the batch.
pub(super) fn freeing(batch: &HashMap<Slice, Option<Slice>>) -> HashMap<Slice, Option<Slice>> {
    let writes = batch
        .iter()
        .filter(|(key, value)| matches!(space_effect(key, value.as_ref()), SpaceEffect::Spares | SpaceEffect::Frees));
    writes.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Failed writes that need no disk space, kept for the next batch. A shard retries its entries, but not its removals.
/// Without this, the space of removed records would be lost until the next start.
#[derive(Debug, Default)]
pub(super) struct DeferredRemovals {
    writes: HashMap<Slice, Option<Slice>>,
    bytes: usize,
    /// Some were dropped. Later ones may rely on those, and are dropped too.
    full: bool,
}

impl DeferredRemovals {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn contains(&self, key: &Slice) -> bool {
        self.writes.contains_key(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Slice, &Option<Slice>)> {
        self.writes.iter()
    }

    /// Keeps the writes of one batch, unless the total would exceed `most` bytes.
    pub(super) fn keep(&mut self, batch: HashMap<Slice, Option<Slice>>, most: usize) {
        let size = |(key, value): (&Slice, &Option<Slice>)| {
            key.len() + value.as_ref().map_or(0, |value| value.len()) + WRITE_BYTES
        };
        let bytes: usize = batch.iter().map(size).sum();
        self.full |= self.bytes + bytes > most;
        if !self.full {
            self.bytes += bytes;
            self.writes.extend(batch);
        }
    }

    /// Moves all writes into `batch`. The batch's own writes win, because they are newer.
    pub(super) fn join(&mut self, batch: &mut HashMap<Slice, Option<Slice>>) {
        for (key, value) in std::mem::take(self).writes {
            batch.entry(key).or_insert(value);
        }
    }
}

/// The effect of a write on the free disk space.
pub(super) fn space_effect(key: &Slice, value: Option<&Slice>) -> SpaceEffect {
    durable::space_effect(engine::core_key(key), value.map(|value| &**value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handover(shard: u16, tickets: std::ops::Range<u64>) -> ShardBatch {
        let mut writes = Writes::default();
        for ticket in tickets {
            writes.push(&StoreWrite {
                ticket,
                sync: ticket == 7,
                key: &[1, shard as u8],
                value: Some(&[ticket as u8; 100]),
            });
        }
        ShardBatch { shard, writes }
    }

    #[test]
    fn hand_overs_come_out_in_order_and_in_parts_of_the_size_asked_for() {
        let queue = Queue::new(1 << 20);
        for first in [1, 4, 7] {
            queue.hand_over(handover(0, first..first + 3)).unwrap();
        }
        let each = handover(0, 1..4).writes.bytes();
        let (taken, over) = queue.take(each + 1, Duration::ZERO);
        assert_eq!((taken.len(), over), (2, false));
        assert_eq!((taken[0].writes.first(), taken[1].writes.last()), (1, 6));
        let (taken, _) = queue.take(each, Duration::ZERO);
        assert!(taken[0].writes.sync() && taken[0].writes.len() == 3);
        assert!(queue.take(1, Duration::ZERO).0.is_empty());
    }

    #[test]
    fn a_full_queue_refuses_until_what_was_taken_is_written() {
        let each = handover(0, 1..2).writes.bytes();
        let queue = Queue::new(2 * each);
        queue.hand_over(handover(0, 1..2)).unwrap();
        assert!(!queue.is_behind());
        queue.hand_over(handover(1, 1..2)).unwrap();
        assert!(queue.is_behind(), "clients are refused before peers");
        assert_eq!(queue.hand_over(handover(0, 2..3)), Err(Full));
        let (taken, _) = queue.take(usize::MAX, Duration::ZERO);
        assert_eq!(queue.hand_over(handover(0, 2..3)), Err(Full), "what is being written still counts");
        queue.written(taken.iter().map(|handover| handover.writes.bytes()).sum());
        assert_eq!((queue.hand_over(handover(0, 2..3)), queue.bytes()), (Ok(()), each));
    }

    #[test]
    fn one_hand_over_larger_than_the_bound_is_taken_when_nothing_waits() {
        let queue = Queue::new(10);
        queue.hand_over(handover(0, 1..9)).unwrap();
        assert_eq!(queue.hand_over(handover(0, 9..10)), Err(Full));
    }

    #[test]
    fn a_closed_queue_gives_what_is_left_and_says_so() {
        let queue = Queue::new(1 << 20);
        queue.hand_over(handover(0, 1..2)).unwrap();
        queue.close();
        let (taken, over) = queue.take(usize::MAX, Duration::from_secs(60));
        assert_eq!((taken.len(), over), (1, true));
        assert!(queue.take(1, Duration::from_secs(60)).1);
    }

    #[test]
    fn a_batch_has_the_last_word_on_each_key() {
        let merged = merged(vec![handover(0, 1..4), handover(1, 1..2), handover(0, 4..6)], false);
        let mut values: Vec<u8> = merged.into_values().map(|value| value.unwrap()[0]).collect();
        values.sort_unstable();
        assert_eq!(values, [1, 5]);
    }

    #[test]
    fn refused_removals_wait_for_the_next_batch_and_give_way_to_its_writes() {
        let batch = |writes: &[(&[u8], Option<&[u8]>)]| -> HashMap<Slice, Option<Slice>> {
            writes.iter().map(|(key, value)| (engine::key(key), value.map(engine::value))).collect()
        };
        let mut late = DeferredRemovals::default();
        late.keep(batch(&[(b"a", None), (b"b", None)]), 300);
        late.keep(batch(&[(b"c", None), (b"d", None)]), 300);
        late.keep(batch(&[(b"e", None)]), 300);
        let mut next = batch(&[(b"a", Some(b"new"))]);
        late.join(&mut next);
        assert_eq!(next, batch(&[(b"a", Some(b"new")), (b"b", None)]), "nothing is kept after a dropped batch");
        assert!(late.is_empty());
    }

    #[test]
    fn only_removals_of_entries_and_tombstones_of_a_failed_batch_wait_for_the_next() {
        let write = |key: &[u8], value: Option<&[u8]>| (engine::key(key), value.map(engine::value));
        let waiting = [write(&[1, 1], None), write(&[1, 2], Some(&[1, 1]))];
        let (value, ended_hint) = (write(&[1, 3], Some(&[1, 0, 7])), write(&[2; 40], None));
        let batch = waiting.iter().cloned().chain([value, ended_hint]).collect();
        assert_eq!(freeing(&batch), HashMap::from(waiting));
    }

    #[test]
    fn with_little_room_a_hint_stays_until_the_value_stored_with_its_removal_is_kept() {
        let removed = |value: Option<&[u8]>| {
            let mut writes = Writes::default();
            writes.push(&StoreWrite { ticket: 1, sync: false, key: &[2; 40], value: None });
            writes.push(&StoreWrite { ticket: 2, sync: false, key: &[1; 20], value });
            let mut keys: Vec<_> = merged(vec![ShardBatch { shard: 0, writes }], true).into_keys().collect();
            keys.sort_unstable();
            keys
        };
        assert_eq!(removed(Some(&[1, 0, 7])), Vec::<Slice>::new());
        assert_eq!(removed(None), [engine::key(&[1; 20]), engine::key(&[2; 40])]);
    }

    #[test]
    fn with_little_room_a_delete_is_stored_though_a_refused_value_follows() {
        let mut writes = Writes::default();
        for (ticket, value) in [(1, &[1, 0, 7][..]), (2, &[1, 1]), (3, &[1, 0, 8])] {
            writes.push(&StoreWrite { ticket, sync: false, key: &[1; 20], value: Some(value) });
        }
        assert!(writes.takes_room());
        let merged = merged(vec![ShardBatch { shard: 0, writes }], true);
        assert_eq!(merged.into_values().collect::<Vec<_>>(), [Some(engine::value(&[1, 1]))]);
    }
}
