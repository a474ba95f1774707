//! Migrations between a source and this cluster ([`quorate_cutover`]). Their phases are part of the
//! replicated state, so a duplicated or late command can only take a legal step.
//!
//! A **run** is one execution of `quorate import` or `quorate export`. A run writes in sessions that the
//! state knows. The next run closes these sessions, which fences off all commands of the earlier run that are
//! still in flight.

mod encoding;
mod exit;
mod users;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_cutover::{Migration, Phase, UserVersions};
use quorate_keyspace::keyspace::Imported;
use quorate_keyspace::{Call, Command, Reply as Data, Value, commands, mix};

use super::{Batch, Machine};
use crate::bytes_read::Malformed;
use crate::command::{Reply, ReplyError, SessionKey};
use crate::machine::entry::StateLimits;
use crate::machine::users::Caller;
pub(crate) use encoding::MIGRATIONS_BYTES_MAX;
use exit::Exit;
use quorate_keyspace::levels::LEVEL_OF_UNIQUE_MIGRATIONS;
pub use users::UserCopy;

/// Milliseconds without a write after which a run counts as ended.
pub const RUN_IDLE_MS_MAX: u64 = 15_000;
/// The key with the position of an import. It changes in the same transactions as the data, and disappears
/// when the import ends.
pub const RECORD: &str = quorate_keyspace::slots::IMPORT_RECORD;
/// The most bytes of each text of a migration.
pub const TEXT_BYTES_MAX: usize = 8 << 10;
/// The most sessions that can write at the same time. Above this limit, the oldest session is closed.
const WRITERS_MAX: usize = 64;
/// The most migrations that stay known after other migrations have taken all their databases. Above this
/// limit, the oldest one is forgotten.
const MOVES_WITHOUT_DATABASES_MAX: usize = 16;

/// A step of a run, as the log stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MigrationStep {
    /// Changes nothing, and returns the state of all migrations.
    Look,
    /// Begins to copy a source.
    Begin {
        /// The session that writes the copy.
        session: SessionKey,
        /// The run that begins the migration.
        run: RunName,
        /// The databases that the source uses, one bit for each.
        databases: u16,
        /// Deletes existing keys, unless applications may have written them after an earlier migration.
        replaces: bool,
    },
    /// A run replaces the previous run, or adds a session.
    Join {
        /// The session that writes for the run.
        session: SessionKey,
        /// Identifies the migration ([`Migration::number`]).
        number: u64,
        /// The run that is replaced.
        after: u64,
        /// The run that joins.
        run: RunName,
    },
    /// Goes on to another phase.
    Change {
        /// Identifies the migration ([`Migration::number`]).
        number: u64,
        /// The run that asks for it.
        run: u64,
        /// The phase that the run expects.
        from: Phase,
        /// The next phase; `None` ends the migration and deletes the copy.
        next: Option<Phase>,
        /// Databases that the source has begun to use, one bit for each.
        databases: u16,
        /// Replaces [`Migration::note`].
        note: Option<Bytes>,
    },
    /// Makes this cluster refuse all writes for a cutover to another cluster, or accept them again.
    Exit {
        /// The run that is expected to have taken the previous `Exit` step. If neither `after` nor `run` has
        /// taken that step, nothing changes.
        after: u64,
        /// The run that asks for it.
        run: u64,
        /// Whether all databases refuse writes from now on. `None` leaves the cluster as open or closed as it
        /// is.
        closes: Option<bool>,
    },
    /// Writes or deletes a user that is copied from the source. Since format level 12.
    User(UserCopy),
}

/// Identifies a run and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunName {
    /// A random number.
    pub number: u64,
    /// The command, process id and host name of the run ([`Migration::by`]).
    pub by: Bytes,
    /// The names that identify the source ([`Migration::source`]).
    pub source: Bytes,
}

