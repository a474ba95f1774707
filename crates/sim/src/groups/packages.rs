//! Simulates an application that gives its commands sequence numbers, as the client libraries do. The
//! application has a relay, which continues through another proxy when its proxy crashes.
//!
//! Checks that each write runs once, in order and after the login, and that the application gets an error
//! only if a group was down or has lost the session. A write that was reported as not sent never runs.

mod line;

use std::collections::{BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_client::relay::{self, Answer, Relay, UNSENT};
use quorate_raft::sabotage::is_on;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use quorate_routing::{EXTEND_EVERY_MS, GroupSet, Output, Router, ToGroups};

use super::commands_in;
use crate::world::prng::Prng;
use line::{Group, GroupConnection, Ran};

const BEGIN_MS: u64 = 1_800_000_000_000;
/// The number of events with faults. Together they last several times the TTL of a session.
const FAULTY_EVENTS: u64 = 5_000;
const EVENT_MS_MAX: u64 = 800;
const LAST_EVENTS_MAX: u64 = 50_000;
/// One key in each group.
const KEYS: [&str; 2] = ["b", "a"];
/// The most commands that may wait for an answer.
const AHEAD_MAX: usize = 6;
/// Each connection begins with this command.
const LOGIN: Bytes = Bytes::from_static(b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n");

/// A connection to a proxy.
struct Connection {
    router: Router,
    out: Output,
    commands: VecDeque<Vec<String>>,
    lines: [GroupConnection; 2],
    extended_ms: u64,
}

struct Application {
    relay: Relay,
    out: relay::Output<Frame>,
    connection: Option<Connection>,
    /// For each outstanding answer, the number of the write that the answer confirms, if any.
    expected: VecDeque<Option<u64>>,
    /// The group that gets most of the application's writes.
    usual: usize,
    /// The writes in transactions that watch a key.
    watching: BTreeSet<u64>,
    /// The writes that have run. `refused` has the writes that the application was told will never run.
    written: BTreeSet<u64>,
    refused: BTreeSet<u64>,
}

struct Scenario {
    prng: Prng,
    now_ms: u64,
    events: u64,
    groups: [Group; 2],
    /// The available groups, as far as the proxies know.
    serving: GroupSet,
    application: Application,
    /// The group connections of proxies that have crashed, with their groups. Their commands can still
    /// arrive.
    orphans: Vec<(usize, GroupConnection)>,
    /// In this run, groups also crash and lose sessions.
    is_rough: bool,
    /// In this run, proxies give up commands before a group is back. No key is watched then, because a
    /// transaction behind a refused `WATCH` would run, as in Redis.
    gives_up: bool,
    /// Groups refuse the login for a while, and the application changes between the groups all the time.
    changes_passwords: bool,
}

pub(super) fn run(seed: u64) -> Result<u64, String> {
    let mut prng = Prng::new(seed);
    let application = Application {
        relay: Relay::new(prng.between(3, 100)),
        out: relay::Output::default(),
        connection: None,
        expected: VecDeque::new(),
        usual: 0,
        watching: BTreeSet::new(),
        written: BTreeSet::new(),
        refused: BTreeSet::new(),
    };
    let (is_rough, groups) = (prng.chance(0.5), [(); 2].map(|()| Group::new(BEGIN_MS)));
    let gives_up = is_rough && prng.chance(0.5);
    let changes_passwords = gives_up && prng.chance(0.5);
    let mut scenario = Scenario {
        prng,
        now_ms: BEGIN_MS,
        events: 0,
        groups,
        serving: (1..=2).collect(),
        application,
        orphans: Vec::new(),
        is_rough,
        gives_up,
        changes_passwords,
    };
    while scenario.events < FAULTY_EVENTS || !scenario.application.expected.is_empty() {
        if scenario.events > LAST_EVENTS_MAX {
            return Err("an answer never comes".to_owned());
        }
        scenario.step()?;
    }
    Ok(scenario.application.written.len() as u64)
}

impl Scenario {
    fn step(&mut self) -> Result<(), String> {
        self.events += 1;
        self.now_ms += self.prng.below(EVENT_MS_MAX);
        let (group, is_faulty) = (self.prng.below(2) as usize, self.events < FAULTY_EVENTS);
        match self.prng.below(1_000) {
            0..12 if is_faulty => self.disconnect(),
            12..18 if is_faulty => self.end_line(group),
            18..21 if is_faulty && self.is_rough => {
                self.groups[group].is_up = false;
                self.end_line(group);
            }
            21..26 if is_faulty && self.is_rough => self.groups[group].close_sessions(self.now_ms),
            26..46 => self.groups[group].is_up = true,
            46..80 => {
                self.serving =
                    (1..).zip(&self.groups).filter(|(_, it)| it.is_up).map(|(number, _)| number).collect();
            }
            80..180 if is_faulty => {
                if self.changes_passwords {
                    self.application.usual = group;
                }
                self.application.act(&mut self.prng, self.events, !self.gives_up);
            }
            180..220 if !self.orphans.is_empty() => {
                let at = self.prng.below(self.orphans.len() as u64) as usize;
                let (group, line) = &mut self.orphans[at];
                let ran = self.groups[*group].run_next(line, self.now_ms);
                self.orphans.retain(|(_, line)| !line.commands.is_empty());
                self.application.has_run(ran)?;
            }
            220..280 if self.gives_up && !self.groups[group].is_up => {
                self.application.connection.iter_mut().for_each(|it| it.lines[group].give_up());
            }
            280..320 if self.changes_passwords => {
                self.groups[group].refuses_logins = is_faulty && self.prng.chance(0.4);
            }
            320..325 if self.changes_passwords && is_faulty => {
                // Take this group down and end the sessions of the other group, so that the next session is
                // opened without this group.
                self.groups[group].is_up = false;
                self.end_line(group);
                self.serving.set(group as u8 + 1, false);
                self.groups[1 - group].close_sessions(self.now_ms);
            }
            325..330 if self.changes_passwords && is_faulty => self.disconnect(),
            330..360 if self.changes_passwords => self.groups[group].is_up = true,
            // Faults are so frequent in these runs that one step per event would make no progress.
            _ if self.changes_passwords => (0..16).try_for_each(|step| self.pass_on(step % 2))?,
            _ => self.pass_on(group)?,
        }
        self.application.hear().or_else(|error| {
            if self.is_rough && error.starts_with("SESSIONEXPIRED") { Ok(()) } else { Err(error) }
        })
    }

    fn disconnect(&mut self) {
        let Application { relay, out, connection, .. } = &mut self.application;
        let Some(Connection { lines, .. }) = connection.take() else { return };
        self.orphans.extend(lines.into_iter().enumerate().filter(|(_, line)| !line.commands.is_empty()));
        out.server.clear();
        relay.lost(false, out);
    }

    /// Crashes a server of this group. The proxy's relay hides the crash from the router. But if the client
    /// numbers its commands itself, the router's connection to the group ends.
    fn end_line(&mut self, group: usize) {
        let Some(Connection { router, lines, .. }) = &mut self.application.connection else { return };
        if lines[group].is_numbered() {
            self.orphans.push((group, std::mem::take(&mut lines[group])));
            router.lost(group as u8 + 1);
        }
    }

    /// Passes one command or answer to its next stage.
    fn pass_on(&mut self, group: usize) -> Result<(), String> {
        let Application { relay, out, connection, .. } = &mut self.application;
        if relay.needs_connection() {
            let (router, lines) = (Router::new(2, self.serving, "", None), Default::default());
            *connection = Some(Connection {
                router,
                out: Output::default(),
                commands: VecDeque::new(),
                lines,
                extended_ms: self.now_ms,
            });
            relay.connected(&[LOGIN], out);
        }
        let Some(Connection { router, out: routed, commands, lines, extended_ms }) = connection else {
            return Ok(());
        };
        commands.extend(commands_in(&mut out.server));
        let (mut ran, mut leaves) = (None, false);
        match self.prng.below(8) {
            0 if self.now_ms >= *extended_ms + EXTEND_EVERY_MS => {
                *extended_ms = self.now_ms;
                router.extend_session(routed);
            }
            0 => router.serving(self.serving, routed),
            1 => commands
                .drain(..)
                .for_each(|words| router.command(Ok(words.into_iter().map(Bytes::from).collect()), routed)),
            2..5 => ran = self.groups[group].run_next(&mut lines[group], self.now_ms),
            5 | 6 => lines[group]
                .replies
                .pop_front()
                .into_iter()
                .for_each(|reply| router.received(group as u8 + 1, reply, routed)),
            // Later writes often run before the application has read a refusal.
            _ if self.changes_passwords && self.prng.chance(0.9) => {}
            _ => {
                let mut decoder = ReplyDecoder::new(ReplyLimits::default());
                while !leaves
                    && let Some(frame) =
                        decoder.decode(&mut routed.client).map_err(|error| error.to_string())?
                {
                    leaves = relay.received(as_read(frame), out).is_err();
                }
                leaves |= router.is_over();
            }
        }
        for order in routed.lines.drain(..) {
            match order {
                ToGroups::Send(group, command) => {
                    lines[usize::from(group - 1)].commands.extend(commands_in(&mut command.into()));
                }
                ToGroups::Close(group) => lines[usize::from(group - 1)] = GroupConnection::default(),
            }
        }
        if leaves {
            self.disconnect();
        }
        self.application.has_run(ran)
    }
}

/// The reply as the relay reads it. Only a deliberate bug changes it.
fn as_read(frame: Frame) -> Frame {
    let is_unsent = matches!(&frame, Frame::Error(text) if text.starts_with(UNSENT.as_bytes()));
    if is_unsent && is_on("unsent-is-an-answer") {
        Frame::Error(format!("ERR {UNSENT}").into())
    } else {
        frame
    }
}

impl Application {
    fn say(&mut self, confirms: Option<u64>, words: &[&str]) {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, words);
        self.expected.push_back(confirms);
        self.relay.command(bytes.freeze(), &mut self.out);
    }

    /// Sends a random command or transaction. `number` grows from call to call.
    fn act(&mut self, prng: &mut Prng, number: u64, may_watch: bool) {
        if self.expected.len() >= AHEAD_MAX {
            return;
        }
        // For longer than the TTL of a session, the application uses only one group.
        let is_calm = number % 2_500 < 1_900;
        self.usual = if is_calm { self.usual } else { prng.below(2) as usize };
        let (key, text) = (KEYS[self.usual], number.to_string());
        match prng.below(10) {
            0 => self.say(None, &["ping"]),
            kind @ (1 | 2) => {
                if kind == 1 && may_watch {
                    self.watching.insert(number);
                    self.say(None, &["watch", key]);
                }
                self.say(None, &["multi"]);
                self.say(None, &["rpush", key, &text]);
                self.say(Some(number), &["exec"]);
            }
            _ => self.say(Some(number), &["rpush", key, &text]),
        }
    }

    fn has_run(&mut self, ran: Option<Ran>) -> Result<(), String> {
        let Some(Ran { number, was_watched, has_login }) = ran else { return Ok(()) };
        match self.written.last() {
            _ if self.written.contains(&number) => Err(format!("write {number} runs twice")),
            _ if self.refused.contains(&number) => {
                Err(format!("write {number} runs although it was refused"))
            }
            _ if !has_login => Err(format!("write {number} runs without the login")),
            _ if self.watching.contains(&number) && !was_watched => {
                Err(format!("write {number} runs although its key is not watched"))
            }
            Some(last) if *last > number && self.expected.contains(&Some(number)) => {
                Err(format!("write {number} runs after a later one"))
            }
            Some(_) | None => {
                self.written.insert(number);
                Ok(())
            }
        }
    }

    /// Checks the application's answers. Also returns `Err` if an answer is `SESSIONEXPIRED`.
    fn hear(&mut self) -> Result<(), String> {
        let is_unexecuted =
            |text: &[u8]| [UNSENT, "WRONGPASS"].iter().any(|it| super::text(text).contains(it));
        let mut result = Ok(());
        for answer in self.out.client.drain(..) {
            match (self.expected.pop_front().ok_or("an answer without a command")?, answer) {
                (_, Answer::Reply(Frame::Error(text))) if text.starts_with(b"SESSIONEXPIRED") => {
                    result = Err(super::text(&text));
                }
                (Some(number), Answer::Reply(Frame::Integer(_) | Frame::Array(_)))
                    if self.written.contains(&number) => {}
                (Some(number), Answer::Reply(Frame::Null))
                    if self.watching.contains(&number) && !self.written.contains(&number) =>
                {
                    self.refused.insert(number);
                }
                (number, Answer::Reply(Frame::Error(text)) | Answer::Refused(text))
                    if is_unexecuted(&text)
                        && !number.is_some_and(|number| self.written.contains(&number)) =>
                {
                    self.refused.extend(number);
                }
                (None, Answer::Reply(Frame::Simple(_))) => {}
                (expected, answer) => return Err(format!("{expected:?} is answered with {answer:?}")),
            }
        }
        result
    }
}
