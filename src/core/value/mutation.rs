//! Mutations of typed values, and their results. The key's first live owner applies them.
//!
//! On the wire a mutation is a put with a condition that no value meets (`wire::client`). Its result is the value
//! of the reply. So a node that does not know mutations changes nothing, and reports a conflict. The owner replicates
//! the resulting value, or a `patch` for one exact version, so a duplicate message never counts twice. `codec` encodes
//! mutations and results.

mod codec;

pub use codec::is_query;
pub(crate) use codec::{is_delta, is_for_collection, put};

use super::crdt::{Changes, Head, Kind, Run, Typed, is_emptied};
use super::delta::Delta;
use super::field_expiry::{Expiries, FieldChange, has_expiries};
use super::hyperloglog::Registers;
use super::large::{PartQuery, SnapshotQuery, change_head, is_large};
use super::list::ListChange;
use super::merge_rules::{DerivedWrites, MergeTime, has_merge_state, string};
use super::pairs::Pairs;
use super::query::{Query, select_sorted};
use super::register::{Body, Entry};
use super::stream::{Refusal, State, StreamChange};
use crate::time::Wall;
use crate::version::Version;
use std::borrow::Cow;

/// Which names a `Put` changes, as the Redis flags `NX`, `XX`, `GT` and `LT` do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutCondition {
    /// Only new names.
    pub absent: bool,
    /// Only existing names.
    pub present: bool,
    /// Only new members, and members that get a higher score.
    pub greater: bool,
    /// Only new members, and members that get a lower score.
    pub less: bool,
}

impl PutCondition {
    fn byte(self) -> u8 {
        let flags = [self.absent, self.present, self.greater, self.less];
        flags.iter().enumerate().map(|(bit, set)| u8::from(*set) << bit).sum()
    }

    fn of(byte: u8) -> Self {
        let flag = |bit: u8| byte >> bit & 1 == 1;
        Self { absent: flag(0), present: flag(1), greater: flag(2), less: flag(3) }
    }

    fn allows(self, before: Option<&[u8]>, after: &[u8]) -> bool {
        let Some(before) = before else { return !self.present };
        let rises = score(after).partial_cmp(&score(before));
        !self.absent
            && (!self.greater || rises == Some(std::cmp::Ordering::Greater))
            && (!self.less || rises == Some(std::cmp::Ordering::Less))
    }
}

/// Which names a `Take` removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Draw {
    /// Random names.
    Random,
    /// Those with the lowest scores.
    Lowest,
    /// Those with the highest scores.
    Highest,
}

