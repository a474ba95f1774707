//! The parser of queries. This file has the operators, and `query/` the conditions on each type of field.
//!
//! The two dialects differ in how far an operator reaches:
//!
//! | query | dialect 1 | dialect 2 |
//! |---|---|---|
//! | `(a) (b) \| (c)` | `a (b \| c)` | `(a b) \| c` |
//! | `-a b` | `-(a b)` | `(-a) b` |
//! | `@f:a b \| c` | `@f:((a b) \| c)` | `((@f:a) b) \| c` |

mod fields;
mod phrases;
mod quotes;
mod values;
mod vectors;

use std::collections::BTreeMap;

use quorate_json::Meter;

use crate::condition::Condition;
use crate::definition::Definition;
use crate::error::{SearchError, allocate, charge, lack, refuse, shown};
use crate::text::{COMPARISON_NS, Phrase, is_in_word, reading_ns, take_while};
use crate::vector::Probe;
use crate::words::{amount, upper};
use crate::{QUERY_BYTES_MAX, QUERY_NESTING_MAX};
use fields::Scope;

/// The memory of a condition besides its texts.
const CONDITION_BYTES: usize = 512;

/// The options of a search that decide what its query means.
#[derive(Default)]
pub(crate) struct QueryOptions<'a> {
    pub(crate) is_dialect_2: bool,
    pub(crate) is_verbatim: bool,
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    /// The arguments of each option `FILTER` and `GEOFILTER`.
    pub(crate) ranges: Vec<[&'a [u8]; 3]>,
    pub(crate) circles: Vec<[&'a [u8]; 5]>,
}

impl<'a> QueryOptions<'a> {
    pub(crate) fn parameter(&self, name: &[u8]) -> Result<&'a [u8], SearchError> {
        let unknown = || refuse(format_args!("No such parameter `{}`: pass it with PARAMS", shown(name)));
        self.parameters.get(name).copied().map_or_else(unknown, Ok)
    }
}

/// A parsed query.
#[derive(Debug)]
pub(crate) struct Query<'a> {
    /// The parts of the query that have no phrase. Scores are relative to the documents that match these.
    pub(crate) filter: Condition<'a>,
    /// The other parts.
    pub(crate) text: Condition<'a>,
    pub(crate) phrases: Vec<Phrase>,
    /// The distances that each hit gets, with their names. That of `KNN` is the first.
    pub(crate) distances: Vec<(Probe<'a>, Vec<u8>)>,
    /// With `KNN`: how many of the nearest documents are hits.
    pub(crate) nearest: Option<usize>,
}

/// `None` for a part that has only bare stop words, and counts as if it were not there.
type Parsed<'a> = Result<Option<Condition<'a>>, SearchError>;

struct Parser<'a, 'b> {
    rest: &'a [u8],
    whole: &'a [u8],
    /// The offset of the last `'` that can close a quotation; 0 if there is none.
    last_quote: usize,
    definition: &'a Definition,
    options: &'b QueryOptions<'a>,
    scope: Scope,
    /// The number of bare stop words that were left out.
    dropped_words: usize,
    nesting: usize,
    phrases: Vec<Phrase>,
    distances: Vec<(Probe<'a>, Vec<u8>)>,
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
        let mut parser = Parser {
            rest: text,
            whole: text,
            last_quote: quotes::last_closing(text),
            definition,
            options,
            scope: Scope::of_query(definition),
            dropped_words: 0,
            nesting: 0,
            phrases: Vec::new(),
            distances: Vec::new(),
            meter,
        };
        let condition = if parser.peek().is_some() { parser.expression()? } else { None };
        let nearest = if parser.takes("=>") { Some(parser.nearest()?) } else { None };
        if parser.peek().is_some() {
            return parser.fail("the end of the query");
        }
        let mut filter = parser.filters_of_options()?;
        let mut text = Vec::new();
        let condition = condition.unwrap_or(Condition::NONE);
        condition.each_part(&mut |part| if part.has_phrase() { text.push(part) } else { filter.push(part) });
        // A distance costs more than any other condition.
        filter.sort_by_key(|part| matches!(part, Condition::Near(..)));
        let Parser { phrases, distances, .. } = parser;
        Ok(Self { filter: Condition::And(filter), text: Condition::And(text), phrases, distances, nearest })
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
                [b'\'', ..] if self.opens_single_quote() => return Some(b'\''),
                [byte, ..] if is_in_word(byte) || b"\"$%()*-:;@[]{|}~".contains(&byte) => return Some(byte),
                [_, ref rest @ ..] => self.rest = rest,
                [] => return None,
            }
        }
    }

    fn offset(&self) -> usize {
        self.whole.len() - self.rest.len()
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
        let (offset, near) = (self.offset(), shown(&self.rest[..self.rest.len().min(20)]));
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
        self.parameter_named(name)
    }

    fn parameter_named(&self, name: &[u8]) -> Result<&'a [u8], SearchError> {
        let value = self.options.parameter(name)?;
        allocate(self.meter, value.len()).map(|()| value)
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
        } else if self.takes("-") {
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
}
