//! The observer sees every message, view and reply of every shard, and passes them to the checkers.
//!
//! The run reports each input of a shard, the shard's outputs, and the end of the call. The observer feeds `votes` (S6,
//! S7), `replicas`, `flushes`, `bounds`, `hints`, `layout`, `leases` and `tier`, and checks L5. It never acts on the
//! cluster.
//!
//! For `votes`, it tracks each request at its coordinator from arrival to reply, with one response per node. A reply
//! may claim only those responses and the coordinator's own replica. Ambiguous cases are not judged, such as a timer
//! that wakes two requests for one key (known issues: "The faults and invariants").

mod attempts;
mod leased;

use super::bounds::Bounds;
use super::flushes::Flushes;
use super::hints::Hints;
use super::layout::Layouts;
use super::leases::Leases;
use super::replicas::{Evicts, Replicas};
use super::set_aside::AsideFiles;
use super::sync_state::{SyncState, Tree};
use super::tier::Tiers;
use super::votes::EarlyReply;
use super::votes::{is_vote, judge, misses_newer_quorum};
use super::{Finding, Invariant};
use crate::scenario::Site;
use crate::scenario::assumptions::Assumptions;
use crate::scenario::mutations;
use crate::time::{MS, Time};
use attempts::Attempts;
use leased::LeasedRequest;
use meshwork_core::{
    id::{ActorId, KeyHash, NamespaceId, NodeId, PartitionId},
    input::{Caller, PeerShard},
    namespace::Mode,
    shard::Shard,
    stats::ShardStats,
    time::Wall,
    transaction::step,
    value::{Hlc, Version},
    view::View,
    wire::{
        client::{Condition, Op, Quorum, Reply, ReplyBody, Request, Status},
        commit::RequestId,
        peer::{PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind},
    },
};
use std::{collections::BTreeMap, sync::Arc};

/// Allowance for timers and clock drift.
const SLACK: Time = 5 * MS;
/// No request is served for longer, forwarding included.
const SERVED_MAX: Time = 31_000 * MS;

/// An input of a shard.
pub enum ObservedInput<'a> {
    /// A client's request.
    Client(Caller, KeyHash, &'a Request<'a>),
    /// A peer's message.
    Peer(PeerShard, &'a PeerMessage<'a>),
    /// Any other input: a timer, a view, a lost link.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Client(Caller),
    Peer(PeerShard, u64),
}

/// One request at its coordinator.
#[derive(Debug)]
pub(super) struct TrackedRequest {
    pub(super) key: (NamespaceId, KeyHash),
    pub(super) kind: &'static str,
    pub(super) strict: bool,
    pub(super) r: u8,
    pub(super) w: u8,
    pub(super) owners: Vec<NodeId>,
    pub(super) epoch: u64,
    /// The newer of two active layouts, if it is not the one that is read: its epoch and the key's owners.
    pub(super) newer: Option<(u64, Vec<NodeId>)>,
    pub(super) arrived: Time,
    pub(super) allowed: Time,
    pub(super) forwarded: bool,
    has_brought_vote: bool,
    /// Its sender may retry it, so an earlier attempt may have applied it.
    id: Option<RequestId>,
    pub(super) ambiguous: bool,
    pub(super) paused: bool,
    pub(super) reads: BTreeMap<NodeId, ReplicaState>,
    /// The replication factor and the partition.
    pub(super) tree: Tree,
    /// Whether the value is a counter, which replies show as text.
    is_counter: bool,
    /// The state of the coordinator's own replica when the request arrived. Like the vote of any other owner, its vote
    /// stays valid if the replica starts syncing afterwards.
    pub(super) own_state: ReplicaState,
    leased: Option<LeasedRequest>,
}

#[derive(Debug)]
struct VoteTally {
    origin: Origin,
    version: Option<Version>,
    applied: BTreeMap<NodeId, ReplicaState>,
}

/// The observed state of one shard.
#[derive(Debug)]
pub(super) struct ShardObservation {
    view: Option<Arc<View>>,
    requests: BTreeMap<Origin, TrackedRequest>,
    tallies: BTreeMap<u64, VoteTally>,
    pub(super) sync_state: SyncState,
}

