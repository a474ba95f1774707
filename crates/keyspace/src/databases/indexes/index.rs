//! One index: its definition, and how its entries change.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::sync::Arc;

use quorate_search::{Definition, FieldType, SearchError};

use super::Source;
use super::encoding::encode_head;
use super::entry::{Entry, METER, POSTING_NS, Posting, Totals, in_build_order, kind_of};
use super::extraction::{Extraction, Occasion};
use super::marks::EntryMark;
use crate::basics::costs::charge_for;
use crate::basics::data_budget::{apart, charge_bytes, charge_ns};
use crate::basics::hashing::mix;
use crate::databases::KEY_TABLES;
use crate::databases::database::key_table_of;
use crate::databases::key_table::{POSITIONS, reversed};
use crate::structures::tree::{Change, LEAF_BYTES_MAX, Tree, TreeBuilder, WIDE_LEAF_BYTES_MAX, put};
use crate::values::record::Record;

/// The cursor of a complete index.
pub(super) const CURSOR_END: u64 = KEY_TABLES as u64 * POSITIONS;
/// The cost of finding and changing an entry.
const ENTRY_NS: u64 = 2_500;
/// An index with vectors of this many elements has wide leaves.
const LONG_VECTOR_DIMENSIONS: usize = 128;
/// The further bytes that a change of a wide leaf is charged for copying.
const WIDE_LEAF_COPIED_BYTES: u64 = 12 << 10;
/// The memory that an [`Update`] is charged besides its entry and postings.
const UPDATE_BYTES: usize = 512;
/// The memory of a prefix in a list of indexes, besides its bytes.
const PREFIX_BYTES: usize = 128;
/// The budget for parsing a definition. Only paths with huge regular expressions exceed it.
const DEFINITION_BUDGET: [u64; 2] = [100_000_000, 8 << 20];

/// The part of an index that only the commands `FT.*` change.
#[derive(Debug)]
pub(crate) struct IndexHead {
    /// The name, and then the aliases.
    pub(crate) names: Vec<Box<[u8]>>,
    pub(crate) definition: Definition,
    /// The names and the definition, as a snapshot has them.
    pub(super) encoded: Vec<u8>,
    checksum: u32,
    /// The accounted memory.
    bytes: u64,
    has_long_vectors: bool,
}

impl IndexHead {
    /// `is_bounded` has the meaning of [`Source::is_bounded`].
    pub(crate) fn parse(
        names: &[&[u8]],
        words: &[&[u8]],
        is_bounded: bool,
    ) -> Result<Arc<Self>, SearchError> {
        let (parsed, bytes) = apart(DEFINITION_BUDGET, || Definition::parse(words, METER));
        let too_complex =
            || SearchError::Refused("the paths of this index are too complex: use simpler ones".to_owned());
        let mut definition = parsed.ok_or_else(too_complex)??;
        if is_bounded {
            definition.fields.iter_mut().for_each(|field| field.source.add_missing_dot());
        }
        let encoded = encode_head(names, words);
        let (checksum, bytes) = (crc32c::crc32c(&encoded), bytes + 2 * encoded.len() as u64);
        charge_bytes(bytes as usize);
        let has_long_vectors = definition.fields.iter().any(|field| is_long_vector(&field.field_type));
        Ok(Arc::new(Self {
            names: names.iter().copied().map(Box::from).collect(),
            definition,
            encoded,
            checksum,
            bytes,
            has_long_vectors,
        }))
    }

    /// The most bytes of a leaf with several entries.
    fn leaf_bytes_max(&self) -> usize {
        if self.has_long_vectors { WIDE_LEAF_BYTES_MAX } else { LEAF_BYTES_MAX }
    }

    /// The memory that this index needs in a list of indexes.
    pub(crate) fn listed_bytes(&self) -> usize {
        self.definition.prefixes.iter().map(|prefix| PREFIX_BYTES + prefix.len()).sum()
    }
}

pub(crate) fn borrowed(words: &[Box<[u8]>]) -> Vec<&[u8]> {
    words.iter().map(|word| &**word).collect()
}

