//! Classifies a request, once. All later code asks its `Intent`, and not its `Op`, what kind of request it is.

use crate::id::KeyHash;
use crate::ring::LayoutName;
use crate::transaction::step;
use crate::transaction::step::Step;
use crate::wire::client::{Condition, Op, Request, Ttl};
use crate::wire::peer::KeyRef;

/// What a request does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Intent<'a> {
    /// Reads the value.
    Read,
    /// A *plain write*: a put or a delete that does not depend on the current value.
    Write {
        /// `None`: a delete.
        value: Option<&'a [u8]>,
        ttl: Ttl,
    },
    /// Replaces the value or its expiry, depending on the current value.
    Replace(Replacement<'a>, Condition),
    /// Runs an encoded `Mutation` of a typed value.
    Mutate { mutation: &'a [u8], new_ttl: Ttl },
    /// Runs an encoded `Mutation` that only reads.
    Query(&'a [u8]),
    /// A step of a transaction, encoded and decoded. `None`: only a newer version knows it.
    Step(&'a [u8], Option<Step<'a>>),
    /// Asks for this replica's vote on a read.
    Vote { layout: LayoutName, digest: bool },
    /// Describes this replica's copy.
    Inspect,
    /// Lists this replica's keys.
    List { from: KeyHash, most: u32, value_bytes: u32 },
}

/// The change of an `Intent::Replace`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Replacement<'a> {
    Put { value: &'a [u8], ttl: Ttl },
    Delete,
    Touch { ttl: Ttl },
}

impl<'a> Intent<'a> {
    #[inline]
    pub(crate) fn of(op: &Op<'a>) -> Self {
        match *op {
            Op::Get => Self::Read,
            Op::Put { value, ttl, condition: Condition::Always } if ttl != Ttl::Keep => {
                Self::Write { value: Some(value), ttl }
            }
            Op::Delete { condition: Condition::Always } => Self::Write { value: None, ttl: Ttl::Never },
            Op::Put { value, ttl, condition } => Self::Replace(Replacement::Put { value, ttl }, condition),
            Op::Delete { condition } => Self::Replace(Replacement::Delete, condition),
            Op::Touch { ttl } => Self::Replace(Replacement::Touch { ttl }, Condition::Always),
            Op::Mutate { mutation, new_ttl } => Self::Mutate { mutation, new_ttl },
            Op::Query { query } => Self::Query(query),
            Op::Transact { step } => Self::Step(step, Step::decode(step)),
            Op::Vote { layout, digest } => Self::Vote { layout, digest },
            Op::Inspect => Self::Inspect,
            Op::List { from, most, value_bytes } => Self::List { from, most, value_bytes },
        }
    }

    /// Whether it may change an entry.
    #[inline]
    pub(crate) fn writes(&self) -> bool {
        match self {
            Self::Write { .. } | Self::Replace(..) | Self::Mutate { .. } => true,
            Self::Step(bytes, _) => step::writes(bytes),
            Self::Read | Self::Query(_) | Self::Vote { .. } | Self::Inspect | Self::List { .. } => false,
        }
    }

    /// Whether it is a write that depends on the current value, or a step that must not be repeated.
    #[inline]
    pub(crate) fn is_edit(&self) -> bool {
        match self {
            Self::Replace(..) | Self::Mutate { .. } => true,
            Self::Step(bytes, _) => !step::is_repeatable(bytes),
            Self::Read | Self::Write { .. } | Self::Query(_) => false,
            Self::Vote { .. } | Self::Inspect | Self::List { .. } => false,
        }
    }

    /// Whether its effect depends on the current value, so that it goes to the key's deciding owner.
    #[inline]
    pub(crate) fn is_conditional(&self) -> bool {
        match self {
            Self::Replace(..) | Self::Mutate { .. } | Self::Query(_) => true,
            Self::Step(bytes, _) => step::is_decided(bytes),
            Self::Read | Self::Write { .. } | Self::Vote { .. } | Self::Inspect | Self::List { .. } => false,
        }
    }
}

impl Op<'_> {
    /// Whether it may change an entry.
    #[inline]
    pub fn writes(&self) -> bool {
        Intent::of(self).writes()
    }

    /// Whether its sender waits longer for the reply on a congested link (`retry::reply_grace`).
    #[inline]
    pub fn is_edit(&self) -> bool {
        Intent::of(self).is_edit()
    }
}

impl Request<'_> {
    /// Whether it may change an entry.
    pub fn writes(&self) -> bool {
        self.op.writes()
    }
}

/// A request with its key hash and its intent.
pub(crate) struct Classified<'a> {
    pub(crate) request: &'a Request<'a>,
    pub(crate) hash: KeyHash,
    pub(crate) intent: Intent<'a>,
}

impl<'a> Classified<'a> {
    #[inline]
    pub(crate) fn new(request: &'a Request<'a>, hash: KeyHash) -> Self {
        Self { request, hash, intent: Intent::of(&request.op) }
    }

    #[inline]
    pub(crate) fn key(&self) -> KeyRef<'a> {
        KeyRef { namespace: self.request.namespace, hash: self.hash, key: self.request.key }
    }
}
