//! Drives the control plane (`meshwork_core::node::Node`: membership, layouts, namespaces) on shard 0's thread.
//!
//! Its effects need the links and the shard, which are borrowed while it runs. So the worker collects the effects and
//! applies them afterwards, in order. They are rare, so they may allocate. Other threads forward control inputs to this
//! one through its mailbox.

mod lasting_rights;
pub(crate) mod mesh_settings;

use crate::config::Config;
use crate::error::IdentityError;
use crate::shared::message::{AddressBook, WorkerMessage};
use crate::shared::{Shared, Stopped};
use crate::storage::{CoalescingWriter, MetaFile, identity::NodeIdentity};
use crate::worker::Worker;
use crate::worker::dials::DialTarget;
use crate::worker::links::LinkId;
use crate::worker::regions::declare::{self, DeclaredRegions};
use meshwork_core::{
    id::{NamespaceId, NodeId},
    input::{Caller, NodeInput, PeerShard},
    namespace::{Eviction, Namespace, NamespaceTable, Reads},
    node::{Departure, Node},
    outbox::{NodeEvent, NodeOutbox, ShardReport},
    region::{RegionId, RegionReport},
    ring::role::WEIGHT_DEFAULT,
    time::{Mono, Now, Wall},
    value::Hlc,
    view::View,
    wire::{
        client::{Reply, Status},
        control::{self, ClientControl, ControlReply, PeerControl},
        hello::NodeHello,
    },
};
use meshwork_transport::{Endpoint, region::RegionTrust};
use std::{net::SocketAddr, sync::Arc};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

/// The namespace that every mesh has.
const DEFAULT: &str = "default";

/// Id of control frames between nodes. No request has it, so an `Unsupported` for it can be ignored.
const NO_REQUEST: u64 = u64::MAX;

/// Id of the requests of `ControlPlane::request`.
const OWN_REQUEST: u64 = 1;

/// An effect that `Node` has requested.
enum Effect {
    Gossip(NodeId, SocketAddr, Vec<u8>),
    Control(NodeId, SocketAddr, PeerControl),
    Dial(SocketAddr),
    Reply(Caller, ControlReply),
    Publish(Arc<View>),
    StoreClock(Hlc),
    StoreMeta(u64, Vec<u8>),
    Resume(NodeHello),
}

/// A completed write of the control plane's state.
pub(crate) enum Stored {
    Clock(Hlc),
    /// The number of the state that is on disk now.
    Meta(u64),
}

/// The control plane, with the state that the worker keeps for it.
pub(crate) struct ControlPlane {
    node: Node,
    effects: Effects,
    predicting: super::predictions::Predicting,
    /// The status must be published to the other threads.
    news: bool,
    identity: Arc<NodeIdentity>,
    /// The file with the control plane's state, on a node with a disk.
    meta: Option<Arc<MetaFile>>,
    /// Versions of that state, and clock bounds, that wait to be written.
    metas: CoalescingWriter<(u64, Vec<u8>)>,
    clocks: CoalescingWriter<Hlc>,
    /// The last configuration whose namespaces were created.
    config: Arc<Config>,
    /// Configured namespaces that will be created once the node is ready.
    namespaces: Vec<Namespace>,
    regions: DeclaredRegions,
    /// The last logged reason why a namespace waits.
    complained: Option<String>,
    /// Whether the configured zone and weight were compared with those in the mesh.
    compared: bool,
    /// The node started without stored state, so it may be a founder that must apply the table `default`.
    may_found: bool,
    /// As `may_found`, for `cluster.default_reads`.
    may_set_default_reads: bool,
    /// Completions from the threads that write to disk.
    stored: (UnboundedSender<Stored>, Option<UnboundedReceiver<Stored>>),
}

#[derive(Default)]
struct Effects {
    list: Vec<Effect>,
    /// To be logged.
    events: Vec<NodeEvent>,
    stop: Option<String>,
}

impl NodeOutbox for Effects {
    fn gossip(&mut self, to: NodeId, address: SocketAddr, packet: &[u8]) {
        self.list.push(Effect::Gossip(to, address, packet.to_vec()));
    }

    fn control(&mut self, to: NodeId, address: SocketAddr, message: &PeerControl) {
        self.list.push(Effect::Control(to, address, message.clone()));
    }

    fn dial(&mut self, address: SocketAddr) {
        self.list.push(Effect::Dial(address));
    }

    fn reply(&mut self, caller: Caller, reply: &ControlReply) {
        self.list.push(Effect::Reply(caller, reply.clone()));
    }

