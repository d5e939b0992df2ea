//! Starts a node. Every step that can fail comes before the node serves any request.
//!
//! The steps, in order:
//! - Check the configuration, and load the certificate and the node's identity.
//! - Start one thread per shard and bind its socket, so that a port in use is reported at once.
//! - Find the advertised address, and open the tier and the store on disk.
//! - Create the control plane and start the HTTP server.
//! - Release the shard threads, which first restore their entries from the store and the tier.
//!
//! A failed start ends all its threads and closes all its sockets. A damaged store does not fail the start.

use crate::clock::Clocks;
use crate::config::{Config, ConfigProblem, format_bytes};
use crate::error::{IdentityError, StartError};
use crate::handle::NodeHandle;
use crate::http::HttpServer;
use crate::keyring::Keyring;
use crate::shared::{Addresses, Shared, Stopped};
use crate::storage::identity::{self, NodeIdentity};
use crate::storage::{
    self, MetaFile, MetaState, Recovery, RecoveryMessage, RecoveryResult, Store, StoreLocation, StoreOptions,
    StoreOwner, Writer,
};
use crate::tier::{self, Tier, TierGuard};
use crate::worker::control_plane::ControlPlane;
use crate::worker::{self, Worker, cert_reload, discovery, handshake, link_memory, shutdown};
use meshwork_core::{
    config::{ClusterConfig, NodeConfig, ShardConfig},
    id::{NodeId, ShardId},
    limits::SHARD_STACK_BYTES,
    shard::Shard,
};
use meshwork_transport::{
    Endpoint, EndpointError, Identity, IdentityError as CertificateError, IdentityWatch, SocketReport,
    TransportOptions, WATCH_EVERY,
};
use std::{
    cell::RefCell,
    net::SocketAddr,
    rc::Rc,
    sync::{Arc, OnceLock, atomic::Ordering, mpsc},
    thread,
    time::{Duration, Instant},
};
use tokio::{
    runtime::{Builder, LocalOptions},
    sync::oneshot,
    task::spawn_local,
};

/// With port 0, the number of attempts to find a block of free ports.
const PORT_TRIES: usize = 16;
/// Batches of restored records that may wait for one shard.
const PARTS_MAX: usize = 2;

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Names the commit that the nodes of this process announce. Only the binary knows it, so that a new commit rebuilds no
/// library. The first call counts.
pub fn announce_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// A node: start one with [`Node::start`].
#[derive(Debug)]
pub struct Node;

impl Node {
    /// Starts a node on its own threads. The caller may use any async runtime.
    ///
    /// When this returns, the sockets are open and the node is contacting its seeds. [`NodeHandle::ready`] waits until
    /// it serves clients. One process may run several nodes.
    ///
    /// # Errors
    /// The node cannot start. Nothing is left running.
    pub async fn start(config: Config) -> Result<NodeHandle, StartError> {
        let (sender, receiver) = oneshot::channel();
        let subscriber = tracing::dispatcher::get_default(Clone::clone);
        // Starting reads files, resolves names and waits for threads, so it must not block the caller's runtime.
        thread::Builder::new().name("meshwork-start".to_owned()).spawn(move || {
            // A caller that stopped waiting drops the handle, and so stops the node.
            let _ = tracing::dispatcher::with_default(&subscriber, || sender.send(start(config)));
        })?;
        receiver.await.unwrap_or(Err(StartError::Thread))
    }
}

/// The state that a shard's thread receives after its socket is bound.
struct ShardStart {
    shared: Arc<Shared>,
    shard: ShardConfig,
    /// The channels on which the shard receives its stored records and reports the results.
    records: (mpsc::Receiver<RecoveryMessage>, mpsc::Sender<RecoveryResult>),
    /// Only for shard 0, whose thread also runs the node-wide tasks.
    first: Option<FirstShardStart>,
    drain: Duration,
    tier_guard: TierGuard,
}

struct FirstShardStart {
    control: ControlPlane,
    /// The resolved addresses of the seeds.
    seeds: Vec<SocketAddr>,
    certificates: IdentityWatch,
}

/// A shard's thread that has bound its socket, and waits for its `ShardStart`.
struct BoundThread {
    address: SocketAddr,
    sockets: SocketReport,
    go: oneshot::Sender<ShardStart>,
}

