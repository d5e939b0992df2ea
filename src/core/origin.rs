//! The senders of requests, and the ids by which replies find them.

use crate::id::{KeyHash, NodeId};
use crate::time::Mono;

/// The maximum number of times that a request is forwarded. The second and third hops come from nodes that cannot serve
/// it.
const HOPS_MAX: u8 = 3;

/// The caller, as the driver names it. The core only returns it with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller {
    /// The driver's name of the link.
    pub link: u64,
    /// The request's number on it.
    pub id: u64,
}

/// One shard of one node: where peer messages go, and where they come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerShard {
    /// The node.
    pub node: NodeId,
    /// Its shard.
    pub shard: u16,
}

/// Identifies a request in flight at this shard, also on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OperationId(pub(crate) u64);

/// The recipient of a request's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of this node.
    Caller(Caller),
    /// A node that forwarded the request.
    Peer {
        shard: PeerShard,
        /// That node's id for the request.
        id: u64,
        /// The number of hops so far.
        hops: u8,
        /// The client runs in that node's process, so it has links of its own to all nodes.
        embedded: bool,
    },
    /// A client of this node, whose edit this node has started again. An earlier attempt may have been applied.
    Retry {
        caller: Caller,
        /// The retries so far, with this one.
        count: u8,
    },
    /// The edits or the part with this hash, whose committed effect the request writes.
    Turn(KeyHash),
    /// The request has been answered, or its caller is gone.
    Nobody,
}

impl Origin {
    /// Whether a node that cannot serve a request of this origin may forward it.
    pub(crate) fn may_be_forwarded(self) -> bool {
        match self {
            Self::Caller(_) | Self::Retry { .. } => true,
            Self::Peer { hops, .. } => hops < HOPS_MAX,
            Self::Turn(_) | Self::Nobody => false,
        }
    }

    /// Whether it is a client of this node.
    pub(crate) fn is_local(self) -> bool {
        matches!(self, Self::Caller(_) | Self::Retry { .. })
    }

    /// Whether it is a client on this link.
    pub(crate) fn is_of_link(self, link: u64) -> bool {
        matches!(self, Self::Caller(caller) | Self::Retry { caller, .. } if caller.link == link)
    }
}

/// The sender of a waiting frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// The frame is a request that this shard coordinates, until the deadline.
    Client(Origin, Mono),
    /// The frame is a message of another coordinator.
    Peer(PeerShard),
}

/// The request id of every repair of anti-entropy. No request waits for its response.
pub(crate) const REPAIR_ID: u64 = 0;

/// The ids of the other replications that no request waits for: hints and read repairs.
#[derive(Debug)]
pub(crate) struct BackgroundIds {
    last: u64,
}

impl BackgroundIds {
    /// The highest bit marks them. Request ids have 63 bits.
    const MARK: u64 = 1 << 63;

    /// `process` is a random number, so that ids differ from those of earlier processes.
    pub(crate) fn new(process: u64) -> Self {
        Self { last: process >> 2 }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.last = self.last.wrapping_add(1);
        Self::MARK | self.last
    }

    /// Whether `id` came from `next`, of this or another process.
    #[inline]
    pub(crate) fn contains(id: u64) -> bool {
        id & Self::MARK != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_hints_are_no_ids_of_requests() {
        let mut ids = BackgroundIds::new(u64::MAX);
        let first = ids.next();
        assert!(BackgroundIds::contains(first) && ids.next() != first);
        assert!(!BackgroundIds::contains(u64::MAX >> 1));
    }
}
