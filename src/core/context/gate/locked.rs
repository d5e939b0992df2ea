//! Makes requests wait at keys that transactions have locked.
//!
//! | request at a locked key | waits | and then |
//! |---|---|---|
//! | read; copy of another coordinator's write; retry; lock of an older transaction | no | passes |
//! | plain write | 40 ms | is refused, and its sender repeats it |
//! | edit, conditional write | 100 ms | the same |
//! | lock of a younger transaction | 100 ms; 40 ms at another owner's copy | gets `Conflict` |

use super::locks::{Class, LOCK_BYTES};
use super::queue::{Reason, Waiter};
use super::waiting;
use crate::context::Context;
use crate::id::{KeyHash, TransactionId};
use crate::intent::{Classified, Intent};
use crate::limits::TIMER_SLACK;
use crate::origin::{Origin, Sender};
use crate::transaction::LEASE_MAX;
use crate::transaction::step::Step;
use bytes::BytesMut;
use std::time::Duration;

/// A plain request is refused after this time. It is below the soft timeout of a read, so no breaker opens.
pub(crate) const PLAIN_WAIT: Duration = Duration::from_millis(40);
/// An edit or a lock request is refused after this time. It is below the soft timeout of a forwarded write.
const EDIT_WAIT: Duration = Duration::from_millis(100);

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

/// The class in which a request waits at a lock; `None` if it passes.
fn class_of(intent: &Intent<'_>) -> Option<Class> {
    match *intent {
        Intent::Write { .. } => Some(Class::Plain),
        Intent::Replace(..) | Intent::Mutate { .. } => Some(Class::Edit),
        Intent::Step(_, Some(Step::Lock(request))) => Some(Class::Lock(request.id)),
        Intent::Step(_, Some(ref step @ Step::Apply { .. })) => {
            Some(if step.is_plain_write() { Class::Plain } else { Class::Edit })
        }
        // A part looks at the locks of all its keys itself.
        Intent::Step(..) | Intent::Read | Intent::Query(_) | Intent::Vote { .. } => None,
        Intent::Inspect | Intent::List { .. } => None,
    }
}

impl Context {
    /// Whether a request can be answered at once although its key may be locked, and resumes no other request.
    #[inline]
    pub(crate) fn passes_alone(&self, Classified { hash, intent, .. }: &Classified<'_>) -> bool {
        let is_draft = matches!(intent, Intent::Step(_, Some(Step::Peek { .. } | Step::Try(_))));
        let only_reads = || is_draft || class_of(intent).is_none() && !matches!(intent, Intent::Step(..));
        !self.intents.blocks(*hash) && (!self.locks.contains(*hash) || only_reads())
    }

    /// Decides on a request that this shard coordinates, if its key is locked.
    #[inline]
    pub(crate) fn pass_lock(&mut self, origin: Origin, classified: &Classified<'_>) -> LockPassage {
        let hash = classified.hash;
        let Some(Some(class)) = self.locks.contains(hash).then(|| class_of(&classified.intent)) else {
            return LockPassage::Passes;
        };
        let longest = match class {
            Class::Lock(id) if !self.locks.stops(hash, Some(id)) => return LockPassage::Passes,
            _ if classified.request.options.is_retry() => return LockPassage::Passes,
            Class::Plain => PLAIN_WAIT,
            Class::Edit | Class::Lock(_) => EDIT_WAIT,
        };
        let (sender, encode) = waiting(self.now.mono, origin, classified.request);
        match self.wait_for_end(hash, (class, longest), sender, encode) {
            true => LockPassage::Waits,
            false => LockPassage::Refused { is_lock: matches!(class, Class::Lock(_)) },
        }
    }

    /// Queues a frame at a lock or an intent. Returns `false` if it has waited for `longest`, or finds no memory.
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
        if waits {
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

    /// Locks this copy. Returns `false` if there is no memory.
    pub(crate) fn lock(&mut self, hash: KeyHash, id: TransactionId, lease_ms: u32) -> bool {
        let fits = self.make_room_for(LOCK_BYTES);
        if fits {
            self.locks.lock(hash, id, self.now.mono + Duration::from_millis(lease_ms.into()).min(LEASE_MAX));
        }
        fits
    }

    /// Ends the lock of a transaction, and drops the chunks of its long effect.
    pub(crate) fn unlock(&mut self, hash: KeyHash, id: TransactionId) {
        self.locks.unlock(hash, id);
        self.snapshots.effects.remove(&(hash, id));
    }
}

#[cfg(test)]
mod tests;
