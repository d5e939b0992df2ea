//! The region links of one shard. It adds changes to the backlogs, and passes each input to the part that handles it.
//!
//! Invariants:
//! - Only a namespace that both sides name for each other is sent or imported.
//! - A full backlog fails no write: its largest lane overflows.

use super::backlog::{Item, Step, Turn};
use super::fetch::Fetch;
use super::flushes::Gate;
use super::importer::{Arrival, Importer, nested};
use super::lane::Lane;
use super::reassembly::Reassembly;
use super::retiring::Retiring;
use super::sender::Sender;
use super::{Host, STANDBY, owners};
use crate::id::{KeyHash, NamespaceId, NodeId, PartitionId};
use crate::namespace::SendMode;
use crate::origin::PeerShard;
use crate::region::Cause;
use crate::region::{LinkStamps, LinkState, LinkedNamespaceStatus, RegionCommand, RegionId, RegionInput, RegionStatus};
use crate::storage::{Export, ExportKind};
use crate::time::{Mono, Wall};
use crate::value::OwnedEntry;
use crate::view::View;
use crate::wire::peer::{PeerMessage, Replicated};
use crate::wire::region::{BacklogMessage, Beat, Confirmation, FetchedItem, Listed, RegionFrame};
use bytes::BytesMut;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// The growth of the backlogs is judged over this many ticks.
const GROWTH_TICKS: usize = 60;
/// A lane that lags by less than this counts as keeping up, whatever its growth.
const GROWTH_LAG_MS: u64 = 5_000;
/// A scan adds at most this many bytes at once.
const SCAN_BYTES: u64 = 512 << 10;
/// A part for a new owner ends at this many bytes.
const FETCH_BYTES: usize = 32 << 10;
/// A write reaches the other owners of its key within this time of its sender.
const REPLICATION_TIME: Duration = Duration::from_secs(1);
/// A write of this shard waits this long for the vote of another owner. Without one it crosses as a lone write.
const FIRST_VOTE_TIME: Duration = Duration::from_millis(3);
/// Other owners offer a new write this much after its sender. An earlier offer would make the region ask for the value.
const SENDER_LEAD: Duration = Duration::from_millis(500);
/// A region's old data counts as refused for this long after its last heartbeat.
const OUTDATED_FOR: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Debug)]
pub(crate) struct Links {
    senders: BTreeMap<RegionId, Sender>,
    importer: Importer,
    reassembly: Reassembly,
    fetch: Fetch,
    retiring: Retiring,
    /// The limit of all backlogs together.
    backlog_max: u64,
    /// The bytes of the backlogs at the last ticks.
    growth: VecDeque<u64>,
    tick_at: Mono,
}

impl Links {
    pub(crate) fn new(process: u64, backlog_max: u64) -> Self {
        let (importer, fetch) = (Importer::new(process), Fetch::new(process));
        let (senders, retiring, growth) = (BTreeMap::new(), Retiring::default(), VecDeque::new());
        Self {
            senders,
            importer,
            reassembly: Reassembly::default(),
            fetch,
            retiring,
            backlog_max,
            growth,
            tick_at: Mono(0),
        }
    }

    /// The memory to account.
    pub(crate) fn bytes(&self) -> u64 {
        self.senders.values().map(Sender::bytes).sum::<u64>() + self.importer.bytes() + self.reassembly.bytes()
    }

    /// Whether this shard still lacks the backlog of other owners.
    pub(crate) fn is_fetching(&self) -> bool {
        self.fetch.is_open()
    }

    pub(crate) fn is_linked(&self, namespace: NamespaceId) -> bool {
        self.senders.values().any(|sender| sender.lanes.contains_key(&namespace))
    }

    /// Whether a namespace sends values, and all its regions have announced the merge rules.
    pub(crate) fn has_merge_rules(&self, namespace: NamespaceId) -> bool {
        let mut lanes = self.senders.values().filter_map(|sender| sender.lanes.get(&namespace));
        self.is_linked(namespace) && lanes.all(|lane| lane.mode == SendMode::Values && lane.stamps().has_merge_rules())
    }

