//! Decodes the commands that a client sends.

use std::fmt;

use bytes::{Buf, Bytes, BytesMut};

use super::line::{Line, LineScan};
use super::{inline, whole};
use crate::number::parse_integer;

/// Limits of one command. The first three are those of Redis: beyond them, the stream is invalid and the
/// connection is closed. Beyond the last two, only the command is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandLimits {
    /// The most bytes of an inline command, and of a line that contains a length. Redis: 64 KiB.
    pub inline_bytes_max: usize,
    /// The most arguments that a command may announce. Redis: 2^31 − 1.
    pub protocol_arguments_max: u64,
    /// The most bytes that an argument may announce. Redis: 512 MiB (`proto-max-bulk-len`).
    pub protocol_bulk_bytes_max: u64,
    /// The most arguments of an accepted command.
    pub arguments_max: u64,
    /// The most bytes of an accepted command, as encoded.
    pub command_bytes_max: u64,
}

impl CommandLimits {
    /// The default limits of a server.
    pub const DEFAULT: Self = Self {
        inline_bytes_max: 64 << 10,
        protocol_arguments_max: (1 << 31) - 1,
        protocol_bulk_bytes_max: 512 << 20,
        arguments_max: 1 << 20,
        // The largest value, with room for its key and options.
        command_bytes_max: (30 << 20) + (256 << 10),
    };
}

// An inline command is always small enough to be accepted, and every accepted command is valid in the
// protocol.
const _: () =
    assert!((CommandLimits::DEFAULT.inline_bytes_max as u64) < CommandLimits::DEFAULT.command_bytes_max);
const _: () = assert!(CommandLimits::DEFAULT.arguments_max <= CommandLimits::DEFAULT.protocol_arguments_max);
const _: () =
    assert!(CommandLimits::DEFAULT.command_bytes_max <= CommandLimits::DEFAULT.protocol_bulk_bytes_max);

impl Default for CommandLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The most arguments that a command may have before the client is authenticated, as in Redis.
pub const UNAUTHENTICATED_ARGUMENTS_MAX: u64 = 10;
/// The most bytes that an argument may have before the client is authenticated, as in Redis.
pub const UNAUTHENTICATED_BULK_BYTES_MAX: u64 = 16_384;

/// A command: its name and its arguments.
///
/// Each argument is a slice of the connection's read buffer, and keeps the whole buffer in memory. Copy what
/// you keep after the command has run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandWords {
    arguments: Vec<Bytes>,
    is_inline: bool,
}

impl CommandWords {
    /// The name as it was sent. Redis ignores its case.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        self.arguments.first().expect("a command has a name")
    }

    /// The name and the arguments.
    #[must_use]
    pub fn arguments(&self) -> &[Bytes] {
        &self.arguments
    }

    /// Whether the command came as a line of text, as people and web browsers send it, and not in the form
    /// that libraries use.
    #[must_use]
    pub fn is_inline(&self) -> bool {
        self.is_inline
    }

    /// The name and the arguments.
    #[must_use]
    pub fn into_arguments(self) -> Vec<Bytes> {
        self.arguments
    }
}

/// A complete command of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Incoming {
    /// Run the command.
    Command(CommandWords),
    /// Reply with this error. The command is already removed from the stream.
    TooLarge(TooLarge),
}

/// A command that is valid, but too large for this server. The text is the error reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TooLarge {
    /// More than [`CommandLimits::arguments_max`].
    #[error("ERR command of {arguments} arguments exceeds the limit of {arguments_max} arguments")]
    Arguments {
        /// Arguments of the command.
        arguments: u64,
        /// The limit.
        arguments_max: u64,
    },
    /// More than [`CommandLimits::command_bytes_max`].
    #[error("ERR command of {bytes} bytes exceeds the limit of {command_bytes_max} bytes")]
    Bytes {
        /// The encoded size of the command.
        bytes: u64,
        /// The limit.
        command_bytes_max: u64,
    },
}

