//! Takes and releases the locks of a transaction (README.md, "Locks").
//!
//! A transaction waits only for an older one, and takes the locks of younger ones away (wound-wait). It keeps its age,
//! and its locks when it runs again. So the oldest one always ends.

use super::commit::Abort;
use super::drafts::{HeldLock, Key, Slot, Transaction};
use super::host::{Host, Response, call};
use super::step::{KeyState, LockRequest, Step};
use super::{WINDOW_STEPS, small};

impl Slot {
    /// Whether its draft needs a lock, or a new one.
    fn needs_lock(&self, now: u64) -> bool {
        let reported = self.snapshot.as_ref().map(|snapshot| snapshot.revision);
        self.draft.as_ref().is_some_and(|draft| {
            let has_base = |lock: &HeldLock| draft.base().is_none() || reported.is_some() && lock.revision == reported;
            !self.lock.as_deref().is_some_and(|lock| has_base(lock) && now <= lock.renew_at)
        })
    }
}

impl Transaction {
    /// Releases all locks.
    pub async fn release<H: Host>(&mut self, host: &H) {
        let (mut calls, step, deadline) = (Vec::new(), Step::Unlock(self.id), host.millis() + super::RETRY_MS);
        self.visit(host, |key, slot| {
            if std::mem::take(&mut slot.may_be_locked) {
                calls.push(call(key, &step, deadline));
                slot.lock = None;
            }
        })
        .await;
        if !calls.is_empty() {
            host.send_unawaited(calls);
        }
    }

    /// Locks the used keys that have a slot.
    pub(super) async fn lock_all<H: Host>(
        &mut self,
        host: &H,
        lease: u64,
        deadline: u64,
    ) -> Result<(), Abort<H::Error>> {
        let mut awaited = None;
        loop {
            let (now, is_all) = (host.millis(), awaited.is_none());
            let keys = match awaited.take() {
                Some(key) => vec![key],
                None => self.keys(host, |_, slot| slot.needs_lock(now)).await,
            };
            for keys in keys.chunks(WINDOW_STEPS) {
                if host.millis() >= deadline {
                    return Err(Abort::Timeout);
                }
                awaited = self.lock(host, keys, lease, deadline).await?;
                // The wait has been long. It goes on without locks, which would hold up the writers of other keys.
                if let Some(key) = &awaited {
                    self.slot(key).may_be_locked = false;
                    self.release(host).await;
                    // Without memory for a waiter, the local shard refuses at once.
                    host.pause().await;
                    break;
                }
            }
            if is_all && awaited.is_none() {
                return Ok(());
            }
        }
    }

    /// Requests the locks of used keys. Returns the first one that an older transaction still holds.
    async fn lock<H: Host>(
        &mut self,
        host: &H,
        keys: &[Key],
        lease: u64,
        deadline: u64,
    ) -> Result<Option<Key>, Abort<H::Error>> {
        let (id, lease_ms) = (self.id, small(lease));
        let request = |key: &Key| {
            let slot = self.slots.get_mut(key).expect("a used key has a slot");
            let reported = slot.snapshot.as_ref().map(|snapshot| snapshot.revision);
            let known = slot.draft.as_ref().and_then(|draft| draft.base()).map(|_| reported.unwrap_or_default());
            (slot.lock, slot.may_be_locked) = (None, true);
            call(key, &Step::Lock(LockRequest { id, lease_ms, known }), deadline)
        };
        let (calls, renew_at, mut refused) = (keys.iter().map(request).collect(), host.millis() + lease / 2, None);
        for (key, result) in keys.iter().zip(host.send(calls).await) {
            let Response { is_conflict, body, .. } = result.map_err(|failed| Abort::Failed(failed.error))?;
            if is_conflict {
                refused.get_or_insert_with(|| key.clone());
                self.contended.get_or_insert_with(|| key.clone());
                continue;
            }
            let state = KeyState::decode(&body).ok_or(Abort::Malformed)?;
            self.learn(key, &state, true);
            let grant = state.grant.ok_or(Abort::Malformed)?;
            self.slot(key).lock = Some(Box::new(HeldLock { grant, revision: state.revision, renew_at }));
        }
        Ok(refused)
    }
}
