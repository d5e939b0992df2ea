//! Checks a configuration against this host: files, certificate, addresses and memory.
//!
//! `config check` prints all problems at once, and `Node::start` fails if there is any. The checks bind no socket and
//! write no file.

use super::{Config, Origin, check_region, host_memory};
use crate::store_key;
use meshwork_core::{limits::SHARDS_MAX, storage::SHARD_BYTES_MAX};
use meshwork_transport::{IdentityError, Role, Tokens, at_rest::Keys, region::RegionTrust};
use rustix::{fs::Access, io::Errno};
use std::{fmt, path::Path};

/// Memory that the store needs in addition to `memory.limit` with its default settings, in bytes. The header of
/// `storage` has the measurement; this figure includes a margin.
pub(crate) const STORE_BYTES: u64 = 128 << 20;
/// Least memory of a shard, bytes: below it segments and trees leave no room for entries.
pub(crate) const SHARD_BYTES_MIN: u64 = 16 << 20;

/// One thing that keeps a node from starting, or from using its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigProblem {
    /// Which setting.
    pub name: &'static str,
    /// The source of its value.
    pub origin: Origin,
    /// The problem and the fix.
    pub what: String,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.origin, self.name, self.what)
    }
}

/// Why a node could not write to `dir`. A missing directory is fine if the node can create it.
pub(super) fn write_problem(dir: &Path) -> Option<String> {
    let there = dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    if !there.is_dir() {
        return Some(format!("{} is not a directory", there.display()));
    }
    let writable = rustix::fs::access(there, Access::WRITE_OK | Access::EXEC_OK);
    let error = writable.err()?;
    let hint = if error == Errno::ROFS { " (a systemd unit needs ReadWritePaths= for it)" } else { "" };
    Some(format!("{} cannot be written by this user: {error}{hint}", there.display()))
}

/// Reports a limit of `memory` bytes that, with the store's overhead, exceeds the host's `host` bytes. Such a node
/// would start normally, and the kernel would kill it once its memory fills.
pub(super) fn too_much(memory: u64, stores: bool, host: u64) -> Option<String> {
    let store = if stores { STORE_BYTES } else { 0 };
    (memory.saturating_add(store) > host).then(|| {
        let beside = if stores { format!(" and {}MiB for the store", store >> 20) } else { String::new() };
        let most = (host.saturating_sub(store) / 100 * 90) >> 20;
        let fix = if most == 0 { "give the node more memory".to_owned() } else { format!("take at most {most}MiB") };
        format!("{}MiB{beside} are more than the {}MiB that this process may use: {fix}", memory >> 20, host >> 20)
    })
}

/// Reports the part of `memory` that `shards` shards cannot use, with the fix.
pub(super) fn too_few(shards: u16, memory: u64) -> Option<String> {
    let unused = memory.saturating_sub(u64::from(shards) * SHARD_BYTES_MAX);
    let needed = memory.div_ceil(SHARD_BYTES_MAX);
    (unused > 0).then(|| {
        let fix = match needed <= u64::from(SHARDS_MAX) {
            true => format!("set it to at least {needed}"),
            false => "run more nodes".to_owned(),
        };
        let most = SHARD_BYTES_MAX >> 30;
        format!("{}MiB of memory.limit stay unused, because a shard uses at most {most}GiB: {fix}", unused >> 20)
    })
}

impl Config {
    /// Problems that an operator should fix, but that do not keep the node from starting.
    pub fn warnings(&self) -> Vec<ConfigProblem> {
        let found = [
            ("node.shards", too_few(self.node.shards, self.memory.bytes())),
            ("tier.dir", self.tier_warning()),
            (
                "cluster.replace_after",
                super::healing::idle_replacement(&self.cluster.healing, self.cluster.manual_layout),
            ),
        ];
        let warning =
            |(name, what): (_, Option<String>)| Some(ConfigProblem { name, origin: self.origin(name), what: what? });
        found.into_iter().filter_map(warning).chain(self.unit_warnings.iter().cloned()).collect()
    }

