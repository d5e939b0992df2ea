//! Hash fields that expire: `HEXPIRE`, `HSETEX` and their family (value/README.md, "Expiry of fields").
//!
//! An expiry is a time on the mesh's clock, and part of the field's element. A new expiry rewrites the element, so the
//! join needs no rule for it.
//!
//! Invariants:
//! - No mutation, query or read sees an expired field.
//! - Only a mutation removes expired fields. Replicas that went by their own clocks would differ under one version.
//! - If all fields expire, the entry expires with the last one. So a live hash has a live field.
//! - A plain read gets the `visible_fields` in the format without expiries, which every client can decode.

use super::crdt::{
    Changes, EXPIRY_AT, FLAGS_AT, HAS_EXPIRIES, HIDES_EXPIRIES, Head, Kind, LARGE, NEVER, Reader, Typed, newest_of,
};
use super::large::{Header, is_large};
use super::merge_rules::has_merge_state;
use super::mutation::{MutationResult, put};
use crate::time::Wall;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

/// In [`MutationResult::Numbers`]: the field does not exist.
pub const NO_FIELD: i64 = -2;
/// The field has no expiry.
pub const NO_EXPIRY: i64 = -1;
/// The condition was not met.
pub const UNCHANGED: i64 = 0;
/// The field has the new expiry, or has lost its old one.
pub const CHANGED: i64 = 1;
/// The field was removed, because its new expiry has passed.
pub const REMOVED: i64 = 2;

/// `visible_until` may lie this far back, because a client may have cached the field just before.
const RECENT: Duration = Duration::from_secs(1);

/// A field with its value and its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
    /// `None`: it does not expire.
    pub expires_at: Option<Wall>,
}

/// Which expiries a new one replaces, as the Redis flags `NX`, `XX`, `GT` and `LT` do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireCondition {
    /// Only where there is no expiry.
    pub without_expiry: bool,
    /// Only where there is one.
    pub with_expiry: bool,
    /// Only an earlier one.
    pub later: bool,
    /// Only a later one, or none.
    pub earlier: bool,
}

impl ExpireCondition {
    /// Whether the expiry `after` may replace `before`, which is `None` without an expiry.
    pub fn allows<T: Ord + Copy>(self, before: Option<T>, after: T) -> bool {
        !(self.without_expiry && before.is_some()
            || self.with_expiry && before.is_none()
            || self.later && before.is_none_or(|before| after <= before)
            || self.earlier && before.is_some_and(|before| after >= before))
    }
}

/// A mutation of a hash that reads or sets expiries. A field whose new expiry has passed is removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldChange<'a> {
    /// `HEXPIRE`, `HPERSIST`: sets the expiry of fields. Returns a code such as [`CHANGED`] for each.
    Expire {
        /// The fields.
        names: Vec<&'a [u8]>,
        /// The new expiry; `None` removes the old one.
        at: Option<Wall>,
        /// The condition that each field must meet.
        only: ExpireCondition,
    },
    /// `HGETEX`, `HGETDEL`: returns the values of fields, and then sets their expiry.
    Get {
        /// The fields. A repeated name gets no value, so that a short request cannot cause a huge reply.
        names: Vec<&'a [u8]>,
        /// The new expiry; `None` removes the old one.
        at: Option<Wall>,
    },
    /// `HSETEX`: writes all fields and returns 1, or writes none and returns 0.
    Set {
        /// The fields. If a name occurs twice, its last value counts.
        fields: Vec<Field<'a>>,
        /// Existing fields keep their expiry.
        keeps_expiry: bool,
        /// Whether the key must exist, or must not.
        key_exists: Option<bool>,
        /// Whether all fields must exist, or none may.
        fields_exist: Option<bool>,
    },
}

/// The expiries of the fields that a mutation writes. A field that is missing here gets none.
pub(super) type Expiries<'a> = BTreeMap<&'a [u8], Wall>;

/// A hash with the changes that a mutation has made so far.
struct Edit<'h, 'a> {
    hash: &'h Typed<'h>,
    wall: Wall,
    changes: &'h mut Changes<'a>,
    expiries: &'h mut Expiries<'a>,
}

