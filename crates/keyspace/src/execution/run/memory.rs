//! Compares what a command adds with the memory limits of the group and of its database.

use crate::basics::error::{CommandError, ErrorText};
use crate::basics::limits::FULL_DISK;
use crate::databases::database_set::DatabaseSet;
use crate::databases::keyspace::Keyspace;
use crate::execution::command::Call;
use crate::execution::flags::Flags;
use crate::execution::spec::{Keys, Spec};
use crate::execution::view::Context;
use crate::values::collection::Kind;

/// The most arguments of a command that are compared with the data before the command runs.
const COMPARED_ARGUMENTS_MAX: usize = 4_096;

impl Keyspace {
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

    /// Fails if this command can add data to `database`, and that database exceeds its limit. A command
    /// without keys, such as `SCRIPT LOAD`, adds nothing to a database.
    #[inline]
    pub(crate) fn check_database_for(&self, spec: &Spec, database: u8) -> Result<(), CommandError> {
        let is_checked = self.limit_table().capped() != DatabaseSet::NONE
            && spec.has(Flags::GROWS)
            && spec.keys != Keys::NONE
            && !spec.has(Flags::NAMES_TARGET);
        if is_checked { self.check_database(database, 0) } else { Ok(()) }
    }

    /// If this command only overwrites values that exist now: the bytes by which the longer ones grow.
    pub fn growth_by_overwriting(&self, call: &Call) -> Option<u64> {
        if !call.spec.has(Flags::SETS_STRINGS.and(Flags::SETS_FIELDS)) || self.changes_index(call) {
            return None;
        }
        let arguments = Some(call.arguments()).filter(|all| all.len() <= COMPARED_ARGUMENTS_MAX)?;
        let (key, rest) = arguments.split_first()?;
        let growth = |old: usize, new: &[u8]| new.len().saturating_sub(old) as u64;
        if call.spec.has(Flags::SETS_FIELDS) {
            let hash =
                self.get(call.database, key)?.collection(self.seed()).filter(|it| it.kind() == Kind::Hash)?;
            return rest.chunks_exact(2).map(|pair| Some(growth(hash.value(pair[0])?.len(), pair[1]))).sum();
        }
        let of_string = |words: &[&[u8]]| {
            // Further words may add a TTL, which needs memory. The value is at most as long as the longest.
            let old = self
                .get(call.database, words[0])
                .filter(|old| words.len() == 2 || old.meta().deadline_ms != 0)?;
            words[1..].iter().map(|word| growth(old.len(), word)).max().filter(|_| old.kind().is_none())
        };
        arguments.chunks(call.spec.words_per_key().unwrap_or(arguments.len())).map(of_string).sum()
    }
}
