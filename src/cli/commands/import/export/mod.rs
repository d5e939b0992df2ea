//! `meshwork export`: copies the keys of the mesh into a running Redis. `commands` converts the values, and
//! `stale_keys` does the deletes of `--replace`.

mod commands;
mod stale_keys;

use super::address::Address;
use super::connection::{Connection, Dialer, Replies};
use super::database::{MeshKeys, first_key};
use super::filter::KeyFilter;
use super::pairing::{self, DatabaseMap, Pairing, Scope};
use super::report::{self, Keys};
use super::sentinel::SentinelArgs;
use super::stored::{self, Stored};
use super::survey::{Left, Survey};
use super::tls::TlsArgs;
use super::wire::{List, Pipeline};
use super::{Server, verify};
use crate::args::ClientArgs;
use crate::bulk_write::Target;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::{connect, units};
use bytes::Bytes;
use clap::Args;
use commands::KeyCommands;
use futures_util::{StreamExt, stream};
use meshwork_client::{ErrorKind, Mesh, NamespaceSettings};
use meshwork_core::time::Wall;
use meshwork_gateway::is_script_store;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The number of reads in flight.
const CONCURRENT_READS: usize = 64;
/// A pipeline is sent when it has this size.
const PIPELINE_BYTES: usize = 4 << 20;
/// The size limit of a reply.
const REPLY_MAX: usize = 4096;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The server or its Sentinel, as redis://HOST:PORT, with rediss:// for TLS. All databases are copied, unless the
    /// URL ends with /DB. Put the password into REDISCLI_AUTH
    #[arg(value_name = "URL")]
    target: String,
    /// Copy only this namespace, into the URL's database or else database 0
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    filter: KeyFilter,
    /// Copy all databases, and leave out the namespaces that are no database
    #[arg(long)]
    all_databases: bool,
    /// Accept a Redis that has data. Its keys and libraries are overwritten, and keys that the mesh lacks are deleted
    #[arg(long)]
    replace: bool,
    /// Compare the mesh with Redis by value and expiry, name the keys that differ, and write nothing
    #[arg(long, conflicts_with = "replace")]
    verify: bool,
    /// How long to wait for a server that answers BUSY or LOADING
    #[arg(long, default_value = "30s", value_parser = units::span, value_name = "DURATION")]
    wait: Duration,
    #[command(flatten)]
    sentinel: SentinelArgs,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// One database of the report.
#[derive(Serialize)]
struct Exported {
    namespace: String,
    database: u32,
    copied: u64,
    /// The keys that `--replace` has deleted in Redis.
    deleted: u64,
}

/// The object of `-o json`.
#[derive(Default, Serialize)]
struct Report {
    copied: u64,
    /// Copied keys by their type in Redis.
    types: BTreeMap<&'static str, u64>,
    databases: Vec<Exported>,
    libraries: usize,
    /// Keys that Redis lacks, by reason.
    failed: BTreeMap<String, Keys>,
    /// The parts of the mesh that were not copied.
    left: Vec<String>,
    seconds: f64,
}

impl Report {
    fn text(&self) -> String {
        let types = self.types.iter().map(|(name, count)| format!("{count} {name}")).collect::<Vec<_>>().join(", ");
        let mut rows =
            vec![("copied", format!("{} keys{}{types}", self.copied, if types.is_empty() { "" } else { ": " }))];
        for Exported { namespace, database, copied, .. } in &self.databases {
            rows.push(("", format!("{copied} keys from {namespace} into database {database}")));
        }
        for Exported { database, deleted, .. } in self.databases.iter().filter(|it| it.deleted > 0) {
            rows.push(("deleted", format!("{deleted} keys in database {database} that the mesh lacks")));
        }
        rows.extend((self.libraries > 0).then(|| ("libraries", self.libraries.to_string())));
        rows.extend(self.failed.iter().map(|(why, keys)| ("failed", format!("{}: {why}", keys.examples()))));
        rows.extend(self.left.iter().map(|text| ("left", text.clone())));
        rows.push(("took", format!("{:.1} s", self.seconds)));
        output::pairs(&rows)
    }
}

