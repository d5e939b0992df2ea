//! Lists the servers and databases of the source, and decides which of them are copied.
//!
//! `CLUSTER SLOTS` names the primaries of a cluster, and `INFO keyspace` the databases of a server. A source that
//! hides a part of itself is refused, unless the user has left that part out. A scan misses keys that move to a
//! primary that was already scanned, so the slots are compared again after the copy.

use super::address::Endpoint;
use super::connection::{Connection, Dialer, Replies, malformed};
use super::filter::KeyFilter;
use super::pairing::{Pairing, Scope};
use super::wire::{Pipeline, Reply, Tree};
use crate::error::{Exit, Failure};
use bytes::Bytes;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Without `INFO`, the import counts the keys of at most this many databases.
const COUNTED_DATABASES_MAX: u32 = 1024;
/// The size limit of a refusal.
const REFUSAL_MAX: usize = 1024;

/// The parts of the source that the user has left out.
#[derive(Debug, Default, Serialize)]
pub(super) struct Left {
    /// The number of keys in each other database, if the server shows it.
    pub(super) databases: BTreeMap<u32, u64>,
    /// The server refused `FUNCTION LIST`, and may have libraries.
    pub(super) unlisted_functions: bool,
    /// The user gave `--skip-functions`.
    pub(super) functions: bool,
    /// The patterns of `--skip`.
    pub(super) patterns: Vec<String>,
}

impl Left {
    pub(super) fn of(filter: &KeyFilter) -> Self {
        Self { functions: filter.skip_functions, patterns: filter.skipped.clone(), ..Self::default() }
    }
}

/// A range of slots in `CLUSTER SLOTS`.
struct SlotRange {
    first: u32,
    last: u32,
    primary: Endpoint,
    primary_id: Option<String>,
}

/// The plan of an import.
pub(super) struct Survey {
    /// The servers and databases to copy.
    pub(super) databases: Vec<(Endpoint, u32)>,
    pub(super) left: Left,
    /// The code of each library of functions, by its name.
    pub(super) libraries: BTreeMap<String, Bytes>,
    pub(super) is_cluster: bool,
    /// The slots before the copy; empty unless the source is a cluster.
    slots: Vec<SlotRange>,
}

impl Survey {
    pub(super) async fn of(
        dialer: &Dialer,
        seed: &Endpoint,
        scope: Scope,
        filter: &KeyFilter,
    ) -> Result<Self, Failure> {
        let mut connection = dialer.connect(seed).await?;
        let slots = match slots(&mut connection, seed).await? {
            Ok(slots) => slots,
            Err(reason) => {
                if connection.is_in_cluster().await? {
                    let what = format!("cannot list the primaries of the cluster at {seed}: {reason}");
                    let next = "allow it with `ACL SETUSER NAME +cluster|slots +cluster|nodes`";
                    return Err(Failure::new(Exit::Failed, what).next(next));
                }
                Vec::new()
            }
        };
        let (left, is_cluster) = (Left::of(filter), !slots.is_empty());
        let mut survey = Self { databases: Vec::new(), left, libraries: BTreeMap::new(), is_cluster, slots };
        if !is_cluster {
            survey.add(&mut connection, seed, scope).await?;
        }
        for primary in survey.primaries() {
            survey.add(&mut dialer.connect(&primary).await?, &primary, scope).await?;
        }
        Ok(survey)
    }

    /// Fails if the source may have functions that the user has not left out, and that it does not show.
    pub(super) fn check_functions(&self, pairing: &Pairing) -> Result<(), Failure> {
        if !self.left.unlisted_functions || pairing.is_partial() {
            return Ok(());
        }
        Err(Failure::new(Exit::Refused, "the source refuses FUNCTION LIST, so its functions would be left behind")
            .next("allow it with `ACL SETUSER NAME +function|list`, or add --skip-functions"))
    }

    /// The databases to copy.
    pub(super) fn numbers(&self) -> BTreeSet<u32> {
        self.databases.iter().map(|(_, number)| *number).collect()
    }

    /// The servers to copy.
    pub(super) fn servers(&self) -> BTreeSet<&Endpoint> {
        self.databases.iter().map(|(server, _)| server).collect()
    }

    fn primaries(&self) -> BTreeSet<Endpoint> {
        self.slots.iter().map(|range| range.primary.clone()).collect()
    }

