//! The entries that a region does not store, by their causes (region_links/README.md, "Refused entries").
//!
//! A refused entry either stays in the backlog and is sent again, or is *dropped*: the region confirms it, because
//! another attempt would change nothing. Both sides remember a refusal for a while, so that the status can show it.

use crate::time::Mono;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The status shows a refusal for this long. A backlog repeats its entries sooner.
pub const REFUSAL_SHOWN_FOR: Duration = Duration::from_secs(30);

/// Why a region has not stored an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalCause {
    /// The entry is older than a flush of that region, which this one does not share.
    Flush,
    /// The entry is at or below a watermark there. It is dropped.
    Watermark,
    /// The entry does not fit a shard there, or its namespace's `memory_max`. It is dropped.
    TooLarge,
    /// The namespace does not evict there, and has no memory for the entry.
    Memory,
    /// The namespace is durable there, and the disks do not take the entry.
    Disk,
    /// The entry is ahead of that region's clock.
    Clock,
    /// An invalidation cannot drop a typed value, because the namespace does not evict there. It is dropped.
    NoEviction,
    /// That region's version cannot take the entry, or names a cause that this one does not know.
    #[serde(other)]
    Unsupported,
}

impl RefusalCause {
    /// All causes. New ones are appended, because the position is the code.
    pub const ALL: [Self; 8] = [
        Self::Unsupported,
        Self::Flush,
        Self::Watermark,
        Self::TooLarge,
        Self::Memory,
        Self::Disk,
        Self::Clock,
        Self::NoEviction,
    ];

    /// As JSON and metrics write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Flush => "flush",
            Self::Watermark => "watermark",
            Self::TooLarge => "too_large",
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Clock => "clock",
            Self::NoEviction => "no_eviction",
            Self::Unsupported => "unsupported",
        }
    }

    /// The byte of a cause on the wire. Zero means none.
    pub(crate) fn code(cause: Option<Self>) -> u8 {
        (1..).zip(Self::ALL).find(|(_, known)| Some(*known) == cause).map_or(0, |(code, _)| code)
    }

    pub(crate) fn of(code: u8) -> Option<Self> {
        Some(Self::ALL.get(usize::from(code.checked_sub(1)?)).copied().unwrap_or(Self::Unsupported))
    }
}

/// The entries of one namespace that a region has refused for one cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedEntries {
    /// Their number since the process started or the namespace was linked. Each owner that sends an entry counts it.
    pub entries: u64,
    /// The entries that are still in the backlog.
    pub waiting: u64,
    /// An entry was dropped within `REFUSAL_SHOWN_FOR`.
    pub is_dropping: bool,
}

impl RefusedEntries {
    /// Whether they keep the link from being in sync.
    pub fn is_current(&self) -> bool {
        self.waiting > 0 || self.is_dropping
    }

    pub(crate) fn add(&mut self, other: &Self) {
        (self.entries, self.waiting) = (self.entries + other.entries, self.waiting + other.waiting);
        self.is_dropping |= other.is_dropping;
    }
}

/// The causes of recent refusals.
#[derive(Debug, Default)]
pub(crate) struct Recent(BTreeMap<RefusalCause, Mono>);

impl Recent {
    pub(crate) fn note(&mut self, cause: RefusalCause, now: Mono) {
        self.0.insert(cause, now + REFUSAL_SHOWN_FOR);
    }

    pub(crate) fn causes(&self, now: Mono) -> impl Iterator<Item = RefusalCause> {
        self.0.iter().filter(move |(_, until)| now < **until).map(|(cause, _)| *cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_has_one_code_and_one_name_and_an_unknown_one_stays_a_refusal() {
        for cause in RefusalCause::ALL {
            assert_eq!(RefusalCause::of(RefusalCause::code(Some(cause))), Some(cause));
            assert_eq!(rmp_serde::to_vec(&cause).unwrap(), rmp_serde::to_vec(cause.name()).unwrap());
        }
        assert_eq!((RefusalCause::of(0), RefusalCause::of(200)), (None, Some(RefusalCause::Unsupported)));
    }
}
