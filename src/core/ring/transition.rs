//! Transitions from one layout to the next: the active layouts, and each member's stage (ring/README.md,
//! "Transitions").
//!
//! At most two layouts are active, the older one first. Each member passes three stages towards the newest one: it
//! coordinates with it (`Acked`), it has all its partitions (`Synced`), and it reads by it (`Settled`). A later stage
//! includes the earlier ones. Writes go to both layouts. Reads use the older one until all members are `Synced`. Once
//! all are `Settled`, the older one retires. "All" are the members of both layouts, except `Removed` ones.
//!
//! A history only moves forward. The larger epoch wins. Between two older layouts the newer one wins, since its members
//! had the data of the other.
//!
//! Two newest layouts with one epoch and different hashes are a conflict. The join replaces both with epoch + 1,
//! derived from the merged role map, so nodes with the same map make the same layout. This is why roles are joined
//! first. A node that saw only one side agrees after one more exchange. Until then, a join of three histories may end
//! one epoch apart, depending on the order.

mod changes;
mod stages;

pub use changes::LayoutChanges;
pub use stages::PackedStages;

use super::{
    layout::{Layout, LayoutName},
    role::{RoleMap, RoleState},
};
use crate::id::NodeId;
use serde::{Deserialize, Serialize};
use stages::Stages;
use std::collections::{BTreeMap, BTreeSet};

/// How far a member got towards the newest layout. Later stages imply the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// It coordinates with the newest layout, and nothing older is in flight there (`ack`).
    Acked,
    /// All its partitions of the newest layout are Ready (`sync`).
    Synced,
    /// It knows that all members are `Synced`, and reads by the newest layout (`sync_ack`).
    Settled,
}

/// The active layouts and the stages of their members, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WireHistory")]
pub struct LayoutHistory {
    /// Oldest first, at most two.
    layouts: Vec<Layout>,
    /// Stages of the active layouts' members, towards the newest layout.
    stages: Stages,
    /// Members that the transition does not wait for.
    skipped: BTreeSet<NodeId>,
    /// Members that were skipped when the oldest active layout took over.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    given_up: BTreeSet<NodeId>,
    /// The names of `layouts`, kept because each costs a hash over all members.
    #[serde(skip_serializing)]
    names: Vec<LayoutName>,
}

/// A history in its wire format.
#[derive(Deserialize)]
struct WireHistory {
    layouts: Vec<Layout>,
    stages: BTreeMap<NodeId, Stage>,
    skipped: BTreeSet<NodeId>,
    #[serde(default)]
    given_up: BTreeSet<NodeId>,
}

impl From<WireHistory> for LayoutHistory {
    fn from(known: WireHistory) -> Self {
        let WireHistory { mut layouts, stages, skipped, given_up } = known;
        // Only a faulty node sends more than two layouts. The newest two stay.
        layouts.sort_by_key(Layout::name);
        layouts.dedup_by_key(|layout| layout.epoch);
        layouts.drain(..layouts.len().saturating_sub(2));
        let names = layouts.iter().map(Layout::name).collect();
        let mut history = Self { names, layouts, stages: Stages::default(), skipped, given_up };
        history.forget_non_members();
        for (node, stage) in stages {
            history.stages.raise(node, stage);
        }
        history
    }
}

impl LayoutHistory {
    /// No layout yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// The newest layout known.
    pub fn current(&self) -> Option<&Layout> {
        self.layouts.last()
    }

    /// The name of the newest layout known; O(1).
    pub fn current_name(&self) -> Option<LayoutName> {
        self.names.last().copied()
    }

    /// The active layouts, oldest first: none, one, or two.
    pub fn active(&self) -> &[Layout] {
        &self.layouts
    }

    /// Names of the active layouts; O(1).
    pub fn names(&self) -> &[LayoutName] {
        &self.names
    }

    /// Whether an older layout has not retired yet.
    pub fn in_transition(&self) -> bool {
        self.layouts.len() == 2
    }

    /// All members of the active layouts, sorted.
    pub fn members(&self) -> Vec<NodeId> {
        self.stages.members().to_vec()
    }

    /// Whether `node` is a member of an active layout.
    pub fn has_member(&self, node: NodeId) -> bool {
        self.stages.members().binary_search(&node).is_ok()
    }

    /// How far `node` got towards the newest layout.
    pub fn stage(&self, node: NodeId) -> Option<Stage> {
        self.stages.of(node)
    }

