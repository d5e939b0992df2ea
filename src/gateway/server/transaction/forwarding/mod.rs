//! Runs conflicting jobs of several gateways at one of them, where they commit as a group.
//!
//! A gateway whose transactions meet conflicts at a key *claims* it for some seconds. The others then send it their
//! jobs that name the key. Of two claims the lower node id wins, so all keys that conflict with each other end up at
//! one node. Claims only save work: every transaction still validates its reads.
//!
//! - `claims`: the claims that this gateway knows
//! - `sending`: the side of the job's client
//! - `serving`: the side of the claim's holder
//! - `fences`: the records that tell the sender the outcome if the holder fails
//! - `messages`, `codec`: their messages, which travel like those of pub/sub, and may get lost
//!
//! Invariants:
//! - A job travels one hop, and runs at most once. Its sender runs it only if the holder has *returned* it, or if
//!   its fence is aborted.
//! - The sender delivers the job's messages and events, so they keep their order with those of its connection.

mod claims;
pub(crate) mod codec;
mod fences;
mod messages;
mod sending;
mod serving;

pub(super) use fences::record_outcomes;
pub(crate) use serving::Arrival;

use super::{Job, Transactions};
use crate::Options;
use bytes::{Bytes, BytesMut};
use claims::{Claims, Holder};
use meshwork_client::{NamespaceId, NodeId};
use meshwork_core::transaction::Key;
use meshwork_core::wire::local::LocalLink;
use meshwork_core::wire::pubsub::{Published, Purpose};
use messages::Message;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// A conflict on a key that no job has named claims the first key of so many jobs.
const GUESSED_KEYS_MAX: usize = 4;

/// The version of the encoding of jobs.
const JOBS_FORMAT: u64 = 2;

/// The state of forwarding that all threads of a gateway share.
pub(crate) struct Forwarding {
    node: Arc<dyn LocalLink>,
    /// See `Holder::process`.
    process: u64,
    /// A digest of the options that a job depends on. Only gateways with the same one exchange jobs.
    options: u64,
    key_hasher: foldhash::fast::RandomState,
    state: Mutex<State>,
}

/// A single lock covers all parts, so that no job goes to a holder after it has announced its stop.
#[derive(Default)]
struct State {
    claims: Claims,
    sent: sending::Sent,
    served: serving::Served,
}

impl Forwarding {
    /// `key_hasher` is that of `key_hashes`.
    pub(super) fn new(node: &Arc<dyn LocalLink>, options: &Options, key_hasher: foldhash::fast::RandomState) -> Self {
        let databases = options.databases.iter().map(|name| u64::from(NamespaceId::of(name).0));
        let numbers = databases.chain([options.value_max as u64, u64::from(options.may_create), JOBS_FORMAT]);
        Self {
            node: node.clone(),
            process: RandomState::new().hash_one(()),
            options: numbers
                .fold(0, |digest: u64, it| (digest.rotate_left(23) ^ it).wrapping_mul(0x9E37_79B9_7F4A_7C15)),
            key_hasher,
            state: Mutex::default(),
        }
    }

    /// This gateway. Its node's id may change before there is a layout.
    fn own(&self) -> Holder {
        Holder { node: self.node.node(), process: self.process }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The frame of a message from this gateway.
    fn frame(&self, message: &Message) -> Bytes {
        let (message, channel) = (message.encode(), self.own().encode());
        let mut frame = BytesMut::with_capacity(message.len() + 64);
        Published { purpose: Purpose::Jobs, channel: &channel, message: &message }.encode(&mut frame);
        frame.freeze()
    }

    fn send(&self, to: NodeId, message: &Message) {
        self.node.publish_to(to, self.frame(message));
    }

    /// Takes a message of another gateway. `frame` holds its bytes. It runs on the node's thread, and never waits.
    pub(crate) fn receive(&self, published: &Published<'_>, frame: &Bytes) {
        let (from, message) = (Holder::decode(published.channel), Message::decode(frame.slice_ref(published.message)));
        let Some((from, message)) = from.zip(message) else { return };
        let (state, now) = (&mut *self.state(), Instant::now());
        match message {
            Message::Claim { options, keys } => {
                for (namespace, key) in keys.iter().filter(|_| options == self.options) {
                    state.claims.record(self.key_hasher.hash_one((namespace, key)), from, now);
                }
            }
            Message::Jobs { process, id, settled, jobs } if process == self.process => {
                self.on_jobs(&mut state.served, from, (id, settled), jobs);
            }
            Message::Ask { process, id } if process == self.process => self.on_ask(&mut state.served, from, id),
            // The message is for an earlier process of this node, which may have run the jobs.
            Message::Ask { id, .. } => self.send(from.node, &Message::Forgotten { id }),
            Message::Jobs { id, .. } => self.send(from.node, &Message::Outcomes { id, outcomes: Bytes::new() }),
            Message::Kill { killer, functions } => state.served.pass_on(Arrival::Kill { killer, functions }, 0),
            Message::Working { id } => state.sent.on_working(from, id, now),
            Message::Outcomes { id, outcomes } => {
                if state.sent.end(from, id, Some(outcomes)).is_some_and(|holder| holder != from) {
                    state.claims.drop_others_at(from);
                }
            }
            Message::Forgotten { id } => {
                state.sent.end(from, id, None);
                state.claims.drop_others_at(from);
            }
            Message::Stopped { received } => {
                state.claims.drop_all_of(from);
                let own = received.iter().find(|(sender, _)| *sender == self.own());
                state.sent.return_after(from, own.map_or(0, |(_, id)| *id));
            }
        }
    }

    /// Claims keys, or renews the claims on them. With `only_renews` it makes no new claim.
    fn claim(&self, keys: impl Iterator<Item = Key>, only_renews: bool) {
        let (mut state, now) = (self.state(), Instant::now());
        if state.served.is_closed() {
            return;
        }
        let is_due = |key: &Key| state.claims.make(self.key_hasher.hash_one(key), self.own(), now, only_renews);
        let keys: Vec<Key> = keys.filter(is_due).collect();
        if !keys.is_empty() {
            self.node.publish(self.frame(&Message::Claim { options: self.options, keys }));
        }
    }
}

impl Transactions {
    /// A group of jobs has met a conflict at `contended`.
    pub(super) fn claim_after_conflict(&self, jobs: &[&Job], contended: &Key) {
        let Some(forwarding) = &self.shared.transactions.forwarding else { return };
        let named = |job| self.named_keys(job).map(|(namespace, key)| (namespace, key.clone()));
        let is_named = jobs.iter().any(|job| self.named_keys(job).any(|key| key == (contended.0, &contended.1)));
        if is_named {
            forwarding.claim([contended.clone()].into_iter(), false);
        } else {
            forwarding.claim(jobs.iter().filter_map(|job| named(job).next()).take(GUESSED_KEYS_MAX), false);
        }
    }
}
