//! Makes requests wait at keys that transactions have locked, resumes them, and replays batch logs.
//!
//! A waiting request is kept as its frame, and starts again from the beginning when it resumes. Without locks, a
//! request pays one check for an empty table.
//!
//! | request at a locked key | waits | and then |
//! |---|---|---|
//! | read, unconditional write | 40 ms | passes the lock |
//! | edit, conditional write, validation | 100 ms | is refused, and its sender repeats it |
//! | lock, of an older transaction or one without other locks | 100 ms | gets `Conflict` |
//! | any other lock | no | gets `Conflict` |

use super::Shard;
use crate::id::{KeyHash, NodeId, TransactionId};
use crate::limits::WRITE_TIMEOUT;
use crate::namespace::Mode;
use crate::origin::{Origin, PeerShard, Sender};
use crate::outbox::ShardOutbox;
use crate::storage::Lookup;
use crate::time::{Mono, Now};
use crate::transaction::batch_log::Replay;
use crate::transaction::effect::{Effect, with_new_run};
use crate::transaction::locks::{Class, LOCK_BYTES, Lapsed, WAITER_BYTES, Waiter};
use crate::transaction::step::{self, Step, Urgency};
use crate::transaction::{LEASE_MAX, RETRY_WHEN_UNLOCKED};
use crate::wire::client::{Condition, Consistency, Op, Quorum, Reply, Request, Status, Ttl};
use crate::wire::frame::Decoder;
use crate::wire::peer::{Found, KeyRef, PeerMessage, Refusal, ReplicaState, ReplicationKind};
use bytes::BytesMut;
use std::time::Duration;

/// How a request behaves at a key that `holder` has locked.
enum Conduct {
    Passes,
    Waits(Class),
    /// It is the lock of a younger transaction, which must release its other locks first.
    Dies,
}

fn conduct(op: &Op<'_>, holder: TransactionId) -> Conduct {
    match *op {
        Op::Inspect | Op::List { .. } => Conduct::Passes,
        Op::Get | Op::Query { .. } | Op::Vote { .. } | Op::Delete { condition: Condition::Always } => {
            Conduct::Waits(Class::Plain)
        }
        Op::Put { ttl, condition: Condition::Always, .. } if ttl != Ttl::Keep => Conduct::Waits(Class::Plain),
        Op::Put { .. } | Op::Delete { .. } | Op::Mutate { .. } | Op::Touch { .. } => Conduct::Waits(Class::Edit),
        Op::Transact { step } => match Step::decode(step) {
            Some(Step::Lock(request)) if request.id == holder => Conduct::Passes,
            Some(Step::Lock(request)) if request.may_wait || request.id < holder => {
                Conduct::Waits(Class::Lock(request.id))
            }
            Some(Step::Lock(_)) => Conduct::Dies,
            Some(Step::Write { id, .. }) if id == holder => Conduct::Passes,
            Some(Step::Apply { base: None, effect: Effect::Put { .. } | Effect::Delete, .. }) => {
                Conduct::Waits(Class::Plain)
            }
            Some(Step::Read { .. } | Step::Apply { .. } | Step::Write { .. }) => Conduct::Waits(Class::Edit),
            Some(Step::Peek { .. } | Step::Try(_) | Step::Unlock(_) | Step::Log { .. } | Step::Forget(_)) | None => {
                Conduct::Passes
            }
        },
    }
}

/// The reply to a request that must not pass a lock.
pub(crate) fn locked_reply(is_lock: bool) -> Reply<'static> {
    let status = Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED };
    if is_lock {
        Reply::status(0, Status::Conflict)
    } else {
        Reply::text(0, status, "a transaction has locked the key")
    }
}

impl Shard {
    /// Whether a request at a locked key can be answered at once, and resumes no other request.
    #[inline]
    pub(crate) fn passes_alone(&self, hash: KeyHash, op: &Op<'_>) -> bool {
        self.locks.holder(hash).is_none_or(|(holder, _)| {
            let is_peek = matches!(op, Op::Transact { step } if matches!(Step::decode(step), Some(Step::Peek { .. } | Step::Try(_))));
            is_peek || matches!(conduct(op, holder), Conduct::Passes) && !self.locks.has_waiters(hash)
        })
    }

