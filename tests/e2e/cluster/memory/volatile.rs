//! `eviction = volatile`, the policy of a new mesh: a queue and keys without an expiry beside a cache that overflows.

use crate::support::{
    mesh::{Mesh, Plan},
    regions::{expect, operate, plan, redis},
    resp::Client,
    wait::{LIMIT, wait_for, wait_until},
};
use serde_json::{Value, json};

const KEYS: usize = 24;
const JOBS: usize = 150;

/// Writes three times the memory of a node: strings, and hashes that get their expiry afterwards.
fn flood(clients: &mut [Client], name: &str) {
    let value = "c".repeat(20_000);
    for number in 0..2_400 {
        let (key, client) = (format!("{name}:{number}"), &mut clients[number % clients.len()]);
        if number % 3 == 0 {
            client.ask_until(&format!("HSET {key} field {value}"), ":");
            expect(client, &format!("EXPIRE {key} 3600"), ":1");
        } else {
            expect(client, &format!("SET {key} {value} EX 3600"), "+OK");
        }
    }
}

/// Writes keys without an expiry. Every second one had an expiry at first.
fn write_kept(client: &mut Client, name: &str) {
    for number in 0..KEYS {
        let key = format!("{name}:{number}");
        expect(client, &format!("SET {key} {number}{}", if number % 2 == 0 { "" } else { " EX 3600" }), "+OK");
        client.ask_until(&format!("PERSIST {key}"), ":");
    }
}

/// The copies of a key at the nodes that have answered. The look counts as no use of the key.
fn copies_of(mesh: &Mesh, namespace: &str, key: &str) -> Result<Vec<Value>, String> {
    let explained = mesh.admin(&["explain", key, "-n", namespace, "-o", "json"]).out;
    let report: Value = serde_json::from_str(&explained).map_err(|error| error.to_string())?;
    Ok(report["copies"].as_array().into_iter().flatten().map(|it| it["copy"].clone()).collect())
}

/// Waits until all three owners hold the value of a key.
fn wait_for_copies(mesh: &Mesh, namespace: &str, key: &str) {
    wait_for(LIMIT, &format!("three copies of {key}"), || {
        let copies = copies_of(mesh, namespace, key)?;
        if copies.iter().filter(|copy| copy["held"] == "value").count() == 3 {
            Ok(())
        } else {
            Err(format!("{copies:?}"))
        }
    });
}

/// Writes popular keys until no node has a value or a hint of `key`.
///
/// A replayed hint can find a ghost of its key, and then enters the main queue of S3-FIFO. Only keys that are used
/// twice displace it there, and `flood` writes few of those.
fn displace(mesh: &Mesh, namespace: &str, clients: &mut [Client], key: &str) {
    let (mut numbers, value) = (0.., "p".repeat(20_000));
    wait_for(3 * LIMIT, &format!("{key} to be evicted"), || {
        let copies = copies_of(mesh, namespace, key)?;
        if copies.iter().all(|copy| copy["held"] != "value" && copy["hints"] == json!([])) {
            return Ok(());
        }
        for number in numbers.by_ref().take(200) {
            for value in ["short", value.as_str()] {
                expect(&mut clients[number % 4], &format!("SET popular:{key}:{number} {value} EX 3600"), "+OK");
            }
        }
        Err(format!("{copies:?}"))
    });
}

