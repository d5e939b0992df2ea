//! A QUIC endpoint: one UDP socket that dials and accepts links, and reloads its certificate.
//!
//! A node opens one endpoint per shard, on that shard's runtime. A client opens one per runtime. Handshakes are bounded
//! in number and time. Above half of the bound a peer must first prove its address (QUIC retry), and at the bound it is
//! rejected. A reload affects only *new* handshakes.

use crate::{
    driver::{Attempt, QuicEndpoint},
    error::{EndpointError, LinkError},
    identity::{Identity, Role},
    link::{Established, Link, canonical},
    options::TransportOptions,
    region::invitation::{self, Acceptance, Answer, Invitation, VerifiedInvitation},
    region::{self, REGION_MARK, RegionTrust, inquiry},
    reset, tls,
};
use meshwork_core::time::Wall;
use quinn::{
    VarInt,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Streams a dialler may open: `small` and `bulk`.
const STREAMS: u8 = 2;

/// Connection slots beyond `connections_max`, reserved for nodes, administrators and running handshakes.
const RESERVED: usize = 512;

/// The flow-control window of a link that carries one acceptance of an invitation.
const INVITATION_WINDOW: u32 = 128 << 10;

/// The buffer sizes that the kernel granted a socket, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SocketReport {
    /// The requested size of each buffer.
    pub asked: usize,
    /// Usable bytes for receiving. Linux reports twice as many, and uses half of them for itself.
    pub receive: usize,
    /// Usable for sending.
    pub send: usize,
}

impl SocketReport {
    /// A warning for the log if the kernel granted less than was requested.
    pub fn warning(&self) -> Option<String> {
        let mut short = vec![];
        if self.receive < self.asked {
            short.push(format!("{} bytes to receive (raise net.core.rmem_max)", self.receive));
        }
        if self.send < self.asked {
            short.push(format!("{} bytes to send (raise net.core.wmem_max)", self.send));
        }
        let asked = self.asked;
        (!short.is_empty()).then(|| {
            format!(
                "UDP socket buffers are short: asked for {asked} bytes, got {}; bursts may be lost",
                short.join(", ")
            )
        })
    }
}

/// One UDP socket with its connections. Cheap to clone; must be used on the runtime it was made on.
#[derive(Clone)]
pub struct Endpoint(Arc<Inner>);

struct Inner {
    quic: QuicEndpoint,
    dialling: Mutex<quinn::ClientConfig>,
    /// For links between regions. Their settings are made for each handshake.
    identity: Mutex<Identity>,
    serves: bool,
    options: TransportOptions,
    handshakes: Arc<Semaphore>,
    /// One permit for each client that may be connected.
    clients: Arc<Semaphore>,
    sockets: SocketReport,
}

impl Endpoint {
    /// Opens `address` to accept and to dial. Must be called within a tokio runtime.
    pub fn server(address: SocketAddr, identity: &Identity, options: TransportOptions) -> Result<Self, EndpointError> {
        Self::server_of(&identity.own().name, address, identity, options)
    }

    /// As `server`, for the node called `name`; its certificate may cover several nodes. After a crash, a new process
    /// with the same name and port resets the old links as soon as their peers send a packet.
    pub fn server_of(
        name: &str,
        address: SocketAddr,
        identity: &Identity,
        options: TransportOptions,
    ) -> Result<Self, EndpointError> {
        Self::open(address, identity, options, Some(name))
    }

    /// Opens `address` (port 0: any free one) to dial only. Must be called within a tokio runtime.
    pub fn client(address: SocketAddr, identity: &Identity, options: TransportOptions) -> Result<Self, EndpointError> {
        Self::open(address, identity, options, None)
    }

