//! Gives an edit an id, so that the call may retry it at another node. The owners keep the reply under that id, and run
//! the edit once (`meshwork_core::wire::commit`).
//!
//! Invariant: an edit loses its id only while no attempt with it may have been applied, or if it is repeatable.

use crate::clock::millis;
use crate::engine::call::{CallState, LentCall};
use crate::engine::op::Payload;
use crate::net::connection::Connection;
use crate::net::pending::{Outcome, Response};
use meshwork_core::limits::BULK_BYTES_MIN;
use meshwork_core::wire::commit::{RECORD_KEPT_FOR, RequestId, RequestNumbers};
use meshwork_core::wire::{Quorum, Status};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// No attempt is retried that has ended later than this.
const RETRIED_FOR: Duration = Duration::from_mins(1);
/// The record stays so much longer, for the last attempt.
const KEPT_AFTER_MS: u64 = 60_000;
const _: () = assert!(RETRIED_FOR.as_secs() + KEPT_AFTER_MS / 1_000 < RECORD_KEPT_FOR.as_secs());

/// The ids of one client.
pub(crate) struct EditNumbers(Mutex<RequestNumbers>);

impl Default for EditNumbers {
    fn default() -> Self {
        Self(Mutex::new(RequestNumbers::new(RandomState::new().hash_one(()))))
    }
}

impl EditNumbers {
    fn lock(&self) -> MutexGuard<'_, RequestNumbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The id of a call.
#[derive(Default)]
pub(super) enum EditId {
    #[default]
    None,
    /// It has the end of its retries, on the client's clock. The box keeps other calls small.
    Given(Box<(RequestId, u64)>),
    /// It gets no further one.
    Ended,
}

impl CallState<'_> {
    /// Lets the owners drop the record of this call.
    #[inline]
    pub(super) fn end_id(&mut self) {
        if let EditId::Given(given) = &self.edit_id {
            self.mesh.edit_numbers.lock().end(given.0);
            self.edit_id = EditId::Ended;
        }
    }

    /// Whether another attempt finds the record of an earlier one.
    pub(super) fn has_record(&self) -> bool {
        matches!(&self.edit_id, EditId::Given(given) if self.mesh.dialer.clock.now() < given.1)
    }
}

impl LentCall<'_, '_> {
    /// The id for an attempt on `link`. The embedded node gives ids itself.
    #[inline]
    pub(super) fn id_for(&mut self, link: &Connection, now: u64) -> Option<RequestId> {
        if matches!(self.edit_id, EditId::None) && self.may_have_id() && !self.is_local(link) {
            let (until, dialer) = (now + millis(RETRIED_FOR), &self.mesh.dialer);
            let id = self
                .mesh
                .edit_numbers
                .lock()
                .begin((now, dialer.time.at(dialer.clock.uptime(now))), until + KEPT_AFTER_MS);
            self.edit_id = EditId::Given(Box::new((id, until)));
        }
        let EditId::Given(given) = &self.edit_id else { return None };
        Some(RequestId { is_retry: self.maybe_applied, ..given.0 })
    }

    pub(super) fn is_local(&self, link: &Connection) -> bool {
        self.mesh.dialer.local.as_ref().is_some_and(|local| link.node() == Some(local.node()))
    }

    /// Whether this is an edit that the owners vote on. They keep no record of a bulk value.
    #[inline]
    fn may_have_id(&self) -> bool {
        let is_edit = || self.payload.op().is_some_and(|op| op.is_edit() && op.payload_bytes() < BULK_BYTES_MIN);
        let is_listed = || self.mesh.table.load().iter().any(|table| table.routing.exact.contains(&self.namespace));
        !matches!(self.payload, Payload::Get(_) | Payload::Step(_))
            && is_edit()
            && self.consistency.read == Quorum::Default
            && !matches!(self.consistency.write, Quorum::Exactly(_))
            && !self.maybe_applied
            && self.pinned.is_none()
            && is_listed()
    }

    /// Goes on without the id, if that is safe. Returns whether it is.
    pub(super) fn drop_id(&mut self) -> bool {
        let is_safe = !self.maybe_applied || self.payload.is_repeatable();
        if is_safe {
            self.end_id();
        }
        is_safe
    }

    /// Whether the node has refused this attempt for its id, and the call goes on without one.
    pub(super) fn has_lost_id(&mut self, outcome: &Outcome) -> bool {
        let is_refused =
            matches!(outcome, Ok(Response { status: Status::Unavailable { need: 0, .. }, maybe_applied: false, .. }));
        is_refused && matches!(self.edit_id, EditId::Given(_)) && self.drop_id()
    }
}
