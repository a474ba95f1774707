//! The commands that an application sends, the correct answers, and the data that the groups must have at the
//! end.

mod across_splits;
mod searches;

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::relay::UNSENT;
use quorate_keyspace::Sharding;
use quorate_resp::Frame;
use quorate_routing::GroupSet;

use super::Settings;
use crate::groups::text;
use crate::world::prng::Prng;
use crate::world::schedule::{Micros, SECOND};

/// The beginnings of errors after which a command never runs.
const NOT_EXECUTED: [&str; 5] = [UNSENT, "ERR not executed", "EXECABORT", "CLUSTERDOWN", "TRYAGAIN"];
/// The beginnings of errors after which a command may have run.
const IN_DOUBT: [&str; 3] = ["INDOUBT", "SESSIONEXPIRED", "PARTIAL"];

/// A command, and the answer that is right if nothing fails.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) command: String,
    pub(super) groups: GroupSet,
    pub(super) expected: Expected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Status(&'static str),
    /// The write with this number has run.
    Written(u64),
    /// The length of a list, which has all writes that were confirmed before, and none that was sent later.
    Length {
        least: usize,
        most: usize,
    },
    /// No element comes, so the answer is nil after this time.
    Timeout(Micros),
    /// The confirmation of a change to the subscriptions, or the answer to `PING` of a subscriber.
    Subscriber,
    Opened,
    Closed,
    /// The SHA-1 of the script that has just run.
    ScriptName,
    /// The answer of a script that the application has sent before, perhaps for another group.
    KnownScript,
    /// The write with this number names a closed session, so it must be refused.
    Expired(u64),
    /// An `MSET` with new keys in all groups.
    Stored,
    /// The `DEL` of those keys, with their number.
    Removed(usize),
    /// An answer that is checked only in runs with splits.
    AcrossSplits(across_splits::Check),
    Search(searches::Step),
}

/// What the application knows about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Unknown,
    Confirmed,
    Refused,
}

/// A sequence of commands that the application has begun, and continues with its next commands.
enum Sequel {
    /// The steps of a session that the application has opened for `ONCE`, with its id.
    Opened(String),
    Used(String),
    Closed(String),
    /// The SHA-1 of a script.
    Script(String),
    /// The remaining commands of a subscriber, in reverse order.
    Subscriber(Vec<&'static str>),
    /// The `DEL` that follows an `MSET` after a pause.
    Remove(Request),
    /// The cursor of a `SCAN`.
    Scan(String),
    /// The application has changed this list after `WATCH`, if both have succeeded.
    Watched {
        list: usize,
        has_failed: bool,
    },
}

#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct Workload {
    pub(super) database: u8,
    groups: u8,
    /// The application's lists, each with its group. The lists contain the numbers of the application's
    /// writes.
    pub(super) lists: Vec<(String, u8)>,
    /// For each write, the index of its list and its outcome. The index of a write is its number.
    writes: Vec<(usize, Fate)>,
    sequel: Option<Sequel>,
    /// A client library can continue on another connection without the application noticing.
    has_package: bool,
    /// Most commands of the application are blocking commands.
    is_worker: bool,
    /// The proxies divide commands.
    is_parallel: bool,
    /// The cluster keeps database 0 whole, so no command needs tags.
    is_whole: bool,
    /// The last `MSET` was confirmed.
    has_stored: bool,
    /// The final sharding, if the cluster is split during this run.
    sharding: Option<Sharding>,
    /// The lists that the current `KEYS` or `SCAN` must still return.
    unlisted: BTreeSet<String>,
    /// Only for an application that searches.
    document: Option<searches::Document>,
}

impl Workload {
    pub(super) fn new(application: usize, settings: Settings, has_package: bool, prng: &mut Prng) -> Self {
        let Settings { groups, is_parallel, is_whole, .. } = settings;
        let database = prng.chance(if settings.has_searches { 0.75 } else { 0.25 }).into();
        let is_worker = prng.chance(0.2);
        let keys = (0..40).map(|at| format!("list{application}.{at}"));
        let by_group: BTreeMap<u8, String> =
            keys.map(|key| (settings.sharding().group_of(database, key.as_bytes()), key)).collect();
        let lists = by_group.into_iter().map(|(group, key)| (key, group)).collect();
        let sharding = (settings.splits > 0).then(|| settings.sharding());
        Self {
            sharding,
            database,
            groups,
            lists,
            has_package,
            is_worker,
            is_parallel,
            is_whole,
            document: (settings.has_searches && database == 1).then(|| searches::Document::of(application)),
            ..Self::default()
        }
    }

