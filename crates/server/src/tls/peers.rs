//! TLS between servers. Both sides prove that they belong to the cluster before any message is read.

use std::io;
use std::sync::Arc;

use quorate_basis::certificates::provider;
use quorate_basis::cluster_key::{NODE_PREFIX, node_name};
use quorate_raft::NodeId;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, ClientConfig, DistinguishedName, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use webpki::EndEntityCert;

use super::certificates::Certificates;

/// Opens and accepts connections to other servers.
#[derive(Clone)]
pub struct PeerTls {
    /// Every certificate of a server of this cluster contains this name.
    cluster_name: String,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl PeerTls {
    pub(super) fn new(certificates: &Certificates, cluster_name: &str) -> anyhow::Result<Self> {
        let trusted = Arc::new(certificates.trusted()?);
        let provider = Arc::new(provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted), Arc::clone(&provider));
        let verifier = ServersOnly { inner: verifier.build()?, cluster_name: cluster_name.to_owned() };
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_single_cert(certificates.chain.clone(), certificates.key.clone_key())?;
        // With a session ticket, a server could connect after its certificate is no longer accepted.
        server.send_tls13_tickets = 0;
        let verifier = WebPkiServerVerifier::builder_with_provider(trusted, Arc::clone(&provider)).build()?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyClock(verifier)))
            .with_client_auth_cert(certificates.chain.clone(), certificates.key.clone_key())?;
        let (acceptor, connector) = (Arc::new(server).into(), Arc::new(client).into());
        Ok(Self { cluster_name: cluster_name.to_owned(), acceptor, connector })
    }

    /// Accepts a connection if the other side is a server of this cluster.
    pub async fn accept(self, stream: TcpStream) -> Result<server::TlsStream<TcpStream>, String> {
        self.acceptor.accept(stream).await.map_err(|error| unproven(&error))
    }

    /// Connects to a server of this cluster. Its certificate names the cluster, not the host.
    pub async fn connect(self, stream: TcpStream) -> Result<client::TlsStream<TcpStream>, String> {
        self.connector
            .connect(server_name(&self.cluster_name), stream)
            .await
            .map_err(|error| unproven(&error))
    }

    /// Checks that the server `node` may use this certificate: it must name that server, or no server at all.
    pub(crate) fn check_node(
        &self,
        certificates: Option<&[CertificateDer<'_>]>,
        node: NodeId,
    ) -> Result<(), String> {
        let certificate = certificates.and_then(<[_]>::first).ok_or("it has no certificate")?;
        let certificate = EndEntityCert::try_from(certificate).map_err(|error| error.to_string())?;
        let mut nodes = certificate.valid_dns_names().filter(|name| name.starts_with(NODE_PREFIX)).peekable();
        if nodes.peek().is_none() || nodes.any(|name| name == node_name(node, &self.cluster_name)) {
            return Ok(());
        }
        Err(format!("it says that it is node {}, but its certificate belongs to another server", node.get()))
    }
}

/// Explains why the TLS connection failed. If the other side refuses the certificate of this server, the
/// error arrives only after the handshake.
pub(crate) fn unproven(error: &io::Error) -> String {
    let expired = "has expired: replace the files of its --peer-certs, and check the clocks";
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => format!("its certificate {expired}"),
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => {
            format!("it says that the certificate of this server {expired}")
        }
        Some(_) => format!(
            "the two servers cannot prove to each other that they belong to the same cluster ({error}): they need the same \
             --cluster-key"
        ),
        // The process has ended, or the network is broken. That says nothing about the certificates.
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it has closed the connection during the handshake".to_owned()
        }
        None => error.to_string(),
    }
}

fn server_name(name: &str) -> ServerName<'static> {
    ServerName::try_from(name.to_owned()).expect("checked when the certificates were read")
}

/// Verifies a certificate. A certificate that is not valid yet is verified for the time at which it becomes
/// valid, because a server with a slow clock must be able to connect. Certificates that have expired are
/// refused.
fn with_slow_clock<V>(
    now: UnixTime,
    verify: impl Fn(UnixTime) -> Result<V, rustls::Error>,
) -> Result<V, rustls::Error> {
    match verify(now) {
        Err(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext {
            not_before, ..
        })) => verify(not_before),
        result => result,
    }
}

/// Checks the certificate of a server to which this server connects.
#[derive(Debug)]
struct AnyClock(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyClock {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        with_slow_clock(now, |now| self.0.verify_server_cert(certificate, others, name, ocsp, now))
    }

    verify_signatures_with!(0);
}

/// Accepts only certificates of servers: the same authority may also sign those of clients.
#[derive(Debug)]
struct ServersOnly {
    inner: Arc<dyn ClientCertVerifier>,
    cluster_name: String,
}

impl ClientCertVerifier for ServersOnly {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = with_slow_clock(now, |now| self.inner.verify_client_cert(certificate, others, now))?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, &server_name(&self.cluster_name))?;
        Ok(verified)
    }

    verify_signatures_with!(inner);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wrong_certificate_is_blamed_on_the_key() {
        let tls = |error: rustls::Error| io::Error::new(io::ErrorKind::InvalidData, error);
        for (error, text) in [
            (
                tls(rustls::Error::InvalidCertificate(CertificateError::Expired)),
                "its certificate has expired",
            ),
            (
                tls(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)),
                "certificate of this server has expired",
            ),
            (tls(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)), "same --cluster-key"),
            (io::ErrorKind::UnexpectedEof.into(), "closed the connection"),
            (io::Error::from_raw_os_error(104), "reset"),
        ] {
            assert!(unproven(&error).contains(text), "{}", unproven(&error));
        }
    }
}
