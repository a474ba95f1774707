//! Finds the children of an array or object in a canonical text, without reading the values between them.
//!
//! The scan works on blocks of 64 bytes. For each block, it computes one bit for each byte that is a bracket
//! or a comma outside of strings. The brackets tell it which commas separate the children.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::error::JsonError;
use crate::meter::Meter;

const BLOCK_BYTES: usize = 64;
/// The costs of a block, and of each bracket and backslash in it.
const BLOCK_NS: u64 = 27;
const BRACKET_NS: u64 = 3;
const ESCAPE_NS: u64 = 6;
/// The cost of stopping at a comma to count it.
const COUNTED_NS: u64 = 2;
/// In the first edition: the costs of a block, and of each bracket, comma or backslash in it.
const OLD_BLOCK_NS: u64 = 30;
const OLD_MARK_NS: u64 = 6;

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
    /// The commas between children in the current block that the scan has not passed.
    commas: u64,
    /// The closing bracket, if it is in the current block.
    closing: u64,
    /// How many arrays and objects inside the scanned one are open at the end of the current block.
    depth: usize,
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

/// Sets each bit at which, or below which, an odd number of bits is set.
#[inline(always)]
fn odd(bits: u64) -> u64 {
    [1, 2, 4, 8, 16, 32].iter().fold(bits, |odd, shift| odd ^ odd << shift)
}

impl<'a> Scan<'a> {
    /// `text` begins with an opening bracket, or with a comma between two children.
    pub(crate) fn new(text: &'a [u8], meter: Meter) -> Self {
        let has_ended = matches!(text.get(1), Some(b']' | b'}'));
        let at = usize::from(has_ended);
        Self {
            text,
            meter,
            at,
            has_ended,
            block_end: 1,
            commas: 0,
            closing: 0,
            depth: 0,
            in_string: 0,
            escaped: 0,
        }
    }

    /// Moves past `wanted` children, or to the closing bracket. Returns how many children it has passed.
    pub(crate) fn pass(&mut self, wanted: usize) -> Result<usize, JsonError> {
        if self.has_ended || wanted == 0 {
            return Ok(0);
        }
        let mut passed = 0;
        while wanted - passed > BLOCK_BYTES {
            passed += self.commas.count_ones() as usize;
            if !self.advance(0)? {
                return Ok(passed + 1);
            }
        }
        self.pass_until(COUNTED_NS, |_| {
            passed += 1;
            passed == wanted
        })?;
        Ok(passed + usize::from(self.has_ended))
    }

    /// Moves to the first comma between two children after about `bytes` more bytes, or to the closing
    /// bracket. Returns how many children it has passed. The scan must not have ended.
    pub(crate) fn pass_bytes(&mut self, bytes: usize) -> Result<usize, JsonError> {
        let (mut passed, end) = (0, self.at + bytes);
        while self.block_end < end {
            passed += self.commas.count_ones() as usize;
            if !self.advance(0)? {
                return Ok(passed + 1);
            }
        }
        Ok(passed + self.pass(1)?)
    }

    /// Moves to the next comma between two children whose position is wanted, or to the closing bracket.
    /// `comma_ns` is the cost of a call of `is_wanted`.
    #[inline]
    pub(crate) fn pass_until(
        &mut self,
        comma_ns: u64,
        mut is_wanted: impl FnMut(usize) -> bool,
    ) -> Result<(), JsonError> {
        loop {
            let mut commas = self.commas;
            while commas != 0 {
                let at = self.position(commas);
                commas &= commas - 1;
                if is_wanted(at) {
                    (self.at, self.commas) = (at, commas);
                    return Ok(());
                }
            }
            if !self.advance(comma_ns)? {
                return Ok(());
            }
        }
    }

    /// Moves to the child that is `distance` children before the end, or stays at the first child if there
    /// are fewer. Reads the last children twice. Only the first edition does this.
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

    /// Moves to the next block and returns `true`, or else to the closing bracket. `comma_ns` is the cost of
    /// what the caller does at each comma between two children.
    #[inline]
    fn advance(&mut self, comma_ns: u64) -> Result<bool, JsonError> {
        if self.closing == 0 {
            return self.read_block(comma_ns).map(|()| true);
        }
        (self.at, self.has_ended, self.commas) = (self.position(self.closing), true, 0);
        Ok(false)
    }

    fn read_block(&mut self, comma_ns: u64) -> Result<(), JsonError> {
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
        let inside = odd(quotes) ^ self.in_string;
        self.in_string = (inside.cast_signed() >> 63).cast_unsigned();
        let brackets = bits(block, |byte| (byte | 0x20 == b'{') | (byte | 0x20 == b'}')) & !inside;
        let commas = bits(block, |byte| byte == b',') & !inside;
        let (outside_children, followed) = self.follow(block, brackets);
        self.commas = commas & outside_children;
        self.block_end += BLOCK_BYTES;
        self.meter.charge(if self.meter.is_first_edition() {
            OLD_BLOCK_NS + (u64::from((brackets | commas).count_ones()) + escapes) * OLD_MARK_NS
        } else {
            let commas_ns = if comma_ns == 0 { 0 } else { u64::from(self.commas.count_ones()) * comma_ns };
            BLOCK_NS + followed * BRACKET_NS + escapes * ESCAPE_NS + commas_ns
        })
    }

    /// Follows the brackets of a block up to the closing bracket. Returns one bit for each byte before that
    /// bracket that is in no inner array or object, and how many brackets it has followed.
    #[inline(always)]
    fn follow(&mut self, block: &[u8; BLOCK_BYTES], mut brackets: u64) -> (u64, u64) {
        // `edges` has the brackets of the children themselves. The loop does not branch on the kind of a
        // bracket, because the processor could not predict that.
        let (mut edges, mut depth, mut followed) = (u64::from(self.depth > 0), self.depth, 0);
        while brackets != 0 {
            let bracket = brackets & brackets.wrapping_neg();
            // Of the four brackets, the opening ones have this bit.
            let step = usize::from(block[brackets.trailing_zeros() as usize % BLOCK_BYTES] & 2);
            let Some(next) = (depth + step).checked_sub(1) else {
                self.closing = bracket;
                break;
            };
            edges ^= bracket & u64::from(depth + next == 1).wrapping_neg();
            (depth, brackets, followed) = (next, brackets ^ bracket, followed + 1);
        }
        self.depth = depth;
        (!odd(edges) & self.closing.wrapping_sub(1), followed)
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
