//! Conditional writes: one node at a time decides on the writes that depend on a key's current value (protocol.md,
//! "Conditional writes").
//!
//! The key's first live owner decides, and other nodes forward to it. Its writes enter its memtable at once, so each
//! decision sees the previous write.
//!
//! Nodes may briefly disagree about the first live owner, for example when a node starts or stops, or the layout
//! changes. Two nodes may then coordinate the same key. During that time a coordinator is *careful*: it announces its
//! decision to all other owners, and waits for them. An owner that has written the key answers with that entry. If an
//! owner is about to decide on the same key, the node with the lower id proceeds. The owner either yields or answers
//! `Undecided`. So one of two coordinators always sees the other's write.
//!
//! This is not consensus. A coordinator stops waiting at the soft timeout, so each side of a network partition may have
//! a winner. See `tests::requests::conditional_writes`.

use super::derived::ReadProof;
use super::large::{InTree, is_being_joined};
use super::mutation::MutationInput;
use super::read_quorum::{ReadQuorum, ReadResponse};
use super::timeouts::WRITE_BYTES;
use super::write::{Expiry, NewWrite};
use super::{ConditionalOp, ConditionalWrite, Refused, RequestKey, Route, Task, refused};
use crate::features::Feature;
use crate::id::NodeId;
use crate::namespace::Mode;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::prediction::ReadKind;
use crate::region_links::Cause;
use crate::replica::{Advance, Stamp};
use crate::shard::{Shard, locked_reply};
use crate::storage::{LocalCopy, is_flushed};
use crate::time::{Mono, Now};
use crate::transaction::step;
use crate::value::crdt::counted;
use crate::value::field_expiry::is_read_of;
use crate::value::join::wins;
use crate::value::{Body, Entry, Kind, OwnedEntry, Version};
use crate::view::View;
use crate::wire::client::{Condition, Consistency, Op, Quorum, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::peer::KeyRef;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long nodes may disagree about the first live owner after a change. Gossip and layouts reach all nodes sooner.
const SETTLES_AFTER: Duration = Duration::from_secs(5);
/// Features that mutations need.
const MUTATION_FEATURES: [Feature; 6] = [
    Feature::TypedValues,
    Feature::Streams,
    Feature::Transactions,
    Feature::FieldExpiry,
    Feature::LargeCollections,
    Feature::ExactTimes,
];
/// A restarted node has announced its features to all members within this time.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(30);

/// A shard's view of the nodes that decide on conditional writes.
#[derive(Debug, Default)]
pub(crate) struct PrimaryState {
    /// This node coordinates carefully until this time.
    careful_until: Mono,
    /// This node has just started. Until this time it may not know which nodes are alive, and asks all owners.
    new_until: Mono,
    /// Nodes that recently announced a decision, and when each announcement expires.
    deciders: BTreeMap<NodeId, Mono>,
    /// This node is stopping, and forwards every request that another node can serve.
    resigned: bool,
    /// For each of `MUTATION_FEATURES`: all members count as supporting it until this time. A restarted member may not
    /// have announced it again yet.
    known_until: [Mono; MUTATION_FEATURES.len()],
}

impl PrimaryState {
    /// The live nodes, the layouts or this node's own state changed. `first`: the node has its first layout.
    pub(crate) fn on_change(&mut self, now: Mono, first: bool) {
        self.careful_until = now + SETTLES_AFTER;
        if first {
            self.new_until = self.careful_until;
        }
        self.deciders.retain(|_, until| *until > now);
    }

    /// The view has changed: remembers the features that all members supported `before`.
    pub(crate) fn on_features(&mut self, now: Mono, before: &View) {
        for (until, feature) in self.known_until.iter_mut().zip(MUTATION_FEATURES) {
            if before.all_know(feature) {
                *until = now + ANNOUNCED_WITHIN;
            }
        }
    }

    /// Whether all members recently supported this feature of `MUTATION_FEATURES`.
    pub(super) fn knew(&self, feature: Feature, now: Now) -> bool {
        MUTATION_FEATURES.iter().zip(&self.known_until).any(|(known, until)| *known == feature && now.mono < *until)
    }

    /// `node` stopped or went down: its earlier decisions no longer attract requests.
    pub(super) fn forget_decider(&mut self, node: NodeId) {
        self.deciders.remove(&node);
    }

    fn decides(&self, node: NodeId, now: Mono) -> bool {
        self.deciders.get(&node).is_some_and(|until| *until > now)
    }
}

/// The first of `owners` that is up. `me` is this node's member index.
fn first_up(view: &View, owners: &[u16], me: Option<u16>) -> Option<u16> {
    owners.iter().copied().find(|owner| Some(*owner) == me || is_up(view, *owner))
}

/// Whether the effect of `op` depends on the current value.
pub(super) fn is_conditional(op: &Op<'_>) -> bool {
    match op {
        Op::Put { ttl, condition, .. } => *ttl == Ttl::Keep || *condition != Condition::Always,
        Op::Delete { condition } => *condition != Condition::Always,
        Op::Mutate { .. } | Op::Query { .. } | Op::Touch { .. } => true,
        Op::Transact { step } => step::is_decided(step),
        Op::Get | Op::Inspect | Op::List { .. } | Op::Vote { .. } => false,
    }
}

/// Rejects a string that starts with the marker of a typed value. Nodes would treat it as one, and merge it with the
/// previous value.
pub(super) fn check_plain(value: &[u8]) -> Result<(), Refused> {
    match Kind::of_value(value) {
        None => Ok(()),
        Some(_) => Err(refused(
            Status::Invalid,
            "the value begins like a hash, set or counter: change those by their own calls",
        )),
    }
}

/// The bytes that a conditional write of `value` stores. A client may read a typed value and write it back, perhaps
/// with another expiry; the value keeps its type. A counter is read as text, and a hash without its expiries.
fn plain<'a>(live: Option<&Entry<'a>>, value: &'a [u8]) -> Result<&'a [u8], Refused> {
    if let Some(Entry { body: Body::Value(held), .. }) = live
        && (*held == value
            || is_read_of(value, held)
            || counted(held).is_some_and(|number| number.to_string().as_bytes() == value))
    {
        return Ok(held);
    }
    check_plain(value).map(|()| value)
}

/// The result of the quorum read that precedes a conditional write.
#[derive(Clone, Copy)]
pub(super) struct ReadResult<'a> {
    /// The newest entry of the quorum.
    pub(super) found: Option<&'a Entry<'a>>,
    /// A newer entry that this node wrote after the read began.
    pub(super) since: Option<&'a Entry<'a>>,
    /// The newest version that the quorum holds or may have forgotten.
    pub(super) known: Version,
    pub(super) quorum_info: QuorumInfo,
    /// The members that answered hold different versions.
    pub(super) is_divergent: bool,
}

