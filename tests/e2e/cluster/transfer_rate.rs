//! `node.transfer_rate` limits the range transfer to a joining node, and SIGHUP changes it during the transfer.

use crate::support::{
    mesh::{Mesh, Plan},
    wait::wait_until,
};
use std::time::Instant;

const MIB: u64 = 1 << 20;

#[test]
fn a_joining_node_keeps_to_its_transfer_rate_until_a_reload_raises_it() {
    let mut mesh =
        Mesh::start(Plan { nodes: 1, memory: "256MiB", sets: vec!["cluster.partitions=8"], ..Plan::default() });
    let load = ["--keys", "2000", "--value-size", "50KiB", "--clients", "1", "--in-flight", "2", "--writes", "0"];
    mesh.cli(&[&["bench", "--seconds", "1", "--warmup", "0"], &load[..]].concat()).done();
    let entries = mesh.nodes[0].status().unwrap()["stats"]["entries"].as_u64().unwrap();
    assert!(entries > 1_800, "only {entries} entries were loaded");

    let late = mesh.add("late");
    let command = mesh.serve(late);
    let config = mesh.nodes[late].config.clone();
    let text = std::fs::read_to_string(&config).unwrap();
    let set_rate = |rate| std::fs::write(&config, text.replace("[node]", &format!("[node]\ntransfer_rate = {rate:?}")));
    set_rate("1MiB").unwrap();
    mesh.launch_as(late, command);
    let node = &mesh.nodes[late];
    let stat = |name: &str| node.status().ok().and_then(|status| status["stats"][name].as_u64());

    // A slow machine only lengthens the measured time. Statistics are up to a second old.
    let mut began = Instant::now();
    wait_until("5 MiB to arrive", || {
        let asked = Instant::now();
        let moved = stat("moved_bytes").unwrap_or(0);
        if moved == 0 && node.status().is_ok_and(|status| status["transition"] == "") {
            began = asked;
        }
        let allowed = (began.elapsed().as_secs() + 4) * MIB;
        assert!(moved <= allowed, "{moved} bytes arrived in {:?}", began.elapsed());
        moved > 5 * MIB
    });

    // At the low rate, the rest would take longer than the wait.
    set_rate("1GiB/s").unwrap();
    node.process().signal(libc::SIGHUP);
    node.says(&["read again", "node.transfer_rate"]);
    wait_until("all entries to arrive", || stat("entries") >= Some(entries));
}
