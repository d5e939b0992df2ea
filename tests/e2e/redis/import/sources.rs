//! The sources of an import: clusters, databases, URLs, busy servers, RDB files and AOFs.

use super::{one_node, put, run, url, value};
use crate::support::{
    command::finish,
    mesh::{Mesh, tcp_port},
    process::Process,
    resp::{self, Client, Redis},
    wait::{LIMIT, wait_until},
};
use serde_json::json;

/// Starts a node of a Redis Cluster. Returns it with the port of its cluster bus.
pub(super) fn cluster_node(mesh: &Mesh) -> Option<(Redis, u16)> {
    let bus = tcp_port();
    let (port, file) = (bus.to_string(), format!("nodes-{bus}.conf"));
    let settings = ["--cluster-enabled", "yes", "--cluster-port", &port, "--cluster-config-file", &file];
    let settings = [&settings[..], &["--repl-diskless-sync-delay", "0", "--dbfilename", &port]].concat();
    Some((Redis::start("import", mesh.home(), &settings)?, bus))
}

#[test]
fn a_cluster_is_copied_whole_or_the_import_fails() {
    const KEYS: u64 = 300;
    let mesh = one_node();
    let Some(nodes) = (0..4).map(|_| cluster_node(&mesh)).collect::<Option<Vec<_>>>() else { return };
    let mut clients: Vec<Client> = nodes.iter().map(|(node, _)| Client::connect(node.port)).collect();
    let ids: Vec<String> = clients.iter_mut().map(|client| client.ask("CLUSTER MYID")).collect();
    for (at, slots) in ["0 5000", "5001 11000", "11001 16383"].into_iter().enumerate() {
        let epoch = format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1);
        run(&mut clients[at], &[&epoch, &format!("CLUSTER ADDSLOTSRANGE {slots}")]);
    }
    for (node, bus) in &nodes[1..] {
        run(&mut clients[0], &[&format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port)]);
    }
    wait_until("the cluster", || clients.iter_mut().all(|it| it.ask("CLUSTER INFO").contains("cluster_state:ok")));
    run(&mut clients[3], &[&format!("CLUSTER REPLICATE {}", ids[0])]);
    for key in 0..KEYS {
        assert!(clients[..3].iter_mut().any(|client| client.ask(&format!("SET key:{key} {key}")) == "+OK"));
    }
    let first = clients[0].ask("DBSIZE");
    wait_until("the replica", || {
        clients[3].ask("DBSIZE") == first && clients[3].ask("CLUSTER SLOTS").contains(&ids[3])
    });

    // The address of a primary, and that of its replica.
    for at in [0, 3] {
        assert_eq!(mesh.cli(&["import", &url(&nodes[at].0), "-o", "json"]).done().json()["copied"], KEYS);
    }
    run(&mut clients[0], &["ACL SETUSER reader on >secret ~* +@read"]);
    let hidden = url(&nodes[0].0).replace("//", "//reader:secret@");
    mesh.cli(&["import", &format!("{hidden}/0")]).ended(1).says(&["cannot list the primaries", "+cluster|slots"]);
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    (0..KEYS).for_each(|key| assert_eq!(ours.ask(&format!("GET key:{key}")), key.to_string()));

    // An unfinished migration. The slot of `bar` is 5061, and its new node answers `MOVED`.
    run(&mut clients[1], &["SET bar 1"]);
    run(&mut clients[0], &[&format!("CLUSTER SETSLOT 5061 IMPORTING {}", ids[1])]);
    run(&mut clients[1], &[&format!("CLUSTER SETSLOT 5061 MIGRATING {}", ids[0])]);
    mesh.cli(&["import", &url(&nodes[0].0), "--cluster"]).ended(1).says(&["slots", "resharding"]);
    run(&mut clients[1], &[&format!("MIGRATE 127.0.0.1 {} bar 0 30000", nodes[0].0.port)]);
    let moved = mesh.cli(&["import", &url(&nodes[0].0)]).ended(1).says(&["resharding"]);
    assert!(moved.out.contains("another node of the cluster: bar"), "{}", moved.out);
}

