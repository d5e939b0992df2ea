//! The health check: collects the status of every member, and applies the rules in [`findings`].

use crate::members::{self, MemberReport};
use crate::monitor::findings::{self, Finding, MeshStatus, Severity};
use crate::{Error, rpc};
use meshwork_client::{MemberStatus, Mesh, NodeStatus};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::SystemTime;

/// The object of `check -o json` and of `/v1/check`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Check")]
pub struct CheckReport {
    /// `OK`, `WARNING` or `CRITICAL`: the worst finding decides.
    #[schemars(extend("enum" = ["OK", "WARNING", "CRITICAL"]))]
    pub verdict: &'static str,
    /// A one-line description.
    pub why: String,
    /// Findings, the worst first.
    pub findings: Vec<Finding>,
}

/// The nodes to query: members of the layout, and live nodes that are joining.
pub fn wanted(first: &NodeStatus) -> impl Iterator<Item = &MemberStatus> {
    first
        .members
        .iter()
        .filter(|member| member.role == "member" || (member.role == "joining" && member.health == "alive"))
}

/// Queries every member.
///
/// # Errors
/// No node answered.
pub async fn collect(mesh: &Mesh) -> Result<MeshStatus, Error> {
    let first = rpc::status(mesh).await?;
    let asked = members::ask(mesh, wanted(&first).cloned().collect()).await;
    Ok(MeshStatus { first, asked, now: SystemTime::now() })
}

/// Evaluates the status of the members.
#[must_use]
pub fn judge(mesh_status: &MeshStatus) -> CheckReport {
    let findings = findings::all(mesh_status);
    let verdict = match findings.first() {
        None => "OK",
        Some(worst) => worst.severity.name(),
    };
    let why = if findings.is_empty() {
        well(&mesh_status.asked)
    } else {
        findings.iter().map(Finding::words).collect::<Vec<_>>().join("; ")
    };
    CheckReport { verdict, why, findings }
}

fn well(asked: &[MemberReport]) -> String {
    let members = asked.iter().filter(|asked| asked.observed.role == "member").count();
    let drained: Vec<_> =
        asked.iter().filter(|asked| asked.observed.drained).map(|it| it.observed.name.as_str()).collect();
    let drained = if drained.is_empty() { String::new() } else { format!("; drained: {}", drained.join(", ")) };
    if members == 1 { format!("1 member, alive{drained}") } else { format!("{members} members, all alive{drained}") }
}

impl Severity {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
        }
    }
}
