//! Builds the answers to `status`, routing requests, and requests for the owners of a key.
//!
//! This file only reads. `NodeFacts` borrows the parts of `Node` that an answer needs. Scripts wait for the texts of
//! `state`, so a change of them needs a note in the changelog.

use super::mesh_time::ClockWatch;
use super::next_layout::{self, Absences};
use super::replicated::Replicated;
use super::vote_state::VoteState;
use crate::{
    config::{NEVER_BOOTSTRAP, NodeConfig, WhenCutOff},
    features::Feature,
    id::{KeyHasher, NamespaceId, NodeId},
    membership::{Health, Membership},
    namespace::Namespace,
    outbox::ShardReport,
    ring::{Ring, RoleState},
    stats::ShardStats,
    time::Mono,
    value::Hlc,
    view::Fence,
    wire::{
        control::{MemberStatus, NodeStatus, Owners},
        hello::{NodeHello, NodeLocation, Routing},
        peer::ReplicaState,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// The parts of a node's state from which answers are built.
pub struct NodeFacts<'a> {
    /// Settings.
    pub config: &'a NodeConfig,
    /// The nodes that answer.
    pub membership: &'a Membership,
    /// The last handshake of each peer.
    pub hellos: &'a BTreeMap<NodeId, NodeHello>,
    /// Roles, layouts, namespaces.
    pub replicated: &'a Replicated,
    /// Owners, in the layout that is read.
    pub ring: Option<&'a Ring>,
    /// Owners in the newest layout.
    pub newest: Option<&'a Ring>,
    /// The last report of each shard.
    pub reports: &'a BTreeMap<u16, ShardReport>,
    /// Whether this node's copies vote.
    pub vote_state: &'a VoteState,
    /// The absent members, and for how long.
    pub absences: &'a Absences,
    /// Mesh time, and the clock offsets of peers.
    pub clock_watch: &'a ClockWatch,
    /// The nodes that are passed over.
    pub slow_nodes: &'a super::slow_nodes::SlowNodes,
    /// Why the node does not coordinate.
    pub fence: Option<Fence>,
    /// Why the node cannot become a member, if the operator has to act.
    pub obstacle: Option<&'a str>,
    /// The peers whose state this node has refused.
    pub refused: &'a BTreeSet<NodeId>,
    /// Why it does not serve yet, though it has a layout.
    pub held_back: Option<&'a str>,
    /// Why a step of self-healing waits.
    pub healing_waits: Option<&'a str>,
    /// The values that this node could not hand back, and keeps for an operator.
    pub handback_refused: u64,
    /// The node could not store its partitions, and self-healing went on without it.
    pub has_stepped_back: bool,
}

impl NodeFacts<'_> {
    /// The address of shard 0 of `node`, and its shard count. Its running process takes precedence over its role.
    pub fn address_of(&self, node: NodeId) -> Option<(SocketAddr, u16)> {
        if node == self.config.node {
            return Some((self.config.address, self.config.shards));
        }
        let gossiped = self.membership.identity(node).map(|it| (it.incarnation, it.address, it.shards));
        let said = self.hellos.get(&node).map(|it| (it.incarnation, it.address, it.shards));
        let running = gossiped.into_iter().chain(said).max().map(|(_, address, shards)| (address, shards));
        running.or_else(|| self.replicated.roles().get(node).map(|role| (role.address, role.shards)))
    }

    /// The name of `node`, or its id if the name is unknown.
    pub fn name_of(&self, node: NodeId) -> String {
        let role = self.replicated.roles().get(node).map(|role| &role.name);
        role.or_else(|| self.hellos.get(&node).map(|hello| &hello.name)).cloned().unwrap_or_else(|| node.to_string())
    }

    /// Whether `node` is up. This node always is.
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.config.node || self.membership.is_up(node)
    }

    /// Whether requests may go to `node`. A member that has missed layouts would answer from copies that it takes for
    /// complete, until it has learned of them.
    pub fn may_be_asked(&self, node: NodeId) -> bool {
        let absence = self.replicated.healing().absence(node);
        node == self.config.node || self.is_up(node) && (!absence.is_open() || absence.seen >= absence.missed)
    }

    /// The members of the oldest active layout that are up, and all of them. Removed ones are left out.
    fn reached(&self) -> (usize, usize) {
        let members = self.replicated.layouts().active().first().into_iter().flat_map(|layout| &layout.members);
        let members = members.filter(|member| !self.is_removed(member.node));
        members.fold((0, 0), |(up, all), member| (up + usize::from(self.is_up(member.node)), all + 1))
    }

    /// Whether this node fences itself, because it reaches no majority.
    pub fn lacks_majority(&self) -> bool {
        self.config.healing.when_cut_off == WhenCutOff::Fence && {
            let (up, all) = self.reached();
            all > 0 && 2 * up <= all
        }
    }

    /// If too few members make this node unready: how many it reaches, and how many a write needs. W counts as at most
    /// a majority of N. Otherwise one failure could take all nodes out of service.
    fn lacks_quorum(&self) -> Option<(usize, usize)> {
        if self.config.healing.when_cut_off == WhenCutOff::Serve {
            return None;
        }
        let (up, all) = self.reached();
        let needs =
            self.replicated.namespaces().iter().map(|(_, it)| usize::from(it.w.min(it.n / 2 + 1))).max()?.min(all);
        (up < needs).then_some((up, needs))
    }

    /// The node's state in one line, for the operator.
    pub fn state(&self, now: Mono) -> String {
        let expect = self.config.cluster.bootstrap_expect;
        let obstacle = |text: String| match self.obstacle {
            Some(obstacle) => format!("{text}; {obstacle}"),
            None => text,
        };
        match (self.ring, self.fence) {
            (_, Some(fence @ (Fence::Superseded | Fence::Removed | Fence::Outdated))) => format!("fenced: {fence}"),
            (None, _) if expect == NEVER_BOOTSTRAP => {
                obstacle("waiting for a member of the mesh (bootstrap_expect = 0)".to_owned())
            }
            (None, _) => {
                let missing = usize::from(expect).saturating_sub(self.starters());
                obstacle(format!("waiting for {missing} more (bootstrap_expect = {expect})"))
            }
            (Some(_), Some(Fence::Resetting)) if self.handback_refused > 0 => format!(
                "waiting for an operator: the mesh went on without this node, and {} of its values may have been deleted since, \
                 but may be the only copies of acknowledged writes, or cannot be set aside: see its log",
                self.handback_refused
            ),
            (Some(_), Some(fence)) => format!("fenced: {fence}"),
            (Some(_), None) if let Some((up, needs)) = self.lacks_quorum() => {
                format!("cut off: this node reaches {up} of the {needs} members that a write needs, itself included")
            }
            (Some(_), None) if self.held_back.is_some() => {
                format!("starting: {}", self.held_back.unwrap_or_default())
            }
            (Some(_), None) => match self.vote_state.state() {
                ReplicaState::Ready | ReplicaState::SloppyOnly if !self.reads_here() => self.arriving(),
                ReplicaState::Ready | ReplicaState::SloppyOnly if self.is_drained(self.config.node) => format!(
                    "drained: keeps its copies and votes, clients use other nodes until `meshwork node undrain {}`",
                    self.config.name
                ),
                ReplicaState::Ready | ReplicaState::SloppyOnly => "ready".to_owned(),
                ReplicaState::Syncing => format!(
                    "syncing: takes writes and compares its copies with other owners before it votes; votes in sloppy requests in {} s at most",
                    self.vote_state.syncing_left(now).as_secs() + 1
                ),
                ReplicaState::Fallback => obstacle(self.joining()),
            },
        }
    }

    /// `state`, and what an operator of this node can do for it.
    fn state_with(&self, stats: &ShardStats, now: Mono) -> String {
        let state = self.state(now);
        match stats.partitions_short {
            0 => state,
            short => format!(
                "{state}; memory had no room for all entries of {short} partitions on disk, which vote in strict requests \
                 after other owners have filled them: set tier.size, or raise memory.limit or memory_max, and restart this node"
            ),
        }
    }

    /// Members that a first layout would have now.
    fn starters(&self) -> usize {
        next_layout::starters(self.replicated.roles(), |node| self.is_up(node)).len()
    }

    /// Whether this node is a member of the layout that is read.
    fn reads_here(&self) -> bool {
        let me = self.config.node;
        self.ring.is_some_and(|ring| ring.shares().iter().any(|(node, share)| *node == me && *share > 0))
    }

    /// The missing and the total partitions of this node in the newest layout, and the bytes received.
    pub(super) fn progress(&self) -> (u32, u32, u64) {
        self.reports.values().fold((0, 0, 0), |(missing, all, bytes), report| {
            (missing + report.missing, all + report.partitions, bytes + report.moved_bytes)
        })
    }

    fn arriving(&self) -> String {
        let (missing, all, bytes) = self.progress();
        if self
            .newest
            .is_some_and(|ring| ring.shares().iter().any(|(node, share)| *node == self.config.node && *share > 0))
        {
            format!("joining: has {} of {all} partitions ({bytes} bytes moved)", all.saturating_sub(missing))
        } else {
            self.joining()
        }
    }

    fn joining(&self) -> String {
        if self.has_stepped_back {
            return "left: its memory or its disk was too full for its partitions, so self-healing went on without it; \
                    raise its memory.limit or free its disk, and restart it"
                .to_owned();
        }
        let own = self.replicated.roles().get(self.config.node).map(|role| role.state);
        if self.replicated.roles().get(self.config.node).is_some_and(|role| role.may_return) {
            return "left: it owns no partitions, and joins again unless it is stopping".to_owned();
        }
        if own == Some(RoleState::Leaving) {
            return "left: it owns no partitions any more, so stop it once no client uses it; to let it join again, restart it with an empty data_dir".to_owned();
        }
        let waits = self.waits();
        let next = if self.config.cluster.manual_layout { "`meshwork plan commit`" } else { "the next layout" };
        let waits = if waits.is_empty() { format!("waiting for {next}") } else { waits };
        let name = &self.config.name;
        match self.namesake() {
            Some(node) if self.is_up(node) => format!(
                "joining: {waits}; a member called {name:?} is alive: this node takes its place if it goes down, and else joins \
                 as a member of its own after {} s",
                next_layout::SECOND_AFTER.as_secs()
            ),
            Some(node) if self.config.may_resume && self.replicated.life(node).is_none() => {
                format!("joining: it continues as the member called {name:?} once that has been down for 5 s")
            }
            Some(_) if self.config.cluster.replace_by_name => {
                format!("joining: it takes the place of the member called {name:?} once that has been down for 10 s")
            }
            _ => format!("joining: {waits}"),
        }
    }

    /// A member of this node's name.
    fn namesake(&self) -> Option<NodeId> {
        let members = self.replicated.layout().into_iter().flat_map(|layout| &layout.members).map(|member| member.node);
        let mut active = members.filter_map(|node| Some((node, self.replicated.roles().get(node)?)));
        active.find(|(_, role)| role.state == RoleState::Active && role.name == self.config.name).map(|(node, _)| node)
    }

    /// Whether an operator sends clients to other nodes.
    fn is_drained(&self, node: NodeId) -> bool {
        self.replicated.roles().get(node).is_some_and(|role| role.drained)
    }

    /// Whether this node should be sent clients: it is a member that votes, may stamp, does not wait for its disk, and
    /// is not drained.
    pub fn is_ready(&self) -> bool {
        let serves = self.fence.is_none() && self.held_back.is_none() && !self.is_drained(self.config.node);
        self.ring.is_some() && serves && self.vote_state.serves() && self.reads_here() && self.lacks_quorum().is_none()
    }

    /// Everything, for `status`.
    pub fn status(&self, stats: ShardStats, incarnation: Hlc, now: Mono) -> NodeStatus {
        let layouts = self.replicated.layouts();
        NodeStatus {
            schema_version: 1,
            node: self.config.node,
            name: self.config.name.clone(),
            cluster: self.config.cluster.name.clone(),
            state: self.state_with(&stats, now),
            ready: self.is_ready(),
            layout: layouts.current_name(),
            layout_agreed: layouts.is_agreed(self.replicated.roles()),
            transition: [self.transition(&stats, now).as_str(), self.healing_waits.unwrap_or_default()]
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<&str>>()
                .join("; "),
            partitions_at_risk: self.at_risk(),
            members: self.members(incarnation, now),
            fenced: self.fence.map(|fence| fence.to_string()),
            stats: ShardStats {
                passed_over: self.slow_nodes.impairment().is_some().into(),
                peers_cut_off: self.slow_nodes.cut_off(now).count() as u64,
                peers_complaining: self.slow_nodes.complaints() as u64,
                cut_off: (self.fence == Some(Fence::NoMajority) || self.lacks_quorum().is_some()).into(),
                healing_waits: self.healing_waits.is_some().into(),
                remove_after_seconds: self.config.healing.remove_after.map_or(0, |delay| delay.as_secs()),
                handback_refused: self.handback_refused,
                ..stats
            },
            disk: None,
            certificate_expires: None,
            upgrade: self.upgrade(),
            durations: Default::default(),
            hints_for: Vec::new(),
            namespaces: Vec::new(),
            round_trips: Vec::new(),
            regions: Vec::new(),
        }
    }

    fn members(&self, incarnation: Hlc, now: Mono) -> Vec<MemberStatus> {
        let roles = self.replicated.roles();
        let shares: BTreeMap<NodeId, u32> =
            self.ring.map(|ring| ring.shares().into_iter().collect()).unwrap_or_default();
        let known: BTreeSet<NodeId> = roles.iter().map(|(node, _)| node).chain(self.membership.known()).collect();
        // A refused node cannot join, so flushes and rollouts must not wait for it.
        let is_stranger = |node: NodeId| self.refused.contains(&node) && roles.get(node).is_none();
        let known = known.into_iter().filter(|node| !self.is_past(*node) && !is_stranger(*node));
        let status = |node: NodeId| {
            let (address, shards) = self.address_of(node)?;
            let role = roles.get(node);
            let hello = self.hellos.get(&node);
            let zone = role.map(|role| &role.zone).or(hello.map(|hello| &hello.zone)).cloned().unwrap_or_default();
            let mine = node == self.config.node;
            let gossiped = self.membership.identity(node).map(|identity| identity.incarnation);
            Some(MemberStatus {
                node,
                name: self.name_of(node),
                zone,
                weight: role.map_or(0, |role| role.weight),
                address,
                shards,
                role: self.role_word(node).to_owned(),
                health: self.health_word(node).to_owned(),
                replica: if mine { replica_word(self.vote_state.state()).to_owned() } else { String::new() },
                partitions: shares.get(&node).copied().unwrap_or(0),
                clock_offset_ms: self.clock_watch.offset(node),
                incarnation: if mine { incarnation } else { gossiped.unwrap_or_default() },
                drained: self.is_drained(node),
                version: self.announced(node).map(|said| said.build().version.to_owned()).unwrap_or_default(),
                clock_wrong_by_ms: self.clock_watch.wrong_by((!mine).then_some(node), now),
            })
        };
        known.filter_map(status).collect()
    }

    /// Whether `node` was removed.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.replicated.roles().get(node).is_some_and(|role| role.state == RoleState::Removed)
    }

    /// Whether `node` is no part of the mesh any more: removed or without a role, in no active layout, and down.
    pub fn is_past(&self, node: NodeId) -> bool {
        let role = self.replicated.roles().get(node);
        role.is_none_or(|role| role.state == RoleState::Removed)
            && !self.is_up(node)
            && !self.replicated.layouts().has_member(node)
    }

    fn role_word(&self, node: NodeId) -> &'static str {
        let layouts = self.replicated.layouts();
        let in_layout = layouts.read(self.replicated.roles()).is_some_and(|layout| layout.member(node).is_some());
        match self.replicated.roles().get(node).map(|role| role.state) {
            Some(RoleState::Removed) => "removed",
            Some(RoleState::Leaving) => "leaving",
            Some(RoleState::Active) | None if in_layout => "member",
            Some(RoleState::Active) | None => "joining",
        }
    }

    fn health_word(&self, node: NodeId) -> &'static str {
        if node == self.config.node {
            return "alive";
        }
        match self.membership.health(node) {
            Some(Health::Alive) => "alive",
            Some(Health::Suspect) => "suspect",
            Some(Health::Down) | None => "down",
        }
    }

    /// The layout and the members' addresses, by which a client routes.
    pub fn routing(&self) -> Option<Routing> {
        let layout = self.replicated.layouts().read(self.replicated.roles())?;
        let place = |member: &crate::ring::LayoutMember| {
            let (address, shards) = self.address_of(member.node)?;
            let up = self.may_be_asked(member.node)
                && !self.is_drained(member.node)
                && !self.slow_nodes.is_passed_over(member.node);
            Some((member.node, NodeLocation { address, shards, zone: member.zone.clone(), up }))
        };
        let namespaces = |holds: &dyn Fn(&Namespace) -> bool| {
            self.replicated.namespaces().iter().filter(|(_, it)| holds(it)).map(|(id, _)| id).collect()
        };
        let has_commit =
            layout.members.len() > 1 && layout.members.iter().all(|it| self.features_of(it.node).has(Feature::Commit));
        Some(Routing {
            cluster: self.config.plain_cluster,
            has_slots: self.config.cluster.id.slot_partitions().is_some(),
            layout: layout.clone(),
            members: layout.members.iter().filter_map(place).collect(),
            leased: namespaces(&Namespace::has_leased_reads),
            exact: namespaces(&|it| has_commit && it.n > 1 && it.is_exact()),
            wall: None,
        })
    }

    /// The owners of `key`.
    ///
    /// # Errors
    /// A message for the operator: there is no layout, or no such namespace.
    pub fn owners(&self, hasher: &KeyHasher, namespace: &str, key: &[u8]) -> Result<Owners, String> {
        let ring = self.ring.ok_or("there is no layout yet: see the state of `status`")?;
        let id = NamespaceId::of(namespace);
        let known = self.replicated.namespaces().get(id).filter(|known| known.name == namespace);
        let known =
            known.ok_or_else(|| format!("there is no namespace {namespace:?}: create it, or check the name"))?;
        let hash = hasher.hash(id, key);
        let partition = hash.partition(ring.partitions());
        let name = |index: u16| self.name_of(ring.node(index));
        let owners = ring.owners(partition);
        // A namespace with fewer copies uses the first owners. The owners behind them are its first fallbacks.
        let copies = owners.len().min(usize::from(known.n));
        Ok(Owners {
            hash: format!("{:016x}", hash.0),
            partition: partition.0,
            layout: ring.name(),
            owners: owners[..copies].iter().copied().map(name).collect(),
            fallbacks: owners[copies..].iter().copied().chain(ring.fallbacks(partition)).map(name).collect(),
        })
    }
}

fn replica_word(state: ReplicaState) -> &'static str {
    match state {
        ReplicaState::Ready => "ready",
        ReplicaState::Syncing | ReplicaState::SloppyOnly => "warming",
        ReplicaState::Fallback => "",
    }
}
