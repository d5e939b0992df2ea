//! `meshwork node`: drains, removes and replaces nodes.
//!
//! The mesh completes a change on its own. `--wait` only polls until it is done, and prints what it is waiting for.

use super::{ask_change, ask_plan, ask_status, send, send_saying};
use crate::args::ChangeArgs;
use crate::commands::status;
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::{connect, dry_run};
use clap::Subcommand;
use meshwork_admin::manage::certificates::Removal;
use meshwork_admin::manage::changes::{ChangeRequest, Changed};
use meshwork_admin::members::{find, is_called};
use meshwork_client::{ClientControl, ControlReply, Mesh, NodeStatus};
use meshwork_core::{
    id::NodeId,
    wire::control::{LayoutChange, MemberStatus},
};
use serde_json::json;
use std::time::{Duration, Instant};

/// The interval at which `--wait` polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The mesh marks an unresponsive node as down within this time.
const DOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// A drained node is idle after this many polls without a request. They take longer than the 10 s in which clients
/// learn of a drain.
const IDLE_POLLS: u32 = 24;
/// The same for a node that has left. Clients that follow the layout have had the time of its transfers.
const LEFT_IDLE_POLLS: u32 = 3;
/// After this time, clients that follow the layout have moved to other nodes.
const CLIENTS_MOVED_AFTER: Duration = Duration::from_secs(15);
const OWN_REVOKED: &str = "run `meshwork plan show` on another machine, because this one has lost its rights";

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Move a node's partitions to other nodes, so that it can be stopped permanently
    Leave {
        /// The node's name or id
        node: String,
        /// Wait until it owns no partitions and has delivered its hints
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        client: ChangeArgs,
    },
    /// Send clients to other nodes; the node keeps its data and still counts for quorums
    Drain {
        /// The node's name or id
        node: String,
        /// Wait until no client uses it
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        client: ChangeArgs,
    },
    /// Send clients to a drained node again
    Undrain {
        /// The node's name or id
        node: String,
        #[command(flatten)]
        client: ChangeArgs,
    },
    /// Remove a lost node permanently, and revoke its certificate; other nodes rebuild its copies
    ///
    /// A certificate that other nodes use, or one for the name '*', stays valid.
    Remove {
        /// The node's name or id
        node: String,
        /// Wait until its copies are rebuilt
        #[arg(long)]
        wait: bool,
        /// Remove it even if it is alive: its process exits, and data that only it has is lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        client: ChangeArgs,
    },
    /// Give the partitions of a lost node to a new node, and revoke the lost node's certificate
    Replace {
        /// Name or id of the lost node
        old: String,
        /// Name or id of the new node
        new: String,
        /// Wait until the new node has the copies
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        client: ChangeArgs,
    },
}

