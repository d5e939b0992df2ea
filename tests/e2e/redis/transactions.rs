//! Transactions are isolated and all-or-nothing, with clients on all nodes.
//!
//! - `races`: concurrent clients
//! - `commands`: commands with special rules inside `MULTI`, and pipelines on one key
//! - `crash`: transfers while a node is killed
//! - `forwarding`: jobs that run at another node
//! - `large`: many keys, long values and many changes
//! - `ways`: a simple command alone, in a pipeline, in `MULTI` and in a script

mod commands;
mod crash;
mod forwarding;
mod large;
mod races;
mod ways;

use super::checks;
use crate::support::mesh::Plan;

#[test]
fn transactions_are_atomic_on_three_nodes() {
    checks::run(Plan::default, &[races::CHECKS, ways::CHECKS, commands::CHECKS].concat());
}

/// Some keys have no replica at a client's node, and the keys of one transaction belong to different shards.
#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn transactions_are_atomic_with_more_nodes_than_replicas_and_two_shards() {
    checks::run(|| Plan { nodes: 4, shards: 2, ..Plan::default() }, &[races::CHECKS, ways::CHECKS].concat());
}
