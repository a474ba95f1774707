//! A key with its value, version and deadline, as commands and snapshots read it.
//!
//! The *version* is the serial number of the write command that last changed the key, and the *deadline* is
//! its expiry time. A small collection is *packed*: it is stored as one block of bytes.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::borrow::Cow;

use crate::basics::costs::{charge_for, charge_to_read};
use crate::basics::hashing::mix;
use crate::values::collection::{Collection, Found, Kind, Packed};
use crate::values::value::large::{CHUNK_BYTES, Large, chunk_digest};
use crate::values::value::{Body, Meta, More, Value};

/// A key with its value, version and deadline. It borrows from the keyspace; the result of [`Record::value`]
/// can be kept.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) meta: Meta,
    /// `None` for a string.
    pub(crate) kind: Option<Kind>,
    pub(crate) held: Held<'a>,
}

/// The content of a value.
#[derive(Clone, Copy)]
pub(crate) enum Held<'a> {
    /// A short string or a packed collection. Keeping it requires a copy.
    Borrowed(&'a [u8]),
    Shared(&'a Body),
}

/// The form of a value. A JSON document and a Bloom filter have the forms of a string.
pub(crate) enum Content<'a> {
    Small(&'a [u8]),
    Large(&'a Large),
    Packed(Packed<'a>),
    Collection(&'a Collection),
}

impl<'a> Held<'a> {
    /// The bytes, if they are one block.
    #[inline]
    pub(crate) fn block(self) -> Result<&'a [u8], &'a More> {
        match self {
            Self::Borrowed(block) => Ok(block),
            Self::Shared(Body::Block(block)) => Ok(block),
            Self::Shared(Body::More(more)) => Err(more),
        }
    }

    #[inline]
    pub(crate) fn to_body(self) -> Body {
        match self {
            Self::Borrowed(block) => Body::Block(block.into()),
            Self::Shared(body) => body.clone(),
        }
    }
}

impl<'a> Record<'a> {
    /// The key.
    pub fn key(self) -> &'a [u8] {
        self.key
    }

    /// Version and deadline.
    pub fn meta(self) -> Meta {
        self.meta
    }

    /// The type of the value; `None` for a string.
    pub fn kind(self) -> Option<Kind> {
        self.kind
    }

    /// The value, for a reply or for another key. Only a short value is copied.
    #[inline]
    pub fn value(self) -> Value {
        Value { body: self.held.to_body(), kind: self.kind, is_of_key: !self.key.is_empty() }
    }

    #[inline]
    pub(crate) fn content(self) -> Content<'a> {
        match (self.held.block(), self.kind) {
            (Ok(block), Some(kind)) if kind.is_collection() => Content::Packed(Packed { kind, block }),
            (Ok(bytes), _) => Content::Small(bytes),
            (Err(More::Large(large)), _) => Content::Large(large),
            (Err(More::Collection(collection)), _) => Content::Collection(collection),
        }
    }

    /// The bytes of a small string.
    fn small(self) -> Option<&'a [u8]> {
        if let Content::Small(bytes) = self.content() { Some(bytes) } else { None }
    }

    #[inline]
    pub(crate) fn packed(self) -> Option<Packed<'a>> {
        if let Content::Packed(packed) = self.content() { Some(packed) } else { None }
    }

    /// The cost of unpacking the value if it is a packed collection, and otherwise 0.
    pub(crate) fn opening_ns(self) -> u64 {
        self.packed().map_or(0, Packed::opening_ns)
    }

    /// The collection, for a command that reads it; `None` for other types. `seed` is the keyspace's hash
    /// seed.
    pub(crate) fn found(self, seed: u64) -> Option<Found<'a>> {
        match self.content() {
            Content::Small(_) | Content::Large(_) => None,
            Content::Packed(packed) => Some(Found::packed(packed, seed)),
            Content::Collection(collection) => Some(Found::Open(Cow::Borrowed(collection))),
        }
    }

    /// The collection; `None` for other types. `seed` is the keyspace's hash seed.
    pub fn collection(self, seed: u64) -> Option<Cow<'a, Collection>> {
        match self.content() {
            Content::Small(_) | Content::Large(_) => None,
            Content::Packed(packed) => Some(Cow::Owned(packed.open(seed))),
            Content::Collection(collection) => Some(Cow::Borrowed(collection)),
        }
    }

    /// A collection that is not packed.
    pub(crate) fn unpacked(self) -> Option<&'a Collection> {
        if let Content::Collection(collection) = self.content() { Some(collection) } else { None }
    }

    #[inline]
    pub(crate) fn is_large_collection(self) -> bool {
        self.kind.is_some() && self.unpacked().is_some_and(Collection::is_large)
    }

    /// The length of the value in bytes, without the key. For a collection, this is its length in a snapshot.
    #[inline]
    pub fn len(self) -> usize {
        match self.content() {
            Content::Small(bytes) => bytes.len(),
            Content::Large(large) => large.len(),
            Content::Packed(packed) => packed.bytes(),
            Content::Collection(collection) => collection.bytes(),
        }
    }

    /// The number of items of a collection; 0 for other types.
    pub fn items(self) -> usize {
        match self.content() {
            Content::Small(_) | Content::Large(_) => 0,
            Content::Packed(packed) => packed.len(),
            Content::Collection(collection) => collection.len(),
        }
    }

    /// Whether there are no bytes.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// All bytes of a string in one piece. Copies them if they are in several chunks.
    #[inline]
    pub fn to_bytes(self) -> Cow<'a, [u8]> {
        charge_for(0, self.len());
        match self.small() {
            Some(bytes) => Cow::Borrowed(bytes),
            None if self.len() <= CHUNK_BYTES => Cow::Borrowed(self.piece_at(0)),
            None => Cow::Owned(self.pieces(0, self.len()).collect::<Vec<_>>().concat()),
        }
    }

    /// Whether [`Record::pieces`] returns the value's bytes in a snapshot, and the value can be long.
    pub fn has_pieces(self) -> bool {
        self.held.block().is_err()
    }

    /// Passes the value to `out` piece by piece, encoded as a snapshot stores it. `seed` is the keyspace's
    /// hash seed.
    pub fn write_to(self, seed: u64, mut out: impl FnMut(&[u8])) {
        match self.content() {
            Content::Small(bytes) => out(bytes),
            Content::Packed(packed) => out(&packed.pairs(seed)),
            Content::Large(_) | Content::Collection(_) => {
                self.pieces(0, self.len()).for_each(out);
            }
        }
    }

    /// Whether the value consists of these bytes. Copies nothing.
    pub fn is(self, bytes: &[u8]) -> bool {
        let mut rest = bytes;
        self.len() == bytes.len()
            && charge_to_read(bytes.len())
            && self.pieces(0, bytes.len()).all(|piece| {
                let (first, after) = rest.split_at(piece.len());
                rest = after;
                first == piece
            })
    }

    /// The next contiguous bytes of a string, from `offset` on. Empty at the end of the string.
    #[inline]
    pub fn piece_at(self, offset: usize) -> &'a [u8] {
        let piece = match self.content() {
            Content::Small(bytes) | Content::Packed(Packed { block: bytes, .. }) => bytes.get(offset..),
            Content::Large(large) => large.piece_at(offset),
            Content::Collection(collection) => return collection.piece_at(offset),
        };
        piece.unwrap_or_default()
    }

    /// The bytes of a range, piece by piece. Ends early at the end of the value.
    pub fn pieces(self, start: usize, end: usize) -> impl Iterator<Item = &'a [u8]> {
        let mut at = start;
        std::iter::from_fn(move || {
            let piece = self.piece_at(at);
            let piece = &piece[..piece.len().min(end.saturating_sub(at))];
            charge_to_read(piece.len());
            at += piece.len();
            (!piece.is_empty()).then_some(piece)
        })
    }

    /// A digest of the whole record, in which `hash` stands for the key. The digest does not depend on how
    /// the value is stored.
    #[inline(always)]
    pub(crate) fn digest(self, hash: u64) -> u64 {
        // A string and a JSON document can have equal bytes. The digest of a collection includes its type.
        let kind = self.kind.map_or(0, |kind| kind as u64);
        let content = match self.content() {
            Content::Small([]) => kind,
            Content::Small(bytes) => chunk_digest(0, crc32c::crc32c(bytes)) ^ kind,
            Content::Large(large) => large.digest() ^ kind,
            Content::Packed(packed) => packed.digest(),
            Content::Collection(collection) => collection.digest(),
        };
        key_digest(hash, self.meta, content, self.len())
    }
}

/// The digest of a key, from its hash, and from the digest and the length of its value.
#[inline(always)]
pub(crate) fn key_digest(hash: u64, Meta { version, deadline_ms }: Meta, content: u64, length: usize) -> u64 {
    let length = length as u64;
    mix(hash ^ mix(content ^ length.rotate_left(48)) ^ mix(version ^ mix(deadline_ms)).rotate_left(1))
}
