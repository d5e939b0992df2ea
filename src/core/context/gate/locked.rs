//! Makes requests wait at keys that transactions have locked.
//!
//! | request at a locked key | waits | and then |
//! |---|---|---|
//! | read, plain write | 40 ms | is refused, and its sender repeats it |
//! | edit, conditional write, validation | 100 ms | the same |
//! | edit that its own node retries | until its deadline | has an unknown outcome |
//! | lock, of an older transaction or one without other locks | 100 ms | gets `Conflict` |
//! | any other lock | no | gets `Conflict` |

use super::locks::{Class, LOCK_BYTES, Lapsed};
use super::queue::{Reason, Waiter};
use super::waiting;
use crate::context::Context;
use crate::id::{KeyHash, NodeId, TransactionId};
use crate::intent::{Classified, Intent};
use crate::origin::{Origin, Sender};
use crate::storage::{Lookup, PutOptions};
use crate::transaction::LEASE_MAX;
use crate::transaction::effect::with_new_run;
use crate::transaction::step::Step;
use crate::wire::peer::KeyRef;
use bytes::BytesMut;
use std::time::Duration;

/// A plain request is refused after this time. It is below the soft timeout of a read, so no breaker opens.
pub(crate) const PLAIN_WAIT: Duration = Duration::from_millis(40);
/// An edit or a lock request is refused after this time. It is below the soft timeout of a forwarded write.
const EDIT_WAIT: Duration = Duration::from_millis(100);
/// Waits end up to this much early, so that one timeout serves many of them.
const TIMER_SLACK: Duration = Duration::from_millis(4);

/// How a request behaves at a key that `holder` has locked.
enum Conduct {
    Passes,
    Waits(Class),
    /// It is the lock of a younger transaction, which must release its other locks first.
    Dies,
}

/// As `Passage`, at a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockPassage {
    Passes,
    Waits,
    /// `is_lock`: the request wants the lock itself.
    Refused {
        is_lock: bool,
    },
}

fn conduct(intent: &Intent<'_>, holder: TransactionId) -> Conduct {
    match *intent {
        Intent::Inspect | Intent::List { .. } => Conduct::Passes,
        Intent::Read | Intent::Query(_) | Intent::Vote { .. } | Intent::Write { .. } => Conduct::Waits(Class::Plain),
        Intent::Replace(..) | Intent::Mutate { .. } => Conduct::Waits(Class::Edit),
        Intent::Step(_, step) => match step {
            Some(Step::Lock(request)) if request.id == holder => Conduct::Passes,
            Some(Step::Lock(request)) if request.may_wait || request.id < holder => {
                Conduct::Waits(Class::Lock(request.id))
            }
            Some(Step::Lock(_)) => Conduct::Dies,
            Some(Step::Write { id, .. }) if id == holder => Conduct::Passes,
            Some(ref step) if step.is_plain_write() => Conduct::Waits(Class::Plain),
            Some(Step::Read { .. } | Step::Persist | Step::Apply { .. } | Step::Write { .. }) => {
                Conduct::Waits(Class::Edit)
            }
            // It looks at the locks of all its keys itself.
            Some(Step::Part(_)) => Conduct::Passes,
            Some(Step::Peek { .. } | Step::Try(_) | Step::Unlock(_) | Step::Log { .. } | Step::Forget(_)) | None => {
                Conduct::Passes
            }
        },
    }
}

impl Context {
    /// Whether a request can be answered at once although its key may be locked, and resumes no other request.
    #[inline]
    pub(crate) fn passes_alone(&self, Classified { hash, intent, .. }: &Classified<'_>) -> bool {
        !self.intents.blocks(*hash)
            && self.locks.holder(*hash).is_none_or(|(holder, _)| {
                matches!(intent, Intent::Step(_, Some(Step::Peek { .. } | Step::Try(_))))
                    || matches!(conduct(intent, holder), Conduct::Passes)
                        && !self.waiters.has_waiters((*hash, Reason::Lock))
            })
    }

