//! Accepts clients.

use std::fmt::Display;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_basis::certificate_users::Bearer;
use quorate_basis::log_throttle::LogThrottle;
use quorate_basis::open_files;
use quorate_resp::phrases::DEMANDS_TLS;
use rustix::fs::Mode;
use rustix::process::umask;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream, lookup_host};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::warn;

use crate::client_socket::ClientStream;
use crate::connector::{CertifiedUser, ClientOrigin};
use crate::groups::Groups;
use crate::nodes::NodePort;
use crate::threads::Threads;
use crate::{Address, ClientTls, PlainClients, client, connector};

/// Pause after an error, for example because no more files can be opened.
const PAUSE: Duration = Duration::from_millis(100);
/// The most clients that may wait to be accepted. Further clients would try again only after a second.
const BACKLOG: u32 = 4_096;
/// How long a client may take to begin the TLS handshake, and again to finish it.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);
/// How long a client whose certificate is refused may take to close its side.
const REFUSED_WAIT: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection. No command begins with this byte.
const HANDSHAKE: u8 = 0x16;

/// The most clients that a proxy serves at once.
#[derive(Debug, Clone, Copy)]
pub struct ClientLimit {
    pub(crate) with_sharing: usize,
    /// Before servers that share no connections, each client also needs a file descriptor for each group.
    without_sharing: usize,
}

impl ClientLimit {
    /// Raises the limit of open files for `wanted` clients, and returns how many clients that limit allows.
    pub fn up_to(wanted: usize, groups: u8) -> Self {
        let sockets = 1 + usize::from(groups);
        let files = open_files::raise_limit(sockets.saturating_mul(wanted));
        Self { with_sharing: files.min(wanted), without_sharing: files.div_ceil(sockets) }
    }
}

/// Waits while another client could leave too few file descriptors for the connections to servers.
async fn wait_for_files(groups: &Groups, places: &Semaphore) {
    let limit = groups.at(0).settings.clients_max;
    for group in groups.all() {
        while limit.with_sharing - places.available_permits() >= limit.without_sharing
            && connector::needs_own_connections(group).await
        {
            sleep(PAUSE).await;
        }
    }
}

