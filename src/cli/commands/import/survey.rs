//! Lists the servers and databases of the source, and decides which of them are copied.
//!
//! `CLUSTER SLOTS` names the primaries of a cluster, and `INFO keyspace` the databases of a server. A scan misses keys
//! that move to a primary that was already scanned, so the slots are compared again after the copy.

use super::address::Endpoint;
use super::connection::{Connection, Dialer, malformed};
use super::wire::Tree;
use crate::error::{Exit, Failure};
use bytes::Bytes;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The part of the source that the user asked for.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    pub(super) cluster: bool,
    /// `None`: all databases.
    pub(super) database: Option<u32>,
}

/// The parts of the source that are not copied.
#[derive(Debug, Default, Serialize)]
pub(super) struct Left {
    /// The number of keys in each other database.
    pub(super) databases: BTreeMap<u32, u64>,
    /// The other primaries of the cluster.
    pub(super) primaries: BTreeSet<String>,
    /// The number of their slots.
    pub(super) slots: u32,
    /// The commands that the server refused. More may be left than the other fields show.
    pub(super) unchecked: BTreeSet<&'static str>,
    /// The file is the first part of an AOF, without the parts that have its later writes.
    pub(super) later_writes: bool,
    /// The server's ACL refused `FUNCTION LIST`, so it may have libraries.
    pub(super) unlisted_functions: bool,
    /// The patterns of `--skip`.
    pub(super) patterns: Vec<String>,
    /// The databases that were copied, and that no Redis client can select.
    pub(super) unselectable: BTreeSet<u32>,
}

/// A range of slots in `CLUSTER SLOTS`.
struct SlotRange {
    first: u32,
    last: u32,
    primary: Endpoint,
    /// The ids of the primary and its replicas.
    nodes: Vec<String>,
}

/// The plan of an import.
pub(super) struct Survey {
    /// The servers and databases to copy.
    pub(super) databases: Vec<(Endpoint, u32)>,
    pub(super) left: Left,
    /// The code of each library of functions, by its name.
    pub(super) libraries: BTreeMap<String, Bytes>,
    pub(super) is_cluster: bool,
    /// The slots before the copy; empty without `--cluster`.
    slots: Vec<SlotRange>,
}

impl Survey {
    pub(super) async fn of(dialer: &Dialer, seed: &Endpoint, scope: Scope) -> Result<Self, Failure> {
        let (mut connection, mut left) = (dialer.connect(seed).await?, Left::default());
        let mut slots = match slots(&mut connection, seed).await? {
            Ok(slots) => slots,
            Err(reason) if !reason.starts_with("NOPERM") && !scope.cluster => Vec::new(),
            Err(reason) if reason.contains("cluster support disabled") => Vec::new(),
            Err(reason) if scope.cluster => return Err(cannot_list("primaries", seed, &reason, "+cluster|slots")),
            Err(_) => {
                left.unchecked.insert("CLUSTER SLOTS");
                Vec::new()
            }
        };
        let is_cluster = !slots.is_empty();
        if is_cluster && !scope.cluster {
            let own: Option<String> = connection.query(&["CLUSTER", "MYID"]).await?.ok().and_then(|id| id.parsed());
            let is_own =
                |range: &SlotRange| range.primary == *seed || range.nodes.iter().any(|id| Some(id) == own.as_ref());
            for range in slots.drain(..).filter(|range| !is_own(range)) {
                left.primaries.insert(range.primary.to_string());
                left.slots += range.last.saturating_sub(range.first) + 1;
            }
        }
        // A server before Redis 7 has no functions, and refuses the command.
        let listed = connection.query(&["FUNCTION", "LIST", "WITHCODE"]).await?;
        left.unlisted_functions = listed.as_ref().is_err_and(|reason| reason.starts_with("NOPERM"));
        let library = |it: &Tree| {
            Some((it.get("library_name")?.text()?.escape_ascii().to_string(), it.get("library_code")?.text()?.clone()))
        };
        let libraries = listed.iter().flat_map(Tree::branch).filter_map(library).collect();
        let mut survey = Self { databases: Vec::new(), left, libraries, is_cluster, slots };
        if survey.slots.is_empty() {
            survey.add(&mut connection, seed, scope).await?;
        }
        for primary in survey.primaries() {
            survey.add(&mut dialer.connect(&primary).await?, &primary, scope).await?;
        }
        Ok(survey)
    }

