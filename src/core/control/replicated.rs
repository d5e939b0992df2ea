//! The state that the control plane replicates: roles, layouts with their acks, namespaces, life stamps.
//!
//! Features and the state of self-healing each have a digest of their own. Older nodes do not know them, and must get
//! equal digests for the rest. Every later part needs its own digest for the same reason.
//!
//! The state is merged part by part, roles first. A conflict of two layouts is resolved from the merged roles
//! (`ring::transition`). Only the roles of `next_layout::due` count there, because a new node has a role long before it
//! has data. The digest is cached, since it is compared every second. A state with other cluster settings is rejected
//! as a whole.
//!
//! Removed nodes are forgotten, or each restart without a disk would add a role permanently. The state contains the
//! time of the newest forgotten removal (`Features::forgotten`), so nodes with equal states forget the same nodes. A
//! peer with an older time may still have roles of forgotten nodes. So a role that only this peer knows is kept only
//! for a member of an active layout. A live node that loses its role this way declares it again.

use super::next_layout;
use crate::{
    config::ClusterConfig,
    features::{Announcement, FeatureNames, Features},
    id::NodeId,
    limits::NAMESPACES_JOINED_MAX,
    namespace::{Known, NamespaceTable},
    region::RegionTable,
    ring::{Layout, LayoutHistory, RoleMap, RoleState, layout::EPOCH_MAX},
    value::Hlc,
    wire::{
        control::Meta,
        healing::{HealingState, NodeReport},
    },
};
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The hashes of a state, part by part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digests {
    /// The digest of roles, layouts, namespaces and life stamps.
    pub base: u64,
    /// The digest of the features. `None`: the node's version has no features.
    pub features: Option<u64>,
    /// The same for the state of self-healing.
    pub healing: Option<u64>,
}

impl Digests {
    /// Whether two nodes have the same state, in all parts that both know.
    pub fn agree(self, other: Self) -> bool {
        let agree = |here: Option<u64>, there| here.zip(there).is_none_or(|(here, there)| here == there);
        self.base == other.base && agree(self.features, other.features) && agree(self.healing, other.healing)
    }
}

/// The state, with its digests.
#[derive(Debug)]
pub struct Replicated {
    roles: RoleMap,
    layouts: LayoutHistory,
    namespaces: Arc<NamespaceTable>,
    regions: Arc<RegionTable>,
    n: u8,
    partitions: u16,
    lives: BTreeMap<NodeId, Hlc>,
    features: Features,
    healing: HealingState,
    digests: Digests,
}

impl Replicated {
    /// The initial state: no role, no layout, and the namespace `default`.
    pub fn new(cluster: &ClusterConfig) -> Self {
        let mut state = Self {
            roles: RoleMap::new(),
            layouts: LayoutHistory::new(),
            namespaces: Arc::new(NamespaceTable::with_default(cluster.n)),
            regions: Arc::default(),
            n: cluster.n,
            partitions: cluster.partitions,
            lives: BTreeMap::new(),
            features: Features::default(),
            healing: HealingState::default(),
            digests: Digests { base: 0, features: None, healing: None },
        };
        state.redigest();
        state
    }

    /// Declared roles.
    pub fn roles(&self) -> &RoleMap {
        &self.roles
    }

    /// Layouts and acks.
    pub fn layouts(&self) -> &LayoutHistory {
        &self.layouts
    }

    /// The newest layout.
    pub fn layout(&self) -> Option<&Layout> {
        self.layouts.current()
    }

    /// Namespaces; the same `Arc` as long as nothing in them changed.
    pub fn namespaces(&self) -> &Arc<NamespaceTable> {
        &self.namespaces
    }

    /// The linked regions; the same `Arc` as long as nothing in them changed.
    pub fn regions(&self) -> &Arc<RegionTable> {
        &self.regions
    }

    /// The announced features of all nodes, and the features that are on.
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// The absences of members, and the reports of nodes.
    pub fn healing(&self) -> &HealingState {
        &self.healing
    }

    /// The report of the newest known process of `node`.
    pub fn report(&self, node: NodeId) -> Option<&NodeReport> {
        let newest = self.features.announced(node)?.incarnation;
        self.healing.reports.get(&node).filter(|report| report.incarnation >= newest)
    }

    /// Applies `change` to the state of self-healing. Returns whether that has changed.
    pub fn update_healing(&mut self, change: impl FnOnce(&mut HealingState)) -> bool {
        let before = self.digests.healing;
        change(&mut self.healing);
        self.healing.retain(|node| self.roles.get(node).is_some());
        self.digests.healing = Some(self.healing.digest());
        self.digests.healing != before
    }

