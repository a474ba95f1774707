//! Runs of `quorate import` and `quorate export`: what each step does to the source and to the cluster.
//!
//! A *run* is one execution of `quorate import` or `quorate export`. An *act* is one thing that a run does,
//! to either side. An act for the cluster is sent as a `MigrationStep`.

use quorate_cutover::{Act, Answer, Command, Phase, Run};
use quorate_raft::sabotage::is_on;
use quorate_replica::command::{Reply, SessionKey};
use quorate_replica::machine::migrations::{MigrationStep, RunName};

use super::cluster::Cluster;
use super::source::{ConnectionId, Pair};
use super::steps::{self, Sender};

/// All runs copy the same server.
const SOURCE: &str = "old:6379";
/// The longest wait for the last change to reach the source when migrating back.
const LAST_CHANGE_MS: u64 = 10_000;

/// Why an act has failed, and whether it may still take effect later.
pub(super) type Failure = (&'static str, bool);

#[derive(Debug)]
pub(super) struct Actor {
    pub(super) command: Command,
    pub(super) run: Run,
    session: SessionKey,
    /// The number of the run's last write.
    seq: u64,
    connection: Option<(usize, ConnectionId)>,
    process: u64,
    /// What the run has received from the source: the replication id (history), and the position in that
    /// history.
    stream: (u64, usize),
    snapshot: Vec<u64>,
    end: usize,
    began_ms: u64,
    pub(super) is_dead: bool,
    pub(super) asleep_until_ms: u64,
}

/// An act on its way to the cluster or the source.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) actor: usize,
    pub(super) act: Act,
    /// The request for the cluster, if the act has one.
    pub(super) step: Option<MigrationStep>,
}

/// The cluster and the source at the current time.
pub(super) struct Sides<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) old: &'a mut Pair,
    pub(super) now_ms: u64,
    /// The source has a setting that refuses writes.
    pub(super) can_refuse: bool,
    pub(super) next_connection: &'a mut ConnectionId,
    /// The source replicates from the cluster, to migrate back.
    pub(super) mirrors: &'a mut bool,
}

impl Actor {
    pub(super) fn new(command: Command, number: u64, session: SessionKey, now_ms: u64) -> Self {
        Self {
            command,
            run: Run::new(command, number),
            session,
            seq: 0,
            connection: None,
            process: 0,
            stream: (0, 0),
            snapshot: Vec::new(),
            end: 0,
            began_ms: now_ms,
            is_dead: false,
            asleep_until_ms: 0,
        }
    }

    /// The position up to which the run has the writes of the source.
    pub(super) fn position(&self) -> usize {
        self.stream.1
    }

    fn name(&self) -> RunName {
        let by = match self.command {
            Command::Import => "import",
            Command::Switch { .. } => "switch",
            Command::Abort { .. } => "abort",
            Command::GiveBack => "return",
        };
        RunName { number: self.run.number(), by: by.into(), source: SOURCE.into() }
    }

    /// What the cluster gets for this act. The step can arrive after the run has ended.
    pub(super) fn step(&self, act: Act, replaces: bool) -> Option<MigrationStep> {
        Sender { replaces, ..Sender::new(self.session, self.name()) }.step(&self.run, act)
    }

    /// A step that only tells the cluster that this run is still alive.
    pub(super) fn keepalive(&self) -> Option<MigrationStep> {
        let after = self.run.state().filter(|now| now.run == self.run.number())?.run;
        self.step(Act::Join { after }, false)
    }

    /// Executes what was sent. Returns `None` if the act is still in progress.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern the other side")]
    pub(super) fn perform(&mut self, sent: &Sent, sides: &mut Sides<'_>) -> Option<Result<Answer, Failure>> {
        if let Some(step) = &sent.step {
            return Some(take_step(sent.act, step, sides));
        }
        let result = match sent.act {
            Act::Connect => self.connect(sides),
            Act::Receive => self.receive(sides).map(Answer::HasChanges),
            Act::Copy => self.copy(sides).map(|()| Answer::Done),
            Act::Compare | Act::CatchUp => self.transfer(sides).map(|()| Answer::Done),
            Act::Follow => match self.transfer(sides) {
                Ok(()) => return None,
                Err(why) => Err(why),
            },
            Act::AwaitLastChange | Act::AwaitReplicas => {
                let has_all = match sent.act {
                    Act::AwaitReplicas => sides.old.servers[0].log == sides.old.servers[1].log,
                    _ => sides.old.master().log == sides.cluster.numbers(),
                };
                if *sides.mirrors && has_all {
                    Ok(Answer::Done)
                } else if sides.now_ms < self.began_ms + LAST_CHANGE_MS {
                    return None;
                } else {
                    Err(("the source does not follow", false))
                }
            }
            Act::Wait | Act::DeleteRest => Ok(Answer::Done),
            act => self.change_old(act, sides).map(|()| Answer::Done),
        };
        Some(result)
    }

    /// Sets the time from which the timeout of [`Act::AwaitLastChange`] counts.
    pub(super) fn begins(&mut self, now_ms: u64) {
        self.began_ms = now_ms;
    }

