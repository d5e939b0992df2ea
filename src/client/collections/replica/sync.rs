//! The background task of a replica. Each sync reads the key's siblings, merges them, and writes the result if needed.
//!
//! A write replaces only siblings that it contains, so a sync is safe to repeat or to cancel at any point. A sibling
//! that cannot be decoded fails the sync, and is never replaced.

use super::Mergeable;
use super::state::LocalState;
use crate::engine::shared::Shared;
use crate::engine::subscription::{Listener, WatchEvent};
use crate::{Bytes, Codec, Consistency, Error, ErrorKind, Mesh, MsgPack, Namespace, Quorum, SiblingValues, Siblings};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::{runtime, task::JoinHandle};

/// The time between syncs of an idle replica. Watches do not report eviction or expiry.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The delay of a second read after a reported change, which may have reached too few owners for the first read.
const REREAD_DELAY: Duration = Duration::from_millis(250);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The request number of a task's last outcome, which answers all later requests too.
const STOPPED: u64 = u64::MAX;

/// Owns the task, and aborts it when dropped.
pub(super) struct SyncTask<T> {
    syncer: Arc<Syncer<T>>,
    running: Mutex<(runtime::Id, JoinHandle<()>)>,
}

struct Syncer<T> {
    mesh: Arc<Shared>,
    namespace: Arc<str>,
    key: Bytes,
    siblings: Siblings,
    state: Arc<LocalState<T>>,
    edited: Notify,
    /// Unlike an edit, a request for a sync also ends a backoff.
    requested: Notify,
    requests: AtomicU64,
    /// The last request that a sync has answered, and the result.
    outcome: watch::Sender<(u64, Result<(), Error>)>,
}

impl<T: Mergeable> SyncTask<T> {
    pub(super) fn start(namespace: &Namespace, key: &[u8], state: Arc<LocalState<T>>) -> Self {
        let mesh = namespace.shared.clone();
        let syncer = Arc::new(Syncer {
            // A new view has no near cache and no session, which would hide an eviction.
            siblings: Mesh::of(mesh.clone()).siblings(namespace.name()),
            mesh: mesh.clone(),
            namespace: namespace.name.clone(),
            key: Bytes::copy_from_slice(key),
            state,
            edited: Notify::new(),
            requested: Notify::new(),
            requests: AtomicU64::new(0),
            outcome: watch::Sender::new((0, Ok(()))),
        });
        mesh.keep_running();
        let running = Mutex::new((mesh.runtime_id(), mesh.spawn(syncer.clone().run())));
        Self { syncer, running }
    }

    /// The namespace and the key.
    pub(super) fn name(&self) -> (&str, &[u8]) {
        (&self.syncer.namespace, &self.syncer.key)
    }

    /// Moves the task if the mesh's tasks have moved to another runtime, because the first one may no longer run.
    pub(super) fn keep_running(&self) {
        let mesh = &self.syncer.mesh;
        mesh.keep_running();
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let runtime = mesh.runtime_id();
        if running.0 != runtime {
            running.1.abort();
            *running = (runtime, mesh.spawn(self.syncer.clone().run()));
        }
    }

    /// Tells the task of a local change.
    pub(super) fn wake(&self) {
        self.keep_running();
        self.syncer.edited.notify_one();
    }

    /// Waits for a sync that begins after this call, and that succeeds or fails with an error that is not retryable.
    pub(super) async fn sync_now(&self) -> Result<(), Error> {
        self.keep_running();
        let request = self.syncer.requests.fetch_add(1, Ordering::SeqCst) + 1;
        self.syncer.requested.notify_one();
        self.outcome_of(request).await
    }

    /// Waits until the task has stopped permanently, and returns the reason.
    pub(super) async fn stopped(&self) -> Error {
        self.outcome_of(STOPPED).await.expect_err("only an error stops the task")
    }

    async fn outcome_of(&self, request: u64) -> Result<(), Error> {
        let mut outcomes = self.syncer.outcome.subscribe();
        let outcome = outcomes.wait_for(|(answered, _)| *answered >= request).await;
        outcome.expect("the syncer holds the sender").1.clone()
    }
}

impl<T> Drop for SyncTask<T> {
    fn drop(&mut self) {
        self.running.get_mut().unwrap_or_else(PoisonError::into_inner).1.abort();
    }
}

/// Fails the waiting callers if the task panics in the code of the value's type.
struct PanicGuard<'a>(&'a watch::Sender<(u64, Result<(), Error>)>);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = Error::new(ErrorKind::Codec, "the sync stopped, because the code of the value's type panicked");
            let error = error.with_hint("save the replica, and correct the type's code");
            self.0.send_modify(|outcome| *outcome = (STOPPED, Err(error)));
        }
    }
}

