//! An operator's work with running nodes: signals, renewed files, `check`, metrics of a mesh that changes.

use crate::support::{
    http,
    mesh::{Mesh, Node, Plan},
    process::Process,
    wait::{LIMIT, wait_for, wait_until},
};
use meshwork_transport::{Authority, Role};
use std::{io::Write, os::unix::fs::OpenOptionsExt};

/// Changes the configuration file of a node.
fn edit(node: &Node, from: &str, to: &str) {
    let text = std::fs::read_to_string(&node.config).unwrap();
    assert!(text.contains(from), "{from} is not in {text}");
    std::fs::write(&node.config, text.replace(from, to)).unwrap();
}

#[test]
fn a_hangup_reads_settings_and_certificates_again_and_the_node_serves_on() {
    let mesh = Mesh::start(Plan { nodes: 1, ..Plan::default() });
    let node = &mesh.nodes[0];
    edit(node, "limit = \"64MiB\"", "limit = \"80MiB\"");
    edit(node, "level = \"info\"", "level = \"info,meshwork_node=debug\"");
    edit(node, "format = \"json\"", "format = \"json\"\n[[namespace]]\nname = \"users\"");
    let pair = Authority::load(&mesh.pki()).unwrap().issue(Role::Node, "*", 3).unwrap();
    std::fs::write(&mesh.node.cert, pair.cert).unwrap();
    std::fs::write(&mesh.node.key, pair.key).unwrap();
    node.process().signal(libc::SIGHUP);
    node.says(&["need a restart", "memory.limit"]);
    node.says(&["read again", "log.level", "[[namespace]] users"]);
    node.says(&["ends within 3 days", "meshwork cert node"]);
    wait_until("the new namespace", || mesh.cli(&["set", "-n", "users", "k", "v"]).code() == 0);
    let checked = mesh.cli(&["check", "-o", "json"]).ended(1).json();
    assert_eq!(checked["verdict"], "WARNING", "{checked}");
    assert!(checked["why"].as_str().unwrap().contains("certificate of node-0 ends within 3 days"), "{checked}");
    // A file that cannot be read changes nothing.
    edit(node, "[memory]", "[memry]");
    node.process().signal(libc::SIGHUP);
    node.says(&["nothing changed", "memry"]);
    mesh.cli(&["get", "-n", "users", "k"]).done();
}

#[test]
fn sigterm_ends_a_node_that_has_not_started_yet() {
    let mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    // Reading a pipe takes until another process writes to it, as a slow disk does.
    let pipe = mesh.home().join("slow.pem");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut command = mesh.serve(0);
    command.arg("--set").arg(format!("tls.ca={}", pipe.display()));
    let mut process = Process::start("slow", command, mesh.home().join("slow.log"));
    // Opening it fails until the node reads it.
    let open = || std::fs::File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&pipe);
    let mut writer = wait_for(LIMIT, "the node to read the pipe", || open().map_err(|error| error.to_string()));
    writer.write_all(b"-----BEGIN").unwrap();
    process.signal(libc::SIGTERM);
    assert_eq!(process.wait(LIMIT).code(), Some(0), "{}", process.said());
    assert!(process.said().contains("SIGTERM"), "{}", process.said());
}

/// The samples of a node's scrape with names that begin so.
fn samples(node: &Node, name: &str) -> Vec<String> {
    let (_, body) = http::get(node.http, "/metrics").unwrap();
    body.lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect()
}

/// Waits until `check` ends with this code and says these words.
fn checks(mesh: &Mesh, code: i32, words: &str) {
    wait_for(LIMIT, &format!("the check to say {words:?}"), || {
        let checked = mesh.cli_at(0, &["check"]);
        if checked.code() == code && checked.out.contains(words) { Ok(()) } else { Err(format!("{checked:?}")) }
    });
}

#[test]
fn check_and_metrics_follow_a_mesh_that_restarts_and_shrinks() {
    let mut mesh = Mesh::start(Plan { sets: vec!["cluster.replace_by_name=true"], ..Plan::default() });
    checks(&mesh, 0, "OK: 3 members, all alive");

    mesh.kill(2);
    checks(&mesh, 1, "1 of 3 members are not alive: node-2");
    assert!(samples(&mesh.nodes[0], "meshwork_peer_up{peer=\"node-2\"} 0").len() == 1);
    mesh.launch(2);
    wait_until("the check to be well again", || mesh.cli_at(0, &["check"]).code() == 0);
    for node in &mesh.nodes[..2] {
        wait_for(LIMIT, "the node to be up once", || {
            let up = samples(node, "meshwork_peer_up{peer=\"node-2\"}");
            let down = samples(node, "meshwork_members{state=\"down\"}");
            let fits = up == ["meshwork_peer_up{peer=\"node-2\"} 1"] && down == ["meshwork_members{state=\"down\"} 0"];
            if fits { Ok(()) } else { Err(format!("{up:?} {down:?}")) }
        });
    }

    mesh.admin(&["node", "leave", "node-2", "--wait"]).done();
    mesh.nodes[2].process().signal(libc::SIGTERM);
    mesh.nodes[2].process.as_mut().unwrap().wait(LIMIT);
    for node in &mesh.nodes[..2] {
        wait_for(LIMIT, "the node that left to be out of the metrics", || {
            let left = [samples(node, "meshwork_peer_up"), samples(node, "meshwork_clock_offset")].concat();
            let down = samples(node, "meshwork_members{state=\"down\"}");
            let gone = left.iter().all(|line| !line.contains("node-2")) && down[0].ends_with(" 0");
            if gone { Ok(()) } else { Err(format!("{left:?} {down:?}")) }
        });
    }
    checks(&mesh, 1, "has only 2 of its 3 copies");
}

#[test]
fn check_names_a_node_that_tells_others_a_wrong_address() {
    let mut mesh = Mesh::planned(Plan { nodes: 3, ..Plan::default() });
    let nowhere = format!("transport.advertise=127.0.0.1:{}", crate::support::mesh::udp_block(1));
    for number in 0..3 {
        let mut command = mesh.serve(number);
        if number == 1 {
            command.args(["--set", &nowhere]);
        }
        mesh.launch_as(number, command);
    }
    wait_for(LIMIT, "the address to be found wrong", || {
        let checked = mesh.cli_at(0, &["check"]).out;
        if checked.contains("node-1") && checked.contains("transport.advertise") { Ok(()) } else { Err(checked) }
    });
}