    fn connect(&mut self, sides: &mut Sides<'_>) -> Result<Answer, Failure> {
        let place = sides.old.master;
        let server = sides.old.master();
        if !server.is_up {
            return Err(("the source does not answer", false));
        }
        *sides.next_connection += 1;
        server.connections.push(*sides.next_connection);
        (self.connection, self.process) = (Some((place, *sides.next_connection)), server.process);
        Ok(Answer::Done)
    }

    /// Changes the source. A run can do so only over its own connection.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern the other side")]
    fn change_old(&self, act: Act, sides: &mut Sides<'_>) -> Result<(), Failure> {
        let Some((place, connection)) = self.connection else {
            return Err(("there is no connection", false));
        };
        let (now_ms, master) = (sides.now_ms, sides.old.master);
        let server = &mut sides.old.servers[place];
        if !server.connections.contains(&connection) {
            return Err(("the connection has ended", false));
        }
        match act {
            Act::EndEarlierRuns => server.connections.retain(|it| *it >= connection),
            Act::CheckKeys if server.log.len() < sides.cluster.numbers().len() / 2 => {
                return Err(("the source has lost its data", false));
            }
            Act::CheckOpen if !server.accepts(now_ms) => return Err(("the source is closed", false)),
            Act::Close => server.close(now_ms, sides.can_refuse),
            Act::CheckClosed => {
                let is_same = place == master && server.process == self.process && !server.is_replica;
                if !is_same || !server.is_closed() {
                    return Err(("the source has restarted", false));
                }
            }
            Act::EndPause if sides.can_refuse || *sides.mirrors || self.command == Command::GiveBack => {
                server.unpause();
            }
            Act::Open => {
                server.open();
                server.unpause();
                sides.old.servers[1 - place].open();
            }
            Act::CloseReplicas if sides.can_refuse => sides.old.servers[1 - place].close_replica(),
            Act::Obey => {
                server.is_replica = true;
                *sides.mirrors = true;
            }
            Act::CheckReplica if !*sides.mirrors => return Err(("the source is no replica", false)),
            Act::Promote => {
                server.is_replica = false;
                *sides.mirrors = false;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn read_end(&mut self, sides: &mut Sides<'_>) {
        self.end = sides.old.master().log.len();
    }

    /// Starts replication from the source. Returns true if the source has all changes since the position that
    /// is stored in the cluster. Otherwise takes a snapshot of the source.
    fn receive(&mut self, sides: &mut Sides<'_>) -> Result<bool, Failure> {
        let master = sides.old.master();
        if !master.is_up || master.is_replica {
            return Err(("the source does not answer", false));
        }
        let is_complete = self.run.state().is_some_and(|now| now.phase != Phase::Copying);
        if let Some((history, position)) = sides.cluster.record().filter(|_| is_complete) {
            let is_shared = |(name, shared): (u64, usize)| history == name && position <= shared;
            if history == master.history || master.before.is_some_and(is_shared) {
                self.stream = (master.history, position);
                return Ok(true);
            }
        }
        self.stream = (master.history, master.log.len());
        self.snapshot.clone_from(&master.log);
        Ok(false)
    }

    fn write(
        &mut self,
        sides: &mut Sides<'_>,
        data: (bool, &[u64]),
        record: Option<(u64, usize)>,
    ) -> Result<(), Failure> {
        self.seq += 1;
        let has_run = sides.cluster.copy(sides.now_ms, (self.session, self.seq), data, record);
        if has_run { Ok(()) } else { Err(("another import has taken over", false)) }
    }

    fn copy(&mut self, sides: &mut Sides<'_>) -> Result<(), Failure> {
        let snapshot = std::mem::take(&mut self.snapshot);
        self.write(sides, (true, &snapshot), Some(self.stream))
    }

    /// Copies the source's new writes to the cluster, in the same transaction as the new position.
    fn transfer(&mut self, sides: &mut Sides<'_>) -> Result<(), Failure> {
        let master = sides.old.master();
        if !master.is_up || master.history != self.stream.0 || master.log.len() < self.stream.1 {
            return Err(("the stream has ended", false));
        }
        let end = if self.end > 0 { self.end } else { master.log.len() };
        let numbers = master.log[self.stream.1.min(end)..end].to_vec();
        if numbers.is_empty() {
            return Ok(());
        }
        let record = (self.stream.0, end);
        if is_on("position-apart") {
            self.write(sides, (false, &numbers), None)?;
            if numbers[0].is_multiple_of(50) {
                self.is_dead = true;
                return Ok(());
            }
        }
        let numbers = if is_on("position-apart") { Vec::new() } else { numbers };
        self.write(sides, (false, &numbers), Some(record))?;
        self.stream = record;
        Ok(())
    }
}

fn take_step(act: Act, step: &MigrationStep, sides: &mut Sides<'_>) -> Result<Answer, Failure> {
    let Reply::Data(_) = sides.cluster.step(sides.now_ms, step.clone()) else {
        return Err(("the cluster refuses the step", false));
    };
    Ok(steps::answer(act, sides.cluster.state(), sides.cluster.now_ms()))
}
