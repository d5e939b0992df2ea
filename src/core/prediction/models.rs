//! The sample of a shard's keys, and the replay of their reads and writes on the four models.
//!
//! A key is sampled if the low 32 bits of its hash are below a threshold. The sample has a fixed number of places. When
//! they are taken, the threshold falls, and the models shrink in proportion (Waldspurger et al., FAST 2015).
//!
//! Most applications write a key after a miss. The shard sees these *fills* only for its real misses. So a model that
//! misses a real hit adds the key itself, and a model that hits ignores the real fill. Namespaces whose clients do not
//! fill are recognized, and replayed as they are.
//!
//! With an SSD tier, a real hit that the model of the real size misses came from the disk. It is no hit from memory.
//!
//! Replicas evict different keys, so a quorum has more hits than one replica. The models show one replica. The hits
//! that only other owners had are scaled to the other sizes by a rule of thumb (`quorum_gains`).

#![expect(clippy::cast_possible_truncation, reason = "estimates are floats, and become sizes")]

use super::policy::{Item, KeyNumber, Policy, low_bits, spread};
use super::{Correction, REAL_SIZE, ReadKind, SIZES};
use crate::id::NamespaceSlot;
use crate::time::Wall;
use hashbrown::HashTable;
use std::collections::BTreeMap;

/// The models take about 1/`MEMORY_SHARE` of the shard's limit, up to `KEYS_MAX` keys. A small shard gives them up to
/// twice that, to reach `KEYS_ENOUGH`.
const MEMORY_SHARE: u64 = 64;
const KEYS_ENOUGH: usize = 12 << 10;
const KEYS_MAX: usize = 28 << 10;
/// Models need this many places, which takes a limit of about 1.3 MiB.
const KEYS_MIN: usize = 512;
/// The sampling rate is at most `RATE_MAX`, and covers at most `SAMPLED_BYTES_MAX` of the real memory. That bounds the
/// cost for small data sets, which never fill the sample.
const RATE_MAX: f64 = 0.25;
const SAMPLED_BYTES_MAX: f64 = (16 << 20) as f64;
/// The threshold falls by 1/`THRESHOLD_STEP` at a time.
const THRESHOLD_STEP: u32 = 16;
/// The threshold doubles after the sample has used under 1/`SPARSE_SHARE` of its places for `SPARSE_SECONDS`.
const SPARSE_SHARE: usize = 8;
const SPARSE_SECONDS: u32 = 600;
/// A full model of the real size needs this many keys. With fewer, chance moves the prediction by many points.
const RELIABLE_KEYS: u64 = 200;
/// Places that one call of `maintain` checks for expired keys.
const SWEPT_KEYS: usize = 512;
/// The evidence of fills is halved at this many misses, so that it follows the application.
const EVIDENCE_MAX: u32 = 256;
/// A quorum read repeats a vote on its key within `REPEAT_TICKS` ticks of `TICK_MS`.
const TICK_MS: u64 = 128;
const REPEAT_TICKS: u8 = 2;
/// Recent counts keep this share at each `maintain`, so they halve in about 7 minutes.
const DECAY: f64 = 1.0 - 1.0 / 6_000.0;
const NEVER: u32 = u32::MAX;

/// A live value in the memtable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub(crate) slot: NamespaceSlot,
    /// The size of its record.
    pub(crate) bytes: u32,
    pub(crate) written_at: Wall,
    pub(crate) expires_at: Option<Wall>,
    pub(crate) is_counter: bool,
    /// The shard has an SSD tier, and the value is large enough for it.
    pub(crate) suits_tier: bool,
}

/// The capacity of a whole shard with one of `SIZES`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    /// Bytes of records.
    pub(crate) bytes: f64,
    pub(crate) ghosts: f64,
}

/// Whether the last read of a key was a real miss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missed {
    No,
    /// A client missed the key, although some model had it. A write that follows is evidence of fills.
    ByClient,
    Otherwise,
}

/// A key that at least one model holds.
#[derive(Clone, Copy, Debug)]
struct SampledKey {
    hash: u64,
    bytes: u32,
    ttl_seconds: u32,
    slot: NamespaceSlot,
    is_counter: bool,
    missed: Missed,
    /// The tick and the result of the last vote, until a quorum read follows.
    vote: Option<(u8, bool)>,
}

