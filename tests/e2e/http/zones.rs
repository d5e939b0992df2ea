//! The Redis port and the HTTP API read from owners in their node's zone.

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    resp::{self, Client},
    wait::{LIMIT, wait_for, wait_until},
};

const KEYS: u64 = 200;

#[test]
fn reads_stay_in_the_zone_of_the_node_that_was_asked() {
    let sets = vec!["cluster.n=2", "resp.listen=127.0.0.1:0", "http.open=data"];
    let tables = "[[namespace]]\nname = \"db1\"\nn = 2\nr = 1\nw = 1\n";
    let mut mesh = Mesh::planned(Plan { nodes: 4, sets, tables, ..Plan::default() });
    for (number, zone) in ["near", "near", "far", "far"].into_iter().enumerate() {
        let mut serve = mesh.serve(number);
        serve.arg("--set").arg(format!("node.zone={zone}"));
        mesh.launch_as(number, serve);
    }
    mesh.settle();
    for node in &mesh.nodes {
        wait_until("the namespace", || http::get(node.http, "/v1/ns/db1/keys").is_ok_and(|(status, _)| status == 200));
    }
    let mut redis = Client::connect(resp::port(&mesh.nodes[0]));
    assert_eq!(redis.ask("SELECT 1"), "+OK");
    // Each key has an owner in each zone, and node 0 owns half of them.
    for key in 0..KEYS {
        wait_until("a read by Redis", || redis.ask(&format!("GET {key}")) == "nil");
        let path = format!("/v1/ns/db1/keys/{key}");
        wait_until("a read by HTTP", || http::get(mesh.nodes[0].http, &path).is_ok_and(|(status, _)| status == 404));
    }
    let gets = wait_for(LIMIT, "the nodes to count the reads", || {
        let gets = mesh.nodes.iter().map(|node| Ok(node.status()?["stats"]["gets"].as_u64().unwrap_or(0)));
        let gets = gets.collect::<Result<Vec<u64>, String>>()?;
        if gets.iter().sum::<u64>() >= 2 * KEYS { Ok(gets) } else { Err(format!("{gets:?}")) }
    });
    // Without zones each port sends a quarter of its reads there. On a busy machine a few retries go there.
    assert!(gets[2] + gets[3] < KEYS / 8, "{gets:?}");
}
