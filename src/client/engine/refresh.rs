//! The client's background tasks: one refreshes the routing table, one times out attempts, one reloads certificates.
//!
//! The refresh task (`keep`) dials the seeds until a node welcomes the client. It dials them again when no node
//! answers, because all nodes may have moved. It installs the layouts that links bring, and asks for the routing when a
//! response shows a newer epoch. It also asks every 10 s and after an edit's timeout, to learn which nodes are down or
//! slow. An embedded node reports each change of its routing at once.
//!
//! The timeout task (`sweep`) ticks every 5 ms while calls are in flight, so calls need no timers of their own.
//!
//! No task holds the shared state strongly while it sleeps, so dropping the last handle ends them.

use crate::engine::call::{self, Call};
use crate::engine::op::Payload;
use crate::engine::router::{Links, RoutingTable};
use crate::engine::shared::Shared;
use crate::net::dialer::Dialer;
use crate::net::events::{LinkEvents, PendingEvents};
use crate::net::pending::Body;
use crate::{Error, ErrorKind};
use meshwork_core::wire::{
    control::{ClientControl, ControlReply},
    hello::Routing,
};
use meshwork_transport::{IdentityWatch, WATCH_EVERY};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError, Weak, atomic::Ordering},
    time::Duration,
};
use tokio::{task::JoinSet, time::Instant};

const SWEEP_EVERY: Duration = Duration::from_millis(5);
/// Sweeps without a call in flight before the sweep sleeps.
const QUIET_SWEEPS: u32 = 200;
const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// The same with an embedded node. That node reports changes, so this only updates the time.
const LOCAL_REFRESH_EVERY: Duration = Duration::from_millis(500);
/// The first pause between two tries to reach the seeds or get a first layout.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// The longest such pause, which limits the load on DNS resolvers.
const RETRY_SELDOM: Duration = Duration::from_secs(2);
/// The least time between two refreshes, unless the embedded node reports a change.
const REFRESH_PAUSE: Duration = Duration::from_millis(50);
/// Up to this many members, the client dials all of them eagerly.
const EAGER_NODES_MAX: usize = 16;
/// A process with an embedded node may have a client for each shard. They dial at most about so many links eagerly.
const EAGER_LINKS_MAX: usize = 256;
/// The most seed addresses that are dialed at a time.
const SEED_LINKS_MAX: usize = 16;

/// Times out the attempts that are due.
pub(crate) async fn sweep(mesh: Weak<Shared>, events: Arc<LinkEvents>) {
    let mut busy = events.busy.subscribe();
    let mut wakers = Vec::new();
    loop {
        let mut quiet = 0;
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            let Some(mesh) = mesh.upgrade() else { return };
            let now = mesh.dialer.clock.now();
            let mut probing = false;
            for connection in mesh.connections().into_iter().chain(mesh.retired_links()) {
                probing |= connection.sweep(now, &mut wakers);
            }
            let idle = !probing && mesh.in_flight.load(Ordering::SeqCst) == 0;
            quiet = if idle { quiet + 1 } else { 0 };
            if quiet > QUIET_SWEEPS {
                mesh.sweep_awake.store(false, Ordering::SeqCst);
                // A call that began in between saw the sweep awake and did not wake it.
                if mesh.in_flight.load(Ordering::SeqCst) == 0 || mesh.sweep_awake.swap(true, Ordering::SeqCst) {
                    break;
                }
                quiet = 0;
            }
        }
        // This cannot fail, because `events` keeps the sender.
        let _ = busy.changed().await;
    }
}

