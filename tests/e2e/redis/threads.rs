//! The Redis port on the threads of several shards, and replication that holds spare copies back.

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    resp::{Client, is_late, port},
    wait::{LIMIT, wait_for},
};
use std::{collections::BTreeMap, fs, thread};

const SHARDS: u16 = 4;

fn mesh(nodes: usize, shards: u16) -> Mesh {
    Mesh::start(Plan { nodes, shards, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() })
}

/// One client on each thread.
fn clients(mesh: &Mesh) -> Vec<Client> {
    let mut clients: Vec<_> = (0..SHARDS).map(|_| Client::connect(port(&mesh.nodes[0]))).collect();
    clients.iter_mut().for_each(|client| drop(client.ask_until("SET ready 1", "+OK")));
    clients
}

/// The processor time of each thread of a process, by name.
fn thread_times(pid: u32) -> BTreeMap<String, u64> {
    let of_task = |task: fs::DirEntry| {
        let read = |file| fs::read_to_string(task.path().join(file)).ok();
        Some((read("comm")?.trim().to_owned(), read("schedstat")?.split(' ').next()?.parse().ok()?))
    };
    fs::read_dir(format!("/proc/{pid}/task")).expect("the node runs").flatten().filter_map(of_task).collect()
}

#[test]
fn each_shard_serves_a_share_of_the_connections() {
    let mesh = mesh(1, SHARDS);
    let (mut clients, pid) = (clients(&mesh), mesh.nodes[0].process().pid());
    let mut busiest = Vec::new();
    for client in &mut clients {
        let before = thread_times(pid);
        for _ in 0..20 {
            client.try_pipeline(&["ECHO x"; 500]).expect("the node answers");
        }
        let used = thread_times(pid).into_iter().map(|(name, time)| (time - before.get(&name).unwrap_or(&0), name));
        busiest.push(used.max().expect("it has threads").1);
    }
    busiest.sort();
    assert_eq!(busiest, ["meshwork-0", "meshwork-1", "meshwork-2", "meshwork-3"]);
    assert!(clients[0].ask("INFO commandstats").contains("cmdstat_echo:calls=40000,"), "the threads' counts add up");
    assert_eq!(clients[1].ask("CONFIG RESETSTAT"), "+OK");
    assert!(!clients[2].ask("INFO commandstats").contains("cmdstat_echo"));
    let (_, metrics) = http::get(mesh.nodes[0].http, "/metrics").expect("the node serves metrics");
    for shard in 0..SHARDS {
        let name = format!("meshwork_shard_longest_turn_seconds{{shard=\"{shard}\"}} ");
        let value = metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok());
        assert!(value.is_some_and(|seconds| seconds > 0.0), "{name}{value:?}");
    }
}

#[test]
fn clients_of_all_threads_lose_no_update_of_one_key() {
    let mesh = mesh(1, SHARDS);
    let mut clients = clients(&mesh);
    let script = "EVAL `return redis.call('SET', KEYS[1], (redis.call('GET', KEYS[1]) or 0) + 1)` 1 scripted";
    let lines = ["INCR counted", "APPEND appended x", script, "RPUSH pushed x"];
    // For each line: how often it succeeded, and how often its outcome is open.
    let run = |client: &mut Client| {
        let mut counts = [[0u64; 2]; 4];
        for _ in 0..100 {
            for (line, counts) in lines.iter().zip(&mut counts) {
                let answer = client.ask(line);
                assert!(!answer.starts_with('-') || is_late(&answer), "{line}: {answer}");
                counts[usize::from(is_late(&answer))] += 1;
            }
        }
        counts
    };
    let counts: Vec<_> = thread::scope(|scope| {
        let running: Vec<_> = clients.iter_mut().map(|client| scope.spawn(|| run(client))).collect();
        running.into_iter().map(|it| it.join().expect("it ends")).collect()
    });
    for (at, line) in ["GET counted", "STRLEN appended", "GET scripted", "LLEN pushed"].into_iter().enumerate() {
        let [done, open] = [0, 1].map(|outcome| counts.iter().map(|counts| counts[at][outcome]).sum::<u64>());
        let found: u64 = clients[0].ask(line).trim_matches([':', '"']).parse().expect("a number");
        assert!(done > open && (done..=done + open).contains(&found), "{line}: {found} after {done} and {open} open");
    }
}

#[test]
fn with_one_replica_needed_a_client_reads_its_write_and_all_replicas_get_it() {
    let mesh = mesh(3, 1);
    mesh.admin(&["namespace", "set", "default", "-r", "1", "-w", "1"]).done();
    let mut client = Client::connect(port(&mesh.nodes[0]));
    // A new node asks all owners for some seconds. After that, `WAIT` shows that a write had one vote.
    wait_for(LIMIT, "reads and writes to need one replica", || {
        let answers = client.try_pipeline(&["SET ready 1", "WAIT 0 0"]).expect("the node answers");
        if answers == ["+OK", ":0"] { Ok(()) } else { Err(format!("{answers:?}")) }
    });
    let mut stale = 0;
    for round in 0..1_000 {
        let key = round % 50;
        let answers = client.try_pipeline(&[&format!("INCR n{key}"), &format!("GET n{key}")]).expect("it answers");
        stale += usize::from(answers[0].trim_matches(':') != answers[1].trim_matches('"'));
    }
    // R = W = 1 does not promise it, so a few may be late.
    assert!(stale < 50, "{stale} reads missed the client's own write");
    let sets: Vec<_> = (0..200).map(|key| format!("SET k{key} v")).collect();
    sets.iter().for_each(|set| drop(client.ask_until(set, "+OK")));
    for node in &mesh.nodes {
        wait_for(LIMIT, "the node to hold every entry", || {
            let entries = node.status()?["stats"]["entries"].clone();
            if entries == 251 { Ok(()) } else { Err(entries.to_string()) }
        });
    }
}
