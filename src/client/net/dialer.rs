//! Connects and reconnects links: dials, sends `Hello`, reads responses and flushes requests.
//!
//! Each connection has one task, which sleeps until the link is first needed. It redials a lost link forever, from a
//! fresh local port (`endpoints`). The backoff doubles from 50 ms to 5 s, with full jitter, and `dial_pace` paces the
//! dials to each host. Links to the embedded node work the same way, without sockets.

use crate::backoff::Jitter;
use crate::clock::Clock;
use crate::mesh_clock::MeshClock;
use crate::net::connection::{Connection, LocalBatch, Wire};
use crate::net::dial_pace::DialPace;
use crate::net::endpoints::Endpoints;
use crate::net::events::LinkEvents;
use crate::net::runtime;
use crate::{Error, ErrorKind};
use bytes::Bytes;
use meshwork_core::{
    features::{BASELINE_STEP, Feature},
    id::ClusterId,
    time::Wall,
    wire::{
        batch::BatchWriter,
        hello::{Hello, HelloReply, PROTOCOL, REVOKED, Welcome},
        local::LocalLink,
    },
};
use meshwork_transport::{Endpoint, Established, FrameError, FrameReader, Identity, Link, LinkError};
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, OnceLock, PoisonError, RwLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::sync::{Notify, OwnedSemaphorePermit};

const REDIAL_MIN: Duration = Duration::from_millis(50);
const REDIAL_MAX: Duration = Duration::from_secs(5);
/// The age at which a link's first failed dial replaces the socket, and the age for its further failed dials.
const FIRST_SOCKET_AGE: Duration = Duration::from_millis(500);
const SOCKET_AGE: Duration = Duration::from_secs(10);
/// Turns of the runtime for which a batch may grow. tokio runs some 60 tasks in a turn.
const BATCH_TURNS: usize = 8;

/// The settings and resources that all connections of a mesh share.
pub(crate) struct Dialer {
    /// Replaced when the certificate files change. `None` if the client uses only its embedded node.
    pub(crate) identity: RwLock<Option<Identity>>,
    pub(crate) local: Option<Arc<dyn LocalLink>>,
    pub(crate) within: Duration,
    pub(crate) clock: Clock,
    pub(crate) time: Arc<MeshClock>,
    pub(crate) jitter: Jitter,
    pub(crate) events: Arc<LinkEvents>,
    pub(crate) endpoints: Endpoints,
    pub(crate) pace: DialPace,
}

/// Where a connection leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Remote,
    /// The shard with this number, in this process.
    Local(u16),
}

/// The task of one connection. It runs until it is aborted.
pub(crate) async fn keep(connection: Arc<Connection>, target: Target, dialer: Arc<Dialer>) {
    let early = async {
        connection.expected.notified().await;
        match target {
            Target::Local(_) => None,
            Target::Remote => Some(dialer.pace.admit_early().await),
        }
    };
    let permit = tokio::select! {
        () = connection.wanted.notified() => None,
        permit = early => permit,
    };
    connection.want();
    let (mut failures, mut last_dial) = (0, LastDial { permit, ..LastDial::default() });
    loop {
        let lost = match target {
            Target::Local(shard) => serve_local(&connection, shard, &dialer, &mut failures).await,
            Target::Remote => dial_and_serve(&connection, &dialer, &mut failures, &mut last_dial).await,
        };
        tracing::debug!(address = %connection.address, error = %lost, "no link");
        connection.lose(lost);
        dialer.events.link_lost();
        tokio::time::sleep(dialer.jitter.backoff(REDIAL_MIN, REDIAL_MAX, failures)).await;
        failures += 1;
    }
}

/// What a connection keeps from one dial to the next.
#[derive(Default)]
struct LastDial {
    has_failed: bool,
    /// The turn of an early dial, until that begins.
    permit: Option<OwnedSemaphorePermit>,
    /// Keeps the shared socket open during the backoff.
    socket: Option<Arc<Endpoint>>,
}

