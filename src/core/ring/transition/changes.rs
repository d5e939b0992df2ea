//! The active layouts as changes against a layout that the receiver has. Adding a node then sends one member, not two
//! full lists.

use super::{LayoutHistory, stages::Stages};
use crate::{
    id::NodeId,
    ring::layout::{Layout, LayoutMember, LayoutName},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A [`LayoutHistory`] without its stages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutChanges {
    /// The receiver's layout that the first patch applies to; `None`: no members.
    from: Option<LayoutName>,
    /// One for each active layout, oldest first. The second applies to the result of the first.
    patches: Vec<Patch>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    skipped: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    given_up: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Patch {
    /// The result.
    name: LayoutName,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removed: Vec<NodeId>,
    /// New and changed members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    added: Vec<LayoutMember>,
}

impl Patch {
    fn between(old: Option<&Layout>, new: &Layout, name: LayoutName) -> Self {
        let before = old.iter().flat_map(|old| &old.members).map(|member| member.node);
        let is_new = |member: &&LayoutMember| old.and_then(|old| old.member(member.node)) != Some(member);
        Self {
            name,
            removed: before.filter(|node| new.member(*node).is_none()).collect(),
            added: new.members.iter().filter(is_new).cloned().collect(),
        }
    }

    /// `None` unless the result is a valid layout with the patch's name.
    fn apply(&self, old: Option<&Layout>, n: u8, partitions: u16) -> Option<Layout> {
        let added = self.added.iter().map(|member| member.node);
        let replaced: BTreeSet<NodeId> = added.chain(self.removed.iter().copied()).collect();
        let kept = old.iter().flat_map(|old| &old.members).filter(|member| !replaced.contains(&member.node));
        let mut members: Vec<LayoutMember> = kept.chain(&self.added).cloned().collect();
        members.sort_by_key(|member| member.node);
        let layout = Layout { epoch: self.name.epoch, n, partitions, members };
        (layout.check().is_ok() && layout.name() == self.name).then_some(layout)
    }
}

impl LayoutHistory {
    /// Encodes this history for a peer. `known` names the peer's active layouts.
    pub fn changes_for(&self, known: &[LayoutName]) -> LayoutChanges {
        let from = self.names.iter().copied().find(|name| known.contains(name));
        let before = [from.and_then(|name| self.named(name)), self.layouts.first()];
        let patch = |((layout, name), old)| Patch::between(old, layout, name);
        let patches = self.layouts.iter().zip(self.names.iter().copied()).zip(before).map(patch).collect();
        LayoutChanges { from, patches, skipped: self.skipped.clone(), given_up: self.given_up.clone() }
    }

    /// Whether this history has the layout that `changes` refer to.
    pub fn can_resolve(&self, changes: &LayoutChanges) -> bool {
        changes.from.is_none_or(|name| self.names.contains(&name))
    }

    /// The sender's history, without stages. `None`: `can_resolve` is false, or the changes are invalid.
    pub fn resolve(&self, changes: &LayoutChanges, n: u8, partitions: u16) -> Option<Self> {
        let from = changes.from.map_or(Some(None), |name| self.named(name).map(Some))?;
        let names: Vec<LayoutName> = changes.patches.iter().map(|patch| patch.name).collect();
        if names.len() > 2 || !names.is_sorted_by(|older, newer| older.epoch < newer.epoch) {
            return None;
        }
        let mut layouts: Vec<Layout> = Vec::new();
        for patch in &changes.patches {
            let layout = match self.named(patch.name) {
                Some(known) => known.clone(),
                None => patch.apply(layouts.last().or(from), n, partitions)?,
            };
            layouts.push(layout);
        }
        let (skipped, given_up) = (changes.skipped.clone(), changes.given_up.clone());
        let mut history = Self { layouts, names, stages: Stages::default(), skipped, given_up };
        history.forget_non_members();
        Some(history)
    }

    fn named(&self, name: LayoutName) -> Option<&Layout> {
        self.names.iter().position(|known| *known == name).map(|index| &self.layouts[index])
    }
}
