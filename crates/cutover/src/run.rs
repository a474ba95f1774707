//! One execution of a command.

use std::collections::VecDeque;

use crate::phase::{Migration, Phase};
use crate::plan::{Act, Command, after_joining, copying, giving_back, opening, switching};

/// The result of an act.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It is done.
    Done,
    /// The move of this old server, and whether its last run lives.
    Found(Option<Migration>, bool),
    /// The same after a step. The step has changed nothing if another run has come between.
    Changed(Option<Migration>),
    /// Whether the old server still has everything since the copy.
    HasChanges(bool),
}

/// How a command ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The cluster has taken the place of the old server, because of this run or before it.
    TakenOver {
        /// This run has done it.
        is_new: bool,
    },
    /// The old server stays, and the copy is deleted.
    Aborted,
    /// The old server has taken the place of the cluster.
    GivenBack,
    /// There is no move of this server.
    Unknown,
    /// Not done: applications have written into the cluster.
    HasWrites,
    /// Not done: the old server is about to take the place of the cluster.
    Returns,
    /// Not done: the cluster has not taken the place of this server.
    NotReplaced,
    /// Not done: there was never a complete copy.
    Incomplete,
    /// Another run goes on in the place of this one.
    Overtaken,
    /// Not done, for this reason. The old server accepts writes.
    Failed(String),
    /// Not done, for this reason. Perhaps no side accepts writes until the command is repeated.
    Closed(String),
}

/// See the module.
#[derive(Debug)]
pub struct Run {
    command: Command,
    number: u64,
    /// The move as the cluster had it in its last answer.
    now: Option<Migration>,
    plan: VecDeque<Act>,
    act: Act,
    /// The old server perhaps refuses writes because of this run.
    has_closed: bool,
    /// It has waited for an import that runs.
    has_waited: bool,
    /// The cluster may take over at any moment, because the last step is on its way.
    has_sent_last: bool,
    /// Why this run puts everything back.
    failure: Option<String>,
    ending: Option<Ending>,
}

impl Run {
    /// `number` is a random one.
    pub fn new(command: Command, number: u64) -> Self {
        Self {
            command,
            number,
            now: None,
            plan: [Act::Look].into(),
            act: Act::Look,
            has_closed: false,
            has_waited: false,
            has_sent_last: false,
            failure: None,
            ending: None,
        }
    }

    /// The number that the cluster knows.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The move as the cluster had it in its last answer.
    pub fn state(&self) -> Option<&Migration> {
        self.now.as_ref()
    }

    /// What to do next.
    ///
    /// # Errors
    /// If the command has ended.
    pub fn next_act(&mut self) -> Result<Act, Ending> {
        if let Some(ending) = self.ending.clone() {
            return Err(ending);
        }
        // A step without an answer has run all the same.
        while let Some(Act::Change(next)) = self.plan.front()
            && *next == self.phase()
        {
            self.plan.pop_front();
        }
        let Some(act) = self.plan.pop_front() else {
            let ending = self.success();
            self.ending = Some(ending.clone());
            return Err(ending);
        };
        self.act = act;
        self.has_closed |= act == Act::Close;
        self.has_sent_last |= act == Act::Change(Some(Phase::TakenOver));
        Ok(act)
    }

    fn success(&mut self) -> Ending {
        if let Some(why) = self.failure.take() {
            return Ending::Failed(why);
        }
        match self.command {
            Command::Import | Command::Switch { .. } => Ending::TakenOver { is_new: true },
            Command::Abort { .. } => Ending::Aborted,
            Command::GiveBack => Ending::GivenBack,
        }
    }

    fn needs_source(&self) -> bool {
        !matches!(
            self.command,
            Command::Switch { source_is_lost: true } | Command::Abort { source_is_lost: true, .. }
        )
    }

