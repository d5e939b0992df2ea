//! Issues certificates: a cluster's own CA, and the certificates that it signs for nodes, clients and administrators.
//!
//! Keys are ECDSA P-256. A certificate has one URI name, `meshwork://CLUSTER/ROLE/NAME`. Node certificates are valid
//! for servers and clients, all others only for clients. A CA is a directory with `ca.pem` and `ca.key`. Keys get mode
//! 0600, and no file is ever overwritten, because a lost CA key cannot be recreated. The mesh keeps the revocations
//! (`meshwork_core::mesh_settings`).

#[cfg(feature = "web")]
pub mod issuer;

use crate::identity::{BACKDATED, BadName, PeerIdentity, Role, cluster_ids, id_name, summary};
use meshwork_core::mesh_settings::Certificate;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{
    io::Write,
    net::IpAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use x509_parser::extensions::GeneralName;

/// How long an authority is valid: ten years.
pub const AUTHORITY_DAYS: i64 = 3650;

/// Why a certificate could not be issued, read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateIssueError {
    /// A name that does not fit a certificate.
    #[error(transparent)]
    Name(#[from] BadName),
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The file is there already.
    #[error("{} exists already; it is not overwritten: choose another directory or remove it yourself", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The file is not a meshwork CA.
    #[error("{}: {reason}; make an authority with `meshwork cert init`", path.display())]
    NotAnAuthority {
        /// The file.
        path: PathBuf,
        /// The fault.
        reason: String,
    },
    /// The certificate library failed.
    #[error("cannot make a certificate: {0}")]
    Library(#[from] rcgen::Error),
}

/// A certificate and its key, as PEM texts.
#[derive(Clone)]
pub struct PemPair {
    /// The certificate.
    pub cert: String,
    /// The private key (PKCS #8).
    pub key: String,
}

impl PemPair {
    /// Writes `NAME.pem` and `NAME.key` into `directory` and returns both paths. Refuses to overwrite.
    pub fn write(&self, directory: &Path, name: &str) -> Result<(PathBuf, PathBuf), CertificateIssueError> {
        let (cert, key) = (directory.join(format!("{name}.pem")), directory.join(format!("{name}.key")));
        // The key first: a certificate without its key is useless.
        write_new(&key, &self.key, 0o600)?;
        write_new(&cert, &self.cert, 0o644).inspect_err(|_| {
            // The key is useless without its certificate.
            let _ = std::fs::remove_file(&key);
        })?;
        Ok((cert, key))
    }
}

/// A cluster's certificate authority.
pub struct Authority {
    cluster: String,
    pem: PemPair,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Makes a new authority for the cluster called `cluster`, valid for ten years.
    pub fn new(cluster: &str) -> Result<Self, CertificateIssueError> {
        Self::make(cluster, None)
    }

    /// Makes a new CA that replaces the first one in the file `old`. It carries the cluster's id, so nodes and clients
    /// that trust only the new CA still find their cluster. `cluster` is needed only if another tool made `old`.
    pub fn replacing(old: &Path, cluster: Option<&str>) -> Result<Self, CertificateIssueError> {
        let not = |reason: String| CertificateIssueError::NotAnAuthority { path: old.to_owned(), reason };
        let pem = std::fs::read(old).map_err(|source| CertificateIssueError::File { path: old.to_owned(), source })?;
        let authorities: Vec<CertificateDer<'_>> =
            CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(|error| not(error.to_string()))?;
        let first = authorities.first().ok_or_else(|| not("no certificate in PEM form".to_owned()))?;
        let parsed = webpki::EndEntityCert::try_from(first).map_err(|error| not(error.to_string()))?;
        // The cert-manager setup names its CA "authority", whatever the cluster's name is.
        let named = Some(cluster_of(parsed.subject())).filter(|named| named != "authority").unwrap_or_default();
        let cluster = match (cluster, named.as_str()) {
            (Some(cluster), "") => cluster,
            (None, "") => return Err(not("it does not name its cluster: give --cluster".to_owned())),
            (Some(cluster), named) if cluster != named => {
                return Err(not(format!("it is the authority of {named:?} and not of {cluster:?}")));
            }
            (_, named) => named,
        };
        let id = *cluster_ids(cluster, &authorities).first().expect("the first was read above");
        Self::make(cluster, Some(format!("{:032x}", id.0)))
    }

    fn make(cluster: &str, id: Option<String>) -> Result<Self, CertificateIssueError> {
        PeerIdentity::new(cluster, Role::Node, "*")?;
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        set_validity(&mut params, AUTHORITY_DAYS);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, format!("{COMMON_NAME}{cluster}"));
        if let Some(id) = id {
            params.subject_alt_names = vec![SanType::URI(id_name(cluster, &id).try_into()?)];
        }
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key)?;
        let pem = PemPair { cert: cert.pem(), key: key.serialize_pem() };
        Ok(Self { cluster: cluster.to_owned(), pem, issuer: Issuer::new(params, key) })
    }

    /// Reads the authority from `ca.pem` and `ca.key` in `directory`.
    pub fn load(directory: &Path) -> Result<Self, CertificateIssueError> {
        let read = |path: &Path| {
            std::fs::read_to_string(path)
                .map_err(|source| CertificateIssueError::File { path: path.to_owned(), source })
        };
        let pem = PemPair { cert: read(&directory.join("ca.pem"))?, key: read(&directory.join("ca.key"))? };
        Self::from_pair(pem, directory)
    }

    /// The certificate and the private key.
    #[doc(hidden)]
    pub fn pair(&self) -> &PemPair {
        &self.pem
    }

    /// The inverse of `pair`. `directory` is used only in error messages.
    #[doc(hidden)]
    pub fn from_pair(pem: PemPair, directory: &Path) -> Result<Self, CertificateIssueError> {
        let (cert_path, key_path) = (directory.join("ca.pem"), directory.join("ca.key"));
        let not = |path: &Path, reason: String| CertificateIssueError::NotAnAuthority { path: path.to_owned(), reason };
        let key = KeyPair::from_pem(&pem.key).map_err(|e| not(&key_path, e.to_string()))?;
        let public = key.subject_public_key_info();
        let der = CertificateDer::from_pem_slice(pem.cert.as_bytes())
            .map_err(|_| not(&cert_path, "no certificate in PEM form".to_owned()))?;
        let parsed = webpki::EndEntityCert::try_from(&der).map_err(|e| not(&cert_path, e.to_string()))?;
        if parsed.subject_public_key_info().as_ref() != public.as_slice() {
            return Err(not(&key_path, "the key does not belong to ca.pem".to_owned()));
        }
        let cluster = cluster_of(parsed.subject());
        PeerIdentity::new(&cluster, Role::Node, "*")
            .map_err(|_| not(&cert_path, format!("its common name does not begin with \"{COMMON_NAME}\"")))?;
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(|e| not(&cert_path, e.to_string()))?;
        Ok(Self { cluster, pem, issuer })
    }

    /// Writes `ca.pem` and `ca.key` into `directory`. Refuses to overwrite.
    pub fn write(&self, directory: &Path) -> Result<(PathBuf, PathBuf), CertificateIssueError> {
        self.pem.write(directory, "ca")
    }

    /// The cluster this authority is for.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The CA certificate, which nodes and clients use as their CA file.
    pub fn pem(&self) -> &str {
        &self.pem.cert
    }

    /// Issues a pair for `name` in `role`, valid from an hour ago for `days`. Zero or negative `days` make a
    /// certificate that has expired already, for tests.
    pub fn issue(&self, role: Role, name: &str, days: i64) -> Result<PemPair, CertificateIssueError> {
        self.issue_for(&self.cluster, role, name, days)
    }

    /// As `issue`, for a node. `hosts` are the names and IP addresses under which browsers open its HTTP address.
    pub fn issue_node(&self, name: &str, days: i64, hosts: &[String]) -> Result<PemPair, CertificateIssueError> {
        self.sign(&self.cluster, Role::Node, name, days, hosts)
    }

    pub(crate) fn issue_for(
        &self,
        cluster: &str,
        role: Role,
        name: &str,
        days: i64,
    ) -> Result<PemPair, CertificateIssueError> {
        self.sign(cluster, role, name, days, &[])
    }

    fn sign(
        &self,
        cluster: &str,
        role: Role,
        name: &str,
        days: i64,
        hosts: &[String],
    ) -> Result<PemPair, CertificateIssueError> {
        let key = KeyPair::generate()?;
        let cert = self.sign_key(&PeerIdentity::new(cluster, role, name)?, days, hosts, &key)?;
        Ok(PemPair { cert, key: key.serialize_pem() })
    }

    /// As `issue_node`, for a key that the node has made itself. `public_key` is a `SubjectPublicKeyInfo` in DER.
    #[doc(hidden)]
    pub fn sign_node(
        &self,
        name: &str,
        days: i64,
        hosts: &[String],
        public_key: &[u8],
    ) -> Result<String, CertificateIssueError> {
        let identity = PeerIdentity::new(&self.cluster, Role::Node, name)?;
        self.sign_key(&identity, days, hosts, &SubjectPublicKeyInfo::from_der(public_key)?)
    }

    /// The certificate and the key, for the issuer's TLS.
    #[cfg(feature = "web")]
    fn der(&self) -> (CertificateDer<'static>, rustls_pki_types::PrivateKeyDer<'static>) {
        let certificate = CertificateDer::from_pem_slice(self.pem.cert.as_bytes()).expect("it was made or parsed here");
        (certificate, self.issuer.key().serialize_der().try_into().expect("it was made or parsed here"))
    }

    fn sign_key(
        &self,
        identity: &PeerIdentity,
        days: i64,
        hosts: &[String],
        key: &impl PublicKeyData,
    ) -> Result<String, CertificateIssueError> {
        let mut params = CertificateParams::default();
        set_validity(&mut params, days);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, &identity.name);
        params.subject_alt_names = vec![SanType::URI(identity.to_string().try_into()?)];
        for host in hosts {
            let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
            params.subject_alt_names.push(match bare.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into()?),
            });
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = match identity.role {
            Role::Node => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            Role::Client | Role::Admin => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// A key that has no certificate yet.
pub struct NewKey {
    /// The private key (PKCS #8).
    pub private_pem: String,
    /// The `SubjectPublicKeyInfo`.
    pub public_der: Vec<u8>,
}

impl NewKey {
    /// Makes a key.
    pub fn generate() -> Result<Self, CertificateIssueError> {
        let key = KeyPair::generate()?;
        Ok(Self { private_pem: key.serialize_pem(), public_der: key.subject_public_key_info() })
    }
}

/// The content of a certificate that an `Authority` has signed. Parsing does not verify the signature.
#[derive(Clone, Debug)]
pub struct SignedCertificate {
    /// The holder.
    pub identity: PeerIdentity,
    /// Its summary, for revocations.
    pub summary: Certificate,
    /// Its host names and IP addresses.
    pub hosts: Vec<String>,
    /// The `SubjectPublicKeyInfo` in DER.
    pub public_key: Vec<u8>,
    /// The time of the signing, in whole seconds.
    pub issued: SystemTime,
    /// The end of its own validity; the authority's may be earlier.
    pub expires: SystemTime,
}

impl SignedCertificate {
    /// Parses the first certificate of a PEM text.
    pub fn from_pem(text: &str) -> Option<Self> {
        Self::parse(&CertificateDer::from_pem_slice(text.as_bytes()).ok()?)
    }

    pub(crate) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let host = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
            GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
            _ => None,
        };
        let time = |seconds: i64| Some(UNIX_EPOCH + Duration::from_secs(seconds.try_into().ok()?));
        let (identity, summary) = summary::of(der)?;
        Some(Self {
            identity,
            summary,
            hosts: parsed.subject_alternative_name().ok()??.value.general_names.iter().filter_map(host).collect(),
            public_key: parsed.public_key().raw.to_vec(),
            issued: time(parsed.validity().not_before.timestamp())? + BACKDATED,
            expires: time(parsed.validity().not_after.timestamp())?,
        })
    }
}

