//! `resp.sentinel_masters`: all nodes name one ready node, and a client without a login learns nothing else.
//!
//! `tests/clients/failover.py` does the same with real clients.

use crate::support::{
    command::finish,
    mesh::{Mesh, Plan},
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};

const SETS: [&str; 2] = ["resp.listen=127.0.0.1:0", "resp.sentinel_masters=mymaster,other"];
const ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(port(&mesh.nodes[node]))
}

/// Waits until the nodes `asked` name one of `ready` as the master, and the rest as its replicas. Returns the master.
fn agreed_master(mesh: &Mesh, asked: &[usize], ready: &[usize]) -> usize {
    wait_for(LIMIT, &format!("{asked:?} to name one of {ready:?}"), || {
        // A node that knows no master yet closes the connection.
        let ask = |node: usize, line: &str| connect(mesh, node).try_ask(line).map_err(|error| error.to_string());
        let named = asked.iter().map(|node| ask(*node, ADDRESS)).collect::<Result<Vec<_>, _>>()?;
        let is_named =
            |node: &&usize| named.iter().all(|it| *it == format!("[127.0.0.1 {}]", port(&mesh.nodes[**node])));
        let master = *ready.iter().find(is_named).ok_or_else(|| format!("{named:?}"))?;
        for node in asked {
            let (replicas, role) = (ask(*node, "SENTINEL REPLICAS mymaster")?, ask(*node, "ROLE")?);
            let is_right =
                role.starts_with("-NOAUTH") || role.starts_with(if *node == master { "[master" } else { "[slave" });
            if replicas.matches("flags slave").count() != ready.len() - 1 || !is_right {
                return Err(format!("{replicas} {role}"));
            }
        }
        Ok(master)
    })
}

fn others(node: usize) -> Vec<usize> {
    (0..3).filter(|other| *other != node).collect()
}

/// Reads messages until one has these words. Returns all that it has read.
fn read_until(subscriber: &mut Client, words: &str) -> String {
    let mut read = String::new();
    while !read.contains(words) {
        read += &subscriber.read();
    }
    read
}

#[test]
fn all_nodes_name_a_ready_node_through_a_kill_a_freeze_a_drain_and_a_stop() {
    let sets = [&SETS[..], &["resp.stop_delay=5m"]].concat();
    let mut mesh = Mesh::start(Plan { sets, kept: true, ..Plan::default() });
    let all = [0, 1, 2];
    let first = agreed_master(&mesh, &all, &all);
    let mut client = connect(&mesh, others(first)[0]);
    assert_eq!(client.ask("SENTINEL MASTERS").matches("flags master").count(), 2);
    assert!(client.ask("SENTINEL MASTER other").contains("num-other-sentinels 2"));
    client.ask_until("SENTINEL SENTINELS mymaster", &format!("port {}", port(&mesh.nodes[first])));
    assert_eq!(client.ask("SENTINEL get-master-addr-by-name unknown"), "nil");
    assert_eq!(client.ask("SENTINEL SLAVES unknown"), "-ERR No such master with that name");
    assert!(client.ask("SENTINEL MASTER").starts_with("-ERR wrong number"));
    assert!(client.ask("SENTINEL FAILOVER mymaster").contains("meshwork node drain"));
    client.ask_until("SET replica writes", "+OK");
    assert!(client.ask("INFO replication").contains("role:master"));
    client.ask("CLIENT SETINFO LIB-NAME ioredis");
    client.ask_until("INFO replication", "role:slave");

    client.ask("SUBSCRIBE +switch-master");
    let old = port(&mesh.nodes[first]);
    mesh.kill(first);
    let second = agreed_master(&mesh, &others(first), &others(first));
    read_until(&mut client, &format!("+switch-master mymaster 127.0.0.1 {old} 127.0.0.1 "));
    read_until(&mut client, &format!(" 127.0.0.1 {}]", port(&mesh.nodes[second])));
    mesh.revive(first);

    let frozen = agreed_master(&mesh, &all, &all);
    mesh.nodes[frozen].process().signal(libc::SIGSTOP);
    mesh.see_down(frozen);
    agreed_master(&mesh, &others(frozen), &others(frozen));
    mesh.nodes[frozen].process().signal(libc::SIGCONT);
    mesh.settle();

    let drained = agreed_master(&mesh, &all, &all);
    mesh.admin(&["node", "drain", &mesh.nodes[drained].name]).done();
    let stopping = agreed_master(&mesh, &all, &others(drained));
    mesh.nodes[stopping].process().signal(libc::SIGTERM);
    agreed_master(&mesh, &all, &[3 - drained - stopping]);
}

