//! The cost of a rolling restart for clients: no failed read or plain write, and no lost update.
//!
//! Each node in turn is stopped and killed while clients ask as fast as they are answered. A client may repeat some
//! calls, out of a budget; so many calls follow each restart that a fault which lasts uses that up, and shows.

use crate::support::{
    mesh::{Mesh, Plan},
    wait::{LIMIT, run, wait_until},
};
use meshwork_client::{Builder, Error, Mesh as Client, Profile, Tls};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// Calls that follow the signal, each time.
const CALLS: u64 = 20_000;
/// Calls in flight of each client.
const TASKS: u64 = 24;
const CLIENTS: u64 = 2;
const COUNTERS: u64 = 4;

/// The results of the load so far.
#[derive(Default)]
struct Seen {
    calls: AtomicU64,
    failures: Mutex<Vec<String>>,
    /// Increments of the counters with the answer `applied`, and with an unknown outcome.
    applied: AtomicU64,
    unknown: AtomicU64,
    stop: AtomicBool,
}

impl Seen {
    fn note<T>(&self, what: &str, outcome: Result<T, Error>) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        if let Err(error) = outcome {
            self.failures.lock().unwrap().push(format!("{what}: {error}"));
        }
    }
}

/// Clients on a thread of their own.
struct Load {
    seen: Arc<Seen>,
    thread: Option<std::thread::JoinHandle<()>>,
}

fn builder(mesh: &Mesh) -> Builder {
    let cert_files = &mesh.client;
    let seeds = mesh.nodes.iter().map(|node| node.address.to_string());
    // A busy machine may stop any process for a second. A node that refuses or is gone uses up the retries all the
    // same.
    let (deadline, attempt) = (Duration::from_secs(10), Duration::from_secs(3));
    let patient = Profile::default().deadline(deadline).attempt(attempt, attempt);
    Client::builder().seeds(seeds).tls(Tls::files(&cert_files.ca, &cert_files.cert, &cert_files.key)).profile(patient)
}

/// Reads and writes in turn.
async fn ask(client: Client, number: u64, seen: Arc<Seen>) {
    let mut turn = 0u64;
    while !seen.stop.load(Ordering::Relaxed) {
        let key = format!("{number}-{}", turn / 2 % 50);
        if turn.is_multiple_of(2) {
            seen.note("set", client.set(&key, turn.to_string()).await);
        } else {
            seen.note("get", client.get(&key).await);
        }
        turn += 1;
    }
}

/// Adds one to a counter that others add to as well, by compare and swap.
async fn count(client: Client, number: u64, seen: Arc<Seen>) {
    let key = format!("counter-{number}");
    while !seen.stop.load(Ordering::Relaxed) {
        let Ok(Some(entry)) = client.get_entry(&key).await else { continue };
        let next = std::str::from_utf8(&entry.value).unwrap().parse::<u64>().unwrap() + 1;
        match client.set(&key, next.to_string()).if_version(entry.version).await {
            Ok(outcome) => drop(seen.applied.fetch_add(u64::from(outcome.applied), Ordering::Relaxed)),
            Err(error) => drop(seen.unknown.fetch_add(u64::from(error.maybe_applied()), Ordering::Relaxed)),
        }
    }
}

impl Load {
    fn start(mesh: &Mesh) -> Self {
        let seen = Arc::new(Seen::default());
        let (shared, builder) = (Arc::clone(&seen), builder(mesh));
        let work = async move {
            let mut tasks = tokio::task::JoinSet::new();
            for number in 0..CLIENTS {
                let client = builder.clone().connect().await.expect("all nodes are ready");
                for task in 0..TASKS {
                    tasks.spawn(ask(client.clone(), number * TASKS + task, Arc::clone(&shared)));
                }
                for counter in 0..COUNTERS {
                    tasks.spawn(count(client.clone(), counter, Arc::clone(&shared)));
                }
            }
            while let Some(ended) = tasks.join_next().await {
                ended.expect("a client does not panic");
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let thread = std::thread::spawn(move || runtime.block_on(work));
        Self { seen, thread: Some(thread) }
    }

    fn wait_for_ops(&self, more: u64) {
        let enough = self.seen.calls.load(Ordering::Relaxed) + more;
        wait_until(&format!("{more} more calls"), || self.seen.calls.load(Ordering::Relaxed) >= enough);
    }

    #[track_caller]
    fn assert_no_failures(&self, when: &str) {
        let failures = self.seen.failures.lock().unwrap();
        let calls = self.seen.calls.load(Ordering::Relaxed);
        let some: Vec<_> = failures.iter().take(10).collect();
        assert!(failures.is_empty(), "{when}: {} of {calls} calls failed: {some:#?}", failures.len());
    }

    fn stop(&mut self) {
        self.seen.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the clients ended well");
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.seen.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The test has failed already, and says why.
            let _ = thread.join();
        }
    }
}

/// Restarts every node, one after another, by `signal`; no call fails.
fn restart_all(mesh: &mut Mesh, load: &Load, signal: i32) {
    for number in 0..mesh.nodes.len() {
        mesh.cli(&["check", "rollout", "--wait", "120s"]).done();
        let name = mesh.nodes[number].name.clone();
        let process = mesh.nodes[number].process.as_mut().expect("it runs");
        process.signal(signal);
        process.wait(LIMIT);
        mesh.launch(number);
        load.wait_for_ops(CALLS);
        load.assert_no_failures(&format!("signal {signal} to {name}"));
    }
}

#[test]
fn a_rolling_restart_fails_no_read_and_no_plain_write_and_loses_no_update() {
    let mut mesh = Mesh::start(Plan { kept: true, ..Plan::default() });
    for counter in 0..COUNTERS {
        mesh.cli(&["set", &format!("counter-{counter}"), "0"]).done();
    }
    let mut load = Load::start(&mesh);
    load.wait_for_ops(CALLS / 4);
    restart_all(&mut mesh, &load, libc::SIGTERM);
    load.stop();
    let counted = run("the counters", async {
        let client = builder(&mesh).connect().await.expect("all nodes run");
        let mut sum = 0;
        for counter in 0..COUNTERS {
            let value = client.get(format!("counter-{counter}")).await.expect("all nodes run").expect("it was written");
            sum += std::str::from_utf8(&value).unwrap().parse::<u64>().unwrap();
        }
        sum
    });
    let (applied, unknown) = (load.seen.applied.load(Ordering::Relaxed), load.seen.unknown.load(Ordering::Relaxed));
    assert!((applied..=applied + unknown).contains(&counted), "{applied} increments, {unknown} unknown: {counted}");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_killed_node_that_returns_fails_no_read_and_no_plain_write() {
    let mut mesh = Mesh::start(Plan { kept: true, ..Plan::default() });
    let load = Load::start(&mesh);
    load.wait_for_ops(CALLS / 4);
    restart_all(&mut mesh, &load, libc::SIGKILL);
}
