//! Change notifications: a watching client polls each node for the changes since its last poll
//! (`ClientControl::Watch`).
//!
//! A node without changes answers at once, and sends one [`nudge`] when a change occurs. The client then polls again. A
//! lost nudge only adds delay, because the client also polls every few seconds.

use super::frame::{Encoder, FrameType};
use crate::serde_bytes_vec;
use crate::value::Version;
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

/// The id of a nudge: no request has it.
pub const NUDGE: u64 = u64::MAX - 1;

/// A position in the change log of one node process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The process.
    pub life: u64,
    /// The number of the last change before this position.
    pub number: u64,
}

/// A poll for changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The namespace's name.
    pub namespace: String,
    /// The prefix of the watched keys.
    #[serde(with = "serde_bytes_vec")]
    pub prefix: Vec<u8>,
    /// The position in the previous response; `None` for the first poll.
    pub after: Option<Position>,
}

/// An entry that was written or deleted through the answering node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// Its key.
    #[serde(with = "serde_bytes_vec")]
    pub key: Vec<u8>,
    /// The version written; `None`: the write may have been applied, or not.
    pub version: Option<Version>,
    /// Whether it was deleted.
    pub deleted: bool,
}

/// The response to a poll.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    /// The position for the next poll.
    pub at: Position,
    /// Other entries may have changed too, because the node no longer has all changes since the last poll.
    pub missed: bool,
    /// The changes, in the order in which their writes completed.
    pub changed: Vec<Changed>,
    /// Milliseconds until all writes have ended that began before the node started to log changes.
    pub settles_in: u64,
}

/// Appends a nudge.
pub fn nudge(out: &mut BytesMut) {
    Encoder::start(out, FrameType::Control, NUDGE, 0);
}
