//! The server: the listener with its thread, and the tasks that a gateway has once.
//!
//! `threads` spreads the connections over the node's threads, and `shared` is their common state. `auth` admits a
//! client, and `connection` parses its requests and writes the replies. `pipeline` decides which commands run
//! concurrently, and `port` hands the simple ones to the shard. `multi` has the state of `MULTI` and `WATCH`,
//! `transaction` runs `EXEC` and scripts, and `blocking` has the wait of `BLPOP`. `clients` lists the connections,
//! `client_filter` selects among them, and `client_list` adds those of other nodes. `stats` and `key_counts` have the
//! figures of `info`. `cluster` and `sentinel` answer the clients of Redis Cluster and of Sentinel. `databases` follows
//! the map of databases. `offline` is for a benchmark.

pub(crate) mod auth;
mod blocking;
mod client_filter;
mod client_list;
mod clients;
mod cluster;
mod config;
mod connection;
mod databases;
mod flush;
mod info;
mod key_counts;
mod logins;
mod multi;
pub(crate) mod offline;
mod pipeline;
mod port;
mod sentinel;
mod shared;
mod stats;
mod threads;
mod transaction;
mod write_groups;

use crate::Options;
use crate::exec::COMMAND_TIMEOUT;
use crate::pubsub::commands::RemoteMessages;
use crate::scripting::worker::STACK_BYTES;
use crate::server::auth::{Authenticator, LOG_INTERVAL};
use crate::server::shared::Shared;
use crate::server::threads::Threads;
use bytes::Bytes;
use meshwork_client::{Builder, Error, Profile};
use meshwork_core::wire::port::{METERED_WRITE_MS, WRITE_REPLY_MS};
use meshwork_core::wire::pubsub::{Published, Purpose};
use meshwork_transport::IdentityWatch;
use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering, mpsc},
    thread::JoinHandle,
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, runtime::LocalOptions, sync::watch, task::spawn_local};

/// The backoff after a failed `accept`, usually for lack of file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// The backoff after a failed start with a new map of databases.
const START_AGAIN: Duration = Duration::from_secs(1);
/// How long connections may take to finish their requests when the gateway stops.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// A running gateway: a thread with a listener, and the connections on the threads of the node.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    stopping: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl Gateway {
    /// Listens at `address`, and serves the mesh that `builder` describes. Port 0 picks a free port.
    ///
    /// # Errors
    /// The address is in use, or is not loopback while `options.access` is `None`. The certificates, the tokens or the
    /// builder's settings are invalid.
    pub fn start(address: SocketAddr, builder: Builder, options: Options) -> Result<Self, StartError> {
        if !address.ip().is_loopback() && options.access.is_none() {
            return Err(StartError::Exposed(address));
        }
        if options.allows_plaintext && options.access.as_ref().is_none_or(|access| access.tokens.is_none()) {
            return Err(StartError::Access("clients without TLS need a password: name a token file".to_owned()));
        }
        let authenticator = options.access.clone().map(|access| Authenticator::new(access, &options));
        let authenticator = authenticator.transpose().map_err(StartError::Access)?;
        let (authenticator, watch) = authenticator.unzip();
        let failed = |error| StartError::Listen(address, error);
        let listener = meshwork_transport::listen_tcp(address).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        // Redis has no limit on commands in flight. Calls above the client's limit therefore queue until the command
        // timeout.
        let profile = Profile::default().deadline(COMMAND_TIMEOUT).retries(10).queue(true).for_redis_port();
        let profile = profile
            .metered_deadline(Duration::from_millis(METERED_WRITE_MS.into()))
            .edit_reply_timeout(Duration::from_millis(WRITE_REPLY_MS.into()));
        let builder = builder.profile(profile).takes_headers();
        let stopping = watch::Sender::new(false);
        let (report_start, started) = mpsc::sync_channel(1);
        let stop = stopping.clone();
        // The runtime lives on its own thread, because the caller may be inside a runtime, where another cannot be used
        // or dropped.
        let server = Server { address, listener, builder, options, authenticator: authenticator.map(Arc::new), stop };
        let serve = move || server.run(watch, report_start);
        let thread = std::thread::Builder::new()
            .name("redis".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(serve)
            .map_err(StartError::Thread)?;
        started.recv().unwrap_or_else(|_| Err(StartError::Thread(std::io::Error::other("it ended at once"))))?;
        Ok(Self { address, stopping, thread: Some(thread) })
    }

    /// The address at which the gateway listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Finishes the requests that were already read, then closes all connections.
impl Drop for Gateway {
    fn drop(&mut self) {
        self.stopping.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // A panic there was reported by the thread itself.
            let _ = thread.join();
        }
    }
}

