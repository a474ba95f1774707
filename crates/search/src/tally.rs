//! Lets one hit stand for all documents that an aggregation cannot tell apart before it groups them. Sorting
//! and grouping a hit for each document takes ten times as long.

use std::hash::{BuildHasher as _, Hasher as _};

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use quorate_json::Meter;

use crate::document::{Document, number_in, stored_bytes};
use crate::error::{SearchError, allocate, charge};
use crate::hit::Hit;
use crate::text::Frequencies;

/// The costs of a document, of each of its values, and of a new tally.
const DOCUMENT_NS: usize = 150;
const VALUE_NS: usize = 8;
const TALLY_NS: usize = 400;
/// The memory of a tally and of its hit, besides their values.
const TALLY_BYTES: usize = 384;

/// What an aggregation needs of one field.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Need {
    /// Documents with different values need different hits.
    pub(crate) separates: bool,
    /// A reducer needs the number of each document. This is its place among the numbers of a document.
    pub(crate) place: Option<u8>,
}

/// What an aggregation needs of its documents.
#[derive(Clone, Debug)]
pub(crate) struct Needs {
    /// By the numbers of the fields.
    pub(crate) of_fields: Vec<Need>,
    /// A secret, so that clients cannot choose values with equal hashes.
    pub(crate) seed: u64,
}

/// The documents for which a hit stands.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) count: usize,
    /// The numbers of each document, in any order of the documents. NaN stands for a missing value.
    numbers: Vec<f64>,
}

impl Tally {
    /// The numbers at this [place](Need::place).
    pub(crate) fn numbers(&self, place: u8) -> impl Iterator<Item = f64> {
        let documents = self.numbers.chunks_exact(self.numbers.len() / self.count);
        documents.map(move |numbers| numbers[usize::from(place)]).filter(|number| !number.is_nan())
    }
}

#[derive(Debug)]
struct Alike<'a> {
    /// A document with only the fields that separate.
    values: Vec<u8>,
    /// The version and the key of the document that was written first.
    first: (u64, &'a [u8]),
    tally: Tally,
}

/// The tallies of a running search.
#[derive(Debug)]
pub(crate) struct Tallies<'a, 'b> {
    needs: &'b Needs,
    table: HashTable<Alike<'a>>,
    /// Values and numbers of the current document. They are fields, so that their memory is reused.
    copied: Vec<u8>,
    numbers: Vec<f64>,
    meter: Meter,
}

impl<'a, 'b> Tallies<'a, 'b> {
    pub(crate) fn new(needs: &'b Needs, meter: Meter) -> Self {
        let numbers = needs.of_fields.iter().filter_map(|need| need.place).map(|_| f64::NAN).collect();
        Self { needs, table: HashTable::new(), copied: Vec::new(), numbers, meter }
    }

    /// Adds a document that matches.
    pub(crate) fn add(
        &mut self,
        document: Document<'_>,
        key: &'a [u8],
        version: u64,
    ) -> Result<(), SearchError> {
        let Self { needs, table, copied, numbers, meter } = self;
        // The values that separate. They are copied only if other values lie between them.
        let mut span = 0..0;
        copied.clear();
        let mut last = None;
        let mut work_ns = DOCUMENT_NS + VALUE_NS * numbers.len();
        let mut end = 0;
        for (field, value) in document.entries() {
            let start = end;
            end += stored_bytes(value);
            work_ns += VALUE_NS;
            // Only the first value of a field counts.
            let Some(value) = value.filter(|_| last.replace(field) != Some(field)) else { continue };
            let Need { separates, place } = needs.of_fields[usize::from(field)];
            if separates && span.end == start {
                span.end = end;
            } else if separates {
                copied.extend_from_slice(&document.0[std::mem::replace(&mut span, start..end)]);
            }
            if let Some(place) = place {
                numbers[usize::from(place)] = number_in(value);
            }
        }
        let mut values = &document.0[span];
        if !copied.is_empty() {
            copied.extend_from_slice(values);
            values = copied;
        }
        charge(*meter, work_ns + values.len() / 2)?;
        let hash_of = |values: &[u8]| {
            let mut hasher = FixedState::with_seed(needs.seed).build_hasher();
            hasher.write(values);
            hasher.finish()
        };
        let hash = hash_of(values);
        let alike = match table.find_entry(hash, |it| it.values == values) {
            Ok(found) => found.into_mut(),
            Err(absent) => {
                charge(*meter, TALLY_NS + values.len())?;
                allocate(*meter, TALLY_BYTES + values.len())?;
                let new = Alike { values: values.to_vec(), first: (version, key), tally: Tally::default() };
                absent.into_table().insert_unique(hash, new, |it| hash_of(&it.values)).into_mut()
            }
        };
        if (version, key) < alike.first {
            alike.first = (version, key);
        }
        alike.tally.count += 1;
        let all = &mut alike.tally.numbers;
        if all.len() + numbers.len() > all.capacity() {
            allocate(*meter, size_of_val(&**all) + size_of_val(&**numbers))?;
        }
        numbers.iter_mut().for_each(|number| all.push(std::mem::replace(number, f64::NAN)));
        Ok(())
    }

    /// One hit for each tally, in any order.
    pub(crate) fn into_hits(self) -> Vec<Hit<'a>> {
        let hit = |Alike { values, first: (version, key), tally }| Hit {
            key,
            version,
            document: values.into(),
            tally: Some(Box::new(tally)),
            score: 0.0,
            distance: None,
            further_distances: Box::default(),
            sorted_by: None,
            frequencies: Frequencies::default(),
        };
        self.table.into_iter().map(hit).collect()
    }
}
