//! [`View`], the interface through which a command reads the keyspace, and its [`Context`]: the limits, the
//! time, the budget and the format level.
//!
//! Work is measured in two ways. A command *estimates* its own work (`Context::charge`), and the data
//! structures *charge* the data budget for what the command really does (`data_budget.rs`). The format level
//! decides which of the two can make a write fail:
//!
//! | format level | a write fails when |
//! |---|---|
//! | below 10 | its estimate exceeds [`WORK_MAX`] |
//! | 10 | its estimate exceeds [`WORK_MAX`], or its data budget is exhausted |
//! | 11 and above | its data budget is exhausted, or it estimates too many bytes |
//!
//! **The limits and units in this file are part of the log format**, because they decide whether a log entry
//! takes effect. Change them only for a new format level.

mod walks;

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use crate::basics::costs::{CHANGED_ITEM_NS, KEY_NS, charge_for, charged, require};
use crate::basics::data_budget::{DataBudget, charge_bytes, charge_ns, is_exceeded};
use crate::basics::error::{CommandError, ErrorText};
use crate::basics::hashing::mix;
pub use crate::basics::limits::{FULL_DISK, Limits, WORK_MAX, WORK_NS};
use crate::cluster::levels::{
    LEVEL_OF_CHEAPER_WORK, LEVEL_OF_DATA_BUDGETS, LEVEL_OF_EXTENSIONS, LEVEL_OF_HARD_LIMITS,
    LEVEL_OF_LARGE_COLLECTIONS, LEVEL_OF_LARGE_VALUES, LEVEL_OF_REAL_WORK, LEVEL_OF_RELEASE,
};
use crate::databases::database::{Database, Hashed, is_expired};
use crate::databases::keyspace::Keyspace;
use crate::databases::scripts::shares::ScriptOwner;
use crate::execution::command::Command;
use crate::execution::spec::{Access, Args, CommandResult, Spec};
use crate::execution::touched::Touched;
use crate::values::collection::{Collection, Found, Kind, Portion};
use crate::values::record::Record;
use crate::values::reply::Reply;

/// A limit for work that no estimate of a command can reach.
const ANY_WORK: u64 = u64::MAX / 2;
/// The number of bytes that count as one unit of work.
pub(crate) const BYTES_PER_WORK: usize = 100;
/// The most bytes that one command or transaction may read or copy by its own estimate.
pub(crate) const ESTIMATED_BYTES_MAX: usize = WORK_MAX as usize * BYTES_PER_WORK;
/// The estimated work of removing one expired field, if many are removed together.
pub(crate) const EXPIRED_WORK: u64 = 2;

