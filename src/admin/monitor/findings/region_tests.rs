//! Each fault of a region link gives one warning with its fix, and blocks no rollout.

use super::tests::{second, well};
use super::*;
use crate::monitor::regions::{State, links};
use crate::monitor::{check, rollout};
use meshwork_core::namespace::Namespace;
use meshwork_core::region::{
    FlushRetirement, LinkState, LinkedNamespaceStatus, RefusalCause, RefusedEntries, Region, RegionStatus,
};

fn us() -> Region {
    Region { name: "us".to_owned(), cluster: "us".to_owned(), seeds: Vec::new(), ca: String::new() }
}

/// A mesh with a link to the region `us`. Each member reports a healthy link after `change`.
fn linked(change: fn(&mut RegionStatus)) -> MeshStatus {
    let mut link = RegionStatus {
        name: "us".to_owned(),
        silent_ms: 900,
        round_trip_ms: 80,
        lag_ms: 100,
        backlog_keys: 4,
        backlog_bytes: 1024,
        namespaces: vec![LinkedNamespaceStatus { name: "carts".to_owned(), ..LinkedNamespaceStatus::default() }],
        ..RegionStatus::default()
    };
    change(&mut link);
    link.namespaces[0].lag_ms = link.lag_ms;
    let mut mesh_status = well();
    for status in mesh_status.asked.iter_mut().filter_map(|asked| asked.reported.as_mut().ok()) {
        status.regions = vec![link.clone()];
    }
    mesh_status
}

#[test]
fn a_healthy_link_has_no_findings_also_during_a_burst_or_a_redial() {
    let changes: [fn(&mut RegionStatus); 5] = [
        |_| {},
        |link| link.full_in_seconds = Some(600),
        |link| link.link_error = Some("us-0 does not answer".to_owned()),
        |link| link.clock_offset_ms = -500,
        |link| link.overflows = 1,
    ];
    for change in changes {
        let mesh_status = linked(change);
        assert_eq!(all(&mesh_status), []);
        assert_eq!(links(&[us()], &mesh_status.asked)[0].line(), "us: in sync, lag 0.1 s, backlog 3.0 KiB");
    }
    assert_eq!(all(&linked(|link| link.lag_ms = 59_999)), []);
    assert_eq!(links(&[us()], &well().asked)[0].state, State::Connecting);
}

#[test]
fn a_link_is_not_in_sync_while_a_flush_has_yet_to_cross() {
    let mesh_status = linked(|link| link.namespaces[0].is_flush_pending = true);
    assert_eq!((all(&mesh_status), links(&[us()], &mesh_status.asked)[0].state), (vec![], State::Resyncing));
}

#[test]
fn each_fault_of_a_link_is_one_warning_with_its_fix() {
    let faults: [Fault; 11] = [
        (|link| (link.lag_ms, link.packet_loss_ppm) = (60_000, 52_000), "region_lag", State::Behind, &["loses 5.2 %"]),
        (
            |link| (link.lag_ms, link.full_in_seconds, link.packet_loss_ppm) = (20_000, Some(300), 10_000),
            "region_slow",
            State::Behind,
            &["loses 1.0 %"],
        ),
        (|link| link.lag_ms = 60_000, "region_lag", State::Behind, &["us lags by 60 s", "`meshwork check` in us"]),
        (
            |link| (link.silent_ms, link.lag_ms, link.full_in_seconds) = (7_200_000, 7_200_000, Some(14_400)),
            "region_cut_off",
            State::CutOff,
            &["cut off for 2 h", "full in 4 h", "`meshwork region remove us`"],
        ),
        (
            |link| (link.silent_ms, link.link_error) = (3_000, Some("it has another authority".to_owned())),
            "region_cut_off",
            State::CutOff,
            &["another authority"],
        ),
        (
            |link| {
                (link.namespaces[0].state, link.lag_ms, link.full_in_seconds) = (LinkState::OneSided, 90_000, Some(9))
            },
            "region_one_sided",
            State::Refused,
            &["one-sided for carts", "--regions"],
        ),
        (
            |link| link.namespaces[0].state = LinkState::Removed,
            "region_removed",
            State::Refused,
            &["--accept-old-data"],
        ),
        (|link| link.clock_offset_ms = -3_600_000, "region_clock", State::InSync, &["60 min behind", "NTP"]),
        (
            |link| (link.lag_ms, link.full_in_seconds) = (20_000, Some(300)),
            "region_slow",
            State::Behind,
            &["slower than the writes", "full in 5 min", "--send invalidations"],
        ),
        (|link| link.namespaces[0].state = LinkState::Overflowed, "region_overflow", State::Resyncing, &["of carts"]),
        (
            |link| (link.namespaces[0].state, link.lag_ms) = (LinkState::Resyncing, 90_000),
            "region_lag",
            State::Resyncing,
            &["Wait while it is resyncing carts"],
        ),
    ];
    faults.into_iter().for_each(assert_one_warning);
}

#[test]
fn missing_entries_are_a_warning_unless_the_link_is_new() {
    fn old(link: &mut RegionStatus) -> &mut LinkedNamespaceStatus {
        link.namespaces[0].linked_ms = 10_000;
        &mut link.namespaces[0]
    }
    let faults: [Fault; 1] =
        [(|link| old(link).is_catching_up = true, "region_catching_up", State::Resyncing, &["with us", "of carts"])];
    faults.into_iter().for_each(assert_one_warning);
    let new = linked(|link| link.namespaces[0].is_catching_up = true);
    assert_eq!(all(&new), []);
    assert_eq!(regions::resyncs(&new), ["this region is catching up with us in carts"]);
}