impl MigrationStep {
    /// The session that writes for the run from then on.
    pub(crate) fn session(&self) -> Option<SessionKey> {
        match self {
            Self::Begin { session, .. } | Self::Join { session, .. } => Some(*session),
            Self::Look | Self::Change { .. } | Self::Exit { .. } | Self::User(_) => None,
        }
    }
}

/// All migrations that the cluster knows, in the order in which they began. Each database belongs to at most
/// one migration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Migrations {
    all: Vec<Known>,
    /// Databases with keys that applications may use, and that belong to no migration.
    used: Imported,
    exit: Exit,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    it: Migration,
    writers: BTreeSet<SessionKey>,
    /// The users that the migration has copied. Each name belongs to at most one migration.
    users: UserVersions,
}

impl Migrations {
    /// The *closed* databases: those that refuse the writes of applications, so that only runs can change
    /// them.
    pub(crate) fn closed(&self) -> Imported {
        let closed = self.all.iter().filter(|known| known.it.phase.is_closed());
        Imported(closed.fold(self.exit.closed_databases(), |all, known| all | known.it.databases))
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The migrations as a run sees them, without their sessions and users.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Migration> {
        self.all.iter().map(|known| &known.it)
    }

    fn of_database(&self, database: u8) -> Option<&Migration> {
        self.all().find(|it| Imported(it.databases).contains(database))
    }

    /// Takes databases away from the migrations that have them. A migration keeps its position record in one
    /// of its own databases (its `home`), never in a database of another migration.
    ///
    /// Up to `kept_max` migrations stay known without any database. If such a migration were forgotten, a
    /// repeated import would copy its outdated keys again.
    fn release(&mut self, databases: u16, kept_max: usize) {
        for Known { it, .. } in &mut self.all {
            it.databases &= !databases;
            if it.databases != 0 && !Imported(it.databases).contains(it.home) {
                it.home = it.databases.trailing_zeros() as u8;
            }
        }
        let mut surplus = self.all().filter(|it| it.databases == 0).count().saturating_sub(kept_max);
        self.all.retain(|known| {
            let is_forgotten = known.it.databases == 0 && surplus > 0;
            surplus -= usize::from(is_forgotten);
            !is_forgotten
        });
    }

    fn position(&self, number: u64) -> Option<usize> {
        self.all.iter().position(|known| known.it.number == number)
    }

    /// The fields of each migration, and the replicated time. With `with_users`, also the names and versions
    /// of the users that it has copied, if any.
    fn reply(&self, now_ms: u64, with_users: bool) -> Reply {
        let text = |text: &str| Data::Value(Value::copy_from(text.as_bytes()));
        let pairs = |Known { it, users, .. }: &Known| {
            let users = (with_users && !users.is_empty()).then(|| ("users", users::to_text(users)));
            let fields = it.fields().into_iter().chain([("now-ms", now_ms.to_string())]).chain(users);
            Data::Pairs(fields.flat_map(|(name, value)| [text(name), text(&value)]).collect())
        };
        Data::Array(self.all.iter().map(pairs).collect()).into()
    }

    pub(crate) fn digest(&self) -> u64 {
        match self.is_empty() {
            true => 0,
            false => self.to_bytes().iter().fold(2, |sum, byte| mix(sum ^ u64::from(*byte))),
        }
    }
}

/// Decodes a text of a migration. The run that sent the text has already checked it.
pub(crate) fn text(bytes: Bytes) -> Result<String, Malformed> {
    let text = String::from_utf8(bytes.into()).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
    text.ok_or(Malformed("a text of a migration is too long, or not UTF-8"))
}

impl Machine {
    /// All migrations.
    pub fn moves(&self) -> impl Iterator<Item = &Migration> {
        self.moves.all()
    }

    pub(crate) fn set_migrations(&mut self, moves: Migrations) {
        sabotage!(set_migrations(self, &moves));
        self.moves = moves;
        self.close_databases();
    }

