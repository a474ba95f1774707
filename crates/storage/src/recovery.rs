//! Reads the log and decides whether it is clean, torn or damaged. Changes nothing.
//!
//! Each valid record contains a claim: the offset up to which the log was synced when the record was written.
//! Claims stay true, because nothing below a claim is ever removed. So the first invalid place is **damage**
//! if it lies below a claim of any valid record, even of a later one. Otherwise it is a **torn end**: a write
//! that was interrupted by a crash, before anything was promised.
//!
//! Four claims need no record:
//! - The header of a segment claims that all earlier segments are synced, because it is written only
//!   afterwards.
//! - A seal, the last record of a full segment, claims that the next segment exists.
//! - The existence of segment n claims that the header of segment n-1 is synced, because the file is created
//!   only afterwards.
//! - If segment 1 is missing, the first remaining segment claims that its own header is synced, because
//!   earlier segments are deleted only afterwards.
//!
//! The caller passes the position of the newest snapshot. Segments that it covers may be missing.

mod entries;
mod error;
mod window;

use std::collections::VecDeque;

use quorate_raft::{Entry, HardState, Index, Position, Term};

use crate::disk::DiskError;
use crate::identity::Incarnation;
use crate::log_places::LogPlaces;
use crate::record::{
    self, ALIGNMENT, Body, HEAD_BYTES, HEADER_RECORD_BYTES, LogOffset, NoRecord, Record, SEGMENT_FIELD_END,
    SegmentHeader,
};
use crate::usage::{Older, Usage};
use crate::wal::{CLOSING_BYTES, WalConfig};
use entries::ScannedEntries;
pub(crate) use error::snapshot_lost;
pub use error::{Damage, LogError};
pub(crate) use window::{Buffer, Window};

/// No log reaches a record or segment with this number.
const NUMBER_MAX: u64 = u64::MAX / 4;

/// A torn end: a write that a crash has interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The log ends here. Everything after it is overwritten with zeros.
    pub at: LogOffset,
    /// The index of the next entry.
    pub index: Index,
}

/// The state in which a usable log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// After the last valid record, there are only zeros.
    Clean,
    /// After the last valid record, there is an incomplete write, which was never acknowledged.
    Torn(Cut),
}

/// A usable log.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) outcome: Outcome,
    pub(crate) hard_state: HardState,
    /// The base in the last header: the snapshot at which the log was last restarted.
    pub(crate) reset: Position,
    pub(crate) last: Position,
    pub(crate) entries: ScannedEntries,
    pub(crate) places: LogPlaces,
    /// Whether the log contains the position of the snapshot.
    pub(crate) holds_snapshot: bool,
    /// Segments that a snapshot covers and that should have been deleted. A power failure may have brought
    /// them back.
    pub(crate) left_over: Vec<u64>,
    /// The damaged file, if the segments of `left_over` are given up because of it.
    pub(crate) dropped: Option<String>,
    /// The segments before the segment that contains `end`.
    pub(crate) older: VecDeque<Older>,
    pub(crate) usage: Usage,
    /// Number and checksum of the last record.
    pub(crate) number: u64,
    pub(crate) checksum: u32,
    /// The offset after the last record.
    pub(crate) end: LogOffset,
    /// Size of the segment file that contains `end`.
    pub(crate) segment_bytes: u64,
    /// The last record is a seal, so the log continues in a new segment.
    pub(crate) sealed: bool,
    /// The bytes before `end` that may not be synced.
    pub(crate) tail: Vec<u8>,
    /// The last record is a marker.
    pub(crate) marked: bool,
    /// The segment after the segment that contains `end`.
    pub(crate) next: Option<Unused>,
    /// The highest claim after the torn end is removed.
    pub(crate) claimed: LogOffset,
}

/// A segment without valid records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unused {
    /// The segment contains only zeros.
    pub(crate) is_blank: bool,
    /// Size of its file.
    pub(crate) bytes: u64,
}

/// Why a segment was rejected.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The disk failed.
    Disk(DiskError),
    /// The log is not usable.
    Log(LogError),
}

