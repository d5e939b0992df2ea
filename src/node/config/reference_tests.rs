//! Generates `docs/reference/configuration.md` from the schema.

use super::live::LIVE;
use super::schema::{self, Kind, SETTINGS, Setting};
use crate::tests::reference::{check_page, paragraph};
use meshwork_core::namespace::SETTING_NAMES;
use meshwork_core::{limits, namespace::Namespace};

const INTRODUCTION: &str = r#"This page lists every setting of a node. These commands help with a configuration:

```sh
meshwork config init > meshwork.toml   # write a file with every setting and its default
meshwork config check                  # find problems on this host without starting a node
meshwork config show --origin          # print each effective value and its source
```

## Sources and precedence

A node takes each setting from the first of these sources that has it:

| Source | Example |
|---|---|
| 1. The flag `--set`, which may be repeated | `--set node.weight=200` |
| 2. An environment variable, with two underscores between section and key | `MESHWORK_NODE__WEIGHT=200` |
| 3. The TOML file, if there is one | `weight = 200` below `[node]` |
| 4. The default | `100` |

- `--config` or `MESHWORK_CONFIG` names the file. The default is `./meshwork.toml`, else `/etc/meshwork/meshwork.toml`.
- In flags and variables, quotes are optional, and commas separate the items of a list.
- A list from a higher source replaces the list from a lower one; lists are not merged.
- An unknown setting is an error in every source. The error names the source and suggests the nearest name.
- Relative paths start at the working directory of the process, not at the file.
- A duration is a number with the unit `ms`, `s`, `m`, `h` or `d`, such as `"30s"` or `"1.5h"`.
- A size is a number of bytes, or has a unit: `KiB`, `MiB`, `GiB`, `TiB`, or Kubernetes' `Ki`, `Mi`, `Gi`, `Ti`. Commands
  take the same forms, such as `1.5GiB`.
- Write `MiB`, not `MB`. `kB`, `MB`, `GB`, `TB` and their first letters cause a warning, because they are decimal here
  and binary in commands.

## Reloading

On SIGHUP, `meshwork serve` reads its configuration again. It applies the settings marked below, creates new
namespaces, and applies new and changed regions. For any other changed setting it logs the name and keeps the old value
until a restart. A configuration with an error changes nothing. The node notices new contents in its own certificate and
token files without a signal.
"#;

const NAMESPACES: &str = r#"
## `[[namespace]]`

Each `[[namespace]]` table names a namespace that the node creates if the mesh lacks it. These tables can stand only in
the file, not in variables or flags.

```toml
[[namespace]]
name = "sessions"
mode = "strict"
ttl_default = "1h"
```

A table never changes or deletes an existing namespace. If the mesh has the namespace with other settings, the node logs
a warning. See [Namespaces](../operate/namespaces.md) for changing one.

The namespace `default` always exists. A table of that name gives it its settings when the mesh is founded, except for
`n` and `ack`. Later a difference causes a warning.

| Key | Type | Default | Meaning |
|---|---|---|---|
"#;

const REGIONS: &str = r#"
## `[[region]]`

Each `[[region]]` table links another mesh, as `meshwork region add` does. That mesh must add this one, too. These tables
can stand only in the file.

```toml
[[region]]
name = "us"
seeds = ["us-0.example:7400", "us-1.example:7400"]
ca = "us-ca.pem"
```

A node applies its tables when it starts, and changed ones on SIGHUP. They replace the settings that the mesh has for
these regions, so keep them equal on all nodes. If the mesh cannot take a table yet, the node logs the reason and
retries. Deleting a table ends no link: run `meshwork region remove`. A table does not bring a removed region back.

| Key | Type | Default | Meaning |
|---|---|---|---|
| `name` | string | required | The region's name in this mesh: 1 to 64 letters, digits, dots, hyphens or underscores. |
| `seeds` | list of strings | required | Some of its nodes as `host:port`, or UDP load balancers in front of them. |
| `ca` | string | required | The file with its CA certificates. The node reads it at the start and on SIGHUP. |
| `cluster` | string | the name | The `cluster.name` of that mesh. |
"#;

