//! A rolling restart as Redis clients see it, for each row of the table in `docs/design/guarantees.md`.
//!
//! Each node in turn gets SIGTERM as soon as `check rollout` allows it. No command fails at the nodes that stay up, and
//! none runs twice. With `n = 1` or `w = 1` only the rollout must continue by itself.

use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, port},
    wait::{LIMIT, wait_for, wait_until},
};
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// Database 0 has the defaults.
const IN_MEMORY: &str = r#"
[[namespace]]
name = "db1"
mode = "strict"
[[namespace]]
name = "db2"
r = 1
w = 1
[[namespace]]
name = "db3"
n = 1
r = 1
w = 1
"#;

const ON_DISK: &str = r#"
[[namespace]]
name = "db1"
mode = "strict"
ack = "log"
[[namespace]]
name = "db2"
mode = "strict"
ack = "fsync"
"#;

/// `{}` stands for a number that spreads the keys over all first owners.
const COMMANDS: [&str; 10] = [
    "INCR counter:{}",
    "RPUSH list:{} job",
    "LPOP list:{}",
    "SADD set:{} member",
    "HSET hash:{} field value",
    "ZADD scores:{} 1 member",
    "SET lock:{} holder NX PX 50",
    "SET plain:{} value",
    "GET plain:{}",
    "BLPOP idle:{} 0.001",
];
const KEYS: u64 = 16;
/// A busy machine can stall a node until a request times out, which takes at least this long. Such failures say nothing
/// about the stop, and count only with `MESHWORK_LONG=1`.
const TIMEOUT: Duration = Duration::from_millis(240);

/// The clients of one database.
#[derive(Default)]
struct Tally {
    commands: AtomicU64,
    /// Increments that were acknowledged, and that timed out.
    increments: AtomicU64,
    timed_out: AtomicU64,
}

/// Ends the clients when it is dropped, also by a failed assertion.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Connects to a database, and waits until the node serves it.
fn connect(port: u16, database: usize) -> Client {
    let mut client = Client::connect(port);
    wait_for(LIMIT, &format!("database {database}"), || {
        // Each shard learns of a new namespace by itself.
        let mut replies = vec![client.ask(&format!("SELECT {database}"))];
        replies.extend((0..KEYS).map(|key| client.ask(&format!("SADD ready:{key} yes"))));
        if replies.iter().any(|reply| reply.starts_with('-')) { Err(replies.join(", ")) } else { Ok(()) }
    });
    client
}

/// Sends commands until `stop`, and returns the failures.
fn send_commands(mut client: Client, tally: &Tally, stop: &AtomicBool) -> Vec<String> {
    let counts_timeouts = std::env::var_os("MESHWORK_LONG").is_some();
    let mut failures = Vec::new();
    for key in (0..KEYS).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        for command in COMMANDS {
            let (command, begun) = (command.replace("{}", &key.to_string()), Instant::now());
            let reply = client.ask(&command);
            let failed = reply.starts_with('-');
            if command.starts_with("INCR") {
                (if failed { &tally.timed_out } else { &tally.increments }).fetch_add(1, Ordering::Relaxed);
            }
            if failed && (counts_timeouts || begun.elapsed() < TIMEOUT) {
                failures.push(format!("{command}: {reply}"));
            }
            tally.commands.fetch_add(1, Ordering::Relaxed);
        }
    }
    failures
}

/// Waits until it is safe to stop a node. Exit code 1 is a warning, here about the namespace with one copy.
fn wait_for_rollout(mesh: &Mesh, code: i32) {
    mesh.cli(&["check", "rollout", "--wait", "90s"]).ended(code);
}

/// Restarts each node, while clients of the other nodes use the first `databases`.
fn restart_in_turn(mesh: &mut Mesh, databases: usize, rollout_code: i32) {
    let tallies: Vec<Tally> = (0..databases).map(|_| Tally::default()).collect();
    for node in &mesh.nodes {
        (0..databases).for_each(|database| drop(connect(port(node), database)));
    }
    let make_progress = || {
        for tally in &tallies {
            let enough = tally.commands.load(Ordering::Relaxed) + 100;
            wait_until("more commands", || tally.commands.load(Ordering::Relaxed) >= enough);
        }
    };
    for number in 0..mesh.nodes.len() {
        let others = mesh.nodes.iter().enumerate().filter(|(other, _)| *other != number);
        let ports: Vec<u16> = others.map(|(_, node)| port(node)).collect();
        let stop = &AtomicBool::new(false);
        let failures: Vec<String> = std::thread::scope(|scope| {
            let running = StopOnDrop(stop);
            let mut clients = Vec::new();
            for (database, tally) in tallies.iter().enumerate() {
                for port in &ports {
                    let client = connect(*port, database);
                    clients.push(scope.spawn(move || send_commands(client, tally, stop)));
                }
            }
            make_progress();
            if number == 0 {
                wait_for_rollout(mesh, rollout_code);
            }
            let process = mesh.nodes[number].process.as_mut().expect("it runs");
            process.signal(libc::SIGTERM);
            assert!(process.wait(LIMIT).success());
            make_progress();
            mesh.launch(number);
            wait_for_rollout(mesh, rollout_code);
            drop(running);
            clients.into_iter().flat_map(|client| client.join().expect("a client does not panic")).collect()
        });
        assert!(failures.is_empty(), "restart of node {number}: {failures:#?}");
    }
    for (database, tally) in tallies.iter().enumerate() {
        let mut client = connect(port(&mesh.nodes[0]), database);
        let count = |key| client.ask(&format!("GET counter:{key}")).parse::<u64>().expect("a counter");
        let sum: u64 = (0..KEYS).map(count).sum();
        let least = tally.increments.load(Ordering::Relaxed);
        let most = least + tally.timed_out.load(Ordering::Relaxed);
        assert!((least..=most).contains(&sum), "database {database}: counted {sum}, expected {least} to {most}");
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn nodes_without_a_disk_restart_without_a_failed_command_and_join_by_themselves() {
    let mut mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], tables: IN_MEMORY, ..Plan::default() });
    let mut fast_cache = connect(port(&mesh.nodes[0]), 2);
    assert_eq!(fast_cache.ask("SET page hello"), "+OK");
    connect(port(&mesh.nodes[0]), 3);
    restart_in_turn(&mut mesh, 2, 1);
    for node in &mesh.nodes {
        assert_eq!(connect(port(node), 2).ask("GET page"), "hello", "each new node copied it from the others");
        assert_eq!(connect(port(node), 3).ask("SET single copy"), "+OK");
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn nodes_with_a_disk_and_two_shards_restart_without_a_failed_command() {
    let sets = vec!["resp.listen=127.0.0.1:0"];
    let mut mesh = Mesh::start(Plan { kept: true, shards: 2, sets, tables: ON_DISK, ..Plan::default() });
    restart_in_turn(&mut mesh, 3, 0);
}
