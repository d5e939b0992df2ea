//! The batch logs that one shard holds for transactions of other senders. It sends nothing itself.
//!
//! A sender stores the writes of a transaction here before it sends them, and has them dropped afterwards. A log that
//! is still here when its time has come is replayed. Nodes only roll forward, so several holders need no agreement.
//!
//! Invariants:
//! - Only a complete log is replayed.
//! - Each write is repeated until it is acknowledged, or `GIVE_UP_AFTER` has passed.

use crate::id::TransactionId;
use crate::time::Mono;
use crate::transaction::step::{LoggedWrite, Step, Urgency};
use crate::value::Hlc;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A log is dropped at this age. Tombstones of later deletes are kept longer.
const GIVE_UP_AFTER: Duration = Duration::from_secs(600);
/// A log is overdue at this age. An owner that restarts is usually back sooner.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);
/// The last minute of a log begins at this age.
const LAST_CHANCE_AFTER: Duration = Duration::from_secs(540);
/// An incomplete log is dropped at this age.
const COMPLETE_WITHIN: Duration = Duration::from_secs(30);
/// The pause before unacknowledged writes are sent again. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The most writes of one log in flight, and their bytes. One larger write travels alone.
const WINDOW_WRITES: usize = 256;
const WINDOW_BYTES: usize = 1 << 20;
/// The memory of a log beside its parts, and of a write that is being replayed.
pub(crate) const LOG_BYTES: u64 = 2 * size_of::<Log>() as u64 + 128;
/// The bits that all request ids of replays have. No request in flight and no hint has both.
const REPLAY_IDS: u64 = 0b11 << 62;

const _: () = assert!(GIVE_UP_AFTER.as_secs() < crate::limits::TOMBSTONE_AGE_MIN.as_secs());

/// One write to send.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The request id.
    pub(crate) id: u64,
    /// How often the log's writes were sent before. It selects another owner each time.
    pub(crate) attempt: usize,
    pub(crate) urgency: Urgency,
    entry: Bytes,
}

impl Replay {
    pub(crate) fn write(&self) -> LoggedWrite<'_> {
        LoggedWrite::all(&self.entry).next().expect("the entry was decoded before")
    }
}

#[derive(Debug)]
struct Log {
    /// The parts, without the writes that have entered `window`. `None`: the part has not arrived.
    parts: Vec<Option<Bytes>>,
    /// The unacknowledged writes that are being replayed, by request id.
    window: BTreeMap<u64, Bytes>,
    bytes: u64,
    /// The version of its oldest effect.
    oldest: Option<Hlc>,
    stored: Mono,
    due: Mono,
    attempt: usize,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct BatchLog {
    logs: BTreeMap<TransactionId, Log>,
    /// The logs by `Log::oldest`.
    by_age: BTreeSet<(Hlc, TransactionId)>,
    /// No log is due before this time.
    due: Option<Mono>,
    bytes: u64,
    last_id: u64,
}

impl BatchLog {
    /// `process` is a random number, so that request ids differ from those of earlier processes.
    pub(crate) fn new(process: u64) -> Self {
        Self { logs: BTreeMap::new(), by_age: BTreeSet::new(), due: None, bytes: 0, last_id: REPLAY_IDS | process >> 4 }
    }

    /// Whether a reply with this id answers a replay.
    #[inline]
    pub(crate) fn is_replay(id: u64) -> bool {
        id & REPLAY_IDS == REPLAY_IDS
    }

    /// Stores part `part` of `parts`. The log is replayed at `due`. Returns `false` if the numbers do not fit.
    pub(crate) fn store(
        &mut self,
        now: Mono,
        id: TransactionId,
        [part, parts]: [u8; 2],
        due: Mono,
        writes: &[u8],
    ) -> bool {
        let log = self.logs.entry(id).or_insert_with(|| {
            self.bytes += LOG_BYTES;
            let parts = vec![None; usize::from(parts)];
            Log { parts, window: BTreeMap::new(), bytes: LOG_BYTES, oldest: None, stored: now, due, attempt: 0 }
        });
        log.due = due;
        self.due = Some(self.due.map_or(due, |other| other.min(due)));
        let Some(slot) = log.parts.get_mut(usize::from(part)) else { return false };
        if slot.is_none() {
            *slot = Some(Bytes::copy_from_slice(writes));
            log.bytes += writes.len() as u64;
            self.bytes += writes.len() as u64;
            if let Some(oldest) = LoggedWrite::all(writes).filter_map(version_of).chain(log.oldest).min() {
                log.oldest.replace(oldest).into_iter().for_each(|before| _ = self.by_age.remove(&(before, id)));
                self.by_age.insert((oldest, id));
            }
        }
        true
    }

