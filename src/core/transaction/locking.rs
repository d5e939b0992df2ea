//! Takes and releases the locks of a transaction.
//!
//! A transaction waits for an older one only while it holds no lock (wait-die). It keeps its locks and its age when it
//! runs again, so the oldest one always ends.

use super::commit::{ABSENT_PER_MS, Abort};
use super::drafts::{Grant, Key, Slot, Transaction};
use super::host::{Call, Host, Response, call};
use super::step::{KeyState, LockRequest, ScriptTimes, Step};
use super::{Draft, LEASE, LEASE_MAX, Limits, WINDOW_STEPS, millis, small};
use crate::limits::transfer_time;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A value may grow by this much, and double, before its lock is requested again for the memory check.
const UNCHECKED_BYTES: usize = 4 << 10;
/// So many changed elements get a millisecond to reach their owners.
const CHANGES_PER_MS: usize = 20;
/// Changed bytes get this multiple of their `transfer_time`: once for the log, and once for the writes.
const TRANSFERS: u64 = 2;

impl Slot {
    /// Whether the lock suffices to commit this draft now.
    fn is_locked_for(&self, draft: &Draft, limits: &Limits, times: Option<ScriptTimes>, now: u64) -> bool {
        self.grant.as_ref().is_some_and(|grant| {
            let reported = self.snapshot.as_ref().map(|snapshot| snapshot.revision);
            let has_base = draft.base().is_none() || grant.revision.is_some() && grant.revision == reported;
            let has_memory = draft.bytes(limits) <= 2 * grant.bytes + UNCHECKED_BYTES;
            let has_times = times.is_none() || grant.times == times;
            has_base && has_memory && has_times && now <= grant.commit_by && draft.floor() < grant.reservation.at.hlc
        })
    }
}

impl Transaction {
    /// The milliseconds that the owners may need for this transaction's keys and `changes`.
    pub(super) fn work_ms(&self, (count, bytes): (usize, usize)) -> u64 {
        let of_names = self.slots.len() + self.absent.used() / ABSENT_PER_MS + count / CHANGES_PER_MS;
        of_names as u64 + TRANSFERS * millis(transfer_time(bytes))
    }

    /// The lease of this transaction's locks, in milliseconds.
    pub(super) fn lease(&self, changes: (usize, usize)) -> u64 {
        (millis(LEASE) + self.work_ms(changes)).min(millis(LEASE_MAX))
    }

    /// Releases all locks.
    pub async fn release<H: Host>(&mut self, host: &H) {
        let unlocks = self.unlocks(host).await;
        if !unlocks.is_empty() {
            host.send_unawaited(unlocks);
        }
    }

    /// The steps that release the locks, which this transaction then no longer counts as held.
    async fn unlocks<H: Host>(&mut self, host: &H) -> Vec<Call<H::Node>> {
        let (mut calls, mut step, id) = (Vec::new(), None, self.id);
        let deadline = host.millis() + self.lease((0, 0));
        self.visit(host, |key, slot| {
            if std::mem::take(&mut slot.may_be_locked) {
                let step: &Bytes = step.get_or_insert_with(|| Step::Unlock(id).encode().into());
                calls.push(Call { key: key.clone(), step: step.clone(), node: None, deadline });
                slot.grant = None;
            }
        })
        .await;
        calls
    }

    /// Locks the used keys that have a slot. Returns the time until which a commit may begin.
    pub(super) async fn lock_all<H: Host>(
        &mut self,
        host: &H,
        lease: u64,
        deadline: u64,
    ) -> Result<u64, Abort<H::Error>> {
        let mut contended: Option<Key> = None;
        loop {
            let wanted = match contended.take() {
                Some(key) => vec![key],
                None => match self.unlocked(host).await {
                    (wanted, commit_by) if wanted.is_empty() => return Ok(commit_by.min(host.millis() + lease / 2)),
                    (wanted, _) => wanted,
                },
            };
            let is_other_lock = |key: &Key, slot: &mut Slot| slot.may_be_locked && *key != wanted[0];
            let may_wait = wanted.len() == 1 && self.keys(host, is_other_lock).await.is_empty();
            for keys in wanted.chunks(WINDOW_STEPS) {
                if host.millis() >= deadline {
                    return Err(Abort::Timeout);
                }
                contended = self.lock(host, keys, may_wait, lease, deadline).await?;
                if contended.is_some() {
                    self.contended = self.contended.take().or_else(|| contended.clone());
                    let unlocks = self.unlocks(host).await;
                    // A lock that is not released ends with its lease.
                    drop(host.send(unlocks).await);
                    self.id.round += 1;
                    break;
                }
            }
        }
    }

