//! The Redis port while its node starts, pauses and stops, and what the process tells systemd.

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    resp::{Client, port},
    wait::LIMIT,
};
use std::{os::unix::net::UnixDatagram, time::Instant};

#[test]
fn a_node_without_a_layout_is_loading() {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.cluster_mode=cluster"];
    let mut mesh = Mesh::planned(Plan { nodes: 2, sets, ..Plan::default() });
    mesh.launch(0);
    let port = port(&mesh.nodes[0]);
    let lines = ["PING", "SET a 1", "GET a", "BLPOP a 1", "DBSIZE", "LMOVE a b LEFT LEFT"];
    let mut clients = lines.map(|_| Client::connect(port));
    std::thread::scope(|scope| {
        for (client, line) in clients.iter_mut().zip(lines) {
            scope.spawn(move || {
                let answer = client.ask(line);
                assert!(answer.starts_with("-LOADING "), "{line}: {answer}");
            });
        }
    });
    let client = &mut clients[0];
    assert!(client.ask("CLUSTER INFO").contains("cluster_state:fail"));
    assert!(client.ask("INFO").contains("loading:1"));
    assert!(client.ask("GET").starts_with("-ERR wrong number"), "other errors stay");
    mesh.launch(1);
    client.ask_until("PING", "+PONG");
    assert!(client.ask("CLUSTER INFO").contains("cluster_state:ok"));
    client.ask_until("SET a 1", "+OK");
}

#[test]
fn the_port_serves_after_sigterm_while_the_node_is_not_ready() {
    for (delay, is_waited_out) in [("resp.stop_delay=5m", false), ("resp.stop_delay=100ms", true)] {
        let mut mesh = Mesh::start(Plan { nodes: 1, sets: vec!["resp.listen=127.0.0.1:0", delay], ..Plan::default() });
        let node = &mut mesh.nodes[0];
        node.process().signal(libc::SIGTERM);
        node.says(&["resp.stop_delay"]);
        if !is_waited_out {
            assert_eq!(http::get(node.http, "/readyz").expect("HTTP is open").0, 503);
            Client::connect(port(node)).ask_until("SET a 1", "+OK");
            node.process().signal(libc::SIGTERM);
        }
        let ended = node.process.as_mut().expect("it was started").wait(LIMIT);
        assert_eq!(ended.success(), is_waited_out, "a second signal ends the process at once");
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_node_whose_links_timed_out_in_a_pause_finds_the_keys_that_it_missed() {
    let mesh = Mesh::start(Plan { shards: 2, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let links = meshwork_transport::TransportOptions::default();
    let [mut writer, mut reader] = [0, 1].map(|node| Client::connect(port(&mesh.nodes[node])));
    reader.ask_until("SET ready 1", "+OK");
    mesh.nodes[1].process().signal(libc::SIGSTOP);
    let (paused, mut reads) = (Instant::now(), Vec::new());
    while paused.elapsed() < links.idle_timeout + links.keep_alive {
        writer.ask_until(&format!("SET key:{} value", reads.len()), "+OK");
        reads.push(format!("GET key:{}", reads.len()));
    }
    mesh.nodes[1].process().signal(libc::SIGCONT);
    for batch in reads.rchunks(50).take(20) {
        let lines: Vec<&str> = batch.iter().map(String::as_str).collect();
        assert_eq!(reader.try_pipeline(&lines).expect("the node answers"), vec!["value"; lines.len()]);
    }
}

#[test]
fn systemd_hears_of_open_ports_and_does_not_restart_a_wrong_configuration() {
    let mut mesh = Mesh::planned(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let path = mesh.home().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("our own directory");
    systemd.set_read_timeout(Some(LIMIT)).expect("a limit above zero");
    let next = || {
        let mut state = [0; 64];
        let length = systemd.recv(&mut state).expect("a notification");
        String::from_utf8_lossy(&state[..length]).into_owned()
    };
    let mut serve = mesh.serve(0);
    serve.env("NOTIFY_SOCKET", &path);
    mesh.launch_as(0, serve);
    assert_eq!(next(), "READY=1", "it does not wait for the other nodes");
    assert!(Client::try_connect(port(&mesh.nodes[0])).is_ok());
    mesh.nodes[0].process().signal(libc::SIGINT);
    assert_eq!(next(), "STOPPING=1");

    let unit = include_str!("../../../src/cli/meshwork.service");
    assert!(unit.lines().any(|line| line == "Type=notify"));
    let final_codes = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus=")).expect("a list");
    for wrong in ["resp.stop_delay=1h", "resp.tokens=missing", "tls.cert=missing.pem", "resp.announce_hostname=a:1"] {
        let mut serve = mesh.serve(1);
        serve.args(["--set", wrong]);
        mesh.launch_as(1, serve);
        let code = mesh.nodes[1].process.as_mut().expect("it was started").wait(LIMIT).code().expect("no signal");
        assert!(final_codes.split(' ').any(|it| it == code.to_string()), "{wrong}: {code}");
    }
}
