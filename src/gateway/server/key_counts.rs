//! The figures of `INFO keyspace`: the number of keys in each database, and of those with an expiry.
//!
//! Counting reads every partition, and many clients send `INFO` on each connection. A count is therefore reused for a
//! multiple of the time that it took, and is renewed in the background. Expiries are estimated from a sample.

use crate::commands::scan::count_keys;
use crate::exec::scheduler;
use crate::resp::slots::Slots;
use meshwork_client::{Error, Namespace};
use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::watch, task::yield_now, time::timeout};

/// A count is reused for this many times its duration.
const REUSE_FACTOR: u32 = 20;
/// The longest time for which a count is reused.
const REUSE_MAX: Duration = Duration::from_secs(60);
/// How long `INFO` waits for a new count before it shows the previous one.
const WAIT: Duration = Duration::from_millis(250);
/// How long `INFO` waits for the first count of a database.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// The size of the sample, in keys and in bytes of values.
const SAMPLE_KEYS: u64 = 1_000;
const SAMPLE_BYTES: usize = 16 << 20;
/// The most keys of the sample that are read from other nodes.
const REMOTE_READS_MAX: u64 = 16;
/// The sample ends after this many keys of other nodes.
const SKIPPED_MAX: u64 = 10_000;

/// The figures of one database.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyCount {
    pub(crate) keys: u64,
    pub(crate) expires: u64,
    pub(crate) average_ttl_ms: u64,
}

#[derive(Default)]
struct Cached {
    count: Option<KeyCount>,
    fresh_until: Option<Instant>,
    is_counting: bool,
}

/// The latest counts, by database and slots.
#[derive(Default)]
pub(crate) struct KeyCounts(Mutex<HashMap<(usize, Slots), watch::Sender<Cached>>>);

impl KeyCounts {
    /// A recent count; `None` if there is none yet.
    pub(crate) async fn recent(&self, database: usize, namespace: Namespace, slots: Slots) -> Option<KeyCount> {
        let key = (database, slots);
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default().clone();
        let mut latest = cached.subscribe();
        let is_due = cached.send_if_modified(|it| {
            let is_due = !it.is_counting && it.fresh_until.is_none_or(|until| until <= Instant::now());
            it.is_counting |= is_due;
            is_due
        });
        let has_count = latest.borrow().count.is_some();
        if is_due {
            scheduler::spawn(async move {
                let begun = Instant::now();
                let counted = count(&namespace, slots).await.ok();
                let fresh_until = Some(Instant::now() + (begun.elapsed() * REUSE_FACTOR).min(REUSE_MAX));
                cached.send_modify(|it| *it = Cached { count: counted.or(it.count), fresh_until, is_counting: false });
            });
        }
        if is_due || !has_count {
            // After a timeout the previous count applies.
            drop(timeout(if has_count { WAIT } else { FIRST_WAIT }, latest.wait_for(|it| !it.is_counting)).await);
        }
        latest.borrow().count
    }
}

/// Counts the keys in `slots` now.
pub(crate) async fn count(namespace: &Namespace, slots: Slots) -> Result<KeyCount, Error> {
    let keys = count_keys(namespace, slots).await?;
    if keys == 0 {
        return Ok(KeyCount::default());
    }
    // Keys come in hash order, so any run of them is a random sample of all slots. With slot placement a run may have
    // no key of `slots`, so only a small database is filtered.
    let start = if keys > 2 * SAMPLE_KEYS { RandomState::new().hash_one(0) / 2 } else { 0 };
    let mut scan = namespace.scan("").from_position(start);
    let (mut sampled, mut expiring, mut ttl_ms, mut bytes, mut elsewhere) = (0u64, 0u64, 0, 0, 0);
    let mut may_wrap = start > 0;
    while sampled < SAMPLE_KEYS.min(keys) && bytes < SAMPLE_BYTES && elsewhere < SKIPPED_MAX {
        let Some(key) = scan.next().await? else {
            // All keys may have one hash tag, before the start.
            if !std::mem::take(&mut may_wrap) {
                break;
            }
            scan = scan.from_position(0);
            continue;
        };
        if start == 0 && !slots.contains(&key) {
            continue;
        }
        yield_now().await;
        // A read of the local replica does not count as a hit.
        let mut entry = namespace.entry_here(&key);
        elsewhere += u64::from(entry.is_none());
        if entry.is_none() && elsewhere <= REMOTE_READS_MAX {
            entry = Some(namespace.get_entry(&key).await?);
        }
        let Some(entry) = entry.flatten() else { continue };
        (sampled, bytes) = (sampled + 1, bytes + entry.value.len());
        if let Some(left) = entry.ttl_left() {
            (expiring, ttl_ms) = (expiring + 1, ttl_ms + left.as_millis());
        }
    }
    let average_ttl_ms = u64::try_from(ttl_ms / u128::from(expiring.max(1))).unwrap_or(u64::MAX);
    Ok(KeyCount { keys, expires: (keys * expiring + sampled / 2) / sampled.max(1), average_ttl_ms })
}
