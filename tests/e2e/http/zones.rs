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
    // A port avoids a near node that answers slowly, which happens on a busy machine. So one round must be good.
    let mut before = vec![0; 4];
    wait_for(2 * LIMIT, "a round of reads that stays in the zone", || {
        // Each key has an owner in each zone, and node 0 owns half of them.
        for key in 0..KEYS {
            wait_until("a read by Redis", || redis.ask(&format!("GET {key}")) == "nil");
            let path = format!("/v1/ns/db1/keys/{key}");
            let is_missing = || http::get(mesh.nodes[0].http, &path).is_ok_and(|(status, _)| status == 404);
            wait_until("a read by HTTP", is_missing);
        }
        let gets = wait_for(LIMIT, "the nodes to count the reads", || {
            let gets = mesh.nodes.iter().map(|node| Ok(node.status()?["stats"]["gets"].as_u64().unwrap_or(0)));
            let gets = gets.collect::<Result<Vec<u64>, String>>()?;
            let is_counted = gets.iter().sum::<u64>() >= before.iter().sum::<u64>() + 2 * KEYS;
            if is_counted { Ok(gets) } else { Err(format!("{gets:?}")) }
        });
        let far = gets[2] + gets[3] - before[2] - before[3];
        before = gets;
        // Without zones each port sends a quarter of its reads there, in every round.
        if far < KEYS / 8 { Ok(()) } else { Err(format!("{far} reads in the far zone")) }
    });
}
