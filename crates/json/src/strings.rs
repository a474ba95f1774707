//! Strings and their canonical texts. Only quotes, backslashes and control characters are escaped, each in
//! its shortest form. So equal strings have equal texts.

use std::borrow::Cow;

/// The characters that have a short escape, and the letters of these escapes.
const SHORT: [(u8, u8); 7] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't'), (8, b'b'), (12, b'f')];

/// The position of the first quote, backslash or control character from `at` on, or the length of `text`.
#[inline]
pub(crate) fn next_special(text: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    while let Some(bytes) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*bytes);
        // Flipping one bit moves the quote next to the control characters. A subtraction then sets the
        // highest bit of each byte that is too small.
        let small = (word ^ (ONES * 2)).wrapping_sub(ONES * 0x21);
        let backslashes = (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES);
        let found = (small | backslashes) & !word & (ONES * 0x80);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    let rest = text.get(at..).unwrap_or_default();
    rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' ')).map_or(text.len(), |place| at + place)
}

/// Reads the escape that follows a backslash. Returns its character and its length.
pub(crate) fn read_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 4)?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    match *text.first()? {
        b'/' => Some(('/', 1)),
        b'u' => {
            let second = if text.get(5..7) == Some(b"\\u") { unit(7) } else { None };
            let character = char::decode_utf16([unit(1)?, second.unwrap_or(0)]).next()?.ok()?;
            Some((character, 6 * character.len_utf16() - 1))
        }
        letter => SHORT.iter().find(|short| short.1 == letter).map(|short| (char::from(short.0), 1)),
    }
}

/// Appends a character of a string in its canonical form.
pub(crate) fn write_character(character: char, out: &mut Vec<u8>) {
    if let Some((_, letter)) = SHORT.iter().find(|short| char::from(short.0) == character) {
        out.extend_from_slice(&[b'\\', *letter]);
    } else if character < ' ' {
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value % 16)];
        out.extend_from_slice(&[
            b'\\',
            b'u',
            b'0',
            b'0',
            digit(character as u8 / 16),
            digit(character as u8),
        ]);
    } else {
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

/// The canonical text of a string, with its quotes.
pub(crate) fn quoted(string: &str) -> Vec<u8> {
    let mut out = vec![b'"'];
    string.chars().for_each(|character| write_character(character, &mut out));
    out.push(b'"');
    out
}

/// The string for which this canonical text stands.
pub(crate) fn unquoted(text: &[u8]) -> Cow<'_, [u8]> {
    let mut rest = text.get(1..text.len().saturating_sub(1)).unwrap_or_default();
    if next_special(rest, 0) == rest.len() {
        return Cow::Borrowed(rest);
    }
    let mut out = Vec::with_capacity(rest.len());
    loop {
        let (plain, special) = rest.split_at(next_special(rest, 0));
        out.extend_from_slice(plain);
        let Some((character, length)) = special.get(1..).and_then(read_escape) else {
            return Cow::Owned(out);
        };
        // A canonical text escapes only ASCII.
        out.push(character as u8);
        rest = &special[1 + length..];
    }
}
