//! Restarts that keep a node's id and a new mesh's features, and processes that share an id.

use super::healing::{join, mesh_of, start};
use super::transitions::{id, members, on, seconds};
use crate::{config::NodeConfig, testing::control_rig::ControlRig, view::Fence, wire::peer::ReplicaState};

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
