//! The facts about a command that are kept until it is answered, for the statistics.

use std::time::Duration;

use quorate_keyspace::{Call, Keys};
use quorate_replica::command::Operation;

/// The facts about a command that statistics need. Every command has such a record, so the record is small,
/// and shares the arguments with the request.
#[derive(Clone, Debug)]
pub struct Asked {
    /// When the command arrived, since the start of the server.
    pub arrived: Duration,
    /// The name of the command.
    pub name: &'static str,
    /// The command that accesses the data. For a transaction, this is its first command.
    pub call: Option<Call>,
    /// The command goes through the log.
    pub is_write: bool,
    /// The command reads a key.
    pub looks_up: bool,
}

impl Asked {
    pub(crate) fn new(name: &'static str, operation: &Operation, arrived: Duration) -> Self {
        let command = operation.command();
        let call = command.and_then(|command| command.calls().first());
        let is_write = operation.is_write();
        let looks_up = !is_write && call.is_some_and(|call| call.spec.keys != Keys::NONE);
        Self { arrived, name, call: call.cloned(), is_write, looks_up }
    }
}
