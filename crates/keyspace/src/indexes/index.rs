//! One index: how its entries change, and how it is built.

use std::sync::Arc;

use quorate_search::{Definition, FieldType, SearchError};

use super::Source;
use super::encoding::encode_head;
use super::entry::{Entry, METER, Posting, Totals, entry_of, in_build_order, kind_of};
use crate::KEY_TABLES;
use crate::costs::{KEY_TABLE_NS, SORTED_KEY_NS, charge_for};
use crate::data_budget::{apart, charge_bytes, charge_ns, charged_ns, is_exceeded};
use crate::database::key_table_of;
use crate::key_table::{POSITIONS, reversed};
use crate::record::Record;
use crate::tree::{Change, LEAF_BYTES_MAX, Tree, TreeBuilder, WIDE_LEAF_BYTES_MAX, put};
use crate::value::mix;

/// The cursor of a complete index.
pub(super) const CURSOR_END: u64 = KEY_TABLES as u64 * POSITIONS;
/// The costs of finding and changing an entry, and of adding or removing a posting.
const ENTRY_NS: u64 = 2_500;
const POSTING_NS: u64 = 1_200;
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
    pub(crate) fn parse(names: &[&[u8]], words: &[&[u8]]) -> Result<Arc<Self>, SearchError> {
        let (parsed, bytes) = apart(DEFINITION_BUDGET, || Definition::parse(words, METER));
        let too_complex =
            || SearchError::Refused("the paths of this index are too complex: use simpler ones".to_owned());
        let (definition, encoded) = (parsed.ok_or_else(too_complex)??, encode_head(names, words));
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

fn is_long_vector(field_type: &FieldType) -> bool {
    matches!(field_type, FieldType::Vector(vector) if vector.dimensions >= LONG_VECTOR_DIMENSIONS)
}

/// A search index. Clones share their memory.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    pub(crate) head: Arc<IndexHead>,
    /// The keys at lower positions have entries. The positions of all key tables are counted together.
    pub(super) cursor: u64,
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
        self.entries.value(&name).map_or(0, |entry| Entry(entry).totals(&name, self.definition()).bytes)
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
    ) -> Option<Update> {
        let (definition, name) = (self.definition(), name_of(hash, key));
        let record = record.filter(|record| record.kind == Some(kind_of(definition)));
        let (old, entry) =
            (self.entries.value(&name), record.map(|it| entry_of(definition, it, source.seed)));
        charge_for(ENTRY_NS, key.len());
        sabotage!(plan(old.is_some() && entry.is_some()));
        old.or(entry.as_deref())?;
        let both = [old, entry.as_deref()].map(|entry| entry.map(Entry));
        let [before, after] =
            both.map(|it| it.map(|entry| entry.totals(&name, definition)).unwrap_or_default());
        let postings = both
            .map(|it| it.map(|entry| entry.postings(definition, source.hasher, hash)).unwrap_or_default());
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

    /// All keys of the database from the cursor on, with their positions. Ends early with the budget.
    pub(crate) fn keys_ahead<'a>(
        &self,
        source: Source<'a>,
    ) -> impl Iterator<Item = (u64, Record<'a>)> + use<'a> {
        // Whether a database without keys has key tables differs from server to server.
        let tables =
            source.database.key_tables.iter().take(if source.database.keys == 0 { 0 } else { KEY_TABLES });
        let (cursor, passed) = (self.cursor, self.cursor / POSITIONS);
        let ahead = (passed * POSITIONS..).step_by(POSITIONS as usize).zip(tables.skip(passed as usize));
        let ahead = ahead.filter(|(_, table)| charge_ns(KEY_TABLE_NS) && !table.is_empty());
        let keys = ahead.flat_map(move |(first, table): (u64, _)| {
            table
                .ordered_from(source.hasher, cursor.saturating_sub(first))
                .map(move |(at, record)| (first + at, record))
        });
        keys.take_while(|(_, record)| charge_for(SORTED_KEY_NS, record.key.len()))
    }

    /// The next slice of the build, which ends after `work_ns`, or when its entries have `bytes_max`. `None`
    /// if the budget is exhausted.
    pub(crate) fn plan_slice(&self, source: Source<'_>, work_ns: u64, bytes_max: u64) -> Option<Slice> {
        let (mut slice, mut bytes, mut last) = (Slice { updates: Vec::new(), cursor: CURSOR_END }, 0, None);
        let end_ns = charged_ns() + work_ns;
        for (position, record) in self.keys_ahead(source) {
            // A cursor cannot stand between two keys with the same position.
            if last.replace(position).is_some_and(|last| last < position)
                && (charged_ns() > end_ns || bytes > bytes_max)
            {
                slice.cursor = cursor_before(position);
                break;
            }
            if self.includes(record)
                && let Some(update) =
                    self.plan(source, (source.hasher.hash(record.key), record.key), Some(record))
            {
                bytes += update.growth.bytes;
                slice.updates.push(update);
            }
        }
        (!is_exceeded()).then_some(slice)
    }

    pub(crate) fn apply_slice(&mut self, slice: Slice) {
        slice.updates.into_iter().for_each(|update| self.apply(update));
        self.cursor = slice.cursor;
    }

    /// Computes all entries from these keys and their hashes, which is faster than adding each.
    pub(super) fn fill(&mut self, source: Source<'_>, mut records: Vec<(u64, Record<'_>)>) {
        records.sort_unstable_by_key(|(hash, record)| (in_build_order(*hash), record.key));
        let (mut entries, mut postings, mut totals) = (TreeBuilder::default(), Vec::new(), Totals::default());
        for (hash, record) in records {
            let (name, entry) = (name_of(hash, record.key), entry_of(self.definition(), record, source.seed));
            postings.extend(Entry(&entry).postings(self.definition(), source.hasher, hash));
            totals = totals.combined(Entry(&entry).totals(&name, self.definition()), u64::wrapping_add);
            entries.add_within(self.head.leaf_bytes_max(), |out| put(out, (&name, &entry)));
        }
        postings.sort_unstable();
        let mut sorted = TreeBuilder::default();
        postings.into_iter().for_each(|posting| sorted.add(|out| put(out, (&posting.to_be_bytes(), &[]))));
        (self.entries, self.postings, self.totals) = (entries.finish(), sorted.finish(), totals);
    }
}

/// One step of a build.
pub(crate) struct Slice {
    updates: Vec<Update>,
    cursor: u64,
}

/// The cursor with which the next slice begins at this position.
fn cursor_before(position: u64) -> u64 {
    sabotage!(cursor_before(position));
    position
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
