//! What a command does to one value.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::borrow::Cow;
use std::ops::Range;

use crate::DEPTH_MAX;
use crate::array::Array;
use crate::error::JsonError;
use crate::format::append;
use crate::merge::merge;
use crate::meter::Meter;
use crate::node::{JsonType, Node};
use crate::number::Number;
use crate::parse::Parsed;

/// The cost of computing a number and its text.
const ARITHMETIC_NS: u64 = 250;

/// A change of the values that a path matches. A negative index counts from the end of its array.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// Replaces the value.
    Set(&'a Parsed<'a>),
    /// Adds a member to an object that does not have it yet. The name is a canonical text. The number is
    /// the [`Gap::end`](crate::Gap::end) of the object, if that is known.
    AddMember(&'a [u8], &'a Parsed<'a>, Option<usize>),
    /// Applies a JSON Merge Patch.
    Merge(&'a Parsed<'a>),
    /// Removes the value from its array or object. The root cannot be removed.
    Remove,
    /// Empties an array or object, and sets a number to 0.
    Clear,
    /// Negates a boolean.
    Toggle,
    /// Combines a number with this one.
    Compute(Arithmetic, Number),
    /// Appends the string with this canonical text to a string.
    AppendString(&'a [u8]),
    /// Inserts values into an array before an index, or else at the end.
    Insert(Option<i64>, &'a [Parsed<'a>]),
    /// Removes the element of an array that is closest to this index.
    Pop(i64),
    /// Keeps only the elements of an array from the first index to the second.
    Trim(i64, i64),
}

/// An operation on two numbers. The result is an integer if both numbers are integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Arithmetic {
    Add,
    Multiply,
    Power,
}

/// What a change has done to one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The change does not apply to the type of the value.
    WrongType,
    /// There was nothing to do, for example because the array is empty.
    Unchanged,
    /// The value was replaced, cleared or removed.
    Done,
    /// The new number of elements of an array, or of bytes of a string.
    Length(usize),
    /// The canonical text of the new number or boolean, or of the element that was popped.
    Value(Vec<u8>),
}

/// Replaces a range of a text, counted from the start of a value.
pub(crate) struct Splice<'a> {
    pub(crate) range: Range<usize>,
    pub(crate) text: Cow<'a, [u8]>,
}

type Planned<'a> = Result<(Outcome, Option<Splice<'a>>), JsonError>;

fn splice<'a>(outcome: Outcome, range: Range<usize>, text: impl Into<Cow<'a, [u8]>>) -> Planned<'a> {
    Ok((outcome, Some(Splice { range, text: text.into() })))
}

/// Fails if the value does not fit inside this many arrays and objects.
pub(crate) fn check_depth(depth: usize, value: &Parsed<'_>) -> Result<(), JsonError> {
    if depth + value.depth > DEPTH_MAX { Err(JsonError::TooDeep) } else { Ok(()) }
}

