//! The state that the control plane replicates: roles, layouts with their acks, namespaces, mesh settings, life
//! stamps.
//!
//! - `items`: the state as a set of hashed items, and the changes that a peer lacks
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

mod items;

use super::next_layout;
use crate::{
    config::ClusterConfig,
    features::{Announcement, FeatureNames, Features},
    id::NodeId,
    limits::NAMESPACES_JOINED_MAX,
    mesh_settings::MeshSettings,
    namespace::{Known, NamespaceTable},
    region::RegionTable,
    ring::{Layout, LayoutHistory, PackedStages, RoleMap, RoleState, digest_of, layout::EPOCH_MAX},
    time::Wall,
    value::Hlc,
    wire::{
        control::Meta,
        healing::{FirstFinalize, HealingState, NodeReport},
    },
};
use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

/// Equal states have equal digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// The sum of the items' hashes.
    pub items: u64,
    /// The hash of the members' stages.
    pub stages: u64,
}

/// The state, with its digests.
#[derive(Debug)]
pub struct Replicated {
    roles: RoleMap,
    layouts: LayoutHistory,
    namespaces: Arc<NamespaceTable>,
    regions: Arc<RegionTable>,
    settings: Arc<MeshSettings>,
    /// The digest of `settings`, and its `next_end`. Both take a pass over all revocations.
    settings_summary: (u64, Option<Wall>),
    n: u8,
    partitions: u16,
    lives: BTreeMap<NodeId, Hlc>,
    features: Features,
    healing: HealingState,
    /// The hash of each item.
    hashes: Arc<[u64]>,
    stages: PackedStages,
    digest: Digest,
}

