//! Chooses the link for a key's request (`src/core/coordinator/README.md`, "Coordinators").
//!
//! The client derives the ring from the layout, as every node does, and asks the shard of an owner directly. It prefers
//! the embedded node, then owners in its zone, then the ring's order. So one coordinator sees all writes of a key and
//! rarely has to stamp a write again. Over all partitions, the first owners are spread evenly.
//!
//! An operation that depends on the current value goes to the first live owner in any zone, because that owner decides
//! it.
//!
//! Links that are down, silent or already tried come last. If no owner is left, another member forwards the request. A
//! routing table is immutable and is replaced as a whole; its links outlive it.

use crate::net::connection::Connection;
use meshwork_core::{
    id::{KeyHash, KeyHasher, NamespaceId, NodeId, PartitionId},
    ring::{LayoutName, Ring},
    transaction::step,
    wire::hello::{NodeLocation, Routing},
};
use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

/// The source of links. It creates each link once, and keeps it.
pub(crate) trait Links {
    /// The link to a shard's own address.
    fn remote(&self, address: SocketAddr) -> Arc<Connection>;
    /// The link to a shard of the node in this process.
    fn local(&self, shard: u16) -> Arc<Connection>;
}

/// A snapshot of the ring, and of the links to its members.
pub(crate) struct RoutingTable {
    pub(crate) routing: Routing,
    hasher: KeyHasher,
    ring: Arc<Ring>,
    /// Parallel to `ring.members()`.
    members: Box<[Member]>,
    /// The index of the embedded node in `members`.
    here: Option<u16>,
    /// The least `Member::distance` of all.
    nearest: u8,
}

struct Member {
    location: Option<NodeLocation>,
    shards: u16,
    near: bool,
    local: bool,
    links: Box<[OnceLock<Arc<Connection>>]>,
}

/// Which of a key's owners is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The first live owner, in any zone.
    First,
    /// The nearest owner. The ring's order breaks ties.
    Nearest,
    /// The nearest owner. Ties rotate with this number.
    Turn(usize),
}

/// Members that a call has tried, so that its next attempt goes elsewhere.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tried {
    members: [u16; 4],
    count: u8,
}

impl Tried {
    fn contains(&self, member: u16) -> bool {
        self.members[..usize::from(self.count)].contains(&member)
    }

    pub(crate) fn add(&mut self, member: u16) {
        let at = usize::from(self.count) % self.members.len();
        self.members[at] = member;
        self.count = (self.count + 1).min(4);
    }

    /// Forgets the last member, because its request was not sent.
    pub(crate) fn take_back(&mut self) {
        self.count = self.count.saturating_sub(1);
    }
}

impl RoutingTable {
    /// The table of `routing`, taking over the ring of `before` when the layout is the same.
    pub(crate) fn new(
        routing: Routing,
        before: Option<&Self>,
        zone: Option<&str>,
        local: Option<(NodeId, u16)>,
    ) -> Self {
        let name = routing.layout.name();
        let ring = match before {
            Some(before) if before.name() == name => before.ring.clone(),
            Some(_) | None => Arc::new(Ring::derive(&routing.layout)),
        };
        // A client inside a node is in that node's zone, unless it names another.
        let zone = zone.or_else(|| Some(routing.members.get(&local?.0)?.zone.as_str()));
        let member = |node: &NodeId| {
            let location = routing.members.get(node).cloned();
            let here = local.filter(|(here, _)| here == node);
            let shards = here
                .map_or_else(|| location.as_ref().map_or(1, |location| location.shards.max(1)), |(_, shards)| shards);
            Member {
                near: zone.is_some() && location.as_ref().map(|location| location.zone.as_str()) == zone,
                location,
                shards,
                local: here.is_some(),
                links: (0..shards).map(|_| OnceLock::new()).collect(),
            }
        };
        let members: Box<[Member]> = ring.members().iter().map(member).collect();
        let nearest = members.iter().map(Member::distance).min().unwrap_or(0);
        let here = local.and_then(|(node, _)| ring.index_of(node));
        Self { hasher: routing.key_hasher(), ring, members, here, nearest, routing }
    }

    /// The layout it follows.
    pub(crate) fn name(&self) -> LayoutName {
        self.ring.name()
    }

    /// The hash of a key. Returns `None` for a mesh of one remote shard, where routing needs no hash.
    pub(crate) fn hash(&self, namespace: NamespaceId, key: &[u8]) -> Option<KeyHash> {
        if let [Member { shards: 1, local: false, .. }] = &self.members[..] {
            return None;
        }
        Some(self.hasher.hash(namespace, key))
    }