    /// Whether this session may write into closed databases. If so, also notes that its run is alive.
    pub(super) fn writes_for_run(&mut self, session: SessionKey) -> bool {
        let now_ms = self.now_ms();
        let known = self.moves.all.iter_mut().find(|known| known.writers.contains(&session));
        known.map(|known| known.it.heard_ms = now_ms).is_some()
    }

    /// Converts the state when it reaches the format level of migrations. If an older version has begun an
    /// import, that import becomes a migration in the phase `GivenBack`. The source still has all data,
    /// because only the import could write into the copy. Every other database with keys is marked as used by
    /// applications.
    pub(super) fn begin_migrations(&mut self) {
        let import = self.import.take();
        let databases = import.as_ref().map_or(0, |import| import.databases().0);
        self.close_writers(import);
        let mut moves =
            Migrations { used: Imported(self.databases_with_keys() & !databases), ..Migrations::default() };
        if databases != 0 {
            let it = Migration {
                number: 0,
                phase: Phase::GivenBack,
                since_ms: self.now_ms(),
                run: 0,
                by: String::new(),
                heard_ms: 0,
                databases,
                home: 0,
                was_complete: false,
                source: String::new(),
                note: String::new(),
            };
            moves.all.push(Known { it, writers: BTreeSet::new(), users: UserVersions::new() });
        }
        self.set_migrations(moves);
    }

    /// Forgets all migrations, because the state becomes that of a new cluster. That cluster has no runs, and
    /// all its keys may be in use.
    pub(super) fn forget_migrations(&mut self) {
        if self.knows_migrations() {
            self.set_migrations(Migrations {
                used: Imported(self.databases_with_keys()),
                ..Migrations::default()
            });
        }
    }

    fn databases_with_keys(&self) -> u16 {
        self.keyspace.sizes().fold(0, |all, (database, ..)| all | 1 << database)
    }

    /// Makes the cluster accept writes again if the run that migrates back has ended before its last step.
    /// Applications must not wait for that run.
    pub(super) fn resume_after_return(&mut self) {
        let now_ms = self.now_ms();
        let is_late = |it: &Migration| it.phase == Phase::Returning && now_ms > it.heard_ms + RUN_IDLE_MS_MAX;
        if !self.moves.all().any(is_late) {
            return;
        }
        let mut moves = self.moves.clone();
        for known in moves.all.iter_mut().filter(|known| is_late(&known.it)) {
            (known.it.phase, known.it.since_ms) = (Phase::TakenOver, now_ms);
        }
        self.set_migrations(moves);
    }

    /// Takes a step if it is legal, and returns the resulting state of all migrations. So a duplicate of a
    /// step gets the same answer as the original.
    pub(super) fn take_step(
        &mut self,
        batch: &mut Batch,
        caller: &Caller,
        step: &MigrationStep,
        limits: &StateLimits,
    ) -> Reply {
        if step.session().is_some_and(|session| self.sessions.ttl_ms(session).is_none()) {
            return Reply::Error(ReplyError::SessionExpired);
        }
        let result = match step {
            MigrationStep::Look => Ok(()),
            MigrationStep::Exit { after, run, closes } => return self.exit((*after, *run), *closes),
            MigrationStep::User(copy) => return self.copy_user(copy),
            // A duplicate: this run has already begun its migration.
            MigrationStep::Begin { run, .. } if self.moves.all().any(|it| it.run == run.number) => Ok(()),
            MigrationStep::Begin { session, run, databases, replaces } => {
                self.check_free(*databases, *replaces).map(|full| {
                    if !self.has_migration_of(&run.source) {
                        self.flush(batch, caller, full, limits);
                        self.begin_migration(*session, run, *databases);
                    }
                })
            }
            MigrationStep::Join { session, number, after, run } => {
                self.join_migration(*session, *number, *after, run);
                Ok(())
            }
            MigrationStep::Change { number, run, from, next, databases, note } => {
                let place = self.moves.position(*number).filter(|place| {
                    let it = &self.moves.all[*place].it;
                    self.may_change(it, (*run, *from), *next)
                });
                match place {
                    None => Ok(()),
                    Some(_) if *databases != 0 => self.add_databases(*number, *databases),
                    Some(place) => {
                        self.change_migration(batch, caller, (place, *next, note.as_ref()), limits);
                        Ok(())
                    }
                }
            }
        };
        match result {
            Ok(()) => self.moves.reply(self.now_ms(), *step == MigrationStep::Look),
            Err(why) => Reply::Error(ReplyError::ImportRefused(why)),
        }
    }

