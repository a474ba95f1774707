//! [`Edit`]: the interface through which a write command changes the keyspace.
//!
//! **The costs and thresholds in this file and in `edit/` are part of the log format**, because they decide
//! whether a command exceeds its budget. Change them only for a new format level.
//!
//! A *key event* is a keyspace notification, such as `expire`. The *history* lists the latest changes of all
//! keys for change feeds. The *version* of a key is the serial number of the write command that last changed
//! it.

mod chunks;
mod collections;
mod growth;
mod import;
mod indexes;
mod plain_bytes;
mod scripts;
mod undo;

use bytes::Bytes;

use crate::basics::costs::{
    CHANGED_KEY_NS, EMPTIED_NS, FAR_KEY_NS, MESSAGE_NS, UNDO_NS, charge_for, charge_to_read, charged,
};
use crate::basics::data_budget::{charge_bytes, charge_ns, charged_ns, seal};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{
    LEVEL_OF_CHEAPER_WORK, LEVEL_OF_DATA_BUDGETS, LEVEL_OF_HARD_LIMITS, LEVEL_OF_LARGE_COLLECTIONS,
    LEVEL_OF_LARGE_VALUES,
};
use crate::databases::KEY_TABLES;
use crate::databases::database::{Database, Hashed, Removed, is_expired};
use crate::databases::discarded::Discarded;
use crate::databases::history::Mark;
use crate::databases::keyspace::{DatabaseLimits, Keyspace};
use crate::databases::news::{Events, Message, Route};
use crate::databases::slot::{Slot, is_copied};
use crate::execution::spec::{CommandResult, Spec};
use crate::execution::view::{Context, View};
use crate::values::collection::{Kind, LARGE_BYTES};
use crate::values::record::Record;
use crate::values::reply::Reply;
use crate::values::value::{Meta, Value};
use chunks::OwnChunks;
pub(crate) use collections::ITEM_WORK;
use growth::excess_of_databases;
pub(crate) use scripts::edition_of;
use undo::Undo;

/// The deadline that a key gets when it is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// The key keeps its deadline.
    Keep,
    /// The key no longer expires.
    Never,
    /// The key expires at this replicated time in milliseconds.
    At(u64),
}

/// The changes of one command or one transaction. Every change goes through the methods of this type, so that
/// each changed key gets a new version, and a transaction that exceeds its budget can be undone.
pub struct Edit<'a> {
    /// `None` while only the arguments are checked.
    state: Option<&'a mut Keyspace>,
    /// The limits, the time and the budget of the command.
    pub context: &'a Context,
    /// The number of the current database.
    pub database: u8,
    /// The name of the key event for the next change (no event if it is empty), and the [`Spec::group`] of
    /// the command.
    pub(crate) event: &'static str,
    group: &'static str,
    is_transaction: bool,
    /// The undo records. Present in a transaction, and if a command has done much work before its first
    /// change.
    undo: Option<Vec<Undo>>,
    own_chunks: Option<OwnChunks>,
    has_changed: bool,
    has_old_scripts: bool,
    /// For undoing: how many messages were queued for subscribers, and where the history ended, before the
    /// first change.
    messages: usize,
    before: Mark,
    /// The accounted memory before a command with undo records; 0 for any other command. Below
    /// [`LEVEL_OF_HARD_LIMITS`], it is also 0 if the undo records begin only with the first change.
    used_before: u64,
    /// The result of [`excess_of_databases`] at the same time.
    excess_before: u64,
}

/// The estimated work of changing a part of a large value, which recomputes the checksum of one chunk. See
/// [`Context::charge`].
pub(crate) const CHANGE_WORK: u64 = 25;

/// The memory charged for an emptied database besides its keys, and for an undo record.
const EMPTIED_BYTES: usize = KEY_TABLES * 8;
const UNDO_BYTES: usize = 64;
/// The list of the chunks of a long string is smaller than the string by this factor.
const CHUNK_LIST_PART: usize = 1_024;
/// Memory of a message besides its texts.
const MESSAGE_BYTES: usize = 96;
/// The largest offset at which a write is not charged for the zeros that fill a gap before the offset.
const SMALL_GAP: usize = 256;
/// The zeros that fill a gap share their memory until they change. So a long gap is charged only this
/// fraction (1/n) of its bytes.
const LONG_GAP_PART: usize = 4;
/// A command is *sealed* at its first change if its charges and its estimated work are still within these
/// limits. A sealed command runs to its end without a budget. Any other command gets undo records instead.
const SEALED_NS_MAX: u64 = 200_000;
const SEALED_WORK_MAX: u64 = 5_000;

