//! The UDP socket of an endpoint. quinn-udp makes the system calls, with segmentation offload and ECN.

use super::now;
use bytes::BytesMut;
use quinn::udp::{self, RecvMeta, UdpSocketState};
use quinn_proto::Transmit;
use std::{
    io::{self, ErrorKind, IoSliceMut},
    task::{Context, Poll},
    time::Instant,
};
use tokio::{io::Interest, net::UdpSocket};

/// The most messages that one system call receives. On other systems quinn-udp may take one although more wait.
const BATCH: usize = if cfg!(target_os = "linux") { 16 } else { 1 };
/// The kernel joins the datagrams of one peer into messages of up to this size.
const MESSAGE_BYTES: usize = 64 << 10;
/// The most datagrams that one system call sends. `TransportOptions::mtu_max` keeps them below 64 KiB.
const SEGMENTS_MAX: usize = 10;

pub(super) struct Socket {
    sender: Sender,
    received: Box<[u8]>,
    /// The packets of one connection.
    packets: Vec<u8>,
    /// The kernel's buffer was full, so `packets` wait.
    blocked: Option<Transmit>,
}

/// The part of a socket that sends.
pub(super) struct Sender {
    io: UdpSocket,
    state: UdpSocketState,
}

impl Sender {
    /// Returns `false` if the kernel's buffer is full. quinn-udp logs other errors, and QUIC takes them for a loss.
    fn send(&self, transmit: &Transmit, bytes: &[u8]) -> bool {
        let Transmit { destination, ecn, size, segment_size, src_ip } = *transmit;
        let ecn = ecn.and_then(|ecn| udp::EcnCodepoint::from_bits(ecn as u8));
        let datagrams = udp::Transmit { destination, ecn, contents: &bytes[..size], segment_size, src_ip };
        self.io.try_io(Interest::WRITABLE, || self.state.send((&self.io).into(), &datagrams)).is_ok()
    }

    /// Answers a peer without a connection. That peer repeats its packet if the answer is lost.
    pub(super) fn respond(&self, transmit: &Transmit, bytes: &[u8]) {
        self.send(transmit, bytes);
    }
}

impl Socket {
    /// Must be called within a tokio runtime.
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let sender = Sender { io: UdpSocket::from_std(socket)?, state };
        Ok(Self { sender, received: vec![0; BATCH * MESSAGE_BYTES].into(), packets: Vec::new(), blocked: None })
    }

    pub(super) fn sender(&self) -> &Sender {
        &self.sender
    }

    /// Whether the system forbids fragments, which path MTU discovery needs.
    pub(super) fn supports_mtu_discovery(&self) -> bool {
        !self.sender.state.may_fragment()
    }

    /// Passes the datagrams of one system call to `handle`. Returns whether to call again; otherwise the next datagram
    /// wakes the task.
    pub(super) fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
        mut handle: impl FnMut(&Sender, &RecvMeta, BytesMut, Instant),
    ) -> io::Result<bool> {
        let Sender { io, state } = &self.sender;
        if io.poll_recv_ready(context)?.is_pending() {
            return Ok(false);
        }
        let mut chunks = self.received.chunks_mut(MESSAGE_BYTES);
        let mut buffers: [IoSliceMut<'_>; BATCH] =
            std::array::from_fn(|_| IoSliceMut::new(chunks.next().unwrap_or_default()));
        let (mut origins, mut count) = ([RecvMeta::default(); BATCH], 0);
        let outcome = io.try_io(Interest::READABLE, || {
            count = state.recv(io.into(), &mut buffers, &mut origins)?;
            // A short batch has emptied the socket. `WouldBlock` clears tokio's readiness without another call.
            if count < BATCH { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        let now = now();
        for (origin, buffer) in origins.iter().zip(&buffers).take(count) {
            let mut message = BytesMut::from(&buffer[..origin.len]);
            while message.len() > origin.stride && origin.stride > 0 {
                handle(&self.sender, origin, message.split_to(origin.stride), now);
            }
            handle(&self.sender, origin, message, now);
        }
        // The socket stays usable: the kernel lacked memory, or reports the ICMP error of an earlier send.
        if let Some(error) = outcome.err().filter(|error| error.kind() != ErrorKind::WouldBlock) {
            tracing::debug!(%error, "a UDP socket could not receive");
        }
        Ok(true)
    }

    /// Sends the next packets of `connection`. Returns whether it may have more.
    pub(super) fn send_next(&mut self, connection: &mut quinn_proto::Connection, now: Instant) -> bool {
        if self.blocked.is_some() {
            return true;
        }
        self.packets.clear();
        let segments = self.sender.state.max_gso_segments().min(SEGMENTS_MAX);
        let Some(transmit) = connection.poll_transmit(now, segments, &mut self.packets) else { return false };
        if !self.sender.send(&transmit, &self.packets) {
            self.blocked = Some(transmit);
        }
        true
    }

    /// Sends the packets that wait for the kernel's buffer. Returns whether none is left; otherwise free space wakes
    /// the task.
    pub(super) fn poll_unblocked(&mut self, context: &mut Context<'_>) -> bool {
        while let Some(transmit) = &self.blocked {
            match self.sender.io.poll_send_ready(context) {
                Poll::Pending => return false,
                Poll::Ready(Ok(())) if !self.sender.send(transmit, &self.packets) => {}
                Poll::Ready(_) => self.blocked = None,
            }
        }
        true
    }
}
