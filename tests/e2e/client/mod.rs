//! The Rust client against running nodes.

mod calls;
mod faults;
mod replicas;
mod watch;
