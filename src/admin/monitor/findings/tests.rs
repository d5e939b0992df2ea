//! Each rule reports nothing for a healthy mesh, and names the node and the fix for its problem.

use super::*;
use crate::members::Unreachable;
use crate::testing::{self, with};
use meshwork_core::{
    id::NodeId,
    stats::ShardStats,
    wire::control::{DiskStatus, MemberStatus},
};

const DAY: u64 = 24 * 3600;
const NOW: u64 = 1_800_000_000;

fn member(node: u128) -> MemberStatus {
    with(testing::member("mesh", node), |it| it.clock_wrong_by_ms = Some(3))
}

fn status(node: u128) -> NodeStatus {
    let members = (1..=3).map(member).collect();
    with(testing::status("mesh", node), |it| (it.members, it.certificate_expires) = (members, Some(NOW + 300 * DAY)))
}

pub(super) fn well() -> MeshStatus {
    let asked = (1..=3).map(|node| MemberReport { observed: member(node), reported: Ok(status(node)) }).collect();
    MeshStatus { first: status(1), asked, now: UNIX_EPOCH + Duration::from_secs(NOW) }
}

/// The severity and text of each finding, after one change to a healthy mesh.
fn found(change: impl FnOnce(&mut MeshStatus)) -> Vec<(Severity, String)> {
    let mut mesh_status = well();
    change(&mut mesh_status);
    all(&mesh_status).iter().map(|finding| (finding.severity, finding.words())).collect()
}

pub(super) fn second(mesh_status: &mut MeshStatus) -> &mut NodeStatus {
    mesh_status.asked[1].reported.as_mut().unwrap()
}

#[test]
fn a_mesh_that_is_well_has_no_findings_and_neither_has_one_of_older_nodes() {
    assert_eq!(found(|_| {}), []);
    assert_eq!(found(|mesh_status| second(mesh_status).certificate_expires = None), []);
    let drained = |mesh_status: &mut MeshStatus| {
        mesh_status.asked[1].observed.drained = true;
        second(mesh_status).ready = false;
    };
    assert_eq!(found(drained), []);
}

/// What the members measure of each other, in microseconds: `took` now, and `least` at best. Round trips to `mesh-2`
/// are others.
fn trips(mesh_status: &mut MeshStatus, to_second: (u64, u64), to_others: (u64, u64)) {
    for status in mesh_status.asked.iter_mut().filter_map(|asked| asked.reported.as_mut().ok()) {
        let others = (1..=3).map(NodeId).filter(|node| *node != status.node);
        let trip = |node| {
            // It finds all others as slow as they find it.
            let slow = [node, status.node].contains(&NodeId(2));
            let (took_us, least_us) = if slow { to_second } else { to_others };
            RoundTrip { node, took_us, least_us }
        };
        status.round_trips = others.map(trip).collect();
    }
}

#[test]
fn a_node_that_became_slow_is_named_and_one_that_is_far_away_is_not() {
    let slow = found(|mesh_status| trips(mesh_status, (120_000, 400), (900, 300)));
    let [(Severity::Warning, words)] = &slow[..] else { panic!("{slow:?}") };
    assert!(words.contains("mesh-2 answers the other nodes only after 120 ms"), "{words}");
    assert_eq!(found(|mesh_status| trips(mesh_status, (80_000, 79_000), (900, 300))), []);
    assert_eq!(found(|mesh_status| trips(mesh_status, (9_000, 400), (900, 300))), [], "busy for a moment");
}

#[test]
fn a_node_that_is_passed_over_is_named_with_the_reason_whatever_the_round_trips_of_its_links() {
    let words = |passed_over, peers_complaining, peers_cut_off| {
        let found = found(|mesh_status| {
            trips(mesh_status, (900, 300), (900, 300));
            let stats = &mut second(mesh_status).stats;
            *stats = ShardStats { passed_over, peers_complaining, peers_cut_off, ..*stats };
        });
        found.into_iter().map(|(_, words)| words).collect::<String>()
    };
    assert!(words(1, 2, 0).contains("mesh-2 answers 2 of the nodes too slowly, so other owners"));
    assert!(words(1, 0, 1).contains("mesh-2 cannot reach 1 of the live nodes"));
    assert_eq!(words(1, 1, 1), words(1, 0, 1));
    assert_eq!(words(1, 0, 0), "", "it has recovered");
    assert_eq!(words(0, 1, 0), "", "one link is bad");
}

#[test]
fn a_step_that_waits_a_clone_and_a_cut_between_two_nodes_are_named() {
    let words =
        |change: fn(&mut NodeStatus)| found(|it| change(second(it))).into_iter().map(|it| it.1).collect::<String>();
    let waits = words(|it| it.transition = "mesh-4 joins; self-healing waits, because of that: start it".to_owned());
    assert_eq!(waits, "self-healing waits, because of that. Start it");
    assert!(words(|it| it.stats.nodes_copied = 1).contains("the log of mesh-2 names them"));
    assert!(words(|it| it.stats.peers_cut_off = 1).contains("mesh-2 cannot reach 1 of the live nodes. Look"));
}

