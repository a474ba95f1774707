//! Numbers and their canonical texts.
//!
//! A float is written with the fewest digits that identify it. Of several such texts, the closest one is
//! taken, and in a tie the one that ends in an even digit. The standard library does not promise which text
//! it takes, so this file computes the digits itself, with Raffaello Giulietti's algorithm *Schubfach*.
//! Reading is left to the standard library, which promises the closest float.

use std::sync::LazyLock;

/// A JSON number. `1` and `1.0` are different values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// A number that was written without a fraction or an exponent, and fits into an `i64` or a `u64`.
    Integer(i128),
    /// Any other number. It is finite.
    Float(f64),
}

/// A float is written without an exponent if its decimal point is this many digits after its first digit.
pub(crate) const PLAIN_POINTS: std::ops::RangeInclusive<i32> = -4..=16;

impl Number {
    /// The value of a text that has the syntax of a number. `None` if it is too large for a float.
    pub(crate) fn read(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        // No integer has a negative zero.
        let integer = if text == "-0" { None } else { text.parse().ok().and_then(Self::integer) };
        integer.or_else(|| Self::float(text.parse().ok()?))
    }

    pub(crate) fn integer(value: i128) -> Option<Self> {
        (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&value).then_some(Self::Integer(value))
    }

    pub(crate) fn float(value: f64) -> Option<Self> {
        value.is_finite().then_some(Self::Float(value))
    }

    /// The closest float.
    pub fn to_float(self) -> f64 {
        match self {
            Self::Integer(value) => value as f64,
            Self::Float(value) => value,
        }
    }

    /// Appends the canonical text.
    pub fn write(self, out: &mut Vec<u8>) {
        if self.to_float().is_sign_negative() {
            out.push(b'-');
        }
        match self {
            Self::Integer(value) => out.extend_from_slice(digits(value.unsigned_abs() as u64, &mut [0; 20])),
            Self::Float(0.0) => out.extend_from_slice(b"0.0"),
            Self::Float(value) => write_float(value.abs(), out),
        }
    }
}

fn digits(mut value: u64, room: &mut [u8; 20]) -> &[u8] {
    let mut start = room.len();
    loop {
        start -= 1;
        room[start] = b'0' + (value % 10) as u8;
        value /= 10;
        if value == 0 {
            return &room[start..];
        }
    }
}

fn write_float(positive: f64, out: &mut Vec<u8>) {
    let (mut significand, mut exponent) = shortest(positive);
    while significand.is_multiple_of(10) {
        (significand, exponent) = (significand / 10, exponent + 1);
    }
    let mut room = [0; 20];
    let all = digits(significand, &mut room);
    let point = all.len() as i32 + exponent;
    let zeros = |count: i32| &b"0000000000000000"[..count as usize];
    let mut put = |parts: &[&[u8]]| parts.iter().for_each(|part| out.extend_from_slice(part));
    if !PLAIN_POINTS.contains(&point) {
        let dot: &[u8] = if all.len() > 1 { b"." } else { b"" };
        let mark: &[u8] = if point > 0 { b"e" } else { b"e-" };
        put(&[&all[..1], dot, &all[1..], mark, digits((point - 1).unsigned_abs().into(), &mut [0; 20])]);
    } else if exponent >= 0 {
        put(&[all, zeros(exponent), b".0"]);
    } else if point > 0 {
        put(&[&all[..point as usize], b".", &all[point as usize..]]);
    } else {
        put(&[b"0.", zeros(-point), all]);
    }
}

