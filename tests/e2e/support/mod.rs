//! Shared parts of the end-to-end tests: meshes of real processes, clients, faults and checks.
//!
//! - `wait`: polling with a timeout, the only way to wait here.
//! - `process`, `command`: a running binary, and a finished run of the command line.
//! - `mesh`: ports, certificates, configurations and nodes of one mesh. `forged`: invalid certificates.
//! - `regions`: links between meshes. `releases`: the binaries of released versions.
//! - `raw`, `resp`, `http`, `browser`: clients for QUIC, the Redis protocol, the admin address and the console.
//! - `relay`, `netns`: network faults in user space and in kernel network namespaces.
//! - `traffic`, `history`, `promises`: native requests under faults, their history, and assertions on it.
//! - `redis_history`: the same for Redis clients.
//!
//! No test asserts how long something took. Timeouts only make sure that a broken build ends.

pub(crate) mod browser;
pub(crate) mod checked_load;
pub(crate) mod command;
pub(crate) mod faketime;
pub(crate) mod forged;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod mesh;
pub(crate) mod netns;
pub(crate) mod process;
pub(crate) mod promises;
pub(crate) mod raw;
pub(crate) mod redis_history;
pub(crate) mod regions;
pub(crate) mod relay;
pub(crate) mod releases;
pub(crate) mod resp;
pub(crate) mod traffic;
pub(crate) mod wait;
