//! `--scan`: reads all keys of a running source with `SCAN` and `DUMP`.

use std::collections::VecDeque;

use quorate_rdb::{Item, is_empty};
use quorate_resp::Frame;

use super::live_migration::sizes;
use super::load::Items;
use super::source::{Questions, Source};
use super::writer::Writer;
use crate::complain;
use crate::keys::{Name, Scan};

/// The most keys in one batch, and the intended bytes of their values. The size of the values is estimated
/// from the previous batch.
const KEYS_MAX: usize = 500;
const BYTES: usize = 4 << 20;

struct AllKeys {
    questions: Questions,
    /// A scan for each remaining database. The last scan is in progress.
    scans: Vec<Scan>,
    /// Names that were found but not read yet. `count` is the size of the next batch.
    names: Vec<Name>,
    count: usize,
    items: VecDeque<Item>,
    done: u64,
}

/// Returns the function libraries, and then the keys. A key can occur twice, and may have changed since it
/// was read. Each item comes with the number of bytes that were read so far.
pub(super) fn all_keys(source: &Source) -> anyhow::Result<Items> {
    let mut questions = Questions::open(source)?;
    let keyspace = questions.info("keyspace")?;
    // Include the databases that a cluster does not have, so that their keys are reported as left out.
    let databases = (0..=u8::MAX).filter(|database| sizes(&keyspace, *database).0 > 0);
    let scans = databases.map(Scan::new).collect();
    let items = questions.libraries()?.into_iter().map(|(_, text)| Item::Library(text)).collect();
    let mut keys = AllKeys { questions, scans, names: Vec::new(), count: KEYS_MAX, items, done: 0 };
    Ok(Box::new(move || {
        while keys.items.is_empty() && keys.find()? {
            keys.read()?;
        }
        Ok(keys.items.pop_front().map(|item| (item, keys.done)))
    }))
}

impl AllKeys {
    /// Asks for more names, if none are left. Returns false at the end.
    fn find(&mut self) -> anyhow::Result<bool> {
        while self.names.is_empty() {
            let Some(scan) = self.scans.last_mut() else { return Ok(false) };
            match scan.question() {
                Some(question) => self.names = scan.names(self.questions.ask_all(&question)?)?,
                None => drop(self.scans.pop()),
            }
        }
        Ok(true)
    }

    fn read(&mut self) -> anyhow::Result<()> {
        let names = self.names.split_off(self.names.len().saturating_sub(self.count));
        let found = self.questions.read(&names)?;
        let bytes: usize = found.keys.iter().flatten().map(|value| value.payload.len()).sum();
        self.done += bytes as u64;
        self.count = (names.len() * BYTES / bytes.max(1)).clamp(1, KEYS_MAX);
        let keys = names.into_iter().zip(found.keys).filter_map(|(name, value)| {
            let value = value.filter(|value| !is_empty(&value.payload))?;
            Some(Item::Key(value.for_file(name)))
        });
        self.items = keys.collect();
        Ok(())
    }
}

/// Copies the libraries of functions once more.
pub(super) fn copy_libraries(questions: &mut Questions, writer: &Writer) -> anyhow::Result<()> {
    for (name, text) in questions.libraries()? {
        let load = [b"FUNCTION".to_vec(), b"LOAD".to_vec(), b"REPLACE".to_vec(), text];
        if let Some(Frame::Error(why)) = writer.send(&[load.to_vec()])?.pop() {
            complain(&format!("the library {name} is not copied: {}", String::from_utf8_lossy(&why)));
        }
    }
    Ok(())
}
