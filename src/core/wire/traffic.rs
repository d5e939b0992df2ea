//! A node's answer to `ClientControl::Traffic`: its hot keys and slow requests. It is not part of the node's status,
//! because it contains keys, and the status needs no permission to read entries.

use crate::serde_bytes_vec;
use crate::time::Wall;
use serde::{Deserialize, Serialize};

/// The hot keys and slow requests of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// The most read keys, the hottest first. Reads are sampled.
    pub hot: Vec<HotKey>,
    /// Slow requests, the newest first.
    pub slow: Vec<SlowCall>,
}

/// A key that is read often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// Its namespace.
    pub namespace: String,
    /// The key.
    #[serde(with = "serde_bytes_vec")]
    pub key: Vec<u8>,
    /// The estimated reads per second through this node.
    pub reads: u64,
}

/// A slow request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCall {
    /// When it was answered.
    pub at: Wall,
    /// Its namespace; empty if that is unknown, or there are too many namespaces to track.
    pub namespace: String,
    /// The beginning of its key.
    #[serde(with = "serde_bytes_vec")]
    pub key: Vec<u8>,
    /// `get`, `put`, `delete` or `touch`.
    pub op: String,
    /// Its latency at the node, in microseconds.
    pub took_us: u64,
    /// A human-readable reason.
    pub why: String,
}