    /// Whether a link of the namespace lags in either direction, or has just caught up.
    pub(crate) fn lags(&self, now: Mono, namespace: NamespaceId) -> bool {
        self.senders.values().any(|sender| sender.lanes.contains_key(&namespace) && now < sender.lags_until)
    }

    /// Whether a region may still send a value that this tombstone covers.
    pub(crate) fn holds_tombstone(&self, now: Mono, namespace: NamespaceId, hash: KeyHash, is_early: bool) -> bool {
        let mut lanes = self.senders.values().filter_map(|sender| sender.lanes.get(&namespace));
        lanes.any(|lane| self.fetch.is_open() || lane.holds_tombstone(now, hash, is_early))
    }

    fn lanes(&self) -> impl Iterator<Item = &Lane> {
        self.senders.values().flat_map(|sender| sender.lanes.values())
    }

    fn lanes_mut(&mut self) -> impl Iterator<Item = &mut Lane> {
        self.senders.values_mut().flat_map(|sender| sender.lanes.values_mut())
    }

    fn lane(&mut self, region: RegionId, namespace: NamespaceId) -> Option<&mut Lane> {
        self.senders.get_mut(&region)?.lanes.get_mut(&namespace)
    }

    fn backlog_bytes(&self) -> u64 {
        self.lanes().map(|lane| lane.backlog.bytes()).sum()
    }

    /// The bytes that the scan of one link may add. Half of the limit stays free for writes.
    fn scan_room(&self) -> u64 {
        let free = (self.backlog_max / 2).saturating_sub(self.backlog_bytes());
        free.min(SCAN_BYTES) / self.senders.len().max(1) as u64
    }

    /// The numbers of copies of the linked namespaces.
    fn copies(&self, host: &dyn Host) -> BTreeSet<u8> {
        self.lanes().filter_map(|lane| host.rules(lane.namespace)).map(|rules| rules.n).collect()
    }

    /// Equal on all shards that know the same lanes and timestamps.
    fn digest(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for lane in self.lanes() {
            let LinkStamps { linked, resync, purge, .. } = lane.stamps();
            for number in [lane.region.0.into(), lane.namespace.0.into(), linked.0, resync.0, purge.0] {
                hasher.update(&number.to_be_bytes());
            }
        }
        u64::from_be_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }

    /// Follows a new view, which has a ring. `before` is the last one.
    pub(crate) fn on_view(&mut self, host: &mut dyn Host, before: &View) {
        let (view, is_start) = (Arc::clone(host.view()), before.ring.is_none());
        let mut fetched = self.copies(host);
        for (region, _) in before.regions.iter().filter(|(region, _)| view.regions.get(*region).is_none()) {
            self.senders.remove(&region).into_iter().for_each(|mut sender| sender.redial(host));
        }
        for (region, known) in view.regions.iter() {
            let sender = self.senders.entry(region).or_insert_with(|| Sender::new(host, region));
            let linked = view.namespaces.iter().filter(|(_, namespace)| namespace.regions.contains(&known.name));
            let linked: BTreeMap<_, _> = linked.map(|(id, namespace)| (id, namespace.send)).collect();
            sender.lanes.retain(|namespace, _| linked.contains_key(namespace));
            for (namespace, mode) in linked {
                let stamps = view.regions.stamps(region, namespace);
                let is_new = !sender.lanes.contains_key(&namespace);
                // The other owners know whether the scans from before this process have ended.
                let done = if is_start { stamps } else { LinkStamps::default() };
                let lane = sender.lanes.entry(namespace).or_insert_with(|| Lane::new(region, namespace, mode, done));
                lane.follow(host, mode, stamps);
                let flushes = |view: &View| {
                    (view.namespaces.flushed(namespace), view.namespaces.retirement(namespace).map(|it| it.done_at))
                };
                if is_new || flushes(&view) != flushes(before) {
                    sender.hurry(host.now());
                }
            }
        }
        if is_start {
            fetched = self.copies(host);
        }
        if view.resets > before.resets {
            self.fetch.reset();
        }
        self.fetch.on_view(host, &fetched);
        self.retire_flushes(host);
    }

