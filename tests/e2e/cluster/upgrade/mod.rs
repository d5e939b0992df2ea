//! Two versions in one mesh: today's build and a released one, during a rolling upgrade, a rollback and `finalize`.
//! Rust and Redis clients write and read all the time, and check what they get. Clients of 0.1.4 are served.
//! Older nodes and clients are refused.
//!
//! `bash .ci/run upgrades` builds 0.1.4 from the history and runs the ignored tests, which take minutes.

mod stored_data;

use crate::support::{
    command::finish,
    mesh::{CertFiles, Mesh, Plan, tcp_port},
    process::BINARY,
    raw::{self, RawClient},
    redis_history::{Disruption, Endpoint, History, NAMESPACES, Workload},
    releases::{V0_1_4, with_binary},
    resp::{Client, is_late},
    wait::{LIMIT, run, wait_for, wait_until},
};
use meshwork_client::{Namespace, Profile, Tls};
use meshwork_core::{
    features::FeatureNames,
    id::{NamespaceId, NodeId},
    value::Hlc,
    wire::{Op, ReplyBody, Request, hello::Hello, hello::NodeHello},
};
use meshwork_transport::{Authority, Role};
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
    let commit = if program.binary == Path::new(BINARY) { env!("BUILD_COMMIT") } else { "d3e1740" };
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
        match program.binary == Path::new(BINARY) {
            true if number == order[2] => endpoints.iter().for_each(check_transactions),
            true => check_transactions_beside_an_older_node(&endpoints[number]),
            false => {}
        }
        redis.advance(5);
    }
}

/// A transaction on one key works. One on several keys names the upgrade, and writes nothing.
fn check_transactions_beside_an_older_node(endpoint: &Endpoint) {
    const PUSH: &str = "EVAL `return redis.call('RPUSH', KEYS[1], 'a')` 1 tx:from";
    const LINES: [&str; 6] = [
        "DEL tx:from tx:to",
        PUSH,
        "LMOVE tx:from tx:to LEFT RIGHT",
        "LLEN tx:from",
        "MSET tx:a 1 tx:b 2",
        "MGET tx:a tx:b tx:to",
    ];
    wait_for(LIMIT, "a round without a timeout", || {
        let mut client = Client::connect(endpoint.port);
        let replies: Result<Vec<_>, _> = LINES.iter().map(|line| client.try_pipeline(&[line])).collect();
        let mut replies = replies.map_err(|error| error.to_string())?.concat();
        let refusal = replies.remove(2);
        if !refusal.contains("rolling upgrade") && is_late(&refusal) || replies.iter().any(|reply| is_late(reply)) {
            return Err(format!("{refusal}, {replies:?}"));
        }
        assert!(refusal.starts_with("-UNAVAILABLE") && refusal.contains("rolling upgrade"), "{refusal}");
        assert_eq!(replies[1..], [":1", ":1", "+OK", "[1 2 nil]"]);
        Ok(())
    });
}

/// Scripts, `WATCH` and moves work once all nodes are new.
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
    let all: BTreeSet<String> = FeatureNames::own().iter().map(str::to_owned).collect();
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
fn upgrade(order: [usize; 3]) {
    let Some(binary) = V0_1_4.binary("upgrade") else { return };
    let old = Program { binary: &binary, version: V0_1_4.version };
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
    // The nodes compare the bytes of these settings, and a difference would keep them from getting in sync.
    for settings in [
        "volatile --eviction volatile --reads leased --memory-max 8MiB --readers b,a",
        "cache --eviction on --hit-target 95 --trim-acked true",
    ] {
        mesh.admin(&Vec::from_iter("namespace create".split(' ').chain(settings.split(' ')))).done();
    }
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
        // A failed command shows that the machine has stalled, which is a fault.
        let is_planned = failed == 0;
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
    upgrade([0, 1, 2]);
}

#[test]
#[ignore = "runs for minutes and needs the released binary: bash .ci/run upgrades"]
fn the_order_of_the_nodes_does_not_matter() {
    upgrade([2, 1, 0]);
}

/// The command line of 0.1.4 uses its own client library against today's nodes, with all features on.
fn serves_the_released_client(plan: Plan) {
    let Some(version) = &V0_1_4.binary("upgrade") else { return };
    let mut mesh = Mesh::start(plan);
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
    assert_eq!(old(&mesh, "scan from-").done().out.trim_end(), "from-old");
    mesh.kill(2);
    check(old(&mesh, bench).done().json());
}

#[test]
#[ignore = "needs the released binary: bash .ci/run upgrades"]
fn the_released_client_is_served() {
    serves_the_released_client(Plan::default());
    serves_the_released_client(Plan { nodes: 5, shards: 2, sets: vec!["cluster.placement=slots"], ..Plan::default() });
}

#[test]
fn an_older_node_and_an_older_client_are_refused_with_the_step() {
    let mesh = Mesh::start(Plan { nodes: 1, ..Plan::default() });
    let (address, authority) = (mesh.nodes[0].address, Authority::load(&mesh.pki()).unwrap());
    let of_node = CertFiles::write(&mesh.pki(), "old", &authority.issue(Role::Node, "old", 30).unwrap());
    let features = Vec::from_iter(FeatureNames::own().iter().filter(|it| *it != "self-healing").map(str::to_owned));
    let node = NodeHello {
        node: NodeId(7),
        incarnation: Hlc(u64::MAX >> 1),
        name: "old".to_owned(),
        zone: "z".to_owned(),
        address: "127.0.0.1:9".parse().unwrap(),
        shards: 1,
        version: "0.1.3".to_owned(),
        features: features.into(),
    };
    let hello = Hello { node: Some(node), ..raw::hello(&of_node) }.to_bytes();
    let refusal = run("a refusal", async { RawClient::open_saying(address, &of_node, &hello).await.err() }).unwrap();
    assert!(refusal.contains("first upgrade to 0.1.4, and run `meshwork upgrade finalize`"), "{refusal}");
    mesh.nodes[0].says(&["node old runs a version before 0.1.4"]);

    let (namespace, consistency, options) = (NamespaceId::of("default"), Default::default(), Default::default());
    let get = Request {
        id: 2,
        deadline_ms: 9_000,
        sent: 0,
        consistency,
        namespace,
        key: b"k",
        op: Op::Get,
        vote: None,
        options,
    };
    let frame = run("a reply", async {
        let (mut client, mut frame) = (RawClient::open(address, &mesh.client).await.unwrap(), Default::default());
        get.encode(&mut frame);
        client.send(&frame).await.unwrap();
        client.frame().await.unwrap()
    });
    let reply = raw::reply_in(&frame).unwrap();
    assert!(matches!(reply.body, ReplyBody::Text(text) if text.contains("upgrade it to 0.1.4")), "{reply:?}");
}
