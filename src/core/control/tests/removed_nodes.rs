//! All nodes forget a removed node after a week. A node with an old state does not bring it back.

use super::transitions::{change, id, members, mesh, on, seconds};
use crate::{
    limits::REMOVED_FOR,
    ring::RoleState,
    testing::control_rig::{ControlRig, Index},
    wire::control::{ControlReply, LayoutChange},
};

fn knows(rig: &ControlRig, index: Index, number: u128) -> Option<RoleState> {
    rig.node(index).meta().roles.get(id(number)).map(|role| role.state)
}

/// Three live nodes, and two that were members, died and were removed.
fn mesh_of_three_after_five() -> (ControlRig, Vec<Index>, Vec<Index>) {
    let mut rig = ControlRig::new(71);
    let mut nodes = mesh(&mut rig, |_| {});
    nodes.extend([4, 5].map(|number| rig.start(rig.config(number))));
    assert!(rig.run_until(seconds(120), |rig| nodes.iter().all(|node| members(rig, *node).len() == 5)).is_some());
    let settled = |rig: &ControlRig, nodes: &[Index], epoch| on(rig, nodes, epoch);
    let epoch = super::transitions::epoch(&rig, nodes[0]);
    assert!(rig.run_until(seconds(60), |rig| settled(rig, &nodes, epoch.max(2))).is_some(), "{:#?}", rig.status(0));
    let dead = nodes.split_off(3);
    dead.iter().for_each(|node| rig.kill(*node));
    rig.run(seconds(10));
    for number in [4, 5] {
        assert_eq!(change(&mut rig, nodes[0], LayoutChange::Remove(id(number))), ControlReply::Changed(true));
    }
    let alone = |rig: &ControlRig| {
        nodes.iter().all(|node| {
            members(rig, *node) == [1, 2, 3] && rig.view(*node).agreed && rig.view(*node).other_layout.is_none()
        })
    };
    assert!(rig.run_until(seconds(120), alone).is_some(), "{:#?}", rig.status(nodes[0]));
    (rig, nodes, dead)
}

fn pass(rig: &mut ControlRig, nodes: &[Index], time: std::time::Duration) {
    nodes.iter().for_each(|node| rig.jump_wall(*node, i64::try_from(time.as_millis()).unwrap()));
    rig.run(seconds(60));
}

#[test]
fn removed_nodes_are_forgotten_by_all_and_a_late_one_joins_as_new_and_brings_nobody_back() {
    let (mut rig, nodes, dead) = mesh_of_three_after_five();
    pass(&mut rig, &nodes, REMOVED_FOR);
    let all = |rig: &ControlRig, number, state| nodes.iter().all(|node| knows(rig, *node, number) == state);
    assert!(rig.run_until(seconds(60), |rig| all(rig, 4, None) && all(rig, 5, None)).is_some());
    rig.run(seconds(10));
    let before = rig.syncs();
    rig.run(seconds(60));
    assert_eq!(rig.syncs(), before, "all know the same");

    // Its disk says that node 4 is a member.
    let late = rig.start(rig.config_from_disk(dead[1]));
    rig.jump_wall(late, i64::try_from(REMOVED_FOR.as_millis()).unwrap());
    let joined =
        |rig: &ControlRig| [nodes[0], nodes[1], nodes[2], late].iter().all(|node| members(rig, *node) == [1, 2, 3, 5]);
    assert!(rig.run_until(seconds(120), joined).is_some(), "{:#?}", rig.status(late));
    assert!(all(&rig, 4, None) && knows(&rig, late, 4).is_none());
}

#[test]
fn a_node_removed_lately_is_not_forgotten() {
    let (mut rig, nodes, _) = mesh_of_three_after_five();
    pass(&mut rig, &nodes, REMOVED_FOR - seconds(600));
    assert!(nodes.iter().all(|node| knows(&rig, *node, 4) == Some(RoleState::Removed)));
}
