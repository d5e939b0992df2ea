//! Sends each long value as a batch of its own, in fragments, so that other batches pass it (region_links/README.md,
//! "Long values").
//!
//! To its backlog a waiting item is in a batch. Its entry is read when its turn comes, so only one value is copied at a
//! time. Each fragment counts against the window until it is answered.

use super::{Batch, Draft, LOAD_PAUSE, PAUSE, Sender, add_item};
use crate::id::{KeyHash, NamespaceId};
use crate::region_links::backlog::Turn;
use crate::region_links::{Held, Host, LONG_BYTES, STANDBY};
use crate::time::Mono;
use crate::value::Version;
use crate::value::join::covers;
use crate::wire::peer::KeyRef;
use crate::wire::region::RegionFrame;
use bytes::BytesMut;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The smallest window has room for one fragment.
const FRAGMENT_BYTES: usize = 32 << 10;
/// One turn of the shard takes this many steps.
const STEPS_MAX: usize = 32;
/// After the region has dropped a fragment, batches are sent whole for this long.
const WHOLE_FOR: Duration = Duration::from_secs(60);
/// The memory of a waiting item.
const WAITING_BYTES: u64 = 64;

/// A batch that is being sent in fragments.
#[derive(Debug)]
struct Outgoing {
    batch: Batch,
    frame: BytesMut,
    offset: usize,
    /// Its fragments have higher ids.
    id: u64,
}

impl Batch {
    fn carries(&self, namespace: NamespaceId, hash: KeyHash, version: Version) -> bool {
        self.namespace == namespace && self.items.iter().any(|sent| sent.hash == hash && covers(sent.version, version))
    }
}

/// The long values of one link.
#[derive(Debug, Default)]
pub(super) struct LongValues {
    waiting: VecDeque<(NamespaceId, KeyHash)>,
    /// The same items, because a key that is written again keeps its place.
    listed: BTreeSet<(NamespaceId, KeyHash)>,
    outgoing: Option<Outgoing>,
    /// The first item waits until then for its cold value.
    loading_until: Mono,
    whole_until: Mono,
}

impl LongValues {
    pub(super) fn push(&mut self, namespace: NamespaceId, hash: KeyHash) {
        if self.listed.insert((namespace, hash)) {
            self.waiting.push_back((namespace, hash));
        }
    }

    /// Whether the fragments of this version are being sent. An offer would pass them, and the region would want it.
    pub(super) fn is_sending(&self, namespace: NamespaceId, hash: KeyHash, version: Version) -> bool {
        self.outgoing.as_ref().is_some_and(|outgoing| outgoing.batch.carries(namespace, hash, version))
    }

    fn remove_first(&mut self) {
        if let Some(first) = self.waiting.pop_front() {
            self.listed.remove(&first);
        }
        if self.waiting.is_empty() {
            self.waiting.shrink_to_fit();
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.waiting.len() as u64 * WAITING_BYTES + self.outgoing.as_ref().map_or(0, |it| it.frame.len() as u64)
    }

    /// When there is something to send.
    pub(super) fn next_due(&self) -> Option<Mono> {
        (self.outgoing.is_some() || !self.waiting.is_empty()).then_some(self.loading_until)
    }

    /// The link has ended. Returns the batch that it has carried in part.
    pub(super) fn on_lost(&mut self) -> Option<Batch> {
        self.outgoing.take().map(|outgoing| outgoing.batch)
    }
}

impl Sender {
    /// Fills the window with fragments. `share` bytes need no room, so that short values cannot starve the long ones.
    pub(super) fn send_long_values(&mut self, host: &mut dyn Host, share: u64) {
        let share_ends = self.counted.sent_bytes + share;
        for _ in 0..STEPS_MAX {
            let is_due = self.long.next_due().is_some_and(|due| due <= host.now());
            if !is_due || self.window.room() == 0 && self.counted.sent_bytes >= share_ends {
                return;
            }
            if self.long.outgoing.is_none() {
                self.begin_long_value(host);
            }
            self.send_fragment(host);
        }
        self.batch_at = host.now() + PAUSE;
    }

