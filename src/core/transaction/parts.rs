//! Commits an attempt by parts (commit/README.md, "Transactions"). The secondary parts get their votes first, and then
//! the primary part decides.
//!
//! Invariants:
//! - The primary part is sent only after each secondary part has reported its quorum.
//! - The sender decides nothing after that. It learns the outcome from the primary part.
//! - The id of a committed attempt ends when a quorum of each secondary part has its effects, or no intent is left.

use super::changes::Position;
use super::commit::{Abort, CONFLICTS_MAX};
use super::drafts::{Key, Transaction};
use super::effect::Effect;
use super::fences::{Resolved, persist, resolve_with};
use super::host::{Call, CallError, Host, Response, call};
use super::split::Part;
use super::step::{PartKey, PartRefusal, PartRequest, PartStep, Step};
use super::{EFFECT_BYTES_MAX, LEASE, RETRY_MS, WINDOW_BYTES, WINDOW_STEPS, millis, small};
use crate::id::NamespaceId;
use crate::time::Wall;
use crate::wire::Ttl;
use crate::wire::commit::{PrimaryPart, RECORD_KEPT_FOR, RequestId, RequestNumbers, Role};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The id of a committed attempt, until its secondary parts are stored.
#[derive(Debug)]
pub struct Finishing {
    numbers: Rc<RefCell<RequestNumbers>>,
    id: RequestId,
    missing: Cell<usize>,
}

impl Finishing {
    /// Takes the reply to one of the steps of `Host::finish`.
    pub fn on_reply(&self, response: &Response) {
        self.missing.update(|missing| missing - usize::from(!response.is_conflict));
        if self.missing.get() == 0 {
            self.numbers.borrow_mut().end(self.id);
        }
    }
}

/// A key, its new string, and the TTL.
pub type NewString<'a> = (&'a Bytes, &'a [u8], Ttl);

/// How `Transaction::overwrite` has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwritten {
    /// All strings are written, each with at least so many votes.
    Committed(u8),
    /// Nothing was written, because of conflicts or a lack of owners.
    Refused,
    /// Nothing was sent, because a write is invalid, or the strings are too many.
    NeedsDrafts,
}

/// How a commit by parts has ended.
pub(super) enum ByParts<E> {
    /// It has the fewest votes of a part.
    Committed(u8),
    /// Nothing was written, because a key has changed or has another intent. It has the first key of that part.
    Conflict(Key),
    /// Nothing was written. An attempt with locks or smaller parts may succeed.
    Declined,
    /// Nothing was written, because a step has failed.
    Failed(E),
    /// See `Abort::Fenced`.
    Fenced(RequestId),
}

/// What all steps of an attempt share.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub(super) has_locks: bool,
    /// The absent keys have no part. They are read again while all others have their intents.
    pub(super) reads_absent: bool,
    /// The milliseconds that the attempt may take beyond a small one.
    pub(super) work_ms: u64,
    pub(super) deadline: u64,
}

fn finish(part: &Part, id: RequestId, commits: bool, now: u64) -> Call {
    call(&part.first, &Step::Part(PartStep::Finish { id, commits }), now + RETRY_MS)
}

/// The number of first parts to send together, at least one.
fn window(parts: &[Part]) -> usize {
    let sent_before = parts.iter().scan(0, |bytes, part| Some(std::mem::replace(bytes, *bytes + part.keys.len())));
    sent_before.take(WINDOW_STEPS).take_while(|bytes| *bytes < WINDOW_BYTES).count()
}

/// Ends the secondary parts of a committed transaction, and waits until W nodes have stored them. Returns `false` if
/// an intent may be left: no read needs to meet that of a lowered quorum.
async fn finish_and_wait<H: Host>(host: &H, secondaries: &[Part], id: RequestId) -> Result<bool, Abort<H::Error>> {
    let mut has_ended = true;
    for parts in secondaries.chunk_by(|one, next| one.rank() == next.rank()).rev() {
        let results = host.send(parts.iter().map(|part| finish(part, id, true, host.millis())).collect()).await;
        // An owner without the intent no longer knows the keys of the part.
        let unsure = parts.iter().zip(results).filter(|(_, result)| !result.as_ref().is_ok_and(|it| !it.is_conflict));
        let unsure = Vec::from_iter(unsure.map(|(part, _)| part));
        has_ended &= unsure.iter().all(|part| part.lowered == 0);
        persist(host, unsure.into_iter().flat_map(Part::written_keys)).await.map_err(Abort::Unknown)?;
    }
    Ok(has_ended)
}

