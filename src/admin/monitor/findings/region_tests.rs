//! Each fault of a region link gives one warning with its fix, and blocks no rollout.

use super::tests::{second, well};
use super::*;
use crate::monitor::regions::{State, links};
use crate::monitor::{check, rollout};
use meshwork_core::namespace::Namespace;
use meshwork_core::region::{LinkState, LinkedNamespaceStatus, Region, RegionStatus};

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
fn each_fault_of_a_link_is_one_warning_with_its_fix() {
    type Fault = (fn(&mut RegionStatus), &'static str, State, &'static [&'static str]);
    let faults: [Fault; 9] = [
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
    for (change, rule, state, words) in faults {
        let mesh_status = linked(change);
        let found = all(&mesh_status);
        let [finding] = &found[..] else { panic!("{rule}: {found:?}") };
        assert_eq!((finding.rule, finding.severity), (rule, Severity::Warning));
        assert!(words.iter().all(|word| finding.words().contains(word)), "{}", finding.words());
        assert_eq!(links(&[us()], &mesh_status.asked)[0].state, state, "{rule}");
        assert!(rollout::of(&mesh_status, &[]).safe, "{rule}");
    }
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
