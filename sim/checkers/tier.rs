//! S31 `tier-keeps` and S32 `tier-frugal`: the guarantees of the SSD tier.
//!
//! - S31: a healthy tier with room loses no entry, also in a range transfer or a restart. Strict reads are then judged
//!   as if no namespace evicted, and no replica may hold a ghost. This applies if no tier of the run lost a record,
//!   wrapped, skipped a demotion or let a request time out (guarantees: "slow or full tier"). Without damage,
//!   the store returns each demoted value of a namespace without eviction.
//! - S32: a shard appends no more than its write budget and its write buffer allow. It does not append a loaded record
//!   again while that is in the ring's newer half. It does not load a value again that is still in memory.
//! - S14: the stubs of an earlier process count only in answer to a peer. Histories cannot show that, because they
//!   excuse a key whose owners all lost their memory (guarantees: "lost copies").

use super::{Invariant, Verdict, quorum};
use crate::record::history::History;
use crate::record::trace::Trace;
use crate::scenario::Site;
use crate::time::{MS, Time};
use meshwork_core::{
    anti_entropy::KeyVersion,
    id::KeyHash,
    stats::ShardStats,
    tier::{Source, TierCommand, TierConfig, TierEvent, TierStats, buffer_bytes, extent},
    time::Wall,
};
use std::collections::{BTreeMap, BTreeSet};

/// A day, less an allowance for the drift of clocks.
const DAY: Time = 86_000_000 * MS;

/// A `Source` that owns its key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// A record of the ring.
    Ring {
        /// Where it starts.
        position: u64,
        /// Its bytes.
        length: u32,
    },
    /// A key of the store.
    Store(Vec<u8>),
}

impl From<Source<'_>> for Address {
    fn from(source: Source<'_>) -> Self {
        match source {
            Source::Ring(place) => Self::Ring { position: place.position, length: place.length },
            Source::Store(key) => Self::Store(key.to_vec()),
        }
    }
}

/// The observed tier of one shard.
#[derive(Debug)]
struct ShardTier {
    config: TierConfig,
    memory: u64,
    opened: Time,
    /// The position of the next record.
    head: u64,
    /// The last `TierEvent::Written`.
    written: u64,
    /// Loads for clients that are under way.
    loads: BTreeMap<u64, Address>,
    /// The load that the current call ends. Its value stays cold if the shard has no room for it.
    arriving: Option<Address>,
    /// The current call loads a value that was in memory. That is no violation if the call has demoted it first.
    needless_load: Option<String>,
    /// Records that were promoted for clients since the last demotion.
    warm: BTreeSet<Address>,
    /// The position of each record that was loaded from the ring, by its digest.
    clean: BTreeMap<u128, u64>,
    stats: TierStats,
    /// The shard's evictions and dropped partitions.
    drops: u64,
    /// The current call ends a load.
    ends_load: bool,
    keys_lost: u64,
}

/// The tiers of all shards that ever ran.
#[derive(Debug, Default)]
pub struct Tiers {
    shards: BTreeMap<Site, ShardTier>,
    /// A tier has lost a record, a store has refused one, or a shard was out of memory.
    has_loss: bool,
}

fn digest(record: &[u8]) -> u128 {
    let mut hash = Trace::new(0..0);
    hash.add_bytes(record);
    hash.hash()
}

impl Tiers {
    /// A shard with this memory limit opens its tier.
    pub fn on_open(&mut self, at: Time, site: Site, config: TierConfig, memory: u64) {
        let tier = ShardTier {
            config,
            memory,
            opened: at,
            head: config.head,
            written: config.head,
            loads: BTreeMap::new(),
            arriving: None,
            needless_load: None,
            warm: BTreeSet::new(),
            clean: BTreeMap::new(),
            stats: TierStats::default(),
            drops: 0,
            ends_load: false,
            keys_lost: 0,
        };
        self.shards.insert(site, tier);
    }

    /// A fault has destroyed records.
    pub fn on_loss(&mut self) {
        self.has_loss = true;
    }

