//! Records what the Rust relay does between a random application and a model of the cluster.
//!
//! Each step is a line with five fields between tabs: what happens, its argument, the bytes for the server,
//! the bytes for the client, and the state that the caller of the relay sees. `^` stands for a line end of
//! the protocol.

use std::fmt::Write as _;

use bytes::{Bytes, BytesMut};
use quorate_client::relay::{Answer, Output, RawReplies, RawReply, Relay, SESSION_TTL_MS};
use quorate_resp::{CommandDecoder, CommandLimits, Incoming, encode_command};

use crate::application::Application;
use crate::dice::Dice;
use crate::server::{Cluster, Connection};

/// The number of random steps while faults occur.
const TURNS: u64 = 150;
/// The limit of steps after the faults. By then, every command must have its answer.
const LAST_TURNS_MAX: u64 = 5_000;
/// A login of the relay itself.
const LOGIN: &str = "*2^$4^AUTH^$6^secret^";

struct Scenario {
    dice: Dice,
    relay: Relay,
    out: Output<RawReply>,
    application: Application,
    cluster: Cluster,
    connection: Option<Connection>,
    now_ms: u64,
    has_login: bool,
    record: String,
}

/// Shows the seed and the steps if the relay or the model panics.
impl Drop for Scenario {
    #[allow(clippy::print_stderr, reason = "it belongs to the output of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.record);
        }
    }
}

pub(crate) fn record(seed: u64) -> String {
    let mut dice = Dice(seed);
    let window = dice.pick(&[2, 3, 7, 1_000]);
    let mut scenario = Scenario::new(seed, window, dice);
    scenario.cluster.failures = scenario.dice.pick(&[0, 2, 6]);
    let (faults, crashes) = (scenario.dice.pick(&[3, 10, 20]), scenario.dice.pick(&[20, 90]));
    for _ in 0..TURNS {
        match scenario.dice.below(100) {
            _ if scenario.relay.is_over() => return std::mem::take(&mut scenario.record),
            roll if roll < faults => scenario.fail(crashes),
            // Most applications wait for their answers.
            roll if roll >= if scenario.relay.is_idle() { 65 } else { 94 } => scenario.send(),
            _ => scenario.proceed(),
        }
    }
    scenario.cluster.failures = 0;
    for _ in 0..LAST_TURNS_MAX {
        if scenario.relay.is_over() || scenario.relay.is_idle() {
            return std::mem::take(&mut scenario.record);
        }
        scenario.proceed();
    }
    panic!("a command gets no answer");
}

/// Records a scenario without faults, in which the application sends each pipeline after it has the answers
/// to the previous one.
pub(crate) fn record_pipelines(pipelines: &[&str]) -> String {
    let mut scenario = Scenario::new(0, 1_000, Dice(0));
    for pipeline in pipelines {
        let words = |command: &str| command.split(' ').map(str::to_owned).collect();
        scenario.pipeline(&pipeline.split(", ").map(words).collect::<Vec<_>>());
        while !scenario.relay.is_idle() {
            scenario.proceed();
        }
    }
    std::mem::take(&mut scenario.record)
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace("\r\n", "^")
}

fn bytes_of(text: &str) -> BytesMut {
    BytesMut::from(&*text.replace('^', "\r\n"))
}

impl Scenario {
    fn new(seed: u64, window: u64, mut dice: Dice) -> Self {
        Self {
            relay: Relay::new(window),
            out: Output::default(),
            application: Application::new(&mut dice),
            cluster: Cluster::default(),
            connection: None,
            now_ms: 0,
            has_login: dice.percent(20),
            record: format!("seed\t{seed}\t{window}\t\t\n"),
            dice,
        }
    }

    /// The application sends a few commands together.
    fn send(&mut self) {
        self.let_time_pass();
        let count = self.dice.pick(&[1, 1, 2, 4, 8]);
        let commands: Vec<_> = (0..count).map(|_| self.application.next_command(&mut self.dice)).collect();
        self.pipeline(&commands);
    }

    fn let_time_pass(&mut self) {
        if self.dice.percent(20) {
            self.now_ms += self.dice.pick(&[600, 2_000, SESSION_TTL_MS / 3, SESSION_TTL_MS]);
            self.relay.set_time(self.now_ms);
            self.note("time", &self.now_ms.to_string());
        }
    }

