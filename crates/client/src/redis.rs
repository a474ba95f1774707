//! The interface of the crate `redis`, with writes that run exactly once.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Encoder, Frame, Protocol};
use redis::aio::ConnectionLike;
use redis::{Cmd, ErrorKind, RedisError, RedisFuture, RedisResult, Value};

use crate::event::Config;
use crate::pipeline::{Pipeline, Unanswered};

/// A connection for the crate [`redis`] whose writes run exactly once, even if servers crash. That includes
/// pipelines, transactions and scripts.
///
/// ```no_run
/// use quorate_client::tcp::Redis;
/// use redis::AsyncCommands;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let mut db = Redis::connect(["10.0.0.1:6379", "10.0.0.2:6379", "10.0.0.3:6379"])?;
/// let stock: i64 = db.decr("stock", 1).await?;
/// let (stock, orders): (i64, u64) =
///     redis::pipe().atomic().decr("stock", 1).rpush("orders", "17").query_async(&mut db).await?;
/// # Ok(())
/// # }
/// ```
///
/// Clones share one connection and one session. A task that watches keys, or runs a blocking command such as
/// `BLPOP`, needs a `Redis` of its own.
///
/// If no server answers for 30 seconds ([`Self::retry_for`]), a command fails, and [`RedisError::is_timeout`]
/// is true. The command may have run, or may still run. After `SESSIONEXPIRED`, the command may have run,
/// too.
///
/// A background task on the current runtime does the work. When the last clone is dropped, the task closes
/// the session and ends.
#[derive(Debug, Clone)]
pub struct Redis {
    pipeline: Pipeline,
}

impl Redis {
    /// Creates a client of the cluster with these servers, each as `HOST:PORT`. The client connects when it
    /// is used.
    ///
    /// # Errors
    /// If there is no server address, or one is malformed.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> io::Result<Self> {
        Self::with_config(Config::new(servers))
    }

    /// Like [`Self::connect`], with TLS or a login. Of the other settings, only [`Config::calls_max`] and
    /// [`Config::reply_bytes_max`] apply.
    ///
    /// # Errors
    /// If there is no server address, or one is malformed.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn with_config(config: Config) -> io::Result<Self> {
        Ok(Self { pipeline: Pipeline::new(config)? })
    }

    /// Drops this clone, and waits until all others are dropped and the session is closed. A program should
    /// do that before its runtime ends, or the session stays until it expires.
    pub async fn close(self) {
        self.pipeline.close().await;
    }

    /// Sets how long commands are retried if no server answers.
    #[must_use]
    pub fn retry_for(self, time: Duration) -> Self {
        Self { pipeline: self.pipeline.retry_for(time) }
    }

    /// Sends encoded commands, and returns their answers without the first `skipped` answers.
    pub(crate) async fn request(&self, commands: Vec<u8>, skipped: usize) -> RedisResult<Vec<Value>> {
        let mut answers = self.pipeline.request(commands).await?.into_iter();
        // If a command of a transaction was refused, its answer holds the reason.
        for refused in answers.by_ref().take(skipped) {
            value(refused)?.extract_error()?;
        }
        answers.map(value).collect()
    }
}

impl ConnectionLike for Redis {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            let answers = self.request(command.get_packed_command(), 0).await?;
            answers.into_iter().next().unwrap_or(Value::Nil).extract_error()
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a redis::Pipeline,
        offset: usize,
        _count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(self.request(pipeline.get_packed_pipeline(), offset))
    }

    fn get_db(&self) -> i64 {
        0
    }
}

/// Converts a frame to a value of the crate `redis`.
pub(crate) fn value(answer: Frame) -> RedisResult<Value> {
    Ok(match answer {
        Frame::Simple(text) if text == "OK" => Value::Okay,
        Frame::Simple(text) => Value::SimpleString(String::from_utf8_lossy(&text).into_owned()),
        Frame::Integer(number) => Value::Int(number),
        Frame::Bulk(text) => Value::BulkString(text.into()),
        Frame::Null => Value::Nil,
        Frame::Array(items) => Value::Array(items.into_iter().map(value).collect::<RedisResult<_>>()?),
        // The types for these frames depend on the features of the crate `redis`, so its parser builds them.
        rare @ (Frame::Error(_)
        | Frame::Map(_)
        | Frame::Set(_)
        | Frame::Double(_)
        | Frame::Boolean(_)
        | Frame::Verbatim { .. }
        | Frame::Push(_)
        | Frame::BigNumber(_)) => {
            let mut bytes = BytesMut::new();
            Encoder::new(&mut bytes, Protocol::Resp3).frame(&rare);
            redis::parse_redis_value(&bytes)?
        }
    })
}

impl From<Unanswered> for RedisError {
    fn from(why: Unanswered) -> Self {
        let text = why.to_string();
        match why {
            Unanswered::TooMany(_) => (ErrorKind::Client, "this command was not sent", text).into(),
            Unanswered::Unsendable(_) => {
                (ErrorKind::InvalidClientConfig, "this command cannot be sent", text).into()
            }
            Unanswered::Refused(error) => refused(error),
            Unanswered::Late { .. } => io::Error::new(io::ErrorKind::TimedOut, text).into(),
            Unanswered::Closed => (ErrorKind::Io, "the runtime of this connection has ended").into(),
        }
    }
}

/// Converts the text of a server's error.
pub(crate) fn refused(text: Bytes) -> RedisError {
    let error = value(Frame::Error(text)).and_then(Value::extract_error);
    error.err().unwrap_or_else(|| (ErrorKind::Io, "a server has refused the connection").into())
}
