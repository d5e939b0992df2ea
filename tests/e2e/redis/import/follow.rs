//! `import --follow` under a mixed write load and through faults: after the switch both sides are equal.

use super::{one_node, run, sources::cluster_node, url, verify::content_differences};
use crate::support::{
    mesh::{Mesh, Plan},
    process::Process,
    resp::{self, Client, Redis},
    wait::{LIMIT, wait_until},
};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

/// `#` is the number of the step, and `%` that number modulo 7.
const LOAD: &[&str] = &[
    "INCR counter",
    "MSET a:% # b:% #",
    "SET brief:# x PX 200",
    "SET session:% # EX 1000",
    "PERSIST session:3",
    "RENAME a:% renamed:%",
    "DEL b:2 shape",
    "SADD shape #",
    "SET shape #",
    "HINCRBY hash f% 1",
    "ZINCRBY board 0.1 m%",
    "RPUSH jobs # #",
    "LMOVE jobs done LEFT RIGHT",
    "SORT done LIMIT 0 5 DESC STORE sorted",
    "PFADD visits #",
    "XADD stream MAXLEN 50 * n #",
    "XREADGROUP GROUP g c% COUNT 1 STREAMS stream >",
    "EVAL `redis.call('INCRBY', 'undeclared', 2) redis.call('SADD', 'set', #, -#) redis.call('SPOP', 'set')` 0",
    "MULTI",
    "APPEND text %",
    "COPY hash copied:% DB 1 REPLACE",
    "MOVE renamed:% 2",
    "EXEC",
];

pub(super) fn source(mesh: &Mesh, settings: &[&str]) -> Option<(Redis, Client)> {
    let server = Redis::start("import", mesh.home(), &[&["--repl-diskless-sync-delay", "0"], settings].concat())?;
    let mut redis = Client::connect(server.port);
    run(&mut redis, &["XGROUP CREATE stream g 0 MKSTREAM", "SET old 1"]);
    Some((server, redis))
}

fn step(redis: &mut Client) {
    static STEPS: AtomicU64 = AtomicU64::new(1);
    let number = STEPS.fetch_add(1, Ordering::Relaxed);
    let fill = |line: &str| line.replace('#', &number.to_string()).replace('%', &(number % 7).to_string());
    LOAD.iter().for_each(|line| run(redis, &[&fill(line)]));
    // Servers before Redis 7.4 refuse this.
    redis.ask(&fill("HEXPIRE hash 1000 FIELDS 1 f%"));
}

pub(super) struct Import(Process);

impl Import {
    pub(super) fn start(mesh: &Mesh, server: &Redis, flags: &[&str]) -> Self {
        Self::of_url(mesh, &url(server), flags)
    }

    pub(super) fn of_url(mesh: &Mesh, url: &str, flags: &[&str]) -> Self {
        let command = mesh.command(&mesh.seeds(), &mesh.admin, &[&["import", url, "--follow"], flags].concat());
        let log = mesh.home().join("import.log");
        std::fs::write(&log, "").unwrap();
        Self(Process::start("import", command, log))
    }

    /// Repeats `work` until the import has said `words`.
    pub(super) fn until(&mut self, words: &str, mut work: impl FnMut()) {
        wait_until(words, || {
            work();
            let (ended, has_said) = (self.0.ended(), self.0.said().contains(words));
            assert!(has_said || ended.is_none(), "it has ended without {words:?}");
            has_said
        });
    }

    pub(super) fn ends(mut self, code: i32, words: &str) {
        assert_eq!(self.0.wait(LIMIT).code(), Some(code));
        self.until(words, || {});
    }

    pub(super) fn switch(self, code: i32, words: &str) {
        self.0.signal(libc::SIGINT);
        self.ends(code, words);
    }
}

fn assert_equal(mesh: &Mesh, server: &Redis) {
    let report = mesh.cli(&["import", &url(server), "--verify", "--all-databases", "-o", "json"]).json();
    assert!(content_differences(&report).is_empty(), "{report}");
    let (mut redis, mut ours) = (Client::connect(server.port), Client::connect(resp::port(&mesh.nodes[0])));
    for line in ["MGET counter undeclared text old", "LRANGE jobs 0 -1", "XPENDING stream g", "TTL session:3"] {
        ours.ask_until(line, &redis.ask(line));
    }
}