/// Dials once, and serves the link until it is lost.
async fn dial_and_serve(
    connection: &Arc<Connection>,
    dialer: &Dialer,
    failures: &mut u32,
    last: &mut LastDial,
) -> Error {
    let address = connection.address;
    let permit = if last.has_failed { Some(dialer.pace.admit(address.ip()).await) } else { last.permit.take() };
    let (endpoint, cluster) = match dialer.endpoint(address) {
        Ok(found) => found,
        Err(error) => return error,
    };
    last.socket = None;
    let dialed = dialer.dial(&endpoint, cluster, address).await;
    drop(permit);
    let had_failed = std::mem::replace(&mut last.has_failed, dialed.is_err());
    let (lost, age) = match dialed {
        Ok((parts, welcome)) => {
            *failures = 0;
            (serve_remote(connection, parts, *welcome, dialer).await, Duration::ZERO)
        }
        Err(error) => (error, if had_failed { SOCKET_AGE } else { FIRST_SOCKET_AGE }),
    };
    last.socket = dialer.endpoints.replace(endpoint, age);
    lost
}

impl Dialer {
    /// The socket to dial `address` from, and the cluster that the own certificate belongs to.
    fn endpoint(&self, address: SocketAddr) -> Result<(Arc<Endpoint>, ClusterId), Error> {
        let identity = self.identity.read().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(identity) = identity else {
            let text = format!("no certificate to reach {address} with");
            return Err(Error::new(ErrorKind::Tls, text).with_hint("give the builder .tls(..) for nodes elsewhere"));
        };
        let endpoint = self.endpoints.to(address, &identity);
        let endpoint = endpoint.map_err(|error| Error::new(ErrorKind::Connect, error.to_string()))?;
        Ok((endpoint, identity.cluster_id()))
    }

    async fn dial(
        &self,
        endpoint: &Endpoint,
        cluster: ClusterId,
        address: SocketAddr,
    ) -> Result<(Established, Box<Welcome>), Error> {
        let hello = self.hello(cluster);
        let parts = endpoint
            .dial(address, &hello.to_bytes(), self.within)
            .await
            .map_err(|error| link_error(&error).at(address))?;
        match HelloReply::from_bytes(&parts.hello) {
            Ok(HelloReply::Welcome(welcome)) if !welcome.node.features.known().has_baseline() => {
                let error = Error::new(ErrorKind::Unsupported, "the mesh runs a version before 0.1.4");
                Err(error.at(address).with_hint(BASELINE_STEP))
            }
            Ok(HelloReply::Welcome(welcome)) if welcome.protocol == PROTOCOL => Ok((parts, welcome)),
            Ok(HelloReply::Welcome(welcome)) => {
                let text = format!("the node speaks protocol {}, this client {PROTOCOL}", welcome.protocol);
                Err(Error::new(ErrorKind::Unsupported, text).at(address).with_hint("upgrade the older side"))
            }
            Ok(HelloReply::Refused { reason }) if reason == REVOKED => {
                let error = Error::new(ErrorKind::Tls, format!("the node refused this client: {reason}"));
                Err(error.at(address).with_hint("use another certificate: `meshwork cert` issues one"))
            }
            Ok(HelloReply::Refused { reason }) => {
                Err(Error::new(ErrorKind::Connect, format!("the node refused this client: {reason}")).at(address))
            }
            Err(words) => Err(Error::new(ErrorKind::Connect, words).at(address)),
        }
    }

    fn hello(&self, cluster: ClusterId) -> Hello {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let wall = Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        Hello { protocol: PROTOCOL, cluster, wall, node: None, shard: 0 }
    }
}

/// Converts a transport error.
fn link_error(error: &LinkError) -> Error {
    let kind = match error {
        LinkError::Refused(_) | LinkError::RefusedByPeer(_) => ErrorKind::Tls,
        _ => ErrorKind::Connect,
    };
    Error::new(kind, error.to_string())
}

async fn serve_remote(connection: &Arc<Connection>, parts: Established, welcome: Welcome, dialer: &Dialer) -> Error {
    let Established { link, mut small, mut bulk, .. } = parts;
    let node = (welcome.node.node, welcome.node.features.known().has(Feature::Commit));
    connection.establish(Wire::Quic(link.clone(), BatchWriter::default()), node, dialer.clock.now());
    dialer.time.set(welcome.wall);
    dialer.events.welcomed(&welcome);
    let cause = OnceLock::new();
    let reading = async {
        // A stopping node ends `bulk` first and still answers on `small`.
        tokio::join!(
            read_out(connection, &mut small, dialer, &link, &cause),
            read_out(connection, &mut bulk, dialer, &link, &cause)
        );
    };
    let error = tokio::select! {
        () = reading => cause.into_inner().unwrap_or_else(|| {
            connection.on_streams_ended();
            Error::new(ErrorKind::Connect, "the node ended the link")
        }),
        error = flush(connection) => error,
    };
    link.close(2, error.message());
    error.at(link.remote_address())
}

