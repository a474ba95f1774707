//! Turns the clauses of an aggregation into steps. A column is loaded just before its first use, so a field
//! that is only returned is read only for the returned rows.

use std::borrow::Cow;
use std::ops::Range;

use quorate_json::Meter;

use super::arguments::{Arguments, Clause, List, ReduceClause, alias};
use super::expression::Expression;
use super::reducer::Reducer;
use super::syntax;
use crate::definition::{Definition, KeyType};
use crate::error::{SearchError, allocate, charge, refuse, shown};
use crate::field::{Field, FieldFlag, Source};
use crate::query::{Query, QueryOptions};
use crate::text::COMPARISON_NS;
use crate::words::Words;

/// The most columns of an aggregation, over all its steps.
const COLUMNS_MAX: usize = 4_096;

/// What a column takes from each hit.
pub(super) enum Origin<'a> {
    Key,
    Score,
    Distance(usize),
    /// As in Redis, a field that `LOAD` does not name has the form in which it is sorted.
    Field {
        number: u8,
        field: &'a Field,
        is_original: bool,
    },
    Other(Source),
    /// A name in an index of JSON that is neither a field nor a path.
    Nothing,
}

impl Origin<'_> {
    /// The number of the field, if the value comes from the hit's document. The document of a JSON text has
    /// only the elements of an array. As in Redis, the first of them stands for a `SORTABLE` field.
    pub(super) fn field_in_document(&self) -> Option<u8> {
        let Self::Field { number, field, is_original } = self else { return None };
        (field.source.path.is_none() || field.has(FieldFlag::Sortable) && !is_original).then_some(*number)
    }
}

pub(super) struct Column<'a> {
    pub(super) name: Cow<'a, [u8]>,
    /// Its numbers come unchanged from the documents, so the reply does not round them.
    pub(super) has_all_digits: bool,
    /// How often the steps name the column.
    pub(super) uses: usize,
    /// Set until a step loads the column.
    origin: Option<Origin<'a>>,
}

/// Columns are named by their places in [`Plan::columns`].
pub(super) enum Step<'a> {
    Load(usize, Origin<'a>),
    Apply(usize, Expression),
    Filter(Expression),
    /// The new columns follow each other from `first`: one for each of `by`, and then one for each reducer.
    Group {
        by: Vec<usize>,
        reducers: Vec<Reducer>,
        first: usize,
    },
    Arrange(Vec<SortKey>, Range<usize>),
}

#[derive(Clone, Copy)]
pub(super) struct SortKey {
    pub(super) column: usize,
    pub(super) is_descending: bool,
}

pub(super) struct Plan<'a> {
    pub(super) definition: &'a Definition,
    pub(super) columns: Vec<Column<'a>>,
    /// The columns that a row has after the steps so far.
    pub(super) visible: Vec<usize>,
    pub(super) steps: Vec<Step<'a>>,
    /// A row also has all fields of its key.
    pub(super) loads_all: bool,
    is_grouped: bool,
    pub(super) meter: Meter,
}

fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

impl<'a> Plan<'a> {
    pub(super) fn of(
        definition: &'a Definition,
        query: &Query<'_>,
        arguments: &Arguments<'a>,
        meter: Meter,
    ) -> Result<Self, SearchError> {
        let mut plan = Self {
            definition,
            columns: Vec::new(),
            visible: Vec::new(),
            steps: Vec::new(),
            loads_all: false,
            is_grouped: false,
            meter,
        };
        for (at, (_, name)) in query.distances.iter().enumerate() {
            plan.add(name.clone().into(), Some(Origin::Distance(at)))?;
        }
        if arguments.has_scores {
            plan.add(b"__score".into(), Some(Origin::Score))?;
        }
        arguments.clauses.iter().try_for_each(|clause| plan.append(clause, &arguments.query))?;
        plan.visible.clone().into_iter().for_each(|column| plan.load(column));
        Ok(plan)
    }

    fn append(&mut self, clause: &Clause<'a>, options: &QueryOptions<'_>) -> Result<(), SearchError> {
        let step = match clause {
            Clause::LoadAll | Clause::Load(_) if self.is_grouped => {
                return refuse("LOAD cannot follow GROUPBY, because a group has no key: put LOAD first");
            }
            Clause::LoadAll => {
                self.loads_all = true;
                return Ok(());
            }
            Clause::Load(names) => return self.add_loaded(Words(names)),
            Clause::Apply { expression, name } => {
                let expression = syntax::parse(expression, self, options)?;
                Step::Apply(self.add((*name).into(), None)?, expression)
            }
            Clause::Filter(expression) => Step::Filter(syntax::parse(expression, self, options)?),
            Clause::Group(names, reducers) => self.group(names, reducers)?,
            Clause::Arrange(names, page) => {
                let mut words = Words(names);
                let keys = std::iter::from_fn(|| (!words.0.is_empty()).then(|| self.sort_key(&mut words)));
                Step::Arrange(keys.collect::<Result<_, _>>()?, page.clone())
            }
        };
        self.steps.push(step);
        Ok(())
    }

