//! The indexes in a snapshot. The entries are left out, and computed again from the keys.
//!
//! Each index has the number of its database (1 byte); its cursor, documents, failures, accounted bytes and
//! checksum (8 each, little-endian); the list of its name and aliases; and the list of the arguments that
//! define it. A list is a count, and for each item a length and the bytes. Counts and lengths have seven bits
//! in each byte.
//!
//! Since format level 14, the indexes of a database follow its number plus 128 (1 byte) and its [`Pace`] (8,
//! 8). Each index then ends with the cursor of its revision (8), and a later part of the snapshot has an
//! [`EntryMark`] for each of its entries.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::entry::Totals;
use super::index::{CURSOR_END, Index, IndexHead};
use super::marks::{EntriesSnapshot, EntryMark};
use super::{DEFINITIONS_BYTES_MAX, INDEXES_MAX, Indexes, Pace, Source};
use crate::cluster::DATABASES;
use crate::databases::database::Database;
use crate::structures::tree::{put_length, take_length};

/// The most bytes of the indexes in a snapshot.
pub const INDEX_HEADS_BYTES_MAX: u64 =
    (DATABASES * (DEFINITIONS_BYTES_MAX + 1 + 2 * 8 + INDEXES_MAX * (1 + 6 * 8))) as u64;
/// No index has more accounted memory. With this bound, no sum of a damaged snapshot can overflow.
const ACCOUNTED_BYTES_MAX: u64 = 1 << 48;
/// Added to the number of a database whose pace follows.
const HAS_PACE: u8 = 128;

/// The indexes of all databases, without their entries.
#[derive(Clone, Debug, Default)]
pub struct IndexHeads {
    pub(crate) of_databases: Vec<(u8, Indexes)>,
    /// The marks of all indexes, one index after the other.
    pub(crate) marks: Vec<EntryMark>,
    marks_expected: u64,
}

pub(super) fn encode_head(names: &[&[u8]], words: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    for list in [names, words] {
        put_length(&mut out, list.len());
        for item in list {
            put_length(&mut out, item.len());
            out.extend_from_slice(item);
        }
    }
    out
}

fn take_list<'a>(bytes: &mut &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let count =
        take_length(bytes).filter(|count| (1..=quorate_search::DEFINITION_BYTES_MAX).contains(count))?;
    (0..count).map(|_| take_length(bytes).and_then(|length| bytes.split_off(..length))).collect()
}

fn take_index(bytes: &mut &[u8], is_bounded: bool) -> Option<Index> {
    let mut number = || bytes.try_get_u64_le().ok();
    let cursor = number()?;
    let totals = Totals { documents: number()?, failures: number()?, bytes: number()?, checksum: number()? };
    let head = IndexHead::parse(&take_list(bytes)?, &take_list(bytes)?, is_bounded).ok()?;
    let revised = if is_bounded { bytes.try_get_u64_le().ok()? } else { CURSOR_END };
    let is_plausible = totals.documents.max(totals.failures).max(totals.bytes) <= ACCOUNTED_BYTES_MAX;
    (cursor.max(revised) <= CURSOR_END && is_plausible).then(|| Index {
        cursor,
        revised,
        totals,
        ..Index::new(head)
    })
}

impl IndexHeads {
    /// Empty if there is no index.
    pub(crate) fn encode(databases: &[Database], is_bounded: bool) -> Vec<u8> {
        let mut out = Vec::new();
        for (number, database) in (0..).zip(databases) {
            if let Some(indexes) = database.indexes.as_ref().filter(|_| is_bounded) {
                out.put_u8(number | HAS_PACE);
                out.put_u64_le(indexes.pace.next_slice_ms);
                out.put_u64_le(indexes.pace.next_expiry_ms);
            }
            for index in database.all_indexes() {
                let Totals { documents, failures, bytes, checksum } = index.totals;
                out.put_u8(number);
                [index.cursor, documents, failures, bytes, checksum]
                    .into_iter()
                    .for_each(|it| out.put_u64_le(it));
                out.put_slice(&index.head.encoded);
                if is_bounded {
                    out.put_u64_le(index.revised);
                }
            }
        }
        out
    }

    /// The entries whose marks belong to the result of [`Self::encode`].
    pub(crate) fn entries(databases: &[Database], is_bounded: bool) -> Vec<EntriesSnapshot> {
        let marked = databases.iter().flat_map(Database::all_indexes).filter(|_| is_bounded);
        marked.map(|index| EntriesSnapshot(index.entries.clone())).collect()
    }

    /// Whether the snapshot has further marks.
    pub fn expects_marks(&self) -> bool {
        (self.marks.len() as u64) < self.marks_expected
    }

    /// Adds the next mark of the snapshot.
    pub fn add_mark(&mut self, mark: EntryMark) {
        self.marks.push(mark);
    }

    /// Reads the indexes of a snapshot. `None` if they are malformed.
    pub fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut heads = Self::default();
        for number in 0..DATABASES as u8 {
            let mut pace = Pace::default();
            let is_bounded = bytes.starts_with(&[number | HAS_PACE]);
            if is_bounded {
                bytes.advance(1);
                pace.next_slice_ms = bytes.try_get_u64_le().ok()?;
                pace.next_expiry_ms = bytes.try_get_u64_le().ok()?;
            }
            let mut all = Vec::new();
            while let Some(rest) = bytes.strip_prefix(&[number]).filter(|_| all.len() < INDEXES_MAX) {
                bytes = rest;
                let index = take_index(&mut bytes, is_bounded)?;
                heads.marks_expected +=
                    if is_bounded { index.totals.documents + index.totals.failures } else { 0 };
                all.push(Arc::new(index));
            }
            heads.of_databases.extend(Indexes::of(all).ok()?.map(|it| (number, Indexes { pace, ..it })));
        }
        bytes.is_empty().then_some(heads)
    }
}

impl Indexes {
    /// Computes the entries and totals of all indexes, and takes their marks from the front of `marks`.
    pub(crate) fn fill(&mut self, source: Source<'_>, marks: &mut &[EntryMark]) {
        let mut records = vec![Vec::new(); self.all.len()];
        for record in
            source.database.key_tables.iter().flat_map(|table| table.iter()).filter(|it| it.kind.is_some())
        {
            for place in self.places_of(record.key) {
                let hash = source.hasher.hash(record.key);
                if self.all[place].includes(record) && self.all[place].has_reached(hash) {
                    records[place].push((hash, record));
                }
            }
        }
        for (place, records) in records.into_iter().enumerate() {
            let own = marks.split_off(..records.len()).unwrap_or_default();
            self.change(place, |index| index.fill(source, records, own));
        }
    }
}
