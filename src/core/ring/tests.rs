//! Placement, measured over many clusters: how even the load is, and how much a change of members moves. Run with
//! `--nocapture` for the ratios.
//!
//! Clusters are drawn from seeds. Load is compared with the share by weight, movement with the least that the change
//! of shares demands.

use super::*;
use crate::{
    id::ActorId,
    rng::Rng,
    value::{Hlc, Version},
};
use std::collections::{BTreeMap, BTreeSet};

/// A role with the tokens of `token_id`.
pub(super) fn role(token_id: u128, zone: &str, weight: u16) -> Role {
    Role {
        token_id: NodeId(token_id),
        zone: zone.to_owned(),
        weight,
        state: RoleState::Active,
        name: format!("node-{token_id}"),
        address: "127.0.0.1:7000".parse().unwrap(),
        shards: 1,
        replaces: None,
        drained: false,
        may_return: false,
    }
}

/// An index below `bound`.
pub(super) fn draw(rng: &mut Rng, bound: usize) -> usize {
    usize::try_from(rng.below(bound as u64)).unwrap()
}

/// Fisher and Yates.
pub(super) fn shuffle<T>(items: &mut [T], rng: &mut Rng) {
    for i in (1..items.len()).rev() {
        items.swap(i, draw(rng, i + 1));
    }
}

const STAMP: Version = Version { hlc: Hlc(1), actor: ActorId(1) };

fn draw_id(rng: &mut Rng) -> u128 {
    u128::from(rng.next()) << 64 | u128::from(rng.next())
}

/// `per_zone[i]` members in zone i with weight 100; the same seed gives the same ids to the same places.
fn even(per_zone: &[usize], seed: u64) -> RoleMap {
    let mut roles = RoleMap::new();
    for (zone, count) in per_zone.iter().enumerate() {
        let zone = format!("zone-{zone}");
        let mut rng = Rng::fork(seed, &zone);
        for _ in 0..*count {
            let id = draw_id(&mut rng);
            roles.set(NodeId(id), role(id, &zone, 100), STAMP);
        }
    }
    roles
}

/// One to `most` members of weights 50 to 300 in one to five zones.
fn uneven(most: u64, rng: &mut Rng) -> RoleMap {
    let (mut roles, zones) = (RoleMap::new(), 1 + rng.below(5));
    for _ in 0..=rng.below(most) {
        let (id, zone) = (draw_id(rng), format!("zone-{}", rng.below(zones)));
        let weight = [50, 100, 100, 150, 200, 300][draw(rng, 6)];
        roles.set(NodeId(id), role(id, &zone, weight), STAMP);
    }
    roles
}

fn layout(n: u8, partitions: u16, roles: &RoleMap) -> Layout {
    Layout::derive(1, n, partitions, roles).unwrap()
}

/// Shares in partitions.
fn shares(layout: &Layout) -> BTreeMap<NodeId, f64> {
    let shares = claim::shares(layout).into_iter().map(|share| share as f64 / 4_294_967_296.0);
    layout.members.iter().map(|member| member.node).zip(shares).collect()
}

fn held(ring: &Ring) -> BTreeSet<(u16, NodeId)> {
    let partitions = 0..ring.partitions();
    partitions.flat_map(|p| ring.owners(PartitionId(p)).iter().map(move |index| (p, ring.node(*index)))).collect()
}

/// Partitions moved, over the least that the change of shares demands.
fn movement(before: &Layout, after: &Layout) -> f64 {
    let moved = held(&Ring::derive(after)).difference(&held(&Ring::derive(before))).count();
    let old = shares(before);
    let gain = |(node, share): (&NodeId, &f64)| (share - old.get(node).unwrap_or(&0.0)).max(0.0);
    moved as f64 / shares(after).iter().map(gain).sum::<f64>()
}

