//! Opens the connection of one client to a server: a virtual connection if the server shares connections, and
//! a TCP connection otherwise. Each thread has its own shared connections, so that a reply wakes no other
//! thread.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use quorate_client::upstream::{SILENCE, Upstream};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};

use crate::Group;
use crate::link::Transport;
use crate::shared_connection::{SharedConnection, VirtualConnection};

/// After a server has refused to share a connection, it is not asked again for this time. The time is short,
/// because the server may be upgraded, or may only have been full.
const UNSHARED_FOR: Duration = Duration::from_secs(5);
const NEEDS_SHARING: &str = "the server is full, or its version is too old for client-cert-user";

/// The user that the certificate of a client names, with `--client-cert-user`.
pub(crate) type CertifiedUser = Option<Arc<[u8]>>;

/// What the proxy tells a server about a client.
#[derive(Clone, Default)]
pub(crate) struct ClientOrigin {
    pub(crate) user: CertifiedUser,
    /// `None` for a Unix socket.
    pub(crate) address: Option<SocketAddr>,
}

/// What one thread knows about one server.
#[derive(Default)]
enum Sharing {
    #[default]
    Unknown,
    Shared {
        connection: Weak<SharedConnection>,
        /// The certificates with which the connection was opened. New clients must use the current ones.
        upstream: Weak<Upstream>,
    },
    RefusedAt(Instant),
}

impl Sharing {
    fn is_current(&self) -> bool {
        match self {
            Self::Unknown => false,
            Self::Shared { connection, .. } => connection.strong_count() > 0,
            Self::RefusedAt(time) => time.elapsed() < UNSHARED_FOR,
        }
    }
}

/// The lock is held while a shared connection is opened, so that all waiting clients use that connection.
type Slot = Arc<tokio::sync::Mutex<Sharing>>;

/// The shared connections of one thread to the servers of one group, by the address of the server.
#[derive(Default)]
pub(crate) struct Connector(Mutex<HashMap<Arc<str>, Slot>>);

impl Connector {
    fn slot(&self, address: Arc<str>) -> Slot {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|it| it.is_current()));
        all.entry(address).or_default().clone()
    }
}

/// Connects to a server and logs in. The inner error is the server's refusal of the login.
pub(crate) async fn connect(
    group: &Arc<Group>,
    server: usize,
    ClientOrigin { user, address }: &ClientOrigin,
) -> io::Result<Result<Transport, String>> {
    let name = user.as_deref().unwrap_or_default();
    let name_bytes = u8::try_from(name.len()).map_err(io::Error::other)?;
    let Some(mut connection) = open_virtual(group, server, name_bytes).await? else {
        // On a connection of its own, the client would be the default user.
        if user.is_some() {
            return Ok(Err(NEEDS_SHARING.to_owned()));
        }
        let connected = Box::pin(group.servers.connect(server)).await?;
        return Ok(connected.map(Transport::Own).map_err(|refusal| refusal.text));
    };
    connection.write_all(name).await?;
    if let Err(refusal) = group.servers.upstream().log_in(&mut connection).await? {
        return Ok(Err(refusal.text));
    }
    if let Some(known) = group.servers.group() {
        known.verify_for(&mut connection, *address).await?;
    }
    Ok(Ok(Transport::Virtual(connection)))
}

/// Whether a client may need a TCP connection of its own to the server that the group uses at present.
pub(crate) async fn needs_own_connections(group: &Arc<Group>) -> bool {
    let choice = group.health.chosen();
    if choice.is_well() && !group.is_sharing.load(Ordering::Relaxed) {
        // The attempt updates `is_sharing`.
        let _ = timeout(SILENCE, open_virtual(group, choice.server, 0)).await;
    }
    choice.is_well() && !group.is_sharing.load(Ordering::Relaxed)
}

/// `None` if the server does not share connections.
async fn open_virtual(
    group: &Arc<Group>,
    server: usize,
    name_bytes: u8,
) -> io::Result<Option<VirtualConnection>> {
    let slot = group.connectors.own().slot(group.servers.name(server));
    let mut sharing = slot.lock().await;
    let upstream = Arc::downgrade(&group.servers.upstream());
    match &*sharing {
        Sharing::Shared { connection, upstream: opened_with } if opened_with.ptr_eq(&upstream) => {
            if let Some(opened) = connection.upgrade().and_then(|connection| connection.open(name_bytes)) {
                return Ok(Some(opened));
            }
        }
        Sharing::RefusedAt(_) if sharing.is_current() => return Ok(None),
        Sharing::Unknown | Sharing::Shared { .. } | Sharing::RefusedAt(_) => {}
    }
    // The box keeps the state of a TLS handshake out of the attempts of all other clients.
    let begin = Box::pin(async {
        SharedConnection::begin(group, server, group.servers.connect_as_stranger(server).await?).await
    });
    let begun = begin.await?;
    group.is_sharing.store(begun.is_some(), Ordering::Relaxed);
    let Some(connection) = begun else {
        *sharing = Sharing::RefusedAt(Instant::now());
        return Ok(None);
    };
    // The address may lead to another cluster since the last health check.
    if !group.servers.is_of_group() {
        let mut first = connection.open(0).ok_or(io::ErrorKind::ConnectionAborted)?;
        let verified = group.servers.upstream().verify(&group.servers.name(server), &mut first).await?;
        verified.map_err(|refusal| io::Error::other(refusal.text))?;
    }
    *sharing = Sharing::Shared { connection: Arc::downgrade(&connection), upstream };
    connection.open(name_bytes).map(Some).ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
}
