//! The functions in expressions. Their results have the same bits on every server, and all times are in UTC.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::Offset;
use quorate_json::Meter;

use super::datum::Datum;
use crate::error::{SearchError, allocate, charge, lack, refuse};
use crate::geo::{POINT_NS, Point};

/// The costs of a call, of each argument, and of each byte in an argument.
const CALL_NS: usize = 150;
const ARGUMENT_NS: usize = 30;
const BYTE_NS: usize = 3;
/// The most bytes that one byte of a format for times produces, and its cost.
const TIME_FORMAT_FACTOR: usize = 64;

type Computed = Result<Datum<'static>, SearchError>;

pub(super) struct Function {
    name: &'static str,
    arity: RangeInclusive<usize>,
    compute: fn(&Invocation<'_>) -> Computed,
}

const fn row(
    name: &'static str,
    arity: RangeInclusive<usize>,
    compute: fn(&Invocation<'_>) -> Computed,
) -> Function {
    Function { name, arity, compute }
}

static FUNCTIONS: &[Function] = &[
    row("abs", 1..=1, |it| Ok(it.math(f64::abs))),
    row("ceil", 1..=1, |it| Ok(it.math(f64::ceil))),
    row("floor", 1..=1, |it| Ok(it.math(f64::floor))),
    row("sqrt", 1..=1, |it| Ok(it.math(f64::sqrt))),
    row("exp", 1..=1, |it| Ok(it.math(libm::exp))),
    row("log", 1..=1, |it| Ok(it.math(libm::log))),
    row("log2", 1..=1, |it| Ok(it.math(libm::log2))),
    row("exists", 1..=1, |it| Ok(Datum::of_bool(!it.arguments[0].is_absent()))),
    row("to_number", 1..=1, |it| it.arguments[0].to_number().map(Datum::Number)),
    row("to_str", 1..=1, |it| {
        it.new_text(it.arguments[0].written(false, it.meter)?.text().unwrap_or_default())
    }),
    row("lower", 1..=1, |it| it.recased(<[u8]>::to_ascii_lowercase)),
    row("upper", 1..=1, |it| it.recased(<[u8]>::to_ascii_uppercase)),
    row("strlen", 1..=1, |it| Ok(Datum::Number(it.text(0)?.len() as f64))),
    row("startswith", 2..=2, |it| Ok(Datum::of_bool(it.text(0)?.starts_with(it.text(1)?)))),
    row("contains", 2..=2, contains),
    row("substr", 3..=3, substring),
    row("format", 1..=usize::MAX, format),
    row("split", 1..=3, split),
    row("timefmt", 1..=2, format_time),
    row("parsetime", 2..=2, parse_time),
    row("minute", 1..=1, |it| {
        Ok(it.of_time(|time| seconds_of(time.date().at(time.hour(), time.minute(), 0, 0))))
    }),
    row("hour", 1..=1, |it| Ok(it.of_time(|time| seconds_of(time.date().at(time.hour(), 0, 0, 0))))),
    row("day", 1..=1, |it| Ok(it.of_time(|time| seconds_of(time.start_of_day())))),
    row("month", 1..=1, |it| Ok(it.of_time(|time| seconds_of(time.first_of_month().start_of_day())))),
    row("year", 1..=1, |it| Ok(it.of_time(|time| time.year().into()))),
    row("monthofyear", 1..=1, |it| Ok(it.of_time(|time| (time.month() - 1).into()))),
    row("dayofyear", 1..=1, |it| Ok(it.of_time(|time| (time.day_of_year() - 1).into()))),
    row("dayofmonth", 1..=1, |it| Ok(it.of_time(|time| time.day().into()))),
    row("dayofweek", 1..=1, |it| Ok(it.of_time(|time| time.weekday().to_sunday_zero_offset().into()))),
    row("geodistance", 2..=4, geo_distance),
];

impl Function {
    pub(super) fn named(name: &str, arguments: usize) -> Result<&'static Self, SearchError> {
        match FUNCTIONS.iter().find(|function| function.name == name) {
            None => lack(format_args!("the function {name}")),
            Some(function) if function.arity.contains(&arguments) => Ok(function),
            Some(Self { arity, .. }) if arguments < *arity.start() => refuse(format_args!(
                "the function {name} has {arguments} arguments, and needs {}",
                arity.start()
            )),
            Some(Self { arity, .. }) => refuse(format_args!(
                "the function {name} has {arguments} arguments, and takes only {}",
                arity.end()
            )),
        }
    }

    pub(super) fn call(&self, arguments: &[Datum<'_>], meter: Meter) -> Computed {
        let bytes: usize = arguments.iter().filter_map(Datum::text).map(<[u8]>::len).sum();
        charge(meter, CALL_NS + arguments.len() * ARGUMENT_NS + bytes * BYTE_NS)?;
        (self.compute)(&Invocation { name: self.name, arguments, meter })
    }
}

/// One call of a function, with as many arguments as the function allows.
struct Invocation<'a> {
    name: &'static str,
    arguments: &'a [Datum<'a>],
    meter: Meter,
}

