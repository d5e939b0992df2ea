//! The Rust client against running nodes.

mod calls;
mod replicas;
mod watch;
