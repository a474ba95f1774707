//! Simulates an application that gives its commands sequence numbers, as the client libraries do. The
//! application has a relay, which continues through another proxy when its proxy crashes.
//!
//! Checks that each write runs once, in order and after the login, and that the application gets an error
//! only if a group was down or has lost the session, or if the write was retried for longer than the TTL of a
//! session. A write that was reported as not sent never runs.
//!
//! With parallel groups, only the writes of one group keep their order. Some proxies lack the setting, and
//! some applications have a client library that does not know it.

mod group_connection;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_client::relay::{self, Answer, Relay, SESSION_TTL_MS, UNSENT};
use quorate_keyspace::Sharding;
use quorate_raft::sabotage::is_on;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use quorate_routing::{EXTEND_EVERY_MS, GroupSet, Output, Router, ToGroups};

use super::commands_in;
use crate::migrations::cluster::BEGIN_MS;
use crate::world::prng::Prng;
use group_connection::{Group, GroupConnection, Ran};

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
/// The end of the id of a session in which a proxy offers parallel groups.
const OFFER: &str = ",parallel";

/// What the client library knows of parallel groups.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Library {
    /// No proxy has the setting.
    WithoutSetting,
    /// The client does not announce `PARALLEL`. It is modelled by hiding the offer from the relay.
    Unannounced,
    Parallel,
}

/// A connection to a proxy.
struct Connection {
    router: Router,
    out: Output,
    commands: VecDeque<Vec<String>>,
    connections: [GroupConnection; 2],
    extended_ms: u64,
}

struct Application {
    relay: Relay,
    out: relay::Output<Frame>,
    connection: Option<Connection>,
    /// For each outstanding answer, the number of the write that the answer confirms, if any.
    expected: VecDeque<Option<u64>>,
    /// When the application issued the command with this number.
    issued_ms: BTreeMap<u64, u64>,
    /// The group that gets most of the application's writes.
    usual: usize,
    /// The writes in transactions that watch a key.
    watching: BTreeSet<u64>,
    library: Library,
    /// The writes that have a part for each group.
    split: BTreeSet<u64>,
    /// The writes that have run in each group. `refused` has the writes that the application was told will
    /// never run.
    written: [BTreeSet<u64>; 2],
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
    /// The relay knows that the proxies crash, so it stops a command during which two proxies have crashed.
    /// No key is watched then, because a transaction behind a stopped `WATCH` would run.
    sees_crashes: bool,
}

pub(crate) fn run(seed: u64) -> Result<u64, String> {
    run_with(Prng::new(seed), Library::WithoutSetting)
}

pub(crate) fn run_parallel(seed: u64) -> Result<u64, String> {
    let mut prng = Prng::new(seed);
    let library = if prng.chance(0.2) { Library::Unannounced } else { Library::Parallel };
    run_with(prng, library)
}

fn run_with(mut prng: Prng, library: Library) -> Result<u64, String> {
    let application = Application {
        relay: Relay::new(prng.between(3, 100)),
        out: relay::Output::default(),
        connection: None,
        expected: VecDeque::new(),
        issued_ms: BTreeMap::new(),
        usual: 0,
        watching: BTreeSet::new(),
        library,
        split: BTreeSet::new(),
        written: Default::default(),
        refused: BTreeSet::new(),
    };
    let (is_rough, groups) = (prng.chance(0.5), [(); 2].map(|()| Group::new(BEGIN_MS)));
    let gives_up = is_rough && prng.chance(0.5);
    let changes_passwords = gives_up && prng.chance(0.5);
    let sees_crashes = library == Library::Parallel && !is_rough && prng.chance(0.5);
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
        sees_crashes,
    };
    while scenario.events < FAULTY_EVENTS || !scenario.application.expected.is_empty() {
        if scenario.events > LAST_EVENTS_MAX {
            return Err("an answer never comes".to_owned());
        }
        scenario.step()?;
    }
    Ok(scenario.application.written.iter().flatten().count() as u64)
}

