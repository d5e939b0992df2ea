//! Keeps a machine from `init` or `join` from founding a second mesh when its `data_dir` is emptied.
//!
//! The file `members`, beside the node's certificate, has the addresses of the other members. They count as seeds. A
//! new mesh needs as many empty nodes as this one had members, so only the loss of all data directories founds one.

use crate::atomic_file;
use meshwork_client::NodeStatus;
use meshwork_node::{Config, NodeHandle};
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The most members that become seeds.
const SEEDS_MAX: usize = 16;
const HEADER: &str =
    "# The other members of this node's mesh. To found a smaller mesh, delete this file on its machines.";

/// `None` for a node without an issuer, which may be unable to write beside its certificate.
fn path_of(config: &Config) -> Option<PathBuf> {
    config.issuer_address.as_ref().map(|_| config.tls.files.cert.with_file_name("members"))
}

/// The stored addresses. There are none before the node has been part of a mesh with other members.
pub(super) fn read(config: &Config) -> Vec<SocketAddr> {
    let text = path_of(config).and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Adds the stored members to the seeds, and raises `cluster.bootstrap_expect`.
pub(crate) fn apply(config: &mut Config) {
    let others = read(config);
    let members = u16::try_from(others.len() + 1).unwrap_or(u16::MAX);
    if let Some(file) = path_of(config).filter(|_| members > config.cluster.bootstrap_expect) {
        config.cluster.bootstrap_expect = members;
        let file = file.display();
        tracing::info!(%file, "this node founds no mesh with fewer than {members} nodes, unless that file is deleted");
    }
    let seeds = &mut config.transport.seeds;
    let new: Vec<String> = others.iter().map(SocketAddr::to_string).filter(|it| !seeds.contains(it)).collect();
    seeds.extend(new.into_iter().take(SEEDS_MAX));
}

fn other_members(status: &NodeStatus) -> Vec<SocketAddr> {
    let others = status.members.iter().filter(|member| member.node != status.node && member.partitions > 0);
    others.map(|member| member.address).collect()
}

/// Stores each change of the members, until the task is dropped.
pub(crate) async fn keep(node: Arc<NodeHandle>) {
    let Some(path) = path_of(&node.config()) else { return };
    let (mut stored, mut has_warned) = (None, false);
    loop {
        let status = node.status();
        let others = status.layout.map(|_| other_members(&status));
        if let Some(addresses) = others.as_ref().filter(|_| others != stored) {
            let text = addresses.iter().fold(format!("{HEADER}\n"), |text, address| format!("{text}{address}\n"));
            let file = path.clone();
            match tokio::task::spawn_blocking(move || atomic_file::replace(&file, &text)).await {
                Ok(Ok(())) => stored = others,
                Ok(Err(error)) if !std::mem::replace(&mut has_warned, true) => tracing::warn!(
                    %error,
                    "{} cannot be written: set cluster.bootstrap_expect = 0 before you empty this node's data_dir",
                    path.display()
                ),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