/// The operation of a mutation.
#[derive(Clone, Debug, PartialEq)]
pub enum MutationOp<'a> {
    /// `INCRBY`: adds to a counter.
    Add(i64),
    /// `HSET`, `SADD`, `ZADD`: sets names to values. Set members have an empty value, and sorted set members their
    /// score (`score_bytes`).
    Put {
        /// Names and values. If a name occurs twice, its last value counts.
        pairs: Pairs<'a>,
        /// The condition that each pair must meet.
        only: PutCondition,
    },
    /// `HDEL`, `SREM`, `ZREM`: removes names.
    Remove(Vec<&'a [u8]>),
    /// `ZREMRANGEBYSCORE`: removes the members with a score in this inclusive range.
    RemoveScores {
        /// The lowest score to remove.
        least: f64,
        /// The highest score to remove.
        most: f64,
    },
    /// `SPOP`, `ZPOPMIN`, `ZPOPMAX`: removes names and returns them. In a sorted set each name is followed by its
    /// score.
    Take {
        /// The maximum number of names.
        count: u32,
        /// Which names to take.
        draw: Draw,
    },
    /// `HINCRBY`: adds to the integer in a field.
    AddTo {
        /// The field.
        name: &'a [u8],
        /// The increment.
        amount: i64,
    },
    /// `ZINCRBY`: adds to the score of a member.
    Raise {
        /// The member.
        name: &'a [u8],
        /// The increment.
        amount: f64,
        /// The condition that the new score must meet.
        only: PutCondition,
    },
    /// Compare-and-swap on a field.
    Swap {
        /// The field.
        name: &'a [u8],
        /// The expected value; `None`: the field must not exist.
        before: Option<&'a [u8]>,
        /// The new value.
        after: &'a [u8],
    },
    /// Removes names and adds another one, in one step.
    Replace {
        /// The names to remove.
        gone: Vec<&'a [u8]>,
        /// The new name.
        name: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// Changes fields of a hash and their expiries.
    Fields(FieldChange<'a>),
    /// Changes a list.
    List(ListChange<'a>),
    /// `PFADD`: merges these registers into a HyperLogLog. Returns 1 if that changed a register or created the value.
    Count(Registers),
    /// Changes a stream.
    Stream(StreamChange<'a>),
    /// Removes some expired fields of a hash, or some entries of a large stream that all its groups have acknowledged.
    /// Owners send it to free memory (`storage::reclaim`).
    Reclaim,
    /// Applies the changes of a transaction. Only the steps of transactions carry it.
    Delta(Delta<'a>),
    /// Runs a query, and changes nothing.
    Query(Query<'a>),
    /// Applies `change` only if the value has this version, or with `None` if there is no value. Otherwise the result
    /// is `MutationResult::OtherVersion`.
    IfVersion {
        /// The version that a client has read.
        version: Option<Version>,
        /// The operation to apply.
        change: Box<Self>,
    },
}

impl<'a> MutationOp<'a> {
    pub(super) fn as_delta(&self) -> Option<&Delta<'a>> {
        if let Self::Delta(delta) = self { Some(delta) } else { None }
    }

    /// The sorted names that the operation reads or writes; `None` if it may touch any name.
    pub(super) fn names(&self) -> Option<Vec<&'a [u8]>> {
        let mut names = match self {
            Self::Put { pairs, .. } => pairs.iter().map(|(name, _)| *name).collect(),
            Self::Remove(names) | Self::Query(Query::Values(names) | Query::Expiries(names)) => names.clone(),
            Self::Fields(change) => change.names(),
            Self::AddTo { name, .. } | Self::Raise { name, .. } | Self::Swap { name, .. } => vec![*name],
            Self::Replace { gone, name, .. } => gone.iter().chain([name]).copied().collect(),
            Self::Delta(delta) => delta.changes.iter().map(|(name, _)| *name).collect(),
            Self::Stream(change) => return change.names(),
            _ => return None,
        };
        names.sort_unstable();
        Some(names)
    }
}

/// A mutation of a typed value. A missing key counts as an empty value.
#[derive(Clone, Debug, PartialEq)]
pub struct Mutation<'a> {
    /// The kind that the value must have.
    pub kind: Kind,
    /// The operation.
    pub change: MutationOp<'a>,
}

impl<'a> Mutation<'a> {
    /// Its query, if that belongs to a snapshot.
    #[inline]
    pub(crate) fn snapshot_query(&self) -> Option<SnapshotQuery<'a>> {
        if let MutationOp::Query(Query::Part(PartQuery::Snapshot(query))) = self.change { Some(query) } else { None }
    }

    /// The size that the value may reach by this mutation, given the namespace's `value_max`.
    pub fn max_value_bytes(&self, value_max: u32) -> u32 {
        let change = if let MutationOp::IfVersion { change, .. } = &self.change { change } else { &self.change };
        if let MutationOp::Stream(change) = change { value_max / 16 * change.sixteenths() } else { value_max }
    }
}

/// The result of a mutation or query.
#[derive(Clone, Debug, PartialEq)]
pub enum MutationResult {
    /// How many names were added, and how many were changed or removed.
    Names {
        /// Added.
        added: u64,
        /// Changed or removed.
        changed: u64,
    },
    /// The resulting number.
    Number(i64),
    /// A number for each name (`field_expiry`).
    Numbers(Vec<i64>),
    /// The resulting score; `None`: nothing was changed.
    Score(Option<f64>),
    /// The items that were removed or queried. After a failed `Swap`, the current value if there is one.
    Taken(Vec<Vec<u8>>),
    /// The queried values.
    Values(Vec<Option<Vec<u8>>>),
    /// The queried count or rank.
    Count(Option<u64>),
    /// The current value is not a number.
    NoNumber,
    /// The result would overflow.
    Overflow,
    /// The value is not of the version that `MutationOp::IfVersion` names. Nothing was changed.
    OtherVersion,
    /// The state of a stream.
    Stream(State),
    /// Why a stream was not changed.
    Refused(Refusal),
    /// One turn of a long range of a large collection. The caller runs `rest`, and adds its result with `append`.
    Partial {
        /// The result of this turn.
        done: Box<Self>,
        /// An encoded `Mutation`.
        rest: Vec<u8>,
    },
}

impl MutationResult {
    /// The result of this turn, and the encoded mutation for the next one if there is one.
    #[inline]
    pub fn split(self) -> (Self, Option<Vec<u8>>) {
        match self {
            Self::Partial { done, rest } => (*done, Some(rest)),
            whole => (whole, None),
        }
    }

    /// Adds the result of a later turn.
    pub fn append(&mut self, later: Self) {
        match (self, later) {
            (Self::Taken(items), Self::Taken(more)) => items.extend(more),
            (Self::Names { changed, .. }, Self::Names { changed: more, .. }) => {
                *changed = changed.saturating_add(more);
            }
            (Self::Number(count), Self::Number(more)) => *count = count.saturating_add(more),
            _ => {}
        }
    }

    /// About the memory that its items take.
    pub fn memory(&self) -> usize {
        match self {
            Self::Taken(items) => items.iter().map(|item| size_of::<Vec<u8>>() + item.len()).sum(),
            _ => 0,
        }
    }
}

/// Encodes a score. Negative zero becomes zero, so that equal scores sort by name.
pub fn score_bytes(score: f64) -> [u8; 8] {
    (score + 0.0).to_be_bytes()
}

/// Decodes the score of a member.
pub fn score(value: &[u8]) -> f64 {
    value.try_into().map_or(0.0, f64::from_be_bytes)
}

/// Parses a canonical decimal integer: an optional minus sign, and digits without leading zeros.
pub(super) fn number(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let plain = digits.iter().all(u8::is_ascii_digit) && text != b"-0" && (digits == b"0" || !digits.starts_with(b"0"));
    if plain { std::str::from_utf8(text).ok()?.parse().ok() } else { None }
}

/// The state that a mutation is applied to.
#[derive(Clone, Copy, Debug)]
pub struct Base<'a> {
    /// The newest copy that is known.
    pub entry: Option<Entry<'a>>,
    /// The current time, which decides on expiry.
    pub wall: Wall,
    /// Deletes up to this version may have been forgotten.
    pub forgotten: Version,
    /// The key may have been evicted here, while another region still holds it.
    pub is_refill: bool,
    /// This process wrote the copy and has held it since, so its run continues.
    pub ours: bool,
    /// This process's last mutation, if others have changed the copy since. The run of that mutation continues.
    pub resumes: Option<Version>,
    /// The time of the mutation, if the merge rules apply to it.
    pub merge_time: Option<MergeTime>,
    /// When a new key expires.
    pub expires_at: Option<Wall>,
}

impl<'a> Base<'a> {
    /// A copy that another process wrote, with no forgotten deletes and no merge rules.
    pub fn new(entry: Option<Entry<'a>>, wall: Wall) -> Self {
        let (forgotten, resumes, merge_time, expires_at) = (Version::ZERO, None, None, None);
        Self { entry, wall, forgotten, is_refill: false, ours: false, resumes, merge_time, expires_at }
    }

    /// The last mutation of the run that the next one continues.
    pub(super) fn continued_run(&self) -> Option<Version> {
        self.resumes.or(self.entry.filter(|_| self.ours).map(|entry| entry.version))
    }
}

/// The key holds another kind of value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongKind;

/// Applies a mutation with the version `at`. Returns its result, and the new value if it changed.
///
/// # Errors
/// The key holds another kind of value.
pub fn run<'a>(
    mutation: &'a Mutation<'a>,
    base: &'a Base<'a>,
    at: Version,
) -> Result<(MutationResult, Option<Typed<'a>>), WrongKind> {
    run_noting(mutation, base, at, |_, _, _| {})
}