pub(crate) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    pub(crate) async fn bind(address: &Address) -> io::Result<Self> {
        match address {
            Address::Tcp(address) => listen(address).await.map(Self::Tcp),
            Address::Unix(path) => {
                remove_old_socket(path).await?;
                // Only the proxy's user may open the socket, because its clients get the permissions of the
                // proxy.
                let usual = umask(Mode::from_raw_mode(0o177));
                let listener = UnixListener::bind(path);
                umask(usual);
                Ok(Self::Unix(listener?))
            }
        }
    }

    /// Accepts clients while `places` has permits. `node` is set if this is a port for clients of Redis
    /// Cluster.
    pub(crate) async fn accept(
        self,
        groups: Arc<Groups>,
        threads: Arc<Threads>,
        places: Arc<Semaphore>,
        node: Option<NodePort>,
    ) {
        loop {
            wait_for_files(&groups, &places).await;
            let place = places.clone().acquire_owned().await.expect("the semaphore is never closed");
            match self.next().await {
                Ok(arrival) => {
                    let (groups, node) = (groups.clone(), node.clone());
                    threads.spawn(async move {
                        // An error only concerns this client.
                        let _ = arrival.serve(groups, node).await;
                        drop(place);
                    });
                }
                Err(error) => {
                    warn!("cannot accept a client: {error}");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    async fn next(&self) -> io::Result<Arrival> {
        match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // Without TCP keepalive, the blocking command of a client that has lost power could take an
                // element from a list two hours later.
                quorate_sockets::listener::prepare(&stream)?;
                Ok(Arrival::Tcp(stream.into_std()?))
            }
            Self::Unix(listener) => Ok(Arrival::Unix(listener.accept().await?.0.into_std()?)),
        }
    }
}

/// A client that has just connected. Its socket belongs to no thread yet.
enum Arrival {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl Arrival {
    async fn serve(self, groups: Arc<Groups>, mut node: Option<NodePort>) -> io::Result<()> {
        let address = if let Self::Tcp(stream) = &self { stream.peer_addr().ok() } else { None };
        let (socket, user): (Box<dyn ClientStream>, CertifiedUser) = match self {
            Self::Unix(stream) => (Box::new(UnixStream::from_std(stream)?), None),
            Self::Tcp(stream) => {
                let stream = TcpStream::from_std(stream)?;
                if let Some(node) = node.as_mut().filter(|node| node.address.is_unspecified()) {
                    node.address.host = stream.local_addr()?.ip().to_canonical().to_string();
                }
                match groups.tls() {
                    Some(tls) => Box::pin(secure(stream, tls, groups.at(0).settings.plain_clients)).await?,
                    None => (Box::new(stream), None),
                }
            }
        };
        client::serve(groups, socket, ClientOrigin { user, address }, node).await;
        Ok(())
    }
}

/// Encrypts the connection if the client begins a TLS handshake, and refuses a client that must do so.
async fn secure(
    mut stream: TcpStream,
    tls: ClientTls,
    plain: PlainClients,
) -> io::Result<(Box<dyn ClientStream>, CertifiedUser)> {
    let mut first = [0];
    let address = stream.peer_addr()?;
    let is_local = quorate_sockets::listener::is_local(address, stream.local_addr()?);
    let may_be_plain = plain == PlainClients::All || plain == PlainClients::Local && is_local;
    // Such a client gets no time limit, because Redis libraries open connections long before they use them.
    timeout(if may_be_plain { Duration::MAX } else { HANDSHAKE_WAIT }, stream.peek(&mut first)).await??;
    if first == [HANDSHAKE] {
        let handshake = timeout(HANDSHAKE_WAIT, TlsAcceptor::from(tls.config).accept(stream)).await;
        let handshake =
            handshake.unwrap_or_else(|_| Err(io::Error::other("the TLS handshake took too long")));
        let mut stream = handshake.inspect_err(|error| warn_of_refusal(address, error))?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        return match tls.users.filter(|_| !chain.is_empty()).map(|users| users.bearer(chain)).transpose() {
            Ok(bearer) => Ok((Box::new(stream), bearer.and_then(Bearer::into_user))),
            Err(refusal) => {
                warn_of_refusal(address, &refusal);
                let refuse = async {
                    stream.write_all(format!("-{refusal}\r\n").as_bytes()).await?;
                    stream.shutdown().await?;
                    // Closing with unread commands could discard the answer.
                    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
                };
                timeout(REFUSED_WAIT, refuse).await??;
                Err(io::ErrorKind::PermissionDenied.into())
            }
        };
    }
    if may_be_plain {
        return Ok((Box::new(stream), None));
    }
    let refusal = match plain == PlainClients::Refused {
        true => format!("-ERR this proxy accepts only encrypted connections: {DEMANDS_TLS} (rediss://)\r\n"),
        false => {
            format!("-ERR this proxy has a certificate, so clients on other machines must {DEMANDS_TLS}\r\n")
        }
    };
    stream.write_all(refusal.as_bytes()).await?;
    Err(io::ErrorKind::PermissionDenied.into())
}

/// A client often cannot show why its handshake has failed, so the operator needs the reason.
fn warn_of_refusal(client: SocketAddr, reason: &dyn Display) {
    thread_local! {
        static LOG: LogThrottle = LogThrottle::default();
    }
    LOG.with(|log| log.warn(format_args!("refused client {client}: {reason}")));
}

async fn listen(address: &str) -> io::Result<TcpListener> {
    let address = lookup_host(address).await?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Otherwise a restarted proxy could not bind the port while earlier connections are in `TIME_WAIT`.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Removes the socket file that an earlier proxy has left behind, but no other file and no socket in use.
async fn remove_old_socket(path: &Path) -> io::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file exists and is no socket"));
    }
    match UnixStream::connect(path).await {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another process listens there")),
        Err(_) => fs::remove_file(path),
    }
}