/// Cuts a node off, and checks that it sends clients to the master of the other two. Returns that master.
fn assert_names_the_majority(mesh: &Mesh, cut: usize, was_master: bool) -> usize {
    let (relay, mut client) = (mesh.relay.as_ref().unwrap(), connect(mesh, cut));
    let address = |node: usize| format!("[127.0.0.1 {}]", port(&mesh.nodes[node]));
    relay.isolate(cut);
    wait_for(LIMIT, "the node to notice the cut", || {
        assert!(was_master || client.ask(ADDRESS) != address(cut), "it has promoted itself");
        let status = mesh.nodes[cut].status()?;
        let down = status["members"].as_array().unwrap().iter().filter(|it| it["health"] == "down").count();
        let quorum = client.ask("SENTINEL CKQUORUM mymaster");
        if down == 2 && quorum.starts_with("-NOQUORUM") { Ok(()) } else { Err(quorum) }
    });
    let master = agreed_master(mesh, &others(cut), &others(cut));
    assert_eq!(agreed_master(mesh, &[cut], &others(cut)), master);
    assert_eq!(client.ask("SENTINEL SENTINELS mymaster").matches("flags sentinel").count(), 2, "Redisson needs two");
    assert!(client.ask("HELLO 3").starts_with("%["));
    relay.heal();
    master
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_node_that_is_cut_off_names_the_master_of_the_majority() {
    for setting in ["cluster.when_cut_off=serve", "cluster.when_cut_off=fence"] {
        let mesh = Mesh::start(Plan { sets: [&SETS[..], &[setting]].concat(), relayed: true, ..Plan::default() });
        let all = [0, 1, 2];
        let first = agreed_master(&mesh, &all, &all);
        let second = assert_names_the_majority(&mesh, first, true);
        assert_eq!(agreed_master(&mesh, &all, &all), second, "a node that returns moves no client");
        // This node is the next in line.
        assert_eq!(assert_names_the_majority(&mesh, 3 - first - second, false), second);
    }
}

#[test]
fn one_of_two_nodes_takes_over_from_a_master_that_stops_but_not_from_a_silent_one() {
    let sets = [&SETS[..], &["cluster.n=2"]].concat();
    let mut mesh = Mesh::start(Plan { nodes: 2, sets, kept: true, ..Plan::default() });
    let first = agreed_master(&mesh, &[0, 1], &[0, 1]);
    let (second, old) = (1 - first, connect(&mesh, first).ask(ADDRESS));
    mesh.kill(first);
    mesh.see_down(first);
    let mut client = connect(&mesh, second);
    client.ask_until("SENTINEL CKQUORUM mymaster", "-NOQUORUM");
    assert_eq!(client.ask(ADDRESS), old);

    mesh.revive(first);
    assert_eq!(agreed_master(&mesh, &[0, 1], &[0, 1]), second);
    mesh.nodes[second].process().signal(libc::SIGTERM);
    mesh.see_down(second);
    connect(&mesh, first).ask_until("SENTINEL CKQUORUM mymaster", "-NOQUORUM");
    agreed_master(&mesh, &[first], &[first]);
}

#[test]
fn a_client_without_a_login_gets_only_the_addresses_and_the_events() {
    let sets = [&SETS[..], &["resp.tokens=tokens", "cluster.n=2"]].concat();
    let mut mesh = Mesh::planned(Plan { nodes: 2, sets, ..Plan::default() });
    let login = format!("AUTH {}", mesh.add_token("shop", "data"));
    mesh.launch(0);
    let mut early = connect(&mesh, 0);
    assert_eq!(early.ask("SENTINEL MASTERS"), "[]", "a node without a layout");
    assert!(early.ask("SENTINEL CKQUORUM mymaster").starts_with("-NOQUORUM"));
    assert!(early.ask("HELLO 3").starts_with("-MASTERDOWN"), "Lettuce moves on only after a failed handshake");
    assert!(early.try_ask(ADDRESS).is_err(), "other clients move on when the connection closes");
    mesh.revive(1);
    let master = agreed_master(&mesh, &[0, 1], &[0, 1]);
    let [mut anonymous, mut user] = [(); 2].map(|()| connect(&mesh, 1 - master));
    assert!(anonymous.ask("HELLO 3").starts_with("%["));
    assert_eq!([anonymous.ask("CLIENT SETINFO LIB-NAME any"), anonymous.ask("PING")], ["+OK", "+PONG"]);
    assert!(anonymous.ask("CLIENT MAINT_NOTIFICATIONS ON").starts_with("-ERR"));
    assert!(anonymous.ask("SENTINEL MASTER mymaster").starts_with("%[name mymaster "));
    let long = format!("SUBSCRIBE {}", "x".repeat(65));
    for line in
        ["GET a", "INFO", "CLIENT LIST", "CLIENT KILL ID 1", "PUBLISH a b", "PUBSUB CHANNELS", "SSUBSCRIBE a", &long]
    {
        assert!(anonymous.ask(line).starts_with("-NOAUTH"), "{line}");
    }
    assert_eq!(anonymous.ask("PSUBSCRIBE *"), ">[psubscribe * :1]");
    let mut silent = connect(&mesh, 1 - master);
    assert_eq!(silent.ask("PING"), "+PONG");
    assert!(user.ask("AUTH revoked").starts_with("-WRONGPASS"));
    assert!(user.ask("PING").starts_with("-NOAUTH"));

    assert_eq!(user.ask(&login), "+OK");
    assert_eq!(user.ask("PUBLISH news secret"), ":0");
    assert!(user.ask("PUBLISH +switch-master forged").starts_with("-NOPERM"));
    user.ask_until("EVAL `return redis.call('PUBLISH', '+switch-master', 'forged')` 0", "NOPERM");
    assert!(silent.is_closed(), "other clients must log in in time");
    mesh.admin(&["node", "drain", &mesh.nodes[master].name]).done();
    let read = read_until(&mut anonymous, ">[pmessage * +switch-master other ");
    assert!(!read.contains("secret") && !read.contains("forged"), "{read}");

    anonymous.send(&login.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    read_until(&mut anonymous, "+OK");
    assert_eq!(user.ask("PUBLISH news hello"), ":1");
    read_until(&mut anonymous, "news hello");
}

#[test]
fn the_setting_is_off_by_default_and_needs_nodes_that_list_all_keys() {
    let mesh = Mesh::start(Plan { nodes: 1, sets: vec![SETS[0], "cluster.n=1"], ..Plan::default() });
    assert!(connect(&mesh, 0).ask(ADDRESS).contains("set resp.sentinel_masters"));
    assert_eq!(connect(&mesh, 0).ask("PUBLISH +switch-master x"), ":0");
    let mut serve = mesh.serve(0);
    serve.args(["--set", SETS[1], "--set", "resp.cluster_mode=cluster"]);
    finish(serve, LIMIT).ended(2).says(&["resp.sentinel_masters", "emulated"]);
}
