//! The records that a shard has appended, until they are on the disk. The core bounds their size (`buffer_bytes`).
//!
//! The lock is never held during I/O. The writer wakes once for each block of records, or when the oldest record has
//! waited for `FLUSH_AFTER`.

use meshwork_core::tier::{Place, extent};
use parking_lot::{Condvar, Mutex};
use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

/// A partial block is written after this time.
const FLUSH_AFTER: Duration = Duration::from_secs(1);

/// A record and its position.
pub(super) type Record = (u64, Arc<[u8]>);

/// Why `WriteBuffer::take` has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// The records fill a block.
    Block,
    /// A record has waited long enough. The writer must also write a partial block.
    Flush,
    /// As `Flush`, and no more records follow.
    End,
}

#[derive(Debug, Default)]
struct State {
    records: VecDeque<Record>,
    /// The end of the last record.
    head: u64,
    /// The position at which the writer has a full block.
    wake_at: u64,
    /// The places of the directories among `records`.
    directories: VecDeque<Place>,
    /// The newest directory that was written, until it is taken for the header.
    written_directory: Option<Place>,
    is_closed: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct WriteBuffer {
    state: Mutex<State>,
    changed: Condvar,
}

impl WriteBuffer {
    pub(super) fn new(head: u64) -> Self {
        Self { state: Mutex::new(State { head, ..State::default() }), changed: Condvar::new() }
    }

    pub(super) fn append(&self, position: u64, record: &[u8]) {
        let (end, record) = (position + extent(record.len()), Arc::from(record));
        let mut state = self.state.lock();
        assert_eq!(position, state.head, "records follow each other without gaps");
        let wakes = state.records.is_empty() || (position < state.wake_at && state.wake_at <= end);
        state.records.push_back((position, record));
        state.head = end;
        drop(state);
        if wakes {
            self.changed.notify_one();
        }
    }

    /// Marks the last record as a directory.
    pub(super) fn mark_directory(&self, place: Place) {
        let mut state = self.state.lock();
        // The writer may have released the record already.
        if state.records.is_empty() {
            state.written_directory = Some(place);
        } else {
            state.directories.push_back(place);
        }
    }

    /// The record at `position`; `None` once it is released.
    pub(super) fn get(&self, position: u64) -> Option<Arc<[u8]>> {
        let state = self.state.lock();
        state.records.front().filter(|(first, _)| *first <= position)?;
        let index = state.records.binary_search_by_key(&position, |(position, _)| *position).ok()?;
        Some(state.records[index].1.clone())
    }

    /// Waits until the records reach `block_end`, or are due. Adds those between `from` and `block_end` to `taken`.
    pub(super) fn take(&self, from: u64, block_end: u64, taken: &mut Vec<Record>) -> Due {
        let mut state = self.state.lock();
        state.wake_at = block_end;
        self.changed.wait_while(&mut state, |state| state.records.is_empty() && !state.is_closed);
        let is_early = |state: &mut State| state.head < block_end && !state.is_closed;
        self.changed.wait_while_until(&mut state, is_early, Instant::now() + FLUSH_AFTER);
        let first = state.records.partition_point(|(position, _)| *position < from);
        taken.extend(state.records.range(first..).take_while(|(position, _)| *position < block_end).cloned());
        match (state.head >= block_end, state.is_closed) {
            (true, _) => Due::Block,
            (false, false) => Due::Flush,
            (false, true) => Due::End,
        }
    }

    /// Drops the records that end at or below `end`. Returns the position of the first remaining one, or the head.
    pub(super) fn release(&self, end: u64) -> u64 {
        let mut state = self.state.lock();
        let count = state.records.partition_point(|(position, record)| position + extent(record.len()) <= end);
        let released: Vec<Record> = state.records.drain(..count).collect();
        let through = state.records.front().map_or(state.head, |(position, _)| *position);
        while let Some(place) = state.directories.pop_front_if(|place| place.position < through) {
            state.written_directory = Some(place);
        }
        // The shard need not wait while the memory is freed.
        drop(state);
        drop(released);
        through
    }

    /// The newest directory that was written since the last call.
    pub(super) fn take_written_directory(&self) -> Option<Place> {
        self.state.lock().written_directory.take()
    }

    /// Bytes that wait for the disk.
    pub(super) fn bytes(&self) -> u64 {
        let state = self.state.lock();
        state.records.front().map_or(0, |(first, _)| state.head - first)
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }
}
