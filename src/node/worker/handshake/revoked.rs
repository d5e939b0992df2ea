//! Closes the links of revoked certificates, and stops a node whose own certificate is revoked.

use crate::shared::Stopped;
use crate::worker::links::LinkId;
use crate::worker::shutdown::PanicGuard;
use crate::worker::{VIOLATION_CODE, Worker, spawn_guarded};
use meshwork_core::{mesh_settings::MeshSettings, time::Now, wire::hello::REVOKED};
use meshwork_transport::Link;
use std::sync::Arc;

impl Worker {
    /// Whether the other side of a link of this mesh has a revoked certificate.
    pub(crate) fn is_revoked(&self, link: &Link) -> bool {
        self.settings.certificates().is_revoked(link.certificate())
    }

    /// Takes the settings of a view. Call it before the shard gets that view: a starting node accepts links before it
    /// knows the revocations, and learns them with its layout.
    pub(crate) fn close_revoked_links(&mut self, now: Now, settings: &Arc<MeshSettings>) {
        if Arc::ptr_eq(&std::mem::replace(&mut self.settings, settings.clone()), settings) {
            return;
        }
        let revoked = self.out.links.iter().filter(|entry| self.is_revoked(&entry.link));
        for name in revoked.map(|entry| entry.name).collect::<Vec<LinkId>>() {
            let Some(entry) = self.out.links.get(name) else { continue };
            // The link may carry the reply to the removal that has revoked it. It gets no further request through.
            entry.flush();
            let link = entry.link.clone();
            self.on_link_lost(now, name, false);
            self.refusal_log.log(now.mono, (REVOKED, link.peer()), |suppressed| {
                tracing::warn!(target: "meshwork::audit", peer = %link.peer(), address = %link.remote_address(),
                    suppressed, "a link was closed: {REVOKED}");
            });
            let guard = PanicGuard::new(self.shared().clone(), self.out.shard);
            spawn_guarded(guard, async move { link.finish(VIOLATION_CODE, REVOKED, super::REFUSAL_WITHIN).await });
        }
    }

    /// Stops this node, because a peer has refused its certificate. It would otherwise serve outdated copies alone.
    pub(super) fn on_own_certificate_revoked(&self) {
        let reason = "the certificate of this node is revoked: run `meshwork join` in a new directory, or install a \
                      new certificate; a removed node also needs an empty node.data_dir to rejoin";
        if !self.shared().is_closed() {
            tracing::error!("{reason}");
        }
        self.shared().stop(Stopped::Refused { reason: reason.to_owned() });
    }
}
