//! Namespaces: the settings by which keys are stored and answered (namespace/README.md).
//!
//! This file has the settings of one namespace, `choices` those that are words, `access` its readers and writers, and
//! `encoding` their bytes. `table` is the replicated list of all namespaces, and `retirement` ends a flush timestamp.

mod access;
mod choices;
mod encoding;
pub mod retirement;
mod table;

use crate::{
    id::{NamespaceId, is_region_name},
    limits::{COPIES_MAX, NAME_BYTES_MAX, NAMESPACES_MAX, REGIONS_MAX, VALUE_BYTES_DEFAULT, VALUE_BYTES_MAX},
};
use access::NAMES_MAX;
pub use choices::{Ack, Eviction, MergeMode, Mode, NamespaceKind, Reads, SendMode};
pub use encoding::{Real, Setting};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
pub use table::{Known, NamespaceTable};

/// The lowest allowed `memory_max`.
const MEMORY_MIN: u64 = 1 << 20;

/// Settings of one namespace. Build them with `..NamespaceSettings::new(name)`, because later versions add fields.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(remote = "Self")]
pub struct Namespace {
    /// Its name: 1 to 128 bytes.
    pub name: String,
    /// The kind of its values; fixed.
    #[serde(default = "register")]
    pub kind: NamespaceKind,
    /// Copies; fixed; at most the cluster's N.
    #[serde(default = "three")]
    pub n: u8,
    /// Read votes.
    #[serde(default = "two")]
    pub r: u8,
    /// Write votes.
    #[serde(default = "two")]
    pub w: u8,
    /// Which votes count, unless a request says otherwise.
    #[serde(default)]
    pub mode: Mode,
    /// Expiry of writes that name none, milliseconds; `None`: never.
    #[serde(default)]
    pub ttl_default: Option<u64>,
    /// Longest expiry, milliseconds; longer ones are refused.
    #[serde(default)]
    pub ttl_max: Option<u64>,
    /// Longest value, bytes.
    #[serde(default = "value_default")]
    pub value_max: u32,
    /// Whether entries are evicted when memory is full.
    #[serde(default, deserialize_with = "encoding::eviction")]
    pub eviction: Eviction,
    /// The durability of an acknowledged write; fixed.
    #[serde(default)]
    pub ack: Ack,
    /// Certificates and tokens that may read, by name. Empty: all that have the right to data.
    #[serde(default)]
    pub readers: Vec<String>,
    /// Certificates and tokens that may write, and read, by name. Empty: all that may read.
    #[serde(default)]
    pub writers: Vec<String>,
    /// Most memory that its entries take on each node, bytes; `None`: the node's own limit counts.
    #[serde(default)]
    pub memory_max: Option<u64>,
    /// The hit ratio in percent for which `meshwork_nodes_wanted` asks for more nodes.
    #[serde(default, deserialize_with = "encoding::hit_target")]
    pub hit_target: Option<f64>,
    /// Whether streams drop the entries that all their groups have acknowledged before a write is refused. With
    /// `Eviction::On` they do that whatever this setting says.
    #[serde(default, deserialize_with = "encoding::trim_acked")]
    pub trim_acked: bool,
    /// How reads are served. [`Self::has_leased_reads`] says whether leases have an effect.
    #[serde(default, deserialize_with = "encoding::reads")]
    pub reads: Reads,
    /// Whether the Redis port answers a read without R votes, from the copies that it reaches.
    #[serde(default, deserialize_with = "encoding::stale_reads")]
    pub stale_reads: bool,
    /// The regions that the namespace is linked to, in alphabetical order. Empty: it stays in this region.
    #[serde(default, deserialize_with = "encoding::regions")]
    pub regions: Vec<String>,
    /// What the namespace sends to its regions.
    #[serde(default, deserialize_with = "encoding::send")]
    pub send: SendMode,
    /// How concurrent writes merge, while the namespace sends values to other regions.
    #[serde(default, deserialize_with = "encoding::merge")]
    pub merge: MergeMode,
    /// The value of `notify-keyspace-events`. The Redis ports read it from the namespace `default`; shards ignore it.
    #[doc(hidden)]
    #[serde(default)]
    pub keyspace_events: String,
    /// The settings that only a newer version knows. This version keeps them, and rejects changes to them.
    #[doc(hidden)]
    #[serde(flatten)]
    pub unknown: BTreeMap<String, Setting>,
}