#[test]
fn all_databases_go_to_the_namespaces_that_select_finds() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let (mut redis, url) = (Client::connect(server.port), url(&server));
    run(&mut redis, &["SET k zero", "SELECT 3", "SET k three", "HSET h a 1", "SELECT 12", "SET k twelve"]);

    let planned = mesh.cli(&["import", &url, "--keep", "--dry-run", "-o", "json"]).done().json();
    assert_eq!((&planned["copied"], &planned["created"]), (&json!(4), &json!(["db3", "db12"])), "{planned}");
    mesh.cli(&["import", &url]).ended(5).says(&["meshwork namespace create db12"]);
    mesh.admin(&["import", &url, "-n", "default"]).ended(5).says(&["keys in database 3", "--database"]);
    mesh.admin(&["import", &format!("{url}/3"), "--all-databases"]).ended(2).says(&["database 3"]);
    mesh.admin(&["import", &format!("{url}/3"), "--database", "4"]).ended(2).says(&["database 3"]);

    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    let report = mesh.admin(&["import", &format!("{url}/3"), "-o", "json"]).done().json();
    assert_eq!((&report["copied"], &report["left"]["databases"]), (&json!(2), &json!({ "0": 1, "12": 1 })));
    assert_eq!(ours.try_pipeline(&["GET k", "SELECT 3", "GET k"]).unwrap(), ["nil", "+OK", "three"]);
    mesh.cli(&["import", &format!("{url}/3"), "--verify"]).done();
    mesh.cli(&["import", &url, "--verify"]).ended(1).says(&["lacks database 12"]);

    let report = mesh.admin(&["import", &url, "-o", "json"]).done().json();
    assert_eq!((&report["copied"], &report["left"]["databases"]), (&json!(4), &json!({})), "{report}");
    let answers = ours.try_pipeline(&["HGET h a", "SELECT 0", "GET k", "SELECT 12", "GET k"]).unwrap();
    assert_eq!(answers, ["1", "+OK", "zero", "+OK", "twelve"]);
    mesh.admin(&["import", &url, "--all-databases", "-n", "db3"]).ended(2).says(&["both", "db3"]);

    // This user can run neither `INFO` nor `CLUSTER`, `CONFIG` or `FUNCTION`.
    run(&mut redis, &["ACL SETUSER reader on >secret ~* +@read"]);
    let url = url.replace("//", "//reader:@");
    let import = |flags: &[&str]| {
        let arguments = [&["import", &url, "--keep-settings", "-o", "json"], flags].concat();
        let mut command = mesh.command(&mesh.seeds(), &mesh.client, &arguments);
        command.env("REDISCLI_AUTH", "secret");
        finish(command, LIMIT)
    };
    import(&[]).ended(1).says(&["cannot list the databases", "+info"]);
    assert_eq!(import(&["--database", "0"]).done().json()["copied"], 1);
    run(&mut redis, &["ACL SETUSER reader +select"]);
    import(&[]).ended(5).says(&["FUNCTION LIST", "--skip-functions"]);
    assert_eq!(import(&["--skip-functions"]).done().json()["copied"], 4);
}

#[test]
fn the_urls_of_other_clients_work() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &["--requirepass", "a/b@c?d#e"]) else { return };
    let (mut redis, port) = (Client::connect(server.port), server.port);
    run(&mut redis, &["AUTH a/b@c?d#e", "SELECT 2", "SET k two"]);
    for url in [
        format!("redis://:a/b@c?d#e@127.0.0.1:{port}/2"),
        format!("valkey://default:a%2Fb%40c%3Fd%23e@127.0.0.1:{port}/2?protocol=3"),
        format!("redis://127.0.0.1:{port}?db=2&password=a/b%40c%3Fd%23e&socket_timeout=5"),
    ] {
        let ran = mesh.admin(&["import", &url, "-o", "json"]).done();
        assert_eq!(ran.json()["copied"], 1, "{url}");
        assert_eq!(ran.err.contains("socket_timeout"), url.contains("socket_timeout"), "{}", ran.err);
    }
    assert_eq!(mesh.cli(&["get", "k", "-n", "db2"]).done().out, "two");
    mesh.cli(&["import", "redis://127.0.0.1:70000"]).ended(2).says(&["port"]);
}

#[test]
fn reading_leaves_the_idle_times_alone() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &["--maxmemory-policy", "allkeys-lfu"]) else { return };
    let mut redis = Client::connect(server.port);
    run(&mut redis, &["SET k v"]);
    let before = redis.ask("OBJECT FREQ k");
    mesh.cli(&["import", &url(&server)]).done();
    // Servers before Redis 7.2 cannot do that.
    let is_supported = redis.ask("CLIENT NO-TOUCH ON") == "+OK";
    assert_eq!(redis.ask("OBJECT FREQ k") == before, is_supported);
}

