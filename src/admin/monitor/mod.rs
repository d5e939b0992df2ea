//! Read-only reports on a running mesh. Each is the JSON output of a command, or the response of an HTTP route.
//!
//! - [`check`] applies the rules in [`findings`]; [`rollout`] decides whether it is safe to stop a node.
//! - [`top`] and [`rates`] compute request rates and latency; [`hot_and_slow`] lists hot keys and slow requests.
//! - [`predictions`] combines the hit ratios that the members predict, and the nodes that they want.
//! - [`node_stats`], [`disk`], [`encryption`], [`hints`], [`network`] and [`ring`] describe the members.
//! - [`tier`] describes their SSD tiers, [`leases`] their read leases, and [`regions`] the links to other regions.
//! - [`explain`] describes one key.

pub mod check;
pub mod disk;
pub mod encryption;
pub mod explain;
pub mod findings;
pub mod hints;
pub mod hot_and_slow;
pub mod leases;
pub mod network;
pub mod node_stats;
pub mod predictions;
pub mod rates;
pub mod regions;
pub mod ring;
pub mod rollout;
pub mod tier;
pub mod top;
