//! Reports the replies in namespaces with leased reads to `leases`.

use super::{Cause, Observer, TrackedRequest};
use crate::checkers::leases::Floor;
use crate::scenario::Site;
use crate::time::Time;
use meshwork_core::{
    value::Version,
    view::View,
    wire::{
        client::{Condition, Op, Quorum, Reply, ReplyBody, Request, Status},
        peer::ReplicaState,
    },
};

/// What `leases` needs of a request.
#[derive(Clone, Copy, Debug)]
pub(in crate::checkers) struct LeasedRequest {
    /// R of the namespace.
    r: u8,
    is_read: bool,
    /// If leases may serve it, and covered its key when it arrived: the start of the newest term.
    held_since: Option<Time>,
    /// The floor of its key when it arrived.
    floor: Option<Version>,
}

impl Observer {
    /// `None`: the request's namespace has no leased reads.
    pub(super) fn leased_request(
        &self,
        site: Site,
        view: &View,
        tracked: &TrackedRequest,
        request: &Request<'_>,
    ) -> Option<LeasedRequest> {
        let namespace = view.namespaces.get(request.namespace).filter(|it| it.has_leased_reads())?;
        let is_read = matches!(request.op, Op::Get | Op::Query { .. });
        let is_edit = matches!(request.op, Op::Mutate { .. } | Op::Touch { .. })
            || matches!(request.op, Op::Put { condition, .. } if condition != Condition::Always);
        let is_default = request.consistency.read == Quorum::Default && request.consistency.mode.is_none();
        let held_since = ((is_read || is_edit) && is_default && tracked.r > 1 && view.other_layout.is_none())
            .then(|| self.leases.held_since(tracked.arrived, site, view, (tracked.tree.1, &tracked.owners)));
        Some(LeasedRequest {
            r: namespace.r,
            is_read,
            held_since: held_since.flatten(),
            floor: self.leases.floor(tracked.key),
        })
    }

    /// Reports a reply. `has_written`: the shard has sent copies of the reply's version. If leases stand for the read
    /// votes of the other owners, it adds those to `tracked`.
    pub(super) fn report_to_leases(
        &mut self,
        (at, site): (Time, Site),
        tracked: &mut TrackedRequest,
        reply: &Reply<'_>,
        has_written: bool,
    ) {
        let (Some(leased), key, worth) = (tracked.leased, tracked.key, reply.worth) else { return };
        let (ReplyBody::Written { version } | ReplyBody::Value { version, .. }) = reply.body else { return };
        let is_early_reply = matches!(self.cause, Cause::Decision);
        if tracked.forwarded && !is_early_reply || worth.sloppy || worth.superseded {
            return;
        }
        let since = leased.held_since.filter(|_| tracked.reads.is_empty() && !tracked.ambiguous && !is_early_reply);
        if leased.is_read {
            if let Some(since) = since.filter(|_| reply.status == Status::Ok && at == tracked.arrived) {
                self.probe(if tracked.kind == "get" { "a leased read" } else { "a leased query" });
                self.leases.on_served(at, (site, since), key, version);
                tracked.reads.extend(tracked.owners.iter().map(|owner| (*owner, ReplicaState::Ready)));
            }
        } else if reply.status == Status::Ok && (has_written || is_early_reply) {
            // A retry may get the recorded reply of an edit from before its arrival.
            if since.is_some() && tracked.id.is_none() {
                self.probe("an edit without its read");
                self.leases.on_edited(at, site, key, version, leased.floor);
            }
            let (copies, owners) = (tracked.owners.len() as u8, worth.acks - worth.fallbacks);
            if let Some(shared @ 1..) = (owners + leased.r.min(copies)).checked_sub(copies) {
                self.leases.on_acknowledged(key, Floor { version, began: tracked.arrived, owners, shared });
            }
        } else if matches!((reply.status, tracked.kind), (Status::Ok, "edit") | (Status::Conflict, "guarded put")) {
            self.leases.on_shown(at, key, version);
        }
    }
}