/// The shortest decimal that is read as this positive float: a significand and a power of ten.
fn shortest(positive: f64) -> (u64, i32) {
    let (fraction, biased) = (positive.to_bits() & ((1 << 52) - 1), (positive.to_bits() >> 52) as i32);
    let (significand, twos) =
        if biased == 0 { (fraction, -1074) } else { (fraction | 1 << 52, biased - 1075) };
    // Below a power of two, floats are twice as dense.
    let is_lopsided = fraction == 0 && biased > 1;
    // The constants are log10(2), log10(4/3) and log2(10) in fixed point.
    let tens = (twos * 1_262_611 - if is_lopsided { 524_031 } else { 0 }) >> 22;
    let shift = twos + ((-tens * 1_741_647) >> 19) + 1;
    let power = POWERS[(-tens - POWER_MIN) as usize];
    // Divides by `10^tens`. The lowest bit of the result says whether there is a remainder.
    let scaled = |quarters: u64| {
        let factor = u128::from(quarters << shift);
        let product = (power >> 64) * factor + ((u128::from(power as u64) * factor) >> 64);
        (product >> 64) as u64 | u64::from(product as u64 > 1)
    };
    // All numbers between these bounds are read as this float. The unit is a quarter of `10^tens`.
    let lower = scaled(4 * significand - 2 + u64::from(is_lopsided)) + significand % 2;
    let upper = scaled(4 * significand + 2) - significand % 2;
    let exact = scaled(4 * significand);
    for step in [10, 1] {
        let below = exact / 4 / step * step;
        match (lower <= 4 * below, 4 * (below + step) <= upper) {
            _ if below == 0 => {}
            (true, false) => return (below, tens),
            (false, true) => return (below + step, tens),
            _ => {}
        }
    }
    let below = exact / 4;
    (below + u64::from(exact % 4 + below % 2 > 2), tens)
}

const POWER_MIN: i32 = -292;
const POWER_MAX: i32 = 324;

/// The first 128 bits of each power of ten from `POWER_MIN` to `POWER_MAX`, rounded up. They are the same as
/// those of the powers of five.
static POWERS: LazyLock<Vec<u128>> = LazyLock::new(|| {
    // Long numbers have 16 digits of 64 bits, the most significant one first.
    let first_bits = |long: &[u64; 16]| {
        let bits = long.iter().flat_map(|digit| (0..64).rev().map(move |bit| digit >> bit & 1));
        let mut bits = bits.skip_while(|bit| *bit == 0);
        let first = (0..128).fold(0, |first, _| first << 1 | u128::from(bits.next().unwrap_or(0)));
        first + u128::from(bits.any(|bit| bit == 1))
    };
    let (mut powers, mut small, mut large) = (Vec::new(), [u64::MAX; 16], [0; 16]);
    for _ in POWER_MIN..0 {
        small.iter_mut().fold(0, |rest: u128, digit| {
            let dividend = rest << 64 | u128::from(*digit);
            *digit = (dividend / 5) as u64;
            dividend % 5
        });
        powers.push(first_bits(&small));
    }
    powers.reverse();
    large[15] = 1;
    for _ in 0..=POWER_MAX {
        powers.push(first_bits(&large));
        large.iter_mut().rfold(0, |carry: u128, digit| {
            let product = u128::from(*digit) * 5 + carry;
            *digit = product as u64;
            product >> 64
        });
    }
    powers
});

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(value: f64) -> String {
        let mut out = Vec::new();
        Number::Float(value).write(&mut out);
        String::from_utf8(out).unwrap()
    }

    /// `serde_json` chooses the same digits, and differs only in the plus sign of an exponent.
    fn check(value: f64) {
        assert_eq!(text(value), serde_json::to_string(&value).unwrap().replace('+', ""));
        assert_eq!(text(value).parse::<f64>().unwrap().to_bits(), value.to_bits());
    }

    #[test]
    fn the_texts_of_floats_never_change() {
        let texts = "0.0 -0.0 1.0 0.1 -2.5 0.30000000000000004 1000000000000000.0 1e16 1.2345678901234568e17 \
                     0.00001 1e-6 1.5e-7 5e-324 1e23 1.7976931348623157e308 2.2250738585072014e-308";
        for expected in texts.split(' ') {
            assert_eq!(text(expected.parse().unwrap()), expected);
        }
        // The exact value ends in .25, so .2 and .3 are equally close.
        assert_eq!(text((1u64 << 50) as f64 + 0.25), "1125899906842624.2");
    }

    #[test]
    fn floats_next_to_every_power_of_two_and_of_ten_are_shortest() {
        let twos = (1..2047).map(|exponent| f64::from_bits(exponent << 52));
        let tens = (-323..=308).map(|exponent| format!("1e{exponent}").parse().unwrap());
        for value in twos.chain(tens).chain((1..200).map(f64::from_bits)) {
            [value.next_down(), value, value.next_up()].into_iter().for_each(check);
        }
    }

    proptest! {
        #[test]
        fn any_float_is_shortest(all in prop::collection::vec(any::<u64>(), 200)) {
            all.into_iter().map(f64::from_bits).filter(|value| value.is_finite()).for_each(check);
        }
    }
}
