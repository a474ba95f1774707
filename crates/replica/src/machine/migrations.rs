//! Moves of data between old servers and this cluster ([`quorate_cutover`]). Their phases are part of the replicated state, so a command that is
//! repeated or late can only take a legal step.
//!
//! A run of a program writes in sessions that the state knows. The next run closes them, so nothing that is still on its way can run.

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
use crate::cluster::versions::LEVEL_OF_UNIQUE_MIGRATIONS;
use crate::command::{Reply, ReplyError, SessionKey};
use crate::machine::entry::StateLimits;
use crate::machine::users::Caller;
pub(crate) use encoding::MOVES_BYTES_MAX;
use exit::Exit;
pub use users::UserCopy;

/// A run that writes nothing for so long has ended, in milliseconds.
pub const RUN_IDLE_MS_MAX: u64 = 15_000;
/// The key with the position of an import. It changes in the same transactions as the data, and disappears when the import ends.
pub const RECORD: &str = quorate_keyspace::slots::IMPORT_RECORD;
/// Bytes of each text of a move.
pub const TEXT_BYTES_MAX: usize = 8 << 10;
/// Sessions that can write at the same time. If there are more, the oldest one is closed.
const WRITERS_MAX: usize = 64;
/// Moves that stay known although other moves have taken all their databases. If there are more, the oldest one is forgotten.
const MOVES_WITHOUT_DATABASES_MAX: usize = 16;

/// A step of a run, as it stands in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MigrationStep {
    /// Changes nothing.
    Look,
    /// Begins to copy an old server.
    Begin {
        /// Writes the copy.
        session: SessionKey,
        /// The run, and the databases that the old server uses.
        run: RunName,
        /// One bit for each.
        databases: u16,
        /// Keys that are there are deleted, if no application can have written them after an earlier move.
        replaces: bool,
    },
    /// A run takes the place of another one, or gets a further session.
    Join {
        /// Writes for the run.
        session: SessionKey,
        /// [`Migration::number`].
        number: u64,
        /// The run whose place it takes.
        after: u64,
        /// The run.
        run: RunName,
    },
    /// Goes on to another phase.
    Change {
        /// [`Migration::number`].
        number: u64,
        /// The run that asks for it.
        run: u64,
        /// The phase that the run expects.
        from: Phase,
        /// The next one; `None` ends the move and deletes the copy.
        next: Option<Phase>,
        /// Databases that the old server has begun to use.
        databases: u16,
        /// Replaces [`Migration::note`].
        note: Option<Bytes>,
    },
    /// Another cluster takes the place of this one, or does not after all.
    Exit {
        /// The run that has had the last word. If it was another one, nothing changes.
        after: u64,
        /// The run that asks for it.
        run: u64,
        /// Whether all databases refuse writes from now on. `None` leaves that as it is.
        closes: Option<bool>,
    },
    /// Writes or deletes a user of the old server. Since level 12.
    User(UserCopy),
}

/// A run, and what it knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunName {
    /// A random number.
    pub number: u64,
    /// [`Migration::by`].
    pub by: Bytes,
    /// [`Migration::source`].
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

/// All moves that the cluster knows, in the order in which they began. Each database belongs to one at most.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Migrations {
    all: Vec<Known>,
    /// Databases with keys that applications may use, although no move has them.
    used: Imported,
    exit: Exit,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    it: Migration,
    writers: BTreeSet<SessionKey>,
    /// The users that the move has copied. Each name belongs to at most one move.
    users: UserVersions,
}

impl Migrations {
    /// The databases that only runs can change.
    pub(crate) fn closed(&self) -> Imported {
        let closed = self.all.iter().filter(|known| known.it.phase.is_closed());
        Imported(closed.fold(self.exit.closed_databases(), |all, known| all | known.it.databases))
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// What programs see.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Migration> {
        self.all.iter().map(|known| &known.it)
    }

    fn of_database(&self, database: u8) -> Option<&Migration> {
        self.all().find(|it| Imported(it.databases).contains(database))
    }

    /// Takes databases from the moves that have them. The position of an import stands in a database of its own, never in that of another move.
    ///
    /// `kept_max` moves stay known without any database. If such a move were forgotten, a repeated import would copy its outdated keys again.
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

    /// For each move its fields, and the time of the cluster. `with_users`: also the names and versions of its users, if it has copied any.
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

/// Texts come from programs that have checked them.
pub(crate) fn text(bytes: Bytes) -> Result<String, Malformed> {
    let text = String::from_utf8(bytes.into()).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
    text.ok_or(Malformed("a text of a move is too long, or no text"))
}

impl Machine {
    /// All moves.
    pub fn moves(&self) -> impl Iterator<Item = &Migration> {
        self.moves.all()
    }

