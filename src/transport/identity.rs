//! Loads the TLS identity of a node or client: trusted CAs, certificate chain, key, and the name in the certificate.
//!
//! A certificate names its holder in one URI subject alternative name, `meshwork://CLUSTER/ROLE/NAME`. Loading verifies
//! the PEM format, the key, the chain, the validity period and the name. So a wrong file fails at the start, and not at
//! the first handshake. `certificate.rs` issues certificates, `tls.rs` verifies peers, and `reload.rs` watches the
//! files.

pub(crate) mod summary;

use crate::{pem, refusal::rfc3339};
use meshwork_core::{id::ClusterId, mesh_settings::Certificate};
use rustls::{RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use std::{
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use webpki::{EndEntityCert, KeyUsage};

/// Longest cluster, node or client name in a certificate, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// A certificate that ends within this time is to be renewed: nodes log it, and `check` warns.
pub const RENEW_WITHIN: Duration = Duration::from_secs(14 * 86_400);

/// New certificates are backdated, so that machines with slow clocks accept them at once.
pub(crate) const BACKDATED: Duration = Duration::from_secs(3600);

/// The rights of a certificate's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A member of the mesh: may be dialled, may dial, sends peer messages.
    Node,
    /// A user of the data.
    Client,
    /// An operator: a client that may also change the cluster.
    Admin,
}

impl Role {
    /// The word for this role in a certificate's URI.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Client => "client",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The name inside a certificate. `Display` is the URI, `FromStr` its inverse.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct PeerIdentity {
    /// Name of the cluster.
    pub cluster: String,
    /// The rights of the holder.
    pub role: Role,
    /// Name of the holder; for nodes `*` stands for any name.
    pub name: String,
}

/// Why a text is not the URI of an identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{0}\" is not meshwork://CLUSTER/ROLE/NAME with role node, client or admin and names of 1 to 64 letters, digits, '.', '-', '_' (a node's name may be '*')"
)]
pub struct BadName(pub String);

impl PeerIdentity {
    /// Builds an identity. Returns `BadName` if the parts do not form a valid URI.
    pub fn new(cluster: &str, role: Role, name: &str) -> Result<Self, BadName> {
        format!("meshwork://{cluster}/{role}/{name}").parse()
    }

    /// Whether a node that calls itself `name` may use this certificate.
    pub fn covers(&self, name: &str) -> bool {
        self.name == name || (self.role == Role::Node && self.name == "*")
    }

    /// The identity named by a certificate: `None` unless it has exactly one meshwork URI and that one is well formed.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        let mut names = parsed.valid_uri_names().filter(|name| name.starts_with("meshwork://"));
        let first = names.next()?.parse().ok()?;
        names.next().is_none().then_some(first)
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "meshwork://{}/{}/{}", self.cluster, self.role, self.name)
    }
}

impl FromStr for PeerIdentity {
    type Err = BadName;

    fn from_str(text: &str) -> Result<Self, BadName> {
        // The error truncates the text and replaces control characters, because it goes into log lines.
        let bad = || BadName(text.chars().take(200).map(|c| if c.is_control() { '?' } else { c }).collect());
        let mut parts = text.strip_prefix("meshwork://").ok_or_else(bad)?.split('/');
        let (Some(cluster), Some(role), Some(name), None) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(bad());
        };
        let role = match role {
            "node" => Role::Node,
            "client" => Role::Client,
            "admin" => Role::Admin,
            _ => return Err(bad()),
        };
        let plain = |part: &str| {
            (1..=NAME_BYTES_MAX).contains(&part.len())
                && part.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
        };
        if !plain(cluster) || !(plain(name) || (role == Role::Node && name == "*")) {
            return Err(bad());
        }
        Ok(Self { cluster: cluster.to_owned(), role, name: name.to_owned() })
    }
}

/// The paths of an identity's PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Certificates of the authorities; the first one's public key is part of the cluster id.
    pub ca: PathBuf,
    /// Own certificate, then intermediates if there are any.
    pub cert: PathBuf,
    /// Own private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// The three files.
    pub fn new(ca: impl Into<PathBuf>, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { ca: ca.into(), cert: cert.into(), key: key.into() }
    }
}

