//! The requests in flight of one shard: a bounded table that also tracks their timers and their memory.
//!
//! Invariant: ids are never reused, so a reply never matches the wrong request. An id has a sequence number in its high
//! bits and a slot in its low bits. A late reply finds another sequence number in its slot. Each process starts its
//! sequence at a random number.

use super::read_repair::RepairBudget;
use super::timeouts::{RequestTimers, TimerKind};
use super::{read_quorum, timeouts, write, write_quorum};
use crate::config::ShardConfig;
use crate::id::{KeyHash, NamespaceId, NodeId, PartitionId, TransactionId};
use crate::limits::IN_FLIGHT_PER_SHARD;
use crate::origin::{OperationId, Origin};
use crate::rng::Rng;
use crate::storage::{NamespaceSlot, Pin};
use crate::tier::in_use::InUse;
use crate::time::Mono;
use crate::value::OwnedEntry;
use crate::value::mutation::is_query;
use crate::view::View;
use crate::wire::client::{Condition, Ttl};
use crate::wire::peer::KeyRef;
use crate::wire::request_options::RequestOptions;
use std::time::Duration;

const SLOT_BITS: u32 = 16;
const _: () = assert!(IN_FLIGHT_PER_SHARD <= 1 << SLOT_BITS);

/// The key of a request, with the quorum settings that apply to it.
#[derive(Clone, Debug)]
pub(crate) struct RequestKey {
    pub(crate) namespace: NamespaceId,
    pub(crate) slot: NamespaceSlot,
    pub(crate) hash: KeyHash,
    pub(crate) partition: PartitionId,
    pub(crate) key: Box<[u8]>,
    /// N, clamped to the layout.
    pub(crate) copies: u8,
    /// W, clamped.
    pub(crate) write: u8,
    /// W as requested. The other active layout may have more owners.
    pub(crate) write_asked: u8,
    /// W of the namespace, if the request is strict.
    pub(crate) write_least: u8,
    /// The new value depends on the previous one, so it must not replace a newer write.
    pub(crate) conditional: bool,
    /// The options that the client sent.
    pub(crate) options: RequestOptions,
    pub(crate) strict: bool,
    pub(crate) degraded: bool,
    /// The encoded result of a mutation, sent once the write is acknowledged.
    pub(crate) answer: Option<Box<[u8]>>,
}

impl RequestKey {
    /// The key in the form that messages and the replica use.
    #[inline]
    pub(crate) fn key_ref(&self) -> KeyRef<'_> {
        KeyRef { namespace: self.namespace, hash: self.hash, key: &self.key }
    }

    /// W among `owners` owners. A strict write needs at least the votes that resync and layout changes rely on
    /// (`anti_entropy::readiness::needed`). With fewer, all owners that hold the write could leave without any node
    /// noticing the loss.
    pub(crate) fn votes_among(&self, owners: u8) -> u8 {
        self.write_asked.max(self.write_least.min(owners / 2 + 1)).min(owners)
    }
}

/// A write that runs after its quorum read.
#[derive(Clone, Debug)]
pub(crate) struct ConditionalWrite {
    pub(crate) change: ConditionalOp,
    pub(crate) condition: Condition,
    /// Another node may coordinate the same key, so the read announces this decision to all owners.
    pub(crate) careful: bool,
    /// The node that this write yields to, because it is about to decide on the same key.
    pub(crate) left_to: Option<NodeId>,
    /// An owner has refused the read, because another node has locked its copy.
    pub(crate) met_lock: bool,
}

impl ConditionalWrite {
    pub(crate) fn new(change: ConditionalOp, condition: Condition) -> Self {
        Self { change, condition, careful: false, left_to: None, met_lock: false }
    }
}

/// The operation of a conditional write.
#[derive(Clone, Debug)]
pub(crate) enum ConditionalOp {
    /// A new value.
    Put { value: Box<[u8]>, ttl: Ttl },
    /// A tombstone.
    Delete,
    /// The same value with a new expiry.
    Touch { ttl: Ttl },
    /// A mutation of a typed value (`value::mutation`), or a query.
    Mutate { mutation: Box<[u8]>, new_ttl: Ttl },
    /// A step of a transaction. With `lock`, its read locks the copies for this transaction and this time.
    Step { step: Box<[u8]>, lock: Option<(TransactionId, Duration)> },
}

