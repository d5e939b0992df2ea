//! Reconciliation: after every input, runs all steps that follow from the current state.
//!
//! The order of the steps is fixed, because each one feeds the next. The node's own role is in the map before layouts
//! are derived from roles. A position is claimed before a layout passes it on, and a layout is acked before it is sent.
//! The view is published last. Reconciling twice changes nothing, so an input need not list its changes.

use super::{Node, roles::own_role};
use crate::control::disk::DataFacts;
use crate::control::mesh_time::{PeerPresence, VOTERS_MAX};
use crate::control::{next_layout, state_sync::dissemination};
use crate::id::NodeId;
use crate::outbox::{NodeEvent, NodeOutbox, ShardReport};
use crate::ring::{Layout, LayoutName, Ring, Role, RoleMap, RoleState, Stage};
use crate::time::{Mono, Now};
use crate::value::{Hlc, Version};
use crate::view::{Fence, View};
use crate::wire::healing::FirstFinalize;
use crate::wire::peer::ReplicaState;
use std::{sync::Arc, time::Duration};

/// A role change other than a replacement waits this long, to be batched with others.
const BATCH_ROLES_FOR: Duration = Duration::from_secs(5);
/// A join waits at most this long for a suspicion to end, because one can last.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(20);
/// A node with `bootstrap_expect = 1` waits this long for its seeds before it bootstraps.
const BOOTSTRAP_AFTER: Duration = Duration::from_secs(3);

/// The facts on which a new layout depends. The check runs after every input, and is skipped while they are unchanged.
#[derive(Debug, PartialEq)]
pub(super) struct LayoutInputs {
    items: u64,
    is_agreed: bool,
    /// See `Membership::version`.
    membership: u64,
    /// The joiners with a duplicate name.
    seconds: Vec<NodeId>,
    is_batched: bool,
}

impl Node {
    pub(super) fn reconcile(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        if self.permanent_fence.is_none() {
            self.cover_waiting_digests(now.mono, out);
            self.observe_absences(now.mono);
            self.update_mesh_time(now, out);
            self.resume(now, out);
            self.declare_own_role();
            self.announce();
            self.bootstrap(now);
            self.turn_on_features(now.mono);
            self.replace_dead_member(now);
            self.adopt_layouts(now, out);
            self.follow_first_database();
            self.maintain_settings(now);
            self.record_certificate();
            self.disseminate(now.mono, out);
            self.persist(now, out);
        }
        if self.is_banned() && self.rejoin.handback().is_none() {
            self.fence_permanently(Fence::Removed, out);
        }
        if self.is_outdated() {
            self.fence_permanently(Fence::Outdated, out);
        }
        let fence = self.permanent_fence.or_else(|| self.clock_watch.fence());
        let fence = fence.or(self.rejoin.is_resetting().then_some(Fence::Resetting));
        let fence = fence.or_else(|| self.facts().lacks_majority().then_some(Fence::NoMajority));
        if fence != self.fence {
            self.fence = fence;
            out.event(NodeEvent::Fenced(fence));
        }
        self.observe_own_state(now.mono);
        self.publish(now, out);
    }

    fn observe_absences(&mut self, now: Mono) {
        let (me, membership) = (self.config.node, &self.membership);
        let inputs = (self.replicated.digest().items, membership.version());
        if self.absences_checked.replace(inputs) != Some(inputs) {
            let is_up = |node| node == me || membership.is_up(node);
            self.absences.observe(self.replicated.layouts().active(), is_up, now);
        }
    }

    pub(super) fn own_state(&self) -> Option<RoleState> {
        self.replicated.roles().get(self.config.node).map(|role| role.state)
    }

