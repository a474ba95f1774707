//! The thread that encrypts, writes and reads for the links, if the server has socket threads. It has no clients, so none can delay a
//! heartbeat. Connecting and greetings stay on the main loop.

use std::cell::OnceCell;
use std::future::pending;
use std::io;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

/// See the module. Unless it was started, the main loop does its work.
#[derive(Default)]
pub(crate) struct LinkThread(OnceCell<Handle>);

impl LinkThread {
    /// Must come before the first connection. The thread ends with the process.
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

    /// The thread hears when this socket is ready.
    pub(super) fn adopt(&self, stream: TcpStream) -> io::Result<TcpStream> {
        let Some(runtime) = self.0.get() else { return Ok(stream) };
        let stream = stream.into_std()?;
        let _entered = runtime.enter();
        TcpStream::from_std(stream)
    }

    /// Does this work on the thread. It ends if the caller stops waiting.
    pub(super) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let Some(runtime) = self.0.get() else { return work.await };
        let mut task = JoinSet::new();
        task.spawn_on(work, runtime);
        task.join_next().await.and_then(Result::ok).expect("a panic ends the process")
    }
}
