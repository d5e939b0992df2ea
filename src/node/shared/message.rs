//! The messages that other threads send to a worker through its mailbox.

use crate::shared::mailbox::Weighted;
use bytes::{Bytes, BytesMut};
use meshwork_core::{
    id::{KeyHash, NodeId},
    input::PeerShard,
    mesh_settings::KeyId,
    outbox::ShardReport,
    region::RegionReport,
    time::Wall,
    view::View,
    wire::{
        hello::NodeHello,
        local::{self, OnFrames},
    },
};
use std::{collections::BTreeMap, fmt, net::SocketAddr, sync::Arc};

/// The first buffer of `CrossShardRequests` holds a few short ones.
const FIRST_BYTES: usize = 1 << 10;

/// The address of shard 0 of each member.
pub(crate) type AddressBook = BTreeMap<NodeId, SocketAddr>;

/// Frames for one link of another thread. Each frame follows its 4-byte length.
#[derive(Debug)]
pub(crate) struct LinkFrames {
    /// The link's id, which includes its shard.
    pub(crate) link: u64,
    pub(crate) frames: BytesMut,
}

/// Clients' requests on their way to the shard that owns their partitions.
#[derive(Debug, Default)]
pub(crate) struct CrossShardRequests(BytesMut);

impl CrossShardRequests {
    /// Adds the frame that `encode` writes, with its link and the hash of its key.
    #[inline]
    pub(crate) fn push(&mut self, link: u64, hash: KeyHash, encode: impl FnOnce(&mut BytesMut)) {
        if self.0.is_empty() {
            self.0.reserve(FIRST_BYTES);
        }
        self.0.extend_from_slice(&link.to_le_bytes());
        local::append_request(&mut self.0, Some(hash), encode);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The link, the hash and the frame of each request.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, KeyHash, &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (link, after) = rest.split_first_chunk()?;
            rest = after;
            let (hash, frame) = local::next_request(&mut rest)?;
            Some((u64::from_le_bytes(*link), hash.unwrap_or_default(), frame))
        })
    }
}

/// A message to a shard's thread.
pub(crate) enum WorkerMessage {
    /// Clients' requests for this shard's partitions, from another thread.
    Requests(CrossShardRequests),
    /// Replies to requests that came in on this thread's links.
    Replies(Vec<LinkFrames>),
    /// A message of the data plane that arrived at the wrong thread.
    Peer { from: PeerShard, frame: Bytes },
    /// A message of the data plane that this thread sends for a caller in this process.
    Message { to: PeerShard, frame: Bytes },
    /// A link of another thread is gone.
    CallerLost { link: u64 },
    /// A client in this process opens a link.
    LocalOpen { link: u64, on_frames: OnFrames },
    /// Requests of that client.
    Local { link: u64, frames: Bytes },
    /// Ids of that client's requests that found the mailbox full. The worker answers them with `Overloaded`.
    LocalRefused { link: u64, ids: Vec<u64> },
    /// That client closed its link.
    LocalClose { link: u64 },
    /// The control plane's newest view, and the addresses of its members.
    View(Arc<View>, Arc<AddressBook>),
    /// The process has resumed an earlier id.
    Resumed,
    /// For shard 0's thread: a control frame from a node.
    PeerControl { from: NodeId, frame: Bytes },
    /// For shard 0's thread: a control frame from a client of another thread.
    ClientControl { link: u64, admin: bool, frame: Bytes },
    /// For shard 0's thread: another shard completed a handshake with a node.
    PeerHello { hello: NodeHello, wall: Wall },
    /// For shard 0's thread: a shard's progress with the layouts.
    Report(ShardReport),
    /// For shard 0's thread: a shard's news of the links to other regions.
    RegionReport(RegionReport),
    /// For shard 0's thread: a linked region has revoked these keys of its nodes.
    RevokedInRegion(Vec<KeyId>),
    /// For shard 0's thread: a program in this process published this frame, to one node or to all.
    Publish { to: Option<NodeId>, frame: Bytes },
    /// For shard 0's thread: watched keys have changed.
    KeysChanged,
    /// The memory of Redis and HTTP clients has grown.
    ClientMemory,
    /// This shard's writes up to this ticket are in the log.
    Stored { through: u64 },
    /// This shard's writes from this ticket on were not stored.
    StoreFailed { from: u64 },
    /// The tier has answers for this shard.
    TierAnswers,
    /// See `LocalLink::start_on_shard`.
    Start(Box<dyn FnOnce() + Send>),
    /// Panic, as a bug would.
    #[cfg(test)]
    Panic,
}

impl Weighted for WorkerMessage {
    fn weight(&self) -> usize {
        match self {
            Self::Requests(requests) => requests.0.capacity(),
            Self::Local { frames, .. } => frames.len() + 64,
            Self::Peer { frame, .. }
            | Self::PeerControl { frame, .. }
            | Self::ClientControl { frame, .. }
            | Self::Publish { frame, .. } => frame.len() + 64,
            // Replies need no bound, because their requests were admitted.
            Self::Replies(_)
            | Self::CallerLost { .. }
            | Self::LocalOpen { .. }
            | Self::LocalRefused { .. }
            | Self::LocalClose { .. }
            | Self::View(..)
            | Self::Resumed
            | Self::PeerHello { .. }
            | Self::Report(_)
            | Self::RevokedInRegion(_)
            | Self::RegionReport(_)
            | Self::Message { .. }
            | Self::Stored { .. }
            | Self::StoreFailed { .. }
            | Self::TierAnswers
            | Self::Start(_)
            | Self::ClientMemory
            | Self::KeysChanged => 0,
            #[cfg(test)]
            Self::Panic => 0,
        }
    }
}

impl fmt::Debug for WorkerMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Requests(_) => "Requests",
            Self::Replies(_) => "Replies",
            Self::Peer { .. } => "Peer",
            Self::Message { .. } => "Message",
            Self::CallerLost { .. } => "CallerLost",
            Self::LocalOpen { .. } => "LocalOpen",
            Self::Local { .. } => "Local",
            Self::LocalRefused { .. } => "LocalRefused",
            Self::LocalClose { .. } => "LocalClose",
            Self::View(..) => "View",
            Self::Resumed => "Resumed",
            Self::PeerControl { .. } => "PeerControl",
            Self::ClientControl { .. } => "ClientControl",
            Self::PeerHello { .. } => "PeerHello",
            Self::Report(_) => "Report",
            Self::RegionReport(_) => "RegionReport",
            Self::Publish { .. } => "Publish",
            Self::KeysChanged => "KeysChanged",
            Self::ClientMemory => "ClientMemory",
            Self::Start(_) => "Start",
            Self::TierAnswers => "TierAnswers",
            Self::Stored { .. } => "Stored",
            Self::StoreFailed { .. } => "StoreFailed",
            Self::RevokedInRegion(_) => "RevokedInRegion",
            #[cfg(test)]
            Self::Panic => "Panic",
        };
        f.write_str(name)
    }
}
