//! Patterns of `KEYS`, `SCAN`, `PSUBSCRIBE` and `CONFIG GET`.

use memchr::memmem;

/// A *piece* is the part of a pattern between two stars. If the length of a piece times the number of offsets
/// at which it could match is at most this value, the piece is simply tried at each offset.
const TRIED_MAX: usize = 1_024;
/// The characters that do not stand for themselves.
const SPECIAL: &[u8] = b"*?[\\";

/// Whether `text` matches a pattern of Redis: `*`, `?`, `[abc]`, `[^a-c]`, and `\` before a character that
/// stands for itself.
///
/// Takes about one step for each byte of pattern and text. The exception is a long piece between two stars
/// that contains `?`, `[` or `\`. Such a piece takes one pass over the text for every 64 characters of the
/// piece.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut rest, mut left) = (pattern, text);
    while rest.first().is_some_and(|byte| *byte != b'*') {
        let Some((byte, after)) = left.split_first() else { return false };
        let Some(after_one) = matches_one(rest, *byte) else { return false };
        (rest, left) = (after_one, after);
    }
    if rest.is_empty() {
        return left.is_empty();
    }
    while let Some(after) = rest.strip_prefix(b"*") {
        let piece = Piece::first_of(after);
        rest = &after[piece.pattern.len()..];
        if rest.is_empty() {
            return left.len().checked_sub(piece.length).is_some_and(|at| piece.begins(&left[at..]));
        }
        // The earliest match leaves the most text for the remaining pieces.
        let Some(at) = piece.find(left) else { return false };
        left = &left[at + piece.length..];
    }
    false
}

/// An upper bound for the steps of [`matches()`] on a text of this length.
///
/// **Part of the log format:** costs depend on this formula, so it must not change, even though matching
/// really needs fewer steps.
pub fn steps_max(pattern: &[u8], length: usize) -> usize {
    let star = pattern.iter().position(|byte| *byte == b'*').unwrap_or(pattern.len());
    let after = pattern.len().saturating_sub(star + 1);
    star + after * length + 1
}

/// The characters at the beginning of a pattern that stand for themselves. Every text that matches begins
/// with them.
pub fn beginning(pattern: &[u8]) -> &[u8] {
    let special = pattern.iter().position(|byte| SPECIAL.contains(byte));
    &pattern[..special.unwrap_or(pattern.len())]
}

/// About how many steps [`matches()`] needs for each byte of a text. 0 if matching looks only at the
/// beginning and the end of the text.
pub fn steps_per_byte(pattern: &[u8]) -> usize {
    let mut rest = pattern.iter().position(|byte| *byte == b'*').map_or(&[][..], |star| &pattern[star + 1..]);
    let mut steps = 0;
    loop {
        let piece = Piece::first_of(rest);
        // The piece after the last star can match only at the end.
        let Some(after) = rest[piece.pattern.len()..].strip_prefix(b"*") else { return steps };
        steps =
            steps.max(if piece.is_plain { usize::from(piece.length > 0) } else { piece.length.div_ceil(64) });
        rest = after;
    }
}

/// The part of a pattern between two stars.
struct Piece<'a> {
    pattern: &'a [u8],
    /// How many bytes of a text the piece matches.
    length: usize,
    /// Every character stands for itself.
    is_plain: bool,
}

impl<'a> Piece<'a> {
    /// The pattern up to the first star.
    fn first_of(pattern: &'a [u8]) -> Self {
        let special = beginning(pattern).len();
        let (mut rest, mut length) = (&pattern[special..], special);
        let is_plain = rest.first().is_none_or(|byte| *byte == b'*');
        while rest.first().is_some_and(|byte| *byte != b'*') {
            rest = One::of(rest).1;
            length += 1;
        }
        Self { pattern: &pattern[..pattern.len() - rest.len()], length, is_plain }
    }

    /// Whether a text begins with the piece. The text must be long enough.
    fn begins(&self, text: &[u8]) -> bool {
        let rest =
            text.iter().take(self.length).try_fold(self.pattern, |rest, byte| matches_one(rest, *byte));
        rest.is_some()
    }

    /// The first offset in a text at which the piece matches.
    fn find(&self, text: &[u8]) -> Option<usize> {
        if self.is_plain {
            return memmem::find(text, self.pattern);
        }
        let places = text.len().checked_sub(self.length)? + 1;
        if places * self.length <= TRIED_MAX {
            return (0..places).find(|at| self.begins(&text[*at..]));
        }
        let (characters, mut rest) = Characters::of(self.pattern);
        let mut offset = characters.count;
        let mut found = characters.places(&text[..places + offset - 1]);
        if rest.is_empty() {
            return found.next();
        }
        let mut fits = vec![false; places];
        found.for_each(|at| fits[at] = true);
        while !rest.is_empty() {
            let (characters, after) = Characters::of(rest);
            let mut still = vec![false; places];
            let text = &text[offset..offset + places + characters.count - 1];
            characters.places(text).for_each(|at| still[at] = fits[at]);
            (fits, rest, offset) = (still, after, offset + characters.count);
        }
        fits.iter().position(|fits| *fits)
    }
}

/// Up to 64 characters of a piece, for a search that takes one step for each byte of a text.
struct Characters {
    count: usize,
    /// For each byte value, one bit for each of the characters that match the byte.
    allowed: [u64; 256],
}

