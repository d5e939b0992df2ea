//! Nodes with an SSD tier hold several times their memory, and show which tier answered.
//!
//! A busy machine makes the disk late, and a node then evicts or misses. So a read may always miss, but never return
//! another value, and `fill` repeats its writes until the mesh has nearly all values at once.

mod faults;
mod restarts;
mod store;
mod warnings;

use crate::support::{
    command::{alone, finish},
    http,
    mesh::{Mesh, Node, Plan},
    process::BINARY,
    resp::{self, Client, is_late},
    wait::{LIMIT, wait_for, wait_until},
};
use std::path::PathBuf;

const VALUE_BYTES: usize = 16 << 10;
/// So many values are as large as a node's memory.
const MEMORY_VALUES: usize = (16 << 20) / VALUE_BYTES;

fn plan(nodes: usize) -> Plan {
    let sets = vec!["resp.listen=127.0.0.1:0", "tier.size=96MiB", "tier.write_per_day=100GiB", "cluster.partitions=16"];
    Plan { nodes, memory: "16MiB", kept: true, sets, ..Plan::default() }
}

fn connect(node: &Node) -> Client {
    let mut client = Client::connect(resp::port(node));
    client.ask_until("SET probe 1", "+OK");
    client
}

fn tier_dir(mesh: &Mesh) -> PathBuf {
    mesh.home().join("data-node-0/tier")
}

fn stat(node: &Node, name: &str) -> u64 {
    let status = wait_for(LIMIT, "the status", || node.status());
    status["stats"][name].as_u64().unwrap_or_else(|| panic!("no {name} in {status}"))
}

/// Waits until a figure, which the node publishes twice a second, is at least `least`.
fn reaches(node: &Node, name: &str, least: u64) {
    wait_for(LIMIT, &format!("{name} of {} to reach {least}", node.name), || {
        let now = stat(node, name);
        if now >= least { Ok(()) } else { Err(now.to_string()) }
    });
}

fn key(number: usize) -> String {
    format!("secret-key-{number}")
}

fn value(number: usize) -> String {
    format!("secret-value-{number:018}-").repeat(VALUE_BYTES / 32)
}

fn write(client: &mut Client, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        wait_for(LIMIT, "a write", || {
            client.send(&[b"SET", key(number).as_bytes(), value(number).as_bytes(), b"EX", b"86400"]);
            let answer = client.read();
            if answer == "+OK" { Ok(()) } else { Err(answer) }
        });
    }
}

/// Reads the first `count` keys, and returns those without a value. A wrong value fails the test.
fn missing(client: &mut Client, count: usize) -> Vec<usize> {
    let is_missing = |number: &usize| {
        let answer = client.ask(&format!("GET {}", key(*number)));
        let is_missing = answer == "nil" || is_late(&answer);
        assert!(is_missing || answer == value(*number), "{}: {answer:.100}", key(*number));
        is_missing
    };
    (0..count).filter(is_missing).collect()
}

/// Writes `count` values, until one pass of reads finds 95 % of them.
fn fill(client: &mut Client, count: usize) {
    let mut left: Vec<usize> = (0..count).collect();
    wait_for(3 * LIMIT, "the mesh to hold the values", || {
        write(client, left.drain(..));
        left = missing(client, count);
        if left.len() <= count / 20 { Ok(()) } else { Err(format!("{} of {count} are missing", left.len())) }
    });
}

/// Waits until one pass of reads finds all values but `most`.
fn holds(client: &mut Client, count: usize, most: usize) {
    wait_for(2 * LIMIT, "the values", || {
        let missing = missing(client, count).len();
        if missing <= most { Ok(()) } else { Err(format!("{missing} of {count} are missing")) }
    });
}

/// Writes a string and a hash, and pushes them out of memory with `count` other values. Then edits and reads both.
fn cold_values_can_be_edited(mesh: &Mesh, client: &mut Client, count: usize) {
    let text = "t".repeat(2_000);
    // A repeated write or a repair makes a key popular, and it then stays in memory. So there are several of each kind,
    // and each attempt takes new ones.
    let mut numbers = 0..;
    let [string, hash] = wait_for(3 * LIMIT, "both values to be cold", || {
        let pairs: Vec<_> = numbers.by_ref().take(4).map(|it| [format!("string-{it}"), format!("hash-{it}")]).collect();
        for [string, hash] in &pairs {
            client.ask_until(&format!("SET {string} {text} EX 86400"), "+OK");
            client.ask_until(&format!("HSET {hash} a {text} b 1"), ":");
            client.ask_until(&format!("EXPIRE {hash} 86400"), ":1");
        }
        fill(client, count);
        let mut explained = String::new();
        let mut is_cold = |key: &String| {
            explained = mesh.cli(&["explain", key]).done().out;
            explained.matches("has the value in its SSD tier").count() == mesh.nodes.len()
        };
        pairs.into_iter().find(|pair| pair.iter().all(&mut is_cold)).ok_or(explained)
    });
    // These edits may be repeated after a late answer.
    client.ask_until(&format!("SETRANGE {string} 2000 end"), ":2003");
    client.ask_until(&format!("HSET {hash} c 2"), ":");
    client.ask_until(&format!("GET {string}"), &format!("{text}end"));
    client.ask_until(&format!("HMGET {hash} a b c"), &format!("[{text} 1 2]"));
}

