//! The expressions of `APPLY` and `FILTER`, and their values.

use std::cmp::Ordering;

use super::datum::Datum;
use super::functions::Function;
use super::table::Table;
use crate::error::{SearchError, charge, refuse, shown};

/// The costs of a part of an expression, and of a power or a remainder.
const NODE_NS: usize = 20;
const SLOW_OPERATOR_NS: usize = 300;

pub(super) enum Expression {
    Constant(Datum<'static>),
    Column(usize),
    /// Whether the row has this column. Every other use of a missing value is an error, as in Redis.
    Exists(usize),
    Not(Box<Self>),
    /// Operators that apply from left to right. A list needs no recursion, however long it is.
    Chain(Box<Self>, Vec<(Operator, Self)>),
    /// A condition, and the values if it is true and false.
    Case(Box<[Self; 3]>),
    Call(&'static Function, Vec<Self>),
}

#[derive(Clone, Copy)]
pub(super) enum Operator {
    Or,
    And,
    Equal,
    Unequal,
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
    Slow(fn(f64, f64) -> f64),
}

impl Expression {
    pub(super) fn evaluate<'a>(&self, table: &Table<'a>, row: usize) -> Result<Datum<'a>, SearchError> {
        let value_of = |part: &Self| part.evaluate(table, row);
        charge(table.meter, NODE_NS)?;
        Ok(match self {
            Self::Constant(value) => value.clone(),
            Self::Column(column) if matches!(table.columns[*column][row], Datum::Missing) => {
                return refuse(format_args!(
                    "Could not find the value for `{0}` in a document: test it with exists(@{0}) first",
                    shown(&table.plan.columns[*column].name)
                ));
            }
            Self::Column(column) => table.columns[*column][row].clone(),
            Self::Exists(column) => Datum::of_bool(!table.columns[*column][row].is_absent()),
            Self::Not(inner) => Datum::of_bool(!value_of(inner)?.is_true()),
            Self::Chain(first, rest) => {
                rest.iter().try_fold(value_of(first)?, |left, (operator, right)| {
                    let slow_ns = if matches!(operator, Operator::Slow(_)) { SLOW_OPERATOR_NS } else { 0 };
                    charge(table.meter, left.cost_ns() + slow_ns)?;
                    operator.apply(&left, || {
                        value_of(right).and_then(|it| charge(table.meter, it.cost_ns()).map(|()| it))
                    })
                })?
            }
            Self::Case(parts) => value_of(&parts[if value_of(&parts[0])?.is_true() { 1 } else { 2 }])?,
            Self::Call(function, arguments) => {
                function.call(&arguments.iter().map(value_of).collect::<Result<Vec<_>, _>>()?, table.meter)?
            }
        })
    }
}

impl Operator {
    fn apply<'a>(
        self,
        left: &Datum<'a>,
        right: impl FnOnce() -> Result<Datum<'a>, SearchError>,
    ) -> Result<Datum<'a>, SearchError> {
        Ok(Datum::of_bool(match self {
            Self::Or => left.is_true() || right()?.is_true(),
            Self::And => left.is_true() && right()?.is_true(),
            Self::Equal => order_of(left, &right()?) == Some(Ordering::Equal),
            Self::Unequal => order_of(left, &right()?) != Some(Ordering::Equal),
            Self::Order(holds) => {
                let right = right()?;
                match order_of(left, &right) {
                    Some(order) => holds(order),
                    None => left.to_number().and(right.to_number()).map(|_| false)?,
                }
            }
            Self::Arithmetic(compute) | Self::Slow(compute) => {
                return Ok(Datum::Number(compute(left.to_number()?, right()?.to_number()?)));
            }
        }))
    }
}

/// Beside a number, a text counts as a number. `None` if it spells none, and for NaN. Null is below all
/// values.
fn order_of<'a>(left: &Datum<'a>, right: &Datum<'a>) -> Option<Ordering> {
    match (left, right) {
        (Datum::Number(_), other) | (other, Datum::Number(_)) if !other.is_absent() => {
            left.number()?.partial_cmp(&right.number()?)
        }
        _ => Some(left.cmp(right)),
    }
}
