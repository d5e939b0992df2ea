//! Renders `docs/reference/redis-commands.md` from the command table, and tests that the committed page is current.

use crate::commands::connection::ConnectionCommand;
use crate::commands::events::EventRule;
use crate::commands::row::{Command, Handler, KeyRange, MovableKeys};
use crate::commands::table::{GROUPS, find, why_refused};
use std::{fmt::Write, path::Path};

const UPDATE: &str = "MESHWORK_UPDATE_DOCS=1 cargo test --workspace reference";

/// All commands of Redis 7.0 that the gateway does not support.
const MISSING: &str = "ACL ASKING BGREWRITEAOF BGSAVE DEBUG DUMP FAILOVER LASTSAVE LATENCY LOLWUT \
         MIGRATE MONITOR MOVE PFDEBUG PFSELFTEST PSYNC REPLCONF REPLICAOF RESTORE RESTORE-ASKING SAVE SHUTDOWN \
         SLAVEOF SWAPDB SYNC";

const INTRODUCTION: &str = "\
The commands that the Redis port supports. [Differences from Redis](redis.md) has their limits.

| column | meaning |
|---|---|
| arguments | How many arguments follow the command's name. |
| access | Whether the command reads or may write keys. A dash marks a command on the connection or the server. |
| keys | The positions of the keys. The first argument after the name is 1. |
| flags | `blocking`: may wait for data. `movablekeys`: the key positions depend on the arguments. `pubsub`: acts on channels. |
| events | The keyspace events of the command. A removal that empties a key adds `del`, and a `set` with a TTL adds `expire`. |
";

fn arguments(command: &Command) -> String {
    match command.arity {
        1 => "none".to_owned(),
        -1 => "any number".to_owned(),
        arity if arity < 0 => format!("at least {}", -arity - 1),
        arity => format!("exactly {}", arity - 1),
    }
}

fn access(command: &Command) -> &'static str {
    match command.handler {
        _ if command.writes => "write",
        Handler::Key(_)
        | Handler::Connection(
            ConnectionCommand::Blocking(_) | ConnectionCommand::Keyspace(_) | ConnectionCommand::Watch,
        ) => "read",
        Handler::Connection(_) => "-",
    }
}

fn keys(command: &Command) -> String {
    let KeyRange { first, last, step } = command.keys;
    let fixed = match (last, step) {
        (_, 0) => None,
        (-1, 1) => Some(format!("{first} to the last")),
        (-2, 1) => Some(format!("{first} to the second last")),
        (-1, _) => Some(format!("{first}, {}, ...", first + step)),
        _ if usize::try_from(last) == Ok(first) => Some(first.to_string()),
        _ => Some(format!("{first} to {last}")),
    };
    let movable = command.movable_keys.map(|movable| match movable {
        MovableKeys::CountAt(at) => format!("`numkeys` keys from {}", at + 1),
        MovableKeys::AfterStreams => "after `STREAMS`".to_owned(),
        MovableKeys::AfterStore | MovableKeys::AfterGeoStore { .. } => "after `STORE`".to_owned(),
    });
    fixed.into_iter().chain(movable).collect::<Vec<_>>().join("; ")
}

fn flags(command: &Command) -> String {
    let flags = [
        matches!(command.handler, Handler::Connection(ConnectionCommand::Blocking(_))).then_some("blocking"),
        command.movable_keys.map(|_| "movablekeys"),
        command.is_pubsub().then_some("pubsub"),
    ];
    quoted(flags.into_iter().flatten())
}

fn events(command: &Command) -> String {
    match command.events {
        EventRule::None => String::new(),
        EventRule::EachKey { name, .. } | EventRule::Destination { name, .. } => quoted([name]),
        EventRule::Computed { names, .. } => quoted(names.iter().copied()),
    }
}

fn quoted<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    words.into_iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
}

fn render() -> Result<String, std::fmt::Error> {
    let mut page = "# Redis commands\n".to_owned();
    writeln!(page, "<!-- Generated from src/gateway/commands by `{UPDATE}`. -->\n")?;
    page.push_str(INTRODUCTION);
    for group in GROUPS.chunk_by(|one, next| one.0 == next.0) {
        writeln!(page, "\n## {}\n", group[0].0)?;
        page.push_str("| command | arguments | access | keys | flags | events |\n|---|---|---|---|---|---|\n");
        let mut rows: Vec<&Command> = group.iter().flat_map(|(_, rows)| *rows).collect();
        rows.sort_by_key(|row| row.name);
        for row in rows {
            let cells = [arguments(row), access(row).to_owned(), keys(row), flags(row), events(row)];
            writeln!(page, "| `{}` | {} |", row.name, cells.join(" | "))?;
        }
    }
    page.push_str("\n## Not supported\n\nThese commands of Redis 7.0 fail with `ERR unknown command` and a hint.\n\n");
    page.push_str("| command | hint |\n|---|---|\n");
    for name in MISSING.split_whitespace() {
        writeln!(page, "| `{name}` | {} |", why_refused(name.as_bytes()).unwrap_or_default())?;
    }
    Ok(page)
}

#[test]
fn every_unsupported_command_has_a_hint() {
    for name in MISSING.split_whitespace() {
        assert!(find(name.as_bytes()).is_none() && why_refused(name.as_bytes()).is_some(), "{name}");
    }
}

#[test]
fn the_merge_rules_name_every_writing_command() {
    let page =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/merge-rules.md"))
            .unwrap();
    let writing = GROUPS.iter().flat_map(|(_, rows)| *rows).filter(|command| command.writes);
    let missing: Vec<_> =
        writing.map(|command| command.name).filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "add {missing:?} to src/core/value/merge_rules/table.rs");
}

#[test]
fn the_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/redis-commands.md");
    let page = render().expect("a string takes any text");
    if std::env::var_os("MESHWORK_UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(committed == page, "docs/reference/redis-commands.md is out of date: run `{UPDATE}`");
}
