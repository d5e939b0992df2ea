//! The control plane in virtual time: bootstrap, detection, replacement, and two processes of one identity.

use super::cases;
use crate::{
    config::NodeConfig,
    id::{NamespaceId, NodeId},
    input::NodeInput,
    namespace::Namespace,
    outbox::NodeEvent,
    rng::Rng,
    testing::control_rig::{ControlRig, Index},
    view::Fence,
    wire::{
        control::{ClientControl, ControlReply},
        peer::ReplicaState,
    },
};
use std::time::Duration;

const fn seconds(of: u64) -> Duration {
    Duration::from_secs(of)
}

fn epoch(rig: &ControlRig, index: Index) -> u64 {
    rig.view(index).ring.as_ref().map_or(0, |ring| ring.name().epoch)
}

fn members(rig: &ControlRig, index: Index) -> Vec<u128> {
    rig.view(index).members.iter().map(|member| member.node.0 >> 64).collect()
}

/// Whether all of them serve with one layout that all of its members acked.
fn agree(rig: &ControlRig, nodes: &[Index]) -> bool {
    let name = |index: Index| rig.view(index).ring.as_ref().map(|ring| ring.name());
    nodes.iter().all(|index| {
        let view = rig.view(*index);
        view.agreed && view.fence.is_none() && view.ring.is_some() && name(*index) == name(nodes[0])
    })
}

fn mesh(rig: &mut ControlRig, change: impl Fn(&mut NodeConfig)) -> Vec<Index> {
    let start = |number| {
        let mut config = rig.config(number);
        change(&mut config);
        rig.start(config)
    };
    let nodes: Vec<Index> = (1..=3).map(start).collect();
    assert!(rig.run_until(seconds(20), |rig| agree(rig, &nodes)).is_some(), "{:#?}", rig.status(0));
    nodes
}

fn must_stop(rig: &ControlRig, index: Index) -> bool {
    rig.events(index).iter().any(|event| matches!(event, NodeEvent::MustStop { .. }))
}

#[test]
fn three_nodes_find_each_other_through_one_seed_and_agree_on_one_layout() {
    let mut rig = ControlRig::new(1);
    let nodes = mesh(&mut rig, |_| {});
    let all_up = |rig: &ControlRig| nodes.iter().all(|node| rig.view(*node).members.iter().all(|member| member.up));
    assert!(rig.run_until(seconds(5), all_up).is_some());
    for index in nodes {
        assert_eq!((epoch(&rig, index), members(&rig, index)), (1, vec![1, 2, 3]));
        assert_eq!(rig.view(index).state, ReplicaState::Ready);
        assert!(rig.view(index).members.iter().all(|member| member.up));
        let status = rig.status(index);
        assert_eq!((status.state.as_str(), status.ready), ("ready", true));
        assert!(status.members.iter().all(|member| member.health == "alive" && member.role == "member"));
        assert_eq!(rig.node(index).routing().unwrap().members.len(), 3);
    }
}

/// With 100 nodes and 1 % loss, a new node could otherwise believe living members down for over a minute.
#[test]
fn a_node_whose_announcements_were_lost_announces_again_over_its_links() {
    let mut rig = ControlRig::new(5);
    let nodes = mesh(&mut rig, |_| {});
    let newcomer = rig.start(rig.config(4));
    rig.lose_gossip(Some(newcomer));
    rig.run(seconds(10));
    rig.lose_gossip(None);
    let knows_all = |rig: &ControlRig| {
        let view = rig.view(newcomer);
        view.members.iter().filter(|member| member.up && member.node != view.me).count() == 3
    };
    assert!(rig.run_until(seconds(3), knows_all).is_some(), "{:#?}", rig.status(newcomer));
    assert!(nodes.iter().all(|node| rig.view(*node).members.iter().all(|member| member.up)), "nobody was doubted");
}

