//! Coordinates requests: sends them to the owners of the key, counts the votes, and replies (protocol.md, "Requests").
//!
//! This file admits or rejects a request, and chooses its path. The other modules:
//!
//! - `read`, `write`, `replicate`, `forward`: send the messages of a request
//! - `read_quorum`, `write_quorum`, `quorum`: count votes and decide; they send nothing
//! - `read_repair`: updates stale replicas after a read
//! - `conditional`, `mutation`, `derived`: writes that depend on the current value
//! - `steps`: reads, locks and writes for transactions
//! - `large`: requests for a large collection that the local copy may lack
//! - `local_read`, `single_owner`: fast paths for reads and writes that need no other node
//! - `direct_read`: this replica's vote, for a client that counts votes itself
//! - `inspect`, `scan`: list local data
//! - `in_flight`, `timeouts`: the waiting requests and their timers
//! - `breaker`: circuit breakers and latency of peers
//! - `reply`: answers the caller
//!
//! Invariants: the coordinator is an owner whenever an owner is reachable. Each request gets exactly one reply by its
//! deadline. No reply claims more than its votes show. This module's tests and `tests::requests` check them.

mod breaker;
mod conditional;
mod derived;
mod direct_read;
mod forward;
mod in_flight;
mod inspect;
mod large;
mod local_read;
mod mutation;
mod quorum;
mod read;
mod read_quorum;
mod read_repair;
mod replicate;
mod reply;
mod scan;
mod single_owner;
mod steps;
#[cfg(test)]
mod tests;
mod timeouts;
mod write;
mod write_quorum;

pub(crate) use breaker::Peers;
pub(crate) use conditional::PrimaryState;
pub(crate) use in_flight::InFlight;
pub(crate) use local_read::Uses;

