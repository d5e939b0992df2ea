//! The intents of one shard: effects that this copy has voted for, and whose outcome it does not know
//! (commit/README.md). They stay outside the memtable, so hints, repair, disks and watchers never see them.
//!
//! | request at an intent | does |
//! |---|---|
//! | plain write, at the intent of a part | waits for the outcome; a copy does so in `acceptor::waits` |
//! | copy of a plain write that an edit would replace | the same |
//! | any other plain write, listing, draft | passes |
//! | edit that uses the commit | waits in its key's turn |
//! | any other | waits for the outcome, and is refused after 250 ms |
//!
//! Invariant: at most one intent covers a key.

use super::lock_table::{KEPT_ENTRIES, LockTable, spread};
use super::locks::Class;
use super::queue::Reason;
use super::{LockPassage, waiting};
use crate::context::ledger::Account;
use crate::context::voters::{VoterSet, Voters};
use crate::context::{Context, Source};
use crate::id::{KeyBytes, KeyHash, NamespaceId, NodeId};
use crate::intent::{Classified, Intent};
use crate::limits::READ_TIMEOUT;
use crate::origin::Origin;
use crate::storage::{NamespaceSlot, Reserve};
use crate::time::Mono;
use crate::transaction::step::Step;
use crate::value::large::Large;
use crate::value::mutation::with_empty_run;
use crate::value::{Entry, Hlc, Kind, OwnedEntry, Version};
use crate::wire::Request;
use crate::wire::commit::{AttemptId, ReplyRecord, RequestId, Role};
use crate::wire::peer::{KeyRef, ReplicaState, Replicated};
use hashbrown::HashTable;
use smallvec::SmallVec;
use std::time::Duration;

/// How long a request waits at an intent. No read lasts longer.
pub(crate) const INTENT_WAIT: Duration = READ_TIMEOUT;
/// The memory of a kept reply beside its bytes, even if it is the first of its sender.
pub(crate) const RECORD_BYTES: u64 = 256;
/// The memory of an intent beside its keys and records. It covers the state of a recovery.
const INTENT_BYTES: u64 = 320;
/// The memory of a key in an intent, beside its name and its effect.
const KEY_BYTES: u64 = 192;

/// One key of an intent.
#[derive(Debug)]
pub(crate) struct KeyEffect {
    pub(crate) hash: KeyHash,
    pub(crate) key: KeyBytes,
    pub(crate) base: Version,
    /// The new entry; `None` if there is none, or it is stored.
    pub(crate) effect: Option<OwnedEntry>,
    /// The collection that the chunks of a long delta have made. The effect has only its header.
    pub(crate) elements: Option<Box<Large>>,
}

impl KeyEffect {
    pub(crate) fn new(key: &KeyRef<'_>, base: Version, effect: Option<OwnedEntry>) -> Self {
        Self { hash: key.hash, key: KeyBytes::from(key.key), base, effect, elements: None }
    }

    pub(crate) fn key_ref(&self, namespace: NamespaceId) -> KeyRef<'_> {
        KeyRef { namespace, hash: self.hash, key: &self.key }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct WriteIntent {
    pub(crate) attempt: AttemptId,
    pub(crate) namespace: NamespaceId,
    pub(crate) role: Role<KeyBytes>,
    pub(crate) voters: Voters,
    /// An edit has one.
    pub(crate) keys: SmallVec<KeyEffect, 1>,
    /// See `ReplyRecord::all`. The first one of a part has the id of its transaction.
    pub(crate) records: Box<[u8]>,
    pub(crate) placed: Mono,
    /// When the next recovery begins.
    pub(crate) due: Mono,
    /// The recoveries that this node has begun.
    pub(crate) rounds: u8,
    /// Requests wait for its outcome.
    pub(crate) is_blocking: bool,
    /// The voters that may have restarted since it was placed.
    pub(crate) lost: VoterSet,
}

impl WriteIntent {
    /// The memory of an intent with these contents.
    pub(crate) fn bytes_for<'a>(keys: impl Iterator<Item = &'a KeyEffect>, records: &[u8]) -> u64 {
        let of_effect = |key: &KeyEffect| key.effect.as_ref().map_or(0, |effect| effect.as_entry().body.len());
        let of_keys: u64 = keys.map(|key| KEY_BYTES + (key.key.len() + of_effect(key)) as u64).sum();
        INTENT_BYTES + of_keys + records.len() as u64 + RECORD_BYTES * ReplyRecord::all(records).count() as u64
    }

