//! Estimates the number of distinct elements (`HyperLogLog`), in the format of Redis: a string with a head
//! and 16,384 registers.
//!
//! The head has `HYLL`, the encoding, and 11 more bytes, in which Redis caches the estimate. Quorate caches
//! the estimate beside the value, because a read must not change the value. The dense encoding has 6 bits for
//! each register. The sparse encoding has runs of equal registers. The first bits of a run give its form:
//!
//! | bits | run |
//! |---|---|
//! | `00` | its length minus 1 (6 bits), of zeros |
//! | `01` | its length minus 1 (14 bits), of zeros |
//! | `1` | the value minus 1 (5 bits), the length minus 1 (2 bits) |
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::ops::Range;
use std::sync::OnceLock;

use crate::basics::costs::REGISTERS_NS;
use crate::basics::data_budget::charge_ns;

const MAGIC: &[u8; 4] = b"HYLL";
const HEAD_BYTES: usize = 16;
/// The bits of a hash that choose the register.
const REGISTER_BITS: u32 = 14;
const REGISTERS: usize = 1 << REGISTER_BITS;
/// The remaining bits of a hash, whose trailing zeros are counted.
const COUNTED_BITS: u32 = 64 - REGISTER_BITS;
pub(crate) const DENSE_BYTES: usize = HEAD_BYTES + REGISTERS * 6 / 8;
/// The most bytes of the sparse form. A larger value becomes dense. **Part of the log format:** the encoding
/// is the value of the key.
const SPARSE_BYTES_MAX: usize = 3_000;
/// The highest value in the sparse form.
const SPARSE_VALUE_MAX: u8 = 32;
/// The number of values that fit into a register.
const VALUES: usize = 1 << 6;
/// The cost of computing the estimate from the registers. **Part of the log format.**
const COUNT_NS: u64 = 3 * REGISTERS_NS / 4;

const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// The registers with their values.
pub(crate) struct Registers(Box<[u8; REGISTERS]>);

/// `MurmurHash64A`, the hash function of Redis for `HyperLogLog`s and Bloom filters.
pub(crate) fn murmur(element: &[u8], seed: u64) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mut hash = seed ^ (element.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = element.as_chunks::<8>();
    for word in words {
        let mixed = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = (hash ^ (mixed ^ mixed >> 47).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |last, byte| last << 8 | u64::from(*byte));
        hash = (hash ^ last).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 47).wrapping_mul(FACTOR);
    hash ^ hash >> 47
}

/// The register of an element, and the value to which the element raises it.
pub(crate) fn place_of(element: &[u8]) -> (usize, u8) {
    const SEED: u64 = 0xadc8_3b19;
    let hash = murmur(element, SEED);
    let counted = hash >> REGISTER_BITS | 1 << COUNTED_BITS;
    (hash as usize % REGISTERS, counted.trailing_zeros() as u8 + 1)
}

/// Whether a string has the head of a `HyperLogLog`. `length` is that of the whole string.
pub(crate) fn is_valid(head: &[u8], length: usize) -> bool {
    let encoding = head.get(4).filter(|_| length >= HEAD_BYTES && head.starts_with(MAGIC));
    encoding.is_some_and(|encoding| *encoding == SPARSE || *encoding == DENSE && length == DENSE_BYTES)
}

/// Whether a valid string is dense.
pub(crate) fn is_dense(head: &[u8]) -> bool {
    head.get(4) == Some(&DENSE)
}

/// The beginning of a register in the dense form: the byte, and the bit in it.
pub(crate) fn dense_place(register: usize) -> (usize, usize) {
    (HEAD_BYTES + register * 6 / 8, register * 6 % 8)
}

impl Registers {
    pub(crate) fn new() -> Self {
        Self(Box::new([0; REGISTERS]))
    }

