//! `cluster.placement = "slots"`: the slot table names the deciding owners, and the placement of a mesh cannot change.

use super::{KEYS, keys_in, listed};
use crate::support::{
    command::{alone, finish},
    mesh::{Mesh, Node, Plan},
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};
use meshwork_core::id::{SLOTS, redis_slot};
use std::collections::BTreeSet;

const SETS: [&str; 3] = ["resp.listen=127.0.0.1:0", "cluster.placement=slots", "cluster.partitions=64"];

fn key(number: usize) -> String {
    format!("{{user:{number}}}:visits")
}

fn running(mesh: &Mesh) -> impl Iterator<Item = &Node> {
    mesh.nodes.iter().filter(|node| node.process.is_some())
}

/// The port of each slot's master. The ranges must be in order, and cover all slots.
fn table(node: &Node) -> Vec<u16> {
    let reply = Client::connect(port(node)).ask("CLUSTER SLOTS");
    let numbers: Vec<usize> =
        reply.split([' ', '[', ']']).filter_map(|it| it.strip_prefix(':')?.parse().ok()).collect();
    let mut table = Vec::new();
    for [first, last, port] in numbers.as_chunks().0 {
        assert_eq!(*first, table.len(), "{reply}");
        table.resize(last + 1, u16::try_from(*port).expect("a port"));
    }
    assert_eq!(table.len(), SLOTS, "{reply}");
    table
}

/// Waits until the table at every node names the first running owner of some keys, and others redirect them there.
fn wait_until_slots_follow_owners(mesh: &Mesh, masters: usize) -> Vec<u16> {
    wait_for(LIMIT, "a table that follows the ring", || {
        let first = running(mesh).next().expect("a node runs");
        let slots = table(first);
        let count = running(mesh).filter(|node| slots.contains(&port(node))).count();
        if count != masters || running(mesh).any(|node| table(node) != slots) {
            return Err(format!("{count} masters, or different tables"));
        }
        for key in (0..6).map(key) {
            let ring = mesh.cli(&["ring", "owners", &key, "-o", "json"]).done().json();
            let owners = ring["owners"].as_array().expect("a list").iter();
            let owner = owners.filter_map(|name| running(mesh).find(|node| *name == node.name)).next();
            let (slot, owner) = (redis_slot(key.as_bytes()), port(owner.expect("an owner runs")));
            for node in running(mesh).filter(|node| port(node) != owner) {
                let reply = Client::connect(port(node)).ask(&format!("GET {key}"));
                if slots[slot] != owner || reply != format!("-MOVED {slot} 127.0.0.1:{owner}") {
                    return Err(format!("{key} of {ring} is at {}, and {} answers {reply}", slots[slot], node.name));
                }
            }
        }
        Ok(slots)
    })
}

