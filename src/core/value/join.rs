//! Joins two copies of one key. Only this file decides which write wins, and which content stays.
//!
//! The write with the newer version wins. Other code calls `wins`, `covers`, `order` or `newest`, and does not compare
//! versions itself. Watermarks and flush timestamps are not writes; their modules compare them directly.
//!
//! Between two strings the newer one stays. A typed copy also contributes the mutations that the newer copy has not
//! seen. The result does not depend on the order of joins. Rules:
//!
//! - An element stays if both copies have it, or if one has it and the other has not seen its mutation. So an add beats
//!   a concurrent removal.
//! - For each run, the copy with the later last mutation stays. A counter is the sum of its runs.
//! - Between different kinds, the copy with the newest mutation stays, without its parts that are older than the other
//!   copy. Strings and tombstones count as kinds.
//! - Two copies of an element join their merge states (`merge_rules`).
//!
//! If the result equals neither copy, the caller gives it a version above both. So a version identifies the same
//! content on every node.

use super::crdt::{Head, Kind, PeekedHead, Run, Typed, continues};
use super::large::{Plan, Stays};
use super::merge_rules::expiry::{is_expired_tombstone, renews};
use super::merge_rules::{state, string};
use super::partial_read::UnparsedElements;
use super::register::{Body, Entry, OwnedEntry};
use crate::version::Version;
use std::cmp::Ordering;

/// Whether the write `version` wins over the write `other`. A write does not win over itself.
#[inline]
pub fn wins(version: Version, other: Version) -> bool {
    version > other
}

/// Whether a replica that knows `known` needs no copy of the write `version`, because that write is the same or loses.
#[inline]
pub fn covers(known: Version, version: Version) -> bool {
    known >= version
}

/// The order of an arriving write and the held one: `Greater` if the arriving one wins, `Equal` if both are the same
/// write.
#[inline]
pub(crate) fn order(arriving: Version, held: Version) -> Ordering {
    arriving.cmp(&held)
}

/// The copy with the winning write.
#[inline]
pub fn newest<T>(copies: impl Iterator<Item = T>, version: impl Fn(&T) -> Version) -> Option<T> {
    copies.max_by_key(version)
}

/// Two copies of one key, the newer one first. With equal versions `other` comes first.
#[inline]
pub fn newer_first<T>(one: T, other: T, version: impl Fn(&T) -> Version) -> (T, T) {
    if wins(version(&one), version(&other)) { (one, other) } else { (other, one) }
}

/// The result of joining two copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The newer version stays: neither is typed, or the newer one has seen all that the other has.
    Newer,
    /// The content of the older copy stays, and needs a new version.
    Older,
    /// The merged value, because each copy had mutations that the other lacked.
    Both(Vec<u8>),
    /// As `Both`, but a copy is large, so only `large::Reconciliation` can merge them.
    NeedsElements,
}

/// Joins two entries of one key.
#[inline]
pub fn join(one: &Entry<'_>, other: &Entry<'_>) -> Joined {
    let typed = |entry: &Entry<'_>| matches!(entry.body, Body::Value(value) if Kind::of_value(value).is_some());
    if one.version == other.version || !(typed(one) || typed(other)) {
        return Joined::Newer;
    }
    let (newer, older) = newer_first(one, other, |entry| entry.version);
    if newer.is_large() || older.is_large() {
        return match Plan::new(Some(newer), older, Version::ZERO).stays {
            Some(Stays::Ours) => Joined::Newer,
            Some(Stays::Theirs) => Joined::Older,
            None => Joined::NeedsElements,
        };
    }
    // An entry that had expired when the newer copy was written is gone, also where the sweep has not dropped it yet.
    if had_expired(older, newer) {
        let buried = Entry { body: Body::Tombstone, ..*older };
        return if older.outlasts_its_end() { join_typed(newer, &buried) } else { Joined::Newer };
    }
    if is_expired_tombstone(older) && renews(newer, older) {
        return Joined::Newer;
    }
    join_typed(newer, older)
}

/// Whether `older` is a value that had expired when `newer` was written, and that `newer` has not renewed.
#[inline]
pub(super) fn had_expired(older: &Entry<'_>, newer: &Entry<'_>) -> bool {
    older.expires_at.is_some_and(|at| at <= newer.version.hlc.wall())
        && matches!(older.body, Body::Value(_))
        && !renews(newer, older)
}

/// Decodes two copies. The error is the version up to which a copy clears the other one, if they cannot merge.
fn decode_both<'a>(newer: &Entry<'a>, older: &Entry<'a>) -> [Result<Typed<'a>, Version>; 2] {
    let copies = [newer, older];
    let is_converted = copies.iter().any(|copy| Kind::of_value(copy.value()) == Some(Kind::String));
    let are_strings = Kind::of_value(newer.value()).is_some() && copies.iter().all(|it| string::is_string(it.value()));
    if is_converted && are_strings {
        // The result stays typed. A plain write or a tombstone with a new version could win over later writes.
        return copies.map(|copy| Ok(string::convert(copy).unwrap_or_else(|| Typed::new(Kind::String, copy.version))));
    }
    copies.map(|copy| string::base_version(copy.value()).map_or_else(|| decode_typed(copy), Err))
}

/// Decodes the typed value of an entry. For a string or tombstone, the error is its version.
fn decode_typed<'a>(entry: &Entry<'a>) -> Result<Typed<'a>, Version> {
    match entry.body {
        Body::Value(value) => Typed::decode(value).ok_or(entry.version),
        Body::Tombstone => Err(entry.version),
    }
}

