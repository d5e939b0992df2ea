//! Two versions in one mesh: today's build and a released one, during a rolling upgrade, a rollback and `finalize`.
//! Rust and Redis clients write and read all the time, and check what they get. Clients of older versions are served.
//!
//! `bash .ci/run upgrades` builds the older versions from the history and runs the ignored tests, which take minutes.
//!
//! `tests/data/format-1.tar.gz` is a small `data_dir` that 0.1.0 wrote, with the CA of its mesh.

use crate::redis::leases;
use crate::support::{
    command::{alone, finish},
    mesh::{Mesh, Node, Plan, tcp_port, udp_block},
    process::{BINARY, Process, binary, clean},
    redis_history::{Disruption, Endpoint, History, NAMESPACES, Workload},
    releases::{Release, V0_1_0, V0_1_1, V0_1_2, V0_1_3, V0_1_4, with_binary},
    resp::{Client, is_late, port},
    wait::{LIMIT, run, wait_for, wait_until},
};
use meshwork_client::{Namespace, Profile, Tls};
use meshwork_core::features::Feature;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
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
    let cert_files = &mesh.client;
    // A busy machine may stop any process for a second. A node that refuses uses up the retries all the same.
    let attempt = Duration::from_secs(3);
    let patient = Profile::default().deadline(Duration::from_secs(10)).attempt(attempt, attempt);
    let builder = meshwork_client::Mesh::builder().seeds(seeds).profile(patient);
    builder.tls(Tls::files(&cert_files.ca, &cert_files.cert, &cert_files.key))
}

/// Starts a node as this version, on the disk that it has.
fn launch(mesh: &mut Mesh, number: usize, version: &Path, redis: &Endpoint) {
    let mut command = with_binary(&mesh.serve(number), version, mesh.home());
    command.args(["--set", &format!("resp.listen=127.0.0.1:{}", redis.port)]);
    mesh.launch_as(number, command);
}

/// Waits until `check rollout` says that a node may stop.
fn wait_until_in_sync(mesh: &Mesh) {
    wait_for(LIMIT * 3, "a safe moment to stop a node", || {
        let ran = mesh.cli(&["check", "rollout", "--wait", "30s"]);
        if (0..=1).contains(&ran.code()) { Ok(()) } else { Err(ran.out) }
    });
}

/// A binary, and the version that `upgrade status` must show for it.
#[derive(Clone, Copy)]
struct Program<'a> {
    binary: &'a Path,
    version: &'static str,
}

/// Waits until `upgrade status` shows what the node `number` runs, whichever node it asks first.
fn wait_until_shown(mesh: &Mesh, number: usize, program: Program) {
    let commit = match program.version {
        _ if program.binary == Path::new(BINARY) => env!("BUILD_COMMIT"),
        "0.1.3" => "4b9d95f",
        "0.1.4" => "d3e1740",
        _ => "",
    };
    for asked in 0..3 {
        wait_for(LIMIT, &format!("node-{asked} to show {} at node-{number}", program.version), || {
            let status = mesh.cli_at(asked, &["upgrade", "status", "-o", "json"]).done().json();
            let is_shown = status["members"].as_array().into_iter().flatten().any(|member| {
                member["name"] == mesh.nodes[number].name
                    && member["version"] == program.version
                    && member["commit"].as_str().unwrap_or_default() == commit
            });
            if is_shown { Ok(()) } else { Err(status.to_string()) }
        });
    }
}

/// Stops each node in turn and starts it as `program`.
fn roll(mesh: &mut Mesh, order: [usize; 3], program: Program, endpoints: &[Endpoint], redis: &mut Workload) {
    wait_until_in_sync(mesh);
    for number in order {
        let (mut process, stopped) = (mesh.nodes[number].process.take().expect("it runs"), Instant::now());
        process.signal(libc::SIGTERM);
        process.wait(LIMIT);
        launch(mesh, number, program.binary, &endpoints[number]);
        endpoints[number].wait_until_serving();
        redis.note_downtime(number, stopped);
        wait_until_in_sync(mesh);
        mesh.settle();
        wait_until_shown(mesh, number, program);
        if program.binary == Path::new(BINARY) {
            check_transactions(&endpoints[number]);
        }
        redis.advance(5);
    }
}

