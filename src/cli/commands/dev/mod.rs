//! `meshwork dev`: a temporary mesh in this process, for experiments and tests.
//!
//! `nodes` starts and stops it, and `child` runs a command against it. While it runs, commands in other terminals find
//! it through the context `dev`. On exit the context is removed, and without `--dir` so are certificates and data.
//! `regions` starts several linked meshes, and `relay` delays the packets between them.

mod child;
pub(super) mod nodes;
mod regions;
mod relay;

use crate::commands::serve::{self, resp};
use crate::context::{self, Context, DEV, DevContext};
use crate::error::Failure;
use crate::output::{Output, paint};
use crate::signals::Signals;
use crate::{log, open_files};
use clap::Args;
use futures_util::future::{join_all, select_all};
use meshwork_core::namespace::Eviction;
use meshwork_node::config::LogFormat;
use nodes::{MeshSize, Nodes};
use relay::Relay;
use serde::Serialize;
use serde_json::json;
use std::{path::PathBuf, time::Duration};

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
    /// How keys find their owners. With slots, each node has a Redis port, and they form a Redis Cluster
    #[arg(long, default_value = "hash", value_parser = ["hash", "slots"], value_name = "KIND")]
    placement: String,
    /// When memory is full: evict only keys with an expiry (volatile), any key as a pure cache (on), or nothing (none)
    #[arg(long, default_value = "volatile", value_parser = Eviction::ALL.map(Eviction::name))]
    eviction: String,
    /// The first Redis port; 0 takes a free one [default: 6379; with a command, JSON output or --no-context, the next
    /// free one]
    #[arg(long, value_name = "PORT")]
    redis_port: Option<u16>,
    /// Start 2 or 3 linked meshes, the regions eu, us and ap; each has --nodes nodes
    #[arg(long, value_parser = clap::value_parser!(u16).range(2..=3), value_name = "K")]
    regions: Option<u16>,
    /// Round-trip time between the regions, such as 75ms [default: 0]
    #[arg(long, requires = "regions", value_parser = regions::delay, value_name = "DURATION")]
    delay: Option<Duration>,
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
    let has_slots = args.placement == "slots";
    let eviction =
        Eviction::ALL.map(Eviction::name).into_iter().find(|name| *name == args.eviction).expect("clap has checked it");
    let DevArgs { nodes, shards, memory, tier, .. } = args;
    let shape = MeshSize { nodes, shards, memory, tier, has_slots, eviction };
    // A person's `redis-cli` would reach the program that has the port. Programs are told the address.
    let is_for_person = args.command.is_empty() && !args.no_context && !output.is_json();
    let is_port_fixed = is_for_person || args.redis_port.is_some();
    let started = tokio::select! {
        started = start(&args, shape) => started,
        signal = signals.next() => {
            output.say(format!("{signal}: not started"));
            // A command that never ran has not succeeded.
            return Ok(if args.command.is_empty() { 0 } else { child::code_of(signal) });
        }
    };
    let (mut meshes, _relays) = started?;
    let (mut gateways, mut accesses) = (Vec::new(), Vec::new());
    for nodes in &meshes {
        let first = gateways.len();
        for link in nodes.links().take(if has_slots { usize::MAX } else { 1 }) {
            let ports = resp::dev_ports(args.redis_port, is_port_fixed && gateways.is_empty());
            gateways.push(resp::serve_for_dev(&link, &nodes.context(), memory, has_slots, ports)?);
        }
        let redis = format!("redis://{}", gateways[first].address());
        accesses.push(Access { name: nodes.cluster(), context: nodes.context(), http: nodes.http(), redis, has_slots });
    }
    let contexts =
        if args.no_context { Vec::new() } else { write_contexts(&accesses, args.command.is_empty(), output) };
    let run = async {
        if !args.command.is_empty() {
            return child::run(&args.command, &accesses, &mut signals).await;
        }
        announce(&accesses, contexts.first(), output)?;
        let signal = signals.next().await;
        output.say(format!("{signal}: stopping"));
        Ok(0)
    };
    let ended = tokio::select! {
        status = run => status,
        (failure, ..) = select_all(meshes.iter().map(|nodes| Box::pin(nodes.broken()))) => Err(failure),
    };
    drop(contexts);
    drop(gateways);
    join_all(meshes.iter_mut().map(Nodes::stop)).await;
    ended
}

/// Starts the mesh, or one for each region.
async fn start(args: &DevArgs, shape: MeshSize) -> Result<(Vec<Nodes>, Vec<Relay>), Failure> {
    match args.regions {
        Some(count) => regions::start(count, shape, args.dir.as_deref(), args.delay.unwrap_or_default()).await,
        None => Ok((vec![Nodes::start(shape, args.dir.as_deref()).await?], Vec::new())),
    }
}

