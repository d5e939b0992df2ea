//! The outputs of the core: the driver implements `ShardOutbox` and `NodeOutbox`.
//!
//! The real driver encodes into the link's send buffer, and flushes once per batch of inputs. The rigs and the
//! simulator put the encoded bytes on their event queue. No method can fail: a message that cannot be sent is lost, and
//! the core's timeouts handle that.

use crate::id::NodeId;
use crate::namespace::Namespace;
use crate::origin::{Caller, PeerShard};
use crate::region::RegionCommand;
use crate::ring::LayoutName;
use crate::tier::TierCommand;
use crate::time::Wall;
use crate::value::Hlc;
use crate::view::View;
use crate::wire::client::Reply;
use crate::wire::control::{ControlReply, PeerControl};
use crate::wire::hello::NodeHello;
use crate::wire::peer::PeerMessage;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A shard's progress in a transition. The control plane derives the member's stage from these reports (ring/README.md,
/// "Transitions").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardReport {
    /// The shard's number.
    pub shard: u16,
    /// The newest layout it writes by.
    pub newest: LayoutName,
    /// The layout it reads by.
    pub read: LayoutName,
    /// The number of data resets that it has carried out, and synced to its disk (`View::resets`).
    pub resets: u64,
    /// The last handback that it has completed.
    pub handed_back: HandedBack,
    /// No request is in flight that began under other layouts than these two.
    pub drained: bool,
    /// Its partitions of the newest layout that are not Ready.
    pub missing: u32,
    /// Its partitions of the newest layout.
    pub partitions: u32,
    /// Bytes of entries that were moved here since the start.
    pub moved_bytes: u64,
}

/// The result of a shard's handback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandedBack {
    /// `Handback::number`.
    pub number: u64,
    /// Values of namespaces without eviction that no owner has taken.
    pub refused: u64,
    /// Those of them that are in complete, synced files.
    pub set_aside: u64,
}

/// A step of writing the refused values of a shard's handback to files. The driver takes the steps in order.
#[derive(Clone, Copy, Debug)]
pub enum AsideCommand<'a> {
    /// Drops incomplete files, and forgets a failure. The time names the new files, which replace those of that name.
    Begin(Wall),
    /// Adds a value, or a part of it.
    Add(RefusedValue<'a>),
    /// Completes the files, and syncs them.
    Complete {
        /// A cold value could not be loaded. These files must not replace files with all values.
        lacks_values: bool,
    },
}

/// A value that the owners have refused, or a part of it.
#[derive(Clone, Copy, Debug)]
pub struct RefusedValue<'a> {
    /// Its namespace.
    pub namespace: &'a Namespace,
    /// Its key.
    pub key: &'a [u8],
    /// The expiry of the key.
    pub expires_at: Option<Wall>,
    /// Its bytes.
    pub part: RefusedPart<'a>,
}

/// The bytes of a `RefusedValue`.
#[derive(Clone, Copy, Debug)]
pub enum RefusedPart<'a> {
    /// A string, a counter's number as text, or a flat typed value without expiring fields.
    Whole(&'a [u8]),
    /// Elements of a collection, with the expiries of fields.
    Page {
        /// As `Page::value`.
        page: &'a [u8],
        /// For a stream, the page with the cursors of its groups.
        cursors: Option<&'a [u8]>,
        /// The next command has more elements of this collection.
        continues: bool,
    },
}

/// How far the driver is with a shard's `AsideCommand`s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsideState {
    /// Some are under way.
    Writing,
    /// All are done.
    Written,
    /// A command since the last `Begin` has failed, so the files may lack any value.
    Failed,
}

/// A change of the ordered map from bytes to bytes that a driver keeps for a shard. The core decides on its content
/// (`durable`). Writes of one shard are applied in the order given, and a crash leaves a prefix of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreWrite<'a> {
    /// Numbers the writes of a shard consecutively. The first write of a process has 1.
    pub ticket: u64,
    /// Whether this write and all before it must be synced before `ShardInput::Stored`.
    pub sync: bool,
    /// The key, of at most `durable::STORE_KEY_BYTES_MAX` bytes.
    pub key: &'a [u8],
    /// The new value; `None`: the key is removed.
    pub value: Option<&'a [u8]>,
}

/// The state of the link to a peer's shard. It tells a slow transfer from a silent peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkActivity {
    /// Rises with each packet from the peer, also with one that only acknowledges bytes.
    pub received: u64,
    /// The time since the last bytes of a bulk value from the peer, or of a backlog of shorter frames.
    pub bulk_silence: Duration,
    /// The round trip of a packet. It leaves out the wait in the send queue.
    pub round_trip: Duration,
}