impl SampledKey {
    /// Remembers a vote. If this read repeats one, returns whether that was a hit.
    fn note_vote(&mut self, now: Wall, kind: ReadKind, is_hit: bool) -> Option<bool> {
        let tick = (now.0 / TICK_MS) as u8;
        if kind == ReadKind::Vote {
            self.vote = Some((tick, is_hit));
        }
        let (at, was_hit) = self.vote.take_if(|_| kind == ReadKind::QuorumGet)?;
        (tick.wrapping_sub(at) <= REPEAT_TICKS).then_some(was_hit)
    }
}

/// The results of one namespace, and the evidence that its clients fill.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    gets: Correction,
    misses: u32,
    fills: u32,
    /// The models may hold keys of the namespace.
    has_keys: bool,
}

impl Tally {
    /// Whether a write follows three of four misses. Without evidence it does.
    fn is_filled_by_clients(&self) -> bool {
        (self.fills + 8) * 4 >= self.misses * 3
    }
}

/// The sample and its four models.
pub(crate) struct Models {
    threshold: u32,
    threshold_max: u32,
    keys: Vec<Option<SampledKey>>,
    free: Vec<KeyNumber>,
    index: HashTable<KeyNumber>,
    policies: [Policy; SIZES.len()],
    rooms: Option<[Room; SIZES.len()]>,
    /// The evictions of a whole shard of each size, estimated.
    evictions: [f64; SIZES.len()],
    recent_evictions: [f64; SIZES.len()],
    recent_hits: [f64; SIZES.len()],
    all_reads: Correction,
    tallies: BTreeMap<NamespaceSlot, Tally>,
    /// In seconds since 1970, like all times here.
    now: u32,
    /// When the sample was last not sparse.
    dense_at: u32,
    swept: usize,
}

fn seconds(wall: Wall) -> u32 {
    u32::try_from(wall.0 / 1_000).unwrap_or(NEVER)
}

/// The places for ghosts in the model of `size`.
fn ghost_places(keys: usize, size: f64) -> usize {
    (keys as f64 * size / 2.0) as usize
}

/// The memory of a sample with this many places. The index is kept half empty, so that removals never make it grow.
fn bytes_of(keys: usize) -> usize {
    let index = (keys * 16 / 7).next_power_of_two() * (size_of::<KeyNumber>() + 1);
    let policies: usize = SIZES.iter().map(|size| Policy::bytes_for(keys, ghost_places(keys, *size))).sum();
    keys * (size_of::<Option<SampledKey>>() + size_of::<KeyNumber>()) + index + policies
}

/// The places of the sample in a shard with this limit.
fn places(limit: u64) -> usize {
    let fitting = limit / MEMORY_SHARE / (bytes_of(KEYS_MAX) / KEYS_MAX) as u64;
    let fitting = usize::try_from(fitting).unwrap_or(usize::MAX).min(KEYS_MAX);
    fitting.max(KEYS_ENOUGH.min(2 * fitting))
}

impl Models {
    /// The memory of the models in a shard with this limit; `None` if the shard is too small for them.
    pub(crate) fn bytes_for(limit: u64) -> Option<u64> {
        Some(places(limit)).filter(|keys| *keys >= KEYS_MIN).map(|keys| bytes_of(keys) as u64)
    }

    /// Empty models for a shard with this limit. They evict nothing before the first `maintain`.
    pub(crate) fn new(limit: u64) -> Self {
        let keys = places(limit);
        let threshold = (RATE_MAX.min(SAMPLED_BYTES_MAX / limit as f64) * f64::from(u32::MAX)) as u32;
        Self {
            threshold,
            threshold_max: threshold,
            keys: vec![None; keys],
            free: (0..KeyNumber::try_from(keys).expect("at most KEYS_MAX")).rev().collect(),
            index: HashTable::with_capacity(2 * keys),
            policies: SIZES.map(|size| Policy::new(keys, ghost_places(keys, size))),
            rooms: None,
            evictions: [0.0; SIZES.len()],
            recent_evictions: [0.0; SIZES.len()],
            recent_hits: [0.0; SIZES.len()],
            all_reads: Correction::default(),
            tallies: BTreeMap::new(),
            now: 0,
            dense_at: 0,
            swept: 0,
        }
    }

    /// Whether the key of this hash is sampled under `threshold`. Under 0 no key is.
    #[inline]
    pub(crate) fn samples(threshold: u32, hash: u64) -> bool {
        low_bits(hash) < threshold
    }