    /// The embedded node's shard for a key, and its link, if that node owns the key.
    #[inline]
    pub(crate) fn here(&self, hash: KeyHash, links: &dyn Links) -> Option<(u16, &Arc<Connection>)> {
        let (member, partition) = self.owner_here(hash)?;
        Some((member.shard_of(partition), member.link(partition, links)?))
    }

    /// The link to the embedded node's shard for a key, if that node is a member.
    pub(crate) fn relay(&self, hash: KeyHash, links: &dyn Links) -> Option<&Arc<Connection>> {
        self.members.get(usize::from(self.here?))?.link(hash.partition(self.ring.partitions()), links)
    }

    /// The node in this process and a key's partition, if that node owns the key.
    #[inline]
    fn owner_here(&self, hash: KeyHash) -> Option<(&Member, PartitionId)> {
        let (index, partition) = (self.here?, hash.partition(self.ring.partitions()));
        let member = self.members.get(usize::from(index))?;
        self.ring.is_among_first(partition, u8::MAX, index).then_some((member, partition))
    }

    /// Whether the embedded node is among the first `copies` owners of a key.
    pub(crate) fn has_copy_here(&self, namespace: NamespaceId, key: &[u8], copies: u8) -> bool {
        let partition = self.hasher.hash(namespace, key).partition(self.ring.partitions());
        self.here.is_some_and(|index| self.ring.is_among_first(partition, copies, index))
    }

    /// Whether the embedded node is the first owner of a key.
    pub(crate) fn is_first_here(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        let owners = self.ring.owners(self.hasher.hash(namespace, key).partition(self.ring.partitions()));
        owners.first().copied() == self.here
    }

    /// See `Host::part_of`.
    pub(crate) fn part_of(&self, namespace: NamespaceId, key: &[u8], copies: u8) -> u64 {
        let partition = self.hasher.hash(namespace, key).partition(self.ring.partitions());
        let owners = self.ring.owners(partition).iter().take(copies.into());
        step::part_of(partition, owners.map(|owner| (*owner, self.members[usize::from(*owner)].shards)))
    }

    /// How many owners each partition has.
    pub(crate) fn width(&self) -> usize {
        self.ring.width()
    }

    /// The index of the embedded node among the members.
    pub(crate) fn own_member_index(&self) -> Option<u16> {
        self.here
    }

    /// The embedded node's shard for a key, and the key's hash, if that node owns the key.
    #[inline]
    pub(crate) fn locate_here(&self, namespace: NamespaceId, key: &[u8]) -> Option<(u16, KeyHash)> {
        let hash = self.hash(namespace, key)?;
        let (member, partition) = self.owner_here(hash)?;
        Some((member.shard_of(partition), hash))
    }

    /// The link for a key's next attempt, with the member behind it. `None` when no member can be addressed at all.
    pub(crate) fn choose(
        &self,
        hash: KeyHash,
        order: Order,
        tried: &Tried,
        links: &dyn Links,
    ) -> Option<(u16, Arc<Connection>)> {
        let partition = hash.partition(self.ring.partitions());
        let owners = self.ring.owners(partition);
        let begin = if let Order::Turn(turn) = order { turn % owners.len().max(1) } else { 0 };
        let in_turn = owners[begin..].iter().chain(&owners[..begin]);
        let best = self.best(in_turn.copied(), partition, order == Order::First, tried, links);
        match best {
            Some((score, member, link)) if score < UNFIT => Some((member, link)),
            owner @ (Some(_) | None) => {
                // Starting at the partition's number spreads the load of a lost owner over the other members.
                let count = self.members.len();
                let others = (0..count)
                    .map(|step| (usize::from(partition.0) + step) % count)
                    .map(|index| u16::try_from(index).expect("a layout has at most 4,096 members"))
                    .filter(|index| !owners.contains(index))
                    .take(8);
                let other = self.best(others, partition, false, tried, links);
                let (_, member, link) = match (owner, other) {
                    (Some(owner), Some(other)) => {
                        if other.0 < owner.0 {
                            other
                        } else {
                            owner
                        }
                    }
                    (owner, other) => owner.or(other)?,
                };
                Some((member, link))
            }
        }
    }