/// The input that caused the outputs of the current call.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Request(Origin),
    Answer(u64),
    /// `PeerMessage::Decided`.
    Decision,
    Other,
}

/// The observations and findings of one run.
pub struct Observer {
    /// Violations, in order of time.
    pub findings: Vec<Finding>,
    /// The count of each probe.
    pub probes: BTreeMap<&'static str, u64>,
    /// Replicas, versions and clocks.
    pub replicas: Replicas,
    /// Memory and queues.
    pub bounds: Bounds,
    /// Namespaces that were flushed.
    pub flushes: Flushes,
    /// Hints in flight.
    pub hints: Hints,
    /// Layouts and fences.
    pub layouts: Layouts,
    /// Read leases.
    pub leases: Leases,
    /// SSD tiers.
    pub tiers: Tiers,
    /// The files of refused values.
    pub aside: AsideFiles,
    /// Members that do not yet coordinate with the layout of the range transfer just requested. Some may be removed
    /// nodes.
    pub behind: Vec<NodeId>,
    nodes: Vec<(NodeId, ActorId)>,
    observed: BTreeMap<Site, ShardObservation>,
    attempts: Attempts,
    cause: Cause,
    /// A reply of the current call that counts this shard's copy before the deciding owner has.
    early_reply: Option<EarlyReply>,
    /// The sender of the current input, if it is a peer.
    peer: Option<PeerShard>,
}

impl Observer {
    /// An observer without observations.
    pub fn new(
        assumptions: Assumptions,
        skew_max_ms: u64,
        memory: u64,
        evictable: BTreeMap<NamespaceId, Evicts>,
    ) -> Self {
        Self {
            findings: Vec::new(),
            probes: BTreeMap::new(),
            replicas: Replicas::new(assumptions, skew_max_ms, evictable),
            bounds: Bounds::new(memory),
            flushes: Flushes::default(),
            hints: Hints::default(),
            layouts: Layouts::default(),
            leases: Leases::default(),
            tiers: Tiers::default(),
            aside: AsideFiles::default(),
            behind: Vec::new(),
            nodes: Vec::new(),
            observed: BTreeMap::new(),
            attempts: Attempts::default(),
            cause: Cause::Other,
            early_reply: None,
            peer: None,
        }
    }

    /// Counts a rare event.
    pub fn probe(&mut self, name: &'static str) {
        *self.probes.entry(name).or_insert(0) += 1;
    }

    /// Records a violation.
    pub fn report_violation(&mut self, invariant: Invariant, at: Time, what: String) {
        if self.findings.len() < 16 {
            self.findings.push(Finding { invariant, t: at / 1_000, what, ops: Vec::new() });
        }
    }

    /// The next process starts. `continues` is true if it has the intact disk of this node's last process.
    pub fn on_start(&mut self, node: NodeId, actor: ActorId, floor: Hlc, shards: u16, continues: bool) {
        let process = self.nodes.len() as u32;
        self.nodes.push((node, actor));
        self.layouts.on_start(process, node, shards);
        self.replicas.on_start(node, actor, floor, continues);
        for shard in 0..shards {
            self.observed.insert(
                Site { process, shard },
                ShardObservation {
                    view: None,
                    requests: BTreeMap::new(),
                    tallies: BTreeMap::new(),
                    sync_state: SyncState::default(),
                },
            );
        }
    }

    /// A process continues as `node`, without the disk of its last process.
    pub fn on_resume(&mut self, process: u32, node: NodeId) {
        self.nodes[process as usize].0 = node;
        self.layouts.on_resume(process, node);
        self.replicas.on_resume(process, node);
    }

    /// A process died, so its open requests need no reply.
    pub fn on_death(&mut self, process: u32) {
        self.observed.retain(|site, _| site.process != process);
        self.hints.forget(|site| site.process == process);
        self.replicas.on_death(process);
    }

    /// A process was paused: its deadlines during the pause are not judged (guarantees: "stalled machine").
    pub fn on_pause(&mut self, process: u32) {
        for (_, observed) in self.observed.iter_mut().filter(|(site, _)| site.process == process) {
            for tracked in observed.requests.values_mut() {
                tracked.paused = true;
            }
        }
    }