fn check_bytes(bytes: usize, limit: u64) -> Result<(), CommandError> {
    let bytes = bytes as u64;
    if bytes > limit { Err(CommandError::ValueTooLarge { bytes, limit }) } else { Ok(()) }
}

/// Whether the command or transaction that is running has changed this key already.
fn is_changed(value: Record<'_>, state: &Keyspace) -> bool {
    value.meta().version == state.version()
}

/// Publishes the key events that precede a change: `expired` if the key has expired, and `new` if the change
/// creates the key.
fn note_arrival(state: &mut Keyspace, database: u8, key: &[u8]) {
    let has_expired = state.find(database, key).map(|old| is_expired(old.meta, state.now_ms()));
    if has_expired == Some(true) {
        state.news().happens(Events::EXPIRED, "expired", database, key);
    }
    if has_expired != Some(false) {
        state.news().happens(Events::NEW, "new", database, key);
    }
}

/// Adds what [`Keyspace::change`] has done to the history.
fn note_change(state: &mut Keyspace, changed: Option<bool>, database: u8, key: &[u8], event: &str) {
    let Some(has_expired) = changed else { return };
    let version = state.version();
    if has_expired {
        state.history_mut().add(version, database, Some(key), "expired", true);
    }
    // Some changes have no event in Redis.
    let event = if event.is_empty() { "change" } else { event };
    state.history_mut().add(version, database, Some(key), event, false);
}

impl<'a> Edit<'a> {
    pub(crate) fn new(state: Option<&'a mut Keyspace>, context: &'a Context, is_transaction: bool) -> Self {
        let messages = state.as_ref().map_or(0, |state| state.messages());
        let undo = is_transaction.then(Vec::new);
        let undone = state.as_ref().filter(|_| is_transaction);
        let (before, used_before, excess_before) = undone
            .map(|state| {
                (state.history().mark(), state.used_by(context), excess_of_databases(state, context))
            })
            .unwrap_or_default();
        Self {
            state,
            context,
            database: 0,
            event: "",
            group: "",
            is_transaction,
            undo,
            own_chunks: None,
            has_changed: false,
            has_old_scripts: false,
            messages,
            before,
            used_before,
            excess_before,
        }
    }

    /// Prepares for the next command, which runs in this database.
    pub(crate) fn begin(&mut self, spec: &Spec, database: u8) {
        (self.database, self.event, self.group) = (database, spec.event, spec.group);
    }

    /// Charges for a change. Before the first change of a command, also decides how the command can end:
    ///
    /// - A command that has already done much work gets undo records, so that its budget can still end it.
    /// - Any other command is *sealed*: it runs to its end without a limit. Its remaining work is small,
    ///   because such a command has few arguments and has examined little data.
    #[inline]
    fn prepare(&mut self, work_ns: u64, bytes: usize) -> Result<(), CommandError> {
        if self.undo.is_some() {
            return charged(charge_ns(work_ns + UNDO_NS) && charge_bytes(UNDO_BYTES + bytes));
        }
        charged(charge_ns(work_ns))?;
        if self.has_changed {
            return Ok(());
        }
        self.has_changed = true;
        if self.context.has_level(LEVEL_OF_DATA_BUDGETS) {
            if charged_ns() > SEALED_NS_MAX || self.context.work() > SEALED_WORK_MAX {
                self.begin_undo_records()?;
            } else {
                seal();
            }
        }
        Ok(())
    }

    #[cold]
    fn begin_undo_records(&mut self) -> Result<(), CommandError> {
        let context = self.context;
        let state = &*self.state()?;
        let before = state.history().mark();
        if context.has_level(LEVEL_OF_HARD_LIMITS) {
            (self.used_before, self.excess_before) =
                (state.used_by(context), excess_of_databases(state, context));
        }
        self.before = before;
        self.undo = Some(Vec::new());
        Ok(())
    }

