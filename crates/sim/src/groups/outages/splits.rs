//! The operator who splits one group after the other, and the invariants of a split.
//!
//! The operator sends the steps of a split to any server, loses answers, pauses, cancels attempts, and sends
//! steps of earlier attempts again. It also carries the parent's log to the child.

mod repairs;
mod states;

use std::collections::BTreeMap;
use std::fmt;

use quorate_keyspace::{Command, Placement, Reply as Data};
use quorate_layout::map::Map;
use quorate_layout::splits::{Fate, Split};
use quorate_raft::{Index, Position, Term};
use quorate_replica::Machine;
use quorate_replica::command::{Operation, ParentEntries, Reply, ReplyError};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::splits::SplitStep;
use quorate_replica::transfer::backup::BackupCall;
use quorate_storage::{ClusterId, entry_bytes};

use super::Settings;
use super::faults::Record;
use super::group::{GROUP_SIZE, Group};
use super::network::{Happening, Network, Process};
use crate::groups::text;
use crate::world::host::EPOCH_MS;
use crate::world::schedule::{MS, Micros, SECOND};
use repairs::SplitRepairs;
use states::SplitStates;

/// The time after which the operator no longer waits for an answer.
const PATIENCE: Micros = SECOND;
/// The applications continue for this time after the last split, while its foreign keys are removed.
const AFTERMATH: Micros = 4 * SECOND;
/// Without faults, the time of each log entry differs from the true time by at most this many milliseconds.
const TIME_ERROR_MS_MAX: u64 = 1_000;

/// What the simulation must do for the operator.
pub(super) enum Order {
    /// Found the next group from this state of its parent.
    Found(Box<Machine>),
    /// Stop the servers of the newest group, and delete their directories.
    Discard,
    /// Let the applications send commands, because `Commit` is about to be sent. Has the parent and the
    /// child.
    Rush([u8; 2]),
    /// The last split has ended.
    Settle,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The only group must choose how it divides database 0.
    Choose,
    Prepare,
    /// The operator waits for a server of the parent that has applied the `Prepare` of this attempt.
    Copy(Index),
    Follow(Feed),
    Release(Index),
    /// All splits have ended at this time.
    Done(Micros),
}

/// What the operator knows while a child follows.
#[derive(Clone, Copy, Debug)]
struct Feed {
    attempt: Index,
    parent: ClusterId,
    /// The last entry of the parent that the child has proposed, and the last one that it has applied.
    proposed: Position,
    followed: Index,
    /// The child's server that has last answered as the leader.
    leader: usize,
    /// The parent has confirmed `Commit`.
    is_committed: bool,
    /// The child's server whose supervisor hangs, so that it gets no entries of the parent.
    unfed: Option<usize>,
}

/// The request whose answer the operator awaits.
#[derive(Clone, Copy, Debug)]
enum Question {
    Step(SplitStep),
    Log,
    Follow,
    /// A read in the child, before any `Commit` has named it.
    Read,
}

pub(super) struct Splitter {
    settings: Settings,
    /// The group that the current split creates.
    child: u8,
    stage: Stage,
    pub(super) states: SplitStates,
    pub(super) repairs: SplitRepairs,
    /// The tag of the latest request, which awaits its answer if `asked` is set.
    tag: u64,
    asked: Option<Question>,
    /// When the operator continues, even without an answer.
    next_at: Micros,
    /// The `Commit` that the operator sends next.
    commit: Option<SplitStep>,
    /// All steps so far, each with its group.
    sent: Vec<(u8, SplitStep)>,
    /// The digest of the keys and sessions of each group that prepares a split, by cluster and applied index.
    digests: BTreeMap<(ClusterId, Index), u64>,
    /// The replicated time and the number of groups that each server had when it was last watched.
    watched: BTreeMap<Process, (u64, u8)>,
}

impl fmt::Display for Splitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the operator is at {:?} for group {}", self.stage, self.child)
    }
}

impl Splitter {
    pub(super) fn new(settings: Settings, network: &mut Network) -> Self {
        Self {
            settings,
            child: settings.groups - settings.splits + 1,
            stage: if settings.groups - settings.splits == 1 { Stage::Choose } else { Stage::Prepare },
            states: SplitStates::default(),
            repairs: SplitRepairs::default(),
            tag: 0,
            asked: None,
            next_at: network.prng.between(9, if settings.is_calm { 14 } else { 30 }) * SECOND,
            commit: None,
            sent: Vec::new(),
            digests: BTreeMap::new(),
            watched: BTreeMap::new(),
        }
    }

