//! Commands that describe the server: `INFO`, `COMMAND`, `CONFIG`, `SLOWLOG` and the reply to `HELLO`.
//!
//! Many clients read `redis_version`, `loading` or `role` when they connect, and fail without them. The gateway reports
//! the Redis version whose commands it offers.

use crate::commands::connection::SubscriptionKind;
use crate::commands::row::{Command, KeyRange};
use crate::commands::table::{COMMANDS, find, find_for};
use crate::exec::context::Context;
use crate::exec::reply_builder::ReplyBuilder;
use crate::exec::rights::Rights;
use crate::resp::parser::number;
use crate::resp::reply::{Protocol, Reply, Shape};
use crate::resp::{errors, glob};
use crate::server::Shared;
use bytes::Bytes;
use meshwork_client::{ClientControl, ControlReply, Namespace, NodeStatus};
use std::{fmt::Write, sync::atomic::Ordering};

/// The reported Redis version. redis-py enables client-side caching only from 7.4 on.
const REDIS_VERSION: &str = "7.4.0";

/// The Redis eviction policy that is closest to the mesh's.
const POLICY: &str = "allkeys-lfu";

/// The reported server mode.
fn mode(shared: &Shared) -> &'static str {
    if shared.cluster.is_some() { "cluster" } else { "standalone" }
}

/// The reply to `HELLO`.
pub(crate) fn hello(shared: &Shared, protocol: Protocol, id: i64) -> Reply {
    let version = match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    Reply::Map(vec![
        (Reply::bulk("server"), Reply::bulk("redis")),
        (Reply::bulk("version"), Reply::bulk(REDIS_VERSION)),
        (Reply::bulk("proto"), Reply::Integer(version)),
        (Reply::bulk("id"), Reply::Integer(id)),
        (Reply::bulk("mode"), Reply::bulk(mode(shared))),
        (Reply::bulk("role"), Reply::bulk("master")),
        (Reply::bulk("modules"), Reply::Array(Vec::new())),
    ])
}

async fn status(shared: &Shared) -> Option<Box<NodeStatus>> {
    match shared.mesh.control(ClientControl::Status).await {
        Ok(ControlReply::Status(status)) => Some(status),
        Ok(_) | Err(_) => None,
    }
}

/// The key count of each non-empty database, as `DBSIZE` gives it. A database that the client may not read is `None`.
async fn keyspace(databases: &[Option<Namespace>]) -> String {
    let mut text = "# Keyspace\r\n".to_owned();
    for (number, namespace) in databases.iter().enumerate() {
        if let Some(namespace) = namespace
            && let Ok(keys @ 1..) = namespace.count().await
        {
            let _ = write!(text, "db{number}:keys={keys},expires=0,avg_ttl=0\r\n");
        }
    }
    text
}