/// Why an identity cannot be used. Nothing has changed. Correct the files and retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A file is missing or may not be read.
    #[error("cannot read {}: {source}; check the path and that this user may read it", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// A file lacks the expected content.
    #[error("{} has no {what} in PEM form; `meshwork cert` writes such files", path.display())]
    NotPem {
        /// The file.
        path: PathBuf,
        /// The expected content.
        what: &'static str,
    },
    /// A certificate or key that cannot be used.
    #[error("{}: {reason}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The fault, and the fix.
        reason: String,
    },
    /// Certificate and key are of different pairs.
    #[error("the key in {} does not belong to the certificate in {}; use the pair that was issued together", key.display(), cert.display())]
    KeyMismatch {
        /// File of the certificate.
        cert: PathBuf,
        /// File of the key.
        key: PathBuf,
    },
    /// No authority in the authorities' file signed the certificate.
    #[error("the certificate in {} is signed by no authority in {}; use the CA file it was issued with", cert.display(), ca.display())]
    UnknownAuthority {
        /// File of the certificate.
        cert: PathBuf,
        /// File of the authorities.
        ca: PathBuf,
    },
    /// The certificate has expired.
    #[error("the certificate in {} expired at {}; issue a new one with `meshwork cert`", path.display(), rfc3339(*at))]
    Expired {
        /// The file.
        path: PathBuf,
        /// When it expired.
        at: SystemTime,
    },
    /// The certificate is not valid yet.
    #[error("the certificate in {} is valid only from {}; check this machine's clock", path.display(), rfc3339(*from))]
    NotYetValid {
        /// The file.
        path: PathBuf,
        /// When it becomes valid.
        from: SystemTime,
    },
    /// The certificate has no usable meshwork name.
    #[error("the certificate in {} has no URI name meshwork://CLUSTER/ROLE/NAME (exactly one is needed); issue it with `meshwork cert`", path.display())]
    NoName {
        /// The file.
        path: PathBuf,
    },
}

impl IdentityError {
    /// The file to correct or to replace.
    pub fn path(&self) -> &Path {
        match self {
            Self::Unreadable { path, .. }
            | Self::NotPem { path, .. }
            | Self::Unusable { path, .. }
            | Self::Expired { path, .. }
            | Self::NotYetValid { path, .. }
            | Self::NoName { path } => path,
            Self::KeyMismatch { key, .. } => key,
            Self::UnknownAuthority { ca, .. } => ca,
        }
    }
}

/// A checked identity: authorities, chain, key and name. Cheap to clone.
#[derive(Clone)]
pub struct Identity(Arc<Loaded>);

struct Loaded {
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    own: PeerIdentity,
    certificate: Certificate,
    clusters: Vec<ClusterId>,
    expires_at: SystemTime,
}

