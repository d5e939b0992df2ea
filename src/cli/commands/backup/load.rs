//! Writes the entries of one namespace for `restore`, and reads them back.
//!
//! A full mesh acknowledges a write and evicts another key, perhaps of another namespace. So the caller reads back only
//! after it has written all namespaces.

use super::counted;
use super::inventory::{BackupFile, FileEntries, LargeCollection};
use crate::bulk_parts::Filling;
use crate::bulk_write::{Expiry, Outcome, Target, Value};
use crate::commands::import::ledger::Ledger;
use crate::connect;
use crate::error::{Exit, Failure};
use crate::output::Output;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;
use meshwork_admin::backup::format::{Content, Entry, OwnedField};
use meshwork_admin::monitor::explain::explain;
use meshwork_client::{Bytes, Error, ErrorKind, Mesh};
use meshwork_core::time::Wall;
use meshwork_core::value::{End, Field, Kind, ListChange, Mutation, MutationOp, PutCondition, Registers, StreamChange};
use meshwork_core::wire::inspect::ReplicaCopy;
use serde::Serialize;
use std::time::{Duration, Instant};

/// The number of writes in flight.
const CONCURRENT_WRITES: usize = 256;
/// The most absent keys that are examined for a delete, in total and at once.
const EXAMINED_MAX: usize = 100_000;
const CONCURRENT_EXAMINATIONS: usize = 16;

/// The outcomes of entries.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Counts {
    /// Entries in the file.
    pub(super) entries: u64,
    /// Entries written; under `--dry-run`, entries that have not expired.
    pub(super) restored: u64,
    /// Entries whose keys already existed.
    pub(super) kept: u64,
    /// Entries that had expired.
    pub(super) expired: u64,
    /// Entries that the mesh rejected.
    pub(super) refused: u64,
    /// Entries that were written or kept, and were not in the mesh at the end.
    pub(super) missing: u64,
}

impl std::iter::Sum for Counts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, it| Self {
            entries: sum.entries + it.entries,
            restored: sum.restored + it.restored,
            kept: sum.kept + it.kept,
            expired: sum.expired + it.expired,
            refused: sum.refused + it.refused,
            missing: sum.missing + it.missing,
        })
    }
}

/// The account of the keys of one namespace.
struct Tally {
    counts: Counts,
    /// The reason of the first rejection.
    refusal: Option<Error>,
    ledger: Ledger,
}

/// The restore of one namespace.
pub(super) struct Load {
    target: Target,
    tally: Tally,
}

impl Tally {
    /// Counts the outcome of a key that exists until `ends`, in milliseconds since 1970.
    fn add(&mut self, target: &Target, key: &[u8], ends: u64, outcome: Result<Outcome, Error>) -> Result<(), Failure> {
        match outcome {
            Ok(Outcome::Copied) => self.counts.restored += 1,
            Ok(Outcome::Kept) => self.counts.kept += 1,
            Ok(Outcome::Gone) => {
                self.counts.expired += 1;
                return Ok(());
            }
            // These errors affect only this entry.
            Err(error) if matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::Invalid | ErrorKind::WrongKind) => {
                self.counts.refused += 1;
                self.refusal.get_or_insert(error);
                return Ok(());
            }
            Err(error) => return Err(self.stopped(target, error)),
        }
        let left = Duration::from_millis(ends).saturating_sub(target.namespace.now());
        self.ledger.add(key, Instant::now().checked_add(target.ttl(None).map_or(left, |most| most.min(left))))
    }

    fn stopped(&self, target: &Target, error: Error) -> Failure {
        let Counts { entries, restored, kept, expired, .. } = self.counts;
        let (is_full, failure) = (*error.kind() == ErrorKind::OutOfMemory, connect::failure(error));
        let (left, name) = (entries.saturating_sub(restored + kept + expired), target.namespace.name());
        let what =
            format!("the restore of {name} has stopped with {left} of {} missing: {}", counted(entries), failure.what);
        match is_full {
            true => Failure::new(Exit::Failed, what).next("add memory or nodes, then restore the file again"),
            false => Failure::new(failure.exit, what).next("see `meshwork status`, then restore the file again"),
        }
    }
}

impl Load {
    /// For a namespace with this many entries in the file.
    pub(super) fn new(target: Target, entries: u64, ledger: Ledger) -> Self {
        Self { target, tally: Tally { counts: Counts { entries, ..Counts::default() }, refusal: None, ledger } }
    }

