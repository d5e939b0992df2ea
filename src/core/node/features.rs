//! Announces this node's features, turns features on, and forgets removed nodes (see `crate::features`).

use super::Node;
#[cfg(test)]
use crate::wire::control::Meta;
use crate::{
    features::{Announcement, BASELINE_STEP, Feature, FeatureSet},
    limits::{REMOVED_FOR, REMOVED_FOR_IF_MANY},
    outbox::{NodeEvent, NodeOutbox},
    ring::ROLES_MAX,
    time::{Mono, Now, Wall},
    value::Hlc,
    wire::{healing::FirstFinalize, hello::NodeHello},
};
use std::time::Duration;

/// A process has met the mesh of its seeds after this time. It is longer than the pause between two dials.
const MET_AFTER: Duration = Duration::from_secs(60);
/// A process without state usually has that of its mesh after this time.
const JOINED_AFTER: Duration = Duration::from_secs(5);

impl Node {
    /// Whether `feature` is on (see `features`).
    pub fn is_on(&self, feature: Feature) -> bool {
        self.replicated.features().on().known().has(feature)
    }

    /// The replicated state that it would send.
    #[cfg(test)]
    pub(crate) fn meta(&self) -> Meta {
        self.replicated.meta()
    }

    /// Whether the mesh uses features that this version does not know. It would then misread messages of its peers.
    pub(super) fn is_outdated(&self) -> bool {
        self.replicated.features().on().has_unknown()
    }

    /// Adds this process's announcement to the replicated state.
    pub(super) fn announce(&mut self) {
        let known = self.replicated.features().announced(self.config.node);
        if known.is_none_or(|known| known.incarnation < self.incarnation) {
            let said = announced_in(&self.hello());
            self.unsent |= self.replicated.announce(self.config.node, said);
        }
    }

    /// Forgets nodes that were removed long ago, unless this node is not sure of the time or of the layouts.
    pub(super) fn forget(&mut self, now: Now) {
        let layouts = self.replicated.layouts();
        let settled = !layouts.in_transition() && layouts.is_agreed(self.replicated.roles());
        if self.clock_watch.fence().is_some() || !settled {
            return;
        }
        let many = self.replicated.roles().len() > ROLES_MAX / 2;
        let kept_for = if many { REMOVED_FOR_IF_MANY } else { REMOVED_FOR };
        let until = self.wall(now).0.saturating_sub(u64::try_from(kept_for.as_millis()).unwrap_or(u64::MAX));
        if let Some(until) = self.replicated.forgettable(Hlc::at(Wall(until))) {
            self.unsent |= self.replicated.forget(until);
        }
    }

    /// Turns on the features that need no operator.
    ///
    /// The baseline is on once all members have announced it. That is the one migration of a mesh whose stored features
    /// are off. Until then a node can return to the version that has written its disk.
    ///
    /// A new mesh gets the later features at their first use, or after `MET_AFTER` with a second member. Its founders
    /// may have missed a mesh of 0.1.4, whose nodes they would then refuse. A mesh with such a node is not new.
    pub(super) fn turn_on_features(&mut self, now: Mono) {
        let Some(members) = self.replicated.layout().map(|layout| layout.members.len()) else { return };
        let lacks_baseline = |node| !self.facts().features_of(node).has_baseline();
        if !self.has_baseline() && !self.facts().upgrade_voters().any(lacks_baseline) {
            self.unsent |= self.replicated.turn_on(&FeatureSet::BASELINE.into());
        }
        let is_older = |node| self.facts().announced(node).is_some_and(|it| it.features.known() != FeatureSet::all());
        if self.facts().is_new_mesh() && self.facts().upgrade_voters().any(is_older) {
            self.end_founding();
        }
        if members > 1 && now.since(self.started) >= MET_AFTER {
            self.finalize_new_mesh();
        }
    }

    fn end_founding(&mut self) {
        self.unsent |= self.replicated.update_healing(|healing| healing.first_finalize = FirstFinalize::Done);
    }

    fn has_baseline(&self) -> bool {
        self.replicated.features().on().known().has_baseline()
    }

    /// Turns on the common features of a new mesh, once. Such a mesh has no older version to return to.
    pub(super) fn finalize_new_mesh(&mut self) {
        let has_announced = |node| self.facts().announced(node).is_some();
        if self.facts().is_new_mesh() && self.facts().upgrade_voters().all(has_announced) {
            self.end_founding();
            // If a node lacks a feature, `upgrade status` names it.
            let _ = self.finalize();
        }
    }

    /// Checks that `feature` is on, for a change that needs it. A new mesh turns it on at this first use.
    pub(super) fn require(&mut self, feature: Feature) -> Result<(), String> {
        self.finalize_new_mesh();
        let name = feature.name();
        let refusal =
            || format!("the mesh does not use {name} yet, which this change needs: run `meshwork upgrade finalize`");
        self.is_on(feature).ok_or_else(refusal)
    }

    /// Handles a peer from before 0.1.4, whose link the driver refuses. This process stops if an operator has started
    /// it in that peer's mesh. A returning old node must not stop an upgraded mesh.
    pub(super) fn on_unsupported_peer(&self, hello: &NodeHello, now: Mono, out: &mut dyn NodeOutbox) {
        let has_old_state = self.replicated.layout().is_some() && !self.has_baseline();
        let has_found_no_mesh = (JOINED_AFTER..MET_AFTER).contains(&now.since(self.started))
            && (self.replicated.layout().is_none() || self.facts().is_new_mesh());
        if (has_old_state || has_found_no_mesh) && hello.incarnation < self.incarnation {
            let reason = format!(
                "node {} runs a version before 0.1.4, so this node cannot join it. Stop all such nodes, and start them \
                 with this version. Or keep the mesh up: run their version here too, {BASELINE_STEP}",
                hello.name
            );
            out.event(NodeEvent::MustStop { reason });
        }
    }

    /// Turns on the features that all members know.
    pub(super) fn finalize(&mut self) -> Result<bool, String> {
        let off = self.facts().features_off();
        let ready: Vec<String> = off.iter().filter(|it| it.missing.is_empty()).map(|it| it.name.clone()).collect();
        if let Some(held) = off.first().filter(|_| ready.is_empty()) {
            return Err(format!(
                "{} did not announce {}: upgrade and restart it first, or remove it if it is lost (`meshwork upgrade status`)",
                held.missing.join(", "),
                held.name
            ));
        }
        let had_revocations = self.is_on(Feature::Revocations);
        let changed = self.replicated.turn_on(&ready.into());
        if !had_revocations {
            self.revoke_earlier_removals();
        }
        self.unsent |= changed;
        Ok(changed)
    }
}

/// The version and features in a `Hello`.
pub(super) fn announced_in(hello: &NodeHello) -> Announcement {
    let NodeHello { incarnation, version, features, .. } = hello.clone();
    Announcement { incarnation, version, features }
}