    /// A shard received a view.
    pub fn on_view(&mut self, at: Time, site: Site, view: &Arc<View>) {
        if let Some(finding) = self.layouts.on_view(at, view) {
            self.findings.push(finding);
        }
        self.hints.forget(|of| of == site);
        for (namespace, mark) in self.flushes.on_view(at, site, view) {
            self.replicas.on_flushed(site.process, namespace, mark);
        }
        self.replicas.on_view(site.process, view);
        self.layouts.on_resets(site, view);
        self.layouts.on_active(site, view);
        self.layouts.on_given(site, view);
        if let Some(observed) = self.observed.get_mut(&site) {
            observed.sync_state.on_view(observed.view.as_deref(), view);
            observed.view = Some(Arc::clone(view));
        }
    }

    /// Whether a shard's syncing trees differ from those that it last reported.
    pub fn has_syncing_changed(&self, site: Site, trees: impl ExactSizeIterator<Item = (u8, PartitionId)>) -> bool {
        self.observed.get(&site).is_some_and(|observed| !observed.sync_state.is_current(trees))
    }

    /// A shard reports its syncing trees.
    pub fn on_syncing(&mut self, site: Site, has_lost_nothing: bool, trees: impl Iterator<Item = (u8, PartitionId)>) {
        if let Some(observed) = self.observed.get_mut(&site) {
            observed.sync_state.has_lost_nothing = has_lost_nothing;
            observed.sync_state.on_syncing(observed.view.as_deref(), trees.collect());
        }
    }

    /// Whether all shards of a process that know a namespace also know its links to other regions.
    pub fn has_links(&self, process: u32, namespace: NamespaceId) -> bool {
        let shards = self.observed.iter().filter(|(site, _)| site.process == process);
        let mut rules = shards.map(|(_, observed)| observed.view.as_ref()?.namespaces.get(namespace));
        rules.all(|rules| rules.is_none_or(|rules| !rules.regions.is_empty()))
    }

    /// A client disconnected, so its open requests need no reply.
    pub fn on_caller_lost(&mut self, site: Site, link: u64) {
        if let Some(observed) = self.observed.get_mut(&site) {
            observed.requests.retain(|origin, _| !matches!(origin, Origin::Client(caller) if caller.link == link));
        }
    }

    /// A shard is about to handle an input.
    pub fn before(&mut self, at: Time, wall: Wall, site: Site, input: &ObservedInput<'_>) {
        self.cause = match input {
            ObservedInput::Other => Cause::Other,
            ObservedInput::Client(caller, hash, request) => {
                self.on_request(at, site, Origin::Client(*caller), *hash, request)
            }
            ObservedInput::Peer(from, PeerMessage::Forward { id, hash, hops, request }) => {
                self.probe("forwarded request arrived");
                let origin = Origin::Peer(*from, *id);
                let cause = self.on_request(at, site, origin, *hash, request);
                // The `Resolve` of a secondary part has no hop yet. Its repeats have the same id, and may overlap.
                if let Some(tracked) = self.observed.get_mut(&site).and_then(|it| it.requests.get_mut(&origin)) {
                    tracked.ambiguous |= *hops == 0;
                }
                cause
            }
            ObservedInput::Peer(from, message) => self.on_answer(site, *from, message),
        };
        self.peer = None;
        if let ObservedInput::Peer(from, message) = input {
            self.peer = Some(*from);
            if let PeerMessage::Lease { scope, message } = message {
                self.leases.on_message(at, (site, *from, *scope), false, message);
            }
            self.hints.before(at, site, *from, message);
            self.replicas.before(wall, *from, message);
        } else {
            self.replicas.before_other();
        }
    }

