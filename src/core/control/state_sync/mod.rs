//! Spreads the replicated state as changes (control/README.md, "Replicated state"). `node::state_sync` sends the
//! messages.
//!
//! - `dissemination`: the peers that hear of a change, and when
//! - `pulls`: the states that this node has merged, and the peers that have other ones
//! - `iblt`: finds the items in which two states differ
//!
//! Invariant: a node merges a peer's changes or stages only if it has merged the rest of that peer's state. So every
//! message has the effect of the sender's whole state. No node sees a layout before its roles, or a skipped member
//! before its absence.

pub mod dissemination;
pub mod iblt;
pub mod pulls;
