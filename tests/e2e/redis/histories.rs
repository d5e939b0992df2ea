//! The promises of docs/design/guarantees.md as Redis clients see them, while nodes restart, join and lose packets.
//! `races` judges every reply while one node dies or pauses.
//!
//! Each disruption has a workload with keys of its own. Its history is judged when the mesh is in sync again, and once
//! more at the end of the test, because a wrong value may need a repair to spread. `MESHWORK_LONG=1` disrupts each node
//! in turn, and for longer. Network faults need root, `ip` and `nft`; without them their test is skipped.

mod races;

use crate::support::{
    mesh::{Mesh, Plan, tcp_port},
    netns::Network,
    redis_history::{Disruption, Endpoint, History, NAMESPACES, Workload},
    wait::{LIMIT, wait_for},
};
use std::{
    io::Write,
    sync::Arc,
    time::{Duration, Instant},
};

/// A command that fails after this time has met a timeout. A mutation begins with a read, which has the shorter one.
const TIMEOUT_MIN: Duration = meshwork_core::limits::READ_TIMEOUT;
const ROUNDS_MAX: usize = 4;

fn is_long() -> bool {
    std::env::var("MESHWORK_LONG").is_ok_and(|value| value == "1")
}

/// A mesh without disks, the Redis ports of its nodes, and the histories so far.
struct Cluster {
    mesh: Mesh,
    network: Option<Arc<Network>>,
    endpoints: Vec<Endpoint>,
    histories: Vec<(History, Disruption)>,
}

impl Cluster {
    fn start(nodes: usize, network: Option<Arc<Network>>) -> Self {
        let mesh = Mesh::planned(Plan { nodes, tables: NAMESPACES, network: network.clone(), ..Plan::default() });
        let mut cluster = Self { mesh, network, endpoints: Vec::new(), histories: Vec::new() };
        (0..nodes).for_each(|node| cluster.launch(node));
        cluster.mesh.settle();
        cluster.wait_until_in_sync();
        cluster.endpoints.iter().for_each(Endpoint::wait_until_serving);
        cluster
    }

    /// Starts a node. It keeps its Redis port after a restart.
    fn launch(&mut self, node: usize) {
        if node == self.endpoints.len() {
            let space = self.network.as_ref().map(|network| network.space(node));
            self.endpoints.push(Endpoint { port: tcp_port(), space });
        }
        let mut command = self.mesh.serve(node);
        command.args(["--set", &format!("resp.listen=127.0.0.1:{}", self.endpoints[node].port)]);
        self.mesh.launch_as(node, command);
    }

    /// Waits as an operator does before the next node may stop. Exit code 1 means "safe, with a warning".
    fn wait_until_in_sync(&mut self) {
        wait_for(3 * LIMIT, "all nodes to be in sync", || {
            let checked = self.mesh.cli(&["check", "rollout", "--wait", "30s"]);
            if (0..=1).contains(&checked.code()) { Ok(()) } else { Err(format!("{checked:?}")) }
        });
        self.mesh.settle();
    }

    /// The nodes that a fault hits, one after another.
    fn victims(&self) -> std::ops::Range<usize> {
        let nodes = self.endpoints.len();
        if is_long() { 0..nodes } else { nodes - 1..nodes }
    }

    /// Runs `disrupt` under a new workload, until the mesh is in sync again.
    fn record(&mut self, name: &str, disrupt: impl FnOnce(&mut Self, &mut Workload)) -> History {
        let mut workload = Workload::start(&format!("{name}-{}", self.histories.len()), &self.endpoints);
        disrupt(self, &mut workload);
        self.wait_until_in_sync();
        workload.advance(3);
        let history = workload.finish();
        println!("{name}: {} commands, {} failed at nodes that were up", history.len(), history.failures().len());
        self.wait_until_in_sync();
        history
    }

    fn verify(&mut self, history: History, disruption: Disruption) {
        history.verify(&self.endpoints, disruption);
        self.histories.push((history, disruption));
    }

    /// Injects a fault. Commands may fail.
    fn fault(&mut self, name: &str, inject: impl FnOnce(&mut Self, &mut Workload)) {
        let history = self.record(name, inject);
        self.verify(history, Disruption::Fault);
    }

    /// Does planned work. No command may fail at a node that is up.
    ///
    /// A busy machine can pause any node, which is a fault. So a round with a timeout is judged as one, and repeated.
    fn planned(&mut self, name: &str, work: impl Fn(&mut Self, &mut Workload)) {
        for round in 1..=ROUNDS_MAX {
            let history = self.record(name, &work);
            let failures = history.failures();
            if round < ROUNDS_MAX && failures.iter().any(|(took, _)| *took >= TIMEOUT_MIN) {
                self.verify(history, Disruption::Fault);
                continue;
            }
            let first: Vec<_> = failures.iter().map(|(_, failure)| failure).take(10).collect();
            assert!(first.is_empty(), "{name}: {} commands failed at nodes that were up: {first:#?}", failures.len());
            return self.verify(history, Disruption::Planned);
        }
    }

    fn verify_again(&self) {
        self.histories.iter().for_each(|(history, disruption)| history.verify(&self.endpoints, *disruption));
    }
}

/// Lets a fault last for so many steps of the clients. A step takes a fifth of a second or more.
fn hold(workload: &Workload, steps: u64) {
    workload.advance(if is_long() { 4 * steps } else { steps });
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_rolling_restart_and_a_join_fail_no_command_and_undo_no_write() {
    let mut cluster = Cluster::start(3, None);
    for _ in 0..if is_long() { 4 } else { 1 } {
        cluster.planned("rolling-restart", |cluster, workload| {
            for node in 0..3 {
                let mut process = cluster.mesh.nodes[node].process.take().expect("the node runs");
                let stopped = workload.with_burst(|| {
                    let stopped = Instant::now();
                    process.signal(libc::SIGTERM);
                    assert!(process.wait(LIMIT).success(), "{}", process.said());
                    stopped
                });
                hold(workload, 2);
                cluster.launch(node);
                cluster.endpoints[node].wait_until_serving();
                cluster.wait_until_in_sync();
                workload.note_downtime(node, stopped);
            }
        });
    }
    cluster.planned("join", |cluster, workload| {
        workload.advance(3);
        let name = format!("node-{}", cluster.endpoints.len());
        let node = cluster.mesh.add(&name);
        cluster.launch(node);
        cluster.mesh.nodes[0].wait_for_health(&name, "alive");
        cluster.endpoints[node].wait_until_serving();
        workload.add_node(&cluster.endpoints[node]);
    });
    cluster.verify_again();
}

#[test]
fn a_partition_or_one_way_loss_undoes_no_write() {
    let network = match Network::new(3) {
        Ok(network) => Arc::new(network),
        // Passing tests hide the output of `eprintln!`.
        Err(missing) => return writeln!(std::io::stderr(), "SKIPPED: network: {missing}").expect("stderr is open"),
    };
    network.clients().within(|| {
        let mut cluster = Cluster::start(3, Some(Arc::clone(&network)));
        for node in cluster.victims() {
            cluster.fault("partition", |cluster, workload| {
                workload.with_burst(|| network.isolate(node));
                cluster.mesh.see_down(node);
                hold(workload, 20);
                network.heal();
            });
            // The node applies requests, and its replies are lost.
            cluster.fault("one-way-loss", |_, workload| {
                let others = (0..3).filter(|other| *other != node);
                workload.with_burst(|| others.for_each(|other| network.cut(node, other)));
                hold(workload, 5);
                network.heal();
            });
        }
        assert!(network.lost() > 0, "no packet was dropped");
        cluster.verify_again();
    });
}
