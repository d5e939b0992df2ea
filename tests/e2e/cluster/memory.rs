//! The memory limit of a real process: far more is written than fits, and resident memory stays under the bound.
//!
//! What the shards account is checked in core after every input; here the whole process counts:
//! allocator, connections, threads. By default a short load against a small limit; `MESHWORK_LONG=1` takes a minute.

mod resize;
mod volatile;

use crate::support::{
    command::finish,
    mesh::{Mesh, Plan},
    raw::{self, RawClient},
    resp::{self, Client},
    wait::{LIMIT, wait_for},
};
use bytes::BytesMut;
use meshwork_core::{
    id::NamespaceId,
    wire::client::{Condition, Consistency, Op, Request, Status, Ttl},
};
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;

/// Kinds of errors in a bench's report. Those of calls that took too long are left out: a busy machine may cause them.
fn faults(report: &serde_json::Value) -> Vec<String> {
    let kinds = report["errors_by_kind"].as_object().cloned().unwrap_or_default();
    let is_late = |kind: &String| ["overloaded", "timeout", "unknown"].contains(&kind.as_str());
    kinds.keys().filter(|kind| !is_late(kind)).cloned().collect()
}

/// Runs `meshwork bench` with these arguments: its report, and the most bytes that were resident at the mesh's only
/// node.
fn watched_bench(mesh: &Mesh, arguments: &[&str]) -> (serde_json::Value, u64) {
    let command = mesh.command(&mesh.seeds(), &mesh.client, arguments);
    let bench = std::thread::spawn(move || finish(command, Duration::from_secs(150)));
    let mut peak = 0;
    wait_for(Duration::from_secs(150), "the bench to end", || {
        peak = peak.max(mesh.nodes[0].process().resident_bytes());
        if bench.is_finished() { Ok(()) } else { Err("it runs".to_owned()) }
    });
    (bench.join().unwrap().json(), peak)
}

#[test]
fn resident_memory_stays_under_the_limit_and_a_margin_whatever_is_written() {
    let long = std::env::var("MESHWORK_LONG").is_ok_and(|set| set == "1");
    let seconds = if long { 60 } else { 12 };
    let mesh = Mesh::start(Plan { nodes: 1, memory: "64MiB", ..Plan::default() });
    assert_eq!(mesh.nodes[0].process().status("THP_enabled"), 0, "no page of 2 MiB is cleared while requests wait");
    let limit = 64 * MIB;
    // Sizes and lives differ per load: small that stay, middling that expire, large ones.
    let loads = [
        ["--value-size", "120", "--keys", "400000", "--ttl", "1h", "--in-flight", "64"],
        ["--value-size", "4KiB", "--keys", "60000", "--ttl", "2s", "--in-flight", "64"],
        ["--value-size", "100KiB", "--keys", "4000", "--ttl", "1m", "--in-flight", "16"],
    ];
    let (mut peaks, mut written) = (Vec::new(), 0);
    // A busy machine writes less in the same time. The last load is repeated until enough was written.
    for (round, load) in loads.into_iter().chain(std::iter::repeat_n(loads[2], 10)).enumerate() {
        if round >= loads.len() && written > 2 * limit {
            break;
        }
        let length = (seconds / loads.len() as u64).to_string();
        let mut arguments = vec!["bench", "--clients", "4", "--writes", "90", "--no-load"];
        arguments.extend(["--warmup", "0", "--zipf", "0.5", "--seconds", &length, "-o", "json"]);
        arguments.extend(load);
        let (report, peak) = watched_bench(&mesh, &arguments);
        peaks.push(peak);
        let size = report["config"]["value_size"].as_u64().unwrap();
        // Overload and refusals would be honest answers; a load that never got through would prove nothing.
        written += (report["ops"].as_u64().unwrap() - report["gets"].as_u64().unwrap()) * size;
        let stats = mesh.nodes[0].status().unwrap()["stats"].clone();
        let accounted = stats["memory_bytes"].as_u64().unwrap();
        assert!(accounted <= stats["memory_limit_bytes"].as_u64().unwrap(), "{stats}");
        assert_eq!(faults(&report), [""; 0], "eviction makes room: {report}");
        let (errors, ops) = (report["errors"].as_u64().unwrap(), report["ops"].as_u64().unwrap());
        assert!(errors <= ops / 10, "most writes must get through: {report}");
    }
    assert!(written > 2 * limit, "the load must pass the limit to prove something: {} MiB", written / MIB);
    let evictions = mesh.nodes[0].status().unwrap()["stats"]["evictions"].as_u64().unwrap();
    assert!(evictions > 0, "something had to go");
    let bound = limit * 115 / 100 + 64 * MIB;
    let peaks: Vec<u64> = peaks.into_iter().map(|peak| peak / MIB).collect();
    println!("peak resident memory {peaks:?} MiB, bound {} MiB, written {} MiB", bound / MIB, written / MIB);
    assert!(peaks.iter().all(|peak| *peak <= bound / MIB), "peaks {peaks:?} MiB, bound {} MiB", bound / MIB);
}

