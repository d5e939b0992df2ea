//! Commits an attempt by parts (commit/README.md, "Transactions"). A *part* has the keys that share their owners and
//! shards. The secondary parts get their votes first, and then the primary part decides.
//!
//! Invariants:
//! - The primary part is sent only after each secondary part has reported its quorum.
//! - The sender decides nothing after that. It learns the outcome from the primary part.
//! - The id of a committed attempt ends only when a quorum of each secondary part has stored its effects.

use super::commit::{Abort, Verdict};
use super::drafts::{Key, Transaction};
use super::host::{Call, Host, Response, call};
use super::step::{PartKey, PartRefusal, PartRequest, PartStep, Step};
use super::{LEASE_MAX, RETRY_MS, millis};
use crate::wire::commit::{RequestId, RequestNumbers, Role};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// An attempt with more keys or bytes takes locks. An owner handles a part without a break.
const KEYS_MAX: usize = 1_024;
const BYTES_MAX: usize = 256 << 10;
/// The wait before the sender asks again for the outcome.
const RESOLVE_BACKOFF_MS: u64 = 20;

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

/// How a commit by parts has ended.
pub(super) enum ByParts {
    Committed(Verdict),
    /// Nothing was written, because a key has changed or has another intent. It has the first key of that part.
    Conflict(Key),
    /// Nothing was written. Locks may succeed, or give the reason.
    Declined,
}

/// See the module.
pub(super) struct Part {
    first: Key,
    /// See `Host::part_of`.
    place: u64,
    /// Encoded `PartKey`s.
    keys: Vec<u8>,
    effects: usize,
}

