//! Sizes and durations, as people write them.
//!
//! A number without a unit is a number of bytes or milliseconds. But a user who writes `request-timeout = 5`
//! means seconds, and `memory-max = 8` means gigabytes. No useful setting is as small as 5 ms or 8 bytes, so
//! such numbers are errors. Larger numbers are accepted, because existing configuration files contain them.
//! Such numbers cause a warning, except for sizes of at least 1 MiB.

use std::time::Duration;

use crate::wording::Bytes;

/// The longest duration of a setting. A longer duration is a typing error.
const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The shortest duration, in milliseconds, that is accepted without a unit.
const PLAIN_MS_MIN: u64 = 100;
/// The smallest size that is accepted without a unit.
const PLAIN_BYTES_MIN: u64 = 1 << 10;
/// The smallest size that causes no warning without a unit.
const PLAUSIBLE_BYTES_MIN: u64 = 1 << 20;

/// Parses a size: `16MiB`, `1.5gb`, `512Mi`, or a plain number of bytes. The units are those of `redis.conf`,
/// where `1k` is 1000 and `1kb` is 1024, and the binary units such as `Ki` and `KiB`.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = text[digits.len()..].to_ascii_lowercase();
    let factor = match &*unit {
        "" | "b" => Some(1),
        "k" => Some(1_000),
        "m" => Some(1_000_000),
        "g" => Some(1_000_000_000),
        "t" => Some(1_000_000_000_000),
        "kb" | "ki" | "kib" => Some(1 << 10),
        "mb" | "mi" | "mib" => Some(1 << 20),
        "gb" | "gi" | "gib" => Some(1 << 30),
        "tb" | "ti" | "tib" => Some(1 << 40),
        _ => None,
    };
    let number = digits.trim_end().parse::<u64>().ok();
    if let Some(number @ 1..PLAIN_BYTES_MIN) = number.filter(|_| unit.is_empty()) {
        return Err(format!("the unit is missing: write {number}GiB, {number}MiB, or {number}B for bytes"));
    }
    let bytes = match digits.trim_end().split_once('.') {
        None => number.zip(factor).and_then(|(number, factor)| number.checked_mul(factor)),
        // In many countries, 1.500 is fifteen hundred.
        Some((whole, decimals)) if decimals.len() == 3 && whole != "0" => {
            return Err(
                "the point may separate thousands or decimals: write a whole number, such as 1500MiB"
                    .to_owned(),
            );
        }
        Some((whole, decimals)) => {
            factor.filter(|factor| *factor > 1).and_then(|factor| with_decimals(whole, decimals, factor))
        }
    };
    bytes.ok_or_else(|| "write a number with a unit, such as 16MiB, 1.5GiB or 2gb".to_owned())
}

/// Multiplies a decimal number by the factor of its unit. Rounds up, because 0 means that there is no limit.
fn with_decimals(whole: &str, decimals: &str, factor: u64) -> Option<u64> {
    let number: u64 = format!("{whole}{decimals}").parse().ok().filter(|_| !decimals.starts_with('+'))?;
    let divisor = 10_u128.checked_pow(u32::try_from(decimals.len()).ok()?)?;
    u64::try_from((u128::from(number) * u128::from(factor)).div_ceil(divisor)).ok()
}

/// A warning if this size has no unit, and is too small to be meant as bytes.
pub(crate) fn bytes_doubt(text: &str) -> Option<String> {
    let number = text.parse().ok().filter(|number| (1..PLAUSIBLE_BYTES_MIN).contains(number))?;
    Some(format!(
        "{number} has no unit, so it is read as bytes: {}. Write {number}MiB for megabytes, or {number}B for bytes",
        Bytes(number)
    ))
}

/// A warning if this duration has no unit.
pub(crate) fn duration_doubt(text: &str) -> Option<String> {
    let number = text.parse().ok().filter(|number| *number > 0)?;
    Some(format!(
        "{number} has no unit, so it is read as milliseconds: {:?}. Write {number}s for seconds, or {number}ms for milliseconds",
        Duration::from_millis(number)
    ))
}

/// Parses a duration. Unlike [`parse_duration`], it accepts 0, with any unit.
pub fn parse_delay(text: &str) -> Result<Duration, String> {
    let is_zero = text == "0" || humantime::parse_duration(text).is_ok_and(|duration| duration.is_zero());
    if is_zero { Ok(Duration::ZERO) } else { parse_duration(text) }
}

/// Parses a duration: `3s`, `500ms`, `2m`, or a plain number of milliseconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let milliseconds = text.parse::<u64>().ok();
    if let Some(number @ 1..PLAIN_MS_MIN) = milliseconds {
        return Err(format!(
            "the unit is missing: write {number}s for seconds, or {number}ms for milliseconds"
        ));
    }
    let duration = milliseconds.map(Duration::from_millis).or_else(|| humantime::parse_duration(text).ok());
    if duration.is_some_and(|duration| duration.is_zero()) {
        return Err("this time cannot be 0: write one such as 3s, 500ms or 2m; a day is the most".to_owned());
    }
    duration.filter(|duration| *duration <= DURATION_MAX).ok_or_else(|| {
        "write a whole number with a unit, such as 3s, 500ms or 2m; a day is the most".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_written_as_in_redis() {
        for (text, bytes) in [
            ("16MiB", 16 << 20),
            ("4096KiB", 4 << 20),
            ("0", 0),
            ("7B", 7),
            ("1TiB", 1 << 40),
            ("2gb", 2 << 30),
            ("2GB", 2 << 30),
            ("2G", 2_000_000_000),
            ("100m", 100_000_000),
            ("64 mb", 64 << 20),
            ("1048576", 1 << 20),
            ("2Gi", 2 << 30),
            ("512Mi", 512 << 20),
            ("1.5GB", 3 << 29),
            ("0.125 GiB", 128 << 20),
            ("0.0001k", 1),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in [
            "",
            "MiB",
            "1.5",
            "1,5GiB",
            "1.500MB",
            "1.2.3GB",
            ".GB",
            "-1.5GB",
            "-1",
            "16Mbit",
            "16777216TiB",
            "99999999999999999999",
            "50%",
        ] {
            parse_bytes(text).unwrap_err();
        }
        assert_eq!(parse_bytes("8").unwrap_err(), "the unit is missing: write 8GiB, 8MiB, or 8B for bytes");
    }

    #[test]
    fn a_small_duration_needs_a_unit() {
        for (text, milliseconds) in
            [("3s", 3_000), ("500ms", 500), ("750", 750), ("2m", 120_000), ("1h", 3_600_000), ("5ms", 5)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
        for text in ["", "s", "-1s", "0", "3 parsecs", "99999999999999999999", "2000m"] {
            parse_duration(text).unwrap_err();
        }
        let error = parse_duration("5").unwrap_err();
        assert_eq!(error, "the unit is missing: write 5s for seconds, or 5ms for milliseconds");
        assert_eq!(parse_delay("5").unwrap_err(), error);
        assert_eq!(["0", "0s", "0ms"].map(parse_delay), [const { Ok(Duration::ZERO) }; 3]);
    }
}