#[test]
fn a_lone_node_says_for_whom_it_waits_and_a_quiet_mesh_publishes_nothing() {
    let mut rig = ControlRig::new(2);
    let first = rig.start(rig.config(1));
    rig.run(seconds(30));
    assert_eq!(rig.status(first).state, "waiting for 2 more (bootstrap_expect = 3)");
    assert_eq!(rig.node(first).routing(), None);
    let refused = rig.ask(first, true, ClientControl::NamespaceCreate(Box::new(Namespace::new("x"))));
    assert!(matches!(refused, ControlReply::Refused { denied: false, .. }), "{refused:?}");
    let others = [rig.start(rig.config(2)), rig.start(rig.config(3))];
    assert!(rig.run_until(seconds(20), |rig| agree(rig, &[first, others[0], others[1]])).is_some());
    // The mesh has turned its features on.
    rig.run(seconds(90));
    let published = rig.published(first);
    rig.run(seconds(60));
    assert_eq!(rig.published(first), published);
}

#[test]
fn a_dead_node_is_detected_and_keeps_its_partitions() {
    for seed in 0..50 {
        let mut rig = ControlRig::new(seed);
        let nodes = mesh(&mut rig, |_| {});
        rig.run(Duration::from_millis(137 * seed));
        let name = rig.view(nodes[0]).ring.as_ref().unwrap().name();
        rig.kill(nodes[2]);
        let down = |rig: &ControlRig, index: Index| !rig.view(index).members[2].up;
        let took = rig.run_until(seconds(60), |rig| down(rig, nodes[0]) && down(rig, nodes[1])).unwrap();
        assert!(took <= seconds(5), "seed {seed}: {took:?}");
        rig.run(seconds(30));
        assert_eq!(rig.view(nodes[0]).ring.as_ref().unwrap().name(), name);
        assert_eq!(rig.status(nodes[0]).members[2].health, "down");
    }
}

#[test]
fn schedule_3_a_single_node_with_one_copy_becomes_ready() {
    let mut rig = ControlRig::new(3);
    let mut config = rig.config(1);
    (config.cluster.n, config.cluster.bootstrap_expect) = (1, 1);
    let node = rig.start(config);
    assert!(rig.run_until(seconds(2), |rig| agree(rig, &[node])).is_some());
    assert_eq!(rig.view(node).state, ReplicaState::Ready);
    assert!(rig.status(node).ready);
}

#[test]
fn schedule_6_two_first_layouts_end_in_one_with_all() {
    let mut conflicts = 0;
    for seed in 0..40 {
        let mut rig = ControlRig::new(seed);
        let nodes: Vec<Index> = (1..=4u16)
            .map(|number| {
                let mut config = rig.config(number);
                // A, B and D all come in through C.
                config.seeds = vec![ControlRig::address(3)];
                rig.start(config)
            })
            .collect();
        // A sees {A, B, C}, D sees {A, C, D}.
        rig.cut(nodes[1], nodes[3]);
        let first_of = |rig: &ControlRig| nodes.iter().all(|node| epoch(rig, *node) > 0);
        assert!(rig.run_until(seconds(30), first_of).is_some(), "seed {seed}");
        rig.heal();
        let one = |rig: &ControlRig| agree(rig, &nodes);
        assert!(rig.run_until(seconds(60), one).is_some(), "seed {seed}");
        let last = epoch(&rig, nodes[0]);
        // Without a conflict the last node is a joiner. With one, all are members.
        assert_eq!(members(&rig, nodes[0]).len(), if last == 1 { 3 } else { 4 }, "seed {seed}");
        assert!(last == 1 || nodes.iter().all(|node| rig.view(*node).state == ReplicaState::Ready), "seed {seed}");
        conflicts += u32::from(last > 1);
    }
    assert!(conflicts > 0, "no seed built the schedule");
}

#[test]
fn of_two_processes_of_one_image_the_older_is_fenced() {
    let mut rig = ControlRig::new(15);
    let nodes = mesh(&mut rig, |_| {});
    let mut clone = rig.config(2);
    clone.address = ControlRig::address(9);
    let newer = rig.start(clone);
    assert!(rig.run_until(seconds(60), |rig| must_stop(rig, nodes[1])).is_some());
    assert_eq!(rig.view(nodes[1]).fence, Some(Fence::Superseded));
    rig.kill(nodes[1]);
    let live = [nodes[0], newer, nodes[2]];
    assert!(rig.run_until(seconds(60), |rig| agree(rig, &live)).is_some(), "{:#?}", rig.status(newer));
    assert!(!must_stop(&rig, newer));
    assert_eq!(rig.view(newer).state, ReplicaState::Syncing, "its memory is empty");
    assert_eq!(rig.node(nodes[0]).address_of(NodeId(2 << 64)), Some((ControlRig::address(9), 1)));
}