/// Explanations that are too long for the comments of `config init`. The page adds them to `Setting::doc`.
const DETAILS: &[(&str, &str)] = &[
    ("cluster.name", "A name has 1 to 64 letters, digits, dots, hyphens or underscores."),
    ("cluster.n", "This is the replication factor, N in Dynamo's terms."),
    (
        "cluster.bootstrap_expect",
        "The range is 0 to 1024. With half of the nodes or fewer, two groups that cannot reach each other could each \
         start a mesh.",
    ),
    (
        "cluster.replace_by_name",
        "If neither has a data directory, the new process continues as that member, and the layout stays the same.",
    ),
    ("cluster.replace_after", "`meshwork init` sets 2m. See [Self-healing](../operate/self-healing.md)."),
    ("cluster.remove_after", "`meshwork init` sets 15m. Keep it above the longest restart of a machine."),
    ("cluster.when_cut_off", "See [A node is cut off](../operate/self-healing.md#a-node-is-cut-off)."),
    ("node.weight", "A node with weight 200 owns about twice as many partitions as a node with weight 100."),
    (
        "node.shards",
        "Open one UDP port for each shard in the firewall. Each shard needs at least 16 MiB of `memory.limit`.",
    ),
    ("node.data_dir", "The node creates a missing directory, and locks it against other processes."),
    ("node.transfer_rate", "Set the same rate on every node. See [Transfer rate](../operate/sizing.md#transfer-rate)."),
    ("transport.listen", "Nodes and Rust clients connect here, over QUIC. For IPv6, use `[::]:7400`."),
    ("transport.advertise", "The value is `host:port`. The node resolves it once, when it starts."),
    ("transport.seeds", "The node resolves the names again every 10 seconds while it knows no other live node."),
    (
        "tls.ca",
        "The file may hold several CA certificates, for example during a CA rotation. `meshwork cert init` creates a CA.",
    ),
    (
        "tls.cert",
        "`meshwork cert node` issues one. New connections use a renewed file within seconds, without a restart.",
    ),
    ("tls.key", "This is the key of `tls.cert`. It must not have a passphrase."),
    (
        "tls.pq",
        "The algorithm is X25519MLKEM768. The setting applies to QUIC links between nodes and from Rust clients.",
    ),
    ("memory.limit", "The limit covers entries, hints and connection buffers. The shards get equal parts of it."),
    ("storage.queue", "The `[storage]` settings apply only to a node with `node.data_dir`."),
    ("storage.cache", "The range is 1MiB to 16GiB."),
    ("http.tokens", "If the file gets an error while the node runs, the last valid tokens stay in use."),
    ("log.level", "`off` disables the log."),
];

fn render_setting(setting: &Setting) -> String {
    let Setting { name, doc, example, .. } = setting;
    let kind = match setting.kind {
        Kind::Text => "string",
        Kind::Integer => "integer",
        Kind::Boolean => "boolean",
        Kind::Texts => "list of strings",
    };
    let default = match setting.default {
        Some(default) => format!("`{default}`"),
        None if doc.starts_with("Required") => format!("none, required (example: `{example}`)"),
        None if doc.contains("Default:") => format!("see above (example: `{example}`)"),
        None => format!("not set (example: `{example}`)"),
    };
    let variable = format!("MESHWORK_{}__{}", setting.section(), setting.key()).to_ascii_uppercase();
    let reloads = match (LIVE.contains(name), setting.section()) {
        (true, "tls") => "yes, but the Redis port takes a new path only after a restart",
        (true, _) => "yes",
        (false, _) => "no",
    };
    let details = DETAILS.iter().find(|(of, _)| of == name).map_or("", |(_, details)| details);
    // Markdown renderers may take a dollar sign for the start of a formula.
    let description = paragraph(&format!("{doc} {details}").replace("$MESHWORK_ZONE", "`MESHWORK_ZONE`"));
    format!(
        "\n### `{name}`\n\n{description}\n- Type: {kind}\n- Default: {default}\n- Environment: `{variable}`\n\
         - Reloaded by SIGHUP: {reloads}\n"
    )
}