#[test]
fn a_replica_resumes_after_a_short_break_and_copies_again_after_a_long_one() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    let mut import = Import::start(&mesh, &server, &["--pause", "10m"]);
    import.until("To switch", || step(&mut redis));
    // The lost commands exceed the server's backlog of 1 MiB, or 10 MiB in Valkey.
    let flood = "EVAL `for i = 1, 120 do redis.call('SET', 'flood', string.rep('x', 100000)) end` 0";
    import.0.signal(libc::SIGSTOP);
    run(&mut redis, &["CLIENT KILL TYPE replica", "DEL old", flood]);
    import.0.signal(libc::SIGCONT);
    import.until("copying all keys again", || step(&mut redis));
    wait_until("the delete", || mesh.cli(&["get", "old"]).code() == 1);
    run(&mut redis, &["CLIENT KILL TYPE replica", "CLIENT KILL TYPE normal"]);
    import.until("resumed", || step(&mut redis));
    (0..20).for_each(|_| step(&mut redis));
    import.switch(0, "before the pause ends");
    redis.send(&[b"INCR", b"counter"]);
    assert_equal(&mesh, &server);
    mesh.cli(&["import", &url(&server), "--follow"]).ended(5).says(&["has keys", "--replace"]);
}

#[test]
fn without_psync_it_follows_notifications_and_repairs_what_they_miss() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &["--rename-command", "PSYNC", ""]) else { return };
    Import::start(&mesh, &server, &[]).ends(1, "set it to EA");
    run(&mut redis, &["CONFIG SET notify-keyspace-events EAm", "SELECT 3", "SET flushed 1", "SELECT 0"]);
    let mut import = Import::start(&mesh, &server, &["--all-databases"]);
    import.until("To switch", || step(&mut redis));
    run(&mut redis, &["SELECT 3", "FLUSHDB", "SELECT 0", "DEL old"]);
    wait_until("the delete", || mesh.cli(&["get", "old"]).code() == 1);
    import.switch(0, "keys differ: copying them again");
    assert_equal(&mesh, &server);
}

#[test]
fn the_count_of_changed_keys_includes_deletes_and_outlasts_a_comparison() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    let mut import = Import::start(&mesh, &server, &["--verify"]);
    import.until("To switch", || {});
    run(&mut redis, &["DEL old stream", "SET new 1", "SET newer 1", "SET newest 1"]);
    import.until("lag 0: 5 changed keys copied", || {});
    import.switch(0, "all keys once, and 5 changed keys");
}

#[test]
fn closed_pipes_do_not_change_the_exit_code() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    run(&mut redis, &["SETRANGE long 2000000 x"]);
    let closed = || std::io::pipe().unwrap().1;
    let command = |flag: &str| mesh.command(&mesh.seeds(), &mesh.admin, &["import", &url(&server), flag]);
    let mut import = command("--follow").stdout(closed()).stderr(Stdio::piped()).spawn().unwrap();
    let has_copied = BufReader::new(import.stderr.take().unwrap()).lines().any(|it| it.unwrap().contains("To switch"));
    Command::new("sh").args(["-c", &format!("kill -INT {}", import.id())]).status().unwrap();
    assert_eq!((has_copied, import.wait().unwrap().code()), (true, Some(1)));
    for (flag, code) in [("--verify", 1), ("--keep", 1), ("--skip=long", 0)] {
        assert_eq!(command(flag).stdout(closed()).stderr(closed()).status().unwrap().code(), Some(code), "{flag}");
    }
}

#[test]
fn the_switch_fails_if_keys_change_without_notifications() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    run(&mut redis, &["ACL SETUSER default -@dangerous"]);
    let mut import = Import::start(&mesh, &server, &["--keep-settings"]);
    import.until("To switch", || {});
    run(&mut redis, &["INCR old"]);
    import.switch(1, "add EA");
}

#[test]
fn notifications_that_are_turned_off_fail_the_switch() {
    let mesh = one_node();
    let settings = ["--rename-command", "PSYNC", "", "--notify-keyspace-events", "EA"];
    let Some((server, mut redis)) = source(&mesh, &settings) else { return };
    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    run(&mut redis, &["CONFIG SET notify-keyspace-events Ex", "INCR old"]);
    import.switch(1, "notify-keyspace-events is");
}

