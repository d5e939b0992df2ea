//! The Rust client against running nodes.

mod calls;
mod released_types;
mod replicas;
mod watch;
