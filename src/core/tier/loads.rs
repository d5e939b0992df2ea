//! Running loads of cold values, the keys that wait for their turn, and the values that were staged for repair.
//!
//! Invariant: a value has one load at a time. A load stays here until the driver answers it, so a stalled disk is asked
//! for a bounded number of bytes.

use super::{Stub, TierStats};
use crate::id::{KeyHash, NamespaceId};
use crate::rng::SeededMap;
use crate::time::Mono;
use foldhash::fast::FixedState;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most loads under way. Repair and range transfer may have a quarter.
const LOADS_MAX: usize = 1_024;
const BACKGROUND_LOADS_MAX: usize = LOADS_MAX / 4;
/// The loads of requests may take 1/`FOREGROUND_SHARE` of the memory, and staged values 1/`STAGING_SHARE`. One of each
/// is allowed whatever its size.
const FOREGROUND_SHARE: u64 = 16;
const STAGING_SHARE: u64 = 32;
const STAGING_BYTES_MAX: u64 = 16 << 20;
/// Bytes of the bookkeeping of a load or a staged value.
const ITEM_BYTES: u64 = 192;
/// A staged value is dropped after this time.
const STAGED_FOR: Duration = Duration::from_secs(2);

/// A load under way.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) namespace: NamespaceId,
    pub(crate) hash: KeyHash,
    pub(crate) key: Box<[u8]>,
    pub(crate) stub: Stub,
    /// Repair or range transfer has started it. The value is then staged.
    pub(crate) is_background: bool,
    /// The value returns to the memtable.
    pub(crate) promotes: bool,
    pub(crate) began: Mono,
}

impl Load {
    /// The memory of a load and its value.
    pub(crate) fn bytes_for(key: &[u8], stub: &Stub) -> u64 {
        ITEM_BYTES + key.len() as u64 + u64::from(stub.value_len)
    }

    fn bytes(&self) -> u64 {
        Self::bytes_for(&self.key, &self.stub)
    }
}

/// The state of a cold value that repair or range transfer wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Staged {
    /// `Replica::staged` has it.
    Ready,
    /// Its load is under way.
    Loading,
    /// Too many values are staged or being loaded: ask again later.
    Busy,
    /// The stub has become a ghost, or the value of a namespace without eviction cannot be read now.
    Lost,
}

/// When a staged value is dropped, and the value. `None`: its load has failed.
type StagedValue = (Mono, Option<Box<[u8]>>);

/// See the module.
#[derive(Debug)]
pub(crate) struct Loads {
    memory: u64,
    /// By the fingerprint of the value, which is also the id of the load.
    running: SeededMap<u64, Load>,
    background_loads: usize,
    /// The loads that the driver has not got yet.
    unsent: Vec<u64>,
    /// The queue of keys whose loads could not start yet.
    deferred: BTreeMap<u64, KeyHash>,
    /// The position of each key in `deferred`.
    turns: SeededMap<KeyHash, u64>,
    next_turn: u64,
    /// By fingerprint.
    staged: BTreeMap<u64, StagedValue>,
    foreground_bytes: u64,
    staging_bytes: u64,
    pub(crate) stats: TierStats,
}

impl Loads {
    /// The loads of a shard with this memory limit.
    pub(crate) fn new(memory: u64, seed: u64) -> Self {
        Self {
            memory,
            running: SeededMap::with_hasher(FixedState::with_seed(seed)),
            background_loads: 0,
            unsent: Vec::new(),
            deferred: BTreeMap::new(),
            turns: SeededMap::with_hasher(FixedState::with_seed(seed)),
            next_turn: 0,
            staged: BTreeMap::new(),
            foreground_bytes: 0,
            staging_bytes: 0,
            stats: TierStats::default(),
        }
    }

    /// Bytes of memory to reserve. They include values that the driver is reading.
    pub(crate) fn bytes(&self) -> u64 {
        self.foreground_bytes + self.staging_bytes
    }

