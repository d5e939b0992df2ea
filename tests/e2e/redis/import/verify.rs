//! `import --verify` names each kind of difference.

use super::{one_node, run, url};
use crate::support::resp::{Client, Redis};
use serde_json::Value;

fn differences(report: &Value) -> Vec<String> {
    let line = |it: &Value| format!("{} {}", it["key"].as_str().unwrap(), it["why"].as_str().unwrap());
    let mut all: Vec<_> = report["differences"].as_array().expect("a list").iter().map(line).collect();
    all.sort();
    all
}

/// Leaves out expiries, which a stalled write shifts (guarantees: "copied expiry").
pub(super) fn content_differences(report: &Value) -> Vec<String> {
    differences(report).into_iter().filter(|line| !line.ends_with("expiry")).collect()
}

#[test]
fn every_difference_is_named() {
    let mesh = one_node();
    let Some(server) = Redis::start("import", mesh.home(), &[]) else { return };
    let (mut redis, url) = (Client::connect(server.port), url(&server));
    run(&mut redis, &["MSET same 1 text 1 ttl 1 gone 1", "HSET hash a 1", "SADD set a b", "ZADD ranked 0.1 a"]);
    run(&mut redis, &["RPUSH list a b", "PFADD visits a", "XADD stream 1-1 a 1", "XGROUP CREATE stream g 0"]);
    run(&mut redis, &["XREADGROUP GROUP g c STREAMS stream >"]);
    mesh.cli(&["import", &url]).done();
    let verify = |more: &[&str]| mesh.cli(&[&["import", &url, "--verify", "-o", "json"], more].concat());
    assert_eq!(verify(&[]).done().json()["compared"], 10);

    run(&mut redis, &["MSET text 2 new 1", "EXPIRE ttl 1000", "DEL gone", "HSET hash a 2", "SREM set a"]);
    run(&mut redis, &["ZADD ranked 0.2 a", "RPOPLPUSH list list", "PFADD visits b", "XACK stream g 1-1"]);
    assert_eq!(
        differences(&verify(&[]).ended(1).says(&["10 keys differ"]).json()).join(", "),
        "gone extra, hash value, list value, new missing, ranked value, set value, stream value, text value, \
         ttl expiry, visits value"
    );
    verify(&["--match", "s[a]m*"]).done();
}
