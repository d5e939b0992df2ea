//! `meshwork upgrade`: shows each member's version, and finalizes an upgrade, after which no node can be downgraded.
//!
//! During a rolling upgrade, a node that knows fewer features may answer. So the members are queried in
//! turn until one knows all features of this version.

use crate::args::ClientArgs;
use crate::commands::status;
use crate::connect;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use clap::Subcommand;
use meshwork_admin::manage::upgrade::{Member, Upgrade};
use meshwork_client::{ClientControl, ControlReply, Mesh};
use meshwork_core::features::FeatureNames;
use meshwork_core::wire::control::LayoutChange;
use std::net::SocketAddr;

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show versions and commits, features that are not on yet, and the nodes that must be upgraded first
    Status(ClientArgs),
    /// Turn on the features that all members support; after that no node can be downgraded
    Finalize {
        /// Show what would be turned on, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// `meshwork upgrade`.
pub(crate) async fn run(command: UpgradeCommand, output: Output) -> Result<(), Failure> {
    match command {
        UpgradeCommand::Status(client) => {
            let (_, upgrade) = ask(&client).await?;
            output.data(&upgrade, text_of)
        }
        UpgradeCommand::Finalize { dry_run, client } => finalize(&client, dry_run, output).await,
    }
}

async fn finalize(client: &ClientArgs, dry_run: bool, output: Output) -> Result<(), Failure> {
    let ((mesh, address), mut upgrade) = ask(client).await?;
    let effect = upgrade.finalize()?.effect;
    let changed = if dry_run || upgrade.ready().is_empty() {
        false
    } else {
        let change = ClientControl::Change(LayoutChange::Finalize);
        let reply = mesh.control_at(address, change).await.map_err(connect::failure)?;
        let ControlReply::Changed(changed) = connect::unless_refused(reply)? else {
            return Err(connect::unexpected_reply());
        };
        changed
    };
    if output.is_json() {
        upgrade.changed = Some(changed);
        return output.data(&upgrade, |_| String::new());
    }
    output.say(if dry_run { format!("nothing was changed. Without --dry-run: {effect}") } else { effect });
    Ok(())
}

/// Finds the node that knows the most features; returns its address and its report.
async fn ask(client: &ClientArgs) -> Result<((Mesh, SocketAddr), Upgrade), Failure> {
    let mesh = connect::connect(client).await?;
    let first = status::status_of(connect::control(&mesh, ClientControl::Status).await?)?;
    let own = first.members.iter().filter(|member| member.node == first.node);
    let others = first.members.iter().filter(|member| member.node != first.node && member.health == "alive");
    let addresses: Vec<SocketAddr> = own.chain(others).map(|member| member.address).collect();
    let known = |upgrade: &Upgrade| upgrade.features.on.len() + upgrade.features.off.len();
    let mut newest: Option<(SocketAddr, Upgrade)> = None;
    for address in addresses {
        if let Ok(ControlReply::Status(status)) = mesh.control_at(address, ClientControl::Status).await
            && let upgrade = Upgrade::of(&status)
            && newest.as_ref().is_none_or(|(_, newest)| known(newest) < known(&upgrade))
        {
            let knows_all = known(&upgrade) >= FeatureNames::own().iter().count();
            newest = Some((address, upgrade));
            if knows_all {
                break;
            }
        }
    }
    let no_answer = || Failure::new(Exit::Failed, "no member answers").next("see why: `meshwork status`");
    let (address, upgrade) = newest.ok_or_else(no_answer)?;
    Ok(((mesh, address), upgrade))
}

fn text_of(upgrade: &Upgrade) -> String {
    let mut members = output::table(&["node", "version", "commit", "health"]);
    for Member { name, version, commit, health, .. } in &upgrade.members {
        let version = if version.is_empty() { "not heard since it started" } else { version };
        members.add_row([name, version, commit.as_deref().unwrap_or("unknown"), health]);
    }
    let mut features = output::table(&["feature", "state", "missing at"]);
    for name in &upgrade.features.on {
        features.add_row([name, "on", ""]);
    }
    for feature in &upgrade.features.off {
        let state = if feature.missing.is_empty() { "off, ready" } else { "off" };
        features.add_row([feature.name.as_str(), state, &feature.missing.join(", ")]);
    }
    format!("{}\n\n{}\n\nnext: {}", output::text(&members), output::text(&features), upgrade.next)
}