fn start(config: Config) -> Result<NodeHandle, StartError> {
    let config = Arc::new(config);
    // This is no fault of the configuration, so it must not end in `StartError::Config`.
    if let Some(error) = config.identity().err().filter(is_temporary) {
        return Err(error.into());
    }
    let problems = config.check();
    if !problems.is_empty() {
        return Err(StartError::Config(problems));
    }
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    // The watch starts before the files are read, so that it misses no change.
    let certificates = IdentityWatch::new(config.tls.files.clone(), WATCH_EVERY);
    let certificate = config.identity()?;
    let keyring = config.encryption_keys.as_deref().map(Keyring::open).transpose();
    let keyring = keyring.map_err(|error| key_problem(&config, error.to_string()))?.map(Arc::new);
    // A data directory keeps its cluster id, even if the order of the CAs in the file has changed.
    let known = config.node.data_dir.as_deref().and_then(identity::cluster_of);
    let new_ids = (config.placed(certificate.cluster_id()), certificate.cluster_id());
    let (cluster_id, plain_cluster) = known.zip(known.and_then(|known| certificate.plain_id(known))).unwrap_or(new_ids);
    let identity = Arc::new(NodeIdentity::open(config.node.data_dir.as_deref(), cluster_id)?);
    if identity.known {
        // The oldest directories name no cluster, and have hash placement.
        config.check_placement(known.unwrap_or_else(|| certificate.cluster_id()))?;
    }
    let (actor, seed) = (identity::draw_actor()?, identity::draw_seed()?);
    let http = match config.http {
        None => None,
        Some(address) => {
            Some(meshwork_transport::listen_tcp(address).map_err(|source| StartError::Http { address, source })?)
        }
    };
    let seeds = discovery::resolve(&config.transport.seeds);
    let opened = open_all(&config, &certificate)?;
    let listen = opened[0].address;
    let advertise = discovery::advertised(&config, listen, &seeds)?;
    let seeds = discovery::to_dial(seeds, listen);

    let owner = StoreOwner { cluster: cluster_id, node: identity.node };
    let tier = Tier::open(&config, owner, keyring.as_deref())?;
    let disk = open_disk(&config, owner, keyring.clone())?;
    let cluster = ClusterConfig {
        id: cluster_id,
        name: config.cluster.name.clone(),
        partitions: config.cluster.partitions,
        n: config.cluster.n,
        bootstrap_expect: config.cluster.bootstrap_expect,
        replace_by_name: config.replaces_by_name(),
        manual_layout: config.cluster.manual_layout,
    };
    let node_config = NodeConfig {
        cluster: cluster.clone(),
        plain_cluster,
        node: identity.node,
        known: identity.known,
        may_resume: config.node.data_dir.is_none() && config.replaces_by_name(),
        healing: config.cluster.healing,
        features: meshwork_core::features::FeatureSet::all(),
        founding: Some(worker::control_plane::mesh_settings::founding(&config.for_founding())),
        actor,
        name: config.node.name.clone(),
        zone: config.node.zone.clone(),
        weight: config.node.weight,
        address: advertise,
        shards: config.node.shards,
        seeds: seeds.clone(),
        clock_floor: identity.clock_bound,
        warming_max: config.node.warming_max,
        disk: disk.is_some(),
        restored: disk.as_ref().and_then(|disk| disk.restored.clone()),
        store: disk.as_ref().map_or(0, |disk| disk.recovery.store()),
        seed,
        commit: COMMIT.get().copied(),
    };
    let clocks = Clocks::start();
    let now = clocks.now();
    let mut node = meshwork_core::node::Node::new(node_config, now);
    node.set_certificate(certificate.certificate().clone());
    let addresses = Addresses {
        listen,
        advertise,
        shards: config.node.shards,
        http: http.as_ref().and_then(|http| http.local_addr().ok()),
    };
    let store = disk.as_ref().map(|disk| disk.store.clone());
    let status = node.status(now);
    let shared = Shared::new(cluster.id, config.clone(), node.hello(), addresses, clocks, status, store);
    let shared = Arc::new(shared.with_keyring(keyring).with_tier(tier));
    shared.set_mesh_settings(&node.view());
    shared.set_certificate(&certificate);
    let memory = config.memory.bytes();
    let warning = opened.iter().find_map(|opened| opened.sockets.warning());
    shared.udp_receive_buffer.store(opened[0].sockets.receive as u64, Ordering::Relaxed);

    // From here on only a thread can fail to start. Dropping the handle then stops the running threads.
    let handle = NodeHandle { shared: shared.clone() };
    if let Some(listener) = http {
        HttpServer::spawn(shared.clone(), listener, &certificate)?;
    }
    let tier_guard = tier::start(&shared)?;
    let is_new = disk.as_ref().is_none_or(|disk| disk.restored.is_none());
    let (meta, restoring) = disk.map_or((None, None), |disk| (Some(disk.meta), Some((disk.store, disk.recovery))));
    let control = ControlPlane::new(node, identity.clone(), meta, config.clone(), is_new);
    let mut first = Some(FirstShardStart { control, seeds, certificates });
    let (fed, results) = mpsc::channel();
    let mut feeds = Vec::new();
    for (number, opened) in (0u16..).zip(opened) {
        let shard = ShardConfig {
            node: identity.node,
            shard: ShardId(number),
            shards: config.node.shards,
            cluster: cluster.id,
            partitions: cluster.partitions,
            actor,
            memory: memory / u64::from(config.node.shards),
            clock_floor: identity.clock_bound,
            disk: restoring.is_some(),
            kept: restoring.as_ref().and_then(|(_, recovery)| recovery.kept()),
            seed: seed.wrapping_add(u64::from(number) + 1),
        };
        let (feed, fill) = mpsc::sync_channel(PARTS_MAX);
        feeds.push(feed);
        let go = ShardStart {
            shared: shared.clone(),
            shard,
            records: (fill, fed.clone()),
            first: first.take(),
            drain: config.node.drain,
            tier_guard: tier_guard.clone(),
        };
        opened.go.send(go).map_err(|_| StartError::Thread)?;
    }
    drop(fed);
    match restoring {
        Some((store, mut recovery)) => {
            recovery.restore(feeds, &results, (cluster.partitions, identity.clock_bound), &store.disk);
            Writer::spawn(&shared, &store, recovery, identity.clone())?;
        }
        // Without a store there is nothing to restore. Closing the channels lets the shards run.
        None => drop(feeds),
    }
    log_started(identity.node, &config.node.name, &config.node.zone, addresses, memory, warning);
    Ok(handle)
}

