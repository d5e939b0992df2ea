//! A *lane*: one namespace on the link to one region. It has the backlog, and decides when a full sync is needed.
//!
//! Invariant: each write of this copy that the region lacks is in the backlog, or a scan will offer it. If this copy
//! may have forgotten such a write, the lane asks the region for a purge after its scan.

use super::backlog::{Backlog, Item, Step, Turn, bytes_of_deltas};
use super::catch_up::CatchUp;
use super::confirmations::Confirmations;
use super::flushes::Flushes;
use super::full_sync::{Part, Scan};
use super::{Host, STANDBY};
use crate::id::{KeyHash, NamespaceId};
use crate::limits;
use crate::namespace::SendMode;
use crate::region::{
    LinkStamps, LinkState, LinkedNamespaceStatus, LinkedSettings, Recent, RefusalCause, RefusedEntries, RegionId,
};
use crate::time::{Mono, Wall};
use crate::value::{Hlc, OwnedEntry};
use crate::view::View;
use crate::wire::region::{Beat, Confirmation};
use std::collections::BTreeMap;
use std::time::Duration;

/// A lane that lags by more than this holds back the collection of tombstones. It is well below their minimum age.
const LAG_HOLDS_TOMBSTONES: Duration = Duration::from_secs(600);
/// Tombstones stay this long after the lane has caught up. No older value is in flight then.
const TOMBSTONES_LINGER: Duration = Duration::from_secs(120);
/// The same two times for an early collection. A batch with an older value is refused after `MESSAGE_AGE_MAX`.
const LAG_HOLDS_EARLY: Duration = Duration::from_secs(10);
const EARLY_LINGER: Duration = Duration::from_secs(40);
/// A scan that found only syncing partitions looks again after this time.
const SCAN_PAUSE: Duration = Duration::from_millis(250);
/// One turn frees this many items of a dropped backlog.
const FREED_AT_ONCE: usize = 1_024;

const _: () =
    assert!(LAG_HOLDS_TOMBSTONES.as_secs() + TOMBSTONES_LINGER.as_secs() < limits::TOMBSTONE_AGE_MIN.as_secs());
const _: () = assert!(LAG_HOLDS_EARLY.as_secs() + EARLY_LINGER.as_secs() <= limits::LINKED_GARBAGE_AGE_MIN.as_secs());
const _: () = assert!(limits::MESSAGE_AGE_MAX.as_secs() < EARLY_LINGER.as_secs());

/// See the module.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) region: RegionId,
    pub(super) namespace: NamespaceId,
    pub(super) mode: SendMode,
    pub(super) backlog: Backlog,
    pub(super) confirmations: Confirmations,
    pub(super) catch_up: CatchUp,
    /// Standby items wait until then, because another owner is catching up.
    pub(super) standby_from: Mono,
    /// A dropped backlog. Its memory is being freed.
    dropped: Backlog,
    stamps: LinkStamps,
    /// The last answer of the region; `Err` if it does not accept the namespace.
    answer: Result<Beat, LinkState>,
    /// This node has missed a flush that the region has retired, so it sends nothing.
    has_missed_flush: bool,
    /// The number of entries that the region has refused.
    refused: BTreeMap<RefusalCause, u64>,
    /// The causes for which it has dropped some.
    drops: Recent,
    /// When the last retirement of a flush timestamp was done; `None` before the first view.
    retired_at: Option<Hlc>,
    scan: Option<Scan>,
    scan_from: Mono,
    /// The last full sync began for a new link, or at the region's request.
    is_scan_awaited: bool,
    /// The region has asked for a purge, which begins after the running scan.
    owes_purge: bool,
    /// The backlog has lost items since the last purge that this lane asked for.
    has_lost_items: bool,
    /// The backlog was dropped, and the scan has not begun. It will find all writes until then.
    is_overflowed: bool,
    /// The items of scans are at most this young.
    scanned_since: Option<Wall>,
    /// This shard's newest requests for a full sync and for a purge.
    requests: (Hlc, Hlc),
    /// The time of the oldest lost item that the requested purge stands for.
    lost_since: Option<Wall>,
    holds_tombstones_until: Mono,
    holds_early_until: Mono,
}

