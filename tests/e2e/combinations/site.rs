//! One mesh of a run, with the clients that live as long as it does.

use super::{
    conditions::{Setup, VALUE_MAX},
    connections::{Connections, Ports},
    readers::redis::ClusterClient,
    shape::{COPIES, Shape},
};
use crate::support::{
    command::CommandOutput,
    mesh::{Mesh, Plan, tcp_port},
    process::BINARY,
    relay::Relay,
    resp::Client,
    wait::{LIMIT, run, wait_for},
};
use meshwork_admin::monitor::explain::explain;
use meshwork_client::{Profile, ReplicaCopy, Tls};
use std::{path::PathBuf, process::Command, sync::Arc, time::Duration};

/// The namespace of all keys. It is database 0.
pub(super) const NAMESPACE: &str = "data";
/// The key file of an encrypted mesh, in its directory.
pub(super) const KEY_FILE: &str = "keys";
/// The process of a node with a `data_dir` takes this share of `memory.limit`, and so many bytes more (sizing.md).
const RESIDENT_PERCENT: u64 = 115;
const HEADROOM_BYTES: u64 = (32 + 128) << 20;

pub(super) struct Site {
    pub(super) setup: Setup,
    pub(super) shape: Shape,
    pub(super) ports: Ports,
    pub(super) rust_client: meshwork_client::Mesh,
    pub(super) cluster_client: ClusterClient,
    pub(super) inspector: Inspector,
    pub(super) mesh: Mesh,
    /// The Redis port of each node, by its number. It stays the same over restarts.
    redis_ports: Vec<u16>,
}

impl Site {
    /// Starts a mesh with all features on. The quorums of its namespace are majorities.
    pub(super) fn start(setup: &Setup, shape: Shape) -> Self {
        let (nodes, copies) = (shape.nodes, shape.nodes.min(COPIES));
        let (ack, quorum) = (if setup.is_durable { "log" } else { "mem" }, copies / 2 + 1);
        let eviction = setup.eviction();
        let mode = if setup.is_strict { "strict" } else { "sloppy" };
        let reads = if shape.has_leased_reads { "reads = \"leased\"\n" } else { "" };
        let tables = format!(
            "[[namespace]]\nname = {NAMESPACE:?}\nn = {copies}\nr = {quorum}\nw = {quorum}\nmode = {mode:?}\n\
             ack = {ack:?}\neviction = {eviction:?}\nvalue_max = {VALUE_MAX}\n{reads}"
        );
        let mut sets = vec!["cluster.partitions=32", "resp.stop_delay=0s", "node.transfer_rate=1GiB"];
        sets.push(format!("resp.databases={NAMESPACE}").leak());
        sets.push(if setup.divides_slots { "resp.cluster_mode=redirect" } else { "resp.cluster_mode=emulated" });
        sets.extend(shape.has_slot_placement.then_some("cluster.placement=slots"));
        sets.extend(setup.is_encrypted.then(|| &*format!("encryption.keys={KEY_FILE}").leak()));
        let named = std::env::var_os(super::SERVER_VARIABLE).unwrap_or_else(|| BINARY.into());
        let binary = std::fs::canonicalize(&named).unwrap_or_else(|error| panic!("the server {named:?}: {error}"));
        let (memory, tables) = (format!("{}MiB", setup.memory_bytes() >> 20).leak(), tables.leak());
        let (shards, relayed) = (setup.shards, shape.is_drawn);
        let plan = Plan { nodes, shards, memory, kept: true, sets, tables, relayed, network: None, binary };
        let mesh = Mesh::planned(plan);
        mesh.relay.iter().for_each(|relay| relay.pass_clients());
        mesh.admin(&["key", "add", KEY_FILE]).done();
        let ports = Ports::default();
        let mut site = Self {
            setup: setup.clone(),
            shape,
            rust_client: client_of(&mesh, Duration::from_secs(10)),
            cluster_client: ClusterClient::new(ports.clone()),
            inspector: Inspector(client_of(&mesh, Duration::from_secs(1))),
            redis_ports: (0..nodes).map(|_| tcp_port()).collect(),
            ports,
            mesh,
        };
        let all = Vec::from_iter(0..nodes);
        site.start_nodes(&all);
        site.await_clients(&all);
        site.cluster_client.read_slots();
        site
    }

