//! Parses the conditions on tags and numbers. As in Redis, nothing matches if the index has no such field.

use std::collections::BTreeSet;

use super::phrases::{NEEDS_INDEXEMPTY, WILDCARDS};
use super::{CONDITION_BYTES, Parser};
use crate::condition::Condition;
use crate::error::{SearchError, allocate, charge, lack, refuse};
use crate::field::{Field, FieldFlag, FieldType};
use crate::text::{Pattern, reading_ns, take_while, unescaped};
use crate::words::number;

/// The result of [`Parser::field`].
pub(super) type Named<'a> = Option<(u8, &'a Field)>;

impl<'a> Parser<'a, '_> {
    /// The condition after `@field:{`.
    pub(super) fn tags(&mut self, field: Named<'a>) -> Result<Condition<'a>, SearchError> {
        let mut given = vec![self.tag()?];
        while self.takes("|") {
            given.push(self.tag()?);
        }
        self.expect("}")?;
        let Some((number, field)) = field.filter(|(_, it)| matches!(it.field_type, FieldType::Tag(_))) else {
            return Ok(Condition::NONE);
        };
        let (mut tags, mut patterns) = (BTreeSet::new(), Vec::new());
        for Pattern { text, stars } in given {
            charge(self.meter, reading_ns(&text))?;
            match (field.comparable(&text).into_owned(), stars) {
                (text, [false, false]) if text.is_empty() && !field.has(FieldFlag::IndexEmpty) => {
                    return refuse(NEEDS_INDEXEMPTY);
                }
                (text, [false, false]) => drop(tags.insert(text)),
                (text, stars) => patterns.push(Pattern { text, stars }),
            }
        }
        Ok(Condition::Tags(number, tags, patterns))
    }

    fn tag(&mut self) -> Result<Pattern, SearchError> {
        allocate(self.meter, CONDITION_BYTES)?;
        let is_suffix = self.takes("*");
        let text = if self.takes("$") {
            self.parameter()?.to_vec()
        } else if self.takes("\"") {
            unescaped(self.quoted()?).into_owned()
        } else if self.rest.starts_with(b"w'") {
            return lack(WILDCARDS);
        } else {
            self.plain_tag()?
        };
        Ok(Pattern { text, stars: [is_suffix, self.takes("*")] })
    }

    /// White space without a backslash counts as one space between words, and as none at the end.
    fn plain_tag(&mut self) -> Result<Vec<u8>, SearchError> {
        let mut words = Vec::new();
        while let word @ [_, ..] =
            take_while(&mut self.rest, |it| !it.is_ascii_whitespace() && !b"{|}*".contains(&it))
        {
            words.push(unescaped(word));
            self.rest = self.rest.trim_ascii_start();
        }
        if words.is_empty() { self.fail("a tag") } else { Ok(words.join(&b' ')) }
    }

    /// The condition after `@field:[`.
    pub(super) fn range(&mut self, field: Named<'a>) -> Result<Condition<'a>, SearchError> {
        if self.takes("VECTOR_RANGE") {
            return self.near(field);
        }
        if field.is_some_and(|(_, it)| matches!(it.field_type, FieldType::Geo)) {
            return lack("geo filters");
        }
        let low = self.bound()?;
        if self.takes("]") {
            return Ok(between(field, low, low));
        }
        self.takes(",");
        let high = self.bound()?;
        self.expect("]").map(|()| between(field, low, high))
    }

    /// The condition after `@field`, such as `>= 5`.
    pub(super) fn comparison(&mut self, field: Named<'a>) -> Result<Condition<'a>, SearchError> {
        let Some(operator) = ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|it| self.takes(it)) else {
            return self.fail("`:` or a comparison");
        };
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
        let Some(number) = number(self.argument()?) else {
            self.rest = before;
            return self.fail("a number");
        };
        Ok(Bound { number: if is_negative { -number } else { number }, is_excluded })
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
        (Some((number, Field { field_type: FieldType::Numeric, .. })), Some(low), Some(high))
            if low <= high =>
        {
            Condition::Range(number, low..=high)
        }
        _ => Condition::NONE,
    }
}
