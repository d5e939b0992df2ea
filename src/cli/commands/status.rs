//! `meshwork status` and `meshwork ring`: print members and layout, as any one node reports them.
//!
//! The JSON uses the wire types `NodeStatus` and `Owners`, so field names match the HTTP API and the client.

use crate::args::{ClientArgs, KeyArgs};
use crate::error::Failure;
use crate::output::{self, Output};
use crate::{connect, units};
use clap::Subcommand;
use meshwork_admin::manage::namespaces;
use meshwork_admin::members::MemberReport;
use meshwork_admin::monitor::disk;
use meshwork_admin::monitor::encryption;
use meshwork_admin::monitor::leases::Leases;
use meshwork_admin::monitor::node_stats::{self, NodeStats};
use meshwork_admin::monitor::predictions;
use meshwork_admin::monitor::regions::{self, Link};
use meshwork_admin::monitor::ring;
use meshwork_admin::monitor::tier;
use meshwork_admin::rpc;
use meshwork_client::{ClientControl, ControlReply, NodeStatus};
use meshwork_core::wire::control::DiskStatus;

#[derive(Debug, Subcommand)]
pub(crate) enum RingCommand {
    /// List members and their shares of the ring
    Show(ClientArgs),
    /// List the owners and fallback nodes of a key
    Owners(KeyArgs),
}

/// `meshwork status`.
pub(crate) async fn status(args: ClientArgs, output: Output) -> Result<(), Failure> {
    let mesh = connect::connect(&args).await?;
    let status = rpc::status(&mesh).await?;
    let reports = node_stats::reports(&mesh, &status).await;
    let figures = node_stats::of_reports(&status, &reports);
    let mut object = node_stats::object(&status, &figures);
    object["predictions"] = serde_json::json!(predictions::of(&reports));
    encryption::add_to(&mut object, &status, &reports);
    object["tier"] = tier::object(&reports);
    let links = regions::of_reports(&mesh, &reports).await?;
    object["regions"] = serde_json::json!(links);
    let namespaces = namespaces::all(&mesh).await.unwrap_or_else(|error| {
        // The rest of the status still counts. A mesh without a layout has no namespaces to list.
        if status.layout.is_some() {
            output.say(format_args!("cannot list the namespaces, so none is shown with leased reads: {error}"));
        }
        Vec::new()
    });
    let leases = Leases::of(&reports, &namespaces);
    object["leases"] = serde_json::json!(leases);
    output.data(&object, |_| text_of(&status, &figures, &reports, (&links, &leases), output.is_wide()))
}

async fn fetch(args: &ClientArgs) -> Result<NodeStatus, Failure> {
    let mesh = connect::connect(args).await?;
    status_of(connect::control(&mesh, ClientControl::Status).await?)
}

/// The status in a reply.
pub(crate) fn status_of(reply: ControlReply) -> Result<NodeStatus, Failure> {
    match reply {
        ControlReply::Status(status) => Ok(*status),
        _ => Err(connect::unexpected_reply()),
    }
}

fn text_of(
    status: &NodeStatus,
    figures: &[NodeStats],
    reports: &[MemberReport],
    (links, leases): (&[Link], &Leases),
    wide: bool,
) -> String {
    let layout = status.layout.as_ref().map_or_else(|| "none yet".to_owned(), ToString::to_string);
    let agreed = if status.layout_agreed || status.layout.is_none() { "" } else { " (not yet agreed by all)" };
    let mut rows = vec![
        ("cluster", status.cluster.clone()),
        ("asked", format!("{} ({})", status.name, status.node)),
        ("state", status.state.clone()),
        ("layout", format!("{layout}{agreed}")),
    ];
    // The state is that of the asked node alone.
    let down = status.members.iter().filter(|member| member.role == "member" && member.health == "down");
    let down = Vec::from_iter(down.map(|member| member.name.as_str())).join(", ");
    if !down.is_empty() {
        rows.push(("down", down));
    }
    if status.stats.slot_placement > 0 {
        rows.push(("placement", "slots".to_owned()));
    }
    if !status.transition.is_empty() {
        rows.push(("change", status.transition.clone()));
    }
    if let Some(fenced) = &status.fenced {
        rows.push(("fenced", fenced.clone()));
    }
    if let Some(disk) = &status.disk {
        if wide {
            let DiskStatus { restored, skipped, writes, disk_bytes, .. } = disk;
            let restored = format!("{restored} restored at the start, {skipped} skipped");
            rows.push(("disk", format!("{disk_bytes} bytes, {writes} records written, {restored}")));
        }
        if !disk.found.is_empty() {
            rows.push(("found", disk.found.clone()));
        }
    }
    rows.extend(disk::lines(reports).into_iter().map(|line| ("disk", line)));
    rows.extend(links.iter().map(|link| ("region", link.line())));
    rows.extend(tier::lines(reports).into_iter().map(|line| ("tier", line)));
    rows.extend(leases.lines().into_iter().map(|line| ("leases", line)));
    rows.extend(predictions::of(reports).lines());
    rows.extend(encryption::lines(status, reports).into_iter().map(|line| ("encryption", line)));
    format!("{}\n\n{}", output::pairs(&rows), table_of(status, figures, wide))
}

