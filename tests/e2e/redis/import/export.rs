//! `meshwork export`: Redis gets back what an import has copied.

use super::{one_node, put, run, url};
use crate::support::mesh::{Mesh, Plan};
use crate::support::resp::{self, Client, Redis};

const FILL: &[&str] = &[
    "MSET text hello number 42",
    "SET lasting later EX 1000",
    "HSET hash a 1 b 2",
    "EXPIRE hash 2000",
    "SADD set x y",
    "ZADD ranked 0.1 one -inf none 1e300 huge",
    "RPUSH list a b a",
    "PFADD visits a b c",
    "EVAL `for i = 1, 9 do redis.call('XADD', 'stream', '1-' .. i, 'n', i) end` 0",
    "XGROUP CREATE stream workers 0",
    "XGROUP CREATE stream idle $",
    "XREADGROUP GROUP workers one COUNT 6 STREAMS stream >",
    "XACK stream workers 1-3",
    "XDEL stream 1-5",
    "XTRIM stream MINID 1-3",
    "XGROUP CREATE empty g $ MKSTREAM",
    "EVAL `for i = 1, 3000 do local long = string.rep('x', 400) .. i \
     redis.call('RPUSH', 'long', long) redis.call('ZADD', 'board', i, long) end` 0",
    "FUNCTION LOAD `#!lua name=tools\nredis.register_function('one', function() return 1 end)`",
    "SELECT 3",
    "SET other 1",
    "SELECT 0",
];

const READS: &[&str] = &[
    "MGET text number lasting",
    "HMGET hash a b",
    "SORT set ALPHA",
    "ZRANGE ranked 0 -1 WITHSCORES",
    "LRANGE list 0 -1",
    "PFCOUNT visits",
    "PFADD visits b",
    "XINFO STREAM stream",
    "XRANGE stream - +",
    "XINFO GROUPS stream",
    "XPENDING stream workers",
    "XINFO GROUPS empty",
    "LRANGE long 0 -1",
    "ZRANGE board 0 -1 WITHSCORES",
    "FCALL one 0",
    "DBSIZE",
    "SELECT 3",
    "GET other",
    "SELECT 0",
];

#[test]
fn redis_gets_back_all_types_with_their_expiries() {
    let mesh = one_node();
    let [Some(old), Some(new)] = [(); 2].map(|()| Redis::start("export", mesh.home(), &[])) else { return };
    let (mut before, mut after) = (Client::connect(old.port), Client::connect(new.port));
    run(&mut before, FILL);
    put(&mut before, &[b"SET", b"\xff\0\r\n", b"\0\xfe"]);
    mesh.admin(&["import", &url(&old)]).done();
    let export = |flags: &[&str]| mesh.admin(&[&["export", &url(&new)], flags].concat());
    export(&["--verify"]).ended(1).says(&["differ between the mesh and Redis"]);
    let report = export(&["-o", "json"]).done().json();
    assert_eq!((&report["copied"], &report["libraries"]), (&14.into(), &1.into()), "{report}");
    for line in READS {
        // The nodes of a stream's tree depend on its history.
        let facts = |answer: String| {
            answer.split(" radix-tree-keys").next().unwrap().to_owned()
                + answer.split("last-generated-id").nth(1).unwrap_or_default()
        };
        assert_eq!(facts(after.ask(line)), facts(before.ask(line)), "{line}");
    }
    for (key, seconds) in [("lasting", 900..=1000), ("hash", 1900..=2000), ("list", -1..=-1)] {
        assert!(seconds.contains(&after.ask(&format!("TTL {key}"))[1..].parse::<i64>().unwrap()), "{key}");
    }
    export(&["--verify"]).done();

    let changes = ["RPUSH list c", "INCR number", "SET cache:1 x", "DEL text", "SELECT 3", "DEL other"];
    run(&mut Client::connect(resp::port(&mesh.nodes[0])), &changes);
    run(&mut after, &["SET cache:2 theirs"]);
    export(&[]).ended(5).says(&["has 14 keys", "--replace"]);
    mesh.cli(&["export", &url(&new), "--replace"]).ended(5).says(&["--skip-functions"]);
    assert!(
        export(&["--replace", "--skip", "cache:*"]).done().out.contains("1 keys in database 3 that the mesh lacks")
    );
    assert_eq!(
        after.try_pipeline(&["LRANGE list 0 -1", "MGET number text cache:1 cache:2", "SELECT 3", "DBSIZE"]).unwrap(),
        ["[a b a c]", "[43 nil nil theirs]", "+OK", ":0"]
    );
    let text = export(&["--verify"]).ended(1).out;
    assert!(
        text.contains("cache:1 in default: missing in Redis") && text.contains("cache:2 in default: only in Redis"),
        "{text}"
    );

    mesh.admin(&["namespace", "create", "sessions", "--n", "1"]).done();
    mesh.admin(&["set", "ada", "1", "-n", "sessions"]).done();
    export(&["--replace"]).ended(5).says(&["sessions has keys", "--all-databases"]);
    assert!(export(&["--replace", "--all-databases"]).done().out.contains("the namespaces sessions"));
}

