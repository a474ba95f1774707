//! All databases, and how commands run on them.

mod database_limits;
mod eviction;
mod expiry;
mod import;
mod index_builds;
mod index_status;
mod indexing;
mod parting;
mod prefetch;
mod reads;
mod totals;

use std::sync::Arc;

use bytes::Bytes;

use crate::command::{Call, Command, Transaction, WatchedKey};
use crate::costs::{CHANGED_FAR_KEY_NS, charge_arguments, require};
use crate::database::{Database, Hashed, Hasher, Removed, is_expired, key_table_of};
use crate::edit::Edit;
use crate::error::{CommandError, ErrorText};
use crate::history::History;
use crate::levels::LEVEL_OF_CHEAPER_WORK;
use crate::news::{Changed, News, Published, Wanted};
use crate::record::Record;
use crate::reply::Reply;

pub use crate::discarded::Discarded;
use crate::scripts::Scripts;
use crate::slot::Slot;
use crate::slots::Placement;
use crate::spec::{Args, Function, Spec};
use crate::value::{Meta, Value};
use crate::view::{Context, FULL_DISK, View};
use crate::{DATABASES, KEY_TABLES};
pub(crate) use database_limits::LimitsBefore;
pub use database_limits::{DatabaseLimits, LimitTable};
pub use import::Imported;
pub use index_builds::build_reserve;
pub use index_status::IndexStatus;
pub(crate) use indexing::IndexRefusal;
pub use parting::{Halves, Parting, PartingStage};
pub use prefetch::PREFETCHED_MAX;

/// A transaction with more writes than this is checked against the budget before it runs. Part of the log
/// format.
const FEW_CHANGES: u64 = 1_000;

/// All keys and values.
#[derive(Clone, Debug)]
pub struct Keyspace {
    databases: Vec<Database>,
    /// The databases from this number on have no keys. Each write adds up the memory of the others, and most
    /// clusters use only the first.
    databases_used: usize,
    hasher: Hasher,
    seed: u64,
    /// The number of write commands that have run. Each changed key gets this number as its version.
    version: u64,
    /// The replicated time. Only the timestamps of log entries change it.
    now_ms: u64,
    imported: Imported,
    placement: Placement,
    parting: Option<Parting>,
    limit_table: LimitTable,
    /// The accounted memory of all search indexes. 0 only if there is none.
    index_bytes: u64,
    /// The format level of the group, for the replies to reads that other servers must understand.
    level: u16,
    /// How many keys have expired since this server loaded its state. Not replicated.
    expired: u64,
    /// How many keys of each database were evicted since this server loaded its state. Not replicated.
    evicted: [u64; DATABASES],
    discarded: Vec<Discarded>,
    news: News,
    history: History,
    scripts: Arc<Scripts>,
}

impl Keyspace {
    /// An empty keyspace. `seed` is a secret of the cluster, see [`Keyspace::set_seed`].
    pub fn new(seed: u64) -> Self {
        Self {
            databases: vec![Database::default(); DATABASES],
            databases_used: 0,
            hasher: Hasher::new(seed),
            seed,
            version: 0,
            now_ms: 0,
            imported: Imported::default(),
            placement: Placement::ALONE,
            parting: None,
            limit_table: LimitTable::default(),
            index_bytes: 0,
            level: 1,
            expired: 0,
            evicted: [0; DATABASES],
            discarded: Vec::new(),
            news: News::default(),
            history: History::default(),
            scripts: Arc::default(),
        }
    }

    pub(crate) fn of_parts(seed: u64, version: u64, now_ms: u64, databases: Vec<Database>) -> Self {
        let databases_used =
            databases.iter().rposition(|database| database.keys > 0).map_or(0, |last| last + 1);
        let mut state = Self { databases, databases_used, version, now_ms, ..Self::new(seed) };
        state.news.published.has_gap = true;
        state
    }

    /// This keyspace with the scripts of a snapshot.
    #[must_use]
    pub fn with_scripts(self, scripts: Arc<Scripts>) -> Self {
        Self { scripts, ..self }
    }

    /// A read-only copy of the state, for any thread. Copies only pointers to the key tables.
    #[must_use]
    pub fn frozen(&self) -> Self {
        let databases = self.databases.iter().map(Database::frozen).collect();
        let (scripts, history) = (Arc::clone(&self.scripts), self.history.clone());
        let Self { databases_used, version, now_ms, placement, parting, index_bytes, level, .. } = *self;
        Self {
            databases,
            databases_used,
            scripts,
            history,
            version,
            now_ms,
            placement,
            parting,
            index_bytes,
            level,
            ..Self::new(self.seed)
        }
    }

