//! Shuts the server down: waits until another server leads and all clients have their answers, but at most
//! for `STOP_WAIT`.

use std::future::poll_fn;
use std::io::Read;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use anyhow::Context as _;
use quorate_replica::replica::{Event, Shutdown};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::dispatch::announcements;
use crate::server::Server;
use crate::watch::monitor;

/// How long the server waits for the handover of leadership and for the last answers, with the default
/// election timeout.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// Whether a server may take time for a last snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopKind {
    /// One SIGTERM, which service managers send.
    Planned,
    /// SIGINT, a second signal, or the end of standard input.
    Quick,
}

/// The signals and other requests that stop the server.
pub(crate) struct StopRequests {
    terminate: Signal,
    interrupt: Signal,
    /// With `--exit-on-stdin-close`: the end of standard input.
    stdin: Option<oneshot::Receiver<()>>,
}

impl StopRequests {
    /// Installs the signal handlers. After this, signals no longer end the process at once.
    pub(crate) fn new(exit_on_stdin_close: bool) -> anyhow::Result<Self> {
        // SIGHUP is ignored, because the server notices changed certificates by itself. Without a handler,
        // SIGHUP would end the process.
        drop(signal(SignalKind::hangup()).context("SIGHUP")?);
        // SIGXFSZ: a file exceeds `ulimit -f`. With a handler, the write fails instead, and the log output
        // says why this server stops.
        let file_size = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
        drop(signal(file_size).context("SIGXFSZ")?);
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("SIGINT")?,
            stdin: exit_on_stdin_close.then(watch_stdin).transpose()?,
        })
    }

    /// Waits for a signal or for the end of standard input.
    pub(crate) async fn stop(&mut self) -> StopKind {
        let closed = async {
            match &mut self.stdin {
                // The sender is dropped only when its thread ends, so an error also means that the input has
                // ended.
                Some(closed) => drop(closed.await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => StopKind::Planned,
            _ = self.interrupt.recv() => StopKind::Quick,
            () = closed => StopKind::Quick,
        }
    }

    /// Waits for another signal, which means that the operator does not want to wait.
    pub(crate) async fn stop_at_once(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Reads standard input on its own thread, because reading blocks. The thread ends with the process.
fn watch_stdin() -> anyhow::Result<oneshot::Receiver<()>> {
    let (report, closed) = oneshot::channel();
    let watch = move || {
        let mut buffer = [0; 256];
        while matches!(std::io::stdin().read(&mut buffer), Ok(bytes) if bytes > 0) {}
        // If the receiver is gone, the server is stopping already.
        let _ = report.send(());
    };
    std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(watch)
        .context("the thread for standard input")?;
    Ok(closed)
}

/// Waits for a request to stop, and returns when the server may end. `accepting` are the tasks that accept
/// clients.
pub(crate) async fn when_requested(
    server: Rc<Server>,
    mut orders: StopRequests,
    mut accepting: JoinSet<()>,
) -> StopKind {
    let kind = orders.stop().await;
    let is_urgent = announce(&server, &mut orders).await;
    accepting.abort_all();
    if is_urgent || run(&server, &mut orders).await { StopKind::Quick } else { kind }
}

/// Keeps serving for `--stop-delay`, while `/servez` says that the server is about to stop. Returns whether
/// the server must stop at once.
async fn announce(server: &Server, orders: &mut StopRequests) -> bool {
    server.replica.leaving.begin();
    // The other servers must not send clients here.
    monitor::report(server);
    announcements::look(server, false);
    let delay = server.config.stop_delay;
    announcements::stop(server, delay);
    if delay.is_zero() {
        return false;
    }
    info!("stopping in {delay:?}, so that load balancers can choose other servers");
    let is_urgent = timeout(delay, orders.stop_at_once()).await.is_ok();
    if is_urgent {
        warn!("stopping at once, because of a second signal");
    }
    is_urgent
}

/// Hands over leadership and answers the commands that have arrived, but reads no new ones. Returns
/// whether the server must stop at once.
async fn run(server: &Server, orders: &mut StopRequests) -> bool {
    info!("stopping: handing over leadership and answering the commands that have arrived");
    server.inbox.close();
    server.clients.sockets.leave();
    server.clients.connections.wake_all();
    server.inbox.event(Event::Leave);
    let left = poll_fn(|context| {
        let is_empty = server.clients.connections.is_empty(context);
        match server.replica.leaving.look(context) {
            Some(Shutdown::Clean) if is_empty => Poll::Ready(Shutdown::Clean),
            Some(Shutdown::Incomplete) => Poll::Ready(Shutdown::Incomplete),
            Some(Shutdown::Clean) | None => Poll::Pending,
        }
    });
    tokio::select! {
        left = timeout(STOP_WAIT + server.config.distance(), left) => match left {
            Ok(Shutdown::Clean) => {}
            Ok(Shutdown::Incomplete) | Err(_) => match server.clients.connections.count() {
                0 => info!("stopped without handing over leadership: no other server could take it"),
                count => warn!("stopped with {count} client connections whose last commands have no answer"),
            },
        },
        () = orders.stop_at_once() => {
            warn!("stopping at once, because of a second signal");
            return true;
        }
    }
    false
}
