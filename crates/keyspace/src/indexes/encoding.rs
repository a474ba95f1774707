//! The indexes in a snapshot. The entries are left out, and computed again from the keys.
//!
//! Each index has the number of its database (1 byte); its cursor, documents, failures, accounted bytes and
//! checksum (8 each, little-endian); the list of its name and aliases; and the list of the arguments that
//! define it. A list is a count, and for each item a length and the bytes. Counts and lengths have seven bits
//! in each byte.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::entry::Totals;
use super::index::{CURSOR_END, Index, IndexHead};
use super::{DEFINITIONS_BYTES_MAX, INDEXES_MAX, Indexes, Source};
use crate::DATABASES;
use crate::database::Database;
use crate::tree::{put_length, take_length};

/// The most bytes of the indexes in a snapshot.
pub const INDEX_HEADS_BYTES_MAX: u64 =
    (DATABASES * (DEFINITIONS_BYTES_MAX + INDEXES_MAX * (1 + 5 * 8))) as u64;
/// No index has more accounted memory. With this bound, no sum of a damaged snapshot can overflow.
const ACCOUNTED_BYTES_MAX: u64 = 1 << 48;

/// The indexes of all databases, without their entries.
#[derive(Clone, Debug, Default)]
pub struct IndexHeads(pub(crate) Vec<(u8, Indexes)>);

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

fn take_index(bytes: &mut &[u8]) -> Option<Index> {
    let mut number = || bytes.try_get_u64_le().ok();
    let cursor = number()?;
    let totals = Totals { documents: number()?, failures: number()?, bytes: number()?, checksum: number()? };
    let head = IndexHead::parse(&take_list(bytes)?, &take_list(bytes)?).ok()?;
    (cursor <= CURSOR_END && totals.bytes <= ACCOUNTED_BYTES_MAX).then(|| Index {
        cursor,
        totals,
        ..Index::new(head)
    })
}

impl IndexHeads {
    /// Empty if there is no index.
    pub(crate) fn encode(databases: &[Database]) -> Vec<u8> {
        let mut out = Vec::new();
        for (number, database) in (0..).zip(databases) {
            for index in database.all_indexes() {
                let Totals { documents, failures, bytes, checksum } = index.totals;
                out.put_u8(number);
                [index.cursor, documents, failures, bytes, checksum]
                    .into_iter()
                    .for_each(|it| out.put_u64_le(it));
                out.put_slice(&index.head.encoded);
            }
        }
        out
    }

    /// Reads the indexes of a snapshot. `None` if they are malformed.
    pub fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut heads = Vec::new();
        for number in 0..DATABASES as u8 {
            let mut all = Vec::new();
            while let Some(rest) = bytes.strip_prefix(&[number]).filter(|_| all.len() < INDEXES_MAX) {
                bytes = rest;
                all.push(Arc::new(take_index(&mut bytes)?));
            }
            heads.extend(Indexes::of(all).ok()?.map(|indexes| (number, indexes)));
        }
        bytes.is_empty().then_some(Self(heads))
    }
}

impl Indexes {
    /// Computes the entries and totals of all indexes.
    pub(crate) fn fill(&mut self, source: Source<'_>) {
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
            self.change(place, |index| index.fill(source, records));
        }
    }
}
