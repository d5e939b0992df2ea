//! The batch logs that one shard holds for transactions of other senders. It sends nothing itself.
//!
//! A sender stores the writes of a transaction here before it sends them, and has them dropped afterwards. A log that
//! is still here when its time has come is replayed. Nodes only roll forward, so several holders need no agreement.
//!
//! Invariants:
//! - Only a complete log is replayed.
//! - Each write is repeated until it is acknowledged, or `GIVE_UP_AFTER` has passed.
//! - The parts of a long effect go to one owner, one after another. After a failure they start again.
//! - An attempt gets time for the bytes in flight, and more after failures. So replays cannot keep a slow link full.
//! - An effect that fails gives up its place in the window, because the others must arrive while their locks last.

use crate::id::TransactionId;
use crate::limits::{BULK_BYTES_MIN, WRITE_TIMEOUT, transfer_time};
use crate::time::Mono;
use crate::transaction::step::{LoggedWrite, Step, Urgency, delta_part};
use crate::value::Hlc;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// An acknowledgement still counts for so many of the effects that have failed last.
const LATE_WRITES: usize = 4 * WINDOW_WRITES;
/// The memory of a failed effect beside its bytes.
const FAILED_BYTES: u64 = (size_of::<Pending>() + size_of::<Bytes>()) as u64;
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
/// The time for the transfer doubles after every second failure, at most so often.
const TRANSFER_DOUBLINGS_MAX: usize = 2;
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
    /// How often the effect has failed. It selects another owner each time.
    pub(crate) attempt: usize,
    pub(crate) urgency: Urgency,
    /// The time that the owner gets for it.
    pub(crate) timeout: Duration,
    entry: Bytes,
}

impl Replay {
    pub(crate) fn write(&self) -> LoggedWrite<'_> {
        LoggedWrite::all(&self.entry).next().expect("the entry was decoded before")
    }
}

/// An effect that is being replayed.
#[derive(Debug)]
struct Pending {
    /// Its log entries. Only a long effect has several.
    entries: Vec<Bytes>,
    /// The index of the first unacknowledged entry.
    next: usize,
    /// The request id of that entry.
    id: u64,
    failures: usize,
    /// When that entry counts as failed; `None` until it is sent.
    fails_at: Option<Mono>,
}

#[derive(Debug)]
struct Log {
    /// The parts, without the effects that have entered `window`. `None`: the part has not arrived.
    parts: Vec<Option<Bytes>>,
    /// The effects in flight.
    window: Vec<Pending>,
    /// The failed effects. They enter the window again after all others.
    failed: VecDeque<Pending>,
    bytes: u64,
    /// The version of its oldest effect.
    oldest: Option<Hlc>,
    stored: Mono,
    due: Mono,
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

    /// A request id with these low bits, for which no request is in flight.
    pub(crate) fn replay_id(bits: u64) -> u64 {
        REPLAY_IDS | bits
    }

