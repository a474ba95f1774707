//! The clock of this simulation, and the TCP connections between its processes.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};

use bytes::{Bytes, BytesMut};
use quorate_client::relay::{RawReplies, RawReply};
use quorate_multiplex::{Ending, VirtualId};
use quorate_replica::command::Operation;

use super::faults::Fault;
use super::leftovers::KnownSessions;
use super::sharing::Sharing;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND, Schedule};

/// The shortest time that bytes need from one process to another.
const LATENCY_MIN: Micros = 100;

/// A process, with its index among the processes of its kind. A server also has the number of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Process {
    Server(u8, usize),
    Proxy(usize),
    Application(usize),
}

/// Everything that can be scheduled.
pub(super) enum Happening {
    /// All processes check their timers.
    Tick,
    /// Something has arrived on a connection of this process.
    Wake(Process),
    /// The operator's request with this tag reaches a server. It is lost if the server is down.
    Request(Process, u64, Operation),
    Fault(Fault),
    /// A server has answered the operator who splits groups.
    Split,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Socket {
    Tcp(usize),
    /// A virtual connection in the shared connection of this TCP socket.
    Virtual(usize, VirtualId),
}

/// A connection on which replies arrive.
pub(super) struct Wire {
    pub(super) socket: Socket,
    input: BytesMut,
    replies: RawReplies,
}

impl Wire {
    pub(super) fn new(socket: Socket) -> Self {
        Self { socket, input: BytesMut::new(), replies: RawReplies::default() }
    }

    pub(super) fn is_virtual(&self) -> bool {
        matches!(self.socket, Socket::Virtual(..))
    }

    /// Returns whether bytes have arrived. Only then does the next call report the end of the connection.
    pub(super) fn read(&mut self, network: &mut Network) -> Result<bool, Ending> {
        let before = self.input.len();
        let received = network.receive(self.socket, &mut self.input);
        if self.input.len() > before { Ok(true) } else { received.map(|()| false) }
    }

    pub(super) fn next_reply(&mut self) -> Option<RawReply> {
        self.replies.decode(&mut self.input).expect("servers and proxies send valid replies")
    }
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
struct End {
    owner: Process,
    is_closed: bool,
    /// The other end was closed before it had read all bytes.
    is_reset: bool,
    /// The owner sends nothing more.
    has_ended: bool,
    /// Nothing arrives any more, not even the end of the connection.
    is_stalled: bool,
    /// What the other end has sent, with the time of arrival. `None` is the end of the connection.
    incoming: VecDeque<(Micros, Option<Bytes>)>,
    /// Health checks and the frames of shared connections are left out of the trace.
    is_traced: bool,
}

pub(super) struct Network {
    pub(super) schedule: Schedule<Happening>,
    pub(super) prng: Prng,
    pub(super) latency_max: Micros,
    /// The two ends of a connection are adjacent, and the client's end comes first.
    ends: Vec<End>,
    /// The processes that listen, and the connections that they have not accepted yet.
    backlogs: BTreeMap<Process, Vec<Socket>>,
    pub(super) sharing: Sharing,
    pub(super) sessions: KnownSessions,
    pub(super) trace: Option<String>,
}

impl Network {
    pub(super) fn new(mut prng: Prng, is_traced: bool) -> Self {
        Self {
            schedule: Schedule::default(),
            latency_max: prng.between(LATENCY_MIN, 80 * LATENCY_MIN),
            prng,
            ends: Vec::new(),
            backlogs: BTreeMap::new(),
            sharing: Sharing::default(),
            sessions: KnownSessions::default(),
            trace: is_traced.then(String::new),
        }
    }

    pub(super) fn now(&self) -> Micros {
        self.schedule.now()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now() / MS
    }

    pub(super) fn wake_soon(&mut self, process: Process) {
        self.schedule.after(LATENCY_MIN, Happening::Wake(process));
    }

    pub(super) fn note(&mut self, what: fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            let seconds = self.schedule.now() as f64 / SECOND as f64;
            writeln!(trace, "{seconds:9.4} {what}").expect("a string takes any text");
        }
    }

    pub(super) fn listen(&mut self, process: Process) {
        self.backlogs.insert(process, Vec::new());
    }

    /// Whether a connection to this process would be accepted. The kernel accepts connections even for a
    /// frozen process.
    pub(super) fn is_listening(&self, process: Process) -> bool {
        self.backlogs.contains_key(&process)
    }

    /// Closes all sockets of a process that has died, as the kernel does.
    pub(super) fn close_all(&mut self, process: Process) {
        self.backlogs.remove(&process);
        self.sharing.forget(process);
        self.sessions.forget(process);
        for at in 0..self.ends.len() {
            if self.ends[at].owner == process {
                self.close(Socket::Tcp(at));
            }
        }
    }

    /// Returns `None` if the connection is refused.
    pub(super) fn connect(&mut self, from: Process, to: Process, is_traced: bool) -> Option<Socket> {
        let own = self.ends.len();
        self.backlogs.get_mut(&to)?.push(Socket::Tcp(own + 1));
        let end = |owner| End {
            owner,
            is_closed: false,
            has_ended: false,
            is_reset: false,
            is_stalled: false,
            incoming: VecDeque::new(),
            is_traced,
        };
        self.ends.extend([from, to].map(end));
        Some(Socket::Tcp(own))
    }