/// The largest load over share among members with a share of at least `least`.
fn overload(layout: &Layout, least: f64) -> f64 {
    let shares = shares(layout);
    let loads = Ring::derive(layout).shares().into_iter();
    loads
        .filter(|(node, _)| shares[node] >= least)
        .map(|(node, load)| f64::from(load) / shares[&node])
        .fold(0.0, f64::max)
}

/// Asserts what must hold of every list, whatever the cluster.
fn check_lists(layout: &Layout) {
    let ring = Ring::derive(layout);
    let width = layout.members.len().min(usize::from(layout.n));
    let zones = layout.members.iter().map(|member| &member.zone).collect::<BTreeSet<_>>().len();
    for partition in (0..layout.partitions).map(PartitionId) {
        let owners = ring.owners(partition);
        assert_eq!(owners.len(), width);
        let spread: BTreeSet<&str> = owners.iter().map(|i| layout.members[usize::from(*i)].zone.as_str()).collect();
        assert_eq!(spread.len(), zones.min(width), "zones of {partition:?}");
        let mut all: Vec<u16> = owners.iter().copied().chain(ring.fallbacks(partition)).collect();
        all.sort_unstable();
        assert!(all.into_iter().eq((0u16..).take(layout.members.len())), "each member once in {partition:?}");
    }
}

#[test]
fn an_eleventh_node_moves_little_and_nobody_holds_much_more_than_a_share() {
    let cases: [(&str, &[usize], &[usize]); 6] = [
        ("10 to 11 in 3 zones, evenly", &[4, 3, 3], &[4, 4, 3]),
        ("10 to 11 in 3 zones, unevenly", &[4, 3, 3], &[5, 3, 3]),
        ("11 to 10 in 3 zones", &[4, 4, 3], &[4, 3, 3]),
        ("10 to 11 in 1 zone", &[10], &[11]),
        ("10 to 11 in 5 zones", &[2, 2, 2, 2, 2], &[3, 2, 2, 2, 2]),
        ("3 to 4 in 3 zones", &[1, 1, 1], &[2, 1, 1]),
    ];
    for (what, before, after) in cases {
        let (mut most_moved, mut most_load) = (0f64, 0f64);
        for seed in 0..20 {
            let (before, after) = (layout(3, 1024, &even(before, seed)), layout(3, 1024, &even(after, seed)));
            let (moved, load) = (movement(&before, &after), overload(&after, 60.0));
            assert!(moved <= 1.3 && load <= 1.15, "{what}, seed {seed}: moved {moved}, load {load}");
            (most_moved, most_load) = (most_moved.max(moved), most_load.max(load));
        }
        println!("{what}: movement at most {most_moved:.3} x minimal, load at most {most_load:.3} x share (20 seeds)");
    }
}

#[test]
fn lists_are_whole_and_loads_bounded_for_uneven_weights_and_zones() {
    let (mut most, mut measured) = (0f64, 0);
    for seed in 0..300 {
        let mut rng = Rng::fork(seed, "uneven");
        let n = 1 + u8::try_from(rng.below(5)).unwrap();
        let layout = layout(n, 1024, &uneven(12, &mut rng));
        check_lists(&layout);
        let load = overload(&layout, 60.0);
        assert!(load <= 1.15, "seed {seed}: load {load} with {layout:?}");
        (most, measured) = (most.max(load), measured + usize::from(load > 0.0));
    }
    assert!(measured > 250, "most clusters have members with 60 partitions");
    println!("1 to 12 nodes, 1 to 5 zones, weights 50 to 300, n 1 to 5: load at most {most:.3} x share (300 seeds)");
}

#[test]
fn a_hundred_nodes_share_evenly() {
    for (partitions, load_max) in [(1024, f64::INFINITY), (2048, 1.15), (4096, 1.15)] {
        let (before, after) = (even(&[34, 33, 33], 1), even(&[34, 34, 33], 1));
        let (before, after) = (layout(3, partitions, &before), layout(3, partitions, &after));
        check_lists(&after);
        let (load, moved) = (overload(&after, 0.0), movement(&before, &after));
        assert!(load <= load_max, "{partitions} partitions: {load}");
        println!("100 to 101 nodes, {partitions} partitions: load {load:.3} x share, movement {moved:.3} x minimal");
    }
    let mut rng = Rng::fork(3, "uneven hundred");
    let roles = uneven(150, &mut rng);
    check_lists(&layout(3, 4096, &roles));
}