#[test]
fn writes_to_the_mesh_are_repaired_and_keys_of_other_clients_stay() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    run(&mut redis, &["MSET a 1 b 2 theirs 3", "RPUSH list x"]);
    let (mut import, mut ours) = (Import::start(&mesh, &server, &[]), Client::connect(resp::port(&mesh.nodes[0])));
    import.until("To switch", || {});
    mesh.admin(&["namespace", "flush", "default"]).done();
    ours.ask_until("MGET a b old theirs", "[1 2 1 3]");
    run(&mut redis, &["DEL theirs"]);
    ours.ask_until("EXISTS theirs", ":0");
    run(&mut ours, &["SET theirs kept", "DEL a", "SET b other", "RPUSH list y"]);
    // This copies all keys again.
    run(&mut redis, &["SWAPDB 1 2"]);
    import.switch(0, "other clients wrote to");
    assert_eq!(ours.try_pipeline(&["MGET a b theirs", "LRANGE list 0 -1"]).unwrap(), ["[1 2 kept]", "[x]"]);

    mesh.admin(&["namespace", "flush", "default"]).done();
    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    run(&mut ours, &["SET both theirs"]);
    import.until("another client writes", || {});
    run(&mut redis, &["SET both source"]);
    import.ends(2, "another client has created the key both");
    assert_eq!(ours.ask("GET both"), "theirs");
}

#[test]
fn databases_go_where_clients_select_them_with_the_settings_of_the_first() {
    let mesh = Mesh::start(Plan {
        nodes: 1,
        sets: vec!["resp.listen=127.0.0.1:0", "resp.databases=main,sessions"],
        ..Plan::default()
    });
    let Some((server, mut redis)) = source(&mesh, &["--databases", "32"]) else { return };
    mesh.admin(&["namespace", "create", "main", "--eviction", "none", "--n", "1"]).done();
    run(&mut redis, &["SET cache:1 x", "SELECT 1", "SET k one", "SELECT 2", "SET k two", "SELECT 20", "SET k twenty"]);
    run(&mut redis, &["SELECT 0"]);
    let mut import = Import::start(&mesh, &server, &["--skip", "cache:*", "--skip", "tmp"]);
    import.until("To switch", || {});
    run(&mut redis, &["MSET cache:2 x tmp x new 1"]);
    import.switch(0, "cache:* or tmp");
    let lines = ["MGET old new cache:1 cache:2 tmp", "SELECT 1", "GET k", "SELECT 2", "GET k", "SELECT 20", "GET k"];
    let found = Client::connect(resp::port(&mesh.nodes[0])).try_pipeline(&lines).unwrap();
    assert_eq!(found, ["[1 1 nil nil nil]", "+OK", "one", "+OK", "two", "+OK", "twenty"]);
    for name in ["sessions", "db2", "db20"] {
        assert_eq!(mesh.admin(&["namespace", "show", name, "-o", "json"]).done().json()["eviction"], "none");
    }

    // A namespace takes one database, also if the source begins to use a second one later.
    run(&mut redis, &["FLUSHALL"]);
    let mut import = Import::start(&mesh, &server, &["-n", "default"]);
    import.until("To switch", || {});
    run(&mut redis, &["SELECT 1", "SET k late"]);
    import.switch(5, "keys in database 1");
}

#[test]
fn a_restart_of_the_source_deletes_nothing_from_the_mesh_also_without_info() {
    let mesh = one_node();
    let without_info = ["--rename-command", "INFO", "", "--notify-keyspace-events", "EA"];
    for (settings, words) in [(&[][..], "has restarted"), (&without_info, "shows no run_id")] {
        let Some((server, _)) = source(&mesh, settings) else { return };
        let (mut import, port) = (Import::start(&mesh, &server, &["--replace"]), server.port.to_string());
        import.until("To switch", || {});
        drop(server);
        let _empty =
            Redis::start("import", mesh.home(), &[settings, &["--port", &port, "--dbfilename", "none.rdb"]].concat());
        import.ends(1, words);
        mesh.cli(&["get", "old"]).done();
    }
}

#[test]
fn a_replica_is_refused_without_info() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &["--notify-keyspace-events", "EA"]) else { return };
    run(&mut redis, &["ACL SETUSER default -info"]);
    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    // A replica of itself never syncs.
    run(&mut redis, &[&format!("REPLICAOF 127.0.0.1 {}", server.port)]);
    import.switch(1, "is a replica");
    Import::start(&mesh, &server, &["--replace"]).ends(1, "is a replica");
}

#[test]
fn replace_names_the_namespaces_that_lose_keys() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    run(&mut redis, &["SELECT 2", "MSET a 1 b 2"]);
    mesh.admin(&["import", &url(&server), "--all-databases"]).done();
    run(&mut redis, &["FLUSHDB"]);
    let refusal = mesh.admin(&["import", &url(&server), "--all-databases", "--follow"]);
    refusal.ended(5).says(&["default has keys", "db2 has keys", "whose database is empty"]);
    Import::start(&mesh, &server, &["--replace"]).ends(5, "add --all-databases to delete these keys");
    Import::start(&mesh, &server, &["--all-databases", "--replace"]).until("deleted 2 keys in db2", || {});
}

