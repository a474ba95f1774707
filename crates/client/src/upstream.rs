//! Connections and health checks for callers that speak the Redis protocol themselves, such as the proxy.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::connection::{Stream, Target, connect, log_in};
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

/// How a server without a majority begins its answer to `GROUP VERDICT`.
const NOT_SERVING: &str = "Not serving";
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
}

impl Upstream {
    /// Begins without a proof for the login.
    #[must_use]
    pub fn new(servers: Vec<Arc<str>>, tls: Option<Tls>, login: Option<Login>) -> Self {
        Self { servers, tls, login, proof: LoginProof::default() }
    }

    /// Returns a copy with these certificates and this login. It keeps the proof if the login is the same.
    #[must_use]
    pub fn renewed(&self, tls: Option<Tls>, login: Option<Login>) -> Self {
        let proof = if login == self.login { self.proof.clone() } else { LoginProof::default() };
        Self { servers: self.servers.clone(), tls, login, proof }
    }

    /// Connects to a server and logs in. The inner error is the server's refusal of the login.
    ///
    /// # Errors
    /// If no connection can be established.
    pub async fn connect(&self, server: &Arc<str>) -> io::Result<Result<Box<dyn Socket>, Refusal>> {
        let target = Target { server: server.clone(), tls: self.tls.clone(), login: None };
        let mut socket: Box<dyn Socket> = match connect(&target).await?.0 {
            Stream::Plain(stream) => Box::new(stream),
            Stream::Encrypted(stream) => stream,
        };
        Ok(self.log_in(&mut socket).await?.map(|()| socket))
    }

    /// Logs in, if there is a login. The inner error is the server's refusal.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn log_in(&self, mut socket: &mut dyn Socket) -> io::Result<Result<(), Refusal>> {
        let Some(login) = &self.login else { return Ok(Ok(())) };
        log_in(&mut socket, login, self.proof.get()).await
    }

    /// Whether the server's process has ended: its machine refuses connections. This holds from a crash until
    /// the restart.
    pub async fn has_ended(&self, server: &Arc<str>) -> bool {
        let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        matches!(timeout(SILENCE, TcpStream::connect(&**server)).await, Ok(Err(error)) if refused(&error))
    }

    /// Checks that the server can serve. Also returns the server's refusal of the login, if any. A server that
    /// only refuses the login counts as healthy.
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
                call(&mut socket, &session.login).await.ok()?;
            }
            call(&mut socket, &[&b"SESSION"[..], b"CLOSE", &session.id]).await.ok()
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
        let answer = call(&mut socket, &["DBSIZE"]).await?;
        if !matches!(&answer, Frame::Error(text) if !Relay::is_temporary(text)) {
            return Ok(Ok(answer));
        }
        // The user has no permission for `DBSIZE`. A server sends that refusal even without a majority, so
        // the refusal shows nothing. `GROUP VERDICT` needs no permission.
        loop {
            let verdict = call(&mut socket, &["GROUP", "VERDICT"]).await?;
            if !matches!(&verdict, Frame::Array(items) if items.first() == Some(&Frame::bulk(NOT_SERVING))) {
                return Ok(Ok(verdict));
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    }
}

async fn call(socket: &mut Box<dyn Socket>, words: &[impl AsRef<[u8]>]) -> io::Result<Frame> {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, words);
    socket.write_all_buf(&mut bytes).await?;
    socket.flush().await?;
    let mut decoder = ReplyDecoder::new(ReplyLimits::default());
    loop {
        match decoder.decode(&mut bytes).map_err(io::Error::other)? {
            Some(frame) => return Ok(frame),
            None if socket.read_buf(&mut bytes).await? == 0 => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => {}
        }
    }
}