impl ConditionalOp {
    /// Whether it may build a typed value on the old one.
    pub(super) fn mutates(&self) -> bool {
        match self {
            Self::Mutate { mutation, .. } => !is_query(mutation),
            Self::Step { step, .. } => crate::transaction::step::may_mutate(step),
            Self::Put { .. } | Self::Delete | Self::Touch { .. } => false,
        }
    }

    /// The lock that its read takes.
    pub(super) fn lock(&self) -> Option<(TransactionId, Duration)> {
        if let Self::Step { lock, .. } = self { *lock } else { None }
    }

    /// Whether it is a query, which may pass a lock.
    pub(super) fn is_query(&self) -> bool {
        matches!(self, Self::Mutate { mutation, .. } if is_query(mutation))
    }
}

/// The current phase of a request.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// Collecting read votes.
    Read {
        votes: read_quorum::ReadQuorum,
        /// The newest entry that arrived with its value.
        body: Option<OwnedEntry>,
        /// The version that is being fetched, and the position of the holder that was asked last.
        fetching: Option<(crate::value::Version, usize)>,
        /// The write that follows the read; `None` for a plain read.
        conditional: Option<ConditionalWrite>,
    },
    /// Collecting write votes.
    Write {
        votes: write_quorum::WriteQuorum,
        /// The version that was sent to the replicas.
        version: crate::value::Version,
        /// The expiry, kept in case the write gets a new version.
        expiry: write::Expiry,
        /// Protects the coordinator's own copy from eviction.
        pin: Option<Pin>,
        /// A copy of the write, once a newer entry from a peer has replaced it in the memtable.
        kept: Option<OwnedEntry>,
    },
    /// Forwarded to an owner.
    Forwarded {
        /// The owner.
        to: u16,
        /// Whether the request writes.
        writes: bool,
    },
}

/// One request in flight.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) origin: Origin,
    pub(crate) subject: RequestKey,
    pub(crate) started: Mono,
    pub(crate) deadline: Mono,
    pub(crate) phase: Phase,
}

#[derive(Debug)]
struct Slot {
    sequence: u64,
    operation: Option<Operation>,
    /// The previous and next slots in its list of writes.
    neighbours: [Option<u16>; 2],
}

/// All requests in flight. See the module.
#[derive(Debug)]
pub(crate) struct InFlight {
    slots: Vec<Slot>,
    free: Vec<u16>,
    sequence: u64,
    len: usize,
    most: usize,
    /// The heads of linked lists of writes in flight, including the reads of conditional writes. The low bits of the
    /// key's hash select the list. Most entries that peers send find an empty list.
    writes: Box<[Option<u16>; WRITES]>,
    due: RequestTimers,
    /// Heap bytes that requests own: keys and buffered values.
    owned: u64,
    owned_max: u64,
    /// Bytes reserved for the current request that it does not own yet. Otherwise a hint for an unreachable owner could
    /// take the same memory.
    reserved: u64,
    repairs: RepairBudget,
    in_use: InUse,
}

/// The table and the heap bytes of requests may each take 1/`SHARE` of the memory.
const SHARE: u64 = 16;
const WRITES: usize = 1024;
/// The minimum capacity, however small the memory limit is.
const FEWEST: usize = 8;

fn bucket(hash: KeyHash) -> usize {
    usize::try_from(hash.0 % WRITES as u64).expect("below WRITES")
}

