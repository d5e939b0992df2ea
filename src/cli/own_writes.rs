//! Tells the writes of one command from those of other clients, in the changes that the nodes report.
//!
//! Nodes report each write that changes a key once. So a change is foreign if no own write of its key is unreported.

use meshwork_client::{Error, ErrorKind};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The report of an own write counts as lost after this time. It would otherwise hide a foreign write.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The origin of a reported change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    Own,
    /// Another client has changed a key that this command may overwrite.
    OtherOnOwnKey,
    /// Another client has changed a key that this command leaves alone.
    Other,
}

struct Unreported {
    writes: u32,
    in_flight: u32,
    ended: Instant,
}

/// Keys are known by their hashes.
#[derive(Default)]
struct State {
    unreported: HashMap<u64, Unreported>,
    written: HashSet<u64>,
    foreign: HashSet<u64>,
}

/// The writes to one namespace.
pub(crate) struct OwnWrites {
    /// Whether the command may overwrite and delete all keys.
    replaces: bool,
    hasher: RandomState,
    state: Mutex<State>,
}

impl OwnWrites {
    pub(crate) fn new(replaces: bool) -> Self {
        Self { replaces, hasher: RandomState::new(), state: Mutex::default() }
    }

    fn lock(&self, key: &[u8]) -> (MutexGuard<'_, State>, u64) {
        (self.state.lock().expect("a panic ends the process"), self.hasher.hash_one(key))
    }

    /// Whether the command may delete the key.
    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        let (state, hash) = self.lock(key);
        self.replaces || state.written.contains(&hash)
    }

    /// The command has deleted the key, and another client may create it.
    pub(crate) fn disown(&self, key: &[u8]) {
        let (mut state, hash) = self.lock(key);
        state.written.remove(&hash);
    }

    /// A write begins. It is refused if the key belongs to another client.
    pub(crate) fn begin(&self, key: &[u8]) -> Result<(), Error> {
        let (mut state, hash) = self.lock(key);
        if state.foreign.contains(&hash) {
            let what = format!("another client has created the key {}, which the source has too", key.escape_ascii());
            return Err(Error::new(ErrorKind::Invalid, what).with_hint("stop the clients that write to the mesh"));
        }
        if !self.replaces {
            state.written.insert(hash);
        }
        let it = state.unreported.entry(hash).or_insert(Unreported { writes: 0, in_flight: 0, ended: Instant::now() });
        (it.writes, it.in_flight) = (it.writes + 1, it.in_flight + 1);
        Ok(())
    }

    /// A write has ended. No node reports it unless it `has_changed` the key.
    pub(crate) fn end(&self, key: &[u8], has_changed: bool) {
        let (mut state, hash) = self.lock(key);
        if let Entry::Occupied(mut entry) = state.unreported.entry(hash) {
            let it = entry.get_mut();
            it.writes = it.writes.saturating_sub(u32::from(!has_changed));
            (it.in_flight, it.ended) = (it.in_flight - 1, Instant::now());
            if it.writes + it.in_flight == 0 {
                entry.remove();
            }
        }
    }

    /// A node has reported a change.
    pub(crate) fn on_change(&self, key: &[u8], is_delete: bool) -> Writer {
        let (mut state, hash) = self.lock(key);
        if let Some(it) = state.unreported.get_mut(&hash).filter(|it| it.writes > 0) {
            it.writes -= 1;
            if it.writes + it.in_flight == 0 {
                state.unreported.remove(&hash);
            }
            return Writer::Own;
        }
        if self.replaces || state.written.contains(&hash) {
            return Writer::OtherOnOwnKey;
        }
        if is_delete {
            state.foreign.remove(&hash);
        } else {
            state.foreign.insert(hash);
        }
        Writer::Other
    }

    /// Stops waiting for the reports that were lost.
    pub(crate) fn drop_lost_reports(&self) {
        self.lock(&[]).0.unreported.retain(|_, it| it.in_flight > 0 || it.ended.elapsed() < REPORT_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_own_change_covers_one_report() {
        let own = OwnWrites::new(false);
        for has_changed in [true, false] {
            own.begin(b"k").unwrap();
            own.end(b"k", has_changed);
        }
        assert_eq!([(); 2].map(|()| own.on_change(b"k", false)), [Writer::Own, Writer::OtherOnOwnKey]);
    }

    #[test]
    fn the_key_of_another_client_is_left_alone_unless_all_are_replaced() {
        for (replaces, writer) in [(false, Writer::Other), (true, Writer::OtherOnOwnKey)] {
            let own = OwnWrites::new(replaces);
            assert_eq!(own.on_change(b"k", false), writer);
            assert_eq!((own.owns(b"k"), own.begin(b"k").is_ok()), (replaces, replaces));
            own.on_change(b"k", true);
            assert!(own.begin(b"k").is_ok());
        }
    }
}
