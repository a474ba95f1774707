//! Decides when the indexes of which database get the next slice of their builds.
//!
//! **The numbers in this file are part of the log format.**

use std::sync::Arc;

use super::Keyspace;
use super::indexing::measured;
use crate::basics::limits::{FULL_DISK, Limits, WORK_NS};
use crate::cluster::DATABASES;
use crate::cluster::levels::LEVEL_OF_BOUNDED_INDEXES;
use crate::databases::discarded::Discarded;
use crate::databases::indexes::build::SliceSize;
use crate::databases::indexes::index::Index;

/// A slice of a build runs in the first log entry of each such period of the replicated time.
const SLICE_EVERY_MS: u64 = 8;
/// The work of such a slice. Even a slow server must finish it well within the period, or writes would queue
/// up behind the slices.
const SLICE_NS: u64 = 750_000;
/// The bounds of [`build_reserve`]: in bytes, and as a fraction (1/n) of the limit.
const RESERVE_BYTES_MAX: u64 = 16 << 20;
const RESERVE_PART: u64 = 16;
/// A slice ends when it has used this fraction (1/n) of the reserve.
const SLICE_PART: u64 = 8;

/// The memory below this limit that eviction keeps free while an index is built. The build waits if less
/// than half of that is free, so that it does not take the memory that the next writes need.
pub fn build_reserve(limit: u64) -> u64 {
    (limit / RESERVE_PART).min(RESERVE_BYTES_MAX)
}

impl Keyspace {
    /// Whether an index of this database is not built yet.
    pub fn is_building(&self, database: u8) -> bool {
        self.database(database).all_indexes().iter().any(|index| !index.is_built())
            && self.placement.has_database(database)
    }

    /// The memory that a slice may use in this database. `None` if a build has to wait for memory.
    pub(crate) fn room_to_build(&self, database: u8, limits: &Limits) -> Option<u64> {
        let room = |used: u64, limit: u64| match limit {
            0 => Some(RESERVE_BYTES_MAX),
            _ => Some(build_reserve(limit)).filter(|reserve| used + reserve / 2 <= limit),
        };
        let used = self.used_bytes(self.level).iter().sum::<u64>() + limits.other_bytes;
        let in_group = room(used, Some(limits.memory_bytes_max).filter(|limit| *limit != FULL_DISK)?)?;
        Some(in_group.min(room(self.bytes_of(database), self.share_of_limit(database))?) / SLICE_PART)
    }

    /// The place of the index that gets this database's next slice, and the memory for that slice.
    fn next_slice(&self, database: u8, limits: &Limits) -> Option<(usize, u64)> {
        let all =
            Some(self.database(database).all_indexes()).filter(|_| self.placement.has_database(database))?;
        match all.iter().position(|index| !index.is_revised()) {
            // A revision needs log entries, but no memory.
            Some(place) => (limits.memory_bytes_max != FULL_DISK).then_some((place, u64::MAX)),
            None => {
                Some((all.iter().position(|index| !index.is_built())?, self.room_to_build(database, limits)?))
            }
        }
    }

    /// The databases whose builds can continue, now or after their pauses.
    fn builders(&self, limits: &Limits) -> impl Iterator<Item = u8> {
        (0..DATABASES as u8).filter(|database| self.next_slice(*database, limits).is_some())
    }

    /// The database that gets the next slice: the one whose pause ends first.
    pub fn next_build(&self, limits: &Limits) -> Option<u8> {
        self.builders(limits).min_by_key(|database| self.database(*database).pace().next_slice_ms)
    }

    /// Runs a slice of a build at the end of a log entry, if one is due. `before_ms` is the replicated time
    /// before that entry. Returns the work, in the units of [`WORK_MAX`](crate::basics::limits::WORK_MAX).
    pub fn continue_build(&mut self, before_ms: u64, limits: &Limits) -> u64 {
        let period = self.now_ms / SLICE_EVERY_MS;
        let next = (before_ms / SLICE_EVERY_MS != period).then(|| self.next_build(limits)).flatten();
        let Some(database) = next.filter(|it| self.database(*it).pace().next_slice_ms <= self.now_ms) else {
            return 0;
        };
        let builders = self.builders(limits).count() as u64;
        let work = measured(|| self.build_slice(database, limits));
        if self.bounds_indexes() {
            // One key can need the work of many slices. The pause makes up for that, and leaves each other
            // database an equal part of the time.
            let periods = (work * WORK_NS / SLICE_NS).max(1) * builders;
            self.indexes_mut(database).pace.next_slice_ms = (period + periods).saturating_mul(SLICE_EVERY_MS);
        }
        work
    }

    fn build_slice(&mut self, database: u8, limits: &Limits) {
        let (place, bytes) = self.next_slice(database, limits).expect("the database is a builder");
        let size = SliceSize { work_ns: SLICE_NS, bytes, is_unlisted: false };
        let index = &self.database(database).all_indexes()[place];
        let slice = index.plan_slice(self.source(database), size).expect("the budget is endless");
        self.indexes_mut(database).change(place, |index| index.apply_slice(slice));
        self.count_index_bytes();
    }

    /// The name of an index of this database that the rise to this format level would build again.
    pub fn index_rebuilt_at(&self, database: u8, level: u16) -> Option<&[u8]> {
        let is_revised = !self.bounds_indexes() && level >= LEVEL_OF_BOUNDED_INDEXES;
        let mut all = self.database(database).all_indexes().iter();
        all.find(|index| is_revised && index.is_rebuilt_by_revision()).map(|index| &index.head.names[0][..])
    }

    /// Lets all indexes follow the rise to format level 14.
    pub(super) fn begin_revisions(&mut self) {
        for database in 0..DATABASES as u8 {
            let old = self.database(database).indexes.as_ref().map(Arc::clone);
            self.discarded.extend(old.map(Discarded::indexes));
            for place in 0..self.database(database).all_indexes().len() {
                self.indexes_mut(database).change(place, Index::begin_revision);
            }
        }
        self.count_index_bytes();
    }
}
