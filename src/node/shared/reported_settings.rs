//! Reports the settings that `meshwork status`, `check` and `import` need.

use crate::config::{Config, Origin};
use meshwork_core::{id::NamespaceId, stats::ShardStats, wire::control::NamespaceFigures};
use std::collections::BTreeSet;

pub(super) fn report(config: &Config, stats: &mut ShardStats) {
    stats.slot_placement = config.slot_placement.into();
    stats.is_issuer = config.issuer_dir.is_some().into();
    let is_unset = config.healing.remove_after.is_none() && config.origin("cluster.remove_after") == Origin::Default;
    stats.remove_after_unset = is_unset.into();
    if config.resp.is_some() {
        stats.resp_allows_plaintext = config.resp_allows_plaintext.into();
        let first = config.resp_databases.first().filter(|name| *name != "default");
        stats.resp_first_database = first.map_or(0, |name| NamespaceId::of(name).0.into());
        stats.resp_databases_digest =
            digest(renamed_databases(config).map(|(number, name)| format!("{number} {name}")));
    }
}

/// A digest of lines in any order. It is never 0, and JSON keeps it exact.
pub(super) fn digest(lines: impl Iterator<Item = String>) -> u64 {
    let lines = Vec::from_iter(lines.collect::<BTreeSet<_>>()).join("\n");
    let hash = blake3::hash(lines.as_bytes());
    hash.as_bytes()[..6].iter().fold(1, |digest, byte| digest << 8 | u64::from(*byte))
}

/// The databases that `resp.databases` adds, or maps to another namespace than usual.
fn renamed_databases(config: &Config) -> impl Iterator<Item = (u32, &String)> {
    let is_usual =
        |number, name: &str| if number == 0 { name == "default" } else { number < 16 && name == format!("db{number}") };
    (0..).zip(&config.resp_databases).filter(move |(number, name)| config.resp.is_some() && !is_usual(*number, name))
}

/// Adds those databases to the statistics of their namespaces.
pub(super) fn with_databases(config: &Config, mut all: Vec<NamespaceFigures>) -> Vec<NamespaceFigures> {
    for (number, name) in renamed_databases(config) {
        match all.iter_mut().find(|figures| figures.name == *name) {
            Some(figures) => figures.databases.push(number),
            None => all.push(NamespaceFigures { name: name.clone(), databases: vec![number], ..Default::default() }),
        }
    }
    all
}
