//! Reads the eviction policy and the persistence of the source, in the terms of a namespace.
//!
//! A setting that the source does not show counts as the safest one, and a cluster has those of its safest primary.

use super::connection::{Connection, Dialer};
use super::survey::Survey;
use crate::error::Failure;
use meshwork_client::Eviction;
use meshwork_core::namespace::Ack;

/// The guarantees that the clients of the source rely on. Each reason completes the words "the source".
pub(super) struct Policy {
    pub(super) eviction: Eviction,
    pub(super) eviction_reason: String,
    pub(super) ack: Ack,
    pub(super) ack_reason: &'static str,
}

async fn config(connection: &mut Connection, name: &str) -> Result<Option<String>, Failure> {
    Ok(connection.query(&["CONFIG", "GET", name]).await?.ok().and_then(|reply| reply.get(name)?.parsed()))
}

/// Managed services refuse `CONFIG`, but show some settings in `INFO`.
async fn setting(connection: &mut Connection, info: (&str, &str), name: &str) -> Result<Option<String>, Failure> {
    match connection.info(info.0, info.1).await? {
        None => config(connection, name).await,
        shown => Ok(shown),
    }
}

impl Policy {
    pub(super) fn of_file() -> Self {
        let eviction_reason = "is a file, which shows no eviction policy".to_owned();
        Self { eviction: Eviction::None, eviction_reason, ack: Ack::Log, ack_reason: "is a file on disk" }
    }

    pub(super) async fn of_servers(dialer: &Dialer, survey: &Survey) -> Result<Self, Failure> {
        let mut all = Vec::new();
        for server in survey.servers() {
            all.push(Self::of_server(&mut dialer.connect(server).await?).await?);
        }
        let safest = all.into_iter().reduce(|mut safest, other| {
            if other.eviction > safest.eviction {
                (safest.eviction, safest.eviction_reason) = (other.eviction, other.eviction_reason);
            }
            if other.ack > safest.ack {
                (safest.ack, safest.ack_reason) = (other.ack, other.ack_reason);
            }
            safest
        });
        Ok(safest.expect("a source has a server"))
    }

    async fn of_server(connection: &mut Connection) -> Result<Self, Failure> {
        let name = setting(connection, ("memory", "maxmemory_policy"), "maxmemory-policy").await?;
        let eviction = match name.as_deref() {
            Some(name) if name.starts_with("allkeys-") => Eviction::On,
            Some(name) if name.starts_with("volatile-") => Eviction::Volatile,
            Some(_) | None => Eviction::None,
        };
        let hidden = || "hides its eviction policy".to_owned();
        let eviction_reason = name.map_or_else(hidden, |name| format!("has maxmemory-policy {name}"));

        let appends = setting(connection, ("persistence", "aof_enabled"), "appendonly").await?;
        let syncs = config(connection, "appendfsync").await?.is_some_and(|when| when == "always");
        let saves = config(connection, "save").await?.map(|points| !points.is_empty());
        let (ack, ack_reason) = match (appends.map(|it| it == "1" || it == "yes"), saves) {
            (Some(true), _) if syncs => (Ack::Fsync, "syncs each write to disk (appendfsync always)"),
            (Some(true), _) => (Ack::Log, "keeps its data on disk (appendonly)"),
            (_, Some(true)) => (Ack::Log, "keeps its data on disk (save)"),
            (Some(false), Some(false)) => (Ack::Mem, "keeps its data only in memory"),
            (None, _) | (_, None) => (Ack::Log, "hides whether it keeps its data on disk"),
        };
        Ok(Self { eviction, eviction_reason, ack, ack_reason })
    }
}
