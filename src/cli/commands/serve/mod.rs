//! `meshwork serve`: runs a node as a process, with its Redis port and its HTTP API.
//!
//! The node itself is `meshwork_node`; this file handles logging, signals, process limits and the exit code. The first
//! SIGINT or SIGTERM stops gracefully, and a second one exits at once. `sigterm` has the steps that come before
//! that stop. SIGHUP reloads the configuration and the certificates.

pub(super) mod http;
mod pod;
pub(super) mod resp;
mod sigterm;
mod stop_turn;
mod systemd;

use crate::args::NodeArgs;
use crate::commands::config::load;
use crate::commands::setup::address;
use crate::error::{Exit, Failure};
use crate::issuer;
use crate::log::{self, SetLevel};
use crate::output::Output;
use crate::signals::{Signals, listen};
use meshwork_gateway::Access;
use meshwork_node::{Node, NodeHandle, Reloaded, StartError, Stopped};
use rustix::{fs::Mode, process::umask};
use std::sync::Arc;
use tokio::signal::unix::SignalKind;

/// `meshwork serve`.
pub(crate) async fn run(args: NodeArgs, output: Output) -> Result<(), Failure> {
    // Install the handlers first: for process 1 of a container, the kernel drops signals that have no handler.
    let mut signals = Signals::new()?;
    let mut hangup = listen(SignalKind::hangup())?;
    let mut config = load(&args)?;
    let set_level = log::start(&config.log.level, config.log.format)?;
    issuer::member_list::apply(&mut config);
    if let Some(advertise) = address::follow(&mut config)
        && let Err(failure) = crate::context::add_own_seed(&config.tls.files.cert, &advertise)
    {
        tracing::warn!(error = failure.what, "the context of this node may lack its address");
    }
    if !config.huge_pages {
        refuse_huge_pages();
    }
    crate::open_files::raise_to_maximum();
    meshwork_node::bound_resident_memory(&config);
    // The storage engine creates its files with the default mode.
    umask(Mode::RWXG | Mode::RWXO);
    let (resp, cluster, files) = (config.resp.listen, config.resp.emulates_cluster, config.tls.files.clone());
    let mut options = resp::options(config.memory.bytes());
    options.transaction_timeout = config.resp.transaction_timeout;
    (options.splits_keys, options.allows_tls12) = (config.resp.splits_keys, config.resp.allows_tls12);
    options.redirects = config.resp.redirects;
    options.allows_plaintext = config.resp.allows_plaintext;
    options.lists_mesh_clients = config.resp.lists_mesh_clients;
    options.orders_all_commands = config.resp.orders_all_commands;
    options.orders_writes = config.resp.orders_writes;
    options.sentinel_masters.clone_from(&config.resp.sentinel_masters);
    options.hostname.clone_from(&config.resp.hostname);
    options.access = Some(Access { certificates: files.clone(), tokens: config.resp.tokens.clone() });
    for (number, name) in config.resp.databases.iter().enumerate() {
        match options.databases.get_mut(number) {
            Some(database) => database.clone_from(name),
            None => options.databases.push(name.clone()),
        }
    }
    let node = tokio::select! {
        started = Node::start(config) => Arc::new(started.map_err(start_failure)?),
        // No request has been acknowledged yet, and loading a large store can take minutes, so exit at once.
        signal = signals.next() => {
            output.say(format!("{signal}: stopped before the node had started"));
            return Ok(());
        }
    };
    http::serve(&node, &files);
    let pod = pod::Pod::of(&node);
    options.cluster = cluster.then(|| node.addresses().advertise.ip());
    options.sentinel = (!options.sentinel_masters.is_empty()).then(|| node.addresses().advertise.ip());
    let gateway = resp.map(|address| resp::serve(address, node.link(), &files, options)).transpose()?;
    tokio::spawn(issuer::server::run(node.clone()));
    tokio::spawn(issuer::new_mesh::complete(node.clone()));
    tokio::spawn(issuer::renewal::run(node.clone()));
    tokio::spawn(issuer::token_files::prune(node.clone()));
    tokio::spawn(issuer::member_list::keep(node.clone()));
    let addresses = node.addresses();
    let http = addresses.http.map_or_else(String::new, |http| {
        let scheme = if http.ip().is_loopback() { "http" } else { "https" };
        format!(", {scheme}://{http}")
    });
    let resp = gateway.as_ref().map_or_else(String::new, |gateway| format!(", redis://{}", gateway.address()));
    output.say(format!(
        "listening on {} ({} shards){http}{resp}; waiting for the mesh",
        addresses.listen, addresses.shards
    ));
    // A new mesh needs several started nodes, so readiness must not wait for the layout.
    systemd::notify("READY=1");
    let ended_at_once = |signal| Failure::new(Exit::Failed, format!("{signal} again: ended at once"));
    let ended = loop {
        tokio::select! {
            why = node.stopped() => break why,
            _ = hangup.recv() => reload(&args, &node, &set_level),
            signal = signals.next() => {
                output.say(format!("{signal}: stopping"));
                systemd::notify("STOPPING=1");
                if signal == "SIGTERM" {
                    tokio::select! {
                        () = sigterm::prepare_stop(&node, pod.as_ref(), output) => {}
                        why = node.stopped() => break why,
                        signal = signals.next() => return Err(ended_at_once(signal)),
                    }
                }
                drop(gateway);
                tokio::select! {
                    stopped = node.stop() => break stopped.err().unwrap_or(Stopped::Requested),
                    signal = signals.next() => return Err(ended_at_once(signal)),
                }
            }
        }
    };
    match ended {
        Stopped::Requested => Ok(()),
        Stopped::Refused { .. } => Err(Failure::new(Exit::Refused, ended)),
        _ => Err(Failure::new(Exit::Failed, ended)),
    }
}

