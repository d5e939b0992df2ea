//! Sets up links: dials peers, and accepts or rejects incoming nodes and clients.
//!
//! TLS has already verified the cluster name and the role. The exchange of `Hello` messages checks the protocol
//! version, the cluster id, and that the certificate covers the node's name and is not revoked. It also checks that the
//! peer is the newest process of its identity. A rejected peer gets the reason in its `HelloReply`. The node logs each
//! reason at most once in ten seconds.

mod revoked;

use crate::config::placement_text;
use crate::worker::dials::{DialTarget, Waiting};
use crate::worker::links::{LinkId, LinkKind};
use crate::worker::{
    NEWER_PROCESS, STOP_CODE, VIOLATION_CODE, Worker, WorkerRef, read, read_gossip, spawn, spawn_guarded, watch,
};
use meshwork_core::{
    features::{BASELINE_STEP, FeatureNames},
    wire::batch::BatchWriter,
};
use meshwork_core::{
    input::{PeerShard, ShardInput},
    limits::VALUE_BYTES_MAX,
    time::{Now, Wall},
    wire::hello::{Hello, HelloReply, NodeHello, PROTOCOL, REVOKED, Welcome},
};
use meshwork_transport::{Established, FrameLimits, Incoming, Link, LinkError, Role};
use std::{net::SocketAddr, time::Duration};

/// How long a dial may take, handshake and `Hello` together.
const DIAL_WITHIN: Duration = Duration::from_secs(2);
/// A stopping node's answer to new links. Both sides recognize this text, and log no warning for it.
const STOPPING: &str = "this node is stopping: use another";
/// The close reason of the links that a process has made before it resumed an earlier id.
const RESUMED: &str = "this node continues under its earlier id";
/// The close reason of a link to this node's own address, which an earlier id may have had.
const ITSELF: &str = "that is this node itself";
/// The logged reason when all connection slots for clients are taken.
const CLIENTS_FULL: &str =
    "as many clients are connected as this shard serves; let programs share connections, or add nodes";
/// How long a rejected peer has to read the reason.
const REFUSAL_WITHIN: Duration = Duration::from_secs(1);

/// Dials in a new task. The caller has already borrowed the worker.
pub(crate) fn spawn_dial(worker: &Worker, worker_ref: &WorkerRef, target: DialTarget, address: SocketAddr) {
    let guard = crate::worker::shutdown::PanicGuard::new(worker.shared().clone(), worker.out.shard);
    spawn_guarded(guard, dial(worker_ref.clone(), target, address));
}

async fn dial(worker_ref: WorkerRef, target: DialTarget, address: SocketAddr) {
    let (endpoint, hello, own_id) = {
        let worker = worker_ref.borrow();
        let shared = worker.shared();
        let own = shared.own_hello();
        let own_id = own.node;
        let hello = Hello {
            protocol: PROTOCOL,
            cluster: shared.cluster,
            wall: crate::clock::wall(),
            node: Some(own),
            shard: worker.out.shard,
        };
        (worker.endpoint.clone(), hello.to_bytes(), own_id)
    };
    let outcome = endpoint.dial(address, &hello, DIAL_WITHIN).await;
    let worker = &mut *worker_ref.borrow_mut();
    let now = worker.begin();
    let linked = match outcome {
        Ok(established) if own_id != worker.shared().node() => {
            established.link.close(STOP_CODE, RESUMED);
            Err(RESUMED.to_owned())
        }
        Ok(established) => worker.on_answer(now, &worker_ref, established),
        Err(error) => Err(error.to_string()),
    };
    let jitter = now.mono.0 / 1000;
    match linked {
        Ok((name, peer)) => {
            // A different node may have answered at that address. It must not get the queued messages, and the dial
            // counts as failed.
            let meant = match target {
                DialTarget::Peer(meant) => meant == peer,
                DialTarget::Anyone(_) => true,
            };
            if meant {
                let waiting = worker.out.dials.on_linked(target);
                worker.send_waiting(name, &waiting);
            } else {
                worker.out.dials.on_failed(target, now.mono, jitter);
                worker.give_up(now, target);
            }
        }
        Err(reason) => {
            worker.out.dials.on_failed(target, now.mono, jitter);
            worker.give_up(now, target);
            let is_expected = [STOPPING, RESUMED, ITSELF].iter().any(|it| reason.ends_with(it));
            if worker.stopping || is_expected || worker.out.stopped.is(target, address) {
                tracing::debug!(%address, %reason, "no link, because a node has stopped or changed its id");
            } else {
                worker.refusal_log.log(now.mono, (address, &reason), |suppressed| {
                    tracing::warn!(%address, %reason, suppressed, "cannot reach a node");
                });
            }
        }
    }
    worker.finish(now, &worker_ref);
}