    /// The keys that have an effect, each with its base.
    pub(crate) fn effects(&self) -> impl Iterator<Item = (KeyRef<'_>, Entry<'_>, Version)> {
        self.keys.iter().filter_map(|it| Some((it.key_ref(self.namespace), it.effect.as_ref()?.as_entry(), it.base)))
    }

    /// The transaction of a part.
    pub(crate) fn transaction(&self) -> Option<RequestId> {
        ReplyRecord::all(&self.records).next().filter(|_| self.role.is_part()).map(|record| record.id)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct WriteIntents {
    /// By the hash of its attempt, each with the memory that it is charged for.
    intents: LockTable<(WriteIntent, u64)>,
    /// The keys of parts, each with the hash of its attempt.
    part_keys: HashTable<(KeyHash, KeyHash)>,
    /// The attempts whose proposers have sent the committed entry.
    committed: Vec<(KeyHash, AttemptId)>,
}

impl WriteIntents {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.intents.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.intents.len()
    }

    /// The intent that covers a key.
    #[inline]
    pub(crate) fn covering(&self, hash: KeyHash) -> Option<&WriteIntent> {
        if self.is_empty() {
            return None;
        }
        self.get(self.part_keys.find(spread(hash), |(key, _)| *key == hash).map_or(hash, |(_, part)| *part))
    }

    /// The intent whose attempt has this hash.
    #[inline]
    pub(crate) fn get(&self, hash: KeyHash) -> Option<&WriteIntent> {
        self.intents.get(hash).map(|(intent, _)| intent)
    }

    pub(crate) fn get_mut(&mut self, hash: KeyHash) -> Option<&mut WriteIntent> {
        self.intents.get_mut(hash).map(|(intent, _)| intent)
    }

    /// The intent of this attempt.
    pub(crate) fn of(&self, hash: KeyHash, attempt: AttemptId) -> Option<&WriteIntent> {
        self.get(hash).filter(|intent| intent.attempt == attempt)
    }

    /// Whether an intent has this key, also one that no longer covers it.
    pub(crate) fn has_key(&self, hash: KeyHash) -> bool {
        let mut stalled = self.iter().filter(|(_, intent)| !intent.is_blocking);
        self.covering(hash).is_some() || stalled.any(|(_, intent)| intent.keys.iter().any(|key| key.hash == hash))
    }

    /// Whether requests wait at this key.
    #[inline]
    pub(crate) fn blocks(&self, hash: KeyHash) -> bool {
        self.covering(hash).is_some_and(|intent| intent.is_blocking)
    }

    /// Whether plain writes wait at this key. One that passed a part could be acknowledged before the transaction
    /// commits, although it follows the transaction.
    #[inline]
    pub(crate) fn blocks_writes(&self, hash: KeyHash) -> bool {
        self.covering(hash).is_some_and(|intent| intent.is_blocking && intent.role.is_part())
    }

    /// The version of a blocking effect that would replace a write of `version`, although its attempt has not read it.
    #[inline]
    pub(crate) fn effect_above(&self, key: &KeyRef<'_>, version: Version) -> Option<Version> {
        let mut effects = self.covering(key.hash).filter(|intent| intent.is_blocking)?.effects();
        let (_, effect, base) = effects.find(|(own, ..)| own == key)?;
        (base < version && version < effect.version).then_some(effect.version)
    }

    /// All of them, in no useful order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (KeyHash, &WriteIntent)> {
        self.intents.iter().map(|(hash, (intent, _))| (hash, intent))
    }

    /// The link to a node has closed.
    pub(crate) fn on_link_lost(&mut self, node: NodeId) {
        self.intents.values_mut().for_each(|(intent, _)| intent.lost |= intent.voters.bit(node));
    }

    /// The keys of the intents that `selects`, in their order.
    pub(crate) fn hashes(&self, selects: impl Fn(&WriteIntent) -> bool) -> Vec<KeyHash> {
        self.intents.hashes(|(intent, _)| selects(intent))
    }

