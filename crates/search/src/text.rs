//! Finds words, stems and phrases in the texts of a document.

use std::borrow::Cow;
use std::collections::BTreeSet;

use frostem::{Algorithm, Stemmer};
use quorate_json::Meter;

use crate::definition::Definition;
use crate::document::Document;
use crate::error::{SearchError, allocate, charge};
use crate::field::{FieldFlag, FieldType};
use crate::pattern::Pattern;

/// The lengths of the words in a text that are compared by their stems.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=64;
/// The costs of a byte and a word of a text, of comparing two words, and of a stem.
const BYTE_NS: usize = 4;
const WORD_NS: usize = 60;
pub(crate) const COMPARISON_NS: usize = 8;
pub(crate) const STEM_NS: usize = 500;
/// The cost of a word includes looking it up among a few stop words. Each time their number doubles, the
/// lookup costs [`STOP_WORDS_NS`] more.
const FEW_STOP_WORDS: usize = 64;
const STOP_WORDS_NS: usize = 25;
/// The cost of a byte in a text that is not ASCII, for finding its lower case.
const UNICODE_BYTE_NS: usize = 20;
/// A word that is not ASCII costs at least as much as one with this many bytes, because it is copied.
const UNICODE_WORD_BYTES_MIN: usize = 6;
/// The stem of a long word takes longer: each part of this size costs [`STEM_NS`] again.
const BYTES_PER_STEM: usize = 32;

/// A text in lower case.
pub(crate) fn folded(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text.into();
    }
    match str::from_utf8(text) {
        Ok(text) if !text.is_ascii() => {
            text.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes().into()
        }
        Ok(_) | Err(_) => text.to_ascii_lowercase().into(),
    }
}

/// The cost of dividing a text into words or tags in lower case.
pub(crate) fn reading_ns(text: &[u8]) -> usize {
    text.len() * if text.is_ascii() { BYTE_NS } else { UNICODE_BYTE_NS }
}

/// Whether a word can begin with this byte.
pub(crate) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'\\' | 0x80..)
}

/// Takes the bytes for which `belongs` holds from the front of a text, and each byte after a backslash.
pub(crate) fn take_while<'a>(text: &mut &'a [u8], belongs: impl Fn(u8) -> bool) -> &'a [u8] {
    let mut end = 0;
    while let Some(&byte) = text.get(end).filter(|byte| belongs(**byte)) {
        end += if byte == b'\\' { 2 } else { 1 };
    }
    text.split_off(..end.min(text.len())).unwrap_or_default()
}

/// Removes each backslash that precedes punctuation or white space.
pub(crate) fn unescaped(mut text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut plain = Vec::with_capacity(text.len());
    while let Some(&byte) = text.split_off_first() {
        let escaped = text.first().filter(|it| byte == b'\\' && it.is_ascii() && !it.is_ascii_alphanumeric());
        plain.push(escaped.copied().unwrap_or(byte));
        text = &text[usize::from(escaped.is_some())..];
    }
    plain.into()
}

/// The words of a text in lower case.
pub(crate) fn words_of(mut text: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    std::iter::from_fn(move || {
        text = &text[text.iter().position(|byte| is_in_word(*byte))?..];
        Some(match unescaped(take_while(&mut text, is_in_word)) {
            Cow::Borrowed(word) => folded(word),
            Cow::Owned(word) => folded(&word).into_owned().into(),
        })
    })
}

pub(crate) fn stem_of(word: &[u8]) -> Option<Vec<u8>> {
    let word = str::from_utf8(word).ok().filter(|word| word.len() <= *STEMMED_BYTES.end())?;
    Some(Stemmer::new(Algorithm::English).stem(word).into_owned().into_bytes())
}

/// A set of the numbers of fields. It needs no allocation, because a query can have 50,000 phrases, and
/// reading a list for each of them would take several times as long as is charged.
#[derive(Debug)]
pub(crate) struct FieldSet([u64; 4]);

impl FieldSet {
    pub(crate) fn of(numbers: &[u8]) -> Self {
        let mut bits = [0; 4];
        for number in numbers {
            bits[usize::from(number / 64)] |= 1 << (number % 64);
        }
        Self(bits)
    }

    fn contains(&self, number: u8) -> bool {
        self.0[usize::from(number / 64)] & (1 << (number % 64)) != 0
    }
}