    pub(crate) fn threshold(&self) -> u32 {
        self.threshold
    }

    /// The share of all keys that is sampled.
    pub(crate) fn rate(&self) -> f64 {
        f64::from(self.threshold) / f64::from(u32::MAX)
    }

    /// See `ShardPrediction::is_reliable`.
    pub(crate) fn is_reliable(&self) -> bool {
        self.policies[REAL_SIZE].keys_when_full().is_none_or(|keys| keys >= RELIABLE_KEYS)
    }

    pub(crate) fn evictions(&self) -> [f64; SIZES.len()] {
        self.evictions
    }

    pub(crate) fn all_reads(&self) -> Correction {
        self.all_reads
    }

    pub(crate) fn gets(&self) -> impl Iterator<Item = (NamespaceSlot, Correction)> {
        self.tallies.iter().map(|(slot, tally)| (*slot, tally.gets))
    }

    #[inline]
    fn find(&self, hash: u64) -> Option<KeyNumber> {
        let is_match = |number: &KeyNumber| self.keys[usize::from(*number)].is_some_and(|key| key.hash == hash);
        self.index.find(spread(hash), is_match).copied()
    }

    fn key(&mut self, number: KeyNumber) -> &mut SampledKey {
        self.keys[usize::from(number)].as_mut().expect("the number is in use")
    }

    /// Whether a hit on this key would change no model.
    pub(crate) fn is_popular(&self, hash: u64) -> bool {
        self.find(hash).is_some_and(|number| self.policies.iter().all(|policy| policy.is_popular(number, self.now)))
    }