    fn on_request(&mut self, at: Time, site: Site, origin: Origin, hash: KeyHash, request: &Request<'_>) -> Cause {
        let Some(observed) = self.observed.get(&site) else { return Cause::Other };
        let mut tracked = TrackedRequest {
            key: (request.namespace, hash),
            kind: match request.op {
                Op::Get => "get",
                Op::Put { condition: Condition::Always, .. } => "put",
                Op::Mutate { .. } | Op::Query { .. } | Op::Delete { condition: Condition::COUNTED } => "edit",
                Op::Put { .. } => "guarded put",
                Op::Delete { .. } => "delete",
                Op::Touch { .. } => "touch",
                Op::Transact { step } if step::writes(step) => "edit",
                Op::Transact { step } if step::is_decided(step) || step::asks_owners(step) => "decided step",
                Op::Transact { .. } => "local step",
                Op::Inspect => "inspect",
                Op::List { .. } => "list",
                Op::Vote { .. } => "vote",
            },
            strict: false,
            r: 1,
            w: 1,
            owners: Vec::new(),
            epoch: 0,
            newer: None,
            arrived: at,
            allowed: Time::from(request.deadline_ms) * MS,
            forwarded: false,
            has_brought_vote: request.vote.is_some(),
            id: request.options.id,
            ambiguous: false,
            paused: false,
            reads: BTreeMap::new(),
            tree: (0, PartitionId(0)),
            is_counter: mutations::is_counter_key(request.key),
            own_state: ReplicaState::Syncing,
            leased: None,
        };
        if let Some(view) = &observed.view
            && let (Some(ring), Some(rules)) = (view.ring.as_ref(), view.namespaces.get(request.namespace))
        {
            let owners = ring.owners(hash.partition(ring.partitions()));
            let copies = usize::from(rules.n).min(owners.len());
            tracked.tree = (rules.n, hash.partition(ring.partitions()));
            tracked.own_state = self.own_state(site, tracked.key);
            tracked.owners = owners[..copies].iter().map(|owner| ring.node(*owner)).collect();
            tracked.epoch = ring.name().epoch;
            tracked.newer = view.other_layout.as_ref().filter(|newer| newer.name() > ring.name()).map(|newer| {
                let owners = newer.owners(hash.partition(newer.partitions()));
                let owners = owners.iter().take(usize::from(rules.n)).map(|owner| newer.node(*owner));
                (newer.name().epoch, owners.collect())
            });
            tracked.strict = request.consistency.mode.unwrap_or(rules.mode) == Mode::Strict;
            let votes = |quorum: Quorum, default: u8| match quorum {
                Quorum::Default => default,
                Quorum::Exactly(count) => count,
                Quorum::Majority => rules.n / 2 + 1,
                Quorum::All => rules.n,
            };
            tracked.r = votes(request.consistency.read, rules.r).min(copies as u8);
            tracked.w = votes(request.consistency.write, rules.w).min(copies as u8);
            // `on_sent` checks the state of the copy behind a vote that a node adds.
            if let Some((member, _)) = request.vote.and_then(|vote| vote.under(ring.name())) {
                tracked.reads.insert(ring.node(member), ReplicaState::Ready);
            }
            tracked.leased = self.leased_request(site, view, &tracked, request);
        }
        self.observed.entry(site).and_modify(|observed| drop(observed.requests.insert(origin, tracked)));
        Cause::Request(origin)
    }

    fn on_answer(&mut self, site: Site, from: PeerShard, message: &PeerMessage<'_>) -> Cause {
        let Some(observed) = self.observed.get_mut(&site) else { return Cause::Other };
        match message {
            PeerMessage::Replicated { id, state, outcome, .. } => {
                let Some(tally) = observed.tallies.get_mut(id) else { return Cause::Answer(*id) };
                if *outcome == Replicated::Applied {
                    let again = tally.applied.insert(from.node, *state).is_some();
                    if again {
                        self.probe("one replica answered a write twice");
                    }
                }
                Cause::Answer(*id)
            }
            PeerMessage::ReadReply { id, state, .. } => {
                let Some(origin) = observed.tallies.get(id).map(|tally| tally.origin) else { return Cause::Other };
                if let Some(tracked) = observed.requests.get_mut(&origin) {
                    // An owner that has voted may be asked for the value too. Its state then does not revoke the vote.
                    let first = tracked.reads.entry(from.node).or_insert(*state);
                    if !is_vote(*first, tracked.strict) {
                        *first = *state;
                    }
                }
                Cause::Answer(*id)
            }
            PeerMessage::Decided { .. } => Cause::Decision,
            PeerMessage::Commit { hash, frame } => {
                self.attempts.on_received(from.node, *hash, frame);
                Cause::Other
            }
            PeerMessage::Exchange { .. } | PeerMessage::StreamChunk { .. } => {
                observed.sync_state.on_heard(from.node);
                Cause::Other
            }
            PeerMessage::Unsupported { .. }
            | PeerMessage::Backlog(_)
            | PeerMessage::ForwardReply(_)
            | PeerMessage::Forward { .. }
            | PeerMessage::Replicate { .. }
            | PeerMessage::StreamRequest { .. }
            | PeerMessage::StreamRefused { .. }
            | PeerMessage::Lock { .. }
            | PeerMessage::Extend { .. }
            | PeerMessage::Lease { .. }
            | PeerMessage::Unlock { .. }
            | PeerMessage::Pull { .. }
            | PeerMessage::Pulled { .. }
            | PeerMessage::Read { .. } => Cause::Other,
        }
    }

