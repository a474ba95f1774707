//! Chooses the server to use. A command may take any time, because it may block, so a missing reply is no
//! reason to leave a server. A server counts as failed if it fails a *health check* on a separate connection,
//! and it is left only for a server that does better.
//!
//! A *round* first checks the server in use. If that fails, it checks all servers at once.
//!
//! Slow servers have not failed. If no server answers in time, *patient checks* wait much longer, and a late
//! answer makes the [`Patience`] grow. Meanwhile, the replies to clients can prove that the group serves.

use quorate_resp::phrases::NEEDS_ALL_GROUPS;

use super::patience::{CHECK_MS_MAX, Patience};
use crate::relay::Relay;

/// Time between two rounds of a proxy.
const ROUND_EVERY_MS: u64 = 500;
/// Time between two rounds for a healthy group that no client uses.
const UNUSED_ROUND_EVERY_MS: u64 = 2_000;
/// The least time that a client library gives its server. A move costs a blocked command its place among the
/// waiting clients, and a transaction its `WATCH`.
const ON_DEMAND_PATIENCE_MS: u64 = 1_000;
/// How often a slow server is asked for its verdict within the time for which it may be silent.
const VERDICTS_PER_SILENCE: u64 = 4;

/// How well a server serves, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The server hangs, cannot be reached, or has no majority.
    Unwell,
    /// The server is a proxy that works, but cannot reach all of its groups.
    LacksGroups,
    /// The server serves.
    Well,
}

/// The server to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Choice {
    /// The index of the server's address.
    pub server: usize,
    /// No other server is in a better condition.
    pub condition: Condition,
}

impl Choice {
    /// Whether the server serves.
    #[must_use]
    pub fn is_well(self) -> bool {
        self.condition == Condition::Well
    }
}

/// What a health check asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// A read, which needs a majority. The caller may send it on a connection that it has kept.
    ReadAgain,
    /// A read on a new connection.
    Read,
    /// Like `Read`, for a server that would replace the server in use, and so may be [`Finding::Farther`].
    ReadAndRole,
    /// Whether the server knows a leader. A server that is only behind with its log answers that at once.
    Verdict,
}

/// A health check that the caller runs for as long as it is among [`Chooser::checks`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Check {
    /// Names the check in [`Chooser::checked`].
    pub id: u64,
    /// The server to ask.
    pub server: usize,
    /// What to ask.
    pub question: Question,
    began_ms: u64,
    deadline_ms: u64,
    is_patient: bool,
}

impl Check {
    /// Whether this is one of the checks of all servers, which follow the failure of the server in use.
    #[must_use]
    pub fn asks_all(&self) -> bool {
        matches!(self.question, Question::Read | Question::ReadAndRole) && !self.is_patient
    }
}

/// The result of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The server serves.
    Passed,
    /// The server serves, but another server of the group would save a network hop.
    Farther,
    /// The server is a proxy that cannot reach all of its groups, and answers with this error.
    LacksGroups(String),
    /// The server cannot serve, for this reason.
    Failed(String),
}

impl Finding {
    /// What it means if the read of a health check gets this error. A server that only refuses the user is
    /// healthy.
    #[must_use]
    pub fn of_error(error: &[u8]) -> Self {
        let text = String::from_utf8_lossy(error).into_owned();
        if error.starts_with(NEEDS_ALL_GROUPS.as_bytes()) {
            Self::LacksGroups(text)
        } else if Relay::is_temporary(error) {
            Self::Failed(text)
        } else {
            Self::Passed
        }
    }
}

/// The result of a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The server to use from now on.
    pub choice: Choice,
    /// Why other servers were not chosen.
    pub failures: Vec<(usize, String)>,
    /// When the server that was in use had failed its check, or else the end of the round.
    pub failed_at_ms: u64,
}

/// A server that replaces the usual server at this time, unless the usual server does as well before.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    choice: Choice,
    took_ms: u64,
    at_ms: u64,
}

#[derive(Debug)]
struct Round {
    /// The server that is kept if no other server is better.
    usual: usize,
    /// The best condition that the usual server has shown in this round.
    condition: Condition,
    /// When the checks of all servers have begun. `None` during the check of one server.
    all_since_ms: Option<u64>,
    /// When to ask the server in use for its verdict.
    verdict_at_ms: Option<u64>,
    candidate: Option<Candidate>,
    failures: Vec<(usize, String)>,
    /// The servers whose first failure was a missing answer.
    late: Vec<usize>,
}