    /// Frees the keys of the part with this hash.
    #[inline]
    fn uncover(&mut self, part: KeyHash, keys: &[KeyEffect]) {
        if self.part_keys.is_empty() {
            return;
        }
        for key in keys {
            drop(self.part_keys.find_entry(spread(key.hash), |it| *it == (key.hash, part)).map(|it| it.remove().0));
        }
        if self.part_keys.is_empty() {
            self.part_keys.shrink_to(KEPT_ENTRIES, |(key, _)| spread(*key));
        }
    }

    /// The proposer has said that this attempt has committed.
    pub(crate) fn note_committed(&mut self, hash: KeyHash, attempt: AttemptId) {
        self.committed.push((hash, attempt));
    }

    #[inline]
    pub(crate) fn has_committed(&self) -> bool {
        !self.committed.is_empty()
    }

    pub(crate) fn next_committed(&mut self) -> Option<(KeyHash, AttemptId)> {
        self.committed.pop()
    }
}

impl Context {
    /// Whether a lock or an intent keeps the local copy from changing at once.
    #[inline]
    pub(crate) fn is_locked(&self, hash: KeyHash) -> bool {
        self.locks.contains(hash) || self.intents.blocks(hash)
    }

    /// Places an intent on keys that have none. The caller has freed `bytes`.
    pub(crate) fn place_intent(&mut self, hash: KeyHash, intent: WriteIntent, bytes: u64) {
        self.ledger.add(Account::Intents, bytes);
        for key in &intent.keys {
            debug_assert!(self.intents.covering(key.hash).is_none(), "at most one intent covers a key");
            self.in_use().enter(key.hash);
            if intent.role.is_part() {
                self.intents.part_keys.insert_unique(spread(key.hash), (key.hash, hash), |(key, _)| spread(*key));
            }
        }
        self.intents.intents.insert(hash, (intent, bytes));
    }

    /// Removes an intent. The caller stores committed effects before the waiters resume.
    pub(crate) fn take_intent(&mut self, hash: KeyHash) -> Option<WriteIntent> {
        self.wake_waiters(hash);
        let (intent, bytes) = self.intents.intents.remove(hash)?;
        self.ledger.subtract(Account::Intents, bytes);
        for key in &intent.keys {
            self.in_use().leave(key.hash);
        }
        self.intents.uncover(hash, &intent.keys);
        Some(intent)
    }

    /// Lets requests pass an intent that no recovery can end. A secondary part also gives up its keys, because their
    /// own owners may well be voting. If it commits later, its effects merge with the newer entries.
    #[cold]
    pub(crate) fn stop_blocking(&mut self, hash: KeyHash) {
        self.doubt_keys(hash);
        self.wake_waiters(hash);
        let Some((mut intent, bytes)) = self.intents.intents.remove(hash) else { return };
        intent.is_blocking = false;
        if matches!(intent.role, Role::Secondary(_)) {
            self.intents.uncover(hash, &intent.keys);
            intent.effects().for_each(|(key, effect, _)| self.leave_run(&key, &effect));
        }
        self.intents.intents.insert(hash, (intent, bytes));
    }

    /// Begins a new run in the held value, if an undecided effect continues one of this process. In that run, later
    /// edits would claim to have seen the effect.
    fn leave_run(&mut self, key: &KeyRef<'_>, effect: &Entry<'_>) {
        let is_own = Kind::of_value(effect.value()).is_some() && effect.version.actor == self.config.actor;
        let Some(slot) = self.replica.slot(key.namespace).filter(|_| is_own) else { return };
        let Some(held) = self.replica.held(slot, key) else { return };
        let version = Version { hlc: held.version.max(effect.version).hlc.next(), actor: self.config.actor };
        let Some(value) = with_empty_run(held.value(), version) else { return };
        let entry = OwnedEntry { version, value: Some(value.into()), ..OwnedEntry::from(&held) };
        self.replica.raise_clock(version.hlc, self.now);
        // Without memory for the run, a late effect may be dropped.
        let _ = self.replica.hold(self.now, slot, key, &entry.as_entry(), Reserve::Use.into());
        self.mark_urgent(key.hash);
    }

    /// Stores the collections that the chunks of a committed part have made. Their effects then need no pull.
    #[inline]
    pub(crate) fn store_elements(&mut self, slot: NamespaceSlot, intent: &WriteIntent) {
        for it in &intent.keys {
            if let (Some(effect), Some(elements)) = (&it.effect, &it.elements)
                && self.state_for(&it.key_ref(intent.namespace)) != ReplicaState::Fallback
            {
                let (key, elements) = (it.key_ref(intent.namespace), Some(Large::clone(elements)));
                self.merge_large(slot, &key, &effect.as_entry(), elements, Reserve::Use);
            }
        }
    }

