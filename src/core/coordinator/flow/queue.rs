//! The writes that wait for a send window, as their frames. They have no version yet, so a refusal changes nothing.
//!
//! Invariants:
//! - The writes of one key leave in their order of arrival.
//! - No write takes a window that an earlier one waits for. Forwarded writes count as earlier than all others, because
//!   their values have crossed a link already.

use crate::context::send_windows::WindowKind;
use crate::id::{KeyHash, NodeId};
use crate::limits::COPIES_MAX;
use crate::origin::{Origin, PeerShard};
use crate::time::Mono;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The memory of a waiting write beside its frame.
const WRITE_BYTES: u64 = 512;
/// One search passes at most so many writes that must go on waiting. They have claimed most windows by then.
const BLOCKED_MAX: usize = 16;

/// The windows that a write needs.
#[derive(Clone, Debug)]
pub(super) struct Targets {
    pub(super) kind: WindowKind,
    pub(super) peers: SmallVec<PeerShard, { COPIES_MAX / 2 }>,
    /// W can be had without so many of the peers.
    pub(super) spare: usize,
}

/// A write that waits.
#[derive(Debug)]
pub(super) struct QueuedWrite {
    pub(super) origin: Origin,
    pub(super) hash: KeyHash,
    pub(super) frame: Box<[u8]>,
    pub(super) targets: Targets,
    pub(super) arrived: Mono,
    /// It is refused at this time.
    pub(super) until: Mono,
    /// The deadline of its request.
    pub(super) limit: Mono,
}

/// The place of a write: its kind of window, whether it comes from a client, and its number.
type Rank = (WindowKind, bool, u64);

/// The state of a search for the writes that may leave.
#[derive(Debug)]
pub(super) struct Search {
    after: Rank,
    blocked: usize,
    claimed: SmallVec<NodeId, COPIES_MAX>,
}

impl Search {
    /// A search among the writes for one kind of window.
    pub(super) fn new(kind: WindowKind) -> Self {
        Self { after: (kind, false, 0), blocked: 0, claimed: SmallVec::new() }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct SendQueue {
    writes: BTreeMap<Rank, QueuedWrite>,
    keys: BTreeSet<(KeyHash, u64)>,
    limits: BTreeSet<(Mono, Rank)>,
    arrivals: u64,
    bytes: u64,
}

impl SendQueue {
    /// The memory of a write with a frame of this length.
    pub(super) fn cost(frame_bytes: usize) -> u64 {
        WRITE_BYTES + frame_bytes as u64
    }

    #[inline]
    pub(in crate::coordinator) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a write of this key waits.
    pub(super) fn has_key(&self, hash: KeyHash) -> bool {
        self.first_of(hash).is_some()
    }

    fn first_of(&self, hash: KeyHash) -> Option<u64> {
        self.keys.range((hash, 0)..=(hash, u64::MAX)).next().map(|(_, number)| *number)
    }

    /// Whether a write waits for a window of this kind.
    pub(super) fn has_kind(&self, kind: WindowKind) -> bool {
        self.writes.range((kind, false, 0)..=(kind, true, u64::MAX)).next().is_some()
    }

    pub(super) fn push(&mut self, write: QueuedWrite) {
        self.arrivals += 1;
        let rank = (write.targets.kind, !matches!(write.origin, Origin::Peer { .. }), self.arrivals);
        self.bytes += Self::cost(write.frame.len());
        self.keys.insert((write.hash, rank.2));
        self.limits.insert((write.until, rank));
        self.writes.insert(rank, write);
    }

    fn take(&mut self, rank: Rank) -> Option<QueuedWrite> {
        let write = self.writes.remove(&rank)?;
        self.bytes -= Self::cost(write.frame.len());
        self.keys.remove(&(write.hash, rank.2));
        self.limits.remove(&(write.until, rank));
        Some(write)
    }

    /// Takes the next write that may leave. `awaited` names the nodes whose windows a write must find open.
    pub(super) fn take_ready(
        &mut self,
        search: &mut Search,
        awaited: impl Fn(&Targets) -> SmallVec<NodeId, COPIES_MAX>,
        is_open: impl Fn(NodeId, WindowKind) -> bool,
    ) -> Option<QueuedWrite> {
        let (kind, mut ready) = (search.after.0, None);
        let rest = self.writes.range((Bound::Excluded(search.after), Bound::Included((kind, true, u64::MAX))));
        for (rank, write) in rest.take(BLOCKED_MAX.saturating_sub(search.blocked)) {
            search.after = *rank;
            let peers = &write.targets.peers;
            let is_behind = !peers.is_empty() && peers.iter().all(|peer| search.claimed.contains(&peer.node));
            if !is_behind && self.first_of(write.hash) == Some(rank.2) {
                let mut nodes = awaited(&write.targets);
                if nodes.iter().all(|node| is_open(*node, kind) && !search.claimed.contains(node)) {
                    ready = Some(*rank);
                    break;
                }
                nodes.retain(|node| !search.claimed.contains(node));
                search.claimed.extend(nodes);
            }
            search.blocked += 1;
        }
        self.take(ready?)
    }

    /// When the first write has waited its longest time.
    #[inline]
    pub(in crate::coordinator) fn next_due(&self) -> Option<Mono> {
        self.limits.first().map(|(until, _)| *until)
    }

    /// Takes a write that has waited its longest time.
    pub(super) fn take_overdue(&mut self, now: Mono) -> Option<QueuedWrite> {
        let (_, rank) = *self.limits.first().filter(|(until, _)| *until <= now)?;
        self.take(rank)
    }

    /// A client's link has closed. Its writes still run, without a reply.
    pub(in crate::coordinator) fn on_caller_lost(&mut self, link: u64) {
        let is_lost = |write: &&mut QueuedWrite| write.origin.is_of_link(link);
        self.writes.values_mut().filter(is_lost).for_each(|write| write.origin = Origin::Nobody);
    }
}