impl Characters {
    /// Takes up to 64 characters from a piece, which must not be empty. Also returns the rest of the piece.
    fn of(mut piece: &[u8]) -> (Self, &[u8]) {
        let (mut count, mut allowed, mut any) = (0, [0; 256], 0);
        while count < 64 && !piece.is_empty() {
            let (one, rest) = One::of(piece);
            match one {
                One::Any => any |= 1 << count,
                One::Byte(byte) => allowed[usize::from(byte)] |= 1 << count,
                One::Class(_) => {
                    let bytes = (0..=u8::MAX).filter(|byte| one.is(*byte));
                    bytes.for_each(|byte| allowed[usize::from(byte)] |= 1 << count);
                }
            }
            (piece, count) = (rest, count + 1);
        }
        allowed.iter_mut().for_each(|places| *places |= any);
        (Self { count, allowed }, piece)
    }

    /// All offsets in a text at which the characters match.
    fn places(&self, text: &[u8]) -> impl Iterator<Item = usize> {
        // Bit n is set if the first n + 1 characters match the text that ends here.
        let (mut begun, last) = (0u64, 1 << (self.count - 1));
        text.iter().enumerate().filter_map(move |(at, byte)| {
            begun = (begun << 1 | 1) & self.allowed[usize::from(*byte)];
            (begun & last != 0).then(|| at + 1 - self.count)
        })
    }
}

/// Matches one character, and returns the rest of the pattern. The pattern is not empty.
fn matches_one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    if let [wanted, rest @ ..] = pattern
        && !SPECIAL.contains(wanted)
    {
        return (*wanted == byte).then_some(rest);
    }
    let (one, rest) = One::of(pattern);
    one.is(byte).then_some(rest)
}

/// A part of a pattern that stands for one byte.
pub(crate) enum One {
    Any,
    Byte(u8),
    Class([u64; 4]),
}

impl One {
    /// Parses the first part of a pattern, which must not be empty. Also returns the rest of the pattern.
    pub(crate) fn of(pattern: &[u8]) -> (Self, &[u8]) {
        match pattern {
            [b'?', rest @ ..] => (Self::Any, rest),
            [b'[', rest @ ..] => Self::class(rest),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Self::Byte(*byte), rest),
            [] => (Self::Any, pattern),
        }
    }

    /// Parses a character class from the pattern after `[`. A class without `]` ends with the pattern.
    fn class(pattern: &[u8]) -> (Self, &[u8]) {
        let (is_negated, mut rest) = match pattern {
            [b'^', rest @ ..] => (true, rest),
            _ => (false, pattern),
        };
        // A bit for each byte.
        let mut bits = [0u64; 4];
        let mut add = |first: u8, last: u8| {
            for (word, low) in bits.iter_mut().zip((0u16..).step_by(64)) {
                let (first, last) = (u16::from(first).max(low), u16::from(last).min(low + 63));
                if first <= last {
                    *word |= u64::MAX >> (63 - (last - first)) << (first - low);
                }
            }
        };
        let after = loop {
            rest = match rest {
                [] => break rest,
                [b']', after @ ..] => break after,
                [b'\\', wanted, after @ ..] => {
                    add(*wanted, *wanted);
                    after
                }
                [first, b'-', last, after @ ..] => {
                    add(*first.min(last), *first.max(last));
                    after
                }
                [wanted, after @ ..] => {
                    add(*wanted, *wanted);
                    after
                }
            };
        };
        (Self::Class(if is_negated { bits.map(|word| !word) } else { bits }), after)
    }

    pub(crate) fn is(&self, byte: u8) -> bool {
        match self {
            Self::Any => true,
            Self::Byte(wanted) => *wanted == byte,
            Self::Class(bits) => bits[usize::from(byte / 64)] >> (byte % 64) & 1 == 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A reference implementation that tries every possibility.
    fn tries(pattern: &[u8], text: &[u8]) -> bool {
        match pattern {
            [] => text.is_empty(),
            [b'*', rest @ ..] => (0..=text.len()).any(|at| tries(rest, &text[at..])),
            _ => text.split_first().is_some_and(|(byte, left)| {
                matches_one(pattern, *byte).is_some_and(|rest| tries(rest, left))
            }),
        }
    }

    proptest! {
        #[test]
        fn patterns_match_as_if_everything_were_tried(pattern in r"[ab*?\[\]^\\-]{0,9}", text in "[ab^-]{0,12}") {
            let expected = tries(pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected);
        }

        #[test]
        fn long_pieces_are_found(wanted in r"[ab?]{60,140}", before in "[ab]{0,90}", after in "[ab]{0,90}") {
            let piece = Piece::first_of(wanted.as_bytes());
            let text = [&before, &wanted.replace('?', "c"), &after].map(String::as_bytes).concat();
            let first = (0..=text.len() - wanted.len()).find(|at| piece.begins(&text[*at..]));
            prop_assert_eq!(piece.find(&text), first);
            prop_assert!(first.is_some_and(|at| at <= before.len()));
        }
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hbllo", true),
            (r"h\*", "h*", true),
            (r"h\*", "hx", false),
            (r"[\]]", "]", true),
            ("a*b*c", "aXbYbc", true),
            ("a*b*c", "aXbYbcd", false),
            ("*a*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", false),
            ("a*", "b", false),
            ("*?", "", false),
            ("user:*:name", "user:7:name", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }
}
