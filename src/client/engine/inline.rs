//! Runs a call's read or write in the embedded node, on the caller's thread and without a message.
//!
//! `shortcut` says when this is allowed. If the node declines, nothing has happened, and the call uses a link.

use crate::engine::call::{LentCall, Stage};

use crate::engine::shortcut::Shortcut;
use crate::net::connection::{Connection, answer};
use crate::net::pending::{Body, Response};
use bytes::Bytes;
use meshwork_core::{
    id::NamespaceId,
    value::Body as Value,
    wire::{Consistency, Op, Request, Status, local::InlineMode},
};
use std::{
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
};

/// A request that is handed to the embedded node as a function argument. It crosses no link, so it has no id and no
/// send time.
#[inline]
pub(crate) fn local_request<'a>(
    namespace: NamespaceId,
    key: &'a [u8],
    op: Op<'a>,
    consistency: Consistency,
    deadline_ms: u32,
) -> Request<'a> {
    Request { id: 0, deadline_ms, sent: 0, consistency, namespace, key, op, vote: None, options: Default::default() }
}

impl LentCall<'_, '_> {
    /// Routes a local read: returns the embedded node's shard for the key, and its link. Returns `None` if the call
    /// cannot read locally.
    pub(crate) fn try_local(&mut self) -> Option<(u16, Arc<Connection>)> {
        if !self.may_take(Shortcut::LocalRead) {
            return None;
        }
        let mesh = &self.state.mesh;
        let table = mesh.table.load();
        let table = table.as_ref().as_ref()?;
        self.state.hash = table.hash(self.namespace, self.key);
        let (shard, link) = table.here(self.hash?, &**mesh)?;
        Some((shard, link.clone()))
    }

    /// Reads the embedded node's replica on this thread. No message is sent, and no other thread wakes up.
    pub(crate) fn read_here(&mut self, context: &mut Context<'_>) -> Poll<Option<Response>> {
        let mesh = &self.mesh;
        let (Stage::Local { shard, .. }, Some(node), Some(hash)) = (&self.stage, &mesh.dialer.local, self.hash) else {
            return Poll::Ready(None);
        };
        // A task that reads in a loop never waits, but must still yield to other tasks.
        let turn = ready!(tokio::task::coop::poll_proceed(context));
        let mut found = None;
        node.hit(*shard, (self.namespace, hash), self.key, self.consistency, &mut |entry, worth| {
            if let Value::Value(value) = entry.body {
                let value = Bytes::copy_from_slice(value);
                let body = Body::Value { version: entry.version, expires_at: entry.expires_at, value };
                found = Some(Response { status: Status::Ok, maybe_applied: false, worth, body });
            }
        });
        if let Some(answer) = &found {
            turn.made_progress();
            mesh.hits_here.own().fetch_add(1, Ordering::Relaxed);
            mesh.observe_epoch(answer.worth.epoch);
        }
        Poll::Ready(found)
    }

    /// Runs the write in the embedded node on this thread, if that node decides it alone. The flag says that the task
    /// must yield before it takes the response; its wake-up is then scheduled.
    pub(crate) fn write_here(
        &mut self,
        now: u64,
        context: &mut Context<'_>,
    ) -> Option<(Response, Arc<Connection>, bool)> {
        let node = self.mesh.dialer.local.as_ref()?;
        if !self.may_take(Shortcut::InlineWrite) {
            return None;
        }
        let table = self.mesh.table.load();
        let (table, op) = (table.as_ref().as_ref()?, self.payload.op()?);
        let hash = self.hash.or_else(|| table.hash(self.namespace, self.key))?;
        let (shard, link) = table.here(hash, &*self.mesh).filter(|(_, link)| link.is_settled())?;
        // tokio gives each task a budget, so that one that never waits cannot keep others from running. If the budget
        // is used up, the write still runs now, and the task pauses before it takes the answer. If it paused first, a
        // later write could overtake this one.
        let turn = tokio::task::coop::poll_proceed(context);
        let request = local_request(self.namespace, self.key, op, self.consistency, self.attempt_end(now).1);
        let request = Request { options: self.read_options(), ..request };
        let mut found = None;
        node.answer(shard, hash, &request, InlineMode::All, &mut |reply| found = Some(answer(reply)));
        let answered = found.map(|answer| (answer, link.clone(), turn.is_pending()));
        self.hash = Some(hash);
        if answered.is_some() {
            if let Poll::Ready(turn) = turn {
                turn.made_progress();
            }
            self.mesh.hot.write(hash);
            self.attempts += 1;
        }
        answered
    }
}
