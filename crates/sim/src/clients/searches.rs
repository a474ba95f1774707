//! Simulates an application that searches its documents while they change and expire, and while their index
//! is dropped and built again.
//!
//! - **A search is complete:** a transaction that only reads has a search and all documents, and the search
//!   must return exactly those that match.
//! - **A search is linearizable:** one document is a counter. A search at any server must find it with at
//!   least the highest value that any reply had shown before the search was sent.
//! - **A search keeps its place in a pipeline:** it never sees the increment that follows it, however long it
//!   waits for its thread.
//! - **Hits keep the order of their writes:** two further documents are always written in the same order,
//!   and neither a new TTL nor a restart may reverse them.

use quorate_keyspace::{Call, Command, Reply as Data, Transaction};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;

use super::PATIENCE;
use super::transactions::call;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros};
use crate::world::{ClientIndex, Phase, World};

const DATABASE: u8 = 13;
const DOCUMENTS: u64 = 8;
const COUNTER: &str = "d:counter";
const CREATE: &str = "ft.create i prefix 1 d: schema t tag n numeric count numeric";
/// These documents are written only after a reply has shown that their index is built.
const CREATE_ORDERED: &str = "ft.create ordered prefix 1 o: schema n numeric";
const WRITE_ORDERED: &str = "hset o:z n 1;hset o:y n 1";
/// The data stays below this limit, but the limit makes the slices of a build small.
const LIMIT_BYTES: usize = 20_000;
/// A script that sets more keys than a log entry can remove when they expire. Their database comes first, so
/// a document with the same TTL stays for a while after it has expired.
const CROWD: &str = "redis.call('select',12)for\tn=1,3000\tdo\tredis.call('psetex',n,ARGV[1],'')end";
/// The TTL of those keys, and how often one run sets them. Meanwhile, only the counter changes.
const CROWD_MS: u64 = 100;
const CROWDS: u32 = 2;
/// A script that changes a document and is then undone, because it needs too much memory.
const UNDONE: &str = "redis.call('hset',KEYS[1],'t','t0','n',0)return(('x'):rep(1e9))";

#[derive(Debug)]
pub struct Searcher {
    client: ClientIndex,
    prng: Prng,
    /// The connections for writes and for searches, which usually lead to different servers.
    connections: [Connection; 2],
    has_limit: bool,
    has_ordered_index: bool,
    /// The highest value of the counter in any reply.
    counted: i64,
    /// How often [`CROWD`] was sent, and until when the documents stay unchanged after it.
    crowds: u32,
    rests_until: Micros,
}

#[derive(Debug, Default)]
struct Connection {
    id: Option<u64>,
    asked: Option<(u64, Micros, Question)>,
    race: Option<Race>,
}

/// A search, and the increment behind it. Their answers can come in any order.
#[derive(Clone, Copy, Debug)]
struct Race {
    search_tag: u64,
    found: Option<i64>,
    incremented: Option<i64>,
}

