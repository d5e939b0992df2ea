//! S41 `sets-aside`: a node with a disk ends a handback only after the refused values are in synced files.
//!
//! This is also the model of those files. Each batch takes up to 40 ms, and in mix F27 one handback in five fails to
//! write them.

use crate::scenario::Site;
use crate::time::{MS, Time};
use meshwork_core::outbox::{AsideCommand, AsideState, HandedBack, RefusedPart};
use std::collections::BTreeMap;

/// The files of one shard.
#[derive(Debug, Default)]
struct Files {
    /// The values since the last `Begin`.
    values: u64,
    busy_until: Time,
    is_failed: bool,
    /// Whether any handback has failed.
    has_failed: bool,
    /// The value count and the sync time of each completed handback.
    completed: Vec<(u64, Time)>,
}

/// The files of all shards.
#[derive(Debug, Default)]
pub struct AsideFiles {
    shards: BTreeMap<Site, Files>,
    may_fail: bool,
}

impl AsideFiles {
    /// Lets some handbacks fail from now on.
    pub fn allow_failures(&mut self) {
        self.may_fail = true;
    }

    /// A shard gives a command.
    pub fn on_command(&mut self, at: Time, site: Site, command: &AsideCommand<'_>) {
        let files = self.shards.entry(site).or_default();
        files.busy_until = files.busy_until.max(at + at / MS % 41 * MS);
        match command {
            AsideCommand::Begin(_) => {
                (files.values, files.is_failed) = (0, self.may_fail && (at / MS).is_multiple_of(5));
                files.has_failed |= files.is_failed;
            }
            AsideCommand::Add(value) => {
                files.values += u64::from(!matches!(value.part, RefusedPart::Page { continues: true, .. }));
            }
            AsideCommand::Complete { .. } if files.is_failed => {}
            AsideCommand::Complete { .. } => files.completed.push((files.values, files.busy_until)),
        }
    }

    /// The answer to `ShardOutbox::poll_set_aside`.
    pub fn state(&self, at: Time, site: Site) -> AsideState {
        match self.shards.get(&site) {
            Some(files) if at < files.busy_until => AsideState::Writing,
            Some(files) if files.is_failed => AsideState::Failed,
            Some(_) | None => AsideState::Written,
        }
    }

    /// Judges the result of a handback that a shard reports. `can_keep_all`: it has a disk, and no cold values.
    pub fn judge(&self, at: Time, site: Site, result: HandedBack, can_keep_all: bool) -> Option<String> {
        let HandedBack { refused, set_aside, .. } = result;
        let files = self.shards.get(&site);
        let is_synced = |(values, synced_at): &(u64, Time)| *values == set_aside && *synced_at <= at;
        if set_aside > 0 && !files.is_some_and(|files| files.completed.iter().any(is_synced)) {
            return Some(format!("{site:?} reports {set_aside} values as set aside, but no synced file has them"));
        }
        let is_excused = !can_keep_all || files.is_some_and(|files| files.has_failed);
        (set_aside < refused && !is_excused).then(|| format!("{site:?} sets aside {set_aside} of {refused} values"))
    }
}
