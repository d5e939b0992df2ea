//! The keys of one transaction: for each the last state that an owner reported, the draft, and the lock.
//!
//! A program opens a draft at its first use of a key. Drafts may be stale, so nothing that the program computes may
//! leave before `commit` has accepted it.

use super::absent::{AbsentKeys, Usage};
use super::changes::Mark;
use super::draft::{Draft, Setting, Stored, placeholder_of};
use super::fences::OwnedFence;
use super::step::{Grant, KeyState, Revision, Rules, ScriptTimes, Step};
use super::{Host, Limits};
use crate::id::{ActorId, NamespaceId, TransactionId};
use crate::limits::WRITE_TIMEOUT;
use crate::time::Wall;
use crate::value::Hlc;
use crate::value::stream::PROCESSES;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The memory of a key with a slot, beside its name and its value.
const SLOT_BYTES: usize = size_of::<Slot>() + 2 * size_of::<Key>();
/// A pass over all slots lets other tasks run after so many.
const SLOTS_AT_ONCE: usize = 2_048;
/// Most scripts use no more keys than this.
const SAVED_FIRST: usize = 16;

/// A key and its namespace.
pub type Key = (NamespaceId, Bytes);

/// How a program uses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It depends on the current value.
    Read,
    /// It depends only on the value's existence, kind, version or expiry. The draft may hold a placeholder.
    Metadata,
    /// It replaces or deletes the value, whatever that is. Such a key causes no repeat.
    Overwrite,
}

/// The state of a key, as an owner reported it.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) revision: Revision,
    stored: Option<Stored>,
    /// `stored` has only a placeholder of the value.
    is_placeholder: bool,
    /// A quorum reported it during this transaction.
    pub(super) is_confirmed: bool,
    /// See `KeyState::may_be_evicted`.
    pub(super) may_be_evicted: bool,
}

impl Snapshot {
    fn absent(revision: Revision) -> Self {
        Self { revision, stored: None, is_placeholder: false, is_confirmed: false, may_be_evicted: false }
    }

    fn draft(&self, setting: Setting) -> Draft {
        Draft::new(setting, Some(self.revision), self.stored.clone())
            .with_base(self.may_be_evicted, self.is_placeholder)
    }
}

/// A lock that the transaction holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldLock {
    pub(super) grant: Grant,
    /// The locked state; `None` if the lock was taken only to overwrite the key.
    pub(super) revision: Option<Revision>,
    /// When to renew the lock, on the host's clock: after half of its lease.
    pub(super) renew_at: u64,
}

/// One key of a transaction.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) snapshot: Option<Snapshot>,
    /// `None` if the current attempt has not used the key.
    pub(super) draft: Option<Draft>,
    pub(super) lock: Option<Box<HeldLock>>,
    /// The chunks of its long effect that the owners have.
    pub(super) chunks: u32,
    /// A lock was requested, and must be released.
    pub(super) may_be_locked: bool,
    /// An attempt has needed the value, so a placeholder is not enough.
    needs_value: bool,
    /// The number of the last savepoint that saved this draft.
    saved_at: u32,
}

impl Slot {
    /// Its draft, if that knows the key's state.
    fn known_draft(&self) -> Option<&Draft> {
        self.draft.as_ref().filter(|draft| !draft.is_blank())
    }

    /// Whether a draft for this access needs no fetch.
    fn suffices_for(&self, access: Access) -> bool {
        let has_snapshot = self.snapshot.as_ref().is_some_and(|it| access != Access::Read || !it.is_placeholder);
        has_snapshot || self.known_draft().is_some_and(|draft| access != Access::Read || !draft.is_placeholder())
    }

    /// Whether an owner has reported another state than the draft began with.
    pub(super) fn is_stale(&self) -> bool {
        let Some(draft) = &self.draft else { return false };
        let differs =
            |base, snapshot: &Snapshot| snapshot.revision != base || snapshot.may_be_evicted && draft.skips_delete();
        draft.is_stale()
            || draft.base().is_some_and(|base| self.snapshot.as_ref().is_none_or(|snapshot| differs(base, snapshot)))
    }
}

