//! A document that matches a search.

use std::borrow::Cow;

use quorate_json::Meter;

use crate::document::Document;
use crate::error::{SearchError, charge};
use crate::field::Field;
use crate::tally::Tally;
use crate::text::{Frequencies, reading_ns};

/// A document that matches.
#[derive(Debug)]
pub struct Hit<'a> {
    /// The key of the document.
    pub key: &'a [u8],
    /// The BM25 of the query's words; 1 if the query has none. Includes the `SCORE` of the index.
    pub score: f64,
    /// The first distance that the query has named, if the document has such a vector.
    pub(crate) distance: Option<f64>,
    pub(crate) further_distances: Box<[Option<f64>]>,
    pub(crate) version: u64,
    pub(crate) sorted_by: Option<SortValue>,
    pub(crate) frequencies: Frequencies,
    /// Empty unless the search keeps documents.
    pub(crate) document: Cow<'a, [u8]>,
    /// Set if the hit also stands for later documents.
    pub(crate) tally: Option<Box<Tally>>,
}

#[derive(Debug, PartialEq, PartialOrd)]
pub(crate) enum SortValue {
    /// Never NaN.
    Number(f64),
    Text(Vec<u8>),
}

impl Hit<'_> {
    /// The distance at this place among those of the query, if the document has such a vector.
    pub fn distance(&self, at: usize) -> Option<f64> {
        at.checked_sub(1).map_or(self.distance, |at| self.further_distances[at])
    }

    /// The value by which the hit is sorted, as `WITHSORTKEYS` shows it.
    pub fn sort_key(&self) -> Option<Vec<u8>> {
        self.sorted_by.as_ref().map(|value| match value {
            SortValue::Number(number) => format!("#{}", crate::number_text(*number, true)).into_bytes(),
            SortValue::Text(text) => [b"$", &text[..]].concat(),
        })
    }

    /// The tags in the field with this number, if the search is one [for tags](crate::Search::for_tags).
    ///
    /// # Errors
    /// If the budget does not allow dividing the values.
    pub fn tags(
        &self,
        number: u8,
        field: &Field,
        meter: Meter,
    ) -> Result<impl Iterator<Item = &[u8]>, SearchError> {
        let values = || Document(&self.document).values(number);
        charge(meter, values().map(reading_ns).sum())?;
        Ok(values().flat_map(|value| field.tags(value)))
    }
}