    /// Drops a log.
    pub(crate) fn forget(&mut self, id: TransactionId) {
        let Some(log) = self.logs.remove(&id) else { return };
        self.bytes -= log.bytes;
        log.oldest.into_iter().for_each(|oldest| _ = self.by_age.remove(&(oldest, id)));
    }

    /// The write with this request id needs no further attempt.
    pub(crate) fn on_done(&mut self, now: Mono, request: u64) {
        for log in self.logs.values_mut() {
            if log.window.remove(&request).is_some() && log.window.is_empty() {
                (log.due, log.attempt, self.due) = (now, 0, Some(now));
            }
        }
    }

    /// When `take_due` is due.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    /// The writes to send now, and the number of complete logs that were given up.
    pub(crate) fn take_due(&mut self, now: Mono) -> (Vec<Replay>, u64) {
        let (mut replays, mut ended, mut abandoned) = (Vec::new(), Vec::new(), 0);
        if self.due.is_none_or(|due| due > now) {
            return (replays, abandoned);
        }
        for (id, log) in self.logs.iter_mut().filter(|(_, log)| log.due <= now) {
            let is_complete = log.parts.iter().all(Option::is_some);
            if is_complete && log.window.is_empty() {
                log.fill_window(&mut self.last_id);
            }
            let is_old = now.since(log.stored) >= if is_complete { GIVE_UP_AFTER } else { COMPLETE_WITHIN };
            if is_old || is_complete && log.window.is_empty() {
                abandoned += u64::from(!log.window.is_empty());
                ended.push(*id);
                continue;
            }
            let attempt = log.attempt;
            let urgency = match now.since(log.stored) {
                age if age >= LAST_CHANCE_AFTER => Urgency::LastChance,
                age if age >= OVERDUE_AFTER => Urgency::Overdue,
                _ => Urgency::Normal,
            };
            let replay = |(id, entry): (&u64, &Bytes)| Replay { id: *id, attempt, urgency, entry: entry.clone() };
            replays.extend(log.window.iter().map(replay));
            log.due = now + (PAUSE_MIN * (1 << (attempt / 4).min(4))).min(PAUSE_MAX);
            log.attempt += 1;
        }
        ended.into_iter().for_each(|id| self.forget(id));
        self.due = self.logs.values().map(|log| log.due).min();
        (replays, abandoned)
    }

    /// Whether a log was stored at or before `since`.
    pub(crate) fn any_since_before(&self, since: Mono) -> bool {
        self.logs.values().any(|log| log.stored <= since)
    }

    /// The version of the oldest effect of all logs.
    #[inline]
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.by_age.first().map(|(oldest, _)| *oldest)
    }

    /// The number of logs.
    pub(crate) fn len(&self) -> usize {
        self.logs.len()
    }

    /// The memory of all logs.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The version that was reserved for a logged effect.
fn version_of(write: LoggedWrite<'_>) -> Option<Hlc> {
    let Step::Write { reservation, .. } = Step::decode(write.step)? else { return None };
    Some(reservation.at.hlc)
}

impl Log {
    /// Moves the next writes into the empty window.
    fn fill_window(&mut self, last_id: &mut u64) {
        let mut bytes = 0;
        for part in self.parts.iter_mut().flatten() {
            while self.window.len() < WINDOW_WRITES && bytes < WINDOW_BYTES {
                let Some(length) = LoggedWrite::all(part).next().map(|write| write.encoded_len()) else { break };
                *last_id += 1;
                self.window.insert(*last_id, part.split_to(length));
                bytes += length;
            }
        }
    }
}

#[cfg(test)]
mod tests;
