//! Takes and releases the locks of a transaction (README.md, "Locks").
//!
//! A transaction waits only for an older one, and takes the locks of younger ones away (wound-wait). It keeps its locks
//! and its age when it runs again, so the oldest one always ends.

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
        loop {
            let (now, mut has_all) = (host.millis(), true);
            for keys in self.keys(host, |_, slot| slot.needs_lock(now)).await.chunks(WINDOW_STEPS) {
                if host.millis() >= deadline {
                    return Err(Abort::Timeout);
                }
                has_all &= self.lock(host, keys, lease, deadline).await?;
            }
            if has_all {
                return Ok(());
            }
        }
    }

    /// Requests the locks of used keys. Returns `false` if an older transaction holds one.
    async fn lock<H: Host>(
        &mut self,
        host: &H,
        keys: &[Key],
        lease: u64,
        deadline: u64,
    ) -> Result<bool, Abort<H::Error>> {
        let (id, lease_ms) = (self.id, small(lease));
        let request = |key: &Key| {
            let slot = self.slots.get_mut(key).expect("a used key has a slot");
            let reported = slot.snapshot.as_ref().map(|snapshot| snapshot.revision);
            let known = slot.draft.as_ref().and_then(|draft| draft.base()).map(|_| reported.unwrap_or_default());
            (slot.lock, slot.may_be_locked) = (None, true);
            call(key, &Step::Lock(LockRequest { id, lease_ms, known }), deadline)
        };
        let (calls, renew_at, mut has_all) = (keys.iter().map(request).collect(), host.millis() + lease / 2, true);
        for (key, result) in keys.iter().zip(host.send(calls).await) {
            let Response { is_conflict, body, .. } = result.map_err(|failed| Abort::Failed(failed.error))?;
            if is_conflict {
                has_all = false;
                self.contended.get_or_insert_with(|| key.clone());
                continue;
            }
            let state = KeyState::decode(&body).ok_or(Abort::Malformed)?;
            self.learn(key, &state, true);
            let grant = state.grant.ok_or(Abort::Malformed)?;
            self.slot(key).lock = Some(Box::new(HeldLock { grant, revision: state.revision, renew_at }));
        }
        Ok(has_all)
    }
}
