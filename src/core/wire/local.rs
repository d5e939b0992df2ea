//! The link between a client and a node in the same process.
//!
//! It carries the same frames as QUIC, so there is one client, one decoder and one set of rules. It avoids the socket,
//! the encryption and the system calls. Frames travel in batches: one call passes all requests that the client's tasks
//! made since the last call.
//!
//! Each frame has a length prefix (4 bytes, big-endian). A request also has its key's hash before that (8 bytes, zero
//! if unknown). Callers compute the hash on their many threads, because it is a fifth of a shard's work for a read.

use super::port::{Port, ReplySink};
use super::{control::NodeStatus, hello::Routing};
use crate::{
    id::{KeyHash, NamespaceId},
    limits::FRAME_BYTES_MAX,
    mesh_settings::MeshSettings,
    namespace::NamespaceTable,
    ring::{LayoutName, hot_keys::HotKeys},
    time::Wall,
    value::Entry,
    wire::client::{Consistency, QuorumInfo, Reply, Request},
};
use bytes::{Bytes, BytesMut};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, atomic::AtomicU64};

/// Receives a batch of reply frames, each as [`append`] writes it, on the node's thread. It must only queue them and
/// wake a task.
pub type OnFrames = Arc<dyn Fn(Bytes) + Send + Sync>;

/// Which requests a node may answer on the caller's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InlineMode {
    /// Every request that the node decides alone, and its votes on reads.
    All,
    /// As `All`, except conditional writes, expiry changes, and writes that the node would reject.
    Quick,
    /// A query on a typed value, answered from the local copy as a vote. The client chose the owners by this layout.
    /// The reply has the status of a read and the version of the copy, or zero without one.
    Query(LayoutName),
}

/// Whether a client may use a namespace, as far as a node knows. Only `Granted` lets a request run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The node has the namespace's settings, and they allow the request.
    Granted,
    /// The settings forbid the request. The text says why, and what to do.
    Denied(String),
    /// The node is starting. Its settings may be missing or outdated, so the request must wait.
    Starting,
    /// The node knows no such namespace. Another node may know it as closed, so the request must not go there.
    NoSuchNamespace,
}

impl Permission {
    /// Why the request may not run; `None` if it may.
    pub fn refusal(&self) -> Option<&str> {
        match self {
            Self::Granted => None,
            Self::Denied(reason) => Some(reason),
            Self::Starting => Some("this node has no layout yet: `meshwork status` says what it waits for"),
            Self::NoSuchNamespace => Some("there is no such namespace: create it with `meshwork namespace create`"),
        }
    }
}

/// The mesh settings as a node knows them.
#[derive(Clone, Debug, Default)]
pub struct KnownSettings {
    /// The settings.
    pub settings: Arc<MeshSettings>,
    /// The node has no layout yet, so the settings may be missing or outdated.
    pub is_starting: bool,
    /// The node may have missed a revocation, so no token may log in.
    pub refuses_tokens: bool,
}

/// One of several keys that are read together.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The caller's index for the key.
    pub place: usize,
    /// The shard that has it.
    pub shard: u16,
    /// Its hash.
    pub hash: KeyHash,
    /// The key.
    pub key: &'a [u8],
}

/// The size of a value in a node's own copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueSize {
    /// The size in bytes; 0 without a value.
    Bytes(usize),
    /// The shard is busy, so the size is unknown.
    Busy,
}

/// A node in this process, as its client sees it.
pub trait LocalLink: Send + Sync {
    /// Number of shards of the node.
    fn shards(&self) -> u16;

    /// Calls `start` on the thread of a shard, where it may spawn local tokio tasks. They share the thread with the
    /// shard, so they must yield often. The thread has a stack of `SHARD_STACK_BYTES`. A node that lends no thread, or
    /// has stopped, drops `start`.
    #[doc(hidden)]
    fn start_on_shard(&self, _shard: u16, _start: Box<dyn FnOnce() + Send>) {}

    /// Opens the port of the shard that runs on this thread; `None` on any other thread. Call it in such a task.
    #[doc(hidden)]
    fn open_port(&self, _sink: Rc<dyn ReplySink>) -> Option<Box<dyn Port>> {
        None
    }

    /// The hot keys that the node's shards share with its clients.
    #[doc(hidden)]
    fn hot_keys(&self) -> Arc<HotKeys> {
        Arc::default()
    }

