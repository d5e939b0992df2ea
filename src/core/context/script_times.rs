//! Remembers, for each recently written key, the answer that its writer got to `TIME`. A later script with an earlier
//! answer must run again. So time never falls from one script to the next, although the nodes' clocks differ.

use crate::id::KeyHash;
use crate::time::Wall;
use crate::transaction::step::ScriptTimes;
use std::collections::BTreeMap;

/// A generation of times ends at this age, or with this many keys. Two generations are kept.
const GENERATION_MS: u64 = 5_000;
const GENERATION_KEYS: usize = 8_192;
/// A time that is further ahead comes from a wrong clock, and is ignored.
const AHEAD_MAX_MS: u64 = 1_000;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct WritersTimes {
    /// The current generation, and the one before it.
    times: [BTreeMap<KeyHash, u64>; 2],
    begun: Wall,
}

impl WritersTimes {
    /// The time of the key's last writer, if another attempt got it, and it is not before `times`.
    pub(crate) fn later_than(&self, now: Wall, hash: KeyHash, times: Option<ScriptTimes>) -> Option<u64> {
        let times = times?;
        let last = *self.times.iter().find_map(|generation| generation.get(&hash))?;
        (last >= times.first && last != times.last && last / 1_000 <= now.0 + AHEAD_MAX_MS).then_some(last)
    }

    /// Records the last time of an attempt that may write the key.
    pub(crate) fn record(&mut self, now: Wall, hash: KeyHash, last: u64) {
        if now.0.abs_diff(self.begun.0) > GENERATION_MS || self.times[0].len() >= GENERATION_KEYS {
            (self.times[1], self.begun) = (std::mem::take(&mut self.times[0]), now);
        }
        self.times[0].insert(hash, last);
    }
}
