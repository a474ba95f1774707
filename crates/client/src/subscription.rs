//! A Pub/Sub subscription that moves to another server when its server fails.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use redis::{Msg, RedisResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::connection::{Stream, Target, connect};
use crate::conversation::Conversation;
use crate::event::Config;
use crate::pause::Pauses;
use crate::pipeline::{CONNECT_TIMEOUT, PAUSE_MS, RETRY_FOR, Unanswered};
use crate::redis::{refused, value};
use crate::servers::Servers;
use crate::tcp::{now, seed};
use crate::upstream::Socket;

/// After this time without a message, the subscriber sends `PING`. If the silence lasts as long again, the
/// subscriber leaves the server.
const SILENCE: Duration = Duration::from_secs(5);

/// An event of a subscription.
#[derive(Debug)]
pub enum Notice {
    /// A message.
    Message(Msg),
    /// The connection has ended, and the subscription continues on another connection. Messages may be
    /// missing.
    Gap,
}

/// Receives the messages of channels. If the server fails, the subscription continues on another server, and
/// reports a [`Notice::Gap`].
///
/// ```no_run
/// use quorate_client::{Config, tcp::{Notice, Subscription}};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let servers = Config::new(["10.0.0.1:6379", "10.0.0.2:6379"]);
/// let mut news = Subscription::new(servers)?.channel("news").pattern("shop:*");
/// loop {
///     match news.receive().await? {
///         Notice::Message(message) => println!("{}", message.get_payload::<String>()?),
///         Notice::Gap => println!("read the state again"),
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Subscription {
    config: Config,
    servers: Servers,
    pauses: Pauses,
    channels: Vec<Bytes>,
    patterns: Vec<Bytes>,
    connection: Option<SubscriberConnection>,
    /// An earlier connection was subscribed, so messages may be missing.
    was_subscribed: bool,
}

struct SubscriberConnection {
    socket: Box<dyn Socket>,
    decoder: ReplyDecoder,
    input: BytesMut,
    /// How many subscriptions the server has not yet confirmed.
    missing: usize,
    heard_at: Instant,
    has_asked: bool,
}

impl std::fmt::Debug for SubscriberConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SubscriberConnection").field("missing", &self.missing).finish_non_exhaustive()
    }
}

impl Subscription {
    /// A subscription without channels. Only the servers, the TLS settings and the login of `config` apply.
    ///
    /// # Errors
    /// If there is no server address, or one is malformed.
    pub fn new(config: Config) -> io::Result<Self> {
        config.check_servers()?;
        let (servers, pauses) =
            (Servers::from_any(&config.servers, seed()), Pauses::new(PAUSE_MS.0, PAUSE_MS.1, seed()));
        let (channels, patterns) = (Vec::new(), Vec::new());
        Ok(Self { config, servers, pauses, channels, patterns, connection: None, was_subscribed: false })
    }

    /// Adds a channel. Takes effect with the next connection, so name all channels before the first
    /// [`Self::receive`].
    #[must_use]
    pub fn channel(mut self, name: impl Into<Bytes>) -> Self {
        self.channels.push(name.into());
        self
    }

    /// Adds all channels that match a pattern, such as `shop:*`.
    #[must_use]
    pub fn pattern(mut self, pattern: impl Into<Bytes>) -> Self {
        self.patterns.push(pattern.into());
        self
    }

    /// Waits for the next message. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// If no server answers for 30 seconds, or the user has no permission. The next call tries again.
    pub async fn receive(&mut self) -> RedisResult<Notice> {
        let (mut failing_since, mut failures) = (None, 0);
        loop {
            let server = self.servers.preferred();
            let cause = match self.hear().await {
                Ok(notice) => return notice,
                Err(cause) => cause,
            };
            self.connection = None;
            self.servers.avoid(&server);
            failures += 1;
            if now().duration_since(*failing_since.get_or_insert_with(now)) >= RETRY_FOR {
                let (servers, cause) = (self.config.servers.join(", "), format!("{server}: {cause}"));
                return Err(Unanswered::Late { servers, cause }.into());
            }
            sleep(Duration::from_millis(self.pauses.next_ms(failures))).await;
        }
    }

