//! Accepts HTTP connections, and bounds their number and their idle time.
//!
//! Each connection takes a file descriptor, which the store and the other threads need too. So a connection closes
//! after `IDLE_TIMEOUT` without a byte of a response. That covers idle clients, incomplete requests and unread
//! responses. A running handler has longer (`Peer::closes_at`). At `CONNECTIONS_MAX` the oldest connection is closed,
//! so that a health probe never waits behind idle ones.

use super::memory::{Buffer, Charge, HttpBudget, STUCK_AFTER, UNCOUNTED_BYTES};
use super::revoked::{self, SettingsWatch};
use super::tls_detect::{IDLE_TIMEOUT, Peer, Stream};
use arc_swap::ArcSwap;
use axum::serve::Listener;
use futures_util::future::{BoxFuture, FutureExt, MaybeDone, maybe_done};
use meshwork_transport::HttpsAcceptor;
use std::{
    collections::VecDeque,
    io::{self, ErrorKind, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpListener,
    sync::oneshot,
    time::{Instant, Sleep, sleep_until},
};

/// Connections open at once. A node has few scrapers and probes; the usual limit of a process is 1,024 descriptors.
const CONNECTIONS_MAX: usize = 128;
/// While memory is short, a connection closes if the head of its request is longer than this.
const HEAD_BYTES_MAX: u64 = 64 << 10;

/// A TCP listener that enforces these bounds.
pub(super) struct BoundedListener {
    listener: TcpListener,
    /// With the newest certificate.
    tls: Arc<ArcSwap<HttpsAcceptor>>,
    /// One for each open connection, the oldest first: dropping it closes the connection.
    open: VecDeque<oneshot::Sender<()>>,
    budget: Arc<HttpBudget>,
    mesh: SettingsWatch,
}

impl BoundedListener {
    pub(super) fn new(
        listener: TcpListener,
        tls: Arc<ArcSwap<HttpsAcceptor>>,
        budget: Arc<HttpBudget>,
        mesh: SettingsWatch,
    ) -> Self {
        Self { listener, tls, open: VecDeque::new(), budget, mesh }
    }
}

impl Listener for BoundedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, address) = Listener::accept(&mut self.listener).await;
        self.open.retain(|connection| !connection.is_closed());
        if self.open.len() >= CONNECTIONS_MAX {
            self.open.pop_front();
        }
        let (kept, dropped) = oneshot::channel();
        self.open.push_back(kept);
        let stream = Stream::new(stream, self.tls.load_full());
        let (peer, sent) = (Peer::default(), Instant::now());
        let silent = Box::pin(sleep_until(sent + IDLE_TIMEOUT));
        let (budget, charge) = (self.budget.clone(), self.budget.charge(Buffer::Request));
        let (from, received, stuck) = (address, 0, None);
        let (mesh, revoked) = (self.mesh.clone(), None);
        (
            Connection { stream, peer, from, dropped, sent, silent, budget, received, charge, stuck, mesh, revoked },
            address,
        )
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// One connection.
pub(super) struct Connection {
    stream: Stream,
    peer: Peer,
    from: SocketAddr,
    dropped: oneshot::Receiver<()>,
    /// When the last byte of an answer was sent; at first, when the connection was accepted. Bytes that arrive do not
    /// count.
    sent: Instant,
    /// Fires at the connection's timeout.
    silent: Pin<Box<Sleep>>,
    budget: Arc<HttpBudget>,
    /// The bytes that have arrived since the last byte of an answer. They count in `charge`.
    received: u64,
    charge: Charge,
    /// Fires if the caller goes on reading nothing.
    stuck: Option<Pin<Box<Sleep>>>,
    mesh: SettingsWatch,
    /// Ends when the caller's certificate is revoked. `None`: the caller has shown none so far.
    revoked: Option<MaybeDone<BoxFuture<'static, ()>>>,
}

impl Connection {
    pub(super) fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Fails once the caller's certificate is revoked. That also wakes the task.
    fn check_certificate(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(certificate) = self.peer.certificate() else { return Ok(()) };
        let closing = || maybe_done(revoked::closing(self.mesh.clone(), certificate.clone()).boxed());
        match self.revoked.get_or_insert_with(closing).poll_unpin(context) {
            Poll::Ready(()) => Err(ErrorKind::PermissionDenied.into()),
            Poll::Pending => Ok(()),
        }
    }

    /// Called while the socket is not ready. Fails if the connection has timed out or was evicted.
    fn poll_over<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        // Handlers move the deadline without resetting the timer.
        let end = self.peer.closes_at(self.sent);
        if self.silent.deadline() != end {
            self.silent.as_mut().reset(end);
        }
        if self.silent.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(ErrorKind::TimedOut.into()));
        }
        if Pin::new(&mut self.dropped).poll(context).is_ready() {
            return Poll::Ready(Err(ErrorKind::ConnectionAborted.into()));
        }
        Poll::Pending
    }

    /// As `poll_over`, for a full socket. Also fails if the caller has stalled while responses lack memory.
    fn poll_stuck<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        let stuck = self.stuck.get_or_insert_with(|| Box::pin(sleep_until(Instant::now() + STUCK_AFTER)));
        while stuck.as_mut().poll(context).is_ready() {
            if self.budget.is_short(Buffer::Response) {
                return Poll::Ready(Err(ErrorKind::TimedOut.into()));
            }
            stuck.as_mut().reset(Instant::now() + STUCK_AFTER / 5);
        }
        self.poll_over(context)
    }

    fn count_received(&mut self, bytes: usize) -> io::Result<()> {
        self.received += bytes as u64;
        self.charge.set(if self.received > UNCOUNTED_BYTES { self.received } else { 0 });
        let is_long_head = self.received > HEAD_BYTES_MAX && !self.peer.has_handler();
        if is_long_head && self.budget.is_short(Buffer::Request) { Err(ErrorKind::OutOfMemory.into()) } else { Ok(()) }
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, before) = (&mut *self, into.filled().len());
        let read = this.stream.poll_read(context, &this.peer, this.from, into);
        this.check_certificate(context)?;
        match read {
            Poll::Pending => this.poll_over(context),
            Poll::Ready(read) => Poll::Ready(read.and_then(|()| this.count_received(into.filled().len() - before))),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(from)])
    }

    /// Otherwise hyper copies each response into a buffer of its own, which `memory` cannot count.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_certificate(context)?;
        let Some(open) = self.stream.open() else { return Poll::Ready(Err(ErrorKind::NotConnected.into())) };
        match open.poll_write_vectored(context, from) {
            Poll::Pending => self.poll_stuck(context),
            ready @ Poll::Ready(_) => {
                (self.sent, self.stuck, self.received) = (Instant::now(), None, 0);
                self.charge.set(0);
                ready
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(open) = self.stream.open() else { return Poll::Ready(Ok(())) };
        match open.poll_flush(context) {
            Poll::Pending => self.poll_over(context),
            ready @ Poll::Ready(_) => ready,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(open) = self.stream.open() else { return Poll::Ready(Ok(())) };
        match open.poll_shutdown(context) {
            Poll::Pending => self.poll_over(context),
            ready @ Poll::Ready(_) => ready,
        }
    }
}
