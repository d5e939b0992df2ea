//! The requests in flight of one shard: a bounded table that also tracks their timers, and posts their memory.
//!
//! Invariant: ids are never reused, so a reply never matches the wrong request. An id has a sequence number in its high
//! bits and a slot in its low bits. A late reply finds another sequence number in its slot. Each process starts its
//! sequence at a random number.

use super::direct_read::DirectRead;
use super::forward::Forwarded;
use super::leased::held_reply::HeldReply;
use super::read::Read;
use super::request::Task;
use super::small_write::Acks;
use super::timeouts;
use super::timeouts::{RequestTimers, Timer};
use super::write::Write;
use crate::context::ledger::Account;
use crate::context::open_writes::OpenWrites;
use crate::context::{Context, REQUESTS_SHARE, may_own, open_writes};
use crate::limits::IN_FLIGHT_PER_SHARD;
use crate::origin::{OperationId, Origin};
use crate::rng::Rng;
use crate::time::Mono;
use crate::value::OwnedEntry;
use std::time::Duration;

const SLOT_BITS: u32 = 16;
const _: () = assert!(IN_FLIGHT_PER_SHARD <= 1 << SLOT_BITS);
/// The accounted memory of a slot. It is a constant, so that the limits do not follow the compiler's layout.
const SLOT_BYTES: usize = 770;
const _: () = assert!(size_of::<Slot>() + size_of::<u16>() + OpenWrites::BYTES_EACH <= SLOT_BYTES);
/// The minimum capacity, however small the memory limit is.
const FEWEST: usize = 8;

impl OperationId {
    /// The request's slot, and its index in `OpenWrites`.
    #[inline]
    pub(super) fn index(self) -> u16 {
        u16::try_from(self.0 & ((1 << SLOT_BITS) - 1)).expect("16 bits")
    }
}

/// One request in flight.
#[derive(Debug)]
pub(super) enum Operation {
    Read(Read),
    Write(Write),
    SmallWrite(Write<Acks>),
    Forwarded(Forwarded),
    DirectRead(DirectRead),
    HeldReply(HeldReply),
}

impl Operation {
    #[inline]
    pub(super) fn task(&self) -> &Task {
        let (Self::Read(Read { task, .. })
        | Self::Write(Write { task, .. })
        | Self::SmallWrite(Write { task, .. })
        | Self::Forwarded(Forwarded { task, .. })
        | Self::DirectRead(DirectRead { task, .. })
        | Self::HeldReply(HeldReply { task, .. })) = self;
        task
    }

    pub(super) fn task_mut(&mut self) -> &mut Task {
        let (Self::Read(Read { task, .. })
        | Self::Write(Write { task, .. })
        | Self::SmallWrite(Write { task, .. })
        | Self::Forwarded(Forwarded { task, .. })
        | Self::DirectRead(DirectRead { task, .. })
        | Self::HeldReply(HeldReply { task, .. })) = self;
        task
    }

    /// Whether `OpenWrites` lists it.
    #[inline]
    fn writes(&self) -> bool {
        matches!(self, Self::Write(_) | Self::SmallWrite(_) | Self::Read(Read { conditional: Some(_), .. }))
    }

    /// The heap bytes that it is charged for, including those reserved for its write phase.
    #[inline]
    fn heap_bytes(&self) -> u64 {
        let buffered = match self {
            Self::Read(read) => read.heap_bytes(),
            Self::Write(Write { answer, .. }) | Self::SmallWrite(Write { answer, .. }) => {
                answer.as_ref().map_or(0, |answer| answer.len() as u64)
            }
            Self::DirectRead(direct) => direct.heap_bytes(),
            Self::HeldReply(held) => held.frame.len() as u64,
            Self::Forwarded(forwarded) => forwarded.retry.as_ref().map_or(0, |frame| frame.len() as u64),
        };
        self.task().subject.key.len() as u64 + buffered
    }
}

#[derive(Debug)]
struct Slot {
    sequence: u64,
    /// The request still has its first timer, in a FIFO queue.
    is_queued: bool,
    operation: Option<Operation>,
}

/// All requests in flight. See the module.
#[derive(Debug)]
pub(super) struct InFlight {
    slots: Vec<Slot>,
    free: Vec<u16>,
    sequence: u64,
    len: usize,
    most: usize,
    due: RequestTimers,
}