impl From<DiskError> for Stop {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl From<LogError> for Stop {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

/// Bytes that are searched at once for a record after an invalid place.
const SEARCH_BYTES: usize = 4_096;

/// Reads the segments in order, and then decides whether the log is usable.
pub(crate) struct Scan {
    owner: Incarnation,
    /// The newest snapshot, or (0, 0).
    snapshot: Position,
    /// The base in the last header; (0, 0) if the log was never restarted.
    reset: Position,
    left_over: Vec<u64>,
    /// The segments of `left_over` were never deleted, so they say nothing about the header after them.
    is_after_damage: bool,
    /// The first segment with which the log cannot start, because the snapshot ends before it.
    uncovered: Option<u64>,
    older: VecDeque<Older>,
    usage: Usage,
    hard_state: HardState,
    last: Position,
    entries: ScannedEntries,
    places: LogPlaces,
    number: u64,
    checksum: u32,
    sealed: bool,
    /// The offset after the last record.
    end: LogOffset,
    /// Size of the segment file that contains `end`.
    segment_bytes: u64,
    /// The bytes before `end` that may not be synced.
    tail: Vec<u8>,
    /// The first invalid place.
    broken: Option<LogOffset>,
    /// The first invalid place that is not followed by zeros only.
    torn: Option<LogOffset>,
    /// A segment that is not used yet.
    next: Option<Unused>,
    marked: bool,
    /// Size of the next segment's file, as the last seal says.
    next_bytes: u64,
    /// The highest claim of any valid record.
    synced: LogOffset,
    /// The highest claim outside of the torn end.
    claimed: LogOffset,
    /// The last segment that was read.
    segment: u64,
}

impl Scan {
    pub(crate) fn new(config: &WalConfig) -> Self {
        Self {
            owner: config.owner,
            snapshot: config.snapshot,
            reset: Position::ZERO,
            left_over: Vec::new(),
            is_after_damage: false,
            uncovered: None,
            older: VecDeque::new(),
            usage: Usage::new(config.segment_bytes),
            hard_state: HardState::default(),
            last: Position::ZERO,
            entries: ScannedEntries::new(Position::ZERO, config.memory_bytes),
            places: LogPlaces::new(config.segment_bytes),
            number: 0,
            checksum: 0,
            sealed: false,
            end: LogOffset::default(),
            segment_bytes: 0,
            tail: Vec::new(),
            broken: None,
            torn: None,
            next: None,
            marked: false,
            next_bytes: 0,
            synced: LogOffset::default(),
            claimed: LogOffset::default(),
            segment: 0,
        }
    }

    /// This scan for a log whose first segments are given up.
    pub(crate) fn after_damage(self) -> Self {
        Self { is_after_damage: true, ..self }
    }

    /// Adds a segment that should have been deleted, because a later segment is missing.
    pub(crate) fn left_over(&mut self, number: u64) {
        self.left_over.push(number);
    }

    /// Reads the next segment. If a snapshot covers all earlier ones, the first may have any number.
    pub(crate) fn segment(&mut self, number: u64, window: &mut Window<'_>) -> Result<(), Stop> {
        self.check_owner(number, window)?;
        if self.segment == 0 {
            if !self.is_beginning(number, window)? {
                self.left_over(number);
                return Ok(());
            }
        } else if number != self.segment + 1 {
            return Err(self.missing(self.segment + 1).into());
        } else {
            // The file is created after the header of the previous segment is synced.
            self.claim(LogOffset::new(self.segment, 1));
        }
        self.segment = number;
        // The log continues in another segment only after a seal.
        if self.number > 0 && !self.sealed {
            self.broken.get_or_insert(self.end);
        } else if self.number > 0 && self.end.segment + 1 == number {
            // The segment was complete before the seal was written, whatever follows the seal now.
            self.check_length(number, self.next_bytes, window.bytes())?;
        }
        let end = if self.broken.is_some() { 0 } else { self.follow(number, window)? };
        let rest = LogOffset::new(number, end);
        let is_blank = window.is_blank_from(end)?;
        if !is_blank {
            self.broken.get_or_insert(rest);
            self.torn.get_or_insert(rest);
            self.search(number, end, window)?;
        }
        if end == 0 {
            self.broken.get_or_insert(rest);
            self.next = Some(Unused { is_blank, bytes: window.bytes() });
        }
        Ok(())
    }