impl Scenario {
    fn step(&mut self) -> Result<(), String> {
        self.events += 1;
        self.now_ms += self.prng.below(EVENT_MS_MAX);
        let (group, is_faulty) = (self.prng.below(2) as usize, self.events < FAULTY_EVENTS);
        match self.prng.below(1_000) {
            0..12 if is_faulty => self.disconnect(),
            12..18 if is_faulty => self.end_group_connection(group),
            18..21 if is_faulty && self.is_rough => {
                self.groups[group].is_up = false;
                self.end_group_connection(group);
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
                self.application.issued_ms.insert(self.events, self.now_ms);
                self.application.act(&mut self.prng, self.events, !self.gives_up && !self.sees_crashes);
            }
            180..220 if !self.orphans.is_empty() => {
                let at = self.prng.index(self.orphans.len());
                let (group, orphan) = &mut self.orphans[at];
                let (group, ran) = (*group, self.groups[*group].run_next(orphan, self.now_ms));
                self.orphans.retain(|(_, orphan)| !orphan.commands.is_empty());
                self.application.has_run(group, ran)?;
            }
            220..280 if self.gives_up && !self.groups[group].is_up => {
                self.application.connection.iter_mut().for_each(|it| it.connections[group].give_up());
            }
            280..320 if self.changes_passwords => {
                self.groups[group].refuses_logins = is_faulty && self.prng.chance(0.4);
            }
            320..325 if self.changes_passwords && is_faulty => {
                // Take this group down and end the sessions of the other group, so that the next session is
                // opened without this group.
                self.groups[group].is_up = false;
                self.end_group_connection(group);
                self.serving.set(group as u8 + 1, false);
                self.groups[1 - group].close_sessions(self.now_ms);
            }
            325..330 if self.changes_passwords && is_faulty => self.disconnect(),
            330..360 if self.changes_passwords => self.groups[group].is_up = true,
            // Faults are so frequent in these runs that one step per event would make no progress.
            _ if self.changes_passwords => (0..16).try_for_each(|step| self.pass_on(step % 2))?,
            _ => self.pass_on(group)?,
        }
        self.application.hear(self.now_ms, self.is_rough, self.sees_crashes)
    }

    fn disconnect(&mut self) {
        let Application { relay, out, connection, .. } = &mut self.application;
        let Some(Connection { connections, .. }) = connection.take() else { return };
        self.orphans
            .extend(connections.into_iter().enumerate().filter(|(_, orphan)| !orphan.commands.is_empty()));
        out.server.clear();
        if self.sees_crashes { relay.crashed(true, out) } else { relay.lost(false, out) }
    }

    /// Crashes a server of this group. The proxy's relay hides the crash from the router. But if the client
    /// numbers its commands itself, the router's connection to the group ends.
    fn end_group_connection(&mut self, group: usize) {
        let Some(Connection { router, connections, .. }) = &mut self.application.connection else { return };
        if connections[group].is_numbered() {
            self.orphans.push((group, std::mem::take(&mut connections[group])));
            router.lost(group as u8 + 1);
        }
    }

    /// Passes one command or answer to its next stage.
    fn pass_on(&mut self, group: usize) -> Result<(), String> {
        let Application { relay, out, connection, library, .. } = &mut self.application;
        if relay.needs_connection() {
            let sharding = Sharding::new(2, false).expect("few groups");
            let (mut router, connections) =
                (Router::new(sharding, self.serving, "", None), Default::default());
            if *library != Library::WithoutSetting && self.prng.chance(0.8) {
                router.set_parallel_groups(true);
            }
            *connection = Some(Connection {
                router,
                out: Output::default(),
                commands: VecDeque::new(),
                connections,
                extended_ms: self.now_ms,
            });
            relay.connected(&[LOGIN], out);
        }
        let Some(Connection { router, out: routed, commands, connections, extended_ms }) = connection else {
            return Ok(());
        };
        commands.extend(commands_in(&mut out.server).into_iter().map(|words| as_sent(words, *library)));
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
            2..5 => ran = self.groups[group].run_next(&mut connections[group], self.now_ms),
            5 | 6 => connections[group]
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
                    leaves = relay.received(as_read(frame, *library), out).is_err();
                }
                leaves |= router.is_over();
            }
        }
        for order in routed.to_groups.drain(..) {
            match order {
                ToGroups::Send(group, command) => {
                    connections[usize::from(group - 1)].commands.extend(commands_in(&mut command.into()));
                }
                ToGroups::Close(group) => connections[usize::from(group - 1)] = GroupConnection::default(),
            }
        }
        if leaves {
            self.disconnect();
        }
        self.application.has_run(group, ran)
    }
}

