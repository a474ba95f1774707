//! The deadlines (expiry times) of the keys of a database, earliest first.
//!
//! The deadlines are stored in short sorted vectors, called runs. A plain `BTreeSet` would need up to twice
//! the memory, depending on the order in which the keys arrive.

use std::collections::BTreeMap;

/// The most deadlines in one run. A longer run is split.
const RUN_MAX: usize = 64;
/// The most deadlines for which a run keeps spare capacity.
const SPARE_MAX: usize = 8;

/// A deadline as replicated time in milliseconds, and the hash of the key that expires then.
pub(crate) type Due = (u64, u64);

/// A sorted set of deadlines, each with the hash of its key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deadlines {
    /// Sorted runs, none of them empty. In the map, the key of a run is at most its first deadline, and above
    /// all deadlines of the previous run.
    runs: BTreeMap<Due, Vec<Due>>,
    count: usize,
}

impl Deadlines {
    pub(crate) fn of(mut all: Vec<Due>) -> Self {
        all.sort_unstable();
        all.dedup();
        Self { runs: all.chunks(RUN_MAX).map(|run| (run[0], run.to_vec())).collect(), count: all.len() }
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn first(&self) -> Option<Due> {
        self.runs.first_key_value()?.1.first().copied()
    }

    pub(crate) fn last(&self) -> Option<Due> {
        self.runs.last_key_value()?.1.last().copied()
    }

    /// All deadlines from `first` on.
    pub(crate) fn from(&self, first: Due) -> impl Iterator<Item = Due> {
        let start = self.runs.range(..=first).next_back().map_or(first, |(start, _)| *start);
        self.runs.range(start..).flat_map(|(_, run)| run).copied().skip_while(move |due| *due < first)
    }

    pub(crate) fn insert(&mut self, due: Due) {
        let run = match self.runs.range_mut(..=due).next_back() {
            Some((_, run)) => run,
            None => {
                let first = self.runs.pop_first().map(|(_, run)| run);
                self.runs.entry(due).or_insert(first.unwrap_or_default())
            }
        };
        let Err(place) = run.binary_search(&due) else { return };
        if run.len() == run.capacity() {
            run.reserve_exact(SPARE_MAX - run.len() % SPARE_MAX);
        }
        run.insert(place, due);
        self.count += 1;
        if run.len() > RUN_MAX {
            let second = run.split_off(RUN_MAX / 2);
            run.shrink_to_fit();
            self.runs.insert(second[0], second);
        }
    }

    pub(crate) fn remove(&mut self, due: Due) {
        let mut runs = self.runs.range_mut(..=due);
        let Some((&start, run)) = runs.next_back() else { return };
        let Ok(place) = run.binary_search(&due) else { return };
        run.remove(place);
        self.count -= 1;
        if run.capacity() - run.len() > SPARE_MAX {
            run.shrink_to(run.len().next_multiple_of(SPARE_MAX));
        }
        if let Some((_, before)) =
            runs.next_back().filter(|(_, before)| before.len() + run.len() <= RUN_MAX * 3 / 4)
        {
            before.reserve_exact(run.len());
            before.append(run);
        }
        if run.is_empty() {
            self.runs.remove(&start);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn deadlines_are_a_sorted_set(
            first in proptest::collection::vec((0..400u64, 0..2u64), 0..300),
            steps in proptest::collection::vec((any::<bool>(), 0..400u64, 1..80u64), 0..60),
        ) {
            let mut model: BTreeSet<Due> = first.iter().copied().collect();
            let mut deadlines = Deadlines::of(first);
            for (inserts, start, count) in steps {
                for due in (start..start + count).map(|time| (time, (start + time / 7) % 2)) {
                    if inserts { deadlines.insert(due) } else { deadlines.remove(due) }
                    if inserts { model.insert(due) } else { model.remove(&due) };
                }
                prop_assert!(deadlines.from((start, 1)).eq(model.range((start, 1)..).copied()));
                let ends = (model.len(), model.first().copied(), model.last().copied());
                prop_assert_eq!((deadlines.len(), deadlines.first(), deadlines.last()), ends);
                prop_assert!(deadlines.runs.values().all(|run| run.capacity() <= run.len() + SPARE_MAX));
            }
            prop_assert!(deadlines.from((0, 0)).eq(model));
        }
    }
}