impl Worker {
    /// Closes all links, because their other sides know this process by the id with which it started.
    pub(crate) fn close_links_of_earlier_id(&mut self, now: Now) {
        self.out.links.iter().for_each(|entry| entry.link.close(STOP_CODE, RESUMED));
        for name in self.out.links.iter().map(|entry| entry.name).collect::<Vec<LinkId>>() {
            self.on_link_lost(now, name, false);
        }
    }

    /// Reports the peer as lost if no link to it is left, because the requests queued for the dial will get no reply.
    fn give_up(&mut self, now: Now, target: DialTarget) {
        if let DialTarget::Peer(peer) = target
            && !self.out.links.reaches(peer.node)
        {
            self.shard.handle(now, ShardInput::PeerLost(peer.node), &mut self.out);
        }
    }

    fn send_waiting(&mut self, name: LinkId, waiting: &Waiting) {
        for frame in waiting.frames() {
            self.out.urgent_frame(name, frame);
        }
        if let Some(entry) = self.out.links.get(name) {
            for packet in waiting.packets() {
                // Gossip may be lost.
                let _ = entry.link.send_datagram(packet);
            }
        }
    }

    /// Handles the peer's answer to this node's `Hello`.
    fn on_answer(
        &mut self,
        now: Now,
        worker_ref: &WorkerRef,
        established: Established,
    ) -> Result<(LinkId, PeerShard), String> {
        if self.is_revoked(&established.link) {
            established.link.close(VIOLATION_CODE, REVOKED);
            return Err(REVOKED.to_owned());
        }
        let welcome = match HelloReply::from_bytes(&established.hello) {
            Ok(HelloReply::Welcome(welcome)) => *welcome,
            Ok(HelloReply::Refused { reason }) => {
                established.link.close(VIOLATION_CODE, "refused");
                if reason == REVOKED {
                    self.on_own_certificate_revoked();
                }
                return Err(format!("it refused this node: {reason}"));
            }
            Err(reason) => {
                established.link.close(VIOLATION_CODE, &reason);
                return Err(reason);
            }
        };
        if let Err(reason) = self.verify_node(now, &welcome.node, &established) {
            established.link.close(VIOLATION_CODE, &reason);
            return Err(reason);
        }
        self.link_node(now, worker_ref, established, welcome.node, welcome.shard, welcome.wall)
    }

    /// Checks a node's `Hello` against its certificate and against the features that the mesh uses.
    fn verify_node(&mut self, now: Now, hello: &NodeHello, established: &Established) -> Result<(), String> {
        let certificate = established.link.peer();
        if certificate.role != Role::Node || !certificate.covers(&hello.name) {
            return Err(format!(
                "it calls itself node {:?}, and its certificate is {certificate}: issue one for that name",
                hello.name
            ));
        }
        if hello.shards == 0 || hello.shards > meshwork_core::limits::SHARDS_MAX {
            return Err(format!("it says it has {} shards", hello.shards));
        }
        if !hello.features.known().has_baseline() {
            // The control plane decides whether this process must stop.
            self.on_peer_hello(now, hello.clone(), now.wall);
            return Err(format!("node {} runs a version before 0.1.4: {BASELINE_STEP}", hello.name));
        }
        let on = FeatureNames::from(self.shard.features_on());
        if let Some(feature) = on.iter().find(|name| !hello.features.contains(name)) {
            return Err(format!(
                "node {} runs a version that does not know {feature}, which this mesh uses: start it with the version of the others",
                hello.name
            ));
        }
        Ok(())
    }