    pub(super) fn is_busy(&self, now: Micros) -> bool {
        !matches!(self.stage, Stage::Done(at) if now > at + AFTERMATH)
    }

    fn parent(&self) -> u8 {
        self.settings.sharding().parent_of(self.child).expect("the group comes from a split")
    }

    /// Handles the answer to the latest request, and sends the next request when it is due.
    pub(super) fn work(
        &mut self,
        groups: &mut [Group],
        network: &mut Network,
    ) -> Result<Option<Order>, String> {
        let answers = groups.iter_mut().flat_map(|group| group.answers.drain(..));
        let answer = answers.filter(|(tag, _)| *tag == self.tag).last();
        if let Some((_, reply)) = answer
            && let Some(question) = self.asked.take()
        {
            self.next_at = 0;
            if let Some(order) = self.answered(question, reply, groups, network)? {
                return Ok(Some(order));
            }
        }
        // A server whose disk is damaged never answers again.
        if let (Some(Question::Follow), Stage::Follow(feed)) = (self.asked, &mut self.stage)
            && network.now() >= self.next_at
        {
            feed.leader = (feed.leader + 1) % GROUP_SIZE;
        }
        Ok(if network.now() >= self.next_at { self.take_step(groups, network) } else { None })
    }

    fn send(&mut self, server: Process, question: Question, operation: Operation, network: &mut Network) {
        (self.tag, self.asked, self.next_at) = (self.tag + 1, Some(question), network.now() + PATIENCE);
        let request = Happening::Request(server, self.tag, operation);
        network.schedule.after(network.latency_max / 2, request);
    }

    fn send_step(&mut self, (group, step): (u8, SplitStep), network: &mut Network) {
        network.note(format_args!("the operator sends {step:?} to group {group}"));
        let server = Process::Server(group, network.prng.index(GROUP_SIZE));
        self.send(server, Question::Step(step), Operation::Write(LoggedWrite::Split(step)), network);
        self.sent.push((group, step));
    }

    fn take_step(&mut self, groups: &[Group], network: &mut Network) -> Option<Order> {
        let (parent, child) = (self.parent(), self.child);
        // A late `Prepare` or `Cancel` only disturbs. The other steps must never count in a later attempt.
        let late = network.prng.pick(&self.sent).copied();
        if let Some(late @ (_, SplitStep::Commit { .. } | SplitStep::Release { .. })) = late
            && network.prng.chance(0.05)
        {
            self.send_step(late, network);
            self.asked = None;
        }
        // Another operator withdraws the choice too late.
        if child == 2 && matches!(self.stage, Stage::Follow(_)) && network.prng.chance(0.05) {
            self.send_step((parent, SplitStep::Choose(Placement::ALONE.sharding())), network);
            self.asked = None;
        }
        match self.stage {
            Stage::Choose => {
                self.send_step((parent, SplitStep::Choose(self.settings.sharding().at_founding())), network);
            }
            Stage::Prepare => {
                let after = self.settings.sharding().at_founding().grown_to(child).expect("few groups");
                self.send_step(
                    (parent, SplitStep::Prepare { after, founders: [1, 2, 3, 0, 0, 0, 0] }),
                    network,
                );
            }
            Stage::Follow(_) if let Some(commit) = self.commit.take() => {
                self.send_step((parent, commit), network);
            }
            Stage::Copy(attempt) => return self.found_child(attempt, groups, network),
            Stage::Follow(Feed { proposed, .. }) => {
                let count = 1 << network.prng.between(6, 14);
                let call = Operation::Backup(BackupCall::Log { after: proposed, count, stored_ms: None });
                self.send(
                    Process::Server(parent, network.prng.index(GROUP_SIZE)),
                    Question::Log,
                    call,
                    network,
                );
            }
            Stage::Release(attempt) => self.send_step((parent, SplitStep::Release { attempt }), network),
            Stage::Done(_) => {}
        }
        None
    }

    fn found_child(&mut self, attempt: Index, groups: &[Group], network: &mut Network) -> Option<Order> {
        let source = groups[usize::from(self.parent() - 1)].machine(network.prng.index(GROUP_SIZE));
        let machine = source.filter(|it| it.split_attempt().is_some_and(|it| it.index == attempt))?;
        let (parent, proposed) = (machine.cluster(), machine.applied_position());
        let followed = proposed.index;
        self.stage = Stage::Follow(Feed {
            attempt,
            parent,
            proposed,
            followed,
            leader: 0,
            is_committed: false,
            unfed: None,
        });
        self.next_at = network.now() + network.prng.below(4 * SECOND);
        Some(Order::Found(Box::new(machine.clone())))
    }

