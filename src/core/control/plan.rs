//! Reports the progress of a layout change, and the data that the next one would move (ring/README.md, "Transitions").
//!
//! Roles are the desired state, and layouts the present one. Changes of roles that no layout has yet are *staged*. They
//! become the next layout after a few seconds, or by `plan commit` with `layout = "manual"`. This file only reads.

use super::next_layout;
use super::status::NodeFacts;
use crate::{
    id::{NodeId, PartitionId},
    ring::{Layout, Ring, Role, RoleMap, RoleState, Stage},
    stats::ShardStats,
    time::Mono,
    wire::{
        control::{Plan, Share},
        peer::ReplicaState,
    },
};
use std::collections::{BTreeMap, BTreeSet};

impl NodeFacts<'_> {
    /// A member that is neither up nor removed: no transition begins without it.
    pub fn missing_member(&self) -> Option<NodeId> {
        let roles = self.replicated.roles();
        let counts = |node: &NodeId| roles.get(*node).is_none_or(|role| role.state != RoleState::Removed);
        let mut members = self.replicated.layouts().members().into_iter().filter(counts);
        members.find(|node| !self.is_up(*node))
    }

    /// The reason why a change of layouts waits; empty: it needs only time.
    pub fn waits(&self) -> String {
        let (layouts, roles) = (self.replicated.layouts(), self.replicated.roles());
        let names =
            |nodes: Vec<NodeId>| nodes.into_iter().map(|node| self.name_of(node)).collect::<Vec<_>>().join(", ");
        if layouts.in_transition() {
            for (stage, what) in [
                (Stage::Acked, "to write by the new layout"),
                (Stage::Synced, "to have its partitions"),
                (Stage::Settled, "to read by the new layout"),
            ] {
                let behind = layouts.behind(stage, roles);
                if !behind.is_empty() {
                    return format!("waiting for {} {what}", names(behind));
                }
            }
            return String::new();
        }
        match self.missing_member() {
            Some(node) => format!(
                "waiting for {} to be up: start it, or run `meshwork node remove {node}` if it is lost",
                self.name_of(node)
            ),
            None => String::new(),
        }
    }

    /// Whether an operator has abandoned the data of `node` for the newest layout. Self-healing skips a member without
    /// that.
    pub fn is_abandoned(&self, node: NodeId) -> bool {
        let (layouts, absence) = (self.replicated.layouts(), self.replicated.healing().absence(node));
        let epoch = layouts.current().map_or(0, |layout| layout.epoch);
        layouts.skipped().contains(&node) && (absence.missed < epoch || absence.abandoned >= epoch)
    }

    /// During a transition, a member of the older layout that is removed and down.
    pub fn removed_source(&self) -> Option<NodeId> {
        let [older, _] = self.replicated.layouts().active() else { return None };
        older.members.iter().map(|member| member.node).find(|node| self.is_removed(*node) && !self.is_up(*node))
    }

    /// Members of the oldest active layout that a new node has replaced, or that self-healing has removed.
    pub fn replaced(&self) -> Vec<NodeId> {
        let roles = self.replicated.roles();
        let heirs = roles.iter().filter(|(_, role)| role.replaces.is_some() && role.state != RoleState::Removed);
        let positions: BTreeSet<NodeId> = heirs.map(|(_, role)| role.token_id).collect();
        let is_removed = |node| roles.get(node).is_some_and(|role| role.state == RoleState::Removed);
        let members = self.replicated.layouts().active().first().into_iter().flat_map(|layout| &layout.members);
        let is_dismissed = |node| roles.get(node).is_some_and(Role::is_dismissed);
        let members =
            members.filter(|it| positions.contains(&it.token_id) && is_removed(it.node) || is_dismissed(it.node));
        members.map(|it| it.node).collect()
    }

    /// Partitions that may have lost an acknowledged write, because removed nodes held too many of their copies. The
    /// transition waits for `layout skip-dead`, because no node can prove that nothing is missing.
    pub fn at_risk(&self) -> u32 {
        let (layouts, roles) = (self.replicated.layouts(), self.replicated.roles());
        let oldest = layouts.names().first();
        let Some(ring) = [self.ring, self.newest].into_iter().flatten().find(|ring| Some(&ring.name()) == oldest)
        else {
            return 0;
        };
        let is_gone = |index: &u16| {
            let node = ring.node(*index);
            let removed = roles.get(node).is_some_and(|role| role.state == RoleState::Removed);
            removed && !self.is_abandoned(node)
        };
        if !(0..ring.members().len()).any(|index| u16::try_from(index).is_ok_and(|index| is_gone(&index))) {
            return 0;
        }
        let quorums: BTreeSet<(usize, usize)> =
            self.replicated.namespaces().iter().map(|(_, it)| (usize::from(it.n), usize::from(it.w))).collect();
        let replaced = self.replaced();
        let risky = |partition: &u16| {
            let owners = ring.owners(PartitionId(*partition));
            quorums.iter().any(|(copies, write)| {
                let owners = &owners[..owners.len().min(*copies)];
                // A request may ask for fewer votes than W, though not for less than a majority.
                let acks = (*write).min(owners.len() / 2 + 1);
                // With one vote no write was promised to survive its node, so a replacement waits for no operator.
                let counts = |owner: &&u16| is_gone(owner) && (acks > 1 || !replaced.contains(&ring.node(**owner)));
                owners.iter().filter(counts).count() >= acks.max(1)
            })
        };
        u32::try_from((0..ring.partitions()).filter(risky).count()).expect("partitions are numbered by 16 bits")
    }

    /// Describes `at_risk`, with the command that ends the wait. `None`: no partition is at risk.
    fn risk(&self) -> Option<String> {
        let (count, all) = (self.at_risk(), self.ring.map_or(0, Ring::partitions));
        (count > 0).then(|| {
            format!(
                "{count} of {all} partitions may have lost acknowledged writes with the removed nodes, and the change of layouts \
                 waits: complete it without those writes with `meshwork layout skip-dead --accept-data-loss`"
            )
        })
    }

    /// `waits`, and what an operator of this node can do for it.
    fn waits_with(&self, stats: &ShardStats) -> String {
        let waits = self.waits();
        let (missing, _, _) = self.progress();
        let refused = stats.entries_without_room > 0 || stats.entries_too_large > 0;
        let was_member =
            self.replicated.layouts().active().first().is_some_and(|it| it.member(self.config.node).is_some());
        let resyncs = matches!(self.vote_state.state(), ReplicaState::Syncing | ReplicaState::SloppyOnly);
        if let Some(lost) = self.removed_source().filter(|lost| !self.is_abandoned(*lost))
            && was_member
            && resyncs
            && missing > 0
            && !refused
        {
            return format!(
                "{waits}; this node has restarted, and may need writes that only {} has: if this lasts, continue \
                 without them with `meshwork layout skip-dead --accept-data-loss`",
                self.name_of(lost)
            );
        }
        if !self.replicated.layouts().in_transition() || missing == 0 || !refused {
            return waits;
        }
        if stats.entries_too_large > 0 {
            return format!(
                "{waits}; values for this node are larger than a quarter of a shard's memory, and nothing is evicted in their namespace: \
                 raise its memory.limit, or give it fewer shards"
            );
        }
        if stats.memory_bytes > stats.memory_limit_bytes / 10 * 9 {
            return format!(
                "{waits}; this node has no room for {missing} partitions: raise its memory.limit, or add nodes"
            );
        }
        format!(
            "{waits}; a namespace that evicts nothing has reached its memory_max here: raise it with \
             `meshwork namespace set NAME --memory-max SIZE`"
        )
    }

    /// The roles of the next layout, with all staged changes.
    pub fn wanted(&self, now: Mono) -> RoleMap {
        let roles = self.replicated.roles();
        let Some(layout) = self.replicated.layout() else { return RoleMap::new() };
        next_layout::wanted(layout, roles, |node| self.is_up(node), |node| self.absences.is_second(node, now))
    }

    /// The layout that a commit would make now; `None`: nothing is staged.
    pub fn staged(&self, now: Mono) -> Option<Layout> {
        let layout = self.replicated.layout()?;
        let wanted = self.wanted(now);
        let next = Layout::derive(layout.epoch + 1, layout.n, layout.partitions, &wanted)?;
        (!layout.matches(&wanted)).then_some(next)
    }

    /// The state of the layout change, with the progress of this node's shards.
    pub fn plan(&self, stats: &ShardStats, now: Mono) -> Plan {
        let mut plan = self.outline(stats, now);
        if let Some(reason) = self.healing_waits {
            reason.clone_into(&mut plan.waits);
        }
        let layouts = self.replicated.layouts();
        let Some(layout) = layouts.current() else { return plan };
        let staged = self.staged(now);
        let (from, to) = match (layouts.active(), &staged) {
            ([older, newer, ..], _) => (older, newer),
            (_, Some(next)) => (layout, next),
            (_, None) => (layout, layout),
        };
        let (before, after) = (Ring::derive(from), Ring::derive(to));
        let of = |ring: &Ring| ring.shares().into_iter().collect::<BTreeMap<NodeId, u32>>();
        let (had, gets) = (of(&before), of(&after));
        let nodes: BTreeSet<NodeId> = had.keys().chain(gets.keys()).copied().collect();
        plan.shares = nodes
            .into_iter()
            .map(|node| {
                let member = to.member(node).or_else(|| from.member(node)).expect("it is in one of the rings");
                Share {
                    node,
                    name: self.name_of(node),
                    zone: member.zone.clone(),
                    weight: member.weight,
                    partitions: had.get(&node).copied().unwrap_or(0),
                    next: gets.get(&node).copied().unwrap_or(0),
                }
            })
            .collect();
        plan.moves = moves(&before, &after);
        let mine = had.get(&self.config.node).copied().unwrap_or(0);
        plan.move_bytes = stats.memory_bytes.checked_div(u64::from(mine)).map(|each| each * u64::from(plan.moves));
        plan.warnings = warnings(to, &plan.shares);
        plan
    }

    /// A plan without shares, which are costly to count.
    fn outline(&self, stats: &ShardStats, now: Mono) -> Plan {
        let (layouts, roles) = (self.replicated.layouts(), self.replicated.roles());
        let Some((layout, read)) = layouts.current().zip(layouts.read(roles)) else { return Plan::default() };
        let staged = self.staged(now);
        let (from, to) = match layouts.active() {
            [older, newer, ..] => (older, newer),
            _ => (layout, staged.as_ref().unwrap_or(layout)),
        };
        let without = |of: &Layout, other: &Layout| -> Vec<String> {
            of.members.iter().filter(|it| other.member(it.node).is_none()).map(|it| self.name_of(it.node)).collect()
        };
        let (missing, all, moved_bytes) = self.progress();
        Plan {
            active: layouts.names().to_vec(),
            read: layouts.names().iter().copied().find(|name| name.epoch == read.epoch),
            joins: without(to, from),
            leaves: without(from, to),
            waits: Some(self.waits_with(stats))
                .filter(|it| !it.is_empty())
                .into_iter()
                .chain(self.risk())
                .collect::<Vec<_>>()
                .join("; "),
            partitions_at_risk: self.at_risk(),
            missing: (missing, all),
            moved_bytes,
            staged: staged.as_ref().map(|next| next.epoch),
            ..Plan::default()
        }
    }

    /// One line on a change of layouts, empty when none is under way or due.
    pub(super) fn transition(&self, stats: &ShardStats, now: Mono) -> String {
        let plan = self.outline(stats, now);
        if plan.active.len() < 2 && plan.joins.is_empty() && plan.leaves.is_empty() {
            // A changed zone or weight moves partitions without any node joining or leaving.
            let begins = plan.staged.is_some() && !self.config.cluster.manual_layout;
            return match (begins, plan.waits.is_empty()) {
                (false, _) => String::new(),
                (true, true) => "a staged change is about to begin".to_owned(),
                (true, false) => format!("a staged change waits: {}", plan.waits),
            };
        }
        let mut parts = Vec::new();
        if let [older, newer] = plan.active[..] {
            parts.push(format!("from {older} to {newer}"));
        }
        parts.extend((!plan.joins.is_empty()).then(|| format!("joining: {}", plan.joins.join(", "))));
        parts.extend((!plan.leaves.is_empty()).then(|| format!("leaving: {}", plan.leaves.join(", "))));
        let (missing, all) = plan.missing;
        parts.extend((missing > 0).then(|| format!("{missing} of {all} partitions missing here")));
        parts.extend((!plan.waits.is_empty()).then_some(plan.waits));
        parts.join("; ")
    }
}

