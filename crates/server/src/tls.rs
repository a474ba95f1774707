//! Certificates and encrypted connections.

/// The methods of a certificate verifier that leaves the signatures of the handshake to the verifier in its
/// field `$inner`. The verifiers of clients and of servers have these methods, but share no trait.
macro_rules! verify_signatures_with {
    ($inner:tt) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            self.$inner.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            self.$inner.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.$inner.supported_verify_schemes()
        }
    };
}

pub(crate) mod certificates;
mod clients;
mod local_key;
pub(crate) mod machine;
pub(crate) mod peers;
mod proxies;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context as _;
use quorate_basis::certificate_users::{Bearer, CertificateUsers};
use quorate_sockets::TlsThread;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use tokio::task::spawn_blocking;
use tokio_rustls::TlsAcceptor;
use tracing::{info, warn};

use crate::config::ServeConfig;
use certificates::{CertificateSource, DAY, EXPIRY_WARNING_DAYS};
use peers::PeerTls;

/// How often the files are checked for changes.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(10);
/// After this time, a server gets a new certificate even if no file has changed, and warns again if a
/// certificate expires soon.
const RENEW_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

/// The certificates of this server, and the TLS configurations that are built from them.
pub(crate) struct Tls {
    files: Files,
    current: RefCell<Current>,
    /// Performs the TLS handshakes with clients.
    pub(crate) thread: TlsThread,
}

/// The files from which the certificates come.
#[derive(Clone)]
struct Files {
    /// The certificate for connections between servers.
    source: CertificateSource,
    /// The certificate for clients, if it differs from that for servers.
    client_source: Option<CertificateSource>,
    config: ServeConfig,
}

struct Current {
    peers: PeerTls,
    clients: TlsAcceptor,
    client_verifier: Arc<dyn ClientCertVerifier>,
    /// `None` without `--client-cert-user`.
    users: Option<CertificateUsers>,
    /// The bytes that identify this installation, see [`Tls::installation`].
    installation: Vec<u8>,
    modified: Vec<Option<SystemTime>>,
    read: Instant,
    /// The earliest expiry of a certificate, in seconds since 1970, and the setting that names this
    /// certificate.
    expiry: Option<(u64, &'static str)>,
}

impl Tls {
    pub(crate) fn new(config: &ServeConfig) -> anyhow::Result<Self> {
        let files = Files::new(config)?;
        let current = RefCell::new(files.read()?);
        Ok(Self { files, current, thread: TlsThread::start().context("the thread for TLS")? })
    }

    pub(crate) fn peers(&self) -> PeerTls {
        self.current.borrow().peers.clone()
    }

    pub(crate) fn clients(&self) -> TlsAcceptor {
        self.current.borrow().clients.clone()
    }

    /// Whether a client with this chain of certificates would pass a handshake now.
    pub(crate) fn accepts_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        let verifier = &self.current.borrow().client_verifier;
        match chain {
            [] => !verifier.client_auth_mandatory(),
            [own, rest @ ..] => verifier.verify_client_cert(own, rest, UnixTime::now()).is_ok(),
        }
    }

