//! Finds the candidates of a search. The planner uses the postings of the condition that has the fewest, and
//! the collector tests the whole query on each candidate. So a bad plan can only be slow, never wrong.
//!
//! A search does not run in the log, so the costs in this file can change in any version.

use std::ops::{Range, RangeInclusive};

use quorate_search::{Collector, Condition, Hit, Search, SearchError, Unindexed};

use super::Source;
use super::entry::{Entry, METER, OF_FAILURES, OF_OUTDATED, Stamp, posting_head, sortable};
use super::index::{Index, key_in};
use crate::basics::data_budget::{BYTES_MAX, apart, charge_ns, is_exceeded, left_ns};
use crate::basics::hashing::Hasher;
use crate::basics::limits::WORK_NS;
use crate::cluster::slots::IMPORT_PART;
use crate::databases::database::is_expired;
use crate::execution::view::View;
use crate::structures::tree::Pair;
use crate::values::record::Record;
use crate::values::value::Meta;

/// The costs of finding a range of postings, of finding an entry, and of reading the next entry.
const RANGE_NS: u64 = 800;
const FOUND_ENTRY_NS: usize = 700;
const NEXT_ENTRY_NS: usize = 30;
/// An estimate of the work for a key that the build has not reached.
const AHEAD_NS: f64 = 1_000.0;
/// A search moves to the thread for long reads with this fraction (1/n) of the work of other reads, because
/// many clients search at the same time, and writes would wait for all of them.
const QUICK_PART: u64 = 4;
/// The entries of this many keys are looked up together.
const HASHES_AT_ONCE: usize = 128;

/// Places in the tree of postings.
type Plan = Vec<Range<usize>>;

fn size_of_plan(plan: &Plan) -> usize {
    plan.iter().map(Range::len).sum()
}

fn within_budget(is_within: bool) -> Result<(), SearchError> {
    if is_within { Ok(()) } else { Err(SearchError::OverBudget) }
}

fn has_expired(entry: Entry<'_>, now_ms: u64) -> bool {
    sabotage!(has_expired());
    is_expired(Meta { deadline_ms: entry.deadline_ms(), ..Meta::default() }, now_ms)
}

/// Whether an import or a restore is building a large value under this name. The value is not complete.
fn is_temporary(key: &[u8]) -> bool {
    key.starts_with(IMPORT_PART.as_bytes())
}

impl Index {
    /// The number of all hits, and the hits on the page.
    pub(crate) fn search<'a>(
        &'a self,
        (view, source, now_ms): (&View<'a>, Source<'a>, u64),
        search: &Search<'_>,
    ) -> Result<(usize, Vec<Hit<'a>>), SearchError> {
        let mut plan = self.plan_for(search.filter(), source.hasher);
        plan.iter_mut().for_each(|plan| plan.push(self.places(OF_OUTDATED, 0..=now_ms)));
        let planned_ns = |plan: &Plan| size_of_plan(plan) * (FOUND_ENTRY_NS + search.document_ns());
        let all_ns = self.entries.len() * (NEXT_ENTRY_NS + search.document_ns());
        let plan = plan.filter(|plan| size_of_plan(plan) <= self.entries.len() / 4);
        let ahead_ns = source.database.keys as f64 * (1.0 - self.progress()) * AHEAD_NS;
        let estimate_ns = plan.as_ref().map_or(all_ns, planned_ns) as u64 + ahead_ns as u64;
        within_budget(view.context.charge(estimate_ns * QUICK_PART / WORK_NS).is_ok())?;

        let mut run = Run { index: self, view, source, now_ms, collector: Collector::new(search, METER) };
        match plan {
            Some(plan) => {
                self.hashes(plan)?.chunks(HASHES_AT_ONCE).try_for_each(|it| run.add_entries_of(it))?;
            }
            None => self.entries.try_each(&mut |entry, upcoming| run.add_entry(entry, upcoming))?,
        }
        if !self.is_built() {
            let mut ahead = self.keys_ahead(source).filter(|record| self.includes(*record));
            ahead.try_for_each(|record| run.add_key(record, Stamp::of(record, 0)))?;
        }
        within_budget(!is_exceeded())?;
        run.collector.finish()
    }

    /// Postings that find each entry that matches. `None` if all entries must be tested.
    fn plan_for(&self, condition: &Condition<'_>, hasher: Hasher) -> Option<Plan> {
        match condition {
            Condition::And(all) => {
                all.iter().filter_map(|it| self.plan_for(it, hasher)).min_by_key(size_of_plan)
            }
            Condition::Or(all) => {
                Some(all.iter().map(|it| self.plan_for(it, hasher)).collect::<Option<Vec<_>>>()?.concat())
            }
            Condition::Tags(field, tags, patterns) if patterns.is_empty() => {
                let hashes = tags.iter().map(|tag| hasher.hash(tag));
                hashes.map(|hash| charge_ns(RANGE_NS).then(|| self.places(*field, hash..=hash))).collect()
            }
            Condition::Range(field, range) => charge_ns(RANGE_NS)
                .then(|| vec![self.places(*field, sortable(*range.start())..=sortable(*range.end()))]),
            Condition::Tags(..)
            | Condition::Not(_)
            | Condition::Missing(_)
            | Condition::Present(_)
            | Condition::Within(..)
            | Condition::Phrase(_)
            | Condition::Near(..) => None,
        }
    }

    fn places(&self, field: u8, values: RangeInclusive<u64>) -> Range<usize> {
        // A head is shorter than a posting, so it sorts before all postings that begin with it.
        let place = |head: u64| self.postings.find(&head.to_be_bytes()).unwrap_or_else(|place| place);
        let end = posting_head(field, *values.end()).checked_add(1).map_or(self.postings.len(), place);
        place(posting_head(field, *values.start()))..end
    }

    /// The distinct hashes of the keys in these postings.
    fn hashes(&self, plan: Plan) -> Result<Vec<u64>, SearchError> {
        within_budget(charge_ns((size_of_plan(&plan) * FOUND_ENTRY_NS) as u64))?;
        let mut hashes = Vec::with_capacity(size_of_plan(&plan));
        let postings = plan.into_iter().flat_map(|places| self.postings.between(places));
        hashes.extend(postings.filter_map(|(it, _)| it.last_chunk().copied().map(u64::from_be_bytes)));
        hashes.sort_unstable();
        hashes.dedup();
        Ok(hashes)
    }

    /// One of the keys with a value of the wrong type, and the number of that field.
    pub(crate) fn failure(&self) -> Option<(&[u8], u8)> {
        let (posting, _) = self.postings.between(self.places(OF_FAILURES, 0..=0)).next()?;
        let mut entries = self.entries.with_heads(&[u64::from_be_bytes(*posting.last_chunk()?)]).into_iter();
        entries.find_map(|(name, entry)| Some((key_in(name), Entry(entry).document().err()?)))
    }

    /// The numbers of all postings, and of the oversized keys.
    pub(crate) fn counts(&self) -> [usize; 2] {
        [self.postings.len(), self.places(OF_OUTDATED, 0..=0).len()]
    }
}