    /// Whether the log can start with this segment: it is number 1, or a snapshot covers all earlier ones.
    fn is_beginning(&mut self, number: u64, window: &mut Window<'_>) -> Result<bool, Stop> {
        if number == 1 {
            return Ok(true);
        }
        let place = LogOffset::new(number, 0);
        if number > NUMBER_MAX {
            return Err(self.senseless(place, "its number is one that no log reaches").into());
        }
        if window.is_blank_from(0)? {
            return Err(self.missing(self.uncovered.unwrap_or(number) - 1).into());
        }
        if let Some(Record { body: Body::Header(header), .. }) = self.read(place, window)?
            && header.last.index > self.snapshot.index
        {
            self.uncovered.get_or_insert(number);
            return Ok(false);
        }
        // Earlier segments are deleted only after this header is synced. Without that claim, the header is
        // written again before they are deleted, because it may be only in the cache.
        if !self.is_after_damage {
            self.claim(LogOffset::new(number, HEADER_RECORD_BYTES as u64));
        }
        Ok(true)
    }

    /// Decides whether the log is usable; `None` if there are no records and none are missing.
    pub(crate) fn judge(mut self) -> Result<Option<Recovered>, LogError> {
        if let Some(at) = self.broken
            && at < self.synced
        {
            let damage = Damage { at, synced: self.synced, index: self.lost() };
            return Err(LogError::Damaged(damage));
        }
        if self.sealed && self.end.segment == self.segment {
            return Err(self.missing(self.segment + 1));
        }
        if self.number == 0 {
            return match self.uncovered {
                Some(number) => Err(self.missing(number - 1)),
                None => Ok(None),
            };
        }
        let index = self.last.index.next();
        let outcome = self.torn.map_or(Outcome::Clean, |at| Outcome::Torn(Cut { at, index }));
        // Bytes below the claim of a later record are already synced, so they need not be written again.
        let written = usize::try_from(self.end.offset - self.known()).expect("bytes in memory");
        let tail = self.tail.split_off(self.tail.len() - written);
        let holds_snapshot = self.entries.position_at(self.snapshot.index) == Some(self.snapshot);
        if !holds_snapshot && self.snapshot.index <= self.reset.index {
            return Err(self.senseless(self.end, "the log begins behind another snapshot of that index"));
        }
        let mut usage = self.usage;
        usage.cover(self.snapshot.index);
        Ok(Some(Recovered {
            outcome,
            hard_state: self.hard_state,
            reset: self.reset,
            last: self.last,
            entries: self.entries,
            places: self.places,
            holds_snapshot,
            left_over: self.left_over,
            dropped: None,
            older: self.older,
            usage,
            number: self.number,
            checksum: self.checksum,
            end: self.end,
            segment_bytes: self.segment_bytes,
            sealed: self.sealed,
            tail,
            next: self.next,
            marked: self.marked,
            claimed: self.claimed,
        }))
    }

