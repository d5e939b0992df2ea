//! Jobs that conflict run at one node, and their clients notice nothing of that.

use crate::redis::checks::{self, Cluster, Connection, assert_each_once, concurrently, numbers};
use crate::support::mesh::Plan;
use crate::support::resp::{Client, port};
use crate::support::wait::{LIMIT, wait_for, wait_until};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

const COUNT: &str = "EVAL `return redis.call('INCR', KEYS[1])` 1";

/// The jobs that the client's node has sent to others.
fn forwarded(client: &mut Client) -> i64 {
    let info = client.ask("INFO stats");
    let rest = info.split_once("forwarded_transactions:").expect("INFO has it").1;
    rest[..rest.find(|it: char| !it.is_ascii_digit()).unwrap()].parse().unwrap()
}

/// Makes conflicts on `key`, and returns a node that then forwards the jobs on it.
fn forwarding_node(cluster: &Cluster, key: &str) -> usize {
    let (mut clients, line) = (cluster.clients(3), format!("{COUNT} {key}"));
    wait_for(LIMIT, "a node to forward", || {
        concurrently(&mut clients, |_, client| (0..5).for_each(|_| drop(client.ask(&line))));
        let forwards = |client: &mut Connection| {
            let before = forwarded(&mut client.client);
            client.ask(&line);
            forwarded(&mut client.client) > before
        };
        clients.iter_mut().position(forwards).ok_or_else(|| "none does".to_owned())
    })
}

/// Repeats `check` with a client whose jobs on `key` are forwarded, until the claim has lasted through it.
fn with_forwarding(cluster: &Cluster, key: &str, check: impl Fn(&mut Connection, usize)) {
    wait_until("the jobs of a check to be forwarded", || {
        let node = forwarding_node(cluster, key);
        let mut client = cluster.connect(node);
        let before = forwarded(&mut client.client);
        check(&mut client, node);
        forwarded(&mut client.client) > before
    });
}

#[test]
fn forwarded_jobs_behave_like_local_ones() {
    let plan = || Plan { sets: vec!["resp.transaction_timeout=10m"], ..Plan::default() };
    checks::run(
        plan,
        &[
            each_job_runs_once,
            replies_and_watches_travel,
            messages_and_invalidations_arrive,
            jobs_that_need_their_node_return_in_order,
            a_forwarded_script_can_be_killed,
            a_slow_script_delays_only_the_jobs_on_its_keys,
            time_never_falls,
        ],
    );
}

fn each_job_runs_once(cluster: &Cluster) {
    let mut clients = cluster.clients(6);
    let line = format!("{COUNT} once");
    let counts =
        concurrently(&mut clients, |_, it| (0..25).flat_map(|_| it.pipeline(&[&line, &line])).collect::<Vec<_>>());
    assert_each_once(counts.concat().iter().map(|reply| numbers(reply)[0] - 1).collect(), 300);
}

fn replies_and_watches_travel(cluster: &Cluster) {
    with_forwarding(cluster, "watched", |client, node| {
        client.expect(&[("WATCH watched", "+OK")]);
        cluster.connect(node + 1).expect(&[("SET watched 1", "+OK")]);
        assert_eq!(client.exec(&["INCR watched"]), "nil");
        client.expect(&[("WATCH watched", "+OK")]);
        let lines =
            ["INCR watched", "TYPE watched", "HGET watched a", "SELECT 1", "ZADD z 1.5 a", "ZPOPMIN z", "SELECT 0"];
        let reply = client.exec(&lines);
        assert!(reply.starts_with("[:2 +string -WRONGTYPE") && reply.ends_with("+OK :1 [a 1.5] +OK]"), "{reply}");
    });
}

fn messages_and_invalidations_arrive(cluster: &Cluster) {
    with_forwarding(cluster, "told", |client, node| {
        let (mut subscriber, mut caches) = (cluster.connect(node + 1), cluster.clients(3));
        subscriber.expect(&[("SUBSCRIBE news", "[subscribe news :1]")]);
        for cache in &mut caches {
            cache.pipeline(&["HELLO 3", "CLIENT TRACKING ON", "GET cached"]);
        }
        let script = "EVAL `redis.call('INCR', 'cached') return redis.call('PUBLISH', 'news', 'first')` 1 told";
        client.pipeline(&[script, "PUBLISH news second"]);
        assert_eq!([subscriber.read(), subscriber.read()], ["[message news first]", "[message news second]"]);
        caches.iter_mut().for_each(|cache| assert_eq!(cache.read(), ">[invalidate [cached]]"));
    });
}