    /// The latest changes of all keys, for change feeds. They are not part of the replicated state.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Mutable access to the history of changes.
    pub fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    /// The scripts that the servers know.
    pub fn scripts(&self) -> &Arc<Scripts> {
        &self.scripts
    }

    pub(crate) fn scripts_mut(&mut self) -> &mut Arc<Scripts> {
        &mut self.scripts
    }

    /// The seed that determines the order of `SCAN`.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Sets the secret seed for hashing keys. It comes from the log entry that founds the cluster.
    ///
    /// # Panics
    /// If there are keys already.
    pub fn set_seed(&mut self, seed: u64) {
        assert_eq!(self.keys(), 0, "the seed was changed after the first key");
        (self.seed, self.hasher) = (seed, Hasher::new(seed));
    }

    /// The format level of the group.
    pub fn level(&self) -> u16 {
        self.level
    }

    /// Sets the format level of the group, from a log entry or a snapshot.
    pub fn set_level(&mut self, level: u16) {
        let was_bounded = self.bounds_indexes();
        self.level = level;
        if self.bounds_indexes() && !was_bounded {
            self.begin_revisions();
        }
    }

    /// The number of write commands so far.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The replicated time in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Takes the data that was discarded since the last call. Its memory stays in use until then.
    pub fn take_discarded(&mut self) -> Vec<Discarded> {
        std::mem::take(&mut self.discarded)
    }

    /// Takes the messages that were published since the last call.
    pub fn take_published(&mut self) -> Published {
        std::mem::take(&mut self.news.published)
    }

    /// Sets which changes and events are collected for this server's clients.
    pub fn want(&mut self, wanted: Wanted) {
        self.news.wanted = wanted;
    }

    /// Which changes and events are collected for this server's clients.
    pub fn wanted(&self) -> Wanted {
        self.news.wanted
    }

    /// Takes the keys that have changed since the last call. `None` if any key may have changed.
    pub fn take_changed(&mut self) -> Option<Vec<Changed>> {
        self.news.take_changed()
    }

    /// How many messages the next call of [`Keyspace::take_published`] returns.
    pub(crate) fn messages(&self) -> usize {
        self.news.published.messages.len()
    }

    pub(crate) fn news(&mut self) -> &mut News {
        &mut self.news
    }

    // --- reading ---

    pub(crate) fn hasher(&self) -> Hasher {
        self.hasher
    }

    pub(crate) fn databases(&self) -> &[Database] {
        &self.databases
    }

    pub(crate) fn database(&self, number: u8) -> &Database {
        &self.databases[usize::from(number)]
    }

