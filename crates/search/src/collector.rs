//! Collects the hits of a search, scores them and sorts them. The result does not depend on the order in
//! which the documents arrive.

use std::borrow::Cow;
use std::cmp::Ordering;

use quorate_json::Meter;

use crate::condition::{Candidate, Condition, distance_of};
use crate::document::Document;
use crate::error::{SearchError, allocate, charge};
use crate::field::FieldType;
use crate::hit::{Hit, SortValue};
use crate::search::{Order, Search};
use crate::tally::Tallies;
use crate::text::{Frequencies, reading_ns};
use crate::vector::Probe;

/// The usual constants of BM25: how soon repeating a word stops counting, and how much a text's length
/// counts.
const K1: f64 = 1.2;
const B: f64 = 0.75;
/// The cost of comparing two hits.
const COMPARISON_NS: usize = 25;
/// The hits beyond the last page are dropped when there are at least this many.
const SPARE_HITS_MIN: usize = 8;
/// The default page has 10 hits, and as many spare ones are collected.
const USUAL_HITS: usize = 20;

/// The state of a running search.
#[derive(Debug)]
pub struct Collector<'a, 'b> {
    search: &'b Search<'b>,
    hits: Vec<Hit<'a>>,
    /// Takes the place of `hits` until the end, if an aggregation needs no hit for each document.
    tallies: Option<Tallies<'a, 'b>>,
    /// The query is `*`.
    takes_all: bool,
    total: usize,
    /// The documents that the filter has rejected.
    rejected: usize,
    /// After the first hits were dropped: the place of the worst hit that has stayed.
    worst: Option<usize>,
    /// The vector of `KNN`, and the distance of that worst hit. It is set only if the filter rejects few
    /// documents: then it is quicker to test the distance first.
    cutoff: Option<(&'b Probe<'b>, f64)>,
    /// For BM25, among the documents that match the filter: their number, that of their words, and how many
    /// documents have each phrase.
    documents: usize,
    words: usize,
    with_phrase: Vec<usize>,
    meter: Meter,
}

impl<'a, 'b> Collector<'a, 'b> {
    /// Begins a search.
    pub fn new(search: &'b Search<'b>, meter: Meter) -> Self {
        let with_phrase = vec![0; search.query.phrases.len()];
        Self {
            search,
            hits: Vec::with_capacity(USUAL_HITS),
            tallies: search.needs.as_ref().map(|needs| Tallies::new(needs, meter)),
            takes_all: search.query.phrases.is_empty()
                && matches!(&search.query.filter, Condition::And(all) if all.is_empty()),
            total: 0,
            rejected: 0,
            worst: None,
            cutoff: None,
            documents: 0,
            words: 0,
            with_phrase,
            meter,
        }
    }

    /// Tests the document of a key. Each key may come only once. `version` is higher for a later write.
    /// `upcoming` is the memory of a later document, if the caller knows it; it only makes distances faster.
    ///
    /// # Errors
    /// If the budget is exhausted.
    #[inline(always)]
    pub fn add(
        &mut self,
        document: Document<'a>,
        upcoming: &[u8],
        key: &'a [u8],
        version: u64,
    ) -> Result<(), SearchError> {
        let Some((probe, farthest)) = self.cutoff else {
            if self.takes_all
                && let Some(tallies) = &mut self.tallies
            {
                self.total += 1;
                return tallies.add(document, key, version);
            }
            return self.test(document.0.into(), upcoming, key, version, None);
        };
        match distance_of((document, upcoming), (probe, farthest), self.meter)? {
            Some(distance) if distance <= farthest => {
                self.test(document.0.into(), upcoming, key, version, Some(distance))
            }
            // The total needs no change, because it has already reached the count of `KNN`.
            Some(_) | None => Ok(()),
        }
    }

    /// Like [`Self::add`], for a document that the caller has just extracted.
    ///
    /// # Errors
    /// If the budget is exhausted.
    pub fn add_extracted(
        &mut self,
        document: Vec<u8>,
        key: &'a [u8],
        version: u64,
    ) -> Result<(), SearchError> {
        self.test(document.into(), &[], key, version, None)
    }