/// Memory of the store beside the limit, with its defaults: blocks, twice the queue, write buffers and the ones just
/// written out, blocks under merge, and the allocator's share for three more threads. The documented figure.
const STORE_BYTES: u64 = 128 * MIB;

#[test]
fn a_disk_takes_its_own_share_beside_the_limit_and_no_more() {
    let tables = "[[namespace]]\nname = \"log\"\nack = \"log\"\nn = 1\nr = 1\nw = 1\n";
    let mesh = Mesh::start(Plan { nodes: 1, memory: "64MiB", kept: true, tables, ..Plan::default() });
    crate::support::wait::wait_until("the namespace", || mesh.cli(&["set", "-n", "log", "key", "1"]).code() == 0);
    let (mut peaks, mut written) = (Vec::new(), 0);
    let long = std::env::var("MESHWORK_LONG").is_ok_and(|set| set == "1");
    let seconds = if long { "30" } else { "5" };
    for load in [["--value-size", "120", "--keys", "400000"], ["--value-size", "20KiB", "--keys", "20000"]] {
        let mut arguments = vec!["bench", "--namespace", "log", "--clients", "4", "--writes", "90", "--no-load"];
        arguments.extend(["--warmup", "0", "--zipf", "0.5", "--in-flight", "64", "--seconds", seconds, "-o", "json"]);
        arguments.extend(load);
        let (report, peak) = watched_bench(&mesh, &arguments);
        peaks.push(peak / MIB);
        // The queue for the disk may be full, too.
        assert_eq!(faults(&report), [""; 0], "{report}");
        let size = report["config"]["value_size"].as_u64().unwrap();
        written += (report["ops"].as_u64().unwrap() - report["gets"].as_u64().unwrap()) * size;
        println!("{} operations, {} errors: {}", report["ops"], report["errors"], report["errors_by_kind"]);
    }
    let status = mesh.nodes[0].status().unwrap();
    assert!(status["disk"]["writes"].as_u64() > Some(1_000) && status["disk"]["trouble"].is_null(), "{status}");
    let bound = (64 * MIB * 115 / 100 + 64 * MIB + STORE_BYTES) / MIB;
    println!("peak resident memory {peaks:?} MiB, bound {bound} MiB, written {} MiB", written / MIB);
    assert!(peaks.iter().all(|peak| *peak <= bound), "peaks {peaks:?} MiB, bound {bound} MiB");
}

#[test]
fn clients_that_ask_for_large_values_and_do_not_read_stay_within_the_limit() {
    const CLIENTS: usize = 50;
    let mesh = Mesh::start(Plan { nodes: 1, memory: "128MiB", ..Plan::default() });
    let node = &mesh.nodes[0];
    let value = vec![7; 1_000_000];
    crate::support::wait::run("clients that do not read", async {
        let mut reader = RawClient::open(node.address, &mesh.client).await.expect("welcome");
        let op = Op::Put { value: &value, ttl: Ttl::Default, condition: Condition::Always };
        // Above 64 KiB a frame belongs on the other stream.
        let mut written = BytesMut::new();
        request(1, op).encode(&mut written);
        reader.bulk.0.write_all(&raw::framed(&written)).await.expect("a write");
        let reply = reader.frame().await.expect("a reply");
        assert_eq!(raw::reply_in(&reply).unwrap().status, Status::Ok);
        let mut asked = BytesMut::new();
        for id in 0..60 {
            let mut get = BytesMut::new();
            request(id, Op::Get).encode(&mut get);
            asked.extend_from_slice(&raw::framed(&get));
        }
        let mut held = Vec::new();
        for _ in 0..CLIENTS {
            let mut link = RawClient::open(node.address, &mesh.client).await.expect("welcome");
            link.send_bytes(&asked).await.expect("it is read at first");
            held.push(link);
        }
        // Readers are served beside them.
        for round in 0..20 {
            let mut get = BytesMut::new();
            request(round, Op::Get).encode(&mut get);
            reader.send(&get).await.expect("the link lives");
            // On one stream the value, on the other a refusal for the moment: an honest answer, and a small one.
            let (mut small, mut large) = ([0; 4], [0; 4]);
            let (length, stream) = tokio::select! {
                read = reader.small.1.read_exact(&mut small) => read.map(|()| (small, &mut reader.small.1)),
                read = reader.bulk.1.read_exact(&mut large) => read.map(|()| (large, &mut reader.bulk.1)),
            }
            .expect("the link lives");
            let mut frame = vec![0; u32::from_be_bytes(length) as usize];
            crate::support::wait::soon("a reply", stream.read_exact(&mut frame)).await.expect("a reply");
            let status = raw::reply_in(&frame).unwrap().status;
            assert!(frame.len() > value.len() || matches!(status, Status::Overloaded { .. }), "{status:?}");
        }
        let (peak, bound) = (node.process().status("VmHWM") >> 10, 128 * 115 / 100 + 32);
        println!("peak resident memory {peak} MiB, bound {bound} MiB");
        assert!(peak <= bound, "{peak} MiB, bound {bound} MiB");
        drop(held);
    });
}

