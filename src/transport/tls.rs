//! TLS 1.3 for links, with certificates on both sides. Chain, cluster and role are verified; host names are not.
//!
//! Each side verifies the peer's chain against its CAs, then reads cluster and role from the URI name. Only nodes can
//! be dialled, and the endpoint chooses which roles may dial it. The preferred key exchange is X25519MLKEM768, and
//! `Required` allows no other. Resumption and 0-RTT are off, so every link is verified against the current certificates
//! and CAs. The crypto provider is passed in; the process default is not used.

pub(crate) mod signatures;

use crate::{
    identity::{Identity, PeerIdentity, Role, system_time},
    refusal::{RefusalReason, TlsRefusal, rfc3339},
};
use rustls::{
    CertificateError, DistinguishedName, RootCertStore,
    client::{
        Resumption,
        danger::{ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, SupportedKxGroup, aws_lc_rs},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use signatures::verify_handshake_signatures;
use std::sync::Arc;

/// The application protocol both sides must name.
pub const ALPN: &[u8] = b"meshwork/1";

type ChainAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Whether a link requires a post-quantum key exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PostQuantum {
    /// X25519MLKEM768 where both can, X25519 otherwise.
    #[default]
    Preferred,
    /// X25519MLKEM768 or no link.
    Required,
}

impl PostQuantum {
    pub(crate) fn groups(self) -> Vec<&'static dyn SupportedKxGroup> {
        match self {
            Self::Preferred => vec![aws_lc_rs::kx_group::X25519MLKEM768, aws_lc_rs::kx_group::X25519],
            Self::Required => vec![aws_lc_rs::kx_group::X25519MLKEM768],
        }
    }
}

/// AES-128-GCM first: the cheapest on every machine with AES instructions.
pub(crate) fn provider(groups: Vec<&'static dyn SupportedKxGroup>) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
            aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384,
            aws_lc_rs::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        kx_groups: groups,
        ..aws_lc_rs::default_provider()
    })
}

/// The dialling side: expects a node of the own cluster.
pub(crate) fn client_config(
    identity: &Identity,
    groups: Vec<&'static dyn SupportedKxGroup>,
) -> Result<rustls::ClientConfig, rustls::Error> {
    let provider = provider(groups);
    let verifier = NodeVerifier::new(identity.roots(), &identity.own().cluster, provider.clone());
    client_config_with(Some(identity.chain_and_key()), provider, Arc::new(verifier), ALPN)
}

/// The dialling side of any link.
pub(crate) fn client_config_with(
    own: Option<ChainAndKey>,
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ServerCertVerifier>,
    alpn: &[u8],
) -> Result<rustls::ClientConfig, rustls::Error> {
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(config)
}

/// The accepting side: expects a certificate of the own cluster with one of `roles`.
pub(crate) fn server_config(
    identity: &Identity,
    groups: Vec<&'static dyn SupportedKxGroup>,
    roles: &[Role],
) -> Result<rustls::ServerConfig, rustls::Error> {
    let provider = provider(groups);
    let verifier = dialler_verifier(identity, &provider, roles)?;
    server_config_with(identity.chain_and_key(), provider, verifier, ALPN)
}

/// Accepts a certificate of the own cluster with one of `roles`.
pub(crate) fn dialler_verifier(
    identity: &Identity,
    provider: &Arc<CryptoProvider>,
    roles: &[Role],
) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
    let chain_verifier = WebPkiClientVerifier::builder_with_provider(identity.roots(), provider.clone())
        .clear_root_hint_subjects()
        .build()
        .map_err(|e| rustls::Error::General(e.to_string()))?;
    let verifier = DiallerVerifier {
        chain: chain_verifier,
        expected: Expected { cluster: identity.own().cluster.clone(), roles: roles.to_vec() },
    };
    Ok(Arc::new(verifier))
}

