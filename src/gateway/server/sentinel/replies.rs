//! The replies of `SENTINEL` and `ROLE`, and the events that Sentinel publishes.

use super::{Gateway, Group, SUSPECT_AFTER};
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::NodeId;

/// Clients connect to the address in a message of this channel.
const SWITCH_CHANNEL: &str = "+switch-master";

const HELP: [&str; 8] = [
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "CKQUORUM <name>: Check that a majority votes for the master.",
    "GET-MASTER-ADDR-BY-NAME <name>: Return the address of a ready node.",
    "MASTER <name>: Describe that node.",
    "MASTERS: Describe that node under each name.",
    "MYID: Return the id of this node.",
    "REPLICAS <name>: Describe the other ready nodes.",
    "SENTINELS <name>: Describe the other nodes that answer SENTINEL.",
];

/// Refuses a message that would send other clients to any address, with their passwords.
pub(crate) fn denial_to_publish(channel: &[u8]) -> Option<Reply> {
    let words =
        "NOPERM only the node publishes on +switch-master while resp.sentinel_masters is set: use another channel";
    (channel == SWITCH_CHANNEL.as_bytes()).then(|| Reply::Error(words.to_owned()))
}

/// The reply to `ROLE`.
pub(crate) fn role(group: Option<&Group>) -> Reply {
    Reply::Array(match group.filter(|group| group.is_replica()) {
        None => vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())],
        Some(Group { master, .. }) => {
            let (host, port) = (Reply::bulk(&master.host), Reply::Integer(master.port.into()));
            vec![Reply::bulk("slave"), host, port, Reply::bulk("connected"), Reply::Integer(0)]
        }
    })
}

fn id(node: NodeId) -> String {
    format!("{:040x}", node.0)
}

/// As in Sentinel, each value is a string.
fn describe(name: &str, gateway: &Gateway, flags: &str, more: &[(&str, String)]) -> Reply {
    let common = [
        ("name", name.to_owned()),
        ("ip", gateway.host.clone()),
        ("port", gateway.port.to_string()),
        ("runid", id(gateway.node)),
        ("flags", flags.to_owned()),
        ("down-after-milliseconds", SUSPECT_AFTER.as_millis().to_string()),
    ];
    Reply::Map(common.iter().chain(more).map(|(field, value)| (Reply::bulk(*field), Reply::bulk(value))).collect())
}

fn master(name: &str, group: &Group) -> Reply {
    let more = [
        ("role-reported", "master".to_owned()),
        ("config-epoch", "0".to_owned()),
        ("num-slaves", group.replicas.len().to_string()),
        // Sentinel counts dead Sentinels too, and redis-py can demand a minimum.
        ("num-other-sentinels", group.voters.saturating_sub(1).to_string()),
        ("quorum", (group.voters / 2 + 1).to_string()),
    ];
    describe(name, &group.master, "master", &more)
}

fn replica(replica: &Gateway, master: &Gateway) -> Reply {
    let more = [
        ("role-reported", "slave".to_owned()),
        ("master-link-status", "ok".to_owned()),
        ("master-host", master.host.clone()),
        ("master-port", master.port.to_string()),
        ("slave-priority", "100".to_owned()),
        ("slave-repl-offset", "0".to_owned()),
    ];
    describe(&format!("{}:{}", replica.host, replica.port), replica, "slave", &more)
}

/// The reply to a subcommand. A question about the master gets none without a `group`. Clients throw on nil or on an
/// error, each in its own way, but they ask their next Sentinel when the connection closes.
pub(super) fn answer(names: &[String], me: NodeId, group: Option<&Group>, arguments: &[Bytes]) -> Option<Reply> {
    let (subcommand, rest) = arguments.split_first().expect("the table asks for a subcommand");
    let upper = subcommand.to_ascii_uppercase();
    let with_group = |reply: fn(&str, &Group) -> Reply| {
        let [asked] = rest else { return Some(errors::subcommand_arity("sentinel", &upper)) };
        match names.iter().find(|name| name.as_bytes() == asked) {
            Some(name) => group.map(|group| reply(name, group)),
            None if upper.ends_with(b"-ADDR-BY-NAME") => Some(Reply::NullArray),
            None => Some(Reply::err("No such master with that name")),
        }
    };
    let no_quorum = || Reply::Error("NOQUORUM no master has the votes of a majority: run `meshwork check`".to_owned());
    Some(match (upper.as_slice(), rest) {
        (b"GET-MASTER-ADDR-BY-NAME" | b"GET-PRIMARY-ADDR-BY-NAME", _) => with_group(|_, Group { master, .. }| {
            Reply::Array(vec![Reply::bulk(&master.host), Reply::bulk(master.port.to_string())])
        })?,
        (b"MASTER" | b"PRIMARY", _) => with_group(master)?,
        (b"MASTERS" | b"PRIMARIES", []) => {
            Reply::Array(names.iter().filter_map(|name| Some(master(name, group?))).collect())
        }
        (b"REPLICAS" | b"SLAVES", _) => {
            with_group(|_, group| Reply::Array(group.replicas.iter().map(|it| replica(it, &group.master)).collect()))?
        }
        (b"SENTINELS", _) => with_group(|_, group| {
            Reply::Array(group.sentinels.iter().map(|it| describe(&id(it.node), it, "sentinel", &[])).collect())
        })?,
        (b"CKQUORUM", _) => match with_group(|_, _| Reply::OK) {
            Some(reply) if reply != Reply::OK || group.is_some_and(|group| group.is_elected) => reply,
            _ => no_quorum(),
        },
        (b"MYID", []) => Reply::bulk(id(me)),
        (b"HELP", []) => Reply::Array(HELP.map(Reply::Simple).to_vec()),
        (b"MASTERS" | b"PRIMARIES" | b"MYID" | b"HELP", _) => errors::subcommand_arity("sentinel", &upper),
        (b"FAILOVER", _) => Reply::err("the nodes choose the master by their state: run `meshwork node drain NAME`"),
        _ => errors::subcommand("SENTINEL", subcommand),
    })
}

/// The channels and texts of the events that lead from one group to the next.
pub(super) fn events(name: &str, before: &Group, now: &Group) -> Vec<(&'static str, String)> {
    let address = |it: &Gateway| format!("{} {}", it.host, it.port);
    let replica =
        |it: &Gateway| format!("slave {}:{} {} @ {name} {}", it.host, it.port, address(it), address(&now.master));
    let is_among =
        |it: &Gateway, group: &Group| group.replicas.iter().chain([&group.master]).any(|one| one.has_address_of(it));
    let mut events = Vec::new();
    if !now.master.has_address_of(&before.master) {
        events.push((SWITCH_CHANNEL, format!("{name} {} {}", address(&before.master), address(&now.master))));
        // node-redis notices a failover only by this event.
        events.push(("+slave", replica(&before.master)));
    }
    events.extend(now.replicas.iter().filter(|it| !is_among(it, before)).map(|it| ("+slave", replica(it))));
    events.extend(before.replicas.iter().filter(|it| !is_among(it, now)).map(|it| ("+sdown", replica(it))));
    events
}
