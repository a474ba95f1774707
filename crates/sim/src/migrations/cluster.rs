//! The cluster in a simulated migration: the real state machine, which applies every write at once.

use std::collections::BTreeMap;

use quorate_cutover::{Migration, Phase};
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::view::{Context, Limits};
use quorate_keyspace::{Call, Command, Reply as Data, commands};
use quorate_raft::{Entry, Index, NodeId, Payload, Position, Term};
use quorate_replica::Machine;
use quorate_replica::command::{Reply, Seq, SessionKey};
use quorate_replica::machine::ApplyObserver;
use quorate_replica::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
use quorate_replica::machine::migrations::{MigrationStep, RECORD};
use quorate_storage::ClusterId;

use crate::clients::transactions::transaction;

/// The time at which a simulation with a [`Cluster`] begins.
pub(crate) const BEGIN_MS: u64 = 1_800_000_000_000;
/// The key of the list with all numbers.
const NUMBERS: &str = "numbers";

pub(crate) struct Cluster {
    machine: Machine,
    gateway: Option<SessionKey>,
    openings: u64,
    next: Seq,
}

/// Records the reply to the single write of an entry, or the session that the entry opens.
#[derive(Default)]
struct Answer {
    opened: Option<SessionKey>,
    reply: Option<Reply>,
}

impl ApplyObserver for Answer {
    fn opened(&mut self, _: NodeId, _: u64, _: u64, session: SessionKey) {
        self.opened = Some(session);
    }
    fn after(&mut self, _: SessionKey, _: Seq, reply: &Reply, _: &Machine) {
        self.reply = Some(reply.clone());
    }
}

/// The command that adds a number to the list.
pub(crate) fn push(number: u64) -> Call {
    call(&["rpush", NUMBERS, &number.to_string()])
}

fn call(words: &[&str]) -> Call {
    call_in(0, words)
}

pub(super) fn call_in(database: u8, words: &[&str]) -> Call {
    let spec = commands::by_name(words[0].as_bytes()).expect("a command");
    Call::new(database, spec, &words[1..])
}

fn read(machine: &Machine, call: Call) -> Data {
    let StateLimits { key_bytes_max, value_bytes_max, .. } = StateLimits::default();
    let limits = Limits { key_bytes_max, value_bytes_max, memory_bytes_max: 0, other_bytes: 0 };
    machine.keyspace().read(&Command::Single(call), &Context::new(limits, 0, 0)).expanded()
}

fn text_of(reply: &Data) -> Option<String> {
    let Data::Value(value) = reply else { return None };
    Some(String::from_utf8_lossy(&value.to_bytes()).into_owned())
}

fn texts_of(reply: &Data) -> Vec<String> {
    let Data::Array(items) = reply else { return Vec::new() };
    items.iter().filter_map(text_of).collect()
}

/// The numbers in a list; none if the key belongs to another group.
pub(crate) fn numbers_in(machine: &Machine, database: u8, key: &str) -> Vec<u64> {
    let list = read(machine, call_in(database, &["lrange", key, "0", "-1"]));
    texts_of(&list).iter().filter_map(|text| text.parse().ok()).collect()
}

fn progress_in(text: &str) -> Option<(u64, usize)> {
    let (history, position) = text.split_once(' ')?;
    Some((history.parse().ok()?, position.parse().ok()?))
}

impl Cluster {
    pub(crate) fn new(now_ms: u64) -> Self {
        let machine = Machine::new(ClusterId::new(1).expect("not 0"));
        let mut cluster = Self { machine, gateway: None, openings: 0, next: Seq(1) };
        cluster.apply(entry::founding(&FoundingEntry::new(1, StateLimits::default())));
        cluster.apply(entry::level(LEVEL_MAX));
        cluster.apply(entry::batch(now_ms, 0, &[]));
        cluster
    }

    fn apply(&mut self, payload: bytes::Bytes) -> Answer {
        let position = Position::new(Term(1), Index(self.machine.applied().0 + 1));
        let mut answer = Answer::default();
        let entry = Entry { position, payload: Payload::Data(payload) };
        self.machine.apply(&entry, &mut answer).expect("a valid entry");
        answer
    }

