//! Finds out that this node holds up a transition, because its memory or its disk is full (control/healing/README.md,
//! "A stalled transition").
//!
//! A node has *stalled* once it has failed to store data for `STALLED_AFTER`, and completed no partition in that time.
//! A node that only waits for other members has not stalled.

use crate::{
    ring::{LayoutName, Stage},
    time::Mono,
};
use std::time::Duration;

const STALLED_AFTER: Duration = Duration::from_secs(15);
/// A transfer into a full node tries again within this time.
const RETRIED_WITHIN: Duration = Duration::from_secs(10);

/// How far this node has come in a transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The newest layout.
    pub layout: LayoutName,
    /// The node's stage, which is below `Synced`.
    pub stage: Option<Stage>,
    /// The partitions that it lacks.
    pub missing: u32,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Stall {
    position: Option<Position>,
    refusals: u64,
    /// The first and the last of the failures at this position.
    failed: Option<(Mono, Mono)>,
}

impl Stall {
    /// Takes the state at a tick. `position` is `None` if no transition waits for this node's data. `refusals` counts
    /// the writes that memory or disk have refused. `awaits_disk`: the disk lacks the state that the next stage needs.
    pub fn observe(&mut self, position: Option<Position>, refusals: u64, awaits_disk: bool, now: Mono) {
        let fails = position.is_some() && (awaits_disk || refusals > self.refusals);
        let failed = self.failed.filter(|(_, last)| position == self.position && now.since(*last) < RETRIED_WITHIN);
        let failed = if fails { Some((failed.map_or(now, |(first, _)| first), now)) } else { failed };
        *self = Self { position, refusals, failed };
    }

    /// How long the node has failed. `None`: it has not stalled.
    pub fn duration(&self) -> Option<Duration> {
        self.failed.map(|(first, last)| last.since(first)).filter(|time| *time >= STALLED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a node has stalled after 30 ticks. `state` gives the missing partitions and the refusals at a second.
    fn stalls(state: impl Fn(u32) -> (u32, u32)) -> bool {
        let mut stall = Stall::default();
        for second in 0..30 {
            let (missing, refusals) = state(second);
            let position = Position { layout: LayoutName { epoch: 2, hash: 1 }, stage: Some(Stage::Acked), missing };
            stall.observe(Some(position), refusals.into(), false, Mono(0) + Duration::from_secs(second.into()));
        }
        stall.duration().is_some()
    }

    #[test]
    fn only_lasting_refusals_without_progress_are_a_stall() {
        assert!(stalls(|second| (9, second / 5)));
        assert!(!stalls(|_| (9, 0)), "it waits for a source");
        assert!(!stalls(|second| (9 - second / 10, second)), "it is slow");
        assert!(!stalls(|second| (9, second.min(17))), "it has free memory again");
    }
}
