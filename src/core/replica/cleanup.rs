//! The void trees that wait to be dropped, one partition at a time (`transfer::cleanup`).

use crate::{id::PartitionId, storage::LowTrees, time::Mono};
use std::{collections::BTreeMap, time::Duration};

/// Between two partitions.
const PAUSE: Duration = Duration::from_millis(1);
/// Between two checks for requests that may still need the trees.
const REQUESTS_PAUSE: Duration = Duration::from_millis(20);

/// Trees that wait to be dropped.
#[derive(Debug, Default)]
pub(super) struct PendingCleanup {
    /// For each partition, the trees of up to this many copies.
    partitions: BTreeMap<PartitionId, u8>,
    next_at: Mono,
    /// When trees were last added, until the requests of that time have ended.
    added_at: Option<Mono>,
}

impl PendingCleanup {
    /// When the next partition is due.
    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        (!self.partitions.is_empty()).then_some(self.next_at)
    }

    /// Whether a tree waits to be dropped, so that its entries are void.
    pub(super) fn holds(&self, (partition, copies): (PartitionId, u8)) -> bool {
        self.partitions.get(&partition).is_some_and(|leaving| copies <= *leaving)
    }

    /// Queues trees to be dropped one partition at a time.
    pub(super) fn add(&mut self, now: Mono, trees: Vec<LowTrees>) {
        self.next_at = self.next_at.max(now);
        if !trees.is_empty() {
            self.added_at = Some(now);
        }
        for (partition, copies) in trees {
            let leaving = self.partitions.entry(partition).or_default();
            *leaving = copies.max(*leaving);
        }
    }

    /// The next partition, if it is due. None is while a request from before the last `add` is in flight: a write makes
    /// its hints of the local copy when it ends.
    pub(super) fn due(&mut self, now: Mono, has_request_since: impl FnOnce(Mono) -> bool) -> Option<LowTrees> {
        if self.next_at > now {
            return None;
        }
        if self.added_at.is_some_and(has_request_since) {
            self.next_at = now + REQUESTS_PAUSE;
            return None;
        }
        (self.next_at, self.added_at) = (now + PAUSE, None);
        self.partitions.pop_first()
    }

    /// Removes and returns the trees that `which` accepts, ahead of their turn.
    pub(super) fn take(&mut self, which: impl Fn(LowTrees) -> bool) -> Vec<LowTrees> {
        self.partitions.extract_if(.., |partition, copies| which((*partition, *copies))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::PartitionId;
    use crate::storage::ALL_COPIES;
    use crate::time::Mono;

    #[test]
    fn partitions_go_one_at_a_time_and_what_is_assigned_again_goes_first() {
        let millis = |count: u64| Mono(count * 1_000_000);
        let mut leaving = PendingCleanup::default();
        assert_eq!((leaving.poll_timeout(), leaving.due(millis(5), |_| false)), (None, None));
        let trees = |partition, copies| (PartitionId(partition), copies);
        leaving.add(millis(7), (0..4).map(|partition| trees(partition, 2)).collect());
        leaving.add(millis(7), vec![trees(1, ALL_COPIES), trees(3, 1)]);
        assert_eq!(leaving.poll_timeout(), Some(millis(7)));
        assert_eq!([1, 2, 3].map(|copies| leaving.holds(trees(0, copies))), [true, true, false]);
        assert_eq!(leaving.due(millis(7), |_| false), Some(trees(0, 2)));
        assert_eq!((leaving.due(millis(7), |_| false), leaving.poll_timeout()), (None, Some(millis(8))));
        assert_eq!(leaving.take(|it| it.0.0 == 2), [trees(2, 2)]);
        assert_eq!(
            (leaving.due(millis(8), |_| false), leaving.due(millis(9), |_| false)),
            (Some(trees(1, ALL_COPIES)), Some(trees(3, 2)))
        );
        assert_eq!(leaving.poll_timeout(), None);
    }
}