    fn check_owner(&self, number: u64, window: &mut Window<'_>) -> Result<(), Stop> {
        let bytes = record::whole_bytes(window.get(0, HEAD_BYTES)?, number).unwrap_or(0);
        match record::header_owner(window.get(0, bytes.max(HEADER_RECORD_BYTES))?, number) {
            Some(found) if found != self.owner => {
                let file = LogOffset::new(number, 0).file();
                Err(LogError::Foreign { file, found, expected: self.owner }.into())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Reads consecutive records from the start of the segment. Returns the offset after the last one.
    fn follow(&mut self, number: u64, window: &mut Window<'_>) -> Result<u64, Stop> {
        let mut at = 0;
        window.keep_from(0);
        // Segment 1 follows nothing. Every other segment follows a seal.
        let mut open = self.number == 0 || self.sealed;
        while open && at < window.bytes() {
            let place = LogOffset::new(number, at);
            let Some(record) = self.read(place, window)? else { break };
            let follows =
                record.head.number == self.number + 1 && record.head.previous_checksum == self.checksum;
            // The record before the first remaining record was deleted with its segment.
            let is_first = self.number == 0 && number > 1;
            if is_first && !(number..NUMBER_MAX).contains(&record.head.number) {
                return Err(self.senseless(place, "its number is one that no log reaches").into());
            }
            if !is_first && !follows {
                if at == 0 {
                    let what = "this segment does not follow the one before it";
                    return Err(self.senseless(place, what).into());
                }
                break;
            }
            if (at == 0) != matches!(record.body, Body::Header(_)) {
                return Err(self.senseless(place, "a segment header is not where a segment begins").into());
            }
            at += record.bytes as u64;
            self.take(place, record, is_first, window.bytes())?;
            open = !self.sealed;
            window.keep_from(self.known());
        }
        if at > 0 {
            let known = self.known();
            self.tail = window.get(known, usize::try_from(at - known).expect("bytes in memory"))?.to_vec();
            self.segment_bytes = window.bytes();
        }
        window.keep_from(u64::MAX);
        Ok(at)
    }

    /// Takes the next record.
    fn take(
        &mut self,
        place: LogOffset,
        record: Record,
        is_first: bool,
        file_bytes: u64,
    ) -> Result<(), LogError> {
        self.claim(record.head.synced);
        self.number = record.head.number;
        self.checksum = record.checksum;
        let bytes = record.bytes as u64;
        self.end = LogOffset::new(place.segment, place.offset + bytes);
        self.sealed = matches!(record.body, Body::Seal { .. });
        self.marked = matches!(record.body, Body::Marker);
        match record.body {
            Body::Header(header) if is_first => self.first_header(place, &header, file_bytes)?,
            Body::Header(header) => self.header(place, &header, file_bytes)?,
            Body::Write { hard_state, entries } => {
                self.write(place, hard_state, entries)?;
                self.usage.add(self.last.index, bytes);
            }
            Body::Seal { next_bytes } if next_bytes < HEADER_RECORD_BYTES as u64 + CLOSING_BYTES => {
                return Err(self.senseless(place, "a seal that announces too short a segment"));
            }
            Body::Seal { next_bytes } => self.next_bytes = next_bytes,
            Body::Marker => {}
        }
        Ok(())
    }

    /// The offset in the last segment up to which that segment is known to be synced.
    fn known(&self) -> u64 {
        if self.synced.segment < self.end.segment { 0 } else { self.synced.min(self.end).offset }
    }

    /// Searches for valid records after an invalid place, because they contain claims.
    fn search(&mut self, number: u64, from: u64, window: &mut Window<'_>) -> Result<(), Stop> {
        let mut at = from;
        while at + HEAD_BYTES as u64 <= window.bytes() {
            // Skip zeros. A record's segment number is never 0, so no record starts in a long run of zeros.
            let zeros = window::zeros(window.get(at, SEARCH_BYTES)?);
            if let Some(more) = zeros.checked_sub(SEGMENT_FIELD_END) {
                at += (more / ALIGNMENT * ALIGNMENT + ALIGNMENT) as u64;
                continue;
            }
            at += match self.read(LogOffset::new(number, at), window)? {
                Some(record) => {
                    // `claimed` is not raised: if this record is part of a torn end, its claim is removed.
                    self.synced = self.synced.max(record.head.synced);
                    record.bytes as u64
                }
                None => ALIGNMENT as u64,
            };
        }
        Ok(())
    }

    fn read(&self, place: LogOffset, window: &mut Window<'_>) -> Result<Option<Record>, Stop> {
        let head = window.get(place.offset, HEAD_BYTES)?;
        let Some(bytes) = record::whole_bytes(head, place.segment) else { return Ok(None) };
        match record::decode(window.get(place.offset, bytes)?, self.owner, place.segment) {
            Ok(record) => Ok(Some(record)),
            Err(NoRecord::Invalid) => Ok(None),
            Err(NoRecord::Newer { found }) => Err(LogError::NewerFormat { at: place, found }.into()),
            Err(NoRecord::Senseless(what)) => Err(self.senseless(place, what).into()),
        }
    }

    /// The header of the first remaining segment says where the log starts.
    fn first_header(&mut self, place: LogOffset, header: &SegmentHeader, found: u64) -> Result<(), LogError> {
        self.check_length(place.segment, header.segment_bytes, found)?;
        let SegmentHeader { hard_state, base, last, .. } = *header;
        if base.index > last.index || last.term > hard_state.term {
            return Err(self.senseless(place, "a segment header contradicts itself"));
        }
        self.hard_state = hard_state;
        self.reset = base;
        self.entries.restart(last);
        self.last = last;
        Ok(())
    }

    fn header(&mut self, place: LogOffset, header: &SegmentHeader, found: u64) -> Result<(), LogError> {
        self.check_length(place.segment, header.segment_bytes, found)?;
        // The header repeats the hard state of the log before it.
        if header.hard_state != self.hard_state {
            return Err(self.senseless(place, "a segment header contradicts the segment before it"));
        }
        if place.segment > 1 {
            let bytes = self.segment_bytes;
            self.older.push_back(Older { number: place.segment - 1, bytes, last: header.last });
        }
        if header.base != self.reset {
            return self.begin_anew(place, header);
        }
        if header.last != self.last {
            return Err(
                self.senseless(place, "a segment begins at another entry than the one before it ended with")
            );
        }
        Ok(())
    }

    /// A header with a new base: the log was restarted at a snapshot, and earlier entries are dropped.
    fn begin_anew(&mut self, place: LogOffset, header: &SegmentHeader) -> Result<(), LogError> {
        let base = header.base;
        if base != header.last || base.index <= self.reset.index || base.term > self.hard_state.term {
            return Err(self.senseless(place, "a segment header moves the log's base to where it cannot be"));
        }
        if base.index > self.snapshot.index {
            return Err(LogError::MissingSnapshot { at: place, snapshot: base });
        }
        self.reset = base;
        self.last = base;
        self.entries.restart(base);
        self.places.forget_before(place.segment);
        Ok(())
    }

    fn write(
        &mut self,
        place: LogOffset,
        hard_state: Option<HardState>,
        entries: Vec<Entry>,
    ) -> Result<(), LogError> {
        if let Some(hard_state) = hard_state {
            if hard_state.term < self.hard_state.term {
                return Err(self.senseless(place, "the term goes back"));
            }
            self.hard_state = hard_state;
        }
        let Some(first) = entries.first() else { return Ok(()) };
        if first.position.index > self.last.index.next() || first.position.index <= self.reset.index {
            return Err(self.senseless(place, "entries are missing before it"));
        }
        self.places.wrote(place, first.position.index, self.last.index);
        let sinks = first.position.index <= self.entries.start().index;
        if sinks {
            // The last entry that the header names was truncated later, and the segments before it are
            // deleted. So the snapshot covers everything before this write, and its first entry too.
            self.entries.restart(first.position);
            self.last = Position::new(Term::ZERO, first.position.index.previous());
        } else {
            self.entries.truncate_from(first.position.index);
            self.last = self.entries.last();
        }
        for entry in &entries {
            if entry.position.index != self.last.index.next() || entry.position.term < self.last.term {
                return Err(self.senseless(place, "its entries do not follow each other"));
            }
            if entry.position.term == Term::ZERO {
                return Err(self.senseless(place, "an entry is of term zero, in which nobody leads"));
            }
            if entry.position.term > self.hard_state.term {
                return Err(self.senseless(place, "an entry is of a later term than the hard state"));
            }
            self.last = entry.position;
        }
        entries.into_iter().skip(usize::from(sinks)).for_each(|entry| self.entries.push(entry));
        Ok(())
    }

    fn check_length(&self, segment: u64, expected: u64, found: u64) -> Result<(), LogError> {
        if expected == found {
            return Ok(());
        }
        let file = LogOffset::new(segment, 0).file();
        Err(LogError::WrongLength { file, expected, found, index: self.lost() })
    }

    fn claim(&mut self, synced: LogOffset) {
        self.synced = self.synced.max(synced);
        self.claimed = self.claimed.max(synced);
    }

    /// The first index that may be lost. Entries that the snapshot covers are safe.
    fn lost(&self) -> Index {
        self.last.index.max(self.snapshot.index).next()
    }

    fn missing(&self, segment: u64) -> LogError {
        LogError::MissingSegment { file: LogOffset::new(segment, 0).file(), index: self.lost() }
    }

    fn senseless(&self, at: LogOffset, what: &'static str) -> LogError {
        LogError::Senseless { at, what, index: self.lost() }
    }
}
