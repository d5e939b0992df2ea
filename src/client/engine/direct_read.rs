//! Quorum reads in one round trip: the client asks two owners itself, without a coordinator
//! (`coordinator::local::votes` in the core).
//!
//! With R = 2 the client sends a full read to one owner and a digest read, for the version alone, to another. Each
//! response is a vote. If the votes agree (`wire::direct_vote` in the core), that is the result. Otherwise the call
//! falls back to a coordinator, which finds the newest version and does the read repair.
//!
//! An embedded node votes on the caller's thread, so only the other owner gets a request. A client with an embedded
//! node queries collections in this way too: its node answers the query, and the other owner sends its version.
//!
//! The client learns from coordinators' responses which namespaces have R = 2. After a rejected or missing vote, reads
//! of the namespace go to coordinators for a second. The owner may be down, overloaded, or on another layout.
//! Namespaces with leased reads have no direct reads, because one owner answers those.

use crate::engine::call::LentCall;
use crate::engine::inline::local_request;
use crate::engine::op::Payload;
use crate::engine::router::RoutingTable;
use crate::engine::shared::Shared;
use crate::engine::traces::Trace;
use crate::net::connection::{Connection, Outgoing, answer};
use crate::net::pending::{Body, Failure, Outcome, RequestId, Response};
use bytes::BytesMut;
use meshwork_core::id::{KeyHash, NamespaceId};
use meshwork_core::transaction::step;
use meshwork_core::value::mutation::is_query;
use meshwork_core::wire::direct_vote::{DirectVote, NoVote, QUORUM};
use meshwork_core::wire::local::InlineMode;
use meshwork_core::wire::{CarriedVote, Consistency, Op, QuorumInfo, ReplyBody, Request, Status, carried_vote};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker, ready},
};

/// Timeout of a direct read. It is longer in tests, which may run on a busy machine.
const TIMEOUT_MS: u64 = if cfg!(test) { 1_000 } else { 50 };
/// How long direct reads pause after a missing vote.
const PAUSE_MS: u64 = 1_000;
/// How long they pause after a node that does not support them.
const UNSUPPORTED_PAUSE_MS: u64 = 60_000;
/// The number of namespaces that the cache can hold.
const SLOTS: usize = 16;

/// A direct-mapped cache of the namespaces whose read quorum is 2.
#[derive(Debug, Default)]
pub(crate) struct QuorumCache([QuorumSlot; SLOTS]);

/// The cache slot of one namespace.
#[derive(Debug, Default)]
struct QuorumSlot {
    /// The namespace, or zero if the slot is empty.
    id: AtomicU32,
    /// Direct reads pause until this time on the client's clock.
    paused_until: AtomicU64,
}

impl QuorumCache {
    fn slot(&self, namespace: NamespaceId) -> &QuorumSlot {
        &self.0[namespace.0 as usize % SLOTS]
    }

    /// Learns the namespace's quorum from a coordinator's response to a read with the default consistency.
    #[inline]
    pub(crate) fn learn(&self, namespace: NamespaceId, worth: QuorumInfo) {
        let slot = self.slot(namespace);
        let needs_two = worth.acks == QUORUM && !worth.sloppy && worth.fallbacks == 0;
        let is_known = self.needs_two(namespace);
        if needs_two && !is_known {
            slot.id.store(namespace.0, Ordering::Relaxed);
        } else if is_known && worth.acks < QUORUM && !worth.sloppy {
            self.forget(namespace);
        }
    }

