//! Mock nodes for this crate's tests. They speak the real protocol over real links, and share one map of entries. A
//! test injects faults per node. They have no quorums and no expiry, and their versions are a counter.

use crate::{Builder, Mesh, Profile, Tls};
use bytes::{Bytes, BytesMut};
use meshwork_core::{
    features::{FeatureNames, VERSION},
    id::{ActorId, KeyHash, NamespaceId, NodeId},
    ring::{Layout, LayoutMember},
    time::Wall,
    value::{Body as Value, Entry, Hlc, Version},
    wire::{
        Condition, Consistency, FrameType, Op, QuorumInfo, Reply, ReplyBody, Request, Status,
        control::{self, ClientControl, ControlReply},
        frame::Decoder,
        hello::{Hello, HelloReply, NodeHello, NodeLocation, PROTOCOL, Routing, Welcome},
        local::{self, InlineMode, LocalLink, LocalSender, OnFrames},
    },
};
use meshwork_transport::{Authority, Endpoint, Established, Identity, Link, PemPair, Role, TlsFiles, TransportOptions};
use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};
use tokio::sync::watch;

/// The fault that a mock node shows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fault {
    None,
    /// Takes requests and applies them, and never answers.
    Mute,
    /// Keeps requests waiting, and answers them once it behaves.
    Hold,
    /// Answers every request with this.
    Always(Status, bool),
    /// Answers so many requests with this, then behaves.
    First(u32, Status, bool),
    /// Sends bytes that are no frame.
    Garbage,
    /// Applies, then closes the link instead of answering.
    Close,
}

/// The entries that all nodes of a mock mesh share.
pub(crate) struct Store {
    entries: Mutex<HashMap<Vec<u8>, (Version, Bytes)>>,
    writes: AtomicU64,
    /// Votes that a read needs.
    need: AtomicU8,
}

impl Store {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { entries: Mutex::default(), writes: AtomicU64::new(0), need: AtomicU8::new(1) })
    }

    /// Sets the read quorum. Nodes support direct reads if it is at least 2.
    pub(crate) fn need(&self, votes: u8) {
        self.need.store(votes, Ordering::SeqCst);
    }

    /// Writes that were applied.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::SeqCst)
    }

    fn serve(&self, request: &Request<'_>, out: &mut BytesMut) {
        let mut entries = self.entries.lock().unwrap();
        let found = entries.get(request.key).cloned();
        let need = self.need.load(Ordering::SeqCst);
        let worth = votes(need);
        let mut reply = |status, body| Reply { id: request.id, status, maybe_applied: false, worth, body }.encode(out);
        let met = |condition| match (condition, &found) {
            (Condition::Always, _) | (Condition::IfAbsent, None) => true,
            (Condition::IfVersion(version), Some((there, _))) => version == *there,
            (Condition::IfAbsent, Some(_)) | (Condition::IfVersion(_), None) => false,
        };
        let mut conflict = || match &found {
            Some((version, _)) => reply(Status::Conflict, ReplyBody::Written { version: *version }),
            None => reply(Status::Conflict, ReplyBody::Empty),
        };
        match request.op {
            Op::Vote { .. } if need < 2 => reply(Status::Unsupported, ReplyBody::Empty),
            Op::Vote { digest: true, .. } if found.is_some() => {
                let version = found.as_ref().map(|(version, _)| *version).unwrap_or_default();
                reply(Status::Ok, ReplyBody::Written { version });
            }
            Op::Get | Op::Vote { .. } => match &found {
                Some((version, value)) => {
                    reply(Status::Ok, ReplyBody::Value { version: *version, expires_at: None, value })
                }
                None => reply(Status::NotFound, ReplyBody::Empty),
            },
            Op::Put { condition, .. } | Op::Delete { condition } if !met(condition) => conflict(),
            // As a node that knows no typed values.
            Op::Mutate { .. } | Op::Query { .. } => conflict(),
            Op::Put { value, .. } => {
                let version = Version { hlc: Hlc(self.writes.fetch_add(1, Ordering::SeqCst) + 1), actor: ActorId(1) };
                entries.insert(request.key.to_vec(), (version, Bytes::copy_from_slice(value)));
                reply(Status::Ok, ReplyBody::Written { version });
            }
            Op::Delete { .. } => {
                entries.remove(request.key);
                reply(Status::Ok, ReplyBody::Empty);
            }
            Op::Inspect | Op::List { .. } | Op::Transact { .. } => reply(Status::Unsupported, ReplyBody::Empty),
            Op::Touch { .. } => {
                reply(if found.is_some() { Status::Ok } else { Status::NotFound }, ReplyBody::Empty);
            }
        }
    }
}

