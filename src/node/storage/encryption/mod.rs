//! Encryption of the store: `cipher` seals its records, and `rewrite` converts a plain store. This file decides when
//! the store's thread rewraps the data key, and when it rewrites.
//!
//! A new store is encrypted from its first record. A failed rewrite leaves the plain store as it is, and is retried
//! with exponential backoff.

mod cipher;
mod rewrite;

pub(super) use cipher::{RecordCipher, SEALED};
pub(super) use rewrite::{remove_staging, roll_back};

use super::engine::Engine;
use super::error::{Cause, EngineError};
use super::{Disk, StoreLocation, refused, salvage};
use crate::config::format_bytes;
use crate::keyring::{Keyring, OldCopies, STORE, StoreState};
use crate::{store_key, tier_header::ring_files};
use fjall::Slice;
use meshwork_transport::at_rest::KeyId;
use rewrite::Rewrite;
use std::{
    collections::HashMap,
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

/// First and longest delay after a failure.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));
/// How often a throttled rewrite checks whether it may continue.
const THROTTLE_POLL: Duration = Duration::from_millis(10);
/// A throttled rewrite still takes a step at this interval, so that it ends under any write load.
const STEP_EVERY: Duration = Duration::from_millis(200);
/// Interval between the progress lines of a rewrite.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The encryption work of the store's thread.
pub(super) struct StoreEncryption {
    keyring: Arc<Keyring>,
    location: StoreLocation,
    /// The key with which this process has wrapped the data key of the open store.
    wrapped_with: Option<KeyId>,
    rewrite: Option<Rewrite>,
    stepped: Instant,
    logged: Instant,
    /// When to try again after a failure.
    retry_at: Option<Instant>,
    backoff: Duration,
    state: StoreState,
    /// The last failure, and its fix.
    trouble: Option<String>,
    /// A rewrite has met this damage, so none is tried again.
    damage: Option<String>,
    /// The folder of the node's tier.
    tier_dir: Option<PathBuf>,
}

impl StoreEncryption {
    /// `None`: the node has no keys.
    pub(super) fn of(location: &StoreLocation, tier_dir: Option<PathBuf>) -> Option<Self> {
        Some(Self {
            keyring: location.keyring.clone()?,
            location: location.clone(),
            wrapped_with: None,
            rewrite: None,
            stepped: Instant::now(),
            logged: Instant::now(),
            retry_at: None,
            backoff: BACKOFF.0,
            trouble: None,
            damage: None,
            tier_dir,
            state: match store_key::read(&location.store()) {
                Ok(Some(_)) => StoreState::Encrypted,
                Ok(None) | Err(_) => StoreState::Rewriting { percent: 0 },
            },
        })
    }

    /// Periodic work: rewraps the data key after a rotation, or begins a rewrite, which may use `room` bytes of the
    /// disk. `log` is `None` while the store is closed.
    pub(super) fn maintain(&mut self, log: Option<&Engine>, room: u64) {
        let is_due = self.retry_at.is_none_or(|at| Instant::now() >= at) && self.damage.is_none();
        match log {
            Some(_) if self.rewrite.is_some() && room == 0 => {
                self.fail(&EngineError::Refused(Cause::Full, "the disk is nearly full".to_owned()));
            }
            Some(log) if is_due && self.rewrite.is_none() => match log.cipher() {
                Some(cipher) => self.rewrap(cipher),
                None => self.begin(log, room),
            },
            // No rewrite makes progress while the store is closed.
            None if matches!(self.state, StoreState::Rewriting { .. }) => self.state = StoreState::Failing,
            Some(_) | None => {}
        }
        self.keyring.set_store(self.state);
        self.keyring.set_old_copies(STORE, self.old_copies());
    }

    fn rewrap(&mut self, cipher: &RecordCipher) {
        let keys = self.keyring.keys();
        let active = keys.active();
        if self.wrapped_with != Some(active) {
            // After a failure the file may have either key.
            self.keyring.add_used(STORE, active);
            self.wrapped_with = None;
            if let Err(error) = cipher.wrap(&self.location.store(), &keys) {
                let fix = Cause::of(&error).fix();
                self.fail_with(format!("the store's data key cannot be wrapped with the new key: {error}; {fix}"));
                self.state = StoreState::RewrapFailing;
                return;
            }
            self.wrapped_with = Some(active);
            self.keyring.set_used(STORE, [active]);
            tracing::info!(key = %active, "the store is encrypted, and needs only this key");
        }
        (self.state, self.retry_at, self.backoff) = (StoreState::Encrypted, None, BACKOFF.0);
    }

    fn begin(&mut self, log: &Engine, room: u64) {
        let needed = log.table_bytes() + log.approximate_len() * cipher::OVERHEAD_BYTES;
        // A major compaction writes to the store's path even after the store is closed.
        if log.is_merging() {
            self.state = StoreState::Rewriting { percent: 0 };
        } else if self.location.store().is_symlink() {
            let fix = "stop the node, and move the directory into node.data_dir";
            self.fail_with(format!("the store cannot be encrypted: its directory is a symbolic link; {fix}"));
        } else if room <= needed {
            let missing = format_bytes(needed + 1 - room);
            self.fail_with(format!(
                "the store cannot be encrypted: the encrypted copy needs disk space; free {missing}"
            ));
        } else {
            match Rewrite::begin(&self.location, log, &self.keyring.keys()) {
                Ok(rewrite) => {
                    tracing::info!(bytes = log.table_bytes(), "encrypting the store");
                    (self.rewrite, self.logged) = (Some(rewrite), Instant::now());
                    self.state = StoreState::Rewriting { percent: 0 };
                }
                Err(error) => self.fail(&error),
            }
        }
    }

    /// How long the thread may wait for writes before the next `step`; `None`: no rewrite is running.
    pub(super) fn next_step_in(&self) -> Option<Duration> {
        Some(if self.rewrite.as_ref()?.is_throttled() { THROTTLE_POLL } else { Duration::ZERO })
    }

    /// Passes a batch to a running rewrite. If the plain store then fails to commit it, call `on_closed`.
    pub(super) fn mirror(&mut self, batch: &HashMap<Slice, Option<Slice>>) {
        if let Some(Err(error)) = self.rewrite.as_mut().map(|rewrite| rewrite.mirror(batch)) {
            self.fail(&error);
        }
    }

    /// Continues a running rewrite. At its end this closes `log`, and returns true: the caller must reopen the store.
    pub(super) fn step(&mut self, log: &mut Option<Engine>) -> bool {
        let (Some(rewrite), Some(plain)) = (&mut self.rewrite, log.as_ref()) else { return false };
        if rewrite.is_throttled() && self.stepped.elapsed() < STEP_EVERY {
            return false;
        }
        self.stepped = Instant::now();
        match rewrite.step(plain) {
            Ok(true) => return self.finish(log),
            Ok(false) => {
                let percent = rewrite.percent();
                self.state = StoreState::Rewriting { percent };
                if self.logged.elapsed() >= PROGRESS_EVERY {
                    self.logged = self.stepped;
                    tracing::info!(percent, "encrypting the store");
                }
            }
            Err(error) => self.fail(&error),
        }
        false
    }

    fn finish(&mut self, log: &mut Option<Engine>) -> bool {
        let Some(rewrite) = self.rewrite.take() else { return false };
        let Some(plain) = log.take() else { return false };
        let keys = self.keyring.keys();
        self.keyring.add_used(STORE, keys.active());
        if let Err(error) = rewrite.finish(&self.location, plain, &keys) {
            self.fail(&error);
        }
        true
    }

    /// Ends a running rewrite, because the store has failed or the node stops.
    pub(super) fn on_closed(&mut self) {
        self.wrapped_with = None;
        if self.rewrite.is_some() {
            self.abandon_rewrite();
            self.back_off();
        }
    }

    fn abandon_rewrite(&mut self) {
        if let Some(rewrite) = self.rewrite.take() {
            rewrite.close();
            // The next rewrite or start deletes the files that stay.
            let _ = remove_staging(&self.location.data_dir);
        }
    }

    fn fail(&mut self, error: &EngineError) {
        if let EngineError::Damaged(reason) = error {
            self.damage = Some(reason.clone());
        }
        self.fail_with(format!("the store cannot be encrypted: {error}; {}", error.fix()));
    }

    /// `trouble` ends with its fix.
    fn fail_with(&mut self, trouble: String) {
        self.abandon_rewrite();
        let (store, seconds) = (self.location.store(), self.backoff.as_secs());
        tracing::error!(store = %store.display(), retry_in_seconds = seconds, "{trouble}");
        self.trouble = Some(trouble);
        self.back_off();
    }

    fn back_off(&mut self) {
        (self.state, self.retry_at) = (StoreState::Failing, Some(Instant::now() + self.backoff));
        self.backoff = (self.backoff * 2).min(BACKOFF.1);
    }

    /// Passes the reason for the last failure to `status`.
    pub(super) fn report(&mut self, disk: &Disk) {
        self.damage.iter().for_each(|reason| disk.report_damage(reason));
        if !matches!(self.state, StoreState::Failing | StoreState::RewrapFailing) {
            self.trouble = None;
        }
        disk.set_encryption_trouble(self.trouble.clone());
    }

    /// The stores and rings in the data directory that the node does not use.
    fn old_copies(&self) -> OldCopies {
        let data_dir = &self.location.data_dir;
        let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
        let set_aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("store.damaged-"));
        let undeleted = [rewrite::staging(data_dir).join("plain"), salvage::staging(&self.location).join("store")];
        let mut copies = OldCopies::default();
        for store in set_aside.map(|entry| entry.path()).chain(undeleted.into_iter().filter(|path| path.exists())) {
            match store_key::read(&store) {
                Ok(wrapped) => copies.add(wrapped.as_ref()),
                // The store is encrypted, and no key opens it any more.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                Err(_) => copies.add(None),
            }
        }
        refused::count(data_dir, &mut copies);
        // The tier reports the files in its own folder.
        let default_tier = data_dir.join("tier");
        if self.tier_dir.as_ref().is_none_or(|dir| dir.canonicalize().ok() != default_tier.canonicalize().ok()) {
            ring_files(&default_tier).for_each(|(_, path)| copies.add_ring(&path));
        }
        copies
    }
}

#[cfg(test)]
mod tests;
