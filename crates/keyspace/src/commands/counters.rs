//! Strings that contain numbers.

use quorate_resp::parse_integer;

use super::integer;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::execution::edit::{Deadline, Edit};
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::execution::view::Context;
use crate::values::record::Record;
use crate::values::reply::Reply;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(20, "incr", 2, Keys::FIRST, |edit, args| add(edit, args[0], 1))
        .grows()
        .fast()
        .group("string")
        .event("incrby")
        .about("key", "Adds 1 to a number. A missing key counts as 0."),
    Spec::write(21, "decr", 2, Keys::FIRST, |edit, args| add(edit, args[0], -1))
        .grows()
        .fast()
        .group("string")
        .event("incrby")
        .about("key", "Subtracts 1 from a number. A missing key counts as 0."),
    Spec::write(22, "incrby", 3, Keys::FIRST, |edit, args| {
        let number = integer(args[1])?;
        add(edit, args[0], number)
    })
    .grows()
    .fast()
    .group("string")
    .about("key increment", "Adds to a number. A missing key counts as 0."),
    Spec::write(23, "decrby", 3, Keys::FIRST, |edit, args| {
        let number = integer(args[1])?.checked_neg().ok_or(ErrorText::DecrementOverflow)?;
        add(edit, args[0], number)
    })
    .grows()
    .fast()
    .group("string")
    .event("incrby")
    .about("key decrement", "Subtracts from a number. A missing key counts as 0."),
    Spec::write(24, "incrbyfloat", 3, Keys::FIRST, incrbyfloat)
        .grows()
        .fast()
        .group("string")
        .since("2.6.0")
        .about("key increment", "Adds to a decimal number. A missing key counts as 0."),
];

/// The length of `-9223372036854775808`.
const INTEGER_BYTES_MAX: usize = 20;

/// Adds to a number that is stored as text. `None` counts as 0.
pub(super) fn sum(old: Option<&[u8]>, number: i64, invalid: ErrorText) -> Result<i64, CommandError> {
    let old = old.map_or(Some(0), parse_integer).ok_or(invalid)?;
    old.checked_add(number).ok_or(ErrorText::IncrementOverflow.into())
}

/// Adds to a decimal number that is stored as text. `None` counts as 0.
pub(super) fn decimal_sum(
    context: &Context,
    old: Option<&[u8]>,
    number: &[u8],
    invalid: ErrorText,
) -> Result<String, CommandError> {
    let old = old.unwrap_or(b"0");
    if let [Some(old), Some(number)] = [old, number].map(Decimal::parse) {
        let sum = old.plus(number);
        if sum.is_ok() || !context.has_level(LEVEL_OF_REAL_WORK) {
            return Ok(sum?.to_string());
        }
    }
    let large = |text| Large::parse(text).filter(|_| context.has_level(LEVEL_OF_REAL_WORK));
    let number = large(number).ok_or(ErrorText::NotAFloat)?;
    Ok(large(old).ok_or(invalid)?.plus(number)?.0.to_string())
}

fn add(edit: &mut Edit<'_>, key: &[u8], number: i64) -> CommandResult {
    let old = match edit.string(key)? {
        Some(value) if value.len() > INTEGER_BYTES_MAX => return Err(ErrorText::NotAnInteger.into()),
        old => old.map(Record::to_bytes),
    };
    let sum = sum(old.as_deref(), number, ErrorText::NotAnInteger)?;
    edit.set(key, itoa::Buffer::new().format(sum).as_bytes(), Deadline::Keep)?;
    Ok(Reply::Integer(sum))
}

fn incrbyfloat(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    decimal_sum(edit.context, None, args[1], ErrorText::NotAFloat)?;
    let old = match edit.string(args[0])? {
        Some(value) if value.len() > TEXT_BYTES_MAX => return Err(ErrorText::NotAFloat.into()),
        old => old.map(Record::to_bytes),
    };
    let sum = decimal_sum(edit.context, old.as_deref(), args[1], ErrorText::NotAFloat)?;
    edit.set(args[0], sum.as_bytes(), Deadline::Keep)?;
    Ok(Reply::bytes(sum.as_bytes()))
}

/// An exact decimal number with 17 places after the point. Redis uses `long double`, whose results depend on
/// the processor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decimal(pub(super) i128);

const PLACES: usize = 17;
const ONE: i128 = 10i128.pow(PLACES as u32);
/// The largest `Decimal`. Numbers from 10^21 on are represented as [`Large`].
const MAX: i128 = ONE * 10i128.pow(21) - 1;
/// The most bytes in the text of a number. A longer text is refused.
pub(super) const TEXT_BYTES_MAX: usize = 256;

impl Decimal {
    /// The number that is `units` times 10^-17. `None` if it is out of range.
    pub(super) fn checked(units: i128) -> Option<Self> {
        (-MAX..=MAX).contains(&units).then_some(Self(units))
    }

    /// Reads `-12.5` or `3e-2`. Places after the seventeenth are cut off.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX)?;
        let (is_negative, text) = match text.strip_prefix('-') {
            Some(text) => (true, text),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        let (number, exponent) = match text.split_once(['e', 'E']) {
            Some((number, exponent)) => (number, exponent.parse::<i32>().ok()?),
            None => (text, 0),
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let mut digits = whole.bytes().chain(fraction.bytes());
        if whole.len() + fraction.len() == 0 || !digits.clone().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        // The number of digits to keep: all digits up to the 17th place after the point.
        let count = i64::from(exponent) + (whole.len() + PLACES) as i64;
        let mut value: i128 = 0;
        for _ in 0..count {
            let Some(digit) = digits.next() else {
                if value == 0 {
                    break;
                }
                value = value.checked_mul(10)?;
                continue;
            };
            value = value.checked_mul(10)?.checked_add(i128::from(digit - b'0'))?;
        }
        (value <= MAX).then_some(Self(if is_negative { -value } else { value }))
    }

    fn plus(self, other: Self) -> Result<Self, CommandError> {
        let sum = self.0.checked_add(other.0).filter(|sum| sum.abs() <= MAX);
        sum.map(Self).ok_or(ErrorText::FloatOutOfRange.into())
    }
}

/// Writes the number without trailing zeros.
impl std::fmt::Display for Decimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let (whole, fraction) = (self.0.abs() / ONE, self.0.abs() % ONE);
        write!(f, "{sign}{whole}")?;
        if fraction == 0 {
            return Ok(());
        }
        let fraction = format!("{fraction:0PLACES$}");
        write!(f, ".{}", fraction.trim_end_matches('0'))
    }
}

