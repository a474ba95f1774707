//! Sends a workload over many connections from one thread, which uses little CPU time because it usually
//! shares the machine with the servers.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::{Buf, BytesMut};
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rustix::event::{PollFd, PollFlags, Timespec};

use crate::Load;
use crate::protocol::{Codec, Etcd, Protocol, Redis, Reply};
use crate::record::Record;
use crate::schedule::{SECOND, Schedule};
use crate::workload::{Generator, Kind, Workload};

/// How often the engine looks for timeouts and reconnects.
const CHECK_NANOS: u64 = SECOND / 20;
const READ_BYTES: usize = 64 << 10;
const EVENTS_MAX: usize = 256;

struct Connection {
    stream: Option<TcpStream>,
    /// Index of the server.
    server: usize,
    codec: Box<dyn Codec>,
    input: BytesMut,
    out: BytesMut,
    /// The commands in flight. `answered` counts the commands that have their reply.
    batch: Vec<Kind>,
    answered: usize,
    /// When the batch began: latencies count from here.
    begun: u64,
    /// When the connection last sent a batch or received something.
    active: u64,
}

impl Connection {
    fn flush(&mut self) -> io::Result<()> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        while !self.out.is_empty() {
            match stream.write(&self.out) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.out.advance(count),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // NotConnected: the connection is being established.
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected) => {
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads everything that has arrived. `is_closing` means that the server has closed its side, so the read
    /// continues to the end of the stream.
    fn read(&mut self, scratch: &mut [u8], is_closing: bool) -> io::Result<()> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        loop {
            match stream.read(scratch) {
                Ok(0) => {
                    return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"));
                }
                Ok(count) => {
                    self.input.extend_from_slice(&scratch[..count]);
                    if count < scratch.len() && !is_closing {
                        return Ok(());
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected) => {
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
    }
}

pub(crate) struct Engine<'a> {
    load: &'a Load,
    servers: &'a [SocketAddr],
    poll: Poll,
    clock: Instant,
    connections: Vec<Connection>,
    /// Connections that can send a batch, in the order in which they are used.
    idle: VecDeque<usize>,
    generator: Generator,
    schedule: Schedule,
    record: Record,
    scratch: Vec<u8>,
    replies: Vec<Reply>,
}

impl<'a> Engine<'a> {
    /// Connects to all servers.
    pub(crate) fn new(load: &'a Load, servers: &'a [SocketAddr], workload: &Workload) -> Result<Self> {
        let schedule = load.schedule();
        let mut engine = Self {
            load,
            servers,
            poll: Poll::new()?,
            clock: Instant::now(),
            connections: Vec::new(),
            idle: (0..load.connections).collect(),
            generator: Generator::new(workload, load.keys, load.value_size),
            record: Record::new(schedule.measured_from),
            schedule,
            scratch: vec![0; READ_BYTES],
            replies: Vec::new(),
        };
        for at in 0..load.connections {
            let address = servers[at % servers.len()];
            let stream = std::net::TcpStream::connect(address);
            let stream = stream.with_context(|| format!("connection {} to {address}", at + 1))?;
            stream.set_nonblocking(true)?;
            let mut connection = engine.connection(at % servers.len());
            connection.stream = Some(engine.register(at, TcpStream::from_std(stream))?);
            engine.connections.push(connection);
        }
        Ok(engine)
    }

    fn connection(&self, server: usize) -> Connection {
        let mut out = BytesMut::new();
        let codec: Box<dyn Codec> = match self.load.protocol {
            Protocol::Redis => Box::new(Redis::new(self.load.wait)),
            Protocol::Etcd => Box::new(Etcd::new(self.servers[server].to_string(), &mut out)),
        };
        let (input, batch) = (BytesMut::new(), Vec::new());
        Connection { stream: None, server, codec, input, out, batch, answered: 0, begun: 0, active: 0 }
    }

    fn register(&self, at: usize, mut stream: TcpStream) -> io::Result<TcpStream> {
        stream.set_nodelay(true)?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut stream, Token(at), interest)?;
        Ok(stream)
    }

    /// Sends the workload and waits for the answers. Ends soon after `is_stopped` is set.
    pub(crate) fn run(mut self, is_stopped: &AtomicBool, show: impl Fn(u64, &Record)) -> Result<Record> {
        self.clock = Instant::now();
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut check_at = 0;
        loop {
            let now = self.now();
            if now >= check_at {
                if is_stopped.load(Ordering::Relaxed) {
                    self.schedule.stop(now);
                }
                self.check_connections(now);
                show(now, &self.record);
                check_at = now + CHECK_NANOS;
            }
            self.send(now);
            let is_late = now > self.schedule.until.saturating_add(self.load.timeout_nanos());
            let is_answered = || self.connections.iter().all(|connection| connection.batch.is_empty());
            if is_late || (self.schedule.is_over(now) && is_answered()) {
                break;
            }
            let due = self.schedule.due().filter(|_| !self.idle.is_empty());
            let wake_at = due.map_or(check_at, |due| due.min(check_at));
            self.wait(&mut events, Duration::from_nanos(wake_at.saturating_sub(now)))?;
            for event in &events {
                self.on_event(event);
            }
        }
        let now = self.now();
        for at in 0..self.connections.len() {
            self.lose(at, now, "TIMEOUT not answered before the end");
        }
        let unsent = self.schedule.take_unsent(now);
        self.record.failed(now, now, "UNSENT due, but all connections were busy", unsent);
        self.record.finish(now.min(self.schedule.until));
        Ok(self.record)
    }

    fn now(&self) -> u64 {
        self.clock.elapsed().as_nanos() as u64
    }

    fn wait(&mut self, events: &mut Events, mut timeout: Duration) -> io::Result<()> {
        if self.load.rate.is_some() && !timeout.is_zero() {
            // `Poll` waits for whole milliseconds, and the schedule is finer than that.
            let fine = Timespec::try_from(timeout).ok();
            let _ =
                rustix::event::poll(&mut [PollFd::new(self.poll.registry(), PollFlags::IN)], fine.as_ref());
            timeout = Duration::ZERO;
        }
        match self.poll.poll(events, Some(timeout)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            result => result,
        }
    }

    fn on_event(&mut self, event: &Event) {
        let at = event.token().0;
        let is_closing = event.is_read_closed() || event.is_error();
        let connection = &mut self.connections[at];
        let result = connection.flush().and_then(|()| connection.read(&mut self.scratch, is_closing));
        let now = self.now();
        if !self.connections[at].input.is_empty() {
            self.connections[at].active = now;
            if let Err(error) = self.receive(at, now) {
                self.lose(at, now, &format!("PROTOCOL {error}"));
            }
        }
        if let Err(error) = result {
            self.lose(at, now, &format!("CONNECTION {}: {error}", self.servers[self.connections[at].server]));
        }
        self.send(now);
    }

    fn receive(&mut self, at: usize, now: u64) -> Result<()> {
        let connection = &mut self.connections[at];
        connection.codec.receive(&mut connection.input, &mut connection.out, &mut self.replies)?;
        for reply in self.replies.drain(..) {
            let kind = connection.batch.get(connection.answered).copied();
            match reply {
                Reply::Error(text) => self.record.failed(connection.begun, now, &text, 1),
                Reply::Done | Reply::NotFound => {
                    let kind = kind.context("a reply without a request")?;
                    self.record.answered(kind, connection.begun, now, reply == Reply::Done);
                }
            }
            connection.answered += 1;
        }
        if connection.answered >= connection.batch.len() && !connection.batch.is_empty() {
            connection.batch.clear();
            connection.answered = 0;
            self.idle.push_back(at);
        }
        Ok(connection.flush()?)
    }

    /// Sends the requests that are due, on the idle connections.
    fn send(&mut self, now: u64) {
        while let Some(&at) = self.idle.front() {
            let connection = &mut self.connections[at];
            if connection.stream.is_some() && connection.batch.is_empty() {
                while connection.batch.len() < self.load.pipeline
                    && let Some(begun) = self.schedule.next(now)
                {
                    let command = self.generator.next();
                    connection.codec.add(&command, &mut connection.out);
                    connection.batch.push(command.kind);
                    connection.begun = begun;
                }
                if connection.batch.is_empty() {
                    return;
                }
                connection.codec.end_batch(&mut connection.out);
                connection.active = now;
                if let Err(error) = connection.flush() {
                    self.lose(at, now, &format!("CONNECTION {error}"));
                }
            }
            self.idle.pop_front();
        }
    }

    /// Closes a connection. Its unanswered requests count as failed.
    fn lose(&mut self, at: usize, now: u64, why: &str) {
        let connection = &self.connections[at];
        let unanswered = connection.batch.len().saturating_sub(connection.answered) as u64;
        self.record.failed(connection.begun, now, why, unanswered);
        self.connections[at] = self.connection((connection.server + 1) % self.servers.len());
    }

    /// Closes connections that have timed out, and reconnects lost connections to the next server.
    fn check_connections(&mut self, now: u64) {
        for at in 0..self.connections.len() {
            let connection = &self.connections[at];
            if !connection.batch.is_empty() && now - connection.active > self.load.timeout_nanos() {
                self.lose(at, now, &format!("TIMEOUT no answer within {:?}", self.load.timeout));
            }
            if self.connections[at].stream.is_none() && !self.schedule.is_over(now) {
                let address = self.servers[self.connections[at].server];
                // If this fails, the next check tries the next server.
                match TcpStream::connect(address).and_then(|stream| self.register(at, stream)) {
                    Ok(stream) => self.connections[at].stream = Some(stream),
                    Err(error) => self.lose(at, now, &format!("CONNECTION {address}: {error}")),
                }
                self.idle.push_back(at);
            }
        }
    }
}
