//! The Clerk for programs without an async runtime. It blocks on [`tcp::Clerk`].

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

#[cfg(feature = "redis")]
pub use crate::blocking_redis::{Redis, Subscription};
use crate::event::Config;
use crate::message::{Failure, Operation, Reply};
use crate::tcp;

/// Like [`tcp::Clerk`], but each call blocks the thread until it ends.
///
/// The Clerk has its own runtime, which runs on the calling thread and only during calls. The methods panic
/// on a thread that already runs a runtime: use [`tcp::Clerk`] there.
#[derive(Debug)]
pub struct Clerk {
    clerk: tcp::Clerk,
    // This field comes last, because the Clerk's task must be dropped before its runtime.
    runtime: Runtime,
}

impl Clerk {
    /// Creates a client of the cluster with these servers, each as `HOST:PORT`. The client connects at the
    /// first call.
    ///
    /// # Errors
    /// If there is no server address, one is malformed, or the operating system has no more file descriptors.
    pub fn connect<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> io::Result<Self> {
        Self::with_config(Config::new(servers))
    }

    /// Like [`Self::connect`], with other settings than the defaults.
    ///
    /// # Errors
    /// If there is no server address, one is malformed, or the operating system has no more file descriptors.
    ///
    /// # Panics
    /// If a limit of the configuration is 0.
    pub fn with_config(config: Config) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let clerk = {
            let _entered = runtime.enter();
            tcp::Clerk::with_config(config)?
        };
        Ok(Self { clerk, runtime })
    }

    /// Sets a value.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<(), Failure> {
        self.runtime.block_on(self.clerk.put(key, value, timeout))
    }

    /// Appends to a value and returns the new length in bytes.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub fn append(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<u64, Failure> {
        self.runtime.block_on(self.clerk.append(key, value, timeout))
    }

    /// Deletes a key and returns whether it existed.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub fn delete(&self, key: impl Into<Bytes>, timeout: Duration) -> Result<bool, Failure> {
        self.runtime.block_on(self.clerk.delete(key, timeout))
    }

    /// Reads a value; `None` if the key does not exist.
    ///
    /// # Errors
    /// If no server answered in time, or the request was refused.
    pub fn get(&self, key: impl Into<Bytes>, timeout: Duration) -> Result<Option<Bytes>, Failure> {
        self.runtime.block_on(self.clerk.get(key, timeout))
    }

    /// Closes the session, so that the cluster can forget it. Call this before a short-lived program exits.
    /// Does nothing if a write is in flight or in doubt.
    ///
    /// # Errors
    /// If the session could not be closed. The session then remains until it expires.
    pub fn close(&self, timeout: Duration) -> Result<(), Failure> {
        self.runtime.block_on(self.clerk.close(timeout))
    }

    /// Runs any operation.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub fn call(&self, operation: Operation, timeout: Duration) -> Result<Reply, Failure> {
        self.runtime.block_on(self.clerk.call(operation, timeout))
    }
}
