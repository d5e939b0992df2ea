//! Decides from two entries, at least one of them large, what their join needs. It follows the rules of `join`, and
//! reads no element.

use super::{Heap, Large, is_large};
use crate::value::crdt::{Head, Kind, Typed};
use crate::value::join::{had_expired, newer_first, wins};
use crate::value::merge_rules::expiry::{is_expired_tombstone, renews};
use crate::value::merge_rules::string;
use crate::value::register::{Body, Entry};
use crate::version::Version;

/// The copy that is the result of a join as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stays {
    Ours,
    Theirs,
}

/// The input of a join from one copy.
#[derive(Clone, Debug)]
pub(crate) struct Side {
    pub(super) head: Head,
    /// Otherwise the copy acts as an empty collection that clears older mutations: it is absent, a string, a tombstone,
    /// expired, of another kind, or wholly cleared by the other copy.
    pub(crate) has_elements: bool,
}

impl Side {
    fn empty(kind: Kind, cleared: Version) -> Self {
        Self { head: Typed::new(kind, cleared).head, has_elements: false }
    }

    /// This side as a collection; `None` if its entry is large, and so does not have the elements.
    pub(crate) fn collection(&self, entry: Option<&Entry<'_>>, key: &[u8], heap: &Heap) -> Option<Large> {
        match entry.map(|entry| entry.body).filter(|_| self.has_elements) {
            Some(Body::Value(value)) if is_large(value) => None,
            Some(Body::Value(value)) => Some(Large::of_flat(&Typed::decode(value)?, key, heap)),
            Some(Body::Tombstone) | None => Some(self.without_elements(key, heap)),
        }
    }

    /// An empty collection of this kind that has seen only what this side clears.
    pub(crate) fn cleared(&self, key: &[u8], heap: &Heap) -> Large {
        Self::empty(self.head.kind, self.head.cleared).without_elements(key, heap)
    }

    fn without_elements(&self, key: &[u8], heap: &Heap) -> Large {
        Large::empty(self.head.clone(), key, heap)
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Plan {
    /// `None`: each copy has mutations that the other lacks.
    pub(crate) stays: Option<Stays>,
    /// Our side and theirs, of one kind; `None` if a string or a tombstone stays.
    pub(crate) sides: Option<(Side, Side)>,
}

/// The head of a typed value, or else the version up to which an entry clears mutations.
fn head_of(entry: &Entry<'_>) -> Result<Head, Version> {
    if let Some(base) = string::base_version(entry.value()) {
        return Err(base);
    }
    match entry.body {
        Body::Value(value) => Head::decode(value).map(|(head, _)| head).ok_or(entry.version),
        Body::Tombstone => Err(entry.version),
    }
}

impl Plan {
    /// `flushed` is the namespace's flush timestamp.
    pub(crate) fn new(ours: Option<&Entry<'_>>, theirs: &Entry<'_>, flushed: Version) -> Self {
        let mut heads = [ours.map_or(Err(Version::ZERO), head_of), head_of(theirs)];
        let is_theirs_newer = ours.is_none_or(|ours| wins(theirs.version, ours.version));
        if let Some(ours) = ours.filter(|ours| ours.version != theirs.version) {
            let ((newer, new), (older, old)) = newer_first((ours, 0), (theirs, 1), |(entry, _)| entry.version);
            let is_ancestor = matches!((&heads[new], &heads[old]), (Ok(new), Ok(old)) if new.covers(old));
            if is_expired_tombstone(older) && renews(newer, older) {
                heads[old] = Err(Version::ZERO);
            } else if had_expired(older, newer) && !is_ancestor {
                heads[old] = Err(if older.outlasts_its_end() { older.version } else { Version::ZERO });
            }
        }
        let settled = |stays| Self { stays: Some(stays), sides: None };
        let full = |head| Side { head, has_elements: true };
        let (mut ours, theirs) = match heads {
            [Err(_), Err(_)] => return settled(if is_theirs_newer { Stays::Theirs } else { Stays::Ours }),
            [Err(written), Ok(head)] if head.newest() < written => return settled(Stays::Ours),
            [Ok(head), Err(written)] if head.newest() < written => return settled(Stays::Theirs),
            [Err(written), Ok(head)] => (Side::empty(head.kind, written), full(head)),
            [Ok(head), Err(written)] => (full(head.clone()), Side::empty(head.kind, written)),
            [Ok(ours), Ok(theirs)] if ours.kind == theirs.kind => (full(ours), full(theirs)),
            [Ok(ours), Ok(theirs)] if ours.newest() < theirs.newest() => {
                (Side::empty(theirs.kind, ours.newest()), full(theirs))
            }
            [Ok(ours), Ok(theirs)] => (full(ours.clone()), Side::empty(ours.kind, theirs.newest())),
        };
        let ours_suffices = ours.has_elements && ours.head.covers(&theirs.head);
        if !ours.has_elements || ours.head.newest() <= theirs.head.cleared {
            let cleared = ours.head.cleared.max(theirs.head.cleared).max(flushed);
            let expiry = ours.head.expiry;
            ours = Side::empty(theirs.head.kind, cleared);
            ours.head.expiry = expiry;
        }
        let theirs_suffices = theirs.has_elements && theirs.head.covers(&ours.head);
        let stays = match (ours_suffices, theirs_suffices) {
            (true, true) if is_theirs_newer => Some(Stays::Theirs),
            (true, _) => Some(Stays::Ours),
            (false, true) => Some(Stays::Theirs),
            (false, false) => None,
        };
        Self { stays, sides: Some((ours, theirs)) }
    }
}