fn is_long_vector(field_type: &FieldType) -> bool {
    matches!(field_type, FieldType::Vector(vector) if vector.dimensions >= LONG_VECTOR_DIMENSIONS)
}

/// A search index. Clones share their memory.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    pub(crate) head: Arc<IndexHead>,
    /// The keys at lower positions have entries. The positions of all key tables are counted together.
    pub(super) cursor: u64,
    /// The entries from this position on may exceed the limits of format level 14, because they are older.
    pub(super) revised: u64,
    pub(crate) totals: Totals,
    /// By their [names](name_of).
    pub(super) entries: Tree,
    /// Big-endian postings without values. A posting can occur several times.
    pub(super) postings: Tree,
}

/// The change of one key's entry.
pub(crate) struct Update {
    name: Vec<u8>,
    entry: Option<Vec<u8>>,
    /// The old and the new postings, both sorted.
    postings: [Vec<Posting>; 2],
    /// The wrapping difference of the totals.
    growth: Totals,
}

impl Update {
    /// The change of the accounted memory.
    pub(crate) fn added_bytes(&self) -> i64 {
        self.growth.bytes.cast_signed()
    }
}

/// The name of a key's entry: the hash of the key, by which a posting finds the entry, and the key.
fn name_of(hash: u64, key: &[u8]) -> Vec<u8> {
    [&in_build_order(hash).to_be_bytes(), key].concat()
}

pub(super) fn key_in(name: &[u8]) -> &[u8] {
    &name[size_of::<u64>()..]
}

impl Index {
    /// An index without entries, which has to be built.
    pub(crate) fn new(head: Arc<IndexHead>) -> Self {
        Self {
            head,
            cursor: 0,
            revised: CURSOR_END,
            totals: Totals::default(),
            entries: Tree::default(),
            postings: Tree::default(),
        }
    }

    pub(crate) fn definition(&self) -> &Definition {
        &self.head.definition
    }

    pub(crate) fn is_built(&self) -> bool {
        self.cursor == CURSOR_END
    }

    /// The part of the keys that the build has passed, from 0 to 1.
    pub(crate) fn progress(&self) -> f64 {
        self.cursor as f64 / CURSOR_END as f64
    }

    pub(super) fn has_reached(&self, hash: u64) -> bool {
        key_table_of(hash) as u64 * POSITIONS + reversed(hash) < self.cursor
    }

    /// Whether this key has the type and a prefix of the index.
    pub(crate) fn includes(&self, record: Record<'_>) -> bool {
        record.kind == Some(kind_of(self.definition())) && self.definition().covers(record.key)
    }

