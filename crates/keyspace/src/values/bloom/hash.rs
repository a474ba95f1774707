//! The bits of an item in a layer of a Bloom filter.

use super::Layer;
use crate::values::hyperloglog::murmur;

/// The seed of the first hash in Redis. It is public, so a client can choose items that collide.
const SEED: u64 = 0xc6a4_a793_5bd1_e995;

/// The two hashes of an item, from which its bits in all layers follow.
#[derive(Clone, Copy)]
pub(super) struct ItemHash {
    first: u64,
    step: u64,
}

impl ItemHash {
    pub(super) fn of(item: &[u8]) -> Self {
        let first = murmur(item, SEED);
        Self { first, step: murmur(item, first) }
    }

    /// The bits of the item in a layer that begins at `start`: for each, the offset of its byte and its mask.
    pub(super) fn bits(self, layer: &Layer, start: usize) -> impl Iterator<Item = (usize, u8)> + use<> {
        let bits = layer.bits;
        (0..u64::from(layer.hashes)).map(move |number| {
            let bit = self.first.wrapping_add(number.wrapping_mul(self.step)) % bits;
            (start + (bit / 8) as usize, 1 << (bit % 8))
        })
    }
}
