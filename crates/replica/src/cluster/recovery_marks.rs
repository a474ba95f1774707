//! Keeps `quorate recover` from crashing on a write that has crashed servers.
//!
//! A recovery applies the log again, so such a write would crash the recovery too. The recovery therefore
//! skips quarantined writes. It also skips a write that has crashed two processes in a row, whether those
//! were servers or recoveries.

use std::collections::BTreeSet;

use quorate_storage::process_record::PROCESS_FILE;
use quorate_storage::{
    DirectoryError, Disk, DiskError, DiskFile, Identity, ProcessRecord, QuarantinedWrites, WritePlace,
};

use crate::machine::ApplyObserver;

/// While a recovery applies the log, it records the running write in this file, as a server does in
/// [`PROCESS_FILE`].
const FILE: &str = "recovery-process";

/// Records each write in a file before the write runs.
pub(super) struct RecoveryMarks {
    file: Box<dyn DiskFile>,
    record: ProcessRecord,
}

/// Returns the writes that must not run, and the observer that records the running write.
pub(super) fn left_out(
    disk: &dyn Disk,
    identity: &Identity,
    machine_start: u128,
) -> Result<(BTreeSet<WritePlace>, RecoveryMarks), DirectoryError> {
    let QuarantinedWrites { promised, mut skipped } = QuarantinedWrites::load(disk)?;
    skipped.extend(promised.into_keys());
    let number = identity.boot_number;
    let earlier = read(disk, FILE)?.filter(|record| record.boot_number == number);
    let earlier = if earlier.is_some() { earlier } else { read(disk, PROCESS_FILE)? };
    let (record, past) = ProcessRecord::next(earlier.as_ref(), machine_start, number.wrapping_add(1));
    skipped.extend(past.suspicious);
    let file = if disk.exists(FILE)? { disk.open(FILE)? } else { disk.create(FILE)? };
    Ok((skipped, RecoveryMarks { file, record: ProcessRecord { boot_number: number, ..record } }))
}

fn read(disk: &dyn Disk, name: &str) -> Result<Option<ProcessRecord>, DiskError> {
    if !disk.exists(name)? {
        return Ok(None);
    }
    let file = disk.open_to_read(name)?;
    let mut bytes = vec![0; usize::try_from(file.size()?).unwrap_or_default().min(4_096)];
    file.read_at(0, &mut bytes)?;
    Ok(ProcessRecord::decode(&bytes))
}

impl RecoveryMarks {
    /// Called when the whole log is applied. Keeps the record of a suspect write: operators inspect the
    /// result first and recover in a second run, which must skip the same writes.
    pub(super) fn finish(mut self, disk: &dyn Disk) -> Result<(), DiskError> {
        if self.record.suspect.is_none() {
            drop(self.file);
            return disk.remove(FILE);
        }
        self.record.running = None;
        self.file.write_at(0, &self.record.encode())
    }
}

impl ApplyObserver for RecoveryMarks {
    fn runs(&mut self, place: WritePlace) {
        self.record.running = Some(place);
        // Ignoring a full disk is safe: after a crash, the next recovery merely does not know which write was
        // running.
        let _ = self.file.write_at(0, &self.record.encode());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::Index;
    use quorate_raft::NodeId;
    use quorate_storage::{Incarnation, SimDisk};

    const MACHINE: u128 = 7;

    #[test]
    fn a_write_that_has_ended_two_recoveries_is_left_out() {
        let disk = SimDisk::new();
        let identity = Identity { boot_number: 3, ..Identity::new(NodeId::new(1).unwrap(), Incarnation(1)) };
        let place = |index| WritePlace { index: Index(index), ordinal: 1 };
        let begin = || left_out(&disk, &identity, MACHINE).unwrap();
        for _ in 0..2 {
            let (skipped, mut marks) = begin();
            assert!(skipped.is_empty());
            marks.runs(place(4));
            marks.runs(place(5));
            // The process ends here.
        }
        let (skipped, marks) = begin();
        assert_eq!(skipped, BTreeSet::from([place(5)]));
        marks.finish(&disk).unwrap();
        assert_eq!(begin().0, skipped, "it is known the next time, too");
    }

    #[test]
    fn a_recovery_without_trouble_leaves_nothing_behind() {
        let disk = SimDisk::new();
        let identity = Identity::new(NodeId::new(1).unwrap(), Incarnation(1));
        let (_, mut marks) = left_out(&disk, &identity, MACHINE).unwrap();
        marks.runs(WritePlace { index: Index(4), ordinal: 1 });
        marks.finish(&disk).unwrap();
        assert!(disk.list().unwrap().is_empty());
    }

    #[test]
    fn a_write_that_has_ended_a_server_and_a_recovery_is_left_out() {
        let disk = SimDisk::new();
        let identity = Identity { boot_number: 3, ..Identity::new(NodeId::new(1).unwrap(), Incarnation(1)) };
        let place = WritePlace { index: Index(4), ordinal: 2 };
        let (record, _) = ProcessRecord::next(None, MACHINE, 3);
        let record = ProcessRecord { running: Some(place), ..record };
        disk.create(PROCESS_FILE).unwrap().write_at(0, &record.encode()).unwrap();
        let (skipped, mut marks) = left_out(&disk, &identity, MACHINE).unwrap();
        assert!(skipped.is_empty());
        marks.runs(place);
        assert_eq!(left_out(&disk, &identity, MACHINE).unwrap().0, BTreeSet::from([place]));
    }
}
