//! The threads that serve connections: those of the shards of the node in this process.
//!
//! A command on a key of the thread's own shard then wakes no other thread. Each new connection goes to the thread with
//! the fewest, and stays there. Without such a node, the listener's thread serves all connections.

use crate::exec::buffer_budget::TLS_BYTES;
use crate::exec::port::ShardPort;
use crate::exec::scheduler;
use crate::server::Shared;
use crate::server::auth::{self, ClientStream};
use crate::server::clients::Client;
use crate::server::connection::Connection;
use crate::server::stats::Metered;
use crate::server::transaction::Transactions;
use meshwork_client::Builder;
use std::{
    io,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot},
    task::spawn_local,
};

/// A connection's entry in the list of clients and in the counts; removed on drop.
struct Registration {
    shared: Arc<Shared>,
    client: Arc<Client>,
    of_thread: Arc<AtomicUsize>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.clients.remove(&self.client);
        self.of_thread.fetch_sub(1, Ordering::Relaxed);
        self.shared.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The state that only the connections of one thread share.
type ThreadLocal = (Rc<Transactions>, Option<Rc<ShardPort>>);

/// A connection on its way to its thread.
type Arrival = (std::net::TcpStream, Registration);

/// One thread, as the listener sees it.
struct Thread {
    arrivals: mpsc::UnboundedSender<Arrival>,
    connections: Arc<AtomicUsize>,
    /// Closes when the thread's tasks have ended.
    ended: oneshot::Receiver<()>,
}

/// See the module.
pub(super) struct Threads {
    shared: Arc<Shared>,
    threads: Vec<Thread>,
    /// The search for the least busy thread begins here.
    next: usize,
}

impl Threads {
    /// `builder` describes the mesh of `shared`.
    pub(super) async fn start(shared: Arc<Shared>, builder: &Builder) -> Self {
        let mut threads = Vec::new();
        if let Some(node) = shared.mesh.local_node() {
            for shard in 0..node.shards() {
                let (shared, builder, (report, started)) = (shared.clone(), builder.clone(), oneshot::channel());
                let start = move || match builder.connect_lazy() {
                    Ok(mesh) => drop(report.send(Thread::start(Arc::new(shared.for_thread(mesh)), Some(shard)))),
                    Err(error) => tracing::warn!("shard {shard} serves no Redis clients: {error}"),
                };
                node.start_on_shard(shard, Box::new(start));
                threads.extend(started.await);
            }
        }
        if threads.is_empty() {
            threads.push(Thread::start(shared.clone(), None));
        }
        Self { shared, threads, next: 0 }
    }

    /// Lists a new connection, and hands it to a thread. It is closed if the node has stopped.
    pub(super) fn add(&mut self, stream: std::net::TcpStream, client: Arc<Client>) {
        let count = self.threads.len();
        let in_turn = (self.next..count).chain(0..self.next);
        let at = in_turn.min_by_key(|at| self.threads[*at].connections.load(Ordering::Relaxed)).unwrap_or(0);
        let (thread, shared) = (&self.threads[at], self.shared.clone());
        self.next = (at + 1) % count;
        thread.connections.fetch_add(1, Ordering::Relaxed);
        shared.connections.fetch_add(1, Ordering::Relaxed);
        let _ = thread.arrivals.send((stream, Registration { shared, client, of_thread: thread.connections.clone() }));
    }

    /// Lets the calls in flight end, and closes the remaining connections.
    pub(super) async fn stop(self) {
        let all: Vec<_> = self.threads.into_iter().map(|thread| thread.ended).collect();
        for ended in all {
            let _ = ended.await;
        }
    }
}

impl Thread {
    /// Serves connections on the current thread, until the result is dropped.
    fn start(shared: Arc<Shared>, shard: Option<u16>) -> Self {
        let ((arrivals, mut arrived), (running, ended)) = (mpsc::unbounded_channel(), oneshot::channel());
        let node = shared.mesh.local_node().cloned().zip(shard);
        spawn_local(async move {
            let port = node.as_ref().and_then(|(node, _)| ShardPort::open(&**node)).map(Rc::new);
            let transactions = Rc::new(Transactions::new(shared.clone(), node.is_some()));
            let (host, local) = (transactions.host.clone(), (transactions, port.clone()));
            let main = async move {
                scheduler::spawn(local.0.clone().serve_others());
                while let Some((stream, registration)) = arrived.recv().await {
                    scheduler::spawn(serve(shared.clone(), local.clone(), stream, registration));
                }
                shared.mesh.clone().close().await;
            };
            let end_turn = |took| {
                port.iter().for_each(|port| port.end_turn());
                host.end_turn();
                node.iter().for_each(|(node, shard)| node.record_turn(*shard, took));
            };
            scheduler::run(main, end_turn).await;
            drop(running);
        });
        Self { arrivals, connections: Arc::default(), ended }
    }
}

/// Serves a client until its connection closes.
async fn serve(shared: Arc<Shared>, local: ThreadLocal, stream: std::net::TcpStream, it: Registration) {
    if let Err(error) = admit_and_serve(&shared, local, &it.client, stream).await {
        let peer = it.client.peer;
        if error.kind() == io::ErrorKind::TimedOut {
            tracing::warn!(%peer, "a client of the Redis protocol was disconnected: {error}");
        }
        tracing::debug!("connection of {peer}: {error}");
    }
}

async fn admit_and_serve(
    shared: &Arc<Shared>,
    local: ThreadLocal,
    client: &Arc<Client>,
    stream: std::net::TcpStream,
) -> io::Result<()> {
    let admitted = tokio::select! {
        admitted = auth::admit(shared, TcpStream::from_std(stream)?, client.peer) => admitted?,
        () = client.killed() => None,
    };
    let Some((stream, auth_state)) = admitted else { return Ok(()) };
    let mut connection = Connection::new(shared.clone(), local, client.clone(), auth_state, stream.server_name());
    let stats = &shared.thread_stats;
    match stream {
        ClientStream::Plain(stream) => connection.serve(Metered { stream, stats }, 0).await,
        ClientStream::Tls(mut stream) => {
            stream.get_mut().1.set_buffer_limit(Some(TLS_BYTES));
            connection.set_encrypted(meshwork_transport::client_certificate(&stream));
            connection.serve(Metered { stream, stats }, TLS_BYTES).await
        }
    }
}
