//! Copies the keys of a database into one namespace, and accounts for each key.
//!
//! The next batch is read while the current one is written, so at most two batches are in memory. Collections that
//! exceed `value_max` are copied between batches, page by page.

use super::capacity::{Demand, stored_bytes};
use super::digest::Digest;
use super::ledger::Ledger;
use super::paged_copy::{self, PagedCopy, last_expiry, size, write_failure};
use super::report::{Keys, Report, printable};
use super::source::{Batch, KeyContent, Source, Type};
use super::value;
use crate::bulk_write::{Outcome, Target};
use crate::error::Failure;
use crate::output::Output;
use crate::own_writes::OwnWrites;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use meshwork_client::{Error, ErrorKind, Mesh, NamespaceSettings};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of writes in flight.
const CONCURRENT_WRITES: usize = 256;
/// A write delays the expiry by its own duration, so `--follow` repeats a slower one.
const SLOW_WRITE: Duration = Duration::from_secs(1);

/// The flags that decide how keys are written.
#[derive(Clone, Copy, Default)]
pub(super) struct WriteMode {
    pub(super) keep: bool,
    pub(super) dry_run: bool,
    /// Whether this import creates the namespace. A dry run only plans to.
    pub(super) is_new: bool,
    /// Whether keys are copied repeatedly. A key that the source has lost is then deleted, and there is no ledger.
    pub(super) follows: bool,
    /// Whether keys that the import has not written are deleted too.
    pub(super) replaces: bool,
    /// Whether the mesh is the source, as in the comparison after an export.
    pub(super) is_export: bool,
}

/// Offers a key to another writer, with its type if it is a large collection. Returns whether that writer takes it.
pub(super) type HandOver<'a> = &'a dyn Fn(&Bytes, Option<Type>) -> bool;

/// A namespace that keys are copied into.
pub(super) struct Destination {
    settings: NamespaceSettings,
    is_new: bool,
    follows: bool,
    target: Arc<Target>,
    ledger: Ledger,
    /// The estimated memory of one copy of the copied keys.
    bytes: u64,
    /// The same for the largest collection that was copied in pages.
    largest: u64,
}

/// Reports those of the kept collections that have elements in the source which the mesh lacks.
async fn name_left(target: &Target, kept: Vec<(Bytes, Digest)>, report: &mut Report) -> Result<(), Failure> {
    let one = |(key, source): (Bytes, Digest)| async move {
        Digest::of_mesh(target, &key).await.map(|mesh| source.exceeds(&mesh, target).then_some(key))
    };
    let mut compared = stream::iter(kept).map(one).buffer_unordered(CONCURRENT_WRITES);
    while let Some(left) = compared.next().await {
        report.left_collections.extend(left.map_err(write_failure)?.map(|key| printable(&key)));
    }
    Ok(())
}

fn is_number(text: &[u8]) -> bool {
    std::str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok_and(f64::is_finite))
}

/// Reports those of the kept numbers that are another number in the mesh. A read does not show whether a client has set
/// the key or has counted up from zero, so both count as a loss.
async fn name_counters(target: &Target, kept: Vec<(Bytes, Bytes)>, report: &mut Report) -> Result<(), Failure> {
    let one = |(key, source): (Bytes, Bytes)| async move {
        let entry = target.retried(async |_| target.namespace.get_entry(&key).await).await?;
        let is_counter = entry.is_some_and(|entry| is_number(&entry.value) && entry.value != source);
        Ok::<_, Error>(is_counter.then(|| printable(&key)))
    };
    let reads = stream::iter(kept).map(one).buffer_unordered(CONCURRENT_WRITES);
    let names: Vec<_> = reads.try_collect().await.map_err(write_failure)?;
    report.left_counters.extend(names.into_iter().flatten());
    Ok(())
}

/// Writes one key. A value that turns out too long changes `content`.
async fn write_key(target: &Target, key: &Bytes, content: &mut KeyContent, follows: bool) -> Result<Outcome, Error> {
    let (begun, mut may_repeat) = (Instant::now(), follows);
    let outcome = loop {
        match &*content {
            KeyContent::Value { kind, parts, expires, fields_expire } => {
                match value::write(target, key, *kind, parts, *expires, fields_expire).await {
                    Err(error) if *error.kind() == ErrorKind::TooLarge => *content = KeyContent::too_long(*kind),
                    Ok(_) if may_repeat && expires.is_some() && begun.elapsed() > SLOW_WRITE => may_repeat = false,
                    written => break written?,
                }
            }
            KeyContent::Gone => break Outcome::Gone,
            KeyContent::Large(_) | KeyContent::Skipped(_) => return Ok(Outcome::Gone),
        }
    };
    if follows && outcome == Outcome::Gone && target.may_delete(key) {
        target.retried(async |_| target.delete(key).await).await?;
        target.own_writes.iter().for_each(|own| own.disown(key));
    }
    Ok(outcome)
}

impl Destination {
    pub(super) async fn open(mesh: &Mesh, settings: NamespaceSettings, mode: WriteMode) -> Result<Self, Failure> {
        let is_new = mode.is_new;
        // A dry run cannot read from a namespace that it has not created.
        let keep = mode.keep && !(is_new && mode.dry_run);
        let mut target = Target::new(mesh, &settings, keep, mode.dry_run);
        target.own_writes = mode.follows.then(|| OwnWrites::new(mode.replaces));
        target.finds_single_copies = mode.is_export;
        let target = Arc::new(target);
        Ok(Self { settings, is_new, follows: mode.follows, target, ledger: Ledger::new(), bytes: 0, largest: 0 })
    }