    /// Adds the libraries of one server. The primaries of a cluster can have different ones.
    async fn add_libraries(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        let library = |it: &Tree| {
            Some((it.get("library_name")?.text()?.escape_ascii().to_string(), it.get("library_code")?.text()?.clone()))
        };
        match connection.query(&["FUNCTION", "LIST", "WITHCODE"]).await? {
            Ok(listed) => self.libraries.extend(listed.branch().iter().filter_map(library)),
            Err(reason) => {
                // A server before Redis 7 has no functions, and knows neither the command nor this field.
                let count = connection.info("memory", "number_of_libraries").await?;
                self.left.unlisted_functions |= count.map_or(reason.starts_with("NOPERM"), |count| count != "0");
            }
        }
        Ok(())
    }

    /// Plans the functions and the databases of one server.
    async fn add(&mut self, connection: &mut Connection, server: &Endpoint, scope: Scope) -> Result<(), Failure> {
        if !self.left.functions {
            self.add_libraries(connection).await?;
        }
        let info = connection.query(&["INFO", "keyspace"]).await?.ok().and_then(|info| info.parsed::<String>());
        let mut sizes = database_sizes(info.as_deref().unwrap_or_default());
        if let Scope::Named(database) = scope {
            // A wrong number must fail before the mesh gets a namespace for it.
            connection.select(database).await?;
        } else if sizes.is_empty() {
            match count_keys(connection).await? {
                Ok(counted) => sizes = counted,
                Err(_) if info.is_some() => {}
                Err(reason) => {
                    let what = format!("cannot list the databases of Redis at {server}: {reason}");
                    let next = "allow it with `ACL SETUSER NAME +info`, or name one database with /DB in the URL";
                    return Err(Failure::new(Exit::Failed, what).next(next));
                }
            }
        }
        // Database 0 is always copied, because some servers do not count their keys.
        let wanted: BTreeSet<u32> = match scope.database() {
            Some(database) => [database].into(),
            None => sizes.keys().copied().chain([0]).collect(),
        };
        if let Some(other) = sizes.keys().find(|number| scope == Scope::First && **number != 0) {
            let what = format!("--namespace takes one database, but the source also has keys in database {other}");
            let next = "choose one with --database, or add --all-databases to copy the others under their numbers";
            return Err(Failure::new(Exit::Refused, what).next(next));
        }
        for (database, keys) in sizes.into_iter().filter(|(database, _)| !wanted.contains(database)) {
            *self.left.databases.entry(database).or_default() += keys;
        }
        self.databases.extend(wanted.into_iter().map(|database| (server.clone(), database)));
        Ok(())
    }

    /// Whether a slot has moved since the survey, or is moving now.
    pub(super) async fn has_resharded(&self, dialer: &Dialer) -> Result<bool, Failure> {
        let owners = |slots: &[SlotRange]| {
            slots.iter().map(|range| (range.first, range.last, range.primary_id.clone())).collect::<BTreeSet<_>>()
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

/// Selects each database and counts its keys, for a server without `INFO keyspace`. The inner error is the reason why
/// that failed. It leaves the connection in any database.
async fn count_keys(connection: &mut Connection) -> Result<Result<BTreeMap<u32, u64>, String>, Failure> {
    let mut sizes = BTreeMap::new();
    for database in 0..=COUNTED_DATABASES_MAX {
        let mut pipeline = Pipeline::of(&[b"SELECT", database.to_string().as_bytes()]);
        pipeline.add(&[b"DBSIZE"]);
        let read =
            async |replies: &mut Replies| Ok((replies.next(REFUSAL_MAX).await?, replies.next(REFUSAL_MAX).await?));
        match connection.ask(&pipeline, read).await? {
            // The server has no such database.
            (Reply::Refused(reason), _) if !reason.starts_with("NOPERM") => return Ok(Ok(sizes)),
            (Reply::Refused(reason), _) | (_, Reply::Refused(reason)) => return Ok(Err(reason)),
            (_, Reply::Number(keys)) => sizes.extend((keys > 0).then_some((database, keys.cast_unsigned()))),
            _ => return Err(connection.failure(&malformed("DBSIZE"))),
        }
    }
    Ok(Err(format!("it refuses INFO, and has more than {COUNTED_DATABASES_MAX} databases")))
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
        primary_id: nodes.first()?.branch().get(2).and_then(Tree::parsed),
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
