//! Compares list, HyperLogLog and bitmap commands with `redis-server`, and tests blocking list commands.

use super::{Client, Draw, mesh};
use crate::support::{
    mesh::{Mesh, Plan},
    wait::LIMIT,
};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

/// Values are few, so that commands meet each other's work.
const VALUES: [&str; 4] = ["a", "b", "c", "1"];
const PLACES: [&str; 7] = ["0", "1", "-1", "-3", "5", "100", "x"];
const SIDES: [&str; 5] = ["LEFT", "RIGHT", "left", "LEFT", "UP"];

/// A command on a list, a sketch or bits.
pub(crate) fn command(draw: &mut Draw) -> Vec<String> {
    let name = draw.pick(&[
        "LPUSH",
        "RPUSH",
        "RPUSH",
        "RPUSH",
        "LPUSHX",
        "RPUSHX",
        "LPOP",
        "RPOP",
        "LLEN",
        "LRANGE",
        "LRANGE",
        "LINDEX",
        "LSET",
        "LREM",
        "LTRIM",
        "LINSERT",
        "LINSERT",
        "LPOS",
        "LMOVE",
        "RPOPLPUSH",
        "BLPOP",
        "BRPOP",
        "BLMOVE",
        "BRPOPLPUSH",
        "PFADD",
        "PFADD",
        "PFCOUNT",
        "PFMERGE",
        "SETBIT",
        "SETBIT",
        "GETBIT",
        "BITCOUNT",
        "BITPOS",
        "DEL",
        "TYPE",
        "TTL",
        "EXPIRE",
        "GET",
        "SET",
        "SADD",
        "EXISTS",
    ]);
    // A sketch is a string to Redis, which other commands could read.
    let sketch = |draw: &mut Draw| draw.pick(&["h0", "h1", "h2"]).to_owned();
    if name.starts_with("PF") {
        let mut words = vec![name.to_owned(), sketch(draw)];
        (0..draw.below(4)).for_each(|_| {
            words.push(if name == "PFADD" { format!("{}", draw.below(2_000)) } else { sketch(draw) });
        });
        return words;
    }
    let key = if name == "DEL" && draw.below(3) == 0 { sketch(draw) } else { draw.key() };
    let mut words = vec![name.to_owned(), key];
    let other = draw.key();
    let mut add = |of: &[&str]| words.extend(draw.pick(of).split_whitespace().map(str::to_owned));
    match name {
        "LPUSH" | "RPUSH" | "LPUSHX" | "RPUSHX" => add(&["a", "b", "c", "a b c", "1 1", "a b a b a b"]),
        "LPOP" | "RPOP" => add(&["", "", "2", "0", "-1", "x", "100", "1 1"]),
        "LRANGE" | "LTRIM" => add(&["0 -1", "0 -1", "1 2", "-2 -1", "3 1", "0 x", "-100 100", "1 -1", "5 7"]),
        "LINDEX" => add(&PLACES),
        "LSET" => {
            add(&PLACES);
            add(&VALUES);
        }
        "LREM" => {
            add(&["0", "1", "-1", "2", "-2", "x"]);
            add(&VALUES);
        }
        "LINSERT" => {
            add(&["BEFORE", "AFTER", "after", "AFTER", "BESIDE"]);
            add(&VALUES);
            add(&VALUES);
        }
        "LPOS" => {
            add(&VALUES);
            add(&[
                "",
                "RANK 2",
                "RANK -1",
                "RANK 0",
                "COUNT 0",
                "COUNT 2",
                "COUNT -1",
                "MAXLEN 2",
                "RANK -2 COUNT 0 MAXLEN 4",
                "RANK x",
                "COUNT",
                "BAD 1",
                "MAXLEN -1",
            ]);
        }
        "LMOVE" | "BLMOVE" => {
            add(&[&other]);
            add(&SIDES);
            add(&SIDES);
            if name == "BLMOVE" {
                add(&["0.01", "0.02", "x", "-1"]);
            }
        }
        "RPOPLPUSH" => add(&[&other]),
        "BRPOPLPUSH" => {
            add(&[&other]);
            add(&["0.01", "-1", "x"]);
        }
        "BLPOP" | "BRPOP" => {
            add(&["", &other]);
            add(&["0.01", "0.01", "0.02", "1e-3", "x", "-1"]);
        }
        "SETBIT" => {
            add(&["0", "7", "8", "33", "100", "-1", "x", "4294967296"]);
            add(&["0", "1", "1", "1", "2"]);
        }
        "GETBIT" => add(&["0", "7", "33", "1000", "-1", "x"]),
        "BITCOUNT" => {
            add(&["", "0 0", "0 -1", "1 5", "-2 -1", "3 40 BIT", "0 -1 BYTE", "0 1 WORD", "5 1", "-1 -5", "0 x"])
        }
        "BITPOS" => {
            add(&["0", "1", "1", "2", "x"]);
            add(&["", "", "1", "0 0", "-1", "2 -1", "3 40 BIT", "5 1", "0 -1", "100", "x", "0 1 WORD"]);
        }
        "EXPIRE" => add(&["1000", "0"]),
        "SET" => add(&["1", "text", "\u{0}\u{0}"]),
        "SADD" => add(&VALUES),
        _ => {}
    }
    words
}

