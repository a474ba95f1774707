//! Applies the changes of the source to the cluster, exactly once and in order. The *record* is a key in the
//! cluster that stores how far the import has come. A *unit* is one command or one transaction of the source.
//! A key is *ahead* if it was copied again, and so already contains changes that the import has not reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use quorate_client::relay::SESSION_TTL_MS;
use quorate_resp::Frame;

use super::compare::Changed;
use super::events::Events;
use super::record::{RECORD, Record, RecordPlace};
use super::replication_spool::ReplicationSpool;
use super::route::Route;
use super::source::{Found, Questions, Source, text};
use super::stream::{
    Stream, Unit, is_flush, is_named, is_of_json, moves_slots, names_of, swapped, with_deadline,
};
use super::topology::RESHAPED;
use super::transaction::{Done, Stored};
use super::writer::Writer;
use crate::complain;
use crate::keys::Name;

/// A transaction takes no further changes once it has this many commands or bytes.
const COMMANDS_MAX: usize = 500;
pub(super) const BYTES_MAX: usize = 256 << 10;
/// The longest time that one read of the stream waits for changes.
pub(super) const PATIENCE: Duration = Duration::from_millis(50);
/// With several shards, only one stream is waited for, so the changes of the others are delayed by this time.
const PATIENCE_OF_SEVERAL: Duration = Duration::from_millis(5);
/// Without any write for this long, the record is written again, so that the sessions of this process do not
/// expire.
const IDLE_MAX: Duration = Duration::from_millis(SESSION_TTL_MS / 10);

/// The set that contains only `database`. A set of databases has one bit for each database.
pub(super) fn bit(database: u8) -> u16 {
    1u16.checked_shl(database.into()).unwrap_or(0)
}

/// The numbers of the databases whose bits are set in `set`.
pub(super) fn databases_in(set: u16) -> impl Iterator<Item = u8> {
    (0..16).filter(move |database| set & bit(*database) != 0)
}

/// Applies the replication stream, and tracks how far the cluster has come.
pub(super) struct Follower<'a> {
    /// The shard whose stream this is, and where the cluster stores its record.
    pub(super) source: Source,
    pub(super) place: RecordPlace,
    pub(super) writer: &'a Writer,
    pub(super) inflow: Arc<ReplicationSpool>,
    /// With `--scan`: the stream only names the keys that have changed.
    pub(super) events: Option<Events>,
    pub(super) stream: Stream,
    /// The record as the cluster has stored it. `selected` is the database that the stream has selected at
    /// [`Record::to`].
    pub(super) record: Record,
    pub(super) selected: u8,
    /// The record as each group has stored it.
    pub(super) stored: Vec<Stored>,
    /// Keys that were copied again, each with the position up to which it already contains all changes.
    pub(super) ahead: BTreeMap<Name, u64>,
    /// Collects the changed keys during a comparison.
    pub(super) changed: Option<Changed>,
    /// Whether the source has binary JSON documents, which are copied after each change. `None` until the
    /// first JSON command.
    pub(super) has_binary_json: Option<bool>,
    /// The number of commands that were applied.
    pub(super) changes: u64,
    /// When the last transaction ran.
    pub(super) written: Instant,
}

