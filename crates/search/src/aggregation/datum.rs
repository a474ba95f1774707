//! The value of one column in one row.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::rc::Rc;

use quorate_json::Meter;

use crate::error::{SearchError, allocate, charge, refuse, shown};
use crate::words::number;

/// The memory of a new text or list besides its content, and the cost of allocating and freeing it.
const SHARED_BYTES: usize = 32;
const SHARED_NS: usize = 60;
/// The costs of comparing two short values, and of writing a number.
const DATUM_NS: usize = 20;
const NUMBER_TEXT_NS: usize = 700;
/// The significant digits of a computed fraction, as in Redis.
const DIGITS: usize = 12;
/// A whole number below this is written with all its digits.
const INTEGER_MAX: f64 = 9.2e18;

/// A value in an aggregation. A clone shares its memory.
#[derive(Clone, Debug)]
pub enum Datum<'a> {
    /// The document has no such field.
    Missing,
    /// The null of JSON, or the name of the group for missing values.
    Null,
    /// A number, an infinity, or NaN.
    Number(f64),
    /// A text in a document or in an argument.
    Borrowed(&'a [u8]),
    /// Any other text.
    Text(Rc<[u8]>),
    /// Values that are no lists.
    List(Rc<[Self]>),
}

impl<'a> Datum<'a> {
    /// A copy of this text.
    ///
    /// # Errors
    /// If the budget is exhausted.
    pub fn copy_of(text: &[u8], meter: Meter) -> Result<Self, SearchError> {
        charge(meter, SHARED_NS)?;
        allocate(meter, SHARED_BYTES + text.len()).map(|()| Self::Text(text.into()))
    }

    pub(super) fn of_text(text: Cow<'a, [u8]>, meter: Meter) -> Result<Self, SearchError> {
        match text {
            Cow::Borrowed(text) => Ok(Self::Borrowed(text)),
            Cow::Owned(text) => Self::copy_of(&text, meter),
        }
    }

    pub(super) fn list_of(
        items: impl Iterator<Item = Result<Self, SearchError>>,
        meter: Meter,
    ) -> Result<Self, SearchError> {
        allocate(meter, SHARED_BYTES)?;
        items
            .map(|item| allocate(meter, 3 * size_of::<Self>()).and(item))
            .collect::<Result<_, _>>()
            .map(Self::List)
    }

    pub(super) fn of_bool(is_true: bool) -> Self {
        Self::Number(u8::from(is_true).into())
    }

    /// `None` unless this is a text.
    pub fn text(&self) -> Option<&[u8]> {
        match self {
            Self::Borrowed(text) => Some(text),
            Self::Text(text) => Some(text),
            Self::Missing | Self::Null | Self::Number(_) | Self::List(_) => None,
        }
    }

    /// The number, or that which the text spells.
    pub(super) fn number(&self) -> Option<f64> {
        if let Self::Number(number) = self { Some(*number) } else { number(self.text()?) }
    }

    pub(super) fn to_number(&self) -> Result<f64, SearchError> {
        let kind: &[u8] = if self.is_absent() { b"null" } else { b"a list" };
        let wrong = || {
            refuse(format_args!(
                "Could not convert value to a number: `{}`",
                shown(self.text().unwrap_or(kind))
            ))
        };
        self.number().map_or_else(wrong, Ok)
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Missing | Self::Null)
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Missing | Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Borrowed(_) | Self::Text(_) => self.text() != Some(b""),
            Self::List(items) => !items.is_empty(),
        }
    }

    pub(super) fn or_null(&self) -> Self {
        if self.is_absent() { Self::Null } else { self.clone() }
    }

    /// The items of a list, or the value itself.
    pub(super) fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { std::slice::from_ref(self) }
    }

    /// The cost of comparing this value with another one, or of reading it as a number.
    pub(super) fn cost_ns(&self) -> usize {
        let of_text = |text: &[u8]| text.len().min(400) + text.len() / 16;
        self.items().iter().map(|item| DATUM_NS + item.text().map_or(0, of_text)).sum::<usize>().max(DATUM_NS)
    }

    /// This value with a text in place of each number.
    pub(super) fn written(&self, has_all_digits: bool, meter: Meter) -> Result<Self, SearchError> {
        match self {
            Self::Number(number) => {
                charge(meter, NUMBER_TEXT_NS)?;
                Self::copy_of(number_text(*number, has_all_digits).as_bytes(), meter)
            }
            Self::List(items) => {
                Self::list_of(items.iter().map(|it| it.written(has_all_digits, meter)), meter)
            }
            Self::Missing | Self::Null | Self::Borrowed(_) | Self::Text(_) => Ok(self.clone()),
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Missing | Self::Null => 0,
            Self::Number(number) => 1 + u8::from(number.is_nan()),
            Self::Borrowed(_) | Self::Text(_) => 3,
            Self::List(_) => 4,
        }
    }

    /// The order of `SORTBY`. Absent values come last in both directions.
    pub(super) fn sorting(&self, other: &Self, is_descending: bool) -> Ordering {
        let by_value = if is_descending { other.cmp(self) } else { self.cmp(other) };
        self.is_absent().cmp(&other.is_absent()).then(by_value)
    }
}

/// A total order, in which all NaNs are equal: their bits differ between processors.
impl Ord for Datum<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(one), Self::Number(other)) if let Some(order) = one.partial_cmp(other) => order,
            (Self::Borrowed(one), Self::Borrowed(other)) => one.cmp(other),
            (Self::List(one), Self::List(other)) => one.cmp(other),
            _ => (self.rank(), self.text()).cmp(&(other.rank(), other.text())),
        }
    }
}

impl PartialOrd for Datum<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Datum<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Datum<'_> {}

/// A number in a reply. Without `has_all_digits`, a fraction is rounded as in Redis.
pub fn number_text(number: f64, has_all_digits: bool) -> String {
    if number.fract() == 0.0 && number.abs() < INTEGER_MAX {
        return (number as i64).to_string();
    }
    let rounded =
        if has_all_digits { number } else { format!("{number:.0$e}", DIGITS - 1).parse().unwrap_or(number) };
    let scientific = format!("{rounded:e}");
    match scientific
        .split_once('e')
        .and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?)))
    {
        Some((digits, exponent @ (..-4 | 16..))) => format!("{digits}e{exponent:+03}"),
        Some(_) => rounded.to_string(),
        None => scientific.to_ascii_lowercase(),
    }
}
