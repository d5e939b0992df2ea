//! `meshwork dev`: a temporary mesh in this process, for experiments and tests.
//!
//! `nodes` starts and stops it, and `child` runs a command against it. While it runs, commands in other terminals find
//! it through the context `dev`. On exit the context is removed, and without `--dir` so are certificates and data.

mod child;
pub(super) mod nodes;

use crate::commands::serve::{self, resp};
use crate::context::{self, DevContext};
use crate::error::Failure;
use crate::output::{Output, paint};
use crate::signals::Signals;
use crate::{log, open_files};
use clap::Args;
use meshwork_node::config::LogFormat;
use nodes::{MeshSize, Nodes};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=16), value_name = "K")]
    pub(super) nodes: u16,
    /// Shards (threads and UDP ports) of each node
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=8), value_name = "K")]
    shards: u16,
    /// Memory limit of each node
    #[arg(long, default_value = "256MiB", value_parser = crate::args::size, value_name = "SIZE")]
    memory: u64,
    /// Give each node an SSD tier of this size for its cold values
    #[arg(long, value_parser = crate::args::size, value_name = "SIZE")]
    tier: Option<u64>,
    /// Keep certificates, node identities and durable namespaces in this directory for the next start
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Do not write a context for other terminals
    #[arg(long)]
    no_context: bool,
    /// Run this command against the mesh, then exit with its status
    #[arg(last = true, value_name = "CMD")]
    pub(super) command: Vec<std::ffi::OsString>,
}

/// `meshwork dev`; returns the exit code.
pub(crate) async fn run(args: DevArgs, output: Output) -> Result<u8, Failure> {
    // By default the nodes log only errors.
    let level = std::env::var("MESHWORK_LOG__LEVEL").unwrap_or_else(|_| "error".to_owned());
    drop(log::start(&level, LogFormat::Auto)?);
    serve::refuse_huge_pages();
    open_files::raise_to_portable_limit();
    let mut signals = Signals::new()?.and_hangup()?;
    let shape = MeshSize { nodes: args.nodes, shards: args.shards, memory: args.memory, tier: args.tier };
    let started = tokio::select! {
        started = Nodes::start(shape, args.dir.as_deref()) => started,
        signal = signals.next() => {
            output.say(format!("{signal}: not started"));
            // A command that never ran has not succeeded.
            return Ok(if args.command.is_empty() { 0 } else { child::code_of(signal) });
        }
    };
    let mut nodes = started?;
    let gateway = resp::serve_for_dev(&nodes.link(), &nodes.context(), args.memory)?;
    let redis = format!("redis://{}", gateway.address());
    let dev_context = if args.no_context { None } else { write_dev_context(&nodes, !args.command.is_empty(), output) };
    let ended = if args.command.is_empty() {
        watch(&nodes, &redis, dev_context.as_ref(), &mut signals, output).await
    } else {
        let (context, http) = (nodes.context(), nodes.http());
        let run = child::run(&args.command, &context, &http, &redis, &mut signals);
        tokio::select! {
            status = run => status,
            failure = nodes.broken() => Err(failure),
        }
    };
    drop(dev_context);
    drop(gateway);
    nodes.stop().await;
    ended
}

/// Writes the context. The mesh works without one, so a failure is only reported.
fn write_dev_context(nodes: &Nodes, yields: bool, output: Output) -> Option<DevContext> {
    context::write_dev_context(nodes.context(), yields).unwrap_or_else(|failure| {
        output.say(format!("no context for other terminals: {failure}"));
        None
    })
}

async fn watch(
    nodes: &Nodes,
    redis: &str,
    dev_context: Option<&DevContext>,
    signals: &mut Signals,
    output: Output,
) -> Result<u8, Failure> {
    let context = nodes.context();
    let object = json!({
        "seeds": context.seeds, "ca": context.ca, "cert": context.cert, "key": context.key, "http": nodes.http(),
        "redis": redis,
    });
    output.data(&object, |_| {
        format!(
            "export MESHWORK_SEEDS={} MESHWORK_CA={} MESHWORK_CERT={} MESHWORK_KEY={} MESHWORK_REDIS={redis}",
            context.seeds.join(","),
            context.ca.display(),
            context.cert.display(),
            context.key.display()
        )
    })?;
    let name = match dev_context {
        Some(dev_context) if dev_context.current => "meshwork",
        Some(_) => "meshwork --context dev",
        None => "meshwork",
    };
    let title = paint("meshwork dev", "1;32");
    let how = match dev_context {
        Some(_) => "In another terminal, no settings needed:",
        None => "In another terminal, after the line above:",
    };
    let http = nodes.http();
    let ready = match context.seeds.len() {
        1 => "1 node is ready".to_owned(),
        nodes => format!("{nodes} nodes are ready"),
    };
    output.say_after(
        &format!("\n  {title}"),
        format!(
            ": {ready}. {how}\n\n    {}\n    {}\n    {}\n    redis-cli -u {redis}\n\n  console: {}\n  \
         Press Ctrl-C to stop it; data in memory is then lost.\n",
            command(name, "set greeting hello"),
            command(name, "get greeting"),
            command(name, "status"),
            http.first().map_or("", String::as_str),
        ),
    );
    tokio::select! {
        signal = signals.next() => {
            output.say(format!("{signal}: stopping"));
            Ok(0)
        }
        failure = nodes.broken() => Err(failure),
    }
}

/// Builds an example command line. The options in `name` move after the subcommand, where clap expects them.
fn command(name: &str, words: &str) -> String {
    match name.split_once(' ') {
        Some((program, options)) => format!("{program} {words} {options}"),
        None => format!("{name} {words}"),
    }
}
