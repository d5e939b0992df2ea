//! The data plane: one core's partitions as a single-threaded state machine.
//!
//! `Shard` owns the parts and their `Context`. It dispatches inputs, and passes events from one part to another. It has
//! no rule of the protocol.
//!
//! - this file: inputs, timers, and the steps that end a batch
//! - `views`: new views, and peers that come and go
//! - `waiters`: resumes what has waited for a lock, a load, a pull or the disk
//! - `api`: settings, statistics, and reads that bypass the inputs
//! - `regions`: lends the shard to the region links
//!
//! Invariants:
//! - One input is handled completely before the next.
//! - Every caller gets exactly one reply.
//! - After every batch the accounted memory is within the limit. That includes everything that the shard holds beside
//!   the memtable.
//!
//! Not here: membership, layouts and clocks of other nodes. They arrive as a `View`.

mod api;
mod regions;
mod views;
mod waiters;

pub use crate::coordinator::BatchHits;

use crate::acceptor::{ReadRequest, Relays, SentEntry};
use crate::anti_entropy::AntiEntropy;
use crate::commit::Commit;
use crate::config::ShardConfig;
use crate::context::ledger::Account;
use crate::context::{Context, Event};
use crate::coordinator::{Alone, Coordinator, Decision, ReadVote, WriteVote};
use crate::handoff::Handoff;
use crate::id::{KeyHash, PartitionId};
use crate::input::ShardInput;
use crate::intent::Classified;
use crate::origin::{BackgroundIds, Caller, OperationId, Origin, PeerShard, REPAIR_ID};
use crate::outbox::ShardOutbox;
use crate::pull::{Answer, Puller};
use crate::region::{Cause, RegionCommand, RegionInput};
use crate::region_links::{Host, Links, is_import};
use crate::time::{Mono, Now};
use crate::transfer::{ArrivedRequest, HandbackSender, PartSender, ReceivedPart};
use crate::wire::Request;
use crate::wire::lease::LeaseMessage;
use crate::wire::peer::{PeerMessage, ReplicaState};
use crate::wire::region::RegionFrame;
use crate::{acceptor, limits, pull, restore, transfer};
use regions::{Regions, cause_of};
use std::time::Duration;
use views::PendingView;

/// How often the memtable is searched for expired entries.
const MAINTENANCE_EVERY: Duration = Duration::from_millis(100);
/// Records that one slice of expiry and eviction may visit: about 0.3 ms.
const SLICE_RECORDS: usize = 200;
/// The interval of slices while there is work. It leaves about half of the time to requests.
const SLICE_EVERY: Duration = Duration::from_micros(600);

/// One shard. See the crate's front page for how it is driven.
pub struct Shard {
    cx: Context,
    coordinator: Coordinator,
    relays: Relays,
    handoff: Handoff,
    anti_entropy: AntiEntropy,
    part_sender: PartSender,
    handback: HandbackSender,
    puller: Puller,
    regions: Regions,
    /// An input of this batch needs `settle`.
    is_unsettled: bool,
    maintain_at: Mono,
    /// When the next slice of expiry and eviction is due.
    slice_at: Mono,
    /// The first view with a layout, while it waits for the stored records to be loaded.
    pending_view: Option<PendingView>,
}

impl Shard {
    /// An empty shard that refuses clients until it is given a view with a ring.
    pub fn new(config: ShardConfig) -> Self {
        let mut cx = Context::new(config);
        let mut shard = Self {
            coordinator: Coordinator::new(&mut cx),
            relays: Relays::default(),
            handoff: Handoff::default(),
            anti_entropy: AntiEntropy::new(&cx.config),
            part_sender: PartSender::default(),
            handback: HandbackSender::default(),
            puller: Puller::new(cx.config.actor.0),
            regions: Regions::new(&cx.config),
            is_unsettled: false,
            maintain_at: Mono::default(),
            slice_at: Mono::default(),
            pending_view: None,
            cx,
        };
        shard.set_transfer_rate(limits::TRANSFER_BYTES_PER_SECOND);
        shard
    }

    /// Takes one input, as a batch of its own.
    #[inline]
    pub fn handle(&mut self, now: Now, input: ShardInput<'_>, out: &mut dyn ShardOutbox) {
        self.handle_in_batch(now, input, out);
        self.end_batch(out);
    }

