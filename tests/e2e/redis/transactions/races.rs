//! Clients of different nodes race for the same keys. Each outcome must be possible on one Redis server.

use crate::redis::checks::{Check, Cluster, assert_each_once, concurrently, numbers, observe_during, sequence};
use crate::support::wait::LIMIT;
use std::time::Instant;

pub(super) const CHECKS: &[Check] = &[
    batches_take_each_job_once,
    one_client_deletes_each_token,
    no_reader_sees_half_a_transfer,
    commands_on_several_keys_are_atomic,
    a_script_admits_exactly_its_limit,
    a_rate_limit_always_expires,
    one_watcher_of_several_keys_wins,
    one_msetnx_wins,
    moves_neither_show_twice_nor_lose_an_element,
    blocked_moves_take_each_element_once,
    a_renamed_key_has_exactly_one_name,
    a_stored_result_is_never_partial,
];

/// The clients of a race: one for each node of the larger mesh.
const CLIENTS: usize = 4;
const ROUNDS: i64 = 10;
/// How often a race with one winner is repeated.
const RACES: usize = 4;

/// The number of the only client that got the reply `won`. All others must have got `lost`.
#[track_caller]
fn only_winner(replies: &[String], won: &str, lost: &str) -> usize {
    let losers = replies.iter().filter(|reply| *reply == lost).count();
    let winner = replies.iter().position(|reply| reply == won).filter(|_| losers == replies.len() - 1);
    winner.unwrap_or_else(|| panic!("not exactly one winner: {replies:?}"))
}

fn batches_take_each_job_once(cluster: &Cluster) {
    let mut clients = cluster.clients(CLIENTS);
    clients[0].expect(&[(&format!("RPUSH batch {}", sequence(200)), ":200")]);
    let taken = concurrently(&mut clients, |_, client| {
        let take = |_| numbers(&client.exec(&["LRANGE batch 0 4", "LTRIM batch 5 -1"]).replace("+OK", ""));
        (0..ROUNDS).flat_map(take).collect::<Vec<_>>()
    });
    assert_each_once(taken.concat(), 200);
}

fn one_client_deletes_each_token(cluster: &Cluster) {
    let mut clients = cluster.clients(CLIENTS);
    for _ in 0..RACES {
        clients[0].expect(&[("SET token valid", "+OK")]);
        let replies = concurrently(&mut clients, |_, client| client.exec(&["GET token", "DEL token"]));
        only_winner(&replies, "[valid :1]", "[nil :0]");
        clients[0].expect(&[("SADD token member", ":1")]);
        only_winner(&concurrently(&mut clients, |_, client| client.exec(&["DEL token"])), "[:1]", "[:0]");
    }
}

fn no_reader_sees_half_a_transfer(cluster: &Cluster) {
    const SCRIPT: &str = "EVAL `return {redis.call('INCR', 'credits'), redis.call('INCR', 'debits')}` 0";
    let (mut writers, mut reader) = (cluster.clients(CLIENTS), cluster.connect(1));
    reader.expect(&[("MSET debits 0 credits 0", "+OK")]);
    let write = || {
        concurrently(&mut writers, |number, client| {
            for _ in 0..ROUNDS {
                let reply =
                    if number % 2 == 0 { client.exec(&["INCR debits", "INCR credits"]) } else { client.ask(SCRIPT) };
                assert!(matches!(numbers(&reply)[..], [first, second] if first == second), "{reply}");
            }
        })
    };
    observe_during(write, || {
        let both = numbers(&reader.exec(&["GET debits", "GET credits"]));
        assert_eq!(both[0], both[1]);
        // After a plain read has seen one write of a transaction, the next read sees the other.
        for line in [["GET debits", "GET credits"], ["GET credits", "GET debits"]] {
            let [earlier, later] = line.map(|line| numbers(&reader.ask(line))[0]);
            assert!(earlier <= later, "{line:?}: {earlier}, then {later}");
        }
    });
    reader.expect(&[("MGET debits credits", "[40 40]")]);
}