/// The stream is invalid, so the connection must be closed after this error. The text is the error reply, in
/// the words of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments is missing, or beyond the limit of the protocol.
    #[error("ERR Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// The length of an argument is missing, negative, or beyond the limit of the protocol.
    #[error("ERR Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// An argument does not start with `$`.
    #[error("ERR Protocol error: expected '$', got '{}'", Printable(*got))]
    ExpectedBulk {
        /// The first byte of the argument.
        got: u8,
    },
    /// An argument is longer than announced.
    #[error("ERR Protocol error: expected line end after bulk, got '{}'", Printable(*got))]
    ExpectedLineEnd {
        /// The first byte after the announced length.
        got: u8,
    },
    /// An inline command is too long.
    #[error("ERR Protocol error: too big inline request")]
    InlineTooLong,
    /// The line with the number of arguments does not end.
    #[error("ERR Protocol error: too big mbulk count string")]
    MultibulkLineTooLong,
    /// The line with the length of an argument does not end.
    #[error("ERR Protocol error: too big bulk count string")]
    BulkLineTooLong,
    /// An inline command contains an open quote.
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// Too many arguments before the client is authenticated.
    #[error("ERR Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// An argument is too large before the client is authenticated.
    #[error("ERR Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
}

/// Shows a byte of the client safely in a line of text.
struct Printable(u8);

impl fmt::Display for Printable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            byte @ b' '..=b'~' => write!(f, "{}", char::from(byte)),
            byte => write!(f, "\\x{byte:02x}"),
        }
    }
}

/// The next part of the stream.
#[derive(Debug)]
enum Expect {
    /// The first byte of a command.
    Command,
    /// The rest of an inline command.
    Inline,
    /// `*<arguments>`.
    Count,
    /// `$<bytes>`.
    Length,
    /// The content of an argument and its line end.
    Bulk { bytes: u64 },
    /// Nothing, because the stream is invalid.
    Nothing(ProtocolError),
}

/// The result of one step.
enum Step {
    More,
    On,
    Done(Incoming),
}

/// Decodes the commands of one connection, incrementally and without copying.
///
/// Each complete argument is removed from the buffer at once, so no byte is parsed twice if a command arrives
/// in small pieces. A command that will be refused is not kept in memory.
#[derive(Debug)]
pub struct CommandDecoder {
    limits: CommandLimits,
    authenticated: bool,
    expect: Expect,
    line: LineScan,
    /// The complete arguments of the current command.
    arguments: Vec<Bytes>,
    /// The announced number of arguments. `missing` counts those that have not arrived.
    announced: u64,
    missing: u64,
    /// The encoded size of the current command, up to and including the current argument.
    bytes: u64,
    /// Whether the current command will be refused.
    refused: bool,
}

impl CommandDecoder {
    /// A decoder at the start of a connection.
    #[must_use]
    pub fn new(limits: CommandLimits) -> Self {
        Self {
            limits,
            authenticated: true,
            expect: Expect::Command,
            line: LineScan::default(),
            arguments: Vec::new(),
            announced: 0,
            missing: 0,
            bytes: 0,
            refused: false,
        }
    }

