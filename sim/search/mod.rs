//! The search for bugs over many runs.
//!
//! - `runner` runs seeds in parallel, and `probes` lists the rare events that they must reach.
//! - `shrink` reduces a failing plan, and `html` renders a run.
//! - `canaries` lists the planted bugs that the search must find.
//! - `expected` compares the failures of mix F29 with those that open bugs explain.

pub mod canaries;
pub mod expected;
pub mod html;
pub mod probes;
pub mod runner;
pub mod shrink;