    pub(crate) fn set_moves(&mut self, moves: Migrations) {
        sabotage!(set_moves(self, &moves));
        self.moves = moves;
        self.close_databases();
    }

    /// Whether this session may write into closed databases. Its run lives.
    pub(super) fn writes_for_run(&mut self, session: SessionKey) -> bool {
        let now_ms = self.now_ms();
        let known = self.moves.all.iter_mut().find(|known| known.writers.contains(&session));
        known.map(|known| known.it.heard_ms = now_ms).is_some()
    }

    /// From now on, the state knows moves. An import that an older program has begun belongs to a server that still has everything, because no one else
    /// could write into the copy. All other keys may be in use.
    pub(super) fn begin_moves(&mut self) {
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
        self.set_moves(moves);
    }

    /// The state belongs to another cluster from now on. It has no runs, and all keys may be in use.
    pub(super) fn forget_moves(&mut self) {
        if self.knows_moves() {
            self.set_moves(Migrations {
                used: Imported(self.databases_with_keys()),
                ..Migrations::default()
            });
        }
    }

    fn databases_with_keys(&self) -> u16 {
        self.keyspace.sizes().fold(0, |all, (database, ..)| all | 1 << database)
    }

    /// If the run that gives the data back has ended before its last step, applications must not wait for it.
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
        self.set_moves(moves);
    }

    /// Takes a step if it is legal, and returns how far all moves have come then. So a repeated step has the same answer as the first.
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
            // It has begun already.
            MigrationStep::Begin { run, .. } if self.moves.all().any(|it| it.run == run.number) => Ok(()),
            MigrationStep::Begin { session, run, databases, replaces } => {
                self.check_free(*databases, *replaces).map(|full| {
                    if !self.has_move_of(&run.source) {
                        self.flush(batch, caller, full, limits);
                        self.begin_move(*session, run, *databases);
                    }
                })
            }
            MigrationStep::Join { session, number, after, run } => {
                self.join_move(*session, *number, *after, run);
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
                        self.change_move(batch, caller, (place, *next, note.as_ref()), limits);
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

    /// Whether this old server has a move already. A run can sleep between its look and its first step, while other runs finish the whole move. If the
    /// databases are empty at that moment, a second move would close them, and bring back keys that applications have deleted.
    fn has_move_of(&self, source: &[u8]) -> bool {
        sabotage!(has_move_of());
        let source = String::from_utf8_lossy(source);
        self.level >= LEVEL_OF_UNIQUE_MIGRATIONS && self.moves.all().any(|it| it.is_from(&source))
    }

    fn moves_without_databases_max(&self) -> usize {
        sabotage!(moves_without_databases_max());
        if self.level >= LEVEL_OF_UNIQUE_MIGRATIONS { MOVES_WITHOUT_DATABASES_MAX } else { 0 }
    }

    /// Whether a move can have these databases. Returns those that must be emptied for it.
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

    /// An open move needs its databases, even if they are empty.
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

    fn begin_move(&mut self, session: SessionKey, run: &RunName, databases: u16) {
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
        self.set_moves(moves);
    }

    fn join_move(&mut self, session: SessionKey, number: u64, after: u64, run: &RunName) {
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
        // Nothing is ever deleted for it.
        self.check_free(databases, false)?;
        let mut moves = self.moves.clone();
        moves.release(databases, self.moves_without_databases_max());
        if let Some(place) = moves.position(number) {
            moves.all[place].it.databases |= databases;
        }
        self.set_moves(moves);
        Ok(())
    }

    fn change_move(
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
        // If the move has no database, a record in its former home belongs to another move.
        if next == Some(Phase::TakenOver) && before.databases != 0 {
            self.run_for_moves(batch, caller, (before.home, &["del", RECORD]), limits);
        }
        let (mut moves, now_ms) = (self.moves.clone(), self.now_ms());
        let ended = match next {
            None => {
                // Applications can use them from now on, also if the import is repeated with --replace.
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
        self.set_moves(moves);
    }

    fn flush(&mut self, batch: &mut Batch, caller: &Caller, databases: u16, limits: &StateLimits) {
        for database in Imported(databases).numbers() {
            self.run_for_moves(batch, caller, (database, &["flushdb"]), limits);
        }
    }

    /// Runs a command as a run would.
    fn run_for_moves(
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
