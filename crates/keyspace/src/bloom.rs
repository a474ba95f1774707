//! Bloom filters with the layout of Redis, so that a filter can move between Redis and Quorate. A filter
//! cannot be rebuilt, because it does not contain its items.
//!
//! A filter consists of *layers*, each an array of bits. The value of a key is the head of the filter, and
//! then the head and the bits of each layer. All numbers are little-endian.
//!
//! | head | fields, with their bytes |
//! |---|---|
//! | filter | items (8), layers (4), options (4), expansion (4) |
//! | layer | bytes (8), bits (8), items (8), error rate (8), bits per item (8), hashes (4), capacity (8), exponent (1) |
//!
//! **The layout is part of the format of snapshots.**

use std::ops::Range;

use bytes::Buf;

use crate::record::Record;

const FILTER_HEAD_BYTES: usize = 20;
const LAYER_HEAD_BYTES: usize = 53;

/// The heads of a filter and of its layers, without the bits.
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
    /// If it is not 0, the layer uses 2 to the power of this number of bits. Only old filters have that.
    pub(crate) exponent: u8,
}

/// The bytes at this offset. `None` if the value ends before them.
fn bytes_at<const N: usize>(value: Record<'_>, offset: usize) -> Option<[u8; N]> {
    let (mut bytes, mut filled) = ([0; N], 0);
    for piece in value.pieces(offset, offset.checked_add(N)?) {
        bytes[filled..][..piece.len()].copy_from_slice(piece);
        filled += piece.len();
    }
    (filled == N).then_some(bytes)
}

impl Layer {
    fn decode(head: &[u8; LAYER_HEAD_BYTES]) -> Self {
        let mut rest = &head[..];
        Self {
            bytes: rest.get_u64_le(),
            bits: rest.get_u64_le(),
            items: rest.get_u64_le(),
            error_rate: rest.get_f64_le(),
            bits_per_item: rest.get_f64_le(),
            hashes: rest.get_u32_le(),
            capacity: rest.get_u64_le(),
            exponent: rest.get_u8(),
        }
    }
}

impl Filter {
    /// Reads the heads of a value. `None` if the value is no filter.
    pub(crate) fn of(value: Record<'_>) -> Option<Self> {
        let head = bytes_at::<FILTER_HEAD_BYTES>(value, 0)?;
        let mut rest = &head[..];
        let (items, count) = (rest.get_u64_le(), rest.get_u32_le());
        let (options, expansion) = (rest.get_u32_le(), rest.get_u32_le());
        let (mut layers, mut at) = (Vec::new(), FILTER_HEAD_BYTES);
        for _ in 0..count {
            let layer = Layer::decode(&bytes_at(value, at)?);
            at = (at + LAYER_HEAD_BYTES).checked_add(usize::try_from(layer.bytes).ok()?)?;
            layers.push(layer);
        }
        (at == value.len()).then_some(Self { items, options, expansion, layers })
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
}