    /// Keeps this node's role in the map, and updates it from the configuration.
    fn declare_own_role(&mut self) {
        let (me, own) = (self.config.node, own_role(&self.config));
        let roles = self.replicated.roles();
        let (role, version) = match roles.get(me).zip(roles.version(me)) {
            // This version is below every stamp and below the first role of an earlier process, so a known role wins.
            None => {
                let age = (1 << 47) - self.incarnation.wall().0.min((1 << 47) - 1);
                (own, Version { hlc: Hlc(age), actor: self.config.actor })
            }
            Some((known, version)) if known.state == RoleState::Active => {
                let layout = self.replicated.layout();
                let member = self.replicated.layouts().has_member(me);
                let lost = layout.is_some_and(|layout| {
                    !member && known.replaces.is_some() && next_layout::due(&[layout], roles).get(me).is_none()
                });
                let mut role = if lost { own.clone() } else { known.clone() };
                (role.name, role.address, role.shards) = (own.name, own.address, own.shards);
                if !member && role.replaces.is_none() {
                    // A member keeps its zone and weight, because a change would move data.
                    (role.zone, role.weight) = (own.zone, own.weight);
                    if layout.is_some_and(|layout| layout.members.iter().any(|it| it.token_id == role.token_id)) {
                        // Another node has replaced this one, and has its position.
                        role.token_id = NodeId(me.0 ^ u128::from(version.hlc.next().0));
                    }
                }
                if role == *known {
                    return;
                }
                (role, Version { hlc: version.hlc.next(), actor: self.config.actor })
            }
            Some((known, version)) if known.may_return && self.may_join_again(known) => {
                let stays = Role { state: RoleState::Active, may_return: false, ..known.clone() };
                let role = if self.replicated.layouts().has_member(me) { stays } else { own };
                (role, Version { hlc: version.hlc.next(), actor: self.config.actor })
            }
            Some(_) => return,
        };
        self.unsent |= self.replicated.update(|roles, _| roles.set(me, role, version));
    }

    /// Whether this node may undo a leave or a removal that no operator has asked for. A removed node first waits until
    /// no layout has it, and resets its data.
    fn may_join_again(&self, role: &Role) -> bool {
        let (me, layouts) = (self.config.node, self.replicated.layouts());
        // The rings show whether this process has compared its data with the present layouts.
        let is_current = self.known() == layouts.names().first().copied().zip(layouts.current_name());
        let is_clear = is_current && self.rejoin.is_idle() && !self.replicated.healing().absence(me).is_open();
        let stays_outside = self.is_departing || self.healer.has_stepped_back();
        !stays_outside && is_clear && (role.state == RoleState::Leaving || !layouts.has_member(me))
    }

    fn update_mesh_time(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        let members = match self.replicated.layout() {
            Some(layout) => layout.members.len() + usize::from(layout.member(self.config.node).is_none()),
            // A node with seeds may find a mesh.
            None => usize::from(self.config.cluster.bootstrap_expect).max(1 + usize::from(!self.seeds.is_empty())),
        };
        let presence = PeerPresence { alone: self.membership.up().is_empty(), members };
        self.clock_watch.observe(&mut self.clock, presence, now);
        if self.clock_watch.is_urgent() {
            for peer in dissemination::some(self.peers(), VOTERS_MAX, &mut self.rng) {
                self.ping(peer, now, out);
            }
        }
        if let Some(bound) = self.clock_watch.bound_due(now) {
            out.store_clock(bound);
        }
    }

    /// Makes the first layout once enough live nodes are known.
    fn bootstrap(&mut self, now: Now) {
        let cluster = &self.config.cluster;
        let hasty =
            cluster.bootstrap_expect <= 1 && !self.seeds.is_empty() && now.mono.since(self.started) < BOOTSTRAP_AFTER;
        let known = self.replicated.roles().len().min(self.membership.up().len() + 1);
        let are_few = known < usize::from(cluster.bootstrap_expect);
        // An unreadable disk may belong to an existing mesh, so the node only joins and never bootstraps.
        if self.replicated.layout().is_some() || hasty || are_few || self.disk.is_unreadable() {
            return;
        }
        let is_live = |node| node == self.config.node || self.membership.is_up(node);
        if let Some(roles) = next_layout::first(self.replicated.roles(), is_live, cluster.bootstrap_expect) {
            let layout = Layout::derive(1, cluster.n, cluster.partitions, &roles);
            self.replicated.update_healing(|healing| {
                healing.founded_at = healing.founded_at.max(self.incarnation);
                healing.first_finalize = healing.first_finalize.max(FirstFinalize::Due);
            });
            self.found_settings();
            self.propose(layout);
        }
    }

