//! Nodes work under the conditions of a Mac: no `/proc`, and a low limit on open files. A node that boots
//! before its host is ready exits with a status that systemd restarts.

use crate::support::{
    command::finish,
    forged,
    mesh::{CLUSTER, CertFiles, Mesh, Plan},
    process::{BINARY, clean},
    wait::LIMIT,
};
use meshwork_transport::Role;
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
fn a_boot_before_dns_or_the_clock_ends_with_a_status_that_systemd_restarts() {
    let mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    let future = CertFiles::write(&mesh.pki(), "future", &forged::future_pair(&mesh.pki(), CLUSTER, Role::Node, "*"));
    let files =
        [("cert", future.cert), ("key", future.key)].map(|(name, path)| format!("tls.{name}={}", path.display()));
    // A label of more than 63 bytes fails without a query.
    let name = format!("{}.invalid:7400", "a".repeat(70));
    for (sets, words) in [
        (vec!["transport.listen=0.0.0.0:0".to_owned(), format!("transport.seeds={name}")], "no seed resolves"),
        (vec![format!("transport.advertise={name}")], "resolves to no address"),
        (files.to_vec(), "check this machine's clock"),
    ] {
        let mut serve = mesh.serve(0);
        serve.args(sets.iter().flat_map(|set| ["--set", set]));
        finish(serve, LIMIT).ended(1).says(&[words]);
    }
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
