//! Makes requests wait for cold values, and resumes them (protocol.md, "SSD tier").
//!
//! A request waits before it changes anything, as its frame, and then starts again. Later requests of clients for that
//! key wait behind it. Without a tier, a request pays one check.
//!
//! | request for a cold value | waits | and then |
//! |---|---|---|
//! | unconditional write of a string, delete, read of a version | no | |
//! | cache read, vote, plain read of another coordinator | 40 ms | goes on, and finds the copy `Cold` |
//! | any other get; read or lock for another coordinator's write | 200 ms | the same |
//! | any other | 200 ms | is refused as `Overloaded` |
//!
//! A request also waits while too many loads are under way to start its own.

use super::Shard;
use crate::id::KeyHash;
use crate::origin::{Origin, PeerShard, Sender};
use crate::outbox::ShardOutbox;
use crate::replica::LoadResult;
use crate::storage::NamespaceSlot;
use crate::tier::in_use::InUse;
use crate::tier::loads::{Load, Loads, Waiter};
use crate::tier::{Stub, TierConfig, TierEvent, TierStats};
use crate::time::{Mono, Now};
use crate::transaction::step::Step;
use crate::wire::ReadPurpose;
use crate::wire::client::{Condition, Op, Reply, Request, Status, Ttl};
use crate::wire::peer::{Found, KeyRef, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind};
use crate::wire::region::ImportForm;
use bytes::BytesMut;
use std::time::Duration;

/// How long a load may take before a cache read goes on without it.
const READ_WAIT: Duration = Duration::from_millis(40);
/// How long other requests wait for a load.
const EDIT_WAIT: Duration = Duration::from_millis(200);

/// What a request needs of the value of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    /// Another owner can send it instead. The request waits this long.
    Read(Duration),
    Value,
}

/// The gate's decision.
enum Passage {
    Passes,
    Waits,
    Refused,
}

/// The waiting request that is being resumed.
#[derive(Clone, Copy)]
pub(super) struct Resumed {
    hash: KeyHash,
    until: Mono,
}

/// `None`: the request touches no entry.
fn need_of(op: &Op<'_>) -> Option<Need> {
    Some(match *op {
        Op::Inspect | Op::List { .. } => return None,
        Op::Vote { digest: true, .. } | Op::Delete { condition: Condition::Always } => Need::Nothing,
        Op::Put { ttl, condition: Condition::Always, .. } if ttl != Ttl::Keep => Need::Nothing,
        Op::Get => Need::Read(EDIT_WAIT),
        Op::Vote { .. } => Need::Read(READ_WAIT),
        Op::Query { .. } | Op::Put { .. } | Op::Delete { .. } | Op::Mutate { .. } | Op::Touch { .. } => Need::Value,
        Op::Transact { step } => match Step::decode(step)? {
            Step::Peek { wants_value: false } | Step::Log { .. } | Step::Forget(_) => return None,
            Step::Unlock(_) => Need::Nothing,
            _ => Need::Value,
        },
    })
}

impl Shard {
    /// Gives the shard an SSD tier. Call it before `restore` and before any input.
    pub fn open_tier(&mut self, config: TierConfig) {
        self.in_use = InUse::new();
        self.in_flight.set_in_use(self.in_use.clone());
        self.locks.set_in_use(self.in_use.clone());
        self.replica.open_tier(config, self.in_use.clone());
    }

    /// The counters and gauges of the tier; `None` without one.
    pub fn tier_stats(&self) -> Option<TierStats> {
        self.replica.tier_stats()
    }

    /// The bytes in the buffers of loads and their waiting requests, and the bytes that are accounted for them. It
    /// walks all buffers.
    pub fn audit_loads(&self) -> Option<(u64, u64)> {
        self.replica.loads().map(|loads| (loads.buffered_bytes(), loads.bytes()))
    }

    /// Whether requests wait at this key. A shortcut must not overtake them.
    #[inline]
    pub(crate) fn waits_for_load(&self, hash: KeyHash) -> bool {
        self.replica.loads().is_some_and(|loads| loads.has_waiters(hash))
    }