/// The parts of a gateway that outlive a change of the map of databases.
struct Server {
    address: SocketAddr,
    listener: std::net::TcpListener,
    builder: Builder,
    options: Options,
    authenticator: Option<Arc<Authenticator>>,
    stop: watch::Sender<bool>,
}

impl Server {
    /// Serves until the gateway stops. A new map closes all connections, because their selected databases,
    /// subscriptions and tracked keys belong to the old one. New connections wait in the listener's backlog.
    fn run(self, mut watch: Option<IdentityWatch>, report_start: mpsc::SyncSender<Result<(), StartError>>) {
        let mut report_start = Some(report_start);
        while !*self.stop.borrow() {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
            let runtime = runtime.map_err(StartError::Thread);
            let served = runtime.and_then(|it| it.block_on(self.serve_one_map(watch.as_mut(), &mut report_start)));
            match (served, report_start.take()) {
                (Ok(()), _) => {}
                (Err(error), Some(report)) => return drop(report.send(Err(error))),
                (Err(error), None) => {
                    tracing::error!(%error, "the Redis port did not start again, and retries");
                    std::thread::sleep(START_AGAIN);
                }
            }
        }
    }

    async fn serve_one_map(
        &self,
        watch: Option<&mut IdentityWatch>,
        report_start: &mut Option<mpsc::SyncSender<Result<(), StartError>>>,
    ) -> Result<(), StartError> {
        let Self { address, listener, builder, options, authenticator, stop } = self;
        let listener = listener.try_clone().and_then(TcpListener::from_std);
        let listener = listener.map_err(|error| StartError::Listen(*address, error))?;
        let mesh = builder.clone().connect_lazy().map_err(StartError::Mesh)?;
        let stopping = watch::Sender::new(false);
        let shared = Arc::new(Shared::new(mesh, options.clone(), authenticator.clone(), *address, stopping));
        spawn_background(&shared);
        let threads = Threads::start(shared.clone(), builder).await;
        // The caller waits for this result.
        report_start.take().map(|report| report.send(Ok(())));
        let check_logins = async {
            match authenticator.as_ref().zip(watch) {
                Some((it, watch)) => _ = tokio::join!(it.renew(watch), it.close_revoked(&shared.mesh)),
                None => std::future::pending().await,
            }
        };
        let end = async {
            let mut stop = stop.subscribe();
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => {}
                () = shared.map_changed() => tracing::info!("the map of databases has changed: Redis clients must reconnect"),
                () = check_logins => {}
            }
            shared.stopping.send_replace(true);
        };
        tokio::join!(end, accept(listener, shared.clone(), threads));
        Ok(())
    }
}

/// Why a gateway did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// Other machines could read and write without a password.
    #[error(
        "the Redis protocol at {0} would be open to other machines without a password: listen at 127.0.0.1 or [::1]"
    )]
    Exposed(SocketAddr),
    /// Certificates or tokens cannot be used.
    #[error("the Redis protocol cannot check its clients: {0}")]
    Access(String),
    /// The address is taken, or not of this machine.
    #[error("the Redis protocol cannot listen at {0}: {1}; choose another address, or stop what uses it")]
    Listen(SocketAddr, std::io::Error),
    /// The settings of the mesh client are invalid.
    #[error(transparent)]
    Mesh(Error),
    /// The operating system could not start the thread.
    #[error("the thread of the Redis protocol could not start: {0}")]
    Thread(std::io::Error),
}

