//! Logs and writes the effects of a validated attempt that holds all its locks.
//!
//! The parts of a long effect reach their owner before the log is stored. They change no entry, so the transaction can
//! still abort if the owner has no memory for them.

use super::changes::Position;
use super::commit::{Abort, Verdict};
use super::drafts::{Key, Transaction, pause_if_due};
use super::effect::Effect;
use super::host::{Call, CallError, Host, Response, call};
use super::log::Log;
use super::step::{Step, Urgency};
use super::{EFFECT_BYTES_MAX, EFFECTS_BYTES_MAX, LEASE, RETRY_MS, WINDOW_BYTES, WINDOW_STEPS, millis};

/// The parts of an effect are sent at most this often, if owners lose them.
const STAGINGS_MAX: usize = 4;
/// Even in a late commit, long effects get the lease divided by this before the other effects are sent.
const HEAD_START_SHARE: u64 = 16;

/// The steps that write one effect.
struct Write<N> {
    /// The parts of a long effect, without the last one.
    parts: Vec<Call<N>>,
    last: Call<N>,
}

impl<N: Clone> Write<N> {
    fn steps(&self) -> impl Iterator<Item = &Call<N>> + Clone {
        self.parts.iter().chain([&self.last])
    }

    /// Sends the parts one after another. Returns `false` if the owner has lost an earlier one.
    async fn stage<H: Host<Node = N>>(&self, host: &H, deadline: u64) -> Result<bool, CallError<H::Error>> {
        for part in &self.parts {
            if send_one(host, Call { deadline, ..part.clone() }).await?.is_conflict {
                return Ok(false);
            }
            // The local shard answers at once.
            host.pause().await;
        }
        Ok(true)
    }
}

/// A long effect after its parts were sent. The replicas acknowledge its last part when they have pulled the result,
/// which may take several attempts.
struct Ending<H: Host> {
    write: Write<H::Node>,
    stagings: usize,
    maybe_applied: bool,
    /// The acknowledgements, or the last failure. That is `None` if an owner has lost the parts.
    result: Result<u8, Option<CallError<H::Error>>>,
}

impl<H: Host> Ending<H> {
    /// Takes the result of the last part, and sends lost parts again. Returns whether another attempt can succeed.
    async fn on_result(&mut self, host: &H, result: Result<Response, CallError<H::Error>>, deadline: u64) -> bool {
        let failed = match result {
            Ok(Response { is_conflict: false, acks, .. }) => {
                self.result = Ok(acks);
                return false;
            }
            Ok(_) => {
                // The host may have sent the step to another owner first, which had the parts.
                (self.stagings, self.maybe_applied, self.result) = (self.stagings + 1, true, Err(None));
                if self.stagings > STAGINGS_MAX {
                    return false;
                }
                let Err(failed) = self.write.stage(host, deadline).await else { return true };
                failed
            }
            Err(failed) => failed,
        };
        let is_transient = failed.maybe_applied || self.maybe_applied && failed.is_unreachable;
        self.maybe_applied |= failed.maybe_applied;
        self.result = Err(Some(CallError { maybe_applied: self.maybe_applied, ..failed }));
        is_transient
    }

    /// Sends the unacknowledged last parts concurrently, again and again until `deadline`.
    async fn end_all(all: &mut [Self], host: &H, deadline: u64) {
        let mut open: Vec<_> = all.iter_mut().filter(|it| it.result.is_err() && it.stagings <= STAGINGS_MAX).collect();
        while !open.is_empty() && host.millis() < deadline {
            let results = host.send(open.iter().map(|it| Call { deadline, ..it.write.last.clone() }).collect()).await;
            for (ending, result) in std::mem::take(&mut open).into_iter().zip(results) {
                if ending.on_result(host, result, deadline).await {
                    open.push(ending);
                }
            }
            if !open.is_empty() {
                host.back_off().await;
            }
        }
    }
}

async fn send_one<H: Host>(host: &H, call: Call<H::Node>) -> Result<Response, CallError<H::Error>> {
    host.send(vec![call]).await.pop().expect("a result for each step")
}

/// Takes the next steps to send together, at least one.
pub(super) fn window<N>(calls: &mut impl Iterator<Item = Call<N>>) -> Vec<Call<N>> {
    let (mut window, mut bytes) = (Vec::with_capacity(calls.size_hint().1.unwrap_or(0).min(WINDOW_STEPS)), 0);
    while window.len() < WINDOW_STEPS
        && bytes < WINDOW_BYTES
        && let Some(call) = calls.next()
    {
        bytes += call.step.len();
        window.push(call);
    }
    window
}

