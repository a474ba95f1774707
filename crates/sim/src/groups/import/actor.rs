//! Simulates one run of `quorate import` into two groups, request by request. The migrated data is a list of
//! unique *numbers*, which the simulated applications have written to the source.

use quorate_cutover::{Act, Answer, Command, GroupStep, Migration, Progress, Run};
use quorate_raft::sabotage::is_on;
use quorate_replica::command::{Reply, SessionKey};
use quorate_replica::machine::migrations::{MigrationStep, RunName};

use super::Clusters;
use crate::migrations::steps::{self, Sender};

type Failure = &'static str;

/// The next request.
enum Stage {
    Next,
    /// The first group has answered this act (a request of the run). Next, the state of the second group is
    /// read.
    LookAtSecond(Act),
    /// The state of the second group is known. Next, the state of the first group is read again.
    LookAtFirst(Act, Option<Migration>),
    /// The second group gets the step that aligns it with the first group.
    Step(Act, MigrationStep),
    /// The group with this index gets the numbers up to this position of the source. If the flag is set,
    /// these numbers replace all numbers that the group has.
    Write(Act, usize, (usize, bool)),
}

pub(super) struct Actor {
    pub(super) command: Command,
    run: Run,
    stage: Stage,
    /// For each group, the session and the sequence number of its last write.
    sessions: [(SessionKey, u64); 2],
    /// The run that controlled the source when this run connected, and this run's number at the source.
    exit: (u64, u64),
    /// The position in the source's list of numbers up to which both groups have their numbers, and whether
    /// the next write must replace all numbers, because one group is ahead.
    position: (usize, bool),
    end: Option<usize>,
}

impl Actor {
    pub(super) fn new(command: Command, number: u64, clusters: &mut Clusters) -> Self {
        let sessions = clusters.groups.each_mut().map(|group| (group.open_session(clusters.now_ms), 0));
        Self {
            command,
            run: Run::new(command, number),
            stage: Stage::Next,
            sessions,
            exit: (0, number),
            position: (0, false),
            end: None,
        }
    }

    /// Sends one request. Returns false if the command has ended.
    pub(super) fn step(&mut self, clusters: &mut Clusters) -> bool {
        let result = match std::mem::replace(&mut self.stage, Stage::Next) {
            Stage::Next => match self.run.next_act() {
                Ok(act) => self.begin(act, clusters),
                Err(_) => return false,
            },
            Stage::LookAtSecond(act) => self.go_on(Stage::LookAtFirst(act, clusters.groups[1].state())),
            Stage::LookAtFirst(act, own) => self.align(act, own.as_ref(), clusters),
            Stage::Step(act, step) => match clusters.groups[1].step(clusters.now_ms, step) {
                Reply::Data(_) => self.go_on(Stage::LookAtFirst(act, clusters.groups[1].state())),
                Reply::Error(_) | Reply::Session(_) | Reply::Members(_) => {
                    Err("the second group refuses the step")
                }
            },
            Stage::Write(act, group, data) => self.write(act, group, data, clusters),
        };
        match result {
            Ok(None) => {}
            Ok(Some(answer)) => self.run.answered(answer),
            Err(why) => self.run.failed(why.to_owned(), true),
        }
        true
    }

    #[expect(clippy::unnecessary_wraps, reason = "it is one of the results of a request")]
    fn go_on(&mut self, stage: Stage) -> Result<Option<Answer>, Failure> {
        self.stage = stage;
        Ok(None)
    }

