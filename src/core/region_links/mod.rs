//! Links to other meshes, which are called regions (region_links/README.md).
//!
//! Each owner keeps a backlog of the keys that a region has not confirmed. The first live owner sends their entries,
//! and the other region imports them under their own versions. No request of a client waits for a link.
//!
//! - `links`: the state of one shard, and its entry points
//! - `lane`, `backlog`, `full_sync`, `confirmations`: one namespace on one link
//! - `sender`, `window`, `transit`: the outgoing link
//! - `importer`, `reassembly`, `late_values`: the incoming links
//! - `catch_up`: whether another region is still filling this one
//! - `fetch`: the backlog of a new owner
//! - `flushes`, `retiring`: the flushes that cross a link, and those that stay local
//!
//! These parts reach the rest of the shard only through `Host`.

mod backlog;
mod catch_up;
mod confirmations;
mod fetch;
mod flushes;
mod full_sync;
mod importer;
mod lane;
mod late_values;
mod links;
mod owners;
mod reassembly;
mod retiring;
mod sender;
mod transit;
mod window;

pub(crate) use flushes::LocalMarks;
pub(crate) use importer::is_import;
pub(crate) use links::Links;
pub(crate) use retiring::StepProgress;

use crate::config::ShardConfig;
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::origin::PeerShard;
use crate::region::{RegionCommand, RegionId};
use crate::replica::NamespaceRules;
use crate::time::{Mono, Wall};
use crate::value::{Entry, Hlc, Version};
use crate::view::View;
use crate::wire::peer::{Header, KeyRef, PeerMessage};
use bytes::BytesMut;
use std::sync::Arc;
use std::time::Duration;

/// The other owners of a key, and the other regions, give its sender this much time. Then they offer it themselves.
const STANDBY: Duration = Duration::from_secs(2);

/// A frame or value of this many bytes is *long*: a slow link may need many seconds for it.
const LONG_BYTES: u64 = 64 << 10;

/// The local copy of a key.
pub(crate) enum Held<'a> {
    /// The entry. Its value is empty if it is cold and was not asked for.
    Entry(Entry<'a>),
    /// Its value is being read from the disk.
    Loading,
    Nothing,
}

/// The shard, during one input.
pub(crate) trait Host {
    fn now(&self) -> Mono;

    /// The mesh time.
    fn wall(&self) -> Wall;

    /// A new clock reading.
    fn stamp(&mut self) -> Hlc;

    fn config(&self) -> &ShardConfig;

    fn view(&self) -> &Arc<View>;

    /// The rules of a namespace that is not deleted.
    fn rules(&self, namespace: NamespaceId) -> Option<NamespaceRules>;

    fn hash(&self, namespace: NamespaceId, key: &[u8]) -> KeyHash;

    /// Whether the local copy of a partition has ended its full sync or transfer; `None` if this shard is no owner.
    fn is_synced(&self, namespace: NamespaceId, partition: PartitionId) -> Option<bool>;

    fn is_flushed(&self, namespace: NamespaceId, version: Version) -> bool;

    /// Whether this shard has completed a step in the retirement of a flush timestamp.
    fn has_completed(&mut self, namespace: NamespaceId, progress: &mut StepProgress) -> bool;

    /// A value without its retired flush marks; `None` if it has none.
    fn without_retired_marks(&self, namespace: NamespaceId, value: &[u8]) -> Option<Vec<u8>>;

    /// Whether this shard may have evicted an entry of the namespace, or dropped one of its tombstones.
    fn has_forgotten(&self, namespace: NamespaceId) -> bool;

    /// Whether a write of this key is in flight, and no other node has stored it yet.
    fn has_lone_write(&self, hash: KeyHash) -> bool;

    fn held(&mut self, key: &KeyRef<'_>, needs_value: bool) -> Held<'_>;

    /// Frees the cold value that `held` has loaded.
    fn release(&mut self, key: &KeyRef<'_>);

    /// Calls `visit` with the hash, key and entry of a namespace's keys among about `records` entries from a hash on,
    /// within its partition. Returns the last hash of that range.
    fn scan<'a>(
        &'a self,
        namespace: NamespaceId,
        from: KeyHash,
        records: usize,
        visit: &mut dyn FnMut(KeyHash, &'a [u8], Entry<'a>),
    ) -> KeyHash;

    /// Evicts this version and older ones, so that repair does not bring them back.
    fn purge(&mut self, namespace: NamespaceId, hash: KeyHash, version: Version);

    /// Answers the `PeerMessage::Pull` of another region with the frame of a `Pulled`, without `marks`.
    fn answer_pull(&mut self, region: RegionId, marks: LocalMarks, pull: &PeerMessage<'_>) -> Option<BytesMut>;

    /// Reserves `bytes` more for the links. Returns whether they fit.
    fn make_room(&mut self, bytes: u64) -> bool;

    /// The header of a request to a peer. The view has a ring.
    fn header(&mut self) -> Header;

    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>);

    fn command(&mut self, command: &RegionCommand<'_>);
}
