//! Answers the requests about mesh settings, and derives the settings of a new mesh from the configuration.

use super::ControlPlane;
use crate::config::{Config, DURABLE_DATABASE};
use crate::worker::Worker;
use meshwork_core::{
    config::Founding,
    input::Caller,
    mesh_settings::{KeyId, MeshDefaults, Revocation, SettingsChange},
    time::Now,
    wire::control::{self, ClientControl, ControlReply, SettingsReport},
};

/// The settings that a mesh gets if a node with this configuration founds it.
pub(crate) fn founding(config: &Config) -> Founding {
    let defaults = MeshDefaults::fitting(config.memory.bytes() / u64::from(config.node.shards));
    Founding {
        defaults,
        eviction: config.founding_eviction(),
        // The guard costs a lone node its logins. Other meshes get it with their first token.
        guards_tokens: config.issuer_address.is_some(),
        first_database: config.has_durable_database().then(|| DURABLE_DATABASE.to_owned()),
        // A table may need a region, so it is applied later.
        namespace: config
            .durable_database()
            .map(|it| config.with_defaults(it, defaults.value_max, &Default::default())),
    }
}

/// The change for the audit log. It names no hash.
pub(crate) fn describe(change: &SettingsChange) -> String {
    match change {
        SettingsChange::Tokens { add: Some((_, grant)), end, .. } => {
            format!("add a token for {} with the rights {}, and end {} tokens", grant.name, grant.rights, end.len())
        }
        SettingsChange::Tokens { add: None, end, .. } => format!("revoke {} tokens", end.len()),
        SettingsChange::Database(number, Some(name)) => format!("map database {number} to the namespace {name}"),
        SettingsChange::Database(number, None) => format!("unmap database {number}"),
        SettingsChange::Host(host, true) => format!("add the host name {host}"),
        SettingsChange::Host(host, false) => format!("remove the host name {host}"),
        SettingsChange::Revoke(revocations) => {
            format!("revoke certificates of {}", Vec::from_iter(revocations.iter().map(Revocation::holder)).join(", "))
        }
        SettingsChange::RevokedInRegion(keys) => format!("revoke {} certificates of other regions", keys.len()),
    }
}

impl Worker {
    pub(crate) fn on_settings_request(&mut self, now: Now, caller: Caller, admin: bool, request: ClientControl) {
        let reply = match self.answer_settings_request(now, admin, request) {
            Ok(report) => ControlReply::Settings(Box::new(report)),
            Err(reason) => ControlReply::Refused { reason, denied: !admin },
        };
        self.out.answer(caller.link, |buffer| control::encode(buffer, caller.id, &reply));
    }

    /// Records the keys of nodes that a linked region has revoked.
    pub(crate) fn on_revoked_in_region(&mut self, now: Now, keys: Vec<KeyId>) {
        let Some(ControlPlane { node, effects, .. }) = &mut self.control else { return };
        // The region names them again at each dial.
        if let Err(reason) = node.change_settings(now, SettingsChange::RevokedInRegion(keys), effects) {
            self.refusal_log.log(now.mono, &reason, |suppressed| {
                tracing::warn!(%reason, suppressed, "this mesh still accepts certificates that a region has revoked");
            });
        }
    }

    fn answer_settings_request(
        &mut self,
        now: Now,
        admin: bool,
        request: ClientControl,
    ) -> Result<SettingsReport, String> {
        let config = self.out.shared.config.borrow().clone();
        let ControlPlane { node, effects, .. } = self.control.as_mut().ok_or("this shard has no control plane")?;
        match request {
            ClientControl::SettingsChange(_) | ClientControl::FirstUse { .. } if !admin => {
                return Err("changing the settings of the mesh needs a certificate of the role admin".to_owned());
            }
            ClientControl::SettingsChange(change) => node.change_settings(now, change, effects)?,
            // The next tick creates it with the settings of its table.
            ClientControl::FirstUse { name, .. } if config.namespaces.iter().any(|it| it.name == name) => {}
            ClientControl::FirstUse { name, like } => node.create_at_first_use(now, &name, &like, effects)?,
            _ => {}
        }
        // The caller may use the change as soon as it has the report.
        self.apply_control_effects(now);
        let node = &self.control.as_ref().ok_or("this shard has no control plane")?.node;
        let ((settings, stored), namespaces) = (node.settings(), node.view().namespaces.clone());
        let first_used = namespaces.iter().filter(|(id, _)| namespaces.first_use(*id).is_some());
        Ok(SettingsReport {
            node: self.out.shared.node(),
            settings: if admin { settings.clone() } else { settings.without_tokens() },
            stored: stored.filter(|_| admin),
            file_tokens: if admin { self.out.shared.tokens.in_files() } else { Vec::new() },
            configured_databases: config.resp.databases.clone(),
            first_used: first_used.map(|(_, namespace)| namespace.name.clone()).collect(),
            is_starting: self.access.is_starting(),
            has_tokens: admin,
            dismissed: node.dismissed(),
        })
    }
}
