//! Which removals revoke a certificate, and that the mesh stores none while an older node may return.

use super::transitions::{change, id, seconds};
use crate::{
    mesh_settings::Certificate,
    testing::control_rig::{ControlRig, Index},
    time::Wall,
    wire::control::{ControlReply, LayoutChange},
};

pub(super) fn certificate(number: u8) -> Certificate {
    Certificate { key: [number; 32], holder: format!("node/node-{number}"), issued: Wall(1_000) }
}

/// Three nodes with certificates of their own, whose upgrade is not finalized.
fn start(rig: &mut ControlRig) -> Vec<Index> {
    let nodes = super::upgrades::upgraded_mesh(rig);
    (1..).zip(&nodes).for_each(|(number, node)| rig.set_certificate(*node, certificate(number)));
    rig.run(seconds(3));
    nodes
}

fn make(rig: &mut ControlRig, node: Index, request: LayoutChange) {
    assert_eq!(change(rig, node, request), ControlReply::Changed(true));
    rig.run(seconds(3));
}

fn revoked_at(rig: &ControlRig, node: Index) -> Vec<u8> {
    (1..=3).filter(|number| rig.view(node).settings.certificates().is_revoked(&certificate(*number))).collect()
}

#[test]
fn a_removal_before_the_feature_revokes_at_the_finalize() {
    let mut rig = ControlRig::new(1);
    let nodes = start(&mut rig);
    rig.kill(nodes[2]);
    rig.run(seconds(10));
    make(&mut rig, nodes[0], LayoutChange::Remove(id(3)));
    assert!(rig.view(nodes[0]).settings.certificates().is_empty(), "an older node would compute another digest");
    make(&mut rig, nodes[0], LayoutChange::Finalize);
    assert_eq!(revoked_at(&rig, nodes[1]), [3]);
}

#[test]
fn a_replacement_revokes_the_certificate_of_the_dead_node() {
    let mut rig = ControlRig::new(2);
    let nodes = start(&mut rig);
    make(&mut rig, nodes[0], LayoutChange::Finalize);
    rig.kill(nodes[2]);
    rig.run(seconds(10));
    let heir = rig.start(rig.config(4));
    rig.run(seconds(3));
    assert_eq!(revoked_at(&rig, nodes[1]), [0; 0]);
    make(&mut rig, nodes[0], LayoutChange::Replace { old: id(3), new: id(4) });
    assert_eq!([revoked_at(&rig, nodes[1]), revoked_at(&rig, heir)], [[3], [3]]);
}