impl<'a> Change<'a> {
    /// Decides what happens to one value.
    pub(crate) fn plan(self, node: Node<'_>, meter: Meter) -> Planned<'a> {
        let whole = || node.text(meter).map(|text| 0..text.len());
        let replace = |text: Vec<u8>| splice(Outcome::Value(text.clone()), whole()?, text);
        match (self, node.json_type()) {
            (Self::Set(value), _) => {
                check_depth(node.depth, value)?;
                splice(Outcome::Done, whole()?, &*value.text)
            }
            (Self::AddMember(name, value, end), JsonType::Object) => {
                check_depth(node.depth + 1, value)?;
                let end = if let Some(end) = end { end } else { node.measure(meter)?.1 };
                let mut text = Vec::new();
                append(&mut text, &[if end == 1 { b"" } else { b"," }, name, b":", &value.text], meter)?;
                splice(Outcome::Done, end..end, text)
            }
            (Self::Merge(patch), _) => {
                check_depth(node.depth, patch)?;
                let mut text = Vec::new();
                merge(Some(node), Node::root(&patch.text), &mut text, meter)?;
                splice(Outcome::Done, whole()?, text)
            }
            (Self::Remove, _) if !node.is_root() => splice(Outcome::Done, whole()?, &[]),
            (Self::Clear, JsonType::Array | JsonType::Object) => match node.measure(meter)? {
                (0, _) => Ok((Outcome::Unchanged, None)),
                (_, end) => splice(Outcome::Done, 1..end, &[]),
            },
            (Self::Clear, JsonType::Number) => match node.number(meter)?.map(Number::to_float) {
                Some(0.0) => Ok((Outcome::Unchanged, None)),
                _ => splice(Outcome::Done, whole()?, b"0"),
            },
            (Self::Toggle, JsonType::Boolean) => replace((!node.is_true()).to_string().into_bytes()),
            (Self::Compute(arithmetic, operand), JsonType::Number) => {
                meter.charge(ARITHMETIC_NS)?;
                let (number, mut text) = (node.number(meter)?.ok_or(JsonError::Damaged)?, Vec::new());
                arithmetic.apply(number, operand)?.write(&mut text);
                replace(text)
            }
            (Self::AppendString(text), JsonType::String) => {
                let length = |string: Node<'_>| Ok(string.string(meter)?.ok_or(JsonError::Damaged)?.len());
                let (length, end) = (length(node)? + length(Node::root(text))?, whole()?.end);
                splice(Outcome::Length(length), end - 1..end, &text[1..])
            }
            (Self::Insert(index, values), JsonType::Array) => Array::of(node, meter)?.insert(index, values),
            (Self::Pop(index), JsonType::Array) => Array::of(node, meter)?.pop(index),
            (Self::Trim(first, last), JsonType::Array) => Array::of(node, meter)?.trim(first, last),
            _ => Ok((Outcome::WrongType, None)),
        }
    }
}

impl Arithmetic {
    fn apply(self, left: Number, right: Number) -> Result<Number, JsonError> {
        if let (Number::Integer(left), Number::Integer(right)) = (left, right) {
            let result = match self {
                Self::Add => left.checked_add(right),
                Self::Multiply => left.checked_mul(right),
                Self::Power => u32::try_from(right).ok().and_then(|exponent| left.checked_pow(exponent)),
            };
            // As in Redis, only an unsigned operand gives an unsigned result.
            let is_unsigned = |number: i128| number > i64::MAX.into();
            let fits = |result: &i128| !is_unsigned(*result) || is_unsigned(left.max(right));
            return result.filter(fits).and_then(Number::integer).ok_or(JsonError::Overflow);
        }
        let (left, right) = (left.to_float(), right.to_float());
        let result = match self {
            Self::Add => left + right,
            Self::Multiply => left * right,
            Self::Power => libm::pow(left, right),
        };
        Number::float(result).ok_or(JsonError::NotANumber)
    }
}

impl Array<'_> {
    fn absolute(&self, index: i64) -> i64 {
        if index < 0 { index + self.count as i64 } else { index }
    }

    fn insert(self, index: Option<i64>, values: &[Parsed<'_>]) -> Planned<'static> {
        let index = index.map_or(Ok(self.count), |index| usize::try_from(self.absolute(index)));
        let index = index.ok().filter(|index| *index <= self.count).ok_or(JsonError::OutOfBounds)?;
        let (mut text, is_last) = (Vec::new(), index == self.count);
        for (number, value) in values.iter().enumerate() {
            check_depth(self.node.depth + 1, value)?;
            let comma: &[u8] = if self.count + number == 0 { b"" } else { b"," };
            append(
                &mut text,
                &if is_last { [comma, &value.text] } else { [&value.text, comma] },
                self.meter,
            )?;
        }
        let at = if is_last { self.end } else { self.start_of(index)? };
        splice(Outcome::Length(self.count + values.len()), at..at, text)
    }

    fn pop(self, index: i64) -> Planned<'static> {
        let Some(last) = self.count.checked_sub(1) else { return Ok((Outcome::Unchanged, None)) };
        let index = (self.absolute(index).max(0) as usize).min(last);
        let (start, next) = (self.start_of(index)?, self.start_of(index + 1)?);
        let mut element = Vec::new();
        append(&mut element, &[&self.node.rest[start..next - 1]], self.meter)?;
        // The last element takes the comma before it along, and any other element the comma after it.
        let range = if index == last { (start - 1).max(1)..self.end } else { start..next };
        splice(Outcome::Value(element), range, &[])
    }

    /// How many elements stay if the array is trimmed to these indexes, and the range of their text.
    pub(crate) fn kept(&self, first: i64, last: i64) -> Result<(usize, Range<usize>), JsonError> {
        let [first, last] = [first, last].map(|index| self.absolute(index).max(0) as usize);
        let kept = first..(last + 1).min(self.count);
        if kept.is_empty() {
            return Ok((0, self.end..self.end));
        }
        Ok((kept.len(), self.start_of(kept.start)?..self.start_of(kept.end)? - 1))
    }

    fn trim(self, first: i64, last: i64) -> Planned<'static> {
        let ((count, kept), mut text) = (self.kept(first, last)?, Vec::new());
        if count > 0 {
            append(&mut text, &[&self.node.rest[kept]], self.meter)?;
        }
        splice(Outcome::Length(count), 1..self.end, text)
    }
}