/// The cluster ids that these CAs may stand for, the preferred one first.
///
/// A CA that replaced another one carries the id in a URI name. Then the order in the file does not matter, and the old
/// CA may be absent. Otherwise the id is derived from the first CA, as in every version.
pub(crate) fn cluster_ids(name: &str, authorities: &[CertificateDer<'_>]) -> Vec<ClusterId> {
    let parsed: Vec<_> = authorities.iter().filter_map(|authority| EndEntityCert::try_from(authority).ok()).collect();
    let prefix = id_name(name, "");
    let carried = parsed.iter().filter_map(|authority| {
        let hex = authority.valid_uri_names().find_map(|uri| uri.strip_prefix(&prefix))?;
        u128::from_str_radix(hex, 16).ok().map(ClusterId)
    });
    let derived = parsed.iter().map(|authority| ClusterId::derive(name, &authority.subject_public_key_info()));
    carried.chain(derived).collect()
}

/// The URI name by which an authority carries the id of its cluster.
pub(crate) fn id_name(cluster: &str, id: &str) -> String {
    format!("meshwork://{cluster}/id/{id}")
}

impl Identity {
    /// Reads and checks the files, as of now.
    pub fn load(files: &TlsFiles) -> Result<Self, IdentityError> {
        Self::load_at(files, SystemTime::now())
    }

    /// Reads the files and checks them as of `now`.
    pub fn load_at(files: &TlsFiles, now: SystemTime) -> Result<Self, IdentityError> {
        let read = |path: &Path| {
            std::fs::read(path).map_err(|source| IdentityError::Unreadable { path: path.to_owned(), source })
        };
        Self::from_pem(files, &read(&files.ca)?, &read(&files.cert)?, &read(&files.key)?, now)
    }

    /// Verifies PEM texts as of `now`. `names` is used only in error messages.
    pub fn from_pem(
        names: &TlsFiles,
        ca: &[u8],
        cert: &[u8],
        key: &[u8],
        now: SystemTime,
    ) -> Result<Self, IdentityError> {
        let authorities = pem::certificates(&names.ca, ca)?;
        let chain = pem::certificates(&names.cert, cert)?;
        let key = pem::private_key(&names.key, key)?;

        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(|e| unusable(&names.ca, e))?;
        }
        EndEntityCert::try_from(&authorities[0]).map_err(|e| unusable(&names.ca, e))?;

        let provider = aws_lc_rs::default_provider();
        let signer = provider.key_provider.load_private_key(key.clone_key()).map_err(|e| unusable(&names.key, e))?;
        let certified = rustls::sign::CertifiedKey::new(chain.clone(), signer);
        match certified.keys_match() {
            Ok(()) => {}
            Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
                return Err(IdentityError::KeyMismatch { cert: names.cert.clone(), key: names.key.clone() });
            }
            Err(e) => return Err(unusable(&names.cert, e)),
        }

        let (own, certificate) =
            summary::of(&chain[0]).ok_or_else(|| IdentityError::NoName { path: names.cert.clone() })?;
        let leaf = EndEntityCert::try_from(&chain[0]).map_err(|e| unusable(&names.cert, e))?;
        let verify = |at: SystemTime, usage: KeyUsage| {
            let at = UnixTime::since_unix_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
            let algorithms = provider.signature_verification_algorithms.all;
            leaf.verify_for_usage(algorithms, &roots.roots, &chain[1..], at, usage, None, None).map(drop)
        };
        verify(now, KeyUsage::client_auth()).map_err(|e| explain(names, e))?;
        if own.role == Role::Node {
            verify(now, KeyUsage::server_auth()).map_err(|e| explain(names, e))?;
        }
        let expires_at = chain_end(end_of(&chain[0]), now, |at| verify(at, KeyUsage::client_auth()).is_ok());
        // The chain also expires with the CA that signed it. Other CAs in the file do not matter.
        let signed = |authority: &&CertificateDer<'_>| {
            let Ok(anchor) = webpki::anchor_from_trusted_cert(authority) else { return false };
            let algorithms = provider.signature_verification_algorithms.all;
            let at = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
            let usage = KeyUsage::client_auth();
            leaf.verify_for_usage(algorithms, &[anchor], &chain[1..], at, usage, None, None).is_ok()
        };
        let expires_at =
            authorities.iter().filter(signed).map(end_of).max().map_or(expires_at, |end| end.min(expires_at));

        let clusters = cluster_ids(&own.cluster, &authorities);
        Ok(Self(Arc::new(Loaded { roots: Arc::new(roots), chain, key, own, certificate, clusters, expires_at })))
    }

    /// The name in the own certificate.
    pub fn own(&self) -> &PeerIdentity {
        &self.0.own
    }

    /// The summary of the own certificate, for revocations.
    #[doc(hidden)]
    pub fn certificate(&self) -> &Certificate {
        &self.0.certificate
    }

    /// The cluster id that a CA carries. If none does, it is derived from the cluster's name and the first CA's public
    /// key.
    pub fn cluster_id(&self) -> ClusterId {
        *self.0.clusters.first().expect("the first authority was read")
    }

    /// Whether one of this identity's CAs carries the id `cluster`, or founded that cluster. A node that knows its
    /// cluster uses this instead of `cluster_id`, because the order of the CAs in a file may change.
    pub fn is_of(&self, cluster: ClusterId) -> bool {
        self.plain_id(cluster).is_some()
    }

    /// The id `cluster` without its placement, if this identity is of that cluster.
    #[doc(hidden)]
    pub fn plain_id(&self, cluster: ClusterId) -> Option<ClusterId> {
        self.0.clusters.iter().copied().find(|own| own.is_of_same_authority(cluster))
    }

    /// The earliest expiry among the certificate, its intermediates and the CA that signed them.
    pub fn expires_at(&self) -> SystemTime {
        self.0.expires_at
    }

    /// Whether a TLS client of this host name or IP address accepts the certificate's names.
    #[doc(hidden)]
    #[must_use]
    pub fn is_valid_for(&self, host: &str) -> bool {
        let parsed = self.0.chain.first().and_then(|own| rustls::server::ParsedCertificate::try_from(own).ok());
        let name = rustls::pki_types::ServerName::try_from(host.replace('*', "any")).ok();
        parsed.zip(name).is_some_and(|(own, name)| rustls::client::verify_server_name(&own, &name).is_ok())
    }

    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        self.0.roots.clone()
    }

    pub(crate) fn chain_and_key(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        (self.0.chain.clone(), self.0.key.clone_key())
    }
}

impl fmt::Debug for Identity {
    /// The name only: a key must not reach a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.0.own)
    }
}

fn unusable(path: &Path, reason: impl fmt::Display) -> IdentityError {
    let reason = format!("{reason}; issue it again with `meshwork cert`");
    IdentityError::Unusable { path: path.to_owned(), reason }
}

