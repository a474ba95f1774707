//! Compares a word or a tag of a query with one of a document.

use quorate_json::Meter;

use crate::error::{SearchError, allocate, charge};
use crate::text::COMPARISON_NS;

/// The costs of an edit distance, and of each pair of letters in it.
const EDITS_NS: usize = 120;
const LETTER_PAIR_NS: usize = 4;
/// The memory for the edit distance to a shorter word is not charged, because the next word uses it again.
const SHORT_WORD_BYTES: usize = 1 << 16;

/// A word or a tag in a query.
#[derive(Debug)]
pub struct Pattern {
    pub(crate) text: Vec<u8>,
    pub(crate) form: Form,
}

/// How the text of a pattern is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Whole,
    Prefix,
    Suffix,
    Infix,
    /// `*` stands for any characters, and `?` for one. A backslash escapes the next character.
    Wildcard,
    /// At most this many characters are added, removed or replaced.
    Fuzzy(usize),
}

impl Form {
    pub(crate) fn of_stars(is_before: bool, is_after: bool) -> Self {
        match (is_before, is_after) {
            (false, false) => Self::Whole,
            (false, true) => Self::Prefix,
            (true, false) => Self::Suffix,
            (true, true) => Self::Infix,
        }
    }
}

impl Pattern {
    #[inline]
    pub(crate) fn matches(&self, word: &[u8], meter: Meter) -> Result<bool, SearchError> {
        Ok(match self.form {
            Form::Whole => word == self.text,
            Form::Prefix => word.starts_with(&self.text),
            Form::Suffix => word.ends_with(&self.text),
            Form::Infix => {
                let places = (word.len() + 1).saturating_sub(self.text.len());
                charge(meter, places * self.cost_ns())?;
                (0..places).any(|at| word[at..].starts_with(&self.text))
            }
            Form::Wildcard => fits_wildcards(&self.text, word, meter)?,
            Form::Fuzzy(edits) => is_within(edits, &self.text, word, meter)?,
        })
    }

    /// The cost of [`Pattern::matches`] that the caller must charge.
    pub(crate) fn cost_ns(&self) -> usize {
        COMPARISON_NS + self.text.len() / 16
    }
}

fn continues_character(byte: u8) -> bool {
    byte & 0xC0 == 0x80
}

/// The text after its first character of UTF-8.
fn after_character(text: &[u8]) -> &[u8] {
    &text[1 + text[1..].iter().take(3).take_while(|byte| continues_character(**byte)).count()..]
}

fn fits_wildcards(mut pattern: &[u8], mut word: &[u8], meter: Meter) -> Result<bool, SearchError> {
    // After a mismatch, the latest star takes one more character.
    let mut after_star: Option<(&[u8], &[u8])> = None;
    loop {
        charge(meter, COMPARISON_NS)?;
        let literal = pattern.strip_prefix(b"\\").filter(|rest| !rest.is_empty()).unwrap_or(pattern);
        (pattern, word) = match (pattern, word) {
            ([], []) | ([b'*'], _) => return Ok(true),
            ([b'*', rest @ ..], _) => *after_star.insert((rest, word)),
            ([b'?', rest @ ..], [_, ..]) => (rest, after_character(word)),
            (_, [byte, rest @ ..]) if literal.first() == Some(byte) => (&literal[1..], rest),
            _ => match after_star {
                Some((rest, taken @ [_, ..])) => *after_star.insert((rest, after_character(taken))),
                Some(_) | None => return Ok(false),
            },
        };
    }
}

fn is_within(edits: usize, one: &[u8], other: &[u8], meter: Meter) -> Result<bool, SearchError> {
    let characters = |text: &[u8]| text.iter().filter(|byte| !continues_character(**byte)).count();
    charge(meter, one.len() + other.len())?;
    if characters(one).abs_diff(characters(other)) > edits {
        return Ok(false);
    }
    charge(meter, EDITS_NS + (one.len() + 1) * (other.len() + 1) * LETTER_PAIR_NS)?;
    allocate(meter, other.len().saturating_sub(SHORT_WORD_BYTES) * size_of::<usize>())?;
    Ok(match [one, other].map(str::from_utf8) {
        [Ok(one), Ok(other)] => strsim::levenshtein(one, other) <= edits,
        _ => one == other,
    })
}
