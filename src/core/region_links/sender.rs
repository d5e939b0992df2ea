//! The outgoing link of one shard to one region: heartbeats, batches and their verdicts.
//!
//! Invariants:
//! - A batch is sent only soon after an answer, and echoes the region's clock from it. So the region can refuse a late
//!   batch, which could bring back a deleted value.
//! - Each item of a batch is confirmed, or returns to a queue: at its verdict, or when the link ends. The
//!   items of a long batch that has arrived too late move to a batch of offers instead (`late_values`).
//! - A link is not given up while its frames move, so a long value is not sent twice.

mod long_values;

use super::backlog::{Step, Turn};
use super::lane::Lane;
use super::transit::{Question, Transit};
use super::window::Window;
use super::{Held, Host, LONG_BYTES, LocalMarks, STANDBY, owners};
use crate::id::{KeyHash, NamespaceId};
use crate::limits::{MESSAGE_AGE_MAX, REPAIR_END_MARGIN};
use crate::namespace::SendMode;
use crate::region::{LinkState, RefusalCause, RegionCommand, RegionId, RegionStatus};
use crate::time::{Mono, Wall};
use crate::value::join::covers;
use crate::value::{Body, Entry, Version};
use crate::wire::peer::KeyRef;
use crate::wire::region::{BatchItem, Beat, Confirmation, ImportForm, Listed, RegionFrame, Verdict};
use bytes::BytesMut;
use long_values::LongValues;
use std::collections::BTreeMap;
use std::time::Duration;

const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// Writes wait for a batch for 1/`BATCHES_IN_ROUND_TRIP` of the round trip, within these bounds. Each batch costs
/// packets on both sides, and on a long link the wait adds little to the lag.
const BATCH_EVERY: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(40));
const BATCHES_IN_ROUND_TRIP: u32 = 4;
/// The pause after a full batch, in which the shard serves requests.
const PAUSE: Duration = Duration::from_micros(300);
/// A batch ends at this many items or bytes.
const BATCH_ITEMS: usize = 256;
const BATCH_BYTES: u64 = 128 << 10;
/// A batch echoes a clock reading of at most this age.
const ECHO_AGE_MAX: Duration = Duration::from_secs(10);
/// A batch without a verdict this long after it has stopped moving is given up, even if the link answers others.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(40);
/// A link that was just opened has this time for its handshake and its first answer.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// An item that the region has deferred waits this long, and after `QUICK_RETRIES` attempts the longer time.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(16));
const QUICK_RETRIES: u8 = 3;
/// A link lags if a write or a heartbeat has waited this long. It is well below the grace period of an expired value.
const LAG_FROM: Duration = Duration::from_secs(20);
/// The other direction gets this time to catch up, after this one has.
const CATCH_UP_TIME: Duration = Duration::from_secs(120);
/// An item waits this long for its cold value.
const LOAD_PAUSE: Duration = Duration::from_millis(10);
/// The memory of an item in a batch.
const SENT_BYTES: u64 = size_of::<Sent>() as u64;

/// An item of a batch.
#[derive(Debug)]
struct Sent {
    hash: KeyHash,
    version: Version,
    is_probe: bool,
}

/// A batch, or one of its fragments. Only the last fragment has the items.
#[derive(Debug)]
struct Batch {
    namespace: NamespaceId,
    items: Vec<Sent>,
    bytes: u64,
    /// The whole batch is long.
    is_long: bool,
    sent_at: Mono,
    /// When it was sent, or when the link last moved bytes while it was on its way.
    moved_at: Mono,
    echo: Wall,
    read_at: Wall,
    /// Some items had waited longer than the other owners do.
    is_late: bool,
}

/// A batch that is being filled.
#[derive(Default)]
struct Draft {
    list: BytesMut,
    items: Vec<Sent>,
    offers: u64,
    is_late: bool,
    local_marks: LocalMarks,
    /// The keys of the long values that it has left out. `None`: it takes values of any length.
    long: Option<Vec<KeyHash>>,
}

