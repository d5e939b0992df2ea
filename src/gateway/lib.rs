//! The Redis protocol in front of a mesh: any Redis client can read and write any key through any node.
//!
//! [`Gateway::start`] listens and serves. A Redis database is a namespace of the mesh.
//! `docs/reference/redis-commands.md` lists the commands, and `docs/reference/redis.md` the differences from Redis.
//!
//! The gateway is a client of the mesh. It has no part in replication, or in deciding which write wins.
//!
//! # Layers
//!
//! A file imports only from its own folder and from the folders below it.
//!
//! | folder | job |
//! |---|---|
//! | `server` | listener, authentication, connections, pipelines, transactions, blocking |
//! | `pubsub` | subscriptions, keyspace events, client tracking |
//! | `scripting` | the script cache, the libraries of functions, and the workers that run Lua |
//! | `commands` | one file for each group of commands, with its table rows, parsing and handlers |
//! | `exec` | the context of a handler: reads and writes, drafts, key locks, memory budgets |
//! | `resp` | the wire protocol: parser, replies, error texts |

mod commands;
mod exec;
mod pubsub;
mod resp;
mod scripting;
mod server;
mod spare;

#[doc(hidden)]
pub use resp::glob::matches as glob_matches;
#[doc(hidden)]
pub use scripting::functions::{export_libraries, import_libraries, libraries_in_entry};
pub use scripting::stores::is_script_store;
pub use server::auth::Access;
#[doc(hidden)]
pub use server::offline::{OfflineConnection, OfflinePort};
pub use server::{Gateway, StartError};
use std::{net::IpAddr, time::Duration};

/// The default number of databases.
const DATABASES: usize = 16;
/// The default limit of concurrent connections.
const CONNECTIONS_MAX: usize = 10_000;

/// The default memory limit of queued pub/sub messages, in bytes.
const MESSAGES_BYTES_MAX: u64 = 32 << 20;

/// The settings of a gateway.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The namespace of each database, by database number.
    pub databases: Vec<String>,
    /// Whether selecting a database from 1 to 15 creates its namespace in any mesh, also after its deletion.
    pub may_create: bool,
    /// TLS and passwords for clients on other machines. With `None`, the gateway listens on loopback only.
    pub access: Option<Access>,
    /// The most concurrent connections.
    pub connections_max: usize,
    /// The longest argument, and therefore the longest value, in bytes.
    pub value_max: usize,
    /// `Some` presents the mesh as a Redis Cluster. The gateway announces this IP address if it listens on a wildcard
    /// address.
    pub cluster: Option<IpAddr>,
    /// Whether each gateway of that cluster lists and counts only a share of the keys.
    pub splits_keys: bool,
    /// Whether a gateway of that cluster answers `MOVED` for the slots of the others.
    pub redirects: bool,
    /// `Some` makes the gateway answer the clients of Sentinel. It announces this IP address if it listens on a
    /// wildcard address.
    pub sentinel: Option<IpAddr>,
    /// The master names that those clients may ask for.
    pub sentinel_masters: Vec<String>,
    /// The host name under which cluster and Sentinel replies name this gateway. With `None` they use the IP address,
    /// but cluster replies prefer the name that a client asked for with TLS.
    pub hostname: Option<String>,
    /// Whether clients may use TLS 1.2 beside TLS 1.3.
    pub allows_tls12: bool,
    /// Whether clients on other machines may connect without TLS. It needs `Access::tokens`. Tokens with the right
    /// `operate` then work only with TLS.
    pub allows_plaintext: bool,
    /// Whether `CLIENT LIST` has the connections of all nodes. It needs a node in this process.
    pub lists_mesh_clients: bool,
    /// Whether each command of a pipeline waits for the one before it. Otherwise adjacent reads run concurrently.
    pub orders_all_commands: bool,
    /// Whether other clients see the writes of a pipeline in their order. Otherwise a run of like writes on different
    /// keys runs concurrently.
    pub orders_writes: bool,
    /// The memory of the machine or container in bytes, for `INFO`.
    pub system_memory: Option<u64>,
    /// The length of the node's slow log and its threshold, for `CONFIG GET`.
    pub slow_log: Option<(usize, Duration)>,
    /// The memory limit of queued pub/sub messages and subscriptions, in bytes. The budget for replies is three times
    /// as large.
    pub messages_max: u64,
    /// How long the scripts of one transaction may run, and how long its commit may wait for other transactions.
    pub transaction_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        let name = |number: usize| if number == 0 { "default".to_owned() } else { format!("db{number}") };
        Self {
            databases: (0..DATABASES).map(name).collect(),
            may_create: false,
            access: None,
            connections_max: CONNECTIONS_MAX,
            value_max: meshwork_core::limits::VALUE_BYTES_MAX as usize,
            cluster: None,
            splits_keys: false,
            redirects: false,
            sentinel: None,
            sentinel_masters: Vec::new(),
            hostname: None,
            allows_tls12: false,
            allows_plaintext: false,
            lists_mesh_clients: false,
            orders_all_commands: false,
            orders_writes: true,
            system_memory: None,
            slow_log: None,
            messages_max: MESSAGES_BYTES_MAX,
            transaction_timeout: exec::COMMAND_TIMEOUT,
        }
    }
}
