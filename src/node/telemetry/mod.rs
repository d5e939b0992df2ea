//! The node's telemetry: request statistics, hot keys, the slow log, predictions, rejections, log lines and traces.
//!
//! These modules only count and record. `worker` and `local` call them, and `http` serves the results.

pub(crate) mod hot_and_slow;
pub(crate) mod log;
pub(crate) mod predictions;
pub(crate) mod rejections;
pub(crate) mod request_stats;
#[cfg_attr(not(feature = "otlp"), path = "traces_noop.rs")]
pub(crate) mod traces;
pub(crate) mod turns;
