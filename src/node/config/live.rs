//! Applies a reloaded configuration to a running node. Only a few settings can change without a restart.

use super::{Config, SETTINGS};

/// The reloadable settings. The surrounding program applies `log.level`.
pub(super) const LIVE: [&str; 9] = [
    "node.transfer_rate",
    "tls.ca",
    "tls.cert",
    "tls.key",
    "issuer.dir",
    "issuer.address",
    "transport.seeds",
    "encryption.keys",
    "log.level",
];

/// The result of reloading a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reloaded {
    /// Changed settings, new namespaces and changed regions that are in use now.
    pub applied: Vec<String>,
    /// Changed settings that need a restart.
    pub restart: Vec<&'static str>,
}

impl Config {
    /// Takes the reloadable settings from `new`, and keeps all others.
    pub(crate) fn apply_reload(&mut self, new: Self) -> Reloaded {
        let mut reloaded = Reloaded::default();
        // The key file may move, but turning encryption on or off needs a restart.
        let toggles_encryption = self.encryption_keys.is_some() != new.encryption_keys.is_some();
        for setting in SETTINGS {
            let value = |config: &Self| config.sources.get(setting.name).map(|source| source.value.clone());
            if value(self) == value(&new) {
                continue;
            }
            if !LIVE.contains(&setting.name) || (setting.name == "encryption.keys" && toggles_encryption) {
                reloaded.restart.push(setting.name);
                continue;
            }
            reloaded.applied.push(setting.name.to_owned());
            match new.sources.get(setting.name) {
                Some(source) => drop(self.sources.insert(setting.name, source.clone())),
                None => drop(self.sources.remove(setting.name)),
            }
        }
        let added = new.namespaces.iter().filter(|namespace| !self.namespaces.contains(namespace));
        reloaded.applied.extend(added.map(|namespace| format!("[[namespace]] {}", namespace.name)));
        let changed = new.regions.iter().filter(|region| !self.regions.contains(region));
        reloaded.applied.extend(changed.map(|region| format!("[[region]] {}", region.name)));
        (self.regions, self.region_origins) = (new.regions, new.region_origins);
        self.node.transfer_rate = new.node.transfer_rate;
        if !toggles_encryption {
            self.encryption_keys = new.encryption_keys;
        }
        self.tls.files = new.tls.files;
        (self.issuer_dir, self.issuer_address) = (new.issuer_dir, new.issuer_address);
        self.transport.seeds = new.transport.seeds;
        self.log.level = new.log.level;
        self.namespaces = new.namespaces;
        reloaded
    }
}
