//! Passes a new view, and the changes of peers, to the parts. The order matters: which copies vote is decided before
//! any request continues under new layouts.

use super::Shard;
use super::waiters::send_vote;
use crate::context::Context;
use crate::id::{ActorId, NodeId};
use crate::namespace::Known;
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::value::{Hlc, Version};
use crate::view::{MemberView, View};
use crate::{restore, transfer};
use std::sync::Arc;
use std::time::Duration;

/// Records and bytes that a starting shard loads in one step: a few milliseconds.
const START_RECORDS: usize = 10_000;
const START_BYTES: u64 = 4 << 20;
/// Between two such steps the thread does other work.
const START_PAUSE: Duration = Duration::from_millis(1);

/// A view that waits until the stored records of its namespaces are loaded.
#[derive(Debug)]
pub(super) struct PendingView {
    view: Arc<View>,
    pub(super) next_step: Mono,
}

impl Shard {
    /// Applies a view, at once or after the stored records are loaded.
    pub(super) fn receive_view(&mut self, view: &Arc<View>, out: &mut dyn ShardOutbox) {
        self.pending_view = None;
        let cx = &mut self.cx;
        let starts = cx.view.ring.is_none() && view.ring.is_some() && view.resets == cx.view.resets;
        if starts && (cx.replica.records_waiting() > START_RECORDS || cx.replica.has_logs_to_load()) {
            if let Some(time) = view.time {
                cx.replica.follow(time, cx.now);
            }
            self.learn_namespaces(view, out);
            if restore::load(&mut self.cx, START_RECORDS, START_BYTES) {
                self.pending_view =
                    Some(PendingView { view: Arc::clone(view), next_step: self.cx.now.mono + START_PAUSE });
                return self.deliver_events(out);
            }
            self.deliver_events(out);
        }
        self.on_view(view, out);
    }

    /// Continues to load records for the waiting view, if the next step is due.
    pub(super) fn continue_restore(&mut self, out: &mut dyn ShardOutbox) {
        if let Some(pending_view) = self.pending_view.take_if(|it| it.next_step <= self.cx.now.mono) {
            self.receive_view(&pending_view.view, out);
        }
    }

    fn on_view(&mut self, view: &View, out: &mut dyn ShardOutbox) {
        let (now, cx) = (self.cx.now, &mut self.cx);
        if let Some(time) = view.time.filter(|time| Some(*time) != cx.view.time) {
            cx.replica.follow(time, now);
        }
        transfer::empty_assigned(cx, view);
        let old = cx.set_view(view);
        self.learn_namespaces(view, out);
        self.cx.on_view_for_leases(&old, out);
        if view.resets > old.resets {
            self.cx.replica.forget_records();
            self.cx.hidden.shrink_to(0);
            self.cx.drop_pulls();
            self.coordinator.with_commit(&mut self.cx, out, |commit, cx, _| commit.on_reset(cx));
        }
        restore::load(&mut self.cx, usize::MAX, u64::MAX);
        restore::keep_limit(&mut self.cx);
        self.deliver_events(out);
        self.anti_entropy.on_view(&mut self.cx, &old);
        self.after_background(out);
        self.cx.mark_lost_copies();
        self.regions.start_if_named(&self.cx);
        self.with_links(out, |links, host| links.on_view(host, &old));
        self.regions.mark_linked(&mut self.cx.replica);
        self.on_members(&old, view, out);
        let busy = self.coordinator.busy_partitions();
        let refuse = |cx: &mut Context, parked, out: &mut dyn ShardOutbox| {
            send_vote(&mut self.coordinator, cx, parked, false, out)
        };
        transfer::on_layouts(&mut self.cx, &busy, refuse, out);
        self.handback.on_view(&self.cx);
        self.after_background(out);
        self.advance_transfers(None, out);
    }