/// The writers do not pause, so some reads meet a change in each round, and take locks.
fn commands_on_several_keys_are_atomic(cluster: &Cluster) {
    let (mut writers, mut reader) = (cluster.clients(CLIENTS), cluster.connect(1));
    reader.expect(&[("SADD here token", ":1")]);
    let write = || {
        concurrently(&mut writers, |number, client| {
            for round in 0..ROUNDS {
                let value = format!("{number}{round}");
                assert_eq!(client.ask(&format!("MSET x {value} y {value} z {value}")), "+OK");
                let deleted = client.ask("DEL x y z");
                assert!(deleted == ":0" || deleted == ":3", "{deleted}");
                client.ask(["SMOVE here there token", "SMOVE there here token"][number % 2]);
            }
        })
    };
    observe_during(write, || {
        let replies = reader.pipeline(&["MGET x y z", "EXISTS x y z", "SUNION here there", "SINTERCARD 2 here there"]);
        let values: Vec<&str> = replies[0].trim_matches(['[', ']']).split(' ').collect();
        assert_eq!(values, [values[0]; 3]);
        assert!(replies[1] == ":0" || replies[1] == ":3", "{}", replies[1]);
        assert_eq!(replies[2..], ["[token]", ":0"]);
    });
}

fn a_script_admits_exactly_its_limit(cluster: &Cluster) {
    const ADMIT: &str = "EVAL `local seats = redis.call('GET', KEYS[1]) or '0' \
        if tonumber(seats) == 7 then return 0 end \
        redis.call('RPUSH', 'guests', seats) redis.call('SET', KEYS[1], seats + 1) return 1` 1 seats";
    let mut clients = cluster.clients(3 * CLIENTS);
    let admitted = concurrently(&mut clients, |_, client| numbers(&client.pipeline(&[ADMIT, ADMIT]).join(" ")));
    assert_eq!(admitted.concat().iter().sum::<i64>(), 7);
    clients[1].expect(&[("LRANGE guests 0 -1", "[0 1 2 3 4 5 6]")]);
}

/// No key expires between two commands of a transaction. Otherwise `INCR` would create a counter without an expiry.
fn a_rate_limit_always_expires(cluster: &Cluster) {
    let mut clients = cluster.clients(3);
    concurrently(&mut clients, |_, client| {
        let (mut windows, begun) = (0, Instant::now());
        while windows < 5 {
            let reply = client.exec(&["SET window 0 PX 20 NX", "INCR window", "PTTL window"]);
            assert!(reply.starts_with('[') && !reply.starts_with("[nil :1 ") && !reply.contains(":-"), "{reply}");
            windows += usize::from(reply.starts_with("[+OK :1 "));
            assert!(begun.elapsed() < LIMIT, "the window does not end: {reply}");
        }
    });
}

/// Each client watches all keys, and writes only its own. A check of only the written key would let all of them win.
fn one_watcher_of_several_keys_wins(cluster: &Cluster) {
    let mut clients = cluster.clients(CLIENTS);
    for _ in 0..RACES {
        clients.iter_mut().for_each(|client| client.expect(&[("WATCH shift:0 shift:1 shift:2 shift:3", "+OK")]));
        let replies = concurrently(&mut clients, |number, client| client.exec(&[&format!("SET shift:{number} off")]));
        only_winner(&replies, "[+OK]", "nil");
    }
}

fn one_msetnx_wins(cluster: &Cluster) {
    let mut clients = cluster.clients(CLIENTS);
    for round in 0..RACES {
        let own = |number: usize| format!("claim:{round}:{number}");
        let replies = concurrently(&mut clients, |number, client| {
            client.ask(&format!("MSETNX {} {number} claim:{round} {number}", own(number)))
        });
        let winner = only_winner(&replies, ":1", ":0");
        clients[0].expect(&[
            (&format!("MGET claim:{round} {}", own(winner)), &format!("[{winner} {winner}]")),
            (&format!("EXISTS {}", [0, 1, 2, 3].map(own).join(" ")), ":1"),
        ]);
    }
}

