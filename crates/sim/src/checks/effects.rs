//! The order in which commands took effect. The simulator applies the committed log to a state machine of its
//! own, and identifies each write by its *token*: a value that no other operation of the run contains.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_keyspace::{Command, Message, Reply as Data};
use quorate_raft::{Entry, Payload};
use quorate_replica::command::{Reply, Seq, SessionKey};
use quorate_replica::machine::entry::{self, EntryPayload, Item, LoggedWrite};
use quorate_replica::machine::{ApplyObserver, Machine};

/// A place in the order of effects; 0 is before the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EffectNumber(pub u64);

/// A value as length and hash; `None` if the key does not exist.
pub type ValuePrint = Option<(usize, u64)>;

pub fn print_of(value: &[u8]) -> (usize, u64) {
    let fold = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3).rotate_left(5);
    (value.len(), value.iter().fold(0xCBF2_9CE4_8422_2325, fold))
}

/// The executions of one write.
#[derive(Clone, Debug, Default)]
pub struct Ran {
    /// The effect number of each execution; usually there is one. A retried command of a session can be
    /// executed several times, but only the first execution may change the key.
    pub at: Vec<EffectNumber>,
    /// How many executions changed the key.
    pub changes: usize,
}

pub struct Effects {
    machine: Machine,
    /// All messages to subscribers.
    published: Vec<Message>,
    /// The timestamp in the latest entry.
    stamp_ms: Option<u64>,
    record: Record,
}

#[derive(Default)]
struct Record {
    number: u64,
    /// The effects of the latest entry for the trace: key, token, whether the key changed.
    latest: Vec<(Bytes, Option<Bytes>, bool)>,
    /// For each key its values, each with the effect that produced it.
    versions: BTreeMap<Bytes, Vec<(EffectNumber, ValuePrint)>>,
    ran: BTreeMap<Bytes, Ran>,
    /// The writes of the entry that is being applied.
    writes: BTreeMap<(SessionKey, Seq), LoggedWrite>,
}

/// The key of a command and its unique token, if it has one.
fn named_in(command: &Command) -> Option<(Bytes, Option<Bytes>)> {
    let [call] = command.calls() else { return None };
    // The token is the second argument. In a `DEL`, that is the unique name of a key that never exists.
    let arguments = call.arguments();
    let copy = |argument: &&[u8]| Bytes::copy_from_slice(argument);
    Some((arguments.first().map(copy)?, arguments.get(1).map(copy)))
}

/// Makes a token from the session and sequence number, for a command that carries no token.
pub fn name_of(session: SessionKey, seq: Seq) -> Bytes {
    Bytes::from(format!("{}-{}/{}", session.index, session.ordinal, seq.0))
}

/// The session of a token that [`name_of`] returned.
pub fn session_in(name: &[u8]) -> &[u8] {
    name.split(|byte| *byte == b'/').next().unwrap_or_default()
}

impl fmt::Debug for Effects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} effects", self.record.number)
    }
}

impl Effects {
    pub fn new(machine: Machine) -> Self {
        Self { machine, published: Vec::new(), stamp_ms: None, record: Record::default() }
    }

