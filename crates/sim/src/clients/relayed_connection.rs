//! Simulates an application's connection through the proxy. The connection survives the failure of a server,
//! because a real [`Relay`] continues it on another server. `relayed.rs`, `known_replies.rs` and
//! `passers_by.rs` send the commands, and check the replies.

use std::mem::take;

use bytes::BytesMut;
use quorate_client::relay::{Answer, Output, Relay, ReleasedSession, SESSION_TTL_MS};
use quorate_raft::sabotage::is_on;
use quorate_resp::{
    CommandDecoder, CommandLimits, Frame, Incoming, ReplyDecoder, ReplyLimits, encode_command,
};

use crate::invariants::{Violation, violation};
use crate::world::network::HostIndex;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{ClientIndex, Phase, World};

/// How long the proxy waits for a reply before it leaves a silent server.
const PATIENCE: Micros = 5 * SECOND;

/// An application's connection, with its relay and the relay's current connection to a server.
#[derive(Debug)]
pub(super) struct RelayedConnection {
    client: ClientIndex,
    prng: Prng,
    relay: Relay,
    /// The session that an earlier client has left for this client.
    spare: Option<ReleasedSession>,
    connection: Option<u64>,
    decoder: ReplyDecoder,
    input: BytesMut,
    sent_at: Micros,
    patience: Micros,
    /// The server of this connection was told that keys are watched.
    is_watching: bool,
    /// The value of `is_watching` when the last `EXEC` was sent.
    was_exec_watched: bool,
    /// The server never learns that the relay wants its reads stored.
    pub(super) leaves_out_stored: bool,
    bugs: Bugs,
}

/// The state that the deliberate bugs need.
#[derive(Debug, Default)]
struct Bugs {
    /// The transaction has begun on some connection.
    has_begun: bool,
    /// A `SELECT` has no answer yet.
    is_choosing: bool,
    /// The session, and its last sequence number.
    session: Option<(String, u64)>,
}

impl RelayedConnection {
    pub(super) fn new(client: ClientIndex, mut prng: Prng) -> Self {
        Self {
            client,
            relay: Relay::new(prng.between(2, 20)),
            prng,
            spare: None,
            connection: None,
            decoder: ReplyDecoder::new(ReplyLimits::default()),
            input: BytesMut::new(),
            sent_at: 0,
            patience: PATIENCE,
            is_watching: false,
            was_exec_watched: false,
            leaves_out_stored: false,
            bugs: Bugs::default(),
        }
    }

    pub(super) fn relay(&self) -> &Relay {
        &self.relay
    }

    /// Lets the client leave, with or without its answers. The next client shares the proxy's sessions.
    pub(super) fn begin_next_client(&mut self, world: &mut World) {
        self.hang_up(world);
        self.relay.release_session();
        // The servers of this simulation cannot close a session, so the other sessions expire.
        while let Some(session) = self.relay.take_released_session() {
            if session.is_reusable {
                self.spare = Some(session);
            }
        }
        self.relay = Relay::new(self.prng.between(2, 20)).with_pool();
    }

    /// Whether the server that received the last `EXEC` knew that keys were watched.
    pub(super) fn was_exec_watched(&self) -> bool {
        self.was_exec_watched
    }

    /// Passes a command of the application to the relay. Returns the answers that are available at once.
    pub(super) fn say(&mut self, world: &mut World, words: &[&str]) -> Vec<Answer<Frame>> {
        if words[0] == "multi" {
            self.bugs.has_begun = false;
        }
        self.bugs.is_choosing |= words[0] == "select";
        if words.get(1) == Some(&"reply") && is_on("answers-not-withheld") {
            return Vec::new();
        }
        if words[0] == "reset" && is_on("settings-outlive-reset") {
            return vec![Answer::Status("RESET")];
        }
        self.say_together(world, &[words])
    }

