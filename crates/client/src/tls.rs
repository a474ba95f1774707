//! Encrypted connections to the servers.

use std::error::Error;
use std::fmt;
use std::io;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// How a client encrypts its connections, and which servers it trusts.
#[derive(Clone)]
pub struct Tls(Arc<ClientConfig>);

impl Tls {
    /// Trusts servers whose certificate one of these authorities has signed. `authorities` is the content of
    /// a PEM file, such as `quorate certs ca` prints it.
    ///
    /// `identity` is the certificate of this client and its private key, also in PEM, if the servers ask for
    /// one.
    ///
    /// # Errors
    /// If a certificate or the key is invalid.
    pub fn new(authorities: &[u8], identity: Option<(&[u8], &[u8])>) -> io::Result<Self> {
        let mut trusted = RootCertStore::empty();
        for authority in CertificateDer::pem_slice_iter(authorities) {
            trusted.add(authority.map_err(invalid)?).map_err(invalid)?;
        }
        if trusted.is_empty() {
            return Err(invalid("there is no certificate of an authority"));
        }
        #[expect(deprecated, reason = "the servers use it, too")]
        let provider = rustls::crypto::ring::default_provider();
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .map_err(invalid)?
            .with_root_certificates(trusted);
        let config = match identity {
            None => config.with_no_client_auth(),
            Some((certificates, key)) => {
                let chain = CertificateDer::pem_slice_iter(certificates).collect::<Result<Vec<_>, _>>();
                let key = PrivateKeyDer::from_pem_slice(key).map_err(invalid)?;
                config.with_client_auth_cert(chain.map_err(invalid)?, key).map_err(invalid)?
            }
        };
        Ok(Self(Arc::new(config)))
    }

    /// The settings for rustls.
    #[must_use]
    pub fn config(&self) -> &Arc<ClientConfig> {
        &self.0
    }

    /// The name that the certificate of this server must contain. `server` is `HOST:PORT`.
    ///
    /// # Errors
    /// If the host is neither a name nor an address.
    pub fn name_of(server: &str) -> io::Result<ServerName<'static>> {
        let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        ServerName::try_from(host.to_owned()).map_err(invalid)
    }

    pub(crate) async fn connect(&self, server: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        TlsConnector::from(Arc::clone(&self.0)).connect(Self::name_of(server)?, stream).await
    }
}

/// Uses a configuration of rustls as it is.
impl From<Arc<ClientConfig>> for Tls {
    fn from(config: Arc<ClientConfig>) -> Self {
        Self(config)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

/// Two values are equal if one is a clone of the other.
impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Tls {}

fn invalid(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}