    /// Whether a request can run without waiting for the tier. Its key then stays in memory during this input.
    #[inline]
    pub(crate) fn runs_without_load(&self, hash: KeyHash, request: &Request<'_>) -> bool {
        let Some(loads) = self.replica.loads() else { return true };
        let Some(need) = need_of(&request.op) else { return true };
        self.in_use.set_current(hash);
        let key = KeyRef { namespace: request.namespace, hash, key: request.key };
        !loads.has_waiters(hash) && (need == Need::Nothing || self.stub_of(&key).is_none())
    }

    fn stub_of(&self, key: &KeyRef<'_>) -> Option<(NamespaceSlot, Stub)> {
        let slot = self.replica.live_rules(key.namespace)?.slot;
        Some((slot, self.replica.stub(slot, key)?.1))
    }

    /// Queues or refuses a client's request that cannot run without the tier. Returns whether it did.
    #[inline]
    pub(crate) fn stop_cold_request(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        if self.runs_without_load(hash, request) || request.deadline_ms == 0 {
            return false;
        }
        let key = KeyRef { namespace: request.namespace, hash, key: request.key };
        let need = match request.op {
            Op::Get if self.replica.may_miss_cold(key.namespace, request.options.purpose) => Need::Read(READ_WAIT),
            op => need_of(&op).unwrap_or(Need::Nothing),
        };
        let sender = Sender::Client(origin, now.mono + Duration::from_millis(u64::from(request.deadline_ms)));
        // A carried vote is valid only for a moment.
        let encode = |frame: &mut BytesMut| Request { vote: None, ..*request }.encode(frame);
        match self.pass_or_wait(now, &key, need, sender, encode) {
            Passage::Passes => return false,
            Passage::Waits => {}
            // The client then asks a coordinator.
            Passage::Refused if matches!(request.op, Op::Vote { .. }) => {
                self.answer(origin, Reply::status(0, Status::NotOwner), out);
            }
            Passage::Refused => self.refuse_not_loaded(origin, &key, out),
        }
        true
    }

    /// Queues or refuses the message of another coordinator, if it needs a cold value. Returns whether it did.
    #[inline]
    pub(super) fn stop_cold_message(
        &mut self,
        now: Now,
        from: PeerShard,
        message: &PeerMessage<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        if self.replica.loads().is_none() {
            return false;
        }
        let (id, key, need) = match *message {
            PeerMessage::Read { id, key, full: true, decides, is_for_write, .. } => {
                let may_miss =
                    !decides && !is_for_write && self.replica.may_miss_cold(key.namespace, ReadPurpose::Cache);
                (id, key, Need::Read(if may_miss { READ_WAIT } else { EDIT_WAIT }))
            }
            PeerMessage::Lock { id, key, .. } => (id, key, Need::Read(EDIT_WAIT)),
            PeerMessage::Pull { id, key, round: 0, .. } => (id, key, Need::Value),
            PeerMessage::Replicate {
                kind: ReplicationKind::Import { form: ImportForm::Offer | ImportForm::Invalidation, .. },
                ..
            } => return false,
            PeerMessage::Replicate { id, key, entry, fallback_for: None, kind, .. } => {
                let joins = |slot| self.replica.join_needs_load(slot, &key, &entry);
                let needs = kind == ReplicationKind::Patch || self.replica.slot(key.namespace).is_some_and(joins);
                (id, key, if needs { Need::Value } else { Need::Nothing })
            }
            _ => return false,
        };
        self.in_use.set_current(key.hash);
        if need == Need::Nothing || self.stub_of(&key).is_none() {
            return false;
        }
        match self.pass_or_wait(now, &key, need, Sender::Peer(from), |frame| message.encode(frame)) {
            Passage::Passes => return false,
            Passage::Waits => {}
            Passage::Refused => {
                let (hlc, state, refusal) = (self.replica.reading(now), ReplicaState::Fallback, Refusal::Overloaded);
                let refused = match message {
                    PeerMessage::Pull { .. } => {
                        let found = Found::Refused(refusal);
                        PeerMessage::Pulled { id, hlc, hash: key.hash, round: 0, found, answer: &[] }
                    }
                    _ => PeerMessage::Replicated { id, hlc, state, outcome: Replicated::Refused(refusal) },
                };
                out.send(from, &refused);
            }
        }
        true
    }

