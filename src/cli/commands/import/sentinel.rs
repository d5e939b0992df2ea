//! Finds the primary behind the address of a Sentinel.

use super::address::{Address, Endpoint};
use super::connection::{Connection, Dialer, malformed};
use super::wire::Tree;
use crate::error::{Exit, Failure};
use clap::Args;

#[derive(Debug, Args)]
pub(super) struct SentinelArgs {
    /// The name of the Sentinel's group [default: its only group]. REDISCLI_AUTH has the password of Redis, and
    /// REDIS_SENTINEL_PASSWORD that of the Sentinel
    #[arg(long, value_name = "NAME")]
    sentinel_master: Option<String>,
}

/// A group of one Sentinel.
pub(super) struct Sentinel {
    endpoint: Endpoint,
    dialer: Dialer,
    pub(super) group: String,
    pub(super) primary: Endpoint,
}

/// The groups of a Sentinel. The error is the refusal of another server.
async fn groups(connection: &mut Connection) -> Result<Result<Vec<Tree>, String>, Failure> {
    let reply = connection.query(&["SENTINEL", "MASTERS"]).await?;
    Ok(reply.map(|groups| if let Tree::Branch(all) = groups { all } else { Vec::new() }))
}

fn field(group: &Tree, name: &str) -> Option<String> {
    group.get(name)?.parsed()
}

/// The primary of a group, unless a failover is due or running.
fn primary_of(connection: &Connection, group: &Tree) -> Result<Endpoint, Failure> {
    let port = group.get("port").and_then(Tree::parsed);
    let (Some(name), Some(host), Some(port), Some(flags)) =
        (field(group, "name"), field(group, "ip"), port, field(group, "flags"))
    else {
        return Err(connection.failure(&malformed("SENTINEL")));
    };
    if flags.split(',').any(|flag| matches!(flag, "s_down" | "o_down" | "failover_in_progress")) {
        let what = format!("Sentinel may fail over the primary of {name}, which has the flags {flags}");
        return Err(Failure::new(Exit::Failed, what).next("wait until the group has a healthy primary"));
    }
    Ok(Endpoint::Tcp { host, port })
}

impl Sentinel {
    /// `None`: the address is that of another server.
    pub(super) async fn find(address: &Address, dialer: &Dialer, args: &SentinelArgs) -> Result<Option<Self>, Failure> {
        let (endpoint, wanted) = (address.endpoint.clone(), args.sentinel_master.as_deref());
        let own = dialer.with_password(address.sentinel_password.clone());
        let first = if address.sentinel_password.is_some() { &own } else { dialer };
        let (mut connection, dialer, refusal) = match first.connect(&endpoint).await {
            Ok(connection) => (connection, first.clone(), None),
            Err(failure) if failure.exit == Exit::Unreachable || address.password.is_none() => return Err(failure),
            // A Sentinel without a password refuses that of Redis.
            Err(failure) => match own.connect(&endpoint).await {
                Ok(connection) => (connection, own, Some(failure)),
                Err(_) => return Err(failure),
            },
        };
        let all = match (groups(&mut connection).await?, refusal, wanted) {
            (Ok(all), ..) => all,
            (Err(_), Some(failure), _) => return Err(failure),
            (Err(_), None, None) => return Ok(None),
            (Err(why), None, Some(_)) => {
                let what = format!("the server at {endpoint} is no Sentinel: {why}");
                return Err(Failure::usage(what).next("give a Sentinel's address, or leave out --sentinel-master"));
            }
        };
        let names: Vec<String> = all.iter().map(|group| field(group, "name").unwrap_or_default()).collect();
        let Some(at) = names.iter().position(|name| wanted.map_or(names.len() == 1, |wanted| wanted == name)) else {
            let unknown = wanted.map_or_else(String::new, |name| format!(", and not {name}"));
            let what = format!("the Sentinel at {endpoint} has the groups [{}]{unknown}", names.join(", "));
            return Err(Failure::usage(what).next("name one of them with --sentinel-master"));
        };
        let primary = primary_of(&connection, &all[at])?;
        Ok(Some(Self { endpoint, dialer, group: names[at].clone(), primary }))
    }

    /// Fails unless the Sentinel still names the same primary.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        let mut connection = self.dialer.connect(&self.endpoint).await?;
        let group = connection.require(&["SENTINEL", "MASTER", &self.group]).await?;
        match primary_of(&connection, &group)? {
            primary if primary == self.primary => Ok(()),
            primary => Err(failed_over(&self.group, &primary.to_string())),
        }
    }
}

pub(super) fn failed_over(group: &str, primary: &str) -> Failure {
    Failure::new(Exit::Failed, format!("Sentinel has failed {group} over to {primary}"))
        .next("use the address of the new primary, or that of a Sentinel")
}
