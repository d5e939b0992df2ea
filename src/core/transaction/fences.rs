//! Makes a request run once, although its node has forwarded it to the sender of a transaction (transaction/README.md,
//! "Groups and forwarding").
//!
//! Invariant: a transaction writes nothing unless each of its fences commits with it.

use super::drafts::{Key, Transaction};
use super::host::{Host, Response, call};
use super::step::{PartRecord, PartRefusal, PartStep, Step};
use super::{BACKOFF_MS, RETRY_MS, small};
use crate::id::NamespaceId;
use crate::value::crdt::Reader;
use crate::value::mutation::put;
use crate::wire::commit::RequestId;
use bytes::Bytes;
use std::collections::BTreeSet;

/// See `step::Fence`.
#[derive(Clone, Debug)]
pub(super) struct OwnedFence {
    pub(super) key: Key,
    pub(super) id: RequestId,
    /// `None` if it is too long to keep.
    reply: Option<Vec<u8>>,
}

impl OwnedFence {
    /// Its encoded `PartRecord`. The reply holds only when these keys are on disk. It is left out if it needs more
    /// than `room` bytes with them.
    pub(super) fn record(&self, keys: &[Key], room: usize) -> Vec<u8> {
        let fits = |reply: &&Vec<u8>| reply.len() + keys.iter().map(|(_, key)| 8 + key.len()).sum::<usize>() <= room;
        let Some(reply) = self.reply.as_ref().filter(fits) else { return PartRecord::Committed(&[]).encode() };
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
        /// The reply of a fence's request; empty if it was too long.
        reply: Bytes,
        /// The votes of the commit.
        acks: u8,
    },
    /// It has not committed, and never will.
    Aborted,
    /// The owners have dropped the record, or have not answered.
    Unknown,
}

/// Returns the records of these fences. A fence without one gets `Aborted`.
pub async fn resolve(host: &impl Host, ids: &[(Key, RequestId)], deadline: u64) -> Vec<Resolved> {
    resolve_with(host, ids, 0, deadline).await
}

/// As `resolve`, also for a primary part with a `lowered` quorum.
pub(super) async fn resolve_with(
    host: &impl Host,
    ids: &[(Key, RequestId)],
    lowered: u8,
    deadline: u64,
) -> Vec<Resolved> {
    let (mut results, mut open) = (vec![Resolved::Unknown; ids.len()], Vec::from_iter(0..ids.len()));
    let mut unsynced = BTreeSet::new();
    while !open.is_empty() && host.millis() < deadline {
        let step =
            |(key, id): &(Key, RequestId)| call(key, &Step::Part(PartStep::Resolve { id: *id, lowered }), deadline);
        let replies = host.send(open.iter().map(|at| step(&ids[*at])).collect()).await;
        for (at, reply) in std::mem::take(&mut open).into_iter().zip(replies) {
            match reply {
                Ok(Response { is_conflict: false, body, acks }) => {
                    results[at] = Resolved::Committed { reply: split_record(&body, &mut unsynced), acks }
                }
                Ok(Response { body, .. }) if PartRefusal::decode(&body) == Some(PartRefusal::Declined) => {
                    results[at] = Resolved::Aborted;
                }
                Ok(_) => {}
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
        self.fences = fences.map(|(key, id, reply)| OwnedFence { key, id, reply }).collect();
    }
}