impl Shard {
    /// The node is stopping: from now on it forwards requests, as long as another node is reachable.
    pub fn resign(&mut self) {
        self.precedence.resigned = true;
    }

    /// Whether a caller waits for a request that this node coordinates.
    pub fn is_coordinating(&self) -> bool {
        self.in_flight.any_coordinated() || self.locks.any_caller_waits()
    }

    /// Whether another member is up, and so could coordinate.
    pub fn has_live_peer(&self) -> bool {
        self.view.members.iter().any(|member| member.up && member.node != self.view.me)
    }

    /// Why this node must not coordinate now; `None` if it may.
    pub(super) fn unfit(&self, view: &View) -> Option<Refused> {
        let fenced = view.fence.map(|fence| Refused(Status::ClockSkew, fence.to_string().into()));
        let stops = || Refused(Status::NotReady, Cow::Borrowed("this node is stopping: ask another"));
        fenced.or_else(|| self.precedence.resigned.then(stops))
    }

    /// The first of `owners` that can coordinate. This node counts only if it is `fit`.
    pub(super) fn first_live(&self, now: Now, view: &View, owners: &[u16], me: Option<u16>, fit: bool) -> Option<u16> {
        let live = |owner: &u16| {
            let decides = || self.precedence.decides(view.members[usize::from(*owner)].node, now.mono);
            !self.peers.refuses(*owner, now.mono) && (self.may_be_back(now, view, *owner) || decides())
        };
        owners.iter().copied().find(|owner| if Some(*owner) == me { fit } else { live(owner) })
    }

    /// Whether the live nodes or layouts changed recently, so that other nodes may still coordinate this node's keys.
    pub(super) fn is_settling(&self, now: Now) -> bool {
        now.mono < self.precedence.careful_until
    }

    /// Whether another node may coordinate the same key.
    pub(super) fn must_be_careful(&self, now: Now, route: &Route<'_>) -> bool {
        self.is_settling(now) || first_up(route.view, route.owners, Some(route.me)) != Some(route.me)
    }