#[test]
fn a_node_holds_several_times_its_memory_and_says_which_tier_answered() {
    // The ring must not wrap, or it would overwrite the two values that are never read.
    let mesh = Mesh::start(Plan { sets: [plan(1).sets, vec!["tier.size=256MiB"]].concat(), ..plan(1) });
    let (node, count) = (&mesh.nodes[0], 4 * MEMORY_VALUES);
    cold_values_can_be_edited(&mesh, &mut connect(node), count);
    reaches(node, "tier_hits", 2 * MEMORY_VALUES as u64);
    let stats = node.status().unwrap()["stats"].clone();
    let figure = |name: &str| stats[name].as_u64().unwrap();
    assert!(figure("memory_bytes") <= 16 << 20, "{stats}");
    let written = figure("tier_written_bytes");
    assert!(written > 32 << 20 && written * 10 <= figure("tier_demoted_bytes") * 11, "{stats}");
    let text = mesh.cli(&["status"]).done().out;
    assert!(text.contains("cold values") && text.contains("% memory") && text.contains("% tier"), "{text}");
    let tier = mesh.cli(&["status", "-o", "json"]).done().json()["tier"].clone();
    assert!(tier["tier_hits"].as_u64() > Some(0) && tier["nodes"][0]["name"] == "node-0", "{tier}");
    let (_, metrics) = http::get(node.http, "/metrics").unwrap();
    let hits = metrics.lines().find_map(|line| line.strip_prefix("meshwork_tier_hits_total "));
    assert!(hits.is_some_and(|hits| hits != "0"), "{metrics}");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn three_nodes_edit_cold_values_and_a_joining_node_gets_them() {
    let mut mesh = Mesh::start(plan(3));
    let (mut client, count) = (connect(&mesh.nodes[0]), 2 * MEMORY_VALUES);
    cold_values_can_be_edited(&mesh, &mut client, count);
    let joining = mesh.add("node-3");
    mesh.revive(joining);
    // The node takes three quarters of the partitions.
    reaches(&mesh.nodes[joining], "entries_moved", count as u64 / 2);
    reaches(&mesh.nodes[joining], "tier_entries", 1);
    holds(&mut connect(&mesh.nodes[joining]), count, count / 20);
}

#[test]
fn dev_has_a_tier_and_bad_settings_name_their_fix() {
    let mut mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    // The node publishes its first figures shortly after its start.
    let status =
        r#"for _ in $(seq 500); do "$0" status -o json | grep -q '"size_bytes"' && break; done; "$0" status -o json"#;
    let dev = ["dev", "--nodes", "1", "--no-context", "--tier", "8MiB", "--", "sh", "-c", status, BINARY];
    let tier = alone(mesh.home(), &dev).done().json()["tier"].clone();
    assert!(tier["size_bytes"].as_u64() > Some(7 << 20), "{tier}");
    let serve = |mesh: &Mesh, number, sets: &[&str]| {
        let mut command = mesh.serve(number);
        command.args(sets.iter().flat_map(|set| ["--set", set]));
        command
    };
    for (sets, words) in [
        (&["tier.size=lots"][..], "write a size like"),
        (&["tier.size=200"], "give at least 4MiB"),
        (&["tier.size=8MiB"], "set node.data_dir or tier.dir"),
        (&["tier.dir=ssd"], "tier.dir has no effect"),
        (&["tier.size=8MiB", "tier.write_per_day=5"], "take 1MiB or more"),
        (&["tier.size=8MiB", "tier.dir=pki/ca.pem"], "is not a directory"),
    ] {
        finish(serve(&mesh, 0, sets), LIMIT).ended(2).says(&[words]);
    }
    let sets = ["tier.size=8MiB", "tier.dir=ssd"];
    mesh.launch_as(0, serve(&mesh, 0, &sets));
    wait_until("the tier", || stat(&mesh.nodes[0], "tier_size_bytes") > 0);
    let second = mesh.add("node-1");
    finish(serve(&mesh, second, &sets), LIMIT).ended(2).says(&["in use by another node"]);
}
