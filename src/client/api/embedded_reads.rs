//! Reads that use the embedded node without a `Call` for each key: for `get_many`, and for the `GET`s of a Redis
//! pipeline.
//!
//! `engine::shortcut` says when a batch may read locally or directly. A key without a result needs a normal call.

use crate::clock::millis;
use crate::engine::call::check_key;
use crate::engine::decode;
use crate::engine::direct_read::{DirectRead, KeyRead};
use crate::engine::inline::{PREFETCH_MAX, local_request};
use crate::engine::shared::Shared;
use crate::engine::shortcut::Shortcut;
use crate::engine::traces;
use crate::net::connection::answer;
use crate::profile::Deadline;
use crate::{Entry, Error, Namespace};
use bytes::Bytes;
use meshwork_core::{
    id::KeyHash,
    value::Body as Value,
    wire::{
        Consistency, Op,
        local::{InlineMode, Wanted},
    },
};
use std::{
    future::poll_fn,
    sync::atomic::Ordering,
    task::{Poll, Waker},
};

/// The result for each key, in order. `None` means that the key needs a normal call.
type Values = Vec<Option<Result<Option<Bytes>, Error>>>;

/// Holds one slot among the calls in flight.
struct InFlightGuard<'a>(&'a Shared);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.leave();
    }
}

impl Namespace {
    /// The entry in the embedded node's replica. Other replicas may be newer, so pass its version to the write that
    /// follows. Returns `None` if the replica may not vote, or the node is busy.
    #[doc(hidden)]
    pub fn entry_here(&self, key: &[u8]) -> Option<Option<Entry>> {
        let (mesh, table) = (&*self.shared, self.shared.table.load());
        let (node, table) = (mesh.dialer.local.as_ref()?, table.as_ref().as_ref()?);
        let hash = table.hash(self.id, key)?;
        let (shard, link) = table.here(hash, mesh)?;
        let op = Op::Vote { layout: table.name(), digest: false };
        let vote = local_request(self.id, key, op, Consistency::default(), 1);
        let mut found = None;
        node.answer(shard, hash, &vote, InlineMode::Quick, &mut |reply| found = Some(answer(reply)));
        decode::entry(found?, link.clone()).ok()
    }

    /// Reads the keys that the embedded node can answer alone, on this thread. Their entries are prefetched together.
    pub(crate) fn read_local<K: AsRef<[u8]>>(&self, keys: &[K]) -> Vec<Option<Result<Option<Bytes>, Error>>> {
        let mut values: Vec<_> = keys.iter().map(|_| None).collect();
        let (mesh, table) = (&*self.shared, self.shared.table.load());
        let (Some(node), Some(table)) = (&mesh.dialer.local, &**table) else { return values };
        if !self.batch_may_take(Shortcut::LocalRead) {
            return values;
        }
        let (mut hits, mut epoch) = (0, None);
        let mut wanted = Vec::with_capacity(keys.len());
        for (place, key) in keys.iter().map(K::as_ref).enumerate() {
            if let Some((shard, hash)) = table.locate_here(self.id, key) {
                wanted.push(Wanted { place, shard, hash, key });
            }
        }
        node.hits(self.id, &mut wanted, &mut |place, entry, worth| {
            if let Value::Value(bytes) = entry.body {
                let found = decode::plain(bytes).map(|()| Some(Bytes::copy_from_slice(bytes)));
                values[place] = Some(found.map_err(|error| error.about(&self.name, Some(keys[place].as_ref()))));
                (hits, epoch) = (hits + 1, Some(worth.epoch));
            }
        });
        mesh.hits_here.own().fetch_add(hits, Ordering::Relaxed);
        epoch.into_iter().for_each(|epoch| mesh.observe_epoch(epoch));
        values
    }

    /// Reads the keys that the embedded node can answer alone, or with the vote of one other node.
    #[doc(hidden)]
    pub async fn read_together<K: AsRef<[u8]>>(&self, keys: &[K]) -> Values {
        let mesh = &*self.shared;
        if !mesh.quorums.needs_two(self.id) {
            return self.read_local(keys);
        }
        let mut values: Values = keys.iter().map(|_| None).collect();
        let shortcut = Shortcut::DirectRead { now: mesh.dialer.clock.coarse() };
        if !self.batch_may_take(shortcut) || mesh.enter(&mesh.profile).is_err() {
            return values;
        }
        let _entered = InFlightGuard(mesh);
        let mut asked: Option<Vec<(usize, DirectRead)>> = None;
        poll_fn(|context| {
            let Some(open) = &mut asked else {
                let open = asked.insert(self.ask_together(keys, context.waker()));
                return if open.is_empty() { Poll::Ready(()) } else { Poll::Pending };
            };
            open.retain_mut(|(place, direct)| match mesh.poll_direct_read(self.id, direct, context) {
                Poll::Pending => true,
                Poll::Ready(counted) => {
                    if let Ok(answer) = counted {
                        mesh.observe_epoch(answer.worth.epoch);
                        values[*place] = Some(decode::value(answer, direct.link()));
                    }
                    false
                }
            });
            if open.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        // `enter` has counted one. Keys without an answer are counted with their calls.
        let answered = values.iter().flatten().count() as u64;
        mesh.calls.fetch_add(answered.saturating_sub(1), Ordering::Relaxed);
        values
    }

    /// Starts a direct read for each key that the embedded node owns. Returns each read with its index in `keys`.
    fn ask_together<K: AsRef<[u8]>>(&self, keys: &[K], waker: &Waker) -> Vec<(usize, DirectRead)> {
        let (mesh, table) = (&*self.shared, self.shared.table.load());
        let now = mesh.dialer.clock.coarse();
        let (Some(node), Some(table)) = (&mesh.dialer.local, &**table) else { return Vec::new() };
        let (trace, deadline) = (traces::Trace::default(), mesh.profile.deadline);
        let end = if let Deadline::After(after) = deadline { now.saturating_add(millis(after)) } else { u64::MAX };
        let mut open = Vec::with_capacity(keys.len());
        let mut wanted: Vec<(u16, KeyHash)> = Vec::with_capacity(keys.len().min(PREFETCH_MAX));
        for (part, keys) in keys.chunks(PREFETCH_MAX).enumerate() {
            wanted.clear();
            // An invalid key, or one that this node does not own, gets the default hash.
            let place = |key: &[u8]| check_key(key).ok().and_then(|()| table.locate_here(self.id, key));
            wanted.extend(keys.iter().map(|key| place(key.as_ref()).unwrap_or_default()));
            node.warm(&wanted);
            for (at, (key, (_, hash))) in keys.iter().zip(&wanted).enumerate() {
                let read =
                    KeyRead { namespace: self.id, hash: *hash, key: key.as_ref(), query: None, end, trace: &trace };
                let is_here = *hash != KeyHash::default();
                if let Some(direct) = is_here.then(|| mesh.start_direct_read(table, &read, now, waker)).flatten() {
                    open.push((part * PREFETCH_MAX + at, direct));
                }
            }
        }
        open
    }
}
