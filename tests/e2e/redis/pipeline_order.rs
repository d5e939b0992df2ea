//! A pipeline keeps the order of each key's commands: across shards, retries, and commands that need their handlers.
//! Other clients see the commands on different keys in their order, too.

use super::checks::{self, Cluster, concurrently, numbers, observe_during};
use crate::support::{
    mesh::{Mesh, Plan},
    resp::{Client, is_late, is_refused, port},
    wait::{LIMIT, wait_until},
};
use meshwork_core::rng::Rng;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

const KEYS: usize = 4;
/// Pipelines without a late answer that follow each restart.
const ROUNDS: u64 = 30;

/// Commands on keys of their own, each with its answer.
fn pipeline(round: u64) -> (Vec<String>, Vec<String>) {
    let (mut rng, mut strings, mut counts) = (Rng::new(round), [const { String::new() }; KEYS], [0; KEYS]);
    let mut sizes = [0; KEYS];
    let command = |nth| {
        let key = usize::try_from(rng.below(KEYS as u64)).unwrap();
        if rng.below(5) == 0 {
            return on_two_keys(round, &mut strings, [key, (key + 1) % KEYS], rng.below(4), nth);
        }
        let size = &mut sizes[key];
        let (string, count, key) = (&mut strings[key], &mut counts[key], format!("{round}:{key}"));
        match rng.below(10) {
            0 => {
                *string = format!("v{nth}");
                (format!("SET s{key} {string}"), "+OK".to_owned())
            }
            1 => {
                string.push('x');
                (format!("APPEND s{key} x"), format!(":{}", string.len()))
            }
            2 => (format!("DEL s{key}"), format!(":{}", u8::from(!std::mem::take(string).is_empty()))),
            3 => (format!("EXPIRE s{key} 900"), format!(":{}", u8::from(!string.is_empty()))),
            4 if string.is_empty() => (format!("STRLEN s{key}"), ":0".to_owned()),
            4 | 5 if !string.is_empty() => (format!("GET s{key}"), string.clone()),
            6 if *count > 0 => (format!("GET c{key}"), count.to_string()),
            7 => {
                let is_absent = string.is_empty();
                if is_absent {
                    *string = format!("n{nth}");
                }
                (format!("SETNX s{key} n{nth}"), format!(":{}", u8::from(is_absent)))
            }
            8 if nth % 2 == 0 => {
                *size += 1;
                (format!("SADD m{key} {nth}"), ":1".to_owned())
            }
            8 => (format!("SCARD m{key}"), format!(":{size}")),
            _ => {
                *count += 1;
                (format!("INCR c{key}"), format!(":{count}"))
            }
        }
    };
    (0..60).map(command).unzip()
}

/// A command on the strings of two keys, with its answer.
fn on_two_keys(round: u64, strings: &mut [String], keys: [usize; 2], kind: u64, nth: u32) -> (String, String) {
    let [one, other] = keys.map(|key| format!("s{round}:{key}"));
    let existing = keys.iter().filter(|key| !strings[**key].is_empty()).count();
    match kind {
        0 => {
            keys.into_iter().for_each(|key| strings[key] = format!("m{nth}"));
            (format!("MSET {one} m{nth} {other} m{nth}"), "+OK".to_owned())
        }
        1 => {
            keys.into_iter().for_each(|key| strings[key].clear());
            (format!("DEL {one} {other}"), format!(":{existing}"))
        }
        2 => (format!("EXISTS {one} {other}"), format!(":{existing}")),
        _ => {
            let values = keys.map(|key| if strings[key].is_empty() { "nil" } else { &strings[key] });
            (format!("MGET {one} {other}"), format!("[{}]", values.join(" ")))
        }
    }
}

