//! Simulates three applications with a database each, and an administrator who changes their limits and
//! policies.
//!
//! | database | settings | rule |
//! |---|---|---|
//! | cache | a limit, and changing policies | it stays within its limit, and loses no key while its policy forbids that |
//! | queue | a limit, and no eviction | it stays within its limit, and never loses a key |
//! | bystander | no limit, and a policy that evicts | it loses no key, unless the servers have a memory limit |
//!
//! A change of the policy whose outcome is unknown can still run later. So each change also writes its number
//! into the state, in the same transaction.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_keyspace::{Call, Command, Reply as Data, Transaction};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;

use super::PATIENCE;
use super::transactions::call;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::Micros;
use crate::world::{ClientIndex, Phase, World};

const CACHE: u8 = 9;
const QUEUE: u8 = 10;
const BYSTANDER: u8 = 11;
/// The limit of the cache and of the queue.
const LIMIT_BYTES: usize = 1_500;
const VALUE_BYTES: usize = 100;
/// The key in the bystander's database with the number of the latest change of the cache's policy.
const CHANGE: &str = "change";
/// The most writes of the applications that may wait for a reply.
const IN_FLIGHT_MAX: usize = 6;
/// The policies of the cache, and whether each evicts its keys, which have no TTL. The servers' own policies
/// evict only keys with a TTL.
const POLICIES: [(&str, bool); 6] = [
    ("allkeys-lru", true),
    ("allkeys-lfu", true),
    ("allkeys-random", true),
    ("noeviction", false),
    ("volatile-lfu", false),
    ("default", false),
];

type Keys = BTreeSet<Bytes>;

#[derive(Debug)]
pub struct Tenants {
    client: ClientIndex,
    prng: Prng,
    administrator: Option<u64>,
    /// The administrator's request without a reply.
    asked: Option<(u64, Micros, Question)>,
    applications: Option<u64>,
    in_flight: usize,
    /// The number of changes and writes so far, which makes them unique.
    count: u64,
    is_set_up: bool,
    /// The number of a change that has forbidden evictions, and the keys that the cache has had since.
    protected: Option<(u64, Keys)>,
    /// The keys that were seen in the queue, and in the bystander's database.
    seen: [Keys; 2],
}

#[derive(Clone, Copy, Debug)]
enum Question {
    SetUp,
    Change {
        number: u64,
        evicts: bool,
    },
    /// A change for the first version of the settings, as if it had waited in a stalled server.
    LateChange,
    Look,
}

pub(super) fn call_in(database: u8, words: &[&str]) -> Call {
    let mut call = call(words);
    call.database = database;
    call
}

fn set_limits(database: u8, bytes_max: usize, policy: &str) -> Call {
    call(&[
        "database",
        "setlimits",
        &database.to_string(),
        "maxmemory",
        &bytes_max.to_string(),
        "policy",
        policy,
    ])
}

fn keys_in(reply: Option<&Data>) -> Keys {
    let Some(Data::Array(keys)) = reply else { return Keys::new() };
    keys.iter()
        .filter_map(
            |key| if let Data::Value(key) = key { Some(key.to_bytes().into_owned().into()) } else { None },
        )
        .collect()
}

/// Fails if a key of `before` is missing in `now`. Otherwise remembers the keys.
fn keep(before: &mut Keys, now: Keys, name: &str) -> Result<(), Violation> {
    if let Some(key) = before.difference(&now).next() {
        return violation("databases", format!("the {name} has lost the key {key:?}"));
    }
    *before = now;
    Ok(())
}