#[test]
fn a_missing_issuer_is_reported() {
    let findings = |is_issuer| {
        found(|mesh_status| {
            for status in mesh_status.asked.iter_mut().map(|asked| asked.reported.as_mut().unwrap()) {
                status.stats.renewal_enabled = 1;
            }
            second(mesh_status).stats.is_issuer = is_issuer;
        })
        .len()
    };
    assert_eq!([findings(0), findings(1)], [1, 0]);
}

#[test]
fn a_pod_without_a_zone_is_reported_if_there_are_more_members_than_copies() {
    let mut mesh_status = well();
    second(&mut mesh_status).stats.machine_digest = 7;
    mesh_status.asked[1].observed.zone = "unknown".to_owned();
    let with_copies = |n| {
        machines::all(
            &mesh_status,
            &[meshwork_client::NamespaceSettings { n, ..meshwork_client::NamespaceSettings::new("a") }],
        )
    };
    assert!(with_copies(3).is_empty());
    assert!(with_copies(2)[0].words().contains("the zones of mesh-2 are unknown"));
}

#[test]
fn a_removal_that_waits_for_syncing_owners_names_the_way_out() {
    let remove = |mesh_status: &mut MeshStatus| mesh_status.first.members[2].role = "removed".to_owned();
    let restart = |mesh_status: &mut MeshStatus| second(mesh_status).members[1].replica = "warming".to_owned();
    assert_eq!((found(remove), found(restart)), (vec![], vec![]));
    let both = found(|mesh_status| {
        remove(mesh_status);
        restart(mesh_status);
    });
    let [(Severity::Warning, words)] = &both[..] else { panic!("{both:?}") };
    assert!(["removed node mesh-3", "lack: mesh-2", "skip-dead"].iter().all(|part| words.contains(part)), "{words}");
}

#[test]
fn each_fault_is_found_once_with_the_node_and_the_fix() {
    type Change = fn(&mut MeshStatus);
    let faults: [(Change, Severity, &[&str]); 18] = [
        (
            |mesh_status| second(mesh_status).certificate_expires = Some(NOW + DAY),
            Severity::Warning,
            &["certificate of mesh-2 ends within 1 day", "`meshwork cert node mesh-2`"],
        ),
        (
            |mesh_status| second(mesh_status).certificate_expires = Some(NOW - DAY),
            Severity::Critical,
            &["certificate of mesh-2 expired", "`meshwork cert node mesh-2`"],
        ),
        (
            |mesh_status| {
                let disk = serde_json::json!({ "trouble": "the disk is full; make room", "found": "", "restored": 0, "skipped": 0,
                    "writes": 0, "syncs": 0, "failures": 0, "disk_bytes": 0, "idle": true });
                second(mesh_status).disk = Some(serde_json::from_value(disk).unwrap());
            },
            Severity::Warning,
            &["mesh-2 does not store writes: the disk is full", "Make room"],
        ),
        (
            |mesh_status| second(mesh_status).stats.partitions_short = 4,
            Severity::Warning,
            &["mesh-2", "Raise its memory.limit", "tier.size"],
        ),
        (
            |mesh_status| {
                let read_trouble = Some("the store is damaged: a checksum; restart this node".to_owned());
                second(mesh_status).disk = Some(DiskStatus { read_trouble, ..DiskStatus::default() });
            },
            Severity::Warning,
            &["on mesh-2, the store is damaged: a checksum. Restart this node"],
        ),
        (
            |mesh_status| {
                let encryption_trouble = Some("the store cannot be encrypted: it is full; free 9MiB".to_owned());
                second(mesh_status).disk = Some(DiskStatus { encryption_trouble, ..DiskStatus::default() });
                second(mesh_status).stats.encryption_failing = 1;
            },
            Severity::Warning,
            &["on mesh-2, the store cannot be encrypted: it is full. Free 9MiB"],
        ),
        (
            |mesh_status| {
                second(mesh_status).disk = Some(DiskStatus::default());
                second(mesh_status).stats.partitions_lost = 7;
            },
            Severity::Warning,
            &["mesh-2 has lost records of 7 partitions", "Wait for the other owners", "delete store.lost"],
        ),
        (
            |mesh_status| {
                let stats = &mut second(mesh_status).stats;
                (stats.partitions_skewed, stats.slot_placement) = (2, 1);
            },
            Severity::Warning,
            &["mesh-2 has 2 partitions with over ten times", "more tags"],
        ),
        (
            |mesh_status| second(mesh_status).stats.quotas_nearly_full = 1,
            Severity::Warning,
            &["near its memory_max on mesh-2", "raise its memory_max"],
        ),
        (
            |mesh_status| {
                let stats = &mut second(mesh_status).stats;
                (stats.shards_nearly_full, stats.garbage_bytes) = (1, 40 << 20);
                (stats.unevictable_bytes, stats.unevictable_limit_bytes) = (50 << 20, 55 << 20);
            },
            Severity::Warning,
            &["mesh-2 is nearly out of memory", "50 of 55 MiB", "Bring all nodes up", "40 MiB of deleted"],
        ),
        (
            |mesh_status| {
                second(mesh_status).ready = false;
                second(mesh_status).state = "fenced: its clock".to_owned();
            },
            Severity::Warning,
            &["mesh-2 does not serve clients: fenced: its clock"],
        ),
        (
            |mesh_status| {
                mesh_status.asked[1].observed.health = "down".to_owned();
                mesh_status.asked[1].reported = Err(Unreachable { why: "no answer".to_owned(), refused: false });
            },
            Severity::Warning,
            &["1 of 3 members are not alive: mesh-2", "`meshwork node remove mesh-2`"],
        ),
        (
            |mesh_status| {
                mesh_status.asked[1].reported = Err(Unreachable { why: "no answer".to_owned(), refused: false })
            },
            Severity::Warning,
            &["mesh-2 is alive and does not answer at 10.0.0.2:7400", "Set transport.advertise"],
        ),
        (
            |mesh_status| {
                mesh_status.asked[1].reported = Err(Unreachable { why: "it has expired".to_owned(), refused: true })
            },
            Severity::Critical,
            &["mesh-2", "Replace the certificate"],
        ),
        (
            |mesh_status| second(mesh_status).members[2].health = "down".to_owned(),
            Severity::Warning,
            &["mesh-2 does not reach mesh-3", "UDP"],
        ),
        (
            |mesh_status| mesh_status.first.partitions_at_risk = 12,
            Severity::Warning,
            &["12 partitions may have lost acknowledged writes", "skip-dead --accept-data-loss"],
        ),
        (
            |mesh_status| second(mesh_status).layout_agreed = false,
            Severity::Warning,
            &["layout, by mesh-2", "plan show"],
        ),
        (
            |mesh_status| mesh_status.first.members.push(with(member(4), |it| it.name = "mesh-2".to_owned())),
            Severity::Warning,
            &["2 live nodes are called mesh-2: 10.0.0.2:7400, 10.0.0.4:7400", "node.name"],
        ),
    ];
    for (change, severity, words) in faults {
        let found = found(change);
        assert!(found.len() == 1 && found[0].0 == severity, "{words:?}: {found:?}");
        assert!(words.iter().all(|word| found[0].1.contains(word)), "{words:?}: {found:?}");
    }
}

