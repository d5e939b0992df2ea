//! The result of `import --follow`: its JSON and its text.

use super::super::report;
use super::super::survey::Left;
use super::super::verify::Comparison;
use super::mirror::Mirror;
use crate::output;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The object of `-o json`.
#[derive(Serialize)]
pub(super) struct Summary {
    /// The way in which each server was followed.
    followed: BTreeMap<String, &'static str>,
    /// A key counts each time that it is copied.
    copied: u64,
    /// The count of the lag line: it includes deletes, and leaves out the full copies.
    changed: u64,
    full_copies: u64,
    resumes: u64,
    /// The number of keys that the full copies have deleted, by namespace.
    deleted: BTreeMap<String, u64>,
    /// The first keys that other clients have written in the mesh.
    other_writes: BTreeSet<String>,
    #[serde(skip)]
    replaces: bool,
    created: Vec<String>,
    settings: Vec<String>,
    libraries: BTreeSet<String>,
    left: Left,
    pub(super) comparison: Option<Comparison>,
    pause_seconds_left: Option<u64>,
}

impl Summary {
    pub(super) fn of(mirror: Mirror<'_>, comparison: Option<Comparison>, pause_seconds_left: Option<u64>) -> Self {
        let (mut backlog, full_copies) = (mirror.backlog.lock(), mirror.full_copies);
        let servers = mirror.survey.servers().into_iter().map(ToString::to_string);
        let (followed, resumes) = (servers.zip(backlog.feeds.iter().map(|feed| feed.way)).collect(), backlog.resumes);
        let report::Report { copied, created, settings, libraries, left, .. } = mirror.report;
        let deleted = mirror.deleted;
        Self {
            followed,
            copied,
            changed: mirror.status.changed.position(),
            full_copies,
            resumes,
            deleted,
            replaces: mirror.args.follow.replace,
            other_writes: std::mem::take(&mut backlog.other_writes),
            created,
            settings,
            libraries,
            left,
            comparison,
            pause_seconds_left,
        }
    }

    /// The operator's next step after a successful switch.
    pub(super) fn advice(&self) -> String {
        let except = if report::left(&self.left).is_empty() { "" } else { ", except for the lines `left`" };
        let next = match self.pause_seconds_left {
            Some(left) => format!("move the writers to it within {left} s, before the pause ends"),
            None => "start the writers on it".to_owned(),
        };
        format!("the mesh has every write{except}: {next}")
    }

    pub(super) fn text(&self) -> String {
        let mut rows: Vec<_> =
            self.followed.iter().map(|(server, way)| ("followed", format!("{server} by {way}"))).collect();
        let times = if self.full_copies == 1 { "once".to_owned() } else { format!("{} times", self.full_copies) };
        rows.push(("copied", format!("all keys {times}, and {} changed keys", self.changed)));
        rows.extend(self.deleted.iter().map(|(name, keys)| ("deleted", format!("{keys} keys in {name}"))));
        if !self.other_writes.is_empty() {
            let keys = Vec::from_iter(self.other_writes.iter().cloned()).join(", ");
            let rest = if self.replaces { "deleted" } else { "kept" };
            rows.push(("others", format!("other clients wrote to keys such as {keys}")));
            rows.push(("", format!("the import has restored the keys of the source, and {rest} the others")));
        }
        rows.extend(self.created.iter().map(|name| ("created", format!("the namespace {name}"))));
        rows.extend(self.libraries.iter().map(|name| ("library", name.clone())));
        rows.extend(self.comparison.iter().flat_map(Comparison::rows));
        rows.extend(report::left(&self.left).into_iter().map(|text| ("left", text)));
        output::pairs(&rows)
    }
}