impl Transaction {
    /// See the module. The log must be stored by about `commit_by`.
    pub(super) async fn write_all<H: Host>(
        &mut self,
        host: &H,
        lease: u64,
        commit_by: u64,
    ) -> Result<Verdict, Abort<H::Error>> {
        let (waves, copies) = self.encode_effects(host).await;
        let steps = || waves.iter().flatten().flat_map(Write::steps);
        let sizes = || steps().map(|write| write.step.len() + write.key.1.len());
        let bytes = sizes().sum::<usize>();
        if bytes > EFFECTS_BYTES_MAX || sizes().any(|bytes| bytes > EFFECT_BYTES_MAX) {
            return Err(Abort::TooLarge);
        }
        let mut is_late = false;
        for long in waves.iter().flatten().filter(|write| !write.parts.is_empty()) {
            let is_staged = long.stage(host, commit_by).await;
            is_late = host.millis() >= commit_by || !is_staged.map_err(|failed| Abort::Failed(failed.error))?;
            if is_late {
                break;
            }
        }
        let needs_log = steps().nth(1).is_some();
        let mut log =
            if needs_log && !is_late { Some(Log::new(host, self.id, lease, bytes, steps()).await) } else { None };
        if let Some(log) = &mut log {
            let is_stored = log.store(host, copies, commit_by).await;
            if !matches!(is_stored, Ok(true)) {
                log.forget(host);
            }
            is_late = !is_stored.map_err(Abort::Failed)?;
        }
        if is_late {
            self.release(host).await;
            self.id.round += 1;
            return Ok(Verdict::Rerun);
        }
        // Nothing else depends on a single effect, so it is given up when its lock ends.
        let lock_ends = log.is_none().then(|| commit_by + millis(LEASE) / 2);
        let deadline = lock_ends.unwrap_or_else(|| host.millis() + RETRY_MS + lease);
        // A write ends its own lock.
        self.visit(host, |_, slot| slot.may_be_locked &= !slot.draft.as_ref().is_some_and(|it| it.has_effect())).await;
        self.release(host).await;
        let (mut acks, single) = (None, waves.iter().flatten().next().map(|write| write.last.key.clone()));
        for wave in waves {
            let writing = Self::write_wave(host, wave, (commit_by, deadline), lease);
            let written = match log.as_ref().filter(|log| log.is_metered()) {
                Some(log) => Box::pin(log.postponing(host, commit_by, writing)).await,
                None => writing.await,
            };
            match (written, &log) {
                (Ok(least), _) => acks = acks.into_iter().chain(least).min(),
                (Err(failed), Some(log)) => {
                    log.store_here(host).await;
                    return Err(failed.map_or(Abort::Lost, |failed| Abort::Unknown(failed.error)));
                }
                (Err(None), None) => return Err(Abort::Lost),
                (Err(Some(failed)), None) if failed.maybe_applied => return Err(Abort::Unknown(failed.error)),
                (Err(Some(failed)), None) => {
                    single.iter().for_each(|key| self.slot(key).may_be_locked = true);
                    return Err(Abort::Failed(failed.error));
                }
            }
        }
        log.iter().for_each(|log| log.forget(host));
        Ok(Verdict::Committed { acks })
    }

    /// Writes effects, and returns the fewest acknowledgements of one. The error is as in `Ending::result`.
    async fn write_wave<H: Host>(
        host: &H,
        mut wave: Vec<Write<H::Node>>,
        (commit_by, deadline): (u64, u64),
        lease: u64,
    ) -> Result<Option<u8>, Option<CallError<H::Error>>> {
        let long = wave.extract_if(.., |write| !write.parts.is_empty());
        let mut long: Vec<Ending<H>> =
            long.map(|write| Ending { write, stagings: 1, maybe_applied: false, result: Err(None) }).collect();
        // Long effects come first, so that plain reads find a moved collection under one of its keys. But the other
        // effects must arrive while their locks last.
        let head_start_ends = commit_by.max(host.millis() + lease / HEAD_START_SHARE);
        Ending::end_all(&mut long, host, head_start_ends.min(deadline)).await;
        let deadline = if long.is_empty() { deadline } else { deadline.max(host.millis() + RETRY_MS) };
        let mut acks: Option<u8> = None;
        let mut calls = wave.into_iter().map(|write| Call { deadline, ..write.last });
        while let window = window(&mut calls)
            && !window.is_empty()
        {
            for result in host.send(window).await {
                acks = acks.into_iter().chain([result?.acks]).min();
            }
        }
        Ending::end_all(&mut long, host, deadline.max(host.millis() + lease)).await;
        for ending in long {
            acks = acks.into_iter().chain([ending.result?]).min();
        }
        Ok(acks)
    }

    /// Encodes the effects in two waves, and returns the number of nodes that must store their log. It frees the
    /// changes of long effects, so the drafts must not run further commands.
    ///
    /// On disk, additions precede removals. A crash of all nodes, which loses the log, then loses no moved element.
    async fn encode_effects<H: Host>(&mut self, host: &H) -> ([Vec<Write<H::Node>>; 2], usize) {
        let (mut waves, mut copies, id) = ([Vec::new(), Vec::new()], 1, self.id);
        for (count, (key, slot)) in self.slots.iter_mut().enumerate() {
            pause_if_due(host, count).await;
            let Some(draft) = slot.draft.as_mut().filter(|draft| draft.has_effect()) else { continue };
            let (reservation, rules) = (slot.grant.as_ref().expect("it is locked").reservation, self.rules[&key.0]);
            let write = |key: &Key, effect: Effect<'_>| {
                call(key, &Step::Write { id, reservation, effect, urgency: Urgency::Normal }, 0)
            };
            let (mut parts, mut next) = (Vec::new(), draft.needs_parts(&self.limits).then(Position::default));
            while let Some(position) = next {
                let delta;
                (delta, next) = draft.take_part(position, &self.limits);
                parts.push(write(key, Effect::Part { index: position.part, is_last: false, delta: &delta }));
                host.pause().await;
            }
            let last = match super::small(parts.len()) {
                0 => draft.with_effect(|effect| write(key, effect)),
                index => write(key, Effect::Part { index, is_last: true, delta: &draft.last_part() }),
            };
            waves[usize::from(rules.is_durable && draft.has_shrunk())].push(Write { parts, last });
            copies = copies.max(usize::from(rules.write_quorum).saturating_sub(1));
        }
        (waves, copies)
    }
}