/// How an authority's common name begins; the cluster's name follows.
const COMMON_NAME: &str = "meshwork ";

/// Extracts the cluster's name from the common name, which is plain text in the raw subject.
fn cluster_of(subject: &[u8]) -> String {
    let subject = String::from_utf8_lossy(subject);
    let name = |rest: &str| rest.chars().take_while(|c| c.is_ascii_alphanumeric() || ".-_".contains(*c)).collect();
    subject.split_once(COMMON_NAME).map(|(_, rest)| name(rest)).unwrap_or_default()
}

/// Begin and end in seconds since 1970: from an hour ago to `days` from now. With `days` ≤ 0 the whole period of 30
/// days lies in the past and ends that many days ago.
fn validity(days: i64) -> (Duration, Duration) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let span = Duration::from_secs(days.unsigned_abs().min(1_000_000) * 86_400);
    if days > 0 {
        return (now.saturating_sub(BACKDATED), now + span);
    }
    let end = now.saturating_sub(span + Duration::from_secs(1));
    (end.saturating_sub(Duration::from_secs(30 * 86_400)), end)
}

fn set_validity(params: &mut CertificateParams, days: i64) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let (begin, end) = validity(days);
    params.not_before = epoch + begin;
    params.not_after = epoch + end;
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), CertificateIssueError> {
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    #[cfg(not(unix))]
    let _ = mode;
    let written = options.open(path).and_then(|mut file| {
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        if written.is_err() {
            // The next attempt would refuse to overwrite an incomplete file.
            let _ = std::fs::remove_file(path);
        }
        written
    });
    written.map_err(|source| match source.kind() {
        std::io::ErrorKind::AlreadyExists => CertificateIssueError::Exists { path: path.to_owned() },
        _ => CertificateIssueError::File { path: path.to_owned(), source },
    })
}
