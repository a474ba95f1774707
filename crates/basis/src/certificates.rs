//! Reads certificates and keys from PEM files, and explains what is wrong with such a file.

use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text_file;

/// The default of `--peer-name`.
pub const PEER_NAME: &str = "server.quorate.internal";
/// The certificate in the directory of `--peer-certs`.
///
/// cert-manager uses the same file names.
pub const CERTIFICATE_FILE: &str = "tls.crt";
/// The private key in the directory of `--peer-certs`.
pub const KEY_FILE: &str = "tls.key";
/// The authorities that sign the certificates of the other servers, in the directory of `--peer-certs`.
pub const AUTHORITIES_FILE: &str = "ca.crt";

/// All certificates in a file; at least one.
pub fn read_certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let of_file = || path.display().to_string();
    certificates(&text_file::read_bytes(path).with_context(of_file)?).with_context(of_file)
}

/// All certificates in this content of a file; at least one.
pub fn certificates(text: &[u8]) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|error| explain(&error))?;
    if found.is_empty() {
        bail!(
            "it contains no certificate. It must be in the format PEM, which begins with -----BEGIN CERTIFICATE-----"
        );
    }
    Ok(found)
}

/// The first private key in this content of a file.
pub fn private_key(text: &[u8]) -> anyhow::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(text).map_err(|error| explain(&error))
}

fn explain(error: &pem::Error) -> anyhow::Error {
    if matches!(error, pem::Error::MissingSectionEnd { .. }) {
        return anyhow!("the end of the file is missing: copy it again");
    }
    // Only a missing key causes this error, because a list of certificates can be empty.
    if matches!(error, pem::Error::NoItemsFound) {
        return anyhow!("it contains no private key");
    }
    anyhow!("the file is damaged, copy it again: {error}")
}

/// The cryptography provider for all TLS connections.
#[expect(
    deprecated,
    reason = "the alternative takes minutes to compile, see docs/internals/decisions/0031-ring.md"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