impl InFlight {
    /// An empty table. It grows on demand and never shrinks.
    pub(crate) fn new(config: &ShardConfig) -> Self {
        let bytes = config.memory / SHARE;
        let slots = usize::try_from(bytes).unwrap_or(usize::MAX) / (size_of::<Slot>() + size_of::<u16>());
        let most = slots.clamp(FEWEST, IN_FLIGHT_PER_SHARD);
        // Random at each start, because responses to an earlier process may still arrive.
        let process = Rng::fork(config.seed, &format!("requests in flight of {}", config.actor.0)).next();
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            sequence: process >> (SLOT_BITS + 1),
            len: 0,
            most,
            writes: Box::new([None; WRITES]),
            due: RequestTimers::new(),
            owned: 0,
            owned_max: bytes,
            reserved: 0,
            repairs: RepairBudget::default(),
            in_use: InUse::default(),
        }
    }

    /// Reports the keys of later requests to `in_use`.
    pub(crate) fn set_in_use(&mut self, in_use: InUse) {
        self.in_use = in_use;
    }

    /// Whether a write to a key with this hash may be in flight. There are no false negatives.
    #[inline]
    pub(crate) fn may_be_written(&self, hash: KeyHash) -> bool {
        self.writes[bucket(hash)].is_some()
    }

    /// Whether a write of a key with this hash is in flight, or is being decided.
    pub(crate) fn is_written(&self, hash: KeyHash) -> bool {
        self.writes_of(hash).next().is_some()
    }

    /// Whether a write of a key with this hash is in flight, and no other node has stored it yet.
    pub(crate) fn has_lone_write(&self, hash: KeyHash, view: &View) -> bool {
        self.writes_of(hash).any(|write| matches!(&write.phase, Phase::Write { votes, .. } if votes.is_lone(view)))
    }

    fn writes_of(&self, hash: KeyHash) -> impl Iterator<Item = &Operation> {
        let slot = |index: Option<u16>| index.map(|index| &self.slots[usize::from(index)]);
        let list = std::iter::successors(slot(self.writes[bucket(hash)]), move |last| slot(last.neighbours[1]));
        list.filter_map(|slot| slot.operation.as_ref()).filter(move |operation| operation.subject.hash == hash)
    }

    /// Pushes the request at `index` onto its list of writes, if it belongs to one.
    fn link(&mut self, index: u16) {
        let slot = &mut self.slots[usize::from(index)];
        let Some(list) = slot.operation.as_ref().and_then(Operation::list) else { return };
        let next = self.writes[list].replace(index);
        slot.neighbours = [None, next];
        if let Some(next) = next {
            self.slots[usize::from(next)].neighbours[0] = Some(index);
        }
    }

    /// Takes `operation`, which was at `index`, out of its list.
    fn unlink(&mut self, index: usize, operation: &Operation) {
        let Some(list) = operation.list() else { return };
        let [before, next] = std::mem::take(&mut self.slots[index].neighbours);
        match before {
            Some(before) => self.slots[usize::from(before)].neighbours[1] = next,
            None => self.writes[list] = next,
        }
        if let Some(next) = next {
            self.slots[usize::from(next)].neighbours[0] = before;
        }
    }

    /// Calls `visit` with the writes of this key in flight, including the reads of conditional writes.
    fn visit_writes(&mut self, key: &KeyRef<'_>, mut visit: impl FnMut(&mut Operation)) {
        let mut next = self.writes[bucket(key.hash)];
        while let Some(index) = next {
            let slot = &mut self.slots[usize::from(index)];
            next = slot.neighbours[1];
            slot.operation.iter_mut().filter(|operation| operation.subject.key_ref() == *key).for_each(&mut visit);
        }
    }

    /// The total memory of one more request that owns `bytes`; `None` if it cannot be admitted.
    pub(super) fn bytes_for(&self, bytes: u64) -> Option<u64> {
        let needed = bytes + self.growth() + timeouts::REQUEST_BYTES;
        (self.len < self.most && self.may_own(needed)).then_some(needed)
    }

    /// Whether requests may own `bytes` more. A value larger than the whole share is admitted while the other requests
    /// own little.
    pub(super) fn may_own(&self, bytes: u64) -> bool {
        let share = self.owned_max;
        let share = if bytes > share { bytes + share / 4 } else { share };
        self.owned + bytes <= share
    }

    /// Reserves `bytes` for the current request, until it is parked or has ended.
    pub(super) fn reserve(&mut self, bytes: u64) {
        self.reserved = bytes;
    }

    /// Bytes that one more request adds to the table.
    fn growth(&self) -> u64 {
        let full = self.free.is_empty() && self.slots.len() == self.slots.capacity();
        if full { self.step() as u64 * (size_of::<Slot>() + size_of::<u16>()) as u64 } else { 0 }
    }

    fn step(&self) -> usize {
        self.slots.len().clamp(FEWEST, (self.most - self.slots.len()).max(FEWEST))
    }

    /// The number of requests in flight.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether the table is at least half full. Background work then yields to clients.
    pub(crate) fn is_crowded(&self) -> bool {
        self.len >= self.most / 2
    }

    /// Whether a read repair of `bytes` may be sent now. Clients have priority.
    pub(super) fn may_repair(&mut self, bytes: u64, now: Mono) -> bool {
        !self.is_crowded() && self.repairs.take(bytes, now)
    }

    /// Adds a request to the table and starts its timers. The caller has checked `bytes_for`.
    pub(super) fn park(&mut self, now: Mono, operation: Operation) -> OperationId {
        let (is_read, deadline) = (matches!(operation.phase, Phase::Read { .. }), operation.deadline);
        self.owned += operation.heap_bytes();
        self.reserved = 0;
        let id = self.insert(operation);
        let slots = &self.slots;
        self.due.add(now, id, is_read, deadline, |id| find(slots, id).is_none());
        id
    }

    fn insert(&mut self, operation: Operation) -> OperationId {
        assert!(self.len < self.most, "admission refuses requests beyond the table");
        self.sequence += 1;
        self.len += 1;
        self.in_use.enter(operation.subject.hash);
        if self.free.is_empty() && self.slots.len() == self.slots.capacity() {
            let step = self.step();
            self.slots.reserve_exact(step);
            self.free.reserve_exact(self.slots.capacity());
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { sequence: 0, operation: None, neighbours: [None; 2] });
            u16::try_from(self.slots.len() - 1).expect("IN_FLIGHT_PER_SHARD slots fit 16 bits")
        });
        let slot = &mut self.slots[usize::from(index)];
        (slot.sequence, slot.operation) = (self.sequence, Some(operation));
        self.link(index);
        OperationId(self.sequence << SLOT_BITS | u64::from(index))
    }

    /// Restarts the soft timeout of a request that keeps waiting.
    pub(super) fn rearm_soft_timeout(&mut self, now: Mono, id: OperationId, is_read: bool) {
        let slots = &self.slots;
        self.due.add_soft_timeout(now, id, is_read, |id| find(slots, id).is_none());
    }

    /// Takes the next timer that is due.
    pub(super) fn due(&mut self, now: Mono, hedge_after: Duration) -> Option<(TimerKind, OperationId)> {
        self.due.pop(now, hedge_after)
    }

    /// When the next timer is due.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due.next()
    }

    /// Whether the request has ended.
    #[inline]
    pub(super) fn is_over(&self, id: OperationId) -> bool {
        find(&self.slots, id).is_none()
    }

    /// The request; `None`: it has ended.
    #[inline]
    pub(crate) fn get_mut(&mut self, id: OperationId) -> Option<&mut Operation> {
        let slot = self.slots.get_mut(slot_index(id))?;
        if slot.sequence == id.0 >> SLOT_BITS { slot.operation.as_mut() } else { None }
    }

    /// The key hash of the request; `None`: it has ended.
    #[inline]
    pub(crate) fn hash_of(&self, id: OperationId) -> Option<KeyHash> {
        find(&self.slots, id).map(|operation| operation.subject.hash)
    }

    /// Buffers an entry that a peer sent for a read.
    pub(super) fn hold_body(&mut self, id: OperationId, entry: OwnedEntry) {
        let Some(operation) = self.get_mut(id) else { return };
        let before = operation.heap_bytes();
        if let Phase::Read { body, .. } = &mut operation.phase {
            *body = Some(entry);
        }
        let after = operation.heap_bytes();
        self.owned = self.owned - before + after;
    }

    /// A newer entry replaces `held` in the memtable. If `held` is a write in flight with a waiting caller, the request
    /// keeps it.
    pub(super) fn keep_displaced(&mut self, key: &KeyRef<'_>, held: OwnedEntry) {
        let (bytes, mut held) = (held.value.as_ref().map_or(0, |value| value.len() as u64), Some(held));
        self.visit_writes(key, |operation| {
            if operation.origin != Origin::Nobody
                && let Phase::Write { version, kept: kept @ None, .. } = &mut operation.phase
            {
                *kept = held.take_if(|held| held.version == *version);
            }
        });
        self.owned += if held.is_none() { bytes } else { 0 };
    }

    /// Removes a request that has ended.
    pub(super) fn take(&mut self, id: OperationId) -> Option<Operation> {
        let index = slot_index(id);
        let slot = self.slots.get_mut(index)?;
        if slot.sequence != id.0 >> SLOT_BITS {
            return None;
        }
        let operation = slot.operation.take()?;
        self.unlink(index, &operation);
        self.free.push(u16::try_from(index).expect("16 bits"));
        self.len -= 1;
        self.in_use.leave(operation.subject.hash);
        self.owned -= operation.heap_bytes();
        Some(operation)
    }

    /// All ids in flight, in slot order.
    pub(crate) fn ids(&self) -> Vec<OperationId> {
        let slots = self.slots.iter().enumerate();
        slots
            .filter(|(_, slot)| slot.operation.is_some())
            .map(|(index, slot)| OperationId(slot.sequence << SLOT_BITS | index as u64))
            .collect()
    }

    /// Calls `visit` with the conditional writes of this key that still wait for their read.
    pub(crate) fn visit_undecided(&mut self, key: &KeyRef<'_>, mut visit: impl FnMut(&mut ConditionalWrite)) {
        self.visit_writes(key, |operation| {
            if let Phase::Read { conditional: Some(conditional), .. } = &mut operation.phase {
                visit(conditional);
            }
        });
    }

    /// Whether this node still coordinates a request that began at or before `since`.
    pub(crate) fn any_since_before(&self, since: Mono) -> bool {
        let began =
            |operation: &Operation| operation.started <= since && !matches!(operation.phase, Phase::Forwarded { .. });
        self.slots.iter().filter_map(|slot| slot.operation.as_ref()).any(began)
    }

    /// Whether a caller waits for a request that this node coordinates.
    pub(crate) fn any_coordinated(&self) -> bool {
        let waits = |operation: &Operation| {
            operation.origin != Origin::Nobody && !matches!(operation.phase, Phase::Forwarded { .. })
        };
        self.slots.iter().filter_map(|slot| slot.operation.as_ref()).any(waits)
    }

    /// Bytes that all requests take or have reserved.
    pub(crate) fn bytes(&self) -> u64 {
        let table = self.slots.capacity() * size_of::<Slot>() + self.free.capacity() * size_of::<u16>();
        (table + size_of_val(&*self.writes)) as u64 + self.owned + self.reserved + self.due.bytes()
    }
}

