//! The names and values of a `MutationOp::Put`. Most have one pair, which needs no allocation.
//!
//! `SmallVec` cannot serve here: it would make the lifetime of every mutation invariant.

use std::ops::Deref;

type Pair<'a> = (&'a [u8], &'a [u8]);

/// See the module.
#[derive(Clone, Debug)]
pub struct Pairs<'a>(Stored<'a>);

#[derive(Clone, Debug)]
enum Stored<'a> {
    One([Pair<'a>; 1]),
    Any(Vec<Pair<'a>>),
}

impl<'a> Deref for Pairs<'a> {
    type Target = [Pair<'a>];

    #[inline]
    fn deref(&self) -> &[Pair<'a>] {
        match &self.0 {
            Stored::One(pair) => pair,
            Stored::Any(pairs) => pairs,
        }
    }
}

impl PartialEq for Pairs<'_> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<'a> From<Vec<Pair<'a>>> for Pairs<'a> {
    fn from(pairs: Vec<Pair<'a>>) -> Self {
        Self(Stored::Any(pairs))
    }
}

impl<'a> FromIterator<Pair<'a>> for Pairs<'a> {
    #[inline]
    fn from_iter<I: IntoIterator<Item = Pair<'a>>>(pairs: I) -> Self {
        let mut pairs = pairs.into_iter().fuse();
        match (pairs.next(), pairs.next()) {
            (Some(only), None) => Self(Stored::One([only])),
            (first, second) => Self(Stored::Any(first.into_iter().chain(second).chain(pairs).collect())),
        }
    }
}

impl<'a> Pairs<'a> {
    /// One name with its value.
    pub fn one(name: &'a [u8], value: &'a [u8]) -> Self {
        Self(Stored::One([(name, value)]))
    }
}
