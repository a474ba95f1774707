//! Bloom filters with the hash function and the layout of Redis, so that a filter can move between Redis and
//! Quorate. A filter cannot be rebuilt, because it does not contain its items.
//!
//! A filter consists of *layers*, each an array of bits. An item sets some bits in the last layer. When that
//! layer has reached its capacity, the filter gets another layer with half the error rate.
//!
//! The value of a key is the head of the filter, and then the head and the bits of each layer. A new layer
//! therefore moves no bytes. All numbers are little-endian.
//!
//! | head | fields, with their bytes |
//! |---|---|
//! | filter | items (8), layers (4), options (4), expansion (4) |
//! | layer | bytes (8), bits (8), items (8), error rate (8), bits per item (8), hashes (4), capacity (8), zero (1) |
//!
//! **The layout is part of the format of snapshots. The limits, the costs and the formulas for sizes are part
//! of the log format.**

mod hash;
mod open_filter;

use std::ops::Range;

use bytes::{Buf, BufMut};

use crate::basics::data_budget::charge_ns;
use crate::values::record::Record;
pub(crate) use open_filter::{ITEM_BYTES, OpenFilter};

const FILTER_HEAD_BYTES: usize = 20;
const LAYER_HEAD_BYTES: usize = 53;

/// The options of a filter that scales, and of a filter that does not. Both mean hashes of 64 bits, and sizes
/// that are not rounded to powers of two. Filters with other options use another hash function or layout.
const SCALING: u32 = 5;
const NOT_SCALING: u32 = 13;

/// The most layers of a filter, and the most bits that an item sets in a layer. No filter that grows by
/// itself reaches these limits, because its error rate becomes 0 after 1,075 layers.
const LAYERS_MAX: usize = 2_048;
const HASHES_MAX: u32 = 2_048;
/// The most bytes of a layer. The limit only keeps sums from overflowing: the limit of a key is far lower.
const LAYER_BYTES_MAX: u64 = 1 << 40;

/// The most bytes of bits in one reply to `BF.SCANDUMP`, as in Redis.
pub(crate) const DUMPED_BYTES_MAX: usize = 16 << 20;

/// The cost of reading and checking the head of a layer, in nanoseconds.
const HEAD_NS: u64 = 200;

/// The heads of a filter and of its layers, without the bits. There is at least one layer.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Filter {
    /// How many items have changed the filter.
    pub(crate) items: u64,
    pub(crate) options: u32,
    /// Each layer has this many times the capacity of the previous layer.
    pub(crate) expansion: u32,
    pub(crate) layers: Vec<Layer>,
}

/// The head of a layer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Layer {
    pub(crate) bytes: u64,
    pub(crate) bits: u64,
    pub(crate) items: u64,
    pub(crate) error_rate: f64,
    pub(crate) bits_per_item: f64,
    /// How many bits an item sets.
    pub(crate) hashes: u32,
    /// With this many items, the layer is full.
    pub(crate) capacity: u64,
}

/// The bytes at this offset. `None` if the value ends before them.
fn bytes_at<const N: usize>(value: Record<'_>, offset: usize) -> Option<[u8; N]> {
    let (mut bytes, mut filled) = ([0; N], 0);
    for piece in value.pieces(offset, offset + N) {
        bytes[filled..][..piece.len()].copy_from_slice(piece);
        filled += piece.len();
    }
    (filled == N).then_some(bytes)
}

impl Layer {
    /// An empty layer of the optimal size. `None` if no such layer can exist.
    #[allow(clippy::approx_constant, reason = "exact constants would give other sizes than Redis has")]
    fn new(capacity: u64, error_rate: f64) -> Option<Self> {
        const LN_2: f64 = 0.693_147_180_559_945;
        const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
        // The logarithm of the standard library can differ from machine to machine.
        let bits_per_item = -libm::log(error_rate) / LN_2_SQUARED;
        let bits = ((capacity as f64 * bits_per_item) as u64).max(1).checked_next_multiple_of(64)?;
        let hashes = libm::ceil(LN_2 * bits_per_item) as u32;
        Some(Self { bytes: bits / 8, bits, items: 0, error_rate, bits_per_item, hashes, capacity })
            .filter(Self::is_valid)
    }

    fn is_valid(&self) -> bool {
        self.bytes <= LAYER_BYTES_MAX
            && (1..=8 * self.bytes).contains(&self.bits)
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.capacity > 0
            && self.error_rate > 0.0
            && self.error_rate < 1.0
    }

    fn decode(head: &[u8; LAYER_HEAD_BYTES]) -> Option<Self> {
        charge_ns(HEAD_NS);
        let mut rest = &head[..];
        let layer = Self {
            bytes: rest.get_u64_le(),
            bits: rest.get_u64_le(),
            items: rest.get_u64_le(),
            error_rate: rest.get_f64_le(),
            bits_per_item: rest.get_f64_le(),
            hashes: rest.get_u32_le(),
            capacity: rest.get_u64_le(),
        };
        (rest == [0] && layer.is_valid()).then_some(layer)
    }