impl InFlight {
    /// An empty table. It grows on demand and never shrinks.
    pub(super) fn new(cx: &mut Context) -> Self {
        let slots = usize::try_from(cx.config.memory / REQUESTS_SHARE).unwrap_or(usize::MAX) / SLOT_BYTES;
        // Random at each start, because responses to an earlier process may still arrive.
        let process = Rng::fork(cx.config.seed, &format!("requests in flight of {}", cx.config.actor.0)).next();
        let requests = Self {
            slots: Vec::new(),
            free: Vec::new(),
            sequence: process >> (SLOT_BITS + 1),
            len: 0,
            most: slots.clamp(FEWEST, IN_FLIGHT_PER_SHARD),
            due: RequestTimers::new(),
        };
        requests.post(cx);
        requests
    }

    #[inline]
    fn post(&self, cx: &mut Context) {
        let table = self.slots.capacity() * SLOT_BYTES + OpenWrites::BYTES;
        cx.ledger.post(Account::RequestTable, table as u64 + self.due.bytes());
    }

    /// The total memory of one more request that owns `bytes`; `None` if it cannot be admitted.
    #[inline]
    pub(super) fn bytes_for(&self, cx: &Context, bytes: u64) -> Option<u64> {
        let growth = if self.is_full() { self.step() * SLOT_BYTES } else { 0 };
        let needed = bytes + growth as u64 + timeouts::REQUEST_BYTES;
        (self.len < self.most && may_own(cx, needed)).then_some(needed)
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.len == self.slots.capacity()
    }

    /// The slots by which a full table grows.
    fn step(&self) -> usize {
        self.slots.len().clamp(FEWEST, (self.most - self.slots.len()).max(FEWEST))
    }

    /// The number of requests in flight.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Whether the table is at least half full.
    pub(super) fn is_crowded(&self) -> bool {
        self.len >= self.most / 2
    }

    /// Adds a request to the table and starts its timers. The caller has checked `bytes_for`. `kept` is the entry of a
    /// write, if the memtable does not have it in that form.
    #[inline(always)] // The request is large: it is built in its slot.
    pub(super) fn park(
        &mut self,
        cx: &mut Context,
        operation: Operation,
        kept: Option<Box<OwnedEntry>>,
    ) -> (OperationId, &mut Operation) {
        let id = self.allocate(cx);
        self.slots[usize::from(id.index())].operation = Some(operation);
        (id, self.register(cx, id, kept))
    }