    /// Decodes the registers from a string. `None` if the string is damaged.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        charge_ns(REGISTERS_NS).then_some(())?;
        let mut registers = Self::new();
        if is_dense(bytes) {
            registers
                .0
                .as_chunks_mut::<4>()
                .0
                .iter_mut()
                .zip(fours(bytes)?)
                .for_each(|(own, four)| *own = four);
        } else {
            for_each_run(bytes, |run, value| registers.0[run].fill(value))?;
        }
        Some(registers)
    }

    /// Raises a register to this value. Returns whether the register has changed.
    pub(crate) fn raise(&mut self, (register, value): (usize, u8)) -> bool {
        let is_higher = value > self.0[register];
        self.0[register] = self.0[register].max(value);
        is_higher
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(&*other.0).for_each(|(own, other)| *own = (*own).max(*other));
    }

    fn head(encoding: u8) -> Vec<u8> {
        // The highest bit of the last byte says that no estimate is cached.
        [&MAGIC[..], &[encoding, 0, 0, 0], &[0, 0, 0, 0, 0, 0, 0, 0x80]].concat()
    }

    /// Encodes the registers as a string, in the sparse form if that form is small enough.
    pub(crate) fn encode(&self) -> Vec<u8> {
        charge_ns(REGISTERS_NS);
        self.sparse().unwrap_or_else(|| {
            let mut out = Self::head(DENSE);
            let (fours, _) = self.0.as_chunks::<4>();
            out.extend(fours.iter().flat_map(|[a, b, c, d]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]));
            out
        })
    }

    fn sparse(&self) -> Option<Vec<u8>> {
        let mut out = Self::head(SPARSE);
        let mut rest = &self.0[..];
        while let Some(value) = rest.first().copied() {
            let length = if value == 0 {
                zeros(rest)
            } else {
                // Longer runs are written in parts.
                rest.iter().take(4).take_while(|other| **other == value).count()
            };
            match (value, length - 1) {
                (0, more @ 0..0x40) => out.push(more as u8),
                (0, more) => out.extend_from_slice(&(0x4000 | more as u16).to_be_bytes()),
                (value @ ..=SPARSE_VALUE_MAX, more) => out.push(0x80 | (value - 1) << 2 | more as u8),
                _ => return None,
            }
            rest = &rest[length..];
            if out.len() > HEAD_BYTES + SPARSE_BYTES_MAX {
                return None;
            }
        }
        Some(out)
    }

    /// The estimated number of distinct elements.
    pub(crate) fn count(&self) -> u64 {
        // Charged even for a missing key, which has no registers to read.
        charge_ns(COUNT_NS);
        estimate(&histogram(self.0.as_chunks().0.iter().copied()))
    }
}

/// [`Registers::count`] after [`Registers::parse`], with the same result and charges. `known` keeps the
/// result for these bytes.
pub(crate) fn count_of(bytes: &[u8], known: Option<&OnceLock<u64>>) -> Option<u64> {
    charge_ns(REGISTERS_NS).then_some(())?;
    let count = match known.and_then(OnceLock::get) {
        Some(count) => *count,
        None if is_dense(bytes) => estimate(&histogram(fours(bytes)?)),
        None => {
            let mut of_value = [0; VALUES];
            for_each_run(bytes, |run, value| of_value[usize::from(value)] += run.len() as u32)?;
            estimate(&of_value)
        }
    };
    charge_ns(COUNT_NS);
    Some(known.map_or(count, |known| *known.get_or_init(|| count)))
}

/// The registers of the dense form, in which four registers are three bytes.
fn fours(bytes: &[u8]) -> Option<impl Iterator<Item = [u8; 4]>> {
    let (packed, _) = bytes.get(HEAD_BYTES..DENSE_BYTES)?.as_chunks::<3>();
    Some(
        packed.iter().map(|[a, b, c]| [a & 0x3f, a >> 6 | (b & 0x0f) << 2, b >> 4 | (c & 0x03) << 4, c >> 2]),
    )
}

