//! The keys of one transaction: for each the last state that an owner reported, the draft, and the lock.
//!
//! A program opens a draft at its first use of a key. Drafts may be stale, so nothing that the program computes may
//! leave before `commit` has accepted it.

use super::LIST_TICKS;
use super::draft::{Draft, Setting, Stored};
use super::step::{KeyState, Reservation, Revision, Rules, Step};
use crate::id::{ActorId, NamespaceId, TransactionId};
use crate::limits::WRITE_TIMEOUT;
use crate::time::Wall;
use crate::value::Hlc;
use crate::value::stream::PROCESSES;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A key and its namespace.
pub type Key = (NamespaceId, Bytes);

/// How a program first uses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It depends on the current value.
    Read,
    /// It replaces or deletes the value, whatever that is. Such a key causes no repeat.
    Overwrite,
}

/// The state of a key, as an owner reported it.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) revision: Revision,
    stored: Option<Stored>,
    /// A quorum reported it during this transaction.
    pub(super) is_confirmed: bool,
    /// See `KeyState::may_be_evicted`.
    may_be_evicted: bool,
}

/// A lock that the transaction holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) reservation: Reservation,
    /// The locked state; `None` if the lock was taken only to overwrite the key.
    pub(super) revision: Option<Revision>,
    /// A commit may begin until this time on the host's clock.
    pub(super) commit_by: u64,
    /// The size that the owner found memory for.
    pub(super) bytes: usize,
    pub(super) flushed: Hlc,
}

/// One key of a transaction.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) snapshot: Option<Snapshot>,
    /// `None` if the current attempt has not used the key.
    pub(super) draft: Option<Draft>,
    pub(super) grant: Option<Grant>,
    /// A lock was requested, and must be released.
    pub(super) may_be_locked: bool,
}

impl Slot {
    /// Whether it has a draft that knows the key's value.
    fn has_draft(&self) -> bool {
        self.draft.as_ref().is_some_and(|draft| !draft.is_blank())
    }
}

/// See the module.
#[derive(Debug)]
pub struct Transaction {
    pub(super) id: TransactionId,
    pub(super) slots: BTreeMap<Key, Slot>,
    pub(super) rules: BTreeMap<NamespaceId, Rules>,
    /// How many attempts without locks have met a conflict.
    pub(super) conflicts: u32,
    /// The time of the current attempt, once the program has needed it.
    now: Option<Wall>,
    /// The latest time that a node has reported.
    reported: Wall,
    actor: ActorId,
    /// The drafts as they were at the savepoint, of the keys that were used since.
    saved: Option<BTreeMap<Key, Option<(Draft, usize)>>>,
}

impl Transaction {
    /// A transaction that begins now. `nonce` is a random number, and `process` one that the sender keeps for all its
    /// transactions.
    pub fn new(now: Wall, nonce: u64, process: u64) -> Self {
        Self {
            id: TransactionId { born: now, nonce, round: 0 },
            slots: BTreeMap::new(),
            rules: BTreeMap::new(),
            conflicts: 0,
            now: None,
            saved: None,
            reported: now,
            // The low bits go into the ids of stream entries. The others keep the names of list elements unique.
            actor: ActorId(nonce >> 1 & !PROCESSES | process & PROCESSES),
        }
    }

    /// The time of this attempt. The first call fixes it: `estimate`, unless a node has reported a later time.
    pub fn now(&mut self, estimate: impl FnOnce() -> Wall) -> Wall {
        *self.now.get_or_insert_with(|| estimate().max(self.reported))
    }