    /// Takes one input of a batch. Call `end_batch` after the last one, before `poll_timeout`.
    pub fn handle_in_batch(&mut self, now: Now, input: ShardInput<'_>, out: &mut dyn ShardOutbox) {
        match input {
            ShardInput::Client { caller, hash, ref request } => {
                return self.handle_request(now, caller, hash, request, out);
            }
            ShardInput::Peer { from, ref message } => return self.handle_message(now, from, message, out),
            _ => self.cx.observe(now),
        }
        match input {
            ShardInput::Client { .. } | ShardInput::Peer { .. } => {}
            ShardInput::View(view) => self.receive_view(&view, out),
            ShardInput::PeerLost(node) => self.stop_waiting_for(node, false, out),
            ShardInput::CallerLost { link } => {
                self.cx.waiters.on_caller_lost(link);
                self.coordinator.on_caller_lost(&mut self.cx, link);
            }
            ShardInput::Stored { through } => self.on_stored(through, out),
            ShardInput::StoreFailed { from } => self.on_store_failed(from, out),
            ShardInput::Tier(event) => self.on_tier_event(event, out),
            ShardInput::Region(input) => self.on_region_input(input, out),
        }
        self.end_input(out);
    }

    /// As `handle_in_batch` for `ShardInput::Client`, without a copy of the request.
    pub fn handle_request(
        &mut self,
        now: Now,
        caller: Caller,
        hash: KeyHash,
        request: &Request<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        self.cx.observe(now);
        let is_alone = self.on_request(Origin::Caller(caller), &Classified::new(request, hash), out);
        if !is_alone || self.cx.replica.has_stream_to_trim() {
            self.end_input(out);
        }
    }

    /// As `handle_in_batch` for `ShardInput::Peer`, without a copy of the message.
    pub fn handle_message(&mut self, now: Now, from: PeerShard, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) {
        self.cx.observe(now);
        self.on_peer_message(from, message, out);
        self.end_input(out);
    }

    #[inline(always)] // It is a row of checks that seldom hold.
    fn end_input(&mut self, out: &mut dyn ShardOutbox) {
        if self.cx.replica.has_stream_to_trim() {
            self.coordinator.reclaim(&mut self.cx, out);
            self.slice_at = self.slice_at.min(self.cx.now.mono + SLICE_EVERY);
        }
        self.finish_input(out);
        self.is_unsettled = true;
        // Changes for the disks take memory until the driver has them. So do the pages that an edit copies for a
        // snapshot.
        if self.cx.replica.has_changes() || self.cx.has_snapshots() {
            self.settle(out);
        }
    }

    /// Runs the steps that the inputs of a batch share.
    #[inline]
    pub fn end_batch(&mut self, out: &mut dyn ShardOutbox) {
        if self.is_unsettled {
            self.settle(out);
        }
    }

    /// Starts a request. Returns whether the local copy has answered it alone.
    #[inline]
    fn on_request(&mut self, origin: Origin, classified: &Classified<'_>, out: &mut dyn ShardOutbox) -> bool {
        let is_alone = self.answer_alone(origin, classified, out);
        if !is_alone {
            self.coordinator.on_request(&mut self.cx, origin, classified, out);
        }
        is_alone
    }

    /// Answers a request on a fast path, if the local replica is enough. Returns whether it did.
    #[inline]
    fn answer_alone(&mut self, origin: Origin, classified: &Classified<'_>, out: &mut dyn ShardOutbox) -> bool {
        match self.coordinator.answer_alone(&mut self.cx, origin, classified, out) {
            Alone::No => return false,
            Alone::Answered => {}
            Alone::Written(written) => {
                // The write may have evicted entries that are stored on disk.
                if self.cx.replica.has_changes() {
                    self.finish_input(out);
                    self.settle(out);
                }
                written.reply(origin, out);
            }
        }
        true
    }

