//! The expiry of hash fields. Debian's Redis is too old for a comparison, so the replies are those of Valkey 9.1.

use super::checks::{self, Cluster, concurrently, numbers};
use crate::support::{mesh::Plan, resp::port, wait::wait_until};
use std::time::{Duration, Instant};

const WRONG_COUNT: &str = "-ERR numfields should be greater than 0 and match the provided number of fields";

/// Commands with their replies. Times are absolute, so that the replies do not depend on the machine's speed.
const TALK: &[(&str, &str)] = &[
    ("HEXPIRE h 100 FIELDS 2 a x", "[:-2 :-2]"),
    ("HSET h a 1 b 2 c 3", ":3"),
    ("HEXPIREAT h 4000000000 XX FIELDS 2 a x", "[:0 :-2]"),
    ("HEXPIREAT h 4000000000 NX FIELDS 3 a b b", "[:1 :1 :0]"),
    ("HPEXPIREAT h 4000000001000 GT FIELDS 2 a c", "[:1 :0]"),
    ("HEXPIREAT h 4000000000 LT FIELDS 1 b", "[:0]"),
    ("HEXPIRETIME h FIELDS 4 a b c x", "[:4000000001 :4000000000 :-1 :-2]"),
    ("HINCRBY h a 1", ":2"),
    ("HINCRBYFLOAT h a 0.5", "2.5"),
    ("HSET h b 2", ":0"),
    ("HPEXPIRETIME h FIELDS 2 a b", "[:4000000001000 :-1]"),
    ("HGETALL h", "[a 2.5 b 2 c 3]"),
    ("HSCAN h 0 NOVALUES MATCH [ab]", "[0 [a b]]"),
    ("EXPIREAT h 4100000000 NX", ":1"),
    ("PERSIST h", ":1"),
    ("COPY h copy", ":1"),
    ("RENAME copy moved", "+OK"),
    ("HEXPIRETIME moved FIELDS 2 a b", "[:4000000001 :-1]"),
    ("HPERSIST h FIELDS 3 a a x", "[:1 :-1 :-2]"),
    ("HEXPIRE h 0 FIELDS 2 c c", "[:2 :-2]"),
    ("HGETEX h EXAT 4000000000 FIELDS 3 a x a", "[2.5 nil 2.5]"),
    ("HSETEX h FXX KEEPTTL FIELDS 2 a 5 b 6", ":1"),
    ("HEXPIRETIME h FIELDS 2 a b", "[:4000000000 :-1]"),
    ("HSETEX h FNX FIELDS 2 a 1 z 1", ":0"),
    ("HSETEX h NX FIELDS 1 z 1", ":0"),
    ("HGETEX h PERSIST FIELDS 1 a", "[5]"),
    ("HTTL h FIELDS 2 a z", "[:-1 :-2]"),
    ("HGETDEL h FIELDS 3 a a x", "[5 nil nil]"),
    ("HSETEX h EXAT 4000000000 FIELDS 1 b 7", ":1"),
    ("TTL h", ":-1"),
    ("HGETEX h EX 0 FIELDS 2 b b", "[7 nil]"),
    ("HSETEX h PXAT 1 FIELDS 1 a 1", ":1"),
    ("EXISTS h", ":0"),
    ("ZADD h 1 m", ":1"),
    ("ZSCAN h 0 NOSCORES", "[0 [m]]"),
    ("DEL h moved", ":2"),
];

