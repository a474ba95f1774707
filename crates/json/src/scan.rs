//! Finds the children of an array or object in a canonical text, without reading the values between them.
//!
//! The scan works on blocks of 64 bytes. For each block, it computes one bit for each byte that is a bracket
//! or a comma outside of strings, and then visits only these bits.

use crate::error::JsonError;
use crate::meter::Meter;

const BLOCK_BYTES: usize = 64;
/// The costs of a block, and of each bracket, comma or backslash in it.
const BLOCK_NS: u64 = 30;
const MARK_NS: u64 = 6;

/// A scan through one array or object.
#[derive(Clone, Copy)]
pub(crate) struct Scan<'a> {
    /// The text from the opening bracket on.
    text: &'a [u8],
    meter: Meter,
    /// The position of the last comma that was passed, or of the opening or closing bracket.
    pub(crate) at: usize,
    pub(crate) has_ended: bool,
    /// The position after the current block.
    block_end: usize,
    /// The brackets and commas of the current block that the scan has not passed.
    brackets: u64,
    commas: u64,
    /// All bits are set if the next block begins inside a string.
    in_string: u64,
    /// 1 if the next block begins with an escaped byte.
    escaped: u64,
}

/// One bit for each byte for which `is_wanted` holds. The compiler turns the loop into vector instructions.
#[inline(always)]
fn bits(block: &[u8; BLOCK_BYTES], is_wanted: impl Fn(u8) -> bool) -> u64 {
    let mut flags = [0; BLOCK_BYTES];
    for (flag, byte) in flags.iter_mut().zip(block) {
        *flag = if is_wanted(*byte) { 0xff } else { 0 };
    }
    gather(&flags)
}

/// The highest bit of each byte. The compiler does not find the instruction for this by itself.
#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn gather(flags: &[u8; BLOCK_BYTES]) -> u64 {
    let gathered = |part: &[u8; 16]| safe_arch::move_mask_i8_m128i((*part).into()).cast_unsigned();
    (0..).zip(flags.as_chunks().0).fold(0, |bits, (at, part)| bits | u64::from(gathered(part)) << (16 * at))
}

#[cfg(not(target_arch = "x86_64"))]
use gather_portably as gather;

/// The highest bit of each byte, on any processor.
#[cfg(any(test, not(target_arch = "x86_64")))]
#[inline(always)]
fn gather_portably(flags: &[u8; BLOCK_BYTES]) -> u64 {
    // The multiplication gathers the highest bits of eight bytes in the highest byte.
    let gathered = |word: &[u8; 8]| {
        (u64::from_le_bytes(*word) & 0x8080_8080_8080_8080).wrapping_mul(0x0002_0408_1020_4081) & 0xff << 56
    };
    flags.as_chunks().0.iter().fold(0, |bits, word| bits >> 8 | gathered(word))
}

impl<'a> Scan<'a> {
    /// `text` begins with an opening bracket.
    pub(crate) fn new(text: &'a [u8], meter: Meter) -> Self {
        let has_ended = matches!(text.get(1), Some(b']' | b'}'));
        let at = usize::from(has_ended);
        Self { text, meter, at, has_ended, block_end: 1, brackets: 0, commas: 0, in_string: 0, escaped: 0 }
    }

    /// Moves past `wanted` children, or to the closing bracket. Returns how many children it has passed.
    pub(crate) fn pass(&mut self, wanted: usize) -> Result<usize, JsonError> {
        if self.has_ended || wanted == 0 {
            return Ok(0);
        }
        let mut passed = 0;
        self.pass_until(|_| {
            passed += 1;
            passed == wanted
        })?;
        Ok(passed + usize::from(self.has_ended))
    }