impl Invocation<'_> {
    fn text(&self, at: usize) -> Result<&[u8], SearchError> {
        let wrong = || {
            refuse(format_args!(
                "Invalid type for argument {} of the function {}: it needs a text",
                at + 1,
                self.name
            ))
        };
        self.arguments[at].text().map_or_else(wrong, Ok)
    }

    fn text_or(&self, at: usize, default: &'static str) -> Result<&[u8], SearchError> {
        if at < self.arguments.len() { self.text(at) } else { Ok(default.as_bytes()) }
    }

    fn new_text(&self, text: &[u8]) -> Computed {
        Datum::copy_of(text, self.meter)
    }

    fn math(&self, compute: fn(f64) -> f64) -> Datum<'static> {
        Datum::Number(self.arguments[0].number().map_or(f64::NAN, compute))
    }

    fn recased(&self, recase: fn(&[u8]) -> Vec<u8>) -> Computed {
        self.arguments[0].text().map_or(Ok(Datum::Null), |text| self.new_text(&recase(text)))
    }

    /// The first argument, as seconds since 1970.
    fn time(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.arguments[0].number().filter(|it| it.is_finite())?.floor() as i64).ok()
    }

    fn of_time(&self, part: fn(DateTime) -> f64) -> Datum<'static> {
        self.time().map_or(Datum::Null, |time| Datum::Number(part(Offset::UTC.to_datetime(time))))
    }
}

fn seconds_of(time: DateTime) -> f64 {
    time.duration_since(Offset::UTC.to_datetime(Timestamp::UNIX_EPOCH)).as_secs() as f64
}

/// How often the second text occurs in the first.
fn contains(call: &Invocation<'_>) -> Computed {
    let [text, part] = [call.text(0)?, call.text(1)?];
    let places = (text.len() + 1).saturating_sub(part.len());
    charge(call.meter, places * (BYTE_NS + part.len() / 16))?;
    Ok(Datum::Number((0..places).filter(|at| text[*at..].starts_with(part)).count() as f64))
}

/// A negative offset counts from the end, and a negative length leaves as many bytes out at the end.
fn substring(call: &Invocation<'_>) -> Computed {
    let place = |at: usize, length: usize| {
        let number = call.arguments[at].to_number()?.trunc();
        Ok::<_, SearchError>(
            (if number < 0.0 { number + length as f64 } else { number } as usize).min(length),
        )
    };
    let text = call.text(0)?;
    let rest = &text[place(1, text.len())?..];
    call.new_text(&rest[..place(2, rest.len())?])
}

fn format(call: &Invocation<'_>) -> Computed {
    let mut values = call.arguments[1..].iter();
    let mut format = call.text(0)?;
    let mut text = Vec::new();
    while let Some(&byte) = format.split_off_first() {
        match (byte == b'%').then(|| format.split_off_first()) {
            None | Some(Some(b'%')) => text.push(byte),
            Some(Some(b's')) => {
                let Some(value) = values.next() else { return refuse("Not enough arguments for format") };
                let written = value.written(false, call.meter)?;
                let part = written.text().unwrap_or(if value.is_absent() { b"(null)" } else { b"" });
                allocate(call.meter, part.len())?;
                text.extend_from_slice(part);
            }
            Some(_) => return refuse("the function format knows only %s and %%"),
        }
    }
    call.new_text(&text)
}

/// The parts between any of the separators, without the given bytes at their ends.
fn split(call: &Invocation<'_>) -> Computed {
    let [text, separators, stripped] = [call.text(0)?, call.text_or(1, ",")?, call.text_or(2, " ")?];
    charge(call.meter, text.len() * (2 * BYTE_NS + (separators.len() + stripped.len()) / 4))?;
    let is_kept = |byte: &u8| !stripped.contains(byte);
    let parts = text.split(|byte| separators.contains(byte));
    let parts =
        parts.filter_map(|part| part.get(part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?));
    Datum::list_of(parts.map(|part| call.new_text(part)), call.meter)
}

fn format_time(call: &Invocation<'_>) -> Computed {
    /// The memory for a shorter format is not charged, because the next row uses it again.
    const SHORT_BYTES: usize = 256;
    let format = call.text_or(1, "%FT%TZ")?;
    charge(call.meter, 2 * CALL_NS + format.len() * TIME_FORMAT_FACTOR)?;
    allocate(call.meter, format.len().saturating_sub(SHORT_BYTES) * TIME_FORMAT_FACTOR)?;
    let Some(time) = call.time() else { return Ok(Datum::Null) };
    let in_c = strtime::Config::new().custom(strtime::PosixCustom::new());
    match strtime::BrokenDownTime::from(time).to_string_with_config(&in_c, format) {
        Ok(text) => call.new_text(text.as_bytes()),
        Err(_) => refuse("the function timefmt needs a format of strftime"),
    }
}

/// Null if the text does not have this format.
fn parse_time(call: &Invocation<'_>) -> Computed {
    let [text, format] = [call.text(0)?, call.text(1)?];
    charge(call.meter, CALL_NS + format.len() * TIME_FORMAT_FACTOR)?;
    let seconds = strtime::parse(format, text).and_then(|parsed| {
        parsed
            .to_timestamp()
            .map(|it| it.as_second() as f64)
            .or_else(|_| parsed.to_datetime().map(seconds_of))
    });
    Ok(seconds.map_or(Datum::Null, Datum::Number))
}

/// The meters between two places, each of which is one text or two numbers.
fn geo_distance(call: &Invocation<'_>) -> Computed {
    charge(call.meter, 2 * POINT_NS)?;
    let mut arguments = call.arguments.iter();
    let mut next_point = || {
        let first = arguments.next()?;
        match first.number() {
            Some(longitude) => Point::of_degrees(longitude, arguments.next()?.number()?),
            None => Point::parse(first.text()?),
        }
    };
    let points = next_point().zip(next_point()).filter(|_| arguments.next().is_none());
    Ok(Datum::Number(points.map_or(f64::NAN, |(one, other)| (one.meters_to(other) * 100.0).round() / 100.0)))
}
