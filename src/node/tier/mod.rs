//! The driver of the SSD tier: it moves the bytes that the core demotes and loads (`meshwork_core::tier`).
//!
//! Each shard has one `ring`, a `file` of fixed size. The shard appends records to a `buffer`, from which a `writer`
//! thread takes them, adds a `seal` and writes blocks. Loads go to a pool of `readers`. Answers wait in the ring file,
//! and the shard takes them in batches. One more thread syncs headers and reopens closed ring files (`threads`).
//!
//! Invariant: after its start, a shard does no I/O, and takes no lock that another thread holds during I/O.

mod buffer;
mod file;
mod folder;
mod readers;
mod ring;
mod seal;
mod threads;
mod trend;
mod writer;

pub(crate) use threads::{TierGuard, start};

use crate::{
    config::{Config, ConfigProblem, format_bytes},
    error::StartError,
    keyring::{Keyring, OldCopies},
    shared::Shared,
    storage::StoreOwner,
    tier_header::{HEADERS_BYTES, Header, PAGE_BYTES, RingIdentity, ring_files, ring_path},
};
use file::AlignedBuffer;
use folder::TierFolder;
use meshwork_core::{
    shard::Shard,
    stats::ShardStats,
    tier::{Place, Source, TierCommand, TierConfig, TierEvent, TierStats},
};
use parking_lot::Mutex;
use readers::{Load, LoadQueue};
use ring::{Ring, RingFault};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use trend::{Counters, Trend};

/// The name under which the tier records its keys in the keyring.
const KEYRING_PART: &str = "tier";
/// Interval between the progress lines of a long start.
const PROGRESS_EVERY: Duration = Duration::from_secs(3);

/// A `TierEvent` that owns its bytes.
#[derive(Debug)]
pub(crate) enum Answer {
    Written { through: u64 },
    Loaded { id: u64, record: Arc<[u8]> },
    LoadFailed { id: u64, is_lost: bool },
    Writable(bool),
}

impl Answer {
    pub(crate) fn event(&self) -> TierEvent<'_> {
        match *self {
            Self::Written { through } => TierEvent::Written { through },
            Self::Loaded { id, ref record } => TierEvent::Loaded { id, record },
            Self::LoadFailed { id, is_lost } => TierEvent::LoadFailed { id, is_lost },
            Self::Writable(is_writable) => TierEvent::Writable(is_writable),
        }
    }
}

/// The tier's part of an outbox. It holds the loads of one batch, so that the readers wake once for all of them.
#[derive(Debug, Default)]
pub(crate) struct TierOutbox {
    ring_loads: Vec<Load<Place>>,
    store_loads: Vec<Load<Vec<u8>>>,
}

impl TierOutbox {
    /// Takes a command of `shard`. The caller holds the shard's lock, so appends keep their order.
    pub(crate) fn push(&mut self, shared: &Shared, shard: u16, command: &TierCommand<'_>) {
        let ring = &shared.tier.as_ref().expect("only a shard with a tier sends commands").rings[usize::from(shard)];
        match *command {
            TierCommand::Append { position, record } => ring.buffer.append(position, record),
            TierCommand::Directory(place) => ring.buffer.mark_directory(place),
            TierCommand::Load { id, source: Source::Ring(place), is_background } => {
                match ring.buffer.get(place.position) {
                    Some(record) => ring.answer(shared, Answer::Loaded { id, record }),
                    None => self.ring_loads.push(Load { id, shard, source: place, is_background }),
                }
            }
            TierCommand::Load { id, source: Source::Store(key), is_background } => {
                self.store_loads.push(Load { id, shard, source: key.to_vec(), is_background });
            }
        }
    }

    /// Passes the loads to the readers.
    #[inline]
    pub(crate) fn flush(&mut self, shared: &Shared) {
        if let Some(tier) = &shared.tier {
            tier.ring_loads.submit(&mut self.ring_loads);
            tier.store_loads.submit(&mut self.store_loads);
        }
    }
}

/// The tier of a node.
#[derive(Debug)]
pub(crate) struct Tier {
    folder: TierFolder,
    /// One for each shard.
    rings: Vec<Ring>,
    shard_memory: u64,
    ring_loads: LoadQueue<Place>,
    store_loads: LoadQueue<Vec<u8>>,
    trend: Mutex<Trend>,
}