/// The state machine that chooses one of the servers of a group.
///
/// The caller begins a round, runs the [checks](Self::checks), reports their results, and calls
/// [`Self::advance`] after each result and at [`Self::wake_at_ms`], until that returns a decision.
#[derive(Debug)]
pub struct Chooser {
    /// The servers among which to choose. Never empty.
    servers: Vec<usize>,
    /// Rounds run all the time, as in a proxy, and not only while a server is silent.
    is_watching: bool,
    choice: Choice,
    down_since_ms: Option<u64>,
    patience: Patience,
    checks: Vec<Check>,
    last_id: u64,
    round: Option<Round>,
    decided: Option<Decision>,
    /// When the last round has begun, and when it has ended.
    last_round_ms: (u64, u64),
    /// A server to which the next round changes.
    wish: Option<usize>,
    /// How long the quickest patient check has taken, if one has passed since the last round began.
    patient_ms: Option<u64>,
    /// No client has received a reply that needed a majority since the latest check of all servers began.
    wants_proof: bool,
}

impl Chooser {
    /// For a proxy, which uses a server only after a check. The seed spreads many callers over the servers.
    ///
    /// # Panics
    /// If `count` is 0.
    #[must_use]
    pub fn watching(count: usize, seed: u64) -> Self {
        let server = usize::try_from(seed % count as u64).expect("it is below the count");
        Self {
            servers: (0..count).collect(),
            is_watching: true,
            choice: Choice { server, condition: Condition::Unwell },
            down_since_ms: None,
            patience: Patience::default(),
            checks: Vec::new(),
            last_id: 0,
            round: None,
            decided: None,
            last_round_ms: (0, 0),
            wish: None,
            patient_ms: None,
            wants_proof: false,
        }
    }

    /// For a client library or a tool, which trusts a server until it fails or is silent.
    ///
    /// # Panics
    /// If `count` is 0.
    #[must_use]
    pub fn on_demand(count: usize, seed: u64) -> Self {
        let mut chooser = Self { is_watching: false, ..Self::watching(count, seed) };
        chooser.choice.condition = Condition::Well;
        chooser
    }

    /// The server to use.
    #[must_use]
    pub fn choice(&self) -> Choice {
        self.choice
    }

    /// The time since which no round has found a server that is well.
    #[must_use]
    pub fn down_since_ms(&self) -> Option<u64> {
        self.down_since_ms
    }

    /// The present time limits.
    #[must_use]
    pub fn patience(&self) -> Patience {
        self.patience
    }

    /// Replaces the servers among which later rounds choose. An empty list changes nothing.
    pub fn set_servers(&mut self, servers: Vec<usize>) {
        if !servers.is_empty() {
            self.servers = servers;
        }
    }

    /// Changes to this server without a check, because it was named as the leader, or has just answered.
    pub fn trust(&mut self, server: usize) {
        (self.choice, self.down_since_ms) = (Choice { server, condition: Condition::Well }, None);
        (self.round, self.patience, self.patient_ms) = (None, Patience::default(), None);
        self.checks.clear();
    }

    /// Changes to the next server without a check, if this server is still the one in use.
    pub fn avoid(&mut self, server: usize) {
        if self.choice.server == server {
            let next = self.servers.iter().position(|other| *other == server).map_or(0, |at| at + 1);
            self.trust(self.servers[next % self.servers.len()]);
        }
    }

    /// Makes the next round change to this server, if it passes a check.
    pub fn wish(&mut self, server: usize) {
        self.wish = Some(server);
    }

    /// Whether the next reply that needed a majority must be reported with [`Self::has_served`].
    #[must_use]
    pub fn wants_proof(&self) -> bool {
        self.wants_proof
    }

    /// Reports that a client has received a reply that needed a majority.
    pub fn has_served(&mut self) {
        self.wants_proof = false;
    }

    /// When a proxy begins its next round, unless a client has trouble before.
    #[must_use]
    pub fn next_round_at_ms(&self, is_used: bool) -> u64 {
        let (began_ms, ended_ms) = self.last_round_ms;
        match self.choice.is_well() {
            // Clients are waiting, and a server may have recovered during a long round.
            false => began_ms + ROUND_EVERY_MS,
            true if is_used => ended_ms + ROUND_EVERY_MS,
            true => ended_ms + UNUSED_ROUND_EVERY_MS,
        }
    }

    /// Whether a round is in progress.
    #[must_use]
    pub fn is_deciding(&self) -> bool {
        self.round.is_some() || self.decided.is_some()
    }

    /// The health checks in progress.
    #[must_use]
    pub fn checks(&self) -> &[Check] {
        &self.checks
    }

