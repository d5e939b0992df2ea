//! `meshwork import`: copies the keys of a running Redis or of its files into the mesh, while both serve.
//!
//! - `address` parses the URL. `files` examines a path, and `snapshot` loads it into a server.
//! - `connection`, `tls` and `wire` talk to a server.
//! - `survey` finds the servers and databases, and `source` reads the keys of one database.
//! - `destination` copies them into a namespace; `value` and `hyperloglog` convert the values.
//! - `ledger` checks the copy, `capacity` estimates its memory, and `report` prints the result.
//! - `verify` compares the `digest` of each key on both sides of a `database`.
//! - `follow` keeps copying the keys that change.

mod address;
mod capacity;
mod connection;
mod database;
mod destination;
mod digest;
mod files;
mod follow;
mod hyperloglog;
mod ledger;
mod report;
mod snapshot;
mod source;
mod survey;
mod tls;
mod value;
mod verify;
mod wire;

use crate::args::ChangeArgs;
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::signals::Signals;
use crate::{connect, units};
use address::Address;
use clap::Args;
use connection::Dialer;
use destination::{Destination, WriteMode};
use meshwork_admin::{manage::namespaces, rpc};
use meshwork_client::Mesh;
use meshwork_core::id::NamespaceId;
use report::{Copied, Report};
use snapshot::Snapshot;
use source::Source;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::{Duration, Instant},
};
use survey::{Scope, Survey};
use tls::TlsArgs;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The server, as redis://HOST or redis://USER:PASSWORD@HOST:PORT/DB, with rediss:// for TLS; or an RDB file, an
    /// append-only file or its directory. The password can also be in REDISCLI_AUTH
    // Not an `Address`, because clap would print an invalid one with its password.
    #[arg(value_name = "URL")]
    source: String,
    /// The namespace to write to [default: default]
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Copy only keys that match this pattern, such as user:*
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// Do not overwrite existing keys. The report names each kept collection with missing elements
    #[arg(long)]
    keep: bool,
    /// Compare the source with the mesh by value and expiry, name the keys that differ, and write nothing. With
    /// --follow, compare and repair at the switch
    #[arg(long, conflicts_with_all = ["keep", "dry_run"])]
    verify: bool,
    /// Copy from all primaries of a Redis Cluster
    #[arg(long)]
    cluster: bool,
    /// Copy database 0 into --namespace, and the others into db1, db2 and so on. Missing namespaces are created
    #[arg(long)]
    all_databases: bool,
    /// Exit with 1 if a key or function was skipped, if --keep left elements of a collection behind, or if a dry run
    /// finds too little memory
    #[arg(long)]
    strict: bool,
    /// How long to wait for a server that answers BUSY or LOADING. With --follow, also for an unreachable server, and
    /// for the writers to stop
    #[arg(long, default_value = "30s", value_parser = units::span, value_name = "DURATION")]
    wait: Duration,
    #[command(flatten)]
    follow: follow::FollowArgs,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    client: ChangeArgs,
}

impl ImportArgs {
    fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// Connects to the mesh. Without `--namespace`, it checks that Redis clients will find the keys.
    async fn connect(&self, output: Output) -> Result<Mesh, Failure> {
        let mesh = connect::connect(&self.client).await?;
        let id = match self.namespace {
            None => rpc::status(&mesh).await?.stats.resp_first_database,
            Some(_) => 0,
        };
        if id == 0 {
            return Ok(mesh);
        }
        let all = namespaces::all(&mesh).await?;
        let name = all.iter().map(|it| it.name.as_str()).find(|name| u64::from(NamespaceId::of(name).0) == id);
        let hidden = Failure::usage("database 0 of this mesh is not the namespace default, because of resp.databases")
            .next(format!("give -n {} so that Redis clients find the keys, or -n default", name.unwrap_or("NAME")));
        // A plain import may be part of a script that fills `default` for Rust clients.
        if self.follow.follow {
            return Err(hidden);
        }
        output.say(format!("warning: {hidden}"));
        Ok(mesh)
    }

    /// The namespace of a database.
    fn namespace_of(&self, database: u32) -> Result<String, Failure> {
        if !self.all_databases || database == 0 {
            return Ok(self.namespace().to_owned());
        }
        let name = format!("db{database}");
        if name == self.namespace() {
            let what = format!("databases 0 and {database} would both be copied into {name}");
            return Err(Failure::usage(what).next("give --namespace another name"));
        }
        Ok(name)
    }

    fn scope(&self, address: &Address) -> Scope {
        Scope { cluster: self.cluster, database: (!self.all_databases).then_some(address.database.unwrap_or(0)) }
    }
}

