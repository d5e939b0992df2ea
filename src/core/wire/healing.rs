//! The replicated state of self-healing (control/healing/README.md): the absences of members, and each node's report.
//!
//! Every field merges by its maximum, so states may arrive in any order.

use crate::{id::NodeId, ring::LayoutName, value::Hlc};
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, collections::BTreeMap};

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealingState {
    /// The start of the newest process that has made a first layout. Zero: an older version has made it.
    pub founded_at: Hlc,
    /// Whether a new mesh has yet to turn on its features.
    pub first_finalize: FirstFinalize,
    /// No garbage with a later version was collected early.
    pub collected_early: Hlc,
    /// The members that a layout change went on without.
    pub absences: BTreeMap<NodeId, Absence>,
    /// The newest report of each node.
    pub reports: BTreeMap<NodeId, NodeReport>,
}

/// The automatic `upgrade finalize` of a new mesh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FirstFinalize {
    /// An older version has founded the mesh.
    #[default]
    NotDue,
    /// The mesh is new.
    Due,
    /// A node has decided on the features.
    Done,
}

/// The layout changes that went on without one member. The numbers are epochs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Absence {
    /// The newest layout that did not wait for the member.
    pub missed: u64,
    /// The newest one for which an operator has accepted the loss of the member's data.
    pub abandoned: u64,
    /// The newest one during which the member may have acknowledged writes that no other member has.
    pub acked_alone: u64,
    /// Up to this one, the mesh has stopped keeping tombstones for the member.
    pub lapsed: u64,
    /// The member's shards know of the layouts up to this one.
    pub seen: u64,
    /// The member has caught up with the layouts up to this one.
    pub returned: u64,
    /// The value of `returned` when `first` and `since` were set.
    pub opened: u64,
    /// The first layout of this absence.
    pub first: u64,
    /// Other members have all older writes of this member.
    pub since: Hlc,
    /// When `missed` last rose.
    pub at: Hlc,
}

impl Absence {
    /// Whether the member has yet to catch up.
    pub fn is_open(&self) -> bool {
        self.missed > self.returned
    }

    /// Whether tombstones that the member lacks may have been collected.
    pub fn is_lapsed(&self) -> bool {
        self.lapsed > self.returned
    }

    /// Whether the mesh keeps its tombstones for the member.
    pub fn is_awaited(&self) -> bool {
        self.is_open() && !self.is_lapsed()
    }

    /// Whether acknowledged writes may exist only on the member.
    pub fn may_have_acked_alone(&self) -> bool {
        self.acked_alone > self.returned
    }

    /// Merges `other`. Of two starts of one absence, the earlier one stays.
    pub fn join(&mut self, other: &Self) {
        let (own, theirs) = ((self.missed > 0, self.opened), (other.missed > 0, other.opened));
        let (opened, first, since) = match own.cmp(&theirs) {
            Ordering::Less => (other.opened, other.first, other.since),
            Ordering::Equal => (self.opened, self.first.min(other.first), self.since.min(other.since)),
            Ordering::Greater => (self.opened, self.first, self.since),
        };
        *self = Self {
            missed: self.missed.max(other.missed),
            abandoned: self.abandoned.max(other.abandoned),
            acked_alone: self.acked_alone.max(other.acked_alone),
            lapsed: self.lapsed.max(other.lapsed),
            seen: self.seen.max(other.seen),
            returned: self.returned.max(other.returned),
            opened,
            first,
            since,
            at: self.at.max(other.at),
        };
    }
}

/// A node's statement about itself. The one with the larger incarnation and number wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The process that made it.
    pub incarnation: Hlc,
    /// Counts the reports of that process.
    pub number: u64,
    /// The process has stopped gracefully.
    pub stopped: bool,
    /// The process refuses requests while it has no majority.
    pub fences: bool,
    /// Bytes that the node can hold in namespaces without eviction. 0: it has stalled in a transition.
    pub capacity: u64,
    /// Its view of the members that are down. `None`: no step of self-healing is near.
    pub vote: Option<Vote>,
}

/// A member's view of the members that are down, and of its own copies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Vote {
    /// The newest layout.
    pub layout: LayoutName,
    /// The members that are down.
    pub down: BTreeMap<NodeId, Overdue>,
    /// All its copies vote, except those that a running transition brings.
    pub is_in_sync: bool,
    /// Its bytes in namespaces without eviction, divided by its partitions.
    pub partition_bytes: u64,
    /// A namespace without eviction is near its `memory_max` there.
    pub is_quota_near: bool,
}

/// The delays that have passed since a member went down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Overdue {
    /// Layout changes need not wait for it.
    pub skip: bool,
    /// It has noticed by now that it has no majority.
    pub fence: bool,
    /// `cluster.replace_after`.
    pub replace: bool,
    /// `cluster.remove_after`.
    pub remove: bool,
}

impl HealingState {
    /// Merges `other`, except its entries for nodes that `keep` rejects.
    pub fn join(&mut self, other: &Self, keep: impl Fn(NodeId) -> bool) {
        self.founded_at = self.founded_at.max(other.founded_at);
        self.first_finalize = self.first_finalize.max(other.first_finalize);
        self.collected_early = self.collected_early.max(other.collected_early);
        for (node, absence) in other.absences.iter().filter(|(node, _)| keep(**node)) {
            self.absences.entry(*node).or_default().join(absence);
        }
        for (node, report) in other.reports.iter().filter(|(node, _)| keep(**node)) {
            if self.reports.get(node).is_none_or(|known| known < report) {
                self.reports.insert(*node, report.clone());
            }
        }
    }

    /// Drops the entries of nodes that `keep` rejects. Returns whether there were any.
    pub fn retain(&mut self, keep: impl Fn(NodeId) -> bool) -> bool {
        let before = self.absences.len() + self.reports.len();
        self.absences.retain(|node, _| keep(*node));
        self.reports.retain(|node, _| keep(*node));
        self.absences.len() + self.reports.len() != before
    }

    /// The absence of `node`. It is all zeros if no layout change went on without that node.
    pub fn absence(&self, node: NodeId) -> Absence {
        self.absences.get(&node).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(a: &HealingState, b: &HealingState) -> HealingState {
        let mut joined = a.clone();
        joined.join(b, |_| true);
        joined
    }

    #[test]
    fn states_join_in_any_order_and_an_absence_keeps_its_earliest_start() {
        let state = |missed, returned, since, number| {
            let absence =
                Absence { missed, returned, opened: returned, first: missed, since: Hlc(since), ..Absence::default() };
            HealingState {
                absences: [(NodeId(1), absence)].into(),
                reports: [(NodeId(1), NodeReport { number, ..NodeReport::default() })].into(),
                ..HealingState::default()
            }
        };
        let states = [HealingState::default(), state(2, 0, 50, 1), state(3, 0, 70, 3), state(5, 3, 90, 2)];
        for a in &states {
            for b in &states {
                assert_eq!(joined(a, b), joined(b, a));
                for c in &states {
                    assert_eq!(joined(&joined(a, b), c), joined(a, &joined(b, c)));
                }
            }
        }
        let since = |a: usize, b: usize| joined(&states[a], &states[b]).absence(NodeId(1)).since;
        assert_eq!((since(0, 1), since(1, 2), since(2, 3)), (Hlc(50), Hlc(50), Hlc(90)));
    }
}
