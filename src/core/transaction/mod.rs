//! Transactions over any keys: drafts, and their commit (transaction/README.md).
//!
//! The sender of a transaction, the Redis gateway or the simulator, runs a program on private drafts and commits them:
//! - `draft`: one key's value with the transaction's changes
//! - `changes`: the changed elements of a draft
//! - `effect`: the difference between a draft and its base
//! - `drafts`: a [`Transaction`], with the drafts of all its keys; `absent`: those of its keys that have no value
//! - `commit`: chooses the way of an attempt. It is an `async fn` over a [`Host`], and needs no runtime.
//! - `split`: divides an attempt into parts; `parts`: has the owners vote on them
//! - `fences`: the records of forwarded requests
//! - `locking`: keeps a contended transaction from starving
//! - `step`: the requests that it sends to shards, and their replies
//!
//! The owner's side is `coordinator::transactions`, and `coordinator::edits` for parts.

mod absent;
mod changes;
mod commit;
mod draft;
mod drafts;
pub(crate) mod effect;
mod fences;
mod host;
mod locking;
mod parts;
mod split;

pub mod remote;
pub mod step;
#[cfg(test)]
pub(crate) mod tests;

pub use crate::id::TransactionId;
pub use changes::Position;
pub use commit::{Abort, Verdict};
pub use draft::{Draft, DraftError, Stored};
pub use drafts::{Access, Key, Transaction};
pub use fences::{Resolved, resolve};
pub use host::{Call, CallError, Host, Response};
pub use parts::{Finishing, NewString, Overwritten};

use crate::limits::VALUE_BYTES_MAX;
use std::time::Duration;

/// The shortest lease of a lock. The locks of a dead sender hold up writers for this long.
pub const LEASE: Duration = Duration::from_millis(200);
/// The longest lease, of a transaction with very many keys.
pub const LEASE_MAX: Duration = Duration::from_secs(30);
/// Why a transaction on several keys fails while a member does not know the commit.
pub const UPGRADING: &str = "a transaction on several keys needs all nodes at 0.2.0 or later: retry after the rolling upgrade, which `meshwork upgrade status` shows";
/// The most bytes of all effects of one transaction.
pub const EFFECTS_BYTES_MAX: usize = 512 << 20;
/// The most bytes of one effect, or of one chunk of it, so that it fits a frame.
const EFFECT_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + (16 << 10);
/// A commit sends at most so many steps at once. It adds none after so many bytes.
const WINDOW_STEPS: usize = 2_048;
const WINDOW_BYTES: usize = 2 << 20;
/// How long the sender repeats a step that it must not give up early, in milliseconds.
const RETRY_MS: u64 = 5_000;
/// The wait before a `Resolve` or a declined attempt is repeated, in milliseconds.
const BACKOFF_MS: u64 = 20;
/// The `retry_after_ms` of a request that has waited for a lock in vain. Its sender may repeat it until its deadline.
pub const RETRY_WHEN_UNLOCKED: u32 = 0;

/// The sizes at which a transaction changes its ways. The simulator lowers them, so that a few keys take every path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// An effect with more changed names or bytes travels in chunks of this size.
    pub chunk_names: usize,
    /// See `chunk_names`.
    pub chunk_bytes: usize,
    /// With this many keys, a transaction keeps further absent keys in a compact set, and takes no locks for them.
    pub locked_keys: usize,
    /// `Access::Metadata` keeps only a placeholder of a longer value.
    pub placeholder_from: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { chunk_names: 1_000, chunk_bytes: 1 << 20, locked_keys: 32, placeholder_from: 512 }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn small(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}
