//! Simulates a Redis client with a session that retries on other servers, and checks that each command runs
//! exactly once. As in the Rust client, a [`Conversation`] continues on a new connection when the old
//! connection has ended, and resends unanswered commands unchanged.

use bytes::{Bytes, BytesMut};
use quorate_client::conversation::{Conversation, Received};
use quorate_raft::sabotage::is_on;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use super::extensions::{Extensions, Step};
use super::relayed_connection::split;
use super::transactions::SUMS;
use super::visitors::number;
use crate::checks::jobs::{GROUP, LISTS, STREAM};
use crate::invariants::{Violation, violation};
use crate::world::network::HostIndex;
use crate::world::prng::Prng;
use crate::world::schedule::{Micros, SECOND};
use crate::world::{ClientIndex, Phase, World};

/// How long the client waits for all outstanding replies; longer than a blocking read waits.
const PATIENCE: Micros = 5 * SECOND;
/// The longest timeout of a blocking read, in milliseconds.
const WAIT_MS_MAX: u64 = 1_500;

/// A Redis client with a session, which retries its commands on other connections.
#[derive(Debug)]
pub struct Regular {
    client: ClientIndex,
    prng: Prng,
    /// The server of the latest connection.
    host: HostIndex,
    connection: Option<u64>,
    decoder: ReplyDecoder,
    input: BytesMut,
    conversation: Conversation,
    goal: Goal,
    sent_at: Micros,
    patience: Micros,
    jobs: u64,
    /// Whether the client has created the consumer group, or found that it exists.
    has_group: bool,
    /// Each row of `SUMS` names a pair of counters: a counter that all clients share, and the client's own.
    /// These are the values of the client's own counters; `None` if the client no longer knows a value.
    counted: [Option<i64>; SUMS.len()],
    extensions: Extensions,
}

/// The purpose of the commands in flight.
#[derive(Debug)]
enum Goal {
    Nothing,
    /// Increments the pair of counters with this index in `SUMS`. The last answer contains the value of the
    /// client's own counter.
    Count(usize),
    /// Adds elements.
    Push(Vec<String>),
    /// Adds an entry to the stream.
    Add(String),
    /// Waits for an element.
    Take,
    /// Waits for an entry of the stream.
    Consume,
    /// Creates the consumer group.
    Group,
    /// Reads the watched counter.
    Watch,
    /// Uses a command of Redis 8.
    Extension(Step),
}

/// The value in the only entry of the only stream.
pub(super) fn job_of(streams: &[Frame]) -> Option<&Bytes> {
    let mut frame = streams.first()?;
    // A stream consists of a name and entries. An entry consists of an id and fields.
    for place in [1, 0, 1, 1] {
        let Frame::Array(parts) = frame else { return None };
        frame = parts.get(place)?;
    }
    frame.as_text()
}

pub(super) fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