fn table_of(status: &NodeStatus, figures: &[NodeStats], wide: bool) -> String {
    let mut columns = vec![
        "node",
        "health",
        "role",
        "replica",
        "partitions",
        "memory",
        "disk",
        "up for",
        "version",
        "zone",
        "address",
    ];
    if wide {
        columns.extend(["entries", "shards", "weight", "clock", "id"]);
    }
    let mut table = output::table(&columns);
    for (member, figures) in status.members.iter().zip(figures) {
        let mut row = vec![
            member.name.clone(),
            if figures.answers == Some(false) { "no answer".to_owned() } else { member.health.clone() },
            if member.drained { format!("{}, drained", member.role) } else { member.role.clone() },
            // JSON keeps the older word.
            figures.replica.replace("warming", "syncing"),
            member.partitions.to_string(),
            used(figures.memory_bytes, figures.memory_limit_bytes),
            figures.disk_bytes.map_or_else(String::new, units::bytes),
            figures.uptime_seconds.map_or_else(String::new, units::rough),
            member.version.clone(),
            member.zone.clone(),
            member.address.to_string(),
        ];
        if wide {
            let entries = figures.entries.map_or_else(String::new, |entries| entries.to_string());
            let clock = member.clock_wrong_by_ms.map_or_else(String::new, |offset| format!("{offset:+} ms"));
            row.extend([entries, member.shards.to_string(), member.weight.to_string(), clock, member.node.to_string()]);
        }
        table.add_row(row);
    }
    output::text(&table)
}

/// Formats used memory with its percentage of the limit.
pub(crate) fn used(bytes: Option<u64>, limit: Option<u64>) -> String {
    let Some((used, limit)) = bytes.zip(limit) else { return String::new() };
    format!("{} ({} %)", units::bytes(used), used * 100 / limit.max(1))
}

/// `meshwork ring`.
pub(crate) async fn ring(command: RingCommand, output: Output) -> Result<(), Failure> {
    match command {
        RingCommand::Show(args) => ring_show(&fetch(&args).await?, output),
        RingCommand::Owners(args) => {
            let key = args.bytes()?;
            let mesh = connect::connect(&args.client).await?;
            let namespace = connect::namespace_name(&mesh, args.namespace.as_ref(), &args.client).await?;
            let question = ClientControl::Owners { namespace, key };
            let ControlReply::Owners(owners) = connect::control(&mesh, question).await? else {
                return Err(connect::unexpected_reply());
            };
            output.data(&owners, |owners| {
                output::pairs(&[
                    ("partition", owners.partition.to_string()),
                    ("hash", owners.hash.clone()),
                    ("layout", owners.layout.to_string()),
                    ("owners", owners.owners.join(", ")),
                    ("fallbacks", owners.fallbacks.join(", ")),
                ])
            })
        }
    }
}

fn ring_show(status: &NodeStatus, output: Output) -> Result<(), Failure> {
    output.data(&ring::of(status)?, |ring| {
        let mut table = output::table(&["node", "zone", "weight", "shards", "partitions", "share"]);
        for member in &ring.members {
            table.add_row([
                member.name.clone(),
                member.zone.clone(),
                member.weight.to_string(),
                member.shards.to_string(),
                member.partitions.to_string(),
                format!("{:.1} %", member.share * 100.0),
            ]);
        }
        output::text(&table)
    })
}
