//! How links close and reopen: after a crash, a stop or a short command, and when file descriptors run out.

mod slow;

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    raw::{self, RawClient},
    wait::{LIMIT, run, wait_for, wait_until},
};
use meshwork_core::wire::client::Consistency;
use std::{
    io::{Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

#[test]
fn a_client_learns_from_the_restarted_node_that_its_link_is_gone() {
    let mut mesh = Mesh::start(Plan { nodes: 1, kept: true, ..Plan::default() });
    let address = mesh.nodes[0].address;
    run("a client over a restart", async {
        let mut link = RawClient::open(address, &mesh.client).await.expect("welcome");
        mesh.nodes[0].process.as_mut().unwrap().kill();
        mesh.launch(0);
        let http = mesh.nodes[0].http;
        wait_until("the next process", || http::get(http, "/livez").is_ok());
        // Any packet will do.
        link.send(b"are you there?").await.expect("it is only queued here");
        let why = raw::end_of(&link.connection).await;
        assert!(why.contains("reset"), "not by silence: {why}");
    });
}

/// Warnings and errors in a node's log.
fn warnings(mesh: &Mesh, node: usize) -> Vec<String> {
    let said = std::fs::read_to_string(mesh.home().join(format!("node-{node}.log"))).unwrap();
    let lines = said.lines().filter(|line| line.contains("\"WARN\"") || line.contains("\"ERROR\""));
    lines.map(str::to_owned).collect()
}

#[test]
fn a_planned_stop_and_short_commands_leave_no_warning_on_any_side() {
    let mut mesh = Mesh::start(Plan::default());
    let before: Vec<_> = (0..3).map(|node| warnings(&mesh, node).len()).collect();
    let value = "x".repeat(100 << 10);
    for round in 0..4 {
        mesh.cli(&["set", &format!("key-{round}"), &value]).done();
        mesh.cli(&["get", &format!("key-{round}")]).done();
    }
    let commands = Instant::now();
    mesh.nodes[2].process().signal(libc::SIGTERM);
    assert_eq!(mesh.nodes[2].process.as_mut().unwrap().wait(LIMIT).code(), Some(0));
    mesh.nodes[0].wait_for_health("node-2", "down");
    mesh.nodes[1].wait_for_health("node-2", "down");
    mesh.cli_at(0, &["get", "key-0"]).done();
    // An unfinished handshake is given up after five seconds.
    wait_until("the last command's links to be forgotten", || commands.elapsed() > Duration::from_secs(7));
    let after: Vec<_> = (0..3).map(|node| warnings(&mesh, node).split_off(before[node])).collect();
    assert!(after.iter().all(Vec::is_empty), "{after:#?}");
}

#[test]
fn idle_http_connections_end_and_keep_neither_descriptors_nor_probes_from_others() {
    let mesh = Mesh::start(Plan { nodes: 1, ..Plan::default() });
    let node = &mesh.nodes[0];
    let descriptors = || std::fs::read_dir(format!("/proc/{}/fd", node.process().pid())).unwrap().count();
    let before = descriptors();
    let connect = || TcpStream::connect_timeout(&node.http, LIMIT).expect("the kernel takes it");
    let idle: Vec<_> = (0..600).map(|_| connect()).collect();
    assert_eq!(http::get(node.http, "/livez").unwrap().0, 200, "a probe does not wait behind them");
    wait_for(LIMIT, "connections to make room", || match descriptors() - before {
        open @ ..200 => Ok(open),
        open => Err(format!("{open} more descriptors")),
    });
    let answer = raw::get(node.address, &mesh.client, "nothing", Consistency::default());
    assert_eq!(answer.status, meshwork_core::wire::client::Status::NotFound);
    drop(idle);
    let mut half = connect();
    half.set_read_timeout(Some(LIMIT)).unwrap();
    half.write_all(b"GET /livez HTTP/1.1\r\nHost: local").unwrap();
    let mut rest = Vec::new();
    // Closed with or without words; a time-out of ours would be `WouldBlock`.
    if let Err(error) = half.read_to_end(&mut rest) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}");
    }
}