/// Passes each run of the sparse form to `visit`: its registers, and their value. `None` if the string is
/// damaged.
fn for_each_run(bytes: &[u8], mut visit: impl FnMut(Range<usize>, u8)) -> Option<()> {
    let (mut at, mut rest) = (0, bytes.get(HEAD_BYTES..)?);
    while let [first, more @ ..] = rest {
        let (value, length);
        (value, length, rest) = match first >> 6 {
            0 => (0, usize::from(first & 0x3f) + 1, more),
            1 => {
                let (low, more) = more.split_first()?;
                (0, (usize::from(first & 0x3f) << 8 | usize::from(*low)) + 1, more)
            }
            _ => ((first >> 2 & 0x1f) + 1, usize::from(first & 3) + 1, more),
        };
        (at + length <= REGISTERS).then_some(())?;
        visit(at..at + length, value);
        at += length;
    }
    (at == REGISTERS).then_some(())
}

/// How many registers have each value.
fn histogram(fours: impl Iterator<Item = [u8; 4]>) -> [u32; VALUES] {
    // The counts are spread over four tables, because the processor would stall on repeated increments of one
    // counter.
    let mut counts = [[0; VALUES]; 4];
    for four in fours {
        four.iter().zip(&mut counts).for_each(|(value, count)| count[usize::from(value & 0x3f)] += 1);
    }
    std::array::from_fn(|value| counts.iter().map(|count| count[value]).sum())
}

/// The estimate for this [`histogram`], by the method of Otmar Ertl (2017), as in Redis.
fn estimate(of_value: &[u32; VALUES]) -> u64 {
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let all = REGISTERS as f64;
    let part = |value: usize| f64::from(of_value[value]) / all;
    let highest = COUNTED_BITS as usize + 1;
    let mut sum = all * tau(1.0 - part(highest));
    for value in (1..highest).rev() {
        sum = (sum + f64::from(of_value[value])) * 0.5;
    }
    sum += all * sigma(part(0));
    (ALPHA * all * all / sum).round() as u64
}

/// How many zeros come first. Most registers of a sparse form are zero, so this function looks at eight at
/// once.
fn zeros(registers: &[u8]) -> usize {
    let (words, _) = registers.as_chunks::<8>();
    let whole = 8 * words.iter().take_while(|word| **word == [0; 8]).count();
    whole + registers[whole..].iter().take_while(|value| **value == 0).count()
}

fn sigma(mut part: f64) -> f64 {
    if part == 1.0 {
        return f64::INFINITY;
    }
    let (mut factor, mut sum) = (1.0, part);
    loop {
        part *= part;
        let before = sum;
        sum += part * factor;
        factor += factor;
        if sum.to_bits() == before.to_bits() {
            return sum;
        }
    }
}

fn tau(mut part: f64) -> f64 {
    if part == 0.0 || part == 1.0 {
        return 0.0;
    }
    let (mut factor, mut sum) = (1.0, 1.0 - part);
    loop {
        part = part.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - part) * (1.0 - part) * factor;
        if sum.to_bits() == before.to_bits() {
            return sum / 3.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_close_and_both_forms_are_equal() {
        let mut registers = Registers::new();
        for number in 0..200_000u32 {
            registers.raise(place_of(number.to_string().as_bytes()));
            if [9, 99, 999, 9_999, 199_999].contains(&number) {
                let estimate = registers.count() as f64 / f64::from(number + 1);
                assert!((0.97..1.03).contains(&estimate), "{estimate}");
                let bytes = registers.encode();
                assert!(is_valid(&bytes[..HEAD_BYTES], bytes.len()));
                assert_eq!(is_dense(&bytes), number > 2_000);
                assert!(Registers::parse(&bytes).unwrap().0 == registers.0);
                assert_eq!(count_of(&bytes, None), Some(registers.count()));
                assert!(is_dense(&bytes) || count_of(&bytes[..bytes.len() - 1], None).is_none());
                assert!(is_dense(&bytes) || Registers::parse(&bytes[..bytes.len() - 1]).is_none());
            }
        }
        assert_eq!(Registers::new().count(), 0);
    }
}
