//! A draft: one key's value, with the changes of a transaction that has not committed.
//!
//! A draft runs the same mutations as an owner, on its own copy, and gives the same results. It collects the changed
//! names for its effect. Time stands still for a draft: a value that was live when it was read does not expire.
//!
//! The draft of a large collection has only its header, and an owner runs its mutations (`remote`).

mod derived_string;

use super::changes::{Changes, Mark, NetChanges, Position, change_bytes, next_change, put_change};
use super::effect::Effect;
use super::remote::{Tried, Try};
use super::step::{Revision, Rules, Step};
use super::{Access, Limits};
use crate::id::ActorId;
use crate::limits::EXPIRES_MS_MAX;
use crate::time::Wall;
use crate::value::crdt::{HEADER, Reader, bytes_without_runs, counted, grows};
use crate::value::field_expiry::{expires_within, has_expiries, key_expiry, visible_fields};
use crate::value::large::{is_large, may_outgrow};
use crate::value::merge_rules::{DerivedWrites, ElementWrite, MergeTime, WriteClass, has_merge_state, string};
use crate::value::mutation::{Base, WrongKind, derived_writes, run_noting};
use crate::value::{Body, Delta, Entry, Hlc, Kind, Mutation, MutationOp, MutationResult, Start, Version};
use crate::wire::Ttl;
use bytes::Bytes;
use derived_string::DerivedString;
use foldhash::quality::FixedState;
use std::hash::BuildHasher;
use std::time::Duration;

/// The memory of an effect on its way to the owner, beside its payload: its lock, its part and its step.
const EFFECT_BYTES: usize = 400;
/// A string that expires within this time is sent along with its new expiry. Its owners may drop it before the effect
/// arrives.
const EXPIRES_SOON: Duration = Duration::from_secs(60);

/// A draft stays flat up to this multiple of `Rules::large_from`, because a mutation at an owner costs more.
const FLAT_FACTOR: usize = 2;

/// A live value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The bytes, as an owner stores them.
    pub value: Bytes,
    /// Its version. A changed draft has versions of its own, which no owner ever sees.
    pub version: Version,
    /// Its expiry.
    pub expires_at: Option<Wall>,
}

/// Why a draft was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DraftError {
    /// The key holds another kind of value.
    #[error("the key has a value of another kind")]
    WrongKind,
    /// The value would exceed its limit.
    #[error("the value would have more than {most} bytes, and its namespace allows {value_max} (value_max)")]
    TooLarge {
        /// The limit for this change.
        most: u32,
        /// The limit of the namespace.
        value_max: u32,
    },
    /// The value or the TTL is not allowed.
    #[error("{0}")]
    Invalid(&'static str),
}

/// What all drafts of one attempt share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    pub(super) rules: Rules,
    /// The time of the attempt.
    pub(super) now: Wall,
    /// The actor of the draft's versions.
    pub(super) actor: ActorId,
    /// The draft's versions begin above this reading.
    pub(super) clock: Hlc,
}

