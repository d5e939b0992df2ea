//! Collections above `value_max`, through the Redis ports of three nodes.

mod busy;

use super::checks::{self, Cluster, Connection, assert_each_once, concurrently, numbers};
use crate::support::mesh::Plan;

/// With names of 100 bytes, these exceed the default `value_max`.
const COUNT: i64 = 12_000;

fn name(number: i64) -> String {
    format!("{number:0100}")
}

/// Sends `command` with the arguments of all numbers, in batches.
fn fill(client: &mut Connection, command: &str, arguments: impl Fn(i64) -> String) {
    for first in (0..COUNT).step_by(500) {
        let batch: Vec<String> = (first..first + 500).map(&arguments).collect();
        let reply = client.ask(&format!("{command} {}", batch.join(" ")));
        assert!(reply.starts_with(':'), "{command}: {reply}");
    }
}

fn a_few_members_are_looked_up_in_large_sets(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    fill(&mut client, "SADD many", name);
    fill(&mut client, "ZADD ranked", |number| format!("{number} {}", name(number + 2)));
    let [one, seven] = [1, 7].map(name);
    client.expect(&[
        (&format!("SADD few {one} {seven} other"), ":3"),
        ("SINTER many few", &format!("[{one} {seven}]")),
        ("SINTER many missing", "[]"),
        ("SDIFF few many", "[other]"),
        ("SINTER few ranked", "-WRONGTYPE"),
        ("ZINTER 3 ranked few many WEIGHTS 10 100 1000 WITHSCORES", &format!("[{seven} 1150]")),
        ("ZINTERSTORE common 2 few ranked AGGREGATE MAX", ":1"),
        (&format!("ZSCORE common {seven}"), "5"),
        ("ZINTERCARD 2 ranked many", &format!(":{}", COUNT - 2)),
        ("SDIFFSTORE rest many few", &format!(":{}", COUNT - 2)),
        ("ZDIFF 2 many ranked", &format!("[{} {one}]", name(0))),
    ]);
    assert_eq!(client.exec(&[&format!("SREM many {one}"), "SINTER few many"]), format!("[:1 [{seven}]]"));
    for member in 0..7 {
        client.expect(&[(&format!("SADD few {member}{}", "x".repeat(300_000)), ":1")]);
    }
    client.expect(&[("SINTERCARD 2 few many", ":1")]);
    client.expect(&[("DEL many ranked few common rest", ":5")]);
}

fn scans_continue_at_any_node(cluster: &Cluster) {
    let mut clients = cluster.clients(3);
    fill(&mut clients[0], "HSET hash", |number| format!("{} v", name(number)));
    let (mut cursor, mut found) = (0, Vec::new());
    for turn in 0..1_000 {
        let client = &mut clients[turn % 3];
        let page = numbers(&client.ask(&format!("HSCAN hash {cursor} COUNT 200 MATCH 0* NOVALUES")));
        assert!(page.len() < 500, "a page of {}", page.len());
        client.expect(&[(&format!("HSET hash new{turn} v"), ":1")]);
        found.extend(&page[1..]);
        cursor = page[0];
        if cursor == 0 {
            break;
        }
    }
    assert_each_once(found, COUNT);
    let long = "x".repeat(1 << 20);
    clients[1].expect(&[(&format!("HSET hash long {long}"), "-TOOLARGE"), ("HEXISTS hash long", ":0")]);
}

/// Lua keeps a number in a double, and its `tostring` writes 14 digits.
fn cursors_survive_doubles_and_text(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    fill(&mut client, "SADD members", name);
    client.expect(&[("SELECT 2", "+OK")]);
    client.ask(&format!("MSET {}", (0..1_500).map(|key| format!("{key} 1")).collect::<Vec<_>>().join(" ")));
    for (database, command, count) in [(0, "'SSCAN', KEYS[1]", COUNT), (2, "'SCAN'", 1_500)] {
        client.ask(&format!("SELECT {database}"));
        for form in ["cursor", "tostring(cursor)", "'' .. cursor"] {
            let script = format!(
                "local cursor, count = tonumber(ARGV[1]), 0 \
                 for _ = 1, 4 do local page = redis.call({command}, {form}, 'COUNT', 200) \
                 cursor, count = tonumber(page[1]), count + #page[2] if cursor == 0 then break end end \
                 return {{cursor, count}}"
            );
            let (mut cursor, mut found) = (None, 0);
            while cursor != Some(0) {
                let page = numbers(&client.ask(&format!("EVAL `{script}` 1 members {}", cursor.unwrap_or(0))));
                assert!(page[0] < 10i64.pow(14), "{page:?}");
                (cursor, found) = (Some(page[0]), found + page[1]);
            }
            assert_eq!(found, count, "{command} with {form}");
        }
    }
}