/// Decides which commands the user of a script may run inside it, and which indexes a user may use.
pub trait Permissions: std::fmt::Debug + Send + Sync {
    /// Returns the missing permission as the end of a sentence that begins with "The user"; `None` if the
    /// command is allowed. `level` is the format level, see [`Spec::needs_at`].
    fn missing(&self, spec: &Spec, arguments: &Args<'_>, database: u8, level: u16) -> Option<&'static str>;

    /// The cost of calling [`Permissions::missing`], in nanoseconds. It must be a formula over the replicated
    /// state and these arguments.
    fn cost_ns(&self, spec: &Spec, arguments: &Args<'_>) -> u64;

    /// Whether the user may run this command on these keys, which are not among its arguments.
    fn allows_keys(&self, spec: &Spec, arguments: &Args<'_>, database: u8, keys: &[(&[u8], Access)]) -> bool;
}

/// Everything besides the data that the replies of a command may depend on.
#[derive(Debug)]
pub struct Context {
    /// The limits for keys, values and memory.
    pub limits: Limits,
    /// For a write, the time of its log entry, from which new deadlines are computed. For a read, the current
    /// time, used only in replies such as that of `TTL`. Whether a key has expired depends on the log alone.
    pub clock_ms: u64,
    /// The format level of the log; `u16::MAX` outside of the log. A correction changes the result of a
    /// command in the log only from the format level that introduces it.
    level: u16,
    /// The format level of the group, even for a command outside of the log.
    pub(crate) group_level: u16,
    random: Cell<u64>,
    work: Cell<u64>,
    work_max: u64,
    /// The sum of the estimated bytes, which [`ESTIMATED_BYTES_MAX`] limits.
    estimated_bytes: Cell<usize>,
    data_budget: DataBudget,
    /// The error of the running command if it exceeds its budget. It names a way that works.
    refusal: Cell<Option<CommandError>>,
    pub(crate) touched: Touched,
    /// A write with a larger reply is refused, see [`Context::storing`].
    pub(crate) reply_bytes_max: Option<u64>,
    /// See [`Context::below_hard_limit`].
    pub(crate) hard_bytes_max: Option<u64>,
    /// See [`Context::without_reply`].
    pub(crate) is_reply_unused: bool,
    /// `None` if a script may do everything.
    permissions: Option<Arc<dyn Permissions>>,
    /// The user in whose share the scripts and libraries count that this command loads.
    pub script_owner: Option<ScriptOwner>,
}

impl Context {
    /// A context for a command outside of the log. `seed` determines all random choices of the command.
    #[inline]
    pub fn new(limits: Limits, clock_ms: u64, seed: u64) -> Self {
        Self {
            limits,
            clock_ms,
            level: u16::MAX,
            group_level: u16::MAX,
            random: Cell::new(seed),
            work: Cell::new(0),
            work_max: ANY_WORK,
            estimated_bytes: Cell::new(0),
            data_budget: DataBudget::of_read(),
            refusal: Cell::new(None),
            touched: Touched::default(),
            reply_bytes_max: None,
            hard_bytes_max: None,
            is_reply_unused: false,
            permissions: None,
            script_owner: None,
        }
    }

    /// This context for a command in a log of this format level.
    #[must_use]
    #[inline]
    pub fn at_level(self, level: u16) -> Self {
        let (work_max, data_budget) = match level {
            LEVEL_OF_REAL_WORK.. => (ANY_WORK, DataBudget::of_write()),
            LEVEL_OF_DATA_BUDGETS.. => (WORK_MAX, DataBudget::of_old_write()),
            _ => (WORK_MAX, DataBudget::endless()),
        };
        Self { level, work_max, data_budget, ..self }.in_group_at(level)
    }

    /// Sets whether an import sends the command, see [`Imported`](crate::databases::keyspace::Imported).
    #[must_use]
    pub fn importing(mut self, is_import: bool) -> Self {
        self.touched.is_import = is_import;
        self
    }

    /// Sets whether the client has wrapped the command in `ONCE`, which limits the command to one slot.
    #[must_use]
    pub fn wrapped(mut self, is_wrapped: bool) -> Self {
        self.touched.is_wrapped = is_wrapped;
        self
    }

    /// Notes that this command runs by itself, and not in a transaction or script.
    #[inline]
    pub(crate) fn begin_single(&self, spec: &Spec) {
        self.touched.begin_single(spec, self.level);
    }

    /// Sets the most bytes of the reply, if a session stores it for retries. From [`LEVEL_OF_LARGE_VALUES`]
    /// on, a write with a larger reply fails and changes nothing. Call this after [`Context::at_level`].
    #[must_use]
    #[inline]
    pub fn storing(mut self, reply_bytes_max: Option<u64>) -> Self {
        self.reply_bytes_max = reply_bytes_max.filter(|_| self.has_level(LEVEL_OF_LARGE_VALUES));
        self
    }

    /// Sets the hard limit of the group: a write that adds bytes and would end above it fails, and changes
    /// nothing. Call this after [`Context::at_level`].
    #[must_use]
    #[inline]
    pub fn below_hard_limit(mut self, bytes_max: Option<u64>) -> Self {
        self.hard_bytes_max = bytes_max.filter(|_| self.has_level(LEVEL_OF_HARD_LIMITS));
        self
    }

    /// Notes that no client or session gets the reply to `command`. Its lists then have no items, but keep
    /// their size and their charges. A script reads the replies to its own commands, so it builds them all.
    #[must_use]
    #[inline]
    pub fn without_reply(mut self, command: &Command) -> Self {
        self.is_reply_unused = !command.runs_script();
        self
    }

    pub(crate) fn is_import(&self) -> bool {
        self.touched.is_import
    }

    /// The budget that the data structures charge.
    pub(crate) fn data_budget(&self) -> &DataBudget {
        &self.data_budget
    }

    /// Whether a log of this context's format level can contain the command `spec`. If not, scripts must not
    /// know the command either, because a server of an older version would run such a script differently.
    pub(crate) fn knows(&self, spec: &Spec) -> bool {
        spec.level <= self.level && (spec.level < LEVEL_OF_EXTENSIONS || self.has_extensions())
    }

    /// Whether the command comes from the log, so that all servers must have the same reply.
    pub(crate) fn is_logged(&self) -> bool {
        self.level != u16::MAX
    }

    /// Whether the rules of the format level `level` apply. Outside of the log, the rules of every format
    /// level apply.
    pub(crate) fn has_level(&self, level: u16) -> bool {
        self.level >= level
    }

    /// Whether a command in a log of this format level can have this number of arguments.
    pub(crate) fn takes(&self, spec: &Spec, arguments: usize) -> bool {
        spec.takes(arguments) && self.has_level(spec.level_of(|| arguments))
    }

    /// The format level of the log.
    pub(crate) fn level(&self) -> u16 {
        self.level
    }

    /// Whether results that once differed from those of Redis are corrected, see [`LEVEL_OF_DATA_BUDGETS`].
    pub(crate) fn is_corrected(&self) -> bool {
        self.has_level(LEVEL_OF_DATA_BUDGETS)
    }

    /// Whether the rules of [`LEVEL_OF_RELEASE`] apply.
    pub(crate) fn is_released(&self) -> bool {
        self.has_level(LEVEL_OF_RELEASE)
    }

    /// This context with a lower limit for the work, in the units of [`WORK_MAX`].
    #[must_use]
    #[inline]
    pub fn within(self, work_max: u64) -> Self {
        Self { work_max, data_budget: self.data_budget.within(work_max), ..self }
    }

    /// This context with the permissions of the user who runs a script; `None` if the user may do everything.
    #[must_use]
    #[inline]
    pub fn permitted(self, permissions: Option<Arc<dyn Permissions>>) -> Self {
        Self { permissions, ..self }
    }

    /// Whether the user of a script lacks some permissions.
    pub(crate) fn is_restricted(&self) -> bool {
        self.permissions.is_some()
    }

    pub(crate) fn permissions(&self) -> Option<&dyn Permissions> {
        self.permissions.as_deref()
    }

    pub(crate) fn missing_permission(
        &self,
        spec: &Spec,
        arguments: &Args<'_>,
        database: u8,
    ) -> Result<Option<&'static str>, CommandError> {
        let Some(permissions) = &self.permissions else { return Ok(None) };
        if self.has_level(LEVEL_OF_REAL_WORK) {
            self.charge_ns(permissions.cost_ns(spec, arguments))?;
        }
        Ok(permissions.missing(spec, arguments, database, self.level))
    }

    /// The work that the command may still estimate.
    pub(crate) fn work_left(&self) -> u64 {
        self.work_max.saturating_sub(self.work.get())
    }

    /// Marks the budget as exhausted.
    pub(crate) fn exhaust(&self) {
        self.work.set(self.work_max + 1);
    }

    /// The work that the command has estimated, in the units of [`WORK_MAX`].
    pub fn work(&self) -> u64 {
        self.work.get()
    }

    /// The charges of the last command or transaction to its data budget: work in the units of [`WORK_MAX`],
    /// and bytes of memory.
    pub fn charged(&self) -> (u64, u64) {
        self.data_budget.charged()
    }

    /// How much work the last command or transaction has done, in the units of [`WORK_MAX`].
    #[inline]
    pub fn done(&self) -> u64 {
        let charged = self.charged().0;
        let estimated = if self.has_level(LEVEL_OF_REAL_WORK) { 0 } else { self.work() };
        // A refused command has asked for more than the limit, but has not done that work.
        charged.max(estimated).min(self.data_budget.work_max())
    }

    /// Whether a command was refused because of its work.
    pub fn is_exhausted(&self) -> bool {
        self.work.get() > self.work_max || self.data_budget.is_exceeded()
    }

    /// Returns the result of a command, or an error if the command has ended early because its budget was
    /// exhausted. Every result of a command passes through this function.
    #[inline]
    pub(crate) fn checked(&self, result: CommandResult) -> CommandResult {
        let is_within_budget = match &result {
            Ok(Reply::Array(items)) => charge_for_copies(items),
            _ => !is_exceeded(),
        };
        let (refusal, too_much) = (self.refusal.take(), CommandError::from(ErrorText::TooMuchWork));
        match &result {
            Err(error) if *error == too_much => {}
            Err(error) if error.undoes() => return result,
            _ if is_within_budget => return result,
            _ => {}
        }
        Err(refusal.unwrap_or(too_much))
    }

    /// Notes that the command works on these items, so that a refusal can name a count that fits.
    #[inline]
    pub(crate) fn note_places(&self, collection: &Collection, places: &Range<usize>, portion: Portion) {
        if places.len() > 1 {
            self.note_items(places.len(), collection.fitting(places, portion));
        }
    }

    /// Like [`Context::note_places`], for items that are not in one range.
    pub(crate) fn note_items(&self, items: usize, fitting: usize) {
        if items > fitting && self.has_level(LEVEL_OF_LARGE_COLLECTIONS) {
            self.note_refusal(CommandError::TooManyItems { items: items as u64, fitting: fitting as u64 });
        }
    }

    /// Sets the error for the case that the running command exceeds its budget.
    pub(crate) fn note_refusal(&self, error: CommandError) {
        self.refusal.set(Some(error));
    }

    /// Fails at once if the budget does not suffice to change `items` items, which consist of these
    /// arguments.
    #[inline]
    pub(crate) fn require_items(&self, items: usize, arguments: &Args<'_>) -> Result<(), CommandError> {
        if items <= Portion::COPIED.items() || !self.has_level(LEVEL_OF_CHEAPER_WORK) {
            return Ok(());
        }
        self.note_items(items, Portion::COPIED.items());
        require(items as u64 * CHANGED_ITEM_NS + arguments.iter().map(|it| it.len() as u64).sum::<u64>())
    }

    /// The reply of a transaction, after charging for the values that it shares with keys.
    pub(crate) fn checked_all(&self, replies: Vec<Reply>) -> CommandResult {
        self.touched.check()?;
        // `checked` has already charged for the values in arrays.
        let values = replies.iter().filter(|reply| matches!(reply, Reply::Value(_)));
        charged(charge_bytes(values.map(Reply::shared_bytes).sum()))?;
        Ok(Reply::Array(replies))
    }

    /// The next random number.
    pub(crate) fn random(&self) -> u64 {
        let next = self.random.get().wrapping_add(1);
        self.random.set(next);
        mix(next)
    }

    /// Charges for a command's own computation, such as sorting, which the data structures cannot notice.
    /// Format levels below `LEVEL_OF_REAL_WORK` use `estimate` instead of `work_ns`.
    pub(crate) fn compute(&self, work_ns: u64, estimate: u64) -> Result<(), CommandError> {
        self.charge_ns(work_ns)?;
        self.charge(estimate)
    }

    /// Adds to the estimate of work, before the work is done.
    ///
    /// A command with a high estimate gets undo records. The estimate itself stops only two kinds of
    /// commands: commands below `LEVEL_OF_REAL_WORK`, and long reads, which the server then repeats on
    /// another thread.
    pub(crate) fn charge(&self, work: u64) -> Result<(), CommandError> {
        let sum = self.work.get().saturating_add(work);
        self.work.set(sum);
        if sum > self.work_max { Err(ErrorText::TooMuchWork.into()) } else { Ok(()) }
    }

    /// Charges for work that is free at format levels below [`LEVEL_OF_REAL_WORK`].
    pub(crate) fn charge_ns(&self, work_ns: u64) -> Result<(), CommandError> {
        charged(!self.has_level(LEVEL_OF_REAL_WORK) || charge_ns(work_ns))
    }

    /// Whether the estimate exceeds half of [`WORK_MAX`].
    pub(crate) fn is_half_used(&self) -> bool {
        self.work.get() > WORK_MAX / 2
    }

    /// Adds the work for `bytes` bytes to the estimate. Many commands go on to copy the bytes, so their sum
    /// is limited at every format level.
    pub(crate) fn charge_bytes(&self, bytes: usize) -> Result<(), CommandError> {
        let sum = self.estimated_bytes.get().saturating_add(bytes);
        self.estimated_bytes.set(sum);
        charged(sum <= ESTIMATED_BYTES_MAX || !self.has_level(LEVEL_OF_REAL_WORK))?;
        self.charge((bytes / BYTES_PER_WORK) as u64 + 1)
    }
}

/// Charges for the values in an array. They are shared with their keys, but each client gets a copy. A single
/// value needs no charge, because it is sent piece by piece.
fn charge_for_copies(items: &[Reply]) -> bool {
    charge_bytes(items.iter().map(Reply::shared_bytes).sum())
}

/// A command's read access to one database. Expired keys count as missing.
pub struct View<'a> {
    state: Option<&'a Keyspace>,
    /// The limits, the time and the budget of the command.
    pub context: &'a Context,
    /// The number of the database.
    pub database: u8,
}

impl<'a> View<'a> {
    pub(crate) fn new(state: Option<&'a Keyspace>, context: &'a Context, database: u8) -> Self {
        Self { state, context, database }
    }

