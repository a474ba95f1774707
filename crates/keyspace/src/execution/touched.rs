//! The rule of sharding for the keys of one command.
//!
//! In a sharded cluster, a command, transaction or script may touch one slot of a spread database, or one
//! whole database. That holds even if two slots are in the same group: otherwise an application would work or
//! fail depending on the number of groups. The exception is a single command with [`Flags::DIVISIBLE`], such
//! as `MGET`. A proxy either divides such a command by group, or refuses it whatever the number of groups is.
//!
//! **This rule and its charge are part of the log format.** Change them only for a new format level.

use std::cell::Cell;

use crate::basics::costs::charged;
use crate::basics::data_budget::charge_ns;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_DIVIDED_COMMANDS;
use crate::cluster::slots::{Home, Placement, Sharding, is_in_each_group};
use crate::execution::feed::Feed;
use crate::execution::flags::Flags;
use crate::execution::spec::{Args, Spec};

/// The cost of finding the slot of a key, for each of its bytes. Part of the log format.
const SLOT_NS_PER_BYTE: u64 = 3;

/// The slot or database that one command, transaction or script has touched.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    home: Cell<Option<Home>>,
    refusal: Cell<Option<CommandError>>,
    /// The command belongs to an import, which may use all keys of this group together, and empty every
    /// database.
    pub(crate) is_import: bool,
    /// Set while a script runs that may use all keys of this group together, see
    /// [`WHOLE_GROUP`](crate::commands::scripts::scope::WHOLE_GROUP).
    pub(crate) spans_group: Cell<bool>,
    /// The client has wrapped the command in `ONCE`, which a proxy never divides.
    pub(crate) is_wrapped: bool,
    /// The command may use several slots of this group.
    spans_slots: Cell<bool>,
    /// The command is neither a script nor part of a transaction.
    is_single: Cell<bool>,
}

impl Touched {
    /// Notes that this command runs by itself, and not in a transaction or script.
    #[inline]
    pub(crate) fn begin_single(&self, spec: &Spec, level: u16) {
        self.spans_slots
            .set(spec.has(Flags::DIVISIBLE) && level >= LEVEL_OF_DIVIDED_COMMANDS && !self.is_wrapped);
        self.is_single.set(!spec.runs_script());
    }

    /// Notes that the command uses this key. Fails if another group has the key, or the command has already
    /// used another slot or database.
    #[inline(always)]
    pub(crate) fn key(&self, placement: Placement, database: u8, key: &[u8]) -> Result<(), CommandError> {
        if placement.is_alone() { Ok(()) } else { self.key_of_several(placement, database, key) }
    }

    #[cold]
    fn key_of_several(&self, placement: Placement, database: u8, key: &[u8]) -> Result<(), CommandError> {
        let sharding = placement.sharding();
        charged(!sharding.spreads(database) || charge_ns(key.len() as u64 * SLOT_NS_PER_BYTE))?;
        if is_in_each_group(key) { Ok(()) } else { self.add(placement, sharding.home(database, key)) }
    }

    /// Fails if the keys of this database must not be read or changed. In a spread database, a command sees
    /// only the keys of this group. So does a single command in a whole database 0, because health checks
    /// send `DBSIZE` to every group.
    pub(crate) fn database(&self, placement: Placement, database: u8) -> Result<(), CommandError> {
        let sees_own_keys = placement.sharding().spreads(database) || database == 0 && self.is_single.get();
        if placement.is_alone() || sees_own_keys || self.is_import {
            Ok(())
        } else {
            self.add(placement, Home::Database(database))
        }
    }

    /// Notes that the command uses all keys of a database that is not spread. Fails if another group has
    /// them.
    pub(crate) fn whole_database(&self, placement: Placement, database: u8) -> Result<(), CommandError> {
        if placement.is_alone() { Ok(()) } else { self.add(placement, Home::Database(database)) }
    }

    /// Checks the keys that a command names before it runs, because most commands cannot be undone.
    pub(crate) fn arguments(
        &self,
        placement: Placement,
        (spec, database): (&Spec, u8),
        arguments: &Args<'_>,
    ) -> Result<(), CommandError> {
        let mut homes = spec
            .keys_in(arguments)
            .filter(|key| !is_in_each_group(key))
            .filter_map(|key| placement.sharding().home_of_argument(spec, database, key));
        homes.try_for_each(|home| self.add(placement, home))
    }

    /// Fails if an earlier access of this command, transaction or script was refused.
    pub(crate) fn check(&self) -> Result<(), CommandError> {
        self.refusal.get().map_or(Ok(()), Err)
    }

    fn add(&self, placement: Placement, home: Home) -> Result<(), CommandError> {
        let group = home.group(placement.sharding());
        let refusal = match self.home.get() {
            _ if self.spans_group.get() && group == placement.group() => return Ok(()),
            Some(first) if first == home => return Ok(()),
            Some(_) if self.spans_slots.get() && group == placement.group() => return Ok(()),
            Some(_) => ErrorText::CrossSlot.into(),
            None if group != placement.group() => CommandError::OtherGroup { group },
            None => {
                self.home.set(Some(home).filter(|_| !self.is_import));
                return Ok(());
            }
        };
        self.refuse(refusal)
    }

    /// Fails with this error, and makes the whole script or transaction fail.
    pub(crate) fn refuse(&self, refusal: CommandError) -> Result<(), CommandError> {
        self.refusal.set(self.refusal.get().or(Some(refusal)));
        Err(refusal)
    }
}

impl Sharding {
    /// The home of a key in the arguments of this command. `None` for the change feed of a spread database,
    /// because each group has its own feed.
    pub fn home_of_argument(self, spec: &Spec, database: u8, key: &[u8]) -> Option<Home> {
        match Feed::of(key).filter(|_| spec.has(Flags::READS_FEEDS)).map(Feed::parts) {
            Some((database, ..)) => (!self.spreads(database)).then_some(Home::Database(database)),
            None => Some(self.home(database, key)),
        }
    }
}

impl Placement {
    /// Whether one command of this group may use all of these keys.
    pub fn allows<'k>(self, mut keys: impl Iterator<Item = (u8, &'k [u8])>) -> bool {
        let touched = Touched::default();
        self.is_alone()
            || keys.all(|(database, key)| touched.add(self, self.sharding().home(database, key)).is_ok())
    }
}