impl Tier {
    /// Opens or creates the ring files; `None` without `tier.size`. A full or failing disk only leaves them closed.
    pub(crate) fn open(
        config: &Config,
        owner: StoreOwner,
        keyring: Option<&Keyring>,
    ) -> Result<Option<Self>, StartError> {
        let Some((section, path)) = config.tier.as_ref().zip(config.tier_dir()) else { return Ok(None) };
        let problem = |name, what| StartError::Config(vec![ConfigProblem { name, origin: config.origin(name), what }]);
        let folder = TierFolder::new(path, config.node.data_dir.clone());
        let (shown, shards) = (folder.path.display().to_string(), config.node.shards);
        let locked = folder.lock();
        if locked.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            let what = format!("{shown} is in use by another node; stop that node, or give this one its own tier.dir");
            return Err(problem("tier.dir", what));
        }
        let mut prepared = locked.and_then(|()| folder.remove_rings_from(shards));
        let keys = keyring.map(Keyring::keys);
        let file_bytes = section.size / u64::from(shards) / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        let mut rings = Vec::new();
        for shard in 0..shards {
            let (cluster, node, data_bytes) = (owner.cluster.0, owner.node.0, file_bytes - HEADERS_BYTES);
            let identity = RingIdentity { cluster, node, shard, shards, data_bytes, is_encrypted: keys.is_some() };
            let header = folder.header_for(identity).unwrap_or_else(|error| {
                prepared = Err(error);
                Header::new(identity)
            });
            let (path, write_per_day) = (ring_path(&folder.path, shard), section.write_per_day / u64::from(shards));
            let ring = Ring::new(path, header, write_per_day, keys.as_deref());
            rings.push(ring.map_err(|error| problem("encryption.keys", format!("the tier in {shown}: {error}")))?);
        }
        let shard_memory = config.memory.bytes() / u64::from(shards);
        let (ring_loads, store_loads) = (LoadQueue::new(), LoadQueue::new());
        let trend = Trend::new(Instant::now(), rings.len(), config.memory.bytes(), rings[0].config.write_per_day);
        let tier = Self { folder, rings, shard_memory, ring_loads, store_loads, trend: Mutex::new(trend) };
        tier.open_rings(&tier.rings.iter().collect::<Vec<_>>(), prepared);
        keyring.inspect(|keyring| tier.record_used_keys(keyring));
        Ok(Some(tier))
    }

    /// Opens closed ring files, if the folder is `prepared` and has space for all of them. Logs the result.
    fn open_rings(&self, rings: &[&Ring], prepared: io::Result<()>) {
        let dir = self.folder.path.display();
        let needed: u64 = rings.iter().map(|ring| file::unallocated(&ring.path, ring.data_bytes)).sum();
        let (fault, reason) = match self.folder.free_bytes().filter(|free| *free < needed && prepared.is_ok()) {
            Some(free) => {
                let (needed, free) = (format_bytes(needed), format_bytes(free));
                (RingFault::NoSpace, format!("which needs {needed} more in {dir} and finds {free}"))
            }
            None => match prepared.and_then(|()| rings.iter().try_fold(true, |all, ring| Ok(ring.open()? && all))) {
                Ok(direct_io) => return tracing::info!(%dir, rings = rings.len(), direct_io, "tier opened"),
                Err(error) => (RingFault::of(&error), format!("because {dir} cannot be used ({error})")),
            },
        };
        tracing::warn!("the node runs without its tier, {reason}; the node tries again every minute; {}", fault.fix());
        rings.iter().filter(|ring| !ring.is_open()).for_each(|ring| ring.fail(fault));
    }

    /// Locks the folder again, and deletes the files that a failed start of the tier has left in place of `rings`.
    fn prepare_again(&self, rings: &[&Ring]) -> io::Result<()> {
        self.folder.lock()?;
        self.folder.remove_rings_from(self.rings[0].identity.shards)?;
        rings.iter().try_for_each(|ring| self.folder.header_for(ring.identity).map(drop))
    }

    fn record_used_keys(&self, keyring: &Keyring) {
        // The active key counts too, so that no reload drops it during a rewrap.
        let ids: Vec<_> = self.rings.iter().filter_map(Ring::wrapping_key).chain([keyring.keys().active()]).collect();
        keyring.set_used(KEYRING_PART, ids);
        let mut copies = OldCopies::default();
        let is_open = |shard: u16| self.rings.get(usize::from(shard)).is_some_and(Ring::is_open);
        ring_files(&self.folder.path)
            .filter(|(shard, _)| !is_open(*shard))
            .for_each(|(_, path)| copies.add_ring(&path));
        keyring.set_old_copies(KEYRING_PART, copies);
    }

    /// Periodic work: saves directories, replaces vanished files, reopens closed ring files, and rewraps data keys.
    fn maintain(&self, shared: &Shared) {
        for ring in &self.rings {
            if ring.has_vanished() && ring.close(shared) {
                tracing::warn!(
                    "the tier's file {} was deleted or truncated; its values are evicted",
                    ring.path.display()
                );
            }
            ring.save_directory(shared);
        }
        let closed: Vec<&Ring> = self.rings.iter().filter(|ring| !ring.is_open() && ring.may_retry()).collect();
        if !closed.is_empty() && !shared.is_closed() {
            self.open_rings(&closed, self.prepare_again(&closed));
            closed.iter().filter(|ring| ring.is_open()).for_each(|ring| ring.answer(shared, Answer::Writable(true)));
        }
        if let Some(keyring) = &shared.keyring {
            let keys = keyring.keys();
            self.record_used_keys(keyring);
            let outdated = self.rings.iter().filter(|ring| ring.wrapping_key() != Some(keys.active()));
            outdated.for_each(|ring| ring.rewrap(shared, &keys));
        }
    }

    fn close_queues(&self) {
        self.rings.iter().for_each(|ring| ring.buffer.close());
        self.ring_loads.close();
        self.store_loads.close();
    }

    /// The argument of `Shard::open_tier`.
    pub(crate) fn config(&self, shard: u16) -> TierConfig {
        self.rings[usize::from(shard)].config
    }

    /// Gives a starting shard the directories of its ring file, newest first. Calls `alive` periodically.
    pub(crate) fn restore(&self, shared: &Shared, number: u16, shard: &mut Shard, alive: impl Fn(&Shard)) {
        let (ring, mut buffer) = (&self.rings[usize::from(number)], AlignedBuffer::default());
        let (mut next, mut directories, begun) = (ring.last_directory, 0u64, Instant::now());
        let mut logged = begun;
        while let Some(place) = next.filter(|_| !shared.is_closed()) {
            let Some(record) = ring.read(shared, place, &mut buffer) else { break };
            next = shard.restore_directory(record);
            directories += 1;
            alive(shard);
            if logged.elapsed() >= PROGRESS_EVERY {
                logged = Instant::now();
                let percent = (ring.config.head - place.position) * 100 / ring.config.head.min(ring.data_bytes);
                tracing::info!(shard = number, percent, "reading the tier's keys; clients are served after that");
            }
        }
        if ring.last_directory.is_some() {
            tracing::info!(shard = number, directories, seconds = begun.elapsed().as_secs_f64(), "tier read");
        }
    }

    /// The answers that `WorkerMessage::TierAnswers` has announced.
    pub(crate) fn take_answers(&self, shard: u16) -> Vec<Answer> {
        self.rings[usize::from(shard)].take_answers()
    }

    /// Adds the figures of the core and of the driver to a shard's statistics.
    pub(crate) fn report(&self, shard: u16, core: TierStats, stats: &mut ShardStats) {
        *stats = ShardStats {
            tier_entries: core.cold_entries,
            tier_value_bytes: core.cold_bytes,
            tier_store_value_bytes: core.cold_store_bytes,
            tier_hits: core.hits,
            tier_demotions: core.demotions,
            tier_demotions_skipped: core.demotions_skipped,
            tier_demoted_bytes: core.demoted_bytes,
            tier_budget_left_bytes: core.budget_left,
            tier_loads: core.loads,
            tier_load_failures: core.load_failures,
            tier_load_timeouts: core.load_timeouts,
            tier_restored: core.restored,
            ..*stats
        };
        let ring = &self.rings[usize::from(shard)];
        ring.report(stats);
        self.trend.lock().update(Instant::now(), shard, Counters { core, damaged_records: ring.damaged_records() });
    }

    /// Adds the gauges of the whole node to the sum of its shards.
    pub(crate) fn report_shortfalls(&self, stats: &mut ShardStats) {
        self.trend.lock().report(Instant::now(), stats);
    }
}
