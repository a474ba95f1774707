//! How commands and transactions run on the keyspace.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

mod hard_limit;
mod indexing;
mod memory;
mod prefetch;
mod reads;

use bytes::Bytes;

use crate::basics::costs::{
    ARGUMENT_NS, CHANGED_FAR_KEY_NS, FAR_KEY_NS, FEW_ARGUMENTS, charged, ns_to_read, require,
};
use crate::basics::data_budget::charge_ns;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_CHEAPER_WORK;
use crate::databases::database::{is_expired, key_table_of};
use crate::databases::keyspace::Keyspace;
use crate::execution::command::{Call, Command, Transaction, WatchedKey};
use crate::execution::edit::Edit;
use crate::execution::spec::{Args, Function, Spec};
use crate::execution::view::{Context, View};
use crate::values::reply::Reply;
pub(crate) use hard_limit::UNDONE_FROM_BYTES;
pub(crate) use indexing::IndexRefusal;
pub use prefetch::PREFETCHED_MAX;

/// A transaction with more writes than this is checked against the budget before it runs. Part of the log
/// format.
const FEW_CHANGES: u64 = 1_000;

impl Keyspace {
    /// The record that `WATCH` keeps about a key.
    pub fn watch(&self, database: u8, key: &[u8]) -> WatchedKey {
        let version = self.get(database, key).map_or(0, |value| value.meta().version);
        WatchedKey { database, key: Bytes::copy_from_slice(key), version, observed: self.version() }
    }

    /// The reply for a transaction that must not run because of its watched keys. `None` if it may run.
    fn refusal_of(&self, watched: &[WatchedKey], context: &Context) -> Option<Reply> {
        let touched =
            watched.iter().try_for_each(|it| context.touched.key(self.placement(), it.database, &it.key));
        match touched {
            Ok(()) => (!watched.iter().all(|watched| self.is_unchanged(watched))).then_some(Reply::NilArray),
            Err(error) => Some(Reply::Error(error)),
        }
    }

    #[inline(always)]
    fn check_slots(&self, call: &Call, arguments: &Args<'_>, context: &Context) -> Result<(), CommandError> {
        if self.placement().is_alone() {
            return Ok(());
        }
        context.touched.arguments(self.placement(), (call.spec, call.database), arguments)
    }

    fn is_unchanged(&self, WatchedKey { database, key, version, observed }: &WatchedKey) -> bool {
        let hash = self.hash(key);
        let database = self.database(*database);
        match database.find(hash, key) {
            // After `SWAPDB`, another key could have the same version.
            Some(value) if !is_expired(value.meta, self.now_ms()) => {
                value.meta().version == *version && database.emptied <= *observed
            }
            // The key is missing. If it was missing at `WATCH`, it must not have existed since.
            expired => {
                let removed = database.key_table(key_table_of(hash)).map_or(0, |key_table| key_table.removed);
                let last = expired.map_or(0, |value| value.meta().version);
                *version == 0 && removed.max(last).max(database.emptied) <= *observed
            }
        }
    }

