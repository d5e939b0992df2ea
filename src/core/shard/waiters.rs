//! Resumes the requests and votes that have waited: for a lock, a cold value, a pull, a send window, or the disk.
//!
//! A request waits as its frame, and starts again from the beginning. `context::gate` decides what waits.

use super::Shard;
use crate::context::Context;
use crate::context::gate::queue::{Place, Reason, Waiter};
use crate::context::pulls::waiting_place;
use crate::coordinator::Coordinator;
use crate::durable::pending_acks::{PendingAck, Vote};
use crate::id::KeyHash;
use crate::intent::{Classified, Intent};
use crate::origin::Sender;
use crate::outbox::ShardOutbox;
use crate::region::Cause;
use crate::replica::LoadResult;
use crate::tier::TierEvent;
use crate::tier::loads::Loads;
use crate::wire::client::Request;
use crate::wire::frame::Decoder;
use crate::wire::peer::{KeyRef, PeerMessage};
use crate::{acceptor, pull};

/// Gives a vote that has waited for the disk. `is_kept`: the disk has the entry.
pub(super) fn send_vote(
    coordinator: &mut Coordinator,
    cx: &mut Context,
    parked: PendingAck,
    is_kept: bool,
    out: &mut dyn ShardOutbox,
) {
    // A copy that completed its comparison in the meantime took this write when it might still lack a newer one.
    let state = parked.state.lowered(cx.state_in(parked.namespace, parked.partition));
    match parked.vote {
        Vote::Own(id) => coordinator.on_own_stored(cx, id, is_kept.then_some(state), out),
        Vote::Peer { to, id, outcome } => acceptor::send_stored_vote(cx, (to, id), (state, outcome), is_kept, out),
    }
}

impl Shard {
    /// The driver has stored all writes up to the ticket `through`.
    pub(super) fn on_stored(&mut self, through: u64, out: &mut dyn ShardOutbox) {
        self.cx.replica.on_stored(through);
        self.send_stored_votes(out);
    }

    /// The driver did not keep the writes from `from` on.
    pub(super) fn on_store_failed(&mut self, from: u64, out: &mut dyn ShardOutbox) {
        let cx = &mut self.cx;
        for parked in cx.replica.on_store_failed(cx.now, from, &mut cx.stats) {
            send_vote(&mut self.coordinator, cx, parked, false, out);
        }
        self.send_stored_votes(out);
    }

    fn send_stored_votes(&mut self, out: &mut dyn ShardOutbox) {
        while let Some(parked) = self.cx.replica.next_vote() {
            send_vote(&mut self.coordinator, &mut self.cx, parked, true, out);
        }
        if self.cx.replica.may_be_synced_now() {
            self.advance_transfers(None, out);
        }
    }

    /// Starts the writes again whose send windows have opened.
    #[cold]
    pub(super) fn resume_writes(&mut self, out: &mut dyn ShardOutbox) {
        self.export(Cause::Write, out);
        self.coordinator.resume_writes(&mut self.cx, out);
        self.deliver_events(out);
        if self.cx.locks.any_ended() {
            self.resume_unlocked(out);
        }
    }

    /// Starts the requests again whose lock has ended.
    #[cold]
    pub(super) fn resume_unlocked(&mut self, out: &mut dyn ShardOutbox) {
        self.deliver_events(out);
        while let Some((hash, waiters)) = self.cx.take_unlocked() {
            self.resume_all((hash, Reason::Lock), waiters, out);
        }
    }

    /// Starts the requests again that have waited their longest time at a lock. The first of them takes along
    /// those that are nearly due.
    pub(super) fn on_lock_waits_due(&mut self, out: &mut dyn ShardOutbox) {
        if self.cx.waiters.first_overdue(Reason::Lock, self.cx.now.mono).is_none() {
            return;
        }
        while let Some((hash, waiters)) = self.cx.take_overdue_at_lock() {
            self.resume_all((hash, Reason::Lock), waiters, out);
            self.resume_unlocked(out);
        }
    }

    /// Starts waiters again, in their order. Returns how many of them are reads of clients.
    fn resume_all(&mut self, place: Place, waiters: Vec<Waiter>, out: &mut dyn ShardOutbox) -> u64 {
        waiters.iter().map(|waiter| u64::from(self.resume(place, waiter, out))).sum()
    }