    /// A shard sends a message.
    pub fn on_sent(&mut self, at: Time, site: Site, to: PeerShard, message: &PeerMessage<'_>) {
        // This input has resumed a message that waited for a lock. Another coordinator may use the same request id.
        if self.peer != Some(to) && matches!(message, PeerMessage::Replicated { .. } | PeerMessage::ReadReply { .. }) {
            self.replicas.before_other();
        }
        if let Some((invariant, what)) = self.replicas.on_sent(at, site, message) {
            self.report_violation(invariant, at, what);
        }
        self.hints.on_sent(at, site, to, message);
        match message {
            PeerMessage::Replicate { kind: ReplicationKind::Repair { .. }, .. } => self.probe("repair sent"),
            PeerMessage::Replicate { id, key, entry, fallback_for, kind, .. } => {
                if fallback_for.is_some() {
                    self.probe("hint sent to a fallback");
                }
                match kind {
                    // The answers to these are not votes.
                    ReplicationKind::Repair { .. } => self.probe("stale responder repaired"),
                    ReplicationKind::Hint => self.probe("hint replayed"),
                    ReplicationKind::Handback => self.probe("entry handed back"),
                    ReplicationKind::Stream => self.probe("entry streamed"),
                    ReplicationKind::Import { .. } => self.probe("entry imported"),
                    ReplicationKind::Client | ReplicationKind::Patch => {
                        self.follow(site, *id, (key.namespace, key.hash), Some(entry.version));
                    }
                }
            }
            PeerMessage::Read { id, key, .. } | PeerMessage::Lock { id, key, .. } => {
                self.follow(site, *id, (key.namespace, key.hash), None)
            }
            PeerMessage::Forward { hash, request, .. } => {
                let Some(observed) = self.observed.get_mut(&site) else { return };
                match self.cause {
                    Cause::Request(origin) => {
                        if let Some(tracked) = observed.requests.get_mut(&origin) {
                            tracked.forwarded = true;
                            let is_own_vote = request.vote.is_some() && !tracked.has_brought_vote;
                            if is_own_vote && !is_vote(tracked.own_state, tracked.strict) {
                                let what = format!("{site:?} forwarded the vote of its {:?} copy", tracked.own_state);
                                self.report_violation(Invariant::S7, at, what);
                            }
                        }
                    }
                    // The shard passed on a request that it had begun. The message does not identify it, so mark all
                    // for this key.
                    Cause::Answer(_) | Cause::Decision | Cause::Other => {
                        let of_key =
                            observed.requests.values_mut().filter(|tracked| tracked.key == (request.namespace, *hash));
                        of_key.for_each(|tracked| tracked.forwarded = true);
                    }
                }
            }
            PeerMessage::Lease { scope, message } => self.leases.on_message(at, (site, to, *scope), true, message),
            PeerMessage::Commit { hash, frame } => self.on_commit_sent(at, site, *hash, frame),
            PeerMessage::ForwardReply(reply) => self.finish(at, site, Origin::Peer(to, reply.id), reply),
            PeerMessage::StreamRequest { header, .. } => {
                self.probe("part of a partition asked for");
                if let Some(view) = self.observed.get(&site).and_then(|observed| observed.view.as_ref()) {
                    self.behind = self.layouts.behind(view, header.layout);
                }
            }
            PeerMessage::StreamChunk { last: Some(_), .. } => self.probe("partition moved in more than one part"),
            PeerMessage::StreamRefused { .. } => self.probe("part of a partition refused"),
            PeerMessage::Replicated { outcome: Replicated::Refused(Refusal::OutOfMemory), .. } => {
                self.probe("a replica had no memory for a write");
            }
            PeerMessage::StreamChunk { .. }
            | PeerMessage::Decided { .. }
            | PeerMessage::Extend { .. }
            | PeerMessage::Unlock { .. }
            | PeerMessage::Pull { .. }
            | PeerMessage::Pulled { .. }
            | PeerMessage::Replicated { .. }
            | PeerMessage::ReadReply { .. }
            | PeerMessage::Exchange { .. }
            | PeerMessage::Backlog(_)
            | PeerMessage::Unsupported { .. } => {}
        }
    }