/// `meshwork node`.
pub(crate) async fn run(command: NodeCommand, output: Output) -> Result<(), Failure> {
    if let Some(effect) = preview(&command).await? {
        return dry_run::show(&effect, output);
    }
    match command {
        NodeCommand::Leave { node, wait, client } => {
            let mesh = connect::connect(&client).await?;
            let status = ask_status(&mesh).await?;
            let node = find(&status, &node)?;
            send(&mesh, LayoutChange::Leave(node), output).await?;
            if wait {
                wait_until_gone(&mesh, node, "it owns no partitions any more", output).await?;
                wait_for_hints(&mesh, &status, node, output).await?;
                output.say(stop_advice(&mesh, &status, node).await?);
            }
            Ok(())
        }
        NodeCommand::Remove { node, wait, force, client } => {
            let mesh = connect::connect(&client).await?;
            let Some(removal) = find_removal(&mesh, &node, force, output).await? else {
                return report_removal(false, 0, None, "it was removed already", output);
            };
            let (node, is_own) = (removal.node, revokes_own(&removal, &client, wait)?);
            let changed = ask_change(&mesh, LayoutChange::Remove(node)).await?;
            if is_own {
                return report_removal(changed, 0, Some(&removal), OWN_REVOKED, output);
            }
            // The status may come from another node, which learns of the removal a moment later.
            while ask_status(&mesh).await?.members.iter().any(|member| member.node == node && member.role != "removed")
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            removal.wait_until_stored(&mesh).await?;
            let plan = ask_plan(&mesh).await?;
            let then = "`meshwork plan show` shows the progress";
            report_removal(changed, plan.partitions_at_risk, Some(&removal), then, output)?;
            if plan.partitions_at_risk > 0 && !output.is_json() {
                // This is printed as a result, so that `--quiet` does not hide it.
                output.data(&plan, |plan| plan.waits.clone())?;
            }
            if wait {
                wait_until_gone(&mesh, node, "other nodes have rebuilt its copies", output).await
            } else {
                Ok(())
            }
        }
        NodeCommand::Drain { node, wait, client } => {
            let mesh = connect::connect(&client).await?;
            let status = ask_status(&mesh).await?;
            let node = find(&status, &node)?;
            let sent = send_saying(&mesh, LayoutChange::Drain(node, true), "clients learn of it within 10 s", output);
            sent.await?;
            if wait { wait_until_quiet(&mesh, &status, node, output).await } else { Ok(()) }
        }
        NodeCommand::Undrain { node, client } => {
            let mesh = connect::connect(&client).await?;
            let node = find(&ask_status(&mesh).await?, &node)?;
            send_saying(&mesh, LayoutChange::Drain(node, false), "clients learn of it within 10 s", output).await
        }
        NodeCommand::Replace { old, new, wait, client } => {
            let mesh = connect::connect(&client).await?;
            let status = ask_status(&mesh).await?;
            let (old, new) = (find(&status, &old)?, find(&status, &new)?);
            wait_until_down(&mesh, old, output).await?;
            let removal = Removal::of(&mesh, &status, old).await?;
            let is_own = revokes_own(&removal, &client, wait)?;
            send(&mesh, LayoutChange::Replace { old, new }, output).await?;
            if !is_own {
                removal.wait_until_stored(&mesh).await?;
            }
            output.say(removal.effect());
            if wait {
                wait_until_gone(&mesh, old, "the new node has its copies", output).await?;
            }
            Ok(())
        }
    }
}

/// The effect under `--dry-run`; `None` for a real run.
async fn preview(command: &NodeCommand) -> Result<Option<Changed>, Failure> {
    match command {
        NodeCommand::Leave { node, client, .. } => dry_run::of(client, node, ChangeRequest::Leave).await,
        NodeCommand::Drain { node, client, .. } => dry_run::of(client, node, ChangeRequest::Drain).await,
        NodeCommand::Undrain { node, client } => dry_run::of(client, node, ChangeRequest::Undrain).await,
        NodeCommand::Remove { node, force, client, .. } => {
            dry_run::of(client, node, ChangeRequest::Remove { force: *force }).await
        }
        NodeCommand::Replace { old, new, client, .. } => {
            dry_run::of(client, old, ChangeRequest::Replace(new.clone())).await
        }
    }
}

/// Prints the result of a removal.
fn report_removal(
    changed: bool,
    at_risk: u32,
    removal: Option<&Removal>,
    then: &str,
    output: Output,
) -> Result<(), Failure> {
    if output.is_json() {
        let revoked = removal.is_some_and(Removal::revokes);
        let object = json!({ "changed": changed, "partitions_at_risk": at_risk, "certificate_revoked": revoked });
        return output.data(&object, |_| String::new());
    }
    output.say(if changed { format!("done; {then}") } else { then.to_owned() });
    if let Some(removal) = removal {
        output.say(removal.effect());
    }
    Ok(())
}

/// Whether a removal revokes the certificate of this command, as on the machine of a node that has left. The command
/// can then ask the mesh nothing more.
fn revokes_own(removal: &Removal, client: &ChangeArgs, wait: bool) -> Result<bool, Failure> {
    let is_own = removal.covers(&connect::own_certificate(client)?);
    if is_own && wait {
        let what = "this command uses the certificate that the removal revokes, so it cannot wait; nothing was changed";
        return Err(Failure::new(Exit::Refused, what).next("run it on another machine, or without --wait"));
    }
    Ok(is_own)
}

