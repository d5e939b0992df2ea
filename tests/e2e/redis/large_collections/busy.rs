//! Long reads of a collection that is edited at the same time: each reader sees one state.

use crate::redis::checks::observe_during;
use crate::support::{
    http,
    mesh::{Mesh, Plan},
    resp::{Client, is_late, port},
    wait::{LIMIT, run, wait_for},
};
use meshwork_client::{Profile, Tls};
use std::collections::BTreeSet;

const TABLES: &str = "[[namespace]]\nname = \"db1\"\nvalue_max = 16384\n";
/// The elements of each collection, which are four pages.
const COUNT: usize = 2_000;
/// Each edit writes one number to this many elements, which lie in all pages.
const EDITED: usize = 40;
/// The edits' numbers begin here. All other numbers are below it.
const FIRST_EDIT: usize = 1_000_000;

fn each(numbers: impl Iterator<Item = usize>, words: impl Fn(usize) -> String) -> String {
    numbers.map(words).collect::<Vec<_>>().join(" ")
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    let mut client = Client::connect(port(&mesh.nodes[node]));
    client.ask("SELECT 1");
    client
}

/// The commands of an edit.
fn edit(round: usize) -> [String; 6] {
    let (edited, number) = (|| 0..EDITED, FIRST_EDIT + round);
    let is_odd = round % 2 == 1;
    [
        format!("HSET hash {}", each(edited(), |at| format!("e{at} {number}"))),
        format!("ZADD board {}", each(edited(), |at| format!("{} e{at}", if is_odd { 0 } else { number }))),
        format!("{} set {}", if is_odd { "SREM" } else { "SADD" }, each(edited(), |at| format!("new{at}"))),
        format!("GEOADD places {}", each(edited(), |at| format!("{} 1 e{at}", if is_odd { -3 } else { 3 }))),
        "LMOVE list list RIGHT LEFT".to_owned(),
        format!("XADD stream MAXLEN {COUNT} * e1 1"),
    ]
}

/// Fails unless a text has each element once, and the numbers of one edit.
#[track_caller]
fn assert_one_state(read: &str, text: &str) {
    let words: Vec<&str> = text.split(|it: char| !it.is_ascii_alphanumeric()).collect();
    let names = words.iter().filter(|word| word.strip_prefix('e').is_some_and(|it| it.parse::<usize>().is_ok()));
    let (count, distinct) = (names.clone().count(), names.collect::<BTreeSet<_>>().len());
    let is_stream = read.contains("stream");
    assert_eq!((count, if is_stream { COUNT } else { distinct }), (COUNT, COUNT), "{read}: {text:.200}");
    let edits = words.iter().filter_map(|word| word.parse().ok()).filter(|it: &usize| *it >= FIRST_EDIT && !is_stream);
    assert!(edits.collect::<BTreeSet<_>>().len() <= 1, "{read} has the values of several edits");
    assert!([0, EDITED].contains(&text.matches("new").count()), "{read} has a part of an edit");
}

/// The pages of a key over HTTP, each from another node.
fn over_http(mesh: &Mesh, key: &str) -> String {
    let (mut cursor, mut text) = (Some(String::new()), String::new());
    for node in mesh.nodes.iter().cycle() {
        let Some(from) = cursor else { break };
        let request = format!("GET /v1/ns/db1/keys/{key}?cursor={from} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        let answer = String::from_utf8(http::exchange(node.http, request.as_bytes()).unwrap()).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        cursor = head.to_lowercase().lines().find_map(|line| line.strip_prefix("meshwork-cursor: ").map(str::to_owned));
        text += body;
    }
    text
}

fn read_everywhere(mesh: &Mesh) {
    let mut reader = connect(mesh, 0);
    for read in [
        "ZRANGE board 0 -1 WITHSCORES",
        "ZREVRANGEBYSCORE board +inf -inf",
        "ZUNION 1 board WITHSCORES",
        "HGETALL hash",
        "SMEMBERS set",
        "SRANDMEMBER set 5000",
        "SORT set ALPHA",
        "LRANGE list 0 -1",
        "XREVRANGE stream + -",
        "XINFO STREAM stream FULL COUNT 0",
        "GEOSEARCH places FROMLONLAT 0 0 BYRADIUS 600 km",
    ] {
        let reply = wait_for(LIMIT, read, || match reader.ask(read) {
            reply if is_late(&reply) => Err(reply),
            reply => Ok(reply),
        });
        assert_one_state(read, &reply);
    }
    assert_one_state("HTTP", &over_http(mesh, "hash"));
    assert_one_state("get", &mesh.cli(&["get", "list", "-n", "db1"]).done().out);

    let builder = meshwork_client::Mesh::builder().seeds([mesh.nodes[2].address.to_string()]).profile(Profile::batch());
    let builder = builder.tls(Tls::files(&mesh.client.ca, &mesh.client.cert, &mesh.client.key));
    run("the reads of a Rust client", async {
        let client = builder.connect().await.unwrap();
        assert_one_state("a map", &format!("{:?}", client.maps("db1").all("hash").await.unwrap()));
        assert_one_state("a range", &format!("{:?}", client.lists("db1").range("list", 0, -1).await.unwrap()));
    });
    mesh.cli(&["backup", "db1", "busy.backup"]).done();
}

#[test]
fn a_long_read_sees_one_state() {
    let mesh = Mesh::start(Plan {
        sets: vec!["resp.listen=127.0.0.1:0", "http.open=read,data"],
        tables: TABLES,
        ..Plan::default()
    });
    let mut writer = connect(&mesh, 1);
    writer.ask_until("SADD set e0", ":");
    for first in (0..COUNT).step_by(250) {
        let all = |words: fn(usize) -> String| each(first..first + 250, words);
        let mut lines = vec![
            format!("HSET hash {}", all(|at| format!("e{at} 1"))),
            format!("ZADD board {}", all(|at| format!("{at} e{at}"))),
            format!("SADD set {}", all(|at| format!("e{at}"))),
            format!("GEOADD places {}", all(|at| format!("{} 0 e{at}", at as f64 / 500.0 - 2.0))),
            format!("RPUSH list {}", all(|at| format!("e{at}"))),
        ];
        lines.resize(255, "XADD stream * e1 1".to_owned());
        let replies = writer.try_pipeline(&lines.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
        assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
    }
    let (reads, mut round) = (|| (0..2).for_each(|_| read_everywhere(&mesh)), 0);
    observe_during(reads, || {
        writer.try_pipeline(&edit(round).each_ref().map(String::as_str)).unwrap();
        round += 1;
    });
    mesh.admin(&["restore", "busy.backup", "-n", "copy"]).done();
    for key in ["hash", "board", "set", "list", "stream"] {
        assert_one_state(&format!("the backup of {key}"), &mesh.cli(&["get", key, "-n", "copy"]).done().out);
    }
}
