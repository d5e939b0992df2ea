//! A draft: one key's value, with the changes of a transaction that has not committed.
//!
//! A draft runs the same mutations as an owner, on its own copy, and gives the same results. It collects the changed
//! names for its effect. Time stands still for a draft: a value that was live when it was read does not expire.
//!
//! The draft of a large collection has only its header, and an owner runs its mutations (`remote`).

use super::effect::Effect;
use super::remote::{Tried, Try};
use super::step::{Revision, Rules, Step};
use crate::id::ActorId;
use crate::limits::EXPIRES_MS_MAX;
use crate::time::Wall;
use crate::value::crdt::{bytes_without_runs, counted, grows};
use crate::value::field_expiry::{expires_within, has_expiries, key_expiry, visible_fields};
use crate::value::large::{is_large, may_outgrow};
use crate::value::mutation::{Base, WrongKind, run_noting};
use crate::value::{Body, Delta, Entry, Hlc, Kind, Mutation, MutationOp, MutationResult, Start, Version};
use crate::wire::Ttl;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The memory of a changed name beside its bytes.
const CHANGE_BYTES: usize = 64;

/// A draft stays flat up to this multiple of `Rules::large_from`, because a mutation at an owner costs more.
const FLAT_FACTOR: usize = 2;

/// A changed name, with its new value and the expiry of that.
pub(super) type Change = (Vec<u8>, Option<Vec<u8>>, Option<Wall>);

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
    /// The changed names in the order of their mutations. Those before `changes_from` are void.
    changes: Vec<Change>,
    changes_from: usize,
    changes_bytes: usize,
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
}