    /// Registers a link to a node, and closes the links to older processes of that node.
    fn link_node(
        &mut self,
        now: Now,
        worker_ref: &WorkerRef,
        established: Established,
        hello: NodeHello,
        shard: u16,
        wall: Wall,
    ) -> Result<(LinkId, PeerShard), String> {
        let (me, node, incarnation) = (self.shared().own_hello(), hello.node, hello.incarnation);
        self.on_peer_hello(now, hello, wall);
        if node == me.node {
            established.link.close(STOP_CODE, ITSELF);
            if incarnation == me.incarnation {
                // The node's own address may be among its seeds, which is not an error.
                return Ok((LinkId::INTERNAL, PeerShard { node, shard }));
            }
            return Err("another process has this node's identity".to_owned());
        }
        if self.out.links.of_node(node).any(|(_, other)| other > incarnation) {
            established.link.close(VIOLATION_CODE, NEWER_PROCESS);
            return Err(format!("a newer process of node {node} is known"));
        }
        let older: Vec<LinkId> = (self.out.links.of_node(node))
            .filter(|(_, other)| *other < incarnation)
            .map(|(entry, _)| {
                entry.link.close(VIOLATION_CODE, NEWER_PROCESS);
                entry.name
            })
            .collect();
        self.out.stopped.forget(node);
        self.out.dials.forget_failures(node);
        let peer = PeerShard { node, shard };
        let gossips = self.control.is_some();
        let name = self.enter(worker_ref, established, LinkKind::Node { peer, incarnation }, gossips);
        if let Some(entry) = self.out.links.get(name) {
            entry.batch = Some(BatchWriter::default());
        }
        if let Some(waiting) = self.out.dials.on_dialled(peer) {
            self.send_waiting(name, &waiting);
        }
        // The old links go after the new one is registered, so that the node does not count as lost.
        older.into_iter().for_each(|name| self.on_link_lost(now, name, false));
        Ok((name, peer))
    }

    /// Registers a link and starts its tasks.
    fn enter(&mut self, worker_ref: &WorkerRef, established: Established, kind: LinkKind, gossips: bool) -> LinkId {
        let Established { link, small, bulk, .. } = established;
        let name = self.out.links.insert(link.clone(), kind);
        if let Some(entry) = self.out.links.get(name) {
            self.out.budget.fit(entry);
        }
        let pauses = matches!(kind, LinkKind::Client { .. });
        let guard = || crate::worker::shutdown::PanicGuard::new(self.shared().clone(), self.out.shard);
        let readers =
            [small, bulk].map(|it| spawn_guarded(guard(), read(worker_ref.clone(), name, link.clone(), it, pauses)));
        // The requests of a client that has left need not run.
        let readers = matches!(kind, LinkKind::Node { .. }).then_some(readers);
        if gossips {
            spawn_guarded(guard(), read_gossip(worker_ref.clone(), link.clone()));
        }
        spawn_guarded(guard(), watch(worker_ref.clone(), name, link, readers));
        name
    }

    /// Handles the `Hello` of an incoming node or client.
    fn on_dialled(&mut self, now: Now, worker_ref: &WorkerRef, established: Established) -> Result<(), (Link, String)> {
        let refuse = |established: Established, reason: String| Err((established.link, reason));
        if self.stopping {
            return refuse(established, STOPPING.to_owned());
        }
        if self.is_revoked(&established.link) {
            return refuse(established, REVOKED.to_owned());
        }
        let hello = match Hello::from_bytes(&established.hello) {
            Ok(hello) => hello,
            Err(reason) => return refuse(established, reason),
        };
        let shared = self.shared().clone();
        if hello.protocol != PROTOCOL {
            let reason = format!("protocol {} is not spoken here, {PROTOCOL} is: use the same version", hello.protocol);
            return refuse(established, reason);
        }
        if !hello.cluster.is_of_same_authority(shared.cluster) {
            let reason = format!(
                "another cluster: this one is {:?} with the authority of its own certificate; compare name and CA file",
                shared.cluster_name
            );
            return refuse(established, reason);
        }
        // Nodes trust each other's key hashes. A client learns the placement from the routing table.
        if let Some(node) = hello.node.as_ref().filter(|_| hello.cluster != shared.cluster) {
            let (ours, theirs) = (placement_text(shared.cluster), placement_text(hello.cluster));
            let reason = format!(
                "{:?} has {theirs}, but the node that it dials has {ours}: set the same on every node, and empty the \
                 node.data_dir of a node that has never joined",
                node.name
            );
            return refuse(established, reason);
        }
        if let Some(node) = &hello.node
            && let Err(reason) = self.verify_node(now, node, &established)
        {
            return refuse(established, reason);
        }
        // Only clients need the routing table. Nodes get the layout from the control plane.
        let routing = shared.routing.borrow().as_deref().filter(|_| hello.node.is_none()).cloned();
        let welcome = Welcome {
            protocol: PROTOCOL,
            node: shared.own_hello(),
            shard: self.out.shard,
            wall: self.shard.wall(now),
            value_max: VALUE_BYTES_MAX,
            routing,
        };
        // Fails only on a link that has ended, which its tasks will find.
        let _ = established.link.answer(&answer_to_hello(welcome));
        match hello.node {
            Some(node) => {
                if let Err(reason) = self.link_node(now, worker_ref, established, node, hello.shard, hello.wall) {
                    self.refusal_log.log(now.mono, &reason, |suppressed| {
                        tracing::warn!(%reason, suppressed, "a node's link was closed");
                    });
                }
            }
            None => {
                let admin = match established.link.peer().role {
                    Role::Admin | Role::Node => true,
                    Role::Client => false,
                };
                self.enter(worker_ref, established, LinkKind::Client { admin }, false);
            }
        }
        Ok(())
    }

