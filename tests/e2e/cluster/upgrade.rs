//! Two versions in one mesh: today's build and the released one, while a mesh is upgraded node by node, and while it goes back.
//!
//! The released version is built from the history by `tests/e2e/support/old-release`; MESHWORK_OLD_RELEASE names another binary.
//! Without it these tests skip themselves by name; they run for minutes, and only when asked for (`--ignored`). Clients write and read all the time and know what they must see.
//!
//! `tests/data/format-1.tar.gz` is a small `data_dir` that the released version wrote, with the certificate authority of its mesh.

use crate::support::{
    command::{alone, finish},
    mesh::{Mesh, Plan, udp_block},
    process::{BINARY, Process, binary, clean},
    wait::{LIMIT, run, wait_for, wait_until},
};
use meshwork_client::{Namespace, Profile, Tls};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    io::Write,
    path::{Path, PathBuf},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

const TABLES: &str = "[[namespace]]\nname = \"log\"\nack = \"log\"\nmode = \"strict\"\neviction = \"none\"\n";
/// Written once, before anything is restarted.
const COLD: usize = 400;
/// Clients that write and read, each its own keys.
const CLIENTS: usize = 4;
const KEYS: usize = 25;
/// A client asks so often, at most: nodes restart on the same processors.
const BEAT: Duration = Duration::from_millis(10);
/// Calls of a mixed mesh that may fail beyond the share that fails when the old version is restarted alone: one in …
const MARGIN: u64 = 50;

/// The released binary; `None`: there is none, and the test said so.
fn released() -> Option<PathBuf> {
    let named = std::env::var_os("MESHWORK_OLD_RELEASE").map(PathBuf::from).filter(|path| path.is_file());
    if named.is_none() {
        // Not by `eprintln!`: passing tests hide its output.
        let words = "SKIPPED: upgrade: no released binary: set MESHWORK_OLD_RELEASE=$(tests/e2e/support/old-release)";
        writeln!(std::io::stderr(), "{words}").expect("stderr is open");
    }
    named
}

/// Calls so far, and the errors.
#[derive(Clone, Debug, Default)]
struct Tally {
    calls: u64,
    failed: u64,
    /// Why calls failed.
    errors: BTreeMap<String, u64>,
    /// Answers that no healthy mesh gives.
    wrong: Vec<String>,
}

/// Clients at work.
struct Load {
    tally: Arc<Mutex<Tally>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    fn start(mesh: &Mesh) -> Self {
        let (tally, stop) = (Arc::new(Mutex::new(Tally::default())), Arc::new(AtomicBool::new(false)));
        let builder = client(mesh);
        let (told, stopped) = (Arc::clone(&tally), Arc::clone(&stop));
        let work = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            tokio::task::LocalSet::new().block_on(&runtime, async {
                let mesh = builder.connect_lazy().expect("our own papers");
                let works = (0..CLIENTS).map(|number| {
                    let (namespace, tally, stop) = (mesh.namespace("log"), Arc::clone(&told), Arc::clone(&stopped));
                    tokio::task::spawn_local(one_client(namespace, number, tally, stop))
                });
                for work in works.collect::<Vec<_>>() {
                    work.await.expect("a client does not panic");
                }
            });
        };
        Self { tally, stop, thread: Some(std::thread::spawn(work)) }
    }

    fn tally(&self) -> Tally {
        self.tally.lock().expect("clients do not panic").clone()
    }

    /// Waits for so many more calls; how many of all since `before` failed, in a thousand.
    fn failed_since(&self, before: &Tally, what: &str) -> u64 {
        wait_until("more calls", || self.tally().calls >= before.calls + 1000);
        let now = self.tally();
        assert!(now.wrong.is_empty(), "{what}: {:#?}", now.wrong);
        let (calls, failed) = (now.calls - before.calls, now.failed - before.failed);
        println!("{what}: {failed} of {calls} calls failed; since the start: {:?}", now.errors);
        failed * 1000 / calls
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // After a panic in the test, what that said counts.
        let _ = self.thread.take().expect("it ends once").join();
    }
}

