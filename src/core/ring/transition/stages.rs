//! The stage of each member of the active layouts, and its short form for peers that have the same layouts.

use super::Stage;
use crate::{id::NodeId, serde_bytes_vec};
use serde::{Deserialize, Serialize, Serializer};

/// A stage's number on the wire is its index here.
const CODES: [Option<Stage>; 4] = [None, Some(Stage::Acked), Some(Stage::Synced), Some(Stage::Settled)];

/// The sorted members, and the stage of each. It is encoded as a map of the members that have a stage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stages {
    members: Vec<NodeId>,
    stages: Vec<Option<Stage>>,
}

/// Stages by the members' indexes, in the shorter of two forms. It names the layouts that define those indexes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedStages(u64, Form);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Form {
    /// The most common code, and `index << 2 | code` for each member with another one.
    Sparse(u8, Vec<u16>),
    /// Two bits for each member, the lowest bits first.
    Dense(#[serde(with = "serde_bytes_vec")] Vec<u8>),
}

impl PackedStages {
    pub(super) fn is_for(&self, layouts: u64) -> bool {
        self.0 == layouts
    }

    /// Equal stages of equal layouts have equal digests.
    pub fn digest(&self) -> u64 {
        crate::ring::digest_of(self)
    }
}

impl Stages {
    pub(super) fn members(&self) -> &[NodeId] {
        &self.members
    }

    /// Replaces the members. A member that stays keeps its stage.
    pub(super) fn set_members(&mut self, members: impl Iterator<Item = NodeId>) {
        let mut members: Vec<NodeId> = members.collect();
        members.sort();
        members.dedup();
        if members != self.members {
            *self = Self { stages: members.iter().map(|node| self.of(*node)).collect(), members };
        }
    }

    pub(super) fn of(&self, node: NodeId) -> Option<Stage> {
        self.stages[self.members.binary_search(&node).ok()?]
    }

    /// The members that have not reached `stage`. It runs after every input, so it reads one byte for each member.
    pub(super) fn below(&self, stage: Stage) -> impl Iterator<Item = NodeId> {
        self.stages.iter().zip(&self.members).filter(move |(known, _)| **known < Some(stage)).map(|(_, node)| *node)
    }

    /// Returns whether `node` is a member that had an earlier stage.
    pub(super) fn raise(&mut self, node: NodeId, stage: Stage) -> bool {
        let Ok(index) = self.members.binary_search(&node) else { return false };
        let is_new = self.stages[index] < Some(stage);
        self.stages[index] = self.stages[index].max(Some(stage));
        is_new
    }

    pub(super) fn join(&mut self, other: &Self) {
        for (node, stage) in other.known() {
            self.raise(node, stage);
        }
    }

    fn known(&self) -> impl Iterator<Item = (NodeId, Stage)> {
        self.members.iter().zip(&self.stages).filter_map(|(node, stage)| Some((*node, (*stage)?)))
    }

    pub(super) fn pack(&self, layouts: u64) -> PackedStages {
        let code = |stage: &Option<Stage>| stage.map_or(0, |stage| stage as u8 + 1);
        let mut counts = [0usize; CODES.len()];
        self.stages.iter().for_each(|stage| counts[usize::from(code(stage))] += 1);
        let (common, count) = (0u8..).zip(counts).max_by_key(|(_, count)| *count).unwrap_or_default();
        // An exception takes up to three bytes, which hold twelve members in the dense form.
        let form = if (self.stages.len() - count) * 12 <= self.stages.len() {
            let others = (0u16..).zip(&self.stages).filter(|(_, stage)| code(stage) != common);
            Form::Sparse(common, others.map(|(index, stage)| index << 2 | u16::from(code(stage))).collect())
        } else {
            let byte = |four: &[Option<Stage>]| four.iter().rev().fold(0, |byte, stage| byte << 2 | code(stage));
            Form::Dense(self.stages.chunks(4).map(byte).collect())
        };
        PackedStages(layouts, form)
    }

    /// Returns whether anything changed. Stages for another number of members are ignored.
    pub(super) fn join_packed(&mut self, packed: &PackedStages) -> bool {
        let Some(theirs) = unpack(&packed.1, self.stages.len()) else { return false };
        let mut changed = false;
        for (known, theirs) in self.stages.iter_mut().zip(theirs) {
            changed |= *known < theirs;
            *known = theirs.max(*known);
        }
        changed
    }
}

fn unpack(form: &Form, members: usize) -> Option<Vec<Option<Stage>>> {
    match form {
        Form::Sparse(common, others) => {
            let mut stages = vec![*CODES.get(usize::from(*common))?; members];
            for other in others {
                *stages.get_mut(usize::from(other >> 2))? = CODES[usize::from(other & 3)];
            }
            Some(stages)
        }
        Form::Dense(bytes) => (bytes.len() == members.div_ceil(4))
            .then(|| (0..members).map(|at| CODES[usize::from(bytes[at / 4] >> (at % 4 * 2) & 3)]).collect()),
    }
}

impl Serialize for Stages {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.known().collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn without_stages(members: u16) -> Stages {
        let mut stages = Stages::default();
        stages.set_members((0..members).map(|node| NodeId(node.into())));
        stages
    }

    #[test]
    fn packed_stages_arrive_whole_and_take_two_bits_a_member_at_most() {
        let mut rng = Rng::new(1);
        for (members, raised) in [(1, 1), (3, 0), (10, 30), (1_000, 5), (1_000, 900), (8_192, 100), (8_192, 90_000)] {
            let (mut sent, mut received) = (without_stages(members), without_stages(members));
            for _ in 0..raised {
                let stage = CODES[1 + usize::try_from(rng.below(3)).unwrap()].unwrap();
                sent.raise(NodeId(rng.below(members.into()).into()), stage);
            }
            let bytes = rmp_serde::to_vec_named(&sent.pack(7)).unwrap();
            assert!(bytes.len() <= 20 + (usize::from(members) / 4).min(3 * raised), "{members}: {}", bytes.len());
            let packed = rmp_serde::from_slice(&bytes).unwrap();
            assert_eq!((received.join_packed(&packed), received.join_packed(&packed)), (raised > 0, false));
            assert_eq!(received, sent);
        }
    }

    #[test]
    fn stages_that_do_not_fit_the_members_change_nothing() {
        for form in [Form::Sparse(4, vec![]), Form::Sparse(3, vec![5 << 2]), Form::Dense(vec![0xff])] {
            assert!(!without_stages(5).join_packed(&PackedStages(7, form)));
        }
    }
}
