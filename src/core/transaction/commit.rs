//! Commits the drafts of a transaction, or finds that its program must run again (transaction/README.md).
//!
//! | the attempt | steps |
//! |---|---|
//! | only reads | `Read` for each key |
//! | uses one key | `Apply`, on the condition that the key is unchanged |
//! | any other, or one that has met conflicts | `Lock` for each key; `Log`; `Write` for each effect; `Forget` |
//!
//! Invariants:
//! - `Rerun`, and every `Abort` but `Unknown`, mean that nothing was written.
//! - Once a log may be stored or a write is sent, the transaction only rolls forward.
//! - A transaction waits for an older one only while it holds no lock (wait-die). It keeps its locks and its age when
//!   it runs again, so the oldest one always ends.

use super::drafts::{Grant, Key, Slot, Transaction};
use super::step::{KeyState, LockRequest, LoggedWrite, Step, Urgency};
use super::{Draft, EFFECTS_BYTES_MAX, LEASE, LEASE_MAX};
use crate::limits::VALUE_BYTES_MAX;
use bytes::Bytes;
use std::collections::BTreeMap;

/// After this many conflicts a transaction takes locks.
const CONFLICTS_MAX: u32 = 2;
/// The most bytes of one effect, so that it fits a frame.
const EFFECT_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + (16 << 10);
/// A part of a log ends before it exceeds this size, unless it has only one write.
const LOG_PART_BYTES: usize = 1 << 20;
/// A node must store a log within the lease divided by this. The sender then asks the next node. No node takes a log
/// later than this time after the last moment to begin a commit, so that its replay comes before the locks end.
const LOG_TIMEOUT_SHARE: u64 = 8;
/// How long the sender repeats a step that it must not give up early, in milliseconds.
const RETRY_MS: u64 = 5_000;
/// A value may grow by this much, and double, before its lock is requested again for the memory check.
const UNCHECKED_BYTES: usize = 4 << 10;

/// One step for a host to send.
#[derive(Clone, Debug)]
pub struct Call<N> {
    /// The key, which selects the owner and the shard.
    pub key: Key,
    /// An encoded `Step`.
    pub step: Bytes,
    /// The node that must receive it; `None`: the host routes it by its key.
    pub node: Option<N>,
    /// The host may repeat the step, as `retry` allows, until this time on its clock.
    pub deadline: u64,
}

/// A reply with the status `Ok` or `Conflict`.
#[derive(Clone, Debug)]
pub struct Response {
    /// Whether the status is `Conflict`.
    pub is_conflict: bool,
    /// The value of the reply; empty without one.
    pub body: Bytes,
    /// How many replicas acknowledged it.
    pub acks: u8,
}

/// A step that failed.
#[derive(Clone, Debug)]
pub struct CallError<E> {
    /// The host's own error.
    pub error: E,
    /// Whether the step may have run all the same.
    pub maybe_applied: bool,
    /// Whether the node was unreachable or stopping. Otherwise it has rejected the step.
    pub is_unreachable: bool,
}

/// The network and the clock of a transaction's sender.
pub trait Host {
    /// A node of the mesh.
    type Node: Clone;
    /// The error of a step.
    type Error;

    /// A monotonic clock, in milliseconds.
    fn millis(&self) -> u64;

    /// Live nodes that can store a log for this key, the best first, without the sender's own node.
    fn other_nodes(&self, key: &Key) -> Vec<Self::Node>;

    /// The node in the sender's process.
    fn own_node(&self, key: &Key) -> Option<Self::Node>;

    /// Sends the steps concurrently, and returns their results in the same order.
    fn send(&self, calls: Vec<Call<Self::Node>>)
    -> impl Future<Output = Vec<Result<Response, CallError<Self::Error>>>>;

    /// Sends steps whose results do not matter.
    fn send_unawaited(&self, calls: Vec<Call<Self::Node>>);
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The transaction is done, and its results may leave.
    Committed {
        /// The fewest replicas that acknowledged one of its writes; `None` if it wrote nothing.
        acks: Option<u8>,
    },
    /// A draft was stale. Run the program again, and commit again.
    Rerun,
}