/// `INFO [section …]`. Keys are counted only if `keyspace` is named, because the count scans all nodes.
pub(crate) async fn info(shared: &Shared, rights: &Rights, sections: &[Bytes]) -> Reply {
    let databases = (0..shared.options.databases.len()).map(|database| shared.namespace(database));
    let databases: Vec<_> = databases.map(|space| Some(space).filter(|space| rights.may_read(space.name()))).collect();
    let wanted = |name: &str| {
        let all = [&b"all"[..], b"everything", b"default"];
        let names = |section: &Bytes| {
            section.eq_ignore_ascii_case(name.as_bytes()) || all.iter().any(|all| section.eq_ignore_ascii_case(all))
        };
        sections.is_empty() || sections.iter().any(names)
    };
    let status = status(shared).await;
    let stats = status.as_ref().map(|status| status.stats).unwrap_or_default();
    let uptime = shared.started.elapsed().as_secs();
    let mut text = String::new();
    let mut section = |name: &str, fields: &[(&str, String)]| {
        if wanted(name) {
            let _ = write!(text, "# {name}\r\n");
            for (field, value) in fields {
                let _ = write!(text, "{field}:{value}\r\n");
            }
            text.push_str("\r\n");
        }
    };
    section(
        "Server",
        &[
            ("redis_version", REDIS_VERSION.to_owned()),
            ("redis_mode", mode(shared).to_owned()),
            ("meshwork_version", env!("CARGO_PKG_VERSION").to_owned()),
            ("os", std::env::consts::OS.to_owned()),
            ("arch_bits", usize::BITS.to_string()),
            ("process_id", std::process::id().to_string()),
            ("run_id", status.as_ref().map_or_else(String::new, |status| format!("{:040x}", status.node.0))),
            ("tcp_port", shared.address.port().to_string()),
            ("uptime_in_seconds", uptime.to_string()),
            ("uptime_in_days", (uptime / 86_400).to_string()),
        ],
    );
    let clients = shared.connections.load(Ordering::Relaxed);
    section("Clients", &[("connected_clients", clients.to_string()), ("blocked_clients", "0".to_owned())]);
    section(
        "Memory",
        &[
            ("used_memory", stats.memory_bytes.to_string()),
            ("maxmemory", stats.memory_limit_bytes.to_string()),
            ("maxmemory_policy", POLICY.to_owned()),
        ],
    );
    // Redis reports 0 once its data is loaded, and clients wait for that.
    let loading = u8::from(status.as_ref().is_none_or(|status| status.layout.is_none()));
    section("Persistence", &[("loading", loading.to_string())]);
    section(
        "Stats",
        &[
            ("total_connections_received", shared.accepted.load(Ordering::Relaxed).to_string()),
            ("total_commands_processed", shared.commands.load(Ordering::Relaxed).to_string()),
            ("keyspace_hits", stats.hits.to_string()),
            ("keyspace_misses", stats.misses.to_string()),
            ("evicted_keys", stats.evictions.to_string()),
            ("expired_keys", stats.expired.to_string()),
            ("pubsub_channels", shared.broker.subscriptions.names(SubscriptionKind::Channel, None).len().to_string()),
            ("pubsub_patterns", shared.broker.subscriptions.names(SubscriptionKind::Pattern, None).len().to_string()),
        ],
    );
    section("Cluster", &[("cluster_enabled", u8::from(shared.cluster.is_some()).to_string())]);
    section("Replication", &[("role", "master".to_owned()), ("connected_slaves", "0".to_owned())]);
    if let Some(status) = &status {
        let alive = status.members.iter().filter(|member| member.health == "alive").count();
        section(
            "Mesh",
            &[
                ("mesh_name", status.cluster.clone()),
                ("mesh_node", status.name.clone()),
                ("mesh_state", status.state.clone()),
                ("mesh_members", status.members.len().to_string()),
                ("mesh_members_alive", alive.to_string()),
            ],
        );
    }
    if sections.iter().any(|section| section.eq_ignore_ascii_case(b"keyspace")) {
        text.push_str(&keyspace(&databases).await);
    }
    Reply::Text(text)
}