    /// Sets whether the client is authenticated. Until then, the client may send only small commands.
    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
    }

    /// The next command in `buffer`; `None` if it is incomplete.
    ///
    /// # Errors
    /// If the stream is invalid. All later calls return the same error.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Incoming>, ProtocolError> {
        if self.is_at_start()
            && self.authenticated
            && let Some(arguments) = whole::take(buffer, &self.limits)
        {
            return Ok(Some(Incoming::Command(CommandWords { arguments, is_inline: false })));
        }
        loop {
            match self.step(buffer) {
                Ok(Step::On) => {}
                Ok(Step::More) => return Ok(None),
                Ok(Step::Done(incoming)) => return Ok(Some(incoming)),
                Err(error) => {
                    self.arguments = Vec::new();
                    self.expect = Expect::Nothing(error);
                    return Err(error);
                }
            }
        }
    }

    /// How much free space the buffer should have before the next read, if it already contains `buffered`
    /// bytes of an incomplete command. The result is at least `chunk`. A larger result never exceeds
    /// `buffered`, so that an announced length alone reserves no memory.
    #[must_use]
    pub fn room_wanted(&self, buffered: usize, chunk: usize) -> usize {
        match self.expect {
            Expect::Bulk { bytes } if !self.refused => {
                let missing = usize::try_from(bytes).unwrap_or(usize::MAX).saturating_sub(buffered);
                missing.min(buffered).max(chunk)
            }
            Expect::Command
            | Expect::Inline
            | Expect::Count
            | Expect::Length
            | Expect::Bulk { .. }
            | Expect::Nothing(_) => chunk,
        }
    }

    /// Whether the decoder is between two commands.
    #[must_use]
    pub fn is_at_start(&self) -> bool {
        matches!(self.expect, Expect::Command)
    }

    /// The memory of the incomplete command, apart from the buffer.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let not_arrived = match self.expect {
            Expect::Length => 0,
            Expect::Bulk { bytes } => bytes,
            Expect::Command | Expect::Inline | Expect::Count | Expect::Nothing(_) => return 0,
        };
        let arrived = if self.refused { 0 } else { self.bytes.saturating_sub(not_arrived) };
        usize::try_from(arrived).unwrap_or(usize::MAX) + self.arguments.capacity() * size_of::<Bytes>()
    }

    /// Copies the arguments of an incomplete command, so that it does not keep a shared buffer in memory.
    pub fn detach(&mut self) {
        for argument in &mut self.arguments {
            *argument = Bytes::copy_from_slice(argument);
        }
    }

    fn step(&mut self, buffer: &mut BytesMut) -> Result<Step, ProtocolError> {
        match self.expect {
            Expect::Command => Ok(self.first_byte(buffer)),
            Expect::Inline => self.inline(buffer),
            Expect::Count => self.count(buffer),
            Expect::Length => self.length(buffer),
            Expect::Bulk { bytes } if self.refused => self.swallow(buffer, bytes),
            Expect::Bulk { bytes } => self.bulk(buffer, bytes),
            Expect::Nothing(error) => Err(error),
        }
    }

    fn first_byte(&mut self, buffer: &BytesMut) -> Step {
        self.expect = match buffer.first() {
            None => return Step::More,
            Some(b'*') => Expect::Count,
            Some(_) => Expect::Inline,
        };
        Step::On
    }

    fn inline(&mut self, buffer: &mut BytesMut) -> Result<Step, ProtocolError> {
        let end = match self.line.newline(buffer, self.limits.inline_bytes_max) {
            Line::Ends(end) => end,
            Line::Partial => return Ok(Step::More),
            Line::TooLong | Line::Malformed => return Err(ProtocolError::InlineTooLong),
        };
        let mut line = buffer.split_to(end).freeze();
        buffer.advance(1);
        if line.last() == Some(&b'\r') {
            line.truncate(line.len() - 1);
        }
        let arguments = inline::split(&line).map_err(|inline::Unbalanced| ProtocolError::UnbalancedQuotes)?;
        self.expect = Expect::Command;
        // An empty line is ignored. `redis-cli --pipe` sends one before its last command.
        Ok(match arguments.is_empty() {
            true => Step::On,
            false => Step::Done(Incoming::Command(CommandWords { arguments, is_inline: true })),
        })
    }

    fn count(&mut self, buffer: &mut BytesMut) -> Result<Step, ProtocolError> {
        let end = match self.line.crlf(buffer, self.limits.inline_bytes_max) {
            Line::Ends(end) => end,
            Line::Partial => return Ok(Step::More),
            Line::TooLong => return Err(ProtocolError::MultibulkLineTooLong),
            Line::Malformed => return Err(ProtocolError::InvalidMultibulkLength),
        };
        let count = announced(buffer, end).ok_or(ProtocolError::InvalidMultibulkLength)?;
        // As in Redis, zero and negative numbers are ignored.
        let count = u64::try_from(count).unwrap_or(0);
        if count > self.limits.protocol_arguments_max {
            return Err(ProtocolError::InvalidMultibulkLength);
        }
        if !self.authenticated && count > UNAUTHENTICATED_ARGUMENTS_MAX {
            return Err(ProtocolError::UnauthenticatedMultibulkLength);
        }
        buffer.advance(end + 2);
        if count == 0 {
            self.expect = Expect::Command;
            return Ok(Step::On);
        }
        self.begin(count, end + 2);
        Ok(Step::On)
    }

    fn begin(&mut self, count: u64, head_bytes: usize) {
        /// The most arguments for which memory is reserved in advance: enough for a normal command, but too
        /// few for an attacker to waste memory.
        const ARGUMENTS_RESERVED_MAX: u64 = 8;
        let reserved = count.min(ARGUMENTS_RESERVED_MAX);
        self.announced = count;
        self.missing = count;
        self.bytes = head_bytes as u64;
        self.refused = count > self.limits.arguments_max;
        self.arguments = Vec::with_capacity(usize::try_from(reserved).unwrap_or_default());
        self.expect = Expect::Length;
    }

    fn length(&mut self, buffer: &mut BytesMut) -> Result<Step, ProtocolError> {
        match buffer.first() {
            None => return Ok(Step::More),
            Some(b'$') => {}
            Some(got) => return Err(ProtocolError::ExpectedBulk { got: *got }),
        }
        let end = match self.line.crlf(buffer, self.limits.inline_bytes_max) {
            Line::Ends(end) => end,
            Line::Partial => return Ok(Step::More),
            Line::TooLong => return Err(ProtocolError::BulkLineTooLong),
            Line::Malformed => return Err(ProtocolError::InvalidBulkLength),
        };
        let bytes = announced(buffer, end)
            .and_then(|bytes| u64::try_from(bytes).ok())
            .filter(|bytes| *bytes <= self.limits.protocol_bulk_bytes_max)
            .ok_or(ProtocolError::InvalidBulkLength)?;
        if !self.authenticated && bytes > UNAUTHENTICATED_BULK_BYTES_MAX {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        buffer.advance(end + 2);
        // Saturating, because callers may set higher limits.
        self.bytes = self.bytes.saturating_add(bytes).saturating_add(end as u64 + 4);
        if self.bytes > self.limits.command_bytes_max {
            self.refused = true;
            self.arguments = Vec::new();
        }
        self.expect = Expect::Bulk { bytes };
        if self.refused { Ok(Step::On) } else { self.bulk(buffer, bytes) }
    }

    fn bulk(&mut self, buffer: &mut BytesMut, bytes: u64) -> Result<Step, ProtocolError> {
        let bytes = usize::try_from(bytes).expect("a command that we take fits into memory");
        if buffer.len() < bytes + 2 {
            return Ok(Step::More);
        }
        // An empty argument is not a slice of the read buffer, because even an empty slice would keep the
        // whole buffer in memory.
        let argument = if bytes == 0 { Bytes::new() } else { buffer.split_to(bytes).freeze() };
        line_end(buffer)?;
        self.arguments.push(argument);
        Ok(self.argument_ended())
    }

    /// Drops the received bytes of an argument that will be refused.
    fn swallow(&mut self, buffer: &mut BytesMut, bytes: u64) -> Result<Step, ProtocolError> {
        let arrived = bytes.min(buffer.len() as u64);
        buffer.advance(usize::try_from(arrived).expect("no more than the buffer holds"));
        self.expect = Expect::Bulk { bytes: bytes - arrived };
        if arrived < bytes || buffer.len() < 2 {
            return Ok(Step::More);
        }
        line_end(buffer)?;
        Ok(self.argument_ended())
    }

    fn argument_ended(&mut self) -> Step {
        assert!(self.missing > 0, "an argument that was not announced");
        self.missing -= 1;
        if self.missing > 0 {
            self.expect = Expect::Length;
            return Step::On;
        }
        self.expect = Expect::Command;
        let arguments = std::mem::take(&mut self.arguments);
        Step::Done(if self.refused {
            Incoming::TooLarge(self.refusal())
        } else {
            assert!(arguments.len() as u64 == self.announced, "an argument was lost");
            Incoming::Command(CommandWords { arguments, is_inline: false })
        })
    }

    fn refusal(&self) -> TooLarge {
        let CommandLimits { arguments_max, command_bytes_max, .. } = self.limits;
        if self.announced > arguments_max {
            TooLarge::Arguments { arguments: self.announced, arguments_max }
        } else {
            TooLarge::Bytes { bytes: self.bytes, command_bytes_max }
        }
    }
}

/// Parses the number in a line such as `*3` that ends at `end`.
fn announced(buffer: &[u8], end: usize) -> Option<i64> {
    parse_integer(buffer.get(1..end)?)
}

/// Removes the line end after an argument. Redis accepts any two bytes here. This decoder requires `\r\n`:
/// otherwise, the data of a client that announces a wrong length could run as commands.
fn line_end(buffer: &mut BytesMut) -> Result<(), ProtocolError> {
    let got = match buffer.get(..2) {
        Some(b"\r\n") => {
            buffer.advance(2);
            return Ok(());
        }
        Some([b'\r', got] | [got, _]) => *got,
        Some(_) | None => unreachable!("the caller has seen two bytes"),
    };
    Err(ProtocolError::ExpectedLineEnd { got })
}
