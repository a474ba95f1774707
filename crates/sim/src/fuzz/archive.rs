//! Fuzzes point-in-time recovery with *parts*, the files of an archive that hold log entries. The parts have
//! arbitrary content and correct checksums. The target `state` covers the content of an archive's snapshots.

#![allow(clippy::disallowed_methods, reason = "an archive is a directory of real files")]

use std::path::Path;

use quorate_backup::archive::Archive;
use quorate_backup::archive::replay::{self, PointInTime, Replay};
use quorate_raft::Index;
use quorate_replica::machine::{Machine, NoObserver};
use quorate_storage::WritePlace;

use super::database::check_snapshot;
use super::input::Input;

// Offsets in the header of a part. `backup/src/archive/part.rs` has the layout.
const AFTER_INDEX_AT: usize = 32;
const LAST_INDEX_AT: usize = 48;
const BYTES_AT: usize = 72;
const CHECKSUM_AT: usize = 80;
const HEAD_BYTES: usize = 88;

/// The replicated time of the first batch in the corpus.
const CORPUS_BEGINS_MS: u64 = 0x01a2_a404_dd91;

/// The most parts in one input.
const PARTS_MAX: usize = 4;

/// The first three bytes of the input choose the point in time. Each part follows in three fields: a byte
/// that is odd if the entries are already compressed, a length of two bytes, and the content of the file. The
/// archive is verified and restored, and a restored state must survive a snapshot.
pub fn archive(data: &[u8]) {
    if let Ok(machine) = restored(data) {
        check_snapshot(&machine);
    }
}

fn restored(data: &[u8]) -> anyhow::Result<Machine> {
    let mut input = Input(data);
    let point = match (input.byte() % 3, input.byte(), input.byte()) {
        (0, ..) => PointInTime::Latest,
        (1, index, ordinal) => {
            PointInTime::Before(WritePlace { index: Index(index.into()), ordinal: ordinal.into() })
        }
        (_, low, high) => PointInTime::At(CORPUS_BEGINS_MS + u64::from(u16::from_le_bytes([low, high]))),
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    for _ in 0..PARTS_MAX {
        let (is_compressed, length) = (input.byte() % 2 == 1, input.number());
        store(directory.path(), input.take(length.into()), is_compressed);
    }
    let archive = Archive::open(directory.path().to_str().expect("UTF-8"), None).expect("a directory");
    let _ = replay::verify(&archive);
    let mut replay = Replay::begin(&archive, point)?;
    replay.go_to(point, &mut NoObserver)?;
    replay.finish(CORPUS_BEGINS_MS + 100_000)
}

/// Writes the file of a part, with the name and the checksum that fit its content.
fn store(directory: &Path, part: &[u8], is_compressed: bool) {
    let Some((head, entries)) = part.split_at_checked(HEAD_BYTES) else { return };
    let mut file = head.to_vec();
    if !is_compressed {
        file[BYTES_AT..CHECKSUM_AT].copy_from_slice(&(entries.len() as u64).to_le_bytes());
        // A frame of Zstandard with a window of 128 KiB and one uncompressed block (RFC 8878).
        file.extend([0x28, 0xb5, 0x2f, 0xfd, 0, 7 << 3]);
        file.extend(&((entries.len() as u32) << 3 | 1).to_le_bytes()[..3]);
    }
    file.extend(entries);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&file[..CHECKSUM_AT]), &file[CHECKSUM_AT + 4..]);
    file[CHECKSUM_AT..CHECKSUM_AT + 4].copy_from_slice(&checksum.to_le_bytes());
    let number = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("8 bytes"));
    let (after, last) = (number(AFTER_INDEX_AT), number(LAST_INDEX_AT));
    let name = format!("quorate-20261220T073000Z-{after:012}-{last:012}.log");
    std::fs::write(directory.join(name), file).expect("a writable directory");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpus_has_archives_that_can_be_restored() {
        let inputs: [&[u8]; 4] = [
            include_bytes!("../../../../fuzz/corpus/archive/latest"),
            include_bytes!("../../../../fuzz/corpus/archive/compressed"),
            include_bytes!("../../../../fuzz/corpus/archive/before-a-write"),
            include_bytes!("../../../../fuzz/corpus/archive/at-a-time"),
        ];
        for input in inputs {
            assert!(restored(input).unwrap().keyspace().keys() > 0);
        }
    }
}
