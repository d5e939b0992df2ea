//! `check`, the log and the metrics say why a tier does not keep values, and name a setting that does.

use super::{MEMORY_VALUES, connect, faults::check_warns, plan, write};
use crate::support::{
    http,
    mesh::{Mesh, Plan},
    resp::Client,
};

fn gauge(mesh: &Mesh, name: &str) -> f64 {
    let (_, metrics) = http::get(mesh.nodes[0].http, "/metrics").unwrap();
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect("the metric")
}

/// Restarts the node with the value that the advice of `check` gives for `setting`.
fn follow_advice(mesh: &mut Mesh, advice: &str, setting: &str) -> Client {
    let value = advice.split(&format!("{setting} = \"")).nth(1).and_then(|rest| rest.split('"').next());
    let mut serve = mesh.serve(0);
    serve.args(["--set", &format!("{setting}={}", value.expect("a value"))]);
    mesh.kill(0);
    mesh.launch_as(0, serve);
    mesh.settle();
    connect(&mesh.nodes[0])
}

#[test]
fn a_used_up_write_budget_is_reported_with_one_that_fits() {
    let mut mesh = Mesh::start(Plan { sets: [plan(1).sets, vec!["tier.write_per_day=4MiB"]].concat(), ..plan(1) });
    mesh.admin(&["check"]).done();
    write(&mut connect(&mesh.nodes[0]), 0..3 * MEMORY_VALUES / 2);
    let advice = check_warns(&mesh, "write budget is used up");
    mesh.nodes[0].says(&["WARN", "write budget is used up", "tier.write_per_day"]);
    assert!(gauge(&mesh, "meshwork_tier_wanted_budget_bytes") > f64::from(8 << 20));
    write(&mut follow_advice(&mut mesh, &advice, "tier.write_per_day"), 0..3 * MEMORY_VALUES / 2);
    super::reaches(&mesh.nodes[0], "tier_demotions", MEMORY_VALUES as u64 / 2);
    assert_eq!(super::stat(&mesh.nodes[0], "tier_wanted_budget_bytes"), 0);
}

#[test]
fn evicted_small_values_are_reported() {
    let mesh = Mesh::start(plan(1));
    let (mut client, value) = (connect(&mesh.nodes[0]), "v".repeat(500));
    for batch in 0..64 {
        let sets: Vec<String> = (0..500).map(|number| format!("SET {batch}-{number} {value} EX 86400")).collect();
        client.try_pipeline(&sets.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    }
    let advice = check_warns(&mesh, "evicts values under 512 bytes");
    assert!(advice.contains("memory.limit = "), "{advice}");
    mesh.nodes[0].says(&["WARN", "evicts values under 512 bytes", "memory.limit"]);
    assert!(gauge(&mesh, "meshwork_tier_wanted_memory_bytes") > f64::from(16 << 20));
}
