//! The settings that all nodes share: tokens, certificates, the map of Redis databases, and the clients' host names.
//!
//! They are part of the replicated state (control/README.md, "Mesh settings"). Each part only moves forward in its own
//! order, so the join is commutative, associative and idempotent. In particular the end of a token only moves to an
//! earlier time, and is never forgotten. No concurrent change can therefore undo a revocation.

mod certificates;

pub use certificates::{Certificate, Certificates, KeyId, Revocation};

use crate::{
    id::NodeId,
    limits::{NAME_BYTES_MAX, VALUE_BYTES_DEFAULT, VALUE_BYTES_MAX},
    time::Wall,
    version::Version,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of databases that a Redis port has at least.
pub const DATABASES: u32 = 16;
/// The most databases, valid tokens and host names that a change may lead to. Concurrent changes can exceed these.
const DATABASES_MAX: u32 = 1024;
const TOKENS_MAX: usize = 1024;
const HOSTS_MAX: usize = 32;
/// The most revocations. They are permanent, and take 40 to 70 bytes each.
const ENDS_MAX: usize = 16_384;
/// The end of a token that is revoked, whatever a clock says.
const REVOKED: Wall = Wall(0);

/// The BLAKE3 hash of a token.
pub type TokenId = [u8; 32];

/// A port that accepts tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenPort {
    /// The Redis port.
    Redis,
    /// The HTTP API and the console.
    Http,
}

/// The owner of a token, and what the token allows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// The owner's name.
    pub name: String,
    /// The rights, as a token file writes them.
    pub rights: String,
    /// The ports that accept it.
    pub ports: BTreeSet<TokenPort>,
}

/// A change by an administrator. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsChange {
    /// Adds a token and ends others, in one step.
    Tokens {
        /// The new token.
        add: Option<(TokenId, Grant)>,
        /// Tokens of the mesh or of files.
        end: Vec<TokenId>,
        /// How long those stay valid.
        overlap_ms: u64,
    },
    /// Maps a database to a namespace. With `None`, each node's configuration decides again.
    Database(u32, Option<String>),
    /// Adds a host name of clients, or removes it.
    Host(String, bool),
    /// Revokes certificates.
    Revoke(Vec<Revocation>),
    /// Records the keys of nodes that a linked region has revoked.
    RevokedInRegion(Vec<KeyId>),
}

/// The defaults of a mesh that this version has founded. An older mesh has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MeshDefaults {
    /// The `value_max` of a namespace that names none.
    pub value_max: u32,
}

