//! The entry of one key in an index, and the postings that follow from it.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_json::{Edition, Meter};
use quorate_search::{Definition, Document, FIELDS_MAX, KeyType, Term};

use super::Source;
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::hashing::mix;
use crate::databases::KEY_TABLES;
use crate::databases::database::field_deadline;
use crate::values::collection::Kind;
use crate::values::record::Record;
use crate::values::sizes::allocated;

pub(crate) const METER: Meter = Meter { work: charge_ns, memory: charge_bytes, edition: Edition::Second };

/// The accounted memory of a posting, and of a node in a tree.
const POSTING_BYTES: usize = 21;
const NODE_BYTES: usize = 64;
/// An entry of this size is accounted with a leaf of its own.
const OWN_LEAF_BYTES: usize = 640;

/// Take the place of a field's number in a posting. The first kind lists the keys with a value of the wrong
/// type. The second kind lists the keys that a search must read itself, by the time from which on it must.
pub(super) const OF_FAILURES: u8 = 254;
pub(super) const OF_OUTDATED: u8 = 255;
const _: () = assert!(FIELDS_MAX <= OF_FAILURES as usize);

/// The first byte of an entry with a document. Any other byte is the number of a field with a wrong type.
const HAS_DOCUMENT: u8 = 255;
pub(super) const HEAD_BYTES: usize = 1 + 3 * 8;

/// The costs of computing a posting, and of adding or removing it.
pub(super) const TERM_NS: u64 = 100;
pub(super) const POSTING_NS: u64 = 1_200;
/// The cost of each byte of a tag, and that in a tag with other characters than ASCII.
const TAG_BYTE_NS: u64 = 8;
const UNICODE_TAG_BYTE_NS: u64 = 32;

/// The cost of bringing a tag into lower case, and hashing it.
pub(super) fn tag_ns(tag: &[u8], source: Source<'_>) -> u64 {
    tag.len() as u64 * if source.is_bounded && !tag.is_ascii() { UNICODE_TAG_BYTE_NS } else { TAG_BYTE_NS }
}

/// When a key was last written, for the order of hits. The lower 48 bits are the version that this write gave
/// the key, and the upper bits are the place of the write in its transaction or script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp(pub(super) u64);

impl Stamp {
    pub(super) fn of(record: Record<'_>, place: u16) -> Self {
        Self(record.meta.version ^ u64::from(place).rotate_right(u16::BITS))
    }

    /// A number that is higher for a later write.
    pub(super) fn order(self) -> u64 {
        self.0.rotate_left(u16::BITS)
    }
}

/// What an entry has after its head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Document,
    /// Nothing, because the document would exceed a limit. Each search reads the key itself.
    Oversized,
    /// Nothing, because the value of the field with this number has a wrong type.
    WrongType(u8),
}

/// Completes an entry. `entry` has room for the head, and then the document if there is one.
pub(super) fn with_head(mut entry: Vec<u8>, content: Content, stamp: Stamp, record: Record<'_>) -> Vec<u8> {
    let due_ms = Some(field_deadline(record)).filter(|due_ms| *due_ms != 0).unwrap_or(u64::MAX);
    let (first, outdated_from_ms, length) = match content {
        Content::Document => (HAS_DOCUMENT, due_ms, entry.len()),
        Content::WrongType(field) => (field, due_ms, HEAD_BYTES),
        Content::Oversized => (HAS_DOCUMENT, 0, HEAD_BYTES),
    };
    entry.resize(length, 0);
    entry.shrink_to(2 * length.max(256));
    entry[0] = first;
    let numbers = [stamp.0, record.meta.deadline_ms, outdated_from_ms].map(u64::to_le_bytes);
    entry[1..HEAD_BYTES].copy_from_slice(numbers.as_flattened());
    entry
}

/// The number of a field (1 byte), the beginning of a sortable number or of a tag's hash (7), and the hash of
/// a key (8). Different values and keys can have equal postings, so a search tests each entry that it finds.
pub(super) type Posting = u128;

/// The hash of a key as entries and postings have it: the number of its key table comes first. So a build
/// adds the entries, and the postings of a frequent value, to leaves that are still in the processor's cache.
pub(super) fn in_build_order(hash: u64) -> u64 {
    hash.rotate_left(u32::BITS - KEY_TABLES.ilog2())
}

/// The upper half of a posting.
pub(super) fn posting_head(field: u8, value: u64) -> u64 {
    u64::from(field) << 56 | value >> 8
}