/// Writes rising numbers to its keys and reads them back: never less than was acknowledged, never more than was tried.
async fn one_client(namespace: Namespace, number: usize, tally: Arc<Mutex<Tally>>, stop: Arc<AtomicBool>) {
    let mut beat = tokio::time::interval(BEAT);
    beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut known = [(0u64, 0u64); KEYS];
    let failed = Rc::new(RefCell::new(None));
    for turn in 0u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        beat.tick().await;
        let at = usize::try_from(turn / 2).expect("64 bits") % KEYS;
        let key = format!("live-{number}-{at}");
        let (acknowledged, tried) = &mut known[at];
        let mut wrong = None;
        if turn % 2 == 0 {
            *tried += 1;
            match namespace.set(&key, tried.to_string()).await {
                Ok(_) => *acknowledged = *tried,
                Err(error) => *failed.borrow_mut() = Some(error),
            }
        } else {
            match namespace.get(&key).await {
                Ok(value) => {
                    let read = value.as_ref().and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
                    if !(*acknowledged..=*tried).contains(&read.unwrap_or(0)) {
                        wrong = Some(format!("{key} is {read:?}: {acknowledged} was acknowledged, {tried} tried"));
                    }
                }
                Err(error) => *failed.borrow_mut() = Some(error),
            }
        }
        let mut tally = tally.lock().expect("clients do not panic");
        tally.calls += 1;
        tally.wrong.extend(wrong);
        if let Some(error) = failed.borrow_mut().take() {
            tally.failed += 1;
            *tally.errors.entry(format!("{:?}: {}", error.kind(), error.message())).or_default() += 1;
        }
    }
}

fn client(mesh: &Mesh) -> meshwork_client::Builder {
    let seeds = mesh.nodes.iter().map(|node| node.address.to_string());
    let papers = &mesh.client;
    // A busy machine may stop any process for a second. A node that refuses uses up the retries all the same.
    let attempt = Duration::from_secs(3);
    let patient = Profile::default().deadline(Duration::from_secs(10)).attempt(attempt, attempt);
    let builder = meshwork_client::Mesh::builder().seeds(seeds).profile(patient);
    builder.tls(Tls::files(&papers.ca, &papers.cert, &papers.key))
}

/// Starts a node as this version, on the disk that it has.
fn launch(mesh: &mut Mesh, number: usize, version: &Path) {
    let served = mesh.serve(number);
    let mut command = clean(version, mesh.home());
    command.args(served.get_args());
    mesh.launch_as(number, command);
}

/// Stops each node in turn and starts it as `version`, each time once `check rollout` says that it is safe.
fn roll(mesh: &mut Mesh, order: [usize; 3], version: &Path) {
    for number in order {
        let safe = || finish(mesh.command(&mesh.seeds(), &mesh.client, &["check", "rollout"]), LIMIT);
        wait_for(LIMIT * 3, "a safe moment to stop a node", || {
            let ran = safe();
            if ran.code() <= 1 { Ok(()) } else { Err(ran.out) }
        });
        let mut process = mesh.nodes[number].process.take().expect("it runs");
        process.signal(libc::SIGTERM);
        process.wait(LIMIT);
        launch(mesh, number, version);
        mesh.settle();
    }
}

/// Writes what must be there at the end.
fn write_cold(mesh: &Mesh) {
    run("writes", async {
        let client = client(mesh).connect().await.expect("all are ready");
        for name in ["log", "default"] {
            for number in 0..COLD {
                let (key, value) = (format!("cold-{number}"), format!("value {number} of {name}"));
                client.namespace(name).set(&key, value).await.expect("a healthy mesh");
            }
        }
    });
}

fn check_cold(mesh: &Mesh, when: &str) {
    let lost = |name: &'static str| {
        run("reads", async move {
            let client = client(mesh).connect().await.map_err(|error| error.to_string())?;
            let keys: Vec<String> = (0..COLD).map(|number| format!("cold-{number}")).collect();
            let mut lost = Vec::new();
            for (number, value) in client.namespace(name).get_many(&keys).await.into_iter().enumerate() {
                let value = value.map_err(|error| error.to_string())?;
                if value.as_deref() != Some(format!("value {number} of {name}").as_bytes()) {
                    lost.push(format!("cold-{number} is {value:?}"));
                }
            }
            Ok(lost)
        })
    };
    for name in ["log", "default"] {
        let lost = wait_for(LIMIT, "all reads to be answered", || lost(name));
        assert!(lost.is_empty(), "{when}: {} keys of {name} are lost: {lost:#?}", lost.len());
    }
}

