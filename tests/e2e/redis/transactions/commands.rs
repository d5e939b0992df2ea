//! Commands with special rules inside `MULTI` and scripts, and pipelines on one key.

use crate::redis::checks::{Check, Cluster, Connection, concurrently, numbers};
use crate::support::{
    http,
    wait::{LIMIT, wait_for},
};

/// Keyspace events come last, because they turn off the grouping of a pipeline's commands.
pub(super) const CHECKS: &[Check] = &[
    only_errors_of_the_mesh_abort,
    watch_sees_an_expiry_and_another_database,
    select_switches_the_database,
    a_pipeline_on_one_key_is_one_write,
    listings_see_earlier_commands,
    blocking_commands_do_not_wait,
    a_group_reads_an_entry_of_the_same_transaction,
    messages_leave_once_and_after_the_commit,
    invalidations_follow_the_commit,
    keyspace_events_follow_the_commit,
];

/// A command that aborts its transaction, because the value would exceed the size limit.
const TOO_LARGE: &str = "SETRANGE oversized 2000000 x";
const WRONGTYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// The same commands as one script, which returns their replies.
pub(super) fn as_script(lines: &[&str]) -> String {
    let calls: Vec<String> = lines.iter().map(|line| format!("redis.pcall('{}')", line.replace(' ', "', '"))).collect();
    format!("EVAL `return {{{}}}` 0", calls.join(", "))
}

/// Runs commands and then `TOO_LARGE`, in `MULTI` and as a script.
#[track_caller]
fn abort_after(client: &mut Connection, lines: &[&str]) {
    let lines = [lines, &[TOO_LARGE]].concat();
    for reply in [client.exec(&lines), client.ask(&as_script(&lines))] {
        assert!(reply.starts_with("-TOOLARGE"), "{reply}");
    }
}

fn only_errors_of_the_mesh_abort(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    assert_eq!(client.exec(&["SET kept 1", "LPOP kept", "INCR kept"]), format!("[+OK {WRONGTYPE} :2]"));
    abort_after(&mut client, &["INCR kept", "RPUSH dropped a"]);
    assert!(client.exec(&["INCR kept", "NOSUCH"]).starts_with("-EXECABORT"));
    cluster.connect(1).expect(&[("GET kept", "2"), ("EXISTS dropped oversized", ":0")]);
}

fn watch_sees_an_expiry_and_another_database(cluster: &Cluster) {
    let (mut client, mut other) = (cluster.connect(0), cluster.connect(1));
    wait_for(LIMIT, "a key to be watched before it expires", || {
        client.expect(&[("SET brief 1 PX 200", "+OK"), ("WATCH brief", "+OK")]);
        if client.ask("EXISTS brief") == ":1" { Ok(()) } else { Err(client.ask("UNWATCH")) }
    });
    client.wait_for_reply("EXISTS brief", ":0");
    other.wait_for_reply("EXISTS brief", ":0");
    assert_eq!(client.exec(&["INCR outcome"]), "nil");
    // The key of the same name in database 0 is not watched.
    for (database, expected) in [("SELECT 0", "[:1]"), ("SELECT 1", "nil")] {
        client.expect(&[("SELECT 1", "+OK"), ("WATCH watched", "+OK"), ("SELECT 0", "+OK")]);
        other.expect(&[(database, "+OK"), ("SET watched 1", "+OK")]);
        assert_eq!(client.exec(&["INCR outcome"]), expected, "{database}");
    }
    client.expect(&[("GET outcome", "1")]);
}

/// Conflicts repeat the transaction, and each attempt must begin in the first database.
fn select_switches_the_database(cluster: &Cluster) {
    let lines = ["INCR selected", "SELECT 1", "INCRBY selected 10"];
    concurrently(&mut cluster.clients(3), |_, client| {
        for _ in 0..3 {
            // `SELECT` ends with a script, and outlasts `EXEC`.
            for reply in [client.ask(&as_script(&lines)), client.exec(&lines)] {
                let counts = numbers(&reply.replace("+OK", ""));
                assert_eq!(10 * counts[0], counts[1], "{reply}");
            }
            assert!(client.ask("CLIENT INFO").contains(" db=1 "));
            client.expect(&[("SELECT 0", "+OK")]);
        }
    });
    cluster.connect(1).expect(&[("GET selected", "18"), ("SELECT 1", "+OK"), ("GET selected", "180")]);
}

/// The writes that all nodes have coordinated until now.
fn coordinated_writes(cluster: &Cluster) -> u64 {
    let counts = concurrently(&mut cluster.clients(cluster.mesh.nodes.len()), |node, client| {
        let scrape = || {
            let (_, text) = http::get(cluster.mesh.nodes[node].http, "/metrics").expect("the node serves metrics");
            ["get", "put"].map(|op| {
                let name = format!("meshwork_requests_total{{op=\"{op}\",api=\"mesh\"}} ");
                text.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok()).expect("a counter")
            })
        };
        // A shard publishes its counters twice a second. A higher count of reads shows that it has done so again.
        let [stale_reads, _] = scrape();
        wait_for(LIMIT, "current metrics", || {
            client.ask("GET absent");
            let [reads, writes] = scrape();
            if reads > stale_reads { Ok(writes) } else { Err(format!("{reads} reads")) }
        })
    });
    counts.iter().sum()
}

