//! Simulates one run, request by request, while two sources migrate into the same cluster. Each run copies
//! users, as with `--users`.
//!
//! A *run* is one execution of `quorate import` or `quorate export`. An *act* is what the state machine of a
//! run asks for next, such as closing the source. Time is counted in events of the simulation.

use std::collections::VecDeque;

use quorate_cutover::{Act, Answer, Command, Phase, Run, UserScope, UserStep};
use quorate_replica::command::{Reply, SessionKey};
use quorate_replica::machine::migrations::{MigrationStep, RunName, UserCopy};

use super::{DATABASES, SOURCES, Sides, rules_of};
use crate::migrations::cluster::call_in;
use crate::migrations::steps::{self, Sender};

/// Why a request has failed, and whether it may still run.
type Failure = (&'static str, bool);

const OVERTAKEN: Failure = ("another import has taken over", false);
const UNANSWERED: Failure = ("the cluster does not answer", true);
/// The size of the range of run numbers that each run gets. A run needs several numbers, because it
/// increments its number whenever a step gets no answer.
const NUMBERS_EACH: u64 = 1_000;

pub(super) struct Actor {
    command: Command,
    source: usize,
    replaces: bool,
    run: Run,
    /// The event at which the run began.
    id: u64,
    session: SessionKey,
    /// The number of the run's last write.
    seq: u64,
    connection: u64,
    /// The users that the run has read and not written yet, and the answer that its act gets once all users
    /// are written.
    users: Option<(VecDeque<UserCopy>, Answer)>,
    /// The run copies changes until it dies.
    is_following: bool,
}

impl Actor {
    pub(super) fn new(
        (command, source): (Command, usize),
        (id, replaces): (u64, bool),
        sides: &mut Sides,
    ) -> Self {
        let (run, session) = (Run::new(command, id * NUMBERS_EACH), sides.cluster.open_session(sides.now_ms));
        Self {
            command,
            source,
            replaces,
            run,
            id,
            session,
            seq: 0,
            connection: 0,
            users: None,
            is_following: false,
        }
    }

    /// Sends one request. With `late`, a step for the cluster is added to that list instead, and gets no
    /// answer. Returns a line for the trace, as an error if the command has ended.
    pub(super) fn step(
        &mut self,
        sides: &mut Sides,
        late: Option<&mut Vec<MigrationStep>>,
    ) -> Result<String, String> {
        let name = format!("run {} for {}", self.id, SOURCES[self.source]);
        let (what, result) = if self.users.is_some() {
            ("a user".to_owned(), self.write_user(sides, late))
        } else {
            let act = if self.is_following { Ok(Act::Follow) } else { self.run.next_act() };
            let act = act.map_err(|ending| format!("{name} ends: {ending:?}"))?;
            (format!("{act:?}"), self.perform(act, sides, late))
        };
        match result {
            Ok(None) => {}
            Ok(Some(answer)) => self.run.answered(answer),
            Err((why, is_open)) => {
                (self.users, self.is_following) = (None, false);
                self.run.failed(why.to_owned(), is_open);
                return Ok(format!("{name}: {what} fails: {why}"));
            }
        }
        Ok(format!("{name}: {what}"))
    }

    /// Performs an act. Returns `None` if the act needs further requests.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern the source")]
    fn perform(
        &mut self,
        act: Act,
        sides: &mut Sides,
        late: Option<&mut Vec<MigrationStep>>,
    ) -> Result<Option<Answer>, Failure> {
        let by = if matches!(self.command, Command::Switch { .. }) { "switch" } else { "import" };
        let name = RunName { number: self.run.number(), by: by.into(), source: SOURCES[self.source].into() };
        let databases = self.used_databases(sides).max(1);
        let sender = Sender { session: self.session, name, databases, replaces: self.replaces };
        if let Some(step) = sender.step(&self.run, act) {
            if let Some(late) = late {
                late.push(step);
                return Err(UNANSWERED);
            }
            let Reply::Data(_) = sides.cluster.step(sides.now_ms, step) else {
                return Err(("the cluster refuses the step", false));
            };
            return Ok(Some(steps::answer(act, sides.move_of(self.source), sides.now_ms)));
        }
        match act {
            Act::Receive => self.read_users(sides, UserScope::All, Answer::HasChanges(true)),
            Act::Copy | Act::Compare | Act::Follow | Act::CatchUp => {
                self.copy(sides)?;
                self.is_following = act == Act::Follow;
                match act {
                    Act::CatchUp => self.read_users(sides, UserScope::NewAndChanged, Answer::Done),
                    _ => Ok((!self.is_following).then_some(Answer::Done)),
                }
            }
            Act::Wait | Act::DeleteRest => Ok(Some(Answer::Done)),
            _ => self.change_old(act, sides).map(|()| Some(Answer::Done)),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern the cluster, or replicas")]
    fn change_old(&mut self, act: Act, sides: &mut Sides) -> Result<(), Failure> {
        if act == Act::Connect {
            self.connection = sides.now_ms;
        }
        let in_cluster = sides.lists_of(self.source);
        let is_returning = sides.move_of(self.source).is_some_and(|now| now.phase == Phase::Returning);
        let old = &mut sides.old[self.source];
        if self.connection < old.first_connection {
            return Err(("the connection has ended", false));
        }
        match act {
            Act::EndEarlierRuns => old.first_connection = self.connection,
            Act::CheckOpen if old.is_closed => return Err(("the source is closed", false)),
            Act::CheckClosed if !old.is_closed => return Err(("the source is open", false)),
            Act::Close | Act::Open => old.is_closed = act == Act::Close,
            Act::Obey | Act::Promote => old.is_replica = act == Act::Obey,
            Act::AwaitLastChange if old.is_replica && is_returning => old.lists = in_cluster,
            Act::AwaitLastChange => return Err(("the source does not follow", false)),
            _ => {}
        }
        Ok(())
    }

    fn used_databases(&self, sides: &Sides) -> u16 {
        let lists = sides.old[self.source].lists.iter().enumerate();
        lists.filter(|(_, list)| !list.is_empty()).fold(0, |all, (database, _)| all | 1 << database)
    }

    /// Asks for the databases that the source has begun to use, and then replaces the list in each database
    /// of the migration.
    fn copy(&mut self, sides: &mut Sides) -> Result<(), Failure> {
        let now = self.run.state().ok_or(OVERTAKEN)?;
        let (number, run, from, databases) =
            (now.number, self.run.number(), now.phase, self.used_databases(sides));
        let step = MigrationStep::Change { number, run, from, next: Some(from), databases, note: None };
        let Reply::Data(_) = sides.cluster.step(sides.now_ms, step) else {
            return Err(("a database of the source is in use", false));
        };
        let owned = sides.move_of(self.source).map_or(0, |now| now.databases);
        let (key, mut commands) = (SOURCES[self.source], Vec::new());
        for database in (0..DATABASES).filter(|database| owned >> database & 1 == 1) {
            let list = &sides.old[self.source].lists[usize::from(database)];
            commands.push(call_in(database, &["del", key]));
            commands
                .extend(list.iter().map(|number| call_in(database, &["rpush", key, &number.to_string()])));
        }
        self.seq += 1;
        let has_run = sides.cluster.transact(sides.now_ms, (self.session, self.seq), commands);
        if has_run { Ok(()) } else { Err(OVERTAKEN) }
    }

    fn read_users(
        &mut self,
        sides: &Sides,
        scope: UserScope,
        answer: Answer,
    ) -> Result<Option<Answer>, Failure> {
        let now = self.run.state().ok_or(OVERTAKEN)?;
        let (number, run, phase) = (now.number, self.run.number(), now.phase);
        let copied = sides.cluster.machine().copied_users(number).ok_or(OVERTAKEN)?;
        let copies = scope.steps(&sides.old[self.source].users, copied).into_iter().map(|step| {
            let (name, content) = match step {
                UserStep::Set(name, version) => (name, Some((version, rules_of(version)))),
                UserStep::Delete(name) => (name, None),
            };
            UserCopy { number, run, phase, name, content }
        });
        self.users = Some((copies.collect(), answer));
        Ok(None)
    }

    fn write_user(
        &mut self,
        sides: &mut Sides,
        late: Option<&mut Vec<MigrationStep>>,
    ) -> Result<Option<Answer>, Failure> {
        let Some(copy) = self.users.as_mut().and_then(|(copies, _)| copies.pop_front()) else {
            return Ok(self.users.take().map(|(_, answer)| answer));
        };
        if let Some(late) = late {
            late.push(MigrationStep::User(copy));
            return Err(UNANSWERED);
        }
        if sides.cluster.step(sides.now_ms, MigrationStep::User(copy)) == Reply::OK {
            Ok(None)
        } else {
            Err(OVERTAKEN)
        }
    }
}