fn join_typed(newer: &Entry<'_>, older: &Entry<'_>) -> Joined {
    let head = |entry: &Entry<'_>| match entry.body {
        Body::Value(value) => PeekedHead::peek(value),
        Body::Tombstone => None,
    };
    // Fast paths: the headers usually show that the newer copy has seen everything.
    if continues(newer.value(), older.value()) {
        return Joined::Newer;
    }
    match (head(newer), head(older)) {
        (Some(newer), Some(older)) if newer.covers(&older) => return Joined::Newer,
        (Some(newer), None) if covers(newer.cleared, older.version) => return Joined::Newer,
        _ => {}
    }
    let joined = match decode_both(newer, older).into() {
        (Err(_), Err(_)) => return Joined::Newer,
        // The string or the tombstone stays.
        (Err(written), Ok(typed)) if typed.head.newest() < written => return Joined::Newer,
        (Ok(typed), Err(written)) if typed.head.newest() < written => return Joined::Older,
        (Err(written), Ok(mut typed)) | (Ok(mut typed), Err(written)) => {
            typed.clear(written);
            typed
        }
        (Ok(one), Ok(other)) => merge(one, other),
    };
    // The merged value has too many runs to encode: keep the newer copy.
    let Some(bytes) = joined.encode() else { return Joined::Newer };
    match (newer.body, older.body) {
        (Body::Value(value), _) if value == bytes => Joined::Newer,
        (_, Body::Value(value)) if value == bytes => Joined::Older,
        _ => Joined::Both(bytes),
    }
}

/// The entry for the result `joined`, still under the newer version; `None` if it is the newer copy itself.
pub fn merged(held: &Entry<'_>, arriving: &Entry<'_>, joined: Joined) -> Option<OwnedEntry> {
    let (newer, older) = newer_first(held, arriving, |entry| entry.version);
    let mut made = match joined {
        Joined::Newer | Joined::NeedsElements => return None,
        Joined::Older => OwnedEntry::from(older),
        Joined::Both(value) => {
            let expires_at = Typed::decode(&value).and_then(|typed| typed.expires_at());
            OwnedEntry { version: newer.version, expires_at, hold_until: None, value: Some(value.into()) }
        }
    };
    made.version = newer.version;
    // Other replicas may hold the replaced entry for longer.
    made.hold_until = arriving.hold_until.max(arriving.hold_for_successor(made.expires_at)).max(made.hold_until);
    Some(made)
}

/// The join of a held entry with a newer one, if the newer one lacks mutations of it.
pub fn unseen(held: &Entry<'_>, newer: &Entry<'_>) -> Option<Vec<u8>> {
    match join(held, newer) {
        Joined::Both(value) => Some(value),
        Joined::Newer | Joined::Older | Joined::NeedsElements => None,
    }
}

/// Whether `held` contains the newest mutation of `arriving`, although the copies differ.
pub fn includes(held: &Entry<'_>, arriving: &Entry<'_>) -> bool {
    let head = |entry: &Entry<'_>| match entry.body {
        Body::Value(value) => PeekedHead::peek(value),
        Body::Tombstone => None,
    };
    let both = head(held).zip(head(arriving));
    both.is_some_and(|(held, arriving)| held.kind.merges_with(arriving.kind) && held.cleared < arriving.newest())
}

/// The join of two typed values: commutative, associative and idempotent.
pub(super) fn merge<'a>(one: Typed<'a>, other: Typed<'a>) -> Typed<'a> {
    if one.head.kind != other.head.kind {
        let (mut newer, older) = if one.head.newest() < other.head.newest() { (other, one) } else { (one, other) };
        newer.clear(older.head.newest());
        return newer;
    }
    let (left, right) = (one.head, other.head);
    let cleared = left.cleared.max(right.cleared);
    let mut elements = Vec::with_capacity(one.elements.len().max(other.elements.len()));
    let (mut ours, mut theirs) = (one.elements.into_iter().peekable(), other.elements.into_iter().peekable());
    loop {
        let order = match (ours.peek(), theirs.peek()) {
            (Some(our), Some(their)) => our.order().cmp(&their.order()),
            (Some(_), None) => std::cmp::Ordering::Less,
            (None, Some(_)) => std::cmp::Ordering::Greater,
            (None, None) => break,
        };
        let (element, seen_by) = match order {
            std::cmp::Ordering::Less => (ours.next(), Some(&right)),
            std::cmp::Ordering::Greater => (theirs.next(), Some(&left)),
            std::cmp::Ordering::Equal => {
                let mut both = ours.next().zip(theirs.next());
                both.iter_mut().for_each(|(our, their)| state::join(our, their));
                (both.map(|(our, _)| our), None)
            }
        };
        elements.extend(element.filter(|it| seen_by.is_none_or(|head| !head.knows(it.run, it.at))));
    }
    let runs = merge_runs(&left.runs, &right.runs);
    let head = Head { kind: left.kind, elements: 0, cleared, expiry: left.expiry.max(right.expiry), runs };
    let mut joined = Typed { head, elements, unparsed: UnparsedElements::default() };
    joined.clear(Version::ZERO);
    joined
}

pub(super) fn merge_runs(one: &[Run], other: &[Run]) -> Vec<Run> {
    let mut runs: Vec<Run> = one.iter().chain(other).copied().collect();
    // Within a run, the copy with the later last mutation sorts first, and survives the deduplication.
    runs.sort_by_key(|run| (run.id, std::cmp::Reverse(run.last)));
    runs.dedup_by_key(|run| run.id);
    runs
}
