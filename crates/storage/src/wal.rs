//! Writes the log. Records go into segments, which are files that were filled with zeros in advance. The
//! caller decides when to sync, and on which thread.
//!
//! The caller passes each waiting write to [`Wal::write`], which adds it to a buffer. Then the caller calls
//! [`Wal::sync`] once, which writes the buffer to the disk. Only afterwards may the caller send votes and
//! acknowledgements. When idle, the caller calls [`Wal::mark_synced`] and [`Wal::prepare_next`]. Under
//! constant load, it calls [`Wal::prepare_step`] instead.

mod compaction;
mod reading;
mod rotation;

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_raft::{Entry, HardState, Index, Position, Restored, Term};

use crate::disk::{Disk, DiskError, DiskFile};
use crate::identity::Incarnation;
use crate::log_places::LogPlaces;
use crate::log_reader::LogReader;
use crate::record::{
    ENTRY_BYTES_MAX, Encoder, HEADER_RECORD_BYTES, Head, LogOffset, MARKER_RECORD_BYTES,
    RECORD_PAYLOAD_BYTES_MAX, SEAL_RECORD_BYTES, SegmentHeader, WRITE_FIXED_BYTES, record_bytes,
    write_payload_bytes,
};
use crate::recovery::{LogError, Outcome, Recovered, Stop};
use crate::segment::NextSegment;
use crate::usage::{Older, Usage};
pub(crate) use reading::read_log;
use rotation::{first_segment_bytes, next_segment_bytes};

/// Default size of a segment.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// Minimum size of a segment.
pub const SEGMENT_BYTES_MIN: u64 = 1 << 10;
/// Reserved at the end of each segment for two records: a marker, which claims that the last write is synced,
/// and the seal, which closes the segment.
pub(crate) const CLOSING_BYTES: u64 = (MARKER_RECORD_BYTES + SEAL_RECORD_BYTES) as u64;
/// Maximum number of zeros that one [`Wal::prepare_step`] writes.
pub const PREPARE_STEP_BYTES: u64 = 1 << 20;
/// The size of a segment is a multiple of a disk sector.
const SEGMENT_ALIGNMENT: u64 = 512;
/// The most memory that the buffer keeps after a sync.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

const _: () = assert!(HEADER_RECORD_BYTES as u64 + CLOSING_BYTES < SEGMENT_BYTES_MIN);
const _: () = assert!((RECORD_PAYLOAD_BYTES_MAX as u64) < SEGMENT_BYTES_DEFAULT);

/// How to open a log.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The incarnation of the data directory. Each checksum includes the incarnation, so records of another
    /// directory are invalid.
    pub owner: Incarnation,
    /// Maximum size of a segment; at least [`SEGMENT_BYTES_MIN`]. A larger record gets a segment that is
    /// large enough for it. The value may change between boots.
    pub segment_bytes: u64,
    /// What to do if the directory has no log.
    pub if_missing: IfMissing,
    /// The position of the newest snapshot, which must be durable; (0, 0) if there is none. Segments that the
    /// snapshot covers may be missing. A log that does not contain this position is dropped.
    pub snapshot: Position,
    /// Opening returns the latest entries up to this total size ([`Entry::cost`]). Earlier entries stay on
    /// disk, where [`Wal::reader`] finds them.
    pub memory_bytes: u64,
}

/// What to do if the directory has no log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMissing {
    /// The server has not voted yet, because it is in no cluster: create a log.
    Create,
    /// The server may have voted: return an error.
    Refuse,
}

/// Why a log could not be opened. After [`OpenError::Log`], nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The log is not usable, see [`LogError`].
    #[error(transparent)]
    Log(#[from] LogError),
    /// The log is valid, but could not be prepared for writing, see [`WriteError`].
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl From<Stop> for OpenError {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Disk(error) => Self::Disk(error),
            Stop::Log(error) => Self::Log(error),
        }
    }
}

