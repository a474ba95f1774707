//! Parses quotations. A `'` can also be an apostrophe, as in `don't`.

use super::Parser;
use crate::error::{SearchError, charge};
use crate::text::{is_in_word, reading_ns, take_while};

fn begins_with_word(text: &[u8]) -> bool {
    text.first().copied().is_some_and(is_in_word)
}

/// The offset of the last `'` that no word follows.
pub(super) fn last_closing(text: &[u8]) -> usize {
    (0..text.len()).rfind(|at| text[*at] == b'\'' && !begins_with_word(&text[at + 1..])).unwrap_or(0)
}

impl<'a> Parser<'a, '_> {
    /// Whether the next byte begins a phrase in single quotes. In dialect 1, they are punctuation.
    pub(super) fn opens_single_quote(&self) -> bool {
        let follows_word = self.whole[..self.offset()].last().copied().is_some_and(is_in_word);
        self.options.is_dialect_2
            && self.rest.starts_with(b"'")
            && !follows_word
            && self.offset() < self.last_quote
    }

    /// The text between the next byte and its closing quotation mark, with its backslashes.
    pub(super) fn quoted(&mut self) -> Result<&'a [u8], SearchError> {
        let Some((&mark, inner)) = self.rest.split_first() else { return self.fail("a quotation mark") };
        let mut rest = inner;
        loop {
            charge(self.meter, reading_ns(take_while(&mut rest, |byte| byte != mark)) + 8)?;
            let text = &inner[..inner.len() - rest.len()];
            if rest.split_off_first().is_none() {
                return self.fail("a closing quotation mark");
            }
            if mark == b'"' || !begins_with_word(rest) {
                self.rest = rest;
                return Ok(text);
            }
        }
    }

    /// A tag in quotes, if one follows. A tag without quotes can begin with an apostrophe, as `'80s` does.
    pub(super) fn quoted_tag(&mut self) -> Result<Option<&'a [u8]>, SearchError> {
        let is_quoted = match self.rest {
            [b'"', ..] => true,
            [b'\'', inner @ ..] => {
                let mut rest = inner;
                take_while(&mut rest, |byte| byte != b'\'');
                // An apostrophe in a word, as in `'it's'`, does not end the quotation. The apostrophe of a
                // further tag, as in `'80s | '90s`, follows no word.
                while inner[..inner.len() - rest.len()].last().copied().is_some_and(is_in_word)
                    && let Some(after) = rest.get(1..).filter(|after| begins_with_word(after))
                {
                    rest = after;
                    take_while(&mut rest, |byte| byte != b'\'');
                }
                rest.get(1..)
                    .is_some_and(|after| matches!(after.trim_ascii_start(), [b'|' | b'}' | b'*', ..]))
            }
            _ => false,
        };
        is_quoted.then(|| self.quoted()).transpose()
    }

    /// The pattern in `w'…'` or `w"…"`, if one follows. `w'$name'` stands for a parameter.
    pub(super) fn wildcard(&mut self) -> Result<Option<&'a [u8]>, SearchError> {
        let [b'w', b'"' | b'\'', ..] = self.rest else { return Ok(None) };
        self.rest = &self.rest[1..];
        match self.quoted()? {
            [b'$', name @ ..] => self.parameter_named(name).map(Some),
            pattern => Ok(Some(pattern)),
        }
    }
}