    /// Reads the entry of the first waiting item. A batch that cannot be cut is sent whole.
    fn begin_long_value(&mut self, host: &mut dyn Host) {
        let (Some(&(namespace, hash)), Some(echo)) = (self.long.waiting.front(), self.echo) else { return };
        let Some(lane) = self.lanes.get_mut(&namespace) else { return self.long.remove_first() };
        let is_open = |version| self.batches.values().any(|it| it.is_long && it.carries(namespace, hash, version));
        let Some(item) = lane.backlog.get(hash).filter(|item| item.is_in_batch() && !is_open(item.version)) else {
            return self.long.remove_first();
        };
        if !lane.is_accepted() {
            lane.backlog.schedule(hash, Turn { is_standby: false, due: host.now() }, |_| {});
            return self.long.remove_first();
        }
        if matches!(host.held(&KeyRef { namespace, hash, key: &item.key }, true), Held::Loading) {
            self.long.loading_until = host.now() + LOAD_PAUSE;
            return;
        }
        self.long.remove_first();
        let local_marks = lane.flushes(host.view()).local_marks();
        let mut draft = Draft { local_marks, ..Draft::default() };
        add_item(host, lane, hash, &mut draft);
        if draft.items.is_empty() {
            return;
        }
        let (frame, batch) = self.seal(host, namespace, echo, draft);
        let may_cut = self.long.whole_until <= host.now();
        if may_cut && batch.bytes >= LONG_BYTES && host.make_room(batch.bytes) {
            self.long.outgoing = Some(Outgoing { batch, frame, offset: 0, id: self.last_id });
        } else {
            self.send_request(host, &frame, batch);
        }
    }

    fn send_fragment(&mut self, host: &mut dyn Host) {
        self.hold_back_long_value(host);
        let Some(Outgoing { batch, frame, offset, id: batch_id }) = self.long.outgoing.take() else { return };
        let end = frame.len().min(offset + FRAGMENT_BYTES);
        let (id, total, bytes) = (self.next_id(), frame.len() as u64, &frame[offset..end]);
        let fragment = RegionFrame::Fragment { id, total, offset: offset as u64, bytes }.encode();
        let (bytes, sent_at) = (fragment.len() as u64, host.now());
        if end == frame.len() {
            return self.send_request(host, &fragment, Batch { bytes, sent_at, moved_at: sent_at, ..batch });
        }
        self.send_request(host, &fragment, Batch { items: Vec::new(), bytes, sent_at, moved_at: sent_at, ..batch });
        self.long.outgoing = Some(Outgoing { batch, frame, offset: end, id: batch_id });
    }

    /// Handles `RegionFrame::Dropped`: the items of the fragment's batch return to their queue.
    pub(in crate::region_links) fn on_dropped(&mut self, host: &dyn Host, id: u64) {
        let (now, Some(fragment)) = (host.now(), self.batches.remove(&id)) else { return };
        self.window.on_answer(fragment.bytes, now.since(fragment.sent_at));
        self.transit.on_answer(id);
        (self.heard_at, self.long.whole_until) = (now, now + WHOLE_FOR);
        let batch = self.long.outgoing.take_if(|it| it.id < id).map_or(fragment, |it| it.batch);
        self.sent_items -= batch.items.len() as u64;
        if let Some(lane) = self.lanes.get_mut(&batch.namespace) {
            let turn = Turn { is_standby: false, due: now };
            batch.items.iter().for_each(|sent| lane.backlog.schedule(sent.hash, turn, |_| {}));
        }
    }

    /// Tells the other owners of a slow value to keep waiting.
    pub(super) fn hold_back_long_value(&mut self, host: &dyn Host) {
        let Some(Outgoing { batch, .. }) = &self.long.outgoing else { return };
        let is_slow = host.now().since(batch.sent_at) >= STANDBY / 2;
        if let Some(lane) = self.lanes.get_mut(&batch.namespace).filter(|_| is_slow) {
            batch.items.iter().for_each(|sent| lane.confirmations.hold_back(host, batch.namespace, sent.hash));
        }
    }
}
