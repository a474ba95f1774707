//! The key file of a cluster: the certificate and the private key of an authority that signs the certificates
//! of its servers. Anyone who has this file can run a server of the cluster.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use quorate_raft::NodeId;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::CertificateDer;

use crate::certificates;

/// How long the authority is valid. No one has to renew it.
const AUTHORITY_VALID_FOR: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// The prefix of the name that identifies one server in its certificate.
pub const NODE_PREFIX: &str = "node-";

/// A parsed cluster key, which issues certificates.
pub struct ClusterKey {
    issuer: Issuer<'static, KeyPair>,
    /// All authorities in the file. The first authority signs. The other authorities are trusted too, so that
    /// the key can be rotated.
    pub authorities: Vec<CertificateDer<'static>>,
}

impl ClusterKey {
    /// Generates a key, and returns the text of a new key file.
    pub fn create() -> anyhow::Result<String> {
        let key = new_key()?;
        let certificate = authority(&key).self_signed(&key)?;
        Ok(format!("{}{}", certificate.pem(), key.serialize_pem()))
    }

    /// Reads the text of a key file.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let authorities = certificates::certificates(text.as_bytes())?;
        let key = certificates::private_key(text.as_bytes())?;
        let key = KeyPair::try_from(&key).context("its private key is invalid")?;
        Ok(Self { issuer: Issuer::new(authority(&key), key), authorities })
    }

    /// Issues a certificate for one server, and returns it with its private key. `cluster_name` is in the
    /// certificates of all servers. `names` are the names by which clients find the server.
    pub fn issue(
        &self,
        node: NodeId,
        cluster_name: &str,
        mut names: Vec<String>,
        valid_for: Duration,
    ) -> anyhow::Result<(Certificate, KeyPair)> {
        names.extend([cluster_name.to_owned(), node_name(node, cluster_name)]);
        self.issue_for_names(&format!("Quorate server {}", node.get()), names, valid_for)
    }

    /// Issues a certificate for exactly these names. Without the name that the certificates of all servers
    /// contain, its owner cannot join the cluster.
    pub fn issue_for_names(
        &self,
        subject: &str,
        names: Vec<String>,
        valid_for: Duration,
    ) -> anyhow::Result<(Certificate, KeyPair)> {
        let key = new_key()?;
        let mut server = CertificateParams::new(names)?;
        server.distinguished_name = name(subject);
        server.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        server.use_authority_key_identifier_extension = true;
        limit(&mut server, valid_for);
        Ok((server.signed_by(&key, &self.issuer)?, key))
    }

    /// Issues a client certificate, and returns it with its private key. Servers do not accept such a
    /// certificate from a peer.
    pub fn issue_for_client(
        &self,
        client: &str,
        valid_for: Duration,
    ) -> anyhow::Result<(Certificate, KeyPair)> {
        let key = new_key()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = name(client);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        limit(&mut params, valid_for);
        Ok((params.signed_by(&key, &self.issuer)?, key))
    }
}

/// The name of one server in its certificate.
pub fn node_name(node: NodeId, cluster_name: &str) -> String {
    format!("{NODE_PREFIX}{}.{cluster_name}", node.get())
}

fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// The certificate of the authority with this key. Issued certificates name their authority by its subject,
/// so the subject is unique and depends only on the key.
fn authority(key: &KeyPair) -> CertificateParams {
    let point = &key.public_key_raw()[1..];
    let digits: String = point.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    let mut authority = CertificateParams::default();
    authority.distinguished_name = name(&format!("Quorate cluster {digits}"));
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    limit(&mut authority, AUTHORITY_VALID_FOR);
    authority
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name
}

fn limit(certificate: &mut CertificateParams, valid_for: Duration) {
    // The certificate is valid from 1970 on, because the clocks of other machines may be behind.
    certificate.not_before = SystemTime::UNIX_EPOCH.into();
    certificate.not_after = (SystemTime::now() + valid_for).into();
}