    /// Writes the entries of the reader's current namespace. `large` describes its collections with several entries.
    pub(super) async fn write(
        &mut self,
        mesh: &Mesh,
        (file, reader): (&BackupFile, &mut FileEntries<'_>),
        large: &[LargeCollection],
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let (Self { target, tally }, mut large, mut unfinished) = (self, large.iter(), None);
        let target = &*target;
        while let Some(block) = reader.block().map_err(|error| file.failure(error))? {
            let keys = block.iter().filter(|entry| !entry.continues).count();
            // The parts of a large collection are written in order, and all other entries concurrently.
            let mut whole = Vec::new();
            for entry in block {
                if unfinished.is_none() && !entry.continues {
                    whole.push(entry);
                    continue;
                }
                let begin = || (begin_filling(target, &entry, large.next().copied().unwrap_or_default()), 0);
                let (mut filling, ends) = unfinished.take().unwrap_or_else(begin);
                add(&mut filling, &entry.content).await;
                let ends = end_of(&entry).max(ends);
                if entry.continues {
                    unfinished = Some((filling, ends));
                } else {
                    tally.add(target, &entry.key, ends, finish(filling).await)?;
                }
            }
            write_all(mesh, target, &whole, tally).await?;
            bar.inc(keys as u64);
        }
        Ok(())
    }

    /// Reads all keys again. Returns the counts, and the reason of the first rejection.
    pub(super) async fn read_back(self, mesh: &Mesh, output: Output) -> Result<(Counts, Option<Error>), Failure> {
        let Self { target, tally: Tally { mut counts, refusal, ledger } } = self;
        let mut absent = Vec::new();
        let note = |key: &[u8]| {
            counts.missing += 1;
            if absent.len() <= EXAMINED_MAX {
                absent.push(key.to_vec());
            }
        };
        ledger.read_back(&target, note, output).await?;
        let deleted = stream::iter(&absent).map(|key| is_deleted(mesh, target.namespace.name(), key));
        if absent.len() <= EXAMINED_MAX && deleted.buffer_unordered(CONCURRENT_EXAMINATIONS).all(async |is| is).await {
            counts.missing = 0;
        }
        Ok((counts, refusal))
    }
}

/// Whether a client has deleted an absent key, emptied it or let it expire. An evicted or lost key leaves no such copy.
async fn is_deleted(mesh: &Mesh, namespace: &str, key: &[u8]) -> bool {
    let Ok(report) = explain(mesh, namespace, key).await else { return false };
    let copies = report.copies.iter().filter(|it| it.owner).filter_map(|it| it.copy.as_ref());
    let (lost, written): (Vec<_>, Vec<_>) =
        copies.partition(|copy| matches!(copy.held, ReplicaCopy::Ghost | ReplicaCopy::Absent));
    written.len() > lost.len()
}

/// Writes keys that have one entry each, concurrently.
async fn write_all(mesh: &Mesh, target: &Target, entries: &[Entry], tally: &mut Tally) -> Result<(), Failure> {
    let write = async |entry| (entry, write_one(mesh, target, entry).await);
    let mut written = stream::iter(entries).map(write).buffer_unordered(CONCURRENT_WRITES);
    while let Some((entry, outcome)) = written.next().await {
        tally.add(target, &entry.key, end_of(entry), outcome)?;
    }
    Ok(())
}

fn expiry(entry: &Entry) -> Expiry {
    entry.expires_at.map_or(Expiry::Never, |at| Expiry::Mesh(Wall(at)))
}

/// When the last element of an entry expires, in milliseconds since 1970; `u64::MAX` means never.
fn end_of(entry: &Entry) -> u64 {
    let of_elements = match &entry.content {
        Content::Fields(fields) => {
            fields.iter().map(|it| it.as_field().expires_at.map_or(u64::MAX, |at| at.0)).max().unwrap_or(0)
        }
        Content::Named(_, elements) if elements.is_empty() => 0,
        Content::Named(..) | Content::String(_) | Content::Deleted => u64::MAX,
    };
    of_elements.min(entry.expires_at.unwrap_or(u64::MAX))
}

/// Writes a key that has one entry.
async fn write_one(mesh: &Mesh, target: &Target, entry: &Entry) -> Result<Outcome, Error> {
    let (key, expires) = (&entry.key, expiry(entry));
    let is_same = |there: &meshwork_client::Entry| Content::of(&there.value) == entry.content;
    let written = match &entry.content {
        Content::String(value) => {
            return match meshwork_gateway::libraries_in_entry(target.namespace.name(), key, value) {
                Some(libraries) if !libraries.is_empty() => Box::pin(add_libraries(mesh, target, &libraries)).await,
                _ => target.write(key, &Value::Text(value), expires).await,
            };
        }
        Content::Deleted => return Ok(Outcome::Gone),
        Content::Named(kind, elements) => {
            let value = Value::Collection { edit: edit_of(*kind, elements), is_same: &is_same };
            target.write(key, &value, expires).await
        }
        Content::Fields(fields) => {
            target.write_fields(key, fields.iter().map(OwnedField::as_field).collect(), expires).await
        }
    };
    let is_too_large = written.as_ref().is_err_and(|error| *error.kind() == ErrorKind::TooLarge);
    if !is_too_large || matches!(entry.content, Content::Named(Kind::HyperLogLog, _)) {
        return written;
    }
    let mut filling = Filling::new(target, key, expires);
    add(&mut filling, &entry.content).await;
    finish(filling).await
}

/// One key holds all libraries of a mesh. Keeping or overwriting that key would lose those of one side.
async fn add_libraries(mesh: &Mesh, target: &Target, libraries: &[Bytes]) -> Result<Outcome, Error> {
    let added = meshwork_gateway::import_libraries(mesh, libraries, target.keep, false).await;
    added.map(|()| Outcome::Copied).map_err(|why| {
        let error = Error::new(ErrorKind::Invalid, format!("the functions cannot be loaded: {why}"));
        error.with_hint("compare them with `FUNCTION LIST`")
    })
}

/// Begins a collection with several entries. An existing one stays if the saved one cannot replace it.
fn begin_filling<'t>(target: &'t Target, first: &Entry, collection: LargeCollection) -> Filling<'t> {
    let mut filling = Filling::new(target, &first.key, expiry(first));
    filling.announce(collection.longest);
    if collection.is_void {
        filling.abandon();
    }
    filling
}