    /// Replaces a dead member of the same name if it may, and then derives the next layout from the roles.
    fn replace_dead_member(&mut self, now: Now) {
        let Some(layout) = self.replicated.layout() else { return };
        let me = self.config.node;
        let (epoch, n, partitions) = (layout.epoch + 1, layout.n, layout.partitions);
        let roles = self.replicated.roles();
        let own = own_role(&self.config);
        let claims = self.config.cluster.replace_by_name
            && layout.member(me).is_none()
            && self.fence.is_none()
            && roles.get(me).is_some_and(|role| role.state == RoleState::Active && role.replaces.is_none())
            // If it reaches no member, all look dead.
            && layout.members.iter().any(|member| self.membership.is_up(member.node));
        let vacant = || next_layout::replaceable(layout, roles, &own.name, own.address, &self.absences, now.mono);
        if let Some(node) = claims.then(vacant).flatten() {
            let old = roles.get(node).expect("its role made it replaceable").clone();
            let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
            // The replacement of a leaving member leaves, too.
            let heir = Role { state: old.state, may_return: old.may_return, ..next_layout::heir(node, &old, &own) };
            let removed = Role { state: RoleState::Removed, may_return: false, ..old };
            self.unsent |= self.replicated.update(|roles, _| {
                let removed = roles.set(node, removed, version);
                roles.set(me, heir, version) || removed
            });
        }
        self.follow_roles(now, epoch, n, partitions);
    }

    /// Proposes a new layout if the roles have changed and a transition can complete.
    fn follow_roles(&mut self, now: Now, epoch: u64, n: u8, partitions: u16) {
        let inputs = LayoutInputs {
            items: self.replicated.digest().items,
            is_agreed: self.replicated.layouts().is_agreed(self.replicated.roles()),
            membership: self.membership.version(),
            seconds: self.absences.seconds(now.mono),
            is_batched: self.is_batched(now.mono),
        };
        if self.last_checked.as_ref() == Some(&inputs) {
            return;
        }
        self.last_checked = Some(inputs);
        let Some(layout) = self.replicated.layout() else { return };
        let (roles, layouts) = (self.replicated.roles(), self.replicated.layouts());
        let mut wanted = self.facts().wanted(now.mono);
        let is_stranded = self.may_strand_data();
        if self.config.cluster.manual_layout || is_stranded {
            wanted = next_layout::uncommitted(layout, &wanted);
        }
        if is_stranded {
            return self.propose(Layout::derive(epoch, n, partitions, &wanted));
        }
        if wanted.is_empty() || layout.matches(&wanted) {
            self.differs_since = None;
            return;
        }
        self.differs_since.get_or_insert(now.mono);
        let quiet = self.is_batched(now.mono)
            || wanted.iter().any(|(node, role)| layout.member(node).is_none() && role.replaces.is_some());
        if !quiet || layouts.in_transition() || !layouts.is_agreed(roles) {
            return;
        }
        let joins = wanted.iter().any(|(node, role)| layout.member(node).is_none() && role.replaces.is_none());
        if joins && self.may_need_spare(&wanted, now.mono) {
            // The inputs do not show the end of a suspicion.
            self.last_checked = None;
            return;
        }
        // While a member is down, only self-healing begins a transition.
        if self.facts().missing_member().is_none() {
            self.differs_since = None;
            self.propose(Layout::derive(epoch, n, partitions, &wanted));
        }
    }

    /// Whether all new owners of a partition may have been removed before they had it. The transition does not wait
    /// for them, so its end would drop the last copies. A layout without them takes its place.
    fn may_strand_data(&self) -> bool {
        let lost = self.replicated.layouts().removed_before_sync(self.replicated.roles());
        lost > 0 && self.replicated.namespaces().iter().any(|(_, namespace)| usize::from(namespace.n) <= lost)
    }