fn a_pipeline_on_one_key_is_one_write(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    // A busy machine may make the client repeat a request.
    wait_for(LIMIT, "16 edits to be one write", || {
        client.ask("DEL edited");
        let before = coordinated_writes(cluster);
        let replies = client.pipeline(&["RPUSH edited a"; 16]);
        assert_eq!(numbers(&replies.join(" ")), (1..=16).collect::<Vec<_>>());
        let writes = coordinated_writes(cluster) - before;
        if writes == 1 { Ok(()) } else { Err(format!("{writes} writes")) }
    });
    // A refused `SET` must not hide the old value from the commands after it.
    let oversized = format!("SET refused {}", "x".repeat(1 << 21));
    client.expect(&[("SET refused old", "+OK")]);
    let replies = client.pipeline(&[&oversized, "APPEND refused er", "GET refused"]);
    assert!(replies[0].starts_with("-TOOLARGE") && replies[1..] == [":5", "older"], "{replies:?}");
    let steps = [
        ("SET mixed 5", "+OK"),
        ("INCR mixed", ":6"),
        ("LPUSH mixed a", WRONGTYPE),
        ("APPEND mixed x", ":2"),
        ("INCR mixed", "-ERR value is not an integer or out of range"),
        ("SETRANGE mixed 2000000 x", "-TOOLARGE"),
        ("GET mixed", "6x"),
        ("DEL mixed", ":1"),
        ("HSET mixed a 1 b 2", ":2"),
        ("HDEL mixed a c", ":1"),
        ("EXPIRE mixed 1000", ":1"),
        ("PERSIST mixed", ":1"),
    ];
    for (reply, (line, expected)) in client.pipeline(&steps.map(|(line, _)| line)).iter().zip(steps) {
        assert!(reply == expected || expected == "-TOOLARGE" && reply.starts_with(expected), "{line}: {reply}");
    }
    cluster.connect(1).expect(&[("HGETALL mixed", "[b 2]"), ("TTL mixed", ":-1")]);
}

/// This check has database 2 to itself.
fn listings_see_earlier_commands(cluster: &Cluster) {
    let mut client = cluster.connect(1);
    client.expect(&[("SELECT 2", "+OK"), ("SET first 1", "+OK")]);
    // One owner lists each partition, and may get a write a moment later.
    client.wait_for_reply("DBSIZE", ":1");
    client.wait_for_reply("KEYS *", "[first]");
    let listings = ["KEYS *", "DBSIZE", "RANDOMKEY"];
    let reply = client.exec(&[&["DEL first", "SET second 1"], &listings[..]].concat());
    assert_eq!(reply, "[:1 +OK [second] :1 second]");
    let scan = "EVAL `redis.call('RENAME', 'second', 'third') local cursor, keys = '0', {} \
        repeat local page = redis.call('SCAN', cursor) cursor = page[1] \
        for _, key in ipairs(page[2]) do table.insert(keys, key) end until cursor == '0' return keys` 0";
    client.wait_for_reply("KEYS *", "[second]");
    client.expect(&[(scan, "[third]")]);
}

fn blocking_commands_do_not_wait(cluster: &Cluster) {
    let (mut client, mut blocked) = (cluster.connect(0), cluster.connect(1));
    let lines = ["BLPOP inbox 0", "RPUSH inbox a b", "BLMOVE inbox outbox LEFT LEFT 0", "BRPOP inbox 0", "DEL outbox"];
    // The blocked client must not get an element that the same transaction removes.
    blocked.send("BLPOP inbox 0");
    assert_eq!(client.exec(&lines), "[nil :2 a [inbox b] :1]");
    assert_eq!(client.ask(&as_script(&lines)), "[nil :2 a [inbox b] :1]");
    abort_after(&mut client, &["RPUSH inbox aborted"]);
    assert_eq!(client.ask(&as_script(&["RPUSH inbox job", "INCR sent"])), "[:1 :1]");
    assert_eq!(blocked.read(), "[inbox job]");
}

