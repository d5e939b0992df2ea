//! Parses certificates and keys from PEM files. If a file has other content, the error names that content and the fix.
//!
//! `identity.rs` verifies the certificates.

use crate::{identity::IdentityError, text::decode_text};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use std::path::Path;

/// The first byte of every certificate and key in binary form (an ASN.1 sequence).
const DER: u8 = 0x30;

/// All certificates of a file, at least one.
pub(crate) fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let text = text(path, bytes, "openssl x509")?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Err(error) if text.contains("-----BEGIN CERTIFICATE") => Err(unusable(
            path,
            format!(
                "a certificate in it is damaged ({error}); copy the file again, or issue it again with `meshwork cert`"
            ),
        )),
        Ok(_) | Err(_) => {
            let what = if text.contains("PRIVATE KEY-----") {
                "certificate (but a private key: are two settings swapped?)"
            } else {
                "certificate"
            };
            Err(IdentityError::NotPem { path: path.to_owned(), what })
        }
    }
}

/// The private key of a file.
pub(crate) fn private_key(path: &Path, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, IdentityError> {
    let text = text(path, bytes, "openssl pkey")?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        // PKCS #8 says so in its header, the older form in a line of its own.
        if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
            let file = path.display();
            return unusable(
                path,
                format!(
                    "the private key is encrypted with a passphrase, which a node cannot ask for; write it without one: \
                     `openssl pkey -in {file} -out {file}.plain`"
                ),
            );
        }
        if text.contains("PRIVATE KEY-----") {
            return unusable(path, format!("the private key in it is damaged ({error}); copy the file again"));
        }
        let what = if text.contains("-----BEGIN CERTIFICATE") {
            "private key (but a certificate: are two settings swapped?)"
        } else {
            "private key"
        };
        IdentityError::NotPem { path: path.to_owned(), what }
    })
}

fn text(path: &Path, bytes: &[u8], tool: &str) -> Result<String, IdentityError> {
    if bytes.first() == Some(&DER) {
        let file = path.display();
        let reason = format!("it is in binary form (DER); convert it: `{tool} -inform der -in {file} -out {file}.pem`");
        return Err(unusable(path, reason));
    }
    decode_text(bytes).map_err(|error| unusable(path, error.to_string()))
}

fn unusable(path: &Path, reason: String) -> IdentityError {
    IdentityError::Unusable { path: path.to_owned(), reason }
}

#[cfg(test)]
mod tests {
    use crate::{Authority, Identity, IdentityError, Role, TlsFiles};
    use std::time::SystemTime;

    #[test]
    fn a_key_or_certificate_in_another_form_is_named_with_the_fix() {
        let authority = Authority::new("prod").unwrap();
        let pair = authority.issue(Role::Node, "a", 30).unwrap();
        let names = TlsFiles::new("ca.pem", "a.pem", "a.key");
        let load = |ca: &[u8], cert: &[u8], key: &[u8]| Identity::from_pem(&names, ca, cert, key, SystemTime::now());
        let (ca, cert, key) = (authority.pem().as_bytes(), pair.cert.as_bytes(), pair.key.as_bytes());

        let utf16: Vec<u8> = pair.key.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(load(ca, &[b"\xEF\xBB\xBF", cert].concat(), &[b"\xFF\xFE", &utf16[..]].concat()).is_ok());

        let refused = |loaded: Result<Identity, IdentityError>| {
            let error = loaded.unwrap_err();
            (error.path().display().to_string(), error.to_string())
        };
        // The headers that openssl writes for `pkcs8 -topk8`, and before version 1.0 for `genrsa -aes256`.
        let new = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n";
        let old = b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nMIIB\n-----END RSA PRIVATE KEY-----\n";
        for encrypted in [&new[..], old] {
            let (file, words) = refused(load(ca, cert, encrypted));
            assert!(
                file == "a.key" && words.contains("passphrase") && words.contains("openssl pkey -in a.key"),
                "{words}"
            );
        }
        let (file, words) = refused(load(ca, cert, cert));
        assert!(file == "a.key" && words.contains("swapped"), "{words}");
        let (file, words) = refused(load(b"\x30\x82\x01", cert, key));
        assert!(file == "ca.pem" && words.contains("openssl x509 -inform der -in ca.pem"), "{words}");
        assert_eq!(refused(load(Authority::new("prod").unwrap().pem().as_bytes(), cert, key)).0, "ca.pem");
    }
}