/// `meshwork export`.
pub(crate) async fn run(args: ExportArgs, output: Output) -> Result<(), Failure> {
    let (begun, address) = (Instant::now(), Address::of_url(&args.target, output)?);
    // Here the namespace is the source, so `-n` chooses to leave the other namespaces.
    let database = address.database.or(args.namespace.as_ref().map(|_| 0));
    let scope = Scope::of(database, false, args.all_databases)?;
    let pairing = Pairing { filter: args.filter.clone(), scope, namespace: args.namespace.clone() };
    let mesh = pairing::connect(&args.client).await?;
    let map = DatabaseMap::of(&mesh).await?;
    let first = scope.database().unwrap_or(0);
    let settings = map.require(&pairing.namespace_of(&map, first)?);
    let settings = settings.map_err(|missing| missing.next("name one of `meshwork namespace list` with -n"))?;
    let databases = if scope.database().is_some() { [(first, settings)].into() } else { pairing.existing(&map) };
    let others = other_namespaces(&mesh, &pairing, &map, &databases).await?;
    let Server { address, dialer, sentinel } =
        Server::find(address, &args.sentinel, &args.tls, args.wait, output).await?;
    let survey = Survey::of(&dialer, &address.endpoint, Scope::Named(first), &pairing.filter).await?;
    if survey.is_cluster {
        let what = format!("Redis at {} is a node of a cluster, which export cannot write to", address.endpoint);
        return Err(Failure::usage(what).next("export to a single Redis, and use `redis-cli --cluster import`"));
    }
    if args.verify {
        let numbers = databases.into_keys().collect();
        return verify::run((&mesh, &pairing), (&dialer, survey), numbers, true, output).await?.print(output);
    }
    let mut report = Report { left: report::left(&Left::of(&pairing.filter)), ..Report::default() };
    report.left.extend((!others.is_empty()).then(|| format!("the namespaces {}", others.join(", "))));
    let mut export = Export { mesh: &mesh, pairing: &pairing, dialer: dialer.writing(), report, output };
    export.run(&address, &databases, args.replace).await?;
    if let Some(sentinel) = sentinel {
        sentinel.check().await?;
    }
    let mut report = export.report;
    report.seconds = begun.elapsed().as_secs_f64();
    output.data(&report, Report::text)?;
    if report.failed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, "Redis lacks the keys of the lines `failed`")
        .next("remove the causes or add --skip or --skip-functions, and run the export again with --replace"))
}

/// The databases to copy, with their namespaces.
type Databases<'m> = BTreeMap<u32, &'m NamespaceSettings>;

/// The namespaces that are not copied. It fails if one has keys, unless the user chose to leave it.
async fn other_namespaces<'m>(
    mesh: &Mesh,
    pairing: &Pairing,
    map: &'m DatabaseMap,
    copied: &Databases<'_>,
) -> Result<Vec<&'m str>, Failure> {
    let is_copied = |name: &str| is_script_store(name) || copied.values().any(|it| it.name == name);
    let mut names = Vec::new();
    for other @ NamespaceSettings { name, .. } in map.namespaces.iter().filter(|it| !is_copied(&it.name)) {
        if pairing.scope != Scope::Used {
            names.push(name.as_str());
            continue;
        }
        let has = match first_key(mesh, other, &pairing.filter).await {
            Ok(None) => continue,
            Ok(Some(_)) => "has",
            Err(failure) if failure.exit == Exit::Refused => "may have",
            Err(failure) => return Err(failure),
        };
        let what = format!("the namespace {name} {has} keys, but is no database, so it has no place in Redis");
        return Err(Failure::new(Exit::Refused, what)
            .next(format!("add --all-databases to copy only the databases; -n {name} copies that namespace alone")));
    }
    Ok(names)
}

