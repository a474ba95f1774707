//! A Pub/Sub subscription that moves to another server when its server fails.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use redis::{Msg, RedisResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep_until};

use crate::event::Config;
use crate::redis::{refused, value};
use crate::route::{Ended, Route};
use crate::tcp::now;
use crate::upstream::Socket;

/// After this time without a message, the subscriber sends `PING`, so that the server owes an answer.
const PING_AFTER: Duration = Duration::from_secs(5);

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
    route: Route,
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
    #[allow(clippy::needless_pass_by_value, reason = "programs call it so")]
    pub fn new(config: Config) -> io::Result<Self> {
        config.check_servers()?;
        let (channels, patterns) = (Vec::new(), Vec::new());
        Ok(Self { route: Route::new(&config), channels, patterns, connection: None, was_subscribed: false })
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
        self.route.uplink.restart();
        loop {
            let ended = match self.hear().await {
                Ok(notice) => return notice,
                Err(ended) => ended,
            };
            self.connection = None;
            match ended {
                Ended::Refused(text) => return Err(refused(text)),
                Ended::Failed(end, cause) if self.route.fail(end, &cause) => {
                    return Err(self.route.late(cause).into());
                }
                Ended::Failed(..) => {}
            }
        }
    }

    /// Waits for the next notice on one connection.
    async fn hear(&mut self) -> Result<RedisResult<Notice>, Ended> {
        if self.connection.is_none() {
            self.connection = Some(self.subscribe().await?);
        }
        let connection = self.connection.as_mut().expect("connected above");
        loop {
            let frame = connection.next(&mut self.route).await?;
            if let Frame::Error(text) = frame {
                return Err(Ended::refused(text));
            }
            self.route.uplink.restart();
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

    async fn subscribe(&mut self) -> Result<SubscriberConnection, Ended> {
        let mut connection = SubscriberConnection {
            socket: self.route.connect().await?,
            decoder: ReplyDecoder::new(ReplyLimits::default()),
            input: BytesMut::new(),
            missing: self.channels.len() + self.patterns.len(),
            heard_at: now(),
            has_asked: false,
        };
        for (command, names) in [("SUBSCRIBE", &self.channels), ("PSUBSCRIBE", &self.patterns)] {
            if !names.is_empty() {
                let words = std::iter::once(command.into()).chain(names.iter().cloned());
                connection.send(&Vec::from_iter(words)).await?;
            }
        }
        Ok(connection)
    }
}

impl SubscriberConnection {
    async fn send(&mut self, words: &[Bytes]) -> Result<(), Ended> {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, words);
        let sent = async {
            self.socket.write_all_buf(&mut bytes).await?;
            self.socket.flush().await
        };
        sent.await.map_err(|error| Ended::unavailable(&error))
    }

    async fn next(&mut self, route: &mut Route) -> Result<Frame, Ended> {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.input).map_err(|it| Ended::unavailable(&it))? {
                return Ok(frame);
            }
            let owes_answer = self.has_asked || self.missing > 0;
            tokio::select! {
                biased;
                read = self.socket.read_buf(&mut self.input) => match read {
                    Ok(0) => return Err(Ended::unavailable(&"the connection was closed")),
                    Ok(_) => self.has_asked = false,
                    Err(error) => return Err(Ended::unavailable(&error)),
                },
                ended = route.watch_silence(|| false), if owes_answer => return Err(ended),
                () = sleep_until(self.heard_at + PING_AFTER), if !owes_answer => {
                    self.has_asked = true;
                    self.send(&["PING".into()]).await?;
                }
            }
            self.heard_at = now();
            route.end_silence();
        }
    }
}