    /// Serves the keys of an intent under no read lease (`doubt`).
    pub(crate) fn doubt_keys(&mut self, hash: KeyHash) {
        let Some(intent) = self.intents.get(hash) else { return };
        let namespace = intent.namespace;
        Vec::from_iter(intent.keys.iter().map(|it| it.hash)).into_iter().for_each(|key| self.doubt(namespace, key));
    }

    /// Resumes the requests that wait at an intent.
    pub(crate) fn wake_waiters(&mut self, hash: KeyHash) {
        let part = self.intents.get(hash).filter(|intent| intent.role.is_part());
        for hash in part.iter().flat_map(|part| &part.keys).map(|key| key.hash).chain([hash]) {
            if self.waiters.has_waiters((hash, Reason::Lock)) {
                self.locks.report_now(hash);
            }
        }
    }

    /// Stores the effect of a committed attempt.
    pub(crate) fn store_effect(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        effect: &Entry<'_>,
        attempt: AttemptId,
    ) -> Replicated {
        let outcome = self.accept(slot, key, effect, Source::Commit(attempt.hlc));
        if matches!(outcome, Replicated::Refused(_)) {
            self.doubt(key.namespace, key.hash);
        }
        outcome
    }

    /// Stores a client's write of another coordinator. If an effect would replace it, it has waited for that outcome
    /// in vain. The write is no vote then, and needs a higher version.
    #[inline]
    pub(crate) fn accept_write(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        sent_at: Hlc,
    ) -> Replicated {
        let outcome = self.accept(slot, key, entry, Source::Current(sent_at));
        match (outcome, self.intents.effect_above(key, entry.version)) {
            (Replicated::Applied, Some(version)) => Replicated::superseded(version, None),
            (Replicated::Superseded { version, hold_until, .. }, None) => {
                let is_concurrent = self.open_writes.are_unanswered(key.hash, entry.version, version);
                Replicated::Superseded { version, hold_until, is_concurrent }
            }
            _ => outcome,
        }
    }

    /// Decides on a request that this shard coordinates without the commit, if its key has an intent.
    #[inline]
    pub(crate) fn pass_intent(&mut self, origin: Origin, classified: &Classified<'_>) -> LockPassage {
        if !self.intents.blocks(classified.hash) {
            return LockPassage::Passes;
        }
        let is_plain_write = match &classified.intent {
            Intent::Step(_, step) => step.as_ref().is_some_and(Step::is_plain_write),
            intent => matches!(intent, Intent::Write { .. }),
        };
        let class = match classified.intent {
            _ if is_plain_write && !self.intents.blocks_writes(classified.hash) => return LockPassage::Passes,
            _ if is_plain_write => Class::Plain,
            Intent::Read | Intent::Query(_) | Intent::Vote { .. } => Class::Plain,
            Intent::Replace(..) | Intent::Mutate { .. } => Class::Edit,
            Intent::Step(_, Some(Step::Lock(request))) => Class::Lock(request.id),
            Intent::Step(_, Some(Step::Read { .. } | Step::Persist | Step::Apply { .. })) => Class::Edit,
            Intent::Step(..) | Intent::Write { .. } | Intent::Inspect | Intent::List { .. } => {
                return LockPassage::Passes;
            }
        };
        let (sender, encode) = waiting(self.now.mono, origin, classified.request);
        match self.wait_for_end(classified.hash, (class, INTENT_WAIT), sender, encode) {
            true => LockPassage::Waits,
            false => LockPassage::Refused { is_lock: matches!(class, Class::Lock(_)) },
        }
    }

    /// Queues the request of a part at the lock or the intent of one of its keys. Returns `false` if it has waited for
    /// `INTENT_WAIT` at all its keys together.
    pub(crate) fn wait_as_part(&mut self, hash: KeyHash, origin: Origin, request: &Request<'_>) -> bool {
        let longest = self.waiters.resumed_limit().map_or(INTENT_WAIT, |until| until.since(self.now.mono));
        let (sender, encode) = waiting(self.now.mono, origin, request);
        self.wait_for_end(hash, (Class::Edit, longest), sender, encode)
    }
}
