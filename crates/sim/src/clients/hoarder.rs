//! Simulates a client that acknowledges no reply until its user's share for stored replies is used up.
//!
//! Each command replaces a large value by its own sequence number, and returns the old value. So the replies
//! show whether a refused command had an effect, and a retry shows whether a stored reply was dropped. The
//! share exists only if the servers have a memory limit.

use std::collections::BTreeMap;

use quorate_keyspace::{Command, Reply as Data, Transaction};
use quorate_replica::command::{Operation, Reply, Seq, SessionId};
use quorate_replica::machine::entry::LoggedWrite;

use super::PATIENCE;
use super::tenants::call_in;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::Micros;
use crate::world::{ClientIndex, Phase, World};

const DATABASE: u8 = 12;
const VALUE_BYTES: usize = 2_000;
const SCRIPT: &str = "return redis.call('getset', KEYS[1], ARGV[1])";
/// Without a refusal, the client acknowledges at this number of replies.
const STORED_MAX: usize = 20;
/// After this many errors in a row, the client opens another session.
const ERRORS_MAX: u32 = 20;

#[derive(Debug)]
pub struct Hoarder {
    client: ClientIndex,
    prng: Prng,
    connection: Option<u64>,
    /// The tag, the time and the sequence number of the request without a reply.
    asked: Option<(u64, Micros, u64)>,
    has_limit: bool,
    session: Option<Session>,
}

#[derive(Debug)]
struct Session {
    id: SessionId,
    next: u64,
    /// The current value of the session's key.
    value: Data,
    /// The replies that the client has not acknowledged.
    stored: BTreeMap<u64, Data>,
    errors: u32,
}

fn value_of(seq: u64) -> String {
    format!("{seq:<VALUE_BYTES$}")
}

impl Session {
    fn operation(&self, seq: u64) -> Operation {
        let key = format!("{:?}", self.id.key);
        let value = value_of(seq);
        let getset = call_in(DATABASE, &["getset", &key, &value]);
        let command = match seq % 3 {
            0 => Command::Single(getset),
            1 => Command::Single(call_in(DATABASE, &["eval", SCRIPT, "1", &key, &value])),
            _ => Command::Transaction(Transaction { watched: Vec::new(), commands: vec![getset] }.into()),
        };
        let write = LoggedWrite::Once {
            session: self.id.key,
            seq: Seq(seq),
            acknowledged: Seq(self.stored.keys().next().unwrap_or(&self.next) - 1),
            is_counted: false,
            follows: 0,
            command,
        };
        Operation::InSession(self.id.cluster, write)
    }

    fn check(&mut self, seq: u64, reply: &Data) -> Result<(), Violation> {
        if let Some(first) = self.stored.get(&seq) {
            if first != reply {
                return violation("stored replies", format!("the retry of command {seq} has another reply"));
            }
            return Ok(());
        }
        let old = if let Data::Array(replies) = reply { &replies[0] } else { reply };
        if matches!(old, Data::Error(_) | Data::OtherError(_)) {
            self.errors += 1;
            self.stored.clear();
            return Ok(());
        }
        if *old != std::mem::replace(&mut self.value, Data::bytes(value_of(seq).as_bytes())) {
            return violation("stored replies", format!("command {seq} has not run exactly once"));
        }
        if self.stored.len() == STORED_MAX {
            self.stored.clear();
        }
        self.stored.insert(seq, reply.clone());
        self.next += 1;
        self.errors = 0;
        Ok(())
    }
}

impl Hoarder {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self { client, prng, connection: None, asked: None, has_limit: false, session: None }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        if let Some(connection) = self.connection
            && self.asked.is_some_and(|(_, at, _)| world.now() > at + PATIENCE)
        {
            world.hang_up(connection);
            self.lost(connection);
        }
        if self.asked.is_none() && world.phase != Phase::Draining {
            let connection = world.connect(&mut self.connection, self.client, &mut self.prng);
            let (seq, operation) = self.next();
            let now = world.now();
            self.asked = world.ask(connection, operation).map(|tag| (tag, now, seq));
        }
    }

    fn next(&mut self) -> (u64, Operation) {
        if !self.has_limit {
            // This limit leaves no memory, so the share has its lowest size.
            let call = call_in(0, &["database", "setlimits", &DATABASE.to_string(), "maxmemory", "1gb"]);
            return (0, Operation::Write(LoggedWrite::Plain(Command::Single(call))));
        }
        let Some(session) = &self.session else {
            return (0, Operation::Write(LoggedWrite::OpenSession { ttl_ms: None }));
        };
        let oldest = session.stored.keys().next().filter(|_| self.prng.chance(0.3));
        let seq = *oldest.unwrap_or(&session.next);
        (seq, session.operation(seq))
    }

    pub(crate) fn answered(&mut self, connection: u64, tag: u64, reply: &Reply) -> Result<(), Violation> {
        let asked = self.asked.take_if(|(asked, ..)| self.connection == Some(connection) && *asked == tag);
        let Some((.., seq)) = asked else { return Ok(()) };
        match (&mut self.session, reply) {
            (Some(session), Reply::Data(reply)) => session.check(seq, reply)?,
            (Some(session), _) => session.errors += 1,
            (None, Reply::Session(id)) => {
                self.session =
                    Some(Session { id: *id, next: 1, value: Data::Nil, stored: BTreeMap::new(), errors: 0 });
            }
            (None, _) => self.has_limit |= *reply == Reply::OK,
        }
        self.session.take_if(|session| session.errors >= ERRORS_MAX);
        Ok(())
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        if self.connection.take_if(|own| *own == connection).is_some() {
            self.asked = None;
        }
    }
}