/// Reads one stream to its end. A failure closes the link, but frames that have arrived on the other stream are still
/// read.
async fn read_out(
    connection: &Connection,
    reader: &mut FrameReader,
    dialer: &Dialer,
    link: &Link,
    cause: &OnceLock<Error>,
) {
    if let Err(error) = read(connection, reader, dialer).await {
        let error = link.close_reason().map_or(error, |reason| link_error(&reason));
        link.close(2, error.message());
        // The first failure is the cause of the second.
        let _ = cause.set(error);
    }
}

async fn read(connection: &Connection, reader: &mut FrameReader, dialer: &Dialer) -> Result<(), Error> {
    let mut wakers = Vec::new();
    loop {
        let frames =
            reader.batch().await.map_err(|error: FrameError| Error::new(ErrorKind::Connect, error.to_string()))?;
        let Some(mut frames) = frames else { return Ok(()) };
        connection.receive(dialer.clock.now(), &mut frames, &mut wakers).map_err(|error| {
            Error::new(ErrorKind::Connect, format!("the node sent a message that this client cannot read: {error}"))
        })?;
    }
}

/// Flushes batches until the embedded node stops accepting them.
async fn flush(connection: &Connection) -> Error {
    let is_parallel = runtime::callers_run_in_parallel();
    loop {
        connection.flush.notified().await;
        if is_parallel {
            // This task may wake before other callers have submitted. It yields, or each request would leave in its own
            // packet.
            tokio::task::yield_now().await;
        }
        let_batch_grow(connection).await;
        if !connection.flush_now() {
            return Error::new(ErrorKind::Connect, "the node in this process has stopped");
        }
    }
}

/// Lets callers that are ready to run add their requests. Each batch costs system calls and wakes a thread of the node,
/// whatever its size. This waits for no timer and no answer: the first turn of the runtime that adds no request ends
/// it.
async fn let_batch_grow(connection: &Connection) {
    let mut before = 0;
    for _ in 0..BATCH_TURNS {
        let Some(unsent) = connection.growing_batch().filter(|unsent| *unsent > before) else { return };
        before = unsent;
        tokio::task::yield_now().await;
    }
}

/// The error for a call that timed out before any dial finished.
pub(crate) fn unreached() -> Error {
    Error::new(ErrorKind::Connect, "no node could be reached yet").with_hint(
        "check the seeds: one of them must be a node that runs. If it does, it or this machine is busy: `Profile::dial` allows more time",
    )
}

/// Responses of the embedded node that the connection's task has not read yet.
#[derive(Default)]
struct Inbox {
    batches: Mutex<Vec<Bytes>>,
    filled: Notify,
}

async fn serve_local(connection: &Arc<Connection>, shard: u16, dialer: &Dialer, failures: &mut u32) -> Error {
    let Some(local) = &dialer.local else {
        return Error::new(ErrorKind::Config, "there is no node in this process");
    };
    let inbox = Arc::new(Inbox::default());
    let filling = inbox.clone();
    let sender = local.open(
        shard,
        Arc::new(move |frames: Bytes| {
            let mut batches = filling.batches.lock().unwrap_or_else(PoisonError::into_inner);
            let first = batches.is_empty();
            batches.push(frames);
            drop(batches);
            if first {
                filling.filled.notify_one();
            }
        }),
    );
    let mut node = local.node();
    connection.establish(Wire::Local { sender, buffer: Default::default() }, (node, true), dialer.clock.now());
    *failures = 0;
    let reading = async {
        let (mut taken, mut wakers) = (Vec::new(), Vec::new());
        loop {
            inbox.filled.notified().await;
            std::mem::swap(&mut taken, &mut *inbox.batches.lock().unwrap_or_else(PoisonError::into_inner));
            let now = dialer.clock.now();
            if local.node() != node {
                node = local.node();
                connection.set_node(node);
            }
            for bytes in taken.drain(..) {
                let mut batch = LocalBatch { bytes, at: 0 };
                if let Err(error) = connection.receive(now, &mut batch, &mut wakers) {
                    let text = format!("the node in this process sent a message that this client cannot read: {error}");
                    return Error::new(ErrorKind::Connect, text);
                }
            }
        }
    };
    tokio::select! {
        error = reading => error,
        error = flush(connection) => error,
    }
}