/// As `run`. If the value changes, `note` gets the live elements before, the changed names, and the increment of a
/// counter.
#[inline]
pub(crate) fn run_noting<'a>(
    mutation: &'a Mutation<'a>,
    base: &'a Base<'a>,
    at: Version,
    note: impl FnOnce(&Typed<'_>, &Changes<'a>, i64),
) -> Result<(MutationResult, Option<Typed<'a>>), WrongKind> {
    let change = match &mutation.change {
        MutationOp::Delta(delta) => {
            let result = MutationResult::Names { added: 0, changed: delta.changes.len() as u64 };
            return Ok((result, Some(delta.apply(mutation.kind, &mutation.change, base, at))));
        }
        MutationOp::IfVersion { version, change } => {
            let found = base.entry.filter(|entry| entry.is_live(base.wall)).map(|entry| entry.version);
            if found != *version {
                return Ok((MutationResult::OtherVersion, None));
            }
            &**change
        }
        change => change,
    };
    if let MutationOp::Add(amount) = change
        && string::takes_additions(base)
    {
        return string::run_addition(*amount, base, at);
    }
    let mut typed = match begin(mutation.kind, change, base, at)? {
        Ok(typed) => typed,
        Err(answer) => return Ok((answer, None)),
    };
    // Another region may have renewed an expired field, and a removal would win over that.
    let keeps_expired = base.merge_time.is_some()
        && !matches!(change, MutationOp::Reclaim | MutationOp::Query(_))
        && base.entry.is_some_and(|entry| has_expiries(entry.value()));
    let with_expired = keeps_expired.then(|| typed.elements.clone());
    let expired = typed.drop_expired(base.wall);
    let (answer, changes, mut expiries, sum) = decide_on_fields(change, &typed, base.wall, at);
    let reclaims = *change == MutationOp::Reclaim && !expired.is_empty();
    let Some(mut changes) = changes.or_else(|| reclaims.then(Changes::new)) else { return Ok((answer, None)) };
    for name in expired.into_iter().filter(|_| !keeps_expired) {
        changes.entry(name).or_insert(None);
    }
    note(&typed, &changes, sum);
    let run = typed.head.open_run(base.continued_run(), at, sum);
    if let Some(time) = base.merge_time {
        let derived = derived_writes(change, &typed, &changes, time);
        with_expired.into_iter().for_each(|elements| typed.elements = elements);
        typed.apply_derived(&derived, (&mut changes, &mut expiries), (at.hlc, run));
    }
    if mutation.kind != Kind::Counter {
        typed.replace(changes, at.hlc, run);
        typed.set_expiries(expiries);
    }
    Ok((answer, Some(typed)))
}