/// Ends the client's loop, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn each_answer_of_a_pipeline_is_right_while_the_other_nodes_restart() {
    let plan = Plan { shards: 2, kept: true, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() };
    let mut mesh = Mesh::start(plan);
    mesh.admin(&["namespace", "set", "default", "--mode", "strict"]).done();
    let mut client = Client::connect(port(&mesh.nodes[0]));
    client.ask_until("SET ready 1", "+OK");
    let (judged, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        let asking = scope.spawn(|| {
            for round in (0..).take_while(|_| !is_over.load(Relaxed)) {
                let (lines, expected) = pipeline(round);
                let answers = client.try_pipeline(&lines.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
                let known = answers.iter().take_while(|answer| !is_late(answer)).count();
                assert_eq!(answers[..known], expected[..known], "{lines:?}");
                judged.fetch_add(u64::from(known == lines.len()), Relaxed);
            }
        });
        for number in [1, 2] {
            mesh.cli(&["check", "rollout", "--wait", "120s"]).done();
            let process = mesh.nodes[number].process.as_mut().expect("it runs");
            process.signal(libc::SIGTERM);
            process.wait(LIMIT);
            mesh.launch(number);
            let enough = judged.load(Relaxed) + ROUNDS;
            wait_until("more pipelines", || judged.load(Relaxed) >= enough || asking.is_finished());
        }
    });
}

/// Makes reads and writes meet at an owner, also on a busy machine.
fn make_strict(cluster: &Cluster) {
    cluster.mesh.admin(&["namespace", "set", "default", "--mode", "strict"]).done();
}

fn a_read_waits_for_the_lock_before_it(cluster: &Cluster) {
    make_strict(cluster);
    let added = concurrently(&mut cluster.clients(6), |_, client| {
        let mut added = 0;
        for _ in 0..100 {
            let replies = client.pipeline(&["SET lock 1 NX", "GET balance"]);
            if replies[0] == "+OK" {
                let read = if is_refused(&replies[1]) { client.ask("GET balance") } else { replies[1].clone() };
                let balance = if read == "nil" { 1 } else { numbers(&read)[0] + 1 };
                client.expect(&[(&format!("SET balance {balance}"), "+OK"), ("DEL lock", ":1")]);
                added += 1;
            }
        }
        added
    });
    cluster.connect(0).expect(&[("GET balance", &added.iter().sum::<u32>().to_string())]);
}

/// Writes pages, each with its number as the newest one after it. A reader must find the newest page.
fn assert_pointer_follows(cluster: &Cluster, write_page: &str, bytes: usize) {
    let (mut writer, mut reader, page) = (cluster.connect(0), cluster.connect(1), "p".repeat(bytes));
    let write = move || {
        let is_written = |number: &i64| {
            let (page, pointer) = (format!("{write_page} page{number} {page}"), format!("SET newest {number}"));
            !is_late(&writer.pipeline(&[&page, &pointer])[0])
        };
        Vec::from_iter((0..100).filter(is_written))
    };
    let mut missing = Vec::new();
    let written = observe_during(write, || {
        let newest = reader.ask("GET newest");
        if newest != "nil" && reader.ask(&format!("EXISTS page{newest}")) != ":1" {
            missing.extend(numbers(&newest));
        }
    });
    // The pointer is also set after a write of its page has failed.
    missing.retain(|number| written.contains(number));
    assert!(missing.is_empty() && written.len() > 50, "of {} pages these were missing: {missing:?}", written.len());
}

#[test]
fn a_command_waits_for_an_earlier_one_of_another_kind() {
    let plan = || Plan { nodes: 4, ..Plan::default() };
    checks::run(
        plan,
        &[a_read_waits_for_the_lock_before_it, |cluster| {
            make_strict(cluster);
            assert_pointer_follows(cluster, "MSET", 70_000);
        }],
    );
}

#[test]
fn a_set_shows_no_earlier_than_the_set_before_it() {
    let plan = || Plan { nodes: 4, ..Plan::default() };
    checks::run(
        plan,
        &[|cluster| {
            make_strict(cluster);
            // The longest page is too long for a write group.
            for bytes in [10, 70_000, 140_000] {
                cluster.connect(0).expect(&[("FLUSHDB", "+OK")]);
                assert_pointer_follows(cluster, "SET", bytes);
            }
        }],
    );
}
