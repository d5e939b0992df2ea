//! Reads the facts of a certificate that decide whether the mesh has revoked it. It verifies nothing.

use super::{BACKDATED, IdentityError, PeerIdentity, end_of, system_time};
use crate::pem;
use meshwork_core::{mesh_settings::Certificate, time::Wall};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::{
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use webpki::{EndEntityCert, KeyUsage};

const DAY_SECONDS: u64 = 86_400;

/// The holder and the summary of a certificate; `None` if it names no holder.
pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<(PeerIdentity, Certificate)> {
    let (identity, parsed) = (PeerIdentity::of(certificate)?, EndEntityCert::try_from(certificate).ok()?);
    let (start, end) = (start_of(&parsed), end_of(certificate));
    // `Authority` signs for whole days, and backdates the start. Those of another PKI count from their start.
    let is_backdated = end.duration_since(start).is_ok_and(|it| it.as_secs() % DAY_SECONDS == BACKDATED.as_secs());
    let issued = if is_backdated { start + BACKDATED } else { start };
    let summary = Certificate {
        key: blake3::hash(&parsed.subject_public_key_info()).into(),
        holder: format!("{}/{}", identity.role, identity.name),
        issued: Wall(issued.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() * 1000),
    };
    Some((identity, summary))
}

/// As `end_of`, for the start of the validity.
fn start_of(certificate: &EndEntityCert<'_>) -> SystemTime {
    let at = UnixTime::since_unix_epoch(Duration::ZERO);
    match certificate.verify_for_usage(&[], &[], &[], at, KeyUsage::client_auth(), None, None) {
        Err(webpki::Error::CertNotValidYet { not_before, .. }) => system_time(not_before),
        Ok(_) | Err(_) => UNIX_EPOCH,
    }
}

/// The holder and the summary of the first certificate in a PEM file. It may have expired.
///
/// # Errors
/// The file cannot be read, or has no certificate of a node, client or administrator.
pub fn read_certificate(path: &Path) -> Result<(PeerIdentity, Certificate), IdentityError> {
    let bytes = std::fs::read(path).map_err(|source| IdentityError::Unreadable { path: path.to_owned(), source })?;
    of(&pem::certificates(path, &bytes)?[0]).ok_or_else(|| IdentityError::NoName { path: path.to_owned() })
}
