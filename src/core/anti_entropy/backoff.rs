//! Backoff for anti-entropy: skips trees and repairs for a while after they achieved nothing.
//!
//! - **Unchanged roots.** After a comparison, a tree is not compared with the same peer again while both roots stay
//!   equal to the compared ones.
//! - **Backoff of a tree.** In full caches the roots change with every eviction, and owners evict different entries. So
//!   a tree is also skipped after a comparison that found only entries which one side may have evicted. The backoff
//!   doubles each time. It ends when an owner may have missed a write: a peer was lost or returned, a write has no
//!   hint, or a repair was applied.
//! - **Pauses.** A shard with full memory or a full disk rejects repairs. It then requests no entries of that
//!   namespace, and its peers send it none. The pause doubles as long as it rejects them.
//!
//! A syncing copy must become ready, so only pauses apply to it.
//!
//! Invariant: the first backoff is shorter than a round. So after any event a tree is compared at least twice before it
//! is skipped.

use super::MEMO_BYTES;
use crate::id::{NamespaceId, NodeId, PartitionId};
use crate::limits;
use crate::merkle::TreeName;
use crate::origin::PeerShard;
use crate::time::Mono;
use crate::wire::peer::{Refusal, Replicated};
use std::collections::BTreeMap;
use std::time::Duration;

/// The first backoff of a tree.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// The longest backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);
/// The first pause after a refused repair.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The longest pause. A shard that has free memory again waits at most this long for its entries.
const PAUSE_MAX: Duration = Duration::from_secs(900);
/// Bytes of a pause.
pub(crate) const PAUSE_BYTES: u64 = 64;

/// The result of a comparison that left differences.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TreeBackoff {
    /// The roots of both sides.
    pub(super) roots: (u64, u64),
    /// While the roots are these, the tree is not compared before this.
    pub(super) again_at: Mono,
    /// Whatever the roots are, the tree is not compared before this.
    skip_until: Mono,
    /// The length of that backoff.
    delay: Duration,
    /// The backoff is due to a pause, so it applies to syncing copies, too.
    is_paused: bool,
}

/// The differences that a comparison found in a tree.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiffSummary {
    /// Some entries differ because one side may have evicted them.
    pub(super) left: bool,
    /// Some entries could be repaired.
    pub(super) repaired: bool,
    /// This shard or the peer rejects some repairs until this time.
    paused_until: Option<Mono>,
}

impl DiffSummary {
    /// Records the end of a pause, if there is one. Returns whether there is.
    pub(super) fn pauses(&mut self, until: Option<Mono>) -> bool {
        self.paused_until = self.paused_until.max(until);
        until.is_some()
    }

    /// Adds the differences of another range of the tree.
    pub(super) fn add(&mut self, other: &Self) {
        self.left |= other.left;
        self.repaired |= other.repaired;
        self.paused_until = self.paused_until.max(other.paused_until);
    }
}

/// How a comparison of a tree ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct ComparisonEnd {
    /// The compared roots, if this side's is still the same, and when to compare them again.
    pub(super) result: Option<((u64, u64), Mono)>,
    pub(super) found: DiffSummary,
}

#[derive(Clone, Copy, Debug, Default)]
struct Pause {
    until: Mono,
    length: Duration,
}

/// Pauses after refused repairs.
#[derive(Debug)]
struct Pauses<K>(BTreeMap<K, Pause>);

impl<K: Ord> Pauses<K> {
    /// The end of the pause, if there is one.
    fn until(&self, key: &K, now: Mono) -> Option<Mono> {
        self.0.get(key).map(|pause| pause.until).filter(|until| now < *until)
    }

    /// A repair was answered. Answers during a pause belong to repairs from before it.
    fn on_answer(&mut self, key: K, refused: bool, now: Mono) {
        if self.until(&key, now).is_some() {
            return;
        }
        if refused {
            let pause = self.0.entry(key).or_default();
            pause.length = (pause.length * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            pause.until = now + pause.length;
        } else if !self.0.is_empty() {
            self.0.remove(&key);
        }
    }
}

/// All backoffs and pauses of a shard.
#[derive(Debug)]
pub(super) struct RepairBackoff {
    trees: BTreeMap<(TreeName, NodeId), TreeBackoff>,
    /// Peers that refuse repairs.
    peers: Pauses<PeerShard>,
    /// Namespaces for which this shard refuses repairs.
    namespaces: Pauses<NamespaceId>,
}

impl Default for RepairBackoff {
    fn default() -> Self {
        Self { trees: BTreeMap::new(), peers: Pauses(BTreeMap::new()), namespaces: Pauses(BTreeMap::new()) }
    }
}

impl RepairBackoff {
    pub(super) fn bytes(&self) -> u64 {
        let pauses = self.peers.0.len() + self.namespaces.0.len();
        MEMO_BYTES * self.trees.len() as u64 + PAUSE_BYTES * pauses as u64
    }

