//! Chooses the members of the next layout (ring/README.md, "Layouts").
//!
//! The role map lists all nodes. A layout lists only the nodes that hold data, each with a ring position (`token_id`).
//! A member keeps its position while it is active. After its removal, the position goes to a node that declares to
//! replace it. New nodes join with their own positions (`wanted`), with two exceptions. A node that is down cannot
//! receive data. A node with the name of a member waits, because it may yet replace that member. So do two new nodes of
//! one name, because one may be the restart of the other.
//!
//! The roles that resolve a conflict (`due`) are a pure function of layouts and roles, so nodes with the same knowledge
//! decide the same:
//! - A position held in a layout beats any claim to it, and the older claim beats the younger. So two new nodes that
//!   claim one position agree on the winner.
//! - If two first layouts meet, the positions of both stay.

use crate::{
    id::NodeId,
    ring::{Layout, Role, RoleMap, RoleState},
    time::Mono,
    value::Version,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

/// A member must be down for this long before a joiner of the same name replaces it.
pub const REPLACE_AFTER: Duration = Duration::from_secs(10);
/// A joiner with the name of a live node waits this long before it joins as an additional member. If that node died
/// just as the joiner started, it is found down and replaced within this time.
pub const SECOND_AFTER: Duration = Duration::from_secs(20);

/// The roles that the layout after `layouts` is derived from: one active role per position.
pub fn due(layouts: &[&Layout], roles: &RoleMap) -> RoleMap {
    let positions: BTreeSet<NodeId> =
        layouts.iter().flat_map(|layout| &layout.members).map(|member| member.token_id).collect();
    let holds = |node: NodeId| layouts.iter().any(|layout| layout.member(node).is_some());
    let mut best: BTreeMap<NodeId, (bool, Version, NodeId)> = BTreeMap::new();
    for (node, role) in roles.iter().filter(|(_, role)| role.state == RoleState::Active) {
        let claims = !holds(node);
        if !positions.contains(&role.token_id) || (claims && role.replaces.is_none()) {
            continue;
        }
        let rank = (claims, roles.version(node).unwrap_or_default(), node);
        best.entry(role.token_id).and_modify(|known| *known = (*known).min(rank)).or_insert(rank);
    }
    roles.only(best.into_values().map(|(_, _, node)| node))
}

/// The roles for the layout after `layout`: those of `due`, and live active nodes with their own position. A node with
/// the name of a member or of another joiner is included only if `is_second` holds, because until then it may replace
/// that one.
pub fn wanted(
    layout: &Layout,
    roles: &RoleMap,
    is_up: impl Fn(NodeId) -> bool,
    is_second: impl Fn(NodeId) -> bool,
) -> RoleMap {
    let mut wanted = due(&[layout], roles);
    let taken: BTreeSet<NodeId> = layout.members.iter().map(|member| member.token_id).collect();
    let joins = |(node, role): &(NodeId, &Role)| {
        role.state == RoleState::Active
            && layout.member(*node).is_none()
            && (role.token_id == *node || role.replaces.is_none())
            && !taken.contains(&role.token_id)
            && is_up(*node)
    };
    let mut joiners: Vec<(NodeId, &Role)> = roles.iter().filter(joins).collect();
    if !joiners.is_empty() {
        let shared = repeated(wanted.iter().chain(joiners.iter().copied()).map(|(_, role)| role.name.clone()));
        joiners.retain(|(node, role)| !shared.contains(&role.name) || is_second(*node));
    }
    for (node, role) in joiners {
        wanted.set(node, role.clone(), roles.version(node).unwrap_or_default());
    }
    wanted
}

/// The items that occur more than once.
fn repeated<T: Ord + Clone>(items: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| !seen.insert(item.clone())).collect()
}

/// The part of `wanted` that needs no commit with `layout = "manual"`: members that leave, are removed or are replaced.
/// New nodes wait, and members keep their weight and zone.
pub fn uncommitted(layout: &Layout, wanted: &RoleMap) -> RoleMap {
    let mut held = RoleMap::new();
    for (node, role) in wanted.iter() {
        let role = match layout.member(node) {
            Some(member) => Role { zone: member.zone.clone(), weight: member.weight, ..role.clone() },
            None if role.replaces.is_some() => role.clone(),
            None => continue,
        };
        held.set(node, role, wanted.version(node).unwrap_or_default());
    }
    held
}

/// The roles of a first layout: those of the live nodes, once there are `expect` of them.
pub fn first(roles: &RoleMap, is_live: impl Fn(NodeId) -> bool, expect: u16) -> Option<RoleMap> {
    let live = starters(roles, is_live);
    (live.len() >= usize::from(expect)).then(|| roles.only(live.into_iter()))
}

