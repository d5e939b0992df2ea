//! Pulls: a replica that lacks mutations of a large collection fetches the ranges in which another copy differs
//! (value/large/README.md).
//!
//! A header that the local copy does not include starts a pull, whatever brought it: a write, a read, a comparison, a
//! hint or a range transfer. The source answers from a snapshot, so the pull ends under any load. Writes that arrive
//! in the meantime wait here, and are applied and acknowledged afterwards.
//!
//! - `receiver`: the steps of a pull
//! - `source`: the other side
//!
//! The table of running pulls and the snapshots are in the context, because reads and writes ask them.
//!
//! Invariant: the local copy stays a whole, older state until the pull ends. It serves and votes as any stale replica
//! does.

mod receiver;
mod source;

pub(crate) use receiver::{Answer, Puller, due, next_write};
pub(crate) use source::on_pull;