    /// Advances the replicated time to `now_ms`.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.apply(entry::batch(now_ms, 0, &[]));
    }

    pub(crate) fn write(&mut self, now_ms: u64, write: &LoggedWrite) -> Reply {
        loop {
            if let Some(session) = self.gateway {
                let head =
                    BundleHead { session, attempt: 1, acknowledged: Seq(self.next.0 - 1), first: self.next };
                let bytes = entry::encode_write(write);
                let bundle = entry::bundle(head, [&bytes].into_iter());
                if let Some(reply) = self.apply(entry::batch(now_ms, 0, &[bundle])).reply {
                    self.next.0 += 1;
                    return reply;
                }
            }
            // Open a session, because there is none yet or it has expired.
            self.openings += 1;
            let node = NodeId::new(1).expect("not 0");
            let open = entry::open_gateway(node, 1, self.openings);
            self.gateway = self.apply(entry::batch(now_ms, 0, &[open])).opened;
            self.next = Seq(1);
        }
    }

    pub(crate) fn open_session(&mut self, now_ms: u64) -> SessionKey {
        let reply = self.write(now_ms, &LoggedWrite::OpenSession { ttl_ms: None });
        let Reply::Session(session) = reply else { panic!("no session: {reply:?}") };
        session.key
    }

    pub(crate) fn step(&mut self, now_ms: u64, step: MigrationStep) -> Reply {
        self.write(now_ms, &LoggedWrite::Migration(Box::new(step)))
    }

    /// The latest migration. Most simulations have only one.
    pub(crate) fn state(&self) -> Option<Migration> {
        self.machine.moves().last().cloned()
    }

    pub(crate) fn machine(&self) -> &Machine {
        &self.machine
    }

    pub(crate) fn has_taken_over(&self) -> bool {
        self.machine.moves().last().is_some_and(|it| it.phase == Phase::TakenOver)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.machine.now_ms()
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.list(0, NUMBERS)
    }

    /// The numbers in the list with this key.
    pub(super) fn list(&self, database: u8, key: &str) -> Vec<u64> {
        numbers_in(&self.machine, database, key)
    }

    /// The import's stored progress: the source's replication id (its *history*), and the position in that
    /// history.
    pub(crate) fn record(&self) -> Option<(u64, usize)> {
        progress_in(&text_of(&read(&self.machine, call(&["get", RECORD])))?)
    }

    /// The stored progress for each master of a Redis Cluster, by the name of its position.
    pub(super) fn records(&self) -> BTreeMap<String, (u64, usize)> {
        let texts = |command| texts_of(&read(&self.machine, call(&[command, RECORD])));
        let parse = |(name, text): (String, String)| Some((name, progress_in(&text)?));
        texts("hkeys").into_iter().zip(texts("hvals")).filter_map(parse).collect()
    }

    /// Writes a number for an application. Returns whether the cluster has confirmed the write.
    pub(crate) fn push(&mut self, now_ms: u64, number: u64) -> bool {
        matches!(
            self.write(now_ms, &LoggedWrite::Plain(Command::Single(push(number)))),
            Reply::Data(Data::Integer(_))
        )
    }

    /// Writes numbers and the position of an import in one transaction. With `replaces`, the numbers replace
    /// all earlier numbers. Returns whether the import is still allowed to write.
    pub(crate) fn copy(
        &mut self,
        now_ms: u64,
        (session, seq): (SessionKey, u64),
        (replaces, numbers): (bool, &[u64]),
        record: Option<(u64, usize)>,
    ) -> bool {
        let mut commands = Vec::new();
        commands.extend(replaces.then(|| call(&["del", NUMBERS])));
        commands.extend(numbers.iter().copied().map(push));
        commands.extend(
            record.map(|(history, position)| call(&["set", RECORD, &format!("{history} {position}")])),
        );
        self.transact(now_ms, (session, seq), commands)
    }

    /// Runs commands of an import as one transaction. Returns whether the import is still allowed to write.
    pub(super) fn transact(
        &mut self,
        now_ms: u64,
        (session, seq): (SessionKey, u64),
        commands: Vec<Call>,
    ) -> bool {
        let command = transaction(commands);
        let (seq, acknowledged) = (Seq(seq), Seq(seq - 1));
        let write = LoggedWrite::Once { session, seq, acknowledged, is_counted: true, follows: 0, command };
        let Reply::Data(Data::Array(replies)) = self.write(now_ms, &write) else { return false };
        !replies.iter().any(|reply| matches!(reply, Data::Error(_)))
    }
}
