//! Parses words and phrases.

use super::{CONDITION_BYTES, Parsed, Parser, joined};
use crate::condition::Condition;
use crate::error::{allocate, charge, lack, refuse};
use crate::field::FieldFlag;
use crate::text::{
    FieldSet, Pattern, Phrase, STEM_NS, folded, is_in_word, reading_ns, searched_words, stem_of, take_while,
    unescaped,
};

pub(super) const NEEDS_INDEXEMPTY: &str = "a search for the empty string needs a field with `INDEXEMPTY`";
pub(super) const WILDCARDS: &str = "wildcard patterns (w'…'), only a * before or after a word";

impl<'a> Parser<'a, '_> {
    /// A word, a phrase, or `*`. In dialect 1, plain words that follow each other belong together.
    pub(super) fn text(&mut self) -> Parsed<'a> {
        if self.takes("\"") {
            return self.quoted_phrase();
        }
        if self.takes("%") {
            return lack("fuzzy search (%word%)");
        }
        let is_list = !self.options.is_dialect_2 && self.is_at_plain_word();
        let mut parts = Vec::from_iter(self.word()?);
        while is_list && self.is_at_plain_word() {
            parts.extend(self.word()?);
        }
        Ok(joined(parts, Condition::And))
    }

    fn is_at_plain_word(&mut self) -> bool {
        self.peek();
        let mut rest = self.rest;
        !take_while(&mut rest, is_in_word).is_empty() && !rest.starts_with(b"*")
    }

    fn word(&mut self) -> Parsed<'a> {
        if self.rest.starts_with(b"w'") {
            return lack(WILDCARDS);
        }
        // The sign of a number is punctuation, as in a text.
        self.takes_adjacent("-");
        let is_suffix = self.takes_adjacent("*");
        let word = match self.takes_adjacent("$") {
            true => self.parameter()?.into(),
            false => match take_while(&mut self.rest, is_in_word) {
                [] if is_suffix => return Ok(Some(Condition::ALL)),
                [] => return self.fail("a word or a condition"),
                word => unescaped(word),
            },
        };
        charge(self.meter, STEM_NS + reading_ns(&word))?;
        let (text, stars) = (folded(&word).into_owned(), [is_suffix, self.takes_adjacent("*")]);
        let is_whole = stars == [false; 2];
        if is_whole && self.definition.stop_words.contains(&*text) {
            return Ok(None);
        }
        let stem = if is_whole && !self.options.is_verbatim { stem_of(&text) } else { None };
        self.phrase(if text.is_empty() { Vec::new() } else { vec![Pattern { text, stars }] }, stem)
    }

    fn quoted_phrase(&mut self) -> Parsed<'a> {
        let text = self.quoted()?;
        let words = searched_words(text, self.definition, self.meter)?;
        let mut words: Vec<_> =
            words.into_iter().map(|it| Pattern { text: it.into(), stars: [false; 2] }).collect();
        let is_prefix = self.takes_adjacent("*");
        match words.last_mut() {
            Some(last) => last.stars[1] = is_prefix,
            None if text.is_empty() => {}
            None => return Ok(None),
        }
        self.phrase(words, None)
    }

    fn phrase(&mut self, words: Vec<Pattern>, stem: Option<Vec<u8>>) -> Parsed<'a> {
        let has_empty = |number: &u8| self.definition.at(*number).has(FieldFlag::IndexEmpty);
        if words.is_empty() && !self.text_fields.iter().any(has_empty) {
            return refuse(NEEDS_INDEXEMPTY);
        }
        allocate(self.meter, CONDITION_BYTES + 2 * size_of_val(&*words))?;
        self.phrases.push(Phrase { fields: FieldSet::of(&self.text_fields), words, stem, weight: 1.0 });
        Ok(Some(Condition::Phrase(self.phrases.len() - 1)))
    }
}