/// The derived writes among the changes that an operation makes to `typed`.
pub(crate) fn derived_writes(
    change: &MutationOp<'_>,
    typed: &Typed<'_>,
    changes: &Changes<'_>,
    time: MergeTime,
) -> DerivedWrites {
    let written = changes.iter().filter_map(|(name, new)| Some((&**name, typed.get(name), new.as_deref()?)));
    DerivedWrites::of(typed.kind(), change, time, written)
}

/// As `decide`, and also gives the expiries of the written fields. `typed` has no field that has expired at `wall`.
#[inline]
pub(super) fn decide_on_fields<'a>(
    change: &'a MutationOp<'a>,
    typed: &Typed<'_>,
    wall: Wall,
    at: Version,
) -> (MutationResult, Option<Changes<'a>>, Expiries<'a>, i64) {
    let mut expiries = Expiries::new();
    let (answer, changes, sum) = match change {
        MutationOp::Fields(change) => {
            let mut changes = Changes::new();
            let answer = change.decide(typed, wall, &mut changes, &mut expiries);
            (answer, Some(changes).filter(|changes| !changes.is_empty()), 0)
        }
        MutationOp::Stream(change) => {
            let mut changes = Changes::new();
            let answer = change.decide(typed, None, wall, at, &mut changes);
            (answer, Some(changes).filter(|changes| !changes.is_empty()), 0)
        }
        change => decide(typed.kind(), change, typed, at),
    };
    // A field that is computed from its old value keeps its expiry.
    if let MutationOp::AddTo { name, .. } | MutationOp::Swap { name, .. } = change {
        expiries.extend(typed.expiries_of(std::iter::once(*name)));
    }
    (answer, changes, expiries, sum)
}