use crate::anti_entropy::incomplete::Loss;
use crate::features::Feature;
use crate::hints::Replay;
use crate::id::{KeyHash, NamespaceId, NodeId};
use crate::namespace::Mode;
use crate::origin::{OperationId, Origin, PeerShard};
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::replica::{NamespaceRules, Stamp};
use crate::ring::Ring;
use crate::shard::Shard;
use crate::storage::{Full, RECORD_SHARE};
use crate::time::{Mono, Now};
use crate::transaction::step::{self, Step};
use crate::value::mutation::{feature_of, is_delta, is_for_collection};
use crate::value::{Hlc, Version};
use crate::view::View;
use crate::wire::client::{Condition, Consistency, Op, Quorum, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::peer::{Header, KeyRef};
use crate::wire::request_options::RequestOptions;
use crate::{limits, retry};
use direct_read::VoteRequest;
use in_flight::{ConditionalOp, ConditionalWrite, Operation, Phase, RequestKey};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use timeouts::TimerKind;
use write::NewWrite;

/// The status and message of a request that was rejected before it changed anything.
struct Refused(Status, Cow<'static, str>);

fn refused(status: Status, message: &'static str) -> Refused {
    Refused(status, Cow::Borrowed(message))
}

fn check_key(key: &[u8]) -> Result<(), Refused> {
    if key.is_empty() {
        return Err(refused(Status::Invalid, "the key is empty: a key has 1 to 1024 bytes"));
    }
    if key.len() > limits::KEY_BYTES_MAX {
        let message = format!("the key has {} bytes and may have {}", key.len(), limits::KEY_BYTES_MAX);
        return Err(Refused(Status::TooLarge, message.into()));
    }
    Ok(())
}

/// The number of votes that `quorum` requires among `n` copies. Rejects zero, and more than `n`.
#[inline]
fn votes_wanted(quorum: Quorum, default: u8, n: u8) -> Result<u8, Refused> {
    match quorum {
        Quorum::Default => Ok(default),
        Quorum::Majority => Ok(n / 2 + 1),
        Quorum::All => Ok(n),
        Quorum::Exactly(0) => Err(refused(Status::Invalid, "no votes were asked for: ask for at least 1")),
        Quorum::Exactly(count) if count <= n => Ok(count),
        Quorum::Exactly(count) => Err(Refused(
            Status::Invalid,
            format!("{count} votes were asked for, and the namespace has {n} copies: ask for at most {n}").into(),
        )),
    }
}

/// The quorum sizes and mode of a request.
struct QuorumSpec {
    /// R, clamped to the layout.
    read: u8,
    /// W as requested.
    write: u8,
    /// N, clamped to the layout.
    copies: u8,
    strict: bool,
    /// The layout has fewer owners than the request or the namespace requires.
    degraded: bool,
}

impl QuorumSpec {
    #[inline]
    fn new(rules: &NamespaceRules, consistency: Consistency, owners: usize) -> Result<Self, Refused> {
        let read = votes_wanted(consistency.read, rules.r, rules.n)?;
        let write = votes_wanted(consistency.write, rules.w, rules.n)?;
        let copies = rules.n.min(u8::try_from(owners).expect("at most COPIES_MAX owners"));
        Ok(Self {
            read: read.min(copies),
            write,
            copies,
            strict: consistency.mode.unwrap_or(rules.mode) == Mode::Strict,
            degraded: read > copies || write > copies || rules.n > copies,
        })
    }
}

/// A request that this node coordinates: its caller, its key, and its deadline.
struct Task {
    origin: Origin,
    subject: RequestKey,
    deadline: Mono,
}

/// The layout that a request runs under, with the member indexes of the key's owners and of this node.
struct Route<'a> {
    view: &'a Arc<View>,
    ring: &'a Ring,
    owners: &'a [u16],
    me: u16,
}

impl Shard {
    /// Starts a request from a client, or one that another node forwarded.
    pub(crate) fn begin(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        match request.op {
            Op::Get | Op::Query { .. } => self.stats.gets += 1,
            Op::Put { .. } | Op::Mutate { .. } => self.stats.puts += 1,
            Op::Delete { .. } => self.stats.deletes += 1,
            Op::Touch { .. } => self.stats.touches += 1,
            Op::Transact { step } => self.stats.puts += u64::from(step::writes(step)),
            Op::Inspect | Op::List { .. } | Op::Vote { .. } => {}
        }
        self.start(now, origin, hash, request, out);
    }

    /// As `begin`, also for a request that has waited for a lock or a cold value, and is counted already.
    #[inline]
    pub(crate) fn start(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if self.stop_cold_request(now, origin, hash, request, out) {
            return;
        }
        let begun = match request.op {
            Op::Vote { .. } if self.stop_request(now, origin, hash, request, out) => return,
            Op::Vote { layout, digest } => {
                return self.vote(now, origin, hash, request, VoteRequest { layout, digest }, out);
            }
            Op::Inspect => self.inspect(now, origin, hash, request, out),
            Op::List { from, most } => self.list(now, origin, from, most, request, out),
            _ if self.reject_late(now, origin, request.options, out) => return,
            Op::Get | Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } | Op::Delete { .. } | Op::Touch { .. } => {
                self.try_begin(now, origin, hash, request, None, out)
            }
            Op::Transact { step } => match self.answer_step_here(now, origin, request, step, out) {
                Some(answered) => answered,
                None => self.try_begin(now, origin, hash, request, None, out),
            },
        };
        self.on_begun(origin, begun, out);
    }

    /// Rejects a write after its deadline, and returns `true` then. The reply carries this node's time, because the
    /// sender's estimate may be behind.
    #[inline]
    fn reject_late(&mut self, now: Now, origin: Origin, options: RequestOptions, out: &mut dyn ShardOutbox) -> bool {
        // A fenced node may have the wrong time, and it assigns no versions.
        if self.view.fence.is_some() || !retry::is_late(options.deadline, self.replica.wall(now)) {
            return false;
        }
        self.stats.errors += 1;
        let body = ReplyBody::Written { version: Version { hlc: Hlc::at(self.replica.wall(now)), ..Version::ZERO } };
        self.answer(origin, Reply { body, ..Reply::status(0, Status::Timeout) }, out);
        true
    }

    /// Finishes admission: releases the unused memory reservation, and replies if the request was rejected.
    fn on_begun(&mut self, origin: Origin, begun: Result<(), Refused>, out: &mut dyn ShardOutbox) {
        self.in_flight.reserve(0);
        if let Err(Refused(status, message)) = begun {
            self.stats.errors += 1;
            if matches!(status, Status::Overloaded { .. }) {
                self.stats.overloaded += 1;
            }
            self.answer(origin, Reply::text(0, status, &message), out);
        }
    }

    /// The refusal of a request whose cold value is damaged, or was not loaded in time.
    fn not_loaded(&self, namespace: NamespaceId, hash: KeyHash) -> Refused {
        if self.anti_entropy.incomplete().is_damaged(namespace, hash) {
            return refused(Status::Unavailable { need: 0, have: 0 }, Loss::Damage.message());
        }
        let message = "the value is on a disk that did not answer in time: retry, and run `meshwork check`";
        refused(Status::Overloaded { retry_after_ms: 20 }, message)
    }

    /// Answers a request with `not_loaded`.
    pub(crate) fn refuse_not_loaded(&mut self, origin: Origin, key: &KeyRef<'_>, out: &mut dyn ShardOutbox) {
        self.on_begun(origin, Err(self.not_loaded(key.namespace, key.hash)), out);
    }

    /// Admits a request and reserves memory for it. `key` and `value` are the bytes that it buffers.
    fn admit(&mut self, key: u64, value: u64) -> Result<(), Refused> {
        if value > self.config.memory / RECORD_SHARE {
            return Err(refused(Status::TooLarge, "the value is too large for this node's memory limit"));
        }
        let needed = self.in_flight.bytes_for(key + value);
        let granted = needed.filter(|needed| self.make_room_for(*needed));
        self.in_flight.reserve(granted.unwrap_or(0));
        if granted.is_some() {
            return Ok(());
        }
        if value > 0 && needed.is_some() {
            return Err(refused(Status::OutOfMemory, Full::Memory.message()));
        }
        Err(refused(Status::Overloaded { retry_after_ms: 20 }, "too many requests are in flight here"))
    }

    /// Whether requests in flight may buffer `bytes` more. May evict entries.
    fn may_buffer(&mut self, bytes: u64) -> bool {
        self.in_flight.may_own(bytes) && self.make_room_for(bytes)
    }

    /// Validates a request, then coordinates or forwards it. With `again`, the request is restarted and goes to that
    /// node if possible.
    fn try_begin(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        again: Option<NodeId>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let view = Arc::clone(&self.view);
        let unfit = self.unfit(&view);
        let Some(ring) = view.ring.as_deref() else {
            let message = "this node has no layout yet: `meshwork status` says what it waits for";
            return Err(refused(Status::NotReady, message));
        };
        let (subject, read) = self.subject(&view, ring, hash, request)?;
        if request.deadline_ms == 0 {
            return Err(refused(Status::Timeout, "the deadline had passed when the request arrived"));
        }
        self.admit(request.key.len() as u64, request.op.payload_bytes() as u64)?;
        let owners = &ring.owners(subject.partition)[..usize::from(subject.copies)];
        let own_index = ring.index_of(view.me);
        let conditional = conditional::is_conditional(&request.op);
        let first = match again {
            Some(decider) => ring.index_of(decider).filter(|_| origin.may_be_forwarded()),
            // Any owner can end a lock that its copy has, so a commit need not wait for a dead owner.
            None if unfit.is_none() && self.ends_own_lock(hash, &request.op) => None,
            // A forwarding node considers this one the first live owner. Forwarding again could cause a loop.
            None if conditional && let Some(ahead) = self.node_ahead(now, &subject, origin) => Some(ahead),
            None if conditional && (unfit.is_some() || !matches!(origin, Origin::Peer(_, _, 1..))) => self
                .first_live(now, &view, owners, own_index, unfit.is_none())
                .filter(|first| Some(*first) != own_index),
            None => None,
        };
        let me = match own_index {
            Some(me) if unfit.is_none() && first.is_none() => me,
            Some(_) | None => return self.forward(now, &view, origin, subject, request, owners, first, unfit, out),
        };
        let (_, other_layout) = view.owners(subject.partition, self.replica.copies(subject.namespace));
        if !owners.contains(&me) && !other_layout.contains(&me) {
            let acts_as_fallback = self.acts_as_fallback(now, &view, &subject, owners, me);
            if !acts_as_fallback {
                return self.forward(now, &view, origin, subject, request, owners, None, None, out);
            }
        }
        if self.stop_request(now, origin, hash, request, out) {
            return Ok(());
        }
        let limit = if request.op == Op::Get { limits::READ_TIMEOUT } else { limits::WRITE_TIMEOUT };
        let allowed = Duration::from_millis(u64::from(request.deadline_ms)).min(limits::DEADLINE_MAX).min(limit);
        let task = Task { origin, subject, deadline: now.mono + allowed };
        self.coordinate(now, &Route { view: &view, ring, owners, me }, task, request, read, out)
    }

    /// Whether `op` writes the effect of the transaction that has locked this copy.
    #[inline]
    fn ends_own_lock(&self, hash: KeyHash, op: &Op<'_>) -> bool {
        let Op::Transact { step } = op else { return false };
        matches!(Step::decode(step), Some(Step::Write { id, .. }) if self.locks.is_held_by(hash, id))
    }

    /// Runs a request at this node. `read` is R.
    fn coordinate(
        &mut self,
        now: Now,
        route: &Route<'_>,
        task: Task,
        request: &Request<'_>,
        read: u8,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let conditional = match request.op {
            Op::Get => return self.start_read(now, route, task, (read, None), None, out),
            Op::Put { value, ttl, condition: Condition::Always } if ttl != Ttl::Keep => {
                conditional::check_plain(value)?;
                let expiry = self.expiry(now, task.subject.namespace, ttl)?;
                let new = NewWrite { value: Some(value), expiry, stamp: Stamp::Newest, patch: None };
                return self.start_write(now, route, task, new, out);
            }
            Op::Delete { condition: Condition::Always } => {
                let new = NewWrite { value: None, expiry: write::Expiry::Never, stamp: Stamp::Newest, patch: None };
                return self.start_write(now, route, task, new, out);
            }
            Op::Put { value, ttl, condition } => {
                if ttl != Ttl::Keep {
                    self.expiry(now, task.subject.namespace, ttl)?;
                }
                ConditionalWrite::new(ConditionalOp::Put { value: value.into(), ttl }, condition)
            }
            Op::Mutate { mutation, new_ttl } => self.admit_mutation(now, route, &task, mutation, new_ttl)?,
            Op::Query { query } => self.admit_mutation(now, route, &task, query, Ttl::Default)?,
            Op::Delete { condition } => ConditionalWrite::new(ConditionalOp::Delete, condition),
            Op::Touch { ttl } => {
                if ttl == Ttl::Keep {
                    return Err(refused(Status::Invalid, "a touch without a new expiry changes nothing: give one"));
                }
                self.expiry(now, task.subject.namespace, ttl)?;
                ConditionalWrite::new(ConditionalOp::Touch { ttl }, Condition::Always)
            }
            Op::Transact { step } => return self.start_step(now, route, task, step, (read, request.vote), out),
            Op::Inspect | Op::List { .. } | Op::Vote { .. } => {
                unreachable!("it is answered before anything is coordinated")
            }
        };
        self.start_read(now, route, task, (read, request.vote), Some(conditional), out)
    }

    /// Checks that a mutation or query may run, and returns the write that follows its quorum read.
    fn admit_mutation(
        &mut self,
        now: Now,
        route: &Route<'_>,
        task: &Task,
        mutation: &[u8],
        new_ttl: Ttl,
    ) -> Result<ConditionalWrite, Refused> {
        if new_ttl != Ttl::Keep {
            self.expiry(now, task.subject.namespace, new_ttl)?;
        }
        if is_delta(mutation) {
            return Err(refused(Status::Invalid, "only a transaction may send a delta"));
        }
        self.may_use(now, feature_of(mutation))?;
        Self::check_owner(route)?;
        Ok(ConditionalWrite::new(ConditionalOp::Mutate { mutation: mutation.into(), new_ttl }, Condition::Always))
    }

    /// The rules of an existing namespace.
    fn rules_in(&self, namespace: NamespaceId) -> Result<&NamespaceRules, Refused> {
        let message = "there is no such namespace: create it with `meshwork namespace create`";
        self.replica.live_rules(namespace).ok_or_else(|| refused(Status::NoSuchNamespace, message))
    }

    /// The rules of the request's namespace. Also validates the key.
    fn rules_of(&self, request: &Request<'_>) -> Result<&NamespaceRules, Refused> {
        let rules = self.rules_in(request.namespace)?;
        check_key(request.key)?;
        Ok(rules)
    }

    /// Validates the request. Returns its key with the quorum settings, and R.
    fn subject(
        &self,
        view: &View,
        ring: &Ring,
        hash: KeyHash,
        request: &Request<'_>,
    ) -> Result<(RequestKey, u8), Refused> {
        let rules = self.rules_of(request)?;
        let bytes = request.op.payload_bytes();
        // A draft has checked the size of its value.
        // A large collection limits each element instead.
        let is_checked_later = || match request.op {
            Op::Mutate { mutation, .. } => {
                view.is_on(Feature::LargeCollections)
                    && is_for_collection(mutation)
                    && bytes <= limits::VALUE_BYTES_MAX as usize
            }
            op => matches!(op, Op::Transact { .. }),
        };
        if bytes > rules.value_max as usize && !is_checked_later() {
            return Err(Refused(
                Status::TooLarge,
                format!("the value has {bytes} bytes and may have {} (value_max)", rules.value_max).into(),
            ));
        }
        let partition = hash.partition(ring.partitions());
        let QuorumSpec { read, write, copies, strict, degraded } =
            QuorumSpec::new(rules, request.consistency, ring.owners(partition).len())?;
        if strict && !view.agreed {
            return Err(refused(
                Status::NotReady,
                "not all members have acknowledged the layout yet: strict requests wait for it, sloppy ones are served",
            ));
        }
        let subject = RequestKey {
            namespace: request.namespace,
            slot: rules.slot,
            hash,
            partition,
            key: request.key.into(),
            copies,
            write: write.min(copies),
            write_asked: write,
            write_least: if strict { rules.w } else { 0 },
            conditional: false,
            options: request.options,
            strict,
            degraded,
            answer: None,
        };
        Ok((RequestKey { write: subject.votes_among(copies), ..subject }, read))
    }

    /// The expiry of a write with this `ttl`.
    fn expiry(&self, now: Now, namespace: NamespaceId, ttl: Ttl) -> Result<write::Expiry, Refused> {
        let rules = self.replica.rules(namespace).expect("a request has a known namespace");
        let millis = match ttl {
            Ttl::Default => rules.ttl_default,
            Ttl::Never => None,
            Ttl::Millis(millis) => Some(millis),
            Ttl::At(at) => {
                // A time that has passed on the way here expires at once.
                let wall = self.replica.wall(now);
                return Ok(self.expiry(now, namespace, Ttl::At(at).relative_to(wall))?.from(wall));
            }
            Ttl::Keep => unreachable!("a kept expiry is known only after the read"),
        };
        let Some(millis) = millis else {
            return match rules.ttl_max {
                Some(max) => Ok(write::Expiry::After(max)),
                None => Ok(write::Expiry::Never),
            };
        };
        if millis == 0 {
            return Err(refused(Status::Invalid, "a ttl of zero: give at least 1 ms, or delete the key"));
        }
        if rules.ttl_max.is_some_and(|max| millis > max) {
            return Err(refused(Status::Invalid, "the ttl is above the namespace's ttl_max"));
        }
        if self.replica.wall(now).0.saturating_add(millis) > limits::EXPIRES_MS_MAX {
            return Err(refused(Status::Invalid, "the ttl ends after the year 2500: is it in the right unit?"));
        }
        Ok(write::Expiry::After(millis))
    }

    /// Whether this node coordinates as a fallback: no owner and no earlier fallback is reachable.
    fn acts_as_fallback(&self, now: Now, view: &View, subject: &RequestKey, owners: &[u16], me: u16) -> bool {
        if subject.strict || owners.iter().any(|owner| self.reachable(now, view, *owner)) {
            return false;
        }
        for member in view.fallbacks(subject.partition, owners.len()) {
            if member == me {
                return true;
            }
            if self.reachable(now, view, member) {
                return false;
            }
        }
        false
    }

    /// Whether `member` can be asked: membership considers it alive, and its breaker lets a request through.
    #[inline]
    pub(crate) fn reachable(&self, now: Now, view: &View, member: u16) -> bool {
        is_up(view, member) && self.peers.may_ask(member, now.mono)
    }

    /// Whether `member` is alive and has a probe in flight. A request that no other node can serve may then pass its
    /// open breaker.
    pub(super) fn follows(&self, now: Now, view: &View, member: u16) -> bool {
        is_up(view, member) && self.peers.may_follow(member, now.mono)
    }

    /// Whether `member` may be asked as a last resort: as a probe, or while a probe is in flight.
    pub(super) fn may_be_back(&self, now: Now, view: &View, member: u16) -> bool {
        self.reachable(now, view, member) || self.follows(now, view, member)
    }

    /// Whether `member` is alive and its breaker is closed. A request that skipped it may then still ask it.
    pub(super) fn is_back(&self, view: &View, member: u16) -> bool {
        is_up(view, member) && self.peers.is_closed(member)
    }

    /// The shard of `member` that serves the partition of `subject`.
    #[inline]
    fn shard_of(view: &View, member: u16, subject: &RequestKey) -> PeerShard {
        let known = &view.members[usize::from(member)];
        PeerShard { node: known.node, shard: subject.partition.0 % known.shards.max(1) }
    }

    pub(crate) fn header(&mut self, now: Now, view: &View, deadline: Mono) -> Header {
        let layout = view.newest().map(|ring| ring.name()).expect("requests run under a ring");
        let deadline_ms = u32::try_from(deadline.since(now.mono).as_millis()).unwrap_or(u32::MAX);
        Header { layout, hlc: self.replica.reading(now), deadline_ms }
    }

    fn epoch(&self) -> u64 {
        self.view.ring.as_ref().map_or(0, |ring| ring.name().epoch)
    }

    /// Fires all request timers that are due.
    pub(crate) fn run_due(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        while let Some((due, id)) = self.in_flight.due(now.mono, self.peers.hedge_after()) {
            match due {
                TimerKind::Hedge => self.on_hedge(now, id, out),
                TimerKind::ReadSoftTimeout => self.on_read_soft_timeout(now, id, out),
                TimerKind::WriteSoftTimeout => self.on_write_soft_timeout(now, id, out),
                TimerKind::Timeout => self.on_timeout(now, id, out),
            }
        }
    }

    fn on_timeout(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        match self.in_flight.get_mut(id).map(|operation| &operation.phase) {
            Some(Phase::Read { .. }) => self.on_read_timeout(now, id, out),
            Some(Phase::Write { .. }) => self.on_write_timeout(now, id, out),
            Some(Phase::Forwarded { .. }) => self.on_forward_timeout(now, id, out),
            None => {}
        }
    }

    /// All links to `node` are closed: stops waiting for its responses.
    pub(crate) fn on_peer_lost(&mut self, now: Now, node: NodeId, out: &mut dyn ShardOutbox) {
        self.stop_waiting_for(now, node, |_| true, out);
    }

    /// Membership considers `node` down. Writes that were forwarded to it keep waiting until its links close or they
    /// time out. A node that stops gracefully still answers them, and giving up would leave their outcome unknown.
    pub(crate) fn on_peer_down(&mut self, now: Now, node: NodeId, out: &mut dyn ShardOutbox) {
        self.precedence.forget_decider(node);
        self.stop_waiting_for(now, node, |phase| !matches!(phase, Phase::Forwarded { writes: true, .. }), out);
    }

    /// `node` is stopping (`StopNotice::Resigned`): other owners coordinate its keys.
    pub fn on_peer_resigned(&mut self, now: Now, node: NodeId) {
        self.precedence.forget_decider(node);
        if let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(node)) {
            self.peers.on_refused(member, now.mono);
        }
    }

    /// All links to `node` ended after `StopNotice::Drained`. Requests that were forwarded to it and have no answer
    /// did not run, so their callers may retry them. Call this before `ShardInput::PeerLost`.
    pub fn on_peer_drained(&mut self, node: NodeId, out: &mut dyn ShardOutbox) {
        let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(node)) else { return };
        for id in self.in_flight.ids() {
            if let Some(&mut Operation { origin, phase: Phase::Forwarded { to, .. }, .. }) = self.in_flight.get_mut(id)
                && to == member
            {
                self.in_flight.take(id);
                let message = "the node that owns the key stopped before it ran the request: retry";
                self.answer_failure(origin, Status::NotOwner, Some(message), false, out);
            }
        }
    }

    /// Opens the breaker of `node`, and stops waiting for it in the requests that `gives_up` selects.
    fn stop_waiting_for(&mut self, now: Now, node: NodeId, gives_up: fn(&Phase) -> bool, out: &mut dyn ShardOutbox) {
        let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(node)) else { return };
        self.peers.on_lost(member, now.mono);
        self.anti_entropy.on_peer_changed();
        self.hints.on_lost(now.mono, node);
        self.ownership.on_lost(now.mono, node);
        for id in self.in_flight.ids() {
            if self.in_flight.get_mut(id).is_some_and(|operation| gives_up(&operation.phase)) {
                self.lose(now, id, member, out);
            }
        }
    }

    /// Membership considers a peer alive again.
    pub(crate) fn on_peer_up(&mut self, now: Now, node: NodeId) {
        if let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(node)) {
            self.peers.on_up(member, now.mono);
            self.anti_entropy.on_peer_changed();
        }
    }

    fn lose(&mut self, now: Now, id: OperationId, member: u16, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        match &mut operation.phase {
            Phase::Read { votes, fetching, .. } => {
                let Some(at) = votes.targets.position(member) else { return };
                let fetched = fetching.is_some_and(|(_, holder)| holder == at);
                if votes.record(at, read_quorum::ReadResponse::Lost) {
                    self.advance_read(now, id, out);
                } else if fetched {
                    self.fetch_lost(now, id, out);
                }
            }
            Phase::Write { votes, .. } => {
                let Some(at) = votes.targets.position(member) else { return };
                if votes.record(at, write_quorum::WriteResponse::Lost) {
                    self.advance_write(now, id, out);
                }
            }
            Phase::Forwarded { to, writes } => {
                // A write may still run there until its deadline, so the caller must not retry earlier.
                if *to == member && operation.subject.options.deadline.is_none() {
                    let (origin, maybe) = (operation.origin, *writes);
                    self.in_flight.take(id);
                    self.answer_failure(origin, Status::Unavailable { need: 1, have: 0 }, None, maybe, out);
                }
            }
        }
    }

    /// The ring changed: remaps the member indexes of all requests in flight.
    pub(crate) fn on_new_ring(&mut self, now: Now, before: &[NodeId], after: &[NodeId], out: &mut dyn ShardOutbox) {
        let new_index = |old: u16| {
            let node = before.get(usize::from(old))?;
            after.binary_search(node).ok().and_then(|index| u16::try_from(index).ok())
        };
        let me = self.view.ring.as_ref().and_then(|ring| ring.index_of(self.view.me));
        for id in self.in_flight.ids() {
            let Some(operation) = self.in_flight.get_mut(id) else { continue };
            let (namespace, partition) = (operation.subject.namespace, operation.subject.partition);
            let state = self.state_of(namespace, partition);
            let Some(operation) = self.in_flight.get_mut(id) else { continue };
            match &mut operation.phase {
                Phase::Read { votes, .. } => {
                    votes.targets.remap(new_index, read_quorum::ReadResponse::Lost);
                    self.advance_read(now, id, out);
                }
                Phase::Write { votes, .. } => {
                    votes.remap(new_index);
                    // The local replica may be syncing now, under the new ring or after a data reset. Its vote then
                    // counts less.
                    if let Some(at) = me.and_then(|me| votes.targets.position(me)) {
                        votes.lower(at, state);
                    }
                    self.advance_write(now, id, out);
                }
                Phase::Forwarded { to, .. } => match new_index(*to) {
                    Some(index) => *to = index,
                    None => *to = u16::MAX,
                },
            }
        }
    }

    /// A client's link closed. Its requests continue so that the replicas converge, but get no reply.
    pub(crate) fn on_caller_lost(&mut self, link: u64) {
        self.locks.on_caller_lost(link);
        for id in self.in_flight.ids() {
            let Some(operation) = self.in_flight.get_mut(id) else { continue };
            if matches!(operation.origin, Origin::Caller(caller) if caller.link == link) {
                operation.origin = Origin::Nobody;
            }
        }
    }

    pub(crate) fn on_unsupported(&mut self, now: Now, from: NodeId, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(from)) else { return };
        if Replay::is_background(id.0) {
            self.hints.on_lost(now.mono, from);
            return;
        }
        let forwarded = self.in_flight.get_mut(id).and_then(|operation| match operation.phase {
            Phase::Forwarded { to, .. } if to == member => Some(operation.origin),
            _ => None,
        });
        // The request did not start there, so the caller may try another node at once.
        if let Some(origin) = forwarded {
            self.in_flight.take(id);
            let message = "the node that owns the key runs a version without this operation: upgrade it";
            return self.answer_failure(origin, Status::Unsupported, Some(message), false, out);
        }
        self.lose(now, id, member, out);
    }
}
