//! Leased reads on real nodes: clients at all nodes read the last acknowledged write, also across a pause and a crash.

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    resp::{Client, port},
    wait::{LIMIT, run, wait_for, wait_until},
};
use meshwork_client::Tls;

/// Commands that raise a number, each with a read of it.
const KINDS: [(&str, &str); 4] = [
    ("SET text N", "GET text"),
    ("MSET one N two N", "MGET two"),
    ("HSET hash field N", "HGET hash field"),
    ("EVAL redis.call('SET',KEYS[1],ARGV[1]);return(1) 1 scripted N", "GET scripted"),
];

/// Three nodes with leased reads. They own every key, so no write has a fallback.
pub(super) fn mesh() -> Mesh {
    let sets = vec!["resp.listen=127.0.0.1:0", "cluster.default_reads=leased"];
    Mesh::start(Plan { shards: 2, sets, ..Plan::default() })
}

pub(crate) fn stat(mesh: &Mesh, node: usize, name: &str) -> u64 {
    wait_for(LIMIT, "a status", || mesh.nodes[node].status())["stats"][name].as_u64().expect("a count")
}

/// Writes the next number with one kind of command, and reads it at all `clients`.
fn write_and_read(clients: &mut [Client], number: &mut usize) {
    *number += 1;
    let (write, read) = KINDS[*number % KINDS.len()];
    let (write, writer) = (write.replace(" N", &format!(" {number}")), *number / KINDS.len() % clients.len());
    wait_until("a write", || !clients[writer].ask(&write).starts_with('-'));
    for client in clients {
        for reply in client.try_pipeline(&[read; 20]).expect("the node runs") {
            assert!(reply.starts_with('-') || reply.trim_matches(['[', ']']) == number.to_string(), "{write}: {reply}");
        }
    }
}

/// Writes and reads until leases have served many reads at each node.
fn until_leased(mesh: &Mesh, clients: &mut [Client], number: &mut usize) {
    let before: Vec<_> = (0..clients.len()).map(|node| stat(mesh, node, "leased_reads")).collect();
    wait_until("leased reads at all nodes", || {
        (0..24).for_each(|_| write_and_read(clients, number));
        before.iter().enumerate().all(|(node, before)| stat(mesh, node, "leased_reads") > before + 500)
    });
}

#[test]
fn every_node_reads_the_last_write_through_a_pause_and_a_crash() {
    let (mut mesh, mut number) = (mesh(), 0);
    let mut clients: Vec<_> = mesh.nodes.iter().map(|node| Client::connect(port(node))).collect();
    until_leased(&mesh, &mut clients, &mut number);
    let status = mesh.admin(&["status"]).done().out;
    assert!(status.contains("% of reads since the start were local; on in default"), "{status}");
    let metrics = http::get(mesh.nodes[0].http, "/metrics").expect("the node runs").1;
    assert!(metrics.lines().any(|line| line.starts_with("meshwork_leased_reads_total ") && !line.ends_with(" 0")));

    mesh.nodes[2].process().signal(libc::SIGSTOP);
    wait_until("a write", || clients[0].ask("SET text paused") == "+OK");
    // The paused holder finds this read in its socket when it wakes.
    clients[2].send(&[b"GET", b"text"]);
    mesh.nodes[2].process().signal(libc::SIGCONT);
    let reply = clients[2].read();
    assert!(reply == "paused" || reply.starts_with('-'), "{reply}");
    until_leased(&mesh, &mut clients, &mut number);

    mesh.kill(2);
    (0..24).for_each(|_| write_and_read(&mut clients[..2], &mut number));
    wait_until("an ended term in the status", || {
        let status = mesh.admin(&["status", "-o", "json"]).done().json();
        status["leases"]["terms_ended"]["missed_vote"].as_u64() > Some(0)
    });
}

#[test]
fn a_read_without_a_lease_or_a_quorum_fails_unless_the_namespace_allows_stale_reads() {
    let mut mesh = mesh();
    let mut client = Client::connect(port(&mesh.nodes[0]));
    mesh.admin(&["namespace", "create", "db1", "--stale-reads", "true"]).done();
    for database in ["SELECT 1", "SELECT 0"] {
        client.ask_until(database, "+OK");
        client.ask_until("SET text old", "+OK");
        client.ask_until("HSET hash field old", ":");
    }
    [1, 2].into_iter().for_each(|node| mesh.kill(node));
    client.ask_until("GET text", "-UNAVAILABLE");
    let reads = ["GET text", "MGET text none", "HGET hash field", "EXISTS text"];
    for read in reads.into_iter().chain(["XREAD STREAMS stream 0", "EVAL_RO return(redis.call('GET','text')) 0"]) {
        // A query that waits for a dead owner first ends as `-TIMEOUT`.
        let reply = client.ask(read);
        assert!(reply.starts_with("-UNAVAILABLE") || reply.starts_with("-TIMEOUT"), "{read}: {reply}");
    }
    assert_eq!(client.ask("SELECT 1"), "+OK");
    for (read, reply) in reads.into_iter().zip(["old", "[old nil]", "old", ":1"]) {
        client.ask_until(read, reply);
    }
}

#[test]
fn the_rust_client_gets_leased_reads_until_the_setting_ends_them() {
    let mesh = mesh();
    let builder = meshwork_client::Mesh::builder().seeds(mesh.seeds().split(','));
    let builder = builder.tls(Tls::files(&mesh.client.ca, &mesh.client.cert, &mesh.client.key));
    let cache = run("a client", builder.connect()).expect("the mesh runs").namespace("default");
    let (mut writer, mut number) = (Client::connect(port(&mesh.nodes[0])), 0);
    let sum = |name| (0..3).map(|node| stat(&mesh, node, name)).sum::<u64>();
    let mut round = || {
        number += 1;
        writer.ask_until(&format!("SET text {number}"), "+OK");
        for value in (0..200).filter_map(|_| run("a read", async { cache.get("text").await }).ok()) {
            assert_eq!(value.as_deref(), Some(number.to_string().as_bytes()));
        }
    };
    wait_until("leased reads", || {
        round();
        sum("leased_reads") > 500
    });
    let planned = mesh.admin(&["namespace", "create", "one", "-r", "1", "--reads", "leased", "--dry-run"]).done().out;
    assert!(planned.contains("(R = 1)"), "{planned}");
    mesh.admin(&["namespace", "set", "default", "--mode", "strict"]).done().says(&["because it is strict"]);
    wait_until("the leases to end", || sum("partitions_leased") == 0);
    let before = sum("leased_reads");
    round();
    assert_eq!(sum("leased_reads"), before);
}