    /// The stages of all members in a few bytes.
    pub fn packed_stages(&self) -> PackedStages {
        self.stages.pack(super::digest_of(&self.names))
    }

    /// Merges the stages of a peer, if it has the same active layouts. Returns whether anything changed.
    pub fn join_stages(&mut self, theirs: &PackedStages) -> bool {
        theirs.is_for(super::digest_of(&self.names)) && self.stages.join_packed(theirs)
    }

    /// A hash of all but the stages. Its cost does not grow with the members.
    pub fn digest_without_stages(&self) -> u64 {
        super::digest_of(&(&self.names, &self.skipped, &self.given_up))
    }

    /// The newest layout, if `node` has announced that it holds all its partitions of that layout.
    pub fn held_by(&self, node: NodeId) -> Option<LayoutName> {
        self.current_name().filter(|_| self.stage(node) >= Some(Stage::Synced) && !self.skipped.contains(&node))
    }

    /// Members that the transition does not wait for.
    pub fn skipped(&self) -> &BTreeSet<NodeId> {
        &self.skipped
    }

    /// Whether the data of `node` was given up when the oldest active layout took over from the one before.
    pub(crate) fn is_given_up(&self, node: NodeId) -> bool {
        self.given_up.contains(&node)
    }

    /// The members that have not come to `stage` yet, removed ones left out.
    pub fn behind(&self, stage: Stage, roles: &RoleMap) -> Vec<NodeId> {
        self.stages.below(stage).filter(|node| is_tracked(*node, roles)).collect()
    }

    /// The number of removed members that lack their partitions of a transition's new layout. Zero once a member is
    /// skipped, because the transition then gives up data anyway.
    pub fn removed_before_sync(&self, roles: &RoleMap) -> usize {
        let ([_, newest], true) = (&self.layouts[..], self.skipped.is_empty()) else { return 0 };
        let is_lost = |node: &NodeId| !is_tracked(*node, roles) && newest.member(*node).is_some();
        self.stages.below(Stage::Synced).filter(is_lost).count()
    }

    /// Whether every member that is not removed came to `stage`; `false` without a layout or without such a member.
    pub fn all_at(&self, stage: Stage, roles: &RoleMap) -> bool {
        !self.stages.below(stage).any(|node| is_tracked(node, roles))
            && self.stages.members().iter().any(|node| is_tracked(*node, roles))
    }

    /// The last stage for which `all_at` holds.
    pub fn common_stage(&self, roles: &RoleMap) -> Option<Stage> {
        [Stage::Acked, Stage::Synced, Stage::Settled].into_iter().take_while(|it| self.all_at(*it, roles)).last()
    }

    /// Whether strict requests may be served: the layout that is read was acked by all its members. In a transition it
    /// was acked before.
    pub fn is_agreed(&self, roles: &RoleMap) -> bool {
        self.in_transition() || self.all_at(Stage::Acked, roles)
    }

    /// The layout that is read: the newest that all have synced.
    pub fn read(&self, roles: &RoleMap) -> Option<&Layout> {
        if self.all_at(Stage::Synced, roles) { self.layouts.last() } else { self.layouts.first() }
    }

    /// Adds `layout` if its epoch is above the newest one's, and returns whether it did. If two layouts are active
    /// already, it replaces the newer one. All stages are reset.
    pub fn propose(&mut self, layout: Layout) -> bool {
        if self.current().is_some_and(|current| current.epoch >= layout.epoch) {
            return false;
        }
        debug_assert_eq!(layout.check(), Ok(()));
        self.layouts.truncate(1);
        self.names.truncate(1);
        self.names.push(layout.name());
        self.layouts.push(layout);
        self.stages = Stages::default();
        self.skipped.clear();
        self.forget_non_members();
        true
    }

    /// Records that member `me` reached `stage` for the layout `name`. Returns whether that is new. Only the newest
    /// layout is accepted, and epochs only grow, so a node acks one hash per epoch.
    pub fn advance(&mut self, me: NodeId, name: LayoutName, stage: Stage) -> bool {
        self.current_name() == Some(name) && self.stages.raise(me, stage)
    }

    /// Lets the transition go on without a dead member, unless that has reached the newest layout. Returns whether that
    /// is new.
    pub fn skip(&mut self, node: NodeId) -> bool {
        let waits = self.in_transition() && self.has_member(node) && self.stage(node) < Some(Stage::Settled);
        if !waits || !self.skipped.insert(node) {
            return false;
        }
        self.stages.raise(node, Stage::Settled);
        true
    }

