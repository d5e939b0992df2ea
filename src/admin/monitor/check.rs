//! The health check: collects the status of every member, and applies the rules in [`findings`].

use crate::manage::{namespaces, regions};
use crate::members::{self, MemberReport};
use crate::monitor::findings::{self, Finding, MeshStatus, Severity};
use crate::{Error, rpc};
use meshwork_client::{MemberStatus, Mesh, NodeStatus};
use meshwork_core::namespace::Namespace;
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

/// Queries every member, and applies all rules.
///
/// # Errors
/// No node answered.
pub async fn of(mesh: &Mesh) -> Result<CheckReport, Error> {
    let mesh_status = collect(mesh).await?;
    // A failure here must not hide the findings that explain it.
    let namespaces = namespaces::all(mesh).await.unwrap_or_default();
    Ok(judge_with_namespaces(mesh, &mesh_status, &namespaces).await)
}

/// As [`judge`], with the rules for the settings of namespaces, and for removed nodes that run.
pub(crate) async fn judge_with_namespaces(
    mesh: &Mesh,
    mesh_status: &MeshStatus,
    namespaces: &[Namespace],
) -> CheckReport {
    let mut findings = findings::all(mesh_status);
    findings.extend(findings::healing::too_few_members(&mesh_status.first, namespaces));
    findings.extend(findings::machines::all(mesh_status, namespaces));
    let returned = mesh_status.first.members.iter().filter(|it| it.role == "removed" && it.health == "alive");
    findings.extend(findings::healing::refused_values(&members::ask(mesh, returned.cloned().collect()).await));
    if namespaces.iter().any(|namespace| !namespace.regions.is_empty())
        && let Ok(linked) = regions::all(mesh).await
    {
        findings.extend(findings::regions::unknown(namespaces, &linked));
    }
    report(mesh_status, findings)
}

/// Evaluates the status of the members.
#[must_use]
pub fn judge(mesh_status: &MeshStatus) -> CheckReport {
    report(mesh_status, findings::all(mesh_status))
}

fn report(mesh_status: &MeshStatus, findings: Vec<Finding>) -> CheckReport {
    let verdict = match findings.first() {
        None => "OK",
        Some(worst) => worst.severity.name(),
    };
    let mut why = if findings.is_empty() {
        let offer = findings::healing::offer(mesh_status).into_iter().collect();
        [vec![well(&mesh_status.asked)], findings::regions::resyncs(mesh_status), offer].concat()
    } else {
        findings.iter().map(Finding::words).collect()
    };
    why.extend(plaintext(&mesh_status.asked));
    CheckReport { verdict, why: why.join("; "), findings }
}

/// The note on `resp.allow_plaintext`. The operator has chosen it, so it is no finding.
fn plaintext(asked: &[MemberReport]) -> Option<String> {
    let reported = asked.iter().filter_map(|asked| asked.reported.as_ref().ok());
    let names: Vec<_> = reported.filter(|it| it.stats.resp_allows_plaintext > 0).map(|it| it.name.as_str()).collect();
    (!names.is_empty()).then(|| format!("Redis clients need no TLS (resp.allow_plaintext) at {}", names.join(", ")))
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
