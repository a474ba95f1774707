//! Simulates an application with its router, and checks the answers. The application numbers its writes, and
//! pipelines them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_client::relay::UNSENT;
use quorate_keyspace::Sharding;
use quorate_keyspace::slots::slot_of;
use quorate_resp::Frame;
use quorate_routing::{GroupSet, Output, Router};

use super::group::{Group, GroupConnection};
use super::text;
use crate::world::prng::Prng;

/// A script that writes a second key, which the command does not declare as a key.
const SCRIPT: &str = "redis.call('set', KEYS[1], 1) redis.call('set', ARGV[1], 1)";
/// A script that declares no key, so in database 0 it would count the keys of only one group.
const COUNTING_SCRIPT: &str = "return redis.call('dbsize')";
/// Keys with this prefix are written only in transactions.
pub(super) const OF_TRANSACTIONS: &str = "t";
/// The number of keys that `MSET` writes. The value of key `m7` is the number of the write, followed by
/// `.m7`.
const MSET_KEYS: u64 = 12;
/// The most commands that may wait for an answer.
const AHEAD_MAX: usize = 12;

/// What an answer means if it is no error.
#[derive(Debug)]
enum Expected {
    Database(u8),
    User(String),
    /// This write has run.
    Written(u64),
    /// This `MSET` has written all these keys.
    Stored(u64, Vec<String>),
    /// The values of these keys.
    Values(Vec<String>),
    /// All groups have this change to the users.
    Changed(String),
    Listens(bool),
    Status(&'static str),
    Script,
    /// The number of all keys in the database.
    Count,
}

pub(super) struct Application {
    pub(super) router: Router,
    pub(super) out: Output,
    pub(super) connections: Vec<GroupConnection>,
    sharding: Sharding,
    is_subscriber: bool,
    expected: VecDeque<Expected>,
    /// The database and the user, according to the answers that the application has received.
    pub(super) database: u8,
    pub(super) user: String,
    listens: bool,
    /// The application has asked to subscribe, and has not asked to unsubscribe since.
    stays: bool,
    /// The last answer says that a `SELECT` or a login was given up, so the router must disconnect the
    /// application.
    pub(super) has_lost_setting: bool,
    is_parallel: bool,
    /// The numbers of the application's writes that have run, each with the number of keys that it has
    /// written.
    written: BTreeMap<u64, usize>,
    /// For each group, the number of the last write that has run there.
    last_in_group: BTreeMap<usize, u64>,
    /// The number of the last write that keeps its order even with parallel groups.
    last_ordered: u64,
    /// Messages that the application must still get.
    pub(super) owed: BTreeSet<Bytes>,
}

impl Application {
    pub(super) fn new(sharding: Sharding, serving: GroupSet, is_subscriber: bool, is_parallel: bool) -> Self {
        let mut router = Router::new(sharding, serving, "", None);
        router.set_parallel_groups(is_parallel);
        Self {
            router,
            out: Output::default(),
            connections: (0..sharding.groups()).map(|_| GroupConnection::default()).collect(),
            sharding,
            is_subscriber,
            expected: VecDeque::new(),
            database: 0,
            user: String::new(),
            listens: false,
            stays: false,
            has_lost_setting: false,
            is_parallel,
            written: BTreeMap::new(),
            last_in_group: BTreeMap::new(),
            last_ordered: 0,
            owed: BTreeSet::new(),
        }
    }

    pub(super) fn is_subscriber(&self) -> bool {
        self.is_subscriber
    }

    pub(super) fn is_idle(&self) -> bool {
        self.expected.is_empty()
    }

    /// Records that a group has published this message.
    pub(super) fn published(&mut self, message: &Bytes) {
        if self.listens && self.stays {
            self.owed.insert(message.clone());
        }
    }

