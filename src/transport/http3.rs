//! The QUIC endpoint for HTTP/3, with the same certificates and CAs as `https`.
//!
//! It only accepts connections; the node speaks HTTP/3 on them. Every buffer that a caller can fill is bounded.

use crate::{
    error::EndpointError,
    identity::{Identity, PeerIdentity, summary},
    tls,
};
use meshwork_core::mesh_settings::Certificate;
use quinn::{TransportConfig, VarInt, crypto::rustls::QuicServerConfig};
use rustls_pki_types::CertificateDer;
use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

/// Requests of one connection at once.
const REQUESTS_MAX: u32 = 16;
/// Unidirectional streams. HTTP/3 needs three: one for settings and two for header compression. The rest allows for
/// unknown stream types, which a receiver must ignore.
const CONTROLS_MAX: u32 = 8;
/// The flow-control window of one request's body.
const REQUEST_WINDOW: u32 = 256 << 10;
/// The first window of all requests of a connection together, and of its responses. The node may raise it.
const WINDOW: u32 = 64 << 10;

/// Accepts QUIC connections for HTTP/3.
#[derive(Clone)]
pub struct Http3Endpoint(quinn::Endpoint);

impl Http3Endpoint {
    /// Opens the UDP port of `address`. A connection without a packet for `silence` ends. Must be called within a tokio
    /// runtime.
    ///
    /// # Errors
    /// The port is in use, or TLS refuses the certificate.
    pub fn open(address: SocketAddr, identity: &Identity, silence: Duration) -> Result<Self, EndpointError> {
        let config = config(identity, silence)?;
        let endpoint = quinn::Endpoint::server(config, address);
        Ok(Self(endpoint.map_err(|source| EndpointError::Socket { address, source })?))
    }

    /// New connections get the certificate of `identity`.
    ///
    /// # Errors
    /// TLS refuses it; the old one stays.
    pub fn renew(&self, identity: &Identity, silence: Duration) -> Result<(), EndpointError> {
        self.0.set_server_config(Some(config(identity, silence)?));
        Ok(())
    }

    /// The next caller, before the handshake; `None`: the endpoint was closed.
    pub async fn accept(&self) -> Option<quinn::Incoming> {
        self.0.accept().await
    }
}

impl fmt::Debug for Http3Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Http3Endpoint")
    }
}

/// The holder of the certificate that the caller showed, if it showed one.
#[must_use]
pub fn web_holder(connection: &quinn::Connection) -> Option<PeerIdentity> {
    Some(web_certificate(connection)?.0)
}

/// As [`web_holder`], with the summary of the certificate.
#[must_use]
pub fn web_certificate(connection: &quinn::Connection) -> Option<(PeerIdentity, Certificate)> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    summary::of(chain.first()?)
}

fn config(identity: &Identity, silence: Duration) -> Result<quinn::ServerConfig, EndpointError> {
    let unusable = |error: &dyn fmt::Display| EndpointError::Tls(error.to_string());
    let mut tls = tls::web_config(identity).map_err(|error| unusable(&error))?;
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let crypto = QuicServerConfig::try_from(tls).map_err(|error| unusable(&error))?;
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(REQUESTS_MAX.into())
        .max_concurrent_uni_streams(CONTROLS_MAX.into())
        .max_idle_timeout(Some(silence.try_into().map_err(|error| unusable(&error))?))
        .stream_receive_window(REQUEST_WINDOW.into())
        .receive_window(VarInt::from_u32(WINDOW))
        .send_window(WINDOW.into())
        .datagram_receive_buffer_size(None);
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(transport));
    // A browser whose address has changed reconnects.
    config.migration(false);
    Ok(config)
}
