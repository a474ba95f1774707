//! Compares the backup of a group with the destination of `quorate export --to`, in both directions.

use anyhow::Context as _;
use quorate_basis::progress::Progress;
use quorate_keyspace::Keyspace;
use quorate_keyspace::dump::of_document;
use quorate_resp::Frame;

use super::destination::{Batch, Destination, Master, is_large};
use crate::complain;
use crate::keys::{self, Name, Scan, Value, select};
use crate::source::server::{text, time_ms};
use crate::values::{are_equal, differ_by_rounding, has_expired_fields_only, parts};

/// The most names in a message.
const NAMES_SHOWN: usize = 5;

/// The result of the comparison so far.
#[derive(Default)]
pub(super) struct Differences {
    /// The number of keys of the cluster that were compared.
    pub(super) compared: u64,
    /// The number of keys and libraries that differ, and the names of the first few.
    count: u64,
    names: Vec<String>,
}

impl Differences {
    /// Compares the keys of one group, and the functions if it is the first group.
    pub(super) fn compare(
        &mut self,
        keyspace: &Keyspace,
        destination: &mut Destination,
    ) -> anyhow::Result<()> {
        let (placement, before) = (keyspace.placement(), self.compared);
        let step = format!("comparing {placement}");
        let mut progress = Progress::new(step.clone(), &complain);
        destination.for_each_batch(keyspace, |master, batch| {
            self.compared += batch.len() as u64;
            progress.step(&step, Some((self.compared - before, keyspace.keys_with_foreign())));
            match batch {
                [(name, value)] if is_large(value) => self.compare_large(master, name, value),
                batch => self.compare_batch(master, batch, keyspace.now_ms()),
            }
        })?;
        for master in &mut destination.masters {
            for database in 0..destination.databases {
                let is_shared = match placement.sharding().spreads(database) {
                    true => master.has_any(placement.slots()),
                    false => placement.has_database(database),
                };
                if is_shared {
                    self.find_extra(master, database, keyspace)?;
                }
            }
            if placement.group() == 1 {
                self.compare_libraries(master, keyspace)?;
            }
        }
        Ok(())
    }

    /// Says what differs. `None` if nothing does.
    pub(super) fn describe(&self) -> Option<String> {
        let more = if self.count > self.names.len() as u64 { ", …" } else { "" };
        let count =
            if self.count == 1 { "1 difference".to_owned() } else { format!("{} differences", self.count) };
        (self.count > 0).then(|| format!("the comparison finds {count}: {}{more}", self.names.join(", ")))
    }

    fn note(&mut self, name: String) {
        self.count += 1;
        if self.names.len() < NAMES_SHOWN {
            self.names.push(name);
        }
    }

    fn note_key(&mut self, (database, key): &Name) {
        self.note(format!("{} (database {database})", key.escape_ascii()));
    }

    fn compare_batch(&mut self, master: &mut Master, batch: &Batch, cluster_ms: u64) -> anyhow::Result<()> {
        let questions = keys::read(batch.iter().map(|(name, _)| name));
        let mut found = keys::values(&questions, master.questions.ask_all(&questions)?)?;
        master.questions.read_documents_apart(batch.iter().map(|(name, _)| name), &mut found)?;
        // Keys and fields that have expired on one side may still exist on the other side.
        let now_ms = now_ms(master)?.max(cluster_ms);
        for ((name, ours), theirs) in batch.iter().zip(found) {
            let is_equal = match theirs {
                _ if (1..=now_ms).contains(&ours.due_ms) => true,
                Ok(Some(theirs)) => {
                    theirs.due_ms == ours.due_ms
                        && (are_equal(&ours.payload, &theirs.payload, now_ms)
                            || differ_by_rounding(&ours.payload, &theirs.payload))
                }
                Ok(None) => has_expired_fields_only(&ours.payload, now_ms),
                Err(_) => false,
            };
            if !is_equal {
                self.note_key(name);
            }
        }
        Ok(())
    }

    fn compare_large(&mut self, master: &mut Master, name: &Name, value: &Value) -> anyhow::Result<()> {
        let (database, key) = name;
        master.questions.ask(&select(*database))?;
        let due_ms = if value.due_ms == 0 { -1 } else { value.due_ms.cast_signed() };
        let mut is_equal = master.questions.ask(&[&b"PEXPIRETIME"[..], key])? == Frame::Integer(due_ms);
        for (questions, expected) in parts(key, &value.payload).context("a value cannot be split")? {
            let answers = master.questions.try_all(&questions)?;
            let mut all = questions.iter().zip(answers.iter().zip(&expected));
            is_equal &= all.all(|(question, (answer, expected))| {
                answer == expected
                    || question[0] == b"ZMSCORE" && scores(answer) == scores(expected)
                    || question[0] == b"JSON.GET" && is_same_document(answer, expected)
            });
        }
        if !is_equal && !(1..=now_ms(master)?).contains(&value.due_ms) {
            self.note_key(name);
        }
        Ok(())
    }

    /// Finds the keys that belong to this group, but that only the master has.
    fn find_extra(&mut self, master: &mut Master, database: u8, keyspace: &Keyspace) -> anyhow::Result<()> {
        let (placement, mut scan) = (keyspace.placement(), Scan::new(database));
        while let Some(question) = scan.question() {
            let mut names = scan.names(master.questions.ask_all(&question)?)?;
            names
                .retain(|(_, key)| placement.has_key(database, key) && keyspace.get(database, key).is_none());
            let questions = keys::about(&names, &["PEXPIRETIME"]);
            let deadlines = keys::answers(&questions, master.questions.ask_all(&questions)?)?;
            // The clock of the master may be behind that of the cluster. The reply -2 means that the key is
            // gone.
            let has_expired = |due: &Frame| matches!(*due, Frame::Integer(due) if due == -2 || (0..=keyspace.now_ms().cast_signed()).contains(&due));
            names
                .iter()
                .zip(deadlines)
                .filter(|(_, due)| !has_expired(due))
                .for_each(|(name, _)| self.note_key(name));
        }
        Ok(())
    }

    fn compare_libraries(&mut self, master: &mut Master, keyspace: &Keyspace) -> anyhow::Result<()> {
        let theirs = master.questions.libraries()?;
        if !keyspace.scripts().library_texts().all(|ours| theirs.iter().any(|(_, text)| text == ours)) {
            self.note(format!("the functions of {}", master.url));
        }
        Ok(())
    }
}

fn now_ms(master: &mut Master) -> anyhow::Result<u64> {
    time_ms(&master.questions.ask(&["TIME"])?).with_context(|| format!("{} has no time", master.url))
}

/// Compares two replies to `JSON.GET`.
fn is_same_document(one: &Frame, other: &Frame) -> bool {
    let (Frame::Bulk(one), Frame::Bulk(other)) = (one, other) else { return false };
    differ_by_rounding(&of_document(one), &of_document(other))
}

/// The numbers in a reply to `ZMSCORE`. Versions of Redis print the same score with different digits.
fn scores(answer: &Frame) -> Option<Vec<f64>> {
    let Frame::Array(scores) = answer else { return None };
    scores.iter().map(|score| text(score).parse().ok()).collect()
}