    /// Links the outgoing message `id` to the tracked request that caused it.
    fn follow(&mut self, site: Site, id: u64, key: (NamespaceId, KeyHash), version: Option<Version>) {
        let Some(observed) = self.observed.get_mut(&site) else { return };
        // A write that has been answered may send its entry again. That belongs to no later request for its key.
        if observed.tallies.contains_key(&id) || matches!(self.cause, Cause::Answer(answered) if answered == id) {
            return;
        }
        let origin = match self.cause {
            Cause::Request(origin) => Some(origin),
            Cause::Answer(other) => observed.tallies.get(&other).map(|tally| tally.origin),
            Cause::Decision | Cause::Other => None,
        };
        let same = |origin: &Origin| observed.requests.get(origin).is_some_and(|tracked| tracked.key == key);
        let origin = origin.filter(same).or_else(|| {
            let mut of_key = observed.requests.iter_mut().filter(|(_, tracked)| tracked.key == key);
            let first = of_key.next().map(|(origin, tracked)| (*origin, tracked));
            let rest: Vec<&mut TrackedRequest> = of_key.map(|(_, tracked)| tracked).collect();
            let (origin, tracked) = first?;
            if !rest.is_empty() {
                tracked.ambiguous = true;
                for tracked in rest {
                    tracked.ambiguous = true;
                }
            }
            Some(origin)
        });
        if let Some(origin) = origin {
            observed.tallies.insert(id, VoteTally { origin, version, applied: BTreeMap::new() });
        }
    }

    /// A shard replies to a client.
    pub fn on_reply(&mut self, at: Time, site: Site, caller: Caller, reply: &Reply<'_>) {
        self.finish(at, site, Origin::Client(caller), reply);
    }