/// Effects of a shard.
pub trait ShardOutbox {
    /// Sends a message of the data plane to a peer's shard.
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>);

    /// As `send`, for the copy of a new write to one of its owners. `end_copies` follows the last one.
    fn send_copy(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        self.send(to, message);
    }

    /// The reply waits for any `needed` of the copies since the last call. The driver may hold the others back for
    /// about a millisecond, so that they share a packet with later ones. Messages to one peer keep their order.
    fn end_copies(&mut self, _needed: u8) {}

    /// No caller waits for the last message to this peer. The driver may hold it back like a spare copy.
    fn may_hold_last(&mut self, _to: PeerShard) {}

    /// Whether half of the queue for this peer is taken. A full queue drops messages.
    fn is_congested(&mut self, _to: PeerShard) -> bool {
        false
    }

    /// The state of the link to this peer; `None` without one.
    fn activity(&mut self, _to: PeerShard) -> Option<LinkActivity> {
        None
    }

    /// Replies to a caller. Each caller gets exactly one reply.
    fn reply(&mut self, caller: Caller, reply: &Reply<'_>);

    /// Reports the shard's progress. The driver passes it to the control plane as `NodeInput::Report`.
    fn report(&mut self, report: ShardReport);

    /// Stores a change. The driver answers in order with `ShardInput::Stored` or `ShardInput::StoreFailed`. Never
    /// called without `ShardConfig.disk`.
    fn store(&mut self, write: &StoreWrite<'_>);

    /// Appends or loads a cold value. The driver answers with `ShardInput::Tier`. Never called before
    /// `Shard::open_tier`.
    fn tier(&mut self, _command: &TierCommand<'_>) {}

    /// Queues a step of setting refused values aside. Called only by `Shard::handle_timeout`, and never without
    /// `ShardConfig.disk`.
    fn set_aside(&mut self, _command: &AsideCommand<'_>) {}

    /// Starts the queued steps of `set_aside` without waiting for them, and returns their state.
    fn poll_set_aside(&mut self) -> AsideState {
        AsideState::Failed
    }

    /// Works with the links to other regions. Called only by `Shard::handle` and `Shard::handle_timeout`, and never
    /// for a client's request.
    fn region(&mut self, _command: &RegionCommand<'_>) {}
}

/// Why a node is passed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// Its peers wait much longer for it than for each other.
    Slow,
    /// It cannot reach some peers that are alive.
    HalfReachable,
}

/// A step that the mesh has taken without an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealingStep {
    /// The member was removed.
    Removed,
    /// The node of this name has replaced the member.
    Replaced(String),
    /// A layout change goes on without the member.
    Skipped,
}

/// An event for operators. The driver logs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeEvent {
    /// A member was heard of for the first time, or came back.
    MemberUp {
        /// The node.
        node: NodeId,
        /// Its name.
        name: String,
    },
    /// A member does not answer, or has stopped.
    MemberDown {
        /// The node.
        node: NodeId,
        /// Its name.
        name: String,
        /// Whether the member announced its stop.
        announced: bool,
    },
    /// Other owners now decide on this node's keys, for this reason. `None`: this node decides on them again.
    PassedOver(Option<Impairment>),
    /// A layout was adopted.
    LayoutAdopted {
        /// Its epoch.
        epoch: u64,
        /// How many members it has.
        members: usize,
    },
    /// A transition has ended: the layouts before this one are retired.
    LayoutRetired {
        /// The epoch of the retired layout.
        epoch: u64,
    },
    /// The node stopped or resumed coordinating.
    Fenced(Option<crate::view::Fence>),
    /// Other members reached this layout without this node's data, which is dropped.
    PassedBy {
        /// Its epoch.
        epoch: u64,
    },
    /// This node has taken a step of self-healing.
    Healed {
        /// The member that is down.
        node: NodeId,
        /// Its name.
        name: String,
        /// The step.
        step: HealingStep,
    },
    /// Self-healing waits.
    HealingWaits {
        /// The reason, and the command that goes on.
        reason: String,
    },
    /// This node has handed back its entries after an absence.
    HandedBack {
        /// Values of namespaces without eviction that no owner has taken.
        refused: u64,
        /// Those of them that are in files.
        set_aside: u64,
        /// The node keeps its data, and waits for an operator.
        waits: bool,
    },
    /// Two processes run from copies of one data directory.
    Copied {
        /// Their node.
        node: NodeId,
        /// Its name.
        name: String,
    },
    /// The disk is older than the state that peers remember of this node: the restored data is dropped.
    RestoredTooOld {
        /// The reason, for the log.
        reason: String,
    },
    /// A node or its state was refused.
    Refused {
        /// The node and the reason, for the log.
        reason: String,
    },
    /// This node's role was removed, or its identity taken by a newer process: stop the process.
    MustStop {
        /// The reason, for the log.
        reason: String,
    },
}

/// Effects of the control plane.
pub trait NodeOutbox {
    /// Sends a gossip packet as a datagram to the shard 0 of a node at this address.
    fn gossip(&mut self, to: NodeId, address: SocketAddr, packet: &[u8]);

    /// Sends a control message to a node at this address.
    fn control(&mut self, to: NodeId, address: SocketAddr, message: &PeerControl);

    /// Opens a link to this address; the `Hello` from there comes back as an input.
    fn dial(&mut self, address: SocketAddr);

    /// Replies to a caller.
    fn reply(&mut self, caller: Caller, reply: &ControlReply);

    /// Hands a new snapshot to every shard of this node.
    fn publish(&mut self, view: Arc<View>);

    /// Stores an upper bound of the clock. The driver answers with `NodeInput::ClockStored`, at once if it has no disk.
    fn store_clock(&mut self, bound: Hlc);

    /// Atomically replaces the stored state with `bytes`, syncs it, and answers with `NodeInput::MetaStored(number)`.
    /// If several calls wait, the driver may store only the last. Never called without `NodeConfig.disk`.
    fn store_meta(&mut self, number: u64, bytes: &[u8]);

    /// From now on this process is the node of `hello`. The driver closes all links to nodes, which know it by its
    /// earlier id. Called at most once, and before any view has a layout.
    fn resume(&mut self, hello: NodeHello);

    /// Reports an event for the log.
    fn event(&mut self, event: NodeEvent);
}
