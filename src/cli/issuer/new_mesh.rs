//! Adds the host names of `meshwork init` to the settings of its mesh.

use super::hosts;
use meshwork_client::{ClientControl, Mesh};
use meshwork_core::mesh_settings::SettingsChange;
use meshwork_node::NodeHandle;
use std::{sync::Arc, time::Duration};

const RETRY_EVERY: Duration = Duration::from_millis(500);

/// Returns when the mesh has them.
pub(crate) async fn complete(node: Arc<NodeHandle>) {
    while let Some(host) = hosts::unpublished(&node).unwrap_or_default().pop() {
        let request = ClientControl::SettingsChange(SettingsChange::Host(host, true));
        let add = async { Mesh::builder().local(node.link()).connect().await?.settings_request(None, request).await };
        if add.await.is_err() {
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
}