/// Why a transaction ended without a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Abort<E> {
    /// A step failed, and nothing was written.
    Failed(E),
    /// Other transactions held or changed its keys until its deadline.
    Timeout,
    /// Its effects exceed `EFFECTS_BYTES_MAX`, or one of them does not fit a frame.
    TooLarge,
    /// A node sent a malformed reply.
    Malformed,
    /// A write was not acknowledged. Either all effects are applied, perhaps later from the log, or none.
    Unknown(E),
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn small(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

fn call<N>(key: &Key, step: &Step<'_>, deadline: u64) -> Call<N> {
    Call { key: key.clone(), step: step.encode().into(), node: None, deadline }
}

impl Slot {
    /// Whether the lock suffices to commit this draft now.
    fn is_locked_for(&self, draft: &Draft, now: u64) -> bool {
        self.grant.is_some_and(|grant| {
            let reported = self.snapshot.as_ref().map(|snapshot| snapshot.revision);
            let has_base = draft.base().is_none() || grant.revision.is_some() && grant.revision == reported;
            let has_memory = draft.bytes() <= 2 * grant.bytes + UNCHECKED_BYTES;
            has_base && has_memory && now <= grant.commit_by && draft.floor() < grant.reservation.at.hlc
        })
    }
}

impl Transaction {
    /// Ends an attempt. `deadline` is the time on the host's clock after which no further lock or check begins.
    ///
    /// # Errors
    /// The transaction is over; see [`Abort`].
    pub async fn commit<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        // Each key needs some time at its owners.
        let deadline = deadline.max(host.millis() + 1) + self.slots.len() as u64;
        match self.try_commit(host, deadline).await {
            Ok(Verdict::Rerun) if host.millis() < deadline => {
                self.restart();
                Ok(Verdict::Rerun)
            }
            ended => {
                self.release(host);
                if matches!(ended, Ok(Verdict::Rerun)) { Err(Abort::Timeout) } else { ended }
            }
        }
    }

    /// Ends an attempt whose program has failed. Returns whether it should run again, because it has read a stale
    /// draft, which may have caused the failure. Otherwise the transaction is over, and nothing was written.
    pub async fn fail<H: Host>(&mut self, host: &H, deadline: u64) -> bool {
        self.release(host);
        let is_stale =
            self.conflicts < CONFLICTS_MAX && self.validate(host, deadline).await.ok() == Some(Verdict::Rerun);
        self.restart();
        is_stale
    }

    /// Releases all locks.
    pub fn release<H: Host>(&mut self, host: &H) {
        let unlocks = self.unlocks(host);
        if !unlocks.is_empty() {
            host.send_unawaited(unlocks);
        }
    }

    /// The steps that release the locks, which this transaction then no longer counts as held.
    fn unlocks<H: Host>(&mut self, host: &H) -> Vec<Call<H::Node>> {
        let (mut calls, step) = (Vec::new(), Step::Unlock(self.id));
        for (key, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.may_be_locked) {
            (slot.grant, slot.may_be_locked) = (None, false);
            calls.push(call(key, &step, host.millis() + millis(LEASE)));
        }
        calls
    }

    async fn try_commit<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        // Only a lock keeps a large collection at one version until the program has read it.
        for slot in self.slots.values_mut().filter(|slot| slot.draft.as_ref().is_some_and(Draft::is_stale)) {
            slot.snapshot.iter_mut().for_each(|snapshot| snapshot.is_confirmed = false);
            (slot.grant, self.conflicts) = (None, CONFLICTS_MAX);
        }
        let effects = self.used().filter(|(.., draft)| draft.has_effect()).count();
        let is_optimistic = self.conflicts < CONFLICTS_MAX && self.slots.values().all(|slot| !slot.may_be_locked);
        if effects == 0 && (is_optimistic || self.used().count() <= 1 && self.is_confirmed()) {
            return self.validate(host, deadline).await;
        }
        if is_optimistic && self.used().count() == 1 {
            return self.apply(host, deadline).await;
        }
        self.lock_all(host, deadline).await?;
        if self.is_stale() {
            return Ok(Verdict::Rerun);
        }
        self.write_all(host).await
    }

    /// Whether a quorum has reported the state of each used key.
    fn is_confirmed(&self) -> bool {
        self.used().all(|(_, slot, _)| slot.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_confirmed))
    }

    /// Checks the reads of an attempt without effects. Each state was read before this check, and still holds without a
    /// lock. So all of them held at one moment.
    async fn validate<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        if self.used().count() > 1 || !self.is_confirmed() {
            let reads = self.used().filter_map(|(key, _, draft)| Some((key.clone(), draft.base()?)));
            let (keys, calls): (Vec<_>, Vec<_>) =
                reads.map(|(key, known)| (key.clone(), call(&key, &Step::Read { known }, deadline))).unzip();
            for (key, result) in keys.iter().zip(host.send(calls).await) {
                let body = result.map_err(|failed| Abort::Failed(failed.error))?.body;
                self.learn(key, &KeyState::decode(&body).ok_or(Abort::Malformed)?, &body, true);
            }
        }
        self.conflicts += u32::from(self.is_stale());
        Ok(if self.is_stale() { Verdict::Rerun } else { Verdict::Committed { acks: None } })
    }

    /// Writes the effect of an attempt that used one key.
    async fn apply<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        let (key, _, draft) = self.used().next().expect("the attempt used one key");
        let (key, base, floor) = (key.clone(), draft.base(), draft.floor());
        let apply = draft.with_effect(|effect| call(&key, &Step::Apply { base, floor, effect }, deadline));
        if apply.step.len() > EFFECT_BYTES_MAX {
            return Err(Abort::TooLarge);
        }
        match host.send(vec![apply]).await.pop().ok_or(Abort::Malformed)? {
            Ok(Response { is_conflict: false, acks, .. }) => Ok(Verdict::Committed { acks: Some(acks) }),
            Ok(Response { body, .. }) => {
                self.learn(&key, &KeyState::decode(&body).ok_or(Abort::Malformed)?, &body, true);
                self.conflicts += 1;
                Ok(Verdict::Rerun)
            }
            Err(failed) if failed.maybe_applied => Err(Abort::Unknown(failed.error)),
            Err(failed) => Err(Abort::Failed(failed.error)),
        }
    }

    /// The lease of this transaction's locks, in milliseconds.
    fn lease(&self) -> u64 {
        (millis(LEASE) + self.slots.len() as u64).min(millis(LEASE_MAX))
    }

    /// Locks all used keys.
    async fn lock_all<H: Host>(&mut self, host: &H, deadline: u64) -> Result<(), Abort<H::Error>> {
        let mut contended: Option<Key> = None;
        loop {
            let wanted = contended.take().map_or_else(|| self.unlocked(host.millis()), |key| vec![key]);
            if wanted.is_empty() {
                return Ok(());
            }
            if host.millis() >= deadline {
                return Err(Abort::Timeout);
            }
            contended = self.lock(host, &wanted, deadline).await?;
            if contended.is_some() {
                let unlocks = self.unlocks(host);
                // A lock that is not released ends with its lease.
                drop(host.send(unlocks).await);
                self.id.round += 1;
            }
        }
    }

    /// The used keys that need a new grant. A grant from before a flush needs one too. Otherwise the flush would cover
    /// some effects and not others.
    fn unlocked(&self, now: u64) -> Vec<Key> {
        let mut flushed = BTreeMap::new();
        for (key, slot, _) in self.used() {
            let newest = flushed.entry(key.0).or_insert(None);
            *newest = slot.grant.map(|grant| grant.flushed).max(*newest);
        }
        let is_ready = |key: &Key, slot: &Slot, draft: &Draft| {
            slot.is_locked_for(draft, now) && flushed.get(&key.0) == Some(&slot.grant.map(|grant| grant.flushed))
        };
        self.used().filter(|(key, slot, draft)| !is_ready(key, slot, draft)).map(|(key, ..)| key.clone()).collect()
    }

    /// Requests the locks of used keys. Returns a key that another transaction holds, if there is one.
    async fn lock<H: Host>(&mut self, host: &H, keys: &[Key], deadline: u64) -> Result<Option<Key>, Abort<H::Error>> {
        let may_wait = keys.len() == 1 && self.slots.iter().all(|(key, slot)| !slot.may_be_locked || *key == keys[0]);
        let (id, lease) = (self.id, self.lease());
        let (mut calls, mut requests) = (Vec::with_capacity(keys.len()), Vec::with_capacity(keys.len()));
        for key in keys {
            let slot = self.slots.get_mut(key).expect("a used key has a slot");
            let draft = slot.draft.as_ref().expect("a used key has a draft");
            let reported = slot.snapshot.as_ref().map(|snapshot| snapshot.revision);
            let known = draft.base().map(|_| reported.unwrap_or_default());
            let (floor, bytes, growth) = (draft.floor(), small(draft.bytes()), small(draft.growth()));
            let request = LockRequest { id, lease_ms: small(lease), known, may_wait, floor, bytes, growth };
            calls.push(call(key, &Step::Lock(request), deadline));
            requests.push(request);
            (slot.grant, slot.may_be_locked) = (None, true);
        }
        let (commit_by, mut contended) = (host.millis() + lease / 2, None);
        for ((key, request), result) in keys.iter().zip(requests).zip(host.send(calls).await) {
            let Response { is_conflict, body, .. } = result.map_err(|failed| Abort::Failed(failed.error))?;
            if is_conflict {
                contended = Some(key.clone());
                continue;
            }
            let state = KeyState::decode(&body).ok_or(Abort::Malformed)?;
            self.learn(key, &state, &body, true);
            let (reservation, flushed) = (state.reservation.ok_or(Abort::Malformed)?, state.rules.flushed);
            let grant =
                Grant { reservation, revision: state.revision, commit_by, bytes: request.bytes as usize, flushed };
            self.slots.entry(key.clone()).or_default().grant = Some(grant);
        }
        Ok(contended)
    }

    /// Logs and writes the effects of a validated attempt that holds all its locks.
    async fn write_all<H: Host>(&mut self, host: &H) -> Result<Verdict, Abort<H::Error>> {
        // On disk, additions precede removals. A crash of all nodes, which loses the log, then loses no moved element.
        let mut waves: [Vec<Call<H::Node>>; 2] = [Vec::new(), Vec::new()];
        let mut copies = 1;
        for (key, slot, draft) in self.used().filter(|(.., draft)| draft.has_effect()) {
            let (grant, rules) = (slot.grant.expect("all used keys are locked"), self.rules[&key.0]);
            let write = |effect: super::effect::Effect<'_>| {
                let step =
                    Step::Write { id: self.id, reservation: grant.reservation, effect, urgency: Urgency::Normal };
                call(key, &step, host.millis() + RETRY_MS + self.lease())
            };
            waves[usize::from(rules.is_durable && draft.has_shrunk())].push(draft.with_effect(write));
            copies = copies.max(usize::from(rules.write_quorum).saturating_sub(1));
        }
        let sizes = || waves.iter().flatten().map(|write| write.step.len() + write.key.1.len());
        if sizes().sum::<usize>() > EFFECTS_BYTES_MAX || sizes().any(|bytes| bytes > EFFECT_BYTES_MAX) {
            return Err(Abort::TooLarge);
        }
        let commit_by = self.used().filter_map(|(_, slot, _)| Some(slot.grant?.commit_by)).min().unwrap_or_default();
        let mut log = (sizes().count() > 1).then(|| Log::new(self, waves.iter().flatten()));
        match &mut log {
            Some(log) => {
                if !log.store(host, copies, commit_by).await.map_err(Abort::Failed)? {
                    self.release(host);
                    self.id.round += 1;
                    return Ok(Verdict::Rerun);
                }
            }
            // Nothing else depends on a single effect, so it is given up when its lock ends.
            None => waves.iter_mut().flatten().for_each(|write| write.deadline = commit_by + millis(LEASE) / 2),
        }
        let written: Vec<Key> = waves.iter().flatten().map(|write| write.key.clone()).collect();
        self.set_locked(&written, false);
        self.release(host);
        let mut acks = None;
        for wave in waves.into_iter().filter(|wave| !wave.is_empty()) {
            for result in host.send(wave).await {
                match (result, &log) {
                    (Ok(response), _) => acks = Some(response.acks.min(acks.unwrap_or(u8::MAX))),
                    (Err(failed), Some(log)) => {
                        log.store_here(host).await;
                        return Err(Abort::Unknown(failed.error));
                    }
                    (Err(failed), None) if failed.maybe_applied => return Err(Abort::Unknown(failed.error)),
                    (Err(failed), None) => {
                        self.set_locked(&written, true);
                        return Err(Abort::Failed(failed.error));
                    }
                }
            }
        }
        log.into_iter().for_each(|log| log.forget(host));
        Ok(Verdict::Committed { acks })
    }

    /// Sets whether `release` must unlock these keys.
    fn set_locked(&mut self, keys: &[Key], may_be_locked: bool) {
        for key in keys {
            self.slots.entry(key.clone()).or_default().may_be_locked = may_be_locked;
        }
    }
}

