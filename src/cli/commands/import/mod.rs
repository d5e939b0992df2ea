//! `meshwork import`: copies the keys of a running Redis or of its files into the mesh, while both serve.
//!
//! - `address` parses the URL, and `sentinel` resolves it. `files` examines a path, and `snapshot` loads it.
//! - `connection`, `tls` and `wire` talk to a server.
//! - `survey` finds the servers and databases, and `source` reads the keys of one database that pass the `filter`.
//! - `pairing` chooses their namespace, and `placement` prepares it with the source's `policy`.
//! - `destination` and `paged_copy` write them; `value` and `hyperloglog` convert.
//! - `ledger` checks the copy, `capacity` estimates its memory, and `report` prints the result.
//! - `verify` compares the `digest` of each key on both sides of a `database`. `stored` reads the mesh's side.
//! - `follow` keeps copying the keys that change, and `export` is the way back.

mod address;
mod capacity;
mod connection;
mod database;
mod destination;
mod digest;
pub(super) mod export;
mod files;
mod filter;
mod follow;
mod hyperloglog;
pub(super) mod ledger;
mod paged_copy;
mod pairing;
mod placement;
mod policy;
mod report;
mod sentinel;
mod snapshot;
mod source;
mod stored;
mod survey;
mod tls;
mod value;
mod verify;
mod wire;

use crate::args::ChangeArgs;
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::signals::Signals;
use crate::units;
use address::{Address, Endpoint};
use clap::Args;
use connection::Dialer;
use destination::{Destination, WriteMode};
use filter::KeyFilter;
use meshwork_client::Mesh;
use pairing::{Pairing, Scope};
use placement::Placer;
use policy::Policy;
use report::{Copied, Report};
use sentinel::{Sentinel, SentinelArgs};
use snapshot::Snapshot;
use source::Source;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::{Duration, Instant},
};
use survey::Survey;
use tls::TlsArgs;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The server, a node of a cluster or a Sentinel, as redis://HOST:PORT, with rediss:// for TLS; or an RDB file, an
    /// append-only file or its directory. All databases are copied, unless the URL ends with /DB. Put the password into
    /// REDISCLI_AUTH
    // Not an `Address`, because clap would print an invalid one with its password.
    #[arg(value_name = "URL")]
    source: String,
    /// Copy only this database, as /DB in the URL does
    #[arg(long, value_name = "NUMBER")]
    database: Option<u32>,
    /// The namespace of the only database, or with --all-databases that of database 0 [default: the one that Redis
    /// clients find under each database's number]
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    filter: KeyFilter,
    /// Do not overwrite existing keys. The import fails if a kept collection or counter lacks data of the source
    #[arg(long)]
    keep: bool,
    /// Do not carry the source's eviction policy and persistence over. The mesh may then evict or lose keys that the
    /// source would keep
    #[arg(long)]
    keep_settings: bool,
    /// Compare the source with the mesh by value and expiry, name the keys that differ, and write nothing. With
    /// --follow, compare and repair at the switch
    #[arg(long, conflicts_with_all = ["keep", "dry_run"])]
    verify: bool,
    /// With --verify or --follow, also cover the databases that are empty in the source. With --namespace, also copy
    /// the databases after 0
    #[arg(long)]
    all_databases: bool,
    // Scripts for 0.1.4 give these two flags, which are the default now.
    #[arg(long = "cluster", hide = true)]
    _cluster: bool,
    #[arg(long = "strict", hide = true)]
    _strict: bool,
    /// How long to wait for a server that answers BUSY or LOADING. With --follow, also for an unreachable server, and
    /// for the writers to stop
    #[arg(long, default_value = "30s", value_parser = units::span, value_name = "DURATION")]
    wait: Duration,
    #[command(flatten)]
    follow: follow::FollowArgs,
    #[command(flatten)]
    sentinel: SentinelArgs,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    client: ChangeArgs,
}

impl ImportArgs {
    /// `database` is that of the URL.
    fn pairing(&self, database: Option<u32>) -> Result<Pairing, Failure> {
        if let Some((url, flag)) = database.zip(self.database).filter(|(url, flag)| url != flag) {
            let what = format!("the URL names database {url}, but --database names {flag}");
            return Err(Failure::usage(what).next("remove one of them"));
        }
        let scope = Scope::of(database.or(self.database), self.namespace.is_some(), self.all_databases)?;
        Ok(Pairing { filter: self.filter.clone(), scope, namespace: self.namespace.clone() })
    }

