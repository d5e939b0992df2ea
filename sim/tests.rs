//! Whole runs: seeds that once broke something stay clean, runs repeat themselves, and something happens in them.

use meshwork_sim::checkers::CHECKERS;
use meshwork_sim::record::history::Event;
use meshwork_sim::scenario::nemesis::FaultKind;
use meshwork_sim::scenario::{Mix, Plan};
use meshwork_sim::search::runner::{self, Seeds};
use meshwork_sim::search::{canaries, html, shrink};
use meshwork_sim::world::phases::{Recording, run};
use serde_json::Value;
use std::{collections::BTreeSet, path::Path};

/// Seeds that found a bug in core, with the bug.
const FOUND: [(u64, &str); 47] = [
    (0xe002f5, "S1: of three owners one was left, and it was none of the two that had acknowledged"),
    (0xe033c0, "S3: a write that was stamped again and refused had been read under its first stamp"),
    (0xe0068b, "S7: the first mend of that took a vote back that had been given"),
    (0xe000a3, "S7: the second counted an owner that lost nothing among those that did"),
    (0xe013e7, "S15: the checker owed what a replica's own write had replaced, evicted before"),
    (0x200_04d4, "S15: the checker owed the end of what a flush had taken"),
    (0x100_3908, "S23: a hint was given the room that its own request had been let in with"),
    (0x4dc2_512d_7ddc_e05c, "L1: the checker compared owners a second after a read had brought one what a hint kept"),
    (0x9a103, "S15: the checker owed what a replica had told of after its disk had it, evicted and over"),
    (0x500_1463, "L7: who was believed dead for a moment was not asked for a second"),
    (0x600_1140, "L8: five requests that waited for a handshake opened a breaker, and the next was refused"),
    (0x700_1268, "L8: a sloppy write to all, for whom nobody can stand in, did not follow the probe under way"),
    (0x700_27e5, "L8: the same, among three"),
    (0x800_32af, "L1: a hint filled the ghost of its own version, and nobody compared that tree again"),
    (0x900_04e1, "S1: a strict write with W = 1 was not known to the owner that a change of layouts left alone"),
    (0x900_0b87, "S16: what was stamped below a mark ahead of the clock's bound was told to be superseded"),
    (0x900_148e, "S6: a write whose place a later one took was acknowledged by who holds the later one"),
    (0xc00_42fb, "S3: a write was told to be certainly refused when the layout of all who held it retired"),
    (0xd00_086e, "L8: there was room for four fallbacks, and all of five owners were dead"),
    (
        0xf00_1501,
        "L2: asked to stand in for itself, under the identity of its former process, an owner kept a hint for itself",
    ),
    (0xf00_2ec8, "S7: of the checker: what warmed before a view came was judged by that view"),
    (0xf00_3b3f, "S1: three owners became two, and then the one that had missed what the two others acknowledged"),
    (0x1000_0b68, "S23: what a disk is told of partitions that are dropped together had no room"),
    (0x1700_4db1, "S15: the checker took a delete for older data where what was evicted had ended long ago"),
    (0x2300_2079, "L7: the checker took writes that another node's full memory refused for overload"),
    (0x2200_1118, "S25: the checker missed a hint that was over while its answer was on the way"),
    (0x2200_135e, "S15: the checker took a delete for older data where a newer write of its own had ended long ago"),
    (
        0x2200_2005,
        "S1: a member that restarted after it had settled started empty once more when the transition was over",
    ),
    (0x1300_1945, "L6: two nodes that took each other for down said nothing to each other, and others saw both"),
    (0xc56c_a790_ea5c_16d8, "S1: the simulator called an older copy of a disk the same store, and no driver does"),
    (0x44c1_0057, "S15: the checker missed the early collection of a mesh's only member"),
    (0x44c1_02c7, "S16: the checker took the time in the rejection of a late write for flushed data"),
    (0x46_b3d6, "S7: the checker waited for a replaced owner, which a transfer with W = 1 skips"),
    (0x46_b4c6, "L2: batch logs waited for a strict quorum that a stuck transition withheld"),
    (0x46_b76e, "L2: a batch log with W = all waited for an owner that never returned"),
    (0x0680_8b0c_3c32_092a, "S13: three processes of one machine made its wrong clock the majority"),
    (0x5022, "S13: a node repeated a peer's wrong clock before it knew mesh time"),
    (0x7a_009c, "S29: the replay of a batch log brought back an element of a list that was collected early"),
    (0x7a_0222, "S15: the checker missed that a replica had pulled a forgotten collection back"),
    (0x91_009b, "S28: a long effect without a quorum held back the other effects until their locks had ended"),
    (0x91_0099, "S28: a paused sender wrote a long effect without a log after its lock had ended"),
    (0x91_01ac, "S30: the sender of a long effect unlocked copies that were still pulling it"),
    (0x91_01b7, "S28: a replayed effect without a quorum held back a long one until its lock had ended"),
    (0x8_269f, "S14: a short-lived value replaced a ghost, and an older version entered after its end"),
    (0x91_01bb, "L9: a lock failed for lack of the vote of an owner that it had to yield to"),
    (0x8_201b, "L9: a lock request waited at a replica until after its unlock"),
    (0x8_20d9, "S31: the checker took the adopted ghost of an expired value for an eviction"),
];

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn seeds_that_found_a_bug_with_all_their_settings_stay_clean() {
    for (seed, what) in [
        (0x313, "S23: a full shard wrote more watermarks at once than the disk's reserve of memory holds"),
        (0x5bb, "L8: a write lacked one vote, and did not ask an owner that was back, because a fallback covered it"),
    ] {
        assert_eq!(run(&Plan::of_seed(seed, None), &Recording::default()).findings, [], "{seed:x} {what}");
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn seeds_that_found_a_bug_stay_clean() {
    for (seed, what) in FOUND {
        let outcome = run(&Plan::without_tier(seed, None), &Recording::default());
        assert_eq!(outcome.findings, [], "{seed:x} {what}");
        assert!(outcome.events > 1_000 && outcome.history.events.len() > 100, "{seed:x}");
    }
}

/// Plans outlive the generator that drew them. `canaries --plans` runs those of planted bugs, with and without the bug.
#[test]
fn kept_plans_can_be_read_and_those_of_fixed_bugs_are_clean() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("plans");
    let files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut names = Vec::new();
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "json")) {
        let plan = Plan::from_json(&std::fs::read_to_string(&path).unwrap()).unwrap();
        assert!(!plan.note.is_empty(), "{} does not say what it is", path.display());
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if name.starts_with("bug-") {
            assert_eq!(runner::first_finding(&plan), None, "{name}");
        }
        names.push(name);
    }
    for canary in canaries::ALL {
        let (plan, name) = (canary.plan(), canary.name);
        assert!(names.contains(&plan), "there is no sim/plans/{plan}: `canaries --only {name} --write sim/plans`");
    }
    assert!(names.iter().any(|name| name.starts_with("bug-")));
}