/// As `find_lost`, and also finds a node that self-healing has removed, because its certificate is still valid.
async fn find_removal(mesh: &Mesh, wanted: &str, force: bool, output: Output) -> Result<Option<Removal>, Failure> {
    if let Some(removal) = Removal::of_dismissed(mesh, &ask_status(mesh).await?, wanted).await? {
        return Ok(Some(removal));
    }
    let Some((status, node)) = find_lost(mesh, wanted, force, output).await? else { return Ok(None) };
    Ok(Some(Removal::of(mesh, &status, node).await?))
}

/// Finds the node to remove, with the status that shows it; `None` if it was removed already. If several nodes share
/// the name, it picks the one that is down. After the loss of a disk, the mesh may know the old and the new identity.
async fn find_lost(
    mesh: &Mesh,
    wanted: &str,
    force: bool,
    output: Output,
) -> Result<Option<(NodeStatus, NodeId)>, Failure> {
    let end = Instant::now() + DOWN_TIMEOUT;
    let mut reported = false;
    loop {
        let status = ask_status(mesh).await?;
        let (removed, known): (Vec<&MemberStatus>, Vec<_>) = status
            .members
            .iter()
            .filter(|member| is_called(member, wanted))
            .partition(|member| member.role == "removed");
        let down: Vec<_> = known.iter().copied().filter(|member| member.health == "down").collect();
        let member = match (&down[..], &known[..]) {
            ([member], _) => return Ok(Some((status.clone(), member.node))),
            ([], []) if !removed.is_empty() => return Ok(None),
            ([], [member]) => *member,
            _ => return Ok(Some((status.clone(), find(&status, wanted)?))),
        };
        if force {
            return Ok(Some((status.clone(), member.node)));
        }
        let answer = mesh.control_at(member.address, ClientControl::Status).await;
        let lives = matches!(answer, Ok(ControlReply::Status(status)) if status.node == member.node);
        if lives || Instant::now() >= end {
            let what = format!("{} ({}) is alive: it is not removed", member.name, member.node);
            return Err(Failure::new(Exit::Refused, what).next(format!(
                "`meshwork node leave {}` moves its partitions first; --force ends its process and loses the data that only it has",
                member.node
            )));
        }
        if !reported {
            output.say(format!("{} does not answer: waiting until the mesh considers it down", member.name));
            reported = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the mesh marks an unresponsive node as down. Returns at once for a live node; the mesh then refuses the
/// change.
async fn wait_until_down(mesh: &Mesh, node: NodeId, output: Output) -> Result<(), Failure> {
    let end = Instant::now() + DOWN_TIMEOUT;
    let mut reported = false;
    loop {
        let status = ask_status(mesh).await?;
        let up = status.members.iter().find(|member| member.node == node && member.health != "down");
        let Some(member) = up else { return Ok(()) };
        let answer = mesh.control_at(member.address, ClientControl::Status).await;
        let lives = matches!(answer, Ok(ControlReply::Status(status)) if status.node == node);
        if lives || Instant::now() >= end {
            return Ok(());
        }
        if !reported {
            output.say(format!("{} does not answer: waiting until the mesh considers it down", member.name));
            reported = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a node owns nothing in any active layout, and then prints `end`.
async fn wait_until_gone(mesh: &Mesh, node: NodeId, end: &str, output: Output) -> Result<(), Failure> {
    let mut reported = String::new();
    loop {
        let asked = match ask_status(mesh).await {
            Ok(status) => ask_plan(mesh).await.map(|plan| (status, plan)),
            Err(failure) => Err(failure),
        };
        let (status, plan) = match asked {
            Ok(answers) => answers,
            Err(failure) if matches!(failure.exit, Exit::Usage | Exit::Refused) => return Err(failure),
            // The change continues in the mesh, so keep polling.
            Err(failure) => {
                if failure.what != reported {
                    output.say(failure.what.clone());
                    reported = failure.what;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let owns = status.members.iter().any(|member| member.node == node && member.partitions > 0);
        if plan.active.len() == 1 && !owns {
            output.say(end.to_owned());
            return Ok(());
        }
        if plan.partitions_at_risk > 0 {
            return Err(Failure::new(Exit::Degraded, plan.waits).next("ask again with --wait after that"));
        }
        if plan.waits != reported {
            output.say(plan.waits.clone());
            reported = plan.waits;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `node` has no hints left, because stopping it would lose them. A hint expires after ten minutes.
async fn wait_for_hints(mesh: &Mesh, status: &NodeStatus, node: NodeId, output: Output) -> Result<(), Failure> {
    let member = status.members.iter().find(|member| member.node == node).ok_or_else(connect::unexpected_reply)?;
    let mut reported = 0;
    // A node that does not answer has already been stopped.
    while let Ok(reply) = mesh.control_at(member.address, ClientControl::Status).await {
        let hints = status::status_of(reply)?.stats.hints;
        if hints == 0 {
            break;
        }
        if reported != hints {
            output.say(format!("{} still has {hints} hints for other nodes", member.name));
            reported = hints;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The client requests that a node has served so far. Those from other nodes do not count, because it still coordinates
/// for its own keys.
fn client_requests(status: &NodeStatus) -> u64 {
    status.namespaces.iter().map(|figures| figures.requests).sum()
}

/// Whether stopping a node that has left fails calls, in words. Clients get `CLIENTS_MOVED_AFTER` to leave it.
async fn stop_advice(mesh: &Mesh, status: &NodeStatus, node: NodeId) -> Result<String, Failure> {
    let member = status.members.iter().find(|member| member.node == node).ok_or_else(connect::unexpected_reply)?;
    let (mut before, mut idle_polls, begun) = (None, 0, Instant::now());
    // A node that does not answer has already been stopped.
    while let Ok(reply) = mesh.control_at(member.address, ClientControl::Status).await {
        let status = status::status_of(reply)?;
        let (asked, connections) = (Some(client_requests(&status)), status.stats.resp_connections);
        idle_polls =
            if std::mem::replace(&mut before, asked) == asked && connections == 0 { idle_polls + 1 } else { 0 };
        if idle_polls >= LEFT_IDLE_POLLS {
            break;
        }
        if idle_polls == 0 && begun.elapsed() > CLIENTS_MOVED_AFTER {
            let redis = if connections > 0 { format!(" ({connections} Redis connections)") } else { String::new() };
            return Ok(format!(
                "its data is safe, but clients still use {}{redis}, and a stop can fail their calls: point them to other \
                 nodes first",
                member.name
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok("you can stop it now".to_owned())
}

/// Waits until `node` has had no client request for `IDLE_POLLS` polls.
async fn wait_until_quiet(mesh: &Mesh, status: &NodeStatus, node: NodeId, output: Output) -> Result<(), Failure> {
    let member = status.members.iter().find(|member| member.node == node).ok_or_else(connect::unexpected_reply)?;
    let (mut before, mut idle_polls, begun, mut reported) = (None, 0, Instant::now(), false);
    let mut connections = 0;
    while idle_polls < IDLE_POLLS {
        if idle_polls == 0 && !reported && begun.elapsed() > CLIENTS_MOVED_AFTER {
            reported = true;
            output.say(format!(
                "clients still ask {}: those connected to its HTTP or Redis port stay until they reconnect elsewhere",
                member.name
            ));
        }
        match mesh.control_at(member.address, ClientControl::Status).await {
            Ok(reply) => {
                let status = status::status_of(reply)?;
                let asked = Some(client_requests(&status));
                connections = status.stats.resp_connections;
                idle_polls = if before == asked { idle_polls + 1 } else { 0 };
                before = asked;
            }
            // A node that is down has no clients. A single missed reply proves nothing.
            Err(error) => {
                let members = ask_status(mesh).await?.members;
                if members.iter().any(|known| known.node == node && known.health == "down") {
                    break;
                }
                if idle_polls > 0 {
                    output.say(format!("{} did not answer: {}", member.name, error.message()));
                }
                idle_polls = 0;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    output.say(format!("no client asks {} any more", member.name));
    if connections > 0 {
        output.say(format!("{connections} idle Redis connections remain there, and a stop can fail their next calls"));
    }
    Ok(())
}
