//! The commands of the `meshwork` binary: the server, a temporary mesh for development, and the command-line client.
//!
//! `commands` has a file or folder for each command. The reports and changes themselves are in `meshwork_admin`. The
//! files beside this one are shared by commands, and import nothing from `commands`:
//!
//! - `args`: shared flags. `context` and `connect` turn them into a client.
//! - `output`, `error`, `dry_run`: printing and exit codes. `terminal` escapes user text; `secrets` redacts tokens.
//! - `log`, `traces`, `signals`, `runtime`: the setup of the process. `version`: the version and the commit.
//! - `bulk_write`: the writes of `import` and `restore`. `own_writes` tells them from those of other clients.
//! - `local_http`, `kubernetes_api`: requests to the local node and to Kubernetes. `http_response` parses the answers.
//! - `issuer`: admits joining nodes, and renews certificates. `atomic_file` replaces its files, and that of contexts.
//!
//! Results go to stdout, and messages to stderr. A panic ends the process with 101, unless the node contains it: a node
//! must not keep running without one of its shards.
//!
//! This crate is internal to the binary, and optimized for size. The path of a request belongs in the other crates.
#![forbid(unsafe_code)]

mod args;
mod atomic_file;
mod bulk_parts;
mod bulk_write;
mod commands;
mod connect;
mod context;
mod dry_run;
mod error;
mod http_response;
mod issuer;
mod kubernetes_api;
mod local_http;
mod log;
mod mesh_change;
mod open_files;
mod output;
mod own_writes;
mod runtime;
mod secrets;
mod signals;
mod terminal;
#[cfg(any(test, feature = "otlp"))]
mod trace_sampling;
#[cfg(feature = "otlp")]
mod traces;
mod version;

use meshwork_admin::units;

use commands::Cli;
use error::{Exit, Failure};
use output::Output;
use std::process::ExitCode;

/// The exit code of a panic in Rust's main thread.
const PANICKED: i32 = 101;

/// Runs the command line of this process. `commit` is the one that the binary was built from, if that is known.
pub fn run(commit: Option<&'static str>) -> ExitCode {
    if let Some(commit) = commit {
        version::set_commit(commit);
        meshwork_node::announce_commit(commit);
    }
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        if !meshwork_node::contains_panics() {
            std::process::exit(PANICKED);
        }
    }));
    let cli = match Cli::read(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            output::usage(&error);
            // Nagios reads 2 as CRITICAL, but an invalid command line says nothing about the mesh.
            let says = |name: &str| std::env::args_os().any(|word| word == name);
            let is_check = says("check") && !says("config");
            return match (error.use_stderr(), is_check) {
                (false, _) => ExitCode::SUCCESS,
                (true, false) => ExitCode::from(Exit::Usage as u8),
                (true, true) => ExitCode::from(commands::CHECK_UNKNOWN),
            };
        }
    };
    let output = Output::new(cli.output, cli.quiet);
    let failed = |failure: Failure| {
        output.failure(&failure);
        ExitCode::from(failure.exit as u8)
    };
    #[cfg(feature = "otlp")]
    let _traces = match traces::start(cli.command.is_single_request()) {
        Ok(traces) => traces,
        Err(failure) => return failed(failure),
    };
    cli.command.run(output).map_or_else(failed, ExitCode::from)
}
