//! A command as it is stored in the log: the words that the client sent, and the number of its database.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use smallvec::SmallVec;

use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::DATABASES;
use crate::commands;
use crate::execution::flags::Flags;
use crate::execution::spec::{Keys, Spec};

/// A command or a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// One command.
    Single(Call),
    /// `MULTI … EXEC`.
    Transaction(Box<Transaction>),
}

/// One command with its arguments.
#[derive(Clone, PartialEq, Eq)]
pub struct Call {
    /// The number of the database.
    pub database: u8,
    /// The command's definition in the command table.
    pub spec: &'static Spec,
    /// The arguments without the name of the command or subcommand. Each argument is stored as its length (4
    /// bytes) and its bytes.
    arguments: Bytes,
}

/// Commands that take effect together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The keys of `WATCH`. If one of them has changed, nothing runs.
    pub watched: Vec<WatchedKey>,
    /// The commands in order.
    pub commands: Vec<Call>,
}

/// A key that `WATCH` has observed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedKey {
    /// The number of the database.
    pub database: u8,
    /// The key.
    pub key: Bytes,
    /// The version of the key at the time of `WATCH`; 0 = the key did not exist.
    pub version: u64,
    /// The number of the last write command at the time of `WATCH`.
    pub observed: u64,
}

/// The error for bytes that are not a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed(
    /// A description of the problem, for the server's log output.
    pub &'static str,
);

const SINGLE: u8 = 1;
const TRANSACTION: u8 = 2;
/// Bytes of one buffer that small commands share, see `Call::new_in`.
const ROOM_BYTES: usize = 64 << 10;
/// Bytes of a call besides its arguments.
const CALL_OVERHEAD_BYTES: usize = 1 + 2 + 4;

impl Command {
    /// A command in database 0, for tests and tools.
    ///
    /// # Errors
    /// If there is no such command, or the number of arguments is wrong.
    pub fn of(words: &[&[u8]]) -> Result<Self, CommandError> {
        let spec = commands::find(words).ok_or(CommandError::from(ErrorText::UnknownCommand))?;
        let arguments = &words[spec.names()..];
        if !spec.takes(arguments.len()) {
            return Err(CommandError::ArgumentCount { command: spec.number });
        }
        Ok(Self::Single(Call::new(0, spec, arguments)))
    }

    /// The single command, or all commands of the transaction.
    pub fn calls(&self) -> &[Call] {
        match self {
            Self::Single(call) => std::slice::from_ref(call),
            Self::Transaction(transaction) => &transaction.commands,
        }
    }

    /// Whether the command must go through the log.
    #[inline]
    pub fn is_write(&self) -> bool {
        self.calls().iter().any(|call| call.spec.is_write())
    }

    /// Whether this read can pass through the log, so that a session stores its reply. The read must have
    /// keys, and must neither wait, search nor run a script.
    pub fn is_storable_read(&self) -> bool {
        let is_special = |spec: &Spec| {
            spec.is_write()
                || spec.is_blocking()
                || spec.runs_script()
                || spec.has(Flags::WATCHES.and(Flags::USES_INDEXES))
        };
        let mut specs = self.calls().iter().map(|call| call.spec);
        !specs.clone().any(is_special) && specs.any(|spec| spec.keys != Keys::NONE)
    }

    /// Whether the command runs a script.
    #[inline]
    pub fn runs_script(&self) -> bool {
        self.calls().iter().any(|call| call.spec.runs_script())
    }

    /// Whether the command uses keys that it does not name, and so needs its user's permissions while it
    /// runs.
    #[inline]
    pub fn checks_permissions(&self) -> bool {
        self.calls().iter().any(|call| call.spec.has(Flags::RUNS_SCRIPT.and(Flags::USES_INDEXES)))
    }

    /// Whether the command can make the data larger.
    pub fn grows(&self) -> bool {
        self.calls().iter().any(|call| call.spec.has(Flags::GROWS))
    }

