//! Reads entries back from the log while another thread writes it, so that a read never delays a sync.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_raft::{Entry, Index};

use crate::disk::{Disk, DiskError};
use crate::identity::Incarnation;
use crate::log_places::LogPlaces;
use crate::record::{self, Body, HEAD_BYTES, LogOffset, NoRecord, Record};
use crate::recovery::{Buffer, Window};

/// Bytes of entries that [`LogReader::entries`] has in memory at a time.
const PIECE_BYTES: usize = 1 << 20;

/// Why an entry could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The disk failed, or the segment was deleted.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The record is damaged, or was not written yet.
    #[error("{at} is damaged, and log entry {index} cannot be read")]
    Damaged {
        /// The damaged record.
        at: LogOffset,
        /// The entry that was wanted.
        index: Index,
    },
    /// The segment of the entry was deleted.
    #[error("log entry {index} is not on the disk")]
    Gone {
        /// The entry that was wanted.
        index: Index,
    },
}

impl ReadError {
    /// The name of the file that could not be read, if it is known.
    pub fn file(&self) -> Option<String> {
        match self {
            Self::Disk(error) => Some(error.file.clone()),
            Self::Damaged { at, .. } => Some(at.file()),
            Self::Gone { .. } => None,
        }
    }
}

/// Reads durable entries of one log. If the log replaces or deletes entries during a read, the result may be
/// the old entries, the new entries or an error. So the caller must compare the terms with those that it
/// expects.
#[derive(Clone)]
pub struct LogReader {
    disk: Arc<dyn Disk>,
    owner: Incarnation,
    /// Shared with the writer of the log.
    places: Arc<Mutex<LogPlaces>>,
}

impl LogReader {
    pub(crate) fn new(disk: Arc<dyn Disk>, owner: Incarnation, places: LogPlaces) -> Self {
        Self { disk, owner, places: Arc::new(Mutex::new(places)) }
    }

    pub(crate) fn places(&self) -> MutexGuard<'_, LogPlaces> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the entry at `first`, and further entries up to `last` and a total size of `bytes_max`.
    ///
    /// # Errors
    /// If the entry at `first` cannot be read. Damage of a later entry only ends the result.
    pub fn read(&self, first: Index, last: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError> {
        let mut piece = Piece { entries: Vec::new(), next: first, last, room: bytes_max };
        let mut buffer = Buffer::default();
        while piece.next <= piece.last {
            match self.read_from_mark(&mut piece, &mut buffer) {
                Ok(()) => {}
                Err(error) if piece.entries.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(piece.entries)
    }

    /// Makes the next read of this entry come from the drive. The newest segment stays in the cache, because
    /// the next writes would otherwise have to read its pages first.
    pub fn drop_cache(&self, index: Index) {
        let [own, newest] = [index, Index(u64::MAX)].map(|index| self.places().find(index));
        if let (Some((at, _)), Some((newest, _))) = (own, newest)
            && at.segment < newest.segment
            && let Ok(file) = self.disk.open_to_read(&at.file())
        {
            file.drop_cache();
        }
    }

    /// The entries after `after` up to `last`, read piece by piece. Nothing follows an error.
    pub fn entries(&self, after: Index, last: Index) -> impl Iterator<Item = Result<Entry, ReadError>> {
        let mut after = after;
        let pieces = std::iter::from_fn(move || {
            let piece = (after < last).then(|| self.read(after.next(), last, PIECE_BYTES))?;
            after = piece.iter().flatten().last().map_or(last, |entry| entry.position.index);
            Some(piece)
        });
        pieces.flat_map(|piece| match piece {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    /// Adds entries to the piece, up to the next mark of [`LogPlaces`].
    fn read_from_mark(&self, piece: &mut Piece, buffer: &mut Buffer) -> Result<(), ReadError> {
        let found = self.places().find(piece.next);
        let (mut at, last) = found.ok_or(ReadError::Gone { index: piece.next })?;
        let file = self.disk.open_to_read(&at.file())?;
        let mut window = Window::new(&*file, buffer)?;
        while piece.next <= piece.last.min(last) {
            let damaged = ReadError::Damaged { at, index: piece.next };
            let bytes = record::whole_bytes(window.get(at.offset, HEAD_BYTES)?, at.segment).unwrap_or(0);
            let record = self.decode(window.get(at.offset, bytes)?, at.segment).map_err(|_| damaged)?;
            at.offset += record.bytes as u64;
            if let Body::Write { entries, .. } = record.body {
                let counted = entries.into_iter().take_while(|entry| entry.position.index <= last);
                counted.for_each(|entry| piece.offer(entry));
            }
        }
        Ok(())
    }

    fn decode(&self, bytes: &[u8], segment: u64) -> Result<Record, NoRecord> {
        sabotage!(decode_read(bytes, self.owner, segment));
        record::decode(bytes, self.owner, segment)
    }
}

/// The entries that one read has collected.
struct Piece {
    entries: Vec<Entry>,
    /// The index of the next entry to collect.
    next: Index,
    /// The last index to collect. It is lowered when the piece is full.
    last: Index,
    /// Bytes of entries that still fit.
    room: usize,
}

impl Piece {
    /// Takes the entry if it is the next entry and fits.
    fn offer(&mut self, entry: Entry) {
        if entry.position.index != self.next || self.next > self.last {
            return;
        }
        if entry.cost() > self.room && !self.entries.is_empty() {
            self.last = self.next.previous();
            return;
        }
        self.room = self.room.saturating_sub(entry.cost());
        self.next = self.next.next();
        self.entries.push(entry);
    }
}
