//! Transactions over any keys: draft, lock, log, write (transaction/README.md).
//!
//! The sender of a transaction, the Redis gateway or the simulator, runs a program on private drafts and commits them:
//! - `draft`: one key's value with the transaction's changes
//! - `effect`: the difference between a draft and its base, and how an owner applies it
//! - `drafts`: a [`Transaction`], with the drafts of all its keys
//! - `commit`: validates, locks, logs and writes. It is an `async fn` over a [`Host`], and needs no runtime.
//! - `step`: the requests that it sends to shards, and their replies
//!
//! The owner's side is `coordinator::transactions`.

mod commit;
mod draft;
mod drafts;
pub(crate) mod effect;

pub mod remote;
pub mod step;
#[cfg(test)]
pub(crate) mod tests;

pub use crate::id::TransactionId;
pub use commit::{Abort, Call, CallError, Host, Response, Verdict};
pub use draft::{Draft, DraftError, Stored};
pub use drafts::{Access, Key, Transaction};

use std::time::Duration;

/// The shortest lease of a lock. A commit begins with half of its lease left, and its log is replayed after a quarter.
/// So the replay comes before the locks end.
pub const LEASE: Duration = Duration::from_secs(2);
/// The longest lease, of a transaction with very many keys.
pub const LEASE_MAX: Duration = Duration::from_secs(30);
/// The most bytes of all effects of one transaction.
pub const EFFECTS_BYTES_MAX: usize = 32 << 20;
/// The `retry_after_ms` of a request that has waited for a lock in vain. Its sender may repeat it until its deadline.
pub const RETRY_WHEN_UNLOCKED: u32 = 0;
/// Clock ticks that a grant leaves between a list and the reserved version. A draft names pushed elements by them.
pub(crate) const LIST_TICKS: u64 = 512;