/// End of one certificate's validity.
fn end_of(certificate: &CertificateDer<'_>) -> SystemTime {
    let far = UNIX_EPOCH + FAR_FUTURE;
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return far };
    // webpki reveals the expiry only in the error for a later time. It checks the validity period before anything else.
    let at = UnixTime::since_unix_epoch(FAR_FUTURE);
    match certificate.verify_for_usage(&[], &[], &[], at, KeyUsage::client_auth(), None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => system_time(not_after),
        Ok(_) | Err(_) => far,
    }
}

/// When a currently valid chain expires: at `leaf`, the expiry of its certificate, or earlier with an intermediate.
fn chain_end(leaf: SystemTime, now: SystemTime, is_good: impl Fn(SystemTime) -> bool) -> SystemTime {
    if leaf <= now || is_good(leaf) {
        return leaf;
    }
    let (mut good, mut bad) = (Duration::ZERO, leaf.duration_since(now).unwrap_or_default());
    while bad - good > Duration::from_secs(1) {
        let middle = good + (bad - good) / 2;
        if is_good(now + middle) { good = middle } else { bad = middle }
    }
    now + good
}

fn explain(names: &TlsFiles, error: webpki::Error) -> IdentityError {
    let path = names.cert.clone();
    match error {
        webpki::Error::CertExpired { not_after, .. } => IdentityError::Expired { path, at: system_time(not_after) },
        webpki::Error::CertNotValidYet { not_before, .. } => {
            IdentityError::NotYetValid { path, from: system_time(not_before) }
        }
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            IdentityError::UnknownAuthority { cert: path, ca: names.ca.clone() }
        }
        other => unusable(&path, other),
    }
}

pub(crate) fn system_time(at: UnixTime) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(at.as_secs())
}

/// Past every date a certificate can hold (year 9999) and within what the system's clock type can hold.
const FAR_FUTURE: Duration = Duration::from_secs(300_000_000_000);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_reads_back_as_it_was_written() {
        let name = PeerIdentity::new("prod", Role::Node, "*").unwrap();
        assert_eq!(name.to_string(), "meshwork://prod/node/*");
        assert_eq!(name.to_string().parse::<PeerIdentity>().unwrap(), name);
        assert!(name.covers("mesh-0"));
        assert!(!PeerIdentity::new("prod", Role::Node, "mesh-1").unwrap().covers("mesh-0"));
    }

    #[test]
    fn names_that_could_be_misread_are_refused() {
        let long = format!("meshwork://{}/node/x", "a".repeat(65));
        for bad in [
            "",
            "meshwork://",
            "meshwork://a/node",
            "meshwork://a/node/x/y",
            "meshwork://a/root/x",
            "meshwork://a/Node/x",
            "meshwork:///node/x",
            "meshwork://a/client/*",
            "meshwork://*/node/x",
            "meshwork://a/node/x y",
            "meshwork://a/node/x%2fy",
            "https://a/node/x",
            &long,
        ] {
            assert!(bad.parse::<PeerIdentity>().is_err(), "{bad}");
        }
    }

    #[test]
    fn the_earliest_end_in_the_chain_counts() {
        const DAY: u64 = 86_400;
        let days = |end: u64| {
            let mut params = rcgen::CertificateParams::default();
            params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now() - DAY);
            params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now() + end * DAY);
            params
        };
        let authority = |name: &str, end: u64| {
            let mut params = days(end);
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            (params, rcgen::KeyPair::generate().unwrap())
        };
        for (root, between, leaf) in [(90, 60, 30), (90, 20, 30), (10, 60, 30)] {
            let (root_params, root_key) = authority("root", root);
            let (params, key) = authority("between", between);
            let ca = root_params.self_signed(&root_key).unwrap().pem();
            let between_pem = params.signed_by(&key, &rcgen::Issuer::new(root_params, root_key)).unwrap().pem();
            let mut own = days(leaf);
            own.subject_alt_names = vec![rcgen::SanType::URI("meshwork://prod/client/a".try_into().unwrap())];
            own.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
            let own_key = rcgen::KeyPair::generate().unwrap();
            let cert = own.signed_by(&own_key, &rcgen::Issuer::new(params, key)).unwrap().pem() + &between_pem;
            // An older authority that has nothing to do with this chain.
            let ca = crate::Authority::new("other").unwrap().pem().to_owned() + &ca;
            let names = TlsFiles::new("ca", "cert", "key");
            let key = own_key.serialize_pem();
            let loaded = Identity::from_pem(&names, ca.as_bytes(), cert.as_bytes(), key.as_bytes(), SystemTime::now());
            let end = loaded.unwrap().expires_at().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
            let left = end.saturating_sub(now()) as f64 / DAY as f64;
            assert!(
                (left - root.min(between).min(leaf) as f64).abs() < 0.1,
                "{left} days of {root}, {between}, {leaf}"
            );
        }
    }

    fn now() -> u64 {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()
    }
}
