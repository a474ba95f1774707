//! One run of `quorate import` with a Redis Cluster as its source, request by request. The plan and the rules
//! for the slots are the real ones.

use std::collections::VecDeque;

use quorate_cutover::{Act, Answer, Command, Ending, Layout, Progress, Run, Slots, outdated_positions};
use quorate_keyspace::Call;
use quorate_replica::command::{Reply, SessionKey};
use quorate_replica::machine::migrations::{RECORD, RunName};

use super::nodes::{NODES, Node, Nodes, SLOTS, Write, real};
use crate::migrations::cluster::{Cluster, call_in};
use crate::migrations::steps::{self, Sender};
use crate::world::prng::Prng;

/// The most writes of one transaction.
const WRITES_MAX: u64 = 8;

pub(super) fn key_of(slot: u8) -> String {
    format!("slot:{slot}")
}

/// The stream of one master.
struct Shard {
    node: usize,
    slots: Slots,
    history: u64,
    position: usize,
    /// The position after the last write, once the master is closed.
    end: usize,
    /// The snapshot, until it is copied.
    snapshot: Option<Vec<Write>>,
}

pub(super) struct Importer {
    pub(super) command: Command,
    run: Run,
    lost: Vec<String>,
    /// The session, and the sequence number of its last write.
    session: (SessionKey, u64),
    connection: u64,
    layout: Layout,
    shards: Vec<Shard>,
    /// The act in progress, and the nodes that it has not reached yet.
    act: Option<Act>,
    nodes: VecDeque<usize>,
    /// The first failure of the act in progress. The act goes on with the other nodes.
    failure: Option<String>,
}

impl Importer {
    pub(super) fn new(command: Command, number: u64, session: SessionKey, lost: Vec<String>) -> Self {
        let (run, session) = (Run::new(command, number), (session, 0));
        let (layout, shards, act, nodes, failure) = Default::default();
        Self { command, run, lost, session, connection: 0, layout, shards, act, nodes, failure }
    }

    /// Sends one request. Returns a line for the trace, or how the command has ended.
    pub(super) fn step(
        &mut self,
        old: &mut Nodes,
        cluster: &mut Cluster,
        now_ms: u64,
        prng: &mut Prng,
    ) -> Result<Option<String>, Ending> {
        let act = match self.act {
            Some(act) => act,
            None => {
                let act = self.run.next_act()?;
                (self.act, self.nodes) = (Some(act), self.nodes_for(act, prng));
                act
            }
        };
        if let Some(node) = self.nodes.pop_front() {
            let result = self.at_node(act, node, &mut old.all[node]);
            self.failure = self.failure.take().or(result.err());
            return Ok(None);
        }
        let result = self.failure.take().map_or_else(|| self.perform(act, old, (cluster, now_ms), prng), Err);
        let Some(result) = result.transpose() else { return Ok(None) };
        self.act = None;
        let text = format!(
            "{act:?}{}",
            result.as_ref().err().map_or_else(String::new, |why| format!(" fails: {why}"))
        );
        match result {
            Ok(answer) => self.run.answered(answer),
            Err(why) => self.run.failed(why, false),
        }
        Ok(Some(text).filter(|_| ![Act::Look, Act::Wait].contains(&act)))
    }