#[test]
fn a_known_node_that_restarts_is_a_member_again_and_syncs() {
    let mut rig = ControlRig::new(16);
    let nodes = mesh(&mut rig, |config| config.warming_max = seconds(40));
    let name = rig.view(nodes[0]).ring.as_ref().unwrap().name();
    rig.kill(nodes[1]);
    rig.run(seconds(1));
    let back = rig.start(rig.config_from_disk(nodes[1]));
    let live = [nodes[0], back, nodes[2]];
    assert!(rig.run_until(seconds(30), |rig| agree(rig, &live)).is_some(), "{:#?}", rig.status(back));
    assert_eq!(rig.view(back).ring.as_ref().unwrap().name(), name);
    assert_eq!(rig.view(back).state, ReplicaState::Syncing);
    assert!(rig.status(back).state.starts_with("syncing: "));
    rig.run(seconds(45));
    assert_eq!(rig.view(back).state, ReplicaState::SloppyOnly);
    assert!(rig.status(back).ready);
    assert!(rig.view(nodes[0]).members.iter().all(|member| member.up));
}

#[test]
fn a_member_that_comes_back_elsewhere_at_once_is_published_with_its_new_address() {
    let mut rig = ControlRig::new(27);
    let nodes = mesh(&mut rig, |_| {});
    rig.run(seconds(5));
    let published = rig.published(nodes[0]);
    rig.kill(nodes[2]);
    let config = NodeConfig { address: ControlRig::address(7), shards: 2, ..rig.config_from_disk(nodes[2]) };
    let back = rig.start(config);
    let moved = |rig: &ControlRig| {
        rig.node(nodes[0]).address_of(NodeId(3 << 64)) == Some((ControlRig::address(7), 2))
            && rig.published(nodes[0]) > published
            && rig.view(nodes[0]).members[2].shards == 2
    };
    assert!(rig.run_until(seconds(30), moved).is_some());
    assert!(rig.run_until(seconds(30), |rig| agree(rig, &[nodes[0], nodes[1], back])).is_some());
    let told = |rig: &ControlRig| {
        rig.node(nodes[1]).routing().unwrap().members[&NodeId(3 << 64)].address == ControlRig::address(7)
    };
    assert!(rig.run_until(seconds(30), told).is_some());
    assert_eq!(epoch(&rig, back), 1);
}

#[test]
fn a_joiner_takes_the_place_of_the_dead_member_of_its_name() {
    let mut rig = ControlRig::new(17);
    let nodes = mesh(&mut rig, |config| config.cluster.replace_by_name = true);
    let before = rig.view(nodes[0]).ring.clone().unwrap();
    rig.kill(nodes[2]);
    let mut config = rig.config(8);
    (config.name, config.cluster.replace_by_name) = ("node-3".to_owned(), true);
    let heir = rig.start(config);
    rig.run(seconds(5));
    assert!(rig.status(heir).state.starts_with("joining: "), "{}", rig.status(heir).state);
    let live = [nodes[0], nodes[1], heir];
    assert!(rig.run_until(seconds(60), |rig| epoch(rig, heir) == 2 && agree(rig, &live)).is_some());
    let retired = |rig: &ControlRig| rig.view(nodes[0]).other_layout.is_none() && rig.view(heir).other_layout.is_none();
    assert!(rig.run_until(seconds(5), retired).is_some());
    assert_eq!(rig.view(heir).state, ReplicaState::Ready, "what it lacked was moved to it");
    assert_eq!((rig.view(nodes[0]).state, members(&rig, nodes[0])), (ReplicaState::Ready, vec![1, 2, 8]));
    let after = rig.view(nodes[0]).ring.clone().unwrap();
    for partition in (0..64).map(crate::id::PartitionId) {
        let heirs = |node: NodeId| if node.0 >> 64 == 3 { NodeId(8 << 64) } else { node };
        let was: Vec<NodeId> = before.owners(partition).iter().map(|index| heirs(before.node(*index))).collect();
        let is: Vec<NodeId> = after.owners(partition).iter().map(|index| after.node(*index)).collect();
        assert_eq!(was, is, "no position moved");
    }
    let dead = rig.start(rig.config_from_disk(nodes[2]));
    assert!(rig.run_until(seconds(60), |rig| must_stop(rig, dead)).is_some());
    assert_eq!(rig.view(dead).fence, Some(Fence::Removed));
    rig.run(seconds(20));
    assert_eq!(members(&rig, nodes[0]), [1, 2, 8], "removed stays out");
}

