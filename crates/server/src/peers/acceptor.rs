//! The peer port: accepts connections from other servers and receives their messages. Anything may connect
//! here, so nothing that arrives is trusted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use quorate_basis::log_throttle::LogThrottle;
use quorate_basis::open_files::are_too_many;
use quorate_raft::NodeId;
use quorate_replica::replica::Event;
use quorate_replica::wire::{PeerMessage, ServiceMessage};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::warn;

use super::Peers;
use super::callers::{Call, Purpose};
use super::check::Direction;
use super::dialler::{GREETING_TIMEOUT, prepare};
use super::frames::{Frames, Received};
use super::greeting::{Greeting, NoGreeting};
use crate::figures::counters::Counters;
use crate::tls::peers::unproven;

/// The most connections that have not sent a greeting yet. Above this number, the oldest is closed. A server
/// sends its greeting at once, so it is never the oldest for long.
const UNIDENTIFIED_MAX: usize = 64;
/// The most batches of messages that the thread for peer connections may read ahead of the main loop. A batch
/// comes from one poll, so its size is limited.
const TURNS_AHEAD_MAX: usize = 16;
/// The pause after accepting has failed, usually because there are no file descriptors or no memory left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The state that all connections to the peer port share.
#[derive(Default)]
struct PeerPort {
    /// Connections that have not sent a greeting yet, oldest first.
    unidentified: RefCell<BTreeMap<u64, (SocketAddr, AbortHandle)>>,
    log: LogThrottle,
}