    /// A shard gives its driver a command. Describes a violation of S32.
    pub fn on_command(&mut self, at: Time, site: Site, command: &TierCommand<'_>) -> Option<String> {
        let Some(tier) = self.shards.get_mut(&site) else { return Some(format!("{site:?} has no tier, and uses one")) };
        let what = match *command {
            TierCommand::Append { position, record } => tier.on_append(at, position, record),
            TierCommand::Load { id, source, is_background: false } => {
                tier.loads.insert(id, source.into());
                if tier.warm.contains(&source.into()) {
                    tier.needless_load = Some(format!("{site:?} loads {source:?}, which is in memory"));
                }
                None
            }
            TierCommand::Load { .. } | TierCommand::Directory(_) => None,
        };
        what.map(|what| format!("{site:?} {what}"))
    }

    /// A shard is about to get an answer of its driver.
    pub fn on_event(&mut self, site: Site, event: &TierEvent<'_>) {
        let Some(tier) = self.shards.get_mut(&site) else { return };
        tier.ends_load = matches!(event, TierEvent::Loaded { .. } | TierEvent::LoadFailed { .. });
        match *event {
            TierEvent::Written { through } => tier.written = through,
            TierEvent::Loaded { id, record } => {
                let Some(address) = tier.loads.remove(&id) else { return };
                if let Address::Ring { position, .. } = address {
                    tier.clean.insert(digest(record), position);
                }
                tier.arriving = Some(address);
            }
            TierEvent::LoadFailed { id, .. } => {
                tier.loads.remove(&id);
                tier.clean.clear();
            }
            TierEvent::Writable(_) => {}
        }
    }

    /// A call has ended, and the shard has these figures. `is_from_peer`: its input was a peer's message. Describes a
    /// violation of S14.
    pub fn after(&mut self, site: Site, stats: TierStats, shard: &ShardStats, is_from_peer: bool) -> Option<String> {
        let tier = self.shards.get_mut(&site)?;
        let is_unconfirmed = stats.restored > tier.stats.restored && !is_from_peer;
        tier.warm.extend(tier.arriving.take().filter(|_| stats.promotions > tier.stats.promotions));
        if stats.demotions > tier.stats.demotions {
            tier.warm.clear();
            tier.needless_load = None;
        }
        // A peer may send a dropped entry again, which is then new to the ring.
        let drops = shard.evictions + shard.partitions_dropped;
        if drops > tier.drops {
            tier.clean.clear();
        }
        (tier.stats, tier.drops) = (stats, drops);
        self.has_loss |= shard.out_of_memory + shard.stored_failures > 0;
        is_unconfirmed
            .then(|| format!("{site:?} has restored stubs that no peer has confirmed, so deleted keys may return"))
    }

    /// Follows `after`. Describes a violation of S32.
    pub fn find_needless_load(&mut self, site: Site) -> Option<String> {
        self.shards.get_mut(&site)?.needless_load.take()
    }

    /// A call has ended with so many lost keys. Describes a violation of S31.
    pub fn find_lost_key(&mut self, site: Site, keys_lost: u64) -> Option<String> {
        let tier = self.shards.get_mut(&site)?;
        let has_lost = std::mem::replace(&mut tier.keys_lost, keys_lost) < keys_lost;
        (std::mem::take(&mut tier.ends_load) && has_lost && !self.has_loss)
            .then(|| format!("{site:?} has demoted a value that its undamaged store lacks"))
    }

    /// Whether values were demoted, and S31 applies.
    pub fn must_keep_all(&self) -> bool {
        let is_healthy = |tier: &ShardTier| {
            let TierStats { demotions_skipped, load_failures, load_timeouts, .. } = tier.stats;
            let takes_all = tier.config.value_min <= 12 && tier.head <= tier.config.capacity / 2;
            takes_all && demotions_skipped + load_failures + load_timeouts == 0
        };
        !self.has_loss
            && self.shards.values().all(is_healthy)
            && self.shards.values().any(|tier| tier.stats.demotions > 0)
    }

    /// The sums of the shards' counters, as probes. Those that are zero are left out.
    pub fn probes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let sum = |counter: fn(&TierStats) -> u64| self.shards.values().map(|tier| counter(&tier.stats)).sum();
        let sums: [(&str, u64); 5] = [
            ("a value was demoted", sum(|stats| stats.demotions)),
            ("a demotion was skipped", sum(|stats| stats.demotions_skipped)),
            ("a hit in the tier", sum(|stats| stats.hits)),
            ("a load timed out", sum(|stats| stats.load_timeouts)),
            ("a restored stub was confirmed", sum(|stats| stats.restored)),
        ];
        sums.into_iter().filter(|(_, sum)| *sum > 0)
    }
}