    /// The links to two owners of a key that are up, each with its member's number. A node in this process comes first,
    /// and then owners in the client's zone. `turn` says with which of them to begin.
    pub(crate) fn voters(&self, hash: KeyHash, turn: usize, links: &dyn Links) -> Option<[(u16, Arc<Connection>); 2]> {
        let partition = hash.partition(self.ring.partitions());
        let owners = self.ring.owners(partition);
        let begin = if turn == 0 { 0 } else { turn % owners.len().max(1) };
        // The two nearest owners so far, with their distances. The earlier owner wins a tie.
        let mut chosen: [Option<(u8, u16, &Arc<Connection>)>; 2] = [None; 2];
        for index in owners[begin..].iter().chain(&owners[..begin]) {
            let member = &self.members[usize::from(*index)];
            let distance = member.distance();
            let is_nearer = |slot: &Option<(u8, _, _)>| slot.is_none_or(|(other, ..)| distance < other);
            if is_nearer(&chosen[1])
                && member.is_up()
                && let Some(link) = member.link(partition, links).filter(|link| !link.avoided())
            {
                let found = Some((distance, *index, link));
                chosen = if is_nearer(&chosen[0]) { [found, chosen[0]] } else { [chosen[0], found] };
                if chosen[1].is_some_and(|(distance, ..)| distance == self.nearest) {
                    break;
                }
            }
        }
        let [(_, first, one), (_, second, other)] = [chosen[0]?, chosen[1]?];
        Some([(first, one.clone()), (second, other.clone())])
    }

    #[inline]
    fn best(
        &self,
        candidates: impl Iterator<Item = u16>,
        partition: PartitionId,
        in_order: bool,
        tried: &Tried,
        links: &dyn Links,
    ) -> Option<(u8, u16, Arc<Connection>)> {
        let mut best: Option<(u8, u16, &Arc<Connection>)> = None;
        for index in candidates {
            let member = &self.members[usize::from(index)];
            let Some(link) = member.link(partition, links) else { continue };
            let score = if tried.contains(index) { UNFIT * 2 } else { 0 }
                + if link.avoided() { UNFIT } else { 0 }
                + if member.is_up() { 0 } else { 4 }
                + if in_order { 0 } else { member.distance() };
            if best.is_none_or(|(least, ..)| score < least) {
                best = Some((score, index, link));
            }
            // No later candidate can have a lower score.
            if score == if in_order { 0 } else { self.nearest } {
                break;
            }
        }
        best.map(|(score, index, link)| (score, index, link.clone()))
    }

    /// The links to the owners of the partition of `position`. Silent owners come last. Silent and dead ones are left
    /// out if the others are enough for a majority.
    pub(crate) fn owners(&self, position: KeyHash, links: &dyn Links) -> Vec<Arc<Connection>> {
        let partition = position.partition(self.ring.partitions());
        let members = self.ring.owners(partition).iter().map(|index| &self.members[usize::from(*index)]);
        let all: Vec<_> = members.map(|member| (member.is_up(), member.link(partition, links))).collect();
        let those = |silent: bool, down: bool| -> Vec<_> {
            let wanted = all.iter().filter(|(is_up, _)| *is_up || down).filter_map(|(_, link)| *link);
            wanted.filter(|link| silent || !link.avoided()).cloned().collect()
        };
        // A node is silent for seconds before its peers mark it down.
        let enough = |owners: &Vec<_>| !owners.is_empty() && owners.len() / 2 == all.len() / 2;
        let chosen = Some(those(false, false)).filter(enough).or_else(|| Some(those(true, false)).filter(enough));
        let mut owners = chosen.unwrap_or_else(|| those(true, true));
        owners.sort_by_key(|link| link.avoided());
        owners
    }

    /// The first hash of the next partition, or `None` after the last partition.
    pub(crate) fn after(&self, position: KeyHash) -> Option<KeyHash> {
        position.last_beside(self.ring.partitions()).0.checked_add(1).map(KeyHash)
    }

    /// Number of members.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// The links to all shards of all members that can be addressed.
    pub(crate) fn links<'a>(&'a self, links: &'a dyn Links) -> impl Iterator<Item = &'a Arc<Connection>> {
        self.members
            .iter()
            .flat_map(move |member| (0..member.shards).filter_map(move |shard| member.link(PartitionId(shard), links)))
    }
}

/// From this score on a link is not expected to answer.
const UNFIT: u8 = 16;

impl Member {
    /// Whether it is not known to be down.
    #[inline]
    fn is_up(&self) -> bool {
        self.local || self.location.as_ref().is_none_or(|location| location.up)
    }

    /// 0 in this process, 1 in the client's zone, 2 elsewhere.
    #[inline]
    fn distance(&self) -> u8 {
        if self.local { 0 } else { 2 - u8::from(self.near) }
    }

    #[inline]
    fn shard_of(&self, partition: PartitionId) -> u16 {
        if self.shards == 1 { 0 } else { partition.0 % self.shards }
    }

    #[inline]
    fn link(&self, partition: PartitionId, links: &dyn Links) -> Option<&Arc<Connection>> {
        let shard = self.shard_of(partition);
        self.links[usize::from(shard)].get().or_else(|| self.first_link(shard, links))
    }