    /// Moves to the next comma between two children whose position is wanted, or to the closing bracket.
    #[inline]
    pub(crate) fn pass_until(&mut self, mut is_wanted: impl FnMut(usize) -> bool) -> Result<(), JsonError> {
        let (mut brackets, mut commas, mut depth) = (self.brackets, self.commas, 0usize);
        loop {
            let before_bracket = brackets.wrapping_sub(1) & !brackets;
            while depth == 0 && commas & before_bracket != 0 {
                let at = self.position(commas);
                commas &= commas - 1;
                if is_wanted(at) {
                    (self.at, self.brackets, self.commas) = (at, brackets, commas);
                    return Ok(());
                }
            }
            if brackets == 0 {
                self.read_block()?;
                (brackets, commas) = (self.brackets, self.commas);
                continue;
            }
            let at = self.position(brackets);
            (brackets, commas) = (brackets & (brackets - 1), commas & !before_bracket);
            // Of the four brackets, the opening ones have this bit.
            let opens = self.text.get(at).is_some_and(|bracket| bracket & 2 != 0);
            let Some(next) = (depth + 2 * usize::from(opens)).checked_sub(1) else {
                (self.at, self.has_ended) = (at, true);
                return Ok(());
            };
            depth = next;
        }
    }

    /// Moves to the child that is `distance` children before the end, or stays at the first child if there
    /// are fewer. Reads only the last children twice.
    pub(crate) fn pass_all_but(&mut self, distance: usize) -> Result<(), JsonError> {
        const STRIDE_MIN: usize = 64;
        let stride = distance.max(STRIDE_MIN);
        // `ahead` is `lead` children after `self`.
        let (mut ahead, mut lead) = (*self, 0);
        loop {
            let before = ahead;
            let passed = ahead.pass(stride)?;
            if ahead.has_ended {
                return self.pass((lead + passed).saturating_sub(distance)).map(drop);
            }
            (*self, lead) = (before, passed);
        }
    }

    /// The position in the text of the lowest of these bits.
    fn position(&self, bits: u64) -> usize {
        self.block_end - BLOCK_BYTES + bits.trailing_zeros() as usize
    }

    fn read_block(&mut self) -> Result<(), JsonError> {
        let rest =
            self.text.get(self.block_end..).filter(|rest| !rest.is_empty()).ok_or(JsonError::Damaged)?;
        let mut last = [0; BLOCK_BYTES];
        let block = rest.first_chunk().unwrap_or_else(|| {
            last[..rest.len()].copy_from_slice(rest);
            &last
        });
        let (mut quotes, mut escapes) = (bits(block, |byte| byte == b'"') & !self.escaped, 0);
        let is_first_escaped = std::mem::take(&mut self.escaped);
        if block.iter().fold(false, |found, byte| found | (*byte == b'\\')) {
            let mut backslashes = bits(block, |byte| byte == b'\\') & !is_first_escaped;
            while backslashes != 0 {
                let first = backslashes & backslashes.wrapping_neg();
                quotes &= !(first << 1);
                backslashes &= !(first | first << 1);
                (self.escaped, escapes) = (first >> 63, escapes + 1);
            }
        }
        // A byte is inside a string if an odd number of quotes precedes it.
        let inside =
            [1, 2, 4, 8, 16, 32].iter().fold(quotes, |odd, shift| odd ^ odd << shift) ^ self.in_string;
        self.in_string = (inside.cast_signed() >> 63).cast_unsigned();
        self.brackets = bits(block, |byte| (byte | 0x20 == b'{') | (byte | 0x20 == b'}')) & !inside;
        self.commas = bits(block, |byte| byte == b',') & !inside;
        self.block_end += BLOCK_BYTES;
        let marks = (self.brackets | self.commas).count_ones() + escapes;
        self.meter.charge(BLOCK_NS + u64::from(marks) * MARK_NS)
    }
}

#[cfg(test)]
mod tests {
    use proptest::proptest;

    use super::{gather, gather_portably};

    proptest! {
        /// Servers with different processors must find the same values.
        #[test]
        fn every_processor_gathers_the_same_bits(bits: u64) {
            let flags = std::array::from_fn(|at| if bits >> at & 1 == 1 { 0xff } else { 0 });
            assert_eq!([gather(&flags), gather_portably(&flags)], [bits; 2]);
        }
    }
}