/// Live nodes with an active role: the members of a first layout. Two nodes with one name and address wait, because
/// one of them has died and is not yet found down.
pub fn starters(roles: &RoleMap, is_live: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let live = || roles.iter().filter(|(node, role)| role.state == RoleState::Active && is_live(*node));
    let restarted = repeated(live().map(|(_, role)| (&role.name, role.address)));
    live().filter(|(_, role)| !restarted.contains(&(&role.name, role.address))).map(|(node, _)| node).collect()
}

/// Since when each node has been down, and since when each joiner has shared its name with a live node.
#[derive(Debug, Default)]
pub struct Absences {
    /// The members that are down.
    since: BTreeMap<NodeId, Mono>,
    /// The other nodes that are down, and not removed.
    outside: BTreeMap<NodeId, Mono>,
    beside: BTreeMap<NodeId, Mono>,
}

impl Absences {
    /// Updates which members are down. Call it after every change.
    pub fn observe<'a>(
        &mut self,
        layouts: impl IntoIterator<Item = &'a Layout>,
        is_up: impl Fn(NodeId) -> bool,
        now: Mono,
    ) {
        let absent = layouts.into_iter().flat_map(|layout| &layout.members).map(|member| member.node);
        let absent: BTreeSet<NodeId> = absent.filter(|node| !is_up(*node)).collect();
        self.since.retain(|node, _| absent.contains(node));
        for node in absent {
            self.since.entry(node).or_insert(now);
        }
    }

    /// Looks for joiners that are down, or have the name of another live node; call it every second.
    pub fn observe_names(
        &mut self,
        layout: Option<&Layout>,
        roles: &RoleMap,
        is_up: impl Fn(NodeId) -> bool,
        now: Mono,
    ) {
        let live = |(node, role): &(NodeId, &Role)| role.state == RoleState::Active && is_up(*node);
        let is_member = |node: NodeId| layout.is_some_and(|layout| layout.member(node).is_some());
        let is_down = |(node, role): &(NodeId, &Role)| role.state != RoleState::Removed && !is_up(*node);
        let outside = roles.iter().filter(is_down).map(|(node, _)| node).filter(|node| !is_member(*node));
        self.outside = outside.map(|node| (node, self.outside.get(&node).copied().unwrap_or(now))).collect();
        let joiners: Vec<_> = roles.iter().filter(|(node, _)| !is_member(*node)).filter(live).collect();
        let taken: BTreeSet<&str> = if joiners.is_empty() {
            BTreeSet::new()
        } else {
            repeated(roles.iter().filter(live).map(|(_, role)| role.name.as_str()))
        };
        let beside = joiners.into_iter().filter(|(_, role)| taken.contains(role.name.as_str()));
        let beside: BTreeSet<NodeId> = beside.map(|(node, _)| node).collect();
        self.beside.retain(|node, _| beside.contains(node));
        for node in beside {
            self.beside.entry(node).or_insert(now);
        }
    }

    /// Whether a joiner has shared its name with a live node for `SECOND_AFTER`.
    pub fn is_second(&self, node: NodeId, now: Mono) -> bool {
        self.beside.get(&node).is_some_and(|since| now.since(*since) >= SECOND_AFTER)
    }

    /// All joiners for which `is_second` is true.
    pub fn seconds(&self, now: Mono) -> Vec<NodeId> {
        self.beside.keys().copied().filter(|node| self.is_second(*node, now)).collect()
    }

    /// How long `node` has been down, as far as this process knows; `None`: it is up.
    pub fn down_for(&self, node: NodeId, now: Mono) -> Option<Duration> {
        self.since.get(&node).or_else(|| self.outside.get(&node)).map(|since| now.since(*since))
    }

    fn lasted(&self, node: NodeId, now: Mono) -> bool {
        self.down_for(node, now) >= Some(REPLACE_AFTER)
    }
}

/// The member that a joiner called `name` at `address` may replace. It has the same name, and has been down for
/// `REPLACE_AFTER` or had the same address. Two processes cannot listen at one address, so that match is preferred.
pub fn replaceable(
    layout: &Layout,
    roles: &RoleMap,
    name: &str,
    address: SocketAddr,
    absences: &Absences,
    now: Mono,
) -> Option<NodeId> {
    let members = layout.members.iter().filter_map(|member| Some((member.node, roles.get(member.node)?)));
    let vacant = members.filter(|(node, role)| {
        role.name == name
            && role.state != RoleState::Removed
            && (role.address == address || absences.lasted(*node, now))
    });
    vacant.min_by_key(|(_, role)| role.address != address).map(|(node, _)| node)
}

