//! The patterns of `find`, `match`, `gmatch` and `gsub`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::data_budget::{DataBudget, Spent};
use crate::machine::{Machine, Result};
use crate::value::Value;

const CAPTURES_MAX: usize = 32;
/// The deepest recursion of the matcher.
const DEPTH_MAX: usize = 200;
/// Examining this many bytes of a set such as `[a-z]` is charged as one cost unit of the script's data
/// budget.
const SET_BYTES: usize = 4;
/// The steps that are charged for trying one part of a pattern.
const STEPS_PER_TRY: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// The capture has begun and not ended.
    Open,
    Text(usize),
    /// `()`, which captures the position.
    Position,
}

/// Why a search has ended without a result.
pub(super) enum Wrong {
    Pattern(&'static str),
    /// The script has used up the steps of its budget.
    Exhausted,
    Spent,
}

impl From<Spent> for Wrong {
    fn from(_: Spent) -> Self {
        Self::Spent
    }
}

type Matched<T> = std::result::Result<T, Wrong>;

pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    data_budget: &'a DataBudget,
    depth: usize,
    /// The start offset and the state of each capture.
    pub(super) captures: Vec<(usize, Capture)>,
}

impl<'a> Matcher<'a> {
    fn new(text: &'a [u8], pattern: &'a [u8], data_budget: &'a DataBudget) -> Self {
        Self { text, pattern, data_budget, depth: 0, captures: Vec::new() }
    }

    /// Tries the whole pattern at one place. Returns the end of the match.
    pub(super) fn at(&mut self, from: usize) -> Matched<Option<usize>> {
        self.captures.clear();
        self.depth = 0;
        self.matches(from, 0)
    }

    fn step(&self) -> Matched<()> {
        self.charge(STEPS_PER_TRY)
    }

    fn charge(&self, steps: u64) -> Matched<()> {
        if self.data_budget.take_steps(steps) { Ok(()) } else { Err(Wrong::Exhausted) }
    }

