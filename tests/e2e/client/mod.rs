//! The Rust client against running nodes.

mod calls;
mod watch;
