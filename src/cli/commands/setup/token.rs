//! `meshwork token join`: creates and revokes join tokens on the issuer's machine. The node need not run.
//!
//! The printed text has no command line with the token, because a shell would keep it in its history. On a terminal the
//! operator copies it to the prompt of `join`. Any other output may be a log, so its command names a private file.

use super::{directory, shell_word};
use crate::args::NodeArgs;
use crate::commands::{cert::refusal, config};
use crate::error::{Exit, Failure};
use crate::issuer::ledger::Ledger;
use crate::output::Output;
use crate::units;
use clap::Args;
use meshwork_node::Config;
use meshwork_transport::{Authority, issuer::JoinToken, rfc3339};
use serde::Serialize;
use std::{
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const TTL_MAX: Duration = Duration::from_secs(86_400);
/// The start of the names of the files with join tokens, in the issuer's directory.
const FILE_PREFIX: &str = "join-token-";
const ON_FIRST_MACHINE: &str = "run this on the machine of `meshwork init`, and name its meshwork.toml with --config";

#[derive(Debug, Args)]
pub(super) struct TtlArgs {
    /// How long the join token is valid, at most 24h
    #[arg(long, value_parser = ttl, default_value = "1h", value_name = "DURATION")]
    ttl: Duration,
}

fn ttl(text: &str) -> Result<Duration, String> {
    Some(units::span(text)?).filter(|ttl| *ttl <= TTL_MAX).ok_or_else(|| "take at most 24h".to_owned())
}

#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// The number of nodes that the token admits
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024), value_name = "COUNT")]
    nodes: u16,
    #[command(flatten)]
    ttl: TtlArgs,
    /// Revoke all join tokens, and create none
    #[arg(long, conflicts_with_all = ["nodes", "ttl"])]
    revoke: bool,
    /// The first node's configuration file [default: as for `serve`, else that of `init`]
    #[arg(long, env = "MESHWORK_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
}

/// A new token, and the command that uses it.
#[derive(Serialize)]
pub(super) struct JoinLine {
    command: String,
    issuer: String,
    token: String,
    nodes: u16,
    expires: String,
    /// The file with the token; `None` on a terminal, and for JSON.
    #[serde(skip)]
    file: Option<PathBuf>,
}

impl JoinLine {
    /// Adds a token to the ledger of the issuer that has this configuration.
    pub(super) fn create(config: &Config, nodes: u16, ttl: &TtlArgs, output: Output) -> Result<Self, Failure> {
        let directory = issuer_dir(config)?;
        let issuer = config.issuer_address.clone().ok_or_else(|| {
            Failure::usage("issuer.address is not set").next("set it to the address at which nodes reach this one")
        })?;
        let token = JoinToken::draw(&Authority::load(directory).map_err(refusal)?).map_err(failed)?;
        let expires = SystemTime::now() + ttl.ttl;
        let mut ledger = Ledger::open(directory).map_err(failed)?;
        remove_files(directory, TTL_MAX).map_err(failed)?;
        let needs_file = !output.is_json() && !io::stdout().is_terminal();
        let file = needs_file.then(|| write_file(directory, &token)).transpose();
        let file = file.map_err(|error| Failure::file(directory, &error))?;
        ledger.add_token(token.secret(), nodes, expires);
        ledger.store().map_err(failed)?;
        let command = format!("meshwork join {} --token {token}", shell_word(issuer.as_ref()));
        Ok(Self { command, issuer, token: token.to_string(), nodes, expires: rfc3339(expires), file })
    }

    fn text(&self) -> String {
        format!("Keep this join token secret:\n\n  {}\n\n{}", self.token, self.instruction())
    }

    /// As `text`, for output that may be the node's log. Only a terminal gets the token.
    pub(super) fn text_for_log(&self) -> String {
        if self.file.is_some() { self.instruction() } else { self.text() }
    }

    fn instruction(&self) -> String {
        let machines =
            if self.nodes == 1 { "1 more machine".to_owned() } else { format!("{} more machines", self.nodes) };
        let (run, issuer) =
            (format!("Run this on {machines} before {}", self.expires), shell_word(self.issuer.as_ref()));
        match &self.file {
            None => format!("{run}, and paste the token when it asks:\n\n  meshwork join {issuer}"),
            Some(file) => format!(
                "{run}. The file has the secret token.\n\
                 Copy it there, or leave the flag out and paste the token:\n\n  meshwork join {issuer} --token {}",
                shell_word(file)
            ),
        }
    }
}

/// Writes a token to a new file that only its owner can read, and returns the absolute path.
fn write_file(directory: &Path, token: &JoinToken) -> io::Result<PathBuf> {
    let mut file = tempfile::Builder::new().prefix(FILE_PREFIX).tempfile_in(std::path::absolute(directory)?)?;
    writeln!(file, "{token}")?;
    Ok(file.keep()?.1)
}

/// Removes the token files of at least this age.
fn remove_files(directory: &Path, age: Duration) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(FILE_PREFIX)
            && entry.metadata()?.modified()?.elapsed().unwrap_or_default() >= age
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// `meshwork token join`.
pub(crate) fn run(args: JoinTokenArgs, output: Output) -> Result<(), Failure> {
    let path = args.config.or_else(config::default_path).map_or_else(config_of_init, Ok)?;
    let mut config = config::load(&NodeArgs { config: Some(path), sets: Vec::new() })?;
    super::address::follow(&mut config);
    if !args.revoke {
        return output.data(&JoinLine::create(&config, args.nodes, &args.ttl, output)?, JoinLine::text);
    }
    let mut ledger = Ledger::open(issuer_dir(&config)?).map_err(failed)?;
    let revoked = ledger.revoke_tokens(SystemTime::now());
    ledger.store().map_err(failed)?;
    remove_files(issuer_dir(&config)?, Duration::ZERO).map_err(failed)?;
    output.data(&serde_json::json!({ "revoked": revoked }), |_| format!("revoked join tokens: {revoked}"))
}

/// The configuration in the only default directory that has an authority.
fn config_of_init() -> Result<PathBuf, Failure> {
    let entries = directory::default_parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten().flatten();
    let found: Vec<_> = entries.map(|it| it.path()).filter(|path| path.join(directory::AUTHORITY).exists()).collect();
    match &found[..] {
        [only] => Ok(only.join(directory::CONFIG)),
        [] => Err(Failure::usage("no node with the authority was found").next(ON_FIRST_MACHINE)),
        several => Err(Failure::usage(format!("several nodes have an authority: {several:?}"))
            .next("name the meshwork.toml of one with --config")),
    }
}

fn issuer_dir(config: &Config) -> Result<&Path, Failure> {
    let missing = || Failure::usage(format!("the node {} has no issuer.dir", config.node.name)).next(ON_FIRST_MACHINE);
    config.issuer_dir.as_deref().ok_or_else(missing)
}

fn failed(error: io::Error) -> Failure {
    Failure::new(Exit::Failed, error)
}
