//! Restarts that keep a node's id and a new mesh's features, and processes that share an id.

use super::healing::{join, mesh_of, start};
use super::transitions::{change, id, members, mesh, on, seconds};
use crate::{
    config::{Founding, NodeConfig},
    features::Feature,
    input::NodeInput,
    mesh_settings::MeshDefaults,
    namespace::Namespace,
    testing::control_rig::{ControlRig, Index},
    view::Fence,
    wire::control::{ClientControl, ControlReply, LayoutChange},
    wire::peer::ReplicaState,
};

/// The settings of a new process without a disk, under the name of node `number`.
fn restart_of(number: u16) -> impl Fn(&mut NodeConfig) {
    move |config| {
        (config.may_resume, config.cluster.replace_by_name) = (true, true);
        config.name = format!("node-{number}");
    }
}

#[test]
fn nodes_without_disks_restart_under_their_ids_while_another_is_down_or_two_at_once() {
    for (dead, restarted) in [(&[2][..], &[2u16][..]), (&[], &[2, 3])] {
        let mut rig = ControlRig::new(1);
        let nodes = mesh_of(&mut rig, 3, |_| {});
        dead.iter().for_each(|at: &usize| rig.kill(nodes[*at]));
        rig.run(seconds(10));
        let restart = |number: &u16| {
            rig.kill(nodes[usize::from(*number) - 1]);
            let config = NodeConfig { node: id(u128::from(*number) + 10), ..rig.config(*number) };
            start(&mut rig, config, restart_of(*number))
        };
        let again: Vec<_> = restarted.iter().map(restart).collect();
        assert!(rig.run_until(seconds(5), |rig| rig.view(again[0]).ring.is_some()).is_some());
        assert!(rig.view(again[0]).members[0].up, "its first layout shows the live member");
        rig.run(seconds(3));
        for (process, number) in again.iter().zip(restarted) {
            let view = rig.view(*process);
            assert_eq!((view.me, view.state, view.fence), (id((*number).into()), ReplicaState::Syncing, None));
            assert!(rig.view(nodes[0]).members[usize::from(*number) - 1].up);
        }
        rig.run(seconds(40));
        assert!(on(&rig, &[&nodes[..1], &again].concat(), 1) && members(&rig, nodes[0]) == [1, 2, 3]);
    }
}

#[test]
fn a_process_at_another_address_resumes_only_a_member_that_is_down_and_fences_it() {
    let mut rig = ControlRig::new(2);
    let nodes = mesh_of(&mut rig, 3, |_| {});
    let second = join(&mut rig, 4, restart_of(3));
    rig.run(seconds(10));
    assert!(rig.view(second).me == id(4) && rig.view(second).ring.is_none());
    rig.pause(nodes[2], seconds(20));
    rig.run(seconds(40));
    assert_eq!((rig.view(second).me, rig.view(nodes[2]).fence), (id(3), Some(Fence::Superseded)));
    assert!(on(&rig, &[nodes[0], nodes[1], second], 1));
}

#[test]
fn a_process_without_a_disk_does_not_resume_a_member_with_one() {
    let mut rig = ControlRig::new(3);
    let nodes = mesh_of(&mut rig, 3, |config| config.disk = true);
    rig.kill(nodes[2]);
    let config = NodeConfig { node: id(13), ..rig.config(3) };
    let new = start(&mut rig, config, restart_of(3));
    assert!(rig.run_until(seconds(60), |rig| on(rig, &[nodes[0], nodes[1], new], 2)).is_some());
    assert_eq!(members(&rig, new), [1, 2, 13]);
}

#[test]
fn a_new_mesh_turns_on_its_features_although_all_its_nodes_restart_first() {
    let mut rig = ControlRig::new(4);
    let mut nodes = mesh(&mut rig, |config| config.disk = true);
    for node in &mut nodes {
        rig.run(seconds(5));
        rig.stop(*node);
        *node = rig.start(rig.config_from_disk(*node));
    }
    assert!(!rig.node(nodes[0]).is_on(Feature::SelfHealing));
    rig.run(seconds(65));
    assert!(nodes.iter().all(|node| rig.node(*node).is_on(Feature::SelfHealing)));
    assert_eq!(rig.status(nodes[0]).stats.features_stay_off, 0);
}