    fn publish(&mut self, view: Arc<View>) {
        self.list.push(Effect::Publish(view));
    }

    fn store_clock(&mut self, bound: Hlc) {
        self.list.push(Effect::StoreClock(bound));
    }

    fn store_meta(&mut self, number: u64, bytes: &[u8]) {
        self.list.push(Effect::StoreMeta(number, bytes.to_vec()));
    }

    fn resume(&mut self, hello: NodeHello) {
        self.list.push(Effect::Resume(hello));
    }

    fn event(&mut self, event: NodeEvent) {
        if let NodeEvent::MustStop { reason } = &event {
            self.stop = Some(reason.clone());
        }
        self.events.push(event);
    }
}

impl ControlPlane {
    /// `is_new`: the node has no stored state of a mesh.
    pub(crate) fn new(
        node: Node,
        identity: Arc<NodeIdentity>,
        meta: Option<MetaFile>,
        config: Arc<Config>,
        is_new: bool,
    ) -> Self {
        let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
        let meta = meta.map(Arc::new);
        Self {
            may_found: is_new,
            may_set_default_reads: is_new
                && config.cluster.default_reads != Reads::default()
                && config.namespaces.iter().all(|namespace| namespace.name != DEFAULT),
            node,
            effects: Effects::default(),
            predicting: Default::default(),
            news: false,
            identity,
            meta,
            metas: CoalescingWriter::default(),
            clocks: CoalescingWriter::default(),
            namespaces: config.namespaces.iter().cloned().chain(config.durable_database()).collect(),
            regions: DeclaredRegions::new(&config),
            config,
            complained: None,
            compared: false,
            stored: (sender, Some(receiver)),
        }
    }