    /// Equal states have equal digests.
    pub fn digests(&self) -> Digests {
        self.digests
    }

    /// The state in its wire format.
    pub fn meta(&self) -> Meta {
        Meta {
            roles: self.roles.clone(),
            layouts: self.layouts.clone(),
            namespaces: (*self.namespaces).clone(),
            n: self.n,
            partitions: self.partitions,
            lives: self.lives.clone(),
            features: Some(self.features.clone()),
            regions: (*self.regions).clone(),
            healing: Some(self.healing.clone()),
        }
    }

    /// Notes the announcement of a process of `node`; returns whether it is new. Nodes without a role are ignored.
    pub fn announce(&mut self, node: NodeId, said: Announcement) -> bool {
        let news = self.roles.get(node).is_some() && self.features.announce(node, said);
        if news {
            self.redigest();
        }
        news
    }

    /// Turns features on permanently. Returns whether any of them was off.
    pub fn turn_on(&mut self, features: &FeatureNames) -> bool {
        let news = self.features.turn_on(features);
        if news {
            self.redigest();
        }
        news
    }

    /// The newest known life stamp of `node` (see `disk`).
    pub fn life(&self, node: NodeId) -> Option<Hlc> {
        self.lives.get(&node).copied()
    }

    /// Records a life stamp of `node`. Returns whether it is newer than the known one.
    pub fn live(&mut self, node: NodeId, life: Hlc) -> bool {
        let known = self.lives.entry(node).or_default();
        let news = life > *known;
        if news {
            *known = life;
            self.redigest();
        }
        news
    }

    /// Applies `change`, which returns whether it changed anything.
    pub fn update(&mut self, change: impl FnOnce(&mut RoleMap, &mut LayoutHistory) -> bool) -> bool {
        let changed = change(&mut self.roles, &mut self.layouts);
        if changed {
            // A layout that retired may have held a removed member.
            self.forget_removed();
            self.redigest();
        }
        changed
    }

    /// Applies `change` to the namespaces. It returns `Ok(true)` if it changed them.
    pub fn update_namespaces<E>(
        &mut self,
        change: impl FnOnce(&mut NamespaceTable) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let mut table = (*self.namespaces).clone();
        let changed = change(&mut table)?;
        if changed {
            self.namespaces = Arc::new(table);
            self.redigest();
        }
        Ok(changed)
    }

    /// Applies `change` to the regions. It returns `Ok(true)` if it changed them.
    pub fn update_regions<E>(&mut self, change: impl FnOnce(&mut RegionTable) -> Result<bool, E>) -> Result<bool, E> {
        let mut table = (*self.regions).clone();
        let changed = change(&mut table)?;
        if changed {
            self.regions = Arc::new(table);
            self.redigest();
        }
        Ok(changed)
    }

    /// Merges a peer's state. Returns whether anything changed.
    ///
    /// # Errors
    /// A message for the operator: a cluster setting differs, or the state is invalid. Nothing was changed.
    pub fn join(&mut self, theirs: &Meta) -> Result<bool, String> {
        self.agrees_with(theirs)?;
        let mut changed = self.join_roles(theirs);
        let layouts: Vec<&Layout> = self.layouts.current().into_iter().chain(theirs.layouts.current()).collect();
        let due = next_layout::due(&layouts, &self.roles);
        changed |= self.layouts.join(&theirs.layouts, &due);
        let mut namespaces = (*self.namespaces).clone();
        if namespaces.join(&theirs.namespaces) {
            self.namespaces = Arc::new(namespaces);
            changed = true;
        }
        changed |= self.update_regions(|regions| Ok::<_, String>(regions.join(&theirs.regions)))?;
        if let Some(features) = &theirs.features {
            changed |= self.features.forget(features.forgotten());
        }
        changed |= self.forget_removed();
        let roles = &self.roles;
        for (node, life) in &theirs.lives {
            // Keep nothing for nodes without a role, so that this map is bounded like the role map.
            if self.roles.get(*node).is_some() && self.lives.get(node) < Some(life) {
                self.lives.insert(*node, *life);
                changed = true;
            }
        }
        if let Some(features) = &theirs.features {
            changed |= self.features.join(features, |node| roles.get(node).is_some());
        }
        if let Some(healing) = theirs.healing.as_ref().filter(|healing| **healing != self.healing) {
            let before = self.healing.clone();
            self.healing.join(healing, |node| roles.get(node).is_some());
            changed |= self.healing != before;
        }
        if changed {
            self.redigest();
        }
        Ok(changed)
    }