fn a_group_reads_an_entry_of_the_same_transaction(cluster: &Cluster) {
    let mut clients = cluster.clients(3);
    let read = "XREADGROUP GROUP workers ada STREAMS feed >";
    let reply = clients[0].exec(&["XGROUP CREATE feed workers $ MKSTREAM", "XADD feed 1-1 n 1", read, read]);
    assert_eq!(reply, "[+OK 1-1 [[feed [[1-1 [n 1]]]]] nil]");
    let reply = clients[1].ask(&as_script(&["XADD feed 2-1 n 2", "INCR fed", read, "XACK feed workers 1-1"]));
    assert_eq!(reply, "[2-1 :1 [[feed [[2-1 [n 2]]]]] :1]");
    clients[2].expect(&[
        (read, "nil"),
        ("XPENDING feed workers", "[:1 2-1 2-1 [[ada 1]]]"),
        ("XADD feed 3-1 n 3", "3-1"),
    ]);
    clients[0].expect(&[(read, "[[feed [[3-1 [n 3]]]]]")]);
}

/// Conflicts repeat the script, and only its last attempt may publish.
fn messages_leave_once_and_after_the_commit(cluster: &Cluster) {
    const PUBLISH: &str = "EVAL `local count = redis.call('INCR', 'published') redis.call('SET', 'latest', count) \
        redis.call('PUBLISH', 'counts', count) return count` 0";
    let (mut subscriber, mut reader) = (cluster.connect(2), cluster.connect(1));
    subscriber.expect(&[("SUBSCRIBE counts", "[subscribe counts :1]")]);
    let mut clients = cluster.clients(4);
    let received = concurrently(&mut clients, |number, client| {
        abort_after(client, &["PUBLISH counts aborted"]);
        client.expect(&[("WATCH unstable", "+OK"), (&format!("SET unstable {number}"), "+OK")]);
        assert_eq!(client.exec(&["PUBLISH counts aborted"]), "nil");
        let counts: Vec<i64> = (0..5).flat_map(|_| numbers(&client.ask(PUBLISH))).collect();
        assert!(client.exec(&["INCR finished", "PUBLISH counts 0"]).starts_with('['));
        counts
    });
    // The messages of one node keep their order, so each 0 follows all others of its client.
    let (mut counts, mut finished) = (Vec::new(), 0);
    while finished < clients.len() {
        match numbers(&subscriber.read().replace("message counts", ""))[0] {
            0 => finished += 1,
            count => counts.push(count),
        }
    }
    let mut expected = received.concat();
    [&mut counts, &mut expected].into_iter().for_each(|all| all.sort_unstable());
    assert_eq!(counts, expected);
    // A subscriber that reads after a message finds the writes, even those that follow `PUBLISH`.
    clients[0].send(&as_script(&["PUBLISH counts now", "SET latest done", "INCR finished"]));
    assert_eq!(subscriber.read(), "[message counts now]");
    reader.expect(&[("MGET latest finished", "[done 5]")]);
}

/// Reads inside a transaction are tracked, and writes inside one invalidate, at the writer's node and at another.
fn invalidations_follow_the_commit(cluster: &Cluster) {
    let mut writer = cluster.connect(0);
    for (node, is_script) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut attempt = 0;
        // A node that may have missed changes invalidates all keys. Each attempt has a new client and a new key.
        wait_for(LIMIT, "an invalidation of the key", || {
            attempt += 1;
            let (mut cache, key) = (cluster.connect(node), format!("cached:{node}:{is_script}:{attempt}"));
            cache.ask("HELLO 3");
            let replies = match is_script {
                true => cache
                    .pipeline(&["CLIENT TRACKING ON", &format!("EVAL `return redis.call('GET', KEYS[1])` 1 {key}")]),
                false => cache.pipeline(&["CLIENT TRACKING ON", "MULTI", &format!("GET {key}"), "EXEC"]),
            };
            if replies.iter().any(|reply| reply.starts_with('>')) {
                return Err(format!("{replies:?}"));
            }
            let lines = [&format!("SET {key} new"), "INCR invalidated"];
            let reply = if is_script { writer.ask(&as_script(&lines)) } else { writer.exec(&lines) };
            assert!(reply.starts_with("[+OK"), "{reply}");
            let message = cache.read();
            if message == format!(">[invalidate [{key}]]") { Ok(()) } else { Err(message) }
        });
    }
}

fn keyspace_events_follow_the_commit(cluster: &Cluster) {
    let (mut client, mut subscriber) = (cluster.connect(0), cluster.connect(0));
    client.expect(&[("CONFIG SET notify-keyspace-events KA", "+OK")]);
    subscriber.ask("PSUBSCRIBE __keyspace@0__:event:*");
    abort_after(&mut client, &["SET event:aborted 1"]);
    assert_eq!(client.exec(&["SET event:a 1", "SETNX event:a 2", "RPUSH event:b x y"]), "[+OK :0 :2]");
    assert_eq!(client.ask(&as_script(&["LPOP event:b", "SREM event:c x", "DEL event:a"])), "[x :0 :1]");
    for event in ["event:a set]", "event:b rpush]", "event:b lpop]", "event:a del]"] {
        let message = subscriber.read();
        assert!(message.ends_with(event), "{message}, not {event}");
    }
}