impl<'a> Edit<'_, 'a> {
    /// The expiry of a field; `None` without the field.
    fn expiry(&self, name: &[u8]) -> Option<Wall> {
        match self.changes.get(name) {
            Some(value) => value.as_ref().map(|_| self.expiries.get(name).copied().unwrap_or(NEVER)),
            None => self.hash.expiry_of(name),
        }
    }

    fn write(&mut self, name: &'a [u8], value: Cow<'a, [u8]>, at: Wall) {
        self.expiries.remove(name);
        if at > self.wall {
            self.changes.insert(Cow::Borrowed(name), Some(value));
            self.expiries.extend((at != NEVER).then_some((name, at)));
        } else if self.expiry(name).is_some() {
            self.changes.insert(Cow::Borrowed(name), None);
        }
    }

    /// Gives a field another expiry, and returns the code for it.
    fn expire(&mut self, name: &'a [u8], at: Wall, only: ExpireCondition) -> i64 {
        let (Some(before), Some(value)) = (self.expiry(name), self.hash.get(name)) else { return NO_FIELD };
        if before == NEVER && at == NEVER {
            return NO_EXPIRY;
        }
        if !only.allows(Some(before).filter(|before| *before != NEVER), at) {
            return UNCHANGED;
        }
        // A repeated name must not copy its value again.
        let written = self.changes.get_mut(name).and_then(Option::as_mut).map(std::mem::take);
        self.write(name, written.unwrap_or_else(|| Cow::Owned(value.to_vec())), at);
        if at > self.wall { CHANGED } else { REMOVED }
    }
}

impl<'a> FieldChange<'a> {
    /// The mutation that creates a hash with these fields.
    pub fn fill(fields: Vec<Field<'a>>) -> Self {
        Self::Set { fields, keeps_expiry: false, key_exists: None, fields_exist: None }
    }

    /// The names that it reads or writes.
    pub(super) fn names(&self) -> Vec<&'a [u8]> {
        match self {
            Self::Expire { names, .. } | Self::Get { names, .. } => names.clone(),
            Self::Set { fields, .. } => fields.iter().map(|field| field.name).collect(),
        }
    }

    /// Computes the result at `wall`, and the changes. `hash` has no expired field.
    pub(super) fn decide(
        &self,
        hash: &Typed<'_>,
        wall: Wall,
        changes: &mut Changes<'a>,
        expiries: &mut Expiries<'a>,
    ) -> MutationResult {
        let mut edit = Edit { hash, wall, changes, expiries };
        match *self {
            Self::Expire { ref names, at, only } => {
                MutationResult::Numbers(names.iter().map(|name| edit.expire(name, at.unwrap_or(NEVER), only)).collect())
            }
            Self::Get { ref names, at } => {
                let mut seen = BTreeSet::new();
                let mut get = |name: &'a [u8]| {
                    let value = hash.get(name).filter(|_| seen.insert(name))?.to_vec();
                    edit.expire(name, at.unwrap_or(NEVER), ExpireCondition::default());
                    Some(value)
                };
                MutationResult::Values(names.iter().map(|name| get(name)).collect())
            }
            Self::Set { ref fields, keeps_expiry, key_exists, fields_exist } => {
                let all_are = |exists| fields.iter().all(|field| hash.get(field.name).is_some() == exists);
                let is_allowed =
                    key_exists.is_none_or(|exists| exists != hash.is_empty()) && fields_exist.is_none_or(all_are);
                for Field { name, value, expires_at } in fields.iter().filter(|_| is_allowed) {
                    let kept = edit.expiry(name).filter(|_| keeps_expiry);
                    edit.write(name, Cow::Borrowed(value), kept.or(*expires_at).unwrap_or(NEVER));
                }
                MutationResult::Number(i64::from(is_allowed))
            }
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let put_time = |out: &mut Vec<u8>, at: Option<Wall>| out.extend(at.unwrap_or(NEVER).0.to_be_bytes());
        let either = |wanted: Option<bool>| wanted.map_or(0, |wanted| 1 + u8::from(wanted));
        match self {
            Self::Expire { names, at, only } => {
                out.push(1);
                out.extend([only.without_expiry, only.with_expiry, only.later, only.earlier].map(u8::from));
                put_time(out, *at);
                names.iter().for_each(|name| put(out, name));
            }
            Self::Get { names, at } => {
                out.push(2);
                put_time(out, *at);
                names.iter().for_each(|name| put(out, name));
            }
            Self::Set { fields, keeps_expiry, key_exists, fields_exist } => {
                out.extend([3, u8::from(*keeps_expiry), either(*key_exists), either(*fields_exist)]);
                for field in fields {
                    put(out, field.name);
                    put(out, field.value);
                    put_time(out, field.expires_at);
                }
            }
        }
    }

    pub(super) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        let time = |rest: &mut Reader<'_>| Some(Some(Wall(rest.u64()?)).filter(|at| *at != NEVER));
        let flag = |rest: &mut Reader<'_>| Some(rest.u8()? == 1);
        let either = |rest: &mut Reader<'_>| [None, Some(false), Some(true)].get(usize::from(rest.u8()?)).copied();
        Some(match rest.u8()? {
            1 => {
                let only = ExpireCondition {
                    without_expiry: flag(rest)?,
                    with_expiry: flag(rest)?,
                    later: flag(rest)?,
                    earlier: flag(rest)?,
                };
                Self::Expire { only, at: time(rest)?, names: rest.all_bytes()? }
            }
            2 => Self::Get { at: time(rest)?, names: rest.all_bytes()? },
            3 => {
                let (keeps_expiry, key_exists, fields_exist) = (flag(rest)?, either(rest)?, either(rest)?);
                let mut fields = Vec::new();
                while !rest.0.is_empty() {
                    fields.push(Field { name: rest.bytes()?, value: rest.bytes()?, expires_at: time(rest)? });
                }
                Self::Set { fields, keeps_expiry, key_exists, fields_exist }
            }
            _ => return None,
        })
    }
}

