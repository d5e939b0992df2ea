//! One region's copy of a key, which takes the writes of each class as a coordinator does.

use crate::id::ActorId;
use crate::time::Wall;
use crate::value::crdt::{NEVER, counted, latest_run};
use crate::value::field_expiry::ExpireCondition;
use crate::value::join::merged;
use crate::value::merge_rules::string::{self, KeyWrite};
use crate::value::merge_rules::table::Class;
use crate::value::merge_rules::{ElementWrite, MergeTime, WriteClass};
use crate::value::mutation::{Base, run, score, score_bytes};
use crate::value::{
    Field, FieldChange, Hlc, Kind, Mutation, MutationOp, MutationResult, OwnedEntry, Pairs, PutCondition, Typed,
    Version, join,
};

pub(super) const KINDS: [Kind; 3] = [Kind::String, Kind::Hash, Kind::SortedSet];
const NAME: &[u8] = b"n";

/// A write of the string, or of the element `NAME`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) class: Class,
    /// The value, the amount, or the argument of `expiry`.
    pub(super) number: i32,
    pub(super) time: Wall,
}

/// An expiry after all writes.
pub(super) fn expiry(number: i32) -> Wall {
    Wall(1 << 40 | u64::from(number.cast_unsigned()))
}

#[derive(Clone, Debug)]
pub(super) struct Region {
    kind: Kind,
    actor: ActorId,
    pub(super) has_merge_rules: bool,
    pub(super) has_sessions: bool,
    pub(super) held: Option<OwnedEntry>,
}

impl Region {
    pub(super) fn three(kind: Kind) -> [Self; 3] {
        [11, 22, 33].map(|actor| Self {
            kind,
            actor: ActorId(actor),
            has_merge_rules: true,
            has_sessions: false,
            held: None,
        })
    }

    pub(super) fn value(&self) -> &[u8] {
        self.held.as_ref().and_then(|held| held.value.as_deref()).unwrap_or_default()
    }

    /// The number that a client reads, and its expiry: that of the field in a hash, and else that of the key.
    pub(super) fn shown(&self) -> Option<(f64, Option<Wall>)> {
        let held = self.held.as_ref().filter(|held| held.as_entry().is_live(Wall(0)))?;
        let parse = |text: &[u8]| std::str::from_utf8(text).unwrap().parse().unwrap();
        let typed = Typed::decode(self.value());
        Some(match (self.kind, typed, counted(self.value())) {
            (_, _, Some(count)) => (parse(count.to_string().as_bytes()), held.expires_at),
            (Kind::Hash, Some(hash), _) => (parse(hash.get(NAME)?), hash.expiry_of(NAME).filter(|at| *at != NEVER)),
            (Kind::SortedSet, Some(set), _) => (score(set.get(NAME)?), held.expires_at),
            _ => (parse(string::text(self.value())), held.expires_at),
        })
    }

    /// A derived write stays just above its base.
    fn version(&self, time: Wall, is_derived: bool) -> Version {
        let live = self.held.as_ref().filter(|held| is_derived && held.as_entry().is_live(time));
        Version { hlc: live.map_or(Hlc::at(time), |held| Hlc(held.version.hlc.0 + 3)), actor: self.actor }
    }

    pub(super) fn mutate(&mut self, mutation: &Mutation<'_>, time: Wall, is_derived: bool) -> MutationResult {
        let is_derived = is_derived || self.has_sessions;
        let (at, entry) = (self.version(time, is_derived), self.held.as_ref().map(OwnedEntry::as_entry));
        let resumes = latest_run(self.value(), self.actor).map(|(_, last)| last);
        let merge_time = self.has_merge_rules.then_some(MergeTime { wall: time, is_session: self.has_sessions });
        let base = Base { resumes, merge_time, ..Base::new(entry, time) };
        let (result, typed) = run(mutation, &base, at).unwrap();
        if let Some((value, expires_at)) = typed.map(|typed| (typed.encode().map(Into::into), typed.expires_at())) {
            self.held = Some(OwnedEntry { version: at, expires_at, hold_until: None, value });
        }
        result
    }