const MISTAKES: &[(&str, &str)] = &[
    ("HEXPIRE none -1 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
    ("HEXPIRE none 9223372036854775807 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
    ("HEXPIRE none x FIELDS 1 a", "-ERR value is not an integer"),
    ("HEXPIRE none 1 FIELDS 2 a", WRONG_COUNT),
    ("HEXPIRE none 1 FIELDS 0 a", WRONG_COUNT),
    ("HEXPIRE none 1 FIELD 1 a", WRONG_COUNT),
    ("HEXPIRE none 1 NX XX FIELDS 1 a", "-ERR NX and XX"),
    ("HSETEX none FIELDS 1 a 1 b", WRONG_COUNT),
    ("HSETEX none FIELDS 9223372036854775807 a 1", WRONG_COUNT),
    ("HSETEX none EX 5 KEEPTTL FIELDS 1 a 1", "-ERR syntax error"),
    ("HSETEX none FNX FXX FIELDS 1 a 1", "-ERR syntax error"),
    ("HGETEX none KEEPTTL FIELDS 1 a", "-ERR syntax error"),
    ("HSCAN none 0 NOSCORES", "-ERR NOSCORES option can only be used in ZSCAN"),
    ("SET text 1", "+OK"),
    ("HTTL text FIELDS 1 a", "-WRONGTYPE"),
    ("HGETDEL text FIELDS 1 a", "-WRONGTYPE"),
    ("EXISTS none", ":0"),
];

#[test]
fn fields_expire_as_in_redis() {
    checks::run(
        Plan::default,
        &[
            replies_are_equal_alone_and_in_transactions,
            expired_fields_are_gone_at_every_node,
            watch_sees_a_field_expire,
            one_client_takes_each_field,
            a_backup_keeps_expiries,
            an_import_keeps_expiries,
            an_expiry_invalidates_cached_hashes,
            commands_cause_keyspace_events,
        ],
    );
}

fn replies_are_equal_alone_and_in_transactions(cluster: &Cluster) {
    let mut clients = cluster.clients(3);
    for (number, step) in TALK.iter().chain(MISTAKES).enumerate() {
        clients[number % 3].expect(&[*step]);
    }
    for (number, (line, reply)) in TALK.iter().enumerate() {
        assert_eq!(clients[number % 3].exec(&[line]), format!("[{reply}]"), "{line}");
    }
    let (lines, replies): (Vec<&str>, Vec<&str>) = TALK.iter().copied().unzip();
    assert_eq!(clients[0].exec(&lines), format!("[{}]", replies.join(" ")));
    assert_eq!(clients[1].pipeline(&lines), replies);
}

fn expired_fields_are_gone_at_every_node(cluster: &Cluster) {
    cluster.connect(0).expect(&[
        ("HSETEX session EX 1000 FIELDS 1 user ada", ":1"),
        ("HSETEX session PX 300 FIELDS 2 code 17 tries 5", ":1"),
        ("HSETEX brief PX 300 FIELDS 1 code 17", ":1"),
    ]);
    for mut client in cluster.clients(3) {
        for (line, reply) in [
            ("HGETALL session", "[user ada]"),
            ("HLEN session", ":1"),
            ("HGET session code", "nil"),
            ("HRANDFIELD session -2", "[user user]"),
            ("EVAL `return redis.call('HKEYS', 'session')` 0", "[user]"),
            ("TYPE brief", "+none"),
            ("KEYS brief", "[]"),
        ] {
            client.wait_for_reply(line, reply);
        }
        let left = numbers(&client.ask("HPTTL session FIELDS 1 user"))[0];
        assert!((900_000..1_000_000).contains(&left), "{left}");
    }
    let shown = cluster.mesh.cli(&["get", "session", "-o", "json"]).done().json();
    assert_eq!(shown["elements"], serde_json::json!({"user": "ada"}));
    cluster.connect(1).expect(&[("HINCRBY session tries 1", ":1"), ("HTTL session FIELDS 1 tries", "[:-1]")]);
}

fn watch_sees_a_field_expire(cluster: &Cluster) {
    let mut client = cluster.connect(2);
    client.expect(&[("HSET watched a 1 b 2", ":2"), ("HPEXPIRE watched 2000 FIELDS 1 b", "[:1]")]);
    client.expect(&[("WATCH watched", "+OK")]);
    let was_there = client.ask("HEXISTS watched b") == ":1";
    client.wait_for_reply("EVAL `return redis.call('HEXISTS', 'watched', 'b')` 0", ":0");
    assert!(client.exec(&["HGET watched a"]) == "nil" || !was_there);
    wait_until("a later WATCH to ignore the expired field", || {
        client.ask("WATCH watched") == "+OK" && client.exec(&["HGET watched a"]) == "[1]"
    });
}

fn one_client_takes_each_field(cluster: &Cluster) {
    let pairs: Vec<String> = (0..60).map(|number| format!("{number} {number}")).collect();
    cluster.connect(0).expect(&[(&format!("HSETEX tokens EX 1000 FIELDS 60 {}", pairs.join(" ")), ":1")]);
    let taken = concurrently(&mut cluster.clients(6), |_, client| {
        let replies = (0..60).map(|number| client.ask(&format!("HGETDEL tokens FIELDS 1 {number}")));
        replies.filter(|reply| reply != "[nil]").flat_map(|reply| numbers(&reply)).collect::<Vec<_>>()
    });
    checks::assert_each_once(taken.concat(), 60);
}

fn a_backup_keeps_expiries(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    client.expect(&[("SELECT 1", "+OK"), ("HSET mixed a 1 b 2", ":2"), ("HSET plain a 1", ":1")]);
    client.expect(&[("HEXPIREAT mixed 4000000000 FIELDS 1 b", "[:1]"), ("EXPIRE mixed 1000", ":1")]);
    cluster.mesh.cli(&["backup", "db1", "fields.backup"]).done();
    client.expect(&[("HPERSIST mixed FIELDS 1 b", "[:1]"), ("HEXPIRE plain 1000 FIELDS 1 a", "[:1]")]);
    for (namespace, select) in [("db1", "SELECT 1"), ("db2", "SELECT 2")] {
        cluster.mesh.admin(&["restore", "fields.backup", "--namespace", namespace, "--replace"]).done();
        client.expect(&[
            (select, "+OK"),
            ("HGETALL mixed", "[a 1 b 2]"),
            ("HEXPIRETIME mixed FIELDS 2 a b", "[:-1 :4000000000]"),
            ("HTTL plain FIELDS 1 a", "[:-1]"),
        ]);
        assert!((800..=1_000).contains(&numbers(&client.ask("TTL mixed"))[0]));
    }
}

/// The source is the mesh's own Redis port.
fn an_import_keeps_expiries(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    client.expect(&[("HSET import:mixed a 1 b 2", ":2"), ("HEXPIRE import:mixed 1000 FIELDS 1 b", "[:1]")]);
    client.expect(&[("HSET import:plain a 1", ":1")]);
    let url = format!("redis://127.0.0.1:{}/0", port(&cluster.mesh.nodes[1]));
    let report = cluster.mesh.cli(&["import", &url, "-n", "db2", "--match", "import:*", "-o", "json"]).done().json();
    assert_eq!(report["copied"], 2, "{report}");
    client.expect(&[
        ("SELECT 2", "+OK"),
        ("HGETALL import:mixed", "[a 1 b 2]"),
        ("HTTL import:plain FIELDS 1 a", "[:-1]"),
    ]);
    let left = numbers(&client.ask("HTTL import:mixed FIELDS 2 a b"));
    assert!(left[0] == -1 && (800..=1_001).contains(&left[1]), "{left:?}");
}

fn an_expiry_invalidates_cached_hashes(cluster: &Cluster) {
    let (mut writer, mut cache) = (cluster.connect(0), cluster.connect(1));
    cache.ask("HELLO 3");
    cache.expect(&[("CLIENT TRACKING ON BCAST PREFIX none", "+OK")]);
    assert_eq!(cache.read(), ">[invalidate nil]", "its node follows all changes from now on");
    let mut cache = cluster.connect(1);
    cache.ask("HELLO 3");
    writer.expect(&[("HSET cached a 1 b 2", ":2"), ("HPEXPIRE cached 3000 FIELDS 1 b", "[:1]")]);
    cache.expect(&[("CLIENT TRACKING ON", "+OK")]);
    // The write's own invalidations may come first.
    for _ in 0..1_000 {
        if cache.ask("HLEN cached") == ":1" {
            return;
        }
        let begun = Instant::now();
        assert!(cache.read().starts_with(">[invalidate"));
        assert!(begun.elapsed() < Duration::from_secs(50), "only the periodic invalidation came");
    }
    panic!("the field did not expire");
}

fn commands_cause_keyspace_events(cluster: &Cluster) {
    let (mut writer, mut subscriber) = (cluster.connect(0), cluster.connect(0));
    writer.expect(&[("CONFIG SET notify-keyspace-events KA", "+OK")]);
    subscriber.ask("SUBSCRIBE __keyspace@0__:noted");
    for (line, events) in [
        ("HSETEX noted EX 100 FIELDS 3 a 1 b 2 c 3", "hset hexpire"),
        ("HEXPIRE noted 50 GT FIELDS 1 a", ""),
        ("HEXPIRE noted 50 FIELDS 1 a", "hexpire"),
        ("HPERSIST noted FIELDS 1 a", "hpersist"),
        ("HPERSIST noted FIELDS 1 a", ""),
        ("HGETEX noted FIELDS 1 a", ""),
        ("HGETEX noted EX 0 FIELDS 1 a", "hdel"),
        ("HGETDEL noted FIELDS 1 a", ""),
        ("HEXPIRE noted 0 FIELDS 1 b", "hdel"),
        ("HGETDEL noted FIELDS 1 c", "hdel del"),
    ] {
        writer.ask(line);
        for event in events.split_whitespace() {
            assert_eq!(subscriber.read(), format!("[message __keyspace@0__:noted {event}]"), "{line}");
        }
    }
}