    /// Whether the staged changes of roles have waited long enough for more.
    pub(super) fn is_batched(&self, now: Mono) -> bool {
        self.differs_since.is_some_and(|since| now.since(since) >= BATCH_ROLES_FOR)
    }

    /// Whether a new node should wait, because a suspected member or joiner may yet need it as its replacement.
    fn may_need_spare(&self, wanted: &RoleMap, now: Mono) -> bool {
        let is_needed = |node: NodeId| self.replicated.layouts().has_member(node) || wanted.get(node).is_some();
        self.config.healing.replace_after.is_some()
            && self.differs_since.is_some_and(|since| now.since(since) < JOIN_WAIT_MAX)
            && self.membership.suspects().any(is_needed)
    }

    pub(super) fn propose(&mut self, layout: Option<Layout>) {
        // A layout fails its check only at the last epoch, which no real mesh reaches.
        if let Some(layout) = layout.filter(|layout| layout.check().is_ok()) {
            self.unsent |= self.replicated.update(|_, layouts| layouts.propose(layout));
        }
    }

    /// Derives the rings of the active layouts, and advances to the stage that the shards have reached.
    fn adopt_layouts(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        let me = self.config.node;
        let Some(newest) = self.replicated.layouts().current_name() else { return self.advance_rejoin(now, out) };
        let before = self.known();
        // This comes before any stage, because the shards' reports may describe data that is about to be dropped.
        self.notice_absence(before, now, out);
        self.advance_rejoin(now, out);
        loop {
            self.make_rings();
            let Some(stage) = self.reached() else { break };
            if self.own_state() == Some(RoleState::Removed)
                || self.rejoin.is_resetting()
                || !self.disk.may_advance(newest, stage)
                || !self.replicated.update(|_, layouts| layouts.advance(me, newest, stage))
            {
                break;
            }
            self.unsent = true;
            self.stage_reached = Some((newest, stage));
            if stage == Stage::Settled {
                self.settled = Some(newest);
            }
        }
        if self.replicated.update(|roles, layouts| layouts.retire(roles)) {
            self.unsent = true;
            self.notice_absence(self.known(), now, out);
            self.make_rings();
        }
        self.founded_at = self.replicated.healing().founded_at;
        let oldest = before.map(|(oldest, _)| oldest);
        if let Some(left) = oldest.filter(|left| self.known().is_some_and(|(oldest, _)| oldest > *left)) {
            out.event(NodeEvent::LayoutRetired { epoch: left.epoch });
        }
        let layouts = self.replicated.layouts();
        let member = layouts.has_member(me);
        let of = |layout: Option<&Layout>| layout.is_some_and(|layout| layout.member(me).is_some());
        let arrives = layouts.in_transition() && of(layouts.current()) && !of(layouts.active().first());
        if before.is_none_or(|(_, last)| last != newest) {
            let members = layouts.current().map_or(0, |layout| layout.members.len());
            out.event(NodeEvent::LayoutAdopted { epoch: newest.epoch, members });
        }
        let (roles, layouts) = (self.replicated.roles(), self.replicated.layouts());
        let replaces = roles.get(me).is_some_and(|role| role.replaces.is_some());
        let agreed = layouts.is_agreed(roles);
        self.vote_state.observe(member, arrives, replaces, agreed, now.mono);
    }

    /// The oldest and the newest layout that it has rings of.
    fn known(&self) -> Option<(LayoutName, LayoutName)> {
        let names = || self.rings().map(|ring| ring.name());
        names().min().zip(names().max())
    }

    pub(super) fn rings(&self) -> impl Iterator<Item = &Arc<Ring>> {
        self.ring.iter().chain(&self.other_layout)
    }

