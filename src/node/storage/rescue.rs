//! Frees the space of removed records on a disk that is too full for the store's usual work.
//!
//! With fjall's threads that cannot succeed: they repeat the merge that has filled the disk, before the removals reach
//! a table. So the store is opened without them. Its own thread commits the waiting removals, and merges all tables.
//! That needs space for the removals and for the records that remain, and the `ballast` gives some.

use super::ballast::Ballast;
use super::engine::Engine;
use super::error::EngineError;
use super::queue::DeferredRemovals;

/// Bytes of a record beside its key and value, in a table or in the journal.
const RECORD_BYTES: u64 = 32;
/// Bytes for the other files of a merge.
const SPARE_BYTES: u64 = 1 << 20;

/// Whether a merge would fit into `free` bytes, and at least halve the tables. It reads records until it knows.
pub(super) fn is_worthwhile(log: &Engine, deferred: &DeferredRemovals, free: u64) -> Result<bool, EngineError> {
    let size = |key: &[u8], value: &[u8]| (key.len() + value.len()) as u64 + RECORD_BYTES;
    // The removals go into the journal, and into a table.
    let removals: u64 = deferred.iter().map(|(key, value)| 2 * size(key, value.as_deref().unwrap_or_default())).sum();
    let Some(room) = free.checked_sub(removals + SPARE_BYTES) else { return Ok(false) };
    let (mut scan, mut remaining, most) = (log.scan(), 0, room.min(log.table_bytes() / 2));
    while remaining < most {
        let Some((_, key, value)) = scan.next_record()? else { return Ok(true) };
        remaining += if deferred.contains(&key) { 0 } else { size(&key, &value) };
    }
    Ok(false)
}

/// Stores the waiting removals and merges all tables, if that is worthwhile. `log` has no threads. Returns whether it
/// did. `bytes_max` is as for `DeferredRemovals::keep`.
pub(super) fn run(
    log: &mut Engine,
    deferred: &mut DeferredRemovals,
    ballast: &mut Ballast,
    bytes_max: usize,
) -> Result<bool, EngineError> {
    if !is_worthwhile(log, deferred, ballast.space().map_or(0, |space| space.free))? {
        return Ok(false);
    }
    ballast.release();
    let mut removals = Default::default();
    deferred.join(&mut removals);
    if let Err(error) = log.commit(removals.clone().into_iter(), true) {
        deferred.keep(removals, bytes_max);
        return Err(error);
    }
    log.merge_all().map(|()| true)
}
