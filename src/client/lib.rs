//! The client of a meshwork cache mesh: one handle, cloned freely, used from any task.
//!
//! ```no_run
//! use meshwork_client::{Mesh, Tls};
//! use std::time::Duration;
//!
//! # async fn example() -> Result<(), meshwork_client::Error> {
//! let mesh = Mesh::builder()
//!     .seeds(["mesh-0.mesh:7400", "mesh.example:7400"]) // any node; all resolved addresses
//!     .tls(Tls::files("ca.pem", "me.pem", "me.key"))
//!     .connect()
//!     .await?;
//! let users = mesh.namespace("users");
//! users.set("42", "Ada").ttl(Duration::from_secs(300)).await?;
//! assert_eq!(users.get("42").await?.as_deref(), Some(&b"Ada"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! - Token-aware routing: the client derives the ring from the layout, and sends each key to the shard that owns it.
//! - Automatic pipelining: the requests of one runtime turn share packets.
//! - Every call has a deadline. The client retries safe operations within a budget, and avoids dead nodes.
//! - Links reconnect automatically, and there is no connection pool to size.
//! - A result reports its quorum ([`QuorumInfo`]), and an [`Error`] says whether the write may have been applied.
//!
//! # Limits
//!
//! The mesh does not use consensus. If several writers use the same condition (`if_absent`, `if_version`), exactly one
//! gets `applied`, whichever nodes they ask. This also holds during planned joins, removals and restarts.
//!
//! During a fault, several writers may get `applied`. The sides of a network partition do not see each other's writes,
//! and the winner's value may be lost with a dead node. After the fault, the newest write wins. Use a condition to save
//! work or to avoid lost updates, not to guard something that must never happen twice.
//!
//! If the response to a conditional write is lost, the call fails with [`ErrorKind::Unknown`]. It is not repeated,
//! because it may have won: read the key.
//!
//! A batch is not atomic. Values come back as they were stored, but the mesh may evict any of them.
//!
//! # Map
//!
//! Each folder is a layer, and imports only from the layers below it.
//!
//! | layer | job |
//! |---|---|
//! | `testing` | the in-memory mesh, its faults, and the mock server of this crate's tests |
//! | `collections` | counters, sets, maps, lists, sorted sets, streams, siblings and local-first replicas |
//! | `api` | [`Mesh`], [`Namespace`], call builders, typed views, `get_or_load`, scans and watches |
//! | `engine` | runs a call: routing, retries, shortcuts and the near cache; start reading at `engine/call.rs` |
//! | `net` | links and their pending requests |
//!
//! The files beside `lib.rs` are the lowest layer, and do no I/O: `error`, `key`, `codec`, `entry`, `profile`, `stats`,
//! `backoff`, `namespace_names`, `clock` and `mesh_clock`.
//!
//! There is one exception. In test builds, the engine's shared state holds the in-memory mesh.
#![forbid(unsafe_code)]

mod api;
mod backoff;
mod clock;
mod codec;
mod collections;
mod engine;
mod entry;
mod error;
mod key;
mod mesh_clock;
mod namespace_names;
mod net;
mod profile;
mod stats;
#[cfg(any(test, feature = "testing"))]
mod testing;
#[cfg(test)]
mod tests;

pub use api::batch::{Batch, BatchAnswer, GetMany};
pub use api::builder::{Builder, Tls, Zone};
pub use api::get_or_load::{FromSource, GetOrLoad};
pub use api::mesh::Mesh;
pub use api::namespace::Namespace;
pub use api::operations::{Delete, Get, GetEntry, OpFuture, Set, Touch};
pub use api::scan::Scan;
pub use api::typed::{BoxCall, Put, Typed, TypedCall, TypedGetMany};
pub use api::typed_scan::{TypedScan, TypedWatch};
pub use api::update::Update;
pub use api::watch::{Change, Watch};
pub use codec::{Codec, Json, MsgPack, Raw};
pub use collections::lists::Lists;
pub use collections::mutation::EditCall;
pub use collections::pages::CollectionPage;
#[cfg(feature = "crdts")]
pub use collections::replica::{Mergeable, Replica};
pub use collections::siblings::{SiblingValues, Siblings};
pub use collections::sorted_sets::SortedSets;
pub use collections::streams::{StreamEntry, Streams, Worker};
pub use collections::{Counters, Maps, Sets};
#[cfg(feature = "otlp")]
pub use engine::traces::trace_one_in;
pub use entry::{DeleteOutcome, Entry, SetOutcome};
pub use error::{Error, ErrorKind};
pub use key::{Key, ToKey};
pub use profile::{Deadline, Profile};
pub use stats::{MeshState, MeshStats};
#[cfg(any(test, feature = "testing"))]
pub use testing::faults::Faults;

/// The crate of mergeable types for a [`Replica`].
#[cfg(feature = "crdts")]
pub use crdts;

/// The type of values that reads return.
pub use bytes::Bytes;

/// The types that calls take and return, from `meshwork_core`.
pub use meshwork_core::{
    id::{ActorId, NamespaceId, NodeId},
    namespace::{Ack, Eviction, MergeMode, Mode, Namespace as NamespaceSettings, NamespaceKind, Reads, SendMode},
    time::Wall,
    value::{Hlc, NoStreamId, StreamId, Version},
    wire::{
        Consistency, LocalLink, Quorum, QuorumInfo,
        control::{ClientControl, ControlReply, MemberStatus, NodeStatus, Owners},
        inspect::{HeldHint, Inspection, ReplicaCopy, ReplicaStanding},
    },
};

#[doc(hidden)]
pub use api::permissions::Permissions;
#[doc(hidden)]
pub use api::scan::{ListedEntry, ScanPage};
#[doc(hidden)]
pub use api::transaction::TransactionHost;
#[doc(hidden)]
pub use collections::snapshot::Snapshot;
#[doc(hidden)]
pub use engine::first_attempt::FirstAttempt;

#[doc(hidden)]
pub use engine::subscription::{Listener, WatchEvent};

/// Runs the examples of the crate's manual as doc tests. Some need the in-memory mesh.
#[cfg(all(doctest, feature = "crdts", feature = "testing"))]
#[doc = include_str!("README.md")]
struct Manual;