impl Setting {
    fn merge_time(&self, wall: Wall) -> MergeTime {
        MergeTime { wall, is_session: self.rules.has_sessions }
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Draft {
    setting: Setting,
    /// The state that the draft depends on; `None` if the key was overwritten before any read.
    base: Option<Revision>,
    /// The size of the base without its runs.
    base_bytes: usize,
    current: Option<Stored>,
    /// The time that decides which hash fields have expired. The base has a live field then.
    fields_at: Wall,
    /// The kind that `changes` and `sum` belong to.
    kind: Option<Kind>,
    start: Start,
    changes: Changes,
    /// `current` has only a placeholder of the base's value.
    is_placeholder: bool,
    sum: i128,
    sets_expiry: bool,
    is_changed: bool,
    /// Identifies the mutations so far, and so the snapshot that an owner keeps of a large draft. 0: none.
    state: u64,
    /// An owner ran a mutation on another version than the base.
    is_stale: bool,
    /// See `KeyState::may_be_evicted`.
    may_be_evicted: bool,
    /// A delete has no effect, because the base has no value.
    skips_delete: bool,
    /// The program that has used the draft last, and the most that it has seen of the base.
    seen: (Option<u32>, Access),
    /// A write has not depended on the base. Under the merge rules it must win over earlier writes of other regions.
    has_plain_write: bool,
    /// `None` unless the merge rules apply, and the key is a string or absent.
    derived_string: Option<Box<DerivedString>>,
}

/// The size of a value without its runs. A draft adds a run that no owner stores, which can outweigh a removal.
fn content_bytes(stored: Option<&Stored>) -> usize {
    stored.map_or(0, |stored| bytes_without_runs(&stored.value))
}

/// The start of a value that shows its kind, which is all that `Access::Metadata` needs. `None`: the value is short by
/// its kind, or the expiries of its fields decide whether it exists.
pub(super) fn placeholder_of(value: &[u8]) -> Option<&[u8]> {
    match Kind::of_value(value) {
        None => Some(&[]),
        Some(kind) if kind == Kind::Counter || is_large(value) || has_expiries(value) || has_merge_state(value) => None,
        Some(_) => Some(&value[..HEADER]),
    }
}

impl Rules {
    /// Checks that a client may write this string.
    pub(super) fn check_string(&self, value: &[u8]) -> Result<(), DraftError> {
        if value.len() > self.value_max as usize {
            return Err(DraftError::TooLarge { most: self.value_max, value_max: self.value_max });
        }
        if Kind::of_value(value).is_some() {
            return Err(DraftError::Invalid("the value begins like a hash, set or counter: write another value"));
        }
        Ok(())
    }

    /// The expiry of a new value that gets this TTL at `now`.
    pub(super) fn expiry(&self, now: Wall, ttl: Ttl) -> Result<Option<Wall>, DraftError> {
        let millis = match ttl {
            Ttl::Keep | Ttl::Default => self.ttl_default,
            Ttl::Never => None,
            Ttl::Millis(millis) => Some(millis),
            Ttl::At(at) => Some(at.0.saturating_sub(now.0).max(1)),
        };
        if millis.zip(self.ttl_max).is_some_and(|(millis, most)| millis > most) {
            return Err(DraftError::Invalid("the ttl is above the namespace's ttl_max"));
        }
        Ok(millis.or(self.ttl_max).map(|millis| Wall(now.0.saturating_add(millis).min(EXPIRES_MS_MAX))))
    }
}

impl Draft {
    pub(super) fn new(mut setting: Setting, base: Option<Revision>, mut current: Option<Stored>) -> Self {
        let mut fields_at = setting.now;
        if let Some(Stored { value, expires_at, .. }) =
            current.as_mut().filter(|stored| has_expiries(&stored.value) || is_large(&stored.value))
        {
            fields_at = expires_at.map_or(fields_at, |end| fields_at.min(Wall(end.0.saturating_sub(1))));
            *expires_at = key_expiry(value, *expires_at);
        }
        setting.clock = setting.clock.max(base.unwrap_or_default().version.hlc);
        let start = match base {
            Some(Revision { is_live: true, .. }) => Start::Continue,
            Some(_) => Start::Create,
            None => Start::Replace,
        };
        let is_string = || base.is_some() && current.as_ref().is_none_or(|stored| string::is_string(&stored.value));
        Self {
            derived_string: (setting.rules.has_merge_rules && is_string()).then(Box::default),
            seen: (None, Access::Read),
            has_plain_write: false,
            setting,
            base,
            base_bytes: content_bytes(current.as_ref()),
            kind: current.as_ref().and_then(|stored| Kind::of_value(&stored.value)),
            current,
            fields_at,
            start,
            changes: Changes::default(),
            is_placeholder: false,
            sum: 0,
            sets_expiry: false,
            is_changed: false,
            state: 0,
            is_stale: false,
            may_be_evicted: false,
            skips_delete: false,
        }
    }

    /// Sets whether the base may lack an evicted value, and whether its value is a placeholder.
    pub(super) fn with_base(self, may_be_evicted: bool, is_placeholder: bool) -> Self {
        Self { may_be_evicted, is_placeholder, ..self }
    }

    /// Sets whether the program has deleted the base, which has no value.
    pub(super) fn with_skipped_delete(self, skips_delete: bool) -> Self {
        Self { skips_delete, ..self }
    }

    /// Records an access by the program with this number.
    #[inline]
    pub(super) fn note_use(&mut self, program: u32, access: Access) -> &mut Self {
        if self.seen.0 != Some(program) || self.seen.1 == Access::Overwrite || access == Access::Read {
            self.seen = (Some(program), access);
        }
        self
    }

    pub(super) fn is_placeholder(&self) -> bool {
        self.is_placeholder
    }

    /// Replaces the placeholder with the value of `whole`, a new draft of the same key.
    pub(super) fn fill_placeholder(&mut self, whole: Self) {
        match (self.current.as_mut(), whole.current) {
            (Some(own), Some(Stored { value, .. })) if whole.base == self.base => {
                (own.value, self.base_bytes, self.is_placeholder) = (value, whole.base_bytes, false);
            }
            (_, current) => {
                *self = Self { is_stale: true, current, changes: std::mem::take(&mut self.changes), ..whole }
            }
        }
    }

    /// Whether the draft has only a placeholder, but the effect of `touch` must carry the value.
    pub(super) fn needs_value_to_touch(&self) -> bool {
        let expires_soon = |stored: &Stored| stored.expires_at.is_some_and(|at| at < self.setting.now + EXPIRES_SOON);
        let is_string_placeholder = self.is_placeholder && self.kind.is_none();
        is_string_placeholder && !self.is_changed && self.current.as_ref().is_some_and(expires_soon)
    }

    /// The value as a plain read returns it: a counter as text, and a hash without its expiries. With
    /// `Access::Metadata` it may be a placeholder, which shows only the kind.
    pub fn get(&self) -> Option<Stored> {
        let stored = self.current.clone()?;
        let text = counted(&stored.value).map(|number| number.to_string().into_bytes());
        Some(match text.or_else(|| visible_fields(&stored.value, self.fields_at)) {
            Some(value) => Stored { value: value.into(), ..stored },
            None => stored,
        })
    }

    /// The version of the value; `None` without a value.
    pub fn version(&self) -> Option<Version> {
        self.current.as_ref().map(|stored| stored.version)
    }

    /// The version of the entry that the draft began with, also of a tombstone or an expired value.
    pub fn base_version(&self) -> Version {
        self.base.unwrap_or_default().version
    }

    /// Whether a field of a hash has expired at or after `since`. That changes no version.
    pub fn has_lost_a_field(&self, since: Wall) -> bool {
        self.current.as_ref().is_some_and(|stored| expires_within(&stored.value, since..=self.fields_at))
    }

    /// Whether the transaction has written the key.
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// The memory that the draft takes beside its base.
    pub fn memory(&self) -> usize {
        if self.is_changed {
            EFFECT_BYTES + self.current.as_ref().map_or(0, |stored| stored.value.len()) + self.changes.memory()
        } else {
            0
        }
    }

    /// The number of changes of elements, and their bytes or those of a new string.
    pub(super) fn size_of_changes(&self) -> (usize, usize) {
        let string = self.current.as_ref().filter(|_| self.is_changed && self.kind.is_none());
        string.map_or_else(|| self.changes.size(), |stored| (0, stored.value.len()))
    }

    /// Writes a string. A typed value that is written back as it was read keeps its type, and only gets the expiry.
    ///
    /// # Errors
    /// The value or the TTL is not allowed in the namespace.
    pub fn put(&mut self, value: Bytes, ttl: Ttl) -> Result<(), DraftError> {
        self.put_as(WriteClass::Conditional, value, ttl)
    }

    /// As `put`, for a value that derives from the old one by a write of this class.
    ///
    /// # Errors
    /// As for `put`.
    pub fn put_as(&mut self, class: WriteClass, value: Bytes, ttl: Ttl) -> Result<(), DraftError> {
        let expires_at = self.expiry(ttl)?;
        let may_be_touch =
            if self.derived_string.is_some() { class == WriteClass::Expiry } else { self.kind.is_some() };
        if may_be_touch && !self.is_placeholder && self.get().is_some_and(|stored| stored.value == value) {
            self.set_expiry(expires_at);
            return Ok(());
        }
        self.setting.rules.check_string(&value)?;
        if self.setting.rules.has_merge_rules && self.seen.1 == Access::Overwrite {
            (self.has_plain_write, self.start, self.derived_string) = (true, Start::Replace, None);
        }
        let derived = self.derive_string(class, &value, ttl != Ttl::Keep);
        self.forget_changes();
        self.derived_string = derived;
        self.setting.clock = self.setting.clock.next();
        let version = Version { hlc: self.setting.clock, actor: self.setting.actor };
        (self.current, self.is_changed) = (Some(Stored { value, version, expires_at }), true);
        Ok(())
    }

    /// Deletes the value. A key that may be evicted gets a tombstone too, which removes its remaining copies. So does
    /// any key under the merge rules, because another region may have written or renewed it.
    pub fn delete(&mut self) {
        let has_merge_rules = self.setting.rules.has_merge_rules;
        // A `DEL` looks at the metadata only for its reply. In a session, it must cover another region's new elements.
        let ends_session = self.setting.rules.has_sessions && self.kind.is_some_and(|kind| !kind.is_text());
        self.has_plain_write |= has_merge_rules && self.seen.1 != Access::Read || ends_session;
        if self.start == Start::Create && (self.may_be_evicted || has_merge_rules) {
            self.start = Start::Replace;
        }
        self.skips_delete |= self.start == Start::Create;
        if self.current.take().is_some() || self.start == Start::Replace {
            self.forget_changes();
            self.is_changed = true;
        }
    }

    /// Gives the value a new expiry. Returns whether there is a value.
    ///
    /// # Errors
    /// The TTL is not allowed in the namespace.
    pub fn touch(&mut self, ttl: Ttl) -> Result<bool, DraftError> {
        let expires_at = self.expiry(ttl)?;
        self.set_expiry(expires_at);
        Ok(self.current.is_some())
    }

    /// Whether a mutation needs an owner, because the value is large or may become so. The host then sends `try_step`
    /// and gives the reply to `on_tried`, in place of `mutate`.
    pub fn needs_owner(&self, mutation: &Mutation<'_>) -> bool {
        let (value, rules) = (self.current.as_ref().map_or(&[][..], |stored| &stored.value), self.setting.rules);
        let is_edit = !matches!(mutation.change, MutationOp::Query(_))
            && !matches!(mutation.kind, Kind::Counter | Kind::HyperLogLog);
        let fits_kind = || Kind::of_value(value) == Some(mutation.kind);
        let grows = || {
            value.len() > FLAT_FACTOR * rules.large_from as usize
                || may_outgrow(value.len(), mutation.encode().len(), rules.value_max)
        };
        is_large(value) && fits_kind() || is_edit && (self.current.is_none() || fits_kind()) && grows()
    }

    /// The step that runs a mutation at an owner. `with_changes`: the owner may lack this draft's earlier mutations.
    pub fn try_step(&self, mutation: &Mutation<'_>, with_changes: bool) -> Vec<u8> {
        let (kind, bytes) = (mutation.kind, mutation.encode());
        let changes = (with_changes && self.state != 0 && self.kind == Some(kind))
            .then(|| self.delta(kind, None, 0, self.changes.all()));
        Step::Try(Try {
            base: self.base_for_owner(kind),
            states: [if self.kind == Some(kind) { self.state } else { 0 }, self.next_state(&bytes)],
            before: Version { hlc: self.setting.clock, actor: self.setting.actor },
            at: self.next_version(kind).hlc,
            wall: self.fields_at,
            changes: changes.as_deref(),
            mutation: &bytes,
        })
        .encode()
    }

    /// The version that an owner's snapshot starts from; `None` for an empty value.
    fn base_for_owner(&self, kind: Kind) -> Option<Version> {
        self.base.filter(|_| self.start == Start::Continue && self.kind == Some(kind)).map(|base| base.version)
    }

    /// Whether the changes are too many for one `try_step`. An owner that lacks them then needs each `restore_step`.
    pub fn has_many_changes(&self, limits: &Limits) -> bool {
        let (count, bytes) = self.changes.size();
        count > limits.chunk_names || bytes > limits.chunk_bytes
    }

    /// The step that gives an owner the changes from a position on, and the position for the next step. The reply goes
    /// to `on_restored`.
    pub fn restore_step(&self, from: Position, limits: &Limits) -> (Vec<u8>, Option<Position>) {
        let (kind, (changes, next)) = (self.kind.unwrap_or(Kind::Set), self.changes.part(from, limits));
        let state_at = |part: u32| if part == 0 { 0 } else { self.state ^ u64::from(part) << 1 };
        let attempt = Try {
            base: self.base_for_owner(kind),
            states: [state_at(from.part), next.map_or(self.state, |next| state_at(next.part))],
            before: Version { hlc: self.setting.clock, actor: self.setting.actor },
            at: self.setting.clock,
            wall: Wall(0),
            changes: None,
            mutation: &self.delta(kind, None, 0, changes),
        };
        (Step::Try(attempt).encode(), next)
    }

    /// Takes the body of the reply to `restore_step`. Returns `false` if it is malformed.
    pub fn on_restored(&mut self, body: &[u8]) -> bool {
        Tried::decode(body).map(|tried| self.is_stale |= tried.is_stale).is_some()
    }

    /// Takes the body of the reply to `try_step`. `None`: it is malformed.
    ///
    /// # Errors
    /// As for `mutate`.
    pub fn on_tried(
        &mut self,
        mutation: &Mutation<'_>,
        new_ttl: Ttl,
        body: &[u8],
    ) -> Option<Result<MutationResult, DraftError>> {
        let Tried { is_stale, result, value, changes } = Tried::decode(body)?;
        self.is_stale |= is_stale;
        if changes.1 == 0 {
            return Some(Ok(result));
        }
        let next = (self.next_version(mutation.kind), self.next_state(&mutation.encode()));
        Some(self.record(mutation.kind, new_ttl, next, value.map(Bytes::copy_from_slice), changes, 0).map(|()| result))
    }

    /// The version of the next mutation. Streams take the time from it. Lists name elements by it, which must stay
    /// below the effect's.
    fn next_version(&self, kind: Kind) -> Version {
        let Setting { now, actor, clock, .. } = self.setting;
        Version { hlc: if kind == Kind::List { clock.next() } else { clock.next().max(Hlc::at(now)) }, actor }
    }

    /// The state after an encoded mutation, or after its changes. It follows from these alone, so it stays right after
    /// a rollback.
    fn next_state(&self, encoded: &[u8]) -> u64 {
        let Setting { now, clock, actor, .. } = self.setting;
        FixedState::with_seed(actor.0).hash_one((self.state, now.0, clock.0, encoded)) | 1
    }

    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(super) fn skips_delete(&self) -> bool {
        self.skips_delete
    }

    /// Runs a mutation or a query. A value that it creates gets `new_ttl`.
    ///
    /// # Errors
    /// The value is of another kind or would be too large, or the TTL is not allowed. The draft is unchanged.
    pub fn mutate(&mut self, mutation: &Mutation<'_>, new_ttl: Ttl) -> Result<MutationResult, DraftError> {
        let (Setting { rules, actor, .. }, version) = (self.setting, self.next_version(mutation.kind));
        if self.current.as_ref().is_some_and(|stored| is_large(&stored.value)) {
            return Err(DraftError::WrongKind);
        }
        let entry = self.current.as_ref().map(|Stored { value, version, .. }| Entry {
            version: *version,
            expires_at: None,
            hold_until: None,
            body: Body::Value(value),
        });
        let ours = entry.is_some_and(|entry| entry.version.actor == actor);
        let base = Base { ours, ..Base::new(entry, self.fields_at) };
        let (mut changes, mut count, mut sum, time) = (Vec::new(), 0, 0, self.setting.merge_time(base.wall));
        let ran = run_noting(mutation, &base, version, |before, changed, added| {
            let derived = rules.has_merge_rules.then(|| derived_writes(&mutation.change, before, changed, time));
            changes.reserve(changed.iter().map(|(name, value)| change_bytes(name, value.as_deref())).sum());
            for (name, value) in changed {
                // Another region may have renewed an expired field.
                if derived.is_none() || value.is_some() || before.get(name).is_some() {
                    let write = derived.as_ref().and_then(|it| it.by_name.get(&**name)).copied().map(Box::new);
                    put_change(&mut changes, name, value.as_deref().map(|value| (value, None, write)));
                    count += 1;
                }
            }
            sum = added;
        });
        let (result, typed) = ran.map_err(|WrongKind| DraftError::WrongKind)?;
        let Some(typed) = typed else { return Ok(result) };
        let most = mutation.max_value_bytes(rules.value_max);
        // A value that already exceeds the limit may still shrink.
        let fits = |after: &Vec<u8>| {
            after.len() <= most as usize || self.current.as_ref().is_some_and(|before| !grows(&before.value, after))
        };
        let value = typed.encode().filter(fits).ok_or(DraftError::TooLarge { most, value_max: rules.value_max })?;
        let is_emptied = typed.is_empty() && mutation.kind != Kind::Counter;
        if has_expiries(&value) {
            let plain = std::mem::take(&mut changes);
            let mut rest = Reader(&plain);
            while let Some((name, new)) = next_change(&mut rest) {
                let expires_at = typed.expiries_of(std::iter::once(name)).pop().map(|(_, at)| at);
                put_change(&mut changes, name, new.map(|(value, _, write)| (value, expires_at, write)));
            }
        }
        let (next, value) = ((version, self.next_state(&changes)), (!is_emptied).then(|| value.into()));
        self.record(mutation.kind, new_ttl, next, value, (&changes, count), sum)?;
        Ok(result)
    }

    /// Records a mutation that has changed the value to `value`; `None` if it has emptied it.
    fn record(
        &mut self,
        kind: Kind,
        new_ttl: Ttl,
        (version, state): (Version, u64),
        value: Option<Bytes>,
        (changes, count): (&[u8], usize),
        sum: i64,
    ) -> Result<(), DraftError> {
        let expires_at = match &self.current {
            Some(stored) => stored.expires_at,
            None => self.expiry(new_ttl)?,
        };
        let mut derived = self.derived_string.take().filter(|_| kind == Kind::Counter);
        derived.iter_mut().for_each(|derived| derived.add(ElementWrite::addition(sum, self.current.is_none())));
        if self.current.is_none() {
            if self.kind != Some(kind) {
                self.forget_changes();
            }
            self.sets_expiry = self.start == Start::Continue;
        }
        self.changes.push(changes, count);
        self.sum += i128::from(sum);
        self.current = value.map(|value| Stored { value, version, expires_at });
        (self.kind, self.setting.clock, self.is_changed) = (Some(kind), version.hlc, true);
        (self.state, self.derived_string) = (state, derived);
        Ok(())
    }

    /// The old value is gone as a whole, so the effect no longer builds on it.
    fn forget_changes(&mut self) {
        if self.start == Start::Continue {
            self.start = Start::Replace;
        }
        self.changes.forget();
        self.derived_string = None;
        (self.kind, self.sum, self.sets_expiry, self.state, self.is_placeholder) = (None, 0, false, 0, false);
    }

    fn set_expiry(&mut self, expires_at: Option<Wall>) {
        if let Some(stored) = &mut self.current {
            (stored.expires_at, self.sets_expiry, self.is_changed) = (expires_at, true, true);
            self.derived_string.iter_mut().for_each(|derived| derived.set_expiry());
        }
    }

    /// The expiry of a write with this TTL.
    fn expiry(&self, ttl: Ttl) -> Result<Option<Wall>, DraftError> {
        match (ttl, &self.current) {
            (Ttl::Keep, Some(stored)) => Ok(stored.expires_at),
            _ => self.setting.rules.expiry(self.setting.now, ttl),
        }
    }

    /// The current state, for `restore`. It shares the value, and copies no change.
    pub(super) fn save(&mut self) -> (Self, Mark) {
        let changes = std::mem::take(&mut self.changes);
        let saved = (self.clone(), changes.mark());
        self.changes = changes;
        saved
    }

    /// Returns to a saved state.
    pub(super) fn restore(&mut self, (saved, mark): (Self, Mark)) {
        self.changes.roll_back(mark);
        *self = Self { changes: std::mem::take(&mut self.changes), is_stale: self.is_stale, ..saved };
    }

    pub(super) fn base(&self) -> Option<Revision> {
        self.base
    }

    /// Whether the draft was opened to overwrite the key, and that write was refused. It knows nothing of the value.
    pub(super) fn is_blank(&self) -> bool {
        self.base.is_none() && !self.is_changed
    }

    /// Whether the value has shrunk, or is gone.
    pub(super) fn has_shrunk(&self) -> bool {
        self.current.is_none() || content_bytes(self.current.as_ref()) < self.base_bytes
    }

    /// The effect's version must be above this reading. Later pushes then sort outside the elements of this draft.
    pub(super) fn floor(&self) -> Hlc {
        if self.kind == Some(Kind::List) && self.is_changed {
            self.setting.clock
        } else if self.has_plain_write {
            Hlc::at(self.setting.now)
        } else {
            Hlc::default()
        }
    }

    /// Whether the commit has to write the key.
    pub(super) fn has_effect(&self) -> bool {
        self.is_changed && (self.current.is_some() || self.start != Start::Create)
    }

    /// Calls `with` with the effect of a draft that has one.
    pub(super) fn with_effect<T>(&self, with: impl FnOnce(Effect<'_>) -> T) -> T {
        if let Some(delta) = self.string_delta() {
            return with(Effect::Delta(&delta));
        }
        let Some(kind) = self.kind_of_delta() else {
            return with(match &self.current {
                Some(Stored { expires_at, .. }) if self.is_placeholder => Effect::Touch { expires_at: *expires_at },
                Some(Stored { value, expires_at, .. }) => Effect::Put { value, expires_at: *expires_at },
                None => Effect::Delete,
            });
        };
        let total = self.current.as_ref().and_then(|stored| counted(&stored.value)).unwrap_or_default();
        let (start, sum) = match (self.start, i64::try_from(self.sum)) {
            (Start::Continue, Ok(sum)) => (Start::Continue, sum),
            (Start::Continue, Err(_)) => (Start::Replace, total),
            (start, _) => (start, total),
        };
        let mut changes = self.changes.all();
        changes.retain(|_, new| new.is_some() || start == Start::Continue);
        with(Effect::Delta(&self.delta(kind, Some(start), sum, changes)))
    }

    /// The kind of the effect, if that is a delta.
    fn kind_of_delta(&self) -> Option<Kind> {
        self.kind.filter(|_| self.current.is_some() || self.start == Start::Continue)
    }

    /// Whether the effect may need chunks. It costs nothing to ask.
    pub(super) fn has_long_effect(&self, limits: &Limits) -> bool {
        let is_collection = self.kind_of_delta().is_some_and(|kind| !matches!(kind, Kind::Counter | Kind::HyperLogLog));
        is_collection && self.has_many_changes(limits)
    }

    /// Whether the effect travels as `take_chunk` and `last_chunk` give it, in place of `with_effect`.
    pub(super) fn needs_chunks(&self, limits: &Limits) -> bool {
        self.has_long_effect(limits) && {
            let (first, next) = self.changes.part(Position::default(), limits);
            next.is_some() || first.len() > limits.chunk_names
        }
    }

    /// The delta with the changes from a position on, and the next position. It frees these changes.
    pub(super) fn take_chunk(&mut self, from: Position, limits: &Limits) -> (Vec<u8>, Option<Position>) {
        let (changes, next) = self.changes.part(from, limits);
        let delta = self.delta(self.kind.expect("it is a delta"), Some(self.start), 0, changes);
        self.changes.free(from, next);
        (delta, next)
    }

    /// The delta of the last chunk, which has no changes.
    pub(super) fn last_chunk(&self) -> Vec<u8> {
        self.delta(self.kind.expect("it is a delta"), Some(self.start), 0, NetChanges::new())
    }

    /// The encoded mutation with these changes. `start` is that of the effect; `None` for an owner's snapshot.
    fn delta(&self, kind: Kind, start: Option<Start>, sum: i64, changes: NetChanges<'_>) -> Vec<u8> {
        let writes = changes.iter().filter_map(|(name, new)| new.as_ref()?.2.as_deref().map(|it| (name.to_vec(), *it)));
        let derived =
            || Box::new(DerivedWrites { time: self.setting.merge_time(self.setting.now), by_name: writes.collect() });
        let delta = Delta {
            derived: (start.is_some() && self.setting.rules.has_merge_rules).then(derived),
            start: start.unwrap_or(Start::Continue),
            expires_at: self.current.as_ref().and_then(|stored| stored.expires_at),
            sets_expiry: self.sets_expiry,
            sum,
            drafter: self.setting.actor,
            field_expiries: changes.iter().filter_map(|(name, new)| Some((*name, new.as_ref()?.1?))).collect(),
            changes: changes.into_iter().map(|(name, new)| (name, new.map(|(value, ..)| value))).collect(),
        };
        Mutation { kind, change: MutationOp::Delta(delta) }.encode()
    }
}
