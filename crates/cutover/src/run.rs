//! A *run* is one execution of a migration command. It is a state machine without I/O, which asks its caller
//! for one action (`Act`) after another.

use std::collections::VecDeque;

use crate::phase::{Migration, Phase};
use crate::plan::{Act, Command, after_joining, copying, giving_back, opening, switching};

/// The result of an act.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The act has succeeded, and has nothing to report.
    Done,
    /// The migration of this source, and whether its last run is still alive.
    Found(Option<Migration>, bool),
    /// The migration after a step. The step has changed nothing if another run has superseded this one.
    Changed(Option<Migration>),
    /// Whether the source still has all changes since the copy.
    HasChanges(bool),
}

/// How a command ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The cluster has taken over from the source, in this run or earlier.
    TakenOver {
        /// This run has performed the cutover.
        is_new: bool,
    },
    /// The source stays in use, and the copy is deleted.
    Aborted,
    /// The source has taken over from the cluster.
    GivenBack,
    /// There is no migration of this source.
    Unknown,
    /// Refused: applications have written to the cluster.
    HasWrites,
    /// Refused: the source is about to take over from the cluster.
    Returns,
    /// Refused: the cluster has not taken over from this source.
    NotReplaced,
    /// Refused: the copy was never complete.
    Incomplete,
    /// Another run has superseded this run.
    Overtaken,
    /// The command has failed for this reason. The side that was in use still accepts writes.
    Failed(String),
    /// The command has failed for this reason. Possibly neither side accepts writes until the command is
    /// repeated.
    Closed(String),
}

/// One execution of a command. The caller performs each act that [`Self::next_act`] returns, and reports the
/// outcome with [`Self::answered`] or [`Self::failed`].
#[derive(Debug)]
pub struct Run {
    command: Command,
    number: u64,
    /// The migration as the cluster last reported it.
    now: Option<Migration>,
    plan: VecDeque<Act>,
    act: Act,
    /// The source may be refusing writes because of this run.
    has_closed: bool,
    /// This run has waited for an import that is still running.
    has_waited: bool,
    /// The step to `TakenOver` was sent, so the cluster may take over at any time.
    has_sent_last: bool,
    /// The failure that has made this run roll back.
    failure: Option<String>,
    ending: Option<Ending>,
}

impl Run {
    /// Begins a run. `number` must be random.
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

    /// The number by which the cluster knows this run.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The migration as the cluster last reported it.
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
        // Skip a change to the phase that the migration already has, for example after a lost reply.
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

    /// Reports that the last act has succeeded.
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

    /// Plans the steps up to joining the migration. `lives` means that the last run has not ended.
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
            // Wait for the other run. It may be a cutover, which an automatically restarted import must not
            // disturb.
            Command::Import => lives,
            // Wait until a running import has nearly caught up: it may have buffered changes that the source
            // has already dropped.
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

    /// Plans the rest of the command, once the cluster accepts steps only from this run.
    fn joined(&mut self) {
        let Some(now) = &self.now else { return };
        // Another run may have changed the phase in the meantime.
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

    /// Continues after `Rejoin`. The step that got no reply has either taken effect, or never will.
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

    /// Reports that the last act has failed. `is_open` means that its outcome is unknown: the act may have
    /// taken effect, or may still do so.
    pub fn failed(&mut self, why: String, is_open: bool) {
        if let Some(first) = self.failure.take() {
            // The rollback has failed too.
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

    /// Whether this run may reopen the source. The run must not do so after it has sent the step to
    /// `TakenOver`, because then both sides could accept writes.
    fn may_open(&self) -> bool {
        sabotage!(may_open(self));
        self.has_closed && !self.has_sent_last
    }
}
