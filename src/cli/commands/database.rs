//! `meshwork database`: maps the databases of Redis clients to namespaces, for all nodes.

use crate::args::{ChangeArgs, ClientArgs};
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::{connect, mesh_change};
use clap::Subcommand;
use meshwork_admin::manage::{mesh_settings::Survey, namespaces};
use meshwork_core::mesh_settings::{DATABASES, MeshSettings, SettingsChange, usual_namespace};
use meshwork_core::value::Version;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Subcommand)]
pub(crate) enum DatabaseCommand {
    /// Show the namespace of each database
    List(ClientArgs),
    /// Map a database to a namespace at all nodes
    ///
    /// The nodes close their Redis connections, and clients reconnect. No key moves. The namespace of database 0 also
    /// becomes the default of `meshwork get` and the other commands on keys.
    Set {
        /// The number that clients SELECT
        number: u32,
        /// An existing namespace
        namespace: String,
        #[command(flatten)]
        client: ChangeArgs,
    },
    /// Undo `database set`, so that each node's resp.databases decides again
    Unset {
        /// The number that clients SELECT
        number: u32,
        #[command(flatten)]
        client: ChangeArgs,
    },
}

/// `meshwork database`.
pub(crate) async fn run(command: DatabaseCommand, output: Output) -> Result<(), Failure> {
    match command {
        DatabaseCommand::List(client) => list(&client, output).await,
        DatabaseCommand::Set { number, namespace, client } => set(number, Some(namespace), &client, output).await,
        DatabaseCommand::Unset { number, client } => set(number, None, &client, output).await,
    }
}

/// The nodes at which clients find each namespace under each number, with these mesh settings.
fn maps(survey: &Survey, settings: &MeshSettings) -> BTreeMap<(u32, String), Vec<String>> {
    let mut maps = BTreeMap::<_, Vec<_>>::new();
    for (member, report) in &survey.present {
        for database in (0..).zip(settings.databases(&report.configured_databases)) {
            maps.entry(database).or_default().push(member.name.clone());
        }
    }
    maps
}

async fn set(number: u32, name: Option<String>, client: &ChangeArgs, output: Output) -> Result<(), Failure> {
    let mesh = connect::connect(client).await?;
    if let Some(name) = &name {
        namespaces::one(&mesh, name).await?;
    }
    let (survey, change) = (Survey::take(&mesh).await?, SettingsChange::Database(number, name));
    let mut changed = survey.settings.clone();
    changed.change(change.clone(), Version::ZERO).map_err(Failure::usage)?;
    let [before, after] = [&survey.settings, &changed].map(|it| Vec::from_iter(maps(&survey, it).into_keys()));
    for (new, name) in after.iter().filter(|database| !before.contains(database)) {
        if let Some((other, _)) = after.iter().find(|(other, known)| other != new && known == name) {
            let what = format!("database {new} would share the namespace {name} with database {other}");
            let next = format!("map database {other} to another namespace first");
            return Err(Failure::new(Exit::Refused, what).next(next));
        }
    }
    let names = |map: &[(u32, String)]| {
        Vec::from_iter(map.iter().filter(|(it, _)| *it == number).map(|(_, name)| name.as_str())).join(" or ")
    };
    let (old, new) = (names(&before), names(&after));
    let mut effect = match new.is_empty() {
        true => format!("Redis clients cannot select database {number}."),
        false => format!("Database {number} is the namespace {new}."),
    };
    if !old.is_empty() && old != new {
        effect += &format!(" Its earlier keys stay in {old}.");
    }
    if before != after {
        effect += " The nodes close all Redis connections once.";
    }
    mesh_change::make(&mesh, &survey, change, effect, client.dry_run, output).await
}

#[derive(Serialize)]
struct Database {
    number: u32,
    namespace: String,
    /// `mesh`, `resp.databases` or `default`.
    source: &'static str,
    /// `exists`, `at first use` or `missing`.
    state: &'static str,
    nodes: Vec<String>,
}

async fn list(client: &ClientArgs, output: Output) -> Result<(), Failure> {
    let mesh = connect::connect(client).await?;
    let (survey, existing) = (Survey::take(&mesh).await?, namespaces::all(&mesh).await?);
    let describe = |((number, namespace), nodes): ((u32, String), _)| {
        let is_usual = number < DATABASES && namespace == usual_namespace(number);
        let source = match survey.settings.database(number) {
            Some(_) => "mesh",
            None if is_usual => "default",
            None => "resp.databases",
        };
        let state = match existing.iter().any(|known| known.name == namespace) {
            true => "exists",
            false if is_usual => "at first use",
            false => "missing",
        };
        Database { number, namespace, source, state, nodes }
    };
    output.list(&Vec::from_iter(maps(&survey, &survey.settings).into_iter().map(describe)), |all| {
        let mut table = output::table(&["database", "namespace", "state", "set by", "nodes"]);
        for Database { number, namespace, source, state, nodes } in all {
            let nodes = if nodes.len() == survey.present.len() { "all".to_owned() } else { nodes.join(",") };
            table.add_row([number.to_string().as_str(), namespace, state, source, &nodes]);
        }
        output::text(&table)
    })
}