#[test]
fn short_seeds_judge_transactions_with_each_kind_of_fault() {
    let totals = runner::run(Seeds { from: 0, count: 40, jobs: 1, mix: Some(Mix::F22), failures_max: 1 }, |_, _| {});
    assert_eq!(totals.failures, []);
    for round in ["without a fault", "with one crash", "with one pause", "with one isolated machine"] {
        assert!(totals.probes.contains_key(&*format!("transactions {round} were judged")), "{round}");
    }
}

#[test]
fn links_to_a_dead_process_break_no_assumption_of_the_checkers() {
    for (seed, what) in [(0x2c9, "the time of a restarted node"), (0x55c, "the notice of a drained node")] {
        assert_eq!(run(&Plan::without_volatile(seed, None), &Recording::default()).findings, [], "{seed:x}: {what}");
    }
}

#[test]
fn a_wrong_clock_that_restarts_alone_sets_the_mesh_time() {
    assert_eq!(run(&Plan::of_seed(0x5b47_6223_b3c9_1af9, None), &Recording::default()).findings, []);
}

#[test]
fn a_write_before_its_owners_know_of_a_link_may_expire_unsent() {
    assert_eq!(run(&Plan::of_seed(0xb0bc, Some(Mix::F25)), &Recording::default()).findings, []);
}

