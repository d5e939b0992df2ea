//! Detects from its first byte whether a connection uses TLS. So one port serves local probes and remote browsers.
//!
//! A plaintext request from another machine has no rights (`auth`). It still gets a response, which explains the fix.

use axum::{extract::connect_info::Connected, serve::IncomingStream};
use meshwork_core::mesh_settings::Certificate;
use meshwork_transport::{HttpsAcceptor, HttpsHandshake, HttpsStream, PeerIdentity, client_certificate};
use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::Instant,
};

/// Longest time without a byte of an answer while no handler runs.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest run of a handler. A mesh in trouble may need long for an answer, and a slow link for a value.
pub(super) const HANDLER_TIMEOUT: Duration = Duration::from_secs(60);

/// First byte of a TLS handshake; no HTTP request begins with it.
const HANDSHAKE: u8 = 0x16;

/// How a caller is connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Channel {
    /// Plaintext, from this machine.
    LocalPlain,
    /// TLS, with the identity of the client certificate if there is one.
    Tls(Option<PeerIdentity>),
    /// Plaintext, from another machine.
    RemotePlain,
}

/// The remote end of a connection. Its `Channel` is known before its first request.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer(Arc<PeerState>);

/// The state that a connection's handlers share with its socket.
#[derive(Debug, Default)]
struct PeerState {
    channel: OnceLock<(Channel, Option<Certificate>)>,
    handlers: Mutex<Handlers>,
}

/// The handlers that answer requests of one connection.
#[derive(Debug, Default)]
struct Handlers {
    running: usize,
    /// When the last one started or ended.
    changed: Option<Instant>,
}

impl Peer {
    pub(super) fn channel(&self) -> &Channel {
        self.0.channel.get().map_or(&Channel::RemotePlain, |(channel, _)| channel)
    }

    /// The client certificate, if there is one.
    pub(super) fn certificate(&self) -> Option<&Certificate> {
        self.0.channel.get()?.1.as_ref()
    }

    /// A caller over QUIC, which always has TLS.
    #[cfg(feature = "http3")]
    pub(super) fn tls(shown: Option<(PeerIdentity, Certificate)>) -> Self {
        let (peer, (holder, certificate)) = (Self::default(), shown.unzip());
        peer.set_channel(Channel::Tls(holder), certificate);
        peer
    }

    fn set_channel(&self, channel: Channel, certificate: Option<Certificate>) {
        // A connection is opened once.
        let _ = self.0.channel.set((channel, certificate));
    }

    fn handlers(&self) -> MutexGuard<'_, Handlers> {
        self.0.handlers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a handler as running until the result is dropped.
    pub(super) fn handler_starts(&self) -> Running {
        let mut handlers = self.handlers();
        handlers.running += 1;
        handlers.changed = Some(Instant::now());
        Running(self.clone())
    }

    pub(super) fn has_handler(&self) -> bool {
        self.handlers().running > 0
    }

    /// When to close the connection, if its last byte of an answer was sent at `sent`.
    pub(super) fn closes_at(&self, sent: Instant) -> Instant {
        let handlers = self.handlers();
        let span = if handlers.running > 0 { HANDLER_TIMEOUT } else { IDLE_TIMEOUT };
        handlers.changed.map_or(sent, |changed| changed.max(sent)) + span
    }
}

/// A running handler.
pub(super) struct Running(Peer);

impl Drop for Running {
    fn drop(&mut self) {
        let mut handlers = self.0.handlers();
        handlers.running -= 1;
        handlers.changed = Some(Instant::now());
    }
}

impl Connected<IncomingStream<'_, super::BoundedListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, super::BoundedListener>) -> Self {
        stream.io().peer().clone()
    }
}

/// A connection's byte stream, before or after the detection.
pub(super) enum Stream {
    /// Nothing was read yet. It holds `None` only during the transition.
    Fresh(Option<(TcpStream, Arc<HttpsAcceptor>)>),
    Plain(TcpStream),
    Opening(HttpsHandshake),
    Tls(Box<HttpsStream>),
}

/// An open connection, with or without TLS.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

impl Stream {
    pub(super) fn new(tcp: TcpStream, tls: Arc<HttpsAcceptor>) -> Self {
        Self::Fresh(Some((tcp, tls)))
    }

    /// Detects the protocol, and runs the TLS handshake if there is one.
    fn poll_open(&mut self, context: &mut Context<'_>, peer: &Peer, from: SocketAddr) -> Poll<io::Result<()>> {
        loop {
            match self {
                Self::Plain(_) | Self::Tls(_) => return Poll::Ready(Ok(())),
                Self::Opening(handshake) => {
                    let (stream, holder) = ready!(handshake.as_mut().poll(context))?;
                    peer.set_channel(Channel::Tls(holder), client_certificate(&stream));
                    *self = Self::Tls(Box::new(stream));
                }
                Self::Fresh(fresh) => {
                    let Some((tcp, _)) = fresh else { return Poll::Ready(Err(ErrorKind::NotConnected.into())) };
                    let mut byte = [0];
                    let mut first = ReadBuf::new(&mut byte);
                    ready!(tcp.poll_peek(context, &mut first))?;
                    let is_handshake = first.filled() == [HANDSHAKE];
                    let Some((tcp, tls)) = fresh.take() else { continue };
                    *self = if is_handshake {
                        Self::Opening(tls.accept(tcp))
                    } else {
                        let is_local = from.ip().to_canonical().is_loopback();
                        peer.set_channel(if is_local { Channel::LocalPlain } else { Channel::RemotePlain }, None);
                        Self::Plain(tcp)
                    };
                }
            }
        }
    }

    /// Reads from the connection, after detecting its protocol.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        peer: &Peer,
        from: SocketAddr,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context, peer, from))?;
        match self.open() {
            Some(open) => open.poll_read(context, into),
            None => Poll::Ready(Err(ErrorKind::NotConnected.into())),
        }
    }

    /// The connection, once something was read from it.
    pub(super) fn open(&mut self) -> Option<Pin<&mut dyn Duplex>> {
        match self {
            Self::Plain(tcp) => Some(Pin::new(tcp)),
            Self::Tls(tls) => Some(Pin::new(&mut **tls)),
            Self::Fresh(_) | Self::Opening(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_handler_has_longer_than_an_idle_connection() {
        let (peer, sent) = (Peer::default(), Instant::now());
        assert_eq!(peer.closes_at(sent), sent + IDLE_TIMEOUT);
        let (first, second) = (peer.handler_starts(), peer.handler_starts());
        assert!(peer.closes_at(sent) >= sent + HANDLER_TIMEOUT);
        drop(first);
        assert!(peer.closes_at(sent) >= sent + HANDLER_TIMEOUT, "one still runs");
        drop(second);
        let ended = Instant::now();
        assert!((sent + IDLE_TIMEOUT..=ended + IDLE_TIMEOUT).contains(&peer.closes_at(sent)));
        let later = ended + HANDLER_TIMEOUT;
        assert_eq!(peer.closes_at(later), later + IDLE_TIMEOUT, "each byte of an answer puts it off");
    }
}