impl MeshDefaults {
    /// For shards with this many bytes of memory. A value may take an eighth of it.
    pub fn fitting(shard_memory: u64) -> Self {
        let eighth = u32::try_from(shard_memory / 8).unwrap_or(u32::MAX);
        Self { value_max: 1 << eighth.clamp(VALUE_BYTES_DEFAULT, VALUE_BYTES_MAX).ilog2() }
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshSettings {
    defaults: Option<MeshDefaults>,
    /// An older mesh has merged with the new one. The settings of the founding are then void.
    is_older: bool,
    grants: BTreeMap<TokenId, Grant>,
    ends: BTreeMap<TokenId, Wall>,
    /// A restarted node accepts no token until it has the state of another member.
    guards_tokens: bool,
    /// The nodes that have `guards_tokens` on disk.
    guarded: BTreeSet<NodeId>,
    databases: BTreeMap<u32, (Version, Option<String>)>,
    hosts: BTreeMap<String, (Version, bool)>,
    /// Empty until the feature `revocations` is on. It is then not encoded, so 0.1.4 computes the same digest.
    #[serde(skip_serializing_if = "Certificates::is_empty")]
    certificates: Certificates,
}

/// The namespace that a database has unless a setting maps it.
pub fn usual_namespace(database: u32) -> String {
    if database == 0 { "default".to_owned() } else { format!("db{database}") }
}

/// Keeps the larger value of each key.
fn join_max<K: Ord + Clone, V: Ord + Clone>(ours: &mut BTreeMap<K, V>, theirs: &BTreeMap<K, V>) {
    for (key, value) in theirs {
        if ours.get(key).is_none_or(|known| known < value) {
            ours.insert(key.clone(), value.clone());
        }
    }
}

/// Sets a last-writer-wins value. It also beats a version from a faster clock.
fn set<K: Ord, V: PartialEq + Default>(map: &mut BTreeMap<K, (Version, V)>, key: K, value: V, version: Version) {
    let (before, known) = map.get(&key).map_or((Version::ZERO, None), |(version, known)| (*version, Some(known)));
    // A founder's value may be void, so an operator's equal one replaces it.
    if *known.unwrap_or(&V::default()) != value || known.is_some() && before == Version::ZERO {
        map.insert(key, (Version { hlc: version.hlc.max(before.hlc.next()), ..version }, value));
    }
}

impl MeshSettings {
    /// The settings of a new mesh. `first_database` is the namespace of database 0.
    pub fn founded(defaults: MeshDefaults, guards_tokens: bool, first_database: Option<String>) -> Self {
        let databases = first_database.map(|name| (0, (Version::ZERO, Some(name)))).into_iter().collect();
        Self { defaults: Some(defaults), guards_tokens, databases, ..Self::default() }
    }

    /// Whether nothing was ever set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether this version has founded the mesh. Its databases 1 to 15 are then created at their first use.
    pub fn has_defaults(&self) -> bool {
        self.defaults.is_some() && !self.is_older
    }

    /// Keeps the defaults of the first release, whatever a founder has set.
    pub fn void_founding(&mut self) {
        self.is_older = true;
    }

    /// The `value_max` of a new namespace that names none.
    pub fn default_value_max(&self) -> u32 {
        self.defaults.filter(|_| !self.is_older).map_or(VALUE_BYTES_DEFAULT, |defaults| defaults.value_max)
    }

    /// The valid tokens of the mesh, without those of files.
    pub fn grants(&self) -> &BTreeMap<TokenId, Grant> {
        &self.grants
    }

    /// Whether a token of the mesh or of a file has ended.
    pub fn is_revoked(&self, token: &TokenId) -> bool {
        self.ends.get(token) == Some(&REVOKED)
    }

    /// The tokens of the mesh and of files that have ended.
    pub fn revoked_tokens(&self) -> impl Iterator<Item = &TokenId> {
        self.ends.iter().filter(|(_, at)| **at == REVOKED).map(|(token, _)| token)
    }

    /// When the overlap of a token ends.
    pub fn end_of(&self, token: &TokenId) -> Option<Wall> {
        self.ends.get(token).copied()
    }

    /// Whether a restarted node must have the state of another member before it accepts a token.
    pub fn guards_tokens(&self) -> bool {
        self.guards_tokens
    }

    /// Whether `node` has stored that rule, and so follows it after any restart.
    pub fn is_guarded(&self, node: NodeId) -> bool {
        self.guarded.contains(&node)
    }

    /// The namespace to which the mesh maps a database.
    pub fn database(&self, number: u32) -> Option<&str> {
        let is_void = |version: Version| self.is_older && version == Version::ZERO;
        self.databases.get(&number).filter(|(version, _)| !is_void(*version))?.1.as_deref()
    }

    /// The namespace of each database at a node. The mesh's map takes precedence over `configured`.
    pub fn databases(&self, configured: &[String]) -> Vec<String> {
        let mapped = self.databases.iter().filter(|(_, (_, name))| name.is_some()).map(|(number, _)| number + 1);
        let count = mapped.chain([DATABASES, u32::try_from(configured.len()).unwrap_or(0)]).max().unwrap_or(0);
        let name = |number| self.database(number).or(configured.get(number as usize).map(String::as_str));
        (0..count).map(|number| name(number).map_or_else(|| usual_namespace(number), str::to_owned)).collect()
    }

    /// The host names and addresses under which clients connect to any node.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().filter(|(_, (_, is_listed))| *is_listed).map(|(host, _)| host.as_str())
    }

    /// The host names that an operator has removed.
    pub fn removed_hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().filter(|(_, (_, is_listed))| !is_listed).map(|(host, _)| host.as_str())
    }

