//! Founds, changes and guards the mesh settings (control/README.md, "Mesh settings").

use super::Node;
use crate::{
    features::Feature,
    id::{NamespaceId, NodeId},
    mesh_settings::{MeshSettings, SettingsChange},
    outbox::NodeOutbox,
    ring::RoleState,
    time::Now,
    value::Version,
};
use std::{convert::Infallible, sync::Arc};

impl Node {
    /// The mesh settings, and those on this node's disk if it has one.
    pub fn settings(&self) -> (&MeshSettings, Option<MeshSettings>) {
        let stored = self.config.disk.then(|| self.disk.settings().cloned().unwrap_or_default());
        (self.replicated.settings(), stored)
    }

    /// Applies the change of an administrator.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub fn change_settings(
        &mut self,
        now: Now,
        change: SettingsChange,
        out: &mut dyn NodeOutbox,
    ) -> Result<(), String> {
        self.clock.observe(now);
        self.may_change(now)?;
        if matches!(change, SettingsChange::Revoke(_) | SettingsChange::RevokedInRegion(_)) {
            self.require(Feature::Revocations)?;
        }
        if let SettingsChange::Revoke(revocations) = &change {
            revocations.iter().try_for_each(|revocation| self.check_revocation(revocation, self.clock.wall(now)))?;
        }
        if let SettingsChange::Database(_, Some(name)) = &change
            && self.replicated.namespaces().get(NamespaceId::of(name)).is_none()
        {
            return Err(format!("there is no namespace {name:?}: create it with `meshwork namespace create`"));
        }
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        self.unsent |= self.replicated.update_settings(|settings| settings.change(change, version))?;
        self.reconcile(now, out);
        Ok(())
    }

    /// Creates the namespace `name` with the settings of `like`, unless it exists.
    ///
    /// # Errors
    /// A message for the client. Nothing was changed.
    pub fn create_at_first_use(
        &mut self,
        now: Now,
        name: &str,
        like: &str,
        out: &mut dyn NodeOutbox,
    ) -> Result<(), String> {
        self.clock.observe(now);
        self.may_change(now)?;
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        let created = self.replicated.update_namespaces(|table| table.create_at_first_use(name, like, version));
        self.unsent |= created.map_err(|error| error.to_string())?;
        self.reconcile(now, out);
        Ok(())
    }

    /// Adds the settings of a new mesh to the state that gets its first layout.
    ///
    /// The node may yet meet an older mesh that it has missed. So every setting of an operator beats these.
    pub(super) fn found_settings(&mut self) {
        let Some(founding) = self.config.founding.clone() else { return };
        let founded = MeshSettings::founded(founding.defaults, founding.guards_tokens, founding.first_database);
        self.edit_settings(|settings| settings.join(&founded));
        let version = Version { hlc: self.incarnation, actor: self.config.actor };
        let Ok(_) = self.replicated.update_namespaces(|table| {
            table.found(founding.defaults.value_max, founding.eviction, founding.namespace, version);
            Ok::<_, Infallible>(true)
        });
    }

    /// Passes a change of database 0 on to the databases that its clients have created.
    pub(super) fn follow_first_database(&mut self) {
        let table = self.replicated.namespaces();
        // The last view has a table that was checked.
        if !Arc::ptr_eq(table, &self.view.namespaces) && table.outdated_copies().next().is_some() {
            let Ok(changed) = self.replicated.update_namespaces(|table| Ok::<_, Infallible>(table.follow_models()));
            self.unsent |= changed;
        }
    }

    /// Ends overlaps, and reports that this node has stored the guard of tokens.
    pub(super) fn maintain_settings(&mut self, now: Now) {
        let (me, wall, settings) = (self.config.node, self.clock.wall(now), self.replicated.settings());
        if !settings.guards_tokens() {
            return;
        }
        let is_unreported = !settings.is_guarded(me) && self.disk.settings().is_some_and(MeshSettings::guards_tokens);
        let knows_time = self.clock_watch.time().is_some() && self.clock_watch.fence().is_none();
        if knows_time && self.replicated.next_token_end().is_some_and(|end| end <= wall) {
            self.edit_settings(|settings| settings.expire(wall));
        }
        if is_unreported && self.own_state().is_some() {
            self.edit_settings(|settings| settings.add_guarded(me));
        }
    }

    /// Notes that this node has all the state of `peer`.
    pub(super) fn on_peer_state(&mut self, peer: NodeId) {
        // A node outside the layout may have only this node's own, older state.
        self.may_lack_revocations &= !self.replicated.layouts().has_member(peer);
    }

    /// Whether a token may have been revoked while this node was down, without its knowledge.
    ///
    /// A revocation needs all nodes but one to store it. So any other member has it.
    pub(super) fn must_refuse_tokens(&self) -> bool {
        let is_present = |node| self.replicated.roles().get(node).is_some_and(|role| role.state != RoleState::Removed);
        let has_peer =
            || self.replicated.layouts().members().into_iter().any(|it| it != self.config.node && is_present(it));
        self.may_lack_revocations && self.replicated.settings().guards_tokens() && has_peer()
    }

    pub(super) fn edit_settings(&mut self, edit: impl FnOnce(&mut MeshSettings)) {
        let Ok(changed) = self.replicated.update_settings(|settings| {
            edit(settings);
            Ok::<_, Infallible>(())
        });
        self.unsent |= changed;
    }
}