struct Run<'a, 'b> {
    index: &'a Index,
    view: &'b View<'a>,
    source: Source<'a>,
    now_ms: u64,
    collector: Collector<'a, 'b>,
}

impl<'a> Run<'a, '_> {
    fn add_entries_of(&mut self, hashes: &[u64]) -> Result<(), SearchError> {
        let entries = self.index.entries.with_heads(hashes);
        let after_next = |place: usize| entries.get(place + 2).map_or(&[][..], |(_, entry)| entry);
        entries.iter().enumerate().try_for_each(|(place, entry)| self.add_entry(*entry, after_next(place)))
    }

    #[inline(always)]
    fn add_entry(&mut self, (name, entry): Pair<'a>, upcoming: &[u8]) -> Result<(), SearchError> {
        within_budget(charge_ns(NEXT_ENTRY_NS as u64))?;
        let (key, entry) = (key_in(name), Entry(entry));
        match entry.document() {
            _ if has_expired(entry, self.now_ms) || is_temporary(key) => Ok(()),
            _ if entry.outdated_from_ms() <= self.now_ms => self.add_key(
                self.source.database.find(self.source.hasher.hash(key), key).expect("each entry has its key"),
                entry.stamp(),
            ),
            Ok(document) => self.collector.add(document, upcoming, key, entry.stamp().order()),
            Err(_) => Ok(()),
        }
    }

    /// Tests a key without the help of an entry.
    fn add_key(&mut self, record: Record<'a>, stamp: Stamp) -> Result<(), SearchError> {
        if is_expired(record.meta, self.now_ms) || is_temporary(record.key) {
            return Ok(());
        }
        let (definition, mut document) = (self.index.definition(), Vec::new());
        // The memory of the document is not charged to the search, because the next key uses it again.
        let (extracted, _) = apart([left_ns(), BYTES_MAX], || match self.view.unexpired_fields(record) {
            Ok(Some(hash)) => {
                definition.extract_hash(&|it| hash.value(it), &mut document, METER).map(|()| true)
            }
            // All fields have expired.
            Ok(None) if record.items() > 0 => Ok(false),
            Ok(None) => definition
                .extract_json(&record.to_bytes(), self.source.integers(), &mut document, METER)
                .map(|()| true),
            Err(_) => Err(Unindexed::OverBudget),
        });
        match extracted {
            Some(Ok(true)) => self.collector.add_extracted(document, record.key, stamp.order()),
            Some(Ok(false) | Err(Unindexed::WrongType(_))) => Ok(()),
            Some(Err(Unindexed::OverBudget)) | None => Err(SearchError::OverBudget),
        }
    }
}