#[test]
fn a_region_whose_clock_has_passed_an_expiry_keeps_the_renewal() {
    assert_eq!(run(&Plan::of_seed(0xb0c2, Some(Mix::F25)), &Recording::default()).findings, []);
}

#[test]
fn a_loaded_value_keeps_its_place_in_the_ring_when_its_hold_changes() {
    assert_eq!(run(&Plan::without_volatile(0x84034, None), &Recording::default()).findings, []);
}

#[test]
fn a_starting_node_waits_for_the_time_of_a_peer_whose_pong_was_overtaken() {
    assert_eq!(run(&Plan::without_volatile(0x84722, None), &Recording::default()).findings, []);
}

#[test]
fn a_starting_shard_with_more_records_than_fit_stays_within_its_memory() {
    assert_eq!(run(&Plan::of_seed(0x5b47_6223_b3c9_146d, None), &Recording::default()).findings, []);
}

#[test]
fn reads_prefer_a_coordinator_that_waits_for_a_slow_node_to_that_node() {
    assert_eq!(run(&Plan::of_seed(0x90e2, Some(Mix::F26)), &Recording::default()).findings, []);
}

#[test]
fn the_removal_of_obsolete_pieces_keeps_a_full_shard_within_its_limit() {
    assert_eq!(run(&Plan::of_seed(0x208, Some(Mix::F20)), &Recording::default()).findings, []);
}

#[test]
fn seeds_with_leases_have_no_stale_read() {
    let totals = runner::run(Seeds { from: 0, count: 3, jobs: 1, mix: Some(Mix::F28), failures_max: 1 }, |_, _| {});
    assert_eq!(totals.failures, []);
    assert!(totals.probes.contains_key("a leased read"));
}

#[test]
fn seeds_of_regions_are_clean_and_repeat_themselves() {
    for seed in 0..2 {
        let plan = Plan::of_seed(seed, Some(Mix::F25));
        let [plain, watched] = [false, true].map(|timeline| run(&plan, &Recording { window: 0..0, timeline }));
        assert_eq!((plain.findings, plain.trace), (vec![], watched.trace), "{seed}");
        assert!(["import changed a key", "regions were compared"].iter().all(|name| plain.probes.contains_key(name)));
    }
}

#[test]
fn seeds_under_load_fail_no_request_that_their_links_carry() {
    let totals = runner::run(Seeds { from: 0, count: 4, jobs: 1, mix: Some(Mix::F26), failures_max: 1 }, |_, _| {});
    assert_eq!(totals.failures, []);
    for probe in ["send_waits", "overloaded", "a slow or half-reachable node was passed over"] {
        assert!(totals.probes.contains_key(probe), "{probe}");
    }
    // A forwarded read waits behind the values of an overloaded node for longer than `READ_TIMEOUT`.
    let held_up = Seeds { from: 0xde, count: 1, jobs: 1, mix: Some(Mix::F26), failures_max: 1 };
    assert_eq!(runner::run(held_up, |_, _| {}).failures, []);
}

#[test]
fn seeds_of_self_healing_replace_members_and_keep_acknowledged_writes() {
    let totals = runner::run(Seeds { from: 0x10, count: 3, jobs: 1, mix: Some(Mix::F27), failures_max: 1 }, |_, _| {});
    assert_eq!(totals.failures, []);
    assert!(totals.probes.contains_key("a dead member was removed"), "{:?}", totals.probes.keys());
}

