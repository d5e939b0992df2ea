//! `--verify`: compares a Redis with the mesh in both directions, and writes nothing.

use super::connection::Dialer;
use super::database::{Database, MeshKeys};
use super::destination::{Destination, WriteMode};
use super::digest::Digest;
use super::filter::KeyFilter;
use super::pairing::{DatabaseMap, Pairing};
use super::report::{self, printable};
use super::source::{Batch, KeyContent};
use super::survey::{Left, Survey};
use crate::bulk_write::Target;
use crate::connect;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use meshwork_client::Mesh;
use serde::Serialize;
use std::collections::BTreeSet;

/// The number of reads in flight.
const CONCURRENT_READS: usize = 128;
/// The number of keys that the result names.
const NAMED_MAX: usize = 1_000;

/// A key that differs.
#[derive(Debug, Serialize)]
struct Difference {
    namespace: String,
    key: String,
    /// `missing`, `extra`, `value`, `expiry`, or the reason why the key cannot be copied.
    why: &'static str,
}

/// The result of a comparison.
#[derive(Debug, Default, Serialize)]
pub(super) struct Comparison {
    /// The keys of the source.
    compared: u64,
    pub(super) different: u64,
    differences: Vec<Difference>,
}

/// The object of `-o json`.
#[derive(Serialize)]
pub(super) struct Verified {
    #[serde(flatten)]
    comparison: Comparison,
    left: Left,
    /// Whether the mesh is the source.
    #[serde(skip)]
    is_export: bool,
}

/// The keys of a batch that differ. Large collections are left to the caller.
async fn differences(target: &Target, batch: &Batch) -> Result<Vec<(Bytes, &'static str)>, Failure> {
    let reads = stream::iter(batch).map(|(key, content)| async move {
        let why = match content {
            KeyContent::Skipped(why) => Some(*why),
            KeyContent::Large(_) => None,
            KeyContent::Value { .. } | KeyContent::Gone => {
                let mesh = Digest::of_mesh(target, key).await.map_err(connect::failure)?;
                Digest::of_content(target, content).difference(&mesh, target)
            }
        };
        Ok::<_, Failure>(why.map(|why| (key.clone(), why)))
    });
    let all: Vec<_> = reads.buffer_unordered(CONCURRENT_READS).try_collect().await?;
    Ok(all.into_iter().flatten().collect())
}

impl Comparison {
    /// Compares the keys of one database that pass `filter`; with `None` only its streams. `differs` gets each key that
    /// differs, with the index of its server.
    pub(super) async fn add(
        &mut self,
        database: &mut Database,
        filter: Option<&KeyFilter>,
        bar: &ProgressBar,
        differs: impl Fn(usize, Bytes),
    ) -> Result<(), Failure> {
        let target = database.destination.target();
        let namespace = target.namespace.name().to_owned();
        let mut note = |server: usize, found: Vec<(Bytes, &'static str)>| {
            for (key, why) in found {
                self.different += 1;
                if self.differences.len() < NAMED_MAX {
                    self.differences.push(Difference { namespace: namespace.clone(), key: printable(&key), why });
                }
                differs(server, key);
            }
        };
        for (server, source) in database.sources.iter_mut().enumerate() {
            if filter.is_some() {
                source.rewind()
            } else {
                source.restrict_to_streams()
            }
            while let Some(batch) = source.next().await? {
                let mut found = differences(target, &batch).await?;
                for (key, content) in &batch {
                    let KeyContent::Large(kind) = content else { continue };
                    let mesh = Digest::of_mesh(target, key).await.map_err(connect::failure)?;
                    let digest = Digest::of_pages(target, source, key, *kind).await?;
                    let why = digest.map_or_else(Some, |digest| digest.difference(&mesh, target));
                    found.extend(why.map(|why| (key.clone(), why)));
                }
                note(server, found);
                self.compared += batch.len() as u64;
                bar.inc(batch.len() as u64);
            }
        }
        let (Some(filter), mut scan) = (filter, MeshKeys::new(target)) else { return Ok(()) };
        while let Some(mut keys) = scan.next(target, filter).await? {
            bar.inc(keys.len() as u64);
            keys.retain(|key| target.may_delete(key));
            for (server, source) in database.sources.iter_mut().enumerate() {
                note(server, differences(target, &source.absent(keys.clone()).await?).await?);
            }
        }
        Ok(())
    }