    /// Reads the source's policy, unless the user keeps the settings of the mesh.
    async fn placer<'a>(
        &self,
        (mesh, pairing): (&'a Mesh, &'a Pairing),
        (dialer, survey): (&Dialer, &Survey),
        output: Output,
    ) -> Result<Placer<'a>, Failure> {
        let policy = match survey.servers().first() {
            _ if self.keep_settings => None,
            Some(Endpoint::Snapshot { .. }) => Some(Policy::of_file()),
            Some(Endpoint::Tcp { .. }) | None => Some(Policy::of_servers(dialer, survey).await?),
        };
        Ok(Placer { mesh, pairing, policy, dry_run: self.client.dry_run, output })
    }
}

/// The Redis of a URL.
struct Server {
    /// It names the primary, also if the URL names a Sentinel.
    address: Address,
    dialer: Dialer,
    sentinel: Option<Sentinel>,
}

impl Server {
    async fn find(
        mut address: Address,
        group: &SentinelArgs,
        tls: &TlsArgs,
        wait: Duration,
        output: Output,
    ) -> Result<Self, Failure> {
        let dialer = Dialer::new(&address, tls.clone(), wait, output)?;
        let sentinel = Sentinel::find(&address, &dialer, group).await?;
        if let Some(Sentinel { group, primary, .. }) = &sentinel {
            output.say(format!("Sentinel names {primary} as the primary of {group}"));
            address.endpoint = primary.clone();
        }
        Ok(Self { address, dialer, sentinel })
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
    finished.print(output)
}

/// A result. It is printed after the temporary server has stopped.
enum Finished {
    Copied(Box<Report>),
    Verified(verify::Verified),
}

impl Finished {
    fn print(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Copied(report) => output.data(&**report, Report::text).and_then(|()| report.verdict()),
            Self::Verified(verified) => verified.print(output),
        }
    }
}

async fn from_file(args: &ImportArgs, output: Output) -> Result<Finished, Failure> {
    let (pairing, mesh) = (args.pairing(None)?, pairing::connect(&args.client).await?);
    let snapshot = Snapshot::load(Path::new(&args.source), output).await?;
    let address = Address::of(snapshot.endpoint.clone());
    let dialer = Dialer::new(&address, args.tls.clone(), args.wait, output)?;
    import(args, (&mesh, &pairing), Server { address, dialer, sentinel: None }, output).await
}

async fn from_url(args: &ImportArgs, output: Output) -> Result<(), Failure> {
    let address = Address::of_url(&args.source, output)?;
    let (pairing, mesh) = (args.pairing(address.database)?, pairing::connect(&args.client).await?);
    let server = Server::find(address, &args.sentinel, &args.tls, args.wait, output).await?;
    if args.follow.follow {
        return Box::pin(follow::run(args, (&mesh, &pairing), server, output)).await;
    }
    import(args, (&mesh, &pairing), server, output).await?.print(output)
}

async fn import(
    args: &ImportArgs,
    (mesh, pairing): (&Mesh, &Pairing),
    Server { address, dialer, sentinel }: Server,
    output: Output,
) -> Result<Finished, Failure> {
    let (begun, dry_run) = (Instant::now(), args.client.dry_run);
    let survey = Survey::of(&dialer, &address.endpoint, pairing.scope, &pairing.filter).await?;
    if args.verify {
        let numbers = database::numbers(pairing, mesh, &survey).await?;
        return verify::run((mesh, pairing), (&dialer, survey), numbers, false, output).await.map(Finished::Verified);
    }
    survey.check_functions(pairing)?;
    let mut report = Report { dry_run, ..Report::default() };

    // All namespaces are prepared first, so that a refusal stops the import before it writes a key.
    let placer = args.placer((mesh, pairing), (&dialer, &survey), output).await?;
    let plan = placer.plan(survey.numbers()).await?;
    placer.apply(&plan, &mut report).await?;
    report.namespace.extend(plan.first().map(|first| first.settings.name.as_str()));
    let mut destinations = BTreeMap::new();
    for placement in plan {
        let mode = WriteMode { keep: args.keep, dry_run, is_new: placement.is_new(), ..WriteMode::default() };
        destinations.insert(placement.database, Destination::open(mesh, placement.settings, mode).await?);
    }
    for (server, database) in &survey.databases {
        let destination = destinations.get_mut(database).expect("each database has a namespace");
        let connection = dialer.connect_for_keys(server).await?;
        let mut source = Source::open(connection, *database, pairing.filter.clone(), destination.target()).await?;
        let (before, namespace) = (report.copied, destination.target().namespace.name().to_owned());
        let bar = output.progress_of_keys(source.count().await?);
        destination.copy(&mut source, &|_, _| false, &mut report, &bar).await?;
        bar.finish_and_clear();
        let (server, database, copied) = (server.to_string(), *database, report.copied - before);
        report.sources.push(Copied { server, database, namespace, copied });
    }
    report.resharded |= survey.has_resharded(&dialer).await?;
    if let Some(sentinel) = sentinel {
        sentinel.check().await?;
    }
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
