//! The state that all clones of a `Mesh` share: links, routing table, caches, counters and background tasks.
//!
//! Handles and calls hold it strongly and background tasks hold it weakly, so dropping the last handle ends the tasks.
//! `net::runtime` decides which runtime runs them.

use crate::backoff::RetryBudget;
use crate::engine::direct_read::QuorumCache;
use crate::engine::edit_ids::EditNumbers;
use crate::engine::near_cache::{self, NearCache};
use crate::engine::router::{Links, RoutingTable};
use crate::engine::single_flight::SingleFlight;
use crate::engine::{health, refresh};
use crate::namespace_names::NamespaceNames;
use crate::net::connection::Connection;
use crate::net::dialer::{self, Dialer, Target, keep};
use crate::net::runtime::{self, HomeRuntime};
use crate::profile::Profile;
use crate::{Error, ErrorKind, MeshState, MeshStats};
use arc_swap::ArcSwap;
use meshwork_core::ring::hot_keys::HotKeys;
use meshwork_core::striped::Striped;
use meshwork_core::wire::request_options::RequestOptions;
use meshwork_transport::IdentityWatch;
use std::{
    collections::HashMap,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::watch,
    task::{AbortHandle, JoinHandle},
    time::Sleep,
};

/// The state behind a `Mesh`.
pub(crate) struct Shared {
    pub(crate) profile: Profile,
    pub(crate) seeds: Vec<String>,
    pub(crate) zone: Option<String>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) names: NamespaceNames,
    pub(crate) table: ArcSwap<Option<RoutingTable>>,
    /// The epoch of the routing table. A response from a newer epoch triggers a refresh.
    pub(crate) epoch: AtomicU64,
    pub(crate) welcomed: AtomicBool,
    /// See `Builder::takes_headers`.
    pub(crate) takes_headers: AtomicBool,
    /// No node answers.
    disconnected: AtomicBool,
    /// The client was disconnected. It accepts the next layout even if its epoch is lower, because all nodes may have
    /// restarted.
    pub(crate) cut_off: AtomicBool,
    pub(crate) value_max: AtomicUsize,
    pub(crate) budget: RetryBudget,
    pub(super) edit_numbers: EditNumbers,
    pub(crate) single_flight: SingleFlight,
    pub(crate) near: NearCache,
    pub(crate) hot: Arc<HotKeys>,
    pub(crate) quorums: QuorumCache,
    #[cfg(any(test, feature = "testing"))]
    pub(crate) in_memory: std::sync::OnceLock<Arc<crate::testing::in_memory::Nodes>>,
    pub(crate) calls: AtomicU64,
    pub(crate) hits_here: Striped<AtomicU64>,

    pub(crate) retries: AtomicU64,
    pub(crate) in_flight: AtomicUsize,
    /// Whether the task that times out attempts is running.
    pub(crate) sweep_awake: AtomicBool,
    closed: AtomicBool,
    pub(crate) state: watch::Sender<MeshState>,
    registry: Mutex<Registry>,
    home: HomeRuntime,
    /// Futures that `close` awaits last.
    close_hooks: Mutex<Vec<CloseHook>>,
    /// A weak handle for background tasks.
    me: Weak<Self>,
    /// Watches the certificate files, if there are any.
    files: Option<Arc<Mutex<IdentityWatch>>>,
}

/// A future that `close` awaits last.
type CloseHook = Pin<Box<dyn Future<Output = ()> + Send>>;

struct Registry {
    /// The runtime of the background tasks.
    runtime: Handle,
    remote: HashMap<SocketAddr, Arc<Connection>>,
    local: HashMap<u16, Arc<Connection>>,
    /// Retired links. New calls do not use them, and each closes when its last request ends.
    retired: Vec<Arc<Connection>>,
    /// Counters of links that were closed.
    ended: LinkCounts,
    tasks: Vec<AbortHandle>,
    last_error: Option<Error>,
}

#[derive(Clone, Copy, Default)]
struct LinkCounts {
    reconnects: u64,
    batches: u64,
}

impl LinkCounts {
    fn add(&mut self, link: &Connection) {
        self.reconnects += link.links_made.load(Ordering::Relaxed).saturating_sub(1);
        self.batches += link.batches.load(Ordering::Relaxed);
    }
}

