//! Pairs a database, on all servers of the source, with its namespace.

use super::ImportArgs;
use super::connection::Dialer;
use super::destination::{Destination, WriteMode};
use super::report::Report;
use super::source::Source;
use super::survey::Survey;
use crate::connect;
use crate::error::Failure;
use bytes::Bytes;
use meshwork_admin::manage::namespaces;
use meshwork_client::Mesh;
use meshwork_gateway::glob_matches;
use std::collections::BTreeSet;

/// The number of databases that Redis has by default.
const DATABASES: u32 = 16;

/// A database and its namespace.
pub(super) struct Database {
    pub(super) destination: Destination,
    /// In the order of `Survey::servers`.
    pub(super) sources: Vec<Source>,
    pattern: Option<String>,
}

/// The databases to pair. Redis does not list an empty database, but its namespace may have keys.
pub(super) async fn numbers(args: &ImportArgs, mesh: &Mesh, survey: &Survey) -> Result<BTreeSet<u32>, Failure> {
    let mut numbers: BTreeSet<u32> = survey.databases.iter().map(|(_, number)| *number).collect();
    if args.all_databases && !survey.is_cluster {
        let all = namespaces::all(mesh).await?;
        let exists = |name: String| all.iter().any(|settings| settings.name == name);
        numbers.extend((1..DATABASES).filter(|number| args.namespace_of(*number).is_ok_and(exists)));
    }
    Ok(numbers)
}

impl Database {
    pub(super) async fn open(
        args: &ImportArgs,
        mesh: &Mesh,
        dialer: &Dialer,
        survey: &Survey,
        number: u32,
        report: &mut Report,
    ) -> Result<Self, Failure> {
        let follows = args.follow.follow;
        let mode =
            WriteMode { keep: false, dry_run: false, creates: follows && args.all_databases && number != 0, follows };
        let destination = Destination::open(mesh, &args.namespace_of(number)?, mode, report).await?;
        let mut sources = Vec::new();
        for server in survey.servers() {
            let connection = survey.connect(dialer, server).await?;
            sources.push(Source::open(connection, number, args.pattern.clone(), destination.target()).await?);
        }
        Ok(Self { destination, sources, pattern: args.pattern.clone() })
    }

    /// Calls `visit` for each page of the namespace's keys that match `--match`.
    pub(super) async fn scan_mesh(
        &mut self,
        mut visit: impl AsyncFnMut(&mut Self, Vec<Bytes>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.find_in_mesh(async |database, keys| visit(database, keys).await.map(|()| None)).await.map(drop)
    }

    /// As `scan_mesh`, until `visit` returns a key.
    pub(super) async fn find_in_mesh(
        &mut self,
        mut visit: impl AsyncFnMut(&mut Self, Vec<Bytes>) -> Result<Option<Bytes>, Failure>,
    ) -> Result<Option<Bytes>, Failure> {
        let mut scan = self.destination.target().namespace.scan("");
        while let Some(position) = scan.position() {
            let target = self.destination.target();
            let page = target.retried(async |is_repeated| {
                if is_repeated {
                    scan = target.namespace.scan("").from_position(position);
                }
                scan.next_page().await
            });
            let Some(mut keys) = page.await.map_err(connect::failure)? else { break };
            keys.retain(|key| self.pattern.as_ref().is_none_or(|pattern| glob_matches(pattern.as_bytes(), key)));
            if let Some(key) = visit(self, keys).await? {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}