    pub(super) fn rows(&self) -> Vec<(&'static str, String)> {
        let counts = format!("{} keys of Redis with the mesh; {} differ", self.compared, self.different);
        let mut rows = vec![("compared", counts)];
        rows.extend(
            self.differences.iter().map(|it| ("differs", format!("{} in {}: {}", it.key, it.namespace, it.why))),
        );
        let unnamed = self.different - self.differences.len() as u64;
        rows.extend((unnamed > 0).then(|| ("", format!("and {unnamed} more keys: select some with --match"))));
        rows
    }

    pub(super) fn verdict(&self) -> Result<(), Failure> {
        if self.different == 0 {
            return Ok(());
        }
        Err(Failure::new(Exit::Failed, format!("{} keys differ between the source and the mesh", self.different)).next(
            "stop all writers, check with --dry-run that all keys fit or leave some out with --skip, and copy them \
             again with --follow --replace; do not copy after the switch, because that discards the mesh's new writes",
        ))
    }
}

/// `--verify` of `import` and `export`.
pub(super) async fn run(
    (mesh, pairing): (&Mesh, &Pairing),
    (dialer, survey): (&Dialer, Survey),
    numbers: BTreeSet<u32>,
    is_export: bool,
    output: Output,
) -> Result<Verified, Failure> {
    let (mut comparison, bar) = (Comparison::default(), output.progress_of_keys(None));
    let map = DatabaseMap::of(mesh).await?;
    for number in numbers {
        let settings =
            map.require(&pairing.namespace_of(&map, number)?).map_err(|missing| match pairing.given(number) {
                Some(_) => missing,
                None => Failure::new(Exit::Failed, format!("the mesh lacks database {number}: {}", missing.what))
                    .next("import it, or compare one database with /DB in the URL"),
            })?;
        let mode = WriteMode { is_export, ..WriteMode::default() };
        let destination = Destination::open(mesh, settings.clone(), mode).await?;
        let mut database = Database::open(destination, (dialer, &survey), number, &pairing.filter).await?;
        comparison.add(&mut database, Some(&pairing.filter), &bar, |_, _| {}).await?;
    }
    bar.finish_and_clear();
    if survey.has_resharded(dialer).await? {
        return Err(Failure::new(Exit::Failed, "the comparison is incomplete, because slots of the cluster moved")
            .next("finish the resharding (`redis-cli --cluster check`), then verify again"));
    }
    let verified = Verified { comparison, left: survey.left, is_export };
    Ok(if is_export { verified.reversed() } else { verified })
}

impl Verified {
    /// The result for an export, which judges Redis by the mesh.
    fn reversed(mut self) -> Self {
        for difference in &mut self.comparison.differences {
            difference.why = match difference.why {
                "missing" => "only in Redis",
                "extra" => "missing in Redis",
                other => other,
            };
        }
        Self { left: Left::default(), ..self }
    }

    /// Prints the result, and fails if a key differs.
    pub(super) fn print(&self, output: Output) -> Result<(), Failure> {
        let mut rows = self.comparison.rows();
        rows.extend(report::left(&self.left).into_iter().map(|text| ("left", text)));
        output.data(self, |_| output::pairs(&rows))?;
        self.comparison.verdict().map_err(|failure| match self.is_export {
            true => Failure::new(
                Exit::Failed,
                format!("{} keys differ between the mesh and Redis", self.comparison.different),
            )
            .next("stop all writers, and export again into an empty Redis"),
            false => failure,
        })
    }
}