    #[cold]
    fn first_link(&self, shard: u16, links: &dyn Links) -> Option<&Arc<Connection>> {
        let slot = &self.links[usize::from(shard)];
        if self.local {
            return Some(slot.get_or_init(|| links.local(shard)));
        }
        let mut address = self.location.as_ref()?.address;
        address.set_port(address.port().checked_add(shard)?);
        Some(slot.get_or_init(|| links.remote(address)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh_clock::MeshClock;
    use meshwork_core::{
        id::ClusterId,
        ring::{Layout, LayoutMember},
    };

    struct Unlinked;

    impl Links for Unlinked {
        fn remote(&self, address: SocketAddr) -> Arc<Connection> {
            Arc::new(Connection::new(address, Arc::new(MeshClock::new())))
        }

        fn local(&self, shard: u16) -> Arc<Connection> {
            self.remote(([127, 0, 0, 1], shard).into())
        }
    }

    fn routing_of(owners: Vec<LayoutMember>, members: std::collections::BTreeMap<NodeId, NodeLocation>) -> Routing {
        let layout = Layout { epoch: 1, n: 3, partitions: 64, members: owners };
        Routing {
            cluster: ClusterId(7),
            has_slots: false,
            layout,
            members,
            leased: Vec::new(),
            exact: Vec::new(),
            wall: None,
        }
    }

    #[test]
    fn a_listing_asks_no_owner_that_is_down_while_a_majority_is_up() {
        for (down, asked) in [(0, 3), (1, 2), (2, 3)] {
            let nodes = || (1..=3u8).map(|number| NodeId(number.into()));
            let member = |node| LayoutMember { node, token_id: node, zone: "z".to_owned(), weight: 100 };
            let location = |node: NodeId| {
                let address = ([127, 0, 0, 1], 7000 + node.0 as u16).into();
                (node, NodeLocation { address, shards: 1, zone: "z".to_owned(), up: node > NodeId(down) })
            };
            let routing = routing_of(nodes().map(member).collect(), nodes().map(location).collect());
            let table = RoutingTable::new(routing, None, None, None);
            assert_eq!(table.owners(KeyHash(0), &Unlinked).len(), asked, "{down} of 3 are down");
        }
    }

    #[test]
    fn owners_of_a_hot_key_are_asked_in_turn() {
        let nodes = || (1..=3u8).map(|number| NodeId(number.into()));
        let member = |node| LayoutMember { node, token_id: node, zone: "z".to_owned(), weight: 100 };
        let location = |node: NodeId| {
            let address = ([127, 0, 0, 1], 7000 + node.0 as u16).into();
            (node, NodeLocation { address, shards: 1, zone: "z".to_owned(), up: node != NodeId(1) })
        };
        let routing = routing_of(nodes().map(member).collect(), nodes().map(location).collect());
        let table = RoutingTable::new(routing, None, None, None);
        let asked = |turn| table.choose(KeyHash(0), Order::Turn(turn), &Tried::default(), &Unlinked).unwrap().0;
        let asked: std::collections::BTreeSet<u16> = (0..3).map(asked).collect();
        assert_eq!(asked, [1, 2].into(), "the first member is down");
    }

    #[test]
    fn a_near_owner_is_asked_first_but_for_what_one_node_decides() {
        let nodes = || (1..=3u8).map(|number| (NodeId(number.into()), format!("zone-{number}")));
        let member = |(node, zone)| LayoutMember { node, token_id: node, zone, weight: 100 };
        let location = |(node, zone): (NodeId, String)| {
            let address = ([127, 0, 0, 1], 7000 + node.0 as u16).into();
            (node, NodeLocation { address, shards: 1, zone, up: true })
        };
        let routing = routing_of(nodes().map(member).collect(), nodes().map(location).collect());
        let table = RoutingTable::new(routing, None, Some("zone-2"), None);
        let chosen = |hash, order| table.choose(hash, order, &Tried::default(), &Unlinked).unwrap().0;
        for key in 0..100u8 {
            let hash = table.hash(NamespaceId(1), &[key]).unwrap();
            let owners = table.ring.owners(hash.partition(table.ring.partitions()));
            assert_eq!((chosen(hash, Order::Nearest), chosen(hash, Order::First)), (1, owners[0]));
            assert_eq!(chosen(hash, Order::Turn(usize::from(key))), 1);
            let voters = |turn| table.voters(hash, turn, &Unlinked).unwrap().map(|(member, _)| member);
            for turn in 0..3 {
                let far = owners.iter().cycle().skip(turn).find(|owner| **owner != 1).unwrap();
                assert_eq!(voters(turn), [1, *far], "the near owner sends the value");
            }
        }
    }
}