impl Draft {
    fn push(&mut self, hash: KeyHash, item: &BatchItem<'_>, is_probe: bool) {
        let unmarked = self.local_marks.removed_from(item.entry.value());
        BatchItem { entry: item.entry.with_value(unmarked.as_deref()), ..*item }.push_to(&mut self.list);
        self.offers += u64::from(item.form == ImportForm::Offer);
        self.items.push(Sent { hash, version: item.entry.version, is_probe });
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Sender {
    region: RegionId,
    pub(super) lanes: BTreeMap<NamespaceId, Lane>,
    window: Window,
    pub(super) transit: Transit,
    batches: BTreeMap<u64, Batch>,
    long: LongValues,
    sent_items: u64,
    last_id: u64,
    /// The open heartbeat, and when it was sent.
    heartbeat: Option<(u64, Mono)>,
    heartbeat_at: Mono,
    batch_at: Mono,
    /// The region's clock in its last answer on this link.
    echo: Option<Wall>,
    heard_at: Mono,
    /// When the region last sent a heartbeat to this shard, and whether its data was refused as outdated.
    pub(super) incoming: (Mono, bool),
    /// See `Links::lags`.
    pub(super) lags_until: Mono,
    /// The lane of the last batch.
    last_lane: NamespaceId,
    /// The counters.
    pub(super) counted: RegionStatus,
}

impl Sender {
    pub(super) fn new(host: &dyn Host, region: RegionId) -> Self {
        Self {
            region,
            lanes: BTreeMap::new(),
            window: Window::new(host.config().memory),
            transit: Transit::default(),
            batches: BTreeMap::new(),
            long: LongValues::default(),
            sent_items: 0,
            last_id: 0,
            heartbeat: None,
            heartbeat_at: host.now(),
            batch_at: host.now(),
            echo: None,
            heard_at: host.now(),
            incoming: (host.now(), false),
            lags_until: Mono(0),
            last_lane: NamespaceId(0),
            counted: RegionStatus::default(),
        }
    }

    /// The memory of the backlogs and of the open batches.
    pub(super) fn bytes(&self) -> u64 {
        self.lanes.values().map(Lane::bytes).sum::<u64>() + self.sent_items * SENT_BYTES + self.long.bytes()
    }

    /// The link's status, without its namespaces.
    pub(super) fn status(&self, now: Mono) -> RegionStatus {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let silence = now.since(self.heard_at.max(self.transit.moved_at()));
        let (silent_ms, round_trip_ms) = (millis(silence), millis(self.window.round_trip()));
        // Zero means that the region has not answered, so a link within one machine reports 1.
        let round_trip_ms = round_trip_ms.max(self.echo.is_some().into());
        RegionStatus { silent_ms, round_trip_ms, ..self.counted.clone() }
    }

    /// How far the region's clock is behind this one.
    pub(super) fn behind(&self) -> Duration {
        Duration::from_millis(self.counted.clock_offset_ms.min(0).unsigned_abs())
    }

    /// Updates `lags_until`.
    pub(super) fn note_lag(&mut self, now: Mono, wall: Wall) {
        if now.since(self.heard_at) > LAG_FROM || self.lanes.values().any(|lane| lane.lag(wall) > LAG_FROM) {
            self.lags_until = now + CATCH_UP_TIME;
        }
    }

    /// Sends the next heartbeat at once, because it has news.
    pub(super) fn hurry(&mut self, now: Mono) {
        self.heartbeat_at = self.heartbeat_at.min(now);
    }

    /// When `run` has work. `room` is the memory that scans may take.
    pub(super) fn next_due(&self, room: u64) -> Mono {
        let confirmations = self.lanes.values().filter_map(|lane| lane.confirmations.next_due());
        confirmations.chain(self.batch_due(room)).fold(self.heartbeat_at, Mono::min)
    }

    fn may_send(&self) -> bool {
        self.echo.is_some() && self.window.room() > 0
    }

    fn batch_due(&self, room: u64) -> Option<Mono> {
        let due = |lane: &Lane| {
            let standby = lane.backlog.next_due(true).map(|due| due.max(lane.standby_from));
            let may_send = self.may_send() && lane.is_accepted();
            let sending = [lane.backlog.next_due(false), standby, lane.scan_due(room)].into_iter().flatten().min();
            if lane.has_dropped() { Some(Mono(0)) } else { sending.filter(|_| may_send) }
        };
        let long = self.long.next_due().filter(|_| self.may_send());
        self.lanes.values().filter_map(due).chain(long).min().map(|due| due.max(self.batch_at))
    }

    /// Sends the heartbeat and the batches that are due.
    pub(super) fn run(&mut self, host: &mut dyn Host, room: u64) {
        let now = host.now();
        if now.since(self.heard_at) > ECHO_AGE_MAX {
            self.echo = None;
        }
        if self.heartbeat_at <= now {
            self.heartbeat_at = now + HEARTBEAT_EVERY;
            self.beat(host);
        }
        self.lanes.values_mut().for_each(|lane| lane.confirmations.send_due(host, lane.region, lane.namespace));
        if self.batch_due(room).is_none_or(|due| due > now) {
            return;
        }
        self.batch_at = now + (self.window.round_trip() / BATCHES_IN_ROUND_TRIP).clamp(BATCH_EVERY.0, BATCH_EVERY.1);
        let later = self.lanes.keys().filter(|namespace| **namespace > self.last_lane);
        let in_turn: Vec<_> = later.chain(self.lanes.range(..=self.last_lane).map(|(id, _)| id)).copied().collect();
        let sent_before = self.counted.sent_bytes;
        for namespace in in_turn {
            if self.run_lane(host, namespace, room) {
                (self.last_lane, self.batch_at) = (namespace, now + PAUSE);
                break;
            }
        }
        self.send_long_values(host, self.counted.sent_bytes - sent_before);
    }

    /// Sends one batch of a lane. Returns whether the lane has more to do at once.
    fn run_lane(&mut self, host: &mut dyn Host, namespace: NamespaceId, room: u64) -> bool {
        let (now, lane) = (host.now(), self.lanes.get_mut(&namespace).expect("the caller has listed it"));
        lane.free_dropped();
        let most = self.window.room().min(BATCH_BYTES);
        let Some(echo) = self.echo.filter(|_| most > 0 && lane.is_accepted()) else { return lane.has_dropped() };
        let is_idle = lane.backlog.next_due(false).is_none_or(|due| due > now);
        let scans = is_idle && lane.scan_due(room).is_some_and(|due| due <= now);
        if scans {
            lane.scan_part(host, room);
        }
        let local_marks = lane.flushes(host.view()).local_marks();
        let (mut draft, mut popped) = (Draft { local_marks, long: Some(Vec::new()), ..Draft::default() }, 0);
        while popped < BATCH_ITEMS && (draft.list.len() as u64) < most {
            let (backlog, takes_standby) = (&mut lane.backlog, lane.standby_from <= now);
            let next = backlog.pop(now, false).or_else(|| takes_standby.then(|| backlog.pop(now, true)).flatten());
            let Some(hash) = next else { break };
            popped += 1;
            // The verdict of the long batch will settle such an item.
            if !lane.backlog.get(hash).is_some_and(|item| self.long.is_sending(namespace, hash, item.version)) {
                add_item(host, lane, hash, &mut draft);
            }
        }
        let has_more = scans || popped == BATCH_ITEMS || draft.list.len() as u64 >= most || lane.has_dropped();
        draft.long.take().into_iter().flatten().for_each(|hash| self.long.push(namespace, hash));
        if !draft.items.is_empty() {
            self.send_batch(host, namespace, echo, draft);
        }
        has_more
    }

    fn send_batch(&mut self, host: &mut dyn Host, namespace: NamespaceId, echo: Wall, draft: Draft) {
        let (frame, batch) = self.seal(host, namespace, echo, draft);
        self.send_request(host, &frame, batch);
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Encodes a batch under the next id, and counts its items.
    fn seal(&mut self, host: &dyn Host, namespace: NamespaceId, echo: Wall, draft: Draft) -> (BytesMut, Batch) {
        let Draft { list, items, offers, is_late, .. } = draft;
        let (id, founded) = (self.next_id(), host.view().regions.founded());
        let mark = host.view().namespaces.mark(namespace);
        let frame = RegionFrame::Batch { id, founded, echo, namespace, items: &list, mark }.encode();
        self.counted.sent_offers += offers;
        self.counted.sent_entries += items.len() as u64 - offers;
        self.sent_items += items.len() as u64;
        let (bytes, sent_at, read_at) = (frame.len() as u64, host.now(), host.wall());
        let is_long = bytes >= LONG_BYTES;
        (frame, Batch { namespace, items, bytes, is_long, sent_at, moved_at: sent_at, echo, read_at, is_late })
    }

    /// Sends the frame with the last id, and waits for its verdicts.
    fn send_request(&mut self, host: &mut dyn Host, frame: &[u8], batch: Batch) {
        self.send(host, frame);
        self.window.on_sent(batch.bytes);
        self.batches.insert(self.last_id, batch);
    }

    /// Offers the items of a late batch at once, and alone. Behind another long value the offers would be late, too.
    fn offer_again(&mut self, host: &mut dyn Host, mut batch: Batch, echo: Wall) {
        let Some(lane) = self.lanes.get_mut(&batch.namespace) else { return };
        let local_marks = lane.flushes(host.view()).local_marks();
        let mut draft = Draft { local_marks, ..Draft::default() };
        batch.items.dedup_by_key(|sent| sent.hash);
        for Sent { hash, .. } in batch.items {
            if lane.backlog.offer_again(hash) {
                add_item(host, lane, hash, &mut draft);
            }
        }
        if !draft.items.is_empty() {
            self.send_batch(host, batch.namespace, echo, draft);
        }
    }

    /// Sends the answer to a question of a pull.
    pub(super) fn send_pulled(&mut self, host: &mut dyn Host, question: Question, pulled: &[u8]) {
        let frame = RegionFrame::Pulled(pulled).encode();
        self.send(host, &frame);
        if frame.len() as u64 >= LONG_BYTES {
            self.transit.on_long_answer(question, self.last_id);
        }
    }

    /// Handles `RegionInput::Progress`. The other owners of a slow batch's keys must not send their copies now.
    pub(super) fn on_progress(&mut self, host: &dyn Host) {
        let now = host.now();
        self.transit.on_progress(now);
        self.hold_back_long_value(host);
        for (_, batch) in self.batches.range_mut(self.transit.first_moving()..) {
            batch.moved_at = now;
            let is_slow = batch.is_long && batch.read_at + STANDBY / 2 <= host.wall();
            if let Some(lane) = self.lanes.get_mut(&batch.namespace).filter(|_| is_slow) {
                batch.items.iter().for_each(|sent| lane.confirmations.hold_back(host, batch.namespace, sent.hash));
            }
        }
    }

    fn send(&mut self, host: &mut dyn Host, frame: &[u8]) {
        host.command(&RegionCommand::Send { region: self.region, frame });
        self.counted.sent_bytes += frame.len() as u64;
    }

    /// Gives up a silent link, and sends a heartbeat unless one is open.
    fn beat(&mut self, host: &mut dyn Host) {
        let now = host.now();
        let largest = self.batches.values().map(|batch| batch.bytes).max().unwrap_or(0);
        let patience =
            self.window.silence_max(largest).max(if self.echo.is_none() { DIAL_TIMEOUT } else { Duration::ZERO });
        let beat_at = self.heartbeat.map(|(_, sent_at)| sent_at.max(self.transit.moved_at()));
        let is_silent = beat_at.is_some_and(|at| now.since(at.max(self.heard_at)) > patience);
        let asked_at = self.batches.values().map(|batch| batch.moved_at).chain(beat_at).min();
        if is_silent || asked_at.is_some_and(|at| now.since(at) > VERDICT_TIMEOUT) {
            self.redial(host);
        }
        if self.heartbeat.is_none() {
            let mut namespaces = BytesMut::new();
            self.lanes.values().for_each(|lane| lane.beat(host).push_to(&mut namespaces));
            let (id, founded) = (self.next_id(), host.view().regions.founded());
            self.heartbeat = Some((id, now));
            self.send(host, &RegionFrame::Heartbeat { id, founded, namespaces: &namespaces }.encode());
        }
    }

    /// Closes the link, so that the next heartbeat goes to another node.
    pub(super) fn redial(&mut self, host: &mut dyn Host) {
        host.command(&RegionCommand::Redial(self.region));
        self.on_lost(host.now());
    }

    /// The link has ended. The items of its open batches are offered again, because they may have arrived.
    pub(super) fn on_lost(&mut self, now: Mono) {
        if self.echo.take().is_some() {
            self.hurry(now);
        }
        (self.heartbeat, self.sent_items) = (None, 0);
        self.window.on_lost();
        self.transit.on_lost();
        for batch in std::mem::take(&mut self.batches).into_values().chain(self.long.on_lost()) {
            let Some(lane) = self.lanes.get_mut(&batch.namespace) else { continue };
            for sent in batch.items {
                let turn = Turn { is_standby: false, due: now };
                lane.backlog.schedule(sent.hash, turn, |item| {
                    item.step = if item.is_in_batch() { item.step.min(Step::Offer) } else { item.step };
                });
            }
        }
    }

    /// Handles `RegionFrame::HeartbeatAnswer`.
    pub(super) fn on_heartbeat_answer(&mut self, host: &dyn Host, answer: RegionFrame<'_>) {
        let RegionFrame::HeartbeatAnswer { id, wall, is_outdated, namespaces: list } = answer else {
            return;
        };
        let Some((_, sent_at)) = self.heartbeat.take_if(|(open, _)| *open == id) else { return };
        self.transit.on_answer(id);
        let (now, is_first) = (host.now(), self.echo.is_none());
        // The first answer on a link includes the handshake. The region's clock was read just before it came.
        let took = if is_first { self.window.round_trip() } else { now.since(sent_at) };
        if !is_first {
            self.window.on_answer(0, took);
        }
        let ahead = |one: Wall, other: Wall| i64::try_from(one.0.saturating_sub(other.0)).unwrap_or(i64::MAX);
        let offset_if_read = |ago: Duration| ahead(wall, host.wall() - ago) - ahead(host.wall() - ago, wall);
        self.counted.clock_offset_ms = match self.batches.is_empty() {
            true => offset_if_read(took / 2),
            // Behind batches the two ways take different times, so the answer only bounds the offset.
            false => self.counted.clock_offset_ms.clamp(offset_if_read(Duration::ZERO), offset_if_read(took)),
        };
        (self.echo, self.heard_at) = (Some(wall), now);
        let accepted: BTreeMap<_, _> = Beat::each(list).map(|beat| (beat.namespace, beat)).collect();
        let refusal = if is_outdated { LinkState::Removed } else { LinkState::OneSided };
        let behind = self.behind();
        for (namespace, lane) in &mut self.lanes {
            if is_first || !lane.is_accepted() {
                lane.standby_from = now + STANDBY;
            }
            lane.on_answer(host.view(), accepted.get(namespace).copied().ok_or(refusal), behind);
        }
    }

    /// Handles `RegionFrame::Verdicts`.
    pub(super) fn on_verdicts(&mut self, host: &mut dyn Host, id: u64, wall: Wall, verdicts: &[u8], causes: &[u8]) {
        let Some(batch) = self.batches.remove(&id) else { return };
        let now = host.now();
        (self.echo, self.heard_at) = (Some(wall), now);
        self.sent_items -= batch.items.len() as u64;
        self.window.on_answer(batch.bytes, now.since(batch.sent_at));
        self.transit.on_answer(id);
        let Some(lane) = self.lanes.get_mut(&batch.namespace).filter(|_| !batch.items.is_empty()) else { return };
        let was_late = verdicts.is_empty() && batch.echo + MESSAGE_AGE_MAX < wall;
        if was_late && batch.is_long && lane.is_accepted() {
            return self.offer_again(host, batch, wall);
        }
        let copies = host.rules(batch.namespace).map_or(0, |rules| rules.n);
        for (number, sent) in batch.items.iter().enumerate() {
            let Sent { hash, version, is_probe } = *sent;
            let mut turn = Turn { is_standby: false, due: now };
            let (verdict, cause) = match verdicts.get(number) {
                Some(verdict) => (Verdict::of(*verdict), causes.get(number).and_then(|code| RefusalCause::of(*code))),
                // The region has read the batch only up to an item that it does not know.
                None => (Verdict::Later, (number > 0 && number == verdicts.len()).then_some(RefusalCause::Unsupported)),
            };
            let refused = match verdict {
                Verdict::Wanted if lane.mode == SendMode::Values => {
                    lane.backlog.schedule(hash, turn, |item| item.step = Step::Send);
                    None
                }
                verdict @ (Verdict::Confirmed | Verdict::Forgotten | Verdict::Wanted) => {
                    let is_purged = is_probe && verdict == Verdict::Forgotten;
                    if lane.mode != SendMode::Values && is_probe && !is_purged {
                        // The probe has invalidated nothing there, so it confirms no write.
                        if lane.backlog.get(hash).is_some_and(|item| item.step == Step::Probe) {
                            lane.backlog.remove(hash);
                        }
                    } else {
                        // An item that stays has a newer version, which is queued or in a later batch.
                        let confirmation = Confirmation { hash, version, is_purged };
                        lane.confirm(host, confirmation, batch.read_at);
                        lane.confirmations.push(host, batch.namespace, confirmation);
                    }
                    cause.filter(|_| !is_probe).inspect(|cause| lane.on_dropped(*cause, now))
                }
                Verdict::Later => {
                    let Some(item) = lane.backlog.get(hash) else { continue };
                    self.counted.deferred_entries += 1;
                    turn.due = now + if item.deferrals < QUICK_RETRIES { RETRY_AFTER.0 } else { RETRY_AFTER.1 };
                    turn.is_standby = !owners::is_sender(host.view(), hash.partition(host.config().partitions), copies);
                    lane.backlog.schedule(hash, turn, |item| {
                        item.deferrals = item.deferrals.saturating_add(1);
                        item.step = if item.is_in_batch() { item.step.min(Step::Offer) } else { item.step };
                    });
                    lane.on_deferred(hash, cause)
                }
            };
            refused.into_iter().for_each(|cause| *self.counted.refused_entries.entry(cause).or_default() += 1);
        }
        lane.confirmations.end_batch(batch.read_at, batch.is_late);
        lane.confirmations.send_due(host, self.region, batch.namespace);
    }
}

/// Adds the item under `hash` to a batch. If it has nothing to send now, it is queued again or removed.
fn add_item(host: &mut dyn Host, lane: &mut Lane, hash: KeyHash, draft: &mut Draft) {
    let (now, wall, namespace) = (host.now(), host.wall(), lane.namespace);
    let writes = lane.backlog.take_deltas(hash);
    let item = lane.backlog.get(hash).expect("it was just taken from its queue");
    let (key, is_probe) = (&*item.key, item.step == Step::Probe);
    let synced = host.is_synced(namespace, hash.partition(host.config().partitions));
    // The new owners have fetched the item. A flush crosses by itself.
    if synced.is_none() || host.is_flushed(namespace, item.version) {
        return lane.backlog.remove(hash);
    }
    draft.is_late |= item.since + STANDBY < wall && item.deferrals == 0;
    let gone = Entry { version: item.version, expires_at: item.expires_at, hold_until: None, body: Body::Value(&[]) };
    let listed = |form, entry| BatchItem { form, key, entry, is_lone: false };
    if lane.mode != SendMode::Values && !is_probe {
        // The ghost must not end with the new value, which may be shorter-lived than the old one.
        let entry = Entry { expires_at: None, ..gone };
        return draft.push(hash, &listed(ImportForm::Invalidation, entry), false);
    }
    let is_evictable = host.rules(namespace).is_some_and(|rules| rules.may_evict(&gone));
    let is_lone = item.is_lone || host.has_lone_write(hash);
    let retry_after = match host.held(&KeyRef { namespace, hash, key }, item.step == Step::Send) {
        Held::Entry(entry) if covers(entry.version, item.version) => {
            let is_long = item.step == Step::Send && writes.is_empty() && entry.body.len() as u64 >= LONG_BYTES;
            if let Some(long) = draft.long.as_mut().filter(|_| is_long) {
                long.push(hash);
                return host.release(&KeyRef { namespace, hash, key });
            }
            let writes = writes.iter().map(|write| write.as_entry());
            let is_last = writes.clone().next_back().is_some_and(|write| write.version == entry.version);
            writes
                .for_each(|entry| draft.push(hash, &BatchItem { form: ImportForm::Entry, key, entry, is_lone }, false));
            // A tombstone is as short as its offer.
            if item.step != Step::Send && entry.body != Body::Tombstone {
                let entry = Entry { body: Body::Value(&[]), ..entry };
                draft.push(hash, &BatchItem { form: ImportForm::Offer, key, entry, is_lone }, is_probe);
            } else if !is_last {
                draft.push(hash, &BatchItem { form: ImportForm::Entry, key, entry, is_lone }, false);
            }
            return host.release(&KeyRef { namespace, hash, key });
        }
        Held::Loading => LOAD_PAUSE,
        Held::Entry(_) | Held::Nothing if is_probe => return lane.backlog.remove(hash),
        Held::Entry(_) | Held::Nothing if synced == Some(false) => STANDBY,
        Held::Entry(_) | Held::Nothing if item.expires_at.is_some_and(|at| at + REPAIR_END_MARGIN < wall) => {
            let entry = Entry { body: Body::Tombstone, ..gone };
            return draft.push(hash, &listed(ImportForm::Entry, entry), false);
        }
        Held::Entry(_) | Held::Nothing if is_evictable => {
            return draft.push(hash, &listed(ImportForm::Invalidation, gone), false);
        }
        // This copy has missed the write, and its repair will add the item again.
        Held::Entry(_) | Held::Nothing => return lane.backlog.remove(hash),
    };
    lane.backlog.schedule(hash, Turn { is_standby: false, due: now + retry_after }, |_| {});
}