/// The typed value that a mutation starts from. The inner error is the result if there is no such value.
pub(super) fn begin<'a>(
    kind: Kind,
    change: &MutationOp<'_>,
    base: &Base<'a>,
    at: Version,
) -> Result<Result<Typed<'a>, MutationResult>, WrongKind> {
    // A value that is created without an expiry must not undo the expiry of a concurrent one.
    let time = base.merge_time.map(|time| MergeTime { wall: base.expires_at.map_or(Wall(0), |_| time.wall), ..time });
    let fresh = |cleared| {
        let mut typed = Typed::new(kind, cleared);
        if base.is_refill && time.is_some() {
            typed.head.mark_refill();
        }
        typed.head.set_expiry(at, time, base.expires_at);
        typed
    };
    let Some(entry) = base.entry else { return Ok(Ok(fresh(base.forgotten))) };
    let Body::Value(value) = entry.body else { return Ok(Ok(fresh(entry.version))) };
    let continues_run = || {
        let is_last = |run: &Run| run.last() == entry.version;
        base.ours && Head::decode(value).is_some_and(|(head, _)| head.runs.iter().any(is_last))
    };
    let has_plain_elements = || !has_expiries(value) && !has_merge_state(value);
    let typed = match change.names() {
        _ if kind == Kind::String => string::convert(&entry),
        // A partial decode needs an existing run: a new one would renumber the runs of the other elements.
        // With expiries, a mutation needs all fields: it removes the expired ones. The flags need them too.
        Some(names) if matches!(change, MutationOp::Query(_)) || continues_run() && has_plain_elements() => {
            Typed::decode_some(value, &names, base.ours)
        }
        _ if base.ours => Typed::decode_held(value),
        _ => Typed::decode(value),
    };
    match typed {
        Some(mut typed) if entry.is_live(base.wall) || is_emptied(value) && typed.kind() == kind => {
            if typed.kind() != kind {
                return Err(WrongKind);
            }
            if is_emptied(value) {
                // The key was absent. It keeps its removals, but not its old expiry.
                typed.head.set_expiry(at, time, base.expires_at);
            }
            Ok(Ok(typed))
        }
        None if entry.is_live(base.wall) => {
            if kind != Kind::Counter {
                return Err(WrongKind);
            }
            let Some(number) = number(value) else { return Ok(Err(MutationResult::NoNumber)) };
            // Every node converts the string to the same run, so the number counts once after a merge.
            let mut typed = Typed::new(kind, entry.version);
            typed.head.expiry = (at, entry.expires_at);
            typed.head.runs.push(Run { id: entry.version, last: entry.version.hlc.next(), sum: number });
            Ok(Ok(typed))
        }
        Some(_) | None => Ok(Ok(fresh(entry.version))),
    }
}

