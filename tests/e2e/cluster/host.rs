//! Nodes work under the conditions of a Mac: no `/proc`, and a low limit on open files.

use crate::support::{
    command::finish,
    mesh::{Mesh, Plan},
    process::{BINARY, clean},
    wait::LIMIT,
};
use std::{io::Write, process::Command};

/// Runs the rest of the command line on a host called `laptop`, with an empty `/proc`.
const WITHOUT_PROC: [&str; 6] = [
    "--mount",
    "--uts",
    "sh",
    "-c",
    "echo laptop >/proc/sys/kernel/hostname && mount -t tmpfs tmpfs /proc && exec \"$@\"",
    "sh",
];

#[test]
fn a_node_finds_its_host_name_and_memory_without_proc() {
    if !Command::new("unshare").args(WITHOUT_PROC).arg("true").output().is_ok_and(|probe| probe.status.success()) {
        // Not by `println!`: a passing test hides its output.
        writeln!(std::io::stderr(), "SKIPPED: host without /proc: this user may not use `unshare`").unwrap();
        return;
    }
    let mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    let config = |arguments: &[&str]| {
        let mut command = clean("unshare".as_ref(), mesh.home());
        command.args(WITHOUT_PROC).args([BINARY, "config"]).args(arguments).arg("--set=cluster.name=e2e");
        for (key, path) in [("ca", &mesh.node.ca), ("cert", &mesh.node.cert), ("key", &mesh.node.key)] {
            command.arg(format!("--set=tls.{key}={}", path.display()));
        }
        finish(command, LIMIT)
    };
    let settings = config(&["show", "-o", "json"]).done().json();
    let name = settings.as_array().unwrap().iter().find(|setting| setting["name"] == "node.name").unwrap();
    assert_eq!(name["value"], "\"laptop\"");

    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap();
    let ram_kib: u64 = meminfo.split_whitespace().nth(1).unwrap().parse().unwrap();
    let checked = config(&["check", "--set=memory.limit=1000TiB"]).ended(2);
    let said = checked.out + &checked.err;
    let found = said.split("more than the ").nth(1).and_then(|rest| rest.split_once("MiB")?.0.parse::<u64>().ok());
    // In an LXC container `/proc/meminfo` shows less than the host has.
    assert!(found.is_some_and(|mib| mib >= ram_kib >> 10), "{said}");
}

#[test]
fn dev_raises_a_low_limit_on_open_files() {
    let home = tempfile::tempdir().unwrap();
    // The command inherits the limit of `dev`.
    let script = "ulimit -Sn 256 && ulimit -Hn 1000 && exec \"$0\" dev --nodes 1 --memory 32MiB -- sh -c 'ulimit -Sn'";
    let mut command = clean("sh".as_ref(), home.path());
    command.args(["-c", script, BINARY]);
    assert_eq!(finish(command, LIMIT).done().out.trim(), "1000");
}