    /// The namespace's read quorum is not 2, or it has leased reads.
    pub(crate) fn forget(&self, namespace: NamespaceId) {
        _ = self.slot(namespace).id.compare_exchange(namespace.0, 0, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Whether reads of the namespace are known to need two votes, so that no node answers them alone.
    #[inline]
    pub(crate) fn needs_two(&self, namespace: NamespaceId) -> bool {
        self.slot(namespace).id.load(Ordering::Relaxed) == namespace.0
    }

    #[inline]
    pub(crate) fn allows_direct_reads(&self, namespace: NamespaceId, now: u64) -> bool {
        let slot = self.slot(namespace);
        self.needs_two(namespace) && now >= slot.paused_until.load(Ordering::Relaxed)
    }
}

/// A direct read in flight.
pub(crate) struct DirectRead {
    /// The first one sends the value.
    links: [Arc<Connection>; 2],
    members: [u16; 2],
    request_ids: [Option<RequestId>; 2],
    full: Option<Response>,
    /// The first response answers a collection query.
    is_query: bool,
}

/// Why a direct read has no result.
enum Undecided {
    /// The versions differ, or a request was not sent.
    Mismatch,
    /// The namespace's read quorum is not 2.
    OtherQuorum,
    /// The owner at this index rejected the request, or did not answer.
    Missing(usize),
    /// A node does not support direct reads.
    Unknown,
}

impl Drop for DirectRead {
    #[inline]
    fn drop(&mut self) {
        for (link, request_id) in self.links.iter().zip(self.request_ids) {
            if let Some(request_id) = request_id {
                link.abandon(request_id);
            }
        }
    }
}

impl DirectRead {
    /// The number of votes that the embedded node has given.
    fn given(&self) -> usize {
        usize::from(self.full.is_some())
    }

    /// The link to the owner that sent the value.
    #[inline]
    pub(crate) fn link(&self) -> Arc<Connection> {
        self.links[0].clone()
    }

    #[inline(always)] // As `PendingRequests::poll`.
    fn take(&mut self, at: usize, context: &mut Context<'_>) -> Poll<Result<Response, Undecided>> {
        let Some(request_id) = self.request_ids[at] else { return Poll::Ready(Err(Undecided::Missing(at))) };
        let outcome: Outcome = ready!(self.links[at].poll(request_id, context));
        self.request_ids[at] = None;
        Poll::Ready(match outcome {
            Ok(answer) if vote_of(&answer) != Err(NoVote::Refused) => Ok(answer),
            Err(Failure::Unsupported) => Err(Undecided::Unknown),
            // The first request on a link waited for it.
            Err(Failure::LinkUp) => Err(Undecided::Mismatch),
            Ok(_) | Err(Failure::Late { .. } | Failure::Lost { .. }) => Err(Undecided::Missing(at)),
        })
    }

    #[inline(always)] // As `PendingRequests::poll`.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Response, Undecided>> {
        if self.full.is_none() {
            self.full = Some(ready!(self.take(0, context))?);
        }
        let digest = ready!(self.take(1, context))?;
        let mut full = self.full.take().expect("it is there");
        let (Ok(one), Ok(other)) = (vote_of(&full), vote_of(&digest)) else {
            return Poll::Ready(Err(Undecided::OtherQuorum));
        };
        if !one.agrees_with(other) {
            return Poll::Ready(Err(Undecided::Mismatch));
        }
        if self.is_query {
            full.status = Status::Ok;
        }
        Poll::Ready(Ok(full))
    }
}

#[inline]
fn vote_of(answer: &Response) -> Result<DirectVote, NoVote> {
    let version = match answer.body {
        Body::Value { version, .. } | Body::Written { version } => Some(version),
        Body::Empty | Body::Text(_) | Body::Control(_) => None,
    };
    DirectVote::new(answer.status, version, answer.worth.acks)
}

impl LentCall<'_, '_> {
    /// Whether this call reads with the namespace's default quorum. A collection query counts only with an embedded
    /// node, which alone answers it as a vote.
    #[inline]
    pub(super) fn is_quorum_read(&self) -> bool {
        matches!(self.payload, Payload::Get(_)) && self.consistency == Consistency::default()
            || self.mesh.dialer.local.is_some() && self.query().is_some()
    }

    /// The encoded collection query of this call, if it has the default consistency.
    fn query(&self) -> Option<&[u8]> {
        match &self.payload {
            Payload::Mutation { bytes, .. } if self.consistency == Consistency::default() => {
                Some(*bytes).filter(|edit| is_query(edit))
            }
            _ => None,
        }
    }

    /// Learns the namespace's quorum from a coordinator's response.
    pub(crate) fn learn_quorum(&self, worth: QuorumInfo) {
        let is_leased = || self.mesh.table.load().iter().any(|table| table.routing.leased.contains(&self.namespace));
        if self.is_quorum_read() && !is_leased() {
            self.mesh.quorums.learn(self.namespace, worth);
        }
    }

    /// Starts a direct read. Returns `None` if the call must ask a coordinator.
    pub(crate) fn start_direct_read(&mut self, now: u64, waker: &Waker) -> Option<DirectRead> {
        let mesh = &self.state.mesh;
        let table = mesh.table.load();
        let table = table.as_ref().as_ref()?;
        let hash = table.hash(self.namespace, self.key)?;
        self.state.hash = Some(hash);
        let (key, query) = (self.key, self.query());
        let read = KeyRead { namespace: self.namespace, hash, key, query, end: self.end, trace: &self.trace };
        mesh.start_direct_read(table, &read, now, waker)
    }

