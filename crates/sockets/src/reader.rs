//! The task of one socket: reads commands, and writes what the main loop could not write at once.

use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use quorate_frontend::SentCommand;
use quorate_resp::{CommandDecoder, CommandLimits, CommandWords, Incoming};
use tokio::time::{Sleep, sleep};

use crate::receiver::{Closed, Receiver};
use crate::socket::{Reading, Socket, State, Taking, Written};

/// Bytes of one read, unless a large argument is expected.
const READ_BYTES: usize = 16 << 10;
/// The most bytes of one read.
const READ_BYTES_MAX: usize = 256 << 10;
/// The most bytes that are read in one poll. A client that never pauses must not delay other clients or the
/// main loop.
const READ_BYTES_PER_TURN: usize = 64 << 10;
/// The most bytes that are read from one client after the shutdown has begun.
const LAST_BYTES_MAX: usize = 1 << 20;
/// When the sockets' memory has grown by this many bytes, [`Receiver::grows`] is called.
const GROWTH_TOLD_BYTES: usize = 64 << 10;
/// A client that takes no answers for this long counts as not reading. Such a client may want to send all its
/// commands before it reads.
const NOT_READING_AFTER: Duration = Duration::from_millis(200);

/// Whether this is the first line of an HTTP request. The test ignores the method, because a web page can
/// choose any method, as in `SET /key HTTP/1.1`.
fn is_http(command: &CommandWords) -> bool {
    command.is_inline() && command.arguments().last().is_some_and(|last| last.starts_with(b"HTTP/"))
}

/// The state of the task that serves one socket.
pub(crate) struct Reader<'a, R> {
    socket: &'a Socket,
    receiver: &'a R,
    decoder: CommandDecoder,
    /// Bytes that were read but do not form a whole command yet.
    input: BytesMut,
    /// `input` is part of the buffer that all sockets share.
    is_lent: bool,
    /// Commands were passed on since the last [`Receiver::turn_ends`].
    has_commands: bool,
    /// When the last bytes arrived, as the time since the start of the server.
    arrived: Duration,
    /// Bytes read since the shutdown began.
    last_bytes: usize,
    /// A timer that runs while many answers are unread. If the client reads nothing until the timer fires,
    /// the client counts as not reading.
    patience: Option<Pin<Box<Sleep>>>,
}

/// The result of reading.
enum Step {
    /// This many bytes were read, and there may be more.
    More(usize),
    /// Nothing more can be read now. Something will wake the task.
    Wait,
}

impl<'a, R: Receiver> Reader<'a, R> {
    pub(crate) fn new(socket: &'a Socket, receiver: &'a R) -> Self {
        Self {
            socket,
            receiver,
            decoder: CommandDecoder::new(CommandLimits::default()),
            input: BytesMut::new(),
            is_lent: false,
            has_commands: false,
            arrived: Duration::ZERO,
            last_bytes: 0,
            patience: None,
        }
    }

