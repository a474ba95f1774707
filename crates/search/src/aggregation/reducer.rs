//! The functions of `REDUCE`. All of them are exact. Those for numbers skip the values that are no numbers.

use std::collections::BTreeSet;

use super::arguments::ReduceClause;
use super::datum::Datum;
use super::plan::{Plan, SortKey};
use super::statistic::Statistic;
use super::table::{Table, comparisons_among};
use crate::error::{SearchError, allocate, charge, lack, refuse};
use crate::words::Words;

/// The memory of a value in a set, or in a list that is sorted.
const ITEM_BYTES: usize = 24;
/// The costs of reaching a tally, and of each number in a statistic.
const TALLY_NS: usize = 60;
const NUMBER_NS: usize = 25;

#[derive(Clone, Copy)]
pub(super) enum Reducer {
    Count,
    /// A function of the values in this column.
    Of(usize, Reduction),
    /// Counts the documents for which the hits stand.
    CountOfTallies,
    /// A function of the numbers at this place in the tallies of the hits.
    OfTallies(u8, Statistic),
}

#[derive(Clone, Copy)]
pub(super) enum Reduction {
    Distinct,
    Numbers(Statistic),
    List,
    First(Option<SortKey>),
    /// This many values at equal distances, because all servers must choose the same ones.
    Sample(usize),
}

impl Reducer {
    pub(super) fn parse(clause: &ReduceClause<'_>, plan: &mut Plan<'_>) -> Result<Self, SearchError> {
        let function = &*clause.function;
        let words = &mut Words(clause.arguments);
        let name = words.value(function);
        let reduction = match function {
            "COUNT" if name.is_err() => return Ok(Self::Count),
            "COUNT" => return refuse("COUNT takes no arguments: write REDUCE COUNT 0"),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Reduction::Distinct,
            "SUM" => Reduction::Numbers(Statistic::Sum),
            "AVG" => Reduction::Numbers(Statistic::Average),
            "MIN" => Reduction::Numbers(Statistic::Minimum),
            "MAX" => Reduction::Numbers(Statistic::Maximum),
            "STDDEV" => Reduction::Numbers(Statistic::Deviation),
            "QUANTILE" => {
                let part @ ..=1.0 = words.amount(function)? else {
                    return refuse("QUANTILE needs a number from 0 to 1");
                };
                // A third argument sets the accuracy in Redis.
                (!words.0.is_empty()).then(|| words.count(function)).transpose()?;
                Reduction::Numbers(Statistic::Quantile(part))
            }
            "TOLIST" => Reduction::List,
            "FIRST_VALUE" => Reduction::First(words.takes("BY").then(|| plan.sort_key(words)).transpose()?),
            "RANDOM_SAMPLE" => Reduction::Sample(words.count(function)?),
            _ => return lack(format_args!("the reducer {function}")),
        };
        if let Some(word) = words.keyword() {
            return refuse(format_args!("Unknown argument `{word}` for the reducer {function}"));
        }
        Ok(Self::Of(plan.column(name?)?, reduction))
    }

    /// The column whose values the result has unchanged.
    pub(super) fn chooses_from(&self) -> Option<usize> {
        match self {
            Self::Count
            | Self::CountOfTallies
            | Self::OfTallies(..)
            | Self::Of(
                _,
                Reduction::Distinct
                | Reduction::Numbers(Statistic::Sum | Statistic::Average | Statistic::Deviation),
            ) => None,
            Self::Of(column, _) => Some(*column),
        }
    }

    /// `rows` is never empty.
    pub(super) fn reduce<'a>(&self, table: &Table<'a>, rows: &[usize]) -> Result<Datum<'a>, SearchError> {
        let tallies = || rows.iter().filter_map(|row| table.hits[*row].tally.as_deref());
        let count = || {
            charge(table.meter, rows.len() * TALLY_NS).map(|()| tallies().map(|it| it.count).sum::<usize>())
        };
        match *self {
            Self::Count => Ok(Datum::Number(rows.len() as f64)),
            Self::Of(column, reduction) => Self::reduce_column(column, reduction, table, rows),
            Self::CountOfTallies => Ok(Datum::Number(count()? as f64)),
            Self::OfTallies(place, statistic) => {
                let count = count()?;
                charge(table.meter, rows.len() * TALLY_NS + count * NUMBER_NS)?;
                let mut numbers = Vec::with_capacity(count);
                tallies().for_each(|tally| numbers.extend(tally.numbers(place)));
                Ok(Datum::Number(statistic.of(numbers)))
            }
        }
    }

    fn reduce_column<'a>(
        column: usize,
        reduction: Reduction,
        table: &Table<'a>,
        rows: &[usize],
    ) -> Result<Datum<'a>, SearchError> {
        let values = || rows.iter().map(|row| &table.columns[column][*row]);
        let items = || values().flat_map(Datum::items).filter(|item| !item.is_absent());
        charge_reduction(reduction, values(), table)?;
        Ok(Datum::Number(match reduction {
            Reduction::Distinct => BTreeSet::from_iter(values().filter(|it| !it.is_absent())).len() as f64,
            Reduction::Numbers(statistic) => statistic.of(items().filter_map(Datum::number).collect()),
            Reduction::List => {
                let mut seen = BTreeSet::new();
                return Datum::list_of(
                    items().filter(|item| seen.insert(*item)).cloned().map(Ok),
                    table.meter,
                );
            }
            Reduction::First(key) => return Ok(table.columns[column][first_row(key, table, rows)?].or_null()),
            Reduction::Sample(wanted) => {
                let all = Vec::from_iter(items());
                let count = wanted.min(all.len());
                return Datum::list_of(
                    (0..count).map(|at| Ok(all[at * all.len() / count].clone())),
                    table.meter,
                );
            }
        }))
    }
}

fn charge_reduction<'a, 'b: 'a>(
    reduction: Reduction,
    values: impl Iterator<Item = &'a Datum<'b>>,
    table: &Table<'_>,
) -> Result<(), SearchError> {
    let collects = matches!(
        reduction,
        Reduction::Distinct
            | Reduction::List
            | Reduction::Numbers(Statistic::Quantile(_))
            | Reduction::Sample(_)
    );
    let mut count = 0;
    for value in values {
        count += value.items().len();
        charge(table.meter, value.cost_ns() * if collects { comparisons_among(count) } else { 1 })?;
    }
    charge(table.meter, count * NUMBER_NS)?;
    allocate(table.meter, if collects { count * ITEM_BYTES } else { 0 })
}

fn first_row(key: Option<SortKey>, table: &Table<'_>, rows: &[usize]) -> Result<usize, SearchError> {
    let Some(SortKey { column, is_descending }) = key else { return Ok(rows[0]) };
    let values = &table.columns[column];
    rows.iter().try_fold(rows[0], |best, row| {
        charge(table.meter, values[*row].cost_ns())?;
        Ok(if values[*row].sorting(&values[best], is_descending).is_lt() { *row } else { best })
    })
}
