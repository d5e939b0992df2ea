//! The server: the listener, its thread, and the state that all connections share.
//!
//! All connections run on one thread. `auth` admits a client, and `connection` parses its requests and writes the
//! replies. `pipeline` decides which commands run concurrently, and `inline` is its fast path. `multi` has the
//! state of `MULTI` and `WATCH`, `transaction` runs `EXEC` and scripts, and `blocking` has the wait of `BLPOP`.
//! `clients` lists the connections, and `stats` and `key_counts` have the figures of `info`.

pub(crate) mod auth;
mod blocking;
mod clients;
mod cluster;
mod config;
mod connection;
mod flush;
mod info;
mod inline;
mod key_counts;
mod logins;
mod multi;
mod pipeline;
mod stats;
mod transaction;

use crate::Options;
use crate::exec::COMMAND_TIMEOUT;
use crate::exec::blocked_clients::BlockedClients;
use crate::exec::buffer_budget::BufferBudget;
use crate::exec::context::KeyLocks;
use crate::exec::rights::Rights;
use crate::pubsub::Broker;
use crate::pubsub::commands::{self, RemoteMessages};
use crate::pubsub::subscriptions::Subscriptions;
use crate::resp::{parser::number, reply::Reply, slots::Slots};
use crate::scripting::interpreters::STACK_BYTES;
use crate::server::auth::{AuthState, Authenticator, ClientStream, LOG_INTERVAL};
use crate::server::clients::{Client, Clients};
use crate::server::cluster::Cluster;
use crate::server::connection::Connection;
use crate::server::key_counts::KeyCounts;
use crate::server::stats::{Metered, Stats};
use crate::server::transaction::Transactions;
use bytes::Bytes;
use meshwork_client::{
    Builder, ClientControl, ControlReply, Error, Mesh, Namespace, NamespaceId, NamespaceSettings, NodeStatus, Profile,
};
use meshwork_core::wire::local::{LocalLink, Permission};
use meshwork_core::wire::pubsub::{Published, Purpose};
use meshwork_transport::IdentityWatch;
use std::{
    net::SocketAddr,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{LocalSet, spawn_local},
};

/// The backoff after a failed `accept`, usually for lack of file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// The most write calls that run on the gateway's thread each time it wakes, if the local node decides them alone. One
/// thread then serves a client that waits for each reply. The node's threads run further calls, so that all cores work.
/// Commands that `inline` runs make no call, and do not count.
const INLINE_WRITES: u32 = 4;
/// How long connections may take to finish their requests when the gateway stops.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// The state that all connections share.
pub(crate) struct Shared {
    pub(crate) mesh: Mesh,
    pub(crate) options: Options,
    /// The namespace of each database.
    pub(crate) namespace_ids: Arc<[NamespaceId]>,
    pub(crate) address: SocketAddr,
    pub(crate) started: Instant,
    pub(crate) locks: KeyLocks,
    pub(crate) broker: Arc<Broker>,
    pub(crate) buffer_budget: Arc<BufferBudget>,
    /// `None`: the gateway presents itself as a standalone server.
    pub(crate) cluster: Option<Cluster>,

    pub(crate) blocked: BlockedClients,
    /// `None`: only this machine can connect.
    pub(crate) authenticator: Option<Authenticator>,
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) connections: AtomicUsize,
    pub(crate) clients: Clients,
    pub(crate) stats: Stats,
    pub(crate) key_counts: KeyCounts,
}

impl Shared {
    fn new(
        mesh: Mesh,
        options: Options,
        authenticator: Option<Authenticator>,
        address: SocketAddr,
        stopping: watch::Sender<bool>,
    ) -> Self {
        let cluster = options.cluster.zip(mesh.local_node()).map(|(machine, node)| {
            let ip = if address.ip().is_unspecified() { machine } else { address.ip() };
            Cluster::new(node.clone(), SocketAddr::new(ip, address.port()), &options)
        });
        let subscriptions = Arc::new(Subscriptions::new(options.messages_max));
        let buffer_budget = Arc::new(BufferBudget::new(
            subscriptions.beside().clone(),
            subscriptions.held().clone(),
            options.messages_max,
        ));
        let broker =
            Arc::new(Broker::new(mesh.clone(), options.databases.clone(), subscriptions, buffer_budget.budget.clone()));
        Self {
            cluster,
            authenticator,
            mesh,
            buffer_budget,
            broker,
            namespace_ids: options.databases.iter().map(|name| NamespaceId::of(name)).collect(),
            options,
            address,
            started: Instant::now(),
            locks: KeyLocks::default(),
            blocked: BlockedClients::default(),
            stopping,
            connections: AtomicUsize::new(0),
            clients: Clients::default(),
            stats: Stats::default(),
            key_counts: KeyCounts::default(),
        }
    }