    fn pipeline(&mut self, commands: &[Vec<String>]) {
        let encoded = commands.iter().map(|words| {
            let mut bytes = BytesMut::new();
            encode_command(&mut bytes, words);
            bytes.freeze()
        });
        let encoded: Vec<Bytes> = encoded.collect();
        let text = shown(&encoded.concat());
        self.relay.pipeline(encoded, &mut self.out);
        self.note("client", &text);
    }

    /// Connects, runs commands, or reads replies.
    fn proceed(&mut self) {
        let Some(connection) = &mut self.connection else {
            if self.relay.needs_connection() {
                let login = if self.has_login { LOGIN } else { "" };
                let first: Vec<Bytes> =
                    self.has_login.then(|| bytes_of(login).freeze()).into_iter().collect();
                self.connection = Some(Connection::default());
                self.relay.connected(&first, &mut self.out);
                self.note("connected", login);
            }
            return;
        };
        for _ in 0..self.dice.pick(&[0, 1, 3, 20]) {
            connection.run_next(&mut self.cluster, &mut self.dice);
        }
        if self.dice.percent(10) {
            connection.publish();
        }
        let count = connection.replies.len().min(self.dice.pick(&[0, 1, 1, 3, 20]));
        let text: String = connection.replies.drain(..count).collect();
        let (mut bytes, mut replies) = (bytes_of(&text), RawReplies::default());
        while let Some(reply) = replies.decode(&mut bytes).expect("the model speaks the protocol") {
            if self.relay.received(reply, &mut self.out).is_err() {
                self.relay.lost(false, &mut self.out);
                break;
            }
        }
        if count > 0 {
            self.note("server", &text);
        }
    }

    /// Something goes wrong. `crashes` is the percentage of connections that end with a crash.
    fn fail(&mut self, crashes: u64) {
        self.let_time_pass();
        match self.dice.below(20) {
            0 => self.cluster.expire_sessions(),
            1 => {
                self.relay.give_up(&mut self.out);
                self.note("give up", "");
            }
            _ if self.connection.is_none() => {}
            _ if self.dice.percent(crashes) => {
                let is_soon = self.dice.percent(70);
                self.relay.crashed(is_soon, &mut self.out);
                self.note("crashed", if is_soon { "soon" } else { "" });
            }
            _ => {
                let is_alive = self.dice.percent(40);
                self.relay.lost(is_alive, &mut self.out);
                self.note("lost", if is_alive { "alive" } else { "" });
            }
        }
    }

    /// Records a step, and passes on what the relay has sent.
    fn note(&mut self, event: &str, argument: &str) {
        let Output { mut server, client } = std::mem::take(&mut self.out);
        self.connection.take_if(|_| !self.relay.is_connected());
        let mut sent = String::new();
        if let Some(connection) = &mut self.connection {
            sent = shown(&server);
            let mut decoder = CommandDecoder::new(CommandLimits::default());
            while let Ok(Some(Incoming::Command(command))) = decoder.decode(&mut server) {
                let words = command.arguments().iter().map(|word| shown(word).to_lowercase());
                connection.commands.push_back(words.collect());
            }
        }
        let answers = client.into_iter().map(|answer| match answer {
            Answer::Reply(RawReply(bytes)) => shown(&bytes),
            Answer::Status(text) => format!("+{text}^"),
            Answer::Refused(text) => format!("-{}^", shown(&text)),
            Answer::Forget => ">2^$10^invalidate^_^".to_owned(),
            Answer::Unknown => "?unknown^".to_owned(),
            Answer::Unsent => "?unsent^".to_owned(),
        });
        let answers: String = answers.collect();
        let state = [
            ("over", self.relay.is_over()),
            ("idle", self.relay.is_idle()),
            ("waiting", self.relay.is_waiting()),
            ("connected", self.relay.is_connected()),
            ("connect", self.relay.needs_connection()),
        ];
        let state: Vec<&str> = state.iter().filter(|(_, holds)| *holds).map(|(name, _)| *name).collect();
        writeln!(self.record, "{event}\t{argument}\t{sent}\t{answers}\t{}", state.join(" "))
            .expect("a string has room");
    }
}