    /// Whether a reply with this id answers a replay, or the question of a secondary part.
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
            Log { parts, window: Vec::new(), failed: VecDeque::new(), bytes: LOG_BYTES, oldest: None, stored: now, due }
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
            let Some(at) = log.window.iter().position(|effect| effect.id == request) else {
                let late = log.failed.iter().rev().take(LATE_WRITES).position(|effect| effect.id == request);
                late.into_iter().for_each(|back| drop(log.failed.remove(log.failed.len() - 1 - back)));
                continue;
            };
            let effect = &mut log.window[at];
            self.last_id += 1;
            (effect.next, effect.id, effect.fails_at) = (effect.next + 1, self.last_id, None);
            let has_next_part = effect.next < effect.entries.len();
            if !has_next_part {
                log.window.swap_remove(at);
            }
            if has_next_part || log.window.is_empty() || log.has_waiting_effects() {
                (log.due, self.due) = (now, Some(now));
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
            if is_complete {
                let before = log.failed.capacity();
                log.refill_window(now, &mut self.last_id);
                let more = (log.failed.capacity() - before) as u64 * FAILED_BYTES;
                (log.bytes, self.bytes) = (log.bytes + more, self.bytes + more);
            }
            let is_old = now.since(log.stored) >= if is_complete { GIVE_UP_AFTER } else { COMPLETE_WITHIN };
            if is_old || is_complete && log.window.is_empty() {
                abandoned += u64::from(!log.window.is_empty());
                ended.push(*id);
                continue;
            }
            let urgency = match now.since(log.stored) {
                age if age >= LAST_CHANCE_AFTER => Urgency::LastChance,
                age if age >= OVERDUE_AFTER => Urgency::Overdue,
                _ => Urgency::Normal,
            };
            // The pause covers fewer bytes.
            let bytes = log.window.iter().map(Pending::bytes_in_flight).sum();
            let transfer = if bytes < BULK_BYTES_MIN { Duration::ZERO } else { transfer_time(bytes) };
            let unsent = log.window.iter_mut().filter(|effect| effect.fails_at.is_none());
            replays.extend(unsent.map(|effect| effect.send(now, urgency, transfer)));
            log.due = log.window.iter().filter_map(|effect| effect.fails_at).min().unwrap_or(now + PAUSE_MAX);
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

impl Pending {
    /// Begins an attempt. `transfer` is the time that is planned for all writes of the log in flight.
    fn send(&mut self, now: Mono, urgency: Urgency, transfer: Duration) -> Replay {
        let pause = (PAUSE_MIN * (1 << (self.failures / 4).min(4))).min(PAUSE_MAX);
        let transfer = transfer * (1 << (self.failures / 2).min(TRANSFER_DOUBLINGS_MAX));
        self.fails_at = Some(now + transfer + if self.entries.len() > 1 { pause.max(WRITE_TIMEOUT) } else { pause });
        let (timeout, entry) = (WRITE_TIMEOUT + transfer, self.entries[self.next].clone());
        Replay { id: self.id, attempt: self.failures, urgency, timeout, entry }
    }

    fn bytes_in_flight(&self) -> usize {
        self.entries[self.next].len()
    }
}

impl Log {
    fn has_waiting_effects(&self) -> bool {
        !self.failed.is_empty() || self.parts.iter().flatten().any(|part| !part.is_empty())
    }

    /// Takes the failed effects out of the window, and fills it.
    fn refill_window(&mut self, now: Mono, last_id: &mut u64) {
        for mut effect in self.window.extract_if(.., |effect| effect.fails_at.is_some_and(|at| at <= now)) {
            // The next owner needs all parts, and a late reply must not count for another part.
            if effect.entries.len() > 1 {
                *last_id += 1;
                (effect.next, effect.id) = (0, *last_id);
            }
            self.failed.push_back(Pending { failures: effect.failures + 1, fails_at: None, ..effect });
        }
        let mut bytes: usize = self.window.iter().map(Pending::bytes_in_flight).sum();
        while self.window.len() < WINDOW_WRITES
            && bytes < WINDOW_BYTES
            && let Some(effect) = self.take_effect(last_id).or_else(|| self.failed.pop_front())
        {
            bytes += effect.bytes_in_flight();
            self.window.push(effect);
        }
    }

    /// Takes the next effect out of the parts.
    fn take_effect(&mut self, last_id: &mut u64) -> Option<Pending> {
        let mut entries = Vec::with_capacity(1);
        for rest in self.parts.iter_mut().flatten() {
            let outline = |write: LoggedWrite<'_>| (write.encoded_len(), delta_part(write.step));
            while let Some((length, part)) = { LoggedWrite::all(rest).next().map(outline) } {
                entries.push(rest.split_to(length));
                if part.is_none_or(|(_, is_last)| is_last) {
                    *last_id += 1;
                    return Some(Pending { entries, next: 0, id: *last_id, failures: 0, fails_at: None });
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
