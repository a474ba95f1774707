//! Simulates a client that uses transactions, `WATCH`, scripts and keys with a TTL, and checks that
//! transactions are atomic and isolated. The checks need no search: each read must show a state that complete
//! transactions could have produced.
//!
//! - A transaction increments a shared counter and the client's own counter. So the shared counter is always
//!   the sum of the clients' counters.
//! - A second shared counter is read, increased in the client, and set in a transaction that watches it. A
//!   lost update would make this counter smaller than the sum.
//! - A script increments a third pair of counters, and sometimes exceeds its budget after the first
//!   increment. What the script stores also depends on the order of a table and on a random number.
//! - A list, a hash, a set and a sorted set hold the same elements (`mirrors.rs`).
//! - The client follows the change feed of all keys (`followers.rs`).
//! - Clients compete for a lease: a key with a TTL that is only set if it is missing
//!   ([`crate::checks::leases`]).

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_keyspace::{Call, Command, Keyspace, Reply as Data, Transaction, WatchedKey};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;

use super::PATIENCE;
use super::followers::{Asked, Follower};
use super::mirrors;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::Micros;
use crate::world::{ClientIndex, Phase, World};

/// The longest TTL of a lease or a cached value, in milliseconds.
const TTL_MS_MAX: u64 = 1_500;
/// The number of keys in the cache. Its values fill the memory, so that keys must be evicted.
const CACHE_KEYS: u64 = 50;

const LEASE: &str = "lease";
/// For each kind of counter: the key of the shared counter, and the prefix of the clients' own keys.
pub(super) const SUMS: [(&str, &str); 3] =
    [("counted", "counted."), ("watched", "watched."), (SCRIPTED, "scripted.")];
/// The key of the shared counter that the script increments.
pub(crate) const SCRIPTED: &str = "scripted";
/// Increments two counters.
const SCRIPT: &str = "
    local sum, order = redis.call('incr', KEYS[1]), {}
    for name in pairs({a = 1, b = 2, c = 3, [sum] = 4}) do order[#order + 1] = tostring(name) end
    redis.call('set', 'order', table.concat(order) .. math.random())
    if sum % 5 == tonumber(ARGV[1]) then local endless = ('x'):rep(2 ^ 30) end
    return redis.call('incr', KEYS[2])
";

#[derive(Debug)]
pub struct TransactionClient {
    client: ClientIndex,
    prng: Prng,
    connection: Option<u64>,
    /// Requests without a reply: tag, what was asked, and when.
    asked: VecDeque<(u64, Question, Micros)>,
    watched: Option<WatchedKey>,
    tokens: u64,
    follower: Follower,
}

#[derive(Clone, Debug)]
enum Question {
    /// The reply needs no check and no further request.
    Other,
    Watch,
    /// The watched counter after `WATCH`.
    Watched,
    Sums,
    Mirrors,
    Follow(Asked),
    /// Reads the lease.
    Lease,
    /// Sets the lease to this token.
    Acquire(Bytes),
}

pub(super) fn call(words: &[&str]) -> Call {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    Command::of(&words).expect("a valid command").calls()[0].clone()
}

pub(crate) fn transaction(commands: Vec<Call>) -> Command {
    Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands }))
}