    /// Passes a pipeline to the relay.
    pub(super) fn say_together<'a>(
        &mut self,
        world: &mut World,
        commands: &[impl AsRef<[&'a str]>],
    ) -> Vec<Answer<Frame>> {
        let encoded = commands.iter().map(|words| {
            let mut bytes = BytesMut::new();
            encode_command(&mut bytes, words.as_ref());
            bytes.freeze()
        });
        self.set_time(world);
        let mut out = Output::default();
        self.relay.pipeline(encoded, &mut out);
        self.send(world, out)
    }

    /// The servers of this simulation cannot close a session, so the relay's session never grows old.
    fn set_time(&mut self, world: &World) {
        self.relay.set_time((world.now() / MS).min(SESSION_TTL_MS / 2));
    }

    /// Connects if necessary, and leaves a silent server if the application waits for an answer.
    pub(super) fn tend(&mut self, world: &mut World, is_waiting: bool) -> Vec<Answer<Frame>> {
        let mut answers = Vec::new();
        if is_waiting && self.relay.is_waiting() && world.now() > self.sent_at + self.patience {
            answers = self.cut(world);
        }
        if self.connection.is_none() && self.relay.needs_connection() {
            let host = self.choose_server(world);
            self.connection = Some(world.dial(self.client, host));
            self.is_watching = false;
            let mut out = Output::default();
            self.set_time(world);
            self.relay.connected(&[], &mut out);
            if is_on("settings-forgotten") && !self.bugs.is_choosing {
                out.server = replaced(&mut out.server, |words| {
                    if words[0] == "select" {
                        *words = something();
                    }
                });
            }
            answers.extend(self.send(world, out));
        }
        answers
    }

    /// Chooses any server, so that the relay meets all kinds of failures. At the end of a run, the last
    /// commands must finish in time. Then only members are chosen, because no other server passes the health
    /// check of the real proxy.
    fn choose_server(&mut self, world: &World) -> HostIndex {
        let members: Vec<HostIndex> = world.living_members().map(|(host, _)| host).collect();
        if world.phase == Phase::Draining && !members.is_empty() {
            members[self.prng.index(members.len())]
        } else {
            self.prng.index(world.hosts.len())
        }
    }

    /// Gives up the open commands, because the application waits no longer.
    pub(super) fn give_up(&mut self, world: &mut World) -> Vec<Answer<Frame>> {
        let mut answers = self.cut(world);
        let mut out = Output::default();
        let was_over = self.relay.is_over();
        self.relay.give_up(&mut out);
        if self.relay.is_over() && !was_over {
            // The relay gave up on a command that sets connection state, so the application is disconnected,
            // and connects again.
            self.relay = Relay::new(self.prng.between(2, 20));
        }
        answers.append(&mut out.client);
        if let Some((session, latest)) = self.bugs.session.take()
            && is_on("number-used-again")
        {
            self.relay.continue_session((session.into(), latest.saturating_sub(1)));
        }
        answers
    }

    /// Ends the connection to the server, so that the relay retries on another.
    pub(super) fn cut(&mut self, world: &mut World) -> Vec<Answer<Frame>> {
        let Some(connection) = self.connection else { return Vec::new() };
        world.hang_up(connection);
        self.lost(connection)
    }

    fn hang_up(&mut self, world: &mut World) {
        if let Some(connection) = self.connection.take() {
            world.hang_up(connection);
            self.forget_input();
        }
    }

    pub(super) fn lost(&mut self, connection: u64) -> Vec<Answer<Frame>> {
        if self.connection != Some(connection) {
            return Vec::new();
        }
        self.connection = None;
        self.forget_input();
        let mut out = Output::default();
        self.relay.lost(is_on("dead-servers-blamed"), &mut out);
        if is_on("missed-changes-forgiven") {
            out.client.clear();
        }
        out.client
    }

    /// Ends the connection like `lost`, but the relay believes that the server has crashed, which may be
    /// wrong.
    pub(super) fn crashed(&mut self, connection: u64) -> Vec<Answer<Frame>> {
        if self.connection != Some(connection) || is_on("dead-servers-blamed") {
            return self.lost(connection);
        }
        self.connection = None;
        self.forget_input();
        let mut out = Output::default();
        self.relay.crashed(true, &mut out);
        if is_on("missed-changes-forgiven") {
            out.client.retain(|answer| *answer != Answer::Forget);
        }
        out.client
    }

    fn forget_input(&mut self) {
        self.input.clear();
        self.decoder = ReplyDecoder::new(ReplyLimits::default());
    }

    /// Passes the bytes from a server to the relay. Returns the answers for the application.
    pub(super) fn reads(
        &mut self,
        world: &mut World,
        connection: u64,
        bytes: &[u8],
    ) -> Result<Vec<Answer<Frame>>, Violation> {
        let mut answers = Vec::new();
        if self.connection == Some(connection) {
            self.input.extend_from_slice(bytes);
        }
        while self.connection == Some(connection) {
            let mut frame = match self.decoder.decode(&mut self.input) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => {
                    violation("protocol", format!("c{}: {error}", self.client))?;
                    break;
                }
            };
            world.line(format_args!("c{} reads {frame:?}", self.client));
            if let Frame::Error(text) = &frame
                && is_on("temporary-errors-passed-on")
            {
                frame = Frame::Error([b"ERR ", &text[..]].concat().into());
            }
            let mut out = Output::default();
            let result = self.relay.received(frame, &mut out);
            answers.extend(self.send(world, out));
            if result.is_err() {
                world.hang_up(connection);
                answers.extend(self.lost(connection));
            }
        }
        self.bugs.is_choosing &= answers.is_empty();
        Ok(answers)
    }

