//! S35 `region-local` and S36 `link-frugal`: the keys and values that cross the links.
//!
//! Keys and strings carry a marker, so the checker finds them in the bytes of a frame and needs no decoder.
//!
//! - No key of the unlinked namespace is sent, and no value of a namespace that sends only keys.
//! - Without faults and evictions, a value is sent to each other region once, and once more for each touch of its key.

use super::finding;
use crate::checkers::{Finding, Invariant};
use crate::scenario::regions::{AMPLE_MEMORY, Act, Key, NAMES, RegionOp, Regions, Space};
use crate::time::Time;
use std::collections::BTreeMap;

const KEY_MARKER: &str = "@key:";
const VALUE_MARKER: &str = "@value:";
/// Entries from a clock that is further ahead wait, and are sent again.
const CLOCK_SPREAD_MAX_MS: u64 = 400;
/// A put may lose to a write of its key within this time. It then gets a second version, which is sent too.
const RACE_MS: u64 = 10;

/// The bytes of a key. The observer knows counters by their first letters.
pub fn key_name(space: Space, key: Key) -> String {
    let (kind, number) = match key {
        Key::Text(number) => ("text", number),
        Key::Counter(number) => ("count", number),
        Key::Set(number) => ("set", number),
        Key::Session(number) => ("session", number),
        Key::Hash(number) => ("hash", number),
    };
    format!("{kind}{number}{KEY_MARKER}{}", space.name())
}

/// The string that the operation `id` writes.
pub fn value_of(id: u32, size: u32) -> Vec<u8> {
    let mut value = format!("{VALUE_MARKER}{id}.").into_bytes();
    value.resize(value.len().max(size as usize), b'a' + (id % 26) as u8);
    value
}

/// The operation that wrote these bytes, or `None` if they are damaged.
pub fn writer_of(value: &[u8]) -> Option<u32> {
    marked_id(value).filter(|id| value_of(*id, value.len() as u32) == value)
}

fn marked_id(bytes: &[u8]) -> Option<u32> {
    let digits = bytes.strip_prefix(VALUE_MARKER.as_bytes())?.split(|byte| *byte == b'.').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The frames so far.
#[derive(Debug)]
pub struct Traffic {
    /// The puts by id, each with the number of times that its value may be sent to one region.
    puts: BTreeMap<u32, (RegionOp, usize)>,
    /// Whether no fault, resync, eviction, narrow link, full backlog or clock justifies a repeat.
    is_healthy: bool,
    /// How often the value of a put was sent to a region.
    sent: BTreeMap<(u32, u8), usize>,
    last_key_at: Time,
}

impl Traffic {
    /// No frames yet. Each shard has this much `memory`.
    pub fn new(regions: &Regions, memory: u64) -> Self {
        let repeats = |put: &RegionOp| {
            let of_key = regions.ops.iter().filter(|op| (op.space, op.key) == (put.space, put.key));
            let races = |op: &RegionOp| {
                op.id != put.id
                    && op.act != Act::Get
                    && op.region == put.region
                    && op.at_ms.abs_diff(put.at_ms) < RACE_MS
            };
            of_key.filter(|op| matches!(op.act, Act::Touch(_)) || races(op)).count()
        };
        let puts = regions.ops.iter().filter(|op| matches!(op.act, Act::Put { .. }));
        Self {
            puts: puts.map(|put| (put.id, (*put, repeats(put)))).collect(),
            is_healthy: regions.faults.is_empty()
                && regions.prelude.is_none()
                && memory >= AMPLE_MEMORY
                && regions.bytes_per_second.is_none()
                && regions.backlog_max.is_none()
                && regions.clock_spread_ms() <= CLOCK_SPREAD_MAX_MS,
            sent: BTreeMap::new(),
            last_key_at: 0,
        }
    }

    /// When a frame last had a key.
    pub fn last_key_at(&self) -> Time {
        self.last_key_at
    }

    /// A shard sends a frame on the `way` from one region to another.
    pub fn on_frame(&mut self, at: Time, way: (u8, u8), frame: &[u8]) -> Option<Finding> {
        let mut marked = (0..frame.len()).filter(|start| frame[*start] == b'@').map(|start| &frame[start..]);
        let (invariant, what) = marked.find_map(|bytes| self.on_marker(at, way.1, bytes))?;
        let (from, to) = (NAMES[usize::from(way.0)], NAMES[usize::from(way.1)]);
        Some(finding(invariant, at, format!("{from} sends {to} {what}")))
    }

    fn on_marker(&mut self, at: Time, to: u8, bytes: &[u8]) -> Option<(Invariant, String)> {
        if let Some(space) = bytes.strip_prefix(KEY_MARKER.as_bytes()) {
            self.last_key_at = at;
            let is_local = space.starts_with(Space::Local.name().as_bytes());
            return is_local.then(|| (Invariant::S35, "a key of the unlinked namespace".to_owned()));
        }
        let (put, repeats) = self.puts.get(&marked_id(bytes)?)?;
        if matches!(put.space, Space::Local | Space::Pages) {
            return Some((
                Invariant::S35,
                format!("the value of op {}, in the namespace {}", put.id, put.space.name()),
            ));
        }
        let sent = self.sent.entry((put.id, to)).or_default();
        *sent += 1;
        let most = usize::from(to != put.region) + repeats;
        (self.is_healthy && *sent > most)
            .then(|| (Invariant::S36, format!("copy {sent} of the value of op {}, without any fault", put.id)))
    }
}
