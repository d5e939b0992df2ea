//! The commands that change which nodes own which partitions: `plan`, `node` and `layout` (ring/README.md,
//! "Transitions").
//!
//! A change is one request by an administrator to any node; the mesh completes it on its own. A node is named by its
//! name, or by its id if two nodes share a name. This file has `meshwork layout` and the requests that all three use.

pub(super) mod node;
pub(super) mod plan;

use crate::args::ChangeArgs;
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::{connect, dry_run};
use clap::Subcommand;
use meshwork_admin::manage::changes;
use meshwork_client::{ClientControl, ControlReply, Mesh, NodeStatus};
use meshwork_core::wire::control::{LayoutChange, Plan};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub(crate) enum LayoutCommand {
    /// Finish the running layout change without the nodes that are down
    SkipDead {
        /// Accept the loss of data that only those nodes have
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        client: ChangeArgs,
    },
}

/// `meshwork layout`.
pub(crate) async fn run(command: LayoutCommand, output: Output) -> Result<(), Failure> {
    let LayoutCommand::SkipDead { accept_data_loss, client } = command;
    if !accept_data_loss {
        return Err(Failure::new(Exit::Usage, "this loses the data that only the dead nodes have").next(
            "`meshwork plan show` names the nodes that the change waits for; give --accept-data-loss to go on without them",
        ));
    }
    let mesh = connect::connect(&client).await?;
    if client.dry_run {
        return dry_run::show(&changes::skip_dead(true)?.apply(&mesh, true).await?, output);
    }
    send(&mesh, LayoutChange::SkipDead, output).await
}

async fn send(mesh: &Mesh, change: LayoutChange, output: Output) -> Result<(), Failure> {
    send_saying(mesh, change, "`meshwork plan show` shows the progress", output).await
}

/// Requests `change`, and on success prints `then` as the next step.
async fn send_saying(mesh: &Mesh, change: LayoutChange, then: &str, output: Output) -> Result<(), Failure> {
    let changed = ask_change(mesh, change).await?;
    if output.is_json() {
        return output.data(&json!({ "changed": changed }), |_| String::new());
    }
    output.say(if changed { format!("done; {then}") } else { "it was so already".to_owned() });
    Ok(())
}

/// Requests `change`; returns whether anything changed.
async fn ask_change(mesh: &Mesh, change: LayoutChange) -> Result<bool, Failure> {
    let reply = changes::send(mesh, change).await.map_err(connect::failure)?;
    let ControlReply::Changed(changed) = connect::unless_refused(reply)? else {
        return Err(connect::unexpected_reply());
    };
    Ok(changed)
}

async fn ask_status(mesh: &Mesh) -> Result<NodeStatus, Failure> {
    let ControlReply::Status(status) = connect::control(mesh, ClientControl::Status).await? else {
        return Err(connect::unexpected_reply());
    };
    Ok(*status)
}

async fn ask_plan(mesh: &Mesh) -> Result<Plan, Failure> {
    let ControlReply::Plan(plan) = connect::control(mesh, ClientControl::Plan).await? else {
        return Err(connect::unexpected_reply());
    };
    Ok(*plan)
}
