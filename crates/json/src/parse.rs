//! Checks a JSON text, and turns it into its canonical text.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::borrow::Cow;

use crate::DEPTH_MAX;
use crate::error::JsonError;
use crate::meter::Meter;
use crate::node::Node;
use crate::number::{Number, PLAIN_POINTS};
use crate::strings::{next_special, read_escape, write_character};

/// The costs of a byte of the text, of a value or name, of an escape, and of a number that is converted.
const BYTE_NS: u64 = 2;
const VALUE_NS: u64 = 20;
const ESCAPE_NS: u64 = 25;
const CONVERSION_NS: u64 = 200;
/// A number with more digits may need long arithmetic, which costs this much for each digit and each power of
/// ten, up to `LONG_DIGITS_MAX` of them.
const SHORT_DIGITS_MAX: usize = 19;
const LONG_DIGIT_NS: u64 = 60;
const LONG_DIGITS_MAX: usize = 800;
/// Charges are collected up to this sum, because a call of the meter costs as much as a short value.
const OWED_NS_MAX: u64 = 20_000;
/// No two decimals with at most this many digits are the same float.
const EXACT_DIGITS_MAX: usize = 15;
/// The names of a larger object are sorted to find repetitions.
const FEW_MEMBERS: usize = 64;

/// A checked JSON value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parsed<'a> {
    /// The canonical text. It borrows the input if that is canonical.
    pub text: Cow<'a, [u8]>,
    /// The levels of arrays and objects in the input; 0 for any other value.
    pub depth: usize,
}

/// Parses a JSON text (RFC 8259). Of members with the same name, the first keeps its place and gets the value
/// of the last. The canonical text can be up to five times as long as the input, as for `1e15`.
///
/// # Errors
/// If the text is not JSON, is nested too deeply, or exceeds the budget.
pub fn parse(text: &[u8], meter: Meter) -> Result<Parsed<'_>, JsonError> {
    meter.charge(text.len() as u64 * BYTE_NS)?;
    let mut parser = Parser {
        text,
        at: 0,
        out: Vec::new(),
        copied: 0,
        names: Vec::new(),
        depth: 0,
        owed_ns: 0,
        charged_bytes: 0,
        meter,
    };
    if let Err(error) = std::str::from_utf8(text) {
        parser.at = error.valid_up_to();
        return Err(parser.error("invalid UTF-8"));
    }
    let result = parser.value(0).and_then(|()| match parser.peek() {
        Some(_) => Err(parser.error("trailing characters")),
        None => Ok(()),
    });
    if parser.copied > 0 {
        parser.copy_to(parser.at);
    }
    parser.charge_owed()?;
    result?;
    let text = if parser.copied > 0 { Cow::Owned(parser.out) } else { Cow::Borrowed(text) };
    Ok(Parsed { text, depth: parser.depth })
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    /// The canonical form of `text[..copied]`. The text from `copied` to `at` is canonical as it is.
    out: Vec<u8>,
    copied: usize,
    /// The fingerprints of the names in all objects that are open.
    names: Vec<u64>,
    depth: usize,
    owed_ns: u64,
    /// The bytes of `out` and `names` that were charged.
    charged_bytes: usize,
    meter: Meter,
}

