//! Commits an attempt by parts (commit/README.md, "Transactions"). A *part* has the keys that share their owners and
//! shards. The secondary parts get their votes first, and then the primary part decides.
//!
//! Invariants:
//! - The primary part is sent only after each secondary part has reported its quorum.
//! - The sender decides nothing after that. It learns the outcome from the primary part.
//! - The id of a committed attempt ends when a quorum of each secondary part has its effects, or no intent is left.

use super::RETRY_MS;
use super::commit::{Abort, CONFLICTS_MAX};
use super::drafts::{Key, Transaction};
use super::effect::Effect;
use super::fences::{OwnedFence, Resolved, persist, resolve};
use super::host::{Call, Host, Response, call};
use super::step::{Fence, PartKey, PartRefusal, PartRequest, PartStep, Rules, Step};
use crate::id::NamespaceId;
use crate::limits::KEY_BYTES_MAX;
use crate::time::Wall;
use crate::value::Hlc;
use crate::wire::Ttl;
use crate::wire::commit::{RequestId, RequestNumbers, Role};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::rc::Rc;

/// An attempt with more keys or bytes takes locks. An owner handles a part without a break.
const KEYS_MAX: usize = 1_024;
const BYTES_MAX: usize = 256 << 10;
/// The record of an unfinished attempt stays as long as the intents of its secondary parts.
const RECORD_KEPT_MS: u64 = 5 * 60_000;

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
    /// Nothing was sent, because a write is invalid, or the strings need locks.
    NeedsDrafts,
}

/// How a commit by parts has ended.
pub(super) enum ByParts {
    /// It has the fewest votes of a part.
    Committed(u8),
    /// Nothing was written, because a key has changed or has another intent. It has the first key of that part.
    Conflict(Key),
    /// Nothing was written. Locks may succeed, or give the reason.
    Declined,
    /// See `Abort::Fenced`.
    Fenced(RequestId),
}

/// See the module.
pub(super) struct Part {
    first: Key,
    /// See `Host::part_of`.
    place: u64,
    /// Encoded `PartKey`s.
    keys: Vec<u8>,
    fences: Vec<u8>,
    effects: usize,
    /// The effects that remove elements or keys, if the transaction is durable.
    removals: usize,
}

impl Part {
    /// On disk, additions precede removals. A crash of all nodes then loses no moved element. So the parts are stored
    /// in this order: 0 has no removals, 1 has both, and 2 has no additions.
    fn rank(&self) -> u8 {
        u8::from(self.removals > 0) + u8::from(self.removals > 0 && self.removals == self.effects)
    }

    fn written_keys(&self) -> impl Iterator<Item = Key> {
        let written = PartKey::all(&self.keys).flatten().filter(|it| it.effect.is_some());
        written.map(|it| (self.first.0, Bytes::copy_from_slice(it.key)))
    }

    fn finish<N>(&self, id: RequestId, commits: bool, now: u64) -> Call<N> {
        call(&self.first, &Step::Part(PartStep::Finish { id, commits }), now + RETRY_MS)
    }
}

/// Puts the primary part last; `None` if no order of these parts stores all additions first.
fn in_order(mut parts: Vec<Part>) -> Option<Vec<Part>> {
    // The keys of the primary part are locked for the shortest time.
    parts.sort_by_key(|part| (Reverse(part.rank()), part.effects));
    Some(parts).filter(|parts| !parts.is_empty() && parts.iter().filter(|part| part.rank() == 1).count() <= 1)
}

/// Ends the secondary parts of a committed transaction, and waits until the disks have them.
async fn finish_on_disks<H: Host>(host: &H, secondaries: &[Part], id: RequestId) -> Result<(), Abort<H::Error>> {
    for parts in secondaries.chunk_by(|one, next| one.rank() == next.rank()).rev() {
        let results = host.send(parts.iter().map(|part| part.finish(id, true, host.millis())).collect()).await;
        // An owner without the intent no longer knows the keys of the part.
        let unsure = parts.iter().zip(results).filter(|(_, result)| !result.as_ref().is_ok_and(|it| !it.is_conflict));
        persist(host, unsure.flat_map(|(part, _)| part.written_keys())).await.map_err(Abort::Unknown)?;
    }
    Ok(())
}

