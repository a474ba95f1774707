//! Prepares the next segment of the log while the current segment is in use, and switches to the next segment
//! when the current segment is full. A record may *claim* that the log is synced up to some offset; recovery
//! uses these claims to tell damage from a torn write.

use super::{CLOSING_BYTES, PREPARE_STEP_BYTES, SEGMENT_ALIGNMENT, SEGMENT_BYTES_MIN, Wal, WriteError};
use crate::record::{HEADER_RECORD_BYTES, LogOffset};
use crate::segment::NextSegment;
use crate::usage::Older;

/// The size of a log's first segment is the configured size divided by this number.
const FIRST_SEGMENT_PART: u64 = 16;

impl Wal {
    /// Prepares the next segment completely, so that no write has to wait for it. Call this when the log is
    /// idle. Does not replace [`Wal::sync`].
    pub fn prepare_next(&mut self) -> Result<(), WriteError> {
        self.check_usable()?;
        self.prepare(0)
    }

    /// Prepares a part of the next segment, at most [`PREPARE_STEP_BYTES`]. Call this after each
    /// [`Wal::sync`] of a log that is never idle. Starts when the current segment is half full, and finishes
    /// before it is full.
    pub fn prepare_step(&mut self) -> Result<(), WriteError> {
        self.check_usable()?;
        let next_bytes = self.next_segment_bytes();
        let speed = next_bytes.div_ceil(self.size / 2);
        let due = self.end().offset.saturating_sub(self.size / 2).saturating_mul(speed);
        if due == 0 || self.next.as_ref().is_some_and(|next| next.is_ready() || next.filled() >= due) {
            return Ok(());
        }
        self.begin_next(next_bytes)?;
        self.fill_next(PREPARE_STEP_BYTES)
    }

    /// Continues in the next segment, with space for a record of this size.
    pub(super) fn rotate(&mut self, bytes: u64) -> Result<(), WriteError> {
        self.prepare(HEADER_RECORD_BYTES as u64 + bytes + CLOSING_BYTES)?;
        if !self.sealed {
            let next_bytes = self.next.as_ref().expect("prepared above").size();
            let head = self.next_head();
            self.checksum = self.encoder().seal(head, next_bytes);
            self.took_record();
            self.sealed = true;
        }
        // The header of the next segment claims that this whole segment is synced.
        self.sync()?;
        let next = self.next.take().expect("prepared above");
        self.older.push_back(Older { number: self.segment, bytes: self.size, last: self.last });
        self.size = next.size();
        self.file = next.into_file();
        self.segment += 1;
        self.written = 0;
        self.synced = self.end();
        self.sealed = false;
        self.encode_header();
        Ok(())
    }

    /// Prepares a next segment of at least this size. If this fails, nothing has changed.
    pub(super) fn prepare(&mut self, bytes: u64) -> Result<(), WriteError> {
        let size = bytes.max(self.next_segment_bytes()).next_multiple_of(SEGMENT_ALIGNMENT);
        if self.next.as_ref().is_some_and(|next| next.is_ready() && next.size() >= bytes) {
            return Ok(());
        }
        self.begin_next(size)?;
        self.fill_next(u64::MAX)
    }

    fn begin_next(&mut self, size: u64) -> Result<(), WriteError> {
        if let Some(next) = &mut self.next {
            next.grow(if self.sealed { 0 } else { size });
            return Ok(());
        }
        // The existence of a segment claims that the header of the previous segment is synced.
        self.sync()?;
        match NextSegment::begin(&*self.disk, self.segment + 1, size) {
            Ok(next) => {
                self.next = Some(next);
                self.claimed = self.claimed.max(LogOffset::new(self.segment, 1));
                Ok(())
            }
            Err(error) => Err(self.poison_unless_full(error)),
        }
    }

    fn fill_next(&mut self, bytes_max: u64) -> Result<(), WriteError> {
        let next = self.next.as_mut().expect("begun before");
        match next.fill(&*self.disk, bytes_max) {
            Ok(()) => Ok(()),
            Err(error) => Err(self.poison_unless_full(error)),
        }
    }

    pub(super) fn next_segment_bytes(&self) -> u64 {
        next_segment_bytes(self.size, self.segment_bytes)
    }
}

/// The first segment of a log is small, so that an empty server needs little disk space.
pub(super) fn first_segment_bytes(segment_bytes: u64) -> u64 {
    (segment_bytes / FIRST_SEGMENT_PART).max(SEGMENT_BYTES_MIN).next_multiple_of(SEGMENT_ALIGNMENT)
}

/// Each segment is twice as large as the one before it, up to the configured size.
pub(super) fn next_segment_bytes(current_bytes: u64, segment_bytes: u64) -> u64 {
    (current_bytes * 2).clamp(first_segment_bytes(segment_bytes), segment_bytes)
}
