//! A simple command has the same reply, and leaves the same value and TTL, in each way that it can run.

use super::commands::as_script;
use crate::redis::checks::{Check, Cluster, Connection, numbers};

pub(super) const CHECKS: &[Check] = &[each_way_gives_the_same_result];

/// The commands that prepare a key, and the command that reads its value.
const STATES: &[(&[&str], &str)] = &[
    (&[], "GET"),
    (&["SET KEY text"], "GET"),
    (&["SET KEY 7 EX 100000"], "GET"),
    (&["INCRBY KEY 7", "EXPIRE KEY 100000"], "GET"),
    (&["HSET KEY f 7", "EXPIRE KEY 100000"], "HGETALL"),
    (&["SADD KEY m"], "SMEMBERS"),
];

/// Each simple command, and the forms next to it that need a handler or are invalid.
const COMMANDS: &[&str] = &[
    "GET KEY",
    "SET KEY v",
    "SET KEY v EX 200000",
    "SET KEY v px 200000000",
    "SET KEY v PXAT 1",
    "SET KEY v KEEPTTL",
    "SET KEY v NX",
    "SET KEY v NX EX 200000",
    "SET KEY v EX 200000 NX",
    "SET KEY v NX KEEPTTL",
    "SET KEY v XX KEEPTTL",
    "SET KEY v XX GET",
    "SET KEY v KEEPTTL GET",
    "SET KEY v IFEQ 7",
    "SET KEY v IFEQ KEEPTTL",
    "SET KEY v EX 0",
    "SET KEY v NX XX",
    "SETEX KEY 200000 v",
    "PSETEX KEY 200000000 v",
    "SETNX KEY v",
    "DEL KEY",
    "EXPIRE KEY 200000",
    "EXPIRE KEY -1",
    "PEXPIRE KEY 200000000",
    "EXPIREAT KEY 4000000000",
    "PEXPIREAT KEY 4000000000000",
    "INCR KEY",
    "DECR KEY",
    "INCRBY KEY 5",
    "DECRBY KEY x",
    "HSET KEY f v",
    "HMSET KEY f v",
    "HSETNX KEY f v",
    "HDEL KEY f",
    "HINCRBY KEY f 2",
    "HGET KEY f",
    "HEXISTS KEY f",
    "HSTRLEN KEY f",
    "HLEN KEY",
    "SADD KEY m",
    "SREM KEY m",
    "SCARD KEY",
    "SISMEMBER KEY m",
];

/// Runs a command, and returns its reply. It also gets a read of the same key.
type Way = fn(&mut Connection, &str, &str) -> String;

const WAYS: [(&str, Way); 4] = [
    ("alone", |client, line, _| client.ask(line)),
    ("in a pipeline on its key", |client, line, read| client.pipeline(&[read, line, read]).swap_remove(1)),
    ("in MULTI", |client, line, _| only_item(&client.exec(&[line]))),
    ("in a script", |client, line, _| only_item(&client.ask(&as_script(&[line])))),
];

fn only_item(reply: &str) -> String {
    reply.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(reply).to_owned()
}

/// The type, the value and the TTL of a key. The TTL is rounded up to 10,000 s, which hides the time of the test.
fn content(client: &mut Connection, key: &str, read: &str) -> (Vec<String>, i64) {
    let reads = ["TYPE", "GET", read, "TTL"].map(|command| format!("{command} {key}"));
    let mut replies = client.pipeline(&reads.each_ref().map(String::as_str));
    let ttl = numbers(&replies.pop().unwrap())[0];
    (replies, if (0..1_000_000).contains(&ttl) { (ttl + 9_999) / 10_000 } else { ttl.min(1_000_000) })
}

fn each_way_gives_the_same_result(cluster: &Cluster) {
    let (mut clients, mut differences) = (cluster.clients(cluster.mesh.nodes.len()), Vec::new());
    let cases = STATES.iter().flat_map(|state| COMMANDS.iter().map(move |command| (state, command)));
    for (number, ((setup, read), command)) in cases.enumerate() {
        let client = &mut clients[number % cluster.mesh.nodes.len()];
        let results = WAYS.map(|(name, way)| {
            let key = format!("way:{number}:{}", name.replace(' ', "-"));
            for line in *setup {
                let reply = client.ask(&line.replace("KEY", &key));
                assert!(!reply.starts_with('-'), "{line}: {reply}");
            }
            let reply = way(client, &command.replacen("KEY", &key, 1), &format!("{read} {key}"));
            (reply, content(client, &key, read))
        });
        for ((name, _), result) in WAYS.iter().zip(&results).filter(|(_, result)| **result != results[0]) {
            differences.push(format!("{command} after {setup:?}, {name}: {result:?}; alone: {:?}", results[0]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
