//! A Rust client that writes, deletes and reads while a mesh changes its members, and checks each read.
//!
//! It knows only the first nodes, and has the default profile. Cold keys are written once, so only transfers keep them.

use super::mesh::Mesh as Nodes;
use super::wait::{run_steps, wait_until};
use meshwork_client::{Mesh, Namespace, Tls};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

const COLD_KEYS: u64 = 1_000;
const HOT_KEYS: u64 = 97;
/// The keys that the mesh holds at the end, as values or tombstones.
pub(crate) const KEYS: u64 = COLD_KEYS + HOT_KEYS;

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    calls: AtomicU64,
}

/// See the module.
pub(crate) struct CheckedLoad {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Vec<String>>>,
}

impl CheckedLoad {
    /// Returns when all keys are written.
    pub(crate) fn start(nodes: &Nodes, namespace: &'static str) -> Self {
        let (files, seeds) = (&nodes.client, nodes.nodes.iter().map(|node| node.address.to_string()));
        let builder = Mesh::builder().seeds(seeds).tls(Tls::files(&files.ca, &files.cert, &files.key));
        let shared = Arc::new(Shared::default());
        let own = shared.clone();
        let work = async move { work(&builder.connect().await.unwrap().namespace(namespace), &own).await };
        let load = Self { shared, thread: Some(std::thread::spawn(move || run_steps(work))) };
        load.wait_for_calls(2 * HOT_KEYS);
        load
    }

    /// Waits until so many more calls have ended.
    pub(crate) fn wait_for_calls(&self, more: u64) {
        let enough = self.shared.calls.load(Ordering::Relaxed) + more;
        let has_ended = || self.thread.as_ref().is_none_or(JoinHandle::is_finished);
        wait_until("more calls", || self.shared.calls.load(Ordering::Relaxed) >= enough || has_ended());
        assert!(!has_ended(), "the load has found a wrong value");
    }

    /// Reads all keys a last time. Returns the number of calls, and their errors.
    pub(crate) fn end(mut self) -> (u64, Vec<String>) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let failures = self.thread.take().unwrap().join().expect("every read finds an allowed value");
        (self.shared.calls.load(Ordering::Relaxed), failures)
    }
}

impl Drop for CheckedLoad {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

async fn read(mesh: &Namespace, key: &str) -> Result<Option<String>, meshwork_client::Error> {
    Ok(mesh.get(key).await?.map(|value| String::from_utf8_lossy(&value).into_owned()))
}

async fn work(mesh: &Namespace, shared: &Shared) -> Vec<String> {
    for number in 0..COLD_KEYS {
        mesh.set(format!("cold-{number}"), number.to_string()).await.unwrap();
    }
    // For each hot key: its last acknowledged value, and those of later writes that failed.
    let mut allowed: Vec<Vec<Option<String>>> = (0..HOT_KEYS).map(|_| vec![None]).collect();
    let (mut failures, mut beat) = (Vec::new(), tokio::time::interval(Duration::from_millis(10)));
    beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for round in (0u64..).take_while(|_| !shared.stop.load(Ordering::Relaxed)) {
        beat.tick().await;
        let (key, allowed) = (format!("hot-{}", round % HOT_KEYS), &mut allowed[(round % HOT_KEYS) as usize]);
        match read(mesh, &key).await {
            Ok(found) => assert!(allowed.contains(&found), "{key} has {found:?}, and not one of {allowed:?}"),
            Err(error) => failures.push(format!("get {key}: {error}")),
        }
        let value = (round % 5 > 0).then(|| round.to_string());
        let written = match &value {
            Some(value) => mesh.set(&key, value.clone()).await.map(drop),
            None => mesh.delete(&key).await.map(drop),
        };
        match written {
            Ok(()) => allowed.clear(),
            Err(error) => failures.push(format!("write {key}: {error}")),
        }
        allowed.push(value);
        shared.calls.fetch_add(2, Ordering::Relaxed);
    }
    for number in 0..COLD_KEYS {
        assert_eq!(read(mesh, &format!("cold-{number}")).await.unwrap(), Some(number.to_string()));
    }
    for (number, allowed) in allowed.iter().enumerate() {
        let found = read(mesh, &format!("hot-{number}")).await.unwrap();
        assert!(allowed.contains(&found), "hot-{number} ends with {found:?}, and not one of {allowed:?}");
    }
    failures
}
