//! Simulates a plain client that pipelines commands on one connection, and records them in the history, which
//! is checked for linearizability and for the order within the connection. If the connection breaks, the
//! outcome of the open commands is unknown, and they are never sent again.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;

use super::PATIENCE;
use crate::checks::history::{Action, OperationId, Outcome};
use crate::clients::workload::Vocabulary;
use crate::invariants::Violation;
use crate::run::options::Options;
use crate::world::network::HostIndex;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros};
use crate::world::{ClientIndex, SimEvent, World};

/// The factor by which the pause between two pipelines is longer than the pause between two calls of a Clerk.
/// A pipeline carries many operations, so it is sent less often.
const THOUGHTS_A_PIPELINE: u64 = 4;

#[derive(Debug)]
pub struct PipelinedClient {
    client: ClientIndex,
    depth: usize,
    prng: Prng,
    connection: Option<u64>,
    host: HostIndex,
    outstanding: VecDeque<(u64, OperationId, Micros)>,
}

impl PipelinedClient {
    pub fn new(client: ClientIndex, options: &Options, prng: Prng) -> Self {
        let depth = options.workload.pipeline_depth as usize;
        Self { client, depth, prng, connection: None, host: 0, outstanding: VecDeque::new() }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        let think = world.workload.think() * THOUGHTS_A_PIPELINE;
        world.schedule.after(think.max(MS), SimEvent::ClientWakes { client: self.client });
        let oldest = self.outstanding.front().map(|(_, _, at)| *at);
        if let (Some(connection), Some(at)) = (self.connection, oldest)
            && world.now() > at + PATIENCE
        {
            world.hang_up(connection);
            self.forget();
        }
        if !world.has_work() {
            return;
        }
        let host = if self.connection.is_some() { self.host } else { self.prng.index(world.hosts.len()) };
        let connection = self.connect(world, host);
        let room = self.depth.saturating_sub(self.outstanding.len()) as u64;
        for _ in 0..self.prng.between(0, room) {
            if !world.has_work() {
                break;
            }
            let (key, action) = world.workload.next(self.client as u32, Vocabulary::Plain);
            self.ask(world, connection, key, action);
        }
    }

    /// Sends an operation at once. Connects to `host` if there is no connection yet.
    pub(crate) fn submit(&mut self, world: &mut World, host: HostIndex, key: Bytes, action: Action) {
        let connection = self.connect(world, host);
        self.ask(world, connection, key, action);
    }

    fn connect(&mut self, world: &mut World, host: HostIndex) -> u64 {
        *self.connection.get_or_insert_with(|| {
            self.host = host;
            world.dial(self.client, host)
        })
    }

    fn ask(&mut self, world: &mut World, connection: u64, key: Bytes, action: Action) {
        let operation = operation(&key, &action);
        let now = world.now();
        let (client, host) = (self.client, self.host + 1);
        world.line(format_args!("c{client} → n{host} {} {action}", key.escape_ascii()));
        let id = world.history.call(now, self.client as u32, connection, key, action);
        if let Some(tag) = world.ask(connection, operation) {
            self.outstanding.push_back((tag, id, now));
        }
    }

    pub(crate) fn answered(
        &mut self,
        world: &mut World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        if self.connection != Some(connection) {
            return Ok(());
        }
        let Some((expected, id, _)) = self.outstanding.pop_front().filter(|(expected, ..)| *expected == tag)
        else {
            let details = format!("c{} received the reply to #{tag} out of order", self.client);
            return Err(Violation { invariant: "answers in order", details });
        };
        let outcome = Outcome::of(reply);
        world.line(format_args!("c{} ← #{expected} {outcome}", self.client));
        let now = world.now();
        world.history.returned(now, id, outcome);
        Ok(())
    }

    /// Handles a refused connection. No request was sent, so all are recorded as not executed.
    pub(crate) fn refused(&mut self, world: &mut World, connection: u64) {
        if self.connection == Some(connection) {
            let now = world.now();
            for (_, id, _) in &self.outstanding {
                world.history.returned(now, *id, Outcome::NotExecuted);
            }
            self.forget();
        }
    }

    pub(crate) fn lost(&mut self, world: &mut World, connection: u64) {
        if self.connection == Some(connection) {
            world.line(format_args!(
                "c{} lost its connection, {} unknown",
                self.client,
                self.outstanding.len()
            ));
            self.forget();
        }
    }

    pub(crate) fn forget(&mut self) {
        self.connection = None;
        self.outstanding.clear();
    }
}

fn operation(key: &Bytes, action: &Action) -> Operation {
    let command = action.command(key);
    if command.is_write() { Operation::Write(LoggedWrite::Plain(command)) } else { Operation::Read(command) }
}
