//! Makes a request run once, although its node has forwarded it to the sender of a transaction (transaction/README.md,
//! "Groups and forwarding").
//!
//! Invariant: a transaction writes nothing unless each of its fences commits with it, or has the record `Unrecorded`.

use super::commit::Abort;
use super::drafts::{Key, Transaction};
use super::host::{Host, Response, call};
use super::step::{PartRecord, PartRefusal, PartStep, Step};
use super::{RETRY_MS, small};
use crate::id::NamespaceId;
use crate::value::crdt::Reader;
use crate::value::mutation::put;
use crate::wire::commit::RequestId;
use bytes::Bytes;
use std::collections::BTreeSet;

/// The wait before a `Resolve` is sent again.
const BACKOFF_MS: u64 = 20;
/// A transaction tries so long to give up its fences. Their requests then return to their nodes.
const GIVE_UP_MS: u64 = 600;

/// See `step::Fence`.
#[derive(Clone, Debug)]
pub(super) struct OwnedFence {
    pub(super) key: Key,
    pub(super) id: RequestId,
    /// `None` if it is too long to keep.
    reply: Option<Vec<u8>>,
}

impl OwnedFence {
    /// Its encoded `PartRecord`. The reply holds only when these keys are on disk.
    pub(super) fn record(&self, keys: &[Key]) -> Vec<u8> {
        let Some(reply) = &self.reply else { return PartRecord::Unrecorded.encode() };
        let mut body = small(keys.len()).to_be_bytes().to_vec();
        for (namespace, key) in keys {
            body.extend_from_slice(&namespace.0.to_be_bytes());
            put(&mut body, key);
        }
        body.extend_from_slice(reply);
        PartRecord::Committed(&body).encode()
    }
}

/// Returns the reply of a committed record, and adds its keys to `keys`. The record of a primary part has neither.
fn split_record(body: &Bytes, keys: &mut BTreeSet<Key>) -> Bytes {
    let mut rest = Reader(body);
    let count = rest.u32().unwrap_or(0);
    keys.extend((0..count).map_while(|_| Some((NamespaceId(rest.u32()?), body.slice_ref(rest.bytes()?)))));
    body.slice_ref(rest.0)
}

/// Waits until W owners have stored the committed entries of these keys.
pub(super) async fn persist<H: Host>(host: &H, keys: impl Iterator<Item = Key>) -> Result<(), H::Error> {
    let calls = Vec::from_iter(keys.map(|key| call(&key, &Step::Persist, host.millis() + RETRY_MS)));
    if calls.is_empty() {
        return Ok(());
    }
    host.send(calls).await.into_iter().try_for_each(|result| result.map(drop).map_err(|failed| failed.error))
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
    let mut unsynced = BTreeSet::new();
    while !open.is_empty() && host.millis() < deadline {
        let step =
            |(key, id): &(Key, RequestId)| call(key, &Step::Part(PartStep::Resolve { id: *id, aborts }), deadline);
        let replies = host.send(open.iter().map(|at| step(&ids[*at])).collect()).await;
        for (at, reply) in std::mem::take(&mut open).into_iter().zip(replies) {
            match reply {
                Ok(Response { is_conflict: false, body, acks }) => {
                    results[at] = Resolved::Committed { reply: split_record(&body, &mut unsynced), acks }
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
    if persist(host, unsynced.into_iter()).await.is_err() {
        results.iter_mut().filter(|it| matches!(it, Resolved::Committed { .. })).for_each(|it| *it = Resolved::Unknown);
    }
    results
}

impl Transaction {
    /// Sets the forwarded requests that the next commit runs. Each has a key, an id, and its reply unless that is too
    /// long to keep. The commit ends with `Abort::Fenced` if one of them must not run.
    pub fn set_fences(&mut self, fences: impl Iterator<Item = (Key, RequestId, Option<Vec<u8>>)>) {
        self.fences =
            fences.filter(|_| !self.is_unfenced).map(|(key, id, reply)| OwnedFence { key, id, reply }).collect();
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