    /// Adds every node that may also decide on the key to the read, and makes the read wait for all of them.
    pub(super) fn call_deciders(&self, now: Now, view: &View, subject: &RequestKey, votes: &mut ReadQuorum) {
        votes.wait_for_all();
        for at in 0..votes.targets.owners() {
            if votes.targets.answer(at) == ReadResponse::Unasked && self.may_decide(now, view, votes.targets.member(at))
            {
                votes.targets.set(at, ReadResponse::Pending);
            }
        }
        // Include the owners of the other active layout, because nodes switch layouts at different times.
        let copies = self.replica.copies(subject.namespace);
        for member in view.owners(subject.partition, copies).1 {
            if self.may_decide(now, view, *member) {
                // `None` means that the member is a target already.
                let _ = votes.targets.add_fallback(*member, None, ReadResponse::Pending);
            }
        }
    }

    /// Whether a careful coordinator asks `member`, because it may be alive.
    fn may_decide(&self, now: Now, view: &View, member: u16) -> bool {
        let Some(known) = view.members.get(usize::from(member)) else { return false };
        let precedence = &self.precedence;
        known.node != view.me
            && (known.up || now.mono < precedence.new_until || precedence.decides(known.node, now.mono))
    }

    /// Whether `node` is the first live owner of a key, as this node sees it.
    fn is_first_up(&self, node: NodeId, key: &KeyRef<'_>) -> bool {
        let Some(ring) = self.view.ring.as_deref() else { return false };
        let owners = ring.owners(key.hash.partition(self.config.partitions));
        let copies = usize::from(self.replica.copies(key.namespace)).min(owners.len());
        let first = first_up(&self.view, &owners[..copies], ring.index_of(self.view.me));
        first.is_some_and(|first| ring.node(first) == node)
    }

    /// `node` is about to decide on this key. If its id is lower, this node yields its own pending decisions to it.
    /// Returns `false` if this node keeps a pending decision.
    pub(crate) fn yield_decision(&mut self, now: Now, node: NodeId, key: &KeyRef<'_>) -> bool {
        let until = now.mono + SETTLES_AFTER;
        self.precedence.deciders.insert(node, until);
        // If both nodes agree on the first owner, this one need not become careful. Otherwise two nodes would keep each
        // other careful forever.
        if !self.is_first_up(node, key) {
            self.precedence.careful_until = until;
        }
        if !self.in_flight.may_be_written(key.hash) {
            return true;
        }
        let stands_before = self.view.me < node && self.unfit(&self.view).is_none();
        let mut gives_way = true;
        self.in_flight.visit_undecided(key, |conditional| {
            gives_way = !stands_before;
            if gives_way {
                conditional.left_to = Some(node);
            }
        });
        gives_way
    }

    /// The local entry, if it is newer than `found` and than `read`, the local version when the read began. Usually it
    /// is a write that this node decided on during the read, acknowledged or not.
    pub(super) fn written_since(
        &mut self,
        subject: &RequestKey,
        read: Version,
        found: Option<&Entry<'_>>,
        known: Version,
    ) -> Option<OwnedEntry> {
        let found = found.filter(|found| !is_flushed(found.version, known));
        // `end_read` has refused the request if a newer local value is cold.
        let LocalCopy::Entry(held) = self.replica.read(self.hints.store(), subject.slot, &subject.key_ref()).found
        else {
            return None;
        };
        let since = Some(held)
            .filter(|entry| !is_flushed(entry.version, known))
            .filter(|entry| wins(entry.version, read) && found.is_none_or(|found| wins(entry.version, found.version)));
        since.map(|entry| OwnedEntry::from(&entry))
    }

