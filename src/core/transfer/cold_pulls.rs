//! Pulls that wait at their source for cold values (protocol.md, "Range transfer").
//!
//! A pull is parked while the values of its part are loaded, and then runs again. At its deadline it gets the entries
//! before the first missing value, or is refused. The asker then prefers another source.
//!
//! A part never skips a value that is only slow to load. So a transfer waits while the disks of all its sources stall.

use super::source::PartPull;
use crate::time::Mono;
use std::time::Duration;

/// The longest wait of a pull: half of the asker's timeout.
pub(super) const WAIT: Duration = Duration::from_millis(500);
/// Parked pulls run at least this often, because the staging area may have room again.
const RETRY_EVERY: Duration = Duration::from_millis(10);
/// The most parked pulls.
const PARKED_MAX: usize = 128;
/// Bytes of a parked pull beside its leaves.
const PARKED_BYTES: u64 = 2 * size_of::<ParkedPull>() as u64;

/// A pull that waits.
#[derive(Debug)]
pub(super) struct ParkedPull {
    /// Without its leaves.
    pull: PartPull<'static>,
    leaves: Box<[u8]>,
    pub(super) deadline: Mono,
}

impl ParkedPull {
    pub(super) fn new(pull: &PartPull<'_>, deadline: Mono) -> Self {
        let PartPull { from, id, header, partition, after, leaves } = *pull;
        Self { pull: PartPull { from, id, header, partition, after, leaves: &[] }, leaves: leaves.into(), deadline }
    }

    pub(super) fn pull(&self) -> PartPull<'_> {
        PartPull { leaves: &self.leaves, ..self.pull }
    }

    pub(super) fn bytes(&self) -> u64 {
        PARKED_BYTES + self.leaves.len() as u64
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct ColdPulls {
    /// The oldest first.
    parked: Vec<ParkedPull>,
    parked_bytes: u64,
    retry_at: Option<Mono>,
}

impl ColdPulls {
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.parked_bytes
    }

    /// When the parked pulls run again at the latest.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.retry_at
    }

    pub(super) fn is_full(&self) -> bool {
        self.parked.len() >= PARKED_MAX
    }

    /// Parks a pull. The caller has reserved its bytes.
    pub(super) fn park(&mut self, now: Mono, pull: ParkedPull) {
        self.retry_at.get_or_insert(now + RETRY_EVERY);
        self.parked_bytes += pull.bytes();
        self.parked.push(pull);
    }

    /// Removes and returns all parked pulls.
    pub(super) fn take(&mut self) -> Vec<ParkedPull> {
        (self.parked_bytes, self.retry_at) = (0, None);
        std::mem::take(&mut self.parked)
    }
}