/// Starts the tasks that a gateway has once. They end with the runtime of this thread.
fn spawn_background(shared: &Arc<Shared>) {
    let background = shared.clone();
    spawn_local(async move {
        let Shared { broker, stats, mesh, .. } = &*background;
        tokio::join!(
            broker.events.publish_expired(broker),
            broker.tracking.invalidate_when_due(broker),
            broker.reporter.run(broker),
            stats.sample(|| Some(mesh.local_node()?.status()?.stats.memory_bytes)),
        );
    });
    if let Some(node) = shared.mesh.local_node() {
        let transactions = shared.transactions.clone();
        let on_jobs = move |message: &Published<'_>, frame: &Bytes| {
            transactions.forwarding.iter().for_each(|forwarding| forwarding.receive(message, frame));
        };
        let (arrivals, receiver) =
            (RemoteMessages::new(&**node, &shared.broker.subscriptions, on_jobs), shared.clone());
        spawn_local(async move {
            let on_announcement = |announcement: Published<'_>| match &receiver.cluster {
                _ if announcement.purpose == Purpose::ScriptFlush => receiver.transactions.compiled.clear(),
                _ if announcement.purpose == Purpose::Jobs => receiver.client_lister.receive(&receiver, &announcement),
                _ if announcement.purpose == Purpose::Sentinel => {
                    receiver.sentinel.iter().for_each(|sentinel| sentinel.record_announcement(&announcement));
                }
                Some(cluster) => cluster.record_announcement(&announcement),
                None => {}
            };
            arrivals.forward(&receiver.broker, on_announcement).await;
        });
        if let Some((sentinel, broker)) = shared.sentinel.clone().map(|it| (it, shared.broker.clone())) {
            spawn_local(async move { sentinel.watch(&broker).await });
        }
        let shared = shared.clone();
        spawn_local(async move {
            if let Some(cluster) = &shared.cluster {
                cluster.announce(&shared.broker, shared.stopping.subscribe()).await;
            }
        });
    }
}

/// Accepts connections until the gateway stops, and then waits for them.
async fn accept(listener: TcpListener, shared: Arc<Shared>, mut threads: Threads) {
    let (mut stopping, mut last_logged) = (shared.stopping.subscribe(), None);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopping.wait_for(|stopping| *stopping) => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if last_logged.is_none_or(|at: Instant| at.elapsed() >= LOG_INTERVAL) {
                    last_logged = Some(Instant::now());
                    tracing::warn!(
                        "the Redis protocol accepts no connection: {error}; allow this process more open files (`ulimit -n`)"
                    );
                }
                tokio::time::sleep(ACCEPT_AGAIN).await;
                continue;
            }
        };
        shared.stats.accepted.add(1);
        if shared.connections.load(Ordering::Relaxed) >= shared.options.connections_max {
            shared.stats.rejected_connections.add(1);
            // The client may be gone already.
            let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
            continue;
        }
        // Replies are written whole, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let _ = meshwork_transport::keep_alive(&stream);
        // The socket leaves this runtime, to join that of its thread.
        let Ok(stream) = stream.into_std() else { continue };
        let client = shared.clients.add(&stream, peer, shared.mesh.local_node().map(|node| &**node));
        threads.add(stream, client);
    }
    drop(listener);
    let forwarding = shared.transactions.forwarding.as_ref();
    forwarding.inspect(|forwarding| forwarding.close());
    let idle = async {
        while shared.connections.load(Ordering::Relaxed) > 0 || forwarding.is_some_and(|it| it.is_serving()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    if tokio::time::timeout(STOP_WITHIN, idle).await.is_err() {
        tracing::warn!("some connections of the Redis protocol were closed before their answers were read");
    }
    threads.stop().await;
    shared.mesh.clone().close().await;
}
