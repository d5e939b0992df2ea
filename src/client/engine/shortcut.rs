//! The one rule for when a request may skip the coordinator, or the link to it.
//!
//! A shortcut never changes a result. If it is not allowed, or gives no answer, nothing has happened and the request
//! takes the normal path.
//!
//! | shortcut | quorum | ruled out for a call by | ruled out for a batch by |
//! |---|---|---|---|
//! | local read | 1 | a closed mesh | a session, a near view, a closed mesh |
//! | inline write | 1 | a retry, a trace | a session, any near view, tracing, a closed mesh |
//! | direct read | 2 | a retry, an earlier direct read | a session, a near view, tracing |
//!
//! A call that is pinned to one link takes no shortcut. A batch has no `Call`, so it cannot update a session, the near
//! cache or a span. Every shortcut but the direct read of a call needs an embedded node.
//!
//! Two checks depend on the key, and follow after routing: the embedded node must own the key, and the inline write of
//! a call must not overtake an unanswered request (`Connection::is_settled`). The node itself may still decline.

use crate::engine::call::Call;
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

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> Call<'_, K, V> {
    /// Whether this call may take the shortcut.
    #[inline(always)] // Each caller names one shortcut, so one arm remains.
    pub(super) fn may_take(&self, shortcut: Shortcut) -> bool {
        let mesh = &*self.mesh;
        let may_be_local = || mesh.may_answer_locally(self.namespace, self.consistency);
        let is_first = self.attempts == 0;
        self.pinned.is_none()
            && match shortcut {
                Shortcut::LocalRead => matches!(self.payload, Payload::Get(_)) && may_be_local() && !mesh.is_closed(),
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
    /// Whether a batch of requests with default options may take the shortcut.
    #[inline]
    pub(crate) fn batch_may_take(&self, shortcut: Shortcut, view: BatchView) -> bool {
        let may_be_local = || self.may_answer_locally(view.namespace, Consistency::default()) && !self.is_closed();
        !view.in_session
            && match shortcut {
                Shortcut::LocalRead => may_be_local() && !view.is_near,
                // A write must invalidate the near cache, whichever view filled it.
                Shortcut::InlineWrite => may_be_local() && !self.near.is_used() && !traces::may_begin(),
                Shortcut::DirectRead { now } => {
                    let is_open = self.dialer.local.is_some() && self.quorums.allows_direct_reads(view.namespace, now);
                    is_open && !view.is_near && !traces::may_begin()
                }
            }
    }

    /// Whether there is an embedded node, and the request is not known to need a second replica.
    #[inline]
    fn may_answer_locally(&self, namespace: NamespaceId, consistency: Consistency) -> bool {
        self.dialer.local.is_some() && !(consistency == Consistency::default() && self.quorums.needs_two(namespace))
    }
}