    /// Queues or refuses a request that this shard coordinates, if its key is locked. Returns whether it did.
    #[inline]
    pub(crate) fn stop_request(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some((holder, _)) = self.locks.holder(hash) else { return false };
        let class = match conduct(&request.op, holder) {
            Conduct::Passes => return false,
            Conduct::Waits(class) => Some(class),
            Conduct::Dies => None,
        };
        let deadline = now.mono + Duration::from_millis(u64::from(request.deadline_ms));
        // A carried vote is valid only for a moment.
        let encode = |frame: &mut BytesMut| Request { vote: None, ..*request }.encode(frame);
        if class.is_some_and(|class| self.wait(now, hash, class, Sender::Client(origin, deadline), encode)) {
            return true;
        }
        if class != Some(Class::Plain) {
            self.answer(origin, locked_reply(class != Some(Class::Edit)), out);
        }
        class != Some(Class::Plain)
    }

    /// Queues or refuses the message of another coordinator, if its key is locked. Returns whether it did.
    #[inline]
    pub(super) fn stop_message(
        &mut self,
        now: Now,
        from: PeerShard,
        message: &PeerMessage<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        if self.locks.len() == 0 {
            return false;
        }
        let (id, hash, decides, is_for_write, own) = match *message {
            PeerMessage::Read { id, key, decides, is_for_write, .. } => (id, key.hash, decides, is_for_write, None),
            PeerMessage::Lock { id, key, holder, .. } => (id, key.hash, true, true, Some(holder)),
            PeerMessage::Replicate {
                id,
                key,
                fallback_for: None,
                kind: ReplicationKind::Client | ReplicationKind::Patch,
                ..
            } => (id, key.hash, false, false, None),
            _ => return false,
        };
        // The node that placed a lock obeys it, unless it has restarted since. A restarted node announces its
        // decisions.
        let passes = |(holder, decider)| own == Some(holder) || decider == from.node && !decides;
        if self.locks.holder(hash).is_none_or(passes) {
            return false;
        }
        if self.wait(now, hash, Class::Plain, Sender::Peer(from), |frame| message.encode(frame)) {
            return true;
        }
        // A node that was paused may not know that another one has taken over its keys, and announces nothing.
        let is_refused = decides || is_for_write;
        if is_refused {
            let (hlc, found) = (self.replica.reading(now), Found::Refused(Refusal::Locked));
            out.send(from, &PeerMessage::ReadReply { id, hlc, state: ReplicaState::Fallback, found });
        }
        is_refused
    }

    /// Queues a frame at a locked key. Returns `false` if it has waited its longest time, or finds no memory.
    fn wait(
        &mut self,
        now: Now,
        hash: KeyHash,
        class: Class,
        sender: Sender,
        encode: impl FnOnce(&mut BytesMut),
    ) -> bool {
        let Some(mut until) = self.locks.wait_until(now.mono, class) else { return false };
        if let Sender::Client(_, deadline) = sender {
            until = until.min(deadline);
        }
        let mut frame = BytesMut::new();
        encode(&mut frame);
        let fits = until > now.mono && self.make_room_for(WAITER_BYTES + frame.len() as u64);
        if fits {
            self.locks.wait(Waiter { hash, class, sender, frame: frame[..].into(), until });
        }
        fits
    }

    /// Locks this copy for another node, unless this node is no owner. Returns `false` if there is no memory.
    pub(super) fn lock_for_peer(
        &mut self,
        now: Now,
        from: NodeId,
        key: &KeyRef<'_>,
        id: TransactionId,
        lease_ms: u32,
    ) -> bool {
        if self.state_for(key) == ReplicaState::Fallback {
            return true;
        }
        let fits = self.make_room_for(LOCK_BYTES);
        if fits {
            let lease = Duration::from_millis(u64::from(lease_ms)).min(LEASE_MAX);
            self.locks.lock(key.hash, id, from, now.mono + lease);
        }
        fits
    }

    /// Starts the requests again whose lock or wait has ended.
    #[cold]
    pub(super) fn resume_waiters(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        while let Some(Waiter { hash, sender, frame, .. }) = self.locks.resume_next() {
            self.resume(now, hash, sender, &frame, out);
        }
    }

