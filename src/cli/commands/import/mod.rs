//! `meshwork import`: copies the keys of a running Redis into a namespace, while both serve.
//!
//! `address` connects, `wire` parses RESP, `source` reads keys and values, and `value` writes them. The next batch is
//! read while the current one is written, so at most two batches are in memory. Collections that
//! exceed `value_max` are copied between batches, page by page.

mod address;
mod source;
mod value;
mod wire;

use crate::args::ChangeArgs;
use crate::bulk_parts::Filling;
use crate::bulk_write::{Outcome, Target};
use crate::connect;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use address::Address;
use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, stream};
use meshwork_client::{Error, ErrorKind};
use serde::Serialize;
use source::{Batch, KeyContent, Source, Type};
use std::{collections::BTreeMap, path::PathBuf, time::Instant};

/// The number of writes in flight.
const CONCURRENT_WRITES: usize = 256;
/// The number of keys that the report names for each reason to skip.
const EXAMPLE_KEYS: usize = 10;
const NEEDS_FEATURE: &str =
    "collections above value_max need the feature large-collections (`meshwork upgrade finalize`)";

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The server: redis://HOST or redis://USER:PASSWORD@HOST:PORT/DB, with rediss:// for TLS. The password can also be
    /// in REDISCLI_AUTH
    // Not an `Address`, because clap would print an invalid one with its password.
    #[arg(value_name = "URL")]
    source: String,
    /// The namespace to write to
    #[arg(short, long, default_value = "default", value_name = "NAME")]
    namespace: String,
    /// Copy only keys that match this pattern, such as user:*
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// Keep existing keys instead of overwriting them
    #[arg(long)]
    keep: bool,
    /// The authority of the server's certificate (PEM) [default: the system's trusted authorities]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    #[command(flatten)]
    client: ChangeArgs,
}

/// Keys that were not copied for one reason.
#[derive(Debug, Default, Serialize)]
struct Skipped {
    keys: u64,
    /// The first few of these keys.
    named: Vec<String>,
}

/// The object of `-o json`.
#[derive(Debug, Default, Serialize)]
struct Report {
    namespace: String,
    dry_run: bool,
    copied: u64,
    /// Copied keys by their type in Redis.
    types: BTreeMap<&'static str, u64>,
    /// The total size of the copied values.
    bytes: u64,
    /// Keys that the namespace had already.
    kept: u64,
    /// Keys that were deleted or expired before they were copied.
    gone: u64,
    /// Why keys were not copied.
    skipped: BTreeMap<&'static str, Skipped>,
    seconds: f64,
}

/// `meshwork import`.
pub(crate) async fn run(args: ImportArgs, output: Output) -> Result<(), Failure> {
    let ImportArgs { source, namespace, pattern, keep, cacert, client } = args;
    let mut address: Address = source.parse().map_err(|why| Failure::usage(format!("the URL is invalid: {why}")))?;
    if address.password.is_none() {
        address.password = std::env::var("REDISCLI_AUTH").ok().filter(|password| !password.is_empty());
    }
    let mesh = connect::connect(&client).await?;
    let settings = meshwork_admin::manage::namespaces::one(&mesh, &namespace).await?;
    let target = Target::new(&mesh, &settings, keep, client.dry_run).with_features(&mesh).await?;
    let failed = |error: std::io::Error| {
        let why = address.without_password(&error.to_string());
        let failure = Failure::new(Exit::Failed, format!("reading from Redis at {address}: {why}"));
        failure.next(match error.kind() {
            std::io::ErrorKind::PermissionDenied => "check the user, the password and the database in the address",
            std::io::ErrorKind::InvalidData => "check the address: another kind of server may listen there",
            _ => "check that Redis runs, then run the import again; with --keep it passes over what was copied",
        })
    };
    let begun = Instant::now();
    let stream = address.connect(cacert.as_deref()).await?;
    let mut source = Source::open(stream, &address, pattern, target.value_max).await.map_err(failed)?;
    let bar = output.progress_of_keys(source.count().await.map_err(failed)?);

    let mut report = Report { namespace, dry_run: client.dry_run, ..Report::default() };
    let mut batch = source.next().await.map_err(failed)?;
    while let Some(read) = batch {
        let keys = read.len() as u64;
        let (written, next) = tokio::join!(write(&target, read, &mut report), source.next());
        let large = written?;
        batch = next.map_err(failed)?;
        for (key, kind) in large {
            copy_large(&mut source, &target, &key, kind, &mut report).await.map_err(failed)??;
        }
        bar.inc(keys);
    }
    bar.finish_and_clear();
    report.seconds = begun.elapsed().as_secs_f64();
    output.data(&report, text)
}

