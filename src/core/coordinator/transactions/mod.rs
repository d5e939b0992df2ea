//! The owner's side of transactions. The sender's side is `crate::transaction`, and the parts are in `edits`.
//!
//! - `steps`: runs each step, before and after its quorum read
//! - `locks`: takes and releases the locks of a key

pub(super) mod locks;
pub(super) mod steps;
