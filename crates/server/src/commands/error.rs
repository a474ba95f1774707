//! Errors of commands that cannot run, with the texts of Redis if it has the same error.

use std::fmt;

use bytes::Bytes;
use quorate_replica::command::ReplyError;

use crate::users::guessers::Guesser;
use crate::users::passwords::HashJob;

/// Why a command was not run. Displays as the error reply, which begins with the error class.
#[derive(Debug)]
pub(crate) enum CommandError {
    /// Redis has no such command either.
    UnknownCommand {
        /// The name as it was sent, shortened.
        name: String,
        /// The beginning of the arguments, quoted.
        arguments: String,
    },
    UnknownSubcommand {
        /// The name of the command that has subcommands, in upper case.
        container: String,
        /// The name as it was sent, shortened.
        name: String,
    },
    /// A command of Redis that makes no sense here.
    NotHere {
        name: &'static str,
        /// The advice on what to use instead.
        instead: &'static str,
    },
    /// The number of arguments is wrong.
    Arity {
        command: String,
    },
    Syntax,
    NotAnInteger,
    /// An error that the replica would give, and that is known without asking the replica.
    Reply(ReplyError),
    /// The password or the user of this connection was removed. The connection must end.
    LoginLost,
    /// The password could not be checked yet, for this reason. The connection must end, because many clients
    /// log in only once. For example, a Redis Sentinel would keep the connection, and consider this server
    /// dead.
    LoginTooEarly(Box<Self>),
    /// No error yet: the command has changed nothing, and must run again when this result is known.
    Wait(Wait),
    /// Any other error, beginning with its class.
    Text(String),
}

/// A result that a command needs before it can continue.
#[derive(Debug)]
pub(crate) enum Wait {
    /// The hash of a password. Another thread computes it.
    Hash {
        job: HashJob,
        /// Set if the password belongs to a login.
        guesser: Option<Guesser>,
    },
    /// All changes to users that have been acknowledged. Without those changes, this server might refuse a
    /// command that was just allowed through another server.
    Users,
}

/// The most bytes of a client's arguments that an error repeats, as in Redis.
pub(super) const REPEATED_BYTES_MAX: usize = 128;

impl CommandError {
    /// An error of class `ERR`.
    pub(crate) fn err(text: impl fmt::Display) -> Self {
        Self::Text(format!("ERR {text}"))
    }

    /// The error while the data directory is being loaded.
    pub(super) fn loading(percent: u64) -> Self {
        Self::Reply(ReplyError::Loading(format!("this server reads its data directory, {percent} %")))
    }

    pub(super) fn unknown_command(arguments: &[Bytes]) -> Self {
        let mut quoted = String::new();
        for argument in &arguments[1..] {
            if quoted.len() >= REPEATED_BYTES_MAX {
                break;
            }
            quoted.push_str(&format!("'{}' ", shortened(argument, REPEATED_BYTES_MAX - quoted.len())));
        }
        Self::UnknownCommand { name: shortened(&arguments[0], REPEATED_BYTES_MAX), arguments: quoted }
    }

    pub(super) fn unknown_subcommand(container: &str, name: &[u8]) -> Self {
        Self::UnknownSubcommand {
            container: container.to_uppercase(),
            name: shortened(name, REPEATED_BYTES_MAX),
        }
    }
}

pub(super) fn shortened(bytes: &[u8], bytes_max: usize) -> String {
    String::from_utf8_lossy(bytes.get(..bytes_max).unwrap_or(bytes)).into_owned()
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownCommand { name, arguments } => {
                write!(f, "ERR unknown command '{name}', with args beginning with: {arguments}")
            }
            Self::UnknownSubcommand { container, name } => {
                write!(f, "ERR unknown subcommand '{name}'. Try {container} HELP.")
            }
            Self::NotHere { name, instead } => {
                write!(f, "ERR {} does not exist in Quorate: {instead}", name.replace('|', " "))
            }
            Self::Arity { command } => write!(f, "ERR wrong number of arguments for '{command}' command"),
            Self::Syntax => f.write_str(quorate_resp::phrases::UNKNOWN_WORD),
            Self::NotAnInteger => f.write_str("ERR value is not an integer or out of range"),
            Self::Reply(error) => error.fmt(f),
            Self::LoginLost => f.write_str(
                "NOAUTH the user or the password of this connection was removed; connect again, and log in",
            ),
            Self::LoginTooEarly(error) => error.fmt(f),
            Self::Wait(wait) => write!(f, "TRYAGAIN waiting for {wait:?}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}