    /// Records that this group has run the write with this number, and checks the order. `is_ordered` is set
    /// for a transaction and for `PUBLISH`.
    pub(super) fn has_written(
        &mut self,
        (number, keys): (u64, usize),
        group: usize,
        is_ordered: bool,
    ) -> Result<(), String> {
        let is_ordered = is_ordered || !self.is_parallel;
        let newest = self.written.last_key_value().map_or(0, |(newest, _)| *newest);
        let before_in_group = self.last_in_group.insert(group, number).unwrap_or(0);
        if before_in_group >= number || self.last_ordered > number || is_ordered && newest > number {
            return Err(format!("write {number} runs twice, or after a later one"));
        }
        self.last_ordered = if is_ordered { number } else { self.last_ordered };
        *self.written.entry(number).or_default() += keys;
        Ok(())
    }

    /// Sends an `MSET` or an `MGET`.
    fn use_several_keys(&mut self, prng: &mut Prng, number: u64) {
        let keys: Vec<String> =
            (0..prng.between(1, 4)).map(|_| format!("m{}", prng.below(MSET_KEYS))).collect();
        let (text, expected) = if prng.chance(0.7) {
            let pairs: Vec<String> = keys.iter().map(|key| format!("{key} {number}.{key}")).collect();
            (format!("mset {}", pairs.join(" ")), Expected::Stored(number, keys))
        } else {
            (format!("mget {}", keys.join(" ")), Expected::Values(keys))
        };
        self.say(expected, &text.split(' ').collect::<Vec<_>>());
    }

    /// Whether the proxy must refuse a command with these keys because of their slots.
    fn is_cross_slot(&self, keys: &[String]) -> bool {
        let slot = |key: &String| slot_of(key.as_bytes());
        !self.is_parallel
            && self.sharding.spreads(self.database)
            && keys.iter().any(|key| slot(key) != slot(&keys[0]))
    }

    /// Whether the answer to an `MSET` is true. `error` is empty if the answer is no error.
    fn is_stored_as_told(&self, number: u64, keys: &[String], error: &str) -> bool {
        let (written, is_refused) = (self.written.get(&number).copied(), self.is_cross_slot(keys));
        match error.split(' ').next() {
            _ if error.contains("CROSSSLOT") => is_refused && written.is_none(),
            Some("") => !is_refused && written == Some(keys.len()),
            Some("PARTIAL") => !is_refused && written.is_some(),
            Some("INDOUBT") => !is_refused,
            Some(_) | None => written.is_none(),
        }
    }

    fn are_values_of(&self, keys: &[String], answer: &Frame) -> bool {
        let is_of = |(value, key): (&Frame, &String)| {
            value.as_text().is_none_or(|value| text(value).ends_with(&format!(".{key}")))
        };
        let is_refused = self.is_cross_slot(keys);
        if let Frame::Array(values) = answer {
            return !is_refused && values.len() == keys.len() && values.iter().zip(keys).all(is_of);
        }
        matches!(answer, Frame::Error(error) if is_refused || !error.starts_with(b"CROSSSLOT"))
    }

    /// Checks the message that a group has pushed after its reply to the write with this number.
    fn is_invalidated(&self, number: u64) -> Result<(), String> {
        let is_own =
            |it: &Expected| matches!(it, Expected::Written(own) | Expected::Stored(own, _) if *own == number);
        match self.expected.iter().any(is_own) {
            true => Err(format!("a message overtakes the answer to write {number}")),
            false => Ok(()),
        }
    }

    fn say(&mut self, expected: Expected, words: &[&str]) {
        self.expected.push_back(expected);
        let words = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        self.router.command(Ok(words), &mut self.out);
    }

