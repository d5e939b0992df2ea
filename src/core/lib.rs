//! The protocol of meshwork, sans-IO: no socket, clock, thread, file or runtime in it.
//!
//! # The contract
//!
//! The crate has two state machines. [`node::Node`] is the control plane, one per process: membership, roles, layouts
//! and namespaces. [`shard::Shard`] is the data plane, one per core: a fixed subset of the partitions, with their
//! entries and requests in flight. A *driver* (the real node, or the simulator) runs each of them like this:
//!
//! ```text
//! loop {
//!     wait for an input, or until poll_timeout()
//!     let now = both clocks, read once a batch
//!     handle(now, input, &mut outbox)          // one input in; effects come out through the outbox
//!                                              // a shard also has handle_in_batch and end_batch
//!     handle_timeout(now, &mut outbox)         // whatever is due
//!     flush every link the outbox touched, once
//! }
//! ```
//!
//! Only the driver changes state. `Now.mono` decides timeouts, and `Now.wall` expiry and versions. All randomness comes
//! from the seed in the configuration. So the same inputs at the same times give the same outputs, in any process. The
//! rigs in `testing` and the simulator rely on this, and `clippy.toml` bans clocks, threads and unordered maps.
//!
//! # Where to start
//!
//! [`protocol`] is the overview of the rules, and each folder has a page with its own. [`shard`] passes a request to
//! `coordinator`, and its copies reach the `acceptor` of other nodes. These parts borrow a `context`, which has the
//! `replica` and its [`storage`].
//!
//! | topic | modules |
//! |---|---|
//! | quorum reads and writes, read repair | `intent`, `coordinator`, `acceptor` |
//! | the state that the parts of a shard share | `context` |
//! | the local copy: entries, eviction, disk records | `replica`, [`storage`], [`durable`], `restore` |
//! | cold values on an SSD | [`tier`] |
//! | hit ratios with more or less memory | [`prediction`] |
//! | drafts and the commit | [`transaction`] |
//! | hinted handoff | [`hints`], `handoff` |
//! | Merkle trees, resync, tombstone collection | `merkle`, [`anti_entropy`] |
//! | range transfer to new owners; pulls of large collections | `transfer`; `pull` |
//! | links to other meshes: backlog, sender, imports | [`region`], `region_links` |
//! | partitions, roles and layouts | [`ring`] |
//! | the control plane and its failure detector | [`node`], [`control`], [`membership`] |
//! | the snapshot that the control plane gives to shards | [`view`] |
//! | versions and data types | [`value`], [`clock`] |
//! | messages, and when a request may be repeated | [`wire`], [`retry`] |
//! | pipelines of callers on a shard's thread | [`pipeline`] |
//! | the driver's interface | [`config`], [`input`], [`outbox`], [`mod@stats`], [`time`] |
//! | namespace settings, rolling upgrades, constants | [`namespace`], [`features`], [`limits`] |
//!
//! # Panics
//!
//! Input from peers, clients and configuration never causes a panic, only a typed error. A broken internal invariant
//! panics, also in release builds. The driver then stops the node, because the mesh can repair a crashed node but not a
//! corrupt one.
#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "the control plane uses it"))]
#![cfg_attr(not(feature = "shard"), allow(unused_imports, unreachable_pub, reason = "the data plane uses it"))]

#[cfg(feature = "shard")]
mod acceptor;
#[cfg(feature = "shard")]
pub mod anti_entropy;
mod cache_line;
pub mod clock;
#[cfg(feature = "shard")]
mod commit;
#[cfg(feature = "shard")]
pub mod config;
#[cfg(feature = "shard")]
mod context;
#[cfg(feature = "node")]
pub mod control;
#[cfg(feature = "shard")]
mod coordinator;
pub mod features;
#[cfg(feature = "shard")]
mod handoff;
#[cfg(feature = "shard")]
pub mod hints;
pub mod id;
#[cfg(feature = "shard")]
pub mod input;
mod intent;
pub mod limits;
#[cfg(feature = "node")]
pub mod membership;
mod merkle;
pub mod mesh_settings;
pub mod namespace;
#[cfg(feature = "node")]
pub mod node;
mod origin;
#[cfg(feature = "shard")]
pub mod outbox;
#[cfg(feature = "shard")]
mod owners;
#[doc = include_str!("protocol.md")]
pub mod protocol {}
pub mod pipeline;
pub mod prediction;
#[cfg(feature = "shard")]
mod pull;
pub mod region;
#[cfg(feature = "shard")]
mod region_links;
#[cfg(feature = "shard")]
mod replica;
#[cfg(feature = "shard")]
pub use replica::durable;
#[cfg(feature = "shard")]
mod restore;
pub mod retry;
pub mod ring;
pub mod rng;
pub mod scratch;
mod serde_bytes_vec;
#[cfg(feature = "shard")]
pub mod shard;
pub mod stats;
#[cfg(feature = "shard")]
pub mod storage;
pub mod striped;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod tier;
pub mod time;
pub mod timers;
pub mod transaction;
#[cfg(feature = "shard")]
mod transfer;
pub mod value;
mod version;
pub mod view;
pub mod wire;