    /// The used keys that need a new grant, and the earliest `commit_by` of the others. A grant from before a flush
    /// needs a new one too. Otherwise the flush would cover some effects and not others.
    async fn unlocked(&mut self, host: &impl Host) -> (Vec<Key>, u64) {
        let mut flushed = BTreeMap::new();
        self.visit(host, |key, slot| {
            if let Some(grant) = slot.grant.as_ref().filter(|_| slot.draft.is_some()) {
                let newest = flushed.entry(key.0).or_insert(grant.flushed);
                *newest = grant.flushed.max(*newest);
            }
        })
        .await;
        let (now, limits, mut commit_by) = (host.millis(), self.limits, u64::MAX);
        let times = [false, true].map(|writes| self.times_for(writes));
        let is_wanted = |key: &Key, slot: &mut Slot| {
            let Some(draft) = &slot.draft else { return false };
            let is_locked = slot.is_locked_for(draft, &limits, times[usize::from(draft.has_effect())], now);
            let ready = slot.grant.as_ref().filter(|grant| is_locked && flushed.get(&key.0) == Some(&grant.flushed));
            commit_by = ready.map_or(commit_by, |grant| grant.commit_by.min(commit_by));
            ready.is_none()
        };
        (self.keys(host, is_wanted).await, commit_by)
    }

    /// Requests the locks of used keys. Returns a key that another transaction holds, if there is one.
    async fn lock<H: Host>(
        &mut self,
        host: &H,
        keys: &[Key],
        may_wait: bool,
        lease: u64,
        deadline: u64,
    ) -> Result<Option<Key>, Abort<H::Error>> {
        let (id, lease_ms, times) = (self.id, small(lease), [false, true].map(|writes| self.times_for(writes)));
        let (mut calls, mut requests) = (Vec::with_capacity(keys.len()), Vec::with_capacity(keys.len()));
        for key in keys {
            let slot = self.slots.get_mut(key).expect("a used key has a slot");
            let draft = slot.draft.as_ref().expect("a used key has a draft");
            let reported = slot.snapshot.as_ref().map(|snapshot| snapshot.revision);
            let (known, times) =
                (draft.base().map(|_| reported.unwrap_or_default()), times[usize::from(draft.has_effect())]);
            let (floor, bytes, growth) = (draft.floor(), small(draft.bytes(&self.limits)), small(draft.growth()));
            let request = LockRequest { id, lease_ms, known, may_wait, floor, bytes, growth, times };
            calls.push(call(key, &Step::Lock(request), deadline));
            requests.push(request);
            (slot.grant, slot.may_be_locked) = (None, true);
        }
        let (commit_by, mut contended) = (host.millis() + lease / 2, None);
        for ((key, request), result) in keys.iter().zip(requests).zip(host.send(calls).await) {
            let Response { is_conflict, body, .. } = result.map_err(|failed| Abort::Failed(failed.error))?;
            if is_conflict {
                contended = Some(key.clone());
                continue;
            }
            let state = KeyState::decode(&body).ok_or(Abort::Malformed)?;
            self.learn(key, &state, true);
            let (reservation, flushed) = (state.reservation.ok_or(Abort::Malformed)?, state.rules.flushed);
            let (revision, bytes, times) = (state.revision, request.bytes as usize, request.times);
            self.slot(key).grant = Some(Box::new(Grant { reservation, revision, commit_by, bytes, flushed, times }));
        }
        Ok(contended)
    }
}
