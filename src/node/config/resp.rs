//! The section `[resp]`: the settings of the Redis port.

use super::{ConfigError, Reader, address, quantity};
use meshwork_core::namespace::Namespace;
use std::{net::SocketAddr, path::PathBuf, time::Duration};

/// `[resp]`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RespSection {
    /// Its address; `None`: it is off.
    pub listen: Option<SocketAddr>,
    /// The file with the passwords of Redis clients on other machines; `None`: they need certificates.
    pub tokens: Option<PathBuf>,
    /// Namespaces that Redis clients find as their first databases.
    pub databases: Vec<String>,
    /// Whether database 0 is the durable namespace `db0`.
    pub durable: bool,
    /// Whether the Redis port emulates Redis Cluster.
    pub emulates_cluster: bool,
    /// Whether each node of that cluster lists and counts only a share of the keys.
    pub splits_keys: bool,
    /// Whether a node of that cluster answers `MOVED` for the slots of the others.
    pub redirects: bool,
    /// The master names for which the Redis port answers clients of Sentinel.
    pub sentinel_masters: Vec<String>,
    /// The host name under which cluster and Sentinel replies name this node.
    pub hostname: Option<String>,
    /// Whether Redis clients may use TLS 1.2.
    pub allows_tls12: bool,
    /// Whether Redis clients on other machines may connect without TLS.
    pub allows_plaintext: bool,
    /// Whether `CLIENT LIST` has the connections of all nodes.
    pub lists_mesh_clients: bool,
    /// Whether each command of a Redis pipeline waits for the one before it.
    pub orders_all_commands: bool,
    /// Whether other clients see the writes of a Redis pipeline in their order.
    pub orders_writes: bool,
    /// How long the Redis port keeps serving after SIGTERM.
    pub stop_delay: Duration,
    /// The time limit of a script or transaction at the Redis port.
    pub transaction_timeout: Duration,
}

pub(super) fn read(read: &Reader<'_>) -> Result<RespSection, ConfigError> {
    let section = RespSection {
        listen: read.parsed("resp.listen", |text| match text {
            "off" => Ok(None),
            text => address(text).map(Some),
        })?,
        databases: read.texts("resp.databases", |name| {
            let namespace = Namespace::new(name);
            namespace.check(namespace.n).map_err(|error| error.to_string())
        })?,
        durable: read.boolean("resp.durable"),
        emulates_cluster: read.parsed("resp.cluster_mode", |text| match text {
            "off" => Ok(false),
            "cluster" | "redirect" | "emulated" => Ok(true),
            _ => Err("take \"off\", \"cluster\", \"redirect\" or \"emulated\"".to_owned()),
        })?,
        splits_keys: read.text("resp.cluster_mode").is_some_and(|mode| mode == "cluster" || mode == "redirect"),
        redirects: read.text("resp.cluster_mode").is_some_and(|mode| mode == "redirect"),
        sentinel_masters: read.texts("resp.sentinel_masters", |name| {
            let is_word = !name.is_empty() && !name.contains(|it: char| it.is_whitespace() || it.is_control());
            if is_word { Ok(()) } else { Err("take names without spaces, such as \"mymaster\"".to_owned()) }
        })?,
        hostname: read.parsed("resp.announce_hostname", hostname)?,
        allows_tls12: read.parsed("resp.tls_min_version", |text| match text {
            "1.2" => Ok(true),
            "1.3" => Ok(false),
            _ => Err("take \"1.3\" or \"1.2\"".to_owned()),
        })?,
        allows_plaintext: read.boolean("resp.allow_plaintext"),
        lists_mesh_clients: read.parsed("resp.client_list", |text| match text {
            "node" => Ok(false),
            "mesh" => Ok(true),
            _ => Err("take \"node\" or \"mesh\"".to_owned()),
        })?,
        orders_all_commands: read.parsed("resp.pipeline_order", |text| match text {
            "writes" | "runs" => Ok(false),
            "complete" => Ok(true),
            _ => Err("take \"writes\", \"runs\" or \"complete\"".to_owned()),
        })?,
        orders_writes: read.text("resp.pipeline_order").is_none_or(|order| order != "runs"),
        stop_delay: read.parsed("resp.stop_delay", |text| match quantity::parse_duration(text)? {
            delay if delay > Duration::from_secs(300) => Err("take a time from \"0s\" to \"5m\"".to_owned()),
            delay => Ok(delay),
        })?,
        transaction_timeout: read.parsed("resp.transaction_timeout", |text| {
            let timeout = quantity::parse_duration(text)?;
            let fits = (Duration::from_millis(100)..=Duration::from_secs(3_600)).contains(&timeout);
            if fits { Ok(timeout) } else { Err("take a time from \"100ms\" to \"1h\"".to_owned()) }
        })?,
        tokens: read.text("resp.tokens").filter(|path| !path.is_empty()).map(PathBuf::from),
    };
    section.check(read).map(|()| section)
}

impl RespSection {
    /// Rejects settings that contradict each other.
    fn check(&self, read: &Reader<'_>) -> Result<(), ConfigError> {
        if self.allows_plaintext && self.tokens.is_none() {
            let reason = "clients without TLS need a password: set resp.tokens to a file with a line from \
                          `meshwork token create NAME --rights data`";
            return Err(read.bad("resp.allow_plaintext", reason.to_owned()));
        }
        if self.lists_mesh_clients && self.emulates_cluster {
            let reason = "cluster clients ask every node, and would get each connection several times: take \"node\", \
                          or set resp.cluster_mode = \"off\"";
            return Err(read.bad("resp.client_list", reason.to_owned()));
        }
        if !self.sentinel_masters.is_empty() && self.splits_keys {
            let reason = "clients of Sentinel ask one node, which would list only its share of the keys: set \
                          resp.cluster_mode = \"off\" or \"emulated\"";
            return Err(read.bad("resp.sentinel_masters", reason.to_owned()));
        }
        Ok(())
    }
}

/// A DNS name; `None` for the empty text.
fn hostname(text: &str) -> Result<Option<String>, String> {
    if text.len() > 253 || !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        return Err("write a host name without a port, like mesh-0.mesh.example.com".to_owned());
    }
    Ok((!text.is_empty()).then(|| text.to_owned()))
}
