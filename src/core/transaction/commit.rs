//! Commits the drafts of a transaction, or finds that its program must run again (transaction/README.md).
//!
//! | the attempt | steps |
//! |---|---|
//! | only reads | `Read` for each key |
//! | uses one key | `Apply`, on the condition that the key is unchanged |
//! | uses several keys | `Prepare` for each part, and `Finish` for each secondary one |
//! | is very large, or has met conflicts | `Lock` for each key; `Log`; `Write` for each effect; `Forget` |
//!
//! Invariants:
//! - `Rerun`, and every `Abort` but `Unknown` and `Lost`, mean that nothing was written.
//! - Once a log may be stored or a write is sent, the transaction only rolls forward.

use super::absent::Usage;
use super::drafts::{Key, Transaction};
use super::host::{Host, Response, call};
use super::parts::ByParts;
use super::step::{KeyState, ScriptTimes, Step};
use super::{Draft, EFFECT_BYTES_MAX, WINDOW_STEPS};
use crate::value::Version;
use crate::wire::commit::RequestId;

/// After this many conflicts a transaction takes locks.
pub(super) const CONFLICTS_MAX: u32 = 2;
/// A long program may run again so often after its deadline, because it needs that many runs to get its locks.
const LATE_RERUNS_MAX: u32 = 3;
/// A transaction that holds locks waits this many milliseconds for the read of an absent key, and then locks the key.
/// The key's lock may belong to a transaction that waits for this one.
const ABSENT_READ_MS: u64 = 900;
/// The read of so many absent keys gets a millisecond.
pub(super) const ABSENT_PER_MS: usize = 8;

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The transaction is done, and its results may leave.
    Committed {
        /// The fewest replicas that acknowledged one of its writes; `None` if it wrote nothing.
        acks: Option<u8>,
    },
    /// A draft was stale. Run the program again, and commit again.
    Rerun,
}

/// Why a transaction ended without a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Abort<E> {
    /// A step failed, and nothing was written.
    Failed(E),
    /// Other transactions held or changed its keys until its deadline.
    Timeout,
    /// Its effects exceed `EFFECTS_BYTES_MAX`, or one of them does not fit a frame.
    TooLarge,
    /// The forwarded request with this id must not run here (`Transaction::set_fences`).
    Fenced(RequestId),
    /// A node sent a malformed reply.
    Malformed,
    /// A write was not acknowledged. Either all effects are applied, perhaps later from the log, or none.
    Unknown(E),
    /// As `Unknown`: owners have lost the parts of a long effect again and again.
    Lost,
}

/// The totals of an attempt.
#[derive(Default)]
struct Survey {
    used: usize,
    effects: usize,
    /// The number and the bytes of the changed elements.
    changes: (usize, usize),
    has_locks: bool,
    has_long_effect: bool,
    /// A quorum has not reported the state of a used key.
    is_unconfirmed: bool,
    /// That is so for a key which its owner may have evicted.
    may_miss_value: bool,
}

/// The result of a read of the absent keys.
#[derive(PartialEq, Eq)]
enum Absence {
    Holds,
    /// It holds, but some keys have moved into slots, and need locks.
    NeedsLocks,
    /// A key could not be read, and has moved into a slot.
    Unknown,
}