/// The part of a key, which is added if necessary; `None` if the `rules` of its namespace allow none.
#[inline]
fn part_for<'p>(
    host: &impl Host,
    parts: &'p mut Vec<Part>,
    (namespace, key): (NamespaceId, &Bytes),
    rules: &Rules,
) -> Option<&'p mut Part> {
    let place = host.part_of(namespace, key, Some(rules.part_copies).filter(|copies| *copies > 0)?)?;
    let at = parts.iter().position(|part| (part.place, part.first.0) == (place, namespace)).unwrap_or_else(|| {
        parts.push(Part {
            first: (namespace, key.clone()),
            place,
            keys: Vec::new(),
            fences: Vec::new(),
            effects: 0,
            removals: 0,
        });
        parts.len() - 1
    });
    parts.get_mut(at)
}

impl Transaction {
    /// The parts of this attempt, the primary one last; `None` if it needs locks.
    pub(super) fn parts(&self, host: &impl Host, used: usize) -> Option<Vec<Part>> {
        if self.times.is_some() || used > KEYS_MAX {
            return None;
        }
        let (mut parts, mut bytes) = (Vec::<Part>::new(), 0);
        // The commands of a pipeline move nothing between their keys.
        let has_order = self.is_durable() && !self.gives_way;
        let drafts = || self.slots.iter().filter_map(|(key, slot)| Some((key, slot, slot.draft.as_ref()?)));
        let early = drafts().filter(|(.., draft)| !has_order || !draft.has_shrunk());
        let late = has_order.then(|| drafts().filter(|(.., draft)| draft.has_shrunk()));
        for (key, slot, draft) in early.chain(late.into_iter().flatten()).filter(|(.., draft)| !draft.is_blank()) {
            bytes += draft.size_of_changes().1 + key.1.len();
            let part =
                part_for(host, &mut parts, (key.0, &key.1), self.rules.get(&key.0)?).filter(|_| bytes <= BYTES_MAX)?;
            if part.keys.is_empty() {
                part.keys.reserve(used * (bytes + 48).min(192));
            }
            let is_confirmed = slot.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_confirmed);
            let read = PartKey { key: &key.1, base: draft.base(), is_confirmed, floor: draft.floor(), effect: None };
            if draft.has_effect() {
                draft.with_effect(|effect| PartKey { effect: Some(effect), ..read }.encode(&mut part.keys));
                part.effects += 1;
                part.removals += usize::from(has_order && draft.has_shrunk());
            } else {
                read.encode(&mut part.keys);
            }
        }
        for (index, key) in (0..self.absent.len()).filter_map(|index| Some((index, self.absent.used_key(index)?))) {
            bytes += key.1.len();
            let (part, base) =
                (part_for(host, &mut parts, (key.0, &key.1), self.rules.get(&key.0)?)?, self.absent.revision(index));
            PartKey { key: &key.1, base: Some(base), is_confirmed: false, floor: Hlc::default(), effect: None }
                .encode(&mut part.keys);
        }
        // A record proves no disk, so its reader must persist the keys.
        let is_recorded = self.is_durable() && !self.fences.is_empty();
        let written = Vec::from_iter(parts.iter().filter(|_| is_recorded).flat_map(Part::written_keys));
        for fence @ OwnedFence { key, id, .. } in &self.fences {
            let part = part_for(host, &mut parts, (key.0, &key.1), self.rules.get(&key.0)?)?;
            let record = fence.record(&written);
            bytes += record.len();
            Fence { key: &key.1, id: *id, record: &record }.encode(&mut part.fences);
        }
        in_order(parts).filter(|_| bytes <= BYTES_MAX)
    }

    fn is_durable(&self) -> bool {
        self.rules.values().any(|rules| rules.is_durable)
    }

    /// As `parts`, for strings that overwrite their keys.
    fn parts_of_strings(
        &self,
        host: &impl Host,
        namespace: NamespaceId,
        strings: &[NewString<'_>],
        now: Wall,
    ) -> Option<Vec<Part>> {
        let (rules, mut parts) = (self.rules.get(&namespace)?, Vec::new());
        let bytes: usize = strings.iter().map(|(key, value, _)| key.len() + value.len() + 32).sum();
        if strings.len() > KEYS_MAX || bytes > BYTES_MAX {
            return None;
        }
        for &(key, value, ttl) in strings {
            let is_valid =
                (1..=KEY_BYTES_MAX).contains(&key.len()) && ttl != Ttl::Keep && rules.check_string(value).is_ok();
            let effect = Effect::Put { value, expires_at: rules.expiry(now, ttl).ok().filter(|_| is_valid)? };
            let part = part_for(host, &mut parts, (namespace, key), rules)?;
            if part.keys.is_empty() {
                part.keys.reserve(bytes.min(16 << 10));
            }
            PartKey { key, base: None, is_confirmed: false, floor: Hlc::default(), effect: Some(effect) }
                .encode(&mut part.keys);
            part.effects += 1;
        }
        in_order(parts)
    }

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
        for _ in 0..CONFLICTS_MAX {
            match self.commit_parts(host, &parts, deadline).await? {
                ByParts::Committed(acks) => return Ok(Overwritten::Committed(acks)),
                ByParts::Conflict(key) => _ = self.contended.get_or_insert(key),
                ByParts::Declined | ByParts::Fenced(_) => break,
            }
        }
        Ok(Overwritten::Refused)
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
        let id = numbers.borrow_mut().begin(now, deadline.max(now) + RECORD_KEPT_MS);
        let prepare = |this: &Self, part: &Part, role| {
            let (is_whole, flushed) = (secondaries.is_empty(), this.rules[&part.first.0].flushed);
            let request = PartRequest { id, role, is_whole, flushed, fences: &part.fences, keys: &part.keys };
            call(&part.first, &Step::Part(PartStep::Prepare(request)), deadline)
        };
        let finish = |part: &Part, commits| part.finish(id, commits, host.millis());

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
                ByParts::Committed(votes) => {
                    if secondaries.is_empty() {
                        numbers.borrow_mut().end(id);
                    } else if self.is_durable() {
                        Box::pin(finish_on_disks(host, secondaries, id)).await?;
                        numbers.borrow_mut().end(id);
                    } else {
                        let finishing = Rc::new(Finishing { numbers, id, missing: secondaries.len().into() });
                        host.finish(secondaries.iter().map(|part| finish(part, true)).collect(), finishing);
                    }
                    return Ok(ByParts::Committed(votes.min(acks)));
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
        let error = match host.send(vec![prepare]).await.pop().ok_or(Abort::Malformed)? {
            Ok(Response { is_conflict: false, acks, .. }) => return Ok(ByParts::Committed(acks)),
            Ok(refused) => return Ok(self.on_refused(primary, &refused)),
            Err(failed) if failed.maybe_applied => failed.error,
            Err(_) => return Ok(ByParts::Declined),
        };
        match Box::pin(resolve(host, &[(primary.first.clone(), id)], true, host.millis() + RETRY_MS)).await.pop() {
            Some(Resolved::Committed { acks, .. }) => {
                // The record proves no disk.
                if self.is_durable() {
                    Box::pin(persist(host, primary.written_keys())).await.map_err(Abort::Unknown)?;
                }
                Ok(ByParts::Committed(acks))
            }
            Some(Resolved::Aborted) => Ok(ByParts::Conflict(primary.first.clone())),
            _ => Err(Abort::Unknown(error)),
        }
    }

    fn on_refused(&mut self, part: &Part, refused: &Response) -> ByParts {
        match PartRefusal::decode(&refused.body) {
            Some(PartRefusal::Conflict(state)) => {
                self.learn_of_node(part.first.0, &state);
                ByParts::Conflict(part.first.clone())
            }
            Some(PartRefusal::Fenced(id)) => ByParts::Fenced(id),
            _ => ByParts::Declined,
        }
    }
}
