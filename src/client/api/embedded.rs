//! Batches of inline writes: the embedded node runs them on the caller's thread, without a `Call`.
//!
//! A call prepares for retries, other nodes and deadlines. A write that one replica decides needs none of that, and a
//! Redis pipeline has many such writes. `engine::shortcut` says when a batch is allowed.
//!
//! A result of `None` means that nothing has happened. The caller then makes a normal call, which also reports why a
//! write is rejected.

use crate::clock::millis;
use crate::engine::inline::{PREFETCH_MAX, local_request};
use crate::engine::shortcut::Shortcut;
use crate::{Error, ErrorKind, Namespace};
use meshwork_core::{
    id::KeyHash,
    value::{Mutation, MutationResult},
    wire::{
        Condition, Consistency, LocalLink, Op, QuorumInfo, Reply, ReplyBody, Status, Ttl,
        local::{InlineMode, ValueSize},
    },
};
use std::{cell::Cell, sync::atomic::Ordering};

/// The shard number of keys that the embedded node does not own.
const ELSEWHERE: u16 = u16::MAX;

/// Inline writes to a list of keys, each named by its index. Other tasks of this thread do not run until the caller
/// awaits.
#[doc(hidden)]
pub struct InlineBatch<'a> {
    namespace: &'a Namespace,
    node: &'a dyn LocalLink,
    locations: Vec<(u16, KeyHash)>,
    /// A reused buffer for encoded mutations.
    buffer: Cell<Vec<u8>>,
}

impl Namespace {
    /// An upper bound on the size of the embedded node's values, or 0 without such a node.
    #[doc(hidden)]
    pub fn largest_value_here(&self) -> usize {
        self.shared.dialer.local.as_ref().map_or(0, |node| node.largest_value())
    }

    /// The size of a key's value in the embedded node, or `None` if that node does not own the key.
    #[doc(hidden)]
    pub fn size_here(&self, key: &[u8]) -> Option<ValueSize> {
        let (node, table) = (self.shared.dialer.local.as_ref()?, self.shared.table.load());
        let (shard, hash) = table.as_ref().as_ref()?.locate_here(self.id, key)?;
        Some(node.value_size(shard, (self.id, hash), key))
    }

    /// Prepares inline writes to these keys, and prefetches their entries. The writes may overtake requests that were
    /// sent and are not answered yet.
    #[doc(hidden)]
    pub fn at_once<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Option<InlineBatch<'_>> {
        let mesh = &*self.shared;
        let node = &**mesh.dialer.local.as_ref()?;
        if !self.batch_may_take(Shortcut::InlineWrite) {
            return None;
        }
        let table = mesh.table.load();
        let table = table.as_ref().as_ref()?;
        let locate = |key| {
            let hash = table.hash(self.id, key)?;
            let (shard, _) = table.here(hash, mesh)?;
            Some((shard, hash))
        };
        let locations: Vec<_> = keys.map(|key| locate(key).unwrap_or((ELSEWHERE, KeyHash::default()))).collect();
        if locations.len() > 1 {
            locations.chunks(PREFETCH_MAX).for_each(|locations| node.warm_to_write(locations));
        }
        Some(InlineBatch { namespace: self, node, locations, buffer: Cell::default() })
    }
}

impl InlineBatch<'_> {
    /// Writes a value, and returns how many replicas acknowledged it.
    pub fn set(&self, index: usize, key: &[u8], value: &[u8]) -> Option<Result<u8, Error>> {
        let op = Op::Put { value, ttl: Ttl::Default, condition: Condition::Always };
        self.write(index, key, op, |reply| reply.worth.acks)
    }

    /// Mutates or queries a counter or collection.
    pub fn edit(
        &self,
        index: usize,
        key: &[u8],
        edit: &Mutation<'_>,
    ) -> Option<Result<(MutationResult, QuorumInfo), Error>> {
        let bytes = edit.encode_in(self.buffer.take());
        let done = self.write(index, key, Op::of_mutation(&bytes, Ttl::Default), |reply| {
            let ReplyBody::Value { value, .. } = reply.body else { unreachable!("edits are answered so") };
            (MutationResult::decode(value).expect("the node in this process is of this version"), reply.worth)
        });
        self.buffer.set(bytes);
        done
    }

    fn write<T>(
        &self,
        index: usize,
        key: &[u8],
        op: Op<'_>,
        read: impl FnOnce(&Reply<'_>) -> T,
    ) -> Option<Result<T, Error>> {
        let ((shard, hash), mesh) = (self.locations[index], &*self.namespace.shared);
        let deadline_ms = u32::try_from(millis(mesh.profile.attempt_write)).unwrap_or(u32::MAX);
        let request = local_request(self.namespace.id, key, op, Consistency::default(), deadline_ms);
        let (mut read, mut done) = (Some(read), None);
        self.node.answer(shard, hash, &request, InlineMode::Quick, &mut |reply| {
            done = match reply.status {
                Status::Ok => read.take().map(|read| Ok(read(reply))),
                _ if reply.maybe_applied => {
                    let text = "the node did not say whether it wrote the value";
                    Some(Err(Error::new(ErrorKind::Unknown, text).with_maybe_applied(true)))
                }
                _ => None,
            };
        });
        if done.is_some() {
            mesh.calls.fetch_add(1, Ordering::Relaxed);
            mesh.hot.write(hash);
        }
        done
    }
}
