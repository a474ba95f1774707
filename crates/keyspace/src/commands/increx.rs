//! `INCREX`, which adds to a number within bounds and sets its TTL in one step, as a rate limit needs it.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_resp::parse_integer;

use super::counters::{Decimal, TEXT_BYTES_MAX};
use super::expiry::{Unit, deadline};
use super::{is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_EXTENSIONS;
use crate::databases::news::Events;
use crate::execution::edit::{Deadline, Edit};
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::values::reply::Reply;

const INCREX: u16 = 304;

/// The cost of parsing and printing the numbers of `BYFLOAT`.
const DECIMALS_NS: u64 = 1_500;

pub(super) static COMMANDS: &[Spec] = &[Spec::write(INCREX, "increx", -2, Keys::FIRST, increx)
    .grows()
    .fast()
    .since("8.8.0")
    .level(LEVEL_OF_EXTENSIONS)
    .group("string")
    .event("incrby")
    .about(
        "key [BYFLOAT increment | BYINT increment] [SATURATE] [LBOUND min] [UBOUND max] \
         [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
        "Adds to a number if the sum is within bounds, and sets when the key expires.",
    )];

/// The two types of numbers. An `i128` holds both: an integer as it is, and a decimal number as in
/// [`Decimal`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum NumberType {
    Integer,
    Decimal,
}

impl NumberType {
    /// Parses a number. A decimal number beyond the range of [`Decimal`] keeps only its order, which suffices
    /// for a bound.
    fn parse(self, text: &[u8]) -> Option<i128> {
        if self == Self::Integer {
            return parse_integer(text).map(i128::from);
        }
        Decimal::parse(text).map(|number| number.0).or_else(|| {
            let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX)?;
            let number = text.parse::<f64>().ok().filter(|number| number.abs() >= 1.0)?;
            let size = if number.is_infinite() { INFINITE } else { INFINITE - 1 };
            Some(if number < 0.0 { -size } else { size })
        })
    }

    /// The bounds if the command gives none.
    fn bounds(self) -> [i128; 2] {
        match self {
            Self::Integer => [i64::MIN.into(), i64::MAX.into()],
            Self::Decimal => [1 - INFINITE, INFINITE - 1],
        }
    }

    /// Chooses between the errors for the two types.
    fn error(self, of_integer: ErrorText, of_decimal: ErrorText) -> ErrorText {
        if self == Self::Integer { of_integer } else { of_decimal }
    }

    /// The text of a number, as the key stores it, and its reply.
    fn written(self, number: i128) -> Result<(String, Reply), CommandError> {
        if self == Self::Integer {
            let number = i64::try_from(number).map_err(|_| ErrorText::AppliedIncrementOverflow)?;
            return Ok((number.to_string(), Reply::Integer(number)));
        }
        let text = Decimal::checked(number).ok_or(ErrorText::DecimalTooLarge)?.to_string();
        let reply = Reply::double(text.parse().map_err(|_| ErrorText::NotAFloat)?);
        Ok((text, reply))
    }
}

/// Stands for the decimal number `inf`.
const INFINITE: i128 = i128::MAX;

