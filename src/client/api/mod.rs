//! The public handles and the builders of their calls. They run on `engine`.
//!
//! - `builder` makes a `mesh`, which has `namespace` views. `control` sends control messages, and
//!   `clock_wait` prepares a flush.
//! - `operations` has the calls on one key, `batch` those on many keys, and `scan` and `watch` the sequences.
//! - `typed`, `typed_scan` and `update` use a program's own types. `stream_adapter` turns sequences into streams.
//! - `get_or_load` is the read-through cache, and `lease` coordinates its loads across processes.
//! - `embedded`, `embedded_reads`, `permissions`, `set_once` and `transaction` are hidden items for the servers that
//!   run inside a node.

pub(crate) mod batch;
pub(crate) mod builder;
mod clock_wait;
mod control;
pub(crate) mod embedded;
mod embedded_reads;
pub(crate) mod get_or_load;
mod lease;
pub(crate) mod mesh;
pub(crate) mod namespace;
pub(crate) mod operations;
pub(crate) mod permissions;
pub(crate) mod scan;
mod set_once;
mod stream_adapter;
pub(crate) mod transaction;
pub(crate) mod typed;
pub(crate) mod typed_scan;
pub(crate) mod update;
pub(crate) mod watch;
