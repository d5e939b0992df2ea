//! The server side of client-side caching (`CLIENT TRACKING`): sends invalidations when cached keys change or expire.
//!
//! A key is registered in `subscriptions` before the client reads it. Its first change sends an invalidation, because
//! all nodes report their changed keys to this gateway. Messages are sent between replies, so an invalidation never
//! overtakes the value that it concerns.
//!
//! While the gateway may miss changes, it invalidates each key right after the read. Every key is invalidated after a
//! minute, in case the report of a change was lost.

use crate::commands::connection::SubscriptionKind;
use crate::exec::read_batches::{Batches, Footprint};
use crate::exec::reply_budget::Account;
use crate::exec::scheduler;
use crate::pubsub::Broker;
use crate::pubsub::expiry_queue::ExpiryQueue;
use crate::pubsub::subscriptions::{Delivery, Redirect, Subscriber};
use crate::resp::reply::{Protocol, Reply};
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::{Namespace, WatchEvent};
use meshwork_core::time::Wall;
use meshwork_core::value::field_expiry::visible_until;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The longest time for which a client caches a value.
const CACHE_TTL_MAX: Duration = Duration::from_secs(60);
/// An owner may briefly lack a change that was already reported. The invalidation is repeated after this time, in case
/// the client has read the old value again.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The margin by which the mesh time may lag this machine's clock.
const CLOCK_LAG: Duration = Duration::from_millis(20);
/// How often the task of a database checks whether any client still uses tracking.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The subscription name of a key or a key prefix: the database number, then the key.
pub(crate) fn name_of(database: usize, key: &[u8]) -> Bytes {
    [&database.to_be_bytes(), key].concat().into()
}

/// The database in a name of `name_of`; `None` for the empty name.
pub(crate) fn database_of(name: &[u8]) -> Option<usize> {
    name.first_chunk().copied().map(usize::from_be_bytes)
}

/// The keys of an invalidation message: one key, or nil for all keys if the name is empty.
fn keys_of(name: &Bytes) -> Reply {
    if name.is_empty() { Reply::Nil } else { Reply::Array(vec![Reply::Bulk(name.slice(size_of::<usize>()..))]) }
}

/// Handles an invalidation from a client's queue, and returns the message for that client, if there is one.
///
/// The client's own invalidation ends the tracking of its keys, because the client drops the values.
pub(crate) fn invalidation_reply(subscriber: &mut Subscriber, protocol: Protocol, delivery: Delivery) -> Option<Reply> {
    let (name, is_own) = (&delivery.message.channel, delivery.pattern.is_empty());
    let keys = keys_of(name);
    if is_own {
        match name.is_empty() {
            true => subscriber.leave_kind(SubscriptionKind::Key),
            false => subscriber.leave(SubscriptionKind::Key, name),
        }
        if let Some(Redirect { id, inbox }) = &subscriber.redirect {
            let is_broken = !inbox.redirect(delivery.message);
            let notice = || Reply::Push(vec![Reply::bulk("tracking-redir-broken"), Reply::Integer(*id)]);
            return (is_broken && protocol == Protocol::Resp3).then(notice);
        }
    }
    match protocol {
        Protocol::Resp3 => Some(Reply::Push(vec![Reply::bulk("invalidate"), keys])),
        // In RESP2 only a subscribed client can tell a message from a reply.
        Protocol::Resp2 => (!is_own && subscriber.is_subscribed())
            .then(|| Reply::Push(vec![Reply::bulk("message"), Reply::Bulk(delivery.pattern), keys])),
    }
}

/// The state of the change feed of one database.
#[derive(Default)]
struct Database {
    /// A task follows the feed.
    is_followed: AtomicBool,
    /// The feed currently reports all changes.
    is_complete: AtomicBool,
}

/// The tracking state of one gateway.
pub(crate) struct Tracking {
    /// Each client with tracking on holds a reference.
    clients: Arc<()>,
    databases: Box<[Database]>,
    /// The deadlines of scheduled invalidations.
    due: ExpiryQueue,
}

impl Tracking {
    pub(crate) fn new(databases: usize) -> Self {
        let databases = (0..databases).map(|_| Database::default()).collect();
        Self { clients: Arc::default(), databases, due: ExpiryQueue::default() }
    }

    /// Counts a client with tracking on, until the result is dropped.
    pub(crate) fn client(&self) -> Arc<()> {
        self.clients.clone()
    }

