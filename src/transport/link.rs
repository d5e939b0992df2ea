//! A link: one QUIC connection between two shards, or between a client and a shard.
//!
//! The dialling side opens two bidirectional streams. `small` begins with its `Hello` frame, and the accepting side
//! replies with its own first frame. `bulk` has a lower priority and carries every frame above 64 KiB, and those of
//! `Link::bulk_frame`. It begins with a one-byte frame, because the peer sees a QUIC stream only once it has data.
//! Datagrams carry gossip. A link never reconnects and tracks no requests; its owner does both.
//!
//! `Link` is cheap to clone and `Send + Sync`. Dropping the last clone closes the connection. The two `FrameReader`s
//! are separate values, so that each can have its own task.

use crate::{
    activity::{Activity, TransferWatch},
    driver::Connection,
    error::LinkError,
    frames::{FrameError, FrameLimits, FrameReader},
    identity::{PeerIdentity, summary},
    options::TransportOptions,
    outbox::Outbox,
};
use bytes::{Bytes, BytesMut};
use meshwork_core::mesh_settings::Certificate;
use quinn_proto::{SendDatagramError, StreamId};
use rustls_pki_types::CertificateDer;
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::OwnedSemaphorePermit;

/// Largest datagram on any link. It fits QUIC's initial packet size on every path.
pub const DATAGRAM_BYTES_MAX: usize = 1100;

/// First frame of `bulk`.
const BULK_OPENING: &[u8] = &[0];

/// A fresh link: its sending half, its readers, and the first frame of the other side.
#[non_exhaustive]
pub struct Established {
    /// The handle for sending and closing.
    pub link: Link,
    /// The other side's first message: its `Hello`, or the answer to ours.
    pub hello: Bytes,
    /// Frames up to 64 KiB.
    pub small: FrameReader,
    /// Larger frames, streams, hints.
    pub bulk: FrameReader,
}

/// One QUIC connection, with a `small` and a `bulk` stream.
#[derive(Clone)]
pub struct Link(Arc<Inner>);

struct Inner {
    connection: Connection,
    peer: PeerIdentity,
    certificate: Certificate,
    limits: FrameLimits,
    small: Arc<Outbox>,
    bulk: Arc<Outbox>,
    activity: Arc<Activity>,
    /// See `TransferWatch`.
    transfers: Arc<Activity>,
    idle: Duration,
    /// A client's connection slot at the endpoint. It is released with the link.
    slot: OnceLock<OwnedSemaphorePermit>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.connection.close(0, b"");
        self.small.abandon();
        self.bulk.abandon();
    }
}

/// Counters of one link since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkStats {
    /// Smoothed round trip.
    pub rtt: Duration,
    /// Packets sent.
    pub sent_packets: u64,
    /// Packets declared lost.
    pub lost_packets: u64,
    /// UDP bytes sent.
    pub sent_bytes: u64,
    /// UDP bytes received.
    pub received_bytes: u64,
    /// Congestion window, bytes.
    pub congestion_window: u64,
    /// Path MTU, bytes of UDP payload.
    pub mtu: u16,
}

/// Why a datagram was not sent. A sent datagram may still be lost silently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DatagramError {
    /// Above `DATAGRAM_BYTES_MAX`.
    #[error("a datagram of {0} bytes, the limit is {DATAGRAM_BYTES_MAX}")]
    TooLarge(usize),
    /// The peer takes no datagrams.
    #[error("the other side takes no datagrams")]
    Unsupported,
    /// The connection has ended.
    #[error(transparent)]
    Link(#[from] LinkError),
}

impl Link {
    /// Opens the streams of a connection we dialled, says `hello`, waits for the answer.
    pub(crate) async fn open(
        connection: Connection,
        hello: &[u8],
        options: &TransportOptions,
    ) -> Result<Established, LinkError> {
        let idle = options.idle_timeout;
        let lost = |error| LinkError::of(error, idle);
        let small = connection.open_stream().await.map_err(lost)?;
        let bulk = connection.open_stream().await.map_err(lost)?;
        let mut parts = Self::assemble(connection, small, bulk, options)?;
        let unsent = |error: FrameError| parts.link.close_reason().unwrap_or_else(|| error.into());
        parts.link.frame(|buffer| buffer.extend_from_slice(hello)).map_err(unsent)?;
        parts.link.bulk_frame(|buffer| buffer.extend_from_slice(BULK_OPENING)).map_err(unsent)?;
        parts.link.flush();
        parts.hello = parts.small.one().await?.ok_or(LinkError::Opening("it ended the stream instead of answering"))?;
        Ok(parts)
    }