    /// Decides on a request that this shard coordinates, if its key is locked.
    #[inline]
    pub(crate) fn pass_lock(&mut self, origin: Origin, classified: &Classified<'_>) -> LockPassage {
        let Some((holder, _)) = self.locks.holder(classified.hash) else { return LockPassage::Passes };
        let class = match conduct(&classified.intent, holder) {
            Conduct::Passes => return LockPassage::Passes,
            Conduct::Waits(class) => class,
            Conduct::Dies => return LockPassage::Refused { is_lock: true },
        };
        let (sender, encode) = waiting(self.now.mono, origin, classified.request);
        let waits = match origin {
            // A refusal would leave the outcome of its first attempt unknown.
            Origin::Retry { .. } => self.wait_for_end(classified.hash, (class, LEASE_MAX), sender, encode),
            _ => self.wait_at_lock(classified.hash, class, sender, encode),
        };
        match class {
            _ if waits => LockPassage::Waits,
            Class::Plain | Class::Edit => LockPassage::Refused { is_lock: false },
            Class::Lock(_) => LockPassage::Refused { is_lock: true },
        }
    }

    /// Queues a frame at a locked key. Returns `false` if it has waited its longest time, or finds no memory.
    pub(crate) fn wait_at_lock(
        &mut self,
        hash: KeyHash,
        class: Class,
        sender: Sender,
        encode: impl FnOnce(&mut BytesMut),
    ) -> bool {
        self.wait_for_end(hash, (class, if class == Class::Plain { PLAIN_WAIT } else { EDIT_WAIT }), sender, encode)
    }

    /// As `wait_at_lock`, at a lock or an intent, and for at most `longest`.
    #[cold]
    pub(crate) fn wait_for_end(
        &mut self,
        hash: KeyHash,
        (class, longest): (Class, Duration),
        sender: Sender,
        encode: impl FnOnce(&mut BytesMut),
    ) -> bool {
        let (place, now) = ((hash, Reason::Lock), self.now.mono);
        let until = self.waiters.kept_limit(place).unwrap_or(now + longest);
        let has_time = until > now + TIMER_SLACK && !matches!(sender, Sender::Client(_, deadline) if deadline <= now);
        let until = if let Sender::Client(_, deadline) = sender { until.min(deadline) } else { until };
        let waits = has_time && self.wait(place, Waiter { class, ..Waiter::new(sender, Some(until), encode) });
        if waits && self.locks.contains(hash) {
            self.locks.report_end(hash);
        }
        waits
    }

    /// Takes the waiters of the next lock that has ended: plain requests before edits, edits before locks, and older
    /// transactions before younger ones.
    pub(crate) fn take_unlocked(&mut self) -> Option<(KeyHash, Vec<Waiter>)> {
        let hash = self.locks.next_ended()?;
        let mut waiters = self.waiters.take_all((hash, Reason::Lock));
        waiters.sort_by_key(|waiter| waiter.class);
        Some((hash, waiters))
    }

    /// Takes the waiters of the next lock that have waited their longest time.
    pub(crate) fn take_overdue_at_lock(&mut self) -> Option<(KeyHash, Vec<Waiter>)> {
        let time = self.now.mono + TIMER_SLACK;
        let hash = self.waiters.first_overdue(Reason::Lock, time)?;
        Some((hash, self.waiters.take_overdue((hash, Reason::Lock), time)))
    }

    /// Locks this copy for another node. Returns `false` if there is no memory.
    pub(crate) fn lock_for_peer(
        &mut self,
        from: NodeId,
        key: &KeyRef<'_>,
        (id, lease_ms): (TransactionId, u32),
    ) -> bool {
        let fits = self.make_room_for(LOCK_BYTES);
        if fits {
            let lease = Duration::from_millis(u64::from(lease_ms)).min(LEASE_MAX);
            self.locks.lock(key.hash, id, from, self.now.mono + lease);
        }
        fits
    }

    /// Ends a lock as if its lease were over. Its effect may still arrive, so the key may begin a new run.
    pub(crate) fn abandon_lock(&mut self, hash: KeyHash, id: TransactionId) {
        self.locks.abandon(hash, id, self.now.mono);
        self.expire_locks();
    }

    /// Ends the leases that are over. A key with an open reservation begins a new run.
    pub(crate) fn expire_locks(&mut self) {
        for Lapsed { namespace, hash, key } in self.locks.expire(self.now.mono) {
            let Some(slot) = self.replica.slot(namespace) else { continue };
            let Lookup::Found(held) = self.replica.peek(slot, hash, &key) else { continue };
            if let Some(entry) = with_new_run(&held, self.config.actor) {
                self.replica.raise_clock(entry.version.hlc, self.now);
                let key = KeyRef { namespace, hash, key: &key };
                // Without memory for the run, a late effect may be dropped.
                let _ = self.replica.hold(self.now, slot, &key, &entry.as_entry(), PutOptions::default());
                self.mark_urgent(hash);
            }
        }
    }
}

#[cfg(test)]
mod tests;