#[derive(Default)]
struct Options<'a> {
    increment: Option<(NumberType, i128)>,
    bounds: [Option<&'a [u8]>; 2],
    saturates: bool,
    ttl: Option<(Unit, &'a [u8])>,
    persists: bool,
    /// `ENX`: a key that has a TTL keeps it.
    keeps_ttl: bool,
}

impl<'a> Options<'a> {
    fn parse(mut rest: &'a Args<'a>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while let [option, after @ ..] = rest {
            rest = match after {
                _ if options.take_word(option) => after,
                [value, after @ ..] if options.take_value(option, value)? => after,
                _ => return syntax(),
            };
        }
        if options.persists && (options.keeps_ttl || options.ttl.is_some()) { syntax() } else { Ok(options) }
    }

    /// Returns `false` if the option is unknown or repeated.
    fn take_word(&mut self, option: &[u8]) -> bool {
        let all = [
            ("saturate", &mut self.saturates),
            ("persist", &mut self.persists),
            ("enx", &mut self.keeps_ttl),
        ];
        let found = all.into_iter().find(|(word, _)| is_word(option, word));
        found.is_some_and(|(_, is_set)| !std::mem::replace(is_set, true))
    }

    /// Like [`Options::take_word`], for an option with a value.
    fn take_value(&mut self, option: &[u8], value: &'a [u8]) -> Result<bool, CommandError> {
        if let Some(side) = ["lbound", "ubound"].iter().position(|word| is_word(option, word)) {
            return Ok(self.bounds[side].replace(value).is_none());
        }
        if let Some(unit) = Unit::of(option) {
            return Ok(self.ttl.replace((unit, value)).is_none());
        }
        let numbers = match option {
            _ if self.increment.is_some() => return Ok(false),
            _ if is_word(option, "byint") => NumberType::Integer,
            _ if is_word(option, "byfloat") => NumberType::Decimal,
            _ => return Ok(false),
        };
        let invalid = numbers.error(ErrorText::IncrementNotAnInteger, ErrorText::IncrementNotAFloat);
        let increment = numbers.parse(value).ok_or(invalid)?;
        if increment.abs() == INFINITE {
            return Err(ErrorText::IncrementIsInfinite.into());
        }
        self.increment = Some((numbers, in_range(increment)?));
        Ok(true)
    }

    fn bounds(&self, numbers: NumberType) -> Result<[i128; 2], CommandError> {
        let errors = [
            numbers.error(ErrorText::LowerBoundNotAnInteger, ErrorText::LowerBoundNotAFloat),
            numbers.error(ErrorText::UpperBoundNotAnInteger, ErrorText::UpperBoundNotAFloat),
        ];
        let mut bounds = numbers.bounds();
        for ((bound, given), invalid) in bounds.iter_mut().zip(self.bounds).zip(errors) {
            *bound = given.map_or(Some(*bound), |text| numbers.parse(text)).ok_or(invalid)?;
        }
        if bounds[0] > bounds[1] { Err(ErrorText::BoundsAreReversed.into()) } else { Ok(bounds) }
    }
}

/// Fails for a decimal number that is too large to compute with. Every integer passes.
fn in_range(number: i128) -> Result<i128, CommandError> {
    Decimal::checked(number).map(|_| number).ok_or(ErrorText::DecimalTooLarge.into())
}

/// The number of a key and its deadline (0 = none). A missing key counts as 0.
fn stored(edit: &Edit<'_>, key: &[u8], numbers: NumberType) -> Result<(i128, u64), CommandError> {
    let Some(old) = edit.string(key)? else { return Ok((0, 0)) };
    let number = (old.len() <= TEXT_BYTES_MAX).then(|| numbers.parse(&old.to_bytes())).flatten();
    let number = number.ok_or(numbers.error(ErrorText::NotAnInteger, ErrorText::NotAFloat))?;
    Ok((in_range(number)?, old.meta().deadline_ms))
}

fn increx(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (key, options) = (args[0], Options::parse(&args[1..])?);
    let (numbers, increment) = options.increment.unwrap_or((NumberType::Integer, 1));
    let [least, most] = options.bounds(numbers)?;
    if options.keeps_ttl && options.ttl.is_none() {
        return Err(ErrorText::EnxWithoutTtl.into());
    }
    let due = options.ttl.map(|(unit, time)| deadline(edit, INCREX, unit, time)).transpose()?;
    if numbers == NumberType::Decimal {
        edit.context.charge_ns(DECIMALS_NS)?;
        edit.event = "incrbyfloat";
    }
    let (old, old_deadline_ms) = stored(edit, key, numbers)?;
    let sum = old.saturating_add(increment).clamp(1 - INFINITE, INFINITE - 1);
    let new = sum.clamp(least, most);
    if new != sum && !options.saturates {
        return Ok(Reply::Array(vec![numbers.written(old)?.1, numbers.written(0)?.1]));
    }
    let ((text, reply), (_, applied)) = (numbers.written(new)?, numbers.written(new.saturating_sub(old))?);
    match due.filter(|_| !options.keeps_ttl || old_deadline_ms == 0) {
        Some(due) if edit.is_past(due) => drop(edit.remove(key)?),
        Some(due) => edit.set(key, text.as_bytes(), Deadline::At(due))?,
        None if options.persists && old_deadline_ms != 0 => {
            edit.set(key, text.as_bytes(), Deadline::Never)?;
            edit.happens(key, Events::GENERIC, "persist")?;
        }
        None => edit.set(key, text.as_bytes(), Deadline::Keep)?,
    }
    Ok(Reply::Array(vec![reply, applied]))
}
