//! The limit of a node's cgroup changes while it runs. A directory in a mount namespace plays the cgroup.

use super::MIB;
use crate::support::{
    mesh::{Mesh, Plan},
    process::clean,
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};
use std::{io::Write, process::Command};

const IN_CGROUP: [&str; 5] =
    ["--map-root-user", "--mount", "sh", "-c", r#"mount --bind "$0" /sys/fs/cgroup && exec "$@""#];

fn set_cgroup_limit(mesh: &Mesh, mib: u64) {
    // The files of cgroup v2 and v1.
    for file in ["cgroup/memory.max", "cgroup/memory/memory.limit_in_bytes"] {
        std::fs::write(mesh.home().join(file), format!("{}\n", mib * MIB)).unwrap();
    }
}

fn wait_for_limit(mesh: &Mesh, mib: std::ops::Range<u64>) {
    wait_for(LIMIT, &format!("a limit of {mib:?} MiB"), || {
        let stats = mesh.nodes[0].status()?["stats"].clone();
        let [limit, used] = ["memory_limit_bytes", "memory_bytes"].map(|name| stats[name].as_u64().unwrap());
        if mib.contains(&(limit / MIB)) && used <= limit { Ok(()) } else { Err(format!("{used} of {limit} bytes")) }
    });
}

#[test]
fn the_memory_limit_follows_the_cgroup_and_spares_keys_that_cannot_be_evicted() {
    let tables =
        "[[namespace]]\nname = \"db1\"\neviction = \"none\"\n[[namespace]]\nname = \"db2\"\neviction = \"on\"\n";
    let sets = vec!["resp.listen=127.0.0.1:0"];
    let mut mesh = Mesh::planned(Plan { nodes: 1, memory: "25%", sets, tables, ..Plan::default() });
    let cgroup = mesh.home().join("cgroup");
    std::fs::create_dir_all(cgroup.join("memory")).unwrap();
    if !Command::new("unshare").args(IN_CGROUP).arg(&cgroup).arg("true").output().is_ok_and(|it| it.status.success()) {
        // Not by `println!`: a passing test hides its output.
        writeln!(std::io::stderr(), "SKIPPED: a resized cgroup: this user may not use `unshare`").unwrap();
        return;
    }
    set_cgroup_limit(&mesh, 257);
    let (serve, mut command) = (mesh.serve(0), clean("unshare".as_ref(), mesh.home()));
    command.args(IN_CGROUP).arg(&cgroup).arg(serve.get_program()).args(serve.get_args());
    mesh.launch_as(0, command);
    mesh.settle();
    wait_for_limit(&mesh, 64..65);
    let (mut client, value) = (Client::connect(port(&mesh.nodes[0])), "v".repeat(60 << 10));
    let mut write = |database: u8, keys: std::ops::Range<u32>| {
        client.ask_until(&format!("SELECT {database}"), "+OK");
        keys.for_each(|key| _ = client.ask_until(&format!("SET {key} {value}"), "+OK"));
    };
    write(2, 0..700);
    set_cgroup_limit(&mesh, 129);
    wait_for_limit(&mesh, 32..33);

    set_cgroup_limit(&mesh, 513);
    wait_for_limit(&mesh, 128..129);
    // These 70 MiB would not fit the first limit.
    write(1, 0..1200);
    set_cgroup_limit(&mesh, 257);
    wait_for_limit(&mesh, 70..96);
    let is_refused = (0..320).any(|key| client.ask(&format!("SET more-{key} {value}")).starts_with("-OOM"));
    assert!(is_refused, "the node has kept growing");
    (0..1200).for_each(|key| assert_eq!(client.ask(&format!("STRLEN {key}")), ":61440"));
}