    /// See `Node::on_restored`.
    pub(crate) fn on_restored(&mut self, newest: Hlc) {
        self.node.on_restored(newest);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Mono> {
        self.node.poll_timeout()
    }

    /// The newest snapshot.
    pub(crate) fn view(&self) -> Arc<View> {
        self.node.view()
    }

    /// Takes the receiver of disk completions. Later calls return `None`.
    pub(crate) fn take_stored(&mut self) -> Option<UnboundedReceiver<Stored>> {
        self.stored.1.take()
    }

    /// Passes the shards' statistics to the control plane, and creates configured namespaces. The status is published
    /// after the resulting effects.
    pub(crate) fn tick(&mut self, now: Now, shared: &Shared, endpoint: &Endpoint) {
        self.predicting.tick(now.mono, &self.node.view(), shared);
        self.node.set_certificate(endpoint.identity().certificate().clone());
        self.node.handle(now, NodeInput::Stats(shared.stats()), &mut self.effects);
        self.news = true;
        if *shared.departure.borrow() == Some(Departure::Leaving) {
            shared.departure.send_replace(Some(self.node.leave(now, &mut self.effects)));
        }
        if let Some(store) = shared.store.as_ref().filter(|_| self.node.has_resynced()) {
            store.on_resynced();
        }
        let config = shared.config.borrow().clone();
        if !Arc::ptr_eq(&config, &self.config) {
            let added = config.namespaces.iter().filter(|namespace| !self.config.namespaces.contains(namespace));
            // Namespaces that were removed from the file are no longer created.
            let durable = config.durable_database();
            self.namespaces.retain(|it| config.namespaces.contains(it) || durable.as_ref() == Some(it));
            self.namespaces.extend(added.cloned());
            self.regions.reload(&self.config, &config);
            self.config = config;
            self.may_found &= !shared.is_ready();
        }
        self.compare_zone_and_weight(shared);
        if shared.is_ready() {
            self.declare_regions(now, endpoint);
            self.set_default_reads(now);
        }
        let may_found = self.may_found;
        // The table may have to wait for a region.
        self.may_found &= !shared.is_ready() || self.namespaces.iter().any(|namespace| namespace.name == DEFAULT);
        if shared.is_ready() && !self.namespaces.is_empty() {
            let view = self.node.view();
            let unknown_region = |namespace: &Namespace| {
                namespace.regions.iter().find(|name| view.regions.get(RegionId::of(name)).is_none()).cloned()
            };
            let waits = |namespace: &Namespace| unknown_region(namespace).is_some();
            let (waiting, ready) = std::mem::take(&mut self.namespaces).into_iter().partition::<Vec<_>, _>(waits);
            if let Some(first) = waiting.first()
                && let Some(region) = unknown_region(first)
                && self.complained.replace(region.clone()).as_ref() != Some(&region)
            {
                tracing::warn!(
                    name = first.name,
                    region,
                    "a namespace of the configuration waits for a region: add a [[region]] table, or run `meshwork region add`"
                );
            }
            self.namespaces = waiting;
            for namespace in ready {
                let caller = Caller { link: LinkId::INTERNAL.0, id: 0 };
                let has_table = self.config.namespaces.contains(&namespace);
                let value_max = view.settings.default_value_max();
                let namespace = self.config.with_defaults(namespace, value_max, &view.namespaces);
                let request = match view.namespaces.get(namespace.id()) {
                    Some(default) if default.name == DEFAULT => {
                        configure_default(default, namespace, may_found && self.may_configure_default(&view))
                    }
                    // `resp.durable` leaves the other settings to the operator.
                    Some(known) if !has_table && known.ack.is_durable() => continue,
                    Some(_) | None => ClientControl::NamespaceCreate(Box::new(namespace)),
                };
                self.node.handle(now, NodeInput::Client { caller, admin: true, request }, &mut self.effects);
            }
        }
    }

    /// Applies `cluster.default_reads`, if this node has founded the mesh.
    fn set_default_reads(&mut self, now: Now) {
        self.may_set_default_reads &= self.node.is_founder();
        let view = self.node.view();
        if self.may_set_default_reads {
            self.may_set_default_reads = false;
            let Some(default) = view.namespaces.get(NamespaceId::of(DEFAULT)) else { return };
            let table = Namespace { reads: self.config.cluster.default_reads, ..default.clone() };
            let change = configure_default(default, table, self.may_configure_default(&view));
            if matches!(change, ClientControl::NamespaceChange { .. }) {
                self.request(now, change);
            }
        }
    }

    /// Whether this node has founded the mesh, and no operator has changed `default` since.
    fn may_configure_default(&self, view: &View) -> bool {
        let (value_max, eviction) = (view.settings.default_value_max(), self.config.founding_eviction());
        self.node.is_founder() && is_default_as_founded(&view.namespaces, value_max, eviction)
    }

    /// Offers the configured regions to the control plane.
    fn declare_regions(&mut self, now: Now, endpoint: &Endpoint) {
        let mut regions = std::mem::take(&mut self.regions);
        regions.retry(&self.view().regions, |change| {
            if let Err(reason) = declare::check(&change, &RegionTrust::of(&endpoint.identity()), &self.view().regions) {
                return Some(ControlReply::Refused { reason, denied: false });
            }
            self.request(now, ClientControl::RegionChange(Box::new(change)))
        });
        self.regions = regions;
    }

    /// Makes a request with an administrator's rights. The control plane replies at once.
    pub(crate) fn request(&mut self, now: Now, request: ClientControl) -> Option<ControlReply> {
        let caller = Caller { link: LinkId::INTERNAL.0, id: OWN_REQUEST };
        self.node.handle(now, NodeInput::Client { caller, admin: true, request }, &mut self.effects);
        match self.effects.list.extract_if(.., |effect| matches!(effect, Effect::Reply(to, _) if *to == caller)).next()
        {
            Some(Effect::Reply(_, reply)) => Some(reply),
            _ => None,
        }
    }

    /// Warns once if the configured zone or weight differs from the mesh's. A member keeps the values with which it
    /// joined, because a change would move data.
    fn compare_zone_and_weight(&mut self, shared: &Shared) {
        let status = shared.status();
        let own = status.members.iter().find(|member| member.node == status.node && member.role == "member");
        let Some(own) = own.filter(|_| !self.compared) else { return };
        self.compared = true;
        let (name, config) = (&own.name, &self.config.node);
        if config.zone != own.zone && config.zone != "unknown" {
            let (zone, wanted) = (&own.zone, &config.zone);
            tracing::warn!(
                "the mesh has this node in zone {zone}, and node.zone is {wanted}: to move it, run `meshwork plan zone {name} {wanted}`"
            );
        }
        if config.weight != own.weight && config.weight != WEIGHT_DEFAULT {
            let (weight, wanted) = (own.weight, config.weight);
            tracing::warn!(
                "the mesh gives this node the weight {weight}, and node.weight is {wanted}: to change it, run `meshwork plan weight {name} {wanted}`"
            );
        }
    }

    fn show(&self, now: Now, shared: &Shared) {
        shared.publish_routing(self.node.routing());
        shared.set_status(shared.complete(self.node.status(now)));
    }
}

impl Worker {
    fn on_control(&mut self, now: Now, input: NodeInput<'_>) {
        if let Some(control) = &mut self.control {
            control.node.handle(now, input, &mut control.effects);
        }
    }