    fn allocate(&mut self, cx: &mut Context) -> OperationId {
        assert!(self.len < self.most, "admission refuses requests beyond the table");
        if self.is_full() {
            self.slots.reserve_exact(self.step());
            self.free.reserve_exact(self.slots.capacity());
            cx.open_writes.grow(self.slots.capacity());
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { sequence: 0, is_queued: false, operation: None });
            u16::try_from(self.slots.len() - 1).expect("IN_FLIGHT_PER_SHARD slots fit 16 bits")
        });
        (self.sequence, self.len) = (self.sequence + 1, self.len + 1);
        self.slots[usize::from(index)].sequence = self.sequence;
        OperationId(self.sequence << SLOT_BITS | u64::from(index))
    }

    /// Charges the memory of a new request, and starts its timers.
    fn register(&mut self, cx: &mut Context, id: OperationId, kept: Option<Box<OwnedEntry>>) -> &mut Operation {
        let slots = &self.slots;
        let operation = find(slots, id).expect("it was just parked");
        let Task { origin, subject, deadline } = operation.task();
        cx.ledger.add(Account::RequestHeap, operation.heap_bytes() + open_writes::bytes_of(kept.as_deref()));
        cx.ledger.post(Account::RequestReserve, 0);
        cx.in_use().enter(subject.hash);
        if operation.writes() {
            let version = match operation {
                Operation::Write(Write { version, .. }) | Operation::SmallWrite(Write { version, .. }) => {
                    Some(*version)
                }
                _ => None,
            };
            cx.open_writes.open(id.index(), subject.hash, version.filter(|_| *origin != Origin::Nobody), kept);
        }
        let is_read = matches!(operation, Operation::Read(_) | Operation::DirectRead(_) | Operation::HeldReply(_));
        let is_queued = self.due.add(cx.now.mono, id, is_read, *deadline, |id| find(slots, id).is_none());
        self.slots[usize::from(id.index())].is_queued = is_queued;
        self.post(cx);
        self.at_mut(id.index()).expect("it was just parked")
    }

    /// Takes the next timer that is due. The caller handles it, and then calls `rearm`.
    pub(super) fn due(&mut self, cx: &Context) -> Option<Timer> {
        self.due.pop(cx.now.mono, cx.peers.hedge_after())
    }

    /// Starts the next timer of a request, if it is still in flight.
    pub(super) fn rearm(&mut self, cx: &mut Context, fired: Timer) {
        if let Some(operation) = find(&self.slots, fired.id) {
            let repeats = match operation {
                // The next soft timeout asks owners that have come back.
                Operation::Read(_) | Operation::DirectRead(_) | Operation::HeldReply(_) => true,
                Operation::Write(_) | Operation::SmallWrite(_) => operation.task().origin != Origin::Nobody,
                Operation::Forwarded(forwarded) => forwarded.may_leave(),
            };
            self.due.add_next(cx.now.mono, fired, operation.task().deadline, repeats);
            self.leave_queue(fired.id);
        }
        self.post(cx);
    }

    /// As `rearm`, but the request gets its whole timeout again.
    pub(super) fn restart_timer(&mut self, cx: &mut Context, fired: Timer) {
        if let Some(operation) = find(&self.slots, fired.id) {
            self.due.restart(cx.now.mono, fired, operation.task().deadline);
            self.leave_queue(fired.id);
        }
        self.post(cx);
    }

    #[inline]
    fn leave_queue(&mut self, id: OperationId) {
        if std::mem::take(&mut self.slots[usize::from(id.index())].is_queued) {
            self.due.leave_queue();
        }
    }

    /// When the next timer is due.
    pub(super) fn next_due(&self) -> Option<Mono> {
        self.due.next()
    }

    /// See `RequestTimers::writes_older_than`.
    pub(super) fn writes_older_than(&self, now: Mono, age: Duration) -> Vec<OperationId> {
        self.due.writes_older_than(now, age)
    }

    /// See `RequestTimers::was_late_since`.
    pub(super) fn was_late_since(&self, since: Mono, now: Mono) -> bool {
        self.due.was_late_since(since, now)
    }

    /// The request; `None`: it has ended.
    #[inline]
    pub(super) fn get(&self, id: OperationId) -> Option<&Operation> {
        find(&self.slots, id)
    }

    /// As `get`.
    #[inline]
    pub(super) fn get_mut(&mut self, id: OperationId) -> Option<&mut Operation> {
        let slot = self.slots.get_mut(usize::from(id.index()))?;
        if slot.sequence == id.0 >> SLOT_BITS { slot.operation.as_mut() } else { None }
    }

    /// As `get_mut`. A small write gets the full state first.
    pub(super) fn widened(&mut self, id: OperationId) -> Option<&mut Operation> {
        self.get_mut(id)?;
        let operation = &mut self.slots[usize::from(id.index())].operation;
        if let Some(Operation::SmallWrite(write)) = operation.take_if(|it| matches!(it, Operation::SmallWrite(_))) {
            *operation = Some(Operation::Write(write.widen()));
        }
        operation.as_mut()
    }

    /// The request at an index of `OpenWrites`.
    pub(super) fn at(&self, index: u16) -> Option<&Operation> {
        self.slots[usize::from(index)].operation.as_ref()
    }

    /// As `at`.
    #[inline]
    pub(super) fn at_mut(&mut self, index: u16) -> Option<&mut Operation> {
        self.slots[usize::from(index)].operation.as_mut()
    }

    /// Removes a request that has ended, and returns it.
    #[inline]
    pub(super) fn take(&mut self, cx: &mut Context, id: OperationId) -> Option<Operation> {
        self.release(cx, id)?.take()
    }

    /// As `take`, without moving the request.
    #[inline]
    pub(super) fn remove(&mut self, cx: &mut Context, id: OperationId) {
        self.release(cx, id).into_iter().for_each(|operation| *operation = None);
    }

    /// Frees the slot and the memory of a request. The caller empties the slot.
    fn release(&mut self, cx: &mut Context, id: OperationId) -> Option<&mut Option<Operation>> {
        let operation = find(&self.slots, id)?;
        let kept = if operation.writes() { cx.open_writes.close(id.index()) } else { 0 };
        cx.ledger.subtract(Account::RequestHeap, operation.heap_bytes() + kept);
        cx.in_use().leave(operation.task().subject.hash);
        if cx.windows.is_busy() {
            cx.windows.on_ended(id);
        }
        self.leave_queue(id);
        self.free.push(id.index());
        self.len -= 1;
        Some(&mut self.slots[usize::from(id.index())].operation)
    }

    /// All ids in flight, in slot order.
    pub(super) fn ids(&self) -> Vec<OperationId> {
        let taken = (0..).zip(&self.slots).filter(|(_, slot)| slot.operation.is_some());
        taken.map(|(index, slot)| OperationId(slot.sequence << SLOT_BITS | index)).collect()
    }

    /// The reads and writes that this node coordinates, and when each began.
    pub(super) fn coordinated(&self) -> impl Iterator<Item = (&Task, Mono)> {
        self.slots.iter().filter_map(|slot| match slot.operation.as_ref()? {
            Operation::Read(Read { task, started, .. })
            | Operation::Write(Write { task, started, .. })
            | Operation::SmallWrite(Write { task, started, .. }) => Some((task, *started)),
            Operation::Forwarded(_) | Operation::DirectRead(_) | Operation::HeldReply(_) => None,
        })
    }
}

