//! What the cluster records about its backups and their verifications. The records are part of the replicated
//! state, so a schedule that has stopped is noticed even after restarts, and by servers that have joined
//! since.

use quorate_keyspace::levels::LEVEL_OF_BACKUP_RECORDS;
use quorate_keyspace::mix;

use super::Machine;
use crate::command::Reply;

/// What a tool has finished. The numbers are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupEvent {
    /// A backup of all groups was stored.
    Backup = 0,
    /// A backup or an archive of all groups was read back and replayed.
    Verification = 1,
}

impl BackupEvent {
    /// All events, in the order of their numbers.
    pub const ALL: [Self; 2] = [Self::Backup, Self::Verification];

    /// The name in commands, in `INFO` and in the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Verification => "verification",
        }
    }
}

/// The report of a tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupNote {
    /// What the tool has finished.
    pub event: BackupEvent,
    /// The files have every write that was acknowledged before this replicated time.
    pub time_ms: u64,
    /// The new [`BackupRecord::age_ms_max`]. A run by hand has none, and leaves the schedule as it is.
    pub age_ms_max: Option<u64>,
}

/// The latest report of one event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupRecord {
    /// The replicated time of the data; 0 if there was no report. It only grows, so a report that is repeated
    /// or late never replaces a report about newer data.
    pub time_ms: u64,
    /// A schedule should replace this record before it reaches this age; 0 if there is no schedule.
    pub age_ms_max: u64,
}

/// One record for each of [`BackupEvent::ALL`].
pub type BackupRecords = [BackupRecord; 2];

/// The digest is 0 without a report, so that states of lower format levels keep their digests.
pub(super) fn digest(records: BackupRecords) -> u64 {
    if records == BackupRecords::default() {
        return 0;
    }
    records.iter().fold(1, |sum, record| mix(mix(sum ^ record.time_ms) ^ record.age_ms_max))
}

impl Machine {
    /// What the cluster remembers of its backups.
    pub fn backup_records(&self) -> BackupRecords {
        self.backup_records
    }

    /// Records a report. A time in the future would hide a stopped schedule, so it counts as the present.
    pub(super) fn note_backup(&mut self, note: BackupNote) -> Reply {
        let time_ms = note.time_ms.min(self.now_ms());
        let record = &mut self.backup_records[note.event as usize];
        if self.level >= LEVEL_OF_BACKUP_RECORDS && !is_outdated(time_ms, *record) {
            *record = BackupRecord { time_ms, age_ms_max: note.age_ms_max.unwrap_or(record.age_ms_max) };
        }
        Reply::OK
    }
}

fn is_outdated(time_ms: u64, record: BackupRecord) -> bool {
    sabotage!(is_note_outdated());
    time_ms < record.time_ms
}
