//! A Bloom filter while a command looks for items, or adds them.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeMap;

use super::hash::ItemHash;
use super::{FILTER_HEAD_BYTES, Filter, LAYER_HEAD_BYTES, LAYERS_MAX, Layer, bytes_at};
use crate::basics::costs::{charge_for, charged};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::error::{CommandError, ErrorText};
use crate::values::record::Record;
use crate::values::value::Flips;

/// The cost of hashing an item besides its bytes, and of its place in the reply.
const ITEM_NS: u64 = 400;
/// Reading a bit that is not in the processor's cache.
const BIT_NS: u64 = 200;
/// Searching the flips for a byte. A flip costs this again, and needs `FLIP_BYTES` of memory.
const SEARCH_NS: u64 = 200;
const FLIP_BYTES: usize = 32;
/// The memory of an item in the reply.
pub(crate) const ITEM_BYTES: usize = 32;

/// A filter with the changes of the running command. The key itself stays unchanged, so the command can fail
/// at any time.
pub(crate) struct OpenFilter<'a> {
    pub(crate) filter: Filter,
    /// `None` for a new filter. All bytes behind the end of the stored value count as zeros.
    stored: Option<Record<'a>>,
    /// For each byte that changes, by its offset in the value: the bits that change.
    flips: BTreeMap<usize, u8>,
}

impl<'a> OpenFilter<'a> {
    /// A filter without any set bit. Fails if its value would have more than `bytes_max` bytes.
    pub(crate) fn new(filter: Filter, bytes_max: u64) -> Result<Self, CommandError> {
        if filter.value_bytes() as u64 > bytes_max {
            return Err(ErrorText::FilterTooLarge.into());
        }
        Ok(Self { filter, stored: None, flips: BTreeMap::new() })
    }

    pub(crate) fn of(value: Record<'a>) -> Result<Self, CommandError> {
        let filter = Filter::of(value).ok_or(ErrorText::BadFilterData)?;
        Ok(Self { filter, stored: Some(value), flips: BTreeMap::new() })
    }

    /// Whether the item may have been added.
    pub(crate) fn contains(&self, item: &[u8]) -> Result<bool, CommandError> {
        self.has_bits(charged_hash(item)?)
    }

    fn has_bits(&self, hash: ItemHash) -> Result<bool, CommandError> {
        'layers: for (layer, range) in self.filter.placed_layers() {
            for (at, mask) in hash.bits(layer, range.start) {
                if self.byte(at)? & mask == 0 {
                    continue 'layers;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn byte(&self, at: usize) -> Result<u8, CommandError> {
        charged(charge_ns(BIT_NS + if self.flips.is_empty() { 0 } else { SEARCH_NS }))?;
        let stored = self.stored.and_then(|value| value.piece_at(at).first());
        Ok(stored.unwrap_or(&0) ^ self.flips.get(&at).unwrap_or(&0))
    }

    /// Adds an item. Returns `false` if the filter seems to have the item already. Fails if the filter is
    /// full, and may not grow to `bytes_max` bytes.
    pub(crate) fn add(&mut self, item: &[u8], bytes_max: u64) -> Result<bool, CommandError> {
        let hash = charged_hash(item)?;
        if self.has_bits(hash)? {
            return Ok(false);
        }
        let items = self.filter.items.checked_add(1).ok_or(ErrorText::FilterTooLarge)?;
        let mut layer = *self.last_layer();
        if layer.items >= layer.capacity {
            layer = self.next_layer(&layer, bytes_max)?;
            self.filter.layers.push(layer);
        }
        for (at, mask) in hash.bits(&layer, self.filter.value_bytes() - layer.bytes as usize) {
            if self.byte(at)? & mask == 0 {
                charged(charge_ns(SEARCH_NS) && charge_bytes(FLIP_BYTES))?;
                *self.flips.entry(at).or_default() |= mask;
            }
        }
        self.last_layer().items += 1;
        self.filter.items = items;
        Ok(true)
    }

    fn last_layer(&mut self) -> &mut Layer {
        self.filter.layers.last_mut().expect("a filter has a layer")
    }

    fn next_layer(&self, last: &Layer, bytes_max: u64) -> Result<Layer, CommandError> {
        if !self.filter.scales() {
            return Err(ErrorText::FilterIsFull.into());
        }
        let capacity = last.capacity.checked_mul(self.filter.expansion.into());
        let next = capacity.and_then(|capacity| Layer::new(capacity, last.error_rate / 2.0));
        let before = (self.filter.value_bytes() + LAYER_HEAD_BYTES) as u64;
        let fits = |next: &Layer| before + next.bytes <= bytes_max && self.filter.layers.len() < LAYERS_MAX;
        next.filter(fits).ok_or(ErrorText::FilterTooLarge.into())
    }

    /// What turns the stored value into this filter. `None` if nothing has changed.
    pub(crate) fn into_flips(self) -> Option<Flips> {
        let Self { filter, stored, mut flips } = self;
        if stored.is_some() && flips.is_empty() {
            return None;
        }
        flips.extend(differences::<FILTER_HEAD_BYTES>(stored, 0, filter.encode()));
        // Only the last stored layer and the layers after it can have changed.
        let stored_bytes = stored.map_or(0, Record::len);
        for (layer, range) in filter.placed_layers().filter(|(_, range)| range.end >= stored_bytes) {
            flips.extend(differences(stored, range.start - LAYER_HEAD_BYTES, layer.encode()));
        }
        Some(Flips { length: filter.value_bytes(), masks: flips })
    }
}

fn charged_hash(item: &[u8]) -> Result<ItemHash, CommandError> {
    charged(charge_for(ITEM_NS, item.len()) && charge_bytes(ITEM_BYTES))?;
    Ok(ItemHash::of(item))
}

/// The flips that write a head at the offset `start`.
fn differences<const N: usize>(
    stored: Option<Record<'_>>,
    start: usize,
    new: [u8; N],
) -> impl Iterator<Item = (usize, u8)> {
    let old = stored.and_then(|value| bytes_at(value, start)).unwrap_or([0; N]);
    let masks = old.into_iter().zip(new).map(|(old, new)| old ^ new);
    (start..).zip(masks).filter(|(_, mask)| *mask != 0)
}