    /// Whether the next commands depend on earlier commands.
    pub(super) fn continues(&self) -> bool {
        self.sequel.is_some()
    }

    /// Whether the next commands can use another connection.
    pub(super) fn may_reconnect(&self) -> bool {
        matches!(self.sequel, None | Some(Sequel::Scan(_)))
    }

    /// Records the end of the connection. The subscriptions have ended with it, and the server of the next
    /// connection may not know the application's script.
    pub(super) fn disconnected(&mut self) {
        self.sequel.take_if(|sequel| {
            matches!(sequel, Sequel::Script(_) | Sequel::Subscriber(_) | Sequel::Watched { .. })
        });
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.writes.iter().filter(|(_, fate)| *fate == Fate::Confirmed).count() as u64
    }

    /// The command with which each connection begins. Like many libraries, the application does not wait for
    /// the answer.
    pub(super) fn preparation(&self) -> Option<Request> {
        let command = format!("SELECT {}", self.database);
        (self.database != 0).then(|| self.request(0, command, Expected::Status("OK")))
    }

    /// The commands that the application sends next, all at once.
    pub(super) fn next(&mut self, prng: &mut Prng) -> Vec<Request> {
        let list = prng.index(self.lists.len());
        let key = self.lists[list].0.clone();
        if let Some(sequel) = self.sequel.take() {
            return self.go_on(sequel, list, prng);
        }
        if let Some(document) = self.document.as_mut().filter(|_| prng.chance(0.6)) {
            let steps = document.next(prng).into_iter();
            return steps
                .map(|(command, step)| self.request(list, command, Expected::Search(step)))
                .collect();
        }
        if self.sharding.is_some() && prng.chance(0.3) {
            return self.next_across_splits(list, prng);
        }
        match if self.is_worker && prng.chance(0.7) { 3 } else { prng.below(24) } {
            0 => vec![self.request_for_all("PING", Expected::Status("PONG"))],
            1 => self.begin_subscriptions(prng),
            2 => vec![self.request_for_all("SESSION OPEN TTL 600000", Expected::Opened)],
            3 => {
                let seconds = prng.between(1, 20);
                vec![self.request(
                    list,
                    format!("BLPOP {{{key}}}.empty {seconds}"),
                    Expected::Timeout(seconds * SECOND),
                )]
            }
            4 => vec![self.length(list)],
            5 | 21 => {
                let other = prng.index(self.lists.len());
                let pairs =
                    [list, other].map(|list| [self.length(list), self.write(list, "", Expected::Written)]);
                pairs.into_iter().flatten().collect()
            }
            6..9 => self.transaction(list, "EXEC".to_owned()),
            9..12 => {
                (0..3).map(|_| self.write(prng.index(self.lists.len()), "", Expected::Written)).collect()
            }
            12 => {
                let script = format!("return(redis.sha1hex(ARGV[1]))--{}", prng.draw());
                vec![self.request(list, format!("EVAL {script} 1 {key} {script}"), Expected::ScriptName)]
            }
            // Like `FLUSHALL`, this is a write to all groups, but it leaves the lists intact.
            13 | 22 => {
                let read = prng.chance(0.5).then(|| self.length(list));
                let flush = self.request_for_all("FUNCTION FLUSH", Expected::Status("OK"));
                read.into_iter().chain([flush]).collect()
            }
            14..18 if self.is_parallel || self.is_whole => self.store_and_remove(prng),
            18..21 if self.is_parallel => {
                (0..12).map(|_| self.write(prng.index(self.lists.len()), "", Expected::Written)).collect()
            }
            _ => vec![self.write(list, "", Expected::Written)],
        }
    }