/// The command as the proxy reads it. A client without `PARALLEL` sends the whole id of its session, but no
/// announcement.
fn as_sent(mut words: Vec<String>, library: Library) -> Vec<String> {
    if library == Library::Unannounced && words[0] == "session" && words[1] == "use" {
        words[2] += OFFER;
    }
    words
}

/// The reply as the relay reads it.
fn as_read(frame: Frame, library: Library) -> Frame {
    if let (Frame::Bulk(id), Library::Unannounced) = (&frame, library) {
        return Frame::Bulk(id.slice_ref(id.strip_suffix(OFFER.as_bytes()).unwrap_or(id)));
    }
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
        let is_calm = number % 2_500 < 1_900 && self.library == Library::WithoutSetting;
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
            3 | 4 if self.library != Library::WithoutSetting => {
                self.split.insert(number);
                let [first, second] = KEYS.map(|key| format!("{{{key}}}{number}"));
                self.say(Some(number), &["del", &first, &second]);
            }
            _ => self.say(Some(number), &["rpush", key, &text]),
        }
    }

    fn has_run(&mut self, group: usize, ran: Option<Ran>) -> Result<(), String> {
        let Some(Ran { number, was_watched, has_login }) = ran else { return Ok(()) };
        let ordered =
            if self.library == Library::Parallel { &self.written[group..=group] } else { &self.written };
        match ordered.iter().filter_map(BTreeSet::last).max() {
            _ if self.written[group].contains(&number) => Err(format!("write {number} runs twice")),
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
                self.written[group].insert(number);
                Ok(())
            }
        }
    }

    /// Checks the application's answers. `is_rough` allows errors about a lost session, and `sees_crashes`
    /// allows commands that are stopped.
    fn hear(&mut self, now_ms: u64, is_rough: bool, sees_crashes: bool) -> Result<(), String> {
        for answer in std::mem::take(&mut self.out.client) {
            let number = self.expected.pop_front().ok_or("an answer without a command")?;
            let is_in = |writes: &BTreeSet<u64>| number.is_some_and(|number| writes.contains(&number));
            let (runs, is_split) = (self.written.iter().filter(|it| is_in(it)).count(), is_in(&self.split));
            let error = match &answer {
                Answer::Reply(Frame::Error(text)) | Answer::Refused(text) => super::text(text),
                Answer::Reply(_) | Answer::Status(_) | Answer::Forget | Answer::Unknown | Answer::Unsent => {
                    String::new()
                }
            };
            let is_stopped =
                sees_crashes && (error.starts_with("ERR not executed") || error.starts_with("EXECABORT"));
            let is_unexecuted = [UNSENT, "WRONGPASS"].iter().any(|it| error.contains(it))
                || is_split && error.starts_with("CROSSSLOT")
                || is_stopped;
            // A real library gives up before that, but this model has no time limit.
            let has_outlived_session = number.is_some_and(|it| now_ms > self.issued_ms[&it] + SESSION_TTL_MS);
            match answer {
                _ if (is_rough || has_outlived_session) && error.starts_with("SESSIONEXPIRED") => {}
                _ if is_rough && is_split && runs > 0 && error.starts_with("PARTIAL") => {}
                _ if sees_crashes && is_split && error.starts_with("INDOUBT") => {}
                _ if is_split && runs == 0 && error.contains("its retry was refused: CROSSSLOT") => {
                    self.refused.extend(number);
                }
                Answer::Reply(Frame::Integer(2)) if is_split && runs == 2 => {}
                Answer::Reply(Frame::Integer(_) | Frame::Array(_)) if !is_split && runs == 1 => {}
                Answer::Reply(Frame::Null) if is_in(&self.watching) && runs == 0 => {
                    self.refused.extend(number);
                }
                _ if is_unexecuted && runs == 0 => self.refused.extend(number),
                Answer::Reply(Frame::Simple(_)) | Answer::Status(_) if number.is_none() => {}
                Answer::Reply(_)
                | Answer::Status(_)
                | Answer::Refused(_)
                | Answer::Forget
                | Answer::Unknown
                | Answer::Unsent => {
                    return Err(format!("{number:?} is answered with {answer:?}"));
                }
            }
        }
        Ok(())
    }
}