impl ShardTier {
    fn on_append(&mut self, at: Time, position: u64, record: &[u8]) -> Option<String> {
        if position != self.head {
            return Some(format!("appends at {position}, and its ring ends at {}", self.head));
        }
        self.head += extent(record.len());
        let per_day = u128::from(self.config.write_per_day);
        let budget = per_day + per_day * u128::from(at - self.opened) / u128::from(DAY);
        let (appended, unwritten) = (self.head - self.config.head, self.head - self.written);
        if u128::from(appended) > budget {
            return Some(format!("has appended {appended} bytes, and has a budget of {budget}"));
        }
        if unwritten > buffer_bytes(self.memory) {
            return Some(format!("has {unwritten} bytes unwritten, and a buffer of {}", buffer_bytes(self.memory)));
        }
        let earlier = self.clean.remove(&digest(record))?;
        (self.head - earlier < self.config.capacity / 2)
            .then(|| format!("appends the record at {earlier} again at {position}, although it has not changed"))
    }
}

/// Judges the strict reads of namespaces with eviction as if they had none. Call it only if `Tiers::must_keep_all`.
pub fn check_reads(history: &History) -> Verdict {
    let mut history = history.clone();
    history.header.spaces.retain(|space| space.eviction);
    history.header.spaces.iter_mut().for_each(|space| space.eviction = false);
    quorum::judge(&history, Invariant::S31, |_| Some(meshwork_core::namespace::Ack::Mem))
}