fn moves_neither_show_twice_nor_lose_an_element(cluster: &Cluster) {
    let (mut movers, mut reader) = (cluster.clients(CLIENTS), cluster.connect(2));
    reader.expect(&[(&format!("RPUSH left {}", sequence(30)), ":30"), (&format!("SADD in {}", sequence(10)), ":10")]);
    let work = || {
        concurrently(&mut movers, |number, client| {
            let moves = ["LMOVE left right LEFT RIGHT", "RPOPLPUSH right left"];
            let mut moved = 0;
            for member in 0..ROUNDS {
                let reply = client.ask(moves[number % 2]);
                assert!(!reply.starts_with('-'), "{reply}");
                moved += numbers(&client.ask(&format!("SMOVE in out {member}")))[0];
            }
            moved
        })
    };
    let moved = observe_during(work, || {
        assert_each_once(numbers(&reader.exec(&["LRANGE left 0 -1", "LRANGE right 0 -1"])), 30);
        assert_each_once(numbers(&reader.exec(&["SMEMBERS in", "SMEMBERS out"])), 10);
    });
    assert_eq!(moved.iter().sum::<i64>(), 10, "one client moves each member");
}

fn blocked_moves_take_each_element_once(cluster: &Cluster) {
    let mut clients = cluster.clients(CLIENTS);
    let taken = concurrently(&mut clients, |number, client| {
        if number == 0 {
            (0..15).for_each(|job| drop(numbers(&client.exec(&[&format!("RPUSH waiting {job}"), "INCR pushed"]))));
            return Vec::new();
        }
        (0..5).flat_map(|_| numbers(&client.ask("BLMOVE waiting active LEFT RIGHT 30"))).collect()
    });
    assert_each_once(taken.concat(), 15);
    assert_eq!(numbers(&clients[1].exec(&["LRANGE waiting 0 -1", "LRANGE active 0 -1"])), (0..15).collect::<Vec<_>>());
}

fn a_renamed_key_has_exactly_one_name(cluster: &Cluster) {
    let (mut renamers, mut reader) = (cluster.clients(CLIENTS), cluster.connect(1));
    reader.expect(&[("RPUSH blue 0 1 2", ":3")]);
    let work = || {
        concurrently(&mut renamers, |number, client| {
            for _ in 0..ROUNDS {
                let reply = client.ask(["RENAME blue green", "RENAME green blue"][number % 2]);
                assert!(reply == "+OK" || reply == "-ERR no such key", "{reply}");
            }
        })
    };
    observe_during(work, || {
        let reply = reader.exec(&["LRANGE blue 0 -1", "LRANGE green 0 -1"]);
        assert!(reply == "[[0 1 2] []]" || reply == "[[] [0 1 2]]", "{reply}");
    });
}

/// The union of two sets stays the same while members move between them.
fn a_stored_result_is_never_partial(cluster: &Cluster) {
    let (mut clients, mut reader) = (cluster.clients(CLIENTS), cluster.connect(2));
    let stores = ["SUNIONSTORE union old new", "ZUNIONSTORE ranked 2 new old", "SORT union STORE sorted"];
    reader.expect(&[(&format!("SADD old {}", sequence(10)), ":10")]);
    reader.expect(&stores.map(|line| (line, ":10")));
    let work = || {
        concurrently(&mut clients, |number, client| {
            for member in 0..ROUNDS {
                match stores.get(number) {
                    Some(line) => client.expect(&[(line, ":10")]),
                    None => client.expect(&[(&format!("SMOVE old new {member}"), ":1")]),
                }
            }
        })
    };
    observe_during(work, || {
        for line in ["SMEMBERS union", "ZRANGE ranked 0 -1", "LRANGE sorted 0 -1"] {
            assert_each_once(numbers(&reader.ask(line)), 10);
        }
    });
}