/// Why a write to the log failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// There is no space for the next segment. The log is still usable and nothing was promised: free some
    /// space and retry the call.
    #[error(
        "the disk is full: the log's next segment needs {needed} bytes and {free} are free; free some space"
    )]
    Full {
        /// Size of the segment.
        needed: u64,
        /// Free space.
        free: u64,
    },
    /// An entry is larger than [`ENTRY_BYTES_MAX`]. Nothing of this call was written.
    #[error("an entry of {bytes} bytes is above the limit of {ENTRY_BYTES_MAX} bytes")]
    EntryTooLarge {
        /// The size of its payload.
        bytes: usize,
    },
    /// A write or a sync failed, so the content of the disk is unknown. The caller must exit without
    /// acknowledging anything.
    #[error("{0}; what is on the disk is not known any more, so this server must stop")]
    Failed(#[source] DiskError),
    /// An earlier write or sync failed. The caller must exit.
    #[error("the log has failed before and is not used any more; this server must stop")]
    Poisoned,
}

/// The write-ahead log of a data directory. Invariants:
///
/// - Everything appended before a successful [`Wal::sync`] survives any crash. Of later records, a prefix may
///   survive.
/// - Records are numbered without gaps across all segments, and each contains the checksum of the previous
///   one.
/// - After the last record, its segment contains only zeros.
/// - A segment is used only after all earlier ones are synced. Its file is created after the header of the
///   previous segment is synced, and is filled and synced before that segment is sealed.
/// - A segment is deleted only after a later header, which repeats the hard state, is synced, and a snapshot
///   covers the last position that this header names.
/// - After a failed write or sync, the log refuses every call.
pub struct Wal {
    disk: Arc<dyn Disk>,
    owner: Incarnation,
    segment_bytes: u64,
    file: Box<dyn DiskFile>,
    segment: u64,
    /// Size of the segment's file.
    size: u64,
    /// Offset up to which the segment is written. The buffer comes next.
    written: u64,
    buffer: Vec<u8>,
    /// Number and checksum of the last record.
    number: u64,
    checksum: u32,
    synced: LogOffset,
    /// The highest offset that a record on the disk claims to be synced ([`Wal::claimed`]).
    claimed: LogOffset,
    /// The log ends with a marker.
    marked: bool,
    sealed: bool,
    next: Option<NextSegment>,
    hard_state: HardState,
    /// The snapshot at which the log was last restarted; (0, 0) if never.
    base: Position,
    last: Position,
    /// A snapshot covers this index, so entries up to it are never truncated.
    floor: Index,
    /// The earlier segments.
    older: VecDeque<Older>,
    usage: Usage,
    reader: LogReader,
    poisoned: bool,
    outcome: Outcome,
    dropped: Option<String>,
}

impl Wal {
    /// Reads the log and prepares it for writing. Everything it returns is durable.
    ///
    /// # Panics
    /// If `segment_bytes` is below [`SEGMENT_BYTES_MIN`].
    pub fn open(disk: Arc<dyn Disk>, config: &WalConfig) -> Result<(Self, Restored), OpenError> {
        Self::open_reporting(disk, config, &mut |_| {})
    }