    /// Checks the arguments of a command without running it, so that most mistakes need no log entry.
    ///
    /// # Errors
    /// The error that the command would return on any state.
    pub fn check(call: &Call, context: &Context) -> Result<(), CommandError> {
        let arguments = call.arguments();
        check_keys_of(call, &arguments, context)?;
        let result = match call.spec.run {
            Function::Read(run) => run(&View::new(None, context, call.database), &arguments),
            Function::Write(run) => {
                let mut edit = Edit::new(None, context, false);
                edit.begin(call.spec, call.database);
                run(&mut edit, &arguments)
            }
            Function::Server => unreachable!("the server answers it"),
        };
        match result {
            // The command has found no mistake before it needed the data.
            Ok(_) | Err(CommandError::Plain(ErrorText::NeedsData)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Runs a command or a transaction from the log.
    pub fn write(&mut self, command: &Command, context: &Context) -> Reply {
        self.write_within(command, context, None)
    }

    /// Runs a command or a transaction from the log.
    ///
    /// `room` is given if memory is full and the reply will be stored. The command then takes effect only if
    /// the data and the reply together need at most `room` bytes more than the data needed before the
    /// command.
    pub fn write_within(&mut self, command: &Command, context: &Context, room: Option<u64>) -> Reply {
        if !context.is_import() {
            return self.run_write(command, context, room);
        }
        // The command runs with the time 0, so that an import sees no key as expired.
        let now_ms = self.replace_time(0);
        let reply = self.run_write(command, context, room);
        self.replace_time(now_ms);
        reply
    }

    fn run_write(&mut self, command: &Command, context: &Context, room: Option<u64>) -> Reply {
        let bytes_max = room.map(|room| self.used_by(context) + room);
        if command.grows()
            && let Err(error) = self.check_memory(context)
        {
            return Reply::Error(error);
        }
        let _lit = context.data_budget().light();
        match command {
            Command::Single(call) => {
                if let Err(error) = self.check_database_for(call.spec, call.database) {
                    return Reply::Error(error);
                }
                self.count_write();
                context.begin_single(call.spec);
                let is_undone = call.spec.is_undone()
                    || bytes_max.is_some()
                    || self.changes_index(call)
                    || self.is_near_hard_limit(call.database, context);
                let mut edit = Edit::new(Some(self), context, is_undone);
                let result = run(&mut edit, call);
                let mut result = edit.bounded(command, result);
                if bytes_max.is_some() || context.reply_bytes_max.is_some() {
                    result = result.and_then(|reply| edit.check_stored(reply, bytes_max));
                }
                edit.update_indexes(command, &mut result);
                edit.end(result.is_ok());
                result.into()
            }
            Command::Transaction(transaction) => {
                self.run_transaction(command, transaction, context, bytes_max)
            }
        }
    }

    /// Runs all commands or none. As in Redis, the other commands still run if one fails with an ordinary
    /// error.
    fn run_transaction(
        &mut self,
        command: &Command,
        transaction: &Transaction,
        context: &Context,
        bytes_max: Option<u64>,
    ) -> Reply {
        if let Some(reply) = self.refusal_of(&transaction.watched, context) {
            return reply;
        }
        self.count_write();
        let changes = transaction.commands.iter().filter(|call| call.spec.is_write()).count() as u64;
        if let Err(error) = require(changes.saturating_sub(FEW_CHANGES) * CHANGED_FAR_KEY_NS) {
            return Reply::Error(error);
        }
        let mut replies = Vec::with_capacity(transaction.commands.len());
        let mut edit = Edit::new(Some(self), context, true);
        for call in &transaction.commands {
            let checked = edit.check_memory_for(call.spec, call.database);
            let result = checked.and_then(|()| run(&mut edit, call)).and_then(|reply| {
                // The reply shares the bytes of the key, so a later change of the key has to copy them.
                context.charge_bytes(reply.value_bytes())?;
                Ok(reply)
            });
            match result {
                Err(error) if error.undoes() || error.lacks_room() => {
                    edit.end(false);
                    return Reply::Error(of_transaction(error, replies.len(), transaction, context));
                }
                result => replies.push(result.into()),
            }
        }
        let result = edit.bounded(command, context.checked_all(replies));
        let mut result = result.and_then(|reply| edit.check_stored(reply, bytes_max));
        edit.update_indexes(command, &mut result);
        edit.end(result.is_ok());
        result.into()
    }
}

/// The error of a transaction that ends with `error` after `done` commands. If they have used a part of the
/// budget, the advice for the last command might not help.
fn of_transaction(
    error: CommandError,
    done: usize,
    transaction: &Transaction,
    context: &Context,
) -> CommandError {
    if done == 0 || !error.is_for_one_command() || !context.has_level(LEVEL_OF_CHEAPER_WORK) {
        return error;
    }
    CommandError::TooManyCommands { commands: transaction.commands.len() as u64, fitting: done as u64 }
}

/// Runs one command of the log.
fn run(edit: &mut Edit<'_>, call: &Call) -> Result<Reply, CommandError> {
    let arguments = call.arguments();
    check_keys_of(call, &arguments, edit.context)?;
    charge_arguments(call.spec, &arguments, call.bytes())?;
    edit.view().state()?.check_slots(call, &arguments, edit.context)?;
    edit.check_import(call.spec, call.database)?;
    edit.begin(call.spec, call.database);
    let result = match call.spec.run {
        Function::Read(run) => run(&edit.view(), &arguments),
        Function::Write(run) => run(edit, &arguments),
        Function::Server => unreachable!("the log has no such commands"),
    };
    edit.context.checked(result)
}

fn check_keys_of(call: &Call, arguments: &Args<'_>, context: &Context) -> Result<(), CommandError> {
    let may_be_too_long = call.bytes() as u64 > context.limits.key_bytes_max;
    if may_be_too_long { check_keys(call.spec, arguments, context) } else { Ok(()) }
}

pub(crate) fn check_keys(spec: &Spec, arguments: &Args<'_>, context: &Context) -> Result<(), CommandError> {
    let limit = context.limits.key_bytes_max;
    match spec.keys_in(arguments).map(|key| key.len() as u64).find(|bytes| *bytes > limit) {
        Some(bytes) => Err(CommandError::KeyTooLarge { bytes, limit }),
        None => Ok(()),
    }
}

/// Charges the costs that follow from the arguments alone, so that a command that is bound to exceed its
/// budget fails before it begins.
#[inline]
fn charge_arguments(spec: &Spec, arguments: &Args<'_>, bytes: usize) -> Result<(), CommandError> {
    if arguments.len() > FEW_ARGUMENTS {
        charge_for_keys(spec, arguments)?;
    }
    charged(charge_ns(arguments.len() as u64 * ARGUMENT_NS + ns_to_read(bytes)))
}

#[cold]
fn charge_for_keys(spec: &Spec, arguments: &Args<'_>) -> Result<(), CommandError> {
    let keys = spec.keys_in(arguments).count() as u64;
    if spec.is_write() {
        require(keys * CHANGED_FAR_KEY_NS)?;
    }
    charged(charge_ns(keys * FAR_KEY_NS))
}