/// The number of copies that move to another node.
fn moves(before: &Ring, after: &Ring) -> u32 {
    let new = |partition| {
        let owners = after.owners(partition).iter();
        owners.filter(|owner| !before.is_owner(partition, after.node(**owner))).count()
    };
    let all = (0..after.partitions()).map(|partition| new(crate::id::PartitionId(partition))).sum::<usize>();
    u32::try_from(all).expect("16,384 partitions of 16 copies")
}

/// Warnings for the operator about the layout `next`.
fn warnings(next: &Layout, shares: &[Share]) -> Vec<String> {
    let mut warnings = Vec::new();
    let (n, members) = (usize::from(next.n), next.members.len());
    if members < n {
        warnings.push(format!("{members} members for {n} copies: each key has {members} copies until more join"));
    }
    let zones: BTreeSet<&str> = next.members.iter().map(|member| member.zone.as_str()).collect();
    if (2..n).contains(&zones.len()) {
        warnings.push(format!("{} zones for {n} copies: some zone holds two copies of a key", zones.len()));
    }
    let idle = shares.iter().filter(|share| next.member(share.node).is_some() && share.next == 0);
    let idle: Vec<&str> = idle.map(|share| share.name.as_str()).collect();
    if !idle.is_empty() {
        warnings.push(format!("{} would hold nothing: there are more members than copies to deal", idle.join(", ")));
    }
    warnings
}
