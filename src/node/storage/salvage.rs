//! Copies the readable records of a damaged store into a new one.
//!
//! Skipping a damaged block would uncover *older* records of its keys in other tables, so deleted values would return.
//! The copy therefore skips a *gap*: the whole key range of the block, in all tables. The block does not say where
//! that range ends, so a search finds the first key from which a scan works again.
//!
//! The copy is in `store.salvaging/store` until it is complete. The damaged store is only read.

use super::StoreLocation;
use super::engine::{self, Engine};
use super::error::{EngineError, system};
use fjall::Slice;
use meshwork_core::durable::{GapEffect, gap_effect, is_piece};
use std::{
    fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

/// Bytes of records in one batch of the copy.
const BATCH_BYTES: usize = 1 << 20;
const PROGRESS_EVERY: Duration = Duration::from_secs(3);

/// The first 16 bytes of a stored key, as a number. They begin with the engine's prefix and the kind of record.
type Position = u128;

fn position_of(stored_key: &[u8]) -> Position {
    let (mut bytes, length) = ([0; 16], stored_key.len().min(16));
    bytes[..length].copy_from_slice(&stored_key[..length]);
    Position::from_be_bytes(bytes)
}

/// The lowest key at a position.
fn key_at(position: Position) -> Slice {
    let bytes = position.to_be_bytes();
    Slice::new(&bytes[..16 - position.trailing_zeros() as usize / 8])
}

/// The records between two positions cannot be read.
#[derive(Clone, Copy, Debug)]
struct Gap {
    after: Position,
    before: Position,
}

impl Gap {
    /// `prefix` begins the stored keys of all records.
    fn effect(self, prefix: u8) -> GapEffect {
        let kind = |position: Position| match position.to_be_bytes() {
            [first, kind, ..] if first == prefix => kind,
            [first, ..] if first < prefix => u8::MIN,
            _ => u8::MAX,
        };
        gap_effect(kind(self.after)..=kind(self.before))
    }
}

/// The directory of an unfinished copy.
pub(super) fn staging(location: &StoreLocation) -> PathBuf {
    location.data_dir.join("store.salvaging")
}

/// Deletes an unfinished copy.
pub(super) fn remove_staging(location: &StoreLocation) -> io::Result<()> {
    match fs::remove_dir_all(staging(location)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Copies the readable records of the closed store, and returns the directory of the copy.
///
/// # Errors
/// The store does not open, a gap makes all records unsafe to use, or the copy cannot be written.
pub(super) fn copy_readable(location: &StoreLocation) -> Result<PathBuf, EngineError> {
    let damaged = location.open_read_only()?;
    let copied = copy(location, &damaged);
    engine::close(damaged);
    if copied.is_err() {
        // The next start deletes the files that stay.
        let _ = remove_staging(location);
    }
    copied
}

fn copy(location: &StoreLocation, damaged: &Engine) -> Result<PathBuf, EngineError> {
    let gaps = walk(damaged, "searching the store for damage", |_, _| Ok(()))?;
    let effect = gaps.iter().map(|gap| gap.effect(damaged.record_prefix())).max();
    if effect == Some(GapEffect::VoidsAll) {
        return Err(EngineError::Damaged("the damage covers the records that mark deleted data".to_owned()));
    }
    let directory = staging(location).join("store");
    remove_staging(location).and_then(|()| fs::create_dir(staging(location))).map_err(|error| system(&error))?;
    let keys = location.keyring.as_ref().map(|keyring| keyring.keys());
    // A plain store stays plain, so that the node can still be rolled back.
    let keys = keys.as_deref().filter(|_| damaged.cipher().is_some());
    let mut target = Engine::open(&directory, &location.options, location.owner, keys)?;
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let walked = walk(damaged, "copying the readable records of the store", |key, value| {
        if effect == Some(GapEffect::VoidsPieces) && is_piece(engine::core_key(&key)) {
            return Ok(());
        }
        bytes += key.len() + value.len();
        batch.push((key, Some(value)));
        if bytes < BATCH_BYTES {
            return Ok(());
        }
        bytes = 0;
        target.commit(batch.drain(..), false)?;
        target.delete_replaced_tables()
    });
    let copied = walked.and_then(|again| {
        if again.iter().any(|gap| Some(gap.effect(damaged.record_prefix())) > effect.max(Some(GapEffect::None))) {
            return Err(EngineError::Damaged("the damage grew during the copy".to_owned()));
        }
        target.commit(batch.into_iter(), true)
    });
    engine::close(target);
    copied.map(|()| directory)
}

/// Calls `visit` with each readable record, and returns the gaps. Only `visit` can fail.
fn walk(
    log: &Engine,
    step: &str,
    mut visit: impl FnMut(Slice, Slice) -> Result<(), EngineError>,
) -> Result<Vec<Gap>, EngineError> {
    let (mut gaps, mut scan, mut at) = (Vec::new(), log.scan(), 0);
    let (mut records, mut logged) = (0u64, Instant::now());
    loop {
        match scan.next_record() {
            Ok(Some((stored_key, key, value))) => {
                at = position_of(&stored_key);
                records += 1;
                visit(key, value)?;
            }
            Ok(None) => return Ok(gaps),
            Err(_) => {
                let resume = end_of_gap(at, |position| log.scan_from(key_at(position)).next_record().is_ok());
                gaps.push(Gap { after: at, before: resume.unwrap_or(Position::MAX) });
                let Some(resume) = resume else { return Ok(gaps) };
                (scan, at) = (log.scan_from(key_at(resume)), resume);
            }
        }
        if logged.elapsed() >= PROGRESS_EVERY {
            logged = Instant::now();
            tracing::info!(records, gaps = gaps.len(), "{step}; clients are served after that");
        }
    }
}

/// The first position above `after` that is readable; `None` if there is none. The steps double, so that the search
/// does not jump over the readable records before another gap.
fn end_of_gap(after: Position, is_readable: impl Fn(Position) -> bool) -> Option<Position> {
    let mut steps =
        (0..Position::BITS).map(|bits| after.saturating_add(1 << bits)).filter(|position| *position > after);
    let mut good = steps.find(|position| is_readable(*position))?;
    let mut bad = after + (good - after) / 2;
    while good - bad > 1 {
        let middle = bad + (good - bad) / 2;
        if is_readable(middle) { good = middle } else { bad = middle }
    }
    Some(good)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_ends_at_the_first_readable_position() {
        let two_gaps = |position| !(0..=1_000).contains(&position) && !(5_000..=1 << 100).contains(&position);
        assert_eq!([10, 1_000, 4_999].map(|at| end_of_gap(at, two_gaps)), [1_001, 1_001, (1 << 100) + 1].map(Some));
        assert_eq!((end_of_gap(7, |_| false), end_of_gap(Position::MAX, |_| true)), (None, None));
    }

    #[test]
    fn the_key_of_a_position_is_not_above_any_key_there() {
        for key in [&b"r\x04\x00\x07"[..], b"r\x04\x01\x00", &[7; 30]] {
            assert!(key_at(position_of(key))[..] <= *key && position_of(&key_at(position_of(key))) == position_of(key));
        }
    }
}
