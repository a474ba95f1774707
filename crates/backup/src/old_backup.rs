//! Reads a backup that an early version of Quorate (commit 8ad3ecf) has written. That version stored only
//! strings. The file format is the current one, but the state in it has an older format. The keys are written
//! into a new state. Sessions are dropped, because they end with a restore anyway. Nothing else depends on
//! this older format.

use anyhow::{anyhow, bail};
use quorate_basis::progress::Progress;
use quorate_keyspace::Command;
use quorate_replica::Machine;
use quorate_replica::machine::entry::{FoundingEntry, StateLimits};
use quorate_storage::{SnapshotFile, SnapshotReader};

use super::backup_file;
use super::state_writer::StateWriter;

/// The kinds of stored replies in a client's session are numbered from 1: done, nothing, integer, value, key
/// too large, value too large.
const REPLY_INTEGER: u8 = 3;
const REPLY_VALUE: u8 = 4;
const REPLY_TOO_LARGE: [u8; 2] = [5, 6];
const REPLY_MAX: u8 = 6;

/// Reads every byte of a backup and builds the state. If the backup has the older format, the returned file
/// is a copy in the current format.
pub fn load(file: SnapshotFile, progress: &mut Progress<'_>) -> anyhow::Result<(SnapshotFile, Machine)> {
    load_while(file, progress, &mut |_| Ok(()))
}

/// Like [`load`], with the condition of [`backup_file::load_while`] for a backup in the current format.
pub fn load_while(
    file: SnapshotFile,
    progress: &mut Progress<'_>,
    may_go_on: &mut dyn FnMut(u64) -> anyhow::Result<()>,
) -> anyhow::Result<(SnapshotFile, Machine)> {
    match backup_file::load_while(&file, progress, may_go_on) {
        Ok(machine) => Ok((file, machine)),
        Err(error) => {
            let content = Content { reader: file.reader(), bytes: Vec::new(), at: 0 };
            // If the backup does not have the older format either, report the first error.
            let Ok(machine) = read(content, &file) else { return Err(error) };
            Ok((backup_file::temporary(|directory| backup_file::write(&machine, directory))?, machine))
        }
    }
}

/// Whether this is the first block of such a backup. Both formats begin alike. But after the time, the older
/// one has its fixed limit for keys, and the current one has a random seed.
pub(crate) fn is_first_block(block: &[u8]) -> bool {
    fn after_number(bytes: &[u8]) -> Option<&[u8]> {
        bytes.get(bytes.iter().position(|byte| *byte < 0x80)? + 1..)
    }
    let [1 | 2, rest @ ..] = block else { return false };
    let after_position = rest.get(size_of::<u128>()..).and_then(after_number).and_then(after_number);
    let after_time = after_position.and_then(|rest| after_number(rest.get(size_of::<u64>()..)?));
    after_time.is_some_and(|rest| rest.starts_with(&[1, 0x80, 0x80, 0x04]))
}

fn read(mut content: Content<'_>, file: &SnapshotFile) -> anyhow::Result<Machine> {
    let format = content.number()?;
    if !(1..=2).contains(&format) || content.take(16)? != file.cluster().get().to_le_bytes() {
        bail!("not a state of that commit");
    }
    // Skip the term and the index.
    content.skip_numbers(2)?;
    let digest = u64::from_le_bytes(content.take(8)?.try_into()?);
    // Skip the time.
    content.skip_numbers(1)?;
    let mut limits = StateLimits::default();
    if content.take(1)? == [1] {
        limits.key_bytes_max = content.number()?;
        limits.value_bytes_max = content.number()?;
        content.skip_numbers(6)?;
    }
    if format == 2 {
        // Skip the members.
        content.skip_text()?;
    }
    let (gateways, clients, keys) = (content.number()?, content.number()?, content.number()?);
    for _ in 0..gateways {
        content.skip_numbers(3)?;
        content.skip(8)?;
        content.skip_numbers(3)?;
    }
    for _ in 0..clients {
        content.skip_numbers(5)?;
        for _ in 0..content.number()? {
            content.skip_reply()?;
        }
    }
    // Derive the seed of the new state from the backup: all servers must get the same state from the same
    // backup, and clients must not be able to guess the seed.
    let seed = digest ^ file.cluster().get() as u64;
    let mut state = StateWriter::found(file.cluster(), &FoundingEntry::new(seed, limits))?;
    for _ in 0..keys {
        let (key, value) = (content.text()?, content.text()?);
        let set = Command::of(&[b"set", &key, &value]).map_err(|error| anyhow!("{error:?}"))?;
        state.write(set)?;
    }
    if !content.is_at_end()? {
        bail!("something follows the last key");
    }
    let machine = state.finish()?;
    if machine.keyspace().keys_with_foreign() != keys {
        bail!("some keys were refused");
    }
    Ok(machine)
}

/// The content of all blocks, one after the other.
struct Content<'a> {
    reader: SnapshotReader<'a>,
    bytes: Vec<u8>,
    /// The offset of the first unread byte in `bytes`.
    at: usize,
}

impl Content<'_> {
    /// Whether `count` bytes follow.
    fn has(&mut self, count: usize) -> anyhow::Result<bool> {
        while self.bytes.len() - self.at < count {
            self.bytes.drain(..std::mem::take(&mut self.at));
            let Some(block) = self.reader.block()? else { return Ok(false) };
            self.bytes.extend_from_slice(block);
        }
        Ok(true)
    }

    pub(crate) fn is_at_end(&mut self) -> anyhow::Result<bool> {
        Ok(!self.has(1)?)
    }

    fn take(&mut self, count: usize) -> anyhow::Result<&[u8]> {
        if !self.has(count)? {
            bail!("the state ends too early");
        }
        self.at += count;
        Ok(&self.bytes[self.at - count..self.at])
    }

    fn skip(&mut self, count: usize) -> anyhow::Result<()> {
        self.take(count).map(drop)
    }

    /// Reads a varint: seven bits in each byte, the lowest first. The eighth bit says that more bytes follow.
    fn number(&mut self) -> anyhow::Result<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.take(1)?[0];
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        bail!("a number is too large")
    }

    fn skip_numbers(&mut self, count: usize) -> anyhow::Result<()> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    /// Reads a length, and then that many bytes.
    fn text(&mut self) -> anyhow::Result<Vec<u8>> {
        let length = usize::try_from(self.number()?)?;
        Ok(self.take(length)?.to_vec())
    }

    fn skip_text(&mut self) -> anyhow::Result<()> {
        self.text().map(drop)
    }

    fn skip_reply(&mut self) -> anyhow::Result<()> {
        // Skip the sequence number and the checksum.
        self.skip_numbers(1)?;
        self.skip(4)?;
        match self.take(1)?[0] {
            REPLY_INTEGER => self.number().map(drop),
            REPLY_VALUE => self.skip_text(),
            kind if REPLY_TOO_LARGE.contains(&kind) => self.skip_numbers(2),
            kind if (1..=REPLY_MAX).contains(&kind) => Ok(()),
            _ => bail!("a reply has an unknown kind"),
        }
    }
}