    fn answered(
        &mut self,
        question: Question,
        reply: Reply,
        groups: &[Group],
        network: &mut Network,
    ) -> Result<Option<Order>, String> {
        match (question, &mut self.stage, reply) {
            (Question::Follow, Stage::Follow(_), Reply::Error(ReplyError::SplitRefused(why))) => {
                // The answer to `Cancel` was lost.
                network.note(format_args!("the child says: {why}"));
                return Ok(Some(self.discard_child(groups, network)));
            }
            (Question::Step(SplitStep::Cancel { .. }), Stage::Follow(_), Reply::OK) => {
                return Ok(Some(self.discard_child(groups, network)));
            }
            (Question::Step(SplitStep::Choose(_)), Stage::Choose, Reply::OK) => self.stage = Stage::Prepare,
            (Question::Step(SplitStep::Prepare { .. }), Stage::Prepare, Reply::Error(_))
                if self.child == 2 =>
            {
                (self.stage, self.next_at) = (Stage::Choose, network.now() + 20 * MS);
            }
            (question, stage, Reply::Error(_)) => {
                if let (Question::Follow, Stage::Follow(feed)) = (question, stage) {
                    feed.leader = (feed.leader + 1) % GROUP_SIZE;
                }
                self.next_at = network.now() + 20 * MS;
            }
            (
                Question::Step(SplitStep::Prepare { .. }),
                Stage::Prepare,
                Reply::Data(Data::Integer(attempt)),
            ) => {
                self.stage = Stage::Copy(Index(attempt.cast_unsigned()));
            }
            (Question::Step(SplitStep::Commit { .. }), Stage::Follow(feed), Reply::OK) => {
                feed.is_committed = true;
                let hangs = self.settings.has_hung_supervisor && self.child == self.settings.groups;
                feed.unfed = hangs.then_some(feed.leader);
                // The keys of the child are unavailable until it has its last entries.
                if !self.settings.is_calm && network.prng.chance(0.3) {
                    self.next_at = network.now() + network.prng.below(5 * SECOND);
                }
            }
            (Question::Step(SplitStep::Release { .. }), Stage::Release(_), Reply::OK) => {
                if self.child == self.settings.groups {
                    self.stage = Stage::Done(network.now());
                    return Ok(Some(Order::Settle));
                }
                (self.child, self.stage) = (self.child + 1, Stage::Prepare);
                self.next_at = network.now() + network.prng.below(5 * SECOND);
            }
            (Question::Log, Stage::Follow(feed), Reply::Data(Data::Array(piece))) => {
                feed.leader = (feed.leader + usize::from(feed.unfed == Some(feed.leader))) % GROUP_SIZE;
                let (server, entries) =
                    (Process::Server(self.child, feed.leader), entries_in(feed.parent, &piece)?);
                self.send(server, Question::Follow, Operation::Follow(Box::new(entries)), network);
            }
            (Question::Follow, Stage::Follow(feed), Reply::NIL) => self.stage = Stage::Release(feed.attempt),
            (Question::Follow, Stage::Follow(feed), Reply::Data(Data::Array(numbers))) => {
                let [Data::Integer(index), Data::Integer(term), Data::Integer(followed), ..] = numbers[..]
                else {
                    return Err(format!("the child reports {numbers:?}"));
                };
                feed.proposed = Position::new(Term(term.cast_unsigned()), Index(index.cast_unsigned()));
                feed.followed = Index(followed.cast_unsigned());
                let feed = *feed;
                return Ok(self.decide(feed, groups, network));
            }
            (question, stage, reply) => return Err(format!("at {stage:?}, {question:?} gets {reply:?}")),
        }
        Ok(None)
    }

    /// Whether a server of the parent reports that this attempt is cancelled, as a supervisor would see it.
    /// The child may never learn that, because the parent no longer keeps its log.
    fn is_cancelled(&self, attempt: Index, groups: &[Group]) -> bool {
        let split = Split { attempt: attempt.0, child: self.child, ..Split::default() };
        let machines = groups[usize::from(self.parent() - 1)].machines();
        machines
            .map(Machine::split_state)
            .any(|it| it.split.is_none() && split.fate(None, Some(&it), &Map::default()) == Fate::Cancelled)
    }