/// Ends the write of a large collection. It is an error if the mesh has lost its earlier parts.
async fn finish(filling: Filling<'_>) -> Result<Outcome, Error> {
    if filling.has_vanished() {
        let text = "a collection was evicted or deleted while it was written";
        return Err(Error::new(ErrorKind::TooLarge, text).with_hint("give the namespace more memory"));
    }
    filling.finish().await
}

/// Writes one part of a large collection.
async fn add(filling: &mut Filling<'_>, content: &Content) {
    match content {
        Content::Named(kind, elements) => {
            let elements = elements.iter().map(|(name, value)| Field { name, value, expires_at: None });
            filling.add(*kind, elements.collect()).await;
        }
        Content::Fields(fields) => filling.add(Kind::Hash, fields.iter().map(OwnedField::as_field).collect()).await,
        Content::String(_) | Content::Deleted => filling.abandon(),
    }
}

/// The mutation that creates a set, hash, sorted set, list, HyperLogLog or stream with these elements.
fn edit_of(kind: Kind, elements: &[(Vec<u8>, Vec<u8>)]) -> Mutation<'_> {
    let change = match kind {
        Kind::List => {
            let values = elements.iter().map(|(_, value)| &**value).collect();
            MutationOp::List(ListChange::Push { end: End::Last, present: false, values })
        }
        Kind::Stream => {
            let parts = elements.iter().map(|(name, value)| (&**name, &**value)).collect();
            MutationOp::Stream(StreamChange::Fill(parts))
        }
        Kind::HyperLogLog => {
            let mut seen = Registers::default();
            elements.iter().flat_map(|(_, ranks)| ranks).enumerate().for_each(|(at, rank)| seen.add(at, *rank));
            MutationOp::Count(seen)
        }
        Kind::String | Kind::Counter | Kind::Set | Kind::Hash | Kind::SortedSet => {
            let pairs = elements.iter().map(|(name, value)| (&**name, &**value)).collect();
            MutationOp::Put { pairs, only: PutCondition::default() }
        }
    };
    Mutation { kind, change }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_client::NamespaceSettings;

    fn load(mesh: &Mesh) -> Load {
        Load::new(Target::new(mesh, &NamespaceSettings::new("copy"), true, false), 1, Ledger::new())
    }

    fn entry(key: &str, content: Content) -> Entry {
        Entry { key: key.as_bytes().to_vec(), expires_at: None, content, continues: false }
    }

    #[tokio::test]
    async fn an_entry_is_written_again_after_a_failure_that_passes() {
        let mesh = Mesh::fake();
        let set = Content::Named(Kind::Set, vec![(b"a".to_vec(), Vec::new())]);
        for (key, content) in [("text", Content::String(b"Ada".to_vec())), ("set", set)] {
            let Load { target, mut tally } = load(&mesh);
            mesh.faults().fail_next(Error::new(ErrorKind::Overloaded, "the node has too much to do"));
            let written = write_all(&mesh, &target, &[entry(key, content)], &mut tally).await;
            assert!(written.is_ok() && tally.refusal.is_none(), "{key}");
            assert_eq!((tally.counts.restored, tally.counts.kept), (1, 0), "{key}");
        }
    }
}