    /// Whether some model holds the key.
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.find(hash).is_some()
    }

    /// Takes a real hit off the hits at all sizes, if the model of the real size misses it. Call it before `read`.
    pub(crate) fn discount_tier_hit(&mut self, hash: u64, slot: NamespaceSlot, kind: ReadKind) {
        let is_warm = self.find(hash).is_some_and(|number| self.policies[REAL_SIZE].is_live(number, self.now));
        if !is_warm && kind != ReadKind::Internal {
            let (correction, weight) = (Correction { hits: [-1.0; SIZES.len()], reads: 0.0 }, 1.0 / self.rate());
            self.all_reads.add(&correction, weight);
            let tally = self.tallies.entry(slot).or_default();
            tally.gets.add(&correction, if kind == ReadKind::Query { 0.0 } else { weight });
        }
    }

    /// Replays a read. `is_hit` is its real result. `promotes`: a tier brings the value of a hit into memory.
    pub(crate) fn read(&mut self, wall: Wall, hash: u64, kind: ReadKind, is_hit: bool, promotes: bool) {
        self.now = seconds(wall);
        let Some(number) = self.find(hash) else { return };
        let (now, weight) = (self.now, 1.0 / self.rate());
        let hits: [bool; SIZES.len()] = std::array::from_fn(|at| self.policies[at].is_live(number, now));
        self.policies.iter_mut().for_each(|policy| policy.touch(number));
        let key = self.key(number);
        let repeated = key.note_vote(wall, kind, is_hit);
        let correction = match repeated {
            // The models have counted the vote. The real result replaces the vote's.
            Some(was_hit) => Correction { hits: [-f64::from(was_hit); SIZES.len()], reads: -1.0 },
            None => Correction { hits: hits.map(|hit| f64::from(hit) - f64::from(hits[REAL_SIZE])), reads: 0.0 },
        };
        let is_evidence = !is_hit && kind != ReadKind::Internal && repeated.is_none() && hits.contains(&true);
        let was_no_miss = is_hit && repeated.is_some() && key.missed == Missed::ByClient;
        key.missed = match (is_hit, is_evidence) {
            (true, _) => Missed::No,
            (false, true) => Missed::ByClient,
            // The read before a conditional fill keeps the evidence.
            (false, false) if key.missed == Missed::ByClient => Missed::ByClient,
            (false, false) => Missed::Otherwise,
        };
        let SampledKey { slot, ttl_seconds, .. } = *key;
        let tally = self.tallies.entry(slot).or_default();
        tally.misses = (tally.misses + u32::from(is_evidence)).saturating_sub(u32::from(was_no_miss));
        if tally.misses == EVIDENCE_MAX {
            (tally.misses, tally.fills) = (tally.misses / 2, tally.fills / 2);
        }
        if kind != ReadKind::Internal {
            self.recent_hits.iter_mut().zip(hits).for_each(|(sum, hit)| *sum += weight * f64::from(hit));
            self.all_reads.add(&correction, weight);
            tally.gets.add(&correction, if kind == ReadKind::Query { 0.0 } else { weight });
        }
        if is_hit && hits.contains(&false) && (promotes || tally.is_filled_by_clients()) {
            self.store(number, now.saturating_add(ttl_seconds), true);
        }
    }

    /// Counts a hit that only another owner had. Call it before `read`.
    pub(crate) fn count_remote_hit(&mut self, hash: u64) {
        let Some(number) = self.find(hash) else { return };
        let correction = Correction { hits: self.quorum_gains().map(|gain| gain - 1.0), reads: 0.0 };
        let (slot, weight) = (self.key(number).slot, 1.0 / self.rate());
        self.all_reads.add(&correction, weight);
        self.tallies.entry(slot).or_default().gets.add(&correction, weight);
    }

    /// The hits that only other owners would have at each size, for one such hit at the real size. Replicas differ
    /// only if they both hold and evict keys, so the estimate is the geometric mean of hits and evictions.
    fn quorum_gains(&self) -> [f64; SIZES.len()] {
        let product = |at: usize| self.recent_hits[at] * self.recent_evictions[at];
        let real = product(REAL_SIZE);
        std::array::from_fn(|at| if real > 0.0 { (product(at) / real).sqrt().min(2.0) } else { 1.0 })
    }

    /// Replays a real hit on a key that no model holds.
    pub(crate) fn read_unknown(&mut self, now: Wall, hash: u64, value: &Observed, promotes: bool) {
        if promotes || self.tallies.get(&value.slot).is_none_or(Tally::is_filled_by_clients) {
            self.write(now, hash, value);
        }
    }

    /// Replays a write.
    pub(crate) fn write(&mut self, now: Wall, hash: u64, value: &Observed) {
        self.now = seconds(now);
        let Observed { slot, bytes, written_at, expires_at, is_counter, .. } = *value;
        let ttl_seconds = expires_at.map_or(NEVER, |at| seconds(at).saturating_sub(seconds(written_at)));
        let written = SampledKey { hash, bytes, ttl_seconds, slot, is_counter, missed: Missed::No, vote: None };
        let Some(number) = self.find(hash).or_else(|| self.insert(written)) else { return };
        let old = *self.key(number);
        // Read repair writes between a vote and the end of the read that repeats it.
        *self.key(number) = SampledKey { vote: old.vote, ..written };
        self.policies.iter_mut().for_each(|policy| policy.resize(Item { number, hash, bytes: old.bytes }, bytes));
        let tally = self.tallies.entry(slot).or_default();
        tally.has_keys = true;
        tally.fills += u32::from(old.missed == Missed::ByClient);
        let is_fill = old.missed != Missed::No && tally.is_filled_by_clients();
        self.store(number, expires_at.map_or(NEVER, seconds), is_fill);
    }

    /// Writes a key into the models, and evicts. A fill skips the models that hit.
    fn store(&mut self, number: KeyNumber, expires_at: u32, is_fill: bool) {
        let SampledKey { hash, bytes, is_counter, .. } = *self.key(number);
        for policy in self.policies.iter_mut().filter(|policy| !is_fill || !policy.is_live(number, self.now)) {
            policy.write(Item { number, hash, bytes }, expires_at, is_counter);
        }
        self.evict();
    }

    fn evict(&mut self) {
        for at in 0..SIZES.len() {
            while let Some(number) = self.policies[at].evict(self.now, |number| item(&self.keys, number)) {
                self.evictions[at] += 1.0 / self.rate();
                self.recent_evictions[at] += 1.0 / self.rate();
                self.release_if_unused(number);
            }
        }
    }

    /// Gives a key a place. `None`: the threshold had to fall, and no longer admits the key or freed no place.
    fn insert(&mut self, key: SampledKey) -> Option<KeyNumber> {
        if self.free.is_empty() {
            let threshold = self.threshold - self.threshold / THRESHOLD_STEP;
            self.remove_where(|hash, _| !Self::samples(threshold, hash));
            self.set_threshold(threshold);
        }
        let number = Self::samples(self.threshold, key.hash).then(|| self.free.pop())??;
        self.keys[usize::from(number)] = Some(key);
        self.index.insert_unique(spread(key.hash), number, |other| spread(item(&self.keys, *other).hash));
        Some(number)
    }

    fn release_if_unused(&mut self, number: KeyNumber) {
        if self.policies.iter().all(|policy| policy.expires_at(number).is_none())
            && let Some(key) = self.keys[usize::from(number)].take()
        {
            self.index.find_entry(spread(key.hash), |other| *other == number).expect("keys are indexed").remove();
            self.free.push(number);
        }
    }

    /// Replays a delete.
    pub(crate) fn remove(&mut self, hash: u64) {
        self.find(hash).into_iter().for_each(|number| self.remove_number(number));
    }

    fn remove_number(&mut self, number: KeyNumber) {
        let item = item(&self.keys, number);
        self.policies.iter_mut().for_each(|policy| policy.remove(item));
        self.release_if_unused(number);
    }

    fn numbers(&self) -> std::ops::Range<KeyNumber> {
        0..KeyNumber::try_from(self.keys.len()).expect("at most KEYS_MAX")
    }

    /// Removes the keys that `goes` selects by hash and namespace.
    pub(crate) fn remove_where(&mut self, goes: impl Fn(u64, NamespaceSlot) -> bool) {
        for number in self.numbers() {
            if self.keys[usize::from(number)].is_some_and(|key| goes(key.hash, key.slot)) {
                self.remove_number(number);
            }
        }
    }

    /// Removes the keys of the namespaces that `goes` selects. It is cheap unless one of them has keys.
    pub(crate) fn remove_namespaces(&mut self, goes: impl Fn(NamespaceSlot) -> bool) {
        let gone = self.tallies.iter_mut().filter(|(slot, _)| goes(**slot));
        if gone.map(|(_, tally)| u32::from(std::mem::take(&mut tally.has_keys))).sum::<u32>() > 0 {
            self.remove_where(|_, slot| goes(slot));
        }
    }

    /// Removes the keys that the model of the real size lacks. After a node has joined, the others have free memory
    /// and miss the keys that they evicted earlier. More memory would not bring those back.
    pub(crate) fn forget_evicted(&mut self) {
        for number in self.numbers() {
            if self.keys[usize::from(number)].is_some() && self.policies[REAL_SIZE].expires_at(number).is_none() {
                self.remove_number(number);
            }
        }
    }

    fn set_threshold(&mut self, threshold: u32) {
        self.threshold = threshold;
        let rate = self.rate();
        for (policy, room) in self.policies.iter_mut().zip(self.rooms.iter().flatten()) {
            policy.set_limits((room.bytes * rate) as u64, (room.ghosts * rate) as u64);
        }
    }

    /// Resizes the models, and drops some expired keys.
    pub(crate) fn maintain(&mut self, now: Wall, rooms: [Room; SIZES.len()]) {
        self.now = seconds(now);
        if self.rooms.replace(rooms).is_none() || self.index.len() >= self.keys.len() / SPARSE_SHARE {
            self.dense_at = self.now;
        }
        self.recent_hits.iter_mut().chain(&mut self.recent_evictions).for_each(|count| *count *= DECAY);
        let mut threshold = self.threshold;
        if self.now.saturating_sub(self.dense_at) >= SPARSE_SECONDS {
            (threshold, self.dense_at) = (threshold.saturating_mul(2).min(self.threshold_max), self.now);
        }
        self.set_threshold(threshold);
        self.evict();
        // A full memtable releases its expired values before it evicts.
        for number in self.numbers().skip(self.swept).take(SWEPT_KEYS) {
            for policy in &mut self.policies {
                if policy.expires_at(number).is_some_and(|at| at <= self.now) {
                    policy.remove(item(&self.keys, number));
                }
            }
            self.release_if_unused(number);
        }
        self.swept = Some(self.swept + SWEPT_KEYS).filter(|next| *next < self.keys.len()).unwrap_or(0);
    }

    /// The bytes that its index has allocated.
    #[cfg(test)]
    pub(super) fn index_bytes(&self) -> usize {
        self.index.allocation_size()
    }
}

fn item(keys: &[Option<SampledKey>], number: KeyNumber) -> Item {
    let SampledKey { hash, bytes, .. } = keys[usize::from(number)].expect("the number is in use");
    Item { number, hash, bytes }
}