    /// Connects to one of the servers, in order to read keys.
    pub(super) async fn connect(&self, dialer: &Dialer, server: &Endpoint) -> Result<Connection, Failure> {
        let mut connection = dialer.connect(server).await?;
        connection.spare_idle_times().await?;
        if self.is_cluster {
            // A replica serves its keys only after this command. If it refuses, the keys are reported as moved.
            let _ = connection.query(&["READONLY"]).await?;
        }
        Ok(connection)
    }

    /// The servers to copy.
    pub(super) fn servers(&self) -> BTreeSet<&Endpoint> {
        self.databases.iter().map(|(server, _)| server).collect()
    }

    fn primaries(&self) -> BTreeSet<Endpoint> {
        self.slots.iter().map(|range| range.primary.clone()).collect()
    }

    /// Plans the databases of one server.
    async fn add(&mut self, connection: &mut Connection, server: &Endpoint, scope: Scope) -> Result<(), Failure> {
        let sizes = match connection.query(&["INFO", "keyspace"]).await? {
            Ok(info) => database_sizes(&info.parsed::<String>().unwrap_or_default()),
            Err(reason) if scope.database.is_none() => return Err(cannot_list("databases", server, &reason, "+info")),
            Err(_) => {
                self.left.unchecked.insert("INFO");
                BTreeMap::new()
            }
        };
        // Database 0 is always copied, because some servers do not count their keys.
        let wanted: BTreeSet<u32> = match scope.database {
            Some(database) => [database].into(),
            None => sizes.keys().copied().chain([0]).collect(),
        };
        for (database, keys) in sizes.into_iter().filter(|(database, _)| !wanted.contains(database)) {
            *self.left.databases.entry(database).or_default() += keys;
        }
        self.databases.extend(wanted.into_iter().map(|database| (server.clone(), database)));
        Ok(())
    }

    /// Whether a slot has moved since the survey, or is moving now. Always `false` without `--cluster`.
    pub(super) async fn has_resharded(&self, dialer: &Dialer) -> Result<bool, Failure> {
        let owners = |slots: &[SlotRange]| {
            slots.iter().map(|range| (range.first, range.last, range.nodes.first().cloned())).collect::<BTreeSet<_>>()
        };
        for primary in self.primaries() {
            let mut connection = dialer.connect(&primary).await?;
            // Only the source of a migration marks the slot, as `[SLOT->-TARGET]`.
            let nodes = connection.query(&["CLUSTER", "NODES"]).await?.ok().and_then(|nodes| nodes.parsed::<String>());
            let now = slots(&mut connection, &primary).await?.unwrap_or_default();
            if nodes.is_some_and(|nodes| nodes.contains("->-")) || owners(&now) != owners(&self.slots) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn cannot_list(what: &str, server: &Endpoint, reason: &str, permission: &str) -> Failure {
    Failure::new(Exit::Failed, format!("cannot list the {what} of Redis at {server}: {reason}"))
        .next(format!("allow it with `ACL SETUSER NAME {permission}`, or import the {what} one by one"))
}

/// Asks for the slots. The inner error is the reason why the server refused.
async fn slots(connection: &mut Connection, asked: &Endpoint) -> Result<Result<Vec<SlotRange>, String>, Failure> {
    let reply = match connection.query(&["CLUSTER", "SLOTS"]).await? {
        Ok(reply) => reply,
        Err(reason) => return Ok(Err(reason)),
    };
    let ranges = reply.branch().iter().map(|range| slot_range(range, asked)).collect::<Option<_>>();
    ranges.map(Ok).ok_or_else(|| connection.failure(&malformed("CLUSTER SLOTS")))
}

fn slot_range(range: &Tree, asked: &Endpoint) -> Option<SlotRange> {
    let ([first, last, nodes @ ..], Endpoint::Tcp { host: own, .. }) = (range.branch(), asked) else { return None };
    let [host, port, ..] = nodes.first()?.branch() else { return None };
    // A node that does not know its address is on the host that the client connected to.
    let host = host.parsed::<String>().filter(|host| !["", "?"].contains(&&**host)).unwrap_or_else(|| own.clone());
    Some(SlotRange {
        first: first.parsed()?,
        last: last.parsed()?,
        primary: Endpoint::Tcp { host, port: port.parsed()? },
        nodes: nodes.iter().filter_map(|node| node.branch().get(2)?.parsed()).collect(),
    })
}

/// Parses lines such as `db1:keys=5,expires=0`, and leaves out empty databases.
fn database_sizes(info: &str) -> BTreeMap<u32, u64> {
    let size = |line: &str| {
        let (database, fields) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse().ok()?, fields.split(',').next()?.parse().ok()?))
    };
    info.lines().filter_map(size).filter(|(_, keys)| *keys > 0).collect()
}