/// A change of a healthy link, with the rule, the state and some words that it must give.
type Fault = (fn(&mut RegionStatus), &'static str, State, &'static [&'static str]);

fn assert_one_warning((change, rule, state, words): Fault) {
    let mesh_status = linked(change);
    let found = all(&mesh_status);
    let [finding] = &found[..] else { panic!("{rule}: {found:?}") };
    assert_eq!((finding.rule, finding.severity), (rule, Severity::Warning));
    assert!(words.iter().all(|word| finding.words().contains(word)), "{}", finding.words());
    assert_eq!(links(&[us()], &mesh_status.asked)[0].state, state, "{rule}");
    assert!(rollout::of(&mesh_status, &[]).safe, "{rule}");
}

/// Lets the link lag and its backlog grow, while its namespace is refused.
fn refused(link: &mut RegionStatus) -> &mut LinkedNamespaceStatus {
    (link.lag_ms, link.full_in_seconds, link.namespaces[0].state) = (90_000, Some(300), LinkState::Refused);
    &mut link.namespaces[0]
}

fn retiring(link: &mut RegionStatus) -> &mut FlushRetirement {
    (link.namespaces[0].state, link.namespaces[0].refusing) = (LinkState::Refused, [RefusalCause::Flush].into());
    link.namespaces[0].retirement.insert(FlushRetirement { is_late: true, ..FlushRetirement::default() })
}

#[test]
fn the_advice_fits_the_cause_of_missing_entries() {
    const WAITING: RefusedEntries = RefusedEntries { entries: 9, waiting: 2, is_dropping: false };
    let faults: [Fault; 8] = [
        (
            |link| refused(link).refused = [(RefusalCause::Disk, WAITING)].into(),
            "region_refused",
            State::Refused,
            &["us has refused 6 entries of carts: its disks", "free the disks in us"],
        ),
        (
            |link| refused(link).refused = [(RefusalCause::Clock, WAITING)].into(),
            "region_refused",
            State::Refused,
            &["ahead of its clock", "NTP"],
        ),
        (|link| retiring(link).awaits_layout = true, "region_local_flush", State::Refused, &["the layout"]),
        (|link| retiring(link).is_late = true, "region_local_flush", State::Refused, &["has not confirmed that flush"]),
        (|link| link.unheard_ms = Some(10_000), "region_one_way", State::CutOff, &["has not reached this one"]),
        (|link| link.is_outdated = true, "region_old_data", State::Refused, &["--accept-old-data"]),
        (
            |link| (link.lag_ms, link.full_in_seconds, link.namespaces[0].deferred_keys) = (20_000, Some(300), 4),
            "region_slow",
            State::Behind,
            &["too few owners", "start its nodes"],
        ),
        (
            |link| (link.lag_ms, link.namespaces[0].deferred_keys) = (60_000, 1),
            "region_lag",
            State::Behind,
            &["deletes need all of them"],
        ),
    ];
    faults.into_iter().for_each(assert_one_warning);
    let earlier = linked(|link| {
        link.namespaces[0].refused = [(RefusalCause::Disk, RefusedEntries { waiting: 0, ..WAITING })].into()
    });
    assert_eq!((all(&earlier), links(&[us()], &earlier.asked)[0].state), (Vec::new(), State::InSync));
}

#[test]
fn a_region_that_reaches_one_member_or_may_reach_a_silent_one_is_not_one_way() {
    let mut mesh_status = linked(|link| link.unheard_ms = Some(60_000));
    second(&mut mesh_status).regions[0].unheard_ms = Some(500);
    assert_eq!(all(&mesh_status), []);
    mesh_status.asked[1].reported = Err(crate::members::Unreachable { why: "no answer".to_owned(), refused: false });
    assert_eq!(regions::all(&mesh_status), []);
}

#[test]
fn a_node_that_alone_is_cut_off_is_named() {
    let mut mesh_status = linked(|_| {});
    second(&mut mesh_status).regions[0].silent_ms = 10_000;
    let found = all(&mesh_status);
    assert!(found.len() == 1 && found[0].what.contains("cut off from mesh-2 for 10 s"), "{found:?}");
}

#[test]
fn a_resync_is_progress_and_no_finding() {
    let report = check::judge(&linked(|link| (link.namespaces[0].state, link.sent_offers) = (LinkState::Resyncing, 7)));
    assert!(report.verdict == "OK" && report.why.contains("resyncing carts with us (21 offers"), "{report:?}");
}

#[test]
fn a_namespace_that_names_a_removed_region_gets_the_command_that_unlinks_it() {
    let naming = |regions: &[&str]| [Namespace::new("carts").with_regions(regions.iter().map(|it| (*it).to_owned()))];
    assert_eq!(regions::unknown(&naming(&["us"]), &[us()]), []);
    let found = regions::unknown(&naming(&["ap", "us"]), &[us()]);
    assert!(found[0].words().contains("region: ap. Run `meshwork namespace set carts --regions us`"), "{found:?}");
}
