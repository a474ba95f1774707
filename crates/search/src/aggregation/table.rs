//! Runs the steps of an aggregation.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use quorate_json::Meter;

use super::datum::Datum;
use super::plan::{Origin, Plan, SortKey, Step};
use super::reducer::Reducer;
use super::{Keys, Row};
use crate::document::Document;
use crate::error::{SearchError, allocate, charge};
use crate::field::FieldType;
use crate::hit::Hit;
use crate::text::reading_ns;

/// The costs of reaching the document of a hit, and of each value in it.
const DOCUMENT_NS: usize = 80;
const VALUE_NS: usize = 4;
/// The memory of a group and of a row in the result, besides their values.
const GROUP_BYTES: usize = 160;
const ROW_BYTES: usize = 64;

/// The columns have a value for each hit, and after `GROUPBY` for each group. Filters and sorting change only
/// the list of rows.
pub(super) struct Table<'a> {
    pub(super) plan: &'a Plan<'a>,
    pub(super) hits: &'a [Hit<'a>],
    /// A column is empty until its step has run.
    pub(super) columns: Vec<Vec<Datum<'a>>>,
    height: usize,
    /// Places in the columns.
    rows: Vec<usize>,
    pub(super) meter: Meter,
}

/// About how often an item is compared if this many are sorted. Among many items, a comparison counts
/// several times, because it waits for memory.
pub(super) fn comparisons_among(count: usize) -> usize {
    /// About 2 to this power of items fit into the processor's cache.
    const CACHED_LEVELS: usize = 12;
    const UNCACHED_COMPARISONS: usize = 6;
    let levels = (count + 2).ilog2() as usize;
    levels + levels.saturating_sub(CACHED_LEVELS) * UNCACHED_COMPARISONS
}

