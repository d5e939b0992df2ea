//! Commits the drafts of a transaction, or finds that its program must run again (transaction/README.md).
//!
//! | the attempt | steps |
//! |---|---|
//! | only reads | `Read` for each key |
//! | uses one key | `Apply`, on the condition that the key is unchanged |
//! | uses several keys | `Prepare` for each part, and `Finish` for each secondary one |
//! | has met conflicts, or has a long effect | `Lock` for each key first; `Stage` for each chunk |
//!
//! Invariant: `Rerun`, and every `Abort` but `Unknown`, mean that nothing was written.

use super::absent::Usage;
use super::drafts::{Key, Transaction};
use super::host::{Host, Response, call};
use super::parts::{ByParts, Terms};
use super::split::KEYS_MAX;
use super::step::{KeyState, Step};
use super::{BACKOFF_MS, Draft, EFFECT_BYTES_MAX, EFFECTS_BYTES_MAX, LEASE, LEASE_MAX, WINDOW_STEPS, millis};
use crate::limits::transfer_time;
use crate::value::Version;
use crate::wire::commit::RequestId;

/// After this many conflicts a transaction takes locks.
pub(super) const CONFLICTS_MAX: u32 = 2;
/// A long program may run again so often after its deadline, because it needs that many runs to get its locks.
const LATE_RERUNS_MAX: u32 = 3;
/// A transaction with intents waits this many milliseconds for the read of an absent key, and then gives the key a
/// slot. The key's intent may belong to a transaction that waits for this one.
const ABSENT_READ_MS: u64 = 300;
/// The owners get a millisecond for so many keys, and for so many changed elements.
const KEYS_PER_MS: usize = 4;
const CHANGES_PER_MS: usize = 20;
/// Changed bytes get this multiple of their `transfer_time`, because the proposer's link carries several copies.
const TRANSFERS: u64 = 2;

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
    /// It uses several keys, and a member does not know the commit (`UPGRADING`).
    Upgrading,
    /// The owners have not confirmed the outcome. Either all effects are applied, perhaps later, or none.
    Unknown(E),
}

/// The totals of an attempt.
#[derive(Default)]
struct Survey {
    used: usize,
    effects: usize,
    /// The number and the bytes of the changed elements.
    changes: (usize, usize),
    has_long_effect: bool,
    /// An owner has run a mutation on another version of a large collection than its draft has read.
    has_stale_draft: bool,
    /// A quorum has not reported the state of a used key.
    is_unconfirmed: bool,
    /// That is so for a key which its owner may have evicted.
    may_miss_value: bool,
}

