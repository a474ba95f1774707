//! The socket of one client: decodes its commands, writes its answers, and notices whether it reads them.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use quorate_client::upstream::Socket;
use quorate_forwarding::ClientSide;
use quorate_resp::{CommandDecoder, CommandLimits, Incoming};
use quorate_routing::Words;
use tokio::io::{AsyncWrite as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Sleep, sleep, timeout};
use tokio_rustls::server::TlsStream;

use crate::input::Input;

/// No further command of a client begins while it has this many bytes of answers to read.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// A client that takes no answers for this long, while the proxy takes none of its commands, may want to send
/// all its commands before it reads. Its answers are then kept without [`ANSWER_BYTES_MAX`], or both sides
/// would wait forever.
const NOT_READING_AFTER: Duration = Duration::from_millis(200);
/// Answers of this size move to a queue. One growing buffer would need several times their memory, and
/// copying it would delay other clients.
const QUEUED_BYTES_MIN: usize = 64 << 10;
/// How long writing the last answers may take before the client is disconnected.
const LAST_WAIT: Duration = Duration::from_secs(3);
/// How long the reset of a client that has closed its socket before the last answer can take to arrive.
const RESET_WAIT: Duration = Duration::from_millis(200);

/// The connection of a client.
pub(crate) trait ClientStream: Socket {
    /// Whether the other end has reset the connection.
    fn is_reset(&self) -> bool;
}

impl ClientStream for TcpStream {
    fn is_reset(&self) -> bool {
        !matches!(self.take_error(), Ok(None))
    }
}

impl ClientStream for UnixStream {
    fn is_reset(&self) -> bool {
        !matches!(self.take_error(), Ok(None))
    }
}

impl ClientStream for TlsStream<TcpStream> {
    fn is_reset(&self) -> bool {
        self.get_ref().0.is_reset()
    }
}

#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct ClientSocket {
    socket: Box<dyn ClientStream>,
    input: Input,
    commands: CommandDecoder,
    /// Answers that come before those which the caller holds.
    queue: VecDeque<BytesMut>,
    queued_bytes: usize,
    /// With TLS, written bytes may stay in a buffer until they are flushed.
    is_flushed: bool,
    pub(crate) side: ClientSide,
    is_reset: bool,
    /// Runs for [`NOT_READING_AFTER`] while neither side takes what the other sends.
    patience: Option<Pin<Box<Sleep>>>,
    /// Bytes were read only to find out whether the client has more to send, and are not decoded yet.
    has_read_ahead: bool,
    sends_all_first: bool,
    /// The error for a client that has violated the protocol. The error follows the client's answers.
    last_words: Option<String>,
}

impl ClientSocket {
    pub(crate) fn new(socket: Box<dyn ClientStream>) -> Self {
        Self {
            socket,
            input: Input::default(),
            commands: CommandDecoder::new(CommandLimits::default()),
            queue: VecDeque::new(),
            queued_bytes: 0,
            is_flushed: true,
            side: ClientSide::default(),
            is_reset: false,
            patience: None,
            has_read_ahead: false,
            sends_all_first: false,
            last_words: None,
        }
    }

    /// Reads once. Returns whether bytes have arrived. If not, the task is woken when some arrive.
    pub(crate) fn read(&mut self, context: &mut Context<'_>) -> bool {
        if std::mem::take(&mut self.has_read_ahead) {
            return true;
        }
        let read = self.input.poll_read(&mut self.socket, context);
        self.side.is_leaving |= matches!(read, Poll::Ready(Ok(0) | Err(_)));
        self.is_reset |=
            matches!(&read, Poll::Ready(Err(error)) if error.kind() == ErrorKind::ConnectionReset);
        if self.input.bytes.is_empty() {
            self.input.bytes = BytesMut::new();
        }
        matches!(read, Poll::Ready(Ok(1..)))
    }

    /// The next complete command that was read, or the error that the client gets for a command that is too
    /// large.
    pub(crate) fn next_command(&mut self) -> Option<Result<Words, String>> {
        if self.input.bytes.is_empty() {
            return None;
        }
        match self.commands.decode(&mut self.input.bytes) {
            Ok(Some(Incoming::Command(command))) => Some(Ok(command.into_arguments())),
            Ok(Some(Incoming::TooLarge(refusal))) => Some(Err(refusal.to_string())),
            Ok(None) => None,
            Err(error) => {
                (self.side.is_leaving, self.last_words) = (true, Some(error.to_string()));
                None
            }
        }
    }

