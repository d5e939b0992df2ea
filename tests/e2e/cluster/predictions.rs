//! Predictions of real nodes: hit ratios against real runs with other memory, full namespaces, and the nodes wanted.

use crate::support::{
    browser::Browser,
    http,
    mesh::{Mesh, Plan},
    resp::{self, Client},
    wait::{LIMIT, wait_for, wait_until},
};
use meshwork_core::rng::Rng;
use serde_json::Value;
use std::time::Instant;

const READS: usize = 20_000;
const BATCH: usize = 20;
/// Each mesh samples other keys, and these few reads leave a sampling error of up to 3 points. The benchmark
/// `predictions` measures the accuracy.
const ERROR_MAX: f64 = 0.05;

fn start(nodes: usize, memory: &'static str) -> Mesh {
    let sets = vec!["resp.listen=127.0.0.1:0", "cluster.partitions=64", "http.open=read"];
    Mesh::start(Plan { nodes, memory, sets, ..Plan::default() })
}

/// Sends commands in a pipeline, and repeats those that were late on a busy machine.
fn pipeline(client: &mut Client, commands: &[Vec<&[u8]>]) -> Vec<String> {
    commands.iter().for_each(|words| client.send(words));
    let answers: Vec<String> = commands.iter().map(|_| client.read()).collect();
    let in_time = |(mut answer, words): (String, &Vec<&[u8]>)| {
        wait_for(LIMIT, "an answer in time", || {
            if !resp::is_late(&answer) {
                return Ok(std::mem::take(&mut answer));
            }
            client.send(words);
            answer = client.read();
            Err(answer.clone())
        })
    };
    answers.into_iter().zip(commands).map(in_time).collect()
}

/// Reads the same skewed keys on every mesh, through all of its nodes, and fills each miss. Returns the hit ratio.
fn read_and_fill(mesh: &Mesh, value_bytes: usize) -> f64 {
    let mut clients: Vec<Client> = mesh.nodes.iter().map(|node| Client::connect(resp::port(node))).collect();
    let (mut rng, value, mut misses) = (Rng::new(1), vec![b'v'; value_bytes], 0);
    for batch in 0..READS / BATCH {
        let client = &mut clients[batch % mesh.nodes.len()];
        let key = |_| (0..5).fold(60_000, |most, _| rng.below(most) + 1).to_string();
        let keys: Vec<String> = (0..BATCH).map(key).collect();
        let reads: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![b"STRLEN", key.as_bytes()]).collect();
        let answers = pipeline(client, &reads);
        let missed = keys.iter().zip(answers).filter(|(_, answer)| answer == ":0");
        let fills: Vec<Vec<&[u8]>> =
            missed.map(|(key, _)| vec![b"SET", key.as_bytes(), &value, b"EX", b"3600"]).collect();
        misses += fills.len();
        assert!(pipeline(client, &fills).iter().all(|answer| answer.contains("OK")));
    }
    1.0 - misses as f64 / READS as f64
}

/// The predictions of `meshwork status`, as soon as they satisfy `is_there`.
fn predictions(mesh: &Mesh, what: &str, is_there: impl Fn(&Value) -> bool) -> Value {
    wait_for(LIMIT, what, || {
        let predictions = mesh.cli(&["status", "-o", "json"]).json()["predictions"].take();
        if is_there(&predictions) { Ok(predictions) } else { Err(predictions.to_string()) }
    })
}

fn metric(mesh: &Mesh, series: &str) -> f64 {
    let (_, text) = http::get(mesh.nodes[0].http, "/metrics").unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in {text}")).parse().unwrap()
}

/// Compares the predictions of a mesh with real runs on `others`. Returns that mesh, and its predicted hit ratios.
fn compare(nodes: usize, memory: &'static str, value_bytes: usize, others: &[(&str, &'static str)]) -> (Mesh, Value) {
    let mesh = start(nodes, memory);
    for node in &mesh.nodes {
        wait_until("its first prediction", || node.status().is_ok_and(|it| it["stats"]["nodes_wanted"] != 0));
    }
    let hits = read_and_fill(&mesh, value_bytes);
    // The nodes publish their counts twice a second.
    let read_at = Instant::now();
    let has_all_reads = |it: &Value| {
        it["hit_ratio"]["reads"].as_u64() >= Some(READS as u64 * 95 / 100) && read_at.elapsed().as_millis() > 1_500
    };
    let predicted = predictions(&mesh, "hit ratios", has_all_reads)["hit_ratio"].take();
    assert!((predicted["now"].as_f64().unwrap() - hits).abs() < 0.02, "{hits} {predicted}");
    let reals: Vec<f64> = others.iter().map(|(_, memory)| read_and_fill(&start(nodes, memory), value_bytes)).collect();
    println!("{nodes} x {memory}: {hits}, predicted {predicted}; real runs on {others:?}: {reals:?}");
    for ((size, memory), real) in others.iter().zip(reals) {
        assert!((real - hits).abs() > 0.05, "the memory must matter: {real} and {hits}");
        assert!((predicted[size].as_f64().unwrap() - real).abs() <= ERROR_MAX, "{memory}: {real}, {predicted}");
    }
    (mesh, predicted)
}