/// Scripts, `WATCH` and moves work at a new node. While a node of 0.1.1 is a member, they run in direct mode.
fn check_transactions(endpoint: &Endpoint) {
    const LOCK: &str = "EVAL `if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end \
        redis.call('SET', KEYS[1], ARGV[1]) return redis.call('RPUSH', 'tx:from', ARGV[1], 'b', 'c')` 1 tx:lock a";
    const STEPS: [(&[&str], &str); 12] = [
        (&["DEL tx:lock tx:from tx:to tx:set tx:other tx:renamed", LOCK], ":3"),
        (&[LOCK], ":0"),
        (&["WATCH tx:lock", "MULTI", "SET tx:lock b", "GET tx:lock", "EXEC"], "[+OK b]"),
        (&["WATCH tx:lock", "SET tx:lock c", "MULTI", "SET tx:lock d", "EXEC"], "nil"),
        (&["GET tx:lock"], "c"),
        (&["LMOVE tx:from tx:to LEFT RIGHT"], "a"),
        (&["BLMOVE tx:from tx:to LEFT RIGHT 10"], "b"),
        (&["RENAME tx:to tx:renamed", "LRANGE tx:renamed 0 -1"], "[a b]"),
        (&["LRANGE tx:from 0 -1"], "[c]"),
        (&["SADD tx:set a", "SMOVE tx:set tx:other a", "SMEMBERS tx:other"], "[a]"),
        (&["EXISTS tx:to tx:set"], ":0"),
        (&["RPUSH tx:to a", "RPUSH tx:to b", "RPUSH tx:to c"], ":3"),
    ];
    wait_for(LIMIT, "a round without a timeout", || {
        let mut client = Client::connect(endpoint.port);
        for (lines, expected) in STEPS {
            let replies = client.try_pipeline(lines).map_err(|error| error.to_string())?;
            if replies.iter().any(|reply| is_late(reply)) {
                return Err(format!("{lines:?}: {replies:?}"));
            }
            assert_eq!(replies[lines.len() - 1], expected, "{lines:?}: {replies:?}");
        }
        Ok(())
    });
}

/// The names of the features that are on, as the node `number` knows them.
fn features_on(mesh: &Mesh, number: usize) -> BTreeSet<String> {
    let status = mesh.cli_at(number, &["upgrade", "status", "-o", "json"]).done().json();
    serde_json::from_value(status["on"].clone()).unwrap_or_else(|error| panic!("{error}: {status}"))
}

