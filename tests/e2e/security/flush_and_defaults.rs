//! Writers may flush. The namespace of scripts is closed, and no restart opens a closed `default`.

use super::guarded::Guarded;
use crate::support::{
    mesh::{Mesh, Plan},
    wait::wait_until,
};

#[test]
fn a_writer_may_flush_through_each_port_and_reads_no_script() {
    // With two shards, a client's link may be on another thread than the control plane.
    let guarded = Guarded::start(Plan { nodes: 1, shards: 2, ..Plan::default() });
    let mesh = &guarded.mesh;
    guarded.limit("db1", "viewer", "shop");
    let mut databases = [0, 1].map(|database| guarded.redis(0, "ada", database));
    // Whether each database keeps its key through `flush`.
    let mut kept_by = |flush: &dyn Fn()| {
        databases.iter_mut().for_each(|client| drop(client.ask_until("SET page old", "+OK")));
        flush();
        databases.each_mut().map(|client| client.ask("EXISTS page") == ":1")
    };

    for (name, database, command, reply, kept) in [
        ("other", 0, "FLUSHDB", "+OK", [false, true]),
        ("shop", 1, "FLUSHDB", "+OK", [true, false]),
        ("viewer", 1, "FLUSHDB", "-NOPERM viewer may not write", [true, true]),
        ("shop", 0, "FLUSHALL", "+OK", [false, false]),
        ("other", 0, "FLUSHALL", "+OK", [false, true]),
        ("viewer", 0, "FLUSHALL", "-NOPERM db1 keeps its keys", [false, true]),
    ] {
        let flush = || {
            let answer = guarded.redis(0, name, database).ask(command);
            assert!(answer.starts_with(reply), "{name}: {command}: {answer}");
        };
        assert_eq!(kept_by(&flush), kept, "{name}: {command}");
    }
    for (name, status) in [("shop", 200), ("ops", 200), ("viewer", 403)] {
        let flush = || assert_eq!(guarded.http(0, name, "POST", "/v1/ns/db1/flush").0, status, "{name}");
        assert_eq!(kept_by(&flush), [true, status == 403], "{name}");
    }
    for seed in [0, 1].map(|shard| format!("127.0.0.1:{}", mesh.nodes[0].address.port() + shard)) {
        let flush = |namespace| mesh.run(&seed, &mesh.client, &["namespace", "flush", namespace]);
        assert_eq!(kept_by(&|| drop(flush("default").done())), [false, true]);
        assert_eq!(kept_by(&|| drop(flush("db1").ended(5).says(&["app may not write in db1"]))), [true, true]);
    }

    assert_eq!(guarded.redis(0, "shop", 0).ask("EVAL `return 'hunter2'` 0"), "hunter2");
    let scripts = |name, method, path: &str| guarded.http(0, name, method, &format!("/v1/ns/redis-scripts/{path}"));
    wait_until("the text to be stored", || scripts("ada", "GET", "keys").1.contains("\"key\""));
    assert_eq!([scripts("other", "GET", "keys").0, scripts("other", "POST", "flush").0], [403, 403]);
    mesh.cli(&["scan", "-n", "redis-scripts"]).ended(5);
}

#[test]
fn a_node_without_a_disk_refuses_rights_that_a_restart_would_widen() {
    let tables = "[[namespace]]\nname = \"cards\"\nreaders = [\"shop\", \"audit\"]\n";
    let mesh = Mesh::start(Plan { nodes: 1, tables, ..Plan::default() });
    let set = |line: &str| mesh.admin(&Vec::from_iter(["namespace", "set"].into_iter().chain(line.split(' '))));
    wait_until("the table to apply", || mesh.cli(&["namespace", "show", "cards"]).code() == 0);
    for line in ["default --readers app", "default --writers app", "cards --readers shop", "cards --writers shop"] {
        set(line).ended(5).says(&["a restart of all nodes would open", "node.data_dir", "[[namespace]]"]);
    }
    for line in ["cards --readers shop,audit,app", "cards --readers shop,audit", "default --ttl-max 1h"] {
        set(line).done();
    }
    // A restart removes this namespace, and no request creates it.
    mesh.admin(&["namespace", "create", "orders", "--readers", "shop"]).done();
}