/// Computes a mutation's result, its changed names (`None` for a no-op), and its increment of a counter.
pub(super) fn decide<'a>(
    kind: Kind,
    change: &'a MutationOp<'a>,
    typed: &Typed<'_>,
    at: Version,
) -> (MutationResult, Option<Changes<'a>>, i64) {
    let mut changes = Changes::new();
    let answer = match change {
        MutationOp::Add(amount) => match typed.total().checked_add(*amount) {
            Some(total) => return (MutationResult::Number(total), Some(changes), *amount),
            None => return (MutationResult::Overflow, None, 0),
        },
        MutationOp::Put { pairs, only } => put_pairs(typed, pairs, only, &mut changes),
        MutationOp::Remove(names) => {
            let there = names.iter().filter(|name| typed.get(name).is_some());
            changes.extend(there.map(|name| (Cow::Borrowed(*name), None)));
            MutationResult::Names { added: 0, changed: changes.len() as u64 }
        }
        MutationOp::RemoveScores { least, most } => {
            let gone = typed.iter().filter(|(_, value)| (*least..=*most).contains(&score(value)));
            changes.extend(gone.map(|(name, _)| (Cow::Owned(name.to_vec()), None)));
            MutationResult::Names { added: 0, changed: changes.len() as u64 }
        }
        MutationOp::Take { count, draw } => {
            let taken = pick_names(typed, *draw, usize::try_from(*count).unwrap_or(usize::MAX), at);
            changes.extend(taken.iter().map(|(name, _)| (Cow::Owned(name.to_vec()), None)));
            MutationResult::Taken(taken_items(taken, kind == Kind::SortedSet))
        }
        MutationOp::AddTo { name, amount } => {
            let Some(before) = typed.get(name).map_or(Some(0), number) else {
                return (MutationResult::NoNumber, None, 0);
            };
            let Some(after) = before.checked_add(*amount) else { return (MutationResult::Overflow, None, 0) };
            changes.insert(Cow::Borrowed(*name), Some(Cow::Owned(after.to_string().into_bytes())));
            MutationResult::Number(after)
        }
        MutationOp::Raise { name, amount, only } => {
            let before = typed.get(name);
            match raised(before, *amount, only) {
                Ok(after) => {
                    changes.insert(Cow::Borrowed(*name), Some(Cow::Owned(score_bytes(after).to_vec())));
                    MutationResult::Score(Some(after))
                }
                Err(answer) => return (answer, None, 0),
            }
        }
        MutationOp::Swap { name, before, after } => {
            let there = typed.get(name);
            if there != *before {
                return (MutationResult::Taken(there.map(<[u8]>::to_vec).into_iter().collect()), None, 0);
            }
            changes.insert(Cow::Borrowed(*name), Some(Cow::Borrowed(after)));
            MutationResult::Names { added: u64::from(there.is_none()), changed: u64::from(there.is_some()) }
        }
        MutationOp::Replace { gone, name, value } => {
            let there = gone.iter().filter(|name| typed.get(name).is_some());
            changes.extend(there.map(|name| (Cow::Borrowed(*name), None)));
            let changed = changes.len() as u64;
            changes.insert(Cow::Borrowed(*name), Some(Cow::Borrowed(value)));
            MutationResult::Names { added: u64::from(typed.get(name).is_none()), changed }
        }
        MutationOp::List(change) => change.decide(typed, at, &mut changes),
        MutationOp::Count(registers) => {
            let raised = registers.raise(typed);
            let is_news = raised.is_some();
            changes.extend(raised.map(|bytes| (Cow::default(), Some(Cow::Owned(bytes)))));
            MutationResult::Number(i64::from(is_news))
        }

        // Its caller removes the expired fields.
        MutationOp::Reclaim => MutationResult::Names { added: 0, changed: 0 },
        MutationOp::Query(query) => return (query.answer(typed), None, 0),
        // `run` handles these, and `IfVersion` is never nested.
        MutationOp::IfVersion { .. } | MutationOp::Delta(_) | MutationOp::Fields(_) | MutationOp::Stream(_) => {
            return (MutationResult::OtherVersion, None, 0);
        }
    };
    let changes = Some(changes).filter(|changes| !changes.is_empty());
    (answer, changes, 0)
}

