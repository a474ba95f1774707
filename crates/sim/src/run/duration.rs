//! Durations as people write them: `5s`, `300ms`, `57us`. Also the serde format of the durations in the
//! options.

use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serializer};
use serde_json::Value;

use crate::world::schedule::{MS, Micros, SECOND};

/// Formats a duration in the largest unit that gives a whole number.
pub fn written(time: Micros) -> String {
    match time {
        0 => "0s".to_owned(),
        _ if time.is_multiple_of(SECOND) => format!("{}s", time / SECOND),
        _ if time.is_multiple_of(MS) => format!("{}ms", time / MS),
        _ => format!("{time}us"),
    }
}

pub fn read(text: &str) -> Option<Micros> {
    let digits = text.trim_end_matches(|last: char| last.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "s" => SECOND,
        "ms" => MS,
        "us" => 1,
        _ => return None,
    };
    digits.parse::<Micros>().ok()?.checked_mul(unit)
}

pub fn serialize<S: Serializer>(time: &Micros, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&written(*time))
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Micros, D::Error> {
    let value = Value::deserialize(from)?;
    let time = value.as_str().and_then(read);
    time.ok_or_else(|| D::Error::custom(format!("{value} is not a duration such as 30s, 300ms or 57us")))
}

/// The serde format for the time between two faults, or `null` if the fault is off.
pub mod or_off {
    use super::{Deserializer, Micros, Serializer, Value};
    use serde::Deserialize as _;
    use serde::de::Error as _;

    pub fn serialize<S: Serializer>(time: &Option<Micros>, to: S) -> Result<S::Ok, S::Error> {
        match time {
            Some(time) => super::serialize(time, to),
            None => to.serialize_none(),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Micros>, D::Error> {
        let value = Value::deserialize(from)?;
        if value.is_null() {
            return Ok(None);
        }
        // A fault at intervals of 0 would stop the time.
        let time = value.as_str().and_then(super::read).filter(|time| *time > 0);
        let no_time =
            || D::Error::custom(format!("{value} is neither off nor a time such as 5s, 300ms or 57us"));
        time.map(Some).ok_or_else(no_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_durations_can_be_read() {
        for time in [0, 1, 999, 1_000, 1_500, 57_000, 1_000_000, 25_000_000, 1_000_001] {
            assert_eq!(read(&written(time)), Some(time));
        }
        assert_eq!([written(57), written(2_000), written(3_000_000)], ["57us", "2ms", "3s"]);
    }

    #[test]
    fn invalid_durations_are_refused() {
        for text in ["", "s", "5", "5 s", "-5s", "1.5s", "5h", "99999999999999999999s", "99999999999999999s"]
        {
            assert_eq!(read(text), None, "{text:?}");
        }
    }
}