fn write_failure(error: Error) -> Failure {
    let next = format!("{}; then run the import again", error.hint());
    connect::failure(error).next(next)
}

fn size(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

/// Writes one batch. Returns the collections that are too large for that.
async fn write(target: &Target, batch: Batch, report: &mut Report) -> Result<Vec<(Bytes, Type)>, Failure> {
    let one = |(key, found): (Bytes, KeyContent)| async move {
        let KeyContent::Value { kind, parts, expires, fields_expire } = &found else {
            return Ok((key, found, Outcome::Gone));
        };
        match value::write(target, &key, *kind, parts, *expires, fields_expire).await {
            Err(error) if *error.kind() == ErrorKind::TooLarge => Ok((key, KeyContent::too_long(*kind), Outcome::Gone)),
            written => written.map(|outcome| (key, found, outcome)),
        }
    };
    let (mut written, mut large) = (stream::iter(batch).map(one).buffer_unordered(CONCURRENT_WRITES), Vec::new());
    while let Some(done) = written.next().await {
        let (key, found, outcome) = done.map_err(write_failure)?;
        match found {
            KeyContent::Value { kind, parts, .. } => report.note(kind, size(&parts), outcome),
            KeyContent::Large(kind) if target.takes_large => large.push((key, kind)),
            KeyContent::Large(_) => report.skip(NEEDS_FEATURE, &key),
            KeyContent::Skipped(why) => report.skip(why, &key),
            KeyContent::Gone => report.gone += 1,
        }
    }
    Ok(large)
}

/// Copies a collection page by page. The outer error is from Redis, and the inner one from the mesh.
async fn copy_large(
    source: &mut Source,
    target: &Target,
    key: &Bytes,
    kind: Type,
    report: &mut Report,
) -> std::io::Result<Result<(), Failure>> {
    let (mut pages, expires) = source.pages(key, kind).await?;
    let (mut filling, mut bytes, mut skipped) = (Filling::new(target, key, expires), 0, Ok(None));
    while !filling.is_over() {
        match pages.next().await {
            Ok(Some(KeyContent::Value { parts, fields_expire, .. })) => {
                bytes += size(&parts);
                value::add(target, &mut filling, kind, &parts, &fields_expire).await;
            }
            Ok(None) => break,
            other => {
                skipped = other.map(|page| if let Some(KeyContent::Skipped(why)) = page { Some(why) } else { None });
                filling.abandon();
            }
        }
    }
    let written = filling.finish().await;
    match (skipped?, written) {
        (_, Err(error)) if *error.kind() == ErrorKind::TooLarge => report.skip(source::ELEMENT_TOO_LONG, key),
        (_, Err(error)) => return Ok(Err(write_failure(error))),
        (Some(why), Ok(_)) => report.skip(why, key),
        (None, Ok(outcome)) => report.note(kind, bytes, outcome),
    }
    Ok(Ok(()))
}

impl Report {
    /// Counts a key whose value has this many bytes.
    fn note(&mut self, kind: Type, bytes: u64, outcome: Outcome) {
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

    fn skip(&mut self, why: &'static str, key: &[u8]) {
        let skipped = self.skipped.entry(why).or_default();
        skipped.keys += 1;
        if skipped.named.len() < EXAMPLE_KEYS {
            skipped.named.push(match std::str::from_utf8(key) {
                Ok(text) if !text.contains(char::is_control) => text.to_owned(),
                Ok(_) | Err(_) => key.escape_ascii().to_string(),
            });
        }
    }
}

fn text(report: &Report) -> String {
    let types = report.types.iter().map(|(name, count)| format!("{count} {name}")).collect::<Vec<_>>().join(", ");
    let of = if types.is_empty() { String::new() } else { format!(": {types}; {} bytes", report.bytes) };
    let mut rows = vec![(if report.dry_run { "would copy" } else { "copied" }, format!("{} keys{of}", report.copied))];
    if report.kept > 0 {
        rows.push(("kept", format!("{} keys that {} has already", report.kept, report.namespace)));
    }
    if report.gone > 0 {
        rows.push(("gone", format!("{} keys that were deleted or expired first", report.gone)));
    }
    for (why, Skipped { keys, named }) in &report.skipped {
        let more = if *keys > named.len() as u64 { ", …" } else { "" };
        rows.push(("skipped", format!("{keys} keys, because {why}: {}{more}", named.join(", "))));
    }
    rows.push(("took", format!("{:.1} s", report.seconds)));
    output::pairs(&rows)
}
