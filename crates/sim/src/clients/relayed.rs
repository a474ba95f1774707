//! Simulates an application behind the proxy, and checks that each of its increments runs exactly once, in
//! the database that it selected. No other client writes its counters, so the application knows each reply in
//! advance. That includes the replies to reads, which must not see the increments that were sent behind them.
//!
//! The application also subscribes to messages, caches a value until the cluster invalidates it, and blocks
//! for stream entries that are newer than its command.

use std::collections::VecDeque;

use quorate_client::relay::Answer;
use quorate_raft::sabotage::is_on;
use quorate_resp::Frame;

use super::messages::Messages;
use super::regulars::job_of;
use super::relayed_connection::RelayedConnection;
use super::transactions::SUMS;
use super::visitors::number;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::{Micros, SECOND};
use crate::world::subscribers::NEWS;
use crate::world::{ClientIndex, Phase, World};

/// The application's counters are `KEYS` keys in each of `DATABASES` databases.
const DATABASES: u64 = 2;
const KEYS: u64 = 2;
/// The most unanswered commands of an application that does not wait for its answers.
const AHEAD_MAX: usize = 8;

/// An application behind the proxy, with the replies that it expects.
#[derive(Debug)]
pub struct Relayed {
    client: ClientIndex,
    prng: Prng,
    line: RelayedConnection,
    /// A second connection, which adds the entries that the first connection waits for.
    other: RelayedConnection,
    role: Role,
    /// What the next answers must be.
    expected: VecDeque<Expected>,
    begun_at: Micros,
    counters: [Counter; (DATABASES * KEYS) as usize],
    /// The selected database; `None` if the selection is not certain.
    database: Option<u64>,
    entries: u64,
    has_added: bool,
    /// The cluster reports changes of the cached value.
    is_tracked: bool,
    /// A violation that was found at a point where it could not be returned.
    violation: Option<Violation>,
}

#[derive(Debug)]
enum Role {
    Counts,
    Listens(Messages),
    /// The application caches this value.
    Keeps(Option<i64>),
}