#[test]
fn a_joiner_at_the_address_of_the_dead_member_does_not_wait() {
    let mut rig = ControlRig::new(18);
    let nodes = mesh(&mut rig, |config| config.cluster.replace_by_name = true);
    rig.kill(nodes[2]);
    let mut config = rig.config(3);
    (config.node, config.cluster.replace_by_name) = (NodeId(9 << 64), true);
    let heir = rig.start(config);
    let took = rig.run_until(seconds(60), |rig| agree(rig, &[nodes[0], nodes[1], heir]) && epoch(rig, heir) == 2);
    assert!(took.unwrap() < seconds(5), "{took:?}");
}

#[test]
fn of_two_joiners_that_claim_one_place_one_wins_and_the_other_joins_beside_it() {
    for seed in cases(0..4, 0..10) {
        let mut rig = ControlRig::new(seed);
        let nodes = mesh(&mut rig, |config| config.cluster.replace_by_name = true);
        rig.kill(nodes[2]);
        let claim = |rig: &mut ControlRig, number| {
            let mut config = rig.config(number);
            (config.name, config.cluster.replace_by_name) = ("node-3".to_owned(), true);
            rig.start(config)
        };
        let claimants = [claim(&mut rig, 8), claim(&mut rig, 9)];
        if seed % 2 == 0 {
            // They do not see each other, and each claims through another member.
            rig.cut(claimants[0], claimants[1]);
        }
        let settled = |rig: &ControlRig| {
            let states = claimants.map(|index| rig.view(index).state);
            epoch(rig, nodes[0]) >= 2
                && agree(rig, &[nodes[0], nodes[1], claimants[0], claimants[1]])
                && states.contains(&ReplicaState::Ready)
                && states.contains(&ReplicaState::Fallback)
        };
        assert!(rig.run_until(seconds(60), settled).is_some(), "seed {seed}: {:#?}", rig.status(nodes[0]));
        rig.heal();
        let both = |rig: &ControlRig| {
            agree(rig, &[nodes[0], nodes[1], claimants[0], claimants[1]])
                && claimants.iter().all(|index| rig.view(*index).state == ReplicaState::Ready)
                && rig.view(nodes[0]).other_layout.is_none()
                && members(rig, nodes[0]).len() == 4
        };
        assert!(rig.run_until(seconds(60), both).is_some(), "seed {seed}: {:#?}", rig.status(nodes[0]));
        assert!(!must_stop(&rig, claimants[0]) && !must_stop(&rig, claimants[1]));
    }
}

#[test]
fn a_second_live_node_of_a_name_joins_as_a_member_of_its_own() {
    for by_name in [true, false] {
        let mut rig = ControlRig::new(19);
        let nodes = mesh(&mut rig, |config| config.cluster.replace_by_name = by_name);
        let mut config = rig.config(4);
        (config.name, config.cluster.replace_by_name) = ("node-3".to_owned(), by_name);
        let second = rig.start(config);
        rig.run(seconds(15));
        assert_eq!(epoch(&rig, nodes[0]), 1, "the member could have died just before");
        assert!(
            rig.status(second).state.contains("a member called \"node-3\" is alive"),
            "{}",
            rig.status(second).state
        );
        let all = [nodes[0], nodes[1], nodes[2], second];
        let joined = |rig: &ControlRig| agree(rig, &all) && members(rig, nodes[0]).len() == 4;
        assert!(rig.run_until(seconds(60), joined).is_some(), "{:#?}", rig.status(second));
    }
}