/// One fake node of one shard.
pub(crate) struct FakeNode {
    pub(crate) address: SocketAddr,
    fault: Mutex<Fault>,
    pub(crate) requests: AtomicU64,
    /// Batches in which requests came.
    pub(crate) batches: AtomicU64,
    links: Mutex<Vec<Link>>,
    /// Answers that wait, with their links.
    held: Mutex<Vec<(Link, BytesMut)>>,
    endpoint: Endpoint,
}

impl FakeNode {
    pub(crate) fn set(&self, fault: Fault) {
        *self.fault.lock().unwrap() = fault;
        for (link, reply) in self.held.lock().unwrap().drain(..) {
            link.answer(&reply).unwrap();
        }
    }

    /// Ends all links, as a node that stops does.
    pub(crate) fn drop_links(&self) {
        self.links.lock().unwrap().drain(..).for_each(|link| link.close(9, "the test says so"));
    }

    /// Closes the node's socket permanently.
    pub(crate) fn stop(&self) {
        self.drop_links();
        self.endpoint.close(9, "stopped");
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::SeqCst)
    }

    /// Where the clients of the open links dial from.
    pub(crate) fn clients(&self) -> Vec<SocketAddr> {
        let links = self.links.lock().unwrap();
        links.iter().filter(|link| link.close_reason().is_none()).map(Link::remote_address).collect()
    }
}

/// The mesh's time according to fake nodes: 2100-01-01.
pub(crate) const WALL: Wall = Wall(4_102_444_800_000);

/// Mock nodes with one store, and the authority for their clients' certificates.
pub(crate) struct FakeMesh {
    pub(crate) nodes: Vec<Arc<FakeNode>>,
    pub(crate) store: Arc<Store>,
    pub(crate) authority: Authority,
}

pub(crate) fn identity(authority: &Authority, pair: &PemPair) -> Identity {
    let names = TlsFiles::new("ca", "cert", "key");
    let (ca, cert, key) = (authority.pem(), &pair.cert, &pair.key);
    Identity::from_pem(&names, ca.as_bytes(), cert.as_bytes(), key.as_bytes(), SystemTime::now()).unwrap()
}

fn routing(cluster: meshwork_core::id::ClusterId, addresses: &[SocketAddr]) -> Routing {
    let node = |index: usize| NodeId(index as u128 + 1);
    let members = (0..addresses.len())
        .map(|index| LayoutMember { node: node(index), token_id: node(index), zone: "z".to_owned(), weight: 100 })
        .collect();
    let layout = Layout { epoch: 1, n: 3, partitions: 64, members };
    let place = |(index, address): (usize, &SocketAddr)| {
        (node(index), NodeLocation { address: *address, shards: 1, zone: "z".to_owned(), up: true })
    };
    Routing {
        cluster,
        has_slots: false,
        leased: Vec::new(),
        exact: Vec::new(),
        layout,
        members: addresses.iter().enumerate().map(place).collect::<BTreeMap<_, _>>(),
        wall: None,
    }
}

impl FakeMesh {
    /// Starts `count` nodes on loopback.
    pub(crate) async fn start(count: usize) -> Self {
        Self::start_at(Authority::new("test").unwrap(), &vec![0; count], 0).await
    }

