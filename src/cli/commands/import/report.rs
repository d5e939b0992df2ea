//! The result of an import: its JSON, its text and its exit code.

use super::capacity::Fit;
use super::source::{MOVED, Type};
use super::survey::Left;
use crate::bulk_write::Outcome;
use crate::error::{Exit, Failure};
use crate::output;
use indicatif::HumanBytes;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The number of keys that the report names for each reason.
const EXAMPLE_KEYS: usize = 10;

/// A number of keys, with the names of the first ones.
#[derive(Debug, Default, Serialize)]
pub(super) struct Keys {
    keys: u64,
    named: Vec<String>,
}

/// The name of a key in a report.
pub(super) fn printable(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        Ok(_) | Err(_) => key.escape_ascii().to_string(),
    }
}

impl Keys {
    pub(super) fn add(&mut self, key: &[u8]) {
        self.keys += 1;
        if self.named.len() < EXAMPLE_KEYS {
            self.named.push(printable(key));
        }
    }

    pub(super) fn examples(&self) -> String {
        format!("{}{}", self.named.join(", "), if self.keys > self.named.len() as u64 { ", …" } else { "" })
    }
}

/// One database of one server.
#[derive(Debug, Serialize)]
pub(super) struct Copied {
    pub(super) server: String,
    pub(super) database: u32,
    pub(super) namespace: String,
    pub(super) copied: u64,
}

/// The object of `-o json`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// The namespace of the first database.
    pub(super) namespace: String,
    pub(super) dry_run: bool,
    pub(super) copied: u64,
    /// Copied keys by their type in Redis.
    pub(super) types: BTreeMap<&'static str, u64>,
    /// The total size of the copied values.
    pub(super) bytes: u64,
    /// Keys that the namespace had already.
    pub(super) kept: u64,
    /// All kept collections that lack elements of the source.
    pub(super) left_collections: Vec<String>,
    /// All kept counters that differ from the source.
    pub(super) left_counters: Vec<String>,
    /// Large lists that changed during their copy, which may have lost or repeated elements.
    pub(super) changed: Keys,
    /// Keys that were deleted or expired before they were copied.
    pub(super) gone: u64,
    /// Keys that were not copied, by reason.
    pub(super) skipped: BTreeMap<&'static str, Keys>,
    /// The libraries of functions that were copied, or with `--keep` were there already.
    pub(super) libraries: BTreeSet<String>,
    /// The libraries of functions that were not copied, and why.
    pub(super) functions: BTreeSet<String>,
    pub(super) functions_error: Option<String>,
    /// Keys that were written, and were not in the mesh at the end.
    pub(super) missing: Keys,
    pub(super) sources: Vec<Copied>,
    /// The namespaces that the import created.
    pub(super) created: Vec<String>,
    /// Sentences about the settings and the map of databases.
    pub(super) settings: Vec<String>,
    pub(super) left: Left,
    /// Whether slots of the cluster moved during the import.
    pub(super) resharded: bool,
    /// The estimate of a dry run; `None` also if a node did not answer.
    pub(super) memory: Option<Fit>,
    pub(super) seconds: f64,
}

impl Report {
    /// Counts a key. `bytes` is the size of its value.
    pub(super) fn note(&mut self, kind: Type, bytes: u64, outcome: Outcome) {
        match outcome {
            Outcome::Copied => {
                self.copied += 1;
                *self.types.entry(kind.name()).or_default() += 1;
                self.bytes += bytes;
            }
            Outcome::Kept => self.kept += 1,
            Outcome::Gone => self.gone += 1,
        }
    }

    pub(super) fn skip(&mut self, why: &'static str, key: &[u8]) {
        self.resharded |= why == MOVED;
        self.skipped.entry(why).or_default().add(key);
    }

    /// Fails if the copy is incomplete. A dry run fails if the copy would be.
    pub(super) fn verdict(&self) -> Result<(), Failure> {
        let skipped: u64 = self.skipped.values().map(|it| it.keys).sum();
        let more_memory = "raise memory.limit or the namespace's memory_max, or add nodes";
        let (what, next) = if self.missing.keys > 0 {
            let keys = self.missing.keys;
            let what = format!("{keys} copied keys are not in the mesh: it evicted them, or clients deleted them");
            (what, format!("check the memory with --dry-run; {more_memory}; then run the import again"))
        } else if self.resharded {
            let what = "keys may be missing, because slots of the cluster moved during the import".to_owned();
            (what, "finish the resharding (`redis-cli --cluster check`), then import again".to_owned())
        } else if skipped > 0 {
            let next = "remove the causes in the report, or leave these keys out with --skip PATTERN";
            (format!("{skipped} keys were skipped"), next.to_owned())
        } else if self.changed.keys > 0 {
            let what = format!("{} lists changed during their copy, so elements may be lost", self.changed.keys);
            (what, "stop their writers and import again, or import with --follow --replace".to_owned())
        } else if !self.left_collections.is_empty() || !self.left_counters.is_empty() {
            let (collections, counters) = (self.left_collections.len(), self.left_counters.len());
            let what = format!("--keep left data of {collections} collections and {counters} counters behind");
            (what, "merge them yourself, or overwrite each: import with --match KEY and without --keep".to_owned())
        } else if !self.functions.is_empty() {
            let next = "remove the cause in the report, use an administrator's certificate, or add --skip-functions";
            (format!("{} libraries of functions were skipped", self.functions.len()), next.to_owned())
        } else if self.memory.as_ref().is_some_and(|memory| !memory.fits) {
            ("the data does not fit into the mesh".to_owned(), more_memory.to_owned())
        } else {
            return Ok(());
        };
        Err(Failure::new(Exit::Failed, what).next(next))
    }

