//! The certificates of a machine's supervisor and proxy. They come from the same settings as those of the
//! machine's servers.

use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Context as _;
use quorate_basis::certificate_users::CertificateUsers;
use quorate_basis::certificates::provider;
use rustls::{ClientConfig, ServerConfig};

use super::peers::PeerTls;
use super::proxies::Proxies;
use super::{Files, clients};
use crate::config::ServeConfig;

/// The TLS configurations of the processes beside a machine's servers.
#[derive(Clone)]
pub struct MachineTls {
    /// For connections between supervisors, which prove that they belong to the cluster as servers do.
    pub peers: PeerTls,
    /// For the clients of the proxy, and of the machine's HTTP port.
    pub for_clients: Arc<ServerConfig>,
    /// The users of the proxy's clients. `None` without `--client-cert-user`.
    pub users: Option<CertificateUsers>,
    /// For connections to the client ports of servers and other proxies.
    pub to_servers: Arc<ClientConfig>,
    files: Files,
    modified: Vec<Option<SystemTime>>,
}

impl MachineTls {
    /// Reads the certificates that these settings of a server name.
    pub fn read(config: &ServeConfig) -> anyhow::Result<Self> {
        let files = Files::new(config)?;
        let modified = files.modified();
        let for_peers =
            files.source.read(config).context("the certificates for connections between servers")?;
        for_peers.check(&config.peer_name)?;
        let own = files.source.read_for_proxy(config)?;
        let shown = files.client_source.as_ref().unwrap_or(&files.source).read_for_proxy(config);
        let shown = shown.context("the certificate for clients")?;
        // The servers show the certificate of `--client-certs`, whose authority may be another one.
        let mut trusted = for_peers.trusted()?;
        trusted
            .add_parsable_certificates(shown.authorities.iter().chain(shown.chain.iter().skip(1)).cloned());
        let to_servers = ClientConfig::builder_with_provider(provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(trusted)
            .with_client_auth_cert(own.chain, own.key)?;
        let proxies = Proxies::new(&for_peers, &config.peer_name)?;
        Ok(Self {
            users: proxies.users(config),
            peers: PeerTls::new(&for_peers, &config.peer_name)?,
            for_clients: clients::config(shown, clients::verifier(config, proxies)?)?,
            to_servers: Arc::new(to_servers),
            files,
            modified,
        })
    }

    /// The certificate of this machine and its private key, in PEM, for a tool on the machine. It lets the
    /// tool pass `--client-ca`, and logs no user in.
    pub fn identity(config: &ServeConfig) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
        Files::new(config)?.source.pem_for_proxy(config)
    }

    /// Reads the files again if one of them has changed, and returns whether it has done so. After an error,
    /// the old certificates stay in use.
    pub fn refresh(&mut self) -> anyhow::Result<bool> {
        let modified = self.files.modified();
        if modified == self.modified {
            return Ok(false);
        }
        self.modified = modified;
        *self = Self::read(&self.files.config)?;
        Ok(true)
    }
}
