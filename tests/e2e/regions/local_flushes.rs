//! A flush from before a link stays in its region, and a relink merges both sides or replaces one.

use crate::support::{
    mesh::{Mesh, Plan},
    regions::{self, db1, expect, operate, plan, until_printed},
    resp::Client,
};

/// Adds 300 fields that begin with `prefix` to the hash `large`. It is then a large collection.
fn add_fields(client: &mut Client, prefix: &str) {
    let fields: Vec<_> = (0..300).map(|field| format!("{prefix}-{field} {}", "v".repeat(100))).collect();
    client.ask_until(&format!("HSET large {}", fields.join(" ")), ":");
}

/// Writes a value of each kind, with a part that is called `part`. The counter grows by `count`.
fn write_all_kinds(client: &mut Client, part: &str, count: u32) {
    for line in [format!("SET {part} yes"), format!("HSET user {part} yes"), format!("ZADD ranks 1 {part}")] {
        client.ask_until(&line, if line.starts_with("SET") { "OK" } else { ":" });
    }
    add_fields(client, part);
    // An edit that is repeated after a timeout would count twice.
    assert!(client.ask(&format!("INCRBY visits {count}")).starts_with(':'));
}

/// Waits until a region has exactly these parts of `write_all_kinds`.
fn expect_parts(client: &mut Client, parts: &[&str], count: u32) {
    expect(client, &format!("EXISTS {}", parts.join(" ")), &format!(":{}", parts.len()));
    expect(client, "DBSIZE", &format!(":{}", parts.len() + 4));
    expect(client, "HLEN user", &format!(":{}", parts.len()));
    expect(client, "ZCARD ranks", &format!(":{}", parts.len()));
    expect(client, "HLEN large", &format!(":{}", 300 * parts.len()));
    expect(client, "GET visits", &count.to_string());
}

#[test]
fn flushes_from_before_the_link_drop_nothing_of_other_regions_also_after_a_restart() {
    let [eu, mut us, ap] = regions::start([plan(1, 2), Plan { kept: true, ..plan(1, 2) }, plan(1, 1)]);
    operate(&us, "namespace create db1 --eviction none --ack log").done();
    for mesh in [&eu, &ap] {
        operate(mesh, "namespace create db1 --eviction none").done();
    }
    let (mut in_eu, mut in_us, mut in_ap) = (db1(&eu, 0), db1(&us, 0), db1(&ap, 0));
    write_all_kinds(&mut in_ap, "oldest", 10_000);
    write_all_kinds(&mut in_eu, "deleted", 1);
    operate(&eu, "namespace delete db1").done();
    operate(&eu, "namespace create db1 --eviction none").done();
    write_all_kinds(&mut in_eu, "older", 100);
    write_all_kinds(&mut in_us, "flushed", 2);
    operate(&us, "namespace flush db1").done();
    write_all_kinds(&mut in_us, "newer", 10);

    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    for client in [&mut in_eu, &mut in_us] {
        expect_parts(client, &["older", "newer"], 110);
    }
    us.kill(0);
    us.revive(0);
    in_us = db1(&us, 0);
    expect_parts(&mut in_us, &["older", "newer"], 110);
    write_all_kinds(&mut in_us, "later", 1_000);

    regions::link_all(&[("eu", &eu), ("us", &us), ("ap", &ap)], "db1");
    for client in [&mut in_eu, &mut in_us, &mut in_ap] {
        expect_parts(client, &["oldest", "older", "newer", "later"], 11_110);
    }
    operate(&ap, "namespace flush db1").done();
    for client in [&mut in_eu, &mut in_us] {
        expect(client, "DBSIZE", ":0");
    }
}

