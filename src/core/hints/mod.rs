//! The writes that this node keeps for other nodes. `handoff` replays them.

pub mod store;

pub use store::{HintRefused, HintStore};
pub(crate) use store::{is_dead, is_over};