/// The batch log of one commit, and the nodes that may hold it.
struct Log<N> {
    /// The key that selects the shard at each node.
    key: Key,
    parts: Vec<Bytes>,
    forget: Bytes,
    timeout: u64,
    holders: Vec<N>,
}

impl<N: Clone> Log<N> {
    fn new<'w>(transaction: &Transaction, writes: impl Iterator<Item = &'w Call<N>>) -> Self
    where
        N: 'w,
    {
        let (mut parts, mut first): (Vec<Vec<u8>>, _) = (Vec::new(), None);
        for Call { key, step, .. } in writes {
            if parts.last().is_none_or(|part| part.len() + step.len() > LOG_PART_BYTES) {
                parts.push(Vec::new());
            }
            let part = parts.last_mut().expect("a part was added");
            LoggedWrite { namespace: key.0, key: &key.1, step }.encode(part);
            first.get_or_insert(key);
        }
        // Large effects take time to send, which a replay would only double.
        let lease = transaction.lease() + 100 * (parts.len() as u64 - 1);
        let (id, replay_after_ms) = (transaction.id, small(lease / 4));
        let count = u8::try_from(parts.len()).expect("two adjacent parts exceed 1 MiB, and all have about 32 MiB");
        let encode =
            |(part, writes): (u8, &Vec<u8>)| Step::Log { id, part, parts: count, replay_after_ms, writes }.encode();
        Self {
            key: first.expect("a log has writes").clone(),
            parts: (0..).zip(&parts).map(encode).map(Bytes::from).collect(),
            forget: Step::Forget(id).encode().into(),
            timeout: lease / LOG_TIMEOUT_SHARE,
            holders: Vec::new(),
        }
    }

    fn calls<'s>(&'s self, steps: &'s [Bytes], node: &'s N, deadline: u64) -> impl Iterator<Item = Call<N>> {
        steps.iter().map(move |step| Call {
            key: self.key.clone(),
            step: step.clone(),
            node: Some(node.clone()),
            deadline,
        })
    }

    /// Stores the log at `copies` other nodes, or at as many as can be reached. If no node may replay it, returns
    /// `false` when it is too late for the locks, and fails when a node has rejected it.
    async fn store<H: Host<Node = N>>(&mut self, host: &H, copies: usize, commit_by: u64) -> Result<bool, H::Error> {
        let latest = commit_by + self.timeout;
        let (mut candidates, mut stored) = (host.other_nodes(&self.key).into_iter(), 0);
        let (mut may_be_replayed, mut rejection) = (false, None);
        loop {
            let nodes: Vec<N> = candidates.by_ref().take(copies - stored).collect();
            if nodes.is_empty() || host.millis() >= latest {
                break;
            }
            let deadline = latest.min(host.millis() + self.timeout);
            let calls = nodes.iter().flat_map(|node| self.calls(&self.parts, node, deadline)).collect();
            let mut results = host.send(calls).await.into_iter();
            for node in nodes {
                let failures: Vec<_> = results.by_ref().take(self.parts.len()).filter_map(Result::err).collect();
                stored += usize::from(failures.is_empty());
                may_be_replayed |= failures.iter().all(|failed| failed.maybe_applied);
                rejection = rejection.or(failures.into_iter().find(|it| !it.maybe_applied && !it.is_unreachable));
                self.holders.push(node);
            }
        }
        match rejection {
            _ if may_be_replayed => Ok(true),
            _ if host.millis() >= latest => Ok(false),
            Some(rejection) => Err(rejection.error),
            None => Ok(true),
        }
    }

    /// Leaves the remaining writes to the sender's own node, too.
    async fn store_here<H: Host<Node = N>>(&self, host: &H) {
        if let Some(node) = host.own_node(&self.key) {
            drop(host.send(self.calls(&self.parts, &node, host.millis() + RETRY_MS).collect()).await);
        }
    }

    fn forget<H: Host<Node = N>>(self, host: &H) {
        let (forget, deadline) = (std::slice::from_ref(&self.forget), host.millis() + self.timeout);
        let calls: Vec<_> = self.holders.iter().flat_map(|node| self.calls(forget, node, deadline)).collect();
        if !calls.is_empty() {
            host.send_unawaited(calls);
        }
    }
}