// `check` rejects a `hit_target` that is no number.
impl Eq for Namespace {}

/// The names of all settings, in display order.
pub const SETTING_NAMES: &[&str] = &[
    "name",
    "kind",
    "n",
    "r",
    "w",
    "mode",
    "reads",
    "stale_reads",
    "ttl_default",
    "ttl_max",
    "value_max",
    "memory_max",
    "hit_target",
    "eviction",
    "trim_acked",
    "ack",
    "readers",
    "writers",
    "regions",
    "send",
    "merge",
];

fn register() -> NamespaceKind {
    NamespaceKind::Register
}
fn three() -> u8 {
    3
}
fn two() -> u8 {
    2
}
fn value_default() -> u32 {
    VALUE_BYTES_DEFAULT
}

/// Why a namespace's settings or a change of them are rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum NamespaceError {
    /// The name is empty or too long.
    #[error("a namespace name has 1 to {NAME_BYTES_MAX} bytes, this one {0}: choose another")]
    Name(usize),
    /// A quorum that cannot be met or means nothing.
    #[error("{what} = {got} is not between 1 and {max}: {hint}")]
    Quorum {
        /// Which setting.
        what: String,
        /// Its value.
        got: u8,
        /// The largest valid value.
        max: u8,
        /// Advice for the user.
        hint: String,
    },
    /// The value limit is beyond what frames carry.
    #[error("value_max = {0} is not between 1 and {VALUE_BYTES_MAX} bytes")]
    ValueMax(u32),
    /// A default expiry of zero, or above the longest.
    #[error("ttl_default must be above zero and at most ttl_max: leave it out for no expiry")]
    Ttl,
    /// A namespace of this name, or with an equal hash, exists with other settings.
    #[error("the namespace {0:?} exists already with other settings: choose another name")]
    Exists(String),
    /// The table is full.
    #[error("there are {NAMESPACES_MAX} namespaces already, deleted ones among them: that is the most")]
    TooMany,
    /// No namespace has this name.
    #[error("there is no namespace {0:?}: `meshwork namespace list` lists them")]
    Unknown(String),
    /// A setting that is fixed when a namespace is created.
    #[error(
        "{0} is fixed when a namespace is created: create another one with it, and move the entries by `meshwork backup` and `restore`"
    )]
    Fixed(String),
    /// The settings changed after the caller read them.
    #[error("the settings of {0:?} changed since they were read: look at them, and ask again")]
    Changed(String),
    /// `memory_max` is too small to be useful.
    #[error("memory_max must be at least 1 MiB: leave it out for no limit")]
    Memory,
    /// A reader or writer is no valid name of a certificate or token.
    #[error(
        "{0:?} is no name of a reader or writer: name certificates and tokens, at most {NAMES_MAX}, of 1 to {NAME_BYTES_MAX} bytes without spaces"
    )]
    Holder(String),
    /// `default` is always there.
    #[error("the namespace \"default\" cannot be deleted: flush it instead")]
    Default,
    /// `hit_target` is no percentage.
    #[error("hit_target must be a percentage above 1 and below 100: give a number such as 95, or leave it out")]
    HitTarget,
    /// `trim_acked` is no boolean.
    #[error("trim_acked must be a boolean: give true or false, or leave it out")]
    TrimAcked,
    /// `stale_reads` is no boolean.
    #[error("stale_reads must be a boolean: give true or false, or leave it out")]
    StaleReads,
    /// `regions` is no list of names.
    #[error("regions must be a list of at most 7 names of regions: see `meshwork region status`")]
    Regions,
    /// `send` is unknown, or does not fit the eviction.
    #[error("send must be values, invalidations or deletes, and the last two need eviction on: set both")]
    Send,
    /// `reads` is unknown.
    #[error("reads must be leased or quorum: choose one, or leave it out")]
    Reads,
    /// `eviction` is unknown.
    #[error("eviction must be on, volatile or none: choose one, or leave it out")]
    Eviction,
    /// `merge = sessions` is set beside eviction.
    #[error("merge sessions needs eviction none, because saves of an evicted session would not cross: set both")]
    EvictedSessions,
    /// `merge` is unknown.
    #[error("merge must be standard or sessions: choose one, or leave it out")]
    Merge,
}

