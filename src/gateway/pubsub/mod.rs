//! Messages that the gateway pushes to clients: pub/sub, keyspace notifications and the invalidations of client-side
//! caching.
//!
//! All three use the same per-connection queues (`subscriptions`). Delivery is at most once. `reporter` and
//! `remote_counts` tell each gateway how many subscribers the others have.

pub(crate) mod commands;
mod expired_keys;
mod expiry_queue;
pub(crate) mod keyspace_events;
pub(crate) mod new_keys;
mod remote_counts;
mod reporter;
pub(crate) mod subscriptions;
pub(crate) mod tracking;

use crate::exec::reply_budget::ReplyBudget;
use crate::pubsub::keyspace_events::KeyspaceEvents;
use crate::pubsub::remote_counts::RemoteCounts;
use crate::pubsub::reporter::Reporter;
use crate::pubsub::subscriptions::Subscriptions;
use crate::pubsub::tracking::Tracking;
use meshwork_client::{Mesh, Namespace, NamespaceId};
use std::sync::Arc;

/// The namespace that stores `notify-keyspace-events` in its settings. Every mesh has it.
pub(crate) const SETTINGS_NAMESPACE: &str = "default";

/// The state of this layer. Each thread has a copy with its own client of the mesh, and all copies share the rest.
#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) events: Arc<KeyspaceEvents>,
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) reporter: Arc<Reporter>,
    remote_counts: Arc<RemoteCounts>,
    settings_id: NamespaceId,
    mesh: Mesh,
    /// The namespace of each database.
    databases: Vec<String>,
    /// Bounds the values that `tracking` reads to learn their TTLs.
    budget: Arc<ReplyBudget>,
}

impl Broker {
    pub(crate) fn new(
        mesh: Mesh,
        databases: Vec<String>,
        subscriptions: Arc<Subscriptions>,
        budget: Arc<ReplyBudget>,
    ) -> Self {
        Self {
            reporter: Arc::default(),
            remote_counts: Arc::new(RemoteCounts::new(subscriptions.clone())),
            settings_id: NamespaceId::of(SETTINGS_NAMESPACE),
            subscriptions,
            events: Arc::default(),
            tracking: Arc::new(Tracking::new(databases.len())),
            mesh,
            databases,
            budget,
        }
    }

    /// The copy for a thread with this client.
    pub(crate) fn with_mesh(&self, mesh: Mesh) -> Self {
        Self { mesh, ..self.clone() }
    }

    /// Adopts the mesh's value of `notify-keyspace-events`. It costs no request.
    pub(crate) fn refresh_event_classes(&self) {
        let namespaces = self.mesh.local_node().and_then(|node| node.namespaces());
        if let Some(settings) = namespaces.as_ref().and_then(|all| all.get(self.settings_id)) {
            self.events.set_classes(settings.keyspace_events.as_bytes());
        }
    }

    fn namespace(&self, database: usize) -> Namespace {
        self.mesh.namespace(&self.databases[database])
    }
}