    /// Starts a node on each port of loopback (zero: any); the first `apart` of them are no members of the layout.
    pub(crate) async fn start_at(authority: Authority, ports: &[u16], apart: usize) -> Self {
        let identity = identity(&authority, &authority.issue(Role::Node, "*", 1).unwrap());
        let open = |port: &u16| {
            Endpoint::server(([127, 0, 0, 1], *port).into(), &identity, TransportOptions::default()).unwrap()
        };
        let endpoints: Vec<Endpoint> = ports.iter().map(open).collect();
        let addresses: Vec<_> = endpoints.iter().map(Endpoint::local_address).collect();
        let routing = routing(identity.cluster_id(), &addresses[apart..]);
        let store = Store::new();
        let start = |(index, endpoint): (usize, Endpoint)| {
            let node = Arc::new(FakeNode {
                address: addresses[index],
                fault: Mutex::new(Fault::None),
                requests: AtomicU64::new(0),
                batches: AtomicU64::new(0),
                links: Mutex::default(),
                held: Mutex::default(),
                endpoint: endpoint.clone(),
            });
            tokio::spawn(accept(endpoint, node.clone(), index, routing.clone(), store.clone()));
            node
        };
        let nodes = endpoints.into_iter().enumerate().map(start).collect();
        Self { nodes, store, authority }
    }

    /// A client's settings, with a certificate of this mesh.
    pub(crate) fn builder(&self) -> Builder {
        self.builder_at(self.nodes.iter().map(|node| node.address))
    }

    /// The same with these seeds.
    pub(crate) fn builder_at(&self, seeds: impl IntoIterator<Item = SocketAddr>) -> Builder {
        let pair = self.authority.issue(Role::Client, "tester", 1).unwrap();
        let seeds = seeds.into_iter().map(|seed| seed.to_string());
        Mesh::builder().seeds(seeds).tls(Tls::pem(self.authority.pem(), pair.cert, pair.key))
    }

    pub(crate) async fn connect(&self, profile: Profile) -> Mesh {
        self.builder().profile(profile).connect().await.unwrap()
    }

    /// The first node, for a client in its process.
    pub(crate) fn first_here(&self) -> Arc<FakeLocal> {
        let identity = identity(&self.authority, &self.authority.issue(Role::Node, "*", 1).unwrap());
        let addresses: Vec<_> = self.nodes.iter().map(|node| node.address).collect();
        let routing = routing(identity.cluster_id(), &addresses);
        Arc::new(FakeLocal { store: self.store.clone(), routing: watch::Sender::new(routing), ..FakeLocal::of(false) })
    }

    /// Requests that reached any node.
    pub(crate) fn requests(&self) -> u64 {
        self.nodes.iter().map(|node| node.requests()).sum()
    }

    pub(crate) fn set_all(&self, fault: &Fault) {
        self.nodes.iter().for_each(|node| node.set(fault.clone()));
    }
}

async fn accept(endpoint: Endpoint, node: Arc<FakeNode>, index: usize, routing: Routing, store: Arc<Store>) {
    while let Some(incoming) = endpoint.accept().await {
        let (node, routing, store) = (node.clone(), routing.clone(), store.clone());
        tokio::spawn(async move {
            let Ok(parts) = incoming.establish().await else { return };
            let hello = Hello::from_bytes(&parts.hello).unwrap();
            assert_eq!(hello.cluster, routing.cluster);
            let welcome = Welcome {
                protocol: PROTOCOL,
                node: NodeHello {
                    node: NodeId(index as u128 + 1),
                    incarnation: Hlc(1),
                    name: format!("fake-{index}"),
                    zone: "z".to_owned(),
                    address: node.address,
                    shards: 1,
                    version: VERSION.to_owned(),
                    features: FeatureNames::own(),
                },
                shard: 0,
                wall: WALL,
                value_max: 1 << 20,
                routing: Some(routing.clone()),
            };
            parts.link.answer(&HelloReply::Welcome(Box::new(welcome)).to_bytes()).unwrap();
            node.links.lock().unwrap().push(parts.link.clone());
            serve(parts, &node, &routing, &store).await;
        });
    }
}

