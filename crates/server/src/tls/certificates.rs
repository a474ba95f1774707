//! The certificate that a server shows to others, and the authorities that it trusts. Both come from files,
//! which are read again when they change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow, bail};
use quorate_basis::certificates::{
    AUTHORITIES_FILE, CERTIFICATE_FILE, KEY_FILE, private_key, provider, read_certificates,
};
use quorate_basis::cluster_key::ClusterKey;
use quorate_basis::text_file;
use quorate_basis::wording::utc;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::config::ServeConfig;

/// The validity of a certificate that a server issues to itself. It is so long that a clock without a
/// battery, which starts in 1970, does not lock the server out. A short validity would protect nothing: the
/// server keeps the key with which it issues the next certificate.
const OWN_VALID_FOR: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
const PROXY_SUBJECT: &str = "Quorate proxy";
/// A server warns if a certificate expires within this number of days.
pub(crate) const EXPIRY_WARNING_DAYS: u64 = 14;
pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The end of the year 9999, as the time since 1970. Certificates that never expire name this date.
const FAR_FUTURE: Duration = Duration::from_secs(253_402_300_800);

const _: () = assert!(EXPIRY_WARNING_DAYS * DAY.as_secs() < OWN_VALID_FOR.as_secs());

/// The source of a server's certificate.
#[derive(Clone, Debug)]
pub(crate) enum CertificateSource {
    /// The server issues its own certificate with this key file.
    ClusterKey(PathBuf),
    /// An external authority issues the certificate, which is stored in this directory.
    Directory(PathBuf),
}

/// A certificate with its private key, and the authorities that sign the certificates of the other servers.
pub(crate) struct Certificates {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) authorities: Vec<CertificateDer<'static>>,
}

impl CertificateSource {
    pub(super) fn read(&self, config: &ServeConfig) -> anyhow::Result<Certificates> {
        match self {
            Self::ClusterKey(path) => {
                let cluster_key = read_cluster_key(path)?;
                let (certificate, key) =
                    cluster_key.issue(config.id, &config.peer_name, names(config), OWN_VALID_FOR)?;
                let chain = vec![certificate.der().clone()];
                Ok(Certificates { chain, key: key.into(), authorities: cluster_key.authorities })
            }
            Self::Directory(directory) => {
                let key_file = directory.join(KEY_FILE);
                let authorities = directory.join(AUTHORITIES_FILE);
                Ok(Certificates {
                    chain: read_certificates(&directory.join(CERTIFICATE_FILE))?,
                    key: read_key(&key_file)?,
                    authorities: if authorities.exists() {
                        read_certificates(&authorities)?
                    } else {
                        Vec::new()
                    },
                })
            }
        }
    }

    /// Reads the certificate for the machine's proxy. A certificate that is issued here does not let its
    /// owner join the cluster.
    pub(super) fn read_for_proxy(&self, config: &ServeConfig) -> anyhow::Result<Certificates> {
        let Self::ClusterKey(path) = self else { return self.read(config) };
        let cluster_key = read_cluster_key(path)?;
        let (certificate, key) =
            cluster_key.issue_for_names(PROXY_SUBJECT, proxy_names(config), OWN_VALID_FOR)?;
        Ok(Certificates {
            chain: vec![certificate.der().clone()],
            key: key.into(),
            authorities: cluster_key.authorities,
        })
    }

    /// The certificate of [`Self::read_for_proxy`] and its private key, in PEM.
    pub(super) fn pem_for_proxy(&self, config: &ServeConfig) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
        match self {
            Self::ClusterKey(path) => {
                let (certificate, key) = read_cluster_key(path)?.issue_for_names(
                    PROXY_SUBJECT,
                    proxy_names(config),
                    OWN_VALID_FOR,
                )?;
                Ok((certificate.pem().into(), key.serialize_pem().into()))
            }
            Self::Directory(directory) => {
                let read = |name| text_file::read_bytes(&directory.join(name));
                Ok((read(CERTIFICATE_FILE)?, read(KEY_FILE)?))
            }
        }
    }

    /// The modification times of the files, to detect changes.
    pub(super) fn modified(&self) -> Vec<Option<SystemTime>> {
        match self {
            Self::ClusterKey(path) => vec![modified(path)],
            Self::Directory(directory) => [CERTIFICATE_FILE, KEY_FILE, AUTHORITIES_FILE]
                .map(|name| modified(&directory.join(name)))
                .to_vec(),
        }
    }
}