fn render_namespace_key(key: &str) -> String {
    let defaults = Namespace::new("any");
    let number = |value: u32| format!("`{value}`");
    let word = |value: &dyn std::fmt::Debug| format!("`\"{value:?}\"`").to_ascii_lowercase();
    let fixed = "Fixed at creation.";
    let (kind, default, meaning) = match key {
        "name" => ("string", "required".to_owned(), format!("1 to {} bytes. {fixed}", limits::NAME_BYTES_MAX)),
        "kind" => ("string", word(&defaults.kind), "Omit it: there is no other value.".into()),
        "n" => ("integer", number(defaults.n.into()), format!("Replicas of each key, at most `cluster.n`. {fixed}")),
        "r" => {
            ("integer", number(defaults.r.into()), "Read quorum: replicas that must answer a read, 1 to `n`.".into())
        }
        "w" => (
            "integer",
            number(defaults.w.into()),
            "Write quorum: replicas that must acknowledge a write, 1 to `n`.".into(),
        ),
        "mode" => (
            "string",
            word(&defaults.mode),
            "`sloppy`: fallback nodes may take writes for unreachable owners. `strict`: only ready owners count."
                .into(),
        ),
        "ttl_default" => {
            ("duration", "no expiry".into(), "TTL of writes that set none. An integer counts milliseconds.".into())
        }
        "ttl_max" => ("duration", "no limit".into(), "Longest TTL. The node rejects a longer one.".into()),
        "value_max" => (
            "size",
            "[that of the mesh](redis.md#limits)".into(),
            format!("Largest value or element of a collection in bytes, at most {}.", limits::VALUE_BYTES_MAX),
        ),
        "memory_max" => {
            ("size", "no limit".into(), "Most bytes that the namespace uses on each node, at least 1 MiB.".into())
        }
        "reads" => (
            "string",
            word(&defaults.reads),
            "With `leased`, an owner with many reads [answers them alone](../operate/namespaces.md#leased-reads). With `quorum`, each read collects `r` votes.".into(),
        ),
        "stale_reads" => (
            "boolean",
            "`false`".into(),
            "With `true`, a Redis read without `r` votes [answers from the reachable copies](../operate/namespaces.md#stale-reads), instead of failing.".into(),
        ),
        "trim_acked" => (
            "boolean",
            "`false`".into(),
            "With `eviction = \"none\"`: streams drop the entries that all their groups have acknowledged when memory is nearly full.".into(),
        ),
        "hit_target" => (
            "number",
            "none".into(),
            "The hit ratio in percent for which `meshwork_nodes_wanted` asks for more nodes.".into(),
        ),
        "eviction" => (
            "string",
            word(&defaults.eviction),
            "When memory is full, `on` evicts the least-used entries, `volatile` evicts only those with an expiry, and `none` rejects writes.".into(),
        ),
        "merge" => (
            "string",
            word(&defaults.merge),
            "With `sessions`, a delete [wins over concurrent writes](merge-rules.md#sessions) in other regions, and the later expiry wins.".into(),
        ),
        "ack" => (
            "string",
            word(&defaults.ack),
            format!(
                "A replica acknowledges a write once it is in memory (`mem`), in the log (`log`), or synced to disk \
                 (`fsync`). The last two need `node.data_dir`. {fixed}"
            ),
        ),
        "readers" => (
            "list of strings",
            "`[]`".into(),
            "Names of the certificates and tokens that may read. Empty: every client with access to data.".into(),
        ),
        "writers" => (
            "list of strings",
            "`[]`".into(),
            "Names of the certificates and tokens that may write and read. Empty: every client that may read.".into(),
        ),
        "regions" => (
            "list of strings",
            "`[]`".into(),
            "The regions that the namespace is linked to. The table waits until the mesh has added them.".into(),
        ),
        "send" => (
            "string",
            word(&defaults.send),
            "What those regions get: `values`, `invalidations` or `deletes`. The last two need eviction.".into(),
        ),
        _ => panic!("describe the namespace key `{key}` here"),
    };
    format!("| `{key}` | {kind} | {default} | {meaning} |\n")
}

#[test]
fn the_configuration_reference_is_current() {
    for (name, _) in DETAILS {
        assert!(schema::find(name).is_some(), "{name} is not a setting");
    }
    let mut page = INTRODUCTION.to_owned();
    for settings in SETTINGS.chunk_by(|one, next| one.section() == next.section()) {
        page += &format!("\n## `[{}]`\n", settings[0].section());
        page.extend(settings.iter().map(render_setting));
    }
    page += NAMESPACES;
    page.extend(SETTING_NAMES.iter().copied().map(render_namespace_key));
    page += REGIONS;
    check_page("configuration.md", "Configuration", "src/node/config/schema.rs", &page);
}