    /// Applies the next committed entry.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), String> {
        self.record.writes.clear();
        self.record.latest.clear();
        self.stamp_ms = None;
        if let Payload::Data(payload) = &entry.payload {
            match entry::parse(payload) {
                Ok(EntryPayload::Batch { stamp_ms, items, .. }) => {
                    self.stamp_ms = Some(stamp_ms);
                    self.record.expect(items);
                }
                Ok(EntryPayload::Founding(_) | EntryPayload::Level(_) | EntryPayload::Follow(_)) => {}
                Err(malformed) => return Err(format!("entry {}: {malformed:?}", entry.position)),
            }
        }
        self.machine.apply(entry, &mut self.record).map_err(|cannot| format!("{cannot:?}"))?;
        self.published.extend(self.machine.take_published().messages);
        Ok(())
    }

    /// The timestamp in the latest entry, if it has one.
    pub fn stamp_ms(&self) -> Option<u64> {
        self.stamp_ms
    }

    pub fn published(&self) -> &[Message] {
        &self.published
    }

    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// The effects of the latest entry, for the trace.
    pub fn latest(&self) -> impl Iterator<Item = String> {
        let first = self.record.number - self.record.latest.len() as u64;
        (first + 1..).zip(&self.record.latest).map(|(number, (key, token, changed))| {
            let token = token.clone().unwrap_or_default();
            let sign = if *changed { "" } else { " (changed nothing)" };
            format!("#{number} {} {}{sign}", key.escape_ascii(), token.escape_ascii())
        })
    }

    pub fn ran(&self, token: &Bytes) -> Option<&Ran> {
        self.record.ran.get(token)
    }

    /// The values of a key, each with the effect that produced it.
    pub fn versions(&self, key: &Bytes) -> &[(EffectNumber, ValuePrint)] {
        self.record.versions.get(key).map(Vec::as_slice).unwrap_or_default()
    }
}

impl Record {
    fn expect(&mut self, items: Vec<Item>) {
        for item in items {
            let Item::Bundle(bundle) = item else { continue };
            for (seq, write) in (bundle.first.0..).zip(bundle.writes.into_iter().map(|it| it.write)) {
                let place = self.writes.entry((bundle.session, Seq(seq)));
                // The leader may refuse a duplicate of a write that it has just accepted in the same entry. A
                // refusal is answered with an error, so any other reply belongs to the write itself.
                if matches!(write, LoggedWrite::Refused { .. } | LoggedWrite::Skipped { .. }) {
                    place.or_insert(write);
                } else {
                    place.insert_entry(write);
                }
            }
        }
    }
}

impl ApplyObserver for Record {
    fn after(&mut self, session: SessionKey, seq: Seq, reply: &Reply, state: &Machine) {
        if matches!(reply, Reply::Error(_) | Reply::Data(Data::Error(_))) {
            return;
        }
        let (command, name) = match self.writes.get(&(session, seq)) {
            Some(LoggedWrite::Plain(command)) => (command, None),
            Some(LoggedWrite::Once { session, seq, command, .. }) => (command, Some(name_of(*session, *seq))),
            Some(
                LoggedWrite::DiscardOnce { .. }
                | LoggedWrite::OpenSession { .. }
                | LoggedWrite::CloseSession { .. }
                | LoggedWrite::ExtendSession { .. }
                | LoggedWrite::JoinImport { .. }
                | LoggedWrite::EndImport { .. }
                | LoggedWrite::Migration(_)
                | LoggedWrite::ChangeUsers(_)
                | LoggedWrite::AddApplication(_)
                | LoggedWrite::NoteArchive { .. }
                | LoggedWrite::ForgetArchive
                | LoggedWrite::NoteBackup(_)
                | LoggedWrite::Split(_)
                | LoggedWrite::KeepAlive
                | LoggedWrite::Refused { .. }
                | LoggedWrite::Skipped { .. },
            )
            | None => return,
        };
        let Some((key, token)) = named_in(command) else { return };
        let token = token.or(name);
        self.number += 1;
        let at = EffectNumber(self.number);
        let print = state.keyspace().get(0, &key).map(|value| print_of(&value.to_bytes()));
        let versions = self.versions.entry(key.clone()).or_insert_with(|| vec![(EffectNumber(0), None)]);
        let changed = versions.last().is_none_or(|(_, last)| *last != print);
        if changed {
            versions.push((at, print));
        }
        self.latest.push((key.clone(), token.clone(), changed));
        if let Some(token) = token {
            let ran = self.ran.entry(token).or_default();
            ran.at.push(at);
            ran.changes += usize::from(changed);
        }
    }
}