    /// The bearer of this chain of certificates from a handshake. `None` without `--client-cert-user`, or
    /// without a certificate. The error is the reply with which the client is refused.
    pub(crate) fn bearer(&self, chain: &[CertificateDer<'_>]) -> Result<Option<Bearer>, String> {
        let current = self.current.borrow();
        current.users.as_ref().filter(|_| !chain.is_empty()).map(|users| users.bearer(chain)).transpose()
    }

    /// Bytes that identify this installation: the first certificate authority and `--peer-name`. All groups
    /// share their settings, so they have the same bytes, and other installations have different bytes.
    pub(crate) fn installation(&self) -> Vec<u8> {
        self.current.borrow().installation.clone()
    }

    /// The earliest expiry of a certificate, in seconds since 1970.
    pub(crate) fn expires_s(&self) -> Option<u64> {
        self.current.borrow().expiry.map(|(expires_s, _)| expires_s)
    }

    /// The text of a warning, if a certificate expires soon or has expired.
    pub(crate) fn notice(&self) -> Option<String> {
        self.current.borrow().notice()
    }

    /// Reads the files again if one of them has changed, and renews the certificate.
    #[expect(clippy::disallowed_methods, reason = "these files need not be on the disk of the data")]
    pub(crate) async fn refresh(&self) {
        let (before, is_old) = {
            let current = self.current.borrow();
            (current.modified.clone(), current.read.elapsed() >= RENEW_EVERY)
        };
        let files = self.files.clone();
        // The files are read on another thread, because a disk can stall.
        let read = spawn_blocking(move || {
            let modified = files.modified();
            let is_changed = modified != before;
            (is_changed || is_old).then(|| (files.read(), modified, is_changed))
        });
        match read.await {
            Ok(Some((Ok(current), _, is_changed))) => {
                self.current.replace(current);
                if is_changed {
                    info!("read the certificates again");
                }
            }
            Ok(Some((Err(error), modified, _))) => {
                warn!("the old certificates are still used: {error:#}");
                // Do not repeat the warning at the next check.
                let current = &mut *self.current.borrow_mut();
                (current.modified, current.read) = (modified, Instant::now());
            }
            // Nothing has changed, or the server ends.
            Ok(None) | Err(_) => {}
        }
    }
}

impl Current {
    fn notice(&self) -> Option<String> {
        let (expires_s, setting) = self.expiry?;
        let now_s = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let days = expires_s.saturating_sub(now_s) / DAY.as_secs();
        let state = match expires_s <= now_s {
            true => "has expired, so no one accepts it".to_owned(),
            false => format!("expires in less than {} days, and then no one accepts it any more", days + 1),
        };
        let text =
            format!("the certificate of --{setting} {state}. Replace its files; a restart is not necessary");
        (days < EXPIRY_WARNING_DAYS).then_some(text)
    }
}

impl Files {
    fn new(config: &ServeConfig) -> anyhow::Result<Self> {
        let source = match (&config.peer_certs, &config.cluster_key) {
            (Some(directory), _) => CertificateSource::Directory(directory.clone()),
            (None, Some(path)) => CertificateSource::ClusterKey(path.clone()),
            (None, None) => CertificateSource::ClusterKey(local_key::path()?),
        };
        let client_source = config.client_certs.clone().map(CertificateSource::Directory);
        Ok(Self { source, client_source, config: config.clone() })
    }

    fn modified(&self) -> Vec<Option<SystemTime>> {
        let mut modified = self.source.modified();
        modified.extend(self.client_source.iter().flat_map(CertificateSource::modified));
        modified.extend(self.config.client_ca.as_deref().map(certificates::modified));
        modified
    }

    fn read(&self) -> anyhow::Result<Current> {
        let Self { source, client_source, config } = self;
        // The modification times are taken before the files are read, so that the next check notices a change
        // in between.
        let modified = self.modified();
        let for_peers = source.read(config).context("the certificates for connections between servers")?;
        for_peers.check(&config.peer_name)?;
        let mut expiry = for_peers.expires_s().map(|expires| (expires, "peer-certs"));
        let peers = PeerTls::new(&for_peers, &config.peer_name)?;
        let authority = for_peers.authorities.first().map_or(&[][..], |authority| authority);
        let installation = [authority, config.peer_name.as_bytes()].concat();
        let proxies = proxies::Proxies::new(&for_peers, &config.peer_name)?;
        let users = proxies.users(config);
        let for_clients = match client_source {
            Some(source) => source.read(config).context("the certificate for clients")?,
            None => for_peers,
        };
        if client_source.is_some() {
            let other = for_clients.expires_s().map(|expires| (expires, "client-certs"));
            expiry = expiry.into_iter().chain(other).min();
        }
        let client_verifier = clients::verifier(config, proxies)?;
        let clients = clients::config(for_clients, Arc::clone(&client_verifier))?.into();
        let current = Current {
            peers,
            clients,
            client_verifier,
            users,
            installation,
            modified,
            read: Instant::now(),
            expiry,
        };
        if let Some(notice) = current.notice() {
            warn!("{notice}");
        }
        Ok(current)
    }
}