    /// Like [`Self::open`]. Calls `progress` with the size of each segment it has read.
    pub(crate) fn open_reporting(
        disk: Arc<dyn Disk>,
        config: &WalConfig,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(Self, Restored), OpenError> {
        assert!(config.segment_bytes >= SEGMENT_BYTES_MIN, "segments below their smallest size");
        let Some(recovered) = read_log(&*disk, config, progress)? else {
            return Self::create(disk, config);
        };
        let holds_snapshot = recovered.holds_snapshot;
        let (mut wal, mut restored) = Self::resume(disk, config, recovered)?;
        wal.follow_snapshot(config.snapshot, holds_snapshot, &mut restored)?;
        Ok((wal, restored))
    }

    /// Creates a log.
    fn create(disk: Arc<dyn Disk>, config: &WalConfig) -> Result<(Self, Restored), OpenError> {
        let segment_bytes = config.segment_bytes.next_multiple_of(SEGMENT_ALIGNMENT);
        let mut first = NextSegment::begin(&*disk, 1, first_segment_bytes(segment_bytes))?;
        first.fill(&*disk, u64::MAX)?;
        let size = first.size();
        let mut wal = Self {
            owner: config.owner,
            segment_bytes,
            file: first.into_file(),
            segment: 1,
            size,
            written: 0,
            buffer: Vec::new(),
            number: 0,
            checksum: 0,
            synced: LogOffset::new(1, 0),
            claimed: LogOffset::new(1, 0),
            marked: false,
            sealed: false,
            next: None,
            hard_state: HardState::default(),
            base: Position::ZERO,
            last: Position::ZERO,
            floor: Index::ZERO,
            older: VecDeque::new(),
            usage: Usage::new(segment_bytes),
            reader: LogReader::new(Arc::clone(&disk), config.owner, LogPlaces::new(segment_bytes)),
            poisoned: false,
            outcome: Outcome::Clean,
            dropped: None,
            disk,
        };
        wal.encode_header();
        wal.sync()?;
        let mut restored = Restored::default();
        wal.follow_snapshot(config.snapshot, config.snapshot == Position::ZERO, &mut restored)?;
        Ok((wal, restored))
    }

    /// Continues after the last valid record.
    fn resume(
        disk: Arc<dyn Disk>,
        config: &WalConfig,
        recovered: Recovered,
    ) -> Result<(Self, Restored), OpenError> {
        let segment_bytes = config.segment_bytes.next_multiple_of(SEGMENT_ALIGNMENT);
        let end = recovered.end;
        let mut file = disk.open(&end.file())?;
        // After a crash of the process, these bytes may exist only in the cache of the operating system, and
        // after a failed sync they may never reach the disk. So they are written again before anything
        // depends on them.
        file.write_at(end.offset - recovered.tail.len() as u64, &recovered.tail)?;
        if recovered.outcome != Outcome::Clean {
            // Otherwise an old record could follow a new one of the same length.
            file.write_zeros(end.offset, recovered.segment_bytes - end.offset)?;
        }
        file.sync_data()?;
        let next = match recovered.next {
            Some(found) => {
                let mut next = NextSegment::found(&*disk, end.segment + 1, found)?;
                // A seal already contains the length of this segment.
                next.grow(if recovered.sealed {
                    0
                } else {
                    next_segment_bytes(recovered.segment_bytes, segment_bytes)
                });
                Some(next)
            }
            None => None,
        };
        // The names of files may also exist only in the cache.
        disk.sync_directory()?;
        for number in &recovered.left_over {
            disk.remove(&LogOffset::new(*number, 0).file())?;
        }
        let mut wal = Self {
            owner: config.owner,
            segment_bytes,
            file,
            segment: end.segment,
            size: recovered.segment_bytes,
            written: end.offset,
            buffer: Vec::new(),
            number: recovered.number,
            checksum: recovered.checksum,
            synced: end,
            claimed: recovered.claimed,
            marked: recovered.marked,
            sealed: recovered.sealed,
            next,
            hard_state: recovered.hard_state,
            base: recovered.reset,
            last: recovered.last,
            floor: Index::ZERO,
            older: recovered.older,
            usage: recovered.usage,
            reader: LogReader::new(Arc::clone(&disk), config.owner, recovered.places),
            poisoned: false,
            outcome: recovered.outcome,
            dropped: recovered.dropped,
            disk,
        };
        if wal.sealed {
            wal.rotate(0)?;
            wal.sync()?;
        }
        let (on_disk, entries) = (recovered.entries.on_disk, recovered.entries.latest.into());
        let (hard_state, base) = (recovered.hard_state, on_disk.outline.last());
        Ok((wal, Restored { hard_state, on_disk: Some(on_disk), base, entries, ..Restored::default() }))
    }

    /// Writes everything that one step of consensus needs, in an order that is safe if a crash interrupts it:
    /// the hard state, the restart of the log ([`Wal::reset_to`]), then the entries. The buffering and the
    /// panics are those of [`Wal::append`].
    pub fn write(
        &mut self,
        hard_state: Option<HardState>,
        reset_to: Option<Position>,
        entries: &[Entry],
    ) -> Result<(), WriteError> {
        let Some(position) = reset_to else { return self.append(hard_state, entries) };
        self.append(hard_state, &[])?;
        // An earlier call may have restarted the log, and then found no space for the entries.
        if self.base != position {
            self.reset_to(position)?;
        }
        self.append(None, entries)
    }

    /// Appends a write: the hard state if it changed, and consecutive entries. If the first entry replaces an
    /// existing index, the log is truncated there.
    ///
    /// The write is buffered until the next [`Wal::sync`]. Only if the segment is full does this call write
    /// to the disk: it syncs earlier records, and creates the next segment if [`Wal::prepare_next`] has not
    /// done so. A write above [`RECORD_PAYLOAD_BYTES_MAX`] needs several records, the first of which contains
    /// the hard state. A crash may leave only some of them, which is safe, because nothing was promised yet.
    ///
    /// # Panics
    /// If the term or the vote goes back, entries leave a gap, or an entry has a later term than the hard
    /// state. Such a bug of the caller must not reach the disk.
    pub fn append(&mut self, hard_state: Option<HardState>, entries: &[Entry]) -> Result<(), WriteError> {
        self.check_usable()?;
        if let Some(entry) = entries.iter().find(|entry| entry.payload.len() > ENTRY_BYTES_MAX) {
            return Err(WriteError::EntryTooLarge { bytes: entry.payload.len() });
        }
        self.assert_follows(hard_state, entries);
        let mut hard_state = hard_state;
        let mut rest = entries;
        while hard_state.is_some() || !rest.is_empty() {
            let (now, later) = rest.split_at(fitting(rest));
            self.append_record(hard_state.take(), now)?;
            rest = later;
        }
        Ok(())
    }

    /// Writes and syncs everything that was appended, with one write and one `fdatasync`.
    pub fn sync(&mut self) -> Result<(), WriteError> {
        self.check_usable()?;
        if self.buffer.is_empty() {
            return Ok(());
        }
        if let Err(error) = self.file.write_at(self.written, &self.buffer).and_then(|()| self.sync_file()) {
            return Err(self.poison(error));
        }
        self.written = self.end().offset;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        // The records of the buffer claim that everything before them is synced, see [`Wal::claimed`].
        self.claimed = self.synced;
        self.synced = self.end();
        Ok(())
    }

    fn sync_file(&mut self) -> Result<(), DiskError> {
        sabotage!(sync_file(self.sealed));
        self.file.sync_data()
    }

    /// Writes and syncs a marker that claims that the last write is synced, unless the log already ends with
    /// a marker. Call this after about 10 ms without a write. Without a marker, damage to the last write
    /// looks like a torn end.
    pub fn mark_synced(&mut self) -> Result<(), WriteError> {
        self.check_usable()?;
        if self.marked {
            return Ok(());
        }
        self.sync()?;
        let head = self.next_head();
        self.checksum = self.encoder().marker(head);
        self.took_record();
        self.marked = true;
        self.sync()
    }

    /// Reads durable entries of this log, also on another thread.
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// The state in which recovery found the log.
    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// The damaged file because of which recovery has deleted the segments that the snapshot covers.
    pub fn dropped(&self) -> Option<&str> {
        self.dropped.as_deref()
    }

    /// The position of the last entry, or of the snapshot at which the log starts.
    pub fn last(&self) -> Position {
        self.last
    }

    /// Everything before this offset is synced.
    pub fn synced(&self) -> LogOffset {
        self.synced
    }

    /// Records contain *claims*: offsets up to which the log was already synced. This is the highest claim
    /// that recovery would find in the files now. Damage below it is detected; damage after it looks like a
    /// torn end until the next [`Wal::mark_synced`]. A new log has no claim yet, and returns offset 0 of
    /// segment 1. The loss of such a log is still detected, because a server in a cluster must have a log.
    pub fn claimed(&self) -> LogOffset {
        self.claimed
    }

    fn append_record(&mut self, hard_state: Option<HardState>, entries: &[Entry]) -> Result<(), WriteError> {
        let bytes = record_bytes(write_payload_bytes(entries)) as u64;
        if self.end().offset + bytes + CLOSING_BYTES > self.size {
            self.rotate(bytes)?;
        }
        if let Some(first) = entries.first() {
            self.reader.places().wrote(self.end(), first.position.index, self.last.index);
        }
        let head = self.next_head();
        self.checksum = self.encoder().write(head, hard_state, entries);
        self.took_record();
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        self.last = entries.last().map_or(self.last, |entry| entry.position);
        self.usage.add(self.last.index, bytes);
        Ok(())
    }

    fn encode_header(&mut self) {
        let header = SegmentHeader {
            owner: self.owner,
            segment_bytes: self.size,
            hard_state: self.hard_state,
            base: self.base,
            last: self.last,
        };
        let head = self.next_head();
        self.checksum = self.encoder().header(head, &header);
        self.took_record();
    }

    fn next_head(&self) -> Head {
        Head {
            previous_checksum: self.checksum,
            segment: self.segment,
            number: self.number + 1,
            synced: self.synced,
        }
    }

    fn encoder(&mut self) -> Encoder<'_> {
        Encoder { owner: self.owner, buffer: &mut self.buffer }
    }