/// Keeps the routing table current.
pub(crate) async fn keep(mesh: Weak<Shared>, events: Arc<LinkEvents>) {
    let mut changed = events.changed.subscribe();
    let mut asked_first = 0;
    let mut routing_change = None;
    // When the seeds are next resolved, and the backoff after that.
    let (mut due, mut pause) = (Instant::now(), RETRY_EVERY);
    loop {
        let Some(strong) = mesh.upgrade() else { return };
        changed.mark_unchanged();
        // A subscription misses earlier changes, so a refresh follows each.
        let subscribes = routing_change.is_none() && strong.dialer.local.is_some();
        let routing_changed = routing_change.get_or_insert_with(|| match &strong.dialer.local {
            Some(local) => local.routing_changed(),
            None => Box::pin(std::future::pending()),
        });
        let pending = events.take();
        let stale = pending.stale || subscribes;
        strong.learn(pending);
        let wait = if strong.table.load().is_some() && !strong.is_disconnected() {
            (due, pause) = (Instant::now(), RETRY_EVERY);
            strong.forget_nodes();
            if strong.dialer.local.is_some() { LOCAL_REFRESH_EVERY } else { REFRESH_EVERY }
        } else {
            if due <= Instant::now() {
                strong.reach_seeds().await;
                due = Instant::now() + pause;
                pause = (pause * 2).min(RETRY_SELDOM);
            }
            due.saturating_duration_since(Instant::now())
        };
        if stale || strong.table.load().is_none() {
            asked_first += 1;
            strong.refresh(asked_first).await;
        }
        let settled = strong.table.load().is_some();
        drop(strong);
        let next_event = async {
            if settled {
                tokio::time::sleep(REFRESH_PAUSE).await;
            }
            tokio::time::timeout(wait, changed.changed()).await
        };
        tokio::select! {
            () = routing_changed => routing_change = None,
            event = next_event => if event.is_err() {
                events.stale();
            }
        }
    }
}

impl Shared {
    fn learn(&self, pending: PendingEvents) {
        if let Some(value_max) = pending.value_max {
            self.value_max.store(value_max as usize, Ordering::Relaxed);
        }
        if let Some(routing) = pending.routing {
            let newer = (**self.table.load()).as_ref().is_none_or(|table| table.name().epoch < routing.layout.epoch);
            if newer || self.cut_off.load(Ordering::Relaxed) {
                self.install(routing);
            }
        }
        if pending.welcomed {
            self.welcomed.store(true, Ordering::Relaxed);
            self.set_connected();
            self.publish_state();
        }
    }

    pub(crate) fn install(&self, mut routing: Routing) {
        // The time is taken out, so that it does not make equal routings differ.
        if let Some(wall) = routing.wall.take() {
            self.dialer.time.set(wall);
        }
        if let Some(identity) = &*self.dialer.identity.read().unwrap_or_else(PoisonError::into_inner)
            && !identity.is_of(routing.cluster)
        {
            tracing::warn!("a node sent the layout of another cluster: ignored");
            return;
        }
        self.cut_off.store(false, Ordering::Relaxed);
        routing.leased.iter().for_each(|namespace| self.quorums.forget(*namespace));
        if (**self.table.load()).as_ref().is_some_and(|table| table.routing == routing) {
            return;
        }
        let table = self.table_of(routing);
        let (epoch, nodes) = (table.name().epoch, table.len());
        tracing::debug!(epoch, nodes, "layout");
        self.dial_all(&table);
        self.epoch.store(epoch, Ordering::Relaxed);
        self.table.store(Arc::new(Some(table)));
        self.welcomed.store(true, Ordering::Relaxed);
        self.publish_state();
    }

    /// Dials all members before the first calls need them: a handshake costs milliseconds. Large meshes are dialled on
    /// demand.
    pub(crate) fn dial_all(&self, table: &RoutingTable) {
        let shards = self.dialer.local.as_ref().map_or(0, |node| usize::from(node.shards()));
        if table.len() <= EAGER_NODES_MAX && shards * shards * table.len().saturating_sub(1) <= EAGER_LINKS_MAX {
            // Nodes often start together, and each has several clients. All their dials at once would starve the links
            // between the nodes.
            table.links(self).for_each(|link| if shards > 0 { link.expect() } else { link.want() });
        }
    }