impl Transaction {
    /// The parts of this attempt, the primary one last; `None` if it needs locks.
    pub(super) fn parts(&self, host: &impl Host, used: usize) -> Option<Vec<Part>> {
        if self.times.is_some() || self.absent.used() > 0 || used > KEYS_MAX {
            return None;
        }
        let (mut parts, mut bytes, mut are_local) = (Vec::<Part>::new(), 0, true);
        let is_durable = self.rules.values().any(|rules| rules.is_durable);
        let drafts = || self.slots.iter().filter_map(|(key, slot)| Some((key, slot, slot.draft.as_ref()?)));
        // On disk, additions precede removals. A crash of all nodes then loses no moved element.
        let early = drafts().filter(|(.., draft)| !is_durable || !draft.has_shrunk());
        let late = is_durable.then(|| drafts().filter(|(.., draft)| draft.has_shrunk()));
        for (key, slot, draft) in early.chain(late.into_iter().flatten()).filter(|(.., draft)| !draft.is_blank()) {
            let copies = Some(self.rules.get(&key.0)?.part_copies).filter(|copies| *copies > 0)?;
            let (place, is_local) = host.part_of(key, copies)?;
            bytes += draft.size_of_changes().1 + key.1.len();
            if bytes > BYTES_MAX {
                return None;
            }
            let at = parts.iter().position(|part| (part.place, part.first.0) == (place, key.0)).unwrap_or_else(|| {
                let keys = Vec::with_capacity(if parts.is_empty() { used * (bytes + 64).min(256) } else { 256 });
                parts.push(Part { first: key.clone(), place, keys, effects: 0 });
                parts.len() - 1
            });
            let is_confirmed = slot.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_confirmed);
            let read = PartKey { key: &key.1, base: draft.base(), is_confirmed, floor: draft.floor(), effect: None };
            if draft.has_effect() {
                draft.with_effect(|effect| PartKey { effect: Some(effect), ..read }.encode(&mut parts[at].keys));
                parts[at].effects += 1;
            } else {
                read.encode(&mut parts[at].keys);
            }
            are_local &= is_local;
        }
        // The keys of the primary part are locked for the shortest time.
        parts.sort_by_key(|part| part.effects);
        // Only the proposer can confirm the disks, and they would delay the other parts.
        Some(parts).filter(|parts| !parts.is_empty() && (!is_durable || parts.len() == 1 && are_local))
    }

    /// See the module.
    pub(super) async fn commit_parts<H: Host>(
        &mut self,
        host: &H,
        parts: &[Part],
        deadline: u64,
    ) -> Result<ByParts, Abort<H::Error>> {
        let (primary, secondaries) = parts.split_last().expect("an attempt has a part");
        let (numbers, now) = (host.request_numbers(), host.millis());
        let id = numbers.borrow_mut().begin(now, deadline.max(now) + millis(LEASE_MAX));
        let prepare = |this: &Self, part: &Part, role| {
            let (is_whole, flushed) = (secondaries.is_empty(), this.rules[&part.first.0].flushed);
            let request = PartRequest { id, role, is_whole, flushed, keys: &part.keys };
            call(&part.first, &Step::Part(PartStep::Prepare(request)), deadline)
        };
        let finish = |part: &Part, commits| -> Call<H::Node> {
            call(&part.first, &Step::Part(PartStep::Finish { id, commits }), host.millis() + RETRY_MS)
        };

        let (mut failure, mut prepared, mut unsure, mut acks) = (None, Vec::new(), Vec::new(), u8::MAX);
        if !secondaries.is_empty() {
            let role = Role::Secondary(primary.first.0, &primary.first.1[..]);
            let results = host.send(secondaries.iter().map(|part| prepare(self, part, role)).collect()).await;
            for (part, result) in secondaries.iter().zip(results) {
                match result {
                    Ok(Response { is_conflict: false, acks: votes, .. }) => {
                        acks = acks.min(votes);
                        prepared.push(part);
                    }
                    Ok(refused) => failure = failure.or(Some(self.on_refused(part, &refused))),
                    // Another attempt goes to another owner.
                    Err(failed) if failed.maybe_applied => {
                        failure = failure.or(Some(ByParts::Conflict(part.first.clone())));
                        unsure.push(part);
                    }
                    Err(_) => failure = Some(ByParts::Declined),
                }
            }
        }
        let failure = match failure {
            Some(failure) => failure,
            None => match self.decide(host, primary, id, prepare(self, primary, Role::Primary)).await? {
                ByParts::Committed(Verdict::Committed { acks: votes }) => {
                    if secondaries.is_empty() {
                        numbers.borrow_mut().end(id);
                    } else {
                        let finishing = Rc::new(Finishing { numbers, id, missing: secondaries.len().into() });
                        host.finish(secondaries.iter().map(|part| finish(part, true)).collect(), finishing);
                    }
                    return Ok(ByParts::Committed(Verdict::Committed { acks: votes.map(|votes| votes.min(acks)) }));
                }
                failure => failure,
            },
        };
        // An intent that this misses finds no commit at the primary part, and ends too.
        if !unsure.is_empty() {
            host.send_unawaited(unsure.iter().map(|part| finish(part, false)).collect());
        }
        if !prepared.is_empty() {
            drop(host.send(prepared.iter().map(|part| finish(part, false)).collect()).await);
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
        prepare: Call<H::Node>,
    ) -> Result<ByParts, Abort<H::Error>> {
        let committed = |acks| Ok(ByParts::Committed(Verdict::Committed { acks: Some(acks) }));
        let error = match host.send(vec![prepare]).await.pop().ok_or(Abort::Malformed)? {
            Ok(Response { is_conflict: false, acks, .. }) => return committed(acks),
            Ok(refused) => return Ok(self.on_refused(primary, &refused)),
            Err(failed) if failed.maybe_applied => failed.error,
            Err(_) => return Ok(ByParts::Declined),
        };
        let (deadline, is_durable) = (host.millis() + RETRY_MS, self.rules[&primary.first.0].is_durable);
        while host.millis() < deadline {
            let resolve = call(&primary.first, &Step::Part(PartStep::Resolve(id)), deadline);
            match host.send(vec![resolve]).await.pop().ok_or(Abort::Malformed)? {
                // The record proves no disk.
                Ok(Response { is_conflict: false, .. }) if is_durable => break,
                Ok(Response { is_conflict: false, acks, .. }) => return committed(acks),
                Ok(refused) if PartRefusal::decode(&refused.body) == Some(PartRefusal::Forgotten) => break,
                Ok(_) => return Ok(ByParts::Conflict(primary.first.clone())),
                Err(_) => host.sleep_until(host.millis() + RESOLVE_BACKOFF_MS).await,
            }
        }
        Err(Abort::Unknown(error))
    }

    fn on_refused(&mut self, part: &Part, refused: &Response) -> ByParts {
        let Some(PartRefusal::Conflict(state)) = PartRefusal::decode(&refused.body) else { return ByParts::Declined };
        self.learn_of_node(part.first.0, &state);
        ByParts::Conflict(part.first.clone())
    }
}
