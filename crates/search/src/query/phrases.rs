//! Parses words and phrases. Only a bare stop word is left out: in quotes and in parameters, each word
//! counts.

use std::collections::BTreeSet;

use super::{CONDITION_BYTES, Parsed, Parser, joined};
use crate::condition::Condition;
use crate::error::{SearchError, allocate, charge, refuse};
use crate::field::FieldFlag;
use crate::pattern::{Form, Pattern};
use crate::text::{
    COMPARISON_NS, FieldSet, Phrase, STEM_NS, folded, is_in_word, reading_ns, stem_of, take_while, unescaped,
    words_without,
};

pub(super) const NEEDS_INDEXEMPTY: &str = "a search for the empty string needs a field with `INDEXEMPTY`";
/// The most `%` on each side of a fuzzy word.
const EDITS_MAX: usize = 3;

/// How some words were written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    Bare,
    Quoted,
    Parameter,
}

impl<'a> Parser<'a, '_> {
    /// A word, a phrase, or `*`. In dialect 1, plain words that follow each other belong together.
    pub(super) fn text(&mut self) -> Parsed<'a> {
        let is_list = !self.options.is_dialect_2 && self.is_at_plain_word();
        let mut parts = Vec::from_iter(self.word()?);
        while self.takes_inner_punctuation() || is_list && self.is_at_plain_word() {
            parts.extend(self.word()?);
        }
        Ok(joined(parts, Condition::And))
    }

    fn is_at_plain_word(&mut self) -> bool {
        self.peek();
        let mut rest = self.rest;
        !take_while(&mut rest, is_in_word).is_empty() && !rest.starts_with(b"*")
    }

    /// `covid-19`, `2.5` and `don't` each have two words, but an operator before them applies to both.
    fn takes_inner_punctuation(&mut self) -> bool {
        let is_inner = match *self.rest {
            [b'-' | b'.', next, ..] => next.is_ascii_digit(),
            [b'\'', next, ..] => is_in_word(next),
            _ => false,
        };
        is_inner && self.rest.split_off_first().is_some()
    }

    fn word(&mut self) -> Parsed<'a> {
        if let Some(pattern) = self.wildcard()? {
            return self.single(pattern, Form::Wildcard, Spelling::Quoted).map(Some);
        }
        if self.rest.starts_with(b"%") {
            return self.fuzzy().map(Some);
        }
        let has_first_star = self.takes_adjacent("*");
        let (text, spelling) = self.spelled()?;
        let stars = [has_first_star, self.takes_adjacent("*")];
        let form = Form::of_stars(stars[0], stars[1]);
        Ok(Some(match spelling {
            Spelling::Bare if text.is_empty() && has_first_star => self.any_value()?,
            Spelling::Bare if text.is_empty() => return self.fail("a word or a condition"),
            Spelling::Bare if form == Form::Whole && self.drops(text)? => return Ok(None),
            Spelling::Bare => self.single(&unescaped(text), form, spelling)?,
            Spelling::Quoted => self.sequence(text, stars, spelling)?,
            Spelling::Parameter if take_while(&mut &*text, is_in_word) == text => {
                self.sequence(text, stars, spelling)?
            }
            // In a stored text, backslashes can make one word of the whole value.
            Spelling::Parameter => Condition::Or(vec![
                self.sequence(text, stars, spelling)?,
                self.single(&unescaped(text), form, Spelling::Quoted)?,
            ]),
        }))
    }

    /// The next word, quotation or parameter, with its backslashes.
    fn spelled(&mut self) -> Result<(&'a [u8], Spelling), SearchError> {
        Ok(if self.takes_adjacent("$") {
            (self.parameter()?, Spelling::Parameter)
        } else if self.rest.starts_with(b"\"") || self.opens_single_quote() {
            (self.quoted()?, Spelling::Quoted)
        } else {
            (take_while(&mut self.rest, is_in_word), Spelling::Bare)
        })
    }

    fn drops(&mut self, word: &[u8]) -> Result<bool, SearchError> {
        charge(self.meter, STEM_NS + reading_ns(word))?;
        let is_dropped =
            !self.scope.keeps_stop_words && self.definition.stop_words.contains(&*folded(&unescaped(word)));
        self.dropped_words += usize::from(is_dropped);
        Ok(is_dropped)
    }

    fn fuzzy(&mut self) -> Result<Condition<'a>, SearchError> {
        let edits = (0..EDITS_MAX).take_while(|_| self.takes_adjacent("%")).count();
        let (text, spelling) = self.spelled()?;
        if text.is_empty() && spelling == Spelling::Bare {
            return self.fail("a word between one to three `%`");
        }
        (0..edits).try_for_each(|_| self.expect("%"))?;
        self.single(&unescaped(text), Form::Fuzzy(edits), spelling)
    }

    fn single(&mut self, word: &[u8], form: Form, spelling: Spelling) -> Result<Condition<'a>, SearchError> {
        charge(self.meter, reading_ns(word))?;
        let pattern = Pattern { text: folded(word).into(), form };
        self.phrase(Vec::from_iter((!word.is_empty()).then_some(pattern)), spelling)
    }

    /// The words of this text in their order. A text that has only punctuation matches nothing.
    fn sequence(
        &mut self,
        text: &[u8],
        stars: [bool; 2],
        spelling: Spelling,
    ) -> Result<Condition<'a>, SearchError> {
        let words = words_without(&BTreeSet::new(), text, self.meter)?;
        let count = words.len();
        if count == 0 && !text.is_empty() {
            return self.check_text_fields().map(|()| Condition::NONE);
        }
        allocate(self.meter, count * 2 * size_of::<Pattern>())?;
        let form = |at: usize| Form::of_stars(stars[0] && at == 0, stars[1] && at + 1 == count);
        let words =
            words.into_iter().enumerate().map(|(at, word)| Pattern { text: word.into(), form: form(at) });
        self.phrase(words.collect(), spelling)
    }

    fn check_text_fields(&self) -> Result<(), SearchError> {
        self.scope.named.iter().flatten().try_for_each(|number| {
            charge(self.meter, COMPARISON_NS)?;
            self.of_type(Some((*number, self.definition.at(*number))), "TEXT").map(drop)
        })
    }

    fn phrase(&mut self, words: Vec<Pattern>, spelling: Spelling) -> Result<Condition<'a>, SearchError> {
        self.check_text_fields()?;
        let has_empty = |number: &u8| self.definition.at(*number).has(FieldFlag::IndexEmpty);
        if words.is_empty() && !self.scope.text_fields.iter().any(has_empty) {
            return refuse(NEEDS_INDEXEMPTY);
        }
        allocate(self.meter, CONDITION_BYTES)?;
        charge(self.meter, STEM_NS * words.len())?;
        let has_stop_words = (spelling != Spelling::Bare || self.scope.named.is_some())
            && words.iter().any(|word| self.definition.stop_words.contains(&*word.text));
        let stem = match &words[..] {
            [Pattern { text, form: Form::Whole }]
                if spelling != Spelling::Quoted && !self.options.is_verbatim =>
            {
                stem_of(text)
            }
            _ => None,
        };
        let fields = FieldSet::of(&self.scope.text_fields);
        self.phrases.push(Phrase { fields, words, stem, has_stop_words, weight: 1.0 });
        Ok(Condition::Phrase(self.phrases.len() - 1))
    }
}
