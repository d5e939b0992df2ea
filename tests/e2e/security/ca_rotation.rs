//! The cluster's authority is replaced while clients call, by the commands of `docs/operate/certificates.md`: no call
//! fails, and a node that starts without a disk after that still finds its mesh.

use crate::support::{
    command::{alone, finish},
    mesh::{Mesh, Plan},
    wait::{LIMIT, wait_until},
};
use meshwork_client::Tls;
use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

/// Nodes and clients look at their files every 5 s.
const SEEN_WITHIN: Duration = Duration::from_secs(12);

/// A client that lives through it all.
struct Caller {
    calls: Arc<AtomicU64>,
    failed: Arc<Mutex<Vec<String>>>,
    ends: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Caller {
    fn start(mesh: &Mesh) -> Self {
        let (calls, failed, ends) = <(Arc<AtomicU64>, Arc<Mutex<Vec<String>>>, Arc<AtomicBool>)>::default();
        let tls = Tls::files(&mesh.client.ca, &mesh.client.cert, &mesh.client.key);
        let seeds: Vec<String> = mesh.nodes.iter().map(|node| node.address.to_string()).collect();
        let told = (calls.clone(), failed.clone(), ends.clone());
        let thread = std::thread::spawn(move || {
            let (calls, failed, ends) = told;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                // A busy machine is no failure.
                let attempt = Duration::from_secs(5);
                let profile = meshwork_client::Profile::default().deadline(Duration::from_secs(20));
                let profile = profile.attempt(attempt, attempt).retries(10);
                let client = meshwork_client::Mesh::builder().seeds(seeds).tls(tls).profile(profile);
                let space = client.connect().await.unwrap().namespace("default");
                while !ends.load(Ordering::Relaxed) {
                    let number = calls.fetch_add(1, Ordering::Relaxed);
                    let key = format!("call-{}", number % 100);
                    let written = space.set(key.as_str(), "v").await.map(drop);
                    let read = space.get(key.as_str()).await.map(drop);
                    let errors = [written, read].into_iter().filter_map(Result::err);
                    failed.lock().unwrap().extend(errors.map(|error| format!("call {number}: {error:?}")));
                }
            });
        });
        Self { calls, failed, ends, thread }
    }

    /// Goes on until both sides have looked at their files.
    fn wait_for_ops(&self) {
        let (since, before) = (Instant::now(), self.calls.load(Ordering::Relaxed));
        wait_until("calls, and looks at the files", || {
            since.elapsed() >= SEEN_WITHIN && self.calls.load(Ordering::Relaxed) > before + 100
        });
    }

    fn end(self) {
        self.ends.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        let failed = self.failed.lock().unwrap();
        assert!(failed.is_empty(), "{} calls failed: {:?}", failed.len(), &failed[..failed.len().min(5)]);
    }
}

/// Puts a file in the place of another at once, as an operator's tools do.
fn put(from: &[&Path], to: &Path) {
    let text: String = from.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
    let beside = to.with_extension("beside");
    std::fs::write(&beside, text).unwrap();
    std::fs::rename(&beside, to).unwrap();
}

/// Waits until every node has taken its files up again so many times.
fn taken_up(mesh: &Mesh, times: usize) {
    wait_until("all nodes to use the new files", || {
        mesh.nodes.iter().all(|node| node.said().matches("certificate files changed: new links").count() >= times)
    });
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn an_authority_is_replaced_without_a_failed_call_and_the_mesh_goes_on_as_the_same() {
    let mut mesh = Mesh::planned(Plan { sets: vec!["node.warming_max=1s"], ..Plan::default() });
    // The first node has a disk that knows the cluster, the others know only what their certificates say.
    let launch = |mesh: &mut Mesh, number: usize| {
        let mut command = mesh.serve(number);
        if number == 0 {
            command.arg("--set").arg(format!("node.data_dir={}", mesh.home().join("data").display()));
        }
        mesh.launch_as(number, command);
    };
    (0..3).for_each(|number| launch(&mut mesh, number));
    mesh.settle();
    mesh.cli(&["set", "before", "v", "--deadline", "30s"]).done();
    let caller = Caller::start(&mesh);
    let (home, pki) = (mesh.home().to_owned(), mesh.pki());
    let (old, next) = (home.join("old.pem"), home.join("next"));
    std::fs::copy(pki.join("ca.pem"), &old).unwrap();
    // New clients, which have all the time that a busy machine needs.
    let works = |mesh: &Mesh| {
        (0..3).for_each(|node| drop(mesh.cli_at(node, &["set", "during", "v", "--deadline", "30s"]).done()));
    };

    // Both are trusted.
    alone(&home, &["cert", "init", "--replaces", "old.pem", "--dir", "next"]).done();
    put(&[&old, &next.join("ca.pem")], &pki.join("ca.pem"));
    taken_up(&mesh, 1);
    caller.wait_for_ops();
    works(&mesh);

    // All show certificates of the new one.
    for (role, name, file) in [("node", "*", "node"), ("client", "app", "client"), ("admin", "ops", "admin")] {
        alone(&home, &["cert", role, name, "--dir", "next"]).done();
        let made = next.join(if name == "*" { "node" } else { name });
        put(&[&made.with_extension("key")], &pki.join(format!("{file}.key")));
        put(&[&made.with_extension("pem")], &pki.join(format!("{file}.pem")));
    }
    taken_up(&mesh, 2);
    caller.wait_for_ops();
    works(&mesh);

    // The old one goes.
    put(&[&next.join("ca.pem")], &pki.join("ca.pem"));
    taken_up(&mesh, 3);
    caller.wait_for_ops();
    works(&mesh);
    caller.end();
    let mut stale = mesh.command(&mesh.seeds(), &mesh.client, &["get", "before"]);
    stale.env("MESHWORK_CA", &old);
    assert_ne!(finish(stale, LIMIT).code(), 0, "who trusts the old one alone is not served");

    for number in 0..3 {
        mesh.nodes[number].process().signal(libc::SIGTERM);
        mesh.nodes[number].process.as_mut().unwrap().wait(LIMIT);
        launch(&mut mesh, number);
        mesh.settle();
        wait_until("all copies to be in sync", || mesh.cli(&["check", "rollout"]).code() == 0);
    }
    for number in 0..3 {
        assert_eq!(
            mesh.cli_at(number, &["get", "before", "--deadline", "30s"]).done().out.trim_end(),
            "v",
            "through node {number}"
        );
    }
}
