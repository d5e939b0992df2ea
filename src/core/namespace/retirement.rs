//! The retirement of a flush timestamp: a mergeable state in the record of a namespace (region_links/README.md, "Local
//! flushes").
//!
//! A flush timestamp rejects every older version, also those of a region that the flush never applied to. So a mesh
//! *retires* the timestamp once it holds nothing that was flushed. That takes two steps, and every member acks each.
//!
//! Invariant: the timestamp applies until all members have acked `Stage::Sweep`. Older versions are imported only after
//! all have acked `Stage::Lower`.

use crate::{id::NodeId, value::Hlc};
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, collections::BTreeMap};

/// How far a retirement has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// Members drop the flushed entries from memory and disk.
    Sweep,
    /// Members stop applying the timestamp, and remove it from typed values.
    Lower,
    /// Older versions may be imported.
    #[default]
    Done,
}

/// One stage of one retirement. A later step is larger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Step {
    number: u64,
    /// The flush timestamp that retires.
    pub mark: Hlc,
    /// The stage.
    pub stage: Stage,
}

/// See the module. All timestamps only rise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirement {
    /// Flush timestamps up to this one no longer apply, except `late`.
    pub(crate) retired: Hlc,
    /// The newest retired flush that had crossed a link. Heartbeats still carry it, and it is not adopted again.
    pub(crate) crossed: Hlc,
    /// Another region's flush that arrived after a larger timestamp had retired. It applies while above `crossed`.
    pub(super) late: Hlc,
    /// A message with a clock below this reading may carry flushed entries.
    pub(crate) swept_at: Hlc,
    /// When the last retirement was done. It serves as a request for a full sync.
    pub(crate) done_at: Hlc,
    step: Step,
    /// The value of `crossed` after this retirement.
    next_crossed: Hlc,
    /// The members that have completed `step`, with their clocks at that time.
    acks: BTreeMap<NodeId, Hlc>,
}

impl Retirement {
    pub(super) fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// The flush timestamp that applies, if `newest` is the largest one of this mesh. Zero means none.
    pub(super) fn active(&self, newest: Hlc) -> Hlc {
        match newest > self.retired {
            true => newest,
            false if self.late > self.crossed => self.late,
            false => Hlc::default(),
        }
    }

    /// The step that the members are working on.
    pub fn running(&self) -> Option<Step> {
        Some(self.step).filter(|step| step.stage != Stage::Done)
    }

    /// The clock of a member when it completed the running step.
    pub(crate) fn ack_of(&self, node: NodeId) -> Option<Hlc> {
        self.acks.get(&node).copied()
    }

    /// Begins to retire the active timestamp `mark`, unless a retirement is running. `crossed` is the newest flush that
    /// other regions share. Returns whether anything changed.
    pub(super) fn begin(&mut self, mark: Hlc, crossed: Hlc) -> bool {
        let begins = self.running().is_none();
        if begins {
            self.enter(Step { number: self.step.number + 1, mark, stage: Stage::Sweep });
            self.next_crossed = self.next_crossed.max(crossed).max(self.late);
        }
        begins
    }

    /// Records that a member has completed `step`. Returns whether that is new.
    pub(crate) fn ack(&mut self, step: Step, node: NodeId, at: Hlc) -> bool {
        let is_new = self.running() == Some(step) && !self.acks.contains_key(&node);
        self.acks.extend(is_new.then_some((node, at)));
        is_new
    }

    /// Ends the running step, which all members have completed by the clock reading `at`.
    pub(crate) fn advance(&mut self, at: Hlc) {
        let stage = match self.step.stage {
            Stage::Sweep => {
                self.retired = self.retired.max(self.step.mark);
                (self.crossed, self.swept_at) = (self.crossed.max(self.next_crossed), self.swept_at.max(at));
                Stage::Lower
            }
            Stage::Lower | Stage::Done => {
                self.done_at = self.done_at.next().max(at);
                Stage::Done
            }
        };
        self.enter(Step { stage, ..self.step });
    }

    fn enter(&mut self, step: Step) {
        self.step = step;
        self.acks.clear();
    }

    /// Merges `other`. Returns whether anything changed.
    pub(super) fn join(&mut self, other: &Self) -> bool {
        if self == other {
            return false;
        }
        let before = self.clone();
        for (ours, theirs) in [
            (&mut self.retired, other.retired),
            (&mut self.crossed, other.crossed),
            (&mut self.late, other.late),
            (&mut self.swept_at, other.swept_at),
            (&mut self.done_at, other.done_at),
            (&mut self.next_crossed, other.next_crossed),
        ] {
            *ours = theirs.max(*ours);
        }
        match other.step.cmp(&self.step) {
            Ordering::Greater => (self.step, self.acks) = (other.step, other.acks.clone()),
            Ordering::Equal => other.acks.iter().for_each(|(node, at)| {
                let known = self.acks.entry(*node).or_default();
                *known = (*at).max(*known);
            }),
            Ordering::Less => {}
        }
        *self != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_states_of_two_retirements_join_alike_in_any_order() {
        let mut state = Retirement::default();
        let mut states = vec![state.clone()];
        for mark in [Hlc(10), Hlc(20)] {
            assert!(state.begin(mark, Hlc(mark.0 - 10)) && !state.begin(mark, mark));
            while let Some(step) = state.running() {
                for node in [1, 2] {
                    let mut acked = state.clone();
                    assert!(acked.ack(step, NodeId(node), Hlc(30)) && !acked.ack(step, NodeId(node), Hlc(31)));
                    states.push(acked);
                }
                assert_eq!(state.active(mark), if step.stage == Stage::Sweep { mark } else { Hlc(0) });
                state.advance(Hlc(30));
                assert!(!state.ack(step, NodeId(3), Hlc(32)), "that step has ended");
                states.push(state.clone());
            }
        }
        let joined = |one: &Retirement, other: &Retirement| {
            let mut joined = one.clone();
            assert_eq!(joined.join(other), joined != *one);
            joined
        };
        for (a, b) in states.iter().flat_map(|a| states.iter().map(move |b| (a, b))) {
            assert_eq!(joined(a, b), joined(b, a));
            assert!(states.iter().all(|c| joined(&joined(a, b), c) == joined(a, &joined(b, c))));
        }
    }
}