impl Tenants {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self {
            client,
            prng,
            administrator: None,
            asked: None,
            applications: None,
            in_flight: 0,
            count: 0,
            is_set_up: false,
            protected: None,
            seen: Default::default(),
        }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        if world.phase == Phase::Draining {
            return;
        }
        if self.asked.is_some_and(|(_, at, _)| world.now() > at + PATIENCE) {
            for connection in [self.administrator, self.applications].into_iter().flatten() {
                world.hang_up(connection);
                self.lost(connection);
            }
        }
        if self.asked.is_none() {
            let connection = world.connect(&mut self.administrator, self.client, &mut self.prng);
            let ((question, operation), now) = (self.next_question(world), world.now());
            self.asked = world.ask(connection, operation).map(|tag| (tag, now, question));
        }
        if self.is_set_up && self.in_flight < IN_FLIGHT_MAX {
            self.write(world);
        }
    }

    fn next_question(&mut self, world: &World) -> (Question, Operation) {
        let transaction =
            |commands| Command::Transaction(Transaction { watched: Vec::new(), commands }.into());
        let write = |commands| Operation::Write(LoggedWrite::Plain(transaction(commands)));
        if !self.is_set_up {
            let limits =
                [set_limits(QUEUE, LIMIT_BYTES, "noeviction"), set_limits(BYSTANDER, 0, "allkeys-random")];
            let cap =
                call(&["database", "setlimits", &CACHE.to_string(), "maxmemory", &LIMIT_BYTES.to_string()]);
            return (Question::SetUp, write([&limits[..], &[cap]].concat()));
        }
        let [cache, queue, bystander] =
            [CACHE, QUEUE, BYSTANDER].map(|database| call_in(database, &["keys", "*"]));
        if self.prng.chance(0.7) {
            let change = call_in(BYSTANDER, &["get", CHANGE]);
            return (Question::Look, Operation::Read(transaction(vec![cache, queue, bystander, change])));
        }
        self.count += 1;
        let has_changed = world.effects().is_some_and(|it| it.machine().keyspace().limit_table().version > 0);
        if has_changed && self.count.is_multiple_of(8) {
            let late =
                ["database", "setlimits", &QUEUE.to_string(), "policy", "allkeys-random", "ifversion", "0"];
            return (Question::LateChange, write(vec![call(&late)]));
        }
        let (policy, evicts) = POLICIES[self.prng.index(POLICIES.len())];
        let note = call_in(BYSTANDER, &["set", CHANGE, &self.count.to_string()]);
        let commands = vec![cache, set_limits(CACHE, LIMIT_BYTES, policy), note];
        (Question::Change { number: self.count, evicts }, write(commands))
    }

    fn write(&mut self, world: &mut World) {
        let connection = world.connect(&mut self.applications, self.client, &mut self.prng);
        self.count += 1;
        let (database, key) = match self.prng.below(8) {
            0 => (QUEUE, self.count),
            1 => (BYSTANDER, self.count % 4),
            _ => (CACHE, self.count),
        };
        let set = Command::Single(call_in(database, &["set", &key.to_string(), &"v".repeat(VALUE_BYTES)]));
        self.in_flight +=
            usize::from(world.ask(connection, Operation::Write(LoggedWrite::Plain(set))).is_some());
    }

    pub(crate) fn answered(
        &mut self,
        world: &World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        if self.applications == Some(connection) {
            self.in_flight = self.in_flight.saturating_sub(1);
        }
        let is_awaited = |(asked, ..): &mut (u64, Micros, Question)| {
            self.administrator == Some(connection) && *asked == tag
        };
        let (Some((.., question)), Reply::Data(Data::Array(replies))) =
            (self.asked.take_if(is_awaited), reply)
        else {
            return Ok(());
        };
        match question {
            Question::SetUp => self.is_set_up = true,
            Question::Change { number, evicts } => {
                self.protected = (!evicts).then(|| (number, keys_in(replies.first())));
            }
            Question::LateChange if replies.first() == Some(&Data::Ok) => {
                return violation(
                    "databases",
                    "a late change of the settings has undone a newer one".to_owned(),
                );
            }
            Question::LateChange => {}
            Question::Look => return self.check(world, replies),
        }
        Ok(())
    }

    fn check(&mut self, world: &World, replies: &[Data]) -> Result<(), Violation> {
        let [cache, queue, bystander] = [0, 1, 2].map(|at| keys_in(replies.get(at)));
        // A write is refused only above the limit.
        if let Some(count) =
            [cache.len(), queue.len()].into_iter().find(|it| *it > LIMIT_BYTES / VALUE_BYTES + 1)
        {
            return violation("databases", format!("{count} keys exceed the limit of {LIMIT_BYTES} bytes"));
        }
        keep(&mut self.seen[0], queue, "queue")?;
        let flags = &world.options.faults.flags;
        // A server without memory left lowers the limit of its group too.
        if flags.memory_bytes_max.is_none() && world.options.faults.ailment.is_none() {
            keep(&mut self.seen[1], bystander, "database without a limit")?;
        }
        let is_latest = |number: u64| replies.get(3) == Some(&Data::bytes(number.to_string().as_bytes()));
        match self.protected.as_mut().filter(|(number, _)| is_latest(*number)) {
            Some((_, before)) => keep(before, cache, "cache without eviction"),
            None => Ok(()),
        }
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        if self.applications == Some(connection) {
            (self.applications, self.in_flight) = (None, 0);
        }
        if self.administrator == Some(connection) {
            (self.administrator, self.asked) = (None, None);
        }
    }
}
