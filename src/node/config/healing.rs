//! Reads the settings of self-healing.

use super::{ConfigError, HealingConfig, Reader, WhenCutOff, quantity};
use std::time::Duration;

pub(super) fn read(read: &Reader<'_>) -> Result<HealingConfig, ConfigError> {
    let mut healing = HealingConfig::default();
    healing.replace_after = read.parsed("cluster.replace_after", delay)?;
    healing.remove_after = read.parsed("cluster.remove_after", delay)?;
    healing.when_cut_off = read.parsed("cluster.when_cut_off", |text| match text {
        "serve" => Ok(WhenCutOff::Serve),
        "unready" => Ok(WhenCutOff::Unready),
        "fence" => Ok(WhenCutOff::Fence),
        _ => Err("take \"serve\", \"unready\" or \"fence\"".to_owned()),
    })?;
    Ok(healing)
}

/// Why `cluster.replace_after` has no effect, if it is set.
pub(super) fn idle_replacement(healing: &HealingConfig, is_manual: bool) -> Option<String> {
    let replace_after = healing.replace_after?;
    if is_manual {
        return Some("it has no effect while cluster.layout is \"manual\"".to_owned());
    }
    let is_late = healing.remove_after.is_some_and(|remove_after| remove_after < replace_after);
    is_late
        .then(|| "a lost member is removed before it can be replaced: set this below cluster.remove_after".to_owned())
}

/// `None` for `off`. Zero is refused, because other programs take it for "never".
fn delay(text: &str) -> Result<Option<Duration>, String> {
    match (text, quantity::parse_duration(text)) {
        ("off", _) => Ok(None),
        (_, Ok(delay)) if delay >= Duration::from_secs(1) => Ok(Some(delay)),
        _ => Err("take \"off\", or a time of \"1s\" or more, like \"15m\"".to_owned()),
    }
}