    /// Writes once, and takes from `answers` what was written or queued. Returns whether the socket may take
    /// more.
    pub(crate) fn write(&mut self, answers: &mut BytesMut, context: &mut Context<'_>) -> bool {
        if answers.len() >= QUEUED_BYTES_MIN {
            self.queued_bytes += answers.len();
            self.queue.push_back(std::mem::take(answers));
        }
        let is_queued = !self.queue.is_empty();
        let next = self.queue.front_mut().unwrap_or(answers);
        if !next.is_empty() && !self.side.is_deaf {
            match Pin::new(&mut self.socket).poll_write(context, next) {
                Poll::Pending => return false,
                Poll::Ready(Ok(0) | Err(_)) => self.side.is_deaf = true,
                Poll::Ready(Ok(bytes)) => {
                    next.advance(bytes);
                    self.queue.pop_front_if(|first| first.is_empty());
                    self.queued_bytes -= if is_queued { bytes } else { 0 };
                    self.side.written_bytes += bytes as u64;
                    (self.is_flushed, self.sends_all_first, self.patience) = (false, false, None);
                }
            }
        }
        if self.side.is_deaf {
            (*answers, self.queue, self.queued_bytes, self.is_flushed) =
                (BytesMut::new(), VecDeque::new(), 0, true);
        }
        let has_more = !answers.is_empty() || !self.queue.is_empty();
        if !has_more && !self.is_flushed {
            *answers = BytesMut::new();
            let flushed = Pin::new(&mut self.socket).poll_flush(context);
            (self.is_flushed, self.side.is_deaf) =
                (flushed.is_ready(), matches!(flushed, Poll::Ready(Err(_))));
        }
        has_more
    }

    /// The client gets no further answers while the caller holds this many bytes for it.
    pub(crate) fn room_for_answers(&self) -> usize {
        if self.sends_all_first { usize::MAX } else { ANSWER_BYTES_MAX.saturating_sub(self.queued_bytes) }
    }

    /// Finds out whether the client reads at all. `is_read` says whether the proxy reads its commands.
    pub(crate) fn prevent_deadlock(&mut self, answer_bytes: usize, is_read: bool, context: &mut Context<'_>) {
        if is_read || self.side.is_leaving || answer_bytes < self.room_for_answers() {
            self.patience = None;
            return;
        }
        self.has_read_ahead = self.read(context);
        if !self.has_read_ahead {
            // The client has sent all its commands.
            return;
        }
        let patience = self.patience.get_or_insert_with(|| Box::pin(sleep(NOT_READING_AFTER)));
        self.sends_all_first = patience.as_mut().poll(context).is_ready();
    }

    /// The memory of the incomplete command, and of the queued answers.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.queued_bytes + self.input.bytes.capacity() + self.commands.memory_bytes()
    }

    /// The bytes that were read and not decoded yet.
    pub(crate) fn read_bytes(&self) -> usize {
        self.input.bytes.len()
    }

    /// Whether a part of a command has arrived.
    pub(crate) fn has_part(&self) -> bool {
        !self.input.bytes.is_empty() || self.commands.memory_bytes() > 0
    }

    /// Writes the last answers, and ends the connection. With `wants_receipt`, returns whether the client has
    /// read them, as far as its kernel tells: a socket that is closed with unread bytes is reset.
    pub(crate) async fn close(&mut self, mut answers: BytesMut, wants_receipt: bool) -> bool {
        answers.extend(self.last_words.iter().flat_map(|text| format!("-{text}\r\n").into_bytes()));
        let last = async {
            for bytes in self.queue.iter_mut().chain([&mut answers]) {
                self.socket.write_all_buf(bytes).await?;
            }
            // After the end of both directions, the kernel would ignore a reset.
            if wants_receipt {
                self.socket.flush().await?;
                sleep(RESET_WAIT).await;
                self.is_reset |= self.socket.is_reset();
            }
            // The client may have closed its side already.
            let _ = self.socket.shutdown().await;
            std::io::Result::Ok(())
        };
        let is_written = timeout(LAST_WAIT, last).await.is_ok_and(|written| written.is_ok());
        (self.queue, self.queued_bytes) = (VecDeque::new(), 0);
        is_written && !self.is_reset && !self.side.is_deaf
    }
}