#[test]
fn the_predicted_hit_ratio_is_close_to_a_run_with_twice_the_memory() {
    let (mesh, predicted) = compare(1, "16MiB", 8_000, &[("twice", "32MiB")]);
    let twice = predicted["twice"].as_f64().unwrap();
    assert!((metric(&mesh, r#"meshwork_predicted_hit_ratio{memory="2"}"#) - twice).abs() < 0.01);
    let of_default = r#"meshwork_namespace_predicted_hit_ratio{namespace="default",memory="2"}"#;
    assert!((metric(&mesh, of_default) - twice).abs() < 0.01);
    assert_eq!(metric(&mesh, "meshwork_nodes_wanted"), 1.0);

    mesh.admin(&["namespace", "set", "default", "--hit-target", "0.9"]).ended(2).says(&["percentage", "such as 95"]);
    mesh.admin(&["namespace", "set", "default", "--hit-target", &format!("{:.0}", twice * 100.0 - 2.0)]).done();
    let wanted = predictions(&mesh, "more nodes", |it| it["nodes_wanted"]["reason"] == "hit_target");
    assert_eq!((&wanted["nodes_wanted"]["nodes"], metric(&mesh, "meshwork_nodes_wanted")), (&2.into(), 2.0));
    let text = mesh.cli(&["status", "-o", "table"]).out;
    println!("{text}");
    assert!(text.contains("% with half the memory") && text.contains("2 nodes, for the hit target"), "{text}");
    if let Ok(browser) = Browser::start(mesh.home()) {
        browser.open(&format!("http://{}/", mesh.nodes[0].http));
        browser
            .until("the predictions", r"/2 nodes wanted[^]*All reads(\s+[\d.]+ %){4}/.test(document.body.innerText)");
        assert_eq!(browser.complaints(), [""; 0]);
    }
    mesh.admin(&["namespace", "set", "default", "--hit-target", "none"]).done();
    assert_eq!(mesh.admin(&["namespace", "show", "default", "-o", "json"]).json()["hit_target"], Value::Null);
}

#[test]
fn three_replicas_predict_runs_with_other_memory() {
    if std::env::var("MESHWORK_LONG").is_ok_and(|set| set == "1") {
        compare(3, "32MiB", 16_000, &[("half", "16MiB"), ("twice", "64MiB"), ("four_times", "128MiB")]);
    }
}

#[test]
fn a_growing_namespace_without_eviction_is_announced_before_it_rejects_writes() {
    let tables = "[[namespace]]\nname = \"default\"\neviction = \"none\"\n";
    let sets = vec!["resp.listen=127.0.0.1:0"];
    let mesh = Mesh::start(Plan { nodes: 1, memory: "16MiB", sets, tables, ..Plan::default() });
    wait_for(LIMIT, "the table", || {
        let shown = mesh.cli(&["namespace", "show", "default", "-o", "json"]).json();
        if shown["eviction"] == "none" { Ok(()) } else { Err(shown.to_string()) }
    });
    let (mut client, value, mut keys) = (Client::connect(resp::port(&mesh.nodes[0])), vec![b'v'; 10_000], 0..);
    let mut write =
        || pipeline(&mut client, &[vec![b"SET", keys.next().unwrap().to_string().as_bytes(), &value]]).remove(0);
    // The writes follow the clock, so that a busy machine fills the memory as fast: in about a minute.
    let (begun, mut written) = (Instant::now(), 0);
    let full = wait_for(LIMIT, "a forecast", || {
        while written < begun.elapsed().as_millis() / 40 {
            assert!(write().contains("OK"));
            written += 1;
        }
        let full = mesh.nodes[0].status()?["namespaces"][0]["full_in"].clone();
        if full.is_null() { Err("none yet".to_owned()) } else { Ok(full) }
    });
    assert!(full["limit"] == "memory.limit" && full["seconds"].as_u64() > Some(0), "{full}");
    println!("after {:?}: {full}", begun.elapsed());

    assert!((0..2_000).any(|_| write().contains("OOM")));
    let is_full = |it: &Value| it["namespaces"][0]["full"]["in_seconds"] == 0 && it["nodes_wanted"]["nodes"] == 2;
    assert_eq!(predictions(&mesh, "a full namespace", is_full)["nodes_wanted"]["reason"], "unevictable");
    assert_eq!(metric(&mesh, r#"meshwork_namespace_full_in_seconds{namespace="default",limit="memory.limit"}"#), 0.0);
    let text = mesh.cli(&["status", "-o", "table"]).out;
    assert!(text.contains("default: now (memory.limit of "), "{text}");
}
