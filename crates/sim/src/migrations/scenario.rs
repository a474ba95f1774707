//! A *scenario* is one seed of a simulated migration: the order of events, the faults and the checks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_cutover::{Act, Answer, Command, Ending, Phase};

use super::applications::Applications;
use super::cluster::{BEGIN_MS, Cluster};
use super::runs::{Actor, Failure, Sent, Sides};
use super::source::{ConnectionId, Pair};
use super::{Summary, Violation};
use crate::world::prng::Prng;

/// How long faults and commands keep coming.
const LASTS_MS: u64 = 300_000;
/// After the faults end, the operator runs one command at a time. Within this time limit, one side must
/// accept writes again.
const ENDS_MS: u64 = 300_000;
/// For how long a step is sent again if the cluster does not answer.
const PATIENCE_MS: u64 = 60_000;
const KEEPALIVE_MS: u64 = 4_000;
/// The most events that the report of a violation shows.
const TRACED: usize = 100;

#[derive(Clone, Debug)]
enum Event {
    Applications,
    Replication,
    Operator,
    Keepalive(usize),
    Next(usize),
    /// An `Act` (a single action of a run) reaches the cluster or the source. The flag says whether the
    /// sender still waits for the answer.
    Arrives(Sent, bool),
    Answered(usize, Result<Answer, Failure>),
}