    /// Merges a peer's roles, except roles that one side has forgotten.
    fn join_roles(&mut self, theirs: &Meta) -> bool {
        let forgotten = self.features.forgotten();
        // A node without features forgets nothing. It is new to this mesh, or no node of the mesh has features.
        let their_forgotten = theirs.features.as_ref().map_or(forgotten, Features::forgotten);
        let layouts = self.layouts.active().iter().chain(theirs.layouts.active());
        let members: BTreeSet<NodeId> = layouts.flat_map(|layout| &layout.members).map(|member| member.node).collect();
        match forgotten.cmp(&their_forgotten) {
            Ordering::Equal => self.roles.join(&theirs.roles),
            Ordering::Less => {
                let dropped =
                    self.roles.retain(|node, _, _| theirs.roles.get(node).is_some() || members.contains(&node));
                self.roles.join(&theirs.roles) || dropped
            }
            Ordering::Greater => {
                let mut known = theirs.roles.clone();
                known.retain(|node, _, _| self.roles.get(node).is_some() || members.contains(&node));
                self.roles.join(&known)
            }
        }
    }

    /// Forgets the nodes that were removed up to `until`. Returns whether the state changed.
    pub fn forget(&mut self, until: Hlc) -> bool {
        let news = self.features.forget(until);
        if news {
            self.forget_removed();
            self.redigest();
        }
        news
    }

    /// The newest removal up to `until` of a node that could be forgotten.
    pub fn forgettable(&self, until: Hlc) -> Option<Hlc> {
        let members = self.layouts.members();
        let roles = self.roles.iter().filter(|(_, role)| role.state == RoleState::Removed);
        let removed = roles.filter(|(node, _)| members.binary_search(node).is_err());
        removed
            .filter_map(|(node, _)| self.roles.version(node))
            .map(|version| version.hlc)
            .filter(|at| *at <= until)
            .max()
    }

    /// Drops the roles of forgotten nodes, and all other state of nodes without a role. Returns whether anything was
    /// dropped.
    fn forget_removed(&mut self) -> bool {
        let (until, members) = (self.features.forgotten(), self.layouts.members());
        let mut changed = self.roles.retain(|node, role, version| {
            role.state != RoleState::Removed || version.hlc > until || members.binary_search(&node).is_ok()
        });
        let (roles, before) = (&self.roles, self.lives.len());
        self.lives.retain(|node, _| roles.get(*node).is_some());
        changed |= self.lives.len() != before;
        changed |= self.healing.retain(|node| roles.get(node).is_some());
        changed | self.features.keep(|node| roles.get(node).is_some())
    }

    fn agrees_with(&self, theirs: &Meta) -> Result<(), String> {
        let layouts = theirs.layouts.active().iter().map(|layout| (layout.n, layout.partitions));
        if theirs.layouts.current().is_some_and(|layout| layout.epoch > EPOCH_MAX / 2) {
            return Err("its layout's epoch is beyond what any mesh reaches: it is refused".to_owned());
        }
        for (n, partitions) in layouts.chain([(theirs.n, theirs.partitions)]) {
            if n != self.n {
                return Err(differs("cluster.n", u16::from(self.n), u16::from(n)));
            }
            if partitions != self.partitions {
                return Err(differs("cluster.partitions", self.partitions, partitions));
            }
        }
        if theirs.namespaces.len() > NAMESPACES_JOINED_MAX {
            return Err(format!("it has {} namespaces, the most is {NAMESPACES_JOINED_MAX}", theirs.namespaces.len()));
        }
        for Known { id, namespace, .. } in theirs.namespaces.all() {
            if id != namespace.id() {
                return Err(format!("its namespace {:?} has the id of another name", namespace.name));
            }
            namespace.check(self.n).map_err(|error| format!("its namespace {:?}: {error}", namespace.name))?;
        }
        theirs.regions.check()
    }

    /// The digests of a peer's state.
    pub fn digests_of(meta: &Meta) -> Digests {
        let base = digest(&meta.roles, &meta.layouts, &meta.namespaces, &meta.lives, &meta.regions);
        let healing = meta.healing.as_ref().map(HealingState::digest);
        Digests { base, features: meta.features.as_ref().map(Features::digest), healing }
    }

    fn redigest(&mut self) {
        let base = digest(&self.roles, &self.layouts, &self.namespaces, &self.lives, &self.regions);
        self.digests = Digests { base, features: Some(self.features.digest()), healing: Some(self.healing.digest()) };
    }
}