/// Sets the pairs that `only` allows.
fn put_pairs<'a>(
    typed: &Typed<'_>,
    pairs: &'a [(&'a [u8], &'a [u8])],
    only: &PutCondition,
    changes: &mut Changes<'a>,
) -> MutationResult {
    let (mut added, mut changed) = (0, 0);
    for (name, value) in pairs {
        let before = changes.get(*name).map_or_else(|| typed.get(name), |value| value.as_deref());
        if only.allows(before, value) {
            added += u64::from(before.is_none());
            changed += u64::from(before.is_some_and(|before| before != *value));
            changes.insert(Cow::Borrowed(name), Some(Cow::Borrowed(value)));
        }
    }
    MutationResult::Names { added, changed }
}

/// The names that were taken, each with its score if `with_scores`.
fn taken_items(taken: Vec<(&[u8], &[u8])>, with_scores: bool) -> Vec<Vec<u8>> {
    let parts =
        |(name, value): (&[u8], &[u8])| std::iter::once(name.to_vec()).chain(with_scores.then(|| value.to_vec()));
    taken.into_iter().flat_map(parts).collect()
}

/// The incremented score, or the result to return if the score stays unchanged.
fn raised(before: Option<&[u8]>, amount: f64, only: &PutCondition) -> Result<f64, MutationResult> {
    let after = before.map_or(0.0, score) + amount;
    if after.is_nan() {
        return Err(MutationResult::NoNumber);
    }
    if only.allows(before, &score_bytes(after)) { Ok(after) } else { Err(MutationResult::Score(None)) }
}

/// Picks `count` names with their values: at random, or by the lowest or highest scores.
fn pick_names<'t>(typed: &'t Typed<'_>, draw: Draw, count: usize, at: Version) -> Vec<(&'t [u8], &'t [u8])> {
    let mut names: Vec<(&[u8], &[u8])> = typed.iter().collect();
    let count = count.min(names.len());
    let by_score = |one: &(&[u8], &[u8]), other: &(&[u8], &[u8])| {
        score(one.1).total_cmp(&score(other.1)).then_with(|| one.0.cmp(other.0))
    };
    match draw {
        Draw::Lowest => names = select_sorted(names, 0..count, by_score),
        Draw::Highest => names = select_sorted(names, 0..count, |one, other| by_score(other, one)),
        Draw::Random => {
            let mut state = at.hlc.0 ^ at.actor.0;
            for place in 0..count {
                // Knuth's linear congruential generator for 64 bits: its high bits are random enough to pick members.
                state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
                let rest = (names.len() - place) as u64;
                let other = usize::try_from((state >> 33) % rest).expect("below the number of names");
                names.swap(place, place + other);
            }
        }
    }
    names.truncate(count);
    names
}

/// A typed value with a changed head; `None` for a string. A large collection gives a delta.
fn with_head(value: &[u8], change: impl FnOnce(&mut Head)) -> Option<Vec<u8>> {
    if is_large(value) {
        return change_head(value, change);
    }
    let mut typed = Typed::decode(value)?;
    change(&mut typed.head);
    typed.encode()
}

/// A typed value with a run that begins at `at`, and has changed nothing; `None` for a string.
pub(crate) fn with_empty_run(value: &[u8], at: Version) -> Option<Vec<u8>> {
    with_head(value, |head| {
        head.open_run(None, at, 0);
    })
}

/// A typed value with a new expiry, set at `at`; `None` for a string. The change extends the run that ended with
/// `ours`. So a counter that gets an expiry after each increment keeps one run.
pub fn expiring(value: &[u8], ours: Option<Version>, at: Version, expires_at: Option<Wall>) -> Option<Vec<u8>> {
    with_head(value, |head| {
        if let Some(run) = head.runs.iter_mut().find(|run| Some(run.last()) == ours) {
            run.last = at.hlc;
        }
        head.set_expiry(at, None, expires_at);
    })
}