fn ranks_and_long_ranges_are_exact(cluster: &Cluster) {
    let mut clients = cluster.clients(3);
    fill(&mut clients[0], "ZADD board", |number| format!("{number} {}", name(number)));
    assert_eq!(numbers(&clients[1].ask("ZRANGE board 0 -1")), (0..COUNT).collect::<Vec<_>>());
    clients[2].expect(&[
        (&format!("ZREVRANK board {}", name(2_000)), ":9999"),
        ("ZREMRANGEBYSCORE board 100 1099", ":1000"),
        (&format!("ZRANK board {}", name(2_000)), ":1000"),
        ("ZCOUNT board 0 2000", ":1001"),
    ]);
}

fn transactions_take_each_job_once(cluster: &Cluster) {
    fill(&mut cluster.connect(0), "RPUSH jobs", name);
    let taken = concurrently(&mut cluster.clients(6), |_, client| {
        let batches =
            (0..8).map(|_| numbers(&client.exec(&["LRANGE jobs 0 249", "LTRIM jobs 250 -1"]).replace("+OK", "")));
        batches.flatten().collect::<Vec<_>>()
    });
    assert_each_once(taken.concat(), COUNT);
    cluster.connect(1).expect(&[("EXISTS jobs", ":0")]);
}

fn a_stream_keeps_its_entries(cluster: &Cluster) {
    let (mut clients, text) = (cluster.clients(2), "x".repeat(10_000));
    clients[0].expect(&[("XGROUP CREATE events workers 0 MKSTREAM", "+OK")]);
    for id in (1..=250).map(|number| format!("{number}-1")) {
        clients[0].expect(&[(&format!("XADD events MAXLEN ~ 1000 {id} text {text}"), &id)]);
        let given = clients[1].ask("XREADGROUP GROUP workers one COUNT 1 STREAMS events >");
        assert!(given.contains(&id), "{id}: {given:.100}");
    }
    clients[1].expect(&[
        ("XLEN events", ":250"),
        ("XACK events workers 1-1 2-1", ":2"),
        ("XPENDING events workers", "[:248 3-1 250-1 [[one 248]]]"),
    ]);
}

/// All pending entries of the group `busy` together exceed the memory of one command.
fn a_few_pending_entries_are_read_without_the_others(cluster: &Cluster) {
    let (mut client, long_name) = (cluster.connect(0), "c".repeat(8_000));
    client.expect(&[("XGROUP CREATE tasks busy 0 MKSTREAM", "+OK"), ("XGROUP CREATE tasks idle 0", "+OK")]);
    for first in (1..=1_000).step_by(50) {
        let lines: Vec<_> = (first..first + 50).map(|id| format!("XADD tasks {id}-1 f v")).collect();
        client.pipeline(&lines.iter().map(String::as_str).collect::<Vec<_>>());
        client.ask(&format!("XREADGROUP GROUP busy {long_name} STREAMS tasks >"));
    }
    client.ask("XREADGROUP GROUP idle one COUNT 2 STREAMS tasks >");
    client.expect(&[("XCLAIM tasks busy other 0 3-1 400-1 401-1 JUSTID", "[3-1 400-1 401-1]")]);
    for (arguments, ids) in [
        ("busy - + 2", "1-1 2-1"),
        ("busy (998-1 + 5", "999-1 1000-1"),
        ("busy 7 8 5", "7-1 8-1"),
        ("busy 8 7 5", ""),
        ("busy - + 0", ""),
        ("busy - + 2 other", "3-1 400-1"),
        ("busy IDLE 9999999 - 200 5", ""),
        ("idle - + 5", "1-1 2-1"),
    ] {
        let reply = client.ask(&format!("XPENDING tasks {arguments}"));
        let found: Vec<_> = reply.split([' ', '[']).filter(|word| word.ends_with("-1")).collect();
        assert!(reply.starts_with('[') && found.join(" ") == ids, "{arguments}: {reply:.300}");
    }
    client.expect(&[
        ("XPENDING tasks idle", "[:2 1-1 2-1 [[one 2]]]"),
        ("XPENDING tasks missing - + 5", "-NOGROUP"),
        ("XINFO CONSUMERS tasks missing", "-NOGROUP"),
    ]);
    for (line, words) in [
        ("XINFO CONSUMERS tasks idle", "[[name one pending :2 "),
        ("XINFO STREAM tasks", "groups :2 first-entry [1-1 [f v]] last-entry [1000-1 [f v]]"),
    ] {
        let reply = client.ask(line);
        assert!(reply.contains(words), "{line}: {reply:.300}");
    }
    client.expect(&[("DEL tasks", ":1")]);
}

#[test]
fn collections_outgrow_value_max() {
    checks::run(
        Plan::default,
        &[
            scans_continue_at_any_node,
            a_few_members_are_looked_up_in_large_sets,
            cursors_survive_doubles_and_text,
            ranks_and_long_ranges_are_exact,
            transactions_take_each_job_once,
            a_stream_keeps_its_entries,
            a_few_pending_entries_are_read_without_the_others,
        ],
    );
}
