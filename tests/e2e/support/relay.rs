//! A UDP relay between nodes, in user space. It delays, reorders, duplicates, drops and blocks datagrams per direction,
//! and limits their rate.
//!
//! Every node advertises its front, an address of the relay. A datagram from A to B's front reaches B from A's front,
//! so B's replies pass through the relay too. The relay cannot read the encrypted QUIC datagrams, and needs no
//! privileges. Clients connect to the nodes directly, unless the relay passes their datagrams on untouched.
//!
//! Partitions and link quality apply to each datagram when it arrives. Each datagram draws its own delay, which
//! reorders them. The seed is fixed but the timing is real, so a test may rely only on conditions that it waits for.

use super::mesh::udp_sockets;
use meshwork_core::rng::Rng;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    net::UdpSocket,
    sync::{mpsc, oneshot},
    time::Instant,
};

/// Datagrams on their way that the relay holds; more are lost, as in any router.
const HELD_MAX: usize = 4096;
/// A datagram that would wait longer for a limited link is lost.
const QUEUE_TIME: Duration = Duration::from_millis(100);
/// The receive buffer of a front. It holds a burst while the relay waits for a processor.
const SOCKET_BYTES: usize = 4 << 20;

/// How bad all ways are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkQuality {
    /// Each datagram takes up to this much longer, drawn for it alone.
    pub(crate) delay_max: Duration,
    /// So many of a thousand are lost.
    pub(crate) lost: u64,
    /// So many of a thousand come twice.
    pub(crate) doubled: u64,
    /// All ways share one link of this rate.
    pub(crate) bytes_per_second: Option<u32>,
    /// The datagrams from and to this node take so much longer.
    pub(crate) slow_node: Option<(usize, Duration)>,
}

/// Its work so far, in datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RelayStats {
    /// Delivered.
    pub(crate) passed: u64,
    /// The bytes of those.
    pub(crate) passed_bytes: u64,
    /// Delivered after one that came later on the same way.
    pub(crate) reordered: u64,
    /// Delivered twice.
    pub(crate) doubled: u64,
    /// Lost by chance, or in the queue of a limited link.
    pub(crate) lost: u64,
    /// Lost by a cut.
    pub(crate) cut: u64,
}

/// A shard of a node.
#[derive(Clone, Debug)]
struct Port {
    node: usize,
    back: SocketAddr,
    front: Arc<UdpSocket>,
}

#[derive(Debug, Default)]
struct Rules {
    ports: Vec<Port>,
    passes_clients: bool,
    quality: LinkQuality,
    /// The limited link has carried its queue at this time.
    busy_until: Option<Instant>,
    /// Ways, from and to, on which nothing passes.
    cut: BTreeSet<(usize, usize)>,
    stats: RelayStats,
}

/// A datagram between two of `Rules::ports`.
type Arrival = (usize, usize, Vec<u8>);

/// The relay; dropping it drops all datagrams that it holds.
pub(crate) struct Relay {
    rules: Arc<Mutex<Rules>>,
    runtime: tokio::runtime::Handle,
    came: mpsc::Sender<Arrival>,
    thread: Option<std::thread::JoinHandle<()>>,
    stop: Option<oneshot::Sender<()>>,
}

impl Relay {
    /// A relay without nodes.
    pub(crate) fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (rules, handle) = (Arc::new(Mutex::new(Rules::default())), runtime.handle().clone());
        let ((stop, stopped), (came, arrivals)) = (oneshot::channel(), mpsc::channel(HELD_MAX));
        let ruled = Arc::clone(&rules);
        let pass = move || runtime.block_on(pass(arrivals, ruled, stopped));
        let thread = std::thread::Builder::new().name("relay".to_owned()).spawn(pass).expect("a thread");
        Self { rules, runtime: handle, came, thread: Some(thread), stop: Some(stop) }
    }

    /// Adds the next node. `back` is the address of its first shard. Returns the address at which the others reach it.
    pub(crate) fn add(&self, back: SocketAddr, shards: u16) -> SocketAddr {
        let (node, sockets, _entered) = (self.nodes(), udp_sockets(shards), self.runtime.enter());
        let first = sockets[0].local_addr().expect("it is bound");
        for (shard, socket) in (0..).zip(sockets) {
            socket.set_nonblocking(true).expect("a socket can");
            socket2::SockRef::from(&socket).set_recv_buffer_size(SOCKET_BYTES).expect("the kernel grants what it may");
            let front = Arc::new(UdpSocket::from_std(socket).expect("inside a runtime"));
            let ports = &mut locked(&self.rules).ports;
            ports.push(Port { node, back: SocketAddr::new(back.ip(), back.port() + shard), front });
            tokio::spawn(receive(ports.len() - 1, Arc::clone(&self.rules), self.came.clone()));
        }
        first
    }

    fn nodes(&self) -> usize {
        locked(&self.rules).ports.last().map_or(0, |port| port.node + 1)
    }

    /// Lets clients and other regions reach the nodes at their fronts.
    pub(crate) fn pass_clients(&self) {
        locked(&self.rules).passes_clients = true;
    }

    /// Ends `pass_clients`.
    pub(crate) fn block_clients(&self) {
        locked(&self.rules).passes_clients = false;
    }

    /// Sets how bad all ways are.
    pub(crate) fn quality(&self, quality: LinkQuality) {
        locked(&self.rules).quality = quality;
    }

    /// Nothing passes from `from` to `to` any more; the other direction goes on.
    pub(crate) fn cut(&self, from: usize, to: usize) {
        assert!(from != to && from.max(to) < self.nodes(), "a way leads from one node to another");
        locked(&self.rules).cut.insert((from, to));
    }

    /// Nothing passes between `node` and all others any more.
    pub(crate) fn isolate(&self, node: usize) {
        for other in (0..self.nodes()).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// All ways are whole again.
    pub(crate) fn heal(&self) {
        locked(&self.rules).cut.clear();
    }

    /// Its work so far.
    pub(crate) fn stats(&self) -> RelayStats {
        locked(&self.rules).stats
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Its thread ends once the sender is gone.
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A relay that panicked has failed its test by what no longer passes.
            let _ = thread.join();
        }
    }
}