struct Export<'a> {
    mesh: &'a Mesh,
    pairing: &'a Pairing,
    dialer: Dialer,
    report: Report,
    output: Output,
}

/// The commands of some keys.
#[derive(Default)]
struct Batch {
    pipeline: Pipeline,
    /// Each key with its type, and the number of commands up to its last one.
    keys: Vec<(Bytes, &'static str, u64)>,
}

impl Export<'_> {
    async fn run(&mut self, address: &Address, databases: &Databases<'_>, replaces: bool) -> Result<(), Failure> {
        let (mut control, mut connections) = (self.dialer.connect(&address.endpoint).await?, Vec::new());
        // All databases are checked before the first write.
        for (number, settings) in databases {
            let mut connection = self.dialer.connect(&address.endpoint).await?;
            connection.select(*number).await.map_err(|failure| {
                let next = format!(
                    "give Redis more than {number} in its setting `databases`, and allow its user SELECT; or end the \
                     URL with /NUMBER to copy one database"
                );
                Failure { what: format!("database {number}: {}", failure.what), ..failure }.next(next)
            })?;
            let keys: u64 = connection.require(&["DBSIZE"]).await?.parsed().unwrap_or_default();
            if keys > 0 && !replaces {
                let what = format!("database {number} of Redis at {} has {keys} keys", address.endpoint);
                return Err(Failure::new(Exit::Refused, what).next(
                    "use an empty database, or add --replace to overwrite its keys and delete those that the mesh lacks",
                ));
            }
            connections.push((*number, *settings, connection));
        }
        let version = control.info("server", "redis_version").await?;
        let has_stream_counts = version.and_then(|it| it.split('.').next()?.parse::<u32>().ok()) >= Some(7);
        let evicted = control.info("stats", "evicted_keys").await?;
        if evicted.is_none() {
            return Err(Failure::new(Exit::Refused, "Redis does not show its evictions, so keys could be lost unseen")
                .next("allow `+info` for this user"));
        }
        if !self.pairing.filter.skip_functions {
            self.copy_libraries(&mut control, replaces).await?;
        }
        for (database, settings, mut connection) in connections {
            let (mut target, before) = (Target::new(self.mesh, settings, false, true), self.report.copied);
            target.finds_single_copies = true;
            // The deletes come first, because they free memory.
            let filter = &self.pairing.filter;
            let deleted =
                if replaces { stale_keys::delete(&target, &mut connection, filter, self.output).await? } else { 0 };
            self.copy(&target, &mut connection, has_stream_counts).await?;
            let (namespace, copied) = (settings.name.clone(), self.report.copied - before);
            self.report.databases.push(Exported { namespace, database, copied, deleted });
        }
        if control.info("stats", "evicted_keys").await? != evicted {
            return Err(Failure::new(Exit::Failed, "Redis has evicted keys during the export")
                .next("raise its maxmemory, and run the export again with --replace"));
        }
        Ok(())
    }

    async fn copy_libraries(&mut self, connection: &mut Connection, replaces: bool) -> Result<(), Failure> {
        let texts = match meshwork_gateway::export_libraries(self.mesh).await {
            Err(error) if *error.kind() == ErrorKind::Denied && !self.pairing.is_partial() => {
                return Err(Failure::new(Exit::Refused, "this certificate may not read the libraries of functions")
                    .next("use an administrator's certificate, or add --skip-functions"));
            }
            Err(error) if *error.kind() == ErrorKind::Denied => {
                self.report.left.push("the libraries of functions: use an administrator's certificate".to_owned());
                return Ok(());
            }
            read => read.map_err(connect::failure)?,
        };
        for text in texts {
            let words: &[&[u8]] =
                if replaces { &[b"FUNCTION", b"LOAD", b"REPLACE", &text] } else { &[b"FUNCTION", b"LOAD", &text] };
            let pipeline = Pipeline::of(words);
            match connection.ask(&pipeline, async |replies| replies.tree(REPLY_MAX).await).await? {
                Err(List::Refused(why)) => {
                    let first_line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    self.report.failed.entry(reason(&why)).or_default().add(first_line);
                }
                _ => self.report.libraries += 1,
            }
        }
        Ok(())
    }

