//! The merge rules for derived writes in linked namespaces (value/merge_rules/README.md).
//!
//! A derived write does not replace its element. It changes the element's *merge state*, which has a join of its own.
//! So a removal or a plain write of the element drops all writes that derive from it.
//!
//! - `class`: the class and the amount of a derived write
//! - `state`: the merge state, its join, and the value that reads get
//! - `decimal`: the numbers in it
//! - `string`: strings and counters, as typed values with one element
//! - `expiry`: the register for the expiry of a collection
//! - `time`: the time of a write, and the order of expiries in sessions
//! - `table`: the classes of commands, and the result of each pair

mod class;
mod decimal;
pub(super) mod expiry;
pub(super) mod state;
pub mod string;
#[cfg(test)]
mod table;
#[cfg(test)]
mod tests;
mod time;

pub use class::{DerivedWrites, ElementWrite, WriteClass};
pub use state::additions;
pub use time::MergeTime;

use super::crdt::{FLAGS_AT, HAS_MERGE_STATE, Kind};

/// Whether an element of a flat value has a merge state.
#[inline]
pub(crate) fn has_merge_state(value: &[u8]) -> bool {
    Kind::of_value(value).is_some() && value[FLAGS_AT] & HAS_MERGE_STATE != 0
}

/// Whether a flat value has a form that only the merge rules write.
#[inline]
pub(crate) fn needs_merge_rules(value: &[u8]) -> bool {
    Kind::of_value(value) == Some(Kind::String) || has_merge_state(value)
}
