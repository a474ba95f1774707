//! Finds the keys that a *unit* concerns, and the commands that the cluster runs for it. A unit is one
//! command or one transaction of the source.

use anyhow::bail;
use bytes::Bytes;
use quorate_resp::Frame;

use super::changed::Touched;
use super::follower::Follower;
use super::transaction::Done;
use crate::cluster::record::{RECORD, Record};
use crate::cluster::route::Route;
use crate::databases::{bit, databases_in};
use crate::keys::Name;
use crate::source::server::{Questions, text};
use crate::source::stream::{Unit, is_named, is_of_json, moves_slots, names_of, swapped, with_deadline};
use crate::source::topology::RESHAPED;

impl Follower<'_> {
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
            touched.is_unknown |= Route::of(*database, words, self.writer.sharding()?) == Route::Spread;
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
            if let Some(changed) = &mut self.changed {
                changed.note_command(words, &names);
            }
            touched.names.extend(names);
        }
        if let Some(changed) = &mut self.changed {
            changed.note(&mut touched, unit.end);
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

    fn questions(&mut self) -> anyhow::Result<&mut Questions> {
        let questions = Questions::reuse(self.kept.take(), &self.source)?;
        Ok(self.kept.insert(questions))
    }

    fn has_binary_json(&mut self) -> anyhow::Result<bool> {
        if self.has_binary_json.is_none() {
            self.has_binary_json = Some(self.questions()?.has_binary_json());
        }
        Ok(self.has_binary_json == Some(true))
    }

    /// Asks the source for the keys of a command that the cluster does not know.
    fn ask_for_keys(&mut self, words: &[Bytes]) -> anyhow::Result<Vec<Vec<u8>>> {
        let question: Vec<&[u8]> =
            [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(words.iter().map(|word| &word[..])).collect();
        let Frame::Array(keys) = self.questions()?.ask(&question)? else {
            bail!("the cluster does not know the command {}", String::from_utf8_lossy(&words[0]));
        };
        Ok(keys.iter().map(|key| text(key).into_bytes()).collect())
    }
}
