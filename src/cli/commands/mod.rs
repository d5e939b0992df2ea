//! The commands of `meshwork`: their list, and the dispatch to the file that implements each.
//!
//! A command's file also declares its arguments. Flags that several commands share are in [`crate::args`]. The doc
//! comments of commands and flags are their help texts, and the source of `docs/reference/cli.md`.

mod backup;
mod bench;
mod cert;
mod check;
mod config;
mod context;
mod database;
mod dev;
mod help;
mod hints;
mod host;
mod hot_and_slow;
mod import;
mod key;
mod keys;
mod layout;
mod namespace;
mod region;
mod serve;
mod setup;
mod status;
mod support_bundle;
mod token;
mod top;
mod upgrade;

use crate::args::{ClientArgs, KeyArgs, NodeArgs};
use crate::error::Failure;
use crate::output::{Format, Output};
use crate::runtime::block_on;
use crate::version::Version;
pub(crate) use check::UNKNOWN as CHECK_UNKNOWN;
use clap::{FromArgMatches, Parser, Subcommand};
use std::ffi::OsString;

/// A replicated cache without a primary, for Redis clients and Rust programs
#[derive(Debug, Parser)]
#[command(name = "meshwork", version, propagate_version = true, arg_required_else_help = true, max_term_width = 100)]
pub(crate) struct Cli {
    /// Format of the result on stdout
    #[arg(short, long, global = true, value_enum, default_value_t, value_name = "FORMAT", help_heading = help::GLOBAL)]
    pub(crate) output: Format,
    /// Print only results and errors
    #[arg(short, long, global = true, help_heading = help::GLOBAL)]
    pub(crate) quiet: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses a command line, program name first. A request for help or the version is returned as an error, too.
    pub(crate) fn read(words: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Self, clap::Error> {
        Self::from_arg_matches(&help::command().try_get_matches_from(words)?)
    }
}

// A new command also needs a place in `help::GROUPS`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a temporary mesh on this machine, or run one command against it
    Dev(dev::DevArgs),
    /// Set up and run the first node of a new mesh, and print the line for the others
    Init(setup::init::InitArgs),
    /// Set up and run a further node, with the line that `init` has printed
    Join(setup::join::JoinArgs),
    /// Run a node
    Serve(NodeArgs),
    /// Print or validate a node's configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Read a value
    Get(KeyArgs),
    /// Write a value
    Set(keys::SetArgs),
    /// Delete a key
    Del(keys::DelArgs),
    /// Change the expiry of a key
    Touch(keys::TouchArgs),
    /// List the keys of a namespace
    Scan(keys::scan::ScanArgs),
    /// Print changes to keys as they happen
    Watch(keys::watch::WatchArgs),
    /// Create, list, change, flush and delete namespaces
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Map the databases of Redis clients to namespaces
    #[command(subcommand)]
    Database(database::DatabaseCommand),
    /// Copy the keys of a running Redis or of its files into the mesh
    Import(import::ImportArgs),
    /// Copy the keys of the mesh into a running Redis
    Export(import::export::ExportArgs),
    /// Write the whole mesh, or one namespace, to a file without downtime
    Backup(backup::BackupArgs),
    /// Load a backup into the mesh; existing keys are kept by default
    Restore(backup::RestoreArgs),
    /// Show members, health, layout and memory
    Status(ClientArgs),
    /// Check the health of the mesh or of one node
    ///
    /// The exit code is that of a Nagios plugin: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.
    Check(check::CheckArgs),
    /// Show live request rates, latency, hit ratio and memory
    Top(top::TopArgs),
    /// List the most-read keys, from a sample of the last 10 seconds
    Hot(hot_and_slow::TrafficArgs),
    /// List recent requests that took more than 50 ms, and why
    Slow(hot_and_slow::TrafficArgs),
    /// List the keys with the largest values
    Largest(keys::largest::LargestArgs),
    /// Show hints: writes kept for nodes that were unreachable
    Hints(ClientArgs),
    /// Show every replica of a key, and what will repair a difference
    Explain(KeyArgs),
    /// Collect status, metrics, configuration and log in one archive
    ///
    /// The archive contains no keys, values or secrets.
    SupportBundle(support_bundle::BundleArgs),
    /// Measure throughput, latency and hit ratio
    Bench(Box<bench::BenchArgs>),
    /// Drain, remove or replace nodes
    #[command(subcommand)]
    Node(layout::node::NodeCommand),
    /// Show each node's share of the ring, or the owners of a key
    #[command(subcommand)]
    Ring(status::RingCommand),
    /// Show and change the layout: staged changes, weights, zones
    #[command(subcommand)]
    Plan(layout::plan::PlanCommand),
    /// Finish a layout change that waits for lost nodes
    #[command(subcommand)]
    Layout(layout::LayoutCommand),
    /// Show which version each node runs, and finish an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Link this mesh to other regions, and show their lag
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Create and revoke certificates for nodes, services and administrators
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Manage the host names under which TLS clients connect to any node
    #[command(subcommand)]
    Host(host::HostCommand),
    /// Add, rotate and revoke Redis passwords and other tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Create keys that encrypt the files of nodes, and backups
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Choose the mesh that commands connect to by default
    #[command(subcommand)]
    Context(context::ContextCommand),
    /// Print the completion script for a shell
    Completions(help::completions::CompletionsArgs),
    /// Write the manual pages
    Man(help::completions::ManArgs),
    /// Print the version and the commit
    Version,
}