    /// The embedded node's vote, to be carried by a conditional write to the coordinator behind `link`. That
    /// coordinator then asks one owner fewer.
    pub(crate) fn own_vote(&self, link: &Arc<Connection>) -> Option<[u8; carried_vote::BYTES]> {
        let node = self.mesh.dialer.local.as_ref()?;
        let asks = match self.payload.op() {
            Some(Op::Transact { step }) => !step::takes_vote(step),
            op => matches!(op, Some(Op::Query { .. })),
        };
        if asks || !self.payload.is_guarded() || self.attempts > 0 || self.trace.is_on() {
            return None;
        }
        let table = self.mesh.table.load();
        let (table, hash) = (table.as_ref().as_ref()?, self.hash?);
        let (shard, _) = table.here(hash, &*self.mesh).filter(|(_, here)| !Arc::ptr_eq(here, link))?;
        let (layout, member) = (table.name(), table.own_member_index()?);
        // A digest read of the local replica. It yields the version, also of a tombstone or an expired value, and the
        // read quorum. It yields nothing if the replica may not vote or the node is busy. The node counts it as a
        // replica read, not as a get.
        let op = Op::Vote { layout, digest: true };
        let vote = local_request(self.namespace, self.key, op, self.consistency, 1);
        let mut found = None;
        node.answer(shard, hash, &vote, InlineMode::Quick, &mut |reply| {
            let version = match reply.body {
                ReplyBody::Written { version } => Some(version),
                _ => None,
            };
            if matches!(reply.status, Status::Ok | Status::NotFound) {
                found = Some((version, reply.worth.acks));
            }
        });
        let (held, needed) = found?;
        (needed == QUORUM).then(|| CarriedVote::write(layout, member, held))
    }
}

/// The result of a direct read. After an error the call asks a coordinator. The error names the member whose vote is
/// missing, if any, and the call avoids that member.
type DirectResult = Result<Response, Option<u16>>;

/// A read with the namespace's default quorum.
pub(crate) struct KeyRead<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) hash: KeyHash,
    pub(crate) key: &'a [u8],
    /// A collection query. Only an embedded node answers it as a vote.
    pub(crate) query: Option<&'a [u8]>,
    /// The call's deadline, on the client's clock.
    pub(crate) end: u64,
    pub(crate) trace: &'a Trace,
}

impl Shared {
    /// Asks two owners for their votes. An embedded node votes at once. Returns `None` if the read must go to a
    /// coordinator.
    pub(crate) fn start_direct_read(
        &self,
        table: &RoutingTable,
        read: &KeyRead<'_>,
        now: u64,
        waker: &Waker,
    ) -> Option<DirectRead> {
        let KeyRead { namespace, hash, key, query, end, trace } = *read;
        let call = self.calls.load(Ordering::Relaxed);
        let turn = if self.hot.read(hash, call) { call as usize } else { 0 };
        let [(first, one), (second, other)] = table.voters(hash, turn, self)?;
        let (links, members, is_query) = ([one, other], [first, second], query.is_some());
        let mut direct = DirectRead { links, members, request_ids: [None, None], full: None, is_query };
        // Half of the time is left for a coordinator.
        let within = TIMEOUT_MS.min(end.saturating_sub(now) / 2);
        let layout = table.name();
        let vote = |digest| Request {
            id: 0,
            deadline_ms: within as u32,
            sent: now.max(1),
            consistency: Consistency::default(),
            namespace,
            key,
            op: Op::Vote { layout, digest },
            vote: None,
            options: self.read_options(),
        };
        if let Some((shard, _)) = table.here(hash, self).filter(|_| !trace.is_on())
            && let Some(node) = &self.dialer.local
        {
            let (mut own, mut what) = (vote(false), InlineMode::Quick);
            if let Some(query) = query {
                own.op = Op::Query { query };
                what = InlineMode::Query(layout);
            }
            node.answer(shard, hash, &own, what, &mut |reply| direct.full = Some(answer(reply)));
        }
        match direct.full.as_ref().map(vote_of) {
            Some(Err(NoVote::Refused)) => return None,
            Some(Err(NoVote::OtherQuorum)) => {
                self.quorums.forget(namespace);
                return None;
            }
            None if is_query => return None,
            Some(Ok(_)) | None => {}
        }
        // The first response wakes the call, which then polls for the second.
        for (at, waker) in (direct.given()..2).zip([waker, Waker::noop()]) {
            let request = vote(at > 0);
            let encode = |out: &mut BytesMut, id| trace.encode(out, |out| Request { id, ..request }.encode(out));
            let outgoing = Outgoing {
                has_id: false,
                bytes: key.len(),
                deadline: end,
                reply_by: 0,
                request: (!trace.is_on()).then_some(&request),
                encode,
            };
            direct.request_ids[at] =
                Some(direct.links[at].submit(now, now + within, Some(hash), waker, outgoing).ok()?);
        }
        Some(direct)
    }

    /// Polls for both votes, and compares them.
    #[inline(always)] // As `PendingRequests::poll`.
    pub(crate) fn poll_direct_read(
        &self,
        namespace: NamespaceId,
        direct: &mut DirectRead,
        context: &mut Context<'_>,
    ) -> Poll<DirectResult> {
        direct.poll(context).map_err(|undecided| self.on_undecided(namespace, direct, undecided))
    }

    /// Pauses direct reads or forgets the quorum, as the cause requires. Returns the member whose vote is missing, if
    /// any.
    #[cold]
    fn on_undecided(&self, namespace: NamespaceId, direct: &DirectRead, undecided: Undecided) -> Option<u16> {
        let slot = self.quorums.slot(namespace);
        let pause = |pause| slot.paused_until.store(self.dialer.clock.now() + pause, Ordering::Relaxed);
        let mut missing = None;
        match undecided {
            Undecided::Mismatch => {}
            Undecided::OtherQuorum => self.quorums.forget(namespace),
            Undecided::Missing(at) => {
                pause(PAUSE_MS);
                missing = Some(direct.members[at]);
            }
            Undecided::Unknown => pause(UNSUPPORTED_PAUSE_MS),
        }
        missing
    }
}