#[test]
fn a_joiner_with_other_cluster_settings_is_refused_with_their_names() {
    let mut rig = ControlRig::new(20);
    let nodes = mesh(&mut rig, |_| {});
    let mut config = rig.config(4);
    config.cluster.n = 5;
    let joiner = rig.start(config);
    rig.run(seconds(20));
    let refusals = |index: Index| {
        let refused =
            |event: &&NodeEvent| matches!(event, NodeEvent::Refused { reason } if reason.contains("cluster.n"));
        rig.events(index).iter().filter(refused).count()
    };
    assert!((1..=3).contains(&refusals(joiner)), "{:?}", rig.events(joiner));
    assert_eq!(refusals(nodes[0]), 1);
    assert!(rig.status(joiner).state.contains("cluster.n is 5 here and 3 there"), "{}", rig.status(joiner).state);
    assert_eq!(members(&rig, nodes[0]), [1, 2, 3]);
    for node in nodes {
        let roles: Vec<String> = rig.status(node).members.into_iter().map(|member| member.role).collect();
        assert_eq!(roles, ["member"; 3], "it does not count as joining");
    }
}

#[test]
fn seeds_that_are_down_are_dialed_until_they_are_up() {
    let mut rig = ControlRig::new(21);
    let (second, third) = (rig.start(rig.config(2)), rig.start(rig.config(3)));
    rig.run(seconds(90));
    assert_eq!(rig.status(second).state, "waiting for 2 more (bootstrap_expect = 3)");
    let first = rig.start(rig.config(1));
    assert!(rig.run_until(seconds(20), |rig| agree(rig, &[first, second, third])).is_some());
}

#[test]
fn a_node_that_was_cut_off_finds_back() {
    let mut rig = ControlRig::new(22);
    let nodes = mesh(&mut rig, |_| {});
    rig.cut(nodes[0], nodes[1]);
    rig.cut(nodes[0], nodes[2]);
    rig.run(seconds(60));
    assert!(rig.view(nodes[0]).members.iter().filter(|member| member.up).count() == 1);
    rig.heal();
    let all_up = |rig: &ControlRig| nodes.iter().all(|node| rig.view(*node).members.iter().all(|member| member.up));
    assert!(rig.run_until(seconds(60), all_up).is_some());
    assert!(agree(&rig, &nodes));
    assert_eq!(rig.view(nodes[0]).state, ReplicaState::Ready, "its memory was never lost");
}

#[test]
fn a_process_that_stood_still_accuses_nobody_and_is_back_at_once() {
    let mut rig = ControlRig::new(28);
    let nodes = mesh(&mut rig, |_| {});
    rig.run(seconds(5));
    rig.pause(nodes[1], seconds(20));
    rig.run(seconds(10));
    assert!(!rig.view(nodes[0]).members[1].up);
    let all_up = |rig: &ControlRig| nodes.iter().all(|node| rig.view(*node).members.iter().all(|member| member.up));
    assert!(rig.run_until(seconds(60), |rig| all_up(rig) && agree(rig, &nodes)).is_some());
    for index in [nodes[0], nodes[2]] {
        let down = |event: &&NodeEvent| matches!(event, NodeEvent::MemberDown { node, .. } if node.0 >> 64 != 2);
        assert_eq!(rig.events(index).iter().find(down), None);
    }
    assert_eq!(rig.view(nodes[1]).state, ReplicaState::Ready, "its memory was never lost");
}

#[test]
fn one_cut_link_takes_nobody_down_while_a_third_reaches_both() {
    for seed in 0..10 {
        let mut rig = ControlRig::new(seed);
        let nodes = mesh(&mut rig, |_| {});
        rig.run(seconds(3));
        rig.cut(nodes[0], nodes[1]);
        rig.run(seconds(60));
        for node in &nodes {
            let down = rig.events(*node).iter().any(|event| matches!(event, NodeEvent::MemberDown { .. }));
            assert!(!down && rig.view(*node).members.iter().all(|member| member.up), "seed {seed}");
        }
    }
}

