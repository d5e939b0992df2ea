//! The replicated state travels as changes (control/README.md, "Replicated state"): they have the effect of the whole
//! state, and they reach all nodes of a mesh that is too large for direct messages.

use super::{
    cases,
    transitions::{id, on, seconds},
};
use crate::{
    control::{replicated::Replicated, state_sync::iblt},
    features::{Announcement, FeatureNames},
    id::{ActorId, NodeId},
    namespace::Namespace,
    ring::{Layout, Role, RoleState, Stage},
    rng::Rng,
    testing::control_rig::{ControlRig, Index},
    value::{Hlc, Version},
    wire::{
        control::{Message, PeerControl, StateChanges},
        healing::{Absence, NodeReport},
    },
};

fn copy(state: &Replicated) -> Replicated {
    let mut copy = empty();
    copy.join(&state.meta()).unwrap();
    copy
}

fn empty() -> Replicated {
    Replicated::new(&ControlRig::new(0).config(1).cluster)
}

/// One random change of any part. `step` rises.
fn change(state: &mut Replicated, step: u64, rng: &mut Rng) {
    let (node, at) = (NodeId(rng.below(12).into()), Hlc(step));
    let version = Version { hlc: at, actor: ActorId(1) };
    match rng.below(12) {
        0..=2 => {
            let role = Role {
                token_id: node,
                zone: format!("zone-{}", rng.below(2)),
                weight: 100,
                state: if rng.below(4) == 0 { RoleState::Removed } else { RoleState::Active },
                name: node.to_string(),
                address: ControlRig::address(1),
                shards: 1,
                replaces: None,
                drained: false,
                may_return: true,
            };
            state.update(|roles, _| roles.set(node, role, version))
        }
        3 => state.update(|roles, layouts| {
            let next = Layout::derive(layouts.current().map_or(1, |layout| layout.epoch + 1), 3, 64, roles);
            !layouts.in_transition() && next.is_some_and(|layout| layouts.propose(layout))
        }),
        4 | 5 => state.update(|roles, layouts| {
            let stage = [Stage::Acked, Stage::Synced, Stage::Settled][usize::try_from(rng.below(3)).unwrap()];
            let moving = layouts.members().into_iter().filter(|_| rng.below(4) > 0);
            let name = layouts.current_name();
            (moving.filter(|node| layouts.advance(*node, name.unwrap(), stage)).count() > 0) | layouts.retire(roles)
        }),
        6 => state.update(|_, layouts| layouts.skip(node)),
        7 => state
            .announce(node, Announcement { incarnation: at, version: String::new(), features: FeatureNames::own() }),
        8 => state.update_healing(|healing| {
            healing.reports.insert(node, NodeReport { incarnation: at, ..NodeReport::default() });
            healing.absences.entry(node).or_default().join(&Absence { missed: step, ..Absence::default() });
            healing.collected_early = at;
        }),
        9 => state.roles().get(node).is_some() && state.live(node, at),
        10 => state.forgettable(at).is_some_and(|until| state.forget(until)),
        _ if rng.below(4) == 0 => state.turn_on(&vec![format!("feature-{}", rng.below(4))].into()),
        _ => state.update_namespaces(|table| table.create(Namespace::new(&format!("n{step}")), 3, version)).unwrap(),
    };
}

/// The answer of `sender` to a pull of `receiver`, as it arrives.
fn pull(receiver: &Replicated, sender: &Replicated) -> StateChanges {
    let missing = [8, 32, usize::MAX]
        .into_iter()
        .find_map(|differences| iblt::missing(sender.hashes(), &iblt::describe(receiver.hashes(), differences)).ok());
    let changes = sender.changes_for(id(1), receiver.digest().items, receiver.layouts().names(), &missing.unwrap());
    let bytes = PeerControl::StateChanges(Box::new(changes)).to_bytes();
    let Some(PeerControl::StateChanges(changes)) = PeerControl::from_bytes(&bytes) else {
        panic!("it was encoded here")
    };
    *changes
}

