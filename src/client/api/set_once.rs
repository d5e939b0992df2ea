//! A plain write that takes effect once, for the Redis port.
//!
//! A repeat gets a new version. If readers have seen the first attempt, it would undo the writes that followed them. So
//! the key is read before each repeat, and `meshwork_core::retry::Repeat` decides.

use crate::engine::decode;
use crate::engine::op::Payload;
use crate::{Deadline, Error, Namespace, OpFuture, QuorumInfo};
use meshwork_core::{
    retry::Repeat,
    time::Wall,
    wire::{Condition, ReadPurpose, Ttl},
};
use std::{sync::atomic::Ordering, time::Instant};

/// Whether a value that was written at `began` has expired.
fn has_expired(ttl: Ttl, began: Instant, now: Wall) -> bool {
    match ttl {
        Ttl::Millis(millis) => began.elapsed().as_millis() >= millis.into(),
        Ttl::At(end) => now >= end,
        Ttl::Default | Ttl::Never | Ttl::Keep => false,
    }
}

impl Namespace {
    /// As `set`. Its outcome is unknown if an attempt has timed out, and another client has written the key.
    ///
    /// # Errors
    /// As for `set`.
    #[doc(hidden)]
    pub async fn set_once(&self, key: &[u8], value: &[u8], ttl: Ttl) -> Result<QuorumInfo, Error> {
        let put = |condition| {
            let mut call = self.call(key, Payload::Put { value, ttl, condition });
            // The value does not derive from the one that a condition names.
            (call.is_once, call.is_loaded) = (true, true);
            OpFuture { call, finish: decode::written }
        };
        let (mesh, mut writing, mut repeats) = (&self.shared, put(Condition::Always), 0);
        let called = Instant::now();
        let began = writing.call.first_attempt.as_ref().and_then(|first| first.sent).unwrap_or(called);
        let mut unknown = None;
        loop {
            let error = match (&mut writing).await {
                Ok(done) if done.applied => return Ok(done.worth),
                Err(error) if error.maybe_applied() && error.is_retryable() => error,
                Err(error) => return Err(unknown.unwrap_or(error)),
                // The next read shows whether an earlier attempt or another client has changed the version.
                Ok(_) => unknown.expect("only a repeat has a condition"),
            };
            let profile = &mesh.profile;
            let is_late = matches!(profile.deadline, Deadline::After(limit) if called.elapsed() >= limit);
            if is_late || repeats == profile.retries || !mesh.budget.take(mesh.calls.load(Ordering::Relaxed)) {
                return Err(error);
            }
            mesh.retries.fetch_add(1, Ordering::Relaxed);
            mesh.pause(mesh.dialer.jitter.backoff(profile.backoff_min, profile.backoff_max, repeats)).await;
            // Both calls avoid the nodes that have failed.
            let (mut reading, tried) = (self.lookup(key, ReadPurpose::Exact), writing.call.tried);
            (reading.call.tried, reading.call.voted) = (tried, true);
            let Ok((revision, found)) = reading.await else { return Err(error) };
            let is_own_value = found.is_some_and(|found| found == value);
            writing = match Repeat::after_read(self.node_clock() - began.elapsed(), revision.version.hlc, is_own_value)
            {
                Repeat::Plain => put(Condition::Always),
                Repeat::IfUnchanged => put(Condition::IfVersion(revision.version)),
                // The value may have expired. If it was never stored, no later read can tell the difference.
                Repeat::Never if !revision.is_live && has_expired(ttl, began, self.node_clock()) => {
                    return Ok(QuorumInfo::default());
                }
                Repeat::Never => return Err(error),
            };
            (writing.call.tried, unknown, repeats) = (tried, Some(error), repeats + 1);
        }
    }
}
