//! Refuses readers and writers that a restart would widen.
//!
//! Nodes without a disk forget all settings when they all stop. They then create `default` and the namespaces of their
//! `[[namespace]]` tables again, and clients go on writing there. So their rights must be in the tables.

use super::DEFAULT;
use crate::config::Config;
use meshwork_core::{namespace::Namespace, wire::control::ClientControl};

/// Why a node with this configuration refuses the request; `None` if it does not.
pub(super) fn refusal(config: &Config, request: &ClientControl) -> Option<String> {
    let wanted = match request {
        _ if config.node.data_dir.is_some() => return None,
        ClientControl::NamespaceCreate(wanted) => wanted,
        ClientControl::NamespaceChange { before, after } if allows_more(before, after) => after,
        _ => return None,
    };
    let (name, built_in) = (&wanted.name, Namespace::new(DEFAULT));
    let after_restart = config.namespaces.iter().chain([&built_in]).find(|it| it.name == *name)?;
    allows_more(after_restart, wanted).then(|| {
        format!(
            "a restart of all nodes would open {name} again, because {} has no node.data_dir: set that on all nodes, \
             or first put these readers and writers into a [[namespace]] table of each node and reload it",
            config.node.name
        )
    })
}

/// Whether some client may read or write with the settings `one`, and not with `other`.
fn allows_more(one: &Namespace, other: &Namespace) -> bool {
    // No list has the empty name, so it stands for all other clients.
    let mut names = one.readers.iter().chain(&one.writers).map(String::as_str).chain([""]);
    names.any(|name| [false, true].into_iter().any(|writes| one.allows(name, writes) && !other.allows(name, writes)))
}