    /// Adds a node that is not started, and returns its number.
    pub(super) fn add_node(&mut self) -> usize {
        self.redis_ports.push(tcp_port());
        self.mesh.add(&format!("node-{}", self.mesh.nodes.len()))
    }

    /// `meshwork serve` for a node, without the settings of the tier.
    pub(super) fn serve_without_tier(&self, node: usize) -> Command {
        let mut command = self.mesh.serve(node);
        command.args(["--set", &format!("resp.listen=127.0.0.1:{}", self.redis_ports[node])]);
        command.args(["--set", &format!("node.zone={}", self.shape.zone_of(node))]);
        command.args(["--set", &format!("node.shards={}", self.shape.shards_of(node, &self.setup))]);
        command
    }

    /// Starts nodes, and waits until the mesh is in sync and clients can use them.
    pub(super) fn launch(&mut self, nodes: &[usize]) {
        self.start_nodes(nodes);
        self.await_clients(nodes);
    }

    fn start_nodes(&mut self, nodes: &[usize]) {
        for node in nodes {
            let mut command = self.serve_without_tier(*node);
            if self.setup.has_tier {
                // The ring does not wrap in a run, and the budget does not end.
                let size = format!("tier.size={}MiB", 6 * (self.setup.memory_bytes() >> 20));
                command.args(["--set", &size, "--set", "tier.write_per_day=100GiB"]);
            }
            self.mesh.launch_as(*node, command);
        }
        self.wait_until_in_sync();
    }

    fn await_clients(&self, nodes: &[usize]) {
        for node in nodes {
            Client::connect(self.redis_ports[*node]).ask_until("DEL probe:a probe:b", ":0");
            self.ports.set(self.redis_ports[*node], true);
        }
    }

    /// Sends a signal to nodes, and waits for their end.
    pub(super) fn stop(&mut self, nodes: &[usize], signal: i32) {
        for node in nodes {
            self.mesh.nodes[*node].process().signal(signal);
            self.ports.set(self.redis_ports[*node], false);
        }
        for node in nodes {
            self.mesh.nodes[*node].process.take().expect("it ran").wait(LIMIT);
        }
    }

    /// Waits until no partition moves, and `check rollout` says that all copies are in sync.
    pub(super) fn wait_until_in_sync(&mut self) {
        wait_for(3 * LIMIT, "the mesh to be in sync", || {
            self.mesh.settle();
            for node in self.running() {
                let status = self.mesh.nodes[node].status()?;
                if status["transition"] != "" || status["stats"]["partitions_warming"] != 0 {
                    return Err(status.to_string());
                }
            }
            // With fewer than three nodes it never allows a stop.
            let check = (self.running().len() >= 3).then(|| self.admin("check rollout --wait 10s"));
            check.filter(|check| !(0..=1).contains(&check.code())).map_or(Ok(()), |check| Err(check.out))
        });
    }

    /// Waits until a statistic of each node passes a test.
    pub(super) fn wait_for_stat(&self, name: &str, test: impl Fn(u64) -> bool) {
        for node in self.running() {
            wait_for(LIMIT, &format!("the expected {name} at node-{node}"), || {
                let value = self.mesh.nodes[node].status()?["stats"][name].take();
                if value.as_u64().is_some_and(&test) { Ok(()) } else { Err(value.to_string()) }
            });
        }
    }

    /// No node has ever had more resident memory than the manual says.
    pub(super) fn assert_resident_memory_is_bounded(&self) {
        let bound = self.setup.memory_bytes() as u64 * RESIDENT_PERCENT / 100 + HEADROOM_BYTES;
        for node in self.running() {
            let peak = self.mesh.nodes[node].process().status("VmHWM") << 10;
            assert!(peak <= bound, "node-{node} has had {} MiB resident, above {}", peak >> 20, bound >> 20);
        }
    }

    /// The values that the running nodes have evicted because their disk was behind. No other cause fits the setup.
    pub(super) fn skipped_demotions(&self) -> usize {
        let [skipped] = self.totals(["tier_demotions_skipped"]);
        usize::try_from(skipped).expect("a small count")
    }