/// `CONFIG`: reports the settings that clients ask for. Only `notify-keyspace-events` can be set.
pub(crate) async fn config(shared: &Shared, arguments: &[Bytes]) -> Reply {
    let names = match arguments {
        [get, names @ ..] if get.eq_ignore_ascii_case(b"GET") && !names.is_empty() => names,
        [set, name, classes]
            if set.eq_ignore_ascii_case(b"SET") && name.eq_ignore_ascii_case(b"notify-keyspace-events") =>
        {
            return shared.broker.events.want(classes).map_or_else(|refused| refused, |()| Reply::OK);
        }
        [set, ..] if set.eq_ignore_ascii_case(b"SET") => {
            return Reply::err("settings are those of the node: change its configuration file");
        }
        [get] if get.eq_ignore_ascii_case(b"GET") => return errors::arity("config|get"),
        // Nothing is reset, because the node's metrics use the same counters.
        [reset] if reset.eq_ignore_ascii_case(b"RESETSTAT") => return Reply::OK,
        [subcommand, ..] => return errors::subcommand("CONFIG", subcommand),
        [] => return errors::arity("config"),
    };
    let asked = |name: &str| names.iter().any(|asked| glob::matches(&asked.to_ascii_lowercase(), name.as_bytes()));
    let memory =
        if asked("maxmemory") { status(shared).await.map(|status| status.stats.memory_limit_bytes) } else { None };
    let known = [
        ("maxmemory", memory.unwrap_or_default().to_string()),
        ("maxmemory-policy", POLICY.to_owned()),
        ("save", String::new()),
        ("notify-keyspace-events", shared.broker.events.wanted()),
        ("appendonly", "no".to_owned()),
        ("databases", shared.options.databases.len().to_string()),
        ("timeout", "0".to_owned()),
        ("maxclients", shared.options.connections_max.to_string()),
        ("replica-read-only", "no".to_owned()),
        ("slave-read-only", "no".to_owned()),
        ("proto-max-bulk-len", shared.options.value_max.to_string()),
    ];
    let found = known.into_iter().filter(|(name, _)| asked(name));
    Reply::Map(found.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
}

/// `SLOWLOG GET [count]` and `SLOWLOG LEN`: the slowest requests at this node, in namespaces that the client may read.
pub(crate) async fn slowlog(shared: &Shared, may_read: impl Fn(&str) -> bool, arguments: &[Bytes]) -> Reply {
    let most = match arguments {
        [get] if get.eq_ignore_ascii_case(b"GET") => Some(10),
        [get, count] if get.eq_ignore_ascii_case(b"GET") => match number(count) {
            Some(-1) => Some(usize::MAX),
            Some(count @ 0..) => Some(usize::try_from(count).unwrap_or(usize::MAX)),
            Some(_) => return Reply::err("count should be greater than or equal to -1"),
            None => return errors::not_an_integer(),
        },
        [length] if length.eq_ignore_ascii_case(b"LEN") => None,
        [subcommand, ..] => return errors::subcommand("SLOWLOG", subcommand),
        [] => return errors::arity("slowlog"),
    };
    let calls = match shared.mesh.control(ClientControl::Traffic).await {
        Ok(ControlReply::Traffic(traffic)) => traffic.slow,
        Ok(_) => Vec::new(),
        Err(error) => return errors::from_mesh(&error),
    };
    let calls: Vec<_> = calls.into_iter().filter(|call| may_read(&call.namespace)).collect();
    let Some(most) = most else { return Reply::count(calls.len()) };
    // The newest entry is first. Its timestamp serves as its ID, and the reason for the delay follows the key.
    let told = calls.into_iter().take(most).map(|call| {
        let words = vec![Reply::bulk(call.op), Reply::Bulk(call.key.into()), Reply::bulk(call.why)];
        let (at, took) = (Reply::number(call.at.0 / 1000), Reply::number(call.took_us));
        Reply::Array(vec![Reply::number(call.at.0), at, took, Reply::Array(words), Reply::bulk(""), Reply::bulk("")])
    });
    Reply::Array(told.collect())
}

/// Whether `CLIENT LIST` with these filters shows a connection; `None` if the filters are invalid.
pub(crate) fn is_listed(id: i64, subscribes: bool, filters: &[Bytes]) -> Option<bool> {
    match filters {
        [] => Some(true),
        [by, kind] if by.eq_ignore_ascii_case(b"TYPE") => match kind.to_ascii_lowercase().as_slice() {
            b"normal" => Some(!subscribes),
            b"pubsub" => Some(subscribes),
            b"master" | b"replica" | b"slave" => Some(false),
            _ => None,
        },
        [by, ids @ ..] if by.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
            let ids: Vec<i64> = ids.iter().map(|id| number(id)).collect::<Option<_>>()?;
            Some(ids.contains(&id))
        }
        _ => None,
    }
}