    /// The next stage of this node, if its conditions are met.
    fn reached(&self) -> Option<Stage> {
        let (roles, layouts) = (self.replicated.roles(), self.replicated.layouts());
        let newest = layouts.current_name()?;
        if !layouts.in_transition() {
            // No older layout is active: coordinators that use another one are refused.
            return layouts.stage(self.config.node).is_none().then_some(Stage::Acked);
        }
        let read = self.ring.as_ref().map(|ring| ring.name());
        let shards = |holds: &dyn Fn(&ShardReport) -> bool| {
            self.all_shards(|it| (it.newest, it.resets) == (newest, self.resets) && it.drained && holds(it))
        };
        match layouts.stage(self.config.node) {
            None => shards(&|_| true).then_some(Stage::Acked),
            Some(Stage::Acked) => {
                let may = layouts.all_at(Stage::Acked, roles);
                (may && shards(&|report| report.missing == 0)).then_some(Stage::Synced)
            }
            Some(Stage::Synced) => {
                let all = layouts.all_at(Stage::Synced, roles);
                // If an earlier process reached `Synced`, only its data on disk is left. The rest must be transferred
                // again first.
                let has = self.stage_reached >= Some((newest, Stage::Synced));
                let settles = |report: &ShardReport| {
                    Some(report.read) == read && read == Some(newest) && (has || report.missing == 0)
                };
                (all && shards(&settles)).then_some(Stage::Settled)
            }
            Some(Stage::Settled) => None,
        }
    }

    fn make_rings(&mut self) {
        let layouts = self.replicated.layouts();
        let Some(read) = layouts.read(self.replicated.roles()) else { return };
        let other = layouts.active().iter().find(|layout| layout.epoch != read.epoch);
        let name_of = |layout: &Layout| layouts.names().iter().copied().find(|name| name.epoch == layout.epoch);
        let (read_name, other_name) = (name_of(read), other.and_then(name_of));
        let known = |ring: &Option<Arc<Ring>>| ring.as_ref().map(|ring| ring.name());
        if (known(&self.ring), known(&self.other_layout)) == (read_name, other_name) {
            return;
        }
        if (known(&self.ring), known(&self.other_layout)) == (other_name, read_name) {
            std::mem::swap(&mut self.ring, &mut self.other_layout);
            return;
        }
        let nodes = layouts.members();
        let derive = |layout: &Layout| Arc::new(Ring::derive_among(layout, &nodes));
        let (ring, other_layout) = (derive(read), other.map(derive));
        (self.ring, self.other_layout) = (Some(ring), other_layout);
    }

    /// Stores the state that the node needs after a restart.
    fn persist(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        // Do not overwrite an unreadable state before joining a mesh. The next start would trust the old records.
        if !self.config.disk || self.disk.is_unreadable() && self.replicated.layout().is_none() {
            return;
        }
        let me = self.config.node;
        let alone =
            self.replicated.layout().is_some_and(|layout| layout.members.iter().all(|member| member.node == me));
        self.disk.observe(alone, now.mono);
        let data = DataFacts {
            complete: self.complete_layout(),
            settled: self.settled,
            reset_for: self.reset_for,
            reset: self.rejoin.pending_reset(),
            resets: self.resets,
        };
        let (replicated, clock) = (&self.replicated, &mut self.clock);
        let state = (replicated.digest(), data);
        let due = self.disk.due(me, state, || replicated.meta(), || clock.stamp(now), now.mono);
        if let Some((number, bytes)) = due {
            out.store_meta(number, &bytes);
        }
    }

    /// Whether all copies vote, and the disk has all that they received from other owners. Any writes that the disk
    /// lost before this process began are then restored.
    pub fn has_resynced(&self) -> bool {
        self.vote_state.state() == ReplicaState::Ready && self.all_synced
    }

