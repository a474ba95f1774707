//! Simulates an application that reads and writes keys through a Clerk, and records each call in the history,
//! which is checked for linearizability and exactly-once execution. The Clerk is the real state machine of
//! the client library, with one simulated connection to each server.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_client::{self as client, AttemptId, CallId, Clerk, Event};
use quorate_frontend::Once;
use quorate_keyspace::Reply as Data;
use quorate_replica::command::{Operation, Reply, ReplyError, Seq, SessionId};
use quorate_replica::machine::entry::LoggedWrite;

use crate::checks::effects::{name_of, session_in};
use crate::checks::history::{self, Action, Condition, OperationId, Outcome};
use crate::clients::workload::Vocabulary;
use crate::report::trace_format::RequestText;
use crate::run::options::Options;
use crate::world::network::HostIndex;
use crate::world::prng::Prng;
use crate::world::{ClientIndex, SimEvent, World};

/// The kind of reply that a request expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Question {
    Session,
    Put,
    Append,
    Delete,
    Get,
}

#[derive(Debug)]
pub struct ClerkClient {
    client: ClientIndex,
    clerk: Clerk,
    prng: Prng,
    depth: usize,
    impatient: f64,
    calls: BTreeMap<CallId, OperationId>,
    last_call: u64,
    /// When the application makes its next call.
    next_call_ms: u64,
    /// When the Clerk wants to be woken.
    wake_at_ms: Option<u64>,
    /// The time of the scheduled wake-up.
    scheduled_ms: u64,
    connections: BTreeMap<HostIndex, u64>,
    attempts: BTreeMap<(u64, u64), (AttemptId, Question)>,
    /// The calls to make, in a test with a script; otherwise the workload decides.
    script: Option<VecDeque<(Bytes, Action)>>,
}

/// How long a scripted call may take, in milliseconds: longer than a run.
const SCRIPTED_PATIENCE_MS: u64 = 600_000;

impl ClerkClient {
    pub fn new(client: ClientIndex, options: &Options, mut prng: Prng) -> Self {
        let mut servers: Vec<String> = (1..=options.hosts()).map(|id| format!("n{id}:1")).collect();
        prng.shuffle(&mut servers);
        let clerk = Clerk::new(client::Config::new(servers), prng.draw());
        let depth = if prng.chance(0.3) { prng.between(2, 4) as usize } else { 1 };
        Self {
            client,
            clerk,
            depth,
            impatient: options.workload.impatient,
            prng,
            calls: BTreeMap::new(),
            last_call: 0,
            next_call_ms: 0,
            wake_at_ms: None,
            scheduled_ms: 0,
            connections: BTreeMap::new(),
            attempts: BTreeMap::new(),
            script: None,
        }
    }

    /// A Clerk that knows these servers and makes the calls of a script, one after the other.
    pub(crate) fn scripted(
        client: ClientIndex,
        options: &Options,
        servers: &[HostIndex],
        mut prng: Prng,
    ) -> Self {
        let mut servers: Vec<String> = servers.iter().map(|host| format!("n{}:1", host + 1)).collect();
        prng.shuffle(&mut servers);
        let clerk = Clerk::new(client::Config::new(servers), prng.draw());
        Self { clerk, depth: 1, script: Some(VecDeque::new()), ..Self::new(client, options, prng) }
    }

    /// Simulates the death of the process: a new Clerk takes its place, and remembers nothing.
    pub(crate) fn replace(&mut self, world: &mut World) {
        let prng = self.prng.fork();
        *self = Self::new(self.client, &world.options, prng);
        self.schedule(world);
    }

    pub(crate) fn script(&mut self) -> &mut VecDeque<(Bytes, Action)> {
        self.script.get_or_insert_default()
    }

    pub(crate) fn has_script(&self) -> bool {
        self.script.as_ref().is_some_and(|script| !script.is_empty())
    }