/// The ways to reach one mesh.
#[derive(Serialize)]
struct Access {
    /// The cluster's name, which is also the region's.
    name: &'static str,
    #[serde(flatten)]
    context: Context,
    http: Vec<String>,
    redis: String,
    #[serde(skip)]
    has_slots: bool,
}

impl Access {
    fn context_name(&self) -> String {
        format!("{DEV}-{}", self.name)
    }

    fn export(&self) -> String {
        let Context { seeds, ca, cert, key } = &self.context;
        format!(
            "export MESHWORK_SEEDS={} MESHWORK_CA={} MESHWORK_CERT={} MESHWORK_KEY={} MESHWORK_REDIS={}",
            seeds.join(","),
            ca.display(),
            cert.display(),
            key.display(),
            self.redis
        )
    }

    fn redis_cli(&self) -> String {
        format!("redis-cli{} -u {}", if self.has_slots { " -c" } else { "" }, self.redis)
    }

    fn console(&self) -> &str {
        self.http.first().map_or("", String::as_str)
    }
}

/// Writes the context `dev` for the first mesh, then one for each region. The meshes work without contexts, so a
/// failure is only reported.
fn write_contexts(meshes: &[Access], is_for_terminals: bool, output: Output) -> Vec<DevContext> {
    let regions = meshes.iter().filter(|_| meshes.len() > 1).map(|mesh| (mesh.context_name(), mesh));
    let write = |(name, mesh): (String, &Access)| {
        context::write_dev_context(&name, mesh.context.clone(), is_for_terminals).unwrap_or_else(|failure| {
            output.say(format!("no context for other terminals: {failure}"));
            None
        })
    };
    std::iter::once((DEV.to_owned(), &meshes[0])).chain(regions).map_while(write).collect()
}

/// Prints how to reach the meshes.
fn announce(meshes: &[Access], dev_context: Option<&DevContext>, output: Output) -> Result<(), Failure> {
    let first = &meshes[0];
    let Access { context, http, redis, .. } = first;
    let mut object = json!({
        "seeds": context.seeds, "ca": context.ca, "cert": context.cert, "key": context.key, "http": http,
        "redis": redis,
    });
    if meshes.len() > 1 {
        object["regions"] = json!(meshes);
    }
    output.stream(&object, |_| first.export())?;
    let text = if meshes.len() > 1 { regions_text(meshes, dev_context.is_some()) } else { text(first, dev_context) };
    output.say_after(
        &format!("\n  {}", paint("meshwork dev", "1;32")),
        format!(": {text}\n  Press Ctrl-C to stop it; data in memory is then lost.\n"),
    );
    Ok(())
}

fn text(mesh: &Access, dev_context: Option<&DevContext>) -> String {
    let name = match dev_context {
        Some(dev_context) if dev_context.current => "meshwork",
        Some(_) => "meshwork --context dev",
        None => "meshwork",
    };
    let how = match dev_context {
        Some(_) => "In another terminal, no settings needed:",
        None => "In another terminal, after the line above:",
    };
    let ready = match mesh.context.seeds.len() {
        1 => "1 node is ready".to_owned(),
        nodes => format!("{nodes} nodes are ready"),
    };
    format!(
        "{ready}. {how}\n\n    {}\n    {}\n    {}\n    {}\n\n  console: {}",
        command(name, "set greeting hello"),
        command(name, "get greeting"),
        command(name, "status"),
        mesh.redis_cli(),
        mesh.console(),
    )
}

fn regions_text(meshes: &[Access], has_contexts: bool) -> String {
    let mut lines = vec![format!("{} regions are ready, and share the namespace default.\n", meshes.len())];
    for mesh in meshes {
        lines.push(format!("    {}: {}   console: {}", mesh.name, mesh.redis_cli(), mesh.console()));
        lines.extend((!has_contexts).then(|| format!("        {}", mesh.export())));
    }
    if has_contexts {
        let (first, second) = (meshes[0].context_name(), meshes[1].context_name());
        lines.push("\n  In another terminal:\n".to_owned());
        lines.push(format!("    meshwork set greeting hello --context {first}"));
        lines.push(format!("    meshwork get greeting --context {second}"));
        lines.push(format!("    meshwork region status --context {first}"));
    }
    lines.join("\n") + "\n"
}

/// Builds an example command line. The options in `name` move after the subcommand, where clap expects them.
fn command(name: &str, words: &str) -> String {
    match name.split_once(' ') {
        Some((program, options)) => format!("{program} {words} {options}"),
        None => format!("{name} {words}"),
    }
}