/// The role of a joiner that replaces `node` in the role `old`. It inherits position, zone and weight, so that no
/// other data moves. It keeps its own name and address.
pub fn heir(node: NodeId, old: &Role, own: &Role) -> Role {
    Role {
        token_id: old.token_id,
        zone: old.zone.clone(),
        weight: old.weight,
        state: RoleState::Active,
        name: own.name.clone(),
        address: own.address,
        shards: own.shards,
        replaces: Some(node),
        drained: false,
        may_return: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::ActorId, value::Hlc};

    fn version(at: u64) -> Version {
        Version { hlc: Hlc(at), actor: ActorId(at) }
    }

    fn role(node: u128) -> Role {
        Role {
            token_id: NodeId(node),
            zone: "z".to_owned(),
            weight: 100,
            state: RoleState::Active,
            name: format!("n{node}"),
            address: SocketAddr::from(([10, 0, 0, 1], 7000 + u16::try_from(node).unwrap())),
            shards: 1,
            replaces: None,
            drained: false,
            may_return: false,
        }
    }

    fn map(nodes: impl IntoIterator<Item = u128>) -> RoleMap {
        let mut roles = RoleMap::new();
        for node in nodes {
            roles.set(NodeId(node), role(node), version(1));
        }
        roles
    }

    fn nodes(roles: &RoleMap) -> Vec<u128> {
        roles.iter().map(|(node, _)| node.0).collect()
    }

    fn claim(roles: &mut RoleMap, of: u128, by: u128, at: u64) {
        let old = roles.get(NodeId(of)).unwrap().clone();
        roles.set(NodeId(by), heir(NodeId(of), &old, &role(by)), version(at));
        roles.set(NodeId(of), Role { state: RoleState::Removed, ..old }, version(at));
    }

    #[test]
    fn a_joiner_is_wanted_once_it_is_up_unless_it_waits_for_a_place() {
        let layout = Layout::derive(1, 3, 64, &map([1, 2, 3])).unwrap();
        let mut roles = map([1, 2, 3, 4]);
        assert_eq!(nodes(&due(&[&layout], &roles)), [1, 2, 3], "a conflict lets nobody in");
        let (second, first) = (|_| true, |_| false);
        assert_eq!(nodes(&wanted(&layout, &roles, |_| true, first)), [1, 2, 3, 4]);
        assert_eq!(nodes(&wanted(&layout, &roles, |node| node != NodeId(4), first)), [1, 2, 3]);
        roles.set(NodeId(4), Role { name: "n3".to_owned(), ..role(4) }, version(2));
        assert_eq!(nodes(&wanted(&layout, &roles, |_| true, first)), [1, 2, 3]);
        assert_eq!(nodes(&wanted(&layout, &roles, |_| true, second)), [1, 2, 3, 4]);
        roles.set(NodeId(2), Role { state: RoleState::Leaving, ..role(2) }, version(2));
        assert_eq!(nodes(&wanted(&layout, &roles, |_| true, first)), [1, 3]);
        claim(&mut roles, 3, 8, 50);
        assert_eq!(
            nodes(&wanted(&layout, &roles, |_| true, first)),
            [1, 4, 8],
            "nobody of that name is left to wait for"
        );
    }

    #[test]
    fn of_two_claims_to_one_place_the_older_wins_whatever_the_order_and_a_held_place_is_kept() {
        let before = Layout::derive(1, 3, 64, &map([1, 2, 3])).unwrap();
        let (mut mine, mut theirs) = (map([1, 2, 3]), map([1, 2, 3]));
        claim(&mut mine, 3, 8, 50);
        claim(&mut theirs, 3, 9, 40);
        let (with_mine, with_theirs) = (mine.clone(), theirs.clone());
        mine.join(&with_theirs);
        theirs.join(&with_mine);
        assert_eq!(mine, theirs);
        assert_eq!(nodes(&due(&[&before], &mine)), [1, 2, 9]);
        let after = Layout::derive(2, 3, 64, &due(&[&before], &with_mine)).unwrap();
        assert_eq!(nodes(&due(&[&after], &mine)), [1, 2, 8], "8 has the place already");
    }

    #[test]
    fn where_two_first_layouts_meet_the_members_of_both_stay() {
        let (left, right) =
            (Layout::derive(1, 3, 64, &map([1, 2, 3])).unwrap(), Layout::derive(1, 3, 64, &map([1, 3, 4])).unwrap());
        assert_eq!(nodes(&due(&[&left, &right], &map([1, 2, 3, 4, 5]))), [1, 2, 3, 4]);
    }

    #[test]
    fn a_place_is_vacant_after_ten_seconds_or_at_once_for_the_same_address() {
        let roles = map([1, 2, 3]);
        let layout = Layout::derive(1, 3, 64, &roles).unwrap();
        let mut absences = Absences::default();
        let elsewhere = SocketAddr::from(([10, 0, 0, 9], 7000));
        let second = |second: u64| Mono(second * 1_000_000_000);
        absences.observe(Some(&layout), |node| node != NodeId(3), second(1));
        let vacant = |absences: &Absences, name, address, now| {
            replaceable(&layout, &roles, name, address, absences, second(now))
        };
        assert_eq!(vacant(&absences, "n3", elsewhere, 10), None);
        assert_eq!(vacant(&absences, "n3", elsewhere, 11), Some(NodeId(3)));
        assert_eq!(vacant(&absences, "n4", elsewhere, 11), None);
        assert_eq!(vacant(&absences, "n3", role(3).address, 1), Some(NodeId(3)));
        absences.observe(Some(&layout), |_| true, second(12));
        absences.observe(Some(&layout), |node| node != NodeId(3), second(13));
        assert_eq!(vacant(&absences, "n3", elsewhere, 14), None, "coming back starts the wait again");
    }

    #[test]
    fn a_joiner_is_a_second_of_its_name_once_the_member_has_lived_beside_it_for_long() {
        let mut roles = map([1, 2, 3, 4, 5]);
        let layout = Layout::derive(1, 3, 64, &map([1, 2, 3])).unwrap();
        roles.set(NodeId(4), Role { name: "n3".to_owned(), ..role(4) }, version(2));
        let mut absences = Absences::default();
        let second = |second: u64| Mono(second * 1_000_000_000);
        let mut look = |down: u128, at: u64| {
            absences.observe_names(Some(&layout), &roles, |node| node != NodeId(down), second(at));
            absences.seconds(second(at))
        };
        assert_eq!(look(0, 1), []);
        assert_eq!(look(0, 20), []);
        assert_eq!(look(0, 21), [NodeId(4)]);
        assert_eq!(look(3, 22), [], "the member is down: its place can be taken");
        assert_eq!(look(0, 23), [], "the wait starts again");
    }

    #[test]
    fn a_restarted_joiner_joins_without_its_earlier_process() {
        let layout = Layout::derive(1, 3, 64, &map([1, 2, 3])).unwrap();
        let mut roles = map([1, 2, 3, 4, 6]);
        roles.set(NodeId(5), Role { name: "n4".to_owned(), ..role(5) }, version(1));
        assert_eq!(nodes(&wanted(&layout, &roles, |_| true, |_| false)), [1, 2, 3, 6]);
        assert_eq!(nodes(&wanted(&layout, &roles, |node| node != NodeId(4), |_| false)), [1, 2, 3, 5, 6]);
        let (mut absences, later) = (Absences::default(), Mono(0) + SECOND_AFTER);
        absences.observe_names(Some(&layout), &roles, |_| true, Mono(0));
        let is_second = |node| absences.is_second(node, later);
        assert_eq!(nodes(&wanted(&layout, &roles, |_| true, is_second)), [1, 2, 3, 4, 5, 6], "both are alive");
    }

    #[test]
    fn a_restarted_founder_counts_once() {
        let mut roles = map([1, 2, 3]);
        roles.set(NodeId(4), Role { token_id: NodeId(4), ..role(3) }, version(1));
        assert_eq!(first(&roles, |_| true, 3), None);
        assert_eq!(nodes(&first(&roles, |node| node != NodeId(3), 3).unwrap()), [1, 2, 4]);
        roles.set(NodeId(4), Role { name: "n3".to_owned(), ..role(4) }, version(2));
        assert_eq!(nodes(&first(&roles, |_| true, 3).unwrap()), [1, 2, 3, 4], "two machines may share a name");
    }

    #[test]
    fn of_two_members_of_a_name_the_one_at_the_joiners_address_gives_its_place() {
        let mut roles = map([1, 2, 3]);
        roles.set(NodeId(2), Role { name: "n3".to_owned(), ..role(2) }, version(2));
        let layout = Layout::derive(1, 3, 64, &roles).unwrap();
        let mut absences = Absences::default();
        absences.observe(Some(&layout), |node| node == NodeId(1), Mono(0));
        let later = Mono(0) + REPLACE_AFTER;
        for (port, expected) in [(7002, 2), (7003, 3)] {
            let address = SocketAddr::from(([10, 0, 0, 1], port));
            assert_eq!(replaceable(&layout, &roles, "n3", address, &absences, later), Some(NodeId(expected)));
        }
    }
}