    /// Discards the results of earlier comparisons.
    pub(super) fn forget(&mut self) {
        self.trees.clear();
    }

    /// Whether this round skips a tree that differs.
    pub(super) fn skips(&self, tree: TreeName, peer: NodeId, roots: (u64, u64), syncs: bool, now: Mono) -> bool {
        self.trees.get(&(tree, peer)).is_some_and(|state| {
            let backoff = now < state.skip_until;
            if syncs { backoff && state.is_paused } else { backoff || state.roots == roots && now < state.again_at }
        })
    }

    /// The copies are equal.
    pub(super) fn on_equal(&mut self, tree: TreeName, peer: NodeId) {
        self.trees.remove(&(tree, peer));
    }

    /// A comparison of a tree has ended. At most `most` results are kept.
    pub(super) fn on_end(&mut self, tree: TreeName, peer: NodeId, ending: &ComparisonEnd, most: usize, now: Mono) {
        let before = self.trees.remove(&(tree, peer)).unwrap_or_default();
        let ComparisonEnd { result, found: DiffSummary { left, repaired, paused_until } } = *ending;
        let was_futile = left && !repaired;
        if result.is_none() && !was_futile && paused_until.is_none() {
            return;
        }
        if self.trees.len() >= most {
            self.trees.pop_first();
        }
        let delay = if was_futile { (before.delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) } else { Duration::ZERO };
        let (roots, again_at) = result.unwrap_or_default();
        let state = TreeBackoff {
            roots,
            again_at,
            skip_until: paused_until.unwrap_or(now + delay),
            delay,
            is_paused: paused_until.is_some(),
        };
        self.trees.insert((tree, peer), state);
    }

    /// A ghost in the tree has its value again, so it can repair peers. Discards the tree's results for all peers.
    pub(super) fn on_filled(&mut self, tree: TreeName) {
        self.trees.extract_if((tree, NodeId(0))..=(tree, NodeId(u128::MAX)), |_, _| true).for_each(drop);
    }

    /// Ends the backoff of `partition`, because an owner may have missed a write. With `spares_pauses`, backoffs due to
    /// a pause continue, because the owner has no memory for that write.
    pub(super) fn end_in(&mut self, partition: PartitionId, spares_pauses: bool) {
        for copies in 1..=u8::try_from(limits::COPIES_MAX).expect("a few") {
            let tree = (copies, partition);
            for state in self.trees.range_mut((tree, NodeId(0))..=(tree, NodeId(u128::MAX))) {
                let until = state.1.skip_until;
                end(state.1);
                if spares_pauses && state.1.is_paused {
                    state.1.skip_until = until;
                }
            }
        }
    }

    /// Ends all backoffs, because owners may have missed writes anywhere. A peer that returned may have free memory.
    pub(super) fn end_all(&mut self) {
        self.trees.values_mut().for_each(end);
        self.peers.0.clear();
    }

    /// Until when `peer` gets no repairs that it did not request.
    pub(super) fn peer_pauses(&self, peer: PeerShard, now: Mono) -> Option<Mono> {
        self.peers.until(&peer, now)
    }

    /// Until when this shard requests no entries of a namespace.
    pub(super) fn namespace_pauses(&self, namespace: NamespaceId, now: Mono) -> Option<Mono> {
        self.namespaces.until(&namespace, now)
    }

    /// A peer answered a repair.
    pub(super) fn on_answer(&mut self, peer: PeerShard, outcome: &Replicated, now: Mono) {
        self.peers.on_answer(peer, is_full(outcome), now);
    }

    /// This shard answered a repair.
    pub(super) fn on_answered(&mut self, namespace: NamespaceId, outcome: &Replicated, now: Mono) {
        self.namespaces.on_answer(namespace, is_full(outcome), now);
    }
}

fn end(state: &mut TreeBackoff) {
    (state.skip_until, state.delay) = (Mono::default(), Duration::ZERO);
}

/// Whether a repair was rejected because memory or disk is full.
pub(crate) fn is_full(outcome: &Replicated) -> bool {
    matches!(outcome, Replicated::Refused(Refusal::OutOfMemory | Refusal::NotStored))
}

const _: () = assert!(BACKOFF_MIN.as_millis() < limits::EXCHANGE_EVERY.as_millis() * 4 / 5, "see the file's invariant");

#[cfg(test)]
mod tests {
    use super::*;

