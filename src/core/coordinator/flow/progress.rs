//! Keeps a request alive while its value moves (coordinator/README.md, "Flow control").
//!
//! The timers of such a request begin again, so it asks no fallback and sends nothing twice. It ends at the deadline
//! of its client at the latest.
//!
//! A small edit also waits longer on a congested link, because a client cannot retry it after a timeout.
//!
//! Invariant: no plain write is acknowledged with a version that is older than `WRITE_TIMEOUT`. A derived write may
//! take a version that far behind the clock, and would overwrite it (`Clock::stamp_after`). So a slower write gets a
//! new version once its copies have arrived.

use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::coordinator::forward::Forwarded;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::read_quorum::ReadResponse;
use crate::coordinator::request::Task;
use crate::coordinator::write::Write;
use crate::coordinator::write_quorum::WriteResponse;
use crate::limits::{BULK_SILENCE_MAX, READ_TIMEOUT, WRITE_TIMEOUT};
use crate::origin::{OperationId, Origin, PeerShard};
use crate::outbox::ShardOutbox;
use crate::retry;
use crate::wire::peer::PeerMessage;
use std::time::Duration;

/// On a congested link the timeout of a forwarded read begins at most this much later. Its owner may be dead.
const HELD_UP_MAX: Duration = Duration::from_millis(400);

/// The shard of `member` that a request has asked; `None` if the member has left the layouts.
fn peer_of(cx: &Context, task: &Task, member: u16) -> Option<PeerShard> {
    (usize::from(member) < cx.view.members.len()).then(|| cx.shard_of(member, task.subject.partition))
}

/// Whether a bulk value or a backlog is arriving from `member`. The awaited response is in it, or waits behind it.
fn is_arriving(cx: &Context, task: &Task, member: u16, out: &mut dyn ShardOutbox) -> bool {
    let activity = peer_of(cx, task, member).and_then(|peer| out.activity(peer));
    activity.is_some_and(|link| link.bulk_silence < BULK_SILENCE_MAX)
}

/// The round trip to `member`; zero without a link.
fn round_trip(cx: &Context, task: &Task, member: u16, out: &mut dyn ShardOutbox) -> Duration {
    peer_of(cx, task, member).and_then(|peer| out.activity(peer)).map_or(Duration::ZERO, |link| link.round_trip)
}

impl Write {
    /// Whether this edit waits longer, because a pending vote must cross a congested link.
    fn is_held_up(&self, cx: &Context, out: &mut dyn ShardOutbox) -> bool {
        let (targets, waited) = (&self.votes.targets, cx.now.mono.since(self.started));
        let mut pending = (0..targets.len()).filter(|at| targets.answer(*at) == WriteResponse::Pending);
        self.task.subject.conditional
            && self.task.origin != Origin::Nobody
            && self.task.deadline <= cx.now.mono
            && pending.any(|at| {
                let grace = retry::vote_grace(round_trip(cx, &self.task, targets.member(at), out));
                !grace.is_zero() && waited < WRITE_TIMEOUT + grace
            })
    }

    /// Whether a copy is still on its way to a member that acknowledges its bytes.
    pub(in crate::coordinator) fn has_moving_copy(&self, cx: &Context, id: OperationId) -> bool {
        let targets = &self.votes.targets;
        let pending = (0..targets.len()).filter(|at| targets.answer(*at) == WriteResponse::Pending);
        let mut peers = pending.filter_map(|at| peer_of(cx, &self.task, targets.member(at)));
        cx.windows.is_busy() && peers.any(|peer| cx.windows.is_moving(id, peer))
    }

    /// Whether its copies took so long that it needs a new version before its acknowledgement.
    pub(in crate::coordinator) fn is_outdated(&self, cx: &Context) -> bool {
        self.task.deadline > self.started + WRITE_TIMEOUT
            && !self.task.subject.conditional
            && self.version.hlc.wall() + WRITE_TIMEOUT < cx.wall()
    }

    /// Whether a new version must wait. A member that lacks the value would get it a second time.
    pub(in crate::coordinator) fn delays_restamp(&self, cx: &Context, id: OperationId) -> bool {
        cx.now.mono + WRITE_TIMEOUT < self.task.subject.limit && self.has_moving_copy(cx, id)
    }
}

impl Forwarded {
    /// Whether this is an edit on a congested link, or a read that may still wait behind the values of this node. Those
    /// below the bulk size share its stream.
    fn is_held_up(&self, cx: &Context, out: &mut dyn ShardOutbox) -> bool {
        let now = cx.now.mono;
        if self.is_edit {
            return self.task.deadline <= now
                && now < self.started + WRITE_TIMEOUT + retry::reply_grace(round_trip(cx, &self.task, self.to, out));
        }
        !self.writes && cx.windows.is_congested(now) && now < self.started + HELD_UP_MAX
    }

    /// Grants the owner more time for a value that moves. Returns whether this node waits longer.
    ///
    /// The grant covers the silence that this node would bear anyway, because the next one may be held up as long.
    fn extend(&mut self, cx: &Context, id: OperationId, out: &mut dyn ShardOutbox) -> bool {
        let now = cx.now.mono;
        let takes_grant = |to: &PeerShard| cx.windows.is_moving(id, *to) && cx.view.fence.is_none();
        let Some(to) = peer_of(cx, &self.task, self.to).filter(takes_grant) else { return now < self.waits_until };
        self.waits_until = self.waits_until.max(cx.windows.stalls_at(id, to).unwrap_or(now));
        let end = self.waits_until.max(now + WRITE_TIMEOUT).min(self.task.subject.limit);
        let of_client = cx.extensions.deadline_of(self.task.origin, self.client_deadline);
        let own = retry::deadline(cx.wall(), end.since(now));
        out.send(to, &PeerMessage::Extend { id: id.0, deadline: of_client.map_or(own, |it| it.min(own)) });
        true
    }
}

impl Coordinator {
    /// A timer of the request `id` has fired. Extends its deadline if its value moves, and returns whether it did.
    pub(in crate::coordinator) fn extend(&mut self, cx: &Context, id: OperationId, out: &mut dyn ShardOutbox) -> bool {
        let now = cx.now.mono;
        let Some(operation) = self.requests.get_mut(id).filter(|it| now < it.task().subject.limit) else {
            return false;
        };
        let (is_moving, timeout) = match &mut *operation {
            Operation::Write(write) => (write.has_moving_copy(cx, id) || write.is_held_up(cx, out), WRITE_TIMEOUT),
            // The votes for a conditional write must be recent.
            Operation::Read(read) if read.conditional.is_none() => {
                let targets = &read.votes.targets;
                let mut awaited = (0..targets.len())
                    .filter(|at| targets.answer(*at) == ReadResponse::Pending || read.fetches_from(*at));
                (awaited.any(|at| is_arriving(cx, &read.task, targets.member(at), out)), READ_TIMEOUT)
            }
            Operation::DirectRead(direct) => {
                (direct.awaited().any(|member| is_arriving(cx, &direct.task, member, out)), READ_TIMEOUT)
            }
            Operation::Forwarded(it) => {
                let is_moving =
                    it.extend(cx, id, out) || it.is_held_up(cx, out) || is_arriving(cx, &it.task, it.to, out);
                (is_moving, if it.writes { WRITE_TIMEOUT } else { READ_TIMEOUT })
            }
            Operation::Read(_) | Operation::SmallWrite(_) | Operation::HeldReply(_) => return false,
        };
        if is_moving {
            let task = operation.task_mut();
            task.deadline = task.subject.limit.min(now + timeout);
        }
        is_moving
    }
}