fn slot_index(id: OperationId) -> usize {
    usize::try_from(id.0 & ((1 << SLOT_BITS) - 1)).expect("16 bits")
}

/// The request; `None`: it has ended.
#[inline]
fn find(slots: &[Slot], id: OperationId) -> Option<&Operation> {
    let slot = slots.get(slot_index(id))?;
    slot.operation.as_ref().filter(|_| slot.sequence == id.0 >> SLOT_BITS)
}

impl Operation {
    /// The list of writes that it belongs to.
    fn list(&self) -> Option<usize> {
        let writes = matches!(self.phase, Phase::Write { .. } | Phase::Read { conditional: Some(_), .. });
        writes.then(|| bucket(self.subject.hash))
    }

    /// The heap bytes that it owns, including those reserved for its write phase.
    fn heap_bytes(&self) -> u64 {
        let answer = self.subject.answer.as_ref().map_or(0, |answer| answer.len() as u64);
        let key = self.subject.key.len() as u64 + answer;
        let phase = match &self.phase {
            Phase::Read { body, conditional, .. } => {
                let body = body.as_ref().and_then(|entry| entry.value.as_ref()).map_or(0, |value| value.len() as u64);
                let conditional = match conditional.as_ref().map(|conditional| &conditional.change) {
                    Some(
                        ConditionalOp::Put { value, .. }
                        | ConditionalOp::Mutate { mutation: value, .. }
                        | ConditionalOp::Step { step: value, .. },
                    ) => timeouts::WRITE_BYTES + value.len() as u64,
                    Some(ConditionalOp::Delete | ConditionalOp::Touch { .. }) => timeouts::WRITE_BYTES,
                    None => 0,
                };
                body + conditional
            }
            Phase::Write { kept, .. } => {
                kept.as_ref().and_then(|entry| entry.value.as_ref()).map_or(0, |value| value.len() as u64)
            }
            Phase::Forwarded { .. } => 0,
        };
        key + phase
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation() -> Operation {
        Operation {
            origin: Origin::Nobody,
            subject: RequestKey {
                namespace: NamespaceId(1),
                slot: NamespaceSlot(0),
                hash: KeyHash(1),
                partition: PartitionId(0),
                key: Box::from(*b"k"),
                copies: 1,
                write: 1,
                write_asked: 1,
                write_least: 0,
                conditional: false,
                options: RequestOptions::default(),
                strict: false,
                degraded: false,
                answer: None,
            },
            started: Mono(0),
            deadline: Mono(1),
            phase: Phase::Forwarded { to: 0, writes: false },
        }
    }

    #[test]
    fn a_late_reply_never_finds_the_request_that_took_its_slot() {
        let mut requests = InFlight::new(&ShardConfig::alone(1 << 20));
        let first = requests.park(Mono(0), operation());
        assert!(requests.take(first).is_some());
        let second = requests.park(Mono(0), operation());
        assert_ne!(first, second);
        assert!(requests.get_mut(first).is_none() && requests.is_over(first));
        assert!(requests.get_mut(second).is_some() && !requests.is_over(second));
        assert!(requests.take(first).is_none());
        assert_eq!((requests.len(), requests.ids()), (1, vec![second]));
    }

    #[test]
    fn a_visit_looks_at_writes_of_similar_hashes_alone_whichever_have_ended() {
        let mut requests = InFlight::new(&ShardConfig::alone(4 << 20));
        let (votes, conditional) = (
            read_quorum::ReadQuorum::new(&[0], 1, false),
            ConditionalWrite::new(ConditionalOp::Delete, Condition::Always),
        );
        let phase = Phase::Read { votes, body: None, fetching: None, conditional: Some(conditional) };
        let mut write = Operation { phase, ..operation() };
        let ids = [1, 1 + WRITES as u64, 2, 1].map(|hash| {
            write.subject.hash = KeyHash(hash);
            requests.park(Mono(0), write.clone())
        });
        for (ended, listed, of_key) in [(2, 3, 2), (1, 2, 2), (3, 1, 1), (0, 0, 0)] {
            requests.take(ids[ended]);
            let next = |at: &u16| requests.slots[usize::from(*at)].neighbours[1];
            assert_eq!(std::iter::successors(requests.writes[1], next).count(), listed);
            let mut seen = 0;
            requests.visit_undecided(&operation().subject.key_ref(), |_| seen += 1);
            assert_eq!(seen, of_key);
        }
    }

    #[test]
    fn requests_are_admitted_while_there_is_room_and_give_theirs_back() {
        let mut requests = InFlight::new(&ShardConfig::alone(1 << 20));
        let mut parked = Vec::new();
        while let Some(needed) = requests.bytes_for(1) {
            let before = requests.bytes();
            requests.reserve(needed);
            assert_eq!(requests.bytes(), before + needed);
            parked.push(requests.park(Mono(0), operation()));
            assert!(requests.bytes() <= before + needed, "it takes no more than it was granted");
        }
        assert!(parked.len() >= FEWEST && requests.is_crowded() && !requests.may_repair(1, Mono(0)));
        parked.into_iter().for_each(|id| assert!(requests.take(id).is_some()));
        assert!(requests.bytes_for(1).is_some() && requests.owned == 0);
    }

    #[test]
    fn a_value_above_the_share_of_all_requests_is_admitted_while_the_others_own_little() {
        let mut requests = InFlight::new(&ShardConfig::alone(1 << 20));
        let all = (1 << 20) / SHARE;
        let mut owning = operation();
        owning.subject.key = vec![0; usize::try_from(all / 5).unwrap()].into();
        requests.park(Mono(0), owning.clone());
        assert!(requests.bytes_for(2 * all).is_some());
        requests.park(Mono(0), owning);
        assert!(requests.bytes_for(2 * all).is_none() && requests.bytes_for(all / 5).is_some());
    }
}
