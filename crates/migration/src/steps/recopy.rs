//! Copies the current values of single keys from the source, instead of replaying their changes. This repairs
//! keys that an interrupted import left unfinished, and keys whose changes cannot run in the cluster.
//!
//! The source is further along than the import's position in the replication stream. So a copied key is
//! *ahead*: it already contains changes that the import has yet to read, and must not apply a second time.

use std::collections::VecDeque;

use anyhow::bail;
use bytes::Bytes;
use quorate_rdb::is_empty;
use quorate_resp::Frame;

use super::follower::{BYTES_MAX, Follower, PATIENCE};
use super::transaction::Done;
use crate::cluster::record::{PART, Record};
use crate::complain;
use crate::databases::{bit, databases_in};
use crate::keys::{Name, PIECE_BYTES, Pieces, Value, error_in, restore, words};
use crate::source::server::{Found, Questions};
use crate::source::stream::{Unit, is_flush, names_of};

/// The most keys that are read at once.
const KEYS_MAX: usize = 100;
/// The most names, including duplicates, that are collected before their keys are read.
const NAMES_MAX: usize = 10_000;

/// Extends `names` after `SWAPDB`, which may have moved a key to any other swapped database: a name in one
/// swapped database is added for all of them. `swapped` has one bit for each database.
fn add_swapped(names: &mut Vec<Name>, swapped: u16) {
    let others: Vec<Name> = names
        .iter()
        .filter(|(database, _)| swapped & bit(*database) != 0)
        .flat_map(|(_, name)| databases_in(swapped).map(|other| (other, name.clone())))
        .collect();
    names.extend(others);
}

/// The name of a key, and the command that stores the key.
type Stores = (Name, Vec<Bytes>);

