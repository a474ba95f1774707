//! The certificates and the password of the proxy. As with a server, their files can be replaced while the
//! proxy runs.

use std::sync::Arc;
use std::time::Duration;

use quorate_basis::certificate_users::CertificateUsers;
use quorate_client::{Login, Tls};
use rustls::ServerConfig;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::groups::Groups;

/// Time between two checks of the files.
const READ_EVERY: Duration = Duration::from_secs(1);

/// How the proxy encrypts its connections to the servers, and logs in.
#[derive(Debug, Clone)]
pub struct Secrets {
    /// The TLS settings for the connections to servers. `None` leaves these connections unencrypted.
    pub tls: Option<Tls>,
    /// The proxy's own login. `None` if each client logs in itself.
    pub login: Option<Login>,
    /// The TLS settings for the connections of clients, if the proxy has a certificate.
    pub for_clients: Option<ClientTls>,
}

/// How the proxy encrypts the connections of its clients.
#[derive(Debug, Clone)]
pub struct ClientTls {
    /// The proxy's certificate, and the certificates that clients need.
    pub config: Arc<ServerConfig>,
    /// Set if the certificate of a client logs it in. Servers believe that only from the proxy of a machine.
    pub users: Option<CertificateUsers>,
}

/// Reads the files again. Returns `None` if they have not changed.
pub type Renew = Box<dyn FnMut() -> anyhow::Result<Option<Secrets>> + Send>;

/// Looks for changed files as long as the proxy runs. After an error, the old secrets stay.
pub(crate) async fn watch(groups: Arc<Groups>, mut renew: Renew) {
    let mut last_error = String::new();
    loop {
        sleep(READ_EVERY).await;
        // Reading may block, because a file may be on a network file system.
        let Ok((found, again)) = spawn_blocking(move || (renew(), renew)).await else { return };
        renew = again;
        let error = match found {
            Ok(Some(secrets)) => {
                info!("read the certificates and the password again");
                groups.renew(&secrets);
                String::new()
            }
            Ok(None) => String::new(),
            Err(error) => format!("{error:#}"),
        };
        if !error.is_empty() && error != last_error {
            warn!("continuing with the old certificates and password: {error}");
        }
        last_error = error;
    }
}
