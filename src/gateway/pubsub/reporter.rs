//! Reports the subscriber counts of this gateway to the others, so that `PUBLISH` and `PUBSUB` need no round trip.
//!
//! A client gets the reply to `SUBSCRIBE` once the live gateways have acknowledged the report. Nodes without a Redis
//! port never do, so each delays only one reply. A gateway without subscribers sends nothing.

use crate::commands::connection::SubscriptionKind;
use crate::pubsub::remote_counts::{Ack, Header, KINDS, put_count};
use crate::pubsub::subscriptions::Subscriptions;
use crate::pubsub::{Broker, commands};
use bytes::Bytes;
use meshwork_client::NodeId;
use meshwork_core::wire::pubsub::Purpose;
use std::{
    collections::HashMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

/// The interval of heartbeats, which reveal lost reports. It is also the least time between two snapshots.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// The longest wait for acknowledgements.
const ACK_WITHIN: Duration = Duration::from_millis(500);
/// A report ends after this many bytes.
const REPORT_BYTES: usize = 16 * 1024;
/// Stands for the acknowledgement of a node that has missed one. No client waits for it until it answers again.
const SILENT: u64 = u64::MAX;

/// See the module.
pub(crate) struct Reporter {
    first: u64,
    /// The number of the next report. A thread holds the lock while it counts and sends, so reports leave in order.
    next: Mutex<u64>,
    /// The number of the last report with changes.
    last_change: AtomicU64,
    /// The last report that each node has acknowledged.
    acked: watch::Sender<HashMap<NodeId, u64>>,
    is_snapshot_due: AtomicBool,
}

impl Default for Reporter {
    fn default() -> Self {
        // The numbers of a restarted gateway must not continue those of its predecessor without a gap.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let first = u64::try_from(now.as_micros()).unwrap_or(0).max(1);
        Self {
            first,
            next: Mutex::new(first),
            last_change: AtomicU64::new(0),
            acked: watch::Sender::default(),
            is_snapshot_due: AtomicBool::new(false),
        }
    }
}

/// Encodes the current counts of the next names, as many as fit one report.
fn next_counts(subscriptions: &Subscriptions, names: &mut impl Iterator<Item = (SubscriptionKind, Bytes)>) -> Vec<u8> {
    let mut counts = Vec::new();
    while counts.len() < REPORT_BYTES
        && let Some((kind, name)) = names.next()
    {
        put_count(&mut counts, kind, &name, subscriptions.count(kind, &name));
    }
    counts
}

/// The other nodes that are not down.
fn live_nodes(broker: &Broker) -> Vec<NodeId> {
    let Some(status) = broker.mesh.local_node().and_then(|node| node.status()) else { return Vec::new() };
    let others = status.members.iter().filter(|member| member.node != status.node && member.health != "down");
    others.map(|member| member.node).collect()
}

impl Reporter {
    fn next(&self) -> MutexGuard<'_, u64> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, broker: &Broker, next: &mut u64, counts: &[u8], snapshot_from: u64) -> u64 {
        let number = std::mem::replace(next, *next + 1);
        let snapshot_from = if number == self.first { number } else { snapshot_from };
        commands::send_from_node(broker, None, Purpose::Subscribers, &Header { number, snapshot_from }.encode(counts));
        number
    }

    fn send_changes(&self, broker: &Broker) {
        let mut next = self.next();
        let mut names = broker.subscriptions.take_changes().into_iter();
        while let counts = next_counts(&broker.subscriptions, &mut names)
            && !counts.is_empty()
        {
            self.last_change.store(self.send(broker, &mut next, &counts, 0), Ordering::Relaxed);
        }
    }

    async fn send_snapshot(&self, broker: &Broker) {
        let from = *self.next();
        let of_kind = |kind| broker.subscriptions.names(kind, None).into_iter().map(move |name| (kind, name));
        let mut names = KINDS.map(of_kind).into_iter().flatten();
        let mut send_part = || {
            let mut next = self.next();
            let counts = next_counts(&broker.subscriptions, &mut names);
            (!counts.is_empty()).then(|| self.send(broker, &mut next, &counts, 0))
        };
        while send_part().is_some() {
            // A burst would overflow the queues of the links.
            sleep(Duration::from_millis(1)).await;
        }
        self.send(broker, &mut self.next(), &[], from);
    }

    /// Reports the pending changes, and waits until the other gateways count them.
    pub(crate) async fn flush(&self, broker: &Broker) {
        self.send_changes(broker);
        let (number, nodes) = (self.last_change.load(Ordering::Relaxed), live_nodes(broker));
        let has_acked = |acked: &HashMap<NodeId, u64>, node: &NodeId| acked.get(node).is_some_and(|it| *it >= number);
        let mut acked = self.acked.subscribe();
        let all_acked = acked.wait_for(|acked| nodes.iter().all(|node| has_acked(acked, node)));
        let is_late = timeout(ACK_WITHIN, all_acked).await.is_err();
        if is_late {
            self.acked.send_modify(|acked| {
                let silent: Vec<_> = nodes.iter().filter(|node| !has_acked(acked, node)).collect();
                acked.extend(silent.into_iter().map(|node| (*node, SILENT)));
            });
        }
    }

    pub(super) fn record_ack(&self, from: NodeId, ack: &Ack) {
        self.is_snapshot_due.fetch_or(ack.needs_snapshot, Ordering::Relaxed);
        self.acked.send_modify(|acked| {
            acked.insert(from, ack.number);
        });
    }

    /// Sends changes, heartbeats and snapshots, and expires the counts of other gateways. Runs until the gateway stops.
    pub(crate) async fn run(&self, broker: &Broker) {
        let mut heartbeats = interval(HEARTBEAT_EVERY);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = broker.subscriptions.has_changes() => {
                    self.send_changes(broker);
                    continue;
                }
                _ = heartbeats.tick() => {}
            }
            let nodes = live_nodes(broker);
            broker.remote_counts.expire(|node| !nodes.contains(&node));
            self.acked.send_modify(|acked| acked.retain(|node, _| nodes.contains(node)));
            if self.is_snapshot_due.swap(false, Ordering::Relaxed) {
                self.send_snapshot(broker).await;
            } else if KINDS.iter().any(|kind| broker.subscriptions.name_count(*kind) > 0) {
                self.send(broker, &mut self.next(), &[], 0);
            }
        }
    }
}
