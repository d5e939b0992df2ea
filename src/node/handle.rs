//! The handle of a running node: its in-process link, its status, and the way to stop it.
//!
//! The futures here run on any runtime. Dropping the handle stops the node as `stop` does, but does not wait. If any
//! thread of the node panics, the whole node stops, because its state may be inconsistent.

use crate::{
    config::{Config, Reloaded},
    local::NodeLink,
    shared::{Addresses, Shared, Stopped, inquiries::Inquiries, renewal::RenewalState},
};
use meshwork_core::{
    id::NodeId,
    node::Departure,
    stats::ShardStats,
    wire::{control::NodeStatus, local::LocalLink},
};
use std::sync::{Arc, atomic::Ordering};

/// Why a node has not left the layout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaveError {
    /// It cannot leave, for this reason. It stays a member.
    #[error("{0}")]
    Refused(String),
    /// It stopped first.
    #[error(transparent)]
    Stopped(Stopped),
}

/// A running node.
#[derive(Debug)]
pub struct NodeHandle {
    pub(crate) shared: Arc<Shared>,
}

impl NodeHandle {
    /// A link for a client in this process. It uses no socket.
    pub fn link(&self) -> Arc<dyn LocalLink> {
        Arc::new(NodeLink::new(self.shared.clone()))
    }

    /// Waits until the node serves clients: it has joined, has a layout, and peers have confirmed its clock.
    ///
    /// # Errors
    /// The node stopped first.
    pub async fn ready(&self) -> Result<(), Stopped> {
        self.shared.ready().await
    }

    /// The node's view of the mesh, of itself and of its disk. It is at most half a second old.
    pub fn status(&self) -> Arc<NodeStatus> {
        self.shared.status()
    }

    /// The counters and gauges of all shards, summed. They are at most half a second old.
    pub fn stats(&self) -> ShardStats {
        self.shared.stats()
    }

    /// As [`Self::status`], for code that outlives this handle's borrow.
    pub fn status_reader(&self) -> impl Fn() -> Arc<NodeStatus> + Send + Sync + 'static {
        let shared = self.shared.clone();
        move || shared.status()
    }

    /// Adds routes to the node's HTTP server, such as those of `meshwork-admin`. They replace the routes of an earlier
    /// call.
    ///
    /// `make` runs on the HTTP thread, inside its tokio runtime. Each request carries its
    /// [`meshwork_transport::Caller`] as an extension, and the routes must check its rights. If the node has no HTTP
    /// address, `make` is dropped.
    pub fn add_routes(&self, make: impl FnOnce() -> axum::Router + Send + 'static) {
        if self.shared.addresses.http.is_some() {
            self.shared.extra_routes.set(Box::new(make));
        }
    }

    /// The questions for the program that runs this node. Without this call, the node answers them as unsupported.
    #[doc(hidden)]
    pub fn inquiries(&self) -> Inquiries {
        Inquiries::open(self.shared.clone())
    }

    /// The node's addresses.
    pub fn addresses(&self) -> Addresses {
        self.shared.addresses
    }

    /// The node's id. A node without a `data_dir` that has restarted takes its earlier id before it is ready.
    pub fn node(&self) -> NodeId {
        self.shared.node()
    }

    /// Applies the reloadable settings of `config`, and reads the certificate and key files again. The caller
    /// applies `log.level`. Other changed settings keep their old values, and the result lists them.
    pub fn reload(&self, config: Config) -> Reloaded {
        let mut used = (**self.shared.config.borrow()).clone();
        let reloaded = used.apply_reload(config);
        if let (Some(keyring), Some(path)) = (&self.shared.keyring, &used.encryption_keys) {
            keyring.reload(path);
        }
        self.shared.config.send_replace(Arc::new(used));
        reloaded
    }

    /// The configuration in use, with all reloads.
    #[doc(hidden)]
    pub fn config(&self) -> Arc<Config> {
        self.shared.config.borrow().clone()
    }

    /// Notifies of each later reload.
    #[doc(hidden)]
    pub fn config_reloads(&self) -> tokio::sync::watch::Receiver<Arc<Config>> {
        self.shared.config.subscribe()
    }

    /// Puts the state of the certificate's renewal into the node's statistics.
    #[doc(hidden)]
    pub fn report_renewal(&self, state: RenewalState) {
        self.shared.renewal.store(Arc::new(state));
    }

    /// Sets `stop_stage` in the node's statistics. Each later request for its status gets the new value.
    #[doc(hidden)]
    pub fn report_stop_stage(&self, stage: u64) {
        self.shared.stop_stage.store(stage, Ordering::SeqCst);
    }

    /// Makes `/readyz` fail, so that load balancers send new clients elsewhere. The node serves until [`Self::stop`].
    pub fn announce_stop(&self) {
        self.shared.announce_stop();
    }

    /// Moves the node's partitions to other nodes, and waits until it may stop. The node serves in the meantime.
    ///
    /// The leave goes on if the future is dropped. A later process with the same `data_dir` joins again.
    ///
    /// # Errors
    /// The node cannot leave, or it stopped first.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        self.shared.departure.send_replace(Some(Departure::Leaving));
        let mut departure = self.shared.departure.subscribe();
        tokio::select! {
            why = self.shared.stop_begun() => Err(LeaveError::Stopped(why)),
            end = departure.wait_for(|now| *now != Some(Departure::Leaving)) => match end.as_deref() {
                Ok(Some(Departure::Refused(reason))) => Err(LeaveError::Refused((*reason).to_owned())),
                Ok(Some(Departure::Left | Departure::Leaving) | None) | Err(_) => Ok(()),
            },
        }
    }

    /// Stops the node gracefully, and waits until all its threads have ended.
    ///
    /// The node rejects new requests, finishes those in flight within `node.drain`, and notifies its peers and clients.
    /// It abandons a hung disk a few seconds later. A second call only waits.
    ///
    /// # Errors
    /// The node ended for another reason first.
    pub async fn stop(&self) -> Result<(), Stopped> {
        self.shared.stop(Stopped::Requested);
        match self.stopped().await {
            Stopped::Requested => Ok(()),
            why @ (Stopped::Refused { .. } | Stopped::Panicked { .. }) => Err(why),
        }
    }

    /// Waits until the node has ended, for whatever reason.
    pub async fn stopped(&self) -> Stopped {
        self.shared.ended().await
    }
}

impl Drop for NodeHandle {
    fn drop(&mut self) {
        self.shared.stop(Stopped::Requested);
    }
}
