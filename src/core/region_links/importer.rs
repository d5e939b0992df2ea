//! Imports the batches of other regions: sends each item to its owners, counts their votes, and answers with verdicts.
//!
//! Any shard imports any key. An entry keeps its version, and gets neither a fallback nor a hint: the sender repeats an
//! unconfirmed item.
//!
//! Invariants:
//! - No imported version is ahead of this shard's clock.
//! - A tombstone or an invalidation is confirmed only if all owners have it. One that lacked it could export the old
//!   value later.
//! - A lone write needs two owners, because one of them may be the node that has sent it.
//! - The verdict names a cause if the owners reject an entry, or confirm a live value that none of them stores.

use super::flushes::Gate;
use super::late_values::LateValues;
use super::{Host, owners};
use crate::id::{KeyHash, NamespaceId, NodeId};
use crate::limits::{CLOCK_FENCE, CLOCK_OFFSET_MAX, KEY_BYTES_MAX, MESSAGE_AGE_MAX, VALUE_BYTES_MAX, WRITE_TIMEOUT};
use crate::origin::PeerShard;
use crate::region::{Recent, RefusalCause, RegionCommand, RegionId};
use crate::time::{Mono, Wall};
use crate::value::{Body, Entry};
use crate::wire::frame::Decoder;
use crate::wire::peer::{KeyRef, PeerMessage, Refusal, Replicated, ReplicationKind};
use crate::wire::region::{BatchItem, ImportForm, RegionFrame, Verdict};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The ids of imports have these bits. The next ones number the batch, and the last `ITEM_BITS` its item.
const IMPORT_IDS: u64 = 0b11 << 62;
const ITEM_BITS: u32 = 16;
/// Open imports take at most 1/`MEMORY_SHARE` of the memory. One batch is allowed whatever its size.
const MEMORY_SHARE: u64 = 16;
/// The memory of an item beside its key.
const TALLY_BYTES: u64 = 128;
/// The route of a pull ends this long after its last use.
const ROUTE_LEASE: Duration = Duration::from_secs(15);
const ROUTES_MAX: usize = 1_024;

/// Whether `id` belongs to an import.
pub(crate) fn is_import(id: u64) -> bool {
    id & IMPORT_IDS == IMPORT_IDS
}

/// A batch, and where its verdicts go.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) region: RegionId,
    pub(super) link: u64,
    pub(super) id: u64,
    pub(super) namespace: NamespaceId,
    pub(super) echo: Wall,
    pub(super) gate: Gate,
    /// The gate will not open soon, so it refuses the entries that it stops.
    pub(super) is_gate_stuck: bool,
}

/// The votes for one item.
#[derive(Debug)]
struct Tally {
    key: Box<[u8]>,
    is_offer: bool,
    is_removal: bool,
    /// The owners that have not answered.
    waiting: Vec<NodeId>,
    /// The votes that are still missing.
    needed: usize,
    is_held: bool,
    is_wanted: bool,
    is_changed: bool,
    /// Why an owner has rejected the item, and why one has voted without storing it.
    rejected: Option<RefusalCause>,
    dropped: Option<RefusalCause>,
}

impl Tally {
    fn count(&mut self, outcome: &Replicated) {
        match outcome {
            Replicated::Applied => (self.is_held, self.is_changed) = (true, true),
            Replicated::Superseded { .. } => self.is_held = true,
            // An entry that is too large for a shard counts as evicted there.
            Replicated::Refused(Refusal::TooLarge) => self.dropped = Some(RefusalCause::TooLarge),
            Replicated::Refused(Refusal::BelowWatermark) => self.dropped = Some(RefusalCause::Watermark),
            Replicated::Refused(Refusal::NotEvictable) => self.dropped = Some(RefusalCause::NoEviction),
            Replicated::Refused(Refusal::Outlived) if self.is_offer => {}
            Replicated::Refused(Refusal::OutOfMemory) => return self.rejected = Some(RefusalCause::Memory),
            Replicated::Refused(Refusal::NoDisk | Refusal::NotStored) => {
                return self.rejected = Some(RefusalCause::Disk);
            }
            Replicated::Refused(refusal) => return self.is_wanted |= self.is_offer && *refusal == Refusal::NoBase,
        }
        self.needed = self.needed.saturating_sub(1);
    }

