//! Tracks the progress of the archive. With each request for the log, an archiver reports how much it has
//! stored. The server that gets the request writes this progress into the log ([`crate::machine::archive`]).

use super::Group;
use crate::machine::entry::LoggedWrite;
use crate::machine::users::Caller;
use crate::status::ArchiveStatus;

/// A server writes the progress of the archive into the log at most once in this interval, in milliseconds.
const NOTE_EVERY_MS: u64 = 1_000;

/// What this process has heard from archivers. Used only while the replicated state knows of no archive,
/// because an archiver has not stored its first file yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeardArchiver {
    /// The replicated time in ms until which everything is stored, or the time of the first request if that
    /// is later.
    stored_ms: u64,
    /// The replicated time in ms of the latest request.
    asked_ms: u64,
    /// The earliest uptime, in ms, at which the progress may be written into the log again.
    next_note_ms: u64,
}

impl Group {
    /// Records that an archiver has asked for the log. `stored_ms` is 0 if the archiver has stored nothing
    /// since its start.
    pub(super) fn hear_archiver(&mut self, stored_ms: u64) {
        let asked_ms = self.machine.now_ms();
        let first = HeardArchiver { stored_ms: asked_ms, asked_ms, next_note_ms: 0 };
        let before = self.heard_archiver().unwrap_or(first);
        let mut heard = HeardArchiver { stored_ms: before.stored_ms.max(stored_ms), asked_ms, ..before };
        // If the write is lost, the next request causes a retry.
        if self.uptime_ms >= heard.next_note_ms && self.must_note_archive(stored_ms) {
            heard.next_note_ms = self.uptime_ms + NOTE_EVERY_MS;
            self.gateway.push_own(&Caller::owner(), &LoggedWrite::NoteArchive { stored_ms });
        }
        self.archiver = Some(heard);
    }

    fn must_note_archive(&self, stored_ms: u64) -> bool {
        sabotage!(must_note_archive());
        self.machine.archive().is_behind(stored_ms) && self.gateway.has_room()
    }

    /// What this process has heard from archivers since the last `BACKUP FORGET`.
    fn heard_archiver(&self) -> Option<HeardArchiver> {
        self.archiver.filter(|heard| heard.asked_ms > self.machine.archive().forgotten_ms)
    }

    /// The progress of the archive. `None` if no archive is expected.
    pub(crate) fn archive_status(&self) -> Option<ArchiveStatus> {
        let mark = self.machine.archive();
        if mark.is_inherited {
            return Some(ArchiveStatus::Inherited);
        }
        if mark.is_expected() {
            return Some(ArchiveStatus::Remembered { stored_ms: mark.stored_ms });
        }
        let HeardArchiver { stored_ms, asked_ms, .. } = self.heard_archiver()?;
        Some(ArchiveStatus::Heard { stored_ms, asked_ms })
    }
}
