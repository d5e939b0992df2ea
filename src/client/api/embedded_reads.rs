//! Reads that use the embedded node without a `Call` for each key, as `get_many` does.
//!
//! `engine::shortcut` says when a batch may read locally. A key without a result needs a normal call.

use crate::engine::decode;
use crate::engine::inline::local_request;
use crate::net::connection::answer;
use crate::{Entry, Error, Namespace};
use bytes::Bytes;
use meshwork_core::{
    value::Body as Value,
    wire::{
        Consistency, Op,
        local::{InlineMode, Wanted},
    },
};
use std::sync::atomic::Ordering;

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
        if !mesh.batch_may_read_locally(self.view()) {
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
}
