//! The table of who reads. Each reader fetches all keys in its own way, and returns those that differ from the model.

mod backup;
mod command_line;
pub(super) mod redis;
mod rust_client;

use super::{model::Model, site::Site};
use crate::support::releases::{Release, V0_1_4};
use std::collections::BTreeMap;

/// What is wrong with each key that differs.
pub(super) type Differences = BTreeMap<String, String>;

pub(super) struct Reader {
    pub(super) name: &'static str,
    pub(super) compare: fn(&mut Site, &Model) -> Differences,
    /// The released version whose binary it needs.
    release: Option<Release>,
}

impl Reader {
    const fn new(name: &'static str, compare: fn(&mut Site, &Model) -> Differences) -> Self {
        Self { name, compare, release: None }
    }

    /// Whether it can run here. Otherwise it is named as skipped.
    pub(super) fn is_available(&self) -> bool {
        self.release.is_none_or(|release| release.binary(&format!("combinations with the {}", self.name)).is_some())
    }
}

pub(super) const PLAIN_CLIENT: &Reader = &READERS[0];

pub(super) const READERS: &[Reader] = &[
    Reader::new("plain client", redis::plain_client),
    Reader::new("cluster client", redis::cluster_client),
    Reader::new("script", redis::script),
    Reader::new("Rust client", rust_client::compare),
    Reader::new("backup", backup::compare),
    Reader {
        release: Some(V0_1_4),
        ..Reader::new("client of 0.1.4", |site, model| command_line::compare(site, model, V0_1_4))
    },
];
