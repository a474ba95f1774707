//! `BACKUP LOG`: gives committed entries to the archiver, for point-in-time recovery.

use quorate_keyspace::Reply as Data;
use quorate_raft::{Entry, Index, Load, Position};
use quorate_storage::entry_bytes;

use super::Group;
use super::backups::texts;
use crate::command::Reply;
use crate::event::{ConnectionId, Outbox};
use crate::transfer::backup::{BACKUP_PIECE_BYTES_MAX, LogPiece};

impl Group {
    /// Answers with the entries after this position, as far as they are applied. Entries that are no longer
    /// in memory are first read from the disk.
    pub(super) fn ask_log_piece(
        &mut self,
        to: (ConnectionId, u64),
        after: Position,
        count: usize,
        is_for_child: bool,
        out: &mut Outbox,
    ) {
        let (end, base) = (self.archive_end().index, self.node.base().index);
        if after.index > end || !self.node.outline().holds(after) {
            return out.answer(to, self.log_gone(self.beginning_after(after)));
        }
        let (next, last, bytes_max) = (after.index.next(), end.min(base), count.min(BACKUP_PIECE_BYTES_MAX));
        if let Some(term) = self.node.term_at(next).filter(|_| next <= last) {
            self.backups.log_reads += 1;
            return Self::read_log(
                Load { first: Position::new(term, next), last, bytes_max, to: None },
                Some(to),
                out,
            );
        }
        let applied = self.node.entries_after(after.index).take_while(|entry| entry.position.index <= end);
        let mut piece = self.log_piece(applied, after, bytes_max);
        if is_for_child {
            piece.digest = piece.digest.map(|_| self.machine.inherited_digest());
        }
        out.answer(to, piece.into());
    }

    /// Answers with entries from the disk. `entries` is empty if the requested entries were deleted or are
    /// damaged.
    pub(super) fn log_piece_read(&mut self, to: (ConnectionId, u64), entries: &[Entry], out: &mut Outbox) {
        self.backups.log_reads -= 1;
        let reply = match entries.first() {
            _ if self.is_in_doubt() => Reply::Error(self.not_serving()),
            None => self.log_gone(self.archive_end()),
            // Writes may have been acknowledged during the read, so the piece may not reach the end of the
            // log, and gets no digest.
            Some(first) => {
                LogPiece { digest: None, ..self.log_piece(entries.iter(), first.position, usize::MAX) }.into()
            }
        };
        out.answer(to, reply);
    }

    /// Builds one reply to `BACKUP LOG` (a *piece* of the log) from the first of these entries, and as many
    /// more as fit. A piece without entries ends at `last`.
    fn log_piece<'a>(
        &self,
        from: impl Iterator<Item = &'a Entry>,
        mut last: Position,
        bytes_max: usize,
    ) -> LogPiece {
        let mut entries = Vec::new();
        for entry in from {
            if !entries.is_empty() && entries.len() + entry.cost() > bytes_max {
                break;
            }
            // The servers do not run the skipped writes of an entry, so a restore from the archive must not
            // run them either.
            entry_bytes::put(&mut entries, self.held.amended(entry).as_ref().unwrap_or(entry));
            last = entry.position;
        }
        let digest = (last == self.archive_end()).then(|| self.machine.digest());
        let clock_ms = self.gateway.known_clock_ms().max(self.machine.now_ms());
        LogPiece { cluster: self.cluster, clock_ms, last, digest, entries }
    }

    /// The position after which an archive continues if its next entry is gone. The new archive of a child
    /// begins with its takeover, so that no instant lies between the archives of parent and child.
    fn beginning_after(&self, after: Position) -> Position {
        let takeover = self.machine.takeover().filter(|_| after == Position::ZERO);
        let before = takeover.map(|index| Index(index.0.saturating_sub(1)));
        let before = before.and_then(|index| Some(Position::new(self.node.term_at(index)?, index)));
        before.filter(|before| self.node.outline().holds(*before)).unwrap_or_else(|| self.archive_end())
    }

    fn log_gone(&self, Position { term, index }: Position) -> Reply {
        texts(&["gone".to_owned(), index.0.to_string(), term.0.to_string(), self.cluster.to_string()])
    }

    /// The last position that may be archived. Later entries may never be committed.
    fn archive_end(&self) -> Position {
        sabotage!(archive_end(&self.node));
        self.machine.applied_position()
    }
}

impl From<LogPiece> for Reply {
    fn from(LogPiece { cluster, clock_ms, last, digest, entries }: LogPiece) -> Self {
        let (index, term) = (last.index.0.to_string(), last.term.0.to_string());
        let digest = digest.map_or_else(String::new, |digest| format!("{digest:016x}"));
        let texts = ["log".to_owned(), index, term, cluster.to_string(), clock_ms.to_string(), digest];
        let mut values: Vec<Data> = texts.iter().map(|text| Data::bytes(text.as_bytes())).collect();
        values.push(Data::bytes(&entries));
        Self::Data(Data::Array(values))
    }
}
