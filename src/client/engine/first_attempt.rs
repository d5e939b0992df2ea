//! Continues a request that the Redis port has handed to the embedded node without a `Call`.
//!
//! The next call of the namespace's view takes the node's reply as the result of its first attempt. It then ends or
//! retries like any other call.

use crate::engine::call::LentCall;
use crate::engine::router::Links;
use crate::net::connection::{Connection, answer};
use crate::net::pending::Response;
use meshwork_core::wire::{Reply, Status};
use std::{sync::Arc, time::Instant};

/// The embedded node's reply to such a request.
#[doc(hidden)]
pub struct FirstAttempt {
    reply: Response,
    /// When the request was sent, if that is known.
    pub sent: Option<Instant>,
}

impl FirstAttempt {
    /// Copies a reply.
    pub fn of(reply: &Reply<'_>) -> Self {
        Self { reply: answer(reply), sent: None }
    }

    pub(super) fn may_be_applied(&self) -> bool {
        self.reply.maybe_applied || matches!(self.reply.status, Status::Ok | Status::Unknown)
    }
}

impl LentCall<'_, '_> {
    /// Whether `first` counts as an attempt. A read that was refused for load does not: other owners may have refused
    /// it for a congested link between the nodes, and this client has links of its own.
    pub(super) fn counts(&self, first: &FirstAttempt) -> bool {
        !matches!(first.reply.status, Status::Overloaded { .. }) || self.payload.op().is_some_and(|op| op.writes())
    }

    /// Counts `first` as this call's attempt at the embedded node. Returns its response, and the link to that node.
    #[cold]
    pub(super) fn adopt(&mut self, first: FirstAttempt) -> (Response, Arc<Connection>) {
        let table = self.mesh.table.load();
        let table = table.as_ref().as_ref();
        let place = table.and_then(|table| table.locate_here(self.namespace, self.key));
        if self.payload.is_guarded() || place.is_none() {
            // The node has passed the request on, so the first owner counts as tried.
            drop(self.link());
        } else {
            table.and_then(|table| table.own_member_index()).into_iter().for_each(|member| self.tried.add(member));
        }
        self.attempts += 1;
        (first.reply, self.mesh.local(place.map_or(0, |(shard, _)| shard)))
    }
}