    /// The number of clients with tracking on.
    pub(crate) fn client_count(&self) -> usize {
        Arc::strong_count(&self.clients) - 1
    }

    /// Whether any client has tracking on.
    pub(crate) fn has_clients(&self) -> bool {
        Arc::strong_count(&self.clients) > 1
    }

    /// Starts to follow the changes of a database, if needed. Returns whether all changes are being reported.
    pub(crate) fn ensure_following(&self, broker: &Arc<Broker>, database: usize) -> bool {
        let it = &self.databases[database];
        if !it.is_followed.swap(true, Ordering::Relaxed) {
            scheduler::spawn(listen(broker.clone(), database));
        }
        it.is_complete.load(Ordering::Relaxed)
    }

    /// Invalidates a key that has changed.
    pub(crate) fn changed(&self, broker: &Broker, database: usize, key: &Bytes) {
        if broker.subscriptions.changed(&name_of(database, key)) {
            self.due.set_if_earlier(database, key, REPEAT_AFTER);
        }
    }

    /// Schedules the invalidation of these keys for their expiry, or that of a field. Each key comes with whether the
    /// read found a value.
    pub(crate) async fn expire(
        &self,
        broker: &Broker,
        database: usize,
        namespace: Namespace,
        keys: Vec<(Bytes, bool)>,
    ) {
        let (keys, had_values): (Vec<Bytes>, Vec<bool>) = keys.into_iter().unzip();
        let (account, mut had_values) = (Account::new(&broker.budget), had_values.iter());
        // Reading an expiry also reads the value, so the reads are batched.
        let mut batches = Batches::new(&account, &namespace, &keys, Footprint::Value);
        while let Some(keys) = batches.next().await {
            let entries = join_all(keys.iter().map(|key| namespace.get_entry(key).into_future())).await;
            for ((key, entry), had_value) in keys.iter().zip(entries).zip(&mut had_values) {
                let after = match entry {
                    Ok(Some(entry)) => {
                        let until = |at: Wall| Duration::from_millis(at.0).saturating_sub(namespace.now());
                        let left = entry.ttl_left().into_iter().chain(visible_until(&entry.value).map(until));
                        left.map(|left| left + CLOCK_LAG).fold(CACHE_TTL_MAX, Duration::min)
                    }
                    // It has expired since it was read.
                    Ok(None) if *had_value => Duration::ZERO,
                    Ok(None) => CACHE_TTL_MAX,
                    Err(_) => REPEAT_AFTER,
                };
                if after.is_zero() || !self.due.set_if_earlier(database, key, after) {
                    broker.subscriptions.invalidate_readers(&name_of(database, key));
                }
            }
        }
    }

    /// Sends the scheduled invalidations until the gateway stops.
    pub(crate) async fn invalidate_when_due(&self, broker: &Broker) {
        loop {
            let (database, key) = self.due.next().await;
            broker.subscriptions.invalidate_readers(&name_of(database, &key));
        }
    }
}

/// Turns the change feed of a database into invalidations, while any client has tracking on.
async fn listen(broker: Arc<Broker>, database: usize) {
    let (tracking, namespace) = (&broker.tracking, broker.namespace(database));
    let it = &tracking.databases[database];
    let mut changes = namespace.changed_keys();
    while tracking.has_clients() {
        match timeout(IDLE_CHECK_INTERVAL, changes.next()).await {
            Ok(Ok(Some(WatchEvent::Anything))) => {
                it.is_complete.store(true, Ordering::Relaxed);
                broker.subscriptions.invalidate_database(&name_of(database, b""));
            }
            Ok(Ok(Some(WatchEvent::These(changed)))) => {
                for changed in changed {
                    tracking.changed(&broker, database, &changed.key.into());
                }
            }
            // The mesh was closed.
            Ok(Ok(None)) => break,
            Ok(Err(error)) => {
                if it.is_complete.swap(false, Ordering::Relaxed) {
                    tracing::warn!(namespace = namespace.name(), "Redis clients keep no values for now: {error}");
                    broker.subscriptions.invalidate_database(&name_of(database, b""));
                }
                sleep(REPEAT_AFTER).await;
                // A new feed signals when all nodes report changes again.
                changes = namespace.changed_keys();
            }
            Err(_) => {}
        }
    }
    it.is_complete.store(false, Ordering::Relaxed);
    it.is_followed.store(false, Ordering::Relaxed);
    // A client of another thread may just have begun to rely on this feed.
    broker.subscriptions.invalidate_database(&name_of(database, b""));
}