    /// Why the key file cannot be used, or does not open the store.
    fn key_problem(&self) -> Option<String> {
        match self.encryption_keys.as_deref().map(Keys::read).transpose() {
            Ok(keys) => store_key::problem(&self.node.data_dir.as_ref()?.join("store"), keys.as_ref()),
            Err(error) => Some(error.to_string()),
        }
    }

    /// The `[[region]]` tables that name this mesh itself.
    fn region_problems(&self) -> Vec<ConfigProblem> {
        let problem = |(region, origin): (_, &Origin)| {
            let own = RegionTrust::of(&self.identity().ok()?);
            Some(ConfigProblem {
                name: "region",
                origin: origin.clone(),
                what: check_region(region, Some(&own)).err()?,
            })
        };
        self.regions.iter().zip(&self.region_origins).filter_map(problem).collect()
    }

    /// All problems that would keep a node with this configuration from starting on this host. Reads files, but binds
    /// no socket.
    pub fn check(&self) -> Vec<ConfigProblem> {
        let mut problems = Vec::new();
        let mut add = |name: &'static str, what: String| {
            problems.push(ConfigProblem { name, origin: self.origin(name), what });
        };
        match self.identity() {
            Err(error) => {
                let files = &self.tls.files;
                let mut settings = [("tls.cert", &files.cert), ("tls.key", &files.key), ("tls.ca", &files.ca)];
                // One file may be named in two settings by mistake: the setting that needs a key is at fault then.
                if matches!(&error, IdentityError::NotPem { what, .. } if what.starts_with("private key")) {
                    settings.swap(0, 1);
                }
                let at_fault = settings.into_iter().find(|(_, path)| *path == error.path());
                add(at_fault.map_or("tls.cert", |(name, _)| name), error.to_string());
            }
            Ok(identity) => {
                let own = identity.own();
                if own.role != Role::Node {
                    let what = format!("the certificate is for a {}; issue one with `meshwork cert node`", own.role);
                    add("tls.cert", what);
                }
                if own.cluster != self.cluster.name {
                    let what = format!(
                        "the certificate is of cluster {:?}: set cluster.name to it, or use that cluster's certificate",
                        own.cluster
                    );
                    add("cluster.name", what);
                }
                if own.role == Role::Node && !own.covers(&self.node.name) {
                    let what = format!(
                        "the certificate is for the node {:?}: set node.name to it, or issue one for {:?}",
                        own.name, self.node.name
                    );
                    add("node.name", what);
                }
            }
        }
        let shards = self.node.shards;
        let port = self.transport.listen.port();
        if port != 0 && port.checked_add(shards.saturating_sub(1)).is_none() {
            add("transport.listen", format!("{shards} shards need ports {port} and up: take a lower port"));
        }
        let memory = self.memory.bytes();
        if memory / u64::from(shards.max(1)) < SHARD_BYTES_MIN {
            let least = (u64::from(shards) * SHARD_BYTES_MIN) >> 20;
            let what =
                format!("{memory} bytes are too little for {shards} shards: give at least {least}MiB, or fewer shards");
            add("memory.limit", what);
        }
        let stores = self.node.data_dir.is_some();
        if let Some(what) = host_memory().and_then(|host| too_much(memory, stores, host)) {
            add("memory.limit", what);
        }
        if let Some(tokens) = &self.http_access.tokens
            && let Err(what) = Tokens::read(tokens)
        {
            add("http.tokens", what);
        }
        if let Some(tokens) = &self.resp.tokens
            && let Err(what) = Tokens::read(tokens)
        {
            add("resp.tokens", what);
        }
        if let Some(what) = self.key_problem() {
            add("encryption.keys", what);
        }
        if let Some(dir) = &self.node.data_dir
            && let Some(what) = write_problem(dir)
        {
            add("node.data_dir", format!("{what}; the node keeps its identity and store there"));
        }
        if let Some((name, what)) = self.tier_problem() {
            add(name, what);
        }
        if self.transport.listen.ip().is_unspecified()
            && self.transport.advertise.is_none()
            && self.transport.seeds.is_empty()
        {
            let what = format!(
                "other nodes cannot reach this node at {}: set transport.seeds or transport.advertise, or listen on one address",
                self.transport.listen
            );
            add("transport.advertise", what);
        }
        problems.extend(self.region_problems());
        problems
    }
}