impl Race {
    fn answered(&mut self, tag: u64, reply: &Data) -> Result<(), Violation> {
        if tag == self.search_tag {
            self.found = texts(reply).get(3).and_then(|it| it.parse().ok());
        } else if let Data::Integer(count) = reply {
            self.incremented = Some(*count);
        }
        match self.found.zip(self.incremented) {
            Some((found, later)) if found >= later => violation(
                "searches",
                format!("a search has found {found}, ahead of the increment to {later}"),
            ),
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Question {
    Limit,
    Write,
    Increment,
    /// Whether the index of the ordered documents is built.
    Progress,
    Order,
    /// The counter, which has at least this value.
    Counter(i64),
    /// The documents with this tag, or with at least this number.
    Documents(u64, u64),
}

fn call_of(text: &str) -> Call {
    let mut call = call(&Vec::from_iter(text.split(' ')));
    call.database = DATABASE;
    call
}

/// One command, or a transaction of the commands between semicolons.
fn command_of(text: &str) -> Command {
    match text.contains(';') {
        true => Command::Transaction(
            Transaction { watched: Vec::new(), commands: text.split(';').map(call_of).collect() }.into(),
        ),
        false => Command::Single(call_of(text)),
    }
}

/// All values in a reply in RESP2. A nil is an empty text.
fn texts(reply: &Data) -> Vec<String> {
    if let Data::Hits(hits) = reply {
        texts(&hits.clone().in_resp2())
    } else if let Data::Array(items) | Data::Pairs(items) = reply {
        items.iter().flat_map(texts).collect()
    } else if let Data::Value(value) = reply {
        vec![String::from_utf8_lossy(&value.to_bytes()).into_owned()]
    } else {
        vec![if let Data::Integer(number) = reply { number.to_string() } else { String::new() }]
    }
}

impl Searcher {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self {
            client,
            prng,
            connections: Default::default(),
            has_limit: false,
            has_ordered_index: false,
            counted: 0,
            crowds: 0,
            rests_until: 0,
        }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        let at = self.prng.index(2);
        match self.connections[at] {
            _ if world.phase == Phase::Draining => {}
            Connection { id: Some(id), asked: Some((_, sent, _)), .. } if world.now() > sent + PATIENCE => {
                world.hang_up(id);
                self.lost(id);
            }
            Connection { asked: Some(_), .. } => {}
            Connection { asked: None, .. } => {
                let id = world.connect(&mut self.connections[at].id, self.client, &mut self.prng);
                let (question, text) = if at == 0 { self.next_write(world) } else { self.next_search() };
                let search =
                    || world.ask(id, Operation::Read(command_of("ft.search i @count>0 return 1 count")));
                let search_tag = matches!(question, Question::Increment).then(search).flatten();
                self.connections[at].race =
                    search_tag.map(|search_tag| Race { search_tag, found: None, incremented: None });
                let command = command_of(&text);
                let operation = if at == 0 {
                    Operation::Write(LoggedWrite::Plain(command))
                } else {
                    Operation::Read(command)
                };
                self.connections[at].asked = world.ask(id, operation).map(|tag| (tag, world.now(), question));
            }
        }
    }

    fn next_write(&mut self, world: &World) -> (Question, String) {
        let [key, other] = [(); 2].map(|()| format!("d:{}", self.prng.below(DOCUMENTS)));
        let [tag, number, ttl_ms] = [3, 4, 20].map(|bound| self.prng.below(bound));
        let has_room = world.options.faults.flags.memory_bytes_max.is_none();
        let text = match self.prng.below(if world.now() < self.rests_until { 1 } else { 24 }) {
            _ if !self.has_limit => {
                return (Question::Limit, format!("database setlimits {DATABASE} maxmemory {LIMIT_BYTES}"));
            }
            0..4 => return (Question::Increment, format!("hincrby {COUNTER} count 1")),
            4 | 5 => format!("ft.dropindex i;{CREATE}"),
            6 => format!("del {key}"),
            7 => format!("rename {key} {other}"),
            8 => format!("hpexpire {key} {ttl_ms} fields 1 t"),
            9 => format!("eval {UNDONE} 1 {key}"),
            10 if has_room && self.crowds < CROWDS && self.counted > 3 => {
                (self.crowds, self.rests_until) = (self.crowds + 1, world.now() + 3 * CROWD_MS * MS);
                format!("{CREATE};hset {key} n 4;pexpire {key} {CROWD_MS};eval {CROWD} 0 {CROWD_MS}")
            }
            10 | 11 => format!("pexpire {key} {ttl_ms}"),
            20.. if !self.has_ordered_index => CREATE_ORDERED.to_owned(),
            20 | 21 => WRITE_ORDERED.to_owned(),
            22 => "expire o:z 1000".to_owned(),
            23 => "hexpire o:z 1000 fields 1 n".to_owned(),
            _ => format!("hset {key} t t{tag} n {number}"),
        };
        (Question::Write, text)
    }

    fn next_search(&mut self) -> (Question, String) {
        if self.prng.chance(0.2) {
            return match self.has_ordered_index {
                true => (Question::Order, "ft.search ordered * nocontent".to_owned()),
                false => (Question::Progress, "ft.info ordered".to_owned()),
            };
        }
        if self.counted > 0 && self.prng.chance(0.3) {
            return (
                Question::Counter(self.counted),
                format!("ft.search i @count>={} return 1 count", self.counted),
            );
        }
        let (tag, number) = (self.prng.below(3), self.prng.below(5));
        let documents = String::from_iter((0..DOCUMENTS).map(|at| format!(";hmget d:{at} t n")));
        (
            Question::Documents(tag, number),
            format!("ft.search i @t:{{t{tag}}}|@n>={number} nocontent{documents}"),
        )
    }

    pub(crate) fn answered(&mut self, connection: u64, tag: u64, reply: &Reply) -> Result<(), Violation> {
        let mut own = self.connections.iter_mut().find(|it| it.id == Some(connection));
        if let (Some(Connection { race: Some(race), .. }), Reply::Data(reply)) = (&mut own, reply) {
            race.answered(tag, reply)?;
        }
        let asked = own.and_then(|it| it.asked.take_if(|(asked, ..)| *asked == tag));
        let (Some((.., question)), Reply::Data(reply)) = (asked, reply) else { return Ok(()) };
        match (question, reply) {
            (Question::Limit, Data::Ok) => self.has_limit = true,
            (Question::Progress, Data::Pairs(fields)) => {
                let is_built = [Data::OtherStatus(b"indexing"[..].into()), Data::Integer(0)];
                self.has_ordered_index |= fields.chunks(2).any(|pair| pair == is_built);
            }
            (Question::Order, _) if texts(reply) == ["2", "o:y", "o:z"] => {
                return violation("searches", "two hits have left the order of their writes".to_owned());
            }
            (Question::Increment, Data::Integer(count)) => self.counted = self.counted.max(*count),
            (Question::Counter(least), Data::Hits(_)) => {
                match texts(reply).get(3).and_then(|it| it.parse().ok()) {
                    Some(count) if count >= least => self.counted = self.counted.max(count),
                    found => {
                        return violation(
                            "searches",
                            format!("the counter was {least}, but a search has found {found:?}"),
                        );
                    }
                }
            }
            (Question::Documents(tag, least), Data::Array(replies))
                if let [found @ Data::Hits(_), documents @ ..] = &replies[..] =>
            {
                let matches = |it: &[String]| {
                    it[0].starts_with(&format!("t{tag}")) || it[1].parse().is_ok_and(|it: u64| it >= least)
                };
                let matching = (0..).zip(documents).filter(|(_, it)| matches(&texts(it)));
                let (expected, mut found) =
                    (Vec::from_iter(matching.map(|(at, _)| format!("d:{at}"))), texts(found));
                found[1..].sort();
                if found[0] != expected.len().to_string() || found[1..] != expected {
                    return violation(
                        "searches",
                        format!("{expected:?} match, but a search has returned {found:?}"),
                    );
                }
            }
            // A write, or a search while the index does not exist.
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        self.connections
            .iter_mut()
            .filter(|it| it.id == Some(connection))
            .for_each(|it| *it = Connection::default());
    }
}
