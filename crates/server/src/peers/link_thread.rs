//! The thread that encrypts, writes and reads for the links, if the server has socket threads. It serves no
//! clients, so no client can delay a heartbeat. Connecting and greetings stay on the main thread.

use std::cell::OnceCell;
use std::future::pending;
use std::io;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

/// The handle of the link thread. If the thread was not started, the main thread does its work.
#[derive(Default)]
pub(crate) struct LinkThread(OnceCell<Handle>);

impl LinkThread {
    /// Starts the thread, which ends with the process. Must be called before the first connection.
    pub(crate) fn start(&self) -> io::Result<()> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        assert!(self.0.set(runtime.handle().clone()).is_ok(), "the thread is started once");
        std::thread::Builder::new()
            .name("links".to_owned())
            .spawn(move || runtime.block_on(pending::<()>()))?;
        Ok(())
    }

    pub(super) fn is_started(&self) -> bool {
        self.0.get().is_some()
    }

    /// Registers this socket with the runtime of the link thread.
    pub(super) fn adopt(&self, stream: TcpStream) -> io::Result<TcpStream> {
        let Some(runtime) = self.0.get() else { return Ok(stream) };
        let stream = stream.into_std()?;
        let _entered = runtime.enter();
        TcpStream::from_std(stream)
    }

    /// Runs `work` on the link thread. The work is cancelled if the caller stops waiting.
    pub(super) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let Some(runtime) = self.0.get() else { return work.await };
        let mut task = JoinSet::new();
        task.spawn_on(work, runtime);
        task.join_next().await.and_then(Result::ok).expect("a panic ends the process")
    }
}