    /// The layout under which all copies of this node have every write that they acknowledged, as far as the disk keeps
    /// writes. During a transition away from a lost member, that is the older layout: a restart could not resync.
    fn complete_layout(&self) -> Option<LayoutName> {
        let layouts = self.replicated.layouts();
        let is_behind = self.rejoin.is_resetting() || self.replicated.healing().absence(self.config.node).is_open();
        let is_steady = !layouts.in_transition() || self.facts().removed_source().is_some();
        let current = layouts.names().first().copied().filter(|_| is_steady && !is_behind);
        match self.vote_state.state() {
            ReplicaState::Ready => current.filter(|_| self.all_synced),
            // The node has not resynced since its start, so only the claim on its disk counts.
            ReplicaState::Syncing | ReplicaState::SloppyOnly => {
                current.filter(|current| self.resets == 0 && self.disk.complete_layout() == Some(*current))
            }
            ReplicaState::Fallback => None,
        }
    }

    fn publish(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        let me = self.config.node;
        let serves = self.clock_watch.time().is_some() && self.disk.may_serve() && !self.awaits_identity(now.mono);
        self.config.may_resume &= !serves || self.ring.is_none();
        let namespaces = self.disk.usable(self.replicated.namespaces());
        let (ring, other_layout) = if serves { (self.ring.clone(), self.other_layout.clone()) } else { (None, None) };
        // The driver looks up addresses when a view arrives. So a changed address publishes even an equal view.
        let have_members_changed = self.update_member_views(ring.as_ref());
        let layouts = self.replicated.layouts();
        let roles = self.replicated.roles();
        // An earlier process may have announced its stage and died before storing it. So this uses the merged state at
        // the moment when the shards start.
        let told = layouts.held_by(me).filter(|_| self.resets == 0);
        let held = if self.view.ring.is_some() { self.view.held } else { told };
        let view = View {
            me,
            ring,
            other_layout,
            moving: layouts.in_transition() && layouts.all_at(Stage::Acked, roles),
            complete: layouts.is_complete(roles),
            held,
            settled: self.settled,
            skipped: layouts.skipped().iter().copied().collect(),
            replaced: self.member_views.replaced().to_vec(),
            resets: self.resets,
            absence: self.absence_view(),
            life: self.life_known_to_all(),
            members: Vec::new(),
            agreed: layouts.is_agreed(roles),
            namespaces,
            regions: Arc::clone(self.replicated.regions()),
            settings: Arc::clone(self.replicated.settings()),
            refuses_tokens: self.must_refuse_tokens(),
            // Without a layout the node owns nothing, so it reports no replica state yet.
            kept: serves
                && self.complete_layout().is_some()
                && matches!(self.vote_state.state(), ReplicaState::Syncing | ReplicaState::SloppyOnly),
            state: if serves { self.vote_state.state() } else { ReplicaState::Fallback },
            fence: self.fence,
            on: self.replicated.features().on().known(),
            time: self.clock_watch.time(),
            time_is_guess: self.clock_watch.is_guess(),
        };
        if have_members_changed || !is_same(&view, &self.view) {
            self.view = Arc::new(View { members: self.member_views.members().to_vec(), ..view });
            out.publish(Arc::clone(&self.view));
        }
    }
}

/// Compares all but the members.
fn is_same(new: &View, old: &View) -> bool {
    let name = |ring: &Option<Arc<Ring>>| ring.as_ref().map(|ring| ring.name());
    let names = |view: &View| (name(&view.ring), name(&view.other_layout));
    names(new) == names(old)
        && (new.moving, new.complete, new.resets) == (old.moving, old.complete, old.resets)
        && (&new.skipped, &new.replaced) == (&old.skipped, &old.replaced)
        && (new.me, &new.absence, new.life) == (old.me, &old.absence, old.life)
        && new.agreed == old.agreed
        && Arc::ptr_eq(&new.namespaces, &old.namespaces)
        && Arc::ptr_eq(&new.regions, &old.regions)
        && Arc::ptr_eq(&new.settings, &old.settings)
        && new.refuses_tokens == old.refuses_tokens
        && (new.state, new.kept) == (old.state, old.kept)
        && new.fence == old.fence
        && new.on == old.on
        && (new.time, new.time_is_guess) == (old.time, old.time_is_guess)
}