#[test]
fn shares_follow_weights_within_what_zones_and_nodes_can_hold() {
    let share = |n, members: &[(u128, &str, u16)]| {
        let mut roles = RoleMap::new();
        for (id, zone, weight) in members {
            roles.set(NodeId(*id), role(*id, zone, *weight), STAMP);
        }
        shares(&layout(n, 1024, &roles)).into_values().map(f64::round).collect::<Vec<_>>()
    };
    assert_eq!(share(3, &[(1, "a", 100)]), [1024.0], "one node holds everything once");
    assert_eq!(share(1, &[(1, "a", 100), (2, "a", 300)]), [256.0, 768.0], "by weight");
    assert_eq!(share(2, &[(1, "a", 100), (2, "b", 300)]), [1024.0, 1024.0], "no node holds a partition twice");
    let zones = [(1, "a", 400), (2, "b", 100), (3, "c", 100), (4, "d", 100)];
    assert_eq!(share(3, &zones), [1024.0, 683.0, 683.0, 683.0], "a large zone is full, the others split the rest");
    let pair = [(1, "a", 100), (2, "a", 300), (3, "b", 100), (4, "c", 100)];
    assert_eq!(share(3, &pair), [256.0, 768.0, 1024.0, 1024.0], "within a zone by weight");
    let few = [(1, "a", 10), (2, "b", 100), (3, "b", 100), (4, "b", 100)];
    assert_eq!(share(3, &few), [1024.0, 683.0, 683.0, 683.0], "with too few zones each holds every partition");
}

#[test]
fn the_order_in_which_roles_arrive_does_not_matter() {
    for seed in 0..20 {
        let mut rng = Rng::fork(seed, "arrival");
        let roles = uneven(12, &mut rng);
        let mut entries: Vec<(NodeId, &Role)> = roles.iter().collect();
        shuffle(&mut entries, &mut rng);
        let (mut left, mut right) = (RoleMap::new(), RoleMap::new());
        for (i, (node, role)) in entries.into_iter().enumerate() {
            if i % 2 == 0 { &mut left } else { &mut right }.set(node, role.clone(), STAMP);
        }
        right.join(&left);
        let (one, other) = (layout(3, 256, &roles), layout(3, 256, &right));
        assert_eq!(one.name(), other.name());
        assert_eq!(held(&Ring::derive(&one)), held(&Ring::derive(&other)));
    }
}

#[test]
fn a_replacement_moves_nothing() {
    for seed in 0..30 {
        let mut rng = Rng::fork(seed, "replacement");
        let mut roles = uneven(12, &mut rng);
        let before = layout(3, 256, &roles);
        let old = before.members[draw(&mut rng, before.members.len())].node;
        let (gone, new) = (roles.get(old).unwrap().clone(), NodeId(draw_id(&mut rng)));
        let later = Version { hlc: Hlc(2), actor: ActorId(1) };
        roles.set(new, Role { replaces: Some(old), ..gone.clone() }, later);
        roles.set(old, Role { state: RoleState::Removed, ..gone }, later);
        let after = Layout::derive(before.epoch + 1, 3, 256, &roles).unwrap();
        assert_ne!(before.name(), after.name());
        let (before, after) = (Ring::derive(&before), Ring::derive(&after));
        for partition in (0..256).map(PartitionId) {
            let list = |ring: &Ring| -> Vec<NodeId> {
                let indexes = ring.owners(partition).iter().copied().chain(ring.fallbacks(partition));
                indexes.map(|index| ring.node(index)).map(|node| if node == new { old } else { node }).collect()
            };
            assert_eq!(list(&before), list(&after), "seed {seed}, {partition:?}");
        }
    }
}

