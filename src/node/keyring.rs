//! The keys of `encryption.keys` while the node runs, and which of them the files on disk still need.
//!
//! Each part that encrypts (the store, the tier) polls [`Keyring::keys`]. After a reload it rewraps its data keys if
//! the active key has changed, and then calls [`Keyring::set_used`]. A reload never drops a key that a part needs.

use crate::tier_header::Header;
use meshwork_core::stats::ShardStats;
use meshwork_transport::at_rest::{KeyError, KeyId, Keys, WrappedKey};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The name under which the store records its keys.
pub(crate) const STORE: &str = "store";

/// How far the store is encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StoreState {
    /// The store is encrypted, or the node has none.
    #[default]
    Encrypted,
    /// The store is plain, and its encrypted copy is being written.
    Rewriting { percent: u64 },
    /// The store is plain, and the last attempt to rewrite it failed.
    Failing,
    /// The store is encrypted, and the last attempt to rewrap its data key failed.
    RewrapFailing,
}

/// Stores, rings and refused values that are on the disk, but not in use. The node neither encrypts nor rewraps them.
#[derive(Debug, Default)]
pub(crate) struct OldCopies {
    /// How many may hold plain text.
    plain: u64,
    /// The keys that open the others.
    keys: BTreeSet<KeyId>,
}

impl OldCopies {
    /// Counts a copy with this data key; `None`: it is not known to be encrypted.
    pub(crate) fn add(&mut self, wrapped: Option<&WrappedKey>) {
        self.plain += u64::from(wrapped.is_none());
        self.keys.extend(wrapped.map(KeyId::of));
    }

    /// Counts the file of a ring.
    pub(crate) fn add_ring(&mut self, path: &Path) {
        self.add(Header::read(path).and_then(|header| header.wrapped_key()).as_ref());
    }
}

/// The keys of a node with encryption at rest.
#[derive(Debug)]
pub(crate) struct Keyring(Mutex<State>);

#[derive(Debug)]
struct State {
    keys: Arc<Keys>,
    /// The keys that wrap each part's data keys on disk.
    used: BTreeMap<&'static str, BTreeSet<KeyId>>,
    /// Whether the last reload rejected the file.
    is_broken: bool,
    store: StoreState,
    /// By the part that has found them.
    old_copies: BTreeMap<&'static str, OldCopies>,
}

impl Keyring {
    /// Reads the key file.
    pub(crate) fn open(path: &Path) -> Result<Self, KeyError> {
        Ok(Self(Mutex::new(State {
            keys: Arc::new(Keys::read(path)?),
            used: BTreeMap::new(),
            is_broken: false,
            store: StoreState::default(),
            old_copies: BTreeMap::new(),
        })))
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

    /// Records a key that `part` is about to write with.
    pub(crate) fn add_used(&self, part: &'static str, id: KeyId) {
        self.state().used.entry(part).or_default().insert(id);
    }

    pub(crate) fn set_store(&self, store: StoreState) {
        self.state().store = store;
    }

    /// Records the old copies that `part` has found. They count for `status`, but a reload may drop their keys.
    pub(crate) fn set_old_copies(&self, part: &'static str, copies: OldCopies) {
        self.state().old_copies.insert(part, copies);
    }

    /// Adds the state of encryption to the node's statistics.
    pub(crate) fn report(&self, stats: &mut ShardStats) {
        let state = self.state();
        let opens_copy = |id: &KeyId| state.old_copies.values().any(|copies| copies.keys.contains(id));
        let is_used = |id: &KeyId| opens_copy(id) || state.used.values().any(|ids| ids.contains(id));
        stats.encryption_keys = state.keys.ids().count() as u64;
        stats.encryption_active_key = u32::from(state.keys.active()).into();
        stats.encryption_old_keys_used = state.keys.ids().skip(1).filter(is_used).count() as u64;
        stats.encryption_keys_broken = state.is_broken.into();
        stats.encryption_old_keys_of_copies = state.keys.ids().skip(1).filter(opens_copy).count() as u64;
        stats.encryption_plain_copies = state.old_copies.values().map(|copies| copies.plain).sum();
        match state.store {
            StoreState::Encrypted => {}
            StoreState::Rewriting { percent } => {
                (stats.encryption_rewriting, stats.encryption_rewritten_percent) = (1, percent);
            }
            StoreState::Failing => stats.encryption_failing = 1,
            StoreState::RewrapFailing => (stats.encryption_failing, stats.encryption_rewrap_failing) = (1, 1),
        }
    }

    /// Reads the key file again. An unusable file is logged, and the old keys stay in use.
    pub(crate) fn reload(&self, path: &Path) {
        let read = Keys::read(path).map_err(|error| error.to_string());
        let mut state = self.state();
        let checked = read.and_then(|keys| state.check(&keys, path).map(|()| keys));
        state.is_broken = checked.is_err();
        match checked {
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
