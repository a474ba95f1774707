//! One key while it is changed. This kind of slot is unrelated to the hash slots in `slots.rs`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeMap;

use crate::basics::costs::charge_for;
use crate::databases::page::{Page, Place};
use crate::values::collection::{Collection, Kind};
use crate::values::record::{Held, Record};
use crate::values::value::large::Large;
use crate::values::value::{Body, Meta, More, SMALL_BYTES_MAX, Value};

/// A handle for changing one key in its page (a bucket of a hash table). The key need not exist.
pub(crate) struct Slot<'a> {
    page: &'a mut Page,
    tag: u8,
    key: &'a [u8],
    place: Option<Place>,
    /// The key has expired, so a change does not see it.
    is_hidden: bool,
    /// The key had a large collection when the change began.
    is_large: bool,
    /// The large collection that the change has removed or replaced. Another thread must drop it.
    pub(crate) released: Option<Value>,
}

/// Whether a command is charged for a copy of a string when it changes a part of the string, or stores it
/// under another key.
///
/// **Part of the log format:** this threshold must not follow changes in how values are stored.
pub(crate) fn is_copied(key: &[u8], bytes: usize) -> bool {
    key.len() + bytes <= 4 << 10
}

impl<'a> Slot<'a> {
    #[inline]
    pub(crate) fn new(page: &'a mut Page, tag: u8, key: &'a [u8]) -> Self {
        let found = page.records().find(tag, |record| record.key == key);
        let is_large = found.is_some_and(|(_, record)| record.is_large_collection());
        let place = found.map(|(place, _)| place);
        Self { page, tag, key, place, is_hidden: false, is_large, released: None }
    }

    /// Keeps a large collection alive, so that the page does not free it.
    #[inline]
    fn release(&mut self) {
        if std::mem::take(&mut self.is_large) {
            self.released = self.stored().map(Record::value);
        }
    }

    /// The key, unless it is missing or hidden.
    #[inline(always)]
    pub(crate) fn get(&self) -> Option<Record<'_>> {
        if self.is_hidden { None } else { self.stored() }
    }

    /// The key, even if it is hidden.
    #[inline(always)]
    pub(crate) fn stored(&self) -> Option<Record<'_>> {
        Some(self.page.records().get(self.place?))
    }

    /// Hides the key, so that it counts as missing until it is set.
    pub(crate) fn hide(&mut self) {
        self.is_hidden = true;
    }

    pub(crate) fn remove(&mut self) {
        self.release();
        if let Some(place) = self.place.take() {
            self.page.remove(place);
        }
    }

    #[inline]
    pub(crate) fn put(&mut self, kind: Option<Kind>, held: Held<'_>, meta: Meta) {
        self.release();
        self.place = Some(self.page.put(self.place, self.tag, Record { key: self.key, meta, kind, held }));
        self.is_hidden = false;
    }

    pub(crate) fn set(&mut self, value: &Value, meta: Meta) {
        self.put(value.kind, Held::Shared(&value.body), meta);
    }

    /// Sets the key to plain bytes. `kind` is `None` for a string, and must not be a collection.
    #[inline]
    pub(crate) fn set_bytes(&mut self, kind: Option<Kind>, bytes: &[u8], meta: Meta) {
        match bytes.len() {
            ..=SMALL_BYTES_MAX => self.put(kind, Held::Borrowed(bytes), meta),
            _ => self.set(&Value::of_bytes(kind, bytes), meta),
        }
    }

    pub(crate) fn set_collection(&mut self, mut collection: Collection, meta: Meta) {
        let kind = Some(collection.kind());
        match collection.pack() {
            Some(block) => self.put(kind, Held::Borrowed(&block), meta),
            None => {
                collection.fill_leaves();
                self.put(kind, Held::Shared(&Body::of_more(More::Collection(collection))), meta);
            }
        }
    }

    /// Sets the version and the deadline of the key. Does nothing if the key is missing or hidden.
    pub(crate) fn set_meta(&mut self, meta: Meta) {
        if let (Some(place), false) = (self.place, self.is_hidden) {
            self.page.set_meta(place, meta);
        }
    }

    fn change_more<R>(&mut self, meta: Meta, change: impl FnOnce(&mut More) -> R) -> Option<R> {
        self.set_meta(meta);
        self.page.change_more(self.place?, change)
    }

    /// Overwrites plain bytes from `offset` on, and extends them if necessary. Fills a gap with zeros. A
    /// missing key counts as empty. An existing key must have the type `kind`, which is `None` for a string.
    pub(crate) fn write(&mut self, kind: Option<Kind>, offset: usize, bytes: &[u8], version: u64) {
        let old = self.get();
        let meta = Meta { version, ..old.map(Record::meta).unwrap_or_default() };
        if let Some(old) = old.filter(|old| is_copied(old.key, old.len())) {
            charge_for(0, old.len());
        }
        let Ok(old) = old.map_or(Ok(&[][..]), |old| old.held.block()) else {
            self.change_more(meta, |more| {
                if let More::Large(large) = more {
                    large.write(offset, bytes);
                }
            });
            return;
        };
        let length = old.len().max(offset + bytes.len());
        if length <= SMALL_BYTES_MAX {
            let mut changed = [0; SMALL_BYTES_MAX];
            changed[..old.len()].copy_from_slice(old);
            changed[offset..offset + bytes.len()].copy_from_slice(bytes);
            return self.set_bytes(kind, &changed[..length], meta);
        }
        let mut large = Large::of(old);
        large.write(offset, bytes);
        self.put(kind, Held::Shared(&Body::of_more(More::Large(large))), meta);
    }

    /// Changes plain bytes that are stored in chunks.
    pub(crate) fn change_large(&mut self, version: u64, change: impl FnOnce(&mut Large)) {
        let meta = Meta { version, ..self.get().map(Record::meta).unwrap_or_default() };
        self.change_more(meta, |more| {
            if let More::Large(large) = more {
                change(large);
            }
        });
    }

    /// Extends plain bytes to `length` with zeros, and flips the bits of `masks` in the bytes at their
    /// offsets. A missing key counts as empty.
    pub(crate) fn flip(&mut self, kind: Kind, length: usize, masks: &BTreeMap<usize, u8>, version: u64) {
        if self.get().map_or(0, Record::len) < length {
            self.write(Some(kind), length, &[], version);
        }
        let Some(old) = self.get() else { return };
        let meta = Meta { version, ..old.meta };
        if let Ok(block) = old.held.block() {
            let mut bytes = block.to_vec();
            masks.iter().for_each(|(at, mask)| bytes[*at] ^= mask);
            return self.set_bytes(Some(kind), &bytes, meta);
        }
        self.change_more(meta, |more| {
            if let More::Large(large) = more {
                masks.iter().for_each(|(at, mask)| large.flip(*at, *mask));
            }
        });
    }

    /// Changes a collection that is not packed into one block of bytes, and packs it if it has become small.
    #[inline]
    pub(crate) fn change_unpacked(&mut self, meta: Meta, change: impl FnOnce(&mut Collection)) {
        let packed = self.change_more(meta, |more| {
            let More::Collection(collection) = more else { return None };
            change(collection);
            Some((collection.kind(), collection.pack()?))
        });
        if let Some((kind, block)) = packed.flatten() {
            self.put(Some(kind), Held::Borrowed(&block), meta);
        }
    }
}
