//! Keeps one winner among writes with a condition, when an owner decides without the answer of another one
//! (coordinator/README.md, "Conditional writes").
//!
//! A careful coordinator waits for the other deciders only until the soft timeout (`primary`), because they may be
//! dead. A decider that was merely paused finds the announcement afterwards, and must assume that it was taken over:
//!
//! - A read that spans the pause starts again. Its votes may be older than the other node's writes.
//! - A read that meets the announcement yields, unless its answer still arrives in time.
//! - A write that meets the announcement so late has an unknown outcome.
//!
//! An announcement needs a link, so a new node takes over from no live owner.

use super::Coordinator;
use super::in_flight::Operation;
use super::read_quorum::{ReadQuorum, ReadResponse};
use super::reply::answer_failure;
use super::request::ConditionalWrite;
use super::write::Write;
use crate::context::Context;
use crate::id::NodeId;
use crate::limits::READ_SOFT_TIMEOUT;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::time::Mono;
use crate::wire::client::Status;
use crate::wire::peer::KeyRef;
use std::time::Duration;

/// Another node may have stopped waiting for a decision that is older. The rest of its soft timeout is for the network.
const HEARD_WITHIN: Duration = Duration::from_millis(45);
const _: () = assert!(HEARD_WITHIN.as_millis() < READ_SOFT_TIMEOUT.as_millis());

const TAKEN_OVER: &str = "another owner took over the key while this one was slow: read the key to see which write won";

/// Whether a pending decision may stand against another node's announcement. Its read began at `started`. A read that
/// is not careful has not asked the other node, which may have decided already.
pub(super) fn may_stand(conditional: &ConditionalWrite, started: Mono, now: Mono) -> bool {
    !conditional.has_condition() || conditional.careful && now.since(started) < HEARD_WITHIN
}

impl Coordinator {
    /// Whether this process was paused during a read, for so long that another node may have taken over.
    pub(super) fn was_paused_since(&self, started: Mono, now: Mono) -> bool {
        now.since(started) >= HEARD_WITHIN && self.requests.was_late_since(started, now)
    }

    /// The owner that decides instead of this new node, if a live owner has not voted. The key's shard there may still
    /// lack its link to this node, even if other shards have one. It would then take over from this node, too.
    pub(super) fn better_linked(&self, cx: &Context, votes: &ReadQuorum) -> Option<NodeId> {
        let (targets, me) = (&votes.targets, cx.routes.me());
        let others = || (0..targets.owners()).filter(|at| Some(targets.member(*at)) != me);
        let has_voted = |at: &usize| {
            matches!(targets.answer(*at), ReadResponse::Holds(..) | ReadResponse::Cold(..) | ReadResponse::Absent(..))
        };
        if !self.is_new(cx) || !others().any(|at| is_up(&cx.view, targets.member(at)) && !has_voted(&at)) {
            return None;
        }
        others().find(has_voted).map(|at| cx.view.members[usize::from(targets.member(at))].node)
    }

    /// Another node has announced a decision on `key`. It may have given up on this node's older writes with a
    /// condition, so their callers get `Unknown`. The writes go on, so that the copies converge.
    pub(crate) fn on_takeover(&mut self, cx: &mut Context, key: &KeyRef<'_>, out: &mut dyn ShardOutbox) {
        let mut doubtful = Vec::new();
        for index in cx.open_writes.of(key.hash) {
            if let Some(
                Operation::Write(Write { task, started, .. }) | Operation::SmallWrite(Write { task, started, .. }),
            ) = self.requests.at_mut(index)
                && let Some(read_ms) = task.subject.condition_read_ms
                && cx.now.mono.since(*started) + Duration::from_millis(read_ms.into()) >= HEARD_WITHIN
                && task.subject.key_ref() == *key
            {
                doubtful.push((index, std::mem::replace(&mut task.origin, Origin::Nobody)));
            }
        }
        for (index, origin) in doubtful {
            answer_failure(cx, origin, Status::Unknown, Some(TAKEN_OVER), true, out);
            cx.open_writes.on_answered(index);
        }
    }
}