impl<'a> Typed<'a> {
    /// The expiry of a field; `NEVER` if it has none, and `None` without the field.
    pub(super) fn expiry_of(&self, name: &[u8]) -> Option<Wall> {
        self.position(name).map(|at| self.elements[at].expires_at)
    }

    /// The names of these that have an expiry, each with it.
    pub(crate) fn expiries_of<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Vec<(&'n [u8], Wall)> {
        names.filter_map(|name| Some((name, self.expiry_of(name).filter(|at| *at != NEVER)?))).collect()
    }

    /// Sets the expiries of fields that a mutation has just written.
    pub(super) fn set_expiries<'n>(&mut self, expiries: impl IntoIterator<Item = (&'n [u8], Wall)>) {
        for (name, expires_at) in expiries {
            if let Some(at) = self.position(name) {
                self.elements[at].expires_at = expires_at;
            }
        }
    }

    /// When the last field expires; `None` if one of them never does.
    pub(super) fn last_field_expiry(&self) -> Option<Wall> {
        let expiries = || self.newest().map(|element| element.expires_at);
        if self.unparsed.len() > 0 || expiries().any(|at| at == NEVER) { None } else { expiries().max() }
    }

    /// Drops the fields that have expired at `wall`, with their concurrent values, and returns their names.
    pub(super) fn drop_expired(&mut self, wall: Wall) -> Vec<Cow<'a, [u8]>> {
        if self.head.kind != Kind::Hash || self.elements.iter().all(|element| element.expires_at > wall) {
            return Vec::new();
        }
        let newest = newest_of(&self.elements);
        let expired: Vec<_> = newest.filter(|it| it.expires_at <= wall).map(|it| it.name.clone()).collect();
        self.elements.retain(|element| expired.binary_search(&element.name).is_err());
        self.count();
        expired
    }
}

/// The result of `Query::Expiries`.
pub(super) fn expiries(hash: &Typed<'_>, names: &[&[u8]]) -> MutationResult {
    let number = |at: Wall| i64::try_from(at.0).unwrap_or(NO_EXPIRY);
    MutationResult::Numbers(names.iter().map(|name| hash.expiry_of(name).map_or(NO_FIELD, number)).collect())
}

/// The result of `Query::Fields`.
pub(super) fn all_fields(hash: &Typed<'_>) -> MutationResult {
    // Without an expiry the third part is empty, so that the result is never longer than the stored value.
    let expiry = |at: Wall| if at == NEVER { Vec::new() } else { at.0.to_be_bytes().to_vec() };
    let parts = hash.newest().map(|it| [it.name.to_vec(), it.value.to_vec(), expiry(it.expires_at)]);
    MutationResult::Taken(parts.flatten().collect())
}

/// The fields of a hash or of a page of one; `None` if none of them has an expiry.
pub fn expiring_fields<'h>(hash: &'h Typed<'_>) -> Option<Vec<Field<'h>>> {
    let field = |it: &'h super::crdt::Element<'_>| Field {
        name: &it.name,
        value: &it.value,
        expires_at: Some(it.expires_at).filter(|at| *at != NEVER),
    };
    hash.newest().any(|it| it.expires_at != NEVER).then(|| hash.newest().map(field).collect())
}

