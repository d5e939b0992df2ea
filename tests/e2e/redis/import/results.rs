//! The result of an import is true: converted values, exit codes, and the estimate of a dry run.

use super::{one_node, put, run, url};
use crate::support::{
    mesh::{Mesh, Plan},
    resp::{self, Client, Redis},
    wait::wait_until,
};
use serde_json::{Value, json};
use std::io::Write;

#[test]
fn a_hyperloglog_keeps_its_count_and_knows_its_items() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let mut redis = Client::connect(server.port);
    let fill = "EVAL `for i = 1, tonumber(ARGV[1]) do redis.call('PFADD', KEYS[1], i) end` 1";
    run(
        &mut redis,
        &[&format!("{fill} sparse 300"), &format!("{fill} dense 50000"), "PFADD empty", "EXPIRE dense 900"],
    );
    assert_eq!(redis.ask("STRLEN dense"), ":12304");
    put(&mut redis, &[b"SET", b"similar", b"HYLL\x01\0\0\0 is only text"]);
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    run(&mut ours, &["PFADD sparse stale"]);
    let report = mesh.cli(&["import", &url(&server), "--strict", "-o", "json"]).done().json();
    assert_eq!(report["types"], json!({ "HyperLogLogs": 3, "strings": 1 }));
    for line in [
        "PFCOUNT sparse",
        "PFCOUNT dense",
        "PFCOUNT empty",
        "EXISTS empty",
        "PFADD sparse 1 150 300",
        "PFADD dense 1 2 3 4 25000 50000",
        "PFADD sparse new",
        "PFCOUNT sparse dense",
        "GET similar",
    ] {
        assert_eq!(ours.ask(line), redis.ask(line), "{line}");
    }
    assert_ne!(ours.ask("TTL dense"), ":-1");
}

#[test]
fn a_skipped_key_fails_the_import_unless_a_pattern_leaves_it_out() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let (mut redis, url) = (Client::connect(server.port), url(&server));
    run(&mut redis, &["SET short 1", "SETRANGE long 2000000 x"]);
    mesh.cli(&["import", &url, "--dry-run"]).ended(1).says(&["1 keys were skipped"]);
    let failed = mesh.cli(&["import", &url, "-o", "json"]).ended(1).says(&["1 keys were skipped", "--skip"]);
    assert_eq!(failed.json()["copied"], 1);
    mesh.cli(&["import", &url, "--match", "short"]).done();
    mesh.cli(&["import", &url, "--skip", "long"]).done();
}

#[test]
fn a_large_collection_with_a_late_element_that_is_too_long_leaves_the_key_of_the_mesh() {
    let mesh = one_node();
    mesh.admin(&["namespace", "set", "default", "--value-max", "1MiB"]).done();
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let (mut redis, mut ours) = (Client::connect(server.port), Client::connect(resp::port(&mesh.nodes[0])));
    let fill = "EVAL `for i = 1, 3000 do redis.call('RPUSH', 'jobs', string.rep('x', 500)) end` 0";
    run(&mut redis, &[fill, "EVAL `redis.call('RPUSH', 'jobs', string.rep('x', 1100000))` 0"]);
    run(&mut ours, &["RPUSH jobs old"]);
    mesh.cli(&["import", &url(&server)]).ended(1).says(&["1 keys were skipped"]);
    assert_eq!(ours.ask("LLEN jobs"), ":1");
}

#[test]
fn a_dry_run_predicts_evictions_and_an_import_fails_after_them() {
    let mesh = one_node();
    let settings = ["--enable-debug-command", "yes", "--maxmemory-policy", "allkeys-lru"];
    let Some(server) = Redis::start("import", mesh.home(), &settings) else { return };
    mesh.admin(&["namespace", "set", "default", "--eviction", "on"]).done();
    let (mut redis, url) = (Client::connect(server.port), url(&server));
    let memory = |more: &[&str]| -> Value {
        let ran = mesh.cli(&[&["import", &url, "--dry-run", "-o", "json"], more].concat());
        assert_eq!(ran.json()["memory"]["fits"], ran.code() == 0);
        ran.json()["memory"].clone()
    };
    // The node has 64 MiB.
    run(&mut redis, &["DEBUG POPULATE 3500 first 10000"]);
    assert_eq!(memory(&[])["fits"], true);
    mesh.admin(&["namespace", "create", "small", "--memory-max", "8MiB"]).done();
    let limited = memory(&["-n", "small"]);
    assert_eq!((&limited["fits"], &limited["limit"]), (&json!(false), &json!("memory_max of small")), "{limited}");
    assert_eq!(mesh.cli(&["import", &url, "-o", "json"]).done().json()["missing"]["keys"], 0);
    let again = memory(&[]);
    assert_eq!((&again["fits"], &again["needed_bytes"]), (&json!(true), &json!(0)), "it replaces the same keys");

    run(&mut redis, &["DEBUG POPULATE 6000 second 10000"]);
    let planned = mesh.cli(&["import", &url, "--dry-run"]).ended(1).says(&["memory.limit"]).out;
    assert!(planned.contains("does not fit"), "{planned}");
    let report = mesh.cli(&["import", &url, "-o", "json"]).ended(1).says(&["not in the mesh", "memory.limit"]).json();
    assert!(report["missing"]["keys"].as_u64() > Some(2_000), "{report}");
    mesh.cli(&["get", report["missing"]["named"][0].as_str().unwrap()]).ended(1);
}

