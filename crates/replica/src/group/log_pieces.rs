//! `BACKUP LOG`: gives committed entries to the archiver, for point-in-time recovery.

use quorate_keyspace::Reply as Data;
use quorate_raft::Position;
use quorate_storage::entry_bytes;

use super::Group;
use super::backups::texts;
use crate::command::Reply;
use crate::transfer::backup::{BACKUP_PIECE_BYTES_MAX, LogPiece};

impl Group {
    /// The entries after this position, as far as they are applied. Memory holds only the end of the log.
    pub(super) fn log_piece(&mut self, after: Position, count: usize) -> Reply {
        let applied = self.archive_end();
        if after.index > applied.index || self.node.term_at(after.index) != Some(after.term) {
            let (index, term) = (applied.index.0.to_string(), applied.term.0.to_string());
            return texts(&["gone".to_owned(), index, term, self.cluster.to_string()]);
        }
        let bytes_max = count.min(BACKUP_PIECE_BYTES_MAX);
        let (mut entries, mut last) = (Vec::new(), after);
        for entry in self.node.entries_after(after.index) {
            let is_full = !entries.is_empty() && entries.len() + entry.cost() > bytes_max;
            if entry.position.index > applied.index || is_full {
                break;
            }
            // The servers do not run the skipped writes of an entry, so a restore from the archive must not
            // run them either.
            entry_bytes::put(&mut entries, self.held.amended(entry).as_ref().unwrap_or(entry));
            last = entry.position;
        }
        let digest = (last == applied).then(|| self.machine.digest());
        let clock_ms = self.gateway.known_clock_ms().max(self.machine.now_ms());
        LogPiece { cluster: self.cluster, clock_ms, last, digest, entries }.into()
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