/// Words that must follow each other in one text. Most phrases have a single word.
#[derive(Debug)]
pub(crate) struct Phrase {
    /// The fields in which the phrase is searched.
    pub(crate) fields: FieldSet,
    /// Without words, the phrase finds the empty text.
    pub(crate) words: Vec<Pattern>,
    /// A single word also finds the words with this stem.
    pub(crate) stem: Option<Vec<u8>>,
    /// The phrase is compared with all words of a text. Other phrases skip the stop words.
    pub(crate) has_stop_words: bool,
    /// The factor of its score.
    pub(crate) weight: f64,
}

impl Phrase {
    fn count_in(&self, words: &[Cow<'_, [u8]>], has_stems: bool, meter: Meter) -> Result<usize, SearchError> {
        charge(meter, (words.len() + 1) * self.words.iter().map(Pattern::cost_ns).sum::<usize>())?;
        let mut count = 0;
        for window in words.windows(self.words.len()) {
            let mut is_found = true;
            for (pattern, word) in self.words.iter().zip(window) {
                is_found = is_found && pattern.matches(word, meter)?;
            }
            count += usize::from(is_found || has_stems && self.has_stem_of(&window[0], meter)?);
        }
        Ok(count)
    }

    fn has_stem_of(&self, word: &[u8], meter: Meter) -> Result<bool, SearchError> {
        // An English word begins with the letter of its stem, so most words need not be stemmed.
        let Some(stem) = self.stem.as_ref().filter(|stem| stem.first() == word.first()) else {
            return Ok(false);
        };
        charge(meter, STEM_NS * (1 + word.len().min(*STEMMED_BYTES.end()) / BYTES_PER_STEM))?;
        Ok(stem == word || STEMMED_BYTES.contains(&word.len()) && stem_of(word).as_ref() == Some(stem))
    }
}

/// How often the phrases of a query occur in one document.
#[derive(Debug, Default)]
pub(crate) struct Frequencies {
    /// For each phrase that occurs: the sum of the weights of its occurrences.
    pub(crate) of_phrases: Vec<Option<f64>>,
    /// The number of words in the searched fields.
    pub(crate) words: usize,
}

impl Frequencies {
    pub(crate) fn of(
        phrases: &[Phrase],
        (definition, document): (&Definition, Document<'_>),
        meter: Meter,
    ) -> Result<Self, SearchError> {
        charge(meter, WORD_NS + phrases.len() * COMPARISON_NS)?;
        let mut found = Self { of_phrases: vec![None; phrases.len()], words: 0 };
        for (number, text) in document.entries() {
            let field = definition.at(number);
            let (FieldType::Text(weight), Some(text)) = (&field.field_type, text) else { continue };
            let is_here = |phrase: &Phrase| phrase.fields.contains(number);
            charge(meter, WORD_NS + 2 * phrases.len() * COMPARISON_NS)?;
            if !phrases.iter().any(is_here) {
                continue;
            }
            let words = words_without(&definition.stop_words, text, meter)?;
            let mut all_words = None;
            found.words += words.len();
            for (phrase, sum) in phrases.iter().zip(&mut found.of_phrases).filter(|(it, _)| is_here(it)) {
                let count = match phrase.words.is_empty() {
                    true => usize::from(text.is_empty() && field.has(FieldFlag::IndexEmpty)),
                    false if phrase.has_stop_words => {
                        let all =
                            all_words.get_or_insert_with(|| words_without(&BTreeSet::new(), text, meter));
                        phrase.count_in(all.as_ref().map_err(SearchError::clone)?, false, meter)?
                    }
                    false => phrase.count_in(&words, !field.has(FieldFlag::NoStem), meter)?,
                };
                if count > 0 {
                    *sum.get_or_insert(0.0) += weight * count as f64;
                }
            }
        }
        Ok(found)
    }
}

/// The words of a text without these stop words.
pub(crate) fn words_without<'a>(
    stop_words: &BTreeSet<Box<[u8]>>,
    text: &'a [u8],
    meter: Meter,
) -> Result<Vec<Cow<'a, [u8]>>, SearchError> {
    /// The memory for fewer words is not charged, because the next text uses it again.
    const FEW_WORDS: usize = 1 << 20;
    charge(meter, reading_ns(text))?;
    let word_ns = WORD_NS + STOP_WORDS_NS * (stop_words.len() / FEW_STOP_WORDS + 1).ilog2() as usize;
    let mut words = Vec::new();
    for word in words_of(text) {
        let missing = if word.is_ascii() { 0 } else { UNICODE_WORD_BYTES_MIN.saturating_sub(word.len()) };
        charge(meter, word_ns + missing * UNICODE_BYTE_NS)?;
        if words.len() > FEW_WORDS {
            allocate(meter, 4 * size_of_val(&word))?;
        }
        if !stop_words.contains(&*word) {
            words.push(word);
        }
    }
    Ok(words)
}
