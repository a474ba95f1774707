//! How a command changes a collection.
//!
//! A small collection is *packed*: it is stored as one block of bytes. To *open* a collection is to prepare
//! it for a change, which costs more if it is packed or has expired fields.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::ops::Range;

use super::{Edit, SEALED_WORK_MAX};
use crate::basics::costs::{KEY_NS, charge_for, charged};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::error::CommandError;
use crate::basics::limits::WORK_NS;
use crate::cluster::levels::LEVEL_OF_LARGE_COLLECTIONS;
use crate::databases::database::Hashed;
use crate::databases::discarded::Discarded;
use crate::execution::spec::Args;
use crate::execution::view::EXPIRED_WORK;
use crate::values::collection::{COLLECTION_BYTES_MAX, Collection, Kind, Packed, Portion};
use crate::values::record::{Held, Record};
use crate::values::value::{Meta, Value};

/// The estimated work of changing one item of a collection.
pub(crate) const ITEM_WORK: u64 = 10;
/// The most bytes that an item of a collection needs besides its content: a hash or a score, and lengths.
const ITEM_OVERHEAD_BYTES: usize = 20;
/// A command that changes a huge collection is *sealed* (runs to its end without a budget and without undo
/// records) only if its estimated work is within this limit. The limit is low because each item of the
/// collection can be as large as the largest value.
const SEALED_HUGE_WORK_MAX: u64 = 16 * ITEM_WORK;
/// The time and memory for copying one path through the trees of a large collection.
const PATH_NS: u64 = 10_000;
const PATH_BYTES: usize = 16 << 10;

/// A key that is known to be missing or to have the type `kind`. The command was already charged for opening
/// its collection.
#[derive(Clone, Copy)]
pub(crate) struct Opened<'k> {
    key: Hashed<'k>,
    kind: Kind,
}