#[test]
fn an_export_that_redis_cannot_take_fails() {
    let mesh = one_node();
    let Some(server) = Redis::start("export", mesh.home(), &[]) else { return };
    let (mut redis, mut ours) = (Client::connect(server.port), Client::connect(resp::port(&mesh.nodes[0])));
    run(&mut ours, &["HSET hash a 1 b 2", "HEXPIRE hash 1000 FIELDS 1 a", "SET text 1"]);
    let export = || mesh.cli(&["export", &url(&server), "--replace"]);
    if redis.ask("HTTL hash FIELDS 1 a").contains("unknown command") {
        assert!(export().ended(1).out.contains("hash: the expiry of fields needs Redis 7.4"));
        assert_eq!(redis.ask("KEYS *"), "[text]");
    } else {
        export().done();
        assert!(redis.ask("HTTL hash FIELDS 2 b a").starts_with("[:-1 :"));
        mesh.cli(&["export", &url(&server), "--verify"]).done();
    }
    run(&mut redis, &["CONFIG SET maxmemory 1"]);
    export().ended(1).says(&["Redis refuses the writes: OOM"]);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn an_export_of_a_full_cache_has_the_keys_that_only_one_owner_has_kept() {
    let mesh =
        Mesh::start(Plan { shards: 1, memory: "32MiB", sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let Some(server) = Redis::start("export", mesh.home(), &[]) else { return };
    mesh.admin(&["namespace", "set", "default", "--eviction", "on"]).done();
    let (mut ours, value) = (Client::connect(resp::port(&mesh.nodes[0])), "x".repeat(20_000));
    for key in 0..3_000 {
        ours.ask_until(&format!("SET key:{key} {value}"), "+OK");
        // A node keeps the keys that it has read, so the owners evict different ones.
        ours.ask(&format!("GET key:{}", key * 7 % (key + 1) / 2));
    }
    mesh.cli(&["export", &url(&server)]).done();
    mesh.cli(&["export", &url(&server), "--verify"]).done();
    let keys: usize = Client::connect(server.port).ask("DBSIZE")[1..].parse().unwrap();
    assert!((500..3_000).contains(&keys), "{keys} keys");
}

#[test]
fn an_export_names_a_database_that_redis_lacks_and_writes_nothing() {
    let mesh = one_node();
    let Some(server) = Redis::start("export", mesh.home(), &["--databases", "2"]) else { return };
    let mut ours = Client::connect(resp::port(&mesh.nodes[0]));
    run(&mut ours, &["SET first 1", "SELECT 3", "SET other 1"]);
    let (mut redis, url) = (Client::connect(server.port), url(&server));
    mesh.cli(&["export", &url]).ended(1).says(&["database 3", "`databases`", "/NUMBER"]);
    assert_eq!(redis.ask("DBSIZE"), ":0");
    mesh.cli(&["export", &format!("{url}/0")]).done();
    assert_eq!(redis.ask("KEYS *"), "[first]");
}
