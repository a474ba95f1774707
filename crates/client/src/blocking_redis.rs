//! The interface of the crate `redis` for programs without an async runtime.

use std::io;
use std::time::Duration;

use redis::{ConnectionLike, RedisResult, Value};
use tokio::runtime::{Builder, Runtime};

use crate::event::Config;
use crate::subscription::Notice;
use crate::tcp;

fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_io().enable_time().build()
}

/// Like [`tcp::Redis`], but each command blocks the thread until it is answered.
///
/// ```no_run
/// use quorate_client::blocking::Redis;
/// use redis::Commands;
///
/// let mut db = Redis::connect(["10.0.0.1:6379", "10.0.0.2:6379", "10.0.0.3:6379"])?;
/// let stock: i64 = db.decr("stock", 1)?;
/// let (left,): (i64,) = redis::transaction(&mut db, &["stock"], |db, pipe| {
///     let stock: i64 = db.get("stock")?;
///     pipe.set("stock", stock / 2).ignore().get("stock").query(db)
/// })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// The client has its own runtime, which runs on the calling thread and only during commands. Dropping the
/// client closes its session, which blocks for one write, and for a few seconds if the server is silent.
#[derive(Debug)]
pub struct Redis {
    /// `None` only while the client is dropped.
    redis: Option<tcp::Redis>,
    runtime: Runtime,
}

impl Drop for Redis {
    fn drop(&mut self) {
        if let Some(redis) = self.redis.take() {
            self.runtime.block_on(async {
                // The runtime must first notice if the server has closed the connection since the last
                // command.
                tokio::task::yield_now().await;
                redis.close().await;
            });
        }
    }
}

impl Redis {
    /// Creates a client of the cluster with these servers, each as `HOST:PORT`. The client connects when it
    /// is used.
    ///
    /// # Errors
    /// If there is no server address, one is malformed, or the operating system has no more file descriptors.
    pub fn connect<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> io::Result<Self> {
        Self::with_config(Config::new(servers))
    }

    /// Like [`Self::connect`], with TLS or a login. Of the other settings, only [`Config::calls_max`] and
    /// [`Config::reply_bytes_max`] apply.
    ///
    /// # Errors
    /// If there is no server address, one is malformed, or the operating system has no more file descriptors.
    pub fn with_config(config: Config) -> io::Result<Self> {
        let runtime = runtime()?;
        let redis = {
            let _entered = runtime.enter();
            tcp::Redis::with_config(config)?
        };
        Ok(Self { redis: Some(redis), runtime })
    }

    /// Sets how long commands are retried if no server answers.
    #[must_use]
    pub fn retry_for(mut self, time: Duration) -> Self {
        self.redis = self.redis.take().map(|redis| redis.retry_for(time));
        self
    }
}

impl ConnectionLike for Redis {
    fn req_packed_command(&mut self, command: &[u8]) -> RedisResult<Value> {
        let answers = self.req_packed_commands(command, 0, 1)?;
        answers.into_iter().next().unwrap_or(Value::Nil).extract_error()
    }

    fn req_packed_commands(
        &mut self,
        commands: &[u8],
        offset: usize,
        _count: usize,
    ) -> RedisResult<Vec<Value>> {
        let redis = self.redis.as_ref().expect("the client is not being dropped");
        self.runtime.block_on(redis.request(commands.to_vec(), offset))
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        redis::cmd("PING").exec(self).is_ok()
    }

    fn is_open(&self) -> bool {
        true
    }
}

/// Like [`tcp::Subscription`], but blocks the thread until there is a message.
#[derive(Debug)]
pub struct Subscription {
    subscription: tcp::Subscription,
    runtime: Runtime,
}

impl Subscription {
    /// Wraps an async subscription, which names the servers and the channels.
    ///
    /// # Errors
    /// If the operating system has no more file descriptors.
    pub fn new(subscription: tcp::Subscription) -> io::Result<Self> {
        Ok(Self { subscription, runtime: runtime()? })
    }

    /// Waits for the next message.
    ///
    /// # Errors
    /// If no server answers for 30 seconds, or the user has no permission. The next call tries again.
    pub fn receive(&mut self) -> RedisResult<Notice> {
        self.runtime.block_on(self.subscription.receive())
    }
}