/// Connects to a node of a mesh.
pub(crate) fn connect(mesh: &Mesh, number: usize) -> Client {
    let said = mesh.nodes[number].says(&["redis://"]);
    let rest = said.split_once("redis://").expect("it says so").1;
    let address: String = rest.chars().take_while(|it| it.is_ascii_digit() || ".:".contains(*it)).collect();
    let mut client = Client::connect(address.trim_end_matches(':')).expect("the node listens");
    client.wait_until_writable();
    client
}

#[test]
fn a_push_through_any_node_reaches_a_client_that_waits() {
    let mesh = Mesh::start(Plan { sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let connect = |number: usize| connect(&mesh, number);
    let command = |line: &str| vec![line.split(' ').map(str::to_owned).collect::<Vec<_>>()];
    let (mut worker, mut other) = (connect(0), connect(1));
    for (line, push, answer) in [
        ("BLPOP low high 0", "RPUSH high job", "[\"high\" \"job\"]"),
        ("BRPOP low high 0", "LPUSH low job2", "[\"low\" \"job2\"]"),
        ("BLMOVE low done LEFT RIGHT 0", "RPUSH low job3", "\"job3\""),
        ("BRPOPLPUSH low done 0", "RPUSH low job4", "\"job4\""),
        ("BLMPOP 0 2 low high LEFT COUNT 5", "RPUSH high job5", "[\"high\" [\"job5\"]]"),
        ("BZPOPMIN low high 0", "ZADD high 1 job6", "[\"high\" \"job6\" \"1\"]"),
        ("BZMPOP 0 2 low high MAX", "ZADD low 2 job7", "[\"low\" [[\"job7\" \"2\"]]]"),
    ] {
        worker.send(&command(line));
        assert_eq!(other.ask(push), ":1");
        assert_eq!(worker.read(), answer, "{line}");
    }
    assert_eq!(other.ask("LRANGE done 0 -1"), "[\"job4\" \"job3\"]");
    assert_eq!(other.ask("EXISTS low high"), ":0");

    // Many workers at all nodes: each job goes to one of them.
    let jobs = 60;
    let mut done = super::in_time(|round| {
        let (was_late, list) = (AtomicBool::new(false), format!("jobs:{round}"));
        let in_time = |answer: &str| {
            let is_late = super::is_late(answer);
            was_late.fetch_or(is_late, Ordering::Relaxed);
            !is_late
        };
        let done: Vec<String> = std::thread::scope(|scope| {
            let work = |number| {
                let mut worker = connect(number);
                let take =
                    if number == 2 { format!("BLMOVE {list} taken LEFT RIGHT 0") } else { format!("BLPOP {list} 0") };
                move || {
                    let mut done = Vec::new();
                    loop {
                        let answer = worker.ask(&take);
                        if !in_time(&answer) {
                            continue;
                        }
                        let job = answer.split('"').rev().nth(1).expect("a job").to_owned();
                        if job == "end" {
                            return done;
                        }
                        done.push(job);
                    }
                }
            };
            let workers: Vec<_> = (0..9).map(|worker| scope.spawn(work(worker % 3))).collect();
            for job in 0..jobs {
                in_time(&other.ask(&format!("RPUSH {list} {job}")));
            }
            // More than workers: an end may be lost with a late answer.
            (0..2 * workers.len()).for_each(|_| drop(other.ask(&format!("RPUSH {list} end"))));
            workers.into_iter().flat_map(|worker| worker.join().expect("it ends")).collect()
        });
        super::assert_distinct(done.iter());
        (!was_late.into_inner()).then_some(done)
    });
    done.sort_by_key(|job| job.parse::<usize>().expect("a number"));
    assert_eq!(done, (0..jobs).map(|job| job.to_string()).collect::<Vec<_>>());
}

#[test]
fn clients_that_leave_or_wait_in_vain_take_nothing_and_others_go_on() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = mesh(home.path());
    let connect = || Client::connect(&address).expect("the mesh listens");
    let mut client = connect();
    let begun = Instant::now();
    assert_eq!(client.ask("BLPOP jobs 0.2"), "nil");
    assert!(begun.elapsed().as_millis() >= 200 && begun.elapsed() < LIMIT);
    let wait = vec!["BLPOP", "jobs", "0"].into_iter().map(str::to_owned).collect::<Vec<_>>();
    for _ in 0..20 {
        let mut gone = connect();
        gone.send(std::slice::from_ref(&wait));
        drop(gone);
    }
    // Answers to earlier commands come at once; later commands wait with it.
    let mut patient = connect();
    patient.send(&[vec!["PING".to_owned()], wait, vec!["ECHO".to_owned(), "behind".to_owned()]]);
    assert_eq!(patient.read(), "+PONG");
    patient.send(&[vec!["ECHO".to_owned(), "later".to_owned()]]);
    for (line, answer) in [
        ("MULTI", "+OK"),
        ("BLPOP other 0", "+QUEUED"),
        ("BRPOPLPUSH other jobs 0", "+QUEUED"),
        ("EXEC", "[nil nil]"),
        ("RPUSH jobs a", ":1"),
    ] {
        assert_eq!(client.ask(line), answer, "{line}");
    }
    assert_eq!([patient.read(), patient.read(), patient.read()], ["[\"jobs\" \"a\"]", "\"behind\"", "\"later\""]);
    assert_eq!(client.ask("LLEN jobs"), ":0");
}

#[test]
fn sketches_of_many_things_count_like_those_of_redis() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let (_dev, address) = mesh(home.path());
    let mut client = Client::connect(&address).expect("the mesh listens");
    for part in 0..20 {
        let names = (0..1_000).map(|number| format!("user:{}", part * 1_000 + number));
        client.send(&[["PFADD".to_owned(), format!("seen:{}", part % 2)].into_iter().chain(names).collect()]);
        assert_eq!(client.read(), ":1");
    }
    for (line, answer) in [
        ("PFCOUNT seen:0", ":10008"),
        ("PFCOUNT seen:1", ":9926"),
        ("PFCOUNT seen:0 seen:1", ":19857"),
        ("PFMERGE all seen:0 seen:1", "+OK"),
        ("PFCOUNT all", ":19857"),
        ("PFADD all user:7", ":0"),
        ("TYPE all", "+string"),
    ] {
        assert_eq!(client.ask(line), answer, "{line}");
    }
}