impl Shared {
    /// Creates the state. After `start`, its tasks run on the current runtime.
    pub(crate) fn new(
        profile: Profile,
        seeds: Vec<String>,
        zone: Option<String>,
        dialer: Arc<Dialer>,
        files: Option<IdentityWatch>,
        me: Weak<Self>,
    ) -> Self {
        let runtime = Handle::current();
        Self {
            profile,
            seeds,
            zone,
            hot: dialer.local.as_ref().map_or_else(Arc::default, |node| node.hot_keys()),
            dialer,
            names: NamespaceNames::default(),
            table: ArcSwap::from_pointee(None),
            epoch: AtomicU64::new(0),
            welcomed: AtomicBool::new(false),
            takes_headers: AtomicBool::new(false),
            disconnected: AtomicBool::new(false),
            cut_off: AtomicBool::new(false),
            value_max: AtomicUsize::new(meshwork_core::limits::VALUE_BYTES_MAX as usize),
            budget: RetryBudget::new(),
            edit_numbers: EditNumbers::default(),
            single_flight: SingleFlight::default(),
            near: NearCache::new(),
            quorums: QuorumCache::default(),
            #[cfg(any(test, feature = "testing"))]
            in_memory: std::sync::OnceLock::new(),
            calls: AtomicU64::new(0),
            hits_here: Striped::default(),

            retries: AtomicU64::new(0),
            in_flight: AtomicUsize::new(0),
            // The sweep begins awake.
            sweep_awake: AtomicBool::new(true),
            closed: AtomicBool::new(false),
            state: watch::Sender::new(MeshState::Connecting),
            home: HomeRuntime::of(&runtime),
            registry: Mutex::new(Registry {
                runtime,
                remote: HashMap::new(),
                local: HashMap::new(),
                retired: Vec::new(),
                ended: LinkCounts::default(),
                tasks: Vec::new(),
                last_error: None,
            }),
            close_hooks: Mutex::default(),
            me,
            files: files.map(|watch| Arc::new(Mutex::new(watch))),
        }
    }

    #[inline]
    pub(crate) fn read_options(&self) -> RequestOptions {
        RequestOptions {
            takes_header: self.takes_headers.load(Ordering::Relaxed),
            reads_pages: true,
            ..RequestOptions::default()
        }
    }

    /// Starts the tasks that every mesh has.
    pub(crate) fn start(&self) {
        self.start_on(&mut self.registry());
    }

    fn start_on(&self, registry: &mut Registry) {
        let Registry { runtime, tasks, .. } = registry;
        let events = &self.dialer.events;
        let mut own = |task: tokio::task::JoinHandle<()>| tasks.push(task.abort_handle());
        own(runtime.spawn(refresh::sweep(self.me.clone(), events.clone())));
        own(runtime.spawn(refresh::keep(self.me.clone(), events.clone())));
        if self.dialer.local.is_none() {
            own(runtime.spawn(health::monitor(self.me.clone(), events.clone())));
        }
        for name in self.near.watched().iter() {
            own(runtime.spawn(near_cache::follow(self.me.clone(), name.clone())));
        }
        if let Some(files) = &self.files {
            own(runtime.spawn(refresh::watch_files(files.clone(), self.dialer.clone())));
        }
    }

    /// Starts the task that applies a namespace's invalidations to the near cache, unless it runs already.
    pub(crate) fn watch_near(&self, name: &Arc<str>) {
        if self.near.watched().insert(name.clone()) {
            let Registry { runtime, tasks, .. } = &mut *self.registry();
            tasks.push(runtime.spawn(near_cache::follow(self.me.clone(), name.clone())).abort_handle());
        }
    }

    /// Makes sure that the tasks run while the caller waits, whatever its runtime is.
    #[inline]
    pub(crate) fn keep_running(&self) {
        if self.home.is_away_from_caller() {
            self.leave_home();
            if let Some(table) = &**self.table.load() {
                self.dial_all(table);
            }
        }
    }

    /// Moves the tasks to the background thread. Calls in flight keep their links.
    #[cold]
    fn leave_home(&self) {
        let mut registry = self.registry();
        // Another caller may have done it in between.
        if !self.home.is_away_from_caller() || self.is_closed() {
            return;
        }
        match runtime::background() {
            Ok(runtime) => registry.runtime = runtime,
            Err(error) => {
                tracing::warn!(%error, "the system refused a thread: calls wait for the runtime that built the mesh");
                return;
            }
        }
        tracing::debug!("a call came from another runtime: the mesh's tasks move to a thread of their own");
        registry.tasks.drain(..).for_each(|task| task.abort());
        let Registry { remote, local, retired, .. } = &mut *registry;
        retired.extend(remote.drain().map(|(_, link)| link).chain(local.drain().map(|(_, link)| link)));
        // The same routes, and no links yet.
        let routing = (**self.table.load()).as_ref().map(|table| table.routing.clone());
        if let Some(routing) = routing {
            self.table.store(Arc::new(Some(self.table_of(routing))));
        }
        self.sweep_awake.store(true, Ordering::SeqCst);
        self.start_on(&mut registry);
        self.home.leave();
    }

    /// A sleep that works even if the caller's runtime has no timers.
    pub(crate) fn pause(&self, duration: Duration) -> Pin<Box<Sleep>> {
        let runtime = self.registry().runtime.clone();
        let _driven = runtime.enter();
        Box::pin(tokio::time::sleep(duration))
    }

