//! TLS for a node's HTTP and Redis ports. Client certificates are optional; a valid one identifies the caller.
//!
//! CAs and names are verified as on links (`tls`). `tokens` defines the rights of callers.

use crate::{
    error::EndpointError,
    identity::{Identity, PeerIdentity, summary},
    tls,
};
use meshwork_core::mesh_settings::Certificate;
use std::{fmt, io, pin::Pin, sync::Arc};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

/// An encrypted connection.
pub type HttpsStream = TlsStream<TcpStream>;

/// A running handshake. It yields the stream, and the identity of the client certificate if there is one.
pub type HttpsHandshake = Pin<Box<dyn Future<Output = io::Result<(HttpsStream, Option<PeerIdentity>)>> + Send>>;

/// Accepts connections with one certificate. Make a new one when the files change.
#[derive(Clone)]
pub struct HttpsAcceptor(TlsAcceptor);

impl HttpsAcceptor {
    /// Uses the certificate of `identity`.
    ///
    /// # Errors
    /// TLS refuses the certificate.
    pub fn new(identity: &Identity) -> Result<Self, EndpointError> {
        let config = tls::web_config(identity).map_err(|error| EndpointError::Tls(error.to_string()))?;
        Ok(Self(TlsAcceptor::from(Arc::new(config))))
    }

    /// As [`Self::new`], and also accepts TLS 1.2.
    ///
    /// # Errors
    /// TLS refuses the certificate.
    pub fn with_tls12(identity: &Identity) -> Result<Self, EndpointError> {
        let config = tls::web_config_with_tls12(identity).map_err(|error| EndpointError::Tls(error.to_string()))?;
        Ok(Self(TlsAcceptor::from(Arc::new(config))))
    }

    /// Begins the handshake. It has no timeout; drop it if it takes too long.
    pub fn accept(&self, tcp: TcpStream) -> HttpsHandshake {
        let accept = self.0.accept(tcp);
        Box::pin(async move {
            let stream = accept.await?;
            let chain = stream.get_ref().1.peer_certificates();
            let holder = chain.and_then(|chain| PeerIdentity::of(chain.first()?));
            Ok((stream, holder))
        })
    }
}

/// The settings of an HTTP/1.1 client that presents `identity`, and accepts any node of its mesh.
///
/// # Errors
/// TLS refuses the certificate.
pub fn https_client_config(identity: &Identity) -> Result<rustls::ClientConfig, EndpointError> {
    let config = tls::client_config(identity, tls::PostQuantum::Preferred.groups());
    let mut config = config.map_err(|error| EndpointError::Tls(error.to_string()))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// The summary of the client's certificate, if it has shown one.
pub fn client_certificate(stream: &HttpsStream) -> Option<Certificate> {
    Some(summary::of(stream.get_ref().1.peer_certificates()?.first()?)?.1)
}

/// Why a handshake of an [`HttpsAcceptor`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandshakeFailure {
    /// The client offers no version, cipher suite or key exchange that the acceptor allows.
    Incompatible,
    /// The client's certificate was rejected.
    ClientCertificate,
    /// The client ended the handshake, usually because it rejects the server's certificate.
    ClientAborted,
    /// The client sent something that is not TLS, or took too long.
    Other,
}

impl HandshakeFailure {
    /// Classifies the error of an [`HttpsHandshake`].
    pub fn of(error: &io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::PeerIncompatible(_)) => Self::Incompatible,
            Some(rustls::Error::InvalidCertificate(_)) => Self::ClientCertificate,
            Some(rustls::Error::AlertReceived(_) | rustls::Error::DecryptError) => Self::ClientAborted,
            None if error.kind() != io::ErrorKind::TimedOut => Self::ClientAborted,
            Some(_) | None => Self::Other,
        }
    }
}

impl fmt::Debug for HttpsAcceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpsAcceptor")
    }
}