    fn took_record(&mut self) {
        assert!(self.end().offset <= self.size, "a record beyond its segment's end");
        self.number += 1;
        self.marked = false;
    }

    fn end(&self) -> LogOffset {
        LogOffset::new(self.segment, self.written + self.buffer.len() as u64)
    }

    fn assert_follows(&self, hard_state: Option<HardState>, entries: &[Entry]) {
        if let Some(new) = hard_state {
            let old = self.hard_state;
            assert!(new.term >= old.term, "the term goes back");
            let keeps_vote = old.vote.is_none() || new.vote == old.vote;
            assert!(new.term > old.term || keeps_vote, "a vote is taken back");
        }
        let Some(first) = entries.first() else { return };
        assert!(first.position.index > self.floor, "an entry below what a snapshot covers");
        assert!(first.position.index <= self.last.index.next(), "entries leave a gap");
        let term = hard_state.unwrap_or(self.hard_state).term;
        for entry in entries {
            assert!(entry.position.term > Term::ZERO, "an entry of term zero");
            assert!(entry.position.term <= term, "an entry of a later term than the hard state");
        }
        for pair in entries.windows(2) {
            assert!(pair[1].position.index == pair[0].position.index.next(), "entries leave a gap");
            assert!(pair[1].position.term >= pair[0].position.term, "terms of entries go back");
        }
    }

    fn check_usable(&self) -> Result<(), WriteError> {
        if self.poisoned { Err(WriteError::Poisoned) } else { Ok(()) }
    }

    fn poison_unless_full(&mut self, error: WriteError) -> WriteError {
        match error {
            WriteError::Failed(error) => self.poison(error),
            WriteError::Full { .. } | WriteError::EntryTooLarge { .. } | WriteError::Poisoned => error,
        }
    }

    fn poison(&mut self, error: DiskError) -> WriteError {
        self.poisoned = true;
        WriteError::Failed(error)
    }
}

/// The number of entries that fit into one record; at least one.
fn fitting(entries: &[Entry]) -> usize {
    let mut bytes = WRITE_FIXED_BYTES;
    let fits = |entry: &&Entry| {
        bytes += entry.cost();
        bytes <= RECORD_PAYLOAD_BYTES_MAX
    };
    entries.iter().take_while(fits).count()
}
