//! The deterministic simulator: it runs clusters of the real core in virtual time, injects faults, and checks the
//! guarantees. `README.md` lists what it covers.
//!
//! It has three rules. The code under test is the code that ships. A run is a function of its plan alone. A run in
//! which nothing happened does not pass.
//!
//! # Map
//!
//! Each module imports only from those below it.
//!
//! - [`search`]: many seeds, shrinking, planted bugs and the HTML page.
//! - [`scale`]: membership and ring at up to 5,000 nodes.
//! - [`world`]: one run, with its event loop, network, disks, clients and phases.
//! - [`checkers`]: one checker for each guarantee.
//! - [`record`]: the history, trace and timeline of a run.
//! - [`scenario`]: the plan of a seed, as plain data.
//! - [`rng`] and [`time`]: keyed randomness and virtual time.
//!
//! Start at [`world::phases::run`]. End-to-end tests use [`record::history`] and [`checkers`] on real processes too.
#![forbid(unsafe_code)]

pub mod checkers;
pub mod record;
pub mod rng;
pub mod scale;
pub mod scenario;
pub mod search;
pub mod time;
pub mod world;

/// The commit this was built from, where the build knew it.
pub fn commit() -> &'static str {
    option_env!("MESHWORK_COMMIT").unwrap_or("unknown")
}