    /// Reports for how long such tasks have kept a shard's thread busy without a break.
    #[doc(hidden)]
    fn record_turn(&self, _shard: u16, _took: std::time::Duration) {}

    /// Such tasks wait for memory. For a moment, the long buffers that this thread frees return to the system.
    #[doc(hidden)]
    fn release_freed_memory(&self) {}

    /// The layout and the members' addresses; `None` until there is a layout.
    fn routing(&self) -> Option<Routing>;

    /// Ends once `routing` has changed since this call, apart from its time.
    #[doc(hidden)]
    fn routing_changed(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::pending())
    }

    /// The node's own id, to find it among the owners. Without a disk it may change once, before there is a layout.
    fn node(&self) -> crate::id::NodeId;

    /// Calls `found` on this thread with the key's entry, if the local replica may answer alone. Returns `false` if it
    /// may not, or `shard` is busy; the caller then sends a request.
    fn hit(
        &self,
        shard: u16,
        place: (NamespaceId, KeyHash),
        key: &[u8],
        consistency: Consistency,
        found: &mut dyn FnMut(&Entry<'_>, QuorumInfo),
    ) -> bool;

    /// As `hit` for several keys, with the namespace's default quorum. `found` gets the `place` of each entry. The keys
    /// of one shard are read in the order of `place`, so a repeated key never returns an older value. `wanted` may be
    /// reordered.
    fn hits(
        &self,
        namespace: NamespaceId,
        wanted: &mut [Wanted<'_>],
        found: &mut dyn FnMut(usize, &Entry<'_>, QuorumInfo),
    ) {
        for &mut Wanted { place, shard, hash, key } in wanted {
            self.hit(shard, (namespace, hash), key, Consistency::default(), &mut |entry, worth| {
                found(place, entry, worth);
            });
        }
    }

    /// Runs a request on this thread, and calls `answered` with the reply. Returns `false` if the request needs other
    /// nodes or a disk, or `shard` is busy. Nothing was written then, and the caller sends a request.
    fn answer(
        &self,
        _shard: u16,
        _hash: KeyHash,
        _request: &Request<'_>,
        _what: InlineMode,
        _answered: &mut dyn FnMut(&Reply<'_>),
    ) -> bool {
        false
    }

    /// An upper bound of the size of all values in the node. It never blocks.
    fn largest_value(&self) -> usize {
        0
    }

    /// The time that decides on expiry in the node's shards. It is never behind a clock that they have received.
    /// `None`: the node does not know it.
    fn clock(&self) -> Option<Wall> {
        None
    }

    /// The size of the value in the node's own copy. It counts as no read.
    fn value_size(&self, _shard: u16, _place: (NamespaceId, KeyHash), _key: &[u8]) -> ValueSize {
        ValueSize::Bytes(0)
    }

    /// Prefetches the memory for these lookups, each a shard and a key hash. Skips busy shards.
    fn warm(&self, wanted: &[(u16, KeyHash)]);

    /// The same for writes.
    fn warm_to_write(&self, wanted: &[(u16, KeyHash)]) {
        self.warm(wanted);
    }

    /// Why the certificate or token of this name may not read, or write, in a namespace; `None` if it may. A caller in
    /// this process has all permissions, and makes this check for the clients that it serves.
    fn refusal(&self, _name: &str, _namespace: NamespaceId, _writes: bool) -> Option<String> {
        None
    }

    /// As `refusal`, but distinguishes a denial from settings that the node does not have yet.
    fn permission(&self, name: &str, namespace: NamespaceId, writes: bool) -> Permission {
        self.refusal(name, namespace, writes).map_or(Permission::Granted, Permission::Denied)
    }

    /// The settings of all namespaces; `None` while the node has no layout.
    fn namespaces(&self) -> Option<Arc<NamespaceTable>> {
        None
    }

    /// The mesh settings.
    #[doc(hidden)]
    fn mesh_settings(&self) -> Arc<KnownSettings> {
        Arc::default()
    }

    /// Ends once `mesh_settings` returns another value than `known`.
    #[doc(hidden)]
    fn mesh_settings_changed(&self, _known: Arc<KnownSettings>) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::pending())
    }

    /// The node's view of the mesh and of itself. It is at most half a second old, and costs no request.
    fn status(&self) -> Option<Arc<NodeStatus>> {
        None
    }

    /// Sends `frame`, a [`Published`](super::pubsub::Published), to the subscribers at all other live nodes, at most
    /// once. Returns `false` if the queue is full and the message is lost.
    fn publish(&self, _frame: Bytes) -> bool {
        false
    }

    /// As `publish`, to one node.
    fn publish_to(&self, _node: crate::id::NodeId, _frame: Bytes) -> bool {
        false
    }

    /// Whether `cluster.when_cut_off` takes the node out of service.
    #[doc(hidden)]
    fn is_cut_off(&self) -> bool {
        false
    }

    /// Whether the node has announced its stop.
    #[doc(hidden)]
    fn is_about_to_stop(&self) -> bool {
        false
    }

    /// Counts one Redis connection until the result is dropped.
    #[doc(hidden)]
    fn count_connection(&self) -> Arc<()> {
        Arc::default()
    }

    /// Passes the messages that other nodes publish to `on_frames`, until the caller drops it. `held` is the size of
    /// the caller's buffers for its own clients, which counts against the node's memory limit.
    fn listen(&self, _on_frames: &OnFrames, _held: Arc<AtomicU64>) {}

    /// Opens a connection to `shard`. Its replies go to `on_frames`. Dropping the sender closes it.
    fn open(&self, shard: u16, on_frames: OnFrames) -> Box<dyn LocalSender>;
}

/// Sends request frames to one shard of a node in this process.
pub trait LocalSender: Send + Sync {
    /// Hands over a batch of requests, each as [`append_request`] writes it; `false`: the node has stopped.
    fn send(&self, frames: Bytes) -> bool;
}

/// Appends the frame that `encode` writes, with a length prefix.
#[inline]
pub fn append(buffer: &mut BytesMut, encode: impl FnOnce(&mut BytesMut)) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    encode(buffer);
    let length = u32::try_from(buffer.len() - start - 4).expect("frames are below 4 GiB: FRAME_BYTES_MAX");
    buffer[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Takes the next frame of a batch; `None` at the end, or if the frame is truncated or too long.
#[inline]
pub fn next<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (header, after) = rest.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_be_bytes(*header)).ok()?;
    if length > FRAME_BYTES_MAX {
        return None;
    }
    let (frame, after) = after.split_at_checked(length)?;
    *rest = after;
    Some(frame)
}

