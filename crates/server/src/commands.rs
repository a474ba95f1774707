//! Runs the commands of clients: answers them, or converts them into operations for the replica.

pub(crate) mod acl;
mod applications;
mod backup;
mod channels;
mod cluster;
#[cfg(test)]
mod compared;
mod configuration;
mod connection;
mod diagnostics;
pub(crate) mod differences;
mod documentation;
mod error;
pub(crate) mod identity;
mod import;
pub(crate) mod info;
mod key_specifications;
pub(crate) mod maintenance_notices;
pub(crate) mod members;
pub(crate) mod monitor;
mod scripting;
pub(crate) mod sentinel;
mod server;
mod servers;
mod session;
mod splits;
pub(crate) mod supervision;
mod syntax;
pub(crate) mod table;
mod tips;
mod top;
mod tracking;
mod transaction;
pub(crate) mod unsupported;
pub(crate) mod watcher;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_frontend::{Client as State, ClientRequest, Exec, Then};
use quorate_keyspace::Flags;
pub(crate) use quorate_keyspace::commands::is_word;
use quorate_replica::command::Operation;
use quorate_replica::machine::users::Users;
use quorate_resp::{Encoder, Protocol};

pub(crate) use error::{CommandError, Wait};

use crate::clients::client::Client;
use crate::clients::connection::Known;
use crate::config::PortKind;
use crate::server::Server;
use table::Found;

/// A command that is being run.
pub(crate) struct Call<'a> {
    pub(crate) server: &'a Server,
    pub(crate) client: &'a mut Client,
    /// The command as it was sent, including its name. A subcommand begins with the name of its *container*,
    /// such as `CLIENT` in `CLIENT LIST`.
    pub(crate) arguments: &'a [Bytes],
    /// The results that the command has waited for.
    pub(crate) known: &'a Known,
    /// Receives the answer if the replica is not needed.
    pub(crate) out: &'a mut BytesMut,
}

/// The result of running a command on this server.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The answer is in [`Call::out`].
    Answered,
    /// The command concerns the connection state, or the replica must answer it.
    Ask(ClientRequest),
    /// The answer is in [`Call::out`], and the connection ends after it.
    Goodbye,
    /// The sender is a web browser, not a Redis client. The connection must end before anything else runs.
    HangUp,
}

impl Outcome {
    /// The replica must answer.
    pub(crate) fn ask(operation: Operation) -> Self {
        Self::Ask(ClientRequest::Ask(Box::new((operation, Then::Send))))
    }
}

/// The first words of an HTTP request. A web page can make a browser send a POST to this port, with commands
/// in its body.
const HTTP_WORDS: [&str; 2] = ["post", "host:"];

/// The most arguments of a command that takes no keys. No client needs more, and the answer to each argument
/// can be a page of text.
const PLAIN_ARGUMENTS_MAX: usize = 1_024;

/// The function that runs a command of this server's own table.
pub(crate) type Handler = fn(&mut Call<'_>) -> Result<Outcome, CommandError>;

impl Call<'_> {
    /// An encoder for the answer.
    pub(crate) fn reply(&mut self) -> Encoder<'_> {
        Encoder::new(self.out, self.protocol())
    }

    /// Fails with `LOADING` while this server loads its data.
    pub(crate) fn check_loaded(&self) -> Result<(), CommandError> {
        self.server.replica.loading().map_or(Ok(()), |loading| Err(CommandError::loading(loading.percent())))
    }

    /// The protocol version of the client that sent this command.
    pub(crate) fn protocol(&self) -> Protocol {
        self.server.clients.states().get(self.client.id).map(|state| state.protocol).unwrap_or_default()
    }

    /// Whether the client has sent `MULTI`, but not `EXEC` yet.
    pub(crate) fn is_collecting(&self) -> bool {
        self.server.clients.states().get(self.client.id).is_some_and(State::is_collecting)
    }

    /// One argument. The number of arguments has been checked against the table.
    pub(crate) fn argument(&self, at: usize) -> &Bytes {
        &self.arguments[at]
    }

    /// Must be called before the command is refused for lack of a permission: makes the command wait for the
    /// latest changes to users. If the cluster does not answer, the users that this server knows apply.
    pub(crate) fn check_users(&self) -> Result<(), CommandError> {
        let is_certain = self.known.has_latest_users.is_some() || self.server.replica.loading().is_some();
        if is_certain { Ok(()) } else { Err(CommandError::Wait(Wait::Users)) }
    }

    /// The users with all changes that were acknowledged before this command.
    pub(crate) fn latest_users(&self) -> Result<Arc<Users>, CommandError> {
        self.check_loaded()?;
        match &self.known.has_latest_users {
            Some(Ok(())) => Ok(Arc::clone(&self.server.users.current())),
            Some(Err(error)) => Err(CommandError::Reply(error.clone())),
            None => Err(CommandError::Wait(Wait::Users)),
        }
    }

    pub(crate) fn ok(&mut self) -> Result<Outcome, CommandError> {
        self.reply().ok();
        Ok(Outcome::Answered)
    }
}