impl Transaction {
    /// Ends an attempt. `deadline` is the time on the host's clock after which no further lock or check begins.
    ///
    /// # Errors
    /// The transaction is over; see [`Abort`].
    pub async fn commit<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        let survey = self.survey(host).await;
        self.late_attempts += u32::from(host.millis() >= deadline);
        let deadline = deadline.max(host.millis() + 1) + self.work_ms(survey.changes);
        match self.try_commit(host, &survey, deadline).await {
            Ok(Verdict::Rerun) if host.millis() < deadline && self.late_attempts <= LATE_RERUNS_MAX => {
                self.restart(host).await;
                Ok(Verdict::Rerun)
            }
            ended => {
                self.release(host).await;
                if matches!(ended, Ok(Verdict::Rerun)) { Err(Abort::Timeout) } else { ended }
            }
        }
    }

    /// Ends an attempt whose program has failed. Returns whether it should run again, because it has read a stale
    /// draft, which may have caused the failure. Otherwise the transaction is over, and nothing was written.
    pub async fn fail<H: Host>(&mut self, host: &H, deadline: u64) -> bool {
        self.release(host).await;
        let survey = self.survey(host).await;
        let is_stale =
            self.conflicts < CONFLICTS_MAX && self.validate(host, &survey, deadline).await.ok() == Some(Verdict::Rerun);
        self.restart(host).await;
        is_stale
    }

    async fn survey(&mut self, host: &impl Host) -> Survey {
        let (used, limits) = (self.absent.used(), self.limits);
        let mut all = Survey { used, is_unconfirmed: used > 0, ..Survey::default() };
        self.visit(host, |_, slot| {
            all.has_locks |= slot.may_be_locked;
            let Some(draft) = &slot.draft else { return };
            let (count, bytes) = draft.size_of_changes();
            (all.used, all.effects) = (all.used + 1, all.effects + usize::from(draft.has_effect()));
            all.changes = (all.changes.0 + count, all.changes.1 + bytes);
            all.has_long_effect |= draft.has_long_effect(&limits);
            all.is_unconfirmed |= !slot.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_confirmed);
            all.may_miss_value |= draft.base().is_some()
                && slot.snapshot.as_ref().is_some_and(|it| it.may_be_evicted && !it.is_confirmed);
        })
        .await;
        all
    }

    async fn try_commit<H: Host>(
        &mut self,
        host: &H,
        survey: &Survey,
        deadline: u64,
    ) -> Result<Verdict, Abort<H::Error>> {
        // Only a lock keeps a large collection at one version until the program has read it.
        let mut has_stale_draft = false;
        self.visit(host, |_, slot| {
            if slot.draft.as_ref().is_some_and(Draft::is_stale) {
                slot.snapshot.iter_mut().for_each(|snapshot| snapshot.is_confirmed = false);
                (slot.grant, has_stale_draft) = (None, true);
            }
        })
        .await;
        if has_stale_draft {
            self.conflicts = CONFLICTS_MAX;
        }
        let is_optimistic = self.conflicts < CONFLICTS_MAX && !survey.has_locks;
        if survey.effects == 0 && (is_optimistic || survey.used <= 1 && !survey.is_unconfirmed && !has_stale_draft) {
            return self.validate(host, survey, deadline).await;
        }
        let is_short = is_optimistic && !survey.has_long_effect;
        let may_have_parts = is_short && (survey.used > 1 || !self.fences.is_empty());
        if let Some(mut parts) = may_have_parts.then(|| self.parts(host, survey.used)).flatten() {
            if survey.may_miss_value {
                if self.read_bases(host, deadline).await? == Verdict::Rerun {
                    return Ok(Verdict::Rerun);
                }
                parts = self.parts(host, survey.used).unwrap_or(parts);
            }
            match self.commit_parts(host, &parts, deadline).await? {
                ByParts::Committed(acks) => return Ok(Verdict::Committed { acks: Some(acks) }),
                ByParts::Conflict(_) if self.gives_way && self.conflicts + 1 >= CONFLICTS_MAX => {
                    return Err(Abort::Timeout);
                }
                ByParts::Conflict(key) => {
                    self.conflicts += u32::from(self.read_bases(host, deadline).await? != Verdict::Rerun);
                    self.contended.get_or_insert(key);
                    return Ok(Verdict::Rerun);
                }
                ByParts::Fenced(id) => return Err(Abort::Fenced(id)),
                ByParts::Declined if self.gives_way => return Err(Abort::Timeout),
                ByParts::Declined => {}
            }
        } else if self.gives_way && !is_optimistic && !survey.has_locks {
            return Err(Abort::Timeout);
        }
        if let Some(first) = self.fences.first() {
            // Locks would leave no record. The request returns to its node, which takes them itself.
            if !is_optimistic && !has_stale_draft {
                return Err(Abort::Fenced(first.id));
            }
            Box::pin(self.give_up_fences(host, deadline)).await?;
        }
        if is_short && survey.used == 1 {
            return self.apply(host, deadline).await;
        }
        let (lease, mut checked) = (self.lease(survey.changes), None);
        loop {
            let commit_by = self.lock_all(host, lease, deadline).await?;
            if self.is_stale(host).await {
                return Ok(Verdict::Rerun);
            }
            // The absent keys must be read while all other locks are held.
            if checked.is_none_or(|(round, until)| round != self.id.round || until < host.millis()) {
                let absence = self.read_absent(host, deadline, true).await?;
                if absence != Absence::Holds {
                    checked = (absence == Absence::NeedsLocks).then_some((self.id.round, commit_by));
                    continue;
                }
            }
            return self.write_all(host, lease, commit_by).await;
        }
    }

    /// Whether an owner has reported another state than a draft began with, or a later time than this attempt has.
    async fn is_stale(&mut self, host: &impl Host) -> bool {
        let mut stale = None;
        self.visit(host, |key, slot| {
            if stale.is_none() && slot.is_stale() {
                stale = Some(key.clone());
            }
        })
        .await;
        let is_stale = stale.is_some() || self.times.is_some_and(|times| times.first <= self.time_floor);
        self.contended = self.contended.take().or(stale);
        is_stale
    }

    /// The times for a step on a key. Owners remember only those of a step that `writes`.
    pub(super) fn times_for(&self, writes: bool) -> Option<ScriptTimes> {
        let times = self.times?;
        Some(if writes { times } else { ScriptTimes { last: 0, ..times } })
    }

    /// Checks the reads of an attempt without effects. Each state was read before this check, and still holds without a
    /// lock. So all of them held at one moment.
    async fn validate<H: Host>(
        &mut self,
        host: &H,
        survey: &Survey,
        deadline: u64,
    ) -> Result<Verdict, Abort<H::Error>> {
        let (times, mut absence) = (self.times_for(false), Absence::Holds);
        if survey.used > 1 || survey.is_unconfirmed || times.is_some() && !survey.has_locks {
            let reads = self.keys(host, |_, slot| slot.draft.as_ref().is_some_and(|it| it.base().is_some())).await;
            for keys in reads.chunks(WINDOW_STEPS) {
                let known = |key| self.slots[key].draft.as_ref().and_then(Draft::base).unwrap_or_default();
                let calls = keys.iter().map(|key| call(key, &Step::Read { known: known(key), times }, deadline));
                for (key, result) in keys.iter().zip(host.send(calls.collect()).await) {
                    let body = result.map_err(|failed| Abort::Failed(failed.error))?.body;
                    self.learn(key, &KeyState::decode(&body).ok_or(Abort::Malformed)?, true);
                }
            }
            absence = self.read_absent(host, deadline, false).await?;
        }
        // The next attempt writes the tombstones for absent keys that may be evicted.
        let is_stale = self.is_stale(host).await || absence != Absence::Holds;
        self.conflicts += u32::from(is_stale);
        Ok(if is_stale { Verdict::Rerun } else { Verdict::Committed { acks: None } })
    }

    /// As `validate`, for the keys that an attempt with effects has read. The reads wait for the intents of others.
    async fn read_bases<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        self.validate(host, &Survey { is_unconfirmed: true, ..Survey::default() }, deadline).await
    }

    /// Reads the absent keys that the attempt has used. A key that has changed moves into a slot, and is stale there.
    async fn read_absent<H: Host>(
        &mut self,
        host: &H,
        deadline: u64,
        has_locks: bool,
    ) -> Result<Absence, Abort<H::Error>> {
        let (times, mut absence) = (self.times_for(false), Absence::Holds);
        let mut indexes = 0..self.absent.len();
        while !indexes.is_empty() && absence != Absence::Unknown {
            let used = indexes.by_ref().filter_map(|index| Some((index, self.absent.used_key(index)?)));
            let keys: Vec<(usize, Key)> = used.take(WINDOW_STEPS).collect();
            if keys.is_empty() {
                break;
            }
            if host.millis() >= deadline {
                return Err(Abort::Timeout);
            }
            let until = if has_locks { deadline.min(host.millis() + ABSENT_READ_MS) } else { deadline };
            let read = |(index, key): &(usize, Key)| {
                call(key, &Step::Read { known: self.absent.revision(*index), times }, until)
            };
            for ((index, key), result) in keys.iter().zip(host.send(keys.iter().map(read).collect()).await) {
                let body = match result {
                    Ok(response) => response.body,
                    Err(failed) if !has_locks => return Err(Abort::Failed(failed.error)),
                    Err(_) => {
                        self.give_slot(key, *index, false);
                        absence = Absence::Unknown;
                        continue;
                    }
                };
                let state = KeyState::decode(&body).ok_or(Abort::Malformed)?;
                let revision = state.revision.ok_or(Abort::Malformed)?;
                // The collection of a tombstone is no change.
                let is_unchanged = revision == self.absent.revision(*index) || revision.version == Version::ZERO;
                let needs_tombstone = state.may_be_evicted && self.absent.usage(*index) == Usage::Deleted;
                if !is_unchanged || needs_tombstone || state.script_time.is_some() {
                    self.give_slot(key, *index, state.may_be_evicted);
                    self.learn(key, &state, true);
                    absence = if absence == Absence::Holds { Absence::NeedsLocks } else { absence };
                }
            }
        }
        Ok(absence)
    }

    /// Writes the effect of an attempt that used one key.
    async fn apply<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        let used = self.slots.iter().find_map(|(key, slot)| Some((key, slot.draft.as_ref()?)));
        let (key, draft) = used.expect("the attempt has an effect");
        let (key, base, floor, times) = (key.clone(), draft.base(), draft.floor(), self.times_for(true));
        let apply = draft.with_effect(|effect| call(&key, &Step::Apply { base, floor, times, effect }, deadline));
        if apply.step.len() > EFFECT_BYTES_MAX {
            return Err(Abort::TooLarge);
        }
        match host.send(vec![apply]).await.pop().ok_or(Abort::Malformed)? {
            Ok(Response { is_conflict: false, acks, .. }) => Ok(Verdict::Committed { acks: Some(acks) }),
            Ok(Response { body, .. }) => {
                self.learn(&key, &KeyState::decode(&body).ok_or(Abort::Malformed)?, true);
                self.contended.get_or_insert(key);
                self.conflicts += 1;
                Ok(Verdict::Rerun)
            }
            Err(failed) if failed.maybe_applied => Err(Abort::Unknown(failed.error)),
            Err(failed) => Err(Abort::Failed(failed.error)),
        }
    }
}
