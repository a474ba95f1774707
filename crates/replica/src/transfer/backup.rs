//! The backups that clients are taking from this server: who requested them, which snapshots they read, and
//! when they expire. Knows no files; it issues [`BackupJob`]s.
//!
//! A backup is a snapshot that contains every write that was acknowledged before the backup began. To
//! guarantee this on any server, `BACKUP BEGIN` first waits for a read index, like a read. Then the server
//! takes a snapshot of its state, if it has no current one. The client downloads the file piece by piece, on
//! any connection, so neither side holds more than a piece in memory. The file stays open and readable even
//! if newer snapshots replace it, unless the next snapshot needs its space.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use quorate_keyspace::Value;
use quorate_raft::{Index, Position};
use quorate_storage::ClusterId;

use crate::machine::users::Caller;
use crate::request::{ConnectionId, Ticket};

/// The most backups in progress at one server. Each may keep an old snapshot on the disk.
pub const BACKUPS_MAX: usize = 4;
/// Milliseconds without a command of its client after which a backup expires.
pub const BACKUP_IDLE_MS: u64 = 120_000;
/// The most bytes of one piece.
pub const BACKUP_PIECE_BYTES_MAX: usize = 1 << 20;
/// The most clients that wait for a piece of the log at the same time.
pub const LOG_REQUESTS_MAX: usize = 16;
/// The most pieces of one backup that are read at the same time.
const READING_MAX: usize = 4;

/// Identifies a backup: the nonce of the process start, and a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupId {
    pub(crate) boot: u64,
    pub(crate) number: u64,
}

/// The nonce as 16 hexadecimal digits, and the counter as a decimal number.
impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.boot, self.number)
    }
}

/// The text is not a valid backup id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotABackup;

impl FromStr for BackupId {
    type Err = NotABackup;

    fn from_str(text: &str) -> Result<Self, NotABackup> {
        let (boot, number) = text.split_once('-').ok_or(NotABackup)?;
        let boot = u64::from_str_radix(boot, 16).map_err(|_| NotABackup)?;
        let id = Self { boot, number: number.parse().map_err(|_| NotABackup)? };
        if id.to_string() == text { Ok(id) } else { Err(NotABackup) }
    }
}

/// A `BACKUP` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupCall {
    /// `BACKUP BEGIN`: the reply is the id, and an index up to which the backup contains everything.
    Begin,
    /// `BACKUP STATE id`: the reply is `taking` and that index, or `ready`, index, term, bytes and cluster.
    State(BackupId),
    /// `BACKUP READ id offset count`.
    Read {
        /// The backup.
        id: BackupId,
        /// The first byte.
        offset: u64,
        /// The number of bytes; the reply has at most [`BACKUP_PIECE_BYTES_MAX`].
        count: usize,
    },
    /// `BACKUP END id`.
    End(BackupId),
    /// `BACKUP LOG index term count stored`: the reply is [`LogPiece`], or `gone` and the latest position if
    /// this server no longer has these entries.
    Log {
        /// The position before the first entry.
        after: Position,
        /// The number of bytes; the reply has at most [`BACKUP_PIECE_BYTES_MAX`], or one entry.
        count: usize,
        /// Everything until this replicated time in ms is safe in the archive; 0 if nothing is yet. `None` if
        /// the entries are for the child of a split, and not for an archive.
        stored_ms: Option<u64>,
    },
}

/// Entries of the log that are applied, in the answer to `BACKUP LOG`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPiece {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replicated time in milliseconds. If the piece is complete, every write that was acknowledged
    /// before this time is in this piece or in an earlier one.
    pub clock_ms: u64,
    /// The position of the last entry, or the position before the piece if the piece is empty.
    pub last: Position,
    /// The digest of the state after the last entry, if the piece is complete, which means that no later
    /// entry is applied.
    pub digest: Option<u64>,
    /// The entries, encoded by [`quorate_storage::entry_bytes`].
    pub entries: Vec<u8>,
}

/// Work on the file of the backup with this number.
#[allow(missing_docs, reason = "the variants explain their fields")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupJob {
    /// Open the snapshot of this position and keep it open. Results: [`BackupNews::Open`],
    /// [`BackupNews::NotThere`].
    Open { number: u64, cluster: ClusterId, position: Position },
    /// Read at most `count` bytes for this client. Result: [`BackupNews::Read`].
    Read { number: u64, to: (ConnectionId, u64), offset: u64, count: usize },
    /// Close the file.
    Close { number: u64 },
}

/// The result of a [`BackupJob`].
#[allow(missing_docs, reason = "the variants explain their fields")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupNews {
    /// The snapshot is open and has this many bytes.
    Open { number: u64, position: Position, bytes: u64 },
    /// The snapshot does not exist.
    NotThere { number: u64 },
    /// The piece for this client, empty after the end of the file; or why it could not be read.
    Read { number: u64, to: (ConnectionId, u64), piece: Result<Value, String> },
}

