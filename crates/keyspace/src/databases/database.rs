//! One database. Its keys are spread over many hash tables, called *key tables*. A write copies a key table
//! only if a snapshot shares it.
//!
//! A *deadline* is the time at which a key or a field expires. The *version* of a key is the serial number of
//! the write command that last changed it.

use std::sync::Arc;

use crate::basics::hashing::{Hasher, mix};
use crate::databases::KEY_TABLES;
use crate::databases::deadlines::{Deadlines, Due};
use crate::databases::discarded::Discarded;
use crate::databases::indexes::Indexes;
use crate::databases::key_table::KeyTable;
use crate::databases::key_tables::KeyTables;
use crate::databases::keyspace::Halves;
use crate::databases::slot::Slot;
use crate::values::collection::Collection;
use crate::values::record::Record;
use crate::values::sizes::Sizes;
use crate::values::value::Meta;

/// A key with its hash.
#[derive(Clone, Copy)]
pub(crate) struct Hashed<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) hash: u64,
}

/// What a key had when it was removed.
pub(crate) struct Removed {
    pub(crate) meta: Meta,
    /// The bytes of the value.
    pub(crate) bytes: usize,
    pub(crate) is_large_collection: bool,
}

/// The key table of a hash. Uses the middle bits, because the key tables themselves use the bits at both
/// ends.
pub(crate) fn key_table_of(hash: u64) -> usize {
    (hash >> 32) as usize % KEY_TABLES
}

/// The keys of one database, with their deadlines and the sums of their sizes and digests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Database {
    pub(crate) key_tables: KeyTables,
    pub(crate) keys: u64,
    /// The sum of the sizes of all keys.
    pub(crate) sizes: Sizes,
    /// The sum of the digests of all keys, so it does not depend on their order.
    pub(crate) digest: u64,
    /// Deadline and hash of all keys that expire.
    pub(crate) deadlines: Deadlines,
    /// For each key with fields that expire: the earliest deadline of its fields, and the hash of the key.
    pub(crate) field_deadlines: Deadlines,
    /// The number of the write command that last emptied or swapped the whole database.
    pub(crate) emptied: u64,
    /// Set in a spread database 0 while its group is being split.
    pub(crate) halves: Option<Halves>,
    pub(crate) indexes: Option<Arc<Indexes>>,
}

impl Database {
    /// A copy for reading, which shares all key tables.
    pub(crate) fn frozen(&self) -> Self {
        let Self { keys, sizes, digest, emptied, halves, .. } = *self;
        let (key_tables, indexes) = (self.key_tables.clone(), self.indexes.clone());
        Self { key_tables, keys, sizes, digest, emptied, halves, indexes, ..Self::default() }
    }