#[test]
fn a_namespace_made_on_one_node_is_known_by_all_and_needs_an_administrator() {
    let mut rig = ControlRig::new(23);
    let nodes = mesh(&mut rig, |_| {});
    let create = || ClientControl::NamespaceCreate(Box::new(Namespace::new("users")));
    let denied = rig.ask(nodes[2], false, create());
    assert!(matches!(denied, ControlReply::Refused { denied: true, .. }), "{denied:?}");
    assert_eq!(rig.ask(nodes[2], true, create()), ControlReply::Created(true));
    let known =
        |rig: &ControlRig| nodes.iter().all(|node| rig.view(*node).namespaces.get(NamespaceId::of("users")).is_some());
    assert!(rig.run_until(seconds(5), known).is_some());
    assert_eq!(rig.ask(nodes[0], true, create()), ControlReply::Created(false));
    let mut other = Namespace::new("users");
    other.w = 9;
    let refused = rig.ask(nodes[0], true, ClientControl::NamespaceCreate(Box::new(other)));
    assert!(matches!(refused, ControlReply::Refused { denied: false, .. }), "{refused:?}");
    match rig.ask(nodes[1], false, ClientControl::NamespaceList) {
        ControlReply::Namespaces(list) => assert_eq!(list.len(), 2),
        other => panic!("{other:?}"),
    }
    match rig.ask(nodes[1], false, ClientControl::Owners { namespace: "users".to_owned(), key: b"k".to_vec() }) {
        ControlReply::Owners(owners) => assert_eq!((owners.owners.len(), owners.fallbacks.len()), (3, 0)),
        other => panic!("{other:?}"),
    }
    let unknown = rig.ask(nodes[1], false, ClientControl::Owners { namespace: "nope".to_owned(), key: Vec::new() });
    assert!(matches!(unknown, ControlReply::Refused { .. }), "{unknown:?}");
}

#[test]
fn a_flush_is_known_by_all_and_lies_above_every_clock_of_the_mesh() {
    let mut rig = ControlRig::new(27);
    // The third node's clock is fast, within the fence.
    let nodes: Vec<Index> = [(1, 0), (2, 0), (3, 150)]
        .map(|(number, offset)| {
            let config = rig.config(number);
            rig.start_off_by(config, offset)
        })
        .to_vec();
    assert!(rig.run_until(seconds(60), |rig| agree(rig, &nodes)).is_some());
    rig.run(seconds(5));
    let flush = |name: &str| ClientControl::NamespaceFlush(name.to_owned());
    assert!(matches!(rig.ask(nodes[0], false, flush("default")), ControlReply::Refused { denied: true, .. }));
    let refused = rig.ask(nodes[0], true, flush("nope"));
    assert!(
        matches!(&refused, ControlReply::Refused { reason, .. } if reason.contains("namespace list")),
        "{refused:?}"
    );
    let refused = rig.ask(nodes[0], true, ClientControl::NamespaceDelete("default".to_owned()));
    assert!(matches!(&refused, ControlReply::Refused { reason, .. } if reason.contains("flush it")), "{refused:?}");
    let fastest = rig.wall(nodes[2]);
    let ControlReply::Emptied(mark) = rig.ask(nodes[0], true, flush("default")) else { panic!("it was not flushed") };
    assert!(mark.wall() >= fastest, "what the fast one stamped is covered");
    let holds = |rig: &mut ControlRig, node, mark| {
        let asked = ClientControl::NamespaceHolds { name: "default".to_owned(), mark };
        rig.ask(node, false, asked) == ControlReply::Holds(true)
    };
    assert!(!holds(&mut rig, nodes[1], mark), "it has not heard of it yet");
    rig.run(seconds(5));
    assert!(nodes.iter().all(|node| holds(&mut rig, *node, mark) && !holds(&mut rig, *node, mark.next())));
    let marks = |node| rig.view(node).namespaces.all().map(|known| known.mark).collect::<Vec<_>>();
    assert!(nodes.iter().all(|node| marks(*node) == [mark]));
}

