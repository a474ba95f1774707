//! Compares a text with many patterns at once. Each comparison answers one *question*: whether the text
//! matches a pattern of a given subset, such as the key patterns that allow a user to read.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use crate::structures::glob::One;

/// Many glob patterns, see [`matches()`](crate::structures::glob::matches), compiled into one automaton. For
/// each byte of the text, matching takes one step per 64 characters of all patterns.
#[derive(Debug)]
pub struct Patterns {
    /// The length of one state in 64-bit words. Each pattern has one bit for its beginning, and one for each
    /// of its characters. A bit is set if the text read up to here matches the pattern up to that character.
    words: usize,
    characters: usize,
    beginnings: Vec<u64>,
    /// The bits of the characters that are followed by a star. Such a bit stays set.
    stars: Vec<u64>,
    /// The row of `allowed` for each byte.
    rows: [u8; 256],
    /// A table with one row for each byte value: the pattern characters that match the byte. Bytes that no
    /// pattern distinguishes share a row.
    allowed: Vec<u64>,
    /// For each question (a subset of the patterns), the bits at which its patterns end.
    ends: [Vec<u64>; Self::QUESTIONS],
}

impl Patterns {
    /// The number of questions. A pattern can belong to several questions.
    pub const QUESTIONS: usize = 8;

    /// Compiles patterns. Each pattern comes with a bit for each question to which it belongs.
    pub fn of<'a>(patterns: impl Iterator<Item = (&'a [u8], u8)> + Clone) -> Self {
        let characters: usize = patterns.clone().map(|(pattern, _)| pattern.len() + 1).sum();
        let words = characters.div_ceil(64);
        let none = vec![0; words];
        let mut all = vec![none.clone(); 256];
        let (mut beginnings, mut stars) = (none.clone(), none.clone());
        let mut ends = std::array::from_fn(|_| none.clone());
        let mut at = 0;
        let set = |bits: &mut Vec<u64>, at: usize| bits[at / 64] |= 1 << (at % 64);
        for (mut rest, questions) in patterns {
            set(&mut beginnings, at);
            while !rest.is_empty() {
                if let Some(after) = rest.strip_prefix(b"*") {
                    set(&mut stars, at);
                    rest = after;
                    continue;
                }
                let (one, after) = One::of(rest);
                (rest, at) = (after, at + 1);
                match one {
                    One::Byte(byte) => set(&mut all[usize::from(byte)], at),
                    One::Any | One::Class(_) => {
                        let bytes = (0..=u8::MAX).filter(|byte| one.is(*byte));
                        bytes.for_each(|byte| set(&mut all[usize::from(byte)], at));
                    }
                }
            }
            let counts = ends.iter_mut().enumerate().filter(|(question, _)| questions >> question & 1 == 1);
            counts.for_each(|(_, ends)| set(ends, at));
            at += 1;
        }
        let mut different = all.clone();
        different.sort_unstable();
        different.dedup();
        let row = |byte: usize| different.binary_search(&all[byte]).unwrap_or_default() as u8;
        let rows = std::array::from_fn(row);
        Self { words, characters, beginnings, stars, rows, allowed: different.concat(), ends }
    }

    /// The total length of all patterns, plus 1 for each pattern.
    pub fn characters(&self) -> usize {
        self.characters
    }

    /// A function that returns whether a text matches one of the patterns of a question. The function reuses
    /// its memory for all texts.
    pub fn matcher(&self) -> impl FnMut(&[u8], usize) -> bool {
        // Each state begins with an extra word of zeros, so that the shift needs no special case.
        let mut states = [vec![0; self.words + 1], vec![0; self.words + 1]];
        move |text, question| {
            if self.words == 1 {
                return self.match_few(text, question);
            }
            states[0][1..].copy_from_slice(&self.beginnings);
            for byte in text {
                let [now, next] = &mut states;
                let allowed = self.allowed[usize::from(self.rows[usize::from(*byte)]) * self.words..].iter();
                let mut is_any = 0;
                let words = now.windows(2).zip(allowed.zip(&self.stars));
                for (next, (now, (allowed, stars))) in next[1..].iter_mut().zip(words) {
                    *next = (now[1] << 1 | now[0] >> 63) & allowed | now[1] & stars;
                    is_any |= *next;
                }
                if is_any == 0 {
                    return false;
                }
                states.swap(0, 1);
            }
            states[0][1..].iter().zip(&self.ends[question]).any(|(state, ends)| state & ends != 0)
        }
    }

    /// The fast path of the matcher, for a state of one word.
    fn match_few(&self, text: &[u8], question: usize) -> bool {
        let (stars, ends) = (self.stars[0], self.ends[question][0]);
        let mut state = self.beginnings[0];
        for byte in text {
            // The result is decided: no pattern can match any more, or a pattern that ends in a star has
            // matched.
            if state == 0 || state & stars & ends != 0 {
                break;
            }
            let allowed = self.allowed[usize::from(self.rows[usize::from(*byte)])];
            state = state << 1 & allowed | state & stars;
        }
        state & ends != 0
    }

    /// The cost of matching a text of this length, in nanoseconds. `characters` are [those of all
    /// patterns](Self::characters).
    ///
    /// **Part of the log format:** scripts are charged by this formula, so it must not change.
    pub fn cost_ns(characters: usize, length: usize) -> u64 {
        const WORDS_PER_NS: usize = 2;
        ((length + 1) * (2 + characters.div_ceil(64) / WORDS_PER_NS)) as u64
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::structures::glob::matches;

    proptest! {
        #[test]
        fn many_patterns_match_as_each_of_them(
            patterns in prop::collection::vec(r"[ab*?\[\]^\\-]{0,9}", 0..20), texts in prop::collection::vec("[ab^-]{0,9}", 5)
        ) {
            // Every second pattern belongs to question 3.
            let all = patterns.iter().enumerate().map(|(at, it)| (it.as_bytes(), 1 | (at as u8 % 2) << 3));
            let compiled = Patterns::of(all);
            let mut is_match = compiled.matcher();
            for text in texts.iter().map(String::as_bytes) {
                let found = patterns.iter().map(|pattern| matches(pattern.as_bytes(), text));
                prop_assert_eq!(is_match(text, 0), found.clone().any(|it| it));
                prop_assert_eq!(is_match(text, 3), found.skip(1).step_by(2).any(|it| it));
                prop_assert!(!is_match(text, 1));
            }
        }
    }
}