async fn serve(parts: Established, node: &FakeNode, routing: &Routing, store: &Store) {
    let Established { link, small, bulk, .. } = parts;
    let read = async |mut reader: meshwork_transport::FrameReader| {
        while let Ok(Some(mut frames)) = reader.batch().await {
            node.batches.fetch_add(1, Ordering::SeqCst);
            while let Some(frame) = frames.next() {
                answer(frame, &link, node, routing, store);
            }
            link.flush();
        }
    };
    // Either stream's end is the link's.
    tokio::join!(read(small), read(bulk));
}

fn answer(frame: &[u8], link: &Link, node: &FakeNode, routing: &Routing, store: &Store) {
    let (frame_type, id, mut decoder) = Decoder::start(frame).unwrap();
    if frame_type == FrameType::Control {
        let message: ClientControl = control::decode(id, &mut decoder).unwrap();
        let reply = match message {
            ClientControl::Routing => ControlReply::Routing(Some(Box::new(routing.clone()))),
            ClientControl::NamespaceCreate(_) if *node.fault.lock().unwrap() == Fault::None => {
                ControlReply::Created(true)
            }
            ClientControl::NamespaceCreate(_) => {
                ControlReply::Refused { reason: "its clock is fenced".to_owned(), denied: false }
            }
            _ => ControlReply::Refused { reason: "a fake node cannot".to_owned(), denied: true },
        };
        if *node.fault.lock().unwrap() != Fault::Mute {
            link.frame(|out| control::encode(out, id, &reply)).unwrap();
        }
        return;
    }
    if frame_type == FrameType::Batch {
        let mut batch = meshwork_core::wire::batch::BatchReader::new(&mut decoder).unwrap();
        while !batch.is_empty() {
            answer_request(batch.read_request().unwrap(), link, node, store);
        }
        return;
    }
    assert_eq!(frame_type, FrameType::Request);
    answer_request(Request::decode(id, &mut decoder).unwrap(), link, node, store);
}

fn answer_request(request: Request<'_>, link: &Link, node: &FakeNode, store: &Store) {
    let id = request.id;
    if let Op::Inspect = request.op {
        // The client asks by itself whether the node answers: no test counts that.
        if *node.fault.lock().unwrap() != Fault::Mute {
            link.frame(|out| store.serve(&request, out)).unwrap();
        }
        return;
    }
    node.requests.fetch_add(1, Ordering::SeqCst);
    let mut fault = node.fault.lock().unwrap();
    let refuse = |status, maybe_applied| {
        let reply = Reply { maybe_applied, ..Reply::status(id, status) };
        link.frame(|out| reply.encode(out)).unwrap();
    };
    match &mut *fault {
        Fault::None => link.frame(|out| store.serve(&request, out)).unwrap(),
        Fault::Mute => store.serve(&request, &mut BytesMut::new()),
        Fault::Hold => {
            let (link, mut reply) = (link.clone(), BytesMut::new());
            store.serve(&request, &mut reply);
            node.held.lock().unwrap().push((link, reply));
        }
        Fault::Always(status, maybe) => refuse(*status, *maybe),
        Fault::First(left, status, maybe) if *left > 0 => {
            *left -= 1;
            refuse(*status, *maybe);
        }
        Fault::First(..) => link.frame(|out| store.serve(&request, out)).unwrap(),
        Fault::Garbage => link.frame(|out| out.extend_from_slice(b"this is no frame")).unwrap(),
        Fault::Close => {
            store.serve(&request, &mut BytesMut::new());
            link.close(9, "the test says so");
        }
    }
}

