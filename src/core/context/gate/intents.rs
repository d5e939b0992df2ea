//! The intents of one shard: effects that this copy has voted for, and whose outcome it does not know
//! (commit/README.md). They stay outside the memtable, so hints, repair, disks and watchers never see them.
//!
//! | request at an intent | does |
//! |---|---|
//! | copy of a plain write that the effect would replace | waits for the outcome (`acceptor::waits`) |
//! | any other plain write, listing, draft | passes |
//! | edit that uses the commit | waits in its key's turn |
//! | any other | waits for the outcome, and is refused after 250 ms |
//!
//! Invariant: a key has at most one intent.

use super::lock_table::LockTable;
use super::locks::Class;
use super::queue::Reason;
use super::{LockPassage, waiting};
use crate::context::ledger::Account;
use crate::context::voters::Voters;
use crate::context::{Context, Source};
use crate::id::{KeyBytes, KeyHash, NamespaceId};
use crate::intent::{Classified, Intent};
use crate::limits::READ_TIMEOUT;
use crate::origin::Origin;
use crate::storage::NamespaceSlot;
use crate::time::Mono;
use crate::transaction::step::Step;
use crate::value::{Entry, Hlc, OwnedEntry, Version};
use crate::wire::commit::{AttemptId, ReplyRecord};
use crate::wire::peer::{KeyRef, Replicated};
use std::time::Duration;

/// How long a request waits at an intent. No read lasts longer.
pub(crate) const INTENT_WAIT: Duration = READ_TIMEOUT;
/// The memory of a kept reply beside its bytes, even if it is the first of its sender.
pub(crate) const RECORD_BYTES: u64 = 256;
/// The memory of an intent beside its key, effect and records. It covers the state of a recovery.
const INTENT_BYTES: u64 = 512;

/// See the module.
#[derive(Debug)]
pub(crate) struct WriteIntent {
    pub(crate) attempt: AttemptId,
    pub(crate) namespace: NamespaceId,
    pub(crate) key: KeyBytes,
    pub(crate) voters: Voters,
    pub(crate) base: Version,
    /// The new entry; `None` if there is none, or it is stored.
    pub(crate) effect: Option<OwnedEntry>,
    /// See `ReplyRecord::all`.
    pub(crate) records: Box<[u8]>,
    pub(crate) placed: Mono,
    /// When the next recovery begins.
    pub(crate) due: Mono,
    /// The recoveries that this node has begun.
    pub(crate) rounds: u8,
    /// Requests wait for its outcome.
    pub(crate) is_blocking: bool,
}

impl WriteIntent {
    /// The memory of an intent with these contents.
    pub(crate) fn bytes_for(key: &[u8], effect: Option<&Entry<'_>>, records: &[u8]) -> u64 {
        let contents = key.len() + effect.map_or(0, |effect| effect.body.len()) + records.len();
        INTENT_BYTES + contents as u64 + RECORD_BYTES * ReplyRecord::all(records).count() as u64
    }

    pub(crate) fn key_ref(&self, hash: KeyHash) -> KeyRef<'_> {
        KeyRef { namespace: self.namespace, hash, key: &self.key }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct WriteIntents {
    /// Each with the memory that it is charged for.
    intents: LockTable<(WriteIntent, u64)>,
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

    /// Whether requests wait at this key.
    #[inline]
    pub(crate) fn blocks(&self, hash: KeyHash) -> bool {
        self.get(hash).is_some_and(|intent| intent.is_blocking)
    }

    /// The version of a blocking effect that would replace a write of `version`, although its attempt has not read it.
    #[inline]
    pub(crate) fn effect_above(&self, key: &KeyRef<'_>, version: Version) -> Option<Version> {
        let has_missed = |it: &&WriteIntent| it.is_blocking && version > it.base && it.key_ref(key.hash) == *key;
        let effect = self.get(key.hash).filter(has_missed)?.effect.as_ref()?;
        (version < effect.version).then_some(effect.version)
    }

    /// All of them, in no useful order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (KeyHash, &WriteIntent)> {
        self.intents.iter().map(|(hash, (intent, _))| (hash, intent))
    }

    /// The keys of the intents that `selects`, in their order.
    pub(crate) fn hashes(&self, selects: impl Fn(&WriteIntent) -> bool) -> Vec<KeyHash> {
        self.intents.hashes(|(intent, _)| selects(intent))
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
    /// Whether a lock or an intent keeps the local copy from answering at once.
    #[inline]
    pub(crate) fn is_locked(&self, hash: KeyHash) -> bool {
        self.locks.contains(hash) || self.intents.blocks(hash)
    }

    /// Places an intent on a key that has none. The caller has freed `bytes`.
    pub(crate) fn place_intent(&mut self, hash: KeyHash, intent: WriteIntent, bytes: u64) {
        debug_assert!(!self.locks.contains(hash), "a lock excludes an intent");
        self.ledger.add(Account::Intents, bytes);
        self.in_use().enter(hash);
        self.intents.intents.insert(hash, (intent, bytes));
    }

    /// Removes the intent of a key. The caller stores a committed effect before the waiters resume.
    pub(crate) fn take_intent(&mut self, hash: KeyHash) -> Option<WriteIntent> {
        let (intent, bytes) = self.intents.intents.remove(hash)?;
        self.ledger.subtract(Account::Intents, bytes);
        self.in_use().leave(hash);
        self.wake_waiters(hash);
        Some(intent)
    }

    /// Resumes the requests that wait at an intent.
    pub(crate) fn wake_waiters(&mut self, hash: KeyHash) {
        if self.waiters.has_waiters((hash, Reason::Lock)) {
            self.locks.report_end(hash);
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
        match self.intents.effect_above(key, entry.version) {
            Some(version) if outcome == Replicated::Applied => Replicated::Superseded { version, hold_until: None },
            _ => outcome,
        }
    }

    /// Decides on a request that this shard coordinates without the commit, if its key has an intent.
    #[inline]
    pub(crate) fn pass_intent(&mut self, origin: Origin, classified: &Classified<'_>) -> LockPassage {
        if !self.intents.blocks(classified.hash) {
            return LockPassage::Passes;
        }
        let class = match classified.intent {
            Intent::Read | Intent::Query(_) | Intent::Vote { .. } => Class::Plain,
            Intent::Replace(..) | Intent::Mutate { .. } => Class::Edit,
            Intent::Step(_, Some(Step::Lock(request))) => Class::Lock(request.id),
            Intent::Step(_, Some(ref step @ Step::Apply { .. })) if step.is_plain_write() => {
                return LockPassage::Passes;
            }
            Intent::Step(_, Some(Step::Read { .. } | Step::Apply { .. } | Step::Write { .. })) => Class::Edit,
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
}