    /// Accepts the streams of an incoming connection, and reads its hello.
    pub(crate) async fn take(connection: Connection, options: &TransportOptions) -> Result<Established, LinkError> {
        let idle = options.idle_timeout;
        let lost = |error| LinkError::of(error, idle);
        let small = connection.accept_stream().await.map_err(lost)?;
        let bulk = connection.accept_stream().await.map_err(lost)?;
        let mut parts = Self::assemble(connection, small, bulk, options)?;
        parts.hello = parts.small.one().await?.ok_or(LinkError::Opening("it ended the stream without a hello"))?;
        match parts.bulk.one().await? {
            Some(frame) if frame == BULK_OPENING => Ok(parts),
            Some(_) | None => Err(LinkError::Opening("the second stream does not begin as bulk")),
        }
    }

    fn assemble(
        connection: Connection,
        small: StreamId,
        bulk: StreamId,
        options: &TransportOptions,
    ) -> Result<Established, LinkError> {
        let (peer, certificate) = connection
            .inspect(|it| it.crypto_session().peer_identity())
            .and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok())
            .and_then(|chain| summary::of(chain.first()?))
            .ok_or(LinkError::Opening("it showed no certificate"))?;
        let (activity, limits, idle) = (Arc::new(Activity::new()), options.frames, options.idle_timeout);
        let transfers = Arc::new(Activity::new());
        let watch = || TransferWatch::new(Arc::clone(&transfers), limits.small);
        let (small_outbox, bulk_outbox) = (Outbox::new(activity.clone()), Outbox::new(activity.clone()));
        let (small, bulk) = (connection.attach(small, &small_outbox, 0), connection.attach(bulk, &bulk_outbox, -1));
        let small_reader = FrameReader::new(small, limits.small, activity.clone(), watch(), idle);
        let bulk_reader = FrameReader::new(bulk, limits.bulk, activity.clone(), watch(), idle);
        let inner = Inner {
            connection,
            peer,
            certificate,
            limits,
            small: small_outbox,
            bulk: bulk_outbox,
            activity,
            transfers,
            idle,
            slot: OnceLock::new(),
        };
        let link = Self(Arc::new(inner));
        Ok(Established { link, hello: Bytes::new(), small: small_reader, bulk: bulk_reader })
    }

    pub(crate) fn occupy(&self, slot: OwnedSemaphorePermit) {
        // Once, when the link is made.
        let _ = self.0.slot.set(slot);
    }

    /// Queues one frame, whose payload `encode` must append to the buffer. The frame goes to `small`, or to `bulk` if
    /// it exceeds 64 KiB. Order is kept only within a stream. Nothing is sent before `flush`. An empty payload or an
    /// error queues nothing. `encode` runs under a lock, and must not call the link's `Endpoint`.
    #[inline]
    pub fn frame(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), FrameError> {
        let overflow = Some((&*self.0.bulk, self.0.limits.bulk));
        self.0.small.frame(self.0.limits.small, overflow, encode)
    }

    /// Queues one frame on `bulk` whatever its size: streams, hints, anti-entropy.
    pub fn bulk_frame(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), FrameError> {
        self.0.bulk.frame(self.0.limits.bulk, None, encode)
    }

    /// Sends the queued frames of both streams. Call it once per batch of frames: each call costs a task wake-up.
    #[inline]
    pub fn flush(&self) {
        if self.0.small.flush() | self.0.bulk.flush() {
            self.0.connection.wake();
        }
    }

    /// Queues and sends one frame: the answer to a hello.
    pub fn answer(&self, payload: &[u8]) -> Result<(), FrameError> {
        self.frame(|buffer| buffer.extend_from_slice(payload))?;
        self.flush();
        Ok(())
    }

    /// Bytes queued on both streams that the connection has not taken yet. The queue has no limit, so the caller must
    /// enforce one, for example by answering `Overloaded`.
    pub fn queued_bytes(&self) -> usize {
        self.0.small.queued() + self.0.bulk.queued()
    }

    /// The part of `queued_bytes` that is on `small`.
    pub fn small_queued_bytes(&self) -> usize {
        self.0.small.queued()
    }

    /// Bytes of both streams that the connection has taken since the start: if bytes are queued and this number does
    /// not grow, the other side does not read.
    pub fn taken_bytes(&self) -> u64 {
        self.0.small.taken() + self.0.bulk.taken()
    }

    /// Bytes that have arrived since the start.
    pub fn received_bytes(&self) -> u64 {
        self.0.connection.inspect(|it| it.stats()).udp_rx.bytes
    }

    /// Sets the receive window and the send window, in bytes. Credit that was already granted stays valid.
    pub fn set_windows(&self, bytes: u32) {
        self.0.connection.set_windows(bytes);
    }

    /// Sends a datagram of at most `DATAGRAM_BYTES_MAX` bytes; older ones are dropped when the buffer is full.
    pub fn send_datagram(&self, payload: &[u8]) -> Result<(), DatagramError> {
        if payload.len() > DATAGRAM_BYTES_MAX {
            return Err(DatagramError::TooLarge(payload.len()));
        }
        let queued = self.0.connection.send_datagram(Bytes::copy_from_slice(payload));
        match queued.map_err(|lost| LinkError::of(lost, self.0.idle))? {
            Ok(()) | Err(SendDatagramError::Blocked(_)) => Ok(()),
            Err(SendDatagramError::UnsupportedByPeer | SendDatagramError::Disabled) => Err(DatagramError::Unsupported),
            Err(SendDatagramError::TooLarge) => Err(DatagramError::TooLarge(payload.len())),
        }
    }

    /// Waits for the next datagram. Safe to cancel.
    pub async fn read_datagram(&self) -> Result<Bytes, LinkError> {
        self.0.connection.read_datagram().await.map_err(|lost| LinkError::of(lost, self.0.idle))
    }

    /// Closes the link at once, and drops queued frames. The peer gets `code` and the first 200 bytes of `reason`.
    pub fn close(&self, code: u32, reason: &str) {
        let shown = reason.as_bytes();
        self.0.connection.close(code.min(MAX_CODE), &shown[..shown.len().min(200)]);
        self.0.small.abandon();
        self.0.bulk.abandon();
    }

    /// Waits until the peer's QUIC stack has acknowledged the queued frames, at most for `within`, then closes the
    /// link. `bulk` is finished first. `small` accepts frames until then, for replies to requests that still arrive.
    pub async fn finish(&self, code: u32, reason: &str, within: Duration) {
        let in_order = async {
            // A finished stream signals that the link is about to close.
            self.0.bulk.finish(&self.0.connection).await;
            self.0.small.finish(&self.0.connection).await;
        };
        // The link is closed after a timeout too.
        let _ = tokio::time::timeout(within, in_order).await;
        self.close(code, reason);
    }

    /// Why the link has ended; `None` while it lives.
    pub fn close_reason(&self) -> Option<LinkError> {
        self.0.connection.close_reason().map(|lost| LinkError::of(lost, self.0.idle))
    }

    /// Waits for the end of the link.
    pub async fn closed(&self) -> LinkError {
        LinkError::of(self.0.connection.closed().await, self.0.idle)
    }

    /// Time since the last frame in either direction; keep-alives and datagrams do not count.
    pub fn idle_for(&self) -> Duration {
        self.0.activity.idle_for()
    }

    /// Time since the last bytes of a frame above 64 KiB or of a backlog of shorter ones, or since the link was made.
    pub fn bulk_silence(&self) -> Duration {
        self.0.transfers.idle_for()
    }

    /// Smoothed round-trip time.
    pub fn rtt(&self) -> Duration {
        self.0.connection.inspect(|it| it.rtt())
    }

    /// The other side, by its verified certificate.
    pub fn peer(&self) -> &PeerIdentity {
        &self.0.peer
    }

    /// The summary of the other side's certificate, for revocations.
    #[doc(hidden)]
    pub fn certificate(&self) -> &Certificate {
        &self.0.certificate
    }

    /// The peer's address. An IPv4 peer has an IPv4 address, even on a dual-stack socket.
    pub fn remote_address(&self) -> SocketAddr {
        canonical(self.0.connection.inspect(|it| it.remote_address()))
    }

    /// Counters. Locks the connection: for scrapes, not for each request.
    pub fn stats(&self) -> LinkStats {
        let stats = self.0.connection.inspect(|it| it.stats());
        LinkStats {
            rtt: stats.path.rtt,
            sent_packets: stats.path.sent_packets,
            lost_packets: stats.path.lost_packets,
            sent_bytes: stats.udp_tx.bytes,
            received_bytes: stats.udp_rx.bytes,
            congestion_window: stats.path.cwnd,
            mtu: stats.path.current_mtu,
        }
    }

    /// Whether both handles are of one link.
    #[inline]
    pub fn same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({} at {})", self.0.peer, self.remote_address())
    }
}

/// Converts `::ffff:a.b.c.d`, as a dual-stack socket reports IPv4 peers, to `a.b.c.d`.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        four @ IpAddr::V4(_) => SocketAddr::new(four, address.port()),
        // Unchanged, so that a link-local address keeps its scope id.
        IpAddr::V6(_) => address,
    }
}

/// QUIC's varints hold 62 bits; ours are kept to 30 so that they take four bytes.
const MAX_CODE: u32 = (1 << 30) - 1;
