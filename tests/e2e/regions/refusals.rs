//! An entry that the other region does not store is counted with its reason, and the link is then not in sync.

use crate::support::{
    http,
    mesh::{Mesh, Plan},
    regions::{self, db1, expect, operate, plan, until_printed},
    wait::{LIMIT, wait_for},
};
use meshwork_core::region::Region;
use serde_json::Value;

/// Waits until `region status`, `check` and the metrics of eu show that us refuses entries for this reason. Returns the
/// object of the refusal.
fn expect_refusal(eu: &Mesh, reason: &str, advice: &str) -> Value {
    let refusal = wait_for(LIMIT, reason, || {
        let link = operate(eu, "region status -o json").done().json()["regions"][0].take();
        let mut all = link["namespaces"][0]["refused"].as_array().into_iter().flatten();
        let refusal = all.find(|it| it["reason"] == reason && it["is_current"] == true);
        refusal.filter(|_| link["state"] == "refused").cloned().ok_or_else(|| link.to_string())
    });
    until_printed(eu, "region status", &[&format!("us refuses entries of db1 ({reason})")]);
    until_printed(eu, "check", &["WARNING", "us has refused", advice]);
    let metrics = http::get(eu.nodes[0].http, "/metrics").unwrap().1;
    let of_reason = |line: &&str| line.starts_with("meshwork_region_refused_entries_total") && line.contains(reason);
    assert!(metrics.lines().find(of_reason).is_some_and(|line| !line.ends_with(" 0")), "{metrics}");
    refusal
}

/// Two meshes of one node. `settings` are the flags for the namespace `db1` in eu and in us.
fn unlinked(us_memory: &'static str, settings: [&str; 2]) -> [Mesh; 2] {
    let meshes = regions::start([plan(1, 1), Plan { memory: us_memory, ..plan(1, 1) }]);
    for (mesh, flags) in meshes.iter().zip(settings) {
        operate(mesh, format!("namespace create db1 {flags}").trim()).done();
    }
    meshes
}

#[test]
fn entries_wait_while_the_other_region_is_full_and_cross_afterwards() {
    let [eu, us] = unlinked("64MiB", ["--eviction none", "--eviction none --memory-max 1MiB"]);
    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    let mut in_eu = db1(&eu, 0);
    (0..3).for_each(|key| expect(&mut in_eu, &format!("SET {key} {}", "v".repeat(400_000)), "+OK"));
    let refusal = expect_refusal(&eu, "memory", "--memory-max in us");
    assert_eq!((&refusal["entries"], &refusal["waiting"]), (&1.into(), &1.into()));
    until_printed(&us, "check", &["this region refuses entries of db1 from eu", "--memory-max here"]);

    operate(&us, "namespace set db1 --memory-max none").done();
    expect(&mut db1(&us, 0), "DBSIZE", ":3");
    until_printed(&eu, "region status", &["in sync", "us earlier did not store entries of db1 (memory)"]);
    operate(&eu, "check").done();
}

#[test]
fn a_value_that_is_too_large_there_is_counted_and_the_limits_of_local_writes_refuse_nothing() {
    let [eu, us] = unlinked("16MiB", ["--value-max 8MiB", "--value-max 1KiB --ttl-max 1s --ttl-default 1s"]);
    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    let (mut in_eu, mut in_us) = (db1(&eu, 0), db1(&us, 0));
    regions::crosses(&mut in_eu, &mut in_us, "long", &"v".repeat(10_000));
    assert_eq!(in_us.ask("TTL long"), ":-1");
    let huge = "v".repeat(5 << 20);
    expect(&mut in_eu, &format!("SET cached {huge} EX 900"), "+OK");
    assert_eq!(expect_refusal(&eu, "too_large", "misses in us")["waiting"], 0);
    // A key without an expiry is never dropped.
    expect(&mut in_eu, &format!("SET kept {huge}"), "+OK");
    assert_eq!(expect_refusal(&eu, "memory", "in us")["waiting"], 1);
}

#[test]
fn entries_below_a_watermark_are_counted_and_cross_after_a_replacement() {
    let [eu, us] = unlinked("16MiB", ["--eviction on", "--eviction on --memory-max 1MiB"]);
    let (mut in_eu, mut in_us) = (db1(&eu, 0), db1(&us, 0));
    (0..50).for_each(|key| expect(&mut in_eu, &format!("SET old-{key} yes"), "+OK"));
    // Tombstones above 5 % of the memory are dropped, which raises the tombstone watermarks.
    let deletes: Vec<String> = (0..2_000).map(|key| format!("DEL {key:0900}")).collect();
    for lines in deletes.chunks(100) {
        in_us.try_pipeline(&lines.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    }
    regions::begin_links(&[("eu", &eu), ("us", &us)], "db1");
    expect_refusal(&eu, "watermark", "--replace-local` in us");
    operate(&us, "namespace set db1 --replace-local").done();
    expect(&mut in_us, "DBSIZE", ":50");
}

#[test]
fn an_invalidation_that_leaves_a_typed_value_there_is_counted() {
    let [eu, us] = unlinked("64MiB", ["--send invalidations", "--eviction none"]);
    db1(&us, 0).ask_until("HSET user name Ada", ":");
    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    db1(&eu, 0).ask_until("DEL user", ":");
    expect_refusal(&eu, "no_eviction", "the same --eviction");
}

#[test]
fn a_region_that_answers_and_cannot_send_is_not_in_sync() {
    let [eu, us] = regions::start([plan(1, 1), plan(1, 1)]);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    regions::add(&us, Region { seeds: vec![silent.local_addr().unwrap().to_string()], ..regions::region("eu", &eu) });
    regions::add(&eu, regions::region("us", &us));
    until_printed(&eu, "region status", &["cut off", "it does not reach this region", "no namespace is linked"]);
    until_printed(&eu, "check", &["us answers, but has not reached this one", "`meshwork check` in us"]);
}