/// Whether a later start may load the same certificate: the clock is not set yet, or the file system has a fault.
fn is_temporary(error: &CertificateError) -> bool {
    use std::io::ErrorKind::{IsADirectory, NotADirectory, NotFound, PermissionDenied};
    match error {
        CertificateError::NotYetValid { .. } => true,
        CertificateError::Unreadable { source, .. } => {
            source.raw_os_error().is_some()
                && !matches!(source.kind(), NotFound | PermissionDenied | IsADirectory | NotADirectory)
        }
        _ => false,
    }
}

fn key_problem(config: &Config, what: String) -> StartError {
    let name = "encryption.keys";
    StartError::Config(vec![ConfigProblem { name, origin: config.origin(name), what }])
}

/// Logs the start of the node, and warnings about its setup.
fn log_started(node: NodeId, name: &str, zone: &str, addresses: Addresses, memory: u64, sockets: Option<String>) {
    let http = addresses.http.map_or_else(|| "off".to_owned(), |http| http.to_string());
    let memory = format_bytes(memory);
    tracing::info!(%node, name, zone, listen = %addresses.listen, advertise = %addresses.advertise,
        shards = addresses.shards, http, memory, "node started");
    if let Some(warning) = sockets {
        tracing::warn!("{warning}");
    }
    if zone == "unknown" {
        tracing::warn!("this node's zone is unknown: copies cannot be spread over zones; set node.zone");
    }
}

/// The disk of a node before its threads run.
struct Disk {
    store: Arc<Store>,
    recovery: Recovery,
    meta: MetaFile,
    /// The control plane's state from `mesh.meta`.
    restored: Option<Vec<u8>>,
}

