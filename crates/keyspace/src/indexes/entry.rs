//! The entry of one key in an index, and the postings that follow from it.

use quorate_json::{Edition, Meter};
use quorate_search::{Definition, Document, FIELDS_MAX, KeyType, Term, Unindexed};

use crate::KEY_TABLES;
use crate::collection::Kind;
use crate::data_budget::{apart, charge_bytes, charge_ns};
use crate::database::{Hasher, field_deadline};
use crate::record::Record;
use crate::sizes::allocated;
use crate::value::{Meta, mix};

pub(crate) const METER: Meter = Meter { work: charge_ns, memory: charge_bytes, edition: Edition::Second };

/// A key is *oversized* if its document exceeds one of these limits. Its entry then has no document, and
/// each search reads the key itself.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const TERMS_MAX: usize = 10_000;
const EXTRACTION_NS_MAX: u64 = 100_000_000;
const EXTRACTION_BYTES_MAX: u64 = 4 << 20;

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
const HEAD_BYTES: usize = 1 + 3 * 8;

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

/// [`HAS_DOCUMENT`] or a field (1 byte), the version (8) and deadline (8) of the key,
/// [`Entry::outdated_from_ms`] (8), and the document.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a>(pub(crate) &'a [u8]);

impl<'a> Entry<'a> {
    #[inline]
    fn number(self, place: usize) -> u64 {
        u64::from_le_bytes(self.0[1..HEAD_BYTES].as_chunks().0[place])
    }

    pub(super) fn meta(self) -> Meta {
        Meta { version: self.number(0), deadline_ms: self.number(1) }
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
    pub(super) fn postings(self, definition: &Definition, hasher: Hasher, hash: u64) -> Vec<Posting> {
        const TERM_NS: u64 = 100;
        const TAG_BYTE_NS: u64 = 8;
        let mut postings = Vec::with_capacity(definition.fields.len());
        let mut add = |field, value| {
            postings.push(u128::from(posting_head(field, value)) << 64 | u128::from(in_build_order(hash)));
        };
        match self.document() {
            Ok(document) => document.each_term(definition, &mut |field, term| match term {
                Term::Number(number) => add(field, sortable(number)),
                Term::Tag(tag) => {
                    charge_ns(tag.len() as u64 * TAG_BYTE_NS);
                    add(field, hasher.hash(&definition.at(field).comparable(tag)));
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

    /// What this entry adds to the totals. `name` is its key in the tree of entries.
    pub(super) fn totals(self, name: &[u8], definition: &Definition) -> Totals {
        let terms = self.document().map_or(1, |document| count_terms(definition, document));
        let postings = terms + usize::from(self.outdated_from_ms() != u64::MAX);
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

fn count_terms(definition: &Definition, document: Document<'_>) -> usize {
    let mut count = 0;
    document.each_term(definition, &mut |_, _| count += 1);
    count
}

pub(crate) fn kind_of(definition: &Definition) -> Kind {
    match definition.key_type {
        KeyType::Hash => Kind::Hash,
        KeyType::Json => Kind::Json,
    }
}

/// The entry of a key that has the type of the index. The result depends neither on the time nor on the
/// budget that the running command has left.
pub(crate) fn entry_of(definition: &Definition, record: Record<'_>, seed: u64) -> Vec<u8> {
    let mut entry = Vec::with_capacity(256);
    entry.resize(HEAD_BYTES, 0);
    let (extracted, _) = apart([EXTRACTION_NS_MAX, EXTRACTION_BYTES_MAX], || match record.found(seed) {
        Some(hash) => definition.extract_hash(&|field| hash.value(field), &mut entry, METER),
        None => definition.extract_json(&record.to_bytes(), &mut entry, METER),
    });
    let document = Document(&entry[HEAD_BYTES..]);
    let fits = || document.0.len() <= DOCUMENT_BYTES_MAX && count_terms(definition, document) <= TERMS_MAX;
    let due_ms = Some(field_deadline(record)).filter(|due_ms| *due_ms != 0).unwrap_or(u64::MAX);
    let (first, outdated_from_ms, length) = match extracted {
        Some(Ok(())) if fits() => (HAS_DOCUMENT, due_ms, entry.len()),
        Some(Err(Unindexed::WrongType(field))) => (field, due_ms, HEAD_BYTES),
        Some(Ok(()) | Err(Unindexed::OverBudget)) | None => (HAS_DOCUMENT, 0, HEAD_BYTES),
    };
    charge_ns(entry.len().min(DOCUMENT_BYTES_MAX) as u64);
    entry.truncate(length);
    entry.shrink_to(2 * length.max(256));
    entry[0] = first;
    let numbers = [record.meta.version, record.meta.deadline_ms, outdated_from_ms].map(u64::to_le_bytes);
    entry[1..HEAD_BYTES].copy_from_slice(numbers.as_flattened());
    entry
}