    async fn copy(
        &mut self,
        target: &Target,
        connection: &mut Connection,
        has_stream_counts: bool,
    ) -> Result<(), Failure> {
        let count = if self.pairing.filter.admits_all() { target.namespace.count().await.ok() } else { None };
        let (bar, mut scan, mut batch) = (self.output.progress_of_keys(count), MeshKeys::new(target), Batch::default());
        while let Some(keys) = scan.next(target, &self.pairing.filter).await? {
            let read = |key: Bytes| async move { stored::read::<Stored>(target, &key).await.map(|value| (key, value)) };
            let mut values = stream::iter(keys).map(read).buffer_unordered(CONCURRENT_READS);
            while let Some(read) = values.next().await {
                let (key, value) = read.map_err(connect::failure)?;
                bar.inc(1);
                if value.elements.is_empty() {
                    continue;
                }
                let (out, now) = (&mut batch.pipeline, Wall(0) + target.namespace.now());
                match (KeyCommands { out, key: &key, now, has_stream_counts }).create(&value) {
                    Ok(kind) => batch.keys.push((key, kind, batch.pipeline.commands())),
                    Err(why) => self.report.failed.entry(why.to_owned()).or_default().add(&key),
                }
                if batch.pipeline.bytes().len() >= PIPELINE_BYTES {
                    self.send(connection, std::mem::take(&mut batch)).await?;
                }
            }
            // A TTL is relative, so it must not wait for the next page.
            self.send(connection, std::mem::take(&mut batch)).await?;
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Writes the keys. A key with a refused command is deleted again.
    async fn send(&mut self, connection: &mut Connection, batch: Batch) -> Result<(), Failure> {
        let read = async |replies: &mut Replies| {
            let mut refusals = BTreeMap::new();
            for at in 0..batch.pipeline.commands() {
                if let Err(List::Refused(why)) = replies.tree(REPLY_MAX).await? {
                    refusals.insert(at, why);
                }
            }
            Ok(refusals)
        };
        let (refusals, mut first, mut deletes) = (connection.ask(&batch.pipeline, read).await?, 0, Pipeline::default());
        if let Some(why) = refusals.values().find(|why| !why.starts_with("ERR ")) {
            let next = match why.split(' ').next() {
                Some("OOM") => "raise its maxmemory",
                Some("READONLY") => "give the address of its primary",
                Some("NOPERM") => "allow the user `+@write ~*`",
                _ => "remove that cause",
            };
            return Err(Failure::new(Exit::Failed, format!("Redis refuses the writes: {why}"))
                .next(format!("{next}, and run the export again with --replace")));
        }
        for (key, kind, end) in batch.keys {
            match refusals.range(std::mem::replace(&mut first, end)..end).next() {
                None => {
                    self.report.copied += 1;
                    *self.report.types.entry(kind).or_default() += 1;
                }
                Some((_, why)) => {
                    self.report.failed.entry(reason(why)).or_default().add(&key);
                    deletes.add(&[b"DEL", &key]);
                }
            }
        }
        connection.ask(&deletes, async |replies| replies.skip_until(replies.count() + deletes.commands()).await).await
    }
}

/// The reason for a refusal, without the arguments that Redis quotes.
fn reason(refusal: &str) -> String {
    match refusal.split(", with args").next().unwrap_or_default() {
        unknown if unknown.contains("HPEXPIRE") => "the expiry of fields needs Redis 7.4 or Valkey 9".to_owned(),
        other => other.to_owned(),
    }
}
