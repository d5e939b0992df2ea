//! Finds the keys that expire, for the event `expired`.
//!
//! Another node or region may change a key after this gateway has set its TTL. After the deadline a read misses a
//! removed key as it misses an expired one, and a flush or an old delete leaves no tombstone. So the gateway reads each
//! key twice: shortly before its deadline, and after it.

use crate::pubsub::Broker;
use crate::pubsub::expiry_queue::ExpiryQueue;
use bytes::Bytes;
use meshwork_client::{Namespace, ReplicaCopy};
use std::time::Duration;
use tokio::time::Instant;

/// The margin by which the mesh time may lag this machine's clock.
const CLOCK_LAG: Duration = Duration::from_millis(20);
/// The first read precedes the deadline by this time.
const LEAD: Duration = Duration::from_millis(250);

/// The timers of keys with a TTL.
#[derive(Default)]
pub(super) struct ExpiredKeys {
    first_reads: ExpiryQueue,
    last_reads: ExpiryQueue,
}

impl ExpiredKeys {
    /// Sets the deadline of a key.
    pub(super) fn watch(&self, database: usize, key: &Bytes, ttl: Duration) {
        self.forget(database, key);
        self.schedule(database, key, ttl);
    }

    pub(super) fn forget(&self, database: usize, key: &Bytes) {
        let entry = (database, key.clone());
        self.first_reads.forget(&entry);
        self.last_reads.forget(&entry);
    }

    /// Schedules the next read. If its queue is full, the key gets no event.
    fn schedule(&self, database: usize, key: &Bytes, ttl: Duration) {
        if ttl > LEAD + CLOCK_LAG {
            self.first_reads.set_if_earlier(database, key, ttl.saturating_sub(LEAD));
        } else {
            self.last_reads.set_if_earlier(database, key, ttl + CLOCK_LAG);
        }
    }

    /// Calls `publish` with the database and the name of each expired key, until the gateway stops.
    pub(super) async fn run(&self, broker: &Broker, publish: impl Fn(usize, &Bytes)) {
        tokio::join!(self.drop_removed(broker), self.report_expired(broker, publish));
    }

    async fn drop_removed(&self, broker: &Broker) {
        loop {
            let (due, (database, key)) = self.first_reads.next_with_deadline().await;
            let ttl = ttl_before_deadline(&broker.namespace(database), &key, due + LEAD).await;
            ttl.into_iter().for_each(|ttl| self.schedule(database, &key, ttl));
        }
    }

    async fn report_expired(&self, broker: &Broker, publish: impl Fn(usize, &Bytes)) {
        loop {
            let (due, (database, key)) = self.last_reads.next_with_deadline().await;
            let namespace = broker.namespace(database);
            let deadline = namespace.now().saturating_sub(due.elapsed() + CLOCK_LAG);
            match namespace.get_entry(&key).await {
                Ok(Some(entry)) => entry.ttl_left().into_iter().for_each(|ttl| self.schedule(database, &key, ttl)),
                Ok(None) if !was_deleted_before(&namespace, &key, deadline).await => publish(database, &key),
                // After an error the event is dropped, because delivery is at most once.
                Ok(None) | Err(_) => {}
            }
        }
    }
}

/// The time until a key expires; `None` if the key or its TTL was removed.
async fn ttl_before_deadline(namespace: &Namespace, key: &Bytes, deadline: Instant) -> Option<Duration> {
    let left = || deadline.saturating_duration_since(Instant::now());
    // A late read proves nothing, because the key may have expired.
    let is_early = || left() > CLOCK_LAG;
    if is_early() {
        match namespace.get_entry(key).await {
            Ok(Some(entry)) => return entry.ttl_left(),
            Ok(None) if is_early() && !has_expired_copy(namespace, key).await => return None,
            Ok(None) | Err(_) => {}
        }
    }
    Some(left())
}

/// A key expires before its deadline here if its command was slow, or if another writer has shortened its TTL.
async fn has_expired_copy(namespace: &Namespace, key: &Bytes) -> bool {
    let expires_at = namespace.inspect(key).await.ok().and_then(|copy| copy.expires_at);
    expires_at.is_some_and(|at| Duration::from_millis(at) <= namespace.now())
}

/// Detects a delete between the two reads. `deadline` is a mesh time.
async fn was_deleted_before(namespace: &Namespace, key: &Bytes, deadline: Duration) -> bool {
    namespace.inspect(key).await.is_ok_and(|copy| {
        // A tombstone with an expiry stands for an expired value.
        let is_deleted = copy.held == ReplicaCopy::Tombstone && copy.expires_at.is_none();
        is_deleted && copy.version.is_some_and(|version| Duration::from_millis(version.hlc.wall().0) < deadline)
    })
}