impl Follower<'_> {
    /// Continues an interrupted import. That import may have copied keys ahead of its position, so every key
    /// that changes in this part of the stream is copied again. Returns false if a full copy is needed.
    pub(super) fn resume(&mut self) -> anyhow::Result<bool> {
        self.read_until(self.record.to.max(self.record.ahead), VecDeque::new(), self.record.ahead)
    }

    /// Reads the stream up to the position `end`, and copies the keys that its commands change instead of
    /// running the commands. It begins with `units`, which the caller has already taken from the stream.
    ///
    /// Returns false if it finds a `SWAPDB` at or before the position `ahead`. Keys of unknown name may be
    /// ahead up to there, and a swap would move them to a wrong database.
    pub(super) fn read_until(
        &mut self,
        end: u64,
        mut units: VecDeque<Unit>,
        ahead: u64,
    ) -> anyhow::Result<bool> {
        let (mut names, mut swapped) = (Vec::new(), 0);
        while self.record.from < end {
            let Some(unit) = units.pop_front().map_or_else(|| self.stream.next(), |unit| Ok(Some(unit)))?
            else {
                let count = self.inflow.read(self.stream.received, &mut self.stream.buffer, PATIENCE)?;
                self.stream.received += count as u64;
                continue;
            };
            let touched = self.touched(&unit)?;
            if touched.swapped != 0 && unit.end <= ahead {
                return Ok(false);
            }
            swapped |= touched.swapped;
            names.extend(touched.names);
            if unit.end > self.record.to && touched.concerns_all && self.run_without_keys(&unit)? {
                // A command such as `FLUSHDB` has also deleted the keys that were ahead of it.
                names.extend(self.ahead.keys().cloned());
            }
            if unit.end >= end || names.len() >= NAMES_MAX && unit.end >= self.record.to {
                add_swapped(&mut names, std::mem::take(&mut swapped));
                self.read_again(std::mem::take(&mut names), (unit.end, unit.database))?;
            }
        }
        Ok(true)
    }

    /// Runs those commands of a unit that name no keys, such as `FLUSHDB`. Returns whether there were any.
    /// A crash right afterwards is safe: the next import copies the keys of the other commands again.
    fn run_without_keys(&mut self, unit: &Unit) -> anyhow::Result<bool> {
        let has_no_keys = |(database, words): &&(u8, Vec<Bytes>)| {
            names_of(*database, words).is_some_and(|names| names.is_empty())
        };
        let commands = unit.commands.iter().filter(has_no_keys).cloned().collect();
        let mut commands = self.prepared(&Unit { commands, ..*unit });
        if commands.is_empty() {
            return Ok(false);
        }
        if !self.source.share.is_all() {
            for (database, _) in commands.extract_if(.., |(_, words)| is_flush(words)) {
                self.empty_share(database)?;
            }
        }
        match self.transaction(&commands, Record { to: unit.end, ..self.record.clone() })? {
            Done::Ran(_) => Ok(true),
            Done::Refused(why) => bail!("the cluster refuses a command of the source: {why}"),
        }
    }

    /// Deletes the keys of this shard in one database. The record stays before the command that has emptied
    /// the shard, so the next import repeats a deletion that was interrupted.
    fn empty_share(&mut self, database: u8) -> anyhow::Result<()> {
        let mut scan = self.writer.scan(database)?;
        while let Some(mut names) = self.writer.names(&mut scan)? {
            names.retain(|name| self.source.share.flushes(name) && !self.writer.is_record(name));
            for names in names.chunks(KEYS_MAX) {
                let commands: Vec<_> =
                    names.iter().map(|(_, key)| (database, words([b"UNLINK", key]))).collect();
                let refusal = match self.transaction(&commands, self.record.clone())? {
                    Done::Ran(answers) => error_in(&answers),
                    Done::Refused(why) => Some(why),
                };
                if let Some(why) = refusal {
                    bail!("the cluster refuses to delete the keys of {}: {why}", self.source);
                }
            }
        }
        Ok(())
    }

    /// Copies the current values of these keys, and then records that the import has reached `end`: a
    /// position in the stream, and the database that the stream has selected there.
    pub(super) fn read_again(&mut self, mut names: Vec<Name>, end: (u64, u8)) -> anyhow::Result<()> {
        names.retain(|name| !self.writer.is_record(name));
        names.sort_unstable();
        names.dedup();
        let mut old = Questions::reuse(self.kept.take(), &self.source)?;
        for names in names.chunks(KEYS_MAX) {
            let found = self.read_values(&mut old, names)?;
            let offsets = self.offsets(&found);
            let (mut commands, mut bytes) = (Vec::new(), 0);
            for (name, value) in names.iter().zip(found.keys) {
                let value = value.filter(|value| !is_empty(&value.payload));
                if let Some(changed) = &mut self.changed {
                    changed.note_copy(name, value.as_ref().map_or(0, |value| value.payload.len()));
                }
                let command = match value {
                    None => words([b"DEL", &name.1]),
                    Some(value) if value.payload.len() > PIECE_BYTES => {
                        self.store(std::mem::take(&mut commands), found.offset)?;
                        if let Err(why) = self.build(name, &value)? {
                            self.leave_out(name, &why)?;
                            continue;
                        }
                        // Store this value at once, because the next large value is built under the same
                        // temporary name.
                        bytes = BYTES_MAX;
                        words([b"RENAME", PART.as_bytes(), &name.1])
                    }
                    Some(value) => {
                        bytes += value.payload.len();
                        restore(&name.1, value, true)
                    }
                };
                commands.push((name.clone(), command));
                if bytes >= BYTES_MAX {
                    self.store(std::mem::take(&mut commands), found.offset)?;
                    bytes = 0;
                }
            }
            self.store(commands, found.offset)?;
            self.ahead.extend(names.iter().cloned().zip(offsets));
        }
        self.kept = Some(old);
        let (to, database) = end;
        match self.advance(&[], Record { from: to, to, database, ..self.record.clone() })? {
            Done::Ran(_) => self.selected = database,
            Done::Refused(why) => bail!("{why}"),
        }
        Ok(())
    }

    /// The position of the stream at which each key was read.
    pub(super) fn offsets(&self, found: &Found) -> Vec<u64> {
        // A stream of notifications has its own positions, unrelated to the offsets of the source.
        if self.events.is_some() { vec![found.offset; found.keys.len()] } else { found.offsets.clone() }
    }

    /// Writes copied keys to the cluster. They were read when the source was at the position `offset`.
    fn store(&mut self, mut keys: Vec<Stores>, offset: u64) -> anyhow::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let commands: Vec<_> = keys.iter().map(|((database, _), words)| (*database, words.clone())).collect();
        // The keys contain changes up to `offset`, which must not run again.
        let ahead = self.record.ahead.max(offset);
        let answers = match self.transaction(&commands, Record { ahead, ..self.record.clone() })? {
            Done::Ran(answers) => answers,
            Done::Refused(_) if keys.len() > 1 => {
                let second = keys.split_off(keys.len() / 2);
                self.store(keys, offset)?;
                return self.store(second, offset);
            }
            Done::Refused(why) => vec![Frame::Error(why.into())],
        };
        for ((name, _), answer) in keys.iter().zip(answers) {
            let Frame::Error(text) = answer else { continue };
            let text = String::from_utf8_lossy(&text).into_owned();
            if !text.starts_with("ERR ") {
                bail!("{text}");
            }
            self.leave_out(name, &text)?;
        }
        Ok(())
    }

    /// Builds a large value under the temporary name [`PART`], or says why that is not possible.
    fn build(&self, name: &Name, value: &Value) -> anyhow::Result<Result<(), String>> {
        let pieces = match Pieces::of(value, PART.as_bytes()) {
            Ok(pieces) => pieces,
            Err(why) => return Ok(Err(why.to_owned())),
        };
        match self.writer.build(name, pieces)? {
            Err(text) if !text.starts_with("ERR ") => bail!("{text}"),
            built => Ok(built),
        }
    }

    /// Warns that the cluster cannot hold this value, and deletes the earlier value of the key.
    fn leave_out(&mut self, name: &Name, why: &str) -> anyhow::Result<()> {
        let (database, key) = name;
        complain(&format!("{} in database {database} is not copied: {why}", key.escape_ascii()));
        // A refusal is ignored: if the name is too long, there is no such key.
        self.transaction(&[(*database, words([b"DEL", key]))], self.record.clone()).map(drop)
    }
}
