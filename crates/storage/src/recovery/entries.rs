//! The entries that recovery has read so far. Only the latest entries are kept in full. Of the earlier
//! entries, only the *outline* (a summary of their terms and sizes) and the memberships are kept. So a log of
//! any size needs little memory.

use std::collections::VecDeque;

use quorate_raft::{Entry, Index, OnDisk, Outline, Payload, Position};

/// Consecutive entries. Invariant: `latest` follows `on_disk`, and has `bytes` ≤ `bytes_max`.
#[derive(Debug)]
pub(crate) struct ScannedEntries {
    pub(crate) on_disk: OnDisk,
    pub(crate) latest: VecDeque<Entry>,
    bytes: u64,
    bytes_max: u64,
}

impl ScannedEntries {
    pub(crate) fn new(start: Position, bytes_max: u64) -> Self {
        let on_disk = OnDisk { outline: Outline::new(start), memberships: Vec::new() };
        Self { on_disk, latest: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Drops all entries. The next entry follows `start`.
    pub(crate) fn restart(&mut self, start: Position) {
        *self = Self::new(start, self.bytes_max);
    }

    /// The position before the first entry.
    pub(crate) fn start(&self) -> Position {
        self.on_disk.outline.start()
    }

    /// The position of the last entry, or the start.
    pub(crate) fn last(&self) -> Position {
        self.latest.back().map_or(self.on_disk.outline.last(), |entry| entry.position)
    }

    /// The position of the entry at `index`, or of the start.
    pub(crate) fn position_at(&self, index: Index) -> Option<Position> {
        let outline = &self.on_disk.outline;
        match index.distance_from(outline.last().index).checked_sub(1) {
            None => outline.term_at(index).map(|term| Position::new(term, index)),
            Some(at) => self.latest.get(usize::try_from(at).ok()?).map(|entry| entry.position),
        }
    }

    /// Adds the next entry.
    pub(crate) fn push(&mut self, entry: Entry) {
        self.bytes += entry.cost() as u64;
        self.latest.push_back(entry);
        while self.bytes > self.bytes_max
            && let Some(entry) = self.latest.pop_front()
        {
            self.bytes -= entry.cost() as u64;
            self.on_disk.outline.push(&entry);
            if matches!(entry.payload, Payload::Membership(_)) {
                self.on_disk.memberships.push(entry);
            }
        }
    }

    /// Removes the entries from `first` on, which must be after the start.
    pub(crate) fn truncate_from(&mut self, first: Index) {
        while let Some(entry) = self.latest.pop_back_if(|entry| entry.position.index >= first) {
            self.bytes -= entry.cost() as u64;
        }
        if first <= self.on_disk.outline.last().index {
            self.on_disk.outline.truncate_from(first);
            self.on_disk.memberships.retain(|entry| entry.position.index < first);
        }
    }
}