/// Upgrades a mesh in this order, goes back, and compares with the old version restarted alone.
fn upgrade(old: &Path, order: [usize; 3]) {
    let new = Path::new(BINARY);
    let mut mesh = Mesh::planned(Plan { kept: true, tables: TABLES, ..Plan::default() });
    for number in 0..3 {
        launch(&mut mesh, number, old);
    }
    mesh.settle();
    wait_until("the namespace of the configuration", || mesh.cli(&["set", "-n", "log", "probe", "1"]).code() == 0);
    write_cold(&mesh);
    let load = Load::start(&mesh);
    let step = |mesh: &mut Mesh, version: &Path, what: &str| {
        let before = load.tally();
        roll(mesh, order, version);
        check_cold(mesh, what);
        load.failed_since(&before, what)
    };
    let alone = step(&mut mesh, old, "the old version restarted alone");
    let forward = step(&mut mesh, new, "upgraded");
    let status = mesh.cli(&["upgrade", "status", "-o", "json"]).done().json();
    assert!(
        status["members"].as_array().is_some_and(|all| all.iter().all(|member| member["version"] != "")),
        "{status}"
    );
    let back = step(&mut mesh, old, "gone back");
    let most = alone + 1000 / MARGIN;
    assert!(
        forward <= most && back <= most,
        "failed calls in a thousand: {alone} alone, {forward} forward, {back} back"
    );
}

#[test]
#[ignore = "runs for minutes; start it with MESHWORK_OLD_RELEASE=$(tests/e2e/support/old-release) and --ignored"]
fn a_mesh_is_upgraded_node_by_node_and_goes_back_without_losing_a_key() {
    if let Some(old) = released() {
        upgrade(&old, [0, 1, 2]);
    }
}

#[test]
#[ignore = "runs for minutes; start it with MESHWORK_OLD_RELEASE=$(tests/e2e/support/old-release) and --ignored"]
fn the_order_of_the_nodes_does_not_matter() {
    if let Some(old) = released() {
        upgrade(&old, [2, 1, 0]);
    }
}

/// The data that the released version left in `data_dir`.
fn stored() -> Vec<(&'static str, String, Option<String>)> {
    let mut held = vec![
        ("log", "ключ 鍵".to_owned(), Some("Zürich".to_owned())),
        ("log", "large".to_owned(), Some("x".repeat(100_000))),
        ("flushed", "gone".to_owned(), None),
        ("flushed", "kept".to_owned(), Some("after".to_owned())),
    ];
    for namespace in ["log", "fsync"] {
        let value = |number: u32| (!number.is_multiple_of(10)).then(|| format!("value {number} of {namespace}"));
        held.extend((0..30).map(|number| (namespace, format!("key-{number}"), value(number))));
    }
    held
}

#[test]
fn a_data_directory_of_the_released_version_opens_whole() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/format-1.tar.gz");
    let mut unpack = clean("tar".as_ref(), home.path());
    unpack.arg("-xzf").arg(archive);
    finish(unpack, LIMIT).done();
    alone(home.path(), &["cert", "node", "*", "--dir", "pki"]).done();
    alone(home.path(), &["cert", "client", "app", "--dir", "pki"]).done();
    let address = format!("127.0.0.1:{}", udp_block(2));
    let mut command = binary(home.path());
    command.arg("serve");
    let listen = format!("transport.listen={address}");
    for set in [
        "cluster.name=format-1",
        "cluster.bootstrap_expect=1",
        "node.name=mesh-0",
        "node.shards=2",
        "node.data_dir=data",
        "tls.ca=pki/ca.pem",
        "tls.cert=pki/node.pem",
        "tls.key=pki/node.key",
        "memory.limit=128MiB",
        "http.listen=off",
        &listen,
    ] {
        command.args(["--set", set]);
    }
    let _node = Process::start("mesh-0", command, home.path().join("log"));
    let pki = home.path().join("pki");
    let tls = || Tls::files(pki.join("ca.pem"), pki.join("app.pem"), pki.join("app.key"));
    let read = || {
        run("reads", async {
            let client = meshwork_client::Mesh::builder().seeds([&address]).tls(tls()).connect().await?;
            let mut found = Vec::new();
            for (namespace, key, _) in stored() {
                found.push(client.namespace(namespace).get(&key).await?);
            }
            Ok(found)
        })
    };
    let found =
        wait_for(LIMIT, "the node to serve", || read().map_err(|error: meshwork_client::Error| error.to_string()));
    for ((namespace, key, value), found) in stored().into_iter().zip(found) {
        let found = found.map(|found| String::from_utf8_lossy(&found).into_owned());
        assert!(found == value, "{key} in {namespace} is not as it was stored: {found:?}");
    }
}
