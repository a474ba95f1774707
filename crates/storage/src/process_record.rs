//! The record that each process leaves in the data directory for the next process: whether it shut down
//! cleanly, and if not, which write was running. A server uses the record to find a write that crashes it.
//!
//! The record is overwritten in place and not synced, because a crash of the process does not lose written
//! data. Only a power failure does. So a record from before the machine's latest start is ignored, unless its
//! process synced it as its last act. A record is also ignored if an older version, which writes no record,
//! has used the directory since.
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of all bytes from 4 on |
//! | 4 | 4 | format version: 1 |
//! | 8 | 16 | the start of the machine |
//! | 24 | 8 | 1 = this was the last act of the process |
//! | 32 | 8 | the last index of which others may have seen effects; all bits = unknown |
//! | 40 | 16 | the write that runs: index, ordinal (all bits = some write of that entry); 0 = none |
//! | 56 | 24 | the write that has crashed processes: index, ordinal, how many in succession |
//! | 80 | 8 | the boot number of the process |

use quorate_raft::Index;

use crate::fields::{Fields, put_u64, u32_at};
use crate::quarantine::{WritePlace, parse_place, put_place};

/// The file with the record.
pub const PROCESS_FILE: &str = "process";
const FORMAT: u32 = 1;
/// Bytes of the record.
pub const PROCESS_RECORD_BYTES: usize = 88;
/// The most processes that one write may crash in succession. After that, the write does not run again
/// automatically.
pub const ENDS_MAX: u64 = 2;

/// The ordinal that means "some write of this entry", if only the entry is known.
const SOME_WRITE: u32 = u32::MAX;
const UNKNOWN: u64 = u64::MAX;
const NO_WRITE: WritePlace = WritePlace { index: Index::ZERO, ordinal: 0 };

/// What a process has recorded for the next process: how it ended, and which write was running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessRecord {
    /// Identifies the boot of the operating system under which the process ran.
    pub machine_start: u128,
    /// The process wrote and synced this record as its last act.
    pub is_last_act: bool,
    /// The last entry whose effects this server may have shown to a client or to another server. `None` if
    /// that is not known.
    pub seen: Option<Index>,
    /// The write that is running.
    pub running: Option<WritePlace>,
    /// The write during which processes crashed, and how many crashed in succession.
    pub suspect: Option<(WritePlace, u64)>,
    /// The boot number of the process ([`Identity::boot_number`](crate::Identity::boot_number)).
    pub boot_number: u64,
}

/// What a process knows about the previous processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// The last entry whose effects the previous processes may have shown ([`ProcessRecord::seen`]).
    pub seen: Option<Index>,
    /// This write has crashed [`ENDS_MAX`] processes.
    pub suspicious: Option<WritePlace>,
    /// The last process did not shut down cleanly. So writes are recorded before they run, until this server
    /// has caught up: see [`Past::recorded`].
    pub is_careful: bool,
    /// The last process has crashed in a write of this entry.
    pub ended_in: Option<Index>,
    /// The last process has left a record. Otherwise, an older version may have run on the directory.
    pub is_recorded: bool,
}

impl Past {
    /// The place that a process records before this write runs, if `is_careful` is set. Updating the record
    /// before each write would make a start several times slower. So single writes are recorded only in the
    /// entry in which the last process crashed. For all other entries, only the entry is recorded. If this
    /// process crashes in such an entry, the next process finds the write.
    pub fn recorded(&self, place: WritePlace) -> WritePlace {
        sabotage!(recorded(place));
        if self.ended_in == Some(place.index) { place } else { WritePlace { ordinal: SOME_WRITE, ..place } }
    }
}

