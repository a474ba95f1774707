//! The TLS configuration for connections of clients.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use quorate_basis::certificates::{provider, read_certificates};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};

use super::certificates::Certificates;
use super::proxies::{ClientsOrProxies, Proxies};

/// Builds the verifier for the certificates of clients. If `client_ca` is given, each client needs a
/// certificate from an authority in that file, unless it is one of `proxies`.
pub(super) fn verifier(
    client_ca: Option<&Path>,
    proxies: Option<Proxies>,
) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    Ok(match client_ca {
        None => Arc::new(NoClientAuth),
        Some(path) => {
            let mut trusted = RootCertStore::empty();
            for authority in read_certificates(path).context("--client-ca")? {
                trusted.add(authority)?;
            }
            let clients =
                WebPkiClientVerifier::builder_with_provider(Arc::new(trusted), Arc::new(provider()))
                    .build()?;
            match proxies {
                Some(proxies) => Arc::new(ClientsOrProxies { clients, proxies }),
                None => clients,
            }
        }
    })
}

/// Builds the configuration that shows this certificate to clients.
pub(super) fn config(
    certificates: Certificates,
    verifier: Arc<dyn ClientCertVerifier>,
) -> anyhow::Result<Arc<ServerConfig>> {
    let verifies_clients = verifier.offer_client_auth();
    // TLS early data (0-RTT) stays off: an attacker could record and replay it, and a write would run twice.
    let mut server = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates.chain, certificates.key)
        .context("the certificate for clients")?;
    assert_eq!(server.max_early_data_size, 0, "early data is off by default");
    if verifies_clients {
        // A resumed TLS session skips the verifier, so a client could log in after its certificate has
        // expired.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
    }
    Ok(Arc::new(server))
}