    fn open(
        address: SocketAddr,
        identity: &Identity,
        options: TransportOptions,
        served: Option<&str>,
    ) -> Result<Self, EndpointError> {
        let serves = served.is_some();
        let dialling = dialling_config(identity, &options)?;
        let accepting = serves.then(|| accepting_config(identity, &options)).transpose()?;
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => EndpointError::PortInUse(address),
            io::ErrorKind::AddrNotAvailable => EndpointError::AddressMissing(address),
            io::ErrorKind::PermissionDenied => EndpointError::Forbidden(address),
            _ => EndpointError::Socket { address, source },
        };
        let (socket, sockets) = bind(address, options.socket_buffer).map_err(failed)?;
        let mut config = quinn::EndpointConfig::default();
        config
            .max_udp_payload_size(options.mtu_max)
            .map_err(|_| EndpointError::Tls(format!("mtu_max {} is below 1,200", options.mtu_max)))?;
        if let Some(name) = served {
            let port = socket.local_addr().map_err(failed)?.port();
            reset::survive_restarts(&mut config, identity, name, port);
        }
        let quic = QuicEndpoint::start(socket, config, accepting, options.keep_alive).map_err(failed)?;
        let handshakes = Arc::new(Semaphore::new(options.handshakes_max));
        let clients = Arc::new(Semaphore::new(options.connections_max));
        let (dialling, identity) = (Mutex::new(dialling), Mutex::new(identity.clone()));
        Ok(Self(Arc::new(Inner { quic, dialling, identity, serves, options, handshakes, clients, sockets })))
    }

    /// Uses `identity` for every handshake from now on. Links that exist are not touched.
    pub fn reload(&self, identity: &Identity) -> Result<(), EndpointError> {
        // Both configurations are built first, so that a failure changes nothing.
        let dialling = dialling_config(identity, &self.0.options)?;
        if self.0.serves {
            self.0.quic.set_accepting(accepting_config(identity, &self.0.options)?);
        }
        *self.0.dialling.lock().unwrap_or_else(PoisonError::into_inner) = dialling;
        *self.0.identity.lock().unwrap_or_else(PoisonError::into_inner) = identity.clone();
        Ok(())
    }

    /// The identity of new handshakes.
    #[doc(hidden)]
    pub fn identity(&self) -> Identity {
        self.0.identity.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Dials `address`, sends `hello` (any non-empty bytes), and waits for the answer, all within `within`. If the node
    /// rejects this side's certificate, the error is `LinkError::RefusedByPeer`.
    pub async fn dial(&self, address: SocketAddr, hello: &[u8], within: Duration) -> Result<Established, LinkError> {
        let config = self.0.dialling.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.dial_with(config, address, hello, within).await
    }

    /// An endpoint that only dials, from a free port of the same address. Its socket closes with its last link.
    #[doc(hidden)]
    pub fn with_other_port(&self) -> Result<Self, EndpointError> {
        let mut address = self.local_address();
        address.set_port(0);
        Self::client(address, &self.identity(), self.0.options.clone())
    }

    /// As `dial`, to a node of another region. Each side may have `window` bytes in flight.
    #[doc(hidden)]
    pub async fn dial_region(
        &self,
        address: SocketAddr,
        region: &RegionTrust,
        window: u32,
        hello: &[u8],
        within: Duration,
    ) -> Result<Established, LinkError> {
        let tls = region::client_config(&self.identity(), &self.0.options, region).map_err(no_tls)?;
        let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(no_tls)?));
        config.transport_config(region::transport(&self.0.options, 0, window));
        config.initial_dst_cid_provider(Arc::new(|| region::marked_id(REGION_MARK)));
        self.dial_with(config, address, hello, within).await
    }

    /// Puts a question to a node of a linked region. The answer is empty if the node has none.
    #[doc(hidden)]
    pub async fn inquire(
        &self,
        address: SocketAddr,
        region: &RegionTrust,
        question: &[u8],
        within: Duration,
    ) -> Result<Vec<u8>, LinkError> {
        let hello = inquiry::hello(question);
        inquiry::read(self.dial_region(address, region, INVITATION_WINDOW, &hello, within).await?, within).await
    }

    /// As `inquire`, for the question in `request` to a node of the inviting mesh.
    #[doc(hidden)]
    pub async fn inquire_invited(
        &self,
        address: SocketAddr,
        invitation: &Invitation,
        request: &Acceptance,
        within: Duration,
    ) -> Result<Vec<u8>, LinkError> {
        inquiry::read(self.dial_invited(address, invitation, request, within).await?, within).await
    }

    /// Presents an invitation to a node of the inviting mesh, and returns its answer to `request`.
    #[doc(hidden)]
    pub async fn present(
        &self,
        address: SocketAddr,
        invitation: &Invitation,
        request: &Acceptance,
        within: Duration,
    ) -> Result<Answer, LinkError> {
        let established = self.dial_invited(address, invitation, request, within).await?;
        established.link.close(0, "the answer has arrived");
        rmp_serde::from_slice(&established.hello).map_err(|_| LinkError::Opening("this version cannot read its answer"))
    }

    async fn dial_invited(
        &self,
        address: SocketAddr,
        invitation: &Invitation,
        request: &Acceptance,
        within: Duration,
    ) -> Result<Established, LinkError> {
        let tls = invitation::client_config(&self.identity(), &self.0.options, invitation).map_err(no_tls)?;
        let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(no_tls)?));
        config.transport_config(region::transport(&self.0.options, 0, INVITATION_WINDOW));
        config.initial_dst_cid_provider(Arc::new(|| region::marked_id(invitation::MARK)));
        let request = rmp_serde::to_vec_named(request).expect("an acceptance has no type that MessagePack lacks");
        self.dial_with(config, address, &request, within).await
    }

    async fn dial_with(
        &self,
        config: quinn::ClientConfig,
        address: SocketAddr,
        hello: &[u8],
        within: Duration,
    ) -> Result<Established, LinkError> {
        // The name is not checked and not sent: certificates are checked by cluster and role.
        let connection = self
            .0
            .quic
            .dial(config, address, "meshwork")
            .map_err(|error| LinkError::Dial { address, reason: error.to_string() })?;
        let opening = async {
            connection.connected().await.map_err(|lost| LinkError::of(lost, self.0.options.idle_timeout))?;
            Link::open(connection, hello, &self.0.options).await
        };
        tokio::time::timeout(within, opening).await.unwrap_or(Err(LinkError::TimedOut(within)))
    }

    /// Waits for the next incoming connection; `None` once the endpoint is closed. Run `Incoming::establish` in its own
    /// task, so that accepting can continue. Safe to cancel.
    pub async fn accept(&self) -> Option<Incoming> {
        loop {
            let attempt = self.0.quic.accept().await?;
            let options = &self.0.options;
            let free = self.0.handshakes.available_permits();
            let full = self.0.quic.open_connections() >= options.connections_max.saturating_add(RESERVED);
            let permit = self.0.handshakes.clone().try_acquire_owned().ok().filter(|_| !full);
            let Some(permit) = permit else {
                tracing::debug!(from = %attempt.remote_address(), "connection refused: too many are open or half open");
                continue;
            };
            if free <= options.handshakes_max / 2 && attempt.may_retry() {
                attempt.retry();
                continue;
            }
            return Some(Incoming { attempt, permit, endpoint: self.clone() });
        }
    }

    /// Gives a client a connection slot. Nodes and administrators need none.
    fn admit(&self, opened: Established) -> Result<Established, LinkError> {
        if opened.link.peer().role == Role::Client {
            let Ok(slot) = self.0.clients.clone().try_acquire_owned() else {
                let most = self.0.options.connections_max;
                let reason = format!("this node serves {most} clients already: use another node, or share connections");
                opened.link.close(FULL_CODE, &reason);
                return Err(LinkError::Busy);
            };
            opened.link.occupy(slot);
        }
        Ok(opened)
    }

    /// The address that was opened, with its real port.
    pub fn local_address(&self) -> SocketAddr {
        self.0.quic.local_address()
    }

    /// The granted buffer sizes.
    pub fn sockets(&self) -> SocketReport {
        self.0.sockets
    }

    /// Connections that are open or half open.
    pub fn open_connections(&self) -> usize {
        self.0.quic.open_connections()
    }

    /// Closes all links at once and accepts no more.
    pub fn close(&self, code: u32, reason: &str) {
        self.0.quic.close(VarInt::from_u32(code), reason.as_bytes());
    }

    /// Waits until the peers have been notified, up to three round trips each. Call it after `close`, before the
    /// process exits.
    pub async fn wait_idle(&self) {
        self.0.quic.wait_idle().await;
    }
}