    /// The size of the command in the log, in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        let calls: usize = self.calls().iter().map(|call| CALL_OVERHEAD_BYTES + call.arguments.len()).sum();
        let watched = match self {
            Self::Single(_) => 0,
            Self::Transaction(transaction) => {
                8 + transaction.watched.iter().map(|watched| 21 + watched.key.len()).sum::<usize>()
            }
        };
        1 + calls + watched
    }

    /// Appends the command in its log encoding. All numbers are little-endian.
    ///
    /// | first byte | then |
    /// |---|---|
    /// | 1, command | database (1), number of the command (2), length of the arguments (4), for each argument its length (4) and its bytes |
    /// | 2, transaction | number of watched keys (4), for each: database (1), version (8), observed (8), length (4), key; number of commands (4), the commands without their first byte |
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Single(call) => {
                out.put_u8(SINGLE);
                call.encode(out);
            }
            Self::Transaction(transaction) => {
                out.put_u8(TRANSACTION);
                put_length(out, transaction.watched.len());
                for WatchedKey { database, key, version, observed } in &transaction.watched {
                    out.put_u8(*database);
                    out.put_u64_le(*version);
                    out.put_u64_le(*observed);
                    put_length(out, key.len());
                    out.put_slice(key);
                }
                put_length(out, transaction.commands.len());
                transaction.commands.iter().for_each(|call| call.encode(out));
            }
        }
    }

    /// Reads a command and removes it from the front of `bytes`. Copies nothing.
    ///
    /// # Errors
    /// If the command is malformed, or a newer version has written it.
    pub fn decode(bytes: &mut Bytes) -> Result<Self, Malformed> {
        match bytes.try_get_u8().map_err(|_| ENDS)? {
            SINGLE => Ok(Self::Single(Call::decode(bytes)?)),
            TRANSACTION => {
                let mut transaction = Transaction::default();
                for _ in 0..take_length(bytes)? {
                    let database = take_database(bytes)?;
                    let version = bytes.try_get_u64_le().map_err(|_| ENDS)?;
                    let observed = bytes.try_get_u64_le().map_err(|_| ENDS)?;
                    let length = take_length(bytes)?;
                    let key = take(bytes, length)?;
                    transaction.watched.push(WatchedKey { database, key, version, observed });
                }
                for _ in 0..take_length(bytes)? {
                    transaction.commands.push(Call::decode(bytes)?);
                }
                Ok(Self::Transaction(Box::new(transaction)))
            }
            _ => Err(Malformed("an unknown kind of command")),
        }
    }

    /// A checksum that distinguishes this command from other commands with the same sequence number.
    pub fn checksum(&self) -> u32 {
        if let Self::Single(call) = self {
            let number = call.spec.number.to_le_bytes();
            let head = crc32c::crc32c(&[SINGLE, call.database, number[0], number[1]]);
            return crc32c::crc32c_append(head, &call.arguments);
        }
        let mut out = BytesMut::with_capacity(self.bytes());
        self.encode(&mut out);
        crc32c::crc32c(&out)
    }
}

impl Call {
    /// The lowest format level whose log can contain this command.
    pub fn level(&self) -> u16 {
        self.spec.level_of(|| self.arguments().len())
    }

    /// A command with its arguments, which exclude the name of the command or subcommand. The caller has
    /// checked the number of arguments.
    pub fn new(database: u8, spec: &'static Spec, arguments: &[impl AsRef<[u8]>]) -> Self {
        let mut room = BytesMut::with_capacity(encoded_bytes(arguments));
        Self::new_in(&mut room, database, spec, arguments)
    }

