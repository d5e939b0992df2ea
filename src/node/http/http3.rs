//! Serves HTTP/3 on the UDP port with the number of the HTTPS port. It has the same routes and the same `auth`.
//!
//! Each request is converted to an axum request and goes through the router. HTTPS responses announce the port in
//! `Alt-Svc`. If the UDP port is in use, the node runs without HTTP/3. As in `listener`, a connection closes after 15 s
//! without a response, and a running handler has longer.

use super::memory::{Buffer, HttpBudget};
use super::revoked::{self, SettingsWatch};
use super::tls_detect::{Channel, HANDLER_TIMEOUT, IDLE_TIMEOUT, Peer};
use super::{HttpServer, routes};
use axum::{
    Router,
    body::Body,
    extract::{ConnectInfo, Request, State},
    http::{self, HeaderValue, header},
    middleware::Next,
    response::Response,
};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, future::OptionFuture, stream};
use h3::server::RequestResolver;
use h3_quinn::quinn::{Connection, Incoming};
use meshwork_core::wire::hello::REVOKED;
use meshwork_transport::{Http3Endpoint, Identity, web_certificate};
use std::{error::Error, net::SocketAddr, sync::Arc};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tower::ServiceExt;

/// Connections open at once, half-open ones included.
const CONNECTIONS_MAX: usize = 128;
/// Bytes of the header fields of a request.
const HEAD_BYTES_MAX: u64 = 64 << 10;
/// Bounds of the flow-control window of one connection, each way.
const WINDOW_MIN: u32 = 64 << 10;
const WINDOW_MAX: u32 = 1 << 20;

/// Why a connection or a request ended early. This affects only its caller.
type Ended = Box<dyn Error + Send + Sync>;

/// The open port.
#[derive(Clone, Debug)]
pub(super) struct Http3 {
    endpoint: Http3Endpoint,
    announcement: HeaderValue,
}

/// Opens the UDP port; `None`: another program has it. Must be called within a runtime.
pub(super) fn open(address: std::io::Result<SocketAddr>, identity: &Identity) -> Option<Http3> {
    let address = address.ok()?;
    match Http3Endpoint::open(address, identity, IDLE_TIMEOUT) {
        Ok(endpoint) => {
            let announcement = HeaderValue::try_from(format!("h3=\":{}\"; ma=3600", address.port())).ok()?;
            Some(Http3 { endpoint, announcement })
        }
        Err(error) => {
            tracing::warn!(%address, %error, "there is no HTTP/3: HTTPS goes on without it");
            None
        }
    }
}

/// Answers until the runtime ends.
pub(super) async fn serve(server: HttpServer) {
    let Some(Http3 { endpoint, .. }) = server.http3.clone() else { return };
    let mut renewed = server.shared.renewed.subscribe();
    let (routes, mut connections) = (routes(server.clone()), JoinSet::new());
    loop {
        tokio::select! {
            incoming = endpoint.accept() => match incoming {
                Some(incoming) if connections.len() < CONNECTIONS_MAX => {
                    // All windows together stay near the budget, also if the first connections stay.
                    let share = server.budget.max() / 8 / (connections.len() as u64 + 1);
                    let window = u32::try_from(share).unwrap_or(WINDOW_MAX).clamp(WINDOW_MIN, WINDOW_MAX);
                    let (budget, mesh) = (server.budget.clone(), server.shared.mesh_settings.subscribe());
                    connections.spawn(serve_connection(incoming, routes.clone(), budget, window, mesh));
                }
                Some(incoming) => incoming.refuse(),
                None => return,
            },
            Some(ended) = connections.join_next() => {
                if let Ok(Err(why)) = ended {
                    tracing::debug!(%why, "a connection of HTTP/3 ended");
                }
            }
            Ok(()) = renewed.changed() => {
                let identity = renewed.borrow_and_update().clone();
                if let Some(Err(error)) = identity.map(|identity| endpoint.renew(&identity, IDLE_TIMEOUT)) {
                    tracing::warn!(%error, "HTTP/3 goes on with the old certificate");
                }
            }
        }
    }
}

