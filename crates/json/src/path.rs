//! Reads paths in the dialect of Redis, which differs from RFC 9535.
//!
//! A path that is `$`, or begins with `$.` or `$[`, is a `JSONPath`. Any other path is a *legacy path*: the
//! same syntax without the `$`, and without the first dot if the client likes.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::error::JsonError;
use crate::meter::Meter;
use crate::parse::parse;
use crate::regex::Regex;
use crate::strings::{quoted, read_escape};
use crate::{NESTING_MAX, PATH_BYTES_MAX};

/// The work and the memory for each byte of a path.
const BYTE_NS: u64 = 30;
const BYTE_BYTES: usize = 64;

/// A path whose syntax is correct.
#[derive(Debug)]
pub struct Path {
    pub(crate) steps: Vec<Step>,
    is_legacy: bool,
}

/// One step from each value that the earlier steps have found.
#[derive(Debug)]
pub(crate) enum Step {
    /// `.a` or `["a","b"]`, with the canonical texts of the names.
    Names(Vec<Vec<u8>>),
    /// `[0,-1]`.
    Indexes(Vec<i64>),
    /// `[start:end:step]`.
    Slice { start: i64, end: i64, step: usize },
    /// `.*` or `[*]`.
    Children,
    /// `..`: the value, and all values inside it. Another step follows. Only a filter of the first edition
    /// can find something in a scalar, which is a value that is neither an array nor an object.
    Descendants { has_scalars: bool },
    /// `[?(…)]`.
    Filter(Box<Filter>),
}

#[derive(Debug)]
pub(crate) enum Filter {
    /// Filters that are joined by `||`, each of which consists of filters that are joined by `&&`.
    AnyOfAll(Vec<Vec<Filter>>),
    Exists(Term),
    Compare(Term, Comparison, Term),
    /// `=~`. The regular expression is compiled in advance if the second term is a literal.
    Matches(Term, Term, Option<Regex>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug)]
pub(crate) enum Term {
    /// A canonical text.
    Literal(Vec<u8>),
    /// `@`, and steps from there.
    Current(Vec<Step>),
    /// `$`, and steps from there.
    Root(Vec<Step>),
}

impl Path {
    /// Reads a `JSONPath` or a legacy path.
    ///
    /// # Errors
    /// If the path is malformed or too large, or exceeds the budget.
    pub fn parse(text: &[u8], meter: Meter) -> Result<Self, JsonError> {
        let is_legacy = Self::is_legacy_text(text);
        if text == b"$" || text == b"." {
            return Ok(Self { steps: Vec::new(), is_legacy });
        }
        if text.len() > PATH_BYTES_MAX {
            return Err(JsonError::PathTooLarge);
        }
        meter.charge(text.len() as u64 * BYTE_NS)?;
        meter.allocate(text.len() * BYTE_BYTES)?;
        let text =
            std::str::from_utf8(text).map_err(|error| JsonError::PathSyntax(error.valid_up_to() + 1))?;
        let rest = if is_legacy { text } else { &text[1..] };
        let mut reader = Reader { length: text.len(), rest, nesting: 0, meter };
        let steps = reader.steps()?;
        reader.skip_spaces();
        if reader.rest.is_empty() && !steps.is_empty() {
            Ok(Self { steps, is_legacy })
        } else {
            reader.fail()
        }
    }

    /// Whether a path with this text is a legacy path.
    pub fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// Whether this is a legacy path, for which commands reply with one result instead of an array.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether the path is `$` or `.`.
    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }
}

struct Reader<'a> {
    length: usize,
    rest: &'a str,
    nesting: usize,
    meter: Meter,
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || !character.is_ascii() || "#$%+-/:^_`~".contains(character)
}

impl<'a> Reader<'a> {
    fn fail<T>(&self) -> Result<T, JsonError> {
        Err(JsonError::PathSyntax(self.length - self.rest.len() + 1))
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start_matches(' ');
    }

    fn take(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), JsonError> {
        if self.take(token) { Ok(()) } else { self.fail() }
    }