impl Lane {
    /// A new lane. Its backlog counts as complete under `stamps`.
    pub(super) fn new(region: RegionId, namespace: NamespaceId, mode: SendMode, stamps: LinkStamps) -> Self {
        Self {
            region,
            namespace,
            mode,
            backlog: Backlog::default(),
            confirmations: Confirmations::default(),
            catch_up: CatchUp::default(),
            standby_from: Mono(0),
            dropped: Backlog::default(),
            stamps,
            answer: Err(LinkState::Linked),
            has_missed_flush: false,
            refused: BTreeMap::new(),
            drops: Recent::default(),
            retired_at: None,
            scan: None,
            scan_from: Mono(0),
            is_scan_awaited: false,
            owes_purge: false,
            has_lost_items: false,
            is_overflowed: false,
            scanned_since: None,
            requests: (Hlc(0), Hlc(0)),
            lost_since: None,
            holds_tombstones_until: Mono(0),
            holds_early_until: Mono(0),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.backlog.bytes() + self.dropped.bytes()
    }

    pub(super) fn stamps(&self) -> LinkStamps {
        self.stamps
    }

    /// Starts the scans that risen timestamps ask for.
    pub(super) fn follow(&mut self, host: &dyn Host, mode: SendMode, stamps: LinkStamps) {
        let before = std::mem::replace(&mut self.stamps, stamps);
        self.mode = mode;
        if (stamps.linked > before.linked || stamps.resync > before.resync) && mode == SendMode::Values {
            self.begin_scan(host, host.wall());
            self.is_scan_awaited = true;
        }
        self.owes_purge |= stamps.purge > before.purge;
        let retired_at = host.view().namespaces.retirement(self.namespace).map_or(Hlc(0), |it| it.done_at);
        if self.retired_at.replace(retired_at).is_some_and(|before| before < retired_at) {
            self.requests.0 = self.requests.0.max(retired_at);
        }
    }

    fn begin_scan(&mut self, host: &dyn Host, since: Wall) {
        match &mut self.scan {
            Some(scan) if scan.step == Step::Offer => {
                scan.since = scan.since.min(since);
                scan.repeat(host, self.namespace);
            }
            running => {
                self.owes_purge |= running.is_some();
                *running = Some(Scan::new(Step::Offer, since));
            }
        }
    }

    /// Drops a full backlog.
    pub(super) fn overflow(&mut self, host: &dyn Host) {
        self.owes_purge |= self.scanned_since.is_some() && self.stamps.purge > Hlc(0);
        self.begin_scan(host, self.backlog.oldest().unwrap_or(host.wall()));
        (self.has_lost_items, self.is_overflowed) = (true, true);
        let full = std::mem::take(&mut self.backlog);
        // Two dropped backlogs are rare, and the smaller one is freed at once.
        if full.len() > self.dropped.len() {
            self.dropped = full;
        }
        self.free_dropped();
    }

    /// This shard has got no complete backlog from the other owners. It may also have lost data, and a running purge.
    pub(super) fn start_over(&mut self, host: &mut dyn Host) {
        self.begin_scan(host, host.wall());
        self.has_lost_items = true;
        self.owes_purge |= self.stamps.purge > Hlc(0);
        self.requests.0 = self.requests.0.max(host.stamp());
        self.catch_up.on_restart(host.now());
    }

    /// Frees a part of a dropped backlog.
    pub(super) fn free_dropped(&mut self) {
        self.dropped.shrink(FREED_AT_ONCE);
    }

    pub(super) fn has_dropped(&self) -> bool {
        self.dropped.len() > 0
    }

    /// The memory that `add` may need.
    pub(super) fn growth(&self, hash: KeyHash, key: &[u8], deltas: Option<&OwnedEntry>) -> u64 {
        let item = if self.backlog.get(hash).is_some() { 0 } else { Item::bytes_for(key) };
        if self.is_overflowed { 0 } else { item + deltas.map_or(0, bytes_of_deltas) }
    }

    /// Adds an item. Returns `false` if that is not possible, and the lane must overflow.
    pub(super) fn add(&mut self, hash: KeyHash, item: Item, turn: Turn, deltas: Option<&OwnedEntry>) -> bool {
        if self.is_overflowed {
            return true;
        }
        let is_added = self.backlog.add(hash, item, turn);
        if let Some(write) = deltas.filter(|_| is_added) {
            self.backlog.add_deltas(hash, write.clone());
        }
        is_added
    }

    /// Whether the region accepts this namespace from this node.
    pub(super) fn is_accepted(&self) -> bool {
        self.answer.is_ok() && !self.has_missed_flush
    }

    /// The region has answered a heartbeat. Its clock is `behind` this one.
    pub(super) fn on_answer(&mut self, view: &View, answer: Result<Beat, LinkState>, behind: Duration) {
        self.answer = answer;
        self.has_missed_flush = self.flushes(view).has_missed_flush(behind);
    }

    pub(super) fn flushes<'a>(&self, view: &'a View) -> Flushes<'a> {
        Flushes { table: &view.namespaces, namespace: self.namespace, stamps: self.stamps, answer: self.answer.ok() }
    }

    /// The region has answered `Later` for an item. Returns the cause, if this is a new refusal.
    pub(super) fn on_deferred(&mut self, hash: KeyHash, cause: Option<RefusalCause>) -> Option<RefusalCause> {
        let is_new = self.backlog.defer(hash, cause);
        cause.filter(|_| is_new).inspect(|cause| *self.refused.entry(*cause).or_default() += 1)
    }

    /// The region has confirmed a value, but has dropped it for this cause.
    pub(super) fn on_dropped(&mut self, cause: RefusalCause, now: Mono) {
        *self.refused.entry(cause).or_default() += 1;
        self.drops.note(cause, now);
    }

    /// This lane's part of a heartbeat.
    pub(super) fn beat(&self, host: &dyn Host) -> Beat {
        let flushes = self.flushes(host.view());
        let (flushed, purge) = (flushes.announced(), self.requests.1);
        let resync = self.requests.0.max(self.stamps.linked).max(self.retired_at.unwrap_or_default());
        Beat {
            namespace: self.namespace,
            flushed,
            flush_known: flushes.known_at(flushed),
            resync,
            purge,
            flushes: None,
            has_merge_rules: true,
            is_filling: self.is_filling(),
            settings: None,
        }
    }

    /// When `scan_part` has work. Items that are due come first.
    pub(super) fn scan_due(&self, room: u64) -> Option<Mono> {
        let has_room = room > 0 || self.backlog.len() == 0;
        ((self.scan.is_some() || self.owes_purge) && has_room).then_some(self.scan_from)
    }

    /// Adds the next part of a scan, of about `room` bytes.
    pub(super) fn scan_part(&mut self, host: &mut dyn Host, room: u64) {
        let (now, is_evictable) = (host.now(), host.rules(self.namespace).is_some_and(|rules| rules.evicts()));
        if self.scan.is_none() && std::mem::take(&mut self.owes_purge) && is_evictable {
            self.scan = Some(Scan::new(Step::Probe, host.wall()));
        }
        let Some(scan) = &mut self.scan else { return };
        self.is_overflowed = false;
        let (step, since) = (scan.step, scan.since);
        let fits = host.make_room(room.max(Item::bytes_for(&[0; limits::KEY_BYTES_MAX])));
        let turn = Turn { is_standby: false, due: now };
        match if fits { scan.next_part(host, self.namespace, room) } else { Part::Waits } {
            Part::Items(items) => {
                self.scanned_since = self.scanned_since.max(Some(since));
                scan.fill(&mut self.backlog, items, turn);
            }
            Part::Waits => {
                scan.fill(&mut self.backlog, Vec::new(), turn);
                self.scan_from = now + SCAN_PAUSE;
            }
            Part::Done => {
                self.scan = None;
                if step == Step::Offer && std::mem::take(&mut self.has_lost_items) && host.has_forgotten(self.namespace)
                {
                    self.lost_since = self.unpurged_since().into_iter().chain([since]).min();
                    self.requests.1 = host.stamp();
                }
            }
        }
    }

    fn has_scanned_items(&self) -> bool {
        self.scanned_since.is_some() && self.backlog.oldest().is_some_and(|at| Some(at) <= self.scanned_since)
    }

    /// See `Beat::is_filling`.
    pub(super) fn is_filling(&self) -> bool {
        let is_offering = self.scan.as_ref().is_some_and(|scan| scan.step == Step::Offer);
        self.is_scan_awaited && (is_offering || self.has_scanned_items())
    }

    /// Whether the region has yet to begin or to end a full sync that fills this one.
    fn is_catching_up(&self, now: Mono) -> bool {
        let (is_requested, is_running) = match self.answer {
            Ok(beat) => (self.requests.0.max(self.stamps.linked) > beat.resync, beat.is_filling),
            // The region has not answered this process yet.
            Err(LinkState::Linked) => (self.requests.0 > Hlc(0), false),
            Err(_) => return false,
        };
        let is_expected = self.mode == SendMode::Values && (is_requested || self.catch_up.awaits_reports(now));
        is_expected || is_running || self.catch_up.is_reported(now)
    }

    /// Whether a scan, its items or a request for one are still open.
    pub(super) fn is_in_full_sync(&self) -> bool {
        let adopted = self.answer.map_or((Hlc(0), Hlc(0)), |beat| (beat.resync, beat.purge));
        self.scan.is_some()
            || self.owes_purge
            || self.has_scanned_items()
            || self.requests.0 > adopted.0
            || self.requests.1 > adopted.1
    }

    /// The age of the oldest write that the region has not confirmed.
    pub(super) fn lag(&self, wall: Wall) -> Duration {
        let scanned = self.scan.as_ref().filter(|scan| scan.step == Step::Offer).map(|scan| scan.since);
        let oldest = self.backlog.oldest().into_iter().chain(scanned).min();
        let oldest = oldest.into_iter().chain(self.unpurged_since()).min();
        oldest.map_or(Duration::ZERO, |oldest| Duration::from_millis(wall.0.saturating_sub(oldest.0)))
    }

    /// A write that is neither in the backlog nor in this copy is unconfirmed until the region has adopted the purge.
    fn unpurged_since(&self) -> Option<Wall> {
        self.lost_since.filter(|_| self.requests.1 > self.answer.map_or(Hlc(0), |beat| beat.purge))
    }

    /// Runs about once a second. `is_fetching`: the backlog of other owners has not arrived yet.
    pub(super) fn tick(&mut self, now: Mono, wall: Wall, is_fetching: bool) {
        self.is_scan_awaited = self.is_filling();
        if !self.is_in_full_sync() {
            self.scanned_since = None;
        }
        let lag = if is_fetching || self.is_in_full_sync() { Duration::MAX } else { self.lag(wall) };
        if lag > LAG_HOLDS_TOMBSTONES {
            self.holds_tombstones_until = now + TOMBSTONES_LINGER;
        }
        if lag > LAG_HOLDS_EARLY {
            self.holds_early_until = now + EARLY_LINGER;
        }
    }

    /// Whether the region may still send a value that the tombstone under this hash covers.
    pub(super) fn holds_tombstone(&self, now: Mono, hash: KeyHash, is_early: bool) -> bool {
        let until = if is_early { self.holds_early_until } else { self.holds_tombstones_until };
        now < until || self.is_in_full_sync() || self.backlog.get(hash).is_some()
    }

    /// Applies a confirmation. The item's later writes are from `since` on.
    pub(super) fn confirm(&mut self, host: &mut dyn Host, confirmation: Confirmation, since: Wall) {
        let Confirmation { hash, version, is_purged } = confirmation;
        self.backlog.confirm(hash, version, since, host.now() + STANDBY);
        if is_purged {
            host.purge(self.namespace, hash, version);
        }
    }

    /// The status, without the entries that this region refuses.
    pub(super) fn status(&self, view: &View, now: Mono, wall: Wall) -> LinkedNamespaceStatus {
        let flushes = self.flushes(view);
        let flush_lag = if flushes.is_pending() { wall.0.saturating_sub(flushes.announced().wall().0) } else { 0 };
        let of_cause = |(&cause, &entries): (&RefusalCause, &u64)| {
            let is_dropping = self.drops.causes(now).any(|recent| recent == cause);
            (cause, RefusedEntries { entries, waiting: self.backlog.deferred(Some(cause)), is_dropping })
        };
        let refused: BTreeMap<_, _> = self.refused.iter().map(of_cause).collect();
        let state = match self.answer {
            Err(refusal) if refusal != LinkState::Linked => refusal,
            _ if self.is_overflowed => LinkState::Overflowed,
            _ if refused.values().any(RefusedEntries::is_current) => LinkState::Refused,
            _ if self.is_in_full_sync() => LinkState::Resyncing,
            _ => LinkState::Linked,
        };
        let own_settings = view.namespaces.get(self.namespace).map(LinkedSettings::of);
        let settings = own_settings.zip(self.answer.ok().and_then(|beat| beat.settings));
        LinkedNamespaceStatus {
            name: view.namespaces.get(self.namespace).map(|namespace| namespace.name.clone()).unwrap_or_default(),
            state,
            lag_ms: u64::try_from(self.lag(wall).as_millis()).unwrap_or(u64::MAX).max(flush_lag),
            backlog_keys: self.backlog.len() as u64,
            flush_confirmed: flushes.confirmed(),
            is_flush_pending: flushes.is_pending(),
            deferred_keys: self.backlog.deferred(None),
            refused,
            linked_ms: wall.0.saturating_sub(self.stamps.linked.wall().0),
            is_catching_up: self.is_catching_up(now),
            differing_settings: settings.filter(|(here, there)| here != there),
            ..LinkedNamespaceStatus::default()
        }
    }
}
