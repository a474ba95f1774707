//! Reads certificates and keys from PEM files, and explains what is wrong with such a file.

use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor};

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

/// The encoded object identifier of the curve P-521.
const P_521: [u8; 7] = [0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];
/// The tag of a URI among the names of X.509.
const URI: yasna::Tag = yasna::Tag { tag_class: yasna::TagClass::ContextSpecific, tag_number: 6 };

/// Why the certificates of this authority fail the handshake, although OpenSSL accepts them.
pub fn unsupported_part(authority: &TrustAnchor<'_>) -> Option<&'static str> {
    if authority.subject_public_key_info.windows(P_521.len()).any(|bytes| bytes == P_521) {
        return Some(
            "has a key on the curve P-521, so all its certificates fail. Use P-256, P-384, Ed25519 or RSA",
        );
    }
    // The constraints are lists of subtrees, and a subtree begins with its name.
    let lists = elements(authority.name_constraints.as_deref()?);
    let subtrees = lists.iter().flat_map(|list| elements(list.value()));
    let mut names = subtrees.filter_map(|subtree| elements(subtree.value()).into_iter().next());
    names.any(|name| name.tag() == URI).then_some(
        "has a name constraint for URIs, so its certificates with a URI fail. Use an authority without it",
    )
}

/// The elements in this content of a DER sequence; none if it is malformed.
fn elements(content: &[u8]) -> Vec<yasna::models::TaggedDerValue> {
    let sequence =
        yasna::construct_der(|writer| writer.write_sequence(|writer| writer.next().write_der(content)));
    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method is not generic over lifetimes")]
    yasna::parse_der(&sequence, |reader| reader.collect_sequence_of(|element| element.read_tagged_der()))
        .unwrap_or_default()
}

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
    reason = "the alternative takes minutes to compile, see docs/internals/design/security.md"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unsupported(key: &[u8], constraints: Option<&[u8]>) -> Option<&'static str> {
        let subject = [].as_slice().into();
        unsupported_part(&TrustAnchor {
            subject,
            subject_public_key_info: key.into(),
            name_constraints: constraints.map(Into::into),
        })
    }

    #[test]
    fn only_the_curve_p_521_and_constraints_for_uris_are_unsupported() {
        let p_384 = b"\x30\x10\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x22";
        let p_521 = [&p_384[..17], b"\x23"].concat();
        assert!(unsupported(&p_521, None).unwrap().contains("P-521"));
        // Permitted are the DNS name `a`, and then the URI `b`.
        assert!(
            unsupported(p_384, Some(b"\xa0\x0a\x30\x03\x82\x01a\x30\x03\x86\x01b")).unwrap().contains("URIs")
        );
        for harmless in [None, Some(b"\xa0\x05\x30\x03\x82\x01a".as_slice()), Some(b"\xa0\x7f\x86")] {
            assert_eq!(unsupported(p_384, harmless), None);
        }
    }
}
