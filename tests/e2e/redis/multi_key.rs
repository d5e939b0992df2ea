//! Transactions with watched keys, and commands that store their results under other keys, for the comparison with
//! `redis-server` and with many clients at once.

mod reply_memory;

use super::{Client, Draw, mesh};
use crate::support::mesh::{Mesh, Plan};
use std::{
    sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// Members are few, so that commands meet each other's work.
const NAMES: [&str; 5] = ["a", "b", "c", "ab", "10"];
const EDGES: [&str; 8] = ["-", "+", "[a", "(a", "[b", "(c", "[", "a"];

/// A command that writes another key, takes from several, or knows names and bits.
pub(crate) fn command(draw: &mut Draw) -> Vec<String> {
    let name = draw.pick(&[
        "SADD",
        "SADD",
        "ZADD",
        "ZADD",
        "RPUSH",
        "SET",
        "HSET",
        "DEL",
        "DEL",
        "EXPIRE",
        "TTL",
        "TYPE",
        "SMEMBERS",
        "ZRANGE",
        "ZRANGE",
        "LRANGE",
        "HGETALL",
        "GET",
        "SINTERSTORE",
        "SUNIONSTORE",
        "SDIFFSTORE",
        "SMOVE",
        "SMOVE",
        "ZUNIONSTORE",
        "ZINTERSTORE",
        "ZDIFFSTORE",
        "ZUNION",
        "ZINTER",
        "ZDIFF",
        "SINTERCARD",
        "ZINTERCARD",
        "ZRANGESTORE",
        "BITOP",
        "BITOP",
        "BITFIELD",
        "BITFIELD",
        "BITFIELD_RO",
        "COPY",
        "COPY",
        "RENAME",
        "RENAMENX",
        "LMPOP",
        "ZMPOP",
        "BLMPOP",
        "BZMPOP",
        "BZPOPMIN",
        "BZPOPMAX",
        "ZRANGEBYLEX",
        "ZREVRANGEBYLEX",
        "ZLEXCOUNT",
        "ZREMRANGEBYLEX",
        "ZADDLEX",
        "ZADDLEX",
        "ZRANGELEX",
        "SORT",
        "SORT",
        "SORT_RO",
        "LCS",
    ]);
    let mut words = vec![name.to_owned()];
    let keys = [draw.key(), draw.key(), draw.key()];
    let mut add = |of: &[&str]| words.extend(draw.pick(of).split_whitespace().map(str::to_owned));
    match name {
        // Ranges of names make sense where all scores are equal.
        "ZADDLEX" | "ZRANGELEX" | "ZLEXCOUNT" | "ZRANGEBYLEX" | "ZREVRANGEBYLEX" | "ZREMRANGEBYLEX" => {
            add(&["n0", "n1"]);
            if name == "ZADDLEX" {
                add(&["0 a", "0 b 0 ab", "0 c", "0 10"]);
            } else {
                add(&EDGES);
                add(&EDGES);
                match name {
                    "ZRANGELEX" => add(&["BYLEX", "BYLEX REV", "BYLEX LIMIT 1 2", "BYLEX WITHSCORES", "BYLEX BYSCORE"]),
                    "ZLEXCOUNT" | "ZREMRANGEBYLEX" => {}
                    _ => add(&["", "", "LIMIT 0 2", "LIMIT 1 -1", "LIMIT 1", "REV"]),
                }
            }
            words[0] = name.replace("ADDLEX", "ADD").replace("RANGELEX", "RANGE");
            return words;
        }
        "ZUNION" | "ZINTER" | "ZDIFF" | "SINTERCARD" | "ZINTERCARD" => {}
        "BITOP" => {
            add(&["AND", "OR", "XOR", "NOT", "or", "NAND"]);
            add(&[&keys[0]]);
        }
        "BLMPOP" | "BZMPOP" => add(&["0.01", "0.01", "x", "-1"]),
        "LMPOP" | "ZMPOP" => {}
        _ => add(&[&keys[0]]),
    }
    match name {
        "SADD" => add(&NAMES),
        "ZADD" => add(&["1 a", "2 b", "-1.5 c 3 10", "10 ab", "0 a 0 b"]),
        "RPUSH" => add(&["a", "b c", "1 1"]),
        "SET" => add(&["1", "text", "10", "\u{1}\u{7f}"]),
        "HSET" => add(&["a 1", "b v c w"]),
        "EXPIRE" => add(&["1000", "0"]),
        "ZRANGE" => add(&["0 -1 WITHSCORES", "0 -1", "0 10 BYSCORE LIMIT 0 1"]),
        "LRANGE" => add(&["0 -1"]),
        "SINTERSTORE" | "SUNIONSTORE" | "SDIFFSTORE" | "BITOP" => {
            add(&[&keys[1]]);
            add(&["", &keys[2]]);
        }
        "SMOVE" => {
            add(&[&keys[1]]);
            add(&NAMES);
        }
        "ZUNIONSTORE" | "ZINTERSTORE" | "ZDIFFSTORE" | "ZUNION" | "ZINTER" | "ZDIFF" => {
            add(&["2", "2", "2", "2", "1", "3", "0", "x"]);
            add(&[&keys[1]]);
            add(&[&keys[2]]);
            add(&[
                "",
                "",
                "WEIGHTS 2 -1",
                "AGGREGATE MIN",
                "AGGREGATE max WEIGHTS 1 3",
                "WEIGHTS 1",
                "AGGREGATE X",
                "BAD",
            ]);
            if !name.ends_with("STORE") {
                add(&["", "WITHSCORES"]);
            }
        }
        "SINTERCARD" | "ZINTERCARD" => {
            add(&["2", "2", "2", "1", "3", "0", "x", "9"]);
            add(&[&keys[1]]);
            add(&[&keys[2]]);
            add(&["", "", "LIMIT 1", "LIMIT 0", "limit 2 LIMIT 1", "LIMIT -1", "LIMIT", "BAD"]);
        }
        "ZRANGESTORE" => {
            add(&[&keys[1]]);
            add(&["0 -1", "1 1", "0 5 BYSCORE", "5 0 BYSCORE REV LIMIT 0 1", "0 -1 REV", "0 -1 WITHSCORES", "x 1"]);
        }
        "BITFIELD" | "BITFIELD_RO" => (0..=draw.below(2)).for_each(|_| {
            let step = draw.pick(&[
                "GET u4 0",
                "GET i8 #1",
                "SET u8 0 255",
                "SET i5 3 -17",
                "INCRBY u2 100 1",
                "INCRBY i8 #2 100",
                "OVERFLOW SAT",
                "OVERFLOW FAIL",
                "OVERFLOW WRAP INCRBY i64 0 9223372036854775807",
                "SET u63 1 -1",
                "GET u64 0",
                "GET i8 -1",
                "OVERFLOW X",
                "SET u8 0",
            ]);
            words.extend(step.split(' ').map(str::to_owned));
        }),
        "COPY" => {
            add(&[&keys[1]]);
            add(&["", "REPLACE", "REPLACE", "BAD"]);
        }
        "RENAME" | "RENAMENX" => add(&[&keys[1]]),
        "LCS" => {
            add(&[&keys[1]]);
            add(&["", "", "LEN", "IDX", "IDX WITHMATCHLEN MINMATCHLEN 2", "idx MINMATCHLEN x", "LEN IDX", "BAD"]);
        }
        "SORT" | "SORT_RO" => {
            // The others leave elements of sets in the order in which Redis has them in memory.
            add(&["", "ALPHA", "alpha DESC", "DESC", "BY k*", "BY k*->a"]);
            add(&["", "", "GET #", "GET k* GET #", "GET k*->a", "GET", "BAD"]);
            add(&["", "LIMIT 1 2", "LIMIT -1 1", "LIMIT 0 -1", "LIMIT 5 9", "LIMIT 0"]);
            add(&["", "", "STORE"]);
            if words.last().is_some_and(|last| last == "STORE") {
                words.push(keys[1].clone());
            }
        }
        "LMPOP" | "BLMPOP" | "ZMPOP" | "BZMPOP" => {
            add(&["2", "2", "2", "1", "0", "x", "9"]);
            add(&[&keys[1]]);
            add(&[&keys[2]]);
            add(if name.contains('L') { &["LEFT", "RIGHT", "left", "MIN"] } else { &["MIN", "MAX", "max", "LEFT"] });
            add(&["", "", "COUNT 2", "COUNT 0", "COUNT", "COUNT 10"]);
        }
        "BZPOPMIN" | "BZPOPMAX" => {
            add(&["", &keys[1]]);
            add(&["0.01", "0.02", "x", "-1"]);
        }
        _ => {}
    }
    words
}

/// Asks line by line, and compares each answer.
fn talk(client: &mut Client, lines: &[(&str, &str)]) {
    for (line, answer) in lines {
        assert_eq!(client.ask(line), *answer, "{line}");
    }
}

#[test]
fn elements_are_sorted_by_what_other_keys_say_of_them() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = mesh(home.path());
    let mut client = Client::connect(&address).expect("the mesh listens");
    for line in ["RPUSH l 3 1 2", "ZADD z 5 a 1 b 3 c", "SET w_1 x", "SET w_3 a", "HSET h_1 age 30", "HSET h_3 age 4"] {
        assert!(!client.ask(line).starts_with('-'), "{line}");
    }
    talk(
        &mut client,
        &[
            ("SORT l", r#"["1" "2" "3"]"#),
            ("SORT l BY nosort DESC GET # GET w_*", r#"["2" nil "1" "x" "3" "a"]"#),
            ("SORT l BY w_* ALPHA DESC", r#"["1" "3" "2"]"#),
            ("SORT_RO l BY h_*->age GET h_*->age", r#"[nil "4" "30"]"#),
            ("SORT z BY nosort LIMIT 0 2", r#"["b" "c"]"#),
            ("SORT z BY nosort DESC LIMIT 0 2", r#"["a" "c"]"#),
            ("SORT z", "-ERR One or more scores can't be converted into double"),
            ("SORT l BY w_* ALPHA STORE l", ":3"),
            ("LRANGE l 0 -1", r#"["2" "3" "1"]"#),
            ("SORT none STORE l", ":0"),
            ("EXISTS l", ":0"),
            ("SORT_RO z ALPHA STORE l", "-ERR syntax error"),
            ("SORT w_1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ],
    );
}

#[test]
fn a_transaction_runs_only_if_no_watched_key_has_changed() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = mesh(home.path());
    let connect = || Client::connect(&address).expect("the mesh listens");
    let (mut client, mut other) = (connect(), connect());
    for change in ["SET k 2", "HSET hash field 2", "DEL k", "RPUSH new job", "EXPIRE hash 100"] {
        other.ask("DEL hash new");
        talk(&mut client, &[("SET k 1", "+OK"), ("HSET hash field 1", ":1")]);
        talk(&mut client, &[("WATCH k hash new", "+OK"), ("MULTI", "+OK"), ("SET done yes", "+QUEUED")]);
        assert!(!other.ask(change).starts_with('-'), "{change}");
        talk(&mut client, &[("EXEC", "nil"), ("EXISTS done", ":0")]);
    }
    // The first round watches a key that has never existed, and the second one its tombstone.
    for _ in 0..2 {
        talk(&mut client, &[("WATCH lock", "+OK"), ("MULTI", "+OK"), ("SET done yes", "+QUEUED")]);
        talk(&mut other, &[("SET lock mine", "+OK"), ("DEL lock", ":1")]);
        talk(&mut client, &[("EXEC", "nil"), ("EXISTS done", ":0")]);
    }
    talk(&mut client, &[("WATCH lock", "+OK"), ("MULTI", "+OK"), ("SET done yes", "+QUEUED")]);
    talk(&mut client, &[("EXEC", "[+OK]")]);
    talk(
        &mut client,
        &[
            // Each ends the watch.
            ("WATCH k", "+OK"),
            ("SET k mine", "+OK"),
            ("UNWATCH", "+OK"),
            ("MULTI", "+OK"),
            ("WATCH k", "-ERR WATCH inside MULTI is not allowed"),
            ("DISCARD", "+OK"),
            ("WATCH k", "+OK"),
            ("SET k again", "+OK"),
            ("MULTI", "+OK"),
            ("DISCARD", "+OK"),
            ("MULTI", "+OK"),
            ("GET k", "+QUEUED"),
            ("SET other 1", "+QUEUED"),
            ("SET k last", "+QUEUED"),
            ("GET k", "+QUEUED"),
            ("EXEC", "[\"again\" +OK +OK \"last\"]"),
            ("WATCH k", "+OK"),
            ("MULTI", "+OK"),
            ("GET k", "+QUEUED"),
            ("INCR other", "+QUEUED"),
            ("SET k new", "+QUEUED"),
            ("GET k", "+QUEUED"),
            ("EXEC", "[\"last\" :2 +OK \"new\"]"),
        ],
    );
}

#[test]
fn of_clients_that_watch_and_write_a_key_through_different_nodes_one_wins() {
    const CLIENTS: usize = 8;
    const ADDED: usize = 12;
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    // Reading a number, and writing the next one: first of all, and behind another key.
    let ways = [
        ("text", "GET text", &["SET text"][..]),
        ("late", "GET late", &["SADD seen", "SET late"]),
        ("hash", "HGET hash n", &["HSET hash n"]),
        ("list", "LLEN list", &["RPUSH list"]),
        ("set", "SCARD set", &["SADD set"]),
    ];
    let count = |answer: String| answer.trim_matches(['"', ':']).parse::<usize>().unwrap_or_default();
    let open = ways.map(|_| AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let (mut client, open) = (super::lists::connect(&mesh, number % mesh.nodes.len()), &open);
            scope.spawn(move || {
                for (place, (key, read, writes)) in ways.into_iter().enumerate() {
                    let mut added = 0;
                    while added < ADDED {
                        let [watched, before] = [&format!("WATCH {key}"), read].map(|line| client.ask(line));
                        if super::is_late(&watched) || super::is_late(&before) {
                            continue;
                        }
                        assert_eq!(watched, "+OK");
                        let before = count(before);
                        client.ask("MULTI");
                        writes.iter().for_each(|write| drop(client.ask(&format!("{write} {}", before + 1))));
                        let answer = client.ask("EXEC");
                        if super::is_late(&answer) {
                            // The transaction may have written its keys or not.
                            open[place].fetch_add(1, Ordering::Relaxed);
                            continue;
                        }
                        assert!(answer == "nil" || answer.starts_with('['), "{answer}");
                        added += usize::from(answer != "nil");
                    }
                }
            });
        }
    });
    let mut client = super::lists::connect(&mesh, 0);
    for ((_, read, _), open) in ways.into_iter().zip(open) {
        let answer =
            (0..5).map(|_| client.ask(read)).find(|answer| !super::is_late(answer)).expect("an answer in time");
        let (found, least) = (count(answer), CLIENTS * ADDED);
        assert!((least..=least + open.into_inner()).contains(&found), "{read}: {found}, not {least}");
    }
}

/// Each node begins with its own copy, which may lack what another one has just written.
#[test]
fn what_clients_append_through_different_nodes_is_all_there() {
    const PARTS: usize = 50;
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let text = super::in_time(|round| {
        let append = |number: usize| {
            let mut client = super::lists::connect(&mesh, number);
            (0..PARTS).map(|_| client.ask(&format!("APPEND text:{round} {number}"))).collect::<Vec<_>>()
        };
        let answers: Vec<String> = thread::scope(|scope| {
            let clients = [0, 1, 2].map(|number| scope.spawn(move || append(number)));
            clients.into_iter().flat_map(|client| client.join().expect("it ends")).collect()
        });
        let text = super::lists::connect(&mesh, 0).ask(&format!("GET text:{round}"));
        // Each reply is the new length.
        super::assert_distinct(answers.iter().filter(|answer| !super::is_late(answer)));
        let is_late = super::is_late(&text) || answers.iter().any(|answer| super::is_late(answer));
        (!is_late).then_some(text)
    });
    for number in ['0', '1', '2'] {
        assert_eq!(text.matches(number).count(), PARTS, "{text}");
    }
}

#[test]
fn of_clients_that_give_values_one_new_key_through_different_nodes_one_wins() {
    const CLIENTS: usize = 6;
    const ROUNDS: usize = 36;
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let all_ready = Barrier::new(CLIENTS);
    let answers: Vec<Vec<String>> = thread::scope(|scope| {
        let start = |number: usize| {
            let (mut client, all_ready) = (super::lists::connect(&mesh, number % mesh.nodes.len()), &all_ready);
            let round = move |round: usize| {
                let write = ["SET", "SADD", "RPUSH"][round % 3];
                client.ask(&format!("{write} own:{number}:{round} {number}"));
                all_ready.wait();
                match round / 3 % 3 {
                    0 => client.ask(&format!("RENAMENX own:{number}:{round} new:{round}")),
                    1 => client.ask(&format!("COPY own:{number}:{round} new:{round}")),
                    _ => client.ask(&format!("SETNX new:{round} {number}")),
                }
            };
            scope.spawn(move || (0..ROUNDS).map(round).collect::<Vec<String>>())
        };
        let clients: Vec<_> = (0..CLIENTS).map(start).collect();
        clients.into_iter().map(|client| client.join().expect("it ends")).collect()
    });
    for round in 0..ROUNDS {
        let told: Vec<&str> = answers.iter().map(|answers| &*answers[round]).collect();
        let winners = told.iter().filter(|answer| **answer == ":1").count();
        // On a busy machine the winner may get an error.
        let is_open = told.iter().any(|answer| super::is_late(answer));
        assert!(winners == 1 || winners == 0 && is_open, "round {round}: {told:?}");
    }
    let won = answers.iter().flatten().filter(|answer| *answer == ":1").count();
    assert!(won > ROUNDS / 2, "only {won} rounds had a winner");
}

#[test]
fn a_copy_without_an_expiry_gets_none_from_its_namespace() {
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    mesh.admin(&["namespace", "create", "db1", "--ttl-default", "1h"]).done();
    let mut client = super::lists::connect(&mesh, 0);
    assert_eq!(client.ask("SELECT 1"), "+OK");
    for write in ["HSET old a 1", "SADD old a", "ZADD old 1 a", "RPUSH old a", "PFADD old a"] {
        client.ask("DEL copy new");
        talk(
            &mut client,
            &[
                (write, ":1"),
                ("PERSIST old", ":1"),
                ("COPY old copy", ":1"),
                ("TTL copy", ":-1"),
                ("DEL copy", ":1"),
                ("COPY old copy REPLACE", ":1"),
                ("TTL copy", ":-1"),
                ("RENAMENX old new", ":1"),
                ("TTL new", ":-1"),
                // The replaced value has no expiry.
                ("EXPIRE new 100000", ":1"),
                ("RENAME new copy", "+OK"),
            ],
        );
        let left = client.ask("TTL copy")[1..].parse::<i64>().expect("a number");
        assert!((99_000..=100_000).contains(&left), "{write}: {left}");
    }
}

#[test]
fn a_command_may_name_more_keys_than_may_be_written_at_once() {
    const KEYS: usize = 6_000;
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let mut client = super::lists::connect(&mesh, 0);
    let keys: Vec<String> = (0..KEYS).map(|key| format!("many:{key}")).collect();
    assert_eq!(client.ask(&format!("MSET {} x", keys.join(" x "))), "+OK");
    assert_eq!(client.ask(&format!("DEL {}", keys.join(" "))), format!(":{KEYS}"));
}

#[test]
fn a_single_node_answers_a_delete_whose_transaction_fails() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = super::mesh_of(home.path(), 1);
    let mut client = Client::connect(&address).expect("the mesh listens");
    talk(&mut client, &[("MSET a 1 b 2", "+OK")]);
    let reply = client.ask(&format!("DEL a {}", "k".repeat(100_000)));
    assert!(reply.starts_with("-TOOLARGE"), "{reply:.100}");
    talk(&mut client, &[("DEL a b c", ":2")]);
}
