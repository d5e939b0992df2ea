//! `check` and `region status` report unequal settings, and a region that is catching up.

use crate::support::{
    mesh::{Mesh, Plan},
    regions::{self, db1, expect, operate, plan, until_printed},
    wait::wait_until,
};

fn linked(plans: [Plan; 2]) -> [Mesh; 2] {
    let [eu, us] = regions::start(plans);
    for mesh in [&eu, &us] {
        operate(mesh, "namespace create db1 --eviction none --value-max 1MiB").done();
    }
    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    [eu, us]
}

#[test]
fn both_regions_name_the_settings_that_differ() {
    let [eu, us] = regions::start([plan(1, 1), plan(1, 1)]);
    operate(&eu, "namespace create db1 --value-max 2KiB").done();
    operate(&us, "namespace create db1 --value-max 1KiB --eviction none --ttl-max 1m --ttl-default 1s").done();
    regions::link_all(&[("eu", &eu), ("us", &us)], "db1");
    let words = ["eviction is volatile here and none there", "ttl_max is unlimited here and 60 s there", "--value-max"];
    until_printed(&eu, "check", &words).ended(1);
    until_printed(&us, "check", &["db1 differ in the region eu", "value_max is 1024 bytes here and 2048 bytes there"]);

    operate(&eu, "namespace set db1 --value-max 1KiB --eviction none --ttl-max 1m --ttl-default 2s").done();
    until_printed(&eu, "check", &["OK"]).done();
    until_printed(&us, "check", &["OK"]).done();
}

#[test]
fn a_region_that_has_restarted_empty_says_so_until_it_has_all_entries() {
    let [eu, mut us] = linked([plan(1, 2), Plan { kept: true, ..plan(1, 1) }]);
    let mut in_eu = db1(&eu, 0);
    (0..2_000).for_each(|key| expect(&mut in_eu, &format!("SET {key} value"), "+OK"));
    regions::wait_for_status(&us.nodes[0], "eu", |link| link.namespaces[0].linked_ms > 10_000);
    until_printed(&us, "region status", &["in sync"]);

    us.kill(0);
    eu.nodes[0].process().signal(libc::SIGSTOP);
    us.revive(0);
    until_printed(&us, "region status", &["this region is catching up"]);
    until_printed(&us, "check", &["WARNING", "catching up with eu, so reads of db1 can miss entries"]);
    eu.nodes[0].process().signal(libc::SIGCONT);
    until_printed(&us, "region status", &["in sync"]);
    assert_eq!(db1(&us, 0).ask("DBSIZE"), ":2000");
    until_printed(&us, "check", &["OK"]).done();
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_region_is_catching_up_for_as_long_as_the_full_sync_takes() {
    let [eu, mut us] = linked([plan(1, 2), Plan { kept: true, ..plan(1, 1) }]);
    let mut in_eu = db1(&eu, 0);
    (0..3).for_each(|key| expect(&mut in_eu, &format!("SET {key} {}", "v".repeat(400_000)), "+OK"));
    expect(&mut db1(&us, 0), "DBSIZE", ":3");
    // The quota stalls the full sync after two entries.
    operate(&us, "namespace set db1 --memory-max 1MiB").done();
    let age = regions::status(&us.nodes[0], "eu").unwrap().namespaces[0].linked_ms;
    regions::wait_for_status(&us.nodes[0], "eu", |link| link.namespaces[0].linked_ms > age + 2_000);
    us.kill(0);
    us.revive(0);
    // Retries are 2 s apart, so this outlasts the time that any restarted region counts as catching up.
    regions::wait_for_status(&eu.nodes[0], "us", |link| link.deferred_entries >= 4);
    let is_catching_up = |mesh: &Mesh| {
        operate(mesh, "region status -o json").done().json()["regions"][0]["namespaces"][0]["is_catching_up"] == true
    };
    assert!(is_catching_up(&us));
    wait_until("the region that fills the other not to be catching up", || !is_catching_up(&eu));

    operate(&us, "namespace set db1 --memory-max none").done();
    regions::wait_for_status(&us.nodes[0], "eu", |link| !link.namespaces[0].is_catching_up);
    assert_eq!(db1(&us, 0).ask("DBSIZE"), ":3");
}