    /// The sums of these statistics over the nodes that answer.
    pub(super) fn totals<const N: usize>(&self, names: [&str; N]) -> [u64; N] {
        let all: Vec<_> = self.running().into_iter().filter_map(|node| self.mesh.nodes[node].status().ok()).collect();
        names.map(|name| all.iter().filter_map(|status| status["stats"][name].as_u64()).sum())
    }

    /// The network between the nodes of a drawn shape.
    pub(super) fn relay(&self) -> Arc<Relay> {
        self.mesh.relay.clone().expect("the shape is drawn")
    }

    /// The numbers of the nodes that run.
    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.mesh.nodes.len()).filter(|node| self.mesh.nodes[*node].process.is_some()).collect()
    }

    /// The addresses of the nodes that run.
    pub(super) fn seeds(&self) -> String {
        self.running().iter().map(|node| self.mesh.nodes[*node].address.to_string()).collect::<Vec<_>>().join(",")
    }

    pub(super) fn redis_port(&self, node: usize) -> u16 {
        self.redis_ports[node]
    }

    pub(super) fn data_dir(&self, node: usize) -> PathBuf {
        self.mesh.home().join(format!("data-node-{node}"))
    }

    pub(super) fn connections(&self) -> Connections {
        Connections::new(self.ports.clone())
    }

    /// An operator's command, whose words `line` separates by spaces. Its deadline suits a busy machine.
    pub(super) fn command(&self, line: &str) -> Command {
        self.mesh.command(
            &self.seeds(),
            &self.mesh.admin,
            &line.split(' ').chain(["--deadline", "20s"]).collect::<Vec<_>>(),
        )
    }

    /// Runs an operator's command.
    pub(super) fn admin(&self, line: &str) -> CommandOutput {
        crate::support::command::finish(self.command(line), 3 * LIMIT)
    }
}

fn client_of(mesh: &Mesh, deadline: Duration) -> meshwork_client::Mesh {
    let profile = Profile::default().deadline(deadline).attempt(deadline / 3, deadline / 3);
    let builder = meshwork_client::Mesh::builder().seeds(mesh.seeds().split(',')).profile(profile);
    let builder = builder.tls(Tls::files(&mesh.client.ca, &mesh.client.cert, &mesh.client.key));
    run("a client", async { builder.connect_lazy() }).expect("our own certificate")
}

/// Looks at the copies of keys, as `meshwork explain` does. That loads no cold value.
#[derive(Clone)]
pub(super) struct Inspector(meshwork_client::Mesh);

/// The copies of a key at the owners that have answered.
pub(super) struct Copies {
    /// The owners that have the value only on disk.
    pub(super) cold: usize,
    /// The size of the largest copy.
    pub(super) bytes: u64,
    /// An owner has evicted the value, and no majority has it.
    pub(super) is_evicted: bool,
}

impl Inspector {
    /// What `meshwork explain` says of a key, for the report of a failure.
    pub(super) fn describe(&self, key: &str) -> String {
        let report = run("explain", explain(&self.0, NAMESPACE, key.as_bytes()));
        report.map_or_else(|error| error.to_string(), |report| report.verdict.join(" "))
    }

    /// See `Copies::is_evicted`.
    pub(super) fn is_evicted(&self, key: &str) -> bool {
        self.copies(key).is_some_and(|copies| copies.is_evicted)
    }

    /// `None`: no node has answered.
    pub(super) fn copies(&self, key: &str) -> Option<Copies> {
        let report = run("explain", explain(&self.0, NAMESPACE, key.as_bytes())).ok()?;
        let copies: Vec<_> = report.copies.iter().filter(|copy| copy.owner).filter_map(|it| it.copy.as_ref()).collect();
        let count = |held| copies.iter().filter(|copy| copy.held == held).count();
        Some(Copies {
            cold: report.verdict.iter().filter(|line| line.contains("has the value in its SSD tier")).count(),
            bytes: copies.iter().map(|copy| copy.value_bytes).max()?,
            is_evicted: count(ReplicaCopy::Ghost) > 0 && 2 * count(ReplicaCopy::Value) <= report.place.owners.len(),
        })
    }
}
