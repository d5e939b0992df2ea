//! The owner's side of transactions. The sender's side is `crate::transaction`, and the locks are in `context::gate`.
//!
//! - `steps`: runs each step, before and after its quorum read
//! - `forwarded_lock`: locks two copies in one round trip
//! - `effects`: writes the effect of a commit; `parts`: a long one
//! - `script_times`: keeps `TIME` in scripts from falling
//! - `batch_log`, `replay`: keep the effects of a commit, and write them if its sender dies

pub(super) mod batch_log;
pub(super) mod effects;
pub(super) mod forwarded_lock;
mod parts;
mod replay;
pub(super) mod script_times;
pub(super) mod steps;
