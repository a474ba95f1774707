//! Connections and health checks for callers that speak the Redis protocol themselves, such as the proxy.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_resp::Frame;
use quorate_resp::phrases::NOT_SERVING;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::clusters::KnownClusters;
use crate::connection::{Stream, Target, call, connect, log_in, verify};
use crate::event::Login;
use crate::failover::Finding;
use crate::message::Refusal;
use crate::relay::{Relay, ReleasedSession};
use crate::tls::Tls;

/// How long a server may be silent before a client library checks it, and how long a question may take.
pub const SILENCE: Duration = Duration::from_secs(1);

/// How long closing a session may take when its client has left. After that, the session is left to expire.
pub(crate) const CLOSING_TIMEOUT: Duration = Duration::from_secs(2);

/// After this time without a command, a connection may have ended unnoticed ([`Relay::was_idle`]).
pub const IDLE_AFTER: Duration = Duration::from_secs(5);

/// The pause before a server without a majority is asked again. An election may be about to end.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A connection, encrypted or not.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// A group's proof that a password has logged in before. It is empty until a server has issued it. A login
/// with the proof does not wait behind wrong passwords from the same address.
pub type LoginProof = Arc<OnceLock<Bytes>>;

/// The servers, and how to connect to them.
#[derive(Debug, Clone)]
pub struct Upstream {
    /// The addresses, each as `HOST:PORT`.
    pub servers: Vec<Arc<str>>,
    /// The TLS settings; `None` leaves the connections unencrypted.
    pub tls: Option<Tls>,
    /// The user and its password, if the servers ask for them.
    pub login: Option<Login>,
    /// The proof for `login`.
    pub proof: LoginProof,
    /// The clusters to which the servers must belong. `None` if the caller verifies the servers itself.
    pub clusters: Option<Arc<KnownClusters>>,
}

impl Upstream {
    /// Begins without a proof for the login.
    #[must_use]
    pub fn new(servers: Vec<Arc<str>>, tls: Option<Tls>, login: Option<Login>) -> Self {
        Self { servers, tls, login, proof: LoginProof::default(), clusters: None }
    }

    /// Refuses the servers of any other cluster than the one that answers first.
    #[must_use]
    pub fn with_one_cluster(self) -> Self {
        Self { clusters: Some(Arc::default()), ..self }
    }

    /// Returns a copy with these certificates and this login. It keeps the proof if the login is the same.
    #[must_use]
    pub fn renewed(&self, tls: Option<Tls>, login: Option<Login>) -> Self {
        let proof = if login == self.login { self.proof.clone() } else { LoginProof::default() };
        Self { tls, login, proof, ..self.clone() }
    }

    /// Connects to a server and logs in. The inner error is the refusal of a server that cannot be used, or
    /// of the login.
    ///
    /// # Errors
    /// If no connection can be established.
    pub async fn connect(&self, server: &Arc<str>) -> io::Result<Result<Box<dyn Socket>, Refusal>> {
        let (tls, login, clusters) = (self.tls.clone(), self.login.clone(), self.clusters.clone());
        let target =
            Target { server: server.clone(), tls, login, proof: self.proof.get().cloned(), clusters };
        let (stream, answer) = connect(&target).await?;
        Ok(answer.map(|()| match stream {
            Stream::Plain(stream) => Box::new(stream) as Box<dyn Socket>,
            Stream::Encrypted(stream) => stream,
        }))
    }

    /// Verifies the server of a connection that [`Self::connect`] has not made. The inner error says why the
    /// server must not be used.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn verify(&self, server: &str, socket: &mut dyn Socket) -> io::Result<Result<(), Refusal>> {
        match &self.clusters {
            Some(clusters) => verify(socket, server, Some(clusters)).await,
            None => Ok(Ok(())),
        }
    }

    /// Logs in, if there is a login. The inner error is the server's refusal.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn log_in(&self, socket: &mut dyn Socket) -> io::Result<Result<(), Refusal>> {
        let Some(login) = &self.login else { return Ok(Ok(())) };
        log_in(socket, login, self.proof.get()).await
    }

    /// Whether the server's process has ended: its machine refuses connections. This holds from a crash until
    /// the restart.
    pub async fn has_ended(&self, server: &Arc<str>) -> bool {
        let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        matches!(timeout(SILENCE, TcpStream::connect(&**server)).await, Ok(Err(error)) if refused(&error))
    }

    /// Checks that the server can serve. Also returns the server's refusal of the login, if any. A server
    /// that only refuses the login counts as healthy.
    pub async fn check(&self, server: &Arc<str>) -> (Finding, Option<String>) {
        match self.ask(server).await {
            Ok(Ok(Frame::Error(text))) => (Finding::of_error(&text), None),
            Ok(Ok(_)) => (Finding::Passed, None),
            Ok(Err(Refusal { text, .. })) => (Finding::of_error(text.as_bytes()), Some(text)),
            Err(error) => (Finding::Failed(error.to_string()), None),
        }
    }

    /// Closes a session on a new connection to this server, or to another if this server is down. If that
    /// fails, the session expires.
    pub(crate) async fn close(self, server: Arc<str>, session: ReleasedSession) {
        let closing = async {
            let mut connected = self.connect(&server).await;
            for other in &self.servers {
                if connected.is_err() && *other != server {
                    connected = self.connect(other).await;
                }
            }
            let mut socket = connected.ok()?.ok()?;
            if !session.login.is_empty() {
                call(&mut socket, &[&session.login]).await.ok()?;
            }
            call(&mut socket, &[&[&b"SESSION"[..], b"CLOSE", &session.id]]).await.ok()
        };
        drop(timeout(CLOSING_TIMEOUT, closing).await);
    }

    /// Sends a read, for which a server needs a majority. The read names no key, because a proxy would ask
    /// only the group of that key.
    async fn ask(&self, server: &Arc<str>) -> io::Result<Result<Frame, Refusal>> {
        let mut socket = match self.connect(server).await? {
            Ok(socket) => socket,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let answer = call(&mut socket, &[&["DBSIZE"]]).await?;
        if !matches!(&answer, Frame::Error(text) if !Relay::is_temporary(text)) {
            return Ok(Ok(answer));
        }
        // The user has no permission for `DBSIZE`. A server sends that refusal even without a majority, so
        // the refusal shows nothing. `GROUP VERDICT` needs no permission.
        loop {
            let verdict = call(&mut socket, &[&["GROUP", "VERDICT"]]).await?;
            if !matches!(&verdict, Frame::Array(items) if items.first() == Some(&Frame::bulk(NOT_SERVING))) {
                return Ok(Ok(verdict));
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    }
}
