//! A UDP relay on loopback that delays each packet, for the distance between the regions of `dev`.
//!
//! Like a NAT, it gives each sender a socket of its own, and returns the answers to that sender. A full queue drops
//! packets, as a router does.

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::UdpSocket,
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

const PACKET_BYTES_MAX: usize = 65_536;
/// The most packets in flight, for each sender and direction.
const QUEUE_PACKETS: usize = 8_192;
/// A sender's socket is closed after this long without a packet from it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A packet, and when it leaves the relay.
type Delayed = (Instant, Vec<u8>);

/// The relay in front of one address. It stops when it is dropped.
#[derive(Debug)]
pub(super) struct Relay {
    address: SocketAddr,
    _task: JoinSet<()>,
}

impl Relay {
    /// Starts a relay to `target` that adds `round_trip`, half in each direction.
    pub(super) async fn start(target: SocketAddr, round_trip: Duration) -> io::Result<Self> {
        let front = Arc::new(bind().await?);
        let address = front.local_addr()?;
        let mut task = JoinSet::new();
        task.spawn(accept(front, target, round_trip / 2));
        Ok(Self { address, _task: task })
    }

    /// The address to dial in place of the target.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }
}

async fn bind() -> io::Result<UdpSocket> {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await
}

async fn accept(front: Arc<UdpSocket>, target: SocketAddr, delay: Duration) {
    let mut queues: HashMap<SocketAddr, mpsc::Sender<Delayed>> = HashMap::new();
    let mut sessions = JoinSet::new();
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    while let Ok((length, sender)) = front.recv_from(&mut buffer).await {
        if queues.get(&sender).is_none_or(mpsc::Sender::is_closed) {
            queues.retain(|_, queue| !queue.is_closed());
            while sessions.try_join_next().is_some() {}
            let Ok(back) = bind().await else { continue };
            let (queue, packets) = mpsc::channel(QUEUE_PACKETS);
            queues.insert(sender, queue);
            sessions.spawn(session(front.clone(), back, (sender, target), packets, delay));
        }
        let _ = queues[&sender].try_send((Instant::now() + delay, buffer[..length].to_vec()));
    }
}

/// Relays the packets of one sender and their answers, until the sender is idle.
async fn session(
    front: Arc<UdpSocket>,
    back: UdpSocket,
    (sender, target): (SocketAddr, SocketAddr),
    packets: mpsc::Receiver<Delayed>,
    delay: Duration,
) {
    let (queue, answers) = mpsc::channel(QUEUE_PACKETS);
    let receive = async {
        let mut buffer = vec![0; PACKET_BYTES_MAX];
        while let Ok(length) = back.recv(&mut buffer).await {
            let _ = queue.try_send((Instant::now() + delay, buffer[..length].to_vec()));
        }
    };
    tokio::select! {
        () = deliver(packets, &back, target) => {}
        () = deliver(answers, &front, sender) => {}
        () = receive => {}
    }
}

async fn deliver(mut packets: mpsc::Receiver<Delayed>, socket: &UdpSocket, to: SocketAddr) {
    while let Ok(Some((due, packet))) = timeout(IDLE_TIMEOUT, packets.recv()).await {
        // A timer rounds up to the next millisecond, also for a time in the past.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        let _ = socket.send_to(&packet, to).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_sender_gets_its_own_answer_after_the_round_trip() {
        let (server, round_trip) = (bind().await.unwrap(), Duration::from_millis(60));
        let relay = Relay::start(server.local_addr().unwrap(), round_trip).await.unwrap();
        let (clients, begun) = ([bind().await.unwrap(), bind().await.unwrap()], Instant::now());
        let exchange = async {
            let mut packet = [0];
            for (number, client) in (0..).zip(&clients) {
                client.send_to(&[number], relay.address()).await.unwrap();
            }
            for _ in &clients {
                let (_, from) = server.recv_from(&mut packet).await.unwrap();
                server.send_to(&packet, from).await.unwrap();
            }
            for (number, client) in (0..).zip(&clients) {
                assert_eq!(client.recv_from(&mut packet).await.unwrap(), (1, relay.address()));
                assert_eq!(packet, [number]);
            }
        };
        timeout(IDLE_TIMEOUT, exchange).await.unwrap();
        assert!(begun.elapsed() >= round_trip);
    }
}