impl Command {
    /// Runs the command, and returns the exit code of the process.
    pub(crate) fn run(self, output: Output) -> Result<u8, Failure> {
        let done = match self {
            Self::Dev(args) => return block_on(dev::run(args, output)),
            Self::Init(args) => setup::init::run(&args, output),
            Self::Join(args) => block_on(setup::join::run(args, output)),
            Self::Serve(args) => block_on(serve::run(args, output)),
            Self::Config(command) => config::run(command, output),
            Self::Get(args) => block_on(keys::get(args, output)),
            Self::Set(args) => block_on(keys::set(args, output)),
            Self::Del(args) => block_on(keys::delete(args, output)),
            Self::Touch(args) => block_on(keys::touch(args, output)),
            Self::Scan(args) => block_on(keys::scan::run(args, output)),
            Self::Watch(args) => block_on(keys::watch::run(args, output)),
            Self::Namespace(command) => block_on(namespace::run(command, output)),
            Self::Database(command) => block_on(database::run(command, output)),
            Self::Import(args) => block_on(import::run(args, output)),
            Self::Export(args) => block_on(import::export::run(args, output)),
            Self::Backup(args) => block_on(backup::backup(args, output)),
            Self::Restore(args) => block_on(backup::restore(args, output)),
            Self::Status(args) => block_on(status::status(args, output)),
            Self::Check(args) => return check::run(&args, output),
            Self::Top(args) => block_on(top::run(args, output)),
            Self::Hot(args) => block_on(hot_and_slow::hot(args, output)),
            Self::Slow(args) => block_on(hot_and_slow::slow(args, output)),
            Self::Largest(args) => block_on(keys::largest::run(args, output)),
            Self::Hints(args) => block_on(hints::run(args, output)),
            Self::Explain(args) => block_on(keys::explain::run(args, output)),
            Self::SupportBundle(args) => block_on(support_bundle::run(args, output)),
            Self::Bench(args) => bench::run(&args, output),
            Self::Node(command) => block_on(layout::node::run(command, output)),
            Self::Ring(command) => block_on(status::ring(command, output)),
            Self::Plan(command) => block_on(layout::plan::run(command, output)),
            Self::Layout(command) => block_on(layout::run(command, output)),
            Self::Upgrade(command) => block_on(upgrade::run(command, output)),
            Self::Region(command) => block_on(region::run(command, output)),
            Self::Cert(command) => cert::run(command, output),
            Self::Host(command) => block_on(host::run(command, output)),
            Self::Token(command) => token::run(command, output),
            Self::Key(command) => key::run(command, output),
            Self::Context(command) => context::run(command, output),
            Self::Completions(args) => help::completions::completions(&args, output),
            Self::Man(args) => help::completions::man(&args, output),
            Self::Version => output.data(&Version::own(), Version::text),
        };
        done.map(|()| 0)
    }

    /// Whether the command sends exactly one request for a key.
    #[cfg(feature = "otlp")]
    pub(crate) fn is_single_request(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Set(_) | Self::Del(_) | Self::Touch(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(line: &str) -> String {
        let words = std::iter::once("meshwork").chain(line.split_whitespace());
        Cli::read(words).expect_err("must be refused").to_string()
    }

    #[test]
    fn the_command_line_is_consistent() {
        help::command().debug_assert();
    }

    #[test]
    fn bad_words_are_refused_with_what_was_wrong_and_a_form_that_works() {
        assert!(refused("set k v --ttl 0s").contains("above zero"));
        assert!(refused("set k v --ttl 900000d").contains("2500"));
        assert!(refused("get k --consistency r=0").contains("r=1"));
        assert!(refused("dev --memory lots").contains("256MiB"));
        assert!(refused("dev --nodes 0").contains("1..=16"));
        assert!(refused("dev --regions 4").contains("2..=3"));
        assert!(refused("dev --delay 75ms").contains("--regions"));
        assert!(refused("dev --regions 2 --delay 75").contains("75ms"));
        assert!(refused("stauts").contains("status"));
        assert!(refused("bench --writes 101").contains("100"));
        assert!(refused("bench --rate 10 --in-flight 0").contains("0"));
        assert!(refused("bench --like twitter:cluster5").contains("cluster52"));
        assert!(refused("bench --workload z").contains("a, b, c"));
    }

    #[test]
    fn a_command_after_two_dashes_keeps_its_own_flags() {
        let cli = Cli::read("meshwork dev --nodes 2 -- meshwork bench -o json --seconds 1".split(' ')).unwrap();
        let Command::Dev(dev) = cli.command else { panic!("parsed another command") };
        assert_eq!(dev.nodes, 2);
        assert_eq!(dev.command.len(), 6);
        assert_eq!(cli.output, Format::Table);
    }

    #[test]
    fn the_form_may_stand_before_or_after_the_command() {
        for line in ["meshwork -o json version", "meshwork version -o json"] {
            assert_eq!(Cli::read(line.split(' ')).unwrap().output, Format::Json);
        }
    }
}
