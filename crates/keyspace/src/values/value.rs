//! A value that is stored in an allocation of its own, and not next to its key in a page (a bucket of a hash
//! table). Such a value is long, or a reply or a transaction keeps it. Cloning shares the bytes.

pub(crate) mod builder;
pub(crate) mod large;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use triomphe::Arc;

use crate::values::collection::{Collection, Kind};
use crate::values::record::{Held, Record};
use large::Large;
pub use large::take_copied_chunk_bytes;

/// The most bytes of a string that is stored in one allocation. A longer string is stored in chunks.
pub(crate) const SMALL_BYTES_MAX: usize = 4 << 10;

/// A value of any type, without its key. Cloning shares the bytes.
#[derive(Clone)]
pub struct Value {
    pub(crate) body: Body,
    /// `None` for a string.
    pub(crate) kind: Option<Kind>,
    /// A command has taken the value from a key, and was not charged for a copy.
    pub(crate) is_of_key: bool,
}

/// The content of a value. It has the size of two pointers, because a page holds a `Body` for each long
/// value.
#[derive(Clone)]
pub(crate) enum Body {
    /// Plain bytes, or a small collection that is packed into one block of bytes.
    Block(Arc<[u8]>),
    More(Arc<More>),
}

const _: () = assert!(size_of::<Body>() == 2 * size_of::<usize>());

#[derive(Clone)]
pub(crate) enum More {
    Large(Large),
    Collection(Collection),
}

// A long string has room for its cache, because a collection is larger.
const _: () = assert!(size_of::<More>() == size_of::<Collection>());

/// The version and the deadline of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// The number of the write command that changed the key last.
    pub version: u64,
    /// The replicated time in milliseconds at which the key expires; 0 = never.
    pub deadline_ms: u64,
}

impl Body {
    pub(crate) fn of_more(more: More) -> Self {
        Self::More(Arc::new(more))
    }
}

impl Value {
    /// A string with a copy of these bytes.
    pub fn copy_from(bytes: &[u8]) -> Self {
        let body = match bytes.len() {
            ..=SMALL_BYTES_MAX => Body::Block(bytes.into()),
            _ => Body::of_more(More::Large(Large::of(bytes))),
        };
        Self { body, kind: None, is_of_key: false }
    }

    /// A value with a copy of these bytes. `kind` is `None` for a string, and must not be a collection.
    pub(crate) fn of_bytes(kind: Option<Kind>, bytes: &[u8]) -> Self {
        Self { kind, ..Self::copy_from(bytes) }
    }

    /// A value that holds this collection.
    pub(crate) fn of_collection(collection: Collection) -> Self {
        let kind = Some(collection.kind());
        let body = match collection.pack() {
            Some(block) => Body::Block(block[..].into()),
            None => Body::of_more(More::Collection(collection)),
        };
        Self { body, kind, is_of_key: false }
    }

    /// A value from a snapshot; `kind` is `None` for a string, `seed` is that of the keyspace. `None` if the
    /// bytes are malformed.
    pub fn load(kind: Option<Kind>, seed: u64, bytes: &[u8]) -> Option<Self> {
        let Some(kind) = kind.filter(|kind| kind.is_collection()) else {
            return Some(Self::of_bytes(kind, bytes));
        };
        let collection = Collection::load(kind, seed, bytes)?;
        (!collection.is_empty()).then(|| Self::of_collection(collection))
    }

    /// The value as a record without a key. [`Record`] has all methods for reading.
    #[inline]
    pub fn record(&self) -> Record<'_> {
        Record { key: &[], meta: Meta::default(), kind: self.kind, held: Held::Shared(&self.body) }
    }

    /// How many values and pages share these bytes, including this one.
    pub fn holders(&self) -> usize {
        match &self.body {
            Body::Block(block) => Arc::strong_count(block),
            Body::More(more) => Arc::strong_count(more),
        }
    }

    /// The length of the value in bytes. For a collection, this is its length in a snapshot.
    #[inline]
    pub fn len(&self) -> usize {
        self.record().len()
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of bytes in memory.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.len()
    }

    /// All bytes of a string in one piece. Copies them if they are in several chunks.
    #[inline]
    pub fn to_bytes(&self) -> Cow<'_, [u8]> {
        self.record().to_bytes()
    }

    /// The next contiguous bytes of a string, from `offset` on. Empty at the end of the string.
    #[inline]
    pub fn piece_at(&self, offset: usize) -> &[u8] {
        self.record().piece_at(offset)
    }

    /// The bytes of a range, piece by piece. Ends early at the end of the value.
    pub fn pieces(&self, start: usize, end: usize) -> impl Iterator<Item = &[u8]> {
        self.record().pieces(start, end)
    }
}

impl Default for Value {
    fn default() -> Self {
        Self::copy_from(&[])
    }
}

/// Compares only the bytes of the value.
impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.record().is(&other.to_bytes())
    }
}

impl Eq for Value {}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.to_bytes().escape_ascii())
    }
}

/// A change of single bits all over a value.
pub(crate) struct Flips {
    /// The value is first extended to this length with zeros. It must not be longer already.
    pub(crate) length: usize,
    /// For each byte that changes, by its offset: the bits that change.
    pub(crate) masks: BTreeMap<usize, u8>,
}