    fn wants_call(&self, world: &World) -> bool {
        let is_scripted = self.script.as_ref().is_none_or(|script| !script.is_empty());
        is_scripted && world.has_work() && self.calls.len() < self.depth
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        let now_ms = world.now() / 1_000;
        if self.wake_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.step(world, Event::Tick);
        }
        if self.wants_call(world) && self.next_call_ms <= now_ms {
            self.call(world);
        }
        self.schedule(world);
    }

    /// Schedules the next wake-up.
    fn schedule(&mut self, world: &mut World) {
        let now_ms = world.now() / 1_000;
        let call_ms = self.wants_call(world).then_some(self.next_call_ms);
        let Some(at_ms) = self.wake_at_ms.into_iter().chain(call_ms).min() else { return };
        let at_ms = at_ms.max(now_ms + 1);
        if self.scheduled_ms <= now_ms || at_ms < self.scheduled_ms {
            self.scheduled_ms = at_ms;
            world.schedule.at(at_ms * 1_000, SimEvent::ClientWakes { client: self.client });
        }
    }

    fn call(&mut self, world: &mut World) {
        let scripted =
            self.script.as_mut().map(|script| script.pop_front().expect("there is a call to come"));
        let is_scripted = scripted.is_some();
        let (key, action) =
            scripted.unwrap_or_else(|| world.workload.next(self.client as u32, Vocabulary::Clerk));
        let operation = operation(&key, &action);
        let now_ms = world.now() / 1_000;
        let patience_ms = match is_scripted {
            true => SCRIPTED_PATIENCE_MS,
            false if self.prng.chance(self.impatient) => self.prng.between(5, 500),
            false => 20_000,
        };
        self.last_call += 1;
        let call = CallId(self.last_call);
        world.line(format_args!("c{} calls {} {action}", self.client, key.escape_ascii()));
        let now = world.now();
        let id = world.history.call(now, self.client as u32, 0, key, action);
        self.calls.insert(call, id);
        self.next_call_ms = now_ms + world.workload.think() / 1_000;
        self.step(world, Event::Call { call, operation, deadline_ms: now_ms + patience_ms });
    }

    fn step(&mut self, world: &mut World, event: Event) {
        let actions = self.clerk.step(world.now() / 1_000, event);
        self.wake_at_ms = actions.wake_at_ms;
        for action in actions.list {
            match action {
                client::Action::Send { attempt, server, request } => {
                    self.send(world, attempt, &server, &request);
                }
                client::Action::Suspect { server, .. } => self.suspect(world, &server),
                client::Action::Finish { call, outcome } => self.finish(world, call, outcome),
            }
        }
        self.schedule(world);
    }

    fn send(&mut self, world: &mut World, attempt: AttemptId, server: &str, request: &client::Request) {
        let host = host_named(server);
        let connection = match self.connections.get(&host) {
            Some(connection) => *connection,
            None => {
                let connection = world.dial(self.client, host);
                self.connections.insert(host, connection);
                connection
            }
        };
        world.line(format_args!("c{} → {server} {}", self.client, RequestText(request)));
        let (question, operation) = translated(request);
        if let Some(Operation::InSession(_, LoggedWrite::Once { session, seq, command, .. })) = &operation
            && let [call] = command.calls()
            && call.spec.name == "del"
        {
            let key = Bytes::copy_from_slice(call.arguments()[0]);
            self.name_delete(world, &key, name_of(*session, *seq));
        }
        let tag = operation.and_then(|operation| world.ask(connection, operation));
        match tag {
            Some(tag) => {
                self.attempts.insert((connection, tag), (attempt, question));
            }
            None => {
                // The session belongs to another cluster: the server refuses it without asking the replica.
                let response = response(question, &Reply::Error(ReplyError::SessionExpired));
                self.step(world, Event::Answered { attempt, response });
            }
        }
    }

    /// Gives a deletion its token in the history. A deletion has no value, so its session and sequence number
    /// identify it. Deletions of one key are sent in the order of their calls.
    fn name_delete(&self, world: &mut World, key: &Bytes, name: Bytes) {
        let deletes = self.calls.values().filter(|id| {
            let history::Operation { key: deleted, action, .. } = world.history.get(**id);
            deleted == key && matches!(action, Action::Delete { .. })
        });
        let deletes: Vec<OperationId> = deletes.copied().collect();
        if deletes.iter().any(|id| world.history.get(*id).token.as_ref() == Some(&name)) {
            return;
        }
        // A deletion that was sent in another session is sent again in this session, because it never ran in
        // the other session.
        let session = session_in(&name);
        let is_named_here = |id: &OperationId| {
            world.history.get(*id).token.as_ref().is_some_and(|token| session_in(token) == session)
        };
        if let Some(id) = deletes.iter().find(|id| !is_named_here(id)) {
            world.history.name(*id, name);
        }
    }

    /// Handles a silent server: the next request uses a new connection. In half of the cases, the previous
    /// connection stays open and may still deliver replies.
    fn suspect(&mut self, world: &mut World, server: &str) {
        if self.prng.chance(0.5) {
            self.connections.remove(&host_named(server));
        } else if let Some(connection) = self.connections.get(&host_named(server)).copied() {
            world.hang_up(connection);
            self.ended(world, connection, |attempt| Event::Lost { attempt });
        }
    }

    fn finish(&mut self, world: &mut World, call: CallId, outcome: Result<client::Reply, client::Failure>) {
        let outcome = outcome_of(outcome);
        let Some(id) = self.calls.remove(&call) else { return };
        world.line(format_args!("c{} ← {outcome}", self.client));
        let now = world.now();
        world.history.returned(now, id, outcome);
    }

    pub(crate) fn answered(&mut self, world: &mut World, connection: u64, tag: u64, reply: &Reply) {
        let Some((attempt, question)) = self.attempts.remove(&(connection, tag)) else { return };
        let response = response(question, reply);
        self.step(world, Event::Answered { attempt, response });
    }

    pub(crate) fn refused(&mut self, world: &mut World, connection: u64) {
        let reason = client::Unsent::ConnectionRefused;
        self.ended(world, connection, |attempt| Event::Unsent { attempt, reason });
    }

    pub(crate) fn lost(&mut self, world: &mut World, connection: u64) {
        self.ended(world, connection, |attempt| Event::Lost { attempt });
    }

    fn ended(&mut self, world: &mut World, connection: u64, event: impl Fn(AttemptId) -> Event) {
        self.connections.retain(|_, open| *open != connection);
        let open = self.attempts.range((connection, 0)..=(connection, u64::MAX)).map(|(key, _)| *key);
        for key in open.collect::<Vec<_>>() {
            if let Some((attempt, _)) = self.attempts.remove(&key) {
                self.step(world, event(attempt));
            }
        }
    }
}