#[test]
fn two_members_of_one_token_id_are_both_placed() {
    // Two joiners may replace one member at once, until an operator removes one of them.
    let mut roles = even(&[2, 2], 1);
    for node in [5, 6] {
        roles.set(NodeId(node), role(99, "zone-2", 100), STAMP);
    }
    check_lists(&layout(3, 256, &roles));
}

#[test]
fn a_lone_node_owns_everything_and_has_no_fallback() {
    for partitions in [1, 2, 1024] {
        let ring = Ring::derive(&layout(3, partitions, &even(&[1], 1)));
        let node = ring.node(0);
        assert_eq!(ring.shares(), [(node, u32::from(partitions))]);
        assert!(ring.is_owner(PartitionId(partitions - 1), node));
        assert!(!ring.is_owner(PartitionId(0), NodeId(1)));
        assert_eq!((ring.n(), ring.owners(PartitionId(0)), ring.fallbacks(PartitionId(0)).count()), (3, &[0][..], 0));
    }
}

#[test]
fn first_fallbacks_spread_over_all_who_are_left() {
    let ring = Ring::derive(&layout(3, 1024, &even(&[4, 3, 3], 1)));
    let mut firsts = [0u32; 10];
    for partition in (0..1024).map(PartitionId) {
        firsts[usize::from(ring.fallbacks(partition).next().unwrap())] += 1;
    }
    assert!(firsts.iter().all(|count| (30..300).contains(count)), "{firsts:?}");
}

#[test]
fn a_small_ring_never_changes() {
    // Nodes of two releases route together: what this pins down may change with the protocol's version only.
    let mut roles = RoleMap::new();
    for (id, zone, weight) in [(1, "a", 100), (2, "b", 100), (3, "c", 200), (4, "c", 100)] {
        roles.set(NodeId(id), role(id, zone, weight), STAMP);
    }
    let layout = layout(2, 8, &roles);
    assert_eq!(layout.name().to_string(), "1-d2963daa2a83c806");
    let ring = Ring::derive(&layout);
    let owners: Vec<&[u16]> = (0..8).map(|partition| ring.owners(PartitionId(partition))).collect();
    assert_eq!(owners, [[1u16, 2], [3, 1], [2, 0], [0, 2], [3, 1], [1, 2], [2, 1], [2, 0]]);
    assert_eq!(ring.fallbacks(PartitionId(0)).collect::<Vec<_>>(), [3, 0]);
}

#[test]
fn every_partition_of_a_large_mesh_has_fallbacks() {
    for per_zone in [[34, 33, 33], [334, 333, 333]] {
        let ring = Ring::derive(&layout(3, 1024, &even(&per_zone, 1)));
        assert!((0..1024).all(|partition| ring.fallbacks(PartitionId(partition)).take(2).count() == 2));
    }
}

#[test]
fn a_member_is_among_the_first_owners_exactly_where_the_table_says_so() {
    for count in 1..=5 {
        let member = |id| LayoutMember { node: NodeId(id), token_id: NodeId(id), zone: String::from("z"), weight: 100 };
        let layout = Layout { epoch: 1, n: 3, partitions: 64, members: (1..=count).map(member).collect() };
        let with_a_stranger: Vec<_> = (0..=count).map(NodeId).collect();
        for ring in [Ring::derive(&layout), Ring::derive_among(&layout, &with_a_stranger)] {
            for (partition, copies) in (0..64).flat_map(|at| [1, 2, 3, u8::MAX].map(|copies| (PartitionId(at), copies)))
            {
                let mut first = ring.owners(partition)[..ring.width().min(usize::from(copies))].to_vec();
                first.sort_unstable();
                let found: Vec<_> = (0..8).filter(|index| ring.is_among_first(partition, copies, *index)).collect();
                assert_eq!(found, first, "{count} members, {copies} copies");
            }
        }
    }
}