impl ProcessRecord {
    /// Derives the record of a starting process, and its `Past`, from the previous record. The new record
    /// must be synced before the process applies anything.
    pub fn next(previous: Option<&Self>, machine_start: u128, boot_number: u64) -> (Self, Past) {
        let fresh =
            Self { machine_start, is_last_act: false, seen: None, running: None, suspect: None, boot_number };
        let previous = previous.filter(|previous| previous.boot_number.wrapping_add(1) == boot_number);
        let is_recorded = previous.is_some();
        let is_same_start = previous.is_some_and(|previous| previous.machine_start == machine_start);
        let Some(previous) = previous.filter(|previous| is_same_start || previous.is_last_act) else {
            return (fresh, Past { is_recorded, ..Past::default() });
        };
        let suspect = match (previous.running, previous.suspect) {
            (Some(running), Some((suspect, ends))) if running == suspect => Some((running, ends + 1)),
            (Some(running), _) => Some((running, 1)),
            (None, suspect) => suspect,
        };
        let suspect = suspect.filter(|_| is_same_start);
        let is_careful = is_same_start && !(previous.is_last_act && previous.running.is_none());
        let is_known = |(place, ends): &(WritePlace, u64)| *ends >= ENDS_MAX && place.ordinal != SOME_WRITE;
        let suspicious = suspect.filter(is_known).map(|(place, _)| place);
        let ended_in = suspect.map(|(place, _)| place.index);
        let past = Past { seen: previous.seen, suspicious, is_careful, ended_in, is_recorded };
        // Without `is_careful`, a process does not update its record when it applies entries, including the
        // suspicious write. So such a process must not inherit `seen` and `suspect`.
        match is_careful {
            true => (Self { seen: previous.seen, suspect, ..fresh }, past),
            false => (fresh, past),
        }
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; 4];
        bytes.extend_from_slice(&FORMAT.to_le_bytes());
        bytes.extend_from_slice(&self.machine_start.to_le_bytes());
        put_u64(&mut bytes, u64::from(self.is_last_act));
        put_u64(&mut bytes, self.seen.map_or(UNKNOWN, |index| index.0));
        put_place(&mut bytes, self.running.unwrap_or(NO_WRITE));
        let (suspect, ends) = self.suspect.unwrap_or((NO_WRITE, 0));
        put_place(&mut bytes, suspect);
        put_u64(&mut bytes, ends);
        put_u64(&mut bytes, self.boot_number);
        let checksum = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the file. Returns `None` if the file is damaged, or of another version. Nothing is known then,
    /// as after a restart of the machine.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let is_whole = bytes.len() == PROCESS_RECORD_BYTES && u32_at(bytes, 0) == crc32c::crc32c(&bytes[4..]);
        if !is_whole || u32_at(bytes, 4) != FORMAT {
            return None;
        }
        let mut fields = Fields(&bytes[8..]);
        let machine_start = u128::from_le_bytes(fields.bytes()?);
        let is_last_act = fields.u64()? == 1;
        let seen = Some(fields.u64()?).filter(|index| *index != UNKNOWN).map(Index);
        let running = Some(parse_place(&mut fields)?).filter(|place| *place != NO_WRITE);
        let suspect = Some((parse_place(&mut fields)?, fields.u64()?)).filter(|(_, ends)| *ends > 0);
        let boot_number = fields.u64()?;
        Some(Self { machine_start, is_last_act, seen, running, suspect, boot_number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: u128 = 77;

    fn place(index: u64) -> WritePlace {
        WritePlace { index: Index(index), ordinal: 1 }
    }

    /// The next process after one that has died while it ran this write.
    fn after_death(
        mut record: ProcessRecord,
        at: Option<WritePlace>,
        machine: u128,
    ) -> (ProcessRecord, Past) {
        record.running = at;
        record.seen = at.map(|place| Index(place.index.0 - 1));
        let stored = ProcessRecord::decode(&record.encode()).unwrap();
        assert_eq!(stored, record);
        ProcessRecord::next(Some(&stored), machine, stored.boot_number + 1)
    }

    #[test]
    fn a_write_is_suspicious_when_it_has_ended_two_processes() {
        let (first, past) = ProcessRecord::next(None, MACHINE, 1);
        assert_eq!(past, Past::default());
        let (second, past) = after_death(first, Some(place(9)), MACHINE);
        assert_eq!((past.seen, past.suspicious, past.is_careful), (Some(Index(8)), None, true));
        let (third, past) = after_death(second, Some(place(9)), MACHINE);
        assert_eq!((past.suspicious, past.is_careful), (Some(place(9)), true));
        let (_, past) = after_death(third, None, MACHINE);
        assert_eq!(past.suspicious, Some(place(9)), "the process was killed before it ran anything");
        let (_, past) = after_death(second, Some(place(10)), MACHINE);
        assert_eq!(past.suspicious, None, "it was another write");
    }

    #[test]
    fn only_the_entry_is_recorded_until_a_process_has_ended_in_it() {
        let (first, _) = ProcessRecord::next(None, MACHINE, 1);
        let (mut record, mut past) = after_death(first, None, MACHINE);
        let other = WritePlace { ordinal: 2, ..place(9) };
        assert_eq!(past.recorded(place(9)), past.recorded(other));
        // The process crashes in the second write of that entry each time.
        for ends in 1..=3 {
            assert_eq!(past.suspicious, None, "after {ends} processes");
            (record, past) = after_death(record, Some(past.recorded(other)), MACHINE);
        }
        assert_eq!(past.suspicious, Some(other));
        assert_ne!(past.recorded(place(10)), place(10));
    }

    #[test]
    fn a_power_cut_makes_no_write_suspicious() {
        let (first, _) = ProcessRecord::next(None, MACHINE, 1);
        let (second, _) = after_death(first, Some(place(9)), MACHINE);
        let (third, past) = after_death(second, Some(place(9)), MACHINE + 1);
        assert_eq!(past, Past { is_recorded: true, ..Past::default() });
        let (_, past) = after_death(third, Some(place(9)), MACHINE + 1);
        assert_eq!(past.suspicious, None);
    }

    #[test]
    fn what_a_process_has_synced_as_its_last_act_survives_a_power_cut() {
        let (mut record, _) = ProcessRecord::next(None, MACHINE, 1);
        record.is_last_act = true;
        record.seen = Some(Index(5));
        let (next, past) = ProcessRecord::next(Some(&record), MACHINE + 1, 2);
        assert_eq!((past.seen, past.is_careful), (Some(Index(5)), false));
        assert_eq!(next.seen, None, "this process may show more at any moment");
        let (_, past) = ProcessRecord::next(Some(&record), MACHINE, 3);
        assert_eq!(past, Past::default(), "an older program has run in between");
    }

    #[test]
    fn a_damaged_record_says_nothing() {
        let bytes = ProcessRecord::next(None, MACHINE, 1).0.encode();
        assert_eq!(bytes.len(), PROCESS_RECORD_BYTES);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(ProcessRecord::decode(&damaged), None);
            assert_eq!(ProcessRecord::decode(&bytes[..at]), None);
        }
    }
}
