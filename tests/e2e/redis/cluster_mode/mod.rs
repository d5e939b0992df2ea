//! `resp.cluster_mode`: the masters of any slot table list each key once, and replies name reachable endpoints.

mod fan_out;
mod slot_placement;

use crate::support::{
    mesh::{Mesh, Plan, tcp_port},
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};
use std::{
    io::{Read, Write},
    net::{Ipv6Addr, TcpListener, TcpStream},
    ops::RangeInclusive,
};

const KEYS: usize = 60;

fn keys_in(answer: &str) -> Vec<String> {
    answer.split([' ', '[', ']']).filter(|word| word.starts_with('{')).map(str::to_owned).collect()
}

/// The slots of this master, once it counts `size` masters with slots.
fn own_slots(client: &mut Client, size: usize) -> Option<RangeInclusive<usize>> {
    client.ask_until("CLUSTER INFO", &format!(r"cluster_known_nodes:3\r\ncluster_size:{size}"));
    let nodes = client.ask("CLUSTER NODES");
    let own = nodes.split(r"\n").find(|line| line.contains("myself")).expect("its own line");
    let (first, last) = own.split_once("connected ")?.1.split_once('-')?;
    Some(first.parse().expect("a slot")..=last.parse().expect("a slot"))
}

/// The keys that `SCAN`, `KEYS` and `DBSIZE` agree on at one master.
fn listed(client: &mut Client) -> Vec<String> {
    let (mut listed, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let answer = client.ask(&format!("SCAN {cursor}"));
        listed.extend(keys_in(&answer));
        cursor = answer[1..].split(' ').next().expect("a cursor").to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(keys_in(&client.ask("KEYS *")), listed);
    assert_eq!(client.ask("DBSIZE"), format!(":{}", listed.len()));
    listed
}

/// Checks that each master lists and counts the keys of its slots, and that all keys appear once.
fn assert_each_key_once(clients: &mut [Client], size: usize) {
    let mut all = Vec::new();
    for client in clients {
        let slots = own_slots(client, size);
        let listed = listed(client);
        assert_eq!(client.ask("INFO keyspace").contains(&format!("db0:keys={},", listed.len())), slots.is_some());
        for key in listed.iter().chain(&keys_in(&client.ask("RANDOMKEY"))) {
            let slot = client.ask(&format!("CLUSTER KEYSLOT {key}"))[1..].parse().expect("a slot");
            assert!(slots.as_ref().is_some_and(|slots| slots.contains(&slot)), "{key} is not in {slots:?}");
        }
        all.extend(listed);
    }
    assert_eq!(all.len(), KEYS, "{all:?}");
}

#[test]
fn each_key_appears_once_and_a_drained_node_has_no_slots() {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.cluster_mode=cluster"];
    let mesh = Mesh::start(Plan { sets, ..Plan::default() });
    let mut clients: Vec<Client> = mesh.nodes.iter().map(|node| Client::connect(port(node))).collect();
    for number in 0..KEYS {
        clients[0].ask_until(&format!("SET {{user:{}}}:{number} x", number % 20), "+OK");
    }
    assert_each_key_once(&mut clients, 3);
    let mut listener = Client::connect(port(&mesh.nodes[1]));
    listener.ask("SUBSCRIBE news");
    clients[0].ask_until("PUBLISH news x", ":1");
    let counts: Vec<String> = clients.iter_mut().map(|client| client.ask("PUBSUB NUMSUB news")).collect();
    assert_eq!(counts, ["[news :0]", "[news :1]", "[news :0]"], "cluster clients add them up");

    mesh.admin(&["node", "drain", "node-2"]).done();
    assert_each_key_once(&mut clients, 2);
    assert_eq!(own_slots(&mut clients[2], 2), None);
    assert!(!clients[0].ask("CLUSTER SLOTS").contains(&format!(" :{} ", port(&mesh.nodes[2]))));
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_node_that_has_left_has_no_slots_and_redirects() {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.cluster_mode=redirect", "cluster.n=2"];
    let mesh = Mesh::start(Plan { sets, ..Plan::default() });
    let connect = |node: usize| Client::connect(port(&mesh.nodes[node]));
    let slots = own_slots(&mut connect(2), 3).expect("a member has slots");
    let has_slot =
        |key: &String| slots.contains(&connect(0).ask(&format!("CLUSTER KEYSLOT {key}"))[1..].parse().unwrap());
    let key = (0..KEYS).map(|number| format!("{{user:{number}}}")).find(has_slot).unwrap();
    connect(2).ask_until(&format!("SET {key} x"), "+OK");

    mesh.admin(&["node", "leave", "node-2", "--wait"]).done();
    assert_eq!(own_slots(&mut connect(2), 2), None);
    connect(2).ask_until(&format!("GET {key}"), "-MOVED");
    let mut keys = Vec::new();
    for mut client in [0, 1].map(connect) {
        assert!(own_slots(&mut client, 2).is_some());
        keys.extend(listed(&mut client));
    }
    assert_eq!(keys, [key]);
}

#[test]
fn clients_with_old_tables_find_each_key_and_are_redirected() {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.cluster_mode=redirect"];
    let mut mesh = Mesh::start(Plan { sets, ..Plan::default() });
    let connect = |mesh: &Mesh, node: usize| Client::connect(port(&mesh.nodes[node]));
    let read_table = |mesh: &Mesh, nodes: &[usize]| {
        for node in nodes {
            connect(mesh, *node).ask_until("CLUSTER INFO", &format!("cluster_size:{}", nodes.len()));
        }
        connect(mesh, nodes[0]).ask("CLUSTER SLOTS");
    };
    let assert_complete = |mesh: &Mesh, table: &[usize]| {
        let mut all: Vec<String> = table.iter().flat_map(|node| listed(&mut connect(mesh, *node))).collect();
        assert_eq!(all.len(), KEYS, "at {table:?}");
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), KEYS, "at {table:?}");
    };
    let pairs: String = (0..KEYS).map(|number| format!(" {{user:{number}}} x")).collect();
    connect(&mesh, 0).ask_until(&format!("MSET{pairs}"), "+OK");
    read_table(&mesh, &[0, 1, 2]);

    let new = mesh.add("node-3");
    mesh.launch(new);
    read_table(&mesh, &[0, 1, 2, 3]);
    let (mut first, mut last) = (connect(&mesh, 0), connect(&mesh, new));
    let moved = format!(" 127.0.0.1:{}", port(&mesh.nodes[new]));
    let key = wait_for(LIMIT, "a redirect to the new node", || {
        let mut keys = (0..KEYS).map(|number| format!("{{user:{number}}}"));
        keys.find(|key| first.ask(&format!("GET {key}")).ends_with(&moved)).ok_or_else(|| "none yet".to_owned())
    });
    last.ask_until(&format!("GET {key}"), "x");
    assert_eq!(last.ask(&format!("KEYS {key}*")), format!("[{key}]"), "the master of a hash tag lists its keys");
    let replies = first.try_pipeline(&[&format!("GET {key}"), "MULTI", &format!("DEL {key}"), "EXEC"]).unwrap();
    assert!(replies[0].starts_with("-MOVED") && replies[3].starts_with("-EXECABORT"), "{replies:?}");
    mesh.settle();
    assert_complete(&mesh, &[0, 1, 2]);
    assert_complete(&mesh, &[0, 1, 2, 3]);

    mesh.kill(1);
    read_table(&mesh, &[0, 2, 3]);
    mesh.revive(1);
    read_table(&mesh, &[0, 1, 2, 3]);
    for table in [&[0, 1, 2][..], &[0, 2, 3], &[0, 1, 2, 3]] {
        assert_complete(&mesh, table);
    }
}