fn queue_survives_a_cache(mut mesh: Mesh, namespace: &str, database: u8) {
    let connect = |mesh: &Mesh, nodes: std::ops::Range<usize>| -> Vec<Client> {
        let mut clients: Vec<_> = nodes.map(|node| redis(mesh, node)).collect();
        for client in &mut clients {
            expect(client, &format!("SELECT {database}"), "+OK");
            client.ask_until("CONFIG GET maxmemory-policy", "volatile-lfu");
            client.ask_until("INFO memory", "maxmemory_policy:volatile-lfu");
        }
        clients
    };
    let mut clients = connect(&mesh, 0..4);
    write_kept(&mut clients[0], "before");
    // Both lists are large collections.
    for list in ["queue", "cached-list"] {
        for number in 0..JOBS {
            clients[number % 4].ask_until(&format!("RPUSH {list} {number}-{}", "j".repeat(2_000)), ":");
        }
    }
    expect(&mut clients[1], "EXPIRE cached-list 3600", ":1");
    let jobs = clients[2].ask_until("LRANGE queue 0 -1", "149-");

    mesh.kill(3);
    mesh.see_down(3);
    write_kept(&mut clients[1], "missed");
    flood(&mut clients[..3], "first");
    mesh.revive(3);
    let mut clients = connect(&mesh, 0..4);
    flood(&mut clients, "second");
    let cached = ["first:0", "first:1", "first:2", "first:3", "cached-list"];
    cached.iter().for_each(|key| displace(&mesh, namespace, &mut clients, key));

    for number in 0..KEYS {
        for key in ["before", "missed"].map(|name| format!("{name}:{number}")) {
            expect(&mut clients[number % 4], &format!("GET {key}"), &number.to_string());
            wait_for_copies(&mesh, namespace, &key);
        }
    }
    wait_for_copies(&mesh, namespace, "queue");
    clients.iter_mut().for_each(|client| expect(client, "LRANGE queue 0 -1", &jobs));
    expect(&mut clients[0], &format!("EXISTS {}", cached.join(" ")), ":0");
}