fn open_disk(config: &Config, owner: StoreOwner, keyring: Option<Arc<Keyring>>) -> Result<Option<Disk>, StartError> {
    let Some(data_dir) = config.node.data_dir.clone() else { return Ok(None) };
    let path = data_dir.join("mesh.meta");
    let (meta, found) = MetaFile::open(&data_dir).map_err(|source| IdentityError::File { path, source })?;
    let options = StoreOptions {
        cache: config.storage.cache,
        queue: usize::try_from(config.storage.queue).expect("at most a gibibyte"),
        sync_every: config.storage.sync_every,
    };
    let store = Arc::new(Store::new(&options, config.node.shards));
    let (restored, distrust) = match found {
        // `mesh.meta` is written before any record, so a store with records must have one.
        MetaState::Nothing => (None, Some("mesh.meta beside it is missing".to_owned())),
        MetaState::Meta(bytes) => (Some(bytes), None),
        // The file says which process wrote the store last. Without it the age of the store is unknown.
        MetaState::Damaged(reason) => (None, Some(format!("mesh.meta beside it is damaged: {reason}"))),
    };
    let location = StoreLocation { data_dir, options, owner, keyring };
    if let Some(path) = location.inaccessible_file() {
        return Err(IdentityError::File { path, source: std::io::ErrorKind::PermissionDenied.into() }.into());
    }
    let recovery = Recovery::open(location, &store.disk, distrust.as_deref());
    Ok(Some(Disk { store, recovery, meta, restored }))
}

/// Binds one socket per shard, each on its own thread. With port 0 it takes any block of free ports.
fn open_all(config: &Config, certificate: &Identity) -> Result<Vec<BoundThread>, StartError> {
    let tries = if config.transport.listen.port() == 0 { PORT_TRIES } else { 1 };
    let mut last = StartError::Thread;
    for _ in 0..tries {
        match open_block(config, certificate) {
            Ok(opened) => return Ok(opened),
            Err(error @ StartError::Endpoint(EndpointError::PortInUse(_))) => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

fn open_block(config: &Config, certificate: &Identity) -> Result<Vec<BoundThread>, StartError> {
    let mut opened: Vec<BoundThread> = Vec::new();
    for number in 0..config.node.shards {
        let mut address = config.transport.listen;
        if let Some(first) = opened.first() {
            let port = first.address.port().checked_add(number);
            address.set_port(port.ok_or(EndpointError::PortInUse(first.address))?);
        }
        opened.push(open(config, certificate, number, address)?);
    }
    Ok(opened)
}

fn open(config: &Config, certificate: &Identity, number: u16, address: SocketAddr) -> Result<BoundThread, StartError> {
    let (memory, mut options) = (config.memory.bytes() / u64::from(config.node.shards), TransportOptions::default());
    options.post_quantum = config.tls.post_quantum;
    options.connections_max = link_memory::connections_max(memory, options.connections_max);
    options.receive_window = link_memory::first_window(memory);
    let (name, certificate) = (config.node.name.clone(), certificate.clone());
    let (sender, receiver) = mpsc::channel();
    let (go, goes) = oneshot::channel::<ShardStart>();
    let subscriber = tracing::dispatcher::get_default(Clone::clone);
    thread::Builder::new().name(format!("meshwork-{number}")).stack_size(SHARD_STACK_BYTES).spawn(move || {
        let _subscriber = tracing::dispatcher::set_default(&subscriber);
        // One queue holds all tasks. With a `LocalSet`, each switch between the transport's task and ours would
        // poll the sockets.
        let runtime = match Builder::new_current_thread().enable_all().build_local(LocalOptions::default()) {
            Ok(runtime) => runtime,
            Err(error) => {
                // The starting thread waits for exactly one message.
                let _ = sender.send(Err(StartError::System(error)));
                return;
            }
        };
        let endpoint = {
            let _context = runtime.enter();
            Endpoint::server_of(&name, address, &certificate, options)
        };
        let endpoint = match endpoint {
            Ok(endpoint) => endpoint,
            Err(error) => {
                let _ = sender.send(Err(error.into()));
                return;
            }
        };
        let _ = sender.send(Ok((endpoint.local_address(), endpoint.sockets())));
        let mut count = None;
        let counted = &mut count;
        runtime.block_on(async move {
            // An error means that the start was aborted.
            if let Ok(go) = goes.await {
                *counted = Some(CountGuard(go.shared.clone()));
                run(go, endpoint).await;
            }
        });
        // Dropping the runtime would wait for running file writes, and a disk may hang.
        runtime.shutdown_background();
        drop(count);
    })?;
    let (address, sockets) = receiver.recv().unwrap_or(Err(StartError::Thread))?;
    Ok(BoundThread { address, sockets, go })
}

/// Reports the end of a thread, also after a panic. It drops after the thread's tasks, which hold the lock of
/// `node.data_dir`: the node may be restarted as soon as all threads have reported.
struct CountGuard(Arc<Shared>);

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.thread_ended();
    }
}

/// Closes a shard's mailbox and lock when its thread ends, and stops the node if the thread panicked.
struct EndGuard {
    shared: Arc<Shared>,
    shard: u16,
    /// The deadline until which the last shard waits for the store's thread; `None`: a short default.
    limit: Option<Instant>,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            let message = "its message stands above in the log".to_owned();
            self.shared.stop(Stopped::Panicked { thread: format!("shard {}", self.shard), message });
            self.shared.panicked();
        }
        self.shared.mailboxes[usize::from(self.shard)].close();
        self.shared.shards[usize::from(self.shard)].close();
        if let Some(store) = &self.shared.store {
            shutdown::end_store(&self.shared, store, self.limit);
        }
    }
}