    /// Sends what the relay wants to send, and returns its answers.
    fn send(&mut self, world: &mut World, mut out: Output<Frame>) -> Vec<Answer<Frame>> {
        if self.relay.wants_session() {
            self.relay.offer_session(self.spare.take(), &mut out);
        }
        let answers = take(&mut out.client);
        if !self.relay.is_connected() {
            self.hang_up(world);
        }
        let Some(connection) = self.connection.filter(|_| !out.server.is_empty()) else { return answers };
        self.sent_at = world.now();
        // With a short timeout, a command is sometimes sent again while the first attempt is still on its
        // way.
        let is_patient = world.phase == Phase::Draining || self.prng.chance(0.7);
        self.patience = if is_patient { PATIENCE } else { self.prng.below(SECOND) };
        for mut words in split(&mut out.server) {
            self.is_watching |= words[0] == "watch" || words.iter().any(|word| word == "WATCHED");
            if words[0] == "exec" {
                self.was_exec_watched = take(&mut self.is_watching);
            }
            words.retain(|word| !self.leaves_out_stored || word != "STORED");
            self.bugs.spoil(&mut words);
            world.say(self.client, connection, &words.iter().map(|word| &**word).collect::<Vec<_>>());
        }
        answers
    }
}

impl Bugs {
    /// Applies the deliberate bugs of a relay to a command that the relay sends.
    fn spoil(&mut self, words: &mut Vec<String>) {
        let mut is_left_out = false;
        if words[0] == "SESSION" && words[1] == "USE" {
            let first: u64 = words[3].parse().expect("a number");
            self.session = Some((words[2].clone(), first - 1));
            is_left_out = is_on("repeats-unnumbered");
        } else if let Some((_, latest)) = &mut self.session {
            *latest += 1;
        }
        if words[0] == "multi" {
            is_left_out |=
                std::mem::replace(&mut self.has_begun, true) && is_on("transaction-without-beginning");
        }
        if words[0] == "ONCE" && is_on("stopped-commands-not-settled") {
            *words = something();
        }
        if words[0] == "xread" && is_on("new-entries-from-now") {
            *words.last_mut().expect("an id") = "$".to_owned();
        }
        if is_left_out {
            *words = something();
        }
    }
}

/// A command that changes nothing, but has an answer.
fn something() -> Vec<String> {
    ["exists", "nothing"].map(str::to_owned).to_vec()
}

pub(super) fn split(bytes: &mut BytesMut) -> Vec<Vec<String>> {
    let mut decoder = CommandDecoder::new(CommandLimits::default());
    let mut commands = Vec::new();
    while let Ok(Some(Incoming::Command(command))) = decoder.decode(bytes) {
        let words = command.arguments().iter().map(|word| String::from_utf8_lossy(word).into_owned());
        commands.push(words.collect());
    }
    commands
}

/// The commands in `bytes`, each after `change` was applied to it.
fn replaced(bytes: &mut BytesMut, change: impl Fn(&mut Vec<String>)) -> BytesMut {
    let mut changed = BytesMut::new();
    for mut words in split(bytes) {
        change(&mut words);
        encode_command(&mut changed, &words);
    }
    changed
}
