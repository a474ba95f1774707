//! Compact texts: numbers and times are stored with two characters in each byte.

use std::borrow::Cow;

use crate::structures::tree::{put_length, take_length};

/// The characters that can share a byte. Part of the replicated state, so the list must never change.
const CHARACTERS: &[u8; 16] = b"0123456789.-:+TZ";

/// The place of each byte in [`CHARACTERS`], or [`OTHER`].
const CODES: [u8; 256] = {
    let mut codes = [OTHER; 256];
    let mut code = 0;
    while code < CHARACTERS.len() {
        codes[CHARACTERS[code] as usize] = code as u8;
        code += 1;
    }
    codes
};
const OTHER: u8 = 0xff;

fn code(character: u8) -> u8 {
    CODES[usize::from(character)]
}

/// Writes a head, and then the text. The head is the length of the text times 2, plus 1 if the text is
/// compact.
pub(super) fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    let is_compact = text.len() > 1 && text.iter().all(|character| code(*character) != OTHER);
    put_length(out, text.len() << 1 | usize::from(is_compact));
    if is_compact {
        let pairs = text.chunks_exact(2);
        let last = pairs.remainder();
        out.extend(
            pairs.map(|pair| code(pair[0]) | code(pair[1]) << 4).chain(last.iter().map(|last| code(*last))),
        );
    } else {
        out.extend_from_slice(text);
    }
}

/// The two characters that each byte of a compact text stands for.
const PAIRS: [[u8; 2]; 256] = {
    let mut pairs = [[0; 2]; 256];
    let mut byte = 0;
    while byte < 256 {
        pairs[byte] = [CHARACTERS[byte & 0xf], CHARACTERS[byte >> 4]];
        byte += 1;
    }
    pairs
};

/// A text as [`put_text`] has written it.
#[derive(Clone, Copy)]
pub(super) struct Text<'a> {
    /// The length of the decoded text.
    pub(super) length: usize,
    is_compact: bool,
    bytes: &'a [u8],
}

impl<'a> Text<'a> {
    /// Reads the next text from the front of `bytes`. `None` if the text is malformed.
    #[inline]
    pub(super) fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let head = take_length(bytes)?;
        let (length, is_compact) = (head >> 1, head & 1 == 1);
        let (taken, rest) = bytes.split_at_checked(if is_compact { length.div_ceil(2) } else { length })?;
        *bytes = rest;
        Some(Self { length, is_compact, bytes: taken })
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        if self.is_compact {
            let end = out.len() + self.length;
            self.bytes.iter().for_each(|pair| out.extend_from_slice(&PAIRS[usize::from(*pair)]));
            out.truncate(end);
        } else {
            out.extend_from_slice(self.bytes);
        }
    }
}

/// Reads what [`put_text`] has written. `None` if it is malformed.
pub(super) fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let text = Text::take(bytes)?;
    if !text.is_compact {
        return Some(Cow::Borrowed(text.bytes));
    }
    let mut out = Vec::with_capacity(text.length + 1);
    text.write(&mut out);
    Some(Cow::Owned(out))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(text: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_text(&mut bytes, text);
        bytes
    }

    #[test]
    fn numbers_and_times_need_half_the_bytes() {
        for (text, length) in [
            ("", 1),
            ("7", 2),
            ("-42", 3),
            ("1234567", 5),
            ("21.75", 4),
            ("2026-01-31T12:30:59.123Z", 13),
            ("12 kg", 6),
        ] {
            assert_eq!(written(text.as_bytes()).len(), length, "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_text_is_read_as_written(
            texts in proptest::collection::vec(
                prop_oneof!["[0-9.:+TZ-]{0,150}", "[0-9]{0,5}[a-z]?"],
                0..5,
            ),
        ) {
            let bytes: Vec<u8> = texts.iter().flat_map(|text| written(text.as_bytes())).collect();
            let mut rest = &bytes[..];
            for text in texts {
                let read = take_text(&mut rest);
                prop_assert_eq!(read.as_deref(), Some(text.as_bytes()));
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn malformed_bytes_are_refused_or_read(bytes: Vec<u8>) {
            let mut rest = &bytes[..];
            while take_text(&mut rest).is_some() {}
        }
    }
}