    /// Like [`Call::new`], but stores the arguments in `room`, a buffer that many commands share. Such
    /// commands are created and dropped together, and one allocation for each would cost more than the rest
    /// of their handling.
    pub fn new_in(
        room: &mut BytesMut,
        database: u8,
        spec: &'static Spec,
        arguments: &[impl AsRef<[u8]>],
    ) -> Self {
        let length = encoded_bytes(arguments);
        let mut own = BytesMut::new();
        let out = if room.capacity() >= length {
            room
        } else if length > ROOM_BYTES / 4 {
            own.reserve(length);
            &mut own
        } else {
            room.reserve(ROOM_BYTES);
            room
        };
        for argument in arguments {
            put_length(out, argument.as_ref().len());
            out.put_slice(argument.as_ref());
        }
        Self { database, spec, arguments: out.split().freeze() }
    }

    /// Bytes of the encoded arguments.
    pub fn bytes(&self) -> usize {
        self.arguments.len()
    }

    /// The first argument; for most commands, that is the key.
    pub fn first_argument(&self) -> Option<&[u8]> {
        self.each_argument().next()
    }

    /// The arguments without the name of the command or subcommand.
    pub fn arguments(&self) -> SmallVec<[&[u8]; 6]> {
        let mut rest = self.each_argument();
        let mut arguments = SmallVec::new();
        while let Some(argument) = rest.next() {
            if arguments.len() == arguments.capacity() {
                arguments.reserve_exact(1 + rest.clone().count());
            }
            arguments.push(argument);
        }
        arguments
    }

    fn each_argument(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let mut rest = &self.arguments[..];
        std::iter::from_fn(move || {
            let (length, more) = rest.split_first_chunk()?;
            let (argument, more) = more.split_at(u32::from_le_bytes(*length) as usize);
            rest = more;
            Some(argument)
        })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.database);
        out.put_u16_le(self.spec.number);
        put_length(out, self.arguments.len());
        out.put_slice(&self.arguments);
    }

    fn decode(bytes: &mut Bytes) -> Result<Self, Malformed> {
        let database = take_database(bytes)?;
        let number = bytes.try_get_u16_le().map_err(|_| ENDS)?;
        let spec = commands::by_number(number).ok_or(Malformed("an unknown command"))?;
        let length = take_length(bytes)?;
        let arguments = take(bytes, length)?;
        let mut count = 0;
        let mut rest = &arguments[..];
        while !rest.is_empty() {
            let (length, more) = rest.split_first_chunk().ok_or(ENDS)?;
            rest = more.get(u32::from_le_bytes(*length) as usize..).ok_or(ENDS)?;
            count += 1;
        }
        if !spec.takes(count) {
            return Err(Malformed("a command with a wrong number of arguments"));
        }
        Ok(Self { database, spec, arguments })
    }
}

fn encoded_bytes(arguments: &[impl AsRef<[u8]>]) -> usize {
    arguments.iter().map(|argument| 4 + argument.as_ref().len()).sum()
}

const ENDS: Malformed = Malformed("a command is incomplete");

fn take_database(bytes: &mut Bytes) -> Result<u8, Malformed> {
    let database = bytes.try_get_u8().map_err(|_| ENDS)?;
    if usize::from(database) < DATABASES { Ok(database) } else { Err(Malformed("an unknown database")) }
}

fn take_length(bytes: &mut Bytes) -> Result<usize, Malformed> {
    bytes.try_get_u32_le().map(|length| length as usize).map_err(|_| ENDS)
}

fn take(bytes: &mut Bytes, length: usize) -> Result<Bytes, Malformed> {
    if length > bytes.len() { Err(ENDS) } else { Ok(bytes.split_to(length)) }
}

fn put_length(out: &mut BytesMut, length: usize) {
    out.put_u32_le(u32::try_from(length).expect("limits keep every command far below 4 GiB"));
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.spec.name)?;
        if self.database != 0 {
            write!(f, "@{}", self.database)?;
        }
        for argument in self.arguments() {
            write!(f, " {}", argument.escape_ascii())?;
        }
        Ok(())
    }
}