    fn finish(&mut self, at: Time, site: Site, origin: Origin, reply: &Reply<'_>) {
        let Some(observed) = self.observed.get_mut(&site) else { return };
        let Some(mut tracked) = observed.requests.remove(&origin) else {
            let lost = matches!(origin, Origin::Peer(..));
            if !lost {
                self.report_violation(
                    Invariant::L5,
                    at,
                    format!("{site:?} replied to {origin:?} a second time, or unasked"),
                );
            }
            return;
        };
        let view = observed.view.clone();
        // The reply to a mutation carries its result, not the value. The reply to a step carries a key's state.
        let (edits, is_step) = (tracked.kind == "edit", tracked.kind.ends_with("step"));
        let shows_entry = !edits && !is_step && tracked.kind != "inspect";
        let shown = (shows_entry && !tracked.is_counter).then_some(reply);
        if let Some((invariant, what)) = shown.and_then(|reply| self.replicas.on_reply(tracked.key, reply)) {
            self.findings.push(Finding { invariant, t: at / 1_000, what, ops: Vec::new() });
        }
        // Another shard decided a forwarded request, and may not know of the flush yet. A retry gets the recorded reply
        // of its first attempt, which may have preceded the flush.
        let is_repeated =
            tracked.id.is_some_and(|id| id.is_retry && self.flushes.has_flush_after(site, tracked.key.0, id.began));
        let flushed = self
            .flushes
            .on_reply(site, tracked.arrived, tracked.key.0, reply)
            .filter(|_| !tracked.forwarded && !is_repeated && shows_entry);
        if let Some(what) = flushed {
            self.report_violation(Invariant::S16, at, what);
        }
        let Some(observed) = self.observed.get_mut(&site) else { return };
        let mut applied: BTreeMap<NodeId, ReplicaState> = BTreeMap::new();
        let written = match reply.body {
            ReplyBody::Written { version } => Some(version),
            ReplyBody::Value { version, .. } if edits => Some(version),
            ReplyBody::Empty | ReplyBody::Value { .. } | ReplyBody::Text(_) => None,
        };
        if let (Cause::Decision, true, Some(view), Some(version)) = (self.cause, tracked.forwarded, &view, written) {
            self.early_reply = Some(EarlyReply::new(&tracked, version, view, observed));
        }
        // A mutation that changes nothing is answered like a read.
        let voters = written
            .and_then(|version| self.attempts.votes_for((&tracked, self.nodes[site.process as usize].1), version));
        let has_written = voters.is_some()
            || written.is_some() && observed.tallies.values().any(|it| it.origin == origin && it.version == written);
        let idle = edits && !has_written;
        let mine: Vec<u64> =
            observed.tallies.iter().filter(|(_, tally)| tally.origin == origin).map(|(id, _)| *id).collect();
        for id in mine {
            let tally = observed.tallies.remove(&id).expect("just found");
            if tally.version.is_some() && tally.version == written {
                applied.extend(tally.applied);
            }
        }
        self.report_to_leases((at, site), &mut tracked, reply, has_written);
        // A yes vote confirms the base, and holds the effect.
        tracked.reads.extend(voters.iter().flatten());
        applied.extend(voters.iter().flatten());
        // Other shards coordinate the requests that it only forwards.
        let coordinated = reply.status == Status::Ok && !tracked.forwarded && tracked.kind != "local step";
        if let Some(what) = self.layouts.on_served(at, site, coordinated) {
            self.report_violation(Invariant::S22, at, what);
        }
        let took = at - tracked.arrived;
        let most = tracked.allowed.min(SERVED_MAX) + SLACK + took / 1_000;
        if took > most && !tracked.paused {
            let what = format!(
                "{} at {site:?} was answered after {} ms; it was given {}",
                tracked.kind,
                took / MS,
                tracked.allowed / MS
            );
            self.report_violation(Invariant::L5, at, what);
        }
        // A single vote or copy claims no quorum. The history checkers judge the direct read that combines several.
        // S28 judges the reads and locks of transactions.
        let Some(view) = view.filter(|_| !matches!(tracked.kind, "vote" | "inspect") && !is_step) else { return };
        let same_layout = view.ring.as_ref().is_some_and(|ring| ring.name().epoch == tracked.epoch);
        if tracked.forwarded || tracked.ambiguous || idle || !same_layout || tracked.owners.is_empty() {
            return;
        }
        let me = self.nodes[site.process as usize].0;
        if let Some(what) = misses_newer_quorum(&tracked, reply, &applied, me, &view) {
            self.report_violation(
                Invariant::S19,
                at,
                format!("{site:?} {me}: {} acknowledged with {what}", tracked.kind),
            );
        }
        let Some(observed) = self.observed.get(&site) else { return };
        if let Some((invariant, what)) = judge(&tracked, reply, &applied, me, &view, observed) {
            self.report_violation(
                invariant,
                at,
                format!("{site:?} {me}: {} answered {:?} with {what}", tracked.kind, reply.status),
            );
        }
        self.count_probes(&tracked, reply);
    }

    /// Counts the probes that a reply hits.
    fn count_probes(&mut self, tracked: &TrackedRequest, reply: &Reply<'_>) {
        let worth = reply.worth;
        for (set, name) in [
            (worth.sloppy, "sloppy reply"),
            (worth.degraded, "degraded reply"),
            (worth.warming, "reply with a syncing replica"),
            (worth.stale, "reply flagged stale"),
            (worth.superseded, "write acknowledged as superseded"),
            (worth.fallbacks > 0, "fallback counted"),
            (tracked.strict && reply.status == Status::Ok, "strict request done"),
            (
                tracked.strict && tracked.reads.values().any(|state| *state == ReplicaState::Syncing),
                "strict read met a syncing replica",
            ),
            (tracked.kind == "touch" && reply.status == Status::Ok, "touch done"),
            (reply.status == Status::Conflict, "condition not met"),
            (reply.status == Status::Unknown, "write with unknown outcome"),
            (reply.status == Status::OutOfMemory, "out of memory"),
            (reply.status == Status::Timeout, "deadline passed before the request"),
            (reply.status == Status::ClockSkew, "request refused by a fenced node"),
            (reply.status == Status::NotOwner, "not owner"),
            (reply.maybe_applied, "failed write that may be applied"),
        ] {
            if set {
                self.probe(name);
            }
        }
    }