impl Replicated {
    /// The initial state: no role, no layout, and the namespace `default`.
    pub fn new(cluster: &ClusterConfig) -> Self {
        let mut state = Self {
            roles: RoleMap::new(),
            layouts: LayoutHistory::new(),
            namespaces: Arc::new(NamespaceTable::with_default(cluster.n)),
            regions: Arc::default(),
            settings: Arc::default(),
            settings_summary: (0, None),
            n: cluster.n,
            partitions: cluster.partitions,
            lives: BTreeMap::new(),
            features: Features::default(),
            healing: HealingState::default(),
            hashes: Arc::default(),
            stages: LayoutHistory::new().packed_stages(),
            digest: Digest::default(),
        };
        state.reindex();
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

    /// The mesh settings; the same `Arc` as long as nothing in them changed.
    pub fn settings(&self) -> &Arc<MeshSettings> {
        &self.settings
    }

    /// When the next overlap of tokens ends.
    pub fn next_token_end(&self) -> Option<Wall> {
        self.settings_summary.1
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
        change(&mut self.healing);
        self.healing.retain(|node| self.roles.get(node).is_some());
        self.reindex()
    }

    /// Equal states have equal digests.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The state in the format of the disk.
    pub fn meta(&self) -> Meta {
        Meta {
            roles: self.roles.clone(),
            layouts: self.layouts.clone(),
            namespaces: (*self.namespaces).clone(),
            n: self.n,
            partitions: self.partitions,
            lives: self.lives.clone(),
            features: self.features.clone(),
            regions: (*self.regions).clone(),
            healing: self.healing.clone(),
            settings: (*self.settings).clone(),
        }
    }

    /// Notes the announcement of a process of `node`; returns whether it is new. Nodes without a role are ignored.
    pub fn announce(&mut self, node: NodeId, said: Announcement) -> bool {
        let news = self.roles.get(node).is_some() && self.features.announce(node, said);
        if news {
            self.reindex();
        }
        news
    }

    /// Turns features on permanently. Returns whether any of them was off.
    pub fn turn_on(&mut self, features: &FeatureNames) -> bool {
        let news = self.features.turn_on(features);
        if news {
            self.reindex();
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
            self.reindex();
        }
        news
    }

    /// Applies `change`, which returns whether it changed anything.
    pub fn update(&mut self, change: impl FnOnce(&mut RoleMap, &mut LayoutHistory) -> bool) -> bool {
        let changed = change(&mut self.roles, &mut self.layouts);
        if changed {
            // A layout that retired may have held a removed member.
            if self.forget_removed() {
                self.drop_items_without_role();
            }
            self.reindex();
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
            self.reindex();
        }
        Ok(changed)
    }

    /// Applies `change` to the regions. It returns `Ok(true)` if it changed them.
    pub fn update_regions<E>(&mut self, change: impl FnOnce(&mut RegionTable) -> Result<bool, E>) -> Result<bool, E> {
        let mut table = (*self.regions).clone();
        let changed = change(&mut table)?;
        if changed {
            self.regions = Arc::new(table);
            self.reindex();
        }
        Ok(changed)
    }

    /// Applies `change` to the mesh settings. Returns whether they have changed.
    pub fn update_settings<E>(&mut self, change: impl FnOnce(&mut MeshSettings) -> Result<(), E>) -> Result<bool, E> {
        let mut settings = (*self.settings).clone();
        change(&mut settings)?;
        self.set_settings(settings);
        Ok(self.reindex())
    }

    fn set_settings(&mut self, mut settings: MeshSettings) {
        settings.retain_nodes(|node| self.roles.get(node).is_some());
        if settings != *self.settings {
            self.settings_summary = (digest_of(&settings), settings.next_end());
            self.settings = Arc::new(settings);
        }
    }

    /// Merges a peer's state. Returns whether anything changed.
    ///
    /// # Errors
    /// A message for the operator: a cluster setting differs, or the state is invalid. Nothing was changed.
    pub fn join(&mut self, theirs: &Meta) -> Result<bool, String> {
        self.join_parts(theirs, &theirs.layouts, |node| theirs.roles.get(node).is_some())
    }

    /// Merges `layouts` and the other parts of `theirs`, which may lack items that this state has. `has_role` tells
    /// whether the peer knows a role of a node that is in no active layout.
    fn join_parts(
        &mut self,
        theirs: &Meta,
        layouts: &LayoutHistory,
        has_role: impl Fn(NodeId) -> bool,
    ) -> Result<bool, String> {
        self.agrees_with(theirs, layouts)?;
        let (before, forgotten) = (self.digest, self.features.forgotten());
        let was_founded = self.layouts.current().is_some();
        let mut may_forget = self.join_roles(theirs, layouts, has_role);
        let newest: Vec<&Layout> = self.layouts.current().into_iter().chain(layouts.current()).collect();
        let is_conflict = matches!(newest[..], [own, other] if own.epoch == other.epoch && own != other);
        let due = if is_conflict { next_layout::due(&newest, &self.roles) } else { RoleMap::new() };
        may_forget |= self.layouts.join(layouts, &due);
        let mut namespaces = (*self.namespaces).clone();
        if namespaces.join(&theirs.namespaces) {
            self.namespaces = Arc::new(namespaces);
        }
        let mut regions = (*self.regions).clone();
        if regions.join(&theirs.regions) {
            self.regions = Arc::new(regions);
        }
        may_forget |= self.features.forget(theirs.features.forgotten());
        if may_forget && (self.forget_removed() || self.features.forgotten() > forgotten) {
            self.drop_items_without_role();
        }
        // Keep nothing for nodes without a role, so that these maps are bounded like the role map.
        let has_role = |node| self.roles.get(node).is_some();
        for (node, life) in theirs.lives.iter().filter(|(node, _)| has_role(**node)) {
            let known = self.lives.entry(*node).or_default();
            *known = (*known).max(*life);
        }
        self.features.join(&theirs.features, has_role);
        let is_older = was_founded && self.healing.first_finalize == FirstFinalize::NotDue
            || layouts.current().is_some() && theirs.healing.first_finalize == FirstFinalize::NotDue;
        self.healing.join(&theirs.healing, has_role);
        // A node that has missed an older mesh has founded another. That must not end the time for a rollback.
        if is_older && self.healing.first_finalize == FirstFinalize::Due {
            self.healing.first_finalize = FirstFinalize::Done;
        }
        if !theirs.settings.is_empty() {
            let mut settings = (*self.settings).clone();
            // The defaults travel with the first layout. So a node that has missed this mesh has founded another.
            if was_founded && !settings.has_defaults() && theirs.settings.has_defaults() {
                settings.void_founding();
            }
            settings.join(&theirs.settings);
            self.set_settings(settings);
        }
        self.reindex();
        Ok(self.digest != before)
    }

    /// Merges a peer's roles, except roles that one side has forgotten.
    fn join_roles(&mut self, theirs: &Meta, layouts: &LayoutHistory, has_role: impl Fn(NodeId) -> bool) -> bool {
        let forgotten = self.features.forgotten();
        let their_forgotten = theirs.features.forgotten();
        let is_member = |node| self.layouts.has_member(node) || layouts.has_member(node);
        match forgotten.cmp(&their_forgotten) {
            Ordering::Equal => self.roles.join(&theirs.roles),
            Ordering::Less => {
                let dropped = self.roles.retain(|node, _, _| has_role(node) || is_member(node));
                self.roles.join(&theirs.roles) || dropped
            }
            Ordering::Greater => {
                let mut known = theirs.roles.clone();
                known.retain(|node, _, _| self.roles.get(node).is_some() || is_member(node));
                self.roles.join(&known)
            }
        }
    }

    /// Forgets the nodes that were removed up to `until`. Returns whether the state changed.
    pub fn forget(&mut self, until: Hlc) -> bool {
        let news = self.features.forget(until);
        if news {
            self.forget_removed();
            self.drop_items_without_role();
            self.reindex();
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

    /// Drops the roles of forgotten nodes. Returns whether there were any.
    fn forget_removed(&mut self) -> bool {
        let (until, layouts) = (self.features.forgotten(), &self.layouts);
        self.roles.retain(|node, role, version| {
            role.state != RoleState::Removed || version.hlc > until || layouts.has_member(node)
        })
    }

    fn drop_items_without_role(&mut self) {
        let has_role = |node| self.roles.get(node).is_some();
        self.lives.retain(|node, _| has_role(*node));
        self.healing.retain(has_role);
        self.features.keep(has_role);
        self.set_settings((*self.settings).clone());
    }

    fn agrees_with(&self, theirs: &Meta, history: &LayoutHistory) -> Result<(), String> {
        let layouts = history.active().iter().map(|layout| (layout.n, layout.partitions));
        if history.current().is_some_and(|layout| layout.epoch > EPOCH_MAX / 2) {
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

    /// Call it after each change. Returns whether an item has changed.
    fn reindex(&mut self) -> bool {
        let before = self.digest.items;
        self.hashes = self.item_hashes();
        self.digest.items = self.hashes.iter().fold(0, |sum, hash| sum.wrapping_add(*hash));
        self.repack_stages();
        self.digest.items != before
    }

    fn repack_stages(&mut self) {
        self.stages = self.layouts.packed_stages();
        self.digest.stages = self.stages.digest();
    }
}

fn differs(key: &str, here: u16, there: u16) -> String {
    format!("{key} is {here} here and {there} there: it must be equal on all nodes, so change it on the new node")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::NodeConfig,
        id::{ActorId, ClusterId, NodeId},
        limits::NAMESPACES_MAX,
        mesh_settings::MeshDefaults,
        namespace::Namespace,
        ring::Role,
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
        let (before, error) = (mine.digest(), mine.join(&theirs.meta()).unwrap_err());
        assert!(error.starts_with("cluster.partitions is 1024 here and 64 there"), "{error}");
        assert_eq!(mine.digest(), before);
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
    fn a_mesh_keeps_its_defaults_when_it_meets_a_stray_founder() {
        let role = Role {
            token_id: NodeId(1),
            zone: "a".to_owned(),
            weight: 100,
            state: RoleState::Active,
            name: "old".to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], 7000)),
            shards: 1,
            replaces: None,
            drained: false,
            may_return: false,
        };
        let (mut old, mut stray, mut new) =
            (Replicated::new(&cluster()), Replicated::new(&cluster()), Replicated::new(&cluster()));
        old.update(|roles, layouts| {
            roles.set(NodeId(1), role, Version { hlc: Hlc(1), actor: ActorId(1) });
            layouts.propose(Layout::derive(1, 3, 1024, roles).unwrap())
        });
        let founded = MeshSettings::founded(MeshDefaults::fitting(1 << 30), false, Some("db0".to_owned()));
        stray.set_settings(founded);
        new.join(&stray.meta()).unwrap();
        assert_eq!((new.settings().default_value_max(), new.settings().database(0)), (8 << 20, Some("db0")));
        old.join(&stray.meta()).unwrap();
        stray.join(&old.meta()).unwrap();
        assert_eq!((stray.settings().default_value_max(), stray.settings().database(0)), (1 << 20, None));
        assert_eq!((old.settings().has_defaults(), old.digest()), (false, stray.digest()));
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
        assert_eq!((a.namespaces().len(), a.digest()), (NAMESPACES_MAX + 1, b.digest()));
        create(&mut a, "one more".to_owned()).unwrap_err();
    }

    #[test]
    fn joined_states_have_one_digest_whatever_the_order() {
        let (mut a, mut b) = (Replicated::new(&cluster()), Replicated::new(&cluster()));
        let version = |at| Version { hlc: Hlc(at), actor: ActorId(at) };
        a.update_namespaces(|table| table.create(Namespace::new("x"), 3, version(1))).unwrap();
        b.update_namespaces(|table| table.create(Namespace::new("y"), 3, version(2))).unwrap();
        let (before_a, before_b) = (a.meta(), b.meta());
        assert_ne!(a.digest(), b.digest());
        assert_eq!((a.join(&before_b), b.join(&before_a)), (Ok(true), Ok(true)));
        assert_eq!(a.digest(), b.digest());
        assert_eq!(a.join(&before_b), Ok(false));
    }
}