#[test]
fn an_acl_must_allow_unpause_and_only_the_stored_keys() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    run(&mut redis, &["FLUSHALL", "GEOADD app:g 1 1 1", "ACL SETUSER default resetkeys ~app:* -client|unpause"]);
    Import::start(&mesh, &server, &["--pause", "1m"]).ends(5, "could not end the pause");
    let mut import = Import::start(&mesh, &server, &[]);
    import.until("To switch", || {});
    run(&mut redis, &["SORT app:g store app:a DESC", "GEORADIUSBYMEMBER app:g 1 5 km STOREDIST app:b"]);
    Client::connect(resp::port(&mesh.nodes[0])).ask_until("EXISTS app:a app:b", ":2");
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn no_write_is_lost_when_a_node_dies() {
    for settings in [&[][..], &["--rename-command", "REPLCONF", "", "--notify-keyspace-events", "EA"]] {
        let mut mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
        let Some((server, mut redis)) = source(&mesh, settings) else { return };
        step(&mut redis);
        let mut import = Import::start(&mesh, &server, &["--all-databases"]);
        import.until("To switch", || step(&mut redis));
        mesh.kill(2);
        run(&mut redis, &["CLIENT KILL TYPE replica", "CLIENT KILL TYPE pubsub", "CLIENT KILL TYPE normal", "DEL old"]);
        import.until("a node of the mesh", || step(&mut redis));
        import.switch(0, "; 0 differ");
        assert_equal(&mesh, &server);
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn an_unsafe_switch_fails() {
    let mesh = one_node();
    let Some((server, mut redis)) = source(&mesh, &[]) else { return };
    let start = |flags: &[&str]| {
        let mut import = Import::start(&mesh, &server, &[&["--replace"], flags].concat());
        import.until("To switch", || {});
        import
    };
    let import = start(&["--backlog-max", "16KiB"]);
    run(&mut redis, &["EVAL `for i = 1, 50000 do redis.call('SET', i, i) end` 0"]);
    import.ends(1, "faster than the import can follow");

    // Deletes look like expiries in the replication stream.
    run(&mut redis, &["FLUSHALL", "EVAL `for i = 1, 3000 do redis.call('SET', i, i) end` 0"]);
    let mut import = start(&["--wait", "2s"]);
    let mut delete = || run(&mut redis, &["EVAL `redis.call('DEL', redis.call('RANDOMKEY'))` 0"]);
    delete();
    import.0.signal(libc::SIGINT);
    import.until("do not switch", delete);
    import.ends(1, "clients still write");

    start(&["--pause", "1ms"]).switch(1, "raise --pause");
    let import = start(&["--pause", "10m"]);
    run(&mut redis, &["SETRANGE long 2000000 x"]);
    import.switch(1, "long in default");
    run(&mut redis, &["DEL long"]);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn each_primary_of_a_cluster_is_followed() {
    let mesh = one_node();
    let Some(nodes) = (0..2).map(|_| cluster_node(&mesh)).collect::<Option<Vec<_>>>() else { return };
    let mut clients: Vec<Client> = nodes.iter().map(|(node, _)| Client::connect(node.port)).collect();
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", nodes[0].0.port, nodes[0].1);
    run(&mut clients[0], &["CLUSTER ADDSLOTSRANGE 0 8000"]);
    run(&mut clients[1], &["CLUSTER ADDSLOTSRANGE 8001 16383", &meet]);
    wait_until("the cluster", || clients.iter_mut().all(|it| it.ask("CLUSTER INFO").contains("cluster_state:ok")));
    let count = |clients: &mut [Client]| {
        (0..50).for_each(|key| assert!(clients.iter_mut().any(|it| it.ask(&format!("INCR {key}")).starts_with(':'))));
    };
    let server = &nodes[0].0;
    let mut import = Import::start(&mesh, server, &[]);
    import.until("To switch", || count(&mut clients));
    count(&mut clients);
    run(&mut clients[1], &["FLUSHALL"]);
    import.switch(0, "every write");
    mesh.cli(&["import", &url(server), "--verify"]).done();

    let import = Import::start(&mesh, server, &["--replace"]);
    let migrate = format!("CLUSTER SETSLOT 1 MIGRATING {}", clients[1].ask("CLUSTER MYID"));
    run(&mut clients[0], &[&migrate]);
    import.ends(1, "slots of the cluster");
}
