//! The parser of queries. This file has the operators, and `query/` the conditions on each type of field.
//!
//! The two dialects differ in how far an operator reaches:
//!
//! | query | dialect 1 | dialect 2 |
//! |---|---|---|
//! | `(a) (b) \| (c)` | `a (b \| c)` | `(a b) \| c` |
//! | `-a b` | `-(a b)` | `(-a) b` |
//! | `@f:a b \| c` | `@f:((a b) \| c)` | `((@f:a) b) \| c` |

mod phrases;
mod values;
mod vectors;

use std::collections::BTreeMap;

use quorate_json::Meter;

use crate::condition::Condition;
use crate::definition::Definition;
use crate::error::{SearchError, allocate, charge, lack, refuse, shown};
use crate::field::{Field, FieldFlag, FieldType};
use crate::text::{COMPARISON_NS, Phrase, is_in_word, reading_ns, take_while, unescaped};
use crate::vector::Probe;
use crate::words::{amount, upper};
use crate::{QUERY_BYTES_MAX, QUERY_NESTING_MAX};

/// The memory of a condition besides its texts.
const CONDITION_BYTES: usize = 512;

/// The options of a search that decide what its query means.
#[derive(Default)]
pub(crate) struct QueryOptions<'a> {
    pub(crate) is_dialect_2: bool,
    pub(crate) is_verbatim: bool,
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
}

/// A parsed query.
#[derive(Debug)]
pub(crate) struct Query<'a> {
    /// The parts of the query that have no phrase. Scores are relative to the documents that match these.
    pub(crate) filter: Condition<'a>,
    /// The other parts.
    pub(crate) text: Condition<'a>,
    pub(crate) phrases: Vec<Phrase>,
    /// The distance that each hit gets, and its name.
    pub(crate) distance: Option<(Probe<'a>, Vec<u8>)>,
    /// With `KNN`: how many of the nearest documents are hits.
    pub(crate) nearest: Option<usize>,
}

/// `None` for a part that has only stop words, and counts as if it were not there.
type Parsed<'a> = Result<Option<Condition<'a>>, SearchError>;

struct Parser<'a, 'b> {
    rest: &'a [u8],
    length: usize,
    definition: &'a Definition,
    options: &'b QueryOptions<'a>,
    /// The fields in which words are searched at this place.
    text_fields: Vec<u8>,
    nesting: usize,
    phrases: Vec<Phrase>,
    distance: Option<(Probe<'a>, Vec<u8>)>,
    meter: Meter,
}

impl<'a> Query<'a> {
    pub(crate) fn parse(
        text: &'a [u8],
        definition: &'a Definition,
        options: &QueryOptions<'a>,
        meter: Meter,
    ) -> Result<Self, SearchError> {
        let length = text.len();
        if length > QUERY_BYTES_MAX {
            return refuse(format_args!("the query has {length} bytes, the limit is {QUERY_BYTES_MAX}"));
        }
        charge(meter, 2 * reading_ns(text))?;
        let is_text = |it: &Field| matches!(it.field_type, FieldType::Text(_)) && !it.has(FieldFlag::NoIndex);
        let text_fields = definition.numbered().filter(|(_, it)| is_text(it)).map(|(at, _)| at).collect();
        let (phrases, distance) = Default::default();
        let mut parser = Parser {
            rest: text,
            length,
            definition,
            options,
            text_fields,
            nesting: 0,
            phrases,
            distance,
            meter,
        };
        let condition = if parser.peek().is_some() { parser.expression()? } else { None };
        let nearest = if parser.takes("=>") { Some(parser.nearest()?) } else { None };
        if parser.peek().is_some() {
            return parser.fail("the end of the query");
        }
        let (mut filter, mut text) = (Vec::new(), Vec::new());
        let condition = condition.unwrap_or(Condition::NONE);
        condition.each_part(&mut |part| if part.has_phrase() { text.push(part) } else { filter.push(part) });
        // A distance costs more than any other condition.
        filter.sort_by_key(|part| matches!(part, Condition::Near(..)));
        let Parser { phrases, distance, .. } = parser;
        Ok(Self { filter: Condition::And(filter), text: Condition::And(text), phrases, distance, nearest })
    }
}

fn joined<'a>(
    mut parts: Vec<Condition<'a>>,
    join: fn(Vec<Condition<'a>>) -> Condition<'a>,
) -> Option<Condition<'a>> {
    if parts.len() > 1 { Some(join(parts)) } else { parts.pop() }
}