/// Reads the result of `Query::Fields`; `None` for any other result.
pub fn fields_of<'r>(result: &'r MutationResult) -> Option<Vec<Field<'r>>> {
    let MutationResult::Taken(parts) = result else { return None };
    let field = |parts: &'r [Vec<u8>]| {
        let [name, value, at] = parts else { return None };
        Some(Field { name, value, expires_at: Reader(at).u64().map(Wall) })
    };
    parts.chunks(3).map(field).collect()
}

#[inline]
fn has_flag(value: &[u8], flag: u8) -> bool {
    Kind::of_value(value) == Some(Kind::Hash) && value[FLAGS_AT] & flag != 0
}

/// Whether a stored value is a hash in which a field has an expiry.
#[inline]
pub(crate) fn has_expiries(value: &[u8]) -> bool {
    has_flag(value, HAS_EXPIRIES)
}

/// As `has_expiries`, also for the header of a large hash.
#[inline]
pub(crate) fn has_expiring_field(value: &[u8]) -> bool {
    has_flag(value, HAS_EXPIRIES | LARGE) && Header::decode(value).is_none_or(|it| it.first_field_expiry != NEVER)
}

/// Whether a stored value has a field that expires within these times. Of a large hash only the first
/// expiry is known.
pub(crate) fn expires_within(value: &[u8], times: RangeInclusive<Wall>) -> bool {
    if let Some(header) = Header::decode(value) {
        return times.contains(&header.first_field_expiry);
    }
    has_expiries(value)
        && Typed::decode(value).is_some_and(|hash| hash.newest().any(|it| times.contains(&it.expires_at)))
}

/// The expiry that clients have set for a key. `of_entry` is that of its entry, which may end with the last field.
#[inline]
pub(crate) fn key_expiry(value: &[u8], of_entry: Option<Wall>) -> Option<Wall> {
    if has_expiries(value) || is_large(value) {
        Head::decode(value).and_then(|(head, _)| head.expiry.1)
    } else {
        of_entry
    }
}

/// The expiry of the entry for a value whose key expires at `of_key`.
#[inline]
pub(crate) fn entry_expiry(value: &[u8], of_key: Option<Wall>) -> Option<Wall> {
    if is_large(value) {
        return Header::decode(value).and_then(|header| header.expires_at());
    }
    if has_expiries(value) { Typed::decode(value).and_then(|hash| hash.expires_at()) } else { of_key }
}

/// The fields of a stored hash that are live at `wall`, without their expiries and merge states. A sorted set
/// loses its merge states too. `None`: the value has neither.
///
/// In place of the key's expiry, the header of a hash with expiries has the time for [`visible_until`].
#[inline]
pub(crate) fn visible_fields(value: &[u8], wall: Wall) -> Option<Vec<u8>> {
    if !has_expiries(value) && !has_merge_state(value) {
        return None;
    }
    let mut hash = Typed::decode(value).filter(|typed| typed.kind() != Kind::String)?;
    hash.hide_merge_states();
    if !has_expiries(value) {
        return hash.encode();
    }
    let next = hash.newest().map(|element| element.expires_at).filter(|at| *at > wall - RECENT).min();
    hash.drop_expired(wall);
    hash.head.expiry.1 = next;
    hash.elements.iter_mut().for_each(|element| element.expires_at = NEVER);
    let mut bytes = hash.encode()?;
    bytes[FLAGS_AT] = HIDES_EXPIRIES;
    Some(bytes)
}

/// Whether a value that was read is a hash whose expiries were left out. `Query::Fields` gives them.
pub fn hides_expiries(value: &[u8]) -> bool {
    has_flag(value, HIDES_EXPIRIES)
}

/// When a field of a hash that was read expires next, or has just expired; `None` if none does.
pub fn visible_until(value: &[u8]) -> Option<Wall> {
    let first = match Header::decode(value) {
        Some(header) => Some(header.first_field_expiry),
        None if hides_expiries(value) => Reader(&value[EXPIRY_AT..]).u64().map(Wall),
        None => None,
    };
    first.filter(|at| *at != NEVER)
}

/// Whether `value` is the result of a read of the stored collection `held`, at any moment.
pub(crate) fn is_read_of(value: &[u8], held: &[u8]) -> bool {
    let mutations = |value| Head::decode(value).map(|(head, _)| (head.cleared, head.runs));
    (hides_expiries(value) && has_expiries(held) || is_large(held) || has_merge_state(held))
        && mutations(value) == mutations(held)
}
