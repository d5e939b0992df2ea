//! Values and how replicas merge them (value/README.md). Every merge is a join: commutative, associative and
//! idempotent.
//!
//! - `version`: the order of writes
//! - `register`: an entry, a last-writer-wins register
//! - `crdt`: the format of typed values; `list`, `stream` and `hyperloglog` build on it
//! - `mutation`: changes a typed value; `in_place` does so without decoding, and `pairs` has its arguments
//! - `delta`: the net result of several mutations, as one
//! - `field_expiry`: hash fields that expire
//! - `large`: keeps a large collection in a B-tree
//! - `query`: reads from a typed value
//! - `partial_read`: decodes only the elements that an operation needs
//! - `join`: merges two copies that diverged
//! - `merge_rules`: merges the derived writes of linked namespaces
//! - `flush_marks`: flush timestamps inside typed values
//! - `patch`: replicates a mutation instead of its result
//! - `no_op`: recognizes mutations that changed nothing

pub mod crdt;
pub mod delta;
pub mod field_expiry;
pub(crate) mod flush_marks;
pub mod hyperloglog;
pub(crate) mod in_place;
pub mod join;
pub mod large;
#[cfg(test)]
mod laws;
pub mod list;
pub mod merge_rules;
pub mod mutation;
mod no_op;
mod pairs;
mod partial_read;
pub mod patch;
pub mod query;
pub mod register;
pub mod stream;

pub use crate::version::{Hlc, Version};
pub use crdt::{Kind, Typed};
pub use delta::{Delta, Start};
pub use field_expiry::{Field, FieldChange};
pub use hyperloglog::Registers;
pub use join::{Joined, join};
pub use list::{End, ListChange};
pub use mutation::{Mutation, MutationOp, MutationResult, PutCondition};
pub use no_op::NoOpAnswers;
pub use pairs::Pairs;
pub use query::Query;
pub use register::{Body, Entry, OwnedEntry};
pub use stream::{NoStreamId, Stream, StreamChange, StreamId};