/// The accepting side of any link.
pub(crate) fn server_config_with(
    (chain, key): ChainAndKey,
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
    alpn: &[u8],
) -> Result<rustls::ServerConfig, rustls::Error> {
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![alpn.to_vec()];
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

/// For HTTP. A caller without a certificate is accepted, and shows a token instead.
#[cfg(feature = "web")]
pub(crate) fn web_config(identity: &Identity) -> Result<rustls::ServerConfig, rustls::Error> {
    tcp_config(identity, provider(PostQuantum::Preferred.groups()), &[&rustls::version::TLS13])
}

/// As `web_config`, and also TLS 1.2 with its forward-secret AEAD suites. Such clients often lack X25519.
#[cfg(feature = "web")]
pub(crate) fn web_config_with_tls12(identity: &Identity) -> Result<rustls::ServerConfig, rustls::Error> {
    let mut groups = PostQuantum::Preferred.groups();
    groups.extend([aws_lc_rs::kx_group::SECP256R1, aws_lc_rs::kx_group::SECP384R1]);
    let provider = Arc::new(CryptoProvider { kx_groups: groups, ..aws_lc_rs::default_provider() });
    let mut config = tcp_config(identity, provider, &[&rustls::version::TLS13, &rustls::version::TLS12])?;
    // TLS 1.2 would resume sessions by their ids.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(config)
}

#[cfg(feature = "web")]
fn tcp_config(
    identity: &Identity,
    provider: Arc<CryptoProvider>,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> Result<rustls::ServerConfig, rustls::Error> {
    // The server names its CAs, so that a browser offers no unrelated certificate.
    let chain_verifier = WebPkiClientVerifier::builder_with_provider(identity.roots(), provider.clone())
        .allow_unauthenticated()
        .build()
        .map_err(|e| rustls::Error::General(e.to_string()))?;
    let roles = vec![Role::Node, Role::Client, Role::Admin];
    let expected = Expected { cluster: identity.own().cluster.clone(), roles };
    let (chain, key) = identity.chain_and_key();
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(Arc::new(DiallerVerifier { chain: chain_verifier, expected }))
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // No resumption: every connection is verified against the current certificates.
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The required content of a peer's name.
#[derive(Debug)]
struct Expected {
    cluster: String,
    roles: Vec<Role>,
}

impl Expected {
    /// Verifies the cluster and role of a certificate with a valid chain.
    fn verify(&self, certificate: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let refuse = |reason, text: String| Err(TlsRefusal::new(reason, text).into_rustls());
        let Some(peer) = PeerIdentity::of(certificate) else {
            let text = "the certificate has no URI name meshwork://CLUSTER/ROLE/NAME".to_owned();
            return refuse(RefusalReason::NoName, text);
        };
        if peer.cluster != self.cluster {
            let text = format!("the certificate is of cluster \"{}\", expected \"{}\"", peer.cluster, self.cluster);
            return refuse(RefusalReason::WrongCluster, text);
        }
        if !self.roles.contains(&peer.role) {
            return refuse(RefusalReason::WrongRole, self.wrong_role(&peer));
        }
        Ok(())
    }

    fn wrong_role(&self, peer: &PeerIdentity) -> String {
        let roles: Vec<_> = self.roles.iter().map(|role| role.as_str()).collect();
        format!("the certificate of \"{}\" has the role {}, expected {}", peer.name, peer.role, roles.join(" or "))
    }

    /// Explains a failed chain check. The name is read unverified, only for the message.
    fn explain(&self, error: rustls::Error, certificate: &CertificateDer<'_>) -> rustls::Error {
        let claimed = PeerIdentity::of(certificate);
        let whose = claimed.as_ref().map_or_else(|| "a certificate without a name".to_owned(), ToString::to_string);
        let rustls::Error::InvalidCertificate(cause) = &error else { return error };
        let (reason, text) = match cause {
            CertificateError::ExpiredContext { not_after, .. } => (
                RefusalReason::Expired,
                format!("the certificate {whose} expired at {}", rfc3339(system_time(*not_after))),
            ),
            CertificateError::Expired => (RefusalReason::Expired, format!("the certificate {whose} has expired")),
            CertificateError::NotValidYetContext { not_before, .. } => (
                RefusalReason::NotYetValid,
                format!(
                    "the certificate {whose} is valid only from {}; compare the clocks",
                    rfc3339(system_time(*not_before))
                ),
            ),
            CertificateError::NotValidYet => {
                (RefusalReason::NotYetValid, format!("the certificate {whose} is not valid yet; compare the clocks"))
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => (
                RefusalReason::UnknownAuthority,
                format!("wrong CA: the certificate, which claims to be {whose}, is signed by an unknown authority"),
            ),
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                let text = claimed.map_or_else(|| cause.to_string(), |peer| self.wrong_role(&peer));
                (RefusalReason::WrongRole, text)
            }
            _ => (RefusalReason::Other, format!("the certificate {whose}: {cause}")),
        };
        TlsRefusal::new(reason, text).into_rustls()
    }
}

/// Verifies the node that was dialled.
#[derive(Debug)]
pub(crate) struct NodeVerifier {
    roots: Arc<RootCertStore>,
    expected: Expected,
    provider: Arc<CryptoProvider>,
}

impl NodeVerifier {
    pub(crate) fn new(roots: Arc<RootCertStore>, cluster: &str, provider: Arc<CryptoProvider>) -> Self {
        Self { roots, expected: Expected { cluster: cluster.to_owned(), roles: vec![Role::Node] }, provider }
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.expected.cluster
    }

    /// Verifies the chain, the cluster and the role.
    pub(crate) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)
            .map_err(|error| self.expected.explain(error, end_entity))?;
        self.expected.verify(end_entity)
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

/// Verifies the dialling side: rustls checks chain and signatures, then `Expected` checks the name.
#[derive(Debug)]
struct DiallerVerifier {
    chain: Arc<dyn ClientCertVerifier>,
    expected: Expected,
}

impl ClientCertVerifier for DiallerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .chain
            .verify_client_cert(end_entity, intermediates, now)
            .map_err(|error| self.expected.explain(error, end_entity))?;
        self.expected.verify(end_entity)?;
        Ok(verified)
    }

    verify_handshake_signatures!();
}
