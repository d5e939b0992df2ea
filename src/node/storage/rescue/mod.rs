//! Frees the space of removed and flushed records on a disk that is too full for the store's usual work.
//!
//! With fjall's threads that cannot succeed: they repeat the merge that has filled the disk, before the removals reach
//! a table. So the store is opened without them, and its own thread merges all tables. That needs space for the records
//! that remain, and the `ballast` gives some. The merge recognizes flushed records by their versions (`flush_filter`).
//! Any other record needs its removal stored first.

mod ballast;
mod flush_filter;

pub(super) use ballast::Ballast;
pub(super) use flush_filter::NextFilter;

use super::compaction::DISK_BYTES_MIN_LOW;
use super::engine::{Engine, core_key};
use super::error::EngineError;
use super::queue::DeferredRemovals;
use meshwork_core::{durable::is_flushed_record, namespace::NamespaceTable};
use std::sync::Arc;

/// Bytes of a record beside its key and value, in a table or in the journal.
const RECORD_BYTES: u64 = 32;
/// Bytes for the other files of a merge.
const SPARE_BYTES: u64 = 1 << 20;

/// A way to at least halve the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// Merges the tables, and writes nothing else.
    DropFlushed,
    /// Stores the waiting removals and the write buffers first.
    StoreRemovals,
}

/// The plan that fits into `free` bytes, if any. It reads records until it knows.
pub(super) fn plan(
    log: &Engine,
    deferred: &DeferredRemovals,
    namespaces: &NamespaceTable,
    free: u64,
) -> Result<Option<Plan>, EngineError> {
    if log.table_bytes() < DISK_BYTES_MIN_LOW {
        return Ok(None);
    }
    let size = |key: &[u8], value: &[u8]| (key.len() + value.len()) as u64 + RECORD_BYTES;
    let (room, half) = (free.saturating_sub(SPARE_BYTES), log.table_bytes() / 2);
    let (mut scan, mut flushed, mut removed, mut remaining) = (log.scan(), 0, 0, 0);
    while let Some((_, key, value)) = scan.next_record()? {
        let sum = match is_flushed_record(core_key(&key), &value, namespaces) {
            true => &mut flushed,
            false if deferred.contains(&key) => &mut removed,
            false => &mut remaining,
        };
        *sum += size(&key, &value);
        if remaining >= room.min(half) {
            return Ok(None);
        }
    }
    if flushed >= half && remaining + removed < room.min(half) {
        return Ok(Some(Plan::DropFlushed));
    }
    // The removals go into the journal, and into a table.
    let removals: u64 = deferred.iter().map(|(key, value)| 2 * size(key, value.as_deref().unwrap_or_default())).sum();
    Ok((remaining + removals < room).then_some(Plan::StoreRemovals))
}

/// Runs the plan that fits, and returns whether there was one. `log` has no threads. `bytes_max` is as for
/// `DeferredRemovals::keep`.
pub(super) fn run(
    log: &mut Engine,
    deferred: &mut DeferredRemovals,
    namespaces: &Arc<NamespaceTable>,
    ballast: &mut Ballast,
    bytes_max: usize,
) -> Result<bool, EngineError> {
    let free = ballast.space().map_or(0, |space| space.free);
    let Some(plan) = plan(log, deferred, namespaces, free)? else { return Ok(false) };
    ballast.release();
    if plan == Plan::StoreRemovals {
        let mut removals = Default::default();
        deferred.join(&mut removals);
        if let Err(error) = log.commit(removals.clone().into_iter(), true) {
            deferred.keep(removals, bytes_max);
            return Err(error);
        }
        log.write_buffers()?;
    }
    log.merge_tables(namespaces).map(|()| true)
}