pub(super) struct Scenario {
    prng: Prng,
    now_ms: u64,
    /// The coming events, by their time and their serial number.
    events: BTreeMap<(u64, u64), Event>,
    numbers: u64,
    cluster: Cluster,
    old: Pair,
    applications: Applications,
    actors: Vec<Actor>,
    next_connection: ConnectionId,
    /// The source has a setting that refuses writes.
    can_refuse: bool,
    mirrors: bool,
    /// The cluster has no majority until this time.
    outage_until_ms: u64,
    has_lost_data: bool,
    /// When an import was last aborted.
    aborted_ms: u64,
    trace: VecDeque<String>,
    summary: Summary,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let can_refuse = prng.chance(0.7);
        let mut scenario = Self {
            prng,
            now_ms: BEGIN_MS,
            events: BTreeMap::new(),
            numbers: 0,
            cluster: Cluster::new(BEGIN_MS),
            old: Pair::new(),
            applications: Applications::default(),
            actors: Vec::new(),
            next_connection: 0,
            can_refuse,
            mirrors: false,
            outage_until_ms: 0,
            has_lost_data: false,
            aborted_ms: 0,
            trace: VecDeque::new(),
            summary: Summary::default(),
        };
        for event in [Event::Applications, Event::Replication, Event::Operator] {
            scenario.after(1, event);
        }
        scenario
    }

    fn after(&mut self, delay_ms: u64, event: Event) {
        self.numbers += 1;
        self.events.insert((self.now_ms + delay_ms, self.numbers), event);
    }

    fn note(&mut self, text: &str) {
        if self.trace.len() == TRACED {
            self.trace.pop_front();
        }
        self.trace.push_back(format!("{:>7} {text}", self.now_ms - BEGIN_MS));
    }

    fn violation(&mut self, what: String) -> Violation {
        Violation { what, trace: std::mem::take(&mut self.trace).into() }
    }

    fn is_ending(&self) -> bool {
        self.now_ms > BEGIN_MS + LASTS_MS
    }

    pub(super) fn run(mut self) -> Result<Summary, Violation> {
        while let Some(((at_ms, number), event)) = self.events.pop_first() {
            self.now_ms = at_ms;
            self.happen(event);
            let is_open = self.old.servers.iter().any(|server| server.accepts(at_ms));
            if is_open && self.cluster.has_taken_over() {
                return Err(self.violation("both sides accept writes".to_owned()));
            }
            if number.is_multiple_of(256)
                && let Some(lost) = self.lost()
            {
                return Err(self.violation(format!("{lost} was confirmed, and no side has it")));
            }
            if self.is_ending() && self.is_settled() {
                return self.judge();
            }
            if at_ms > BEGIN_MS + LASTS_MS + ENDS_MS {
                let phase = self.cluster.state().map(|now| now.phase);
                return Err(self.violation(format!("no command leads to one open side: {phase:?}")));
            }
        }
        unreachable!("there is always another event")
    }

    /// A confirmed number that neither side has.
    fn lost(&self) -> Option<u64> {
        let old = &self.old.servers[self.old.master].log;
        let all: BTreeSet<u64> = self.cluster.numbers().into_iter().chain(old.iter().copied()).collect();
        self.applications.confirmed.difference(&all).next().copied()
    }

    fn happen(&mut self, event: Event) {
        let now_ms = self.now_ms;
        match event {
            Event::Applications => {
                let is_served = now_ms >= self.outage_until_ms;
                // Applications do not write to a source that has lost its data.
                if !self.is_ending() && !self.has_lost_data {
                    self.applications.write(&mut self.cluster, &mut self.old, (now_ms, is_served));
                }
                let pause = self.prng.between(20, 400);
                self.after(pause, Event::Applications);
            }
            Event::Replication => self.replicate(),
            Event::Operator => self.operate(),
            Event::Keepalive(actor) => self.show_life(actor),
            Event::Next(actor) => self.next(actor),
            Event::Arrives(sent, is_awaited) => self.arrive(sent, is_awaited),
            Event::Answered(actor, result) => self.answer(actor, result),
        }
    }

    fn replicate(&mut self) {
        if self.applications.resume(&mut self.old, self.now_ms) {
            self.note("writes that have waited run in the source");
        }
        if self.prng.chance(0.5) {
            self.old.replicate();
        }
        let master = self.old.master();
        if self.mirrors && !master.is_paused(self.now_ms) && self.prng.chance(0.3) {
            master.log = self.cluster.numbers();
        }
        let importing = self.actors.iter().filter(|actor| !actor.is_dead).map(Actor::position).max();
        self.applications.confirm(&self.old, importing.unwrap_or(0));
        self.after(100, Event::Replication);
    }

    // --- people, supervisors, and faults ---

    fn operate(&mut self) {
        if self.now_ms >= self.outage_until_ms {
            self.cluster.advance(self.now_ms);
        }
        let pause = self.prng.between(500, 8_000);
        self.after(pause, Event::Operator);
        if self.is_ending() {
            self.end_faults();
            return;
        }
        self.fail();
        let phase = self.cluster.state().map(|now| now.phase);
        let command = match self.prng.below(20) {
            0..=8 => Command::Import,
            9..=14 => Command::Switch { source_is_lost: false },
            15 => Command::Abort { source_is_lost: false, discards_writes: false },
            16..=19 if phase == Some(Phase::TakenOver) => Command::GiveBack,
            _ => return,
        };
        self.start(command);
    }

    fn start(&mut self, command: Command) {
        let (number, actor) = (self.prng.draw() >> 1, self.actors.len());
        if matches!(command, Command::Abort { .. }) {
            self.aborted_ms = self.now_ms;
        }
        let session = self.cluster.open_session(self.now_ms);
        self.actors.push(Actor::new(command, number, session, self.now_ms));
        self.note(&format!("run {actor} begins: {command:?}"));
        self.after(1, Event::Next(actor));
        self.after(KEEPALIVE_MS, Event::Keepalive(actor));
    }

    fn fail(&mut self) {
        let is_closed = self.old.servers.iter().any(super::source::Server::is_closed);
        match self.prng.below(60) {
            0 | 1 => {
                self.outage_until_ms = self.now_ms + self.prng.between(1_000, 90_000);
                self.note(&format!(
                    "the cluster has no majority for {} ms",
                    self.outage_until_ms - self.now_ms
                ));
            }
            // If the source has no setting that refuses writes, a restart makes the source writable again.
            // The command tells the operator to stop the source.
            2 | 3 if self.can_refuse || !is_closed => {
                self.old.master().restart();
                self.applications.disconnect();
                self.note("the source restarts");
            }
            4 | 5 if !self.mirrors && (self.can_refuse || !is_closed) => {
                self.old.fail_over();
                self.applications.disconnect();
                self.note("the replica takes the place of the source");
            }
            6 if !self.mirrors && !self.has_lost_data && self.has_copy() => {
                // The numbers that the cluster has already copied must survive.
                self.has_lost_data = true;
                let copied: BTreeSet<u64> = self.cluster.numbers().into_iter().collect();
                self.applications.confirmed.retain(|number| copied.contains(number));
                self.applications.disconnect();
                self.old.lose();
                self.note("the source comes back without its data");
            }
            _ => {}
        }
    }

    /// The cluster has a complete copy, the source is still authoritative, and no one has decided to delete
    /// the copy.
    fn has_copy(&self) -> bool {
        if self.now_ms < self.aborted_ms + 3 * PATIENCE_MS {
            return false;
        }
        let is_copy = |phase| matches!(phase, Phase::Following | Phase::Copying);
        self.cluster.state().is_some_and(|now| now.was_complete && is_copy(now.phase))
            && self.cluster.numbers().len() > 4
    }

    /// Ends the faults. The operator then repeats the cutover until the cluster has taken over.
    fn end_faults(&mut self) {
        self.outage_until_ms = 0;
        for actor in &mut self.actors {
            actor.asleep_until_ms = 0;
            // End the imports. Otherwise, each import waits until the previous import has ended.
            actor.is_dead |= actor.command == Command::Import;
        }
        if self.actors.iter().any(|actor| !actor.is_dead) {
            return;
        }
        let source_is_lost = self.has_lost_data;
        if source_is_lost {
            // The operator has inspected the source and switched it off.
            self.old.servers.iter_mut().for_each(|server| server.is_up = false);
        }
        self.start(Command::Switch { source_is_lost });
    }

    fn is_settled(&self) -> bool {
        let is_idle = self.actors.iter().all(|actor| actor.is_dead);
        is_idle && self.cluster.has_taken_over()
    }

    /// Checks that each confirmed number is stored exactly once.
    fn judge(mut self) -> Result<Summary, Violation> {
        let mut numbers = self.cluster.numbers();
        numbers.sort_unstable();
        if let Some(twice) = numbers.windows(2).find(|pair| pair[0] == pair[1]) {
            let what = format!("{} is there twice", twice[0]);
            return Err(self.violation(what));
        }
        let lost = self.applications.confirmed.iter().find(|number| numbers.binary_search(number).is_err());
        if let Some(lost) = lost.copied() {
            return Err(self.violation(format!("{lost} was confirmed, and is lost")));
        }
        self.summary.confirmed = self.applications.confirmed.len();
        Ok(self.summary)
    }

    // --- runs ---

    fn show_life(&mut self, actor: usize) {
        let it = &self.actors[actor];
        if it.is_dead {
            return;
        }
        let is_awake = self.now_ms >= it.asleep_until_ms && self.now_ms >= self.outage_until_ms;
        if let Some(step) = it.keepalive().filter(|_| is_awake) {
            self.cluster.step(self.now_ms, step);
        }
        self.after(KEEPALIVE_MS, Event::Keepalive(actor));
    }

    fn next(&mut self, actor: usize) {
        let (now_ms, is_ending) = (self.now_ms, self.is_ending());
        let it = &mut self.actors[actor];
        let act = match it.run.next_act() {
            Ok(act) => act,
            Err(ending) => return self.end(actor, &ending),
        };
        it.begins(now_ms);
        // Two of three runs ask to replace the data that the cluster already has.
        let (step, replaces) = (it.command, !actor.is_multiple_of(3));
        let sent = Sent { actor, act, step: it.step(act, replaces) };
        if !matches!(act, Act::Look | Act::Wait) {
            self.note(&format!("run {actor} ({step:?}): {act:?}"));
        }
        if !is_ending && self.prng.chance(0.015) {
            self.actors[actor].is_dead = true;
            self.note(&format!("run {actor} dies"));
        }
        let delay = self.prng.between(1, 50);
        if sent.step.is_none() {
            return self.after(delay, Event::Arrives(sent, true));
        }
        // A reply can be lost. The step then arrives late, and perhaps twice.
        let is_late = !is_ending && self.prng.chance(0.03);
        let late = if is_late { self.prng.below(2 * PATIENCE_MS) } else { 0 };
        let delay = delay.max(self.outage_until_ms.saturating_sub(now_ms) + 1) + late;
        if !is_late && delay < PATIENCE_MS {
            return self.after(delay, Event::Arrives(sent, true));
        }
        if self.prng.chance(0.3) {
            self.after(delay / 2, Event::Arrives(sent.clone(), false));
        }
        self.after(delay, Event::Arrives(sent, false));
        self.after(PATIENCE_MS, Event::Answered(actor, Err(("the cluster does not answer", true))));
    }

    fn arrive(&mut self, sent: Sent, is_awaited: bool) {
        if self.now_ms < self.outage_until_ms && sent.step.is_some() {
            let rest = self.outage_until_ms - self.now_ms;
            return self.after(rest, Event::Arrives(sent, is_awaited));
        }
        let (actor, act) = (sent.actor, sent.act);
        let Self { cluster, old, now_ms, can_refuse, next_connection, mirrors, .. } = self;
        let (now_ms, can_refuse) = (*now_ms, *can_refuse);
        let mut sides = Sides { cluster, old, now_ms, can_refuse, next_connection, mirrors };
        let result = self.actors[actor].perform(&sent, &mut sides);
        if act == Act::ReadEnd {
            self.actors[actor].read_end(&mut sides);
        }
        // If a superseded run reads the end, the current run may be past its last check of the source. A
        // restart at that time is one of the two cases in which the guide says that both sides accept writes.
        let own = self.actors[actor].run.number();
        let is_switching =
            self.cluster.state().is_some_and(|now| now.phase == Phase::Switching && now.run == own);
        if act == Act::ReadEnd && is_switching && !self.can_refuse && self.prng.chance(0.03) {
            // The source only pauses its writes, and a restart ends that pause.
            self.old.master().restart();
            self.applications.disconnect();
            self.note("the source restarts during the cutover");
        }
        if act == Act::Open && self.can_refuse && self.prng.chance(0.05) {
            self.old.fail_over();
            self.applications.disconnect();
            self.note("the replica takes over at once");
        }
        let it = &self.actors[actor];
        if !is_awaited || it.is_dead {
            return;
        }
        let Some(result) = result else {
            // The run is still at work.
            let pause = self.prng.between(50, 1_000);
            if self.prng.chance(0.01) || self.is_ending() {
                self.actors[actor].is_dead = true;
                return self.note(&format!("run {actor} is ended"));
            }
            return self.after(pause, Event::Arrives(sent, true));
        };
        let mut delay = if act == Act::Wait { 1_000 } else { self.prng.between(1, 50) };
        if !self.is_ending() && self.prng.chance(0.02) {
            delay = self.prng.between(1_000, 60_000);
            self.actors[actor].asleep_until_ms = self.now_ms + delay;
            self.note(&format!("run {actor} sleeps for {delay} ms"));
        }
        self.after(delay, Event::Answered(actor, result));
    }

    fn answer(&mut self, actor: usize, result: Result<Answer, Failure>) {
        let it = &mut self.actors[actor];
        if it.is_dead {
            return;
        }
        match result {
            Ok(answer) => it.run.answered(answer),
            Err((why, is_open)) => {
                it.run.failed(why.to_owned(), is_open);
                self.note(&format!("run {actor}: {why}"));
            }
        }
        self.after(1, Event::Next(actor));
    }

    fn end(&mut self, actor: usize, ending: &Ending) {
        self.note(&format!("run {actor} ends: {ending:?}"));
        self.actors[actor].is_dead = true;
        self.summary.taken_over += usize::from(*ending == Ending::TakenOver { is_new: true });
        self.summary.given_back += usize::from(*ending == Ending::GivenBack);
    }
}
