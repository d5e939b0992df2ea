//! Reads single records for the SSD tier, on any thread.
//!
//! A reader holds the open store weakly, so it never keeps the writer from closing and reopening it.

use super::Store;
use super::encryption::RecordCipher;
use super::engine::{self, guarded};
use super::error::{Cause, EngineError, failure};
use fjall::{Keyspace, Slice};
use std::sync::{Arc, Weak};

/// The store is closed, or the disk has failed. A later read may succeed.
#[derive(Debug)]
pub(crate) struct RecordUnavailable;

/// See the module. The default belongs to no store.
#[derive(Default)]
pub(super) struct RecordReader {
    pub(super) records: Weak<Keyspace>,
    pub(super) cipher: Option<Arc<RecordCipher>>,
}

impl RecordReader {
    pub(super) fn get(&self, core_key: &[u8]) -> Result<Option<Slice>, EngineError> {
        let records =
            self.records.upgrade().ok_or_else(|| EngineError::Refused(Cause::Io, "it is closed".to_owned()))?;
        let key = engine::key(core_key);
        let Some(cipher) = &self.cipher else { return records.get(key).map_err(failure) };
        let stored_key = cipher.stored_key(&key);
        let Some(stored) = records.get(&stored_key).map_err(failure)? else { return Ok(None) };
        Ok(cipher.open(&stored_key, &stored)?.map(|(_, value)| value))
    }
}

impl std::fmt::Debug for RecordReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RecordReader")
    }
}

impl Store {
    /// The value of a record, by the core's key; `None` if it is missing or damaged.
    pub(crate) fn read(&self, core_key: &[u8]) -> Result<Option<Arc<[u8]>>, RecordUnavailable> {
        let reader = self.reader.load_full();
        match guarded(|| reader.get(core_key)) {
            Ok(value) => Ok(value.map(|value| Arc::from(&*value))),
            Err(EngineError::Damaged(reason) | EngineError::Foreign(reason)) => {
                self.disk.report_damage(&reason);
                Ok(None)
            }
            Err(EngineError::Refused(_, reason)) => {
                // The writer reports a closed store.
                if reader.records.strong_count() > 0 {
                    self.disk.report_failed_read(&reason);
                }
                Err(RecordUnavailable)
            }
        }
    }
}