/// An integer of up to 10^38, rounded to 64 significant bits as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Large(i128);

impl Large {
    const BITS: u32 = 64;
    const MAX: i128 = 10i128.pow(38);

    fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX)?;
        let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (number, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, "0"));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = || whole.bytes().chain(fraction.bytes());
        if digits().next().is_none() || !digits().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let places = i64::from(exponent.parse::<i32>().ok()?) + whole.len() as i64;
        let mut value: i128 = 0;
        for digit in digits().chain(std::iter::repeat(b'0')).take(usize::try_from(places).unwrap_or(0)) {
            value = value.checked_mul(10)? + i128::from(digit - b'0');
            if value > Self::MAX {
                return None;
            }
            if value == 0 && places > TEXT_BYTES_MAX as i64 {
                break;
            }
        }
        Some(Self(if text.starts_with('-') { -value } else { value }).rounded())
    }

    /// Rounds to 64 significant bits. A tie goes to the even number.
    fn rounded(self) -> Self {
        let (size, sign) = (self.0.unsigned_abs(), self.0.signum());
        let dropped = (u128::BITS - size.leading_zeros()).saturating_sub(Self::BITS);
        if dropped == 0 {
            return self;
        }
        let (kept, rest, half) = (size >> dropped, size & ((1 << dropped) - 1), 1u128 << (dropped - 1));
        let rounds_up = rest > half || rest == half && kept & 1 == 1;
        Self(sign * ((kept + u128::from(rounds_up)) << dropped) as i128)
    }

    fn plus(self, other: Self) -> Result<Self, CommandError> {
        let sum = self.0.checked_add(other.0).map(|sum| Self(sum).rounded());
        sum.filter(|sum| sum.0.abs() <= Self::MAX).ok_or(ErrorText::FloatOutOfRange.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::basics::limits::Limits;

    /// The expected sums are those of Redis 7.0.
    const LARGE: &[(&str, &str, &str)] = &[
        ("3e21", "1", "3000000000000000000000"),
        ("999999999999999999999", "1", "1000000000000000000000"),
        ("3e21", "12345678901234567", "3000012345678901234688"),
        ("1234567890123456789012345", "987654321098765432109876", "2222222211222222221082624"),
        ("1e22", "-9999999999999999999999", "0"),
        ("-5e30", "3.75", "-4999999999999999999917321879552"),
        ("9e37", "5e36", "94999999999999999999346970426169360384"),
        ("18446744073709551617e5", "0", "1844674407370955161731072"),
        ("1000000000000000000032", "32", "1000000000000000000000"),
        ("1e21", "0.5", "1000000000000000000000"),
    ];

    #[test]
    fn large_numbers_have_64_bits() {
        let limits = Limits { key_bytes_max: 9, value_bytes_max: 99, memory_bytes_max: 0, other_bytes: 0 };
        let context = Context::new(limits, 0, 1);
        let sum = |old: &str, number: &str| {
            decimal_sum(&context, Some(old.as_bytes()), number.as_bytes(), ErrorText::NotAFloat)
        };
        for (old, number, expected) in LARGE {
            assert_eq!(sum(old, number).as_deref(), Ok(*expected), "{old} + {number}");
        }
        assert!(
            sum("1e38", "1e38").is_err() && sum("1e39", "1").is_err() && sum("0", "1e999999999").is_err()
        );
        assert_eq!(sum("0e999999999", "5").unwrap(), "5");
        let old = context.at_level(LEVEL_OF_REAL_WORK - 1);
        assert!(decimal_sum(&old, Some(b"1e21"), b"1", ErrorText::NotAFloat).is_err());
    }

    #[test]
    fn decimals_are_exact() {
        let sum = |first: &str, second: &str| {
            let parse = |text: &str| Decimal::parse(text.as_bytes()).unwrap();
            parse(first).plus(parse(second)).unwrap().to_string()
        };
        assert_eq!(sum("10.50", "0.1"), "10.6");
        assert_eq!(sum("5.0e3", "2.0e2"), "5200");
        assert_eq!(sum("1234567.1", "0.1"), "1234567.2");
        assert_eq!(sum("-0.5", "0.25"), "-0.25");
        assert_eq!(sum("3", "-3"), "0");
        assert_eq!(sum("1e-17", ".5"), "0.50000000000000001");
        assert_eq!(sum("1e-30", "-1e2"), "-100");
        assert_eq!(sum("999999999999999999999", "0"), "999999999999999999999");
        for text in
            ["", "-", ".", "e5", "1e", " 1", "1 ", "nan", "inf", "1e21", "1e999999999", "1.2.3", "0x10"]
        {
            assert_eq!(Decimal::parse(text.as_bytes()), None, "{text}");
        }
        assert_eq!(Decimal::parse(b"0e999999999"), Some(Decimal(0)));
        assert!(Decimal(MAX).plus(Decimal(1)).is_err() && Decimal(MAX).plus(Decimal(MAX)).is_err());
    }
}