    /// Two commands that are divided. If a part of the `DEL` ran twice, or before the `MSET`, its count would
    /// be too low.
    fn store_and_remove(&mut self, prng: &mut Prng) -> Vec<Request> {
        let suffix = prng.draw();
        let own = self.lists.iter().map(|(list, _)| format!("{{{list}}}.{suffix}"));
        let keys: Vec<String> = own.chain([format!("other.{suffix}")]).collect();
        self.has_stored = false;
        vec![
            self.request_for_all(&format!("MSET {} 1", keys.join(" 1 ")), Expected::Stored),
            self.request_for_all(&format!("DEL {}", keys.join(" ")), Expected::Removed(keys.len())),
        ]
    }

    fn request(&self, list: usize, command: String, expected: Expected) -> Request {
        // A proxy hears of a child from its parent.
        let groups =
            std::iter::successors(Some(self.lists[list].1), |group| self.sharding?.parent_of(*group));
        Request { command, groups: groups.collect(), expected }
    }

    fn request_for_all(&self, command: &str, expected: Expected) -> Request {
        Request { command: command.to_owned(), groups: (1..=self.groups).collect(), expected }
    }

    fn write(&mut self, list: usize, prefix: &str, expected: impl FnOnce(u64) -> Expected) -> Request {
        let number = self.writes.len() as u64;
        self.writes.push((list, Fate::Unknown));
        self.request(list, format!("{prefix}RPUSH {} {number}", self.lists[list].0), expected(number))
    }

    fn length(&self, list: usize) -> Request {
        let count = |fate| self.writes.iter().filter(|write| **write == (list, fate)).count();
        let (least, unknown) = (count(Fate::Confirmed), count(Fate::Unknown));
        let command = format!("LLEN {}", self.lists[list].0);
        self.request(list, command, Expected::Length { least, most: least + unknown })
    }

    fn transaction(&mut self, list: usize, end: String) -> Vec<Request> {
        let written = Expected::Written(self.writes.len() as u64);
        let write = self.write(list, "", |_| Expected::Status("QUEUED"));
        vec![
            self.request(list, "MULTI".to_owned(), Expected::Status("OK")),
            write,
            self.request(list, end, written),
        ]
    }

    /// Changes subscriptions of both kinds, and ends all of them. Each of these commands has one answer.
    fn begin_subscriptions(&mut self, prng: &mut Prng) -> Vec<Request> {
        let changes = ["SUBSCRIBE a", "SSUBSCRIBE s", "UNSUBSCRIBE", "SUNSUBSCRIBE", "PING"];
        let mut commands = vec!["UNSUBSCRIBE", "SUNSUBSCRIBE"];
        prng.shuffle(&mut commands);
        commands.extend((0..prng.below(4)).map(|_| changes[prng.below(5) as usize]));
        commands.push(changes[prng.below(2) as usize]);
        self.go_on(Sequel::Subscriber(commands), 0, prng)
    }

    fn go_on(&mut self, sequel: Sequel, list: usize, prng: &mut Prng) -> Vec<Request> {
        match sequel {
            Sequel::Opened(id) => {
                let once = format!("ONCE {id} 1 0 ");
                self.sequel = Some(Sequel::Used(id));
                // In a sharded cluster, `ONCE` wraps only single commands.
                if self.groups == 1 && prng.chance(0.7) {
                    return self.transaction(list, once + "EXEC");
                }
                vec![self.write(list, &once, Expected::Written)]
            }
            Sequel::Used(id) => {
                let close = self.request_for_all(&format!("SESSION CLOSE {id}"), Expected::Closed);
                self.sequel = Some(Sequel::Closed(id));
                vec![close]
            }
            Sequel::Closed(id) => vec![self.write(list, &format!("ONCE {id} 2 1 "), Expected::Expired)],
            Sequel::Script(name) => {
                self.sequel = prng.chance(0.6).then(|| Sequel::Script(name.clone()));
                vec![self.request(
                    list,
                    format!("EVALSHA {name} 1 {} text", self.lists[list].0),
                    Expected::KnownScript,
                )]
            }
            Sequel::Remove(request) => vec![request],
            Sequel::Scan(cursor) => vec![self.scan(&cursor)],
            Sequel::Watched { list, has_failed } => self.end_watch(list, has_failed),
            Sequel::Subscriber(mut commands) => {
                let next = commands.split_off(prng.index(commands.len()));
                self.sequel = (!commands.is_empty()).then_some(Sequel::Subscriber(commands));
                next.iter().rev().map(|command| self.request_for_all(command, Expected::Subscriber)).collect()
            }
        }
    }