    fn retire_flushes(&mut self, host: &mut dyn Host) {
        self.retiring.run(host, self.senders.values().flat_map(|sender| sender.lanes.values()));
    }

    /// When `run` has work.
    pub(crate) fn next_due(&self, view: &View) -> Mono {
        let room = self.scan_room();
        let senders = self.senders.values().map(|sender| sender.next_due(room));
        let parts = [self.importer.next_due(), self.fetch.next_due(view), self.retiring.next_due()];
        senders.chain(parts.into_iter().flatten()).fold(self.tick_at, Mono::min)
    }

    /// Runs everything that is due.
    pub(crate) fn run(&mut self, host: &mut dyn Host) {
        let (now, wall) = (host.now(), host.wall());
        if self.fetch.is_open() && self.fetch.run(host, self.digest()) == Some(false) {
            self.lanes_mut().for_each(|lane| lane.start_over(host));
        }
        if self.tick_at <= now || self.retiring.next_due().is_some_and(|due| due <= now) {
            self.retire_flushes(host);
        }
        if self.tick_at <= now {
            self.tick_at = now + TICK;
            let is_fetching = self.fetch.is_open();
            self.lanes_mut().for_each(|lane| lane.tick(now, wall, is_fetching));
            self.senders.values_mut().for_each(|sender| sender.note_lag(now, wall));
            self.importer.expire(now);
            self.reassembly.expire(now);
            self.growth.push_front(self.backlog_bytes());
            self.growth.truncate(GROWTH_TICKS + 1);
        }
        self.importer.run(host);
        let room = self.scan_room();
        self.senders.values_mut().for_each(|sender| sender.run(host, room));
    }

    /// Adds a changed entry to the backlogs.
    pub(crate) fn note(&mut self, host: &mut dyn Host, namespace: NamespaceId, export: &Export, cause: Cause) {
        let Export { hash, version, expires_at, hold_until, kind, .. } = *export;
        let (now, wall) = (host.now(), host.wall());
        let is_own = version.actor == host.config().actor;
        let Some(rules) = host.rules(namespace) else { return };
        let partition = hash.partition(host.config().partitions);
        // An owner that stays fetches no backlog, and a leaving one may have had the only item of this write.
        let is_fetched =
            cause == Cause::Bulk || cause == Cause::Transfer && !owners::is_former(host.view(), partition, rules.n);
        if is_fetched && !is_own {
            return;
        }
        let is_sender = owners::is_sender(host.view(), partition, rules.n);
        let mut next = self.senders.keys().next().copied();
        while let Some(region) = next {
            next = self.senders.keys().find(|other| **other > region).copied();
            let Some(lane) = self.lane(region, namespace) else { continue };
            let is_lone = lane.mode == SendMode::Values
                && matches!(cause, Cause::Import { region: source, is_lone: true, .. } if source == region);
            let is_urgent = match cause {
                _ if kind == ExportKind::Lone => {
                    lane.backlog.mark_lone(hash);
                    continue;
                }
                // That region may have lost all copies of a write that it had sent.
                _ if kind == ExportKind::Newer => {
                    let is_source = matches!(cause, Cause::Import { region: source, .. } if source == region);
                    if !is_source || lane.mode != SendMode::Values || lane.backlog.get(hash).is_some() {
                        continue;
                    }
                    false
                }
                _ if lane.mode == SendMode::Deletes && kind == ExportKind::Value => continue,
                // Each fill would otherwise empty the other regions.
                Cause::Fill if lane.mode == SendMode::Invalidations => {
                    if lane.backlog.get(hash).is_none() {
                        lane.confirmations.push(host, namespace, Confirmation { hash, version, is_purged: false });
                        lane.confirmations.send_due(host, region, namespace);
                    }
                    continue;
                }
                Cause::Write | Cause::Fill => true,
                Cause::Import { region: source, version: arrived, hold_until: held, .. } if source == region => {
                    // All owners there must confirm a tombstone before it is collected here.
                    let is_echoed =
                        kind == ExportKind::Tombstone || hold_until == Some(Wall(u64::MAX)) || hold_until != held;
                    if version == arrived && !is_echoed && !is_lone {
                        lane.backlog.confirm(hash, version, Wall(0), now + STANDBY);
                        continue;
                    }
                    false
                }
                Cause::Repair | Cause::Bulk | Cause::Transfer | Cause::Import { .. } => false,
            };
            if is_urgent && !is_sender {
                lane.backlog.postpone(hash, now + SENDER_LEAD);
            }
            let waits = u32::from(!is_urgent) + u32::from(!is_sender);
            let turn = Turn {
                is_standby: !is_sender,
                due: now + STANDBY * waits + if is_own { FIRST_VOTE_TIME } else { Duration::ZERO },
            };
            let step = if waits == 0 { Step::Send } else { Step::Offer };
            let deltas = export.deltas.as_deref().filter(|_| waits == 0 && lane.mode == SendMode::Values);
            let mut item = Item::new(&export.key, version, expires_at, wall, step);
            item.is_lone = is_lone;
            self.add(host, (region, namespace), (hash, item), turn, deltas);
        }
    }