    pub(crate) fn on_peer_control(&mut self, now: Now, from: NodeId, message: PeerControl) {
        self.on_control(now, NodeInput::Peer { from, message });
    }

    pub(crate) fn on_client_control(&mut self, now: Now, caller: Caller, admin: bool, request: ClientControl) {
        if let ClientControl::SettingsRead | ClientControl::SettingsChange(_) | ClientControl::FirstUse { .. } = request
        {
            return self.on_settings_request(now, caller, admin, request);
        }
        if let ClientControl::Watch(watch) = request {
            // A refusal would end the watch. `NotReady` makes the client retry.
            if self.access.is_starting() {
                let reply = Reply::status(caller.id, Status::NotReady);
                return self.out.answer(caller.link, |buffer| reply.encode(buffer));
            }
            let reply = self.on_watch(now.mono, caller, admin, *watch);
            self.out.answer(caller.link, |buffer| control::encode(buffer, caller.id, &reply));
            return;
        }
        if let (ClientControl::RegionChange(change), Some(control), true) = (&request, &self.control, admin)
            && let Err(reason) =
                declare::check(change, &RegionTrust::of(&self.endpoint.identity()), &control.view().regions)
        {
            let reply = ControlReply::Refused { reason, denied: false };
            return self.out.answer(caller.link, |buffer| control::encode(buffer, caller.id, &reply));
        }
        let refusal = lasting_rights::refusal(&self.out.shared.config.borrow(), &request);
        if let Some(reason) = refusal.filter(|_| admin) {
            let reply = ControlReply::Refused { reason, denied: false };
            return self.out.answer(caller.link, |buffer| control::encode(buffer, caller.id, &reply));
        }
        self.on_control(now, NodeInput::Client { caller, admin, request });
    }

    pub(crate) fn on_gossip(&mut self, now: Now, packet: &[u8]) {
        self.on_control(now, NodeInput::Gossip(packet));
    }

    /// Announces to the other nodes that this process is stopping.
    pub(crate) fn announce_stop(&mut self, now: Now) {
        if let Some(control) = &mut self.control {
            control.node.stop(now, &mut control.effects);
        }
    }

    pub(crate) fn on_peer_lost(&mut self, now: Now, node: NodeId) {
        self.on_control(now, NodeInput::PeerLost(node));
    }

    pub(crate) fn on_seeds(&mut self, now: Now, seeds: Vec<SocketAddr>) {
        self.on_control(now, NodeInput::Seeds(seeds));
    }

    pub(crate) fn on_control_stored(&mut self, now: Now, stored: &Stored) {
        match stored {
            Stored::Clock(bound) => self.on_control(now, NodeInput::ClockStored(*bound)),
            Stored::Meta(number) => self.on_control(now, NodeInput::MetaStored(*number)),
        }
    }

    pub(crate) fn on_report(&mut self, now: Now, report: ShardReport) {
        self.on_control(now, NodeInput::Report(report));
    }

    pub(crate) fn on_region_report(&mut self, now: Now, report: RegionReport) {
        self.on_control(now, NodeInput::Region(report));
    }

    /// Passes a completed handshake with a node to the control plane, from any thread.
    pub(crate) fn on_peer_hello(&mut self, now: Now, hello: NodeHello, wall: Wall) {
        if self.control.is_some() {
            self.on_control(now, NodeInput::PeerHello { hello, wall });
        } else {
            self.out.shared.send_to(0, WorkerMessage::PeerHello { hello, wall });
        }
    }

    /// Handles a peer that closed its link because it knows a newer process of this node. The control plane gets a
    /// made-up `Hello` of that process, because the real one may never arrive here.
    pub(crate) fn on_superseded(&mut self, now: Now) {
        let me = self.shared().own_hello();
        self.on_peer_hello(now, NodeHello { incarnation: me.incarnation.next(), ..me }, now.wall);
    }

    pub(crate) fn control_timeout(&mut self, now: Now) {
        if let Some(control) = &mut self.control {
            control.node.handle_timeout(now, &mut control.effects);
        }
    }