fn jobs_that_need_their_node_return_in_order(cluster: &Cluster) {
    let own_port =
        "EVAL `redis.call('INCR', KEYS[1]) return redis.call('INFO', 'server'):match('tcp_port:(%d+)')` 1 back";
    let long = "EVAL `redis.call('INCR', KEYS[1]) return ('x'):rep(600000)` 1 back";
    with_forwarding(cluster, "back", |client, node| {
        let count = format!("{COUNT} back");
        for (job, reply) in [(own_port, port(&cluster.mesh.nodes[node]).to_string()), (long, "x".repeat(600_000))] {
            let replies = client.pipeline(&[&count, job, &count]);
            assert!(replies[1] == reply, "{:.100}", replies[1]);
            assert_eq!(numbers(&replies[2])[0], numbers(&replies[0])[0] + 2);
        }
        client.expect(&[(&format!("EVALSHA {} 1 back", "0".repeat(40)), "-NOSCRIPT")]);
    });
}

fn a_forwarded_script_can_be_killed(cluster: &Cluster) {
    with_forwarding(cluster, "endless", |client, node| {
        client.send("EVAL `while true do end` 1 endless");
        let (mut killer, is_over) = (cluster.connect(node), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| wait_until("the kill", || (killer.ask("SCRIPT KILL"), is_over.load(Ordering::Relaxed)).1));
            let reply = client.read();
            is_over.store(true, Ordering::Relaxed);
            assert!(reply.starts_with("-ERR Script killed"), "{reply}");
        });
    });
}

fn a_slow_script_delays_only_the_jobs_on_its_keys(cluster: &Cluster) {
    let [mut slow, mut both, mut other] = [0; 3].map(|node| cluster.connect(node));
    slow.send("EVAL `while true do end` 1 slow");
    // This takes long enough for the script to begin.
    (0..50).for_each(|_| other.expect(&[("SET other 1", "+OK")]));
    both.send("EVAL `return 7` 2 slow free");
    for count in 1..=20 {
        assert_eq!(numbers(&other.ask(&format!("{COUNT} free"))), [count]);
    }
    other.wait_for_reply("SCRIPT KILL", "+OK");
    assert!(slow.read().starts_with("-ERR Script killed"));
    assert_eq!(both.read(), ":7");
}

/// The scripts name no key, so they stay at their nodes.
fn time_never_falls(cluster: &Cluster) {
    let step = "EVAL `local time = redis.call('TIME') local now = time[1] * 1e6 + time[2] \
                local before = redis.call('GET', 'clock') or 0 redis.call('SET', 'clock', now) return now - before` 0";
    let steps = concurrently(&mut cluster.clients(3), |_, it| (0..60).map(|_| numbers(&it.ask(step))[0]).min());
    assert!(steps.iter().all(|least| *least > Some(0)), "{steps:?}");
}

#[test]
fn a_holder_that_stops_fails_no_job_and_one_that_dies_repeats_none() {
    let mut cluster = Cluster::start(Plan::default());
    for signal in [libc::SIGTERM, libc::SIGKILL] {
        let (key, is_over) = (format!("signal{signal}"), AtomicBool::new(false));
        let line = format!("{COUNT} {key}");
        let holder = wait_for(LIMIT, "two nodes to forward", || {
            forwarding_node(&cluster, &key);
            let stays = |node: &usize| {
                let client = &mut cluster.connect(*node).client;
                let before = forwarded(client);
                client.ask(&line);
                forwarded(client) == before
            };
            let staying: Vec<usize> = (0..3).filter(stays).collect();
            if let [holder] = staying[..] { Ok(holder) } else { Err(format!("{staying:?} do not")) }
        });
        let ports = [1, 1, 2, 2].map(|other| port(&cluster.mesh.nodes[(holder + other) % 3]));
        let replies: Vec<String> = thread::scope(|scope| {
            let count = |port| {
                let mut client = Client::connect(port);
                let (mut replies, mut after) = (Vec::new(), 0);
                while after < 10 {
                    replies.push(client.ask(&line));
                    after += usize::from(is_over.load(Ordering::Relaxed));
                }
                replies
            };
            let threads = ports.map(|port| scope.spawn(move || count(port)));
            let (mut observer, process) =
                (Client::connect(ports[0]), cluster.mesh.nodes[holder].process.as_mut().unwrap());
            let before = forwarded(&mut observer);
            wait_until("the clients to run", || forwarded(&mut observer) > before + 10 || threads[0].is_finished());
            process.signal(signal);
            process.wait(LIMIT);
            is_over.store(true, Ordering::Relaxed);
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        let (done, failed): (Vec<_>, Vec<_>) = replies.iter().partition(|reply| reply.starts_with(':'));
        let is_lost = |reply: &&&String| reply.contains("the node that ran it did not answer");
        assert!(signal == libc::SIGKILL || !failed.iter().any(|reply| is_lost(&reply)), "{failed:?}");
        let mut counts: Vec<i64> = done.iter().map(|reply| numbers(reply)[0]).collect();
        counts.sort_unstable();
        let unexplained = counts[counts.len() - 1] - counts[0] + 1 - counts.len() as i64;
        assert!(counts.is_sorted_by(|one, next| one < next) && unexplained <= failed.len() as i64, "{failed:?}");
        if signal == libc::SIGTERM {
            cluster.mesh.revive(holder);
        }
    }
}