    fn test(
        &mut self,
        bytes: Cow<'a, [u8]>,
        upcoming: &[u8],
        key: &'a [u8],
        version: u64,
        known_distance: Option<f64>,
    ) -> Result<(), SearchError> {
        let Search { definition, query, keys, .. } = self.search;
        let document = Document(&bytes);
        let mut candidate = Candidate::new(definition, document, upcoming, self.meter);
        if !candidate.matches(&query.filter)? || keys.as_ref().is_some_and(|keys| !keys.contains(key)) {
            self.rejected += 1;
            return Ok(());
        }
        if !query.phrases.is_empty() {
            candidate.frequencies = Frequencies::of(&query.phrases, (definition, document), self.meter)?;
            self.count(&candidate.frequencies);
            if !candidate.matches(&query.text)? {
                return Ok(());
            }
        }
        let farthest = query.nearest.and(self.worst).and_then(|worst| self.hits[worst].distance);
        let wanted_max = farthest.unwrap_or(f64::INFINITY);
        let distance = match (query.distances.first(), known_distance) {
            (Some((probe, _)), None) => distance_of((document, upcoming), (probe, wanted_max), self.meter)?,
            _ => known_distance,
        };
        if query.nearest.is_some() && distance.is_none() {
            return Ok(());
        }
        self.total += 1;
        if let Some(tallies) = &mut self.tallies {
            return tallies.add(document, key, version);
        }
        if distance > Some(wanted_max) {
            return Ok(());
        }
        let further_distances =
            if query.distances.len() > 1 { self.further_distances(document)? } else { Box::default() };
        let sorted_by = match self.search.order {
            Order::Version | Order::Score => None,
            Order::Distance(0) => distance.map(SortValue::Number),
            Order::Distance(at) => further_distances[at - 1].map(SortValue::Number),
            Order::Field(number) => self.sort_value(number, document)?,
        };
        self.keep(Hit {
            key,
            score: definition.score,
            distance,
            version,
            sorted_by,
            frequencies: candidate.frequencies,
            further_distances,
            tally: None,
            document: if self.search.keeps_documents { bytes } else { Cow::Borrowed(&[]) },
        })
    }

    fn further_distances(&self, document: Document<'_>) -> Result<Box<[Option<f64>]>, SearchError> {
        let further = self.search.query.distances[1..].iter();
        further.map(|(probe, _)| distance_of((document, &[]), (probe, f64::INFINITY), self.meter)).collect()
    }

    fn count(&mut self, frequencies: &Frequencies) {
        self.documents += 1;
        self.words += frequencies.words;
        for (count, frequency) in self.with_phrase.iter_mut().zip(&frequencies.of_phrases) {
            *count += usize::from(frequency.is_some());
        }
    }

    fn sort_value(&self, number: u8, document: Document<'_>) -> Result<Option<SortValue>, SearchError> {
        let field = self.search.definition.at(number);
        if matches!(field.field_type, FieldType::Numeric) {
            return Ok(document.numbers(number).next().map(SortValue::Number));
        }
        let Some(text) = document.values(number).next() else { return Ok(None) };
        charge(self.meter, COMPARISON_NS + reading_ns(text))?;
        Ok(Some(SortValue::Text(field.sortable(text).into())))
    }