impl TransactionClient {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self {
            client,
            prng,
            connection: None,
            asked: VecDeque::new(),
            watched: None,
            tokens: 0,
            follower: Follower::default(),
        }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        if let (Some(connection), Some((.., at))) = (self.connection, self.asked.front()) {
            if world.now() > at + PATIENCE {
                world.hang_up(connection);
                self.forget();
            }
            return;
        }
        if world.phase == Phase::Draining {
            return;
        }
        if self.connection.is_none() || self.prng.chance(0.05) {
            if let Some(connection) = self.connection.take() {
                world.hang_up(connection);
            }
            world.connect(&mut self.connection, self.client, &mut self.prng);
        }
        self.begin(world);
    }

    fn begin(&mut self, world: &mut World) {
        match self.prng.below(16) {
            14 | 15 => {
                let (asked, command) = self.follower.ask(&mut self.prng);
                self.ask(world, Question::Follow(asked), Operation::Read(command));
            }
            10 | 11 => {
                let change = mirrors::change(self.client, &mut self.prng);
                self.write(world, change);
            }
            13 => {
                self.tokens += 1;
                let message = format!("{}.{}", self.client, self.tokens);
                self.write(world, Command::Single(call(&["publish", "news", &message])));
            }
            12 => self.ask(world, Question::Mirrors, Operation::Read(mirrors::elements())),
            0 => self.write(world, self.count()),
            1 => {
                self.tokens += 1;
                let ((common, own), remainder) = (SUMS[2], (self.tokens % 7).to_string());
                let own = format!("{own}{}", self.client);
                let script = call(&["eval", SCRIPT, "2", common, &own, &remainder]);
                self.write(world, Command::Single(script));
            }
            2 | 3 => {
                // Send both reads together, so that they may be answered in the middle of an entry.
                if self.prng.chance(0.5) {
                    self.write(world, self.count());
                }
                self.read(world, Question::Watch, &["watch", SUMS[1].0]);
                self.read(world, Question::Watched, &["get", SUMS[1].0]);
            }
            4 => {
                let reads = SUMS.iter().flat_map(|(common, own)| {
                    let own = (0..world.clients.len()).map(move |client| format!("{own}{client}"));
                    [(*common).to_owned()].into_iter().chain(own)
                });
                let reads = reads.map(|key| call(&["get", &key])).collect();
                self.ask(world, Question::Sums, Operation::Read(transaction(reads)));
            }
            5 | 6 => self.read(world, Question::Lease, &["get", LEASE]),
            7 => {
                self.tokens += 1;
                let token = format!("{}.{}", self.client, self.tokens);
                let ttl_ms = self.prng.between(1, TTL_MS_MAX).to_string();
                let set = call(&["set", LEASE, &token, "nx", "px", &ttl_ms]);
                let write = Operation::Write(LoggedWrite::Plain(Command::Single(set)));
                self.ask(world, Question::Acquire(token.into()), write);
            }
            8 => {
                let key = format!("fields.{}", self.prng.below(4));
                let field = self.prng.below(CACHE_KEYS).to_string();
                let ttl_ms = self.prng.between(1, TTL_MS_MAX).to_string();
                let commands = vec![
                    call(&["hset", &key, &field, "-"]),
                    call(&["hpexpire", &key, &ttl_ms, "fields", "1", &field]),
                ];
                self.write(world, transaction(commands));
            }
            _ => {
                let key = format!("cache.{}", self.prng.below(CACHE_KEYS));
                let value = "-".repeat(self.prng.between(0, 300) as usize);
                let ttl_ms = self.prng.between(1, TTL_MS_MAX).to_string();
                self.write(world, Command::Single(call(&["set", &key, &value, "px", &ttl_ms])));
            }
        }
    }

    /// Increments the first shared counter and the client's own counter.
    fn count(&self) -> Command {
        let (common, own) = SUMS[0];
        transaction(vec![call(&["incr", common]), call(&["incr", &format!("{own}{}", self.client)])])
    }

    fn write(&mut self, world: &mut World, command: Command) {
        self.ask(world, Question::Other, Operation::Write(LoggedWrite::Plain(command)));
    }

    fn read(&mut self, world: &mut World, question: Question, words: &[&str]) {
        self.ask(world, question, Operation::Read(Command::Single(call(words))));
    }

    fn ask(&mut self, world: &mut World, question: Question, operation: Operation) {
        let Some(connection) = self.connection else { return };
        let now = world.now();
        if let Some(tag) = world.ask(connection, operation) {
            self.asked.push_back((tag, question, now));
        }
    }

    pub(crate) fn answered(
        &mut self,
        world: &mut World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        if self.connection != Some(connection) {
            return Ok(());
        }
        let Some((_, question, called)) = self.asked.pop_front().filter(|(asked, ..)| *asked == tag) else {
            return violation("answers in order", format!("c{}: #{tag} is out of order", self.client));
        };
        let Reply::Data(data) = reply else { return Ok(()) };
        let times = (called, world.now());
        match (question, data) {
            (Question::Watch, Data::Array(numbers)) => {
                if let [Data::Integer(observed), Data::Integer(version)] = numbers[..] {
                    let (key, version, observed) = (SUMS[1].0.into(), version as u64, observed as u64);
                    self.watched = Some(WatchedKey { database: 0, key, version, observed });
                }
            }
            (Question::Watched, Data::Nil | Data::Value(_)) => {
                let Some(watched) = self.watched.take() else { return Ok(()) };
                let next = (number(data) + 1).to_string();
                let (common, own) = SUMS[1];
                let commands =
                    vec![call(&["set", common, &next]), call(&["incr", &format!("{own}{}", self.client)])];
                let transaction = Transaction { watched: vec![watched], commands };
                self.write(world, Command::Transaction(Box::new(transaction)));
            }
            (Question::Sums, Data::Array(counters)) => {
                let counters: Vec<i64> = counters.iter().map(number).collect();
                for (sum, (name, _)) in counters.chunks(1 + world.clients.len()).zip(SUMS) {
                    check_sum(name, sum[0], sum[1..].iter().sum())?;
                }
            }
            (Question::Follow(asked), data) => self.follower.answered(asked, data)?,
            (Question::Mirrors, Data::Array(elements)) => mirrors::check_elements(elements)?,
            (Question::Lease, Data::Nil) => world.leases.seen(None, times)?,
            (Question::Lease, Data::Value(token)) => {
                world.leases.seen(Some(&token.to_bytes()), times)?;
            }
            (Question::Acquire(token), Data::Ok) => world.leases.acquired(token, times),
            // The request was refused, the lease was not acquired, or there is nothing to check.
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        if self.connection == Some(connection) {
            self.forget();
        }
    }

    pub(crate) fn forget(&mut self) {
        self.connection = None;
        self.asked.clear();
        self.watched = None;
    }
}

/// A missing counter is 0.
fn number(data: &Data) -> i64 {
    let Data::Value(value) = data else { return 0 };
    let text = String::from_utf8_lossy(&value.to_bytes()).into_owned();
    text.parse().unwrap_or(-1)
}

fn check_sum(name: &str, common: i64, own: i64) -> Result<(), Violation> {
    if common == own {
        return Ok(());
    }
    violation(
        "transactions",
        format!("the counter '{name}' is {common}, but the clients have counted to {own}"),
    )
}

/// Checks the counters at the end of a run.
pub(crate) fn check(keyspace: &Keyspace) -> Result<(), Violation> {
    for (common, own) in SUMS {
        let value = |key: &[u8]| keyspace.get(0, key).map_or(0, |value| number(&Data::Value(value.value())));
        let own = keyspace.iter(0).map(|(key, _)| key).filter(|key| key.starts_with(own.as_bytes()));
        check_sum(common, value(common.as_bytes()), own.map(value).sum())?;
    }
    mirrors::check(keyspace)
}
