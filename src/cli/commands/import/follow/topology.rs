//! Detects the events that no feed shows: moved slots or a new role in the source, and possible losses in the mesh.

use super::super::address::Endpoint;
use super::super::connection::Dialer;
use super::super::survey::Survey;
use super::backlog::SharedBacklog;
use super::failover::Failovers;
use crate::error::{Exit, Failure};
use futures_util::future::OptionFuture;
use meshwork_admin::{members, rpc};
use meshwork_client::Mesh;
use meshwork_core::value::Hlc;
use std::{collections::BTreeMap, time::Duration};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The incarnation and the evictions of each owner; `None` if one does not answer.
type Nodes = Option<BTreeMap<String, (Hlc, u64)>>;

async fn nodes(namespace: Option<&str>, mesh: &Mesh) -> Nodes {
    let owners = rpc::status(mesh).await.ok()?.members.into_iter().filter(|it| it.partitions > 0).collect();
    let node = |member: members::MemberReport| {
        let figures = member.reported.ok()?.namespaces;
        // The figures without a name are the sum of the namespaces that have none of their own.
        let written = figures.iter().filter(|it| it.name.is_empty() || namespace.is_none_or(|name| it.name == name));
        Some((member.observed.name, (member.observed.incarnation, written.map(|it| it.evictions).sum())))
    };
    members::ask(mesh, owners).await.into_iter().map(node).collect()
}

/// Fails for a replica.
pub(super) fn check_role(server: &Endpoint, role: Option<&str>) -> Result<(), Failure> {
    if matches!(role, Some("slave" | "replica")) {
        let what = format!("Redis at {server} is a replica, so it may lack the latest writes");
        return Err(Failure::new(Exit::Failed, what).next("follow its primary"));
    }
    Ok(())
}

/// Both sides as they were before the copy.
pub(super) struct Topology<'a> {
    /// The only namespace of the import; `None` if there may be several.
    namespace: Option<String>,
    mesh: &'a Mesh,
    dialer: &'a Dialer,
    survey: &'a Survey,
    /// `None` for a cluster.
    pub(super) failovers: Option<&'a Failovers<'a>>,
    nodes: Nodes,
}

impl<'a> Topology<'a> {
    pub(super) async fn record(
        (mesh, namespace): (&'a Mesh, Option<String>),
        (dialer, survey): (&'a Dialer, &'a Survey),
        failovers: Option<&'a Failovers<'a>>,
    ) -> Self {
        let nodes = nodes(namespace.as_deref(), mesh).await;
        Self { namespace, mesh, dialer, survey, failovers, nodes }
    }

    pub(super) async fn check_source(&self) -> Result<(), Failure> {
        if self.survey.has_resharded(self.dialer).await? {
            return Err(Failure::new(Exit::Failed, "slots of the cluster have moved to another primary")
                .next("wait for the end of the resharding or failover"));
        }
        for server in self.survey.servers() {
            check_role(server, self.dialer.connect(server).await?.role().await?.as_deref())?;
        }
        if let Some(failovers) = self.failovers { failovers.check().await } else { Ok(()) }
    }

    pub(super) async fn check_mesh(&self, backlog: &SharedBacklog) {
        let doubt = "a node of the mesh has evicted keys, started, or not answered";
        let is_known = backlog.lock().doubts.contains(doubt);
        if !is_known && (self.nodes.is_none() || self.nodes != nodes(self.namespace.as_deref(), self.mesh).await) {
            backlog.lock().doubts.insert(doubt.to_owned());
        }
    }

    /// Checks both sides until the source has changed.
    pub(super) async fn watch(&self, backlog: &SharedBacklog) -> Failure {
        tokio::select! {
            failure = self.poll(backlog) => failure,
            Some(failure) = OptionFuture::from(self.failovers.map(Failovers::listen)) => failure,
        }
    }

    async fn poll(&self, backlog: &SharedBacklog) -> Failure {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(failure) = self.check_source().await {
                return failure;
            }
            self.check_mesh(backlog).await;
        }
    }
}
