//! Detects the commands that change keys without a keyspace notification, by their counts in `INFO commandstats`.
//!
//! A comparison stays valid until such a command runs. So the switch need not compare all keys while writers wait.

use super::super::address::Endpoint;
use super::super::connection::{Connection, Dialer};
use super::backlog::SharedBacklog;
use super::notifications;
use crate::error::Failure;
use std::collections::BTreeMap;

/// These also cover a change of `notify-keyspace-events`, and a reset of the counts. Before Redis 7, all subcommands of
/// `CONFIG` have one count.
const COMMANDS: [&str; 9] =
    ["flushdb", "flushall", "swapdb", "debug", "replicaof", "slaveof", "config", "config|set", "config|resetstat"];

/// The counts of one server.
struct Counts {
    silent: Vec<String>,
    /// It falls at a reset.
    total: u64,
}

async fn counts(connection: &mut Connection) -> Result<Option<Counts>, Failure> {
    let Some(text) = connection.query(&["INFO", "all"]).await?.ok().and_then(|info| info.parsed::<String>()) else {
        return Ok(None);
    };
    let calls = || text.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split(',').next()?.split_once(':'));
    let silent = calls().filter(|(name, _)| COMMANDS.contains(name)).map(|(name, calls)| format!("{name} {calls}"));
    let mut silent: Vec<_> = silent.collect();
    silent.sort();
    let total = text.lines().find_map(|line| line.strip_prefix("total_commands_processed:")?.parse().ok());
    Ok(total.filter(|_| calls().next().is_some()).map(|total| Counts { silent, total }))
}

/// The counts of the servers that send notifications, from the start of the last comparison.
#[derive(Default)]
pub(super) struct SilentWrites(BTreeMap<Endpoint, Counts>);

impl SilentWrites {
    /// A comparison of all keys begins.
    pub(super) async fn record(
        &mut self,
        dialer: &Dialer,
        servers: impl IntoIterator<Item = &Endpoint>,
        backlog: &SharedBacklog,
    ) -> Result<(), Failure> {
        for (index, server) in servers.into_iter().enumerate() {
            if backlog.lock().feeds[index].has_offsets() {
                continue;
            }
            let mut connection = dialer.connect(server).await?;
            let doubt =
                match (notifications::check_setting(&mut connection, server).await?, counts(&mut connection).await?) {
                    (true, Some(counts)) => {
                        self.0.insert(server.clone(), counts);
                        continue;
                    }
                    (false, _) => "the source refuses CONFIG GET, so its notifications may be off",
                    (_, None) => "the source shows no commandstats, and notifications do not show every write",
                };
            backlog.lock().doubts.insert(doubt.to_owned());
        }
        Ok(())
    }

    /// Asks for another comparison if a silent command has run.
    pub(super) async fn check(&self, dialer: &Dialer, backlog: &SharedBacklog) -> Result<(), Failure> {
        for (server, before) in &self.0 {
            let now = counts(&mut dialer.connect(server).await?).await?;
            if now.is_none_or(|now| now.silent != before.silent || now.total < before.total) {
                backlog.lock().unverified = Some(format!("{server} has run a command that sends no notification"));
            }
        }
        Ok(())
    }
}