/// A `BACKUP BEGIN` or `BACKUP LOG` that has not been answered yet.
#[derive(Clone, Debug)]
pub(crate) struct BackupRequest {
    pub(crate) to: (ConnectionId, u64),
    pub(crate) call: BackupCall,
    pub(crate) caller: Caller,
    /// The last write of the same connection, if it has no reply yet. The backup must contain it.
    pub(crate) after: Option<Ticket>,
    /// This server has applied everything that was acknowledged before the request.
    pub(crate) is_confirmed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BackupStage {
    /// The snapshot is being written, or was requested.
    Taking,
    Opening,
    /// The client can download it.
    Ready {
        position: Position,
        bytes: u64,
    },
    /// The reason why there is no snapshot, or none any more.
    Failed(String),
}

#[derive(Debug)]
pub(crate) struct Backup {
    /// The backup must contain everything up to this index.
    pub(crate) floor: Index,
    pub(crate) stage: BackupStage,
    /// The last snapshot that was looked for. If it did not exist, it must be written again before the next
    /// attempt.
    pub(crate) looked_for: Option<Position>,
    /// The number of pieces that are being read for this backup.
    pub(crate) reading: usize,
    touched_ms: u64,
}

/// The backups in progress at this server, and the requests that wait to begin.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    /// Requests that wait for a read index or for an earlier write.
    pub(crate) asked: Vec<BackupRequest>,
    pub(crate) open: BTreeMap<u64, Backup>,
    /// The number of `BACKUP LOG` requests that wait for the disk.
    pub(crate) log_reads: usize,
    last: u64,
}

impl Backups {
    /// The number of backups in progress.
    pub(crate) fn count(&self) -> usize {
        self.open.len()
    }

    /// Whether a client waits for an answer.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.asked.is_empty() || self.log_reads > 0 || self.open.values().any(|backup| backup.reading > 0)
    }

    pub(crate) fn has_room(&self) -> bool {
        let asked = self.asked.iter().filter(|asked| asked.call == BackupCall::Begin).count();
        asked + self.open.len() < BACKUPS_MAX
    }

    pub(crate) fn has_room_for_log(&self) -> bool {
        self.asked.len() + self.log_reads < LOG_REQUESTS_MAX
    }

    /// The read index for this request is confirmed and applied. Returns whether the request was a `BACKUP
    /// BEGIN` or `BACKUP LOG`.
    pub(crate) fn confirm(&mut self, to: (ConnectionId, u64)) -> bool {
        let asked = self.asked.iter_mut().find(|asked| asked.to == to);
        asked.map(|asked| asked.is_confirmed = true).is_some()
    }

    /// Removes a request that will not be confirmed.
    pub(crate) fn forget(&mut self, to: (ConnectionId, u64)) {
        self.asked.retain(|asked| asked.to != to);
    }

    /// Removes all requests, and returns the clients that wait for them.
    pub(crate) fn take_waiting(&mut self) -> impl Iterator<Item = (ConnectionId, u64)> {
        self.asked.drain(..).map(|asked| asked.to)
    }

    /// Adds a backup that must contain everything up to `floor`. Returns its number.
    pub(crate) fn begin(&mut self, floor: Index, now_ms: u64) -> u64 {
        self.last += 1;
        let backup =
            Backup { floor, stage: BackupStage::Taking, looked_for: None, reading: 0, touched_ms: now_ms };
        self.open.insert(self.last, backup);
        self.last
    }

    /// Returns a backup, and notes that its client still uses it.
    pub(crate) fn touch(&mut self, number: u64, now_ms: u64) -> Option<&mut Backup> {
        let backup = self.open.get_mut(&number)?;
        backup.touched_ms = now_ms;
        Some(backup)
    }

    /// Removes all expired backups, and returns their numbers.
    pub(crate) fn take_idle(&mut self, now_ms: u64) -> Vec<u64> {
        let is_idle =
            |_: &u64, backup: &mut Backup| now_ms.saturating_sub(backup.touched_ms) >= BACKUP_IDLE_MS;
        self.open.extract_if(.., is_idle).map(|(number, _)| number).collect()
    }

    /// The size of the snapshots that are only on the disk because backups read them.
    pub(crate) fn replaced_bytes(&self, newest: Position) -> u64 {
        let files: BTreeMap<Index, u64> =
            self.open.values().filter_map(|backup| backup.replaced_file(newest)).collect();
        files.values().sum()
    }

    /// The snapshot could not be written.
    pub(crate) fn not_taken(&mut self, why: &str) {
        for backup in self.open.values_mut().filter(|backup| backup.stage == BackupStage::Taking) {
            backup.stage = BackupStage::Failed(why.to_owned());
        }
    }
}

impl Backup {
    /// The index and the size of the snapshot that this backup reads, if a newer snapshot has replaced it.
    pub(crate) fn replaced_file(&self, newest: Position) -> Option<(Index, u64)> {
        let BackupStage::Ready { position, bytes } = self.stage else { return None };
        (position != newest).then_some((position.index, bytes))
    }

    /// Counts another piece that is being read. Returns `false` if there are too many.
    pub(crate) fn begin_read(&mut self) -> bool {
        let has_room = self.reading < READING_MAX;
        self.reading += usize::from(has_room);
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_only_one_spelling() {
        let id = BackupId { boot: 0xabc, number: 12 };
        assert_eq!(id.to_string(), "0000000000000abc-12");
        assert_eq!("0000000000000abc-12".parse(), Ok(id));
        for other in
            ["abc-12", "0000000000000abc-012", "0000000000000ABC-12", "0000000000000abc", "", "-", "x-1"]
        {
            assert_eq!(other.parse::<BackupId>(), Err(NotABackup), "{other}");
        }
    }

    #[test]
    fn a_backup_expires_if_its_client_stops_using_it() {
        let mut backups = Backups::default();
        let (first, second) = (backups.begin(Index(5), 0), backups.begin(Index(6), 0));
        assert!(backups.touch(second, BACKUP_IDLE_MS / 2).is_some());
        assert_eq!(backups.take_idle(BACKUP_IDLE_MS - 1), [0; 0]);
        assert_eq!(backups.take_idle(BACKUP_IDLE_MS), [first]);
        assert!(backups.touch(first, BACKUP_IDLE_MS).is_none());
        assert_eq!(backups.count(), 1);
    }
}