#[test]
fn pulled_changes_have_the_effect_of_the_whole_state() {
    let (mut forgotten, mut retired) = (0, 0);
    for seed in 0..cases(60, 2_000) {
        let (mut rng, mut states) = (Rng::new(seed), [empty(), empty(), empty()]);
        for step in 1..150 {
            let (receiver, sender) = [(0, 1), (1, 2), (2, 0), (1, 0)][usize::try_from(rng.below(4)).unwrap()];
            change(&mut states[sender], step, &mut rng);
            if rng.below(3) == 0 {
                let (mut expected, changes) = (copy(&states[receiver]), pull(&states[receiver], &states[sender]));
                let changed = expected.join(&states[sender].meta()).unwrap();
                assert_eq!(states[receiver].join_changes(&changes), Ok(Some(changed)), "seed {seed}, step {step}");
                assert_eq!(states[receiver].meta(), expected.meta(), "seed {seed}, step {step}");
                let (one, other) = (&states[receiver], &states[sender]);
                assert_eq!(one.digest() == other.digest(), one.meta() == other.meta(), "seed {seed}, step {step}");
                forgotten += usize::from(changes.outsiders.is_some());
                retired += usize::from(one.layouts().is_complete(one.roles()));
            }
        }
    }
    assert!(forgotten > 0 && retired > 0, "{forgotten} {retired}");
}

#[test]
fn changes_against_a_layout_that_has_retired_here_are_not_merged() {
    let mut rig = ControlRig::new(1);
    let nodes = large_mesh(&mut rig, 3);
    let state = |rig: &ControlRig| {
        let mut state = empty();
        state.join(&rig.node(nodes[0]).meta()).unwrap();
        state
    };
    let before = state(&rig);
    rig.start(rig.config(4));
    rig.run_until(seconds(20), |rig| rig.view(nodes[0]).other_layout.is_some()).unwrap();
    let changes = pull(&before, &state(&rig));
    rig.run_until(seconds(20), |rig| on(rig, &nodes, 2)).unwrap();
    let mut after = state(&rig);
    assert_eq!(after.join_changes(&changes), Ok(None));
    assert_eq!(after.meta(), state(&rig).meta());
}

fn large_mesh(rig: &mut ControlRig, count: u16) -> Vec<Index> {
    let start = |number| {
        let mut config = rig.config(number);
        (config.cluster.bootstrap_expect, config.weight) = (count, 2);
        rig.start(config)
    };
    let nodes: Vec<Index> = (1..=count).map(start).collect();
    assert!(rig.run_until(seconds(20), |rig| on(rig, &nodes, 1)).is_some(), "{:#?}", rig.status(0));
    nodes
}

#[test]
fn a_transition_of_many_nodes_ends_though_members_cannot_reach_the_collector() {
    for seed in 0..cases(1, 20) {
        let mut rig = ControlRig::new(seed);
        let mut nodes = large_mesh(&mut rig, 24);
        nodes.push(rig.start(rig.config(25)));
        rig.run_until(seconds(20), |rig| rig.view(nodes[0]).other_layout.is_some()).unwrap();
        // The member with the lowest id collects.
        nodes[20..].iter().for_each(|node| rig.cut(nodes[0], *node));
        assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes, 2)).is_some(), "seed {seed}");
    }
}

#[test]
fn many_nodes_agree_on_a_join_and_then_exchange_no_state() {
    let mut rig = ControlRig::new(2);
    let mut nodes: Vec<Index> = Vec::new();
    for number in 1..=21 {
        let mut config = rig.config(number);
        (config.cluster.bootstrap_expect, config.weight) = (20, 2);
        nodes.push(rig.start(config));
        if number >= 20 {
            assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes, u64::from(number) - 19)).is_some(), "{number}");
        }
    }
    rig.run(seconds(10));
    let before = rig.syncs();
    rig.run(seconds(10));
    assert_eq!(rig.syncs(), before);
}
