//! The control messages about mesh settings.
//!
//! `ClientControl` and `ControlReply` are released, and gain no variant. These messages share their frame type, and
//! differ in the names of their variants. An older node answers them with `Unsupported`.

use super::{ClientControl, ControlReply, Message};
use crate::{
    id::NodeId,
    mesh_settings::{Grant, MeshSettings, SettingsChange, TokenId},
};
use serde::{Deserialize, Serialize};

/// A request about mesh settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsRequest {
    /// Asks for a `SettingsReport`.
    SettingsRead,
    /// Changes the settings, and asks for the `SettingsReport` after that.
    SettingsChange(SettingsChange),
    /// Creates the namespace of a database at its first use, and asks for a `SettingsReport`.
    FirstUse {
        /// The new namespace.
        name: String,
        /// It gets the settings of this namespace.
        like: String,
    },
}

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

/// The content of a client's control frame.
#[derive(Clone, Debug, PartialEq)]
pub enum AnyRequest {
    /// A released request.
    Client(ClientControl),
    /// A request about mesh settings.
    Settings(SettingsRequest),
}

/// The content of the control frame that answers it.
#[derive(Clone, Debug, PartialEq)]
pub enum AnyReply {
    /// A released reply, or a refusal of any request.
    Client(ControlReply),
    /// The answer to a `SettingsRequest`.
    Settings(Box<SettingsReport>),
}

impl Message for AnyRequest {
    fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Client(request) => request.to_bytes(),
            Self::Settings(request) => request.to_bytes(),
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        ClientControl::from_bytes(bytes).map(Self::Client).or_else(|| Message::from_bytes(bytes).map(Self::Settings))
    }
}

impl Message for AnyReply {
    fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Client(reply) => reply.to_bytes(),
            Self::Settings(report) => report.to_bytes(),
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let report = || SettingsReport::from_bytes(bytes).map(|report| Self::Settings(Box::new(report)));
        ControlReply::from_bytes(bytes).map(Self::Client).or_else(report)
    }
}