    /// Waits for the next notice. After the outer error (`io::Error`), another server may answer. The inner
    /// error is final.
    async fn hear(&mut self) -> io::Result<RedisResult<Notice>> {
        if self.connection.is_none() {
            match self.subscribe().await? {
                Ok(connection) => self.connection = Some(connection),
                Err(text) => return refusal(text),
            }
        }
        let connection = self.connection.as_mut().expect("connected above");
        loop {
            let Some(frame) = connection.next().await? else { continue };
            if let Frame::Error(text) = frame {
                self.connection = None;
                return refusal(text);
            }
            let Frame::Array(parts) = frame else { continue };
            let kind = parts.first().and_then(Frame::as_text).cloned().unwrap_or_default();
            if kind.ends_with(b"message") {
                let message = value(Frame::Array(parts)).map(Msg::from_owned_value);
                if let Some(message) = message.transpose() {
                    return Ok(message.map(Notice::Message));
                }
            } else if kind.ends_with(b"subscribe") {
                connection.missing = connection.missing.saturating_sub(1);
                if connection.missing == 0 && std::mem::replace(&mut self.was_subscribed, true) {
                    return Ok(Ok(Notice::Gap));
                }
            }
        }
    }

    async fn subscribe(&self) -> io::Result<Result<SubscriberConnection, Bytes>> {
        let target = Target {
            server: self.servers.preferred(),
            tls: self.config.tls.clone(),
            login: self.config.login.clone(),
        };
        let (stream, login) =
            timeout(CONNECT_TIMEOUT, connect(&target)).await.map_err(|_| io::ErrorKind::TimedOut)??;
        if let Err(refusal) = login {
            return Ok(Err(refusal.text.into()));
        }
        let mut socket: Box<dyn Socket> = match stream {
            Stream::Plain(stream) => Box::new(stream),
            Stream::Encrypted(stream) => stream,
        };
        let mut output = BytesMut::new();
        for (command, names) in [("SUBSCRIBE", &self.channels), ("PSUBSCRIBE", &self.patterns)] {
            if !names.is_empty() {
                let words: Vec<Bytes> =
                    std::iter::once(command.into()).chain(names.iter().cloned()).collect();
                encode_command(&mut output, &words);
            }
        }
        socket.write_all_buf(&mut output).await?;
        socket.flush().await?;
        Ok(Ok(SubscriberConnection {
            socket,
            decoder: ReplyDecoder::new(ReplyLimits::default()),
            input: BytesMut::new(),
            missing: self.channels.len() + self.patterns.len(),
            heard_at: now(),
            has_asked: false,
        }))
    }
}

/// Converts a server's error. A temporary error becomes an `io::Error`, after which another server is tried.
fn refusal(text: Bytes) -> io::Result<RedisResult<Notice>> {
    if Conversation::is_temporary(&text) {
        return Err(io::Error::other(String::from_utf8_lossy(&text).into_owned()));
    }
    Ok(Err(refused(text)))
}

impl SubscriberConnection {
    /// The next frame; `None` if there is none yet.
    async fn next(&mut self) -> io::Result<Option<Frame>> {
        if let Some(frame) = self.decoder.decode(&mut self.input).map_err(io::Error::other)? {
            return Ok(Some(frame));
        }
        match timeout_at(self.heard_at + SILENCE, self.socket.read_buf(&mut self.input)).await {
            Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(Ok(_)) => self.has_asked = false,
            Ok(Err(error)) => return Err(error),
            Err(_) if self.has_asked => return Err(io::ErrorKind::TimedOut.into()),
            Err(_) => {
                let mut ping = BytesMut::new();
                encode_command(&mut ping, &["PING"]);
                self.has_asked = true;
                self.socket.write_all_buf(&mut ping).await?;
                self.socket.flush().await?;
            }
        }
        self.heard_at = now();
        Ok(None)
    }
}
