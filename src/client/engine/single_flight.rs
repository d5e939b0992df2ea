//! Coalesces concurrent loads of a key within one client: the first caller loads, and the others wait for its result.
//!
//! The loading caller holds a [`Flight`]. If its task is cancelled, the flight ends without a result, and a waiting
//! caller loads next. If it panics, the waiting callers get an error, because their loaders would probably panic too.
//!
//! After a refresh that stored nothing, refreshes of that key back off. Other loads are not affected.

use crate::engine::shared::Shared;
use crate::{Error, ErrorKind};
use bytes::Bytes;
use meshwork_core::id::NamespaceId;
use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::watch;

/// The encoded result of a load. `None` means that the source has no value.
pub(crate) type Loaded = Result<Option<Bytes>, Error>;

type LoadKey = (NamespaceId, Box<[u8]>);

/// The least time between two warnings of one client, in milliseconds.
const WARNING_PAUSE: u64 = 10_000;

/// The state that all loads of one client share.
#[derive(Default)]
pub(crate) struct SingleFlight {
    /// The loads that are under way.
    open: Mutex<HashMap<LoadKey, watch::Receiver<Option<Loaded>>>>,
    /// Keys whose refreshes are backing off.
    backing_off: Mutex<HashSet<LoadKey>>,
    /// When the next warning may be logged, by the client's clock.
    next_warning: AtomicU64,
}

impl SingleFlight {
    fn open(&self) -> MutexGuard<'_, HashMap<LoadKey, watch::Receiver<Option<Loaded>>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn backing_off(&self) -> MutexGuard<'_, HashSet<LoadKey>> {
        self.backing_off.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a warning may be logged at this time. It then counts as logged.
    pub(crate) fn may_warn(&self, now: u64) -> bool {
        let next = |next| (next <= now).then_some(now + WARNING_PAUSE);
        self.next_warning.try_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

/// The role of a caller in the load of a missing value.
pub(crate) enum FlightRole {
    /// This caller loads the value.
    Loads(Flight),
    /// This caller waits for another one's load.
    Waits(Waiting),
}

/// The load of one key, held by the caller that does it.
pub(crate) struct Flight {
    mesh: Arc<Shared>,
    key_id: LoadKey,
    result: watch::Sender<Option<Loaded>>,
}

impl Flight {
    /// Begins the load of a key, or joins the one that is under way.
    pub(crate) fn join(mesh: &Arc<Shared>, namespace: NamespaceId, key: &[u8]) -> FlightRole {
        let key_id = (namespace, Box::from(key));
        let mut open = mesh.single_flight.open();
        if let Some(result) = open.get(&key_id) {
            return FlightRole::Waits(Waiting(result.clone()));
        }
        let (result, waiting) = watch::channel(None);
        open.insert(key_id.clone(), waiting);
        FlightRole::Loads(Self { mesh: mesh.clone(), key_id, result })
    }

    /// Begins a refresh. Returns `None` if the key is being loaded, or is backing off.
    pub(crate) fn refresh(mesh: &Arc<Shared>, namespace: NamespaceId, key: &[u8]) -> Option<Self> {
        if mesh.single_flight.backing_off().contains(&(namespace, Box::from(key))) {
            return None;
        }
        match Self::join(mesh, namespace, key) {
            FlightRole::Loads(flight) => Some(flight),
            FlightRole::Waits(_) => None,
        }
    }

    /// Blocks refreshes of this key until the returned guard is dropped.
    pub(crate) fn back_off(&self) -> RefreshBackoff {
        self.mesh.single_flight.backing_off().insert(self.key_id.clone());
        RefreshBackoff { mesh: Arc::downgrade(&self.mesh), key_id: self.key_id.clone() }
    }

    /// Hands the result to all waiting callers.
    pub(crate) fn finish(self, loaded: Loaded) {
        self.result.send_replace(Some(loaded));
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        // This comes before the waiting callers wake up, because one of them begins the next load.
        self.mesh.single_flight.open().remove(&self.key_id);
        if std::thread::panicking() {
            let error = Error::new(ErrorKind::Load, "the task that was loading this key panicked");
            self.result.send_replace(Some(Err(error.with_hint("correct the loader: the panic's message says where"))));
        }
    }
}

/// The guard of [`Flight::back_off`].
pub(crate) struct RefreshBackoff {
    mesh: Weak<Shared>,
    key_id: LoadKey,
}

impl Drop for RefreshBackoff {
    fn drop(&mut self) {
        if let Some(mesh) = self.mesh.upgrade() {
            mesh.single_flight.backing_off().remove(&self.key_id);
        }
    }
}

/// Waits for another caller's load.
pub(crate) struct Waiting(watch::Receiver<Option<Loaded>>);

impl Waiting {
    /// The result, or `None` if the loading caller was cancelled.
    pub(crate) async fn result(mut self) -> Option<Loaded> {
        // An error means that the sender is gone.
        let finished = self.0.wait_for(Option::is_some).await.ok()?;
        finished.clone()
    }
}
