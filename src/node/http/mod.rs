//! The node's HTTP server: health probes, metrics, status, and routes that the surrounding program adds
//! (`extra_routes`).
//!
//! The server has its own thread and reads only published snapshots, so scrapes and shards never wait for each other.
//! `listener` and `tls_detect` accept connections, `auth` and `revoked` check the rights of callers, `memory` counts
//! their buffers, and `metric_table` lists all metrics.

mod auth;
mod extra_routes;
mod health;
#[cfg(feature = "http3")]
mod http3;
mod listener;
mod memory;
mod metric_table;
mod metrics;
#[cfg(test)]
mod reference_tests;
mod request_metrics;
mod revoked;
mod status;
mod tls_detect;

use crate::shared::Shared;
use arc_swap::ArcSwap;
use auth::Authenticator;
use axum::{Router, middleware, routing::get};
use listener::BoundedListener;
use memory::HttpBudget;
use meshwork_transport::{HttpsAcceptor, Identity};
use std::{
    net::TcpListener,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};
use tls_detect::Peer;
use tokio::runtime::Builder;

#[cfg(test)]
pub(crate) use reference_tests::assert_documented;

/// The state that all handlers share.
#[derive(Clone)]
pub(crate) struct HttpServer {
    shared: Arc<Shared>,
    authenticator: Arc<Authenticator>,
    budget: Arc<HttpBudget>,
    /// The added routes, once there are some.
    extra_router: Arc<Mutex<Option<Router>>>,
    #[cfg(feature = "http3")]
    http3: Option<http3::Http3>,
}

impl HttpServer {
    /// Starts the thread. TLS begins with the certificate of `identity`.
    pub(crate) fn spawn(shared: Arc<Shared>, listener: TcpListener, identity: &Identity) -> std::io::Result<()> {
        let tls = Arc::new(ArcSwap::from_pointee(HttpsAcceptor::new(identity).map_err(std::io::Error::other)?));
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let subscriber = tracing::dispatcher::get_default(Clone::clone);
        let open = shared.config.borrow().http_access.open;
        let authenticator = Arc::new(Authenticator::new(open, shared.tokens.http(), shared.mesh_settings.subscribe()));
        let server = Self {
            shared: shared.clone(),
            authenticator,
            budget: HttpBudget::new(shared.clone()),
            extra_router: Arc::default(),
            #[cfg(feature = "http3")]
            http3: runtime.block_on(async { http3::open(listener.local_addr(), identity) }),
        };
        shared.thread_begins();
        let spawned = thread::Builder::new().name("meshwork-http".to_owned()).spawn(move || {
            let _subscriber = tracing::dispatcher::set_default(&subscriber);
            runtime.block_on(server.run(listener, tls));
            // The added routes hold a link to this node, which would keep it alive.
            server.drop_extra_routes();
            drop(runtime);
            server.shared.thread_ended();
        });
        if spawned.is_err() {
            shared.thread_ended();
        }
        spawned.map(drop)
    }

    async fn run(&self, listener: TcpListener, tls: Arc<ArcSwap<HttpsAcceptor>>) {
        let listener = match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => {
                tracing::error!(%error, "the admin endpoint cannot serve");
                return;
            }
        };
        #[cfg(feature = "http3")]
        tokio::spawn(http3::serve(self.clone()));
        let routes = routes(self.clone()).into_make_service_with_connect_info::<Peer>();
        let listener =
            BoundedListener::new(listener, tls.clone(), self.budget.clone(), self.shared.mesh_settings.subscribe());
        tokio::select! {
            // `serve` never returns, because it retries the listener's errors.
            _ = axum::serve(listener, routes).into_future() => {}
            () = self.until_drained() => {}
            () = self.install_extra_routes() => {}
            () = self.use_renewed(&tls) => {}
        }
    }

    /// Switches new connections to each renewed certificate.
    async fn use_renewed(&self, tls: &ArcSwap<HttpsAcceptor>) {
        let mut renewed = self.shared.renewed.subscribe();
        loop {
            let identity = renewed.borrow_and_update().clone();
            match identity.map(|identity| HttpsAcceptor::new(&identity)) {
                Some(Ok(acceptor)) => tls.store(Arc::new(acceptor)),
                Some(Err(error)) => tracing::warn!(%error, "HTTP goes on with the old certificate"),
                None => {}
            }
            // The sender lives as long as the node.
            if renewed.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until the node has drained. The server runs until then, so that `/readyz` reports the stop.
    async fn until_drained(&self) {
        self.shared.stop_begun().await;
        while !self.shared.all_drained() && !self.shared.has_panicked() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn routes(server: HttpServer) -> Router {
    let routes = Router::new()
        .route("/livez", get(health::live))
        .route("/readyz", get(health::ready))
        .route("/metrics", get(metrics::scrape))
        .route("/v1/status", get(status::status))
        .fallback(extra_routes::serve)
        .layer(middleware::from_fn_with_state(server.clone(), memory::count))
        .layer(middleware::from_fn_with_state(server.clone(), auth::pass))
        .layer(middleware::from_fn_with_state(server.clone(), revoked::refuse));
    #[cfg(feature = "http3")]
    let routes = routes.layer(middleware::from_fn_with_state(server.clone(), http3::announce));
    routes.with_state(server)
}
