//! The end-to-end tests: real `meshwork` processes, asked as users ask them.
//!
//! They are one binary, so that `support` is compiled and linked once. Run a part by its module path:
//! `cargo test --workspace --test e2e redis::lists`.

mod cli;
mod client;
mod cluster;
mod combinations;
mod http;
mod redis;
mod regions;
mod security;
mod support;