    /// Adds an item to a lane. If the backlogs are full, the largest ones overflow.
    fn add(
        &mut self,
        host: &mut dyn Host,
        (region, namespace): (RegionId, NamespaceId),
        (hash, item): (KeyHash, Item),
        turn: Turn,
        deltas: Option<&OwnedEntry>,
    ) {
        let growth =
            |links: &mut Self| links.lane(region, namespace).map_or(0, |it| it.growth(hash, &item.key, deltas));
        while let bytes @ 1.. = growth(self)
            && !(self.backlog_bytes() + bytes <= self.backlog_max && host.make_room(bytes))
        {
            let largest = self.lanes().filter(|lane| lane.backlog.len() > 0).max_by_key(|lane| lane.backlog.bytes());
            let (region, namespace) = largest.map_or((region, namespace), |lane| (lane.region, lane.namespace));
            self.overflow(host, region, namespace);
        }
        if self.lane(region, namespace).is_some_and(|lane| !lane.add(hash, item, turn, deltas)) {
            self.overflow(host, region, namespace);
        }
    }

    fn overflow(&mut self, host: &dyn Host, region: RegionId, namespace: NamespaceId) {
        let Some(sender) = self.senders.get_mut(&region) else { return };
        sender.counted.overflows += 1;
        sender.lanes.get_mut(&namespace).into_iter().for_each(|lane| lane.overflow(host));
    }

    /// Handles an event of a link.
    pub(crate) fn on_input(&mut self, host: &mut dyn Host, input: RegionInput<'_>) {
        match input {
            RegionInput::Incoming { region, link, frame } => {
                RegionFrame::decode(frame).into_iter().for_each(|frame| self.on_incoming(host, region, link, frame));
            }
            RegionInput::Answer { region, frame } => {
                RegionFrame::decode(frame).into_iter().for_each(|frame| self.on_answer(host, region, frame));
            }
            RegionInput::Progress(region) => {
                self.senders.get_mut(&region).into_iter().for_each(|sender| sender.on_progress(host));
            }
            RegionInput::Lost(region) => {
                self.senders.get_mut(&region).into_iter().for_each(|it| it.on_lost(host.now()))
            }
        }
    }

