//! Makes a request run once, although its node has forwarded it to the sender of a transaction (transaction/README.md,
//! "Groups and forwarding").
//!
//! Invariant: a transaction writes nothing unless each of its fences commits with it, or has the record `Unrecorded`.

use super::commit::Abort;
use super::drafts::{Key, Transaction};
use super::host::{Host, Response, call};
use super::step::{PartRecord, PartRefusal, PartStep, Step};
use crate::wire::commit::RequestId;
use bytes::Bytes;

/// The wait before a `Resolve` is sent again.
const BACKOFF_MS: u64 = 20;
/// A transaction tries so long to give up its fences. Their requests then return to their nodes.
const GIVE_UP_MS: u64 = 600;

/// See `step::Fence`.
#[derive(Clone, Debug)]
pub(super) struct OwnedFence {
    pub(super) key: Key,
    pub(super) id: RequestId,
    pub(super) record: Vec<u8>,
}

/// The record of a primary part or of a fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolved {
    /// It has committed.
    Committed {
        /// The reply of a fence's request.
        reply: Bytes,
        /// The votes of the commit.
        acks: u8,
    },
    /// It has not committed, and never will.
    Aborted,
    /// See `PartRecord::Unrecorded`.
    Unrecorded,
    /// The owners have dropped the record, or have not answered.
    Unknown,
}

/// Returns the records of these ids. One that has none gets `Aborted`, or without `aborts` it gets `Unrecorded`.
pub async fn resolve(host: &impl Host, ids: &[(Key, RequestId)], aborts: bool, deadline: u64) -> Vec<Resolved> {
    let (mut results, mut open) = (vec![Resolved::Unknown; ids.len()], Vec::from_iter(0..ids.len()));
    while !open.is_empty() && host.millis() < deadline {
        let step =
            |(key, id): &(Key, RequestId)| call(key, &Step::Part(PartStep::Resolve { id: *id, aborts }), deadline);
        let replies = host.send(open.iter().map(|at| step(&ids[*at])).collect()).await;
        for (at, reply) in std::mem::take(&mut open).into_iter().zip(replies) {
            match reply {
                Ok(Response { is_conflict: false, body, acks }) => {
                    results[at] = Resolved::Committed { reply: body, acks }
                }
                Ok(Response { body, .. }) => match PartRefusal::decode(&body) {
                    Some(PartRefusal::Declined) => results[at] = Resolved::Aborted,
                    Some(PartRefusal::Unrecorded) => results[at] = Resolved::Unrecorded,
                    _ => {}
                },
                Err(_) => open.push(at),
            }
        }
        if !open.is_empty() {
            host.sleep_until(host.millis() + BACKOFF_MS).await;
        }
    }
    results
}

impl Transaction {
    /// Sets the forwarded requests that the next commit runs. Each has a key, an id, and its reply unless that is too
    /// long to keep. The commit ends with `Abort::Fenced` if one of them must not run.
    pub fn set_fences(&mut self, fences: impl Iterator<Item = (Key, RequestId, Option<Vec<u8>>)>) {
        let rules = &self.rules;
        let fence = |(key, id, reply): (Key, RequestId, Option<Vec<u8>>)| {
            // A record proves no disk.
            let reply = reply.filter(|_| !rules.values().any(|rules| rules.is_durable));
            OwnedFence {
                key,
                id,
                record: reply.as_deref().map_or(PartRecord::Unrecorded, PartRecord::Committed).encode(),
            }
        };
        self.fences = fences.filter(|_| !self.is_unfenced).map(fence).collect();
    }

    /// Records that the fences will not commit with this transaction, which needs another way than parts.
    pub(super) async fn give_up_fences<H: Host>(&mut self, host: &H, deadline: u64) -> Result<(), Abort<H::Error>> {
        let ids: Vec<_> = self.fences.drain(..).map(|fence| (fence.key, fence.id)).collect();
        self.is_unfenced = true;
        let results = resolve(host, &ids, false, deadline.min(host.millis() + GIVE_UP_MS)).await;
        let fenced = ids.iter().zip(results).find(|(_, result)| *result != Resolved::Unrecorded);
        fenced.map_or(Ok(()), |((_, id), _)| Err(Abort::Fenced(*id)))
    }
}
