//! Racing Redis clients at all nodes of a mesh with default settings get only replies that one Redis could give.
//!
//! The workloads and the checker are those of the simulator's mix F29. Any anomaly fails the test.

use super::{Cluster, is_long};
use crate::support::{
    command::alone,
    mesh::{Mesh, Plan, tcp_port, udp_block},
    resp::{Client, Reply, words_of},
    wait::{LIMIT, wait_for},
};
use meshwork_core::namespace::{Eviction, Reads};
use meshwork_sim::{
    checkers::linearizability::{Operation, Outcome, judge},
    rng::{Purpose, Stream},
    scenario::{
        self, Mix,
        defaults::{
            NodeFault::{self, Crash, Pause, Restart},
            healing,
            requests::{Form, Request},
            workloads::{Race, Workload},
        },
    },
};
use std::{
    collections::BTreeMap,
    sync::{Condvar, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// The settings that `init` adds to those of `serve`.
const INIT_SETTINGS: [&str; 3] =
    ["cluster.default_reads=leased", "cluster.replace_after=2m", "cluster.remove_after=15m"];
/// Each workload begins a race at this interval.
const RACE_EVERY: Duration = Duration::from_millis(500);
const GAP_MAX_US: u64 = 40_000;

/// The clock of a run, and its end.
struct Pace {
    start: Instant,
    is_over: Mutex<bool>,
    ended: Condvar,
}

impl Pace {
    fn micros(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Lets the clients run for this long. Returns whether the run goes on.
    fn pass(&self, time: Duration) -> bool {
        let is_over = self.is_over.lock().unwrap_or_else(PoisonError::into_inner);
        !*self.ended.wait_timeout_while(is_over, time, |is_over| !*is_over).unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Ends the run, also after a panic.
struct EndOfRun<'a>(&'a Pace);

impl Drop for EndOfRun<'_> {
    fn drop(&mut self) {
        *self.0.is_over.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.0.ended.notify_all();
    }
}

/// A race, by its workload and its number.
type RaceId = (Workload, u32);

fn draw(seed: u64, (workload, number): RaceId, nodes: u16) -> Race {
    let stream = &mut Stream::new(seed, Purpose::Races, u64::from(number) << 8 | workload as u64);
    workload.draw(stream, number.into(), nodes, GAP_MAX_US)
}

/// A client that stays at its node, and repeats no request.
struct NodeClient<'a> {
    node: u16,
    port: u16,
    pace: &'a Pace,
    connection: Option<Client>,
}

impl NodeClient<'_> {
    /// `None`: the node accepts no connection, so nothing was sent.
    fn send(&mut self, request: Request) -> Option<Operation> {
        let mut connection = self.connection.take().or_else(|| Client::try_connect(self.port).ok())?;
        let (text, begun) = (request.to_string(), self.pace.micros());
        let outcome = match connection.try_commands(&text.split("; ").map(words_of).collect::<Vec<_>>()) {
            Ok(mut replies) => {
                self.connection = Some(connection);
                outcome_of(&request, replies.pop().expect("a reply for each line"))
            }
            Err(error) => Outcome::Unknown(error.to_string()),
        };
        Some(Operation { node: self.node, begun, ended: self.pace.micros(), request, outcome })
    }

    /// Takes its steps in each race of a workload, until the run ends.
    fn run(mut self, seed: u64, workload: Workload, nodes: u16) -> Vec<(RaceId, Operation)> {
        let mut operations = Vec::new();
        for number in 0.. {
            // The workloads take turns, so that their bursts do not all meet.
            let begins = RACE_EVERY * number + RACE_EVERY * workload as u32 / Workload::ALL.len() as u32;
            let node = self.node;
            for step in draw(seed, (workload, number), nodes).steps.into_iter().filter(|step| step.client == node) {
                let due = begins + Duration::from_micros(step.at_us);
                if !self.pace.pass(due.saturating_sub(self.pace.start.elapsed())) {
                    return operations;
                }
                let Some(operation) = self.send(step.request) else { continue };
                let is_unknown = operation.is_unknown();
                operations.push(((workload, number), operation));
                // Each such request multiplies the orders to search.
                if is_unknown {
                    break;
                }
            }
        }
        operations
    }
}

/// Only `-UNKNOWN` may have written (known issues: "A command answers `-UNKNOWN`").
fn outcome_of(request: &Request, reply: Reply) -> Outcome {
    match (request.form, reply) {
        (_, Reply::Line(error)) if error.starts_with("-UNKNOWN") => Outcome::Unknown(error),
        (_, Reply::Line(error)) if error.starts_with('-') => Outcome::Refused(error),
        (Form::Mget | Form::Transaction, Reply::Parts(_, parts)) => {
            Outcome::Replies(parts.iter().map(Reply::to_string).collect())
        }
        (_, reply) => Outcome::Replies(vec![reply.to_string(); request.commands.len()]),
    }
}

/// Injects the fault into one node, and waits until the mesh is in sync again.
fn disrupt(cluster: &mut Cluster, fault: NodeFault, node: usize, pace: &Pace) {
    match fault {
        Pause => {
            for millis in [50, 100, 200, 500, 1_000, 2_000] {
                cluster.mesh.nodes[node].process().signal(libc::SIGSTOP);
                pace.pass(Duration::from_millis(millis));
                cluster.mesh.nodes[node].process().signal(libc::SIGCONT);
                pace.pass(Duration::from_millis(900));
            }
        }
        Crash | Restart => {
            let mut process = cluster.mesh.nodes[node].process.take().expect("the node runs");
            process.signal(if fault == Crash { libc::SIGKILL } else { libc::SIGTERM });
            assert_eq!(process.wait(LIMIT).success(), fault == Restart, "{}", process.said());
            pace.pass(Duration::from_secs(2));
            cluster.launch(node);
        }
        NodeFault::None => drop(pace.pass(Duration::from_secs(6))),
        NodeFault::Slow => unreachable!("only the simulator has a slow node"),
    }
    cluster.wait_until_in_sync();
}

/// Runs all workloads through a fault, and reads each race's keys at each node.
fn record(nodes: u16, fault: NodeFault) -> BTreeMap<RaceId, Vec<Operation>> {
    let mesh = Mesh::planned(Plan { nodes: nodes.into(), kept: true, sets: INIT_SETTINGS.into(), ..Plan::default() });
    let mut cluster = Cluster { mesh, network: None, endpoints: Vec::new(), histories: Vec::new() };
    (0..nodes.into()).for_each(|node| cluster.launch(node));
    cluster.mesh.settle();
    cluster.wait_until_in_sync();
    let ports: Vec<u16> = cluster.endpoints.iter().map(|endpoint| endpoint.port).collect();
    ports.iter().for_each(|port| drop(Client::connect(*port).ask_until("INCR probe", ":")));

    // Ports differ between runs.
    let seed = u64::from(ports[0]);
    let pace = &Pace { start: Instant::now(), is_over: Mutex::new(false), ended: Condvar::new() };
    let clients = || (0..).zip(&ports).map(|(node, &port)| NodeClient { node, port, pace, connection: None });
    let mut histories: BTreeMap<RaceId, Vec<Operation>> = BTreeMap::new();
    std::thread::scope(|scope| {
        let end = EndOfRun(pace);
        let start = |workload| clients().map(move |client| scope.spawn(move || client.run(seed, workload, nodes)));
        let threads: Vec<_> = Workload::ALL.into_iter().flat_map(start).collect();
        for node in if is_long() { 0..ports.len() } else { 1..2 } {
            pace.pass(4 * RACE_EVERY);
            disrupt(&mut cluster, fault, node, pace);
        }
        pace.pass(2 * RACE_EVERY);
        drop(end);
        for (race, operation) in threads.into_iter().flat_map(|thread| thread.join().expect("no client panics")) {
            histories.entry(race).or_default().push(operation);
        }
    });
    cluster.wait_until_in_sync();
    for mut client in clients() {
        for (race, history) in &mut histories {
            history.push(wait_for(LIMIT, "a last read", || {
                let read = client.send(draw(seed, *race, nodes).last_read).ok_or("no connection")?;
                if read.replies().is_some() { Ok(read) } else { Err(read.to_string()) }
            }));
        }
    }
    histories
}

fn check(nodes: u16, fault: NodeFault) {
    let histories = record(nodes, fault);
    let findings = |((workload, _), history): (&RaceId, &Vec<Operation>)| {
        Vec::from_iter(judge(history).into_iter().map(|finding| format!("{workload:?}: {finding}")))
    };
    let anomalies: Vec<String> = histories.iter().flat_map(findings).collect();
    let operations = histories.values().flatten();
    let failed = operations.clone().filter(|operation| operation.replies().is_none()).count();
    println!("{} races, {} requests, {failed} failed", histories.len(), operations.count());
    assert!(anomalies.is_empty(), "{}", anomalies.join("\n"));
    for workload in Workload::ALL {
        let mut operations = histories.iter().filter(|((of, _), _)| *of == workload).flat_map(|(_, all)| all);
        let has_written = operations.any(|operation| !operation.request.is_read() && operation.replies().is_some());
        assert!(has_written, "no write of {workload:?} succeeded");
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_healthy_mesh_answers_as_one_redis() {
    check(3, NodeFault::None);
}

/// With five nodes most commands go to a node other than the client's, and fallbacks take sloppy writes.
#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_mesh_answers_as_one_redis_while_a_node_is_killed() {
    check(5, Crash);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_mesh_answers_as_one_redis_while_a_node_pauses() {
    check(3, Pause);
    check(5, Pause);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_mesh_answers_as_one_redis_while_a_node_restarts() {
    check(3, Restart);
}

/// The simulator cannot import the crates that have these defaults, so it repeats some of them.
#[test]
fn the_simulator_and_the_races_have_the_settings_of_init() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (port, redis) = (udp_block(2), tcp_port());
    let init = format!(
        "init --no-start --dir node --advertise 127.0.0.1 --set transport.listen=127.0.0.1:{port} \
         --set node.shards=2 --set http.listen=off --set resp.listen=127.0.0.1:{redis}"
    );
    alone(home.path(), &Vec::from_iter(init.split(' '))).done();
    let init =
        meshwork_node::Config::load(Some(&home.path().join("node/meshwork.toml")), [], &[]).expect("it is valid");
    let mesh = Mesh::planned(Plan { kept: true, ..Plan::default() });
    // This writes the node's file.
    drop(mesh.serve(0));
    let races = meshwork_node::Config::load(Some(&mesh.nodes[0].config), [], &INIT_SETTINGS.map(String::from))
        .expect("it is valid");
    let settings = |config: &meshwork_node::Config| {
        let cluster = (config.cluster.n, config.cluster.partitions, config.cluster.healing);
        (
            cluster,
            config.cluster.default_eviction,
            config.cluster.default_reads,
            config.node.warming_max,
            config.namespaces.len(),
        )
    };
    assert_eq!(settings(&races), settings(&init));

    let simulated = scenario::Plan::of_seed(0, Some(Mix::F29)).config;
    let eviction = if simulated.spaces[0].volatile { Eviction::Volatile } else { Eviction::None };
    let reads = if simulated.has_leases { Reads::Leased } else { Reads::Quorum };
    let warming_max = Duration::from_millis(simulated.warming_max_ms);
    assert_eq!(((simulated.n, simulated.partitions, healing()), eviction, reads, warming_max, 0), settings(&init));
    assert_eq!((simulated.disks, simulated.replace_by_name), (init.node.data_dir.is_some(), init.replaces_by_name()));
}