    /// Whether the node in this process has no layout yet, and so serves no key.
    pub(crate) fn is_loading(&self) -> bool {
        self.mesh.local_node().is_some_and(|node| node.namespaces().is_none())
    }

    pub(crate) async fn status(&self) -> Option<Box<NodeStatus>> {
        match self.mesh.control(ClientControl::Status).await {
            Ok(ControlReply::Status(status)) => Some(status),
            Ok(_) | Err(_) => None,
        }
    }

    /// The settings of a namespace; `None` if it does not exist, or the node has no layout.
    pub(crate) async fn settings(&self, name: &str) -> Option<NamespaceSettings> {
        if let Some(node) = self.mesh.local_node() {
            return node.namespaces()?.get(NamespaceId::of(name)).cloned();
        }
        let Ok(ControlReply::Namespaces(all)) = self.mesh.control(ClientControl::NamespaceList).await else {
            return None;
        };
        all.into_iter().find(|settings| settings.name == name)
    }

    /// The slots to list and count for a client that asked for `server_name` with TLS.
    pub(crate) fn listed_slots(&self, server_name: Option<&str>) -> Slots {
        self.cluster.as_ref().and_then(|cluster| cluster.share(server_name)).unwrap_or(Slots::ALL)
    }

    /// `PUBSUB`. Where each node lists a share of the keys, clients also add up the subscribers of all nodes.
    pub(crate) fn pubsub(&self, server_name: Option<&str>, rights: &Rights, arguments: &[Bytes]) -> Reply {
        let only_here = self.cluster.as_ref().is_some_and(|cluster| cluster.share(server_name).is_some());
        commands::pubsub(&self.broker, only_here, rights, arguments)
    }

    /// The rights of a connection in this state.
    fn rights_of(&self, auth_state: &AuthState) -> Rights {
        Rights::new(&self.mesh, auth_state.name(), &self.namespace_ids)
    }

    /// The namespace of a database.
    pub(crate) fn namespace(&self, database: usize) -> Namespace {
        self.mesh.namespace(&self.options.databases[database])
    }

    /// The database that `SELECT` names.
    pub(crate) async fn select(&self, database: &[u8]) -> Result<usize, Reply> {
        let index = number(database).ok_or_else(|| Reply::err("invalid DB index"))?;
        let known = usize::try_from(index).ok().filter(|index| *index < self.options.databases.len());
        let index = known.ok_or_else(|| Reply::err("DB index is out of range"))?;
        self.create(index).await;
        Ok(index)
    }

