//! An import carries the source's eviction policy and persistence over, or refuses.

use super::follow::Import;
use super::{one_node, run, url};
use crate::support::{
    mesh::{Mesh, Plan},
    resp::{self, Client, Redis},
    wait::wait_until,
};

/// The eviction policy and the ack of a namespace.
fn settings(mesh: &Mesh, name: &str) -> String {
    let shown = mesh.admin(&["namespace", "show", name, "-o", "json"]).done().json();
    format!("{} {}", shown["eviction"].as_str().unwrap(), shown["ack"].as_str().unwrap())
}

fn ask(mesh: &Mesh, lines: &[&str]) -> Vec<String> {
    Client::connect(resp::port(&mesh.nodes[0])).try_pipeline(lines).unwrap()
}

#[test]
fn the_databases_of_a_stock_redis_become_durable_and_evict_nothing() {
    let mut mesh = Mesh::start(Plan { nodes: 1, kept: true, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let stock = ["--save", "3600 1", "--repl-diskless-sync-delay", "0"];
    let Some(server) = Redis::start("import", mesh.home(), &stock) else { return };
    let (mut redis, url) = (Client::connect(server.port), url(&server));
    let library = "FUNCTION LOAD `#!lua name=tools\nredis.register_function('one', function() return 1 end)`";
    run(&mut redis, &[library, "SET k zero", "SELECT 2", "SET k two"]);
    mesh.admin(&["namespace", "create", "db2", "--n", "1"]).done();
    mesh.admin(&["set", "theirs", "1", "-n", "db2"]).done();

    let before = mesh.admin(&["namespace", "list", "-o", "json"]).done().out;
    mesh.admin(&["import", &url]).ended(5).says(&["on disk (save)", "theirs", "--keep-settings", "flush db2"]);
    mesh.admin(&["import", &format!("{url}/0"), "-n", "default"]).ended(5).says(&["--ack log"]);
    mesh.admin(&["del", "theirs", "-n", "db2"]).done();
    let planned = mesh.admin(&["import", &url, "--dry-run"]).done().out;
    assert!(planned.contains("db0 gets ack log") && planned.contains("db2-log gets eviction none"), "{planned}");
    assert_eq!(mesh.admin(&["namespace", "list", "-o", "json"]).done().out, before);

    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    run(&mut redis, &["SELECT 5", "SET k five"]);
    import.switch(0, "every write");
    for name in ["db0", "db2-log", "db5", "redis-functions"] {
        assert_eq!(settings(&mesh, name), "none log", "{name}");
    }
    mesh.kill(0);
    mesh.launch(0);
    wait_until("the new Redis port", || Client::try_connect(resp::port(&mesh.nodes[0])).is_ok());
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    for (line, answer) in [("GET k", "zero"), ("FCALL one 0", ":1"), ("SELECT 2", "+OK"), ("GET k", "two")] {
        ours.ask_until(line, answer);
    }
    assert_eq!(ask(&mesh, &["SELECT 5", "GET k"]), ["+OK", "five"]);

    run(&mut redis, &["CONFIG SET appendonly yes appendfsync always"]);
    mesh.admin(&["import", &url]).ended(5).says(&["appendfsync always", "--ack fsync"]);
}

#[test]
fn eviction_follows_the_source_and_a_mesh_without_disks_refuses_persistence() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &["--maxmemory-policy", "allkeys-lru"]) else { return };
    let (mut redis, url) = (Client::connect(server.port), url(&server));
    run(&mut redis, &["SET k v"]);
    let import = |flags: &[&str]| mesh.admin(&[&["import", &url], flags].concat());

    // The keys of the mesh never become easier to evict.
    mesh.admin(&["namespace", "set", "default", "--eviction", "volatile"]).done();
    mesh.admin(&["set", "queue", "1"]).done();
    import(&[]).done().says(&["default keeps eviction volatile"]);
    mesh.admin(&["namespace", "flush", "default"]).done();
    import(&[]).done();
    assert_eq!(settings(&mesh, "default"), "on mem");

    run(&mut redis, &["CONFIG SET maxmemory-policy volatile-ttl"]);
    mesh.cli(&["import", &url]).ended(5).says(&["namespace set default --eviction volatile", "--keep-settings"]);
    import(&["--keep-settings"]).done();
    assert_eq!(settings(&mesh, "default"), "on mem");
    import(&[]).done();
    assert_eq!(settings(&mesh, "default"), "volatile mem");
    run(&mut redis, &["CONFIG SET maxmemory-policy noeviction"]);
    import(&[]).done().says(&["because the source has maxmemory-policy noeviction"]);
    assert_eq!(settings(&mesh, "default"), "none mem");

    mesh.admin(&["namespace", "create", "brief", "--ttl-max", "1h", "--n", "1"]).done();
    import(&["-n", "brief"]).ended(5).says(&["ttl_max", "--keep-settings"]);
    run(&mut redis, &["SET k new", "SAVE", "CONFIG SET save `60 1`"]);
    import(&[]).ended(5).says(&["on disk (save)", "has no disk", "--keep-settings"]);
    mesh.admin(&["import", "dump.rdb"]).ended(5).says(&["is a file", "--keep-settings"]);
    run(&mut redis, &["CONFIG SET save ``", "ACL SETUSER default -config"]);
    import(&["--follow", "--replace"]).ended(5).says(&["hides whether", "--keep-settings"]);
    assert_eq!(ask(&mesh, &["GET k"]), ["v"]);
}
