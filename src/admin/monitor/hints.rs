//! The backlog of hinted handoff. A hint is a write that a node keeps for an unreachable owner until it can replay it.

use crate::members::{self, MemberReport};
use crate::{Error, rpc};
use meshwork_client::{MemberStatus, Mesh};
use schemars::JsonSchema;
use serde::Serialize;

/// One node's backlog, as a target and as a holder of hints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Backlog {
    /// Its name.
    pub name: String,
    /// `alive`, `suspect` or `down`.
    #[schemars(extend("enum" = ["alive", "suspect", "down"]))]
    pub health: String,
    /// Hints that other nodes hold for it.
    pub waiting: u64,
    /// Hints that it holds for other nodes. This field and the following are `None` if it did not answer.
    pub held: Option<u64>,
    /// The size of those hints.
    pub held_bytes: Option<u64>,
    /// Hints that it has delivered since it started.
    pub delivered: Option<u64>,
    /// Hints that it dropped as too old since it started. Anti-entropy repairs those writes.
    pub dropped: Option<u64>,
}

/// The object of `meshwork hints -o json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Hints {
    /// The version of this object's schema: 1.
    #[schemars(extend("const" = 1))]
    pub schema_version: u32,
    /// The total number of hints.
    pub hints: u64,
    /// The nodes, sorted by name.
    pub nodes: Vec<Backlog>,
}

/// Asks all nodes for their hints.
///
/// # Errors
/// No node answered.
pub async fn of(mesh: &Mesh) -> Result<Hints, Error> {
    let status = rpc::status(mesh).await?;
    let known: Vec<MemberStatus> = status.members.into_iter().filter(|member| member.role != "removed").collect();
    let up = known.iter().filter(|member| member.health != "down").cloned().collect();
    Ok(add_up(&known, &members::ask(mesh, up).await))
}

fn add_up(known: &[MemberStatus], asked: &[MemberReport]) -> Hints {
    let reported = || asked.iter().filter_map(|asked| asked.reported.as_ref().ok());
    let backlog = |member: &MemberStatus| {
        let own = reported().find(|reported| reported.node == member.node).map(|reported| reported.stats);
        let waiting =
            reported().flat_map(|reported| reported.hints_for.iter()).filter(|hints| hints.node == member.node);
        Backlog {
            name: member.name.clone(),
            health: member.health.clone(),
            waiting: waiting.map(|hints| hints.hints).sum(),
            held: own.map(|stats| stats.hints),
            held_bytes: own.map(|stats| stats.hint_bytes),
            delivered: own.map(|stats| stats.hints_replayed),
            dropped: own.map(|stats| stats.hints_dropped),
        }
    };
    let mut nodes: Vec<Backlog> = known.iter().map(backlog).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Hints { schema_version: 1, hints: reported().map(|reported| reported.stats.hints).sum(), nodes }
}