/// Starts a node that founds a mesh without waiting for others.
fn start_founder(rig: &mut ControlRig, number: u16) -> Index {
    let mut config = rig.config(number);
    (config.cluster.bootstrap_expect, config.seeds) = (1, Vec::new());
    config.founding = Some(Founding {
        defaults: MeshDefaults::fitting(64 << 20),
        eviction: "volatile",
        guards_tokens: false,
        first_database: None,
        namespace: None,
    });
    rig.start(config)
}

/// Whether a missing feature is the reason why a node refuses a linked volatile namespace.
fn lacks_volatile_links(rig: &mut ControlRig, node: Index) -> bool {
    let linked = Namespace::new("linked").with_eviction_name("volatile").unwrap().with_regions(["us".to_owned()]);
    let reply = rig.ask(node, true, ClientControl::NamespaceCreate(Box::new(linked)));
    matches!(reply, ControlReply::Refused { reason, .. } if reason.contains("volatile-links"))
}

#[test]
fn a_founder_that_has_missed_an_older_mesh_does_not_end_its_time_for_a_rollback() {
    let mut rig = ControlRig::new(4);
    let nodes = mesh(&mut rig, ControlRig::leave_features_off);
    let founder = start_founder(&mut rig, 4);
    rig.run(seconds(5));
    rig.input(founder, NodeInput::Seeds(vec![ControlRig::address(1)]));
    rig.run(seconds(180));
    assert_eq!(members(&rig, founder), [1, 2, 3, 4]);
    assert!(!rig.node(founder).is_on(Feature::Revocations) && lacks_volatile_links(&mut rig, nodes[0]));
    assert_eq!(change(&mut rig, nodes[0], LayoutChange::Finalize), ControlReply::Changed(true));
    assert!(!lacks_volatile_links(&mut rig, nodes[0]));
}

#[test]
fn a_mesh_of_one_founder_turns_on_its_later_features_when_others_have_joined() {
    let mut rig = ControlRig::new(4);
    let founder = start_founder(&mut rig, 1);
    rig.run(seconds(90));
    assert!(rig.node(founder).is_on(Feature::SelfHealing) && !rig.node(founder).is_on(Feature::Revocations));
    assert!(!lacks_volatile_links(&mut rig, founder));
    let nodes = [founder, rig.start(rig.config(2)), rig.start(rig.config(3))];
    let are_on = |rig: &ControlRig| nodes.iter().all(|node| rig.node(*node).is_on(Feature::Revocations));
    assert!(rig.run_until(seconds(180), are_on).is_some());
}

#[test]
fn a_mesh_that_never_turns_on_its_features_says_so() {
    let mut rig = ControlRig::new(5);
    let mut config = rig.config(1);
    ControlRig::leave_features_off(&mut config);
    let node = rig.start(config);
    rig.run(seconds(70));
    assert_eq!(rig.status(node).stats.features_stay_off, 1);
}

#[test]
fn a_clone_of_a_data_directory_is_reported_and_a_restart_is_not() {
    let mut rig = ControlRig::new(6);
    let mut nodes = mesh_of(&mut rig, 3, |config| config.disk = true);
    let reports = |rig: &ControlRig, nodes: &[usize]| nodes.iter().map(|it| rig.status(*it).stats.nodes_copied).max();
    rig.kill(nodes[2]);
    nodes[2] = rig.start(rig.config_from_disk(nodes[2]));
    rig.run(seconds(20));
    assert_eq!(reports(&rig, &nodes), Some(0));
    rig.start(NodeConfig { address: ControlRig::address(4), ..rig.config_from_disk(nodes[2]) });
    rig.run(seconds(20));
    assert_eq!(reports(&rig, &nodes[..2]), Some(1));
}