    fn on_incoming(&mut self, host: &mut dyn Host, region: RegionId, link: u64, frame: RegionFrame<'_>) {
        let view = Arc::clone(host.view());
        let answer = match frame {
            _ if view.fence.is_some() || !self.senders.contains_key(&region) => RegionFrame::Unready.encode(),
            RegionFrame::Heartbeat { id, founded, namespaces } => {
                let (is_outdated, mut accepted) = (view.regions.is_outdated(region, founded), BytesMut::new());
                self.senders.entry(region).and_modify(|sender| sender.incoming = (host.now(), is_outdated));
                for beat in Beat::each(namespaces).filter(|_| !is_outdated) {
                    let Some(lane) = self.lane(region, beat.namespace) else { continue };
                    lane.catch_up.on_heartbeat(host.now(), link, beat.is_filling);
                    let sender = &self.senders[&region];
                    let lane = &sender.lanes[&beat.namespace];
                    let mut lanes = self.senders.values().filter_map(|sender| sender.lanes.get(&beat.namespace));
                    let is_pending = lanes.any(|lane| lane.region != region && lane.flushes(&view).is_pending());
                    let adopted = lane.flushes(&view).adopt(host, region, beat, sender.behind(), is_pending);
                    Beat { is_filling: lane.is_filling(), ..adopted }.push_to(&mut accepted);
                }
                RegionFrame::HeartbeatAnswer { id, wall: host.wall(), is_outdated, namespaces: &accepted }.encode()
            }
            RegionFrame::Fragment { id, total, offset, bytes } => {
                let Ok(whole) = self.reassembly.add(host, link, (offset, total), bytes) else {
                    return host.command(&RegionCommand::Answer { link, frame: &RegionFrame::Dropped { id }.encode() });
                };
                let mut batch = whole.as_deref().and_then(RegionFrame::decode);
                if let Some(RegionFrame::Batch { id: answer_id, .. }) = &mut batch {
                    *answer_id = id;
                    return batch.into_iter().for_each(|batch| self.on_incoming(host, region, link, batch));
                }
                RegionFrame::Verdicts { id, wall: host.wall(), verdicts: &[], causes: &[] }.encode()
            }
            RegionFrame::Batch { id, founded, echo, namespace, items, mark } => {
                let gate = Gate::default();
                let mut arrival = Arrival { region, link, id, namespace, echo, gate, is_gate_stuck: false };
                let lane = self.lane(region, namespace).filter(|_| !view.regions.is_outdated(region, founded));
                let Some(flushes) = lane.map(|lane| lane.flushes(&view)) else {
                    return Importer::defer(host, &arrival);
                };
                arrival.gate = flushes.gate(mark, echo);
                arrival.is_gate_stuck = self.retiring.status(&view, namespace, host.now()).is_some_and(|it| it.is_late);
                return self.importer.on_batch(host, arrival, items);
            }
            RegionFrame::Pulled(frame) => return self.importer.on_pulled(host, region, frame),
            RegionFrame::HeartbeatAnswer { .. }
            | RegionFrame::Verdicts { .. }
            | RegionFrame::Dropped { .. }
            | RegionFrame::Unready
            | RegionFrame::Pull(_) => return,
        };
        host.command(&RegionCommand::Answer { link, frame: &answer });
    }

