//! Forwards a client's request to an owner of the key (protocol.md, "Coordinators").
//!
//! A client with a current ring asks an owner directly. Forwarding serves clients with a stale ring or a single
//! connection. A node that receives a forwarded request coordinates it or answers `NotOwner`. It forwards again only if
//! it must not coordinate, because its clock is unconfirmed or it is stopping. A request makes at most `HOPS_MAX` hops.

use super::{Operation, Phase, Refused, RequestKey, refused};
use crate::features::Feature;
use crate::id::NodeId;
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::shard::Shard;
use crate::time::Now;
use crate::view::View;
use crate::wire::client::{Op, Reply, Request, Status};
use crate::wire::peer::PeerMessage;
use crate::{limits, retry};
use std::sync::Arc;
use std::time::Duration;

/// Whether `member` understands a request that needs this feature.
fn knows(view: &View, member: u16, feature: Option<Feature>) -> bool {
    feature.is_none_or(|feature| view.members.get(usize::from(member)).is_some_and(|known| known.knows(feature)))
}

impl Shard {
    #[expect(clippy::too_many_arguments, reason = "the facts of a request, each used once")]
    pub(super) fn forward(
        &mut self,
        now: Now,
        view: &Arc<View>,
        origin: Origin,
        mut subject: RequestKey,
        request: &Request<'_>,
        owners: &[u16],
        first: Option<u16>,
        unfit: Option<Refused>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let (from, hops) = match origin {
            Origin::Peer(from, _, hops) => (Some(from.node), hops),
            Origin::Caller(_) | Origin::Nobody => (None, 0),
        };
        if from.is_some() && (!origin.may_be_forwarded() || unfit.is_none() && first.is_none()) {
            let message = "this node does not own the key: the sender's layout is old";
            return Err(unfit.unwrap_or_else(|| refused(Status::NotOwner, message)));
        }
        let turn = self.peers.next_turn();
        let feature = request.feature();
        let knows = |member: &u16| knows(view, *member, feature);
        if !owners.iter().any(knows) {
            let message = "the nodes that own the key run a version without this operation: upgrade them";
            return Err(refused(Status::Unsupported, message));
        }
        let reach = |shard: &Self, owner: &u16| {
            knows(owner) && Some(view.members[usize::from(*owner)].node) != from && shard.reachable(now, view, *owner)
        };
        let mut live: Vec<u16> = owners.iter().copied().filter(|owner| reach(self, owner)).collect();
        if live.iter().any(|owner| !self.peers.refuses(*owner, now.mono)) {
            live.retain(|owner| !self.peers.refuses(*owner, now.mono));
        }
        let near = live.iter().copied().find(|owner| view.members[usize::from(*owner)].near);
        let mut to = first.filter(knows).or(near).or_else(|| live.get(turn % live.len().max(1)).copied());
        if to.is_none() && !subject.strict {
            to = view.fallbacks(subject.partition, owners.len()).find(|member| reach(self, member));
        }
        to = to.or_else(|| owners.iter().copied().find(|owner| knows(owner) && self.follows(now, view, *owner)));
        let Some(to) = to else {
            let need = subject.write;
            let message = "no owner of the key can be reached";
            return Err(unfit.unwrap_or_else(|| refused(Status::Unavailable { need, have: 0 }, message)));
        };
        let writes = !matches!(request.op, Op::Get);
        let limit = if writes { limits::WRITE_TIMEOUT } else { limits::READ_TIMEOUT };
        let deadline = now.mono + Duration::from_millis(u64::from(request.deadline_ms)).min(limit);
        self.peers.on_ask(to, now.mono);
        let peer = Self::shard_of(view, to, &subject);
        if request.writes() {
            // A fenced node's time may be wrong.
            let own = view
                .fence
                .is_none()
                .then(|| retry::forwarded_deadline(self.replica.wall(now), request.options.deadline));
            subject.options.deadline = own.or(request.options.deadline);
        }
        let (hash, options) = (subject.hash, subject.options);
        let operation =
            Operation { origin, subject, started: now.mono, deadline, phase: Phase::Forwarded { to, writes } };
        let id = self.in_flight.park(now.mono, operation);
        self.stats.forwarded += 1;
        let deadline_ms = u32::try_from(deadline.since(now.mono).as_millis()).unwrap_or(u32::MAX);
        let mut request = Request { deadline_ms, sent: now.mono.millis(), options, ..*request };
        if let Op::Put { ttl, .. } | Op::Touch { ttl } | Op::Mutate { new_ttl: ttl, .. } = &mut request.op
            && !self::knows(view, to, Some(Feature::ExactTimes))
        {
            *ttl = ttl.relative_to(self.replica.wall(now));
        }
        out.send(peer, &PeerMessage::Forward { id: id.0, hash, hops: hops + 1, request });
        Ok(())
    }

    pub(crate) fn on_forward_reply(&mut self, now: Now, from: NodeId, reply: &Reply<'_>, out: &mut dyn ShardOutbox) {
        let id = OperationId(reply.id);
        let asked = self.view.ring.as_ref().and_then(|ring| ring.index_of(from));
        let Some(operation) = self.in_flight.get_mut(id) else {
            self.stats.late_votes += 1;
            return;
        };
        let Phase::Forwarded { to, .. } = operation.phase else { return };
        if Some(to) != asked {
            return;
        }
        self.peers.on_answer(to, operation.started, now.mono);
        if matches!(reply.status, Status::ClockSkew | Status::NotReady) {
            self.peers.on_refused(to, now.mono);
        }
        let origin = operation.origin;
        self.in_flight.take(id);
        self.answer(origin, *reply, out);
    }

    pub(super) fn on_forward_timeout(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        if now.mono < operation.deadline {
            return;
        }
        let Phase::Forwarded { to, writes } = operation.phase else { return };
        let (origin, asked) = (operation.origin, operation.started);
        self.peers.on_timeout(to, asked, now.mono);
        self.in_flight.take(id);
        let status = if writes { Status::Unknown } else { Status::Unavailable { need: 1, have: 0 } };
        self.answer_failure(origin, status, None, writes, out);
    }
}