    /// The nodes to which this act sends a command, in the order in which these commands arrive.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others send the nodes nothing that changes them")]
    fn nodes_for(&self, act: Act, prng: &mut Prng) -> VecDeque<usize> {
        let is_meant = |node: &usize| {
            let node = self.layout.nodes.get(*node).filter(|node| node.silence.is_none());
            node.is_some_and(|node| match act {
                Act::EndEarlierRuns | Act::Open | Act::CheckClosed => true,
                Act::Close | Act::CheckOpen | Act::ReadEnd => node.is_shard(),
                Act::CloseReplicas => !node.is_shard(),
                _ => false,
            })
        };
        let mut nodes: Vec<usize> = (0..NODES).filter(is_meant).collect();
        prng.shuffle(&mut nodes);
        nodes.into()
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are not sent to nodes")]
    fn at_node(&mut self, act: Act, place: usize, node: &mut Node) -> Result<(), String> {
        if !node.connections.contains(&self.connection) {
            return Err(format!("the connection to node {place} has ended"));
        }
        match act {
            Act::EndEarlierRuns => node.connections.retain(|other| *other == self.connection),
            Act::Close | Act::CloseReplicas | Act::Open => node.is_closed = act != Act::Open,
            Act::CheckOpen | Act::CheckClosed if node.is_closed != (act == Act::CheckClosed) => {
                return Err(format!("node {place} is not as expected"));
            }
            Act::ReadEnd => {
                self.shards
                    .iter_mut()
                    .filter(|shard| shard.node == place)
                    .for_each(|shard| shard.end = node.stream.len());
            }
            _ => {}
        }
        Ok(())
    }

    /// Performs the rest of an act, after its commands to the nodes. `None` if the act needs further
    /// requests.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are steps for the cluster, or do nothing")]
    fn perform(
        &mut self,
        act: Act,
        old: &mut Nodes,
        new: (&mut Cluster, u64),
        prng: &mut Prng,
    ) -> Result<Option<Answer>, String> {
        let flaw = |flaw| format!("{flaw:?}");
        match act {
            Act::Connect => {
                (self.connection, self.layout) =
                    (old.next_number(), old.layout(|node| old.all[node].answers()));
                self.layout.declare_lost(&self.lost);
                old.all
                    .iter_mut()
                    .filter(|node| node.answers())
                    .for_each(|node| node.connections.push(self.connection));
            }
            Act::Open | Act::CheckOpen => self.layout.check_reachable().map_err(flaw)?,
            Act::CheckClosed => {
                let now = old.layout(|node| old.all[node].connections.contains(&self.connection));
                self.layout.check_unchanged(&now).map_err(flaw)?;
            }
            Act::Receive => return self.receive(old, new).map(|has_all| Some(Answer::HasChanges(has_all))),
            Act::Copy => {
                if let Some(place) = self.shards.iter().position(|shard| shard.snapshot.is_some()) {
                    let writes = self.shards[place].snapshot.take().unwrap_or_default();
                    return self.apply(place, &writes, new).map(|()| None);
                }
            }
            Act::Follow | Act::Compare | Act::CatchUp => {
                let has_all = self.shards.iter().all(|shard| shard.position >= shard.end);
                if act == Act::Follow || !has_all || act == Act::Compare && prng.chance(0.9) {
                    return self.transfer(old, new, prng).map(|()| None);
                }
            }
            _ => return self.take_step(act, new).map(Some),
        }
        Ok(Some(Answer::Done))
    }

    fn take_step(&self, act: Act, (cluster, now_ms): (&mut Cluster, u64)) -> Result<Answer, String> {
        let by = if self.command == Command::Import { "import" } else { "switch" };
        let name = RunName { number: self.run.number(), by: by.into(), source: "old".into() };
        let Some(step) = Sender::new(self.session.0, name).step(&self.run, act) else {
            return Ok(Answer::Done);
        };
        let Reply::Data(_) = cluster.step(now_ms, step) else {
            return Err("the cluster refuses the step".to_owned());
        };
        Ok(steps::answer(act, cluster.state(), now_ms))
    }

    /// Asks each master for its stream. Returns whether all of them continue at their stored positions.
    fn receive(&mut self, old: &Nodes, new: (&mut Cluster, u64)) -> Result<bool, String> {
        let shards = self
            .layout
            .check_settled()
            .and_then(|()| self.layout.shards())
            .map_err(|flaw| format!("{flaw:?}"))?;
        let stored = new.0.records();
        let abandoned = self.layout.abandoned();
        if abandoned.iter().any(|master| !stored.contains_key(&master.slots.position_name())) {
            return Err("a lost master has no copy".to_owned());
        }
        let current: Vec<String> =
            shards.iter().chain(&abandoned).map(|shard| shard.slots.position_name()).collect();
        let outdated = outdated_positions(stored.keys().cloned().collect(), &current);
        for shard in shards {
            let place: usize = shard.id.parse().expect("an id is a number");
            let node = &old.all[place];
            if !node.answers() || !node.is_master {
                return Err(format!("node {place} sends no stream"));
            }
            let continues = |(history, position): &&(u64, usize)| {
                let progress = Progress { to: *position as u64, ahead: 0 };
                let is_shared =
                    |(before, shared)| before == *history && progress.survives_failover(shared as u64);
                node.history == *history || node.before.is_some_and(is_shared)
            };
            let known = stored.get(&shard.slots.position_name()).filter(continues);
            let restore = |slot| Write::Restore(slot, node.keys.get(&slot).cloned().unwrap_or_default());
            self.shards.push(Shard {
                node: place,
                slots: shard.slots.clone(),
                history: node.history,
                position: known.map_or(node.stream.len(), |(_, position)| *position),
                end: 0,
                snapshot: known
                    .is_none()
                    .then(|| (0..SLOTS).filter(|it| shard.slots.contains(real(*it))).map(restore).collect()),
            });
        }
        self.write(outdated.iter().map(|name| call_in(0, &["hdel", RECORD, name])).collect(), new)?;
        Ok(self.shards.iter().all(|shard| shard.snapshot.is_none()))
    }

    /// Applies some writes of a random master, because the streams have no common order.
    fn transfer(&mut self, old: &Nodes, new: (&mut Cluster, u64), prng: &mut Prng) -> Result<(), String> {
        let place = prng.index(self.shards.len().max(1));
        let shard = self.shards.get_mut(place).ok_or("no master answers")?;
        let node = &old.all[shard.node];
        if !node.answers() || !node.is_master || node.history != shard.history {
            return Err(format!("the stream of node {} has ended", shard.node));
        }
        let writes = node.stream.iter().skip(shard.position).take(prng.between(1, WRITES_MAX) as usize);
        let writes: Vec<Write> = writes.cloned().collect();
        shard.position += writes.len();
        self.apply(place, &writes, new)
    }

    /// Runs the writes of one master in the cluster, in one transaction with its position.
    fn apply(&mut self, place: usize, writes: &[Write], new: (&mut Cluster, u64)) -> Result<(), String> {
        let Shard { slots, history, position, .. } = &self.shards[place];
        let delete = |slot| call_in(0, &["del", &key_of(slot)]);
        let push = |slot, number: &u64| call_in(0, &["rpush", &key_of(slot), &number.to_string()]);
        let mut calls = Vec::new();
        for write in writes {
            match write {
                Write::Push(slot, _) | Write::Restore(slot, _) | Write::Delete(slot)
                    if !slots.may_change(real(*slot)) => {}
                Write::Push(slot, number) => calls.push(push(*slot, number)),
                Write::Restore(slot, numbers) => {
                    calls.push(delete(*slot));
                    calls.extend(numbers.iter().map(|number| push(*slot, number)));
                }
                Write::Delete(slot) => calls.push(delete(*slot)),
                Write::Flush => {
                    calls.extend((0..SLOTS).filter(|slot| slots.flushes(real(*slot))).map(delete));
                }
            }
        }
        calls.push(call_in(0, &["hset", RECORD, &slots.position_name(), &format!("{history} {position}")]));
        self.write(calls, new)
    }

    fn write(&mut self, calls: Vec<Call>, (cluster, now_ms): (&mut Cluster, u64)) -> Result<(), String> {
        if calls.is_empty() {
            return Ok(());
        }
        self.session.1 += 1;
        if cluster.transact(now_ms, self.session, calls) {
            Ok(())
        } else {
            Err("another import has taken over".to_owned())
        }
    }
}