    pub(super) fn write_key(&mut self, text: Option<(&[u8], WriteClass)>, expires_at: Option<Wall>, time: Wall) {
        let before = self.shown().map(|_| string::text(self.value()));
        let text = text.map(|(text, class)| (text, ElementWrite::new(self.kind, class, before, text).unwrap()));
        let write = KeyWrite {
            kind: self.kind,
            creates: before.is_none(),
            text,
            expires_at,
            sets_expiry: text.is_none() || expires_at.is_some(),
            time: MergeTime { wall: time, is_session: self.has_sessions },
        };
        self.mutate(&Mutation::decode(&write.encode()).unwrap(), time, true);
    }

    /// Runs a write. It does nothing if its condition fails.
    pub(super) fn write(&mut self, Write { class, number, time }: Write) {
        let (kind, exists) = (self.kind, self.shown().is_some());
        let value =
            if kind == Kind::SortedSet { score_bytes(number.into()).to_vec() } else { number.to_string().into_bytes() };
        let change = match (class, kind) {
            (Class::Start, _) if exists => return,
            (Class::Removal | Class::Conditional | Class::Expiry, _) if !exists => return,
            (Class::Overwrite, Kind::String) if exists && self.has_sessions => {
                return self.write_key(Some((&value, WriteClass::Conditional)), None, time);
            }
            (Class::Delete, _) | (Class::Overwrite | Class::Removal, Kind::String) => {
                let (version, value) =
                    (self.version(time, class == Class::Removal), (class == Class::Overwrite).then(|| value.into()));
                self.held = Some(OwnedEntry { version, expires_at: None, hold_until: None, value });
                return;
            }
            (Class::Conditional | Class::Start, Kind::String) => {
                return self.write_key(Some((&value, WriteClass::Conditional)), None, time);
            }
            (Class::Expiry, Kind::Hash) => {
                let (at, only) = (Some(expiry(number)), ExpireCondition::default());
                MutationOp::Fields(FieldChange::Expire { names: vec![NAME], at, only })
            }
            (Class::Expiry, _) => return self.write_key(None, Some(expiry(number)), time),
            (Class::Conditional, Kind::Hash) => {
                let fields = vec![Field { name: NAME, value: &value, expires_at: None }];
                MutationOp::Fields(FieldChange::Set {
                    fields,
                    keeps_expiry: true,
                    key_exists: None,
                    fields_exist: Some(true),
                })
            }
            (Class::Addition, Kind::String) => MutationOp::Add(number.into()),
            (Class::Addition, Kind::Hash) => MutationOp::AddTo { name: NAME, amount: number.into() },
            (Class::Addition, _) => {
                MutationOp::Raise { name: NAME, amount: number.into(), only: PutCondition::default() }
            }
            (Class::Removal, _) => MutationOp::Remove(vec![NAME]),
            _ => {
                let [absent, present, greater, less] =
                    [Class::Start, Class::Conditional, Class::Greater, Class::Less].map(|it| it == class);
                MutationOp::Put {
                    pairs: Pairs::one(NAME, &value),
                    only: PutCondition { absent, present, greater, less },
                }
            }
        };
        let kind = if kind == Kind::String { Kind::Counter } else { kind };
        self.mutate(&Mutation { kind, change }, time, class != Class::Overwrite);
    }

    /// Imports the entry of another region.
    pub(super) fn take(&mut self, other: &Self) {
        let (Some(ours), Some(theirs)) = (&self.held, &other.held) else {
            self.held = self.held.take().or(other.held.clone());
            return;
        };
        let newer = if ours.version > theirs.version { ours } else { theirs };
        let version = Version { hlc: newer.version.hlc.next(), actor: self.actor };
        let (ours, theirs) = (ours.as_entry(), theirs.as_entry());
        self.held = Some(
            merged(&ours, &theirs, join(&ours, &theirs))
                .map_or_else(|| newer.clone(), |both| OwnedEntry { version, ..both }),
        );
    }
}

/// The joins of three regions, in every order.
pub(super) fn joins(regions: &[Region; 3]) -> [Region; 6] {
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]].map(|[first, second, third]| {
        let mut region = regions[first].clone();
        region.take(&regions[second]);
        region.take(&regions[third]);
        region
    })
}

/// Gives all regions the same entry.
pub(super) fn sync(regions: &mut [Region; 3]) {
    let [joined, ..] = joins(regions);
    regions.iter_mut().for_each(|region| region.held.clone_from(&joined.held));
}