/// Turns on all features of today's version, and waits until each node knows it.
fn finalize(mesh: &Mesh) {
    let all: BTreeSet<String> = Feature::ALL.iter().map(|feature| feature.name().to_owned()).collect();
    wait_for(LIMIT, "all features to be on", || {
        let ran = mesh.admin(&["upgrade", "finalize"]);
        if (0..3).all(|number| features_on(mesh, number) == all) { Ok(()) } else { Err(format!("{ran:?}")) }
    });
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

/// Upgrades a mesh in this order, rolls it back, upgrades it again and finalizes. A rolling restart of the old version
/// alone shows how many calls may fail.
fn upgrade(release: Release, order: [usize; 3]) {
    let Some(binary) = release.binary("upgrade") else { return };
    let old = Program { binary: &binary, version: release.version };
    let new = Program { binary: Path::new(BINARY), version: env!("CARGO_PKG_VERSION") };
    let tables = format!("{TABLES}{NAMESPACES}ack = \"log\"\n").leak();
    let mut mesh = Mesh::planned(Plan { kept: true, tables, ..Plan::default() });
    let endpoints = [(); 3].map(|()| Endpoint { port: tcp_port(), space: None });
    for (number, endpoint) in endpoints.iter().enumerate() {
        launch(&mut mesh, number, old.binary, endpoint);
    }
    mesh.settle();
    wait_until("the released features to be on", || mesh.admin(&["upgrade", "finalize"]).code() == 0);
    endpoints.iter().for_each(Endpoint::wait_until_serving);
    wait_until("the namespace of the configuration", || mesh.cli(&["set", "-n", "log", "probe", "1"]).code() == 0);
    let released_features = features_on(&mesh, 0);
    write_cold(&mesh);
    let load = Load::start(&mesh);
    let mut histories: Vec<(History, Disruption)> = Vec::new();
    // Restarts all nodes as a version, or finalizes. Returns the failed calls in a thousand of Rust and Redis clients.
    let mut step = |version: Option<Program>, what: &str| {
        let (before, mut redis) = (load.tally(), Workload::start(what, &endpoints));
        if let Some(version) = version {
            roll(&mut mesh, order, version, &endpoints, &mut redis);
            assert_eq!(features_on(&mesh, order[2]), released_features, "{what}: only `finalize` turns features on");
        } else {
            redis.advance(5);
            redis.with_burst(|| finalize(&mesh));
            redis.advance(10);
        }
        let history = redis.finish();
        let (commands, failed) = (history.len() as u64, history.failures().len() as u64);
        println!("{what}: {failed} of {commands} Redis commands failed at nodes that were up");
        // 0.1.1 stops as abruptly as at a fault. A failed command shows that the machine has stalled, which is one too.
        let is_planned = release != V0_1_1 && failed == 0;
        histories.push((history, if is_planned { Disruption::Planned } else { Disruption::Fault }));
        wait_until_in_sync(&mesh);
        histories.iter().for_each(|(history, disruption)| history.verify(&endpoints, *disruption));
        check_cold(&mesh, what);
        [load.failed_since(&before, what), failed * 1000 / commands]
    };
    let alone = step(Some(old), "old-version-alone");
    for (version, what) in
        [(Some(new), "upgrade"), (Some(old), "rollback"), (Some(new), "second-upgrade"), (None, "finalize")]
    {
        let failed = step(version, what);
        let is_within = failed.iter().zip(alone).all(|(failed, alone)| *failed <= alone + 1000 / MARGIN);
        assert!(is_within, "{what}: {failed:?} of a thousand Rust and Redis calls failed, and {alone:?} before");
    }
}

#[test]
#[ignore = "runs for minutes and needs the released binary: bash .ci/run upgrades"]
fn a_mesh_is_upgraded_rolled_back_and_finalized_without_losing_a_write() {
    upgrade(V0_1_4, [0, 1, 2]);
}

#[test]
#[ignore = "runs for minutes and needs the released binary: bash .ci/run upgrades"]
fn the_order_of_the_nodes_does_not_matter() {
    upgrade(V0_1_4, [2, 1, 0]);
}

#[test]
#[ignore = "runs for minutes and needs the binary of 0.1.2: bash .ci/run upgrades"]
fn an_upgrade_may_skip_a_version() {
    upgrade(V0_1_2, [0, 1, 2]);
}

#[test]
#[ignore = "runs for minutes and needs the binary of 0.1.1: bash .ci/run upgrades"]
fn a_mesh_without_transactions_is_upgraded_through_direct_mode() {
    upgrade(V0_1_1, [0, 1, 2]);
}

#[test]
#[ignore = "needs the released binary: bash .ci/run upgrades"]
fn leases_start_with_the_last_upgraded_node_and_end_at_a_rollback() {
    let Some(old) = V0_1_3.binary("upgrade") else { return };
    let (new, mut number) = (Path::new(BINARY), 0);
    let mut mesh = Mesh::planned(Plan { kept: true, ..Plan::default() });
    let endpoints = [(); 3].map(|()| Endpoint { port: tcp_port(), space: None });
    let run_as = |mesh: &mut Mesh, versions: &[(usize, &Path)]| {
        for (node, version) in versions.iter().copied() {
            if let Some(mut process) = mesh.nodes[node].process.take() {
                process.signal(libc::SIGTERM);
                process.wait(LIMIT);
            }
            launch(mesh, node, version, &endpoints[node]);
        }
        mesh.settle();
        endpoints.each_ref().map(|endpoint| Client::connect(endpoint.port))
    };
    let assert_quorum_reads = |mesh: &Mesh, clients: &mut [Client], number: &mut usize| {
        let before = leases::stat(mesh, 0, "leased_reads");
        (0..200).for_each(|_| leases::write_and_read(clients, number));
        assert_eq!(leases::stat(mesh, 0, "leased_reads"), before);
    };
    let mut clients = run_as(&mut mesh, &[(0, new), (1, new), (2, &old)]);
    wait_until("the setting", || mesh.admin(&["namespace", "set", "default", "--reads", "leased"]).code() == 0);
    assert_quorum_reads(&mesh, &mut clients, &mut number);
    let mut clients = run_as(&mut mesh, &[(2, new)]);
    leases::until_leased(&mesh, &mut clients, &mut number);
    let mut clients = run_as(&mut mesh, &[(2, &old)]);
    assert_quorum_reads(&mesh, &mut clients, &mut number);
}

#[test]
#[ignore = "needs the released binary: bash .ci/run upgrades"]
fn an_upgraded_mesh_keeps_its_defaults_and_shares_settings_after_finalize() {
    let Some(old) = V0_1_3.binary("upgrade") else { return };
    let mut mesh = Mesh::planned(Plan { kept: true, ..Plan::default() });
    let endpoints = [(); 3].map(|()| Endpoint { port: tcp_port(), space: None });
    (0..3).for_each(|node| launch(&mut mesh, node, &old, &endpoints[node]));
    mesh.settle();
    let add_token = ["token", "add", "app", "--rights", "data", "--deadline", "20s"];
    for (node, endpoint) in endpoints.iter().enumerate() {
        mesh.admin(&add_token).ended(5).says(&["upgrade all nodes"]);
        mesh.cli(&["set", "k", "v"]).done();
        mesh.nodes[node].process = None;
        launch(&mut mesh, node, Path::new(BINARY), endpoint);
        mesh.settle();
    }
    mesh.admin(&add_token).ended(2).says(&["upgrade finalize"]);
    finalize(&mesh);
    let token = mesh.admin(&add_token).done().out;
    mesh.admin(&["namespace", "create", "later"]).done();
    for name in ["default", "later"] {
        assert_eq!(mesh.cli(&["namespace", "show", name, "-o", "json"]).done().json()["value_max"], 1 << 20);
    }
    let lines = [&format!("AUTH {}", token.trim()), "SELECT 1", "GET k"];
    let replies = Client::connect(endpoints[2].port).try_pipeline(&lines).unwrap();
    assert!(replies[0] == "+OK" && replies[2].contains("namespace"), "{replies:?}");
}

/// The command line of an older version uses its own client library against today's nodes, with all features on.
fn serves_the_client_of(release: Release, plan: Plan) {
    let Some(version) = &release.binary("upgrade") else { return };
    let mut mesh = Mesh::start(plan);
    finalize(&mesh);
    let old = |mesh: &Mesh, line: &str| {
        let arguments: Vec<&str> = line.split(' ').chain(["--deadline", "20s"]).collect();
        finish(with_binary(&mesh.command(&mesh.seeds(), &mesh.client, &arguments), version, mesh.home()), LIMIT)
    };
    old(&mesh, "set from-old 1").done();
    assert_eq!(mesh.cli(&["get", "from-old"]).done().out.trim_end(), "1");
    mesh.cli(&["set", "from-new", "2"]).done();
    assert_eq!(old(&mesh, "get from-new").done().out.trim_end(), "2");
    old(&mesh, "set from-new 3 --if-absent").ended(5).says(&["has a value already"]);
    old(&mesh, "touch from-new 1h").done();
    assert_eq!(mesh.cli(&["get", "from-new"]).done().out.trim_end(), "2");
    old(&mesh, "del from-new").done();
    mesh.cli(&["get", "from-new"]).ended(1);
    let bench = "bench --verify --seconds 2 --warmup 0 --keys 500 --writes 50 --in-flight 8 -o json";
    let check = |report: serde_json::Value| {
        assert!(report["errors"] == 0 && report["lost"] == 0 && report["verified"] == 500, "{report}");
    };
    check(old(&mesh, bench).done().json());
    if release != V0_1_0 {
        assert_eq!(old(&mesh, "scan from-").done().out.trim_end(), "from-old");
    }
    mesh.kill(2);
    check(old(&mesh, bench).done().json());
}

#[test]
#[ignore = "needs the released binaries: bash .ci/run upgrades"]
fn the_clients_of_all_released_versions_are_served() {
    [V0_1_0, V0_1_1, V0_1_2, V0_1_3, V0_1_4]
        .into_iter()
        .for_each(|release| serves_the_client_of(release, Plan::default()));
}

/// They compute other owners, so on five nodes they ask nodes that have no copy.
#[test]
#[ignore = "needs the released binaries: bash .ci/run upgrades"]
fn the_clients_of_all_released_versions_are_served_with_slot_placement() {
    for release in [V0_1_0, V0_1_1, V0_1_2, V0_1_3, V0_1_4] {
        let sets = vec!["cluster.placement=slots"];
        serves_the_client_of(release, Plan { nodes: 5, shards: 2, sets, ..Plan::default() });
    }
}

#[test]
#[ignore = "needs the released binaries: bash .ci/run upgrades"]
fn the_node_reports_a_backup_of_0_1_1_that_cannot_hold_a_collection() {
    let Some(version) = &V0_1_1.binary("upgrade") else { return };
    let mesh = Mesh::start(Plan { memory: "256MiB", sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    finalize(&mesh);
    let mut client = Client::connect(port(&mesh.nodes[0]));
    let mut grow = |fields: std::ops::Range<u32>| {
        fields.for_each(|field| assert_eq!(client.ask(&format!("HSET big {field} {}", "x".repeat(50_000))), ":1"));
    };
    let old_backup = |file: &str| {
        let command = mesh.command(&mesh.seeds(), &mesh.admin, &["backup", "default", file]);
        finish(with_binary(&command, version, mesh.home()), LIMIT).done();
    };
    let headers = || {
        let of = |node: &Node| node.status().ok()?["stats"]["old_client_headers"].as_u64();
        mesh.nodes.iter().filter_map(of).sum::<u64>()
    };
    grow(0..100);
    old_backup("whole");
    grow(100..200);
    mesh.admin(&["backup", "default", "today"]).done();
    // Statistics that have one of these touches also have the backups. Each node decides some of them.
    (0..64).for_each(|key| drop(Client::connect(port(&mesh.nodes[0])).ask(&format!("EXPIRE absent{key} 1"))));
    for node in &mesh.nodes {
        wait_until("new statistics", || node.status().is_ok_and(|it| it["stats"]["touches"].as_u64() > Some(0)));
    }
    assert_eq!(headers(), 0, "both backups are whole");
    old_backup("header");
    wait_until("a node to count the header", || headers() > 0);
    let checked = mesh.admin(&["check"]).ended(1).out;
    assert!(checked.contains("a collection above 8 MiB") && checked.contains("repeat the backup"), "{checked}");
    assert!(mesh.nodes.iter().any(|node| node.said().contains("its backup lacks the elements")));
}

/// The data that the first release left in `data_dir`.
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
fn a_data_directory_of_the_first_release_opens_with_all_its_data() {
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