impl Regular {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self {
            client,
            prng,
            host: 0,
            connection: None,
            decoder: ReplyDecoder::new(ReplyLimits::default()),
            input: BytesMut::new(),
            conversation: Conversation::default(),
            goal: Goal::Nothing,
            sent_at: 0,
            patience: PATIENCE,
            jobs: 0,
            has_group: false,
            counted: [Some(0); SUMS.len()],
            extensions: Extensions::default(),
        }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        let is_waiting = self.conversation.patience().is_some();
        match self.connection {
            Some(_) if is_waiting && world.now() > self.sent_at + self.patience => self.hang_up(world),
            Some(_) if is_waiting => {}
            _ if self.is_idle() && world.phase == Phase::Draining => {}
            Some(_) => {
                let (goal, commands) = self.choose(world);
                self.ask(world, goal, &commands);
            }
            None => {
                // At the end of a run, the last commands must finish in time. The client then tries the
                // servers in turn, as a real client does, so that each removed server delays it only once.
                self.host = if world.phase == Phase::Draining {
                    (self.host + 1) % world.hosts.len()
                } else {
                    self.prng.index(world.hosts.len())
                };
                self.connection = Some(world.dial(self.client, self.host));
                let mut output = BytesMut::new();
                self.conversation.connected(&mut output);
                self.say(world, output);
            }
        }
    }

    /// Whether all commands of the client have run.
    pub(crate) fn is_idle(&self) -> bool {
        self.conversation.is_idle()
    }

    fn choose(&mut self, world: &mut World) -> (Goal, Vec<Vec<String>>) {
        if world.options.workload.extensions && self.prng.chance(0.7) {
            let (step, commands) = self.extensions.choose(self.client, &mut self.prng, world);
            return (Goal::Extension(step), commands);
        }
        let (counted, own) = SUMS[0];
        let own = format!("{own}{}", self.client);
        let list = LISTS[self.prng.index(LISTS.len())];
        match self.prng.below(8) {
            6..=7 if !self.has_group => {
                (Goal::Group, vec![words(&["xgroup", "create", STREAM, GROUP, "0", "mkstream"])])
            }
            6 => {
                self.jobs += 1;
                let job = format!("{}.{}", self.client, self.jobs);
                (Goal::Add(job.clone()), vec![words(&["xadd", STREAM, "*", "job", &job])])
            }
            7 => {
                let wait_ms = self.prng.between(1, WAIT_MS_MAX).to_string();
                let own = self.client.to_string();
                world.jobs.in_stream.asked();
                let options = ["count", "1", "block", &wait_ms, "streams", STREAM, ">"];
                (Goal::Consume, vec![words(&[&["xreadgroup", "group", GROUP, &own], &options[..]].concat())])
            }
            0 => {
                let commands = [&["multi"][..], &["incr", counted], &["incr", &own], &["exec"]];
                (Goal::Count(0), commands.map(words).to_vec())
            }
            1 => (Goal::Watch, vec![words(&["watch", SUMS[1].0]), words(&["get", SUMS[1].0])]),
            2 => {
                let script = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
                (Goal::Count(0), vec![words(&["get", &own]), words(&["eval", script, "2", counted, &own])])
            }
            3 => {
                // Add fewer jobs than clients take, so that clients have to wait.
                let count = self.prng.between(1, 2);
                let jobs: Vec<String> =
                    (1..=count).map(|job| format!("{}.{}", self.client, self.jobs + job)).collect();
                self.jobs += count;
                let commands = jobs.iter().map(|job| words(&["rpush", list, job])).collect();
                (Goal::Push(jobs), commands)
            }
            _ => {
                let wait_ms = self.prng.between(1, WAIT_MS_MAX);
                let seconds = format!("{}.{:03}", wait_ms / 1_000, wait_ms % 1_000);
                world.jobs.in_lists.asked();
                (Goal::Take, vec![words(&["blpop", LISTS[0], LISTS[1], &seconds])])
            }
        }
    }

    fn ask(&mut self, world: &mut World, goal: Goal, commands: &[Vec<String>]) {
        self.goal = goal;
        let mut bytes = BytesMut::new();
        commands.iter().for_each(|command| encode_command(&mut bytes, command));
        self.conversation.add(bytes.freeze()).expect("commands that can be repeated");
        let mut output = BytesMut::new();
        self.conversation.send(&mut output);
        self.say(world, output);
    }

    fn say(&mut self, world: &mut World, mut output: BytesMut) {
        let Some(connection) = self.connection.filter(|_| !output.is_empty()) else { return };
        self.sent_at = world.now();
        // With a short timeout, a command is sometimes sent again while the first attempt is still on its
        // way.
        let is_patient = world.phase == Phase::Draining || self.prng.chance(0.7);
        self.patience = if is_patient { PATIENCE } else { self.prng.below(SECOND) };
        for mut words in split(&mut output) {
            // Deliberate bugs of a client.
            if words.len() > 4 && words[1] == "USE" && is_on("repeats-renumbered") {
                words[3] = (number(words[4].as_bytes()) + 1).to_string();
            }
            if is_on("watched-keys-forgotten") {
                words.retain(|word| word != "WATCHED");
            }
            world.say(self.client, connection, &words.iter().map(|word| &**word).collect::<Vec<_>>());
        }
    }

    pub(crate) fn reads(
        &mut self,
        world: &mut World,
        connection: u64,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        if self.connection == Some(connection) {
            self.input.extend_from_slice(bytes);
        }
        while self.connection == Some(connection) {
            match self.decoder.decode(&mut self.input) {
                Ok(Some(frame)) => self.received(world, frame)?,
                Ok(None) => return Ok(()),
                Err(error) => return violation("protocol", format!("c{}: {error}", self.client)),
            }
        }
        Ok(())
    }

    fn received(&mut self, world: &mut World, frame: Frame) -> Result<(), Violation> {
        world.line(format_args!("c{} reads {frame:?}", self.client));
        let mut output = BytesMut::new();
        let received = self.conversation.received(frame, &mut output);
        self.say(world, output);
        let mut answers = match received {
            Received::Nothing => return Ok(()),
            Received::Answers { answers, .. } => answers,
            Received::Unavailable(_) => {
                self.hang_up(world);
                return Ok(());
            }
            Received::Refused(error) if error.starts_with(b"SESSIONEXPIRED") => {
                self.begin_again(world);
                return Ok(());
            }
            Received::Refused(error) => {
                return violation("sessions", format!("c{}: {}", self.client, error.escape_ascii()));
            }
        };
        for answer in &answers {
            let Frame::Error(error) = answer else { continue };
            if error.starts_with(b"BUSYGROUP") {
                continue;
            }
            if error.starts_with(b"SESSIONEXPIRED") {
                // The session has expired, because all servers were down for a long time according to their
                // clocks.
                self.begin_again(world);
                return Ok(());
            }
            if ![&b"OOM"[..], b"EXECABORT"].iter().any(|class| error.starts_with(class)) {
                return violation("sessions", format!("c{}: {}", self.client, error.escape_ascii()));
            }
            // This command has not run, and never will.
            self.goal = Goal::Nothing;
        }
        let last = answers.pop();
        match (std::mem::replace(&mut self.goal, Goal::Nothing), last) {
            (Goal::Count(pair), Some(answer)) => self.count(pair, &answer)?,
            (Goal::Push(jobs), _) => jobs.into_iter().for_each(|job| world.jobs.in_lists.pushed(job.into())),
            (Goal::Add(job), _) => world.jobs.in_stream.pushed(job.into()),
            (Goal::Take, Some(Frame::Array(parts))) => {
                let job = parts.get(1).and_then(Frame::as_text).cloned().unwrap_or_default();
                world.jobs.in_lists.took(self.client, &job)?;
            }
            (Goal::Consume, Some(Frame::Array(streams))) => {
                let job = job_of(&streams).cloned().unwrap_or_default();
                world.jobs.in_stream.took(self.client, &job)?;
            }
            (Goal::Take, _) => world.jobs.in_lists.has_nothing(),
            (Goal::Consume, _) => world.jobs.in_stream.has_nothing(),
            (Goal::Group, _) => self.has_group = true,
            (Goal::Watch, value) => {
                let next = value.and_then(|value| value.as_text().map(|text| number(text))).unwrap_or(0) + 1;
                let (common, own) = SUMS[1];
                let own = format!("{own}{}", self.client);
                let commands =
                    [&["multi"][..], &["set", common, &next.to_string()], &["incr", &own], &["exec"]];
                self.ask(world, Goal::Count(1), &commands.map(words));
            }
            (Goal::Extension(step), Some(answer)) => self.extensions.answered(world, step, &answer)?,
            (Goal::Nothing, _) | (Goal::Count(_) | Goal::Extension(_), None) => {}
        }
        Ok(())
    }

    /// Checks the reply to an increment: either the client's own counter has increased, or nothing has
    /// happened because a watched key changed.
    fn count(&mut self, pair: usize, answer: &Frame) -> Result<(), Violation> {
        if pair == 1 && *answer == Frame::Null {
            return Ok(());
        }
        let value = if let Frame::Array(parts) = answer { parts.last() } else { Some(answer) };
        let Some(Frame::Integer(value)) = value else {
            return violation("exactly once", format!("c{} has counted and got {answer:?}", self.client));
        };
        let before = self.counted[pair].replace(*value);
        if before.is_some_and(|before| before + 1 != *value) {
            let own = format!("{}{}", SUMS[pair].1, self.client);
            return violation("exactly once", format!("{own} was {before:?} and is {value} after one INCR"));
        }
        Ok(())
    }

    /// Starts over, because the client cannot know whether its last commands have run.
    fn begin_again(&mut self, world: &mut World) {
        self.hang_up(world);
        self.conversation.give_up();
        self.goal = Goal::Nothing;
        self.counted = [None; SUMS.len()];
        self.extensions.forget_count();
    }

    fn hang_up(&mut self, world: &mut World) {
        if let Some(connection) = self.connection {
            world.hang_up(connection);
            self.lost(connection);
        }
    }

    /// Handles the end of the connection. Commands without an answer are sent again on the next connection.
    pub(crate) fn lost(&mut self, connection: u64) {
        if self.connection == Some(connection) {
            self.connection = None;
            self.conversation.disconnected();
            self.input.clear();
            self.decoder = ReplyDecoder::new(ReplyLimits::default());
        }
    }
}