/// See the module.
#[derive(Debug)]
pub struct Transaction {
    pub(super) id: TransactionId,
    pub(super) limits: Limits,
    pub(super) slots: BTreeMap<Key, Box<Slot>>,
    /// A key is either here or in `slots`.
    pub(super) absent: AbsentKeys,
    pub(super) rules: BTreeMap<NamespaceId, Rules>,
    /// How many attempts have met a conflict.
    pub(super) conflicts: u32,
    pub(super) fences: Vec<OwnedFence>,
    /// Owners have declined a part although it held its locks. From then on each key is a part.
    pub(super) is_split: bool,
    /// When its program last ran again, on the host's clock.
    pub(super) restarted_at: Option<u64>,
    /// The milliseconds that the votes of its last attempt took, if that failed.
    pub(super) voting_ms: u64,
    /// See `giving_way`.
    pub(super) gives_way: bool,
    /// How many attempts have ended their program after the deadline.
    pub(super) late_attempts: u32,
    /// The first key that an attempt has found changed or locked.
    pub(super) contended: Option<Key>,
    /// The answers to `TIME` in this attempt.
    pub(super) times: Option<ScriptTimes>,
    /// The latest answer to `TIME` that an owner has reported for a key.
    pub(super) time_floor: u64,
    /// The time of the current attempt, once the program has needed it.
    now: Option<Wall>,
    /// The latest time that a node has reported.
    reported: Wall,
    actor: ActorId,
    savepoint: Savepoint,
    /// The number of the running program. The programs of a group share the drafts.
    program: u32,
    /// The memory of the slots with their snapshots.
    slots_bytes: usize,
}

type SavedDraft = Box<(Draft, Mark)>;

/// The last savepoint of a transaction.
#[derive(Debug, Default)]
struct Savepoint {
    number: u32,
    /// The drafts as they were then, of the keys that were used since; `None` after its end.
    saved: Option<Vec<(Key, Option<SavedDraft>)>>,
}

impl Savepoint {
    /// Saves the draft of a slot at its first use.
    #[inline]
    fn cover(&mut self, key: &Key, slot: &mut Slot) {
        if let Some(saved) = self.saved.as_mut().filter(|_| slot.saved_at != self.number) {
            slot.saved_at = self.number;
            saved.push((key.clone(), slot.draft.as_mut().map(|draft| Box::new(draft.save()))));
        }
    }
}

impl Transaction {
    /// A transaction that begins now. `nonce` is a random number, and `process` one that the sender keeps for all its
    /// transactions.
    pub fn new(now: Wall, nonce: u64, process: u64) -> Self {
        Self {
            id: TransactionId { born: now, nonce },
            limits: Limits::default(),
            slots: BTreeMap::new(),
            absent: AbsentKeys::new(nonce),
            rules: BTreeMap::new(),
            conflicts: 0,
            fences: Vec::new(),
            is_split: false,
            restarted_at: None,
            voting_ms: 0,
            gives_way: false,
            late_attempts: 0,
            contended: None,
            times: None,
            time_floor: 0,
            now: None,
            savepoint: Savepoint::default(),
            program: 0,
            reported: now,
            // The low bits go into the ids of stream entries. The others keep the names of list elements unique.
            actor: ActorId(nonce >> 1 & !PROCESSES | process & PROCESSES),
            slots_bytes: 0,
        }
    }

    /// Sets the limits of a new transaction.
    #[must_use]
    pub fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Makes it end with `Abort::Timeout` where it would take locks after conflicts or a refusal. Its sender can split
    /// the work instead.
    #[must_use]
    pub fn giving_way(self) -> Self {
        Self { gives_way: true, ..self }
    }

    /// See `with_limits`.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// The time of this attempt. The first call fixes it: `estimate`, unless a node has reported a later time.
    pub fn now(&mut self, estimate: impl FnOnce() -> Wall) -> Wall {
        *self.now.get_or_insert_with(|| estimate().max(self.reported))
    }