#[test]
fn a_huge_key_is_never_read_whole() {
    let mesh = one_node();
    // Some hosted servers have no `MEMORY USAGE`.
    for settings in [&[][..], &["--rename-command", "MEMORY", ""]] {
        let Some(server) = Redis::start("import", mesh.home(), settings) else { return };
        let mut redis = Client::connect(server.port);
        let fill = "EVAL `for i = 1, 60000 do redis.call('SADD', 'set', i) redis.call('HSET', 'hash', i, i) end` 0";
        run(&mut redis, &[fill, "SETRANGE long 2000000 x"]);
        let report = mesh.cli(&["import", &url(&server), "-o", "json"]).ended(1).json();
        assert_eq!(report["copied"], 2, "{report}");
        let commands = redis.ask("INFO commandstats");
        assert!(["smembers", "hgetall", "get:"].iter().all(|it| !commands.contains(&format!("_{it}"))), "{commands}");
        let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
        assert_eq!(ours.try_pipeline(&["SCARD set", "HLEN hash"]).unwrap(), [":60000", ":60000"]);
    }
}

#[test]
fn fields_keep_their_expiry_in_small_and_large_hashes() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let mut redis = Client::connect(server.port);
    run(&mut redis, &["HSET small 1 a 2 b"]);
    if redis.ask("HEXPIRE small 1000 FIELDS 1 1").contains("unknown command") {
        writeln!(std::io::stderr(), "SKIPPED: import of expiring fields: needs Redis 7.4 or Valkey 9").unwrap();
        return;
    }
    let fill = "EVAL `for i = 1, 3000 do redis.call('HSET', 'large', i, string.rep('x', 1000)) end` 0";
    run(&mut redis, &[fill, "HEXPIRE large 1000 FIELDS 1 1"]);
    mesh.cli(&["import", &url(&server)]).done();
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    for key in ["small", "large"] {
        assert_eq!(ours.ask(&format!("HTTL {key} FIELDS 1 2")), "[:-1]");
        let left: u64 = ours.ask(&format!("HTTL {key} FIELDS 1 1")).trim_matches(['[', ':', ']']).parse().unwrap();
        assert!((800..=1_001).contains(&left), "{key}: {left}");
    }
}

#[test]
fn import_backup_and_copy_keep_every_detail_of_a_stream() {
    let sets = vec!["resp.listen=127.0.0.1:0"];
    let tables = "[[namespace]]\nname = \"db1\"\nvalue_max = 16384\nn = 1\nr = 1\nw = 1\n";
    let mesh = Mesh::start(Plan { nodes: 1, sets, tables, ..Plan::default() });
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let mut redis = Client::connect(server.port);
    for (key, count) in [("short", 20), ("long", 2_500)] {
        (1..=count).for_each(|id| run(&mut redis, &[&format!("XADD {key} {id}-1 f {id}")]));
        for line in [
            "XGROUP CREATE KEY unread 0",
            "XGROUP CREATE KEY counted 5-1 ENTRIESREAD 3",
            "XGROUP CREATE KEY busy 0",
            "XREADGROUP GROUP busy one COUNT 1200 STREAMS KEY >",
            "XGROUP CREATECONSUMER KEY busy idle",
            "XCLAIM KEY busy two 0 3-1 TIME 1000 RETRYCOUNT 9",
            "XACK KEY busy 2-1",
            "XGROUP SETID KEY busy 10-1",
            "XDEL KEY 7-1",
        ] {
            run(&mut redis, &[&line.replace("KEY", key)]);
        }
    }
    wait_until("the namespace", || mesh.cli(&["namespace", "list"]).out.contains("db1"));
    mesh.admin(&["import", &url(&server), "-n", "db1"]).done();
    mesh.cli(&["import", &url(&server), "-n", "db1", "--verify"]).done();
    mesh.cli(&["backup", "db1", "streams.backup"]).done();
    mesh.cli(&["restore", "streams.backup", "-n", "default"]).done();

    // Versions of Redis differ in the fields that are left out.
    let comparable = |info: &str| {
        let (mut words, mut kept) = (info.split([' ', '[', ']']).filter(|word| !word.is_empty()), Vec::new());
        while let Some(word) = words.next() {
            match word {
                "radix-tree-keys" | "radix-tree-nodes" | "active-time" => drop(words.next()),
                word => kept.push(word.to_owned()),
            }
        }
        kept
    };
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    for key in ["short", "long"] {
        let info = |client: &mut Client, key: &str| client.ask(&format!("XINFO STREAM {key} FULL COUNT 0"));
        ours.ask("SELECT 1");
        let imported = info(&mut ours, key);
        assert!(imported.contains("entries-read nil") && imported.contains("entries-read :3"), "{imported:.300}");
        let [theirs, copied] = [info(&mut redis, key), imported.clone()].map(|info| comparable(&info));
        let differs = theirs.iter().zip(&copied).position(|(one, other)| one != other);
        assert_eq!(differs.map(|at| (&theirs[at - 3..=at], &copied[at])), None, "the import of {key}");
        assert_eq!(theirs.len(), copied.len());
        run(&mut ours, &["SELECT 0", &format!("COPY {key} copy REPLACE")]);
        assert!(info(&mut ours, key) == imported, "the backup of {key}");
        assert!(info(&mut ours, "copy") == imported, "the copy of {key}");
    }
}