    /// The last act is done.
    pub fn answered(&mut self, answer: Answer) {
        match (self.act, answer) {
            (Act::Wait, _) => self.has_waited = true,
            (Act::Open, _) => self.has_closed = false,
            (_, Answer::Found(found, lives)) => {
                self.now = found;
                self.choose(lives);
            }
            (Act::Begin | Act::Join { .. }, Answer::Changed(found)) => {
                self.now = found;
                if self.is_mine() {
                    self.joined();
                } else {
                    self.plan = [Act::Look].into();
                }
            }
            (Act::Rejoin { .. }, Answer::Changed(found)) => self.rejoined(found),
            (Act::Change(next), Answer::Changed(found)) => {
                self.now = found;
                let is_last = matches!(next, None | Some(Phase::TakenOver | Phase::GivenBack));
                if self.phase() != next || !is_last && !self.is_mine() {
                    self.ending = Some(Ending::Overtaken);
                }
            }
            (Act::Receive, Answer::HasChanges(has_changes)) => {
                let phase = self.phase().unwrap_or(Phase::Copying);
                if phase == Phase::Copying || !has_changes {
                    self.put_first(copying(phase));
                }
            }
            _ => {}
        }
    }

    fn phase(&self) -> Option<Phase> {
        self.now.as_ref().map(|now| now.phase)
    }

    fn is_mine(&self) -> bool {
        self.now.as_ref().is_some_and(|now| now.run == self.number)
    }

    fn put_first(&mut self, acts: Vec<Act>) {
        for act in acts.into_iter().rev() {
            self.plan.push_front(act);
        }
    }

    /// Why this command is not possible in this phase.
    fn refusal(&self, now: &Migration) -> Option<Ending> {
        match (self.command, now.phase) {
            (Command::Import | Command::Switch { .. }, Phase::TakenOver) => {
                Some(Ending::TakenOver { is_new: false })
            }
            (Command::Abort { discards_writes: false, .. }, Phase::TakenOver) => Some(Ending::HasWrites),
            (Command::GiveBack, Phase::Copying | Phase::Following | Phase::Switching) => {
                Some(Ending::NotReplaced)
            }
            (Command::Import | Command::Switch { .. } | Command::Abort { .. }, Phase::Returning) => {
                Some(Ending::Returns)
            }
            (Command::GiveBack, Phase::TakenOver) if now.databases == 0 => Some(Ending::NotReplaced),
            (Command::Import | Command::Switch { .. }, Phase::GivenBack) if now.databases == 0 => {
                Some(Ending::Failed(
                    "the earlier import of this server has not ended: end it with --abort".to_owned(),
                ))
            }
            (Command::Switch { source_is_lost: true }, _) if !now.was_complete => Some(Ending::Incomplete),
            _ => None,
        }
    }

    /// Decides what comes before the first step. `lives`: the last run has not ended.
    fn choose(&mut self, lives: bool) {
        let Some(now) = &self.now else {
            match self.command {
                Command::Import | Command::Switch { source_is_lost: false } => {
                    self.plan = [Act::Connect, Act::Begin].into();
                }
                Command::GiveBack => self.ending = Some(Ending::NotReplaced),
                Command::Switch { .. } | Command::Abort { .. } => self.ending = Some(Ending::Unknown),
            }
            return;
        };
        let waits = match self.command {
            // A supervisor that repeats the import must not disturb a switch.
            Command::Import => lives,
            // The import that runs has perhaps changes that the old server has forgotten.
            Command::Switch { source_is_lost: false } => {
                lives && (!self.has_waited || now.by.starts_with("switch"))
            }
            Command::Switch { .. } | Command::Abort { .. } | Command::GiveBack => false,
        };
        let join = Act::Join { after: now.run };
        self.ending = self.refusal(now);
        self.plan = match () {
            () if waits => [Act::Wait, Act::Look].into(),
            () if self.needs_source() => [Act::Connect, join].into(),
            () => [join].into(),
        };
    }