    /// Spawns a short task on the runtime of the background tasks.
    pub(crate) fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let runtime = self.registry().runtime.clone();
        runtime.spawn(task)
    }

    /// The runtime that `spawn` uses now.
    #[cfg(feature = "crdts")]
    pub(crate) fn runtime_id(&self) -> tokio::runtime::Id {
        self.registry().runtime.id()
    }

    fn registry(&self) -> std::sync::MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes the current `MeshState`.
    pub(crate) fn publish_state(&self) {
        let state = match &**self.table.load() {
            _ if !self.welcomed.load(Ordering::Relaxed) => MeshState::Connecting,
            _ if self.is_disconnected() => MeshState::Disconnected,
            None => MeshState::NoLayout,
            Some(table) => MeshState::Connected { epoch: table.name().epoch, nodes: table.len() },
        };
        self.state.send_if_modified(|now| {
            let is_new = *now != state && *now != MeshState::Closed;
            if is_new {
                *now = state;
            }
            is_new
        });
    }

    /// Whether no node answers.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.disconnected.load(Ordering::Relaxed)
    }

    /// Whether the program holds a receiver of the state.
    pub(crate) fn is_watched(&self) -> bool {
        self.state.receiver_count() > 0
    }

    /// Records that no node has answered for a while.
    pub(crate) fn set_disconnected(&self) {
        if !self.disconnected.swap(true, Ordering::Relaxed) {
            self.cut_off.store(true, Ordering::Relaxed);
            self.publish_state();
            // The refresh task resolves the seeds again.
            self.dialer.events.stale();
        }
    }

    /// Records that a node answers.
    pub(crate) fn set_connected(&self) {
        if self.disconnected.swap(false, Ordering::Relaxed) {
            self.publish_state();
        }
    }

    pub(crate) fn stats(&self) -> MeshStats {
        let (links, hits_here) = (self.link_counts(), self.hits_here.sum());
        MeshStats {
            calls: self.calls.load(Ordering::Relaxed) + hits_here,
            hits_here,
            retries: self.retries.load(Ordering::Relaxed),
            reconnects: links.reconnects,
            in_flight: self.in_flight.load(Ordering::Relaxed),
            batches: links.batches,
        }
    }

    /// See `Mesh::close`.
    pub(crate) async fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        let drained = async {
            while self.in_flight.load(Ordering::SeqCst) > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        // The mesh closes even if the calls did not drain in time.
        let _ = tokio::time::timeout(Duration::from_secs(5), drained).await;
        let runtime = self.registry().runtime.clone();
        self.end();
        // quinn notifies the peer from its own task. Let that task run, if its runtime is being driven.
        let turn = runtime.spawn(tokio::task::yield_now());
        let _ = tokio::time::timeout(Duration::from_millis(50), turn).await;
        let hooks = std::mem::take(&mut *self.close_hooks.lock().unwrap_or_else(PoisonError::into_inner));
        for hook in hooks {
            hook.await;
        }
    }

    pub(crate) fn at_close(&self, hook: CloseHook) {
        self.close_hooks.lock().unwrap_or_else(PoisonError::into_inner).push(hook);
    }

    /// Admits a call.
    pub(crate) fn enter(&self, profile: &Profile) -> Result<(), Error> {
        if self.is_closed() {
            return Err(Error::new(ErrorKind::Closed, "this program closed the mesh"));
        }
        self.keep_running();
        #[cfg(any(test, feature = "testing"))]
        if let Some(error) = self.in_memory.get().and_then(|nodes| nodes.refusal()) {
            return Err(error);
        }
        if profile.fail_fast && self.is_disconnected() {
            return Err(Error::new(ErrorKind::Unavailable { need: 0, have: 0 }, "no node of the mesh answers")
                .with_hint("load the value from its source; the client reconnects by itself"));
        }
        if self.in_flight.fetch_add(1, Ordering::SeqCst) >= profile.in_flight {
            self.in_flight.fetch_sub(1, Ordering::SeqCst);
            let text = format!("{} calls are in flight on this Mesh, the most its profile allows", profile.in_flight);
            return Err(Error::new(ErrorKind::Overloaded, text).with_hint("await some before asking more"));
        }
        self.calls.fetch_add(1, Ordering::Relaxed);
        if !self.sweep_awake.load(Ordering::SeqCst) && !self.sweep_awake.swap(true, Ordering::SeqCst) {
            self.dialer.events.wake();
        }
        Ok(())
    }

    /// Notes the epoch of a response, and requests a refresh if the routing table is older.
    #[inline]
    pub(crate) fn observe_epoch(&self, epoch: u64) {
        if epoch > self.epoch.load(Ordering::Relaxed) {
            self.dialer.events.stale();
        }
    }

    /// Releases the slot of a call that has ended.
    #[inline]
    pub(crate) fn leave(&self) {
        self.in_flight.fetch_sub(1, Ordering::SeqCst);
    }

    /// The link to `address`, dialled if it is not up.
    pub(crate) fn wanted(&self, address: SocketAddr) -> Arc<Connection> {
        let link = self.remote(address);
        link.want();
        link
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    fn link_counts(&self) -> LinkCounts {
        let registry = self.registry();
        let mut counts = registry.ended;
        registry
            .remote
            .values()
            .chain(registry.local.values())
            .chain(&registry.retired)
            .for_each(|link| counts.add(link));
        counts
    }

    /// Retires idle links that are down and whose address is not `is_known`. Otherwise the client would dial the old
    /// address of a moved node forever.
    pub(crate) fn forget(&self, is_known: impl Fn(&SocketAddr) -> bool) {
        let mut registry = self.registry();
        let Registry { remote, retired, .. } = &mut *registry;
        let gone = remote.extract_if(|address, link| !is_known(address) && !link.is_up() && link.occupied() == 0);
        retired.extend(gone.map(|(_, link)| link));
    }

    /// Closes the retired links that have no pending request, and returns the others.
    pub(crate) fn retired_links(&self) -> Vec<Arc<Connection>> {
        let mut registry = self.registry();
        let Registry { retired, ended, .. } = &mut *registry;
        for link in retired.extract_if(.., |link| link.occupied() == 0) {
            ended.add(&link);
            link.close();
        }
        retired.clone()
    }

    /// All links for new calls.
    pub(crate) fn connections(&self) -> Vec<Arc<Connection>> {
        let registry = self.registry();
        registry.remote.values().chain(registry.local.values()).cloned().collect()
    }

    /// A link that is up, for a message that any node can answer.
    pub(crate) fn any_link_up(&self, turn: usize) -> Option<Arc<Connection>> {
        let mut up = self.connections();
        up.retain(|link| link.is_up());
        if up.iter().any(|link| !link.avoided()) {
            up.retain(|link| !link.avoided());
        }
        up.sort_by_key(|link| (!link.is_seed.load(Ordering::Relaxed), link.address));
        (!up.is_empty()).then(|| up[turn % up.len()].clone())
    }

    /// Whether there is a link to a node that is expected to serve.
    pub(crate) fn has_healthy_link(&self) -> bool {
        self.connections().iter().any(|link| link.is_up() && !link.avoided())
    }

    /// Remembers why no node can be reached.
    pub(crate) fn record_error(&self, error: Error) {
        self.registry().last_error = Some(error);
    }

    /// An error of this kind. If no link is up, the last connection error is returned instead.
    pub(crate) fn last_error(&self, kind: ErrorKind, message: &str) -> Error {
        let connections = self.connections();
        if connections.iter().any(|link| link.is_up()) {
            return Error::new(kind, message);
        }
        let known = connections.iter().find_map(|link| link.last_error()).map(|why| (*why).clone());
        known.or_else(|| self.registry().last_error.clone()).unwrap_or_else(dialer::unreached)
    }

    fn connect(&self, runtime: &Handle, connection: Connection, target: Target) -> Arc<Connection> {
        let connection = Arc::new(connection);
        let task = runtime.spawn(keep(connection.clone(), target, self.dialer.clone()));
        connection.set_task(task.abort_handle());
        connection
    }

    fn end(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.state.send_replace(MeshState::Closed);
        let mut registry = self.registry();
        let Registry { remote, local, retired, ended, tasks, .. } = &mut *registry;
        let links =
            remote.drain().map(|(_, link)| link).chain(local.drain().map(|(_, link)| link)).chain(retired.drain(..));
        let links: Vec<_> = links.inspect(|link| ended.add(link)).collect();
        let tasks = std::mem::take(tasks);
        drop(registry);
        links.iter().for_each(|link| link.close());
        tasks.iter().for_each(AbortHandle::abort);
    }
}

impl Links for Shared {
    fn remote(&self, address: SocketAddr) -> Arc<Connection> {
        let mut registry = self.registry();
        let Registry { runtime, remote, .. } = &mut *registry;
        let made = || self.connect(runtime, Connection::new(address, self.dialer.time.clone()), Target::Remote);
        remote.entry(address).or_insert_with(made).clone()
    }

    fn local(&self, shard: u16) -> Arc<Connection> {
        let mut registry = self.registry();
        let Registry { runtime, local, .. } = &mut *registry;
        // This address is never dialed. Its port only identifies the shard in messages.
        let address = SocketAddr::from(([127, 0, 0, 1], shard));
        let made = || self.connect(runtime, Connection::new(address, self.dialer.time.clone()), Target::Local(shard));
        local.entry(shard).or_insert_with(made).clone()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.end();
    }
}