fn start_import(mesh: &Mesh, url: &str, log: &str) -> Process {
    let command = mesh.command(&mesh.seeds(), &mesh.client, &["import", url, "--wait", "5m"]);
    Process::start("import", command, mesh.home().join(log))
}

#[test]
fn an_import_waits_for_a_script_that_starts_during_the_copy() {
    let mesh = one_node();
    let settings = ["--enable-debug-command", "yes", "--busy-reply-threshold", "10"];
    let Some(server) = Redis::start("import", mesh.home(), &settings) else { return };
    let (mut redis, mut script) = (Client::connect(server.port), Client::connect(server.port));
    run(&mut redis, &["DEBUG POPULATE 20000"]);
    let mut import = start_import(&mesh, &url(&server), "import.log");
    wait_until("the scan", || redis.ask("INFO commandstats").contains("cmdstat_scan"));
    script.send(&[b"EVAL", b"while true do end", b"0"]);
    wait_until("the script", || redis.ask("PING").starts_with("-BUSY"));
    wait_until("the wait", || import.said().contains("BUSY") || import.ended().is_some());
    mesh.cli(&["import", &url(&server), "--wait", "100ms"]).ended(1).says(&["BUSY", "stop it with `SCRIPT KILL`"]);
    run(&mut redis, &["SCRIPT KILL"]);
    assert!(import.wait(LIMIT).success() && import.said().contains("20000 keys: 20000 strings"), "{}", import.said());
    assert_eq!(value(&mesh, "key:19999"), "value:19999");
}

#[test]
fn an_import_waits_for_a_server_that_loads_its_data() {
    let mesh = one_node();
    let Some(saver) = Redis::start("import", mesh.home(), &["--rdbcompression", "no"]) else { return };
    let mut redis = Client::connect(saver.port);
    (0..2_000).for_each(|key| put(&mut redis, &[b"SET", key.to_string().as_bytes(), &[b'x'; 1_100]]));
    run(&mut redis, &["SAVE"]);
    let settings = ["--key-load-delay", "50000", "--loading-process-events-interval-bytes", "1024"];
    let Some(server) = Redis::start("import", mesh.home(), &settings) else { return };
    let mut redis = Client::connect(server.port);
    mesh.cli(&["import", &url(&server), "--wait", "100ms"]).ended(1).says(&["LOADING", "has loaded its data"]);
    let mut import = start_import(&mesh, &url(&server), "import.log");
    wait_until("the wait", || import.said().contains("LOADING"));
    run(&mut redis, &["CONFIG SET key-load-delay 0"]);
    assert!(import.wait(LIMIT).success() && import.said().contains("2000 strings"), "{}", import.said());
}

/// An RDB file with one key of RedisJSON.
const MODULE_KEY: &[u8] = b"REDIS0009\xfe\0\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\0\x05\x02{}\0\xff\0\0\0\0\0\0\0\0";

#[test]
fn an_rdb_file_is_read_through_a_temporary_server() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &["--databases", "32"]) else { return };
    let mut redis = Client::connect(server.port);
    run(&mut redis, &["SET k saved EX 1000", "RPUSH list a b", "SELECT 20", "SET k twenty", "SAVE"]);
    drop(server);
    let (file, temporary) = (mesh.home().join("dump.rdb"), mesh.home().join("tmp"));
    let saved = std::fs::read(&file).unwrap();
    std::fs::create_dir(&temporary).unwrap();
    let import = |arguments: &[&str], variable: &str| {
        let mut command =
            mesh.command(&mesh.seeds(), &mesh.admin, &[&["import", "--keep-settings"], arguments].concat());
        command.env(variable, &temporary);
        finish(command, LIMIT)
    };
    let report = import(&["dump.rdb", "--database", "0", "-o", "json"], "TMPDIR").done().json();
    assert_eq!((&report["copied"], &report["left"]["databases"]), (&json!(2), &json!({ "20": 1 })), "{report}");
    import(&["dump.rdb"], "TMPDIR").done();
    let found = Client::connect(resp::port(&mesh.nodes[0])).try_pipeline(&["GET k", "SELECT 20", "GET k"]).unwrap();
    assert_eq!(found, ["saved", "+OK", "twenty"]);
    assert_eq!(std::fs::read(&file).unwrap(), saved);

    import(&["dump.rdb"], "PATH").ended(1).says(&["valkey-server is not in PATH", "install a redis-server"]);
    import(&["absent.rdb"], "TMPDIR").ended(1).says(&["absent.rdb", "No such file"]);
    for (content, code, words) in [
        (&b"PK\x03\x04"[..], 2, "no RDB file"),
        (MODULE_KEY, 1, "a server with that module"),
        (b"REDIS0999", 1, "RDB format version 999"),
        (&saved[..saved.len() - 20], 1, "truncated or damaged"),
        (&[&saved[..], b"junk"].concat(), 1, "bytes after its RDB data"),
    ] {
        std::fs::write(&file, content).unwrap();
        import(&["dump.rdb"], "TMPDIR").ended(code).says(&[words]);
    }
    assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), 0, "no temporary file stays");
}