    /// Finds a key, even if it has expired.
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<Record<'_>> {
        self.key_tables.get(key_table_of(hash))?.find(hash, |record| record.key == key)
    }

    pub(crate) fn key_table(&self, number: usize) -> Option<&KeyTable> {
        self.key_tables.get(number)
    }

    pub(crate) fn key_table_mut(&mut self, number: usize) -> &mut KeyTable {
        self.key_tables.get_mut(number)
    }

    /// Sets [`KeyTable::removed`] from a snapshot.
    pub(crate) fn set_removed(&mut self, number: usize, removed: u64) {
        self.key_table_mut(number).removed = removed;
        self.digest = self.digest.wrapping_add(removed_digest(number, removed));
    }

    /// Changes a key. `edit` gets the new version, and sees an expired key as missing. Returns whether an
    /// expired key was replaced, or `None` if the key does not exist afterwards. Here and in the methods that
    /// remove keys, a large collection that is no longer needed goes to `discarded`.
    #[inline]
    pub(crate) fn change(
        &mut self,
        (hasher, now_ms, version): (Hasher, u64, u64),
        Hashed { bytes: key, hash }: Hashed<'_>,
        discarded: &mut Vec<Discarded>,
        edit: impl FnOnce(&mut Slot<'_>, u64),
    ) -> Option<bool> {
        let (old, new, has_expired) =
            self.key_table_mut(key_table_of(hash)).change((hasher, hash), key, |slot| {
                let old = slot.stored();
                let has_expired = old.is_some_and(|old| is_expired(old.meta, now_ms));
                let old = old.map(|old| Account::of(hash, old));
                if has_expired {
                    slot.hide();
                }
                edit(slot, version);
                if let Some(old) = slot.released.take() {
                    discarded.push(Discarded::collection(old));
                }
                Some((old, Account::of(hash, slot.stored()?), has_expired))
            })?;
        if old.is_none()
            && let Some(halves) = &mut self.halves
        {
            halves.count(hash, key, 1);
        }
        if let Some(indexes) = &mut self.indexes {
            indexes.note(key);
        }
        self.count(hash, old, Some(new));
        Some(has_expired)
    }

    /// Removes a key, even if it has expired.
    pub(crate) fn remove(
        &mut self,
        hasher: Hasher,
        key: &[u8],
        discarded: &mut Vec<Discarded>,
    ) -> Option<Removed> {
        let hash = hasher.hash(key);
        // Removing a missing key must not copy a key table that a snapshot shares.
        let old = self.find(hash, key)?;
        let (account, meta) = (Account::of(hash, old), old.meta);
        let removed = Removed { meta, bytes: old.len(), is_large_collection: old.is_large_collection() };
        let number = key_table_of(hash);
        let key_table = self.key_table_mut(number);
        key_table.change((hasher, hash), key, |slot| {
            slot.remove();
            discarded.extend(slot.released.take().map(Discarded::collection));
        });
        let before = key_table.removed;
        key_table.removed = before.max(meta.version);
        let after = key_table.removed;
        self.digest = self.digest.wrapping_sub(removed_digest(number, before));
        self.digest = self.digest.wrapping_add(removed_digest(number, after));
        if let Some(halves) = &mut self.halves {
            halves.count(hash, key, -1);
        }
        if let Some(indexes) = &mut self.indexes {
            indexes.note(key);
        }
        self.count(hash, Some(account), None);
        Some(removed)
    }

    /// Removes one key that has expired, and returns its name.
    pub(crate) fn remove_expired(
        &mut self,
        hasher: Hasher,
        now_ms: u64,
        discarded: &mut Vec<Discarded>,
    ) -> Option<Vec<u8>> {
        let deadline = self.deadlines.first().filter(|(due, _)| *due <= now_ms)?;
        let key = self.find_deadline(hasher, deadline).expect("every deadline belongs to a key").key.to_vec();
        self.remove(hasher, &key, discarded);
        Some(key)
    }

    /// The key to which an item of [`Database::deadlines`] belongs.
    pub(crate) fn find_deadline(&self, hasher: Hasher, (deadline_ms, hash): Due) -> Option<Record<'_>> {
        // A page (a bucket of the key table) compares only a few bits of the hash, and many keys can have the
        // same deadline.
        let is_it = |it: Record<'_>| it.meta.deadline_ms == deadline_ms && hasher.hash(it.key) == hash;
        self.key_table(key_table_of(hash))?.find(hash, is_it)
    }

    /// Updates counts, digest and deadlines after a change.
    fn count(&mut self, hash: u64, old: Option<Account>, new: Option<Account>) {
        let (before, after) = (old.unwrap_or_default(), new.unwrap_or_default());
        self.keys = self.keys + u64::from(new.is_some()) - u64::from(old.is_some());
        self.sizes = self.sizes + after.sizes - before.sizes;
        self.digest = self.digest.wrapping_sub(before.digest).wrapping_add(after.digest);
        replace(&mut self.deadlines, hash, [before.deadline_ms, after.deadline_ms]);
        replace(&mut self.field_deadlines, hash, [before.field_deadline_ms, after.field_deadline_ms]);
    }

    /// Removes up to `count_max` expired fields from the hash whose next field expires first. Returns the key
    /// and the number of removed fields, or `None` if no field has expired.
    pub(crate) fn remove_expired_fields(
        &mut self,
        (hasher, now_ms, version): (Hasher, u64, u64),
        count_max: usize,
        discarded: &mut Vec<Discarded>,
    ) -> Option<(Vec<u8>, usize)> {
        let (due_ms, hash) = self.field_deadlines.first().filter(|(due, _)| *due <= now_ms)?;
        let is_it = |value: Record<'_>| field_deadline(value) == due_ms && hasher.hash(value.key()) == hash;
        let found = self.key_table(key_table_of(hash)).and_then(|key_table| key_table.find(hash, is_it));
        let value = found.expect("every deadline belongs to a hash");
        let count = value.unpacked().map_or(0, |fields| fields.due(now_ms)).min(count_max);
        let (key, meta) = (value.key().to_vec(), Meta { version, ..value.meta });
        let mut is_empty = false;
        // The time 0 keeps the key visible even if the key itself has expired.
        self.change((hasher, 0, version), Hashed { bytes: &key, hash }, discarded, |slot, _| {
            slot.change_unpacked(meta, |fields| {
                fields.remove_due(now_ms, count);
                is_empty = fields.is_empty();
            });
        });
        if is_empty {
            self.remove(hasher, &key, discarded);
        }
        Some((key, count))
    }

    /// The digest of the whole database.
    pub(crate) fn whole_digest(&self) -> u64 {
        self.digest.wrapping_add(mix(self.emptied)) ^ self.index_digest()
    }
}

/// Replaces the deadline of a key in this index. 0 means no deadline.
#[inline(always)]
fn replace(deadlines: &mut Deadlines, hash: u64, [before, after]: [u64; 2]) {
    if before != after {
        if before != 0 {
            deadlines.remove((before, hash));
        }
        if after != 0 {
            deadlines.insert((after, hash));
        }
    }
}

/// The earliest deadline among the fields of this value; 0 if no field expires.
pub(crate) fn field_deadline(value: Record<'_>) -> u64 {
    value.unpacked().and_then(Collection::next_deadline).unwrap_or(0)
}

/// The contribution of one key to the sums and deadlines of its database.
#[derive(Clone, Copy, Default)]
pub(crate) struct Account {
    pub(crate) sizes: Sizes,
    pub(crate) digest: u64,
    pub(crate) deadline_ms: u64,
    pub(crate) field_deadline_ms: u64,
}

impl Account {
    #[inline]
    pub(crate) fn of(hash: u64, value: Record<'_>) -> Self {
        let (digest, deadline_ms) = (value.digest(hash), value.meta().deadline_ms);
        Self { sizes: Sizes::of(value), digest, deadline_ms, field_deadline_ms: field_deadline(value) }
    }
}

pub(crate) fn is_expired(Meta { deadline_ms, .. }: Meta, now_ms: u64) -> bool {
    deadline_ms != 0 && deadline_ms <= now_ms
}

/// The contribution of [`KeyTable::removed`] to the digest of a database.
pub(crate) fn removed_digest(key_table: usize, removed: u64) -> u64 {
    if removed == 0 { 0 } else { mix(removed ^ mix(key_table as u64)) }
}