/// `COMMAND [COUNT | LIST | INFO name … | DOCS name … | GETKEYS command …]`.
pub(crate) async fn command(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let Some((subcommand, rest)) = arguments.split_first() else {
        return Ok(Reply::Array(COMMANDS.iter().map(described).collect()));
    };
    Ok(match subcommand.to_ascii_uppercase().as_slice() {
        b"COUNT" => Reply::count(COMMANDS.len()),
        b"LIST" => {
            let pattern = match rest {
                [] => Bytes::from_static(b"*"),
                [filter, by, pattern]
                    if filter.eq_ignore_ascii_case(b"FILTERBY") && by.eq_ignore_ascii_case(b"PATTERN") =>
                {
                    pattern.to_ascii_lowercase().into()
                }
                _ => return Err(errors::syntax()),
            };
            let names = COMMANDS.iter().map(|command| command.name.to_lowercase());
            Reply::Array(names.filter(|name| glob::matches(&pattern, name.as_bytes())).map(Reply::bulk).collect())
        }
        b"INFO" if rest.is_empty() => Reply::Array(COMMANDS.iter().map(described).collect()),
        b"INFO" => {
            let mut reply = ReplyBuilder::new(ctx, Shape::Array);
            for name in rest {
                reply.push(&find(name).map_or(Reply::Nil, described)).await?;
            }
            reply.finish()
        }
        // redis-cli asks for all docs, and needs more fields than the table has. After an error it uses its built-in
        // docs.
        b"DOCS" if !rest.is_empty() => {
            let mut reply = ReplyBuilder::new(ctx, Shape::Map);
            for command in rest.iter().filter_map(|name| find(name)) {
                let summary = Reply::Map(vec![(Reply::bulk("summary"), Reply::bulk(command.summary))]);
                reply.push_pair(command.name.to_lowercase().as_bytes(), &summary).await?;
            }
            reply.finish()
        }
        b"GETKEYS" => {
            let Some(command) = find_for(rest).filter(|command| command.takes(rest.len())) else {
                return Err(Reply::err("Invalid command specified"));
            };
            let keys: Vec<_> = command.keys_of(rest).cloned().map(Reply::Bulk).collect();
            if keys.is_empty() { Reply::err("The command has no key arguments") } else { Reply::Array(keys) }
        }
        _ => errors::subcommand("COMMAND", subcommand),
    })
}

fn described(command: &Command) -> Reply {
    let KeyRange { first, last, step } = command.keys;
    let empty = || Reply::Array(Vec::new());
    // Cluster clients look for a key in every command without the flag `pubsub`.
    let access = if command.writes { "write" } else { "readonly" };
    let mut flags = vec![if command.is_pubsub() { "pubsub" } else { access }];
    // Cluster clients use `COMMAND GETKEYS` for commands with this flag.
    flags.extend(command.movable_keys.map(|_| "movablekeys"));
    Reply::Array(vec![
        Reply::bulk(command.name.to_lowercase()),
        Reply::Integer(command.arity),
        Reply::Array(flags.into_iter().map(Reply::Simple).collect()),
        Reply::count(first),
        Reply::Integer(last),
        Reply::count(step),
        empty(),
        empty(),
        empty(),
        empty(),
    ])
}

/// `PING [text]`
pub(crate) fn ping(arguments: &[Bytes]) -> Reply {
    match arguments {
        [] => Reply::Simple("PONG"),
        [text] => Reply::Bulk(text.clone()),
        _ => errors::arity("ping"),
    }
}

/// `TIME`, at this time since 1970.
pub(crate) fn time(now: std::time::Duration) -> Reply {
    Reply::Array(vec![Reply::bulk(now.as_secs().to_string()), Reply::bulk(now.subsec_micros().to_string())])
}