/// Reloads the configuration on SIGHUP. An invalid file changes nothing.
fn reload(args: &NodeArgs, node: &NodeHandle, set_level: &SetLevel) {
    let mut config = match load(args) {
        Ok(config) => config,
        Err(failure) => {
            tracing::error!(
                error = failure.what,
                "the configuration was read again and cannot be used: nothing changed"
            );
            return;
        }
    };
    issuer::member_list::apply(&mut config);
    address::follow(&mut config);
    let level = config.log.level.clone();
    let Reloaded { applied, restart, .. } = node.reload(config);
    // Log this before the new level can hide it.
    if !restart.is_empty() {
        tracing::warn!(settings = restart.join(", "), "these settings have changed and need a restart of this node");
    }
    let applied = if applied.is_empty() { "nothing".to_owned() } else { applied.join(", ") };
    tracing::info!(applied, "configuration and certificate files read again");
    if let Err(failure) = set_level(&level) {
        tracing::error!(error = failure.what, "the log keeps its level");
    }
}

/// Disables transparent huge pages for this process (prctl(2), `PR_SET_THP_DISABLE`), as Redis does.
///
/// The first use of a huge page clears 2 MiB. On a virtual machine whose memory is not yet backed, that stalls all
/// calls for 3 ms. While a fourth node took over 1 M entries on two cores, p99 was 4.7-5.9 ms with huge pages and
/// 2.8-5.1 ms without. Throughput on 3 M entries was 2 % lower without them.
pub(crate) fn refuse_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::warn!(
            "transparent huge pages stay on ({error}): expect some calls of several milliseconds while memory fills"
        );
    }
}

/// Converts a start error, and chooses its exit code. systemd does not restart a node after `Exit::Usage`, so a cause
/// that may pass, such as DNS, a route or the clock at a boot, must not have it.
pub(crate) fn start_failure(error: StartError) -> Failure {
    let exit = match &error {
        StartError::Config(_) | StartError::Placement(_) => Exit::Usage,
        _ => Exit::Failed,
    };
    let failure = Failure::new(exit, format!("the node did not start: {error}"));
    match error {
        StartError::Config(_) => failure.next("`meshwork config check` lists every problem"),
        _ => failure,
    }
}