/// A mock embedded node that answers synchronously, so that only the client's own cost remains.
pub(crate) struct FakeLocal {
    store: Arc<Store>,
    pub(crate) routing: watch::Sender<Routing>,
    batches: Arc<AtomicU64>,
    /// Whether it serves local reads on the caller's thread.
    alone: bool,
    /// The next so many writes find it busy, and are sent as requests.
    pub(crate) busy: AtomicU64,
}

impl FakeLocal {
    pub(crate) fn new(alone: bool) -> Arc<Self> {
        Arc::new(Self::of(alone))
    }

    fn of(alone: bool) -> Self {
        let busy = AtomicU64::new(u64::MAX);
        let routing = routing(meshwork_core::id::ClusterId(7), &[([127, 0, 0, 1], 9).into()]);
        Self { store: Store::new(), routing: watch::Sender::new(routing), batches: Arc::default(), alone, busy }
    }

    pub(crate) fn batches(&self) -> u64 {
        self.batches.load(Ordering::SeqCst)
    }
}

impl LocalLink for FakeLocal {
    fn shards(&self) -> u16 {
        1
    }

    fn routing(&self) -> Option<Routing> {
        Some(self.routing.borrow().clone())
    }

    fn routing_changed(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut routing = self.routing.subscribe();
        Box::pin(async move { drop(routing.changed().await) })
    }

    fn node(&self) -> NodeId {
        NodeId(1)
    }

    fn hit(
        &self,
        _: u16,
        _: (NamespaceId, KeyHash),
        key: &[u8],
        _: Consistency,
        found: &mut dyn FnMut(&Entry<'_>, QuorumInfo),
    ) -> bool {
        let entries = self.store.entries.lock().unwrap();
        let Some((version, value)) = entries.get(key).filter(|_| self.alone) else { return false };
        let entry = Entry { version: *version, expires_at: None, hold_until: None, body: Value::Value(value) };
        found(&entry, votes(1));
        true
    }

    fn answer(
        &self,
        _: u16,
        _: KeyHash,
        request: &Request<'_>,
        what: InlineMode,
        answered: &mut dyn FnMut(&Reply<'_>),
    ) -> bool {
        let is_busy = || self.busy.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok();
        if !matches!(request.op, Op::Vote { .. }) && (what != InlineMode::All || is_busy()) {
            return false;
        }
        let mut frame = BytesMut::new();
        self.store.serve(request, &mut frame);
        let (_, id, mut decoder) = Decoder::start(&frame).unwrap();
        answered(&Reply::decode(id, &mut decoder).unwrap());
        true
    }

    fn warm(&self, _: &[(u16, KeyHash)]) {}

    fn open(&self, _: u16, on_frames: OnFrames) -> Box<dyn LocalSender> {
        Box::new(FakeSender { store: self.store.clone(), batches: self.batches.clone(), on_frames })
    }
}

struct FakeSender {
    store: Arc<Store>,
    batches: Arc<AtomicU64>,
    on_frames: OnFrames,
}

impl LocalSender for FakeSender {
    fn send(&self, frames: Bytes) -> bool {
        self.batches.fetch_add(1, Ordering::SeqCst);
        let (mut rest, mut out) = (&frames[..], BytesMut::with_capacity(frames.len() * 3));
        while let Some((_, frame)) = local::next_request(&mut rest) {
            let (_, id, mut decoder) = Decoder::start(frame).unwrap();
            let request = Request::decode(id, &mut decoder).unwrap();
            local::append(&mut out, |out| self.store.serve(&request, out));
        }
        (self.on_frames)(out.freeze());
        true
    }
}

/// Waits for a condition, for at most 20 s.
pub(crate) async fn until(what: &str, mut reached: impl FnMut() -> bool) {
    let mut waited = 0;
    while !reached() {
        assert!(waited < 4000, "waited 20 s for: {what}");
        waited += 1;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn votes(acks: u8) -> QuorumInfo {
    let mut info = QuorumInfo::default();
    (info.acks, info.epoch) = (acks, 1);
    info
}
