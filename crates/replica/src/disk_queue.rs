//! The queue of writes between a replica and its log. If the disk is full, the first write waits for free
//! space, and all later writes wait with it. A message that promises the durability of a write waits with
//! that write.

use std::collections::VecDeque;

use quorate_raft::{Index, Position, WriteId};
use quorate_storage::{Wal, WriteError};

use crate::event::{Compaction, DiskWrite};

/// The most messages without log entries that wait while the disk is full. Above this limit, the oldest
/// messages are dropped. That is safe, because any message may be lost.
const HELD_MESSAGES_MAX: usize = 1_024;

/// The disk is too full for the next segment of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom {
    /// Bytes needed.
    pub needed: u64,
    /// Free bytes.
    pub free: u64,
}

/// The writes that wait to be appended to the log, and the compaction that waits for them.
#[derive(Debug, Default)]
pub struct DiskQueue {
    pub(crate) writes: VecDeque<DiskWrite>,
    /// The bytes of the entries in `writes`.
    bytes: u64,
    /// The number of the latest write that was queued.
    last: WriteId,
    /// The part of the log that may be deleted, and the write that must be synced first.
    compaction: Option<(Compaction, WriteId)>,
    no_room: Option<NoRoom>,
}

impl DiskQueue {
    /// Adds a write.
    pub fn push(&mut self, write: DiskWrite) {
        self.last = write.write;
        self.bytes += bytes_of(&write);
        match self.writes.back_mut() {
            // While the disk of a follower is full, the leader keeps sending requests, and each reply would
            // add a write to the queue. So merge the writes that have only messages.
            Some(tail) if self.no_room.is_some() && is_empty(tail) && is_empty(&write) => {
                tail.write = write.write;
                tail.send_after.extend(write.send_after);
                let excess = tail.send_after.len().saturating_sub(HELD_MESSAGES_MAX);
                tail.send_after.drain(..excess);
            }
            Some(_) | None => self.writes.push_back(write),
        }
    }

    /// Deletes this part of the log after all writes queued so far.
    pub fn compact_later(&mut self, compaction: Compaction) {
        self.compaction = Some((compaction, self.last));
    }

    /// Whether all writes are appended to the log.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Set if the latest attempt to write found the disk full.
    pub fn no_room(&self) -> Option<NoRoom> {
        self.no_room
    }

    /// Bytes of log entries that wait for free space.
    pub fn held_bytes(&self) -> u64 {
        if self.no_room.is_some() { self.bytes } else { 0 }
    }

    /// Appends the waiting writes to the log until the disk is full, and returns the appended writes. Their
    /// messages may be sent once the log is synced.
    ///
    /// # Errors
    /// If the disk fails. A full disk is not an error.
    pub fn append(&mut self, wal: &mut Wal) -> Result<Vec<DiskWrite>, WriteError> {
        sabotage!(append(self, wal));
        let mut appended = Vec::with_capacity(self.writes.len());
        self.no_room = None;
        while let Some(write) = self.writes.pop_front() {
            match wal.write(write.hard_state, write.reset_to, &write.entries) {
                Ok(()) => {
                    self.bytes -= bytes_of(&write);
                    appended.push(write);
                }
                Err(WriteError::Full { needed, free }) => {
                    self.no_room = Some(NoRoom { needed, free });
                    self.writes.push_front(write);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(appended)
    }

    /// Deletes the part of the log that is no longer needed, and returns its last index. Call this when all
    /// appended writes are synced. While the disk is full, it deletes as much as the waiting writes allow,
    /// because the log may be what fills the disk.
    ///
    /// # Errors
    /// If the disk fails. A full disk is not an error.
    pub fn compact(&mut self, wal: &mut Wal) -> Result<Option<Index>, WriteError> {
        let Some((Compaction { snapshot, through }, after)) = self.compaction else { return Ok(None) };
        let is_written = self.writes.front().is_none_or(|write| write.write > after);
        if is_written {
            self.compaction = None;
        } else if self.no_room.is_none() {
            return Ok(None);
        }
        let ceiling = if is_written { Index(u64::MAX) } else { self.last_unaffected() };
        let (snapshot, through) =
            (Position::new(snapshot.term, snapshot.index.min(ceiling)), through.min(ceiling));
        match wal.compact(snapshot, through) {
            Ok(_) | Err(WriteError::Full { .. }) => Ok(Some(through)),
            Err(error) => Err(error),
        }
    }

    /// The last index that no waiting write replaces.
    fn last_unaffected(&self) -> Index {
        sabotage!(last_unaffected());
        let first = |write: &DiskWrite| match (write.reset_to, write.entries.first()) {
            (Some(_), _) => Some(Index::ZERO),
            (None, first) => first.map(|entry| entry.position.index.previous()),
        };
        self.writes.iter().filter_map(first).min().unwrap_or(Index(u64::MAX))
    }
}

fn bytes_of(write: &DiskWrite) -> u64 {
    write.entries.iter().map(|entry| entry.cost() as u64).sum()
}

/// Whether the write has only messages.
fn is_empty(write: &DiskWrite) -> bool {
    write.hard_state.is_none() && write.reset_to.is_none() && write.entries.is_empty()
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Entry, NodeId, Payload, Term};
    use quorate_storage::{Boot, Incarnation};

    use super::*;
    use crate::wire::{IdentityMessage, PeerEnvelope, PeerMessage};

    fn message(number: u64) -> PeerEnvelope {
        PeerEnvelope {
            cluster: None,
            from: NodeId::new(1).unwrap(),
            to: NodeId::new(2).unwrap(),
            incarnation: Incarnation(number),
            boot: Boot::default(),
            message: PeerMessage::Identity(IdentityMessage::Refused {
                incarnation: Incarnation(1),
                known: Incarnation(2),
            }),
        }
    }

    fn write(number: u64, entries: Vec<Entry>) -> DiskWrite {
        let send_after = vec![message(number)];
        DiskWrite { write: WriteId(number), hard_state: None, reset_to: None, entries, send_after }
    }

    #[test]
    fn messages_do_not_accumulate_while_the_disk_is_full() {
        let no_room = Some(NoRoom { needed: 1, free: 0 });
        let mut queue = DiskQueue { no_room, ..DiskQueue::default() };
        let entry = Entry { position: Position::new(Term(1), Index(1)), payload: Payload::Noop };
        queue.push(write(1, vec![entry]));
        for number in 2..=3_000 {
            queue.push(write(number, Vec::new()));
        }
        // The write with an entry keeps its number, because a compaction may wait for it.
        assert_eq!(queue.writes.iter().map(|write| write.write.0).collect::<Vec<_>>(), [1, 3_000]);
        let kept = &queue.writes[1].send_after;
        assert_eq!((kept.len(), kept[0].incarnation.0), (HELD_MESSAGES_MAX, 3_000 - 1_023));
        queue.push(write(3_001, vec![]));
        queue.no_room = None;
        queue.push(write(3_002, vec![]));
        assert_eq!(queue.writes.len(), 3, "writes are merged only while the disk is full");
    }
}