fn locked(rules: &Mutex<Rules>) -> MutexGuard<'_, Rules> {
    rules.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A datagram on its way: earliest first, then as they came.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DelayedDatagram {
    due: Instant,
    nth: u64,
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

/// Reads the front of the port `to`.
async fn receive(to: usize, rules: Arc<Mutex<Rules>>, came: mpsc::Sender<Arrival>) {
    let Port { back, front, .. } = locked(&rules).ports[to].clone();
    let (mut buffer, mut clients) = (vec![0; 1 << 16], BTreeMap::new());
    loop {
        // An error here is an earlier datagram's, sent to a closed port. A receiver without socket would not go on.
        let Ok((length, source)) = front.recv_from(&mut buffer).await else { continue };
        let from = locked(&rules).ports.iter().position(|port| port.back == source);
        if let Some(from) = from {
            if came.send((from, to, buffer[..length].to_vec())).await.is_err() {
                return;
            }
        } else if locked(&rules).passes_clients {
            let _ = flow_of(&mut clients, &front, source).await.send_to(&buffer[..length], back).await;
        }
    }
}

/// The socket that stands for `source` behind `front`. The answers that it gets go back to `source`.
pub(crate) async fn flow_of(
    flows: &mut BTreeMap<SocketAddr, Arc<UdpSocket>>,
    front: &Arc<UdpSocket>,
    source: SocketAddr,
) -> Arc<UdpSocket> {
    if let Some(back) = flows.get(&source) {
        return Arc::clone(back);
    }
    let back = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port"));
    socket2::SockRef::from(&*back).set_recv_buffer_size(SOCKET_BYTES).expect("the kernel grants what it may");
    flows.insert(source, Arc::clone(&back));
    let (answers, front) = (Arc::clone(&back), Arc::clone(front));
    tokio::spawn(async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length) = answers.recv(&mut buffer).await {
            let _ = front.send_to(&buffer[..length], source).await;
        }
    });
    back
}

async fn pass(mut arrivals: mpsc::Receiver<Arrival>, rules: Arc<Mutex<Rules>>, mut stopped: oneshot::Receiver<()>) {
    let mut rng = Rng::new(20_261_121);
    let mut held: BinaryHeap<Reverse<DelayedDatagram>> = BinaryHeap::new();
    let mut newest: BTreeMap<(usize, usize), u64> = BTreeMap::new();
    let mut nth = 0;
    loop {
        let next = held.peek().map(|Reverse(first)| first.due);
        tokio::select! {
            _ = &mut stopped => return,
            arrival = arrivals.recv() => {
                let Some((from, to, bytes)) = arrival else { return };
                let copies = admit(&rules, &mut rng, (from, to), bytes.len());
                for delay in copies.into_iter().flatten().take(HELD_MAX.saturating_sub(held.len())) {
                    nth += 1;
                    held.push(Reverse(DelayedDatagram { due: Instant::now() + delay, nth, from, to, bytes: bytes.clone() }));
                }
            }
            () = until(next) => {}
        }
        while held.peek().is_some_and(|Reverse(first)| first.due <= Instant::now()) {
            let Some(Reverse(one)) = held.pop() else { break };
            let [from, to] = [one.from, one.to].map(|port| locked(&rules).ports[port].clone());
            // Lost at a closed port, as datagrams are.
            let _ = from.front.send_to(&one.bytes, to.back).await;
            let last = newest.entry((one.from, one.to)).or_default();
            let mut rules = locked(&rules);
            rules.stats.passed += 1;
            rules.stats.passed_bytes += one.bytes.len() as u64;
            rules.stats.reordered += u64::from(one.nth < *last);
            *last = one.nth.max(*last);
        }
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// The delays of the copies in which a datagram goes on: one as a rule, none when it is lost, two when it is doubled.
fn admit(rules: &Mutex<Rules>, rng: &mut Rng, (from, to): (usize, usize), bytes: usize) -> [Option<Duration>; 2] {
    let (mut rules, now) = (locked(rules), Instant::now());
    let way = (rules.ports[from].node, rules.ports[to].node);
    if rules.cut.contains(&way) {
        rules.stats.cut += 1;
        return [None, None];
    }
    let (quality, mut least) = (rules.quality, rules.busy_until.map_or(Duration::ZERO, |until| until - now));
    if rng.below(1000) < quality.lost || least > QUEUE_TIME {
        rules.stats.lost += 1;
        return [None, None];
    }
    if let Some(rate) = quality.bytes_per_second {
        least += Duration::from_secs(bytes as u64) / rate;
        rules.busy_until = Some(now + least);
    }
    least += quality.slow_node.filter(|(node, _)| [way.0, way.1].contains(node)).map_or(Duration::ZERO, |(_, by)| by);
    let micros = u64::try_from(quality.delay_max.as_micros()).expect("a delay is short");
    let mut delay = || least + Duration::from_micros(rng.below(micros + 1));
    let (first, second) = (delay(), delay());
    let second = (rng.below(1000) < quality.doubled).then_some(second);
    rules.stats.doubled += u64::from(second.is_some());
    [Some(first), second]
}
