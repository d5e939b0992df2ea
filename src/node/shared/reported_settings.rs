//! Reports the settings that `meshwork status`, `check` and `import` need.

use crate::config::{Config, Origin};
use meshwork_core::{id::NamespaceId, stats::ShardStats};

pub(super) fn report(config: &Config, stats: &mut ShardStats) {
    stats.slot_placement = config.slot_placement.into();
    stats.is_issuer = config.issuer_dir.is_some().into();
    let is_unset = config.healing.remove_after.is_none() && config.origin("cluster.remove_after") == Origin::Default;
    stats.remove_after_unset = is_unset.into();
    if config.resp.is_some() {
        stats.resp_allows_plaintext = config.resp_allows_plaintext.into();
        let first = config.resp_databases.first().filter(|name| *name != "default");
        stats.resp_first_database = first.map_or(0, |name| NamespaceId::of(name).0.into());
    }
}