    /// The answer to `TIME` for a script that would choose `micros`. It is later than the answers that earlier scripts
    /// on this transaction's keys got: the commit checks that, and otherwise runs the program again.
    pub fn script_time(&mut self, micros: u64) -> u64 {
        let time = micros.max(self.time_floor + 1).max(self.times.map_or(0, |times| times.last + 1));
        self.times = Some(ScriptTimes { first: self.times.map_or(time, |times| times.first), last: time });
        time
    }

    /// How a program's use of a key counts. A session has no blind overwrite, because the write derives from its value.
    #[inline]
    fn access_to(&self, key: &Key, access: Access) -> Access {
        let is_save = access == Access::Overwrite && self.rules.get(&key.0).is_some_and(|rules| rules.has_sessions);
        if is_save { Access::Metadata } else { access }
    }

    /// The step that fetches the key for `open`; `None` if a draft needs no fetch.
    pub fn missing(&self, key: &Key, access: Access) -> Option<Step<'static>> {
        let access = self.access_to(key, access);
        let is_enough = access == Access::Overwrite && self.rules.contains_key(&key.0)
            || self.absent.find(key).is_some()
            || self.slots.get(key).is_some_and(|slot| slot.suffices_for(access));
        (!is_enough).then_some(Step::Peek { wants_value: access != Access::Overwrite })
    }

    /// Takes the body of the reply to the step of `missing`. Returns `false` if it is malformed.
    pub fn open(&mut self, key: &Key, access: Access, body: &[u8]) -> bool {
        let Some(state) = KeyState::decode(body) else { return false };
        self.learn_of_node(key.0, &state);
        // Concurrent commands may open a key twice.
        let Some(revision) = state.revision.filter(|_| self.absent.find(key).is_none()) else { return true };
        match self.slots.get(key) {
            Some(slot) if slot.suffices_for(access) => return true,
            None if !revision.is_live
                && !state.may_be_evicted
                && self.slots.len() >= self.limits.locked_keys
                && self.absent.insert(key, revision.version) =>
            {
                return true;
            }
            _ => {}
        }
        self.slot(key).needs_value |= access == Access::Read;
        self.learn(key, &state, false);
        true
    }

    /// The slot of a key, which is made if necessary.
    pub(super) fn slot(&mut self, key: &Key) -> &mut Slot {
        self.slots.entry(key.clone()).or_insert_with(|| {
            self.slots_bytes += SLOT_BYTES + key.1.len();
            Box::default()
        })
    }

    /// Records the parts of a reported state that are not about its key.
    pub(super) fn learn_of_node(&mut self, namespace: NamespaceId, state: &KeyState<'_>) {
        self.time_floor = self.time_floor.max(state.script_time.unwrap_or_default());
        self.reported = self.reported.max(state.now).max(Wall(self.time_floor / 1_000));
        self.rules.insert(namespace, state.rules);
    }

    /// Records the reported state of a key that has a slot.
    pub(super) fn learn(&mut self, key: &Key, state: &KeyState<'_>, is_confirmed: bool) {
        self.learn_of_node(key.0, state);
        let (Some(revision), Some(slot)) = (state.revision, self.slots.get_mut(key)) else { return };
        let bytes =
            |slot: &Slot| slot.snapshot.as_ref().and_then(|it| it.stored.as_ref()).map_or(0, |it| it.value.len());
        self.slots_bytes -= bytes(slot);
        let fills_placeholder = |known: &Snapshot| known.is_placeholder && slot.needs_value && state.value.is_some();
        match (slot.snapshot.as_mut(), state.value) {
            (Some(known), _) if known.revision == revision && !fills_placeholder(known) => {
                known.is_confirmed |= is_confirmed;
                known.may_be_evicted |= state.may_be_evicted;
            }
            (_, None) if revision.is_live => slot.snapshot = None,
            (_, value) => {
                let placeholder = value
                    .filter(|it| !slot.needs_value && it.len() > self.limits.placeholder_from)
                    .and_then(placeholder_of);
                let (version, expires_at) = (revision.version, state.expires_at);
                let stored =
                    placeholder.or(value).map(|it| Stored { value: Bytes::copy_from_slice(it), version, expires_at });
                let (is_placeholder, may_be_evicted) = (placeholder.is_some(), state.may_be_evicted);
                slot.snapshot = Some(Snapshot { revision, stored, is_placeholder, is_confirmed, may_be_evicted });
            }
        }
        self.slots_bytes += bytes(slot);
    }

    /// The setting of a new draft without a lock; `None` if the rules of the namespace are unknown.
    fn setting(&mut self, namespace: NamespaceId, estimate: impl FnOnce() -> Wall) -> Option<Setting> {
        let (rules, now) = (*self.rules.get(&namespace)?, self.now(estimate));
        Some(Setting { rules, now, actor: self.actor, clock: Hlc::at(now - WRITE_TIMEOUT) })
    }

    /// Moves an absent key into a slot. It gets a draft if this attempt has used it.
    pub(super) fn give_slot(&mut self, key: &Key, index: usize, may_be_evicted: bool) {
        let snapshot = Snapshot { may_be_evicted, ..Snapshot::absent(self.absent.revision(index)) };
        let usage = self.absent.usage(index);
        self.absent.mark(index, Usage::Removed);
        let setting = (usage != Usage::Unused).then(|| self.setting(key.0, Wall::default)).flatten();
        let mut draft = setting.map(|setting| snapshot.draft(setting));
        draft.iter_mut().filter(|_| usage == Usage::Deleted).for_each(Draft::delete);
        let slot = self.slot(key);
        (slot.snapshot, slot.draft) = (Some(snapshot), draft);
    }

    /// The draft of a key, if this attempt has one that is enough for `access`. It spares a hot key the other lookups.
    #[inline]
    pub fn used_draft(&mut self, key: &Key, access: Access) -> Option<&mut Draft> {
        let access = self.access_to(key, access);
        let slot = self.slots.get_mut(key)?;
        slot.known_draft().filter(|draft| access != Access::Read || !draft.is_placeholder())?;
        self.savepoint.cover(key, slot);
        slot.needs_value |= access == Access::Read;
        slot.draft.as_mut().map(|draft| draft.note_use(self.program, access))
    }

    /// Calls `with` on the draft of a key; `None` if a step is `missing`. `estimate` is as for `now`.
    pub fn with_draft<T>(
        &mut self,
        key: &Key,
        access: Access,
        estimate: impl FnOnce() -> Wall,
        with: impl FnOnce(&mut Draft) -> T,
    ) -> Option<T> {
        let access = self.access_to(key, access);
        let is_read = |index: &usize| access != Access::Overwrite || self.absent.usage(*index) != Usage::Unused;
        let Some(index) = self.absent.find(key).filter(is_read) else {
            return self.draft(key, access, estimate).map(with);
        };
        let setting = self.setting(key.0, estimate)?;
        let mut draft = Snapshot::absent(self.absent.revision(index)).draft(setting);
        let done = with(&mut draft);
        self.absent.mark(index, if draft.skips_delete() { Usage::Deleted } else { Usage::Read });
        if draft.is_changed() {
            let skips_delete = self.absent.usage(index) == Usage::Deleted;
            *self.draft(key, Access::Read, || setting.now)? = draft.with_skipped_delete(skips_delete);
        }
        Some(done)
    }

    /// As `with_draft`. The key gets a slot even if it stays absent.
    pub fn draft(&mut self, key: &Key, access: Access, estimate: impl FnOnce() -> Wall) -> Option<&mut Draft> {
        let (access, setting) = (self.access_to(key, access), self.setting(key.0, estimate)?);
        if let Some(index) = self.absent.find(key) {
            self.give_slot(key, index, false);
        }
        let slot = self.slots.entry(key.clone()).or_insert_with(|| {
            self.slots_bytes += SLOT_BYTES + key.1.len();
            Box::default()
        });
        if access != Access::Overwrite && !slot.suffices_for(access) {
            return None;
        }
        self.savepoint.cover(key, slot);
        slot.needs_value |= access == Access::Read;
        if slot.known_draft().is_none() {
            slot.draft = Some(match access {
                Access::Read | Access::Metadata => slot.snapshot.as_ref()?.draft(setting),
                Access::Overwrite => Draft::new(setting, None, None),
            });
        }
        let draft = slot.draft.as_mut()?;
        if let Some(snapshot) = slot.snapshot.as_ref().filter(|_| access == Access::Read && draft.is_placeholder()) {
            draft.fill_placeholder(snapshot.draft(setting));
        }
        Some(draft.note_use(self.program, access))
    }

    /// Whether a new expiry for this open key needs `Access::Read`, and not only `Access::Metadata`.
    pub fn needs_value_to_touch(&mut self, key: &Key, estimate: impl FnOnce() -> Wall) -> bool {
        self.with_draft(key, Access::Metadata, estimate, |draft| draft.needs_value_to_touch()).unwrap_or(true)
    }

    /// Begins the next program of a group. Its writes do not derive from the reads of earlier ones.
    pub fn begin_program(&mut self) {
        self.program = self.program.wrapping_add(1);
    }

    /// Remembers the drafts as they are, until `end_savepoint`.
    pub fn set_savepoint(&mut self) {
        self.savepoint = Savepoint { number: self.savepoint.number + 1, saved: Some(Vec::with_capacity(SAVED_FIRST)) };
    }

    /// Keeps the changes since the savepoint, or rolls them back.
    pub async fn end_savepoint(&mut self, host: &impl Host, keeps: bool) {
        for (count, (key, saved)) in self.savepoint.saved.take().unwrap_or_default().into_iter().enumerate() {
            pause_if_due(host, count).await;
            if !keeps {
                let draft = &mut self.slot(&key).draft;
                match (draft.as_mut(), saved) {
                    (Some(draft), Some(saved)) => draft.restore(*saved),
                    _ => *draft = None,
                }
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

    /// The first key that an attempt has found changed or locked.
    pub fn contended(&self) -> Option<&Key> {
        self.contended.as_ref()
    }

    /// Its memory without the changes of its drafts (`Draft::memory`).
    pub fn memory(&self) -> usize {
        self.slots_bytes + self.absent.memory()
    }

    /// Drops the drafts, so that the program can run again. Locks and reported states stay.
    pub(super) async fn restart(&mut self, host: &impl Host) {
        (self.now, self.times) = (None, None);
        self.absent.restart();
        self.visit(host, |_, slot| (slot.draft, slot.chunks) = (None, 0)).await;
        self.restarted_at = Some(host.millis());
    }

    /// Frees the transaction in slices.
    pub async fn end(self, host: &impl Host) {
        for (count, _) in self.slots.into_iter().enumerate() {
            pause_if_due(host, count).await;
        }
    }

    /// Calls `visit` for each slot, in the order of the keys.
    pub(super) async fn visit(&mut self, host: &impl Host, mut visit: impl FnMut(&Key, &mut Slot)) {
        for (count, (key, slot)) in self.slots.iter_mut().enumerate() {
            pause_if_due(host, count).await;
            visit(key, slot);
        }
    }

    /// The keys of the slots that `is_wanted` accepts.
    pub(super) async fn keys(
        &mut self,
        host: &impl Host,
        mut is_wanted: impl FnMut(&Key, &mut Slot) -> bool,
    ) -> Vec<Key> {
        let mut keys = Vec::new();
        self.visit(host, |key, slot| keys.extend(is_wanted(key, slot).then(|| key.clone()))).await;
        keys
    }
}

/// Lets other tasks run, if a loop over keys has made `count` steps and is due for that.
pub(super) async fn pause_if_due(host: &impl Host, count: usize) {
    if count % SLOTS_AT_ONCE == SLOTS_AT_ONCE - 1 {
        host.pause().await;
    }
}