    fn on_answer(&mut self, host: &mut dyn Host, region: RegionId, frame: RegionFrame<'_>) {
        let Some(sender) = self.senders.get_mut(&region) else { return };
        match frame {
            RegionFrame::HeartbeatAnswer { .. } => sender.on_heartbeat_answer(host, frame),
            RegionFrame::Verdicts { id, wall, verdicts, causes } => {
                sender.on_verdicts(host, id, wall, verdicts, causes)
            }
            RegionFrame::Dropped { id } => sender.on_dropped(host, id),
            RegionFrame::Unready => sender.redial(host),
            RegionFrame::Pull(frame) => {
                let Some(pull @ PeerMessage::Pull { key, id, round, question, .. }) = nested(frame) else { return };
                // An empty question ends the pull.
                let is_repeated = !question.is_empty() && sender.transit.has_answer_to((key.hash, id, round));
                if let Some(lane) = sender.lanes.get(&key.namespace).filter(|lane| lane.mode == SendMode::Values)
                    && !is_repeated
                    && let marks = lane.flushes(host.view()).local_marks()
                    && let Some(pulled) = host.answer_pull(region, marks, &pull)
                {
                    sender.send_pulled(host, (key.hash, id, round), &pulled);
                }
            }
            RegionFrame::Heartbeat { .. }
            | RegionFrame::Batch { .. }
            | RegionFrame::Fragment { .. }
            | RegionFrame::Pulled(_) => {}
        }
    }

    /// An owner has answered an import.
    pub(crate) fn on_vote(&mut self, host: &mut dyn Host, from: NodeId, id: u64, outcome: &Replicated) {
        self.importer.on_vote(host, from, id, outcome);
    }

    /// Handles the message of another shard of this mesh.
    pub(crate) fn on_message(&mut self, host: &mut dyn Host, from: PeerShard, message: BacklogMessage<'_>) {
        match message {
            BacklogMessage::Confirmed { region, namespace, read_at, is_late, items } => {
                let Some(lane) = self.lane(region, namespace) else { return };
                if is_late {
                    lane.standby_from = host.now() + STANDBY;
                }
                Confirmation::each(items).for_each(|item| lane.confirm(host, item, read_at - REPLICATION_TIME));
            }
            // With other links this shard does not answer. One of the two will soon have a newer view.
            BacklogMessage::Fetch { links, .. } if links != self.digest() => {}
            BacklogMessage::Fetch { id, partitions, from: start, links: _ } => {
                let partitions: Vec<_> =
                    partitions.as_chunks().0.iter().map(|it| PartitionId(u16::from_be_bytes(*it))).collect();
                let copies = self.copies(host);
                // The asking owner may have had the only copy of an import that this one has not resynced yet.
                let is_syncing =
                    |lane: &Lane| partitions.iter().any(|it| host.is_synced(lane.namespace, *it) == Some(false));
                let is_complete = !self.lanes().any(|lane| lane.is_in_full_sync() || is_syncing(lane))
                    && !partitions.iter().any(|partition| self.fetch.lacks(*partition, &copies));
                let (items, next) = self.part(&partitions, host.config().partitions, start);
                host.send(
                    from,
                    &PeerMessage::Backlog(BacklogMessage::Fetched { id, is_complete, next, items: &items }),
                );
            }
            BacklogMessage::Fetched { id, is_complete, next, items } => {
                if self.fetch.on_part(host.now(), from, id, is_complete, next) {
                    FetchedItem::each(items).for_each(|item| self.add_fetched(host, &item));
                }
            }
            BacklogMessage::Pull(frame) => self.importer.on_pull(host, from, frame),
        }
    }

    /// The items of some partitions from `start` on, and the start of the next part.
    fn part(
        &self,
        wanted: &[PartitionId],
        partitions: u16,
        start: (u32, KeyHash),
    ) -> (BytesMut, Option<(u32, KeyHash)>) {
        let (mut list, bits) = (BytesMut::new(), partitions.trailing_zeros());
        for (number, lane) in (0..).zip(self.lanes()).filter(|(number, _)| *number >= start.0) {
            let (region, namespace) = (lane.region, lane.namespace);
            for partition in wanted {
                let first = KeyHash(u64::from(partition.0).checked_shl(64 - bits).unwrap_or(0));
                let (first, last) =
                    (if number == start.0 { first.max(start.1) } else { first }, first.last_beside(partitions));
                let items = (first <= last).then(|| lane.backlog.range(first..=last)).into_iter().flatten();
                for (hash, item) in items.filter(|(_, item)| item.step != Step::Probe) {
                    if list.len() >= FETCH_BYTES {
                        return (list, Some((number, *hash)));
                    }
                    let Item { version, expires_at, since, .. } = *item;
                    FetchedItem { region, namespace, key: &item.key, version, expires_at, since }.push_to(&mut list);
                }
            }
        }
        (list, None)
    }

