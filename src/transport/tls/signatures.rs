//! The signature checks that all certificate verifiers of this crate share.

use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use std::sync::LazyLock;

/// The signature algorithms of every crypto provider in this crate.
pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);

/// Implements the three signature methods of rustls' `ServerCertVerifier` or `ClientCertVerifier`. A verifier decides
/// only which certificates it trusts; these methods prove that the peer has the certificate's key.
///
/// The configuration of a connection decides whether TLS 1.2 is offered at all.
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &*$crate::tls::signatures::ALGORITHMS;
            rustls::crypto::verify_tls12_signature(message, certificate, signed, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &*$crate::tls::signatures::ALGORITHMS;
            rustls::crypto::verify_tls13_signature(message, certificate, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::tls::signatures::ALGORITHMS.supported_schemes()
        }
    };
}
pub(crate) use verify_handshake_signatures;
