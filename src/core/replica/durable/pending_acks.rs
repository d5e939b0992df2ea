//! Votes that wait for the disk. In a durable namespace a replica answers `Applied` only after the entry is stored.
//!
//! A pending vote has a recipient, a response, and the ticket that must be stored first. Tickets rise, so the votes are
//! due in order. The queue holds as many votes as there can be requests in flight, and further votes are refused. The
//! coordinator enforces the deadline.
//!
//! `Superseded` waits too. Its recipient may drop an older version that is stored elsewhere, so the newer one must
//! survive a crash of this process.

use crate::id::{NamespaceId, PartitionId};
use crate::limits::IN_FLIGHT_PER_SHARD;
use crate::origin::{OperationId, PeerShard};
use crate::wire::peer::{ReplicaState, Replicated};
use std::collections::VecDeque;

/// A vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    /// This node's own vote, for a write that it coordinates.
    Own(OperationId),
    /// A vote for a peer, with the id of its request.
    Peer { to: PeerShard, id: u64, outcome: Replicated },
}

/// A waiting vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingAck {
    pub(crate) namespace: NamespaceId,
    pub(crate) partition: PartitionId,
    /// The state of the copy when it took the write.
    pub(crate) state: ReplicaState,
    pub(crate) vote: Vote,
}

/// The votes that wait.
#[derive(Debug, Default)]
pub(super) struct PendingAcks {
    parked: VecDeque<(u64, PendingAck)>,
}

impl PendingAcks {
    /// Whether the queue is full.
    pub(super) fn is_full(&self) -> bool {
        self.parked.len() >= IN_FLIGHT_PER_SHARD
    }

    /// Waits until `ticket` is stored.
    pub(super) fn park(&mut self, ticket: u64, parked: PendingAck) {
        self.parked.push_back((ticket, parked));
    }

    /// The next vote with a stored ticket.
    pub(super) fn pop(&mut self, stored: u64) -> Option<PendingAck> {
        self.parked.front().filter(|(ticket, _)| *ticket <= stored)?;
        self.parked.pop_front().map(|(_, parked)| parked)
    }

    /// Takes the votes that wait for this ticket or a later one.
    pub(super) fn take_from(&mut self, from: u64) -> Vec<PendingAck> {
        let at = self.parked.partition_point(|(ticket, _)| *ticket < from);
        self.parked.drain(at..).map(|(_, parked)| parked).collect()
    }

    /// Takes the votes that `which` selects.
    pub(super) fn take(&mut self, which: impl Fn(&PendingAck) -> bool) -> Vec<PendingAck> {
        if !self.parked.iter().any(|(_, it)| which(it)) {
            return Vec::new();
        }
        let (taken, left) = std::mem::take(&mut self.parked).into_iter().partition(|(_, it)| which(it));
        self.parked = left;
        let taken: VecDeque<(u64, PendingAck)> = taken;
        taken.into_iter().map(|(_, parked)| parked).collect()
    }

    /// Bytes held.
    pub(super) fn bytes(&self) -> u64 {
        (self.parked.len() * size_of::<(u64, PendingAck)>()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parked(partition: u16) -> PendingAck {
        let vote = Vote::Own(OperationId(u64::from(partition)));
        PendingAck { namespace: NamespaceId(1), partition: PartitionId(partition), state: ReplicaState::Ready, vote }
    }

    #[test]
    fn votes_leave_in_the_order_of_their_tickets_and_not_before_them() {
        let mut votes = PendingAcks::default();
        for (ticket, partition) in [(3, 1), (3, 2), (5, 3), (8, 4)] {
            votes.park(ticket, parked(partition));
        }
        assert_eq!(votes.pop(2), None);
        assert_eq!((votes.pop(4), votes.pop(4), votes.pop(4)), (Some(parked(1)), Some(parked(2)), None));
        assert_eq!(votes.take_from(6), [parked(4)]);
        assert_eq!(votes.take(|it| it.partition == PartitionId(3)), [parked(3)]);
        assert_eq!(votes.bytes(), 0);
    }
}
