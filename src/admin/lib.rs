//! Monitors and changes a running mesh, for the command line, the HTTP API and the console.
//!
//! It is built on the client crate, so it runs wherever a client does. Nodes do not depend on it: the program that
//! starts a node adds [`http::Api`] to the node's HTTP listener. Each layer imports only from those below it:
//!
//! - [`http`]: the HTTP API, which also serves the console in `console/`.
//! - [`monitor`]: health checks, rates, hints, and the replicas of a key. [`backup`]: reads a namespace into a file.
//! - [`manage`]: changes to nodes, the layout, namespaces and regions, and upgrades.
//! - [`rpc`] queries any node, and [`members`] queries every member. [`units`] and [`value_json`] parse and format.
//!   `inquiry` has the questions that `meshwork serve` answers beside the requests of its node.
//!
//! Terminal output and exit codes belong to the command line, and `/metrics` belongs to the node.
#![forbid(unsafe_code)]

pub mod backup;
mod core_schemas;
mod error;
pub mod http;
mod inquiry;
pub mod manage;
pub mod members;
pub mod monitor;
pub mod rpc;
#[cfg(test)]
mod testing;
pub mod units;
pub mod value_json;

pub use error::Error;
