//! A meshwork node: runs the protocol of `meshwork-core` on tokio and QUIC, as a server or embedded in another program.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use meshwork_node::{Config, Node};
//! let config = Config::load(Some("mesh.toml".as_ref()), std::env::vars(), &[])?;
//! let node = Node::start(config).await?;
//! node.ready().await?;
//! // meshwork_client::Mesh::builder().local(node.link()) …
//! node.stop().await?;
//! # Ok(()) }
//! ```
//!
//! # Threads
//!
//! Each shard has one thread, its worker, with a single-threaded runtime and one UDP endpoint. The worker of shard 0
//! also runs the control plane. The HTTP server has one thread, and so has the store on a node with a disk. Threads
//! communicate through mailboxes and snapshots.
//!
//! Each shard is behind a read-write lock, which its worker takes once per batch of requests. Between batches, a client
//! in the same process may take the lock, and read or write on its own thread.
//!
//! # Modules
//!
//! The modules are layers: each imports only from itself and from the lines below it. The exception is that `Shared`
//! holds the store and the tier.
//!
//! - `start` and `handle`: starting a node, and the handle of a running one.
//! - `http`: probes, metrics and status. `local`: the link to clients in this process. Neither imports the other.
//! - `worker`: a shard's thread, with its links. Begin here to follow a request.
//! - `tier`: the ring files of the SSD tier, and the threads that write and read them.
//! - `storage`: the store on disk, and the node's identity.
//! - `shared`: the state that threads share, their mailboxes, and the shard lock.
//! - `telemetry` (statistics, logs, traces), [`config`], `keyring` and `store_key` (encryption at rest), `clock`,
//!   `allocator`, `purge_delay` and `error`.

mod allocator;
mod clock;
pub mod config;
mod error;
mod handle;
mod http;
mod keyring;
mod local;
#[cfg(feature = "mimalloc")]
mod purge_delay;
mod shared;
mod start;
mod storage;
mod store_key;
mod telemetry;
#[cfg(test)]
mod tests;
mod tier;
mod tier_header;
mod worker;

#[doc(hidden)]
pub use allocator::Releasing;
pub use config::{Config, ConfigError, ConfigProblem, MemoryLimit, Reloaded};
pub use error::{IdentityError, StartError};
pub use handle::{LeaveError, NodeHandle};
#[doc(hidden)]
pub use shared::inquiries::{Inquiries, Inquiry};
#[doc(hidden)]
pub use shared::renewal::RenewalState;
pub use shared::{Addresses, Stopped};
pub use start::Node;
#[doc(hidden)]
pub use start::announce_commit;
pub use storage::contains_panics;
#[doc(hidden)]
pub use telemetry::hot_and_slow::SLOW_LOG;
#[doc(hidden)]
pub use worker::resident::bound_resident_memory;
