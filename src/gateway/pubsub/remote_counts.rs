//! The subscriber counts of the other gateways, and the format of the reports that carry them.
//!
//! A report has absolute counts, and a number that rises by one. After a gap in the numbers this gateway asks for a
//! snapshot. Counts expire when their node is down or silent. `reporter` is the sending side.

use crate::commands::connection::SubscriptionKind;
use crate::pubsub::subscriptions::Subscriptions;
use crate::resp::glob;
use bytes::{Buf, BufMut, Bytes};
use meshwork_client::NodeId;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// The kinds that are reported. Their positions are their codes in a report.
pub(super) const KINDS: [SubscriptionKind; 3] =
    [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::Sharded];
/// Longer names are not reported, because large frames may overtake small ones.
const NAME_BYTES_MAX: usize = 16 * 1024;
/// The memory of a name in addition to its bytes.
const OVERHEAD: u64 = 96;
/// The counts of a gateway expire after this time without a report.
const SILENCE_MAX: Duration = Duration::from_secs(7);

/// The start of a report. Counts follow it, each as `put_count` writes it.
pub(super) struct Header {
    pub(super) number: u64,
    /// The reports from this number on have named every subscription of the sender; 0 makes no such claim.
    pub(super) snapshot_from: u64,
}

impl Header {
    pub(super) fn encode(&self, counts: &[u8]) -> Vec<u8> {
        [&self.number.to_be_bytes(), &self.snapshot_from.to_be_bytes(), counts].concat()
    }

    fn take(report: &mut &[u8]) -> Option<Self> {
        Some(Self { number: report.try_get_u64().ok()?, snapshot_from: report.try_get_u64().ok()? })
    }
}

/// Appends the number of subscribers of a name.
pub(super) fn put_count(out: &mut Vec<u8>, kind: SubscriptionKind, name: &[u8], count: usize) {
    if let Ok(length) = u16::try_from(name.len())
        && name.len() <= NAME_BYTES_MAX
    {
        out.put_u8(kind as u8);
        out.put_u32(u32::try_from(count).unwrap_or(u32::MAX));
        out.put_u16(length);
        out.put_slice(name);
    }
}

fn take_count<'a>(report: &mut &'a [u8]) -> Option<(usize, &'a [u8], usize)> {
    let (kind, count, length) = (report.try_get_u8().ok()?, report.try_get_u32().ok()?, report.try_get_u16().ok()?);
    Some((usize::from(kind), report.split_off(..usize::from(length))?, count as usize))
}

/// The answer to a report.
pub(super) struct Ack {
    pub(super) number: u64,
    pub(super) needs_snapshot: bool,
}

impl Ack {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], &[u8::from(self.needs_snapshot)]].concat()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self { number: bytes.try_get_u64().ok()?, needs_snapshot: bytes.try_get_u8().ok()? != 0 })
    }
}

struct Count {
    subscribers: usize,
    /// The number of the report that set it.
    report: u64,
}

/// The subscriptions of one other gateway.
struct Peer {
    counts: [HashMap<Bytes, Count>; KINDS.len()],
    bytes: u64,
    last_report: u64,
    /// No report from this number on was lost.
    gapless_from: u64,
    is_complete: bool,
    heard: Instant,
}

impl Peer {
    fn before(report: u64) -> Self {
        let (counts, heard) = (Default::default(), Instant::now());
        Self { counts, bytes: 0, last_report: 0, gapless_from: report, is_complete: false, heard }
    }

    fn count(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        self.counts[kind as usize].get(name).map_or(0, |count| count.subscribers)
    }

    /// Applies a report. Returns `false` if a name was dropped, because the names would exceed `bytes_max`.
    fn apply(&mut self, header: &Header, mut counts: &[u8], bytes_max: u64) -> bool {
        let cost = |name: &[u8]| name.len() as u64 + OVERHEAD;
        if header.number <= self.last_report {
            // The sender has restarted.
            *self = Self::before(header.number);
        } else if header.number != self.last_report + 1 {
            (self.gapless_from, self.is_complete) = (header.number, false);
        }
        (self.last_report, self.heard) = (header.number, Instant::now());
        let mut all_fit = true;
        while let Some((kind, name, subscribers)) = take_count(&mut counts) {
            let Some(names) = self.counts.get_mut(kind) else { continue };
            if names.remove(name).is_some() {
                self.bytes -= cost(name);
            }
            if subscribers > 0 && self.bytes + cost(name) > bytes_max {
                all_fit = false;
            } else if subscribers > 0 {
                names.insert(Bytes::copy_from_slice(name), Count { subscribers, report: header.number });
                self.bytes += cost(name);
            }
        }
        if header.snapshot_from >= self.gapless_from && header.snapshot_from > 0 {
            for names in &mut self.counts {
                let ended = names.extract_if(|_, count| count.report < header.snapshot_from);
                self.bytes -= ended.map(|(name, _)| cost(&name)).sum::<u64>();
            }
            self.is_complete = true;
        }
        all_fit
    }
}

