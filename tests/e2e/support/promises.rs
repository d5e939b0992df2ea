//! Asserts the guarantees to clients while and after a mesh of three has faults.
//!
//! The history checkers judge most of them. This file adds which writes had to succeed, and that acknowledged writes
//! are readable at the end. It also defines the mesh of those tests, and waits until it is in sync again.

use super::{
    mesh::{Mesh, Plan},
    raw,
    traffic::{TABLES, Traffic},
    wait::wait_until,
};
use meshwork_core::{
    namespace::Mode,
    wire::client::{Consistency, Quorum, Status},
};
use meshwork_sim::record::history::{Event, History};
use std::collections::BTreeSet;

/// The checkers that must have something to judge in every test here. `overload` needs a burst, and no test has one.
pub(crate) const REQUIRED_CHECKERS: [&str; 8] =
    ["quorum", "durability", "last-writer", "expiry", "deadline", "resurrection", "writable", "worth"];

pub(crate) const ALL: [usize; 3] = [0, 1, 2];

/// Keys that are written once, before anything is broken.
pub(crate) const COLD: u64 = 300;

/// Needs all nodes.
const ALL_VOTES: Consistency = Consistency { read: Quorum::All, write: Quorum::All, mode: Some(Mode::Strict) };

/// Three nodes with data in memory only; their directories keep their identities.
pub(crate) fn plan() -> Plan {
    Plan { kept: true, sets: vec!["node.warming_max=1s"], tables: TABLES, ..Plan::default() }
}

pub(crate) fn others(number: usize) -> Vec<usize> {
    ALL.into_iter().filter(|other| *other != number).collect()
}

/// Both modes.
pub(crate) fn must_serve(traffic: &Traffic, nodes: &[usize]) {
    traffic.must_serve(Mode::Strict, nodes);
    traffic.must_serve(Mode::Sloppy, nodes);
}

/// Waits until every node gets every other's vote.
pub(crate) fn wait_until_connected(mesh: &Mesh) {
    for node in &mesh.nodes {
        let put = || raw::put(node.address, &mesh.client, "unjudged", "x", ALL_VOTES).status;
        wait_until(&format!("{} to reach all", node.name), || put() == Status::Ok);
    }
}

/// Among keys that are never deleted and do not expire: how many had a write acknowledged, and how many of those a
/// sloppy read at the end found.
pub(crate) fn readable(history: &History) -> (usize, usize) {
    let ops = history.ops();
    let lasting = |key: &str| key.starts_with("cold") || key.starts_with("kept");
    let done = ops.iter().filter(|op| lasting(&op.invoke.key) && op.ok().is_some());
    let written: BTreeSet<&str> = done.clone().filter(|op| op.writes()).map(|op| op.invoke.key.as_str()).collect();
    let read = done.filter(|op| op.invoke.session == 0 && !op.invoke.strict);
    let found = read.filter(|op| op.ok().is_some_and(|end| end.value.is_some()));
    let found: BTreeSet<&str> = found.map(|op| op.invoke.key.as_str()).collect();
    (written.len(), written.intersection(&found).count())
}

/// Where no memory was lost, everything acknowledged is there.
pub(crate) fn all_is_readable(history: &History) {
    let (written, found) = readable(history);
    assert!(written > 0 && found == written, "{found} of {written} acknowledged keys can be read");
}

/// No write gave up for want of nodes where enough of them lived and the test said so. The checker `writable` sees
/// writes that certainly changed nothing; a coordinator that owns the key has written its own copy first, and says
/// `maybe`.
pub(crate) fn all_are_served(history: &History) {
    let given_up = |event: &Event| match event {
        Event::Maybe(end) if end.status == "unavailable" => Some(end.op),
        Event::Maybe(_) | Event::Ok(_) | Event::Fail(_) | Event::Invoke(_) => None,
        Event::Fault { .. } | Event::Founded { .. } | Event::Phase { .. } => None,
        Event::Flush { .. } | Event::Created { .. } | Event::Fact { .. } => None,
    };
    let given_up: BTreeSet<u64> = history.events.iter().filter_map(given_up).collect();
    let broken = history.ops().into_iter().find(|op| op.invoke.must && given_up.contains(&op.invoke.op));
    assert!(broken.is_none(), "it had to be served: {broken:?}");
}