    fn matches(&mut self, mut at: usize, mut item: usize) -> Matched<Option<usize>> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(Wrong::Pattern("pattern too complex"));
        }
        let result = loop {
            self.step()?;
            let Some(first) = self.pattern.get(item).copied() else { break Some(at) };
            let second = self.pattern.get(item + 1).copied();
            match (first, second) {
                (b'(', Some(b')')) => break self.begin_capture(at, item + 2, Capture::Position)?,
                (b'(', _) => break self.begin_capture(at, item + 1, Capture::Open)?,
                (b')', _) => break self.end_capture(at, item + 1)?,
                (b'%', Some(b'b')) => match self.balanced(at, item + 2)? {
                    Some(after) => (at, item) = (after, item + 4),
                    None => break None,
                },
                (b'%', Some(b'f')) => {
                    item += 2;
                    if self.pattern.get(item) != Some(&b'[') {
                        return Err(Wrong::Pattern("missing '[' after '%f' in pattern"));
                    }
                    let end = self.item_end(item)?;
                    let before = if at == 0 { 0 } else { self.text[at - 1] };
                    let after = self.text.get(at).copied().unwrap_or(0);
                    if self.is_in_set(before, item, end - 1)? || !self.is_in_set(after, item, end - 1)? {
                        break None;
                    }
                    item = end;
                }
                (b'%', Some(digit @ b'0'..=b'9')) => match self.repeated(at, digit)? {
                    Some(after) => (at, item) = (after, item + 2),
                    None => break None,
                },
                (b'$', None) => break (at == self.text.len()).then_some(at),
                _ => {
                    let end = self.item_end(item)?;
                    let fits = at < self.text.len() && self.fits(self.text[at], item, end)?;
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if fits && let Some(found) = self.matches(at + 1, end + 1)? {
                                break Some(found);
                            }
                            item = end + 1;
                        }
                        Some(b'*') => break self.longest(at, item, end)?,
                        Some(b'+') if fits => break self.longest(at + 1, item, end)?,
                        Some(b'+') => break None,
                        Some(b'-') => break self.shortest(at, item, end)?,
                        _ if fits => (at, item) = (at + 1, end),
                        _ => break None,
                    }
                }
            }
        };
        self.depth -= 1;
        Ok(result)
    }

    /// The end of a single item of the pattern: a character, a class or a set.
    fn item_end(&self, item: usize) -> Matched<usize> {
        match self.pattern[item] {
            b'%' if item + 1 >= self.pattern.len() => {
                Err(Wrong::Pattern("malformed pattern (ends with '%')"))
            }
            b'%' => Ok(item + 2),
            b'[' => {
                let mut at = item + 1;
                if self.pattern.get(at) == Some(&b'^') {
                    at += 1;
                }
                loop {
                    let Some(byte) = self.pattern.get(at) else {
                        return Err(Wrong::Pattern("malformed pattern (missing ']')"));
                    };
                    at += if *byte == b'%' { 2 } else { 1 };
                    if (at - item).is_multiple_of(SET_BYTES) {
                        self.data_budget.burn(1)?;
                    }
                    if self.pattern.get(at) == Some(&b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    fn fits(&self, byte: u8, item: usize, end: usize) -> Matched<bool> {
        Ok(match self.pattern[item] {
            b'.' => true,
            b'%' => is_of_class(byte, self.pattern[item + 1]),
            b'[' => return self.is_in_set(byte, item, end - 1),
            other => other == byte,
        })
    }

    /// Whether `byte` is in a set such as `[a-z]`. `set` is the index of `[` in the pattern, and `end` is the
    /// index of `]`.
    fn is_in_set(&self, byte: u8, set: usize, end: usize) -> Matched<bool> {
        self.data_budget.burn(((end - set) / SET_BYTES) as u64)?;
        let is_inverse = self.pattern[set + 1] == b'^';
        let mut at = set + 1 + usize::from(is_inverse);
        while at < end {
            if self.pattern[at] == b'%' {
                at += 1;
                if is_of_class(byte, self.pattern[at]) {
                    return Ok(!is_inverse);
                }
                at += 1;
            } else if self.pattern[at + 1] == b'-' && at + 2 < end {
                if (self.pattern[at]..=self.pattern[at + 2]).contains(&byte) {
                    return Ok(!is_inverse);
                }
                at += 3;
            } else {
                if self.pattern[at] == byte {
                    return Ok(!is_inverse);
                }
                at += 1;
            }
        }
        Ok(is_inverse)
    }

    fn longest(&mut self, at: usize, item: usize, end: usize) -> Matched<Option<usize>> {
        let mut count = 0;
        while at + count < self.text.len() && self.fits(self.text[at + count], item, end)? {
            self.step()?;
            count += 1;
        }
        loop {
            if let Some(found) = self.matches(at + count, end + 1)? {
                return Ok(Some(found));
            }
            if count == 0 {
                return Ok(None);
            }
            count -= 1;
        }
    }

    fn shortest(&mut self, mut at: usize, item: usize, end: usize) -> Matched<Option<usize>> {
        loop {
            if let Some(found) = self.matches(at, end + 1)? {
                return Ok(Some(found));
            }
            if at >= self.text.len() || !self.fits(self.text[at], item, end)? {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn begin_capture(&mut self, at: usize, item: usize, capture: Capture) -> Matched<Option<usize>> {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(Wrong::Pattern("too many captures"));
        }
        let count = self.captures.len();
        self.captures.push((at, capture));
        let found = self.matches(at, item)?;
        if found.is_none() {
            self.captures.truncate(count);
        }
        Ok(found)
    }

    fn end_capture(&mut self, at: usize, item: usize) -> Matched<Option<usize>> {
        let open = self.captures.iter().rposition(|(_, capture)| *capture == Capture::Open);
        let Some(open) = open else { return Err(Wrong::Pattern("invalid pattern capture")) };
        self.captures[open].1 = Capture::Text(at);
        let found = self.matches(at, item)?;
        if found.is_none() {
            self.captures[open].1 = Capture::Open;
        }
        Ok(found)
    }

    /// Matches balanced brackets, such as `%b()`.
    fn balanced(&mut self, at: usize, item: usize) -> Matched<Option<usize>> {
        let (Some(open), Some(close)) = (self.pattern.get(item), self.pattern.get(item + 1)) else {
            return Err(Wrong::Pattern("unbalanced pattern"));
        };
        if self.text.get(at) != Some(open) {
            return Ok(None);
        }
        let (open, close, mut level) = (*open, *close, 1);
        for after in at + 1..self.text.len() {
            self.step()?;
            if self.text[after] == close {
                level -= 1;
                if level == 0 {
                    return Ok(Some(after + 1));
                }
            } else if self.text[after] == open {
                level += 1;
            }
        }
        Ok(None)
    }

    /// Matches a back reference such as `%1`.
    fn repeated(&mut self, at: usize, digit: u8) -> Matched<Option<usize>> {
        let number = usize::from(digit).wrapping_sub(usize::from(b'1'));
        let Some((from, Capture::Text(to))) = self.captures.get(number).copied() else {
            return Err(Wrong::Pattern("invalid capture index"));
        };
        let text = self.text;
        let capture = &text[from..to];
        self.charge(capture.len() as u64 / 16)?;
        Ok(text[at..].starts_with(capture).then_some(at + capture.len()))
    }
}

fn is_of_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0B,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

/// A match as offsets, so that it does not borrow the strings that were searched.
pub(super) struct Match {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) captures: Vec<(usize, Capture)>,
}

impl Machine {
    /// Searches for the pattern from the index `from` on. `has_anchor` is false for `gmatch`, for which `^`
    /// is an ordinary character.
    pub(super) fn search(
        &mut self,
        (text, pattern): (crate::value::Text, crate::value::Text),
        from: usize,
        has_anchor: bool,
    ) -> Result<Option<Match>> {
        let strings = &self.strings;
        let (text, pattern) = (strings.uncharged(text), strings.uncharged(pattern));
        let (pattern, is_anchored) = match pattern.strip_prefix(b"^") {
            Some(rest) if has_anchor => (rest, true),
            _ => (pattern, false),
        };
        let mut matcher = Matcher::new(text, pattern, &strings.data_budget);
        let mut at = from;
        let wrong = loop {
            match matcher.at(at) {
                Ok(Some(to)) => return Ok(Some(Match { from: at, to, captures: matcher.captures })),
                Ok(None) => {}
                Err(wrong) => break wrong,
            }
            at += 1;
            if is_anchored || at > text.len() {
                return Ok(None);
            }
        };
        match wrong {
            Wrong::Pattern(text) => self.raise(text),
            Wrong::Exhausted => self.charge(u64::MAX, 0).map(|()| None),
            Wrong::Spent => Err(Spent.into()),
        }
    }

    /// The number of values that a match yields: one for each capture, or 1 (the whole match) without
    /// captures.
    pub(super) fn capture_count(found: &Match) -> usize {
        found.captures.len().max(1)
    }

    pub(super) fn capture(
        &mut self,
        text: crate::value::Text,
        found: &Match,
        number: usize,
    ) -> Result<Value> {
        self.charge(1, 16)?;
        let part = match found.captures.get(number) {
            None if number == 0 => (found.from, found.to),
            None => return self.raise("invalid capture index"),
            Some((from, Capture::Position)) => return Ok(Value::Number((*from + 1) as f64)),
            Some((from, Capture::Text(to))) => (*from, *to),
            Some((_, Capture::Open)) => return self.raise("unfinished capture"),
        };
        Ok(Value::Text(self.strings.part(text, part.0, part.1)))
    }
}