fn proxy_names(config: &ServeConfig) -> Vec<String> {
    [names(config), vec![super::proxies::proxy_name(&config.peer_name)]].concat()
}

fn read_cluster_key(path: &Path) -> anyhow::Result<ClusterKey> {
    let of_file = || path.display().to_string();
    ClusterKey::parse(&text_file::read(path).with_context(of_file)?).with_context(of_file)
}

fn read_key(path: &Path) -> anyhow::Result<PrivateKeyDer<'static>> {
    let name = path.display();
    let text = text_file::read_bytes(path).with_context(|| name.to_string())?;
    if String::from_utf8_lossy(&text).contains("ENCRYPTED") {
        bail!("{name} is encrypted: remove its password with `openssl pkey -in {name} -out NEW`");
    }
    let key = private_key(&text).with_context(|| name.to_string())?;
    provider().key_provider.load_private_key(key.clone_key()).with_context(|| {
        format!("{name}: use a key for RSA, Ed25519, or ECDSA with the curve P-256 or P-384")
    })?;
    Ok(key)
}

/// Every name under which others may look for this server.
fn names(config: &ServeConfig) -> Vec<String> {
    let addresses = [config.client_address(), config.listen.clone(), config.peer_advertise().clone()];
    let own = addresses.into_iter().filter(|address| !address.is_unspecified()).map(|address| address.host);
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let names: BTreeSet<String> = own.chain(local).chain(config.tls_names.iter().cloned()).collect();
    names.into_iter().collect()
}

/// When a file was written. `None` if it does not exist.
pub(super) fn modified(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).and_then(|file| file.modified()).ok()
}

impl Certificates {
    pub(super) fn trusted(&self) -> anyhow::Result<RootCertStore> {
        let mut trusted = RootCertStore::empty();
        for authority in &self.authorities {
            trusted.add(authority.clone())?;
        }
        Ok(trusted)
    }

    /// Checks that other servers will accept this certificate.
    pub(super) fn check(&self, cluster_name: &str) -> anyhow::Result<()> {
        if self.authorities.is_empty() {
            bail!(
                "{AUTHORITIES_FILE} is missing: it names the authorities that sign the certificates of servers"
            );
        }
        let verified = self.verify(SystemTime::now());
        if let Err(webpki::Error::CertExpired { not_after, .. }) = verified {
            let end = utc(not_after.as_secs() * 1_000);
            bail!("the certificate of this server has expired on {end}: replace its files");
        }
        verified.context("the certificate of this server is invalid")?;
        let name =
            ServerName::try_from(cluster_name).with_context(|| format!("--peer-name {cluster_name}"))?;
        let certificate = EndEntityCert::try_from(&self.chain[0])?;
        certificate.verify_is_valid_for_subject_name(&name).map_err(|_| {
            anyhow!(
                "the certificate of this server does not contain the name {cluster_name}, so other servers would refuse it"
            )
        })
    }

    /// When the certificate expires, in seconds since 1970.
    pub(super) fn expires_s(&self) -> Option<u64> {
        // Verify at a date when every certificate has expired. The error contains the date of expiry.
        let Err(webpki::Error::CertExpired { not_after, .. }) =
            self.verify(SystemTime::UNIX_EPOCH + FAR_FUTURE)
        else {
            return None;
        };
        Some(not_after.as_secs())
    }

    fn verify(&self, time: SystemTime) -> Result<(), webpki::Error> {
        let time =
            UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
        match self.verify_at(time) {
            // The clock of this machine may be slow.
            Err(webpki::Error::CertNotValidYet { not_before, .. }) => self.verify_at(not_before),
            result => result,
        }
    }

    fn verify_at(&self, time: UnixTime) -> Result<(), webpki::Error> {
        let anchors =
            self.authorities.iter().map(webpki::anchor_from_trusted_cert).collect::<Result<Vec<_>, _>>()?;
        let algorithms = provider().signature_verification_algorithms;
        let certificate = EndEntityCert::try_from(&self.chain[0])?;
        for usage in [KeyUsage::server_auth(), KeyUsage::client_auth()] {
            certificate.verify_for_usage(
                algorithms.all,
                &anchors,
                &self.chain[1..],
                time,
                usage,
                None,
                None,
            )?;
        }
        Ok(())
    }
}