    /// Tells the parts how the members and the layouts of `view` differ from those of `old`.
    fn on_members(&mut self, old: &View, view: &View, out: &mut dyn ShardOutbox) {
        let names = |view: &View| (view.newest().map(|ring| ring.name()), view.oldest().map(|ring| ring.name()));
        let members = |view: &View| -> Vec<NodeId> { view.members.iter().map(|member| member.node).collect() };
        let (now, new_ring, before, after) = (self.cx.now.mono, names(old) != names(view), members(old), members(view));
        let is_renumbered = before != after || new_ring || view.resets > old.resets;
        if is_renumbered {
            self.cx.peers.set_members(&before, &after);
            self.coordinator.on_new_ring(&mut self.cx, &before, &after, out);
            self.deliver_events(out);
        }
        self.cx.peers.set_passed_over(view.members.iter().map(|member| member.passed_over));
        let passed_over = |view: &View| -> Vec<NodeId> {
            view.members.iter().filter(|it| it.passed_over).map(|it| it.node).collect()
        };
        let (was_passed, is_passed) = (passed_over(old), passed_over(view));
        if is_passed.contains(&view.me) && !was_passed.contains(&view.me) {
            self.coordinator.hand_over_decisions(&self.cx);
        }
        let turned = |up: bool| -> Vec<NodeId> {
            let turned = |was: &&MemberView| view.members.iter().any(|is| is.node == was.node && is.up == up);
            old.members.iter().filter(|was| was.up != up).filter(turned).map(|was| was.node).collect()
        };
        let (went_down, came_up) = (turned(false), turned(true));
        let standing = |view: &View| (view.ring.as_ref().map(|ring| ring.name()), view.fence, view.state);
        let has_turned = !went_down.is_empty() || !came_up.is_empty() || was_passed != is_passed;
        if is_renumbered || has_turned || standing(old) != standing(view) {
            self.coordinator.become_careful(now, old.ring.is_none());
        }
        for node in went_down {
            self.coordinator.forget_decider(node);
            self.stop_waiting_for(node, true, out);
        }
        for node in came_up {
            if let Some(member) = self.cx.member_of(node) {
                self.cx.peers.on_up(member, now);
                self.anti_entropy.on_peer_changed();
            }
        }
        self.handoff.on_view(&self.cx, new_ring);
        self.after_background(out);
    }

    /// Opens the breaker of `node`, and stops waiting for it. It `may_answer` while its links are open.
    pub(super) fn stop_waiting_for(&mut self, node: NodeId, may_answer: bool, out: &mut dyn ShardOutbox) {
        let (now, Some(member)) = (self.cx.now.mono, self.cx.member_of(node)) else { return };
        self.cx.peers.on_lost(member, now);
        self.anti_entropy.on_peer_changed();
        self.handoff.on_lost(now, node);
        self.cx.ownership.on_lost(now, node);
        self.after_background(out);
        self.coordinator.on_member_lost(&mut self.cx, member, may_answer, out);
        self.deliver_events(out);
    }

    fn learn_namespaces(&mut self, view: &View, out: &mut dyn ShardOutbox) {
        let cx = &mut self.cx;
        view.namespaces.retirements().for_each(|(_, it)| cx.replica.reject_messages_before(it.swept_at));
        for known in view.namespaces.all() {
            let Known { id, namespace, live, mark, .. } = known;
            let before = cx.replica.rules(id).copied();
            if let Some(before) = before.filter(|before| live && (before.gone || before.n != namespace.n)) {
                let has_overlooked = before.overlooked > known.newest_mark();
                self.anti_entropy.compare_again(cx, before.n, namespace.n, has_overlooked);
            }
            cx.replica.learn(&known);
            // The node that flushed has put the timestamp above every clock.
            if let Some(flushed) = cx.replica.flush(cx.now, id, mark) {
                cx.hints.flush(id, flushed);
                cx.readiness.incomplete_mut().on_flushed(id, flushed);
            }
            // Hints that arrive after the deletion are rejected, so this runs once.
            if !live && before.is_none_or(|before| !before.gone) {
                // Drop the hints above the timestamp, too. Their targets reject them while the namespace is deleted,
                // and that would delay all other hints.
                cx.hints.flush(id, Version { hlc: Hlc(u64::MAX), actor: ActorId(u64::MAX) });
            }
        }
        self.after_background(out);
    }
}