/// An incoming connection before its handshake. Dropping it rejects the connection.
pub struct Incoming {
    attempt: Attempt,
    permit: OwnedSemaphorePermit,
    endpoint: Endpoint,
}

impl Incoming {
    /// The source address of the packets, which is not validated yet.
    pub fn remote_address(&self) -> SocketAddr {
        canonical(self.attempt.remote_address())
    }

    /// Completes the handshake and waits for the first frame, within `handshake_timeout`. Reply with `Link::answer`.
    /// Log an error together with the remote address. `Busy` means that all connection slots for clients are taken.
    pub async fn establish(self) -> Result<Established, LinkError> {
        self.establish_with(None).await
    }

    /// Whether the dialer claims to be a node of another region. `establish` refuses such a dialer.
    #[doc(hidden)]
    pub fn is_region(&self) -> bool {
        self.attempt.first_id().ends_with(REGION_MARK)
    }

    /// As `establish`, for a node of one of `regions`. Also returns the index of its region.
    #[doc(hidden)]
    pub async fn establish_region(
        self,
        regions: &[RegionTrust],
        window: u32,
    ) -> Result<(usize, Established), LinkError> {
        let options = &self.endpoint.0.options;
        let (tls, verifier) = region::server_config(&self.endpoint.identity(), options, regions).map_err(no_tls)?;
        let mut config = server_config(tls, options).map_err(no_tls)?;
        config.transport_config(region::transport(options, STREAMS, window));
        // A NAT between the regions may give the dialer another port at any time.
        config.migration(true);
        let established = self.establish_with(Some(config)).await?;
        Ok((verifier.matched().ok_or(LinkError::Opening("it showed no certificate"))?, established))
    }