    const TREE: TreeName = (3, PartitionId(7));
    const PEER: NodeId = NodeId(2);
    const VAIN: ComparisonEnd =
        ComparisonEnd { result: None, found: DiffSummary { left: true, repaired: false, paused_until: None } };

    fn at(seconds: u64) -> Mono {
        Mono::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn each_vain_comparison_doubles_the_rest_and_any_event_ends_it() {
        let mut backoff = RepairBackoff::default();
        let (mut now, mut compared) = (0, Vec::new());
        while now < 4 * 3_600 {
            if !backoff.skips(TREE, PEER, (now, 1), false, at(now)) {
                compared.push(now);
                backoff.on_end(TREE, PEER, &VAIN, 8, at(now));
            }
            now += 10;
        }
        assert_eq!(compared[..6], [0, 10, 20, 40, 80, 160]);
        assert!(compared.len() < 16, "{compared:?}");
        assert!(!backoff.skips(TREE, PEER, (1, 1), true, at(now)), "a syncing copy does not wait");
        for event in [|backoff: &mut RepairBackoff| backoff.end_in(TREE.1, false), RepairBackoff::end_all] {
            (0..3).for_each(|_| backoff.on_end(TREE, PEER, &VAIN, 8, at(now)));
            assert!(backoff.skips(TREE, PEER, (1, 1), false, at(now + 10)));
            event(&mut backoff);
            assert!(!backoff.skips(TREE, PEER, (1, 1), false, at(now)));
        }
    }

    #[test]
    fn a_value_that_an_owner_has_no_room_for_ends_rests_and_no_pauses() {
        let paused =
            ComparisonEnd { result: None, found: DiffSummary { paused_until: Some(at(60)), ..DiffSummary::default() } };
        for (ending, rests_on) in [(VAIN, false), (paused, true)] {
            let mut backoff = RepairBackoff::default();
            backoff.on_end(TREE, PEER, &ending, 8, at(0));
            backoff.end_in(TREE.1, true);
            assert_eq!(backoff.skips(TREE, PEER, (1, 1), false, at(1)), rests_on);
            assert!(!backoff.skips(TREE, PEER, (1, 1), false, at(60)));
            backoff.end_in(TREE.1, false);
            assert!(!backoff.skips(TREE, PEER, (1, 1), false, at(1)), "any other write ends both");
        }
    }

    #[test]
    fn a_result_holds_for_its_roots_alone_and_until_a_ghost_is_filled() {
        let mut backoff = RepairBackoff::default();
        let ending = ComparisonEnd { result: Some(((1, 2), at(60))), found: DiffSummary::default() };
        backoff.on_end(TREE, PEER, &ending, 8, at(0));
        assert!(backoff.skips(TREE, PEER, (1, 2), false, at(59)));
        assert!(!backoff.skips(TREE, PEER, (1, 2), false, at(60)));
        assert!(!backoff.skips(TREE, PEER, (1, 3), false, at(59)));
        assert!(!backoff.skips(TREE, NodeId(3), (1, 2), false, at(59)));
        backoff.on_filled((TREE.0, PartitionId(8)));
        assert!(backoff.skips(TREE, PEER, (1, 2), false, at(59)), "in another tree");
        backoff.on_filled(TREE);
        assert!(!backoff.skips(TREE, PEER, (1, 2), false, at(59)));
    }

    #[test]
    fn pauses_double_while_a_shard_refuses_and_end_when_it_accepts() {
        let mut backoff = RepairBackoff::default();
        let (peer, full) = (PeerShard { node: PEER, shard: 0 }, Replicated::Refused(Refusal::OutOfMemory));
        backoff.on_answer(peer, &full, at(0));
        backoff.on_answer(peer, &full, at(1));
        backoff.on_answer(peer, &Replicated::Applied, at(2));
        assert_eq!(backoff.peer_pauses(peer, at(3)), Some(at(10)), "sent before the pause");
        assert_eq!(backoff.peer_pauses(peer, at(10)), None);
        backoff.on_answer(peer, &full, at(10));
        assert_eq!(backoff.peer_pauses(peer, at(11)), Some(at(30)));
        backoff.on_answer(peer, &Replicated::Applied, at(30));
        backoff.on_answer(peer, &full, at(31));
        assert_eq!(backoff.peer_pauses(peer, at(32)), Some(at(41)));
    }
}