    /// The revoked certificates, and those of the nodes.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    pub(crate) fn certificates_mut(&mut self) -> &mut Certificates {
        &mut self.certificates
    }

    /// The part that every client may see.
    #[must_use]
    pub fn without_tokens(&self) -> Self {
        Self { grants: BTreeMap::new(), ends: BTreeMap::new(), certificates: Certificates::default(), ..self.clone() }
    }

    /// Applies a change. The wall part of `version` is the present time.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub fn change(&mut self, change: SettingsChange, version: Version) -> Result<(), String> {
        match change {
            SettingsChange::Tokens { add, end, overlap_ms } => {
                let at = if overlap_ms == 0 { REVOKED } else { Wall(version.hlc.wall().0.saturating_add(overlap_ms)) };
                self.change_tokens(add, &end, at)?;
            }
            SettingsChange::Database(number, _) if number >= DATABASES_MAX => {
                return Err(format!("there is no database {number}: take a number below {DATABASES_MAX}"));
            }
            SettingsChange::Database(number, name) => set(&mut self.databases, number, name, version),
            SettingsChange::Host(host, true)
                if !self.hosts().any(|it| it == host) && self.hosts().count() >= HOSTS_MAX =>
            {
                return Err(format!("the mesh has {HOSTS_MAX} host names, which is the limit: remove one first"));
            }
            SettingsChange::Host(host, is_listed) => set(&mut self.hosts, host, is_listed, version),
            SettingsChange::Revoke(all) => {
                all.into_iter().for_each(|it| self.certificates.revoke(it, version.hlc.wall()))
            }
            SettingsChange::RevokedInRegion(keys) => self.certificates.add_of_region(keys),
        }
        Ok(())
    }

    fn change_tokens(&mut self, add: Option<(TokenId, Grant)>, end: &[TokenId], at: Wall) -> Result<(), String> {
        if self.ends.len() + end.len() > ENDS_MAX {
            return Err(format!("the mesh remembers at most {ENDS_MAX} revocations: keep further tokens in files"));
        }
        if let Some((token, grant)) = add {
            if self.ends.contains_key(&token) || end.contains(&token) {
                return Err("this token was rotated or revoked, which is permanent: choose another".to_owned());
            }
            if self.grants.get(&token).is_some_and(|known| *known != grant) {
                return Err("the mesh has this token with another name, rights or ports: choose another".to_owned());
            }
            if self.grants.len() >= TOKENS_MAX && end.is_empty() {
                return Err(format!("the mesh has {TOKENS_MAX} tokens, which is the limit: revoke one first"));
            }
            if grant.name.len() > NAME_BYTES_MAX {
                return Err(format!("the name of a token has at most {NAME_BYTES_MAX} bytes: choose a shorter one"));
            }
            self.grants.insert(token, grant);
        }
        self.guards_tokens = true;
        self.end_tokens(end.iter().map(|token| (*token, at)));
        Ok(())
    }

    fn end_tokens(&mut self, ends: impl Iterator<Item = (TokenId, Wall)>) {
        for (token, at) in ends {
            self.ends.entry(token).and_modify(|known| *known = at.min(*known)).or_insert(at);
        }
        self.grants.retain(|token, _| self.ends.get(token) != Some(&REVOKED));
    }

    /// When the next overlap ends.
    pub fn next_end(&self) -> Option<Wall> {
        self.ends.values().copied().filter(|at| *at != REVOKED).min()
    }

    /// Revokes each token after its overlap. A clock that goes back then revives none.
    pub fn expire(&mut self, now: Wall) {
        let ended = Vec::from_iter(self.ends.iter().filter(|(_, at)| **at <= now).map(|(token, _)| (*token, REVOKED)));
        self.end_tokens(ended.into_iter());
    }

    /// Records that `node` has `guards_tokens` on disk.
    pub fn add_guarded(&mut self, node: NodeId) {
        self.guarded.insert(node);
    }

    /// Drops the facts about the nodes that `keep` rejects.
    pub fn retain_nodes(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.guarded.retain(|node| keep(*node));
        self.certificates.retain_nodes(keep);
    }

    /// Merges `theirs`.
    pub fn join(&mut self, theirs: &Self) {
        self.defaults = self.defaults.into_iter().chain(theirs.defaults).min();
        join_max(&mut self.grants, &theirs.grants);
        self.end_tokens(theirs.ends.iter().map(|(token, at)| (*token, *at)));
        self.is_older |= theirs.is_older;
        self.guards_tokens |= theirs.guards_tokens;
        self.guarded.extend(&theirs.guarded);
        join_max(&mut self.databases, &theirs.databases);
        join_max(&mut self.hosts, &theirs.hosts);
        self.certificates.join(&theirs.certificates);
    }

    /// Whether these settings have every change that `other` has.
    pub fn includes(&self, other: &Self) -> bool {
        let mut joined = self.clone();
        joined.join(other);
        joined.guarded.clone_from(&self.guarded);
        joined.certificates.copy_nodes_of(&self.certificates);
        joined == *self
    }
}

#[cfg(test)]
mod tests;
