//! Certificates that `meshwork cert` would not issue: our CA's signature on another cluster's name, or a later start.

use meshwork_transport::{PemPair, Role};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose, SanType};
use std::path::Path;

/// A pair signed by the authority in `directory`, with a URI that names `cluster`.
pub(crate) fn pair(directory: &Path, cluster: &str, role: Role, name: &str) -> PemPair {
    signed(directory, cluster, role, name, CertificateParams::default())
}

/// As `pair`, but not valid yet. That imitates a boot before the clock is set.
pub(crate) fn future_pair(directory: &Path, cluster: &str, role: Role, name: &str) -> PemPair {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(3000, 1, 1);
    signed(directory, cluster, role, name, params)
}

fn signed(directory: &Path, cluster: &str, role: Role, name: &str, mut params: CertificateParams) -> PemPair {
    let read = |file: &str| std::fs::read_to_string(directory.join(file)).expect("the authority's files");
    let authority = KeyPair::from_pem(&read("ca.key")).expect("the authority's key");
    let issuer = Issuer::from_ca_cert_pem(&read("ca.pem"), authority).expect("the authority's certificate");
    let key = KeyPair::generate().expect("a key");
    let uri = format!("meshwork://{cluster}/{role}/{name}");
    params.subject_alt_names = vec![SanType::URI(uri.try_into().expect("plain ASCII"))];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let cert = params.signed_by(&key, &issuer).expect("a certificate");
    PemPair { cert: cert.pem(), key: key.serialize_pem() }
}
