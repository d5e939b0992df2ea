//! The rules of read leases for requests (context/leases/README.md).
//!
//! - `reads`: a holder answers reads and begins edits from its own copy, and confirms entries
//! - `holders`: a grantor's writes, locks and decisions wait for the holders
//! - `held_reply`: so do the replies that show a write without making one

pub(super) mod held_reply;
pub(super) mod holders;
pub(super) mod reads;