    /// Whether no further answer can change the verdict.
    fn is_decided(&self) -> bool {
        self.waiting.is_empty() || self.needed == 0 && self.is_held
    }

    fn verdict(&self) -> (Verdict, Option<RefusalCause>) {
        match self.needed {
            // One owner that keeps the old value is enough to serve it.
            0 if self.dropped == Some(RefusalCause::NoEviction) => (Verdict::Confirmed, self.dropped),
            0 if self.is_held => (Verdict::Confirmed, None),
            0 => (Verdict::Forgotten, self.dropped),
            _ if self.is_wanted => (Verdict::Wanted, None),
            _ => (Verdict::Later, self.rejected),
        }
    }
}

#[derive(Debug)]
struct Import {
    arrival: Arrival,
    /// `None`: the item is decided.
    tallies: Vec<Option<Tally>>,
    verdicts: Vec<u8>,
    causes: Vec<Option<RefusalCause>>,
    open: usize,
    bytes: u64,
    due: Mono,
}

impl Import {
    /// Gives an item its verdict. Returns whether it has changed the key.
    fn decide(&mut self, host: &mut dyn Host, number: usize) -> bool {
        let Some(tally) = self.tallies[number].take() else { return false };
        let (verdict, cause) = tally.verdict();
        (self.verdicts[number], self.causes[number], self.open) = (verdict as u8, cause, self.open - 1);
        if tally.is_changed {
            let namespace = self.arrival.namespace;
            host.command(&RegionCommand::Imported { namespace, key: &tally.key, is_removed: tally.is_removal });
        }
        tally.is_changed
    }
}

/// The way of the questions for a large collection, from its owner here to the shard that has sent it.
#[derive(Debug)]
struct Route {
    /// The link that has brought the newest entry.
    link: u64,
    /// The link of the running pull. Several owners may send the key, and only one has the pull's snapshot.
    pull_link: u64,
    namespace: NamespaceId,
    asker: Option<PeerShard>,
    until: Mono,
}

/// When a batch may begin, the batch, and its items.
type EarlyBatch = (Mono, Arrival, Box<[u8]>);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Importer {
    running: BTreeMap<u64, Import>,
    last_number: u64,
    /// For each region, the batches that wait until this clock has reached their versions. They keep their order.
    early: BTreeMap<RegionId, VecDeque<EarlyBatch>>,
    routes: BTreeMap<(KeyHash, RegionId), Route>,
    late: LateValues,
    bytes: u64,
    imported: BTreeMap<RegionId, u64>,
    refusals: BTreeMap<(RegionId, NamespaceId), Recent>,
}

fn answer(host: &mut dyn Host, arrival: &Arrival, verdicts: &[u8], causes: &[u8]) {
    let frame = RegionFrame::Verdicts { id: arrival.id, wall: host.wall(), verdicts, causes }.encode();
    host.command(&RegionCommand::Answer { link: arrival.link, frame: &frame });
}

/// The message in a nested frame.
pub(super) fn nested(frame: &[u8]) -> Option<PeerMessage<'_>> {
    let (frame_type, id, mut decoder) = Decoder::start(frame).ok()?;
    PeerMessage::decode(frame_type, id, &mut decoder).ok()?
}

