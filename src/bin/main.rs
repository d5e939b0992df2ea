//! The `meshwork` binary: its allocator and its commit. The commands are in `meshwork_cli`.
//!
//! Each commit recompiles this crate, so it holds nothing else.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// Replaces the system allocator, because nodes allocate in many sizes and often free on another thread.
#[global_allocator]
static ALLOCATOR: meshwork_node::Releasing<mimalloc::MiMalloc> = meshwork_node::Releasing(mimalloc::MiMalloc);

fn main() -> ExitCode {
    meshwork_cli::run(Some(env!("BUILD_COMMIT")).filter(|commit| !commit.is_empty()))
}