    /// Builds a routing table. Its links are created on first use.
    pub(crate) fn table_of(&self, routing: Routing) -> RoutingTable {
        let local = self.dialer.local.as_ref().map(|local| (local.node(), local.shards().max(1)));
        RoutingTable::new(routing, (**self.table.load()).as_ref(), self.zone.as_deref(), local)
    }

    /// Retires the links to nodes that were removed or have moved.
    fn forget_nodes(&self) {
        let table = self.table.load();
        let Some(table) = &**table else { return };
        let locations = table.routing.members.values();
        let shards = locations.flat_map(|location| (0..location.shards.max(1)).map(|shard| (location.address, shard)));
        let known: BTreeSet<_> = shards
            .filter_map(|(address, shard)| Some(SocketAddr::new(address.ip(), address.port().checked_add(shard)?)))
            .collect();
        self.forget(|address| known.contains(address));
        self.retired_links();
    }

    /// Resolves and dials the seeds. With an embedded node, it asks that node instead.
    async fn reach_seeds(&self) {
        if let Some(local) = &self.dialer.local {
            for shard in 0..local.shards().max(1) {
                self.local(shard).want();
            }
            self.welcomed.store(true, Ordering::Relaxed);
            if let Some(routing) = local.routing() {
                self.install(routing);
            }
            return;
        }
        let mut lookups = JoinSet::new();
        for seed in self.seeds.iter().cloned() {
            let within = self.profile.dial;
            lookups.spawn(async move {
                let found = tokio::time::timeout(within, tokio::net::lookup_host(seed.as_str())).await;
                (found.map(|found| found.map(|addresses| addresses.collect::<BTreeSet<_>>())), seed)
            });
        }
        let mut left = SEED_LINKS_MAX;
        // Each seed is dialed as soon as it resolves, because another lookup may run until its timeout.
        while let Some(Ok((found, seed))) = lookups.join_next().await {
            match found {
                Ok(Ok(addresses)) => {
                    for address in addresses.into_iter().take(left) {
                        self.wanted(address).is_seed.store(true, Ordering::Relaxed);
                        left -= 1;
                    }
                }
                Ok(Err(error)) => self.record_error(Error::new(
                    ErrorKind::Connect,
                    format!("the seed {seed:?} cannot be resolved: {error}"),
                )),
                Err(_) => self
                    .record_error(Error::new(ErrorKind::Connect, format!("resolving the seed {seed:?} took too long"))),
            }
        }
    }

    /// Asks some node for its routing.
    async fn refresh(self: &Arc<Self>, turn: usize) {
        if let Some(local) = &self.dialer.local {
            if let Some(routing) = local.routing() {
                self.install(routing);
            }
            return;
        }
        let up: Vec<_> = self.connections().into_iter().filter(|link| link.is_up() && !link.avoided()).collect();
        let Some(link) = (!up.is_empty()).then(|| up[turn % up.len()].clone()) else { return };
        let ask = Payload::Control(ClientControl::Routing);
        let call: Call<'_, [u8; 0], [u8; 0]> = Call::to(self, link, ask, call::CONTROL_LIMIT);
        if let Ok((answer, _)) = call.await
            && let Body::Control(reply) = answer.body
            && let ControlReply::Routing(Some(routing)) = *reply
        {
            let known = self.table.load().as_ref().as_ref().map_or(0, |table| table.name().epoch);
            if routing.layout.epoch >= known || self.cut_off.load(Ordering::Relaxed) {
                self.install(*routing);
            }
        }
    }
}

/// Reloads the certificate files when they change. Existing links keep their certificates.
pub(crate) async fn watch_files(watch: Arc<Mutex<IdentityWatch>>, dialer: Arc<Dialer>) {
    loop {
        let changed = watch.lock().unwrap_or_else(PoisonError::into_inner).look();
        if let Some(identity) = changed {
            *dialer.identity.write().unwrap_or_else(PoisonError::into_inner) = Some(identity);
            dialer.endpoints.renew();
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}
