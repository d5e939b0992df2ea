//! The settings of a namespace that are one of a few words.

use serde::{Deserialize, Serialize};

/// The kind of values in a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NamespaceKind {
    /// Last writer wins.
    Register,
}

/// Which votes count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Fallbacks may take the writes of unreachable owners: always writable.
    #[default]
    Sloppy,
    /// Only Ready owners vote: a read after an acknowledged write sees it while R + W > N.
    Strict,
}

/// The policy for a namespace's entries when memory is full. A later one spares more entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Eviction {
    /// Evict the least-used entries.
    #[default]
    On,
    /// Evict only entries with an expiry. Reject writes with `OutOfMemory` when the others fill the memory.
    Volatile,
    /// Evict nothing, and reject writes with `OutOfMemory`.
    None,
}

impl Eviction {
    /// All policies.
    pub const ALL: [Self; 3] = [Self::On, Self::Volatile, Self::None];

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Volatile => "volatile",
            Self::None => "none",
        }
    }

    /// The policy with this `name`.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| policy.name() == name)
    }
}

/// The durability of an acknowledged write: where a replica holds the write when it votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Ack {
    /// In its memory.
    #[default]
    Mem,
    /// In its log too: a crash of the process does not lose it.
    Log,
    /// In its log, and synced: a loss of power does not lose it.
    Fsync,
}

impl Ack {
    /// Whether a vote asks for a disk.
    pub fn is_durable(self) -> bool {
        match self {
            Self::Mem => false,
            Self::Log | Self::Fsync => true,
        }
    }

    /// Whether a vote needs no disk.
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
    pub(super) fn is_mem(&self) -> bool {
        !self.is_durable()
    }

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mem => "mem",
            Self::Log => "log",
            Self::Fsync => "fsync",
        }
    }
}

/// The changes that a linked namespace sends to other regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SendMode {
    /// Every write, with its value.
    #[default]
    Values,
    /// The key of every write except `if_absent` ones. The other regions drop their older value.
    Invalidations,
    /// As `Invalidations`, for deletes only.
    Deletes,
}

impl SendMode {
    /// All modes.
    pub const ALL: [Self; 3] = [Self::Values, Self::Invalidations, Self::Deletes];

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Values => "values",
            Self::Invalidations => "invalidations",
            Self::Deletes => "deletes",
        }
    }
}

/// How a namespace serves the reads that name no quorum of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reads {
    /// Each read collects R votes.
    #[default]
    Quorum,
    /// An owner with many reads answers them alone, under leases from the other owners. Writes wait for it.
    Leased,
}

impl Reads {
    /// All choices.
    pub const ALL: [Self; 2] = [Self::Quorum, Self::Leased];

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Leased => "leased",
        }
    }
}

/// How the concurrent writes of linked regions merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MergeMode {
    /// The later of an overwrite and a delete wins, and so does the later change of an expiry.
    #[default]
    Standard,
    /// A delete wins over concurrent writes to the value that it deleted, and the later expiry wins.
    Sessions,
}

impl MergeMode {
    /// All modes.
    pub const ALL: [Self; 2] = [Self::Standard, Self::Sessions];

    /// As the command line and the configuration write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Sessions => "sessions",
        }
    }
}