/// See the module.
pub(crate) struct RemoteCounts {
    peers: Mutex<HashMap<NodeId, Peer>>,
    /// The memory of all names. It counts towards the node's limit, but not against local subscribers.
    bytes: AtomicU64,
    subscriptions: Arc<Subscriptions>,
    last_warned: Mutex<Option<Instant>>,
}

impl RemoteCounts {
    pub(super) fn new(subscriptions: Arc<Subscriptions>) -> Self {
        Self { peers: Mutex::default(), bytes: AtomicU64::new(0), subscriptions, last_warned: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<NodeId, Peer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn account(&self, before: u64, after: u64) {
        for counter in [&self.bytes, &**self.subscriptions.held(), &**self.subscriptions.beside()] {
            counter.fetch_add(after, Ordering::Relaxed);
            counter.fetch_sub(before, Ordering::Relaxed);
        }
    }

    /// Applies a report. Returns the acknowledgement, if the sender needs one.
    pub(super) fn record(&self, from: NodeId, mut report: &[u8]) -> Option<Ack> {
        let header = Header::take(&mut report)?;
        let mut peers = self.lock();
        let peer = peers.entry(from).or_insert_with(|| Peer::before(header.number));
        let before = peer.bytes;
        let of_others = self.bytes.load(Ordering::Relaxed) - before;
        if !peer.apply(&header, report, self.subscriptions.held_max().saturating_sub(of_others)) {
            self.warn_full();
        }
        self.account(before, peer.bytes);
        let needs_snapshot = !peer.is_complete;
        (needs_snapshot || !report.is_empty()).then_some(Ack { number: header.number, needs_snapshot })
    }

    fn warn_full(&self) {
        let mut last_warned = self.last_warned.lock().unwrap_or_else(PoisonError::into_inner);
        if last_warned.is_none_or(|at| at.elapsed() >= Duration::from_secs(60)) {
            *last_warned = Some(Instant::now());
            tracing::warn!(
                "PUBLISH and PUBSUB count too few subscribers: the channel names of other nodes exceed an eighth of \
                 memory.limit; raise it"
            );
        }
    }

    /// Drops the counts of silent gateways, and of nodes that are down.
    pub(super) fn expire(&self, is_down: impl Fn(NodeId) -> bool) {
        let mut peers = self.lock();
        let gone = peers.extract_if(|node, peer| is_down(*node) || peer.heard.elapsed() >= SILENCE_MAX);
        self.account(gone.map(|(_, peer)| peer.bytes).sum(), 0);
    }

    /// The number of subscribers of a name.
    pub(super) fn count(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        self.lock().values().map(|peer| peer.count(kind, name)).sum()
    }

    /// The names that have subscribers, optionally filtered by a glob pattern. A name may be repeated.
    pub(super) fn names(&self, kind: SubscriptionKind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let peers = self.lock();
        let names = peers.values().flat_map(|peer| peer.counts[kind as usize].keys());
        names.filter(|name| pattern.is_none_or(|pattern| glob::matches(pattern, name))).cloned().collect()
    }

    /// How many deliveries the other gateways would make of a message.
    pub(super) fn recipients(&self, sharded: bool, channel: &[u8]) -> usize {
        if sharded {
            return self.count(SubscriptionKind::Sharded, channel);
        }
        let of_peer = |peer: &Peer| {
            let patterns = peer.counts[SubscriptionKind::Pattern as usize].iter();
            let matching = patterns.filter(|(pattern, _)| glob::matches(pattern, channel));
            peer.count(SubscriptionKind::Channel, channel) + matching.map(|(_, count)| count.subscribers).sum::<usize>()
        };
        self.lock().values().map(of_peer).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_repairs_a_lost_report() {
        let remote = RemoteCounts::new(Arc::new(Subscriptions::new(1 << 20)));
        let needs_snapshot = |number, snapshot_from, name: &str| {
            let mut counts = Vec::new();
            put_count(&mut counts, SubscriptionKind::Channel, name.as_bytes(), 2);
            remote.record(NodeId(1), &Header { number, snapshot_from }.encode(&counts)).unwrap().needs_snapshot
        };
        assert!(!needs_snapshot(5, 5, "left"));
        // Report 6 would have ended that subscription.
        assert!(needs_snapshot(7, 0, "kept"));
        assert!(!needs_snapshot(8, 8, "kept"));
        assert_eq!((remote.recipients(false, b"left"), remote.recipients(false, b"kept")), (0, 2));
        remote.expire(|_| true);
        assert_eq!(remote.subscriptions.held().load(Ordering::Relaxed), 0);
    }
}