/// Describes the first ghost of one of these keys. An entry with an expiry may leave a ghost when it ends. That
/// ghost has an end too, unless a replica has adopted it in place of an entry without one.
pub fn needless_ghost(
    held: &[KeyVersion],
    keys: &BTreeSet<KeyHash>,
    had_an_end: impl Fn(&KeyVersion) -> bool,
) -> Option<String> {
    let lasts = |item: &&KeyVersion| item.ghost && item.gone_at == Wall(u64::MAX) && keys.contains(&item.hash);
    let ghost = held.iter().filter(lasts).find(|item| !had_an_end(item))?;
    Some(format!("has only a ghost of {:?}/{:?}, version {}", ghost.namespace, ghost.hash, ghost.version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{absent, found, held, history, ok, read, write};
    use meshwork_core::tier::Place;

    const SITE: Site = Site { process: 0, shard: 0 };
    const FIRST: Source<'static> = Source::Ring(Place { position: 0, length: 1_008 });

    /// A tier with a write buffer of 4 KiB.
    fn open(capacity: u64, write_per_day: u64) -> Tiers {
        let mut tiers = Tiers::default();
        tiers.on_open(0, SITE, TierConfig { capacity, head: 0, write_per_day, value_min: 8 }, 0);
        tiers
    }

    /// Appends the nth record of 1 KiB, and returns whether that is a violation.
    fn append(tiers: &mut Tiers, at: Time, nth: u64, byte: u8) -> bool {
        tiers.on_command(at, SITE, &TierCommand::Append { position: nth << 10, record: &[byte; 1_008] }).is_some()
    }

    fn load_first(tiers: &mut Tiers) -> bool {
        let found = tiers.on_command(0, SITE, &TierCommand::Load { id: 1, source: FIRST, is_background: false });
        tiers.on_event(SITE, &TierEvent::Loaded { id: 1, record: &[0; 1_008] });
        found.or(tiers.find_needless_load(SITE)).is_some()
    }

    #[test]
    fn appends_beyond_the_budget_or_the_buffer_are_refused() {
        let tiers = &mut open(1 << 20, 1_024);
        assert_eq!([append(tiers, 0, 0, 0), append(tiers, DAY, 1, 1), append(tiers, DAY, 2, 2)], [false, false, true]);
        let tiers = &mut open(1 << 20, 1 << 20);
        assert!((0..4).all(|nth| !append(tiers, 0, nth, 0)) && append(tiers, 0, 4, 0));
        tiers.on_event(SITE, &TierEvent::Written { through: 5 << 10 });
        assert!(!append(tiers, 0, 5, 0) && append(tiers, 0, 7, 0), "the second leaves a gap");
    }

    #[test]
    fn a_loaded_record_is_written_again_only_from_the_older_half() {
        for (capacity, is_refused) in [(1 << 20, true), (4 << 10, false)] {
            let tiers = &mut open(capacity, 1 << 20);
            assert!(!append(tiers, 0, 0, 0) && !load_first(tiers));
            assert_eq!(append(tiers, 0, 1, 0), is_refused);
        }
    }

    #[test]
    fn a_promoted_value_is_loaded_again_only_after_a_demotion() {
        let tiers = &mut open(1 << 20, 1 << 20);
        let end_call = |tiers: &mut Tiers, promotions, demotions| {
            let stats = TierStats { promotions, demotions, ..TierStats::default() };
            tiers.after(SITE, stats, &ShardStats::default(), false);
        };
        end_call(tiers, 0, 1);
        assert!(!load_first(tiers));
        end_call(tiers, 0, 1);
        assert!(!load_first(tiers), "the value has found no room");
        end_call(tiers, 1, 1);
        assert!(load_first(tiers));
        end_call(tiers, 1, 2);
        assert!(!load_first(tiers));
        end_call(tiers, 2, 2);
        for (demotions, is_needless) in [(2, true), (3, false)] {
            tiers.on_command(0, SITE, &TierCommand::Load { id: 2, source: FIRST, is_background: false });
            end_call(tiers, 2, demotions);
            assert_eq!(tiers.find_needless_load(SITE).is_some(), is_needless, "one call may demote and load");
        }
    }

    #[test]
    fn only_a_healthy_tier_that_was_used_must_keep_all() {
        let tiers = &mut open(1 << 20, 1 << 20);
        let used = TierStats { demotions: 1, ..TierStats::default() };
        for (stats, must) in
            [(TierStats::default(), false), (used, true), (TierStats { load_failures: 1, ..used }, false)]
        {
            tiers.after(SITE, stats, &ShardStats::default(), false);
            assert_eq!(tiers.must_keep_all(), must);
        }
    }

    #[test]
    fn only_a_damaged_store_may_lose_a_value() {
        let tiers = &mut open(1 << 20, 1 << 20);
        let fails = |tiers: &mut Tiers, keys_lost| {
            tiers.on_event(SITE, &TierEvent::LoadFailed { id: 1, is_lost: true });
            tiers.find_lost_key(SITE, keys_lost).is_some()
        };
        assert_eq!([0, 1, 1].map(|keys_lost| fails(tiers, keys_lost)), [false, true, false]);
        tiers.on_loss();
        assert!(!fails(tiers, 2));
    }

    #[test]
    fn only_a_peer_confirms_a_restored_stub() {
        let (stats, shard) = (TierStats { restored: 1, ..TierStats::default() }, ShardStats::default());
        assert!(open(1 << 20, 1 << 20).after(SITE, stats, &shard, false).is_some());
        assert_eq!(open(1 << 20, 1 << 20).after(SITE, stats, &shard, true), None);
    }

    #[test]
    fn a_miss_or_a_ghost_is_refused() {
        let check = |end| {
            let mut history = history(vec![write(1, 0, "k"), ok(1, 5, 1), read(3, 10, "k"), end]);
            history.header.spaces[0].eviction = true;
            check_reads(&history)
        };
        assert!(matches!(check(absent(3, 12)), Verdict::Invalid(finding) if finding.invariant == Invariant::S31));
        assert_eq!(check(found(3, 12, 1, 1)), Verdict::Valid);
        assert!(matches!(check_reads(&history(vec![])), Verdict::Unknown(_)));
        let (entry, keys) = (held(5), BTreeSet::from([held(5).hash]));
        let ghost = KeyVersion { ghost: true, ..entry };
        assert!(needless_ghost(&[ghost], &keys, |_| false).is_some());
        assert_eq!(needless_ghost(&[ghost], &keys, |_| true), None);
        assert_eq!(needless_ghost(&[entry, KeyVersion { gone_at: Wall(9), ..ghost }], &keys, |_| false), None);
    }
}