    fn on_peer_message(&mut self, from: PeerShard, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) {
        if acceptor::stops(&mut self.cx, from, message, out) {
            return;
        }
        // Earlier changes of this input must not get the cause of this message.
        self.export(Cause::Write, out);
        let cause = self.regions.exist().then(|| cause_of(&self.cx, message));
        let cx = &mut self.cx;
        match *message {
            PeerMessage::Replicate { id, ref header, ref key, ref entry, fallback_for, kind } => {
                let sent = &SentEntry { from, id, header, key, entry, fallback_for, kind, attempt: None };
                if !fallback_for.is_some_and(|owner| self.relays.begin(cx, sent, owner, out)) {
                    acceptor::on_entry(cx, sent, out);
                }
            }
            PeerMessage::Read { id, header, key, full, decides, .. } => {
                self.on_read(&ReadRequest { from, id, header, key, full, decides, lock: None }, out);
            }
            PeerMessage::Lock { id, header, key, full, holder, lease_ms } => {
                let lock = Some((holder, lease_ms));
                self.on_read(&ReadRequest { from, id, header, key, full, decides: false, lock }, out);
            }
            PeerMessage::Replicated { id, hlc, state, ref outcome }
                if id != REPAIR_ID && !BackgroundIds::contains(id) && !is_import(id) =>
            {
                self.coordinator.on_write_vote(
                    cx,
                    OperationId(id),
                    &WriteVote { from: from.node, hlc, state, outcome },
                    out,
                );
            }
            PeerMessage::ReadReply { id, hlc, state, ref found } => {
                self.coordinator.on_read_vote(
                    cx,
                    OperationId(id),
                    &ReadVote { from: from.node, hlc, state, found },
                    out,
                );
            }
            PeerMessage::Forward { id, hash, hops, ref request } => {
                let origin = Origin::Peer { shard: from, id, hops, embedded: request.options.embedded };
                self.on_request(origin, &Classified::new(request, hash), out);
            }
            PeerMessage::ForwardReply(ref reply) => self.coordinator.on_forward_reply(cx, from.node, reply, out),
            PeerMessage::Decided { id, epoch, version, answer } => {
                self.coordinator.on_decided(cx, OperationId(id), &Decision { from, epoch, version, answer }, out);
            }
            PeerMessage::Lease { scope, message } => {
                if matches!(message, LeaseMessage::Request(_)) {
                    self.coordinator.revoke_overdue_holders(cx);
                }
                cx.on_lease_message(from, (scope, message), |since| self.coordinator.has_request_since(since), out);
            }
            PeerMessage::Commit { hash, frame } => {
                self.coordinator
                    .with_commit(cx, out, |commit, cx, out| commit.on_message(cx, from, (hash, frame), out));
            }
            PeerMessage::Extend { id, deadline } => cx.extensions.grant(from, id, deadline),
            PeerMessage::Unlock { hash, holder } => {
                acceptor::refuse_waiting_locks(cx, hash, holder, out);
                cx.unlock(hash, holder);
            }
            _ => self.on_background_message(from, message, out),
        }
        if let Some(cause) = cause {
            self.export(cause, out);
        }
    }

    #[inline]
    fn on_read(&mut self, read: &ReadRequest<'_>, out: &mut dyn ShardOutbox) {
        if read.decides {
            self.coordinator.on_takeover(&mut self.cx, &read.key, out);
        }
        let gives_way = |cx: &Context| self.coordinator.yield_decision(cx, read.from.node, &read.key);
        acceptor::on_read(&mut self.cx, read, gives_way, out);
    }