fn mesh_plan() -> Plan {
    Plan { memory: "16MiB", ..plan(4, 1) }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_queue_in_memory_survives_a_cache_and_a_restart() {
    let mesh = Mesh::start(mesh_plan());
    queue_survives_a_cache(mesh, "default", 0);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_queue_on_disk_survives_a_cache_and_a_restart() {
    let tables = "[[namespace]]\nname = \"db1\"\nack = \"log\"\neviction = \"volatile\"\n";
    let mesh = Mesh::start(Plan { kept: true, tables, ..mesh_plan() });
    queue_survives_a_cache(mesh, "db1", 1);
}

/// The keys get their expiry afterwards, so each evicted copy leaves a lasting ghost.
#[test]
fn a_scan_and_a_backup_have_the_keys_that_only_one_owner_has_evicted() {
    const COUNT: usize = 800;
    let mut mesh = Mesh::planned(plan(3, 1));
    let mut small = mesh.serve(2);
    small.args(["--set", "memory.limit=16MiB"]);
    mesh.launch_as(2, small);
    (0..2).for_each(|node| mesh.launch(node));
    mesh.settle();
    let (mut client, value) = (redis(&mesh, 0), "c".repeat(20_000));
    for number in 0..COUNT {
        expect(&mut client, &format!("SET key:{number} {value}"), "+OK");
        expect(&mut client, &format!("EXPIRE key:{number} 3600"), ":1");
    }
    wait_until("the small node to evict", || {
        mesh.nodes[2].status().is_ok_and(|status| status["stats"]["evictions"].as_u64() > Some(100))
    });
    assert_eq!(client.ask("KEYS key:*").matches("key:").count(), COUNT);
    assert_eq!(operate(&mesh, "backup default all.backup -o json").done().json()["entries"], COUNT);
}

#[test]
fn writes_fail_when_only_keys_without_an_expiry_are_left() {
    let mesh = Mesh::start(Plan { nodes: 1, ..mesh_plan() });
    assert_eq!(mesh.admin(&["namespace", "show", "default", "-o", "json"]).done().json()["eviction"], "volatile");
    let mut clients = [redis(&mesh, 0)];
    clients[0].ask_until("INFO memory", "maxmemory_policy:volatile-lfu");
    flood(&mut clients, "cache");
    let ([mut client], value) = (clients, "k".repeat(20_000));
    let mut replies = (0..1_000).map(|number| (number, client.ask(&format!("SET kept:{number} {value}"))));
    let (kept, refusal) = replies.find(|(_, reply)| reply.starts_with("-OOM")).expect("the memory is limited");
    assert!(kept > 400, "the cache has made room for only {kept} keys");
    (0..kept).for_each(|number| expect(&mut client, &format!("STRLEN kept:{number}"), ":20000"));

    assert!(refusal.ends_with("`meshwork namespace set default --eviction on`"), "{refusal}");
    operate(&mesh, "namespace set default --eviction on").done();
    (kept..2 * kept).for_each(|number| expect(&mut client, &format!("SET kept:{number} {value}"), "+OK"));
    let change = || operate(&mesh, "namespace set default --eviction volatile --dry-run");
    wait_until("the refusal of a namespace that has evicted", || change().code() != 0);
    operate(&mesh, "namespace set default --eviction none").ended(5).says(&["meshwork namespace flush default"]);
    operate(&mesh, "namespace flush default").done();
    wait_until("the change of a flushed namespace", || change().code() == 0);
}

#[test]
fn databases_and_new_namespaces_take_the_policy_of_their_mesh() {
    let tables = "[[namespace]]\nname = \"listed\"\n";
    for (sets, policy) in [(vec![], "volatile"), (vec!["cluster.default_eviction=on"], "on")] {
        let sets = [mesh_plan().sets, sets].concat();
        let mesh = Mesh::start(Plan { nodes: 1, sets, tables, ..mesh_plan() });
        let policy_of =
            |name| operate(&mesh, &format!("namespace show {name} -o json")).done().json()["eviction"].take();
        expect(&mut redis(&mesh, 0), "SELECT 3", "+OK");
        operate(&mesh, "namespace create made").done();
        operate(&mesh, "namespace create pages --send invalidations").done();
        wait_until("the table", || operate(&mesh, "namespace show listed").code() == 0);
        assert_eq!(
            ["default", "db3", "listed", "made", "pages"].map(policy_of),
            [policy, policy, policy, policy, "on"]
        );
        operate(&mesh, "namespace set default --eviction none").done();
        operate(&mesh, "namespace create made").done();
        assert_eq!(policy_of("made"), policy, "a repeated creation changes nothing");
    }
}

#[test]
fn a_list_that_outgrows_its_shard_is_refused_and_keeps_its_elements() {
    for policy in ["cluster.default_eviction=volatile", "cluster.default_eviction=on"] {
        let sets = [mesh_plan().sets, vec![policy]].concat();
        let mesh = Mesh::start(Plan { nodes: 3, sets, ..mesh_plan() });
        let (mut client, push) = (redis(&mesh, 0), format!("RPUSH jobs {}", "j".repeat(200_000)));
        expect(&mut client, "SET ready 1", "+OK");
        let replies: Vec<String> = (0..80).map(|_| client.ask(&push)).collect();
        let count = |start: &str| replies.iter().filter(|reply| reply.starts_with(start)).count();
        assert!(count(":") > 30 && count("-OOM") > 0, "{policy}: {replies:?}");
        let length: usize = client.ask_until("LLEN jobs", ":")[1..].parse().unwrap();
        assert!((count(":")..=count(":") + count("-UNKNOWN")).contains(&length), "{policy}: {length}, {replies:?}");
    }
}

#[test]
fn a_benchmark_that_exceeds_the_memory_leaves_room_for_other_keys() {
    let mesh = Mesh::start(Plan { nodes: 1, ..mesh_plan() });
    operate(&mesh, "bench --keys 2000 --value-size 20000 --seconds 1").done();
    expect(&mut redis(&mesh, 0), &format!("SET kept {}", "k".repeat(20_000)), "+OK");
}

/// Each hash leaves a tombstone when it is evicted. Together they are twice as large as the memory.
#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_cache_takes_writes_while_a_node_is_down_and_that_node_returns() {
    let mut mesh = Mesh::start(Plan { nodes: 3, kept: true, ..mesh_plan() });
    let mut client = redis(&mesh, 0);
    write_kept(&mut client, "before");
    mesh.kill(2);
    mesh.see_down(2);
    let (padding, begun) = ("p".repeat(900), std::time::Instant::now());
    for batch in 0..640 {
        let keys = (0..50).map(|number| format!("{padding}:{batch}:{number}"));
        let lines = Vec::from_iter(keys.flat_map(|key| [format!("HSET {key} field 1"), format!("EXPIRE {key} 3600")]));
        let replies = client.try_pipeline(&Vec::from_iter(lines.iter().map(String::as_str))).unwrap();
        assert_eq!(replies.iter().find(|reply| reply.contains("OOM")), None, "batch {batch}");
        // A removal takes some seconds, which a node of a usual size has at any rate of writes.
        wait_until("the next batch", || begun.elapsed().as_millis() >= 80 * batch);
    }
    mesh.revive(2);
    for number in 0..KEYS {
        wait_for_copies(&mesh, "default", &format!("before:{number}"));
    }
}
