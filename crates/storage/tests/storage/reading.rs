//! Entries that are read back from the log while it is written, truncated, compacted and damaged.

use quorate_raft::{Entry, Index};
use quorate_storage::{ReadError, SEGMENT_BYTES_MIN, Wal, WalConfig};

use crate::support::{Content, Dice, Step, config, entry, existing, new_log, open, segment, vote, workload};

/// Reads from each index after `start`, with random limits.
fn assert_readable(wal: &Wal, content: &Content, start: u64, dice: &mut Dice) {
    let count = content.entries.len() as u64;
    for first in start + 1..=count {
        let (last, bytes_max) = (first + dice.below(count - first + 1), dice.below(1_500) as usize);
        let wanted = &content.entries[first as usize - 1..last as usize];
        let fits = |count: &usize| wanted[..*count].iter().map(Entry::cost).sum::<usize>() <= bytes_max;
        let expected = &wanted[..(1..=wanted.len()).rfind(fits).unwrap_or(1)];
        assert_eq!(wal.reader().read(Index(first), Index(last), bytes_max).unwrap(), expected);
    }
}

#[test]
fn a_read_finds_the_latest_entry_of_each_index() {
    for seed in 0..100 {
        let segment_bytes = SEGMENT_BYTES_MIN << (seed % 4);
        let disk = quorate_storage::SimDisk::new();
        let (mut wal, _) = open(&disk, &WalConfig { segment_bytes, ..config() }).unwrap();
        let (mut content, mut dice) = (Content::default(), Dice::new(seed));
        for step in workload(seed, 60) {
            match step {
                Step::Append(hard_state, entries) => {
                    wal.append(hard_state, &entries).unwrap();
                    content.write(hard_state, &entries);
                }
                Step::Mark => wal.mark_synced().unwrap(),
                Step::Prepare | Step::Piece => wal.prepare_next().unwrap(),
                Step::Sync => {
                    wal.sync().unwrap();
                    assert_readable(&wal, &content, 0, &mut dice);
                }
                Step::Reopen => {
                    wal.sync().unwrap();
                    disk.crash_process();
                    wal = open(&disk, &WalConfig { segment_bytes, memory_bytes: 0, ..existing() }).unwrap().0;
                }
            }
        }
        wal.sync().unwrap();
        let Some(snapshot) = content.entries.get(content.entries.len() / 2) else { continue };
        wal.compact(snapshot.position, snapshot.position.index).unwrap();
        assert_readable(&wal, &content, snapshot.position.index.0, &mut dice);
    }
}

#[test]
fn a_read_ends_before_a_damaged_record_and_fails_at_it() {
    let (disk, mut wal) = new_log();
    let entries = [1, 2, 3].map(|index| entry(index, 1, [7; 100]));
    for entry in &entries {
        wal.append(Some(vote(1, 1)), std::slice::from_ref(entry)).unwrap();
    }
    wal.sync().unwrap();
    // The header of the segment has 152 bytes, and each record 200.
    disk.flip_bit(&segment(1), 152 + 200 + 150, 0);
    assert_eq!(wal.reader().read(Index(1), Index(3), usize::MAX).unwrap(), entries[..1]);
    let error = wal.reader().read(Index(2), Index(3), usize::MAX).unwrap_err();
    assert_eq!(error.to_string(), "log-0000000001 at offset 352 is damaged, and log entry 2 cannot be read");
    assert_eq!(error.file(), Some(segment(1)));
}

#[test]
fn deleted_entries_are_gone() {
    let (_, mut wal) = new_log();
    let entries: Vec<Entry> = (1..=12).map(|index| entry(index, 1, [7; 400])).collect();
    for entry in &entries {
        wal.append(Some(vote(1, 1)), std::slice::from_ref(entry)).unwrap();
    }
    wal.sync().unwrap();
    assert!(wal.compact(entries[9].position, Index(6)).unwrap() > 0);
    assert!(matches!(wal.reader().read(Index(1), Index(12), 1), Err(ReadError::Gone { .. })));
    assert_eq!(wal.reader().read(Index(7), Index(12), usize::MAX).unwrap(), entries[6..]);
}
