//! Links to nodes, and the requests that are pending on them. This layer routes no key and knows no ring.
//!
//! `connection` is one link, and `pending` holds its requests. `dialer` connects links over the sockets of `endpoints`.
//! `dial_pace` paces it. `events` carries notifications up to the engine, and `runtime` decides where the tasks run.

pub(crate) mod connection;
pub(crate) mod dial_pace;
pub(crate) mod dialer;
pub(crate) mod endpoints;
pub(crate) mod events;
pub(crate) mod pending;
pub(crate) mod runtime;