/// Runs one command. The caller sends errors to the client.
pub(crate) fn run(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    if let [container, word] = call.arguments
        && is_word(word, "help")
        && table::container(container).is_some()
    {
        return if call.is_collecting() {
            Err(transaction::not_allowed())
        } else {
            documentation::help(call)
        };
    }
    let found = match call.client.port {
        PortKind::Plain => find(call.arguments)
            .or_else(|error| watcher::find(call).ok_or(error))
            .or_else(|error| cluster::find_for_proxy(call).unwrap_or(Err(error))),
        PortKind::Sentinel => sentinel::find(call),
        PortKind::Cluster => cluster::find(call.arguments),
    };
    let Found { spec, run } = match found {
        Ok(command) => command,
        Err(_) if HTTP_WORDS.iter().any(|word| is_word(&call.arguments[0], word)) => {
            return Ok(Outcome::HangUp);
        }
        Err(CommandError::Arity { command }) if command == "exec" => return transaction::wrong_exec(call),
        Err(error) => return Err(error),
    };
    identity::authorize(call, spec)?;
    channels::check(call, spec)?;
    scripting::check_debugger(call, spec)?;
    monitor::show(call, spec);
    let outcome = match run {
        None => {
            call.client.last = spec.name;
            Outcome::Ask(ClientRequest::Data(spec))
        }
        Some(_) if !spec.has(Flags::IN_MULTI_AT_ONCE) && call.is_collecting() => {
            if spec.has(Flags::NOT_IN_MULTI) {
                return Err(transaction::not_allowed());
            }
            Outcome::Ask(ClientRequest::Later)
        }
        Some(run) => {
            call.client.last = spec.name;
            run(call)?
        }
    };
    match call.server.replica.loading() {
        Some(loading) => while_loading(call, outcome, CommandError::loading(loading.percent())),
        None => Ok(outcome),
    }
}

/// Adapts the outcome of a command while the data directory is being loaded, and there is no replica to ask.
fn while_loading(call: &Call<'_>, outcome: Outcome, error: CommandError) -> Result<Outcome, CommandError> {
    match outcome {
        Outcome::Ask(ClientRequest::Exec(exec)) if call.is_collecting() => {
            Ok(Outcome::Ask(ClientRequest::Exec(Box::new(Exec { once: Err(error.to_string()), ..*exec }))))
        }
        Outcome::Ask(ClientRequest::Data(_)) if call.is_collecting() => Ok(outcome),
        Outcome::Ask(ClientRequest::Data(_) | ClientRequest::Ask(_) | ClientRequest::Subscribe(_)) => {
            Err(error)
        }
        Outcome::Ask(_) | Outcome::Answered | Outcome::Goodbye | Outcome::HangUp => Ok(outcome),
    }
}

/// The name of the command that has failed, and whether it was rejected before it began. `None` if there is
/// no such command.
pub(crate) fn failed(arguments: &[Bytes], error: &CommandError, text: &str) -> Option<(&'static str, bool)> {
    let command = match (error, arguments) {
        (CommandError::Arity { .. }, [container, word, ..]) if table::container(container).is_some() => {
            table::subcommand(container, word)?
        }
        (CommandError::Arity { .. }, [name, ..]) => table::command(name)?,
        _ => find(arguments).ok()?,
    };
    let is_refused = ["NOPERM ", "NOAUTH ", "LOADING "].iter().any(|class| text.starts_with(class));
    Some((command.spec.name, is_refused || matches!(error, CommandError::Arity { .. })))
}

/// Finds the command, and checks the number of arguments.
pub(crate) fn find(arguments: &[Bytes]) -> Result<Found, CommandError> {
    let name = &arguments[0];
    // `COMMAND` works both alone and with subcommands.
    let is_container = arguments.len() > 1 && is_word(name, "command");
    let command = match table::command(name) {
        Some(command) if !is_container => command,
        _ if is_container || table::container(name).is_some() => {
            let container = String::from_utf8_lossy(name).to_lowercase();
            let Some(subcommand) = arguments.get(1) else {
                return Err(CommandError::Arity { command: container });
            };
            table::subcommand(name, subcommand).ok_or_else(|| {
                let full = [name, &b"|"[..], subcommand].concat();
                let missing = unsupported::error(&full);
                missing.unwrap_or_else(|| CommandError::unknown_subcommand(&container, subcommand))
            })?
        }
        _ => {
            return Err(unsupported::error(name).unwrap_or_else(|| CommandError::unknown_command(arguments)));
        }
    };
    let Found { spec, run } = command;
    let (name, count) = (spec.name, arguments.len());
    if !spec.takes_words(count) {
        return Err(CommandError::Arity { command: name.to_owned() });
    }
    if run.is_some() && count > PLAIN_ARGUMENTS_MAX && !spec.has(Flags::TAKES_COMMAND) {
        return Err(CommandError::err(format!(
            "too many arguments for '{name}': {count}, the limit is {PLAIN_ARGUMENTS_MAX}"
        )));
    }
    Ok(command)
}

/// Parses an integer by the rules of Redis.
pub(crate) fn integer(argument: &[u8]) -> Result<i64, CommandError> {
    quorate_resp::parse_integer(argument).ok_or(CommandError::NotAnInteger)
}
