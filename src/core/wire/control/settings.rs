//! The answer to the control requests about mesh settings.

use crate::{
    id::NodeId,
    mesh_settings::{Grant, MeshSettings, TokenId},
};
use serde::{Deserialize, Serialize};

/// The mesh settings at one node, and the node's own settings that they apply to. Only an administrator gets tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsReport {
    /// The node.
    pub node: NodeId,
    /// The settings that it applies.
    pub settings: MeshSettings,
    /// The settings on its disk; `None` without a disk.
    pub stored: Option<MeshSettings>,
    /// The tokens in its files, revoked ones too.
    pub file_tokens: Vec<(TokenId, Grant)>,
    /// Its `resp.databases`.
    pub configured_databases: Vec<String>,
    /// The namespaces that still have the settings of their first use.
    pub first_used: Vec<String>,
    /// The node has no layout yet, so the settings may be missing or outdated.
    pub is_starting: bool,
    /// Whether the caller is an administrator.
    pub has_tokens: bool,
    /// The nodes that were removed without an operator, with their names.
    #[serde(default)]
    pub dismissed: Vec<(NodeId, String)>,
}
