//! The one rule for when a request may skip the coordinator, or the link to it.
//!
//! A shortcut never changes a result. If it is not allowed, or gives no answer, nothing has happened and the request
//! takes the normal path.
//!
//! | shortcut | quorum | ruled out by |
//! |---|---|---|
//! | local read | 1 | a closed mesh; for a batch also a session or a near view |
//! | inline write | 1 | a retry, a trace |
//! | direct read | 2 | a retry, an earlier direct read |
//! | the port of a shard | any | a session, any near view, tracing, a closed mesh |
//!
//! A call that is pinned to one link takes no shortcut. A batch and a port have no `Call`, so they cannot update a
//! session, the near cache or a span. Every shortcut but the direct read needs an embedded node.
//!
//! Two checks depend on the key, and follow after routing: the embedded node must own the key, and the inline write of
//! a call must not overtake an unanswered request (`Connection::is_settled`). The node itself may still decline.

use crate::engine::call::LentCall;
use crate::engine::op::Payload;
use crate::engine::shared::Shared;
use crate::engine::traces;
use meshwork_core::{id::NamespaceId, wire::Consistency};

/// A faster path than a request to a coordinator.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shortcut {
    /// Reads the embedded node's replica on the caller's thread.
    LocalRead,
    /// Runs a write in the embedded node on the caller's thread.
    InlineWrite,
    /// Asks two owners and compares their versions in the client. `now` is a reading of the client's clock.
    DirectRead { now: u64 },
}

/// The view of a namespace that a batch runs in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchView {
    pub(crate) namespace: NamespaceId,
    pub(crate) is_near: bool,
    pub(crate) in_session: bool,
}

impl LentCall<'_, '_> {
    /// Whether this call may take the shortcut.
    #[inline(always)] // Each caller names one shortcut, so one arm remains.
    pub(super) fn may_take(&self, shortcut: Shortcut) -> bool {
        let mesh = &*self.mesh;
        let may_be_local = || mesh.may_answer_locally(self.namespace, self.consistency);
        let is_first = self.attempts == 0;
        self.pinned.is_none()
            && match shortcut {
                Shortcut::LocalRead => {
                    let is_new = self.first_attempt.is_none();
                    matches!(self.payload, Payload::Get(_)) && is_new && may_be_local() && !mesh.is_closed()
                }
                Shortcut::InlineWrite => self.payload.is_write() && is_first && may_be_local() && !self.trace.is_on(),
                Shortcut::DirectRead { now } => {
                    is_first
                        && !self.voted
                        && self.is_quorum_read()
                        && mesh.quorums.allows_direct_reads(self.namespace, now)
                }
            }
    }
}

impl Shared {
    /// Whether a batch of gets with default options may read the embedded node's replica.
    #[inline]
    pub(crate) fn batch_may_read_locally(&self, view: BatchView) -> bool {
        let is_plain = !view.in_session && !view.is_near;
        is_plain && self.may_answer_locally(view.namespace, Consistency::default()) && !self.is_closed()
    }

    /// Whether requests may go to the embedded node without a `Call`. A write must invalidate the near cache, whichever
    /// view filled it.
    #[inline]
    pub(crate) fn may_skip_calls(&self, view: BatchView) -> bool {
        !view.in_session && !self.near.is_used() && !traces::may_begin() && !self.is_closed()
    }

    /// Whether there is an embedded node, and the request is not known to need a second replica.
    #[inline]
    fn may_answer_locally(&self, namespace: NamespaceId, consistency: Consistency) -> bool {
        self.dialer.local.is_some() && !(consistency == Consistency::default() && self.quorums.needs_two(namespace))
    }
}