/// `meshwork import`.
pub(crate) async fn run(args: ImportArgs, output: Output) -> Result<(), Failure> {
    if !files::is_path(&args.source) {
        return from_url(&args, output).await;
    }
    if args.follow.follow {
        return Err(Failure::usage("--follow needs a running server, not a file").next("give a URL: redis://HOST"));
    }
    // A signal must drop the temporary server, which would otherwise outlive this process.
    let mut signals = Signals::new()?.and_hangup()?;
    let finished = tokio::select! {
        finished = from_file(&args, output) => finished?,
        signal = signals.next() => {
            return Err(Failure::new(Exit::Failed, format!("{signal} stopped the import")).next("run it again"));
        }
    };
    finished.print(&args, output)
}

/// A result. It is printed after the temporary server has stopped.
enum Finished {
    Copied(Box<Report>),
    Verified(verify::Verified),
}

impl Finished {
    fn print(&self, args: &ImportArgs, output: Output) -> Result<(), Failure> {
        match self {
            Self::Copied(report) => output.data(&**report, Report::text).and_then(|()| report.verdict(args.strict)),
            Self::Verified(verified) => verified.print(output),
        }
    }
}

async fn from_file(args: &ImportArgs, output: Output) -> Result<Finished, Failure> {
    let mesh = args.connect(output).await?;
    let snapshot = Snapshot::load(Path::new(&args.source), output).await?;
    import(args, &mesh, &Address::of(snapshot.endpoint.clone()), output).await
}

async fn from_url(args: &ImportArgs, output: Output) -> Result<(), Failure> {
    let address = args.source.parse::<Address>();
    let mut address = address.map_err(|why| Failure::usage(format!("the URL is invalid: {why}")))?;
    if address.password.is_none() {
        address.password = std::env::var("REDISCLI_AUTH").ok().filter(|password| !password.is_empty());
    }
    if let Some(database) = address.database.filter(|database| args.all_databases && *database != 0) {
        let what = format!("the URL names database {database}, but --all-databases copies all");
        return Err(Failure::usage(what).next("remove one of them"));
    }
    if !address.ignored.is_empty() {
        output.say(format!("ignoring these options of the URL: {}", address.ignored.join(", ")));
    }
    let mesh = args.connect(output).await?;
    if args.follow.follow {
        return Box::pin(follow::run(args, &mesh, &address, output)).await;
    }
    import(args, &mesh, &address, output).await?.print(args, output)
}

async fn import(args: &ImportArgs, mesh: &Mesh, address: &Address, output: Output) -> Result<Finished, Failure> {
    let (begun, dry_run) = (Instant::now(), args.client.dry_run);
    let dialer = Dialer::new(address, args.tls.clone(), args.wait, output)?;
    let mut survey = Survey::of(&dialer, &address.endpoint, args.scope(address)).await?;
    survey.left.later_writes = files::is_path(&args.source) && files::is_base(Path::new(&args.source));
    if args.verify {
        return verify::run(args, mesh, &dialer, survey, output).await.map(Finished::Verified);
    }
    let mut report = Report { namespace: args.namespace().to_owned(), dry_run, ..Report::default() };

    // All namespaces are opened first, so that a missing one stops the import before it writes a key.
    let mut destinations = BTreeMap::new();
    for database in survey.databases.iter().map(|(_, database)| *database).collect::<BTreeSet<_>>() {
        let creates = args.all_databases && database != 0;
        let name = args.namespace_of(database)?;
        let mode = WriteMode { keep: args.keep, dry_run, creates, follows: false };
        destinations.insert(database, Destination::open(mesh, &name, mode, &mut report).await?);
    }
    for (server, database) in &survey.databases {
        let destination = destinations.get_mut(database).expect("each database has a namespace");
        let connection = survey.connect(&dialer, server).await?;
        let mut source = Source::open(connection, *database, args.pattern.clone(), destination.target()).await?;
        let (before, namespace) = (report.copied, destination.target().namespace.name().to_owned());
        let bar = output.progress_of_keys(source.count().await?);
        destination.copy(&mut source, &mut report, &bar).await?;
        bar.finish_and_clear();
        let (server, database, copied) = (server.to_string(), *database, report.copied - before);
        report.sources.push(Copied { server, database, namespace, copied });
    }
    report.resharded |= survey.has_resharded(&dialer).await?;
    report.left = survey.left;
    if !survey.libraries.is_empty() {
        let (names, texts): (BTreeSet<_>, Vec<_>) = survey.libraries.into_iter().unzip();
        match meshwork_gateway::import_libraries(mesh, &texts, args.keep, dry_run).await {
            Ok(()) => report.libraries = names,
            Err(why) => (report.functions, report.functions_error) = (names, Some(why)),
        }
    }

    // The checks run last, because a write to one namespace can evict the keys of another.
    let mut added = Vec::new();
    for destination in destinations.into_values() {
        added.push(destination.finish(&mut report, output).await?);
    }
    if dry_run {
        report.memory = capacity::estimate(mesh, &added).await?;
    }
    report.seconds = begun.elapsed().as_secs_f64();
    Ok(Finished::Copied(Box::new(report)))
}
