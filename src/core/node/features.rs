//! Announces this node's features, runs `upgrade finalize`, and forgets removed nodes (see `crate::features`).

use super::Node;
#[cfg(test)]
use crate::wire::control::Meta;
use crate::{
    features::{Announcement, Feature},
    limits::{REMOVED_FOR, REMOVED_FOR_IF_MANY},
    ring::ROLES_MAX,
    time::{Now, Wall},
    value::Hlc,
    wire::{healing::FirstFinalize, hello::NodeHello},
};
use std::time::Duration;

/// After this time a new mesh turns on all features that its nodes know. It is longer than the pause between two dials
/// of missing nodes.
const FEATURES_AFTER: Duration = Duration::from_secs(60);
/// Nodes of a new mesh have started within this time, milliseconds.
const NEW_MS: u64 = 600_000;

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
        if !self.is_on(Feature::ForgottenNodes) || self.clock_watch.fence().is_some() || !settled {
            return;
        }
        let many = self.replicated.roles().len() > ROLES_MAX / 2;
        let kept_for = if many { REMOVED_FOR_IF_MANY } else { REMOVED_FOR };
        let until = self.wall(now).0.saturating_sub(u64::try_from(kept_for.as_millis()).unwrap_or(u64::MAX));
        if let Some(until) = self.replicated.forgettable(Hlc::at(Wall(until))) {
            self.unsent |= self.replicated.forget(until);
        }
    }

    /// Whether the mesh has never had a feature, although it is not an upgraded one.
    pub(super) fn features_stay_off(&self, now: Now) -> bool {
        let healing = self.replicated.healing();
        let is_overdue =
            healing.founded_at > Hlc(0) && healing.founded_at.wall() + FEATURES_AFTER < self.clock.wall(now);
        is_overdue && healing.first_finalize != FirstFinalize::Due && self.replicated.features().on().is_empty()
    }

    /// Turns on all common features, `FEATURES_AFTER` after this process learned that the mesh is new. In that time it
    /// meets the other initial nodes, and any older mesh that it missed at first. A new mesh has no older version to
    /// downgrade to.
    pub(super) fn finalize_new_mesh(&mut self, now: Now) {
        let healing = self.replicated.healing();
        // A node that is alone may be cut off from an older mesh.
        let has_peers = self.replicated.layout().is_some_and(|layout| layout.members.len() > 1);
        let is_due = healing.first_finalize == FirstFinalize::Due && has_peers;
        self.found_new_at = is_due.then(|| self.found_new_at.unwrap_or(now.mono));
        if self.found_new_at.is_none_or(|at| now.mono.since(at) < FEATURES_AFTER) {
            return;
        }
        // A node that has run for long belongs to an older mesh, so the operator decides.
        let new = healing.founded_at.wall().0.saturating_sub(NEW_MS);
        self.unsent |= self.replicated.update_healing(|healing| healing.first_finalize = FirstFinalize::Done);
        let features = self.replicated.features();
        let is_old = |node| features.announced(node).is_some_and(|said| said.incarnation.wall().0 < new);
        if !self.replicated.roles().iter().any(|(node, _)| is_old(node)) {
            // If this fails, `upgrade status` shows the reason.
            let _ = self.finalize();
        }
    }

    /// Turns on the features that all members know.
    pub(super) fn finalize(&mut self) -> Result<bool, String> {
        let off = self.facts().upgrade().off;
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