    /// Creates the namespace of a selected database, if the options allow it. A failure shows at the first command.
    async fn create(&self, database: usize) {
        if self.options.may_create && database > 0 {
            let create = async {
                let settings = self.mesh.fitting(NamespaceSettings::new(&self.options.databases[database])).await?;
                self.mesh.control(ClientControl::NamespaceCreate(Box::new(settings))).await
            };
            if let Err(error) = create.await {
                return tracing::debug!("namespace of database {database}: {error}");
            }
            // Wait until this node knows the namespace, which another node may have created. Commands would fail before
            // that.
            let (id, begun) = (self.namespace_ids[database], Instant::now());
            let is_unknown = |node: &Arc<dyn LocalLink>| node.permission("", id, false) == Permission::NoSuchNamespace;
            while self.mesh.local_node().is_some_and(is_unknown) && begun.elapsed() < COMMAND_TIMEOUT {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
}

/// One of the `connections_max` connection slots; released on drop.
struct ConnectionSlot(Arc<Shared>);

impl ConnectionSlot {
    fn take(shared: &Arc<Shared>) -> Option<Self> {
        let taken = shared.connections.fetch_add(1, Ordering::Relaxed);
        let slot = Self(shared.clone());
        (taken < shared.options.connections_max).then_some(slot)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A running gateway: a thread with a listener and a client of the mesh.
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
        let authenticator = options.access.clone().map(|access| Authenticator::new(access, options.allows_tls12));
        let authenticator = authenticator.transpose().map_err(StartError::Access)?;
        let (authenticator, watch) = authenticator.unzip();
        let failed = |error| StartError::Listen(address, error);
        let listener = meshwork_transport::listen_tcp(address).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        // Redis has no limit on commands in flight. Calls above the client's limit therefore queue until the command
        // timeout.
        let builder = builder.profile(Profile::default().deadline(COMMAND_TIMEOUT).retries(10).queue(true));
        let stopping = watch::Sender::new(false);
        let (report_start, started) = mpsc::sync_channel(1);
        let stop = stopping.clone();
        // The runtime lives on its own thread, because the caller may be inside a runtime, where another cannot be used
        // or dropped.
        let serve = move || {
            let rests = || meshwork_client::set_inline_budget(INLINE_WRITES);
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .thread_name("redis-script")
                .thread_stack_size(STACK_BYTES)
                .on_thread_park(rests)
                .build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return drop(report_start.send(Err(StartError::Thread(error)))),
            };
            // Connections stay on this thread, so their state need not be `Send`.
            LocalSet::new().block_on(&runtime, async move {
                let opened = TcpListener::from_std(listener).map_err(|error| StartError::Listen(address, error));
                let opened = opened.and_then(|listener| {
                    Ok((listener, builder.takes_headers().connect_lazy().map_err(StartError::Mesh)?))
                });
                match opened {
                    Ok((listener, mesh)) => {
                        // The caller waits for this result.
                        let _ = report_start.send(Ok(()));
                        accept(listener, Arc::new(Shared::new(mesh, options, authenticator, address, stop)), watch)
                            .await;
                    }
                    Err(error) => drop(report_start.send(Err(error))),
                }
            });
        };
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

/// Admits a client, and serves it until its connection closes.
async fn serve(
    shared: &Arc<Shared>,
    transactions: Rc<Transactions>,
    client: &Arc<Client>,
    stream: TcpStream,
) -> std::io::Result<()> {
    let admitted = tokio::select! {
        admitted = auth::admit(shared, stream, client.peer) => admitted?,
        () = client.killed() => None,
    };
    let Some((stream, auth_state)) = admitted else { return Ok(()) };
    let connection = Connection::new(shared.clone(), transactions, client.clone(), auth_state, stream.server_name());
    match stream {
        ClientStream::Plain(stream) => connection.serve(Metered { stream, stats: &shared.stats }).await,
        ClientStream::Tls(stream) => connection.serve(Metered { stream, stats: &shared.stats }).await,
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>, watch: Option<IdentityWatch>) {
    if let Some(watch) = watch {
        let shared = shared.clone();
        // It ends with the thread's runtime.
        spawn_local(async move {
            if let Some(authenticator) = &shared.authenticator {
                tokio::join!(authenticator.renew(watch), authenticator.close_revoked());
            }
        });
    }
    let (background, transactions) = (shared.clone(), Rc::new(Transactions::new(shared.clone())));
    spawn_local(async move {
        let Shared { broker, stats, .. } = &*background;
        tokio::join!(
            broker.events.publish_expired(broker),
            broker.tracking.invalidate_when_due(broker),
            broker.reporter.run(broker),
            stats.measure_rate(),
        );
    });
    if let Some(node) = shared.mesh.local_node() {
        let (arrivals, receiver) = (RemoteMessages::new(&**node, &shared.broker.subscriptions), shared.clone());
        let transactions = transactions.clone();
        spawn_local(async move {
            let on_announcement = |announcement: Published<'_>| match &receiver.cluster {
                _ if announcement.purpose == Purpose::ScriptFlush => transactions.scripts.clear(),
                Some(cluster) => cluster.record_announcement(&announcement),
                None => {}
            };
            arrivals.forward(&receiver.broker, on_announcement).await;
        });
        let shared = shared.clone();
        spawn_local(async move {
            if let Some(cluster) = &shared.cluster {
                cluster.announce(&shared.broker).await;
            }
        });
    }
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
        let Some(slot) = ConnectionSlot::take(&shared) else {
            shared.stats.rejected_connections.add(1);
            // The client may be gone already.
            let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
            continue;
        };
        // Replies are written whole, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let _ = meshwork_transport::keep_alive(&stream);
        let (shared, transactions) = (shared.clone(), transactions.clone());
        spawn_local(async move {
            let status = shared.mesh.local_node().and_then(|node| node.status());
            let client = shared.clients.add(&stream, peer, status.as_deref());
            drop(status);
            let served = serve(&shared, transactions, &client, stream).await;
            shared.clients.remove(&client);
            if let Err(error) = served {
                if error.kind() == std::io::ErrorKind::TimedOut {
                    tracing::warn!(%peer, "a client of the Redis protocol was disconnected: {error}");
                }
                tracing::debug!("connection of {peer}: {error}");
            }
            drop(slot);
        });
    }
    drop(listener);
    let idle = async {
        while shared.connections.load(Ordering::Relaxed) > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    if tokio::time::timeout(STOP_WITHIN, idle).await.is_err() {
        tracing::warn!("some connections of the Redis protocol were closed before their answers were read");
    }
    shared.mesh.clone().close().await;
}