    /// Starts a request again from its frame. Returns the operation of a client's request.
    pub(super) fn resume<'a>(
        &mut self,
        now: Now,
        hash: KeyHash,
        sender: Sender,
        frame: &'a [u8],
        out: &mut dyn ShardOutbox,
    ) -> Option<Op<'a>> {
        let (frame_type, id, mut decoder) = Decoder::start(frame).expect("this shard encoded the frame");
        match sender {
            Sender::Client(origin, deadline) => {
                let request = Request::decode(id, &mut decoder).expect("this shard encoded the request");
                let deadline_ms = u32::try_from(deadline.since(now.mono).as_millis()).unwrap_or(u32::MAX);
                self.start(now, origin, hash, &Request { deadline_ms, ..request }, out);
                Some(request.op)
            }
            Sender::Peer(from) => {
                let message = PeerMessage::decode(frame_type, id, &mut decoder).ok().flatten();
                self.on_peer_message(now, from, message.expect("this shard encoded the message"), out);
                None
            }
        }
    }

    /// Ends the leases and waits that are over, and replays the batch logs that are due.
    pub(super) fn on_transactions_due(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        for Lapsed { namespace, hash, key } in self.locks.expire(now.mono) {
            let Some(slot) = self.replica.slot(namespace) else { continue };
            let Lookup::Found(held) = self.replica.peek(slot, hash, &key) else { continue };
            if let Some(entry) = with_new_run(&held, self.config.actor) {
                self.replica.raise_clock(entry.version.hlc, now);
                // Without memory for the run, a late effect may be dropped.
                let _ = self.replica.hold(now, slot, &KeyRef { namespace, hash, key: &key }, &entry.as_entry(), false);
                self.mark_urgent(hash);
            }
        }
        let (replays, abandoned) = self.batch_log.take_due(now.mono);
        self.stats.batch_logs_abandoned += abandoned;
        for replay in &replays {
            self.replay(now, replay, out);
        }
    }

    /// Sends a logged write to an owner of its key. This node comes first, because the sender's node may be the
    /// deciding owner, and dead. Its shard for the key may be another one, so the write travels as a message.
    fn replay(&mut self, now: Now, replay: &Replay, out: &mut dyn ShardOutbox) {
        let (write, view) = (replay.write(), &*self.view);
        let hash = self.hasher.hash(write.namespace, write.key);
        let partition = hash.partition(self.config.partitions);
        let owners = view.owners(partition, self.replica.copies(write.namespace)).0.iter();
        let mut live: Vec<_> = owners.map(|owner| &view.members[usize::from(*owner)]).filter(|it| it.up).collect();
        live.sort_by_key(|member| member.node != view.me);
        let Some(to) = live.get(replay.attempt % live.len().max(1)) else { return };
        // The larger side of a network partition has probably applied the effect. Without its base, the smaller side
        // would apply it in another run.
        let members = || view.members.iter().filter(|member| !view.replaced.contains(&member.node));
        let urgency = match replay.urgency {
            Urgency::LastChance if 2 * members().filter(|member| member.up).count() <= members().count() => {
                Urgency::Overdue
            }
            urgency => urgency,
        };
        let overdue = (urgency != Urgency::Normal).then(|| step::with_urgency(write.step, urgency)).flatten();
        let any_owner = Consistency { read: Quorum::Default, write: Quorum::Exactly(1), mode: Some(Mode::Sloppy) };
        let request = Request {
            id: 0,
            deadline_ms: u32::try_from(WRITE_TIMEOUT.as_millis()).unwrap_or(u32::MAX),
            sent: now.mono.millis(),
            consistency: if overdue.is_some() { any_owner } else { Consistency::default() },
            namespace: write.namespace,
            key: write.key,
            op: Op::Transact { step: overdue.as_deref().unwrap_or(write.step) },
            vote: None,
            options: Default::default(),
        };
        self.stats.effects_replayed += 1;
        let to = PeerShard { node: to.node, shard: partition.0 % to.shards.max(1) };
        out.send(to, &PeerMessage::Forward { id: replay.id, hash, hops: 0, request });
    }

    /// An owner has answered a replayed write.
    pub(super) fn on_replay_reply(&mut self, now: Mono, reply: &Reply<'_>) {
        if matches!(reply.status, Status::Ok | Status::NoSuchNamespace | Status::Invalid | Status::TooLarge) {
            self.batch_log.on_done(now, reply.id);
        }
    }

    /// The number of locked keys and of batch logs. Both are zero in a mesh at rest.
    pub fn open_transactions(&self) -> (usize, usize) {
        (self.locks.len(), self.batch_log.len())
    }
}
