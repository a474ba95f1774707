//! The accounted memory of keys: formulas over the replicated state, with equal results on all servers.
//!
//! **Every number and formula in this file is part of the log format.** A write is refused if the accounted
//! memory exceeds the limit. After a change, a server that replays the log could refuse writes that were
//! accepted. So a formula must never change for an existing format level, even if keys are stored
//! differently. This is why the file has its own copies of constants such as `INSIDE_BYTES_MAX` and
//! `CHUNK_BYTES`.
//!
//! Keys are stored in *pages*, the buckets of a hash table. A small collection is *packed* into one block of
//! bytes, and a larger collection is stored in B+ trees.

use std::ops::{Add, Sub};

use crate::cluster::levels::{LEVEL_OF_DATA_BUDGETS, LEVEL_OF_REAL_MEMORY};
use crate::values::collection::{Collection, Kind};
use crate::values::record::{Content, Record};

/// The accounted size of a key and of a deadline below [`LEVEL_OF_REAL_MEMORY`], besides the bytes of key and
/// value.
const OLD_KEY_BYTES: u64 = 72;
const OLD_DEADLINE_BYTES: u64 = 24;

/// The overhead of a key in its page: index, lengths, version, and its share of the page's head.
const KEY_BYTES: usize = 14;
/// The size of a deadline in its page, plus its entry in the sorted list of all deadlines.
const DEADLINE_BYTES: u64 = 26;
/// A key or value up to this length counts as part of a page.
const INSIDE_BYTES_MAX: usize = 200;
/// The pointer from a page to a key or value outside of it, and the reference count of that allocation.
const POINTER_BYTES: usize = 18;
const COUNTER_BYTES: usize = 8;
/// A string with more than `SMALL_BYTES_MAX` bytes is accounted as chunks of `CHUNK_BYTES`.
const SMALL_BYTES_MAX: usize = 4 << 10;
const CHUNK_BYTES: usize = 32 << 10;
/// The overhead of a chunk besides its bytes.
const CHUNK_HEAD_BYTES: usize = 64;
/// `MORE_BYTES` is the fixed overhead of a string in chunks, or of a collection that is not packed.
/// `TREE_BYTES` is the fixed overhead of each tree.
const MORE_BYTES: usize = 96;
const TREE_BYTES: usize = 64;

/// The sizes of one key, or their sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Bytes of the key, and of the value as a snapshot contains it.
    pub(crate) data: u64,
    /// The overhead of a collection besides `data`, below [`LEVEL_OF_DATA_BUDGETS`].
    overhead: u64,
    /// The data and the overhead from [`LEVEL_OF_DATA_BUDGETS`] on. From that format level on, small
    /// collections count as packed.
    packed_data: u64,
    packed_overhead: u64,
    /// All accounted memory except that of the deadline, from [`LEVEL_OF_REAL_MEMORY`] on.
    real: u64,
}

/// The size that jemalloc allocates for these bytes: it has four sizes between two powers of two.
#[inline]
pub(crate) fn allocated(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// The memory of a key, a short string or a packed collection. Includes a share for the rounding and the head
/// of its page.
#[inline]
fn of_block(bytes: usize) -> usize {
    match bytes {
        ..=INSIDE_BYTES_MAX => bytes + bytes * 3 / 16,
        _ => POINTER_BYTES + allocated(COUNTER_BYTES + bytes),
    }
}

fn of_string(bytes: usize) -> usize {
    if bytes <= SMALL_BYTES_MAX {
        return of_block(bytes);
    }
    let (full, rest) = (bytes / CHUNK_BYTES, bytes % CHUNK_BYTES);
    POINTER_BYTES
        + MORE_BYTES
        + full * CHUNK_BYTES
        + allocated(rest)
        + bytes.div_ceil(CHUNK_BYTES) * CHUNK_HEAD_BYTES
}

/// The memory of a collection that is not packed. Leaves that grow at one end, as in lists and streams, are
/// full. Other leaves waste more: they are rounded up, and they are smaller, so there are more of them.
fn of_collection(collection: &Collection, second_tree: usize) -> usize {
    let bytes = collection.bytes() + second_tree;
    let (trees, waste) = match collection.kind() {
        Kind::List | Kind::Json | Kind::Bloom => (1, bytes / 16),
        Kind::Stream => (2, bytes / 16),
        Kind::Hash | Kind::Set => (1, bytes * 3 / 16),
        Kind::SortedSet => (2, bytes * 3 / 16),
    };
    POINTER_BYTES + MORE_BYTES + trees * TREE_BYTES + bytes + waste
}

impl Sizes {
    #[inline(always)]
    pub(crate) fn of(record: Record<'_>) -> Self {
        let (key, bytes) = (record.key.len(), record.len());
        let (overhead, packed, packed_overhead, real) = match record.content() {
            Content::Small(_) | Content::Large(_) => (0, bytes, 0, of_string(bytes)),
            Content::Packed(packed) => {
                (packed.overhead_bytes(), packed.counted_bytes(), 0, of_block(packed.block.len()))
            }
            Content::Collection(collection) => {
                let overhead = collection.overhead_bytes();
                (overhead, bytes, overhead, of_collection(collection, overhead - Collection::EMPTY_BYTES))
            }
        };
        Self {
            data: (key + bytes) as u64,
            overhead: overhead as u64,
            packed_data: (key + packed) as u64,
            packed_overhead: packed_overhead as u64,
            real: (KEY_BYTES + of_block(key) + real) as u64,
        }
    }

    /// The accounted memory at this format level, in two parts: the keys and values, and the overhead.
    #[inline]
    pub(crate) fn used_bytes(self, level: u16, keys: u64, deadlines: u64) -> [u64; 2] {
        let old = keys * OLD_KEY_BYTES + deadlines * OLD_DEADLINE_BYTES;
        match level {
            LEVEL_OF_REAL_MEMORY.. => {
                // Packed hashes need less than `packed_data` says.
                let data = self.packed_data.min(self.real);
                [data, self.real - data + deadlines * DEADLINE_BYTES]
            }
            LEVEL_OF_DATA_BUDGETS.. => [self.packed_data, self.packed_overhead + old],
            _ => [self.data, self.overhead + old],
        }
    }
}

impl Record<'_> {
    /// The accounted memory of this key at this format level.
    pub fn used_bytes(self, level: u16) -> u64 {
        Sizes::of(self).used_bytes(level, 1, u64::from(self.meta.deadline_ms != 0)).into_iter().sum()
    }
}

impl Add for Sizes {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            data: self.data + other.data,
            overhead: self.overhead + other.overhead,
            packed_data: self.packed_data + other.packed_data,
            packed_overhead: self.packed_overhead + other.packed_overhead,
            real: self.real + other.real,
        }
    }
}

impl Sub for Sizes {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            data: self.data - other.data,
            overhead: self.overhead - other.overhead,
            packed_data: self.packed_data - other.packed_data,
            packed_overhead: self.packed_overhead - other.packed_overhead,
            real: self.real - other.real,
        }
    }
}