impl Edit<'_> {
    /// Checks the size limits for adding these fields, values, members or elements to a collection, and
    /// estimates the work.
    pub(crate) fn admit(&self, key: &[u8], kind: Kind, added: &Args<'_>) -> Result<(), CommandError> {
        self.admitted(key, kind, added).map(drop)
    }

    /// Does the work of [`Edit::admit`] and [`Edit::open`] with one search for the key.
    pub(crate) fn open_for<'k>(
        &self,
        key: &'k [u8],
        kind: Kind,
        added: &Args<'_>,
    ) -> Result<Opened<'k>, CommandError> {
        let (key, found) = self.admitted(key, kind, added)?;
        // Every format level charges for two lookups of the key.
        charged(charge_for(KEY_NS, key.bytes.len()))?;
        self.charge_to_open(found).map(|()| Opened { key, kind })
    }

    /// Prepares a change of a key that must have this type.
    pub(crate) fn open<'k>(&self, key: &'k [u8], kind: Kind) -> Result<Opened<'k>, CommandError> {
        let (key, found) = self.view().hashed_of_kind(key, kind)?;
        self.charge_to_open(found).map(|()| Opened { key, kind })
    }

    #[inline]
    fn admitted<'k>(
        &self,
        key: &'k [u8],
        kind: Kind,
        added: &Args<'_>,
    ) -> Result<(Hashed<'k>, Option<Record<'_>>), CommandError> {
        let found = self.view().hashed_of_kind(key, kind);
        // The sizes of the arguments can be checked without the data.
        self.admit_all(found.as_ref().ok().and_then(|(_, found)| *found).map_or(0, Record::len), added)?;
        found
    }

    fn admit_all(&self, bytes: usize, added: &Args<'_>) -> Result<(), CommandError> {
        added.iter().try_for_each(|item| self.check_value(item.len()))?;
        let new: usize = added.iter().map(|item| item.len() + ITEM_OVERHEAD_BYTES).sum();
        self.context.charge(added.len() as u64 * ITEM_WORK)?;
        self.context.charge_bytes(new)?;
        self.check_collection(bytes + new)
    }

    #[inline]
    fn charge_to_open(&self, found: Option<Record<'_>>) -> Result<(), CommandError> {
        let now_ms = self.view().state()?.now_ms();
        charged(charge_ns(found.map_or(0, Record::opening_ns)))?;
        let found = found.and_then(Record::unpacked);
        self.context.charge(found.map_or(0, |found| found.due(now_ms)) as u64 * EXPIRED_WORK)?;
        if found.is_some_and(Collection::is_huge) && self.context.work() > SEALED_HUGE_WORK_MAX {
            self.context.charge(SEALED_WORK_MAX)?;
        }
        Ok(())
    }

    /// Charges for storing a value under another key. A large collection is shared and not copied, so its
    /// next change has to copy a path.
    pub(super) fn charge_to_share(&self, value: Record<'_>) -> Result<(), CommandError> {
        let is_charged = value.is_large_collection() && self.context.has_level(LEVEL_OF_LARGE_COLLECTIONS);
        charged(!is_charged || charge_ns(PATH_NS) && charge_bytes(PATH_BYTES))
    }

    /// Makes the command keep undo records, so that its budget can still end it after its first change. Call
    /// this before that change.
    pub(crate) fn keep_undo_records(&self) -> Result<(), CommandError> {
        self.context.charge(SEALED_WORK_MAX + 1)
    }

    /// Whether [`Collection::trim_large`] trims this list or stream.
    pub(crate) fn trims_as_large(&self, collection: &Collection) -> bool {
        collection.is_large() && self.context.has_level(LEVEL_OF_LARGE_COLLECTIONS)
    }

    /// Estimates the work of trimming a large collection to these places.
    pub(crate) fn admit_trim(
        &self,
        collection: &Collection,
        kept: &Range<usize>,
    ) -> Result<(), CommandError> {
        let removed = collection.len() - kept.len();
        let ends = [0..kept.start, kept.end..collection.len()];
        let fitting =
            |end: &Range<usize>| Some(collection.fitting(end, Portion::TRIMMED)).filter(|it| *it < end.len());
        if let Some(fitting) = ends.iter().filter_map(fitting).min() {
            self.context.note_items(removed, fitting);
        }
        self.context.charge(collection.trimming_ns(kept) / WORK_NS)
    }

    /// Hands over the result of [`Collection::trim_large`], so that another thread frees it.
    pub(crate) fn discard(&mut self, old: Option<Collection>) -> Result<(), CommandError> {
        if let Some(old) = old {
            self.state()?.discard(Discarded::collection(Value::of_collection(old)));
        }
        Ok(())
    }

    /// Fails if a collection may not have this size.
    pub(crate) fn check_collection(&self, bytes: usize) -> Result<(), CommandError> {
        let bytes = bytes as u64;
        match bytes > COLLECTION_BYTES_MAX && !self.context.has_level(LEVEL_OF_LARGE_COLLECTIONS) {
            true => Err(CommandError::CollectionTooLarge { bytes, limit: COLLECTION_BYTES_MAX }),
            false => Ok(()),
        }
    }

    /// Changes a key that must have this type. A missing key counts as empty, and the key is deleted if it
    /// becomes empty. Call this only if something will change.
    pub(crate) fn collection<R>(
        &mut self,
        key: &[u8],
        kind: Kind,
        edit: impl FnOnce(&mut Collection) -> R,
    ) -> Result<R, CommandError> {
        self.change_opened(self.open(key, kind)?, |_, _| None, edit)
    }

    /// Changes a key that [`Edit::open`] has just opened. If the collection is packed, `in_block` is tried
    /// first, with the block and the hash seed. If `in_block` returns a changed block, `edit` is not called.
    /// Both functions must have equal results and costs, and the block must not become empty.
    pub(crate) fn change_opened<R>(
        &mut self,
        opened: Opened<'_>,
        in_block: impl FnOnce(Packed<'_>, u64) -> Option<(Vec<u8>, R)>,
        edit: impl FnOnce(&mut Collection) -> R,
    ) -> Result<R, CommandError> {
        let (mut in_block, mut edit) = (Some(in_block), Some(edit));
        let (mut of_block, mut of_collection) = (None, None);
        self.change_block_or_collection(
            opened,
            &mut |packed, seed| {
                let (block, result) = in_block.take()?(packed, seed)?;
                of_block = Some(result);
                Some(block)
            },
            &mut |collection| of_collection = edit.take().map(|edit| edit(collection)),
        )?;
        Ok(of_block.or(of_collection).expect("the key was changed"))
    }

    /// The work of [`Edit::change_opened`]. It is not generic, because a copy for each of the callers would
    /// be a fifth of this crate's machine code.
    fn change_block_or_collection(
        &mut self,
        Opened { key, kind }: Opened<'_>,
        in_block: &mut dyn FnMut(Packed<'_>, u64) -> Option<Vec<u8>>,
        edit: &mut dyn FnMut(&mut Collection),
    ) -> Result<(), CommandError> {
        let (seed, now_ms) = (self.view().state()?.seed(), self.view().state()?.now_ms());
        let mut is_empty = false;
        self.change_for(0, key, |slot, version| {
            let old = slot.get();
            let meta = Meta { version, deadline_ms: old.map_or(0, |old| old.meta.deadline_ms) };
            let packed = old.and_then(Record::packed);
            if let Some(block) = packed.and_then(|packed| in_block(packed, seed)) {
                return slot.put(Some(kind), Held::Borrowed(&block), meta);
            }
            let mut edit = |collection: &mut Collection| {
                collection.remove_due(now_ms, usize::MAX);
                edit(collection);
                is_empty = collection.is_empty();
            };
            if old.is_some() && packed.is_none() {
                return slot.change_unpacked(meta, edit);
            }
            let mut new = packed.map_or_else(|| Collection::new(kind, seed), |packed| packed.open(seed));
            edit(&mut new);
            if old.is_some() || !new.is_empty() {
                slot.set_collection(new, meta);
            }
        })?;
        if is_empty && self.view().get(key.bytes)?.is_some() {
            self.remove(key.bytes)?;
        }
        Ok(())
    }

    /// Replaces a key by a collection with these items, or removes it if there are none.
    pub(crate) fn replace(
        &mut self,
        key: &[u8],
        kind: Kind,
        items: &Args<'_>,
        fill: impl FnOnce(&mut Collection),
    ) -> Result<(), CommandError> {
        self.admit_all(0, items)?;
        if items.is_empty() {
            self.remove(key)?;
            return Ok(());
        }
        if self.context.has_level(LEVEL_OF_LARGE_COLLECTIONS) {
            // The new collection gets a copy of each item. The charge also limits the memory of a script that
            // repeats the command, and keeps each old collection for undo.
            self.context.charge_ns(items.iter().map(|item| item.len() as u64).sum())?;
        }
        let mut new = Collection::new(kind, self.view().state()?.seed());
        fill(&mut new);
        self.change(key, |slot, version| slot.set_collection(new, Meta { version, deadline_ms: 0 }))
    }
}