    /// Takes a message for which no request of a client waits.
    fn on_background_message(&mut self, from: PeerShard, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) {
        let cx = &mut self.cx;
        match *message {
            PeerMessage::Replicated { id: REPAIR_ID, ref outcome, .. } => {
                self.anti_entropy.on_repair_answered(cx, from, outcome)
            }
            PeerMessage::Replicated { id, ref outcome, .. } if is_import(id) => {
                self.with_links(out, |links, host| links.on_vote(host, from.node, id, outcome));
            }
            PeerMessage::Replicated { id, hlc, ref outcome, .. } => {
                if !self.relays.on_vote(cx, (from.node, id), *outcome, out)
                    && !self.handback.on_vote(from.node, id, outcome)
                {
                    self.handoff.on_vote(cx, from.node, id, hlc, outcome);
                }
            }
            PeerMessage::Pull { id, ref header, ref key, round, question } => {
                pull::on_pull(cx, from.node, id, header, key, (round, question), |pulled| out.send(from, pulled));
            }
            PeerMessage::Pulled { id, hlc, hash, round, found, answer } => {
                self.puller.on_pulled(cx, from.node, &Answer { id, hlc, hash, round, found, body: answer }, out);
            }
            PeerMessage::StreamRequest { id, header, partition, after, leaves } => {
                self.part_sender.on_request(cx, &ArrivedRequest { from, id, header, partition, after, leaves }, out);
            }
            PeerMessage::StreamChunk { id, hlc, state, epoch, partition, after, last, body } => {
                if transfer::on_part(
                    cx,
                    from.node,
                    &ReceivedPart { id, hlc, state, epoch, partition, after, last, body },
                ) {
                    self.advance_transfers(Some(partition), out);
                }
            }
            PeerMessage::StreamRefused { id, refusal: _ } => {
                let partition = transfer::on_refused(cx, from.node, id);
                self.advance_transfers(Some(partition), out);
            }
            PeerMessage::Exchange { id, ref header, ref exchange } => {
                let is_held = self.regions.holds_tombstone(cx.now.mono);
                self.anti_entropy.on_exchange(cx, (from, id), header, exchange, &is_held, out);
            }
            PeerMessage::Backlog(message) => self.with_links(out, |links, host| links.on_message(host, from, message)),
            PeerMessage::Unsupported { id } => match cx.member_of(from.node) {
                Some(_) if BackgroundIds::contains(id) => self.handoff.on_lost(cx.now.mono, from.node),
                Some(member) => self.coordinator.on_unsupported(cx, member, OperationId(id), out),
                None => {}
            },
            PeerMessage::Replicate { .. }
            | PeerMessage::Read { .. }
            | PeerMessage::Lock { .. }
            | PeerMessage::ReadReply { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardReply(_)
            | PeerMessage::Decided { .. }
            | PeerMessage::Commit { .. }
            | PeerMessage::Extend { .. }
            | PeerMessage::Lease { .. }
            | PeerMessage::Unlock { .. } => unreachable!("`on_peer_message` has taken it"),
        }
        self.after_background(out);
    }

    fn on_region_input(&mut self, input: RegionInput<'_>, out: &mut dyn ShardOutbox) {
        if let RegionInput::Incoming { link, .. } = input
            && (!self.regions.exist() || self.cx.view.ring.is_none())
        {
            return out.region(&RegionCommand::Answer { link, frame: &RegionFrame::Unready.encode() });
        }
        self.with_links(out, |links, host| links.on_input(host, input));
    }

    /// Calls `work` with the region links, if there are any and this shard has a layout.
    fn with_links(&mut self, out: &mut dyn ShardOutbox, work: impl FnOnce(&mut Links, &mut dyn Host)) {
        let was_fetching = self.regions.is_fetching();
        self.regions.work(&mut self.cx, &self.coordinator, out, work);
        if was_fetching && !self.regions.is_fetching() {
            self.advance_transfers(None, out);
        }
    }

    /// Asks for the parts of range transfers that are due, and reports the progress to the control plane.
    fn advance_transfers(&mut self, only: Option<PartitionId>, out: &mut dyn ShardOutbox) {
        transfer::request_parts(&mut self.cx, only, out);
        let has_request_since =
            |cx: &Context, since| self.coordinator.has_request_since(since) || Commit::has_intent_since(cx, since);
        transfer::report(&mut self.cx, has_request_since, self.regions.is_fetching(), out);
    }

    /// Passes the entries that have changed to the region links, after all earlier events.
    #[inline]
    fn export(&mut self, cause: Cause, out: &mut dyn ShardOutbox) {
        self.cx.export(cause);
        self.deliver_events(out);
    }

    /// Passes the events of the last part to their receivers, in order.
    #[inline]
    fn deliver_events(&mut self, out: &mut dyn ShardOutbox) {
        if self.cx.has_events() {
            self.after_background(out);
        }
    }

    /// Follows each call of a background part: posts the memory of all of them, and delivers the events.
    #[cold]
    fn after_background(&mut self, out: &mut dyn ShardOutbox) {
        loop {
            for (account, bytes) in self.background_bytes() {
                self.cx.ledger.post(account, bytes);
            }
            let cx = &mut self.cx;
            match cx.next_event() {
                None => return,
                Some(Event::Diverged { partition, spares_pauses }) => {
                    self.anti_entropy.on_diverged(cx, partition, spares_pauses)
                }
                Some(Event::Arrived { from, key, kind, bytes, outcome }) => {
                    self.anti_entropy.on_arrived(cx, from, key, kind, bytes, &outcome);
                }
                Some(Event::Stored(hash, stored)) => self.coordinator.on_stored(cx, hash, &stored, out),
                Some(Event::Changed(exports, cause)) => {
                    for export in exports {
                        let Some(namespace) = self.cx.replica.namespace_in(export.slot) else { continue };
                        self.with_links(out, |links, host| links.note(host, namespace, &export, cause));
                    }
                }
            }
        }
    }

    fn background_bytes(&self) -> [(Account, u64); 4] {
        [
            (Account::Handoff, self.handoff.bytes()),
            (Account::AntiEntropy, self.anti_entropy.bytes()),
            (Account::Handback, self.handback.bytes()),
            (Account::Transfer, self.part_sender.bytes()),
        ]
    }

    /// Runs the work that an input has made ready. The next input may depend on it.
    #[inline]
    fn finish_input(&mut self, out: &mut dyn ShardOutbox) {
        self.deliver_events(out);
        if self.cx.pulls.len() > 0 {
            self.run_pulls(out);
        }
        if self.cx.locks.any_ended() {
            self.resume_unlocked(out);
        }
        if self.coordinator.waiting_writes() > 0 {
            self.resume_writes(out);
        }
        if self.cx.promises.has_news() {
            self.end_lease_terms(out);
        }
        self.export(Cause::Write, out);
        if self.coordinator.has_ready_turns(&self.cx) {
            self.run_turns(out);
        }
        if self.cx.open_writes.has_resumed() {
            self.coordinator.resume_readers(&mut self.cx, out);
        }
        if let Some(trees) = self.cx.replica.take_filled() {
            trees.into_iter().for_each(|tree| self.anti_entropy.on_filled(tree));
            self.after_background(out);
        }
    }

    /// Ends the intents that have committed, and begins the next attempts on their keys.
    fn run_turns(&mut self, out: &mut dyn ShardOutbox) {
        while self.coordinator.has_ready_turns(&self.cx) {
            self.coordinator.end_committed(&mut self.cx, out);
            if self.cx.locks.any_ended() {
                self.resume_unlocked(out);
            }
            self.coordinator.run_turns(&mut self.cx, out);
            if self.coordinator.waiting_writes() > 0 {
                self.resume_writes(out);
            }
            if self.cx.promises.has_news() {
                self.end_lease_terms(out);
            }
            self.export(Cause::Write, out);
        }
    }

    /// Revokes and drops promises, and continues the requests that have waited for them. Those may revoke others.
    #[cold]
    fn end_lease_terms(&mut self, out: &mut dyn ShardOutbox) {
        while self.cx.end_terms(out) {
            self.coordinator.on_promises_ended(&mut self.cx, out);
            self.resume_unlocked(out);
        }
    }

    /// Gives the driver the work for its disks, and brings the memory within its limit.
    fn settle(&mut self, out: &mut dyn ShardOutbox) {
        debug_assert!(self.background_bytes().iter().all(|(account, bytes)| self.cx.ledger.of(*account) == *bytes));
        let (now, cx) = (self.cx.now, &mut self.cx);
        self.is_unsettled = false;
        if self.pending_view.is_none() {
            let (replica, mut disk) = cx.with_disk(out);
            replica.settle_disk(now, &mut disk);
        }
        self.handoff.watch(cx);
        cx.reserve();
        cx.keep_limit();
        if cx.replica.has_tier_work() {
            cx.settle_tier(out);
        }
    }

    /// Runs everything that is due.
    pub fn handle_timeout(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        let is_due = |at: Option<Mono>| at.is_some_and(|at| at <= now.mono);
        self.cx.observe(now);
        self.take_uses();
        self.continue_restore(out);
        if is_due(self.cx.promises.next_due()) {
            self.end_lease_terms(out);
        }
        self.coordinator.on_timeout(&mut self.cx, out);
        self.relays.on_timeout(&mut self.cx, out);
        self.deliver_events(out);
        self.on_loads_due(out);
        self.cx.locks.expire(now.mono);
        self.resume_unlocked(out);
        self.on_lock_waits_due(out);
        self.handoff.on_timeout(&mut self.cx, self.coordinator.is_crowded(), out);
        self.after_background(out);
        if is_due(self.part_sender.next_due()) {
            self.part_sender.resume(&mut self.cx, out);
            self.after_background(out);
        }
        self.anti_entropy.on_timeout(&mut self.cx, &self.regions.holds_tombstone(now.mono), out);
        self.after_background(out);
        let is_handed_back = self.handback.on_timeout(&mut self.cx, out);
        self.after_background(out);
        if is_handed_back || is_due(self.cx.ownership.poll_timeout()) {
            self.advance_transfers(None, out);
        }
        self.export(Cause::Write, out);
        if is_due(self.regions.next_due(&self.cx.view)) {
            self.with_links(out, Links::run);
        }
        self.cx.replica.remove_next(now.mono, |since| self.coordinator.has_request_since(since));
        if now.mono >= self.slice_at {
            self.regions.mark_lagging(&mut self.cx.replica, now.mono);
            let more = self.cx.replica.expire(now, SLICE_RECORDS);
            self.export(Cause::Repair, out);
            self.coordinator.reclaim(&mut self.cx, out);
            self.slice_at = now.mono + if more { SLICE_EVERY } else { MAINTENANCE_EVERY };
        }
        if now.mono >= self.maintain_at {
            self.maintain_at = now.mono + MAINTENANCE_EVERY;
            self.maintain(out);
        }
        if is_due(self.cx.leases.next_due()) {
            let is_fit = self.coordinator.is_fit(&self.cx);
            self.cx.renew_leases(is_fit, out);
        }
        self.finish_input(out);
        self.settle(out);
    }

    /// Drops what has expired in every part.
    fn maintain(&mut self, out: &mut dyn ShardOutbox) {
        self.coordinator.with_commit(&mut self.cx, out, |commit, cx, _| commit.expire(cx));
        let (now, cx) = (self.cx.now, &mut self.cx);
        cx.snapshots.expire(now.mono);
        cx.snapshots.hinted.retain_for(&cx.hints);
        cx.windows.expire(now.mono);
        cx.leases.end_period(now.mono, cx.view.members.len().saturating_sub(1));
        cx.extensions.expire(cx.wall());
        self.part_sender.expire(now.mono);
        cx.replica.maintain_tier(now.mono);
        restore::drop_unneeded_hidden(cx);
        cx.forget_replaced_keys();
        self.handoff.expire(cx);
        cx.complete_kept_copies();
        let all_vote = cx.view.state == ReplicaState::Ready && cx.readiness.len() == 0;
        let all_vote = all_vote && !cx.readiness.incomplete().has_unknown_keys();
        if self.pending_view.is_none() {
            cx.replica.follow_life_stamp(now, cx.view.life);
            let (replica, mut disk) = cx.with_disk(out);
            replica.maintain_disk(now, all_vote, &mut disk);
        }
        self.after_background(out);
    }

    /// When `handle_timeout` is due next.
    pub fn poll_timeout(&self) -> Option<Mono> {
        let queues = [
            self.coordinator.next_due(),
            self.relays.next_due(),
            self.cx.windows.next_due(),
            self.cx.locks.next_due(),
            self.cx.leases.next_due(),
            self.cx.promises.next_due(),
            self.cx.pulls.next_due(),
            self.handoff.next_due(),
            Some(self.maintain_at.min(self.slice_at)),
            self.pending_view.as_ref().map(|pending_view| pending_view.next_step),
            Some(self.anti_entropy.next_due()),
            self.cx.ownership.poll_timeout(),
            self.part_sender.next_due(),
            self.handback.next_due(),
            self.cx.replica.next_removal(),
            self.regions.next_due(&self.cx.view),
            self.cx.waiters.next_due(),
        ];
        queues.into_iter().flatten().min()
    }
}
