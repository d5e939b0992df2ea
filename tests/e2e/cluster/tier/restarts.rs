//! Restarts of nodes with a tier: after a kill, with a durable namespace above memory, and with encryption.

use super::{MEMORY_VALUES, VALUE_BYTES, connect, fill, holds, key, plan, reaches, stat, tier_dir, value, write};
use crate::support::{
    command::{alone, finish},
    mesh::{Mesh, Plan},
    wait::{LIMIT, wait_for, wait_until, watch_until},
};
use std::{fs, process::Command};

const COUNT: usize = 2 * MEMORY_VALUES;

#[test]
fn a_node_that_is_killed_during_writes_restarts_warm_and_returns_no_old_value() {
    let mut mesh = Mesh::start(plan(3));
    let mut client = connect(&mesh.nodes[0]);
    fill(&mut client, COUNT);
    let before = stat(&mesh.nodes[2], "tier_written_bytes");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(&mut client, COUNT..COUNT + MEMORY_VALUES / 2));
        watch_until("more writes", || writer.is_finished() || stat(&mesh.nodes[2], "tier_written_bytes") > before);
        mesh.nodes[2].process = None;
    });
    mesh.see_down(2);
    // The ring of the killed node still has the old values of these keys.
    for number in 0..10 {
        client.ask_until(&format!("DEL {}", key(number)), ":");
        client.ask_until(&format!("SET {} new", key(10 + number)), "+OK");
    }
    mesh.revive(2);
    reaches(&mesh.nodes[2], "tier_restored", MEMORY_VALUES as u64 / 2);
    wait_until("the resync", || stat(&mesh.nodes[2], "partitions_warming") == 0);
    let own = |number: usize| mesh.cli_at(2, &["get", &key(number), "--consistency", "r=3,w=2"]);
    assert!(own(3).out.is_empty() && own(13).done().out.starts_with("new"));
    let mut restarted = connect(&mesh.nodes[2]);
    for number in 0..10 {
        restarted.ask_until(&format!("GET {}", key(number)), "nil");
    }
    write(&mut restarted, 0..20);
    holds(&mut restarted, COUNT, COUNT / 10);
    reaches(&mesh.nodes[2], "tier_hits", 100);
    assert_eq!(stat(&mesh.nodes[2], "tier_load_failures"), 0);
}

#[test]
fn a_durable_namespace_without_eviction_is_larger_than_memory_across_a_restart() {
    let tables = "[[namespace]]\nname = \"orders\"\nack = \"log\"\neviction = \"none\"\nn = 1\nr = 1\nw = 1\n";
    let sets = [plan(1).sets, vec!["resp.databases=orders", "encryption.keys=keys"]].concat();
    let mut mesh = Mesh::planned(Plan { tables, sets, ..plan(1) });
    alone(mesh.home(), &["key", "add", "keys"]).done();
    mesh.revive(0);
    let (mut client, count) = (connect(&mesh.nodes[0]), 3 * MEMORY_VALUES);
    write(&mut client, 0..count);
    mesh.kill(0);
    mesh.revive(0);
    let mut client = connect(&mesh.nodes[0]);
    for number in 0..count {
        let answer = wait_for(LIMIT, "a read", || {
            Some(client.ask(&format!("GET {}", key(number)))).filter(|it| !it.starts_with('-')).ok_or_else(String::new)
        });
        assert!(answer == value(number), "{}: {answer:.100}", key(number));
    }
    reaches(&mesh.nodes[0], "tier_value_bytes", (2 * MEMORY_VALUES * VALUE_BYTES) as u64);
    assert_eq!(stat(&mesh.nodes[0], "tier_demoted_bytes"), 0, "stored values are not written again");
}

fn serve_with(mesh: &Mesh, keys: &str) -> Command {
    let mut command = mesh.serve(0);
    command.args(["--set", &format!("encryption.keys={keys}")]);
    command
}

#[test]
fn an_encrypted_ring_has_no_plain_text_and_needs_its_newest_key() {
    let sets = [plan(1).sets, vec!["tier.size=32MiB"]].concat();
    let mut mesh = Mesh::start(Plan { sets, ..plan(1) });
    let (path, count) = (tier_dir(&mesh).join("shard-0.ring"), 5 * MEMORY_VALUES / 4);
    let has = |text: &str| Command::new("grep").args(["-qaF", text]).arg(&path).status().unwrap().success();
    write(&mut connect(&mesh.nodes[0]), 0..count);
    wait_until("plain keys and values in the ring", || has("secret-key") && has("secret-value"));
    mesh.kill(0);
    for file in ["keys", "other"] {
        alone(mesh.home(), &["key", "add", file]).done();
    }
    mesh.launch_as(0, serve_with(&mesh, "keys"));
    mesh.settle();
    let mut client = connect(&mesh.nodes[0]);
    fill(&mut client, count);
    // A rotation keeps the values.
    let key_file = mesh.home().join("keys");
    alone(mesh.home(), &["key", "add", "keys"]).done();
    mesh.nodes[0].process().signal(libc::SIGHUP);
    wait_until("the rotation", || mesh.cli(&["status"]).done().out.contains("the old key is unused"));
    holds(&mut client, count, count / 20);
    mesh.kill(0);
    assert!(!has("secret-key") && !has("secret-value"));
    let files = || [&path, &mesh.home().join("data-node-0/node.json")].map(|file| fs::read(file).unwrap());
    let before = files();
    for (keys, fix) in [("", "set encryption.keys"), ("other", "put that key back")] {
        let words = ["the tier in", fix, "to start with an empty tier"];
        finish(serve_with(&mesh, keys), LIMIT).ended(2).says(&words);
    }
    assert!(files() == before, "a refused start changes no file");
    let text = fs::read_to_string(&key_file).unwrap();
    fs::write(&key_file, text.lines().find(|line| line.starts_with("meshwork_key_")).unwrap()).unwrap();
    mesh.launch_as(0, serve_with(&mesh, "keys"));
    mesh.settle();
    let read = mesh.nodes[0].says(&["tier read"]);
    assert!(!read.contains("\"directories\":0"), "{read}");
}
