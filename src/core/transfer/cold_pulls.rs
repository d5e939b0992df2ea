//! Pulls that wait at their source for cold values (protocol.md, "Range transfer").
//!
//! A pull is parked while the values of its part are loaded, and then runs again. At its deadline it gets the entries
//! before the first missing value, or is refused. The asker then prefers another source.
//!
//! A bad disk must not block a transition. So if the asker returns after several refusals, its parts have ghosts in
//! place of the missing values. Namespaces without eviction have no ghosts, and their pulls stay refused.

use super::{hash_lists::TransferName, source::PartPull};
use crate::time::Mono;
use std::{collections::BTreeMap, time::Duration};

/// The longest wait of a pull: half of the asker's timeout.
const WAIT: Duration = Duration::from_millis(500);
/// The same after `REFUSALS_MAX` refusals in a row. A disk that has recovered answers within it.
const SHORT_WAIT: Duration = Duration::from_millis(20);
const REFUSALS_MAX: u8 = 4;
/// The refusals of a transfer are forgotten after this time without a pull.
const REFUSALS_KEPT_FOR: Duration = Duration::from_secs(60);
/// Parked pulls run at least this often, because the staging area may have room again.
const RETRY_EVERY: Duration = Duration::from_millis(10);
/// The most parked pulls.
const PARKED_MAX: usize = 128;
/// Bytes of a parked pull beside its leaves, and of a transfer's refusals.
const PARKED_BYTES: u64 = 2 * size_of::<ParkedPull>() as u64;
pub(super) const REFUSALS_BYTES: u64 = 128;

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
    /// The refusals of each transfer since its last cold value, and when they expire.
    refusals: BTreeMap<TransferName, (u8, Mono)>,
}

impl ColdPulls {
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.parked_bytes + REFUSALS_BYTES * self.refusals.len() as u64
    }

    /// When the parked pulls run again at the latest.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.retry_at
    }

    /// The deadline of a pull that arrives now.
    pub(super) fn deadline(&mut self, now: Mono, name: TransferName) -> Mono {
        if let Some((_, expires)) = self.refusals.get_mut(&name) {
            *expires = now + REFUSALS_KEPT_FOR;
        }
        now + if self.sends_ghosts(name) { SHORT_WAIT } else { WAIT }
    }

    /// Whether a transfer gets ghosts for the values that miss their deadline.
    pub(super) fn sends_ghosts(&self, name: TransferName) -> bool {
        self.refusals.get(&name).is_some_and(|(count, _)| *count >= REFUSALS_MAX)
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

    /// A pull was refused, because its first value was missing. The caller has reserved `REFUSALS_BYTES`.
    pub(super) fn on_refused(&mut self, now: Mono, name: TransferName) {
        let count = self.refusals.get(&name).map_or(0, |(count, _)| *count);
        self.refusals.insert(name, (count.saturating_add(1), now + REFUSALS_KEPT_FOR));
    }

    /// A part had a value from the disk.
    pub(super) fn on_loaded(&mut self, name: TransferName) {
        self.refusals.remove(&name);
    }

    /// Forgets the refusals of transfers that have stopped.
    pub(crate) fn expire(&mut self, now: Mono) {
        self.refusals.retain(|_, (_, expires)| *expires > now);
    }
}
