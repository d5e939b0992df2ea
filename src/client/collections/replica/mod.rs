//! Local-first replicas: a program keeps a mergeable value in its own memory, and a task syncs it with the mesh.
//!
//! This file has the handle. Its reads and edits never wait for the network. `state` holds the value, `sync` is the
//! task, and `saved` is the format of a saved replica. `set` has the calls for a replicated set.

mod saved;
mod set;
mod state;
mod sync;

use crate::{ActorId, Bytes, Codec, Error, MsgPack, Namespace};
use crdts::CvRDT;
use serde::{Serialize, de::DeserializeOwned};
use state::LocalState;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use sync::SyncTask;
use tokio::sync::watch;

/// The value of a [`Replica`]: a state-based CRDT. Every type with these traits has this one.
///
/// `merge` must be commutative, associative and idempotent, and `default` must be the empty value.
pub trait Mergeable: CvRDT + Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + 'static {}

impl<T: CvRDT + Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + 'static> Mergeable for T {}

/// A local copy of one key's value, which syncs in the background (feature `crdts`). See [`Namespace::replica`].
///
/// Clones share the value and the actor. Dropping the last clone stops the sync, so call [`synced`](Self::synced) or
/// [`save`](Self::save) first.
#[derive(Clone)]
pub struct Replica<T> {
    actor: ActorId,
    state: Arc<LocalState<T>>,
    task: Arc<SyncTask<T>>,
    changes: watch::Receiver<()>,
}

impl Namespace {
    /// Starts a local replica of a key, with an empty value and a new actor (feature `crdts`). This does not wait for
    /// the mesh, so it also works offline after [`Builder::connect_lazy`](crate::Builder::connect_lazy).
    ///
    /// ```
    /// use meshwork_client::crdts::Orswot;
    /// use meshwork_client::{ActorId, Error, Mesh};
    ///
    /// async fn add_milk(mesh: &Mesh) -> Result<(), Error> {
    ///     let cart = mesh.namespace("carts").replica::<Orswot<String, ActorId>>("42");
    ///     cart.add("milk");
    ///     cart.synced().await
    /// }
    /// ```
    pub fn replica<T: Mergeable>(&self, key: impl AsRef<[u8]>) -> Replica<T> {
        // Each start needs a new actor. After a resume from an old copy, the old actor would repeat edit numbers.
        let actor = ActorId(RandomState::new().hash_one(std::process::id()));
        let state = Arc::new(LocalState::new());
        let changes = state.subscribe();
        let task = Arc::new(SyncTask::start(self, key.as_ref(), state.clone()));
        Replica { actor, state, task, changes }
    }
}

impl<T: Mergeable> Replica<T> {
    /// Reads the local value. `read` runs under the replica's lock, so it must not call this replica.
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        self.task.keep_running();
        self.state.read(read)
    }

    /// Edits the local value at once, as this replica's actor. The sync follows in the background.
    ///
    /// `edit` runs under the replica's lock, so it must not call this replica. It must use the type's own operations:
    /// the next merge undoes an assignment of an older or empty value.
    pub fn update<R>(&self, edit: impl FnOnce(&mut T, ActorId) -> R) -> R {
        let result = self.state.edit(|value| edit(value, self.actor));
        self.task.wake();
        result
    }

    /// Syncs now. On success W owners have acknowledged all earlier edits, and the replica has merged the mesh's value.
    ///
    /// The call waits while the mesh is unreachable; limit it with `tokio::time::timeout`. It is cancel safe.
    ///
    /// # Errors
    /// Any error that is not retryable, such as `NoSuchNamespace`, `WrongKind`, `Codec`, `TooLarge`, `Denied` or
    /// `Closed`. The replica keeps its edits, and retries until the mesh is closed.
    pub async fn synced(&self) -> Result<(), Error> {
        self.task.sync_now().await
    }

    /// Waits for a local edit or a merged change that this handle has not reported yet. It is cancel safe.
    ///
    /// # Errors
    /// The sync has stopped permanently, because the mesh was closed or the value's code panicked.
    pub async fn changed(&mut self) -> Result<(), Error> {
        self.task.keep_running();
        tokio::select! {
            biased;
            Ok(()) = self.changes.changed() => Ok(()),
            error = self.task.stopped() => Err(error),
        }
    }

    /// Encodes the value with its unsynced edits, for [`resume`](Self::resume). The program stores the bytes.
    ///
    /// # Errors
    /// `Codec`: the value cannot be serialized.
    pub fn save(&self) -> Result<Vec<u8>, Error> {
        let snapshot = self.state.snapshot();
        Ok(saved::encode(self.task.name(), snapshot.is_unsynced, &MsgPack::<T>::encode(&snapshot.value)?))
    }

    /// Merges a saved replica of the same namespace and key into this one. This needs no connection.
    ///
    /// Empty bytes stand for a first start, and change nothing.
    ///
    /// # Errors
    /// `Codec`: the bytes are damaged, or belong to another key or type. The replica does not change.
    pub fn resume(&self, saved: &[u8]) -> Result<(), Error> {
        if saved.is_empty() {
            return Ok(());
        }
        let (is_unsynced, value) = saved::decode(self.task.name(), saved)?;
        let value = MsgPack::<T>::decode(&Bytes::copy_from_slice(value))
            .map_err(|error| error.with_hint("resume the replica with the type that saved it"))?;
        if is_unsynced {
            self.state.edit(|local| local.merge(value));
        } else {
            self.state.merge(value);
        }
        self.task.wake();
        Ok(())
    }
}

impl<T> std::fmt::Debug for Replica<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("actor", &self.actor).finish_non_exhaustive()
    }
}
