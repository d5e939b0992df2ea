//! Invitations: an administrator's signed consent that one other mesh links itself as a region.
//!
//! The inviting mesh stores nothing until the invitation is accepted. Any of its nodes can verify the signature against
//! the own authority. The dialer sends the invitation after its certificate, in place of the intermediates. TLS 1.3
//! encrypts that message, and sends it only after the dialer has verified the node. So a dialer without a valid
//! invitation never opens a stream. The link carries one `Acceptance` and one `Answer`.

use super::{RegionTrust, RegionVerifier};
use crate::tls::signatures::verify_handshake_signatures;
use crate::{
    identity::{Identity, Role, summary},
    options::TransportOptions,
    refusal::{RefusalReason, TlsRefusal, rfc3339},
    tls,
};
use meshwork_core::{mesh_settings::Certificate, namespace::Namespace, region::Region, time::Wall};
use rustls::{
    DistinguishedName,
    crypto::{WebPkiSupportedAlgorithms, aws_lc_rs},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, OnceLock},
    time::{Duration, UNIX_EPOCH},
};

/// The start of an invitation as text. URL-safe Base64 follows.
pub const INVITATION_PREFIX: &str = "meshwork_invite_";
/// The longest time for which an invitation is valid.
pub const TTL_MAX: Duration = Duration::from_secs(86_400);
/// As `REGION_MARK`, for a dialer with an invitation.
pub(crate) const MARK: &[u8] = b"mwinvite";
const ALPN: &[u8] = b"meshwork-invitation/1";
/// The start of the signed bytes, so that no signature of a TLS handshake passes for an invitation.
const SIGNATURE_CONTEXT: &[u8] = b"meshwork region invitation 1\0";
/// The node that gave the time of the signing may be this far ahead of the verifying one.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);
const CHECKSUM_BYTES: usize = 8;
/// An invitation and a certificate must fit one TLS message of 64 KiB.
const BYTES_MAX: usize = 48 << 10;

/// The signed content of an invitation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The inviting mesh, under the name that it proposes for itself.
    pub inviter: Region,
    /// The name of the invited region in the inviting mesh.
    pub invited: String,
    /// The namespaces to link.
    pub namespaces: Vec<String>,
    /// The time of the inviting mesh at the signing.
    pub issued: Wall,
    /// The end of the validity, by the same clock.
    pub expires: Wall,
}

impl Terms {
    /// `expires` in RFC 3339.
    pub fn expiry(&self) -> String {
        rfc3339(UNIX_EPOCH + Duration::from_millis(self.expires.0))
    }
}

/// The request of the invited mesh.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Acceptance {
    /// The invited mesh. The node takes its name from the terms.
    pub region: Region,
    /// The node only checks the request.
    pub dry_run: bool,
    /// A node that would grant the request answers this instead (`super::inquiry`), and changes nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<Vec<u8>>,
}

/// The inviting node's reply to an `Acceptance`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The inviting mesh has linked the region, or would.
    Granted(Grant),
    /// No node would accept the request, for this reason. Nothing changed.
    Refused(String),
    /// This node cannot decide, for this reason. Nothing changed.
    Unavailable(String),
}

/// The inviting side of a link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// The namespaces, with only the settings that regions should share.
    pub namespaces: Vec<Namespace>,
    /// They have their readers and writers. A mesh of 0.1.4 leaves those out.
    #[serde(default)]
    pub has_rights: bool,
    /// The same mesh was linked already, and nothing changed.
    pub is_repeat: bool,
    /// A region of this name was removed before, so old data is refused.
    pub was_removed: bool,
}

/// A signed invitation. It has no `Debug`, because it is a secret.
#[derive(Clone)]
pub struct Invitation {
    terms: Terms,
    /// The encoded terms, their signature, and the signer's certificate chain.
    parts: Vec<CertificateDer<'static>>,
}