    /// The step that fetches the key for `open`; `None` if a draft needs no fetch.
    pub fn missing(&self, key: &Key, access: Access) -> Option<Step<'static>> {
        let is_open = self.slots.get(key).is_some_and(|slot| slot.has_draft() || slot.snapshot.is_some());
        let is_enough = is_open || access == Access::Overwrite && self.rules.contains_key(&key.0);
        (!is_enough).then_some(Step::Peek { wants_value: access == Access::Read })
    }

    /// Takes the body of the reply to the step of `missing`. Returns `false` if it is malformed.
    pub fn open(&mut self, key: &Key, body: &Bytes) -> bool {
        let Some(state) = KeyState::decode(body) else { return false };
        // Concurrent commands may open a key twice.
        if self.missing(key, Access::Read).is_some() {
            self.learn(key, &state, body, false);
        }
        true
    }

    /// Records a reported state. `body` holds its value.
    pub(super) fn learn(&mut self, key: &Key, state: &KeyState<'_>, body: &Bytes, is_confirmed: bool) {
        self.reported = self.reported.max(state.now);
        self.rules.insert(key.0, state.rules);
        let Some(revision) = state.revision else { return };
        let snapshot = &mut self.slots.entry(key.clone()).or_default().snapshot;
        match (snapshot.as_mut(), state.value) {
            (Some(known), _) if known.revision == revision => {
                known.is_confirmed |= is_confirmed;
                known.may_be_evicted |= state.may_be_evicted;
            }
            (_, None) if revision.is_live => *snapshot = None,
            (_, value) => {
                let (version, expires_at) = (revision.version, state.expires_at);
                let stored = value.map(|value| Stored { value: body.slice_ref(value), version, expires_at });
                *snapshot = Some(Snapshot { revision, stored, is_confirmed, may_be_evicted: state.may_be_evicted });
            }
        }
    }

    /// The draft of a key; `None` if a step is `missing`. `estimate` is as for `now`.
    pub fn draft(&mut self, key: &Key, access: Access, estimate: impl FnOnce() -> Wall) -> Option<&mut Draft> {
        let (rules, now, actor) = (*self.rules.get(&key.0)?, self.now(estimate), self.actor);
        let slot = self.slots.entry(key.clone()).or_default();
        if let Some(saved) = &mut self.saved {
            saved.entry(key.clone()).or_insert_with(|| slot.draft.as_mut().map(Draft::save));
        }
        if !slot.has_draft() {
            let reserved = slot.grant.map(|grant| Hlc(grant.reservation.at.hlc.0.saturating_sub(LIST_TICKS)));
            let setting = Setting { rules, now, actor, clock: reserved.unwrap_or(Hlc::at(now - WRITE_TIMEOUT)) };
            slot.draft = Some(match access {
                Access::Read => {
                    let snapshot = slot.snapshot.as_ref()?;
                    Draft::new(setting, Some(snapshot.revision), snapshot.stored.clone())
                        .with_evicted_base(snapshot.may_be_evicted)
                }
                Access::Overwrite => Draft::new(setting, None, None),
            });
        }
        slot.draft.as_mut()
    }

    /// Remembers the drafts as they are, until `end_savepoint`.
    pub fn set_savepoint(&mut self) {
        self.saved = Some(BTreeMap::new());
    }

    /// Keeps the changes since the savepoint, or rolls them back.
    pub fn end_savepoint(&mut self, keeps: bool) {
        for (key, saved) in self.saved.take().filter(|_| !keeps).unwrap_or_default() {
            let draft = &mut self.slots.entry(key).or_default().draft;
            match (draft.as_mut(), saved) {
                (Some(draft), Some(saved)) => draft.restore(saved),
                _ => *draft = None,
            }
        }
    }

    /// Whether this attempt has written a key.
    pub fn has_written(&self, key: &Key) -> bool {
        self.slots.get(key).and_then(|slot| slot.draft.as_ref()).is_some_and(Draft::is_changed)
    }

    /// The keys of a namespace that this attempt has written, each with whether it has a value now.
    pub fn written(&self, namespace: NamespaceId) -> impl Iterator<Item = (&Bytes, bool)> {
        let slots = self.slots.range((namespace, Bytes::new())..).take_while(move |(key, _)| key.0 == namespace);
        slots.filter_map(|(key, slot)| {
            let draft = slot.draft.as_ref().filter(|draft| draft.is_changed())?;
            Some((&key.1, draft.version().is_some()))
        })
    }

    /// Drops the drafts, so that the program can run again. Locks and reported states stay.
    pub fn restart(&mut self) {
        self.now = None;
        self.slots.values_mut().for_each(|slot| slot.draft = None);
    }

    /// The keys that this attempt has used.
    pub(super) fn used(&self) -> impl Iterator<Item = (&Key, &Slot, &Draft)> {
        self.slots.iter().filter_map(|(key, slot)| Some((key, slot, slot.draft.as_ref()?)))
    }

    /// Whether an owner has reported another state than a draft began with.
    pub(super) fn is_stale(&self) -> bool {
        self.used().any(|(_, slot, draft)| {
            let differs = |base, snapshot: &Snapshot| {
                snapshot.revision != base || snapshot.may_be_evicted && draft.skips_delete()
            };
            draft.is_stale()
                || draft
                    .base()
                    .is_some_and(|base| slot.snapshot.as_ref().is_none_or(|snapshot| differs(base, snapshot)))
        })
    }
}