    fn encode(&self) -> [u8; LAYER_HEAD_BYTES] {
        let mut head = [0; LAYER_HEAD_BYTES];
        let mut rest = &mut head[..];
        let floats = [self.error_rate, self.bits_per_item].map(f64::to_bits);
        [self.bytes, self.bits, self.items]
            .into_iter()
            .chain(floats)
            .for_each(|number| rest.put_u64_le(number));
        rest.put_u32_le(self.hashes);
        rest.put_u64_le(self.capacity);
        head
    }
}

impl Filter {
    /// An empty filter. `None` if it would be far too large.
    pub(crate) fn new(capacity: u64, error_rate: f64, expansion: u32, scales: bool) -> Option<Self> {
        // The error rates of all layers add up to twice that of the first layer.
        let (options, error_rate) =
            if scales { (SCALING, error_rate / 2.0) } else { (NOT_SCALING, error_rate) };
        Some(Self { items: 0, options, expansion, layers: vec![Layer::new(capacity, error_rate)?] })
    }

    /// Reads the heads of a value. `None` if the value is no filter.
    pub(crate) fn of(value: Record<'_>) -> Option<Self> {
        let mut at = FILTER_HEAD_BYTES;
        let filter = Self::decode(&bytes_at(value, 0)?, || {
            let layer = Layer::decode(&bytes_at(value, at)?)?;
            at += LAYER_HEAD_BYTES + layer.bytes as usize;
            Some(layer)
        })?;
        (at == value.len()).then_some(filter)
    }

    /// The inverse of [`Filter::heads`]. `None` if the bytes are malformed.
    pub(crate) fn of_heads(bytes: &[u8]) -> Option<Self> {
        let (head, rest) = bytes.split_first_chunk()?;
        let (heads, []) = rest.as_chunks() else { return None };
        let mut heads = heads.iter();
        let filter = Self::decode(head, || Layer::decode(heads.next()?))?;
        heads.next().is_none().then_some(filter)
    }

    fn decode(head: &[u8; FILTER_HEAD_BYTES], mut next_layer: impl FnMut() -> Option<Layer>) -> Option<Self> {
        let mut rest = &head[..];
        let (items, count) = (rest.get_u64_le(), rest.get_u32_le() as usize);
        let (options, expansion) = (rest.get_u32_le(), rest.get_u32_le());
        let layers = (0..count.min(LAYERS_MAX + 1)).map(|_| next_layer()).collect::<Option<_>>()?;
        Some(Self { items, options, expansion, layers }).filter(Self::is_valid)
    }

    /// Whether the commands can work with these heads.
    pub(crate) fn is_valid(&self) -> bool {
        let items = self.layers.iter().try_fold(0u64, |sum, layer| sum.checked_add(layer.items));
        [SCALING, NOT_SCALING].contains(&self.options)
            && (1..=LAYERS_MAX).contains(&self.layers.len())
            && self.layers.iter().all(Layer::is_valid)
            && items == Some(self.items)
    }

    fn encode(&self) -> [u8; FILTER_HEAD_BYTES] {
        let mut head = [0; FILTER_HEAD_BYTES];
        let mut rest = &mut head[..];
        rest.put_u64_le(self.items);
        [self.layers.len() as u32, self.options, self.expansion]
            .into_iter()
            .for_each(|it| rest.put_u32_le(it));
        head
    }

    /// All heads one after the other, which is the first chunk of `BF.SCANDUMP`.
    pub(crate) fn heads(&self) -> Vec<u8> {
        self.encode().into_iter().chain(self.layers.iter().flat_map(Layer::encode)).collect()
    }

    /// The value of a key with this filter, and with these bits for its layers.
    pub(crate) fn value(&self, bits: Vec<Vec<u8>>) -> Vec<u8> {
        let mut value = Vec::with_capacity(self.value_bytes());
        value.extend(self.encode());
        for (layer, bits) in self.layers.iter().zip(bits) {
            value.extend(layer.encode());
            value.extend_from_slice(&bits);
        }
        value
    }

    pub(crate) fn scales(&self) -> bool {
        self.options == SCALING
    }

    /// The length of the value of a key with this filter.
    pub(crate) fn value_bytes(&self) -> usize {
        self.placed_layers().last().map_or(0, |(_, range)| range.end)
    }

    /// The layers, each with the range of its bits in the value.
    pub(crate) fn placed_layers(&self) -> impl Iterator<Item = (&Layer, Range<usize>)> {
        let mut end = FILTER_HEAD_BYTES;
        self.layers.iter().map(move |layer| {
            let start = end + LAYER_HEAD_BYTES;
            end = start + layer.bytes as usize;
            (layer, start..end)
        })
    }

    /// The range of the value from a byte to the end of its layer. `offset` counts only the bytes of bits.
    /// `None` if the filter has fewer such bytes.
    pub(crate) fn rest_of_layer(&self, mut offset: usize) -> Option<Range<usize>> {
        for (_, range) in self.placed_layers() {
            if offset < range.len() {
                return Some(range.start + offset..range.end);
            }
            offset -= range.len();
        }
        None
    }
}