fn host_named(server: &str) -> HostIndex {
    let digits: String = server.chars().filter(char::is_ascii_digit).collect();
    // An address looks like "n3:1".
    digits[..1].parse::<usize>().expect("a server of this simulation") - 1
}

/// Converts the result of a Clerk's call into an outcome for the history.
pub fn outcome_of(result: Result<client::Reply, client::Failure>) -> Outcome {
    match result {
        Ok(client::Reply::Ok) => Outcome::Ok,
        Ok(client::Reply::Length(length)) => Outcome::Integer(length as i64),
        Ok(client::Reply::Deleted(any)) => Outcome::Integer(i64::from(any)),
        Ok(client::Reply::Value(None)) => Outcome::Nil,
        Ok(client::Reply::Value(Some(value))) => Outcome::Value(value),
        Err(client::Failure::NotExecuted { .. }) => Outcome::NotExecuted,
        Err(client::Failure::InDoubt { .. }) => Outcome::Unknown,
    }
}

pub fn operation(key: &Bytes, action: &Action) -> client::Operation {
    let key = key.clone();
    match action.clone() {
        Action::Put { value, .. } => client::Operation::Write(client::Command::Put { key, value }),
        Action::Append { value } => client::Operation::Write(client::Command::Append { key, value }),
        Action::Delete { .. } => client::Operation::Write(client::Command::Delete { key }),
        Action::Get | Action::Length => client::Operation::Read(client::Query::Get { key }),
    }
}

/// Translates a Clerk's request as a server does. The operation is `None` if the server answers without its
/// replica.
fn translated(request: &client::Request) -> (Question, Option<Operation>) {
    match request {
        client::Request::OpenSession { ttl_ms } => {
            (Question::Session, Some(Operation::Write(LoggedWrite::OpenSession { ttl_ms: *ttl_ms })))
        }
        client::Request::CloseSession { session } => {
            let close = |id: SessionId| {
                Operation::InSession(id.cluster, LoggedWrite::CloseSession { session: id.key })
            };
            let close = session_of(session).map(close);
            (Question::Session, close)
        }
        client::Request::Read(client::Query::Get { key }) => {
            (Question::Get, Some(Operation::Read(Action::Get.command(key))))
        }
        client::Request::Once { session, sequence, acknowledged, command } => {
            let (question, key, action) = match command.clone() {
                client::Command::Put { key, value } => {
                    (Question::Put, key, Action::Put { value, condition: Condition::Always, get: false })
                }
                client::Command::Append { key, value } => (Question::Append, key, Action::Append { value }),
                client::Command::Delete { key } => (Question::Delete, key, Action::Delete { token: None }),
            };
            let command = action.command(&key);
            let write = session_of(session).map(|session| {
                let (seq, acknowledged) = (Seq(*sequence), Seq(*acknowledged));
                Once { session, seq, acknowledged, is_counted: false }.run(command)
            });
            (question, write)
        }
    }
}

fn session_of(session: &client::SessionId) -> Option<SessionId> {
    std::str::from_utf8(&session.0).ok()?.parse().ok()
}

/// Translates a server's reply into the response that a Clerk reads.
fn response(question: Question, reply: &Reply) -> client::Response {
    let reply = match (question, reply) {
        (_, Reply::Error(error)) => {
            return client::Response::Refused(client::Refusal::parse(&error.to_string()));
        }
        (_, Reply::Session(session)) => {
            return client::Response::Session(client::SessionId(Bytes::from(session.to_string())));
        }
        (_, Reply::Data(Data::Error(error))) => {
            return client::Response::Refused(client::Refusal::parse(&error.to_string()));
        }
        (Question::Append, Reply::Data(Data::Integer(length))) => client::Reply::Length(*length as u64),
        (Question::Delete, Reply::Data(Data::Integer(count))) => client::Reply::Deleted(*count > 0),
        (_, Reply::Data(Data::Value(value))) => {
            client::Reply::Value(Some(Bytes::copy_from_slice(&value.to_bytes())))
        }
        (_, Reply::Data(Data::Nil)) => client::Reply::Value(None),
        (_, Reply::Data(_) | Reply::Members(_)) => client::Reply::Ok,
    };
    client::Response::Reply(reply)
}
