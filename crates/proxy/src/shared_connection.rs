//! A shared connection to a server, and the virtual connections in it. `quorate-multiplex` explains both.
//!
//! Clients only append to the output of the [`Multiplexer`]. The task of the shared connection runs after all
//! clients that are ready, and sends their commands with one system call.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::BytesMut;
use quorate_client::upstream::Socket;
use quorate_multiplex::{Ending, Multiplexer, Side, TICK, VirtualId};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::Group;
use crate::batching::Batching;
use crate::input::Input;

/// A shared connection without virtual connections is closed after this time.
const UNUSED_MAX: Duration = Duration::from_secs(10);
/// The most bytes that are read in one poll, before the clients get their replies.
const READ_BYTES_PER_TURN: usize = 256 << 10;

/// What the task of a shared connection and its virtual connections have in common.
pub(crate) struct SharedConnection {
    /// Only the thread of the connection takes this lock.
    multiplexer: Mutex<Multiplexer>,
    /// Whether the server's process had ended when the connection was lost. Thousands of clients ask at once.
    pub(crate) has_crashed: OnceCell<bool>,
}

impl SharedConnection {
    /// Greets the server on a new socket, and starts the task of the shared connection. `None` if the other
    /// end does not share connections, for example because it is a proxy.
    pub(crate) async fn begin(
        group: &Arc<Group>,
        server: usize,
        mut socket: Box<dyn Socket>,
    ) -> io::Result<Option<Arc<Self>>> {
        let mut multiplexer = Multiplexer::new(Side::Proxy);
        socket.write_all(multiplexer.output()).await?;
        socket.flush().await?;
        multiplexer.sent(multiplexer.output().len());
        while !multiplexer.is_greeted() {
            let mut bytes = BytesMut::new();
            if !matches!(socket.read_buf(&mut bytes).await, Ok(1..)) || multiplexer.receive(&bytes).is_err() {
                return Ok(None);
            }
        }
        let shared = Arc::new(Self { multiplexer: Mutex::new(multiplexer), has_crashed: OnceCell::new() });
        tokio::spawn(shared.clone().run(group.clone(), server, socket));
        Ok(Some(shared))
    }

    fn lock(&self) -> MutexGuard<'_, Multiplexer> {
        self.multiplexer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a virtual connection. `None` if that needs another shared connection. The caller must first
    /// write `name_bytes` bytes with the name of the client's user.
    pub(crate) fn open(self: &Arc<Self>, name_bytes: u8) -> Option<VirtualConnection> {
        Some(VirtualConnection { id: self.lock().open_named(name_bytes)?, shared: self.clone() })
    }

    async fn run(self: Arc<Self>, group: Arc<Group>, server: usize, mut socket: Box<dyn Socket>) {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.lock().wake_for_output(task);
        let (mut input, mut batching, mut is_flushed) = (Input::default(), Batching::default(), true);
        let transfer = poll_fn(|context| {
            if let Poll::Ready(Err(error)) =
                self.poll_write(&mut socket, &mut batching, &mut is_flushed, context)
            {
                return Poll::Ready(error);
            }
            self.poll_read(&mut socket, &mut input, context)
        });
        tokio::select! {
            biased;
            error = transfer => if error.kind() == io::ErrorKind::InvalidData {
                warn!("closed the shared connection to {}: {error}", group.servers.name(server));
            },
            () = self.watch(&group, server) => {}
        }
        self.lock().lose();
    }

