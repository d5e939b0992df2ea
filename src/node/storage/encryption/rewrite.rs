//! Rewrites a plain store into an encrypted one, while the node serves.
//!
//! An LSM tree keeps overwritten records in its journals and tables, so the records go into a new store, in
//! `store.encrypting/store`. The store's thread copies them in key order, between its batches. It also repeats each
//! batch in the new store, for the keys that it has copied already.
//!
//! The plain store stays the only valid one until two renames: it moves to `store.encrypting/plain`, and the new store
//! takes its place. After a crash between them, `roll_back` puts the plain store back. At any other time `store` is
//! valid, and `store.encrypting` can be deleted.

use crate::storage::StoreLocation;
use crate::storage::atomic_file::rename;
use crate::storage::engine::{self, Engine};
use crate::storage::error::{EngineError, system};
use fjall::Slice;
use meshwork_transport::at_rest::Keys;
use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
};

/// Bytes of records that one step copies. A durable write waits for at most one step.
const STEP_BYTES: usize = 128 << 10;

/// The directory of a rewrite.
pub(super) fn staging(data_dir: &Path) -> PathBuf {
    data_dir.join("store.encrypting")
}

/// Puts the plain store back after a crash between the two renames. Call it before the store is opened.
pub(in crate::storage) fn roll_back(location: &StoreLocation) -> io::Result<()> {
    let staging = staging(&location.data_dir);
    if !location.store().try_exists()? && staging.join("plain").try_exists()? && staging.join("store").try_exists()? {
        rename(&staging.join("plain"), &location.store())?;
    }
    Ok(())
}

/// Deletes an unfinished copy, or the plain store of a finished rewrite. Call it only while the store is open.
pub(in crate::storage) fn remove_staging(data_dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(staging(data_dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// A running rewrite.
pub(super) struct Rewrite {
    target: Engine,
    /// The last key that was copied.
    cursor: Option<Slice>,
    copied: u64,
    /// An estimate of all records, which is rather too high.
    records: u64,
}

impl Rewrite {
    /// Creates the empty encrypted store.
    pub(super) fn begin(location: &StoreLocation, plain: &Engine, keys: &Keys) -> Result<Self, EngineError> {
        remove_staging(&location.data_dir).map_err(|error| system(&error))?;
        let staging = staging(&location.data_dir);
        fs::create_dir(&staging).map_err(|error| system(&error))?;
        let target = Engine::open(&staging.join("store"), &location.options, location.owner, Some(keys))?;
        Ok(Self { target, cursor: None, copied: 0, records: plain.approximate_len() })
    }

    /// The progress, from 0 to 99.
    pub(super) fn percent(&self) -> u64 {
        (self.copied * 100 / self.records.max(1)).min(99)
    }

    /// Whether the new store needs time for its merges.
    pub(super) fn is_throttled(&self) -> bool {
        self.target.pause().is_some()
    }

    /// Repeats a batch of the plain store. Later steps copy the keys above the cursor.
    pub(super) fn mirror(&mut self, batch: &HashMap<Slice, Option<Slice>>) -> Result<(), EngineError> {
        let Some(cursor) = &self.cursor else { return Ok(()) };
        let copied = batch.iter().filter(|(key, _)| key[..] <= cursor[..]);
        self.target.commit(copied.map(|(key, value)| (key.clone(), value.clone())), false)
    }

    /// Copies the next records, and returns whether the copy is complete.
    pub(super) fn step(&mut self, plain: &Engine) -> Result<bool, EngineError> {
        let records = plain.scan_after(self.cursor.as_ref()).next(STEP_BYTES)?;
        let Some((last, _)) = records.last() else { return Ok(true) };
        self.cursor = Some(last.clone());
        self.copied += records.len() as u64;
        self.target.commit(records.into_iter().map(|(key, value)| (key, Some(value))), false)?;
        self.target.delete_replaced_tables()?;
        Ok(false)
    }

    /// Closes both stores, and puts the complete copy in the place of the plain store. The caller opens the store
    /// again, also after an error.
    pub(super) fn finish(
        mut self,
        location: &StoreLocation,
        mut plain: Engine,
        keys: &Keys,
    ) -> Result<(), EngineError> {
        let staging = staging(&location.data_dir);
        // The checkpoint beside the store has the plain store's batch number, and a lower number counts as damage.
        let synced = plain.sync().and_then(|()| self.target.continue_after(plain.number()));
        // The keys may have been rotated since the rewrite began.
        let wrapped = self.target.cipher().map_or(Ok(()), |cipher| cipher.wrap(&staging.join("store"), keys));
        engine::close(plain);
        self.close();
        synced?;
        wrapped
            .and_then(|()| rename(&location.store(), &staging.join("plain")))
            .and_then(|()| rename(&staging.join("store"), &location.store()))
            .map_err(|error| system(&error))
    }

    /// Closes the new store, and leaves its files.
    pub(super) fn close(self) {
        engine::close(self.target);
    }
}