impl Transaction {
    /// Writes strings at one moment, without drafts. A later one of the same key wins. The transaction must have opened
    /// a key of the namespace for `Access::Overwrite`, and no draft.
    ///
    /// # Errors
    /// `Abort::Unknown`, if the outcome is unknown.
    pub async fn overwrite<H: Host>(
        &mut self,
        host: &H,
        (namespace, strings): (NamespaceId, &[NewString<'_>]),
        now: Wall,
        deadline: u64,
    ) -> Result<Overwritten, Abort<H::Error>> {
        let now = self.now(|| now);
        let Some(parts) = self.parts_of_strings(host, namespace, strings, now) else {
            return Ok(Overwritten::NeedsDrafts);
        };
        let terms = Terms { has_locks: false, reads_absent: false, work_ms: 0, deadline };
        for _ in 0..CONFLICTS_MAX {
            match self.commit_parts(host, &parts, terms).await? {
                ByParts::Committed(acks) => return Ok(Overwritten::Committed(acks)),
                ByParts::Conflict(key) => _ = self.contended.get_or_insert(key),
                ByParts::Declined | ByParts::Failed(_) | ByParts::Fenced(_) => break,
            }
        }
        Ok(Overwritten::Refused)
    }

    /// The request for the votes on these encoded keys, as the only part.
    fn request<'a>(&self, id: RequestId, namespace: NamespaceId, keys: &'a [u8], terms: Terms) -> PartRequest<'a> {
        let (flushed, times) = (self.rules[&namespace].flushed, self.times);
        let holder = terms.has_locks.then_some((self.id, small(millis(LEASE) + terms.work_ms)));
        PartRequest { id, role: Role::Primary, is_whole: true, flushed, holder, lowered: 0, times, fences: &[], keys }
    }

    /// Sends the chunks of all long effects but their last. It frees their changes, so the drafts must not run further
    /// commands. Returns the reason if that fails.
    pub(super) async fn stage<H: Host>(&mut self, host: &H, terms: Terms) -> Option<ByParts<H::Error>> {
        let (limits, numbers) = (self.limits, host.request_numbers());
        for key in self.keys(host, |_, slot| slot.draft.as_ref().is_some_and(|it| it.needs_chunks(&limits))).await {
            let mut next = Some(Position::default());
            while let Some(position) = next {
                let slot = self.slots.get_mut(&key).expect("it was just found");
                let (draft, mut keys, delta) =
                    (slot.draft.as_mut().expect("it has an effect"), Vec::new(), &mut Vec::new());
                (*delta, next) = draft.take_chunk(position, &limits);
                let effect = Some(Effect::Chunk { index: slot.chunks, is_last: false, delta });
                PartKey { key: &key.1, base: draft.base(), is_confirmed: true, floor: draft.floor(), effect }
                    .encode(&mut keys);
                slot.chunks += 1;
                let lowered = slot.lock.as_ref().map_or(0, |lock| lock.grant.lowered);
                // A chunk leaves no record.
                let id = numbers.borrow_mut().begin((host.millis(), host.wall()), 0);
                let request = PartRequest { lowered, ..self.request(id, key.0, &keys, terms) };
                let sent =
                    host.send(vec![call(&key, &Step::Part(PartStep::Stage(request)), terms.deadline)]).await.pop()?;
                if let Err(failure) = self.on_result(&key, sent) {
                    return Some(failure);
                }
                // The local shard may answer at once.
                host.pause().await;
            }
        }
        None
    }

