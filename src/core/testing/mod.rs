//! Rigs that drive the core in virtual time. The tests in `tests/` and `control/tests/` and the simulator use them.
//!
//! - `rig`: a few shards with a simulated network and clocks, and the loop that jumps from one event to the next.
//! - `call`: client requests for that rig, and their replies.
//! - `faults`: the faults and layout changes that a test can cause in that rig.
//! - `disk`: a simulated disk, which can lose power.
//! - `aside`: the files of refused values.
//! - `tier`: a simulated SSD tier.
//! - `control_rig`: a few control planes, without shards.
//!
//! Nothing here is part of a node. It is behind the feature `testing`, which only tests turn on.

mod aside;
pub(crate) mod call;
pub mod control_rig;
pub mod disk;
mod faults;
pub(crate) mod rig;
pub mod tier;

pub use call::{Call, CallResult, Ticket};
pub use rig::{Fate, Rig, RigConfig};