/// Accepts connections from other servers as long as this server runs.
pub(crate) async fn accept(peers: Rc<Peers>, listener: TcpListener) {
    let port = Rc::new(PeerPort::default());
    for serial in 0_u64.. {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!("cannot accept a connection from another server: {error}");
                if are_too_many(&error) {
                    port.make_room();
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let task = tokio::task::spawn_local({
            let (peers, port) = (Rc::clone(&peers), Rc::clone(&port));
            async move {
                if let Err(problem) = serve(&peers, &port, serial, stream, address).await {
                    port.refuse(&peers, address, &problem);
                }
            }
        });
        port.add(&peers, serial, address, task.abort_handle());
        // The greeting has usually arrived already. Read it before newer connections can displace this one.
        tokio::task::yield_now().await;
    }
}

impl PeerPort {
    fn add(&self, peers: &Peers, serial: u64, address: SocketAddr, task: AbortHandle) {
        let mut unidentified = self.unidentified.borrow_mut();
        unidentified.insert(serial, (address, task));
        if unidentified.len() > UNIDENTIFIED_MAX
            && let Some((_, (oldest, task))) = unidentified.pop_first()
        {
            task.abort();
            self.refuse(peers, oldest, "too many connections that have not identified themselves");
        }
    }

    /// Closes the oldest unidentified connection, because no file descriptor is left for another server.
    fn make_room(&self) {
        if let Some((_, (_, oldest))) = self.unidentified.borrow_mut().pop_first() {
            oldest.abort();
        }
    }

    fn refuse(&self, peers: &Peers, address: SocketAddr, problem: &str) {
        Counters::count(&peers.figures.counters.peers_refused);
        self.log.warn(format_args!("closed a connection to the peer port from {address}: {problem}"));
    }
}

/// Serves one connection. An error describes what the other side did wrong.
async fn serve(
    peers: &Rc<Peers>,
    port: &PeerPort,
    serial: u64,
    stream: TcpStream,
    address: SocketAddr,
) -> Result<(), String> {
    let stream = prepare(peers, stream).map_err(|error| error.to_string())?;
    let tls = peers.tls.peers();
    let mut buffer = BytesMut::new();
    let greeting = timeout(GREETING_TIMEOUT, async {
        let mut stream = tls.clone().accept(stream).await?;
        let greeting = take_greeting(&mut stream, &mut buffer).await;
        Ok::<_, String>((stream, greeting))
    });
    let greeting = greeting.await;
    port.unidentified.borrow_mut().remove(&serial);
    let (mut stream, greeting) = greeting.map_err(|_| "it sent no greeting in time".to_owned())??;
    // Answer before checking the greeting, so that the other server also learns what is wrong.
    let speaker = match &greeting {
        Ok(greeting) => Some(greeting.from),
        Err(problem) if problem.is_of_a_server => None,
        Err(problem) => return Err(problem.text.clone()),
    };
    let own = peers.own_greeting(speaker);
    stream.write_all(&own.encode()).await.map_err(|error| error.to_string())?;
    let greeting = greeting.map_err(|problem| problem.text)?;
    tls.check_node(stream.get_ref().1.peer_certificates(), greeting.from)?;
    peers.check(&greeting, Direction::Accepted, address.ip())?;
    let (from, purpose) = (greeting.from, Purpose::of(&greeting));
    let Call { serial, is_over, has_sent } = peers.begin_call(from, purpose);
    let result = tokio::select! {
        result = receive(peers, Frames::new(stream, buffer, from, peers.config.id), &has_sent) => result,
        // The server has connected again, and this connection is obsolete.
        _ = is_over => Ok(()),
    };
    peers.end_call(from, serial);
    result
}

/// Why there is no valid greeting.
struct Problem {
    text: String,
    /// The other side is a server, so it gets an answer.
    is_of_a_server: bool,
}

impl Problem {
    fn with_connection(text: &dyn ToString) -> Self {
        Self { text: text.to_string(), is_of_a_server: false }
    }
}

/// Reads a greeting. The bytes after it stay in the buffer.
pub(super) async fn read_greeting(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Result<Greeting, String> {
    take_greeting(stream, buffer).await.map_err(|problem| problem.text)
}

async fn take_greeting(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Result<Greeting, Problem> {
    loop {
        let greeting = Greeting::decode(buffer).map_err(|wrong| Problem {
            is_of_a_server: matches!(wrong, NoGreeting::Ancient(_)),
            text: wrong.to_string(),
        })?;
        if let Some(greeting) = greeting {
            return Ok(greeting);
        }
        match stream.read_buf(buffer).await {
            Ok(0) => return Err(Problem::with_connection(&"it closed the connection without a greeting")),
            Ok(_) => {}
            Err(error) => return Err(Problem::with_connection(&unproven(&error))),
        }
    }
}

impl Peers {
    /// Registers the connection of a server that has sent its greeting.
    fn begin_call(&self, from: NodeId, purpose: Purpose) -> Call {
        let state = &mut *self.state.borrow_mut();
        if let Some(link) = state.links.get(&from) {
            link.is_back.notify_one();
        }
        state.callers.add(from, purpose)
    }

    /// Unregisters a connection that has ended.
    fn end_call(self: &Rc<Self>, from: NodeId, serial: u64) {
        let mut state = self.state.borrow_mut();
        if state.callers.remove(from, serial) {
            if state.routes.gone(from) {
                state.client_addresses.remove(&from);
                state.told_addresses.remove(&from);
            }
            drop(state);
            self.redial();
        }
    }
}

impl Purpose {
    pub(super) fn of(greeting: &Greeting) -> Self {
        let Greeting { incarnation, boot_nonce, .. } = *greeting;
        Self { incarnation, boot_nonce, is_directed: greeting.to.is_some() }
    }
}

/// Receives messages from one server until the connection ends.
async fn receive(
    peers: &Peers,
    mut frames: Frames<impl AsyncRead + Unpin + Send + 'static>,
    has_sent: &Cell<bool>,
) -> Result<(), String> {
    if !peers.thread.is_started() {
        while let Some(received) = frames.next().await? {
            hand_on(peers, received, has_sent).await;
        }
        return Ok(());
    }
    let (to_loop, mut from_thread) = mpsc::channel(TURNS_AHEAD_MAX);
    let read = peers.thread.run(async move {
        while let Some(received) = frames.next().await? {
            // If the receiver is gone, this task is about to be aborted.
            let _ = to_loop.send(received).await;
        }
        Ok(())
    });
    let take = async {
        while let Some(received) = from_thread.recv().await {
            hand_on(peers, received, has_sent).await;
        }
    };
    tokio::join!(read, take).0
}

/// Gives messages to the main loop. Waits first if the main loop is behind.
async fn hand_on(peers: &Peers, Received { messages, arriving }: Received, has_sent: &Cell<bool>) {
    has_sent.set(true);
    if let Some(arriving) = arriving {
        peers.inbox.event(arriving);
    }
    for (envelope, bytes) in messages {
        poll_fn(|context| {
            if peers.inbox.takes_peers() {
                return Poll::Ready(());
            }
            peers.inbox.wait_as_peer(context);
            Poll::Pending
        })
        .await;
        if let PeerMessage::Service(ServiceMessage::ServerReport { json }) = &envelope.message {
            if let Some(report) = peers.reports.note(envelope.from, json) {
                peers.inbox.event(Event::Reported(report));
            }
        } else {
            peers.inbox.peer(Event::Peer(envelope), bytes);
        }
    }
}