/// Completes the handshake, and serves the connection until it ends or its certificate is revoked.
async fn serve_connection(
    incoming: Incoming,
    routes: Router,
    budget: Arc<HttpBudget>,
    window: u32,
    mesh: SettingsWatch,
) -> Result<(), Ended> {
    let connection = timeout(IDLE_TIMEOUT, incoming.into_future()).await??;
    let peer = Peer::tls(web_certificate(&connection));
    let closing = peer.certificate().map(|certificate| revoked::closing(mesh, certificate.clone()));
    tokio::select! {
        ended = serve_requests(connection.clone(), peer, routes, budget, window) => ended,
        Some(()) = OptionFuture::from(closing) => {
            connection.close(0u32.into(), REVOKED.as_bytes());
            Ok(())
        }
    }
}

/// Answers the requests of one connection.
async fn serve_requests(
    connection: Connection,
    peer: Peer,
    routes: Router,
    budget: Arc<HttpBudget>,
    window: u32,
) -> Result<(), Ended> {
    connection.set_receive_window(window.into());
    connection.set_send_window(window.into());
    let mut windows = budget.charge(Buffer::Request);
    let mut builder = h3::server::builder();
    builder.max_field_section_size(HEAD_BYTES_MAX);
    let mut accepting = builder.build(h3_quinn::Connection::new(connection)).await?;
    let mut requests = JoinSet::new();
    loop {
        windows.set(if requests.is_empty() { 0 } else { 2 * u64::from(window) });
        tokio::select! {
            request = accepting.accept() => match request? {
                Some(request) => drop(requests.spawn(answer(request, peer.clone(), routes.clone()))),
                None => break,
            },
            Some(ended) = requests.join_next() => {
                if let Ok(Err(why)) = ended {
                    tracing::debug!(%why, "a request over HTTP/3 got no whole answer");
                }
            }
            () = sleep(IDLE_TIMEOUT), if requests.is_empty() => return Ok(()),
        }
    }
    while requests.join_next().await.is_some() {}
    Ok(())
}

async fn answer(
    request: RequestResolver<h3_quinn::Connection, Bytes>,
    peer: Peer,
    routes: Router,
) -> Result<(), Ended> {
    let (request, stream) = timeout(IDLE_TIMEOUT, request.resolve_request()).await??;
    let (mut sending, receiving) = stream.split();
    let body = stream::unfold(receiving, |mut receiving| async move {
        let part = match receiving.recv_data().await {
            Ok(Some(mut part)) => Ok(part.copy_to_bytes(part.remaining())),
            Ok(None) => return None,
            Err(error) => Err(error),
        };
        Some((part, receiving))
    });
    let mut request = request.map(|()| Body::from_stream(body));
    request.extensions_mut().insert(ConnectInfo(peer));
    let response = timeout(HANDLER_TIMEOUT, routes.oneshot(request)).await?.unwrap_or_else(|never| match never {});
    let (head, body) = response.into_parts();
    timeout(IDLE_TIMEOUT, sending.send_response(http::Response::from_parts(head, ()))).await??;
    let mut body = body.into_data_stream();
    while let Some(part) = timeout(IDLE_TIMEOUT, body.next()).await? {
        timeout(IDLE_TIMEOUT, sending.send_data(part?)).await??;
    }
    timeout(IDLE_TIMEOUT, sending.finish()).await??;
    Ok(())
}

/// Middleware that adds `Alt-Svc` to responses over HTTPS.
pub(super) async fn announce(State(server): State<HttpServer>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<ConnectInfo<Peer>>();
    let is_tls = peer.is_some_and(|ConnectInfo(peer)| matches!(peer.channel(), Channel::Tls(_)));
    let mut response = next.run(request).await;
    if let Some(http3) = server.http3.filter(|_| is_tls) {
        response.headers_mut().insert(header::ALT_SVC, http3.announcement);
    }
    response
}