#[inline]
fn find(slots: &[Slot], id: OperationId) -> Option<&Operation> {
    let slot = slots.get(usize::from(id.index()))?;
    slot.operation.as_ref().filter(|_| slot.sequence == id.0 >> SLOT_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ShardConfig;
    use crate::coordinator::request::RequestKey;
    use crate::id::{KeyBytes, KeyHash, NamespaceId, NamespaceSlot, PartitionId};

    const MEMORY: u64 = 1 << 20;

    fn empty() -> (InFlight, Context) {
        let mut cx = Context::new(ShardConfig::alone(MEMORY));
        (InFlight::new(&mut cx), cx)
    }

    fn park(requests: &mut InFlight, cx: &mut Context, key_bytes: u64) -> OperationId {
        let subject = RequestKey {
            commits: false,
            namespace: NamespaceId(1),
            slot: NamespaceSlot(0),
            hash: KeyHash(1),
            partition: PartitionId(0),
            key: KeyBytes::from(&vec![0; usize::try_from(key_bytes).unwrap()][..]),
            copies: 1,
            read_asked: 1,
            write: 1,
            write_asked: 1,
            write_least: 0,
            conditional: false,
            condition_read_ms: None,
            options: Default::default(),
            limit: Mono(u64::MAX),
            strict: false,
            degraded: false,
        };
        let task = Task { origin: Origin::Nobody, subject, deadline: Mono(u64::MAX) };
        let forwarded = Forwarded {
            retry: None,
            may_abandon: false,
            task,
            started: Mono(0),
            to: 0,
            writes: false,
            is_edit: false,
            client_deadline: None,
            waits_until: Mono(0),
        };
        requests.park(cx, Operation::Forwarded(forwarded), None).0
    }

    #[test]
    fn a_late_reply_never_finds_the_request_that_took_its_slot() {
        let (mut requests, mut cx) = empty();
        let first = park(&mut requests, &mut cx, 1);
        assert!(requests.take(&mut cx, first).is_some());
        let second = park(&mut requests, &mut cx, 1);
        assert_ne!(first, second);
        assert!(requests.get_mut(first).is_none() && requests.get(first).is_none());
        assert!(requests.get_mut(second).is_some() && requests.get(second).is_some());
        assert!(requests.take(&mut cx, first).is_none());
        assert_eq!((requests.len(), requests.ids()), (1, vec![second]));
    }

    #[test]
    fn requests_are_admitted_while_there_is_room_and_give_theirs_back() {
        let ((mut requests, mut cx), mut parked) = (empty(), Vec::new());
        while let Some(needed) = requests.bytes_for(&cx, 1) {
            let before = cx.ledger.foreground();
            cx.ledger.post(Account::RequestReserve, needed);
            parked.push(park(&mut requests, &mut cx, 1));
            assert!((before + 1..=before + needed).contains(&cx.ledger.foreground()), "it takes what it was granted");
        }
        assert!(parked.len() >= FEWEST && requests.is_crowded());
        parked.into_iter().for_each(|id| requests.remove(&mut cx, id));
        assert!(requests.bytes_for(&cx, 1).is_some() && cx.ledger.of(Account::RequestHeap) == 0);
    }

    #[test]
    fn ended_requests_leave_room_for_others_before_their_timers_fire() {
        let (mut requests, mut cx) = empty();
        for _ in 0..10_000 {
            assert!(requests.bytes_for(&cx, 1).is_some());
            let id = park(&mut requests, &mut cx, 1);
            requests.remove(&mut cx, id);
        }
    }

    #[test]
    fn a_value_above_the_share_of_all_requests_is_admitted_while_the_others_own_little() {
        let ((mut requests, mut cx), all) = (empty(), MEMORY / REQUESTS_SHARE);
        park(&mut requests, &mut cx, all / 5);
        assert!(requests.bytes_for(&cx, 2 * all).is_some());
        park(&mut requests, &mut cx, all / 5);
        assert!(requests.bytes_for(&cx, 2 * all).is_none() && requests.bytes_for(&cx, all / 5).is_some());
    }
}