impl<'a> Parser<'a, '_> {
    /// The next byte that has a meaning. Other punctuation separates words, as it does in texts.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.rest {
                [b'=', b'>', ..] => return Some(b'='),
                [byte, ..] if is_in_word(byte) || b"\"$%()*-:;@[]{|}~".contains(&byte) => return Some(byte),
                [_, ref rest @ ..] => self.rest = rest,
                [] => return None,
            }
        }
    }

    /// Skips white space and this text, if it follows.
    fn takes(&mut self, text: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.takes_adjacent(text)
    }

    fn takes_adjacent(&mut self, text: &str) -> bool {
        let is_next = self.rest.get(..text.len()).is_some_and(|it| it.eq_ignore_ascii_case(text.as_bytes()));
        self.rest = &self.rest[if is_next { text.len() } else { 0 }..];
        is_next
    }

    fn expect(&mut self, text: &str) -> Result<(), SearchError> {
        if self.takes(text) { Ok(()) } else { self.fail(&format!("`{text}`")) }
    }

    fn fail<T>(&self, expected: &str) -> Result<T, SearchError> {
        let (offset, near) = (self.length - self.rest.len(), shown(&self.rest[..self.rest.len().min(20)]));
        refuse(format_args!("Syntax error at offset {offset} near `{near}`: expected {expected}"))
    }

    fn name(&mut self) -> Result<&'a [u8], SearchError> {
        match take_while(&mut self.rest, is_in_word) {
            [] => self.fail("a name"),
            name => Ok(name),
        }
    }

    /// The value of the parameter whose name follows.
    fn parameter(&mut self) -> Result<&'a [u8], SearchError> {
        let name = self.name()?;
        let Some(value) = self.options.parameters.get(name) else {
            return refuse(format_args!("No such parameter `{}`: pass it with PARAMS", shown(name)));
        };
        allocate(self.meter, value.len()).map(|()| *value)
    }

    /// A number, a word, or the value of a parameter.
    fn argument(&mut self) -> Result<&'a [u8], SearchError> {
        if self.takes("$") {
            return self.parameter();
        }
        match take_while(&mut self.rest, |byte| is_in_word(byte) || b"+-.".contains(&byte)) {
            [] => self.fail("a value"),
            argument => Ok(argument),
        }
    }

    /// The field whose name follows. `None` if the index cannot search such a field.
    fn field(&mut self) -> Result<Option<(u8, &'a Field)>, SearchError> {
        let name = unescaped(self.name()?);
        charge(self.meter, self.definition.fields.len() * COMPARISON_NS)?;
        Ok(self.definition.field(&name).filter(|(_, field)| !field.has(FieldFlag::NoIndex)))
    }

    fn expression(&mut self) -> Parsed<'a> {
        match self.options.is_dialect_2 {
            true => self.union(|parser| parser.intersection(Self::operand, b"")),
            false => self.reach(b""),
        }
    }

    /// What `-` and `~` apply to. In dialect 1, that is everything up to one of the bytes `ends`.
    fn reach(&mut self, ends: &[u8]) -> Parsed<'a> {
        match self.options.is_dialect_2 {
            true => self.operand(),
            false => self.intersection(|parser| parser.union(Self::operand), ends),
        }
    }

    fn union(&mut self, part: fn(&mut Self) -> Parsed<'a>) -> Parsed<'a> {
        let mut parts = Vec::from_iter(part(self)?);
        while self.peek().is_some() && self.takes("|") {
            parts.extend(part(self)?);
        }
        Ok(joined(parts, Condition::Or))
    }

    fn intersection(&mut self, part: fn(&mut Self) -> Parsed<'a>, ends: &[u8]) -> Parsed<'a> {
        let mut parts = Vec::from_iter(part(self)?);
        while self.peek().is_some_and(|byte| !b")|=".contains(&byte) && !ends.contains(&byte)) {
            parts.extend(part(self)?);
        }
        Ok(joined(parts, Condition::And))
    }

    /// A condition with its attributes. All recursion passes through this function.
    fn operand(&mut self) -> Parsed<'a> {
        if self.nesting == QUERY_NESTING_MAX {
            return refuse(format_args!(
                "the query has more than {QUERY_NESTING_MAX} levels of parentheses and operators"
            ));
        }
        allocate(self.meter, CONDITION_BYTES)?;
        let first_phrase = self.phrases.len();
        self.nesting += 1;
        let condition = self.plain_operand()?;
        self.nesting -= 1;
        for (name, value) in self.attributes()? {
            match (&*name, &condition) {
                ("WEIGHT", _) => self.weigh(first_phrase, amount(value, "$weight")?)?,
                (_, Some(Condition::Near(probe, _))) => self.vector_attribute(*probe, &name, value)?,
                _ => return lack(format_args!("the attribute ${name} at this place")),
            }
        }
        Ok(condition)
    }

    fn weigh(&mut self, first_phrase: usize, weight: f64) -> Result<(), SearchError> {
        self.phrases[first_phrase..].iter_mut().for_each(|phrase| phrase.weight *= weight);
        charge(self.meter, (self.phrases.len() - first_phrase) * COMPARISON_NS)
    }

    fn plain_operand(&mut self) -> Parsed<'a> {
        let first_phrase = self.phrases.len();
        self.peek();
        if self.takes("(") {
            let inner = self.expression()?;
            self.expect(")").map(|()| inner)
        } else if !matches!(self.rest, [b'-', b'0'..=b'9', ..]) && self.takes("-") {
            let inner = self.reach(b"-~\"")?;
            self.weigh(first_phrase, 0.0).map(|()| inner.map(|it| Condition::Not(Box::new(it))))
        } else if self.takes("~") {
            // The phrases of an optional part stay, and count for the score.
            Ok(self.reach(b"~")?.map(|_| Condition::ALL))
        } else if self.takes("@") {
            self.of_field()
        } else if self.takes("ismissing(") {
            self.missing().map(Some)
        } else {
            self.text()
        }
    }

    /// The condition after `@`.
    fn of_field(&mut self) -> Parsed<'a> {
        let mut fields = vec![self.field()?];
        while self.takes("|") {
            fields.push(self.field()?);
        }
        match (self.takes(":"), &fields[..]) {
            (false, [field]) => return self.comparison(*field).map(Some),
            (false, _) => return self.fail("`:`"),
            (true, [field]) if self.takes("{") => return self.tags(*field).map(Some),
            (true, [field]) if self.takes("[") => return self.range(*field).map(Some),
            (true, _) => {}
        }
        let outer = self.text_fields.clone();
        self.text_fields.retain(|number| fields.iter().flatten().any(|(named, _)| named == number));
        let inner = if self.options.is_dialect_2 { self.operand() } else { self.union(Self::operand) };
        self.text_fields = outer;
        inner
    }

    /// Reads `=> { $name: value; … }`, if that follows. The names are in upper case.
    fn attributes(&mut self) -> Result<Vec<(String, &'a [u8])>, SearchError> {
        let (before, mut attributes) = (self.rest.trim_ascii_start(), Vec::new());
        if !(self.takes("=>") && self.takes("{")) {
            self.rest = before;
            return Ok(attributes);
        }
        while !self.takes("}") {
            allocate(self.meter, CONDITION_BYTES)?;
            self.expect("$")?;
            let name = upper(self.name()?);
            self.expect(":")?;
            attributes.push((name, self.argument()?));
            self.takes(";");
        }
        Ok(attributes)
    }

    /// The text up to the closing quotation mark, with its backslashes.
    fn quoted(&mut self) -> Result<&'a [u8], SearchError> {
        let text = take_while(&mut self.rest, |byte| byte != b'"');
        self.expect("\"").map(|()| text)
    }
}
