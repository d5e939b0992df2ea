//! The condition on the first write of a transaction in direct mode (`server::transaction`): the key must still have
//! the version that the client has watched, or the script has read.

use bytes::Bytes;
use meshwork_core::value::Version;
use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Taken,
    Lost,
}

/// The version that a key must have when it is written next.
#[derive(Debug)]
pub(crate) struct WatchedVersion {
    key: Bytes,
    version: Option<Version>,
    state: Cell<State>,
}

impl WatchedVersion {
    /// `version` is `None` if the key did not exist.
    pub(crate) fn new(key: Bytes, version: Option<Version>) -> Self {
        Self { key, version, state: Cell::new(State::Open) }
    }

    /// Whether the next write of this key has a condition.
    pub(crate) fn concerns(&self, key: &[u8]) -> bool {
        self.state.get() == State::Open && self.key == key
    }

    /// Takes the version that this key must have. Only one write gets the condition.
    pub(crate) fn take(&self, key: &[u8]) -> Option<Option<Version>> {
        self.concerns(key).then(|| {
            self.state.set(State::Taken);
            self.version
        })
    }

    /// Gives the condition to the next write, because this one was not attempted.
    pub(crate) fn reopen(&self) {
        self.state.set(State::Open);
    }

    /// Records that the key had another version, and was not written.
    pub(crate) fn lose(&self) {
        self.state.set(State::Lost);
    }

    /// Whether the key had another version.
    pub(crate) fn is_lost(&self) -> bool {
        self.state.get() == State::Lost
    }
}