    /// Sends a random command or transaction. `number` is unique, and grows from call to call.
    pub(super) fn act(&mut self, prng: &mut Prng, number: u64) {
        let (text, key) = (number.to_string(), format!("k{}", prng.below(20)));
        if self.is_subscriber {
            if self.is_idle() && (!self.listens || prng.chance(0.1)) {
                self.stays = !self.listens;
                self.owed.clear();
                self.say(
                    Expected::Listens(self.stays),
                    &[if self.stays { "subscribe" } else { "unsubscribe" }, "news"],
                );
            }
            return;
        }
        match prng.below(18) {
            _ if self.expected.len() >= AHEAD_MAX => {}
            0 => {
                let database = prng.below(6).saturating_sub(2) as u8;
                self.say(Expected::Database(database), &["select", &database.to_string()]);
            }
            1 => self.say(Expected::User(text.clone()), &["auth", &text]),
            2 => self.say(Expected::Changed(text.clone()), &["acl", "setuser", &text]),
            3 if prng.chance(0.2) => self.say(Expected::Count, &["eval", COUNTING_SCRIPT, "0"]),
            3 => self.say(Expected::Script, &["eval", SCRIPT, "1", &key, &format!("k{}", prng.below(20))]),
            4..=6 => {
                self.say(Expected::Status("OK"), &["multi"]);
                self.say(Expected::Status("QUEUED"), &["publish", "news", &text]);
                self.say(Expected::Status("QUEUED"), &["set", &format!("{OF_TRANSACTIONS}{key}"), &text]);
                self.say(Expected::Written(number), &["exec"]);
            }
            7 => self.say(Expected::Written(number), &["publish", "news", &text]),
            8..=11 => self.use_several_keys(prng, number),
            _ => self.say(Expected::Written(number), &["set", &key, &text]),
        }
    }

    /// Checks an answer or a message.
    pub(super) fn reads(&mut self, frame: &Frame, groups: &[Group]) -> Result<(), String> {
        if let Frame::Array(parts) = frame
            && let [kind, _, Frame::Bulk(message)] = &parts[..]
            && *kind == Frame::bulk("message")
        {
            self.owed.remove(message);
            return if self.listens {
                Ok(())
            } else {
                Err("a message comes without a subscription".to_owned())
            };
        }
        if let Frame::Push(parts) = frame
            && let [_, Frame::Integer(number)] = parts[..]
        {
            return self.is_invalidated(number.cast_unsigned());
        }
        let expected = self.expected.pop_front().ok_or_else(|| format!("{frame:?} answers no command"))?;
        let error = if let Frame::Error(text) = frame { Some(&text[..]) } else { None };
        let have = |change: &String| groups.iter().filter(|group| group.users.contains(change)).count();
        let is_right = match (&expected, error) {
            (_, Some(text)) if text.starts_with(b"WRONGGROUP") => false,
            (_, Some(text)) if text.starts_with(b"CROSSSLOT") && !self.sharding.spreads(self.database) => {
                false
            }
            (Expected::Written(number), _) => self.written.contains_key(number) == error.is_none(),
            (Expected::Stored(number, keys), _) => {
                self.is_stored_as_told(*number, keys, &text(error.unwrap_or_default()))
            }
            (Expected::Values(keys), _) => self.are_values_of(keys, frame),
            (Expected::Changed(change), None) => have(change) == groups.len(),
            (Expected::Changed(change), Some(text)) => !text.starts_with(b"CLUSTERDOWN") || have(change) == 0,
            (Expected::Script, _) | (_, Some(_)) => true,
            (Expected::Count, None) => !self.sharding.spreads(self.database),
            (Expected::Status(text), None) => *frame == Frame::simple(text),
            (Expected::Database(_) | Expected::User(_), None) => *frame == Frame::simple("OK"),
            (Expected::Listens(_), None) => matches!(frame, Frame::Array(_)),
        };
        if !is_right {
            return Err(format!("{expected:?} is answered with {frame:?}"));
        }
        self.has_lost_setting = matches!(expected, Expected::Database(_) | Expected::User(_))
            && error.is_some_and(|text| text.starts_with(UNSENT.as_bytes()));
        match expected {
            _ if error.is_some() => {}
            Expected::Database(database) => self.database = database,
            Expected::User(user) => self.user = user,
            Expected::Listens(listens) => self.listens = listens,
            Expected::Written(_)
            | Expected::Stored(..)
            | Expected::Values(_)
            | Expected::Changed(_)
            | Expected::Status(_)
            | Expected::Script
            | Expected::Count => {}
        }
        Ok(())
    }
}