    /// Retires the older layout once all members read by the newest; returns whether it did.
    pub fn retire(&mut self, roles: &RoleMap) -> bool {
        if !self.in_transition() || !self.all_at(Stage::Settled, roles) {
            return false;
        }
        self.layouts.remove(0);
        self.names.remove(0);
        self.given_up = std::mem::take(&mut self.skipped);
        self.forget_non_members();
        true
    }

    /// Whether the one active layout came out of a transition: then other data may be dropped.
    pub fn is_complete(&self, roles: &RoleMap) -> bool {
        !self.in_transition() && self.all_at(Stage::Settled, roles)
    }

    /// Merges `other`, and returns whether anything changed. A conflict (see the module) is resolved from `roles`,
    /// which must already include the peer's. If they name no active node, the members of the layout with the larger
    /// hash stay.
    pub fn join(&mut self, other: &Self, roles: &RoleMap) -> bool {
        let (Some(their_name), Some(my_name)) = (other.current_name(), self.current_name()) else {
            if other.layouts.is_empty() {
                return false;
            }
            self.clone_from(other);
            return true;
        };
        let before = self.clone();
        let older = self.names[0].max(other.names[0]);
        let merges = their_name != my_name && their_name.epoch == my_name.epoch;
        let merges = merges && !self.in_transition() && !other.in_transition();
        if their_name == my_name {
            self.skipped.extend(other.skipped.iter().copied());
        } else if their_name.epoch == my_name.epoch {
            self.settle_conflict(other, roles);
        } else if their_name.epoch > my_name.epoch {
            self.clone_from(other);
        }
        self.set_older_layout(older, &before, other);
        let base = self.names.first();
        // A layout that merges two single ones keeps the lists of both.
        let of_base = |side: &&Self| merges || side.names.first() == base;
        let given_up = [&before, other].into_iter().filter(of_base).flat_map(|side| side.given_up.iter().copied());
        self.given_up = given_up.collect();
        self.forget_non_members();
        if their_name == my_name {
            self.stages.join(&other.stages);
        }
        *self != before
    }

    /// Replaces the conflicting newest layouts of both sides with one of the next epoch.
    fn settle_conflict(&mut self, other: &Self, roles: &RoleMap) {
        let (Some(mine), Some(theirs)) = (self.current(), other.current()) else { return };
        // Nodes of one cluster agree on n and partitions; the maximum makes the outcome the same if they do not.
        let (epoch, n, partitions) = (mine.epoch + 1, mine.n.max(theirs.n), mine.partitions.max(theirs.partitions));
        // Always make a new epoch. Otherwise a node that acked the other layout would ack a second hash of its epoch.
        let layout = Layout::derive(epoch, n, partitions, roles).unwrap_or_else(|| {
            let larger = if other.current_name() > self.current_name() { theirs } else { mine };
            Layout { epoch, ..larger.clone() }
        });
        // Two single layouts have no common older layout. As with two first layouts, no promise holds across them.
        if !self.in_transition() && !other.in_transition() {
            *self = Self::new();
        }
        self.propose(layout);
    }

    /// Makes the layout `older`, from either side, the older active one. Only the newest stays if it is not newer.
    fn set_older_layout(&mut self, older: LayoutName, mine: &Self, theirs: &Self) {
        if !self.in_transition() || self.names[0] == older {
            return;
        }
        let newest = self.layouts.len() - 1;
        if self.names[newest] <= older {
            self.layouts.remove(0);
            self.names.remove(0);
        } else if let Some((layout, name)) = mine
            .layouts
            .iter()
            .chain(&theirs.layouts)
            .zip(mine.names.iter().chain(&theirs.names))
            .find(|it| *it.1 == older)
        {
            (self.layouts[0], self.names[0]) = (layout.clone(), *name);
        }
    }

    /// Call it after each change of `layouts`.
    fn forget_non_members(&mut self) {
        self.stages.set_members(self.layouts.iter().flat_map(|layout| &layout.members).map(|member| member.node));
        self.skipped.retain(|node| self.stages.members().binary_search(node).is_ok());
        if !self.in_transition() {
            self.skipped.clear();
        }
    }
}

/// Whether a transition waits for this member.
fn is_tracked(node: NodeId, roles: &RoleMap) -> bool {
    roles.get(node).is_none_or(|role| role.state != RoleState::Removed)
}

#[cfg(test)]
mod tests;