    /// Reads commands and writes answers. Returns `Ready` if the connection has ended.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.socket.wakes_by(context.waker());
        if !matches!(self.socket.state.get(), State::Closed(_)) && self.socket.all.turns.must_wait(context) {
            return Poll::Pending;
        }
        let mut bytes = 0;
        while self.socket.state.get() == State::Open {
            if bytes >= READ_BYTES_PER_TURN {
                context.waker().wake_by_ref();
                break;
            }
            match self.read(context) {
                Step::More(read) => bytes += read,
                Step::Wait => break,
            }
        }
        self.keep_rest();
        let unread_bytes = self.socket.stream.memory_bytes();
        self.socket.input_bytes.set(self.input.capacity() + self.decoder.memory_bytes() + unread_bytes);
        self.end_turn();
        let is_over = self.write(context);
        self.socket.note_growth();
        if self.socket.all.growth_bytes.get() >= GROWTH_TOLD_BYTES {
            self.receiver.grows();
        }
        is_over
    }

    fn end_turn(&mut self) {
        if std::mem::take(&mut self.has_commands) {
            self.receiver.turn_ends();
        }
    }

    /// Passes on the commands that have arrived, then reads more bytes.
    fn read(&mut self, context: &mut Context<'_>) -> Step {
        if !self.pass_commands() {
            return Step::Wait;
        }
        self.keep_rest();
        let is_leaving = self.socket.all.is_leaving.get();
        if is_leaving && self.last_bytes >= LAST_BYTES_MAX {
            return self.end();
        }
        match self.socket.stream.poll_read_ready(context) {
            // The server is shutting down and no further command has begun to arrive, so stop reading.
            Poll::Pending if is_leaving && self.input.is_empty() && !self.socket.stream.has_unread() => {
                return self.end();
            }
            Poll::Pending => return Step::Wait,
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(_)) => return self.close(Closed::Regularly),
        }
        match self.read_socket() {
            // The client has closed its sending side, but still gets its answers.
            Ok(0) => self.end(),
            Ok(bytes) => {
                self.socket.all.counts.received.add(bytes);
                self.last_bytes += if is_leaving { bytes } else { 0 };
                self.arrived = Instant::now().saturating_duration_since(self.socket.all.started);
                Step::More(bytes)
            }
            // The failed read has cleared the readiness, so the next call registers the task.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Step::More(0),
            Err(_) => self.close(Closed::Regularly),
        }
    }

    fn read_socket(&mut self) -> io::Result<usize> {
        let Self { socket, decoder, input, is_lent, .. } = self;
        *is_lent = input.is_empty() && decoder.is_at_start();
        let mut lent = is_lent.then(|| socket.all.buffers.reading(READ_BYTES));
        let buffer = match &mut lent {
            Some(lent) => &mut **lent,
            None => {
                input.reserve(decoder.room_wanted(input.len(), READ_BYTES));
                &mut *input
            }
        };
        let read = socket.stream.try_read_buf(&mut buffer.limit(READ_BYTES_MAX));
        if let Some(mut lent) = lent {
            *input = lent.split();
        }
        read
    }

    /// Moves an unfinished command out of the buffer that all sockets share.
    fn keep_rest(&mut self) {
        if std::mem::take(&mut self.is_lent) {
            self.input = BytesMut::from(&self.input[..]);
            self.decoder.detach();
        } else if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    /// Passes on all whole commands in `input`. Returns whether more bytes may be read.
    fn pass_commands(&mut self) -> bool {
        let socket = self.socket;
        while socket.state.get() == State::Open {
            let reading = socket.reading.get();
            if reading == Reading::Nothing || socket.is_paused.get() {
                return false;
            }
            if self.input.is_empty() {
                return true;
            }
            self.decoder.set_authenticated(reading == Reading::All);
            let words = match self.decoder.decode(&mut self.input) {
                Ok(None) => return true,
                Ok(Some(Incoming::Command(command))) if is_http(&command) => {
                    self.close(Closed::IsBrowser);
                    return false;
                }
                Ok(Some(Incoming::Command(command))) => Ok(command.into_arguments()),
                Ok(Some(Incoming::TooLarge(refusal))) => Err(refusal.to_string()),
                Err(error) => {
                    socket.is_out_of_step.set(true);
                    Err(error.to_string())
                }
            };
            self.pass(words);
            if socket.is_out_of_step.get() {
                self.end();
            } else if reading == Reading::One {
                socket.reading.set(Reading::Nothing);
                // The limits for the next command depend on this command, which may be a login.
                self.end_turn();
            }
        }
        false
    }

    fn pass(&mut self, words: Result<Vec<Bytes>, String>) {
        let words = words.map_err(String::into_boxed_str);
        self.receiver.command(SentCommand { words, arrived: self.arrived });
        self.has_commands = true;
    }

    /// Stops reading commands, and tells the receiver.
    fn end(&mut self) -> Step {
        self.socket.state.set(State::Ended);
        self.input = BytesMut::new();
        self.receiver.ended();
        Step::Wait
    }

    fn close(&self, why: Closed) -> Step {
        self.socket.state.set(State::Closed(why));
        Step::Wait
    }

    /// Writes answers. `Ready` if the connection has ended.
    fn write(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            if matches!(self.socket.state.get(), State::Closed(_)) {
                return Poll::Ready(());
            }
            let written = self.socket.write();
            self.tell_pace();
            match written {
                Written::Gone => return Poll::Ready(()),
                Written::All => break,
                Written::TurnOver => {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Written::Blocked => match self.socket.stream.poll_write_ready(context) {
                    Poll::Pending => break,
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                },
            }
        }
        if self.socket.state.get() == State::Ending && self.socket.is_all_sent() {
            return Poll::Ready(());
        }
        self.wait_for_client(context);
        Poll::Pending
    }

    fn tell_pace(&self) {
        if let Some(pace) = self.socket.new_pace() {
            self.receiver.reads(pace);
        }
    }

    /// Finds out whether a client with too many unread answers reads at all.
    fn wait_for_client(&mut self, context: &mut Context<'_>) {
        let taking = &self.socket.taking;
        while self.socket.is_slow() && self.socket.stream.may_send_all_first() {
            let patience = self.patience.get_or_insert_with(|| {
                taking.set(Taking::NotYet);
                Box::pin(sleep(NOT_READING_AFTER))
            });
            if patience.as_mut().poll(context).is_pending() {
                return;
            }
            if taking.get() == Taking::NotYet {
                taking.set(Taking::Nothing);
                self.tell_pace();
            }
            self.patience = None;
        }
        self.patience = None;
    }
}
