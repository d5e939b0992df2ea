//! TLS to the source: which server certificates are trusted, and the client certificate.
//!
//! A server is trusted if an authority signed its certificate for the host, or if `--cacert` holds the certificate
//! itself. The second rule admits self-signed certificates, which often name no host and claim to be an authority.

use crate::error::{Exit, Failure};
use clap::Args;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, RootCertStore, SignatureScheme,
    client::{
        ResolvesClientCert, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    sign::CertifiedKey,
};
use std::{
    fmt::Display,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The files in which operating systems keep their trusted authorities.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The TLS settings for the source.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub(super) struct TlsArgs {
    /// The authority of the server's certificate, or its self-signed certificate (PEM) [default: the system's trusted
    /// authorities]
    #[arg(long, value_name = "FILE")]
    pub(super) cacert: Option<PathBuf>,
    /// The client certificate to present to the server (PEM)
    #[arg(long, value_name = "FILE")]
    pub(super) source_cert: Option<PathBuf>,
    /// The private key of that certificate (PEM) [default: the file of --source-cert]
    #[arg(long, value_name = "FILE")]
    pub(super) source_key: Option<PathBuf>,
    /// Do not verify the server's certificate
    #[arg(long, conflicts_with = "cacert")]
    pub(super) insecure: bool,
}

impl TlsArgs {
    /// Takes the settings that no flag gives from the options of the URL.
    pub(super) fn or(self, url: Self) -> Self {
        Self {
            insecure: self.insecure || (url.insecure && self.cacert.is_none()),
            cacert: self.cacert.or(url.cacert),
            source_cert: self.source_cert.or(url.source_cert),
            source_key: self.source_key.or(url.source_key),
        }
    }
}

/// Makes TLS connections to the source.
#[derive(Clone)]
pub(super) struct Tls {
    connector: TlsConnector,
    client: Arc<ClientCertificate>,
}

impl Tls {
    /// Reads the files of `args`. `host` is the host of the URL.
    pub(super) fn new(args: &TlsArgs, host: &str) -> Result<Self, Failure> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let certified = match (&args.source_cert, &args.source_key) {
            (Some(cert), key) => Some(Arc::new(certified_key(cert, key.as_ref().unwrap_or(cert), &provider)?)),
            (None, Some(_)) => return Err(Failure::usage("a key has no certificate").next("add --source-cert FILE")),
            (None, None) => None,
        };
        let client = Arc::new(ClientCertificate { certified, is_requested: AtomicBool::new(false) });
        let trust = if args.insecure { None } else { Some(Trust::new(args.cacert.as_deref(), host, &provider)?) };
        let verifier = Arc::new(Verifier { trust, provider: provider.clone() });
        let versions = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = versions.map_err(|error| Failure::new(Exit::Failed, error))?.dangerous();
        let config = config.with_custom_certificate_verifier(verifier).with_client_cert_resolver(client.clone());
        Ok(Self { connector: TlsConnector::from(Arc::new(config)), client })
    }

    pub(super) async fn connect(&self, host: &str, tcp: TcpStream) -> std::io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(std::io::Error::other)?;
        self.connector.connect(name, tcp).await
    }

    /// The advice for a connection that failed before its first reply. In TLS 1.3 a server rejects the client's
    /// certificate after the handshake, and its alert may be lost in a reset.
    pub(super) fn advice(&self, error: &std::io::Error) -> &'static str {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
        match (self.client.is_requested.load(Ordering::Relaxed), &self.client.certified) {
            _ if matches!(cause, Some(Error::InvalidCertificate(_))) => {
                "give the server's authority or its self-signed certificate with --cacert, and a name in the \
                 certificate as host; --insecure turns the check off"
            }
            (true, None) => "the server asks for a client certificate: give one with --source-cert and --source-key",
            (true, Some(_)) => "give --source-cert a client certificate that the server's tls-ca-cert-file has signed",
            (false, _) => "check that the server uses TLS on this port; write redis:// if it does not",
        }
    }
}

fn unusable(file: &Path, why: impl Display) -> Failure {
    Failure::usage(format!("{}: {why}", file.display())).next("give certificates and keys as files in PEM form")
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let all = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let all = all.map_err(|error| unusable(file, error))?;
    if all.is_empty() { Err(unusable(file, "there is no certificate in it")) } else { Ok(all) }
}

fn certified_key(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, Failure> {
    let chain = certificates(cert)?;
    let private = PrivateKeyDer::from_pem_file(key).map_err(|why| unusable(key, format!("no private key: {why}")))?;
    let signer = provider.key_provider.load_private_key(private).map_err(|error| unusable(key, error))?;
    let certified = CertifiedKey::new(chain, signer);
    // Other errors are left to the server, because Redis accepts X.509 version 1 and rustls cannot parse it.
    if certified.keys_match() == Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
        let what = format!("{} is not the key of {}", key.display(), cert.display());
        return Err(Failure::usage(what).next("give the certificate's own key with --source-key"));
    }
    Ok(certified)
}

/// Presents the client's certificate, and records that a server has asked for one.
#[derive(Debug)]
struct ClientCertificate {
    certified: Option<Arc<CertifiedKey>>,
    is_requested: AtomicBool,
}

impl ResolvesClientCert for ClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.is_requested.store(true, Ordering::Relaxed);
        self.certified.clone()
    }

    fn has_certs(&self) -> bool {
        self.certified.is_some()
    }
}

/// The server certificates that are accepted.
#[derive(Debug)]
struct Trust {
    authorities: Arc<WebPkiServerVerifier>,
    /// The certificates of `--cacert`.
    pinned: Vec<CertificateDer<'static>>,
    /// The host of the URL. The nodes of a cluster announce IP addresses, but often share a certificate for this name.
    host: Option<ServerName<'static>>,
}

impl Trust {
    fn new(cacert: Option<&Path>, host: &str, provider: &Arc<CryptoProvider>) -> Result<Self, Failure> {
        let system = || SYSTEM_AUTHORITIES.iter().map(Path::new).find(|path| path.exists());
        let file = cacert.or_else(system).ok_or_else(|| {
            Failure::usage("this system has no list of trusted authorities")
                .next("give the authority of the server with --cacert")
        })?;
        let (all, mut roots) = (certificates(file)?, RootCertStore::empty());
        for certificate in &all {
            // A system bundle may hold unusable certificates. A file that the user named must be valid.
            if let (Err(error), Some(_)) = (roots.add(certificate.clone()), cacert) {
                return Err(unusable(file, error));
            }
        }
        let authorities = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
        Ok(Self {
            authorities: authorities.map_err(|error| unusable(file, error))?,
            pinned: if cacert.is_some() { all } else { Vec::new() },
            host: ServerName::try_from(host.to_owned()).ok(),
        })
    }
}

#[derive(Debug)]
struct Verifier {
    /// `None` with `--insecure`.
    trust: Option<Trust>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trust) = self.trust.as_ref().filter(|trust| !trust.pinned.iter().any(|it| **it == **certificate))
        else {
            return Ok(ServerCertVerified::assertion());
        };
        let verify = |name: &ServerName<'_>| trust.authorities.verify_server_cert(certificate, chain, name, ocsp, now);
        verify(name).or_else(|error| trust.host.as_ref().and_then(|host| verify(host).ok()).ok_or(error))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(trust) = &self.trust else { return Ok(HandshakeSignatureValid::assertion()) };
        trust.authorities.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(trust) = &self.trust else { return Ok(HandshakeSignatureValid::assertion()) };
        trust.authorities.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