    /// Finds a key, even if it has expired.
    pub(crate) fn find(&self, database: u8, key: &[u8]) -> Option<Record<'_>> {
        self.database(database).find(self.hasher.hash(key), key)
    }

    /// A key, unless it has expired.
    pub fn get(&self, database: u8, key: &[u8]) -> Option<Record<'_>> {
        self.find(database, key).filter(|value| !is_expired(value.meta, self.now_ms))
    }

    /// All keys and values of a database without a defined order, for tests and checks.
    pub fn iter(&self, database: u8) -> impl Iterator<Item = (&[u8], Record<'_>)> {
        let values = self.database(database).key_tables.iter().flat_map(|key_table| key_table.iter());
        values.map(|value| (value.key(), value))
    }

    /// The record that `WATCH` keeps about a key.
    pub fn watch(&self, database: u8, key: &[u8]) -> WatchedKey {
        let version = self.get(database, key).map_or(0, |value| value.meta().version);
        WatchedKey { database, key: Bytes::copy_from_slice(key), version, observed: self.version }
    }

    /// The reply for a transaction that must not run because of its watched keys. `None` if it may run.
    fn refusal_of(&self, watched: &[WatchedKey], context: &Context) -> Option<Reply> {
        let touched =
            watched.iter().try_for_each(|it| context.touched.key(self.placement, it.database, &it.key));
        match touched {
            Ok(()) => (!watched.iter().all(|watched| self.is_unchanged(watched))).then_some(Reply::NilArray),
            Err(error) => Some(Reply::Error(error)),
        }
    }

    #[inline(always)]
    fn check_slots(&self, call: &Call, arguments: &Args<'_>, context: &Context) -> Result<(), CommandError> {
        if self.placement.is_alone() {
            return Ok(());
        }
        context.touched.arguments(self.placement, (call.spec, call.database), arguments)
    }

    fn is_unchanged(&self, WatchedKey { database, key, version, observed }: &WatchedKey) -> bool {
        let hash = self.hasher.hash(key);
        let database = self.database(*database);
        match database.find(hash, key) {
            // After `SWAPDB`, another key could have the same version.
            Some(value) if !is_expired(value.meta, self.now_ms) => {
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

    // --- writing ---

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
                self.version += 1;
                context.begin_single(call.spec);
                let is_undone = call.spec.is_undone() || bytes_max.is_some() || self.changes_index(call);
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
        self.version += 1;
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

    /// All accounted memory, at the format level of this command.
    pub(crate) fn used_by(&self, context: &Context) -> u64 {
        self.used_bytes(context.level()).into_iter().sum()
    }

    /// Fails if a command that makes the data larger may not run, because memory or a disk is full.
    pub(crate) fn check_memory(&self, context: &Context) -> Result<(), CommandError> {
        let limit = context.limits.memory_bytes_max;
        if limit == FULL_DISK {
            return Err(ErrorText::DiskFull.into());
        }
        if limit == 0 {
            return Ok(());
        }
        let used = self.used_by(context) + context.limits.other_bytes;
        if used > limit { Err(CommandError::OutOfMemory { used, limit }) } else { Ok(()) }
    }

    /// The hash of a key.
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    pub(crate) fn hashed<'k>(&self, key: &'k [u8]) -> Hashed<'k> {
        Hashed { bytes: key, hash: self.hasher.hash(key) }
    }

    /// Changes a key, see [`Database::change`].
    #[inline]
    pub(crate) fn change(
        &mut self,
        database: u8,
        key: Hashed<'_>,
        edit: impl FnOnce(&mut Slot<'_>, u64),
    ) -> Option<bool> {
        self.news.changes(database, key.bytes, self.version);
        let at = (self.hasher, self.now_ms, self.version);
        self.note_used(database);
        self.databases[usize::from(database)].change(at, key, &mut self.discarded, edit)
    }

    fn note_used(&mut self, database: u8) {
        self.databases_used = self.databases_used.max(usize::from(database) + 1);
    }

    /// Removes a key, see [`Database::remove`].
    pub(crate) fn remove(&mut self, database: u8, key: &[u8]) -> Option<Removed> {
        let removed = self.databases[usize::from(database)].remove(self.hasher, key, &mut self.discarded)?;
        self.news.changes(database, key, self.version);
        Some(removed)
    }

    /// Restores the old state of a key when [`Edit::end`] undoes a change.
    pub(crate) fn restore(&mut self, database: u8, key: &[u8], old: Option<(Value, Meta)>) {
        self.remove(database, key);
        if let Some((value, meta)) = old {
            self.change(database, self.hashed(key), |slot, _| slot.set(&value, meta));
        }
    }

    /// Takes all keys out of a database.
    pub(crate) fn empty(&mut self, database: u8) -> Database {
        self.history.add(self.version, database, None, "flushdb", true);
        let halves = self.database(database).halves.map(|halves| Halves { upper_keys: 0, ..halves });
        let empty = Database { emptied: self.version, halves, ..Database::default() };
        self.replace_database(database, empty)
    }

    pub(crate) fn replace_database(&mut self, database: u8, new: Database) -> Database {
        self.news.changes_all();
        if new.keys > 0 {
            self.note_used(database);
        }
        let old = std::mem::replace(&mut self.databases[usize::from(database)], new);
        self.count_index_bytes();
        old
    }

    /// Exchanges two databases, and sets their [`Database::emptied`]. Returns the old values of that field.
    pub(crate) fn swap(&mut self, numbers: [u8; 2], emptied: [u64; 2]) -> [u64; 2] {
        self.news.changes_all();
        self.history.forget();
        let old = numbers.map(|number| self.database(number).emptied);
        self.note_used(numbers[0].max(numbers[1]));
        self.databases.swap(numbers[0].into(), numbers[1].into());
        for (number, emptied) in numbers.into_iter().zip(emptied) {
            self.databases[usize::from(number)].emptied = emptied;
        }
        old
    }

    pub(crate) fn discard(&mut self, data: Discarded) {
        self.discarded.push(data);
    }
}

const _: () = assert!(KEY_TABLES.is_power_of_two() && DATABASES <= 16);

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