/// Appends the hash of a request's key, and then its frame.
#[inline]
pub fn append_request(buffer: &mut BytesMut, hash: Option<KeyHash>, encode: impl FnOnce(&mut BytesMut)) {
    buffer.extend_from_slice(&hash.unwrap_or_default().0.to_be_bytes());
    append(buffer, encode);
}

/// Takes the next request off a batch, with the hash of its key if its caller knew it.
#[inline]
pub fn next_request<'a>(rest: &mut &'a [u8]) -> Option<(Option<KeyHash>, &'a [u8])> {
    let (hash, mut after) = rest.split_first_chunk::<8>()?;
    let hash = KeyHash(u64::from_be_bytes(*hash));
    let frame = next(&mut after)?;
    *rest = after;
    Some(((hash != KeyHash::default()).then_some(hash), frame))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_in_memory_come_out_as_they_went_in() {
        let mut buffer = BytesMut::new();
        for frame in [&b"a"[..], b"", b"long one"] {
            append(&mut buffer, |buffer| buffer.extend_from_slice(frame));
        }
        buffer.extend_from_slice(&[0, 0, 0, 9, 1]);
        let mut rest = &buffer[..];
        let mut found = Vec::new();
        while let Some(frame) = next(&mut rest) {
            found.push(frame.to_vec());
        }
        assert_eq!(found, [b"a".to_vec(), b"".to_vec(), b"long one".to_vec()]);
        assert_eq!(rest.len(), 5, "the frame that is cut off stays");
    }

    #[test]
    fn requests_bring_the_hash_that_their_caller_knew() {
        let mut buffer = BytesMut::new();
        append_request(&mut buffer, Some(KeyHash(7)), |buffer| buffer.extend_from_slice(b"a"));
        append_request(&mut buffer, None, |buffer| buffer.extend_from_slice(b"b"));
        buffer.extend_from_slice(&[0; 9]);
        let mut rest = &buffer[..];
        assert_eq!(next_request(&mut rest), Some((Some(KeyHash(7)), &b"a"[..])));
        assert_eq!(next_request(&mut rest), Some((None, &b"b"[..])));
        assert_eq!(next_request(&mut rest), None);
        assert_eq!(rest.len(), 9, "the request that is cut off stays");
    }
}