    /// Stores a hit, unless it cannot be on the page.
    fn keep(&mut self, hit: Hit<'a>) -> Result<(), SearchError> {
        let (search, wanted) = (self.search, self.wanted());
        charge(self.meter, COMPARISON_NS + hit.key.len() / 16)?;
        if wanted == 0 || self.worst.is_some_and(|worst| choosing(search, &hit, &self.hits[worst]).is_gt()) {
            return Ok(());
        }
        let text_bytes = if let Some(SortValue::Text(text)) = &hit.sorted_by { text.len() } else { 0 };
        let document_bytes = if let Cow::Owned(document) = &hit.document { document.capacity() } else { 0 };
        let number_bytes = size_of_val(&*hit.frequencies.of_phrases) + size_of_val(&*hit.further_distances);
        allocate(self.meter, size_of::<Hit<'_>>() * 3 / 2 + text_bytes + document_bytes + number_bytes)?;
        self.hits.push(hit);
        if self.hits.len().saturating_sub(wanted) >= wanted.max(SPARE_HITS_MIN) {
            self.keep_best(wanted);
        }
        Ok(())
    }

    /// How many of the best hits are needed. A score is known only at the end.
    fn wanted(&self) -> usize {
        match self.search.query.nearest {
            _ if self.search.page.is_empty() => 0,
            Some(count) => count,
            None if self.search.order == Order::Score => usize::MAX,
            None => self.search.page.end,
        }
    }

    fn keep_best(&mut self, count: usize) {
        if (1..self.hits.len()).contains(&count) {
            self.hits.select_nth_unstable_by(count - 1, |one, other| choosing(self.search, one, other));
            self.hits.truncate(count);
            self.worst = Some(count - 1);
            let query = &self.search.query;
            // BM25 must count the words of far documents, too.
            if query.nearest.is_some() && query.phrases.is_empty() && self.rejected <= self.total / 4 {
                self.cutoff =
                    query.distances.first().map(|(probe, _)| probe).zip(self.hits[count - 1].distance);
            }
        }
    }

    /// The number of all hits, and those on the page.
    ///
    /// # Errors
    /// If the budget is exhausted.
    pub fn finish(mut self) -> Result<(usize, Vec<Hit<'a>>), SearchError> {
        let Search { query, page, .. } = self.search;
        if let Some(tallies) = self.tallies.take() {
            self.hits = tallies.into_hits();
        } else if !query.phrases.is_empty() {
            self.score();
        }
        self.keep_best(query.nearest.unwrap_or(page.end));
        charge(self.meter, self.hits.len() * (self.hits.len() + 1).ilog2() as usize * COMPARISON_NS)?;
        if self.search.keeps_documents && self.search.order == Order::Version {
            // This moves each hit only once.
            self.hits.sort_by_cached_key(|hit| (hit.version, hit.key));
        } else {
            self.hits.sort_unstable_by(|one, other| sorting(self.search, one, other));
        }
        self.hits.truncate(page.end);
        self.hits.drain(..page.start.min(self.hits.len()));
        Ok((self.total.min(query.nearest.unwrap_or(usize::MAX)), self.hits))
    }

    fn score(&mut self) {
        let rarity =
            |with: usize| libm::log(1.0 + ((self.documents - with) as f64 + 0.5) / (with as f64 + 0.5));
        let phrases = self.search.query.phrases.iter().zip(&self.with_phrase);
        let weights: Vec<f64> = phrases.map(|(phrase, with)| phrase.weight * rarity(*with)).collect();
        let average_words = self.words.max(1) as f64 / self.documents.max(1) as f64;
        for Hit { score, frequencies, .. } in &mut self.hits {
            let damping = K1 * (1.0 - B + B * frequencies.words as f64 / average_words);
            let parts = frequencies.of_phrases.iter().zip(&weights);
            let parts =
                parts.filter_map(|(found, weight)| found.map(|it| weight * it * (K1 + 1.0) / (it + damping)));
            // `max` replaces the NaN that huge weights can cause.
            *score = (*score * parts.fold(0.0, |sum, part| sum + part)).max(0.0);
        }
    }
}

/// The order in which hits are chosen. `KNN` chooses by distance, whatever `SORTBY` says.
fn choosing(search: &Search<'_>, one: &Hit<'_>, other: &Hit<'_>) -> Ordering {
    match (search.query.nearest, one.distance, other.distance) {
        (Some(_), Some(near), Some(far)) => near.total_cmp(&far).then_with(|| writing(one, other)),
        _ => sorting(search, one, other),
    }
}

/// The order of the reply. Documents without the sorted field come last in both directions.
fn sorting(search: &Search<'_>, one: &Hit<'_>, other: &Hit<'_>) -> Ordering {
    let by_value = match search.order {
        Order::Score => other.score.total_cmp(&one.score),
        Order::Version | Order::Distance(_) | Order::Field(_) => {
            one.sorted_by.partial_cmp(&other.sorted_by).unwrap_or(Ordering::Equal)
        }
    };
    let ascending = by_value.then_with(|| writing(one, other));
    let by_presence = one.sorted_by.is_none().cmp(&other.sorted_by.is_none());
    by_presence.then(if search.is_descending { ascending.reverse() } else { ascending })
}

fn writing(one: &Hit<'_>, other: &Hit<'_>) -> Ordering {
    (one.version, one.key).cmp(&(other.version, other.key))
}
