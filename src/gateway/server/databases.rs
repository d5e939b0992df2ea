//! Creates the namespaces of databases 1 to 15 at their first use, and notices a change of the mesh's map.

use crate::exec::COMMAND_TIMEOUT;
use crate::resp::reply::Reply;
use crate::server::Shared;
use futures_util::future::join_all;
use meshwork_client::{ClientControl, ControlReply, LocalLink};
use meshwork_core::mesh_settings::{DATABASES, usual_namespace};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

const RETRY_EVERY: Duration = Duration::from_millis(10);
/// The longest wait for other members. One of them may be dead, and not yet known as such.
const SPREAD_WITHIN: Duration = Duration::from_secs(2);
/// Every live member knows a namespace of this age, in milliseconds.
const SPREAD_AGE_MS: u64 = 10_000;

/// The map of one run of the gateway.
#[derive(Debug)]
pub(crate) struct DatabaseMap {
    /// `Options::databases` before the mesh's map was applied.
    configured: Vec<String>,
    /// A bit for each new database that the other members know.
    spread: AtomicU32,
}

impl DatabaseMap {
    /// Applies the map of the mesh to `databases`.
    pub(super) fn apply(databases: &mut Vec<String>, node: Option<&Arc<dyn LocalLink>>) -> Self {
        let configured = databases.clone();
        if let Some(node) = node {
            *databases = node.mesh_settings().settings.databases(&configured);
        }
        Self { configured, spread: AtomicU32::new(0) }
    }
}

impl Shared {
    /// Whether the mesh has another map than this run of the gateway.
    pub(super) fn has_old_map(&self) -> bool {
        let Some(node) = self.mesh.local_node() else { return false };
        node.mesh_settings().settings.databases(&self.database_map.configured) != self.options.databases
    }

    /// Ends when `has_old_map` holds.
    pub(super) async fn map_changed(&self) {
        let Some(node) = self.mesh.local_node() else { return std::future::pending().await };
        loop {
            let known = node.mesh_settings();
            if self.has_old_map() {
                return;
            }
            node.mesh_settings_changed(known).await;
        }
    }

    /// Creates the namespace of a database if this is its first use, and waits until the members know it.
    ///
    /// A namespace that an operator must create is left alone, and fails at its first command.
    pub(super) async fn prepare(&self, database: usize) -> Result<(), Reply> {
        let (name, id) = (&self.options.databases[database], self.namespace_ids[database]);
        let number = u32::try_from(database).ok().filter(|number| (1..DATABASES).contains(number));
        let (Some(number), Some(node)) = (number, self.mesh.local_node()) else { return Ok(()) };
        let begun = Instant::now();
        let table = loop {
            let Some(table) = node.namespaces() else { return Ok(()) };
            if table.get(id).is_some() {
                break table;
            }
            // After a deletion, the operator may be about to create the namespace with other settings.
            let is_deleted = table.all().any(|known| known.id == id);
            let is_new = !is_deleted && *name == usual_namespace(number);
            if !is_new && !self.options.may_create {
                return Ok(());
            }
            let request = ClientControl::FirstUse { name: name.clone(), like: self.options.databases[0].clone() };
            let refusal = self.mesh.settings_request(None, request).await.err();
            if begun.elapsed() >= COMMAND_TIMEOUT {
                let why = refusal.as_ref().map_or("this node has not stored it yet", |error| error.message());
                return Err(Reply::Error(format!("TRYAGAIN the namespace {name} could not be created: {why}")));
            }
            sleep(RETRY_EVERY).await;
        };
        let is_young = table.first_use(id).zip(node.clock()).is_some_and(|(at, now)| now.0 < at.0 + SPREAD_AGE_MS);
        if is_young && self.database_map.spread.load(Ordering::Relaxed) & 1 << number == 0 {
            // The owners of the first key must know the namespace. Without a late one, the others form a quorum.
            let _ = timeout(SPREAD_WITHIN, self.until_members_know(name)).await;
            self.database_map.spread.fetch_or(1 << number, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn until_members_know(&self, name: &str) {
        let Some(status) = self.status().await else { return };
        let up = status.members.iter().filter(|member| member.role != "removed" && member.health != "down");
        let knows = async |address| {
            while let Ok(ControlReply::Namespaces(all)) =
                self.mesh.control_at(address, ClientControl::NamespaceList).await
                && all.iter().all(|namespace| namespace.name != name)
            {
                sleep(RETRY_EVERY).await;
            }
        };
        join_all(up.filter(|member| member.node != status.node).map(|member| knows(member.address))).await;
    }
}
