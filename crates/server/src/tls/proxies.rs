//! With `--client-ca`, the proxies and the tools on the machines need a certificate too. They have one from
//! the cluster's authority, which must not open the port to the other certificates of that authority.

use std::sync::Arc;

use quorate_basis::certificate_users::CertificateUsers;
use rustls::DistinguishedName;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};

use super::certificates::Certificates;
use crate::config::ServeConfig;

/// The name in the certificate that a proxy issues from the cluster key.
pub(super) fn proxy_name(cluster_name: &str) -> String {
    format!("proxy.{cluster_name}")
}

/// Recognises the proxies of this cluster.
#[derive(Clone, Debug)]
pub(super) struct Proxies {
    authority: Arc<dyn ClientCertVerifier>,
    /// A proxy's certificate has one of these names. With `--peer-certs`, it is that of a server.
    names: [ServerName<'static>; 2],
}

impl Proxies {
    pub(super) fn new(for_peers: &Certificates, cluster_name: &str) -> anyhow::Result<Self> {
        let provider = Arc::new(quorate_basis::certificates::provider());
        Ok(Self {
            authority: WebPkiClientVerifier::builder_with_provider(for_peers.trusted()?.into(), provider)
                .build()?,
            names: [proxy_name(cluster_name).try_into()?, cluster_name.to_owned().try_into()?],
        })
    }

    fn is_named_in(&self, certificate: &CertificateDer<'_>) -> bool {
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|parsed| self.names.iter().any(|name| verify_server_name(&parsed, name).is_ok()))
    }

    /// The rule of `--client-cert-user`, if that is set. A name alone makes no proxy, because the authority
    /// of the clients may issue any name.
    pub(super) fn users(&self, config: &ServeConfig) -> Option<CertificateUsers> {
        let proxies = self.clone();
        let is_of_proxy = Arc::new(move |chain: &[CertificateDer<'_>]| {
            chain.split_first().is_some_and(|(own, others)| {
                proxies.is_named_in(own)
                    && proxies.authority.verify_client_cert(own, others, UnixTime::now()).is_ok()
            })
        });
        Some(CertificateUsers { field: config.client_cert_user?, is_of_proxy })
    }
}

/// Accepts the certificates that `clients` accepts, and those of `proxies`.
#[derive(Debug)]
pub(super) struct ClientsOrProxies {
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    pub(super) proxies: Proxies,
    /// A client without a certificate is refused.
    pub(super) is_required: bool,
}

impl ClientCertVerifier for ClientsOrProxies {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.clients.verify_client_cert(certificate, others, now).or_else(|refusal| {
            match self.proxies.is_named_in(certificate) {
                true => self.proxies.authority.verify_client_cert(certificate, others, now),
                false => Err(refusal),
            }
        })
    }

    verify_signatures_with!(clients);
}
