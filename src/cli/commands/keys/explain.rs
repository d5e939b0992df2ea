//! `meshwork explain KEY`: prints every replica of a key, and how a difference between them will be repaired.

use crate::args::KeyArgs;
use crate::connect;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use meshwork_admin::monitor::explain::{KeyReport, explain};
use meshwork_client::{Inspection, ReplicaCopy, ReplicaStanding, Version};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// `meshwork explain`.
pub(crate) async fn run(args: KeyArgs, output: Output) -> Result<(), Failure> {
    let key = args.bytes()?;
    let (mesh, namespace) = connect::namespace(&args.client, args.namespace.as_ref()).await?;
    let explained = explain(&mesh, namespace.name(), &key).await?;
    output.data(&explained, text_of)?;
    if explained.copies.iter().all(|replica| replica.copy.is_none()) {
        return Err(Failure::new(Exit::Unreachable, "no owner of the key answered").next(
            "`meshwork status` names the nodes that are down; check that they run and that this certificate is of their cluster",
        ));
    }
    Ok(())
}

fn text_of(explained: &KeyReport) -> String {
    let place = &explained.place;
    let head = output::pairs(&[
        ("key", format!("{} in {}", explained.key, explained.namespace)),
        ("hash", format!("{}, partition {}", place.hash, place.partition)),
        ("layout", place.layout.to_string()),
        ("owners", place.owners.join(", ")),
        ("fallbacks", place.fallbacks.join(", ")),
    ]);
    let mut table =
        output::table(&["node", "is", "copy", "holds", "version", "bytes", "age", "ttl left", "answered in"]);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    for replica in &explained.copies {
        let took = format!("{:.2} ms", replica.seconds * 1_000.0);
        let role = if replica.owner { "owner" } else { "fallback" };
        let Some(copy) = &replica.copy else {
            let why = replica.error.clone().unwrap_or_default();
            table.add_row([
                replica.name.clone(),
                role.to_owned(),
                "?".to_owned(),
                why,
                String::new(),
                String::new(),
                String::new(),
                String::new(),
                took,
            ]);
            continue;
        };
        let left = |at: u64| seconds_of(Duration::from_millis(at).saturating_sub(now));
        let age = |version: Version| seconds_of(now.saturating_sub(Duration::from_millis(version.hlc.wall().0)));
        table.add_row([
            replica.name.clone(),
            role.to_owned(),
            standing(copy.standing).to_owned(),
            held(copy).to_owned(),
            copy.version.map_or_else(String::new, |version| version.to_string()),
            if copy.held == ReplicaCopy::Value { copy.value_bytes.to_string() } else { String::new() },
            copy.version.map_or_else(String::new, age),
            copy.expires_at.map_or_else(String::new, left),
            took,
        ]);
    }
    format!("{head}\n\n{}\n\n{}", output::text(&table), explained.verdict.join("\n"))
}

fn seconds_of(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn standing(standing: ReplicaStanding) -> &'static str {
    match standing {
        ReplicaStanding::Ready => "votes",
        ReplicaStanding::Warming => "syncing",
        _ => "-",
    }
}

fn held(copy: &Inspection) -> &'static str {
    match copy.held {
        ReplicaCopy::Absent if !copy.hints.is_empty() => "hint",
        ReplicaCopy::Value => "value",
        ReplicaCopy::Ended => "expired value",
        ReplicaCopy::Tombstone => "deletion",
        ReplicaCopy::Ghost => "eviction",
        _ => "nothing",
    }
}