impl Namespace {
    /// The error message for a `node` that cannot vote in this namespace because it has no disk.
    pub fn diskless(&self, node: &str) -> String {
        format!(
            "namespace {} wants ack={}, and node {node} has no data_dir: set node.data_dir there, or use a namespace with ack=mem",
            self.name,
            self.ack.name()
        )
    }

    /// A namespace with the defaults.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind: NamespaceKind::Register,
            n: 3,
            r: 2,
            w: 2,
            mode: Mode::Sloppy,
            ttl_default: None,
            ttl_max: None,
            value_max: VALUE_BYTES_DEFAULT,
            eviction: Eviction::On,
            ack: Ack::Mem,
            readers: Vec::new(),
            writers: Vec::new(),
            memory_max: None,
            hit_target: None,
            trim_acked: false,
            reads: Reads::Quorum,
            stale_reads: false,
            regions: Vec::new(),
            send: SendMode::Values,
            merge: MergeMode::Standard,
            keyspace_events: String::new(),
            unknown: BTreeMap::new(),
        }
    }

    /// A namespace with the settings of `model`. It is not linked, because the other regions may lack it.
    #[doc(hidden)]
    pub fn like(model: &Self, name: &str) -> Self {
        let (regions, send, keyspace_events) = Default::default();
        Self { name: name.to_owned(), regions, send, keyspace_events, ..model.clone() }
    }

    /// The same settings with other `regions`, which may be in any order.
    #[must_use]
    pub fn with_regions(self, names: impl IntoIterator<Item = String>) -> Self {
        Self { regions: BTreeSet::from_iter(names).into_iter().collect(), ..self }
    }

    /// Sets the default eviction policy. `all` has the mesh's namespaces.
    ///
    /// An existing namespace keeps its policy, so that a creation can be repeated. A new one follows `default`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_usual_eviction<'a>(self, all: impl IntoIterator<Item = &'a Self>) -> Self {
        let models = all.into_iter().filter(|it| it.name == self.name || it.name == "default");
        let eviction = match models.max_by_key(|it| it.name == self.name) {
            _ if self.merge == MergeMode::Sessions => Eviction::None,
            _ if self.send != SendMode::Values => Eviction::On,
            model => model.map_or(self.eviction, |model| model.eviction),
        };
        Self { eviction, ..self }
    }

    /// Whether any entry may be evicted: under `on` or `volatile`.
    pub fn evicts(&self) -> bool {
        self.eviction != Eviction::None
    }

    /// Why leases cannot serve the reads of this namespace, whatever `reads` says; `None` if they can.
    #[doc(hidden)]
    pub fn lease_obstacle(&self) -> Option<&'static str> {
        let obstacles = [
            (self.mode == Mode::Strict, "it is strict"),
            (!self.ack.is_mem(), "it is durable"),
            (!self.regions.is_empty(), "it is linked to other regions"),
            (self.r == 1, "one owner answers its reads already (R = 1)"),
            (self.r.saturating_add(self.w) <= self.n, "its quorums do not overlap (R + W is at most N)"),
        ];
        obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    /// Whether each read sees all acknowledged writes: the quorums overlap, and no other region writes.
    #[doc(hidden)]
    pub fn is_exact(&self) -> bool {
        self.r + self.w > self.n && self.regions.is_empty()
    }

    /// Whether leases serve its reads. That takes `Reads::Leased` in a sloppy namespace in memory, with R above 1,
    /// R + W > N, and no regions.
    pub fn has_leased_reads(&self) -> bool {
        self.reads == Reads::Leased && self.lease_obstacle().is_none()
    }

    /// Its id.
    pub fn id(&self) -> NamespaceId {
        NamespaceId::of(&self.name)
    }

    /// Checks that `after` changes no fixed setting.
    ///
    /// # Errors
    /// The first fixed setting that differs.
    pub fn keeps_what_is_fixed(&self, after: &Self) -> Result<(), NamespaceError> {
        let kept = [
            ("name", self.name == after.name),
            ("kind", self.kind == after.kind),
            ("n", self.n == after.n),
            ("ack", self.ack == after.ack),
        ];
        kept.iter().find(|(_, is)| !is).map_or(Ok(()), |(name, _)| Err(NamespaceError::Fixed((*name).to_owned())))
    }

    /// Checks that the settings are valid in a cluster of `cluster_n` copies.
    pub fn check(&self, cluster_n: u8) -> Result<(), NamespaceError> {
        if self.name.is_empty() || self.name.len() > NAME_BYTES_MAX {
            return Err(NamespaceError::Name(self.name.len()));
        }
        let quorum = |what: &str, got: u8, max: u8, hint: &str| {
            if got >= 1 && got <= max {
                return Ok(());
            }
            Err(NamespaceError::Quorum { what: what.to_owned(), got, max, hint: hint.to_owned() })
        };
        let copies = u8::try_from(COPIES_MAX).expect("copies fit");
        quorum("n", self.n, cluster_n.min(copies), "a namespace has at most the copies of its cluster (cluster.n)")?;
        quorum("r", self.r, self.n, "read votes come from the n copies")?;
        quorum("w", self.w, self.n, "write votes come from the n copies")?;
        if self.value_max == 0 || self.value_max > VALUE_BYTES_MAX {
            return Err(NamespaceError::ValueMax(self.value_max));
        }
        if self.ttl_default == Some(0) || self.ttl_max == Some(0) {
            return Err(NamespaceError::Ttl);
        }
        if let (Some(default), Some(max)) = (self.ttl_default, self.ttl_max)
            && default > max
        {
            return Err(NamespaceError::Ttl);
        }
        if self.memory_max.is_some_and(|most| most < MEMORY_MIN) {
            return Err(NamespaceError::Memory);
        }
        // A value up to 1 is most likely meant as a ratio.
        self.hit_target.is_none_or(|percent| percent > 1.0 && percent < 100.0).ok_or(NamespaceError::HitTarget)?;
        // A session keeps the version of its login, which an eviction watermark would soon pass.
        (self.merge != MergeMode::Sessions || !self.evicts()).ok_or(NamespaceError::EvictedSessions)?;
        let are_regions = self.regions.len() <= REGIONS_MAX && self.regions.iter().all(|name| is_region_name(name));
        are_regions.ok_or(NamespaceError::Regions)?;
        (self.send == SendMode::Values || self.eviction == Eviction::On).ok_or(NamespaceError::Send)?;
        self.check_access()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_that_cannot_be_met_are_refused_and_say_what_to_do() {
        let mut namespace = Namespace::new("x");
        namespace.w = 4;
        let error = namespace.check(3).unwrap_err();
        assert_eq!(error.to_string(), "w = 4 is not between 1 and 3: write votes come from the n copies");
        namespace.w = 1;
        namespace.r = 0;
        assert!(namespace.check(3).unwrap_err().to_string().starts_with("r = 0"));
        namespace.r = 1;
        namespace.n = 5;
        assert!(namespace.check(3).unwrap_err().to_string().contains("cluster.n"));
    }
}
