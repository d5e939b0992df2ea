//! Refuses the requests of a revoked certificate, and tells its connections when to close.

use super::HttpServer;
use super::tls_detect::Peer;
use axum::{
    extract::{ConnectInfo, Request, State},
    middleware::Next,
    response::Response,
};
use meshwork_core::{mesh_settings::Certificate, wire::local::KnownSettings};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// A caller that connects with a revoked certificate has this long to get the refusal of a request.
const REFUSAL_WITHIN: Duration = Duration::from_secs(2);

/// The mesh settings, as they change.
pub(super) type SettingsWatch = watch::Receiver<Arc<KnownSettings>>;

fn is_revoked(known: &KnownSettings, certificate: &Certificate) -> bool {
    known.settings.certificates().is_revoked(certificate)
}

async fn revocation(mut mesh: SettingsWatch, certificate: &Certificate) {
    let has_node_ended = mesh.wait_for(|known| is_revoked(known, certificate)).await.is_err();
    if has_node_ended {
        std::future::pending::<()>().await;
    }
}

/// Ends when a connection with this certificate must close. Call it at the end of the handshake.
pub(super) fn closing(mesh: SettingsWatch, certificate: Certificate) -> impl Future<Output = ()> + Send + use<> {
    let is_refused = is_revoked(&mesh.borrow(), &certificate);
    async move {
        match is_refused {
            true => tokio::time::sleep(REFUSAL_WITHIN).await,
            false => revocation(mesh, &certificate).await,
        }
    }
}

/// Middleware that refuses a revoked certificate. It also aborts a running request, which may be waiting for the layout
/// of a node that has missed the revocation.
pub(super) async fn refuse(State(server): State<HttpServer>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<ConnectInfo<Peer>>();
    let Some(certificate) = peer.and_then(|ConnectInfo(peer)| peer.certificate().cloned()) else {
        return next.run(request).await;
    };
    let mesh = server.shared.mesh_settings.subscribe();
    if is_revoked(&mesh.borrow(), &certificate) {
        return server.authenticator.refuse_revoked();
    }
    tokio::select! {
        biased;
        () = revocation(mesh, &certificate) => server.authenticator.refuse_revoked(),
        response = next.run(request) => response,
    }
}