    /// Applies the control plane's effects until there are none left.
    pub(crate) fn apply_control_effects(&mut self, now: Now) {
        while let Some(control) = &mut self.control {
            for event in control.effects.events.drain(..) {
                crate::telemetry::log::node_event(&event, |node| self.out.stopped.has(node));
            }
            if let Some(reason) = control.effects.stop.take() {
                if control.config.stay_when_superseded && control.node.is_superseded() {
                    tracing::error!(
                        "this node stays up without serving clients, so that it is not restarted automatically"
                    );
                } else {
                    self.out.shared.stop(Stopped::Refused { reason });
                }
            }
            if control.effects.list.is_empty() {
                // The status is published last. When a caller sees that the node is ready, the new views are then in
                // every mailbox ahead of its requests.
                if std::mem::take(&mut control.news) {
                    control.show(now, &self.out.shared);
                }
                return;
            }
            for effect in std::mem::take(&mut control.effects.list) {
                self.apply_effect(now, effect);
            }
        }
    }

    fn apply_effect(&mut self, now: Now, effect: Effect) {
        match effect {
            Effect::Gossip(to, address, packet) => self.out.packet(to, address, &packet),
            Effect::Control(to, address, message) => {
                let to = PeerShard { node: to, shard: 0 };
                let mut frame = bytes::BytesMut::new();
                control::encode(&mut frame, NO_REQUEST, &message);
                match self.out.links.of_peer(to) {
                    Some(name) => self.out.urgent_frame(name, &frame),
                    None => self.out.send_to_peer(to, Some(address), |buffer| buffer.extend_from_slice(&frame)),
                }
            }
            // Members seem down on a busy machine, and a second handshake would make it busier.
            Effect::Dial(address) if self.out.links.has_node_at(address) => {}
            Effect::Dial(address) => {
                self.out.dial(DialTarget::Anyone(address), None);
            }
            Effect::Reply(caller, reply) if caller.link == LinkId::INTERNAL.0 => match reply {
                ControlReply::Created(true) => tracing::info!("a namespace of the configuration was created"),
                ControlReply::Refused { reason, .. } => {
                    tracing::warn!(%reason, "a namespace of the configuration was not applied: if the mesh has it with other settings, update [[namespace]] in this file");
                }
                _ => {}
            },
            Effect::Reply(caller, mut reply) => {
                match &mut reply {
                    ControlReply::Status(status) => **status = self.out.shared.complete((**status).clone()),
                    // The shards get a durable namespace only after it is on disk. `namespace create` waits for this
                    // list, so the list must not be ahead of them.
                    ControlReply::Namespaces(all) => {
                        all.retain(|namespace| !namespace.ack.is_durable() || self.durable.contains(&namespace.id()))
                    }
                    ControlReply::Traffic(traffic) => **traffic = self.traffic_for(LinkId(caller.link)),
                    _ => {}
                }
                self.out.answer(caller.link, |buffer| control::encode(buffer, caller.id, &reply));
            }
            Effect::Publish(view) => self.publish(now, view),
            Effect::StoreClock(bound) => self.store_clock(now, bound),
            Effect::StoreMeta(number, bytes) => self.store_meta(number, bytes),
            Effect::Resume(hello) => self.resume(now, hello),
        }
    }

    fn resume(&mut self, now: Now, hello: NodeHello) {
        tracing::info!(node = %hello.node, "this node continues as the member of its name, and resyncs its copies");
        let shared = self.out.shared.clone();
        shared.hello.store(Arc::new(hello));
        (1..shared.addresses.shards).for_each(|shard| shared.send_to(shard, WorkerMessage::Resumed));
        self.close_links_of_earlier_id(now);
    }

    fn publish(&mut self, now: Now, view: Arc<View>) {
        let Some(control) = &mut self.control else { return };
        let members = view.members.iter().map(|member| member.node);
        let addresses: AddressBook =
            members.filter_map(|node| control.node.address_of(node).map(|(address, _)| (node, address))).collect();
        let addresses = Arc::new(addresses);
        let shared = self.out.shared.clone();
        for shard in 1..shared.addresses.shards {
            shared.send_to(shard, WorkerMessage::View(view.clone(), addresses.clone()));
        }
        self.out.addresses = addresses;
        self.on_view(now, view);
        if let Some(control) = &mut self.control {
            control.news = true;
        }
    }

    fn store_clock(&mut self, now: Now, bound: Hlc) {
        let Some(control) = &self.control else { return };
        if !control.identity.has_directory() {
            self.on_control_stored(now, &Stored::Clock(bound));
            return;
        }
        let (identity, stored) = (control.identity.clone(), control.stored.0.clone());
        // A sync may take long on a busy disk; the shard must not wait for it.
        control.clocks.write(bound, move |bound| match identity.store_clock(bound) {
            // The receiver is gone only when the node has ended.
            Ok(()) => drop(stored.send(Stored::Clock(bound))),
            Err(error) => {
                tracing::error!(%error, "the clock bound could not be stored: free space in data_dir, or check its disk");
            }
        });
    }