impl Transaction {
    /// Ends an attempt. `deadline` is the time on the host's clock after which no further lock or check begins.
    ///
    /// # Errors
    /// The transaction is over; see [`Abort`].
    pub async fn commit<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        let survey = self.survey(host).await;
        self.late_attempts += u32::from(host.millis() >= deadline);
        let work_ms = self.work_ms(&survey, host.millis());
        let deadline = deadline.max(host.millis() + 1) + work_ms;
        match self.try_commit(host, &survey, work_ms, deadline).await {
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
            let Some(draft) = &slot.draft else { return };
            if draft.is_stale() {
                slot.snapshot.iter_mut().for_each(|snapshot| snapshot.is_confirmed = false);
                (slot.lock, all.has_stale_draft) = (None, true);
            }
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

    /// The extra milliseconds that the locks and intents of this attempt get. It is an estimate from its size, or twice
    /// the duration of the last attempt if that is more.
    fn work_ms(&self, Survey { used, changes: (count, bytes), .. }: &Survey, now: u64) -> u64 {
        let of_size = (used / KEYS_PER_MS + count / CHANGES_PER_MS) as u64 + TRANSFERS * millis(transfer_time(*bytes));
        let measured = self.restarted_at.map_or(0, |restarted| now.saturating_sub(restarted)) + self.voting_ms;
        of_size.max(2 * measured).min(millis(LEASE_MAX))
    }

    async fn try_commit<H: Host>(
        &mut self,
        host: &H,
        survey: &Survey,
        work_ms: u64,
        deadline: u64,
    ) -> Result<Verdict, Abort<H::Error>> {
        // Only a lock keeps a large collection at one version until the program has read it.
        if survey.has_stale_draft {
            self.conflicts = CONFLICTS_MAX;
        }
        let has_commit = self.rules.values().all(|rules| rules.part_copies > 0);
        let is_settled = survey.effects == 0 && survey.used <= 1 && !survey.is_unconfirmed;
        let is_contended = self.conflicts >= CONFLICTS_MAX && !is_settled;
        if is_contended && self.gives_way {
            return Err(Abort::Timeout);
        }
        if survey.changes.1 > EFFECTS_BYTES_MAX {
            return Err(Abort::TooLarge);
        }
        let has_locks = has_commit && (is_contended || survey.has_long_effect);
        if has_locks {
            Box::pin(self.lock_all(host, millis(LEASE) + work_ms, deadline)).await?;
            if self.is_stale(host).await {
                return Ok(Verdict::Rerun);
            }
        }
        if survey.effects == 0 || survey.has_stale_draft {
            return self.validate(host, survey, deadline).await;
        }
        // All voters of a part remember the times of its scripts.
        if survey.used == 1 && self.fences.is_empty() && !has_locks && (self.times.is_none() || !has_commit) {
            return self.apply(host, deadline).await;
        }
        // A `Resolve` would miss the record of a lowered quorum. The request returns to its node.
        let is_lowered = || self.slots.values().any(|slot| slot.lock.as_ref().is_some_and(|it| it.grant.lowered > 0));
        if let Some(first) = self.fences.first().filter(|_| !has_commit || has_locks && is_lowered()) {
            return Err(Abort::Fenced(first.id));
        }
        if !has_commit {
            return Err(Abort::Upgrading);
        }
        if survey.may_miss_value && !has_locks && self.read_bases(host, deadline).await? == Verdict::Rerun {
            return Ok(Verdict::Rerun);
        }
        let reads_absent = self.absent.used() > if has_locks { 0 } else { KEYS_MAX };
        self.vote(host, survey, Terms { has_locks, reads_absent, work_ms, deadline }).await
    }

    /// Commits an attempt by parts.
    async fn vote<H: Host>(&mut self, host: &H, survey: &Survey, terms: Terms) -> Result<Verdict, Abort<H::Error>> {
        let began = host.millis();
        let unstaged = if survey.has_long_effect { Box::pin(self.stage(host, terms)).await } else { None };
        let ended = match unstaged {
            Some(failure) => failure,
            None => match self.parts(host, survey.used, terms.reads_absent).await {
                Some(parts) => self.commit_parts(host, &parts, terms).await?,
                None => ByParts::Declined,
            },
        };
        self.voting_ms = host.millis().saturating_sub(began);
        if terms.has_locks {
            // A part ends the locks of its keys.
            let is_committed = matches!(ended, ByParts::Committed(_));
            self.visit(host, |_, slot| {
                slot.may_be_locked &= !is_committed || slot.draft.as_ref().is_none_or(Draft::is_blank);
                slot.lock = None;
            })
            .await;
        }
        match ended {
            ByParts::Committed(acks) => return Ok(Verdict::Committed { acks: Some(acks) }),
            ByParts::Fenced(id) => return Err(Abort::Fenced(id)),
            ByParts::Failed(error) if terms.has_locks => return Err(Abort::Failed(error)),
            ByParts::Conflict(_) if terms.has_locks => {}
            ByParts::Conflict(key) if !self.gives_way || self.conflicts + 1 < CONFLICTS_MAX => {
                self.conflicts += u32::from(self.read_bases(host, terms.deadline).await? != Verdict::Rerun);
                self.contended.get_or_insert(key);
            }
            _ if self.gives_way => return Err(Abort::Timeout),
            _ if self.is_split => host.sleep_until(host.millis() + BACKOFF_MS).await,
            _ => (self.conflicts, self.is_split) = (CONFLICTS_MAX, terms.has_locks),
        }
        Ok(Verdict::Rerun)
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

    /// Checks the reads of an attempt without effects. Each state was read before this check, and still holds without
    /// an intent. So all of them held at one moment.
    async fn validate<H: Host>(
        &mut self,
        host: &H,
        survey: &Survey,
        deadline: u64,
    ) -> Result<Verdict, Abort<H::Error>> {
        let (times, mut are_absent) = (self.times, true);
        if survey.used > 1 || survey.is_unconfirmed || times.is_some() {
            let reads = self.keys(host, |_, slot| slot.draft.as_ref().is_some_and(|it| it.base().is_some())).await;
            for keys in reads.chunks(WINDOW_STEPS) {
                let known = |key| self.slots[key].draft.as_ref().and_then(Draft::base).unwrap_or_default();
                let calls = keys.iter().map(|key| call(key, &Step::Read { known: known(key), times }, deadline));
                for (key, result) in keys.iter().zip(host.send(calls.collect()).await) {
                    let body = result.map_err(|failed| Abort::Failed(failed.error))?.body;
                    self.learn(key, &KeyState::decode(&body).ok_or(Abort::Malformed)?, true);
                }
            }
            are_absent = self.read_absent(host, deadline, false).await?;
        }
        // The next attempt writes the tombstones for absent keys that may be evicted.
        let is_stale = self.is_stale(host).await || !are_absent;
        self.conflicts += u32::from(is_stale);
        Ok(if is_stale { Verdict::Rerun } else { Verdict::Committed { acks: None } })
    }

    /// As `validate`, for the keys that an attempt with effects has read. The reads wait for the intents of others.
    async fn read_bases<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        self.validate(host, &Survey { is_unconfirmed: true, ..Survey::default() }, deadline).await
    }

    /// Reads the absent keys that the attempt has used. Returns `false` if one has changed or could not be read. That
    /// key moves into a slot.
    pub(super) async fn read_absent<H: Host>(
        &mut self,
        host: &H,
        deadline: u64,
        has_intents: bool,
    ) -> Result<bool, Abort<H::Error>> {
        let (times, mut are_absent) = (self.times, true);
        let mut indexes = 0..self.absent.len();
        while !indexes.is_empty() && (are_absent || !has_intents) {
            let used = indexes.by_ref().filter_map(|index| Some((index, self.absent.used_key(index)?)));
            let keys: Vec<(usize, Key)> = used.take(WINDOW_STEPS).collect();
            if keys.is_empty() {
                break;
            }
            if host.millis() >= deadline {
                return Err(Abort::Timeout);
            }
            let until = if has_intents { deadline.min(host.millis() + ABSENT_READ_MS) } else { deadline };
            let read = |(index, key): &(usize, Key)| {
                call(key, &Step::Read { known: self.absent.revision(*index), times }, until)
            };
            for ((index, key), result) in keys.iter().zip(host.send(keys.iter().map(read).collect()).await) {
                let body = match result {
                    Ok(response) => response.body,
                    Err(failed) if !has_intents => return Err(Abort::Failed(failed.error)),
                    Err(_) => {
                        self.give_slot(key, *index, false);
                        are_absent = false;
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
                    are_absent = false;
                }
            }
        }
        Ok(are_absent)
    }

    /// Writes the effect of an attempt that used one key.
    async fn apply<H: Host>(&mut self, host: &H, deadline: u64) -> Result<Verdict, Abort<H::Error>> {
        let used = self.slots.iter().find_map(|(key, slot)| Some((key, slot.draft.as_ref()?)));
        let (key, draft) = used.expect("the attempt has an effect");
        let (key, base, floor, times) = (key.clone(), draft.base(), draft.floor(), self.times);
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