impl<T: Mergeable> Syncer<T> {
    async fn run(self: Arc<Self>) {
        let _guard = PanicGuard(&self.outcome);
        let mut listener = Listener::new(&self.mesh, &self.namespace, &self.key);
        let (mut failures, mut interval, mut has_warned) = (0_u32, IDLE_INTERVAL, false);
        while !self.mesh.is_closed() {
            let request = self.requests.load(Ordering::SeqCst);
            if let Err(error) = self.sync().await {
                if !error.is_retryable() && *error.kind() != ErrorKind::Closed {
                    let error = error.about(&self.namespace, Some(&self.key));
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "a replica cannot sync; it keeps its edits and retries");
                    }
                    self.publish(request, Err(error));
                }
                let backoff = self.mesh.dialer.jitter.backoff(BACKOFF_MIN, BACKOFF_MAX, failures);
                failures = (failures + 1).min(16);
                tokio::select! {
                    () = self.requested.notified() => {}
                    () = self.mesh.pause(backoff) => {}
                }
                continue;
            }
            (failures, has_warned) = (0, false);
            self.publish(request, Ok(()));
            tokio::select! {
                () = self.requested.notified() => {}
                () = self.edited.notified() => {}
                () = self.mesh.pause(interval) => interval = IDLE_INTERVAL,
                () = next_change(&mut listener, &self.key) => interval = REREAD_DELAY,
            }
        }
        let error = Error::new(ErrorKind::Closed, "the replica cannot sync, because the mesh was closed");
        self.publish(STOPPED, Err(error.with_hint("save the replica, and resume it with a new Mesh")));
    }

    fn publish(&self, request: u64, result: Result<(), Error>) {
        // An aborted task may end its last sync after its successor has ended a newer one.
        self.outcome.send_if_modified(|outcome| {
            let is_newer = request > outcome.0;
            if is_newer {
                *outcome = (request, result);
            }
            is_newer
        });
    }

    async fn sync(&self) -> Result<(), Error> {
        let seen = self.read().await.map_err(|error| explain(error, 0))?;
        let Some((bytes, edits)) = self.merge(&seen)? else { return Ok(()) };
        self.siblings.put(&self.key[..], bytes, &seen).await.map_err(|error| explain(error, seen.len()))?;
        self.state.acknowledge(edits);
        Ok(())
    }

    /// Reads from a majority, to see what other replicas have synced. Without one, the namespace's R is enough.
    async fn read(&self) -> Result<SiblingValues, Error> {
        let majority = Consistency { read: Quorum::Majority, ..Consistency::default() };
        match self.siblings.get(&self.key[..]).consistency(majority).await {
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable { have: 1.., .. }) => {
                self.siblings.get(&self.key[..]).await
            }
            result => result,
        }
    }

    /// Merges the siblings into the local value. Returns the bytes to write, if any, and the count of edits in them.
    fn merge(&self, seen: &SiblingValues) -> Result<Option<(Vec<u8>, u64)>, Error> {
        let mut remote = T::default();
        for sibling in seen.iter() {
            let hint = "use the type that wrote the key, or use another key";
            remote.merge(MsgPack::<T>::decode(sibling).map_err(|error| error.with_hint(hint))?);
        }
        self.state.merge(remote.clone());
        let local = self.state.snapshot();
        let mut merged = remote.clone();
        merged.merge(local.value);
        // Unsynced edits are written even if the read shows them, because a failed write may have reached one owner.
        // Siblings alone cause no write: replicas that merge them at the same time would create new ones endlessly.
        if !local.is_unsynced && merged == remote {
            return Ok(None);
        }
        let bytes = MsgPack::<T>::encode(&merged).map_err(|error| error.with_hint("correct the type's `Serialize`"))?;
        // A value with a NaN never equals itself.
        let is_stored = seen.iter().any(|sibling| *sibling == bytes);
        Ok((local.is_unsynced || !is_stored).then_some((bytes, local.edits)))
    }
}

/// Returns when the key may have changed, or the mesh was closed.
async fn next_change(listener: &mut Listener, key: &[u8]) {
    loop {
        match listener.next().await {
            Ok(None | Some(WatchEvent::Anything)) => return,
            Ok(Some(WatchEvent::These(changes))) if changes.iter().any(|change| change.key[..] == *key) => return,
            // The listener retries after a delay, and the periodic sync covers a watch that keeps failing.
            Ok(Some(WatchEvent::These(_))) | Err(_) => {}
        }
    }
}

/// Replaces the hints that do not fit a replica. `siblings` is the number that the failed write would have replaced.
fn explain(error: Error, siblings: usize) -> Error {
    match error.kind() {
        ErrorKind::WrongKind => error.with_hint("give the replica a key of its own, or delete the key's value"),
        ErrorKind::TooLarge if siblings > 1 => {
            error.with_hint(format!("remove elements, or raise the namespace's value_max to merge {siblings} siblings"))
        }
        _ => error,
    }
}