    /// A recount of the bytes that `bytes` must cover.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        let staged = self.staged.values().filter_map(|(_, value)| value.as_ref()).map(|value| value.len());
        self.running.values().map(Load::bytes).sum::<u64>() + staged.sum::<usize>() as u64
    }

    /// The most bytes of staged values and their loads.
    pub(crate) fn staging_max(&self) -> u64 {
        (self.memory / STAGING_SHARE).min(STAGING_BYTES_MAX)
    }

    /// Whether another load of `bytes` may start.
    pub(crate) fn may_start(&self, bytes: u64, is_background: bool) -> bool {
        let fits = |used: u64, most: u64| used == 0 || used + bytes <= most;
        self.running.len() < LOADS_MAX
            && match is_background {
                true => self.background_loads < BACKGROUND_LOADS_MAX && fits(self.staging_bytes, self.staging_max()),
                false => fits(self.foreground_bytes, self.memory / FOREGROUND_SHARE),
            }
    }

    /// The load of this value, if one is under way.
    pub(crate) fn running(&mut self, stub: &Stub) -> Option<&mut Load> {
        self.running.get_mut(&stub.fingerprint)
    }

    /// Adds a load. The caller has checked `running` and `may_start`.
    pub(crate) fn start(&mut self, load: Load) {
        *self.bytes_of(&load) += load.bytes();
        self.background_loads += usize::from(load.is_background);
        self.stats.loads += 1;
        self.unsent.push(load.stub.fingerprint);
        self.running.insert(load.stub.fingerprint, load);
    }

    fn bytes_of(&mut self, load: &Load) -> &mut u64 {
        if load.is_background { &mut self.staging_bytes } else { &mut self.foreground_bytes }
    }

    /// Whether `send_new` has work.
    #[inline]
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Calls `send` with the id of each new load, and the load.
    pub(crate) fn send_new(&mut self, mut send: impl FnMut(u64, &Load)) {
        for id in self.unsent.drain(..) {
            send(id, &self.running[&id]);
        }
    }

    /// Removes a load that the driver has answered.
    pub(crate) fn end(&mut self, id: u64) -> Option<Load> {
        let load = self.running.remove(&id)?;
        self.unsent.retain(|unsent| *unsent != id);
        *self.bytes_of(&load) -= load.bytes();
        self.background_loads -= usize::from(load.is_background);
        Some(load)
    }

    /// Whether no background load is under way.
    pub(crate) fn is_background_idle(&self) -> bool {
        self.background_loads == 0
    }

    /// Keeps the result of a background load. It takes no more memory than the load did.
    pub(crate) fn stage(&mut self, now: Mono, stub: &Stub, value: Option<&[u8]>) {
        self.unstage(stub);
        self.staging_bytes += ITEM_BYTES + value.map_or(0, |value| value.len() as u64);
        self.staged.insert(stub.fingerprint, (now + STAGED_FOR, value.map(Box::from)));
    }

    /// The result of a background load: the value, or `None` if the load has failed.
    pub(crate) fn staged(&self, stub: &Stub) -> Option<Option<&[u8]>> {
        self.staged.get(&stub.fingerprint).map(|(_, value)| value.as_deref())
    }

    /// Drops a staged value.
    pub(crate) fn unstage(&mut self, stub: &Stub) {
        if let Some((_, value)) = self.staged.remove(&stub.fingerprint) {
            self.staging_bytes -= ITEM_BYTES + value.map_or(0, |value| value.len() as u64);
        }
    }

    /// Drops the staged values that were not taken in time.
    pub(crate) fn expire_staged(&mut self, now: Mono) {
        for (_, (_, value)) in self.staged.extract_if(.., |_, (until, _)| *until <= now) {
            self.staging_bytes -= ITEM_BYTES + value.map_or(0, |value| value.len() as u64);
        }
    }

    /// The load of a key with waiters could not start. It gets a turn after the other such keys.
    pub(crate) fn defer(&mut self, hash: KeyHash) {
        let turn = *self.turns.entry(hash).or_insert(self.next_turn);
        self.deferred.insert(turn, hash);
        self.next_turn += 1;
    }

    /// The waiters of a key are resumed, so it needs no turn.
    pub(crate) fn end_turn(&mut self, hash: KeyHash) {
        if let Some(turn) = self.turns.remove(&hash) {
            self.deferred.remove(&turn);
        }
    }

    /// The first turn and its key. `end_turn` removes it.
    pub(crate) fn first_deferred(&self) -> Option<(u64, KeyHash)> {
        self.deferred.first_key_value().map(|(turn, hash)| (*turn, *hash))
    }

    /// Gives a key its earlier turn back. Returns `false` if it was not deferred again.
    pub(crate) fn restore_turn(&mut self, hash: KeyHash, turn: u64) -> bool {
        let Some(later) = self.turns.get_mut(&hash) else { return false };
        self.deferred.remove(&std::mem::replace(later, turn));
        self.deferred.insert(turn, hash);
        true
    }
}