/// Adds a field to each key at its master, which must know all earlier fields.
fn add_fields(slots: &[u16], to: usize) {
    for key in (0..KEYS).map(key) {
        let mut master = Client::connect(slots[redis_slot(key.as_bytes())]);
        // A late reply may be `-UNKNOWN`, so the command is one that can be repeated.
        master.ask_until(&format!("HSET {key} {to} x"), ":");
        master.ask_until(&format!("HLEN {key}"), &format!(":{to}"));
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn slots_follow_the_owners_through_a_join_a_crash_and_a_leave() {
    let mut mesh = Mesh::start(Plan { sets: SETS.into(), shards: 2, kept: true, ..Plan::default() });
    let slots = wait_until_slots_follow_owners(&mesh, 3);
    add_fields(&slots, 1);
    let (mut all, mut tagged) = (Vec::new(), Vec::new());
    for node in running(&mesh) {
        let mut client = Client::connect(port(node));
        all.extend(listed(&mut client));
        tagged.extend((0..KEYS).flat_map(|number| keys_in(&client.ask(&format!("KEYS {{user:{number}}}*")))));
        for _ in 0..20 {
            let [random] = &keys_in(&client.ask("RANDOMKEY"))[..] else { panic!("{} has keys", node.name) };
            assert_eq!(slots[redis_slot(random.as_bytes())], port(node), "{random}");
        }
    }
    let mut expected: Vec<_> = (0..KEYS).map(key).collect();
    [&mut all, &mut tagged, &mut expected].into_iter().for_each(|keys| keys.sort_unstable());
    assert_eq!((&all, &tagged), (&expected, &expected));
    mesh.cli(&["set", "{user:1}:name", "from the Rust client"]).done();
    Client::connect(slots[redis_slot(b"user:1")]).ask_until("GET {user:1}:name", "from the Rust client");
    assert!(mesh.cli(&["status"]).done().out.lines().any(|it| it.starts_with("placement") && it.ends_with("slots")));

    let new = mesh.add("node-3");
    mesh.revive(new);
    add_fields(&wait_until_slots_follow_owners(&mesh, 4), 2);
    mesh.kill(1);
    add_fields(&wait_until_slots_follow_owners(&mesh, 3), 3);
    mesh.revive(1);
    mesh.admin(&["node", "leave", "node-2", "--wait"]).done();
    add_fields(&wait_until_slots_follow_owners(&mesh, 3), 4);
}

#[test]
fn samples_cover_a_hash_tag_that_has_all_keys() {
    let sets = [&SETS[..], &["cluster.n=1"]].concat();
    let mesh = Mesh::start(Plan { nodes: 1, sets, ..Plan::default() });
    let mut client = Client::connect(port(&mesh.nodes[0]));
    assert_eq!(redis_slot(b"06S"), 0);
    (0..3_000).for_each(|number| drop(client.ask_until(&format!("SET {{06S}}{number} x EX 3600"), "+OK")));
    let random: BTreeSet<_> = (0..30).map(|_| client.ask("RANDOMKEY")).collect();
    assert!(random.len() > 15, "{random:?}");
    client.ask_until("INFO keyspace", "keys=3000,expires=3000");
}

#[test]
fn a_node_or_a_data_directory_with_another_placement_is_refused() {
    for (own, other) in [("slots", "hash"), ("hash", "slots")] {
        let sets = vec![&*format!("cluster.placement={own}").leak(), "cluster.n=1"];
        let mut mesh = Mesh::start(Plan { nodes: 1, sets, kept: true, ..Plan::default() });
        let with = |mesh: &Mesh, node: usize, setting: &str| {
            let mut command = mesh.serve(node);
            command.args(["--set", setting]);
            command
        };
        let (new, changed) = (mesh.add("new"), format!("cluster.placement={other}"));
        mesh.launch_as(new, with(&mesh, new, &changed));
        mesh.nodes[new].says(&["but the node that it dials has cluster.placement", "set the same on every node"]);
        assert_eq!(mesh.nodes[0].status().unwrap()["members"].as_array().unwrap().len(), 1);

        mesh.nodes[new].process = None;
        mesh.kill(0);
        let words = format!("is of a mesh with cluster.placement = \"{own}\"");
        let refused = finish(with(&mesh, 0, &changed), LIMIT).ended(2);
        assert!(!refused.err.contains("config check"), "{}", refused.err);
        refused.says(&[&words, "meshwork backup"]);
        if own == "slots" {
            finish(with(&mesh, 0, "cluster.partitions=64"), LIMIT).ended(2).says(&["cluster.partitions = 1024"]);
        }
        mesh.revive(0);
    }
}

#[test]
fn dev_makes_a_redis_cluster_of_its_nodes() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let script = r#"exec 3<>"/dev/tcp/127.0.0.1/${MESHWORK_REDIS##*:}"
        printf 'CLUSTER NODES\r\nQUIT\r\n' >&3 && cat <&3"#;
    let arguments = ["dev", "--no-context", "--memory", "64MiB", "--placement", "slots", "--", "bash", "-c", script];
    let nodes = alone(home.path(), &arguments).done().out;
    let masters: Vec<_> = nodes.lines().filter_map(|line| line.split_once("connected ")).collect();
    assert!(masters.len() == 3 && masters.iter().all(|(_, ranges)| ranges.split(' ').count() > 1), "{nodes}");
}