    fn may_change(&self, it: &Migration, (run, from): (u64, Phase), next: Option<Phase>) -> bool {
        sabotage!(may_change(it, from, next));
        it.run == run && it.phase == from && (next == Some(from) || it.may_become(next))
    }

    /// Whether this source already has a migration. A run can be suspended between its `Look` and its first
    /// step, while other runs finish the whole migration. If the databases are empty when that run wakes up,
    /// a second migration would close them, and bring back keys that applications have deleted.
    fn has_migration_of(&self, source: &[u8]) -> bool {
        sabotage!(has_migration_of());
        let source = String::from_utf8_lossy(source);
        self.level >= LEVEL_OF_UNIQUE_MIGRATIONS && self.moves.all().any(|it| it.is_from(&source))
    }

    fn moves_without_databases_max(&self) -> usize {
        sabotage!(moves_without_databases_max());
        if self.level >= LEVEL_OF_UNIQUE_MIGRATIONS { MOVES_WITHOUT_DATABASES_MAX } else { 0 }
    }

    /// Checks that a migration can have these databases. Returns the databases that must be emptied first.
    fn check_free(&self, databases: u16, replaces: bool) -> Result<u16, String> {
        sabotage!(check_free(databases));
        if databases == 0 {
            return Err("an import needs a database".to_owned());
        }
        let mut full = 0;
        for (database, keys, _) in self.keyspace.sizes() {
            let database = database as u8;
            if !Imported(databases).contains(database) {
                continue;
            }
            if self.moves.of_database(database).is_some() || self.moves.used.contains(database) {
                return Err(format!(
                    "database {database} has {keys} keys that applications may use, so they are not replaced. If no one needs them, run FLUSHDB there"
                ));
            }
            if !replaces {
                return Err(format!(
                    "database {database} of the cluster has {keys} keys already. With --replace, they are deleted first"
                ));
            }
            full |= 1 << database;
        }
        self.check_others(databases).map(|()| full)
    }

    /// Checks that no migration in progress has closed one of these databases, even an empty one, and that no
    /// other cluster has replaced this cluster.
    fn check_others(&self, databases: u16) -> Result<(), String> {
        if self.is_replaced() {
            return Err("another cluster has taken the place of this one".to_owned());
        }
        let other = self.moves.all().find(|it| it.phase.is_closed() && it.databases & databases != 0);
        match other {
            None => Ok(()),
            Some(other) => Err(format!(
                "database {} belongs to the import of {}: end that before",
                (other.databases & databases).trailing_zeros(),
                other.address()
            )),
        }
    }

    fn begin_migration(&mut self, session: SessionKey, run: &RunName, databases: u16) {
        let mut moves = self.moves.clone();
        moves.release(databases, self.moves_without_databases_max());
        moves.used.0 &= !databases;
        let now_ms = self.now_ms();
        let it = Migration {
            number: run.number,
            phase: Phase::Copying,
            since_ms: now_ms,
            run: run.number,
            by: String::from_utf8_lossy(&run.by).into_owned(),
            heard_ms: now_ms,
            databases,
            home: databases.trailing_zeros() as u8,
            was_complete: false,
            source: String::from_utf8_lossy(&run.source).into_owned(),
            note: String::new(),
        };
        moves.all.push(Known { it, writers: [session].into(), users: UserVersions::new() });
        self.set_migrations(moves);
    }

