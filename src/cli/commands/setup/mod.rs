//! `meshwork init`, `join` and `token join`: set up a mesh with one command on each machine.
//!
//! `init` and `join` check the machine, write a node's directory, and then become `meshwork serve`. A failure before
//! the directory is complete leaves no file. [`crate::issuer`] is the other side of `join`.
//!
//! - `address`: finds this machine's address. `settings`: builds and checks the configuration.
//! - `directory`: the node's files.

pub(super) mod address;
mod directory;
pub(super) mod init;
pub(super) mod join;
mod settings;
pub(super) mod token;

use crate::context::{self, Context};
use crate::error::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use meshwork_node::Config;
use meshwork_transport::TlsFiles;
use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

/// The variable with the token of `join`.
const TOKEN_VARIABLE: &str = "MESHWORK_JOIN_TOKEN";

/// The flags that describe the node on this machine.
#[derive(Debug, Args)]
struct MachineArgs {
    /// This node's name [default: the host's name, with a number if it is taken]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The IP address or host name at which other machines reach this one [default: detected]
    #[arg(long, value_parser = address::host, value_name = "HOST")]
    advertise: Option<String>,
    /// Further names and addresses under which TLS clients connect, separated by commas; all nodes get those of `init`
    #[arg(long, value_delimiter = ',', value_parser = address::host, value_name = "HOST")]
    host: Vec<String>,
    /// The directory for the node's settings, keys and data [default: ~/.local/share/meshwork/ADDRESS]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// A setting for the node's file; can be repeated. Joining nodes inherit the first node's settings
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    sets: Vec<String>,
    /// Only write the files; `meshwork serve` or systemd starts the node
    #[arg(long)]
    no_start: bool,
}

/// Makes the mesh the current context, and returns the context's name. The node also works without one.
///
/// The context uses the node's certificate, which has an administrator's rights and is renewed.
fn add_context(config: &Config, seeds: Vec<String>, output: Output) -> Option<String> {
    let TlsFiles { ca, cert, key } = config.tls.files.clone();
    let added = context::add_current(&config.cluster.name, Context { seeds, ca, cert, key });
    added.inspect_err(|failure| output.say(format!("warning: no context was saved: {failure}"))).ok()
}

/// Parses a host name or an IP address.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    address::host(text)
}

/// The file beside a node's certificate in which `init` has saved a token that `matches`.
pub(super) fn saved_token(certificate: &Path, matches: impl Fn(&str) -> bool) -> Option<PathBuf> {
    let files = [directory::PASSWORD, directory::CONSOLE_TOKEN].map(|file| certificate.with_file_name(file));
    files.into_iter().find(|path| std::fs::read_to_string(path).is_ok_and(|text| matches(text.trim_end())))
}

/// A path as one word of a shell's command line.
fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-:".contains(it));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

fn serve_line(config: &Path) -> String {
    format!("meshwork serve --config {}", shell_word(config))
}

impl MachineArgs {
    /// The last paragraph of the result.
    fn next_steps(&self, config: &Path, context: Option<&String>) -> String {
        let context = context.map(|name| format!("`meshwork status` and other commands now use the context {name}.\n"));
        let start = match self.no_start {
            true => "Start the node with:",
            false => "The node now runs in this terminal. After a stop, start it with:",
        };
        format!("{}{start}\n\n  {}\n", context.unwrap_or_default(), serve_line(config))
    }

    /// Replaces this process with the node, which does not get the join token.
    fn start(&self, config: &Path) -> Result<(), Failure> {
        if self.no_start {
            return Ok(());
        }
        let serve = |program| {
            let mut command = Command::new(program);
            // The file has the values of these variables, unless a flag has overridden them.
            for (name, _) in std::env::vars_os() {
                if name.to_str().is_some_and(|name| name.starts_with("MESHWORK_") && name.contains("__")) {
                    command.env_remove(name);
                }
            }
            command.args(["serve", "--config"]).arg(config).env_remove(TOKEN_VARIABLE).exec()
        };
        let error = std::env::current_exe().map_or_else(|error| error, serve);
        Err(Failure::new(Exit::Failed, format!("the node is set up, but did not start: {error}"))
            .next(format!("run `{}`", serve_line(config))))
    }
}