    fn take_while(&mut self, is_wanted: fn(char) -> bool) -> &'a str {
        self.skip_spaces();
        let (taken, rest) =
            self.rest.split_at(self.rest.find(|it| !is_wanted(it)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn steps(&mut self) -> Result<Vec<Step>, JsonError> {
        let mut steps = Vec::new();
        loop {
            let is_descent = self.take("..");
            let has_dot = is_descent || self.take(".");
            let step = if self.take("[") {
                let step = self.inside_brackets()?;
                self.expect("]")?;
                step
            } else if !has_dot && !steps.is_empty() {
                return Ok(steps);
            } else if self.take("*") {
                Step::Children
            } else {
                match self.take_while(is_in_name) {
                    "" if has_dot => return self.fail(),
                    "" => return Ok(steps),
                    name => Step::Names(vec![quoted(name)]),
                }
            };
            if is_descent {
                let has_scalars = self.meter.is_first_edition() && matches!(step, Step::Filter(_));
                steps.push(Step::Descendants { has_scalars });
            }
            steps.push(step);
        }
    }

    fn inside_brackets(&mut self) -> Result<Step, JsonError> {
        if self.take("*") {
            return Ok(Step::Children);
        }
        if self.take("?") {
            return Ok(Step::Filter(Box::new(self.filter()?)));
        }
        if self.rest.starts_with(['"', '\'']) {
            let mut names = vec![quoted(&self.string(false)?)];
            while self.take(",") {
                names.push(quoted(&self.string(false)?));
            }
            return Ok(Step::Names(names));
        }
        let first = self.integer()?;
        if self.take(":") {
            let end = self.integer()?.unwrap_or(i64::MAX);
            let step = if self.take(":") { self.integer()? } else { None };
            let Ok(step @ 1..) = usize::try_from(step.unwrap_or(1)) else { return self.fail() };
            return Ok(Step::Slice { start: first.unwrap_or(0), end, step });
        }
        let mut indexes = vec![first];
        while self.take(",") {
            indexes.push(self.integer()?);
        }
        indexes.into_iter().collect::<Option<_>>().map_or_else(|| self.fail(), |all| Ok(Step::Indexes(all)))
    }

    /// As in Redis, a number beyond 64 bits stands for the closest number that fits.
    fn integer(&mut self) -> Result<Option<i64>, JsonError> {
        let text = self.take_while(|it| it.is_ascii_digit() || it == '-');
        let (digits, closest) = text.strip_prefix('-').map_or((text, i64::MAX), |digits| (digits, i64::MIN));
        match text.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) if text.is_empty() => Ok(None),
            Err(_) if self.meter.is_first_edition() || digits.is_empty() || digits.contains('-') => {
                self.fail()
            }
            Err(_) => Ok(Some(closest)),
        }
    }

    /// Reads a string in single or double quotes. A backslash that begins no escape stands for itself, as
    /// regular expressions need it. In them, `\b` is no backspace either.
    fn string(&mut self, is_regex: bool) -> Result<String, JsonError> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.take(quote)) else { return self.fail() };
        let mut string = String::new();
        while !self.rest.starts_with(quote) {
            let Some(first) = self.rest.chars().next() else { return self.fail() };
            let (character, escape_bytes) = match self.rest.as_bytes() {
                [b'\\', b'\'', ..] => ('\'', 1),
                [b'\\', b'b', ..] if is_regex && !self.meter.is_first_edition() => (first, 0),
                [b'\\', escape @ ..] => read_escape(escape).unwrap_or((first, 0)),
                _ => (first, 0),
            };
            string.push(character);
            self.rest = &self.rest[first.len_utf8() + escape_bytes..];
        }
        self.rest = &self.rest[1..];
        Ok(string)
    }

    fn filter(&mut self) -> Result<Filter, JsonError> {
        if self.nesting == NESTING_MAX {
            return Err(JsonError::PathTooLarge);
        }
        self.nesting += 1;
        let mut any = Vec::new();
        while any.is_empty() || self.take("||") {
            let mut all = Vec::new();
            while all.is_empty() || self.take("&&") {
                all.push(self.condition()?);
            }
            any.push(all);
        }
        self.nesting -= 1;
        Ok(Filter::AnyOfAll(any))
    }

    fn condition(&mut self) -> Result<Filter, JsonError> {
        const COMPARISONS: [(&str, Comparison); 6] = [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        if self.take("(") {
            let filter = self.filter()?;
            return self.expect(")").map(|()| filter);
        }
        let left = self.term(false)?;
        if self.take("=~") {
            let right = self.term(true)?;
            let regex = match &right {
                Term::Literal(text) => Regex::of(crate::Node::root(text), self.meter)?,
                Term::Current(_) | Term::Root(_) => None,
            };
            return Ok(Filter::Matches(left, right, regex));
        }
        match COMPARISONS.into_iter().find(|(token, _)| self.take(token)) {
            Some((_, comparison)) => Ok(Filter::Compare(left, comparison, self.term(false)?)),
            None => Ok(Filter::Exists(left)),
        }
    }

    fn term(&mut self, is_regex: bool) -> Result<Term, JsonError> {
        if self.take("@") {
            return self.steps().map(Term::Current);
        }
        if self.take("$") {
            return self.steps().map(Term::Root);
        }
        if self.rest.starts_with(['"', '\'']) {
            return Ok(Term::Literal(quoted(&self.string(is_regex)?)));
        }
        let word = self.take_while(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
        match parse(word.as_bytes(), self.meter) {
            Err(JsonError::Syntax { .. }) => self.fail(),
            literal => Ok(Term::Literal(literal?.text.into_owned())),
        }
    }
}
