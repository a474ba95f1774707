//! Simulates an application with its router, and checks the answers. The application numbers its writes, and
//! pipelines them.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_client::relay::UNSENT;
use quorate_resp::Frame;
use quorate_routing::{GroupSet, Output, Router};

use super::group::{Group, GroupConnection};
use crate::world::prng::Prng;

/// A script that writes a second key, which the command does not declare as a key.
const SCRIPT: &str = "redis.call('set', KEYS[1], 1) redis.call('set', ARGV[1], 1)";
/// A script that declares no key, so in database 0 it would count the keys of only one group.
const COUNTING_SCRIPT: &str = "return redis.call('dbsize')";
/// Keys with this prefix are written only in transactions.
pub(super) const OF_TRANSACTIONS: &str = "t";
/// The most commands that may wait for an answer.
const AHEAD_MAX: usize = 12;

/// What an answer means if it is no error.
#[derive(Debug)]
enum Expected {
    Database(u8),
    User(String),
    /// This write has run.
    Written(u64),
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
    pub(super) lines: Vec<GroupConnection>,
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
    /// The numbers of the application's writes that have run.
    pub(super) written: BTreeSet<u64>,
    /// Messages that the application must still get.
    pub(super) owed: BTreeSet<Bytes>,
}

impl Application {
    pub(super) fn new(groups: u8, serving: GroupSet, is_subscriber: bool) -> Self {
        Self {
            router: Router::new(groups, serving, "", None),
            out: Output::default(),
            lines: (0..groups).map(|_| GroupConnection::default()).collect(),
            is_subscriber,
            expected: VecDeque::new(),
            database: 0,
            user: String::new(),
            listens: false,
            stays: false,
            has_lost_setting: false,
            written: BTreeSet::new(),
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
        match prng.below(12) {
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
        let expected = self.expected.pop_front().ok_or_else(|| format!("{frame:?} answers no command"))?;
        let error = if let Frame::Error(text) = frame { Some(&text[..]) } else { None };
        let have = |change: &String| groups.iter().filter(|group| group.users.contains(change)).count();
        let is_right = match (&expected, error) {
            (_, Some(text)) if text.starts_with(b"WRONGGROUP") => false,
            (Expected::Written(number), _) => self.written.contains(number) == error.is_none(),
            (Expected::Changed(change), None) => have(change) == groups.len(),
            (Expected::Changed(change), Some(text)) => !text.starts_with(b"CLUSTERDOWN") || have(change) == 0,
            (Expected::Script, _) | (_, Some(_)) => true,
            (Expected::Count, None) => self.database != 0,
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
            | Expected::Changed(_)
            | Expected::Status(_)
            | Expected::Script
            | Expected::Count => {}
        }
        Ok(())
    }
}
