//! Sends the steps of transactions (`meshwork_core::transaction`) for the Redis gateway.
//!
//! Each step is an ordinary call, with its routing and its retries. Only a certificate with the role node or admin may
//! send steps to another node.

use crate::engine::call::{Call, check_key};
use crate::engine::first_attempt::FirstAttempt;
use crate::engine::inline::local_request;
use crate::engine::op::Payload;
use crate::engine::shared::Shared;
use crate::net::pending::Body;
use crate::profile::Deadline;
use crate::{Error, ErrorKind, Mesh, NamespaceId};
use bytes::Bytes;
use meshwork_core::transaction::step::Step;
use meshwork_core::transaction::{self, CallError, Key, Response};
use meshwork_core::wire::{Consistency, Op, ReplyBody, Status, local::InlineMode};
use std::{sync::Arc, time::Duration};

/// The network and the clocks of a mesh, for transactions.
#[doc(hidden)]
#[derive(Clone)]
pub struct TransactionHost(Arc<Shared>);

impl Mesh {
    /// The host for this client's transactions.
    #[doc(hidden)]
    pub fn transaction_host(&self) -> TransactionHost {
        TransactionHost(self.default_namespace().shared.clone())
    }
}

impl TransactionHost {
    /// A monotonic clock, in milliseconds.
    pub fn millis(&self) -> u64 {
        self.0.dialer.clock.now()
    }

    /// Runs a `Peek` or a `Try` in the embedded node, on this thread, and passes the reply's body to `take`. `None`:
    /// that node cannot answer alone, or is busy.
    pub fn peek_here<T>(&self, (namespace, key): &Key, step: &[u8], mut take: impl FnMut(&[u8]) -> T) -> Option<T> {
        let table = self.0.table.load();
        let (node, table) = (self.0.dialer.local.as_ref()?, table.as_ref().as_ref()?);
        let (shard, hash) = table.locate_here(*namespace, key)?;
        let request = local_request(*namespace, key, Op::Transact { step }, Consistency::default(), 1);
        let mut found = None;
        node.answer(shard, hash, &request, InlineMode::Quick, &mut |reply| {
            if let (Status::Ok, ReplyBody::Value { value, .. }) = (reply.status, reply.body) {
                found = Some(take(value));
            }
        });
        found
    }

    /// Sends one step. `first` is the result of an attempt at a shard's port.
    ///
    /// # Errors
    /// The step failed after its retries.
    pub async fn step(
        &self,
        step: transaction::Call,
        first: Option<Box<FirstAttempt>>,
    ) -> Result<Response, CallError<Error>> {
        let transaction::Call { key: (namespace, key), step, deadline } = step;
        let failed = |error: Error| CallError { maybe_applied: error.maybe_applied(), error };
        check_key(&key).map_err(failed)?;
        // This step validates a transaction that only reads, so it is a read as in `Namespace::with_read_quorum`.
        let needs_quorum = matches!(Step::decode(&step), Some(Step::Read { .. } | Step::Persist));
        let mut call = Call::new(&self.0, namespace, key, Payload::Step(step));
        call.needs_quorum = needs_quorum;
        // A late call still has to report its first attempt.
        let Some(left) = deadline.checked_sub(self.millis()).or(first.as_ref().map(|_| 0)) else {
            let error = Error::new(ErrorKind::Timeout, "this node was too slow for the transaction");
            return Err(failed(error.with_hint("retry; if it persists, check the node's load")));
        };
        call.deadline = Some(Deadline::After(Duration::from_millis(left.max(1))));
        (call.always_queues, call.first_attempt) = (true, first);
        let (answer, _) = call.await.map_err(failed)?;
        let body = if let Body::Value { value, .. } = answer.body { value } else { Bytes::new() };
        Ok(Response { is_conflict: answer.status == Status::Conflict, body, acks: answer.worth.acks })
    }

    /// See `Host::part_of`.
    pub fn part_of(&self, namespace: NamespaceId, key: &[u8], copies: u8) -> Option<u64> {
        Some(self.0.table.load().as_ref().as_ref()?.part_of(namespace, key, copies))
    }

    /// See `Host::is_first_owner`.
    pub fn is_first_owner(&self, (namespace, key): &Key) -> bool {
        self.0.table.load().as_ref().as_ref().is_some_and(|table| table.is_first_here(*namespace, key))
    }
}
