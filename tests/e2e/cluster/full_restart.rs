//! After all nodes have stopped, a majority with its disks serves without the missing node.

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    wait::{wait_until, watch_until},
};

#[test]
fn two_of_three_nodes_become_ready_and_stay_so_when_the_third_returns() {
    let tables = "[[namespace]]\nname = \"log\"\nack = \"log\"\n";
    let mut mesh = Mesh::start(Plan { kept: true, tables, ..Plan::default() });
    let write = ["set", "-n", "log", "greeting", "hello", "--consistency", "r=1,w=3,strict"];
    wait_until("all nodes to store the key", || mesh.cli(&write).code() == 0);
    (0..3).for_each(|node| mesh.kill(node));
    (0..2).for_each(|node| mesh.launch(node));
    let is_ready = |mesh: &Mesh, node: usize| http::get(mesh.nodes[node].http, "/readyz").is_ok_and(|it| it.0 == 200);
    wait_until("two nodes to be ready", || is_ready(&mesh, 0) && is_ready(&mesh, 1));
    wait_until("a scan of the two nodes", || mesh.cli_at(0, &["scan", "-n", "log"]).out.contains("greeting"));
    assert_ne!(mesh.admin(&["check", "rollout"]).code(), 0, "it is not safe to stop another node");
    mesh.launch(2);
    watch_until("the third node to be ready", || {
        assert!(is_ready(&mesh, 0) && is_ready(&mesh, 1));
        is_ready(&mesh, 2)
    });
}