    /// Reads the current state.
    pub fn view(&self) -> View<'_> {
        View::new(self.state.as_deref(), self.context, self.database)
    }

    /// The timestamp of the log entry, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.context.clock_ms
    }

    /// Finds a key, which must be a string if it exists.
    pub fn string(&self, key: &[u8]) -> Result<Option<Record<'_>>, CommandError> {
        self.view().string(key)
    }

    /// Sets a key to a string.
    pub fn set(&mut self, key: &[u8], bytes: &[u8], deadline: Deadline) -> Result<(), CommandError> {
        self.check_value(bytes.len())?;
        self.set_computed(key, bytes, deadline)
    }

    /// Sets a key to a string that the server has computed. Its size limit is `Context::string_bytes_max`,
    /// which can exceed the limit for a value that a client sends.
    pub(crate) fn set_computed(
        &mut self,
        key: &[u8],
        bytes: &[u8],
        deadline: Deadline,
    ) -> Result<(), CommandError> {
        self.check_string(bytes.len())?;
        self.change_for(bytes.len() as u64, self.view().state()?.hashed(key), |slot, version| {
            let deadline_ms = match deadline {
                Deadline::Keep => slot.get().map_or(0, |old| old.meta.deadline_ms),
                Deadline::Never => 0,
                Deadline::At(deadline_ms) => deadline_ms,
            };
            slot.set_bytes(None, bytes, Meta { version, deadline_ms });
        })?;
        if matches!(deadline, Deadline::At(_)) {
            self.happens(key, Events::GENERIC, "expire")?;
        }
        Ok(())
    }

    /// Overwrites a part of a string, or extends it. A missing key counts as empty.
    pub fn write_at(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Result<(), CommandError> {
        self.check_string(offset.saturating_add(bytes.len()))?;
        self.charge_write(key, offset..offset + bytes.len())?;
        if offset > SMALL_GAP {
            // Zeros that fill a gap count as if they had been sent.
            let length = self.string(key)?.map_or(0, Record::len);
            self.charge_gap(offset.saturating_sub(length))?;
            self.note_gap(key, length..offset);
        }
        self.change(key, |slot, version| slot.write(None, offset, bytes, version))
    }

    /// Charges for the zeros that extend a string. A long gap must also fit below the memory limit, which a
    /// command of a few bytes could otherwise exceed by the size of the largest string.
    fn charge_gap(&self, gap: usize) -> Result<(), CommandError> {
        self.admit_gap(gap as u64)?;
        if !self.context.is_long(gap) {
            return charged(charge_to_read(gap) && charge_bytes(gap));
        }
        let limits = self.context.limits;
        let used = self.view().state()?.used_by(self.context) + limits.other_bytes + gap as u64;
        if limits.memory_bytes_max != 0 && used > limits.memory_bytes_max {
            return Err(CommandError::OutOfMemory { used, limit: limits.memory_bytes_max });
        }
        self.view().state()?.check_database(self.database, gap as u64)?;
        charged(charge_to_read(gap) && charge_bytes(gap / LONG_GAP_PART))
    }

    /// Sets a key to the value of the key `from`. `deadline_ms` is 0 if the key never expires.
    pub fn put(
        &mut self,
        key: &[u8],
        (from, value): (&[u8], &Value),
        deadline_ms: u64,
    ) -> Result<(), CommandError> {
        if self.view().get(key)?.is_some() {
            // Redis deletes the existing key first, so the key counts as new.
            self.happens(key, Events::NEW, "new")?;
        }
        // Charges for copying the list of chunks, which a long string has.
        let length = if value.kind.is_some_and(Kind::is_collection) { 0 } else { value.len() };
        let bytes = length / CHUNK_LIST_PART;
        charged(charge_for(bytes as u64 / 2, bytes) && charge_bytes(bytes))?;
        self.charge_to_share(value.record())?;
        self.share_chunks(from);
        self.share_chunks(key);
        self.change(key, |slot, version| {
            if is_copied(from, length) || is_copied(key, length) {
                charge_for(0, length);
            }
            slot.set(value, Meta { version, deadline_ms });
        })
    }

    /// Changes when an existing key expires; 0 = never.
    pub fn set_deadline(&mut self, key: &[u8], deadline_ms: u64) -> Result<(), CommandError> {
        let Some(old) = self.view().get(key)? else { return Ok(()) };
        let event = match old.meta().deadline_ms {
            0 if deadline_ms == 0 => "",
            _ if deadline_ms == 0 => "persist",
            _ => "expire",
        };
        (self.event, self.group) = (event, "generic");
        self.keeping_order(|edit| {
            edit.change(key, |slot, version| slot.set_meta(Meta { version, deadline_ms }))
        })
    }

    /// Removes a key. `false` if it did not exist.
    pub fn remove(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        self.remove_as(key, "del")
    }

    /// Removes a key like [`Edit::remove`], but with another name for the key event.
    pub(crate) fn remove_as(&mut self, key: &[u8], event: &'static str) -> Result<bool, CommandError> {
        self.remove_with(key, Events::GENERIC, event)
    }

    /// Removes a key like [`Edit::remove`], but with the key event of the running command.
    pub(crate) fn remove_as_command(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        self.remove_with(key, Events::of_group(self.group), self.event)
    }

    fn remove_with(&mut self, key: &[u8], events: Events, event: &'static str) -> Result<bool, CommandError> {
        self.view().touch(key)?;
        let has_level = self.context.has_level(LEVEL_OF_CHEAPER_WORK);
        if has_level && self.view().state()?.find(self.database, key).is_none() {
            return charged(charge_for(FAR_KEY_NS, key.len())).map(|()| false);
        }
        self.prepare(CHANGED_KEY_NS + 2 * key.len() as u64, key.len())?;
        self.note(key);
        let database = self.database;
        let state = self.state()?;
        let now_ms = state.now_ms();
        let Some(Removed { meta, bytes, is_large_collection }) = state.remove(database, key) else {
            return Ok(false);
        };
        // Charges for freeing the memory of the value, which another thread does for a large collection.
        let is_freed_later = is_large_collection && self.context.has_level(LEVEL_OF_LARGE_COLLECTIONS);
        charge_to_read(if is_freed_later { LARGE_BYTES } else { bytes });
        let existed = !is_expired(meta, now_ms);
        let (events, event) = if existed { (events, event) } else { (Events::EXPIRED, "expired") };
        let version = self.view().state()?.version();
        self.state()?.history_mut().add(version, database, Some(key), event, true);
        self.happens(key, events, event)?;
        Ok(existed)
    }

    /// Removes all keys and indexes of a database.
    pub fn empty(&mut self, database: u8) -> Result<(), CommandError> {
        if matches!(self.state()?.database(database), Database { keys: 0, indexes: None, .. }) {
            // Emptying an empty database must change nothing, or the transactions of clients that watch a
            // missing key would fail.
            return Ok(());
        }
        self.prepare(EMPTIED_NS, EMPTIED_BYTES)?;
        let old = self.state()?.empty(database);
        match &mut self.undo {
            Some(undo) => undo.push(Undo::Emptied { database, old }),
            None => self.state()?.discard(Discarded::database(old)),
        }
        Ok(())
    }

    /// Sends a message to subscribers.
    pub(crate) fn publish(&mut self, route: Route, channel: &[u8], text: &[u8]) -> Result<(), CommandError> {
        self.context.charge_bytes(text.len())?;
        let bytes = channel.len() + text.len();
        charged(charge_for(MESSAGE_NS, bytes) && charge_bytes(MESSAGE_BYTES + bytes))?;
        let [channel, text] = [channel, text].map(Bytes::copy_from_slice);
        self.state()?.news().published.messages.push(Message { route, channel, text });
        Ok(())
    }

    /// Publishes a key event of the class `events`.
    pub(crate) fn happens(&mut self, key: &[u8], events: Events, event: &str) -> Result<(), CommandError> {
        let database = self.database;
        self.state()?.news().happens(events, event, database, key);
        Ok(())
    }

    /// Publishes an additional key event in the class of the running command.
    pub(crate) fn changes(&mut self, key: &[u8], event: &str) -> Result<(), CommandError> {
        let (database, group) = (self.database, self.group);
        self.state()?.news().happens_in(group, event, database, key);
        Ok(())
    }

    /// Exchanges two databases.
    pub fn swap(&mut self, first: u8, second: u8) -> Result<(), CommandError> {
        if !self.view().state()?.placement().is_alone() {
            return Err(ErrorText::CrossSlot.into());
        }
        let table = self.view().state()?.limit_table();
        if table.of(first) != table.of(second) {
            return Err(ErrorText::OtherLimits.into());
        }
        self.prepare(CHANGED_KEY_NS, 0)?;
        self.own_chunks = None;
        let (numbers, state) = ([first, second], self.state()?);
        let emptied = state.swap(numbers, [state.version(); 2]);
        if let Some(undo) = &mut self.undo {
            undo.push(Undo::Swapped { numbers, emptied });
        }
        Ok(())
    }

    /// Replaces the memory limit and the eviction policy of a database.
    pub(crate) fn set_limits(&mut self, database: u8, new: DatabaseLimits) -> Result<(), CommandError> {
        self.prepare(CHANGED_KEY_NS, 0)?;
        let level = self.context.level();
        let before = self.state()?.limit_table_mut().change(database, new, level);
        self.undo.iter_mut().for_each(|undo| undo.push(Undo::Limits(before)));
        Ok(())
    }

    /// Changes a key through `edit`, which also gets the new version.
    fn change(&mut self, key: &[u8], edit: impl FnOnce(&mut Slot<'_>, u64)) -> Result<(), CommandError> {
        self.change_for(0, self.view().state()?.hashed(key), edit)
    }

    /// Changes a key like `change`, and charges `work_ns` more for the work of `edit`.
    #[inline]
    fn change_for(
        &mut self,
        work_ns: u64,
        hashed: Hashed<'_>,
        edit: impl FnOnce(&mut Slot<'_>, u64),
    ) -> Result<(), CommandError> {
        let key = hashed.bytes;
        self.view().touch(key)?;
        self.prepare(CHANGED_KEY_NS + 2 * key.len() as u64 + work_ns, key.len())?;
        self.note(key);
        let (database, event, group) = (self.database, self.event, self.group);
        let state = self.state()?;
        let wants_events = state.news().wants_events();
        if wants_events {
            note_arrival(state, database, key);
        }
        let changed = state.change(database, hashed, edit);
        note_change(state, changed, database, key, event);
        if wants_events {
            state.news().happens_in(group, event, database, key);
        }
        Ok(())
    }

    /// The old value of a string as a reply, for commands such as `GETDEL`. Fails if a session cannot store
    /// that reply. Call this before changing the key, because such a cheap command cannot be undone.
    pub(crate) fn old_string(&self, key: &[u8]) -> CommandResult {
        self.checked_old(self.string(key)?)
    }

    /// Like [`Edit::old_string`], for a string that the command has already found.
    pub(crate) fn checked_old(&self, old: Option<Record<'_>>) -> CommandResult {
        let reply = old.map_or(Reply::Nil, |old| Reply::Value(old.value()));
        if self.context.reply_bytes_max.is_some() {
            self.expect_growth(reply.value_bytes() as u64)?;
        }
        if self.undo.is_none() { self.check_reply(reply) } else { Ok(reply) }
    }

    /// Fails if a session cannot store this reply, and the command can still end without a change. A command
    /// that copies a large reply has undo records, see [`Edit::prepare`].
    fn check_reply(&self, reply: Reply) -> CommandResult {
        let is_too_large = self.context.reply_bytes_max.is_some_and(|max| reply.value_bytes() as u64 > max);
        if is_too_large && (self.undo.is_some() || !self.has_changed) {
            return Err(ErrorText::ReplyTooLarge.into());
        }
        Ok(reply)
    }

    /// Fails if the reply is too large to store, or if the data and this reply together need more than
    /// `bytes_max`, see [`Keyspace::write_within`]. Without `bytes_max`, the hard limit applies to both.
    pub(crate) fn check_stored(&self, reply: Reply, bytes_max: Option<u64>) -> CommandResult {
        let reply = self.check_reply(reply)?;
        let Some(bytes_max) = bytes_max else {
            if self.context.reply_bytes_max.is_some() && (self.undo.is_some() || !self.has_changed) {
                self.check_hard_limit(reply.value_bytes() as u64)?;
            }
            return Ok(reply);
        };
        let (state, limits) = (self.view().state()?, self.context.limits);
        // At lower format levels, a reply that is larger than the largest value is not stored.
        let stored_max = self.context.reply_bytes_max.unwrap_or(limits.value_bytes_max);
        let stored = Some(reply.value_bytes() as u64).filter(|bytes| *bytes <= stored_max);
        let used = state.used_by(self.context) + stored.unwrap_or(0);
        if used <= bytes_max {
            return Ok(reply);
        }
        Err(CommandError::OutOfMemory { used: used + limits.other_bytes, limit: limits.memory_bytes_max })
    }

    /// Fails if a key is too long. For keys that follow an option, such as `STORE`.
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), CommandError> {
        let (bytes, limit) = (key.len() as u64, self.context.limits.key_bytes_max);
        if bytes > limit { Err(CommandError::KeyTooLarge { bytes, limit }) } else { Ok(()) }
    }

    /// Fails if a value may not have this size.
    pub(crate) fn check_value(&self, bytes: usize) -> Result<(), CommandError> {
        check_bytes(bytes, self.context.limits.value_bytes_max)
    }

    /// Fails if `RESTORE` may not create a string of this size. Redis compresses its payloads, so a command
    /// can carry a string that is longer than a value.
    pub(crate) fn check_restored(&self, bytes: usize) -> Result<(), CommandError> {
        match self.context.has_level(LEVEL_OF_LARGE_VALUES) {
            true => self.check_string(bytes),
            false => self.check_value(bytes),
        }
    }

    /// Fails if a string that is changed in place may not have this size.
    fn check_string(&self, bytes: usize) -> Result<(), CommandError> {
        check_bytes(bytes, self.context.string_bytes_max())
    }

    fn state(&mut self) -> Result<&mut Keyspace, CommandError> {
        self.view().state()?;
        Ok(self.state.as_deref_mut().expect("the view has just found it"))
    }
}
