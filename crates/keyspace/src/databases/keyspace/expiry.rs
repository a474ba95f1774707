//! The replicated time, and what expires with it.
//!
//! **The numbers in this file are part of the log format.**

use std::sync::Arc;

use super::Keyspace;
use crate::basics::limits::WORK_NS;
use crate::databases::database::Database;
use crate::databases::deadlines::Deadlines;
use crate::databases::indexes::Pace;
use crate::databases::news::Events;

/// This much work in indexes, in the units of `WORK_MAX`, counts as one more expired key: since format level
/// 14, and below it.
const INDEX_WORK_PER_KEY: u64 = 50;
const OLD_INDEX_WORK_PER_KEY: u64 = 200;
/// For each whole millisecond that the indexes of one key need, expiry in its database pauses for this long.
const PAUSE_MS_PER_MS: u64 = 4;

impl Keyspace {
    /// Advances the replicated time, and removes up to `count_max` expired keys. Expired keys that are not
    /// removed yet count as missing.
    pub fn advance(&mut self, now_ms: u64, count_max: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        let (mut left, imported) = (count_max, self.imported);
        for number in (0..self.databases_used as u8).filter(|number| !imported.contains(*number)) {
            while left > 0
                && !self.pauses_expiry(number)
                && let Some(key) = self.databases[usize::from(number)].remove_expired(
                    self.hasher,
                    self.now_ms,
                    &mut self.discarded,
                )
            {
                left = (left - 1).saturating_sub(self.follow_expiry(number));
                if self.is_foreign(number, &key) {
                    continue;
                }
                self.expired += 1;
                self.history.add(self.version, number, Some(&key), "expired", true);
                self.news.changes(number, &key, 0);
                self.news.happens(Events::EXPIRED, "expired", number, &key);
            }
        }
        self.remove_expired_fields(left);
        self.continue_split();
    }

    fn remove_expired_fields(&mut self, mut left: u64) {
        let is_due = |(number, database): (u8, &Database)| {
            database.field_deadlines.first().is_some_and(|(due, _)| due <= self.now_ms)
                && !self.pauses_expiry(number)
        };
        if left == 0 || !self.expiring().any(is_due) {
            return;
        }
        // Raises the version, so that transactions that watch one of the hashes fail.
        self.version += 1;
        let (at, imported) = ((self.hasher, self.now_ms, self.version), self.imported);
        for number in (0..self.databases_used as u8).filter(|number| !imported.contains(*number)) {
            while left > 0
                && !self.pauses_expiry(number)
                && let Some((key, count)) = self.databases[usize::from(number)].remove_expired_fields(
                    at,
                    left as usize,
                    &mut self.discarded,
                )
            {
                left = (left - count as u64).saturating_sub(self.follow_expiry(number));
                if self.is_foreign(number, &key) {
                    continue;
                }
                let exists = self.find(number, &key).is_some();
                self.history.add(self.version, number, Some(&key), "hexpired", !exists);
                self.news.changes(number, &key, 0);
                self.news.happens_in("hash", "hexpired", number, &key);
                if !exists {
                    self.news.happens(Events::GENERIC, "del", number, &key);
                }
            }
        }
    }

    fn pauses_expiry(&self, database: u8) -> bool {
        self.database(database).pace().next_expiry_ms > self.now_ms
    }

    /// Lets the indexes follow an expiry. Returns the number of further keys for which their work counts.
    fn follow_expiry(&mut self, database: u8) -> u64 {
        let work = self.follow_removal(database);
        if !self.bounds_indexes() {
            return work / OLD_INDEX_WORK_PER_KEY;
        }
        let pause_ms = work * WORK_NS / 1_000_000 * PAUSE_MS_PER_MS;
        if pause_ms > 0 {
            self.indexes_mut(database).pace.next_expiry_ms = self.now_ms.saturating_add(pause_ms);
        }
        work / INDEX_WORK_PER_KEY
    }

    /// The databases in which keys expire: all except those into which an import writes.
    fn expiring(&self) -> impl Iterator<Item = (u8, &Database)> {
        (0..)
            .zip(&self.databases[..self.databases_used])
            .filter(|(number, _)| !self.imported.contains(*number))
    }

    /// Makes the replicated time unknown until the next call of [`Keyspace::advance`].
    pub fn forget_time(&mut self) {
        self.now_ms = 0;
        self.forget_slice_time();
        for indexes in self.databases.iter_mut().filter_map(|database| database.indexes.as_mut()) {
            Arc::make_mut(indexes).pace = Pace::default();
        }
    }

    /// The earliest deadline of all keys and fields, even if it has passed already.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let all = self.expiring().flat_map(|(_, database)| [&database.deadlines, &database.field_deadlines]);
        all.filter_map(Deadlines::first).map(|(due, _)| due).min()
    }

    /// The next deadline of a key or field that has not expired yet.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let after = (self.now_ms.saturating_add(1), 0);
        let all = self.expiring().flat_map(|(_, database)| [&database.deadlines, &database.field_deadlines]);
        all.filter_map(|deadlines| deadlines.from(after).next()).map(|(due, _)| due).min()
    }
}
