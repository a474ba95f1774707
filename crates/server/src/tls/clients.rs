//! The TLS configuration for connections of clients.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use quorate_basis::certificates::{provider, read_certificates, unsupported_part};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};

use super::certificates::Certificates;
use super::proxies::{ClientsOrProxies, Proxies};
use crate::config::ServeConfig;

/// Builds the verifier for the certificates of clients. With `--client-ca`, a certificate must come from an
/// authority in that file, or belong to one of `proxies`.
pub(super) fn verifier(
    config: &ServeConfig,
    proxies: Proxies,
) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    let Some(path) = &config.client_ca else { return Ok(Arc::new(NoClientAuth)) };
    let trusted = Arc::new(authorities(path)?);
    let clients = WebPkiClientVerifier::builder_with_provider(trusted, Arc::new(provider())).build()?;
    Ok(Arc::new(ClientsOrProxies { clients, proxies, is_required: config.requires_certificate() }))
}

fn authorities(client_ca: &Path) -> anyhow::Result<RootCertStore> {
    let mut trusted = RootCertStore::empty();
    for authority in read_certificates(client_ca).context("--client-ca")? {
        trusted.add(authority)?;
    }
    Ok(trusted)
}

impl ServeConfig {
    /// A warning for each authority in `--client-ca` whose certificates would fail the handshake.
    pub fn client_ca_warnings(&self) -> Vec<String> {
        // The check of the certificates reports a file that cannot be read.
        let Some(Ok(trusted)) = self.client_ca.as_deref().map(authorities) else { return Vec::new() };
        let warning = |(number, authority)| {
            Some(format!("authority {number} in --client-ca {}", unsupported_part(authority)?))
        };
        (1..).zip(&trusted.roots).filter_map(warning).collect()
    }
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
