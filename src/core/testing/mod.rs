//! Rigs that drive the core in virtual time, for its own tests and for the simulator.
//!
//! - `rig`: a few shards, messages on their way, cuts, clocks, and the loop that jumps from one event to the next.
//! - `call`: requests of clients, and their replies.
//! - `control_rig`: the same for the control plane.
//! - `faults`: the faults that a test can cause.
//! - `disk`: the records that a process finds after a restart; `durability` and `kept` (tests): promises about them.
//! - `forwarding` (tests): requests at nodes that do not own the key.
//! - `edits` (tests): counters and sets that several nodes change at once.
//! - `concurrent` (tests): changes of the current value beside other writes.
//! - `derived` (tests): writes on outdated copies; `late` (tests): attempts that their senders gave up.
//! - `rules` (tests): limits of namespaces.
//! - `winners` (tests): conditional writes, and their one winner; `carried_votes` (tests): votes that come with them.
//! - `handoff` (tests): hints and read repair; `flushes` (tests): namespaces that are emptied.
//! - `full_memory` (tests): errors and large values when memory is full.
//! - `early_collection` (tests): garbage that goes before its time, and what must not come back.
//! - `steps` (tests): expiry and versions while the mesh's time changes.
//! - `schedules`, `promises`, `breakers`, `transitions`, `shrinking` and `soak` (tests): schedules that broke earlier rules, by
//!   name, and many random ones.
//!
//! Nothing here is part of a node. It is behind the feature `testing`, which only tests turn on.

#[cfg(test)]
mod alone;
#[cfg(test)]
mod breakers;
mod call;
#[cfg(test)]
mod carried_votes;
#[cfg(test)]
mod concurrent;
pub mod control_rig;
#[cfg(test)]
mod derived;
pub mod disk;
#[cfg(test)]
mod durability;
#[cfg(test)]
mod early_collection;
#[cfg(test)]
mod edits;
#[cfg(test)]
mod entropy;
mod faults;
#[cfg(test)]
mod flushes;
#[cfg(test)]
mod forgotten;
#[cfg(test)]
mod forwarding;
#[cfg(test)]
mod full_memory;
#[cfg(test)]
mod handoff;
#[cfg(test)]
mod hits;
#[cfg(test)]
mod kept;
#[cfg(test)]
mod late;
#[cfg(test)]
mod promises;
#[cfg(test)]
mod regained;
#[cfg(test)]
mod rests;
mod rig;
#[cfg(test)]
mod rules;
#[cfg(test)]
mod schedules;
#[cfg(test)]
mod shrinking;
#[cfg(test)]
mod soak;
#[cfg(test)]
mod steps;
#[cfg(test)]
mod transitions;
#[cfg(test)]
mod winners;

pub use call::{Answer, Call, Ticket};
pub use rig::{Fate, Rig, RigConfig};