    /// A process has restored its store. `newest` is the clock reading of the newest version in it.
    pub fn on_restored(&mut self, process: u32, newest: Hlc) {
        self.replicas.on_restored(process, newest);
    }

    /// A call has ended.
    pub fn after(&mut self, at: Time, site: Site, shard: &Shard, stats: &ShardStats) {
        if let Some(early_reply) = self.early_reply.take() {
            self.probe("a forwarded edit was answered early");
            if let Some((invariant, what)) = early_reply.judge(shard) {
                self.report_violation(invariant, at, format!("{site:?} {what}"));
            }
        }
        let tier = shard.tier_stats();
        if let Some(what) = tier.and_then(|tier| self.tiers.after(site, tier, stats, self.peer.is_some())) {
            self.report_violation(Invariant::S14, at, what);
        }
        if let Some(what) = self.tiers.find_needless_load(site) {
            self.report_violation(Invariant::S32, at, what);
        }
        if let Some(what) = self.tiers.find_lost_key(site, stats.keys_lost) {
            self.report_violation(Invariant::S31, at, what);
        }
        if let Some((held, accounted)) = shard.audit_loads().filter(|(held, accounted)| held > accounted) {
            let what = format!("{site:?} accounts {accounted} bytes for loads and their requests, which hold {held}");
            self.report_violation(Invariant::S23, at, what);
        }
        // A request without messages may wait for a lock, a load or a send window. It resumes during another input.
        if let Cause::Request(origin) = self.cause
            && (shard.open_transactions() > 0 || tier.is_some() || stats.send_waiting > 0)
            && let Some(observed) = self.observed.get_mut(&site)
            && let Some(tracked) = observed.requests.get_mut(&origin)
        {
            tracked.ambiguous |= observed.tallies.values().all(|tally| tally.origin != origin);
        }
        self.cause = Cause::Other;
        if let Some(what) = self.hints.after(site, shard) {
            self.report_violation(Invariant::S25, at, what);
        }
        self.replicas.on_call_end(site);
        if let Some(what) = self.replicas.after(site, shard) {
            self.report_violation(Invariant::S9, at, what);
        }
        if stats.expired > 0 {
            self.replicas.on_expired(site);
        }
        if stats.tombstones_collected > 0 {
            self.replicas.on_collected(site);
        }
        let view = self.observed.get(&site).and_then(|observed| observed.view.as_ref());
        if let Some(view) = view {
            self.replicas.on_early_count(site, stats.collected_early, view);
        }
        let active = view.is_some_and(|view| view.other_layout.is_some());
        // A handback drops the partitions of layouts that have retired without this node.
        let hands_back = view.is_some_and(|view| view.absence.handback.is_some());
        if self.layouts.has_dropped(site, stats.partitions_dropped) {
            self.probe("partition dropped after a transition");
            self.replicas.on_dropped(site.process);
            if active && !hands_back && !self.layouts.was_reset(site) && !self.layouts.missed_transition_end(site) {
                let what = format!("{site:?} dropped a partition while two layouts are active");
                self.report_violation(Invariant::S21, at, what);
            }
        }
        if let Some(what) = self.bounds.after(site, stats) {
            self.report_violation(Invariant::S23, at, what);
        }
    }

    /// Checks at the end of the run that every request got its reply.
    pub fn at_end(&mut self, at: Time) {
        let late = self.observed.iter().flat_map(|(site, observed)| {
            observed.requests.iter().map(move |(origin, tracked)| (site, origin, tracked))
        });
        let late = late.filter(|(_, _, tracked)| !tracked.paused && at > tracked.arrived + SERVED_MAX + SLACK);
        let first = late
            .map(|(site, origin, tracked)| format!("{} of {origin:?} at {site:?} was never answered", tracked.kind))
            .next();
        if let Some(what) = first {
            self.report_violation(Invariant::L5, at, what);
        }
    }
}