    fn name(&self, number: u64) -> RunName {
        let by = if self.command == Command::Import { "import" } else { "switch" };
        RunName { number, by: by.into(), source: "old".into() }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others need no request here")]
    fn begin(&mut self, act: Act, clusters: &mut Clusters) -> Result<Option<Answer>, Failure> {
        if let Some(step) = Sender::new(self.sessions[0].0, self.name(self.run.number())).step(&self.run, act)
        {
            let Reply::Data(_) = clusters.groups[0].step(clusters.now_ms, step) else {
                return Err("the first group refuses the step");
            };
            return self.go_on(Stage::LookAtSecond(act));
        }
        let length = clusters.old.numbers().len();
        match act {
            Act::Receive => Ok(Some(Answer::HasChanges(self.receive(clusters)))),
            Act::Copy => self.go_on(Stage::Write(act, 0, (length, true))),
            Act::Compare | Act::CatchUp | Act::Follow => {
                self.go_on(Stage::Write(act, 0, (self.end.unwrap_or(length), self.position.1)))
            }
            _ => {
                self.end = self.end.or((act == Act::ReadEnd).then_some(length));
                self.change_old(act, clusters).map(|()| Some(Answer::Done))
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern servers of Redis")]
    fn change_old(&mut self, act: Act, clusters: &mut Clusters) -> Result<(), Failure> {
        let (own, no_run) = (self.exit.1, (u64::MAX, u64::MAX));
        // With this bug, each run takes control of the source, whichever run controlled it before.
        let after = if is_on("old-run-connected") { clusters.exit(no_run, None).0 } else { own };
        let (run, is_closed) = match act {
            Act::Connect => {
                self.exit.0 = clusters.exit(no_run, None).0;
                return Ok(());
            }
            // With this bug, the other servers of the source keep accepting writes.
            Act::Close | Act::CheckClosed if is_on("one-server-paused") => return Ok(()),
            Act::EndEarlierRuns => clusters.exit(self.exit, None),
            Act::Close | Act::Open => clusters.exit((after, own), Some(act == Act::Close)),
            Act::CheckClosed => clusters.exit(no_run, None),
            _ => return Ok(()),
        };
        if run == own && (is_closed || act != Act::CheckClosed) {
            Ok(())
        } else {
            Err("another run has come between")
        }
    }

    fn align(
        &mut self,
        act: Act,
        own: Option<&Migration>,
        clusters: &Clusters,
    ) -> Result<Option<Answer>, Failure> {
        let (first, run, session) = (clusters.groups[0].state(), self.run.number(), self.sessions[1].0);
        let step = GroupStep::next(first.as_ref(), own, run, matches!(self.command, Command::Abort { .. }));
        let step = match (step.map_err(|_| "the groups are out of step")?, &first, own) {
            (Some(GroupStep::Begin), Some(first), _) => {
                MigrationStep::Begin { session, run: self.name(first.number), databases: 1, replaces: false }
            }
            (Some(GroupStep::Join), _, Some(own)) => {
                MigrationStep::Join { session, number: own.number, after: own.run, run: self.name(run) }
            }
            (Some(GroupStep::Change(next)), _, Some(own)) => MigrationStep::Change {
                number: own.number,
                run: own.run,
                from: own.phase,
                next,
                databases: 0,
                note: None,
            },
            _ => return Ok(Some(steps::answer(act, first, clusters.now_ms))),
        };
        self.go_on(Stage::Step(act, step))
    }

    /// Reads the progress of the import from both groups. Returns whether both have recorded any.
    fn receive(&mut self, clusters: &Clusters) -> bool {
        let [Some(first), Some(second)] = clusters
            .groups
            .each_ref()
            .map(|group| group.record().map(|(_, to)| Progress { to: to as u64, ahead: 0 }))
        else {
            return false;
        };
        let Progress { to, ahead } = first.and(second);
        self.position = (to as usize, ahead > to);
        true
    }

    fn write(
        &mut self,
        act: Act,
        group: usize,
        (end, replaces): (usize, bool),
        clusters: &mut Clusters,
    ) -> Result<Option<Answer>, Failure> {
        let mut numbers = clusters.old.numbers()[if replaces { 0 } else { self.position.0 }..end].to_vec();
        numbers.retain(|number| (number % 2) as usize == group);
        self.sessions[group].1 += 1;
        if !clusters.groups[group].copy(
            clusters.now_ms,
            self.sessions[group],
            (replaces, &numbers),
            Some((1, end)),
        ) {
            return Err("another import has taken over");
        }
        if group == 0 {
            return self.go_on(Stage::Write(act, 1, (end, replaces)));
        }
        self.position = (end, false);
        if act == Act::Follow {
            return self.go_on(Stage::Write(act, 0, (clusters.old.numbers().len(), false)));
        }
        Ok(Some(Answer::Done))
    }
}
