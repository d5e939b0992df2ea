//! Counters exist before their first event, so that Prometheus sees the increase.

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    wait::{LIMIT, wait_for},
};
use std::collections::BTreeMap;

/// The counters of a scrape, by name and labels, as soon as `series` has `value`.
fn counters_when(mesh: &Mesh, series: &str, value: &str) -> BTreeMap<String, String> {
    wait_for(LIMIT, &format!("{series} {value}"), || {
        let (_, text) = http::get(mesh.nodes[0].http, "/metrics").unwrap();
        let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
        let counters = samples.filter(|(series, _)| series.contains("_total"));
        let counters: BTreeMap<_, _> = counters.map(|(series, value)| (series.to_owned(), value.to_owned())).collect();
        if counters.get(series).is_some_and(|found| found == value) { Ok(counters) } else { Err(text) }
    })
}

#[test]
fn the_first_error_raises_a_counter_that_was_zero() {
    let mesh = Mesh::start(Plan { nodes: 1, kept: true, ..Plan::default() });
    mesh.admin(&["namespace", "create", "users", "--value-max", "16"]).done();
    let errors = r#"meshwork_namespace_errors_total{namespace="users",kind="too_large"}"#;
    let before = counters_when(&mesh, errors, "0");
    assert_eq!(before[r#"meshwork_namespace_errors_total{namespace="",kind="no_such_namespace"}"#], "0");

    mesh.cli(&["get", "-n", "users", "name"]).ended(1);
    mesh.cli(&["set", "-n", "users", "name", "ada"]).done();
    assert_ne!(mesh.cli(&["set", "-n", "users", "name", "more than sixteen bytes"]).code(), 0);
    let after = counters_when(&mesh, errors, "1");
    let new: Vec<_> = after.keys().filter(|series| !before.contains_key(*series)).collect();
    assert!(new.is_empty(), "these counters did not start at 0: {new:?}");
}