    /// Checks an answer. Returns true for the expected answer, and false for a failure that can happen during
    /// an outage.
    ///
    /// # Errors
    /// If no outage can explain the answer.
    pub(super) fn answered(&mut self, request: &Request, answer: &Frame) -> Result<bool, String> {
        if let (Some(Sequel::Watched { has_failed, .. }), Frame::Error(_)) = (&mut self.sequel, answer) {
            *has_failed = true;
        }
        let error = if let Frame::Error(error) = answer { text(error) } else { String::new() };
        let is_among = |beginnings: &[&str]| beginnings.iter().any(|beginning| error.starts_with(beginning));
        match (request.expected, answer) {
            (Expected::Expired(number), _) if error.starts_with("SESSIONEXPIRED") => {
                self.settle(number, Fate::Refused);
            }
            _ if error.starts_with("PARTIAL") && error.contains("STORED") => {
                return Err(format!("{} has run only in the upgraded groups", request.command));
            }
            (Expected::Written(number), _) if is_among(&NOT_EXECUTED) => {
                self.settle(number, Fate::Refused);
                return Ok(false);
            }
            _ if is_among(&NOT_EXECUTED) || is_among(&IN_DOUBT) => return Ok(false),
            (Expected::AcrossSplits(check), _) => self.check_across_splits(check, request, answer)?,
            (Expected::Search(step), _)
                if self.document.as_mut().is_some_and(|it| it.accepts(step, answer)) => {}
            // The session was not closed, because of an outage.
            (Expected::Expired(_), Frame::Integer(_)) => return Ok(false),
            (Expected::Written(number), Frame::Integer(_) | Frame::Array(_)) => {
                self.settle(number, Fate::Confirmed);
            }
            (Expected::Opened, Frame::Bulk(id)) => self.sequel = Some(Sequel::Opened(text(id))),
            (Expected::ScriptName, Frame::Bulk(name)) => self.sequel = Some(Sequel::Script(text(name))),
            (Expected::KnownScript, _) if self.has_package && error.starts_with("NOSCRIPT") => {
                return Ok(false);
            }
            (Expected::Stored, Frame::Simple(_)) => self.has_stored = true,
            (Expected::Removed(keys), Frame::Integer(count)) if !self.has_stored || *count == keys as i64 => {
            }
            (Expected::Status(status), _) if *answer == Frame::simple(status) => {}
            (Expected::Length { least, most }, Frame::Integer(length))
                if (least as i64..=most as i64).contains(length) => {}
            (Expected::Timeout(_), Frame::Null)
            | (Expected::KnownScript, Frame::Bulk(_))
            | (Expected::Subscriber, Frame::Array(_) | Frame::Simple(_))
            | (Expected::Closed, Frame::Simple(_)) => {}
            _ => return Err(format!("{} is answered with {answer:?}", request.command)),
        }
        Ok(true)
    }

    fn settle(&mut self, number: u64, fate: Fate) {
        self.writes[number as usize].1 = fate;
    }

    /// Checks the numbers that one of the application's lists has at the end.
    pub(super) fn check_list(&self, list: usize, numbers: &[u64]) -> Result<(), String> {
        for (number, (_, fate)) in (0..).zip(&self.writes).filter(|(_, (own, _))| *own == list) {
            let runs = numbers.iter().filter(|other| **other == number).count();
            if !matches!((fate, runs), (Fate::Confirmed, 1) | (Fate::Refused, 0) | (Fate::Unknown, 0 | 1)) {
                return Err(format!(
                    "write {number} is {fate:?}, and is {runs} times in {}",
                    self.lists[list].0
                ));
            }
        }
        let confirmed = numbers.iter().filter(|number| self.writes[**number as usize].1 == Fate::Confirmed);
        if confirmed.is_sorted() {
            Ok(())
        } else {
            Err(format!("the writes to {} are out of order", self.lists[list].0))
        }
    }
}