#[test]
fn replies_have_the_host_name_that_each_node_announces() {
    let sets = vec!["resp.listen=127.0.0.1:0", "resp.cluster_mode=cluster"];
    let mut mesh = Mesh::planned(Plan { nodes: 2, sets, ..Plan::default() });
    mesh.launch(0);
    let mut serve = mesh.serve(1);
    serve.args(["--set", "resp.announce_hostname=one.example.com"]);
    mesh.launch_as(1, serve);
    let [first, second] = [0, 1].map(|node| port(&mesh.nodes[node]));
    let mut client = Client::connect(first);
    let slots = client.ask_until("CLUSTER SLOTS", &format!("[one.example.com :{second} "));
    assert!(slots.contains("[ip 127.0.0.1]") && slots.contains(&format!("[127.0.0.1 :{first} ")), "{slots}");
    assert!(client.ask("CLUSTER NODES").contains(&format!(" 127.0.0.1:{second}@{second},one.example.com master ")));
    assert!(client.ask("CLUSTER SHARDS").contains("endpoint one.example.com hostname one.example.com"));
}

#[test]
fn ipv6_addresses_have_no_brackets() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return writeln!(std::io::stderr(), "SKIPPED: ipv6_addresses_have_no_brackets: no IPv6").expect("it is open");
    }
    let mut mesh = Mesh::planned(Plan { nodes: 1, sets: vec!["resp.cluster_mode=emulated"], ..Plan::default() });
    let (mut serve, port) = (mesh.serve(0), tcp_port());
    serve.args(["--set", &format!("resp.listen=[::1]:{port}")]);
    mesh.launch_as(0, serve);
    let connect = || TcpStream::connect((Ipv6Addr::LOCALHOST, port)).map_err(|error| error.to_string());
    let (mut stream, mut answer) = (wait_for(LIMIT, "a connection", connect), String::new());
    stream.write_all(b"CLUSTER NODES\r\nQUIT\r\n").expect("the server reads");
    stream.read_to_string(&mut answer).expect("the server answers");
    assert!(answer.contains(&format!(" ::1:{port}@{port} myself")), "{answer}");
}