    pub(super) fn target(&self) -> &Arc<Target> {
        &self.target
    }

    /// Copies the keys that `source` reads.
    pub(super) async fn copy(
        &mut self,
        source: &mut Source,
        hand_over: HandOver<'_>,
        report: &mut Report,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let mut batch = source.next().await?;
        while let Some(read) = batch {
            let keys = read.len() as u64;
            let (large, next) = tokio::join!(self.write(read, hand_over, report), source.next());
            let large = large?;
            batch = next?;
            for (key, kind) in large {
                self.copy_large(source, &key, kind, report).await?;
            }
            bar.inc(keys);
        }
        Ok(())
    }

    /// Checks that the copied keys are in the mesh. A dry run subtracts the keys that it would replace.
    pub(super) async fn finish(self, report: &mut Report, output: Output) -> Result<Demand, Failure> {
        let replaced = match self.target.dry_run {
            false => self.ledger.check(&self.target, &mut report.missing, output).await?,
            true if self.is_new || self.target.keep => 0,
            true => self.ledger.check(&self.target, &mut Keys::default(), output).await?,
        };
        Ok(Demand { settings: self.settings, bytes: self.bytes.saturating_sub(replaced), largest: self.largest })
    }

    /// Writes one batch. Returns the collections that must be copied in pages.
    pub(super) async fn write(
        &mut self,
        mut batch: Batch,
        hand_over: HandOver<'_>,
        report: &mut Report,
    ) -> Result<Vec<(Bytes, Type)>, Failure> {
        batch.retain(|(key, content)| matches!(content, KeyContent::Large(_)) || !hand_over(key, None));
        let (target, longest) = (&*self.target, self.longest_life());
        let follows = self.follows;
        let one = |(key, mut found): (Bytes, KeyContent)| async move {
            write_key(target, &key, &mut found, follows).await.map(|outcome| (key, found, outcome))
        };
        let (mut written, mut large) = (stream::iter(batch).map(one).buffer_unordered(CONCURRENT_WRITES), Vec::new());
        let (mut kept, mut kept_numbers) = (Vec::new(), Vec::new());
        while let Some(done) = written.next().await {
            let (key, found, outcome) = done.map_err(write_failure)?;
            match &found {
                _ if outcome != Outcome::Kept => {}
                KeyContent::Value { kind: Type::Text, parts, .. } => {
                    kept_numbers.extend(is_number(&parts[0]).then(|| (key.clone(), parts[0].clone())));
                }
                _ => kept.push((key.clone(), Digest::of_content(target, &found))),
            }
            match found {
                KeyContent::Value { kind, parts, expires, fields_expire } => {
                    report.note(kind, size(&parts), outcome);
                    if outcome == Outcome::Copied && !follows {
                        self.bytes += stored_bytes(&key, kind.encoded_bytes(&parts) as u64);
                        let ends = [expires, last_expiry(&fields_expire), longest];
                        self.ledger.add(&key, ends.into_iter().flatten().min())?;
                    }
                }
                KeyContent::Large(kind) if hand_over(&key, Some(kind)) => {
                    report.note(kind, 0, Outcome::Copied);
                }
                KeyContent::Large(kind) => large.push((key, kind)),
                KeyContent::Skipped(why) => report.skip(why, &key),
                KeyContent::Gone => report.gone += 1,
            }
        }
        name_left(target, kept, report).await?;
        name_counters(target, kept_numbers, report).await?;
        Ok(large)
    }

    /// The time when the namespace's `ttl_max` expires a key that is written now.
    fn longest_life(&self) -> Option<Instant> {
        Instant::now().checked_add(self.target.ttl(None)?)
    }

    /// Copies a collection page by page.
    async fn copy_large(
        &mut self,
        source: &mut Source,
        key: &Bytes,
        kind: Type,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let (target, longest) = (&*self.target, self.longest_life());
        let PagedCopy { outcome, has_vanished, bytes, stored, ends } =
            paged_copy::copy(target, source, key, kind).await?;
        match outcome {
            Err(why) => report.skip(why, key),
            Ok(_) if has_vanished => report.missing.add(key),
            Ok(outcome) => report.note(kind, bytes, outcome),
        }
        if outcome == Ok(Outcome::Kept) {
            match Digest::of_pages(target, source, key, kind).await? {
                Ok(digest) => name_left(target, vec![(key.clone(), digest)], report).await?,
                Err(_) => report.left_collections.push(printable(key)),
            }
        }
        // The pages of a list are ranges of indexes, which a change shifts. Only a push at its end shifts none.
        if outcome == Ok(Outcome::Copied) && kind == Type::List && !target.dry_run {
            let now = Digest::of_pages(target, source, key, kind).await?.unwrap_or_default();
            if Digest::of_mesh(target, key).await.map_err(write_failure)?.exceeds(&now, target) {
                report.changed.add(key);
            }
        }
        if outcome == Ok(Outcome::Copied) {
            self.bytes += stored_bytes(key, stored);
            self.largest = self.largest.max(stored);
            self.ledger.add(key, [ends, longest].into_iter().flatten().min())?;
        }
        Ok(())
    }
}
