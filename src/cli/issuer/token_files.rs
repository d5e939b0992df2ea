//! Removes the lines of revoked tokens from the token files that `init` and `join` have written.
//!
//! The revocation is in the node's `data_dir`. Without the line, an emptied `data_dir` revives no token, and a joining
//! node gets none that is revoked.

use crate::atomic_file;
use meshwork_core::mesh_settings::{MeshSettings, TokenPort};
use meshwork_node::NodeHandle;
use meshwork_transport::Tokens;
use std::{io, path::Path, sync::Arc};

/// Runs for as long as the node does.
pub(crate) async fn prune(node: Arc<NodeHandle>) {
    let link = node.link();
    loop {
        let (known, config) = (link.mesh_settings(), node.config());
        let is_own = |path: &&Path| config.issuer_address.is_some() && path.parent() == config.tls.files.cert.parent();
        let files = [&config.resp.tokens, &config.http_access.tokens].into_iter().filter_map(Option::as_deref);
        for path in files.filter(is_own) {
            let (file, settings) = (path.to_owned(), known.settings.clone());
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || remove_revoked(&file, &settings)).await {
                let path = path.display();
                tracing::warn!(%path, %error, "the line of a revoked token stays in this file: remove it");
            }
        }
        link.mesh_settings_changed(known).await;
    }
}

fn remove_revoked(path: &Path, settings: &MeshSettings) -> io::Result<()> {
    let is_revoked = |line: &str| {
        let tokens = Tokens::parse(line).unwrap_or_default();
        let ids = Vec::from_iter(tokens.grants(TokenPort::Redis).map(|(id, _)| id));
        !ids.is_empty() && ids.iter().all(|id| settings.is_revoked(id))
    };
    // The node reports an unreadable file itself.
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let kept: String = text.split_inclusive('\n').filter(|line| !is_revoked(line)).collect();
    if kept == text { Ok(()) } else { atomic_file::replace(path, &kept) }
}
