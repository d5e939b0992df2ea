//! Reports the settings of the Redis port that `meshwork check` and `meshwork import` need.

use crate::config::Config;
use meshwork_core::{id::NamespaceId, stats::ShardStats};

pub(super) fn report(config: &Config, stats: &mut ShardStats) {
    if config.resp.is_some() {
        stats.resp_allows_plaintext = config.resp_allows_plaintext.into();
        let first = config.resp_databases.first().filter(|name| *name != "default");
        stats.resp_first_database = first.map_or(0, |name| NamespaceId::of(name).0.into());
    }
}
