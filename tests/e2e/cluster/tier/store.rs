//! A durable namespace without eviction that is larger than memory: its keys are never reported as absent, whether the
//! node has lost its tier or its store is damaged.

use super::{MEMORY_VALUES, faults::check_warns, key, plan, value, write};
use crate::support::{
    mesh::{Mesh, Plan},
    resp::{self, Client},
    wait::{LIMIT, wait_for, wait_until},
};
use std::{fs, os::unix::fs::FileExt, path::PathBuf};

const COUNT: usize = 3 * MEMORY_VALUES / 2;

fn start(nodes: usize) -> Mesh {
    let mesh = Mesh::start(Plan { sets: [plan(1).sets, vec!["tier.size=8MiB"]].concat(), ..plan(nodes) });
    mesh.admin(&["namespace", "create", "db1", "--ack", "log", "--eviction", "none"]).done();
    mesh
}

fn orders(mesh: &Mesh) -> Client {
    let mut client = Client::connect(resp::port(&mesh.nodes[0]));
    client.ask_until("SELECT 1", "+OK");
    client
}

/// Reads keys, and returns those that fail with `words`. The others must have their values.
fn failing(client: &mut Client, numbers: impl IntoIterator<Item = usize>, words: &str) -> Vec<usize> {
    let fails = |number: &usize| {
        wait_for(LIMIT, "a value or the error", || {
            let answer = client.ask(&format!("GET {}", key(*number)));
            assert!(answer.starts_with('-') || answer == value(*number), "{}: {answer:.100}", key(*number));
            if !answer.starts_with('-') || answer.contains(words) { Ok(answer.starts_with('-')) } else { Err(answer) }
        })
    };
    numbers.into_iter().filter(fails).collect()
}

fn data_dir(mesh: &Mesh) -> PathBuf {
    mesh.home().join("data-node-0")
}

/// Writes values until a merge of the first node meets a flipped bit. Returns the number of acknowledged values.
fn write_until_damage(mesh: &Mesh) -> usize {
    let (mut client, mut count) = (orders(mesh), MEMORY_VALUES / 2 + 50);
    write(&mut client, 0..count);
    let table = wait_for(LIMIT, "two tables", || {
        let tables = fs::read_dir(data_dir(mesh).join("store/keyspaces/1/tables")).unwrap();
        let mut tables: Vec<PathBuf> = tables.map(|entry| entry.unwrap().path()).collect();
        tables.sort();
        if tables.len() >= 2 { Ok(tables.remove(0)) } else { Err(format!("{tables:?}")) }
    });
    let file = fs::File::options().read(true).write(true).open(table).unwrap();
    let (middle, mut byte) = (file.metadata().unwrap().len() / 2, [0]);
    file.read_exact_at(&mut byte, middle).unwrap();
    file.write_all_at(&[byte[0] ^ 4], middle).unwrap();
    wait_for(3 * LIMIT, "a merge to meet the damage", || {
        for _ in 0..100 {
            client.send(&[b"SET", key(count).as_bytes(), value(count).as_bytes()]);
            if client.read() != "+OK" {
                break;
            }
            count += 1;
        }
        let disk = mesh.nodes[0].status()?["disk"].clone();
        if disk["trouble"].is_string() { Ok(count) } else { Err(disk.to_string()) }
    })
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn without_its_tier_a_node_answers_errors_for_the_keys_that_do_not_fit() {
    let mut mesh = start(1);
    write(&mut orders(&mesh), 0..COUNT);
    mesh.kill(0);
    let mut serve = mesh.serve(0);
    serve.args(["--set", "tier.size=", "--set", "tier.write_per_day="]);
    mesh.launch_as(0, serve);
    assert!(check_warns(&mesh, "has too little memory").contains("tier.size"));
    let mut client = orders(&mesh);
    let missing = failing(&mut client, (0..COUNT).step_by(50), "tier.size");
    let lost = key(*missing.first().expect("a third of the keys does not fit"));
    let commands = "SETNX _ x,APPEND _ x,HSET _ f x,INCR _,EXISTS _,TYPE _,DEL _,RENAME _ other,KEYS *,DBSIZE";
    for command in commands.split(',').chain(["EVAL `return redis.call('GET', KEYS[1])` 1 _"]) {
        let answer = client.ask(&command.replace('_', &lost));
        assert!(answer.starts_with('-') && answer.contains("tier.size"), "{command}: {answer}");
    }
    let keyspace = client.ask("INFO keyspace");
    assert!(keyspace.contains("uncounted_databases:1") && !keyspace.contains("db1:"), "{keyspace}");
    let explained = mesh.admin(&["explain", "-n", "db1", &lost]);
    assert!(explained.out.contains("may have stored it"), "{explained:?}");
    let backup = mesh.admin(&["backup", "db1", "orders.backup"]);
    assert!(backup.code() != 0 && backup.err.contains("tier.size"), "{backup:?}");
    mesh.kill(0);
    mesh.revive(0);
    assert_eq!(failing(&mut orders(&mesh), missing, "tier.size"), [0; 0]);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_single_node_keeps_the_other_values_of_a_damaged_store_and_reports_the_lost_ones() {
    let mut mesh = start(1);
    let count = write_until_damage(&mesh);
    let advice = check_warns(&mesh, "damaged: a block has a wrong checksum");
    assert!(advice.contains("restart this node") && !advice.contains("ree space"), "{advice}");
    let running = failing(&mut orders(&mesh), 0..count, "damaged");
    assert!(running.len() < count / 20, "{running:?}");
    assert_eq!(mesh.nodes[0].said().matches("the store is open again").count(), 0);

    // The loss outlasts the start that finds it.
    let mut lost = Vec::new();
    for _ in 0..2 {
        mesh.kill(0);
        mesh.revive(0);
        check_warns(&mesh, "delete store.lost");
        lost = failing(&mut orders(&mesh), 0..count, "damaged");
        assert!((1..count / 20).contains(&lost.len()), "{lost:?}");
    }
    let mut client = orders(&mesh);
    assert!(client.ask(&format!("SETNX {} x", key(lost[0]))).contains("damaged"));
    write(&mut client, [lost[0]]);
    assert_eq!(failing(&mut client, [lost[0]], "damaged"), [0; 0]);

    mesh.kill(0);
    fs::remove_file(data_dir(&mesh).join("store.lost")).unwrap();
    mesh.revive(0);
    orders(&mesh).ask_until("GET unknown", "nil");
}

#[test]
fn other_owners_fill_a_node_whose_store_is_damaged() {
    let mut mesh = start(3);
    let count = write_until_damage(&mesh);
    check_warns(&mesh, "damaged");
    assert_eq!(failing(&mut orders(&mesh), 0..count, "no error lasts"), [0; 0]);
    mesh.kill(0);
    mesh.revive(0);
    mesh.nodes[0].says(&["keeps its readable records"]);
    wait_until("the node to be filled", || !data_dir(&mesh).join("store.lost").exists());
    mesh.admin(&["namespace", "set", "db1", "--stale-reads", "true"]).done();
    mesh.kill(1);
    mesh.kill(2);
    assert_eq!(failing(&mut orders(&mesh), 0..count, "no error lasts"), [0; 0]);
}
