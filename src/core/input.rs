//! The inputs of the core: `ShardInput` for the data plane, and `NodeInput` for the control plane.

use crate::{
    id::{KeyHash, NodeId},
    region::{RegionInput, RegionReport},
    tier::TierEvent,
    view::View,
    wire::{
        client::Request,
        control::{ClientControl, PeerControl},
        hello::NodeHello,
        peer::PeerMessage,
    },
};
use std::sync::Arc;

pub use crate::origin::{Caller, PeerShard};

/// One input of a shard.
#[derive(Debug)]
pub enum ShardInput<'a> {
    /// A client's request for a partition of this shard. The driver computed the hash to find the shard.
    Client {
        /// The caller.
        caller: Caller,
        /// The hash of its namespace and key.
        hash: KeyHash,
        /// The request.
        request: Request<'a>,
    },
    /// A message of the data plane from a peer's shard.
    Peer {
        /// The sender.
        from: PeerShard,
        /// The message.
        message: PeerMessage<'a>,
    },
    /// The control plane's newest snapshot.
    View(Arc<View>),
    /// Every link to this node was lost: requests on them will get no answer.
    PeerLost(NodeId),
    /// The caller's link is gone: its replies go nowhere.
    CallerLost {
        /// The driver's name of the link.
        link: u64,
    },
    /// Writes of `ShardOutbox::store` are in the log. Those with `sync` are synced, and the driver may sync more.
    Stored {
        /// All up to this ticket.
        through: u64,
    },
    /// Writes of `ShardOutbox::store` were not kept, because the disk is full or failed. The shard repeats them later
    /// under new tickets. Writes that it has given since may or may not be kept.
    StoreFailed {
        /// This ticket and all later ones given out so far.
        from: u64,
    },
    /// The driver's answer to `ShardOutbox::tier`.
    Tier(TierEvent<'a>),
    /// An event of a link to another region.
    Region(RegionInput<'a>),
}

/// One input of the control plane.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "one a second, and moved once")]
pub enum NodeInput<'a> {
    /// A link to or from this node was set up.
    PeerHello {
        /// The peer's handshake.
        hello: NodeHello,
        /// The peer's clock in the handshake.
        wall: crate::time::Wall,
    },
    /// A gossip packet.
    Gossip(&'a [u8]),
    /// A control message from a node.
    Peer {
        /// The sender.
        from: NodeId,
        /// The message.
        message: PeerControl,
    },
    /// The last link to this node was lost.
    PeerLost(NodeId),
    /// A control request of a client or an administrator.
    Client {
        /// The caller.
        caller: Caller,
        /// Whether its certificate's role is `admin` or `node`.
        admin: bool,
        /// The request.
        request: ClientControl,
    },
    /// The seeds' names were resolved again, possibly to other addresses.
    Seeds(Vec<std::net::SocketAddr>),
    /// The sum of the shards' statistics.
    Stats(crate::stats::ShardStats),
    /// A shard of this process reports its progress in a transition.
    Report(crate::outbox::ShardReport),
    /// A shard of this process has news of the links to other regions.
    Region(RegionReport),
    /// The bound of an earlier `NodeOutbox::store_clock` is on disk.
    ClockStored(crate::value::Hlc),
    /// The state with this number from `NodeOutbox::store_meta`, or a later one, is synced to disk. A node with a disk
    /// does not serve before its first state is stored. A failed store needs no input, because the node retries.
    MetaStored(u64),
}
