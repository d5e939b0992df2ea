//! Decides from a mutation and its result whether it was a no-op, such as a pop from an empty list.
//!
//! Watchers, client-side caches and keyspace notifications must not report no-ops. The result alone decides. If in
//! doubt, a mutation counts as a change.
//!
//! As in Redis, `HSET` with the old value and an increment by 0 are changes. A consumer that asks for stream entries
//! and gets none changes nothing, although the stream records the time of the request.

use super::{
    FieldChange, Kind, ListChange, Mutation, MutationOp, MutationResult, StreamChange,
    stream::{GroupChange, Which},
};

/// The results that mean "nothing changed" for one mutation. It is small, so the caller need not keep the mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoOpAnswers {
    /// Only refusals, such as an overflow.
    Refusals,
    /// Also a count of zero or less, and an empty list of elements.
    Empty,
    /// Also the value that a compare-and-swap found instead of the expected one.
    OtherValue,
    /// Also a cursor without entries.
    CursorOnly,
    /// Also a list in which no name has a value.
    NoValue,
    /// Every result, because the mutation only reads.
    All,
}

impl NoOpAnswers {
    /// The no-op results of `mutation`.
    pub fn of(mutation: &Mutation<'_>) -> Self {
        Self::of_change(mutation.kind, &mutation.change)
    }

    fn of_change(kind: Kind, change: &MutationOp<'_>) -> Self {
        match change {
            MutationOp::IfVersion { change, .. } => Self::of_change(kind, change),
            MutationOp::Query(_) => Self::All,
            MutationOp::Swap { .. } => Self::OtherValue,
            MutationOp::Fields(FieldChange::Get { .. }) => Self::NoValue,
            MutationOp::Put { only, .. } if kind == Kind::Hash && !only.absent => Self::Refusals,
            MutationOp::Add(_)
            | MutationOp::AddTo { .. }
            | MutationOp::Raise { .. }
            | MutationOp::Replace { .. }
            | MutationOp::Delta(_)
            | MutationOp::Reclaim
            | MutationOp::Stream(StreamChange::Fill(_) | StreamChange::Group(_, GroupChange::RemoveConsumer(_))) => {
                Self::Refusals
            }
            MutationOp::Stream(StreamChange::Group(_, GroupChange::Claim(claim))) => match claim.which {
                Which::From(..) if claim.last.is_none() => Self::CursorOnly,
                // It may have moved the cursor, or dropped deleted entries, without saying so.
                Which::From(..) | Which::Ids(_) => Self::Refusals,
            },
            MutationOp::List(ListChange::Turn { from, to }) if from == to => Self::All,
            MutationOp::Put { .. }
            | MutationOp::Remove(_)
            | MutationOp::RemoveScores { .. }
            | MutationOp::Take { .. }
            | MutationOp::Fields(_)
            | MutationOp::List(_)
            | MutationOp::Count(_)
            | MutationOp::Stream(_) => Self::Empty,
        }
    }

    /// Whether `answer` is one of them.
    pub fn contains(self, answer: &MutationResult) -> bool {
        match (self, answer) {
            (Self::All, _)
            | (_, MutationResult::NoNumber | MutationResult::Overflow | MutationResult::OtherVersion)
            | (_, MutationResult::Refused(_) | MutationResult::Score(None))
            | (
                Self::Empty,
                MutationResult::Names { added: 0, changed: 0 }
                | MutationResult::Number(..=0)
                | MutationResult::Count(None),
            )
            | (Self::OtherValue, MutationResult::Taken(_)) => true,
            (_, MutationResult::Partial { .. }) => false,
            (Self::Empty, MutationResult::Taken(taken)) => taken.is_empty(),
            (Self::Empty, MutationResult::Values(values)) => values.is_empty(),
            (Self::Empty, MutationResult::Numbers(codes)) => codes.iter().all(|code| *code <= 0),
            (Self::NoValue, MutationResult::Values(values)) => values.iter().all(Option::is_none),
            (Self::CursorOnly, MutationResult::Values(values)) => values.len() == 1,
            _ => false,
        }
    }
}
