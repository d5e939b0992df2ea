//! QUIC links between meshwork nodes, and from clients to nodes: mutual TLS with roles, framed streams, and datagrams.
//! There is no plaintext mode.
//!
//! To use a link:
//! - `Identity::load` reads the certificate files.
//! - `Endpoint::server` or `Endpoint::client` opens a UDP socket.
//! - `Endpoint::dial` or `Incoming::establish` returns an `Established` link with its two readers.
//! - `Link::frame` queues frames, and `Link::flush` sends them once per batch. `FrameReader::batch` receives frames.
//!
//! The modules:
//! - Identity: `identity` (names, loading), `pem` and `text` (file formats), `certificate` (issuing), `reload`
//!   (watching files).
//! - Verification: `tls` (verifiers, key exchange), `refusal` (why a handshake failed), `region` (nodes of other
//!   meshes), `issuer` (joins and renewals).
//! - Links: `endpoint` (handshakes), `driver` (the task that runs QUIC), `options`, `link` (connections), `frames`
//!   (reading), `outbox` (writing), `activity` (idle time), `reset` (after a restart), `trace` (trace context).
//! - For the HTTP and Redis ports: `tcp` (listeners), `https`, `http3`, `tokens` (rights and tokens).
//! - For files: `at_rest` (the key file, and encryption at rest), `backup` (the format of backups).
//!
//! Payloads are opaque here; `meshwork_core` defines the messages. This crate never retries or reconnects.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod activity;
pub mod at_rest;
#[cfg(feature = "backup")]
#[doc(hidden)]
pub mod backup;
#[cfg(feature = "authority")]
mod certificate;
mod driver;
mod endpoint;
mod error;
mod frames;
#[cfg(feature = "http3")]
mod http3;
#[cfg(feature = "web")]
mod https;
mod identity;
mod link;
mod options;
mod outbox;
mod pem;
#[doc(hidden)]
pub mod quantity;
mod refusal;
#[doc(hidden)]
pub mod region;
mod reload;
mod reset;
mod tcp;
#[cfg(test)]
mod tests;
mod text;
mod tls;
mod tokens;
mod trace;

#[cfg(all(feature = "authority", feature = "web"))]
#[doc(hidden)]
pub use certificate::issuer;
#[cfg(feature = "authority")]
pub use certificate::{AUTHORITY_DAYS, Authority, CertificateIssueError, PemPair};
#[cfg(feature = "authority")]
#[doc(hidden)]
pub use certificate::{NewKey, SignedCertificate};
pub use endpoint::{Endpoint, Incoming, OPENING_CODE, SocketReport};
pub use error::{EndpointError, LinkError};
pub use frames::{FrameError, FrameLimits, FrameReader, Frames};
#[cfg(feature = "http3")]
#[doc(hidden)]
pub use http3::web_certificate;
#[cfg(feature = "http3")]
pub use http3::{Http3Endpoint, web_holder};
#[cfg(feature = "web")]
#[doc(hidden)]
pub use https::client_certificate;
#[cfg(feature = "web")]
pub use https::{HandshakeFailure, HttpsAcceptor, HttpsHandshake, HttpsStream, https_client_config};
#[doc(hidden)]
pub use identity::summary::read_certificate;
pub use identity::{BadName, Identity, IdentityError, NAME_BYTES_MAX, PeerIdentity, RENEW_WITHIN, Role, TlsFiles};
pub use link::{DATAGRAM_BYTES_MAX, DatagramError, Established, Link, LinkStats};
pub use options::TransportOptions;
pub use refusal::{RefusalReason, TlsRefusal, rfc3339};
pub use reload::{IdentityWatch, WATCH_EVERY};
pub use tcp::{keep_alive, listen_tcp};
pub use text::{TextError, decode_text};
pub use tls::{ALPN, PostQuantum};
pub use tokens::{Caller, NewToken, Right, Rights, TokenFile, TokenFileError, TokenHash, Tokens, redact_tokens};
pub use trace::TraceContext;
