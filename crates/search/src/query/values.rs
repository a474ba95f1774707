//! Parses the conditions on tags, numbers and coordinates.

use std::collections::BTreeSet;

use super::fields::Named;
use super::phrases::NEEDS_INDEXEMPTY;
use super::{CONDITION_BYTES, Parser};
use crate::condition::Condition;
use crate::error::{SearchError, allocate, charge, lack, refuse, shown};
use crate::field::FieldFlag;
use crate::geo::Circle;
use crate::pattern::{Form, Pattern};
use crate::text::{reading_ns, take_while, unescaped};
use crate::words::number;

impl<'a> Parser<'a, '_> {
    /// The condition after `@field:{`.
    pub(super) fn tags(&mut self, field: Named<'a>) -> Result<Condition<'a>, SearchError> {
        let mut given = vec![self.tag()?];
        while self.takes("|") {
            given.push(self.tag()?);
        }
        self.expect("}")?;
        let Some((number, field)) = self.of_type(field, "TAG")? else {
            return Ok(Condition::NONE);
        };
        let (mut tags, mut patterns) = (BTreeSet::new(), Vec::new());
        for Pattern { text, form } in given {
            charge(self.meter, reading_ns(&text))?;
            match (field.comparable(&text).into_owned(), form) {
                (text, Form::Whole) if text.is_empty() && !field.has(FieldFlag::IndexEmpty) => {
                    return refuse(NEEDS_INDEXEMPTY);
                }
                (text, Form::Whole) => drop(tags.insert(text)),
                (text, form) => patterns.push(Pattern { text, form }),
            }
        }
        Ok(Condition::Tags(number, tags, patterns))
    }

    fn tag(&mut self) -> Result<Pattern, SearchError> {
        allocate(self.meter, CONDITION_BYTES)?;
        let has_first_star = self.takes("*");
        if !has_first_star && let Some(pattern) = self.wildcard()? {
            return Ok(Pattern { text: pattern.into(), form: Form::Wildcard });
        }
        let given = if self.rest.starts_with(b"$") { self.only_parameter()? } else { self.quoted_tag()? };
        let text = match given {
            Some(given) => charge(self.meter, given.len()).map(|()| unescaped(given).into_owned())?,
            None => self.plain_tag()?,
        };
        Ok(Pattern { text, form: Form::of_stars(has_first_star, self.takes("*")) })
    }

    /// The value of the parameter that follows, unless further words belong to the same tag.
    fn only_parameter(&mut self) -> Result<Option<&'a [u8]>, SearchError> {
        let before = self.rest;
        let value = self.argument()?;
        if self.rest.starts_with(b" ") && !matches!(self.rest.trim_ascii_start(), [b'|' | b'}' | b'*', ..]) {
            self.rest = before;
            return Ok(None);
        }
        Ok(Some(value))
    }

    /// White space without a backslash counts as one space between words, and as none at the end.
    fn plain_tag(&mut self) -> Result<Vec<u8>, SearchError> {
        let mut words = Vec::new();
        while let word @ [_, ..] =
            take_while(&mut self.rest, |it| !it.is_ascii_whitespace() && !b"{|}*".contains(&it))
        {
            // A `$` before another name belongs to the tag, as in `{from $5}`.
            let parameter = word.strip_prefix(b"$").filter(|name| self.options.parameters.contains_key(name));
            words.push(unescaped(parameter.map_or(Ok(word), |name| self.parameter_named(name))?));
            self.rest = self.rest.trim_ascii_start();
        }
        if words.is_empty() { self.fail("a tag") } else { Ok(words.join(&b' ')) }
    }

    /// The condition after `@field:[`.
    pub(super) fn range(&mut self, field: Named<'a>) -> Result<Condition<'a>, SearchError> {
        if self.takes("VECTOR_RANGE") {
            return self.near(field);
        }
        if ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].into_iter().any(|it| self.takes(it)) {
            return lack("GEOSHAPE");
        }
        let first = self.bound()?;
        if !(first.is_excluded && self.options.is_dialect_2) && self.takes("]") {
            return self.numbers(field, first, first);
        }
        self.takes(",");
        let second = self.bound()?;
        if self.takes("]") {
            return self.numbers(field, first, second);
        }
        self.takes(",");
        let radius = self.bound()?;
        self.takes(",");
        let circle = Circle::new([first, second, radius].map(|it| it.number), self.argument()?)?;
        self.expect("]").and_then(|()| self.within(field, circle))
    }

    fn numbers(&self, field: Named<'a>, low: Bound, high: Bound) -> Result<Condition<'a>, SearchError> {
        let field = self.of_type(field, "NUMERIC")?;
        if self.options.is_dialect_2 && low.number > high.number {
            return refuse(format_args!(
                "Invalid numeric range (min > max): [{:?} {:?}]. Write the lower bound first",
                low.number, high.number
            ));
        }
        Ok(between(field, low, high))
    }

    fn within(&self, field: Named<'a>, circle: Circle) -> Result<Condition<'a>, SearchError> {
        Ok(self
            .of_type(field, "GEO")?
            .map_or(Condition::NONE, |(number, _)| Condition::Within(number, circle)))
    }

    /// The conditions of the options `FILTER` and `GEOFILTER`.
    pub(super) fn filters_of_options(&self) -> Result<Vec<Condition<'a>>, SearchError> {
        let bound = |text: &[u8]| {
            let wrong = || refuse(format_args!("FILTER and GEOFILTER need numbers, not `{}`", shown(text)));
            Bound::parse(text).map_or_else(wrong, Ok)
        };
        let ranges = self.options.ranges.iter().map(|[name, low, high]| {
            self.numbers(self.field_named(name, "in FILTER")?, bound(low)?, bound(high)?)
        });
        let circles = self.options.circles.iter().map(|[name, longitude, latitude, radius, unit]| {
            let numbers = [bound(longitude)?, bound(latitude)?, bound(radius)?].map(|it| it.number);
            self.within(self.field_named(name, "in GEOFILTER")?, Circle::new(numbers, unit)?)
        });
        ranges.chain(circles).collect()
    }

    /// The condition after `@field`, such as `>= 5`.
    pub(super) fn comparison(&mut self, field: Named<'a>) -> Result<Condition<'a>, SearchError> {
        let Some(operator) = ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|it| self.takes(it)) else {
            return self.fail("`:` or a comparison");
        };
        let field = self.of_type(field, "NUMERIC")?;
        let bound = Bound { is_excluded: !operator.ends_with('='), ..self.bound()? };
        let end = |number| Bound { number, is_excluded: false };
        Ok(match operator {
            "==" => between(field, bound, bound),
            "!=" => Condition::Not(Box::new(between(field, bound, bound))),
            ">=" | ">" => between(field, bound, end(f64::INFINITY)),
            _ => between(field, end(f64::NEG_INFINITY), bound),
        })
    }

    fn bound(&mut self) -> Result<Bound, SearchError> {
        let (is_excluded, is_negative) = (self.takes("("), !self.takes("+") && self.takes("-"));
        let before = self.rest;
        let Some(Bound { number, is_excluded: is_marked }) = Bound::parse(self.argument()?) else {
            self.rest = before;
            return self.fail("a number");
        };
        Ok(Bound {
            number: if is_negative { -number } else { number },
            is_excluded: is_excluded || is_marked,
        })
    }

    /// The condition after `ismissing(`.
    pub(super) fn missing(&mut self) -> Result<Condition<'a>, SearchError> {
        self.expect("@")?;
        let before = self.rest;
        let Some((number, _)) = self.field()?.filter(|(_, field)| field.has(FieldFlag::IndexMissing)) else {
            self.rest = before;
            return self.fail("a field with `INDEXMISSING`");
        };
        self.expect(")").map(|()| Condition::Missing(number))
    }
}

#[derive(Clone, Copy)]
struct Bound {
    number: f64,
    is_excluded: bool,
}

impl Bound {
    fn parse(text: &[u8]) -> Option<Self> {
        let bare = text.strip_prefix(b"(");
        Some(Self { number: number(bare.unwrap_or(text))?, is_excluded: bare.is_some() })
    }

    /// The outermost number of the range. `None` if the range begins beyond an infinity.
    fn included(self, inwards: fn(f64) -> f64) -> Option<f64> {
        if self.is_excluded {
            Some(inwards(self.number)).filter(|it| *it != self.number)
        } else {
            Some(self.number)
        }
    }
}

fn between(field: Named<'_>, low: Bound, high: Bound) -> Condition<'_> {
    match (field, low.included(f64::next_up), high.included(f64::next_down)) {
        (Some((number, _)), Some(low), Some(high)) if low <= high => Condition::Range(number, low..=high),
        _ => Condition::NONE,
    }
}