    /// Returns a job that stores the node's final clock bound, so that the next process need not guess it. Call this
    /// after the last version was stamped. The job may run on any thread, and blocks on the disk.
    pub(crate) fn last_clock(&self, now: Now) -> Option<impl FnOnce() -> Result<(), IdentityError> + Send + use<>> {
        let control = self.control.as_ref()?;
        let (identity, bound) = (control.identity.clone(), control.node.last_bound(now));
        let has_directory = identity.has_directory();
        has_directory.then_some(move || identity.store_last_clock(bound))
    }

    fn store_meta(&self, number: u64, bytes: Vec<u8>) {
        let Some(control) = &self.control else { return };
        let (meta, stored) = (control.meta.clone(), control.stored.0.clone());
        let identity = control.identity.clone();
        control.metas.write((number, bytes), move |(number, bytes)| {
            // Holds the directory's lock during the write. Otherwise this old state could overwrite that of a new
            // process.
            let _identity = &identity;
            match meta.as_ref().map_or(Ok(number), |meta| meta.store(number, &bytes)) {
                Ok(number) => drop(stored.send(Stored::Meta(number))),
                Err(error) => {
                    tracing::error!(%error, "mesh.meta could not be stored: after a restart this node knows an older mesh");
                }
            }
        });
    }
}

/// Passes disk completions to the control plane.
pub(crate) async fn run_stored(worker_ref: crate::worker::WorkerRef) {
    let receiver = worker_ref.borrow_mut().control.as_mut().and_then(ControlPlane::take_stored);
    let Some(mut receiver) = receiver else { return };
    while let Some(stored) = receiver.recv().await {
        let worker = &mut *worker_ref.borrow_mut();
        let now = worker.begin();
        worker.on_control_stored(now, &stored);
        worker.finish(now, &worker_ref);
    }
}

/// Whether `default` has the settings of its founder. A Redis client's keyspace events do not count as a change.
fn is_default_as_founded(table: &NamespaceTable, value_max: u32, eviction: Eviction) -> bool {
    let id = NamespaceId::of(DEFAULT);
    let has_only_events = |default: &Namespace| {
        let built_in = NamespaceTable::with_default(default.n).get(id).cloned();
        let keyspace_events = default.keyspace_events.clone();
        built_in.is_some_and(|it| Namespace { value_max, eviction, keyspace_events, ..it } == *default)
    };
    table.is_as_founded(id) || table.get(id).is_some_and(has_only_events)
}

/// The request for the table of the namespace `default`. It replaces only the built-in settings of a new mesh: every
/// founder makes it, and a late one must not undo an operator's change. Any other difference is refused with a warning.
fn configure_default(default: &Namespace, table: Namespace, is_as_founded: bool) -> ClientControl {
    if (table.n, table.ack) != (default.n, default.ack) {
        tracing::warn!(
            "n and ack of the namespace \"default\" are fixed: set resp.durable, or name another namespace in resp.databases"
        );
    }
    let mut after = Box::new(Namespace { keyspace_events: default.keyspace_events.clone(), ..table });
    (after.n, after.ack) = (default.n, default.ack);
    if is_as_founded {
        ClientControl::NamespaceChange { before: Box::new(default.clone()), after }
    } else {
        ClientControl::NamespaceCreate(after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::value::{Hlc, Version};

    #[test]
    fn only_a_change_of_keyspace_events_leaves_default_as_it_was_founded() {
        let founded = Namespace { eviction: Eviction::Volatile, ..Namespace::new(DEFAULT) };
        let is_as_founded = |after: Namespace| {
            let mut table = NamespaceTable::with_default(3);
            table.change(&Namespace::new(DEFAULT), after, 3, Version { hlc: Hlc(9), ..Version::ZERO }).unwrap();
            is_default_as_founded(&table, founded.value_max, Eviction::Volatile)
        };
        assert!(is_as_founded(Namespace { keyspace_events: "KEA".to_owned(), ..founded.clone() }));
        assert!(!is_as_founded(Namespace { value_max: 3_000, ..founded.clone() }));
        assert!(!is_as_founded(Namespace { eviction: Eviction::None, ..founded.clone() }));
    }
}