    /// See the module.
    pub(super) async fn commit_parts<H: Host>(
        &mut self,
        host: &H,
        parts: &[Part],
        terms: Terms,
    ) -> Result<ByParts<H::Error>, Abort<H::Error>> {
        if parts.iter().any(|part| part.keys.len() > EFFECT_BYTES_MAX) {
            return Err(Abort::TooLarge);
        }
        let (primary, secondaries) = parts.split_last().expect("an attempt has a part");
        let (numbers, now) = (host.request_numbers(), host.millis());
        // The record of an unfinished attempt stays as long as the intents of its secondary parts.
        let id = numbers.borrow_mut().begin((now, host.wall()), terms.deadline.max(now) + millis(RECORD_KEPT_FOR / 2));
        let prepare = |this: &Self, part: &Part, role| {
            let (is_whole, lowered, fences) = (secondaries.is_empty(), part.lowered, &part.fences[..]);
            let request =
                PartRequest { role, is_whole, lowered, fences, ..this.request(id, part.first.0, &part.keys, terms) };
            call(&part.first, &Step::Part(PartStep::Prepare(request)), terms.deadline)
        };
        let ends = |parts: &[&Part]| parts.iter().map(|part| finish(part, id, false, host.millis())).collect();

        let (mut failure, mut prepared, mut unsure, mut acks) = (None, Vec::new(), Vec::new(), u8::MAX);
        let (namespace, key, lowered) = (primary.first.0, &primary.first.1[..], primary.lowered);
        let (role, mut unsent) =
            (Role::Secondary(PrimaryPart { namespace, key, lowered, delay_ms: small(terms.work_ms) }), secondaries);
        while failure.is_none() && !unsent.is_empty() {
            let sent;
            (sent, unsent) = unsent.split_at(window(unsent));
            for (part, result) in
                sent.iter().zip(host.send(sent.iter().map(|it| prepare(self, it, role)).collect()).await)
            {
                unsure.extend(result.as_ref().is_err_and(|failed| failed.maybe_applied).then_some(part));
                match self.on_result(&part.first, result) {
                    Ok(votes) => {
                        acks = acks.min(votes);
                        prepared.push(part);
                    }
                    Err(refused) => failure = failure.or(Some(refused)),
                }
            }
        }
        if failure.is_none() && terms.reads_absent {
            failure = match Box::pin(self.read_absent(host, terms.deadline, true)).await {
                Ok(true) => None,
                Ok(false) | Err(_) => Some(ByParts::Conflict(primary.first.clone())),
            };
        }
        let failure = match failure {
            Some(failure) => failure,
            None => match self.decide(host, primary, id, prepare(self, primary, Role::Primary)).await? {
                ByParts::Committed(votes) => {
                    if secondaries.is_empty() {
                        numbers.borrow_mut().end(id);
                    } else if self.is_durable() || parts.iter().any(|part| part.lowered > 0) {
                        if Box::pin(finish_and_wait(host, secondaries, id)).await? {
                            numbers.borrow_mut().end(id);
                        }
                    } else {
                        let finishing = Rc::new(Finishing { numbers, id, missing: secondaries.len().into() });
                        host.finish(
                            secondaries.iter().map(|it| finish(it, id, true, host.millis())).collect(),
                            finishing,
                        );
                    }
                    return Ok(ByParts::Committed(votes.min(acks)));
                }
                failure => failure,
            },
        };
        // An intent that this misses finds no commit at the primary part, and ends too.
        if !unsure.is_empty() {
            host.send_unawaited(ends(&unsure));
        }
        if !prepared.is_empty() {
            drop(host.send(ends(&prepared)).await);
        }
        numbers.borrow_mut().end(id);
        Ok(failure)
    }

    /// Sends the primary part. If its reply is lost, it asks the owners for the outcome.
    async fn decide<H: Host>(
        &mut self,
        host: &H,
        primary: &Part,
        id: RequestId,
        prepare: Call,
    ) -> Result<ByParts<H::Error>, Abort<H::Error>> {
        let error = match host.send(vec![prepare]).await.pop().ok_or(Abort::Malformed)? {
            Err(failed) if failed.maybe_applied => failed.error,
            result => return Ok(self.on_result(&primary.first, result).map_or_else(|it| it, ByParts::Committed)),
        };
        let (ids, deadline) = ([(primary.first.clone(), id)], host.millis() + RETRY_MS);
        match Box::pin(resolve_with(host, &ids, primary.lowered, deadline)).await.pop() {
            Some(Resolved::Committed { acks, .. }) => {
                // The record proves no disk, and no further copy.
                if self.is_durable() || primary.lowered > 0 {
                    Box::pin(persist(host, primary.written_keys())).await.map_err(Abort::Unknown)?;
                }
                Ok(ByParts::Committed(acks))
            }
            Some(Resolved::Aborted) => Ok(ByParts::Conflict(primary.first.clone())),
            _ => Err(Abort::Unknown(error)),
        }
    }

    /// The votes for the part with this first key, or why it has failed.
    fn on_result<E>(&mut self, first: &Key, result: Result<Response, CallError<E>>) -> Result<u8, ByParts<E>> {
        match result {
            Ok(Response { is_conflict: false, acks, .. }) => Ok(acks),
            Ok(Response { body, .. }) => Err(match PartRefusal::decode(&body) {
                Some(PartRefusal::Conflict(state)) => {
                    self.learn_of_node(first.0, &state);
                    ByParts::Conflict(first.clone())
                }
                Some(PartRefusal::Fenced(id)) => ByParts::Fenced(id),
                _ => ByParts::Declined,
            }),
            // Another attempt goes to another owner.
            Err(failed) if failed.maybe_applied => Err(ByParts::Conflict(first.clone())),
            Err(failed) => Err(ByParts::Failed(failed.error)),
        }
    }
}