#[test]
fn a_wrong_clock_is_named_and_clocks_that_agree_need_nobody() {
    let told = |clocks: [Option<i64>; 3]| {
        found(|mesh_status| {
            for (at, ms) in clocks.into_iter().enumerate() {
                mesh_status.asked[at].reported.as_mut().unwrap().members[at].clock_wrong_by_ms = ms;
            }
        })
    };
    let wrong = told([Some(0), Some(3_600_000), Some(-700)]);
    assert!(wrong.iter().all(|(severity, _)| *severity == Severity::Warning) && wrong.len() == 2, "{wrong:?}");
    assert!(wrong[0].1.contains("mesh-2's machine is 3600.0 s ahead of") && wrong[0].1.contains("NTP"), "{wrong:?}");
    assert!(wrong[1].1.contains("mesh-3's machine is 0.7 s behind"), "{wrong:?}");
    assert_eq!(told([Some(0), Some(-400), None]), []);
    assert_eq!(told([Some(-590_020), Some(-590_000), Some(-590_010)]), [], "they were all set back");
}

#[test]
fn an_old_identity_of_a_restarted_node_is_no_second_node() {
    let restarted = |mesh_status: &mut MeshStatus| {
        for (role, health) in [("removed", "alive"), ("joining", "down")] {
            let old = with(member(2), |it| (it.role, it.health) = (role.to_owned(), health.to_owned()));
            mesh_status.first.members.push(old);
        }
    };
    assert_eq!(found(restarted), []);
}

#[test]
fn a_mesh_without_a_majority_or_a_layout_is_critical() {
    let two_down = |mesh_status: &mut MeshStatus| {
        mesh_status.asked[1].observed.health = "down".to_owned();
        mesh_status.asked[2].observed.health = "down".to_owned();
    };
    assert_eq!(found(two_down)[0].0, Severity::Critical);
    let young = |mesh_status: &mut MeshStatus| {
        mesh_status.asked.clear();
        mesh_status.first.state = "waiting for 2 more".to_owned();
    };
    let found = found(young);
    assert!(found[0].0 == Severity::Critical && found[0].1.contains("mesh-1: waiting for 2 more"), "{found:?}");
}