    /// The data. Fails if this is only a check of the arguments ([`Keyspace::check`]).
    pub(crate) fn state(&self) -> Result<&'a Keyspace, CommandError> {
        self.state.ok_or(CommandError::from(ErrorText::NeedsData))
    }

    pub(crate) fn data(&self) -> Result<&'a Database, CommandError> {
        let state = self.state()?;
        self.context.touched.database(state.placement(), self.database)?;
        Ok(state.database(self.database))
    }

    /// Fails if this group does not have the key, or the command has used keys of another slot.
    #[inline(always)]
    pub(crate) fn touch(&self, key: &[u8]) -> Result<(), CommandError> {
        self.context.touched.key(self.state()?.placement(), self.database, key)
    }

    /// A view of another database.
    pub(crate) fn of_database(&self, database: u8) -> Self {
        Self { database, ..*self }
    }

    /// A key of any type.
    pub fn get(&self, key: &[u8]) -> Result<Option<Record<'a>>, CommandError> {
        self.get_hashed(self.state()?.hashed(key))
    }

    #[inline(always)]
    fn get_hashed(&self, Hashed { bytes, hash }: Hashed<'_>) -> Result<Option<Record<'a>>, CommandError> {
        let state = self.state()?;
        charged(charge_for(KEY_NS, bytes.len()))?;
        self.touch(bytes)?;
        let found = state.database(self.database).find(hash, bytes);
        Ok(found.filter(|value| !is_expired(value.meta, state.now_ms())))
    }

    /// A key that must be a string.
    #[inline]
    pub fn string(&self, key: &[u8]) -> Result<Option<Record<'a>>, CommandError> {
        match self.get(key)? {
            Some(value) if value.kind().is_some() => Err(ErrorText::WrongType.into()),
            value => Ok(value),
        }
    }

    /// All bytes of a JSON document or a Bloom filter in one piece. `None` if the key does not exist. The
    /// command is charged for a copy; [`View::of_kind`] and [`Record::pieces`] read without one.
    ///
    /// # Errors
    /// If the key has another type, or is longer than any command may copy.
    pub fn bytes(&self, key: &[u8], kind: Kind) -> Result<Option<Cow<'a, [u8]>>, CommandError> {
        debug_assert!(!kind.is_collection());
        self.of_kind(key, kind)?.map(|value| self.context.whole(value)).transpose()
    }

    /// A key that must have this type. `None` if it does not exist.
    pub fn of_kind(&self, key: &[u8], kind: Kind) -> Result<Option<Record<'a>>, CommandError> {
        Ok(self.hashed_of_kind(key, kind)?.1)
    }

    /// A key that must have this type, with the hash that a change of the key needs.
    #[inline]
    pub(crate) fn hashed_of_kind<'k>(
        &self,
        key: &'k [u8],
        kind: Kind,
    ) -> Result<(Hashed<'k>, Option<Record<'a>>), CommandError> {
        let key = self.state()?.hashed(key);
        match self.get_hashed(key)? {
            Some(value) if value.kind() != Some(kind) => Err(ErrorText::WrongType.into()),
            value => Ok((key, value)),
        }
    }

    /// How many items a key of this type has.
    pub(crate) fn count(&self, key: &[u8], kind: Kind) -> CommandResult {
        Ok(Reply::count(self.of_kind(key, kind)?.map_or(0, Record::items)))
    }

    /// The collection of a key that must have this type. `None` if the key does not exist.
    pub(crate) fn collection(&self, key: &[u8], kind: Kind) -> Result<Option<Found<'a>>, CommandError> {
        let Some(value) = self.of_kind(key, kind)? else { return Ok(None) };
        Ok(value.found(self.state()?.seed()))
    }

    /// A hash without the fields that have expired, but are not removed yet.
    pub(crate) fn hash(&self, key: &[u8]) -> Result<Option<Found<'a>>, CommandError> {
        self.of_kind(key, Kind::Hash)?.map_or(Ok(None), |value| self.unexpired_fields(value))
    }

    /// Like [`View::hash`], for a key that was already found. `None` if the key is no collection.
    #[inline]
    pub(crate) fn unexpired_fields(&self, value: Record<'a>) -> Result<Option<Found<'a>>, CommandError> {
        let state = self.state()?;
        // A small hash that is packed into one block has no fields with a TTL.
        let Some(hash) = value.unpacked().filter(|hash| hash.due(state.now_ms()) > 0) else {
            return Ok(value.found(state.seed()));
        };
        let due = hash.due(state.now_ms());
        self.context.charge(due as u64 * EXPIRED_WORK)?;
        let mut rest = hash.clone();
        rest.remove_due(state.now_ms(), due);
        Ok((!rest.is_empty()).then_some(Found::Open(Cow::Owned(rest))))
    }
}
