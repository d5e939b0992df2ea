//! The records of a run: the `history` of client requests with its `facts`, the `trace` hash that proves determinism,
//! and the `timeline` for the HTML page.

pub mod facts;
pub mod history;
pub mod timeline;
pub mod trace;