#[test]
fn an_aof_is_copied_with_all_its_writes_or_refused() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &["--appendonly", "yes", "--appendfsync", "always"]) else {
        return;
    };
    let (mut redis, parts) = (Client::connect(server.port), mesh.home().join("appendonlydir"));
    let library = "#!lua name=tools\nredis.register_function('one', function() return 1 end)";
    put(&mut redis, &[b"FUNCTION", b"LOAD", library.as_bytes()]);
    run(&mut redis, &["MSET price old session revoked", "BGREWRITEAOF"]);
    redis.ask_until("INFO persistence", "aof_rewrite_in_progress:0");
    run(&mut redis, &["SET price new", "DEL session", "SET order 7", "PING"]);
    drop(server);
    let [base, later] = ["base.rdb", "incr.aof"].map(|it| std::fs::read(parts.join(format!("appendonly.aof.2.{it}"))));
    let (base, later) = (base.unwrap(), later.unwrap());
    let joined = [&base[..], &later].concat();
    let files =
        [("joined", &joined[..]), ("plain", &later), ("cut", &joined[..joined.len() - 3]), ("x.1.base.rdb", &base)];
    files.iter().for_each(|(name, content)| std::fs::write(mesh.home().join(name), content).unwrap());

    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    for source in ["joined", "plain", "appendonlydir", "appendonlydir/appendonly.aof.manifest"] {
        let report = mesh.admin(&["import", source, "--keep-settings"]).done().out;
        assert_eq!(ours.ask("MGET price session order"), "[new nil 7]", "{source}");
        assert_eq!(report.contains("tools"), source != "plain", "{report}");
        assert_eq!(ours.ask("FCALL one 0") == ":1", source != "plain", "{source}");
        ours.ask("FUNCTION FLUSH");
        ours.ask("DEL price order");
    }
    mesh.cli(&["import", "cut"]).ended(1).says(&["Unexpected end of file", "redis-check-aof"]);
    // A server skips a command with an option that it does not know, and starts.
    let newer = b"*4\r\n$3\r\nSET\r\n$5\r\nprice\r\n$1\r\n1\r\n$6\r\nFUTURE\r\n";
    std::fs::write(mesh.home().join("newer"), [&later[..], newer].concat()).unwrap();
    mesh.cli(&["import", "newer"]).ended(1).says(&["syntax error", "as new as the one that wrote"]);
    for part in ["base.rdb", "incr.aof"] {
        mesh.cli(&["import", &format!("appendonlydir/appendonly.aof.2.{part}")]).ended(2).says(&["only one part"]);
    }
    assert_eq!(ours.ask("DBSIZE"), ":0");
    mesh.cli(&["import", "x.1.base.rdb"]).ended(2).says(&["later writes are missing"]);
    assert_eq!(ours.ask(&format!("FUNCTION LOAD `{}`", library.replace("tools", "rival"))), "rival");
    mesh.admin(&["import", "joined", "--keep-settings"]).ended(1).says(&["libraries of functions were skipped"]);
    mesh.admin(&["import", "joined", "--keep-settings", "--skip-functions"]).done();
    for (name, content) in files {
        assert_eq!(std::fs::read(mesh.home().join(name)).unwrap(), content, "{name} is unchanged");
    }
    std::fs::remove_file(parts.join("appendonly.aof.2.incr.aof")).unwrap();
    mesh.cli(&["import", "appendonlydir"]).ended(1).says(&["incr.aof", "whole copy"]);
}
