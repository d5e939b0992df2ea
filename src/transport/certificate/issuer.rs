//! TLS to the issuer, the node that has the authority's key. It signs the certificates of joining nodes, and renews
//! those of members.
//!
//! The issuer presents the authority's own certificate, so no other node can pose as it. A caller pins that certificate
//! by its hash, and sends nothing before the pin has matched. A joining node has no certificate. A member presents one
//! that this authority has signed: a certificate of a replaced authority must never get one of the new authority.

use crate::tls::signatures::verify_handshake_signatures;
use crate::{
    certificate::{Authority, SignedCertificate},
    identity::{Identity, IdentityError, TlsFiles},
    pem,
    tls::{self, PostQuantum},
    tokens::JOIN_PREFIX,
};
use rustls::{
    CertificateError, RootCertStore,
    client::danger::{ServerCertVerified, ServerCertVerifier},
    server::WebPkiClientVerifier,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::{fmt, io, str::FromStr, sync::Arc};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

const ALPN: &[u8] = b"meshwork-issuer/1";
/// The hex digits of a pin, and of a token's secret: 128 bits each.
const DIGITS: usize = 32;

/// A hash of 128 bits in hexadecimal.
pub fn fingerprint(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..DIGITS].to_owned()
}

/// The pin of an authority, and a secret that its issuer knows. `Debug` hides both.
#[derive(Clone)]
pub struct JoinToken {
    pin: String,
    secret: String,
}

impl JoinToken {
    /// Draws a token for the issuer with this authority.
    pub fn draw(authority: &Authority) -> io::Result<Self> {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random).map_err(|_| io::Error::other("the system gave no random bytes"))?;
        Ok(Self { pin: fingerprint(&authority.der().0), secret: fingerprint(&random) })
    }

    /// The part that a joining node sends.
    pub fn secret(&self) -> &str {
        &self.secret
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{JOIN_PREFIX}{}{}", self.pin, self.secret)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken")
    }
}

impl FromStr for JoinToken {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_whole = |hex: &&str| hex.len() == 2 * DIGITS && hex.bytes().all(|digit| digit.is_ascii_hexdigit());
        let Some(hex) = text.trim().strip_prefix(JOIN_PREFIX).filter(is_whole) else {
            return Err(format!("this is not a join token, which has {} hex digits after {JOIN_PREFIX}", 2 * DIGITS));
        };
        Ok(Self { pin: hex[..DIGITS].to_owned(), secret: hex[DIGITS..].to_owned() })
    }
}

/// The authorities that a caller accepts as its issuer, and the caller's own certificate.
#[derive(Debug)]
pub struct IssuerConnector {
    pins: Vec<String>,
    identity: Option<Identity>,
}

impl IssuerConnector {
    /// For a node without a certificate.
    pub fn joining(token: &JoinToken) -> Self {
        Self { pins: vec![token.pin.clone()], identity: None }
    }

    /// For a member, which accepts each authority of its CA file.
    pub fn member(files: &TlsFiles) -> Result<Self, IdentityError> {
        let unreadable = |source| IdentityError::Unreadable { path: files.ca.clone(), source };
        let authorities = pem::certificates(&files.ca, &std::fs::read(&files.ca).map_err(unreadable)?)?;
        let pins = authorities.iter().map(|authority| fingerprint(authority)).collect();
        Ok(Self { pins, identity: Some(Identity::load(files)?) })
    }

    /// Runs the handshake. It has no timeout.
    pub async fn connect(&self, tcp: TcpStream) -> io::Result<client::TlsStream<TcpStream>> {
        let name = ServerName::from(tcp.peer_addr()?.ip());
        TlsConnector::from(Arc::new(self.config().map_err(io::Error::other)?)).connect(name, tcp).await
    }

    fn config(&self) -> Result<rustls::ClientConfig, rustls::Error> {
        let provider = tls::provider(PostQuantum::Required.groups());
        let verifier = PinVerifier { pins: self.pins.clone() };
        tls::client_config_with(self.identity.as_ref().map(Identity::chain_and_key), provider, Arc::new(verifier), ALPN)
    }
}

/// Whether a connection failed because the caller and the issuer have different authorities.
pub fn is_of_another_authority(error: &io::Error) -> bool {
    use rustls::AlertDescription::{DecryptError, UnknownCA};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(DecryptError | UnknownCA))
    )
}

/// Runs the issuer's handshake, and returns the caller's verified certificate if it has one. It has no timeout.
pub async fn accept(
    authority: &Authority,
    tcp: TcpStream,
) -> io::Result<(server::TlsStream<TcpStream>, Option<SignedCertificate>)> {
    let stream = TlsAcceptor::from(Arc::new(server_config(authority).map_err(io::Error::other)?)).accept(tcp).await?;
    let presented = stream.get_ref().1.peer_certificates().and_then(|chain| SignedCertificate::parse(chain.first()?));
    Ok((stream, presented))
}

fn server_config(authority: &Authority) -> Result<rustls::ServerConfig, rustls::Error> {
    let (provider, (certificate, key)) = (tls::provider(PostQuantum::Required.groups()), authority.der());
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    tls::server_config_with((vec![certificate], key), provider, verifier, ALPN)
}

#[derive(Debug)]
struct PinVerifier {
    pins: Vec<String>,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let is_pinned = self.pins.contains(&fingerprint(end_entity));
        is_pinned.then(ServerCertVerified::assertion).ok_or_else(|| CertificateError::UnknownIssuer.into())
    }

    verify_handshake_signatures!();
}