    /// Chooses what follows a piece of the log.
    fn decide(&mut self, feed: Feed, groups: &[Group], network: &mut Network) -> Option<Order> {
        let Feed { attempt, followed, leader, is_committed, .. } = feed;
        let machine = groups.last()?.machine(leader)?;
        let (cluster, split) = (machine.cluster(), Split { child: self.child, ..Split::default() });
        if is_committed && split.may_release(&machine.split_state()) {
            self.stage = Stage::Release(attempt);
            return None;
        }
        let may_be_committed = self
            .sent
            .iter()
            .any(|(_, step)| matches!(step, SplitStep::Commit { cluster: named, .. } if *named == cluster));
        match network.prng.below(24) {
            0 if self.is_cancelled(attempt, groups) => return Some(self.discard_child(groups, network)),
            0 => self.send_step((self.parent(), SplitStep::Cancel { attempt }), network),
            1 if !self.settings.is_calm || !may_be_committed => {
                self.next_at = network.now() + network.prng.below(8 * SECOND);
            }
            2..6 if !is_committed => {
                self.commit = Some(SplitStep::Commit { attempt, cluster, followed });
                self.next_at = network.now() + network.prng.below(5 * network.latency_max);
                network.schedule.at(self.next_at, Happening::Split);
                return Some(Order::Rush([self.parent(), self.child]));
            }
            6 if !may_be_committed => {
                let read = Operation::Read(Command::of(&[b"dbsize"]).expect("a valid command"));
                self.send(Process::Server(self.child, leader), Question::Read, read, network);
            }
            _ if is_committed => {}
            _ => self.next_at = network.now() + 50 * MS,
        }
        None
    }

    fn discard_child(&mut self, groups: &[Group], network: &mut Network) -> Order {
        if let (Stage::Follow(feed), Some(machine)) =
            (self.stage, groups.last().and_then(|child| child.machines().next()))
        {
            // A `Commit` of this attempt may still be on its way.
            let (attempt, cluster, followed) = (feed.attempt, machine.cluster(), feed.followed);
            self.sent.push((self.parent(), SplitStep::Commit { attempt, cluster, followed }));
        }
        (self.stage, self.next_at) = (Stage::Prepare, network.now() + PATIENCE);
        Order::Discard
    }

    /// Checks the state of a server after each of its steps.
    pub(super) fn watch(
        &mut self,
        server: Process,
        machine: &Machine,
        record: &mut Record,
        now: Micros,
    ) -> Result<(), String> {
        self.states.watch(machine);
        let (digest, sharding) = (|| machine.inherited_digest(), machine.keyspace().placement().sharding());
        if machine.is_splitting() && sharding.at_founding() != self.settings.sharding().at_founding() {
            return Err(format!("{server:?} splits with another choice for database 0"));
        }
        if let Some(following) = machine.following() {
            let of_parent = self.digests.get(&(following.parent, following.position.index));
            return match of_parent.is_some_and(|of_parent| *of_parent != digest()) {
                true => Err(format!("the child differs from its parent at {}", following.position)),
                false => Ok(()),
            };
        }
        if machine.split_attempt().is_some() {
            self.digests.insert((machine.cluster(), machine.applied()), digest());
        }
        let (time_ms, groups) = (machine.now_ms(), machine.keyspace().placement().groups());
        let Some((before_ms, groups_before)) = self.watched.insert(server, (time_ms, groups)) else {
            return Ok(());
        };
        if groups > groups_before {
            record.note_split(now);
        }
        let error_ms = time_ms.abs_diff(EPOCH_MS as u64 + now / MS);
        if self.settings.is_calm && time_ms != before_ms && error_ms > TIME_ERROR_MS_MAX {
            return Err(format!("the replicated time of {server:?} is wrong by {error_ms} ms"));
        }
        Ok(())
    }
}

/// The entries in a reply to `BACKUP LOG`. There are none if the server no longer has them.
fn entries_in(parent: ClusterId, piece: &[Data]) -> Result<ParentEntries, String> {
    let [_, _, _, _, Data::Value(clock_ms), _, Data::Value(entries)] = piece else {
        return Ok(ParentEntries { parent, clock_ms: 0, entries: Vec::new() });
    };
    let clock_ms = text(&clock_ms.to_bytes()).parse().map_err(|_| "a piece of the log has no time")?;
    Ok(ParentEntries { parent, clock_ms, entries: entry_bytes::parse(&entries.to_bytes())? })
}
