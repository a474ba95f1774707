//! The functions of `REDUCE`. All of them are exact. Those for numbers skip the values that are no numbers.

use std::collections::BTreeSet;

use super::arguments::ReduceClause;
use super::datum::Datum;
use super::plan::{Plan, SortKey};
use super::table::{Table, comparisons_among};
use crate::error::{SearchError, allocate, charge, lack, refuse};
use crate::words::Words;

/// The memory of a value in a set, or in a list that is sorted.
const ITEM_BYTES: usize = 24;

pub(super) enum Reducer {
    Count,
    /// A function of the values in this column.
    Of(usize, Reduction),
}

#[derive(Clone, Copy)]
pub(super) enum Reduction {
    Distinct,
    Sum,
    Average,
    Minimum,
    Maximum,
    Deviation,
    Quantile(f64),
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
            "SUM" => Reduction::Sum,
            "AVG" => Reduction::Average,
            "MIN" => Reduction::Minimum,
            "MAX" => Reduction::Maximum,
            "STDDEV" => Reduction::Deviation,
            "QUANTILE" => {
                let part @ ..=1.0 = words.amount(function)? else {
                    return refuse("QUANTILE needs a number from 0 to 1");
                };
                // A third argument sets the accuracy in Redis.
                (!words.0.is_empty()).then(|| words.count(function)).transpose()?;
                Reduction::Quantile(part)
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
            | Self::Of(_, Reduction::Distinct | Reduction::Sum | Reduction::Average | Reduction::Deviation) => {
                None
            }
            Self::Of(column, _) => Some(*column),
        }
    }

    /// `rows` is never empty.
    pub(super) fn reduce<'a>(&self, table: &Table<'a>, rows: &[usize]) -> Result<Datum<'a>, SearchError> {
        let Self::Of(column, reduction) = *self else { return Ok(Datum::Number(rows.len() as f64)) };
        let values = || rows.iter().map(|row| &table.columns[column][*row]);
        let items = || values().flat_map(Datum::items).filter(|item| !item.is_absent());
        let numbers = || items().filter_map(Datum::number);
        charge_reduction(reduction, values(), table)?;
        Ok(Datum::Number(match reduction {
            Reduction::Distinct => BTreeSet::from_iter(values().filter(|it| !it.is_absent())).len() as f64,
            Reduction::Sum => numbers().reduce(|sum, it| sum + it).unwrap_or(f64::NAN),
            Reduction::Average => {
                let (sum, count) = numbers().fold((0.0, 0.0), |(sum, count), it| (sum + it, count + 1.0));
                sum / count
            }
            // The addition removes the sign of a zero, for which `min` and `max` may choose either.
            Reduction::Minimum => numbers().fold(f64::INFINITY, f64::min) + 0.0,
            Reduction::Maximum => numbers().fold(f64::NEG_INFINITY, f64::max) + 0.0,
            Reduction::Deviation => deviation(numbers()),
            Reduction::Quantile(part) => quantile(numbers().filter(|it| !it.is_nan()).collect(), part),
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
        Reduction::Distinct | Reduction::List | Reduction::Quantile(_) | Reduction::Sample(_)
    );
    let mut count = 0;
    for value in values {
        count += value.items().len();
        charge(table.meter, value.cost_ns() * if collects { comparisons_among(count) } else { 1 })?;
    }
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

/// The standard deviation of a sample, by Welford's method.
fn deviation(numbers: impl Iterator<Item = f64>) -> f64 {
    let [count, _, squares] = numbers.fold([0.0; 3], |[count, mean, squares], number| {
        let next_mean = mean + (number - mean) / (count + 1.0);
        [count + 1.0, next_mean, squares + (number - mean) * (number - next_mean)]
    });
    if count > 1.0 { (squares / (count - 1.0)).sqrt() } else { 0.0 }
}

/// The lowest number that is at least as high as this part of the numbers.
fn quantile(mut numbers: Vec<f64>, part: f64) -> f64 {
    let rank = ((part * numbers.len() as f64).ceil() as usize).saturating_sub(1);
    if numbers.is_empty() { f64::NAN } else { *numbers.select_nth_unstable_by(rank, f64::total_cmp).1 }
}