    /// Begins a round, in place of the round in progress.
    pub fn begin(&mut self, now_ms: u64) {
        if let Some(took_ms) = self.patient_ms {
            self.patience.took_after_outage(took_ms);
            self.end_patient_checks();
        }
        self.checks.retain(|check| check.is_patient);
        (self.last_round_ms.0, self.decided) = (now_ms, None);
        let wish = self.wish.take();
        let server = wish.unwrap_or(self.choice.server);
        let is_in_use = self.is_watching && self.choice == Choice { server, condition: Condition::Well };
        self.round = Some(Round {
            // If the wished server fails, the clients stay where they are.
            usual: self.choice.server,
            condition: Condition::Unwell,
            all_since_ms: None,
            verdict_at_ms: is_in_use.then(|| now_ms + self.for_one_ms() / VERDICTS_PER_SILENCE),
            candidate: None,
            failures: Vec::new(),
            late: Vec::new(),
        });
        // Waiting for a server that has already failed would delay the checks of the others.
        if wish.is_none() && self.down_since_ms.is_some() {
            self.check_all(now_ms);
        } else {
            self.start(server, Question::ReadAgain, now_ms, self.for_one_ms());
        }
    }

    /// Ends a round without any check, because the caller knows that no server may be used.
    pub fn refuse_all(&mut self, now_ms: u64) -> Choice {
        self.last_round_ms.0 = now_ms;
        self.decide(Choice { condition: Condition::Unwell, ..self.choice }, now_ms);
        self.decided = None;
        self.choice
    }

    /// Reports the result of a check. The result of a check that is no longer wanted changes nothing.
    pub fn checked(&mut self, id: u64, finding: Finding, now_ms: u64) {
        let Some(at) = self.checks.iter().position(|check| check.id == id) else { return };
        let check = self.checks.remove(at);
        let took_ms = now_ms.saturating_sub(check.began_ms);
        match finding {
            Finding::Passed | Finding::Farther if check.is_patient => {
                self.patient_ms.get_or_insert(took_ms);
            }
            Finding::Passed | Finding::Farther if check.question == Question::Verdict => self.extend(now_ms),
            Finding::LacksGroups(_) | Finding::Failed(_)
                if check.is_patient || check.question == Question::Verdict => {}
            Finding::Passed | Finding::Farther if check.question == Question::ReadAgain => {
                self.patience.one_took(took_ms);
                self.end_patient_checks();
                self.decide(Choice { server: check.server, condition: Condition::Well }, now_ms);
            }
            Finding::Passed => self.offer(&check, Condition::Well, 1, now_ms),
            Finding::Farther => self.offer(&check, Condition::Well, 2, now_ms),
            Finding::LacksGroups(reason) => {
                self.offer(&check, Condition::LacksGroups, 1, now_ms);
                self.fail(&check, reason, false, now_ms);
            }
            Finding::Failed(reason) => self.fail(&check, reason, false, now_ms),
        }
    }

    /// When [`Self::advance`] must be called, unless a check ends before.
    #[must_use]
    pub fn wake_at_ms(&self) -> Option<u64> {
        let round = self.round.as_ref()?;
        let own = round.verdict_at_ms.into_iter().chain(round.candidate.map(|candidate| candidate.at_ms));
        self.checks.iter().map(|check| check.deadline_ms).chain(own).min()
    }