/// Bits with the order of the numbers.
pub(super) fn sortable(number: f64) -> u64 {
    // The addition removes the sign of a zero.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The counts and sums of some entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) documents: u64,
    /// The keys with a value of the wrong type.
    pub(crate) failures: u64,
    /// The accounted memory.
    pub(crate) bytes: u64,
    pub(super) checksum: u64,
}

impl Totals {
    pub(super) fn combined(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            documents: combine(self.documents, other.documents),
            failures: combine(self.failures, other.failures),
            bytes: combine(self.bytes, other.bytes),
            checksum: combine(self.checksum, other.checksum),
        }
    }
}

/// [`HAS_DOCUMENT`] or a field (1 byte), the [`Stamp`] (8), the deadline of the key (8),
/// [`Entry::outdated_from_ms`] (8), and the document.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a>(pub(crate) &'a [u8]);

impl<'a> Entry<'a> {
    #[inline]
    fn number(self, place: usize) -> u64 {
        u64::from_le_bytes(self.0[1..HEAD_BYTES].as_chunks().0[place])
    }

    pub(super) fn stamp(self) -> Stamp {
        Stamp(self.number(0))
    }

    /// 0 if the key never expires.
    pub(super) fn deadline_ms(self) -> u64 {
        self.number(1)
    }

    pub(super) fn content(self) -> Content {
        match self.0[0] {
            HAS_DOCUMENT if self.outdated_from_ms() == 0 => Content::Oversized,
            HAS_DOCUMENT => Content::Document,
            field => Content::WrongType(field),
        }
    }

    /// This entry with an empty document, which has no postings of its own.
    pub(super) fn head(self) -> Self {
        Self(&self.0[..HEAD_BYTES])
    }

    pub(super) fn has_document_of(self, other: Self) -> bool {
        self.0[HEAD_BYTES..] == other.0[HEAD_BYTES..]
    }

    /// The replicated time from which the entry does not describe its key: when a field of the hash expires,
    /// or 0 for an oversized key.
    pub(super) fn outdated_from_ms(self) -> u64 {
        self.number(2)
    }

    /// The error is the number of the field with a wrong type.
    pub(crate) fn document(self) -> Result<Document<'a>, u8> {
        if self.0[0] == HAS_DOCUMENT { Ok(Document(&self.0[HEAD_BYTES..])) } else { Err(self.0[0]) }
    }

    /// The sorted postings. Their number, and what they are charged, do not depend on the tables of Unicode.
    pub(super) fn postings(self, definition: &Definition, source: Source<'_>, hash: u64) -> Vec<Posting> {
        let mut postings = Vec::with_capacity(definition.fields.len());
        let mut add = |field, value| {
            postings.push(u128::from(posting_head(field, value)) << 64 | u128::from(in_build_order(hash)));
        };
        match self.document() {
            Ok(document) => document.each_term(definition, &mut |field, term| match term {
                Term::Number(number) => add(field, sortable(number)),
                Term::Tag(tag) => {
                    charge_ns(tag_ns(tag, source));
                    add(field, source.hasher.hash(&definition.at(field).comparable(tag)));
                }
            }),
            Err(_) => add(OF_FAILURES, 0),
        }
        if self.outdated_from_ms() != u64::MAX {
            add(OF_OUTDATED, self.outdated_from_ms());
        }
        charge_ns(postings.len() as u64 * TERM_NS);
        postings.sort_unstable();
        postings
    }

    pub(super) fn count_postings(self, definition: &Definition) -> usize {
        let mut count = usize::from(self.outdated_from_ms() != u64::MAX);
        match self.document() {
            Ok(document) => document.each_term(definition, &mut |_, _| count += 1),
            Err(_) => count += 1,
        }
        count
    }

    /// What this entry and this number of postings add to the totals. `name` is the entry's key in the tree
    /// of entries.
    pub(super) fn totals(self, name: &[u8], postings: usize) -> Totals {
        let bytes = match name.len() + self.0.len() + 3 {
            pair @ ..OWN_LEAF_BYTES => pair + pair * 3 / 16,
            pair => allocated(pair + 16) + NODE_BYTES,
        };
        Totals {
            documents: self.document().is_ok().into(),
            failures: self.document().is_err().into(),
            bytes: (bytes + postings * POSTING_BYTES) as u64,
            checksum: mix(u64::from(crc32c::crc32c(name)) << 32 | u64::from(crc32c::crc32c(self.0))),
        }
    }
}

pub(crate) fn kind_of(definition: &Definition) -> Kind {
    match definition.key_type {
        KeyType::Hash => Kind::Hash,
        KeyType::Json => Kind::Json,
    }
}