impl<'a> Table<'a> {
    pub(super) fn new(plan: &'a Plan<'a>, hits: &'a [Hit<'a>], meter: Meter) -> Self {
        let columns = vec![Vec::new(); plan.columns.len()];
        Self { plan, hits, columns, height: hits.len(), rows: (0..hits.len()).collect(), meter }
    }

    pub(super) fn run(mut self, keys: Keys<'_>) -> Result<(usize, Vec<Row<'a>>), SearchError> {
        let mut total = self.rows.len();
        for step in &self.plan.steps {
            match step {
                Step::Load(column, origin) => {
                    self.columns[*column] = self.computed(|row| self.load(origin, &self.hits[row], keys))?;
                }
                Step::Apply(column, expression) => {
                    self.columns[*column] = self.computed(|row| expression.evaluate(&self, row))?;
                }
                Step::Filter(expression) => {
                    let test = |row: &usize| {
                        expression.evaluate(&self, *row).map(|it| it.is_true().then_some(*row)).transpose()
                    };
                    self.rows = self.rows.iter().filter_map(test).collect::<Result<_, _>>()?;
                    total = self.rows.len();
                }
                Step::Group { by, reducers, first } => {
                    self.group(by, reducers, *first)?;
                    total = self.rows.len();
                }
                Step::Arrange(keys, page) => self.arrange(keys, page)?,
            }
        }
        Ok((total, self.rows.iter().map(|row| self.result(*row)).collect::<Result<_, _>>()?))
    }

    fn computed(
        &self,
        value: impl Fn(usize) -> Result<Datum<'a>, SearchError>,
    ) -> Result<Vec<Datum<'a>>, SearchError> {
        allocate(self.meter, self.height * size_of::<Datum<'_>>())?;
        let mut column = vec![Datum::Missing; self.height];
        for row in &self.rows {
            column[*row] = value(*row)?;
        }
        Ok(column)
    }

    fn load(&self, origin: &Origin<'_>, hit: &'a Hit<'_>, keys: Keys<'_>) -> Result<Datum<'a>, SearchError> {
        let document = Document(&hit.document);
        Ok(match origin {
            Origin::Key => Datum::Borrowed(hit.key),
            Origin::Score => Datum::Number(hit.score),
            Origin::Distance(at) => hit.distance(*at).map_or(Datum::Missing, Datum::Number),
            Origin::Nothing => Datum::Missing,
            Origin::Other(source) => keys(hit.key, source)?,
            Origin::Field { field, .. } if origin.field_in_document().is_none() => {
                keys(hit.key, &field.source)?
            }
            Origin::Field { number, field, is_original } => {
                charge(self.meter, DOCUMENT_NS + VALUE_NS * usize::from(*number))?;
                match document.values(*number).next() {
                    None => Datum::Missing,
                    Some(_) if matches!(field.field_type, FieldType::Numeric) => {
                        document.numbers(*number).next().map_or(Datum::Missing, Datum::Number)
                    }
                    Some(text) if *is_original => Datum::Borrowed(text),
                    Some(text) => {
                        charge(self.meter, reading_ns(text))?;
                        Datum::of_text(field.sortable(text), self.meter)?
                    }
                }
            }
        })
    }

    /// The groups keep the order of their first rows.
    fn group(&mut self, by: &[usize], reducers: &[Reducer], first: usize) -> Result<(), SearchError> {
        let mut places: BTreeMap<Vec<Datum<'a>>, usize> = BTreeMap::new();
        let mut members: Vec<Vec<usize>> = Vec::new();
        let mut name = Vec::with_capacity(by.len());
        for row in std::mem::take(&mut self.rows) {
            let mut choices = 0..;
            while choices.next().is_some_and(|choice| self.name_group(by, row, choice, &mut name)) {
                charge(
                    self.meter,
                    name.iter().map(Datum::cost_ns).sum::<usize>() * comparisons_among(members.len()),
                )?;
                allocate(self.meter, 2 * size_of_val(&row))?;
                if let Some(place) = places.get(&name) {
                    members[*place].push(row);
                    continue;
                }
                allocate(self.meter, GROUP_BYTES + 3 * size_of_val(&*name))?;
                self.columns[first..]
                    .iter_mut()
                    .zip(&name)
                    .for_each(|(column, part)| column.push(part.clone()));
                places.insert(name.clone(), members.len());
                members.push(vec![row]);
            }
        }
        self.height = members.len();
        self.rows = (0..self.height).collect();
        for (column, reducer) in (first + by.len()..).zip(reducers) {
            self.columns[column] = self.computed(|group| reducer.reduce(self, &members[group]))?;
        }
        Ok(())
    }

    /// A row with lists belongs to one group for each choice of their items. Writes the name of the group for
    /// the choice with this number. Returns false if the row has fewer choices.
    fn name_group(&self, by: &[usize], row: usize, mut choice: usize, name: &mut Vec<Datum<'a>>) -> bool {
        name.clear();
        for column in by {
            name.push(match self.columns[*column][row].items() {
                [] => Datum::Null,
                [only] => only.or_null(),
                items => {
                    let item = &items[choice % items.len()];
                    choice /= items.len();
                    item.clone()
                }
            });
        }
        choice == 0
    }

    fn arrange(&mut self, keys: &[SortKey], page: &Range<usize>) -> Result<(), SearchError> {
        let Self { rows, columns, meter, .. } = self;
        charge(*meter, rows.len())?;
        let comparisons = comparisons_among(rows.len());
        for key in keys {
            rows.iter()
                .try_for_each(|row| charge(*meter, comparisons * columns[key.column][*row].cost_ns()))?;
        }
        rows.sort_by(|one, other| {
            let by = |key: &SortKey| {
                columns[key.column][*one].sorting(&columns[key.column][*other], key.is_descending)
            };
            keys.iter().map(by).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        });
        rows.truncate(page.end);
        rows.drain(..page.start.min(rows.len()));
        Ok(())
    }

    fn result(&self, row: usize) -> Result<Row<'a>, SearchError> {
        let Plan { visible, columns, loads_all, .. } = self.plan;
        allocate(self.meter, ROW_BYTES + visible.len() * size_of::<(&[u8], Datum<'_>)>())?;
        let mut values = Vec::with_capacity(visible.len());
        for at in visible.iter().copied().filter(|at| !matches!(self.columns[*at][row], Datum::Missing)) {
            values.push((
                &*columns[at].name,
                self.columns[at][row].written(columns[at].has_all_digits, self.meter)?,
            ));
        }
        Ok(Row { values, whole_key: loads_all.then(|| self.hits[row].key) })
    }
}