#[test]
fn the_patch_plants_what_the_list_names() {
    let patch = include_str!("planted/bugs.patch");
    let added = patch.lines().filter(|line| line.starts_with('+'));
    let planted: BTreeSet<&str> =
        added.flat_map(|line| line.split("planted::is(\"").skip(1)).filter_map(|rest| rest.split('"').next()).collect();
    let scheduled = include_str!("planted/schedules").lines().filter_map(|line| line.strip_prefix("  \"K"));
    let scheduled = scheduled.filter_map(|rest| Some(format!("K{}", rest.split('"').next()?)));
    let listed: BTreeSet<String> = canaries::ALL.iter().map(|canary| canary.name.to_owned()).chain(scheduled).collect();
    assert_eq!(planted, listed.iter().map(String::as_str).collect());
}

#[test]
fn the_same_seed_runs_the_same_twice_and_another_differently() {
    let trace = |seed| run(&Plan::of_seed(seed, None), &Recording::default()).trace;
    assert_eq!(trace(2), trace(2));
    assert_ne!(trace(2), trace(3));
}

#[test]
fn watching_a_run_does_not_change_it() {
    let plan = Plan::of_seed(5, None);
    let plain = run(&plan, &Recording::default());
    let watched = run(&plan, &Recording { window: 0..u64::MAX, timeline: true });
    assert_eq!(plain.trace, watched.trace);
    assert_eq!(watched.log.len() as u64, watched.events);
    assert!(watched.timeline.is_some_and(|timeline| !timeline.messages.is_empty()));
}

#[test]
fn a_plan_without_operations_leaves_the_checkers_with_nothing_to_judge() {
    let mut plan = Plan::without_tier(3, None);
    plan.ops.clear();
    let outcome = run(&plan, &Recording::default());
    assert_eq!(outcome.findings, []);
    let idle: Vec<&str> = outcome.unknown.iter().map(|(name, _)| *name).collect();
    assert_eq!(idle, CHECKERS.map(|(name, _)| name));
}

#[test]
fn leaving_out_a_fault_leaves_the_rest_of_the_plan_as_it_was() {
    let plan = Plan::of_seed(8, None);
    let mut smaller = plan.clone();
    smaller.faults.retain(|fault| !matches!(fault.kind, FaultKind::Pause { .. }));
    assert!(smaller.faults.len() < plan.faults.len());
    assert_eq!(Plan::from_json(&smaller.to_json()), Ok(smaller.clone()));
    assert_eq!(smaller.ops, plan.ops);
}

#[test]
fn several_threads_report_seeds_in_order_and_add_up_the_same() {
    let seeds = |jobs| Seeds { from: 20, count: 6, jobs, mix: None, failures_max: 9 };
    let mut told = Vec::new();
    let two = runner::run(seeds(2), |seed, _| told.push(seed));
    let one = runner::run(seeds(1), |_, _| {});
    assert_eq!(told, [20, 21, 22, 23, 24, 25]);
    assert_eq!((one.events, one.virtual_ms, &one.ended), (two.events, two.virtual_ms, &two.ended));
    assert_eq!((one.exit_code(), two.seeds), (0, 6));
}

#[test]
fn a_clean_plan_has_nothing_to_shrink() {
    assert!(shrink::shrink(&Plan::of_seed(2, None), &mut || true).is_none());
}

#[test]
fn a_page_is_one_file_that_holds_the_whole_run_and_opens_in_a_browser() {
    let plan = Plan::of_seed(5, None);
    let outcome = run(&plan, &Recording { window: 0..0, timeline: true });
    let page = html::of(&plan, &outcome).unwrap();
    assert!(page.len() < 10 << 20 && page.contains("\"seed\":\"5\""), "{} bytes", page.len());
    assert!(!page.contains("src=") && !page.contains("href=") && !page.contains("/*RUN*/"));
    let from = page.find("const RUN = ").unwrap() + "const RUN = ".len();
    let text = &page[from..from + page[from..].find(";\n").unwrap()];
    let data: Value = serde_json::from_str(text).unwrap();
    let asked = outcome.history.events.iter().filter(|event| matches!(event, Event::Invoke(_))).count();
    assert_eq!(data["ops"].as_array().unwrap().len(), asked.min(html::OPS_MAX));
    assert!(!data["messages"].as_array().unwrap().is_empty());
    assert_eq!(html::of(&plan, &run(&plan, &Recording::default())), None);
}