impl Importer {
    /// `process` makes the ids differ from those of an earlier process.
    pub(super) fn new(process: u64) -> Self {
        Self { last_number: process >> 24, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.late.bytes() + (self.routes.len() * 2 * size_of::<Route>()) as u64
    }

    /// The number of keys that imports from a region have changed.
    pub(super) fn imported(&self, region: RegionId) -> u64 {
        self.imported.get(&region).copied().unwrap_or(0)
    }

    /// Why this shard has recently refused entries of a region.
    pub(super) fn refusing(&self, region: RegionId, namespace: NamespaceId, now: Mono) -> BTreeSet<RefusalCause> {
        self.refusals.get(&(region, namespace)).into_iter().flat_map(|recent| recent.causes(now)).collect()
    }

    pub(super) fn next_due(&self) -> Option<Mono> {
        let early = self.early.values().filter_map(|queue| queue.front()).map(|(due, ..)| *due);
        early.chain(self.running.values().next().map(|import| import.due)).min()
    }

    /// Refuses all items of a batch for now.
    pub(super) fn defer(host: &mut dyn Host, arrival: &Arrival) {
        answer(host, arrival, &[], &[]);
    }

    /// Begins to import a batch of a linked namespace.
    pub(super) fn on_batch(&mut self, host: &mut dyn Host, arrival: Arrival, items: &[u8]) {
        let wall = host.wall();
        let stamped = BatchItem::each(items).map(|item| item.entry.version.hlc.wall());
        let ahead =
            stamped.filter(|at| *at <= wall + CLOCK_OFFSET_MAX).max().map_or(0, |at| at.0.saturating_sub(wall.0));
        if ahead == 0 && self.early.get(&arrival.region).is_none_or(VecDeque::is_empty) {
            return self.begin(host, arrival, items);
        }
        if !self.reserve(host, items.len() as u64) {
            return Self::defer(host, &arrival);
        }
        let due = host.now() + Duration::from_millis(ahead + 1);
        self.early.entry(arrival.region).or_default().push_back((due, arrival, items.into()));
    }

    fn reserve(&mut self, host: &mut dyn Host, bytes: u64) -> bool {
        let is_allowed = self.bytes == 0 || self.bytes + bytes <= host.config().memory / MEMORY_SHARE;
        let fits = is_allowed && host.make_room(bytes);
        self.bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Late values have a share of the memory of their own, so that they leave room for their offers.
    fn keep_late_values(&mut self, host: &mut dyn Host, arrival: &Arrival, items: &[BatchItem<'_>]) {
        for item in items.iter().filter(|item| LateValues::is_worth_keeping(item)) {
            let (kept, bytes) = (self.late.bytes(), item.entry.body.len() as u64);
            if (kept == 0 || kept + bytes <= host.config().memory / MEMORY_SHARE) && host.make_room(bytes) {
                self.late.keep(host.now(), (arrival.link, arrival.namespace), item);
            }
        }
    }

    fn begin(&mut self, host: &mut dyn Host, arrival: Arrival, items: &[u8]) {
        let (wall, view) = (host.wall(), Arc::clone(host.view()));
        let items: Vec<_> = BatchItem::each(items).take(1 << ITEM_BITS).collect();
        if arrival.echo + MESSAGE_AGE_MAX < wall {
            self.keep_late_values(host, &arrival, &items);
        }
        let bytes = items.iter().map(|item| TALLY_BYTES + item.key.len() as u64).sum();
        let rules =
            host.rules(arrival.namespace).filter(|_| arrival.echo + MESSAGE_AGE_MAX >= wall && view.ring.is_some());
        let Some(rules) = rules.filter(|_| self.reserve(host, bytes)) else { return Self::defer(host, &arrival) };
        self.last_number += 1;
        let (header, first_id) = (host.header(), IMPORT_IDS | self.last_number << ITEM_BITS);
        let mut causes = Vec::with_capacity(items.len());
        let mut tallies = Vec::with_capacity(items.len());
        for (id, item @ BatchItem { form, key, entry, is_lone }) in (first_id..).zip(items) {
            let late = self.late.take((arrival.link, arrival.namespace), &item);
            let (form, entry) =
                (if late.is_some() { ImportForm::Entry } else { form }, entry.with_value(late.as_deref()));
            let key = KeyRef { namespace: arrival.namespace, hash: host.hash(arrival.namespace, key), key };
            let partition = key.hash.partition(host.config().partitions);
            let unmarked = host.without_retired_marks(key.namespace, entry.value());
            let entry = entry.with_value(unmarked.as_deref());
            let obstacle = obstacle(&arrival, wall, form, key.key, &entry);
            causes.push(obstacle.filter(|cause| *cause != RefusalCause::Flush || arrival.is_gate_stuck));
            let mut waiting = Vec::new();
            let live = owners::all(&view, partition, rules.n).filter(|member| owners::is_up(&view, *member));
            for member in live.filter(|_| obstacle.is_none()) {
                let pulls = form == ImportForm::Entry && waiting.is_empty() && entry.is_large();
                let form = if pulls && self.open_route(host.now(), key.hash, &arrival) {
                    ImportForm::PullingEntry
                } else {
                    form
                };
                let (to, kind) = (
                    owners::shard_of(&view, member, partition),
                    ReplicationKind::Import { region: arrival.region, form, is_lone },
                );
                host.send(to, &PeerMessage::Replicate { id, header, key, entry, fallback_for: None, kind });
                waiting.push(to.node);
            }
            let (all, copies) =
                (owners::all(&view, partition, rules.n).count(), view.owners(partition, rules.n).0.len());
            // In a transition this leaves W votes in each layout.
            let votes = usize::from(rules.w).max(if is_lone { 2 } else { 1 });
            let spare = if needs_all_owners(form, &entry) { 0 } else { copies.saturating_sub(votes) };
            tallies.push((!waiting.is_empty()).then(|| Tally {
                key: key.key.into(),
                is_offer: form == ImportForm::Offer,
                is_removal: form == ImportForm::Invalidation || !entry.is_live(wall),
                waiting,
                needed: all - spare,
                is_held: false,
                is_wanted: false,
                is_changed: false,
                rejected: None,
                dropped: None,
            }));
        }
        let (open, verdicts) = (tallies.iter().flatten().count(), vec![Verdict::Later as u8; tallies.len()]);
        let import = Import { arrival, tallies, verdicts, causes, open, bytes, due: host.now() + WRITE_TIMEOUT };
        self.running.insert(first_id, import);
        self.finish_if_decided(host, first_id);
    }

    /// An owner has answered.
    pub(super) fn on_vote(&mut self, host: &mut dyn Host, from: NodeId, id: u64, outcome: &Replicated) {
        let first_id = id >> ITEM_BITS << ITEM_BITS;
        let number = usize::try_from(id - first_id).expect("ITEM_BITS fit");
        let Some(import) = self.running.get_mut(&first_id) else { return };
        let Some(Some(tally)) = import.tallies.get_mut(number) else { return };
        let Some(at) = tally.waiting.iter().position(|node| *node == from) else { return };
        tally.waiting.swap_remove(at);
        tally.count(outcome);
        if tally.is_decided() {
            *self.imported.entry(import.arrival.region).or_default() += u64::from(import.decide(host, number));
            self.finish_if_decided(host, first_id);
        }
    }

    fn finish_if_decided(&mut self, host: &mut dyn Host, first_id: u64) {
        if self.running.get(&first_id).is_some_and(|import| import.open == 0) {
            let import = self.running.remove(&first_id).expect("it was just found");
            self.bytes -= import.bytes;
            let (Arrival { region, namespace, .. }, mut causes) = (import.arrival, Vec::new());
            for (number, cause) in import.causes.iter().enumerate().filter(|(_, cause)| cause.is_some()) {
                causes.resize(number, 0);
                causes.push(RefusalCause::code(*cause));
                let recent = self.refusals.entry((region, namespace)).or_default();
                cause.iter().for_each(|cause| recent.note(*cause, host.now()));
            }
            answer(host, &import.arrival, &import.verdicts, &causes);
        }
    }

    /// Begins the early batches that are due, and ends the imports that have waited for too long.
    pub(super) fn run(&mut self, host: &mut dyn Host) {
        let now = host.now();
        while let Some((&first_id, import)) = self.running.iter_mut().next().filter(|(_, import)| import.due <= now) {
            let changed = (0..import.tallies.len()).filter(|number| import.decide(host, *number)).count();
            *self.imported.entry(import.arrival.region).or_default() += changed as u64;
            self.finish_if_decided(host, first_id);
        }
        let is_due = |queue: &&mut VecDeque<EarlyBatch>| queue.front().is_some_and(|(due, ..)| *due <= now);
        while let Some((_, arrival, items)) = self.early.values_mut().find(is_due).and_then(VecDeque::pop_front) {
            self.bytes -= items.len() as u64;
            self.begin(host, arrival, &items);
        }
    }

    /// Drops the routes that are no longer used, old refusals, and old late values.
    pub(super) fn expire(&mut self, now: Mono) {
        self.late.expire(now);
        self.refusals.retain(|_, recent| recent.causes(now).next().is_some());
        self.routes.retain(|_, route| route.until > now);
    }

    /// Returns `false` if there are too many routes, or one to another region is in use for this key.
    fn open_route(&mut self, now: Mono, hash: KeyHash, arrival: &Arrival) -> bool {
        let other = self.route_of(hash).filter(|(region, _)| *region != arrival.region);
        if let Some((region, route)) = other {
            if route.asker.is_some() {
                return false;
            }
            self.routes.remove(&(hash, region));
        }
        if self.routes.len() >= ROUTES_MAX {
            // Most entries bring their deltas, and need no pull.
            self.routes.retain(|_, route| route.asker.is_some() || route.until > now + (ROUTE_LEASE - WRITE_TIMEOUT));
        }
        let fits = self.routes.len() < ROUTES_MAX;
        if fits {
            let Arrival { link, namespace, .. } = *arrival;
            let fresh = Route { link, pull_link: link, namespace, asker: None, until: now + ROUTE_LEASE };
            let route = self.routes.entry((hash, arrival.region)).or_insert(fresh);
            route.link = arrival.link;
            route.until = if route.asker.is_none() { now + ROUTE_LEASE } else { route.until };
        }
        fits
    }

    fn route_of(&mut self, hash: KeyHash) -> Option<(RegionId, &mut Route)> {
        let mut routes = self.routes.range_mut((hash, RegionId(0))..=(hash, RegionId(u32::MAX)));
        routes.next().map(|((_, region), route)| (*region, route))
    }

    /// Passes an owner's question on to the other region.
    pub(super) fn on_pull(&mut self, host: &mut dyn Host, from: PeerShard, frame: &[u8]) {
        let Some(PeerMessage::Pull { key, round, question, .. }) = nested(frame) else { return };
        let Some((_, route)) = self.route_of(key.hash) else { return };
        (route.asker, route.until) = ((!question.is_empty()).then_some(from), host.now() + ROUTE_LEASE);
        if round == 0 && !question.is_empty() {
            route.pull_link = route.link;
        }
        host.command(&RegionCommand::Answer { link: route.pull_link, frame: &RegionFrame::Pull(frame).encode() });
        if question.is_empty() {
            host.command(&RegionCommand::Imported { namespace: key.namespace, key: key.key, is_removed: false });
        }
    }

    /// Passes the answer of another region on to the owner that has asked.
    pub(super) fn on_pulled(&mut self, host: &mut dyn Host, region: RegionId, frame: &[u8]) {
        let Some(PeerMessage::Pulled { id, hash, round, found, answer, hlc: _ }) = nested(frame) else { return };
        // A snapshot is newer than the entry that has started the pull. It may be ahead as far as a node's clock may.
        let is_early = found.version().is_some_and(|version| version.hlc.wall() > host.wall() + CLOCK_FENCE);
        let route = self.routes.get(&(hash, region)).filter(|_| !is_early);
        let Some(&Route { namespace, asker: Some(asker), .. }) = route else { return };
        let unmarked = host.without_retired_marks(namespace, found.value());
        let (found, hlc) = (found.with_value(unmarked.as_deref()), host.header().hlc);
        host.send(asker, &PeerMessage::Pulled { id, hlc, hash, round, found, answer });
    }
}

/// Why an item is not passed on to its owners now.
fn obstacle(arrival: &Arrival, wall: Wall, form: ImportForm, key: &[u8], entry: &Entry<'_>) -> Option<RefusalCause> {
    if key.len() > KEY_BYTES_MAX || entry.body.len() > VALUE_BYTES_MAX as usize {
        Some(RefusalCause::Unsupported)
    } else if entry.version.hlc.wall() > wall {
        Some(RefusalCause::Clock)
    } else {
        // An invalidation below a flush timestamp has nothing left to drop.
        (form != ImportForm::Invalidation && arrival.gate.stops(entry)).then_some(RefusalCause::Flush)
    }
}

/// Whether an owner without this item could bring back an older value.
fn needs_all_owners(form: ImportForm, entry: &Entry<'_>) -> bool {
    form == ImportForm::Invalidation || entry.body == Body::Tombstone || entry.outlasts_its_end()
}