    /// Runs a conditional write after its quorum read: checks the condition, and writes.
    pub(super) fn conditional_write(
        &mut self,
        now: Now,
        task: Task,
        conditional: &ConditionalWrite,
        result: ReadResult<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject) = (task.origin, &task.subject);
        // The deadline may have passed during the read, or while this process was paused.
        if self.reject_late(now, origin, subject.options, out) {
            return;
        }
        // An effect whose lock has a quorum must not yield: the other lock cannot have been granted.
        let is_effect =
            matches!(&conditional.change, ConditionalOp::Step { step, lock: Some(_) } if step::writes(step));
        if (!is_effect || result.quorum_info.sloppy) && self.reject_locked(origin, subject, conditional, out) {
            return;
        }
        match self.with_tree(now, subject, conditional, &result) {
            InTree::No => self.decide(now, task, conditional, result, out),
            InTree::Yes(own) => {
                let own = own.as_ref().map(OwnedEntry::as_entry);
                self.decide(now, task, conditional, ReadResult { found: own.as_ref(), since: None, ..result }, out);
            }
            InTree::NotYet => {
                conditional.change.lock().into_iter().for_each(|(id, _)| self.give_up_lock(subject, id, out));
                self.on_begun(origin, Err(is_being_joined()), out);
            }
        }
    }

    /// Checks the condition of a write on the result of its read, and writes.
    fn decide(
        &mut self,
        now: Now,
        task: Task,
        conditional: &ConditionalWrite,
        result: ReadResult<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject) = (task.origin, &task.subject);
        if let ConditionalOp::Step { step, .. } = &conditional.change {
            return self.decide_step(now, task, conditional, step, result, out);
        }
        let ReadResult { found, since, known, quorum_info, .. } = result;
        let wall = self.replica.served_until(now);
        let found = found.filter(|found| !is_flushed(found.version, known));
        let current = since.or(found);
        let live = current.filter(|entry| entry.is_live(wall));
        let met = match conditional.condition {
            Condition::Always => true,
            Condition::IfAbsent => live.is_none(),
            Condition::IfVersion(version) => live.is_some_and(|entry| entry.version == version),
        };
        if matches!(conditional.condition, Condition::IfAbsent) {
            self.replica.sample_read(subject.hash, ReadKind::Internal, live.is_some());
        }
        if !met {
            let reply = match live {
                Some(entry) => Reply {
                    body: ReplyBody::Written { version: entry.version },
                    worth: quorum_info,
                    ..Reply::status(0, Status::Conflict)
                },
                None => Reply { worth: quorum_info, ..Reply::status(0, Status::Conflict) },
            };
            return self.answer(origin, reply, out);
        }
        // The new version must exceed every version that the quorum holds, evicted or deleted, even if this node never
        // held it.
        let known = current.map_or(known, |entry| known.max(entry.version));
        self.replica.raise_clock(known.hlc, now);
        let rules = self.replica.rules(subject.namespace).expect("a request has a known namespace");
        let proof = ReadProof::new(&self.view, rules, subject, quorum_info, conditional.careful);
        let expiry = |ttl| {
            self.expiry(now, subject.namespace, ttl)
                .map(|expiry| if live.is_some() { expiry.from(wall) } else { expiry })
        };
        let (value, expiry) = match &conditional.change {
            ConditionalOp::Mutate { mutation, new_ttl } => {
                let input = MutationInput { bytes: mutation, new_ttl: *new_ttl, found, known, proof };
                return self.run_mutation(now, task, input, quorum_info, out);
            }
            ConditionalOp::Put { value, ttl } => {
                let value = match plain(live, value) {
                    Ok(value) => value,
                    Err(refused) => return self.on_begun(origin, Err(refused), out),
                };
                let expiry = match (live, ttl) {
                    (Some(entry), Ttl::Keep) => Ok(entry.key_expires_at().map_or(Expiry::Never, Expiry::At)),
                    (None, Ttl::Keep) => expiry(Ttl::Default),
                    (_, ttl) => expiry(*ttl),
                };
                (Some(value), expiry)
            }
            ConditionalOp::Step { .. } => unreachable!("`decide_step` has run it"),
            ConditionalOp::Delete => (None, Ok(Expiry::Never)),
            ConditionalOp::Touch { ttl } => match live {
                Some(Entry { body: Body::Value(value), .. }) => (Some(*value), expiry(*ttl)),
                Some(_) | None => {
                    self.stats.misses += 1;
                    return self.answer(
                        origin,
                        Reply { worth: quorum_info, ..Reply::status(0, Status::NotFound) },
                        out,
                    );
                }
            },
        };
        let advance = match conditional.change {
            ConditionalOp::Touch { .. } => proof.advance(),
            // The value is new, and clients derive its age from its version.
            ConditionalOp::Put { .. } if !subject.options.derived => Advance::ToClock,
            ConditionalOp::Put { .. }
            | ConditionalOp::Delete
            | ConditionalOp::Mutate { .. }
            | ConditionalOp::Step { .. } => proof.advance_of_replacement(),
        };
        let stamp = if live.is_some() { Stamp::After(known, advance) } else { Stamp::Newest };
        let new = expiry.map(|expiry| NewWrite { value, expiry, stamp, patch: None });
        let cause = if conditional.condition == Condition::IfAbsent { Cause::Fill } else { Cause::Write };
        self.export(now, Cause::Write, out);
        self.write_decided(now, task, new, out);
        self.export(now, cause, out);
    }

    /// Returns `true` after rejecting a write, because another transaction has locked a replica. The write releases its
    /// own lock. Otherwise the replays of two logs could each renew their locks at some owners, and block each other.
    pub(super) fn reject_locked(
        &mut self,
        origin: Origin,
        subject: &RequestKey,
        conditional: &ConditionalWrite,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        if !conditional.met_lock || conditional.change.is_query() {
            return false;
        }
        if let Some((id, _)) = conditional.change.lock() {
            self.give_up_lock(subject, id, out);
        }
        let is_lock = matches!(&conditional.change, ConditionalOp::Step { step, .. } if step::is_lock(step));
        self.answer(origin, locked_reply(is_lock), out);
        true
    }

    /// Writes the result of a decision.
    pub(super) fn write_decided(
        &mut self,
        now: Now,
        Task { origin, subject, deadline }: Task,
        new: Result<NewWrite<'_>, Refused>,
        out: &mut dyn ShardOutbox,
    ) {
        let view = Arc::clone(&self.view);
        let value = new.as_ref().map_or(0, |new| new.value.map_or(0, <[u8]>::len));
        self.in_flight.reserve((subject.key.len() + value) as u64 + WRITE_BYTES);
        let begun = new.and_then(|new| {
            let gone = || refused(Status::NotOwner, "the layout changed while the request ran: ask again");
            let ring = view.ring.as_deref().ok_or_else(gone)?;
            let me = ring.index_of(view.me).ok_or_else(gone)?;
            let (owners, _) = view.owners(subject.partition, self.replica.copies(subject.namespace));
            // A layout with more owners may have come into use during the read. The write needs its W among them.
            let copies = u8::try_from(owners.len()).expect("at most COPIES_MAX");
            if copies < subject.copies {
                return Err(gone());
            }
            let subject = RequestKey { conditional: true, copies, write: subject.votes_among(copies), ..subject };
            let task = Task { origin, subject, deadline };
            self.start_write(now, &Route { view: &view, ring, owners, me }, task, new, out)
        });
        self.on_begun(origin, begun, out);
    }

    /// Whether a transaction has locked the key during the read of this write.
    pub(super) fn is_overtaken(&self, subject: &RequestKey, change: &ConditionalOp) -> bool {
        match change.lock() {
            Some((id, _)) => !self.locks.is_held_by(subject.hash, id),
            None => self.locks.stops_edit(subject.hash, self.view.me) && !change.is_query(),
        }
    }

    /// Yields this write to `decider`, which is deciding on the same key. Without one, or if the request cannot be
    /// forwarded again, it restarts here, with a new read that sees the other write.
    pub(super) fn begin_again(
        &mut self,
        now: Now,
        task: &Task,
        conditional: &ConditionalWrite,
        decider: Option<NodeId>,
        read: u8,
        out: &mut dyn ShardOutbox,
    ) {
        if let Some((id, _)) = conditional.change.lock() {
            self.give_up_lock(&task.subject, id, out);
        }
        let op = match &conditional.change {
            ConditionalOp::Put { value, ttl } => Op::Put { value, ttl: *ttl, condition: conditional.condition },
            ConditionalOp::Delete => Op::Delete { condition: conditional.condition },
            ConditionalOp::Touch { ttl } => Op::Touch { ttl: *ttl },
            ConditionalOp::Mutate { mutation, new_ttl } => Op::of_mutation(mutation, *new_ttl),
            ConditionalOp::Step { step, .. } => Op::Transact { step },
        };
        self.restart(now, task, op, decider, read, out);
    }

    /// Starts a request again, at `decider` if it can be forwarded. `read` is R.
    pub(super) fn restart(
        &mut self,
        now: Now,
        Task { origin, subject, deadline }: &Task,
        op: Op<'_>,
        decider: Option<NodeId>,
        read: u8,
        out: &mut dyn ShardOutbox,
    ) {
        let origin = *origin;
        if origin == Origin::Nobody {
            return;
        }
        let request = Request {
            id: 0,
            deadline_ms: u32::try_from(deadline.since(now.mono).as_millis()).unwrap_or(u32::MAX),
            sent: 0,
            consistency: Consistency {
                read: Quorum::Exactly(read),
                write: Quorum::Exactly(subject.write_asked),
                mode: Some(if subject.strict { Mode::Strict } else { Mode::Sloppy }),
            },
            namespace: subject.namespace,
            key: &subject.key,
            op,
            vote: None,
            options: subject.options,
        };
        let begun = self.try_begin(now, origin, subject.hash, &request, decider, out);
        self.on_begun(origin, begun, out);
    }
}