    fn add_fetched(&mut self, host: &mut dyn Host, fetched: &FetchedItem<'_>) {
        let FetchedItem { region, namespace, key, version, expires_at, since } = *fetched;
        let hash = host.hash(namespace, key);
        if host.is_synced(namespace, hash.partition(host.config().partitions)).is_some() {
            let item = Item::new(key, version, expires_at, since, Step::Offer);
            let turn = Turn { is_standby: true, due: host.now() + STANDBY };
            self.add(host, (region, namespace), (hash, item), turn, None);
        }
    }

    /// The status of each link, by name.
    pub(crate) fn status(&self, view: &View, now: Mono, wall: Wall) -> Vec<RegionStatus> {
        let (bytes, seconds) = (self.backlog_bytes(), self.growth.len().saturating_sub(1) as u64);
        let grown = bytes.saturating_sub(self.growth.back().copied().unwrap_or(bytes));
        let full_in = (self.backlog_max.saturating_sub(bytes) * seconds).checked_div(grown).filter(|_| seconds > 0);
        let mut all = Vec::new();
        for (region, sender) in &self.senders {
            let mut namespaces: Vec<_> =
                sender.lanes.values().map(|it| self.lane_status(it, view, now, wall)).collect();
            let unlinked: BTreeSet<_> =
                view.regions.ever_linked(*region).filter(|it| !sender.lanes.contains_key(it)).collect();
            let unlinked = view.namespaces.all().filter(|known| unlinked.contains(&known.id));
            let (heard_at, is_outdated) = sender.incoming;
            namespaces.sort_by(|one, other| one.name.cmp(&other.name));
            let lag_ms = namespaces.iter().map(|namespace| namespace.lag_ms).max().unwrap_or(0);
            let status = RegionStatus {
                name: view.regions.get(*region).map(|region| region.name.clone()).unwrap_or_default(),
                lag_ms,
                backlog_keys: namespaces.iter().map(|namespace| namespace.backlog_keys).sum(),
                backlog_bytes: sender.lanes.values().map(|lane| lane.backlog.bytes()).sum(),
                backlog_limit_bytes: self.backlog_max,
                full_in_seconds: full_in.filter(|_| lag_ms > GROWTH_LAG_MS),
                imported_entries: self.importer.imported(*region),
                unheard_ms: Some(u64::try_from(now.since(heard_at).as_millis()).unwrap_or(u64::MAX)),
                is_outdated: is_outdated && now.since(heard_at) < OUTDATED_FOR,
                namespaces,
                unlinked: unlinked.map(|known| known.namespace.name.clone()).collect(),
                ..sender.status(now)
            };
            RegionStatus::merge(&mut all, &[status]);
        }
        all
    }

    /// The status of a namespace in both directions.
    fn lane_status(&self, lane: &Lane, view: &View, now: Mono, wall: Wall) -> LinkedNamespaceStatus {
        let mut status = lane.status(view, now, wall);
        status.refusing = self.importer.refusing(lane.region, lane.namespace, now);
        // A flush keeps no invalidation out.
        let may_lack_values = lane.mode == SendMode::Values || !status.refusing.is_empty();
        status.retirement = self.retiring.status(view, lane.namespace, now).filter(|_| may_lack_values);
        if !status.refusing.is_empty() || status.retirement.as_ref().is_some_and(|it| it.is_late) {
            status.state = status.state.max(LinkState::Refused);
        } else if status.retirement.is_some() || self.fetch.is_open() {
            status.state = status.state.max(LinkState::Resyncing);
        }
        status
    }
}
