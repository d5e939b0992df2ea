//! The handle of an endpoint's task: dials, accepts and closes.

use super::{Connection, Driver, Shared, Slot, State, connection::Core, lock, now, socket::Socket, stopped, until};
use bytes::Bytes;
use quinn_proto::{
    ClientConfig, ConnectError, ConnectionError, ConnectionHandle, ConnectionId, EndpointConfig, Incoming,
    ServerConfig, Transmit, VarInt,
};
use std::{
    collections::VecDeque,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

/// A QUIC endpoint. Its socket closes after this handle and the last connection have ended.
pub(crate) struct QuicEndpoint {
    shared: Arc<Shared>,
    address: SocketAddr,
}

impl Drop for QuicEndpoint {
    fn drop(&mut self) {
        lock(&self.shared.state).is_orphan = true;
        self.shared.wakeups.wake(None);
    }
}

impl QuicEndpoint {
    /// Starts the task on the current runtime. A silent connection gets a packet every `keep_alive`.
    pub(crate) fn start(
        socket: std::net::UdpSocket,
        config: EndpointConfig,
        accepting: Option<ServerConfig>,
        keep_alive: Duration,
    ) -> io::Result<Self> {
        let (address, socket) = (socket.local_addr()?, Socket::new(socket)?);
        let state = State {
            proto: quinn_proto::Endpoint::new(
                Arc::new(config),
                accepting.map(Arc::new),
                socket.supports_mtu_discovery(),
                None,
            ),
            socket: Some(socket),
            slots: Vec::new(),
            connections: 0,
            due: VecDeque::new(),
            timers: Default::default(),
            // The runtime's timers count milliseconds.
            keep_alive: keep_alive.max(Duration::from_millis(1)),
            attempts: VecDeque::new(),
            closed: None,
            is_orphan: false,
        };
        let shared =
            Arc::new(Shared { state: Mutex::new(state), wakeups: Arc::default(), changed: Default::default() });
        tokio::spawn(Driver(Arc::clone(&shared)));
        Ok(Self { shared, address })
    }

    pub(crate) fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Connections that are open or half open.
    pub(crate) fn open_connections(&self) -> usize {
        lock(&self.shared.state).connections
    }

    /// Uses `config` for the handshakes that peers begin from now on.
    pub(crate) fn set_accepting(&self, config: ServerConfig) {
        lock(&self.shared.state).proto.set_server_config(Some(Arc::new(config)));
    }

    /// Begins a handshake with the server called `name`.
    pub(crate) fn dial(&self, config: ClientConfig, to: SocketAddr, name: &str) -> Result<Connection, ConnectError> {
        let to = match (self.address, to) {
            (SocketAddr::V4(_), SocketAddr::V6(_)) => return Err(ConnectError::InvalidRemoteAddress(to)),
            (SocketAddr::V6(_), SocketAddr::V4(to)) => (to.ip().to_ipv6_mapped(), to.port()).into(),
            _ => to,
        };
        let state = &mut *lock(&self.shared.state);
        if state.closed.is_some() || state.socket.is_none() {
            return Err(ConnectError::EndpointStopping);
        }
        let made = state.proto.connect(now(), config, to, name)?;
        Ok(state.adopt(made, &self.shared))
    }

    /// Waits for the next peer that dials; `None` once the endpoint is closed. Safe to cancel.
    pub(crate) async fn accept(&self) -> Option<Attempt> {
        let next = || {
            let state = &mut *lock(&self.shared.state);
            let incoming = state.attempts.pop_front();
            (incoming.is_some() || state.closed.is_some() || state.socket.is_none()).then_some(incoming)
        };
        let incoming = until(&self.shared.changed, next).await?;
        Some(Attempt { incoming: Some(incoming), shared: Arc::clone(&self.shared) })
    }

    /// Closes all connections, and refuses new ones.
    pub(crate) fn close(&self, code: VarInt, reason: &[u8]) {
        let (state, reason) = (&mut *lock(&self.shared.state), Bytes::copy_from_slice(reason));
        state.slots.iter().flatten().for_each(|slot| slot.core.close(code, reason.clone()));
        state.closed = Some((code, reason));
        self.shared.changed.notify_waiters();
    }

    /// Waits until all connections have drained.
    pub(crate) async fn wait_idle(&self) {
        until(&self.shared.changed, || (self.open_connections() == 0).then_some(())).await;
    }
}

impl State {
    fn adopt(&mut self, (handle, proto): (ConnectionHandle, quinn_proto::Connection), shared: &Shared) -> Connection {
        let is_dialer = proto.side().is_client();
        let core = Core::new(handle.0, proto, Arc::clone(&shared.wakeups));
        match &self.closed {
            Some((code, reason)) => core.close(*code, reason.clone()),
            None => core.wake(),
        }
        if self.slots.len() <= handle.0 {
            self.slots.resize_with(handle.0 + 1, || None);
        }
        let slot =
            Slot { core: Arc::clone(&core), is_due: false, is_dialer, quiet_since: now(), needs_keep_alive: false };
        (self.slots[handle.0], self.connections) = (Some(slot), self.connections + 1);
        Connection::new(core)
    }

    fn respond(&self, transmit: &Transmit, bytes: &[u8]) {
        self.socket.iter().for_each(|socket| socket.sender().respond(transmit, bytes));
    }
}

/// The first packet of a peer that dials. Dropping it refuses the peer.
pub(crate) struct Attempt {
    /// `None` only while it is consumed.
    incoming: Option<Incoming>,
    shared: Arc<Shared>,
}

impl Attempt {
    fn incoming(&self) -> &Incoming {
        self.incoming.as_ref().expect("only methods that consume the attempt take it")
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.incoming().remote_address()
    }

    /// The connection id that the peer has chosen.
    pub(crate) fn first_id(&self) -> &ConnectionId {
        self.incoming().orig_dst_cid()
    }

    /// Whether the peer has yet to prove its address.
    pub(crate) fn may_retry(&self) -> bool {
        self.incoming().may_retry()
    }

    /// Asks the peer to prove its address, and to dial again. It is refused unless `may_retry` holds.
    pub(crate) fn retry(mut self) {
        let Some(incoming) = self.incoming.take() else { return };
        let (state, mut response) = (&mut *lock(&self.shared.state), Vec::new());
        let retried = state.proto.retry(incoming, &mut response);
        let transmit = retried.unwrap_or_else(|error| state.proto.refuse(error.into_incoming(), &mut response));
        state.respond(&transmit, &response);
    }

    /// Begins the handshake, with `config` or the endpoint's.
    pub(crate) fn accept(mut self, config: Option<ServerConfig>) -> Result<Connection, ConnectionError> {
        let incoming = self.incoming.take().ok_or_else(stopped)?;
        let (state, mut response) = (&mut *lock(&self.shared.state), Vec::new());
        if state.socket.is_none() {
            state.proto.ignore(incoming);
            return Err(stopped());
        }
        match state.proto.accept(incoming, now(), &mut response, config.map(Arc::new)) {
            Ok(made) => Ok(state.adopt(made, &self.shared)),
            Err(error) => {
                error.response.iter().for_each(|transmit| state.respond(transmit, &response));
                Err(error.cause)
            }
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            let (state, mut response) = (&mut *lock(&self.shared.state), Vec::new());
            let transmit = state.proto.refuse(incoming, &mut response);
            state.respond(&transmit, &response);
        }
    }
}