    /// The place in `visible` of the column with this name.
    fn find(&self, name: &[u8]) -> Result<Option<usize>, SearchError> {
        let names = self.visible.len() + self.definition.fields.len();
        charge(self.meter, names * (COMPARISON_NS + name.len() / 16))?;
        Ok(self.visible.iter().position(|column| *self.columns[*column].name == *name))
    }

    /// Adds a column, which replaces one with the same name.
    fn add(&mut self, name: Cow<'a, [u8]>, origin: Option<Origin<'a>>) -> Result<usize, SearchError> {
        let column = self.columns.len();
        if column == COLUMNS_MAX {
            return refuse(format_args!("an aggregation can load and compute {COLUMNS_MAX} properties"));
        }
        allocate(self.meter, name.len())?;
        match self.find(&name)? {
            Some(at) => self.visible[at] = column,
            None => self.visible.push(column),
        }
        let has_all_digits = matches!(origin, Some(Origin::Field { .. } | Origin::Other(_)));
        self.columns.push(Column { name, has_all_digits, uses: 0, origin });
        Ok(column)
    }

    fn load(&mut self, column: usize) {
        self.steps.extend(self.columns[column].origin.take().map(|origin| Step::Load(column, origin)));
    }

    fn origin_of(&self, identifier: &[u8], is_original: bool) -> Result<Origin<'a>, SearchError> {
        let key_type = self.definition.key_type;
        Ok(match self.definition.field(identifier) {
            Some((number, field)) => Origin::Field { number, field, is_original },
            None if identifier == b"__key" => Origin::Key,
            None if key_type == KeyType::Json && !identifier.starts_with(b"$") => Origin::Nothing,
            None => Origin::Other(Source::of_query(identifier, key_type, self.meter)?),
        })
    }

    fn add_loaded(&mut self, mut words: Words<'a, '_>) -> Result<(), SearchError> {
        while let Some(identifier) = words.0.split_off_first().copied().map(without_at) {
            let name = alias(&mut words)?.unwrap_or(identifier);
            let origin = self.origin_of(identifier, true)?;
            // Libraries also name distances and scores here.
            if self.find(name)?.is_none() || matches!(origin, Origin::Field { .. }) {
                self.add(name.into(), Some(origin))?;
            }
        }
        Ok(())
    }

    /// The column with this name, for the next step.
    pub(super) fn column(&mut self, name: &[u8]) -> Result<usize, SearchError> {
        let name = without_at(name);
        let column = match self.find(name)? {
            Some(at) => self.visible[at],
            None if self.is_grouped => {
                return refuse(format_args!(
                    "Property `{}` not loaded nor in pipeline: after GROUPBY, a row has only the grouped and the reduced properties",
                    shown(name)
                ));
            }
            None if self.loads_all || name == b"__key" || self.definition.field(name).is_some() => {
                self.add(name.to_vec().into(), Some(self.origin_of(name, self.loads_all)?))?
            }
            None => {
                return refuse(format_args!(
                    "Property `{}` not loaded nor in schema: name it in LOAD",
                    shown(name)
                ));
            }
        };
        self.load(column);
        self.columns[column].uses += 1;
        Ok(column)
    }

    pub(super) fn sort_key(&mut self, words: &mut Words<'_, '_>) -> Result<SortKey, SearchError> {
        let column = self.column(words.value("BY")?)?;
        Ok(SortKey { column, is_descending: !words.takes("ASC") && words.takes("DESC") })
    }

    fn group(&mut self, names: List<'a>, clauses: &[ReduceClause<'a>]) -> Result<Step<'a>, SearchError> {
        let by: Vec<usize> = names.iter().map(|name| self.column(name)).collect::<Result<_, _>>()?;
        let reducers: Vec<Reducer> =
            clauses.iter().map(|it| Reducer::parse(it, self)).collect::<Result<_, _>>()?;
        let first = self.columns.len();
        self.visible.clear();
        self.is_grouped = true;
        self.loads_all = false;
        let names = names.iter().map(|name| without_at(name).into()).chain(clauses.iter().map(name_of));
        let sources = by.iter().copied().map(Some).chain(reducers.iter().map(Reducer::chooses_from));
        for (name, source) in names.zip(sources) {
            if self.find(&name)?.is_some() {
                return refuse(format_args!(
                    "Property `{}` specified more than once in GROUPBY",
                    shown(&name)
                ));
            }
            let column = self.add(name, None)?;
            self.columns[column].has_all_digits = source.is_some_and(|it| self.columns[it].has_all_digits);
        }
        Ok(Step::Group { by, reducers, first })
    }
}

/// Without `AS`, a reducer gets the name that Redis gives it.
fn name_of<'a>(clause: &ReduceClause<'a>) -> Cow<'a, [u8]> {
    clause.name.map(Cow::from).unwrap_or_else(|| {
        let arguments = Vec::from_iter(clause.arguments.iter().copied().map(without_at)).join(&b',');
        [b"__generated_alias", clause.function.as_bytes(), &arguments].concat().to_ascii_lowercase().into()
    })
}
