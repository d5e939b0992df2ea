//! The hidden calls with which the Redis port uses the embedded node beside this client.

use crate::Namespace;
use crate::engine::first_attempt::FirstAttempt;
use meshwork_core::{time::Wall, wire::local::ValueSize};
use std::sync::{Arc, Mutex, atomic::Ordering};

impl Namespace {
    /// An upper bound on the size of the embedded node's values, or 0 without such a node.
    #[doc(hidden)]
    pub fn largest_value_here(&self) -> usize {
        self.shared.dialer.local.as_ref().map_or(0, |node| node.largest_value())
    }

    /// The time that decides on expiry in the embedded node. Without a node it is the estimate of the mesh's time.
    #[doc(hidden)]
    pub fn node_clock(&self) -> Wall {
        let exact = self.shared.dialer.local.as_ref().and_then(|node| node.clock());
        exact.unwrap_or_else(|| Wall(0) + self.now())
    }

    /// Whether the embedded node owns a key.
    #[doc(hidden)]
    pub fn is_owned_here(&self, key: &[u8]) -> bool {
        let copies = || Some(self.shared.dialer.local.as_ref()?.namespaces()?.get(self.id)?.n);
        let table = self.shared.table.load();
        table.as_ref().as_ref().zip(copies()).is_some_and(|(table, copies)| table.has_copy_here(self.id, key, copies))
    }

    /// The size of a key's value in the embedded node, or `None` if that node does not own the key.
    #[doc(hidden)]
    pub fn size_here(&self, key: &[u8]) -> Option<ValueSize> {
        let (node, table) = (self.shared.dialer.local.as_ref()?, self.shared.table.load());
        let (shard, hash) = table.as_ref().as_ref()?.locate_here(self.id, key)?;
        Some(node.value_size(shard, (self.id, hash), key))
    }

    /// Whether requests may go to the port of a shard (`engine::shortcut`).
    #[doc(hidden)]
    #[inline]
    pub fn may_skip_calls(&self) -> bool {
        self.shared.may_skip_calls(self.view())
    }

    /// Counts requests that went to such a port, for the retry budget. `epoch` is that of a recent reply.
    #[doc(hidden)]
    #[inline]
    pub fn count_attempts(&self, attempts: usize, epoch: u64) {
        self.shared.calls.fetch_add(attempts as u64, Ordering::Relaxed);
        self.shared.observe_epoch(epoch);
    }

    /// A view for Redis reads, which cannot show the flag `sloppy`. Without R votes they are repeated, and then fail as
    /// `Unavailable`, unless all owners have answered, or the namespace has `stale_reads` or R = 1.
    #[doc(hidden)]
    #[must_use]
    pub fn with_read_quorum(&self) -> Self {
        let mut view = self.clone();
        view.needs_quorum = true;
        view
    }

    /// Whether `after` has made this view.
    #[doc(hidden)]
    pub fn has_first_attempt(&self) -> bool {
        self.first_attempt.is_some()
    }

    /// A view whose next call has had its first attempt. That call must repeat the attempt's request.
    #[doc(hidden)]
    #[must_use]
    pub fn after(&self, first: FirstAttempt) -> Self {
        let mut view = self.clone();
        view.first_attempt = Some(Arc::new(Mutex::new(Some(Box::new(first)))));
        view
    }
}