    fn poll_write(
        &self,
        socket: &mut Box<dyn Socket>,
        batching: &mut Batching,
        is_flushed: &mut bool,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut multiplexer = self.lock();
        if !multiplexer.output().is_empty() && batching.waits(multiplexer.delayable_writes(), context) {
            return Poll::Pending;
        }
        while !multiplexer.output().is_empty() {
            *is_flushed = false;
            match ready!(Pin::new(&mut *socket).poll_write(context, multiplexer.output()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => multiplexer.sent(bytes),
            }
        }
        // With TLS, written bytes may stay in a buffer until they are flushed.
        if !*is_flushed {
            ready!(Pin::new(socket).poll_flush(context))?;
            *is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Passes what arrives to the virtual connections. `Ready` when the connection has ended.
    fn poll_read(
        &self,
        socket: &mut Box<dyn Socket>,
        input: &mut Input,
        context: &mut Context<'_>,
    ) -> Poll<io::Error> {
        let mut bytes = 0;
        while bytes < READ_BYTES_PER_TURN {
            input.bytes.clear();
            match ready!(input.poll_read(socket, context)) {
                Ok(0) => return Poll::Ready(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => bytes += count,
                Err(error) => return Poll::Ready(error),
            }
            if let Err(violation) = self.lock().receive(&input.bytes) {
                return Poll::Ready(io::Error::new(io::ErrorKind::InvalidData, violation));
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns when the connection must be closed, because it has stalled or is not needed any more.
    async fn watch(&self, group: &Group, server: usize) {
        let mut used_at = Instant::now();
        loop {
            sleep(TICK).await;
            let is_silent = {
                let mut multiplexer = self.lock();
                if !multiplexer.is_unused() {
                    used_at = Instant::now();
                    multiplexer.tick()
                } else if multiplexer.is_silent() || used_at.elapsed() > UNUSED_MAX {
                    return multiplexer.lose();
                } else {
                    false
                }
            };
            if is_silent && self.has_stalled(group, server).await {
                return;
            }
        }
    }

    /// Whether a silent connection must be given up. If no server answers, the clients stay where they are.
    async fn has_stalled(&self, group: &Group, server: usize) -> bool {
        let choice = group.health.chosen();
        if !choice.is_well() {
            return false;
        }
        if choice.server != server {
            // The clients have left this server, and at most closers of sessions remain.
            return true;
        }
        if !group.health.is_well(server).await {
            return false;
        }
        // The answer to the ping may be just behind that of the health check.
        let last_chance = Duration::from_millis(2 * group.health.patience().lead_ms());
        sleep(last_chance).await;
        let is_silent = self.lock().is_silent();
        if is_silent {
            let server = group.servers.name(server);
            warn!(
                "a connection to {server} has stalled, although that server answers on others. Connecting again"
            );
        }
        is_silent
    }
}

/// A virtual connection. Dropping this value closes it.
pub(crate) struct VirtualConnection {
    pub(crate) shared: Arc<SharedConnection>,
    id: VirtualId,
}

impl VirtualConnection {
    /// Makes each change of the virtual connection wake this task.
    pub(crate) fn wakes(&self, task: &Waker) {
        self.shared.lock().wake_for(self.id, task);
    }

    /// Appends all that has arrived. Returns whether the next call has a result too.
    pub(crate) fn take(&self, input: &mut BytesMut) -> Result<bool, Ending> {
        let mut multiplexer = self.shared.lock();
        Ok(multiplexer.take(self.id, input)? > 0 && multiplexer.is_readable(self.id))
    }

    /// Writes until the flow control allows no more, and returns the number of bytes.
    pub(crate) fn write(&self, bytes: &[u8]) -> Result<usize, Ending> {
        let (mut multiplexer, mut written) = (self.shared.lock(), 0);
        while written < bytes.len() {
            match multiplexer.write(self.id, &bytes[written..], &[])? {
                0 => break,
                count => written += count,
            }
        }
        Ok(written)
    }

    pub(crate) fn unread_bytes(&self) -> usize {
        self.shared.lock().unread_bytes(self.id)
    }

    /// Tells the server that the client has left.
    pub(crate) fn leave(&self) {
        self.shared.lock().leave(self.id);
    }

    /// Tells the server that no more commands follow.
    pub(crate) fn end(&self) {
        self.shared.lock().end(self.id);
    }
}

impl Drop for VirtualConnection {
    fn drop(&mut self) {
        self.shared.lock().close(self.id);
    }
}

// The proxy's own commands, such as its login, use a virtual connection like any socket.

impl AsyncRead for VirtualConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.wakes(context.waker());
        if self.shared.lock().read(self.id, buffer) == Ok(0) { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl AsyncWrite for VirtualConnection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.wakes(context.waker());
        match Self::write(&self, bytes) {
            Ok(0) if !bytes.is_empty() => Poll::Pending,
            written => Poll::Ready(written.map_err(|_| io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end();
        Poll::Ready(Ok(()))
    }
}