    pub(super) fn accept(&mut self, process: Process) -> Vec<Socket> {
        self.backlogs.get_mut(&process).map(std::mem::take).unwrap_or_default()
    }

    /// Keeps the newest connection to this process from being accepted as a client.
    pub(super) fn withdraw(&mut self, process: Process) {
        self.backlogs.get_mut(&process).and_then(Vec::pop);
    }

    /// The owner of this TCP socket, and the process at the other end.
    pub(super) fn peers(&self, at: usize) -> (Process, Process) {
        (self.ends[at].owner, self.ends[at ^ 1].owner)
    }

    pub(super) fn drop_everything(&mut self, at: usize) {
        [at, at ^ 1].into_iter().for_each(|at| self.ends[at].is_stalled = true);
    }

    pub(super) fn is_reset(&self, socket: Socket) -> bool {
        matches!(socket, Socket::Tcp(at) if self.ends[at].is_reset)
    }

    /// Whether a firewall drops everything on this connection.
    pub(super) fn is_stalled(&self, socket: Socket) -> bool {
        let (Socket::Tcp(at) | Socket::Virtual(at, _)) = socket;
        self.ends[at].is_stalled
    }

    /// Sends these bytes, and removes those that were sent. As with TCP, sending succeeds even if the other
    /// end is closed. Only a virtual connection has flow control.
    pub(super) fn send(&mut self, socket: Socket, bytes: &mut BytesMut) {
        match socket {
            _ if bytes.is_empty() => {}
            Socket::Tcp(at) => self.transmit(at, Some(bytes.split().freeze())),
            Socket::Virtual(at, id) => self.send_virtual(at, id, bytes),
        }
    }

    /// Tells a server that its client has left. With `has_sent_all`, also closes the sending direction.
    pub(super) fn say_farewell(&mut self, socket: Socket, has_sent_all: bool) {
        match socket {
            Socket::Tcp(at) if has_sent_all => self.transmit(at, None),
            Socket::Tcp(_) => {}
            Socket::Virtual(at, id) if has_sent_all => self.sharing.multiplexer(at).end(id),
            Socket::Virtual(at, id) => self.sharing.multiplexer(at).leave(id),
        }
    }

    pub(super) fn close(&mut self, socket: Socket) {
        match socket {
            Socket::Tcp(at) if self.ends[at].is_closed => {}
            Socket::Tcp(at) => {
                self.ends[at ^ 1].is_reset |= self.ends[at].incoming.iter().any(|(_, bytes)| bytes.is_some());
                (self.ends[at].is_closed, self.ends[at].incoming) = (true, VecDeque::new());
                self.transmit(at, None);
            }
            Socket::Virtual(at, id) => {
                self.note_bytes(at, format_args!("#{} {id:?}", at / 2), None);
                self.sharing.multiplexer(at).close(id);
            }
        }
    }

    /// Traces what is sent from this TCP socket. `None` is the end of the connection.
    pub(super) fn note_bytes(&mut self, from: usize, name: fmt::Arguments<'_>, bytes: Option<&[u8]>) {
        if self.trace.is_some() {
            let ((sender, receiver), text) =
                (self.peers(from), bytes.map_or_else(|| "(closes)".to_owned(), readable));
            self.note(format_args!("{name} {sender:?} → {receiver:?}: {text}"));
        }
    }

    fn transmit(&mut self, from: usize, bytes: Option<Bytes>) {
        let (_, receiver) = self.peers(from);
        if self.ends[from].has_ended {
            return;
        }
        self.ends[from].has_ended = bytes.is_none();
        self.ends[from].is_reset |= bytes.is_some() && self.ends[from ^ 1].is_closed;
        if self.ends[from].is_traced {
            self.note_bytes(from, format_args!("#{}", from / 2), bytes.as_deref());
        }
        let to = &mut self.ends[from ^ 1];
        if !to.is_closed && !to.is_stalled {
            let earliest = to.incoming.back().map_or(0, |(arrival, _)| *arrival);
            let arrival =
                earliest.max(self.schedule.now() + self.prng.between(LATENCY_MIN, self.latency_max));
            to.incoming.push_back((arrival, bytes));
            self.schedule.at(arrival, Happening::Wake(receiver));
        }
    }

    /// Appends what has arrived. Fails if the connection ends after these bytes.
    pub(super) fn receive(&mut self, socket: Socket, input: &mut BytesMut) -> Result<(), Ending> {
        let at = match socket {
            Socket::Tcp(at) => at,
            Socket::Virtual(at, id) => {
                while self.sharing.multiplexer(at).take(id, input)? > 0 {}
                return Ok(());
            }
        };
        let (now, incoming) = (self.schedule.now(), &mut self.ends[at].incoming);
        while let Some((_, bytes)) = incoming.front().filter(|(arrival, _)| *arrival <= now) {
            let Some(bytes) = bytes else { return Err(Ending::Closed) };
            input.extend_from_slice(bytes);
            incoming.pop_front();
        }
        Ok(())
    }
}

/// Formats commands or replies for the trace, without the lengths of their words.
fn readable(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let words = text.lines().filter(|line| !line.starts_with('$') || *line == "$-1");
    words.collect::<Vec<_>>().join(" ")
}