/// What a command or transaction of the source changes.
#[derive(Default)]
pub(super) struct Touched {
    /// The keys that belong to the shard.
    pub(super) names: Vec<Name>,
    /// The cluster does not know one of the commands, or the keys of a command are in several groups, or some
    /// keys belong to another shard, or a command changes a binary JSON document.
    is_unknown: bool,
    /// One of the commands names no keys, such as `FLUSHDB`, and so concerns all keys.
    pub(super) concerns_all: bool,
    /// The databases that `SWAPDB` has swapped, one bit for each.
    pub(super) swapped: u16,
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        source: Source,
        writer: &'a Writer,
        (inflow, events): (Arc<ReplicationSpool>, Option<Events>),
        record: Record,
    ) -> Self {
        let (stream, selected) = (Stream::new(record.from, record.database), record.database);
        let (ahead, stored) = (BTreeMap::new(), vec![Stored::new(&record); writer.count()]);
        Self {
            place: RecordPlace::of(&source.share),
            source,
            writer,
            inflow,
            events,
            stream,
            record,
            selected,
            stored,
            ahead,
            changed: None,
            has_binary_json: None,
            changes: 0,
            written: Instant::now(),
        }
    }

    /// Extends the sessions of this process if the source has been quiet for a long time.
    pub(super) fn keep_sessions(&mut self) -> anyhow::Result<()> {
        if self.written.elapsed() < IDLE_MAX {
            return Ok(());
        }
        self.transaction(&[], self.record.clone()).map(drop)
    }

    /// The position up to which everything is in the cluster.
    pub(super) fn position(&self) -> u64 {
        self.record.to
    }

    /// The number of bytes of the stream that are not in the cluster yet.
    pub(super) fn behind(&self) -> u64 {
        self.inflow.end().saturating_sub(self.record.to)
    }

    /// Reads keys of the source at one instant. Also returns the position that the cluster must reach before
    /// the keys can be compared.
    pub(super) fn read(&self, old: &mut Questions, names: &[Name]) -> anyhow::Result<(Found, u64)> {
        let found = self.read_values(old, names)?;
        let end = self.events.as_ref().map_or(Ok(found.offset), Events::arrived)?;
        Ok((found, end))
    }

    /// Like [`Self::read`], but does not wait for the notifications of the latest changes.
    pub(super) fn read_values(&self, old: &mut Questions, names: &[Name]) -> anyhow::Result<Found> {
        let before = self.inflow.end();
        let found = old.read(names)?;
        // A key may have changed while it was read. With the position from before the read, that change still
        // counts as new, so the key is copied again.
        Ok(if self.events.is_some() { Found { offset: before, ..found } } else { found })
    }

    /// Applies the changes that have arrived, or waits briefly for changes.
    pub(super) fn step(&mut self) -> anyhow::Result<()> {
        self.step_within(PATIENCE).map(drop)
    }

    /// Applies the changes that have arrived, or that arrive within `patience`. Returns whether there were
    /// any.
    pub(super) fn step_within(&mut self, patience: Duration) -> anyhow::Result<bool> {
        self.keep_sessions()?;
        let (mut units, mut commands, mut bytes) = (Vec::new(), 0, 0);
        while commands < COMMANDS_MAX && bytes < BYTES_MAX {
            if let Some(unit) = self.stream.next()? {
                commands += unit.commands.len();
                bytes += unit.commands.iter().flat_map(|(_, words)| words).map(Bytes::len).sum::<usize>();
                units.push(unit);
                continue;
            }
            let patience = if units.is_empty() { patience } else { Duration::ZERO };
            match self.inflow.read(self.stream.received, &mut self.stream.buffer, patience)? {
                0 => break,
                count => self.stream.received += count as u64,
            }
        }
        self.ahead.retain(|_, offset| *offset > self.record.to);
        let has_changes = !units.is_empty();
        self.run(units).map(|()| has_changes)
    }

    fn run(&mut self, mut units: Vec<Unit>) -> anyhow::Result<()> {
        for place in 0..units.len() {
            if self.can_run(&mut units[place])? {
                continue;
            }
            let rest = units.split_off(place);
            self.commit(units)?;
            // Copy the keys of all later commands too. Otherwise each of those commands could meet a key that
            // is ahead, and cause another copy.
            return self.read_until(self.inflow.end(), rest.into(), 0).map(drop);
        }
        self.commit(units)
    }

    /// Whether a command or transaction can run as it is. If not, its keys must be copied again, because the
    /// cluster does not know one of its commands, or because some of its keys are ahead. If all of its keys
    /// are ahead, the commands are dropped from `unit`.
    fn can_run(&mut self, unit: &mut Unit) -> anyhow::Result<bool> {
        let Touched { names, is_unknown, concerns_all, .. } = self.touched(unit)?;
        let is_ahead = |offset: &u64| *offset >= unit.end;
        if concerns_all {
            // One of several shards empties only its own slots, which no single command of the cluster does.
            let is_unknown = is_unknown
                || !self.source.share.is_all() && unit.commands.iter().any(|(_, words)| is_flush(words));
            return Ok(!is_unknown && !self.ahead.values().any(is_ahead));
        }
        let count = names.iter().filter(|name| self.ahead.get(name).is_some_and(is_ahead)).count();
        if count == names.len() {
            unit.commands.clear();
        }
        Ok(count == names.len() || count == 0 && !is_unknown && self.events.is_none())
    }

    /// What a command or transaction changes.
    pub(super) fn touched(&mut self, unit: &Unit) -> anyhow::Result<Touched> {
        let mut touched = Touched::default();
        for (database, words) in &unit.commands {
            if self.source.is_node && moves_slots(words) {
                self.writer.ask(&self.place.delete())?;
                bail!("{RESHAPED}, at the node {}. Run the same command again", self.source.address);
            }
            let mut names: Vec<Name> = match names_of(*database, words) {
                Some(names) => names,
                None => {
                    touched.is_unknown = true;
                    self.ask_for_keys(words)?.into_iter().map(|name| (*database, name)).collect()
                }
            };
            touched.is_unknown |= is_of_json(words) && self.has_binary_json()?;
            touched.concerns_all |= names.is_empty();
            let count = names.len();
            names.retain(|(database, key)| self.source.share.has(*database, key));
            touched.is_unknown |= names.len() < count;
            touched.is_unknown |= Route::of(*database, words, self.writer.count()) == Route::Spread;
            if swapped(words).is_some() && self.writer.count() > 1 {
                self.writer.ask(&["DEL", RECORD])?;
                bail!(
                    "the source has swapped two databases, which a sharded cluster cannot do. Run the same \
                     command again: it copies everything again"
                );
            }
            let swapped = swapped(words).into_iter().flatten();
            touched.swapped |= swapped.fold(0, |all, database| all | bit(database));
            let databases = names.iter().fold(bit(*database), |all, (database, _)| all | bit(*database));
            let foreign = (databases | touched.swapped) & !self.record.databases;
            if foreign != 0 {
                self.writer.add_databases(foreign)?;
                let databases = self.record.databases | foreign;
                if let Done::Refused(why) =
                    self.transaction(&[], Record { databases, ..self.record.clone() })?
                {
                    bail!("{why}");
                }
            }
            touched.names.extend(names);
        }
        if let Some(changed) = &mut self.changed {
            changed.note(&touched, unit.end);
        }
        Ok(touched)
    }

    /// The commands that the cluster runs for `unit`, each with its database.
    pub(super) fn prepared(&self, unit: &Unit) -> Vec<(u8, Vec<Bytes>)> {
        let arrived_ms = self.inflow.arrived_ms(unit.end);
        let mut commands = Vec::new();
        for (database, words) in &unit.commands {
            // Each master has its own copy of the functions. The cutover copies those of the other masters.
            if is_named(words, "function") && !self.source.share.is_first() {
                continue;
            }
            if is_named(words, "flushall") {
                let databases = databases_in(self.record.databases);
                commands.extend(databases.map(|database| (database, vec![Bytes::from_static(b"FLUSHDB")])));
            } else if let Some([first, second]) = swapped(words) {
                let home = self.writer.home();
                commands.push((home, words.clone()));
                // `SWAPDB` also moves the record into the other database, so delete it there.
                if first != second && [first, second].contains(&home) {
                    let other = if first == home { second } else { first };
                    let delete = ["DEL", RECORD].map(|word| Bytes::from_static(word.as_bytes()));
                    commands.push((other, delete.to_vec()));
                }
            } else {
                commands.push((*database, with_deadline(words.clone(), arrived_ms)));
            }
        }
        commands
    }

    fn has_binary_json(&mut self) -> anyhow::Result<bool> {
        if self.has_binary_json.is_none() {
            self.has_binary_json = Some(Questions::open(&self.source)?.has_binary_json()?);
        }
        Ok(self.has_binary_json == Some(true))
    }

    /// Asks the source for the keys of a command that the cluster does not know.
    fn ask_for_keys(&self, words: &[Bytes]) -> anyhow::Result<Vec<Vec<u8>>> {
        let question: Vec<&[u8]> =
            [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(words.iter().map(|word| &word[..])).collect();
        let Frame::Array(keys) = Questions::open(&self.source)?.ask(&question)? else {
            bail!("the cluster does not know the command {}", String::from_utf8_lossy(&words[0]));
        };
        Ok(keys.iter().map(|key| text(key).into_bytes()).collect())
    }

    /// Runs these units in one transaction, which also stores their end position.
    fn commit(&mut self, mut units: Vec<Unit>) -> anyhow::Result<()> {
        let Some((end, selected)) = units.last().map(|unit| (unit.end, unit.database)) else { return Ok(()) };
        let commands: Vec<(u8, Vec<Bytes>)> = units.iter().flat_map(|unit| self.prepared(unit)).collect();
        let (from, database) =
            if commands.is_empty() { (end, selected) } else { (self.record.to, self.selected) };
        let next = Record { from, database, to: end, ..self.record.clone() };
        let answers = match self.advance(&commands, next)? {
            Done::Ran(answers) => answers,
            // The work exceeds the budget of one transaction, or a command is invalid.
            Done::Refused(_) if units.len() > 1 => {
                let second = units.split_off(units.len() / 2);
                self.commit(units)?;
                // The first half may have left some keys ahead of the stream.
                return self.run(second);
            }
            Done::Refused(why) => {
                if self.touched(&units[0])?.names.is_empty() {
                    bail!("the cluster refuses a command of the source: {why}");
                }
                return self.read_until(end, units.into(), 0).map(drop);
            }
        };
        self.selected = selected;
        self.changes += commands.len() as u64;
        let mut failed = Vec::new();
        for ((database, words), answer) in commands.iter().zip(&answers) {
            let Frame::Error(text) = answer else { continue };
            let keys = names_of(*database, words).unwrap_or_default();
            if keys.is_empty() {
                let (name, text) = (String::from_utf8_lossy(&words[0]), String::from_utf8_lossy(text));
                complain(&format!("the command {name} of the source cannot run in the cluster: {text}"));
            }
            failed.extend(keys);
        }
        if failed.is_empty() { Ok(()) } else { self.read_again(failed, (end, selected)) }
    }
}

/// Applies the changes that have arrived from any shard, or waits briefly for changes.
pub(super) fn step_all(followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
    let [first, others @ ..] = followers else { bail!("nothing was copied") };
    let mut patience = if others.is_empty() { PATIENCE } else { PATIENCE_OF_SEVERAL };
    for follower in others {
        if follower.step_within(Duration::ZERO)? {
            patience = Duration::ZERO;
        }
    }
    first.step_within(patience).map(drop)
}
