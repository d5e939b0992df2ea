//! The keys of `encryption.keys` while the node runs, and which of them the files on disk still need.
//!
//! Each part that encrypts (the store, the tier) polls [`Keyring::keys`]. After a reload it rewraps its data keys if
//! the active key has changed, and then calls [`Keyring::set_used`]. A reload never drops a key that a part needs.

use meshwork_transport::at_rest::{KeyError, KeyId, Keys};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The keys of a node with encryption at rest.
#[derive(Debug)]
pub(crate) struct Keyring(Mutex<State>);

#[derive(Debug)]
struct State {
    keys: Arc<Keys>,
    /// The keys that wrap each part's data keys on disk.
    used: BTreeMap<&'static str, BTreeSet<KeyId>>,
}

impl Keyring {
    /// Reads the key file.
    pub(crate) fn open(path: &Path) -> Result<Self, KeyError> {
        Ok(Self(Mutex::new(State { keys: Arc::new(Keys::read(path)?), used: BTreeMap::new() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keys of the last successful reload.
    pub(crate) fn keys(&self) -> Arc<Keys> {
        self.state().keys.clone()
    }

    /// Records all keys that the files of `part` need now, for `status`. Call it after the files are synced.
    pub(crate) fn set_used(&self, part: &'static str, ids: impl IntoIterator<Item = KeyId>) {
        self.state().used.insert(part, ids.into_iter().collect());
    }

    /// Reads the key file again. An unusable file is logged, and the old keys stay in use.
    pub(crate) fn reload(&self, path: &Path) {
        let read = Keys::read(path).map_err(|error| error.to_string());
        let mut state = self.state();
        match read.and_then(|keys| state.check(&keys, path).map(|()| keys)) {
            Ok(keys) => state.keys = Arc::new(keys),
            Err(error) => tracing::error!(error, "the key file cannot be used; the old keys stay in use"),
        }
    }
}

impl State {
    /// Rejects `keys` if they lack a key that a part needs.
    fn check(&self, keys: &Keys, path: &Path) -> Result<(), String> {
        let mut needed = self.used.iter().flat_map(|(part, ids)| ids.iter().map(move |id| (part, id)));
        match needed.find(|(_, id)| keys.ids().all(|known| known != **id)) {
            None => Ok(()),
            Some((part, id)) => Err(format!(
                "{} lacks the key {id}, which the {part} needs; put that key back, and reload",
                path.display()
            )),
        }
    }
}