    /// The accounted memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.head.bytes + self.totals.bytes
    }

    pub(super) fn bytes_of(&self, hash: u64, key: &[u8]) -> u64 {
        let name = name_of(hash, key);
        let entry = self.entries.value(&name).map(Entry);
        entry.map_or(0, |entry| entry.totals(&name, entry.count_postings(self.definition())).bytes)
    }

    pub(super) fn digest(&self) -> u64 {
        let Totals { documents, failures, bytes, checksum } = self.totals;
        let numbers = [self.cursor, documents, failures, bytes, checksum];
        numbers.into_iter().fold(self.head.checksum.into(), |sum, number| mix(mix(sum) ^ number))
    }

    /// The keys that have entries.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.between(0..self.entries.len()).map(|(name, _)| key_in(name))
    }

    /// The update for a key that has a prefix of the index. Charges for storing the update, too.
    pub(super) fn plan(
        &self,
        source: Source<'_>,
        (hash, key): (u64, &[u8]),
        record: Option<Record<'_>>,
        occasion: Occasion,
    ) -> Option<Update> {
        let (definition, name) = (self.definition(), name_of(hash, key));
        let record = record.filter(|record| record.kind == Some(kind_of(definition)));
        let old = self.entries.value(&name).map(Entry);
        let entry = record.map(|record| Extraction { source, definition, record }.next_entry(old, occasion));
        let new = entry.as_deref().map(Entry);
        charge_for(ENTRY_NS, key.len());
        sabotage!(plan(old.is_some() && new.is_some()));
        old.or(new)?;
        // The postings of an unchanged document stay, so they are left out on both sides.
        let stays = source.is_bounded && old.zip(new).is_some_and(|(old, new)| old.has_document_of(new));
        let postings_of =
            |entry: Entry<'_>| if stays { entry.head() } else { entry }.postings(definition, source, hash);
        let postings = [old, new].map(|it| it.map(postings_of).unwrap_or_default());
        let before = old.map(|it| it.totals(&name, postings[0].len())).unwrap_or_default();
        let after = new.map(|it| it.totals(&name, postings[1].len())).unwrap_or_default();
        // A change of the tree can copy the neighbours of the entry.
        let average = self.totals.bytes / (self.entries.len() as u64 + 1);
        let wide = if self.head.has_long_vectors { WIDE_LEAF_COPIED_BYTES } else { 0 };
        let copied = before.bytes + after.bytes + average + wide;
        charge_ns(postings.iter().map(|it| it.len() as u64 * POSTING_NS).sum::<u64>() + copied / 2);
        charge_bytes(size_of::<Posting>() * postings[0].len() + after.bytes as usize + UPDATE_BYTES);
        Some(Update { name, entry, postings, growth: after.combined(before, u64::wrapping_sub) })
    }

    pub(crate) fn apply(&mut self, Update { name, entry, postings: [old, new], growth }: Update) {
        let found @ (Ok(at) | Err(at)) = self.entries.find(&name);
        let (put, leaf_bytes_max) =
            (entry.as_deref().map(|entry| (&*name, entry)), self.head.leaf_bytes_max());
        self.entries.change(&Change { at, removes: found.is_ok(), put, leaf_bytes_max });
        for posting in difference(&old, &new) {
            self.postings.remove(self.postings.find(&posting).expect("the postings of an entry exist"));
        }
        for posting in difference(&new, &old) {
            let (Ok(place) | Err(place)) = self.postings.find(&posting);
            self.postings.insert(place, (&posting, &[]));
        }
        self.totals = self.totals.combined(growth, u64::wrapping_add);
    }

    /// Computes all entries from these keys and their hashes, which is faster than adding each. `marks` is
    /// empty below format level 14.
    pub(super) fn fill(
        &mut self,
        source: Source<'_>,
        mut records: Vec<(u64, Record<'_>)>,
        marks: &[EntryMark],
    ) {
        records.sort_unstable_by_key(|(hash, record)| (in_build_order(*hash), record.key));
        let (mut entries, mut postings, mut totals) = (TreeBuilder::default(), Vec::new(), Totals::default());
        let definition = self.definition();
        for (place, (hash, record)) in records.into_iter().enumerate() {
            let name = name_of(hash, record.key);
            let extraction = Extraction { source, definition, record };
            let entry = match marks.get(place) {
                Some(mark) => extraction.stored_entry(mark.content(definition), mark.stamp()),
                None => extraction.plain_entry(),
            };
            let own = Entry(&entry).postings(definition, source, hash);
            totals = totals.combined(Entry(&entry).totals(&name, own.len()), u64::wrapping_add);
            postings.extend(own);
            entries.add_within(self.head.leaf_bytes_max(), |out| put(out, (&name, &entry)));
        }
        postings.sort_unstable();
        let mut sorted = TreeBuilder::default();
        postings.into_iter().for_each(|posting| sorted.add(|out| put(out, (&posting.to_be_bytes(), &[]))));
        (self.entries, self.postings, self.totals) = (entries.finish(), sorted.finish(), totals);
    }
}

/// The encoded postings of one sorted list that another lacks. Equal postings count one by one.
fn difference(postings: &[Posting], others: &[Posting]) -> impl Iterator<Item = [u8; 16]> {
    let mut others = others.iter().peekable();
    let lacking = postings.iter().filter(move |posting| {
        while others.next_if(|other| other < posting).is_some() {}
        others.next_if_eq(posting).is_none()
    });
    lacking.map(|posting| posting.to_be_bytes())
}