#[test]
fn a_flush_between_the_two_halves_of_a_link_stays_local() {
    let [eu, us] = regions::start([plan(1, 1), plan(1, 1)]);
    for (mesh, name, other) in [(&eu, "us", &us), (&us, "eu", &eu)] {
        operate(mesh, "namespace create db1").done();
        regions::add(mesh, regions::region(name, other));
    }
    let (mut in_eu, mut in_us) = (db1(&eu, 0), db1(&us, 0));
    write_all_kinds(&mut in_eu, "older", 100);
    regions::link_namespace(&us, "db1", &["eu"]);
    until_printed(&us, "region status", &["it is not linked there"]);
    operate(&us, "namespace flush db1").done().says(&["do not link the namespace", "keep their entries: eu"]);
    write_all_kinds(&mut in_us, "newer", 10);
    regions::link_namespace(&eu, "db1", &["us"]);
    for client in [&mut in_us, &mut in_eu] {
        expect_parts(client, &["older", "newer"], 110);
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_member_that_has_missed_the_flush_holds_the_older_entries_back_until_it_returns() {
    let [eu, mut us] = regions::start([plan(1, 1), Plan { kept: true, ..plan(3, 1) }]);
    operate(&eu, "namespace create db1 --eviction none").done();
    operate(&us, "namespace create db1 --eviction none --ack fsync -w 3").done();
    let (mut in_eu, mut in_us) = (db1(&eu, 0), db1(&us, 0));
    write_all_kinds(&mut in_eu, "older", 100);
    write_all_kinds(&mut in_us, "flushed", 1);
    operate(&us, "namespace set db1 -w 2").done();
    us.kill(2);
    operate(&us, "namespace flush db1").done();

    regions::begin_links(&[("eu", &eu), ("us", &us)], "db1");
    until_printed(&us, "check", &["keeps the older entries of db1 in eu out", "Start or remove node-2"]);
    until_printed(&eu, "check", &["us has refused", "older than a flush"]);
    until_printed(&eu, "region status", &["refused", "us refuses entries of db1 (flush)"]);
    us.revive(2);
    for node in 0..3 {
        expect_parts(&mut db1(&us, node), &["older"], 100);
    }
    regions::wait_in_sync(&eu, "us");
    expect_parts(&mut in_eu, &["older"], 100);
}

/// Two linked regions with the key `shared`. Then each is unlinked by `unlink`, and writes a key of its name.
fn unlinked(unlink: impl Fn(&Mesh, &str)) -> [Mesh; 2] {
    let [eu, us] = regions::start([plan(1, 1), plan(1, 1)]);
    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    regions::crosses(&mut db1(&eu, 0), &mut db1(&us, 0), "shared", "yes");
    unlink(&eu, "us");
    unlink(&us, "eu");
    expect(&mut db1(&eu, 0), "SET eu yes", "+OK");
    expect(&mut db1(&us, 0), "SET us yes", "+OK");
    [eu, us]
}

#[test]
fn a_relink_needs_a_choice_and_can_replace_one_side() {
    let [eu, us] = unlinked(|mesh, _| drop(operate(mesh, "namespace set db1 --regions none").done()));
    let (mut in_eu, mut in_us) = (db1(&eu, 0), db1(&us, 0));
    in_us.ask_until("DEL shared", ":");
    operate(&us, "namespace set db1 --replace-local").ended(2).says(&["no region to take entries from"]);
    operate(&us, "namespace set db1 --regions mars --replace-local").ended(2).says(&["mars", "nothing changed"]);
    until_printed(&us, "namespace set db1 --regions eu --replace-local --dry-run", &["replaced by those of eu"]);
    assert_eq!(in_us.ask("GET us"), "yes");

    let returns = ["was linked to us before", "deleted or flushed on only one side return", "--replace-local"];
    operate(&eu, "namespace set db1 --regions us").ended(5).says(&["would return", "--accept-old-data"]);
    assert_eq!(operate(&eu, "namespace show db1 -o json").done().json()["regions"], serde_json::json!([]));
    operate(&eu, "namespace set db1 --regions us --accept-old-data").done().says(&returns);
    operate(&us, "namespace set db1 --regions eu").ended(5).says(&["would return", "--replace-local"]);
    operate(&us, "namespace set db1 --regions eu --replace-local").done();
    expect(&mut in_us, "MGET shared eu us", "[yes yes nil]");
    regions::wait_in_sync(&us, "eu");
    expect(&mut in_eu, "MGET shared eu us", "[yes yes nil]");

    let first = operate(&eu, "namespace create fresh --regions us").done();
    assert!(!format!("{first:?}").contains("before"), "{first:?}");
}

#[test]
fn a_removed_region_can_replace_this_one_when_it_returns() {
    let [eu, us] =
        unlinked(|mesh, other| drop(operate(mesh, &format!("region remove {other} --accept-data-loss")).done()));
    let add = |mesh: &Mesh, name: &str, other: &Mesh, flag: &str| {
        let (seeds, ca) = (other.seeds(), other.node.ca.display());
        operate(mesh, &format!("region add {name} --cluster e2e --seeds {seeds} --ca {ca}{flag}")).done()
    };
    add(&us, "eu", &eu, " --replace-local").says(&["db1 in this region are deleted"]);
    add(&eu, "us", &us, "").says(&["was removed before", "--accept-old-data", "--replace-local"]);
    until_printed(&eu, "region status", &["refused", "its old data is refused"]);
    until_printed(&eu, "check", &["has removed us before", "--accept-old-data"]);
    add(&eu, "us", &us, " --accept-old-data").says(&["deleted or flushed on only one side return"]);
    expect(&mut db1(&us, 0), "MGET shared eu us", "[yes yes nil]");
    regions::wait_in_sync(&us, "eu");
    expect(&mut db1(&eu, 0), "MGET shared eu us", "[yes yes nil]");
    until_printed(&eu, "check", &["OK"]);
}
