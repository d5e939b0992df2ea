//! Nodes get the variables and the signals of a StatefulSet's pods. Their keys are only in memory.

use super::Namespace;
use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};
use std::{
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
};

const KEYS: usize = 100;

struct StatefulSet {
    mesh: Mesh,
    namespace: Arc<Namespace>,
    api: SocketAddr,
}

impl StatefulSet {
    /// The pods 0 and 1 share a machine.
    fn start(replicas: u32) -> Self {
        let (namespace, listener) = (Arc::new(Namespace::new()), TcpListener::bind("127.0.0.1:0").unwrap());
        let (api, served) = (listener.local_addr().unwrap(), Arc::downgrade(&namespace));
        std::thread::spawn(move || {
            while let (Ok((tcp, _)), Some(namespace)) = (listener.accept(), served.upgrade()) {
                // A node may end during its request.
                _ = namespace.serve(tcp, true);
            }
        });
        let sets = vec!["resp.listen=127.0.0.1:0", "resp.stop_delay=0s", "cluster.partitions=64"];
        let mesh = Mesh::planned(Plan { nodes: replicas as usize, sets, ..Plan::default() });
        let mut set = Self { mesh, namespace, api };
        set.scale(Some(replicas));
        (0..replicas as usize).for_each(|number| set.launch(number));
        set.mesh.settle();
        let mut client = Client::connect(port(&set.mesh.nodes[0]));
        (0..KEYS).for_each(|key| _ = client.ask_until(&format!("SET key-{key} value"), "+OK"));
        set
    }

    fn scale(&self, replicas: Option<u32>) {
        *self.namespace.replicas.lock().unwrap() = replicas;
    }

    fn launch(&mut self, number: usize) {
        let mut serve = self.mesh.serve(number);
        serve.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env("KUBERNETES_SERVICE_PORT", self.api.port().to_string());
        serve.env("MESHWORK_POD_ACCOUNT", self.namespace.home.path());
        serve.env("MESHWORK_MACHINE", format!("machine-{}", number.max(1)));
        self.mesh.launch_as(number, serve);
    }

    fn delete(&self, pods: &[usize]) {
        pods.iter().for_each(|number| self.mesh.nodes[*number].process().signal(libc::SIGTERM));
    }

    /// Waits until one of `pods` has ended, and returns its number and its log.
    fn next_end(&mut self, pods: &[usize]) -> (usize, String) {
        let number = wait_for(2 * LIMIT, "a pod to end", || {
            let nodes = &mut self.mesh.nodes;
            let ended = pods.iter().find(|at| nodes[**at].process.as_mut().is_some_and(|it| it.ended().is_some()));
            let last_line = |at: &usize| Some(nodes[*at].process.as_ref()?.said().lines().last()?.to_owned());
            ended.copied().ok_or_else(|| pods.iter().filter_map(last_line).collect::<Vec<_>>().join("\n"))
        });
        let mut process = self.mesh.nodes[number].process.take().unwrap();
        assert!(process.wait(LIMIT).success(), "{}", process.said());
        (number, process.said())
    }

    fn assert_has_all_keys(&self) {
        let mut client = Client::connect(port(&self.mesh.nodes[0]));
        (0..KEYS).for_each(|key| _ = client.ask_until(&format!("GET key-{key}"), "value"));
    }
}

impl Drop for StatefulSet {
    fn drop(&mut self) {
        // The server ends at its first connection after the namespace has gone.
        self.namespace = Arc::new(Namespace::new());
        drop(TcpStream::connect(self.api));
    }
}

#[test]
fn a_pod_outlives_its_deletion_while_another_is_down_and_check_names_a_shared_machine() {
    let mut set = StatefulSet::start(3);
    // A node that has just started may not have reported its machine yet.
    let shared = wait_for(LIMIT, "a finding", || {
        let findings = set.mesh.admin(&["check"]).out;
        findings.lines().find(|line| line.contains("run on one machine")).map(str::to_owned).ok_or(findings)
    });
    assert_eq!(["node-0", "node-1", "node-2"].map(|name| shared.contains(name)), [true, true, false], "{shared}");
    set.mesh.kill(0);
    set.delete(&[2]);
    set.mesh.nodes[2].says(&["not safe to stop yet", "node-0"]);
    Client::connect(port(&set.mesh.nodes[1])).ask_until("SET written while-it-waits", "+OK");

    set.scale(None);
    set.delete(&[1]);
    (0..2).for_each(|_| _ = set.next_end(&[1, 2]));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn pods_that_are_deleted_together_restart_in_turn() {
    let mut set = StatefulSet::start(3);
    let mut waiting = vec![0, 1, 2];
    set.delete(&waiting);
    while !waiting.is_empty() {
        let (ended, _) = set.next_end(&waiting);
        waiting.retain(|number| *number != ended);
        set.mesh.see_down(ended);
        set.launch(ended);
    }
    set.mesh.settle();
    set.assert_has_all_keys();

    set.scale(Some(0));
    set.delete(&[0, 1, 2]);
    (0..3).for_each(|_| assert!(!set.next_end(&[0, 1, 2]).1.contains("left the mesh")));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn pods_that_are_scaled_away_hand_over_their_keys() {
    let mut set = StatefulSet::start(5);
    set.scale(Some(2));
    set.delete(&[2, 3, 4]);
    for _ in 0..3 {
        let (_, log) = set.next_end(&[2, 3, 4]);
        assert!(log.contains("left the mesh"), "{log}");
    }
    set.assert_has_all_keys();
}