/// The main task of a shard's thread: restores the shard, starts its tasks, and waits for the shutdown.
async fn run(go: ShardStart, endpoint: Endpoint) {
    let ShardStart { shared, shard: config, records: (records, fed), first, drain, tier_guard: _tier_guard } = go;
    let number = config.shard.0;
    let mut end = EndGuard { shared: shared.clone(), shard: number, limit: None };
    let (mut control, rest) = first.map_or((None, None), |it| (Some(it.control), Some((it.seeds, it.certificates))));
    let alive = |shard: &Shard| shared.tick(number, shared.clocks.mono(), shard.stats());
    let tier = shared.tier.as_ref().map(|tier| tier.config(number));
    let (mut shard, newest) = storage::fill(&config, tier, &records, &fed, || shared.clocks.now(), alive);
    control.iter_mut().for_each(|control| control.on_restored(newest));
    shard.set_cache_reserve(shared.config.borrow().cache_reserve);
    shard.set_transfer_rate(shared.config.borrow().node.transfer_rate);
    shard.start_predictions();
    drop(fed);
    let (partitions, memory) = (config.partitions, config.memory);
    if let Some(tier) = &shared.tier {
        tier.restore(&shared, number, &mut shard, alive);
    }
    // The first tick is half a second away, and the status needs the shard's limits before it.
    alive(&shard);
    let worker = Worker::new(shared.clone(), shard, number, partitions, memory, endpoint.clone(), control);
    let worker_ref = Rc::new(RefCell::new(worker));
    crate::local::port::offer(&worker_ref);
    worker::spawn(&worker_ref, worker::run_timer(worker_ref.clone()));
    worker::spawn(&worker_ref, worker::run_mailbox(worker_ref.clone()));
    worker::spawn(&worker_ref, worker::turn::run_turns(worker_ref.clone()));
    worker::spawn(&worker_ref, worker::turn::run_held_copies(worker_ref.clone()));
    worker::spawn(&worker_ref, handshake::run_accept(worker_ref.clone()));
    if let Some((seeds, watch)) = rest {
        worker::spawn(&worker_ref, crate::worker::control_plane::run_stored(worker_ref.clone()));
        worker::spawn(&worker_ref, discovery::run(worker_ref.clone(), seeds));
        spawn_local(cert_reload::watch(shared.clone(), watch));
        spawn_local(crate::shared::tokens::watch(shared.clone()));
    }
    spawn_local(cert_reload::use_renewed(shared.clone(), endpoint));
    let limit = shutdown::run(worker_ref.clone(), drain).await;
    end.limit = Some(limit);
    // After a panic the worker may be inconsistent.
    if !shared.has_panicked() {
        shutdown::store_last_clock(&worker_ref, limit).await;
    }
}