    pub(super) fn text(&self) -> String {
        let types = self.types.iter().map(|(name, count)| format!("{count} {name}")).collect::<Vec<_>>().join(", ");
        let of = if types.is_empty() { String::new() } else { format!(": {types}; {} bytes", self.bytes) };
        let mut rows = vec![(if self.dry_run { "would copy" } else { "copied" }, format!("{} keys{of}", self.copied))];
        for Copied { server, database, namespace, copied } in &self.sources {
            rows.push(("", format!("{copied} keys from {server}/{database} into {namespace}")));
        }
        for name in &self.created {
            rows.push((if self.dry_run { "would create" } else { "created" }, format!("the namespace {name}")));
        }
        // An import has already said these, when it made the changes.
        rows.extend(self.settings.iter().filter(|_| self.dry_run).map(|text| ("planned", text.clone())));
        if self.kept > 0 {
            rows.push(("kept", format!("{} keys that the mesh has already", self.kept)));
        }
        if !self.left_collections.is_empty() {
            let count = self.left_collections.len();
            rows.push(("left", format!("{count} kept collections have elements that only the source has:")));
            rows.extend(self.left_collections.iter().map(|key| ("", key.clone())));
        }
        if !self.left_counters.is_empty() {
            rows.push(("left", format!("{} kept counters differ from the source:", self.left_counters.len())));
            rows.extend(self.left_counters.iter().map(|key| ("", key.clone())));
        }
        if self.changed.keys > 0 {
            let (keys, examples) = (self.changed.keys, self.changed.examples());
            rows.push(("changed", format!("{keys} lists that changed during their copy: {examples}")));
        }
        if self.gone > 0 {
            rows.push(("gone", format!("{} keys that were deleted or expired first", self.gone)));
        }
        for (why, skipped) in &self.skipped {
            rows.push(("skipped", format!("{} keys, because {why}: {}", skipped.keys, skipped.examples())));
        }
        let list = |names: &BTreeSet<String>| names.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        if !self.libraries.is_empty() {
            rows.push(("libraries", list(&self.libraries)));
        }
        if let Some(why) = &self.functions_error {
            rows.push(("skipped", format!("the functions of the libraries {}: {why}", list(&self.functions))));
        }
        if self.missing.keys > 0 {
            let (keys, examples) = (self.missing.keys, self.missing.examples());
            rows.push(("missing", format!("{keys} keys that were evicted or deleted after the copy: {examples}")));
        }
        rows.extend(left(&self.left).into_iter().map(|text| ("left", text)));
        if self.dry_run {
            rows.push(("memory", self.memory.as_ref().map_or("unknown: a node does not answer".to_owned(), memory)));
        }
        rows.push(("took", format!("{:.1} s", self.seconds)));
        output::pairs(&rows)
    }
}

pub(super) fn left(left: &Left) -> Vec<String> {
    let mut lines = Vec::new();
    if !left.databases.is_empty() {
        let sizes = left.databases.iter().map(|(database, keys)| format!("{keys} keys in database {database}"));
        lines.push(format!("{}, because you named another database", sizes.collect::<Vec<_>>().join(", ")));
    }
    if !left.patterns.is_empty() {
        lines.push(format!("any keys that match {}, because of --skip", left.patterns.join(" or ")));
    }
    if left.functions {
        lines.push("any libraries of functions, because of --skip-functions".into());
    }
    if left.unlisted_functions {
        lines.push("possibly libraries of functions: allow `+function|list` at the server to copy them".into());
    }
    lines
}

fn memory(fit: &Fit) -> String {
    let verdict = if fit.fits { "the data fits" } else { "the data does not fit" };
    let (needed, free) = (HumanBytes(fit.needed_bytes), HumanBytes(fit.free_bytes));
    format!("{verdict}: {} needs about {needed}, and has {free} free under {}", fit.node, fit.limit)
}