    fn join_migration(&mut self, session: SessionKey, number: u64, after: u64, run: &RunName) {
        let now_ms = self.now_ms();
        let Some(place) = self.moves.position(number) else { return };
        let known = &mut self.moves.all[place];
        let mut closed = BTreeSet::new();
        if known.it.run != run.number {
            if known.it.run != after {
                return;
            }
            known.it.run = run.number;
            known.it.by = String::from_utf8_lossy(&run.by).into_owned();
            if !run.source.is_empty() {
                known.it.source = String::from_utf8_lossy(&run.source).into_owned();
            }
            closed = std::mem::take(&mut known.writers);
        }
        known.it.heard_ms = now_ms;
        known.writers.insert(session);
        if known.writers.len() > WRITERS_MAX {
            closed.extend(known.writers.pop_first());
        }
        closed.remove(&session);
        for writer in closed {
            self.sessions.close_client(writer);
        }
    }

    fn add_databases(&mut self, number: u64, databases: u16) -> Result<(), String> {
        let own = self.moves.all().find(|it| it.number == number).map_or(0, |it| it.databases);
        let databases = databases & !own;
        if databases == 0 {
            return Ok(());
        }
        // Keys are never deleted to add a database.
        self.check_free(databases, false)?;
        let mut moves = self.moves.clone();
        moves.release(databases, self.moves_without_databases_max());
        if let Some(place) = moves.position(number) {
            moves.all[place].it.databases |= databases;
        }
        self.set_migrations(moves);
        Ok(())
    }

    fn change_migration(
        &mut self,
        batch: &mut Batch,
        caller: &Caller,
        (place, next, note): (usize, Option<Phase>, Option<&Bytes>),
        limits: &StateLimits,
    ) {
        let before = self.moves.all[place].it.clone();
        // The copy is not needed any more, or out of date.
        if next.is_none() || (before.phase, next) == (Phase::GivenBack, Some(Phase::Copying)) {
            self.flush(batch, caller, before.databases, limits);
        }
        // Delete the key with the import's position. If the migration has no database left, that key belongs
        // to another migration, and must stay.
        if next == Some(Phase::TakenOver) && before.databases != 0 {
            self.run_for_migrations(batch, caller, (before.home, &["del", RECORD]), limits);
        }
        let (mut moves, now_ms) = (self.moves.clone(), self.now_ms());
        let ended = match next {
            None => {
                // Applications can use these databases from here on, so a later import with --replace must
                // not empty them.
                moves.used.0 |= before.databases;
                moves.all.remove(place).writers
            }
            Some(phase) => {
                let Known { it, writers, .. } = &mut moves.all[place];
                if it.phase != phase {
                    it.since_ms = now_ms;
                }
                (it.phase, it.heard_ms) = (phase, now_ms);
                it.was_complete |= phase == Phase::Following;
                if let Some(note) = note {
                    it.note = String::from_utf8_lossy(note).into_owned();
                }
                if phase == Phase::TakenOver { std::mem::take(writers) } else { BTreeSet::new() }
            }
        };
        for writer in ended {
            self.sessions.close_client(writer);
        }
        self.set_migrations(moves);
    }

    fn flush(&mut self, batch: &mut Batch, caller: &Caller, databases: u16, limits: &StateLimits) {
        for database in Imported(databases).numbers() {
            self.run_for_migrations(batch, caller, (database, &["flushdb"]), limits);
        }
    }

    /// Executes a command that may write into closed databases, like a command of an import.
    fn run_for_migrations(
        &mut self,
        batch: &mut Batch,
        caller: &Caller,
        (database, words): (u8, &[&str]),
        limits: &StateLimits,
    ) {
        let spec = commands::by_name(words[0].as_bytes()).expect("it exists");
        let command = Command::Single(Call::new(database, spec, &words[1..]));
        let before = std::mem::replace(&mut batch.is_import, true);
        self.run(batch, caller, &command, limits);
        batch.is_import = before;
    }
}

#[cfg(test)]
mod tests;
