//! `--source-any-name`: trusts a server whose certificate is for another name, or for no name, if a trusted
//! authority has signed it. A self-signed certificate is accepted if it is itself one of the authorities.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};

/// Verifies the signature of a certificate, but not its name.
#[derive(Debug)]
struct AnyName {
    authorities: RootCertStore,
    /// The authorities as they are in the file, to recognise a self-signed certificate.
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// A copy of `config` that accepts certificates for any name. `authorities` is the content of a PEM file.
pub(super) fn with_any_name(config: &ClientConfig, authorities: &[u8]) -> ClientConfig {
    // `config` was built from the same certificates, so they are valid.
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(authorities).flatten().collect();
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(certificates.iter().cloned());
    let algorithms = config.crypto_provider().signature_verification_algorithms;
    let mut config = config.clone();
    let verifier = AnyName { authorities, certificates, algorithms };
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    config
}

/// Advice for the user, if the connection has failed because of the server's certificate.
pub(super) fn remedy(error: &io::Error) -> Option<&'static str> {
    let error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    let Some(Error::InvalidCertificate(error)) = error else { return None };
    if matches!(error, CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }) {
        return Some("the certificate is for another name; to accept it, add --source-any-name");
    }
    let CertificateError::Other(OtherError(error)) = error else { return None };
    let error = error.downcast_ref::<webpki::Error>()?;
    if *error == webpki::Error::CaUsedAsEndEntity {
        return Some(
            "the server has signed its own certificate; to accept it, name it with --source-ca, and add --source-any-name",
        );
    }
    (*error == webpki::Error::UnsupportedCertVersion).then_some(
        "the certificate has the old version 1; make one of version 3, for example with `openssl x509 -req -extfile`",
    )
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.certificates.contains(end_entity) {
            return Ok(ServerCertVerified::assertion());
        }
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.authorities,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
