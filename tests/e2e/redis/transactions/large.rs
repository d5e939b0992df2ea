//! Transactions with many keys, long values or many changed elements, on nodes with 64 MiB.

use crate::redis::checks::{self, Cluster, Connection, numbers, observe_during};
use crate::support::mesh::Plan;

/// More elements than one part of an effect has.
const COUNT: usize = 3_000;

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn large_transactions_commit_whole() {
    checks::run(
        Plan::default,
        &[
            absent_keys_take_little_memory,
            deletes_and_touches_need_no_values,
            a_backlog_moves_in_one_step,
            renames_and_copies_keep_every_kind,
            stores_and_searches_have_no_size_limit,
        ],
    );
}

/// Calls a Lua `command` for each `i` up to `COUNT`.
fn fill(client: &mut Connection, command: &str) {
    client.expect(&[(&format!("EVAL `for i = 1, {COUNT} do redis.call({command}) end return 1` 0"), ":1")]);
}

/// With a kilobyte for each, these keys would exceed the 16 MiB of a transaction.
fn absent_keys_take_little_memory(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    let script = "EVAL `local n = 0 for i = 1, 20 do local keys = {} for j = 1, 1000 do keys[j] = 'job:' .. i .. ':' .. j end \
                  n = n + redis.call('DEL', unpack(keys)) end return n` 0";
    client.expect(&[("MSET job:1:1 a job:20:1000 b", "+OK"), (script, ":2"), ("EXISTS job:1:1 job:20:1000", ":0")]);
}

fn deletes_and_touches_need_no_values(cluster: &Cluster) {
    let (mut client, value) = (cluster.connect(1), "x".repeat(900_000));
    let keys: Vec<String> = (0..20).map(|number| format!("page{number}")).collect();
    keys.iter().for_each(|key| client.expect(&[(&format!("SET {key} {value}"), "+OK")]));
    let mut exec = |command: &str| {
        let lines: Vec<String> = keys.iter().map(|key| command.replace('@', key)).collect();
        numbers(&client.exec(&lines.iter().map(String::as_str).collect::<Vec<_>>()))
    };
    assert_eq!([exec("EXPIRE @ 600"), exec("EXPIRE @ 900 GT"), exec("EXISTS @")], [[1; 20]; 3]);
    assert!(exec("TTL @").iter().all(|ttl| (601..=900).contains(ttl)));
    cluster.connect(2).expect(&[("STRLEN page19", ":900000")]);
    assert_eq!([exec("DEL @"), exec("DEL @")], [[1; 20], [0; 20]]);
}

fn a_backlog_moves_in_one_step(cluster: &Cluster) {
    let (mut client, mut observer) = (cluster.connect(0), cluster.connect(1));
    fill(&mut client, "'ZADD', 'delayed', i, i .. ('x'):rep(500)");
    let script = "EVAL `local due = redis.call('ZRANGE', KEYS[1], 0, -2) redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #due - 1) \
                  for i = 1, #due, 100 do redis.call('RPUSH', KEYS[2], unpack(due, i, math.min(i + 99, #due))) end \
                  return #due` 2 delayed due";
    let moved = format!(":{}", COUNT - 1);
    let observe = || {
        let length = observer.ask("LLEN due");
        assert!(length == ":0" || length == moved || length.starts_with('-'), "{length}");
    };
    observe_during(|| client.expect(&[(script, &moved)]), observe);
    let last = format!("{}{}", COUNT - 1, "x".repeat(500));
    cluster.connect(2).expect(&[("ZCARD delayed", ":1"), ("LINDEX due -1", &last), ("DEL delayed due", ":2")]);
}

fn renames_and_copies_keep_every_kind(cluster: &Cluster) {
    let (mut client, mut other) = (cluster.connect(0), cluster.connect(1));
    for (write, more, read) in [
        (
            "'HSET', 'from', i, i",
            "HPEXPIREAT from 9000000000000 FIELDS 1 7",
            &["HLEN @", "HPEXPIRETIME @ FIELDS 2 7 8"][..],
        ),
        ("'SADD', 'from', 'member' .. i", "SREM from member7", &["SCARD @", "SMISMEMBER @ member7 member8"]),
        ("'ZADD', 'from', -i, i", "ZINCRBY from 0.5 7", &["ZRANGE @ 0 -1 WITHSCORES"]),
        ("'RPUSH', 'from', 'item' .. i", "LPUSH from first", &["LRANGE @ 0 -1"]),
        ("'XADD', 'from', i, 'n', i", "XGROUP CREATE from group 2900", &["XRANGE @ - +", "XINFO GROUPS @"]),
    ] {
        fill(&mut client, write);
        assert!(!client.ask(more).starts_with("-ERR"), "{more}");
        client.expect(&[("PEXPIREAT from 9900000000000", ":1"), ("SET to old", "+OK")]);
        let mut state =
            |key| read.iter().chain(&["PEXPIRETIME @"]).map(|it| other.ask(&it.replace('@', key))).collect::<Vec<_>>();
        let before = state("from");
        client.expect(&[("RENAME from to", "+OK"), ("EXISTS from", ":0"), ("COPY to copy", ":1")]);
        assert!(state("to") == before && state("copy") == before, "{write}");
        client.expect(&[("DEL to copy", ":2")]);
    }
}

fn stores_and_searches_have_no_size_limit(cluster: &Cluster) {
    let (mut client, all) = (cluster.connect(2), format!(":{COUNT}"));
    fill(&mut client, "'SADD', 'numbers', ('0'):rep(390) .. ('%010d'):format(i)");
    client.expect(&[
        ("ZUNIONSTORE scored 1 numbers", &all),
        ("ZRANGESTORE range scored 1 -1", &format!(":{}", COUNT - 1)),
        ("ZINTERCARD 2 numbers range LIMIT 5", ":5"),
        ("ZINTERCARD 2 numbers range LIMIT 99999", &format!(":{}", COUNT - 1)),
        ("SORT numbers DESC STORE sorted", &all),
        (&format!("LPOS sorted {:0400}", 1_000), &format!(":{}", COUNT - 1_000)),
        (&format!("LPOS sorted {:0400} RANK -1 MAXLEN 1000", 1_000), &format!(":{}", COUNT - 1_000)),
        (&format!("LPOS sorted {:0400} RANK -1 MAXLEN 999", 1_000), "nil"),
        ("SORT sorted BY nosort DESC LIMIT 1 2", &format!("[{:0400} {:0400}]", 2, 3)),
        ("SORT sorted BY nosort DESC LIMIT 2999 -1", &format!("[{COUNT:0400}]")),
        ("SORT range BY nosort LIMIT 1 1", &format!("[{:0400}]", 3)),
        ("DEL numbers scored range sorted", ":4"),
    ]);
}