    fn log_refusal(&mut self, now: Now, address: SocketAddr, reason: &str) {
        if reason == STOPPING {
            tracing::debug!(%address, "refused a link while stopping");
            return;
        }
        self.refusal_log.log(now.mono, reason, |suppressed| {
            tracing::warn!(%address, %reason, suppressed, "refused a connection");
        });
    }
}

/// Encodes the answer to a `Hello`. It must fit a frame of the link's `small` stream. If the routing table of a large
/// mesh does not fit, it is left out, and the client requests it separately.
pub(crate) fn answer_to_hello(welcome: Welcome) -> Vec<u8> {
    let mut welcome = Box::new(welcome);
    let whole = HelloReply::Welcome(welcome.clone()).to_bytes();
    if whole.len() <= FrameLimits::default().small {
        return whole;
    }
    welcome.routing = None;
    HelloReply::Welcome(welcome).to_bytes()
}

/// Accepts new links, until the endpoint closes.
pub(crate) async fn run_accept(worker_ref: WorkerRef) {
    let endpoint = worker_ref.borrow().endpoint.clone();
    while let Some(incoming) = endpoint.accept().await {
        if incoming.is_region() {
            spawn(&worker_ref, crate::worker::regions::accept::run(worker_ref.clone(), incoming));
        } else if incoming.is_invited() {
            spawn(&worker_ref, crate::worker::regions::invitation::run(worker_ref.clone(), incoming));
        } else {
            spawn(&worker_ref, greet(worker_ref.clone(), incoming));
        }
    }
}

async fn greet(worker_ref: WorkerRef, incoming: Incoming) {
    let address = incoming.remote_address();
    let established = incoming.establish().await;
    let refused = {
        let worker = &mut *worker_ref.borrow_mut();
        let now = worker.begin();
        match established {
            Ok(established) => match worker.on_dialled(now, &worker_ref, established) {
                Ok(()) => {
                    worker.finish(now, &worker_ref);
                    return;
                }
                Err((link, reason)) => {
                    let holder = if reason == REVOKED { format!("{}: ", link.peer()) } else { String::new() };
                    worker.log_refusal(now, address, &(holder + &reason));
                    worker.finish(now, &worker_ref);
                    (link, reason)
                }
            },
            Err(error) => {
                // Short-lived commands often exit during a handshake, so that gets no warning. A rejected certificate
                // does.
                match error {
                    LinkError::ClosedByPeer { .. } | LinkError::Reset | LinkError::Closed | LinkError::TimedOut(_) => {
                        tracing::debug!(%address, %error, "a link was given up before it was made");
                    }
                    LinkError::Busy => worker.log_refusal(now, address, CLIENTS_FULL),
                    _ => worker.log_refusal(now, address, &error.to_string()),
                }
                worker.finish(now, &worker_ref);
                return;
            }
        }
    };
    let (link, reason) = refused;
    // Fails only on a link that has ended.
    let _ = link.answer(&HelloReply::Refused { reason: reason.clone() }.to_bytes());
    link.finish(VIOLATION_CODE, &reason, REFUSAL_WITHIN).await;
}