    /// Starts a waiter again from its frame. Returns whether it is a client's read of the value.
    fn resume(&mut self, place: Place, waiter: &Waiter, out: &mut dyn ShardOutbox) -> bool {
        let (Waiter { sender, frame, until, .. }, (hash, _)) = (waiter, place);
        self.cx.waiters.set_resumed(Some((place, *until)));
        let (frame_type, id, mut decoder) = Decoder::start(frame).expect("this shard encoded the frame");
        let is_read = match *sender {
            Sender::Client(origin, deadline) => {
                let request = Request::decode(id, &mut decoder).expect("this shard encoded the request");
                let request = Request { deadline_ms: self.cx.millis_until(deadline), ..request };
                let classified = Classified::new(&request, hash);
                self.coordinator.start(&mut self.cx, origin, &classified, out);
                matches!(classified.intent, Intent::Read | Intent::Query(_) | Intent::Vote { digest: false, .. })
            }
            Sender::Peer(from) => {
                let message = PeerMessage::decode(frame_type, id, &mut decoder).ok().flatten();
                self.on_peer_message(from, &message.expect("this shard encoded the message"), out);
                false
            }
        };
        self.deliver_events(out);
        self.cx.waiters.set_resumed(None);
        is_read
    }

    /// Runs the steps of pulls that are due, and applies the writes that have waited for their results.
    #[cold]
    pub(super) fn run_pulls(&mut self, out: &mut dyn ShardOutbox) {
        for place in pull::due(&self.cx) {
            self.puller.step(&mut self.cx, place, out);
            self.deliver_events(out);
            for number in 0.. {
                let Some(write) = pull::next_write(&mut self.cx, place, number) else { break };
                self.resume(waiting_place(place), &write, out);
            }
        }
    }

    /// Takes an answer of the driver.
    pub(super) fn on_tier_event(&mut self, event: TierEvent<'_>, out: &mut dyn ShardOutbox) {
        let (id, record) = match event {
            TierEvent::Written { through } => return self.cx.replica.on_ring_written(through),
            TierEvent::Writable(is_writable) => return self.cx.replica.set_ring_writable(is_writable),
            TierEvent::Loaded { id, record } => (id, Ok(record)),
            TierEvent::LoadFailed { id, is_lost } => (id, Err(is_lost)),
        };
        let Some(load) = self.cx.replica.loads_mut().and_then(|loads| loads.end(id)) else { return };
        let key = KeyRef { namespace: load.namespace, hash: load.hash, key: &load.key };
        self.cx.in_use().enter(key.hash);
        if !load.is_background {
            self.cx.reserve();
        }
        let result = self.cx.replica.end_load(self.cx.now.mono, &load, record);
        if result == LoadResult::Damaged {
            self.cx.on_value_damaged(&key, &load.stub);
        }
        // Another load would fail too. A newer stub gets one of its own.
        let has_failed = self.cx.stub_of(&key).is_some_and(|(_, stub)| stub == load.stub);
        let (resumed, reads) = self.resume_cold(key.hash, has_failed, out);
        if result == LoadResult::Promoted {
            self.cx.replica.loads_mut().into_iter().for_each(|loads| loads.stats.hits += reads);
            if let Some(slot) = self.cx.replica.slot(key.namespace).filter(|_| resumed == 1) {
                self.cx.replica.forget_uses(slot, key.hash);
            }
        }
        self.cx.in_use().leave(key.hash);
        self.start_deferred_loads(out);
        if load.is_background && self.cx.replica.loads().is_some_and(|loads| loads.is_background_idle()) {
            self.part_sender.resume(&mut self.cx, out);
            self.after_background(out);
            self.anti_entropy.send_cold_repairs(&mut self.cx, out);
            self.after_background(out);
        }
    }

    /// Resumes the requests whose loads could not start, the oldest first, until one must wait again.
    fn start_deferred_loads(&mut self, out: &mut dyn ShardOutbox) {
        while let Some((turn, hash)) = self.cx.replica.loads().and_then(Loads::first_deferred) {
            self.resume_cold(hash, false, out);
            if self.cx.replica.loads_mut().is_some_and(|loads| loads.restore_turn(hash, turn)) {
                return;
            }
        }
    }

    /// Resumes the requests whose time limit has passed.
    pub(super) fn on_loads_due(&mut self, out: &mut dyn ShardOutbox) {
        while let Some(hash) = self.cx.waiters.first_overdue(Reason::Load, self.cx.now.mono) {
            self.resume_cold(hash, false, out);
        }
    }

    /// Starts the requests of a key again. With `gives_up` they wait no longer. Returns their number, and how many of
    /// them are reads of clients.
    fn resume_cold(&mut self, hash: KeyHash, gives_up: bool, out: &mut dyn ShardOutbox) -> (usize, u64) {
        let mut waiters = self.cx.take_cold_waiters(hash);
        waiters.iter_mut().filter(|_| gives_up).for_each(|waiter| waiter.until = Some(self.cx.now.mono));
        (waiters.len(), self.resume_all((hash, Reason::Load), waiters, out))
    }
}