    /// Whether the dialer claims to have an invitation. `establish` refuses such a dialer.
    #[doc(hidden)]
    pub fn is_invited(&self) -> bool {
        self.attempt.first_id().ends_with(invitation::MARK)
    }

    /// As `establish`, for a dialer with an invitation that is valid at `mesh_time`. `Link::peer` is not verified.
    #[doc(hidden)]
    pub async fn establish_invited(self, mesh_time: Wall) -> Result<(VerifiedInvitation, Established), LinkError> {
        let options = &self.endpoint.0.options;
        let (tls, verifier) =
            invitation::server_config(&self.endpoint.identity(), options, mesh_time).map_err(no_tls)?;
        let mut config = server_config(tls, options).map_err(no_tls)?;
        config.transport_config(region::transport(options, STREAMS, INVITATION_WINDOW));
        let established = self.establish_with(Some(config)).await?;
        Ok((verifier.verified().ok_or(LinkError::Opening("it showed no invitation"))?, established))
    }

    async fn establish_with(self, config: Option<quinn::ServerConfig>) -> Result<Established, LinkError> {
        let Self { attempt, permit, endpoint } = self;
        let options = &endpoint.0.options;
        let opening = async {
            let lost = |lost| LinkError::of(lost, options.idle_timeout);
            let connection = attempt.accept(config).map_err(lost)?;
            connection.connected().await.map_err(lost)?;
            match Link::take(connection.clone(), options).await {
                Ok(opened) => endpoint.admit(opened),
                Err(error) => {
                    connection.close(OPENING_CODE, error.to_string().as_bytes());
                    Err(error)
                }
            }
        };
        let opened = tokio::time::timeout(options.handshake_timeout, opening).await;
        drop(permit);
        opened.unwrap_or(Err(LinkError::TimedOut(options.handshake_timeout)))
    }
}

/// Close code of a peer that did not open its link properly.
pub const OPENING_CODE: u32 = 1;
/// Close code for a client that finds no free connection slot.
const FULL_CODE: u32 = 4;

fn dialling_config(identity: &Identity, options: &TransportOptions) -> Result<quinn::ClientConfig, EndpointError> {
    let tls = tls::client_config(identity, options.post_quantum.groups()).map_err(unusable)?;
    let crypto = QuicClientConfig::try_from(tls).map_err(unusable)?;
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(options.quinn(0));
    Ok(config)
}

fn accepting_config(identity: &Identity, options: &TransportOptions) -> Result<quinn::ServerConfig, EndpointError> {
    let tls = tls::server_config(identity, options.post_quantum.groups(), &options.roles).map_err(unusable)?;
    server_config(tls, options)
}

fn server_config(tls: rustls::ServerConfig, options: &TransportOptions) -> Result<quinn::ServerConfig, EndpointError> {
    let crypto = QuicServerConfig::try_from(tls).map_err(unusable)?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(options.quinn(STREAMS));
    // Connection migration only adds attack surface here: nodes have fixed addresses, and clients reconnect.
    config.migration(false);
    config.max_incoming(options.handshakes_max.max(1) * 4);
    config.incoming_buffer_size(64 << 10);
    config.incoming_buffer_size_total(8 << 20);
    Ok(config)
}

fn unusable(error: impl std::fmt::Display) -> EndpointError {
    EndpointError::Tls(error.to_string())
}

fn no_tls(error: impl std::fmt::Display) -> LinkError {
    LinkError::Transport(error.to_string())
}

fn bind(mut address: SocketAddr, buffer: usize) -> io::Result<(std::net::UdpSocket, SocketReport)> {
    let open = |address| Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP));
    let socket = match open(address) {
        // On a host without IPv6, `[::]` falls back to `0.0.0.0`.
        Err(error) if address.is_ipv6() && address.ip().is_unspecified() => {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
            open(address).map_err(|_| error)?
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        // One socket for both families on [::]; some systems refuse, then it is IPv6 only.
        let _ = socket.set_only_v6(false);
    }
    // The kernel caps silently, so the size is read back.
    let _ = socket.set_recv_buffer_size(buffer);
    let _ = socket.set_send_buffer_size(buffer);
    let bookkeeping = if cfg!(target_os = "linux") { 2 } else { 1 };
    let report = SocketReport {
        asked: buffer,
        receive: socket.recv_buffer_size()? / bookkeeping,
        send: socket.send_buffer_size()? / bookkeeping,
    };
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok((socket.into(), report))
}
