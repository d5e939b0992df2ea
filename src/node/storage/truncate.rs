//! Repairs the newest journal after a power loss: truncates it at the first damage, so that fjall recovers the writes
//! before it.
//!
//! Journals are preallocated. So a power loss leaves holes among the unsynced writes instead of a short file, and some
//! holes make fjall reject the whole database. Only fjall knows which holes those are. A binary search therefore opens
//! prefixes of the journal in a scratch database, to find the longest valid one. `engine` then checks that no synced
//! batch is missing. If one is, the original journal is put back.

use super::batch_order;
use super::engine::{guarded, written_length};
use super::error::{Cause, EngineError, failure, system};
use fjall::Database;
use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

/// Every batch is longer than this, because it contains the owner's record. So the search can stop at this precision.
const BATCH_BYTES_MIN: u64 = 41;

/// A truncated journal. The caller must finish with `keep` or `undo`.
#[derive(Debug)]
pub(super) struct Cut {
    journal: PathBuf,
    /// The journal as it was found.
    original: PathBuf,
    directory: PathBuf,
    /// Written bytes that were cut off.
    pub(super) bytes: u64,
}

impl Cut {
    /// Truncates the newest journal of `store` to the prefix that fjall can read. `None`: the whole journal is
    /// readable, and the damage is elsewhere.
    ///
    /// # Errors
    /// The scratch copy cannot be written. The store is unchanged.
    pub(super) fn newest(store: &Path, journal: &Path) -> Result<Option<Self>, EngineError> {
        let directory = directory(store);
        forget(store).map_err(|error| system(&error))?;
        let cut = Self::find(journal, &directory);
        if !matches!(cut, Ok(Some(_))) {
            // A copy that stays is removed at the next start.
            let _ = forget(store);
        }
        cut
    }

    fn find(journal: &Path, directory: &Path) -> Result<Option<Self>, EngineError> {
        let refused = |error: io::Error| {
            EngineError::Refused(
                Cause::of(&error),
                format!(
                    "its newest journal is damaged, and the copy that is needed to repair it cannot be made in {}: {error}",
                    directory.display()
                ),
            )
        };
        let written = written_length(&File::open(journal).map_err(refused)?).map_err(refused)?;
        let trial = directory.join("trial");
        let copy = trial.join("0.jnl");
        guarded(|| Database::builder(&trial).worker_threads(1).open().map(drop).map_err(failure))
            .map_err(|error| refused(io::Error::other(error.to_string())))?;
        let opens = |length: u64| {
            copy_start(journal, &copy, length).map_err(refused)?;
            let open = || Database::builder(&trial).worker_threads(1).open().map(drop).map_err(failure);
            match batch_order::check(&copy).and_then(|()| guarded(open)) {
                Ok(()) => Ok(true),
                Err(EngineError::Damaged(_)) => Ok(false),
                Err(error) => Err(error),
            }
        };
        if opens(written)? {
            return Ok(None);
        }
        // A journal that ends before the damage opens, and one that ends after it does not.
        let (mut good, mut bad) = (0, written);
        while bad - good > BATCH_BYTES_MIN {
            let middle = good + (bad - good) / 2;
            if opens(middle)? { good = middle } else { bad = middle }
        }
        // Opening makes fjall truncate the copy after its last complete batch.
        opens(good)?;
        let kept =
            File::open(&copy).and_then(|copy| copy.sync_all().and_then(|()| copy.metadata())).map_err(refused)?;
        let original = directory.join("original.jnl");
        // The hard link ensures that the journal's path exists at every moment.
        fs::hard_link(journal, &original).and_then(|()| fs::rename(&copy, journal)).map_err(refused)?;
        let (journal, directory) = (journal.to_owned(), directory.to_owned());
        Ok(Some(Self { journal, original, directory, bytes: written.saturating_sub(kept.len()) }))
    }

    /// Accepts the truncated journal, and removes the original.
    pub(super) fn keep(self) {
        // Copies that stay are removed at the next start.
        let _ = fs::remove_dir_all(self.directory);
    }

    /// Puts the original journal back, because the store is damaged even after the truncation.
    pub(super) fn undo(self) {
        let _ = fs::rename(self.original, self.journal);
        let _ = fs::remove_dir_all(self.directory);
    }
}

/// Removes copies that an interrupted start left.
pub(super) fn forget(store: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory(store)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn directory(store: &Path) -> PathBuf {
    store.with_extension("cut")
}

/// Copies the first `length` bytes of `from` to `to`, without copying the permissions.
fn copy_start(from: &Path, to: &Path, length: u64) -> io::Result<()> {
    io::copy(&mut File::open(from)?.take(length), &mut File::create(to)?).map(drop)
}