impl Parser<'_> {
    #[cold]
    fn error(&self, problem: &'static str) -> JsonError {
        let before = &self.text[..self.at];
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        let column = before.iter().rev().take_while(|byte| **byte != b'\n').count();
        match self.at < self.text.len() {
            true => JsonError::Syntax { problem, line, column: column + 1 },
            false => JsonError::Syntax { problem: "EOF while parsing a value", line, column },
        }
    }

    #[inline]
    fn owe(&mut self, work_ns: u64) -> Result<(), JsonError> {
        self.owed_ns += work_ns;
        if self.owed_ns > OWED_NS_MAX { self.charge_owed() } else { Ok(()) }
    }

    fn charge_owed(&mut self) -> Result<(), JsonError> {
        let used = self.charged_bytes.max(self.out.len() + self.names.len() * size_of::<u64>());
        self.meter.allocate(used - std::mem::replace(&mut self.charged_bytes, used))?;
        self.meter.charge(std::mem::take(&mut self.owed_ns))
    }

    fn copy_to(&mut self, end: usize) {
        if self.copied == 0 {
            self.out.reserve(self.text.len());
        }
        self.out.extend_from_slice(&self.text[self.copied..end]);
        self.copied = end;
    }

    /// Leaves the text from `start` to the current position out of the canonical text.
    fn omit_from(&mut self, start: usize) {
        self.copy_to(start);
        self.copied = self.at;
    }

    /// The current position in the canonical text.
    fn position(&self) -> usize {
        self.out.len() + self.at - self.copied
    }

    /// The next byte that is not white space.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        match self.text.get(self.at) {
            Some(..=b' ') => self.peek_after_space(),
            byte => byte.copied(),
        }
    }

    fn peek_after_space(&mut self) -> Option<u8> {
        let start = self.at;
        while matches!(self.text.get(self.at), Some(b' ' | b'\n' | b'\r' | b'\t')) {
            self.at += 1;
        }
        self.omit_from(start);
        self.owed_ns += VALUE_NS / 2;
        self.text.get(self.at).copied()
    }

    #[inline]
    fn take(&mut self, wanted: u8) -> bool {
        let is_next = self.peek() == Some(wanted);
        self.at += usize::from(is_next);
        is_next
    }

    /// Reads a value that is inside `depth` arrays and objects.
    #[inline]
    fn value(&mut self, depth: usize) -> Result<(), JsonError> {
        self.owe(VALUE_NS)?;
        match self.peek() {
            Some(b'"') => self.string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b'[' | b'{') if depth == DEPTH_MAX => Err(JsonError::TooDeep),
            Some(b'[') => self.array(depth + 1),
            Some(b'{') => self.object(depth + 1),
            _ => {
                let rest = &self.text[self.at..];
                let word = [&b"true"[..], b"false", b"null"].into_iter().find(|word| rest.starts_with(word));
                self.at += word.ok_or_else(|| self.error("expected value"))?.len();
                Ok(())
            }
        }
    }

    fn array(&mut self, depth: usize) -> Result<(), JsonError> {
        (self.at, self.depth) = (self.at + 1, self.depth.max(depth));
        if self.take(b']') {
            return Ok(());
        }
        loop {
            self.value(depth)?;
            if !self.take(b',') {
                return if self.take(b']') { Ok(()) } else { Err(self.error("expected `,` or `]`")) };
            }
        }
    }

    fn object(&mut self, depth: usize) -> Result<(), JsonError> {
        let (start, first_name) = (self.position(), self.names.len());
        (self.at, self.depth) = (self.at + 1, self.depth.max(depth));
        if self.take(b'}') {
            return Ok(());
        }
        self.names.reserve(FEW_MEMBERS);
        loop {
            self.name()?;
            self.value(depth)?;
            if !self.take(b',') {
                break;
            }
        }
        if !self.take(b'}') {
            return Err(self.error("expected `,` or `}`"));
        }
        if self.may_repeat(first_name)? {
            self.merge_repeated(start)?;
        }
        self.names.truncate(first_name);
        Ok(())
    }

    /// Reads the name of a member, and the colon.
    #[inline]
    fn name(&mut self) -> Result<(), JsonError> {
        if self.peek() != Some(b'"') {
            return Err(self.error("key must be a string"));
        }
        let (start, position) = (self.at, self.position());
        self.string()?;
        let name = if self.copied <= start {
            &self.text[start..self.at]
        } else {
            self.copy_to(self.at);
            &self.out[position..]
        };
        self.names.push(fingerprint(name));
        self.owed_ns += VALUE_NS;
        if self.take(b':') { Ok(()) } else { Err(self.error("expected `:`")) }
    }

    /// Whether two of the names from this index on have the same fingerprint.
    fn may_repeat(&mut self, first: usize) -> Result<bool, JsonError> {
        let names = &mut self.names[first..];
        if names.len() > FEW_MEMBERS {
            self.meter.sort(names.len(), 0)?;
            names.sort_unstable();
            return Ok(names.windows(2).any(|pair| pair[0] == pair[1]));
        }
        // Only a name whose highest bits were seen before needs a search.
        let mut seen = [false; 256];
        let mut is_seen = |name: u64| std::mem::replace(&mut seen[(name >> 56) as usize], true);
        Ok((0..names.len()).any(|index| is_seen(names[index]) && names[..index].contains(&names[index])))
    }

    /// Rewrites the object that begins at `start` in the canonical text, so that each name occurs once.
    #[cold]
    fn merge_repeated(&mut self, start: usize) -> Result<(), JsonError> {
        self.copy_to(self.at);
        let (object, meter) = (self.out.split_off(start), self.meter);
        meter.allocate(object.len())?;
        let sorted = Node::root(&object).sorted_members(meter)?;
        let mut members: Vec<_> = sorted
            .chunk_by(|one, other| one.0 == other.0)
            .map(|same| (same[0], same[same.len() - 1].1))
            .collect();
        meter.sort(members.len(), 0)?;
        members.sort_unstable_by_key(|((_, first), _)| std::cmp::Reverse(first.rest.len()));
        for (index, ((name, _), last)) in members.into_iter().enumerate() {
            let separator = if index == 0 { b"{" } else { b"," };
            for part in [separator, name, b":", last.text(meter)?] {
                self.out.extend_from_slice(part);
            }
        }
        self.out.push(b'}');
        Ok(())
    }

    #[inline]
    fn string(&mut self) -> Result<(), JsonError> {
        self.at += 1;
        loop {
            self.at = next_special(self.text, self.at);
            if self.text.get(self.at) == Some(&b'"') {
                self.at += 1;
                return Ok(());
            }
            self.escape()?;
        }
    }

    fn escape(&mut self) -> Result<(), JsonError> {
        let start = self.at;
        let [b'\\', rest @ ..] = &self.text[start..] else {
            return Err(self.error("control character found while parsing a string"));
        };
        let (character, length) = read_escape(rest).ok_or_else(|| self.escape_error(rest))?;
        self.at += 1 + length;
        if matches!(rest[0], b'u' | b'/') {
            self.omit_from(start);
            write_character(character, &mut self.out);
        }
        self.owe(ESCAPE_NS)
    }

    /// The error for what follows a backslash. Four hexadecimal digits fail only as half of a surrogate pair.
    #[cold]
    fn escape_error(&self, rest: &[u8]) -> JsonError {
        let digits = rest.strip_prefix(b"u").and_then(<[u8]>::first_chunk::<4>);
        let is_hex = digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let is_lone = is_hex && !self.meter.is_first_edition();
        self.error(if is_lone { "lone surrogate in hex escape" } else { "invalid escape" })
    }

    /// Reads one or more digits, and returns how many.
    #[inline]
    fn digits(&mut self) -> Result<usize, JsonError> {
        let count = self.text[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += count;
        if count == 0 { Err(self.error("invalid number")) } else { Ok(count) }
    }

    /// Reads the next byte if it is one of these. Unlike `take`, it skips no white space.
    #[inline]
    fn take_any(&mut self, wanted: [u8; 2]) -> bool {
        let is_next = self.text.get(self.at).is_some_and(|byte| *byte == wanted[0] || *byte == wanted[1]);
        self.at += usize::from(is_next);
        is_next
    }

    #[inline]
    fn number(&mut self) -> Result<(), JsonError> {
        let start = self.at;
        let is_negative = self.take_any(*b"--");
        let whole = self.digits()?;
        let begins_with_zero = self.text[self.at - whole] == b'0';
        if begins_with_zero && whole > 1 {
            self.at -= whole - 1;
            return Err(self.error("invalid number"));
        }
        let fraction = if self.take_any(*b"..") { self.digits()? } else { 0 };
        let decimals = &self.text[self.at - fraction..self.at];
        if self.take_any(*b"eE") {
            self.take_any(*b"+-");
            let count = self.digits()?;
            let exponent = self.text[self.at - count..self.at]
                .iter()
                .fold(0, |sum, digit| (sum * 10 + usize::from(digit - b'0')).min(LONG_DIGITS_MAX));
            return self.convert(start, whole + fraction, exponent);
        }
        // Most numbers are canonical as they are, which can be seen without a conversion.
        let zeros = || decimals.iter().take_while(|digit| **digit == b'0').count() as i32;
        let is_canonical = match decimals {
            [] => whole < SHORT_DIGITS_MAX && !(is_negative && begins_with_zero),
            [_, .., b'0'] => false,
            _ => {
                whole + fraction <= EXACT_DIGITS_MAX
                    && (!begins_with_zero || PLAIN_POINTS.contains(&-zeros()))
            }
        };
        if is_canonical { Ok(()) } else { self.convert(start, whole + fraction, 0) }
    }

    /// Replaces the number that begins at `start` by its canonical text.
    fn convert(&mut self, start: usize, digits: usize, exponent: usize) -> Result<(), JsonError> {
        let text = &self.text[start..self.at];
        let zeros =
            text.iter().take_while(|byte| b"-0.".contains(byte)).filter(|byte| **byte == b'0').count();
        let long =
            if digits - zeros > SHORT_DIGITS_MAX { (digits + exponent).min(LONG_DIGITS_MAX) } else { 0 };
        self.owe(CONVERSION_NS + long as u64 * LONG_DIGIT_NS + 2 * text.len() as u64 * BYTE_NS)?;
        let Some(number) = Number::read(text) else {
            // The error names the last digit, because the text may end after it.
            self.at -= usize::from(!self.meter.is_first_edition());
            return Err(self.error("number out of range"));
        };
        self.omit_from(start);
        number.write(&mut self.out);
        Ok(())
    }
}

/// A hash of a name. Equal fingerprints of different names only cost time, which is charged.
#[inline]
pub(crate) fn fingerprint(name: &[u8]) -> u64 {
    let mix = |hash: u64, word: u64| (hash.rotate_left(26) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let last = match name.last_chunk() {
        Some(last) => u64::from_le_bytes(*last),
        None => name.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    let words = name.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
    mix(words.fold(name.len() as u64, mix), last)
}
