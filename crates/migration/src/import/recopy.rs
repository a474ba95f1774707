//! Copies the current value of single keys from the source. This repairs keys that an earlier import left
//! unfinished, and keys whose changes cannot run in the cluster. Such a key is then *ahead* of the stream: it
//! already contains changes that the import has not reached yet.

use std::collections::VecDeque;

use anyhow::bail;
use bytes::Bytes;
use quorate_rdb::is_empty;
use quorate_resp::Frame;

use super::follow::{BYTES_MAX, Follower, PATIENCE, bit, databases_in};
use super::record::{PART, Record};
use super::source::{Found, Questions};
use super::stream::{Unit, names_of};
use super::transaction::Done;
use crate::complain;
use crate::keys::{Name, PIECE_BYTES, Pieces, Value, restore, words};

/// The most keys that are read at once.
const KEYS_MAX: usize = 100;
/// The most names, including duplicates, that are collected before their keys are read.
const NAMES_MAX: usize = 10_000;

/// For each key in a swapped database, adds the same key name in all swapped databases, because the key may
/// have been in any of those databases. `swapped` has one bit for each database.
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
    /// Repairs what an interrupted import may have left: copies all keys again that may already contain a
    /// later change. Returns false if that is impossible, so that a full copy is needed.
    pub(super) fn resume(&mut self) -> anyhow::Result<bool> {
        self.read_until(self.record.to.max(self.record.ahead), VecDeque::new(), self.record.ahead)
    }

    /// Copies all keys that change up to `end`, instead of running their commands. `units` are commands and
    /// transactions that were already taken from the stream. Some keys, whose names are unknown, may already
    /// contain changes up to the position `ahead`. Returns false if databases were swapped up to that
    /// position.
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
                // That command may have removed the later changes of the keys that are ahead.
                names.extend(self.ahead.keys().cloned());
            }
            if unit.end >= end || names.len() >= NAMES_MAX && unit.end >= self.record.to {
                add_swapped(&mut names, std::mem::take(&mut swapped));
                self.read_again(std::mem::take(&mut names), (unit.end, unit.database))?;
            }
        }
        Ok(true)
    }

    /// Runs the commands that name no keys, such as `FLUSHDB`. Returns whether there were any. If this
    /// process ends right afterwards, the next import copies all other keys of the unit again.
    fn run_without_keys(&mut self, unit: &Unit) -> anyhow::Result<bool> {
        let has_no_keys = |(database, words): &&(u8, Vec<Bytes>)| {
            names_of(*database, words).is_some_and(|names| names.is_empty())
        };
        let commands = unit.commands.iter().filter(has_no_keys).cloned().collect();
        let commands = self.prepared(&Unit { commands, ..*unit });
        if commands.is_empty() {
            return Ok(false);
        }
        match self.transaction(&commands, Record { to: unit.end, ..self.record.clone() })? {
            Done::Ran(_) => Ok(true),
            Done::Refused(why) => bail!("the cluster refuses a command of the source: {why}"),
        }
    }

    /// Copies the current values of these keys. `end` is the position up to which the cluster has all other
    /// changes, with the database that is selected at that position.
    pub(super) fn read_again(&mut self, mut names: Vec<Name>, end: (u64, u8)) -> anyhow::Result<()> {
        names.retain(|name| !self.writer.is_record(name));
        names.sort_unstable();
        names.dedup();
        let mut old = Questions::open(self.source)?;
        for names in names.chunks(KEYS_MAX) {
            let (found, _) = self.read(&mut old, names)?;
            let offsets = self.offsets(&found);
            let (mut commands, mut bytes) = (Vec::new(), 0);
            for (name, value) in names.iter().zip(found.keys) {
                let value = value.filter(|value| !is_empty(&value.payload));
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
        let (to, database) = end;
        match self.transaction(&[], Record { from: to, to, database, ..self.record.clone() })? {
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

    /// Stores keys whose values contain no changes after the position `offset`.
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
