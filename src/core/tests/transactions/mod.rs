//! Tests of transactions on the rig: commits, requests at locked keys, and senders that die or pause.
//!
//! N = 3, R = W = 2, nodes A, B, C, unless said otherwise.

mod commits;
mod faults;
mod large;
mod locked_keys;
mod parts;
pub(crate) mod sender;

use super::schedules::{A, MILLI, value};
use crate::namespace::Namespace;
use crate::testing::{Call, Rig, RigConfig};
use crate::wire::client::Status;
use std::time::Duration;

/// Nodes agree on the deciding owners after this time.
const SETTLED: Duration = Duration::from_secs(6);

fn rig_with(namespaces: Vec<Namespace>) -> Rig {
    let mut rig = Rig::new(RigConfig { namespaces, ..RigConfig::default() });
    rig.run_for(SETTLED);
    rig
}

fn rig() -> Rig {
    rig_with(Vec::new())
}

/// The string or counter that a read at `node` returns.
#[track_caller]
fn read_at(rig: &mut Rig, node: usize, call: &Call) -> Option<String> {
    let answer = rig.call(node, call);
    assert!(matches!(answer.status, Status::Ok | Status::NotFound), "{answer:?}");
    value(&answer).map(str::to_owned)
}

/// The values of these keys, with spaces between them, and a dash for a missing one.
#[track_caller]
fn read(rig: &mut Rig, keys: &[&str]) -> String {
    let node = (A..rig.nodes()).find(|node| rig.is_running(*node)).unwrap();
    let values = keys.iter().map(|key| read_at(rig, node, &Call::get(key)).unwrap_or_else(|| "-".into()));
    values.collect::<Vec<_>>().join(" ")
}

/// The locks and the intents of all running nodes, after the messages in flight have arrived.
fn open(rig: &mut Rig) -> usize {
    rig.run_for(MILLI * 2);
    rig.nodes.iter().filter_map(|node| Some(node.shard.as_ref()?.open_transactions())).sum()
}
