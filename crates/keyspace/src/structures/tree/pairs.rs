//! The encoding of the pairs in a leaf.

use std::ops::Range;

use super::Pair;

/// An iterator over the pairs in some encoded bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Pairs<'a>(pub(crate) &'a [u8]);

/// Appends a pair: the lengths of key and value (seven bits in each byte, lowest first, the eighth bit says
/// that more follow), the key, the value.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, (key, value): Pair<'_>) {
    put_length(out, key.len());
    put_length(out, value.len());
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

#[inline]
pub(crate) fn put_length(out: &mut Vec<u8>, length: usize) {
    // Nearly all texts are short.
    if length < 0x80 { out.push(length as u8) } else { out.extend(digits(length)) }
}

pub(super) fn digits(length: usize) -> impl Iterator<Item = u8> {
    let mut rest = Some(length);
    std::iter::from_fn(move || {
        let length = rest?;
        rest = Some(length >> 7).filter(|rest| *rest > 0);
        Some(length as u8 & 0x7f | if rest.is_some() { 0x80 } else { 0 })
    })
}

/// The length of a pair as [`put`] writes it.
pub(crate) fn pair_bytes(key: usize, value: usize) -> usize {
    let digits = |length: usize| (usize::BITS - (length | 1).leading_zeros()).div_ceil(7) as usize;
    digits(key) + digits(value) + key + value
}

#[inline]
pub(crate) fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    match **bytes {
        [length @ ..0x80, ref rest @ ..] => {
            *bytes = rest;
            Some(usize::from(length))
        }
        _ => take_long_length(bytes),
    }
}

fn take_long_length(bytes: &mut &[u8]) -> Option<usize> {
    let mut length = 0;
    for shift in (0..usize::BITS).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let bits = usize::from(byte & 0x7f);
        if bits << shift >> shift != bits {
            return None;
        }
        length |= bits << shift;
        if byte & 0x80 == 0 {
            return Some(length);
        }
    }
    None
}

/// The iteration ends early at malformed bytes, which then remain in the iterator.
impl<'a> Iterator for Pairs<'a> {
    type Item = Pair<'a>;

    #[inline]
    fn next(&mut self) -> Option<Pair<'a>> {
        let mut rest = self.0;
        let (key, value) = (take_length(&mut rest)?, take_length(&mut rest)?);
        let (key, rest) = rest.split_at_checked(key)?;
        let (value, rest) = rest.split_at_checked(value)?;
        self.0 = rest;
        Some((key, value))
    }
}

impl<'a> Pairs<'a> {
    /// The range of bytes of the pair at this place.
    pub(super) fn bytes_of(mut self, place: usize) -> Range<usize> {
        let all = self.0.len();
        self.pass(place);
        let start = all - self.0.len();
        self.next();
        start..all - self.0.len()
    }

    /// Skips this number of pairs.
    pub(super) fn pass(&mut self, count: usize) {
        let passed = self.pass_short(|passed, _| passed < count);
        self.by_ref().take(count - passed).for_each(drop);
    }

    /// Skips pairs whose two lengths have one byte each, while `is_passed` holds, and returns their number.
    /// This is several times as fast as the iterator, but may stop earlier. `is_passed` gets the number of
    /// skipped pairs, and the eight bytes from the start of the key. They are at least the key's [`head_of`].
    #[inline]
    pub(super) fn pass_short(&mut self, is_passed: impl Fn(usize, u64) -> bool) -> usize {
        let mut passed = 0;
        while let Some(&[key @ ..0x80, value @ ..0x80, ref start @ ..]) = self.0.first_chunk::<10>()
            && is_passed(passed, u64::from_be_bytes(*start))
            && let Some(rest) = self.0.get(2 + usize::from(key) + usize::from(value)..)
        {
            self.0 = rest;
            passed += 1;
        }
        passed
    }
}

#[inline]
pub(super) fn head_of(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => key.iter().rev().fold(0, |head, byte| head >> 8 | u64::from(*byte) << 56),
    }
}