impl Invitation {
    /// Signs `terms` with the key of `signer`.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn sign(terms: Terms, signer: &Identity) -> Result<Self, String> {
        let (provider, (chain, key)) = (aws_lc_rs::default_provider(), signer.chain_and_key());
        let key = provider.key_provider.load_private_key(key).map_err(|error| error.to_string())?;
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        let key = key.choose_scheme(&schemes).ok_or("the key has no supported signature scheme")?;
        let encoded = rmp_serde::to_vec_named(&terms).expect("the terms have no type that MessagePack lacks");
        let signature = key.sign(&[SIGNATURE_CONTEXT, &encoded].concat()).map_err(|error| error.to_string())?;
        let parts: Vec<CertificateDer<'_>> = [encoded.into(), signature.into()].into_iter().chain(chain).collect();
        if parts.iter().map(|part| part.len()).sum::<usize>() > BYTES_MAX {
            return Err(format!("it would have more than {BYTES_MAX} bytes"));
        }
        Ok(Self { terms, parts })
    }

    /// The terms. Only a node of the inviting mesh verifies them.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Each part after its length, and then a checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for part in &self.parts {
            bytes.extend(u16::try_from(part.len()).expect("at most BYTES_MAX").to_be_bytes());
            bytes.extend_from_slice(part);
        }
        let checksum = blake3::hash(&bytes);
        [&bytes, &checksum.as_bytes()[..CHECKSUM_BYTES]].concat()
    }

    /// The inverse of `to_bytes`; `None` if the bytes are damaged.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (mut rest, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if !blake3::hash(rest).as_bytes().starts_with(checksum) {
            return None;
        }
        let mut parts = Vec::new();
        while !rest.is_empty() {
            let (length, after) = rest.split_first_chunk()?;
            let (part, after) = after.split_at_checked(u16::from_be_bytes(*length).into())?;
            parts.push(CertificateDer::from(part.to_vec()));
            rest = after;
        }
        Some(Self { terms: rmp_serde::from_slice(parts.first()?).ok()?, parts })
    }
}

/// An invitation that a node has verified.
#[derive(Clone, Debug)]
pub struct VerifiedInvitation {
    /// Its terms.
    pub terms: Terms,
    /// The name in the signer's certificate.
    pub signer: String,
    /// The summary of that certificate. The node must check that it is not revoked.
    pub certificate: Certificate,
}

/// Verifies the invitation of one handshake. The dialer's own certificate proves nothing: its authority is unknown.
#[derive(Debug)]
pub(crate) struct InvitationVerifier {
    signers: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    mesh_time: Wall,
    verified: OnceLock<VerifiedInvitation>,
}

impl InvitationVerifier {
    pub(crate) fn verified(&self) -> Option<VerifiedInvitation> {
        self.verified.get().cloned()
    }

    fn verify(&self, parts: &[CertificateDer<'_>], now: UnixTime) -> Result<VerifiedInvitation, rustls::Error> {
        let refusal = |text: &str| TlsRefusal::new(RefusalReason::Other, text).into_rustls();
        let [terms, signature, signer, intermediates @ ..] = parts else { return Err(refusal("it is incomplete")) };
        self.signers.verify_client_cert(signer, intermediates, now)?;
        let message = [SIGNATURE_CONTEXT, terms].concat();
        let is_signed = webpki::EndEntityCert::try_from(signer).is_ok_and(|signer| {
            self.algorithms.all.iter().any(|algorithm| signer.verify_signature(*algorithm, &message, signature).is_ok())
        });
        if !is_signed {
            return Err(refusal("it was changed after it was signed"));
        }
        let terms: Terms = rmp_serde::from_slice(terms).map_err(|_| refusal("this version cannot read it"))?;
        if self.mesh_time >= terms.expires {
            return Err(refusal(&format!("it expired at {}", terms.expiry())));
        }
        if terms.expires > terms.issued.min(self.mesh_time + CLOCK_TOLERANCE) + TTL_MAX {
            return Err(refusal("it is valid for more than 24 hours"));
        }
        let (signer, certificate) = summary::of(signer).ok_or_else(|| refusal("its signer has no name"))?;
        Ok(VerifiedInvitation { terms, signer: signer.name, certificate })
    }
}

impl ClientCertVerifier for InvitationVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        parts: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // A handshake has one invitation.
        let _ = self.verified.set(self.verify(parts, now)?);
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

/// The dialling side, which expects a node of the authority that the invitation pins.
pub(crate) fn client_config(
    identity: &Identity,
    options: &TransportOptions,
    invitation: &Invitation,
) -> Result<rustls::ClientConfig, rustls::Error> {
    let (provider, inviter) = (tls::provider(options.post_quantum.groups()), &invitation.terms.inviter);
    let trust = RegionTrust::new(&inviter.cluster, &inviter.ca).map_err(rustls::Error::General)?;
    let verifier = RegionVerifier::new(identity, &[trust], &provider);
    let (mut chain, key) = identity.chain_and_key();
    chain.truncate(1);
    chain.extend_from_slice(&invitation.parts);
    tls::client_config_with(Some((chain, key)), provider, verifier, ALPN)
}

/// The accepting side of one handshake. A signer needs a role that may add regions.
pub(crate) fn server_config(
    identity: &Identity,
    options: &TransportOptions,
    mesh_time: Wall,
) -> Result<(rustls::ServerConfig, Arc<InvitationVerifier>), rustls::Error> {
    let provider = tls::provider(options.post_quantum.groups());
    let signers = tls::dialler_verifier(identity, &provider, &[Role::Admin, Role::Node])?;
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Arc::new(InvitationVerifier { signers, algorithms, mesh_time, verified: OnceLock::new() });
    Ok((tls::server_config_with(identity.chain_and_key(), provider, verifier.clone(), ALPN)?, verifier))
}