    /// Ends the checks that are late. Returns the decision when the round is over.
    pub fn advance(&mut self, now_ms: u64) -> Option<Decision> {
        while let Some(at) = self.checks.iter().position(|check| check.deadline_ms <= now_ms) {
            let check = self.checks.remove(at);
            if !check.is_patient && check.question != Question::Verdict {
                let reason = format!("it does not serve within {} ms", check.deadline_ms - check.began_ms);
                self.fail(&check, reason, true, now_ms);
            }
        }
        let Some(round) = &mut self.round else { return self.decided.take() };
        if round.verdict_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            self.start(self.choice.server, Question::Verdict, now_ms, self.for_one_ms());
        } else if let Some(candidate) = round.candidate.take_if(|candidate| candidate.at_ms <= now_ms) {
            self.accept(candidate, now_ms);
        } else if round.candidate.is_none() && self.checks.iter().all(|check| check.is_patient) {
            self.find_none(now_ms);
        }
        self.decided.take()
    }

    fn for_one_ms(&self) -> u64 {
        self.patience.for_one_ms().max(if self.is_watching { 0 } else { ON_DEMAND_PATIENCE_MS })
    }

    fn start(&mut self, server: usize, question: Question, now_ms: u64, patience_ms: u64) -> &mut Check {
        self.last_id += 1;
        let (id, deadline_ms) = (self.last_id, now_ms + patience_ms);
        self.checks.push(Check { id, server, question, began_ms: now_ms, deadline_ms, is_patient: false });
        self.checks.last_mut().expect("it was just added")
    }

    /// Gives the server in use more time, because it says that its group serves. It may only be behind after
    /// a burst of slow writes, and leaving it would disconnect subscribers.
    fn extend(&mut self, now_ms: u64) {
        let (silence_ms, lag_ms) = (self.for_one_ms(), self.patience.for_lag_ms());
        let read = self.checks.iter_mut().find(|check| check.question == Question::ReadAgain);
        if let Some((read, round)) = read.zip(self.round.as_mut()) {
            read.deadline_ms = (now_ms + silence_ms).min(read.began_ms + lag_ms);
            round.verdict_at_ms = Some(now_ms + silence_ms / VERDICTS_PER_SILENCE);
        }
    }

    fn check_all(&mut self, now_ms: u64) {
        let Some(round) = &mut self.round else { return };
        (round.all_since_ms, round.verdict_at_ms, self.wants_proof) = (Some(now_ms), None, true);
        let usual = round.usual;
        self.checks.retain(|check| check.is_patient);
        for server in self.servers.clone() {
            let question = if server == usual { Question::Read } else { Question::ReadAndRole };
            self.start(server, question, now_ms, self.patience.for_all_ms());
        }
    }

    fn fail(&mut self, check: &Check, reason: String, is_late: bool, now_ms: u64) {
        let Some(round) = &mut self.round else { return };
        if round.failures.iter().all(|(server, _)| *server != check.server) {
            round.failures.push((check.server, reason));
            round.late.extend(is_late.then_some(check.server));
        }
        if check.question == Question::ReadAgain {
            self.check_all(now_ms);
        }
    }

    /// Considers a server that has shown this condition. Another server than the usual one must be ahead by
    /// this number of [leads](Patience::lead_ms).
    fn offer(&mut self, check: &Check, condition: Condition, leads: u64, now_ms: u64) {
        let Some(round) = &mut self.round else { return };
        let choice = Choice { server: check.server, condition };
        let took_ms = now_ms.saturating_sub(check.began_ms);
        if check.server == round.usual {
            round.condition = round.condition.max(condition);
            round.candidate.take_if(|candidate| candidate.choice.condition <= condition);
            if choice.is_well() {
                self.accept(Candidate { choice, took_ms, at_ms: now_ms }, now_ms);
            }
            return;
        }
        let at_ms = now_ms + leads * self.patience.lead_ms();
        let is_better = |other: Candidate| (condition, other.at_ms) > (other.choice.condition, at_ms);
        if condition > round.condition && round.candidate.is_none_or(is_better) {
            round.candidate = Some(Candidate { choice, took_ms, at_ms });
        }
    }

    fn accept(&mut self, Candidate { choice, took_ms, .. }: Candidate, now_ms: u64) {
        if let Some(Round { usual, failures, .. }) = &mut self.round
            && choice.server != *usual
            && failures.iter().all(|(server, _)| server != usual)
        {
            failures.insert(0, (*usual, "it has not answered first".to_owned()));
        }
        match self.down_since_ms {
            Some(_) => self.patience.took_after_outage(took_ms),
            None => self.patience.fastest_took(took_ms),
        }
        self.end_patient_checks();
        self.decide(choice, now_ms);
    }

    /// Ends a round in which no server has done better than the usual one.
    fn find_none(&mut self, now_ms: u64) {
        let Some(round) = &self.round else { return };
        // A server that refuses a check has failed, even if it still serves its present connections.
        let is_only_slow = !self.wants_proof && round.late.contains(&round.usual);
        let condition = if is_only_slow { Condition::Well } else { round.condition };
        let (server, is_any_late) = (round.usual, !round.late.is_empty());
        // Long checks would be late to notice the end of an outage.
        self.patience.shrink();
        if is_any_late && self.checks.is_empty() {
            for server in self.servers.clone() {
                self.start(server, Question::Read, now_ms, CHECK_MS_MAX).is_patient = true;
            }
        }
        self.decide(Choice { server, condition }, now_ms);
    }

    fn end_patient_checks(&mut self) {
        self.checks.retain(|check| !check.is_patient);
        (self.patient_ms, self.wants_proof) = (None, false);
    }

    fn decide(&mut self, choice: Choice, now_ms: u64) {
        let round = self.round.take();
        self.checks.retain(|check| check.is_patient);
        (self.choice, self.last_round_ms.1) = (choice, now_ms);
        self.down_since_ms = (!choice.is_well()).then(|| self.down_since_ms.unwrap_or(now_ms));
        let failed_at_ms = round.as_ref().and_then(|round| round.all_since_ms).unwrap_or(now_ms);
        let failures = round.map(|round| round.failures).unwrap_or_default();
        self.decided = Some(Decision { choice, failures, failed_at_ms });
    }
}

#[cfg(test)]
mod tests;