    /// Starts the load that a request needs, and queues the request if it can wait.
    #[cold]
    fn pass_or_wait(
        &mut self,
        now: Now,
        key: &KeyRef<'_>,
        need: Need,
        sender: Sender,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Passage {
        let timeout = if let Need::Read(timeout) = need { timeout } else { EDIT_WAIT };
        let mut until = self.resumed.filter(|it| it.hash == key.hash).map_or(now.mono + timeout, |it| it.until);
        if let Sender::Client(_, deadline) = sender {
            until = until.min(deadline);
        }
        let is_behind_others = matches!(sender, Sender::Client(..)) && self.waits_for_load(key.hash);
        let stub = self.stub_of(key).filter(|_| need != Need::Nothing);
        let mut is_deferred = false;
        match stub.filter(|(slot, stub)| !self.drop_overwritten(*slot, key, stub)) {
            // A load that is overdue already makes no further request wait.
            Some((_, stub)) if until > now.mono => match self.load(now, key, stub) {
                Some(began) => until = until.min(began + timeout),
                None => is_deferred = true,
            },
            None if !is_behind_others => return Passage::Passes,
            Some(_) | None => {}
        }
        if (until > now.mono || is_behind_others) && self.wait_for_load(key.hash, sender, until, encode) {
            self.replica.loads_mut().filter(|_| is_deferred).into_iter().for_each(|loads| loads.defer(key.hash));
            return Passage::Waits;
        }
        self.replica.loads_mut().into_iter().for_each(|loads| loads.stats.load_timeouts += 1);
        if matches!(need, Need::Read(_)) && !is_behind_others { Passage::Passes } else { Passage::Refused }
    }

    /// Drops a stub whose value the ring has overwritten. Returns whether it did.
    fn drop_overwritten(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, stub: &Stub) -> bool {
        let is_dropped = self.replica.is_overwritten(stub) && self.replica.lose_stub(slot, key, stub);
        if is_dropped {
            self.on_value_lost(key);
        }
        is_dropped
    }

    /// A namespace without eviction has no ghosts. So a copy that has lost a value must resync before it votes again.
    fn on_value_lost(&mut self, key: &KeyRef<'_>) {
        if let Some(rules) = self.replica.rules(key.namespace).filter(|rules| !rules.evictable) {
            self.anti_entropy.distrust((rules.n, key.hash.partition(self.config.partitions)));
        }
    }

    /// See `Replica::load`.
    fn load(&mut self, now: Now, key: &KeyRef<'_>, stub: Stub) -> Option<Mono> {
        let is_running = self.replica.loads_mut()?.running(&stub).is_some();
        (is_running || self.make_room_for(Load::bytes_for(key.key, &stub))).then_some(())?;
        self.replica.load(now.mono, key, stub)
    }

    /// Queues a request. Returns `false` if it finds no memory.
    fn wait_for_load(
        &mut self,
        hash: KeyHash,
        sender: Sender,
        until: Mono,
        encode: impl FnOnce(&mut BytesMut),
    ) -> bool {
        let mut frame = BytesMut::new();
        encode(&mut frame);
        let waiter = Waiter { sender, frame: Vec::from(frame).into(), until };
        let fits =
            self.replica.loads().is_some_and(|loads| loads.may_wait(&waiter)) && self.make_room_for(waiter.bytes());
        if let Some(loads) = self.replica.loads_mut().filter(|_| fits) {
            loads.wait(hash, waiter);
        }
        fits
    }

    /// Takes an answer of the driver.
    pub(super) fn on_tier_event(&mut self, now: Now, event: TierEvent<'_>, out: &mut dyn ShardOutbox) {
        let (id, record) = match event {
            TierEvent::Written { through } => return self.replica.on_ring_written(through),
            TierEvent::Writable(is_writable) => return self.replica.set_ring_writable(is_writable),
            TierEvent::Loaded { id, record } => (id, Ok(record)),
            TierEvent::LoadFailed { id, is_lost } => (id, Err(is_lost)),
        };
        let Some(load) = self.replica.loads_mut().and_then(|loads| loads.end(id)) else { return };
        let key = KeyRef { namespace: load.namespace, hash: load.hash, key: &load.key };
        self.in_use.enter(key.hash);
        if !load.is_background {
            self.reserve();
        }
        let result = self.replica.end_load(now.mono, &load, record);
        if result == LoadResult::Damaged {
            self.on_value_damaged(&key, &load.stub);
        }
        // Another load would fail too. A newer stub gets one of its own.
        let has_failed = self.stub_of(&key).is_some_and(|(_, stub)| stub == load.stub);
        let (resumed, reads) = self.resume_cold(now, key.hash, has_failed, out);
        if result == LoadResult::Promoted {
            self.replica.loads_mut().into_iter().for_each(|loads| loads.stats.hits += reads);
            if let Some(slot) = self.replica.slot(key.namespace).filter(|_| resumed == 1) {
                self.replica.forget_uses(slot, key.hash);
            }
        }
        self.in_use.leave(key.hash);
        self.start_deferred_loads(now, out);
        if load.is_background && self.replica.loads().is_some_and(|loads| loads.is_background_idle()) {
            self.on_staged(now, out);
        }
    }

    /// Resumes the requests whose loads could not start, the oldest first, until one must wait again.
    fn start_deferred_loads(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        while let Some((turn, hash)) = self.replica.loads().and_then(Loads::first_deferred) {
            self.resume_cold(now, hash, false, out);
            if self.replica.loads_mut().is_some_and(|loads| loads.restore_turn(hash, turn)) {
                return;
            }
        }
    }

    /// All background loads have ended.
    fn on_staged(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        self.resume_stream_pulls(now, out);
        self.send_cold_repairs(now, out);
    }

    /// Starts the requests of a key again. With `gives_up` they wait no longer. Returns their number, and how many of
    /// them are reads of clients.
    fn resume_cold(&mut self, now: Now, hash: KeyHash, gives_up: bool, out: &mut dyn ShardOutbox) -> (usize, u64) {
        let waiters = self.replica.loads_mut().map(|loads| loads.take_waiters(hash)).unwrap_or_default();
        let (resumed, mut reads) = (waiters.len(), 0);
        for Waiter { sender, frame, until } in waiters {
            self.resumed = Some(Resumed { hash, until: if gives_up { now.mono } else { until } });
            let is_read = |op: &Op<'_>| matches!(op, Op::Get | Op::Query { .. } | Op::Vote { digest: false, .. });
            reads += u64::from(self.resume(now, hash, sender, &frame, out).is_some_and(|op| is_read(&op)));
        }
        self.resumed = None;
        (resumed, reads)
    }

    /// Resumes the requests whose time limit has passed.
    pub(super) fn on_loads_due(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        let due = |shard: &Self| shard.replica.loads()?.next_limit().filter(|(until, _)| *until <= now.mono);
        while let Some((_, hash)) = due(self) {
            self.resume_cold(now, hash, false, out);
        }
    }

    /// A client's link has closed: its waiting requests get no reply.
    pub(super) fn forget_cold_caller(&mut self, link: u64) {
        for sender in self.replica.loads_mut().into_iter().flat_map(|loads| loads.senders()) {
            if let Sender::Client(origin, _) = sender
                && matches!(origin, Origin::Caller(caller) if caller.link == link)
            {
                *origin = Origin::Nobody;
            }
        }
    }

    /// Starts the loads that no request waits for, and gives the driver the tier's commands.
    #[cold]
    pub(super) fn settle_tier(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        for (slot, hash) in self.replica.take_wanted() {
            let Some((key, _, stub)) = self.replica.stub_by_hash(slot, hash) else { continue };
            let (namespace, name) = (key.namespace, key.key.to_vec());
            let key = KeyRef { namespace, hash, key: &name };
            if !self.drop_overwritten(slot, &key, &stub) {
                self.load(now, &key, stub);
            }
        }
        self.replica.flush_tier(out);
    }
}