#[derive(Debug)]
enum Expected {
    Text(&'static str),
    /// The next value of this counter.
    Next(usize),
    /// The value of this counter.
    Value(usize),
    /// A transaction that ends with this number of increments of this counter, unless another client has
    /// changed what was watched.
    Transaction {
        counter: usize,
        increments: i64,
        has_watched: bool,
    },
    /// The stream entry that the second connection adds after the `XREAD` was sent.
    Entry,
    /// The value of a counter that other clients increase. The application caches it.
    Keep,
    /// Any reply. The counter had at least this value when the command was sent, so the invalidation of an
    /// older cached value must arrive first.
    Refresh(i64),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counter {
    value: i64,
    /// The number of increments that `value` does not include, and that may have run or may still run.
    pub(super) unsure: i64,
}

impl Relayed {
    pub fn new(client: ClientIndex, mut prng: Prng) -> Self {
        Self {
            client,
            line: RelayedConnection::new(client, prng.fork()),
            other: RelayedConnection::new(client, prng.fork()),
            role: match prng.below(5) {
                0 => Role::Listens(Messages::None),
                1 => Role::Keeps(None),
                _ => Role::Counts,
            },
            prng,
            expected: VecDeque::new(),
            begun_at: 0,
            counters: Default::default(),
            database: Some(0),
            entries: 0,
            has_added: true,
            is_tracked: false,
            violation: None,
        }
    }

    /// Whether the application has all replies.
    pub(crate) fn is_idle(&self) -> bool {
        self.expected.is_empty() && self.violation.is_none()
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        let is_waiting = !self.expected.is_empty();
        let answers = self.line.tend(world, is_waiting);
        self.check_later(world, answers);
        self.other.tend(world, true);
        if self.line.relay().is_over() && matches!(self.role, Role::Listens(_)) {
            // The application was disconnected, because it has missed messages.
            self.line = RelayedConnection::new(self.client, self.prng.fork());
            self.expected.clear();
            if is_on("missed-messages-forgiven") {
                self.say(world, &["subscribe", NEWS]);
            } else {
                self.role = Role::Listens(Messages::None);
            }
        } else if matches!(self.expected.front(), Some(Expected::Entry)) {
            if !self.has_added && self.line.relay().has_sent_all() {
                self.has_added = true;
                let (key, entry) = (self.stream(), self.entries.to_string());
                self.other.say(world, &["xadd", &key, "maxlen", "9", "*", "entry", &entry]);
            }
        } else if is_waiting {
            if self.prng.chance(0.01) && world.now() > self.begun_at + 3 * SECOND {
                let answers = self.line.give_up(world);
                self.check_later(world, answers);
            } else if world.phase != Phase::Draining && self.prng.chance(0.3) {
                self.send_ahead(world);
            }
        } else if world.phase != Phase::Draining {
            self.begun_at = world.now();
            match self.role {
                Role::Counts => self.count(world),
                Role::Listens(Messages::None) => {
                    self.expect(world, Expected::Text("subscribe"), &["subscribe", NEWS]);
                }
                Role::Listens(_) => {}
                Role::Keeps(_) => self.keep(world),
            }
        }
    }

    fn stream(&self) -> String {
        format!("new.{}", self.client)
    }

    fn keep(&mut self, world: &mut World) {
        if !self.is_tracked {
            return self.expect(world, Expected::Text("OK"), &["client", "tracking", "on", "bcast"]);
        }
        let counter = SUMS[1].0;
        if self.prng.chance(0.5) {
            self.expect(world, Expected::Keep, &["get", counter]);
        }
        let state = world.effects().map(|effects| effects.machine().keyspace());
        let value = state.and_then(|state| state.get(0, counter.as_bytes()));
        let least = value.map_or(0, |value| number(&value.to_bytes()));
        self.expect(world, Expected::Refresh(least), &["exists", counter]);
    }

    fn count(&mut self, world: &mut World) {
        let key = self.prng.below(KEYS);
        let name = format!("own.{}.{key}", self.client);
        let counter = |database: u64| (database * KEYS + key) as usize;
        let chosen = self.prng.below(DATABASES);
        let chosen_text = chosen.to_string();
        let Some(database) = self.database else {
            self.database = Some(chosen);
            return self.expect(world, Expected::Text("OK"), &["select", &chosen_text]);
        };
        let next = counter(database);
        match self.prng.below(10) {
            0 => {
                self.database = Some(chosen);
                self.expect(world, Expected::Text("OK"), &["select", &chosen_text]);
                self.expect(world, Expected::Next(counter(chosen)), &["incr", &name]);
            }
            1 => {
                // The selection of the database holds for the rest of the transaction, and after it.
                self.database = Some(chosen);
                self.expect(world, Expected::Text("OK"), &["multi"]);
                for words in [&["select", &chosen_text], &["incr", &name], &["incr", &name]] {
                    self.expect(world, Expected::Text("QUEUED"), words);
                }
                let counter = counter(chosen);
                let expected = Expected::Transaction { counter, increments: 2, has_watched: false };
                self.expect(world, expected, &["exec"]);
            }
            2 => {
                self.expect(world, Expected::Text("OK"), &["watch", &name]);
                self.expect(world, Expected::Text("OK"), &["multi"]);
                self.expect(world, Expected::Text("QUEUED"), &["incr", &name]);
                let expected = Expected::Transaction { counter: next, increments: 1, has_watched: true };
                self.expect(world, expected, &["exec"]);
            }
            3 => {
                self.database = Some(0);
                self.expect(world, Expected::Text("RESET"), &["reset"]);
                self.expect(world, Expected::Next(counter(0)), &["incr", &name]);
            }
            4 => {
                self.say(world, &["client", "reply", "skip"]);
                self.counters[next].unsure += 1;
                self.say(world, &["incr", &name]);
                self.expect(world, Expected::Next(next), &["incr", &name]);
            }
            // The `XADD` of the previous stream entry may still be on its way, although the `XREAD` that
            // waited for it has ended. So the next `XREAD` begins only if the second connection is idle.
            5 if database == 0 && self.other.relay().is_idle() => {
                self.entries += 1;
                self.has_added = false;
                let key = self.stream();
                self.expect(world, Expected::Entry, &["xread", "block", "0", "streams", &key, "$"]);
            }
            6 | 7 => {
                let commands: Vec<_> =
                    (0..self.prng.between(2, 5)).map(|_| self.get_or_incr(next, &name)).collect();
                let answers = self.line.say_together(world, &commands);
                self.check_later(world, answers);
            }
            _ => {
                for _ in 0..self.prng.between(1, 4) {
                    self.expect(world, Expected::Next(next), &["incr", &name]);
                }
            }
        }
    }

    /// Chooses a command on this counter, and expects its reply.
    fn get_or_incr<'a>(&mut self, counter: usize, name: &'a str) -> [&'a str; 2] {
        let reads = self.prng.chance(0.5);
        self.expected.push_back(if reads { Expected::Value(counter) } else { Expected::Next(counter) });
        [if reads { "get" } else { "incr" }, name]
    }

    /// Sends a further command while earlier ones wait for their answers, as ioredis does.
    fn send_ahead(&mut self, world: &mut World) {
        let (Some(Expected::Next(counter) | Expected::Value(counter)), Some(database)) =
            (self.expected.back(), self.database)
        else {
            return;
        };
        let counter = *counter;
        if self.expected.len() < AHEAD_MAX && counter as u64 / KEYS == database {
            let name = format!("own.{}.{}", self.client, counter as u64 % KEYS);
            let words = self.get_or_incr(counter, &name);
            self.say(world, &words);
        }
    }

    fn expect(&mut self, world: &mut World, expected: Expected, words: &[&str]) {
        self.expected.push_back(expected);
        self.say(world, words);
    }

    fn say(&mut self, world: &mut World, words: &[&str]) {
        let answers = self.line.say(world, words);
        self.check_later(world, answers);
    }

    pub(crate) fn reads(
        &mut self,
        world: &mut World,
        connection: u64,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        let added = self.other.reads(world, connection, bytes)?;
        let mut answers = self.line.reads(world, connection, bytes)?;
        if added.iter().any(|answer| !matches!(answer, Answer::Reply(Frame::Bulk(_)))) {
            // The memory is full, so the entry never comes.
            answers.extend(self.line.give_up(world));
        }
        self.check_later(world, answers);
        self.violation.take().map_or(Ok(()), Err)
    }

    pub(crate) fn lost(&mut self, world: &World, connection: u64) {
        self.other.lost(connection);
        // Half of the lost connections are reported as crashes, even if the server is healthy. The relay then
        // suspects its unanswered commands of causing the crash. This tests that it is safe to give up such a
        // command, even one that has run or is still on its way.
        let is_crash = connection.is_multiple_of(2);
        let answers = if is_crash { self.line.crashed(connection) } else { self.line.lost(connection) };
        self.check_later(world, answers);
    }

    fn check_later(&mut self, world: &World, answers: Vec<Answer<Frame>>) {
        for answer in answers {
            if let Err(violation) = self.check(world, answer) {
                self.violation.get_or_insert(violation);
            }
        }
    }

    fn check(&mut self, world: &World, answer: Answer<Frame>) -> Result<(), Violation> {
        let frame = match answer {
            Answer::Forget | Answer::Reply(Frame::Push(_)) => {
                self.role = Role::Keeps(None);
                return Ok(());
            }
            Answer::Unknown | Answer::Unsent => {
                self.database = None;
                if let Some((counter, increments)) =
                    self.expected.pop_front().and_then(|next| next.increments())
                    && answer == Answer::Unknown
                {
                    self.counters[counter].unsure += increments;
                }
                return Ok(());
            }
            Answer::Status(text) => Frame::simple(text),
            Answer::Refused(text) => Frame::Error(text),
            Answer::Reply(frame) => frame,
        };
        if let (Role::Listens(messages), Frame::Array(parts)) = (&mut self.role, &frame) {
            let is_first = parts.first().and_then(Frame::as_text).is_some_and(|kind| *kind == "subscribe");
            if is_first && is_on("missed-messages-forgiven") && *messages != Messages::None {
                return Ok(());
            }
            if *messages != Messages::None {
                return messages.heard(world, self.client, &parts[2]);
            }
            *messages = Messages::from_now(world);
            self.expected.clear();
            return Ok(());
        }
        let client = self.client;
        let wrong = |expected: &dyn std::fmt::Debug| {
            violation("relay", format!("c{client} expected {expected:?} and got {frame:?}"))
        };
        let Some(expected) = self.expected.pop_front() else { return wrong(&"nothing") };
        if let Frame::Error(error) = &frame {
            self.database = None;
            if error.starts_with(b"SESSIONEXPIRED") || error.starts_with(b"INDOUBT") {
                // The command may have run. A session expires if the clocks say that all servers were down
                // for a long time. `INDOUBT` comes if the servers had no memory left to settle which commands
                // have run.
                if let Some((counter, increments)) = expected.increments() {
                    self.counters[counter].unsure += increments;
                }
            } else if !has_not_run(error) {
                return wrong(&expected);
            }
            return Ok(());
        }
        let is_right = self.accepts(&expected, &frame);
        self.is_tracked |= matches!((&self.role, &expected), (Role::Keeps(_), Expected::Text(_)));
        if is_right { Ok(()) } else { wrong(&expected) }
    }

    /// Whether this reply, which is no error, is the expected one. Also records what the reply shows.
    fn accepts(&mut self, expected: &Expected, frame: &Frame) -> bool {
        match (expected, frame) {
            (Expected::Text(text), Frame::Simple(found)) => found == text,
            (Expected::Next(counter), Frame::Integer(value)) => self.counters[*counter].is_next(*value, 1),
            (Expected::Value(counter), Frame::Null | Frame::Bulk(_)) => {
                self.counters[*counter].is_next(frame.as_text().map_or(0, |text| number(text)), 0)
            }
            (Expected::Transaction { has_watched: true, .. }, Frame::Null) => true,
            (Expected::Transaction { has_watched: true, .. }, _) if !self.line.was_exec_watched() => false,
            (Expected::Transaction { counter, increments, .. }, Frame::Array(parts)) => {
                let Some(Frame::Integer(value)) = parts.last() else { return false };
                self.counters[*counter].is_next(*value, *increments)
            }
            (Expected::Entry, Frame::Array(streams)) => {
                job_of(streams).is_some_and(|entry| number(entry) == self.entries as i64)
            }
            (Expected::Keep, Frame::Null | Frame::Bulk(_)) => {
                self.role = Role::Keeps(Some(frame.as_text().map_or(0, |text| number(text))));
                true
            }
            (Expected::Refresh(least), Frame::Integer(_)) => {
                !matches!(self.role, Role::Keeps(Some(kept)) if kept < *least)
            }
            _ => false,
        }
    }
}

/// Whether the command was refused for a reason that can occur here.
pub(super) fn has_not_run(error: &[u8]) -> bool {
    let starts: [&[u8]; 3] = [b"OOM", b"EXECABORT", b"ERR not executed: two servers"];
    starts.iter().any(|start| error.starts_with(start))
}

impl Expected {
    /// The counter that the command increments, and how often.
    fn increments(&self) -> Option<(usize, i64)> {
        match self {
            Self::Next(counter) => Some((*counter, 1)),
            Self::Transaction { counter, increments, .. } => Some((*counter, *increments)),
            Self::Text(_) | Self::Value(_) | Self::Entry | Self::Keep | Self::Refresh(_) => None,
        }
    }
}

impl Counter {
    /// Takes `value` as the new value of the counter. Returns whether that value is possible after
    /// `increments` increments.
    pub(super) fn is_next(&mut self, value: i64, increments: i64) -> bool {
        let others = value - self.value - increments;
        let is_right = (0..=self.unsure).contains(&others);
        (self.value, self.unsure) = (value, self.unsure - others);
        is_right
    }
}