/// The size of a value without its runs. A draft adds a run that no owner stores, which can outweigh a removal.
fn content_bytes(stored: Option<&Stored>) -> usize {
    stored.map_or(0, |stored| bytes_without_runs(&stored.value))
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
        Self {
            setting,
            base,
            base_bytes: content_bytes(current.as_ref()),
            kind: current.as_ref().and_then(|stored| Kind::of_value(&stored.value)),
            current,
            fields_at,
            start,
            changes: Vec::new(),
            changes_from: 0,
            changes_bytes: 0,
            sum: 0,
            sets_expiry: false,
            is_changed: false,
            state: 0,
            is_stale: false,
            may_be_evicted: false,
            skips_delete: false,
        }
    }

    /// Sets whether the base may lack an evicted value.
    pub(super) fn with_evicted_base(self, may_be_evicted: bool) -> Self {
        Self { may_be_evicted, ..self }
    }

    /// The value as a plain read returns it: a counter as text, and a hash without its expiries.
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
            1 + self.current.as_ref().map_or(0, |stored| stored.value.len()) + self.changes_bytes
        } else {
            0
        }
    }

    /// The size of the value; of a large collection only its header and its growth.
    pub(super) fn bytes(&self) -> usize {
        self.current
            .as_ref()
            .map_or(0, |stored| stored.value.len() + if is_large(&stored.value) { self.growth() } else { 0 })
    }

    /// Writes a string. A typed value that is written back as it was read keeps its type, and only gets the expiry.
    ///
    /// # Errors
    /// The value or the TTL is not allowed in the namespace.
    pub fn put(&mut self, value: Bytes, ttl: Ttl) -> Result<(), DraftError> {
        let expires_at = self.expiry(ttl)?;
        if self.kind.is_some() && self.get().is_some_and(|stored| stored.value == value) {
            self.set_expiry(expires_at);
            return Ok(());
        }
        let value_max = self.setting.rules.value_max;
        if value.len() > value_max as usize {
            return Err(DraftError::TooLarge { most: value_max, value_max });
        }
        if Kind::of_value(&value).is_some() {
            return Err(DraftError::Invalid("the value begins like a hash, set or counter: write another value"));
        }
        self.forget_changes();
        self.setting.clock = self.setting.clock.next();
        let version = Version { hlc: self.setting.clock, actor: self.setting.actor };
        (self.current, self.is_changed) = (Some(Stored { value, version, expires_at }), true);
        Ok(())
    }

    /// Deletes the value. A key that may be evicted gets a tombstone too, which removes its remaining copies.
    pub fn delete(&mut self) {
        if self.start == Start::Create && self.may_be_evicted {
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
        let grows = |large_from: u32| {
            value.len() > FLAT_FACTOR * large_from as usize
                || may_outgrow(value.len(), mutation.encode().len(), rules.value_max)
        };
        is_large(value) && fits_kind()
            || is_edit && (self.current.is_none() || fits_kind()) && rules.large_from.is_some_and(grows)
    }

    /// The step that runs a mutation at an owner. `with_changes`: the owner may lack this draft's earlier mutations.
    pub fn try_step(&self, mutation: &Mutation<'_>, with_changes: bool) -> Vec<u8> {
        let (kind, bytes) = (mutation.kind, mutation.encode());
        let continues = self.start == Start::Continue && self.kind == Some(kind);
        let changes =
            (with_changes && self.state != 0 && self.kind == Some(kind)).then(|| self.delta(kind, Start::Continue, 0));
        Step::Try(Try {
            base: self.base.filter(|_| continues).map(|base| base.version),
            states: [if self.kind == Some(kind) { self.state } else { 0 }, self.next_state(&bytes)],
            before: Version { hlc: self.setting.clock, actor: self.setting.actor },
            at: self.next_version(kind).hlc,
            wall: self.fields_at,
            changes: changes.as_deref(),
            mutation: &bytes,
        })
        .encode()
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
        if changes.is_empty() {
            return Some(Ok(result));
        }
        let version = self.next_version(mutation.kind);
        Some(self.record(mutation, new_ttl, version, value.map(<[u8]>::to_vec), changes, 0).map(|()| result))
    }

    /// The version of the next mutation. Streams take the time from it. Lists name elements by it, which must stay
    /// below the effect's.
    fn next_version(&self, kind: Kind) -> Version {
        let Setting { now, actor, clock, .. } = self.setting;
        Version { hlc: if kind == Kind::List { clock.next() } else { clock.next().max(Hlc::at(now)) }, actor }
    }

    /// The state after a mutation. It follows from the mutations alone, so it stays right after a rollback.
    fn next_state(&self, mutation: &[u8]) -> u64 {
        let Setting { now, clock, .. } = self.setting;
        let before = [self.state, now.0, clock.0].map(u64::to_be_bytes);
        let hash = blake3::Hasher::new().update(before.as_flattened()).update(mutation).finalize();
        hash.as_bytes().first_chunk().map_or(1, |bytes| u64::from_be_bytes(*bytes) | 1)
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
        let base =
            Base { entry, wall: self.fields_at, forgotten: Version::ZERO, ours, resumes: None, expires_at: None };
        let (mut changes, mut sum) = (Vec::new(), 0);
        let ran = run_noting(mutation, &base, version, |changed, added| {
            changes.extend(
                changed.iter().map(|(name, value)| (name.to_vec(), value.as_deref().map(<[u8]>::to_vec), None)),
            );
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
            for (name, _, expires_at) in &mut changes {
                *expires_at = typed.expiries_of(std::iter::once(&name[..])).pop().map(|(_, at)| at);
            }
        }
        self.record(mutation, new_ttl, version, Some(value).filter(|_| !is_emptied), changes, sum)?;
        Ok(result)
    }

    /// Records a mutation that has changed the value to `value`; `None` if it has emptied it.
    fn record(
        &mut self,
        mutation: &Mutation<'_>,
        new_ttl: Ttl,
        version: Version,
        value: Option<Vec<u8>>,
        mut changes: Vec<Change>,
        sum: i64,
    ) -> Result<(), DraftError> {
        // Only an owner needs the state, and counters never go there.
        let state = if mutation.kind == Kind::Counter || self.setting.rules.large_from.is_none() {
            1
        } else {
            self.next_state(&mutation.encode())
        };
        let expires_at = match &self.current {
            Some(stored) => stored.expires_at,
            None => self.expiry(new_ttl)?,
        };
        if self.current.is_none() {
            if self.kind != Some(mutation.kind) {
                self.forget_changes();
            }
            self.sets_expiry = self.start == Start::Continue;
        }
        let bytes =
            changes.iter().map(|(name, value, _)| CHANGE_BYTES + name.len() + value.as_ref().map_or(0, Vec::len));
        self.changes_bytes += bytes.sum::<usize>();
        self.changes.append(&mut changes);
        self.sum += i128::from(sum);
        self.current = value.map(|value| Stored { value: value.into(), version, expires_at });
        (self.kind, self.setting.clock, self.is_changed) = (Some(mutation.kind), version.hlc, true);
        self.state = state;
        Ok(())
    }

    /// The old value is gone as a whole, so the effect no longer builds on it.
    fn forget_changes(&mut self) {
        if self.start == Start::Continue {
            self.start = Start::Replace;
        }
        self.changes_from = self.changes.len();
        (self.kind, self.sum, self.sets_expiry, self.state) = (None, 0, false, 0);
    }

    fn set_expiry(&mut self, expires_at: Option<Wall>) {
        if let Some(stored) = &mut self.current {
            (stored.expires_at, self.sets_expiry, self.is_changed) = (expires_at, true, true);
        }
    }

    /// The expiry of a write with this TTL.
    fn expiry(&self, ttl: Ttl) -> Result<Option<Wall>, DraftError> {
        let Setting { rules, now, .. } = self.setting;
        let millis = match (ttl, &self.current) {
            (Ttl::Keep, Some(stored)) => return Ok(stored.expires_at),
            (Ttl::Keep | Ttl::Default, _) => rules.ttl_default,
            (Ttl::Never, _) => None,
            (Ttl::Millis(millis), _) => Some(millis),
            (Ttl::At(at), _) => Some(at.0.saturating_sub(now.0).max(1)),
        };
        if millis.zip(rules.ttl_max).is_some_and(|(millis, most)| millis > most) {
            return Err(DraftError::Invalid("the ttl is above the namespace's ttl_max"));
        }
        Ok(millis.or(rules.ttl_max).map(|millis| Wall(now.0.saturating_add(millis).min(EXPIRES_MS_MAX))))
    }

    /// The current state, for `restore`. It shares the value, and copies no change.
    pub(super) fn save(&mut self) -> (Self, usize) {
        let changes = std::mem::take(&mut self.changes);
        let saved = (self.clone(), changes.len());
        self.changes = changes;
        saved
    }

    /// Returns to a saved state.
    pub(super) fn restore(&mut self, (saved, changes): (Self, usize)) {
        self.changes.truncate(changes);
        *self = Self { changes: std::mem::take(&mut self.changes), is_stale: self.is_stale, ..saved };
    }

    pub(super) fn base(&self) -> Option<Revision> {
        self.base
    }

    /// Whether the draft was opened to overwrite the key, and that write was refused. It knows nothing of the value.
    pub(super) fn is_blank(&self) -> bool {
        self.base.is_none() && !self.is_changed
    }

    /// By how many bytes the value has grown.
    pub(super) fn growth(&self) -> usize {
        content_bytes(self.current.as_ref()).saturating_sub(self.base_bytes)
    }

    /// Whether the value has shrunk, or is gone.
    pub(super) fn has_shrunk(&self) -> bool {
        self.current.is_none() || content_bytes(self.current.as_ref()) < self.base_bytes
    }

    /// The effect's version must be above this reading. Later pushes then sort outside the elements of this draft.
    pub(super) fn floor(&self) -> Hlc {
        if self.kind == Some(Kind::List) && self.is_changed { self.setting.clock } else { Hlc::default() }
    }

    /// Whether the commit has to write the key.
    pub(super) fn has_effect(&self) -> bool {
        self.is_changed && (self.current.is_some() || self.start != Start::Create)
    }

    /// Calls `with` with the effect of a draft that has one.
    pub(super) fn with_effect<T>(&self, with: impl FnOnce(Effect<'_>) -> T) -> T {
        let kind = match (&self.current, self.kind) {
            (Some(Stored { value, expires_at, .. }), None) => {
                return with(Effect::Put { value, expires_at: *expires_at });
            }
            (Some(_), Some(kind)) => kind,
            (None, Some(kind)) if self.start == Start::Continue => kind,
            (None, _) => return with(Effect::Delete),
        };
        let total = self.current.as_ref().and_then(|stored| counted(&stored.value)).unwrap_or_default();
        let (start, sum) = match (self.start, i64::try_from(self.sum)) {
            (Start::Continue, Ok(sum)) => (Start::Continue, sum),
            (Start::Continue, Err(_)) => (Start::Replace, total),
            (start, _) => (start, total),
        };
        with(Effect::Delta(&self.delta(kind, start, sum)))
    }

    /// The encoded mutation with the net result of all changes.
    fn delta(&self, kind: Kind, start: Start, sum: i64) -> Vec<u8> {
        let changes =
            self.changes[self.changes_from..].iter().map(|(name, value, at)| (&name[..], (value.as_deref(), *at)));
        let changes = changes.collect::<BTreeMap<_, _>>();
        let delta = Delta {
            start,
            expires_at: self.current.as_ref().and_then(|stored| stored.expires_at),
            sets_expiry: self.sets_expiry,
            sum,
            drafter: self.setting.actor,
            field_expiries: changes.iter().filter_map(|(name, (_, at))| Some((*name, (*at)?))).collect(),
            changes: changes
                .into_iter()
                .map(|(name, (value, _))| (name, value))
                .filter(|(_, value)| value.is_some() || start == Start::Continue)
                .collect(),
        };
        Mutation { kind, change: MutationOp::Delta(delta) }.encode()
    }
}