    /// The cluster accepts the steps of this run, and of no other.
    fn joined(&mut self) {
        let Some(now) = &self.now else { return };
        // Another run was perhaps faster.
        self.ending = self.refusal(now);
        let (phase, change) = (now.phase, |phase| Act::Change(Some(phase)));
        let mut plan = if self.needs_source() { after_joining() } else { Vec::new() };
        match self.command {
            Command::Import | Command::Switch { source_is_lost: false } => {
                plan.extend(opening(phase));
                match phase {
                    Phase::Switching => plan.push(change(Phase::Following)),
                    Phase::GivenBack => plan.push(change(Phase::Copying)),
                    Phase::Copying | Phase::Following | Phase::TakenOver | Phase::Returning => {}
                }
                plan.push(Act::Receive);
                plan.extend(if self.command == Command::Import { vec![Act::Follow] } else { switching() });
            }
            Command::Switch { .. } => plan.extend([Phase::Switching, Phase::TakenOver].map(change)),
            Command::Abort { source_is_lost, .. } => {
                if phase == Phase::TakenOver {
                    plan.extend([Phase::Returning, Phase::GivenBack].map(change));
                }
                if !source_is_lost {
                    plan.extend(opening(phase));
                }
                if !source_is_lost && phase != Phase::TakenOver {
                    plan.push(Act::CheckKeys);
                }
                plan.push(Act::Change(None));
            }
            Command::GiveBack => plan.extend(giving_back(phase)),
        }
        self.plan = plan.into();
    }

    /// The step that was on its way has run, or never will.
    fn rejoined(&mut self, found: Option<Migration>) {
        let before = std::mem::replace(&mut self.now, found).map(|now| now.phase);
        let phase = self.phase();
        let is_change = |act: &Act| matches!(act, Act::Change(_));
        let place = self.plan.iter().position(is_change);
        if let Some(place) = place.filter(|place| self.plan[*place] == Act::Change(phase)) {
            self.plan.drain(..=place);
        } else if phase != before || !self.is_mine() {
            self.ending = Some(Ending::Overtaken);
        } else {
            self.has_sent_last = false;
        }
    }

    /// The last act has failed. `is_open`: perhaps it has run all the same, or still will.
    pub fn failed(&mut self, why: String, is_open: bool) {
        if let Some(first) = self.failure.take() {
            // It was not possible to put everything back.
            self.end_with(first);
        } else if self.phase() == Some(Phase::TakenOver) && matches!(self.command, Command::Switch { .. }) {
            self.ending = Some(Ending::TakenOver { is_new: true });
        } else if is_open && let Act::Change(next) = self.act {
            let after = self.number;
            self.number = self.number.wrapping_add(1);
            let mut acts = vec![Act::Rejoin { after }];
            if next == Some(Phase::TakenOver) && self.needs_source() {
                acts.push(Act::CheckClosed);
            }
            acts.push(self.act);
            self.put_first(acts);
        } else if self.may_open() {
            self.plan = [Act::Open, Act::Change(Some(Phase::Following))].into();
            self.failure = Some(why);
        } else if self.phase() == Some(Phase::Returning) && self.is_mine() {
            self.plan = [Act::Change(Some(Phase::TakenOver))].into();
            self.failure = Some(why);
        } else {
            self.end_with(why);
        }
    }

    fn end_with(&mut self, why: String) {
        let phase = self.phase();
        let is_closed =
            self.has_closed || matches!(phase, Some(Phase::Switching | Phase::Returning | Phase::GivenBack));
        self.ending = Some(if is_closed { Ending::Closed(why) } else { Ending::Failed(why) });
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn has_closed(&self) -> bool {
        self.has_closed
    }

    /// Whether the old server may accept writes again. If the last step is on its way, both sides could.
    fn may_open(&self) -> bool {
        sabotage!(may_open(self));
        self.has_closed && !self.has_sent_last
    }
}
