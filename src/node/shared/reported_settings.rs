//! Reports the settings that `meshwork status`, `check` and `import` need.

use crate::config::{Config, Origin};
use meshwork_core::{
    id::NamespaceId,
    mesh_settings::{DATABASES, MeshSettings, usual_namespace},
    stats::ShardStats,
    wire::control::NamespaceFigures,
};
use std::collections::BTreeSet;

pub(super) fn report(config: &Config, mesh: &MeshSettings, stats: &mut ShardStats) {
    stats.slot_placement = config.cluster.slot_placement.into();
    stats.is_issuer = config.issuer_dir.is_some().into();
    let is_unset =
        config.cluster.healing.remove_after.is_none() && config.origin("cluster.remove_after") == Origin::Default;
    stats.remove_after_unset = is_unset.into();
    stats.machine_digest = config.machine.clone().map_or(0, |machine| digest([machine].into_iter()));
    if config.resp.listen.is_some() {
        stats.resp_allows_plaintext = config.resp.allows_plaintext.into();
        let renamed = renamed_databases(config, mesh);
        let first = renamed.first().filter(|(number, _)| *number == 0);
        stats.resp_first_database = first.map_or(0, |(_, name)| NamespaceId::of(name).0.into());
        stats.resp_databases_digest = digest(renamed.iter().map(|(number, name)| format!("{number} {name}")));
        let is_overridden =
            |(number, name): &(u32, &String)| mesh.database(*number).is_some_and(|mapped| mapped != *name);
        stats.resp_databases_overridden = (0..).zip(&config.resp.databases).filter(is_overridden).count() as u64;
    }
}

/// A digest of lines in any order. It is never 0, and JSON keeps it exact.
pub(super) fn digest(lines: impl Iterator<Item = String>) -> u64 {
    let lines = Vec::from_iter(lines.collect::<BTreeSet<_>>()).join("\n");
    let hash = blake3::hash(lines.as_bytes());
    hash.as_bytes()[..6].iter().fold(1, |digest, byte| digest << 8 | u64::from(*byte))
}

/// The databases that the mesh or `resp.databases` adds, or maps to another namespace than usual.
fn renamed_databases(config: &Config, mesh: &MeshSettings) -> Vec<(u32, String)> {
    let all = (0..).zip(config.resp.listen.map(|_| mesh.databases(&config.resp.databases)).unwrap_or_default());
    all.filter(|(number, name)| *number >= DATABASES || *name != usual_namespace(*number)).collect()
}

/// Adds those databases to the statistics of their namespaces.
pub(super) fn with_databases(
    config: &Config,
    mesh: &MeshSettings,
    mut all: Vec<NamespaceFigures>,
) -> Vec<NamespaceFigures> {
    for (number, name) in renamed_databases(config, mesh) {
        match all.iter_mut().find(|figures| figures.name == name) {
            Some(figures) => figures.databases.push(number),
            None => all.push(NamespaceFigures { name, databases: vec![number], ..Default::default() }),
        }
    }
    all
}