fn digest(
    roles: &RoleMap,
    layouts: &LayoutHistory,
    namespaces: &NamespaceTable,
    lives: &BTreeMap<NodeId, Hlc>,
    regions: &RegionTable,
) -> u64 {
    let namespaces = rmp_serde::to_vec(namespaces).expect("a namespace has no type that MessagePack lacks");
    let mut hasher = blake3::Hasher::new();
    hasher.update(&roles.digest().to_be_bytes()).update(&layouts.digest().to_be_bytes()).update(&namespaces);
    for (node, life) in lives {
        hasher.update(&node.0.to_be_bytes()).update(&life.0.to_be_bytes());
    }
    if !regions.is_empty() {
        hasher.update(&rmp_serde::to_vec(regions).expect("a region has no type that MessagePack lacks"));
    }
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_be_bytes(first)
}

fn differs(key: &str, here: u16, there: u16) -> String {
    format!("{key} is {here} here and {there} there: it must be equal on all nodes of a cluster, change one side")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::NodeConfig,
        id::{ActorId, ClusterId, NodeId},
        limits::NAMESPACES_MAX,
        namespace::Namespace,
        value::{Hlc, Version},
    };
    use std::net::SocketAddr;

    fn cluster() -> ClusterConfig {
        NodeConfig::new(ClusterId(1), NodeId(1), SocketAddr::from(([127, 0, 0, 1], 7000))).cluster
    }

    #[test]
    fn settings_that_differ_are_named_and_nothing_is_taken_in() {
        let mut mine = Replicated::new(&cluster());
        let mut theirs = Replicated::new(&ClusterConfig { partitions: 64, ..cluster() });
        let version = Version { hlc: Hlc(1), actor: ActorId(1) };
        theirs.update_namespaces(|table| table.create(Namespace::new("x"), 3, version)).unwrap();
        let (before, error) = (mine.digests(), mine.join(&theirs.meta()).unwrap_err());
        assert!(error.starts_with("cluster.partitions is 1024 here and 64 there"), "{error}");
        assert_eq!(mine.digests(), before);
    }

    #[test]
    fn a_namespace_that_no_honest_node_made_is_refused() {
        let mut mine = Replicated::new(&cluster());
        let mut bad = Replicated::new(&cluster());
        let mut namespace = Namespace::new("x");
        namespace.n = 5;
        let version = Version { hlc: Hlc(1), actor: ActorId(1) };
        bad.update_namespaces(|table| table.create(namespace, 5, version)).unwrap();
        assert!(mine.join(&bad.meta()).unwrap_err().contains("cluster.n"));
    }

    #[test]
    fn two_nodes_may_each_create_the_last_namespace() {
        let mut a = Replicated::new(&cluster());
        let version = |at| Version { hlc: Hlc(at), actor: ActorId(at) };
        let create = |node: &mut Replicated, name: String| {
            node.update_namespaces(|table| table.create(Namespace::new(&name), 3, version(1)))
        };
        while a.namespaces().len() < NAMESPACES_MAX - 1 {
            let name = a.namespaces().len().to_string();
            create(&mut a, name).unwrap();
        }
        let mut b = Replicated::new(&cluster());
        b.join(&a.meta()).unwrap();
        create(&mut a, "last of a".to_owned()).unwrap();
        create(&mut b, "last of b".to_owned()).unwrap();
        assert_eq!((a.join(&b.meta()), b.join(&a.meta())), (Ok(true), Ok(true)));
        assert_eq!((a.namespaces().len(), a.digests()), (NAMESPACES_MAX + 1, b.digests()));
        create(&mut a, "one more".to_owned()).unwrap_err();
    }

    #[test]
    fn joined_states_have_one_digest_whatever_the_order() {
        let (mut a, mut b) = (Replicated::new(&cluster()), Replicated::new(&cluster()));
        let version = |at| Version { hlc: Hlc(at), actor: ActorId(at) };
        a.update_namespaces(|table| table.create(Namespace::new("x"), 3, version(1))).unwrap();
        b.update_namespaces(|table| table.create(Namespace::new("y"), 3, version(2))).unwrap();
        let (before_a, before_b) = (a.meta(), b.meta());
        assert_ne!(a.digests(), b.digests());
        assert_eq!((a.join(&before_b), b.join(&before_a)), (Ok(true), Ok(true)));
        assert_eq!((a.digests(), Replicated::digests_of(&a.meta())), (b.digests(), a.digests()));
        assert_eq!(a.join(&before_b), Ok(false));
    }
}