/// A request of a client that waits for long.
pub(super) fn request(id: u64, op: Op<'_>) -> Request<'_> {
    let namespace = NamespaceId::of("default");
    Request {
        id,
        deadline_ms: 30_000,
        sent: 0,
        consistency: Consistency::default(),
        namespace,
        key: b"large",
        op,
        vote: None,
        options: crate::support::raw::options(),
    }
}

#[test]
fn a_namespace_without_eviction_refuses_writes_with_words_when_memory_is_full() {
    let mesh = Mesh::start(Plan { nodes: 1, memory: "16MiB", ..Plan::default() });
    mesh.admin(&["namespace", "create", "vault", "--eviction", "none", "-n", "1", "-r", "1", "-w", "1"]).done();
    let fill =
        ["bench", "--namespace", "vault", "--load-only", "--keys", "400", "--value-size", "100KiB", "-o", "json"];
    let report = finish(mesh.command(&mesh.seeds(), &mesh.client, &fill), Duration::from_secs(60)).ended(1).json();
    assert_eq!(faults(&report), ["out_of_memory"], "{report}");
    // In words, for a person.
    let value = "x".repeat(100 << 10);
    let refused = (0..200).find_map(|number| {
        let ran = mesh.cli(&["set", "-n", "vault", &format!("more-{number}"), &value]);
        (ran.code() != 0).then_some(ran)
    });
    refused.expect("memory is full").says(&["memory", "evict"]);
    // Acknowledged writes are still there, and a namespace with eviction beside it still takes writes.
    // Shards show their figures twice a second.
    wait_for(LIMIT, "the refusals to be counted", || {
        let stats = mesh.nodes[0].status()?["stats"].clone();
        assert_eq!(stats["evictions"], 0, "{stats}");
        if stats["out_of_memory"].as_u64() > Some(0) { Ok(()) } else { Err(stats.to_string()) }
    });
    let answer = raw::get(mesh.nodes[0].address, &mesh.client, "nothing", Consistency::default());
    assert_eq!(answer.status, meshwork_core::wire::client::Status::NotFound, "reads go on");
}

/// A pure cache with Redis ports and the namespace `db1`, and clients of `default` and `db1` at its first node.
fn with_db1(plan: Plan, settings: &[&str]) -> (Mesh, Client, Client) {
    let sets = [&plan.sets[..], &["resp.listen=127.0.0.1:0", "cluster.default_eviction=on"]].concat();
    let mesh = Mesh::start(Plan { sets, ..plan });
    mesh.admin(&[&["namespace", "create", "db1"], settings].concat()).done();
    let port = resp::port(&mesh.nodes[0]);
    let (default, mut db1) = (Client::connect(port), Client::connect(port));
    assert_eq!(db1.ask("SELECT 1"), "+OK");
    (mesh, default, db1)
}

/// Sends the commands as one pipeline, and returns the errors among the replies.
fn pipeline(client: &mut Client, commands: impl Iterator<Item = String>) -> Vec<String> {
    let sent = commands.map(|line| client.send(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())).count();
    (0..sent).map(|_| client.read()).filter(|reply| reply.starts_with('-')).collect()
}

fn stat(mesh: &Mesh, node: usize, name: &str) -> u64 {
    mesh.nodes[node].status().unwrap()["stats"][name].as_u64().unwrap()
}

#[test]
fn a_namespace_keeps_to_its_memory_max_and_evicts_no_neighbour() {
    let plan = Plan { nodes: 1, memory: "16MiB", ..Plan::default() };
    let (mesh, mut profiles, mut pages) = with_db1(plan, &["--memory-max", "2MiB"]);
    for batch in 0..40 {
        let pairs: String = (0..1_000).map(|number| format!(" profile:{batch}:{number} {number:050}")).collect();
        assert_eq!(profiles.ask(&format!("MSET{pairs}")), "+OK");
    }
    let page = "x".repeat(200_000);
    for number in 0..150 {
        assert_eq!(pages.ask(&format!("SET page:{number} {page}")), "+OK");
    }
    let count = |client: &mut Client| client.ask("DBSIZE")[1..].parse::<u64>().unwrap();
    assert!((8..=10).contains(&count(&mut pages)));
    mesh.admin(&["namespace", "set", "db1", "--memory-max", "1MiB"]).done();
    wait_for(LIMIT, "the lowered limit to hold", || match count(&mut pages) {
        4..=5 => Ok(()),
        held => Err(format!("{held} pages")),
    });
    assert_eq!(count(&mut profiles), 40_000);
}

/// Creates and empties 1,000 lists a second. The short variant has long keys and little memory, so that its lists take
/// more than all memory, too. `MESHWORK_LONG=1` runs for 30 minutes in 64 MiB.
fn run_queue(nodes: usize) {
    let is_long = std::env::var("MESHWORK_LONG").is_ok_and(|set| set == "1");
    let (memory, width, seconds) = if is_long { ("64MiB", 58, 1_800) } else { ("16MiB", 1_000, 15) };
    let (mesh, mut cache, mut queue) = with_db1(Plan { nodes, memory, ..Plan::default() }, &["--eviction", "none"]);
    let began = Instant::now();
    for batch in 0..seconds * 10 {
        let is_due = || began.elapsed() >= Duration::from_millis(100 * batch);
        wait_for(LIMIT, "the next batch", || if is_due() { Ok(()) } else { Err("too early".to_owned()) });
        let keys = (batch * 100..batch * 100 + 100).map(|number| format!("reply:{number:0width$}"));
        let commands = keys.clone().map(|key| format!("RPUSH {key} ok")).chain(keys.map(|key| format!("LPOP {key}")));
        // A busy machine may cause timeouts.
        let refused = pipeline(&mut queue, commands).into_iter().find(|error| error.starts_with("-OOM"));
        assert_eq!(refused, None, "after {} lists", batch * 100);
    }
    assert_eq!(cache.ask("SET page value"), "+OK");
    for node in 0..nodes {
        let [collected, bytes] = ["collected_early", "memory_bytes"].map(|name| stat(&mesh, node, name));
        println!("node {node}: {collected} lists collected in {:?}, {} KiB in use", began.elapsed(), bytes >> 10);
        assert!(collected > seconds * 100, "{collected}");
    }
}

#[test]
fn a_queue_of_short_lived_lists_keeps_running_on_one_node() {
    run_queue(1);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_queue_of_short_lived_lists_keeps_running_on_three_nodes() {
    run_queue(3);
}

#[test]
fn check_warns_before_writes_fail_and_the_cache_keeps_its_tenth() {
    let plan = Plan { nodes: 1, memory: "16MiB", kept: true, ..Plan::default() };
    let (mut mesh, mut cache, mut vault) = with_db1(plan, &["--eviction", "none", "--ack", "log"]);
    (0..2_000).for_each(|key| assert_eq!(vault.ask(&format!("DEL {key:0900}")), ":0"));
    let value = "x".repeat(20_000);
    let fill = |vault: &mut Client, keys: std::ops::Range<usize>| {
        let stored = keys.clone().take_while(|key| !vault.ask(&format!("SET {key} {value}")).starts_with("-OOM"));
        keys.start + stored.count()
    };
    assert_eq!(fill(&mut vault, 0..490), 490);
    wait_for(LIMIT, "a warning", || {
        let findings = mesh.cli(&["check", "-o", "json"]).json().to_string();
        if findings.contains("namespaces without eviction") { Ok(()) } else { Err(findings) }
    });
    let with_reserve = fill(&mut vault, 490..1_000);
    assert_eq!(pipeline(&mut cache, (0..200).map(|key| format!("SET {key} {value}"))), [""; 0]);
    // The queue of the disk shares the tenth, so a burst leaves fewer entries than a steady load.
    let mut keys = 200..;
    wait_for(LIMIT, "the cache to take its tenth", || {
        cache.ask_until(&format!("SET {} {value}", keys.next().unwrap()), "+OK");
        let size = cache.ask("DBSIZE");
        if size[1..].parse::<u64>().is_ok_and(|size| size > 40) { Ok(()) } else { Err(size) }
    });

    let restart = |mesh: &mut Mesh, setting: &str| {
        mesh.kill(0);
        let mut serve = mesh.serve(0);
        serve.args(["--set", setting]);
        mesh.launch_as(0, serve);
        mesh.settle();
        let mut vault = Client::connect(resp::port(&mesh.nodes[0]));
        assert_eq!(vault.ask("SELECT 1"), "+OK");
        vault
    };
    let mut vault = restart(&mut mesh, "memory.cache_reserve=false");
    let more = with_reserve + 40;
    assert_eq!(fill(&mut vault, with_reserve..more), more);
    let mut vault = restart(&mut mesh, "memory.cache_reserve=true");
    assert_eq!(vault.ask("DBSIZE"), format!(":{more}"), "stored data opens beyond the reserve");
}
