//! Runs calls: routing, retries, shortcuts and the near cache. It builds on `net`, and knows neither `Mesh` nor
//! `Namespace`.
//!
//! - One call: `call` is its state machine, and the place to start reading. `op` is its operation, `router`
//!   chooses its link, `retry` handles failed attempts, and `decode` reads its response. `edit_ids` makes an edit
//!   safe to retry.
//! - Shortcuts: `shortcut` says when one is allowed. `inline` uses the embedded node, and `direct_read` reads a
//!   quorum without a coordinator.
//! - Around a call: `near_cache`, `session`, `single_flight` and `traces`.
//! - For all calls: `shared` is the client's state. `refresh` and `health` are its background tasks, and `subscription`
//!   polls nodes for changed keys.

pub(crate) mod call;
pub(crate) mod decode;
pub(crate) mod direct_read;
mod edit_ids;
pub(crate) mod first_attempt;
mod health;
pub(crate) mod inline;
mod near_cache;
pub(crate) mod op;

mod refresh;
mod retry;
pub(crate) mod router;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod shortcut;
pub(crate) mod single_flight;
pub(crate) mod subscription;
#[cfg_attr(not(feature = "otlp"), path = "traces_noop.rs")]
pub(crate) mod traces;
