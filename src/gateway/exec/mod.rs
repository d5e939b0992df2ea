//! The services for command handlers: reads and writes of keys, locks, the memory budgets, and the scheduler.
//!
//! A handler receives a [`context::Context`]. It writes strings through the context, and typed values through
//! `mutation`. Inside a transaction both use its `drafts`, so a handler is the same there.
//! This layer knows no command.

pub(crate) mod blocked_clients;
pub(crate) mod buffer_budget;
pub(crate) mod context;
pub(crate) mod drafts;
pub(crate) mod kept_budget;
pub(crate) mod mutation;
pub(crate) mod no_ops;
pub(crate) mod one_moment;
pub(crate) mod pages;
pub(crate) mod pool;
pub(crate) mod port;
pub(crate) mod read_batches;
mod receive_turns;
pub(crate) mod reply_budget;
pub(crate) mod reply_builder;
pub(crate) mod rights;
pub(crate) mod scheduler;
mod several_keys;
pub(crate) mod simple;
pub(crate) mod single_op;
pub(crate) mod snapshot;
pub(crate) mod steps;

use std::time::Duration;

/// Redis clients wait about this long for an answer.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