#[test]
fn garbage_in_gossip_is_counted_and_disturbs_nobody() {
    let mut rig = ControlRig::new(24);
    let nodes = mesh(&mut rig, |_| {});
    let mut noise = Rng::new(7);
    for length in 0..600usize {
        let packet: Vec<u8> = (0..length).map(|_| noise.next().to_le_bytes()[0]).collect();
        rig.input(nodes[0], NodeInput::Gossip(&packet));
    }
    assert_eq!(rig.node(nodes[0]).gossip_refused(), 600);
    rig.run(seconds(10));
    assert!(agree(&rig, &nodes));
    assert!(rig.view(nodes[0]).members.iter().all(|member| member.up));
}

#[test]
fn a_mesh_whose_processes_all_died_begins_anew() {
    let mut rig = ControlRig::new(25);
    let nodes = mesh(&mut rig, |_| {});
    rig.run(seconds(5));
    nodes.iter().for_each(|node| rig.kill(*node));
    rig.run(seconds(5));
    let again: Vec<Index> = nodes.iter().map(|node| rig.start(rig.config_from_disk(*node))).collect();
    assert!(rig.run_until(seconds(60), |rig| agree(rig, &again)).is_some(), "{:#?}", rig.status(again[0]));
    assert!(again.iter().all(|node| rig.view(*node).state == ReplicaState::Ready), "nobody remembers anything");
}

#[test]
fn twenty_four_nodes_agree_on_one_layout() {
    let mut rig = ControlRig::new(26);
    let start = |number| {
        let mut config = rig.config(number);
        config.cluster.bootstrap_expect = 24;
        rig.start(config)
    };
    let nodes: Vec<Index> = (1..=24).map(start).collect();
    assert!(rig.run_until(seconds(60), |rig| agree(rig, &nodes)).is_some());
    let all_up = |rig: &ControlRig| nodes.iter().all(|node| rig.view(*node).members.iter().all(|member| member.up));
    assert!(rig.run_until(seconds(60), all_up).is_some());
}

#[test]
fn after_cuts_and_restarts_at_random_all_agree_again() {
    for seed in cases(0..6, 0..25) {
        let mut rig = ControlRig::new(seed);
        let mut draw = Rng::fork(seed, "faults");
        let start = |number| {
            let mut config = rig.config(number);
            config.cluster.bootstrap_expect = 3;
            config.seeds = (1..=5).map(ControlRig::address).collect();
            rig.start(config)
        };
        let mut nodes: Vec<Index> = (1..=5).map(start).collect();
        for _ in 0..30 {
            let mut pick = || usize::try_from(draw.below(5)).unwrap();
            let (a, b, what) = (pick(), pick(), pick());
            match what {
                0 | 1 if a != b => rig.cut(nodes[a], nodes[b]),
                2 => rig.heal(),
                3 => {
                    rig.kill(nodes[a]);
                    rig.run(Duration::from_millis(draw.below(15_000)));
                    nodes[a] = rig.start(rig.config_from_disk(nodes[a]));
                }
                _ => rig.run(Duration::from_millis(draw.below(20_000))),
            }
        }
        rig.heal();
        let all_up = |rig: &ControlRig| nodes.iter().all(|node| rig.view(*node).members.iter().all(|it| it.up));
        let healed = rig.run_until(seconds(180), |rig| agree(rig, &nodes) && all_up(rig));
        assert!(healed.is_some(), "seed {seed}: {:#?}", nodes.iter().map(|n| rig.status(*n)).collect::<Vec<_>>());
        assert!(nodes.iter().all(|node| !must_stop(&rig, *node)), "seed {seed}");
    }
}

#[test]
fn one_seed_is_one_run() {
    let run = |seed| {
        let mut rig = ControlRig::new(seed);
        let nodes = mesh(&mut rig, |_| {});
        rig.kill(nodes[1]);
        rig.run(seconds(30));
        rig.trace()
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5), run(6));
}
