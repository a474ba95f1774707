//! Parses and formats numbers as Redis does.

/// Parses a decimal integer as strictly as Redis: no spaces, no `+`, no leading zeros, no `-0`, and at most
/// 64 bits.
#[must_use]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] => return (!negative).then_some(0),
        [] | [b'0', ..] => return None,
        _ => {}
    }
    let mut value: i64 = 0;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        let digit = i64::from(digit - b'0');
        value = value.checked_mul(10)?;
        // Subtracts the digits of a negative number, because `i64::MIN` has no positive counterpart.
        value = if negative { value.checked_sub(digit)? } else { value.checked_add(digit)? };
    }
    Some(value)
}

/// Whole numbers below this have all their digits in [`double_text`].
const WHOLE_MAX: f64 = (i64::MAX / 2) as f64;

/// The number as an integer, if [`double_text`] writes it as one.
#[inline]
fn whole(value: f64) -> Option<i64> {
    let number = value as i64;
    (value.abs() < WHOLE_MAX && (number as f64).to_bits() == value.to_bits()).then_some(number)
}

/// Passes [`double_text`] to `then`. A whole number, such as most scores, needs no allocation.
#[inline]
pub fn with_double_text<R>(value: f64, then: impl FnOnce(&[u8]) -> R) -> R {
    match whole(value) {
        Some(number) => then(itoa::Buffer::new().format(number).as_bytes()),
        None => then(double_text(value).as_bytes()),
    }
}

/// Formats a double as Valkey 9 does, so that the text parses to the same number. Whole numbers below about
/// 2^62 have all their digits, because some clients read them as integers. Larger numbers get an exponent
/// with its sign, unless a few trailing zeros suffice.
pub fn double_text(value: f64) -> String {
    const PLAIN: std::ops::Range<f64> = 1e-5..WHOLE_MAX;
    /// The most zeros that may follow the significant digits. A number with more zeros gets an exponent.
    const ZEROS_MAX: usize = 7;
    if value.is_nan() {
        "nan".to_owned()
    } else if value.is_infinite() {
        if value > 0.0 { "inf".to_owned() } else { "-inf".to_owned() }
    } else if let Some(number) = whole(value) {
        number.to_string()
    } else if value == 0.0 || PLAIN.contains(&value.abs()) {
        value.to_string()
    } else {
        let text = format!("{value:e}");
        let (digits, exponent) = text.split_once('e').expect("this format has an exponent");
        let count = digits.bytes().filter(u8::is_ascii_digit).count();
        match exponent.parse::<usize>() {
            Ok(exponent) if exponent < count + ZEROS_MAX => {
                let zeros = "0".repeat((exponent + 1).saturating_sub(count));
                digits.replace('.', "") + &zeros
            }
            Ok(exponent) => format!("{digits}e+{exponent}"),
            Err(_) => text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_read_as_strictly_as_redis_reads_them() {
        for (text, value) in [
            ("0", 0),
            ("7", 7),
            ("-1", -1),
            ("9223372036854775807", i64::MAX),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(parse_integer(text.as_bytes()), Some(value), "{text}");
        }
        for text in
            ["", "-", "+1", "01", "-0", " 1", "1 ", "1a", "9223372036854775808", "-9223372036854775809"]
        {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn doubles_read_back_as_themselves() {
        for value in [0.0, -0.0, 1.0, 1.5, -3.25, 0.1, 1e300, 5e-324, f64::MAX, f64::MIN, 1e17, 1e-5] {
            let text = double_text(value);
            assert_eq!(text.parse::<f64>().unwrap().to_bits(), value.to_bits(), "{text}");
            assert!(text.len() < 32, "{text}");
        }
        let texts = [
            (3.0, "3"),
            (0.0, "0"),
            (-0.0, "-0"),
            (1.5, "1.5"),
            (107243889697683488.0, "107243889697683488"),
            (-1e18, "-1000000000000000000"),
            (9223372036854775807.0, "9223372036854776000"),
            (1e20, "1e+20"),
            (-1e308, "-1e+308"),
            (1e-7, "1e-7"),
        ];
        for (value, text) in texts {
            assert_eq!(double_text(value), text);
            with_double_text(value, |bytes| assert_eq!(bytes, text.as_bytes()));
        }
        assert_eq!(double_text(f64::INFINITY), "inf");
        assert_eq!(double_text(f64::NEG_INFINITY), "-inf");
        assert_eq!(double_text(f64::NAN), "nan");
    }
}
